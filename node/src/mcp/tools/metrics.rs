//! The `query_metrics` tool.

use std::collections::BTreeMap;

use oteld_api::rules::QueryLanguage;
use oteld_query::logql::ast::Query;
use oteld_query::{logql, promql, traceql};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::super::call::{ApiFailure, Call, Data, SECOND_NANOS};
use super::super::conditions::braces;
use super::super::empty;
use super::super::fields::Signal;
use super::super::report::{LONG_TEXT_BYTES_MAX, number, short, shorten, time};
use super::{Tool, invalid};
use crate::read::api::{HOUR_NANOS, MINUTE_NANOS, duration_nanos, timestamp};

/// The number of steps by default.
const STEPS: u64 = 60;
/// All values are listed if there are at most this many series and values.
const LISTED_SERIES_MAX: usize = 5;
const LISTED_VALUES_MAX: usize = 150;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct QueryMetrics {
    query: String,
    /// Default: the language in which the query is valid.
    language: Option<QueryLanguage>,
    /// The time between values, such as `1m`. Default: a 60th of the range.
    step: Option<String>,
}

/// The labels of a series, and its values by Unix milliseconds.
struct Series {
    labels: String,
    points: Vec<(u64, f64)>,
}

impl Tool for QueryMetrics {
    const NAME: &str = "query_metrics";
    const DESCRIPTION: &str = "Compute time series, and summarize each. \
        promql: `sum by (service) (rate(traces_spanmetrics_calls_total[5m]))`. \
        logql: `sum by (service_name) (count_over_time({service_name=~\".+\"} |= \"timeout\" [5m]))`. \
        traceql: `{status = error} | rate() by (resource.service.name)`.";
    const EXAMPLE: &str = r#"{"query": "sum by (service) (rate(traces_spanmetrics_calls_total[5m]))"} or {"language": "logql", "query": "sum by (service_name) (rate({service_name=~\".+\"} |= \"timeout\" [5m]))"} or {"language": "traceql", "query": "{status = error} | rate() by (resource.service.name)"}"#;

    async fn run(self, call: &mut Call) -> Result<(), ApiFailure> {
        call.resolve_range(HOUR_NANOS)?;
        let step_nanos = match &self.step {
            Some(text) => duration_nanos("step", text).map_err(|error| invalid(error.message))?,
            None => (call.range.end - call.range.start) / STEPS,
        };
        let step = format!("{}s", (step_nanos / SECOND_NANOS).max(1));
        let detected = detect_language(call, self.query.clone()).await;
        let language = self.language.or(detected).unwrap_or(QueryLanguage::PromQl);
        let mut all = match fetch(call, language, &self.query, &step).await {
            Err(failure) if failure.is_invalid => {
                let other = detected.filter(|other| *other != language);
                let advice = other
                    .map(|other| format!(". The query is valid if you set `language` to `{}`", other.name()));
                return Err(invalid(failure.message + &advice.unwrap_or_default()));
            }
            outcome => outcome?,
        };
        all.retain(|series| !series.points.is_empty());
        if language != QueryLanguage::TraceQl && shortest_window(&self.query) < step_nanos {
            call.warnings.insert(format!(
                "each value covers only a part of its step of {step}, so short events can be missed: lower `step`, or \
                 use a range as long as the step, as in max_over_time(NAME[{step}])"
            ));
        }
        // TraceQL counts zero spans at each step.
        let is_count = language == QueryLanguage::TraceQl
            && ["rate", "count_over_time"].iter().any(|name| self.query.contains(name));
        if all.is_empty() || (is_count && all.iter().all(|series| series.peak().1 == 0.0)) {
            let signal = [Signal::Metrics, Signal::Logs, Signal::Traces][language as usize];
            empty::explain(call, signal, &self.query).await;
            return Ok(());
        }
        if language == QueryLanguage::TraceQl && groups_before_function(&self.query) {
            let advice = "`| by(...)` groups the spans of each trace: for a series per value, write `| rate() by (...)`";
            call.warnings.insert(advice.to_owned());
        }
        all.sort_by(|a, b| b.peak().1.total_cmp(&a.peak().1));
        call.report.line(format!(
            "{}: {} series with a step of {step}, the highest first:",
            language.name(),
            all.len()
        ));
        let lists_values = all.len() <= LISTED_SERIES_MAX;
        if !lists_values {
            call.report.line(format!("[the values are listed for up to {LISTED_SERIES_MAX} series]"));
        }
        let step_ms = (step_nanos / SECOND_NANOS).max(1) * 1000;
        let rows = all
            .iter()
            .flat_map(|series| [Some(series.summary()), lists_values.then(|| series.values(step_ms))]);
        call.report.rows(rows.flatten(), "aggregate them, or use topk");
        Ok(())
    }
}

async fn fetch(
    call: &mut Call,
    language: QueryLanguage,
    query: &str,
    step: &str,
) -> Result<Vec<Series>, ApiFailure> {
    #[derive(Default, Deserialize)]
    struct Matrix {
        result: Vec<MatrixSeries>,
    }
    #[derive(Deserialize)]
    struct MatrixSeries {
        metric: BTreeMap<String, String>,
        #[serde(default)]
        values: Vec<(f64, String)>,
        histograms: Option<IgnoredAny>,
    }
    let parameters = [("query", Some(query)), ("step", Some(step))];
    let path = match language {
        QueryLanguage::PromQl => "/prometheus/api/v1/query_range",
        QueryLanguage::LogQl => {
            let text = query.to_owned();
            let length_max = call.limits().query_length_max;
            if let Ok(Query::Logs(_)) = call.blocking(move || logql::parse(&text, length_max)).await {
                return Err(invalid(
                    "this query returns log lines: use search_logs, or wrap it in count_over_time",
                ));
            }
            "/loki/api/v1/query_range"
        }
        QueryLanguage::TraceQl => {
            let found: TempoMatrix = call.get("/tempo/api/metrics/query_range", &parameters).await?;
            return Ok(found.series.into_iter().map(Series::from).collect());
        }
    };
    let matrix = call.get::<Data<Matrix>>(path, &parameters).await?.data.unwrap_or_default().result;
    if matrix.iter().any(|series| series.histograms.is_some()) {
        return Err(invalid(
            "the result has native histograms: apply histogram_quantile, histogram_count or histogram_sum",
        ));
    }
    let convert = |MatrixSeries { mut metric, values, .. }| {
        let name = metric.remove("__name__").unwrap_or_default();
        let point = |(seconds, value): (f64, String)| {
            ((seconds * 1e3).round() as u64, value.parse().unwrap_or(f64::NAN))
        };
        Series { labels: name + &labels(metric), points: values.into_iter().map(point).collect() }
    };
    Ok(matrix.into_iter().map(convert).collect())
}

#[derive(Deserialize)]
struct TempoMatrix {
    series: Vec<TempoSeries>,
}

#[derive(Deserialize)]
struct TempoSeries {
    labels: Vec<Value>,
    samples: Vec<TempoSample>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TempoSample {
    timestamp_ms: String,
    value: Option<f64>,
}

impl From<TempoSeries> for Series {
    fn from(series: TempoSeries) -> Self {
        let point = |sample: TempoSample| Some((sample.timestamp_ms.parse().ok()?, sample.value?));
        let points = series.samples.into_iter().filter_map(point).collect();
        Series { labels: labels(series.labels.iter().map(super::traces::key_value)), points }
    }
}

fn labels(pairs: impl IntoIterator<Item = (String, String)>) -> String {
    format!(
        "{{{}}}",
        Vec::from_iter(pairs.into_iter().map(|(name, value)| format!("{name}={value:?}"))).join(", ")
    )
}

/// Returns a language in which `query` is valid. LogQL can also be valid PromQL, but then selects no metric by name.
async fn detect_language(call: &Call, query: String) -> Option<QueryLanguage> {
    let limits = call.limits().clone();
    let detect = move || {
        let length_max = limits.query_length_max;
        if matches!(logql::parse(&query, length_max), Ok(Query::Metric(_))) && !query.contains("__name__") {
            Some(QueryLanguage::LogQl)
        } else if promql::format_query(&query, &limits).is_ok() {
            Some(QueryLanguage::PromQl)
        } else {
            traceql::parse_metrics(&query, length_max).is_ok().then_some(QueryLanguage::TraceQl)
        }
    };
    call.blocking(detect).await
}

/// Returns the shortest range of a PromQL or LogQL query in nanoseconds, or else PromQL's lookback.
fn shortest_window(query: &str) -> u64 {
    let ranges = query.split('[').skip(1).filter_map(|rest| rest.split([']', ':']).next());
    ranges.filter_map(|text| duration_nanos("range", text).ok()).min().unwrap_or(5 * MINUTE_NANOS)
}

/// Returns whether the pipeline of a TraceQL query has a `by` stage, and its function has no `by` clause.
fn groups_before_function(query: &str) -> bool {
    let pipeline = query[braces(query).last().map_or(0, |inside| inside.end)..].replace(' ', "");
    pipeline.contains("|by(") && !pipeline.contains(")by(")
}

fn moment(unix_ms: u64) -> String {
    time(&timestamp(unix_ms.saturating_mul(1_000_000)))
}

impl Series {
    fn numbers(&self) -> impl Iterator<Item = (u64, f64)> {
        self.points.iter().copied().filter(|(_, value)| !value.is_nan())
    }

    /// Returns the first highest point. Its value is negative infinity if all are NaN.
    fn peak(&self) -> (u64, f64) {
        self.numbers().fold((0, f64::NEG_INFINITY), |peak, point| if point.1 > peak.1 { point } else { peak })
    }

    fn summary(&self) -> String {
        let labels = short(&self.labels);
        let (Some((_, first)), Some((last_ms, last))) = (self.numbers().next(), self.numbers().last()) else {
            return format!("{labels} all {} values are NaN", self.points.len());
        };
        let values = || self.numbers().map(|(_, value)| value);
        let min = values().fold(first, f64::min);
        let mean = values().sum::<f64>() / values().count() as f64;
        let (peak_ms, max) = self.peak();
        let [first, min, mean, max, last] = [first, min, mean, max, last].map(number);
        format!(
            "{labels} first {first}, min {min}, mean {mean}, max {max} at {}, last {last} at {}",
            moment(peak_ms),
            moment(last_ms)
        )
    }

    /// Lists the values, with `_` for a step that has none.
    fn values(&self, step_ms: u64) -> String {
        let first_ms = self.points[0].0;
        let steps = (self.points[self.points.len() - 1].0.saturating_sub(first_ms) / step_ms) as usize + 1;
        if steps > LISTED_VALUES_MAX {
            return format!("  [the {steps} values are not listed: raise `step`]");
        }
        let mut values = vec!["_".to_owned(); steps];
        for (time_ms, value) in &self.points {
            if let Some(slot) = values.get_mut((time_ms.saturating_sub(first_ms) / step_ms) as usize) {
                *slot = number(*value);
            }
        }
        format!("  from {}: {}", moment(first_ms), shorten(&values.join(" "), LONG_TEXT_BYTES_MAX))
    }
}
