//! Merges the storage nodes' partial aggregates into the final values of range aggregations.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::super::ast::{RangeAggregation, RangeOp};
use super::super::leaf::{self, Partial, SeriesPartials};
use super::super::request::Steps;
use super::super::view::Labels;
use super::Values;
use crate::{Limits, QueryError};

/// The aggregate of one series in one range window, merged across all storage nodes.
struct MergedWindow {
    rows: u64,
    sum: f64,
    /// Partial sums from the second and later storage nodes to report this range window. They are sorted
    /// before being added, so floating-point rounding does not depend on reply order.
    more: Vec<f64>,
    min: f64,
    max: f64,
    values: Vec<(u64, f64)>,
}

impl MergedWindow {
    fn new(partial: Partial) -> Self {
        let Partial { rows, sum, min, max, values } = partial;
        MergedWindow { rows, sum, more: Vec::new(), min, max, values }
    }

    fn add(&mut self, partial: Partial) {
        self.rows += partial.rows;
        self.more.push(partial.sum);
        self.min = self.min.min(partial.min);
        self.max = self.max.max(partial.max);
        self.values.extend(partial.values);
    }

    /// Sorts the samples by time, then by value, and returns their values.
    fn values(&mut self) -> Vec<f64> {
        self.values.sort_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        self.values.iter().map(|(_, value)| *value).collect()
    }

    /// Computes the value of the window ending at `end_unix_nano`. Returns `None` if there are too few
    /// samples.
    fn value(mut self, range: &RangeAggregation, end_unix_nano: u64) -> Option<f64> {
        let sum = if self.more.is_empty() {
            self.sum
        } else {
            self.more.push(self.sum);
            self.more.sort_by(f64::total_cmp);
            self.more.iter().sum()
        };
        let seconds = range.range_nanos as f64 / 1e9;
        Some(match range.op {
            RangeOp::RateCounter => {
                self.values();
                let start = i128::from(end_unix_nano)
                    - i128::from(range.offset_nanos)
                    - i128::from(range.range_nanos);
                return counter_rate(&self.values, start, seconds);
            }
            RangeOp::Count | RangeOp::Absent => self.rows as f64,
            RangeOp::Rate | RangeOp::BytesRate => sum / seconds,
            RangeOp::Bytes | RangeOp::Sum => sum,
            RangeOp::Avg => sum / self.rows as f64,
            RangeOp::Min => self.min,
            RangeOp::Max => self.max,
            RangeOp::StdVar => variance(&self.values()),
            RangeOp::StdDev => variance(&self.values()).sqrt(),
            RangeOp::Quantile => quantile(range.parameter.unwrap_or(f64::NAN), self.values()),
            RangeOp::First => self.values().first().copied().unwrap_or(f64::NAN),
            RangeOp::Last => self.values().last().copied().unwrap_or(f64::NAN),
        })
    }
}

pub(super) fn merge(
    range: &RangeAggregation,
    request_steps: Steps,
    replies: Vec<Vec<SeriesPartials>>,
    limits: &Limits,
) -> Result<BTreeMap<Labels, Values>, QueryError> {
    let mut series: BTreeMap<Labels, BTreeMap<u32, MergedWindow>> = BTreeMap::new();
    let mut samples = 0_usize;
    for SeriesPartials { labels, steps } in replies.into_iter().flatten() {
        let merged = series.entry(labels).or_default();
        for (step, partial) in steps {
            samples += partial.values.len();
            match merged.entry(step) {
                Entry::Occupied(mut merged) => merged.get_mut().add(partial),
                Entry::Vacant(place) => {
                    place.insert(MergedWindow::new(partial));
                    samples += 1;
                }
            }
        }
        if samples > limits.samples_max {
            return Err(leaf::too_many_samples(limits.samples_max));
        }
        if series.len() > limits.series_max {
            return Err(leaf::too_many_series(limits));
        }
    }
    let values = |steps: BTreeMap<u32, MergedWindow>| {
        let value = |(step, merged): (u32, MergedWindow)| {
            Some((step, merged.value(range, request_steps.time_unix_nano(step))?))
        };
        steps.into_iter().filter_map(value).collect::<Values>()
    };
    let series = series.into_iter().map(|(labels, steps)| (labels, values(steps)));
    Ok(series.filter(|(_, values)| !values.is_empty()).collect())
}

/// Computes a counter's per-second rate over the `seconds` starting at `start_unix_nano`. The increase is
/// extrapolated to the window boundaries like Prometheus' `rate` (`extrapolatedRate` in
/// `promql/functions.go`).
fn counter_rate(values: &[(u64, f64)], start_unix_nano: i128, seconds: f64) -> Option<f64> {
    let (first, last) = (values.first()?, values.last()?);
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
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / count
}

/// Computes the `q`-quantile with linear interpolation between samples, as Prometheus does.
fn quantile(q: f64, mut values: Vec<f64>) -> f64 {
    if values.is_empty() || q.is_nan() {
        return f64::NAN;
    }
    if !(0.0..=1.0).contains(&q) {
        return if q < 0.0 { f64::NEG_INFINITY } else { f64::INFINITY };
    }
    values.sort_by(f64::total_cmp);
    let rank = q * (values.len() - 1) as f64;
    let (low, high) = (rank.floor() as usize, rank.ceil() as usize);
    let weight = rank - rank.floor();
    values[low] * (1.0 - weight) + values[high] * weight
}
