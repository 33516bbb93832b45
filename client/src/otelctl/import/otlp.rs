//! Converts a line of OTLP/JSON to a request. The server validates the items.

use oteld_client::import::ImportRequest;
use oteld_types::Signal;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_128;

#[derive(Deserialize)]
#[serde(expecting = "an export request")]
struct Export<'a> {
    #[serde(rename = "resourceMetrics", alias = "resource_metrics")]
    metrics: Option<Vec<ResourceItems<'a>>>,
    #[serde(rename = "resourceLogs", alias = "resource_logs", borrow)]
    logs: Option<Vec<ResourceItems<'a>>>,
    #[serde(rename = "resourceSpans", alias = "resource_spans")]
    spans: Option<Vec<ResourceItems<'a>>>,
}

impl Export<'_> {
    fn has_obsolete_items(&self) -> bool {
        let mut resources = [&self.metrics, &self.logs, &self.spans].into_iter().flatten().flatten();
        resources.any(|of| of.obsolete.as_ref().is_some_and(|items| !items.is_empty()))
    }
}

#[derive(Deserialize)]
struct ResourceItems<'a> {
    #[serde(alias = "scopeLogs", borrow)]
    scope_logs: Option<Vec<ScopeLogs<'a>>>,
    /// The items of OTLP before 0.15. The server would ignore them as an unknown field, and report success.
    #[serde(rename = "instrumentationLibraryLogs", alias = "instrumentation_library_logs")]
    #[serde(alias = "instrumentationLibraryMetrics", alias = "instrumentation_library_metrics")]
    #[serde(alias = "instrumentationLibrarySpans", alias = "instrumentation_library_spans")]
    obsolete: Option<Vec<IgnoredAny>>,
}

#[derive(Deserialize)]
struct ScopeLogs<'a> {
    #[serde(alias = "logRecords", borrow)]
    log_records: Option<Vec<&'a RawValue>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RecordTimes {
    #[serde(alias = "timeUnixNano")]
    time_unix_nano: Value,
    #[serde(alias = "observedTimeUnixNano")]
    observed_time_unix_nano: Value,
}

/// Returns whether a line starts like an export request, even a truncated or pretty-printed one.
pub(super) fn is_otlp(line: &str) -> bool {
    let key = line
        .trim_start_matches(['{', ' ', '\t'])
        .strip_prefix("\"resource")
        .and_then(|rest| rest.split('"').next());
    matches!(key, Some("Metrics" | "Logs" | "Spans" | "_metrics" | "_logs" | "_spans"))
}

/// Builds the request of the line with this `number`. Log records without a timestamp get `time_unix_nano`.
pub(super) fn request(
    number: u64,
    line: Vec<u8>,
    time_unix_nano: Option<u64>,
) -> Result<ImportRequest, String> {
    let export: Export<'_> = serde_json::from_slice(&line)
        .map_err(|error| format!("invalid OTLP/JSON: {error}").replace(" at line 1 column", " at column"))?;
    if export.has_obsolete_items() {
        return Err(
            "the line has obsolete OTLP fields; replace `instrumentationLibrary` with `scope` in its keys"
                .to_owned(),
        );
    }
    let (signal, body) = match (export.metrics, export.logs, export.spans) {
        (Some(_), None, None) => (Signal::Metrics, line),
        (None, Some(logs), None) => (Signal::Logs, with_timestamps(&line, &logs, time_unix_nano)?),
        (None, None, Some(_)) => (Signal::Traces, line),
        // An empty request of any signal.
        _ if line.trim_ascii() == b"{}" => (Signal::Logs, line),
        _ => return Err("expected exactly one of resourceMetrics, resourceLogs and resourceSpans".to_owned()),
    };
    let idempotency_key = format!("import-{number}-{:032x}", xxh3_128(&body));
    Ok(ImportRequest { signal, idempotency_key, record_offset: None, body: body.into() })
}

/// Adds an observed time to the records without a timestamp, and preserves all other bytes. The server would use the
/// arrival time, which differs in a later run.
fn with_timestamps(
    line: &[u8],
    logs: &[ResourceItems<'_>],
    time_unix_nano: Option<u64>,
) -> Result<Vec<u8>, String> {
    let scopes = logs.iter().flat_map(|of| of.scope_logs.iter().flatten());
    let records = scopes.flat_map(|of| of.log_records.iter().flatten()).map(|record| record.get());
    let mut body = Vec::with_capacity(line.len());
    let mut copied = 0;
    for record in records.filter(|record| lacks_timestamp(record)) {
        let time = time_unix_nano.ok_or("a log record has no timestamp; pass --time")?;
        // The record is a slice of the line. Of duplicate keys, the server uses the last.
        let closing_brace = record.as_ptr().addr() - line.as_ptr().addr() + record.len() - 1;
        let comma = if record.contains(':') { "," } else { "" };
        body.extend(&line[copied..closing_brace]);
        body.extend(format!(r#"{comma}"observedTimeUnixNano":"{time}""#).bytes());
        copied = closing_brace;
    }
    body.extend(&line[copied..]);
    Ok(body)
}

fn lacks_timestamp(record: &str) -> bool {
    let is_unset = |time: &Value| time.is_null() || time.as_f64() == Some(0.0) || time == "0";
    let are_unset = |of: RecordTimes| is_unset(&of.time_unix_nano) && is_unset(&of.observed_time_unix_nano);
    record.starts_with('{') && serde_json::from_str(record).is_ok_and(are_unset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_that_the_server_would_ignore_are_rejected() {
        for signal in ["Logs", "Metrics", "Spans"] {
            let convert = |key| {
                request(1, format!(r#"{{"resource{signal}":[{{"{key}{signal}":[{{}}]}}]}}"#).into(), None)
            };
            assert!(convert("scope").is_ok());
            assert!(convert("instrumentationLibrary").unwrap_err().contains("obsolete"));
        }
    }
}
