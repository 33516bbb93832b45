//! Attributes the bytes of segments to tenants, series and rows (ADR 56). Memtables are not counted.
//!
//! All sizes are those of the whole cluster: a replica stands for all replicas of its shards.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::entities::Owner;
use oteld_columnar::model::{LogRecord, Shard, Signal, weight};
use oteld_columnar::page::ColumnRole;
use oteld_columnar::scan::{
    ColumnBatch, GroupSize, Projection, ScanBudget, ScanError, ScanScope, StorageUsage, UsageItem,
    UsageVisitor,
};
use oteld_env::cancellation_point;

use super::series::selection::read_error;
use super::snapshot::{PagePrefetcher, PageRef, Pin, ScanChunk, Sources, in_segment};
use crate::segment::open::OpenSegment;
use crate::segment::{Group, Segment, SegmentError, SeriesReader, pages_of_rows};

/// The size of a sample: it reads so many segments, so many of their log or span pages, and about so many rows of these.
const SAMPLE_SEGMENTS: usize = 24;
const SAMPLE_PAGES: usize = 256;
const SAMPLE_ROWS: u64 = 1 << 16;

/// Within a page, a point of a histogram or summary is assumed to be as large as so many numbers.
const DISTRIBUTION_WEIGHT: u64 = 8;

/// The stored sizes of a snapshot.
#[derive(Clone, Copy)]
pub(super) struct PinUsage<'a> {
    pub(super) pin: &'a Pin,
    pub(super) replicas: u32,
}

impl StorageUsage for PinUsage<'_> {
    fn each_group(
        &self,
        shards: &BTreeSet<Shard>,
        visit: &mut dyn FnMut(GroupSize<'_>) -> Result<(), ScanError>,
    ) -> Result<(), ScanError> {
        for segment in &self.pin.segments.0 {
            cancellation_point();
            let (signal, window) = segment.key();
            let dropped = self.pin.dropped.of(&segment.meta);
            let scale = self.bytes_per_page_byte(segment);
            let duplicated_unix_nano =
                segment.meta.may_have_duplicates.then_some(segment.meta.added_unix_nano);
            for (shard, tenant, page_bytes) in segment.group_bytes().map_err(in_segment(segment))? {
                let is_live = self.pin.floor(signal, tenant) < window.end_unix_nano();
                if is_live && shards.contains(shard) && !dropped.contains(shard) {
                    visit(GroupSize {
                        tenant,
                        window,
                        bytes: *page_bytes as f64 * scale,
                        duplicated_unix_nano,
                    })?;
                }
            }
        }
        Ok(())
    }

    fn sample(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
        visit: UsageVisitor<'_>,
    ) -> Result<(), ScanError> {
        let sources = &self.pin.sources_without_parts(signal, scope, budget);
        let floor = self.pin.floor(signal, &scope.tenant);
        let mut segments = Vec::new();
        for segment in sources.segments.iter().copied() {
            cancellation_point();
            let (_, window) = segment.key();
            let groups = segment.group_bytes().map_err(in_segment(segment))?.iter();
            let shards = sources.shards(segment);
            let own = groups.filter(|(shard, tenant, _)| *tenant == scope.tenant && shards.contains(shard));
            let bytes = own.map(|(.., bytes)| bytes).sum::<u64>() as f64 * self.bytes_per_page_byte(segment);
            let is_in_scope = scope.time_unix_nano.contains(&window.start_unix_nano());
            if is_in_scope && floor < window.end_unix_nano() && bytes > 0.0 {
                segments.push((segment, bytes));
            }
        }
        let segments = sample_by_size(segments, SAMPLE_SEGMENTS);
        if signal == Signal::Metrics {
            segments.into_iter().try_for_each(|(segment, bytes)| visit_series(sources, segment, bytes, visit))
        } else {
            visit_records(sources, segments, visit)
        }
    }
}

impl PinUsage<'_> {
    /// Returns the bytes on all disks and in the object store for each byte of a segment's pages. Indexes are thus divided
    /// like the pages.
    fn bytes_per_page_byte(self, segment: &OpenSegment) -> f64 {
        let meta = &segment.meta;
        let replicas = u64::from(self.replicas);
        let objects = if meta.is_shared() { 1 } else { replicas * u64::from(segment.is_tiered()) };
        let page_bytes: u64 = segment.shard_bytes().map(|(_, bytes)| bytes).sum();
        (replicas * meta.local_bytes() + objects * meta.info.bytes) as f64 / page_bytes.max(1) as f64
    }
}

/// Returns the `index`th number of a sequence that covers `0..1` evenly, and has no period that data could share.
fn golden_fraction(index: usize) -> f64 {
    (index as f64 * 0.618_033_988_749_895).fract()
}

/// Selects up to `count` items with a probability in proportion to their sizes, one from each equal part of the total.
/// Returns each with the size that it stands for, so that the total is unchanged.
fn sample_by_size<T>(items: Vec<(T, f64)>, count: usize) -> Vec<(T, f64)> {
    if items.len() <= count {
        return items;
    }
    let step = items.iter().map(|(_, size)| size).sum::<f64>() / count as f64;
    let mut points = (0..count).map(|part| (part as f64 + golden_fraction(part + 1)) * step).peekable();
    let mut end = 0.0;
    let select = |(item, size): (T, f64)| {
        end += size;
        let hits = std::iter::from_fn(|| points.next_if(|point| *point < end)).count();
        (hits > 0).then_some((item, hits as f64 * step))
    };
    items.into_iter().filter_map(select).collect()
}

/// Divides the pages of a group among its series, by the number and kind of their points.
fn series_page_bytes(
    segment: &Segment,
    reader: &mut SeriesReader<'_>,
    group: &Group,
) -> Result<Vec<(Owner, f64)>, SegmentError> {
    let pages = &segment.pages()[group.pages.clone()];
    let metrics = &reader.dictionary().metrics;
    let weights = |entry: u32, owner: Owner| {
        let rows = segment.rows_of(entry);
        let point_weight =
            if metrics[owner.metric as usize].kind.is_scalar() { 1 } else { DISTRIBUTION_WEIGHT };
        pages_of_rows(pages, &rows).map(move |index| {
            let page = &pages[index];
            let points = rows.end.min(page.first_row + page.rows) - rows.start.max(page.first_row);
            (index, point_weight * points)
        })
    };
    let entries = group.entries.start as u32..group.entries.end as u32;
    let mut page_weights = vec![0; pages.len()];
    let mut sizes = Vec::with_capacity(entries.len());
    for entry in entries.clone() {
        cancellation_point();
        let owner = reader.series(entry)?.owner;
        weights(entry, owner).for_each(|(page, weight)| page_weights[page] += weight);
        sizes.push((owner, 0.0));
    }
    for (entry, (owner, bytes)) in entries.zip(&mut sizes) {
        let of_page = |(page, weight): (usize, u64)| {
            (pages[page].bytes * weight) as f64 / page_weights[page].max(1) as f64
        };
        *bytes = weights(entry, *owner).map(of_page).sum();
    }
    Ok(sizes)
}

/// Divides `bytes` among the series of a segment, without reading points. A series has its part of the pages, and an equal
/// part of the series index, which dominates if series are short.
fn visit_series(
    sources: &Sources<'_>,
    open: &OpenSegment,
    bytes: f64,
    visit: UsageVisitor<'_>,
) -> Result<(), ScanError> {
    let deleted = sources.deleted(Some(open))?;
    let segment = open.read().map_err(in_segment(open))?;
    let info = segment.info();
    let times = info.min_time_unix_nano..info.max_time_unix_nano.saturating_add(1);
    let page_bytes: u64 = open.shard_bytes().map(|(_, bytes)| bytes).sum();
    let index_bytes = info.bytes.saturating_sub(page_bytes) as f64 / segment.dictionary_len() as f64;
    let mut reader = segment.series_reader();
    let dictionary = reader.dictionary();
    let mut by_resource = vec![0.0; dictionary.resources.len()];
    let mut by_metric = BTreeMap::<(u32, u32), f64>::new();
    let mut total = 0.0;
    for group in segment.groups_of(&sources.scope.tenant, sources.shards(open)) {
        let mut memory = sources.budget.reservation();
        memory.add(group.entries.len() * size_of::<(Owner, f64)>())?;
        let sizes =
            series_page_bytes(&segment, &mut reader, group).map_err(|error| read_error(Some(open), error))?;
        for (entry, (owner, page_bytes)) in (group.entries.start as u32..).zip(sizes) {
            let own = index_bytes + page_bytes;
            total += own;
            if deleted.as_ref().is_none_or(|deleted| deleted.live_times(entry, &times) != Some(Vec::new())) {
                by_resource[owner.resource as usize] += own;
                *by_metric.entry((owner.scope, owner.metric)).or_default() += own;
            }
        }
    }
    for (resource, own) in dictionary.resources.iter().zip(by_resource).filter(|(_, own)| *own > 0.0) {
        visit(UsageItem::MetricResource(resource), bytes * own / total)?;
    }
    by_metric.into_iter().try_for_each(|((scope, metric), own)| {
        let item =
            UsageItem::Metric(&dictionary.scopes[scope as usize], &dictionary.metrics[metric as usize]);
        visit(item, bytes * own / total)
    })
}

/// Divides the bytes of segments among a sample of their log records or spans.
fn visit_records<'a>(
    sources: &Sources<'a>,
    segments: Vec<(&'a OpenSegment, f64)>,
    visit: UsageVisitor<'_>,
) -> Result<(), ScanError> {
    let mut pages = Vec::new();
    let mut memory = sources.budget.reservation();
    for (segment, bytes) in segments {
        let directory = segment.directory().map_err(in_segment(segment))?;
        let own = || directory.pages_of(&sources.scope.tenant, sources.shards(segment));
        let scale = bytes / own().map(|(_, page)| page.bytes).sum::<u64>() as f64;
        memory.add(2 * own().count() * size_of::<(PageRef<'_>, f64)>())?;
        pages.extend(
            own().map(|(index, page)| (PageRef::new(segment, index, page), page.bytes as f64 * scale)),
        );
    }
    let pages = sample_by_size(pages, SAMPLE_PAGES);
    let fraction = SAMPLE_ROWS as f64 / pages.iter().map(|(page, _)| page.rows).sum::<u64>() as f64;
    let mut prefetcher = PagePrefetcher::expecting(&[ColumnRole::All]);
    for (position, (page, bytes)) in pages.iter().enumerate() {
        let chunk = ScanChunk::Page(page.clone());
        sources.charge(&chunk)?;
        let upcoming = pages[position + 1..].iter().map(|(page, _)| page);
        prefetcher.with_batch(sources, &chunk, upcoming, |batch| {
            let mask = Vec::from_iter((0..batch.len()).map(|row| golden_fraction(row) < fraction));
            let live_bytes = bytes * batch.len() as f64 / page.rows as f64;
            visit_rows(&batch.subset(&mask), live_bytes, sources.budget, visit)
        })?;
    }
    Ok(())
}

/// Returns the weight of a log record within its page. Without a trace id, its fixed fields take little space.
fn record_weight(record: &LogRecord) -> usize {
    let fixed_bytes =
        if record.trace_id == [0; 16] { weight::RECORD_BYTES / 4 } else { weight::RECORD_BYTES };
    weight::of_record(record) - weight::RECORD_BYTES + fixed_bytes
}

/// Divides `bytes` among the rows of a batch, in proportion to their uncompressed sizes.
fn visit_rows(
    batch: &ColumnBatch<'_>,
    bytes: f64,
    budget: &ScanBudget,
    visit: UsageVisitor<'_>,
) -> Result<(), ScanError> {
    if batch.is_empty() {
        return Ok(());
    }
    let logs = batch.logs(&Projection::ALL)?;
    let spans = batch.spans(&Projection::ALL)?;
    let items = || {
        let of_logs = logs.iter().map(|row| (UsageItem::Log(row), record_weight(&row.record)));
        of_logs.chain(spans.iter().map(|row| (UsageItem::Span(row), weight::of_span(&row.span))))
    };
    let total: usize = items().map(|(_, weight)| weight).sum();
    let mut memory = budget.reservation();
    memory.add(4 * total)?;
    items().try_for_each(|(item, weight)| visit(item, bytes * weight as f64 / total as f64))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sample_keeps_the_total_and_estimates_any_range(
            sizes in prop::collection::vec(1..1000_u32, 1..300),
            count in 1..40_usize,
            cut in 0..300_usize,
        ) {
            let items = Vec::from_iter(sizes.iter().map(|size| f64::from(*size)).enumerate());
            let sample = sample_by_size(items.clone(), count);
            let before = |items: &[(usize, f64)], cut| items.iter().filter(|of| of.0 < cut).map(|of| of.1).sum::<f64>();
            let total = before(&items, usize::MAX);
            prop_assert!(sample.len() <= count);
            prop_assert!((before(&sample, usize::MAX) - total).abs() < 1e-6);
            prop_assert!((before(&sample, cut) - before(&items, cut)).abs() <= total / count as f64);
        }
    }

    #[test]
    fn periodic_data_does_not_bias_a_sample() {
        let items = Vec::from_iter((0..1024).map(|index| (index % 4, 1.0)));
        let sample = sample_by_size(items, 256);
        for kind in 0..4 {
            let size: f64 = sample.iter().filter(|of| of.0 == kind).map(|of| of.1).sum();
            assert!((240.0..272.0).contains(&size), "{size}");
        }
    }
}
