//! Finds the traces that a scan cannot deliver page by page.
//!
//! Most traces lie in one page. Comparing the trace ids of a shard's pages finds the others, and comparing their span
//! ids finds duplicates. The result for a list of pages is cached; memtables are compared in every scan. A scan
//! [by start](ScanRequest::by_start) compares each window alone, so a compacted one needs no read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use oteld_columnar::model::{Shard, Window};
use oteld_columnar::scan::{Deduplication, MemoryReservation, ScanBudget, ScanError, ScanRequest};
use oteld_env::{bound, cancellation_point};

use super::span_keys::{self, KeyPage, SpanKey};
use crate::scan::snapshot::{Sources, in_segment, prefetch_ranges};
use crate::segment::trace_id_cache::{ComparisonKey, TraceLocation, TraceWindows};

/// A shard is compared in slices of the trace id space, and a page is read for each slice that it overlaps. A slice has one
/// span or trace id for this many bytes of the memory limit.
const MEMORY_BYTES_PER_KEY: usize = 512;
const SLICE_SPANS: RangeInclusive<usize> = 1 << 18..=1 << 21;
const SPANS_PER_TRACE_TYPICAL: usize = 8;

/// The page lists of a pass take at most this percentage of the memory limit, unless the pass has only one shard. Each
/// pass reads all page directories.
const PASS_MEMORY_PERCENT_MAX: usize = 3;

fn pass_pages_max(budget: &ScanBudget) -> usize {
    let bytes = budget.memory_bytes_max() / budget.partitions() / 100 * PASS_MEMORY_PERCENT_MAX;
    bound("pages per pass", bytes / size_of::<KeyPage<'_>>())
}

fn slice_spans_max(budget: &ScanBudget) -> usize {
    (budget.memory_bytes_max() / MEMORY_BYTES_PER_KEY).clamp(*SLICE_SPANS.start(), *SLICE_SPANS.end())
}

/// Unlike spans, all trace ids of a slice are held in memory, by every partition of the query at once.
fn slice_traces_max(budget: &ScanBudget) -> usize {
    let spans_max = slice_spans_max(budget);
    let partition_bytes = budget.memory_bytes_max() / budget.partitions();
    (partition_bytes / MEMORY_BYTES_PER_KEY).clamp(spans_max / SPANS_PER_TRACE_TYPICAL, spans_max)
}

/// The windows of traces, by trace id.
pub(super) type TraceMap = HashMap<[u8; 16], TraceWindows>;

/// Inserts traces, or adds to the windows of those that are present.
pub(super) fn merge(traces: &mut TraceMap, others: impl IntoIterator<Item = TraceLocation>) {
    for (id, windows) in others {
        traces.entry(id).or_insert(windows).add(windows);
    }
}

/// The spans of one shard.
#[derive(Default)]
struct ShardSpans<'a> {
    pages: Vec<KeyPage<'a>>,
    in_memory: Vec<SpanKey>,
    /// The first and the last window of the request parts that have those.
    windows_in_memory: BTreeSet<(Window, Window)>,
}

impl<'a> ShardSpans<'a> {
    /// Yields the lists of pages whose spans are compared with each other. If `by_window` is set, they must be sorted by window.
    fn compared_pages(&self, by_window: bool) -> impl Iterator<Item = &[KeyPage<'a>]> {
        self.pages.chunk_by(move |a, b| !by_window || a.window() == b.window())
    }

    /// Returns the pages with which the spans in memory are compared.
    fn pages_beside_memory(&self, by_window: bool) -> Vec<&KeyPage<'a>> {
        let is_beside = |pages: &&[KeyPage<'_>]| {
            !by_window
                || self
                    .windows_in_memory
                    .iter()
                    .any(|(first, last)| (*first..=*last).contains(&pages[0].window()))
        };
        self.compared_pages(by_window).filter(is_beside).flatten().collect()
    }
}

/// Returns the traces with duplicate spans and, for [`Deduplication::WholeTraces`], all that are not within one page.
/// Sets `result_memory` to the size of the result.
pub(super) fn find_split_traces(
    sources: &Sources<'_>,
    request: &ScanRequest<'_>,
    result_memory: &mut MemoryReservation<'_>,
) -> Result<TraceMap, ScanError> {
    let mut split = TraceMap::default();
    let mut memory = sources.budget.reservation();
    let mut pending = list_shards(sources, &mut memory)?;
    while !pending.is_empty() {
        let mut pass_memory = sources.budget.reservation();
        let mut shards = next_pass(sources, &mut pending, &mut pass_memory)?;
        if is_by_window(request) {
            shards.iter_mut().for_each(|shard| shard.pages.sort_by_key(KeyPage::window));
        }
        compare_shards(sources, &shards, request, &mut split, result_memory)?;
    }
    Ok(split)
}

fn is_by_window(request: &ScanRequest<'_>) -> bool {
    request.by_start && request.deduplication == Deduplication::Rows
}

/// Adds the split traces of one pass to `split`, and sets `memory` to its size.
fn compare_shards<'a>(
    sources: &Sources<'a>,
    shards: &[ShardSpans<'a>],
    request: &ScanRequest<'_>,
    split: &mut TraceMap,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), ScanError> {
    let deduplication = request.deduplication;
    let has_tiered = sources.segments.iter().any(|segment| segment.is_tiered());
    let mut prefetched = if has_tiered { 0 } else { shards.len() };
    for (index, shard) in shards.iter().enumerate() {
        if index >= prefetched {
            prefetched = index + prefetch_trace_ids(sources, &shards[index..], request);
        }
        for pages in
            shard.compared_pages(is_by_window(request)).filter(|pages| may_share_traces_or_spans(pages))
        {
            merge(split, among_pages(sources, pages, deduplication)?.iter().copied());
        }
        if deduplication == Deduplication::WholeTraces {
            // Finding their windows would read the trace ids of all pages in every scan.
            split.extend(shard.in_memory.iter().map(|key| (key.0.to_be_bytes(), TraceWindows::ALL)));
        } else if !shard.in_memory.is_empty() {
            add_duplicates_in_memory(
                sources,
                &shard.in_memory,
                &shard.pages_beside_memory(is_by_window(request)),
                split,
            )?;
        }
        memory.resize(split.capacity() * 3 * size_of::<TraceLocation>() / 2)?;
    }
    Ok(())
}

/// Prefetches the trace ids to compare in the first of `shards`, which would otherwise each wait for their own round
/// trip. Returns the number of shards that need no further call.
fn prefetch_trace_ids(sources: &Sources<'_>, shards: &[ShardSpans<'_>], request: &ScanRequest<'_>) -> usize {
    let lists = shards.iter().enumerate().flat_map(|(index, shard)| {
        shard.compared_pages(is_by_window(request)).map(move |pages| (index, pages))
    });
    let compared = lists.filter(|(_, pages)| {
        !are_disjoint(pages.iter())
            && sources.trace_id_cache.get(comparison_key(pages, request.deduplication)).is_none()
    });
    let mut reached = shards.len();
    let pages = compared.inspect(|(index, _)| reached = *index).flat_map(|(_, pages)| pages);
    prefetch_ranges(sources, pages.map(KeyPage::trace_id_ranges));
    reached
}

/// Returns false if the directories prove that a comparison would find nothing. It then needs no entry in the cache.
fn may_share_traces_or_spans(pages: &[KeyPage<'_>]) -> bool {
    !are_disjoint(pages.iter()) || pages.iter().any(|page| !page.has_unique_spans)
}

/// Returns whether the directories prove that no trace is in two of `pages`.
fn are_disjoint<'p, 'a: 'p>(pages: impl Iterator<Item = &'p KeyPage<'a>> + Clone) -> bool {
    if pages.clone().map(|page| page.page.segment.meta.id).is_sorted_by(|a, b| a == b) {
        // Within a segment, a trace continues only from the end of one page to the start of a later one.
        let mut ends = HashSet::default();
        return pages.into_iter().all(|KeyPage { trace_ids, .. }| {
            !ends.contains(trace_ids.start()) && ends.insert(trace_ids.end())
        });
    }
    pages.is_sorted_by(|a, b| a.trace_ids.end() < b.trace_ids.start())
}

fn comparison_key(pages: &[KeyPage<'_>], deduplication: Deduplication) -> ComparisonKey {
    ComparisonKey::new(
        deduplication as u64,
        pages.iter().map(|KeyPage { page, .. }| (page.segment, page.index)),
    )
}

fn among_pages<'a>(
    sources: &Sources<'a>,
    pages: &[KeyPage<'a>],
    deduplication: Deduplication,
) -> Result<Arc<Vec<TraceLocation>>, ScanError> {
    let key = comparison_key(pages, deduplication);
    if let Some(split) = sources.trace_id_cache.get(key) {
        return Ok(split);
    }
    let mut split = TraceMap::default();
    let mut memory = sources.budget.reservation();
    let all = Slice { sources, trace_ids: 0..=u128::MAX, pages: pages.iter().collect() };
    for slice in all.divide(slice_traces_max(sources.budget), KeyPage::trace_count) {
        slice.add_split_traces(deduplication, &mut split)?;
        memory.resize(split.capacity() * 2 * size_of::<TraceLocation>())?;
    }
    let split = Arc::new(Vec::from_iter(split));
    sources.trace_id_cache.insert(key, split.clone());
    Ok(split)
}

/// Adds the traces that have a span among `in_memory`, and the same span again there or in one of `pages`.
fn add_duplicates_in_memory(
    sources: &Sources<'_>,
    in_memory: &[SpanKey],
    pages: &[&KeyPage<'_>],
    split: &mut TraceMap,
) -> Result<(), ScanError> {
    let mut memory = sources.budget.reservation();
    memory.add(in_memory.len() * 2 * size_of::<SpanKey>())?;
    let mut spans = HashSet::with_capacity_and_hasher(in_memory.len(), Default::default());
    let repeated = Vec::from_iter(in_memory.iter().filter(|key| !spans.insert(**key)));
    // `collect` would allocate for every span, instead of every trace.
    let mut traces = HashMap::default();
    for (id, ..) in in_memory {
        traces.insert(*id, TraceWindows::NONE);
    }
    memory.add(traces.capacity() * size_of::<(u128, TraceWindows)>())?;
    let mut suspects = Vec::new();
    for page in span_keys::with_trace_ids(sources, pages) {
        let mut is_suspect = false;
        for id in page.read_trace_ids(sources)? {
            if let Some(windows) = traces.get_mut(&id) {
                windows.add(page.windows());
                is_suspect = true;
            }
        }
        suspects.extend(is_suspect.then_some(page));
    }
    let locate = |key: &SpanKey| (key.0.to_be_bytes(), traces[&key.0]);
    merge(split, repeated.into_iter().map(locate));
    for page in span_keys::with_keys(sources, &suspects) {
        let keys = page.read_keys(sources, |id| traces.contains_key(&id))?;
        merge(split, keys.iter().filter(|key| spans.contains(*key)).map(locate));
    }
    Ok(())
}

/// Returns the shards in scope with their spans in memtables, but without their pages.
fn list_shards<'a>(
    sources: &Sources<'a>,
    memory: &mut MemoryReservation<'_>,
) -> Result<BTreeMap<Shard, ShardSpans<'a>>, ScanError> {
    let mut shards = BTreeMap::from_iter(sources.scope.shards.iter().map(|id| (*id, ShardSpans::default())));
    for parts in &sources.parts {
        memory.add(parts.row_count() as usize * size_of::<SpanKey>())?;
        let mut keys = span_keys::of_parts(parts)?.into_iter();
        for part in parts.headers() {
            let shard = shards.entry(part.shard).or_default();
            shard.in_memory.extend(keys.by_ref().take(part.rows.len()));
            shard
                .windows_in_memory
                .insert((Window::of(part.min_time_unix_nano), Window::of(part.max_time_unix_nano)));
        }
    }
    Ok(shards)
}

/// Removes as many shards from `pending` as fit in a pass, at least one. Returns those that have spans, with their pages.
fn next_pass<'a>(
    sources: &Sources<'a>,
    pending: &mut BTreeMap<Shard, ShardSpans<'a>>,
    memory: &mut MemoryReservation<'_>,
) -> Result<Vec<ShardSpans<'a>>, ScanError> {
    let pages_max = pass_pages_max(sources.budget);
    let mut shards = std::mem::take(pending);
    let mut page_count = 0;
    for segment in &sources.segments {
        cancellation_point();
        let directory = segment.directory().map_err(in_segment(segment))?;
        for index in sources.pages_in_scope(segment, &directory) {
            let info = &directory.pages()[index];
            if let Some(shard) = shards.get_mut(&directory.groups()[info.group].shard) {
                shard.pages.push(KeyPage::new(segment, index, info));
                page_count += 1;
            }
        }
        while page_count > pages_max && shards.len() > 1 {
            let (id, mut postponed) = shards.pop_last().expect("there are several shards");
            page_count -= std::mem::take(&mut postponed.pages).len();
            pending.insert(id, postponed);
        }
        memory.resize(page_count * size_of::<KeyPage<'_>>())?;
    }
    Ok(shards.into_values().filter(|shard| !shard.pages.is_empty() || !shard.in_memory.is_empty()).collect())
}

/// The pages of one shard within a range of trace ids.
struct Slice<'s, 'a> {
    sources: &'s Sources<'a>,
    trace_ids: RangeInclusive<u128>,
    pages: Vec<&'s KeyPage<'a>>,
}

impl<'a> Slice<'_, 'a> {
    /// Divides the slice into parts of about `keys_max` keys, assuming uniform trace ids within a page.
    fn divide(&self, keys_max: usize, key_count: impl Fn(&KeyPage<'a>) -> u64) -> impl Iterator<Item = Self> {
        const KEYS_PER_SAMPLE: usize = 64;
        let mut samples = Vec::new();
        for page in &self.pages {
            let count = u128::from(key_count(page).div_ceil(KEYS_PER_SAMPLE as u64));
            let step = (page.trace_ids.end() - page.trace_ids.start()) / (count + 1);
            let of_page = (1..=count).map(|sample| page.trace_ids.start() + step * sample);
            samples.extend(of_page.filter(|id| self.trace_ids.contains(id)));
        }
        samples.sort_unstable();

        let ends = samples.into_iter().step_by(bound("trace slice", keys_max / KEYS_PER_SAMPLE)).skip(1);
        let ends: BTreeSet<u128> = ends.chain([*self.trace_ids.end()]).collect();
        let mut next_start = *self.trace_ids.start();
        ends.into_iter().map(move |end| {
            let start = std::mem::replace(&mut next_start, end.saturating_add(1));
            let overlaps =
                |page: &&KeyPage<'_>| *page.trace_ids.start() <= end && *page.trace_ids.end() >= start;
            let pages = self.pages.iter().copied().filter(overlaps).collect();
            Slice { sources: self.sources, trace_ids: start..=end, pages }
        })
    }

    fn add_split_traces(
        mut self,
        deduplication: Deduplication,
        split: &mut TraceMap,
    ) -> Result<(), ScanError> {
        let mut memory = self.sources.budget.reservation();
        let (shared, mut has_shared) = self.shared_traces(&mut memory)?;
        if deduplication == Deduplication::WholeTraces {
            split.extend(&shared);
            has_shared.fill(false);
        }

        // Few pages can have duplicates, but a trace has many spans, so they may need smaller slices.
        let mut has_shared = has_shared.into_iter();
        self.pages.retain(|page| has_shared.next() == Some(true) || !page.has_unique_spans);
        for Slice { sources, trace_ids, pages } in
            self.divide(slice_spans_max(self.sources.budget), |page| page.page.rows)
        {
            let mut seen: HashSet<SpanKey> = HashSet::default();
            for page in span_keys::with_keys(sources, &pages) {
                let is_suspect = |id| {
                    trace_ids.contains(&id)
                        && (!page.has_unique_spans || shared.contains_key(&u128::to_be_bytes(id)))
                };
                let keys = page.read_keys(sources, is_suspect)?;
                for id in keys.into_iter().filter(|key| !seen.insert(*key)).map(|key| key.0.to_be_bytes()) {
                    split.insert(id, shared.get(&id).copied().unwrap_or(page.windows()));
                }
                memory.resize((seen.capacity() + shared.capacity()) * size_of::<SpanKey>())?;
            }
        }
        Ok(())
    }

    /// Returns the traces that are in several pages, and whether each page has such a trace.
    fn shared_traces(&self, memory: &mut MemoryReservation<'_>) -> Result<(TraceMap, Vec<bool>), ScanError> {
        let mut shared = TraceMap::default();
        let mut has_shared = vec![false; self.pages.len()];
        if are_disjoint(self.pages.iter().copied()) {
            return Ok((shared, has_shared));
        }
        // The first page with each id. A fingerprint collision only makes a trace a false positive.
        let fingerprint = |id: u128| (id >> 64) as u64 ^ id as u64;
        let mut owners: HashMap<u64, usize> = HashMap::default();
        for (index, page) in span_keys::with_trace_ids(self.sources, &self.pages).enumerate() {
            let ids = page.read_trace_ids(self.sources)?;
            if index == 0 {
                owners.reserve(
                    (ids.len() * self.pages.len()).min(SLICE_SPANS.start() / SPANS_PER_TRACE_TYPICAL),
                );
            }
            for id in ids.into_iter().filter(|id| self.trace_ids.contains(id)) {
                let other = *owners.entry(fingerprint(id)).or_insert(index);
                if other != index {
                    merge(
                        &mut shared,
                        [page, self.pages[other]].map(|page| (id.to_be_bytes(), page.windows())),
                    );
                    (has_shared[index], has_shared[other]) = (true, true);
                }
            }
            memory.resize((owners.capacity() + shared.capacity()) * size_of::<(u128, usize)>())?;
        }
        Ok((shared, has_shared))
    }
}
