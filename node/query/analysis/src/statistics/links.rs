//! Finds the edges to consumers that link to a message instead of continuing its trace.
//!
//! The producer's trace is usually in another shard, so this takes two rounds. A [`LinksRequest`] collects the links of
//! consumer spans, and a [`LinkedCallsRequest`] brings them to the storage nodes that have their targets.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use foldhash::{HashMap, HashSet};
use oteld_columnar::model::{Signal, Span, SpanLink, SpanRow, service_name};
use oteld_columnar::scan::{ColumnBatch, Field, Flow, Predicate, Projection, Scalar, ScanError, ScanRequest};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError, vectorized};
use oteld_traceql::trace::duration_nanos;
use oteld_types::sampling::TraceState;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::admission::{AdmittedNames, OVERFLOW, escape, hashes};
use super::super::failure::has_failed;
use super::super::trace::{BARE_SPANS, KIND_CONSUMER, KIND_PRODUCER};
use super::backlog::earlier_producers;
use super::calls::{Call, Connection};
use super::compute::{ComputeRequest, with_parents};
use super::{Aggregates, Measure, Minute, SKEW_NANOS, awaits, queue_reach, reach};

/// The maximum number of links in a reply. If there are more, it has a weighted sample of them.
pub(super) const LINKS_MAX: usize = 1 << 15;
/// Memory per link, with spare capacity, in bytes.
const LINK_BYTES: usize = 2 * size_of::<Link>();
/// Memory per link in the index of their targets, in bytes.
const INDEX_BYTES: usize = 384;

/// A request for the links of the consumer spans in the minutes of a computation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinksRequest(pub ComputeRequest);

/// A link from a consumer span.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Link {
    /// The trace id and the span id of the producer.
    target: ([u8; 16], [u8; 8]),
    /// The start and duration of the consumer, in nanoseconds.
    start: u64,
    nanos: u64,
    has_failed: bool,
    weight: u32,
}

impl Link {
    /// Returns the highest [`Links::level`] that keeps the links to this target.
    fn level(&self) -> u32 {
        xxh3_64_with_seed(&self.target.0, u64::from_be_bytes(self.target.1)).leading_zeros()
    }
}

/// Links by the service of their consumer. The sample depends only on the set of all links, not on their shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Links {
    by_service: BTreeMap<String, Vec<Link>>,
    len: usize,
    /// One in `2^level` links is kept.
    level: u32,
}

impl Links {
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns whether these are only a sample of the links.
    pub fn is_sample(&self) -> bool {
        self.level > 0
    }

    fn add(&mut self, service: &str, link: Link) {
        if link.level() < self.level {
            return;
        }
        match self.by_service.get_mut(service) {
            Some(links) => links.push(link),
            None => _ = self.by_service.insert(service.to_owned(), vec![link]),
        }
        self.len += 1;
        while self.len > LINKS_MAX {
            self.raise_level(self.level + 1);
        }
    }

    fn raise_level(&mut self, level: u32) {
        self.level = level;
        self.by_service.retain(|_, links| {
            links.retain(|link| link.level() >= level);
            links.shrink_to_fit();
            !links.is_empty()
        });
        self.len = self.by_service.values().map(Vec::len).sum();
    }

    /// Estimates the memory size in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.len * LINK_BYTES + self.by_service.keys().map(|service| 128 + service.len()).sum::<usize>()
    }
}

impl Merge for Links {
    fn merge(&mut self, other: Self) {
        if other.level > self.level {
            self.raise_level(other.level);
        }
        for (service, links) in other.by_service {
            links.into_iter().for_each(|link| self.add(&service, link));
        }
    }
}

impl Aggregates {
    /// Returns whether any producer or consumer spans are counted. Otherwise, their minutes need no [`LinksRequest`].
    pub fn has_messages(&self) -> bool {
        let kinds = ["SPAN_KIND_PRODUCER", "SPAN_KIND_CONSUMER"];
        self.0.keys().any(|key| key.measure == Measure::Spans && kinds.contains(&&*key.labels[2]))
    }
}

fn weight(span: &Span) -> u32 {
    TraceState::parse(&span.trace_state).weight(&span.trace_id)
}

pub fn links(context: &LeafContext<'_>, LinksRequest(request): &LinksRequest) -> Result<Links, QueryError> {
    let projection = Projection { events: true, ..BARE_SPANS };
    let mut links = Links::default();
    let mut memory = context.budget.reservation();
    for time in request.ranges() {
        let scope = context.scope(&(time.start.saturating_sub(SKEW_NANOS)..time.end));
        let scan = ScanRequest { projection, ..ScanRequest::new(Signal::Traces, &scope, &Predicate::True) };
        vectorized::scan(context, &scan, &mut |mut batch| {
            batch.retain(&Vec::from_iter(batch.kinds()?.into_iter().map(|kind| kind == KIND_CONSUMER)));
            batch
                .retain(&batch.field(Field::LinkCount)?.map(|count| matches!(count, Some(Scalar::Int(1..)))));
            for row @ SpanRow { stream, span } in &spans(&batch, &projection)? {
                let start = span.start_time_unix_nano;
                // The calls of a consumer can belong to any minute in which it waited. The first scan of one collects them.
                let last = Minute::of(span.last_time_unix_nano().saturating_add(SKEW_NANOS));
                let first = request.minutes.range(Minute::of(start)..=last).next();
                if !first.is_some_and(|minute| time.contains(&minute.start_unix_nano())) {
                    continue;
                }
                // The call from the parent is already an edge.
                let is_counted =
                    |link: &&SpanLink| (link.trace_id, link.span_id) != (span.trace_id, span.parent_span_id);
                for link in span.links.iter().filter(is_counted) {
                    let link = Link {
                        target: (link.trace_id, link.span_id),
                        start,
                        nanos: duration_nanos(row),
                        has_failed: has_failed(span),
                        weight: weight(span),
                    };
                    links.add(service_name(&stream.resource), link);
                }
            }
            memory.resize(links.memory_bytes())?;
            Ok(Flow::Continue)
        })?;
    }
    memory.keep();
    Ok(links)
}

fn spans(batch: &ColumnBatch<'_>, projection: &Projection<'_>) -> Result<Vec<SpanRow>, ScanError> {
    Ok(if batch.is_empty() { Vec::new() } else { batch.spans(projection)? })
}

/// A request for the calls from the targets of `links` to their consumers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkedCallsRequest {
    /// The request that `links` are the reply to.
    pub compute: ComputeRequest,
    pub links: Links,
}

/// A link that counts as a call.
struct Delivery<'a> {
    consumer: &'a str,
    minute: Minute,
    link: &'a Link,
}

/// Returns the calls along the `links` to `producer`, each given with the service of its consumer. Several spans of a service
/// can link to one message, so each minute keeps one: a failed one if there is any, and then the longest.
fn deliveries<'a>(producer: &SpanRow, links: Vec<(&'a str, &'a Link)>) -> Vec<Delivery<'a>> {
    let sent = producer.span.start_time_unix_nano;
    let times = if producer.span.kind == KIND_PRODUCER {
        queue_reach(sent)
    } else {
        reach(sent, duration_nanos(producer))
    };
    let mut all = Vec::new();
    for (consumer, link) in links {
        let has_waited = awaits(link.start..link.start.saturating_add(link.nanos), sent);
        if consumer != service_name(&producer.stream.resource) && (has_waited || times.contains(&link.start))
        {
            all.push(Delivery {
                consumer,
                minute: Minute::of(if has_waited { sent } else { link.start }),
                link,
            });
        }
    }
    all.sort_by_key(|of| {
        (of.consumer, of.minute, Reverse((of.link.has_failed, of.link.nanos, of.link.weight)))
    });
    all.dedup_by_key(|of| (of.consumer, of.minute));
    all
}

pub fn linked_calls(
    context: &LeafContext<'_>,
    LinkedCallsRequest { compute, links }: &LinkedCallsRequest,
) -> Result<Aggregates, QueryError> {
    let mut memory = context.budget.reservation();
    memory.add(links.len * INDEX_BYTES)?;
    let mut by_target = HashMap::<_, Vec<(&str, &Link)>>::default();
    for (service, links) in &links.by_service {
        links.iter().for_each(|link| by_target.entry(link.target).or_default().push((service, link)));
    }
    let traces = HashSet::from_iter(by_target.keys().map(|(trace_id, _)| *trace_id));

    let mut calls = LinkedCalls {
        context,
        compute,
        level: links.level,
        names: compute.names.clone(),
        aggregates: Aggregates::default(),
    };
    for time in compute.ranges() {
        let scope = context.scope(&with_parents(&time));
        let scan = ScanRequest {
            projection: BARE_SPANS,
            ..ScanRequest::new(Signal::Traces, &scope, &Predicate::True)
        };
        vectorized::scan(context, &scan, &mut |mut batch| {
            batch.retain_traces(|trace_id| traces.contains(&trace_id))?;
            for producer in &spans(&batch, &BARE_SPANS)? {
                // The scans of two windows overlap, and each link must count once.
                let found = by_target.remove(&(producer.span.trace_id, producer.span.span_id));
                calls.add(producer, found.unwrap_or_default())?;
            }
            Ok(Flow::Continue)
        })?;
        let remaining = by_target.keys().map(|(trace_id, _)| *trace_id).collect();
        earlier_producers(context, &time, &remaining, &mut |producer| {
            calls.add(
                producer,
                by_target.remove(&(producer.span.trace_id, producer.span.span_id)).unwrap_or_default(),
            )
        })?;
    }
    Ok(calls.aggregates)
}

/// Counts the calls along links.
struct LinkedCalls<'a> {
    context: &'a LeafContext<'a>,
    compute: &'a ComputeRequest,
    /// The [`Links::level`].
    level: u32,
    names: AdmittedNames,
    aggregates: Aggregates,
}

impl LinkedCalls<'_> {
    fn add(&mut self, producer: &SpanRow, links: Vec<(&str, &Link)>) -> Result<(), QueryError> {
        for delivery in deliveries(producer, links) {
            if self.compute.minutes.contains(&delivery.minute) {
                self.add_delivery(producer, delivery)?;
            }
        }
        Ok(())
    }

    fn add_delivery(
        &mut self,
        producer: &SpanRow,
        Delivery { consumer, minute, link }: Delivery<'_>,
    ) -> Result<(), QueryError> {
        let client_nanos = duration_nanos(producer);
        let client = service_name(&producer.stream.resource);
        let [client, server] = [client, consumer]
            .map(escape)
            .map(|service| if self.names.admit_service(hashes(service, "").0) { service } else { OVERFLOW });
        let call = Call {
            client_nanos: Some(client_nanos),
            server_nanos: link.nanos,
            has_failed: link.has_failed || has_failed(&producer.span),
            // The two traces, and the link, were sampled independently.
            weight: [weight(&producer.span), 2_u32.saturating_pow(self.level)]
                .into_iter()
                .fold(link.weight, u32::saturating_mul),
        };
        let minute = if self.compute.by_minute { minute } else { Minute::default() };
        for (measure, nanos) in call.measures() {
            let minutes =
                self.aggregates.entry(Connection::Message.key(measure, client, server), self.context)?;
            let before = minutes.get(&minute).map_or(0, |known| known.memory_bytes());
            let distribution = minutes.entry(minute).or_default();
            distribution.record(nanos, call.weight);
            self.context.budget.reserve(distribution.memory_bytes() - before)?;
        }
        Ok(())
    }
}
