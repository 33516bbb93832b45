//! Sorts, merges and deduplicates log records and spans.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

use oteld_columnar::column::canonical::{dedup_rows, supersedes};
use oteld_columnar::page::RecordRef;

use super::merge::{Input, PageSlice, segment_read_error};
use crate::error::StoreError;
use crate::segment::open::LoadedSegment;
use crate::segment::{RowKey, SegmentError, SegmentFile, SegmentRow};

/// The form in which a merge holds rows: in columns if they are written, and materialized if they are hashed.
pub(super) trait MergeRow: Sized {
    /// Reads the rows of a slice that are not deleted and whose event time is at least `floor_unix_nano`, with their keys.
    fn read_page(
        segment: &LoadedSegment<'_>,
        slice: &PageSlice,
        floor_unix_nano: u64,
    ) -> Result<Vec<(RowKey, Self)>, SegmentError>;

    /// Returns whether this row wins against `held`, which has the same key.
    fn supersedes(&self, held: &Self) -> bool;
}

impl MergeRow for SegmentRow {
    fn read_page(
        segment: &LoadedSegment<'_>,
        slice: &PageSlice,
        floor_unix_nano: u64,
    ) -> Result<Vec<(RowKey, Self)>, SegmentError> {
        let is_live = segment.deleted.as_ref().and_then(|deleted| deleted.live_records(slice.page));
        let rows = SegmentRow::all(segment.page(slice.page)?).into_iter().enumerate();
        let rows = rows.filter(|(index, _)| slice.rows.contains(index));
        let rows = rows.filter(|(index, _)| is_live.as_ref().is_none_or(|is_live| is_live(*index)));
        let rows = rows.map(|(_, row)| (RowKey::of(&row), row));
        Ok(rows.filter(|(key, _)| key.time_unix_nano >= floor_unix_nano).collect())
    }

    fn supersedes(&self, held: &Self) -> bool {
        supersedes(self, held)
    }
}

impl MergeRow for RecordRef {
    fn read_page(
        segment: &LoadedSegment<'_>,
        slice: &PageSlice,
        floor_unix_nano: u64,
    ) -> Result<Vec<(RowKey, Self)>, SegmentError> {
        let deleted = segment.deleted.as_deref();
        segment.open.check_loss(segment.records(slice.page, &slice.rows, floor_unix_nano, deleted))
    }

    fn supersedes(&self, held: &Self) -> bool {
        // Catch-ups and restores create identical rows in bulk.
        if self.is_identical(held) {
            return false;
        }
        let [new, held] = [self, held].map(|record| SegmentRow::all(record.materialize()));
        supersedes(&new[0], &held[0])
    }
}

/// Sorts `rows` by key, and keeps one row per key.
pub(super) fn sort_and_deduplicate(rows: &mut Vec<(RowKey, RecordRef)>) {
    rows.sort_by_key(|(key, _)| *key);
    dedup_rows(rows, |a, b| a.0 == b.0, |new, held| new.1.supersedes(&held.1));
}

/// Divides pages of one group into sequences whose rows are in key order. Only clustered traces need more than one.
fn sorted_runs(segment: &SegmentFile, pages: Range<usize>) -> Vec<Vec<usize>> {
    let ids = |page: usize| &segment.pages()[page].ids;
    let mut runs: Vec<Vec<usize>> = Vec::new();
    for page in pages {
        match runs.iter_mut().find(|run| ids(run[run.len() - 1]).end() <= ids(page).start()) {
            Some(run) => run.push(page),
            None => runs.push(vec![page]),
        }
    }
    runs
}

/// A merge input: a [sorted run](sorted_runs) of pages, of which one slice is loaded at a time.
struct Source<'a, R> {
    input: &'a Input<'a>,
    slices: std::vec::IntoIter<PageSlice>,
    floor_unix_nano: u64,
    rows: std::vec::IntoIter<(RowKey, R)>,
}

impl<R: MergeRow> Source<'_, R> {
    /// Returns the key of the next row, loading a page if needed; `None` at the end.
    #[inline]
    fn peek(&mut self) -> Result<Option<RowKey>, StoreError> {
        while self.rows.as_slice().is_empty() {
            let Some(slice) = self.slices.next() else { return Ok(None) };
            let rows = R::read_page(&self.input.load()?, &slice, self.floor_unix_nano);
            self.rows = rows.map_err(|error| segment_read_error(self.input.open, &error))?.into_iter();
        }
        Ok(Some(self.rows.as_slice()[0].0))
    }
}

/// Visits the union of the given pages of each segment in key order, with one row per key and none before
/// `floor_unix_nano`.
pub(super) fn merge<'a, R: MergeRow>(
    inputs: impl Iterator<Item = (&'a Input<'a>, Range<usize>)>,
    floor_unix_nano: u64,
    mut visit: impl FnMut(RowKey, R) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut sources = Vec::new();
    for (input, pages) in inputs {
        for run in sorted_runs(input, pages) {
            let slices = input.slices(run).into_iter();
            sources.push(Source::<R> { input, slices, floor_unix_nano, rows: Vec::new().into_iter() });
        }
    }
    let mut next_keys = BinaryHeap::new();
    for (index, source) in sources.iter_mut().enumerate() {
        next_keys.extend(source.peek()?.map(|key| Reverse((key, index))));
    }
    let mut held: Option<(RowKey, R)> = None;
    while let Some(mut least) = next_keys.peek_mut() {
        let source = &mut sources[least.0.1];
        let (key, row) = source.rows.next().expect("its key was peeked");
        match source.peek()? {
            Some(next) => least.0.0 = next,
            None => drop(PeekMut::pop(least)),
        }
        match &mut held {
            Some((held_key, held)) if *held_key == key => {
                if row.supersedes(held) {
                    *held = row;
                }
            }
            held => held.replace((key, row)).map_or(Ok(()), |(key, row)| visit(key, row))?,
        }
    }
    held.map_or(Ok(()), |(key, row)| visit(key, row))
}
