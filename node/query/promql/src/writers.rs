//! Separates the processes that write one stream at the same time (`docs/adr/0048-concurrent-writers.md`).
//!
//! Replicas without an instance id send equal resources, so their cumulative points are stored as one series. Each such
//! *writer* has its own start time, and covers the time from then until its last point. Writers whose times overlap go to
//! different *lanes*, and each lane becomes a Prometheus series. A writer that starts after another has ended continues its
//! lane, so a restart makes no new series.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;
use oteld_columnar::model::{MetricKind, Series};
use oteld_columnar::scan::{SamplesCopy, ScanBudget, SeriesSamples};
use oteld_query_foundation::QueryError;
use serde::{Deserialize, Serialize};

use super::instants::millis;
use super::labels::{Labels, METRIC_NAME};
use super::samples::is_delta;
use super::{LeafSeries, Windows};

/// Temporary memory per point for separating a series, if every point has another writer.
const SEPARATION_BYTES: usize = 192;

/// A counter is suspect if it decreases without a restart at least this often, and in at least a quarter of its samples.
const DECREASES_MIN: usize = 3;

/// The points of a series that have the same start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    /// 0 if no point of the series has a start time.
    pub start_unix_nano: u64,
    /// The times of the first and the last point, in Unix milliseconds.
    pub first_ms: i64,
    pub last_ms: i64,
}

/// The time that consecutive writers cover. The default stands for points without start times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Extent {
    /// The start time of the first writer.
    first_start_unix_nano: u64,
    /// The time of the last point, in Unix milliseconds.
    last_ms: i64,
    /// The start time of the last writer.
    last_start_unix_nano: u64,
}

impl Extent {
    /// Returns the extent of the writers of one lane, which are in time order.
    pub(crate) fn of(writers: &[Writer]) -> Self {
        let mut known = writers.iter().filter(|writer| writer.start_unix_nano != 0);
        let Some(first) = known.next() else { return Extent::default() };
        let last = known.next_back().unwrap_or(first);
        Extent {
            first_start_unix_nano: first.start_unix_nano,
            last_ms: last.last_ms,
            last_start_unix_nano: last.start_unix_nano,
        }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.first_start_unix_nano == 0
    }
}

/// Returns the lane of each extent, counting from 0. An extent continues the lane that its first writer ends, or else the
/// lane that ended last before it started. The result does not depend on the order of `extents`.
pub(crate) fn assign_lanes(extents: &[Extent]) -> Vec<usize> {
    let mut order = Vec::from_iter((0..extents.len()).filter(|index| !extents[*index].is_unknown()));
    order.sort_by_key(|index| extents[*index]);
    let mut lanes = vec![0; extents.len()];
    // The end of each lane, and the lanes by the start time of their last writer.
    let mut ends = BTreeSet::<(i64, usize)>::new();
    let mut by_writer = BTreeMap::<u64, (i64, usize)>::new();
    for index in order {
        let Extent { first_start_unix_nano, last_ms, last_start_unix_nano } = extents[index];
        let same_writer = by_writer.remove(&first_start_unix_nano).filter(|end| ends.contains(end));
        let free = || ends.range(..=(millis(first_start_unix_nano), usize::MAX)).next_back().copied();
        let (previous_ms, lane) = same_writer.or_else(free).unwrap_or((last_ms, ends.len()));
        ends.remove(&(previous_ms, lane));
        let end = (last_ms.max(previous_ms), lane);
        ends.insert(end);
        by_writer.insert(last_start_unix_nano, end);
        lanes[index] = lane;
    }
    lanes
}

/// Returns whether a metric's points count from their start time, which then identifies their writer.
pub fn is_cumulative(kind: MetricKind) -> bool {
    kind != MetricKind::Gauge && !is_delta(kind)
}

/// Visits the points and the writers of each lane of a series. A series that is not cumulative has one lane without writers.
#[inline]
pub fn each_lane(
    found: &SeriesSamples<'_>,
    budget: &ScanBudget,
    mut visit: impl FnMut(&SeriesSamples<'_>, &[Writer]) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    let is_cumulative = is_cumulative(found.series.metric.kind);
    let starts = found.start_times_unix_nano;
    if is_cumulative && starts.iter().fold(false, |differs, start| differs | (*start != starts[0])) {
        return separate(found, budget, &mut visit);
    }
    let times = found.times_unix_nano;
    let only = Writer {
        start_unix_nano: starts[0],
        first_ms: millis(times[0]),
        last_ms: millis(times[times.len() - 1]),
    };
    visit(found, &[only][..usize::from(is_cumulative)])
}

type LaneVisitor<'a> = &'a mut dyn FnMut(&SeriesSamples<'_>, &[Writer]) -> Result<(), QueryError>;

#[inline(never)]
fn separate(
    found: &SeriesSamples<'_>,
    budget: &ScanBudget,
    visit: LaneVisitor<'_>,
) -> Result<(), QueryError> {
    let mut memory = budget.reservation();
    memory.add(SEPARATION_BYTES * found.rows().len())?;
    let (writers, writer_of_row) = find_writers(found);
    let lane_of_writer = assign_lanes(&Vec::from_iter(writers.chunks(1).map(Extent::of)));
    let count = lane_of_writer.iter().max().map_or(0, |last| last + 1);
    if count == 1 {
        return visit(found, &writers);
    }
    let mut lanes = vec![(Vec::new(), Vec::new()); count];
    writers.iter().zip(&lane_of_writer).for_each(|(writer, lane)| lanes[*lane].0.push(*writer));
    found
        .rows()
        .zip(writer_of_row)
        .for_each(|(row, writer)| lanes[lane_of_writer[writer]].1.push((row, row)));
    for (writers, rows) in lanes {
        visit(&SamplesCopy::new(found, rows.into_iter(), budget)?.samples(), &writers)?;
    }
    Ok(())
}

/// Returns the writers in the order of their first points, and the index of each point's writer. A point without a valid
/// start time belongs to the writer of its neighbour.
fn find_writers(found: &SeriesSamples<'_>) -> (Vec<Writer>, Vec<usize>) {
    let valid_start = |row: usize| {
        Some(found.start_times_unix_nano[row])
            .filter(|start| (1..=found.times_unix_nano[row]).contains(start))
    };
    let mut start_unix_nano = found.rows().find_map(valid_start).unwrap_or(0);
    let mut writers: Vec<Writer> = Vec::new();
    let mut indexes = HashMap::default();
    let writer_of = |row: usize| {
        let time_ms = millis(found.times_unix_nano[row]);
        start_unix_nano = valid_start(row).unwrap_or(start_unix_nano);
        let index = *indexes.entry(start_unix_nano).or_insert_with(|| {
            writers.push(Writer { start_unix_nano, first_ms: time_ms, last_ms: time_ms });
            writers.len() - 1
        });
        writers[index].last_ms = time_ms;
        index
    };
    let writer_of_row = found.rows().map(writer_of).collect();
    (writers, writer_of_row)
}

/// Returns a warning if a counter keeps decreasing without a new start time. Its writers then have equal start times, or
/// none. `derived` has the name and any `le` or `quantile` of `samples`, which were selected by `windows`.
pub(crate) fn mixed_writers_warning(
    series: &Series,
    derived: &Labels,
    samples: &LeafSeries,
    windows: &Windows,
) -> Option<String> {
    let LeafSeries { times, values, births, omitted, .. } = samples;
    let kind = series.metric.kind;
    if !is_cumulative(kind) || matches!(kind, MetricKind::Sum { monotonic: false, .. }) {
        return None;
    }
    let hidden: usize = omitted.iter().map(|omitted| omitted.hidden_resets as usize).sum();
    let decreases = values.iter().zip(&values[1..]).map(|(before, value)| usize::from(value < before));
    if hidden + decreases.sum::<usize>() < DECREASES_MIN {
        return None;
    }

    // Restarts between two windows are unknown.
    let window_of = |time_ms: i64| (windows.first_ms - time_ms).div_euclid(windows.step_ms);
    let is_unexplained = |at: &usize| {
        let next_birth = births.get(births.partition_point(|birth_ms| *birth_ms <= times[at - 1]));
        values[*at] < values[at - 1]
            && next_birth.is_none_or(|birth_ms| *birth_ms >= times[*at])
            && (windows.range_ms >= windows.step_ms || window_of(times[at - 1]) == window_of(times[*at]))
    };
    let unexplained = hidden + (1..values.len()).filter(is_unexplained).count();
    let count = values.len() + omitted.iter().map(|omitted| omitted.count as usize).sum::<usize>();
    let name = derived.get(METRIC_NAME);
    let may_decrease = !kind.is_scalar() && (name.ends_with("_sum") || !derived.get("quantile").is_empty());
    (unexplained >= DECREASES_MIN && 4 * unexplained >= count && !may_decrease).then(|| {
        format!(
            "the counter {name:?} keeps decreasing without a new start time, so its rates are wrong: if several \
             processes send it, give each its own `service.instance.id`"
        )
    })
}
