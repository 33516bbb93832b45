//! Merges the storage nodes' partial aggregates into the final values of range aggregations.

use std::collections::BTreeMap;

use oteld_env::cancellation_point;
use oteld_store::scan::ScanBudget;

use super::super::ast::{RangeAggregation, RangeOp};
use super::super::leaf::{self, PackedValues, Partial, SeriesPartials};
use super::super::request::Steps;
use super::super::series_labels::SeriesLabels;
use super::Values;
use crate::labels::cancellable_cmp;
use crate::math::{NonFinite, quantile};
use crate::vectorized::Statistics;
use crate::{Limits, QueryError};

/// Merges the replies one series at a time. The result is smaller than the replies, which the caller has charged.
pub(super) fn merge(
    range: &RangeAggregation,
    steps: Steps,
    replies: Vec<Vec<SeriesPartials>>,
    limits: &Limits,
    budget: &ScanBudget,
) -> Result<BTreeMap<SeriesLabels, Values>, QueryError> {
    let mut all = Vec::with_capacity(replies.iter().map(Vec::len).sum());
    replies.into_iter().for_each(|reply| all.extend(reply));
    all.sort_by(|a, b| cancellable_cmp(&a.labels, &b.labels));

    let mut merged = Vec::new();
    let mut samples = 0;
    let mut partials = Vec::new();
    for parts in all.chunk_by_mut(|a, b| a.labels == b.labels) {
        partials.clear();
        parts.iter_mut().for_each(|part| partials.extend(std::mem::take(&mut part.steps)));
        let mut packed: Vec<_> = parts.iter_mut().flat_map(|part| std::mem::take(&mut part.packed)).collect();
        // Sums are sorted so that their rounding does not depend on the order of the replies.
        partials.sort_by(|a, b| a.0.cmp(&b.0).then(a.1.sum.total_cmp(&b.1.sum)));
        packed.sort_by_key(|packed| (packed.steps.start, packed.steps.end));
        samples += packed.iter().map(|packed| packed.values.len() / size_of::<f64>()).sum::<usize>();

        let mut values = Values::new();
        for partials in partials.chunk_by(|a, b| a.0 == b.0) {
            cancellation_point();
            let step = partials[0].0;
            // The starts and the ends of the step ranges both ascend, so those that cover a step are
            // contiguous.
            let started = &packed[..packed.partition_point(|packed| packed.steps.start <= step)];
            let window = Window {
                partials,
                packed: &started[started.partition_point(|packed| packed.steps.end <= step)..],
            };
            let mut memory = budget.reservation();
            if range.op.needs_values() {
                memory.add(window.sample_bytes())?;
            }
            samples += 1 + window.partials().map(|partial| partial.values.len()).sum::<usize>();
            values.extend(window.value(range, steps.time_unix_nano(step)).map(|value| (step, value)));
        }

        merged.push((std::mem::take(&mut parts[0].labels), values));
        if samples > limits.samples_max {
            return Err(leaf::too_many_samples(limits.samples_max));
        }
    }
    Ok(merged.into_iter().filter(|(_, values)| !values.is_empty()).collect())
}

/// The data of one series in one range window, from all storage nodes.
struct Window<'a> {
    partials: &'a [(u32, Partial)],
    packed: &'a [PackedValues],
}

impl Window<'_> {
    fn partials(&self) -> impl Iterator<Item = &Partial> {
        self.partials.iter().map(|(_, partial)| partial)
    }

    fn sample_bytes(&self) -> usize {
        let timed = self.partials().map(|partial| size_of_val(&partial.values[..]));
        timed.chain(self.packed.iter().map(|packed| packed.values.len())).sum()
    }

    /// Returns the samples that have a timestamp, sorted by time, then by value.
    fn timed(&self) -> Vec<(u64, f64)> {
        let mut values: Vec<_> = self.partials().flat_map(|partial| &partial.values).copied().collect();
        values.sort_unstable_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        values
    }

    /// Returns all samples in unspecified order.
    fn values(&self) -> Vec<f64> {
        let mut values = Vec::with_capacity(self.sample_bytes() / size_of::<f64>());
        values.extend(self.partials().flat_map(|partial| &partial.values).map(|(_, value)| value));
        for packed in self.packed {
            values.extend(packed.values.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes)));
        }
        values
    }

    /// Computes the value of the window ending at `end_unix_nano`. Returns `None` if there are too few samples.
    fn value(&self, range: &RangeAggregation, end_unix_nano: u64) -> Option<f64> {
        let rows = self.partials().map(|partial| partial.rows).sum::<u64>() as f64;
        let sum: f64 = self.partials().map(|partial| partial.sum).sum();
        let seconds = range.range_nanos as f64 / 1e9;
        Some(match range.op {
            RangeOp::RateCounter => {
                let start = i128::from(end_unix_nano)
                    - i128::from(range.offset_nanos)
                    - i128::from(range.range_nanos);
                counter_rate(&self.timed(), start, seconds)?
            }
            RangeOp::Count | RangeOp::Absent => rows,
            RangeOp::Rate | RangeOp::BytesRate => sum / seconds,
            RangeOp::Bytes | RangeOp::Sum => sum,
            RangeOp::Avg => sum / rows,
            RangeOp::Min => self.partials().map(|partial| partial.min).reduce(f64::min)?,
            RangeOp::Max => self.partials().map(|partial| partial.max).reduce(f64::max)?,
            RangeOp::StdVar => variance(&self.values()),
            RangeOp::StdDev => variance(&self.values()).sqrt(),
            RangeOp::Quantile => {
                quantile(range.parameter.unwrap_or(f64::NAN), self.values(), NonFinite::TotalOrder)
            }
            RangeOp::First => self.timed().first()?.1,
            RangeOp::Last => self.timed().last()?.1,
        })
    }
}

/// Computes a counter's per-second rate over the `seconds` starting at `start_unix_nano`. The increase is
/// extrapolated to the window boundaries like Prometheus' `rate` (`extrapolatedRate` in
/// `promql/functions.go`).
fn counter_rate(values: &[(u64, f64)], start_unix_nano: i128, seconds: f64) -> Option<f64> {
    let first = values.first()?;
    let last = values.last()?;
    let sampled = (last.0 - first.0) as f64 / 1e9;
    if sampled == 0.0 {
        return None;
    }
    let grown = |pair: &[(u64, f64)]| if pair[1].1 < pair[0].1 { pair[1].1 } else { pair[1].1 - pair[0].1 };
    let increase: f64 = values.windows(2).map(grown).sum();
    let between = sampled / (values.len() - 1) as f64;
    let near = |gap: f64| if gap >= between * 1.1 { between / 2.0 } else { gap };
    let before = (i128::from(first.0) - start_unix_nano) as f64 / 1e9;
    let mut to_start = near(before);
    if increase > 0.0 && first.1 >= 0.0 {
        // Do not extrapolate the counter below zero.
        to_start = to_start.min(sampled * (first.1 / increase));
    }
    let to_end = near(seconds - before - sampled);
    Some(increase * (sampled + to_start + to_end) / sampled / seconds)
}

/// The population variance.
pub(super) fn variance(values: &[f64]) -> f64 {
    let mean = Statistics::of(values.iter().copied()).sum() / values.len() as f64;
    Statistics::of(values.iter().map(|value| (value - mean).powi(2))).sum() / values.len() as f64
}
