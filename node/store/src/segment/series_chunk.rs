//! Points grouped by series: the unit in which memtables and segments feed a merge.

use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::column::retain_by_mask;
use oteld_columnar::model::MetricRow;
use oteld_columnar::page::PointColumns;
use oteld_columnar::series::{Dictionary, DictionaryBuilder, Remapping, SeriesColumns};
use oteld_env::DiskFile;

use super::deleted::DeletionVector;
use super::series_index::SeriesReader;
use super::{Segment, SegmentError};

/// Runs of points, each of one series. A series can have several runs.
#[derive(Debug, Default)]
pub(crate) struct SeriesChunk {
    /// The series of each run.
    pub series: SeriesColumns,
    /// Where each run ends in `points`.
    pub ends: Vec<usize>,
    pub points: PointColumns,
    /// The dictionary of `series`, if that is not the one of their memtable or segment.
    pub own_dictionary: Option<Box<DictionaryBuilder>>,
}

impl SeriesChunk {
    pub(crate) fn rows(&self, run: usize) -> Range<usize> {
        run.checked_sub(1).map_or(0, |previous| self.ends[previous])..self.ends[run]
    }

    /// Returns the points at `rows`, which may extend past the end, with a copy of what they use of `dictionary`.
    pub(crate) fn detach(mut self, dictionary: &Dictionary, rows: &Range<usize>) -> Self {
        let mut detached = SeriesChunk::default();
        let mut builder = Box::<DictionaryBuilder>::default();
        let mut remapping = Remapping::default();
        for run in 0..self.ends.len() {
            let all = self.rows(run);
            let kept = all.start.max(rows.start)..all.end.min(rows.end);
            if !kept.is_empty() {
                detached.series.push(builder.import(dictionary, &mut remapping, self.series.get(run)));
                detached.points.append(&mut self.points, kept);
                detached.ends.push(detached.points.len());
            }
        }
        SeriesChunk { own_dictionary: Some(builder), ..detached }
    }

    /// Moves the points out as rows.
    pub(crate) fn take_rows(&mut self, dictionary: &Dictionary) -> Vec<MetricRow> {
        let mut rows = Vec::with_capacity(self.points.len());
        for run in 0..self.ends.len() {
            let series = Arc::new(dictionary.series(self.series.get(run)));
            let points = self.rows(run).map(|row| self.points.take(row));
            rows.extend(points.map(|point| MetricRow { series: series.clone(), point }));
        }
        rows
    }

    /// Same as [`SeriesChunk::take_rows`], for the first point of each run.
    pub(crate) fn take_first_rows(&mut self, dictionary: &Dictionary) -> Vec<MetricRow> {
        let runs = 0..self.ends.len();
        let first = |run| {
            let series = Arc::new(dictionary.series(self.series.get(run)));
            MetricRow { series, point: self.points.take(self.rows(run).start) }
        };
        runs.map(first).collect()
    }

    /// Same as [`SeriesChunk::take_rows`], for the variants of one series id, which it interleaves by time.
    pub(crate) fn take_rows_by_time(&mut self, dictionary: &Dictionary) -> Vec<MetricRow> {
        let mut rows = self.take_rows(dictionary);
        rows.sort_by_key(|row| row.point.time_unix_nano);
        rows
    }
}

impl Segment {
    /// Reads a page of points, without the `deleted` ones. `series` must come from [`Segment::series_reader`].
    pub(crate) fn series_chunk(
        &self,
        file: &dyn DiskFile,
        series: &mut SeriesReader<'_>,
        page: usize,
        deleted: Option<&DeletionVector>,
    ) -> Result<SeriesChunk, SegmentError> {
        let decoded = self.read_page(file, page)?.points(series.len());
        let (mut references, mut points) = decoded.map_err(SegmentError::corrupt(self.path()))?;
        if let Some(deleted) = deleted {
            let is_live = |(entry, time): (&usize, &u64)| {
                !deleted.deleted_times(*entry as u32).any(|times| times.contains(time))
            };
            let mask = Vec::from_iter(references.iter().zip(&points.times).map(is_live));
            let mut all = std::mem::take(&mut points);
            (0..mask.len()).filter(|row| mask[*row]).for_each(|row| points.append(&mut all, row..row + 1));
            retain_by_mask(&mut references, &mask);
        }
        let mut chunk = SeriesChunk { points, ..SeriesChunk::default() };
        let mut end = 0;
        for run in references.chunk_by(|a, b| a == b) {
            end += run.len();
            chunk.series.push(series.series(run[0] as u32)?);
            chunk.ends.push(end);
        }
        Ok(chunk)
    }
}
