//! The model by which OpenTelemetry points become the samples of Prometheus series (`docs/metrics-model.md`).
//!
//! Everything that reads samples goes through it: queries, rules, rollups, remote read and federation.
//!
//! 1. On a storage node, [`each_lane`] divides the points of a stored series among its concurrent [`writers`], finds the
//!    [`resets`] of each, and drops the [`deltas`] that a later one repeats. [`instants`] gives the samples their times.
//! 2. On the front, [`streams`] decides which stored series are one sender, and which one succeeds another. A
//!    [`census`] does the same for the senders of a service whose labels differ.
//!    The other series of their writers show when [`newcomers`] began.
//! 3. The evaluator turns [`deltas`] into running totals.
//!
//! A decision about a point depends only on the points within [`MARGIN_NANOS`] of it, and every scan reads that margin
//! around its range. An instant query therefore has the value of that step of a range query. Only the points of the last
//! 15 s can be [beyond the horizon](crate::Plan::horizon_ms) of a range query. Whether a newcomer is really new
//! depends on a whole day before it, and whether a writer has ended on the points after a pause of any length.

pub(crate) mod writers;
mod neighbours;
mod resets;
pub(crate) mod signed_sums;
pub(crate) mod newcomers;
pub(crate) mod evidence;
pub(crate) mod runs;
pub(crate) mod deltas;
pub(crate) mod instants;
pub(crate) mod streams;
mod gateways;
pub(crate) mod stream_label;
pub(crate) mod census;
pub(crate) mod replacements;
pub(crate) mod doubts;
pub(crate) mod ha_counters;

use std::ops::Range;

use oteld_columnar::model::MetricKind;
use oteld_columnar::scan::{HA_REACH_NANOS_MAX, SamplesCopy, ScanBudget, SeriesSamples};
use oteld_query_foundation::QueryError;

use self::doubts::Doubt;
use self::instants::millis;
use self::newcomers::{Births, Newcomer};
use self::resets::Resets;
use self::runs::Run;
use self::writers::{Arrival, Extent, Writer, Writers};
use crate::translate::is_untyped_prometheus;

/// How far the context of a point reaches in both directions: 7.5 minutes, as for the selection among HA replicas.
pub(crate) const MARGIN_NANOS: u64 = HA_REACH_NANOS_MAX;
/// The same in milliseconds. A point can change the meaning of those up to this long before it.
pub const MARGIN_MS: i64 = (MARGIN_NANOS / 1_000_000) as i64;

/// Returns the half-open range of Unix nanoseconds to scan for the points in `time_unix_nano`.
pub(crate) fn with_margin(time_unix_nano: &Range<u64>) -> Range<u64> {
    time_unix_nano.start.saturating_sub(MARGIN_NANOS)..time_unix_nano.end.saturating_add(MARGIN_NANOS)
}

/// Returns whether a metric's points count from their start time.
pub fn is_cumulative(kind: MetricKind) -> bool {
    kind != MetricKind::Gauge && !kind.is_delta()
}

/// Returns whether a metric's value, or the count of its distribution, decreases only at a reset.
pub(crate) fn is_monotonic(kind: MetricKind) -> bool {
    !matches!(kind, MetricKind::Gauge | MetricKind::Sum { monotonic: false, .. })
}

pub(crate) fn is_cumulative_counter(kind: MetricKind) -> bool {
    is_cumulative(kind) && is_monotonic(kind)
}

/// The points of a stored series that become one Prometheus series, or one for each bucket.
pub(crate) struct Lane<'a> {
    /// The points in the requested range. There is at least one.
    pub points: SeriesSamples<'a>,
    /// The same points, with those in the margins.
    pub context: SeriesSamples<'a>,
    /// The writers of `points`, in time order. Empty if their start times identify none.
    pub writers: &'a [Writer],
    /// The sorted times, in Unix milliseconds, at which a counter started from zero before one of `points`.
    pub births: &'a [i64],
    /// The points whose birth may be much later than their start time.
    pub newcomers: &'a [Newcomer],
    /// The sorted times, in Unix milliseconds, at which the level of a writer ends because another one replaced it.
    pub ends: &'a [i64],
    /// The contradictions that were resolved, each with its time in Unix milliseconds.
    pub doubts: &'a [(i64, Doubt)],
    /// The number of writers in all lanes that a later one may have replaced, or joined.
    undecided_writers: usize,
}

impl Lane<'_> {
    /// Returns the time that the writers cover. It includes their successors in the margin, or the front would give the lane to
    /// a replica that starts before the next point.
    pub(crate) fn extent(&self) -> Extent {
        let times = self.context.times_unix_nano;
        Extent::of(self.writers).until(millis(times[times.len() - 1]))
    }

    /// Returns the runs that have some of `points`.
    pub(crate) fn runs(&self) -> Vec<Run> {
        let times = self.points.times_unix_nano;
        let mut runs = Run::all(&self.context);
        runs.retain(|run| run.last_ms >= millis(times[0]) && run.first_ms <= millis(times[times.len() - 1]));
        runs
    }
}

/// Visits the lanes that have points in `range`, a half-open range of Unix nanoseconds. `found` must include the points
/// [in the margins](with_margin).
#[inline]
pub(crate) fn each_lane(
    found: &SeriesSamples<'_>,
    range: &Range<u64>,
    known_births: &Births,
    arrival: Arrival,
    budget: &ScanBudget,
    mut visit: impl FnMut(&Lane<'_>) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    let kind = found.series.metric.kind;
    let Some(points) = found.within(range) else { return Ok(()) };
    let lane = Lane {
        points,
        context: *found,
        writers: &[],
        births: &[],
        newcomers: &[],
        ends: &[],
        doubts: &[],
        undecided_writers: 0,
    };
    if kind.is_delta() {
        let Some(kept) = deltas::without_repeats(found, budget)? else { return visit(&lane) };
        let context = kept.samples();
        return context.within(range).map_or(Ok(()), |points| visit(&Lane { points, context, ..lane }));
    }
    let starts = found.start_times_unix_nano;
    if kind == MetricKind::Gauge {
        if starts.iter().fold(0, |any, start| any | start) == 0 {
            return visit(&lane);
        }
        // Remote write states no type, but only counters have lasting start times. Their labels name one writer.
        let is_moving = starts.is_sorted_by(|start, next| start < next);
        if is_untyped_prometheus(&found.series.metric) && !(is_moving && starts.len() > 2) {
            let first = found.times_unix_nano.partition_point(|time| *time < range.start);
            let Resets { births, doubts, .. } =
                Resets::find(found, first..first + points.rows().len(), known_births);
            return visit(&Lane { births: &births, doubts: &doubts, ..lane });
        }
        if is_moving {
            return visit(&lane);
        }
    }
    if starts.iter().fold(false, |differs, start| differs | (*start != starts[0])) {
        return each_lane_of_several_writers(found, range, known_births, arrival, budget, &mut visit);
    }

    // Only the first point of a single writer can follow a reset.
    let times = points.times_unix_nano;
    let writer = Writer {
        start_unix_nano: starts[0],
        first_ms: millis(times[0]),
        last_ms: millis(found.times_unix_nano[starts.len() - 1]),
    };
    let is_first = times[0] == found.times_unix_nano[0];
    let Resets { births, newcomers, doubts } = Resets::find(found, 0..usize::from(is_first), known_births);
    visit(&Lane { writers: &[writer], births: &births, newcomers: &newcomers, doubts: &doubts, ..lane })
}

#[inline(never)]
fn each_lane_of_several_writers(
    found: &SeriesSamples<'_>,
    range: &Range<u64>,
    known_births: &Births,
    arrival: Arrival,
    budget: &ScanBudget,
    visit: &mut dyn FnMut(&Lane<'_>) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    let mut memory = budget.reservation();
    memory.add(writers::SEPARATION_BYTES * found.rows().len())?;
    let all = Writers::find(found, arrival);
    for (rows, writers) in all.lanes(found, range) {
        let copy = (rows.len() < found.rows().len())
            .then(|| SamplesCopy::new(found, rows.iter().map(|row| (*row, *row)), budget))
            .transpose()?;
        let context = copy.as_ref().map_or(*found, SamplesCopy::samples);
        let Some(points) = context.within(range) else { continue };
        let first = context.times_unix_nano.partition_point(|time| *time < range.start);
        let Resets { births, newcomers, mut doubts } =
            Resets::find(&context, first..first + points.rows().len(), known_births);
        doubts.extend(&all.doubts);
        let mut ends = all.ends(found, &rows);
        ends.retain(|end_ms| *end_ms < millis(range.end));
        visit(&Lane {
            points,
            context,
            writers: &writers,
            births: &births,
            newcomers: &newcomers,
            ends: &ends,
            doubts: &doubts,
            undecided_writers: all.undecided,
        })?;
    }
    Ok(())
}

/// Returns the number of processes that write a stored series at the same time.
///
/// # Errors
/// If `budget` lacks the memory.
pub fn concurrent_writers(found: &SeriesSamples<'_>, budget: &ScanBudget) -> Result<usize, QueryError> {
    let mut count = 0_usize;
    let mut undecided = 0;
    each_lane(found, &(0..u64::MAX), Births::none(), Arrival::Ongoing, budget, |lane| {
        count += 1;
        undecided = lane.undecided_writers;
        Ok(())
    })?;
    Ok(count - undecided.min(count.saturating_sub(1)))
}
