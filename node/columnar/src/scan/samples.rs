//! The points of one series, as a scan delivers them.

use std::ops::Range;
use std::sync::Arc;

use crate::model::{Exemplar, Point, Series};
use crate::page::{Cell, HistogramRun, Samples, ValueRef};

/// The points of one series as parallel columns, sorted and deduplicated by time. Never empty.
#[derive(Clone, Copy, Debug)]
pub struct SeriesSamples<'a> {
    pub series: &'a Arc<Series>,
    /// Timestamps in nanoseconds since the Unix epoch.
    pub times_unix_nano: &'a [u64],
    /// Start of each point's aggregation interval; 0 if unset.
    pub start_times_unix_nano: &'a [u64],
    pub flags: &'a [u32],
    cells: &'a [Cell],
    /// The columns that these are a part of, and the first row of that part.
    samples: &'a Samples,
    first: usize,
}

impl<'a> SeriesSamples<'a> {
    pub fn new(series: &'a Arc<Series>, samples: &'a Samples, rows: Range<usize>) -> Self {
        SeriesSamples {
            series,
            times_unix_nano: &samples.times[rows.clone()],
            start_times_unix_nano: &samples.start_times[rows.clone()],
            flags: &samples.flags[rows.clone()],
            first: rows.start,
            cells: &samples.values.cells[rows],
            samples,
        }
    }

    /// Returns the points in a half-open range of Unix nanoseconds; `None` if there are none.
    #[inline]
    pub fn within(&self, time_unix_nano: &Range<u64>) -> Option<Self> {
        let row = |end: u64| self.first + self.times_unix_nano.partition_point(|time| *time < end);
        let rows = row(time_unix_nano.start)..row(time_unix_nano.end);
        (!rows.is_empty()).then(|| SeriesSamples::new(self.series, self.samples, rows))
    }

    /// Returns the same points as those of `series`.
    pub fn of_series(self, series: &'a Arc<Series>) -> Self {
        SeriesSamples { series, ..self }
    }

    /// Returns the indices of the points.
    pub fn rows(&self) -> Range<usize> {
        0..self.times_unix_nano.len()
    }

    /// # Panics
    /// If `row` is not one of [`SeriesSamples::rows`].
    #[inline(always)]
    pub fn value(&self, row: usize) -> ValueRef<'a> {
        self.samples.values.get(self.cells[row])
    }

    /// Appends the values of the leading `rows` that are integers or doubles to `values`, and returns their number.
    pub fn append_scalars(&self, rows: Range<usize>, values: &mut Vec<f64>) -> usize {
        let cells = &self.cells[rows];
        let len = cells.iter().take_while(|cell| matches!(cell, Cell::Int(_) | Cell::Double(_))).count();
        values.extend(cells[..len].iter().map(|cell| match *cell {
            Cell::Int(value) => value as f64,
            Cell::Double(value) => value,
            _ => f64::NAN,
        }));
        len
    }

    /// Returns a run of explicit-bucket histograms at the start of `rows`. It is empty if the first row has another kind
    /// of value, or is not held as columns; [`SeriesSamples::value`] works for every row.
    pub fn histogram_run(&self, rows: Range<usize>) -> HistogramRun<'a> {
        let cells = &self.cells[rows];
        let Some(&Cell::Histogram(first)) = cells.first() else { return HistogramRun::default() };
        let len = cells.iter().take_while(|cell| matches!(cell, Cell::Histogram(_))).count();
        self.samples.values.histograms.run(first..first + len)
    }

    /// Yields the exemplars, each with the row of its point.
    pub fn exemplars(&self) -> impl Iterator<Item = (usize, &'a Exemplar)> + use<'a> {
        let of_rows = self.samples.exemplars.iter().skip(self.first).take(self.cells.len());
        of_rows.enumerate().flat_map(|(row, exemplars)| exemplars.iter().map(move |exemplar| (row, exemplar)))
    }

    /// Materializes the points.
    pub fn points(&self) -> impl ExactSizeIterator<Item = Point> + use<'a> {
        let samples = self.samples;
        (self.first..self.first + self.cells.len()).map(|row| samples.point(row))
    }
}
