//! Renders query responses as text tables. Unrecognized responses are printed as JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use crate::output::completeness::Limit;
use crate::output::table::table;
use crate::time;

/// The `data` field of a Prometheus or Loki query response.
#[derive(Deserialize)]
#[serde(tag = "resultType", content = "result", rename_all = "lowercase")]
enum Data {
    Vector(Vec<Sample>),
    Matrix(Vec<Series>),
    Scalar((Value, String)),
    String((Value, String)),
    Streams(Vec<Stream>),
}

#[derive(Deserialize)]
struct Sample {
    metric: BTreeMap<String, String>,
    value: Option<(Value, String)>,
    histogram: Option<(Value, Value)>,
}

#[derive(Deserialize)]
struct Series {
    metric: BTreeMap<String, String>,
    #[serde(default)]
    values: Vec<(Value, String)>,
    #[serde(default)]
    histograms: Vec<(Value, Value)>,
}

#[derive(Deserialize)]
struct Stream {
    stream: BTreeMap<String, String>,
    /// Log entries, each an array of a nanosecond timestamp string, the line and optional structured
    /// metadata.
    values: Vec<Vec<Value>>,
}

/// Response of Tempo's search API.
#[derive(Deserialize)]
struct Search {
    traces: Vec<Trace>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Trace {
    #[serde(rename = "traceID")]
    trace_id: String,
    #[serde(default)]
    root_service_name: String,
    #[serde(default)]
    root_trace_name: String,
    /// Start time as a number or string: protobuf JSON encodes 64-bit integers as strings.
    #[serde(default)]
    start_time_unix_nano: Value,
    #[serde(default)]
    duration_ms: u64,
    #[serde(default)]
    span_sets: Vec<SpanSet>,
}

#[derive(Deserialize)]
struct SpanSet {
    #[serde(default)]
    spans: Vec<MatchingSpan>,
}

#[derive(Deserialize)]
struct MatchingSpan {
    /// The fields that the query names.
    #[serde(default)]
    attributes: Vec<SpanLabel>,
}

impl Trace {
    /// Returns the distinct fields of the listed spans as `key=value`.
    fn fields(&self) -> String {
        let spans = self.span_sets.iter().flat_map(|set| &set.spans);
        let pairs =
            spans.flat_map(|span| &span.attributes).map(|field| format!("{}={}", field.key, field.text()));
        Vec::from_iter(BTreeSet::from_iter(pairs)).join(" ")
    }
}

/// Response to a TraceQL metrics query.
#[derive(Deserialize)]
struct SpanMetrics {
    series: Vec<SpanSeries>,
}

#[derive(Deserialize)]
struct SpanSeries {
    labels: Vec<SpanLabel>,
    #[serde(default)]
    samples: Vec<SpanSample>,
    value: Option<f64>,
}

#[derive(Deserialize)]
struct SpanLabel {
    key: String,
    /// An `AnyValue`: an object whose only member has the value.
    value: BTreeMap<String, Value>,
}

impl SpanLabel {
    fn text(&self) -> String {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        self.value.values().next().map(text).unwrap_or_default()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpanSample {
    timestamp_ms: String,
    value: f64,
}

pub(crate) fn render(answer: &Value) -> String {
    let data = answer.get("data").and_then(|data| {
        // Loki puts statistics beside the result, so only the two fields that are needed are read.
        let kind = data.get("resultType")?;
        let result = data.get("result")?;
        serde_json::from_value::<Data>(serde_json::json!({ "resultType": kind, "result": result })).ok()
    });
    if let Some(data) = data {
        return render_data(data);
    }
    if let Ok(search) = Search::deserialize(answer) {
        return render_search(&search);
    }
    if let Ok(metrics) = SpanMetrics::deserialize(answer) {
        return render_span_metrics(metrics);
    }
    serde_json::to_string_pretty(answer).expect("a JSON value is serializable")
}

/// Returns the response's `warnings` and `infos`, such as notices of partial or truncated results.
pub(crate) fn warnings(answer: &Value) -> Vec<String> {
    let lists = ["warnings", "infos"].iter().filter_map(|key| answer.get(key)?.as_array());
    lists.flatten().filter_map(|warning| warning.as_str().map(str::to_owned)).collect()
}

/// Removes the log line or trace that was requested beyond the limit, and adds a warning if there may be more.
pub(crate) fn apply_limit(answer: &mut Value, limit: Limit) {
    let warning = if let Some(Value::Array(traces)) = answer.get_mut("traces") {
        limit.apply(traces, "traces")
    } else if answer["data"]["resultType"] == "streams"
        && let Value::Array(streams) = &mut answer["data"]["result"]
    {
        limit_lines(streams, limit)
    } else {
        None
    };
    if let Some(warning) = warning {
        match &mut answer["warnings"] {
            Value::Array(warnings) => warnings.push(warning.into()),
            absent => *absent = vec![warning].into(),
        }
    }
}

/// The lines of each stream are sorted newest first, so the extra line is the last of its stream.
fn limit_lines(streams: &mut Vec<Value>, limit: Limit) -> Option<String> {
    let lines = |stream: &Value| stream["values"].as_array().map_or(0, Vec::len);
    let count = streams.iter().map(lines).sum();
    if count > limit.shown {
        let last_time = |lines: &&mut Vec<Value>| lines.last()?[0].as_str()?.parse::<u64>().ok();
        let values = streams.iter_mut().filter_map(|stream| stream.get_mut("values")?.as_array_mut());
        values.min_by_key(last_time).and_then(Vec::pop);
        streams.retain(|stream| lines(stream) > 0);
    }
    limit.warning(count, "log lines")
}

fn render_data(data: Data) -> String {
    let mut rows;
    match data {
        Data::Vector(samples) if samples.is_empty() => return "no series".to_owned(),
        Data::Matrix(series) if series.is_empty() => return "no series".to_owned(),
        Data::Streams(streams) if streams.is_empty() => return "no log lines".to_owned(),
        Data::Scalar((_, value)) | Data::String((_, value)) => return value,
        Data::Vector(samples) => {
            rows = table(&["SERIES", "VALUE"], &[1]);
            for sample in samples {
                let histogram = sample.histogram.map(|(_, histogram)| histogram.to_string());
                let value = sample.value.map(|(_, value)| value).or(histogram).unwrap_or_default();
                rows.add_row([labels(&sample.metric), value]);
            }
        }
        Data::Matrix(series) => {
            rows = table(&["SERIES", "TIME", "VALUE"], &[2]);
            for series in series {
                let histograms = series.histograms.iter().map(|(at, value)| (at, value.to_string()));
                let values = series.values.iter().map(|(at, value)| (at, value.clone())).chain(histograms);
                for (index, (at, value)) in values.enumerate() {
                    let name = if index == 0 { labels(&series.metric) } else { String::new() };
                    rows.add_row([name, seconds(at), value]);
                }
            }
        }
        Data::Streams(streams) => return render_streams(streams),
    }
    rows.to_string()
}

/// Renders the records of all streams, one per line, sorted by time.
fn render_streams(streams: Vec<Stream>) -> String {
    let mut lines: Vec<(u64, String, String)> = Vec::new();
    for stream in &streams {
        let labels = labels(&stream.stream);
        for value in &stream.values {
            let at = value.first().and_then(Value::as_str).and_then(|at| at.parse().ok()).unwrap_or(0);
            let line = value.get(1).and_then(Value::as_str).unwrap_or_default();
            lines.push((at, labels.clone(), line.trim_end().to_owned()));
        }
    }
    lines.sort();
    let lines = lines.into_iter().map(|(at, labels, line)| format!("{}  {labels}  {line}", time::format(at)));
    lines.collect::<Vec<_>>().join("\n")
}

fn render_search(search: &Search) -> String {
    if search.traces.is_empty() {
        return "no traces".to_owned();
    }
    let has_fields = search.traces.iter().any(|trace| !trace.fields().is_empty());
    let columns = if has_fields { 6 } else { 5 };
    let mut rows = table(&["TRACE", "START", "DURATION", "SERVICE", "NAME", "FIELDS"][..columns], &[2]);
    for trace in &search.traces {
        let start = match &trace.start_time_unix_nano {
            Value::String(text) => text.parse().unwrap_or(0),
            value => value.as_u64().unwrap_or(0),
        };
        rows.add_row(
            [
                trace.trace_id.clone(),
                time::format(start),
                format!("{} ms", trace.duration_ms),
                trace.root_service_name.clone(),
                trace.root_trace_name.clone(),
                trace.fields(),
            ]
            .into_iter()
            .take(columns),
        );
    }
    rows.to_string()
}

fn render_span_metrics(metrics: SpanMetrics) -> String {
    if metrics.series.is_empty() {
        return "no series".to_owned();
    }
    let is_instant = metrics.series.iter().all(|series| series.samples.is_empty());
    let mut rows = if is_instant {
        table(&["SERIES", "VALUE"], &[1])
    } else {
        table(&["SERIES", "TIME", "VALUE"], &[2])
    };
    for SpanSeries { labels: pairs, samples, value } in metrics.series {
        let mut name = labels(&pairs.iter().map(|label| (label.key.clone(), label.text())).collect());
        if let Some(value) = value {
            rows.add_row([name.clone(), value.to_string()]);
        }
        for SpanSample { timestamp_ms, value } in samples {
            let at = time::format(timestamp_ms.parse().unwrap_or(0) * 1_000_000);
            rows.add_row([std::mem::take(&mut name), at, value.to_string()]);
        }
    }
    rows.to_string()
}

/// Formats labels in Prometheus notation: `name{label="value"}`.
fn labels(labels: &BTreeMap<String, String>) -> String {
    let name = labels.get("__name__").cloned().unwrap_or_default();
    let rest =
        labels.iter().filter(|(key, _)| *key != "__name__").map(|(key, value)| format!("{key}={value:?}"));
    let rest = rest.collect::<Vec<_>>().join(", ");
    if rest.is_empty() && !name.is_empty() { name } else { format!("{name}{{{rest}}}") }
}

fn seconds(at: &Value) -> String {
    let at = at.as_f64().unwrap_or(0.0);
    time::format((at * 1e3).round() as u64 * 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn streams_are_interleaved_by_time() {
        let answer = json!({ "status": "success", "data": { "resultType": "streams", "stats": {}, "result": [
            { "stream": { "service_name": "b" }, "values": [["1700000000002000000", "second\n"]] },
            { "stream": { "service_name": "a" }, "values": [["1700000000001000000", "first", {}]] },
        ] } });
        assert_eq!(
            render(&answer),
            "2023-11-14T22:13:20.001Z  {service_name=\"a\"}  first\n\
             2023-11-14T22:13:20.002Z  {service_name=\"b\"}  second"
        );
    }

    #[test]
    fn empty_vector_is_reported() {
        let answer = json!({ "status": "success", "data": { "resultType": "vector", "result": [] } });
        assert_eq!(render(&answer), "no series");
    }

    #[test]
    fn span_metrics_are_shown_as_series() {
        let labels = json!([{ "key": "resource.service.name", "value": { "stringValue": "shop" } }]);
        let range = json!({ "metrics": {}, "series": [
            { "labels": labels, "samples": [{ "timestampMs": "1700000000000", "value": 0.5 }] },
        ] });
        let shown = render(&range);
        for part in ["{resource.service.name=\"shop\"}", "2023-11-14T22:13:20.000Z", "0.5"] {
            assert!(shown.contains(part), "{shown}");
        }
        let instant = json!({ "metrics": {}, "series": [{ "labels": labels, "value": 12.0 }] });
        assert!(render(&instant).contains("12"));
        assert_eq!(render(&json!({ "series": [] })), "no series");
    }

    #[test]
    fn unknown_result_type_is_printed_verbatim() {
        assert!(render(&json!({ "something": "else" })).contains("\"something\": \"else\""));
    }

    #[test]
    fn partial_results_are_reported() {
        assert_eq!(warnings(&json!({ "warnings": ["partial: 1 of 3 nodes"] })), ["partial: 1 of 3 nodes"]);
    }
}
