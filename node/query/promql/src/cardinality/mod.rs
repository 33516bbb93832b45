//! Counts stored series by metric and label, without reading their points. A histogram or summary is one stored
//! series, and counts once under its family name.

mod counter;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use oteld_query_foundation::footprint::btree_bytes;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use self::counter::Counter;
use super::labels::{METRIC_NAME, Matchers};
use super::leaf::scope;
use super::promotion::Promotion;
use super::{CardinalityRequest, describe};

/// Size of a string and its count in a half-full map, without the text.
const ENTRY_BYTES: usize = 2 * size_of::<(String, u64)>();

/// The number of series with each label value. It is complete, because the largest counts of a cluster cannot
/// be derived from the largest counts of its nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cardinality {
    /// Series counts by label name and value, including `__name__`.
    labels: BTreeMap<String, BTreeMap<String, u64>>,
}

/// The largest counts of a [`Cardinality`], as (name, count) in descending order. Names break ties.
#[derive(Clone, Debug, PartialEq)]
pub struct CardinalitySummary {
    pub series: u64,
    /// The number of distinct (label name, value) pairs.
    pub label_pairs: usize,
    pub series_by_metric: Vec<(String, u64)>,
    pub values_by_label: Vec<(String, u64)>,
    /// The length of a label's name and value, summed over all series.
    pub bytes_by_label: Vec<(String, u64)>,
    /// Series counts, named `label=value`.
    pub series_by_label_pair: Vec<(String, u64)>,
}

impl Merge for Cardinality {
    fn merge(&mut self, other: Self) {
        for (name, values) in other.labels {
            let counts = self.labels.entry(name).or_default();
            values.into_iter().for_each(|(value, count)| *counts.entry(value).or_default() += count);
        }
    }
}

impl Cardinality {
    /// Estimates the memory size.
    pub fn bytes(&self) -> usize {
        let values = self.labels.values().flat_map(BTreeMap::keys).map(|value| ENTRY_BYTES + value.len());
        self.labels.keys().map(|name| name_bytes(name)).chain(values).sum()
    }

    /// Returns the totals, and the `limit` largest counts of each kind.
    pub fn summary(&self, limit: usize) -> CardinalitySummary {
        let metrics = self.labels.get(METRIC_NAME).into_iter().flatten().map(|(name, count)| (name, *count));
        let values = self.labels.iter().map(|(name, values)| (name, values.len() as u64));
        let bytes = self.labels.iter().map(|(name, values)| {
            (name, values.iter().map(|(value, count)| (name.len() + value.len()) as u64 * count).sum())
        });
        let pairs = self
            .labels
            .iter()
            .flat_map(|(name, values)| values.iter().map(move |(value, count)| ((name, value), *count)));
        CardinalitySummary {
            series: metrics.clone().map(|(_, count)| count).sum(),
            label_pairs: self.labels.values().map(BTreeMap::len).sum(),
            series_by_metric: largest(metrics, limit, String::clone),
            values_by_label: largest(values, limit, String::clone),
            bytes_by_label: largest(bytes, limit, String::clone),
            series_by_label_pair: largest(pairs, limit, |(name, value)| format!("{name}={value}")),
        }
    }
}

fn name_bytes(name: &str) -> usize {
    ENTRY_BYTES + name.len() + btree_bytes::<String, u64>(1)
}

/// Returns the `limit` entries with the largest counts.
fn largest<K: Ord>(
    counts: impl Iterator<Item = (K, u64)>,
    limit: usize,
    name: impl Fn(K) -> String,
) -> Vec<(String, u64)> {
    let mut best = BinaryHeap::new();
    for (key, count) in counts {
        best.push((Reverse(count), key));
        if best.len() > limit {
            best.pop();
        }
    }
    best.into_sorted_vec().into_iter().map(|(count, key)| (name(key), count.0)).collect()
}

/// Counts the series that have a point in `(start_ms, end_ms]` and match any of `selectors`, or all series if
/// there are no selectors.
pub fn leaf(context: &LeafContext<'_>, request: &CardinalityRequest) -> Result<Cardinality, QueryError> {
    let CardinalityRequest { ref selectors, start_ms, end_ms } = *request;
    describe::listing(context.budget.profile(), "series counts", selectors, start_ms, end_ms);
    let all = Matchers::new(&[])?;
    let selectors = selectors.iter().map(|matchers| Matchers::new(matchers));
    let selectors: Vec<Matchers> = selectors.collect::<Result<_, _>>()?;
    let promotion = Promotion::new(&context.limits.promoted_attributes);
    let mut counter = Counter::new(&selectors, &all, &promotion, context.budget);
    context.scan.series(&scope(context, start_ms, end_ms), context.budget, &mut counter)?;
    counter.finish()
}
