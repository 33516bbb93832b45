//! The write path of a store: deduplicates requests, group-commits them to the WAL and makes them visible to
//! readers.

pub(crate) mod append;
mod backpressure;
pub(crate) mod group_commit;
