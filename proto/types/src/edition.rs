//! The format edition, which keeps incompatible development builds apart (`docs/design/foundations.md`).

use std::fmt;

/// Marks data directories, backups and meta RPCs. All releases have this edition, and change formats by feature
/// levels. Development builds before the first release had lower ones. Unmarked data has edition 0.
///
/// Store files do not carry it. They have the versions in `node/columnar/src/format.rs`.
pub const FORMAT_EDITION: u8 = 10;

/// The edition of data or of a node, if it differs from [`FORMAT_EDITION`]. Displays as a noun phrase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForeignEdition(pub u8);

impl fmt::Display for ForeignEdition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ForeignEdition(edition) = self;
        write!(f, "an incompatible build of oteld (format edition {edition}, expected {FORMAT_EDITION})")
    }
}

impl std::error::Error for ForeignEdition {}

/// Fails unless `edition` is the edition of this build.
pub fn check_edition(edition: u8) -> Result<(), ForeignEdition> {
    if edition == FORMAT_EDITION { Ok(()) } else { Err(ForeignEdition(edition)) }
}
