//! Stores aggregates as metrics with the names and labels of Tempo's metrics generator, and reads them back.
//!
//! A minute is one delta point per series. A later computation of the minute [replaces](super::revisions) its points.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Not, Range};
use std::sync::Arc;

use oteld_columnar::model::metric::STATISTICS_SCOPE;
use oteld_columnar::model::{MetricKind, Point, PointValue, Resolution, Series, Signal, Temporality, Tenant};
use oteld_columnar::scan::{PointProjection, SeriesSamples, ValueRef};
use oteld_promql::rollup::sum_deltas;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::own_series::{Definition, OwnSeries, own_series};
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::compute::check_series_limit;
use super::{Aggregates, Distribution, Key, Measure, Minute};

/// The instrumentation scope that distinguishes these series from those of another generator.
pub(super) const SCOPE: &str = STATISTICS_SCOPE;

const COUNTER: MetricKind = MetricKind::Sum { monotonic: true, temporality: Temporality::Delta };
const CLASSIC: MetricKind = MetricKind::Histogram { temporality: Temporality::Delta };
const NATIVE: MetricKind = MetricKind::ExponentialHistogram { temporality: Temporality::Delta };

/// A scan of stored aggregates drops the rare span names once it has this many keys, and again whenever it has this many
/// more than twice the remainder.
const FOLD_KEYS: usize = 2048;

/// The counter of spans, and the native histogram of their durations.
pub const SPAN_CALLS: &str = "traces_spanmetrics_calls_total";
pub const SPAN_DURATION: &str = "traces_spanmetrics_duration_milliseconds";
/// The same for [`Measure::InternalRoots`].
pub const INTERNAL_ROOT_CALLS: &str = "traces_internal_root_calls_total";
pub const INTERNAL_ROOT_DURATION: &str = "traces_internal_root_duration_milliseconds";

/// Returns whether a series name belongs to a metric of the statistics.
pub fn is_statistics_name(name: &str) -> bool {
    let measures = Signal::ALL.into_iter().flat_map(Measure::of);
    measures.flat_map(|measure| measure.metrics()).any(|(metric, ..)| name.starts_with(metric))
}

impl Measure {
    /// Returns the measures that are computed from a signal.
    pub(super) fn of(signal: Signal) -> &'static [Measure] {
        match signal {
            Signal::Traces => &[
                Measure::Spans,
                Measure::Calls,
                Measure::ClientCalls,
                Measure::FailedCalls,
                Measure::InternalRoots,
            ],
            Signal::Logs => &[Measure::ErrorLogs],
            Signal::Metrics => &[],
        }
    }

    /// Returns the measure of a metric that is computed from `signal`, and its index among [`Measure::metrics`].
    pub(super) fn of_metric(signal: Signal, name: &str) -> Option<(Measure, usize)> {
        Measure::of(signal).iter().find_map(|measure| {
            Some((*measure, measure.metrics().iter().position(|metric| metric.0 == name)?))
        })
    }

    /// Returns whether the keys of this measure together count each row that the statistics are computed from once.
    pub(super) fn counts_rows(self) -> bool {
        matches!(self, Measure::Spans | Measure::ErrorLogs)
    }

    /// Returns the names of a key's labels.
    pub(super) fn label_names(self) -> &'static [&'static str] {
        match self {
            Measure::Spans | Measure::InternalRoots => &["service", "span_name", "span_kind", "status_code"],
            Measure::Calls | Measure::ClientCalls | Measure::FailedCalls => {
                &["client", "server", "connection_type", "virtual_node"]
            }
            Measure::ErrorLogs => &["service"],
        }
    }

    /// Returns the metrics of this measure. The first is the one that is read back.
    pub(super) fn metrics(self) -> &'static [Definition] {
        match self {
            Measure::Spans => &[
                (SPAN_DURATION, "Durations of spans in milliseconds.", NATIVE),
                (SPAN_CALLS, "Spans.", COUNTER),
                ("traces_spanmetrics_latency", "Durations of spans in seconds.", CLASSIC),
            ],
            Measure::Calls => &[
                ("traces_service_graph_request_total", "Calls between services.", COUNTER),
                ("traces_service_graph_request_server_seconds", "Durations of calls at the server.", CLASSIC),
            ],
            Measure::ClientCalls => &[(
                "traces_service_graph_request_client_seconds",
                "Durations of calls at the client.",
                CLASSIC,
            )],
            Measure::FailedCalls => {
                &[("traces_service_graph_request_failed_total", "Failed calls between services.", COUNTER)]
            }
            Measure::ErrorLogs => {
                &[("logs_error_records_total", "Log records of level error or above.", COUNTER)]
            }
            Measure::InternalRoots => &[
                (INTERNAL_ROOT_DURATION, "Durations of internal root spans in milliseconds.", NATIVE),
                (INTERNAL_ROOT_CALLS, "Root spans of internal or unspecified kind.", COUNTER),
            ],
        }
    }

    /// Returns the counter among the metrics of this measure.
    pub(super) fn counter(self) -> Option<Definition> {
        self.metrics().iter().copied().find(|metric| metric.2 == COUNTER)
    }

    /// Returns the key of a stored series of this measure.
    pub(super) fn key_of(self, series: &Series) -> Key {
        let label = |name: &&str| series.attributes.get_str(name).unwrap_or_default().to_owned();
        Key { measure: self, labels: self.label_names().iter().map(label).collect() }
    }
}

impl Key {
    /// Returns the series of this key in one of the metrics of its measure.
    pub(super) fn series(&self, tenant: &Tenant, metric: Definition) -> Arc<Series> {
        let labels = self.measure.label_names().iter().copied().zip(self.labels.iter().map(String::as_str));
        own_series(tenant, SCOPE, metric, labels.filter(|(_, value)| !value.is_empty()))
    }
}

/// Returns the names of the histograms that are computed from a signal. Unlike counters, they have no zeros.
pub(super) fn histogram_names(signal: Signal) -> Vec<&'static str> {
    let metrics = Measure::of(signal).iter().flat_map(|measure| measure.metrics());
    metrics.filter(|metric| metric.2 != COUNTER).map(|metric| metric.0).collect()
}

/// Returns the names of all metrics that are computed from a signal.
pub(super) fn metric_names(signal: Signal) -> Vec<&'static str> {
    Measure::of(signal).iter().flat_map(|measure| measure.metrics()).map(|metric| metric.0).collect()
}

/// Returns the times of the points of some minutes, in Unix nanoseconds. The point of a minute is at its end.
pub(super) fn point_times(minutes: &Range<Minute>) -> Range<u64> {
    minutes.start.start_unix_nano().saturating_add(1)..minutes.end.start_unix_nano().saturating_add(1)
}

pub(super) fn point(kind: MetricKind, minute: Minute, distribution: &Distribution) -> Point {
    let value = match kind {
        NATIVE => PointValue::ExponentialHistogram(distribution.to_exponential().into()),
        CLASSIC => PointValue::Histogram(distribution.to_explicit().into()),
        _ => PointValue::Int(distribution.count as i64),
    };
    let exemplars = match kind {
        NATIVE => distribution.to_exemplars(1e6),
        CLASSIC => distribution.to_exemplars(1e9),
        _ => Vec::new(),
    };
    let start_time_unix_nano = minute.start_unix_nano();
    let time_unix_nano = minute.end_unix_nano();
    Point { time_unix_nano, start_time_unix_nano, flags: 0, value, exemplars }
}

/// A request for the totals of the stored aggregates. The reply has no durations of calls.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredRequest {
    pub signal: Signal,
    pub minutes: Range<Minute>,
    pub except: BTreeSet<Minute>,
    /// Further minutes, whose points have expired and are read from rollups.
    pub rolled_up: Option<(Resolution, Range<Minute>)>,
    /// Whether the caller needs only [`Measure::Calls`]. Those are a small part of the stored bytes.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub only_calls: bool,
}

/// The reply to a [`StoredRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredTotals(pub Aggregates);

impl Merge for StoredTotals {
    fn merge(&mut self, other: Self) {
        self.0.merge(other.0);
    }
}

impl StoredRequest {
    /// Sums the requested points of a series.
    fn total(&self, samples: &SeriesSamples<'_>) -> Distribution {
        let mut total = Distribution::default();
        for row in
            samples.rows().filter(|row| !self.except.contains(&Minute::of(samples.times_unix_nano[*row] - 1)))
        {
            match samples.value(row) {
                ValueRef::ExponentialHistogram(histogram) => total.add_exponential(histogram),
                ValueRef::Int(count) => total.add(&Distribution::of_count(count as u64)),
                _ => {}
            }
        }
        total
    }
}

pub fn leaf(context: &LeafContext<'_>, request: &StoredRequest) -> Result<StoredTotals, QueryError> {
    let measures: &[Measure] = match request.signal {
        Signal::Traces if request.only_calls => &[Measure::Calls],
        Signal::Traces => &[Measure::Spans, Measure::Calls, Measure::FailedCalls, Measure::InternalRoots],
        Signal::Logs => &[Measure::ErrorLogs],
        Signal::Metrics => &[],
    };
    let names: Vec<&str> = measures.iter().map(|measure| measure.metrics()[0].0).collect();
    let mut aggregates = Aggregates::default();
    let mut memory = context.budget.reservation();
    let mut keys_max = FOLD_KEYS;
    let mut add = |series: &Series, total: Distribution| {
        if let Some(index) =
            names.iter().position(|name| *name == &*series.metric.name).filter(|_| total.count > 0)
        {
            let key = measures[index].key_of(series);
            memory.add(key.memory_bytes() + total.memory_bytes())?;
            aggregates.0.entry(key).or_default().entry(Minute::default()).or_default().add(&total);
            // Each window admits other names, so a long range can have any number.
            if aggregates.0.len() > keys_max {
                aggregates.fold_rare_names();
                check_series_limit(aggregates.0.len(), context)?;
                memory.resize(aggregates.memory_bytes())?;
                keys_max = 2 * aggregates.0.len() + FOLD_KEYS;
            }
        }
        Ok::<_, QueryError>(())
    };
    let mut select = OwnSeries { scope: SCOPE, metrics: &names };
    if let Some((resolution, minutes)) = &request.rolled_up {
        // The point of a minute is at its end.
        let [start_ms, end_ms] =
            [minutes.start, minutes.end].map(|minute| (minute.start_unix_nano() / 1_000_000) as i64);
        sum_deltas(
            context,
            *resolution,
            start_ms + 1..end_ms + 1,
            &mut select,
            &mut |series, count, histogram| {
                add(
                    series,
                    histogram
                        .map_or(Distribution::of_count(count as u64), |sum| Distribution::of_native(&sum)),
                )
            },
        )?;
    }
    let scope = context.scope(&point_times(&request.minutes));
    let mut result = Ok(());
    context.scan.samples(&scope, context.budget, PointProjection::Values, &mut select, &mut |samples| {
        result = add(samples.series, request.total(&samples));
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result?;
    check_series_limit(aggregates.0.len(), context)?;
    memory.keep();
    Ok(StoredTotals(aggregates))
}
