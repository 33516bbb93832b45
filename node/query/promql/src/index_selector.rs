//! Translates a selector's matchers for the scan's inverted indexes.

use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::remote_write::{Auxiliary, NAME_KEY};
use oteld_columnar::model::{Metric, MetricKind, Resource, Scope, Series};
use oteld_columnar::scan::{SelectSeries, SeriesLabel, SeriesPredicate};
use oteld_columnar::series::NameWords;

use super::families::Families;
use super::labels::{LabelPredicate, Labels, METRIC_NAME, Matchers};
use super::promotion::{Naming, Promotion, attribute_contributes};
use super::samples::PART_LABELS;
use super::series_labels::{LabelReader, SeriesLabels};
use super::translate::{attribute_labels, is_untyped_prometheus};

/// The possible sources of a label of stored series, under any naming rule.
pub(super) struct StoredLabel<'a> {
    id: String,
    /// The name as written in the query.
    name: &'a str,
    promotion: &'a Promotion,
    /// The label's slot, if resources can contribute to it.
    slot: Option<usize>,
}

impl<'a> StoredLabel<'a> {
    pub(super) fn new(name: &'a str, promotion: &'a Promotion) -> Self {
        let id = format!("label {}", promotion.label_id(name));
        StoredLabel { id, name, promotion, slot: promotion.slot_of(name) }
    }
}

impl SeriesLabel for StoredLabel<'_> {
    fn id(&self) -> &str {
        &self.id
    }

    fn resource_value(&self, resource: &Resource) -> Option<Arc<str>> {
        self.promotion.resource_text(resource, self.slot?).map(Arc::from)
    }

    fn matches_key(&self, key: &str) -> bool {
        attribute_contributes(key, self.name)
    }
}

/// Visits a predicate for each matcher that the indexes can evaluate. Matchers that accept the empty value are only
/// tested on the candidates. `parts_are_open` must be set if the scan includes histograms or summaries, whose `le` and
/// `quantile` come from their points.
pub(super) fn each_predicate(
    matchers: &Matchers,
    promotion: &Promotion,
    parts_are_open: bool,
    visit: &mut dyn FnMut(SeriesPredicate<'_>),
) {
    let is_derived = |name: &str| name == METRIC_NAME || parts_are_open && PART_LABELS.contains(&name);
    each_predicate_except(matchers, promotion, is_derived, visit);
}

fn each_predicate_except(
    matchers: &Matchers,
    promotion: &Promotion,
    is_derived: impl Fn(&str) -> bool,
    visit: &mut dyn FnMut(SeriesPredicate<'_>),
) {
    for (name, predicate) in matchers.as_written() {
        if is_derived(name) || predicate.matches("") {
            continue;
        }
        let label = &StoredLabel::new(name, promotion);
        match predicate {
            LabelPredicate::Equal(value) => visit(SeriesPredicate::Equal(label, value)),
            _ => visit(SeriesPredicate::Matches(label, &|value| predicate.matches(value))),
        }
    }
}

/// Selects the stored series from which a matching series may be derived.
pub(super) struct IndexSelector<'a, F = fn(&Series) -> bool> {
    matchers: &'a Matchers,
    families: Families<'a>,
    labels: LabelReader<'a>,
    naming: Option<Naming>,
    has_parts: Option<bool>,
    /// Receives each matching series, and decides whether the scan retains it.
    visit: F,
}

impl<'a> IndexSelector<'a> {
    pub(super) fn new(matchers: &'a Matchers, promotion: &'a Promotion) -> Self {
        let families = Families::new(matchers);
        let labels = LabelReader::new(matchers, promotion);
        IndexSelector { matchers, families, labels, naming: None, has_parts: None, visit: |_| true }
    }

    /// Selects only the series with this naming rule.
    pub(super) fn with_naming(self, naming: Naming) -> Self {
        IndexSelector { naming: Some(naming), ..self }
    }

    /// Selects only the metrics with, or only those without, an `le` or `quantile` label from their points.
    pub(super) fn with_parts(self, has_parts: Option<bool>) -> Self {
        IndexSelector { has_parts, ..self }
    }

    /// Returns the labels of a stored series under its family name.
    pub(super) fn labels_of<'s>(&'s mut self, series: &'s Series) -> SeriesLabels<'s> {
        SeriesLabels { stored: self.labels.of(series), derived: &self.families.of(&series.metric).name }
    }

    pub(super) fn family_name(&mut self, metric: &Arc<Metric>) -> &str {
        self.families.of(metric).name.get(METRIC_NAME)
    }

    /// Passes each matching series to `visit` instead of selecting it, so that the scan retains none.
    pub(super) fn visiting(
        self,
        mut visit: impl FnMut(&Series),
    ) -> IndexSelector<'a, impl FnMut(&Series) -> bool> {
        self.filtered(move |series| {
            visit(series);
            false
        })
    }

    /// Selects only the matching series that pass `visit`.
    pub(super) fn filtered<F: FnMut(&Series) -> bool>(self, visit: F) -> IndexSelector<'a, F> {
        let IndexSelector { matchers, families, labels, naming, has_parts, .. } = self;
        IndexSelector { matchers, families, labels, naming, has_parts, visit }
    }
}

impl<F: FnMut(&Series) -> bool> SelectSeries for IndexSelector<'_, F> {
    fn name_words(&self) -> NameWords {
        self.families.name_words
    }

    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        let has_parts = matches!(metric.kind, MetricKind::Histogram { .. } | MetricKind::Summary);
        self.has_parts.is_none_or(|wanted| wanted == has_parts)
            && self.naming.is_none_or(|naming| {
                (naming != Naming::OpenTelemetry) == is_untyped_prometheus(metric) && !metric.name.is_empty()
            })
            && (!self.matchers.references(METRIC_NAME) || self.families.matches(metric))
    }

    fn matches_scope(&mut self, scope: &Scope) -> bool {
        self.naming
            .is_none_or(|naming| naming == Naming::OpenTelemetry || naming == Naming::of_untyped(scope))
    }

    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        self.labels.each_predicate(self.has_parts != Some(false), visit);
    }

    fn matches(&mut self, series: &Series) -> bool {
        self.matches_scope(&series.scope)
            && self.labels.matches(series, !series.metric.kind.is_scalar())
            && (self.visit)(series)
    }
}

/// Selects the auxiliary series of exemplars whose labels match. Their metric name is an attribute, and thus indexed.
pub(super) struct ExemplarSelector<'a> {
    pub(super) matchers: &'a Matchers,
    pub(super) promotion: &'a Promotion,
}

/// Returns the labels of the remote-written series that an auxiliary series belongs to.
pub(super) fn auxiliary_labels(series: &Series, promotion: &Promotion) -> Labels {
    let naming = Naming::RemoteWrite;
    let mut labels =
        promotion.complete(attribute_labels(series.attributes.iter(), naming), &series.resource, naming);
    labels.set(METRIC_NAME, series.attributes.get_str(NAME_KEY).unwrap_or_default());
    labels
}

impl SelectSeries for ExemplarSelector<'_> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        Auxiliary::of(metric) == Some(Auxiliary::Exemplars)
    }

    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        each_predicate_except(self.matchers, self.promotion, |_| false, visit);
    }

    fn matches(&mut self, series: &Series) -> bool {
        self.matches_metric(&series.metric)
            && matches_as_written(self.matchers, &auxiliary_labels(series, self.promotion))
    }
}

/// Tests labels that were not translated.
pub(super) fn matches_as_written(matchers: &Matchers, labels: &Labels) -> bool {
    matchers.as_written().iter().all(|(name, predicate)| predicate.matches(labels.get(name)))
}

/// Selects all series of the resources that pass a test.
pub(super) struct ResourceSelector<'a> {
    test: &'a dyn Fn(&Resource) -> bool,
    /// The results by address. Holding the `Arc` prevents address reuse.
    results: HashMap<usize, (Arc<Resource>, bool)>,
}

impl<'a> ResourceSelector<'a> {
    /// Capacity of `results`, which is cleared when it is full.
    const RESULTS_MAX: usize = 1 << 14;

    pub(super) fn new(test: &'a dyn Fn(&Resource) -> bool) -> Self {
        ResourceSelector { test, results: HashMap::default() }
    }
}

impl SelectSeries for ResourceSelector<'_> {
    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        visit(SeriesPredicate::Resource(self.test));
    }

    fn matches(&mut self, Series { resource, .. }: &Series) -> bool {
        if self.results.len() >= Self::RESULTS_MAX {
            self.results.clear();
        }
        self.results
            .entry(Arc::as_ptr(resource).addr())
            .or_insert_with(|| (resource.clone(), (self.test)(resource)))
            .1
    }
}
