//! Decides whether a cumulative counter was zero at the start time that a point states.
//!
//! SDKs count from their start time, or from the last export that lacked a [newcomer](super::newcomers). Programs
//! that relay another program's totals, such as the Collector's receivers, send their own start time with a total that is far
//! older. The values decide: a start time is believed if the amount that it adds to the increase could have been counted in
//! one interval.

use std::ops::Range;

use oteld_columnar::model::Series;
use oteld_columnar::scan::SeriesSamples;
use oteld_env::cancellation_point;

use super::doubts::Doubt;
use super::instants::{known_start, millis};
use super::neighbours::{NEIGHBOURS, Reading, Step, steps, steps_around};
use super::newcomers::{Birth, Births, Newcomer};
use super::{MARGIN_MS, is_monotonic};
use crate::translate::is_untyped_prometheus;

/// A first value may be this many times the greatest increase in a later interval: processes are busy while they start.
const FIRST_VALUE_FACTOR: f64 = 20.0;

/// The same for the total that a restart discards without a decrease, which takes a coincidence.
const DISCARDED_FACTOR: f64 = 3.0;

/// The first value of a newcomer counts up to this amount, whatever follows it: errors often begin with a burst.
const BURST_MAX: f64 = 1000.0;

/// The default export interval of the SDKs.
pub(super) const SDK_INTERVAL_MS: i64 = 60_000;

/// Values that rise in this many consecutive steps are a total, even if each has its own start time.
const RISING_STEPS_MIN: usize = 4;

/// A first point that is this close to its start time, in seconds or in export intervals, is in the first export since then.
const FIRST_EXPORT_SECONDS: f64 = 1.0;
const FIRST_EXPORT_INTERVALS: f64 = 1.1;

/// What a stream's metadata says about its totals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// An SDK, which counts the events of its own process.
    Sdk,
    /// A receiver of the Collector, or an SDK that reports its host's totals since boot.
    Relay,
    Unknown,
}

impl Origin {
    fn of(series: &Series) -> Self {
        if is_relayed(series) {
            Origin::Relay
        } else if series.resource.attributes.get("telemetry.sdk.language").is_some() {
            Origin::Sdk
        } else {
            Origin::Unknown
        }
    }

    /// Returns the greatest first value that is believed although the counter then stands still.
    fn first_value_max(self) -> f64 {
        match self {
            Origin::Sdk => 1e6,
            Origin::Unknown => 1e3,
            Origin::Relay => 0.0,
        }
    }

    /// Returns the greatest total after which a restart is believed although the value does not decrease. That is common
    /// for a counter of rare events. It is less so if the counter stands still at that value, before and after.
    fn discarded_max(self, stands_still: bool) -> f64 {
        match self {
            Origin::Sdk => 1000.0,
            Origin::Unknown if stands_still => 10.0,
            Origin::Unknown => 100.0,
            Origin::Relay => 0.0,
        }
    }

    /// Returns the highest rate per second that is believed of a writer that has only one point.
    fn single_point_rate_max(self) -> f64 {
        if self == Origin::Relay { 100.0 } else { 10_000.0 }
    }
}

/// Returns whether the sender of a series is known to report the totals of another program or of its host.
pub(super) fn is_relayed(series: &Series) -> bool {
    is_receiver(&series.scope.name) || series.metric.name.starts_with("system.")
}

/// Returns whether an SDK sends a series of its own process. Its start times are then exact.
pub(super) fn is_from_sdk(series: &Series) -> bool {
    Origin::of(series) == Origin::Sdk
}

/// Returns whether an instrumentation scope is that of a receiver of the Collector, such as `otelcol/nginxreceiver`.
pub(super) fn is_receiver(scope_name: &str) -> bool {
    scope_name.starts_with("otelcol/") || scope_name.contains("/receiver/")
}

/// The outcome for some points of one lane.
#[derive(Default)]
pub(super) struct Resets {
    /// The believed start times, in Unix milliseconds. Each is later than the preceding point. That of a writer's only point is
    /// the millisecond before it, so that every range with the point has its whole value.
    pub births: Vec<i64>,
    /// The points that may have begun later, and whose birth is not among the known ones.
    pub newcomers: Vec<Newcomer>,
    /// The other start times.
    pub doubts: Vec<(i64, Doubt)>,
}

impl Resets {
    /// Examines the start times of `rows`. The other points of `lane` are their context.
    #[inline]
    pub(super) fn find(lane: &SeriesSamples<'_>, rows: Range<usize>, known_births: &Births) -> Self {
        let mut resets = Resets::default();
        let is_remote_written = || is_untyped_prometheus(&lane.series.metric) && !is_relayed(lane.series);
        if !is_monotonic(lane.series.metric.kind) && !is_remote_written() {
            return resets;
        }
        for (row, birth_ms) in rows.filter_map(|row| Some((row, claimed_birth(lane, row)?))) {
            cancellation_point();
            let Some(point) = Reading::of(lane, row) else { continue };
            let mut export_ms = None;
            let mut is_continued = false;
            if let Some(newcomer) = newcomer(lane, point, birth_ms) {
                match known_births.of(&newcomer) {
                    Some(Birth::After(after_ms)) if is_old_total(lane, point, after_ms) => {
                        resets.doubts.push((after_ms, Doubt::OldTotal));
                    }
                    Some(Birth::After(after_ms)) => export_ms = Some(after_ms),
                    Some(birth @ (Birth::Unseen | Birth::Doubted)) => {
                        export_ms = silent_export_ms(lane, point).filter(|_| matches!(birth, Birth::Unseen));
                        if export_ms.is_none() && point.time_ms - birth_ms >= MARGIN_MS {
                            resets.doubts.push((point.time_ms, Doubt::OldTotal));
                        }
                    }
                    Some(Birth::Elsewhere) => is_continued = true,
                    None => resets.newcomers.push(newcomer),
                }
            }
            if export_ms.is_none()
                && let Some(doubt) = doubt(lane, point, birth_ms)
            {
                resets.doubts.push((birth_ms, doubt));
                continue;
            }
            // Beyond the margin, earlier points may have counted a part of the value.
            let is_first = export_ms.is_some() || !is_continued && point.time_ms - birth_ms < MARGIN_MS;
            resets.births.push(if is_first && is_only_point(lane, point, birth_ms) {
                point.time_ms - 1
            } else {
                export_ms.map_or(birth_ms, |export_ms| export_ms.max(birth_ms))
            });
        }
        resets
    }
}

/// Returns the time at which a point says that its counter started from zero, if that is after the preceding point.
#[inline]
fn claimed_birth(lane: &SeriesSamples<'_>, row: usize) -> Option<i64> {
    let starts = lane.start_times_unix_nano;
    let time_ms = millis(lane.times_unix_nano[row]);
    let start_ms = known_start(starts[row], time_ms)?;
    let birth_ms = match row.checked_sub(1) {
        None => start_ms,
        Some(previous) => {
            // As in Prometheus, a counter can restart at the very time of a point whose own start time is known.
            let previous_ms = millis(lane.times_unix_nano[previous]);
            let is_adjacent = start_ms == previous_ms
                && known_start(starts[previous], previous_ms).is_some_and(|start_ms| start_ms < previous_ms);
            Some(start_ms + i64::from(is_adjacent)).filter(|birth_ms| *birth_ms > previous_ms)?
        }
    };
    // A start time equal to the point's time means that the start is unknown.
    (birth_ms < time_ms).then_some(birth_ms)
}

/// Returns the first point of a writer as a newcomer, if the writer may have exported since `birth_ms`.
fn newcomer(lane: &SeriesSamples<'_>, point: Reading, birth_ms: i64) -> Option<Newcomer> {
    let age_seconds = (point.time_ms - birth_ms) as f64 / 1e3;
    // Prometheus' clients give each series its own start time.
    let is_scraped = || is_relayed(lane.series) || is_untyped_prometheus(&lane.series.metric);
    if point.count == 0.0 || age_seconds <= FIRST_EXPORT_SECONDS || is_scraped() {
        return None;
    }
    let is_late = match next_step(lane, point).filter(|next| !next.changes_start()) {
        Some(next) => age_seconds > FIRST_EXPORT_INTERVALS * next.seconds(),
        None => !continues_previous(lane, point, birth_ms),
    };
    is_late.then(|| Newcomer::new(lane.series, lane.times_unix_nano[point.row], point.start_unix_nano))
}

/// Returns whether a point is like that of a short job, which exports its own events once, when it ends.
fn is_only_point(lane: &SeriesSamples<'_>, point: Reading, birth_ms: i64) -> bool {
    next_step(lane, point).is_none_or(|next| next.claims_restart())
        && !continues_previous(lane, point, birth_ms)
        && !is_relayed(lane.series)
}

/// Returns the step to the point after `point`, if that is within the margin.
fn next_step(lane: &SeriesSamples<'_>, point: Reading) -> Option<Step> {
    let next = steps(lane, point.row..lane.rows().end.min(point.row + 2)).next()?;
    (next.to.time_ms - point.time_ms < MARGIN_MS).then_some(next)
}

/// Returns whether a counter restarted at the point before `point`.
fn continues_previous(lane: &SeriesSamples<'_>, point: Reading, birth_ms: i64) -> bool {
    point.row.checked_sub(1).is_some_and(|previous| birth_ms - millis(lane.times_unix_nano[previous]) <= 1)
}

/// Returns whether a newcomer was counting before `export_ms`, although that export lacked it. Such a counter keeps rising at
/// a pace that needs many intervals for its first value, whereas a burst goes on or ends.
fn is_old_total(lane: &SeriesSamples<'_>, point: Reading, export_ms: i64) -> bool {
    let origin = Origin::of(lane.series);
    let seconds = (point.time_ms - export_ms) as f64 / 1e3;
    let later = later_steps(lane, point);
    let believed = match later.iter().map(Step::rate).reduce(f64::max) {
        Some(rate) => BURST_MAX.max(FIRST_VALUE_FACTOR * rate * seconds),
        None => origin.first_value_max().max(origin.single_point_rate_max() * seconds),
    };
    point.count > believed && later.iter().all(Step::rises)
}

/// Returns whether `point` is too large for a burst, unless the points of its writer before `end_unix_nano` show that it
/// stands still or keeps that pace. `found` may have several writers.
pub(super) fn may_be_old_total(found: &SeriesSamples<'_>, point: Reading, end_unix_nano: u64) -> bool {
    let rows = point.row..found.times_unix_nano.partition_point(|time| *time < end_unix_nano);
    let of_writer = rows.filter(|row| found.start_times_unix_nano[*row] == point.start_unix_nano);
    let increases = steps(found, of_writer).take(NEIGHBOURS).map(|step| step.to.count - step.from.count);
    point.count > BURST_MAX
        && increases.reduce(f64::max).is_none_or(|most| most > 0.0 && point.count > FIRST_VALUE_FACTOR * most)
}

/// Returns when the writer of a newcomer last had nothing to export. Nothing proves that it was connected then, so the result is
/// `None` for any total that the later increases do not suggest for one interval.
fn silent_export_ms(lane: &SeriesSamples<'_>, point: Reading) -> Option<i64> {
    let later = later_steps(lane, point);
    let export_ms =
        point.time_ms - later.first().map_or(SDK_INTERVAL_MS, |next| next.to.time_ms - point.time_ms);
    let increase_max = later.iter().map(|step| step.to.count - step.from.count).fold(0.0, f64::max);
    let is_new = if increase_max > 0.0 {
        point.count <= DISCARDED_FACTOR * increase_max
    } else {
        point.count <= Origin::Sdk.first_value_max()
    };
    is_new.then_some(export_ms)
}

/// Returns the next few steps of the writer of `point`.
fn later_steps(lane: &SeriesSamples<'_>, point: Reading) -> Vec<Step> {
    let later = steps_around(lane, point.row).into_iter().filter(|step| step.from.row >= point.row);
    later.take_while(|step| !step.changes_start()).collect()
}

/// Returns the reason not to believe that the counter of `point` was zero at `birth_ms`.
fn doubt(lane: &SeriesSamples<'_>, point: Reading, birth_ms: i64) -> Option<Doubt> {
    let origin = Origin::of(lane.series);
    if point.row == 0 && point.count <= origin.first_value_max() {
        return None;
    }
    let steps = steps_around(lane, point.row);
    let age_seconds = (point.time_ms - birth_ms) as f64 / 1e3;
    let next = steps.iter().find(|step| step.from.row == point.row && !step.changes_start());
    let restart = steps.iter().find(|step| step.to.row == point.row);
    // An SDK can set the start time at the first event, just before an export.
    let seconds = next.map_or(age_seconds, |next| age_seconds.max(next.seconds()));
    let others = steps.iter().filter(|step| step.to.row != point.row);
    let one_interval = others.map(Step::rate).fold(0.0, f64::max) * seconds;

    if let Some(restart) = restart.filter(|restart| !restart.decreases()) {
        let small = origin.discarded_max(!steps.iter().any(Step::rises));
        let believed = small.max(DISCARDED_FACTOR * one_interval.max(restart.rate() * seconds));
        if restart.from.count > believed && !follows_single_point(&steps, restart) {
            return Some(Doubt::ContinuedValue);
        }
    }
    // Another program's total would keep rising, so this is the work of a process at its start.
    if origin == Origin::Sdk && next.is_some() && !later_steps(lane, point).iter().any(Step::rises) {
        return None;
    }
    let unconfirmed = if next.is_some() { 0.0 } else { origin.single_point_rate_max() * age_seconds };
    let believed = origin.first_value_max().max(FIRST_VALUE_FACTOR * one_interval).max(unconfirmed);
    let doubt = if restart.is_some() { Doubt::LargeReset } else { Doubt::FirstValue };
    (point.count > believed).then_some(doubt)
}

/// Returns whether the writer before `restart` had only one point, as jobs and the summaries of statsd do. Their values
/// are unrelated, so it means nothing that one is not less than the other.
fn follows_single_point(steps: &[Step], restart: &Step) -> bool {
    let Step { from, to } = restart;
    let is_single = match steps.iter().find(|step| step.to.row == from.row) {
        Some(earlier) => earlier.changes_start(),
        None => from.start_ms.is_some_and(|start_ms| to.time_ms - start_ms < MARGIN_MS),
    };
    is_single && !(steps.len() >= RISING_STEPS_MIN && steps.iter().all(Step::rises))
}
