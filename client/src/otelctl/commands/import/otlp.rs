//! Converts an object of OTLP/JSON to a request. The server validates the items.

use std::fmt;

use oteld_client::import::ImportRequest;
use oteld_types::Signal;
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::error::LineError;
use super::report::Items;

/// The objects between an export request and its items.
#[derive(Clone, Copy)]
enum Level {
    Export,
    Resource(Signal),
    Scope(Signal),
    Metric,
    MetricData,
}

/// What a key of such an object holds.
enum Member {
    Objects(Level),
    Items,
    Description,
    Unknown,
}

impl Level {
    fn member(self, key: &str) -> Member {
        use Signal::{Logs, Metrics, Traces};
        match (self, key) {
            (Level::Export, "resourceMetrics" | "resource_metrics") => {
                Member::Objects(Level::Resource(Metrics))
            }
            (Level::Export, "resourceLogs" | "resource_logs") => Member::Objects(Level::Resource(Logs)),
            (Level::Export, "resourceSpans" | "resource_spans") => Member::Objects(Level::Resource(Traces)),
            (Level::Resource(signal @ Metrics), "scopeMetrics" | "scope_metrics")
            | (Level::Resource(signal @ Logs), "scopeLogs" | "scope_logs")
            | (Level::Resource(signal @ Traces), "scopeSpans" | "scope_spans") => {
                Member::Objects(Level::Scope(signal))
            }
            (Level::Scope(Metrics), "metrics") => Member::Objects(Level::Metric),
            (
                Level::Metric,
                "gauge" | "sum" | "histogram" | "exponentialHistogram" | "exponential_histogram" | "summary",
            ) => Member::Objects(Level::MetricData),
            (Level::Scope(Logs), "logRecords" | "log_records")
            | (Level::Scope(Traces), "spans")
            | (Level::MetricData, "dataPoints" | "data_points") => Member::Items,
            (Level::Resource(_), "resource") | (Level::Scope(_), "scope") | (Level::Metric, "metadata") => {
                Member::Description
            }
            _ => Member::Unknown,
        }
    }
}

/// The content of an export request.
#[derive(Default)]
struct Export<'a> {
    signals: Vec<Signal>,
    /// The JSON of the points, log records or spans, as slices of the line.
    items: Vec<&'a RawValue>,
    /// An unknown key with objects, in an object that has no items. The server would ignore it, and report success.
    ignored_key: Option<String>,
}

/// Adds an object of a level, or an array of them, to an [`Export`].
struct Walk<'a, 'e>(Level, &'e mut Export<'a>);

impl<'a> DeserializeSeed<'a> for Walk<'a, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'a>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'a> Visitor<'a> for Walk<'a, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of an export request")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut objects: S) -> Result<(), S::Error> {
        let Walk(level, export) = self;
        if let Level::Resource(signal) = level {
            export.signals.push(signal);
        }
        while objects.next_element_seed(Walk(level, &mut *export))?.is_some() {}
        Ok(())
    }

    fn visit_map<M: MapAccess<'a>>(self, mut members: M) -> Result<(), M::Error> {
        let Walk(level, export) = self;
        let items_before = export.items.len();
        let mut unknown_key = None;
        while let Some(key) = members.next_key::<String>()? {
            match level.member(&key) {
                Member::Objects(level) => members.next_value_seed(Walk(level, &mut *export))?,
                Member::Items => {
                    export.items.extend(members.next_value::<Option<Vec<&RawValue>>>()?.unwrap_or_default())
                }
                Member::Description => _ = members.next_value::<&RawValue>()?,
                Member::Unknown => {
                    let value = members.next_value::<&RawValue>()?.get();
                    if value.strip_prefix(['[', '{']).is_some_and(|inner| inner.contains('{')) {
                        unknown_key = Some(key);
                    }
                }
            }
        }
        if export.items.len() == items_before && export.ignored_key.is_none() {
            export.ignored_key = unknown_key;
        }
        Ok(())
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ItemTimes {
    #[serde(alias = "timeUnixNano")]
    time_unix_nano: Value,
    #[serde(alias = "observedTimeUnixNano")]
    observed_time_unix_nano: Value,
    #[serde(alias = "startTimeUnixNano")]
    start_time_unix_nano: Value,
}

impl ItemTimes {
    /// Returns the time by which the server stores an item; `None` if it has none, and 0 if it is malformed.
    fn of(item: &str, signal: Signal) -> Option<u64> {
        let Ok(times) = serde_json::from_str::<ItemTimes>(item) else { return Some(0) };
        let read = |time: &Value| {
            let is_unset = time.is_null() || time.as_f64() == Some(0.0) || time == "0";
            let number = time.as_u64().or(time.as_f64().map(|time| time as u64));
            (!is_unset).then(|| number.or_else(|| time.as_str()?.parse().ok()).unwrap_or(0))
        };
        match signal {
            _ if !item.starts_with('{') => Some(0),
            Signal::Metrics => read(&times.time_unix_nano),
            Signal::Logs => read(&times.time_unix_nano).or_else(|| read(&times.observed_time_unix_nano)),
            Signal::Traces => read(&times.start_time_unix_nano),
        }
    }
}

/// Returns whether a line starts like an export request, even a truncated or pretty-printed one.
pub(super) fn is_otlp(line: &str) -> bool {
    let key = line
        .trim_start_matches(['{', ' ', '\t'])
        .strip_prefix("\"resource")
        .and_then(|rest| rest.split('"').next());
    matches!(key, Some("Metrics" | "Logs" | "Spans" | "_metrics" | "_logs" | "_spans"))
}

/// Builds a request, and describes its items; `None` if it has none. `place` is a hash that tells it from equal requests
/// elsewhere. Log records without a timestamp get `time_unix_nano`.
pub(super) fn request(
    place: u64,
    line: Vec<u8>,
    time_unix_nano: Option<u64>,
) -> Result<Option<(ImportRequest, Items)>, LineError> {
    let mut export = Export::default();
    let mut json = serde_json::Deserializer::from_slice(&line);
    (&mut json).deserialize_map(Walk(Level::Export, &mut export)).and_then(|()| json.end()).map_err(
        |error| LineError::InvalidJson {
            cause: error.to_string().replace(" at line 1 column", " at column"),
        },
    )?;
    let signal = match (export.ignored_key, &export.signals[..]) {
        // OTLP before 0.15.
        (Some(key), _) if key.starts_with("instrumentation") => return Err(LineError::ObsoleteFields),
        (Some(key), _) => return Err(LineError::UnknownKey { key }),
        (None, [signal]) => *signal,
        // An empty request of any signal.
        (None, []) if line.trim_ascii() == b"{}" => return Ok(None),
        _ => return Err(LineError::NotOneSignal),
    };
    if export.items.is_empty() {
        return Ok(None);
    }

    let mut items = Items::default();
    let mut untimed = Vec::new();
    for item in export.items.iter().map(|item| item.get()) {
        let mut time = ItemTimes::of(item, signal);
        if time.is_none() && signal == Signal::Logs {
            time = Some(time_unix_nano.ok_or(LineError::UntimedRecord)?);
            untimed.push(item);
        }
        items.add(signal, 1, time.filter(|time| *time > 0));
    }
    let body = match time_unix_nano.filter(|_| !untimed.is_empty()) {
        Some(time) => with_timestamps(&line, &untimed, time),
        None => line,
    };
    let idempotency_key = format!("import-{:032x}", xxh3_128_with_seed(&body, place));
    Ok(Some((ImportRequest { signal, idempotency_key, body: body.into() }, items)))
}

/// Adds an observed time to `records`, and preserves all other bytes. The server would use the arrival time, which differs
/// in a later run.
fn with_timestamps(line: &[u8], records: &[&str], time_unix_nano: u64) -> Vec<u8> {
    let mut body = Vec::with_capacity(line.len());
    let mut copied = 0;
    for record in records {
        // The record is a slice of the line. Of duplicate keys, the server uses the last.
        let closing_brace = record.as_ptr().addr() - line.as_ptr().addr() + record.len() - 1;
        let comma = if record.contains(':') { "," } else { "" };
        body.extend(&line[copied..closing_brace]);
        body.extend(format!(r#"{comma}"observedTimeUnixNano":"{time_unix_nano}""#).bytes());
        copied = closing_brace;
    }
    body.extend(&line[copied..]);
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATHS: [&[&str]; 3] = [
        &["resourceLogs", "scopeLogs", "logRecords"],
        &["resourceSpans", "scope_spans", "spans"],
        &["resourceMetrics", "scopeMetrics", "metrics", "sum", "dataPoints"],
    ];

    fn items(path: &[&str], items: &str) -> Result<Option<String>, LineError> {
        let line = path.iter().rev().fold(items.to_owned(), |inner, key| match *key {
            "sum" => format!(r#"{{"{key}":{inner}}}"#),
            _ => format!(r#"{{"{key}":[{inner}],"future":{{"a":1}}}}"#),
        });
        Ok(request(1, line.into(), None)?.map(|(_, items)| items.to_string()))
    }

    #[test]
    fn items_that_the_server_would_ignore_are_rejected() {
        for path in PATHS {
            for level in 0..path.len() {
                for (key, cause) in
                    [("logs", "unknown key \"logs\""), ("instrumentationLibraryLogs", "obsolete")]
                {
                    let path = [&path[..level], &[key], &path[level + 1..]].concat();
                    assert!(items(&path, "{}").unwrap_err().to_string().contains(cause), "{path:?}");
                }
            }
            assert_eq!(items(path, ""), Ok(None));
        }
        let partly_known = r#"{"logRecords":[{"timeUnixNano":1}]},{"logs":[{}]}"#;
        assert!(items(&PATHS[0][..2], partly_known).is_err());
    }

    #[test]
    fn items_are_counted_with_their_time_range() {
        let two = r#"{"timeUnixNano":"4000000000","startTimeUnixNano":1e9},
                     {"time_unix_nano":3000000000,"startTimeUnixNano":"2000000000"}"#;
        for (path, (noun, first, last)) in
            PATHS.iter().zip([("log records", 3, 4), ("spans", 1, 2), ("points", 3, 4)])
        {
            let expected =
                format!("2 {noun} from 1970-01-01T00:00:0{first}.000Z to 1970-01-01T00:00:0{last}.000Z");
            assert_eq!(items(path, two), Ok(Some(expected)));
        }
    }
}
