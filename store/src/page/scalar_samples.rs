//! Scalar samples (gauge and sum points) in columnar form.

use crate::model::{Point, PointValue};

/// The value of a point of a gauge or a sum.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// The point was sent without a value.
    None,
    Int(i64),
    Double(f64),
}

impl Number {
    /// Converts a point value to a scalar; `None` for histograms and summaries.
    pub(crate) fn of(value: &PointValue) -> Option<Self> {
        match value {
            PointValue::None => Some(Number::None),
            PointValue::Int(value) => Some(Number::Int(*value)),
            PointValue::Double(value) => Some(Number::Double(*value)),
            _ => None,
        }
    }
}

/// Scalar samples as parallel columns: timestamps (Unix nanoseconds), start times (0 if unset), flags and
/// values.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScalarSamples {
    pub(crate) times: Vec<u64>,
    pub(crate) start_times: Vec<u64>,
    pub(crate) flags: Vec<u32>,
    pub(crate) values: Vec<Number>,
}

impl ScalarSamples {
    /// Memory usage per sample in bytes.
    pub(crate) const POINT_BYTES: usize = 20 + size_of::<Number>();

    pub(crate) fn with_capacity(samples: usize) -> Self {
        ScalarSamples {
            times: Vec::with_capacity(samples),
            start_times: Vec::with_capacity(samples),
            flags: Vec::with_capacity(samples),
            values: Vec::with_capacity(samples),
        }
    }

    /// The point at `row`, without exemplars.
    pub(crate) fn point(&self, row: usize) -> Point {
        Point {
            time_unix_nano: self.times[row],
            start_time_unix_nano: self.start_times[row],
            flags: self.flags[row],
            value: match self.values[row] {
                Number::None => PointValue::None,
                Number::Int(value) => PointValue::Int(value),
                Number::Double(value) => PointValue::Double(value),
            },
            exemplars: Vec::new(),
        }
    }

    /// Returns the samples at `rows`, in that order.
    pub(crate) fn gather(&self, rows: &[usize]) -> Self {
        ScalarSamples {
            times: rows.iter().map(|row| self.times[*row]).collect(),
            start_times: rows.iter().map(|row| self.start_times[*row]).collect(),
            flags: rows.iter().map(|row| self.flags[*row]).collect(),
            values: rows.iter().map(|row| self.values[*row]).collect(),
        }
    }

    pub(crate) fn clear(&mut self) {
        self.times.clear();
        self.start_times.clear();
        self.flags.clear();
        self.values.clear();
    }

    pub(crate) fn extend(&mut self, from: &ScalarSamples, rows: std::ops::Range<usize>) {
        self.times.extend_from_slice(&from.times[rows.clone()]);
        self.start_times.extend_from_slice(&from.start_times[rows.clone()]);
        self.flags.extend_from_slice(&from.flags[rows.clone()]);
        self.values.extend_from_slice(&from.values[rows]);
    }
}

/// The gauge and sum samples of a page, each with its series' index in the scan result.
#[derive(Debug, Default)]
pub(crate) struct PageSamples {
    pub(crate) slots: Vec<u32>,
    pub(crate) samples: ScalarSamples,
}
