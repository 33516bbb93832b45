//! Reads a slice: the rows of one shard and window that have the least keys from a cursor on, up to a size.
//!
//! | rows | key | what a scan skips |
//! |---|---|---|
//! | log records | time, request, ordinal | pages, by their times |
//! | spans | trace id | pages, by their trace ids |
//! | points | metric, service, series | the pages of other series |

use std::ops::{ControlFlow, Range, RangeInclusive};

use oteld_columnar::model::remote_write::FLAG_HA_REPLICA;
use oteld_columnar::model::{LogRow, MetricRow, Rows, Series, Signal, service_name, weight};
use oteld_columnar::scan::{
    Deduplication, Flow, MemoryReservation, Order, PointProjection, Predicate, Projection, ScanError,
    ScanRequest, SeriesSamples, select_ha_replicas,
};
use oteld_logql::selection::RecordSelection;
use oteld_promql::selection::SeriesSelection;
use oteld_query_foundation::{LeafContext, QueryError};
use oteld_traceql::selection::SpanSelection;
use xxhash_rust::xxh3::xxh3_64;

use super::Cursor;
use crate::selection::Selection;

/// The width of the first slice of metrics, in series.
const FIRST_SERIES: u128 = 256;

pub(super) struct Slice {
    /// Sorted by key. Their memory stays charged.
    pub rows: Rows,
    pub bytes: usize,
    /// All rows up to this key have been read.
    pub last_key: u128,
    /// See [`Cursor::width`].
    pub next_width: u128,
}

/// Reads the rows from `cursor` on whose event time is in `times`.
pub(super) fn read(
    context: &LeafContext<'_>,
    selection: &Selection,
    times: &Range<u64>,
    cursor: Cursor,
    bytes_max: usize,
) -> Result<Slice, QueryError> {
    match selection {
        Selection::Records(records) => read_records(context, records, times, cursor, bytes_max),
        Selection::Spans(spans) => read_spans(context, spans, times, cursor, bytes_max),
        Selection::Series(series) => read_points(context, series, times, cursor, bytes_max),
    }
}

fn read_records(
    context: &LeafContext<'_>,
    records: &RecordSelection,
    times: &Range<u64>,
    cursor: Cursor,
    bytes_max: usize,
) -> Result<Slice, QueryError> {
    let time_of = |key: u128| (key >> 64) as u64;
    let key_of = |row: &LogRow| {
        let request = xxh3_64(&row.id().0.to_le_bytes()) << 32;
        u128::from(row.record.effective_time_unix_nano()) << 64 | u128::from(request | u64::from(row.ordinal))
    };
    let mut least = LeastRows::new(context, cursor.key..=u128::MAX, bytes_max);
    let scope = context.scope(&(times.start.max(time_of(cursor.key)).min(times.end)..times.end));
    let request =
        ScanRequest { order: Order::OldestFirst, ..ScanRequest::new(Signal::Logs, &scope, &Predicate::True) };
    records.scan(context, request, &mut |mut batch| {
        let last_time = time_of(*least.keys.end());
        batch.retain(&Vec::from_iter(batch.times()?.iter().map(|time| *time <= last_time)));
        for row in batch.logs(&Projection::ALL)? {
            least.add(key_of(&row), row.memory_bytes(), row)?;
        }
        Ok(Flow::Cutoff(time_of(*least.keys.end())))
    })?;
    Ok(least.finish(Rows::Logs)?)
}

fn read_spans(
    context: &LeafContext<'_>,
    spans: &SpanSelection,
    times: &Range<u64>,
    cursor: Cursor,
    bytes_max: usize,
) -> Result<Slice, QueryError> {
    let keys = cursor.key..=cursor.key.saturating_add(cursor.width.wrapping_sub(1));
    let mut least = LeastRows::new(context, keys.clone(), bytes_max);
    let within = Predicate::TraceIdRange(keys);
    spans.scan(context, &context.scope(times), Deduplication::Rows, within, &mut |mut batch| {
        batch.retain_traces(|id| least.keys.contains(&u128::from_be_bytes(id)))?;
        // A span that overlaps several windows belongs to its first.
        batch.retain(&Vec::from_iter(batch.times()?.iter().map(|start| times.contains(start))));
        for row in batch.spans(&Projection::ALL)? {
            least.add(u128::from_be_bytes(row.span.trace_id), row.memory_bytes(), row)?;
        }
        Ok(Flow::Continue)
    })?;
    let slice = least.finish(Rows::Traces)?;
    let width = (slice.last_key - cursor.key).saturating_add(1);
    Ok(Slice { next_width: scaled_width(width, slice.bytes, bytes_max), ..slice })
}

fn read_points(
    context: &LeafContext<'_>,
    selection: &SeriesSelection,
    times: &Range<u64>,
    cursor: Cursor,
    bytes_max: usize,
) -> Result<Slice, QueryError> {
    let LeafContext { scan, budget, .. } = context;
    let scope = &context.scope(times);

    // The keys of series are not uniform, so list them to find the end of the slice.
    let mut keys = Vec::new();
    let mut memory = budget.reservation();
    let mut charged = Ok(());
    let mut list = |series: &Series| {
        let key = series_key(series);
        if key >= cursor.key && charged.is_ok() {
            charged = memory.add(2 * size_of::<u128>());
            keys.push(key);
        }
        false
    };
    scan.series(scope, budget, &mut selection.selector(&mut list))?;
    charged?;
    keys.sort_unstable();
    keys.dedup();
    let width = if cursor.width == 0 { FIRST_SERIES } else { cursor.width };
    let following = usize::try_from(width).ok().and_then(|index| keys.get(index));
    let range = cursor.key..=following.map_or(u128::MAX, |key| key - 1);

    let mut least = LeastRows::new(context, range.clone(), bytes_max);
    let mut add = |found: SeriesSamples<'_>| {
        let key = series_key(found.series);
        if !least.keys.contains(&key) {
            return Ok(());
        }
        let preferred = select_ha_replicas(&found, false, budget)?;
        let mut bytes = weight::of_series(found.series);
        preferred.as_ref().map_or(found, |copy| copy.samples()).points().try_for_each(|mut point| {
            if point.flags & FLAG_HA_REPLICA != 0 {
                point.flags &= 1;
            }
            let row = MetricRow { series: found.series.clone(), point };
            least.add(key, std::mem::take(&mut bytes) + row.memory_bytes(), row)
        })
    };
    let mut added = Ok(());
    // OTLP cannot represent the auxiliary series of remote write, which have no name.
    let mut select =
        selection.selector(|series| !series.metric.name.is_empty() && range.contains(&series_key(series)));
    scan.samples(scope, budget, PointProjection::All, &mut select, &mut |found| {
        added = add(found);
        if added.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    added?;
    let slice = least.finish(Rows::Metrics)?;
    let count = keys.partition_point(|key| *key <= slice.last_key);
    Ok(Slice { next_width: scaled_width(count as u128, slice.bytes, bytes_max), ..slice })
}

/// Keeps the series of one metric and service together, as segments do.
fn series_key(series: &Series) -> u128 {
    let [metric, service] = [&*series.metric.name, service_name(&series.resource)]
        .map(|name| u128::from(xxh3_64(name.as_bytes()) as u32));
    metric << 96 | service << 64 | u128::from(series.id.0 as u64)
}

/// Returns the width that would nearly fill `bytes_max`, given that `width` took `bytes`; 0 if there is no estimate.
fn scaled_width(width: u128, bytes: usize, bytes_max: usize) -> u128 {
    if bytes == 0 { 0 } else { ((width as f64 * 0.9 * bytes_max as f64 / bytes as f64) as u128).max(1) }
}

/// Keeps the rows with the least keys. It lowers the end of its range to make room, and keeps all rows of a key or none.
struct LeastRows<'a, R> {
    keys: RangeInclusive<u128>,
    /// The key and the memory of each row.
    rows: Vec<(u128, usize, R)>,
    memory: MemoryReservation<'a>,
    bytes_max: usize,
    /// The size at which rows are next dropped.
    trim_at_bytes: usize,
}

impl<'a, R> LeastRows<'a, R> {
    fn new(context: &LeafContext<'a>, keys: RangeInclusive<u128>, bytes_max: usize) -> Self {
        let memory = context.budget.reservation();
        LeastRows { keys, rows: Vec::new(), memory, bytes_max, trim_at_bytes: bytes_max }
    }

    fn add(&mut self, key: u128, bytes: usize, row: R) -> Result<(), ScanError> {
        if self.keys.contains(&key) {
            self.memory.add(bytes)?;
            self.rows.push((key, bytes, row));
        }
        if self.memory.bytes() > self.trim_at_bytes { self.trim() } else { Ok(()) }
    }

    fn trim(&mut self) -> Result<(), ScanError> {
        self.rows.sort_by_cached_key(|(key, ..)| *key);
        let mut kept_bytes = 0;
        let mut kept_rows = 0;
        for equal in self.rows.chunk_by(|a, b| a.0 == b.0) {
            let bytes: usize = equal.iter().map(|(_, bytes, _)| bytes).sum();
            if kept_rows > 0 && kept_bytes + bytes > self.bytes_max {
                self.keys = *self.keys.start()..=equal[0].0 - 1;
                break;
            }
            kept_bytes += bytes;
            kept_rows += equal.len();
        }
        self.rows.truncate(kept_rows);
        self.trim_at_bytes = kept_bytes.max(self.bytes_max) / 2 * 3;
        self.memory.resize(kept_bytes)
    }

    fn finish(mut self, wrap: impl FnOnce(Vec<R>) -> Rows) -> Result<Slice, ScanError> {
        self.trim()?;
        let bytes = self.memory.bytes();
        self.memory.keep();
        let rows = wrap(self.rows.into_iter().map(|(.., row)| row).collect());
        Ok(Slice { rows, bytes, last_key: *self.keys.end(), next_width: 0 })
    }
}
