//! Series of numbers out of spans: `metrics/query_range` and `metrics/query`.
//!
//! Source: Tempo's documentation of TraceQL metrics, `tempopb.QueryRangeResponse` and `QueryInstantResponse`.

use std::ops::Range;

use oteld_query::duration::parse_duration;
use oteld_query::traceql::ast::MetricsQuery;
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::series::{Series, series};
use oteld_query::traceql::{self, MetricsReply};
use oteld_query::{Limits, QueryError};
use serde::Serialize;
use serde_json::Value as Json;

use super::search::{SearchMetrics, attributes, search_metrics};
use crate::read::traces::{Found, Params};

const SECOND: u64 = 1_000_000_000;

/// Time that is looked back when no start is given.
const LOOKBACK_NANOS: u64 = 3600 * SECOND;

/// Steps of a range whose request gives none, roughly.
const STEPS: u64 = 120;

/// A query with the times that it is about.
pub(super) struct Question {
    pub(super) query: MetricsQuery,
    pub(super) intervals: Intervals,
    is_range: bool,
}

/// Reads the parameters of either request; `now` in nanoseconds since the Unix epoch.
pub(super) fn question(
    params: &Params,
    limits: &Limits,
    is_range: bool,
    now: u64,
) -> Result<Question, QueryError> {
    let Some(text) = params.get("q").or_else(|| params.get("query")) else {
        return Err(QueryError::bad("parameter q is required"));
    };
    let query = traceql::parse_metrics(text, limits.query_length_max)?;
    let time = time(params, now)?;
    let intervals = if is_range {
        let steps = (time.end - time.start) / STEPS / SECOND * SECOND;
        let step = params.read("step", seconds_or_duration)?.unwrap_or(steps.max(SECOND));
        Intervals::aligned(time, step, limits.steps_max)?
    } else {
        Intervals::one(time)
    };
    Ok(Question { query, intervals, is_range })
}

/// `start` and `end`, else the time `since` before the end, which is now.
fn time(params: &Params, now: u64) -> Result<Range<u64>, QueryError> {
    let end = params.read("end", unix_time)?.unwrap_or(now);
    let since = params.read("since", seconds_or_duration)?.unwrap_or(LOOKBACK_NANOS);
    let start = params.read("start", unix_time)?.unwrap_or(end.saturating_sub(since));
    if start >= end {
        return Err(QueryError::bad(format!("start has to be before end: {start} is not before {end}")));
    }
    Ok(start..end)
}

/// Nanoseconds since the Unix epoch of a time in seconds, with or without a fraction, or in nanoseconds already: Grafana
/// sends both.
fn unix_time(text: &str) -> Result<u64, QueryError> {
    let bad = || QueryError::bad("it is no Unix time");
    if let Ok(number) = text.parse::<u64>() {
        // Seconds have so many digits in the year 33658 only.
        return Ok(if number < 1_000_000_000_000 { number.saturating_mul(SECOND) } else { number });
    }
    let seconds: f64 = text.parse().map_err(|_| bad())?;
    if seconds.is_finite() && seconds >= 0.0 { Ok((seconds * SECOND as f64) as u64) } else { Err(bad()) }
}

/// Nanoseconds of `60s`, or of `60`, which is in seconds.
fn seconds_or_duration(text: &str) -> Result<u64, QueryError> {
    let nanos = match text.parse::<f64>() {
        Ok(seconds) => seconds * SECOND as f64,
        Err(_) => parse_duration(text)? as f64,
    };
    if nanos >= 1.0 { Ok(nanos as u64) } else { Err(QueryError::bad("it has to be positive")) }
}

/// The reply to a question.
pub(super) fn response(
    question: &Question,
    found: &Found<MetricsReply>,
    limits: &Limits,
) -> Result<Response, QueryError> {
    let all = series(&question.query, &found.value, question.intervals, limits)?;
    let one = |one: Series| {
        let labels = attributes(&one.labels);
        match question.is_range {
            true => Shown::Range { labels, samples: one.samples.into_iter().map(Sample::from).collect() },
            false => Shown::Instant { labels, value: one.samples.into_values().next() },
        }
    };
    let series = all.into_iter().map(one).collect();
    let metrics = search_metrics(found.value.inspected_traces, found.bytes_scanned, &found.incomplete);
    Ok(Response { series, metrics })
}

/// `tempopb.QueryRangeResponse` or `QueryInstantResponse`.
#[derive(Serialize)]
pub(super) struct Response {
    series: Vec<Shown>,
    metrics: SearchMetrics,
}

/// `tempopb.TimeSeries` or `InstantSeries`.
#[derive(Serialize)]
#[serde(untagged)]
enum Shown {
    Range { labels: Vec<Json>, samples: Vec<Sample> },
    Instant { labels: Vec<Json>, value: Option<f64> },
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Sample {
    timestamp_ms: String,
    value: f64,
}

impl From<(u64, f64)> for Sample {
    fn from((unix_nano, value): (u64, f64)) -> Self {
        Sample { timestamp_ms: (unix_nano / 1_000_000).to_string(), value }
    }
}
