//! Searches the points of a storage node for evidence of when [newcomers](super::newcomers) began.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use itertools::Itertools;
use oteld_columnar::model::tombstone::{Deletion, whole_days};
use oteld_columnar::model::{Metric, Resource, Scope, Series, Signal, Window};
use oteld_columnar::scan::{PointProjection, SelectSeries, SeriesPredicate, SeriesSamples};
use oteld_env::cancellation_point;
use oteld_env::objects::coalesce;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::instants::millis;
use super::neighbours::Reading;
use super::newcomers::{Newcomer, metric_hash, process_hash, resource_hash, stream_hash};
use super::resets::{SDK_INTERVAL_MS, is_from_sdk, may_be_old_total};
use super::runs::SIMULTANEOUS_MS;
use super::{MARGIN_NANOS, is_cumulative, is_cumulative_counter};
use crate::Windows;
use crate::translate::has_own_instance;

/// The points of one export are at most this far apart.
const EXPORT_NANOS: u64 = SIMULTANEOUS_MS as u64 * 1_000_000;

/// The same for an export with slow callbacks. Points this far apart can refute a birth, but not prove one.
const SLOW_EXPORT_NANOS: u64 = 1_000_000_000;

/// The start times in two resources with one instance id are at most this far apart if both are of one process.
const PROCESS_START_NANOS: u64 = 1_000_000_000;

/// How far back a writer's previous export is sought. This covers two export intervals of 15 minutes.
const LOOKBACK_NANOS: u64 = 31 * 60_000_000_000;

/// A series that returns within this time is recognized as an old one.
pub(crate) const ABSENCE_NANOS_MAX: u64 = 24 * 3_600_000_000_000;

/// What an [`Inquiry`] asks about each newcomer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Question {
    /// When did its writer export before, and did the newcomer take the place of a series of that export?
    PreviousExport,
    /// Did its writer send the series before the margin?
    EarlierPoints,
}

/// A request for [`Evidence`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Inquiry {
    pub(super) question: Question,
    pub(super) newcomers: BTreeSet<Newcomer>,
}

impl Inquiry {
    /// Returns `None` if there is nothing to ask.
    pub(super) fn new(question: Question, newcomers: BTreeSet<Newcomer>) -> Option<Self> {
        (!newcomers.is_empty()).then_some(Inquiry { question, newcomers })
    }

    /// Returns the event times that answer the question about a newcomer, in Unix nanoseconds.
    fn times(&self, newcomer: &Newcomer) -> Range<u64> {
        let time = newcomer.time_unix_nano;
        match self.question {
            Question::PreviousExport => {
                time.saturating_sub(LOOKBACK_NANOS)..time.saturating_add(MARGIN_NANOS)
            }
            Question::EarlierPoints => {
                time.saturating_sub(ABSENCE_NANOS_MAX).max(newcomer.start_unix_nano)..time
            }
        }
    }

    /// Returns a window that has all event times that the inquiry reads.
    pub(crate) fn windows(&self) -> Windows {
        let times = self.newcomers.iter().map(|newcomer| self.times(newcomer));
        let all = times.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)).unwrap_or_default();
        Windows::whole(millis(all.start) - 1, millis(all.end))
    }

    /// Answers the question from the points before `end_unix_nano`.
    pub(crate) fn answer(
        &self,
        context: &LeafContext<'_>,
        end_unix_nano: u64,
    ) -> Result<Evidence, QueryError> {
        context.budget.reserve(self.newcomers.len() * Newcomer::BYTES)?;
        let mut evidence = Evidence::default();
        let by_window =
            self.newcomers.iter().into_group_map_by(|newcomer| Window::of(newcomer.time_unix_nano));
        for (_, newcomers) in by_window.into_iter().sorted_unstable_by_key(|(window, _)| *window) {
            for times in coalesce(newcomers.iter().map(|newcomer| self.times(newcomer)).collect(), 0) {
                let within = newcomers.iter().filter(|newcomer| times.contains(&self.times(newcomer).start));
                let search = Search {
                    context,
                    time_unix_nano: times.start..times.end.min(end_unix_nano),
                    newcomers: within.map(|newcomer| **newcomer).collect(),
                };
                match self.question {
                    Question::PreviousExport => {
                        search.previous_exports(&mut evidence)?;
                        search.exports_of_other_gateways(&mut evidence)?;
                    }
                    Question::EarlierPoints => search.earlier_points(self, &mut evidence)?,
                }
            }
        }
        Ok(evidence)
    }
}

/// The reply to an [`Inquiry`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Evidence {
    /// The time between the first export of a newcomer and the previous export of its writer.
    pub(super) intervals_ms: BTreeMap<Newcomer, i64>,
    /// The newcomers whose total may be older than that export.
    pub(super) old: BTreeSet<Newcomer>,
    /// The newcomers whose sender gives each series its true start time, so that its exports add nothing.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) own_starts: BTreeSet<Newcomer>,
    /// The newcomers whose writer would have exported something without them, or whose previous export may have expired.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) accompanied: BTreeSet<Newcomer>,
    /// The newcomers whose first export has another counter that may be an old total.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) doubted: BTreeSet<Newcomer>,
}

impl Evidence {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    pub(crate) fn bytes(&self) -> usize {
        let sets = [&self.old, &self.own_starts, &self.accompanied, &self.doubted];
        (self.intervals_ms.len() + sets.into_iter().map(BTreeSet::len).sum::<usize>()) * Newcomer::BYTES
    }

    fn add_interval(&mut self, newcomer: Newcomer, interval_ms: i64) {
        let known_ms = self.intervals_ms.entry(newcomer).or_insert(interval_ms);
        *known_ms = interval_ms.min(*known_ms);
    }

    /// Adds what a series without a previous export says against the writer of `newcomer` having had nothing to export.
    fn add_objection(&mut self, found: &SeriesSamples<'_>, newcomer: &Newcomer) {
        let time = newcomer.time_unix_nano;
        let export = time.saturating_sub(SLOW_EXPORT_NANOS)..time.saturating_add(SLOW_EXPORT_NANOS);
        let Some(so_far) = found.within(&(time.saturating_sub(LOOKBACK_NANOS)..export.end)) else { return };
        // Only the counters of an SDK are known to wait for their first event.
        if !is_cumulative_counter(found.series.metric.kind) || !is_from_sdk(found.series) {
            self.accompanied.extend((!is_new_instrument(found, time)).then_some(*newcomer));
            return;
        }
        if stream_hash(found.series) == newcomer.stream {
            return;
        }
        let earlier = so_far.within(&(0..export.start));
        let was_sent =
            earlier.is_some_and(|points| points.start_times_unix_nano.contains(&newcomer.start_unix_nano));
        let first = found.times_unix_nano.partition_point(|time| *time < export.start);
        let end = found.times_unix_nano.partition_point(|time| *time < export.end);
        let point = (first..end)
            .min_by_key(|row| found.start_times_unix_nano[*row].abs_diff(newcomer.start_unix_nano))
            .and_then(|row| Reading::of(found, row));
        if was_sent || point.is_some_and(|point| point.count == 0.0) {
            self.accompanied.insert(*newcomer);
        } else if let Some(point) = point
            && may_be_old_total(found, point, time.saturating_add(MARGIN_NANOS))
        {
            self.doubted.insert(*newcomer);
        }
    }

    fn decides(&self, newcomer: &Newcomer) -> bool {
        self.intervals_ms.contains_key(newcomer)
            || self.old.contains(newcomer)
            || self.own_starts.contains(newcomer)
    }
}

impl Merge for Evidence {
    fn merge(&mut self, mut other: Self) {
        for (newcomer, interval_ms) in other.intervals_ms {
            self.add_interval(newcomer, interval_ms);
        }
        self.old.append(&mut other.old);
        self.own_starts.append(&mut other.own_starts);
        self.accompanied.append(&mut other.accompanied);
        self.doubted.append(&mut other.doubted);
    }
}

/// The part of an inquiry that one time range answers.
struct Search<'a> {
    context: &'a LeafContext<'a>,
    time_unix_nano: Range<u64>,
    /// Sorted.
    newcomers: Vec<Newcomer>,
}

impl Search<'_> {
    fn previous_exports(&self, evidence: &mut Evidence) -> Result<(), QueryError> {
        // The series of a metric are in one shard, so every replica finds the same among them.
        let mut instruments = self.instruments();
        let is_sibling = |series: &Series| {
            let own = (metric_hash(series), resource_hash(&series.resource));
            self.of_process(&series.resource)
                .iter()
                .any(|newcomer| (newcomer.metric, newcomer.resource) == own)
        };
        self.scan(&is_sibling, &mut |found| {
            let metric = metric_hash(found.series);
            let resource = resource_hash(&found.series.resource);
            let of_metric =
                instruments.range_mut((resource, metric, 0, 0)..=(resource, metric, u64::MAX, u64::MAX));
            for (_, instrument) in of_metric {
                instrument.add(found);
            }
            ControlFlow::Continue(())
        })?;
        for instrument in instruments.into_values() {
            instrument.report(evidence);
        }

        let floor = self.context.scan.retention_floor(Signal::Metrics, &self.context.tenant);
        let at_floor =
            self.newcomers.iter().filter(|of| of.time_unix_nano.saturating_sub(LOOKBACK_NANOS) < floor);
        evidence.accompanied.extend(at_floor);

        // Any one series of another metric shows an export, so this scan ends early.
        let open = RefCell::new(BTreeMap::<u64, Vec<Newcomer>>::new());
        for newcomer in self.newcomers.iter().filter(|newcomer| !evidence.decides(newcomer)) {
            open.borrow_mut().entry(newcomer.resource).or_default().push(*newcomer);
        }
        if open.borrow().is_empty() {
            return Ok(());
        }
        let is_open = |series: &Series| open.borrow().contains_key(&resource_hash(&series.resource));
        self.scan(&is_open, &mut |found| {
            let open = &mut *open.borrow_mut();
            let resource = resource_hash(&found.series.resource);
            let mut newcomers = open.remove(&resource).unwrap_or_default();
            newcomers.retain(|newcomer| {
                let Some(interval_ms) = export_interval_ms(found, newcomer) else {
                    evidence.add_objection(found, newcomer);
                    return true;
                };
                evidence.add_interval(*newcomer, interval_ms);
                false
            });
            open.extend((!newcomers.is_empty()).then_some((resource, newcomers)));
            if open.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
    }

    /// Adds the exports that reached the store with another resource. The previous one with the resource of a newcomer can be
    /// many intervals ago. Also finds its own earlier points in another version of its scope, even if their start times jitter.
    fn exports_of_other_gateways(&self, evidence: &mut Evidence) -> Result<(), QueryError> {
        if self.newcomers.iter().all(|newcomer| newcomer.process == newcomer.resource) {
            return Ok(());
        }
        let elsewhere = |series: &Series| {
            let resource = resource_hash(&series.resource);
            let stream = stream_hash(series);
            let with_id = self.of_process(&series.resource).iter().filter(|of| of.process != of.resource);
            with_id.filter(move |newcomer| newcomer.resource != resource || newcomer.stream == stream)
        };
        self.scan(&|series| elsewhere(series).next().is_some(), &mut |found| {
            let stream = stream_hash(found.series);
            for newcomer in elsewhere(found.series) {
                let Some(previous) = last_time_of_process(found, newcomer) else { continue };
                if stream == newcomer.stream {
                    evidence.old.insert(*newcomer);
                } else {
                    evidence.add_interval(*newcomer, rounded_ms(newcomer.time_unix_nano - previous));
                }
            }
            ControlFlow::Continue(())
        })
    }

    /// Groups the newcomers by their resource, metric, start time and time.
    fn instruments(&self) -> BTreeMap<(u64, u64, u64, u64), Instrument> {
        let mut all = BTreeMap::<_, Instrument>::new();
        for newcomer in &self.newcomers {
            let key = (newcomer.resource, newcomer.metric, newcomer.start_unix_nano, newcomer.time_unix_nano);
            all.entry(key).or_default().newcomers.push(*newcomer);
        }
        all
    }

    fn earlier_points(&self, inquiry: &Inquiry, evidence: &mut Evidence) -> Result<(), QueryError> {
        let tombstones = self.context.scan.tombstones();
        for tombstone in tombstones.of_tenant(&self.context.tenant.0, Signal::Metrics) {
            cancellation_point();
            let affected =
                self.newcomers.iter().filter(|newcomer| may_hide_past(&tombstone.deletion, newcomer));
            evidence.old.extend(affected);
        }
        let by_stream = self.newcomers.iter().into_group_map_by(|newcomer| newcomer.stream);
        self.scan(&|series| by_stream.contains_key(&stream_hash(series)), &mut |found| {
            for newcomer in by_stream.get(&stream_hash(found.series)).into_iter().flatten() {
                let earlier = found.within(&inquiry.times(newcomer));
                if earlier
                    .is_some_and(|points| points.start_times_unix_nano.contains(&newcomer.start_unix_nano))
                {
                    evidence.old.insert(**newcomer);
                }
            }
            ControlFlow::Continue(())
        })
    }

    fn of_process(&self, resource: &Resource) -> &[Newcomer] {
        let hash = process_hash(resource);
        let rest = &self.newcomers[self.newcomers.partition_point(|newcomer| newcomer.process < hash)..];
        &rest[..rest.partition_point(|newcomer| newcomer.process == hash)]
    }

    /// Visits the series that are from the process of a newcomer and pass `test`.
    fn scan(
        &self,
        test: &dyn Fn(&Series) -> bool,
        visit: &mut dyn FnMut(&SeriesSamples<'_>) -> ControlFlow<()>,
    ) -> Result<(), QueryError> {
        let LeafContext { scan, budget, .. } = self.context;
        let scope = self.context.scope(&self.time_unix_nano);
        let mut select = SearchFilter { search: self, test };
        Ok(scan.samples(&scope, budget, PointProjection::Count, &mut select, &mut |found| visit(&found))?)
    }
}

struct SearchFilter<'a> {
    search: &'a Search<'a>,
    test: &'a dyn Fn(&Series) -> bool,
}

impl SelectSeries for SearchFilter<'_> {
    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        visit(SeriesPredicate::Resource(&|resource| !self.search.of_process(resource).is_empty()));
    }

    fn matches(&mut self, series: &Series) -> bool {
        (self.test)(series)
    }
}

/// The newcomers that one instrument has in one export, and what its other series show.
#[derive(Default)]
struct Instrument {
    /// Not empty.
    newcomers: Vec<Newcomer>,
    interval_ms: Option<i64>,
    /// The last point of the series that this export lacks, in Unix milliseconds.
    departure_ms: Option<i64>,
    /// The start times in this export, for each scope that has a metric of this name.
    starts: Vec<InstrumentStart>,
}

/// The start time of the first series that was found of an instrument.
struct InstrumentStart {
    scope: Arc<Scope>,
    metric: Arc<Metric>,
    start_unix_nano: u64,
    /// Whether another series has a different one. The sender then gives each series its true start time.
    varies: bool,
}

impl Instrument {
    fn add(&mut self, sibling: &SeriesSamples<'_>) {
        let newcomer = &self.newcomers[0];
        self.interval_ms = self.interval_ms.into_iter().chain(export_interval_ms(sibling, newcomer)).min();
        let time = newcomer.time_unix_nano;
        let last = last_time(sibling, newcomer.start_unix_nano, time.saturating_add(EXPORT_NANOS));
        self.departure_ms =
            self.departure_ms.max(last.filter(|last| time.abs_diff(*last) > EXPORT_NANOS).map(millis));
        // Without an instance id, another start time may be that of another replica.
        if has_own_instance(&sibling.series.resource)
            && let Some(point) = sibling.within(&(time..time.saturating_add(1)))
        {
            self.add_start(sibling.series, point.start_times_unix_nano[0]);
        }
    }

    fn add_start(&mut self, Series { scope, metric, .. }: &Series, start_unix_nano: u64) {
        match self.starts.iter_mut().find(|known| known.scope == *scope && known.metric == *metric) {
            Some(known) => known.varies |= known.start_unix_nano != start_unix_nano,
            None => self.starts.push(InstrumentStart {
                scope: scope.clone(),
                metric: metric.clone(),
                start_unix_nano,
                varies: false,
            }),
        }
    }

    /// If a series ends with the previous export, a newcomer may be that series with other attributes or in another shard.
    fn report(self, evidence: &mut Evidence) {
        let has_true_starts = self.starts.iter().any(|start| start.varies);
        for newcomer in self.newcomers {
            let export_ms = self.interval_ms.map(|interval_ms| millis(newcomer.time_unix_nano) - interval_ms);
            if self
                .departure_ms
                .is_some_and(|ms| export_ms.is_none_or(|export_ms| ms + SIMULTANEOUS_MS >= export_ms))
            {
                evidence.old.insert(newcomer);
            } else if has_true_starts {
                evidence.own_starts.insert(newcomer);
            } else if let Some(interval_ms) = self.interval_ms {
                evidence.add_interval(newcomer, interval_ms);
            }
        }
    }
}

/// Returns the time since the previous point of a series, if the series is in the first export of `newcomer`. Its start time
/// may be any, because a process can create an instrument at any time.
fn export_interval_ms(found: &SeriesSamples<'_>, newcomer: &Newcomer) -> Option<i64> {
    cancellation_point();
    let time = newcomer.time_unix_nano;
    let export = found.within(&(time.saturating_sub(EXPORT_NANOS)..time.saturating_add(EXPORT_NANOS)))?;
    let has_id = has_own_instance(&found.series.resource);
    let distances = export.start_times_unix_nano.iter().map(|start| start.abs_diff(newcomer.start_unix_nano));
    let row = distances.position_min()?;
    let start = export.start_times_unix_nano[row];
    let previous = if has_id && found.series.metric.kind.is_delta() {
        Some(start).filter(|start| time.saturating_sub(*start) < MARGIN_NANOS)?
    } else {
        last_time(found, start, time.saturating_sub(EXPORT_NANOS))
            .or_else(|| slow_export(found, start, time))?
    };
    Some(rounded_ms(export.times_unix_nano[row].saturating_sub(previous))).filter(|ms| *ms > 0)
}

/// Rounds an export interval, so that all series of a writer agree on it.
fn rounded_ms(nanos: u64) -> i64 {
    (millis(nanos) + SIMULTANEOUS_MS / 2) / SIMULTANEOUS_MS * SIMULTANEOUS_MS
}

/// Returns the time of the last point that the process of `newcomer` sent of a series within the margin before its export.
fn last_time_of_process(found: &SeriesSamples<'_>, newcomer: &Newcomer) -> Option<u64> {
    cancellation_point();
    let time = newcomer.time_unix_nano;
    let points = found.within(&(time.saturating_sub(MARGIN_NANOS)..time.saturating_sub(EXPORT_NANOS)))?;
    let is_of_process = |start: &u64| start.abs_diff(newcomer.start_unix_nano) <= PROCESS_START_NANOS;
    Some(points.times_unix_nano[points.start_times_unix_nano.iter().rposition(is_of_process)?])
}

/// Returns the time of a writer's last point within the margin before `end_unix_nano`.
fn last_time(found: &SeriesSamples<'_>, start_unix_nano: u64, end_unix_nano: u64) -> Option<u64> {
    let points = found.within(&(end_unix_nano.saturating_sub(MARGIN_NANOS - EXPORT_NANOS)..end_unix_nano))?;
    let row = points.start_times_unix_nano.iter().rposition(|start| *start == start_unix_nano)?;
    Some(points.times_unix_nano[row])
}

/// Returns the time of a writer's previous point beyond the margin, if such gaps are its export interval and not an outage.
fn slow_export(found: &SeriesSamples<'_>, start_unix_nano: u64, time_unix_nano: u64) -> Option<u64> {
    let earlier = time_unix_nano.saturating_sub(LOOKBACK_NANOS)..time_unix_nano.saturating_sub(EXPORT_NANOS);
    let points = found.within(&earlier)?;
    let rows = points.times_unix_nano.iter().zip(points.start_times_unix_nano).rev();
    let mut times = rows.filter(|(_, start)| **start == start_unix_nano).map(|(time, _)| *time);
    let previous = times.next()?;
    let before = times.next().unwrap_or(start_unix_nano);
    ((time_unix_nano - previous).abs_diff(previous.saturating_sub(before)) <= EXPORT_NANOS)
        .then_some(previous)
}

/// Returns whether an SDK created the instrument of a series just before the export at `time_unix_nano`.
fn is_new_instrument(found: &SeriesSamples<'_>, time_unix_nano: u64) -> bool {
    let near = time_unix_nano.saturating_sub(LOOKBACK_NANOS)..time_unix_nano.saturating_add(MARGIN_NANOS);
    let Some(points) = found.within(&near) else { return false };
    let starts = points.start_times_unix_nano;
    let age_ms = millis(time_unix_nano) - millis(starts[0]);
    // The start time of a gauge or a delta can be that of the previous export, and is then not repeated.
    let is_fixed = is_cumulative(found.series.metric.kind) || starts.get(1) == Some(&starts[0]);
    is_from_sdk(found.series)
        && is_fixed
        && starts[0] < points.times_unix_nano[0]
        && (0..=SDK_INTERVAL_MS).contains(&age_ms)
}

/// Returns whether a deletion may have removed the points just before a newcomer.
fn may_hide_past(deletion: &Deletion, newcomer: &Newcomer) -> bool {
    let time = newcomer.time_unix_nano;
    let end = match deletion.keep_seconds {
        // A retention rule deletes up to a midnight that moves.
        Some(_) => whole_days(&(0..time)).end,
        None => deletion.extent().end,
    };
    deletion.extent().start < time && time.saturating_sub(MARGIN_NANOS) < end
}
