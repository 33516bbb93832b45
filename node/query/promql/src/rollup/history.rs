//! Loads the blocks of a selector's series on a storage node, and concatenates them with the raw points.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use oteld_columnar::model::{Resolution, Series, SeriesId, Shard, Window, weight};
use oteld_columnar::scan::{
    FormatError, MemoryReservation, PointProjection, ScanBudget, ScanError, ScanScope, SelectSeries,
    SeriesSamples,
};
use oteld_query_foundation::{LeafContext, QueryError};

use super::super::labels::Labels;
use super::super::leaf::event_times;
use super::super::model::doubts::{Doubt, keeps_decreasing};
use super::super::model::each_lane;
use super::super::model::instants::millis;
use super::super::model::newcomers::Newcomer;
use super::super::model::replacements::rollup_periods;
use super::super::model::signed_sums;
use super::super::model::writers::Arrival;
use super::super::native::NativeHistogram;
use super::super::samples::{Names, Part, Parts, is_counter};
use super::super::{Census, LeafSeries, Run, Selector};
use super::block::BlockReader;
use super::concatenation::{Concatenation, WRITER_BYTES};
use super::downsample::sum_of;
use super::{Access, Day, RollupSpan, envelope, rollup_tenant, time_unix_nano};

/// Limit on the blocks of several shards that are in memory at once. A sixteenth of the query memory caps it.
const LOADED_BYTES_MAX: usize = 64 << 20;

/// The series that derive from a [`History`] and the raw points after it.
pub(crate) struct DerivedSeries {
    /// Each with its name and any `le` or `quantile`, and once per lane.
    pub series: Vec<(Labels, LeafSeries)>,
    /// Those of the raw points. Blocks do not record theirs.
    pub doubts: Vec<(i64, Doubt)>,
    pub newcomers: Vec<Newcomer>,
    /// The periods in which the blocks have samples, if the [`Census`] needs them.
    pub periods: Vec<Run>,
}

/// The blocks of one stored series.
pub(crate) struct History {
    /// The series with the id that its raw points have.
    pub series: Arc<Series>,
    blocks: Vec<Block>,
}

struct Block {
    /// The last window that the block covers.
    window: Window,
    /// The end of the block's [`RollupSpan`], in Unix milliseconds. Later samples are read from another source.
    until_ms: i64,
    bytes: Bytes,
}

/// The histories of the series that one scan selects.
pub(crate) struct Histories<'a> {
    by_series: BTreeMap<SeriesId, History>,
    memory: MemoryReservation<'a>,
}

impl<'a> Histories<'a> {
    /// Visits the histories of the selected series, with the shards that they are from. If they are too large to load at
    /// once, the shards are divided into several batches. Without `spans`, there is one empty batch of all shards.
    pub(crate) fn each_batch<S: SelectSeries>(
        context: &LeafContext<'_>,
        spans: &[RollupSpan],
        budget: &'a ScanBudget,
        select: &mut S,
        visit: &mut impl FnMut(&mut Self, Arc<BTreeSet<Shard>>, &mut S) -> Result<(), QueryError>,
    ) -> Result<(), QueryError> {
        let mut batches = vec![context.shards.clone()];
        while let Some(shards) = batches.pop() {
            if let Some(mut histories) = Histories::load(context, &shards, spans, budget, select)? {
                visit(&mut histories, shards, select)?;
            } else {
                let shards = Vec::from_iter(shards.iter().copied());
                let subsets = shards.chunks(shards.len().div_ceil(8));
                batches.extend(subsets.map(|subset| Arc::new(subset.iter().copied().collect())));
            }
        }
        Ok(())
    }

    /// Returns `None` if the blocks are too large.
    fn load(
        context: &LeafContext<'_>,
        shards: &Arc<BTreeSet<Shard>>,
        spans: &[RollupSpan],
        budget: &'a ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Option<Self>, ScanError> {
        let mut all = Histories { by_series: BTreeMap::new(), memory: budget.reservation() };
        let bytes_max =
            if shards.len() > 1 { LOADED_BYTES_MAX.min(budget.memory_bytes_max() / 16) } else { usize::MAX };
        for span in spans {
            // A block is stored at the end of its day.
            let windows = span.windows.start..Day(span.windows.end.0.div_ceil(Day::WINDOWS)).windows().start;
            let tenant = rollup_tenant(&context.tenant, span.resolution);
            let scope =
                ScanScope { tenant, shards: shards.clone(), time_unix_nano: time_unix_nano(&windows) };
            let mut charged = Ok(());
            context.scan.samples(&scope, budget, PointProjection::All, select, &mut |found| {
                charged = all.add(context, &found, span.time_ms().end);
                let has_room = charged.is_ok() && all.memory.bytes() <= bytes_max;
                if has_room { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            charged?;
            if all.memory.bytes() > bytes_max {
                return Ok(None);
            }
        }
        Ok(Some(all))
    }

    fn add(
        &mut self,
        context: &LeafContext<'_>,
        found: &SeriesSamples<'_>,
        until_ms: i64,
    ) -> Result<(), ScanError> {
        let stored = envelope::blocks(found);
        if stored.is_empty() {
            return Ok(());
        }
        let bytes: usize = stored.iter().map(|block| 2 * size_of::<Block>() + block.bytes.len()).sum();
        self.memory.add(bytes + 2 * size_of::<History>() + weight::of_series(found.series))?;
        let series = envelope::in_tenant(&context.tenant, found.series);
        let blocks =
            &mut self.by_series.entry(series.id).or_insert(History { series, blocks: Vec::new() }).blocks;
        // A copy does not keep the whole page in memory.
        let copy = |block: envelope::StoredBlock<'_>| Block {
            window: block.window,
            until_ms,
            bytes: Bytes::copy_from_slice(block.bytes),
        };
        blocks.extend(stored.into_iter().map(copy));
        blocks.sort_by_key(|block| block.window);
        Ok(())
    }

    #[inline]
    pub(crate) fn remove(&mut self, series: SeriesId) -> Option<History> {
        self.by_series.remove(&series)
    }

    pub(crate) fn pop(&mut self) -> Option<History> {
        self.by_series.pop_first().map(|(_, history)| history)
    }
}

impl History {
    /// Returns the selected series that derive from the blocks followed by the points of `raw` in its range. The
    /// caller must [`restrict`](super::restrict) them to the selector's windows.
    pub(crate) fn read(
        &self,
        names: &Arc<Names>,
        raw: Option<(&SeriesSamples<'_>, &Range<u64>)>,
        is_selected: impl Fn(&Labels) -> bool,
        selector: &Selector,
        (budget, memory): (&ScanBudget, &mut MemoryReservation<'_>),
    ) -> Result<DerivedSeries, QueryError> {
        let mut read = self.concatenate(names, raw, is_selected, selector, (budget, memory))?;
        if !selector.is_counter || self.series.metric.kind.is_scalar() {
            return Ok(read);
        }
        // Blocks do not record whether a sum is signed. Few sums decrease, and only those need their count.
        let [sum_labels, count_labels] =
            [Part::Sum, Part::Count].map(|part| names.labels(&Labels::default(), part));
        let may_be_signed = |(labels, sum): &&mut (Labels, LeafSeries)| {
            *labels == sum_labels && !sum.writers.is_unknown() && signed_sums::falls(sum, i64::MIN)
        };
        let sums = Vec::from_iter(read.series.iter_mut().filter(may_be_signed));
        if !sums.is_empty() {
            let counts =
                self.concatenate(names, raw, |labels| *labels == count_labels, selector, (budget, memory))?;
            // Raw points lack the births before the windows.
            let start_ms = selector.windows.start_ms();
            let is_signed = !counts.series.iter().any(|(_, count)| signed_sums::falls(count, start_ms));
            sums.into_iter().for_each(|(_, sum)| sum.is_signed = is_signed);
        }
        Ok(read)
    }

    /// Same as [`Self::read`], but finds no signed sums.
    fn concatenate(
        &self,
        names: &Arc<Names>,
        raw: Option<(&SeriesSamples<'_>, &Range<u64>)>,
        is_selected: impl Fn(&Labels) -> bool,
        selector: &Selector,
        (budget, memory): (&ScanBudget, &mut MemoryReservation<'_>),
    ) -> Result<DerivedSeries, QueryError> {
        let corrupt = |error| self.corrupt(error);
        let delta = self.series.metric.kind.is_delta();
        // Interpolation needs the summaries.
        let access = match selector.access {
            Access::Latest if !selector.is_aligned() => Access::Gauge,
            Access::Latest if delta => Access::Counter,
            access => access,
        };
        // `None` caches the rejection of a part, so that its labels are matched once and it is never decoded.
        let mut labels = BTreeMap::<Part, Option<Labels>>::new();
        let mut labels_of = |part: Part| {
            let derive = || Some(names.labels(&Labels::default(), part)).filter(&is_selected);
            labels.entry(part).or_insert_with(derive).clone()
        };

        let blocks = self.readers().map_err(corrupt)?;
        let mut raw_lanes = Vec::new();
        let mut doubts = Vec::new();
        let mut newcomers = Vec::new();
        if let Some((raw, range)) = raw {
            each_lane(raw, range, selector.births(), Arrival::Ongoing, budget, |lane| {
                doubts.extend(lane.doubts);
                newcomers.extend(lane.newcomers);
                let mut parts =
                    Parts::default().extract_owned(names, lane, &is_selected, &selector.windows, memory)?;
                memory.add(2 * parts.iter().map(|(_, series)| series.heap_bytes()).sum::<usize>())?;
                let is_mixed = selector.is_counter
                    && parts.iter().any(|(part, series)| {
                        is_counter(self.series.metric.kind, *part) && keeps_decreasing(&lane.context, series)
                    });
                doubts.extend(is_mixed.then_some((selector.windows.last_ms, Doubt::MixedWriters)));
                // As in a block.
                parts.iter_mut().for_each(|(_, series)| series.births.append(&mut series.marks));
                raw_lanes.push((lane.writers.to_vec(), parts));
                Ok(())
            })?;
        }
        let stored = blocks.iter().flat_map(|(block, _)| &block.lanes);
        let writers = stored.chain(raw_lanes.iter().map(|(writers, _)| writers)).flatten().copied();
        memory.add(WRITER_BYTES * writers.clone().count())?;
        let mut all = Concatenation::new(writers);

        let needs_periods = Census::needs_periods(selector, self.series.metric.kind);
        let mut periods = Vec::new();
        for (mut block, until_ms) in blocks {
            // A stale marker at the start of a block ends the series of the earlier blocks.
            if let Some(time_ms) = block.header.leading_marker_ms.filter(|time_ms| *time_ms < until_ms) {
                all.end_at(time_ms);
            }
            let mut lanes = Vec::from_iter(block.lanes.iter().map(|writers| (writers.clone(), Vec::new())));
            while let Some((part, encoded)) = block.next().map_err(corrupt)? {
                if labels_of(part).is_some() {
                    let neighbours =
                        needs_periods.then(|| encoded.neighbours()).transpose().map_err(corrupt)?;
                    let series = encoded.decode(access).map_err(corrupt)?;
                    if let Some(neighbours) = neighbours {
                        let more = rollup_periods(&series.times, &neighbours, &block.lanes[block.lane]);
                        memory.add(2 * size_of_val(&more[..]))?;
                        periods.extend(more);
                    }
                    // Vectors double their capacity.
                    memory.add(2 * series.heap_bytes())?;
                    lanes[block.lane].1.push((part, series));
                }
            }
            all.append(&lanes, until_ms);
        }
        all.append(&raw_lanes, i64::MAX);
        let labelled = |(part, series)| {
            let is_counter = is_counter(self.series.metric.kind, part);
            Some((labels_of(part)?, LeafSeries { delta, is_counter, ..series }))
        };
        Ok(DerivedSeries {
            series: all.finish(&selector.windows).filter_map(labelled).collect(),
            doubts,
            newcomers,
            periods,
        })
    }

    fn corrupt(&self, error: FormatError) -> ScanError {
        ScanError::Corrupt {
            what: format!("the rollups of {}", self.series.metric.name),
            reason: error.to_string(),
        }
    }

    /// Opens the blocks in time order, each with the end of its span, and without the later writers. A restore into a
    /// cluster with other shard layouts can leave a block that a later one includes; it is skipped.
    fn readers(&self) -> Result<Vec<(BlockReader<'_>, i64)>, FormatError> {
        let mut readers: Vec<(BlockReader<'_>, i64)> = Vec::with_capacity(self.blocks.len());
        for block in self.blocks.iter().rev() {
            if readers
                .last()
                .is_none_or(|(later, _)| millis(block.window.end_unix_nano()) <= later.header.start_ms)
            {
                let mut reader = BlockReader::new(&block.bytes)?;
                reader.lanes.iter_mut().for_each(|writers| writers.retain(|of| of.first_ms < block.until_ms));
                readers.push((reader, block.until_ms));
            }
        }
        readers.reverse();
        Ok(readers)
    }
}

/// Receives a delta series, the sum of its samples in one block, and their sum as a native histogram if they are such.
pub(crate) type DeltaVisitor<'a> =
    &'a mut dyn FnMut(&Series, f64, Option<NativeHistogram>) -> Result<(), QueryError>;

/// Sums the samples of the selected delta sums and exponential histograms in a half-open range of Unix milliseconds.
/// The sums are exact if neither end of the range is among omitted samples. The last samples of a bucket never are.
pub fn sum_deltas(
    context: &LeafContext<'_>,
    resolution: Resolution,
    time_ms: Range<i64>,
    select: &mut impl SelectSeries,
    visit: DeltaVisitor<'_>,
) -> Result<(), QueryError> {
    let Range { start, end } = event_times(time_ms.start - 1, time_ms.end - 1);
    let windows = Day::of(Window::of(start)).windows().start..Window(end.div_ceil(Window::NANOS));
    let spans = [RollupSpan { resolution, windows }];
    Histories::each_batch(context, &spans, context.budget, select, &mut |histories, _, _| {
        while let Some(history) = histories.pop() {
            for (mut block, _) in history.readers().map_err(|error| history.corrupt(error))? {
                while let Some((part, encoded)) = block.next().map_err(|error| history.corrupt(error))? {
                    if matches!(part, Part::Value | Part::Native) {
                        let series =
                            encoded.decode(Access::Latest).map_err(|error| history.corrupt(error))?;
                        let [first, end] = [time_ms.start, time_ms.end]
                            .map(|ms| series.times.partition_point(|time| *time < ms));
                        let histogram = sum_of((first..end).filter_map(|sample| series.histogram(sample)));
                        visit(&history.series, series.values[first..end].iter().sum(), histogram)?;
                    }
                }
            }
        }
        Ok(())
    })
}
