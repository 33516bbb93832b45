//! The magic numbers and versions of the store's formats.
//!
//! A checksum covers each magic number and version, and readers verify it first. Unexpected values with a valid
//! checksum come from another build. That must not be mistaken for corruption, to which a node responds by discarding
//! data. Every version must therefore keep these fields and their checksum in place.

use thiserror::Error;

/// The identity of a format whose magic number has `N` bytes.
pub struct Format<const N: usize> {
    name: &'static str,
    pub magic: [u8; N],
    /// The first version that this build reads, and the last.
    pub version: u8,
    newest_version: u8,
}

// A change to an encoding that batches and segments share increments the versions of both.
pub const BATCH: Format<4> = Format { name: "batch", magic: *b"OTBA", version: 1, newest_version: 1 };
pub const SEGMENT: Format<4> =
    Format { name: "segment", magic: *b"OTSG", version: 1, newest_version: SegmentVersion::NEWEST as u8 };
pub const WAL: Format<8> = Format { name: "WAL", magic: *b"OTELDWAL", version: 1, newest_version: 1 };
pub const MANIFEST: Format<8> =
    Format { name: "manifest", magic: *b"OTELDMAN", version: 1, newest_version: 1 };

/// The version in the footer of a segment: the first one that can have all of its contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentVersion {
    /// Of release 0.1.0.
    V1 = 1,
    /// Adds field tables.
    V2 = 2,
}

impl SegmentVersion {
    pub const NEWEST: SegmentVersion = SegmentVersion::V2;
}

impl<const N: usize> Format<N> {
    /// Checks a magic number and version whose checksum the caller has verified.
    pub fn check(&self, magic: &[u8], version: u8) -> Result<(), IncompatibleFormat> {
        if magic != self.magic {
            return Err(self.incompatible(Difference::Magic));
        }
        self.check_version(version)
    }

    /// Same as [`Format::check`], for a version alone.
    pub fn check_version(&self, version: u8) -> Result<(), IncompatibleFormat> {
        if !(self.version..=self.newest_version).contains(&version) {
            return Err(self.incompatible(Difference::Version(version)));
        }
        Ok(())
    }

    pub fn incompatible(&self, found: Difference) -> IncompatibleFormat {
        IncompatibleFormat { name: self.name, found, supported: self.newest_version }
    }
}

/// The data is intact, but another build of oteld wrote it in a format that this build does not read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "the data was written by an incompatible build of oteld ({name} format {found}; this build reads up to version \
     {supported}) and cannot be migrated: use the build that wrote it"
)]
pub struct IncompatibleFormat {
    name: &'static str,
    found: Difference,
    supported: u8,
}

/// How intact data differs from a [`Format`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Difference {
    #[error("with another magic number")]
    Magic,
    #[error("version {0}")]
    Version(u8),
    /// Contains the decoder's error.
    #[error("with other fields or values: {0}")]
    Content(Box<str>),
}

/// Compares a computed checksum with a stored one. Builds for fuzzing accept any checksum, so that mutated input
/// reaches the decoders.
pub fn checksum_matches<T: PartialEq>(computed: T, stored: T) -> bool {
    cfg!(fuzzing) || computed == stored
}
