//! Summarizes where the traces of a time range spend their time, where they fail and which calls they make.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use foldhash::HashMap;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use oteld_traceql::LOOKUP_TRACES_MAX;
use serde::{Deserialize, Serialize};

use super::breakdown::REPETITIONS_MIN;
use super::peers::PeerKind;
use super::timeline::{STEP_BYTES, Sample, Timeline, step_start};
use super::trace::{
    KIND_CLIENT, KIND_CONSUMER, KIND_SERVER, MARGIN_NANOS, Operation, Operations, TimedSpan, Trace,
    TraceSelection, scan_traces,
};

/// A request for the profile of the traces that start in a time range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OperationsRequest {
    pub time_unix_nano: Range<u64>,
}

/// Statistics of the traces of some shards. Its size depends only on the number of operations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OperationProfile {
    pub traces: u64,
    /// By operation and, for calls, by what is called.
    pub(super) spans: BTreeMap<(Operation, Option<Callee<String>>), SpanStatistics>,
    /// By the operations of a parent and its child.
    pub(super) children: BTreeMap<(Operation, Operation), ChildStatistics>,
    /// The spans at which a trace enters a service.
    pub(super) requests: BTreeMap<Operation, RequestStatistics>,
}

/// What a span calls, by name or by operation number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Callee<T> {
    Service(T),
    /// A database or broker. It often has the name of the service that owns it.
    Backend(T),
    /// An outside host, or the service of that name if its span is missing.
    Host(T),
}

impl Callee<String> {
    pub(super) fn name(&self) -> &str {
        let (Callee::Service(name) | Callee::Backend(name) | Callee::Host(name)) = self;
        name
    }
}

/// The greatest value seen, and its trace.
pub(super) type Example = (u64, [u8; 16]);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SpanStatistics {
    pub count: u64,
    /// The sums of the self times in milliseconds, and of their `ln(1 + ms)`. Only a front of version 0.2.0 requires them.
    pub self_ms: f64,
    pub log_self_ms: f64,
    /// By self time in nanoseconds.
    pub slowest: Example,
    /// The number of failed spans without a failed child. Other failures are probably propagated.
    pub failures: u64,
    /// By start time.
    pub last_failure: Example,
    pub self_times: Timeline,
    /// The spans that `failures` counts.
    pub failed: Timeline,
}

impl SpanStatistics {
    pub(super) fn add_all(&mut self, other: &Self) {
        self.count += other.count;
        self.self_ms += other.self_ms;
        self.log_self_ms += other.log_self_ms;
        self.slowest = self.slowest.max(other.slowest);
        self.failures += other.failures;
        self.last_failure = self.last_failure.max(other.last_failure);
        self.self_times.add_all(&other.self_times);
        self.failed.add_all(&other.failed);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ChildStatistics {
    /// The number of parent spans with such a child.
    pub parents: u64,
    /// The number of parents with at least [`REPETITIONS_MIN`] of them, and the number and duration of their children.
    pub repeating_parents: u64,
    pub repeated_calls: u64,
    pub repeated_ms: f64,
    /// By number of children.
    pub most_calls: Example,
    /// The spans that `parents` counts.
    pub timeline: Timeline,
    /// The number of parents that failed together with such a child, and of those that succeeded although the last one failed.
    pub failed_parents: u64,
    pub tolerant_parents: u64,
    /// The number of parents that waited for such a child to end.
    pub waiting_parents: u64,
}

impl ChildStatistics {
    /// Returns whether a slow child makes most of these parents slow.
    pub(super) fn is_awaited(&self) -> bool {
        2 * self.waiting_parents > self.parents
    }

    /// Returns the share of the parents with a failed child that failed too. A successful retry is no failure.
    pub(super) fn failure_propagation(&self) -> f64 {
        self.failed_parents as f64 / (self.failed_parents + self.tolerant_parents).max(1) as f64
    }
}

impl Merge for ChildStatistics {
    fn merge(&mut self, other: Self) {
        self.parents += other.parents;
        self.repeating_parents += other.repeating_parents;
        self.repeated_calls += other.repeated_calls;
        self.repeated_ms += other.repeated_ms;
        self.most_calls = self.most_calls.max(other.most_calls);
        self.timeline.add_all(&other.timeline);
        self.failed_parents += other.failed_parents;
        self.tolerant_parents += other.tolerant_parents;
        self.waiting_parents += other.waiting_parents;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RequestStatistics {
    pub durations: Timeline,
    /// By duration in nanoseconds.
    pub slowest: Example,
}

impl Merge for RequestStatistics {
    fn merge(&mut self, other: Self) {
        self.durations.add_all(&other.durations);
        self.slowest = self.slowest.max(other.slowest);
    }
}

impl Merge for OperationProfile {
    fn merge(&mut self, other: Self) {
        self.traces += other.traces;
        other.spans.into_iter().for_each(|(key, more)| self.spans.entry(key).or_default().add_all(&more));
        other.children.into_iter().for_each(|(key, more)| self.children.entry(key).or_default().merge(more));
        other.requests.into_iter().for_each(|(key, more)| self.requests.entry(key).or_default().merge(more));
    }
}

/// Statistics that are being collected, with the numbers of the last traces that had a span and a failure in them.
#[derive(Default)]
struct Entry<T> {
    statistics: T,
    last_trace: u64,
    last_failed_trace: u64,
}

/// Records the number of the current trace in `last`, and returns whether it was another.
fn enter_trace(last: &mut u64, current: u64) -> bool {
    std::mem::replace(last, current) != current
}

/// An [`OperationProfile`] by operation number.
#[derive(Default)]
struct Collector {
    /// The number of traces, which is also that of the current one.
    traces: u64,
    spans: HashMap<(u32, Option<Callee<u32>>), Entry<SpanStatistics>>,
    children: HashMap<(u32, u32), Entry<ChildStatistics>>,
    requests: HashMap<u32, Entry<RequestStatistics>>,
    /// The number of steps in all timelines.
    steps: usize,
    scratch: Vec<usize>,
}

impl Collector {
    /// The spans that start from `end_unix_nano` on count only as the children of earlier ones.
    fn add(&mut self, trace: &Trace, time: &Range<u64>, end_unix_nano: u64) {
        self.traces += 1;
        for (index, span) in trace.spans.iter().take_while(|span| span.start < end_unix_nano).enumerate() {
            let step = step_start(time, span.start);
            self.add_span(trace, index, step);
            self.add_children(trace, index, step);
            let is_request = [KIND_SERVER, KIND_CONSUMER].contains(&span.kind)
                || trace.parents[index].map_or(span.parent_id == [0; 8], |parent| {
                    trace.spans[parent].operation.service_hash != span.operation.service_hash
                });
            if is_request {
                let Entry { statistics, last_trace, .. } =
                    self.requests.entry(span.operation.number).or_default();
                let sample = Sample::duration(span.duration(), enter_trace(last_trace, self.traces));
                self.steps += usize::from(statistics.durations.add(step, sample));
                statistics.slowest = statistics.slowest.max((span.duration(), trace.id));
            }
        }
    }

    fn add_span(&mut self, trace: &Trace, index: usize, step: u64) {
        let span = &trace.spans[index];
        let service = trace.callee(index).map(|callee| Callee::Service(callee.operation.number));
        let peer = trace.called_peer(index).filter(|_| service.is_none()).map(|peer| match peer.kind {
            PeerKind::Host => Callee::Host(peer.id.number),
            PeerKind::Database | PeerKind::Broker => Callee::Backend(peer.id.number),
        });
        let Entry { statistics, last_trace, last_failed_trace } =
            self.spans.entry((span.operation.number, service.or(peer))).or_default();
        let nanos = trace.self_time(index);
        let sample = Sample::duration(nanos, enter_trace(last_trace, self.traces));
        statistics.count += 1;
        statistics.self_ms += sample.ms;
        statistics.log_self_ms += sample.logs;
        statistics.slowest = statistics.slowest.max((nanos, trace.id));
        self.steps += usize::from(statistics.self_times.add(step, sample));

        // The children of a call to a peer are its steps, such as connecting.
        let has_failed_child = || trace.children(index).iter().any(|child| trace.spans[*child].has_failed());
        if span.has_failed() && (peer.is_some() || !has_failed_child()) {
            statistics.failures += 1;
            statistics.last_failure = statistics.last_failure.max((span.start, trace.id));
            let failure = Sample::event(enter_trace(last_failed_trace, self.traces));
            self.steps += usize::from(statistics.failed.add(step, failure));
        }
    }

    fn add_children(&mut self, trace: &Trace, index: usize, step: u64) {
        let parent = &trace.spans[index];
        trace.each_child_group(index, &mut self.scratch, |group| {
            let child = trace.spans[group[0]].operation.number;
            let Entry { statistics, last_trace, .. } =
                self.children.entry((parent.operation.number, child)).or_default();
            let children = || group.iter().map(|child| &trace.spans[*child]);
            statistics.parents += 1;
            statistics.failed_parents +=
                u64::from(parent.has_failed() && children().any(TimedSpan::has_failed));
            let last = children().max_by_key(|child| child.start);
            statistics.tolerant_parents +=
                u64::from(!parent.has_failed() && last.is_some_and(TimedSpan::has_failed));
            statistics.waiting_parents += u64::from(children().any(|child| waits_for(parent, child)));
            statistics.most_calls = statistics.most_calls.max((group.len() as u64, trace.id));
            let call = Sample::event(enter_trace(last_trace, self.traces));
            self.steps += usize::from(statistics.timeline.add(step, call));
            if group.len() >= REPETITIONS_MIN {
                statistics.repeating_parents += 1;
                statistics.repeated_calls += group.len() as u64;
                statistics.repeated_ms += children().map(|child| child.duration() as f64 / 1e6).sum::<f64>();
            }
        });
    }
}

/// Compares durations and not times, because the clocks of two services can differ.
fn waits_for(parent: &TimedSpan, child: &TimedSpan) -> bool {
    // A client that times out has waited too.
    child.kind != KIND_CONSUMER && (parent.kind == KIND_CLIENT || child.duration() <= parent.duration())
}

/// Visits the traces whose first span in `scanned` starts in `time`. If a span outlasts `scanned`, its trace has the later
/// spans too, or their time would count as its own.
fn scan_with_children(
    context: &LeafContext<'_>,
    time: &Range<u64>,
    scanned: &Range<u64>,
    operations: &mut Operations<'_>,
    visit: &mut dyn FnMut(&Trace) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    const LONG_TRACE_BYTES: usize = 128;
    // The ends by id and start, because a scan delivers the tail-sampled part of a trace apart.
    let mut long_traces = BTreeMap::new();
    let mut memory = context.budget.reservation();
    scan_traces(context, scanned.clone(), TraceSelection::All, operations, &mut |trace| {
        if !time.contains(&trace.start()) {
            return Ok(());
        }
        let end = trace.start() + trace.duration();
        if end <= scanned.end {
            return visit(trace);
        }
        long_traces.insert((trace.id, trace.start()), end);
        Ok(memory.resize(long_traces.len() * LONG_TRACE_BYTES)?)
    })?;
    while !long_traces.is_empty() {
        let chunk =
            BTreeMap::from_iter(std::iter::from_fn(|| long_traces.pop_first()).take(LOOKUP_TRACES_MAX));
        let ids = BTreeSet::from_iter(chunk.keys().map(|(id, _)| *id));
        let end = chunk.values().copied().fold(scanned.end, u64::max).saturating_add(MARGIN_NANOS);
        scan_traces(context, scanned.start..end, TraceSelection::Lookup(&ids), operations, &mut |trace| {
            if chunk.contains_key(&(trace.id, trace.start())) { visit(trace) } else { Ok(()) }
        })?;
    }
    Ok(())
}

pub fn leaf(context: &LeafContext<'_>, request: &OperationsRequest) -> Result<OperationProfile, QueryError> {
    const KEY_BYTES: usize = 4 * size_of::<((Operation, Operation), SpanStatistics)>();
    let budget = context.budget;
    let time = &request.time_unix_nano;
    let limit = context.limits.series_max;
    let mut operations = Operations::new(budget).with_peers();
    let mut collector = Collector::default();
    let mut memory = budget.reservation();
    let scanned = time.start..time.end.saturating_add(MARGIN_NANOS);
    scan_with_children(context, time, &scanned, &mut operations, &mut |trace| {
        collector.add(trace, time, scanned.end);
        let keys = collector.spans.len() + collector.children.len();
        if keys > limit {
            let message = format!(
                "the traces exceed the limit of {limit} distinct operations and calls: keep ids out of span names, or \
                 raise `query.series_max`"
            );
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        }
        Ok(memory.resize((keys + collector.requests.len()) * KEY_BYTES + collector.steps * STEP_BYTES)?)
    })?;
    memory.keep();
    let name = |number: u32| {
        let operation = operations.get(number);
        budget.reserve(operation.service.len() + operation.name.len()).map(|()| operation)
    };
    let mut profile = OperationProfile { traces: collector.traces, ..OperationProfile::default() };
    // Sorted, so that sums do not depend on the order of the hash table.
    for ((operation, callee), entry) in BTreeMap::from_iter(collector.spans) {
        let callee = match callee {
            Some(Callee::Service(number)) => Some(Callee::Service(name(number)?.service)),
            Some(Callee::Backend(number)) => Some(Callee::Backend(name(number)?.name)),
            Some(Callee::Host(number)) => Some(Callee::Host(name(number)?.name)),
            None => None,
        };
        profile.spans.entry((name(operation)?, callee)).or_default().add_all(&entry.statistics);
    }
    for ((parent, child), entry) in collector.children {
        profile.children.insert((name(parent)?, name(child)?), entry.statistics);
    }
    for (operation, entry) in collector.requests {
        profile.requests.insert(name(operation)?, entry.statistics);
    }
    Ok(profile)
}
