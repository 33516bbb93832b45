//! Trace search: returns size-limited summaries of the matching traces, newest first.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use oteld_store::model::{AnyValue, SpanRow};
use serde::{Deserialize, Serialize};

use super::ast::{Field, Spanset};
use super::candidates;
use super::fields::{Parts, Subject};
use super::filter::Filter;
use super::pipeline::{SpanSelection, any_value};
use super::projection::SpanProjection;
use super::trace::{TraceFacts, appears_complete, duration_nanos};
use crate::{LeafContext, QueryError, QueryErrorKind};

/// Upper bound on the spans listed per spanset in a trace summary, regardless of the request.
pub const SPANS_PER_TRACE_MAX: usize = 100;

/// Maximum number of spansets in a trace summary. `by()` can split a trace into many.
pub const SETS_PER_TRACE_MAX: usize = 100;

/// Number of traces fetched per batch when re-reading traces that may have spans outside the scanned time
/// range. Larger batches waste reads if the search reaches its limit early.
const REFETCH_BATCH: usize = 512;

/// A search for matching traces with at least one span that overlaps the time range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SearchRequest {
    pub query: Spanset,
    /// Search range in Unix nanoseconds. A trace is discovered through spans that overlap the range, then
    /// evaluated and summarized in full.
    pub time_unix_nano: Range<u64>,
    /// Inclusive (minimum, maximum) duration of the whole trace.
    pub trace_duration_nanos: (u64, u64),
    /// Maximum number of traces to return. Traces are ranked by their latest span in the range, newest first.
    pub limit: usize,
    /// Maximum number of matching spans listed in each summary.
    pub spans_per_trace: usize,
}

/// The traces that one storage node found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SearchReply {
    pub traces: Vec<TraceSummary>,
    pub inspected_traces: u64,
    pub inspected_spans: u64,
}

/// A summary of a trace that matches a search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TraceSummary {
    pub trace_id: [u8; 16],
    /// The root span's service and name; `None` if no root span is stored. The service may be empty.
    pub root: Option<RootSpan>,
    pub start_unix_nano: u64,
    pub duration_nanos: u64,
    /// Start time of the trace's latest span in the search range. Results are sorted by this value.
    pub latest_unix_nano: u64,
    /// Number of matching spans in the trace's first spanset.
    pub matched: u64,
    /// The earliest matching spans of the first spanset.
    pub spans: Vec<SpanSummary>,
    /// The first spanset's `by()` group values and aggregates.
    #[serde(default)]
    pub attributes: Vec<(String, AnyValue)>,
    /// The spansets after the first, if the pipeline produced several.
    #[serde(default)]
    pub more_sets: Vec<SpanSetSummary>,
}

/// A summary of one of the spansets that a pipeline produced from a trace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SpanSetSummary {
    pub matched: u64,
    pub spans: Vec<SpanSummary>,
    pub attributes: Vec<(String, AnyValue)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RootSpan {
    pub service_name: String,
    pub name: String,
}

/// A span that the query selected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SpanSummary {
    pub span_id: [u8; 8],
    pub name: String,
    pub start_unix_nano: u64,
    pub duration_nanos: u64,
    /// Values of the fields that the query references, keyed by attribute key or intrinsic name.
    pub attributes: Vec<(String, AnyValue)>,
}

/// Runs a search on this storage node. Traces that may extend beyond the time range are re-read in full.
pub(super) fn leaf(context: &LeafContext<'_>, request: &SearchRequest) -> Result<SearchReply, QueryError> {
    if request.limit > context.limits.entries_max {
        return Err(QueryError::new(
            QueryErrorKind::Limit,
            format!("search limit {} exceeds entries_max of {}", request.limit, context.limits.entries_max),
        ));
    }
    let mut search = Search {
        context,
        request,
        filter: Filter::new(&request.query)?,
        shown: shown_fields(&request.query),
        in_part: Vec::new(),
        oldest_unix_nano: u64::MAX,
        reply: SearchReply::default(),
    };
    if request.limit == 0 {
        return Ok(search.reply);
    }
    let mut failure = None;
    let scope = super::scope_of(context, &request.time_unix_nano);
    let mut visit = |spans: &[SpanRow]| {
        search.visit(spans).unwrap_or_else(|error| {
            failure = Some(error);
            ControlFlow::Break(())
        })
    };
    candidates::each(context, &scope, &request.query, &SpanProjection::of(&request.query, []), &mut visit)?;
    match failure {
        Some(error) => Err(error),
        None => {
            search.read_whole()?;
            newest(&mut search.reply.traces, request.limit);
            Ok(search.reply)
        }
    }
}

/// Merges the search results of all storage nodes, keeping the `limit` newest traces.
pub fn merge(replies: Vec<SearchReply>, limit: usize) -> SearchReply {
    let mut merged = SearchReply::default();
    for reply in replies {
        merged.inspected_traces += reply.inspected_traces;
        merged.inspected_spans += reply.inspected_spans;
        merged.traces.extend(reply.traces);
    }
    newest(&mut merged.traces, limit);
    merged
}

impl TraceSummary {
    /// Merges another shard's summary of the same trace. A trace spans two shards if it was in progress when
    /// the shard count changed.
    fn add(&mut self, other: TraceSummary) {
        let end = |trace: &TraceSummary| trace.start_unix_nano.saturating_add(trace.duration_nanos);
        let ends = end(self).max(end(&other));
        self.start_unix_nano = self.start_unix_nano.min(other.start_unix_nano);
        self.duration_nanos = ends - self.start_unix_nano;
        self.latest_unix_nano = self.latest_unix_nano.max(other.latest_unix_nano);
        self.root = self.root.take().or(other.root);
        let shown = self.spans.len().max(other.spans.len());
        let known: BTreeSet<([u8; 8], u64)> =
            self.spans.iter().map(|span| (span.span_id, span.start_unix_nano)).collect();
        let found = other.spans.len();
        let is_new = |span: &SpanSummary| !known.contains(&(span.span_id, span.start_unix_nano));
        let more: Vec<SpanSummary> = other.spans.into_iter().filter(is_new).collect();
        self.matched += other.matched - (found - more.len()) as u64;
        self.spans.extend(more);
        self.spans.sort_by_key(|span| span.start_unix_nano);
        self.spans.truncate(shown);
    }
}

/// Merges duplicate traces and keeps the `limit` newest.
fn newest(traces: &mut Vec<TraceSummary>, limit: usize) {
    let mut by_id: BTreeMap<[u8; 16], TraceSummary> = BTreeMap::new();
    for trace in traces.drain(..) {
        match by_id.entry(trace.trace_id) {
            Entry::Vacant(entry) => drop(entry.insert(trace)),
            Entry::Occupied(mut entry) => entry.get_mut().add(trace),
        }
    }
    traces.extend(by_id.into_values());
    traces.sort_by_key(|trace| (Reverse(trace.latest_unix_nano), trace.trace_id));
    traces.truncate(limit);
}

struct Search<'a> {
    context: &'a LeafContext<'a>,
    request: &'a SearchRequest,
    filter: Filter,
    shown: BTreeSet<&'a Field>,
    /// Possibly incomplete traces that await a full read, as (trace id, start of the latest span in range).
    in_part: Vec<([u8; 16], u64)>,
    /// The smallest `latest_unix_nano` among the traces found so far.
    oldest_unix_nano: u64,
    reply: SearchReply,
}

impl Search<'_> {
    fn visit(&mut self, spans: &[SpanRow]) -> Result<ControlFlow<()>, QueryError> {
        self.context.budget.spend(0, 0)?;
        let Some(latest) = spans.last().map(|row| row.span.start_time_unix_nano) else {
            return Ok(ControlFlow::Continue(()));
        };
        let full = self.reply.traces.len() >= self.request.limit;
        // Traces with equal timestamps arrive in any order. Inspect them all so that the result is
        // deterministic.
        if full && latest < self.oldest_unix_nano {
            return Ok(ControlFlow::Break(()));
        }
        self.reply.inspected_traces += 1;
        self.reply.inspected_spans += spans.len() as u64;
        if appears_complete(spans, &self.request.time_unix_nano) {
            let found = self.summary(spans, latest);
            self.add(found);
        } else if self.filter.may_select(spans) {
            self.in_part.push((spans[0].span.trace_id, latest));
            if self.in_part.len() >= REFETCH_BATCH {
                self.read_whole()?;
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Fetches all spans of the traces queued as possibly incomplete, and evaluates the query on them. The
    /// traces are fetched together, since one storage lookup costs about the same for many trace ids as for
    /// one.
    fn read_whole(&mut self) -> Result<(), QueryError> {
        let latest: BTreeMap<[u8; 16], u64> = self.in_part.drain(..).collect();
        if latest.is_empty() {
            return Ok(());
        }
        let scope = super::scope_of(self.context, &(0..u64::MAX));
        let ids = latest.keys().copied().collect();
        let traces = self.context.scan.traces_by_id(&scope, self.context.budget, &ids)?;
        for spans in traces {
            let found = self.summary(&spans, latest[&spans[0].span.trace_id]);
            self.add(found);
        }
        Ok(())
    }

    fn add(&mut self, found: Option<TraceSummary>) {
        let latest = found.iter().map(|trace| trace.latest_unix_nano);
        self.oldest_unix_nano = latest.fold(self.oldest_unix_nano, u64::min);
        self.reply.traces.extend(found);
    }

    fn summary(&self, spans: &[SpanRow], latest_unix_nano: u64) -> Option<TraceSummary> {
        let facts = TraceFacts::of(spans);
        let (shortest, longest) = self.request.trace_duration_nanos;
        if !(shortest..=longest).contains(&facts.duration_nanos()) {
            return None;
        }
        let mut sets = self.filter.sets(&facts).into_iter().map(|set| self.set_summary(&facts, set));
        let first = sets.next()?;
        Some(TraceSummary {
            trace_id: spans[0].span.trace_id,
            root: facts.root.map(|row| RootSpan {
                service_name: super::trace::service_name(&row.stream.resource).to_owned(),
                name: row.span.name.to_string(),
            }),
            start_unix_nano: facts.start_unix_nano,
            duration_nanos: facts.duration_nanos(),
            latest_unix_nano,
            matched: first.matched,
            spans: first.spans,
            attributes: first.attributes,
            more_sets: sets.take(SETS_PER_TRACE_MAX - 1).collect(),
        })
    }

    fn set_summary(&self, facts: &TraceFacts<'_>, set: SpanSelection) -> SpanSetSummary {
        let shown = self.request.spans_per_trace.min(SPANS_PER_TRACE_MAX);
        let spans = set.spans.iter().take(shown).map(|index| self.span_summary(facts, *index));
        SpanSetSummary { matched: set.spans.len() as u64, spans: spans.collect(), attributes: set.attributes }
    }

    fn span_summary(&self, facts: &TraceFacts<'_>, index: usize) -> SpanSummary {
        let subject = Subject::of_trace(facts, index);
        let row = subject.row;
        let mut shown: Vec<(String, AnyValue)> = Vec::new();
        for field in &self.shown {
            let (name, value) = match field {
                // Skip trace-level fields and fields that every summary already includes.
                Field::Name | Field::Duration | Field::SpanId | Field::TraceId | Field::IsRoot => continue,
                Field::TraceDuration | Field::RootName | Field::RootServiceName => continue,
                Field::Attribute { key, .. } => (key.clone(), first_value(subject, field)),
                field => (field.to_string(), first_value(subject, field)),
            };
            let is_known = shown.iter().any(|(known, _)| *known == name);
            shown.extend(value.filter(|_| !is_known).map(|value| (name, value)));
        }
        SpanSummary {
            span_id: row.span.span_id,
            name: row.span.name.to_string(),
            start_unix_nano: row.span.start_time_unix_nano,
            duration_nanos: duration_nanos(row),
            attributes: shown,
        }
    }
}

/// Returns a field's value. For event and link fields, uses the first event or link that has one.
fn first_value(subject: Subject<'_>, field: &Field) -> Option<AnyValue> {
    let mut parts = Parts::default();
    parts.add(field);
    let mut first = None;
    let _ = parts.each(subject, &mut |subject| {
        match field {
            Field::Attribute { scope, key } => first = subject.attribute(*scope, key).cloned(),
            field => subject.items(field, &mut |item| first = Some(any_value(item))),
        }
        if first.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    first
}

fn shown_fields(query: &Spanset) -> BTreeSet<&Field> {
    let mut fields = BTreeSet::new();
    query.fields(&mut |field| {
        fields.insert(field);
    });
    fields
}
