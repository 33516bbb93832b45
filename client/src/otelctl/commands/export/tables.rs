//! The Parquet tables, and the conversion of OTLP to their rows. `docs/guides/exporting.md` lists the columns.
//!
//! Ids are hexadecimal and attributes are maps of strings, because DuckDB, Polars and ClickHouse all read those.

use std::borrow::Cow;
use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, LogsData};
use opentelemetry_proto::tonic::metrics::v1::exponential_histogram_data_point::Buckets;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, ExponentialHistogramDataPoint, HistogramDataPoint, Metric, MetricsData,
    NumberDataPoint, SummaryDataPoint, number_data_point,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{Span, TracesData};
use oteld_types::Signal;
use prost::Message;
use serde_json::Value as Json;

use super::columns::Row;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Table {
    Logs,
    Spans,
    Samples,
    Histograms,
    Summaries,
}

impl Table {
    pub(super) fn name(self) -> &'static str {
        match self {
            Table::Logs => "logs",
            Table::Spans => "spans",
            Table::Samples => "samples",
            Table::Histograms => "histograms",
            Table::Summaries => "summaries",
        }
    }

    /// Returns the schema in Parquet's text syntax. The functions below write the fields in this order.
    pub(super) fn schema(self) -> String {
        let common = fields(
            "time time, service_name text, resource_attributes map, scope_name text, scope_version text, attributes map, flags int",
        );
        let metric = || fields("name text, unit text, type text, temporality text?, start_time time?");
        let structs =
            |name, members| list(name, &format!("required group element {{ {} }}", fields(members)));
        let own = match self {
            Table::Logs => fields(
                "observed_time time?, trace_id text?, span_id text?, severity_number int, severity_text text, event_name text, body text?",
            ),
            Table::Spans => {
                fields(
                    "duration_ns int, trace_id text, span_id text, parent_span_id text?, trace_state text, name text, kind text, status_code text, status_message text",
                ) + &structs("events", "time time?, name text, attributes map")
                    + &structs("links", "trace_id text?, span_id text?, trace_state text, attributes map")
            }
            Table::Samples => metric() + &fields("value double?"),
            Table::Histograms => {
                metric()
                    + &fields(
                        "count int, sum double?, min double?, max double?, bounds doubles, counts ints, scale int?, zero_threshold double?, \
                     zero_count int?, positive_offset int?, positive_counts ints, negative_offset int?, negative_counts ints",
                    )
            }
            Table::Summaries => {
                metric() + &fields("count int, sum double, quantiles doubles, values doubles")
            }
        };
        format!("message {} {{ {common} {own} }}", self.name())
    }
}

/// Expands a list of `NAME TYPE` pairs. A type that ends with `?` can be null.
fn fields(declarations: &str) -> String {
    let field = |declaration: &str| {
        let (name, kind) = declaration.split_once(' ').expect("a field has a name and a type");
        let repetition = if kind.ends_with('?') { "optional" } else { "required" };
        match kind.trim_end_matches('?') {
            "time" => format!("{repetition} int64 {name} (TIMESTAMP(NANOS,true));"),
            "text" => format!("{repetition} binary {name} (STRING);"),
            "int" => format!("{repetition} int64 {name};"),
            "double" => format!("{repetition} double {name};"),
            "ints" => list(name, "required int64 element;"),
            "doubles" => list(name, "required double element;"),
            "map" => format!(
                "required group {name} (MAP) {{ repeated group key_value {{ {} }} }}",
                fields("key text, value text")
            ),
            other => unreachable!("{other} is not a type"),
        }
    };
    declarations.split(", ").map(field).collect()
}

fn list(name: &str, element: &str) -> String {
    format!("required group {name} (LIST) {{ repeated group list {{ {element} }} }}")
}

/// Receives the table of a row, and a function that writes its fields.
type RowVisitor<'a> = &'a mut dyn FnMut(Table, &dyn Fn(&mut Row<'_>)) -> io::Result<()>;

/// Visits the rows of a protobuf export request.
pub(super) fn each_row(signal: Signal, request: &[u8], visit: RowVisitor<'_>) -> io::Result<()> {
    match signal {
        Signal::Logs => {
            for resource in LogsData::decode(request)?.resource_logs {
                for scope in &resource.scope_logs {
                    let source = Source::new(&resource.resource, &scope.scope);
                    scope
                        .log_records
                        .iter()
                        .try_for_each(|of| visit(Table::Logs, &|row| source.log(row, of)))?;
                }
            }
        }
        Signal::Traces => {
            for resource in TracesData::decode(request)?.resource_spans {
                for scope in &resource.scope_spans {
                    let source = Source::new(&resource.resource, &scope.scope);
                    scope.spans.iter().try_for_each(|of| visit(Table::Spans, &|row| source.span(row, of)))?;
                }
            }
        }
        Signal::Metrics => {
            for resource in MetricsData::decode(request)?.resource_metrics {
                for scope in &resource.scope_metrics {
                    let source = Source::new(&resource.resource, &scope.scope);
                    scope.metrics.iter().try_for_each(|metric| each_point(&source, metric, visit))?;
                }
            }
        }
    }
    Ok(())
}

fn each_point(source: &Source<'_>, metric: &Metric, visit: RowVisitor<'_>) -> io::Result<()> {
    let series = |kind, temporality| Series { source, metric, kind, temporality };
    let mut numbers = |series: Series<'_>, points: &[NumberDataPoint]| {
        points.iter().try_for_each(|point| visit(Table::Samples, &|row| series.number(row, point)))
    };
    match &metric.data {
        None => Ok(()),
        Some(Data::Gauge(data)) => numbers(series("gauge", 0), &data.data_points),
        Some(Data::Sum(data)) => {
            let kind = if data.is_monotonic { "counter" } else { "sum" };
            numbers(series(kind, data.aggregation_temporality), &data.data_points)
        }
        Some(Data::Histogram(data)) => {
            let series = series("histogram", data.aggregation_temporality);
            data.data_points
                .iter()
                .try_for_each(|point| visit(Table::Histograms, &|row| series.histogram(row, point)))
        }
        Some(Data::ExponentialHistogram(data)) => {
            let series = series("exponential_histogram", data.aggregation_temporality);
            data.data_points
                .iter()
                .try_for_each(|point| visit(Table::Histograms, &|row| series.exponential(row, point)))
        }
        Some(Data::Summary(data)) => {
            let series = series("summary", 0);
            data.data_points
                .iter()
                .try_for_each(|point| visit(Table::Summaries, &|row| series.summary(row, point)))
        }
    }
}

type Pairs<'a> = Vec<(&'a str, Cow<'a, str>)>;

/// A resource and a scope.
struct Source<'a> {
    service: Cow<'a, str>,
    attributes: Pairs<'a>,
    scope: Option<&'a InstrumentationScope>,
}

impl<'a> Source<'a> {
    fn new(resource: &'a Option<Resource>, scope: &'a Option<InstrumentationScope>) -> Self {
        let attributes = resource.as_ref().map(|resource| pairs(&resource.attributes)).unwrap_or_default();
        let service = attributes.iter().find(|(key, _)| *key == "service.name").map(|(_, name)| name.clone());
        Source { service: service.unwrap_or_default(), attributes, scope: scope.as_ref() }
    }

    /// Writes the fields that all tables have.
    fn common(&self, row: &mut Row<'_>, time_unix_nano: u64, attributes: &[KeyValue], flags: u32) {
        row.integer(signed(time_unix_nano));
        row.text(&self.service);
        map(row, &self.attributes);
        row.text(self.scope.map_or("", |scope| &scope.name));
        row.text(self.scope.map_or("", |scope| &scope.version));
        map(row, &pairs(attributes));
        row.integer(i64::from(flags));
    }

    fn log(&self, row: &mut Row<'_>, record: &LogRecord) {
        let time =
            if record.time_unix_nano == 0 { record.observed_time_unix_nano } else { record.time_unix_nano };
        self.common(row, time, &record.attributes, record.flags);
        optional_time(row, record.observed_time_unix_nano);
        id(row, &record.trace_id);
        id(row, &record.span_id);
        row.integer(i64::from(record.severity_number));
        row.text(&record.severity_text);
        row.text(&record.event_name);
        match &record.body {
            Some(body) => row.text(&text(body)),
            None => row.null(),
        }
    }

    fn span(&self, row: &mut Row<'_>, span: &Span) {
        const KINDS: [&str; 6] = ["unspecified", "internal", "server", "client", "producer", "consumer"];
        const STATUSES: [&str; 3] = ["unset", "ok", "error"];
        let name_of = |names: &[&'static str], number: i32| *names.get(number as usize).unwrap_or(&names[0]);
        self.common(row, span.start_time_unix_nano, &span.attributes, span.flags);
        row.integer(signed(span.end_time_unix_nano.saturating_sub(span.start_time_unix_nano)));
        row.text(&hex::encode(&span.trace_id));
        row.text(&hex::encode(&span.span_id));
        id(row, &span.parent_span_id);
        row.text(&span.trace_state);
        row.text(&span.name);
        row.text(name_of(&KINDS, span.kind));
        row.text(name_of(&STATUSES, span.status.as_ref().map_or(0, |status| status.code)));
        row.text(span.status.as_ref().map_or("", |status| &status.message));
        row.list(&span.events, 4, |row, event| {
            optional_time(row, event.time_unix_nano);
            row.text(&event.name);
            map(row, &pairs(&event.attributes));
        });
        row.list(&span.links, 5, |row, link| {
            id(row, &link.trace_id);
            id(row, &link.span_id);
            row.text(&link.trace_state);
            map(row, &pairs(&link.attributes));
        });
    }
}

/// The properties that the points of a metric share.
struct Series<'a> {
    source: &'a Source<'a>,
    metric: &'a Metric,
    kind: &'static str,
    temporality: i32,
}

impl Series<'_> {
    /// Writes the fields that all tables of metrics have.
    fn common(&self, row: &mut Row<'_>, [start, time]: [u64; 2], attributes: &[KeyValue], flags: u32) {
        self.source.common(row, time, attributes, flags);
        row.text(&self.metric.name);
        row.text(&self.metric.unit);
        row.text(self.kind);
        match AggregationTemporality::try_from(self.temporality) {
            Ok(AggregationTemporality::Delta) => row.text("delta"),
            Ok(AggregationTemporality::Cumulative) => row.text("cumulative"),
            _ => row.null(),
        }
        optional_time(row, start);
    }

    fn number(&self, row: &mut Row<'_>, point: &NumberDataPoint) {
        self.common(row, [point.start_time_unix_nano, point.time_unix_nano], &point.attributes, point.flags);
        // Bit 0 marks the end of a series.
        row.double(point.value.filter(|_| point.flags & 1 == 0).map(|value| match value {
            number_data_point::Value::AsDouble(value) => value,
            number_data_point::Value::AsInt(value) => value as f64,
        }));
    }

    fn histogram(&self, row: &mut Row<'_>, point: &HistogramDataPoint) {
        self.common(row, [point.start_time_unix_nano, point.time_unix_nano], &point.attributes, point.flags);
        row.integer(signed(point.count));
        [point.sum, point.min, point.max].into_iter().for_each(|value| row.double(value));
        row.list(&point.explicit_bounds, 1, |row, bound| row.double(*bound));
        counts(row, &point.bucket_counts);
        // The scale, and the threshold and count of the zero bucket.
        (0..3).for_each(|_| row.null());
        [None, None].into_iter().for_each(|side| buckets(row, side));
    }

    fn exponential(&self, row: &mut Row<'_>, point: &ExponentialHistogramDataPoint) {
        self.common(row, [point.start_time_unix_nano, point.time_unix_nano], &point.attributes, point.flags);
        row.integer(signed(point.count));
        [point.sum, point.min, point.max].into_iter().for_each(|value| row.double(value));
        // The explicit bounds and their counts are empty.
        (0..2).for_each(|_| row.null());
        row.integer(i64::from(point.scale));
        row.double(point.zero_threshold);
        row.integer(signed(point.zero_count));
        [&point.positive, &point.negative].into_iter().for_each(|side| buckets(row, side.as_ref()));
    }

    fn summary(&self, row: &mut Row<'_>, point: &SummaryDataPoint) {
        self.common(row, [point.start_time_unix_nano, point.time_unix_nano], &point.attributes, point.flags);
        row.integer(signed(point.count));
        row.double(point.sum);
        row.list(&point.quantile_values, 1, |row, at| row.double(at.quantile));
        row.list(&point.quantile_values, 1, |row, at| row.double(at.value));
    }
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn optional_time(row: &mut Row<'_>, unix_nano: u64) {
    row.integer((unix_nano > 0).then(|| signed(unix_nano)));
}

fn id(row: &mut Row<'_>, id: &[u8]) {
    if id.iter().all(|byte| *byte == 0) { row.null() } else { row.text(&hex::encode(id)) }
}

fn counts(row: &mut Row<'_>, counts: &[u64]) {
    row.list(counts, 1, |row, count| row.integer(signed(*count)));
}

fn buckets(row: &mut Row<'_>, buckets: Option<&Buckets>) {
    row.integer(buckets.map(|of| i64::from(of.offset)));
    counts(row, buckets.map_or(&[], |of| &of.bucket_counts));
}

fn map(row: &mut Row<'_>, pairs: &Pairs<'_>) {
    row.list(pairs, 2, |row, (key, value)| {
        row.text(key);
        row.text(value);
    });
}

/// Converts attributes to text. A map cannot repeat a key, so the first value wins, as in queries.
fn pairs(attributes: &[KeyValue]) -> Pairs<'_> {
    let mut pairs = Vec::from_iter(
        attributes.iter().map(|pair| (&*pair.key, pair.value.as_ref().map(text).unwrap_or_default())),
    );
    pairs.sort_by_key(|(key, _)| *key);
    pairs.dedup_by_key(|(key, _)| *key);
    pairs
}

/// Returns a string as it is, bytes as Base64, and other values as JSON.
fn text(value: &AnyValue) -> Cow<'_, str> {
    if let Some(Value::StringValue(text)) = &value.value {
        return text.into();
    }
    match json(value) {
        Json::Null => "".into(),
        Json::String(text) => text.into(),
        other => other.to_string().into(),
    }
}

fn json(value: &AnyValue) -> Json {
    match &value.value {
        None | Some(Value::StringValueStrindex(_)) => Json::Null,
        Some(Value::StringValue(text)) => text.as_str().into(),
        Some(Value::BoolValue(value)) => (*value).into(),
        Some(Value::IntValue(value)) => (*value).into(),
        Some(Value::DoubleValue(value)) if value.is_finite() => (*value).into(),
        Some(Value::DoubleValue(value)) => value.to_string().into(),
        Some(Value::BytesValue(bytes)) => BASE64.encode(bytes).into(),
        Some(Value::ArrayValue(array)) => array.values.iter().map(json).collect(),
        Some(Value::KvlistValue(list)) => list
            .values
            .iter()
            .rev()
            .map(|pair| (pair.key.clone(), pair.value.as_ref().map_or(Json::Null, json)))
            .collect(),
    }
}
