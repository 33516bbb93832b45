//! Row sets that deduplicate by key. If rows with the same key differ, the one whose canonical bytes sort
//! last wins, regardless of insertion order.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use super::SeriesPoints;
use crate::column::FormatError;
use crate::column::canonical::{dedup_rows, point_supersedes, supersedes};
use crate::memtable::{Head, HeadFilter};
use crate::model::{Point, Series, SpanRow, weight};
use crate::page::{OpenPage, PointFilter, SlotRanges};

/// The metric points collected by a scan, with one unsorted list per selected series.
#[derive(Default)]
pub(super) struct PointSet {
    of_series: Vec<Vec<Point>>,
    /// Number of series with at least one point.
    count: usize,
    /// Estimated bytes added since the last call to `take_grown`.
    grown: usize,
}

/// Collects the metric points of a scan, page by page.
pub(super) trait Gather {
    /// Adds the matching points of a page. `placed` gives the row ranges of the selected series, if known.
    fn add_page(
        &mut self,
        page: &OpenPage<'_>,
        placed: Option<&SlotRanges>,
        choice: &PointFilter<'_>,
    ) -> Result<(), FormatError>;

    /// Adds the points of the first `slots`, which pair entries with slots, until about `points_max` are read. Returns the
    /// numbers of entries and of points.
    fn add_head(
        &mut self,
        head: &Head,
        slots: &[(u32, u32)],
        filter: &HeadFilter,
        points_max: usize,
    ) -> Result<(usize, usize), FormatError>;

    /// Returns whether two points of a series have the same time, but different start times or flags. Histogram buckets
    /// can decide which of them wins.
    fn has_conflicts(&mut self) -> bool {
        false
    }

    /// Returns the number of series with at least one point.
    fn series_count(&self) -> usize;

    /// Returns the growth in memory usage since the previous call, in bytes.
    fn take_grown(&mut self) -> usize;
}

impl Gather for PointSet {
    fn add_page(
        &mut self,
        page: &OpenPage<'_>,
        placed: Option<&SlotRanges>,
        filter: &PointFilter<'_>,
    ) -> Result<(), FormatError> {
        page.each_point(placed, filter, &mut |place, point| self.add(place, point))
    }

    fn add_head(
        &mut self,
        head: &Head,
        slots: &[(u32, u32)],
        filter: &HeadFilter,
        points_max: usize,
    ) -> Result<(usize, usize), FormatError> {
        let (ends, mut points) = head.read(slots.iter().map(|(entry, _)| *entry), filter, points_max)?;
        let mut start = 0;
        for ((_, slot), end) in slots.iter().zip(&ends) {
            (std::mem::replace(&mut start, *end)..*end).for_each(|row| self.add(*slot, points.take(row)));
        }
        Ok((ends.len(), points.len()))
    }

    fn has_conflicts(&mut self) -> bool {
        self.of_series.iter_mut().any(|points| {
            sort_by_time(points);
            points.windows(2).any(|pair| {
                let [a, b] = [&pair[0], &pair[1]].map(|point| (point.start_time_unix_nano, point.flags));
                pair[0].time_unix_nano == pair[1].time_unix_nano && a != b
            })
        })
    }

    fn series_count(&self) -> usize {
        self.count
    }

    fn take_grown(&mut self) -> usize {
        std::mem::take(&mut self.grown)
    }
}

impl PointSet {
    fn add(&mut self, place: u32, point: Point) {
        let place = place as usize;
        if self.of_series.len() <= place {
            self.of_series.resize_with(place + 1, Vec::new);
        }
        self.grown += weight::of_point(&point);
        let points = &mut self.of_series[place];
        self.count += usize::from(points.is_empty());
        points.push(point);
    }

    /// Returns each non-empty series in id order, with its points sorted and deduplicated by time.
    /// `series[i]` must be the series of the `i`th point list.
    pub(super) fn into_series(self, series: Vec<Arc<Series>>) -> impl Iterator<Item = SeriesPoints> {
        let found = series.into_iter().zip(self.of_series).filter(|(_, points)| !points.is_empty());
        let mut found: Vec<_> = found.collect();
        found.sort_unstable_by_key(|(series, _)| series.id);
        found.into_iter().map(|(series, points)| SeriesPoints { points: dedup_points(points), series })
    }
}

fn sort_by_time(points: &mut [Point]) {
    if !points.is_sorted_by_key(|point| point.time_unix_nano) {
        points.sort_by_key(|point| point.time_unix_nano);
    }
}

fn dedup_points(mut points: Vec<Point>) -> Vec<Point> {
    sort_by_time(&mut points);
    dedup_rows(&mut points, |point| point.time_unix_nano, point_supersedes);
    points
}

/// Deduplicated spans, grouped by trace id.
#[derive(Default)]
pub(super) struct SpanSet {
    traces: BTreeMap<[u8; 16], Trace>,
    /// Estimated memory usage.
    pub(super) bytes: usize,
    /// Whether a span was added more than once.
    pub(super) has_duplicates: bool,
}

#[derive(Default)]
struct Trace {
    spans: Vec<SpanRow>,
    /// The index in `spans` of each (span id, kind).
    indices: BTreeMap<(u64, u8), usize>,
    bytes: usize,
}

impl SpanSet {
    pub(super) fn add(&mut self, row: SpanRow) {
        let (trace, bytes) = (self.traces.entry(row.span.trace_id).or_default(), row.memory_bytes());
        match trace.indices.entry((u64::from_le_bytes(row.span.span_id), row.span.kind)) {
            Entry::Vacant(entry) => {
                entry.insert(trace.spans.len());
                trace.spans.push(row);
            }
            Entry::Occupied(entry) => {
                self.has_duplicates = true;
                let held = &mut trace.spans[*entry.get()];
                if !supersedes(&row, &*held) {
                    return;
                }
                *held = row;
            }
        }
        trace.bytes += bytes;
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, trace_id: &[u8; 16]) {
        self.bytes -= self.traces.remove(trace_id).map_or(0, |trace| trace.bytes);
    }

    /// Returns the traces sorted by id, with spans sorted by (start, span id, kind).
    pub(super) fn into_traces(self) -> Vec<Vec<SpanRow>> {
        let sorted = |Trace { mut spans, .. }| {
            spans.sort_by_key(|row| (row.span.start_time_unix_nano, row.span.span_id, row.span.kind));
            spans
        };
        self.traces.into_values().map(sorted).collect()
    }
}
