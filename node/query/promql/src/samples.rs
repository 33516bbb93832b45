//! Turns points of one OpenTelemetry series into samples of Prometheus series.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::model::metric::FLAG_NO_RECORDED_VALUE;
use oteld_columnar::model::{Metric, MetricKind, SparseHistogram};
use oteld_columnar::scan::{HistogramRun, MemoryReservation, SeriesSamples, ValueRef};
use oteld_query_foundation::QueryError;

use super::labels::{Labels, METRIC_NAME, Matchers};
use super::merge::insert_marker;
use super::model::instants::{Instant, Instants, millis};
use super::model::{Lane, is_monotonic, signed_sums};
use super::native::NativeHistogram;
use super::number::format_float;
use super::translate::family_name;
use super::{LeafSeries, STALE, Windows};

/// Identifies one of the Prometheus series derived from an OpenTelemetry series, such as `_count` or a
/// bucket. Floats are stored as bits so that the type is `Ord`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Value,
    Count,
    Sum,
    Bucket {
        upper_bound: u64,
    },
    /// A native histogram.
    Native,
    Quantile {
        quantile: u64,
    },
}

/// Labels that identify a histogram bucket or summary quantile. Their values come from the points.
pub(crate) const PART_LABELS: [&str; 2] = ["le", "quantile"];

/// Samples are charged in batches of this size, because the memory pool is shared between threads.
const CHARGE_BATCH_BYTES: usize = 16 << 10;

/// Size of a timestamp and a value, including the average spare capacity of their vectors.
const SAMPLE_BYTES: usize = 24;

/// [`Parts`] keeps its buffers for the next series unless they have more series or bytes than this.
const REUSED_PARTS_MAX: usize = 256;
const REUSED_BYTES_MAX: usize = 256 << 10;

/// Maximum number of points that are converted at once, and of the samples that they yield before these are charged.
const RUN_POINTS: usize = 256;
const RUN_SAMPLES: usize = 4096;

/// The Prometheus series names of one metric.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    pub(crate) family: String,
    kind: MetricKind,
}

impl Names {
    pub(crate) fn of(metric: &Metric) -> Option<Self> {
        Some(Names { family: family_name(metric)?, kind: metric.kind })
    }

    /// Returns all series names of the metric, sorted.
    pub(crate) fn all(&self) -> Vec<String> {
        let suffixes: &[&str] = match self.kind {
            MetricKind::Gauge | MetricKind::Sum { .. } => &[""],
            MetricKind::Histogram { .. } => &["_bucket", "_count", "_sum"],
            MetricKind::ExponentialHistogram { .. } | MetricKind::Summary => &["", "_count", "_sum"],
        };
        suffixes.iter().map(|suffix| format!("{}{suffix}", self.family)).collect()
    }

    fn of_part(&self, part: Part) -> String {
        let suffix = match part {
            Part::Value | Part::Native | Part::Quantile { .. } => "",
            Part::Count => "_count",
            Part::Sum => "_sum",
            Part::Bucket { .. } => "_bucket",
        };
        format!("{}{suffix}", self.family)
    }

    /// Returns whether this metric is an exponential histogram and the matchers request its nonexistent
    /// `_bucket` series.
    pub(crate) fn selects_classic_buckets(&self, matchers: &Matchers) -> bool {
        matches!(self.kind, MetricKind::ExponentialHistogram { .. })
            && matchers.matches_name(&format!("{}_bucket", self.family))
            && !matchers.matches_name(&self.family)
    }

    /// Returns `le` for histograms, `quantile` for summaries, and `None` otherwise.
    pub(crate) fn part_label(&self) -> Option<&'static str> {
        match self.kind {
            MetricKind::Histogram { .. } => Some("le"),
            MetricKind::Summary => Some("quantile"),
            _ => None,
        }
    }

    /// Returns the labels of the derived series `part`, such as a histogram bucket: `base` plus the metric
    /// name and any `le` or `quantile` label.
    pub(crate) fn labels(&self, base: &Labels, part: Part) -> Labels {
        let mut labels = base.clone();
        labels.set(METRIC_NAME, &self.of_part(part));
        match part {
            Part::Bucket { upper_bound } => labels.set("le", &format_float(f64::from_bits(upper_bound))),
            Part::Quantile { quantile } => labels.set("quantile", &format_float(f64::from_bits(quantile))),
            Part::Value | Part::Native | Part::Count | Part::Sum => {}
        }
        labels
    }
}

/// Returns the family name of a metric and the names of its series; `None` if it has no name.
pub fn series_names(metric: &Metric) -> Option<(String, Vec<String>)> {
    Names::of(metric).map(|names| (names.family.clone(), names.all()))
}

/// Returns whether a point is a stale marker, which ends its series.
pub(crate) fn is_marker(found: &SeriesSamples<'_>, row: usize) -> bool {
    found.flags[row] & FLAG_NO_RECORDED_VALUE != 0 || matches!(found.value(row), ValueRef::None)
}

/// Emits a point's value for each derived Prometheus series. Bucket counts are cumulative; a native histogram
/// emits its count.
#[inline(always)]
pub(crate) fn parts_of(value: ValueRef<'_>, emit: &mut impl FnMut(Part, f64)) {
    match value {
        ValueRef::None => {}
        ValueRef::Int(value) => emit(Part::Value, value as f64),
        ValueRef::Double(value) => emit(Part::Value, value),
        ValueRef::NativeHistogram(histogram) => emit(Part::Value, histogram.count),
        ValueRef::Histogram(histogram) => {
            let mut below = 0_u64;
            for (bound, count) in histogram.explicit_bounds.iter().zip(histogram.bucket_counts) {
                below = below.saturating_add(*count);
                if bound.is_finite() {
                    emit(Part::Bucket { upper_bound: bound.to_bits() }, below as f64);
                }
            }
            emit(Part::Bucket { upper_bound: f64::INFINITY.to_bits() }, histogram.count as f64);
            emit(Part::Count, histogram.count as f64);
            if let Some(sum) = histogram.sum {
                emit(Part::Sum, sum);
            }
        }
        ValueRef::ExponentialHistogram(histogram) => {
            emit(Part::Native, histogram.count as f64);
            emit(Part::Count, histogram.count as f64);
            if let Some(sum) = histogram.sum {
                emit(Part::Sum, sum);
            }
        }
        ValueRef::Summary(summary) => {
            for quantile in &summary.quantiles {
                emit(Part::Quantile { quantile: quantile.quantile.to_bits() }, quantile.value);
            }
            emit(Part::Count, summary.count as f64);
            emit(Part::Sum, summary.sum);
        }
    }
}

/// Returns whether a derived series is a counter: monotonic, and zero at its points' start time.
pub(crate) fn is_counter(kind: MetricKind, part: Part) -> bool {
    is_monotonic(kind) && !matches!(part, Part::Quantile { .. })
}

/// Adds what the model has found out about `lane` to the samples of one of its derived series.
#[inline]
fn describe(series: &mut LeafSeries, lane: &Lane<'_>, part: Part, windows: &Windows) {
    series.is_counter = is_counter(lane.points.series.metric.kind, part);
    if series.is_counter || part == Part::Value {
        series.births.extend(lane.births.iter().filter(|birth_ms| **birth_ms >= windows.start_ms()));
    }
    series.is_signed = part == Part::Sum && signed_sums::is_signed(series, lane);
}

/// Extracts the samples of a gauge or sum into `series`, replacing its contents. See [`Parts::extract`].
/// A remote-written series can also have native histograms, which are charged to `memory`.
pub(crate) fn extract_scalars(
    lane: &Lane<'_>,
    windows: &Windows,
    series: &mut LeafSeries,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let found = &lane.points;
    series.reset(found.series.metric.kind.is_delta());
    describe(series, lane, Part::Value, windows);
    let mut instants = Instants::new(lane, windows);
    let mut rows = found.rows();
    while let Some(row) = rows.next() {
        let Some(Instant { time_ms, gap_ms }) = instants.at(row) else { continue };
        let value = match found.value(row) {
            ValueRef::Int(value) if !is_marker(found, row) => value as f64,
            ValueRef::Double(value) if !is_marker(found, row) => value,
            ValueRef::NativeHistogram(stored) if !is_marker(found, row) => {
                push_stored(series, time_ms, stored, memory)?;
                continue;
            }
            // Any other point ends the series, which needs no marker before its first sample.
            _ if series.times.is_empty() => continue,
            _ => {
                push(series, time_ms, f64::from_bits(STALE), None);
                continue;
            }
        };

        if let Some(start_ms) = gap_ms {
            series.marks.push(start_ms);
            push(series, start_ms, 0.0, None);
        }
        push(series, time_ms, value, None);

        // Fast path: the following regular points need none of these checks and are copied in bulk.
        let regular = instants.regular_after(row);
        if !regular.is_empty() {
            rows.start += found.append_scalars(regular, &mut series.values);
            series.times.extend(instants.times_ms(row + 1..rows.start));
            if !series.histograms.is_empty() {
                series.histograms.resize(series.times.len(), None);
            }
        }
    }
    lane.ends.iter().try_for_each(|end_ms| insert_marker(series, *end_ms, memory))
}

#[inline(never)]
fn push_stored(
    series: &mut LeafSeries,
    time_ms: i64,
    stored: &SparseHistogram,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let Some(histogram) = NativeHistogram::of_stored(stored) else { return Ok(()) };
    memory.add(SAMPLE_BYTES + histogram.bytes())?;
    series.histograms.resize(series.times.len(), None);
    push(series, time_ms, histogram.count, Some(Arc::new(histogram)));
    Ok(())
}

/// Replaces the samples that were extracted from `found` with the start times of their points, in Unix seconds.
pub(crate) fn use_start_times(found: &SeriesSamples<'_>, series: &mut LeafSeries) {
    let LeafSeries { times, values, .. } = std::mem::take(series);
    for (time_ms, value) in times.into_iter().zip(values) {
        let row = found.times_unix_nano.partition_point(|time| millis(*time) <= time_ms).checked_sub(1);
        // The sample that marks the start of a delta has no point.
        let Some(row) = row.filter(|row| millis(found.times_unix_nano[*row]) == time_ms) else { continue };
        let start_seconds = millis(found.start_times_unix_nano[row]) as f64 / 1e3;
        push(series, time_ms, if super::is_stale(value) { value } else { start_seconds }, None);
    }
}

/// Splits histograms and summaries into their Prometheus series. Consecutive OpenTelemetry series of a metric
/// usually have the same buckets, so the buffers and labels are reused.
#[derive(Default)]
pub(crate) struct Parts {
    /// The metric to which `series` belong.
    names: Option<Arc<Names>>,
    series: Vec<PartSeries>,
    indexes: BTreeMap<Part, usize>,
    /// Lookup cache: the derived series (buckets, `_sum`, `_count`) of the previous data point, each with its
    /// index in `series`. The next point usually yields the same series in the same order.
    last: Vec<(Part, usize)>,
    /// The times of a run of points, and the cumulative count of each point up to the current bucket.
    run_times: Vec<i64>,
    run_counts: Vec<u64>,
}

/// One derived series, such as a bucket.
struct PartSeries {
    part: Part,
    /// The metric name, and any `le` or `quantile`.
    labels: Labels,
    /// Whether the selector matches this part of the current OpenTelemetry series; `None` if not tested yet.
    is_selected: Option<bool>,
    samples: LeafSeries,
}

impl Parts {
    /// Extracts the samples in `windows` of the derived series whose name, `le` and `quantile` satisfy
    /// `is_selected`. Within one millisecond the latest point wins, except that deltas are added.
    ///
    /// A delta point also gets a zero sample at its start time if there is no sample there. This preserves the
    /// interval that the delta covers, even if it starts before the windows.
    pub(crate) fn extract(
        &mut self,
        names: &Arc<Names>,
        lane: &Lane<'_>,
        is_selected: impl Fn(&Labels) -> bool,
        windows: &Windows,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<(), QueryError> {
        let found = &lane.points;
        self.reset(names, names.kind.is_delta());
        let mut uncharged_bytes = 0;
        let mut instants = Instants::new(lane, windows);
        let mut rows = found.rows();
        while let Some(row) = rows.next() {
            if uncharged_bytes > CHARGE_BATCH_BYTES {
                memory.add(std::mem::take(&mut uncharged_bytes))?;
            }
            let Some(instant) = instants.at(row) else { continue };
            if is_marker(found, row) {
                for (_, series) in self.selected() {
                    uncharged_bytes += SAMPLE_BYTES;
                    push(series, instant.time_ms, f64::from_bits(STALE), None);
                }
                continue;
            }
            let value = found.value(row);
            uncharged_bytes += self.append(names, value, &instant, &is_selected, memory)?;
            let regular = instants.regular_after(row);
            if let (ValueRef::Histogram(histogram), false) = (value, regular.is_empty()) {
                let len_max = RUN_POINTS.min(RUN_SAMPLES / (3 + histogram.bucket_counts.len()));
                let run = found.histogram_run(row..regular.end.min(regular.start + len_max));
                if run.counts.len() > 1 && run.explicit_bounds.is_sorted_by(|lower, upper| lower < upper) {
                    rows.start = row + run.counts.len();
                    uncharged_bytes +=
                        SAMPLE_BYTES * self.append_run(&run, instants.times_ms(row + 1..rows.start));
                }
            }
        }
        for PartSeries { part, samples, .. } in
            self.series.iter_mut().filter(|of| !of.samples.times.is_empty())
        {
            if !lane.births.is_empty() {
                memory.add(2 * size_of_val(lane.births))?;
            }
            describe(samples, lane, *part, windows);
        }
        if memory.bytes() > REUSED_BYTES_MAX {
            self.names = None;
        }
        Ok(())
    }

    /// Appends a point to its selected series. Returns the new memory that it has not charged, in bytes.
    fn append(
        &mut self,
        names: &Names,
        point: ValueRef<'_>,
        &Instant { time_ms, gap_ms }: &Instant,
        is_selected: impl Fn(&Labels) -> bool,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<usize, QueryError> {
        let native = native(point);
        let mut nth = 0;
        let mut charged = Ok(());
        let mut uncharged_bytes = 0;
        parts_of(point, &mut |part, value| {
            let histogram = native.as_ref().filter(|_| part == Part::Native).cloned();
            if charged.is_err() || (part == Part::Native && histogram.is_none()) {
                return;
            }
            let found = self.find(part, &mut nth, || {
                let labels = names.labels(&Labels::default(), part);
                // A single point can have any number of buckets.
                uncharged_bytes += 2 * size_of::<PartSeries>() + labels.bytes();
                if uncharged_bytes > CHARGE_BATCH_BYTES {
                    charged = memory.add(std::mem::take(&mut uncharged_bytes));
                }
                let samples = LeafSeries { delta: names.kind.is_delta(), ..LeafSeries::default() };
                PartSeries { part, labels, is_selected: None, samples }
            });
            if *found.is_selected.get_or_insert_with(|| is_selected(&found.labels)) {
                let series = &mut found.samples;
                uncharged_bytes += SAMPLE_BYTES + histogram.as_deref().map_or(0, NativeHistogram::bytes);
                if let Some(start_ms) = gap_ms {
                    uncharged_bytes += 2 * SAMPLE_BYTES;
                    series.marks.push(start_ms);
                    push(series, start_ms, 0.0, histogram.as_deref().map(|h| Arc::new(h.emptied())));
                }
                push(series, time_ms, value, histogram);
            }
        });
        Ok(charged.map(|()| uncharged_bytes)?)
    }

    /// Same as [`Self::append`] for the regular points of a run after the first one, which was appended last. Follows
    /// the order of [`parts_of`]. Returns the number of samples.
    fn append_run(&mut self, run: &HistogramRun<'_>, times_ms: impl Iterator<Item = i64>) -> usize {
        let Parts { series, last, run_times, run_counts, .. } = self;
        run_times.clear();
        run_times.extend(times_ms);
        let mut slots = last.iter().map(|(_, slot)| *slot);
        let mut samples = 0;
        let mut append_next = |append_values: &dyn Fn(&mut Vec<f64>)| {
            let part = &mut series[slots.next().expect("the first point has the same parts")];
            if part.is_selected == Some(true) {
                part.samples.times.extend_from_slice(run_times);
                append_values(&mut part.samples.values);
                samples += run_times.len();
            }
        };
        let as_floats =
            |values: &mut Vec<f64>, counts: &[u64]| values.extend(counts.iter().map(|count| *count as f64));

        // OTLP counts are per bucket, but `le` buckets are cumulative. Keep one running total per point, so
        // that each output series is appended in one piece.
        let width = run.bucket_counts.len() / run.counts.len();
        run_counts.clear();
        run_counts.resize(run.counts.len() - 1, 0);
        for (bucket, bound) in run.explicit_bounds.iter().take(width).enumerate() {
            for (below, counts) in run_counts.iter_mut().zip(run.bucket_counts[width..].chunks_exact(width)) {
                *below = below.saturating_add(counts[bucket]);
            }
            if bound.is_finite() {
                append_next(&|values| as_floats(values, run_counts));
            }
        }

        // The `+Inf` bucket and `_count`.
        (0..2).for_each(|_| append_next(&|values| as_floats(values, &run.counts[1..])));
        if let [Some(_), sums @ ..] = run.sums {
            append_next(&|values| values.extend(sums.iter().map(|sum| sum.unwrap_or_default())));
        }
        samples
    }

    /// Returns the extracted series that have samples, each with its name and any `le` or `quantile`.
    pub(crate) fn selected(&mut self) -> impl Iterator<Item = (&Labels, &mut LeafSeries)> {
        let series = self.series.iter_mut().filter(|part| !part.samples.times.is_empty());
        series.map(|part| (&part.labels, &mut part.samples))
    }

    /// Same as [`Parts::extract`] for a series of any kind, but returns the samples instead of keeping them.
    pub(crate) fn extract_owned(
        &mut self,
        names: &Arc<Names>,
        lane: &Lane<'_>,
        is_selected: impl Fn(&Labels) -> bool,
        windows: &Windows,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<Vec<(Part, LeafSeries)>, QueryError> {
        if names.kind.is_scalar() {
            let mut samples = LeafSeries::default();
            memory.add(2 * SAMPLE_BYTES * lane.points.rows().len())?;
            extract_scalars(lane, windows, &mut samples, memory)?;
            return Ok(Vec::from_iter((!samples.times.is_empty()).then_some((Part::Value, samples))));
        }
        self.extract(names, lane, is_selected, windows, memory)?;
        let series = self.series.iter_mut().filter(|part| !part.samples.times.is_empty());
        Ok(series.map(|part| (part.part, std::mem::take(&mut part.samples))).collect())
    }

    fn reset(&mut self, names: &Arc<Names>, delta: bool) {
        if self.series.len() > REUSED_PARTS_MAX
            || !self.names.as_ref().is_some_and(|last| Arc::ptr_eq(last, names))
        {
            *self = Parts { names: Some(names.clone()), ..Parts::default() };
        }
        for part in &mut self.series {
            part.is_selected = None;
            part.samples.reset(delta);
        }
    }

    /// Returns the output series for `part` (a bucket, `_sum` and so on), creating it with `make` if needed.
    /// `nth` counts the calls for the current data point and indexes the lookup cache.
    fn find(&mut self, part: Part, nth: &mut usize, make: impl FnOnce() -> PartSeries) -> &mut PartSeries {
        let slot = match self.last.get(*nth) {
            Some((last, slot)) if *last == part => *slot,
            _ => {
                let series = &mut self.series;
                let slot = *self.indexes.entry(part).or_insert_with(|| {
                    series.push(make());
                    series.len() - 1
                });
                self.last.truncate(*nth);
                self.last.push((part, slot));
                slot
            }
        };
        *nth += 1;
        &mut self.series[slot]
    }
}

/// Converts a point to a native histogram. Returns `None` for other point types and unsupported scales.
fn native(value: ValueRef<'_>) -> Option<Arc<NativeHistogram>> {
    match value {
        ValueRef::ExponentialHistogram(histogram) => NativeHistogram::of(histogram).map(Arc::new),
        _ => None,
    }
}

fn push(series: &mut LeafSeries, time_ms: i64, value: f64, histogram: Option<Arc<NativeHistogram>>) {
    match (series.times.last(), series.values.last_mut()) {
        (Some(last_ms), Some(last)) if *last_ms == time_ms => {
            let add = series.delta && !super::is_stale(value) && !super::is_stale(*last);
            *last = if add { *last + value } else { value };
            if let Some(kept) = series.histograms.last_mut() {
                match (kept, histogram) {
                    (Some(kept), Some(more)) if add => Arc::make_mut(kept).add(&more, 1.0),
                    (kept, histogram) => *kept = histogram,
                }
            }
        }
        _ => {
            if histogram.is_some() || !series.histograms.is_empty() {
                series.histograms.push(histogram);
            }
            series.times.push(time_ms);
            series.values.push(value);
        }
    }
}
