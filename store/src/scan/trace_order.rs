//! Orders the results of a trace search by their latest span start.

use std::cmp::Reverse;

use foldhash::HashMap;

use crate::page::SpanStart;

/// Tracks the latest span start time of each trace.
#[derive(Debug, Default)]
pub(super) struct TraceOrder {
    slots: HashMap<[u8; 16], usize>,
    traces: Vec<Trace>,
    /// Index in `traces` of the last trace updated. Saves a hash lookup for consecutive spans of one trace.
    last: Option<usize>,
}

#[derive(Debug)]
struct Trace {
    id: [u8; 16],
    latest_unix_nano: u64,
}

impl TraceOrder {
    pub(super) fn add(&mut self, span: &SpanStart) {
        let place = match self.last {
            Some(last) if self.traces[last].id == span.trace_id => last,
            _ => *self.slots.entry(span.trace_id).or_insert_with(|| {
                self.traces.push(Trace { id: span.trace_id, latest_unix_nano: 0 });
                self.traces.len() - 1
            }),
        };
        self.last = Some(place);
        let trace = &mut self.traces[place];
        trace.latest_unix_nano = trace.latest_unix_nano.max(span.start_time_unix_nano);
    }

    /// Returns the trace ids in descending order of (latest span start, id).
    pub(super) fn into_newest_first(mut self) -> Vec<[u8; 16]> {
        self.traces.sort_unstable_by_key(|trace| Reverse((trace.latest_unix_nano, trace.id)));
        self.traces.into_iter().map(|trace| trace.id).collect()
    }
}
