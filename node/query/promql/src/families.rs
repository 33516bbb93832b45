//! Matches metric families against a selector's `__name__` matchers.

use std::sync::Arc;

use foldhash::{HashMap, HashMapExt};
use oteld_columnar::model::{Metric, MetricKind};
use oteld_columnar::scan::PointProjection;
use oteld_columnar::series::NameWords;

use super::labels::{LabelPredicate, Labels, METRIC_NAME, Matchers};
use super::samples::Names;
use super::translate::{is_untyped_prometheus, may_translate_to};

/// Capacity of each map of [`Families`]. A full map is cleared.
const CACHE_ENTRIES_MAX: usize = 1 << 15;

/// Caches the result of name matching per metric, because many series share a few metrics.
pub(crate) struct Families<'a> {
    matchers: &'a Matchers,
    /// The names of which a matching series has one, as translated and as written. Empty if any name can match.
    exact_names: Vec<&'a str>,
    /// Translation keeps every word of a metric's name.
    pub(crate) name_words: NameWords,
    known: HashMap<(Arc<str>, Arc<str>, MetricKind, bool), Family>,
    /// Name matching results, keyed by the address of the `Arc<Metric>` that many series share. Each entry
    /// holds the `Arc` to prevent reuse of the address.
    by_address: HashMap<usize, (Arc<Metric>, Family)>,
}

#[derive(Clone)]
pub(crate) struct Family {
    /// The metric's Prometheus series names; `None` if the selector does not match the metric.
    pub(crate) names: Option<Arc<Names>>,
    /// A label set with only `__name__`, used for gauges and sums.
    pub(crate) name: Arc<Labels>,
    /// The metric family name to warn about if the selector requests `_bucket` series of an exponential
    /// histogram. Such histograms have no `_bucket` series.
    pub(crate) without_buckets: Option<Arc<str>>,
}

impl<'a> Families<'a> {
    pub(crate) fn new(matchers: &'a Matchers) -> Self {
        let exact_name = |predicates: &'a [(String, LabelPredicate)]| {
            predicates.iter().find_map(|(label, predicate)| match predicate {
                LabelPredicate::Equal(name) if label == METRIC_NAME => Some(&**name),
                _ => None,
            })
        };
        let names = [matchers.predicates(), matchers.as_written()].into_iter().map(exact_name);
        let mut exact_names: Vec<&str> = names.collect::<Option<_>>().unwrap_or_default();
        exact_names.dedup();
        let words = exact_names.iter().fold(NameWords::default(), |words, name| words.with(name));
        let name_words = if exact_names.is_empty() { NameWords::ALL } else { words };
        Families { matchers, exact_names, name_words, known: HashMap::new(), by_address: HashMap::new() }
    }

    /// Returns whether a series name of `metric` matches. Most metrics are ruled out without translating their names.
    pub(crate) fn matches(&mut self, metric: &Arc<Metric>) -> bool {
        (self.exact_names.is_empty()
            || self.exact_names.iter().any(|name| may_translate_to(&metric.name, name)))
            && self.of(metric).names.is_some()
    }

    /// Returns whether the selector has an exact metric name.
    pub(crate) fn is_one_name(&self) -> bool {
        !self.exact_names.is_empty()
    }

    /// Returns the fields of histograms from which the matching series derive.
    pub(crate) fn projection(&self) -> PointProjection {
        let needed = self.matchers.predicates().iter().filter_map(|(label, predicate)| match predicate {
            LabelPredicate::Equal(name) if label == METRIC_NAME && name.ends_with("_sum") => {
                Some(PointProjection::Sum)
            }
            LabelPredicate::Equal(name) if label == METRIC_NAME && !name.ends_with("_bucket") => {
                Some(PointProjection::Count)
            }
            _ => None,
        });
        needed.min().unwrap_or(PointProjection::Buckets)
    }

    pub(crate) fn of(&mut self, metric: &Arc<Metric>) -> &Family {
        let address = Arc::as_ptr(metric) as usize;
        if !self.by_address.contains_key(&address) {
            if self.by_address.len() >= CACHE_ENTRIES_MAX {
                self.by_address.clear();
            }
            if self.known.len() >= CACHE_ENTRIES_MAX {
                self.known.clear();
            }
            let matchers = self.matchers;
            let key = (metric.name.clone(), metric.unit.clone(), metric.kind, is_untyped_prometheus(metric));
            let family = self.known.entry(key).or_insert_with(|| Family::new(metric, matchers)).clone();
            self.by_address.insert(address, (metric.clone(), family));
        }
        &self.by_address[&address].1
    }
}

impl Family {
    fn new(metric: &Metric, matchers: &Matchers) -> Self {
        let names = Names::of(metric);
        let matchers = matchers.for_metric(metric);
        let asks_for_buckets = names.as_ref().is_some_and(|names| names.selects_classic_buckets(matchers));
        let without_buckets =
            names.as_ref().filter(|_| asks_for_buckets).map(|names| names.family.as_str().into());
        let is_taken =
            |names: &Names| asks_for_buckets || names.all().iter().any(|name| matchers.matches_name(name));
        let names = names.filter(is_taken).map(Arc::new);
        let name = names.iter().map(|names| (METRIC_NAME, names.family.as_str())).collect();
        Family { names, name: Arc::new(name), without_buckets }
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::Temporality;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::super::labels::{MatchOp, Matcher};
    use super::*;

    proptest! {
        #[test]
        fn a_metric_matches_each_of_its_translated_names(
            words in prop::collection::vec(select(&["a", "B1", "7", "total", "ratio", ".", "_", ":", "é", "ж"][..]), 1..6),
            unit in select(&["", "1", "s", "By/s"][..]),
            kind in select(&[
                MetricKind::Gauge,
                MetricKind::Summary,
                MetricKind::Sum { temporality: Temporality::Delta, monotonic: true },
            ][..]),
            origin in select(&["unknown", "gauge"][..]),
        ) {
            let name = words.concat();
            let metadata = [("prometheus.type", origin)].into_iter().collect();
            let metric = Arc::new(Metric { name: name.as_str().into(), unit: unit.into(), description: "".into(), kind, metadata });
            for value in Names::of(&metric).iter().flat_map(Names::all).chain([name, "other".to_owned()]) {
                let matchers = Matchers::new(&[Matcher { name: METRIC_NAME.to_owned(), op: MatchOp::Equal, value }]).unwrap();
                let mut families = Families::new(&matchers);
                prop_assert_eq!(families.matches(&metric), families.of(&metric).names.is_some());
                prop_assert!(families.name_words.may_include(NameWords::of(&metric.name)) || !families.matches(&metric));
            }
        }
    }
}
