//! Decoding errors.

use thiserror::Error;

use crate::format::IncompatibleFormat;

/// An error in decoding a batch or a segment.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FormatError {
    #[error("cannot decode {what}: unexpected end of data")]
    Truncated { what: &'static str },
    #[error("data is not {what}: wrong magic number")]
    Magic { what: &'static str },
    #[error(transparent)]
    Incompatible(IncompatibleFormat),
    #[error("checksum mismatch in {what}")]
    Checksum { what: &'static str },
    #[error("cannot decode data: invalid {what}")]
    Invalid { what: &'static str },
    /// Reading the bytes from storage failed. Contains the underlying error message.
    #[error("{0}")]
    ReadFailed(String),
    /// The batch references resource, scope or series definitions that this node has not cached. Contains
    /// their hashes.
    #[error("cannot decode batch: {} referenced resource, scope or series definitions are missing", .0.len())]
    MissingDefinitions(Vec<u128>),
}
