//! A set of spans that deduplicates by key. If spans with the same key differ, the one whose canonical bytes sort
//! last wins, regardless of insertion order.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use oteld_columnar::column::canonical::supersedes;
use oteld_columnar::model::SpanRow;

/// Deduplicated spans, grouped by trace id.
#[derive(Default)]
pub(super) struct SpanSet {
    traces: BTreeMap<[u8; 16], Trace>,
    /// Estimated memory usage.
    pub(super) bytes: usize,
    /// Whether a span was added more than once.
    pub(super) has_duplicates: bool,
}

#[derive(Default)]
struct Trace {
    spans: Vec<SpanRow>,
    /// The index in `spans` of each [identity](oteld_columnar::model::Span::identity).
    indices: BTreeMap<([u8; 8], u8, u64), usize>,
    bytes: usize,
}

impl SpanSet {
    pub(super) fn add(&mut self, row: SpanRow) {
        let trace = self.traces.entry(row.span.trace_id).or_default();
        let bytes = row.memory_bytes();
        match trace.indices.entry(row.span.identity()) {
            Entry::Vacant(entry) => {
                entry.insert(trace.spans.len());
                trace.spans.push(row);
            }
            Entry::Occupied(entry) => {
                self.has_duplicates = true;
                let held = &mut trace.spans[*entry.get()];
                if !supersedes(&row, &*held) {
                    return;
                }
                *held = row;
            }
        }
        trace.bytes += bytes;
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, trace_id: &[u8; 16]) {
        self.bytes -= self.traces.remove(trace_id).map_or(0, |trace| trace.bytes);
    }

    /// Returns the traces sorted by id, with spans sorted by (start, span id, kind).
    pub(super) fn into_traces(self) -> Vec<Vec<SpanRow>> {
        let sorted = |Trace { mut spans, .. }| {
            spans.sort_by_key(|row| (row.span.start_time_unix_nano, row.span.span_id, row.span.kind));
            spans
        };
        self.traces.into_values().map(sorted).collect()
    }
}
