//! Test fixture that stores rows on two leaves and runs PromQL queries on them.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::metric::FLAG_NO_RECORDED_VALUE;
use oteld_columnar::model::*;
use oteld_columnar::scan::{RowSet, ScanBudget};
use oteld_promql::leaf::leaf;
use oteld_promql::number::format_sample;
use oteld_promql::{Data, Execution, LOOKBACK_MS, NativeHistogram, Plan, QueryOutput, Sample, Timeline};
use oteld_query_foundation::{LeafContext, Limits, QueryError};
use oteld_query_testing::{Leaf, transmit};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The origin of test timestamps, in Unix seconds.
pub(crate) const START: i64 = 1_700_000_000;

pub(crate) const GAUGE: MetricKind = MetricKind::Gauge;
pub(crate) const COUNTER: MetricKind =
    MetricKind::Sum { monotonic: true, temporality: Temporality::Cumulative };
pub(crate) const DELTA: MetricKind = MetricKind::Sum { monotonic: true, temporality: Temporality::Delta };

#[derive(Default)]
pub(crate) struct World {
    leaves: [RowSet; 2],
    series: usize,
    pub(crate) resource: Vec<(&'static str, &'static str)>,
    /// The name of the instrumentation scope.
    pub(crate) scope: &'static str,
    pub(crate) scope_version: &'static str,
    /// Whether metrics have the type `unknown`, like those received by remote write.
    pub(crate) is_untyped: bool,
    pub(crate) limits: Limits,
}

impl World {
    /// Creates a fixture that stores gauges as remote write does.
    pub(crate) fn remote_write(job: &'static str, instance: &'static str) -> Self {
        let resource = vec![("service.name", job), ("service.instance.id", instance)];
        World { resource, is_untyped: true, ..World::default() }
    }

    /// A point at `seconds` after [`START`].
    pub(crate) fn point(seconds: f64, value: PointValue) -> Point {
        let time_unix_nano = ((START as f64 + seconds) * 1000.0).round() as u64 * 1_000_000;
        Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() }
    }

    pub(crate) fn stale(seconds: f64) -> Point {
        Point { flags: FLAG_NO_RECORDED_VALUE, ..World::point(seconds, PointValue::None) }
    }

    /// Adds a series with its points. Series are assigned to the leaves round-robin.
    pub(crate) fn add(
        &mut self,
        name: &str,
        unit: &str,
        kind: MetricKind,
        attributes: &[(&str, &str)],
        points: Vec<Point>,
    ) {
        let tenant = Tenant::default();
        let resource =
            Arc::new(Resource { attributes: self.resource.iter().copied().collect(), ..Resource::default() });
        let metric = Arc::new(Metric {
            name: name.into(),
            unit: unit.into(),
            description: "help".into(),
            kind,
            metadata: self.is_untyped.then_some(("prometheus.type", "unknown")).into_iter().collect(),
        });
        let scope = Arc::new(Scope {
            name: self.scope.into(),
            version: self.scope_version.into(),
            ..Scope::default()
        });
        let attributes: Attributes = attributes.iter().copied().collect();
        let id = series_id(&tenant, &resource, &scope, &metric, &attributes);
        let series = Arc::new(Series { id, resource, scope, metric, attributes });
        let rows = points.into_iter().map(|point| MetricRow { series: series.clone(), point }).collect();
        let slot = self.series % 2;
        self.series += 1;
        self.leaves[slot].add(&tenant, Shard(slot as u32), Rows::Metrics(rows));
    }

    /// Adds a series with one sample of `values` every `step` seconds, starting at [`START`].
    pub(crate) fn samples(
        &mut self,
        name: &str,
        kind: MetricKind,
        attributes: &[(&str, &str)],
        step: f64,
        values: impl IntoIterator<Item = f64>,
    ) {
        let points = values.into_iter().enumerate();
        let points =
            points.map(|(i, value)| World::point(i as f64 * step, PointValue::Double(value))).collect();
        self.add(name, "", kind, attributes, points);
    }

    /// Runs a query both with pushdown and from raw samples, and asserts that the results agree.
    fn run(&self, plan: Result<Plan, QueryError>) -> Result<QueryOutput, QueryError> {
        let plan = plan?;
        let from_samples = self.execute(plan.clone().without_push_down())?.0;
        let (pushed, _) = self.execute(plan).expect("pushdown succeeds if raw samples do");
        assert_eq!(show(&pushed), show(&from_samples));
        assert_eq!((&pushed.warnings, &pushed.infos), (&from_samples.warnings, &from_samples.infos));
        Ok(from_samples)
    }

    /// Executes a plan. Also returns the number of rounds.
    pub(crate) fn execute(&self, plan: Plan) -> Result<(QueryOutput, usize), QueryError> {
        let mut execution = Execution::new(plan);
        for round in 1.. {
            let replies =
                execution.request().map_or(Ok(Vec::new()), |request| self.replies(leaf, &request))?;
            if let Some(output) = execution.advance(replies, &self.limits, &ScanBudget::unlimited())? {
                return Ok((output, round));
            }
        }
        unreachable!("the loop has no end")
    }

    /// Returns the reply of each leaf, after a serialization round trip.
    pub(crate) fn replies<Q, R>(&self, leaf: Leaf<Q, R>, request: &Q) -> Result<Vec<R>, QueryError>
    where
        Q: Serialize + DeserializeOwned,
        R: Serialize + DeserializeOwned,
    {
        let request = transmit(request);
        let reply = |(slot, rows): (usize, &RowSet)| {
            let context = LeafContext {
                scan: rows,
                tenant: Tenant::default(),
                shards: Arc::new(BTreeSet::from([Shard(slot as u32)])),
                budget: &ScanBudget::unlimited(),
                limits: &self.limits,
            };
            Ok(transmit(&leaf(&context, &request)?))
        };
        self.leaves.iter().enumerate().map(reply).collect()
    }

    pub(crate) fn instant(&self, query: &str, seconds: f64) -> Result<QueryOutput, QueryError> {
        let time_ms = ((START as f64 + seconds) * 1000.0) as i64;
        self.run(Plan::instant(query, time_ms, LOOKBACK_MS, &self.limits))
    }

    pub(crate) fn range(
        &self,
        query: &str,
        start: i64,
        end: i64,
        step: i64,
    ) -> Result<QueryOutput, QueryError> {
        let timeline =
            Timeline { start_ms: (START + start) * 1000, end_ms: (START + end) * 1000, step_ms: step * 1000 };
        self.run(Plan::range(query, timeline, LOOKBACK_MS, &self.limits))
    }

    /// Runs an instant query and formats each series as a line `labels value`.
    pub(crate) fn query(&self, query: &str, seconds: f64) -> String {
        show(&self.instant(query, seconds).unwrap_or_else(|error| panic!("{query}: {error}")))
    }

    /// Runs a range query and formats each series as a line `labels value@seconds …`.
    pub(crate) fn query_range(&self, query: &str, start: i64, end: i64, step: i64) -> String {
        show(&self.range(query, start, end, step).unwrap_or_else(|error| panic!("{query}: {error}")))
    }

    pub(crate) fn error(&self, query: &str, seconds: f64) -> QueryError {
        self.instant(query, seconds).expect_err(query)
    }
}

pub(crate) fn show(answer: &QueryOutput) -> String {
    match &answer.data {
        Data::Scalar { value, .. } => format_sample(*value),
        Data::String { value, .. } => value.clone(),
        Data::Vector { samples, .. } => {
            let lines = samples.iter().map(|(labels, sample)| match sample {
                Sample::Float(value) => format!("{labels} {}", round(*value)),
                Sample::Histogram(histogram) => format!("{labels} {}", show_histogram(histogram)),
            });
            lines.collect::<Vec<_>>().join("\n")
        }
        Data::Matrix(matrix) => {
            let lines = matrix.iter().map(|series| {
                let samples = series.samples.iter().map(|(time_ms, value)| {
                    format!("{}@{}", round(*value), (*time_ms as f64) / 1000.0 - START as f64)
                });
                let histograms = series.histograms.iter().map(|(time_ms, histogram)| {
                    format!("{}@{}", show_histogram(histogram), (*time_ms as f64) / 1000.0 - START as f64)
                });
                format!("{} {}", series.labels, samples.chain(histograms).collect::<Vec<_>>().join(" "))
            });
            lines.collect::<Vec<_>>().join("\n")
        }
    }
}

/// Formats a histogram as `<count sum buckets…>`.
fn show_histogram(histogram: &NativeHistogram) -> String {
    let buckets = histogram.buckets().into_iter().map(|bucket| {
        let open = if bucket.lower_inclusive { '[' } else { '(' };
        let close = if bucket.upper_inclusive { ']' } else { ')' };
        format!(" {open}{},{}{close}:{}", round(bucket.lower), round(bucket.upper), round(bucket.count))
    });
    format!("<{} {}{}>", round(histogram.count), round(histogram.sum), buckets.collect::<String>())
}

/// Formats a value rounded to nine decimal places, to hide floating-point error.
fn round(value: f64) -> String {
    if !value.is_finite() {
        return format_sample(value);
    }
    format_sample(format!("{value:.9}").parse().expect("a number"))
}
