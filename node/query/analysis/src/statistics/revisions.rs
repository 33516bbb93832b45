//! Replaces the stored points of a minute with those of a later computation, even if these count less.
//!
//! Of two points with one series and time, a store keeps that of the greater revision, and then the greater count. A
//! writer reads the [`StoredPoints`] before it computes their minutes, so a greater revision always stems from later rows.
//! A series that has vanished from a minute gets a count of zero.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use itertools::Itertools;
use oteld_columnar::model::remote_write::FLAG_HA_REPLICA;
use oteld_columnar::model::{MetricRow, Signal, Tenant};
use oteld_columnar::scan::{PointProjection, SeriesSamples};
use oteld_env::cancellation_point;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::own_series::OwnSeries;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::super::admission::OVERFLOW;
use super::counts::{Counts, count_of};
use super::series::{SCOPE, metric_names, point, point_times};
use super::{Aggregates, Distribution, Key, Measure, Minute};

/// Memory per point in a map, in bytes.
const POINT_BYTES: usize = 3 * size_of::<(Minute, StoredPoint)>();

/// Orders the versions of a point. It takes the place of the HA replica in the flags, by which a store ranks points first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Revision(u32);

impl Revision {
    const MAX: u32 = (1 << 30) - 1;

    pub(super) fn new(number: u64) -> Self {
        Revision(number.min(u64::from(Revision::MAX)) as u32)
    }

    fn of_flags(flags: u32) -> Self {
        Revision(if flags & FLAG_HA_REPLICA == 0 { 0 } else { (flags >> 1) & Revision::MAX })
    }

    pub(super) fn flags(self) -> u32 {
        if self.0 == 0 { 0 } else { FLAG_HA_REPLICA | (self.0 << 1) }
    }

    fn next(self) -> Self {
        Revision::new(u64::from(self.0) + 1)
    }
}

/// A request for the [`StoredPoints`] of some minutes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredPointsRequest {
    pub signal: Signal,
    pub minutes: BTreeSet<Minute>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct StoredPoint {
    revision: Revision,
    count: u64,
}

/// The points of one key, by the index of their metric in its measure, and their minute.
type PointsOfKey = BTreeMap<(usize, Minute), StoredPoint>;

/// The revision and the count of each stored point. Omits the zeros of idle counters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredPoints(BTreeMap<Key, PointsOfKey>);

impl Merge for StoredPoints {
    fn merge(&mut self, other: Self) {
        for (key, points) in other.0 {
            self.0.entry(key).or_default().extend(points);
        }
    }
}

pub fn stored_points(
    context: &LeafContext<'_>,
    request: &StoredPointsRequest,
) -> Result<StoredPoints, QueryError> {
    let mut stored = StoredPoints::default();
    let Some((first, last)) = request.minutes.first().zip(request.minutes.last()) else { return Ok(stored) };
    let scope = context.scope(&point_times(&(*first..Minute(last.0.saturating_add(1)))));
    let mut select = OwnSeries { scope: SCOPE, metrics: &metric_names(request.signal) };
    let mut charged = Ok(());
    context.scan.samples(&scope, context.budget, PointProjection::Count, &mut select, &mut |samples| {
        charged = context.budget.reserve(stored.add(request, &samples));
        if charged.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    charged?;
    Ok(stored)
}

/// What is known about the rows that some minutes have lost since they were stored.
#[derive(Clone, Debug, Default)]
pub struct Losses {
    /// The event times of the deleted rows that the stored points may still count.
    pub deleted: Vec<Range<u64>>,
    /// The minutes that a retention rule has reached. Their statistics outlive its rows.
    pub pruned: BTreeSet<Minute>,
    /// The rows before this time have expired or were tail sampled, in Unix nanoseconds.
    pub floor_unix_nano: u64,
    /// Whether another front is storing the same minutes, so that an overflow may count rows that also have their own name.
    /// Otherwise, such a surplus may be imported.
    pub has_other_writer: bool,
}

impl Losses {
    /// Returns whether a deletion request covers a part of `minute`.
    pub fn is_deleted(&self, minute: Minute) -> bool {
        self.deleted.iter().any(|range| minute.overlaps(range))
    }

    /// Returns whether a measure of `minute` counts calls whose parents may have expired.
    fn lacks_parents(&self, measure: Measure, minute: Minute) -> bool {
        matches!(measure, Measure::Calls | Measure::ClientCalls | Measure::FailedCalls)
            && minute.influencing().start < self.floor_unix_nano
    }
}

/// The points of a minute that get the next revision. Of the others, the store keeps the greater count.
#[derive(Clone, Copy)]
enum Replaced {
    /// Rows are missing without a deletion, as after an import of sampled traces with their statistics.
    Nothing,
    Decreased,
    /// After a deletion, an equal count can have other durations and another exemplar.
    All,
}

impl StoredPoints {
    /// Adds the requested points of a series, and returns their memory in bytes.
    fn add(&mut self, request: &StoredPointsRequest, samples: &SeriesSamples<'_>) -> usize {
        let Some((measure, metric)) = Measure::of_metric(request.signal, &samples.series.metric.name) else {
            return 0;
        };
        let mut points = PointsOfKey::new();
        for row in samples.rows() {
            let minute = Minute::of(samples.times_unix_nano[row] - 1);
            let point = StoredPoint {
                revision: Revision::of_flags(samples.flags[row]),
                count: count_of(samples.value(row)),
            };
            if request.minutes.contains(&minute) && point != StoredPoint::default() {
                points.insert((metric, minute), point);
            }
        }
        if points.is_empty() {
            return 0;
        }
        let key = measure.key_of(samples.series);
        let bytes =
            points.len() * POINT_BYTES + if self.0.contains_key(&key) { 0 } else { key.memory_bytes() };
        self.0.entry(key).or_default().extend(points);
        bytes
    }

    /// Returns the sum of the counts of each minute.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for (&(_, minute), point) in self.0.values().flatten() {
            counts.add(minute, point.count);
        }
        counts
    }

    /// Estimates the memory size in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.0.iter().map(|(key, points)| key.memory_bytes() + points.len() * POINT_BYTES).sum()
    }

    /// Returns the update from these points to `aggregates`, which were computed afterwards for the same minutes.
    pub fn revise(mut self, mut aggregates: Aggregates, losses: &Losses) -> Update {
        let replaced = self.replaced(&aggregates, losses);
        for (key, points) in &mut self.0 {
            cancellation_point();
            for (&(_, minute), point) in points {
                let count = aggregates.0.get(key).and_then(|of| of.get(&minute)).map_or(0, |of| of.count);
                let is_replaced = match replaced[&minute] {
                    Replaced::Nothing => false,
                    Replaced::Decreased => count < point.count,
                    Replaced::All => point.count > 0,
                };
                if is_replaced && !losses.lacks_parents(key.measure, minute) {
                    *point = StoredPoint { revision: point.revision.next(), count };
                    aggregates.0.entry(key.clone()).or_default().entry(minute).or_default();
                }
            }
        }
        for (key, minutes) in &aggregates.0 {
            let points = self.0.entry(key.clone()).or_default();
            for (minute, distribution) in minutes {
                for metric in 0..key.measure.metrics().len() {
                    let point = points.entry((metric, *minute)).or_default();
                    point.count = point.count.max(distribution.count);
                }
            }
        }
        Update { aggregates, result: self }
    }

    /// Returns the minutes that keep these points, because they count more rows than `computed` and no deletion explains that.
    pub fn kept_minutes(&self, computed: &Aggregates, losses: &Losses) -> BTreeSet<Minute> {
        let replaced = self.replaced(computed, losses).into_iter();
        replaced.filter(|(_, points)| matches!(points, Replaced::Nothing)).map(|(minute, _)| minute).collect()
    }

    /// Decides for each minute that has points which of them `computed` replaces.
    fn replaced(&self, Aggregates(computed): &Aggregates, losses: &Losses) -> BTreeMap<Minute, Replaced> {
        let mut minutes = BTreeSet::new();
        let mut stored_rows = Counts::default();
        let mut named = losses.has_other_writer.then(|| NamedRows::of(computed));
        for (key, points) in &self.0 {
            for (&(metric, minute), point) in points {
                minutes.insert(minute);
                if key.measure.counts_rows() && metric == 0 {
                    let twice =
                        named.as_mut().map_or(0, |of| of.take_from_overflow(key, minute, point.count));
                    stored_rows.add(minute, point.count - twice);
                }
            }
        }
        let mut computed_rows = Counts::default();
        for (_, of_key) in computed.iter().filter(|(key, _)| key.measure.counts_rows()) {
            for (minute, distribution) in of_key {
                computed_rows.add(*minute, distribution.count);
            }
        }
        let mut replaced = BTreeMap::new();
        for minute in minutes {
            let decision = if losses.pruned.contains(&minute) {
                Replaced::Nothing
            } else if losses.is_deleted(minute) {
                Replaced::All
            } else if computed_rows.get(minute) < stored_rows.get(minute) {
                Replaced::Nothing
            } else {
                Replaced::Decreased
            };
            replaced.insert(minute, decision);
        }
        replaced
    }
}

/// The computed rows that have their own name. The stored overflow counts them too if its writer had admitted other names.
struct NamedRows<'a> {
    computed: &'a BTreeMap<Key, BTreeMap<Minute, Distribution>>,
    /// By service and minute. [`OVERFLOW`] has those of all services.
    counts: BTreeMap<(&'a str, Minute), u64>,
}

impl<'a> NamedRows<'a> {
    fn of(computed: &'a BTreeMap<Key, BTreeMap<Minute, Distribution>>) -> Self {
        let mut counts = BTreeMap::<_, u64>::new();
        for (key, minutes) in computed.iter().filter(|(key, _)| key.measure.counts_rows()) {
            let service = key.labels[0].as_str();
            let overflows =
                [(!key.is_overflow()).then_some(service), (service != OVERFLOW).then_some(OVERFLOW)];
            for (overflow, (minute, distribution)) in
                overflows.into_iter().flatten().cartesian_product(minutes)
            {
                *counts.entry((overflow, *minute)).or_default() += distribution.count;
            }
        }
        NamedRows { computed, counts }
    }

    /// Returns how many of the `stored` rows of a key are now counted under their name. Only an overflow has any.
    fn take_from_overflow(&mut self, key: &'a Key, minute: Minute, stored: u64) -> u64 {
        if !key.is_overflow() {
            return 0;
        }
        let computed = self.computed.get(key).and_then(|of| of.get(&minute)).map_or(0, |of| of.count);
        let named = self.counts.entry((key.labels[0].as_str(), minute)).or_default();
        let taken = stored.saturating_sub(computed).min(*named);
        *named -= taken;
        taken
    }
}

/// The points to write for some minutes.
#[derive(Debug)]
pub struct Update {
    aggregates: Aggregates,
    /// What the store has once they are written.
    result: StoredPoints,
}

impl Update {
    /// Returns the counts that the store has after the update.
    pub fn counts(&self) -> Counts {
        self.result.counts()
    }

    pub fn into_rows(self, tenant: &Tenant) -> impl Iterator<Item = MetricRow> + use<> {
        let Update { aggregates, result } = self;
        let tenant = tenant.clone();
        aggregates.0.into_iter().flat_map(move |(key, minutes)| {
            let points = &result.0[&key];
            let mut rows = Vec::new();
            for (index, metric) in key.measure.metrics().iter().enumerate() {
                let series = key.series(&tenant, *metric);
                for (minute, distribution) in &minutes {
                    let mut point = point(metric.2, *minute, distribution);
                    point.flags = points[&(index, *minute)].revision.flags();
                    rows.push(MetricRow { series: series.clone(), point });
                }
            }
            rows
        })
    }
}

impl Aggregates {
    /// Returns the update of minutes that have no stored points.
    pub fn into_first_update(self) -> Update {
        StoredPoints::default().revise(self, &Losses::default())
    }
}
