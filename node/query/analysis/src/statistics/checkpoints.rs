//! Checkpoints record which rows the stored aggregates cover, and decide which windows and minutes are out of date.
//!
//! They are points of one gauge in the tenant's metrics, so they are replicated, backed up and expired together with the
//! aggregates. A checkpoint is written only after the aggregates that it describes are durable. They can be lost later, so
//! it also records their [`Counts`], and readers [verify](Checkpoints::verify) it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use oteld_columnar::model::tombstone::{Deletion, Tombstone};
use oteld_columnar::model::{MetricKind, MetricRow, Point, PointValue, Signal, Tenant, Window};
use oteld_columnar::scan::{PointProjection, SelectSeries, SourceVersion, ValueRef};
use oteld_env::cancellation_point;
use oteld_promql::copies::Holder;
use oteld_promql::selection::SeriesSelection;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::own_series::{OwnSeries, own_series};
use oteld_query_foundation::versions::SourceVersions;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::counts::{Counts, CountsRequest};
use super::fingerprints::Fingerprints;
use super::revisions::{Losses, Revision};
use super::series::SCOPE;
use super::{Measure, Minute, SECOND_NANOS, influencing};

const METRIC: &str = "oteld_service_statistics_checkpoint";
const DESCRIPTION: &str = "Internal state of oteld's service statistics.";
const SIGNAL_LABEL: &str = "signal";
const INTERVAL_LABEL: &str = "interval";
const MINUTE: &str = "minute";
const WINDOW: &str = "window";
const COUNT: &str = "minute_count";

/// 2020-01-01T00:00:00Z. The revision of a count is the number of seconds from then to its check.
const REVISION_EPOCH_UNIX_SECONDS: u64 = 1_577_836_800;

/// The time that a lift takes from its beginning until fronts write the rows again, if all nodes respond.
const LIFT_NANOS: u64 = 2 * SECOND_NANOS;

/// A window is checked again until this long after its last write, which covers the delay of a request and the
/// skew between fronts. Storage nodes convert their write times to the clock of the front that asks.
pub const SETTLE_NANOS: u64 = 2 * Minute::NANOS;

/// The time of a check in Unix seconds, followed by `STATE_BITS` bits of state. If a series has several points with one
/// timestamp, the greatest wins, which is that of the latest check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Checkpoint(u64);

const STATE_BITS: u32 = 31;
const STATE_MASK: u64 = (1 << STATE_BITS) - 1;

impl Checkpoint {
    /// The state of a minute is its fingerprint. That of a window is 0 unless all of its minutes are stored, and then 1 more
    /// than their number.
    fn new(checked_unix_nano: u64, state: u64) -> Self {
        Checkpoint((checked_unix_nano / SECOND_NANOS) << STATE_BITS | state & STATE_MASK)
    }

    /// Creates the checkpoint of a window whose rows were read after `checked_unix_nano`. If all of its minutes are stored,
    /// `minutes` is the number of their checkpoints.
    pub fn of_window(checked_unix_nano: u64, minutes: Option<usize>) -> Self {
        Checkpoint::new(checked_unix_nano, minutes.map_or(0, |minutes| minutes as u64 + 1))
    }

    pub fn checked_unix_nano(self) -> u64 {
        (self.0 >> STATE_BITS).saturating_mul(SECOND_NANOS)
    }

    /// Returns the revision with which the count of this check replaces those of earlier ones.
    fn revision(self) -> Revision {
        Revision::new((self.0 >> STATE_BITS).saturating_sub(REVISION_EPOCH_UNIX_SECONDS))
    }

    /// Returns whether the check began when all nodes had stopped applying a tombstone.
    fn follows_lift(self, lift_unix_nano: u64) -> bool {
        self.checked_unix_nano() > lift_unix_nano.saturating_add(LIFT_NANOS)
    }

    fn has_fingerprint(self, hash: u64) -> bool {
        (self.0 ^ hash) & STATE_MASK == 0
    }

    pub fn is_complete(self) -> bool {
        self.0 & STATE_MASK > 0
    }

    /// Returns whether a window needs no further check, given its entry in [`due_times`].
    pub fn is_final(self, due_unix_nano: u64) -> bool {
        self.is_complete() && self.checked_unix_nano() >= due_unix_nano
    }
}

/// Returns the windows with rows, each with the time from which a check of that window is final until the next write.
///
/// Omits the [`inner_windows`]: a single old record can stretch a memtable bucket over any number of them. If they have
/// rows, they are due after the flush.
pub fn due_times(SourceVersions(sources): &SourceVersions) -> BTreeMap<Window, u64> {
    let outer_windows =
        |source: &SourceVersion| [source.first_unix_nano, source.last_unix_nano].map(Window::of);
    let mut due = BTreeMap::<Window, u64>::new();
    for source in sources {
        for window in outer_windows(source) {
            let last_minute_end =
                Minute::of(source.last_unix_nano).end_unix_nano().min(window.end_unix_nano());
            let time = due.entry(window).or_default();
            *time = last_minute_end.saturating_add(SETTLE_NANOS).max(*time);
        }
    }
    for source in sources {
        for Window(own) in outer_windows(source) {
            for (window, time) in due.range_mut(Window(own.saturating_sub(1))..=Window(own + 1)) {
                let rows = influencing(&(window.start_unix_nano()..window.end_unix_nano()));
                if source.first_unix_nano < rows.end && source.last_unix_nano >= rows.start {
                    *time = source.modified_unix_nano.saturating_add(SETTLE_NANOS).max(*time);
                }
            }
        }
    }
    due
}

/// Returns the windows that overlap `time_unix_nano`, and lie strictly between the first and last window of a source.
pub fn inner_windows(
    SourceVersions(sources): &SourceVersions,
    time_unix_nano: &Range<u64>,
) -> BTreeSet<Window> {
    let first = Window::of(time_unix_nano.start);
    let last = Window::of(time_unix_nano.end.saturating_sub(1));
    let inner = |source: &SourceVersion| {
        first.0.max(Window::of(source.first_unix_nano).0 + 1)
            ..(last.0 + 1).min(Window::of(source.last_unix_nano).0)
    };
    sources.iter().flat_map(inner).map(Window).collect()
}

/// A request for the checkpoints of the windows that overlap a time range, and of their minutes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckpointsRequest {
    pub signal: Signal,
    pub time_unix_nano: Range<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Checkpoints {
    pub windows: BTreeMap<Window, Checkpoint>,
    pub minutes: BTreeMap<Minute, Checkpoint>,
    /// The [`Counts`] that each minute had after its latest computation.
    pub counts: BTreeMap<Minute, u64>,
    /// The minutes that may have lost rows to a retention rule. A scan would count too few.
    pub before_deletion: BTreeSet<Minute>,
}

fn keep_latest<K: Ord, V: Copy + Ord>(all: &mut BTreeMap<K, V>, key: K, checkpoint: V) {
    all.entry(key).and_modify(|known| *known = checkpoint.max(*known)).or_insert(checkpoint);
}

impl Merge for Checkpoints {
    fn merge(&mut self, other: Self) {
        other.windows.into_iter().for_each(|(window, more)| keep_latest(&mut self.windows, window, more));
        other.minutes.into_iter().for_each(|(minute, more)| keep_latest(&mut self.minutes, minute, more));
        other.counts.into_iter().for_each(|(minute, more)| keep_latest(&mut self.counts, minute, more));
        self.before_deletion.extend(other.before_deletion);
    }
}

impl Checkpoints {
    /// Returns the request whose reply verifies the checkpoints of the minutes that start in a time range; `None` if none of
    /// them has stored points.
    pub fn counts_request(&self, signal: Signal, time_unix_nano: &Range<u64>) -> Option<CountsRequest> {
        let request =
            CountsRequest::covering(signal, self.counts_in(time_unix_nano).map(|(minute, _)| minute));
        (!request.ranges.is_empty()).then_some(request)
    }

    fn counts_in(&self, time_unix_nano: &Range<u64>) -> impl Iterator<Item = (Minute, u64)> {
        let counts = self.counts.iter().map(|(minute, count)| (*minute, *count));
        counts.filter(|(minute, count)| *count > 0 && time_unix_nano.contains(&minute.start_unix_nano()))
    }

    /// Discards the checkpoints that have outlived their data, given the reply to [`Checkpoints::counts_request`]. Returns
    /// the minutes that have lost aggregates.
    pub fn verify(&mut self, stored: &Counts, time_unix_nano: &Range<u64>) -> BTreeSet<Minute> {
        let lost = self.counts_in(time_unix_nano).filter(|(minute, count)| stored.get(*minute) < *count);
        let lost: BTreeSet<Minute> = lost.map(|(minute, _)| minute).collect();
        let Checkpoints { windows, minutes, counts, before_deletion } = self;
        minutes.retain(|minute, _| counts.contains_key(minute) && !lost.contains(minute));
        before_deletion.retain(|minute| minutes.contains_key(minute));
        windows.retain(|window, checkpoint| {
            let own = Minute::of(window.start_unix_nano())..Minute::of(window.end_unix_nano());
            lost.range(own.clone()).next().is_none()
                && minutes.range(own).count() as u64 + 1 >= checkpoint.0 & STATE_MASK
        });
        lost
    }

    /// Returns the minutes that still have all their rows, and whose aggregates are not stored for these rows.
    pub fn outdated(&self, current: &Fingerprints) -> BTreeSet<Minute> {
        let minutes = current.minutes.range(Minute::of(current.floor_unix_nano)..);
        let outdated = minutes.filter(|(minute, of)| of.has_rows && !self.is_current(**minute, current));
        outdated.map(|(minute, _)| *minute).collect()
    }

    /// Same as [`Checkpoints::outdated`], and also the stored minutes that a deletion has left without rows. `current` must
    /// have the fingerprints of the times in `losses`.
    pub fn outdated_after(&self, losses: &Losses, current: &Fingerprints) -> BTreeSet<Minute> {
        let stored = self.counts.range(Minute::of(current.floor_unix_nano)..).map(|(minute, _)| *minute);
        let mut outdated = self.outdated(current);
        outdated
            .extend(stored.filter(|minute| !self.is_current(*minute, current) && losses.is_deleted(*minute)));
        outdated
    }

    fn is_current(&self, minute: Minute, current: &Fingerprints) -> bool {
        self.minutes.get(&minute).is_some_and(|stored| stored.has_fingerprint(current.hash(minute)))
    }

    /// Discards the checkpoints of the minutes that overlap a time range, unless they were checked after a lift. The rows
    /// that replace deleted ones can have the same fingerprint.
    pub fn discard_before_lift(&mut self, time_unix_nano: &Range<u64>, lift_unix_nano: u64) {
        self.minutes.retain(|minute, checkpoint| {
            checkpoint.follows_lift(lift_unix_nano) || !minute.overlaps(time_unix_nano)
        });
    }

    /// Discards the checkpoints of the minutes that overlap a time range, and may have been checked after a deletion. A front
    /// that did not know the deletion yet has kept their counts.
    pub fn discard_since_deletion(&mut self, time_unix_nano: &Range<u64>, created_unix_nano: u64) {
        self.minutes.retain(|minute, checkpoint| {
            checkpoint.checked_unix_nano().saturating_add(SETTLE_NANOS) < created_unix_nano
                || !minute.overlaps(time_unix_nano)
        });
    }

    /// Discards the checkpoints of the minutes that have more than they counted, given the reply to
    /// [`Checkpoints::counts_request`]. A slow front may have added the series of an earlier computation.
    pub fn discard_exceeded(&mut self, stored: &Counts, time_unix_nano: &Range<u64>) {
        for (minute, count) in Vec::from_iter(self.counts_in(time_unix_nano)) {
            if stored.get(minute) > count {
                self.minutes.remove(&minute);
            }
        }
    }

    /// Creates the checkpoints of `minutes`, whose aggregates were computed after `fingerprints`.
    pub fn of_minutes(
        minutes: &[Minute],
        fingerprints: &Fingerprints,
        counts: &Counts,
        checked_unix_nano: u64,
    ) -> Self {
        let checkpoint =
            |minute: &Minute| (*minute, Checkpoint::new(checked_unix_nano, fingerprints.hash(*minute)));
        let counts = minutes.iter().map(|minute| (*minute, counts.get(*minute))).collect();
        Checkpoints { minutes: minutes.iter().map(checkpoint).collect(), counts, ..Checkpoints::default() }
    }

    /// Converts the checkpoints to points. Like that of an aggregate, the time of a point is the end of its (first) minute.
    pub fn to_rows(&self, tenant: &Tenant, signal: Signal) -> Vec<MetricRow> {
        let windows =
            self.windows.iter().map(|(window, of)| (WINDOW, Minute::of(window.start_unix_nano()), of.0, 0));
        let minutes = self.minutes.iter().map(|(minute, of)| (MINUTE, *minute, of.0, 0));
        let counts = self.counts.iter().map(|(minute, count)| {
            (COUNT, *minute, *count, self.minutes.get(minute).map_or(0, |of| of.revision().flags()))
        });
        let row = |(interval, minute, bits, flags): (&str, Minute, u64, u32)| {
            let labels = [(SIGNAL_LABEL, signal.name()), (INTERVAL_LABEL, interval)];
            let series = own_series(tenant, SCOPE, (METRIC, DESCRIPTION, MetricKind::Gauge), labels);
            let time_unix_nano = minute.end_unix_nano();
            let value = PointValue::Int(bits as i64);
            MetricRow {
                series,
                point: Point { time_unix_nano, start_time_unix_nano: 0, flags, value, exemplars: Vec::new() },
            }
        };
        windows.chain(minutes).chain(counts).map(row).collect()
    }
}

pub fn leaf(context: &LeafContext<'_>, request: &CheckpointsRequest) -> Result<Checkpoints, QueryError> {
    let Range { start, end } = request.time_unix_nano;
    let first = Window::of(start);
    let last = Window::of(end.saturating_sub(1));
    let scope = context.scope(&(first.start_unix_nano() + 1..last.end_unix_nano().saturating_add(1)));
    let mut found = Checkpoints::default();
    let mut charged = Ok(());
    context.scan.samples(
        &scope,
        context.budget,
        PointProjection::Values,
        &mut OwnSeries { scope: SCOPE, metrics: &[METRIC] },
        &mut |samples| {
            let label = |name| samples.series.attributes.get_str(name);
            if label(SIGNAL_LABEL) == Some(request.signal.name()) {
                charged =
                    context.budget.reserve(samples.rows().len() * 3 * size_of::<(Minute, Checkpoint)>());
                for (row, time) in samples.times_unix_nano.iter().enumerate() {
                    let (ValueRef::Int(bits), minute) = (samples.value(row), Minute::of(time - 1)) else {
                        continue;
                    };
                    match label(INTERVAL_LABEL) {
                        Some(WINDOW) => {
                            keep_latest(&mut found.windows, minute.window(), Checkpoint(bits as u64))
                        }
                        Some(COUNT) => keep_latest(&mut found.counts, minute, bits as u64),
                        _ => keep_latest(&mut found.minutes, minute, Checkpoint(bits as u64)),
                    }
                }
            }
            if charged.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        },
    )?;
    charged?;
    apply_deletions(context, request.signal, &mut found);
    Ok(found)
}

/// Keeps retention rules from being mistaken for changed rows, and deletions of metrics for lost aggregates.
fn apply_deletions(context: &LeafContext<'_>, signal: Signal, checkpoints: &mut Checkpoints) {
    let tombstones = context.scan.tombstones();
    for Tombstone { deletion, lift, .. } in &tombstones.list {
        cancellation_point();
        if *deletion.tenant != *context.tenant.0 {
            continue;
        }
        let deleted = deletion.range_at(tombstones.version.time_unix_nano);
        if deletion.signal == Signal::Metrics {
            let Checkpoints { minutes, counts, .. } = &mut *checkpoints;
            let mut counts = counts
                .iter_mut()
                .filter(|(minute, _)| deleted.contains(&minute.end_unix_nano()))
                .filter(|(minute, _)| {
                    lift.zip(minutes.get(minute))
                        .is_none_or(|(lift, check)| !check.follows_lift(lift.unix_nano))
                })
                .peekable();
            if counts.peek().is_some() && may_select_aggregates(context, signal, deletion) {
                // A count of 0 is not verified.
                counts.for_each(|(_, count)| *count = 0);
            }
        } else if deletion.signal == signal && !deletion.is_request() {
            let minutes = checkpoints.minutes.keys().copied();
            checkpoints
                .before_deletion
                .extend(minutes.take_while(|minute| minute.influencing().start < deleted.end));
        }
    }
}

/// Returns whether a deletion's selector matches the name of a metric that is computed from `signal`.
fn may_select_aggregates(context: &LeafContext<'_>, signal: Signal, deletion: &Deletion) -> bool {
    if let Some(holder) = Holder::of_deletion(deletion) {
        return holder.is_statistics() && holder.sources() == [signal];
    }
    let Ok(selection) =
        SeriesSelection::parse(&deletion.query, &deletion.promoted_attributes, context.limits)
    else {
        return true;
    };
    let mut selector = selection.selector(|_| true);
    let mut definitions = Measure::of(signal).iter().flat_map(|measure| measure.metrics());
    definitions.any(|definition| {
        selector.matches_metric(&own_series(&context.tenant, SCOPE, *definition, []).metric)
    })
}
