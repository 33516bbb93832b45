//! The exit statuses that commands share.

pub(crate) const EXIT_DEGRADED: u8 = 1;
pub(crate) const EXIT_DIFFERENT: u8 = 1;
pub(crate) const EXIT_REFUSED: u8 = 1;
pub(crate) const EXIT_UNAVAILABLE: u8 = 2;

/// The result may lack rows, for example because shards were unavailable.
pub(crate) const EXIT_PARTIAL: u8 = 3;
