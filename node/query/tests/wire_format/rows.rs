//! The telemetry of a small shop: `frontend` calls `cart`, which queries a database and publishes orders to `billing`.

use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::{
    AnyValue, Attributes, Exemplar, ExponentialBuckets, ExponentialHistogram, Histogram, LogRecord, LogRow,
    Metric, MetricKind, MetricRow, Point, PointValue, RequestId, Resource, Rows, Scope, Series, Span,
    SpanEvent, SpanLink, SpanRow, SparseHistogram, Stream, Temporality, Tenant,
};
use oteld_query_testing::START;

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;
pub(crate) const MINUTE: u64 = 60 * SECOND;

/// Contains the times of all rows, in Unix nanoseconds.
pub(crate) const TIME: Range<u64> = START..START + 4 * MINUTE;

pub(crate) const SUCCESSFUL_TRACE: [u8; 16] = [1; 16];
pub(crate) const FAILED_TRACE: [u8; 16] = [2; 16];
const CONSUMER_TRACE: [u8; 16] = [3; 16];

/// The server span of `cart`, in both of its traces.
const CART_SPAN: [u8; 8] = [3; 8];

const SERVER: u8 = 2;
const CLIENT: u8 = 3;
const PRODUCER: u8 = 4;
const CONSUMER: u8 = 5;

fn attributes<const N: usize>(pairs: [(&str, &str); N]) -> Attributes {
    pairs.into_iter().collect()
}

fn stream(service: &str) -> Arc<Stream> {
    let attributes = attributes([
        ("service.name", service),
        ("service.instance.id", "pod-1"),
        ("telemetry.sdk.language", "go"),
    ]);
    let resource = Arc::new(Resource { attributes, ..Resource::default() });
    let scope = Arc::new(Scope { name: "shop".into(), version: "1.2".into(), ..Scope::default() });
    Arc::new(Stream { id: stream_id(&Tenant::default(), &resource, &scope), resource, scope })
}

fn exception() -> Attributes {
    attributes([
        ("exception.type", "TimeoutError"),
        ("exception.message", "no connection after 900 ms"),
        ("exception.stacktrace", "TimeoutError: no connection\n    at load (cart.js:12:5)"),
    ])
}

pub(crate) fn metrics() -> Rows {
    let temporality = Temporality::Cumulative;
    let counter = |temporality| MetricKind::Sum { monotonic: true, temporality };
    let histogram = |count: u64| {
        PointValue::Histogram(Box::new(Histogram {
            count: 3 * count,
            sum: Some(1.5 * count as f64),
            bucket_counts: vec![2 * count, count],
            explicit_bounds: vec![0.5],
            ..Histogram::default()
        }))
    };
    let exponential = |count: u64| {
        PointValue::ExponentialHistogram(Box::new(ExponentialHistogram {
            count: 4 * count,
            sum: Some(9.0 * count as f64),
            scale: 1,
            zero_count: count,
            positive: ExponentialBuckets { offset: 2, bucket_counts: vec![count, 2 * count] },
            ..ExponentialHistogram::default()
        }))
    };
    let custom_buckets = |count: u64| {
        PointValue::NativeHistogram(Box::new(SparseHistogram {
            schema: SparseHistogram::CUSTOM_SCHEMA,
            count: count as f64,
            sum: 4.0 * count as f64,
            positive: vec![(0, count as f64)],
            custom_bounds: vec![10.0],
            ..SparseHistogram::default()
        }))
    };
    let mut durations = points("duration", "s", MetricKind::Histogram { temporality }, 3, histogram);
    durations[1].point.exemplars = vec![Exemplar {
        time_unix_nano: START + 70 * SECOND,
        value: PointValue::Double(1.2),
        trace_id: FAILED_TRACE,
        span_id: CART_SPAN,
        filtered_attributes: attributes([("user.id", "42")]),
    }];
    let all = [
        // A rollup omits samples only from a series with many points.
        points("requests", "", counter(temporality), 15, |count| PointValue::Int(5 * count as i64)),
        // Remote write stores native histograms in gauges.
        points("items", "", MetricKind::Gauge, 15, custom_buckets),
        points("orders", "", counter(Temporality::Delta), 3, |_| PointValue::Int(2)),
        points("payload", "By", MetricKind::ExponentialHistogram { temporality }, 3, exponential),
        durations,
    ];
    Rows::Metrics(all.concat())
}

/// Returns `count` evenly spaced points of one series of `cart`. `value` takes the number of the point, from 1.
fn points(
    name: &str,
    unit: &str,
    kind: MetricKind,
    count: u64,
    value: impl Fn(u64) -> PointValue,
) -> Vec<MetricRow> {
    let Stream { resource, scope, .. } = Arc::unwrap_or_clone(stream("cart"));
    let metric = Arc::new(Metric {
        name: name.into(),
        unit: unit.into(),
        description: format!("The {name} of carts.").into(),
        kind,
        metadata: Attributes::default(),
    });
    let attributes = attributes([("http.route", "/cart")]);
    let id = series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
    let series = Arc::new(Series { id, resource, scope, metric, attributes });
    let interval_nanos = (TIME.end - TIME.start) / (count + 1);
    let is_delta = matches!(kind, MetricKind::Sum { temporality: Temporality::Delta, .. });
    let row = |number: u64| {
        let time_unix_nano = START + number * interval_nanos;
        let start_time_unix_nano = if is_delta { time_unix_nano - interval_nanos } else { START };
        let value = value(number);
        let point = Point { time_unix_nano, start_time_unix_nano, flags: 0, value, exemplars: Vec::new() };
        MetricRow { series: series.clone(), point }
    };
    (1..=count).map(row).collect()
}

pub(crate) fn logs() -> Rows {
    let record = |time_ms: u64, severity_number, severity_text: &str, body: &str| LogRecord {
        time_unix_nano: START + time_ms * MILLISECOND,
        severity_number,
        severity_text: severity_text.into(),
        body: body.into(),
        ..LogRecord::default()
    };
    let records = [
        ("cart", record(10_100, 9, "INFO", r#"{"message":"loaded","status":200,"took":40}"#)),
        ("cart", record(71_050, 17, "ERROR", r#"{"message":"error","status":503,"took":900}"#)),
        (
            "cart",
            LogRecord {
                trace_id: FAILED_TRACE,
                span_id: CART_SPAN,
                attributes: exception(),
                ..record(71_000, 17, "ERROR", "cannot load cart 42")
            },
        ),
        ("billing", record(130_000, 17, "ERROR", "card 1234 was declined")),
    ];
    let row = |((service, record), ordinal)| LogRow {
        stream: stream(service),
        request: RequestId(1),
        ordinal,
        record,
    };
    Rows::Logs(records.into_iter().zip(0..).map(row).collect())
}

pub(crate) fn spans() -> Rows {
    let mut successful = trace(SUCCESSFUL_TRACE, 10_000, 80);
    let mut publish = span("cart", "publish orders", PRODUCER, 10_060..10_065);
    publish.span.trace_id = SUCCESSFUL_TRACE;
    publish.span.span_id = [5; 8];
    publish.span.parent_span_id = CART_SPAN;

    let mut process = span("billing", "process orders", CONSUMER, 11_000..11_030);
    process.span.trace_id = CONSUMER_TRACE;
    process.span.span_id = [6; 8];
    process.span.links = vec![SpanLink {
        trace_id: SUCCESSFUL_TRACE,
        span_id: publish.span.span_id,
        attributes: attributes([("messaging.system", "kafka")]),
        ..SpanLink::default()
    }];
    successful.extend([publish, process]);
    Rows::Traces([successful, failed_trace()].concat())
}

pub(crate) fn failed_trace() -> Vec<SpanRow> {
    let mut rows = trace(FAILED_TRACE, 70_000, 1200);
    for SpanRow { span, .. } in &mut rows {
        span.status_code = Span::STATUS_ERROR;
        span.status_message = "timeout".into();
    }
    rows[0].span.dropped_events_count = 2;
    rows[0].span.events = vec![SpanEvent {
        time_unix_nano: START + 71_100 * MILLISECOND,
        name: "exception".into(),
        attributes: attributes([("exception.type", "UpstreamError")]),
        dropped_attributes_count: 1,
    }];
    // Every type of value, so that the golden files have all of their encodings.
    rows[0].span.attributes.0.extend([
        ("http.response.status_code".into(), AnyValue::Int(503)),
        ("retried".into(), AnyValue::Bool(true)),
        ("total".into(), AnyValue::Double(19.5)),
        ("token".into(), AnyValue::Bytes(vec![1, 2].into())),
        ("items".into(), AnyValue::Array(vec!["tea".into(), AnyValue::Empty])),
        ("user".into(), AnyValue::KeyValues(attributes([("id", "42")]))),
    ]);
    rows
}

/// Returns the spans of one request to `frontend`. Each is the parent of the next.
fn trace(trace_id: [u8; 16], start_ms: u64, duration_ms: u64) -> Vec<SpanRow> {
    let calls = [
        ("frontend", "GET /", SERVER, ("http.route", "/")),
        ("frontend", "GET", CLIENT, ("server.address", "cart")),
        ("cart", "GET /cart", SERVER, ("http.route", "/cart")),
        ("cart", "SELECT carts", CLIENT, ("db.system.name", "postgresql")),
    ];
    let row = |((service, name, kind, attribute), depth): (_, u8)| {
        let margin_ms = 5 * u64::from(depth);
        let mut row = span(service, name, kind, start_ms + margin_ms..start_ms + duration_ms - margin_ms);
        row.span.trace_id = trace_id;
        row.span.span_id = [depth + 1; 8];
        row.span.parent_span_id = [depth; 8];
        row.span.attributes = attributes([attribute]);
        row
    };
    calls.into_iter().zip(0..).map(row).collect()
}

/// Returns a span without ids. `time_ms` counts from [`START`].
fn span(service: &str, name: &str, kind: u8, time_ms: Range<u64>) -> SpanRow {
    let span = Span {
        name: name.into(),
        kind,
        start_time_unix_nano: START + time_ms.start * MILLISECOND,
        end_time_unix_nano: START + time_ms.end * MILLISECOND,
        ..Span::default()
    };
    SpanRow { stream: stream(service), span }
}
