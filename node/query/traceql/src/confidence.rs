//! The 95 % confidence intervals of aggregates that are estimated from a sample of whole traces
//! (`docs/design/query-execution.md`).
//!
//! The spans of a trace are sampled together, so the variance depends on the sums over each trace. It is estimated by the method
//! of random groups (Wolter, "Introduction to Variance Estimation", 2007), which does not need a trace's spans to be adjacent.

use std::ops::AddAssign;

use oteld_columnar::index::trace_id_hash;
use serde::{Deserialize, Serialize};

use super::ast::ArithmeticOp;
use super::summary::{QUANTILE_ERROR_MAX, Summary};

/// The number of random groups into which the traces of a sample are divided.
pub(super) const REPLICATES: usize = 16;

/// The 97.5th percentile of Student's distribution with one degree of freedom less than that.
const CRITICAL_VALUE: f64 = 2.131;

/// Fewer traces say too little about the spread of their values to bound a mean.
const MEAN_TRACES_MIN: f64 = 10.0;

/// A range that includes the exact value in 95 % of all samples. An end can be infinite.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Bounds {
    pub lower: f64,
    pub upper: f64,
}

impl Bounds {
    const UNKNOWN: Bounds = Bounds { lower: f64::NEG_INFINITY, upper: f64::INFINITY };

    pub(super) fn exact(value: f64) -> Self {
        Bounds { lower: value, upper: value }
    }

    pub(super) fn divided_by(self, positive: f64) -> Self {
        Bounds { lower: self.lower / positive, upper: self.upper / positive }
    }

    /// Returns the bounds of all results of `op` on values within `self` and `other`.
    pub(super) fn combine(self, op: ArithmeticOp, other: Bounds) -> Self {
        let apply: fn(f64, f64) -> f64 = match op {
            ArithmeticOp::Add => |a, b| a + b,
            ArithmeticOp::Sub => |a, b| a - b,
            ArithmeticOp::Mul => |a, b| a * b,
            ArithmeticOp::Div if other.lower > 0.0 || other.upper < 0.0 => |a, b| a / b,
            _ => return Bounds::UNKNOWN,
        };
        let corners = [self.lower, self.upper].map(|a| [other.lower, other.upper].map(|b| apply(a, b)));
        let corners = corners.as_flattened().iter().copied();
        if corners.clone().any(f64::is_nan) {
            return Bounds::UNKNOWN;
        }
        Bounds {
            lower: corners.clone().fold(f64::INFINITY, f64::min),
            upper: corners.fold(f64::NEG_INFINITY, f64::max),
        }
    }
}

/// Returns the random group of a trace, below [`REPLICATES`]. It is independent of the trace's shard.
pub(super) fn replicate_of(trace_id: &[u8; 16]) -> usize {
    trace_id_hash(trace_id) as usize % REPLICATES
}

/// Estimates of three sums over the traces of a sample, from each trace's span count and the sum of its values. Those of
/// different shards add up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "[f64; 3]", into = "[f64; 3]")]
pub struct TraceMoments {
    count_squares: f64,
    products: f64,
    sum_squares: f64,
}

impl From<[f64; 3]> for TraceMoments {
    fn from([count_squares, products, sum_squares]: [f64; 3]) -> Self {
        TraceMoments { count_squares, products, sum_squares }
    }
}

impl From<TraceMoments> for [f64; 3] {
    fn from(moments: TraceMoments) -> Self {
        [moments.count_squares, moments.products, moments.sum_squares]
    }
}

impl AddAssign for TraceMoments {
    fn add_assign(&mut self, other: Self) {
        self.count_squares += other.count_squares;
        self.products += other.products;
        self.sum_squares += other.sum_squares;
    }
}

impl TraceMoments {
    /// Takes the span count and the sum of the values of each random group.
    pub(super) fn of(counts: &[u32; REPLICATES], sums: &[f64; REPLICATES]) -> Self {
        let groups = REPLICATES as f64;
        let deviations = |values: [f64; REPLICATES]| {
            let mean = values.iter().sum::<f64>() / groups;
            values.map(|value| value - mean)
        };
        let counts = deviations(counts.map(f64::from));
        let sums = deviations(*sums);
        let moment =
            |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>() * groups / (groups - 1.0);
        TraceMoments {
            count_squares: moment(&counts, &counts),
            products: moment(&counts, &sums),
            sum_squares: moment(&sums, &sums),
        }
    }

    /// Returns how many of the `count` spans are in the trace of an average one: the design effect.
    pub(super) fn spans_per_trace(&self, count: u64) -> f64 {
        (self.count_squares / count.max(1) as f64).max(1.0)
    }
}

/// Same as [`TraceMoments::spans_per_trace`], but a trace weighs as much as its values, if none is negative.
pub(super) fn design_effect_of_sum(summary: &Summary) -> f64 {
    let of_count = summary.moments.spans_per_trace(summary.count);
    if summary.min < 0.0 || summary.sum == 0.0 {
        return of_count;
    }
    of_count.max(summary.moments.sum_squares * summary.count as f64 / (summary.sum * summary.sum))
}

/// Approximates the lower percentile of a gamma distribution (Wilson and Hilferty, 1931), which bounds the mean of a Poisson count.
fn poisson_lower(count: f64) -> f64 {
    let root = 1.0 - 1.0 / (9.0 * count) - CRITICAL_VALUE / (3.0 * count.sqrt());
    count * root.max(0.0).powi(3)
}

/// Same as [`poisson_lower`] for the upper percentile. To bound a count, add one more event to it.
fn poisson_upper(count: f64) -> f64 {
    count * (1.0 - 1.0 / (9.0 * count) + CRITICAL_VALUE / (3.0 * count.sqrt())).powi(3)
}

/// Computes bounds for a sample that has `share` of all traces, which is above 0 and below 1. The argument `design_effect`
/// of its methods is the number of spans that say as much as one independent observation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimator {
    pub share: f64,
}

impl Estimator {
    /// Bounds the number of spans, given their `count` in the sample.
    pub(super) fn count(self, count: u64, design_effect: f64) -> Bounds {
        let observed = count as f64;
        let Bounds { lower, upper } = self.total(observed, observed * design_effect, design_effect);
        Bounds { lower: lower.max(observed), upper }
    }

    /// Bounds a total of positive terms, one per trace. In the sample, `squares` is the sum of their squares and `largest` is
    /// a large one. This is the gamma interval of Fay and Feuer (1997), with a finite population correction.
    fn total(self, observed: f64, squares: f64, largest: f64) -> Bounds {
        let unseen = 1.0 - self.share;
        let percentile = |total: f64, variance: f64, of_count: fn(f64) -> f64| {
            let scale = variance / total;
            if scale > 0.0 { scale * of_count(total / scale) } else { total }
        };
        let further = unseen * largest;
        Bounds {
            lower: percentile(observed, unseen * squares, poisson_lower),
            upper: percentile(observed + further, unseen * squares + further * further, poisson_upper),
        }
        .divided_by(self.share)
    }

    pub(super) fn sum(self, summary: &Summary, design_effect: f64) -> Bounds {
        let largest = summary.max.max(-summary.min);
        // Whatever the random groups suggest, the sum varies at least as much as its largest value.
        let usual = summary.sum * summary.sum * design_effect / summary.count as f64;
        let squares = summary.moments.sum_squares.max(largest * largest).max(usual);
        if summary.min >= 0.0 && summary.sum > 0.0 {
            return self.total(summary.sum, squares, largest.max(squares / summary.sum));
        }
        let error = CRITICAL_VALUE * ((1.0 - self.share) * squares).sqrt() + largest;
        if error == 0.0 {
            return Bounds::UNKNOWN;
        }
        Bounds { lower: summary.sum - error, upper: summary.sum + error }.divided_by(self.share)
    }

    pub(super) fn mean(self, summary: &Summary, design_effect: f64) -> Bounds {
        let TraceMoments { count_squares, products, sum_squares } = summary.moments;
        let count = summary.count as f64;
        let traces = count / design_effect;
        if traces < MEAN_TRACES_MIN {
            return Bounds::UNKNOWN;
        }
        let mean = summary.sum / count;
        let residual_squares = (sum_squares - 2.0 * mean * products + mean * mean * count_squares).max(0.0);
        let error = CRITICAL_VALUE * ((1.0 - self.share) * residual_squares).sqrt() / count;
        // Durations are skewed, and most samples have too few of the longest. Allow for one more extreme trace on each side.
        Bounds {
            lower: mean - error - (mean - summary.min) / traces,
            upper: mean + error + (summary.max - mean) / traces,
        }
    }

    /// Bounds the share of the traces beyond the quantile, and looks up the values at those ranks (Woodruff, 1952).
    pub(super) fn quantile(self, summary: &Summary, design_effect: f64, quantile: f64) -> Bounds {
        let traces = summary.count as f64 / design_effect / (1.0 - self.share);
        let tail = quantile.min(1.0 - quantile) * traces;
        // With less than a trace in the tail, the quantile may be beyond all values of the sample.
        let least = Some(poisson_lower(tail)).filter(|least| *least >= 1.0).map(|least| least / traces);
        let most = Some(poisson_upper(tail + 1.0) / traces).filter(|most| *most < 1.0);
        let (lower, upper) = if quantile < 0.5 {
            (least, most)
        } else {
            (most.map(|share| 1.0 - share), least.map(|share| 1.0 - share))
        };
        // Values that are not positive share one bucket.
        let lower = lower.map(|rank| summary.quantile(rank)).filter(|value| *value > 0.0);
        let upper = upper.map(|rank| summary.quantile(rank).max(0.0));
        Bounds {
            lower: lower.map_or(f64::NEG_INFINITY, |value| value / (1.0 + QUANTILE_ERROR_MAX)),
            upper: upper.map_or(f64::INFINITY, |value| value * (1.0 + QUANTILE_ERROR_MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_bounds_of_a_rare_count_include_the_exact_poisson_interval() {
        // The 95 % intervals of Garwood (1936).
        for (count, lower, upper) in
            [(0, 0.0, 3.69), (1, 0.025, 5.57), (10, 4.8, 18.39), (100, 81.36, 121.63)]
        {
            let share = 1e-6;
            let bounds = Estimator { share }.count(count, 1.0).divided_by(1.0 / share);
            assert!(bounds.lower <= lower && bounds.lower >= 0.9 * lower - 0.1, "{count}: {bounds:?}");
            assert!(bounds.upper >= upper && bounds.upper <= 1.15 * upper, "{count}: {bounds:?}");
        }
    }

    proptest! {
        #[test]
        fn combined_bounds_include_the_result_of_any_operands_within_them(
            mut left in prop::array::uniform3(-9.0..9.0_f64),
            mut right in prop::array::uniform3(-9.0..9.0_f64),
        ) {
            left.sort_by(f64::total_cmp);
            right.sort_by(f64::total_cmp);
            let [a, b] = [left, right].map(|[lower, _, upper]| Bounds { lower, upper });
            let results = [
                (ArithmeticOp::Add, left[1] + right[1]),
                (ArithmeticOp::Sub, left[1] - right[1]),
                (ArithmeticOp::Mul, left[1] * right[1]),
                (ArithmeticOp::Div, left[1] / right[1]),
            ];
            for (op, result) in results {
                let bounds = a.combine(op, b);
                prop_assert!(bounds.lower <= result && result <= bounds.upper, "{op}: {bounds:?}");
            }
        }
    }
}
