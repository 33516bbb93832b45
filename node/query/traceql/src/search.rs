//! Trace search: returns size-limited summaries of the matching traces, newest first.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use oteld_columnar::model::{AnyValue, Span, SpanRow, service_name};
use oteld_columnar::scan::{Flow, MemoryReservation};
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::ast::{Field, Spanset};
use super::candidates::{self, Rank};
use super::fields::{Parts, Subject};
use super::filter::Filter;
use super::pipeline::{SpanSelection, any_value};
use super::trace::{TraceFacts, duration_nanos};
use super::trace_range::TraceRange;
use super::whole_traces::TraceReader;

/// Upper bound on the spans listed per spanset in a trace summary, regardless of the request.
pub const SPANS_PER_TRACE_MAX: usize = 100;

/// Maximum number of spansets in a trace summary. `by()` can split a trace into many.
pub const SETS_PER_TRACE_MAX: usize = 100;

/// If a candidate trace may fail to match, a search first tries this many candidates per result.
const CANDIDATES_PER_RESULT: usize = 2;
/// Fetching more than this many candidates by id costs more than scanning their pages.
const SPECULATIVE_CANDIDATES_MAX: usize = 128;

/// A search for matching traces with at least one span that overlaps the time range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SearchRequest {
    pub query: Spanset,
    /// Search range in Unix nanoseconds. A trace is discovered through spans that overlap the range, then
    /// evaluated and summarized in full (`docs/design/query-semantics.md`).
    pub time_unix_nano: Range<u64>,
    /// Inclusive (minimum, maximum) duration of the whole trace.
    pub trace_duration_nanos: (u64, u64),
    /// Maximum number of traces to return. Traces are ranked by [`TraceSummary::latest_unix_nano`], newest first.
    pub limit: usize,
    /// Maximum number of matching spans listed in each summary.
    pub spans_per_trace: usize,
}

impl SearchRequest {
    /// Returns false if single spans decide whether their trace matches.
    pub fn needs_whole_traces(&self) -> bool {
        self.query.needs_whole_traces() || self.trace_duration_nanos != (0, u64::MAX)
    }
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
    /// If there is no root, the same of the earliest span whose parent is not stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_orphan: Option<RootSpan>,
    pub start_unix_nano: u64,
    pub duration_nanos: u64,
    /// Start time of the trace's latest span in the search range that may satisfy one of the query's span
    /// filters. Results are sorted by this value.
    pub latest_unix_nano: u64,
    /// Number of matching spans in the trace's first spanset.
    pub matched: u64,
    /// The earliest matching spans of the first spanset.
    pub spans: Vec<SpanSummary>,
    /// The first spanset's `by()` group values and aggregates.
    pub attributes: Vec<(String, AnyValue)>,
    /// The spansets after the first, if the pipeline produced several.
    pub more_sets: Vec<SpanSetSummary>,
    /// The span counts of the whole trace, sorted by service name.
    pub services: Vec<ServiceCounts>,
    /// The number of spans whose parent is not stored, if known.
    pub orphans: Option<u64>,
}

/// The spans of one service in a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceCounts {
    /// Empty for spans without a service name.
    pub name: String,
    pub spans: u64,
    /// The number of spans with the status `error`.
    pub errors: u64,
}

impl ServiceCounts {
    /// Sums (service name, spans, errors) by name.
    fn sum<'a>(counts: impl Iterator<Item = (&'a str, u64, u64)>) -> Vec<Self> {
        let mut sums: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for (name, spans, errors) in counts {
            let sum = sums.entry(name).or_default();
            *sum = (sum.0 + spans, sum.1 + errors);
        }
        sums.into_iter()
            .map(|(name, (spans, errors))| ServiceCounts { name: name.to_owned(), spans, errors })
            .collect()
    }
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

impl RootSpan {
    fn of(row: &SpanRow) -> Self {
        RootSpan {
            service_name: service_name(&row.stream.resource).to_owned(),
            name: row.span.name.to_string(),
        }
    }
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

/// Runs a search on this storage node. Tries the newest candidate traces first, and scans whole traces only if
/// too few of them match.
pub fn leaf(context: &LeafContext<'_>, request: &SearchRequest) -> Result<SearchReply, QueryError> {
    if request.limit > context.limits.entries_max {
        return Err(QueryError::new(
            QueryErrorKind::Limit,
            format!(
                "search limit {} exceeds `query.entries_max` of {}",
                request.limit, context.limits.entries_max
            ),
        ));
    }
    let filter = &Filter::new(&request.query)?;
    if request.limit == 0 {
        return Ok(SearchReply::default());
    }
    let shown = shown_fields(&request.query);
    let memory = context.budget.reservation();
    let mut search = Search {
        request,
        filter,
        shown,
        found: BTreeMap::new(),
        latest: BTreeMap::new(),
        reply: SearchReply::default(),
        memory,
    };
    let duration_nanos = request.trace_duration_nanos.0..=request.trace_duration_nanos.1;
    let is_speculative = request.needs_whole_traces();
    let range = TraceRange::new(request.time_unix_nano.clone());
    let mut reader = TraceReader::new(context, range, filter, filter.projection.clone());
    reader.duration_nanos = duration_nanos;

    let count = if is_speculative { request.limit * CANDIDATES_PER_RESULT } else { request.limit };
    let ranks = candidates::newest(context, &context.scope(&request.time_unix_nano), filter, count)?;
    if !is_speculative || ranks.len() <= SPECULATIVE_CANDIDATES_MAX {
        reader.fetch(&ranks.iter().map(|(_, id)| *id).collect(), &mut |facts, fragment| {
            search.visit(facts, fragment.latest)
        })?;
        // All other traces rank after the last candidate.
        if ranks.len() < count || search.last_rank().is_some_and(|last| Some(last) <= ranks.last()) {
            return Ok(search.finish());
        }
    }
    reader.scan(&mut |facts, fragment| search.visit(facts, fragment.latest))?;
    Ok(search.finish())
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
    /// Returns the span that names the trace. The parent that a gateway or a cloud provider supplies may never be sent.
    pub fn title(&self) -> Option<&RootSpan> {
        self.root.as_ref().or(self.first_orphan.as_ref())
    }

    /// Estimates the memory size in bytes.
    pub fn bytes(&self) -> usize {
        let attributes = |pairs: &[(String, AnyValue)]| {
            size_of_val(pairs)
                + pairs.iter().map(|(key, value)| key.len() + value.memory_bytes()).sum::<usize>()
        };
        let spans = self.spans.iter().chain(self.more_sets.iter().flat_map(|set| &set.spans));
        let spans = spans.map(|span| size_of_val(span) + span.name.len() + attributes(&span.attributes));
        let sets = self.more_sets.iter().map(|set| size_of_val(set) + attributes(&set.attributes));
        let root =
            self.root.iter().chain(&self.first_orphan).map(|root| root.name.len() + root.service_name.len());
        let services = self.services.iter().map(|service| size_of_val(service) + service.name.len());
        2 * size_of::<Self>()
            + attributes(&self.attributes)
            + spans.chain(sets).chain(root).chain(services).sum::<usize>()
    }

    /// Merges another shard's summary of the same trace. A trace spans two shards if it was in progress when
    /// the shard count changed.
    fn add(&mut self, other: TraceSummary) {
        let end = |trace: &TraceSummary| trace.start_unix_nano.saturating_add(trace.duration_nanos);
        let ends = end(self).max(end(&other));
        if other.start_unix_nano < self.start_unix_nano {
            self.first_orphan = other.first_orphan;
        }
        self.start_unix_nano = self.start_unix_nano.min(other.start_unix_nano);
        self.duration_nanos = ends - self.start_unix_nano;
        self.latest_unix_nano = self.latest_unix_nano.max(other.latest_unix_nano);
        self.root = self.root.take().or(other.root);
        let are_counted = !self.services.is_empty() && !other.services.is_empty();
        let services = self.services.iter().chain(&other.services).filter(|_| are_counted);
        self.services = ServiceCounts::sum(services.map(|of| (&*of.name, of.spans, of.errors)));
        // A parent may be in the other shard.
        self.orphans = None;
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
    request: &'a SearchRequest,
    filter: &'a Filter,
    shown: BTreeSet<&'a Field>,
    /// The best matches so far, at most `limit`.
    found: BTreeMap<Rank, TraceSummary>,
    /// The time by which each of them is ranked. A trace can be visited more than once.
    latest: BTreeMap<[u8; 16], u64>,
    reply: SearchReply,
    memory: MemoryReservation<'a>,
}

impl Search<'_> {
    /// Returns the rank of the last result; `None` until the limit is reached.
    fn last_rank(&self) -> Option<&Rank> {
        self.found.keys().next_back().filter(|_| self.found.len() == self.request.limit)
    }

    fn visit(&mut self, facts: &TraceFacts<'_>, latest: u64) -> Result<Flow, QueryError> {
        self.reply.inspected_traces += 1;
        self.reply.inspected_spans += facts.spans.len() as u64;
        let id = facts.spans[0].span.trace_id;
        if self.latest.get(&id) < Some(&latest)
            && let Some(summary) = self.summary(facts, latest)
        {
            self.memory.add(summary.bytes())?;
            let mut evicted =
                self.latest.insert(id, latest).and_then(|old| self.found.remove(&(Reverse(old), id)));
            self.found.insert((Reverse(latest), id), summary);
            if self.found.len() > self.request.limit
                && let Some(((_, last), summary)) = self.found.pop_last()
            {
                self.latest.remove(&last);
                evicted = Some(summary);
            }
            self.memory.release(evicted.as_ref().map_or(0, TraceSummary::bytes));
        }
        Ok(self.last_rank().map_or(Flow::Continue, |(time, _)| Flow::Cutoff(time.0)))
    }

    /// Builds the reply, which stays charged until the query ends.
    fn finish(self) -> SearchReply {
        self.memory.keep();
        SearchReply { traces: self.found.into_values().collect(), ..self.reply }
    }

    fn summary(&self, facts: &TraceFacts<'_>, latest_unix_nano: u64) -> Option<TraceSummary> {
        let mut sets = self.filter.sets(facts).into_iter().map(|set| self.set_summary(facts, set));
        let first = sets.next()?;
        Some(TraceSummary {
            trace_id: facts.spans[0].span.trace_id,
            root: facts.root.map(RootSpan::of),
            first_orphan: if facts.root.is_none() { facts.orphans().next().map(RootSpan::of) } else { None },
            start_unix_nano: facts.start_unix_nano,
            duration_nanos: facts.duration_nanos(),
            latest_unix_nano,
            matched: first.matched,
            spans: first.spans,
            attributes: first.attributes,
            more_sets: sets.take(SETS_PER_TRACE_MAX - 1).collect(),
            services: ServiceCounts::sum(facts.spans.iter().map(|row| {
                (service_name(&row.stream.resource), 1, u64::from(row.span.status_code == Span::STATUS_ERROR))
            })),
            orphans: Some(facts.orphans().count() as u64),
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
                Field::Name | Field::Duration | Field::SpanId | Field::TraceId => continue,
                Field::TraceDuration | Field::RootName | Field::RootServiceName => continue,
                Field::IsRoot if row.span.parent_span_id != [0; 8] => continue,
                Field::IsRoot => (Field::NestedSetParent.to_string(), Some(AnyValue::Int(-1))),
                Field::Attribute { key, .. } => (key.clone(), first_value(self.filter, subject, field)),
                field => (field.to_string(), first_value(self.filter, subject, field)),
            };
            let pair = value.map(|value| (name, value)).filter(|pair| !shown.contains(pair));
            shown.extend(pair);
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

/// Returns a field's value. For event and link fields, uses the first matching event or link that has one.
fn first_value(filter: &Filter, subject: Subject<'_>, field: &Field) -> Option<AnyValue> {
    let mut first = None;
    filter.root.each_matching(Parts::of_field(field), subject, &mut |subject| {
        match field {
            Field::Attribute { scope, key } => first = subject.attribute(*scope, key).map(Cow::into_owned),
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
