//! Divides consecutive traces into pages of similar ones, so that a scan for errors or for one service can prune pages
//! (`docs/design/storage.md`).

use std::mem;
use std::ops::Range;
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::index::service_hash;
use oteld_columnar::page::RecordRef;
use oteld_env::bound;

use crate::segment::{PAGE_BYTES_MAX, PAGE_ROWS_MAX, RowKey};

/// The size of a block. A merge that writes or reads one holds all of its rows in memory.
const BLOCK_PAGES: usize = 16;
const BLOCK_BYTES: usize = 8 * PAGE_BYTES_MAX;

/// The traces with errors share no page with others if they fill at least this fraction of one.
const ERROR_PAGE_DIVISOR: usize = 16;

/// The number of a trace's services that decide its position.
const RANKED_SERVICES: usize = 4;

/// Spans in key order.
#[derive(Debug, Default)]
pub(super) struct TraceBlock {
    rows: Vec<(RowKey, RecordRef)>,
    weight: usize,
}

struct Trace {
    rows: Range<usize>,
    weight: usize,
    has_error: bool,
    /// The positions of its distinct services in a list of the block.
    services: Range<usize>,
}

impl TraceBlock {
    /// Returns whether the block must end before a span. It ends within a trace only if that doubles its size.
    pub(super) fn ends_before(&self, key: &RowKey) -> bool {
        let factor = if self.rows.last().is_some_and(|(last, _)| last.id == key.id) { 2 } else { 1 };
        self.rows.len() >= factor * BLOCK_PAGES * page_rows_max() || self.weight >= factor * BLOCK_BYTES
    }

    pub(super) fn push(&mut self, key: RowKey, record: RecordRef) {
        self.weight += record.weight();
        self.rows.push((key, record));
    }

    /// Empties the block, and yields the spans of each page in key order. A trace that exceeds a page is yielded alone.
    pub(super) fn take_pages(&mut self) -> impl Iterator<Item = Vec<(RowKey, RecordRef)>> + use<> {
        let rows = mem::take(self).rows;
        pack(clustered_traces(&rows), rows.len()).into_iter().map(move |mut traces| {
            traces.sort_unstable_by_key(|rows| rows.start);
            traces.into_iter().flat_map(|trace| &rows[trace]).cloned().collect()
        })
    }
}

fn page_rows_max() -> usize {
    bound("page rows", PAGE_ROWS_MAX)
}

/// Returns the traces with errors, and then the others. Each kind is ordered by the traces' rarest services, whose queries
/// gain the most.
fn clustered_traces(rows: &[(RowKey, RecordRef)]) -> Vec<Trace> {
    let mut service_of_stream = HashMap::default();
    let mut trace_counts = HashMap::<u16, usize>::default();
    let mut services = Vec::new();
    let mut of_trace = Vec::new();
    let mut traces = Vec::new();
    let mut end = 0;
    for spans in rows.chunk_by(|(a, _), (b, _)| a.id == b.id) {
        let spans = spans.iter().map(|(_, span)| span);
        of_trace.extend(spans.clone().map(|span| {
            *service_of_stream
                .entry(Arc::as_ptr(span.stream()))
                .or_insert_with(|| service_hash(span.stream()))
        }));
        of_trace.sort_unstable();
        of_trace.dedup();
        of_trace.iter().for_each(|service| *trace_counts.entry(*service).or_default() += 1);
        end += spans.len();
        traces.push(Trace {
            rows: end - spans.len()..end,
            weight: spans.clone().map(RecordRef::weight).sum(),
            has_error: spans.clone().any(RecordRef::has_error),
            services: services.len()..services.len() + of_trace.len(),
        });
        services.append(&mut of_trace);
    }
    traces.sort_by_cached_key(|trace| {
        let services = &mut services[trace.services.clone()];
        let rank = |service: &u16| (trace_counts[service], *service);
        services.sort_unstable_by_key(rank);
        let rarest: [_; RANKED_SERVICES] = std::array::from_fn(|index| services.get(index).map(rank));
        (!trace.has_error, rarest)
    });
    traces
}

/// Fills pages with consecutive traces, which have `row_count` rows in total. Returns the rows of each page's traces.
fn pack(traces: Vec<Trace>, row_count: usize) -> Vec<Vec<Range<usize>>> {
    let rows_max = page_rows_max();
    let mut pages: Vec<Vec<Range<usize>>> = Vec::new();
    let mut rows = 0;
    let mut weight = 0;
    let mut follows_error = false;
    for trace in traces {
        let ends_errors = mem::replace(&mut follows_error, trace.has_error) && !trace.has_error;
        let is_cut = ends_errors && row_count > rows_max && rows >= rows_max / ERROR_PAGE_DIVISOR;
        rows += trace.rows.len();
        weight += trace.weight;
        match pages.last_mut() {
            Some(page) if !is_cut && rows <= rows_max && weight <= PAGE_BYTES_MAX => page.push(trace.rows),
            _ => {
                (rows, weight) = (trace.rows.len(), trace.weight);
                pages.push(vec![trace.rows]);
            }
        }
    }
    pages
}
