//! Divides the bytes of a segment among its series.

use std::collections::BTreeMap;

use oteld_columnar::entities::Owner;
use oteld_columnar::model::{AnyValue, Rows, weight};
use oteld_columnar::page::marginal_row_bytes;
use oteld_columnar::scan::{ScanError, UsageItem, UsageVisitor};
use oteld_columnar::series::PostingKey;
use oteld_env::cancellation_point;

use super::{WEIGHED_ROWS_MIN, sample_by_size};
use crate::scan::series::selection::read_error;
use crate::scan::snapshot::{Sources, in_segment};
use crate::segment::open::OpenSegment;
use crate::segment::{Group, Segment, SegmentError, SeriesReader, pages_of_rows};

/// The points of so many owners are weighed in each of so many pages of a segment.
const WEIGHED_OWNERS_MAX: usize = 32;
const WEIGHED_PAGES_MAX: usize = 16;

/// The assumed sizes of a number, and of a histogram or summary, if no point of the metric was weighed.
const NUMBER_BYTES: f64 = 2.0;
const DISTRIBUTION_BYTES: f64 = 16.0;

/// The memory of a decoded point, and of its copies, relative to its stored size.
const DECODED_POINT_BYTES: u64 = 512;
const DECODED_EXPANSION: u64 = 64;

/// The consecutive points of one page that have the same resource, scope and metric.
#[derive(Clone, Copy)]
struct Run {
    owner: Owner,
    points: usize,
}

/// A series, and the size of its labels, of which it has an equal part with the other series that have them.
struct Entry {
    index: u32,
    owner: Owner,
    label_bytes: f64,
}

/// The sum and the number of measured sizes of a point.
#[derive(Clone, Copy, Default)]
struct Mean {
    sum: f64,
    count: f64,
}

/// The sizes of points in the pages that several metrics or resources share.
#[derive(Default)]
struct PointSizes {
    by_owner: BTreeMap<Owner, Mean>,
    by_metric: BTreeMap<u32, Mean>,
}

impl PointSizes {
    /// Measures the longest of `runs`, which are all those of a page.
    fn measure(&mut self, page: Rows, runs: &[Run]) {
        let mut runs = Vec::from_iter(runs.iter().zip(page.split(runs.iter().map(|run| run.points))));
        runs.retain(|(run, _)| run.points >= WEIGHED_ROWS_MIN);
        runs.sort_by_key(|(run, _)| std::cmp::Reverse(run.points));
        for (Run { owner, .. }, rows) in runs.into_iter().take(WEIGHED_OWNERS_MAX) {
            cancellation_point();
            let bytes = marginal_row_bytes(rows);
            for mean in
                [self.by_owner.entry(*owner).or_default(), self.by_metric.entry(owner.metric).or_default()]
            {
                *mean = Mean { sum: mean.sum + bytes, count: mean.count + 1.0 };
            }
        }
    }

    fn of(&self, owner: Owner, is_scalar: bool) -> f64 {
        let measured = self.by_owner.get(&owner).or_else(|| self.by_metric.get(&owner.metric));
        let assumed = if is_scalar { NUMBER_BYTES } else { DISTRIBUTION_BYTES };
        measured.map_or(assumed, |mean| mean.sum / mean.count)
    }
}

fn value_bytes(value: &AnyValue) -> usize {
    if let AnyValue::String(text) = value { text.len() } else { size_of::<u64>() }
}

fn read_entries(reader: &mut SeriesReader<'_>, group: &Group) -> Result<Vec<Entry>, SegmentError> {
    let dictionary = reader.dictionary();
    let mut entries = Vec::with_capacity(group.entries.len());
    let mut terms = Vec::new();
    for index in group.entries.start as u32..group.entries.end as u32 {
        cancellation_point();
        let series = reader.series(index)?;
        let owner = series.owner;
        terms.clear();
        terms.extend_from_slice(series.terms);
        let part = |key, bytes: usize| bytes as f64 / reader.posting_count(key).max(1) as f64;
        let of_term =
            |term: &u32| part(PostingKey::Term(*term), value_bytes(&dictionary.terms[*term as usize].value));
        let metric = &dictionary.metrics[owner.metric as usize];
        let resource = &dictionary.resources[owner.resource as usize];
        let label_bytes = terms.iter().map(of_term).sum::<f64>()
            + part(PostingKey::Metric(owner.metric), metric.name.len() + metric.description.len())
            + part(PostingKey::Resource(owner.resource), weight::of_attributes(&resource.attributes));
        entries.push(Entry { index, owner, label_bytes });
    }
    Ok(entries)
}

/// Yields the index in the segment of each page that has points of a series, with the number of these points.
fn points_by_page(segment: &Segment, group: &Group, entry: u32) -> impl Iterator<Item = (usize, usize)> {
    let pages = &segment.pages()[group.pages.clone()];
    let rows = segment.rows_of(entry);
    pages_of_rows(pages, &rows).map(move |index| {
        let page = &pages[index];
        let points = rows.end.min(page.first_row + page.rows) - rows.start.max(page.first_row);
        (group.pages.start + index, points as usize)
    })
}

/// Returns the runs of each page of some groups.
fn runs_by_page(segment: &Segment, groups: &[(&Group, Vec<Entry>)]) -> BTreeMap<usize, Vec<Run>> {
    let mut pages = BTreeMap::<usize, Vec<Run>>::new();
    for (group, entries) in groups {
        for &Entry { index, owner, .. } in entries {
            cancellation_point();
            for (page, points) in points_by_page(segment, group, index) {
                let runs = pages.entry(page).or_default();
                match runs.last_mut().filter(|run| run.owner == owner) {
                    Some(run) => run.points += points,
                    None => runs.push(Run { owner, points }),
                }
            }
        }
    }
    pages
}

/// Reads a sample of the pages that have several runs, and measures their points.
fn measure_points(
    sources: &Sources<'_>,
    open: &OpenSegment,
    pages: &BTreeMap<usize, Vec<Run>>,
) -> Result<PointSizes, ScanError> {
    let segment = sources.read(open)?;
    let is_mixed = |runs: &[Run]| runs.len() > 1 && runs.iter().any(|run| run.points >= WEIGHED_ROWS_MIN);
    let mixed = pages.iter().filter(|(_, runs)| is_mixed(runs));
    let mixed = mixed.map(|(page, _)| (*page, segment.pages()[*page].bytes as f64));
    let mut sizes = PointSizes::default();
    for (page, _) in sample_by_size(mixed.collect(), WEIGHED_PAGES_MAX) {
        let info = &segment.pages()[page];
        let mut memory = sources.budget.reservation();
        memory.add((info.rows * DECODED_POINT_BYTES + info.bytes * DECODED_EXPANSION) as usize)?;
        sizes.measure(segment.page(page).map_err(in_segment(open))?, &pages[&page]);
    }
    Ok(sizes)
}

/// Divides `bytes` among the series of a segment. A series has its part of the pages and of the definitions, and an equal
/// part of the series index, which dominates if series are short.
pub(super) fn visit(
    sources: &Sources<'_>,
    open: &OpenSegment,
    bytes: f64,
    visit: UsageVisitor<'_>,
) -> Result<(), ScanError> {
    let segment = sources.read(open)?;
    let mut reader = segment.series_reader();
    let dictionary = reader.dictionary();
    let mut memory = sources.budget.reservation();
    let mut groups = Vec::new();
    for group in segment.groups_of(&sources.scope.tenant, sources.shards(open)) {
        memory.add(group.entries.len() * (size_of::<Entry>() + 2 * size_of::<Run>()))?;
        groups
            .push((group, read_entries(&mut reader, group).map_err(|error| read_error(Some(open), error))?));
    }

    // The bytes of each page for each estimated byte of its points.
    let pages = runs_by_page(&segment, &groups);
    let sizes = measure_points(sources, open, &pages)?;
    let point_bytes =
        |owner: Owner| sizes.of(owner, dictionary.metrics[owner.metric as usize].kind.is_scalar());
    let scale = |(page, runs): (&usize, &Vec<Run>)| {
        let estimate: f64 = runs.iter().map(|run| run.points as f64 * point_bytes(run.owner)).sum();
        (*page, segment.pages()[*page].bytes as f64 / estimate)
    };
    let scales = BTreeMap::from_iter(pages.iter().map(scale));

    // These series get the same part of the definitions as of the entries.
    let info = segment.info();
    let entries =
        || groups.iter().flat_map(|(group, entries)| entries.iter().map(move |entry| (*group, entry)));
    let all_entries = segment.dictionary_len() as f64;
    let page_bytes: u64 = open.shard_bytes().map(|(_, bytes)| bytes).sum();
    let index_bytes =
        info.bytes.saturating_sub(page_bytes + segment.definitions_bytes()) as f64 / all_entries;
    let definition_bytes = segment.definitions_bytes() as f64 * entries().count() as f64 / all_entries;
    let label_scale = definition_bytes / entries().map(|(_, entry)| entry.label_bytes).sum::<f64>().max(1.0);

    let deleted = sources.deleted(Some(open))?;
    let times = info.min_time_unix_nano..info.max_time_unix_nano.saturating_add(1);
    let mut by_resource = vec![0.0; dictionary.resources.len()];
    let mut by_metric = BTreeMap::<(u32, u32), f64>::new();
    let mut total = 0.0;
    for (group, &Entry { index, owner, label_bytes }) in entries() {
        cancellation_point();
        let points =
            points_by_page(&segment, group, index).map(|(page, points)| points as f64 * scales[&page]);
        let own = index_bytes + label_bytes * label_scale + points.sum::<f64>() * point_bytes(owner);
        total += own;
        if deleted.as_ref().is_none_or(|deleted| deleted.live_times(index, &times) != Some(Vec::new())) {
            by_resource[owner.resource as usize] += own;
            *by_metric.entry((owner.scope, owner.metric)).or_default() += own;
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
