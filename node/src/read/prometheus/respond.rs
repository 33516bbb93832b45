//! Prometheus JSON responses, serialized by hand because a result can have millions of samples. Large
//! responses are streamed.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt::Write;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use http::header;
use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query::QueryError;
use oteld_query::promql::number::push_sample;
use oteld_query::promql::{Data, ExemplarSeries, Labels, MatrixSeries, NativeHistogram, QueryOutput, Sample};

use super::error::ApiError;

const BEGIN: &str = "{\"status\":\"success\",\"data\":";

/// Approximate chunk size of a streamed response.
const CHUNK_BYTES: usize = 256 << 10;

/// A successful response: the JSON serialized so far, and an optional writer that streams the rest.
pub(super) struct Success(String, Option<WriteNext>);

/// Appends the next part of a response body to the buffer. Returns false when the body is complete.
type WriteNext = Box<dyn FnMut(&mut String) -> bool + Send>;

impl Success {
    /// Builds a response from `data`, which is already serialized JSON.
    pub(super) fn new(data: &str, warnings: &BTreeSet<String>, infos: &BTreeSet<String>) -> Self {
        let mut body = String::with_capacity(data.len() + 64);
        body.push_str(BEGIN);
        body.push_str(data);
        write_end(&mut body, warnings, infos);
        Success(body, None)
    }

    /// Same as [`Success::new`], but first charges `data` and its copy in the body.
    pub(super) fn charged(
        data: &str,
        warnings: &BTreeSet<String>,
        budget: &ScanBudget,
    ) -> Result<Self, QueryError> {
        budget.reserve(2 * data.len())?;
        Ok(Success::new(data, warnings, &BTreeSet::new()))
    }

    /// Builds the response for a query result. Keeps `held`, the memory reservation, alive until
    /// serialization ends. `stats` is the value of the field of that name.
    pub(super) fn of_query(
        answer: QueryOutput,
        stats: Option<serde_json::Value>,
        held: impl Send + 'static,
    ) -> Self {
        let QueryOutput { data, warnings, infos, .. } = answer;
        let (kind, mut write_result) = query_result(data);
        let mut body = format!("{BEGIN}{{\"resultType\":\"{kind}\",\"result\":");
        let mut write_next: WriteNext = Box::new(move |body| {
            let _held = &held;
            if write_result(body) {
                return true;
            }
            body.extend(stats.iter().map(|stats| format!(",\"stats\":{stats}")));
            body.push('}');
            write_end(body, &warnings, &infos);
            false
        });
        let is_more = write_chunk(&mut write_next, &mut body);
        Success(body, is_more.then_some(write_next))
    }

    pub(super) fn plain(data: &serde_json::Value) -> Self {
        Success::new(&data.to_string(), &BTreeSet::new(), &BTreeSet::new())
    }
}

impl IntoResponse for Success {
    fn into_response(self) -> Response {
        let Success(begin, write_next) = self;
        let body = match write_next {
            None => Body::from(begin),
            Some(write_next) => {
                let rest = stream::unfold(Some(write_next), async |write_next| {
                    let mut write_next = write_next?;
                    let mut chunk = String::with_capacity(2 * CHUNK_BYTES);
                    let is_more = write_chunk(&mut write_next, &mut chunk);
                    Some((chunk, is_more.then_some(write_next)))
                });
                let chunks = stream::once(async { begin }).chain(rest);
                Body::from_stream(chunks.map(Ok::<_, Infallible>))
            }
        };
        ([(header::CONTENT_TYPE, "application/json")], body).into_response()
    }
}

/// Fills `chunk` to at least [`CHUNK_BYTES`]. Returns false when the body is complete.
fn write_chunk(write_next: &mut WriteNext, chunk: &mut String) -> bool {
    while chunk.len() < CHUNK_BYTES {
        if !write_next(chunk) {
            return false;
        }
    }
    true
}

/// Appends the warnings, infos and closing brace of a response.
fn write_end(body: &mut String, warnings: &BTreeSet<String>, infos: &BTreeSet<String>) {
    for (name, notes) in [("warnings", warnings), ("infos", infos)] {
        if !notes.is_empty() {
            body.push(',');
            write_string(body, name);
            body.push(':');
            write_list(body, notes.iter(), |body, note| write_string(body, note));
        }
    }
    body.push('}');
}

/// Result of a Prometheus API handler.
pub(super) type ApiResult = Result<Success, ApiError>;

/// Returns the `resultType` of a query result and a writer that serializes the result.
fn query_result(data: Data) -> (&'static str, WriteNext) {
    let whole = |text: String| -> WriteNext {
        Box::new(move |json| {
            json.push_str(&text);
            false
        })
    };
    let mut json = String::new();
    match data {
        Data::Scalar { time_ms, value } => {
            write_sample(&mut json, time_ms, value);
            ("scalar", whole(json))
        }
        Data::String { time_ms, value } => {
            write_timed(&mut json, time_ms, |json| write_string(json, &value));
            ("string", whole(json))
        }
        Data::Vector { time_ms, samples } => (
            "vector",
            write_items(samples, move |json, one| {
                write_vector_item(json, time_ms, &one);
                None
            }),
        ),
        Data::Matrix(matrix) => ("matrix", write_items(matrix, write_series)),
    }
}

/// Returns a writer that serializes `items` as a JSON array, one item per call. If `write` returns a writer for the rest of
/// its item, the next calls go to that.
fn write_items<T: Send + 'static>(
    items: Vec<T>,
    write: impl Fn(&mut String, T) -> Option<WriteNext> + Send + 'static,
) -> WriteNext {
    let mut items = items.into_iter();
    let mut before = '[';
    let mut rest: Option<WriteNext> = None;
    Box::new(move |json| {
        if let Some(write_rest) = &mut rest {
            if !write_rest(json) {
                rest = None;
            }
        } else if let Some(item) = items.next() {
            json.push(std::mem::replace(&mut before, ','));
            rest = write(json, item);
        } else {
            json.push_str(if before == '[' { "[]" } else { "]" });
            return false;
        }
        true
    })
}

fn write_vector_item(json: &mut String, time_ms: i64, (labels, sample): &(Labels, Sample)) {
    json.push_str("{\"metric\":");
    write_labels(json, labels);
    match sample {
        Sample::Float(value) => {
            json.push_str(",\"value\":");
            write_sample(json, time_ms, *value);
        }
        Sample::Histogram(histogram) => {
            json.push_str(",\"histogram\":");
            write_histogram(json, time_ms, histogram);
        }
    }
    json.push('}');
}

/// Returns a writer for the histograms, if there are any. Their text can be far larger than they are, because steps share them.
fn write_series(json: &mut String, series: MatrixSeries) -> Option<WriteNext> {
    json.push_str("{\"metric\":");
    write_labels(json, &series.labels);
    if !series.samples.is_empty() {
        json.push_str(",\"values\":");
        write_list(json, series.samples.iter(), |json, (time_ms, value)| {
            write_sample(json, *time_ms, *value);
        });
    }
    if series.histograms.is_empty() {
        json.push('}');
        return None;
    }
    json.push_str(",\"histograms\":");
    let mut write_histograms = write_items(series.histograms, |json, (time_ms, histogram)| {
        write_histogram(json, time_ms, &histogram);
        None
    });
    Some(Box::new(move |json| {
        let is_more = write_histograms(json);
        json.extend((!is_more).then_some('}'));
        is_more
    }))
}

/// Serializes the `data` field of an exemplar query response.
pub(super) fn exemplar_data(all: &[ExemplarSeries]) -> String {
    let mut json = String::new();
    write_list(&mut json, all.iter(), |json, series| {
        json.push_str("{\"seriesLabels\":");
        write_labels(json, &series.labels);
        json.push_str(",\"exemplars\":");
        write_list(json, series.exemplars.iter(), |json, exemplar| {
            json.push_str("{\"labels\":");
            write_labels(json, &exemplar.labels);
            json.push_str(",\"value\":");
            write_number(json, exemplar.value);
            json.push_str(",\"timestamp\":");
            write_time(json, exemplar.time_ms);
            json.push('}');
        });
        json.push('}');
    });
    json
}

/// Serializes label sets as a JSON array.
pub(super) fn series_data<'a>(series: impl Iterator<Item = &'a Labels>) -> String {
    let mut json = String::new();
    write_list(&mut json, series, write_labels);
    json
}

/// Serializes strings as a JSON array.
pub(super) fn strings_data<'a>(strings: impl Iterator<Item = &'a String>) -> String {
    let mut json = String::new();
    write_list(&mut json, strings, |json, text| write_string(json, text));
    json
}

fn write_list<T>(json: &mut String, items: impl Iterator<Item = T>, mut write: impl FnMut(&mut String, T)) {
    json.push('[');
    for (index, item) in items.enumerate() {
        cancellation_point();
        if index > 0 {
            json.push(',');
        }
        write(json, item);
    }
    json.push(']');
}

fn write_labels(json: &mut String, labels: &Labels) {
    json.push('{');
    for (index, (name, value)) in labels.iter().enumerate() {
        if index > 0 {
            json.push(',');
        }
        write_string(json, name);
        json.push(':');
        write_string(json, value);
    }
    json.push('}');
}

fn write_sample(json: &mut String, time_ms: i64, value: f64) {
    write_timed(json, time_ms, |json| write_number(json, value));
}

/// Writes `[time, value]`.
fn write_timed(json: &mut String, time_ms: i64, write_value: impl FnOnce(&mut String)) {
    json.push('[');
    write_time(json, time_ms);
    json.push(',');
    write_value(json);
    json.push(']');
}

/// Writes a sample value, which is a string in this API.
fn write_number(json: &mut String, value: f64) {
    json.push('"');
    push_sample(json, value);
    json.push('"');
}

/// Writes a native histogram sample as
/// `[time, {count, sum, buckets: [[boundaries, lower, upper, count], ...]}]`. `boundaries` is 0 for
/// left-open, 1 for right-open, 2 for open and 3 for closed buckets.
fn write_histogram(json: &mut String, time_ms: i64, histogram: &NativeHistogram) {
    json.push('[');
    write_time(json, time_ms);
    json.push_str(",{\"count\":");
    write_number(json, histogram.count);
    json.push_str(",\"sum\":");
    write_number(json, histogram.sum);
    let buckets = histogram.buckets();
    if !buckets.is_empty() {
        json.push_str(",\"buckets\":");
        write_list(json, buckets.iter(), |json, bucket| {
            json.push_str(match (bucket.lower_inclusive, bucket.upper_inclusive) {
                (false, true) => "[0",
                (true, false) => "[1",
                (false, false) => "[2",
                (true, true) => "[3",
            });
            for value in [bucket.lower, bucket.upper, bucket.count] {
                json.push(',');
                write_number(json, value);
            }
            json.push(']');
        });
    }
    json.push_str("}]");
}

/// Writes a timestamp in seconds, with three decimals unless it is a whole second.
fn write_time(json: &mut String, time_ms: i64) {
    if time_ms < 0 {
        json.push('-');
    }
    let seconds = time_ms.unsigned_abs() / 1000;
    let ms = time_ms.unsigned_abs() % 1000;
    json.push_str(itoa::Buffer::new().format(seconds));
    if ms != 0 {
        write!(json, ".{ms:03}").expect("writing to a String cannot fail");
    }
}

fn write_string(json: &mut String, text: &str) {
    let plain = |byte: u8| byte >= 0x20 && byte != b'"' && byte != b'\\';
    if text.bytes().all(plain) {
        json.push('"');
        json.push_str(text);
        json.push('"');
    } else {
        json.push_str(&serde_json::Value::from(text).to_string());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn the_histograms_of_one_series_are_streamed() {
        let shared = Arc::new(NativeHistogram::default());
        let histograms = Vec::from_iter((0..50_000).map(|step| (step, shared.clone())));
        let series = MatrixSeries { labels: Labels::default(), samples: Vec::new(), histograms };
        let (warnings, infos) = Default::default();
        let data = Data::Matrix(vec![series; 2]);
        let output = QueryOutput { data, warnings, infos, is_range_dependent: false, samples_read: 0 };
        let Success(mut body, rest) = Success::of_query(output, None, ());
        assert!(body.len() < 2 * CHUNK_BYTES);

        let mut rest = rest.unwrap();
        while rest(&mut body) {}
        let body: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(body["data"]["result"][1]["histograms"].as_array().unwrap().len(), 50_000);
    }
}
