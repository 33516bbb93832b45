//! Determines which rollups cover all of their raw points, without reading either.
//!
//! A day's *checkpoint* has the number of distinct points that each window had when it was rolled up. Points are only
//! added, and segments hold at least one copy of each. If they hold exactly that many rows, no point has arrived since.
//! That test needs no clock, and gives the same answer on any replica and after a restore.
//!
//! A point that is sent again with a greater value leaves the number unchanged once a merge has removed the other copy. Segments
//! therefore record when they got such rows, and the checkpoint has the time at which its build began.
//!
//! The checkpoint also has the number of blocks. They are in other shards and pages, so they can be lost without it
//! (`docs/design/derived-data.md`).
//!
//! A deletion lowers both numbers. The checkpoint therefore has a digest of the day's tombstones. If that has changed, its numbers
//! say nothing about losses, and the day is built again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use oteld_columnar::ByteCache;
use oteld_columnar::model::{
    MetricKind, MetricRow, Point, PointValue, Resolution, Series, Signal, Tenant, Window,
};
use oteld_columnar::scan::{PointProjection, Scan, ScanError, ScanScope, SourceVersion, ValueRef};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::own_series::{OwnSeries, own_series};
use oteld_query_foundation::versions::hash_of_sources;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::{Day, NewBlocks, rollup_tenant, time_unix_nano};

const SCOPE: &str = "oteld.rollups";
pub(super) const METRIC: &str = "oteld_rollup_checkpoint";

/// The offset of the checkpoint's point that holds the number of blocks, and has the time of the build as its start time. The
/// points of the windows precede it.
const BLOCKS_OFFSET_NANOS: u64 = Day::WINDOWS;
/// The offset of the point that holds the digest of the tombstones. It is absent if the day never had any.
const DELETIONS_OFFSET_NANOS: u64 = BLOCKS_OFFSET_NANOS + 1;
/// The offset of the point that holds the time at which the source of a restore last deduplicated points of the day.
const RESENT_OFFSET_NANOS: u64 = DELETIONS_OFFSET_NANOS + 1;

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
    /// The number of distinct raw points in each window, according to the checkpoints.
    checkpoints: BTreeMap<(Resolution, Window), Revised>,
    /// The number of blocks, according to the checkpoints.
    expected_blocks: BTreeMap<(Resolution, Day), Revised>,
    /// The number of distinct blocks that are stored, including superseded ones. Never 0.
    blocks: BTreeMap<(Resolution, Day), u64>,
    /// The digest of the tombstones of each day that has any: according to the checkpoints, and now.
    expected_deletions: BTreeMap<(Resolution, Day), Revised>,
    deletions: BTreeMap<Day, u64>,
    /// When each window last got rows that were then deduplicated, in Unix nanoseconds. Never 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    deduplicated: BTreeMap<Window, u64>,
    /// The time up to which the rollups reflect such rows, according to the checkpoints. Never 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    built: BTreeMap<(Resolution, Day), u64>,
}

/// A revision, followed by a number that can decrease: a rebuild does not replace lost blocks that were superseded, and deletions
/// remove points. The revision makes the new value the greatest, which is the one that the store keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Revised(u64);

impl Revised {
    const NUMBER_MAX: u64 = (1 << 40) - 1;

    fn number(self) -> u64 {
        self.0 & Revised::NUMBER_MAX
    }

    /// Returns the value that supersedes this one.
    fn with_number(self, number: u64) -> Self {
        Revised((self.0 | Revised::NUMBER_MAX).wrapping_add(1) | number)
    }

    /// Same as [`Revised::with_number`], but keeps the revision if the number does not decrease.
    fn raised_or_revised(self, number: u64) -> Self {
        if number >= self.number() {
            Revised(self.0 - self.number() + number)
        } else {
            self.with_number(number)
        }
    }
}

/// What a day needs, for one resolution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DayState {
    /// The rollups cover all raw points that have not expired.
    Current,
    /// Raw points may be in memtables. A build waits for their flush, because more usually follow.
    Unflushed,
    /// The rollups are missing, or the segments have late or duplicate points. Has the number of raw rows.
    Outdated(u64),
    /// The stored blocks are not those that the checkpoint counted. A build may succeed once either number changes.
    Inconsistent { blocks: u64, raw_rows: u64 },
    /// Points were sent again after the last build, possibly with other values. Has the time of the latest, in Unix nanoseconds.
    Resent(u64),
    /// Points were deleted after the last build. Has the digest of the day's tombstones.
    Deleted(u64),
}

impl Merge for Coverage {
    fn merge(&mut self, other: Self) {
        other.flushed.into_iter().for_each(|(window, more)| *self.flushed.entry(window).or_default() += more);
        self.unflushed.extend(other.unflushed);
        other.checkpoints.into_iter().for_each(|(key, points)| keep_max(&mut self.checkpoints, key, points));
        for (key, count) in other.expected_blocks {
            keep_max(&mut self.expected_blocks, key, count);
        }
        for (key, digest) in other.expected_deletions {
            keep_max(&mut self.expected_deletions, key, digest);
        }
        other.deletions.into_iter().for_each(|(day, digest)| keep_max(&mut self.deletions, day, digest));
        other.blocks.into_iter().for_each(|(key, more)| *self.blocks.entry(key).or_default() += more);
        for (window, time) in other.deduplicated {
            keep_max(&mut self.deduplicated, window, time);
        }
        for (key, time) in other.built {
            keep_max(&mut self.built, key, time);
        }
    }
}

fn keep_max<K: Ord, V: Copy + Ord>(all: &mut BTreeMap<K, V>, key: K, value: V) {
    all.entry(key).and_modify(|known| *known = value.max(*known)).or_insert(value);
}

impl Coverage {
    /// Returns the days that have blocks or a checkpoint, or may have raw points.
    pub fn days(&self) -> BTreeSet<Day> {
        let unflushed =
            self.unflushed.iter().flat_map(|(first, last)| (Day::of(*first).0..=Day::of(*last).0).map(Day));
        let windows = self.flushed.keys().chain(self.checkpoints.keys().map(|(_, window)| window));
        let of_blocks = self.blocks.keys().chain(self.expected_blocks.keys()).map(|(_, day)| *day);
        windows.copied().map(Day::of).chain(unflushed).chain(of_blocks).collect()
    }

    /// Returns whether a memtable has points of a day. [`DayState::Unflushed`] also covers the days between such days, of which
    /// a single old point can make any number.
    pub fn has_unflushed_points(&self, day: Day) -> bool {
        self.unflushed.iter().any(|(first, last)| [*first, *last].map(Day::of).contains(&day))
    }

    pub fn has_raw_points(&self, day: Day) -> bool {
        day.each_window().any(|window| self.has_raw(window))
    }

    /// Returns whether a build of the day has finished.
    pub fn has_checkpoint(&self, resolution: Resolution, day: Day) -> bool {
        self.expected_blocks.contains_key(&(resolution, day)) || self.points(resolution, day.windows()) > 0
    }

    /// Returns whether the day has blocks or a checkpoint.
    pub(super) fn has_rollups(&self, resolution: Resolution, day: Day) -> bool {
        self.has_checkpoint(resolution, day) || self.block_count(resolution, day) > 0
    }

    /// Returns the number of raw points of some windows that were rolled up.
    pub(super) fn points(&self, resolution: Resolution, Range { start, end }: Range<Window>) -> u64 {
        let counts = self.checkpoints.range((resolution, start)..(resolution, end.max(start)));
        counts.fold(0, |sum, (_, points)| sum.saturating_add(points.number()))
    }

    fn window_points(&self, resolution: Resolution, window: Window) -> u64 {
        self.checkpoints.get(&(resolution, window)).map_or(0, |points| points.number())
    }

    /// Returns the digest of a day's tombstones if its checkpoint has another one.
    fn new_deletions(&self, resolution: Resolution, day: Day) -> Option<u64> {
        let digest = self.deletions.get(&day).copied().unwrap_or(0);
        let expected = self.expected_deletions.get(&(resolution, day)).map_or(0, |of| of.number());
        (digest != expected && self.has_checkpoint(resolution, day)).then_some(digest)
    }

    fn block_count(&self, resolution: Resolution, day: Day) -> u64 {
        self.blocks.get(&(resolution, day)).copied().unwrap_or(0)
    }

    fn expected_block_count(&self, resolution: Resolution, day: Day) -> Option<u64> {
        self.expected_blocks.get(&(resolution, day)).map(|count| count.number())
    }

    /// Returns whether the day has exactly the blocks that its checkpoint counted.
    fn is_consistent(&self, resolution: Resolution, day: Day) -> bool {
        self.expected_block_count(resolution, day) == Some(self.block_count(resolution, day))
            || oteld_env::mutant("rollup-checkpoint-not-verified")
    }

    /// Returns whether the day has rollups, but fewer blocks than its checkpoint counted, or no such count.
    pub(super) fn lacks_blocks(&self, resolution: Resolution, day: Day) -> bool {
        let expected = self.expected_block_count(resolution, day);
        self.has_rollups(resolution, day)
            && self.new_deletions(resolution, day).is_none()
            && expected.is_none_or(|blocks| self.block_count(resolution, day) < blocks)
    }

    /// Returns whether some windows of one day lack blocks, and have no raw points to read in their place.
    pub(super) fn has_loss(&self, resolution: Resolution, windows: Range<Window>, floor: Window) -> bool {
        let day = Day::of(windows.start);
        let lacks_raw = |window: Window| {
            // Without a checkpoint, it is not known which windows had points.
            let was_rolled_up = self.window_points(resolution, window) > 0
                || !self.has_checkpoint(resolution, day) && !self.has_raw_points(day);
            window < floor || was_rolled_up && !self.has_raw(window)
        };
        self.lacks_blocks(resolution, day) && (windows.start.0..windows.end.0).map(Window).any(lacks_raw)
    }

    /// Returns a warning if any day has lost blocks, and cannot be rebuilt. The floor is that of the raw points.
    pub fn loss_warning(&self, resolution: Resolution, floor_unix_nano: u64) -> Option<String> {
        let mut days = self.days();
        days.retain(|day| self.has_loss(resolution, day.windows(), Window::of(floor_unix_nano)));
        loss_warning(&days)
    }

    /// Returns what a day needs.
    pub fn state(&self, resolution: Resolution, day: Day) -> DayState {
        if day.each_window().any(|window| self.is_unflushed(window)) {
            return DayState::Unflushed;
        }
        self.flushed_state(resolution, day)
    }

    /// Same as [`Coverage::state`], but ignores the memtables.
    pub fn flushed_state(&self, resolution: Resolution, day: Day) -> DayState {
        let raw_rows = self.flushed.range(day.windows()).map(|(_, rows)| rows).sum();
        if let Some(digest) = self.new_deletions(resolution, day) {
            DayState::Deleted(digest)
        } else if self.has_checkpoint(resolution, day) && !self.is_consistent(resolution, day) {
            DayState::Inconsistent { blocks: self.block_count(resolution, day), raw_rows }
        } else if !day.each_window().all(|window| self.covers_segments(resolution, window)) {
            DayState::Outdated(raw_rows)
        } else if day.each_window().any(|window| self.has_resent_points(resolution, window)) {
            DayState::Resent(self.deduplicated_unix_nano(day))
        } else {
            DayState::Current
        }
    }

    /// Returns when a day last got rows that were then deduplicated, by the clock of a storage node; 0 if it has none.
    pub fn deduplicated_unix_nano(&self, day: Day) -> u64 {
        self.deduplicated.range(day.windows()).map(|(_, time)| *time).max().unwrap_or(0)
    }

    /// Converts these times to a clock that is ahead by `nanos`.
    pub fn postpone_resends(&mut self, nanos: u64) {
        self.deduplicated.values_mut().for_each(|time| *time = time.saturating_add(nanos));
    }

    fn has_resent_points(&self, resolution: Resolution, window: Window) -> bool {
        self.has_raw(window)
            && self.deduplicated.get(&window) > self.built.get(&(resolution, Day::of(window)))
    }

    /// Returns whether the rollups of a window cover all of its raw points.
    pub(super) fn covers(&self, resolution: Resolution, window: Window) -> bool {
        !self.has_raw(window)
            || self.covers_segments(resolution, window)
                && !self.is_unflushed(window)
                && !self.has_resent_points(resolution, window)
                && self.is_consistent(resolution, Day::of(window))
    }

    fn covers_segments(&self, resolution: Resolution, window: Window) -> bool {
        self.flushed.get(&window).is_none_or(|rows| self.window_points(resolution, window) == *rows)
    }

    fn is_unflushed(&self, window: Window) -> bool {
        self.unflushed.iter().any(|(first, last)| (*first..=*last).contains(&window))
    }

    fn has_raw(&self, window: Window) -> bool {
        self.flushed.contains_key(&window) || self.is_unflushed(window)
    }

    /// Returns the checkpoint of a day, to be written to the [`rollup_tenant`]. `built` is the merged reply for all shards,
    /// and this coverage must have been read after its blocks were written. The build began at `started_unix_nano`.
    ///
    /// The points are in the day's last window, so that they expire with the blocks. There are none if the build had fewer
    /// raw points than an earlier one, unless a deletion explains that: it has not replaced what was lost, and a new checkpoint
    /// would hide the loss.
    pub fn checkpoint_rows(
        &self,
        owner: &Tenant,
        resolution: Resolution,
        day: Day,
        built: &NewBlocks,
        started_unix_nano: u64,
    ) -> Vec<MetricRow> {
        let deletions = self.deletions.get(&day).copied().unwrap_or(0);
        let has_new_deletions = self.new_deletions(resolution, day).is_some();
        let points = |window: Window| built.points.get(&window).copied().unwrap_or(0);
        let has_lost_points = |window| self.window_points(resolution, window) > points(window);
        let is_partial =
            built.is_partly_expired || !has_new_deletions && day.each_window().any(has_lost_points);
        if built.points.is_empty() && !has_new_deletions
            || is_partial && self.has_checkpoint(resolution, day)
            // A deletion during the build may have changed some shards but not others.
            || built.deletions.iter().any(|digest| *digest != deletions)
        {
            return Vec::new();
        }
        let series = &checkpoint_series(owner, resolution);
        let row = |(offset_nanos, Revised(value)): (u64, Revised)| {
            let mut point = checkpoint_point(day, offset_nanos, value);
            if offset_nanos == BLOCKS_OFFSET_NANOS {
                point.start_time_unix_nano = started_unix_nano;
            }
            MetricRow { series: series.clone(), point }
        };
        let windows = day.each_window().filter_map(|window| {
            let stored = self.checkpoints.get(&(resolution, window)).copied().unwrap_or_default();
            let value = stored.raised_or_revised(points(window));
            (value.0 > 0).then_some((window.0 % Day::WINDOWS, value))
        });
        let revise = |all: &BTreeMap<_, Revised>, number| {
            all.get(&(resolution, day)).copied().unwrap_or_default().with_number(number)
        };
        let blocks = (BLOCKS_OFFSET_NANOS, revise(&self.expected_blocks, self.block_count(resolution, day)));
        let deletions = (deletions != 0 || has_new_deletions)
            .then(|| (DELETIONS_OFFSET_NANOS, revise(&self.expected_deletions, deletions)));
        windows.chain([blocks]).chain(deletions).map(row).collect()
    }
}

fn checkpoint_series(owner: &Tenant, resolution: Resolution) -> Arc<Series> {
    let definition = (METRIC, "Internal state of oteld's rollups.", MetricKind::Gauge);
    own_series(&rollup_tenant(owner, resolution), SCOPE, definition, [])
}

fn checkpoint_point(day: Day, offset_nanos: u64, value: u64) -> Point {
    let time_unix_nano = day.time_unix_nano().end - Window::NANOS + offset_nanos;
    let value = PointValue::Int(value as i64);
    Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() }
}

/// Returns the row of the [`rollup_tenant`] that outdates a day's rollups from before `deduplicated_unix_nano`. A restore writes
/// it, because the segments that get its points do not know that time.
pub fn resent_row(
    owner: &Tenant,
    resolution: Resolution,
    day: Day,
    deduplicated_unix_nano: u64,
) -> MetricRow {
    let point = checkpoint_point(day, RESENT_OFFSET_NANOS, deduplicated_unix_nano);
    MetricRow { series: checkpoint_series(owner, resolution), point }
}

/// Returns the warning for days whose rollups lack samples; `None` if there are no such days.
pub(super) fn loss_warning(days: &BTreeSet<Day>) -> Option<String> {
    let which = match (days.first()?, days.len()) {
        (day, 1) => day.to_string(),
        (first, count) => format!("{count} days from {first} on"),
    };
    Some(format!(
        "samples may be missing: the rollups of {which} are incomplete, and no raw samples remain to rebuild them"
    ))
}

/// Row counts by the hash of the versions of their sources. Counting would load directories, or read the rows.
#[derive(Debug)]
pub struct RowCountCache(ByteCache<u64, u64>);

impl RowCountCache {
    pub fn new(bytes_max: u64) -> Self {
        RowCountCache(ByteCache::new(bytes_max))
    }

    /// Returns the number of rows that a segment has for the tenant and shards of `scope`; `None` for a memtable bucket.
    fn of_source(
        &self,
        context: &LeafContext<'_>,
        scope: &ScanScope,
        version: SourceVersion,
        source: &dyn Scan,
    ) -> Result<Option<u64>, ScanError> {
        if let Some(rows) = self.0.get(&version.hash) {
            return Ok(Some(*rows));
        }
        let rows = source.flushed_rows(Signal::Metrics, scope, context.budget)?;
        Ok(rows.inspect(|rows| self.0.insert(version.hash, Arc::new(*rows), ENTRY_BYTES)))
    }

    /// Returns the number of distinct points in `scope`. Reads their timestamps, unless the sources are unchanged.
    fn distinct(&self, context: &LeafContext<'_>, scope: &ScanScope) -> Result<u64, ScanError> {
        let hash = hash_of_sources(context, Signal::Metrics, scope)?;
        if let Some(rows) = self.0.get(&hash) {
            return Ok(*rows);
        }
        let mut rows = 0;
        let mut all = |_: &Series| true;
        context.scan.samples(scope, context.budget, PointProjection::Count, &mut all, &mut |found| {
            rows += found.rows().len() as u64;
            ControlFlow::Continue(())
        })?;
        self.0.insert(hash, Arc::new(rows), ENTRY_BYTES);
        Ok(rows)
    }
}

pub fn coverage(
    context: &LeafContext<'_>,
    request: &CoverageRequest,
    cache: &RowCountCache,
) -> Result<Coverage, QueryError> {
    let windows = request.days.start.windows().start..request.days.end.windows().start;
    let raw = context.scope(&time_unix_nano(&windows));
    let mut found = Coverage::default();
    let budget = context.budget;
    context.scan.each_source(Signal::Metrics, &raw, budget, &mut |version, source| {
        let first = Window::of(version.first_unix_nano);
        let last = Window::of(version.last_unix_nano);
        match cache.of_source(context, &raw, version, source)? {
            Some(0) => {}
            Some(rows) => {
                *found.flushed.entry(first).or_default() += rows;
                if let time @ 1.. = source.deduplicated_unix_nano(Signal::Metrics, &raw, budget) {
                    keep_max(&mut found.deduplicated, first, time);
                }
            }
            None => drop(found.unflushed.insert((first, last))),
        }
        budget.reserve(ENTRY_BYTES)
    })?;
    for &resolution in &request.resolutions {
        let scope = ScanScope { tenant: rollup_tenant(&raw.tenant, resolution), ..raw.clone() };
        let mut rows = count_rows(context, &scope, &request.days, cache)?;
        let mut select = OwnSeries { scope: SCOPE, metrics: &[METRIC] };
        context.scan.samples(&scope, budget, PointProjection::Values, &mut select, &mut |samples| {
            for (row, time) in samples.times_unix_nano.iter().enumerate() {
                let ValueRef::Int(value) = samples.value(row) else { continue };
                let day = Day::of(Window::of(*time));
                // All other rows are blocks.
                rows.entry(day).and_modify(|rows| *rows = rows.saturating_sub(1));
                match time % Window::NANOS {
                    BLOCKS_OFFSET_NANOS => {
                        keep_max(&mut found.expected_blocks, (resolution, day), Revised(value as u64));
                        if let time @ 1.. = samples.start_times_unix_nano[row] {
                            keep_max(&mut found.built, (resolution, day), time);
                        }
                    }
                    DELETIONS_OFFSET_NANOS => {
                        keep_max(&mut found.expected_deletions, (resolution, day), Revised(value as u64));
                    }
                    RESENT_OFFSET_NANOS => {
                        day.each_window()
                            .for_each(|window| keep_max(&mut found.deduplicated, window, value as u64));
                    }
                    index => {
                        let window = Window(day.windows().start.0 + index);
                        keep_max(&mut found.checkpoints, (resolution, window), Revised(value as u64));
                    }
                }
            }
            ControlFlow::Continue(())
        })?;
        rows.retain(|_, blocks| *blocks > 0);
        found.blocks.extend(rows.into_iter().map(|(day, blocks)| ((resolution, day), blocks)));
    }
    budget.reserve(
        ENTRY_BYTES
            * (found.checkpoints.len()
                + found.deduplicated.len()
                + found.expected_blocks.len()
                + found.built.len()),
    )?;

    let days = found.days().into_iter().filter(|day| request.days.contains(day));
    let digests = days.map(|day| (day, deletion_digest(context, day)));
    found.deletions = digests.filter(|(_, digest)| *digest != 0).collect();
    budget.reserve(ENTRY_BYTES * (found.deletions.len() + found.expected_deletions.len()))?;
    Ok(found)
}

/// Returns a hash of the tombstones of a day's points that fits in a checkpoint; 0 if there are none.
pub(super) fn deletion_digest(context: &LeafContext<'_>, day: Day) -> u64 {
    let is_own = |tenant: &str| *tenant == *context.tenant.0;
    context.scan.tombstones().digest(Signal::Metrics, day.time_unix_nano(), is_own) & Revised::NUMBER_MAX
}

/// Counts the distinct rows of a rollup tenant by day. A day is usually in one segment, which has no duplicates, so its
/// directory has the number.
fn count_rows(
    context: &LeafContext<'_>,
    scope: &ScanScope,
    days: &Range<Day>,
    cache: &RowCountCache,
) -> Result<BTreeMap<Day, u64>, ScanError> {
    let mut known = BTreeMap::<Day, Option<u64>>::new();
    context.scan.each_source(Signal::Metrics, scope, context.budget, &mut |version, source| {
        let rows = cache.of_source(context, scope, version, source)?;
        let [first, last] =
            [version.first_unix_nano, version.last_unix_nano].map(|time| Day::of(Window::of(time)).0);
        if rows != Some(0) {
            for day in first.max(days.start.0)..days.end.0.min(last + 1) {
                context.budget.reserve(ENTRY_BYTES)?;
                known.entry(Day(day)).and_modify(|rows| *rows = None).or_insert(rows);
            }
        }
        Ok(())
    })?;
    let mut counts = BTreeMap::new();
    for (day, rows) in known {
        let of_day = ScanScope { time_unix_nano: day.time_unix_nano(), ..scope.clone() };
        counts.insert(day, rows.map_or_else(|| cache.distinct(context, &of_day), Ok)?);
    }
    Ok(counts)
}
