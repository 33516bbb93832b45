//! Trace-level properties such as the root span and total duration.

use std::cell::OnceCell;

use oteld_columnar::model::{SpanRow, service_name};

use super::tree::Tree;
pub use super::tree::distinct_ids;

/// Returns a span's duration in nanoseconds, or 0 if it ends before it starts.
pub fn duration_nanos(row: &SpanRow) -> u64 {
    row.span.end_time_unix_nano.saturating_sub(row.span.start_time_unix_nano)
}

/// Trace-level properties computed from the loaded spans.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TraceFacts<'a> {
    pub(super) spans: &'a [SpanRow],
    /// The earliest span without a parent.
    pub(super) root: Option<&'a SpanRow>,
    pub(super) start_unix_nano: u64,
    pub(super) end_unix_nano: u64,
    tree: OnceCell<Tree>,
}

impl<'a> TraceFacts<'a> {
    /// Computes trace-level properties. `spans` must be non-empty and sorted by start time.
    pub(super) fn of(spans: &'a [SpanRow]) -> Self {
        let start_unix_nano = spans.iter().map(|row| row.span.start_time_unix_nano).min().unwrap_or(0);
        TraceFacts {
            spans,
            root: spans.iter().find(|row| row.span.parent_span_id == [0; 8]),
            start_unix_nano,
            end_unix_nano: end_of(spans),
            tree: OnceCell::new(),
        }
    }

    /// Returns the span tree, building it on first use.
    pub(super) fn tree(&self) -> &Tree {
        self.tree.get_or_init(|| Tree::of(self.spans))
    }

    pub(super) fn duration_nanos(&self) -> u64 {
        self.end_unix_nano - self.start_unix_nano
    }

    /// Yields the spans whose parent is not in the trace, earliest first.
    pub(super) fn orphans(&self) -> impl Iterator<Item = &'a SpanRow> {
        let mut ids: Vec<u64> = self.spans.iter().map(|row| u64::from_le_bytes(row.span.span_id)).collect();
        ids.sort_unstable();
        self.spans.iter().filter(move |row| {
            let parent = u64::from_le_bytes(row.span.parent_span_id);
            parent != 0 && ids.binary_search(&parent).is_err()
        })
    }

    /// Empty if the root is not stored, as in Tempo.
    pub(super) fn root_name(&self) -> &'a str {
        self.root.map_or("", |row| &*row.span.name)
    }

    pub(super) fn root_service_name(&self) -> &'a str {
        self.root.map_or("", |row| service_name(&row.stream.resource))
    }
}

fn end_of(spans: &[SpanRow]) -> u64 {
    spans.iter().map(|row| row.span.last_time_unix_nano()).max().unwrap_or(0)
}
