//! Presents delta points as counters.
//!
//! A delta series is the running total of its points. If there is no sample at a point's start time, the previous total is
//! repeated there, so that an isolated delta has a slope. For a query that uses the total itself and not its changes, the
//! counter restarts from zero at the beginning of each two-hour [`Window`], so that all requests agree on it.
//!
//! A change is the sum of its [`Increments`], not the difference of two totals. Totals have the rounding errors and the coarsest
//! buckets of all earlier points, which depend on the range of the query.

use std::sync::Arc;

use oteld_columnar::model::Window;
use oteld_columnar::scan::{MemoryReservation, SamplesCopy, ScanBudget, SeriesSamples};
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use serde::{Deserialize, Serialize};

use super::instants::millis;
use super::neighbours::{NEIGHBOURS, Reading};
use super::runs::SIMULTANEOUS_MS;
use super::{MARGIN_MS, is_monotonic};
use crate::labels::{METRIC_NAME, Matcher};
use crate::merge::Samples;
use crate::native::NativeHistogram;
use crate::{Histograms, LeafSeries, Sample, Selector, Windows, is_stale};

const PERIOD_MS: i64 = (Window::NANOS / 1_000_000) as i64;

/// Removes the deltas that the next one includes: after a failed export, some senders extend the interval instead of
/// retrying. Returns `None` if there are none.
#[inline]
pub(super) fn without_repeats<'a>(
    found: &SeriesSamples<'a>,
    budget: &'a ScanBudget,
) -> Result<Option<SamplesCopy<'a>>, QueryError> {
    let starts = found.start_times_unix_nano;
    let ascend = starts
        .iter()
        .zip(&starts[1..])
        .fold(true, |all, (start, next)| all & ((start < next) | (*next == 0)));
    if ascend {
        return Ok(None);
    }
    let mut memory = budget.reservation();
    memory.add(3 * size_of::<usize>() * starts.len())?;
    let mut by_start = Vec::from_iter(found.rows());
    by_start.sort_by_key(|row| starts[*row]);
    let is_start =
        |time: u64| by_start.binary_search_by_key(&millis(time), |row| millis(starts[*row])).is_ok();
    let is_end =
        |time: u64| found.times_unix_nano.binary_search_by_key(&millis(time), |end| millis(*end)).is_ok();
    let mut kept = Vec::with_capacity(starts.len());
    let mut end = 0;
    for rows in by_start.chunk_by(|a, b| starts[*a] == starts[*b]) {
        cancellation_point();
        let last = rows[rows.len() - 1];
        let earlier = by_start[..end].iter().rev().take(NEIGHBOURS);
        end += rows.len();
        let mut neighbours = earlier.chain(by_start[end..].iter().take(NEIGHBOURS));
        // Senders whose start time never changes send ordinary deltas. A real interval adjoins its neighbours.
        let is_repeated = rows.len() > 1
            && rows.windows(2).all(|pair| extends(found, pair[0], pair[1]))
            && (is_end(starts[last])
                || is_start(found.times_unix_nano[last])
                || neighbours.any(|other| is_on_schedule(found, rows, *other)));
        kept.extend_from_slice(if is_repeated { &rows[rows.len() - 1..] } else { rows });
    }
    kept.sort_unstable();
    let rows = kept.iter().map(|row| (*row, *row));
    Ok((kept.len() < starts.len()).then(|| SamplesCopy::new(found, rows, budget)).transpose()?)
}

/// Returns whether the point at `later` can include the one at `earlier`, which has the same start time.
fn extends(found: &SeriesSamples<'_>, earlier: usize, later: usize) -> bool {
    Reading::of(found, earlier).zip(Reading::of(found, later)).is_some_and(|(from, to)| {
        // Deltas with equal ends are from different replicas. One that ends at the start time has an unknown start.
        to.time_ms > from.time_ms
            && to
                .start_ms
                .is_some_and(|start_ms| start_ms < from.time_ms && to.time_ms - start_ms < MARGIN_MS)
            && (to.count >= from.count || !is_monotonic(found.series.metric.kind))
    })
}

/// Returns whether `rows`, which have one start time, are whole export intervals away from the ordinary delta at `other`. Behind
/// gateways, the deltas that adjoin them can be in other streams. A restart would have shifted the times of the exports.
fn is_on_schedule(found: &SeriesSamples<'_>, rows: &[usize], other: usize) -> bool {
    let span = |row: usize| millis(found.start_times_unix_nano[row])..millis(found.times_unix_nano[row]);
    let first = span(rows[0]);
    let other = span(other);
    let interval_ms = first.end - first.start;
    let gap_ms = (first.start - other.end).max(other.start - span(rows[rows.len() - 1]).end);
    (other.end - other.start - interval_ms).abs() < SIMULTANEOUS_MS
        && (0..MARGIN_MS).contains(&gap_ms)
        && (gap_ms + SIMULTANEOUS_MS) % interval_ms < 2 * SIMULTANEOUS_MS
}

/// The points of a delta series as they were sent, without the stale markers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Increments {
    pub(crate) values: Vec<f64>,
    /// Either empty or as long as `values`.
    pub(crate) histograms: Histograms,
}

/// Converts a delta series to running totals, charges `memory` for them, and returns the points. Totals omit NaN and
/// infinities, which would replace all later ones.
pub(crate) fn accumulate(
    series: &mut LeafSeries,
    memory: &mut MemoryReservation<'_>,
) -> Result<Increments, QueryError> {
    memory.add(size_of_val(&series.values[..]) + size_of_val(&series.histograms[..]))?;
    let mut increments = Increments {
        values: Vec::with_capacity(series.values.len()),
        histograms: Vec::with_capacity(series.histograms.len()),
    };
    let finite = |value: f64| if value.is_finite() { value } else { 0.0 };
    let mut sum = 0.0;
    let mut total: Option<NativeHistogram> = None;
    for (at, value) in series.values.iter_mut().enumerate().filter(|(_, value)| !is_stale(**value)) {
        increments.values.push(*value);
        sum += finite(*value);
        *value = sum;
        let Some(slot) = series.histograms.get_mut(at) else { continue };
        increments.histograms.push(slot.clone());
        if let Some(histogram) = slot {
            let total = total.get_or_insert_with(|| histogram.emptied());
            let sum = total.sum + finite(histogram.sum);
            total.add(histogram, 1.0);
            total.sum = sum;
            memory.add(total.bytes())?;
            *histogram = Arc::new(total.clone());
        }
    }
    for omitted in &mut series.omitted {
        if let Some(previous) =
            series.times.partition_point(|time_ms| *time_ms < omitted.before_ms).checked_sub(1)
        {
            let histogram = series.histograms.get(previous).and_then(Option::as_deref);
            let bytes = omitted.bytes();
            omitted.add_to_each(series.values[previous], histogram);
            memory.add(omitted.bytes().saturating_sub(bytes))?;
        }
    }
    series.delta = false;
    Ok(increments)
}

/// Where the running totals of a selector begin, if the query uses more than their changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// The points after this time count, in Unix milliseconds.
    after_ms: i64,
    /// The total at a step restarts at the last period boundary that is at least this long before the step. `None` if
    /// totals never restart, as for the rate of a subquery, whose samples must continue each other.
    lead_ms: Option<i64>,
}

impl Totals {
    pub(crate) fn new(windows: &Windows, restarts: bool) -> Self {
        let after_ms = if restarts { period_start(windows.start_ms() + 1) } else { windows.start_ms() };
        Totals { after_ms, lead_ms: restarts.then_some(0) }
    }

    /// Gives the selectors of each metric one origin, so that `x - x offset 10m` is the increase in between.
    pub(crate) fn share_origins(selectors: &mut [Selector]) {
        let is_name = |matcher: &&Matcher| matcher.name == METRIC_NAME;
        let own = Vec::from_iter(selectors.iter().map(|selector| {
            (
                Vec::from_iter(selector.matchers.iter().filter(is_name).cloned()),
                selector.windows,
                selector.totals,
            )
        }));
        for (selector, (name, windows, _)) in selectors.iter_mut().zip(&own) {
            let Some(totals) = &mut selector.totals else { continue };
            for (_, other_windows, other) in own.iter().filter(|(other, ..)| other == name) {
                let Some(other) = other else { continue };
                let lead_ms = windows.first_ms - other_windows.first_ms;
                let moves_alike =
                    other.lead_ms.is_some() && lead_ms == windows.last_ms - other_windows.last_ms;
                totals.after_ms = totals.after_ms.min(other.after_ms);
                totals.lead_ms = totals.lead_ms.filter(|_| moves_alike).map(|own_ms| own_ms.max(lead_ms));
            }
        }
    }

    /// Returns whether the totals restart in each period.
    pub(crate) fn restart(&self) -> bool {
        self.lead_ms.is_some()
    }

    /// Returns whether the totals begin with those of an earlier selector.
    pub(crate) fn is_shared(&self, windows: &Windows) -> bool {
        self.after_ms < Totals::new(windows, self.restart()).after_ms
    }

    /// Returns the range of the delta points that a selector with `windows` needs.
    pub(crate) fn windows(&self, windows: &Windows) -> Windows {
        Windows::whole(self.after_ms, windows.last_ms)
    }

    /// Returns the time from which the total at `time_ms` counts; `None` if it counts from the first point.
    pub(crate) fn origin_ms(&self, time_ms: i64) -> Option<i64> {
        self.lead_ms.map(|lead_ms| period_start(time_ms - lead_ms))
    }
}

/// Returns the last period boundary before `time_ms`. A point at a boundary belongs to the period that it ends.
pub(crate) fn period_start(time_ms: i64) -> i64 {
    (time_ms - 1).div_euclid(PERIOD_MS) * PERIOD_MS
}

/// Returns the part of the running total at the sample `at` that was counted after `origin_ms`.
pub(crate) fn total_since(series: &Samples<'_>, at: usize, origin_ms: i64) -> Sample {
    let earlier = series.times[..=at].partition_point(|time_ms| *time_ms <= origin_ms);
    let base = (0..earlier).rfind(|base| !is_stale(series.values[*base]));
    let histogram = |at: usize| series.histograms.get(at).and_then(Option::as_ref);
    match (histogram(at), base.and_then(histogram)) {
        (Some(total), Some(base)) => {
            let mut since = NativeHistogram::clone(total);
            since.add(base, -1.0);
            Sample::Histogram(Arc::new(since))
        }
        (Some(total), None) => Sample::Histogram(total.clone()),
        (None, _) => Sample::Float(series.values[at] - base.map_or(0.0, |base| series.values[base])),
    }
}

/// Makes running totals restart in each period, for readers of raw samples. A zero just before the first sample of a period
/// shows the reset to them even if that sample is not less than the previous one.
pub(crate) fn restart_each_period(series: &Samples<'_>) -> LeafSeries {
    let mut restarted = LeafSeries::default();
    let mut push = |time_ms: i64, sample: Sample| {
        let (value, histogram) = match sample {
            Sample::Float(value) => (value, None),
            Sample::Histogram(histogram) => (histogram.count, Some(histogram)),
        };
        restarted.times.push(time_ms);
        restarted.values.push(value);
        restarted.histograms.extend((!series.histograms.is_empty()).then_some(histogram));
    };
    for (at, &time_ms) in series.times.iter().enumerate() {
        if is_stale(series.values[at]) {
            push(time_ms, Sample::Float(series.values[at]));
            continue;
        }
        let origin_ms = period_start(time_ms);
        let total = total_since(series, at, origin_ms);
        let follows_boundary = at > 0 && series.times[at - 1] <= origin_ms && origin_ms + 1 < time_ms;
        if follows_boundary && series.values[at] != series.values[at - 1] {
            let zero = match &total {
                Sample::Float(_) => Sample::Float(0.0),
                Sample::Histogram(histogram) => Sample::Histogram(Arc::new(histogram.emptied())),
            };
            push(time_ms - 1, zero);
        }
        push(time_ms, total);
    }
    restarted
}
