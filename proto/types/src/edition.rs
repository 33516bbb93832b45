//! The format edition, which keeps incompatible development builds apart (ADR 39).

use thiserror::Error;

/// Marks data directories, backups and meta RPCs. Until the first release, increment it with every incompatible change to
/// a stored or transmitted format. Releases keep it and use feature levels instead. Unmarked data has edition 0.
pub const FORMAT_EDITION: u8 = 1;

/// The edition of data or of a node, if it differs from [`FORMAT_EDITION`]. Displays as a noun phrase.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("another development build of oteld (format edition {0}; this build has edition {FORMAT_EDITION})")]
pub struct ForeignEdition(pub u8);

/// Fails unless `edition` is the edition of this build.
pub fn check_edition(edition: u8) -> Result<(), ForeignEdition> {
    if edition == FORMAT_EDITION { Ok(()) } else { Err(ForeignEdition(edition)) }
}
