//! Writes a memtable as sorted, deduplicated level-0 segments, usually one per signal and time window.

mod plan;

use std::collections::BTreeSet;
use std::path::Path;

use oteld_columnar::batch::PartHeader;
use oteld_columnar::model::{Signal, Window};
use oteld_columnar::page::{ChunkConcatenation, PointProjection, RecordRef};

use self::plan::{FlushPlan, RowRange};
use super::record_merge::sort_and_deduplicate;
use super::series_merge::{MergeInput, SeriesMerge};
use crate::engine::quarantine::{Quarantine, UndecodableBatch, decode_with};
use crate::engine::{Engine, segments_dir};
use crate::error::{StoreError, write_error};
use crate::manifest::floors::Floors;
use crate::memtable::{HeadFilter, Memtable, PinnedBucket, WindowIndex};
use crate::segment::paths::segment_path;
use crate::segment::trash::{PartialFileGuard, PendingSegments};
use crate::segment::{RowKey, SegmentMeta, SegmentWriter};

/// An error writing a memtable to segments.
pub(super) enum FlushError {
    Undecodable(UndecodableBatch),
    Store(StoreError),
}

impl From<UndecodableBatch> for FlushError {
    fn from(batch: UndecodableBatch) -> Self {
        FlushError::Undecodable(batch)
    }
}

impl From<StoreError> for FlushError {
    fn from(error: StoreError) -> Self {
        FlushError::Store(error)
    }
}

/// Writes the segments of a memtable into `written`, skipping the quarantined request parts in `aside`. On
/// error, `written` contains the segments completed so far.
pub(super) fn write_segments(
    engine: &Engine,
    memtable: &Memtable,
    aside: &Quarantine,
    floors: &Floors,
    written: &mut PendingSegments,
) -> Result<(), FlushError> {
    for signal in Signal::ALL {
        let buckets = Vec::from_iter(memtable.pin().filter(|pinned| pinned.signal == signal));
        let mut plan = FlushPlan::new(&buckets, aside)?;
        if signal == Signal::Metrics {
            let indexes = index_heads(&buckets, aside)?;
            let flush = Flush { engine, signal, plan: &plan, floors };
            flush
                .write_each(written, |output, ranges| Ok(output.write_points(ranges, &buckets, &indexes)?))?;
        } else {
            plan.limit_groups();
            let flush = Flush { engine, signal, plan: &plan, floors };
            let mut decoder = GroupDecoder { runs: plan.runs().into_iter(), groups: Vec::new().into_iter() };
            flush.write_each(written, |output, ranges| output.write_records(ranges, &mut decoder))?;
        }
    }
    if !written.as_slice().is_empty() {
        engine.sync_segments_dir()?;
    }
    Ok(())
}

/// Completes the head of each bucket of points, and returns its index of windows. Fails if a part cannot be decoded.
fn index_heads(
    buckets: &[PinnedBucket],
    aside: &Quarantine,
) -> Result<Vec<Option<WindowIndex>>, UndecodableBatch> {
    let mut indexes = Vec::with_capacity(buckets.len());
    for PinnedBucket { bucket, len, .. } in buckets {
        let head = bucket.head(*len, false);
        if let Some((part, reason)) = head.failures(*len).find(|(part, _)| !aside.has(part)) {
            return Err(UndecodableBatch { batch: part.batch.clone(), reason: reason.to_owned() });
        }
        indexes.push(head.index_windows());
    }
    Ok(indexes)
}

/// The flush of one signal.
#[derive(Clone, Copy)]
struct Flush<'a> {
    engine: &'a Engine,
    signal: Signal,
    plan: &'a FlushPlan,
    floors: &'a Floors,
}

impl Flush<'_> {
    /// Writes each planned segment with `fill`, and adds it to `written` unless every row has expired.
    fn write_each(
        self,
        written: &mut PendingSegments,
        mut fill: impl FnMut(&mut Output<'_>, &[RowRange]) -> Result<(), FlushError>,
    ) -> Result<(), FlushError> {
        let Flush { engine, signal, plan, .. } = self;
        for ranges in plan.segments() {
            // Stop early if the store is closing: the remaining rows are in the WAL.
            engine.check_open()?;
            let id = engine.new_segment_id();
            let path = segment_path(&segments_dir(&engine.options), id);
            let unfinished = PartialFileGuard::new(&engine.home.trash, &path);
            let mut output = Output {
                flush: self,
                path: &path,
                window: ranges[0].window,
                is_final: engine.is_final_flush(signal, plan.byte_count(ranges)),
                has_dropped_points: false,
                writer: None,
            };
            fill(&mut output, ranges)?;
            let Some(writer) = output.writer else {
                unfinished.finish();
                continue;
            };
            let info = writer.finish(&plan.ids_of(ranges)).map_err(|error| write_error(&error))?;
            let now = engine.env.clock.now_unix_nanos();
            // A rollup may have been built from the memtable, before a point was sent again with another value.
            let deduplicated_unix_nano = if output.has_dropped_points { now } else { 0 };
            let meta = SegmentMeta { deduplicated_unix_nano, ..SegmentMeta::new(id, 0, info, now) };
            written.push(engine.adopt(meta, &path)?);
            unfinished.finish();
            engine.env.disk.crash_point("flush.segment_written");
        }
        Ok(())
    }

    /// Decodes the unexpired log records or spans of a run into one list per group.
    fn decode_run(self, run: &[RowRange]) -> Result<Vec<GroupRows>, UndecodableBatch> {
        let Flush { signal, plan, floors, .. } = self;
        let row_count = |ranges: &[RowRange]| ranges.iter().map(|range| range.rows().len()).sum::<usize>();
        let mut groups = Vec::new();
        let mut ranges = Vec::with_capacity(run.len());
        for group in plan.groups(run) {
            ranges.extend(group.iter().map(|range| (range, groups.len())));
            groups.push(GroupRows::with_capacity(row_count(group)));
        }
        ranges.sort_by_cached_key(|(range, _)| plan.decoding_order(range));

        let mut chunk = ChunkConcatenation::new(signal, row_count(run));
        for of_batch in ranges.chunk_by(|a, b| plan.is_same_batch(a.0, b.0)) {
            let rows = of_batch.iter().map(|(range, _)| range.rows());
            decode_with(&plan.source(of_batch[0].0).part.batch, |batch| {
                chunk.append(&batch.open_rows(rows)?)
            })?;
        }

        let mut records = RowKey::of_records(chunk.finish()).into_iter();
        for (range, group) in ranges {
            let floor = floors.of(signal, &plan.source(range).part.header().tenant);
            let is_kept = |time: u64| Window::of(time) == range.window && time >= floor;
            let of_range = records.by_ref().take(range.rows().len());
            groups[group].extend(of_range.filter(|(key, _)| is_kept(key.time_unix_nano)));
        }
        Ok(groups)
    }
}

/// The log records or spans of one shard and tenant in one segment.
type GroupRows = Vec<(RowKey, RecordRef)>;

/// Yields the rows of all planned groups in order, with one run in memory at a time.
struct GroupDecoder<'a> {
    runs: std::vec::IntoIter<&'a [RowRange]>,
    groups: std::vec::IntoIter<GroupRows>,
}

impl GroupDecoder<'_> {
    fn next_group(&mut self, flush: Flush<'_>) -> Result<GroupRows, UndecodableBatch> {
        if self.groups.as_slice().is_empty() {
            self.groups = flush.decode_run(self.runs.next().expect("every group is in a run"))?.into_iter();
        }
        Ok(self.groups.next().expect("a run has groups"))
    }
}

/// A segment whose file is created with its first row.
struct Output<'a> {
    flush: Flush<'a>,
    path: &'a Path,
    window: Window,
    /// Whether the segment is expected to last, and therefore worth compressing.
    is_final: bool,
    has_dropped_points: bool,
    writer: Option<SegmentWriter>,
}

impl Output<'_> {
    fn writer(&mut self) -> Result<&mut SegmentWriter, StoreError> {
        Ok(match &mut self.writer {
            Some(writer) => writer,
            unopened => {
                let created = self.flush.engine.create_segment(self.path, self.flush.signal, self.window);
                let mut created = created.map_err(|error| write_error(&error))?;
                if self.is_final {
                    created.enable_compression();
                }
                unopened.insert(created)
            }
        })
    }

    fn write_records(
        &mut self,
        ranges: &[RowRange],
        decoder: &mut GroupDecoder<'_>,
    ) -> Result<(), FlushError> {
        let plan = self.flush.plan;
        for group in plan.groups(ranges) {
            let header = plan.source(&group[0]).part.header();
            let mut rows = decoder.next_group(self.flush)?;
            sort_and_deduplicate(&mut rows);
            for (key, row) in rows {
                let pushed = self.writer()?.push_record(header.shard, &header.tenant, key, row);
                pushed.map_err(|error| write_error(&error))?;
            }
        }
        Ok(())
    }

    /// Merges the heads of the buckets to which `ranges` belong. `indexes` has the index of each bucket's head.
    fn write_points(
        &mut self,
        ranges: &[RowRange],
        buckets: &[PinnedBucket],
        indexes: &[Option<WindowIndex>],
    ) -> Result<(), StoreError> {
        let Flush { engine, plan, floors, .. } = self.flush;
        let window = self.window;
        let mut merge = SeriesMerge::default();
        for group in plan.groups(ranges) {
            engine.check_open()?;
            let PartHeader { shard, tenant, .. } = plan.source(&group[0]).part.header();
            let sources = BTreeSet::from_iter(group.iter().map(|range| plan.source(range).bucket));
            // The locks are released after each group, so that a query can index the heads.
            let lock = |source: usize| (source, buckets[source].bucket.head(buckets[source].len, false));
            let heads = Vec::from_iter(sources.into_iter().map(lock));
            let inputs = heads.iter().map(|(source, head)| {
                let time_unix_nano = window.start_unix_nano()..window.end_unix_nano();
                let parts = buckets[*source].len;
                let filter = HeadFilter { parts, time_unix_nano, projection: PointProjection::All };
                let entries = head.entries_in(*shard, tenant, window, indexes[*source].as_ref());
                MergeInput::of_head(*source, head, &entries, filter)
            });
            merge.merge_group(inputs.collect(), floors.of(Signal::Metrics, tenant), |series| {
                let writer = self.writer()?;
                let pushed =
                    writer.push_series(*shard, tenant, series.dictionary, series.remapping, series.chunk);
                pushed.map_err(|error| write_error(&error))
            })?;
        }
        self.has_dropped_points = merge.has_dropped_points;
        Ok(())
    }
}
