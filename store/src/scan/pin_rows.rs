//! Row sets that deduplicate by key. If rows with the same key differ, the one whose canonical bytes sort
//! last wins, regardless of insertion order.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128;

use super::times::Times;
use super::{Order, SeriesPoints};
use crate::column::FormatError;
use crate::column::canonical::value_bytes;
use crate::model::{LogRow, MetricRow, Point, RequestId, Rows, Series, SpanRow, weight};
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
        found
            .into_iter()
            .map(|(series, points)| SeriesPoints { points: dedup_points(&series, points), series })
    }
}

fn dedup_points(series: &Arc<Series>, mut points: Vec<Point>) -> Vec<Point> {
    if !points.is_sorted_by_key(|point| point.time_unix_nano) {
        points.sort_by_key(|point| point.time_unix_nano);
    }
    points.dedup_by(|later, kept| {
        let is_same = later.time_unix_nano == kept.time_unix_nano;
        if is_same && replaces(series, kept, later) {
            std::mem::swap(later, kept);
        }
        is_same
    });
    points
}

/// Resolves a conflict between two points with the same timestamp: returns true if `new` wins over `held`.
pub(super) fn replaces(series: &Arc<Series>, held: &Point, new: &Point) -> bool {
    let value = |point: &Point| value_bytes(&MetricRow { series: series.clone(), point: point.clone() });
    let (held, new) = (value(held), value(new));
    new > held || new != held && oteld_env::mutant("equal-keys-by-arrival")
}

/// Maps a timestamp to a sort key for `order`. Rows with smaller keys are returned first.
pub(super) fn rank(order: Order, time_unix_nano: u64) -> u64 {
    match order {
        Order::OldestFirst | Order::Any => time_unix_nano,
        Order::NewestFirst => !time_unix_nano,
    }
}

/// A priority queue that deduplicates log rows and yields them in scan order.
pub(super) struct LogSet {
    order: Order,
    rows: BTreeMap<(u64, RequestId, u32), LogRow>,
    /// Buffer of the next rows to return, which all have the same timestamp. The next row is last.
    taken: Vec<LogRow>,
}

impl LogSet {
    pub(super) fn new(order: Order) -> Self {
        LogSet { order, rows: BTreeMap::new(), taken: Vec::new() }
    }

    pub(super) fn add(&mut self, row: LogRow) {
        let rank = rank(self.order, row.record.effective_time_unix_nano());
        let key = match oteld_env::mutant("equal-logs-merged") {
            true => (rank, RequestId(xxh3_128(&value_bytes(&row))), 0),
            false => (rank, row.request, row.ordinal),
        };
        keep_greatest(self.rows.entry(key), row, |row| value_bytes(row));
    }

    /// Pops the next log row if its time sort key ([`rank`]) is below `limit`. The caller must not add
    /// further rows with a timestamp that was already popped.
    pub(super) fn pop_below(&mut self, limit: Option<u64>) -> Option<LogRow> {
        if self.taken.is_empty() {
            let ((rank, ..), _) = self.rows.first_key_value()?;
            let rank = *rank;
            if limit.is_some_and(|limit| rank >= limit) {
                return None;
            }
            while let Some(first) = self.rows.first_entry()
                && first.key().0 == rank
            {
                self.taken.push(first.remove());
            }
            self.taken
                .sort_unstable_by_key(|row| (row.record.observed_time_unix_nano, row.request, row.ordinal));
            if self.order == Order::OldestFirst {
                self.taken.reverse();
            }
        }
        self.taken.pop()
    }
}

/// Spans of one trace by (span id, kind).
type SpansOfTrace = BTreeMap<([u8; 8], u8), SpanRow>;

/// Deduplicated spans, grouped by trace id.
#[derive(Default)]
pub(super) struct SpanSet {
    traces: BTreeMap<[u8; 16], SpansOfTrace>,
    /// Ids of the traces that contain conflicting versions of a span.
    unsure: BTreeSet<[u8; 16]>,
}

impl SpanSet {
    /// Adds the spans that are within `times` and match `take`. Returns their estimated size in bytes.
    pub(super) fn add_all(&mut self, rows: Rows, take: impl Fn(&SpanRow) -> bool, times: &Times) -> usize {
        let Rows::Traces(rows) = rows else { return 0 };
        let mut bytes = 0;
        for row in rows {
            if times.has_span(&row.span) && take(&row) {
                bytes += weight::of_span(&row.span);
                let trace_id = row.span.trace_id;
                let trace = self.traces.entry(trace_id).or_default();
                let entry = trace.entry((row.span.span_id, row.span.kind));
                if !keep_greatest(entry, row, |row| value_bytes(row)) {
                    self.unsure.insert(trace_id);
                }
            }
        }
        bytes
    }

    pub(super) fn unsure(&self) -> BTreeSet<[u8; 16]> {
        self.unsure.clone()
    }

    /// Replaces all spans of a trace with `spans`, which must share one trace id.
    pub(super) fn replace(&mut self, spans: Vec<SpanRow>) {
        let Some(trace_id) = spans.first().map(|row| row.span.trace_id) else { return };
        let spans = spans.into_iter().map(|row| ((row.span.span_id, row.span.kind), row));
        self.traces.insert(trace_id, spans.collect());
    }

    /// Returns the traces sorted by (latest span start, trace id) in `order`, with spans sorted by (start,
    /// span id, kind).
    pub(super) fn into_traces(self, order: Order) -> Vec<Vec<SpanRow>> {
        let mut traces: Vec<Vec<SpanRow>> =
            self.traces.into_values().map(|spans| spans.into_values().collect()).collect();
        for spans in &mut traces {
            spans.sort_by_key(|row| (row.span.start_time_unix_nano, row.span.span_id, row.span.kind));
        }
        traces
            .sort_by_key(|spans| spans.last().map(|row| (row.span.start_time_unix_nano, row.span.trace_id)));
        if order == Order::NewestFirst {
            traces.reverse();
        }
        traces
    }
}

/// Inserts `row` unless the entry has a greater or equal value. Returns false if the two values differed.
fn keep_greatest<K: Ord, R>(entry: Entry<'_, K, R>, row: R, value: impl Fn(&R) -> Vec<u8>) -> bool {
    match entry {
        Entry::Vacant(entry) => {
            entry.insert(row);
            true
        }
        Entry::Occupied(mut entry) => {
            let (kept, new) = (value(entry.get()), value(&row));
            if new > kept || new != kept && oteld_env::mutant("equal-keys-by-arrival") {
                entry.insert(row);
            }
            new == kept
        }
    }
}
