//! Aggregates samples into the range windows of a metric query.
//!
//! The starts and ends of all windows divide time into buckets. A row updates one bucket, however many windows
//! overlap there, and each window is assembled from consecutive buckets at the end.

use std::ops::Range;

use bytes::Bytes;
use oteld_columnar::scan::{ColumnBatch, MemoryReservation, ScanError};
use oteld_env::cancellation_point;
use oteld_query_foundation::footprint::{grow, reserve};
use oteld_query_foundation::vectorized::partials::{Partials, PartialsWriter};
use oteld_query_foundation::vectorized::{BatchError, Grid, Groups, Ids, Statistics, TimeBuckets};
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::super::ast::{RangeAggregation, RangeOp};
use super::super::request::SamplesRequest;

/// The partial aggregates of one range aggregation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RangePartials {
    /// The series, keyed by their labels, with a cell for each step whose window has rows. A row's sample is its unwrapped
    /// label, or its line length in bytes for `bytes_*`.
    pub(in super::super) series: Partials,
    /// For each cell, the samples that the operation needs with their times in Unix nanoseconds. Empty if it needs none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in super::super) timed: Vec<Vec<(u64, f64)>>,
    /// For each series, the samples of a quantile or deviation in time order. Empty for other operations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in super::super) packed: Vec<Vec<PackedValues>>,
}

impl RangePartials {
    /// Estimates the memory size after deserialization.
    pub fn bytes(&self) -> usize {
        let timed = self.timed.iter().map(|values| size_of_val(values) + size_of_val(&values[..]));
        let packed = self.packed.iter().flatten().map(|packed| size_of_val(packed) + packed.values.len());
        self.series.bytes() + size_of_val(&self.packed[..]) + timed.chain(packed).sum::<usize>()
    }
}

/// Samples that belong to the same windows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PackedValues {
    pub steps: Range<u32>,
    /// Little-endian `f64` values.
    pub values: Bytes,
}

pub(super) struct Windows<'a> {
    context: &'a LeafContext<'a>,
    range: &'a RangeAggregation,
    buckets: TimeBuckets,
    /// For each bucket, the steps whose window contains it.
    steps: Vec<Range<u32>>,
    /// Whether the step is longer than the range, so that some rows are in no window.
    has_gaps: bool,
    grid: Grid<'a>,
    /// The samples of each cell, if the operation needs them. `packs_values` selects the list in use.
    timed: Vec<Vec<(u64, f64)>>,
    packed: Vec<Vec<[u8; 8]>>,
    packs_values: bool,
    /// The number of samples in these lists.
    retained: usize,
    memory: MemoryReservation<'a>,
}

/// Appends an item, and charges the capacity.
#[inline]
fn push<T>(items: &mut Vec<T>, item: T, memory: &mut MemoryReservation<'_>) -> Result<(), ScanError> {
    if items.is_empty() {
        memory.add(size_of::<Vec<T>>())?;
    }
    reserve(items, 1, memory)?;
    items.push(item);
    Ok(())
}

impl<'a> Windows<'a> {
    pub(super) fn new(
        context: &'a LeafContext<'a>,
        range: &'a RangeAggregation,
        request: &SamplesRequest,
    ) -> Self {
        let steps = request.steps;
        let range_nanos = range.range_nanos;
        let offset_nanos = range.offset_nanos;
        let windows = (0..steps.count() as u32).map(|step| steps.window(step, range_nanos, offset_nanos));
        let buckets = TimeBuckets::new(windows.flat_map(|window| [window.start, window.end]).collect());
        let containing = |bucket| steps.containing(buckets.start(bucket), range_nanos, offset_nanos);
        Windows {
            context,
            range,
            steps: (0..buckets.len() as u32).map(containing).collect(),
            has_gaps: steps.step_nanos > range_nanos,
            grid: Grid::new(buckets.len(), context.budget),
            buckets,
            timed: Vec::new(),
            packed: Vec::new(),
            packs_values: matches!(range.op, RangeOp::Quantile | RangeOp::StdDev | RangeOp::StdVar),
            retained: 0,
            memory: context.budget.reservation(),
        }
    }

    /// Deselects the rows that lie between windows.
    pub(super) fn exclude_gaps(&self, batch: &mut ColumnBatch<'_>) -> Result<(), ScanError> {
        if self.has_gaps {
            let buckets = self.buckets.assign(batch)?.into_vec();
            batch.retain(
                &buckets.iter().map(|bucket| !self.steps[*bucket as usize].is_empty()).collect::<Vec<_>>(),
            );
        }
        Ok(())
    }

    /// Adds the rows of a batch, given their groups and samples. Without samples, the rows are only counted.
    pub(super) fn add(
        &mut self,
        batch: &ColumnBatch<'_>,
        groups: Ids,
        samples: Option<&[f64]>,
    ) -> Result<(), BatchError> {
        let op = self.range.op;
        let needs_values = self.range.op.needs_values();
        let cells = self.grid.add(groups, self.buckets.assign(batch)?, samples.filter(|_| !needs_values))?;
        let samples = samples.unwrap_or_default();
        if self.packs_values {
            self.packed.resize_with(self.grid.len(), Vec::new);
            self.retained += samples.len();
            for (cell, sample) in cells.into_vec().into_iter().zip(samples) {
                push(&mut self.packed[cell as usize], sample.to_le_bytes(), &mut self.memory)?;
            }
        } else if needs_values {
            self.timed.resize_with(self.grid.len(), Vec::new);
            for ((cell, time), sample) in cells.into_vec().into_iter().zip(batch.times()?).zip(samples) {
                let values = &mut self.timed[cell as usize];
                if let (RangeOp::First | RangeOp::Last, [kept]) = (op, &mut values[..]) {
                    if time.cmp(&kept.0).then(sample.total_cmp(&kept.1)).is_lt() == (op == RangeOp::First) {
                        *kept = (*time, *sample);
                    }
                } else {
                    self.retained += 1;
                    push(values, (*time, *sample), &mut self.memory)?;
                }
            }
        }
        Ok(self.check_samples(self.grid.len() + self.retained)?)
    }

    fn check_samples(&self, count: usize) -> Result<(), QueryError> {
        let max = self.context.limits.samples_max;
        if count > max { Err(too_many_samples(max)) } else { Ok(()) }
    }

    /// Returns the series, which stay charged until the query ends.
    pub(super) fn finish(mut self, groups: &Groups<'_>) -> Result<RangePartials, QueryError> {
        let budget = self.context.budget;
        let mut packed = std::mem::take(&mut self.packed);
        self.memory.add(packed.len() * size_of::<PackedValues>())?;
        let mut reply = RangePartials::default();
        let mut series = PartialsWriter::default();
        let mut windows = Vec::new();
        let mut samples = 0;
        self.grid.try_for_each(groups, budget, |group, cells| {
            windows.clear();
            self.slide(cells, |step, total, cells| {
                windows.push((step, total));
                if !self.timed.is_empty() {
                    let values = self.timed_values(cells)?;
                    samples += values.len();
                    grow(&mut reply.timed, 1, budget)?;
                    reply.timed.push(values);
                }
                Ok(())
            })?;
            series.push(groups.key(group), &windows, budget)?;
            if self.packs_values {
                let of_cell = |cell: &u32| {
                    let values = std::mem::take(&mut packed[*cell as usize]).into_flattened().into();
                    PackedValues { steps: self.steps_of(*cell).clone(), values }
                };
                grow(&mut reply.packed, 1, budget)?;
                reply.packed.push(cells.iter().map(of_cell).collect());
            }
            samples += windows.len();
            self.check_samples(samples)
        })?;
        self.memory.keep();
        Ok(RangePartials { series: series.finish(), ..reply })
    }

    fn steps_of(&self, cell: u32) -> &Range<u32> {
        &self.steps[self.grid.get(cell).0 as usize]
    }

    /// Slides the window over the cells of one series, in linear time (the two-stack algorithm). Visits each step that has
    /// rows, with their statistics and cells.
    fn slide(
        &self,
        cells: &[u32],
        mut visit: impl FnMut(u32, Statistics, &[u32]) -> Result<(), ScanError>,
    ) -> Result<(), ScanError> {
        cancellation_point();
        // The window consists of older cells, for which suffix aggregates are stacked, and newer cells.
        let mut older = Vec::new();
        let mut newer = Statistics::default();
        let mut window = 0..0;
        let mut step = 0;
        while let Some(oldest) = cells.get(window.start).map(|cell| self.steps_of(*cell)) {
            step = step.max(oldest.start);
            while let Some(cell) = cells.get(window.end).filter(|cell| self.steps_of(**cell).start <= step) {
                newer = newer.merge(&self.grid.get(*cell).1);
                window.end += 1;
            }
            if step < oldest.end {
                let total = older.last().map_or(newer, |older| newer.merge(older));
                visit(step, total, &cells[window.clone()])?;
                step += 1;
                continue;
            }
            if older.is_empty() {
                newer = Statistics::default();
                // The oldest cell leaves at once.
                for cell in cells[window.clone()].iter().skip(1).rev() {
                    older.push(self.grid.get(*cell).1.merge(older.last().unwrap_or(&newer)));
                }
            } else {
                older.pop();
            }
            window.start += 1;
        }
        Ok(())
    }

    /// Returns the samples of a window that the operation needs.
    fn timed_values(&self, cells: &[u32]) -> Result<Vec<(u64, f64)>, ScanError> {
        cancellation_point();
        let cells = match self.range.op {
            RangeOp::First => &cells[..1],
            RangeOp::Last => &cells[cells.len() - 1..],
            _ => cells,
        };
        let lists: Vec<&[(u64, f64)]> = cells.iter().map(|cell| &self.timed[*cell as usize][..]).collect();
        self.context.budget.reserve(lists.iter().map(|list| size_of_val(*list)).sum())?;
        Ok(lists.concat())
    }
}

pub(in super::super) fn too_many_samples(samples_max: usize) -> QueryError {
    QueryError::new(
        QueryErrorKind::Limit,
        format!(
            "the query reached its limit of {samples_max} samples in memory; use a longer step or fewer groups, or raise `query.samples_max`"
        ),
    )
}
