//! Loki response bodies. Field order matches Loki's, because clients parse the stream incrementally and need
//! the encoding flags before the values.

use std::sync::Arc;
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use oteld_columnar::scan::ScanBudget;
use oteld_query::logql::{Entry, Labels, LogStream, QueryResult, group_streams};
use oteld_query::promql::number::format_float;
use serde::ser::{Serialize, SerializeTuple, Serializer};
use serde_json::{Value, json};

use super::error::LokiError;
use crate::read::json_body::json_body;

/// Execution statistics of a query.
pub(super) struct QueryStats {
    pub(super) rows_scanned: u64,
    pub(super) bytes_scanned: u64,
    pub(super) elapsed: Duration,
}

#[derive(serde::Serialize)]
struct Body<T> {
    status: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    data: T,
}

#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct QueryData {
    result_type: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    encoding_flags: Vec<&'static str>,
    result: QueryValue,
    stats: Value,
}

#[derive(serde::Serialize)]
#[serde(untagged)]
enum QueryValue {
    Streams(Vec<StreamBody>),
    Vector(Vec<VectorBody>),
    Matrix(Vec<MatrixBody>),
    Scalar(Sample),
}

#[derive(serde::Serialize)]
struct StreamBody {
    stream: Labels,
    values: Vec<EntryBody>,
}

#[derive(serde::Serialize)]
struct VectorBody {
    metric: Labels,
    value: Sample,
}

#[derive(serde::Serialize)]
struct MatrixBody {
    metric: Labels,
    values: Vec<Sample>,
}

/// A log entry serialized as `["<ns>", "<line>"]`. If `categorized`, a third element holds structured
/// metadata and parsed labels.
struct EntryBody {
    entry: Entry,
    categorized: bool,
}

#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct EntryLabels<'a> {
    #[serde(skip_serializing_if = "Labels::is_empty")]
    structured_metadata: &'a Labels,
    #[serde(skip_serializing_if = "Labels::is_empty")]
    parsed: &'a Labels,
}

/// A sample serialized as `[<seconds>, "<value>"]`, with millisecond precision.
struct Sample {
    time_unix_nano: u64,
    value: f64,
}

impl Serialize for EntryBody {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Entry { time_unix_nano, line, metadata, parsed, .. } = &self.entry;
        let mut tuple = serializer.serialize_tuple(if self.categorized { 3 } else { 2 })?;
        tuple.serialize_element(&time_unix_nano.to_string())?;
        tuple.serialize_element(line)?;
        if self.categorized {
            tuple.serialize_element(&EntryLabels { structured_metadata: metadata, parsed })?;
        }
        tuple.end()
    }
}

impl Serialize for Sample {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let millis = self.time_unix_nano / 1_000_000;
        let mut tuple = serializer.serialize_tuple(2)?;
        match millis % 1000 {
            0 => tuple.serialize_element(&(millis / 1000))?,
            _ => tuple.serialize_element(&(millis as f64 / 1000.0))?,
        }
        tuple.serialize_element(&format_float(self.value))?;
        tuple.end()
    }
}

/// Builds the HTTP response for a LogQL query result.
pub(super) fn query(
    result: QueryResult,
    categorized: bool,
    spent: QueryStats,
    warnings: Vec<String>,
    budget: Arc<ScanBudget>,
) -> Result<Response, LokiError> {
    let mut encoding_flags = Vec::new();
    let mut entries_returned = 0;
    let (result_type, result) = match result {
        QueryResult::Entries(entries) => {
            entries_returned = entries.len();
            if categorized {
                encoding_flags.push("categorize-labels");
            }
            let streams = group_streams(entries, categorized).into_iter();
            let streams = streams.map(|stream| stream_body(stream, categorized));
            ("streams", QueryValue::Streams(streams.collect()))
        }
        QueryResult::Vector { time_unix_nano, samples } => {
            let samples = samples
                .into_iter()
                .map(|(metric, value)| VectorBody { metric, value: Sample { time_unix_nano, value } });
            ("vector", QueryValue::Vector(samples.collect()))
        }
        QueryResult::Matrix(series) => {
            let values = |values: Vec<(u64, f64)>| {
                values.into_iter().map(|(time_unix_nano, value)| Sample { time_unix_nano, value }).collect()
            };
            let series = series
                .into_iter()
                .map(|samples| MatrixBody { metric: samples.labels, values: values(samples.values) });
            ("matrix", QueryValue::Matrix(series.collect()))
        }
        QueryResult::Scalar { time_unix_nano, value } => {
            ("scalar", QueryValue::Scalar(Sample { time_unix_nano, value }))
        }
    };
    let stats = stats(&spent, entries_returned);
    let data = QueryData { result_type, encoding_flags, result, stats };
    let partial = !warnings.is_empty();
    send(&Body { status: "success", warnings, data }, partial, budget)
}

/// Serializes one live tail message. `dropped` holds the labels and timestamp to report in `dropped_entries`.
pub(super) fn tail(
    entries: Vec<Entry>,
    categorized: bool,
    dropped: Option<(Labels, u64)>,
    position: String,
) -> Result<String, LokiError> {
    let mut message = serde_json::Map::new();
    if categorized {
        message.insert("encodingFlags".to_owned(), json!(["categorize-labels"]));
    }
    let streams: Vec<StreamBody> = group_streams(entries, categorized)
        .into_iter()
        .map(|stream| stream_body(stream, categorized))
        .collect();
    let internal = |error: serde_json::Error| LokiError::internal(error.to_string());
    message.insert("streams".to_owned(), serde_json::to_value(streams).map_err(internal)?);
    if let Some((labels, time_unix_nano)) = dropped {
        let dropped = json!([{"labels": labels, "timestamp": time_unix_nano.to_string()}]);
        message.insert("dropped_entries".to_owned(), dropped);
    }
    message.insert("position".to_owned(), position.into());
    serde_json::to_string(&message).map_err(internal)
}

fn stream_body(LogStream { labels, entries }: LogStream, categorized: bool) -> StreamBody {
    let values = entries.into_iter().map(|entry| EntryBody { entry, categorized }).collect();
    StreamBody { stream: labels, values }
}

/// Builds the `stats.summary` object that Grafana displays. Loki's per-component statistics have no
/// equivalent in oteld.
fn stats(spent: &QueryStats, entries_returned: usize) -> Value {
    let seconds = spent.elapsed.as_secs_f64();
    let per_second = |count: u64| if seconds > 0.0 { (count as f64 / seconds) as u64 } else { 0 };
    json!({"summary": {
        "bytesProcessedPerSecond": per_second(spent.bytes_scanned),
        "linesProcessedPerSecond": per_second(spent.rows_scanned),
        "totalBytesProcessed": spent.bytes_scanned,
        "totalLinesProcessed": spent.rows_scanned,
        "execTime": seconds,
        "queueTime": 0.0,
        "totalEntriesReturned": entries_returned,
    }})
}

/// Builds a response of the form `{"status":"success","data":...}`.
pub(super) fn data(data: impl Serialize, warnings: Vec<String>) -> Result<Response, LokiError> {
    let partial = !warnings.is_empty();
    send(&Body { status: "success", warnings, data }, partial, Arc::default())
}

/// Builds a response without the `status`/`data` envelope, adding `warnings` if there are any.
pub(super) fn top_level(mut body: Value, warnings: Vec<String>) -> Result<Response, LokiError> {
    let partial = !warnings.is_empty();
    if let (Value::Object(fields), true) = (&mut body, partial) {
        fields.insert("warnings".to_owned(), json!(warnings));
    }
    send(&body, partial, Arc::default())
}

fn send(body: &impl Serialize, partial: bool, budget: Arc<ScanBudget>) -> Result<Response, LokiError> {
    let body = json_body(body, budget)?;
    let json = (header::CONTENT_TYPE, HeaderValue::from_static("application/json; charset=UTF-8"));
    let mut response = (StatusCode::OK, [json], body).into_response();
    if partial {
        // Guarantee P5: a partial result must not be cached as if it were complete.
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    Ok(response)
}
