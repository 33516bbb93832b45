//! OTLP requests that carry items.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs};
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint, ResourceMetrics,
    ScopeMetrics, Sum, metric, number_data_point,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status, span};
use prost::Message;
use serde::Serialize;

use super::item::{Item, Run, SERVICE, SLOTS, SeriesSlot, Signal, TRACE_STRIDE};

/// The content of one write request: a range of a writer's items and, optionally, a duplicate log record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub signal: Signal,
    pub writer: u32,
    pub sequences: Range<u64>,
    /// Id of a log record that is deliberately sent in another request too, to check that both copies are
    /// stored. Only set for logs.
    pub echo: Option<u64>,
}

/// An encoded request body and its content type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    pub content_type: &'static str,
    pub bytes: Vec<u8>,
}

/// Content type of gRPC requests.
pub const GRPC: &str = "application/grpc";

/// Out of this many requests, one uses JSON, one gRPC, and the rest protobuf over HTTP.
const PROTOCOL_ONE_IN: u64 = 5;

impl Block {
    fn body(&self, message: &(impl Message + Serialize)) -> Body {
        match self.sequences.start % PROTOCOL_ONE_IN {
            0 => Body {
                content_type: "application/json",
                bytes: serde_json::to_vec(message).expect("a message is plain data"),
            },
            1 => Body { content_type: GRPC, ..protobuf(message) },
            _ => protobuf(message),
        }
    }

    pub fn count(&self) -> u64 {
        self.sequences.end - self.sequences.start
    }

    /// Returns the request's idempotency key; about a third of log requests have one.
    pub fn idempotency_key(&self) -> Option<String> {
        let is_named =
            self.signal == Signal::Logs && self.count() > 0 && self.sequences.start.is_multiple_of(3);
        is_named.then(|| format!("{}-{}", self.writer, self.sequences.start))
    }

    /// Derives a request with a single log record. The writer sends it several times to check that identical
    /// requests are not mistaken for retries. `None` unless `self` is a log request with at least two items.
    pub fn identical_request(&self) -> Option<Block> {
        let first = self.sequences.start;
        (self.signal == Signal::Logs && self.count() > 1).then(|| Block {
            sequences: first..first,
            echo: Some(self.sequences.end - 1),
            ..self.clone()
        })
    }

    /// Derives a request with all but the last item, as a Collector that batches its queue again sends it. `None` unless
    /// these items must be recognized in any batch, by their observed times.
    pub fn other_batch(&self) -> Option<Block> {
        let is_recognized = self.signal == Signal::Logs
            && has_observed_times(self.writer)
            && self.idempotency_key().is_none();
        (is_recognized && self.count() > 1).then(|| Block {
            sequences: self.sequences.start..self.sequences.end - 1,
            echo: None,
            ..self.clone()
        })
    }

    fn slots(&self) -> BTreeMap<u64, Vec<Item>> {
        let mut slots: BTreeMap<u64, Vec<Item>> = BTreeMap::new();
        for sequence in self.sequences.clone() {
            let item = Item { writer: self.writer, sequence };
            slots.entry(item.slot()).or_default().push(item);
        }
        slots
    }
}

/// Returns whether a writer's log records pass through a Collector, which gives each its own observed time.
fn has_observed_times(writer: u32) -> bool {
    writer % 2 == 1
}

impl Run {
    /// Returns whether a retry of `block` must count once (PROTOCOL, F4). Otherwise it may be stored again.
    pub fn is_recognizable(self, block: &Block) -> bool {
        let numbers = block.sequences.clone().chain(block.echo);
        let times = BTreeSet::from_iter(numbers.map(|sequence| self.time_unix_nano(sequence)));
        let has_clock_advanced =
            times.len() > 1 && times.iter().any(|time| !time.is_multiple_of(1_000_000_000));
        match block.signal {
            Signal::Traces => true,
            // With all slots, the request has gauges, whose values are large.
            Signal::Metrics => has_clock_advanced || block.count() >= SLOTS,
            Signal::Logs => {
                has_clock_advanced
                    || block.idempotency_key().is_some()
                    || block.count() > 0 && has_observed_times(block.writer)
            }
        }
    }

    /// Encodes `block` deterministically as an OTLP request.
    pub fn request(self, block: &Block) -> Body {
        match block.signal {
            Signal::Metrics => {
                let resource_metrics = (block.slots().iter())
                    .map(|(slot, items)| {
                        let metric = self.metric(SeriesSlot::of(*slot), items, |item| self.value(item));
                        self.resource_metrics(block.writer, *slot, metric)
                    })
                    .collect();
                block.body(&ExportMetricsServiceRequest { resource_metrics })
            }
            Signal::Logs => block.body(&ExportLogsServiceRequest { resource_logs: self.logs(block) }),
            Signal::Traces => {
                let spans = block.sequences.clone();
                let spans =
                    spans.map(|sequence| self.span(Item { writer: block.writer, sequence })).collect();
                let scope_spans = vec![ScopeSpans { scope: scope(), spans, schema_url: String::new() }];
                let resource = self.resource(block.writer, 0);
                let group = ResourceSpans { resource, scope_spans, schema_url: String::new() };
                block.body(&ExportTraceServiceRequest { resource_spans: vec![group] })
            }
        }
    }

    /// Builds a request with smaller values for the block's gauge points. Reads must never return the
    /// smaller values: among points with the same series and timestamp, the greatest wins
    /// (PROTOCOL, failure 14). `None` if the block has no gauges.
    pub fn lesser_request(self, block: &Block) -> Option<Body> {
        let is_gauge =
            |slot: &u64| block.signal == Signal::Metrics && SeriesSlot::of(*slot) == SeriesSlot::Gauge;
        let group = |(slot, items): (u64, Vec<Item>)| {
            let metric = self.metric(SeriesSlot::Gauge, &items, |item| self.lesser_value(item));
            self.resource_metrics(block.writer, slot, metric)
        };
        let slots = block.slots().into_iter().filter(|(slot, _)| is_gauge(slot));
        let resource_metrics: Vec<ResourceMetrics> = slots.map(group).collect();
        let request = ExportMetricsServiceRequest { resource_metrics };
        (!request.resource_metrics.is_empty()).then(|| protobuf(&request))
    }

    fn resource_metrics(self, writer: u32, slot: u64, metric: Metric) -> ResourceMetrics {
        ResourceMetrics {
            resource: self.resource(writer, slot),
            scope_metrics: vec![ScopeMetrics {
                scope: scope(),
                metrics: vec![metric],
                schema_url: String::new(),
            }],
            schema_url: String::new(),
        }
    }

    fn resource(self, writer: u32, slot: u64) -> Option<Resource> {
        Some(Resource {
            attributes: vec![
                text("service.name", SERVICE),
                text("service.instance.id", &self.instance(writer, slot)),
            ],
            ..Resource::default()
        })
    }

    /// Builds an OTLP metric of the type `slot` with one data point per item. `gauge_value` computes the
    /// values if it is a gauge.
    fn metric(self, slot: SeriesSlot, items: &[Item], gauge_value: impl Fn(Item) -> i64) -> Metric {
        let value_of = |item| if slot == SeriesSlot::Sum { 1 } else { gauge_value(item) };
        let number = |item: &Item| NumberDataPoint {
            time_unix_nano: self.time_unix_nano(item.sequence),
            value: Some(number_data_point::Value::AsInt(value_of(*item))),
            ..NumberDataPoint::default()
        };
        let delta = AggregationTemporality::Delta.into();
        let (name, data) = match slot {
            SeriesSlot::Gauge => {
                let data_points = items.iter().map(number).collect();
                ("jepsen.items", metric::Data::Gauge(Gauge { data_points }))
            }
            SeriesSlot::Sum => {
                let data_points = items.iter().map(number).collect();
                let sum = Sum { data_points, aggregation_temporality: delta, is_monotonic: false };
                ("jepsen.ones", metric::Data::Sum(sum))
            }
            SeriesSlot::Histogram => {
                let data_points = items.iter().map(|item| self.histogram(*item)).collect();
                let histogram = Histogram { data_points, aggregation_temporality: delta };
                ("jepsen.sizes", metric::Data::Histogram(histogram))
            }
        };
        Metric { name: name.into(), data: Some(data), ..Metric::default() }
    }

    fn histogram(self, item: Item) -> HistogramDataPoint {
        let value = self.value(item) as f64;
        HistogramDataPoint {
            time_unix_nano: self.time_unix_nano(item.sequence),
            count: 1,
            sum: Some(value),
            bucket_counts: if value <= 2e9 { vec![1, 0] } else { vec![0, 1] },
            explicit_bounds: vec![2e9],
            ..HistogramDataPoint::default()
        }
    }

    fn logs(self, block: &Block) -> Vec<ResourceLogs> {
        let mut slots: BTreeMap<u64, Vec<LogRecord>> = BTreeMap::new();
        for (slot, items) in block.slots() {
            let records = items.iter().map(|item| LogRecord {
                severity_number: severity(*item),
                attributes: vec![text("part", &part(*item))],
                flags: 1,
                observed_time_unix_nano: if has_observed_times(item.writer) {
                    self.time_unix_nano(item.sequence) + 1
                } else {
                    0
                },
                ..self.record(item.sequence, self.body(*item))
            });
            slots.insert(slot, records.collect());
        }
        if let Some(echo) = block.echo {
            let slot = Item { writer: block.writer, sequence: echo }.slot();
            let record = self.record(echo, self.echo_body(block.writer, echo));
            slots.entry(slot).or_default().push(record);
        }
        let group = |(slot, log_records)| ResourceLogs {
            resource: self.resource(block.writer, slot),
            scope_logs: vec![ScopeLogs { scope: scope(), log_records, schema_url: String::new() }],
            schema_url: String::new(),
        };
        slots.into_iter().map(group).collect()
    }

    fn record(self, sequence: u64, body: String) -> LogRecord {
        LogRecord {
            time_unix_nano: self.time_unix_nano(sequence),
            body: Some(AnyValue { value: Some(any_value::Value::StringValue(body)) }),
            ..LogRecord::default()
        }
    }

    /// Returns the labels of the item's log record, excluding stream labels.
    pub fn log_labels(self, item: Item) -> [(&'static str, String); 3] {
        [("severity_number", severity(item).to_string()), ("part", part(item)), ("flags", "1".to_owned())]
    }

    /// Builds the OTLP span for `item`. Queries must return it unchanged.
    pub fn span(self, item: Item) -> Span {
        let (trace_id, span_id) = self.span_ids(item);
        let first = Item { writer: item.writer, sequence: Item::first_of_trace(item.trace()) };
        let is_root = item.sequence < first.sequence + TRACE_STRIDE;
        let parent = if is_root { Vec::new() } else { self.span_ids(first).1.to_vec() };
        let start = self.time_unix_nano(item.sequence);
        Span {
            trace_id: trace_id.to_vec(),
            span_id: span_id.to_vec(),
            parent_span_id: parent,
            name: "work".into(),
            start_time_unix_nano: start,
            end_time_unix_nano: start + 1000,
            kind: 1 + (item.sequence % 5) as i32,
            flags: 0x101,
            attributes: vec![text("part", &part(item)), number("sequence", item.sequence as i64)],
            ..self.rare_fields(item, start)
        }
    }

    /// Returns a span with events, links, status and trace state for every eighth item, and an empty span
    /// otherwise. Setting these fields on all spans would bloat responses.
    fn rare_fields(self, item: Item, start_unix_nano: u64) -> Span {
        if !item.sequence.is_multiple_of(8) {
            return Span::default();
        }
        let (trace_id, span_id) = self.span_ids(Item { sequence: item.sequence + 1, ..item });
        let event = |nanos: u64| span::Event {
            time_unix_nano: start_unix_nano + nanos,
            name: format!("after {nanos}"),
            attributes: vec![number("nanos", nanos as i64)],
            dropped_attributes_count: 1,
        };
        Span {
            trace_state: format!("part={}", part(item)),
            events: vec![event(10), event(500)],
            dropped_events_count: 2,
            links: vec![span::Link {
                trace_id: trace_id.to_vec(),
                span_id: span_id.to_vec(),
                attributes: vec![text("why", "next")],
                ..span::Link::default()
            }],
            status: Some(Status { code: 2, message: part(item) }),
            ..Span::default()
        }
    }
}

fn protobuf(message: &impl Message) -> Body {
    Body { content_type: "application/x-protobuf", bytes: message.encode_to_vec() }
}

/// Returns the item's log severity number, which differs for each of a writer's log streams.
fn severity(item: Item) -> i32 {
    1 + 3 * item.slot() as i32
}

/// Returns a low-cardinality attribute value, to exercise dictionary encoding.
fn part(item: Item) -> String {
    format!("part {}", item.sequence / 64 % 16)
}

fn scope() -> Option<InstrumentationScope> {
    Some(InstrumentationScope { name: "jepsen-lite".into(), ..InstrumentationScope::default() })
}

fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, any_value::Value::StringValue(value.into()))
}

fn number(key: &str, value: i64) -> KeyValue {
    attribute(key, any_value::Value::IntValue(value))
}

fn attribute(key: &str, value: any_value::Value) -> KeyValue {
    KeyValue { key: key.into(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}
