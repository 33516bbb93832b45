//! Merges the storage nodes' partial aggregates into the final values of range aggregations.

use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query_foundation::math::{NonFinite, quantile};
use oteld_query_foundation::vectorized::Statistics;
use oteld_query_foundation::vectorized::partials::{self, Cell, MergedGroup};
use oteld_query_foundation::{Limits, QueryError};

use super::super::ast::{RangeAggregation, RangeOp};
use super::super::leaf::{self, PackedValues, RangePartials};
use super::super::request::Steps;
use super::super::series_labels::SeriesLabels;
use super::{SeriesVisitor, Values};

/// Merges the replies, and visits the series in the order of their labels.
pub(super) fn merge(
    range: &RangeAggregation,
    steps: Steps,
    replies: &[RangePartials],
    (limits, budget): (&Limits, &ScanBudget),
    visit: SeriesVisitor<'_>,
) -> Result<(), QueryError> {
    let mut labels = SeriesLabels::default();
    let mut values = Values::new();
    let mut packed = Vec::new();
    let mut samples = 0;
    let series = replies.iter().map(|reply| &reply.series);
    partials::merge(series, steps.count() as u32, |MergedGroup { key, cells, origins }| {
        packed.clear();
        packed.extend(
            origins.iter().filter_map(|(reply, series)| replies[*reply].packed.get(*series)).flatten(),
        );
        packed.sort_by_key(|packed| (packed.steps.start, packed.steps.end));
        samples += packed.iter().map(|packed| packed.values.len() / size_of::<f64>()).sum::<usize>();

        values.clear();
        for cells in cells.chunk_by(|a, b| a.index == b.index) {
            cancellation_point();
            let step = cells[0].index;
            // The starts and the ends of the step ranges both ascend, so those that cover a step are
            // contiguous.
            let started = &packed[..packed.partition_point(|packed| packed.steps.start <= step)];
            let packed = &started[started.partition_point(|packed| packed.steps.end <= step)..];
            let window = Window { replies, cells, packed };
            let mut memory = None;
            if range.op.needs_values() {
                memory.insert(budget.reservation()).add(window.sample_bytes())?;
                samples += window.timed_lists().map(<[_]>::len).sum::<usize>();
            }
            values.extend(window.value(range, steps.time_unix_nano(step)).map(|value| (step, value)));
            samples += 1;
        }

        if samples > limits.samples_max {
            return Err(leaf::too_many_samples(limits.samples_max));
        }
        labels.set(key).ok_or_else(QueryError::wrong_reply)?;
        if values.is_empty() { Ok(()) } else { visit(&labels, &values) }
    })
}

/// The data of one series in one range window, from all storage nodes.
struct Window<'a> {
    replies: &'a [RangePartials],
    cells: &'a [Cell],
    packed: &'a [&'a PackedValues],
}

impl Window<'_> {
    fn timed_lists(&self) -> impl Iterator<Item = &[(u64, f64)]> {
        self.cells.iter().filter_map(|cell| Some(&self.replies[cell.reply].timed.get(cell.position)?[..]))
    }

    fn sample_bytes(&self) -> usize {
        let timed = self.timed_lists().map(size_of_val);
        timed.chain(self.packed.iter().map(|packed| packed.values.len())).sum()
    }

    /// Returns the samples that have a timestamp, sorted by time, then by value.
    fn timed(&self) -> Vec<(u64, f64)> {
        let mut values: Vec<_> = self.timed_lists().flatten().copied().collect();
        values.sort_unstable_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        values
    }

    /// Returns all samples in unspecified order.
    fn values(&self) -> Vec<f64> {
        let mut values = Vec::with_capacity(self.sample_bytes() / size_of::<f64>());
        values.extend(self.timed_lists().flatten().map(|(_, value)| value));
        for packed in self.packed {
            values.extend(packed.values.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes)));
        }
        values
    }

    /// Computes the value of the window ending at `end_unix_nano`. Returns `None` if there are too few samples.
    fn value(&self, range: &RangeAggregation, end_unix_nano: u64) -> Option<f64> {
        let total = partials::total(self.cells);
        let rows = total.count as f64;
        let sum = if total.has_values() { total.sum() } else { rows };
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
            RangeOp::Min => total.min,
            RangeOp::Max => total.max,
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
