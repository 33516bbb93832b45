//! Stores the series of a script as remote write does, and executes plans on them with one leaf per shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::metric::FLAG_NO_RECORDED_VALUE;
use oteld_columnar::model::*;
use oteld_columnar::scan::{RowSet, ScanBudget};
use oteld_promql::labels::METRIC_NAME;
use oteld_promql::leaf::leaf;
use oteld_promql::{Execution, Labels, Plan, QueryOutput, SamplesRequest, is_stale};
use oteld_query_foundation::{LeafContext, Limits, QueryError};
use oteld_query_testing::transmit;

use super::Result;
use super::notation::{self, Value};

const SHARDS: u32 = 3;

type Points = BTreeMap<Labels, Vec<Point>>;

#[derive(Default)]
pub(super) struct Storage(RowSet);

impl Storage {
    /// Executes a `load` command. If `converts_classic`, classic histograms are also stored with custom buckets.
    pub(super) fn load(&mut self, interval: &str, lines: &[&str], converts_classic: bool) -> Result<()> {
        let interval_ms = notation::duration_ms(interval)?;
        let mut all = Points::new();
        let mut start_offsets = Vec::new();
        for line in lines {
            let (labels, rest) = notation::labels(line)?;
            if let Some(offsets) = rest.strip_prefix("@st") {
                start_offsets = notation::values(offsets)?;
                continue;
            }
            let points = notation::values(rest)?.into_iter().enumerate().filter_map(|(step, value)| {
                let mut point = point((step as i64 * interval_ms) as u64 * 1_000_000, value?);
                if let Some(Some(Value::Float(offset_ms))) = start_offsets.get(step) {
                    point.start_time_unix_nano =
                        point.time_unix_nano.saturating_add_signed((offset_ms * 1e6) as i64);
                }
                Some(point)
            });
            all.insert(labels, points.collect());
            start_offsets.clear();
        }
        let converted = if converts_classic { with_custom_buckets(&all) } else { Points::new() };
        for (labels, points) in all.into_iter().chain(converted) {
            let series = Arc::new(series(&labels));
            let rows = points.into_iter().map(|point| MetricRow { series: series.clone(), point }).collect();
            self.0.add(&Tenant::default(), Shard(series.id.0 as u32 % SHARDS), Rows::Metrics(rows));
        }
        Ok(())
    }

    pub(super) fn execute(&self, plan: Plan) -> std::result::Result<QueryOutput, QueryError> {
        let mut execution = Execution::new(plan);
        let limits = &Limits::default();
        let budget = &ScanBudget::unlimited();
        loop {
            let request: Option<SamplesRequest> = transmit(&execution.request());
            let mut replies = Vec::new();
            for (shard, request) in (0..SHARDS).zip(request.iter().cycle()) {
                let tenant = Tenant::default();
                let shards = Arc::new([Shard(shard)].into());
                let context = LeafContext { scan: &self.0, tenant, shards, budget, limits };
                replies.push(transmit(&leaf(&context, request)?));
            }
            if let Some(output) = execution.advance(replies, limits, budget)? {
                return Ok(output);
            }
        }
    }
}

fn series(labels: &Labels) -> Series {
    let target = [("service.name", labels.get("job")), ("service.instance.id", labels.get("instance"))];
    let attributes = target.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    let resource = Resource { attributes, ..Resource::default() };
    let scope = Scope::default();
    let metric = Metric {
        name: labels.get(METRIC_NAME).into(),
        unit: "".into(),
        description: "".into(),
        kind: MetricKind::Gauge,
        metadata: [("prometheus.type", "unknown")].into_iter().collect(),
    };
    let attributes: Attributes = labels.without(&[METRIC_NAME, "job", "instance"]).iter().collect();
    let id = series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
    Series { id, resource: resource.into(), scope: scope.into(), metric: metric.into(), attributes }
}

fn point(time_unix_nano: u64, value: Value) -> Point {
    let (flags, value) = match value {
        Value::Float(value) if is_stale(value) => (FLAG_NO_RECORDED_VALUE, PointValue::None),
        Value::Float(value) => (0, PointValue::Double(value)),
        Value::Histogram(histogram, _) => (0, PointValue::NativeHistogram(histogram.into())),
    };
    Point { time_unix_nano, start_time_unix_nano: 0, flags, value, exemplars: Vec::new() }
}

/// The samples of a classic histogram at one time.
#[derive(Default)]
struct Classic {
    /// Upper bounds and cumulative counts.
    buckets: Vec<(f64, f64)>,
    count: Option<f64>,
    sum: f64,
}

/// Converts the `_bucket`, `_count` and `_sum` series to native histograms with custom buckets.
fn with_custom_buckets(all: &Points) -> Points {
    let mut classics: BTreeMap<(Labels, u64), Classic> = BTreeMap::new();
    for (labels, points) in all {
        let Some((family, suffix)) = labels.get(METRIC_NAME).rsplit_once('_') else { continue };
        let mut base = labels.without(&["le"]);
        base.set(METRIC_NAME, family);
        for point in points {
            let PointValue::Double(value) = point.value else { continue };
            let classic = classics.entry((base.clone(), point.time_unix_nano));
            match (suffix, labels.get("le").parse::<f64>()) {
                ("bucket", Ok(bound)) if !bound.is_nan() => classic.or_default().buckets.push((bound, value)),
                ("count", _) => classic.or_default().count = Some(value),
                ("sum", _) => classic.or_default().sum = value,
                _ => {}
            }
        }
    }
    let mut converted = Points::new();
    for ((labels, time_unix_nano), Classic { mut buckets, count, sum }) in classics {
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        buckets.dedup_by_key(|bucket| bucket.0);
        let count = count.or(buckets.last().map(|bucket| bucket.1)).unwrap_or(0.0);
        let (custom_bounds, totals): (Vec<f64>, Vec<f64>) =
            buckets.into_iter().filter(|bucket| bucket.0 < f64::INFINITY).unzip();
        let totals = [&[0.0], &totals[..], &[count]].concat();
        let positive = notation::populated((0..).zip(totals.windows(2).map(|pair| pair[1] - pair[0])));
        let schema = SparseHistogram::CUSTOM_SCHEMA;
        let histogram = SparseHistogram { schema, count, sum, positive, custom_bounds, ..Default::default() };
        converted.entry(labels).or_default().push(point(time_unix_nano, Value::Histogram(histogram, false)));
    }
    converted
}
