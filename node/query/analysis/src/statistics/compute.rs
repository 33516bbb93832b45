//! Computes aggregates from deduplicated spans and log records.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use foldhash::HashMap;
use itertools::Itertools;
use oteld_columnar::model::Signal;
use oteld_columnar::scan::{MemoryReservation, ScanBudget, ScanError};
use oteld_logql::leaf::scan_lines;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::vectorized::{Distinct, Groups};
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use oteld_traceql::ast::{kind_name, status_name};
use oteld_traceql::stream_fields;
use serde::{Deserialize, Serialize};

use super::super::admission::{AdmittedNames, OVERFLOW, escape, hashes};
use super::super::errors::error_logs;
use super::super::trace::{Operations, Trace, TraceSelection, scan_traces};
use super::backlog::Backlog;
use super::calls::{Call, Connection, EXTERNAL_CLIENT, NumberedEdge, awaited, incoming, outgoing};
use super::distribution::ExampleSpan;
use super::{Aggregates, DELAY_NANOS, Distribution, Key, Measure, Minute, SKEW_NANOS, influencing};

/// A request for the aggregates of some minutes of traces or logs, except for the calls along [links](super::links).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComputeRequest {
    pub signal: Signal,
    pub minutes: BTreeSet<Minute>,
    /// If not set, the reply has the totals of all minutes.
    pub by_minute: bool,
    /// The names that are counted individually. Each scan adds those that it finds first, until there is no room.
    pub names: AdmittedNames,
    /// Must be set, or a storage node of version 0.2.0 omits [`Measure::InternalRoots`]. No other version reads it.
    pub with_internal_roots: bool,
}

impl ComputeRequest {
    /// Returns the times of the spans whose parents and children the request needs; `None` if it reads no spans.
    pub fn trace_reach(&self) -> Option<Range<u64>> {
        let time = self.minutes.first()?.start_unix_nano()..self.minutes.last()?.end_unix_nano();
        (self.signal == Signal::Traces).then(|| influencing(&time))
    }

    /// Returns the time ranges to scan. Each is within a window, and covers the requested minutes in that window.
    pub(super) fn ranges(&self) -> Vec<Range<u64>> {
        let windows = self.minutes.iter().chunk_by(|minute| minute.window());
        let bounds = windows.into_iter().filter_map(|(_, minutes)| minutes.minmax().into_option());
        bounds.map(|(first, last)| first.start_unix_nano()..last.end_unix_nano()).collect()
    }

    /// Returns the minute of the reply that counts an event; `None` if the event is not requested from this scan.
    #[inline]
    pub(super) fn minute_of(&self, scanned: &Range<u64>, time_unix_nano: u64) -> Option<Minute> {
        let minute = Minute::of(time_unix_nano);
        let is_requested = scanned.contains(&time_unix_nano) && self.minutes.contains(&minute);
        is_requested.then_some(if self.by_minute { minute } else { Minute::default() })
    }
}

/// A [`Key`] of traces by operation numbers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Subject {
    Span { measure: Measure, operation: u32, kind: u8, status: u8 },
    Call { measure: Measure, edge: NumberedEdge },
}

pub(super) struct SpanCollector<'a> {
    distributions: HashMap<(Subject, Minute), Distribution>,
    /// Totals are not stored, so they need no exemplars.
    keeps_examples: bool,
    /// The memory in use. The reservation runs ahead of it, because threads contend for the budget.
    bytes: usize,
    memory: MemoryReservation<'a>,
}

impl<'a> SpanCollector<'a> {
    fn new(request: &ComputeRequest, budget: &'a ScanBudget) -> Self {
        SpanCollector {
            distributions: HashMap::default(),
            keeps_examples: request.by_minute,
            bytes: 0,
            memory: budget.reservation(),
        }
    }

    #[inline]
    fn record(
        &mut self,
        subject: Subject,
        minute: Minute,
        duration_nanos: u64,
        weight: u32,
        example: Option<ExampleSpan>,
    ) {
        let mut before = None;
        let entry = self.distributions.entry((subject, minute));
        let distribution = entry.and_modify(|known| before = Some(known.memory_bytes())).or_default();
        distribution.record(duration_nanos, weight);
        if let Some(span) = example {
            distribution.offer_example(span);
        }
        self.bytes += distribution.memory_bytes() - before.unwrap_or(0);
    }

    #[inline]
    pub(super) fn record_call(&mut self, edge: NumberedEdge, call: Call, minute: Minute) {
        for (measure, nanos) in call.measures() {
            self.record(Subject::Call { measure, edge }, minute, nanos, call.weight, None);
        }
    }

    fn add(&mut self, trace: &Trace, minute_of: impl Fn(u64) -> Option<Minute>) -> Result<(), ScanError> {
        for (index, span) in trace.spans.iter().enumerate() {
            if let Some((edge, call, sent)) = awaited(trace, index)
                && let Some(minute) = minute_of(sent)
            {
                self.record_call(edge, call, minute);
            }
            let Some(minute) = minute_of(span.start) else { continue };
            let kind = span.kind;
            let status = span.status;
            let example = self.keeps_examples.then_some(ExampleSpan {
                duration_nanos: span.duration(),
                trace_id: trace.id,
                span_id: span.span_id,
                start_unix_nano: span.start,
            });
            let subject = |measure| Subject::Span { measure, operation: span.operation.number, kind, status };
            self.record(subject(Measure::Spans), minute, span.duration(), span.weight, example);
            if span.is_internal_root() {
                self.record(subject(Measure::InternalRoots), minute, span.duration(), span.weight, example);
            }
            for (edge, call) in incoming(trace, index).into_iter().chain(outgoing(trace, index)) {
                self.record_call(edge, call, minute);
            }
        }
        self.reserve()
    }

    /// Reserves ahead, so that the shared budget is not updated for every trace.
    pub(super) fn reserve(&mut self) -> Result<(), ScanError> {
        if self.bytes > self.memory.bytes() {
            self.memory.resize(self.bytes + self.bytes / 8)?;
        }
        Ok(())
    }
}

impl Subject {
    /// `senders` numbers the clients of messages, and `operations` everything else.
    fn key(self, operations: &Operations<'_>, senders: &Operations<'_>) -> Key {
        match self {
            Subject::Span { measure, operation, kind, status } => {
                let operation = operations.get(operation);
                let kind = format!("SPAN_KIND_{}", kind_name(kind).to_uppercase());
                let status = format!("STATUS_CODE_{}", status_name(status).to_uppercase());
                Key { measure, labels: vec![operation.service, operation.name, kind, status] }
            }
            Subject::Call { measure, edge: NumberedEdge { connection, client, server } } => {
                let service = |number| operations.names(number).0;
                let peer = |number| operations.names(number).1;
                let (client, server) = match connection {
                    Connection::Request => (service(client), service(server)),
                    Connection::Message => (senders.names(client).0, service(server)),
                    Connection::FromUser => (EXTERNAL_CLIENT, service(server)),
                    Connection::FromBroker => (peer(client), service(server)),
                    Connection::ToPeer(_) => (service(client), peer(server)),
                };
                connection.key(measure, client, server)
            }
        }
    }
}

pub fn leaf(context: &LeafContext<'_>, request: &ComputeRequest) -> Result<Aggregates, QueryError> {
    // The caller saw these rows, and would take the remaining ones for all.
    let floor = context.scan.retention_floor(request.signal, &context.tenant);
    if request.minutes.first().is_some_and(|first| first.start_unix_nano() < floor) {
        let message =
            format!("{} expired or were tail sampled during the query: retry it", request.signal.name());
        return Err(QueryError::new(QueryErrorKind::Unavailable, message));
    }
    match request.signal {
        Signal::Traces => aggregate_spans(context, request),
        Signal::Logs => count_error_logs(context, request),
        Signal::Metrics => Err(QueryError::not_supported("computing service statistics from metrics")),
    }
}

/// Extends a time range to the spans that can be the parents of its calls.
pub(super) fn with_parents(time_unix_nano: &Range<u64>) -> Range<u64> {
    time_unix_nano.start.saturating_sub(DELAY_NANOS)..time_unix_nano.end.saturating_add(SKEW_NANOS)
}

fn aggregate_spans(context: &LeafContext<'_>, request: &ComputeRequest) -> Result<Aggregates, QueryError> {
    let budget = context.budget;
    let mut operations = Operations::limited(budget, request.names.clone()).with_peers();
    let mut collector = SpanCollector::new(request, budget);
    let mut backlog = Backlog::new(context, request.names.clone(), SpanCollector::new(request, budget));
    for time in request.ranges() {
        scan_traces(
            context,
            with_parents(&time),
            TraceSelection::SpanStarts(&time),
            &mut operations,
            &mut |trace| {
                collector.add(trace, |start| request.minute_of(&time, start))?;
                backlog.add(trace, &time, |start| request.minute_of(&time, start))
            },
        )?;
        backlog.resolve(&time)?;
    }
    let mut aggregates = Aggregates::default();
    for (collector, senders) in [(collector, &operations), (backlog.calls, &backlog.producers)] {
        // Sorted, so that sums do not depend on the order of the hash table.
        let sorted = collector.distributions.into_iter().sorted_unstable_by_key(|(key, _)| *key);
        for (subject, minutes) in &sorted.chunk_by(|((subject, _), _)| *subject) {
            let known = aggregates.entry(subject.key(&operations, senders), context)?;
            for ((_, minute), distribution) in minutes {
                budget.reserve(distribution.memory_bytes())?;
                known.entry(minute).or_default().add(&distribution);
            }
        }
    }
    Ok(aggregates)
}

fn count_error_logs(context: &LeafContext<'_>, request: &ComputeRequest) -> Result<Aggregates, QueryError> {
    let budget = context.budget;
    let mut services = Groups::new(budget);
    let admitted = RefCell::new(request.names.clone());
    let mut counts = HashMap::<(u32, Minute), u64>::default();
    for time in request.ranges() {
        scan_lines(
            context,
            &error_logs(None),
            time.clone(),
            "count errors by service and minute",
            &mut |batch, _| {
                let names = batch.stream_field(stream_fields::SERVICE)?;
                let before = counts.len();
                let distinct = Distinct::new(batch.len(), [&names]);
                let ids = services.assign(distinct, |row, key| {
                    let name = scalar_text(names.get(row));
                    let name = escape(&name);
                    key.push(if admitted.borrow_mut().admit_service(hashes(name, "").0) {
                        name
                    } else {
                        OVERFLOW
                    });
                })?;
                for (service, event_time) in ids.into_vec().into_iter().zip(batch.times()?.iter()) {
                    if let Some(minute) = request.minute_of(&time, *event_time) {
                        *counts.entry((service, minute)).or_default() += 1;
                    }
                }
                Ok(budget.reserve((counts.len() - before) * 2 * Distribution::default().memory_bytes())?)
            },
        )?;
    }
    let mut aggregates = Aggregates::default();
    for ((service, minute), count) in counts {
        let key = Key {
            measure: Measure::ErrorLogs,
            labels: services.fields(service).map(str::to_owned).collect(),
        };
        aggregates.entry(key, context)?.insert(minute, Distribution::of_count(count));
    }
    Ok(aggregates)
}

impl Aggregates {
    /// Returns the minutes of a key. A new key is charged to the budget and counts towards the series limit.
    pub(super) fn entry(
        &mut self,
        key: Key,
        context: &LeafContext<'_>,
    ) -> Result<&mut BTreeMap<Minute, Distribution>, QueryError> {
        if !self.0.contains_key(&key) {
            check_series_limit(self.0.len() + 1, context)?;
            context.budget.reserve(key.memory_bytes())?;
        }
        Ok(self.0.entry(key).or_default())
    }
}

/// Fails if a reply cannot have this many keys.
pub(super) fn check_series_limit(keys: usize, context: &LeafContext<'_>) -> Result<(), QueryError> {
    let limit = context.limits.series_max;
    if keys <= limit {
        return Ok(());
    }
    let message = format!(
        "the service statistics exceed the limit of {limit} series: keep ids out of service names, or raise \
         `query.series_max`"
    );
    Err(QueryError::new(QueryErrorKind::Limit, message))
}
