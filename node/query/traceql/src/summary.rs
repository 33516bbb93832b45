//! The partial aggregate of a TraceQL metrics query, with an exponential histogram for quantiles.

use oteld_query_foundation::math::ExponentialHistogram;
use oteld_query_foundation::vectorized::Statistics;
use serde::{Deserialize, Serialize};

use super::confidence::TraceMoments;

/// A count and a sum per bucket. 32 buckets per power of two bound the quantile error at about 2%.
pub type Histogram = ExponentialHistogram<(u64, f64), 5>;

/// The largest ratio of two values in one bucket, less 1.
pub(super) const QUANTILE_ERROR_MAX: f64 = 0.022;

/// Statistics of a set of values: count, sum, minimum, maximum and an optional histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Summary {
    pub count: u64,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
    pub buckets: Histogram,
    /// The greatest exemplar, if the request asked for exemplars.
    pub exemplar: Option<Exemplar>,
    /// Zero unless the values are a sample.
    pub(super) moments: TraceMoments,
}

/// A span that contributed to a sample. Exemplars are ordered by their fields, so every replica selects the same one.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Exemplar {
    /// The span's value of the aggregated field; 0 if spans are only counted.
    pub value: f64,
    pub start_unix_nano: u64,
    pub trace_id: [u8; 16],
}

impl Summary {
    pub(super) fn new(statistics: &Statistics, buckets: Histogram) -> Self {
        let Statistics { count, min, max, .. } = *statistics;
        Summary {
            count,
            sum: statistics.sum(),
            min,
            max,
            buckets,
            exemplar: None,
            moments: TraceMoments::default(),
        }
    }

    /// Estimates a quantile (0 to 1) from the histogram.
    pub fn quantile(&self, quantile: f64) -> f64 {
        let rank = (quantile.clamp(0.0, 1.0) * self.count as f64).ceil().max(1.0) as u64;
        if rank >= self.count {
            return self.max;
        }
        let mut seen = 0;
        let bucket = self.buckets.0.iter().map(|(_, bucket)| bucket).find(|(count, _)| {
            seen += count;
            seen >= rank
        });
        // Use the bucket's mean, which is exact if the bucket holds a single value.
        bucket.map_or(self.max, |(count, sum)| sum / *count as f64)
    }

    /// Rounds the upper bound of each non-empty bucket up to a power of two and yields the exponent.
    /// Exponents may repeat.
    pub fn powers(&self) -> impl Iterator<Item = i32> {
        self.buckets.by_power().map(|(power, _)| power)
    }

    /// Returns the number of values in `(2^(power-1), 2^power]`.
    pub fn count_of_power(&self, power: i32) -> u64 {
        let of_power = self.buckets.by_power().filter(|(other, _)| *other == power);
        of_power.map(|(_, (count, _))| count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(values: impl Iterator<Item = f64> + Clone) -> Summary {
        let mut histogram = Histogram::default();
        values.clone().for_each(|value| histogram.record(value, (1, value)));
        Summary::new(&Statistics::of(values), histogram)
    }

    #[test]
    fn quantiles_are_accurate_after_merging() {
        let values = |first, step| (first..=1000).step_by(step).map(|n| f64::from(n) / 100.0);
        let mut all = Summary { buckets: summary(values(1, 2)).buckets, ..summary(values(1, 1)) };
        all.buckets.merge(summary(values(2, 2)).buckets.0);
        for (quantile, value) in [(0.0, 0.01), (0.5, 5.0), (0.9, 9.0), (0.99, 9.9), (1.0, 10.0)] {
            let found = all.quantile(quantile);
            assert!((found - value).abs() <= 0.022 * value, "{quantile}: {found}");
        }
        let few = summary([4.0, 2.0, 3.0].into_iter());
        assert_eq!([0.1, 0.5, 0.9].map(|quantile| few.quantile(quantile)), [2.0, 3.0, 4.0]);
        assert_eq!((all.count_of_power(3), all.count_of_power(4)), (400, 200), "above 4, and above 8");
    }
}
