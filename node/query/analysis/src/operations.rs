//! Summarizes where the traces of a time range spend their time, where they fail and which calls they make.

use std::collections::BTreeMap;
use std::ops::Range;

use foldhash::HashMap;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::breakdown::REPETITIONS_MIN;
use super::peers::PeerKind;
use super::trace::{MARGIN_NANOS, Operation, Operations, Trace, TraceSelection, scan_traces};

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

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SpanStatistics {
    pub count: u64,
    /// The sums of the self times in milliseconds, and of their `ln(1 + ms)`.
    pub self_ms: f64,
    pub log_self_ms: f64,
    /// By self time in nanoseconds.
    pub slowest: Example,
    /// The number of failed spans without a failed child. Other failures are probably propagated.
    pub failures: u64,
    /// By start time.
    pub last_failure: Example,
}

impl Merge for SpanStatistics {
    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.self_ms += other.self_ms;
        self.log_self_ms += other.log_self_ms;
        self.slowest = self.slowest.max(other.slowest);
        self.failures += other.failures;
        self.last_failure = self.last_failure.max(other.last_failure);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ChildStatistics {
    /// The number of parent spans with such a child.
    pub parents: u64,
    /// The number of parents with at least [`REPETITIONS_MIN`] of them, and the number and duration of their children.
    pub repeating_parents: u64,
    pub repeated_calls: u64,
    pub repeated_ms: f64,
    /// By number of children.
    pub most_calls: Example,
}

impl Merge for ChildStatistics {
    fn merge(&mut self, other: Self) {
        self.parents += other.parents;
        self.repeating_parents += other.repeating_parents;
        self.repeated_calls += other.repeated_calls;
        self.repeated_ms += other.repeated_ms;
        self.most_calls = self.most_calls.max(other.most_calls);
    }
}

impl Merge for OperationProfile {
    fn merge(&mut self, other: Self) {
        self.traces += other.traces;
        other.spans.into_iter().for_each(|(key, more)| self.spans.entry(key).or_default().merge(more));
        other.children.into_iter().for_each(|(key, more)| self.children.entry(key).or_default().merge(more));
    }
}

/// An [`OperationProfile`] by operation number.
#[derive(Default)]
struct Collector {
    traces: u64,
    spans: HashMap<(u32, Option<Callee<u32>>), SpanStatistics>,
    children: HashMap<(u32, u32), ChildStatistics>,
    scratch: Vec<usize>,
}

impl Collector {
    fn add(&mut self, trace: &Trace) {
        self.traces += 1;
        for (index, span) in trace.spans.iter().enumerate() {
            let operation = span.operation.number;
            let service = trace.callee(index).map(|callee| Callee::Service(callee.operation.number));
            let peer = trace.called_peer(index).filter(|_| service.is_none()).map(|peer| match peer.kind {
                PeerKind::Host => Callee::Host(peer.id.number),
                PeerKind::Database | PeerKind::Broker => Callee::Backend(peer.id.number),
            });
            let callee = service.or(peer);
            let nanos = trace.self_time(index);
            // The children of a call to a peer are its steps, such as connecting.
            let is_origin = span.has_failed()
                && (peer.is_some()
                    || !trace.children(index).iter().any(|child| trace.spans[*child].has_failed()));
            self.spans.entry((operation, callee)).or_default().merge(SpanStatistics {
                count: 1,
                self_ms: nanos as f64 / 1e6,
                log_self_ms: (nanos as f64 / 1e6).ln_1p(),
                slowest: (nanos, trace.id),
                failures: is_origin.into(),
                last_failure: if is_origin { (span.start, trace.id) } else { Example::default() },
            });
            trace.each_child_group(index, &mut self.scratch, |group| {
                let repeated = if group.len() >= REPETITIONS_MIN { group } else { &[] };
                let child = trace.spans[group[0]].operation.number;
                self.children.entry((operation, child)).or_default().merge(ChildStatistics {
                    parents: 1,
                    repeating_parents: (!repeated.is_empty()).into(),
                    repeated_calls: repeated.len() as u64,
                    repeated_ms: repeated
                        .iter()
                        .map(|child| trace.spans[*child].duration() as f64 / 1e6)
                        .sum(),
                    most_calls: (group.len() as u64, trace.id),
                });
            });
        }
    }
}

pub fn leaf(context: &LeafContext<'_>, request: &OperationsRequest) -> Result<OperationProfile, QueryError> {
    const KEY_BYTES: usize = 4 * size_of::<((Operation, Operation), SpanStatistics)>();
    let budget = context.budget;
    let time = &request.time_unix_nano;
    let limit = context.limits.series_max;
    let mut operations = Operations::new(budget).with_peers();
    let mut collector = Collector::default();
    let mut memory = budget.reservation();
    scan_traces(
        context,
        time.start..time.end.saturating_add(MARGIN_NANOS),
        TraceSelection::All,
        &mut operations,
        &mut |trace| {
            if time.contains(&trace.start()) {
                collector.add(trace);
            }
            let keys = collector.spans.len() + collector.children.len();
            if keys > limit {
                let message = format!(
                    "the traces exceed the limit of {limit} distinct operations and calls: keep ids out of span names, or \
                 raise `query.series_max`"
                );
                return Err(QueryError::new(QueryErrorKind::Limit, message));
            }
            Ok(memory.resize(keys * KEY_BYTES)?)
        },
    )?;
    memory.keep();
    let name = |number: u32| {
        let operation = operations.get(number);
        budget.reserve(operation.service.len() + operation.name.len()).map(|()| operation)
    };
    let mut profile = OperationProfile { traces: collector.traces, ..OperationProfile::default() };
    // Sorted, so that sums do not depend on the order of the hash table.
    for ((operation, callee), statistics) in BTreeMap::from_iter(collector.spans) {
        let callee = match callee {
            Some(Callee::Service(number)) => Some(Callee::Service(name(number)?.service)),
            Some(Callee::Backend(number)) => Some(Callee::Backend(name(number)?.name)),
            Some(Callee::Host(number)) => Some(Callee::Host(name(number)?.name)),
            None => None,
        };
        profile.spans.entry((name(operation)?, callee)).or_default().merge(statistics);
    }
    for ((parent, child), statistics) in collector.children {
        profile.children.insert((name(parent)?, name(child)?), statistics);
    }
    Ok(profile)
}
