//! A copy of some points of a series, for queries that must not see all of them together.

use std::sync::Arc;

use crate::model::{Series, weight};
use crate::page::{Cell, Samples};
use crate::scan::{MemoryReservation, ScanBudget, ScanError, SeriesSamples, ValueRef};

/// Upper bounds of the memory for a copied point, and for a boxed value without its lists.
const POINT_BYTES: usize = 48;
const BOXED_BYTES: usize = 96;

/// Points of one series without their exemplars, charged to a query's memory.
pub struct SamplesCopy<'a> {
    series: &'a Arc<Series>,
    samples: Box<Samples>,
    _memory: MemoryReservation<'a>,
}

impl<'a> SamplesCopy<'a> {
    /// Copies points of `found`. Each of `rows` has the row of a point, and the row of the value that it gets. They must
    /// ascend and not be empty.
    ///
    /// # Errors
    /// If `budget` lacks the memory.
    pub fn new(
        found: &SeriesSamples<'a>,
        rows: impl ExactSizeIterator<Item = (usize, usize)>,
        budget: &'a ScanBudget,
    ) -> Result<Self, ScanError> {
        let mut memory = budget.reservation();
        memory.add(POINT_BYTES * rows.len())?;
        let mut samples = Box::new(Samples::with_capacity(rows.len()));
        for (row, value_row) in rows {
            samples.times.push(found.times_unix_nano[row]);
            samples.start_times.push(found.start_times_unix_nano[row]);
            samples.flags.push(found.flags[row]);
            let cell = match found.value(value_row) {
                ValueRef::Double(value) => Cell::Double(value),
                ValueRef::Int(value) => Cell::Int(value),
                other => {
                    let value = other.into();
                    memory.add(BOXED_BYTES + weight::of_point(&value, &[]))?;
                    samples.values.add_boxed(value)
                }
            };
            samples.values.cells.push(cell);
        }
        Ok(SamplesCopy { series: found.series, samples, _memory: memory })
    }

    pub fn samples(&self) -> SeriesSamples<'_> {
        SeriesSamples::new(self.series, &self.samples, 0..self.samples.len())
    }
}
