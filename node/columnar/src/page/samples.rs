//! Points of any kind in the columnar form in which scans read them.

use std::mem;
use std::ops::Range;

use super::PointColumns;
use super::histograms::{HistogramRef, Histograms};
use crate::model::{Exemplar, ExponentialHistogram, Point, PointValue, SparseHistogram, Summary, weight};

/// The fields of points that a scan reads. Each variant includes the previous ones. The first three restrict only
/// explicit-bucket histograms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PointProjection {
    /// Times, flags, and the count of a histogram.
    Count,
    Sum,
    /// Bucket counts and bounds.
    Buckets,
    /// Everything except exemplars.
    Values,
    All,
}

impl PointProjection {
    /// Clears the fields of a point that are outside this projection. A scan may or may not read them.
    #[must_use]
    pub fn apply(self, mut point: Point) -> Point {
        if self < PointProjection::All {
            point.exemplars.clear();
        }
        if let (PointValue::Histogram(histogram), true) = (&mut point.value, self < PointProjection::Values) {
            (histogram.min, histogram.max) = (None, None);
            histogram.sum.take_if(|_| self < PointProjection::Sum);
            if self < PointProjection::Buckets {
                (histogram.bucket_counts, histogram.explicit_bounds) = Default::default();
            }
        }
        point
    }
}

/// A borrowed [`PointValue`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueRef<'a> {
    /// The point was sent without a value.
    None,
    Int(i64),
    Double(f64),
    Histogram(HistogramRef<'a>),
    ExponentialHistogram(&'a ExponentialHistogram),
    Summary(&'a Summary),
    NativeHistogram(&'a SparseHistogram),
}

impl<'a> From<&'a PointValue> for ValueRef<'a> {
    fn from(value: &'a PointValue) -> Self {
        match value {
            PointValue::None => ValueRef::None,
            PointValue::Int(value) => ValueRef::Int(*value),
            PointValue::Double(value) => ValueRef::Double(*value),
            PointValue::Histogram(value) => ValueRef::Histogram((&**value).into()),
            PointValue::ExponentialHistogram(value) => ValueRef::ExponentialHistogram(value),
            PointValue::Summary(value) => ValueRef::Summary(value),
            PointValue::NativeHistogram(value) => ValueRef::NativeHistogram(value),
        }
    }
}

impl From<ValueRef<'_>> for PointValue {
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::None => PointValue::None,
            ValueRef::Int(value) => PointValue::Int(value),
            ValueRef::Double(value) => PointValue::Double(value),
            ValueRef::Histogram(value) => PointValue::Histogram(Box::new(value.into())),
            ValueRef::ExponentialHistogram(value) => PointValue::ExponentialHistogram(value.clone().into()),
            ValueRef::Summary(value) => PointValue::Summary(value.clone().into()),
            ValueRef::NativeHistogram(value) => PointValue::NativeHistogram(value.clone().into()),
        }
    }
}

/// The value of one row of a [`ValueColumn`].
#[derive(Clone, Copy, Debug)]
pub enum Cell {
    None,
    Int(i64),
    Double(f64),
    /// An index into [`ValueColumn::histograms`]. Consecutive cells of this kind have consecutive indices.
    Histogram(usize),
    /// An index into [`ValueColumn::boxed`].
    Boxed(usize),
}

/// The values of consecutive points.
#[derive(Debug, Default)]
pub struct ValueColumn {
    pub cells: Vec<Cell>,
    pub histograms: Histograms,
    /// Exponential histograms, native histograms and summaries.
    pub boxed: Vec<PointValue>,
}

impl ValueColumn {
    #[inline(always)]
    pub fn get(&self, cell: Cell) -> ValueRef<'_> {
        match cell {
            Cell::None => ValueRef::None,
            Cell::Int(value) => ValueRef::Int(value),
            Cell::Double(value) => ValueRef::Double(value),
            Cell::Histogram(index) => ValueRef::Histogram(self.histograms.get(index)),
            Cell::Boxed(index) => (&self.boxed[index]).into(),
        }
    }

    /// Stores a value, and returns the cell that refers to it.
    pub fn add_boxed(&mut self, value: PointValue) -> Cell {
        self.boxed.push(value);
        Cell::Boxed(self.boxed.len() - 1)
    }

    /// Moves the values at `rows` of `from` to the end of this column.
    fn append(&mut self, from: &mut ValueColumn, rows: Range<usize>) {
        if from.histograms.counts.is_empty() && from.boxed.is_empty() {
            return self.cells.extend_from_slice(&from.cells[rows]);
        }
        self.cells.reserve(rows.len());
        for run in
            from.cells[rows].chunk_by(|a, b| matches!((a, b), (Cell::Histogram(_), Cell::Histogram(_))))
        {
            let cell = match run[0] {
                Cell::Histogram(first) => {
                    let indices = self.histograms.append(&from.histograms, first..first + run.len());
                    self.cells.extend(indices.map(Cell::Histogram));
                    continue;
                }
                Cell::Boxed(index) => self.add_boxed(mem::replace(&mut from.boxed[index], PointValue::None)),
                scalar => scalar,
            };
            self.cells.push(cell);
        }
    }

    pub(crate) fn into_values(self) -> Vec<PointValue> {
        let ValueColumn { cells, histograms, mut boxed } = self;
        let materialize = |cell| match cell {
            Cell::None => PointValue::None,
            Cell::Int(value) => PointValue::Int(value),
            Cell::Double(value) => PointValue::Double(value),
            Cell::Histogram(index) => PointValue::Histogram(Box::new(histograms.get(index).into())),
            Cell::Boxed(index) => mem::replace(&mut boxed[index], PointValue::None),
        };
        cells.into_iter().map(materialize).collect()
    }
}

/// Parallel columns of points. Times are in Unix nanoseconds.
#[derive(Debug, Default)]
pub struct Samples {
    pub times: Vec<u64>,
    pub start_times: Vec<u64>,
    pub flags: Vec<u32>,
    pub values: ValueColumn,
    /// May be shorter than the other columns: the remaining points have no exemplars.
    pub exemplars: Vec<Vec<Exemplar>>,
}

impl Samples {
    pub fn with_capacity(len: usize) -> Self {
        Samples {
            times: Vec::with_capacity(len),
            start_times: Vec::with_capacity(len),
            flags: Vec::with_capacity(len),
            values: ValueColumn { cells: Vec::with_capacity(len), ..ValueColumn::default() },
            exemplars: Vec::new(),
        }
    }

    /// Converts materialized points, for the reference scan.
    pub(crate) fn of_points(points: impl IntoIterator<Item = Point>) -> Self {
        let mut samples = Samples::default();
        for point in points {
            samples.times.push(point.time_unix_nano);
            samples.start_times.push(point.start_time_unix_nano);
            samples.flags.push(point.flags);
            let cell = samples.values.add_boxed(point.value);
            samples.values.cells.push(cell);
            samples.exemplars.push(point.exemplars);
        }
        samples
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.times.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Materializes the point at `row`.
    pub fn point(&self, row: usize) -> Point {
        Point {
            time_unix_nano: self.times[row],
            start_time_unix_nano: self.start_times[row],
            flags: self.flags[row],
            value: self.values.get(self.values.cells[row]).into(),
            exemplars: self.exemplars.get(row).cloned().unwrap_or_default(),
        }
    }

    pub fn set_exemplars(&mut self, row: usize, exemplars: Vec<Exemplar>) {
        if self.exemplars.len() <= row {
            self.exemplars.resize_with(row + 1, Vec::new);
        }
        self.exemplars[row] = exemplars;
    }

    /// Moves the points at `rows` of `from`, which must have the same projection, to the end of these columns.
    pub fn append(&mut self, from: &mut Samples, rows: Range<usize>) {
        let first = self.len();
        self.times.extend_from_slice(&from.times[rows.clone()]);
        self.start_times.extend_from_slice(&from.start_times[rows.clone()]);
        self.flags.extend_from_slice(&from.flags[rows.clone()]);
        self.values.append(&mut from.values, rows.clone());
        for (row, exemplars) in (first..).zip(from.exemplars.iter_mut().take(rows.end).skip(rows.start)) {
            if !exemplars.is_empty() {
                self.set_exemplars(row, mem::take(exemplars));
            }
        }
    }

    pub fn clear(&mut self) {
        self.times.clear();
        self.start_times.clear();
        self.flags.clear();
        self.values.cells.clear();
        self.values.histograms.clear();
        self.values.boxed.clear();
        self.exemplars.clear();
    }

    pub fn into_columns(self) -> PointColumns {
        let Samples { times, start_times, flags, values, exemplars } = self;
        PointColumns { times, start_times, flags, values: values.into_values(), exemplars }
    }

    /// Estimates the memory size in bytes.
    pub fn memory_bytes(&self) -> usize {
        let ValueColumn { cells, histograms, boxed } = &self.values;
        cells.capacity() * (2 * size_of::<u64>() + size_of::<u32>() + size_of::<Cell>())
            + histograms.memory_bytes()
            + boxed.iter().map(|value| 64 + weight::of_point(value, &[])).sum::<usize>()
            + self.exemplars.iter().map(|of| weight::of_point(&PointValue::None, of)).sum::<usize>()
    }
}
