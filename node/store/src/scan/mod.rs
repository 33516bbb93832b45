//! Implements [`Scan`](oteld_columnar::scan::Scan) for a snapshot of the store's memtables and segments.

mod snapshot;
mod series;
mod records;
mod versions;
mod watermarks;
mod dispatch;
mod deletion;
mod usage;

pub use snapshot::Pin;
pub(crate) use snapshot::WriteTimes;
