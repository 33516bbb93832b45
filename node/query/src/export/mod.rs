//! Reads the selected rows of a tenant in pages of bounded size (`docs/design/object-storage.md`).
//!
//! Rows are ordered by shard, by window and by a key that follows the order of segments. A [`Cursor`] is a position in that
//! order, so it stays valid on any replica, and across flushes, compactions and shard moves.

mod cursor;
mod slice;
#[cfg(test)]
mod tests;

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::tombstone::intersection;
use oteld_columnar::model::{RequestId, Rows, Signal, Window};
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, Limits, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use crate::selection::Selection;
pub use cursor::Cursor;

/// A page ends after so many slices or scanned rows, even if it is empty, so that a selective export does not time out.
const SLICES_MAX: usize = 24;
const SCANNED_ROWS_MAX: u64 = 4 << 20;

/// A request for one page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExportRequest {
    pub signal: Signal,
    /// A series selector, a log query or a span filter.
    pub query: String,
    /// The event times. That of a span is its start.
    pub time_unix_nano: Range<u64>,
    pub cursor: Cursor,
    /// The limit of the decoded rows' memory. One trace, or one series in one window, may exceed it.
    pub bytes_max: usize,
}

impl ExportRequest {
    /// Returns the query that selects all rows of a signal.
    pub fn query_for_all(signal: Signal) -> &'static str {
        match signal {
            Signal::Metrics => r#"{__name__=~".+"}"#,
            Signal::Logs => r#"{service_name=~".+"}"#,
            Signal::Traces => "{}",
        }
    }

    fn selection(&self, limits: &Limits) -> Result<Selection, QueryError> {
        Selection::parse(self.signal, &self.query, &limits.promoted_attributes, limits)?.checked()
    }
}

/// Some rows of the cursor's shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// A [`Batch`] of one part; empty if there are no rows.
    batch: Bytes,
    /// The memory of the decoded rows.
    rows_bytes: usize,
    /// `None` after the last page.
    pub next: Option<Cursor>,
    /// The number of all shards, and of those before the request's cursor.
    pub shards: usize,
    pub finished_shards: usize,
}

impl Page {
    /// Decodes the rows, which are sorted by window and key, and charges them to `budget`.
    ///
    /// # Errors
    /// If `budget` lacks the memory, or the page is corrupt.
    pub fn rows(&self, signal: Signal, budget: &ScanBudget) -> Result<Rows, QueryError> {
        if self.batch.is_empty() {
            return Ok(Rows::new(signal));
        }
        budget.reserve(self.rows_bytes)?;
        let rows = Batch::parse(self.batch.clone()).and_then(|batch| batch.decode(0));
        rows.map_err(|error| {
            QueryError::new(QueryErrorKind::Internal, format!("cannot decode exported rows: {error}"))
        })
    }
}

impl Merge for Page {
    fn merge(&mut self, other: Self) {
        if !other.batch.is_empty() {
            self.batch = other.batch;
            self.rows_bytes = other.rows_bytes;
        }
        self.next = self.next.into_iter().chain(other.next).min();
        self.shards += other.shards;
        self.finished_shards += other.finished_shards;
    }
}

pub(crate) fn leaf(context: &LeafContext<'_>, request: &ExportRequest) -> Result<Page, QueryError> {
    let selection = request.selection(context.limits)?;
    let shard = request.cursor.shard;
    let next_shard = context.shards.iter().find(|other| **other > shard);
    let mut page = Page {
        next: next_shard.map(|next| Cursor::start_of(*next)),
        shards: context.shards.len(),
        finished_shards: context.shards.range(..shard).count(),
        ..Page::default()
    };
    if !context.shards.contains(&shard) {
        return Ok(page);
    }

    let context = &LeafContext { shards: Arc::new([shard].into()), ..context.clone() };
    let windows = stored_windows(context, request)?;
    let mut rows = Rows::new(request.signal);
    let mut cursor = request.cursor;
    for slices in 0.. {
        let later = windows.iter().filter(|of| *of.end() >= cursor.window);
        let Some(window) = later.map(|of| cursor.window.max(*of.start())).min() else { break };
        if window > cursor.window {
            cursor = cursor.at_window(window);
        }
        let is_full = page.rows_bytes > request.bytes_max / 2;
        if is_full || slices == SLICES_MAX || slices > 0 && context.budget.rows() > SCANNED_ROWS_MAX {
            page.next = Some(cursor);
            break;
        }
        let times =
            intersection(&request.time_unix_nano, &(window.start_unix_nano()..window.end_unix_nano()));
        let slice = slice::read(context, &selection, &times, cursor, request.bytes_max - page.rows_bytes)?;
        cursor = cursor.after(slice.last_key, slice.next_width);
        page.rows_bytes += slice.bytes;
        rows.append(slice.rows);
    }
    if !rows.is_empty() {
        // The encoder holds a second copy.
        context.budget.reserve(page.rows_bytes)?;
        let tenant = context.tenant.clone();
        let part = PartRows { request: RequestId(0), digest: 0, tenant, shard, epoch: 0, rows };
        page.batch = Batch::encode(request.signal, vec![part]).bytes().clone();
    }
    Ok(page)
}

/// Returns the ranges of windows in which the segments and memtables may have rows from the cursor on.
fn stored_windows(
    context: &LeafContext<'_>,
    request: &ExportRequest,
) -> Result<Vec<RangeInclusive<Window>>, QueryError> {
    let rest = intersection(&request.time_unix_nano, &(request.cursor.window.start_unix_nano()..u64::MAX));
    let mut windows = Vec::new();
    if !rest.is_empty() {
        context.scan.each_source(
            request.signal,
            &context.scope(&rest),
            context.budget,
            &mut |source, _| {
                let times =
                    intersection(&rest, &(source.first_unix_nano..source.last_unix_nano.saturating_add(1)));
                windows
                    .extend((!times.is_empty()).then(|| Window::of(times.start)..=Window::of(times.end - 1)));
                Ok(())
            },
        )?;
    }
    Ok(windows)
}
