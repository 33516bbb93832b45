//! Separates the processes that write one stream at the same time.
//!
//! Replicas without an instance id send equal resources, so their cumulative points and gauges are stored as one series.
//! Each such *writer* has its own start time, and covers the time from then until its last point. Writers whose times overlap
//! go to different *lanes*, and each lane becomes a Prometheus series. A writer that starts after another has ended continues
//! its lane, so a restart makes no new series.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use foldhash::HashMap;
use itertools::Itertools;
use oteld_columnar::model::MetricKind;
use oteld_columnar::scan::SeriesSamples;
use oteld_env::cancellation_point;
use serde::{Deserialize, Serialize};

use super::doubts::Doubt;
use super::instants::{known_start, millis};
use super::neighbours::{Reading, Step, steps_around};
use super::replacements::Site;
use super::resets::{is_from_sdk, is_relayed};
use super::runs::Run;
use super::{MARGIN_MS, MARGIN_NANOS, is_monotonic};
use crate::translate::has_own_instance;

/// Temporary memory per point for separating a series, if every point has another writer.
pub(super) const SEPARATION_BYTES: usize = 448;

/// A start time that is computed from an uptime varies by up to this much.
const START_JITTER_NANOS: u64 = 2_000_000_000;
const SCATTERED_STARTS_MIN: usize = 3;
const SECOND_NANOS: u64 = 1_000_000_000;

/// The points of a series that have the same start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Writer {
    /// 0 if no point of the series has a start time.
    pub start_unix_nano: u64,
    /// The time of the first point, in Unix milliseconds.
    pub first_ms: i64,
    /// The time of the last point, or up to that of the next one if the writer may not have ended.
    pub last_ms: i64,
}

impl Writer {
    /// Returns the start time in Unix milliseconds, or the time of the first point if the start time is implausible.
    fn start_ms(&self) -> i64 {
        known_start(self.start_unix_nano, self.first_ms).unwrap_or(self.first_ms)
    }
}

/// The time that consecutive writers cover. The default stands for points without start times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Extent {
    /// The start of the first writer, in Unix milliseconds.
    start_ms: i64,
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
            start_ms: first.start_ms(),
            first_start_unix_nano: first.start_unix_nano,
            last_ms: last.last_ms,
            last_start_unix_nano: last.start_unix_nano,
        }
    }

    /// Makes this extent last until `last_ms` at least.
    pub(super) fn until(self, last_ms: i64) -> Self {
        if self.is_unknown() { self } else { Extent { last_ms: self.last_ms.max(last_ms), ..self } }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.first_start_unix_nano == 0
    }

    /// Returns the start of the first writer in Unix milliseconds, if the points have start times.
    fn start_ms(&self) -> Option<i64> {
        (!self.is_unknown()).then(|| self.start_ms.max(millis(self.first_start_unix_nano)))
    }

    /// Returns the start times of the first and the last writer, if the points have any.
    pub(super) fn starts(&self) -> Option<[u64; 2]> {
        (!self.is_unknown()).then_some([self.first_start_unix_nano, self.last_start_unix_nano])
    }
}

/// Returns the lane of each extent, counting from 0. An extent continues the lane that its first writer ends, or else the
/// lane that ended last before it started. The result does not depend on the order of `extents`.
pub(crate) fn assign_lanes(extents: &[Extent]) -> Vec<usize> {
    assign_lanes_in_turn(extents, |_| None)
}

/// Same as [`assign_lanes`] for single writers. One whose first point is long after its start chooses only a margin before that
/// point. Otherwise it would take the lane of a writer whose queries cannot see it.
pub(crate) fn lanes_of_writers(writers: &[Writer]) -> Vec<usize> {
    let first_end_ms = writers.iter().map(|writer| writer.last_ms).min();
    // Until a lane has ended there is no choice, and the start times number the lanes alike in every range.
    let turn_ms =
        |index: usize| Some(writers[index].first_ms - MARGIN_MS).filter(|ms| Some(*ms) > first_end_ms);
    assign_lanes_in_turn(&Vec::from_iter(writers.chunks(1).map(Extent::of)), turn_ms)
}

/// Each extent chooses its lane at its start, or at the Unix millisecond that `turn_ms` has for its index if that is later.
fn assign_lanes_in_turn(extents: &[Extent], turn_ms: impl Fn(usize) -> Option<i64>) -> Vec<usize> {
    let mut order = Vec::from_iter((0..extents.len()).filter(|index| !extents[*index].is_unknown()));
    order.sort_by_key(|index| (extents[*index].start_ms().max(turn_ms(*index)), extents[*index]));
    let mut lanes = vec![0; extents.len()];
    // The end of each lane, and the lanes by the start time of their last writer.
    let mut ends = BTreeSet::<(i64, usize)>::new();
    let mut by_writer = BTreeMap::<u64, (i64, usize)>::new();
    for index in order {
        let Extent { first_start_unix_nano, last_ms, last_start_unix_nano, .. } = extents[index];
        let start_ms = extents[index].start_ms().unwrap_or_default();
        let same_writer = by_writer.remove(&first_start_unix_nano).filter(|end| ends.contains(end));
        let free = || ends.range(..=(start_ms, usize::MAX)).next_back().copied();
        let (previous_ms, lane) = same_writer.or_else(free).unwrap_or((last_ms, ends.len()));
        ends.remove(&(previous_ms, lane));
        let end = (last_ms.max(previous_ms), lane);
        ends.insert(end);
        by_writer.insert(last_start_unix_nano, end);
        lanes[index] = lane;
    }
    lanes
}

/// Whether the points that were due at the end of a scan can still arrive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Arrival {
    Ongoing,
    /// The scan is of a finished day, so a writer that is silent at its end has missed a point.
    Complete,
}

/// The writers of a stored series.
#[derive(Default)]
pub(super) struct Writers {
    /// In the order of their first points.
    writers: Vec<Writer>,
    /// The index of each point's writer.
    of_row: Vec<usize>,
    /// The row of the last point of each replaced writer, and the time at which its level ends, in Unix milliseconds.
    replaced: BTreeMap<usize, i64>,
    pub doubts: Vec<(i64, Doubt)>,
    /// The number of writers that appeared before an earlier one had missed a point.
    pub undecided: usize,
}

impl Writers {
    /// A point without a start time belongs to the writer of its neighbour.
    pub(super) fn find(found: &SeriesSamples<'_>, arrival: Arrival) -> Self {
        // The start time of a gauge can also be that of the interval that it describes.
        let is_gauge = found.series.metric.kind == MetricKind::Gauge;
        let repeats = is_gauge.then(|| times_of_repeated_starts(found));
        let stated_start = |row: usize| {
            let time = found.times_unix_nano[row];
            Some(found.start_times_unix_nano[row]).filter(|start| {
                (1..=time).contains(start) && repeats.as_ref().is_none_or(|repeats| is_near(repeats, time))
            })
        };
        let mut all = Writers::default();
        let mut indexes = HashMap::default();
        // The start time that the previous point states, and that of its writer.
        let mut stated = found.rows().find_map(stated_start).unwrap_or(0);
        let mut start_unix_nano = stated;
        for row in found.rows() {
            cancellation_point();
            let time_ms = millis(found.times_unix_nano[row]);
            if let Some(start) = stated_start(row).filter(|start| *start != stated) {
                stated = start;
                if continues_previous(found, row) {
                    all.doubts.extend((!is_gauge).then_some((time_ms, Doubt::VaryingStart)));
                } else {
                    start_unix_nano = start;
                }
            }
            let index = *indexes.entry(start_unix_nano).or_insert_with(|| {
                all.writers.push(Writer { start_unix_nano, first_ms: time_ms, last_ms: time_ms });
                all.writers.len() - 1
            });
            // A gauge whose other start time has not repeated yet may be from the next writer, which would then overlap.
            if !is_gauge || [0, stated].contains(&found.start_times_unix_nano[row]) {
                all.writers[index].last_ms = time_ms;
            }
            all.of_row.push(index);
        }
        let lifetimes = all.lifetimes(found);
        if !is_monotonic(found.series.metric.kind) {
            let site = Site::of(lifetimes.iter().map(|lifetime| &lifetime.run));
            all.replaced =
                lifetimes.iter().filter_map(|of| Some((of.last_row, site.end_of(&of.run)?))).collect();
        }
        // An instance id says that there is one writer at a time.
        if arrival == Arrival::Ongoing && !has_own_instance(&found.series.resource) {
            all.extend_unconfirmed_ends(found, &lifetimes);
        }
        if !is_gauge {
            all.doubt_scattered_starts();
        }
        all
    }

    fn lifetimes(&self, found: &SeriesSamples<'_>) -> Vec<Lifetime> {
        let times = found.times_unix_nano;
        let mut recent_rows = vec![Vec::with_capacity(Run::POINTS); self.writers.len()];
        for (row, writer) in self.of_row.iter().enumerate().rev() {
            let is_near = (0..MARGIN_MS).contains(&(self.writers[*writer].last_ms - millis(times[row])));
            if is_near && recent_rows[*writer].len() < Run::POINTS {
                recent_rows[*writer].insert(0, row);
            }
        }
        let lifetimes = self.writers.iter().zip(recent_rows).map(|(writer, rows)| Lifetime {
            run: Run {
                first_ms: writer.first_ms,
                start_ms: known_start(writer.start_unix_nano, writer.first_ms),
                ..Run::over(rows.iter().map(|row| millis(times[*row])))
            },
            last_row: rows[rows.len() - 1],
        });
        lifetimes.collect()
    }

    /// Reports writers that have one point each and nearly equal start times. They are probably fewer, whose start times vary.
    fn doubt_scattered_starts(&mut self) {
        let mut single =
            Vec::from_iter(self.writers.iter().filter(|writer| writer.first_ms == writer.last_ms));
        single.sort_unstable_by_key(|writer| writer.start_unix_nano);
        for near in single.windows(SCATTERED_STARTS_MIN) {
            let last = near[SCATTERED_STARTS_MIN - 1];
            let overlap = near.iter().all(|writer| writer.first_ms > last.start_ms());
            if overlap && last.start_unix_nano - near[0].start_unix_nano <= START_JITTER_NANOS {
                self.doubts.extend(near.iter().map(|writer| (writer.first_ms, Doubt::VaryingStart)));
            }
        }
    }

    /// Keeps the lane of each writer occupied until it has missed a point. Before that, a new writer may be a second replica.
    fn extend_unconfirmed_ends(&mut self, found: &SeriesSamples<'_>, lifetimes: &[Lifetime]) {
        let times = found.times_unix_nano;
        let is_counter = is_monotonic(found.series.metric.kind);
        let mut arrivals = BTreeSet::new();
        for (index, &Lifetime { run: lifetime, last_row }) in lifetimes.iter().enumerate() {
            cancellation_point();
            let Some(due_ms) = lifetime.due_ms() else { continue };
            let later = times[last_row..].partition_point(|time| millis(*time) < due_ms) + last_row;
            let has_missed = later < times.len();
            // Whether or not a counter that goes on rising has restarted, its lane has the right increase.
            let goes_on = is_counter
                && last_row + 1 < later
                && step_to(found, last_row + 1).is_some_and(|step| !step.decreases());
            if has_missed || goes_on {
                continue;
            }
            // Other replicas can report before the new writer does.
            let mut others = self.of_row[last_row + 1..later].iter().copied();
            if let Some(new) = others.find(|other| self.writers[*other].start_ms() >= lifetime.last_ms) {
                self.writers[index].last_ms = due_ms;
                arrivals.insert(new);
                // The increase of a counter is the same either way.
                self.doubts
                    .extend((!is_counter).then_some((self.writers[new].first_ms, Doubt::MayHaveEnded)));
            }
        }
        self.undecided = arrivals.len();
    }

    /// Returns the rows of each lane, and those of its writers that have points in a half-open range of Unix nanoseconds.
    pub(super) fn lanes(
        &self,
        found: &SeriesSamples<'_>,
        range: &Range<u64>,
    ) -> Vec<(Vec<usize>, Vec<Writer>)> {
        let lane_of_writer = lanes_of_writers(&self.writers);
        let mut lanes =
            vec![(Vec::new(), Vec::new()); lane_of_writer.iter().max().map_or(0, |last| last + 1)];
        let mut is_listed = vec![false; self.writers.len()];
        for (row, &index) in self.of_row.iter().enumerate() {
            let (rows, writers) = &mut lanes[lane_of_writer[index]];
            rows.push(row);
            let time = found.times_unix_nano[row];
            if range.contains(&time) && !std::mem::replace(&mut is_listed[index], true) {
                writers.push(Writer { first_ms: millis(time), ..self.writers[index] });
            }
        }
        lanes
    }

    /// Returns the times at which the replaced writers of a lane end before the lane has another point.
    pub(super) fn ends(&self, found: &SeriesSamples<'_>, lane_rows: &[usize]) -> Vec<i64> {
        let ends = lane_rows.iter().enumerate().filter_map(|(index, row)| {
            let end_ms = *self.replaced.get(row)?;
            let next_ms = lane_rows.get(index + 1).map(|next| millis(found.times_unix_nano[*next]));
            next_ms.is_none_or(|next_ms| end_ms < next_ms).then_some(end_ms)
        });
        ends.collect()
    }
}

/// The time in which a writer reported.
struct Lifetime {
    run: Run,
    last_row: usize,
}

/// Returns the sorted times of the points that have the start time of an earlier point within the margin.
fn times_of_repeated_starts(found: &SeriesSamples<'_>) -> Vec<u64> {
    let mut last_times = HashMap::default();
    let points = found.times_unix_nano.iter().zip(found.start_times_unix_nano);
    let repeats = points.filter(|(time, start)| {
        **start != 0 && last_times.insert(**start, **time).is_some_and(|last| **time - last < MARGIN_NANOS)
    });
    repeats.map(|(time, _)| *time).collect()
}

/// Returns whether one of some sorted times is within the margin of `time_unix_nano`.
fn is_near(times_unix_nano: &[u64], time_unix_nano: u64) -> bool {
    let first = times_unix_nano.partition_point(|time| time.saturating_add(MARGIN_NANOS) <= time_unix_nano);
    times_unix_nano.get(first).is_some_and(|time| time.abs_diff(time_unix_nano) < MARGIN_NANOS)
}

fn step_to(found: &SeriesSamples<'_>, row: usize) -> Option<Step> {
    Some(Step { from: Reading::of(found, row.checked_sub(1)?)?, to: Reading::of(found, row)? })
}

/// Returns whether the point at `row` is from the same counter as the previous point, although its start time says that it
/// is from another that ran at the same time.
fn continues_previous(found: &SeriesSamples<'_>, row: usize) -> bool {
    let Some(step @ Step { from, to }) = step_to(found, row) else { return false };
    if to.start_ms.is_none() || !step.changes_start() || step.claims_restart() {
        return false;
    }
    let has_id = has_own_instance(&found.series.resource);
    let is_relayed = is_relayed(found.series);
    let is_from_sdk = is_from_sdk(found.series);
    let is_similar = from.start_unix_nano.abs_diff(to.start_unix_nano) <= START_JITTER_NANOS;
    if !is_monotonic(found.series.metric.kind) {
        let is_gauge = found.series.metric.kind == MetricKind::Gauge;
        let is_rounded = [from, to].iter().all(|point| point.start_unix_nano.is_multiple_of(SECOND_NANOS));
        // Two Collectors that scrape one target have its id, and each has its own start time.
        return has_id && is_relayed || is_gauge && is_similar && is_rounded && !is_from_sdk;
    }
    // Unless the stream stands for one process, only similar start times can be those of one counter.
    let has_one_source = has_id || is_relayed;
    if step.decreases() || !has_one_source && !is_similar {
        return false;
    }
    let steps = steps_around(found, row);
    let is_young = to.start_ms.is_some_and(|start_ms| to.time_ms - start_ms < MARGIN_MS);
    if !has_one_source && (is_young && may_be_new_replicas(&steps) || is_from_sdk && repeats_starts(&steps)) {
        return false;
    }
    // Replicas with equal load have equal values after each round of exports, and then both advance.
    let mut continued = steps.iter().filter(|step| !step.claims_restart());
    let takes_turns = continued.clone().any(Step::rises) && !continued.clone().all(Step::rises);
    !continued.any(Step::decreases) && (has_one_source || !takes_turns)
}

/// Replicas that have just started together have similar start times too, and values in any order. But they export together,
/// or repeat their start times.
fn may_be_new_replicas(steps: &[Step]) -> bool {
    steps.len() + 1 < SCATTERED_STARTS_MIN
        || steps.iter().any(|step| step.to.time_ms - step.from.time_ms <= millis(START_JITTER_NANOS))
        || repeats_starts(steps)
}

fn repeats_starts(steps: &[Step]) -> bool {
    let points = steps.first().map(|step| step.from).into_iter().chain(steps.iter().map(|step| step.to));
    !points.map(|point| point.start_unix_nano).all_unique()
}
