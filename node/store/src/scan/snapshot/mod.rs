//! The data that a scan reads: a pinned snapshot, and its memtable batches and segments in scope. The scans of series
//! and of records build on this module, which uses neither.

mod write_times;
mod pin;
mod overlaps;
mod sources;
mod prefetch;

pub(super) use overlaps::Overlaps;
pub use pin::Pin;
pub(super) use prefetch::{PagePrefetcher, prefetch_ranges};
pub(super) use sources::{PageRef, ScanChunk, Sources, in_segment};
pub(crate) use write_times::WriteTimes;
