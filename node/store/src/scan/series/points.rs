//! The scan of points. It works in passes over a few shards each, so that its memory does not grow with the number of
//! selected series.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{ControlFlow, Range, RangeInclusive};
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::{Series, SeriesId, Shard, weight};
use oteld_columnar::page::{ColumnRole, PointFilter, PointProjection, Samples, SlotRanges};
use oteld_columnar::scan::{Counter, MemoryReservation, ScanError, SelectSeries, SeriesSamples};
use oteld_columnar::series::{Dictionary, SeriesView};
use oteld_env::{bound, cancellation_point};

use super::sample_set::SampleSet;
use super::selection::{MetricSource, ShardEntries};
use crate::memtable::{Head, HeadFilter};
use crate::scan::snapshot::{PagePrefetcher, PageRef, Sources};
use crate::segment::deleted::DeletionVector;
use crate::segment::open::LoadedSegment;

/// Marks a series that the scan does not select, in place of its index in the scan result.
const UNSELECTED: u32 = u32::MAX;

/// Shards share a pass up to this many points.
const PASS_POINTS: usize = 1 << 20;
/// Shards share a pass up to this many bytes of points. A histogram can be a hundred times as large as a number.
const PASS_BYTES: usize = 48 << 20;
/// Scans of local data use smaller passes, whose points stay in the CPU cache. Each pass opens every source,
/// so it gets at least `SOURCE_POINTS` per source.
const SMALL_PASS_POINTS: u64 = 1 << 13;
const SOURCE_POINTS: u64 = 1 << 11;
/// A shard with this many times as many points is divided by series id. That decodes its pages more than once.
const SHARD_FACTOR: u64 = 4;
/// A shard is divided into about this many passes at most.
const SLICES_MAX: u64 = 1 << 12;
/// Counts a series of one source as this many points, for its labels and row ranges.
const SERIES_POINTS: u64 = 4;
/// Number of points that are read from a head before they are charged to the budget. Each chunk with exemplars decodes
/// the head's batches again.
const HEAD_CHUNK_POINTS: usize = 1 << 17;

/// With more series of one shard, decoding their blocks is a small part of the work, and not worth the cache.
const CACHED_SHARD_SERIES_MAX: usize = 16;

/// Implements [`Scan::samples`](oteld_columnar::scan::Scan::samples).
pub(crate) fn scan(
    sources: &Sources<'_>,
    projection: PointProjection,
    select: &mut dyn SelectSeries,
    visit: &mut dyn FnMut(SeriesSamples<'_>) -> ControlFlow<()>,
) -> Result<(), ScanError> {
    sources.buckets.iter().for_each(|pinned| pinned.bucket.count_scan());
    let points_max =
        bound("pass points", PASS_POINTS).min(sources.budget.memory_bytes_max() / 256).max(1) as u64;
    let mut shared_points_max = if sources.segments.iter().any(|segment| segment.is_tiered()) {
        points_max
    } else {
        SMALL_PASS_POINTS.max(SOURCE_POINTS * sources.metric_source_count() as u64).min(points_max)
    };

    // Select the series of every source and estimate the points per shard, which determine the passes.
    let mut selections = Vec::new();
    let mut memory = sources.budget.reservation();
    let mut shard_points = BTreeMap::<Shard, u64>::new();
    let mut total = 0;
    // Most scans need one pass. It starts at once, so that it reads a tiered segment while that is cached.
    let mut only_pass = Some(Pass::new(sources, projection, 0..=u128::MAX, 0));
    let mut prefetch = sources.start_prefetch();
    for index in 0..sources.metric_source_count() {
        prefetch.next();
        let deleted = sources.deleted_points(index)?;
        let source = sources.metric_source(index)?;
        let selected = source.by_shard(sources, source.index().candidates(sources, select)?.as_ref());
        for (shard, entries) in &selected {
            let points = entries.iter().map(|entry| SERIES_POINTS + source.point_count(*entry)).sum::<u64>();
            *shard_points.entry(*shard).or_default() += points;
            total += points;
            memory.add(size_of::<ShardEntries>() + 4 * entries.capacity())?;
        }
        if projection == PointProjection::All
            && matches!(source, MetricSource::Head(..))
            && !selected.is_empty()
        {
            // Every pass would decode the head's batches again.
            shared_points_max = points_max;
        }
        source.count_pages(sources, &selected);
        only_pass.take_if(|_| total > shared_points_max);
        if let Some(pass) = &mut only_pass {
            // The remaining sources are probably like the earlier ones.
            let expected = total * sources.metric_source_count() as u64 / (index as u64 + 1);
            pass.divisible_points = Some(expected);
            pass.is_one_shard = shard_points.len() == 1;
            if let Err(error) = pass.read(&source, deleted.as_deref(), &selected, select) {
                shared_points_max = shared_points_max.min(error.into_fitting_points()?);
                only_pass = None;
            }
        }
        selections.push((selected, deleted));
    }

    if let Some(pass) = only_pass.and_then(Pass::if_exact) {
        return pass.points.each_series(&pass.series, sources.budget, visit).map(drop);
    }

    // The single pass was too large or inexact. Partition by shard and series id, so that each pass sees all
    // sources of its series and can deduplicate them.
    let mut series_count = 0;
    let plan =
        |shards: &_, shared_max| VecDeque::from(plan_passes(shards, shared_max, SHARD_FACTOR * points_max));
    let mut passes = plan(&shard_points, shared_points_max);
    while let Some((shards, ids)) = passes.pop_front() {
        let mut pass = Pass::new(sources, projection, ids.clone(), series_count);
        // The number of such ranges that the id space has.
        let slices = (u128::MAX / (ids.end() - ids.start()).max(1)) as u64;
        let planned = shard_points.range(shards.clone()).map(|(_, points)| points).sum::<u64>() / slices;
        pass.is_one_shard = shards.start() == shards.end();
        pass.divisible_points = (slices < SLICES_MAX).then_some(planned);
        let pass = match pass.read_shards(&shards, &selections, select) {
            Ok(pass) => pass,
            // Its points are larger than planned, as histograms are.
            Err(error) if shards.start() == shards.end() => {
                let count =
                    planned.div_ceil(error.into_fitting_points()?.max(1)).clamp(2, SLICES_MAX / slices + 1);
                divide_ids(ids, count).rev().for_each(|ids| passes.push_front((shards.clone(), ids)));
                continue;
            }
            Err(error) => {
                shard_points = shard_points.split_off(shards.start());
                passes = plan(&shard_points, error.into_fitting_points()?);
                continue;
            }
        };
        series_count += pass.points.series_count();
        if pass.points.each_series(&pass.series, sources.budget, visit)?.is_break() {
            break;
        }
    }
    Ok(())
}

/// Returns the shards and series ids of each pass, given the estimated number of points in each shard. Shards
/// share a pass up to `points_max`, and a shard is divided above `shard_points_max`.
fn plan_passes(
    shard_points: &BTreeMap<Shard, u64>,
    points_max: u64,
    shard_points_max: u64,
) -> Vec<(RangeInclusive<Shard>, RangeInclusive<u128>)> {
    let mut passes = Vec::<(RangeInclusive<Shard>, _)>::new();
    let mut room = 0_u64;
    for (&shard, &points) in shard_points {
        if let Some((shards, _)) = passes.last_mut().filter(|_| points <= room) {
            *shards = *shards.start()..=shard;
            room -= points;
            continue;
        }
        let slices = points.div_ceil(shard_points_max).clamp(1, SLICES_MAX);
        passes.extend(divide_ids(0..=u128::MAX, slices).map(|ids| (shard..=shard, ids)));
        room = points_max.saturating_sub(points);
    }
    passes
}

/// Divides a range of series ids, which are uniformly distributed, into `count` parts. It must have more ids than that.
fn divide_ids(
    ids: RangeInclusive<u128>,
    count: u64,
) -> impl DoubleEndedIterator<Item = RangeInclusive<u128>> {
    let (first, last) = ids.into_inner();
    let count = u128::from(count);
    let width = (last - first) / count;
    let end = move |part| if part + 1 == count { last } else { first + (part + 1) * width - 1 };
    (0..count).map(move |part| first + part * width..=end(part))
}

impl MetricSource<'_> {
    /// Estimates the number of points of an entry. For segments, it ignores the scan's time range.
    fn point_count(&self, entry: u32) -> u64 {
        match self {
            MetricSource::Head(head, filter) => head.point_count(entry, filter),
            MetricSource::Segment(segment) => {
                let rows = segment.rows_of(entry);
                rows.end - rows.start
            }
        }
    }

    /// Returns the pages in scope that have selected series, in order; none unless the source is a tiered segment.
    fn tiered_pages(&self, sources: &Sources<'_>, selected: &[ShardEntries]) -> Vec<PageRef<'_>> {
        let segment = match self {
            MetricSource::Segment(segment) if segment.open.is_tiered() => segment,
            _ => return Vec::new(),
        };
        let entries = selected.iter().flat_map(|(_, entries)| entries);
        let indices: BTreeSet<usize> = entries.flat_map(|entry| segment.pages_of_entry(*entry)).collect();
        let pages =
            indices.into_iter().map(|index| PageRef::new(segment.open, index, &segment.pages()[index]));
        pages.filter(|page| sources.times().may_have(page.time_unix_nano.clone(), u64::MAX)).collect()
    }

    /// Records how many pages the shards have, and how many of them have no selected points.
    fn count_pages(&self, sources: &Sources<'_>, selected: &[ShardEntries]) {
        let MetricSource::Segment(segment) = self else { return };
        let in_time = |pages: Range<usize>| {
            let pages = segment.pages()[pages].iter();
            pages.filter(|page| sources.times().may_have(page.time_unix_nano.clone(), u64::MAX)).count()
                as u64
        };
        let groups = segment.groups_of(&sources.scope.tenant, sources.shards(segment.open));
        let total: u64 = groups.map(|group| group.pages.len() as u64).sum();
        let mut with_selected = 0;
        let mut next_page = 0;
        for mut entries in selected.iter().map(|(_, entries)| &entries[..]) {
            while let Some(pages) = entries.first().map(|entry| segment.pages_of_entry(*entry)) {
                with_selected += in_time(pages.start.max(next_page).min(pages.end)..pages.end);
                next_page = pages.end;
                if entries.len() == 1 {
                    break;
                }
                // Only the last entry of a page can continue in the next one.
                let last = pages.last().map_or(0, |page| segment.page_entries(page).end.saturating_sub(1));
                entries = &entries[entries.partition_point(|entry| (*entry as usize) < last).max(1)..];
            }
        }
        let profile = sources.budget.profile();
        profile.add(Counter::Pages, total);
        profile.add(Counter::PagesPruned, total.saturating_sub(with_selected));
    }
}

/// The selected series of one source, and its deleted points.
type SourceSelection = (Vec<ShardEntries>, Option<Arc<DeletionVector>>);

/// The reason why a pass is incomplete.
enum PassError {
    /// Its points would take too much memory. `fitting_points` is less than the number that was planned.
    Oversized {
        fitting_points: u64,
    },
    Scan(ScanError),
}

impl From<ScanError> for PassError {
    fn from(error: ScanError) -> Self {
        PassError::Scan(error)
    }
}

impl PassError {
    /// Returns the size for the remaining passes, or the error that ends the scan.
    fn into_fitting_points(self) -> Result<u64, ScanError> {
        match self {
            PassError::Oversized { fitting_points } => Ok(fitting_points),
            PassError::Scan(error) => Err(error),
        }
    }
}

/// The series and points of one pass. The *slot* of a series is its index in `series`.
struct Pass<'a> {
    sources: &'a Sources<'a>,
    projection: PointProjection,
    ids: RangeInclusive<u128>,
    /// The number of series with points in earlier passes.
    earlier_series: usize,
    /// The planned number of points, if they could be read in several passes.
    divisible_points: Option<u64>,
    is_one_shard: bool,
    /// The number and the memory size of the points that have been read.
    point_count: u64,
    point_bytes: u64,
    series: Vec<Arc<Series>>,
    /// [`UNSELECTED`] for a series that was tested and does not match.
    slots: HashMap<SeriesId, u32>,
    points: SampleSet,
    memory: MemoryReservation<'a>,
}

impl<'a> Pass<'a> {
    fn new(
        sources: &'a Sources<'a>,
        projection: PointProjection,
        ids: RangeInclusive<u128>,
        earlier_series: usize,
    ) -> Self {
        let (series, slots, points) = Default::default();
        let memory = sources.budget.reservation();
        Pass {
            sources,
            projection,
            ids,
            earlier_series,
            divisible_points: None,
            is_one_shard: false,
            point_count: 0,
            point_bytes: 0,
            series,
            slots,
            points,
            memory,
        }
    }

    /// Returns `None` if the projection lacks fields that deduplication needs.
    fn if_exact(mut self) -> Option<Self> {
        (self.projection >= PointProjection::Values || !self.points.has_conflicting_histograms())
            .then_some(self)
    }

    /// Reads the selected series of `shards` from all sources.
    fn read_shards(
        mut self,
        shards: &RangeInclusive<Shard>,
        selections: &[SourceSelection],
        select: &mut dyn SelectSeries,
    ) -> Result<Self, PassError> {
        let Pass { sources, earlier_series, divisible_points, is_one_shard, .. } = self;
        for (index, (selected, deleted)) in selections.iter().enumerate() {
            let start = selected.partition_point(|(shard, _)| shard < shards.start());
            let selected = &selected[start..selected.partition_point(|(shard, _)| shard <= shards.end())];
            if !selected.is_empty() {
                self.read(&sources.metric_source(index)?, deleted.as_deref(), selected, select)?;
            }
        }
        let ids = self.ids.clone();
        if let Some(exact) = self.if_exact() {
            return Ok(exact);
        }
        // Conflicting histograms are resolved by their full values, so repeat the pass with them.
        Pass {
            divisible_points,
            is_one_shard,
            ..Pass::new(sources, PointProjection::Values, ids, earlier_series)
        }
        .read_shards(shards, selections, select)
    }

    fn read(
        &mut self,
        source: &MetricSource<'_>,
        deleted: Option<&DeletionVector>,
        selected: &[ShardEntries],
        select: &mut dyn SelectSeries,
    ) -> Result<(), PassError> {
        let mut index = source.index();
        let dictionary = index.dictionary();
        let sources = self.sources;
        if let MetricSource::Segment(segment) = source
            && selected.iter().all(|(_, entries)| entries.len() <= CACHED_SHARD_SERIES_MAX)
        {
            let meta = &segment.open.meta;
            index.reader.use_cache(sources.block_cache, [meta.id, meta.info.checksum]);
        }
        let tiered = source.tiered_pages(sources, selected);
        let mut prefetcher = PagePrefetcher::expecting(&[ColumnRole::All]);
        let mut prefetch = |index| {
            prefetcher.advance(sources, tiered[tiered.partition_point(|page| page.index < index)..].iter())
        };
        let times = source.times(sources);
        let mut slots = Vec::new();
        for (_, entries) in selected {
            for entry in entries {
                // A series whose points are all deleted must not count towards the limits.
                let live = deleted.and_then(|deleted| deleted.live_times(*entry, &times));
                if live.is_some_and(|live| live.is_empty()) {
                    continue;
                }
                let slot = self.slot(dictionary, index.series(*entry)?, select)?;
                if slot != UNSELECTED {
                    slots.push((*entry, slot));
                    deleted.into_iter().flat_map(|of| of.deleted_times(*entry)).for_each(|times| {
                        self.points.delete(slot, times.clone());
                    });
                }
            }
            if let (MetricSource::Segment(segment), false) = (source, slots.is_empty()) {
                self.read_segment(segment, &slots, &mut prefetch)?;
                slots.clear();
            }
        }
        match source {
            MetricSource::Head(head, filter) => self.read_head(head, filter, &slots),
            MetricSource::Segment(_) => Ok(()),
        }
    }

    #[inline]
    fn slot(
        &mut self,
        dictionary: &Dictionary,
        view: SeriesView<'_>,
        select: &mut dyn SelectSeries,
    ) -> Result<u32, ScanError> {
        if !self.ids.contains(&view.id.0) {
            return Ok(UNSELECTED);
        }
        let vacant = match self.slots.entry(view.id) {
            Entry::Occupied(known) => return Ok(*known.get()),
            Entry::Vacant(_) if !select.matches_metric(dictionary.metric_of(view)) => return Ok(UNSELECTED),
            Entry::Vacant(vacant) => vacant,
        };
        let series = dictionary.series(view);
        let mut bytes = 2 * size_of::<(SeriesId, u32)>();
        let slot = *vacant.insert(if select.matches(&series) {
            bytes += weight::of_series(&series);
            self.series.push(Arc::new(series));
            self.series.len() as u32 - 1
        } else {
            UNSELECTED
        });
        cancellation_point();
        self.memory.add(bytes).map(|()| slot)
    }

    /// Adds points, and checks the limits.
    fn add(
        &mut self,
        ends: impl IntoIterator<Item = (u32, usize)>,
        samples: Samples,
    ) -> Result<(), PassError> {
        self.point_count += samples.len() as u64;
        let bytes = self.points.add(ends, samples);
        self.point_bytes += bytes as u64;
        self.sources.budget.check_series_limit(self.earlier_series + self.points.series_count())?;
        self.check_size()?;
        Ok(self.memory.add(bytes)?)
    }

    /// Extrapolates the size of the pass once it has an eighth of its limit, so that abandoning it loses little work.
    fn check_size(&self) -> Result<(), PassError> {
        let Some(planned) = self.divisible_points else { return Ok(()) };
        let budget = self.sources.budget;
        let factor = if self.is_one_shard { SHARD_FACTOR as usize } else { 1 };
        let bytes_max = (factor * bound("pass bytes", PASS_BYTES))
            .min(budget.memory_bytes_max() / budget.partitions() / 4) as u64;
        if self.point_bytes <= bytes_max / 8
            || self.point_bytes.saturating_mul(planned) <= bytes_max * self.point_count
        {
            return Ok(());
        }
        // The margin keeps slightly larger points from ending the next pass too.
        Err(PassError::Oversized { fitting_points: bytes_max * self.point_count / self.point_bytes * 3 / 4 })
    }

    /// `slots` pairs entries with their slots.
    fn read_head(
        &mut self,
        head: &Head,
        filter: &HeadFilter,
        mut slots: &[(u32, u32)],
    ) -> Result<(), PassError> {
        let filter = HeadFilter { projection: self.projection, ..filter.clone() };
        let points_max =
            bound("head chunk", HEAD_CHUNK_POINTS).min(self.sources.budget.memory_bytes_max() / 8192);
        while !slots.is_empty() {
            let read = head.read(slots.iter().map(|(entry, _)| *entry), &filter, points_max);
            let (ends, samples) = read.map_err(|error| ScanError::Corrupt {
                what: "a memtable batch".to_owned(),
                reason: error.to_string(),
            })?;
            self.sources.budget.profile().add(Counter::MemtableBatches, 1);
            self.sources.budget.spend(samples.len() as u64, 16 * samples.len() as u64)?;
            let read = slots.split_off(..ends.len()).expect("each run is of one entry");
            self.add(read.iter().map(|(_, slot)| *slot).zip(ends), samples)?;
        }
        Ok(())
    }

    /// `slots` pairs ascending entries of one group with their slots. Calls `prefetch` with each page before reading it.
    fn read_segment(
        &mut self,
        segment: &LoadedSegment<'_>,
        slots: &[(u32, u32)],
        mut prefetch: impl FnMut(usize),
    ) -> Result<(), PassError> {
        let rows = |(entry, slot): &(u32, u32)| {
            let rows = segment.rows_of(*entry);
            (rows.start as usize..rows.end as usize, *slot)
        };
        let ranges: SlotRanges = slots.iter().map(rows).collect();
        let times = self.sources.times();
        let projection = self.projection;
        let filter = PointFilter { time_unix_nano: times.bounds().0, projection };
        let first = segment.pages_of_entry(slots[0].0);
        let last = segment.pages_of_entry(slots[slots.len() - 1].0);
        for index in first.start..last.end {
            let page = &segment.pages()[index];
            let rows = page.first_row as usize..page.first_row.saturating_add(page.rows) as usize;
            let in_page = clip(&ranges, &rows);
            if times.may_have(page.time_unix_nano.clone(), u64::MAX) && !in_page.is_empty() {
                prefetch(index);
                let (ends, samples) =
                    self.sources.with_page(segment, index, |page| page.samples(&in_page, &filter))?;
                self.add(ends, samples)?;
            }
        }
        Ok(())
    }
}

/// Clips `ranges` to the rows of a page, and makes them relative to its start.
fn clip(ranges: &SlotRanges, page: &std::ops::Range<usize>) -> SlotRanges {
    let first = ranges.partition_point(|(rows, _)| rows.end <= page.start);
    let within = ranges[first..].iter().take_while(|(rows, _)| rows.start < page.end);
    let relative = |row: usize| row.clamp(page.start, page.end) - page.start;
    within.map(|(rows, slot)| (relative(rows.start)..relative(rows.end), *slot)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_series_of_every_shard_is_in_exactly_one_pass(
            points in proptest::collection::btree_map(0..20_u32, 1..5_000_u64, 0..12),
            id in prop_oneof![any::<u128>(), Just(0), Just(u128::MAX), Just(u128::MAX / 2)],
        ) {
            let points: BTreeMap<Shard, u64> = points.into_iter().map(|(shard, count)| (Shard(shard), count)).collect();
            let passes = plan_passes(&points, 300, 1200);
            for shard in points.keys() {
                let count = passes.iter().filter(|(shards, ids)| shards.contains(shard) && ids.contains(&id)).count();
                prop_assert_eq!(count, 1);
            }
            for (shards, _) in passes.iter().filter(|(shards, _)| shards.start() != shards.end()) {
                prop_assert!(points.range(shards.clone()).map(|(_, count)| count).sum::<u64>() <= 300);
            }
        }
    }
}
