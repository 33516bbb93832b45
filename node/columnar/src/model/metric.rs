//! Metric series and their points.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::identity::SeriesId;
use super::native_histogram::SparseHistogram;
use super::resource::{Resource, Scope};
use super::value::Attributes;

/// Aggregation temporality: a point covers the time since the previous point (delta) or the start
/// (cumulative).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Temporality {
    #[default]
    Unspecified,
    Delta,
    Cumulative,
}

/// The type of a metric's points, with the properties that the OpenTelemetry data model counts as its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MetricKind {
    Gauge,
    Sum { monotonic: bool, temporality: Temporality },
    Histogram { temporality: Temporality },
    ExponentialHistogram { temporality: Temporality },
    Summary,
}

impl MetricKind {
    /// Returns true for gauges and sums, whose points are one sample each: a scalar or a native histogram.
    pub fn is_scalar(self) -> bool {
        matches!(self, MetricKind::Gauge | MetricKind::Sum { .. })
    }

    /// Returns whether each point counts only its own interval.
    pub fn is_delta(self) -> bool {
        match self {
            MetricKind::Sum { temporality, .. }
            | MetricKind::Histogram { temporality }
            | MetricKind::ExponentialHistogram { temporality } => temporality == Temporality::Delta,
            MetricKind::Gauge | MetricKind::Summary => false,
        }
    }
}

/// A metric's descriptor. `description` and `metadata` are not part of its identity.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Metric {
    pub name: Arc<str>,
    pub unit: Arc<str>,
    pub description: Arc<str>,
    pub kind: MetricKind,
    pub metadata: Attributes,
}

/// One series: a metric of a resource and scope with one set of point attributes.
#[derive(Clone, Debug, PartialEq)]
pub struct Series {
    pub id: SeriesId,
    pub resource: Arc<Resource>,
    pub scope: Arc<Scope>,
    pub metric: Arc<Metric>,
    pub attributes: Attributes,
}

/// The instrumentation scope of the service statistics. Each of their points is the total of its series and minute, so of
/// two such points only one counts: that of the greater revision, or else the greater.
pub const STATISTICS_SCOPE: &str = "oteld.service_statistics";

/// `DataPointFlags` bit 0: the point is a staleness marker and has no value.
pub const FLAG_NO_RECORDED_VALUE: u32 = 1;

/// One data point of a series.
#[derive(Clone, Debug, PartialEq)]
pub struct Point {
    pub time_unix_nano: u64,
    /// Start of the aggregation interval; 0 if unset.
    pub start_time_unix_nano: u64,
    pub flags: u32,
    pub value: PointValue,
    pub exemplars: Vec<Exemplar>,
}

/// The value of a data point. The variant depends on the metric kind.
#[derive(Clone, Debug, PartialEq)]
pub enum PointValue {
    /// A number point that was sent without a value (as with [`FLAG_NO_RECORDED_VALUE`]).
    None,
    Int(i64),
    Double(f64),
    Histogram(Box<Histogram>),
    ExponentialHistogram(Box<ExponentialHistogram>),
    Summary(Box<Summary>),
    /// A sample of a remote-written series. Such a series is a gauge, and can also have doubles.
    NativeHistogram(Box<SparseHistogram>),
}

impl PointValue {
    /// Returns the integer and the float of a value that OTLP can send; 0 for one that it lacks.
    pub fn count_and_sum(&self) -> (u64, f64) {
        match self {
            PointValue::Int(value) => (*value as u64, 0.0),
            PointValue::Double(value) => (0, *value),
            PointValue::Histogram(histogram) => (histogram.count, histogram.sum.unwrap_or(0.0)),
            PointValue::ExponentialHistogram(histogram) => (histogram.count, histogram.sum.unwrap_or(0.0)),
            PointValue::Summary(summary) => (summary.count, summary.sum),
            PointValue::None | PointValue::NativeHistogram(_) => (0, 0.0),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Histogram {
    pub count: u64,
    pub sum: Option<f64>,
    pub min: Option<f64>,
    pub max: Option<f64>,
    /// Count per bucket. Has one more element than `explicit_bounds`, unless both are empty.
    pub bucket_counts: Vec<u64>,
    pub explicit_bounds: Vec<f64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExponentialHistogram {
    pub count: u64,
    pub sum: Option<f64>,
    pub min: Option<f64>,
    pub max: Option<f64>,
    pub scale: i32,
    pub zero_count: u64,
    pub zero_threshold: f64,
    pub positive: ExponentialBuckets,
    pub negative: ExponentialBuckets,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExponentialBuckets {
    pub offset: i32,
    pub bucket_counts: Vec<u64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Summary {
    pub count: u64,
    pub sum: f64,
    pub quantiles: Vec<Quantile>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quantile {
    pub quantile: f64,
    pub value: f64,
}

/// A sampled measurement that links a point to a trace. Trace and span ids are all zeros if absent.
#[derive(Clone, Debug, PartialEq)]
pub struct Exemplar {
    pub time_unix_nano: u64,
    /// The measured value: always `None`, `Int` or `Double`.
    pub value: PointValue,
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub filtered_attributes: Attributes,
}
