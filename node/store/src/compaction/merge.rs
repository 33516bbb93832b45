//! Merges segments and deduplicates their rows by key; the greatest canonical value wins (PROTOCOL, failure 14).

mod input;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use oteld_columnar::model::{RequestId, Rows, Shard, Signal, Tenant};
use oteld_columnar::page::RecordRef;

pub(crate) use self::input::{Input, PageSlice, read_all};
use super::memory;
use super::page_copy::CopyPlan;
use super::record_merge::{self, MergeRow};
use super::series_merge::{MergeInput, MergedSeries, SeriesMerge};
use crate::engine::{Engine, segments_dir};
use crate::error::{StoreError, write_error};
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::segment::open::OpenSegment;
use crate::segment::paths::segment_path;
use crate::segment::trash::PartialFileGuard;
use crate::segment::{AppliedId, ObjectFault, RowKey, SegmentError, SegmentMeta, SegmentRow, SegmentWriter};

/// Describes the output segment of a merge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target<'a> {
    pub id: u64,
    pub level: u32,
    pub selection: ShardSelection<'a>,
    /// Whether to write a segment even if no rows remain.
    pub may_be_empty: bool,
}

impl<'a> Target<'a> {
    pub(crate) fn new(id: u64, level: u32, selection: ShardSelection<'a>) -> Self {
        Target { id, level, selection, may_be_empty: false }
    }
}

/// Selects which shards' rows and request ids a merge reads from its inputs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardSelection<'a> {
    /// The shards to include; `None` includes all.
    pub shards: Option<&'a BTreeSet<Shard>>,
    /// Tombstones of dropped shards, whose rows and request ids are excluded.
    pub dropped: &'a DroppedShards,
}

impl ShardSelection<'_> {
    pub(crate) fn has(&self, segment: &OpenSegment, shard: Shard) -> bool {
        self.shards.is_none_or(|shards| shards.contains(&shard)) && !self.dropped.has(&segment.meta, shard)
    }
}

/// Merges segments of one time window into a new segment, omitting expired and deleted rows. Returns `None` if no rows
/// remain. The caller must sync the directory, and should pass only inputs that [fit in memory](super::memory).
pub(crate) fn write(
    engine: &Engine,
    target: &Target<'_>,
    inputs: &[Arc<OpenSegment>],
    floors: &Floors,
) -> Result<Option<Arc<OpenSegment>>, StoreError> {
    let _memory = memory::reserve(engine, inputs)?;
    let path = segment_path(&segments_dir(&engine.options), target.id);
    let unfinished = PartialFileGuard::new(&engine.home.trash, &path);
    let written = write_file(engine, target, &path, inputs, floors)?;
    if written.is_some() {
        unfinished.finish();
    }
    Ok(written)
}

fn write_file(
    engine: &Engine,
    target: &Target<'_>,
    path: &Path,
    inputs: &[Arc<OpenSegment>],
    floors: &Floors,
) -> Result<Option<Arc<OpenSegment>>, StoreError> {
    let (signal, window) = inputs.first().expect("a merge has inputs").key();
    let purged = engine.state.lock().tombstones.version;
    let mut writer = engine.create_segment(path, signal, window).map_err(|error| write_error(&error))?;
    write_rows(engine, target.selection, inputs, floors, &mut writer)?;

    // The selection, the retention floors and the tombstones may have removed every row.
    if writer.is_empty() && !target.may_be_empty {
        return Ok(None);
    }

    // The output inherits the request ids, so that retries remain duplicates, and the newest arrival time, so
    // that a merge does not count as new data.
    let info = writer.finish(&merged_ids(inputs, target.selection)?).map_err(|error| write_error(&error))?;
    let added = inputs.iter().map(|input| input.meta.added_unix_nano).max().unwrap_or_default();
    let may_have_duplicates = inputs.iter().any(|input| input.meta.may_have_duplicates);
    let input_rows: u64 = inputs.iter().map(|input| input.meta.info.rows).sum();
    let deduplicated_unix_nano = if info.signal == Signal::Metrics && info.rows < input_rows {
        added
    } else {
        inputs.iter().map(|input| input.meta.deduplicated_unix_nano).max().unwrap_or_default()
    };
    engine
        .adopt(
            SegmentMeta {
                deduplicated_unix_nano,
                may_have_duplicates,
                purged,
                ..SegmentMeta::new(target.id, target.level, info, added)
            },
            path,
        )
        .map(Some)
}

/// Adds the merged rows of `inputs` to `writer`. Their dictionaries are released before the writer encodes its own.
fn write_rows(
    engine: &Engine,
    selection: ShardSelection<'_>,
    inputs: &[Arc<OpenSegment>],
    floors: &Floors,
    writer: &mut SegmentWriter,
) -> Result<(), StoreError> {
    let is_final = engine.is_final_merge(inputs);
    let inputs = read_all(engine, inputs)?;
    // Compressed data stays compressed when it is merged with late data.
    let is_compressed = is_final || inputs.iter().any(|input| input.is_compressed());
    if is_compressed {
        writer.enable_compression();
    }

    let resident: Option<Vec<_>> = inputs.iter().map(|input| input.resident().cloned()).collect();
    if let Some(resident) = &resident
        && let Some(plan) = CopyPlan::new(resident, selection, floors, is_compressed)
    {
        return plan.execute(engine, resident, writer);
    }
    if inputs[0].info().signal == Signal::Metrics {
        return each_series(engine, selection, &inputs, floors, |shard, tenant, series| {
            let pushed = writer.push_series(shard, tenant, series.dictionary, series.remapping, series.chunk);
            pushed.map_err(|error| write_error(&error))
        });
    }
    each_record(engine, selection, &inputs, floors, |shard, tenant, key, mut record: RecordRef| {
        if record.has_events() && oteld_env::mutant("events-lost-in-merges") {
            record = without_events(&record);
        }
        writer.push_record(shard, tenant, key, record).map_err(|error| write_error(&error))
    })
}

fn without_events(record: &RecordRef) -> RecordRef {
    let mut rows = record.materialize();
    if let Rows::Traces(rows) = &mut rows {
        rows[0].span.events.clear();
    }
    RecordRef::of_row(&rows)
}

/// Converts a segment read error into a `StoreError`.
pub(crate) fn segment_read_error(segment: &OpenSegment, error: &SegmentError) -> StoreError {
    match (error, error.object_fault().filter(|_| segment.is_tiered())) {
        (_, Some(ObjectFault::Corrupt)) => StoreError::Corrupt {
            what: segment.source_name(),
            reason: "it has the wrong size or fails a checksum".to_owned(),
        },
        // Not corruption: the segment may be intact while the disk or object store is unavailable.
        (SegmentError::Io { doing, source, .. }, _) => {
            StoreError::Io { what: format!("{doing} {}", segment.source_name()), reason: source.to_string() }
        }
        (SegmentError::Incompatible { source, .. }, _) => {
            StoreError::Io { what: format!("read {}", segment.source_name()), reason: source.to_string() }
        }
        (SegmentError::Corrupt { .. }, _) => {
            StoreError::Corrupt { what: segment.path().display().to_string(), reason: error.to_string() }
        }
    }
}

/// Visits the merged, deduplicated rows of one time window's segments in key order, skipping expired rows.
pub(crate) fn each_row(
    engine: &Engine,
    taken: ShardSelection<'_>,
    inputs: &[Input<'_>],
    floors: &Floors,
    mut visit: impl FnMut(Shard, &Tenant, RowKey, SegmentRow) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let signal = inputs.first().expect("a union has inputs").info().signal;
    if signal == Signal::Metrics {
        return each_series(engine, taken, inputs, floors, |shard, tenant, series| {
            let mut rows = series.chunk.take_rows_by_time(series.dictionary).into_iter();
            rows.try_for_each(|row| visit(shard, tenant, RowKey::of(&row), row.into()))
        });
    }
    each_record(engine, taken, inputs, floors, visit)
}

/// Same as [`each_row`] for log records and spans.
pub(super) fn each_record<R: MergeRow>(
    engine: &Engine,
    taken: ShardSelection<'_>,
    inputs: &[Input<'_>],
    floors: &Floors,
    mut visit: impl FnMut(Shard, &Tenant, RowKey, R) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    for (shard, tenant) in groups(inputs, taken) {
        engine.check_open()?;
        let floor = floors.of(inputs[0].info().signal, &tenant);
        let pages = group_pages(inputs, taken, shard, &tenant).map(|(_, segment, pages)| (segment, pages));
        record_merge::merge(pages, floor, |key, row| visit(shard, &tenant, key, row))?;
    }
    Ok(())
}

/// Same as [`each_row`] for metrics, but visits the points of one series id at a time, as [`SeriesMerge`] yields them.
fn each_series(
    engine: &Engine,
    taken: ShardSelection<'_>,
    inputs: &[Input<'_>],
    floors: &Floors,
    mut visit: impl FnMut(Shard, &Tenant, MergedSeries<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut merge = SeriesMerge::default();
    for (shard, tenant) in groups(inputs, taken) {
        engine.check_open()?;
        let input = |(source, segment, pages)| series_input(source, segment, pages);
        let mut of_group: Vec<_> = group_pages(inputs, taken, shard, &tenant).collect();
        // A series whose runs arrive in time order needs no sorting.
        of_group.sort_by_key(|(_, segment, _)| segment.info().min_time_unix_nano);
        let of_group = of_group.into_iter().map(input).collect::<Result<_, _>>()?;
        let floor = floors.of(Signal::Metrics, &tenant);
        merge.merge_group(of_group, floor, |series| visit(shard, &tenant, series))?;
    }
    Ok(())
}

fn series_input<'a>(
    source: usize,
    input: &'a Input<'a>,
    pages: Range<usize>,
) -> Result<MergeInput<'a>, StoreError> {
    let failed = |error| segment_read_error(input.open, &error);
    let Some(segment) = input.resident() else {
        let read = move |slice: PageSlice| -> Result<_, StoreError> {
            let segment = input.load()?;
            let file = input.open.file().map_err(failed)?;
            let mut series = segment.series_reader();
            let chunk = segment.series_chunk(&*file, &mut series, slice.page, segment.deleted.as_deref());
            Ok(input.open.check_loss(chunk).map_err(failed)?.detach(series.dictionary(), &slice.rows))
        };
        let chunks = Box::new(input.slices(pages).into_iter().map(read));
        return Ok(MergeInput { source, dictionary: None, chunks });
    };
    let file = input.open.file().map_err(failed)?;
    let mut series = segment.series_reader();
    let dictionary = Some(series.dictionary());
    let chunks = pages.map(move |page| {
        let chunk = segment.series_chunk(&*file, &mut series, page, segment.deleted.as_deref());
        input.open.check_loss(chunk).map_err(failed)
    });
    Ok(MergeInput { source, dictionary, chunks: Box::new(chunks) })
}

/// Yields the index, segment and pages of each input that has rows of a shard and tenant.
fn group_pages<'a>(
    inputs: &'a [Input<'a>],
    taken: ShardSelection<'_>,
    shard: Shard,
    tenant: &Tenant,
) -> impl Iterator<Item = (usize, &'a Input<'a>, Range<usize>)> {
    let inputs = inputs.iter().enumerate().filter(move |(_, segment)| taken.has(segment.open, shard));
    inputs.filter_map(move |(index, segment)| {
        let group = segment.groups().iter().find(|group| group.shard == shard && group.tenant == *tenant)?;
        let dropped = usize::from(oteld_env::mutant("merge-drops-last-block"));
        Some((index, segment, group.pages.start..group.pages.end - dropped))
    })
}

fn groups(inputs: &[Input<'_>], taken: ShardSelection<'_>) -> BTreeSet<(Shard, Tenant)> {
    let groups =
        inputs.iter().flat_map(|segment| segment.groups().iter().map(move |group| (segment.open, group)));
    let groups = groups.filter(|(segment, group)| taken.has(segment, group.shard));
    groups.map(|(_, group)| (group.shard, group.tenant.clone())).collect()
}

fn merged_ids(inputs: &[Arc<OpenSegment>], taken: ShardSelection<'_>) -> Result<Vec<AppliedId>, StoreError> {
    let mut united: BTreeMap<(RequestId, u64), BTreeSet<Shard>> = BTreeMap::new();
    for segment in inputs {
        let ids = segment.ids().map_err(|error| segment_read_error(segment, &error))?;
        for id in ids {
            let mut shards = id.shards.into_iter().filter(|shard| taken.has(segment, *shard)).peekable();
            if shards.peek().is_some() {
                united.entry((id.request, id.digest)).or_default().extend(shards);
            }
        }
    }
    let ids = united.into_iter().map(|((request, digest), shards)| AppliedId {
        request,
        digest,
        shards: shards.into_iter().collect(),
    });
    Ok(ids.collect())
}
