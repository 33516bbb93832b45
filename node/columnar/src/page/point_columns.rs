//! Points of any kind in columnar form, as flushes and compactions move them.

use std::mem;
use std::ops::Range;

use crate::model::{Exemplar, Point, PointValue, weight};

/// A borrowed point, from a row or from [`PointColumns`].
#[derive(Clone, Copy)]
pub struct PointRef<'a> {
    pub time_unix_nano: u64,
    pub start_time_unix_nano: u64,
    pub flags: u32,
    pub value: &'a PointValue,
    pub exemplars: &'a [Exemplar],
}

impl<'a> From<&'a Point> for PointRef<'a> {
    fn from(point: &'a Point) -> Self {
        let Point { time_unix_nano, start_time_unix_nano, flags, ref value, ref exemplars } = *point;
        PointRef { time_unix_nano, start_time_unix_nano, flags, value, exemplars }
    }
}

/// Parallel columns of points. Times are in Unix nanoseconds.
#[derive(Debug, Default)]
pub struct PointColumns {
    pub times: Vec<u64>,
    pub start_times: Vec<u64>,
    pub flags: Vec<u32>,
    pub values: Vec<PointValue>,
    /// May be shorter than the other columns: the remaining points have no exemplars.
    pub(super) exemplars: Vec<Vec<Exemplar>>,
}

impl PointColumns {
    #[inline]
    pub fn len(&self) -> usize {
        self.times.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub(crate) fn get(&self, row: usize) -> PointRef<'_> {
        PointRef {
            time_unix_nano: self.times[row],
            start_time_unix_nano: self.start_times[row],
            flags: self.flags[row],
            value: &self.values[row],
            exemplars: self.exemplars.get(row).map_or(&[], Vec::as_slice),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = PointRef<'_>> + Clone {
        (0..self.len()).map(|row| self.get(row))
    }

    /// Estimates the size of a point as a row, in bytes.
    #[inline]
    pub fn weight(&self, row: usize) -> usize {
        weight::of_point(&self.values[row], self.exemplars.get(row).map_or(&[], Vec::as_slice))
    }

    #[inline]
    pub fn push(&mut self, point: Point) {
        self.times.push(point.time_unix_nano);
        self.start_times.push(point.start_time_unix_nano);
        self.flags.push(point.flags);
        self.values.push(point.value);
        if !point.exemplars.is_empty() {
            self.set_exemplars(self.len() - 1, point.exemplars);
        }
    }

    fn set_exemplars(&mut self, row: usize, exemplars: Vec<Exemplar>) {
        if self.exemplars.len() <= row {
            self.exemplars.resize_with(row + 1, Vec::new);
        }
        self.exemplars[row] = exemplars;
    }

    /// Moves a point out, leaving one without value and exemplars.
    #[inline]
    pub fn take(&mut self, row: usize) -> Point {
        Point {
            time_unix_nano: self.times[row],
            start_time_unix_nano: self.start_times[row],
            flags: self.flags[row],
            value: mem::replace(&mut self.values[row], PointValue::None),
            exemplars: self.exemplars.get_mut(row).map(mem::take).unwrap_or_default(),
        }
    }

    /// Moves the points at `rows` of `from` to the end of these columns.
    pub fn append(&mut self, from: &mut PointColumns, rows: Range<usize>) {
        let first = self.len();
        self.times.extend_from_slice(&from.times[rows.clone()]);
        self.start_times.extend_from_slice(&from.start_times[rows.clone()]);
        self.flags.extend_from_slice(&from.flags[rows.clone()]);
        self.values
            .extend(from.values[rows.clone()].iter_mut().map(|value| mem::replace(value, PointValue::None)));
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
        self.values.clear();
        self.exemplars.clear();
    }

    pub fn into_points(mut self) -> impl Iterator<Item = Point> {
        (0..self.len()).map(move |row| self.take(row))
    }
}
