//! Corrects the samples of recording rules.

use std::collections::{BTreeMap, BTreeSet};

use oteld_query::QueryError;
use oteld_query::promql::{Labels, MatrixSeries, Sample, Timeline, is_stale};

use super::{History, Pass, RuleRevision, chunks, equal, samples_of, times};
use crate::group::Rule;
use crate::series::{self, stale_marker};

/// Sums depend on the order of their terms. A correction counts as a change, so rounding errors must cause none.
const RELATIVE_ERROR_MAX: f64 = 1e-9;

type SamplesByTime = BTreeMap<i64, Sample>;

/// What the rules of one metric should have written at some steps.
struct Expected {
    steps: Timeline,
    series: BTreeMap<Labels, SamplesByTime>,
    /// The steps that are left as they are.
    errors: BTreeMap<i64, String>,
    /// Whether no other group writes this metric at these times.
    is_exclusive: bool,
}

impl<B: History> Pass<'_, B> {
    /// Writes the samples of `rules` that are missing or differ. All of them record the same metric.
    pub(super) async fn correct(&mut self, rules: &[&Rule]) -> Result<RuleRevision, QueryError> {
        let Rule { name, labels, .. } = rules[0];
        let common =
            labels.iter().filter(|(name, value)| rules.iter().all(|of| of.labels.get(*name) == Some(value)));
        let mut matchers = Vec::from_iter(common.map(|(name, value)| equal(name, value)));
        matchers.push(equal("__name__", name));

        let is_exclusive = !self.backend.is_shared(name);
        let mut errors = BTreeMap::new();
        for steps in chunks(self.steps) {
            let mut expected =
                Expected { steps, series: BTreeMap::new(), errors: BTreeMap::new(), is_exclusive };
            for rule in rules {
                let results = self.evaluate(rule, steps).await?;
                expected.errors.extend(results.errors);
                let rule = (*rule).clone();
                let limit = self.tick.group.limit;
                expected = self.backend.compute(move || expected.with(&rule, limit, &results.series)).await;
            }
            errors.extend(expected.errors.clone());

            let stored =
                self.backend.samples(matchers.clone(), steps.start_ms - steps.step_ms..=steps.end_ms).await?;
            let corrections = self.backend.compute(move || expected.corrections(&stored)).await;
            if !corrections.is_empty() {
                self.backend.correct(corrections).await?;
            }
        }
        Ok(RuleRevision { errors, ..RuleRevision::default() })
    }
}

impl Expected {
    /// Adds the results of a rule, and fails the steps at which its evaluation fails.
    fn with(mut self, rule: &Rule, limit: usize, results: &[MatrixSeries]) -> Self {
        let mut by_time = BTreeMap::<i64, BTreeSet<usize>>::new();
        let mut numbers = BTreeMap::new();
        for result in results {
            let labels = series::recorded_labels(rule, result.labels.clone());
            let count = numbers.len();
            let number = *numbers.entry(labels.clone()).or_insert(count);
            let samples = self.series.entry(labels).or_default();
            for (time_ms, sample) in samples_of(result) {
                let present = by_time.entry(time_ms).or_default();
                if !present.insert(number) {
                    self.errors.insert(time_ms, series::collision(&result.labels).message);
                } else if let Err(error) = series::check_limit(limit, present.len()) {
                    self.errors.insert(time_ms, error.message);
                }
                samples.insert(time_ms, sample);
            }
        }
        self
    }

    /// Returns the samples that turn `stored` into the expected ones. It must begin one step earlier.
    fn corrections(mut self, stored: &[MatrixSeries]) -> Vec<(Labels, i64, Sample)> {
        let stored = BTreeMap::from_iter(stored.iter().map(|series| (&series.labels, series)));
        for labels in stored.keys().filter(|_| self.is_exclusive) {
            self.series.entry((*labels).clone()).or_default();
        }
        let mut corrections = Vec::new();
        for (labels, expected) in &self.series {
            let stored =
                SamplesByTime::from_iter(stored.get(labels).into_iter().flat_map(|of| samples_of(of)));
            let value_at = |time_ms| stored.get(&time_ms).filter(|sample| !is_marker(sample));
            let mut is_open = value_at(self.steps.start_ms - self.steps.step_ms).is_some();
            for time_ms in times(self.steps).filter(|time_ms| !self.errors.contains_key(time_ms)) {
                let is_ended = || stored.range(time_ms - 1..=time_ms).any(|(_, sample)| is_marker(sample));
                let correction = match (expected.get(&time_ms), value_at(time_ms)) {
                    (Some(expected), Some(stored)) if is_close(expected, stored) => None,
                    (Some(expected), _) => Some(expected.clone()),
                    (None, Some(_)) => Some(stale_marker()),
                    (None, None) => (is_open && !is_ended()).then(stale_marker),
                };
                corrections.extend(correction.map(|sample| (labels.clone(), time_ms, sample)));
                is_open = expected.contains_key(&time_ms);
            }
        }
        corrections
    }
}

fn is_marker(sample: &Sample) -> bool {
    matches!(sample, Sample::Float(value) if is_stale(*value))
}

fn is_close(a: &Sample, b: &Sample) -> bool {
    let is_close = |a: f64, b: f64| {
        a == b || a.is_nan() && b.is_nan() || (a - b).abs() <= RELATIVE_ERROR_MAX * a.abs().min(b.abs())
    };
    match (a, b) {
        (Sample::Float(a), Sample::Float(b)) => is_close(*a, *b),
        (Sample::Histogram(a), Sample::Histogram(b)) => is_close(a.count, b.count) && is_close(a.sum, b.sum),
        _ => false,
    }
}
