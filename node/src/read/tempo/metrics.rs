//! TraceQL metrics endpoints: `metrics/query_range` and `metrics/query`.
//!
//! Source: Tempo's documentation of TraceQL metrics, `tempopb.QueryRangeResponse` and `QueryInstantResponse`.

use std::ops::Range;

use oteld_columnar::model::AnyValue;
use oteld_query::duration::parse_duration;
use oteld_query::traceql::metrics::{Exemplar, Intervals};
use oteld_query::traceql::series::Series;
use oteld_query::traceql::{self, Bounds, MetricsExecution, MetricsResult, ShardSample};
use oteld_query::{Limits, QueryError};
use serde::{Serialize, Serializer};

use super::search::{SearchMetrics, attributes, search_metrics};
use crate::read::leaf_client::QueryOutcome;
use crate::read::traces::{Params, rfc3339};

const SECOND: u64 = 1_000_000_000;

/// Default lookback of a query without `start` or `since`.
const LOOKBACK_NANOS: u64 = 3600 * SECOND;

/// Approximate number of steps in a range query without a `step` parameter.
const STEPS: u64 = 240;

/// Parses the parameters of an instant or range metrics query. `now` is in Unix nanoseconds.
pub(super) fn parse_params(
    params: &Params,
    limits: &Limits,
    is_range: bool,
    now: u64,
) -> Result<MetricsExecution, QueryError> {
    let Some(text) = params.get("q").or_else(|| params.get("query")) else {
        return Err(QueryError::bad("parameter q is required"));
    };
    let query = traceql::parse_metrics(text, limits.query_length_max)?;
    let time = time(params, now)?;
    let intervals = if is_range {
        let step = params.read("step", seconds_or_duration)?.unwrap_or(default_step(&time));
        Intervals::aligned(time, step, limits.steps_max)?
    } else {
        Intervals::one(time)
    };
    let exemplars_max = params.read("exemplars", str::parse::<usize>)?.filter(|_| is_range);
    Ok(MetricsExecution::new(query, intervals, exemplars_max.unwrap_or(0)))
}

/// Returns a round step in nanoseconds that gives about [`STEPS`] steps.
fn default_step(time: &Range<u64>) -> u64 {
    let seconds = (time.end - time.start) / STEPS / SECOND;
    let unit = [60, 5, 1].into_iter().find(|unit| *unit <= seconds);
    unit.map_or(1, |unit| seconds / unit * unit) * SECOND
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

/// Parses RFC 3339, or a Unix timestamp in seconds or nanoseconds, into nanoseconds. Fractional seconds are rounded to
/// microseconds, because an `f64` does not resolve the nanoseconds of a present time.
fn unix_time(text: &str) -> Result<u64, QueryError> {
    let bad = || QueryError::bad("expected a Unix timestamp or an RFC 3339 time");
    if let Ok(number) = text.parse::<u64>() {
        // As seconds, 10^12 would be the year 33658.
        return Ok(if number < 1_000_000_000_000 { number.saturating_mul(SECOND) } else { number });
    }
    let Ok(seconds) = text.parse::<f64>() else { return rfc3339(text).map_err(|_| bad()) };
    if !seconds.is_finite() || seconds < 0.0 {
        return Err(bad());
    }
    let micros = (seconds * 1e6).round() as u64;
    Ok(micros.saturating_mul(1000))
}

/// Parses a positive duration (`60s`) or number of seconds (`60`) into nanoseconds.
fn seconds_or_duration(text: &str) -> Result<u64, QueryError> {
    let nanos = match text.parse::<f64>() {
        Ok(seconds) => (seconds * SECOND as f64).round(),
        Err(_) => parse_duration(text)? as f64,
    };
    if nanos >= 1.0 { Ok(nanos as u64) } else { Err(QueryError::bad("must be positive")) }
}

/// Returns the text that marks an estimate.
pub(super) fn estimate_message(sample: ShardSample) -> String {
    format!(
        "estimate from {} of {} shards, which can lack rare series; the parameter bounds=true adds 95 % confidence intervals, \
         and the hint with(sample=false) gives the exact result",
        sample.sampled, sample.of
    )
}

/// Builds the response to a TraceQL metrics query. Bounds are optional, because Grafana rejects unknown fields.
pub(super) fn response(found: QueryOutcome<MetricsResult>, is_range: bool, with_bounds: bool) -> Response {
    let body = |Series { labels, samples, exemplars, bounds }| {
        let interval =
            |time: u64| bounds.get(&time).filter(|_| with_bounds).map(Interval::from).unwrap_or_default();
        if is_range {
            let sample = |(time, value)| Sample { interval: interval(time), ..Sample::from((time, value)) };
            SeriesBody::Range {
                labels: Labels(labels),
                samples: samples.into_iter().map(sample).collect(),
                exemplars: exemplars.iter().map(|(_, exemplar)| exemplar.into()).collect(),
            }
        } else {
            let (time, value) = samples.into_iter().next().unzip();
            SeriesBody::Instant {
                labels: Labels(labels),
                value,
                interval: time.map(interval).unwrap_or_default(),
            }
        }
    };
    let MetricsResult { series, inspected_traces, sample, .. } = found.value;
    let metrics = search_metrics(inspected_traces, found.bytes_scanned, &found.incomplete);
    Response {
        series: series.into_iter().map(body).collect(),
        metrics: sample.into_iter().fold(metrics, SearchMetrics::of_sample),
        status: sample.map(|_| "PARTIAL"),
        message: sample.map(estimate_message),
    }
}

/// JSON form of Tempo's `QueryRangeResponse` or `QueryInstantResponse` message.
#[derive(Serialize)]
pub(super) struct Response {
    series: Vec<SeriesBody>,
    metrics: SearchMetrics,
    /// Only an estimate has a status and a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
}

/// The finite ends of a confidence interval.
#[derive(Default, Serialize)]
struct Interval {
    #[serde(skip_serializing_if = "Option::is_none")]
    lower: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upper: Option<f64>,
}

impl From<&Bounds> for Interval {
    fn from(bounds: &Bounds) -> Self {
        let finite = |end: f64| end.is_finite().then_some(end);
        Interval { lower: finite(bounds.lower), upper: finite(bounds.upper) }
    }
}

/// JSON form of Tempo's `TimeSeries` or `InstantSeries` message.
#[derive(Serialize)]
#[serde(untagged)]
enum SeriesBody {
    Range {
        labels: Labels,
        samples: Vec<Sample>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        exemplars: Vec<ExemplarBody>,
    },
    Instant {
        labels: Labels,
        value: Option<f64>,
        #[serde(flatten)]
        interval: Interval,
    },
}

#[derive(Serialize)]
struct ExemplarBody {
    labels: Labels,
    #[serde(flatten)]
    sample: Sample,
}

impl From<&Exemplar> for ExemplarBody {
    fn from(exemplar: &Exemplar) -> Self {
        let labels = Labels(vec![("trace:id".to_owned(), hex::encode(exemplar.trace_id).into())]);
        ExemplarBody { labels, sample: (exemplar.start_unix_nano, exemplar.value).into() }
    }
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
    #[serde(flatten)]
    interval: Interval,
}

impl From<(u64, f64)> for Sample {
    fn from((unix_nano, value): (u64, f64)) -> Self {
        Sample { timestamp_ms: unix_nano / 1_000_000, value, interval: Interval::default() }
    }
}

fn as_string<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(number)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fractional_seconds_are_exact_to_the_microsecond(seconds in 0..4_000_000_000u64, micros in 1..1_000_000u64) {
            let nanos = |seconds: u64| Some(seconds * SECOND + micros * 1000);
            prop_assert_eq!(unix_time(&format!("{seconds}.{micros:06}")).ok(), nanos(seconds));
            let step = seconds % 86_400;
            prop_assert_eq!(seconds_or_duration(&format!("{step}.{micros:06}")).ok(), nanos(step));
        }
    }
}
