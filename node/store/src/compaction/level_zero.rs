//! Writes a memtable as sorted, deduplicated level-0 segments, usually one per signal and time window.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use oteld_columnar::model::{RequestId, Shard, Signal, Tenant, Window};
use oteld_columnar::page::{ChunkConcatenation, PointProjection, RecordRef};
use oteld_env::bound;

use super::record_merge::sort_and_deduplicate;
use super::series_merge::{MergeInput, SeriesMerge};
use crate::engine::quarantine::{Quarantine, UndecodableBatch, decode, decode_with};
use crate::engine::{Engine, segments_dir};
use crate::error::{StoreError, write_error};
use crate::manifest::floors::Floors;
use crate::memtable::{HeadFilter, MemPart, Memtable, PinnedBucket};
use crate::segment::open::OpenSegment;
use crate::segment::paths::segment_path;
use crate::segment::trash::{PartialFileGuard, PendingSegments};
use crate::segment::{AppliedId, RowKey, SegmentMeta, SegmentWriter};

/// A flush decodes and sorts its log records or spans in about this many runs. More runs use less memory, but decode each batch
/// more often.
const RUN_COUNT: u64 = 16;
/// The bounds of a run, in encoded bytes.
const RUN_BYTES_MIN: u64 = 2 << 20;
const RUN_BYTES_MAX: u64 = 16 << 20;

/// Maximum encoded bytes of log records or spans that one shard and tenant add to a segment. They are sorted together, and
/// decoded maps take several times that size.
const GROUP_BYTES_MAX: usize = 32 << 20;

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
    let heads: Vec<PinnedBucket> = memtable.pin().filter(|pinned| pinned.signal == Signal::Metrics).collect();
    for PinnedBucket { bucket, len, .. } in &heads {
        if let Some((part, reason)) =
            bucket.head(*len, false).failures(*len).find(|(part, _)| !aside.has(part))
        {
            return Err(UndecodableBatch { batch: part.batch.clone(), reason: reason.to_owned() }.into());
        }
    }
    for ((signal, window), parts) in parts_by_window(memtable, aside)? {
        let slices = if signal == Signal::Metrics { vec![parts] } else { slices(parts) };
        for parts in slices {
            // Stop early if the store is closing: the remaining rows are in the WAL.
            engine.check_open()?;
            if let Some(segment) = write_segment(engine, signal, window, &parts, &heads, floors)? {
                engine.env.disk.crash_point("flush.segment_written");
                written.push(segment);
            }
        }
    }
    if !written.as_slice().is_empty() {
        engine.sync_segments_dir()?;
    }
    Ok(())
}

/// Memtable request parts keyed by shard and tenant, which is the order of row groups in a segment.
type Groups = BTreeMap<(Shard, Tenant), Vec<MemPart>>;

/// Groups a memtable's request parts by signal and time window. A part appears under every window in which it
/// has rows.
fn parts_by_window(
    memtable: &Memtable,
    aside: &Quarantine,
) -> Result<BTreeMap<(Signal, Window), Groups>, UndecodableBatch> {
    let mut windows: BTreeMap<(Signal, Window), Groups> = BTreeMap::new();
    for part in memtable.parts().filter(|part| !aside.has(part)) {
        let header = part.header();
        let group = (header.shard, header.tenant.clone());
        let mut own = BTreeSet::from([part.window()]);
        if Window::of(header.max_time_unix_nano) != part.window() {
            let rows = decode(&part.batch, &[part.index])?;
            own.extend((0..rows.len()).map(|index| Window::of(rows.event_time_unix_nano(index))));
        }
        for window in own {
            let groups = windows.entry((part.batch.signal(), window)).or_default();
            groups.entry(group.clone()).or_default().push(part.clone());
        }
    }
    Ok(windows)
}

/// Distributes the parts of `groups` over as few segments as [`GROUP_BYTES_MAX`] allows. A part is never divided, so the ids
/// of each segment describe its rows.
fn slices(groups: Groups) -> Vec<Groups> {
    let bytes_max = bound("flush group", GROUP_BYTES_MAX) as u64;
    let mut slices = Vec::new();
    for (group, parts) in groups {
        let mut slice = 0;
        let mut bytes = 0;
        for part in parts {
            if bytes > 0 && bytes + part.byte_count() > bytes_max {
                slice += 1;
                bytes = 0;
            }
            bytes += part.byte_count();
            if slice == slices.len() {
                slices.push(Groups::new());
            }
            slices[slice].entry(group.clone()).or_default().push(part);
        }
    }
    slices
}

/// Splits `groups` (one per shard and tenant) into consecutive runs that each fit in memory. A flush then
/// decodes each batch once per run instead of once per group.
fn runs(groups: &Groups) -> Vec<Vec<(&Shard, &Tenant, &Vec<MemPart>)>> {
    let total_bytes: u64 = groups.values().flatten().map(MemPart::byte_count).sum();
    let bytes_max =
        bound("flush run", (total_bytes / RUN_COUNT).clamp(RUN_BYTES_MIN, RUN_BYTES_MAX) as usize) as u64;
    let mut runs = Vec::new();
    let mut run = Vec::new();
    let mut bytes = 0;
    for ((shard, tenant), parts) in groups {
        run.push((shard, tenant, parts));
        bytes += parts.iter().map(MemPart::byte_count).sum::<u64>();
        if bytes > bytes_max {
            runs.push(std::mem::take(&mut run));
            bytes = 0;
        }
    }
    runs.push(run);
    runs
}

/// A request part of a run, and the index of its shard and tenant in that run.
struct RunPart<'a> {
    part: &'a MemPart,
    group: usize,
}

/// Decodes the rows of several shard and tenant pairs (`run`) into one list per pair. Keeps only rows
/// whose tenant and event time `take` accepts.
fn decode_run(
    signal: Signal,
    run: &[(&Shard, &Tenant, &Vec<MemPart>)],
    take: impl Fn(&Tenant, u64) -> bool,
) -> Result<Vec<Vec<(RowKey, RecordRef)>>, UndecodableBatch> {
    let mut parts = Vec::new();
    for (group, (.., of_group)) in run.iter().enumerate() {
        parts.extend(of_group.iter().map(|part| RunPart { part, group }));
    }
    // Each batch is decoded once, and roughly in the order of the rows of a stream.
    parts.sort_by_cached_key(|RunPart { part, .. }| {
        (part.batch.parts()[0].min_time_unix_nano, part.batch.bytes().as_ptr(), part.index)
    });
    let row_count = |parts: &[MemPart]| parts.iter().map(|part| part.row_count() as usize).sum::<usize>();
    let mut chunk = ChunkConcatenation::new(signal, run.iter().map(|(.., parts)| row_count(parts)).sum());
    for of_batch in parts.chunk_by(|a, b| a.part.batch.is(&b.part.batch)) {
        let indices = Vec::from_iter(of_batch.iter().map(|of| of.part.index));
        decode_with(&of_batch[0].part.batch, |batch| chunk.append(&batch.open(&indices)?))?;
    }

    let mut groups: Vec<Vec<_>> =
        run.iter().map(|(.., parts)| Vec::with_capacity(row_count(parts))).collect();
    let mut records = RowKey::of_records(chunk.finish()).into_iter();
    for RunPart { part, group } in parts {
        let of_part = records.by_ref().take(part.row_count() as usize);
        groups[group].extend(of_part.filter(|(key, _)| take(run[group].1, key.time_unix_nano)));
    }
    Ok(groups)
}

/// Collects the ids of the requests with rows in one time window, for the segment index. A request that spans
/// several windows is listed in each. This lets a replica tell from a segment's ids alone whether it needs
/// that segment (PROTOCOL, T2).
fn ids_of(groups: &Groups) -> Vec<AppliedId> {
    let mut requests: BTreeMap<(RequestId, u64), BTreeSet<Shard>> = BTreeMap::new();
    for part in groups.values().flatten() {
        let id = part.id();
        requests.entry((id.request, id.digest)).or_default().insert(id.shard);
    }
    let ids = requests.into_iter().map(|((request, digest), shards)| AppliedId {
        request,
        digest,
        shards: shards.into_iter().collect(),
    });
    ids.collect()
}

/// Writes a segment of one signal and time window. Returns `None` if every row has expired.
fn write_segment(
    engine: &Engine,
    signal: Signal,
    window: Window,
    groups: &Groups,
    heads: &[PinnedBucket],
    floors: &Floors,
) -> Result<Option<Arc<OpenSegment>>, FlushError> {
    let id = engine.new_segment_id();
    let path = segment_path(&segments_dir(&engine.options), id);
    let unfinished = PartialFileGuard::new(&engine.home.trash, &path);
    let batch_bytes = groups.values().flatten().map(MemPart::byte_count).sum();
    let is_final = engine.is_final_flush(signal, batch_bytes);
    let mut output = Output { engine, path: &path, signal, window, floors, is_final, writer: None };
    let has_dropped_points = match signal {
        Signal::Metrics => output.write_points(groups, heads)?,
        Signal::Logs | Signal::Traces => output.write_rows(groups).map(|()| false)?,
    };
    let adopt = |writer: SegmentWriter| {
        let info = writer.finish(&ids_of(groups)).map_err(|error| write_error(&error))?;
        let now = engine.env.clock.now_unix_nanos();
        // A rollup may have been built from the memtable, before a point was sent again with another value.
        let deduplicated_unix_nano = if has_dropped_points { now } else { 0 };
        engine.adopt(SegmentMeta { deduplicated_unix_nano, ..SegmentMeta::new(id, 0, info, now) }, &path)
    };
    let segment = output.writer.map(adopt).transpose()?;
    unfinished.finish();
    Ok(segment)
}

/// A segment whose file is created with its first row.
struct Output<'a> {
    engine: &'a Engine,
    path: &'a Path,
    signal: Signal,
    window: Window,
    floors: &'a Floors,
    /// Whether the segment is expected to last, and therefore worth compressing.
    is_final: bool,
    writer: Option<SegmentWriter>,
}

impl Output<'_> {
    fn writer(&mut self) -> Result<&mut SegmentWriter, StoreError> {
        Ok(match &mut self.writer {
            Some(writer) => writer,
            unopened => {
                let created = self.engine.create_segment(self.path, self.signal, self.window);
                let mut created = created.map_err(|error| write_error(&error))?;
                if self.is_final {
                    created.enable_compression();
                }
                unopened.insert(created)
            }
        })
    }

    fn write_rows(&mut self, groups: &Groups) -> Result<(), FlushError> {
        let Output { signal, window, floors, .. } = *self;
        for run in runs(groups) {
            let take =
                |tenant: &Tenant, time: u64| Window::of(time) == window && time >= floors.of(signal, tenant);
            for (mut rows, (shard, tenant, _)) in decode_run(signal, &run, take)?.into_iter().zip(&run) {
                sort_and_deduplicate(&mut rows);
                for (key, row) in rows {
                    self.writer()?
                        .push_record(**shard, tenant, key, row)
                        .map_err(|error| write_error(&error))?;
                }
            }
        }
        Ok(())
    }

    /// Merges the heads of the buckets to which `groups` belong. Returns whether that has dropped any point.
    fn write_points(&mut self, groups: &Groups, buckets: &[PinnedBucket]) -> Result<bool, StoreError> {
        let Output { engine, window, floors, .. } = *self;
        let mut merge = SeriesMerge::default();
        for ((shard, tenant), parts) in groups {
            engine.check_open()?;
            let windows: BTreeSet<Window> = parts.iter().map(MemPart::window).collect();
            // The locks are released after each group, so that a query can index the heads.
            let heads: Vec<_> = (buckets.iter().enumerate())
                .filter(|(_, pinned)| windows.contains(&pinned.window))
                .map(|(source, pinned)| (source, pinned.len, pinned.bucket.head(pinned.len, false)))
                .collect();
            let inputs = heads.iter().filter_map(|(source, parts, head)| {
                let time_unix_nano = window.start_unix_nano()..window.end_unix_nano();
                let filter = HeadFilter { parts: *parts, time_unix_nano, projection: PointProjection::All };
                Some(MergeInput::of_head(*source, head, &head.find_group(*shard, tenant)?.entries, filter))
            });
            merge.merge_group(
                inputs.collect(),
                floors.of(Signal::Metrics, tenant),
                |dictionary, chunk| {
                    self.writer()?
                        .push_series(*shard, tenant, dictionary, chunk)
                        .map_err(|error| write_error(&error))
                },
            )?;
        }
        Ok(merge.has_dropped_points)
    }
}
