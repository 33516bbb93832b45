//! Counts stored series by metric and label, without reading their points. A histogram or summary is one stored
//! series, and counts once under its family name.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::remote_write::Auxiliary;
use oteld_columnar::model::{Metric, Series};
use oteld_columnar::scan::{ScanBudget, SelectSeries, SeriesPredicate};
use oteld_query_foundation::footprint::btree_bytes;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::index_selector::IndexSelector;
use super::labels::{LabelView, METRIC_NAME, Matchers};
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
    let all = selectors.is_empty().then(Vec::new);
    let selectors = selectors.iter().chain(&all).map(|matchers| Matchers::new(matchers));
    let selectors: Vec<Matchers> = selectors.collect::<Result<_, _>>()?;
    let promotion = Promotion::new(&context.limits.promoted_attributes);
    let mut counter = Counter {
        selectors: selectors.iter().map(|matchers| IndexSelector::new(matchers, &promotion)).collect(),
        counts: HashMap::default(),
        budget: context.budget,
        result: Ok(()),
    };
    context.scan.series(&scope(context, start_ms, end_ms), context.budget, &mut counter)?;
    counter.result?;
    let labels = counter.counts.into_iter().map(|(name, values)| (name, values.into_iter().collect()));
    Ok(Cardinality { labels: labels.collect() })
}

/// A series selector that counts the matching series and selects none, so that the scan retains nothing.
struct Counter<'a> {
    selectors: Vec<IndexSelector<'a>>,
    counts: HashMap<String, HashMap<String, u64>>,
    budget: &'a ScanBudget,
    result: Result<(), QueryError>,
}

impl SelectSeries for Counter<'_> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.result.is_ok()
            && Auxiliary::of(metric).is_none()
            && self.selectors.iter_mut().any(|selector| selector.matches_metric(metric))
    }

    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        // Predicates are a conjunction, so they cannot express several selectors.
        if let [selector] = &mut self.selectors[..] {
            selector.each_predicate(visit);
        }
    }

    fn matches(&mut self, series: &Series) -> bool {
        for selector in &mut self.selectors {
            if self.result.is_err() || !selector.matches_metric(&series.metric) || !selector.matches(series) {
                continue;
            }
            let mut new_bytes = 0;
            selector.labels_of(series).each(|name, value| {
                if let Some(count) = self.counts.get_mut(name).and_then(|values| values.get_mut(value)) {
                    *count += 1;
                    return;
                }
                let values = self.counts.entry(name.to_owned()).or_default();
                // The entry is in a hash map first, and then in the reply.
                new_bytes +=
                    2 * ENTRY_BYTES + value.len() + if values.is_empty() { name_bytes(name) } else { 0 };
                values.insert(value.to_owned(), 1);
            });
            if new_bytes > 0 {
                self.result = self.budget.reserve(new_bytes).map_err(QueryError::from);
            }
            break;
        }
        false
    }
}
