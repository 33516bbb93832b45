//! Scans of log records and spans: prunes pages, reads the others as column batches, and drops duplicate rows.

mod prune;
mod row_bitmaps;
mod text_search;
pub(super) mod batches;
pub(crate) mod by_start;
mod dedup;
mod dedup_content;
mod span_keys;
mod trace_comparison;
mod span_set;
pub(super) mod split_traces;
pub(super) mod incremental;
pub(super) mod listing;
