//! Sums, means, variances and quantiles with the same numerical precision as Prometheus.

use oteld_query_foundation::math::{self, NonFinite};

/// A compensated sum (Kahan and Neumaier).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sum {
    sum: f64,
    compensation: f64,
}

impl Sum {
    pub(super) fn from_parts(sum: f64, compensation: f64) -> Self {
        Sum { sum, compensation }
    }

    pub(super) fn into_parts(self) -> (f64, f64) {
        (self.sum, self.compensation)
    }

    pub(super) fn plus(mut self, other: Sum) -> Sum {
        self.compensation += other.compensation;
        self.add(other.sum);
        self
    }

    pub(crate) fn add(&mut self, value: f64) {
        let sum = self.sum + value;
        if sum.is_infinite() {
            self.compensation = 0.0;
        } else if self.sum.abs() >= value.abs() {
            self.compensation += (self.sum - sum) + value;
        } else {
            self.compensation += (value - sum) + self.sum;
        }
        self.sum = sum;
    }

    /// Treats `self` as the mean of `count - 1` values and returns the mean including `value`.
    fn mean_with(self, value: f64, count: f64) -> Sum {
        let kept = (count - 1.0) / count;
        let mut mean = Sum { sum: kept * self.sum, compensation: kept * self.compensation };
        mean.add(value / count);
        mean
    }

    pub(crate) fn total(self) -> f64 {
        if self.sum.is_infinite() { self.sum } else { self.sum + self.compensation }
    }
}

pub(crate) fn sum(values: impl Iterator<Item = f64>) -> f64 {
    let mut sum = Sum::default();
    values.for_each(|value| sum.add(value));
    sum.total()
}

/// Computes the mean from the sum, switching to an incremental mean if the sum overflows (`funcAvgOverTime`
/// in Prometheus' `promql/functions.go`).
#[inline]
pub(super) fn mean(values: &[f64]) -> f64 {
    let Sum { sum, compensation } = finite_sum(values);
    let count = values.len() as f64;
    if compensation.is_finite() { sum / count + compensation / count } else { guarded_mean(values) }
}

/// Same as repeated [`Sum::add`] without its unpredictable branches (Knuth's TwoSum). The compensation is not finite if
/// a value or an intermediate result is not.
#[inline]
fn finite_sum(values: &[f64]) -> Sum {
    values.iter().fold(Sum::default(), |Sum { sum: before, compensation }, value| {
        let sum = before + value;
        let added = sum - before;
        Sum { sum, compensation: compensation + ((before - (sum - added)) + (value - added)) }
    })
}

#[cold]
fn guarded_mean(values: &[f64]) -> f64 {
    let mut sum = Sum::default();
    for (before, value) in values.iter().enumerate() {
        let mut next = sum;
        next.add(*value);
        if before > 0 && next.sum.is_infinite() {
            let count = before as f64;
            let mean = Sum { sum: sum.sum / count, compensation: sum.compensation / count };
            let rest = values.iter().enumerate().skip(before);
            let mean = rest.fold(mean, |mean, (before, value)| mean.mean_with(*value, before as f64 + 1.0));
            return mean.sum + mean.compensation;
        }
        sum = next;
    }
    let count = values.len() as f64;
    sum.sum / count + sum.compensation / count
}

/// The population variance (Welford).
pub(crate) fn variance(values: &[f64]) -> f64 {
    let mut mean = Sum::default();
    let mut squares = Sum::default();
    for (count, value) in values.iter().enumerate() {
        let delta = value - mean.total();
        mean.add(delta / (count as f64 + 1.0));
        squares.add(delta * (value - mean.total()));
    }
    squares.total() / values.len() as f64
}

/// The quantile with linear interpolation between neighbours. NaN sorts first.
pub(super) fn quantile(q: f64, values: Vec<f64>) -> f64 {
    math::quantile(q, values, NonFinite::NanFirst)
}

/// Returns the smaller value, ignoring NaN unless both are NaN.
pub(super) fn min(a: f64, b: f64) -> f64 {
    if b < a || a.is_nan() { b } else { a }
}

/// Returns the larger value, ignoring NaN unless both are NaN.
pub(super) fn max(a: f64, b: f64) -> f64 {
    if b > a || a.is_nan() { b } else { a }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_branch_free_mean_equals_the_guarded_one(values in proptest::collection::vec(proptest::num::f64::ANY, 1..12)) {
            let fast = mean(&values);
            let guarded = guarded_mean(&values);
            proptest::prop_assert!(fast == guarded || fast.is_nan() && guarded.is_nan());
        }
    }

    #[test]
    fn a_mean_survives_the_overflow_of_its_sum() {
        let big = 1.7e308;
        assert_eq!(mean(&[big, big]), big);
        assert!(mean(&[big, big, big, -big, -big, -big]).abs() < big * 1e-16);
        assert_eq!(mean(&[1.0, f64::INFINITY, 2.0]), f64::INFINITY);
        assert!(mean(&[f64::INFINITY, f64::NEG_INFINITY]).is_nan());
        assert_eq!(mean(&[1.0, 2.0, 6.0]), 3.0);
    }
}
