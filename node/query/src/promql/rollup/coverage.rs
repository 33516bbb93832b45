//! Determines which rollups cover all of their raw points, without reading either.
//!
//! A day's *checkpoint* has the number of distinct points that each window had when it was rolled up. Points are only
//! added, and segments hold at least one copy of each. If they hold exactly that many rows, no point has arrived since.
//! The test needs no clock, and gives the same answer on any replica and after a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use oteld_store::ByteCache;
use oteld_store::model::{MetricKind, MetricRow, Point, PointValue, Resolution, Signal, Tenant, Window};
use oteld_store::scan::{PointProjection, ScanScope, ValueRef};
use serde::{Deserialize, Serialize};

use super::{Day, rollup_tenant, time_unix_nano};
use crate::leaf::Merge;
use crate::own_series::{OwnSeries, own_series};
use crate::{LeafContext, QueryError};

const SCOPE: &str = "oteld.rollups";
const METRIC: &str = "oteld_rollup_checkpoint";

/// Enough for the segments of several years.
const CACHE_BYTES: u64 = 4 << 20;
/// Memory per entry of a [`Coverage`], in bytes.
const ENTRY_BYTES: usize = 96;

/// A request for the [`Coverage`] of some days.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CoverageRequest {
    pub days: Range<Day>,
    pub resolutions: Vec<Resolution>,
}

/// The state of a tenant's raw points and rollups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Coverage {
    /// The number of raw rows in the segments of each window, including duplicates.
    flushed: BTreeMap<Window, u64>,
    /// The first and the last window of each memtable bucket. The windows between them may have rows too.
    unflushed: BTreeSet<(Window, Window)>,
    checkpoints: BTreeMap<(Resolution, Window), u64>,
}

/// What a day needs, for one resolution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DayState {
    /// The rollups cover all raw points that have not expired.
    Current,
    /// Raw points are in memtables. A build waits for their flush, because more usually follow.
    Unflushed,
    /// The rollups are missing, or the segments have late or duplicate points. Has the number of raw rows.
    Outdated(u64),
}

impl Merge for Coverage {
    fn merge(&mut self, other: Self) {
        other.flushed.into_iter().for_each(|(window, more)| *self.flushed.entry(window).or_default() += more);
        self.unflushed.extend(other.unflushed);
        other.checkpoints.into_iter().for_each(|(key, points)| self.add_checkpoint(key, points));
    }
}

impl Coverage {
    fn add_checkpoint(&mut self, key: (Resolution, Window), points: u64) {
        self.checkpoints.entry(key).and_modify(|known| *known = points.max(*known)).or_insert(points);
    }

    /// Returns the days that have raw points or rollups.
    pub fn days(&self) -> BTreeSet<Day> {
        let unflushed = self.unflushed.iter().flat_map(|(first, last)| [first, last]);
        let windows =
            self.flushed.keys().chain(unflushed).chain(self.checkpoints.keys().map(|(_, window)| window));
        windows.copied().map(Day::of).collect()
    }

    pub fn has_rollups(&self, resolution: Resolution, day: Day) -> bool {
        let Range { start, end } = day.windows();
        self.checkpoints.range((resolution, start)..(resolution, end)).next().is_some()
    }

    pub fn state(&self, resolution: Resolution, day: Day) -> DayState {
        if self.unflushed.iter().any(|(first, last)| [*first, *last].map(Day::of).contains(&day)) {
            DayState::Unflushed
        } else if day.each_window().all(|window| self.covers_segments(resolution, window)) {
            DayState::Current
        } else {
            DayState::Outdated(self.flushed.range(day.windows()).map(|(_, rows)| rows).sum())
        }
    }

    /// Returns whether the rollups of a window cover all of its raw points.
    pub(super) fn covers(&self, resolution: Resolution, window: Window) -> bool {
        self.covers_segments(resolution, window)
            && !self.unflushed.iter().any(|(first, last)| (*first..=*last).contains(&window))
    }

    fn covers_segments(&self, resolution: Resolution, window: Window) -> bool {
        self.flushed.get(&window).is_none_or(|rows| self.checkpoints.get(&(resolution, window)) == Some(rows))
    }

    /// Returns the checkpoint of a day, to be written to the [`rollup_tenant`] after all of its blocks. `points` is the
    /// sum of all [`NewBlocks::points`](super::NewBlocks::points).
    ///
    /// It has one point per window, in the day's last window so that it expires with the blocks. The offset of the
    /// timestamp is the window's index. The store keeps the greatest value, which is that of the latest build.
    pub fn checkpoint_rows(
        owner: &Tenant,
        resolution: Resolution,
        points: &BTreeMap<Window, u64>,
    ) -> Vec<MetricRow> {
        let definition = (METRIC, "Internal state of oteld's rollups.", MetricKind::Gauge);
        let series = own_series(&rollup_tenant(owner, resolution), SCOPE, definition, []);
        let row = |(window, points): (&Window, &u64)| {
            let time_unix_nano =
                Day::of(*window).time_unix_nano().end - Window::NANOS + window.0 % Day::WINDOWS;
            let value = PointValue::Int(*points as i64);
            let exemplars = Vec::new();
            let point = Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars };
            MetricRow { series: series.clone(), point }
        };
        points.iter().map(row).collect()
    }
}

/// The row counts of segments, by the hash of their version. Counting would load their directories.
#[derive(Debug)]
pub(crate) struct RowCountCache(ByteCache<u64, u64>);

impl Default for RowCountCache {
    fn default() -> Self {
        RowCountCache(ByteCache::new(CACHE_BYTES))
    }
}

pub(crate) fn coverage(
    context: &LeafContext<'_>,
    request: &CoverageRequest,
    RowCountCache(cache): &RowCountCache,
) -> Result<Coverage, QueryError> {
    let windows = request.days.start.windows().start..request.days.end.windows().start;
    let raw = context.scope(&time_unix_nano(&windows));
    let mut found = Coverage::default();
    let budget = context.budget;
    context.scan.each_source(Signal::Metrics, &raw, budget, &mut |version, source| {
        let rows = match cache.get(&version.hash) {
            Some(rows) => Some(*rows),
            None => source
                .flushed_rows(Signal::Metrics, &raw, budget)?
                .inspect(|rows| cache.insert(version.hash, Arc::new(*rows), ENTRY_BYTES)),
        };
        let first = Window::of(version.first_unix_nano);
        let last = Window::of(version.last_unix_nano);
        match rows {
            Some(0) => {}
            Some(rows) => *found.flushed.entry(first).or_default() += rows,
            None => drop(found.unflushed.insert((first, last))),
        }
        budget.reserve(ENTRY_BYTES)
    })?;
    for &resolution in &request.resolutions {
        let scope = ScanScope { tenant: rollup_tenant(&raw.tenant, resolution), ..raw.clone() };
        let mut select = OwnSeries { scope: SCOPE, metrics: &[METRIC] };
        context.scan.samples(&scope, budget, PointProjection::Values, &mut select, &mut |samples| {
            for (row, time) in samples.times_unix_nano.iter().enumerate() {
                if let ValueRef::Int(points) = samples.value(row) {
                    let window = Window(Day::of(Window::of(*time)).windows().start.0 + time % Window::NANOS);
                    found.add_checkpoint((resolution, window), points as u64);
                }
            }
            ControlFlow::Continue(())
        })?;
    }
    budget.reserve(ENTRY_BYTES * found.checkpoints.len())?;
    Ok(found)
}
