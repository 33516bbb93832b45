//! Counts the labels of series by their dictionary codes, so that a text is hashed once per source instead of once per series.

use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::remote_write::Auxiliary;
use oteld_columnar::model::{Metric, Series};
use oteld_columnar::scan::{MemoryReservation, ScanBudget, SelectSeries, SeriesPredicate};
use oteld_columnar::series::{Dictionary, SeriesView};
use oteld_query_foundation::QueryError;
use oteld_query_foundation::text::value_text;

use super::{Cardinality, ENTRY_BYTES, name_bytes};
use crate::index_selector::IndexSelector;
use crate::labels::{LabelView, METRIC_NAME, Matchers};
use crate::promotion::{Naming, Promotion};

/// A series selector that counts the matching series and selects none, so that the scan retains nothing.
pub(super) struct Counter<'a> {
    /// A series must match one of them.
    selectors: Vec<IndexSelector<'a>>,
    /// Selects every series, and thus knows the names of all.
    labels: IndexSelector<'a>,
    /// Whether every series of a matching metric matches.
    matches_all: bool,
    promotion: &'a Promotion,
    counts: Counts,
    /// What the codes of the current source contribute, under each naming rule that its series have used.
    sources: Vec<(Naming, Contributions)>,
    /// The labels of the current series, unless two have the same name.
    pairs: Vec<Pair>,
    budget: &'a ScanBudget,
    memory: MemoryReservation<'a>,
    result: Result<(), QueryError>,
}

/// A label, as indices into [`Counts::names`] and [`Counts::series`].
#[derive(Clone, Copy)]
struct Pair {
    name: u32,
    value: u32,
}

/// The labels that each resource, metric and term of a dictionary adds to a series in which it collides with no other. `None`
/// until a series uses it.
struct Contributions {
    resources: Vec<Option<Box<[Pair]>>>,
    metrics: Vec<Option<Pair>>,
    terms: Vec<Option<Pair>>,
}

impl Contributions {
    fn new(dictionary: &Dictionary) -> Self {
        Contributions {
            resources: vec![None; dictionary.resources.len()],
            metrics: vec![None; dictionary.metrics.len()],
            terms: vec![None; dictionary.terms.len()],
        }
    }

    /// Returns the size of the contributions of a dictionary, if a resource has at most `slots` labels.
    fn bytes(dictionary: &Dictionary, slots: usize) -> usize {
        dictionary.resources.len() * (size_of::<Box<[Pair]>>() + slots * size_of::<Pair>())
            + (dictionary.metrics.len() + dictionary.terms.len()) * size_of::<Option<Pair>>()
    }
}

/// The number of series with each label.
#[derive(Default)]
struct Counts {
    name_indices: HashMap<String, u32>,
    names: Vec<LabelName>,
    series: Vec<u64>,
    /// The number of calls of [`Counts::add_if_distinct`].
    round: u64,
    /// Memory that has not been charged yet.
    new_bytes: usize,
}

#[derive(Default)]
struct LabelName {
    /// By value, an index into [`Counts::series`].
    values: HashMap<String, u32>,
    /// The last [`Counts::round`] that had this name.
    round: u64,
}

impl Counts {
    fn pair(&mut self, name: &str, value: &str) -> Pair {
        let name = self.name_indices.get(name).copied().unwrap_or_else(|| {
            self.new_bytes += name_bytes(name) + 2 * size_of::<LabelName>();
            self.name_indices.insert(name.to_owned(), self.names.len() as u32);
            self.names.push(LabelName::default());
            self.names.len() as u32 - 1
        });
        let values = &mut self.names[name as usize].values;
        let value = values.get(value).copied().unwrap_or_else(|| {
            // The entry is in a hash map first, and then in the reply.
            self.new_bytes += 2 * (ENTRY_BYTES + size_of::<u64>()) + value.len();
            values.insert(value.to_owned(), self.series.len() as u32);
            self.series.push(0);
            self.series.len() as u32 - 1
        });
        Pair { name, value }
    }

    /// Counts a series with these labels, unless two have the same name. Returns whether it did.
    fn add_if_distinct(&mut self, pairs: &[Pair]) -> bool {
        self.round += 1;
        for pair in pairs {
            if std::mem::replace(&mut self.names[pair.name as usize].round, self.round) == self.round {
                return false;
            }
        }
        pairs.iter().for_each(|pair| self.series[pair.value as usize] += 1);
        true
    }

    /// Omits the labels that no series has. Those with an empty name or value do not exist.
    fn into_cardinality(mut self) -> Cardinality {
        let labels =
            self.name_indices.into_iter().filter(|(name, _)| !name.is_empty()).map(|(name, index)| {
                let values = std::mem::take(&mut self.names[index as usize].values).into_iter();
                let counts = values.map(|(value, index)| (value, self.series[index as usize]));
                (name, counts.filter(|(value, count)| !value.is_empty() && *count > 0).collect())
            });
        let mut cardinality = Cardinality { labels: labels.collect() };
        cardinality.labels.retain(|_, values| !values.is_empty());
        cardinality
    }
}

impl<'a> Counter<'a> {
    /// Counts the series that match any of `selectors`, or all if there are none. `all` must have no matchers.
    pub(super) fn new(
        selectors: &'a [Matchers],
        all: &'a Matchers,
        promotion: &'a Promotion,
        budget: &'a ScanBudget,
    ) -> Self {
        let selectors = if selectors.is_empty() { std::slice::from_ref(all) } else { selectors };
        Counter {
            labels: IndexSelector::new(all, promotion),
            selectors: selectors.iter().map(|matchers| IndexSelector::new(matchers, promotion)).collect(),
            matches_all: selectors.iter().flat_map(Matchers::as_written).all(|(name, _)| name == METRIC_NAME),
            promotion,
            counts: Counts::default(),
            sources: Vec::new(),
            pairs: Vec::new(),
            budget,
            memory: budget.reservation(),
            result: Ok(()),
        }
    }

    pub(super) fn finish(self) -> Result<Cardinality, QueryError> {
        self.result.map(|()| self.counts.into_cardinality())
    }

    fn is_selected(&mut self, series: &Series) -> bool {
        (self.selectors.iter_mut())
            .any(|selector| selector.matches_metric(&series.metric) && selector.matches(series))
    }

    fn count_labels(&mut self, series: &Series) {
        self.labels.labels_of(series).each(|name, value| {
            let pair = self.counts.pair(name, value);
            self.counts.series[pair.value as usize] += 1;
        });
    }

    /// Counts a series by its codes. Returns false if several of them contribute to one label, whose value then depends on
    /// the rules of [`Promotion`].
    fn count_codes(&mut self, dictionary: &Dictionary, view: SeriesView<'_>) -> Result<bool, QueryError> {
        let Counter { counts, pairs, promotion, .. } = self;
        let naming =
            Naming::of_metric(dictionary.metric_of(view), &dictionary.scopes[view.owner.scope as usize]);
        let position = self.sources.iter().position(|(other, _)| *other == naming);
        if position.is_none() {
            self.memory.add(Contributions::bytes(dictionary, promotion.names(naming).len()))?;
            self.sources.push((naming, Contributions::new(dictionary)));
        }
        let last = self.sources.len() - 1;
        let (_, known) = &mut self.sources[position.unwrap_or(last)];

        pairs.clear();
        pairs.push(*known.metrics[view.owner.metric as usize].get_or_insert_with(|| {
            counts.pair(METRIC_NAME, self.labels.family_name(dictionary.metric_of(view)))
        }));
        pairs.extend_from_slice(known.resources[view.owner.resource as usize].get_or_insert_with(|| {
            let labels = promotion.resource_labels(&dictionary.resources[view.owner.resource as usize]);
            let names = promotion.names(naming).iter().enumerate();
            names.filter_map(|(slot, name)| Some(counts.pair(name, labels.value(slot)?))).collect()
        }));
        pairs.extend(view.terms.iter().map(|index| {
            *known.terms[*index as usize].get_or_insert_with(|| {
                let term = &dictionary.terms[*index as usize];
                let name = naming.label_name(&dictionary.keys[term.key as usize].name);
                counts.pair(&name.unwrap_or_default(), &value_text(&term.value))
            })
        }));
        Ok(counts.add_if_distinct(pairs))
    }

    fn charge(&mut self) {
        let bytes = std::mem::take(&mut self.counts.new_bytes);
        if bytes > 0 && self.result.is_ok() {
            self.result = self.budget.reserve(bytes).map_err(QueryError::from);
        }
    }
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
        if self.result.is_ok() && self.is_selected(series) {
            self.count_labels(series);
            self.charge();
        }
        false
    }

    fn start_dictionary(&mut self) {
        self.sources.clear();
        self.memory.release(self.memory.bytes());
    }

    fn select(&mut self, dictionary: &Dictionary, view: SeriesView<'_>) -> Option<Series> {
        if self.result.is_ok() && (self.matches_all || self.is_selected(&dictionary.series(view))) {
            match self.count_codes(dictionary, view) {
                Ok(true) => {}
                Ok(false) => self.count_labels(&dictionary.series(view)),
                Err(error) => self.result = Err(error),
            }
            self.charge();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use oteld_columnar::model::SeriesId;
    use oteld_columnar::series::SeriesTable;
    use proptest::prelude::*;

    use super::*;
    use crate::labels::{MatchOp, Matcher};
    use crate::series_labels::tests::{any_promotion, any_series};

    proptest! {
        #[test]
        fn counts_by_codes_equal_counts_of_materialized_labels(
            sources in prop::collection::vec(prop::collection::vec(any_series(), 0..12), 1..4),
            promotion in any_promotion(),
            wanted in prop::option::of("[a-c]{0,1}"),
        ) {
            let matcher = wanted.clone().map(|value| Matcher { name: "a".to_owned(), op: MatchOp::Equal, value });
            let other_name = Matcher::of_name(MatchOp::Equal, "other");
            let selectors = [&[other_name], matcher.as_slice()].map(|matchers| Matchers::new(matchers).unwrap());
            let budget = ScanBudget::unlimited();
            let all = Matchers::new(&[]).unwrap();
            let mut counter = Counter::new(&selectors, &all, &promotion, &budget);
            let mut expected: BTreeMap<String, BTreeMap<String, u64>> = BTreeMap::new();
            for source in sources {
                let mut table = SeriesTable::default();
                let mut entries = Vec::new();
                for (series, id) in source.into_iter().zip(0..) {
                    let labels = promotion.series_labels(&series);
                    entries.push(table.insert(&Series { id: SeriesId(id), ..series }));
                    if wanted.as_ref().is_none_or(|wanted| labels.get("a") == wanted) {
                        for (name, value) in labels.iter().chain([(METRIC_NAME, "m")]) {
                            *expected.entry(name.to_owned()).or_default().entry(value.to_owned()).or_default() += 1;
                        }
                    }
                }
                counter.start_dictionary();
                for view in entries.into_iter().map(|entry| table.get(entry)) {
                    prop_assert!(counter.matches_metric(table.dictionary().metric_of(view)));
                    prop_assert!(counter.select(table.dictionary(), view).is_none());
                }
            }
            prop_assert_eq!(counter.finish().unwrap().labels, expected);
        }
    }
}
