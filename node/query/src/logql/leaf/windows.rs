//! Aggregates samples into the range windows of a metric query.
//!
//! The starts and ends of all windows divide time into buckets. A row updates one bucket, however many windows
//! overlap there, and each window is assembled from consecutive buckets at the end.

use std::ops::Range;

use bytes::Bytes;
use oteld_env::cancellation_point;
use oteld_store::scan::{ColumnBatch, MemoryReservation, ScanError};
use serde::{Deserialize, Serialize, Serializer};

use super::super::ast::{RangeAggregation, RangeOp};
use super::super::request::SamplesRequest;
use super::super::series_labels::SeriesLabels;
use crate::labels::cancellable_cmp;
use crate::vectorized::{BatchError, Grid, Groups, Ids, Statistics, TimeBuckets};
use crate::{LeafContext, QueryError, QueryErrorKind};

/// The reply is charged in amounts of this many bytes, because threads contend for the budget.
const CHARGE_BYTES: usize = 64 << 10;

/// The partial aggregates of one series.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeriesPartials {
    pub labels: SeriesLabels,
    /// (step index, partial aggregate) pairs. Steps without rows are omitted.
    pub steps: Vec<(u32, Partial)>,
    /// The samples of a quantile or deviation in time order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub packed: Vec<PackedValues>,
}

impl SeriesPartials {
    /// Estimates the memory size after deserialization.
    pub(crate) fn bytes(&self) -> usize {
        let values = self.steps.iter().map(|(_, partial)| size_of_val(&partial.values[..]));
        let packed = self.packed.iter().map(|packed| size_of_val(packed) + packed.values.len());
        size_of::<Self>()
            + self.labels.bytes()
            + size_of_val(&self.steps[..])
            + values.chain(packed).sum::<usize>()
    }
}

/// Samples that belong to the same windows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PackedValues {
    pub steps: Range<u32>,
    /// Little-endian `f64` values.
    pub values: Bytes,
}

/// Partial aggregate of one range window: the row count and the sum, minimum and maximum of the samples. A
/// row's sample is its unwrapped label, its line length in bytes for `bytes_*`, or otherwise 1.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Partial {
    pub rows: u64,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
    /// The individual samples that the operation needs, as (Unix nanoseconds, value), unless they are packed.
    pub values: Vec<(u64, f64)>,
}

impl Serialize for Partial {
    /// Omits the field names. The derived deserializer accepts a sequence.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        cancellation_point();
        (self.rows, self.sum, self.min, self.max, &self.values).serialize(serializer)
    }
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

/// Appends an item, and charges the capacity, which grows by a quarter at a time.
#[inline]
fn push<T>(items: &mut Vec<T>, item: T, memory: &mut MemoryReservation<'_>) -> Result<(), ScanError> {
    if items.len() == items.capacity() {
        let additional = items.len() / 4 + items.len().clamp(1, 64);
        memory.add(additional * size_of::<T>() + if items.is_empty() { size_of::<Vec<T>>() } else { 0 })?;
        items.reserve_exact(additional);
    }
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

    /// Returns the series sorted by labels. They stay charged until the query ends.
    pub(super) fn finish(mut self, groups: &Groups<'_>) -> Result<Vec<SeriesPartials>, QueryError> {
        let budget = self.context.budget;
        let mut packed = std::mem::take(&mut self.packed);
        self.memory.add(packed.len() * size_of::<PackedValues>())?;
        let mut all = Vec::with_capacity(groups.len());
        let mut samples = 0;
        let mut uncharged = 0;
        self.grid.try_for_each(groups, |group, cells| {
            cancellation_point();
            let labels = groups.pairs(group).filter(|(_, value)| !value.is_empty());
            let labels: SeriesLabels = labels.collect();
            let steps = self.partials(cells)?;
            uncharged += size_of::<SeriesPartials>() + labels.bytes() + size_of_val(&steps[..]);
            if uncharged > CHARGE_BYTES {
                budget.reserve(std::mem::take(&mut uncharged))?;
            }
            samples += steps.iter().map(|(_, partial)| 1 + partial.values.len()).sum::<usize>();
            let packed = cells.iter().filter_map(|cell| {
                let values = std::mem::take(packed.get_mut(*cell as usize)?).into_flattened().into();
                Some(PackedValues { steps: self.steps_of(*cell).clone(), values })
            });
            all.push(SeriesPartials { labels, steps, packed: packed.collect() });
            self.check_samples(samples)
        })?;
        self.memory.add(uncharged)?;
        self.memory.keep();
        // Only series that lack a label are out of order.
        all.sort_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
        Ok(all)
    }

    fn steps_of(&self, cell: u32) -> &Range<u32> {
        &self.steps[self.grid.get(cell).0 as usize]
    }

    /// Slides the window over the cells of one series, in linear time (the two-stack algorithm).
    fn partials(&self, cells: &[u32]) -> Result<Vec<(u32, Partial)>, ScanError> {
        // The window consists of older cells, for which suffix aggregates are stacked, and newer cells.
        let mut older = Vec::new();
        let mut newer = Statistics::default();
        let mut window = 0..0;
        let mut step = 0;
        let mut partials = Vec::with_capacity(cells.len());
        while let Some(oldest) = cells.get(window.start).map(|cell| self.steps_of(*cell)) {
            step = step.max(oldest.start);
            while let Some(cell) = cells.get(window.end).filter(|cell| self.steps_of(**cell).start <= step) {
                newer = newer.merge(self.grid.get(*cell).1);
                window.end += 1;
            }
            if step < oldest.end {
                let total = older.last().map_or(newer, |older| newer.merge(older));
                partials.push((step, self.partial(&total, &cells[window.clone()])?));
                step += 1;
                continue;
            }
            if older.is_empty() {
                newer = Statistics::default();
                for cell in cells[window.clone()].iter().rev() {
                    older.push(self.grid.get(*cell).1.merge(older.last().unwrap_or(&newer)));
                }
            }
            older.pop();
            window.start += 1;
        }
        partials.shrink_to_fit();
        Ok(partials)
    }

    fn partial(&self, total: &Statistics, cells: &[u32]) -> Result<Partial, ScanError> {
        let cells = match self.range.op {
            _ if self.timed.is_empty() => &[],
            RangeOp::First => &cells[..1],
            RangeOp::Last => &cells[cells.len() - 1..],
            _ => cells,
        };
        let lists: Vec<&[(u64, f64)]> = cells.iter().map(|cell| &self.timed[*cell as usize][..]).collect();
        if !lists.is_empty() {
            self.context.budget.reserve(lists.iter().map(|list| size_of_val(*list)).sum())?;
        }
        let counts_rows =
            self.range.unwrap.is_none() && !matches!(self.range.op, RangeOp::Bytes | RangeOp::BytesRate);
        let sum = if counts_rows { total.count as f64 } else { total.sum() };
        Ok(Partial { rows: total.count, sum, min: total.min, max: total.max, values: lists.concat() })
    }
}

pub(in super::super) fn too_many_samples(samples_max: usize) -> QueryError {
    QueryError::new(
        QueryErrorKind::Limit,
        format!("the query reached its limit of {samples_max} samples in memory"),
    )
}
