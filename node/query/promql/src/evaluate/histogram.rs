//! `histogram_quantile(s)` and `histogram_fraction`, including the algorithms for classic histograms
//! (`BucketQuantile` in Prometheus' `promql/quantile.go`).

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::super::ast::Node;
use super::super::labels::{Labels, METRIC_NAME};
use super::super::native::NativeHistogram;
use super::super::number::format_short;
use super::annotations::for_metric;
use super::{
    Column, Evaluator, Finding, Findings, Histograms, Position, Timeline, drop_empty, native, text,
    without_names,
};

/// Relative differences between bucket counts below this threshold are treated as rounding errors.
const SMALL_DELTA: f64 = 1e-12;

#[derive(Clone, Copy, Debug)]
struct Bucket {
    upper_bound: f64,
    /// Cumulative number of observations up to the bucket's upper bound.
    count: f64,
}

/// The classic and the native histogram with one label set.
#[derive(Default)]
struct HistogramSeries {
    labels: Labels,
    /// The upper bound and the values of each classic bucket, sorted by bound.
    classic: Vec<(f64, Vec<Option<f64>>)>,
    native: Histograms,
}

/// A histogram at one step.
enum Distribution<'a> {
    Classic(&'a mut Vec<Bucket>),
    Native(&'a NativeHistogram),
}

impl Distribution<'_> {
    fn quantile(self, q: f64, findings: &mut Findings) -> f64 {
        match self {
            Distribution::Native(histogram) => native::quantile(q, histogram, findings),
            Distribution::Classic(buckets) => {
                let (value, is_corrected) = bucket_quantile(q, buckets);
                if is_corrected {
                    findings.insert(Finding::NotMonotonic);
                }
                value
            }
        }
    }
}

impl Evaluator<'_> {
    pub(super) fn histogram_quantile(
        &mut self,
        args: &[Node],
        at: &[Position],
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let quantiles = self.scalar(&args[0], when)?;
        self.warn_of_quantiles(&quantiles, at[0]);
        let all = self.histogram_series(&args[1], at[1], when)?;
        without_names(
            self.estimate(&all, at[1], when, |step, of, findings| of.quantile(quantiles[step], findings))?,
        )
    }

    pub(super) fn histogram_quantiles(
        &mut self,
        args: &[Node],
        at: &[Position],
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let all = self.histogram_series(&args[0], at[0], when)?;
        let label = text(&args[1])?;
        let mut results = Vec::new();
        super::relabel::check_name(label, "histogram_quantiles")?;
        for (arg, arg_at) in args.iter().zip(at).skip(2) {
            let quantiles = self.scalar(arg, when)?;
            self.warn_of_quantiles(&quantiles, *arg_at);
            for column in
                self.estimate(&all, at[0], when, |step, of, findings| of.quantile(quantiles[step], findings))?
            {
                // A quantile that changes between steps splits the series.
                let mut slots: HashMap<u64, usize> = HashMap::new();
                for step in (0..when.steps()).filter(|step| column.is_at(*step)) {
                    let slot = *slots.entry(quantiles[step].to_bits()).or_insert(results.len());
                    if slot == results.len() {
                        let mut labels = column.labels.clone();
                        self.set_label(&mut labels, label, &quantile_label(quantiles[step]))?;
                        results.push(Column::empty(labels, when.steps(), &mut self.reservation)?);
                    }
                    results[slot].values[step] = column.values[step];
                }
                self.reservation.release(Column::float_bytes(when.steps()));
            }
        }
        without_names(results)
    }

    pub(super) fn histogram_fraction(
        &mut self,
        args: &[Node],
        at: &[Position],
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let lower = self.scalar(&args[0], when)?;
        let upper = self.scalar(&args[1], when)?;
        let all = self.histogram_series(&args[2], at[2], when)?;
        without_names(self.estimate(&all, at[2], when, |step, of, findings| match of {
            Distribution::Classic(buckets) => bucket_fraction(lower[step], upper[step], buckets),
            Distribution::Native(histogram) => {
                native::fraction(lower[step], upper[step], histogram, findings)
            }
        })?)
    }

    /// Evaluates `input`, and groups its `le` series into classic histograms.
    fn histogram_series(
        &mut self,
        input: &Node,
        at: Position,
        when: &Timeline,
    ) -> Result<Vec<HistogramSeries>, QueryError> {
        let columns = self.vector(input, when)?;
        let mut all = Vec::new();
        let mut slots = HashMap::new();
        let mut slot = |labels: Labels, all: &mut Vec<HistogramSeries>| match slots.entry(labels) {
            Entry::Occupied(slot) => Ok::<usize, QueryError>(*slot.get()),
            Entry::Vacant(slot) => {
                self.reservation.add(2 * (Column::float_bytes(0) + slot.key().shallow_bytes()))?;
                all.push(HistogramSeries { labels: slot.key().clone(), ..HistogramSeries::default() });
                Ok(*slot.insert(all.len() - 1))
            }
        };
        for Column { labels, values, histograms } in columns {
            let le = labels.get("le");
            let has_floats = values.iter().any(Option::is_some);
            match le.parse() {
                _ if !has_floats => {}
                Ok(bound) => {
                    let slot = slot(labels.without(&["le"]), &mut all)?;
                    all[slot].classic.push((bound, values));
                }
                Err(_) => {
                    let warning = "bucket label \"le\" is missing or has a malformed value";
                    self.notes
                        .warn(&format!("{warning} of {le:?}{}", for_metric(labels.get(METRIC_NAME))), at);
                }
            }
            if !histograms.is_empty() {
                let slot = slot(labels, &mut all)?;
                all[slot].native = histograms;
            }
        }
        all.iter_mut().for_each(|series| series.classic.sort_by(|a, b| a.0.total_cmp(&b.0)));
        Ok(all)
    }

    /// Maps each histogram to a number with `f(step, histogram, findings)`.
    fn estimate(
        &mut self,
        all: &[HistogramSeries],
        at: Position,
        when: &Timeline,
        f: impl Fn(usize, Distribution<'_>, &mut Findings) -> f64,
    ) -> Result<Vec<Column>, QueryError> {
        let mut results = Vec::with_capacity(all.len());
        let mut buckets = Vec::new();
        for HistogramSeries { labels, classic, native } in all {
            let mut column = Column::empty(labels.clone(), when.steps(), &mut self.reservation)?;
            let mut findings = Findings::default();
            for (step, value) in column.values.iter_mut().enumerate() {
                cancellation_point();
                let distribution =
                    match (present(classic, step, &mut buckets), native.get(step).and_then(Option::as_deref))
                    {
                        (Some(()), Some(_)) => findings.reject(Finding::MixedClassicAndNative),
                        (Some(()), None) => Some(Distribution::Classic(&mut buckets)),
                        (None, native) => native.map(Distribution::Native),
                    };
                *value = distribution.map(|distribution| f(step, distribution, &mut findings));
            }
            self.notes.add_all(&findings, labels.get(METRIC_NAME), at);
            results.push(column);
        }
        Ok(drop_empty(results))
    }
}

/// Formats a quantile as OpenMetrics does: a whole number ends in `.0`.
fn quantile_label(quantile: f64) -> String {
    let text = format_short(quantile);
    if text.parse::<i64>().is_ok() { text + ".0" } else { text }
}

/// Fills `buckets` with the buckets that have a value at `step`. Returns `None` if there are none.
fn present(parts: &[(f64, Vec<Option<f64>>)], step: usize, buckets: &mut Vec<Bucket>) -> Option<()> {
    buckets.clear();
    buckets.extend(parts.iter().filter_map(|(upper_bound, values)| {
        Some(Bucket { upper_bound: *upper_bound, count: values[step]? })
    }));
    (!buckets.is_empty()).then_some(())
}

/// Returns the `q`-quantile and whether the counts had to be made monotonic. `buckets` must be non-empty and
/// sorted by bound.
fn bucket_quantile(q: f64, buckets: &mut Vec<Bucket>) -> (f64, bool) {
    if q.is_nan() {
        return (f64::NAN, false);
    }
    if !(0.0..=1.0).contains(&q) {
        return (if q < 0.0 { f64::NEG_INFINITY } else { f64::INFINITY }, false);
    }
    if buckets[buckets.len() - 1].upper_bound != f64::INFINITY {
        return (f64::NAN, false);
    }

    // The search needs distinct bounds and cumulative counts, which rounding or partial data can violate.
    coalesce(buckets);
    let forced = make_monotonic(buckets);
    let last = buckets.len() - 1;
    let observations = buckets[last].count;
    if last == 0 || observations == 0.0 || observations.is_nan() {
        return (f64::NAN, forced);
    }

    // A bucket with an infinite bound cannot be interpolated, so its finite bound is the result.
    let mut rank = q * observations;
    let found = buckets[..last].iter().position(|bucket| bucket.count >= rank).unwrap_or(last);
    if found == last {
        return (buckets[last - 1].upper_bound, forced);
    }
    let bucket = buckets[found];
    if found == 0 && bucket.upper_bound <= 0.0 {
        return (bucket.upper_bound, forced);
    }

    // Assume a uniform distribution within the bucket. A positive first bucket starts at zero.
    let mut lower_bound = 0.0;
    let mut count = bucket.count;
    if found > 0 {
        lower_bound = buckets[found - 1].upper_bound;
        count -= buckets[found - 1].count;
        rank -= buckets[found - 1].count;
    }
    (lower_bound + (bucket.upper_bound - lower_bound) * (rank / count), forced)
}

/// Merges buckets whose `le` labels differ as text but are numerically equal.
fn coalesce(buckets: &mut Vec<Bucket>) {
    buckets.dedup_by(|next, kept| {
        let same = next.upper_bound == kept.upper_bound;
        if same {
            kept.count += next.count;
        }
        same
    });
}

/// Returns the fraction of observations between `lower` and `upper` (`BucketFraction` in Prometheus'
/// `promql/quantile.go`). `buckets` must be non-empty and sorted by bound.
fn bucket_fraction(lower: f64, upper: f64, buckets: &mut Vec<Bucket>) -> f64 {
    if buckets[buckets.len() - 1].upper_bound != f64::INFINITY {
        return f64::NAN;
    }
    coalesce(buckets);
    let count = buckets[buckets.len() - 1].count;
    if count == 0.0 || lower.is_nan() || upper.is_nan() {
        return f64::NAN;
    }
    if lower >= upper {
        return 0.0;
    }

    // Estimates the rank of `value`, assuming a uniform distribution within its bucket.
    let below = |value: f64| {
        let mut lower_bound = if buckets[0].upper_bound <= 0.0 { f64::NEG_INFINITY } else { 0.0 };
        let mut rank = 0.0;
        for bucket in buckets.iter() {
            if lower_bound >= value {
                return rank;
            }
            if bucket.upper_bound > value {
                // Cannot interpolate within a bucket that has no lower bound.
                return if lower_bound == f64::NEG_INFINITY {
                    bucket.count
                } else {
                    let width = bucket.upper_bound - lower_bound;
                    rank + (bucket.count - rank) * (value - lower_bound) / width
                };
            }
            (lower_bound, rank) = (bucket.upper_bound, bucket.count);
        }
        count
    };

    // The counts were not made monotonic, so a rank can exceed the total.
    (below(upper).min(count) - below(lower).min(count)) / count
}

/// Makes cumulative counts non-decreasing. Returns whether any correction was larger than a rounding error.
fn make_monotonic(buckets: &mut [Bucket]) -> bool {
    let mut forced = false;
    let mut previous = buckets[0].count;
    for bucket in &mut buckets[1..] {
        let difference = (bucket.count - previous).abs();
        if difference < SMALL_DELTA * (bucket.count.abs() + previous.abs()) {
            bucket.count = previous;
        } else if bucket.count < previous {
            bucket.count = previous;
            forced = true;
        } else {
            previous = bucket.count;
        }
    }
    forced
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quantile(q: f64, buckets: &[(f64, f64)]) -> (f64, bool) {
        let mut buckets = buckets
            .iter()
            .map(|(upper_bound, count)| Bucket { upper_bound: *upper_bound, count: *count })
            .collect();
        bucket_quantile(q, &mut buckets)
    }

    #[test]
    fn the_quantile_is_interpolated_in_its_bucket() {
        let buckets = [(0.1, 10.0), (0.2, 30.0), (f64::INFINITY, 40.0)];
        assert_eq!(quantile(0.5, &buckets), (0.15000000000000002, false));
        assert_eq!(quantile(0.125, &buckets), (0.05, false));
        assert_eq!(quantile(0.99, &buckets), (0.2, false));
        assert_eq!(quantile(2.0, &buckets).0, f64::INFINITY);
        assert!(quantile(0.5, &buckets[..2]).0.is_nan());
        assert!(quantile(0.5, &[(1.0, 0.0), (f64::INFINITY, 0.0)]).0.is_nan());
        assert_eq!(quantile(0.5, &[(-1.0, 4.0), (f64::INFINITY, 4.0)]).0, -1.0);
    }

    #[test]
    fn non_monotonic_counts_are_corrected() {
        let buckets = [(1.0, 10.0), (2.0, 8.0), (f64::INFINITY, 20.0)];
        assert_eq!(quantile(0.5, &buckets), (1.0, true));
        let rounding = [(1.0, 10.0), (2.0, 10.0 - 1e-13), (f64::INFINITY, 20.0)];
        assert_eq!(quantile(0.5, &rounding), (1.0, false));
    }
}
