//! Divides the bytes of segments among their log records or spans.

use std::collections::BTreeMap;

use oteld_columnar::model::{Rows, weight};
use oteld_columnar::page::{ColumnRole, marginal_row_bytes};
use oteld_columnar::scan::{
    ColumnBatch, Projection, ScanBudget, ScanError, UsageClassifier, UsageItem, UsageVisitor,
};
use oteld_env::cancellation_point;

use super::{WEIGHED_ROWS_MIN, golden_fraction, sample_by_size};
use crate::scan::snapshot::{PagePrefetcher, PageRef, ScanChunk, Sources, in_segment};
use crate::segment::open::OpenSegment;

/// The size of a sample: it reads so many pages, and about so many rows of these.
const SAMPLE_PAGES: usize = 256;
const SAMPLE_ROWS: u64 = 1 << 16;

/// Divides the bytes of segments among a sample of their log records or spans.
pub(super) fn visit<'a>(
    sources: &Sources<'a>,
    segments: Vec<(&'a OpenSegment, f64)>,
    class_of: UsageClassifier,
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
            visit_rows(&batch.subset(&mask), live_bytes, sources.budget, class_of, visit)
        })?;
    }
    Ok(())
}

/// Divides `bytes` among the rows of a batch. The rows of each class weigh as much as they take when compressed alone.
fn visit_rows(
    batch: &ColumnBatch<'_>,
    bytes: f64,
    budget: &ScanBudget,
    class_of: UsageClassifier,
    visit: UsageVisitor<'_>,
) -> Result<(), ScanError> {
    if batch.is_empty() {
        return Ok(());
    }
    let logs = batch.logs(&Projection::ALL)?;
    let spans = batch.spans(&Projection::ALL)?;
    let of_logs = logs.iter().map(|row| (UsageItem::Log(row), weight::of_record(&row.record)));
    let of_spans = spans.iter().map(|row| (UsageItem::Span(row), weight::of_span(&row.span)));
    let (items, uncompressed): (Vec<UsageItem<'_>>, Vec<usize>) = of_logs.chain(of_spans).unzip();
    let mut memory = budget.reservation();
    memory.add(6 * uncompressed.iter().sum::<usize>())?;

    let mut weights = Vec::from_iter(uncompressed.iter().map(|bytes| *bytes as f64));
    let classes = weighed_classes(items.iter().map(|item| class_of(*item)));
    for class in classes.iter().filter(|_| classes.len() > 1) {
        cancellation_point();
        let rows = if logs.is_empty() {
            Rows::Traces(class.iter().map(|row| spans[*row].clone()).collect())
        } else {
            Rows::Logs(class.iter().map(|row| logs[*row].clone()).collect())
        };
        let mean = class.iter().map(|row| weights[*row]).sum::<f64>() / class.len() as f64;
        let scale = marginal_row_bytes(rows) / mean;
        class.iter().for_each(|row| weights[*row] *= scale);
    }
    let total: f64 = weights.iter().sum();
    items.into_iter().zip(weights).try_for_each(|(item, weight)| visit(item, bytes * weight / total))
}

/// Groups the indices of rows by class. The classes that are too small to weigh form one group, or join another.
fn weighed_classes(classes: impl Iterator<Item = u64>) -> Vec<Vec<usize>> {
    let mut by_class = BTreeMap::<u64, Vec<usize>>::new();
    classes.enumerate().for_each(|(row, class)| by_class.entry(class).or_default().push(row));
    let (mut large, small): (Vec<_>, Vec<_>) =
        by_class.into_values().partition(|of| of.len() >= WEIGHED_ROWS_MIN);
    let rest = small.concat();
    match large.last_mut() {
        Some(last) if rest.len() < 2 => last.extend(rest),
        _ => large.push(rest),
    }
    large
}
