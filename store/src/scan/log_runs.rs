//! Scans logs for count queries. Yields groups of records with the same stream and severity (*runs*) instead
//! of full rows.

use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use super::dedup::DedupSet;
use super::overlaps::Overlaps;
use super::pin_source::{ScanChunk, Sources, with_prefetch};
use super::{LogFilter, ScanError};
use crate::column::{FormatError, Selection, retain_by_mask};
use crate::model::{LogRow, RequestId, Rows, Stream};
use crate::page::{LogKeys, LogKeysProjection, OpenPage, PageDictionary, Predicate, RowFilter, StreamFilter};

/// One or more log records, reduced to the fields that a count query needs.
pub enum LogRun<'a> {
    /// Timestamps of records with the same stream and severity. `severity_number` is 0 if not requested.
    Times { stream: &'a Arc<Stream>, severity_number: u8, unix_nanos: &'a [u64] },
    /// A count of log records in one stream whose exact timestamps do not affect the query. `unix_nano`
    /// stands in for all of them.
    Alike { stream: &'a Arc<Stream>, unix_nano: u64, rows: u64 },
    /// A full log record, returned if stream, time and severity are not enough to evaluate the query, for
    /// example if a line filter meets a non-string body.
    Row(LogRow),
}

/// Specifies which log record properties, besides the stream, a count query needs to distinguish.
#[derive(Clone, Copy)]
pub struct RunsBy<'a> {
    /// Whether to group log records by severity number. If set, records with a severity outside 1 to 24 are
    /// returned individually as [`LogRun::Row`].
    pub severity: bool,
    /// Matches the attribute keys that affect the query. Records in a page with such a key are returned as
    /// full rows instead of being grouped.
    pub unless_key: Option<&'a dyn Fn(&str) -> bool>,
    /// Returns true if the query cannot distinguish timestamps within the given range, for example because
    /// they fall in one step. The scan can then return just a count.
    pub are_alike: &'a dyn Fn(&RangeInclusive<u64>) -> bool,
}

/// OpenTelemetry's severity numbers (logs data model, "SeverityNumber").
const SEVERITIES: RangeInclusive<u8> = 1..=24;

/// Visits the matching log records of all memtables and segments, grouped into [`LogRun`]s, deduplicated and
/// in unspecified order.
pub(super) fn each_run(
    sources: &Sources<'_>,
    chunks: Vec<ScanChunk<'_>>,
    filter: &mut LogFilter<'_>,
    by: RunsBy<'_>,
    visit: &mut dyn FnMut(LogRun<'_>) -> ControlFlow<()>,
) -> Result<(), ScanError> {
    let overlaps = sources.overlaps();
    let mut seen = DedupSet::default();
    for chunk in with_prefetch(chunks) {
        if let Some(counts) = counts_of_page(sources, &overlaps, &chunk, filter, by) {
            sources.check()?;
            let (unix_nano, _) = chunk.times();
            let mut chosen = counts.into_iter().filter(|(stream, _)| (filter.streams)(stream));
            let counted =
                chosen.try_for_each(|(stream, rows)| visit(LogRun::Alike { stream, unix_nano, rows }));
            if counted.is_break() {
                break;
            }
            continue;
        }
        let (first, last) = chunk.times();
        let keys = LogKeysProjection {
            severity: by.severity,
            unless_key: by.unless_key,
            ids: overlaps.touch(first..=last),
        };
        let page = sources.open(&chunk)?;
        let mut chosen = RowFilter {
            streams: StreamFilter::Streams(&mut *filter.streams),
            line: filter.line,
            predicate: filter.predicate,
            ..sources.in_time()
        };
        let mut is_new = |time: u64, id: (RequestId, u32)| !overlaps.has(time) || seen.insert(id.0, id.1);
        let goes_on = match page.log_keys(&mut chosen, &keys).map_err(chunk.corrupt())? {
            Some(found) => {
                let found = dedup_keys(found, &mut is_new);
                visit_runs(&page, &found, by, filter, visit).map_err(chunk.corrupt())?
            }
            None => {
                let rows = page.select(&mut chosen).and_then(|rows| page.read(&rows, &filter.projection));
                let Rows::Logs(rows) = rows.map_err(chunk.corrupt())? else { continue };
                // Of pages in older formats all rows are there.
                let mut rows = rows.into_iter().filter(|row| {
                    let time = row.record.effective_time_unix_nano();
                    let is_chosen = sources.times().has(time) && (filter.streams)(&row.stream);
                    is_chosen && is_new(time, (row.request, row.ordinal))
                });
                rows.try_for_each(|row| visit(LogRun::Row(row)))
            }
        };
        if goes_on.is_break() {
            break;
        }
    }
    Ok(())
}

/// Returns a page's record count per stream from metadata alone; `None` if filtering, deduplication or
/// timestamps require reading the page.
fn counts_of_page<'p>(
    sources: &Sources<'_>,
    overlaps: &Overlaps,
    chunk: &'p ScanChunk<'_>,
    filter: &LogFilter<'_>,
    by: RunsBy<'_>,
) -> Option<Vec<(&'p Arc<Stream>, u64)>> {
    let ScanChunk::Page(page) = chunk else { return None };
    let times = &page.time_unix_nano;
    let is_by_stream = !by.severity
        && by.unless_key.is_none()
        && filter.line.is_none()
        && matches!(filter.predicate, Predicate::True);
    let all_count = is_by_stream
        && sources.times().have_all(times.clone())
        && !overlaps.touch(times.clone())
        && (by.are_alike)(times);
    // What cannot be read is an error when the page is opened.
    let segment = if all_count { sources.load_segment(page).ok()? } else { return None };
    let runs = segment.runs(page.index);
    let of_stream = |(stream, rows)| Some((segment.stream(stream)?, rows as u64));
    runs?.into_iter().map(of_stream).collect()
}

/// Removes duplicate records, for which `is_new` returns false.
fn dedup_keys(mut found: LogKeys, is_new: &mut dyn FnMut(u64, (RequestId, u32)) -> bool) -> LogKeys {
    if found.ids.is_empty() {
        return found;
    }
    let ids = std::mem::take(&mut found.ids);
    let kept: Vec<bool> = found.times.iter().zip(ids).map(|(time, id)| is_new(*time, id)).collect();
    if kept.contains(&false) {
        found.rows = found.rows.narrow(|row| kept[row]);
        retain_by_mask(&mut found.stream_indices, &kept);
        retain_by_mask(&mut found.times, &kept);
        retain_by_mask(&mut found.severities, &kept);
        retain_by_mask(&mut found.are_texts, &kept);
    }
    found
}

fn visit_runs(
    page: &OpenPage<'_>,
    found: &LogKeys,
    by: RunsBy<'_>,
    filter: &LogFilter<'_>,
    visit: &mut dyn FnMut(LogRun<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, FormatError> {
    let PageDictionary::Streams(streams) = page.dictionary else { return Ok(ControlFlow::Continue(())) };
    let severity = |row: usize| found.severities.get(row).copied().unwrap_or_default();
    // Severities that are none, and lines that are not texts, are looked at in the row.
    let needs_row = |row: usize| {
        by.severity && !SEVERITIES.contains(&severity(row)) || found.are_texts.get(row) == Some(&false)
    };
    let run_of = |row: usize| (found.stream_indices[row], severity(row), needs_row(row));
    let mut start = 0;
    let mut needs_rows = false;
    while start < found.stream_indices.len() {
        let run = run_of(start);
        let end = start + (start..found.stream_indices.len()).take_while(|row| run_of(*row) == run).count();
        let (name, severity_number, needs_row) = run;
        needs_rows |= needs_row;
        let unix_nanos = &found.times[start..end];
        let run = LogRun::Times { stream: &streams[name], severity_number, unix_nanos };
        if !needs_row && visit(run).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        start = end;
    }
    if !needs_rows {
        return Ok(ControlFlow::Continue(()));
    }
    let rows: Selection = found.rows.narrow(needs_row);
    let Rows::Logs(rows) = page.read(&rows, &filter.projection)? else {
        return Ok(ControlFlow::Continue(()));
    };
    Ok(rows.into_iter().try_for_each(|row| visit(LogRun::Row(row))))
}
