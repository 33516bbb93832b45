//! Chooses the shards from which a metrics query is estimated (`docs/design/query-execution.md`).
//!
//! A trace's shard is a hash of its id, so any shards are a uniform sample of whole traces. A query first reads a small sample,
//! which tells how many shards it needs.

use super::ast::SampleHint;

/// The share of the traces in the first sample.
const FIRST_SHARE: f64 = 1.0 / 32.0;

/// A larger sample would save too little time to be worth its error.
const SHARE_MAX: f64 = 1.0 / 4.0;

/// A sample that reads fewer spans takes only milliseconds, so it might as well be larger.
const INSPECTED_SPANS_MIN: f64 = 100_000.0;

/// The first `sampled` of every `of` shards, in each shard layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardSample {
    pub sampled: u32,
    /// Divides the shard counts of all layouts in the query's range, so that each has the same share.
    pub of: u32,
}

/// What follows the evaluation of a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextSample {
    /// Its estimate is the result.
    Sufficient,
    Larger(ShardSample),
    /// The query must be evaluated exactly.
    AllShards,
}

impl ShardSample {
    /// Returns the first sample for `hint`, as a multiple of `1 / of`; `None` if the query must read all shards.
    pub(super) fn first(hint: SampleHint, of: u32) -> Option<Self> {
        match hint {
            SampleHint::Exact => None,
            SampleHint::Adaptive => {
                Self::at_least(FIRST_SHARE, of).filter(|sample| sample.share() <= SHARE_MAX)
            }
            SampleHint::Share(share) => Self::at_least(share, of),
        }
    }

    /// Returns the sample that has about `spans_max` of so many `spans`; `None` if it would save too little.
    pub fn limited_to(spans_max: u64, spans: u64, of: u32) -> Option<Self> {
        Self::at_least(spans_max as f64 / spans.max(1) as f64, of)
            .filter(|sample| sample.share() <= 2.0 * SHARE_MAX)
    }

    fn at_least(share: f64, of: u32) -> Option<Self> {
        let sampled = ((share * f64::from(of)).ceil() as u32).max(1);
        (sampled < of).then_some(ShardSample { sampled, of })
    }

    /// Returns the share of all traces that the sample has.
    pub fn share(self) -> f64 {
        f64::from(self.sampled) / f64::from(self.of)
    }

    /// Returns how many of the `shards` of a layout are in the sample.
    pub fn shards_among(self, shards: u32) -> u32 {
        (u64::from(shards) * u64::from(self.sampled)).div_ceil(self.of.into()) as u32
    }

    /// Decides on an adaptive sample that has read `inspected_spans`, and `adequacy` times the traces that its estimate needs.
    pub(super) fn next(self, inspected_spans: u64, adequacy: f64) -> NextSample {
        let adequacy = adequacy.min(inspected_spans as f64 / INSPECTED_SPANS_MIN);
        if adequacy >= 1.0 {
            return NextSample::Sufficient;
        }
        // With a margin, the next sample rarely falls short by chance.
        let larger = Self::at_least(1.25 * self.share() / adequacy, self.of);
        larger.filter(|sample| sample.share() <= SHARE_MAX).map_or(NextSample::AllShards, NextSample::Larger)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_grows_until_it_is_precise_or_saves_little() {
        let sample = |sampled| ShardSample { sampled, of: 64 };
        assert_eq!(ShardSample::first(SampleHint::Adaptive, 64), Some(sample(2)));
        for (inspected_spans, adequacy, expected) in [
            (100_000, 1.0, NextSample::Sufficient),
            (100_000, 0.99, NextSample::Larger(sample(3))),
            (25_000, 9.0, NextSample::Larger(sample(10))),
            (100_000, 0.1, NextSample::AllShards),
            (0, 0.0, NextSample::AllShards),
        ] {
            assert_eq!(sample(2).next(inspected_spans, adequacy), expected);
        }
    }

    #[test]
    fn a_sample_has_some_but_not_all_shards() {
        for (hint, of, sampled) in [
            (SampleHint::Exact, 64, None),
            (SampleHint::Adaptive, 4, Some(1)),
            (SampleHint::Adaptive, 3, None),
            (SampleHint::Share(0.1), 64, Some(7)),
            (SampleHint::Share(1e-9), 64, Some(1)),
            (SampleHint::Share(0.5), 1, None),
            (SampleHint::Share(1.0), 64, None),
        ] {
            assert_eq!(
                ShardSample::first(hint, of).map(|sample| sample.sampled),
                sampled,
                "{hint:?} of {of}"
            );
        }
    }
}
