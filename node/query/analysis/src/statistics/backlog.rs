//! Finds the producers of messages that waited in a queue. They are before the range that a computation scans, and are read by
//! their trace ids.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use oteld_columnar::model::SpanRow;
use oteld_columnar::scan::MemoryReservation;
use oteld_query_foundation::{LeafContext, QueryError};

use super::super::admission::AdmittedNames;
use super::super::trace::{BARE_SPANS, KIND_CONSUMER, KIND_PRODUCER, Operations, TimedSpan, Trace};
use super::calls::lagging;
use super::compute::{SpanCollector, with_parents};
use super::{Minute, influencing};

/// The number of consumers whose producers are looked up together.
const CONSUMERS_MAX: usize = 4096;
/// Memory per consumer, if it is the only one of its parent, in bytes.
const CONSUMER_BYTES: usize = 4 * size_of::<Consumer>() + 192;

/// A span by its trace id and span id.
type SpanId = ([u8; 16], [u8; 8]);

struct Consumer {
    span: TimedSpan,
    /// The minute of the reply that counts it.
    minute: Minute,
}

/// The consumers whose parent is not in the scanned range, and the calls that were found for them.
pub(super) struct Backlog<'a> {
    context: &'a LeafContext<'a>,
    by_parent: BTreeMap<SpanId, Vec<Consumer>>,
    len: usize,
    memory: MemoryReservation<'a>,
    /// Numbers the clients of `calls`, whose servers have the numbers of the scan.
    pub(super) producers: Operations<'a>,
    pub(super) calls: SpanCollector<'a>,
}

impl<'a> Backlog<'a> {
    pub(super) fn new(context: &'a LeafContext<'a>, names: AdmittedNames, calls: SpanCollector<'a>) -> Self {
        Backlog {
            context,
            by_parent: BTreeMap::new(),
            len: 0,
            memory: context.budget.reservation(),
            producers: Operations::limited(context.budget, names),
            calls,
        }
    }

    /// Adds the consumers of a trace from the scan of `time`. [`Self::resolve`] must follow the last one.
    pub(super) fn add(
        &mut self,
        trace: &Trace,
        time: &Range<u64>,
        minute_of: impl Fn(u64) -> Option<Minute>,
    ) -> Result<(), QueryError> {
        for span in trace.roots().map(|index| trace.spans[index]) {
            if span.kind == KIND_CONSUMER
                && span.parent_id != [0; 8]
                && let Some(minute) = minute_of(span.start)
            {
                self.by_parent.entry((trace.id, span.parent_id)).or_default().push(Consumer { span, minute });
                self.len += 1;
                self.memory.resize(self.len * CONSUMER_BYTES)?;
            }
        }
        if self.len < CONSUMERS_MAX { Ok(()) } else { self.resolve(time) }
    }

    /// Counts the calls to the consumers that were added since the last time.
    pub(super) fn resolve(&mut self, time: &Range<u64>) -> Result<(), QueryError> {
        let mut by_parent = std::mem::take(&mut self.by_parent);
        let trace_ids = by_parent.keys().map(|(trace_id, _)| *trace_id).collect();
        earlier_producers(self.context, time, &trace_ids, &mut |row| {
            let Some(consumers) = by_parent.remove(&(row.span.trace_id, row.span.span_id)) else {
                return Ok(());
            };
            let producer = TimedSpan::of_row(row, &mut self.producers)?;
            for Consumer { span, minute } in consumers {
                if let Some((edge, call)) = lagging(&producer, &span) {
                    self.calls.record_call(edge, call, minute);
                }
            }
            Ok(self.calls.reserve()?)
        })?;
        self.len = 0;
        Ok(self.memory.resize(0)?)
    }
}

/// Visits the producer spans of some traces that can reach into `time`, although its scan has not read them.
pub(super) fn earlier_producers(
    context: &LeafContext<'_>,
    time: &Range<u64>,
    trace_ids: &BTreeSet<[u8; 16]>,
    visit: &mut dyn FnMut(&SpanRow) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    if trace_ids.is_empty() {
        return Ok(());
    }
    let scope = context.scope(&(influencing(time).start..with_parents(time).start));
    let mut result = Ok(());
    context.scan.traces_by_id(&scope, context.budget, trace_ids, &BARE_SPANS, &mut |spans| {
        result = spans.iter().filter(|row| row.span.kind == KIND_PRODUCER).try_for_each(&mut *visit);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result
}
