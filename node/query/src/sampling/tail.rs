//! Decides which traces tail sampling retains.
//!
//! A trace is decided with its first window, given all of its stored spans. It is dropped only if no later window would retain
//! its rest. If it is retained, its copies tell the later windows so.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use foldhash::HashSet;
use oteld_analysis::failure::has_failed;
use oteld_analysis::trace::{BARE_SPANS, Operations, TimedSpan, TraceSelection, scan_traces};
use oteld_columnar::index::trace_id_hash;
use oteld_columnar::model::{Shard, Signal, SpanRow, Window, service_name};
use oteld_columnar::scan::{Deduplication, Flow, MemoryReservation, Predicate, ScanRequest, ScanScope};
use oteld_env::cancellation_point;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use oteld_traceql::LOOKUP_TRACES_MAX;
use oteld_types::sampling::{TailCounts, TailPolicy, TraceFacts};
use serde::{Deserialize, Serialize};

/// Memory per trace id in a set or a reply, in bytes.
const ID_BYTES: usize = 48;

/// A request for the traces of one window and shard that a policy retains. The earlier windows must have been sampled.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SelectRequest {
    pub window: Window,
    pub shard: Shard,
    pub policy: TailPolicy,
    /// Whether any earlier window has been sampled.
    pub follows_sampled: bool,
}

/// The reply to a [`SelectRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RetainedTraces {
    /// The id of each retained trace, and the number of its spans that start in the window. These must be copied.
    pub traces: Vec<([u8; 16], u32)>,
    /// The same for the next window in which each of them has spans.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub continued: BTreeMap<Window, Vec<([u8; 16], u32)>>,
    /// A trace with spans in several windows counts in each.
    pub counts: TailCounts,
}

impl Merge for RetainedTraces {
    fn merge(&mut self, other: Self) {
        self.traces.extend(other.traces);
        for (window, traces) in other.continued {
            self.continued.entry(window).or_default().extend(traces);
        }
        self.counts += other.counts;
    }
}

/// A trace with spans in the window.
struct Candidate {
    id: [u8; 16],
    start_unix_nano: u64,
    duration_nanos: u64,
    /// The number of the operation of its root, or of the span that stands for it.
    root: u32,
    lacks_root: bool,
    has_failed: bool,
    spans: u32,
    /// The next window in which it has spans, and their number.
    next: Option<(Window, u32)>,
    is_retained: bool,
}

impl Candidate {
    /// Adds a span of a later window. Any such span may be taken for the root there.
    fn add_later(&mut self, policy: &TailPolicy, row: &SpanRow) {
        let end = row.span.end_time_unix_nano.max(row.span.start_time_unix_nano);
        self.is_retained |= policy.retains(TraceFacts {
            id: &self.id,
            has_failed: has_failed(&row.span),
            duration_nanos: end.saturating_sub(self.start_unix_nano),
            root: Some(operation(row)),
        });
        let window = Window::of(row.span.start_time_unix_nano);
        match &mut self.next {
            Some((next, spans)) if *next <= window => *spans += u32::from(*next == window),
            next => *next = Some((window, 1)),
        }
    }
}

fn operation(row: &SpanRow) -> (&str, &str) {
    (service_name(&row.stream.resource), &row.span.name)
}

pub(crate) fn select(
    context: &LeafContext<'_>,
    request: &SelectRequest,
) -> Result<RetainedTraces, QueryError> {
    let SelectRequest { window, shard, policy, follows_sampled } = request;
    let mut reply = RetainedTraces::default();
    if !context.shards.contains(shard) {
        return Ok(reply);
    }
    let context = &LeafContext { shards: Arc::new([*shard].into()), ..context.clone() };
    let Range { start, end } = window.start_unix_nano()..window.end_unix_nano();
    let mut memory = context.budget.reservation();
    let mut candidates = candidates(context, start..end, policy, &mut memory)?;

    // The lookups of neighbouring hashes share the blocks of each trace filter.
    candidates.sort_by_cached_key(|candidate| trace_id_hash(&candidate.id));
    look_up(context, &context.scope(&(end..u64::MAX)), candidates.iter_mut(), |candidate, row| {
        if row.span.start_time_unix_nano >= end {
            candidate.add_later(policy, row);
        }
    })?;
    // The rest of a retained trace has no copy in this window if it arrived after its start was sampled.
    let rests = candidates.iter_mut().filter(|of| *follows_sampled && of.lacks_root && !of.is_retained);
    look_up(context, &sampled_scope(context, 0..start), rests, |candidate, _| candidate.is_retained = true)?;

    for Candidate { id, spans, next, is_retained, .. } in candidates {
        if is_retained {
            context.budget.reserve(ID_BYTES * (1 + usize::from(next.is_some())))?;
            reply.traces.push((id, spans));
            if let Some((window, spans)) = next {
                reply.continued.entry(window).or_default().push((id, spans));
            }
            reply.counts.kept_traces += 1;
            reply.counts.kept_spans += u64::from(spans);
        } else {
            reply.counts.dropped_traces += 1;
            reply.counts.dropped_spans += u64::from(spans);
        }
    }
    Ok(reply)
}

/// Returns the traces of a window, decided by their spans and copies in it.
fn candidates(
    context: &LeafContext<'_>,
    time: Range<u64>,
    policy: &TailPolicy,
    memory: &mut MemoryReservation<'_>,
) -> Result<Vec<Candidate>, QueryError> {
    let copied = copied_ids(context, time.clone())?;
    let mut operations = Operations::new(context.budget);
    let mut candidates = Vec::new();
    scan_traces(context, time.clone(), TraceSelection::All, &mut operations, &mut |trace| {
        let spans = trace.spans.iter().filter(|span| time.contains(&span.start)).count() as u32;
        if spans > 0 {
            let root = &trace.spans[trace.main_root()];
            candidates.push(Candidate {
                id: trace.id,
                start_unix_nano: trace.start(),
                duration_nanos: trace.duration(),
                root: root.operation.number,
                lacks_root: root.parent_id != [0; 8],
                has_failed: trace.spans.iter().any(TimedSpan::has_failed),
                spans,
                next: None,
                is_retained: copied.contains(&trace.id),
            });
            // The sort needs memory too.
            memory.resize(candidates.capacity() * size_of::<Candidate>() + candidates.len() * ID_BYTES)?;
        }
        Ok(())
    })?;

    // The names of the roots are known after the scan.
    for Candidate { id, duration_nanos, root, has_failed, is_retained, .. } in &mut candidates {
        let root = Some(operations.names(*root));
        *is_retained |=
            policy.retains(TraceFacts { id, has_failed: *has_failed, duration_nanos: *duration_nanos, root });
    }
    Ok(candidates)
}

fn sampled_scope(context: &LeafContext<'_>, time_unix_nano: Range<u64>) -> ScanScope {
    ScanScope { tenant: context.tenant.sampled(), ..context.scope(&time_unix_nano) }
}

fn bare_spans<'a>(scope: &'a ScanScope, predicate: &'a Predicate<'a>) -> ScanRequest<'a> {
    ScanRequest {
        projection: BARE_SPANS,
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Traces, scope, predicate)
    }
}

/// Returns the traces that already have a retained span in a time range.
fn copied_ids(
    context: &LeafContext<'_>,
    time_unix_nano: Range<u64>,
) -> Result<HashSet<[u8; 16]>, QueryError> {
    let scope = sampled_scope(context, time_unix_nano);
    let mut ids = HashSet::default();
    context.scan.scan(&bare_spans(&scope, &Predicate::True), context.budget, &mut |batch| {
        let before = ids.len();
        ids.extend(batch.trace_ids()?);
        context.budget.reserve((ids.len() - before) * ID_BYTES).map(|()| Flow::Continue)
    })?;
    Ok(ids)
}

/// Visits the spans that some candidates have in `scope`. No trace is held in memory, because it can be endless.
fn look_up<'a>(
    context: &LeafContext<'_>,
    scope: &ScanScope,
    candidates: impl Iterator<Item = &'a mut Candidate>,
    mut visit: impl FnMut(&mut Candidate, &SpanRow),
) -> Result<(), QueryError> {
    let mut candidates = candidates.map(|candidate| (candidate.id, candidate)).peekable();
    while candidates.peek().is_some() {
        cancellation_point();
        let mut by_id = BTreeMap::from_iter(candidates.by_ref().take(LOOKUP_TRACES_MAX));
        let predicate = Predicate::TraceIds(by_id.keys().copied().collect());
        context.scan.scan(&bare_spans(scope, &predicate), context.budget, &mut |batch| {
            let is_wanted = Vec::from_iter(batch.trace_ids()?.iter().map(|id| by_id.contains_key(id)));
            if is_wanted.contains(&true) {
                for row in batch.subset(&is_wanted).spans(&BARE_SPANS)? {
                    visit(by_id.get_mut(&row.span.trace_id).expect("the mask selects candidates"), &row);
                }
            }
            Ok(Flow::Continue)
        })?;
    }
    Ok(())
}

/// Returns the traces that a policy retains on account of `spans`, whatever other spans they have.
pub fn retained_among(policy: &TailPolicy, spans: &[SpanRow]) -> BTreeSet<[u8; 16]> {
    let mut traces = BTreeMap::<[u8; 16], Vec<&SpanRow>>::new();
    for row in spans {
        traces.entry(row.span.trace_id).or_default().push(row);
    }
    traces.retain(|id, rows| {
        let start = rows.iter().map(|row| row.span.start_time_unix_nano).min().unwrap_or(0);
        let end = rows.iter().map(|row| row.span.end_time_unix_nano).max().unwrap_or(0);
        policy.retains(TraceFacts {
            id,
            has_failed: rows.iter().any(|row| has_failed(&row.span)),
            duration_nanos: end.saturating_sub(start),
            root: rows.iter().find(|row| row.span.parent_span_id == [0; 8]).map(|row| operation(row)),
        })
    });
    traces.into_keys().collect()
}
