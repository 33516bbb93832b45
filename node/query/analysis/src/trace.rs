//! The form in which analyses see a trace: a tree of timed operations, without attributes.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use foldhash::{HashMap, HashSet};
use oteld_columnar::model::conventions::FAILURE_FLAG;
use oteld_columnar::model::{Signal, Span, SpanRow, service_name};
use oteld_columnar::scan::{
    ColumnBatch, Deduplication, Field, Flow, MemoryReservation, Phase, Predicate, Projection, RowTest,
    ScanBudget, ScanError, ScanRequest,
};
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::vectorized::{self, Distinct, Groups};
use oteld_query_foundation::{LeafContext, QueryError};
use oteld_traceql::stream_fields;
use oteld_traceql::trace::duration_nanos;
use oteld_traceql::tree::{TreeNode, acyclic_parents};
use oteld_types::sampling::TraceState;
use serde::{Deserialize, Serialize};

use super::admission::{AdmittedNames, OVERFLOW, escape, hashes};
use super::failure;
use super::peers::{PEERS, PeerColumn, PeerKind, is_peer_attribute};

/// Spans that start more than this long outside a scan's time range are missing from their trace.
pub(super) const MARGIN_NANOS: u64 = 60_000_000_000;

/// Memory for analyzing one span, in bytes.
const SPAN_BYTES: usize = 320;
/// Additional memory per span for finding the peers, in bytes.
const PEER_BYTES: usize = 128;

/// Values of OTLP's `SpanKind`.
pub(super) const KIND_SERVER: u8 = 2;
pub(super) const KIND_CLIENT: u8 = 3;
pub(super) const KIND_PRODUCER: u8 = 4;
pub(super) const KIND_CONSUMER: u8 = 5;

/// Spans without their events, and with only the attribute that can mark a failure.
pub const BARE_SPANS: Projection<'static> =
    Projection { attributes: Some(&|key| key == FAILURE_FLAG), events: false, ..Projection::ALL };

/// A span name within a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Operation {
    pub service: String,
    pub name: String,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.service, self.name)
    }
}

/// The root and the totals of a trace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TraceOverview {
    pub trace_id: [u8; 16],
    pub root: Operation,
    pub start_unix_nano: u64,
    pub duration_nanos: u64,
    pub spans: u64,
    pub failed_spans: u64,
}

/// An operation's number within one query, and hashes that are equal in all queries and on all nodes.
#[derive(Clone, Copy, Debug)]
pub struct OperationId {
    pub number: u32,
    /// The number of the service's first operation, if the operations are [limited](Operations::limited).
    pub service_number: u32,
    pub hash: u64,
    pub service_hash: u64,
}

/// A database, broker or outside host. It is numbered like an operation, and its name is the span name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub kind: PeerKind,
    pub id: OperationId,
}

/// Numbers the operations of one query.
pub struct Operations<'a> {
    names: Groups<'a>,
    ids: Vec<OperationId>,
    limit: Option<NameLimit<'a>>,
    /// Limits the peers if `limit` does not. `None` unless the query needs peers.
    peers: Option<AdmittedNames>,
}

struct NameLimit<'a> {
    admitted: AdmittedNames,
    /// The number of each service's first operation, by the hash of the service; `None` stands for the overflow.
    services: HashMap<Option<u64>, u32>,
    memory: MemoryReservation<'a>,
}

impl<'a> Operations<'a> {
    pub fn new(budget: &'a ScanBudget) -> Self {
        Operations { names: Groups::new(budget), ids: Vec::new(), limit: None, peers: None }
    }

    /// Same as [`Operations::new`], with bounded memory: the operations that `admitted` has no room for share the number of
    /// an [`OVERFLOW`] name. They keep their own hashes.
    pub fn limited(budget: &'a ScanBudget, admitted: AdmittedNames) -> Self {
        let limit = NameLimit { admitted, services: HashMap::default(), memory: budget.reservation() };
        Operations { limit: Some(limit), ..Operations::new(budget) }
    }

    /// Same as [`Operations::limited`], for a query that needs no names.
    pub fn anonymous(budget: &'a ScanBudget) -> Self {
        Operations::limited(budget, AdmittedNames::default().frozen())
    }

    /// Makes scans find the [peers](Trace::peer) of spans.
    pub(super) fn with_peers(self) -> Self {
        Operations { peers: Some(AdmittedNames::default()), ..self }
    }

    fn intern_peer(&mut self, name: &str) -> Result<OperationId, ScanError> {
        let is_admitted = self.limit.is_some()
            || self.peers.as_mut().is_some_and(|peers| peers.admit_name(hashes(PEERS, name)));
        self.intern(PEERS, if is_admitted { name } else { OVERFLOW })
    }

    fn intern(&mut self, service: &str, name: &str) -> Result<OperationId, ScanError> {
        if let Some(limit) = &mut self.limit {
            return limit.intern(&mut self.names, escape(service), escape(name));
        }
        let number = number_of(&mut self.names, service, name)?;
        if number as usize == self.ids.len() {
            let (service_hash, hash) = hashes(service, name);
            self.ids.push(OperationId { number, service_number: number, hash, service_hash });
        }
        Ok(self.ids[number as usize])
    }

    /// Returns the service and the span name.
    pub fn names(&self, number: u32) -> (&str, &str) {
        self.names.pairs(number).next().expect("a key has two fields")
    }

    pub(super) fn get(&self, number: u32) -> Operation {
        let (service, name) = self.names(number);
        Operation { service: service.to_owned(), name: name.to_owned() }
    }
}

impl NameLimit<'_> {
    fn intern(
        &mut self,
        names: &mut Groups<'_>,
        service: &str,
        name: &str,
    ) -> Result<OperationId, ScanError> {
        let (service_hash, hash) = hashes(service, name);
        let has_name = self.admitted.admit_name((service_hash, hash));
        let has_service = has_name || self.admitted.admit_service(service_hash);
        let service = if has_service { service } else { OVERFLOW };
        let number = number_of(names, service, if has_name { name } else { OVERFLOW })?;
        let service_number = *self.services.entry(has_service.then_some(service_hash)).or_insert(number);
        self.memory.resize(self.admitted.memory_bytes())?;
        Ok(OperationId { number, service_number, hash, service_hash })
    }
}

fn number_of(names: &mut Groups<'_>, service: &str, name: &str) -> Result<u32, ScanError> {
    names.id(|key| [service, name].into_iter().for_each(|field| key.push(field)))
}

#[derive(Clone, Copy, Debug)]
pub struct TimedSpan {
    pub span_id: [u8; 8],
    pub parent_id: [u8; 8],
    pub kind: u8,
    pub operation: OperationId,
    /// Unix nanoseconds. The end is not before the start.
    pub start: u64,
    pub end: u64,
    /// The OTLP status code, which is the error status for every [failed](failure) span.
    pub status: u8,
    /// The number of spans that this one represents after sampling.
    pub weight: u32,
}

impl TimedSpan {
    pub(super) fn of_row(row: &SpanRow, operations: &mut Operations<'_>) -> Result<Self, ScanError> {
        let span = &row.span;
        Ok(TimedSpan {
            span_id: span.span_id,
            parent_id: span.parent_span_id,
            kind: span.kind,
            operation: operations.intern(service_name(&row.stream.resource), &span.name)?,
            start: span.start_time_unix_nano,
            end: span.start_time_unix_nano + duration_nanos(row),
            status: failure::status(span),
            weight: TraceState::parse(&span.trace_state).weight(&span.trace_id),
        })
    }

    pub fn has_failed(&self) -> bool {
        self.status == Span::STATUS_ERROR
    }

    pub(super) fn duration(&self) -> u64 {
        self.end - self.start
    }

    /// Returns whether the span has no parent, and its kind is internal or unspecified.
    pub(super) fn is_internal_root(&self) -> bool {
        self.kind < KIND_SERVER && self.parent_id == [0; 8]
    }
}

/// The spans of a trace, sorted by start, and their tree. Spans are identified by their index. There is at least one.
#[derive(Debug, Default)]
pub struct Trace {
    pub id: [u8; 16],
    pub spans: Vec<TimedSpan>,
    pub parents: Vec<Option<usize>>,
    /// The children of span `i` are `children[child_starts[i]..child_starts[i + 1]]`.
    children: Vec<usize>,
    child_starts: Vec<usize>,
    /// Empty unless the operations were created [with peers](Operations::with_peers).
    peers: Vec<Option<Peer>>,
}

impl Trace {
    /// Converts the spans of one trace, which must be sorted by start and not empty.
    pub(super) fn of_rows(
        rows: &[SpanRow],
        operations: &mut Operations<'_>,
        budget: &ScanBudget,
    ) -> Result<Self, ScanError> {
        budget.reserve(rows.len() * SPAN_BYTES)?;
        let spans: Vec<TimedSpan> =
            rows.iter().map(|row| TimedSpan::of_row(row, operations)).collect::<Result<_, ScanError>>()?;
        let mut trace = Trace::default();
        trace.reset(rows[0].span.trace_id, &spans);
        Ok(trace)
    }

    fn reset(&mut self, id: [u8; 16], spans: &[TimedSpan]) {
        let node = |span: &TimedSpan| {
            let TimedSpan { span_id, parent_id, kind, operation, .. } = *span;
            TreeNode { span_id, parent_id, kind, service: operation.service_hash }
        };
        (self.id, self.parents) = (id, acyclic_parents(&spans.iter().map(node).collect::<Vec<_>>()));
        spans.clone_into(&mut self.spans);
        // A counting sort by parent. Filling each range from its end leaves `child_starts` at the starts.
        self.child_starts.clear();
        self.child_starts.resize(spans.len() + 1, 0);
        self.parents.iter().flatten().for_each(|parent| self.child_starts[*parent] += 1);
        (1..=spans.len()).for_each(|index| self.child_starts[index] += self.child_starts[index - 1]);
        self.children.resize(self.child_starts[spans.len()], 0);
        for (child, parent) in self.parents.iter().enumerate().rev() {
            if let Some(parent) = *parent {
                self.child_starts[parent] -= 1;
                self.children[self.child_starts[parent]] = child;
            }
        }
    }

    /// Sets the peers of the spans, which are the rows of `column` from `first_row` on.
    fn find_peers(
        &mut self,
        column: &mut PeerColumn,
        first_row: usize,
        operations: &mut Operations<'_>,
    ) -> Result<(), ScanError> {
        let has_callee = self.find_callers();
        self.peers.clear();
        for (index, span) in self.spans.iter().enumerate() {
            let kinds = &column.kinds[first_row..];
            // A driver's spans within the span of a query or a send are parts of the same call.
            let is_nested = self.parents[index].is_some_and(|parent| {
                kinds[parent].is_some_and(|kind| kind != PeerKind::Host)
                    && self.spans[parent].kind != KIND_CONSUMER
                    && self.spans[parent].operation.service_hash == span.operation.service_hash
            });
            let kind = kinds[index].filter(|kind| match kind {
                _ if span.kind == KIND_CONSUMER => span.parent_id == [0; 8],
                PeerKind::Host => !is_nested && !has_callee[index],
                PeerKind::Database | PeerKind::Broker => !is_nested,
            });
            let peer = kind.map(|kind| {
                column.id(first_row + index, |name| operations.intern_peer(name)).map(|id| Peer { kind, id })
            });
            self.peers.push(peer.transpose()?);
        }
        Ok(())
    }

    /// Returns whether each span has a descendant other than the internal spans of its service, such as a DNS lookup.
    fn find_callers(&self) -> Vec<bool> {
        let mut has_callee = vec![false; self.spans.len()];
        for (span, &parent) in self.spans.iter().zip(&self.parents) {
            let service_of = |index: usize| self.spans[index].operation.service_hash;
            let mut next = parent.filter(|parent| {
                span.kind >= KIND_SERVER || service_of(*parent) != span.operation.service_hash
            });
            while let Some(ancestor) = next.filter(|ancestor| !has_callee[*ancestor]) {
                has_callee[ancestor] = true;
                next = self.parents[ancestor];
            }
        }
        has_callee
    }

    /// Returns the peer that a span calls or, for a consumer span without a parent, the broker that it receives from.
    pub(super) fn peer(&self, span: usize) -> Option<Peer> {
        self.peers.get(span).copied().flatten()
    }

    /// Returns the peer that a client or producer span calls.
    pub(super) fn called_peer(&self, span: usize) -> Option<Peer> {
        self.peer(span).filter(|_| self.spans[span].kind != KIND_CONSUMER)
    }

    pub fn start(&self) -> u64 {
        self.spans[0].start
    }

    /// Returns the time from the first start to the last end, in nanoseconds.
    pub fn duration(&self) -> u64 {
        self.spans.iter().map(|span| span.end).fold(self.start(), u64::max) - self.start()
    }

    /// Returns the children of a span, sorted by start.
    pub(super) fn children(&self, span: usize) -> &[usize] {
        &self.children[self.child_starts[span]..self.child_starts[span + 1]]
    }

    /// Yields the spans whose parent is absent.
    pub(super) fn roots(&self) -> impl Iterator<Item = usize> {
        (0..self.spans.len()).filter(|span| self.parents[*span].is_none())
    }

    /// Returns the real root if it is stored, and otherwise the longest span without a stored parent.
    pub fn main_root(&self) -> usize {
        let rank = |span: &usize| (self.spans[*span].parent_id == [0; 8], self.spans[*span].duration());
        self.roots().max_by_key(rank).expect("an acyclic trace has a root")
    }

    /// Returns the only child of a span if it is in another service. Such a span is a *call*.
    pub(super) fn callee(&self, span: usize) -> Option<&TimedSpan> {
        let &[child] = self.children(span) else { return None };
        Some(&self.spans[child])
            .filter(|child| child.operation.service_hash != self.spans[span].operation.service_hash)
    }

    /// Returns the part of a span's duration that no child covers, in nanoseconds. For a call it is the difference of the
    /// two durations, which clock skew between the services cannot change.
    pub(super) fn self_time(&self, index: usize) -> u64 {
        let span = &self.spans[index];
        if let Some(callee) = self.callee(index) {
            return span.duration().saturating_sub(callee.duration());
        }
        let mut covered = 0;
        let mut cursor = span.start;
        for child in self.children(index).iter().map(|child| &self.spans[*child]) {
            let end = child.end.min(span.end);
            covered += end.saturating_sub(child.start.max(cursor));
            cursor = cursor.max(end);
        }
        span.duration() - covered
    }

    /// Visits each group of a span's children that have the same operation. `scratch` is a reusable buffer.
    pub(super) fn each_child_group(
        &self,
        span: usize,
        scratch: &mut Vec<usize>,
        mut visit: impl FnMut(&[usize]),
    ) {
        let operation = |child: &usize| self.spans[*child].operation.number;
        self.children(span).clone_into(scratch);
        scratch.sort_by_key(operation);
        scratch.chunk_by(|a, b| operation(a) == operation(b)).for_each(&mut visit);
    }

    pub(super) fn overview(&self, operations: &Operations<'_>) -> TraceOverview {
        TraceOverview {
            trace_id: self.id,
            root: operations.get(self.spans[self.main_root()].operation.number),
            start_unix_nano: self.start(),
            duration_nanos: self.duration(),
            spans: self.spans.len() as u64,
            failed_spans: self.spans.iter().filter(|span| span.has_failed()).count() as u64,
        }
    }
}

/// Extends a time range by a minute on both sides.
pub fn with_margin(time: &Range<u64>) -> Range<u64> {
    time.start.saturating_sub(MARGIN_NANOS)..time.end.saturating_add(MARGIN_NANOS)
}

/// The traces that the caller of a scan needs. The scan may omit the others.
#[derive(Clone, Copy)]
pub enum TraceSelection<'a> {
    All,
    Ids(&'a HashSet<[u8; 16]>),
    /// Same as `Ids`, for so few traces that the trace filters rule out most pages.
    Lookup(&'a BTreeSet<[u8; 16]>),
    /// The traces with a span that starts in this range of Unix nanoseconds.
    SpanStarts(&'a Range<u64>),
}

/// Visits the selected traces with a span that overlaps `time_unix_nano`, each with only such spans.
pub fn scan_traces(
    context: &LeafContext<'_>,
    time_unix_nano: Range<u64>,
    selection: TraceSelection<'_>,
    operations: &mut Operations<'_>,
    visit: &mut dyn FnMut(&Trace) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    let scope = context.scope(&time_unix_nano);
    let has_peers = operations.peers.is_some();
    let is_read = |key: &str| key == FAILURE_FLAG || has_peers && is_peer_attribute(key);
    let span_bytes = SPAN_BYTES + if has_peers { PEER_BYTES } else { 0 };
    let starts = if let TraceSelection::SpanStarts(starts) = selection { Some(starts) } else { None };
    let is_candidate = starts.map(|starts| {
        move |batch: &ColumnBatch<'_>| {
            Ok(Vec::from_iter(batch.times()?.iter().map(|time| starts.contains(time))))
        }
    });
    let predicate = match selection {
        TraceSelection::Lookup(ids) => Predicate::TraceIds(ids.clone()),
        _ => Predicate::True,
    };
    let request = ScanRequest {
        projection: Projection { attributes: Some(&is_read), ..BARE_SPANS },
        deduplication: Deduplication::WholeTraces,
        traces: if let TraceSelection::Ids(ids) = selection { Some(ids) } else { None },
        candidates: is_candidate.as_ref().map(|test| test as RowTest<'_>),
        ..ScanRequest::new(Signal::Traces, &scope, &predicate)
    };
    let mut trace = Trace::default();
    let mut memory = context.budget.reservation();
    vectorized::scan(context, &request, &mut |mut batch| {
        let _timer = context.budget.profile().time(Phase::Aggregate);
        if let Some(is_candidate) = request.candidates {
            let mut mask = is_candidate(&batch)?;
            if !mask.contains(&true) {
                return Ok(Flow::Continue);
            }
            extend_to_traces(&mut mask, &batch.trace_ids()?);
            batch.retain(&mask);
        }
        memory.resize(memory.bytes().max(batch.len() * span_bytes))?;
        let ids = batch.trace_ids()?;
        let spans = read_spans(&batch, &ids, operations)?;
        let mut peers = has_peers.then(|| PeerColumn::read(&batch, &batch.kinds()?)).transpose()?;
        let mut first_row = 0;
        for of_trace in ids.chunk_by(|a, b| a == b) {
            trace.reset(of_trace[0], &spans[first_row..][..of_trace.len()]);
            if let Some(column) = &mut peers {
                trace.find_peers(column, first_row, operations)?;
            }
            first_row += of_trace.len();
            visit(&trace)?;
        }
        Ok(Flow::Continue)
    })
}

/// Selects all spans of each trace of which `mask` selects any. The spans of a trace must be adjacent.
fn extend_to_traces(mut mask: &mut [bool], trace_ids: &[[u8; 16]]) {
    for trace in trace_ids.chunk_by(|a, b| a == b) {
        let (of_trace, rest) = mask.split_at_mut(trace.len());
        of_trace.fill(of_trace.contains(&true));
        mask = rest;
    }
}

fn read_spans(
    batch: &ColumnBatch<'_>,
    trace_ids: &[[u8; 16]],
    operations: &mut Operations<'_>,
) -> Result<Vec<TimedSpan>, ScanError> {
    let services = batch.stream_field(stream_fields::SERVICE)?;
    let names = batch.field(Field::SpanName)?;
    let distinct = Distinct::new(batch.len(), [&services, &names]);
    let intern =
        |row: &usize| operations.intern(&scalar_text(services.get(*row)), &scalar_text(names.get(*row)));
    let ids: Vec<OperationId> = distinct.rows.iter().map(intern).collect::<Result<_, _>>()?;
    let statuses = failure::statuses(batch)?;
    let span_ids = batch.span_ids()?;
    let parent_ids = batch.parent_ids()?;
    let kinds = batch.kinds()?;
    let starts = batch.times()?;
    let durations = batch.durations()?;
    let states = batch.field(Field::TraceState)?.map(|text| TraceState::parse(&scalar_text(text)));
    let span = |(row, index): (usize, u32)| TimedSpan {
        span_id: span_ids[row],
        parent_id: parent_ids[row],
        kind: kinds[row],
        operation: ids[index as usize],
        start: starts[row],
        end: starts[row].saturating_add(durations[row]),
        status: statuses[row],
        weight: states[row].weight(&trace_ids[row]),
    };
    Ok(distinct.indices.into_vec().into_iter().enumerate().map(span).collect())
}
