//! The storage side of adaptive and tail sampling (`docs/design/retention.md`).

mod scan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use foldhash::HashSet;
use oteld_analysis::admission::{AdmittedNames, OVERFLOW};
use oteld_analysis::trace::{BARE_SPANS, Operations, TimedSpan, TraceSelection, scan_traces};
use oteld_columnar::model::{Shard, Signal, Window};
use oteld_columnar::scan::{Deduplication, Flow, Predicate, ScanRequest, ScanScope};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use oteld_types::sampling::{AdaptiveStage, TailCounts, TailPolicy, TraceFacts};
use serde::{Deserialize, Serialize};

pub(crate) use scan::SampledScan;

/// How far tail sampling looks into the adjacent windows. A shorter trace is retained or dropped whole.
pub const MARGIN_NANOS: u64 = 15 * 60 * 1_000_000_000;

/// Memory per trace id in a set or a reply, in bytes.
const ID_BYTES: usize = 48;
/// Memory per service in a count, without its name, in bytes.
const SERVICE_BYTES: usize = 96;

/// A request for the number of traces that begin in a time range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CountRequest {
    pub time_unix_nano: Range<u64>,
    /// If set, a trace also counts for each service whose probabilities affect it in this stage: the service of its root for
    /// remote sampling, and all of its services for head sampling.
    pub by_service: Option<AdaptiveStage>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TraceCount {
    pub traces: u64,
    /// Omits the services beyond the limit of the service statistics.
    pub services: BTreeMap<String, u64>,
}

impl Merge for TraceCount {
    fn merge(&mut self, other: Self) {
        self.traces += other.traces;
        other.services.into_iter().for_each(|(name, count)| *self.services.entry(name).or_default() += count);
    }
}

pub(crate) fn count(context: &LeafContext<'_>, request: &CountRequest) -> Result<TraceCount, QueryError> {
    let CountRequest { time_unix_nano: time, by_service } = request;
    let mut operations = match by_service {
        Some(_) => Operations::limited(context.budget, AdmittedNames::default()),
        None => Operations::anonymous(context.budget),
    };
    let mut reply = TraceCount::default();
    let mut counts = BTreeMap::<u32, u64>::new();
    scan_traces(context, time.clone(), TraceSelection::All, &mut operations, &mut |trace| {
        if time.contains(&trace.start()) {
            reply.traces += 1;
            let spans = match by_service {
                Some(AdaptiveStage::Head) => &trace.spans[..],
                Some(AdaptiveStage::Remote) => &trace.spans[trace.main_root()..][..1],
                None => &[],
            };
            for service in BTreeSet::from_iter(spans.iter().map(|span| span.operation.service_number)) {
                *counts.entry(service).or_default() += 1;
            }
        }
        Ok(())
    })?;
    for (number, count) in counts {
        let (service, _) = operations.names(number);
        context.budget.reserve(service.len() + SERVICE_BYTES)?;
        reply.services.insert(service.to_owned(), count);
    }
    reply.services.remove(OVERFLOW);
    Ok(reply)
}

/// A request for the traces of one window and shard that a policy retains. The earlier windows must have been sampled.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SelectRequest {
    pub window: Window,
    pub shard: Shard,
    pub policy: TailPolicy,
    /// Whether the preceding window had spans, and has been sampled with the same shards.
    pub follows_sampled: bool,
}

/// The reply to a [`SelectRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RetainedTraces {
    /// The id of each retained trace, and the number of its spans. Those that start in the window or in the following
    /// [`MARGIN_NANOS`] must be copied.
    pub traces: Vec<([u8; 16], u32)>,
    /// A trace with spans in several windows counts in each.
    pub counts: TailCounts,
}

impl Merge for RetainedTraces {
    fn merge(&mut self, other: Self) {
        self.traces.extend(other.traces);
        self.counts += other.counts;
    }
}

/// A trace that awaits the names of its root, which are known after the scan.
struct Candidate {
    id: [u8; 16],
    duration_nanos: u64,
    root: Option<u32>,
    spans: u32,
    spans_in_window: u32,
    has_failed: bool,
}

/// Decides on the traces of a window, given their spans up to the end of the following margin.
///
/// A trace that already has copies stays retained. Any other trace without a root at the start of a window may be the rest
/// of a dropped one, and gets the lowest probability. To keep that from affecting traces whose root was never stored, they
/// are decided with the preceding window, while it is still known that they have no earlier spans.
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
    let retained = retained_ids(context, start.saturating_sub(MARGIN_NANOS)..end)?;
    let mut operations = Operations::new(context.budget);
    let mut candidates = Vec::new();
    let mut memory = context.budget.reservation();
    scan_traces(context, start..end + MARGIN_NANOS, TraceSelection::All, &mut operations, &mut |trace| {
        let spans_in_window =
            trace.spans.iter().filter(|span| (start..end).contains(&span.start)).count() as u32;
        let root = &trace.spans[trace.main_root()];
        let lacks_root = root.parent_id != [0; 8];
        if spans_in_window > 0 || lacks_root && trace.start() >= end {
            let may_be_rest = *follows_sampled && lacks_root && trace.start() < start + MARGIN_NANOS;
            candidates.push(Candidate {
                id: trace.id,
                duration_nanos: trace.duration(),
                root: (!may_be_rest).then_some(root.operation.number),
                spans: trace.spans.len() as u32,
                spans_in_window,
                has_failed: trace.spans.iter().any(TimedSpan::has_failed),
            });
            memory.resize(candidates.capacity() * size_of::<Candidate>())?;
        }
        Ok(())
    })?;
    for Candidate { id, duration_nanos, root, spans, spans_in_window, has_failed } in candidates {
        let root = root.map(|number| operations.names(number));
        let traces = u64::from(spans_in_window > 0);
        let spans_in_window = u64::from(spans_in_window);
        if retained.contains(&id) || policy.retains(TraceFacts { id: &id, has_failed, duration_nanos, root })
        {
            context.budget.reserve(ID_BYTES)?;
            reply.traces.push((id, spans));
            reply.counts.kept_traces += traces;
            reply.counts.kept_spans += spans_in_window;
        } else {
            reply.counts.dropped_traces += traces;
            reply.counts.dropped_spans += spans_in_window;
        }
    }
    Ok(reply)
}

/// Returns the traces that already have a retained span in a time range.
fn retained_ids(
    context: &LeafContext<'_>,
    time_unix_nano: Range<u64>,
) -> Result<HashSet<[u8; 16]>, QueryError> {
    let scope = ScanScope { tenant: context.tenant.sampled(), ..context.scope(&time_unix_nano) };
    let request = ScanRequest {
        projection: BARE_SPANS,
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Traces, &scope, &Predicate::True)
    };
    let mut ids = HashSet::default();
    context.scan.scan(&request, context.budget, &mut |batch| {
        let before = ids.len();
        ids.extend(batch.trace_ids()?);
        context.budget.reserve((ids.len() - before) * ID_BYTES).map(|()| Flow::Continue)
    })?;
    Ok(ids)
}
