//! Finds the traces that a scan cannot deliver page by page.
//!
//! Most traces lie in one page. Comparing the trace ids of a shard's pages finds the others, and comparing their span
//! ids finds duplicates. The result for a list of pages is cached; memtables are compared in every scan.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use oteld_env::bound;

use crate::column::FormatError;
use crate::model::Shard;
use crate::page::ColumnRole;
use crate::scan::snapshot::{PagePrefetcher, PageRef, ScanChunk, Sources, in_segment, prefetch_columns};
use crate::scan::{ColumnBatch, Deduplication, MemoryReservation, ScanError};
use crate::segment::trace_id_cache::ComparisonKey;

/// A shard is compared in slices of the trace id space, and a page is read for each slice that it overlaps. A slice has a span
/// for this many bytes of the query's memory limit, within the given bounds.
const MEMORY_BYTES_PER_ROW: usize = 512;
const SLICE_ROWS: RangeInclusive<usize> = 1 << 18..=1 << 21;

/// The identity of a span (ADR 6): trace id, span id and kind.
type SpanKey = (u128, u64, u8);

struct Page<'a> {
    page: PageRef<'a>,
    trace_ids: RangeInclusive<u128>,
    has_unique_spans: bool,
}

/// The spans of one shard.
#[derive(Default)]
struct ShardSpans<'a> {
    pages: Vec<Page<'a>>,
    in_memory: Vec<SpanKey>,
}

fn span_keys(batch: &ColumnBatch<'_>) -> Result<impl Iterator<Item = SpanKey> + use<>, FormatError> {
    let ids = batch.trace_ids()?.into_iter().zip(batch.span_ids()?).zip(batch.kinds()?);
    Ok(ids.map(|((trace, span), kind)| (u128::from_be_bytes(trace), u64::from_le_bytes(span), kind)))
}

/// Returns the traces with duplicate spans and, for [`Deduplication::WholeTraces`], all that are not within one page.
/// Sets `result_memory` to the size of the result.
pub(super) fn find_split_traces(
    sources: &Sources<'_>,
    deduplication: Deduplication,
    result_memory: &mut MemoryReservation<'_>,
) -> Result<HashSet<u128>, ScanError> {
    let mut split = HashSet::default();
    let mut memory = sources.budget.reservation();
    let shards: Vec<_> = by_shard(sources, &mut memory)?.into_values().collect();
    let has_tiered = sources.segments.iter().any(|segment| segment.is_tiered());
    let mut prefetched = if has_tiered { 0 } else { shards.len() };
    for (index, shard) in shards.iter().enumerate() {
        if index >= prefetched {
            prefetched = index + prefetch_trace_ids(sources, &shards[index..], deduplication);
        }
        split.extend(&*among_pages(sources, &shard.pages, deduplication)?);
        if deduplication == Deduplication::WholeTraces {
            split.extend(shard.in_memory.iter().map(|key| key.0));
        } else if !shard.in_memory.is_empty() {
            add_duplicates_in_memory(sources, shard, &mut split)?;
        }
        result_memory.resize(split.capacity() * 3 * size_of::<u128>() / 2)?;
    }
    Ok(split)
}

/// Prefetches the trace ids to compare in the first of `shards`, which would otherwise each wait for their own round
/// trip. Returns the number of shards that need no further call.
fn prefetch_trace_ids(
    sources: &Sources<'_>,
    shards: &[ShardSpans<'_>],
    deduplication: Deduplication,
) -> usize {
    let compared = shards.iter().enumerate().filter(|(_, shard)| {
        !are_disjoint(shard.pages.iter())
            && sources.trace_id_cache.get(comparison_key(&shard.pages, deduplication)).is_none()
    });
    let mut reached = shards.len();
    let pages = compared.inspect(|(index, _)| reached = *index).flat_map(|(_, shard)| &shard.pages);
    let pages = pages.map(|page| &page.page).filter(|page| page.segment.is_tiered());
    prefetch_columns(sources, pages, &ColumnRole::SPAN_TRACE_ID.iter().cloned().collect());
    reached
}

/// Returns whether the directories prove that no trace is in two of `pages`.
fn are_disjoint<'p, 'a: 'p>(pages: impl Iterator<Item = &'p Page<'a>> + Clone) -> bool {
    if pages.clone().map(|page| page.page.segment.meta.id).is_sorted_by(|a, b| a == b) {
        // Within a segment, a trace continues only from the end of one page to the start of a later one.
        let mut ends = HashSet::default();
        return pages
            .into_iter()
            .all(|Page { trace_ids, .. }| !ends.contains(trace_ids.start()) && ends.insert(trace_ids.end()));
    }
    pages.is_sorted_by(|a, b| a.trace_ids.end() < b.trace_ids.start())
}

fn comparison_key(pages: &[Page<'_>], deduplication: Deduplication) -> ComparisonKey {
    ComparisonKey::new(deduplication as u64, pages.iter().map(|Page { page, .. }| (page.segment, page.index)))
}

fn among_pages<'a>(
    sources: &Sources<'a>,
    pages: &[Page<'a>],
    deduplication: Deduplication,
) -> Result<Arc<Vec<u128>>, ScanError> {
    let key = comparison_key(pages, deduplication);
    if let Some(split) = sources.trace_id_cache.get(key) {
        return Ok(split);
    }
    let mut split = HashSet::default();
    let mut memory = sources.budget.reservation();
    let rows = sources.budget.memory_bytes_max() / MEMORY_BYTES_PER_ROW;
    for trace_ids in slices(pages, rows.clamp(*SLICE_ROWS.start(), *SLICE_ROWS.end())) {
        let overlaps = |page: &&Page<'_>| {
            page.trace_ids.start() <= trace_ids.end() && page.trace_ids.end() >= trace_ids.start()
        };
        let pages = pages.iter().filter(overlaps).collect();
        Slice { sources, trace_ids, pages }.add_split_traces(deduplication, &mut split)?;
        memory.resize(split.capacity() * 2 * size_of::<u128>())?;
    }
    let split = Arc::new(Vec::from_iter(split));
    sources.trace_id_cache.insert(key, split.clone());
    Ok(split)
}

/// Adds the traces that have a span in a memtable, and the same span again in a memtable or a page.
fn add_duplicates_in_memory(
    sources: &Sources<'_>,
    shard: &ShardSpans<'_>,
    split: &mut HashSet<u128>,
) -> Result<(), ScanError> {
    let mut memory = sources.budget.reservation();
    memory.add(shard.in_memory.len() * 2 * size_of::<SpanKey>())?;
    let mut spans = HashSet::with_capacity_and_hasher(shard.in_memory.len(), Default::default());
    split.extend(shard.in_memory.iter().filter(|key| !spans.insert(**key)).map(|key| key.0));
    let traces: HashSet<u128> = shard.in_memory.iter().map(|key| key.0).collect();
    let is_in_memory = |id| traces.contains(&u128::from_be_bytes(id));
    let mut prefetcher = PagePrefetcher::expecting(ColumnRole::SPAN_TRACE_ID);
    for (index, Page { page, .. }) in shard.pages.iter().enumerate() {
        let upcoming = shard.pages[index + 1..].iter().map(|page| &page.page);
        prefetcher.with_batch(sources, &ScanChunk::Page(page.clone()), upcoming, |mut batch| {
            batch.retain_traces(is_in_memory)?;
            if !batch.is_empty() {
                split.extend(span_keys(&batch)?.filter(|key| spans.contains(key)).map(|key| key.0));
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn by_shard<'a>(
    sources: &Sources<'a>,
    memory: &mut MemoryReservation<'_>,
) -> Result<BTreeMap<Shard, ShardSpans<'a>>, ScanError> {
    let mut shards: BTreeMap<Shard, ShardSpans<'a>> = BTreeMap::new();
    for segment in &sources.segments {
        let directory = segment.directory().map_err(in_segment(segment))?;
        let pages = sources.pages_in_scope(segment, &directory);
        memory.add(pages.len() * size_of::<Page<'_>>())?;
        for index in pages {
            let info = &directory.pages()[index];
            let trace_ids = info.ids.clone();
            let has_unique_spans = info.summary.has_unique_spans;
            let page = Page { page: PageRef::new(segment, index, info), trace_ids, has_unique_spans };
            shards.entry(directory.groups()[info.group].shard).or_default().pages.push(page);
        }
    }
    for parts in &sources.parts {
        memory.add(parts.row_count() as usize * size_of::<SpanKey>())?;
        let mut keys = sources.with_batch(&ScanChunk::Parts(parts), |batch| Ok(span_keys(&batch)?))?;
        for part in parts.headers() {
            shards.entry(part.shard).or_default().in_memory.extend(keys.by_ref().take(part.rows.len()));
        }
    }
    Ok(shards)
}

/// Divides the trace id space into ranges of about `rows` spans, assuming uniform ids within a page.
fn slices(pages: &[Page<'_>], rows: usize) -> Vec<RangeInclusive<u128>> {
    const ROWS_PER_SAMPLE: usize = 256;
    let mut samples = Vec::new();
    for Page { page, trace_ids, .. } in pages {
        let count = u128::from(page.rows.div_ceil(ROWS_PER_SAMPLE as u64));
        let step = (trace_ids.end() - trace_ids.start()) / (count + 1);
        samples.extend((1..=count).map(|sample| trace_ids.start() + step * sample));
    }
    samples.sort_unstable();
    let ends = samples.into_iter().step_by(bound("trace slice", rows / ROWS_PER_SAMPLE)).skip(1);
    let ends: BTreeSet<u128> = ends.chain([u128::MAX]).collect();
    let mut start = 0;
    ends.into_iter().map(|end| std::mem::replace(&mut start, end.saturating_add(1))..=end).collect()
}

/// The pages of one shard within a range of trace ids.
struct Slice<'s, 'a> {
    sources: &'s Sources<'a>,
    trace_ids: RangeInclusive<u128>,
    pages: Vec<&'s Page<'a>>,
}

impl Slice<'_, '_> {
    fn add_split_traces(
        &self,
        deduplication: Deduplication,
        split: &mut HashSet<u128>,
    ) -> Result<(), ScanError> {
        let mut memory = self.sources.budget.reservation();
        let (shared, mut has_shared) = self.shared_traces(&mut memory)?;
        if deduplication == Deduplication::WholeTraces {
            split.extend(&shared);
            has_shared.fill(false);
        }
        let mut seen: HashSet<SpanKey> = HashSet::default();
        let suspects = self.pages.iter().zip(has_shared);
        let suspects = suspects.filter(|(page, has_shared)| *has_shared || !page.has_unique_spans);
        let suspects: Vec<_> = suspects.map(|(page, _)| *page).collect();
        let mut prefetcher = PagePrefetcher::expecting(ColumnRole::SPAN_KEY);
        for (index, page) in suspects.iter().enumerate() {
            prefetcher.advance(self.sources, suspects[index..].iter().map(|page| &page.page));
            let keys = self.sources.with_batch(&ScanChunk::Page(page.page.clone()), |mut batch| {
                let is_suspect = |id| {
                    if page.has_unique_spans { shared.contains(&id) } else { self.trace_ids.contains(&id) }
                };
                batch.retain(&batch.test_traces(|id| is_suspect(u128::from_be_bytes(id)))?);
                Ok(span_keys(&batch)?)
            })?;
            split.extend(keys.filter(|key| !seen.insert(*key)).map(|key| key.0));
            memory.resize((seen.capacity() + shared.capacity()) * size_of::<SpanKey>())?;
        }
        Ok(())
    }

    /// Returns the traces that are in several pages, and whether each page has such a trace.
    fn shared_traces(
        &self,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<(HashSet<u128>, Vec<bool>), ScanError> {
        let mut shared = HashSet::default();
        let mut has_shared = vec![false; self.pages.len()];
        if are_disjoint(self.pages.iter().copied()) {
            return Ok((shared, has_shared));
        }
        // The first page with each id. A fingerprint collision only makes a trace a false positive.
        let fingerprint = |id: u128| (id >> 64) as u64 ^ id as u64;
        let mut owners: HashMap<u64, usize> = HashMap::default();
        let mut prefetcher = PagePrefetcher::expecting(ColumnRole::SPAN_TRACE_ID);
        for (index, page) in self.pages.iter().enumerate() {
            prefetcher.advance(self.sources, self.pages[index..].iter().map(|page| &page.page));
            let ids = self
                .sources
                .with_batch(&ScanChunk::Page(page.page.clone()), |batch| Ok(batch.page_trace_ids()?))?;
            if index == 0 {
                owners.reserve((ids.len() * self.pages.len()).min(SLICE_ROWS.start() / 8));
            }
            for id in ids.into_iter().map(u128::from_be_bytes).filter(|id| self.trace_ids.contains(id)) {
                let other = *owners.entry(fingerprint(id)).or_insert(index);
                if other != index {
                    shared.insert(id);
                    (has_shared[index], has_shared[other]) = (true, true);
                }
            }
            memory.resize((owners.capacity() + shared.capacity()) * size_of::<(u128, usize)>())?;
        }
        Ok((shared, has_shared))
    }
}
