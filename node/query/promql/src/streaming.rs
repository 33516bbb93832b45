//! Computes a pushed-down aggregation on a storage node, one series at a time.
//!
//! A series can be aggregated on its own only if no other stream has the same identity ([`super::model::streams`]).
//! The storage node cannot know that, so it reports a 64-bit hash of each aggregated series' labels. The front
//! requests raw samples for the hashes that occur more than once.

use bytes::Bytes;
use oteld_columnar::model::{Series, SeriesId};
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::footprint::grow;
use serde::{Deserialize, Serialize};

use super::evaluate::{Aggregator, Annotations, Group, SeriesEvaluator};
use super::labels::{METRIC_NAME, Matchers};
use super::push_down::PushedDown;
use super::series_labels::{SeriesLabels, StoredLabels};
use super::translate::TARGET_INFO;
use super::{LeafSeries, Selector};

/// The bits of a label hash that depend on neither the metric name nor `le` and `quantile`. A storage node
/// knows this prefix before it reads the points of a histogram.
pub(crate) const PREFIX_MASK: u64 = !(u64::MAX >> 24);

/// The hash of all series named `target_info`. They are always returned as raw samples, because the front
/// needs all resources of a target to pick the newest.
const TARGET_INFO_HASH: u64 = 0;

/// A storage node's result for one pushed-down aggregation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartialAggregate {
    pub(crate) groups: Vec<Group>,
    /// The label hash of each aggregated series, as 8-byte little-endian words.
    pub(crate) hashes: Bytes,
    /// The hash prefixes of the series that begin with a stale marker, which may end a series in another shard.
    pub(crate) ended: Vec<u64>,
    /// The total number of samples in the aggregated series. The front uses it to size its batches.
    pub(crate) samples: usize,
    pub(crate) notes: Annotations,
}

impl PartialAggregate {
    /// Estimates the memory size after deserialization.
    pub(crate) fn bytes(&self) -> usize {
        self.groups.iter().map(Group::bytes).sum::<usize>() + self.hashes.len() + size_of_val(&self.ended[..])
    }
}

/// Hashes the labels of a selector's series. Series that the front would merge or compare have equal hashes.
/// The result must be stable across nodes and versions.
#[derive(Clone, Copy)]
pub(crate) struct LabelHasher<'a> {
    pushed: &'a PushedDown,
    selector: &'a Selector,
    /// If the expression drops the name, series of different metrics can become duplicates.
    keeps_name: bool,
}

impl<'a> LabelHasher<'a> {
    pub(crate) fn of(selector: &'a Selector) -> Option<Self> {
        let pushed = selector.aggregation.as_ref()?;
        Some(LabelHasher { pushed, selector, keeps_name: pushed.keeps_name() })
    }

    /// Hashes the labels that all series derived from a stored series share.
    fn shared_hash(&self, labels: &StoredLabels<'_>) -> u64 {
        labels.identity_hash(self.selector)
    }

    fn hash(&self, shared_hash: u64, labels: &SeriesLabels<'_>) -> u64 {
        let name = labels.derived.get(METRIC_NAME);
        if name == TARGET_INFO {
            return TARGET_INFO_HASH;
        }
        let hash = labels.identity_hash(shared_hash, if self.keeps_name { name } else { "" });
        (shared_hash & PREFIX_MASK) | (hash & !PREFIX_MASK)
    }

    /// Returns whether the batch covers only some of the series.
    pub(crate) fn is_selective(&self) -> bool {
        self.pushed.batch.first > 0 || self.pushed.batch.last < u64::MAX
    }

    /// Returns whether the batch covers the series named `target_info`.
    pub(crate) fn covers_target_info(&self) -> bool {
        self.pushed.batch.first == TARGET_INFO_HASH
    }

    /// Returns whether the batch can cover any series derived from a stored series of the metric `family`.
    pub(crate) fn may_cover(&self, family: &str, labels: &StoredLabels<'_>) -> bool {
        let batch = &self.pushed.batch;
        let prefix = self.shared_hash(labels) & PREFIX_MASK;
        family == TARGET_INFO || (batch.first & PREFIX_MASK..=batch.last).contains(&prefix)
    }
}

/// The state of one pushed-down aggregation during a scan.
pub(crate) struct StreamingAggregation<'a> {
    hasher: LabelHasher<'a>,
    /// The most recent stored series and its shared hash. The buckets of a histogram arrive consecutively.
    last: Option<(SeriesId, u64)>,
    deferred: Matchers,
    evaluator: SeriesEvaluator<'a>,
    pub(crate) aggregator: Aggregator,
    hashes: Vec<u8>,
    partial: PartialAggregate,
    budget: &'a ScanBudget,
}

impl<'a> StreamingAggregation<'a> {
    /// Returns `None` if the selector has no aggregation.
    pub(crate) fn of(selector: &'a Selector, budget: &'a ScanBudget) -> Result<Option<Self>, QueryError> {
        let Some(hasher) = LabelHasher::of(selector) else { return Ok(None) };
        Ok(Some(StreamingAggregation {
            hasher,
            last: None,
            deferred: Matchers::new(&selector.deferred)?,
            evaluator: SeriesEvaluator::new(hasher.pushed, selector, budget)?,
            aggregator: Aggregator::new(hasher.pushed),
            hashes: Vec::new(),
            partial: PartialAggregate::default(),
            budget,
        }))
    }

    /// Records that a stored series begins with a stale marker.
    pub(crate) fn add_leading_marker(&mut self, labels: &StoredLabels<'_>) -> Result<(), QueryError> {
        grow(&mut self.partial.ended, 1, self.budget)?;
        self.partial.ended.push(self.hasher.shared_hash(labels) & PREFIX_MASK);
        Ok(())
    }

    /// Aggregates a series, or skips it if it is outside the batch. Returns false, without changing `samples`,
    /// if the front needs the raw samples instead.
    pub(crate) fn add(
        &mut self,
        series: &Series,
        labels: &SeriesLabels<'_>,
        samples: &mut LeafSeries,
    ) -> Result<bool, QueryError> {
        let shared_hash = match self.last {
            Some((id, hash)) if id == series.id => hash,
            _ => self.last.insert((series.id, self.hasher.shared_hash(&labels.stored))).1,
        };
        let hash = self.hasher.hash(shared_hash, labels);
        let batch = &self.hasher.pushed.batch;
        if !(batch.first..=batch.last).contains(&hash) {
            return Ok(true);
        }
        if hash == TARGET_INFO_HASH || batch.raw.binary_search(&hash).is_ok() {
            return Ok(false);
        }
        // A series that has no value, or that fails a deferred matcher, can still affect another one.
        grow(&mut self.hashes, size_of::<u64>(), self.budget)?;
        self.hashes.extend_from_slice(&hash.to_le_bytes());
        self.partial.samples += samples.sample_count();
        if self.deferred.matches_either_name(labels) {
            let notes = &mut self.partial.notes;
            let values = self.evaluator.evaluate(labels.derived, samples, notes)?;
            self.aggregator.add(labels, values, notes, self.budget)?;
        }
        Ok(true)
    }

    pub(crate) fn finish(self) -> PartialAggregate {
        PartialAggregate { groups: self.aggregator.into_groups(), hashes: self.hashes.into(), ..self.partial }
    }
}
