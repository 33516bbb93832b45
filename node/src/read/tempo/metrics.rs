//! TraceQL metrics endpoints: `metrics/query_range` and `metrics/query`.
//!
//! Source: Tempo's documentation of TraceQL metrics, `tempopb.QueryRangeResponse` and `QueryInstantResponse`.

use std::ops::Range;

use oteld_query::duration::parse_duration;
use oteld_query::traceql::ast::MetricsQuery;
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::series::{Series, series};
use oteld_query::traceql::{self, MetricsReply};
use oteld_query::{Limits, QueryError};
use oteld_store::model::AnyValue;
use serde::{Serialize, Serializer};

use super::search::{SearchMetrics, attributes, search_metrics};
use crate::read::traces::{MergedResult, Params};

const SECOND: u64 = 1_000_000_000;

/// Default lookback of a query without `start` or `since`.
const LOOKBACK_NANOS: u64 = 3600 * SECOND;

/// Approximate number of steps in a range query without a `step` parameter.
const STEPS: u64 = 120;

/// A parsed TraceQL metrics query and its evaluation intervals.
pub(super) struct MetricsParams {
    pub(super) query: MetricsQuery,
    pub(super) intervals: Intervals,
    is_range: bool,
}

/// Parses the parameters of an instant or range metrics query. `now` is in Unix nanoseconds.
pub(super) fn parse_params(
    params: &Params,
    limits: &Limits,
    is_range: bool,
    now: u64,
) -> Result<MetricsParams, QueryError> {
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
    Ok(MetricsParams { query, intervals, is_range })
}

/// Parses the time range into Unix nanoseconds. `end` defaults to now, and `start` to `since` before the end.
fn time(params: &Params, now: u64) -> Result<Range<u64>, QueryError> {
    let end = params.read("end", unix_time)?.unwrap_or(now);
    let since = params.read("since", seconds_or_duration)?.unwrap_or(LOOKBACK_NANOS);
    let start = params.read("start", unix_time)?.unwrap_or(end.saturating_sub(since));
    if start >= end {
        return Err(QueryError::bad(format!("start has to be before end: {start} is not before {end}")));
    }
    Ok(start..end)
}

/// Parses a Unix timestamp in (fractional) seconds or nanoseconds into nanoseconds. Grafana sends both units.
fn unix_time(text: &str) -> Result<u64, QueryError> {
    let bad = || QueryError::bad("expected a Unix timestamp");
    if let Ok(number) = text.parse::<u64>() {
        // As seconds, 10^12 would be the year 33658.
        return Ok(if number < 1_000_000_000_000 { number.saturating_mul(SECOND) } else { number });
    }
    let seconds: f64 = text.parse().map_err(|_| bad())?;
    if seconds.is_finite() && seconds >= 0.0 { Ok((seconds * SECOND as f64) as u64) } else { Err(bad()) }
}

/// Parses a positive duration (`60s`) or number of seconds (`60`) into nanoseconds.
fn seconds_or_duration(text: &str) -> Result<u64, QueryError> {
    let nanos = match text.parse::<f64>() {
        Ok(seconds) => seconds * SECOND as f64,
        Err(_) => parse_duration(text)? as f64,
    };
    if nanos >= 1.0 { Ok(nanos as u64) } else { Err(QueryError::bad("must be positive")) }
}

/// Builds the response to a TraceQL metrics query from the merged replies.
pub(super) fn response(
    question: &MetricsParams,
    found: &MergedResult<MetricsReply>,
    limits: &Limits,
) -> Result<Response, QueryError> {
    let all = series(&question.query, &found.value, question.intervals, limits, &found.budget)?;
    let one = |one: Series| {
        let labels = Labels(one.labels);
        match question.is_range {
            true => {
                SeriesBody::Range { labels, samples: one.samples.into_iter().map(Sample::from).collect() }
            }
            false => SeriesBody::Instant { labels, value: one.samples.into_values().next() },
        }
    };
    let series = all.into_iter().map(one).collect();
    let metrics = search_metrics(found.value.inspected_traces, found.bytes_scanned, &found.incomplete);
    Ok(Response { series, metrics })
}

/// JSON form of Tempo's `QueryRangeResponse` or `QueryInstantResponse` message.
#[derive(Serialize)]
pub(super) struct Response {
    series: Vec<SeriesBody>,
    metrics: SearchMetrics,
}

/// JSON form of Tempo's `TimeSeries` or `InstantSeries` message.
#[derive(Serialize)]
#[serde(untagged)]
enum SeriesBody {
    Range { labels: Labels, samples: Vec<Sample> },
    Instant { labels: Labels, value: Option<f64> },
}

/// Labels that are converted to JSON values only during serialization, because those are much larger.
struct Labels(Vec<(String, AnyValue)>);

impl Serialize for Labels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        attributes(&self.0).serialize(serializer)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Sample {
    #[serde(serialize_with = "as_string")]
    timestamp_ms: u64,
    value: f64,
}

impl From<(u64, f64)> for Sample {
    fn from((unix_nano, value): (u64, f64)) -> Self {
        Sample { timestamp_ms: unix_nano / 1_000_000, value }
    }
}

fn as_string<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(number)
}
