//! Reference decoder for tests: parses with prost, then maps the messages to rows.

use std::sync::Arc;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{self as common, any_value::Value};
use opentelemetry_proto::tonic::logs::v1::LogRecord as ProtoLog;
use opentelemetry_proto::tonic::metrics::v1::{self as metrics, metric::Data};
use opentelemetry_proto::tonic::resource::v1::Resource as ProtoResource;
use opentelemetry_proto::tonic::trace::v1::Span as ProtoSpan;
use oteld_columnar::batch::{SeriesCache, WriteRows};
use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::*;
use oteld_ingest::Occurrence;
use oteld_ingest::decode::DecodeContext;
use prost::Message;

/// Calls `decode` for the default tenant, with a disabled series cache.
pub(crate) fn uncached<T>(decode: impl FnOnce(DecodeContext<'_>) -> T) -> T {
    decode(DecodeContext {
        redactor: None,
        tenant: &Tenant::default(),
        occurrence: REQUEST,
        series_cache: &SeriesCache::new(0),
        keeps_entity_refs: true,
    })
}

/// Removes the fingerprints from decoded rows, which differ between encodings of the same series.
pub(crate) fn without_fingerprints(rows: &WriteRows) -> WriteRows {
    rows.materialize().unwrap().into()
}

pub(crate) const REQUEST: Occurrence =
    Occurrence { id: RequestId(42), arrived_unix_nano: 1_700_000_000_000_000_000 };

/// The rows of a request, and how many of its items are rejected.
pub(crate) fn decode(signal: Signal, message: &[u8]) -> Result<(Rows, u64), prost::DecodeError> {
    let mut rejected = 0;
    let rows = match signal {
        Signal::Metrics => metric_rows(ExportMetricsServiceRequest::decode(message)?, &mut rejected),
        Signal::Logs => log_rows(ExportLogsServiceRequest::decode(message)?),
        Signal::Traces => span_rows(with_span_types(message)?, &mut rejected),
    };
    Ok((rows, rejected))
}

fn any(value: Option<common::AnyValue>) -> AnyValue {
    match value.and_then(|value| value.value) {
        None | Some(Value::StringValueStrindex(_)) => AnyValue::Empty,
        Some(Value::StringValue(text)) => text.into(),
        Some(Value::BoolValue(value)) => value.into(),
        Some(Value::IntValue(value)) => value.into(),
        Some(Value::DoubleValue(value)) => value.into(),
        Some(Value::BytesValue(bytes)) => AnyValue::Bytes(bytes.into()),
        Some(Value::ArrayValue(array)) => {
            AnyValue::Array(array.values.into_iter().map(|value| any(Some(value))).collect())
        }
        Some(Value::KvlistValue(list)) => AnyValue::KeyValues(attributes(list.values)),
    }
}

fn attributes(list: Vec<common::KeyValue>) -> Attributes {
    list.into_iter().map(|pair| (pair.key, any(pair.value))).collect()
}

fn resource(resource: Option<ProtoResource>, schema_url: String) -> Arc<Resource> {
    let resource = resource.unwrap_or_default();
    Arc::new(Resource {
        attributes: attributes(resource.attributes),
        dropped_attributes_count: resource.dropped_attributes_count,
        schema_url: schema_url.into(),
        entity_refs: resource.entity_refs.into_iter().map(entity_ref).collect(),
    })
}

fn entity_ref(entity: common::EntityRef) -> (String, AnyValue) {
    let [id_keys, description_keys] = [entity.id_keys, entity.description_keys]
        .map(|keys| AnyValue::Array(keys.into_iter().map(AnyValue::from).collect()));
    let fields = [
        ("schema_url", entity.schema_url.into()),
        ("id_keys", id_keys),
        ("description_keys", description_keys),
    ];
    (entity.r#type, AnyValue::KeyValues(fields.into_iter().collect()))
}

fn are_possible<'a>(counts: impl IntoIterator<Item = &'a u64>) -> bool {
    counts.into_iter().all(|count| i64::try_from(*count).is_ok())
}

/// Same as [`resource`], with the default service name. The generator has no keys from which another could be derived.
fn named_resource(proto: Option<ProtoResource>, schema_url: String) -> Arc<Resource> {
    let mut named = Arc::unwrap_or_clone(resource(proto, schema_url));
    if named.attributes.get("service.name").is_none() {
        named.attributes.0.push(("service.name".into(), "unknown_service".into()));
    }
    Arc::new(named)
}

fn scope(scope: Option<common::InstrumentationScope>, schema_url: String) -> Arc<Scope> {
    let scope = scope.unwrap_or_default();
    Arc::new(Scope {
        name: scope.name.into(),
        version: scope.version.into(),
        attributes: attributes(scope.attributes),
        dropped_attributes_count: scope.dropped_attributes_count,
        schema_url: schema_url.into(),
    })
}

fn stream(resource: &Arc<Resource>, scope: Arc<Scope>) -> Arc<Stream> {
    let id = stream_id(&Tenant::default(), resource, &scope);
    Arc::new(Stream { id, resource: resource.clone(), scope })
}

fn id<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    if bytes.is_empty() { Some([0; N]) } else { bytes.try_into().ok() }
}

fn small(number: i32, max: i32) -> u8 {
    if (0..=max).contains(&number) { number as u8 } else { 0 }
}

fn log_rows(request: ExportLogsServiceRequest) -> Rows {
    let mut rows = Vec::new();
    let mut ordinal = 0;
    for (block, group) in (0..).zip(request.resource_logs) {
        let resource = named_resource(group.resource, group.schema_url);
        for group in group.scope_logs {
            let stream = stream(&resource, scope(group.scope, group.schema_url));
            for record in group.log_records {
                let mut record = log_record(record);
                let mut request = REQUEST.id;
                if record.effective_time_unix_nano() == 0 {
                    request.0 ^= u128::from(REQUEST.arrived_unix_nano) << 64;
                    record.observed_time_unix_nano = REQUEST.arrived_unix_nano;
                } else if record.observed_time_unix_nano == record.time_unix_nano
                    || record.observed_time_unix_nano.is_multiple_of(1_000_000)
                {
                    record.arrival_unix_nano = REQUEST.arrived_unix_nano + block;
                }
                rows.push(LogRow { stream: stream.clone(), request, ordinal, record });
                ordinal += 1;
            }
        }
    }
    Rows::Logs(rows)
}

fn log_record(record: ProtoLog) -> LogRecord {
    LogRecord {
        time_unix_nano: record.time_unix_nano,
        observed_time_unix_nano: record.observed_time_unix_nano,
        severity_number: small(record.severity_number, 24),
        severity_text: record.severity_text.into(),
        event_name: record.event_name.into(),
        body: any(record.body),
        attributes: attributes(record.attributes),
        dropped_attributes_count: record.dropped_attributes_count,
        flags: record.flags,
        trace_id: id(&record.trace_id).unwrap_or_default(),
        span_id: id(&record.span_id).unwrap_or_default(),
        arrival_unix_nano: 0,
    }
}

/// The types of the spans of a request, which the generated messages lack.
#[derive(Message)]
struct RequestTypes {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceTypes>,
}

#[derive(Message)]
struct ResourceTypes {
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeTypes>,
}

#[derive(Message)]
struct ScopeTypes {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<SpanType>,
}

#[derive(Message)]
struct SpanType {
    #[prost(string, tag = "17")]
    name: String,
}

/// Decodes a request, and appends the type of each span to its attributes.
fn with_span_types(message: &[u8]) -> Result<ExportTraceServiceRequest, prost::DecodeError> {
    let mut request = ExportTraceServiceRequest::decode(message)?;
    let resources = RequestTypes::decode(message)?.resources;
    let types = resources.into_iter().flat_map(|resource| resource.scopes).flat_map(|scope| scope.spans);
    let scopes = request.resource_spans.iter_mut().flat_map(|resource| &mut resource.scope_spans);
    for (span, SpanType { name }) in scopes.flat_map(|scope| &mut scope.spans).zip(types) {
        if !name.is_empty() {
            let value = Some(common::AnyValue { value: Some(Value::StringValue(name)) });
            span.attributes.push(common::KeyValue {
                key: "otel.span.type".to_owned(),
                value,
                ..Default::default()
            });
        }
    }
    Ok(request)
}

fn span_rows(request: ExportTraceServiceRequest, rejected: &mut u64) -> Rows {
    let mut rows = Vec::new();
    for group in request.resource_spans {
        let resource = named_resource(group.resource, group.schema_url);
        for group in group.scope_spans {
            let stream = stream(&resource, scope(group.scope, group.schema_url));
            for proto in group.spans {
                match span(proto) {
                    Some(span) => rows.push(SpanRow { stream: stream.clone(), span }),
                    None => *rejected += 1,
                }
            }
        }
    }
    Rows::Traces(rows)
}

fn span(span: ProtoSpan) -> Option<Span> {
    let trace_id = id(&span.trace_id).filter(|id| *id != [0; 16])?;
    let span_id = id(&span.span_id).filter(|id| *id != [0; 8])?;
    let parent_span_id = id(&span.parent_span_id)?;
    if span.start_time_unix_nano == 0 {
        return None;
    }
    let link_count = span.links.len();
    let links: Vec<SpanLink> = span
        .links
        .into_iter()
        .filter_map(|link| {
            Some(SpanLink {
                trace_id: id(&link.trace_id)?,
                span_id: id(&link.span_id)?,
                trace_state: link.trace_state.into(),
                attributes: attributes(link.attributes),
                dropped_attributes_count: link.dropped_attributes_count,
                flags: link.flags,
            })
        })
        .collect();
    let status = span.status.unwrap_or_default();
    Some(Span {
        trace_id,
        span_id,
        parent_span_id,
        trace_state: span.trace_state.into(),
        flags: span.flags,
        name: span.name.into(),
        kind: small(span.kind, 5),
        start_time_unix_nano: span.start_time_unix_nano,
        end_time_unix_nano: span.end_time_unix_nano,
        attributes: attributes(span.attributes),
        dropped_attributes_count: span.dropped_attributes_count,
        events: span
            .events
            .into_iter()
            .map(|event| SpanEvent {
                time_unix_nano: event.time_unix_nano,
                name: event.name.into(),
                attributes: attributes(event.attributes),
                dropped_attributes_count: event.dropped_attributes_count,
            })
            .collect(),
        dropped_events_count: span.dropped_events_count,
        dropped_links_count: span.dropped_links_count.saturating_add((link_count - links.len()) as u32),
        links,
        status_message: status.message.into(),
        status_code: small(status.code, 2),
    })
}

fn metric_rows(request: ExportMetricsServiceRequest, rejected: &mut u64) -> Rows {
    let mut rows = Vec::new();
    for group in request.resource_metrics {
        let resource = resource(group.resource, group.schema_url);
        for group in group.scope_metrics {
            let scope = scope(group.scope, group.schema_url);
            for proto in group.metrics {
                let Some(data) = proto.data else { continue };
                let (kind, points) = points(data);
                let metric = Arc::new(Metric {
                    name: proto.name.into(),
                    unit: proto.unit.into(),
                    description: proto.description.into(),
                    kind,
                    metadata: attributes(proto.metadata),
                });
                for (attributes, point, valid) in points {
                    if !valid || metric.name.is_empty() || point.time_unix_nano == 0 {
                        *rejected += 1;
                        continue;
                    }
                    let id = series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
                    let resource = resource.clone();
                    let scope = scope.clone();
                    let metric = metric.clone();
                    let series = Arc::new(Series { id, resource, scope, metric, attributes });
                    rows.push(MetricRow { series, point });
                }
            }
        }
    }
    Rows::Metrics(rows)
}

type Decoded = (Attributes, Point, bool);

fn points(data: Data) -> (MetricKind, Vec<Decoded>) {
    let temporality = |number: i32| match number {
        1 => Temporality::Delta,
        2 => Temporality::Cumulative,
        _ => Temporality::Unspecified,
    };
    match data {
        Data::Gauge(gauge) => (MetricKind::Gauge, gauge.data_points.into_iter().map(number_point).collect()),
        Data::Sum(sum) => (
            MetricKind::Sum {
                monotonic: sum.is_monotonic,
                temporality: temporality(sum.aggregation_temporality),
            },
            sum.data_points.into_iter().map(number_point).collect(),
        ),
        Data::Histogram(histogram) => (
            MetricKind::Histogram { temporality: temporality(histogram.aggregation_temporality) },
            histogram.data_points.into_iter().map(histogram_point).collect(),
        ),
        Data::ExponentialHistogram(histogram) => (
            MetricKind::ExponentialHistogram { temporality: temporality(histogram.aggregation_temporality) },
            histogram.data_points.into_iter().map(exponential_point).collect(),
        ),
        Data::Summary(summary) => {
            (MetricKind::Summary, summary.data_points.into_iter().map(summary_point).collect())
        }
    }
}

fn exemplars(list: Vec<metrics::Exemplar>) -> Vec<Exemplar> {
    let value = |value| match value {
        None => PointValue::None,
        Some(metrics::exemplar::Value::AsInt(value)) => PointValue::Int(value),
        Some(metrics::exemplar::Value::AsDouble(value)) => PointValue::Double(value),
    };
    list.into_iter()
        .map(|exemplar| Exemplar {
            time_unix_nano: exemplar.time_unix_nano,
            value: value(exemplar.value),
            trace_id: id(&exemplar.trace_id).unwrap_or_default(),
            span_id: id(&exemplar.span_id).unwrap_or_default(),
            filtered_attributes: attributes(exemplar.filtered_attributes),
        })
        .collect()
}

fn number_point(proto: metrics::NumberDataPoint) -> Decoded {
    let valid = proto.value.is_some() || proto.flags & 1 == 1;
    let value = match proto.value {
        None => PointValue::None,
        Some(metrics::number_data_point::Value::AsInt(value)) => PointValue::Int(value),
        Some(metrics::number_data_point::Value::AsDouble(value)) => PointValue::Double(value),
    };
    let point = Point {
        time_unix_nano: proto.time_unix_nano,
        start_time_unix_nano: proto.start_time_unix_nano,
        flags: proto.flags,
        value,
        exemplars: exemplars(proto.exemplars),
    };
    (attributes(proto.attributes), point, valid)
}

fn histogram_point(proto: metrics::HistogramDataPoint) -> Decoded {
    let counts = &proto.bucket_counts;
    let bounds = &proto.explicit_bounds;
    let matching = counts.len() == bounds.len() + 1 || counts.is_empty() && bounds.is_empty();
    let increasing = (1..bounds.len()).all(|n| bounds[n - 1] < bounds[n]);
    let valid = matching
        && increasing
        && are_possible(counts.iter().chain([&proto.count]))
        && !bounds.iter().any(|bound| bound.is_nan());
    let point = Point {
        time_unix_nano: proto.time_unix_nano,
        start_time_unix_nano: proto.start_time_unix_nano,
        flags: proto.flags,
        value: PointValue::Histogram(Box::new(Histogram {
            count: proto.count,
            sum: proto.sum,
            min: proto.min,
            max: proto.max,
            bucket_counts: proto.bucket_counts,
            explicit_bounds: proto.explicit_bounds,
        })),
        exemplars: exemplars(proto.exemplars),
    };
    (attributes(proto.attributes), point, valid)
}

fn exponential_point(proto: metrics::ExponentialHistogramDataPoint) -> Decoded {
    let buckets = |buckets: Option<metrics::exponential_histogram_data_point::Buckets>| {
        let buckets = buckets.unwrap_or_default();
        ExponentialBuckets { offset: buckets.offset, bucket_counts: buckets.bucket_counts }
    };
    let positive = buckets(proto.positive);
    let negative = buckets(proto.negative);
    let fits = |buckets: &ExponentialBuckets| {
        buckets.offset.checked_add(i32::try_from(buckets.bucket_counts.len()).unwrap()).is_some()
    };
    let counts =
        positive.bucket_counts.iter().chain(&negative.bucket_counts).chain([&proto.count, &proto.zero_count]);
    let valid = are_possible(counts) && fits(&positive) && fits(&negative);
    let point = Point {
        time_unix_nano: proto.time_unix_nano,
        start_time_unix_nano: proto.start_time_unix_nano,
        flags: proto.flags,
        value: PointValue::ExponentialHistogram(Box::new(ExponentialHistogram {
            count: proto.count,
            sum: proto.sum,
            min: proto.min,
            max: proto.max,
            scale: proto.scale,
            zero_count: proto.zero_count,
            zero_threshold: proto.zero_threshold,
            positive,
            negative,
        })),
        exemplars: exemplars(proto.exemplars),
    };
    (attributes(proto.attributes), point, valid)
}

fn summary_point(proto: metrics::SummaryDataPoint) -> Decoded {
    let quantiles = proto.quantile_values.iter();
    let point = Point {
        time_unix_nano: proto.time_unix_nano,
        start_time_unix_nano: proto.start_time_unix_nano,
        flags: proto.flags,
        value: PointValue::Summary(Box::new(Summary {
            count: proto.count,
            sum: proto.sum,
            quantiles: quantiles.map(|q| Quantile { quantile: q.quantile, value: q.value }).collect(),
        })),
        exemplars: Vec::new(),
    };
    (attributes(proto.attributes), point, are_possible([&proto.count]))
}
