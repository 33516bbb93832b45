//! Two-sample tests, and the search for the start of a change.
//!
//! Each test returns a *surprise*: the logarithm of its likelihood ratio. Chance alone reaches a surprise `s` with a
//! probability of at most about `exp(-s)` (the Chernoff bound), so no distribution tables are needed.

use std::ops::Range;

use crate::timeline::Sample;

/// The bound on the probability that any of the comparisons of one kind is significant by chance.
const CHANCE_MAX: f64 = 0.01;
/// A few durations often agree by chance, and hide a long tail. So their variance is estimated as if there were this many
/// more, with this variance of their logarithms (Smyth, "Linear models and empirical Bayes methods", 2004).
const PRIOR_SAMPLES: f64 = 2.0;
const PRIOR_VARIANCE: f64 = 1.0;

/// Returns the surprise that is significant among so many comparisons (Bonferroni's correction).
pub(super) fn surprise_min(comparisons: usize) -> f64 {
    (comparisons.max(1) as f64 / CHANCE_MAX).ln()
}

/// One step of a time series.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub start_unix_nano: u64,
    /// What the value is proportional to while nothing changes, such as the number of spans.
    pub exposure: f64,
    pub value: f64,
}

/// A number of events, and what it is proportional to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Count {
    pub events: f64,
    pub exposure: f64,
}

impl Count {
    pub(super) fn sum(points: &[Point]) -> Self {
        Count {
            events: points.iter().map(|point| point.value).sum(),
            exposure: points.iter().map(|point| point.exposure).sum(),
        }
    }

    /// Returns the events per exposure.
    pub(super) fn rate(self) -> f64 {
        self.events / self.exposure
    }

    /// Returns the rest of the exposure, such as the spans that did not fail.
    pub(super) fn others(self) -> Self {
        Count { events: self.exposure - self.events, ..self }
    }
}

/// Compares the rates of two Poisson counts. Without exposure in either, nothing is surprising.
pub(super) fn surprise_of_rates(a: Count, b: Count) -> f64 {
    if a.exposure == 0.0 || b.exposure == 0.0 {
        return 0.0;
    }
    let rate = (a.events + b.events) / (a.exposure + b.exposure);
    let term = |of: Count| of.events * (of.events / (rate * of.exposure)).ln();
    [a, b].into_iter().filter(|of| of.events > 0.0).map(term).sum()
}

/// Compares the shares of the events among their exposures (the G-test).
pub(super) fn surprise_of_shares(a: Count, b: Count) -> f64 {
    surprise_of_rates(a, b) + surprise_of_rates(a.others(), b.others())
}

/// Returns by which factor the counts of `points` vary more than independent events would, at least 1. Events that come in
/// bursts of 50 have a dispersion of about 50, and a test must count each burst once (a quasi-Poisson model).
pub(super) fn dispersion(points: &[Point]) -> f64 {
    let exposed = || points.iter().filter(|point| point.exposure > 0.0);
    let events: f64 = exposed().map(|point| point.value).sum();
    let degrees = exposed().count().saturating_sub(1);
    if events == 0.0 || degrees == 0 {
        return 1.0;
    }
    let rate = events / exposed().map(|point| point.exposure).sum::<f64>();
    let residual = |point: &Point| (point.value - rate * point.exposure).powi(2) / (rate * point.exposure);
    (exposed().map(residual).sum::<f64>() / degrees as f64).max(1.0)
}

/// Compares the logarithms of two samples of durations with a t-test, in which a trace counts once. `usual_steps` are the
/// steps of `usual`.
pub(super) fn surprise_of_durations(sample: Sample, usual: Sample, usual_steps: &[(u64, Sample)]) -> f64 {
    let size = |of: Sample| of.traces.max(1) as f64;
    let squares = |of: Sample| size(of) * of.log_variance();
    let degrees = size(sample) + size(usual) - 2.0 + PRIOR_SAMPLES;
    let pooled = (squares(sample) + squares(usual) + PRIOR_SAMPLES * PRIOR_VARIANCE) / degrees;

    // The spans of one step share pauses and queues, so steps can differ by more than their sizes explain.
    let deviation =
        |(_, step): &(u64, Sample)| step.count as f64 * (step.mean_log() - usual.mean_log()).powi(2);
    let between_steps =
        usual_steps.iter().map(deviation).sum::<f64>() / (usual_steps.len().max(2) - 1) as f64;

    // With only the pooled variance, one outlier among a few spans would be significant against a large baseline.
    let squared_error = |of: Sample| {
        let own = squares(of) / (size(of) - 1.0).max(1.0);
        (pooled.max(own) / size(of)).max(between_steps / of.count as f64)
    };
    let squared_t =
        (sample.mean_log() - usual.mean_log()).powi(2) / (squared_error(sample) + squared_error(usual));
    degrees / 2.0 * (squared_t / degrees).ln_1p()
}

/// The direction of a change, with the value per exposure that separates changed steps from usual ones.
#[derive(Clone, Copy, Debug)]
pub(super) enum Level {
    Above(f64),
    Below(f64),
}

/// Returns the run of `points` that passes `level` by the greatest total, among those that reach the position `end_min`
/// (Page's CUSUM).
pub(super) fn greatest_run(points: &[Point], level: Level, end_min: usize) -> Option<Range<usize>> {
    let mut start = 0;
    let mut sum = 0.0;
    let mut best_run = None;
    let mut best_sum = 0.0;
    for (index, point) in points.iter().enumerate() {
        if sum <= 0.0 {
            start = index;
            sum = 0.0;
        }
        sum += match level {
            Level::Above(level) => point.value - level * point.exposure,
            Level::Below(level) => level * point.exposure - point.value,
        };
        if index >= end_min && sum > best_sum {
            best_run = Some(start..index + 1);
            best_sum = sum;
        }
    }
    best_run
}
