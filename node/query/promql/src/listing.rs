//! Computes catalogs on a storage node. The scan's inverted indexes supply only the series that can add a name or value.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_columnar::model::remote_write::{Auxiliary, HELP_KEY, TYPE_KEY, UNIT_KEY};
use oteld_columnar::model::{Metric, MetricKind, Resource, Series};
use oteld_columnar::scan::{
    LabelSource, PointProjection, ScanError, ScanScope, SelectSeries, SeriesLabel, SeriesListing,
};
use oteld_query_foundation::{LeafContext, QueryError};

use super::index_selector::{IndexSelector, StoredLabel};
use super::labels::{LabelView, Labels, METRIC_NAME, Matchers};
use super::leaf::{check_limit, scope};
use super::metadata::{Catalog, CatalogBuilder, MetadataEntry};
use super::promotion::{Naming, Promotion, attribute_contributes};
use super::rollup::{WithoutCheckpoints, expired_scopes, parts_of_blocks};
use super::samples::{Names, PART_LABELS, Part, parts_of};
use super::series_labels::{LabelReader, SeriesLabels};
use super::translate::{
    TARGET_INFO, has_target_info, is_untyped_prometheus, normalize_name, partial_target_info_labels,
    target_info_labels,
};
use super::{CatalogRequest, CatalogWhat, describe};

/// Lists `what` of the series that match any of `selectors`, or of all series if there are none.
pub fn leaf(context: &LeafContext<'_>, request: &CatalogRequest) -> Result<Catalog, QueryError> {
    let CatalogRequest { ref selectors, start_ms, end_ms, ref what, only_raw } = *request;
    describe::listing(context.budget.profile(), describe::catalog(what), selectors, start_ms, end_ms);
    let promotion = &Promotion::new(&context.limits.promoted_attributes);
    let scope = &scope(context, start_ms, end_ms);
    let rollups = if only_raw { Vec::new() } else { expired_scopes(context, scope) };
    let mut output = Output { context, what, catalog: CatalogBuilder::default(), error: None };
    for selector in selectors.iter().map(Vec::as_slice).chain(selectors.is_empty().then_some(&[][..])) {
        let matchers = &Matchers::new(selector)?;
        let labels = LabelReader::new(matchers, promotion);
        let label = output.label();
        let stored_label = label.map(|name| StoredLabel::new(name, promotion));
        let mut stored = StoredListing {
            output: &mut output,
            promotion,
            matchers,
            labels,
            label: stored_label,
            naming: None,
        };
        for scope in [scope].into_iter().chain(&rollups) {
            stored.run(scope)?;
        }
        if matchers.matches_name(TARGET_INFO) {
            let label = label.map(|name| TargetLabel::new(name, promotion));
            let mut targets = TargetListing { output: &mut output, promotion, matchers, label };
            context.scan.list_series(scope, context.budget, &mut |_: &Series| true, &mut targets)?;
        }
        if let CatalogWhat::Metadata(_) = what {
            context.scan.series(scope, context.budget, &mut DeclarationListing(&mut output))?;
        }
        output.error.take().map_or(Ok(()), Err)?;
    }
    Ok(output.catalog.finish(what))
}

/// A catalog under construction.
struct Output<'a> {
    context: &'a LeafContext<'a>,
    what: &'a CatalogWhat,
    catalog: CatalogBuilder,
    /// The error that ended a scan.
    error: Option<QueryError>,
}

impl<'a> Output<'a> {
    /// Returns the label whose values are listed, unless it is the metric name.
    fn label(&self) -> Option<&'a str> {
        match self.what {
            CatalogWhat::LabelValues(label) if label != METRIC_NAME => Some(label),
            _ => None,
        }
    }

    fn add_labels(&mut self, labels: &impl LabelView) -> ControlFlow<()> {
        self.update(|output| output.catalog.add(output.what, labels, output.context.budget))
    }

    fn add_metadata(&mut self, family: &str, entry: MetadataEntry) -> ControlFlow<()> {
        if !self.lacks_metadata(family, &entry) {
            return ControlFlow::Continue(());
        }
        self.update(|output| output.catalog.add_metadata(family, entry, output.context.budget))
    }

    fn add_family(&mut self, family: Option<(String, MetadataEntry)>) -> ControlFlow<()> {
        family.map_or(ControlFlow::Continue(()), |(name, entry)| self.add_metadata(&name, entry))
    }

    /// Changes the catalog, unless an earlier change failed.
    fn update(&mut self, change: impl FnOnce(&mut Self) -> Result<(), QueryError>) -> ControlFlow<()> {
        if self.error.is_none() {
            let limit = self.context.limits.series_max;
            self.error = change(self).and_then(|()| check_limit("series", self.catalog.len(), limit)).err();
        }
        if self.error.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn lacks_metadata(&self, family: &str, entry: &MetadataEntry) -> bool {
        matches!(self.what, CatalogWhat::Metadata(only) if only.as_ref().is_none_or(|only| only == family))
            && self.catalog.lacks_metadata(family, entry)
    }
}

/// Adds the stored series that match one selector to a catalog.
struct StoredListing<'l, 'a> {
    output: &'l mut Output<'a>,
    promotion: &'l Promotion,
    matchers: &'l Matchers,
    labels: LabelReader<'l>,
    label: Option<StoredLabel<'l>>,
    /// The naming rule of the current scan, if label names are listed.
    naming: Option<Naming>,
}

impl StoredListing<'_, '_> {
    /// Adds the series of a scope of raw points or of rollups.
    fn run(&mut self, scope: &ScanScope) -> Result<(), QueryError> {
        let StoredListing { promotion, matchers, .. } = *self;
        let Output { context, what, .. } = *self.output;
        // The values of `le` and `quantile` come from the points, which are read only if these labels matter.
        let needs_points = PART_LABELS.iter().any(|label| matchers.references(label))
            || matches!(what, CatalogWhat::Series)
            || matches!(what, CatalogWhat::LabelValues(label) if PART_LABELS.contains(&label.as_str()));
        let select = || IndexSelector::new(matchers, promotion).with_parts(needs_points.then_some(false));
        match what {
            CatalogWhat::Series => {
                // The filter receives each series, and the scan retains none.
                let mut add_each = WithoutCheckpoints(select().visiting(|series| _ = self.add(series)));
                context.scan.series(scope, context.budget, &mut add_each)?;
            }
            CatalogWhat::LabelNames => {
                for naming in [Naming::RemoteWrite, Naming::OpenTelemetry, Naming::Scraped] {
                    self.naming = Some(naming);
                    let mut select = WithoutCheckpoints(select().with_naming(naming));
                    context.scan.list_series(scope, context.budget, &mut select, self)?;
                }
            }
            _ => context.scan.list_series(scope, context.budget, &mut WithoutCheckpoints(select()), self)?,
        }
        if needs_points { self.add_from_points(scope) } else { Ok(()) }
    }

    /// Adds the histograms and summaries, with the buckets and quantiles that their points or blocks have.
    fn add_from_points(&mut self, scope: &ScanScope) -> Result<(), QueryError> {
        let context = self.output.context;
        let has_blocks = scope.tenant != context.tenant;
        let projection = if has_blocks { PointProjection::All } else { PointProjection::Buckets };
        let mut select = IndexSelector::new(self.matchers, self.promotion).with_parts(Some(true));
        let mut result = Ok(());
        context.scan.samples(scope, context.budget, projection, &mut select, &mut |found| {
            let mut parts = BTreeSet::new();
            if has_blocks {
                result = parts_of_blocks(&found).map(|of_blocks| parts = of_blocks);
            } else {
                found
                    .rows()
                    .for_each(|row| parts_of(found.value(row), &mut |part, _| _ = parts.insert(part)));
            }
            if result.is_ok() { self.add_parts(found.series, parts) } else { ControlFlow::Break(()) }
        })?;
        Ok(result.map_err(ScanError::from)?)
    }

    /// Adds the matching ones of the series that are derived from `series`: `_sum`, `_count`, a bucket and so on.
    fn add_parts(&mut self, series: &Series, parts: impl IntoIterator<Item = Part>) -> ControlFlow<()> {
        let Some(names) = Names::of(&series.metric) else { return ControlFlow::Continue(()) };
        if let CatalogWhat::Metadata(_) = self.output.what {
            return self.output.add_family(MetadataEntry::of(&series.metric));
        }
        let matchers = self.matchers.for_metric(&series.metric);
        let stored = self.labels.of(series);
        for part in parts {
            let labels = SeriesLabels { stored, derived: &names.labels(&Labels::default(), part) };
            if matchers.matches(&labels) {
                self.output.add_labels(&labels)?;
            }
        }
        ControlFlow::Continue(())
    }
}

impl SeriesListing for StoredListing<'_, '_> {
    fn needs_metric(&self, metric: &Metric) -> bool {
        let output = &*self.output;
        let is_selected = |name: &str| self.matchers.for_metric(metric).matches_name(name);
        let is_needed = |name: &str| output.catalog.lacks(name) && is_selected(name);
        match output.what {
            CatalogWhat::LabelValues(label) if label == METRIC_NAME => {
                if is_untyped_prometheus(metric) {
                    is_needed(&metric.name)
                } else {
                    Names::of(metric).iter().flat_map(Names::all).any(|name| is_needed(&name))
                }
            }
            CatalogWhat::LabelNames if output.catalog.lacks(METRIC_NAME) => true,
            CatalogWhat::LabelNames if metric.kind.is_scalar() => false,
            CatalogWhat::LabelNames => Names::of(metric).is_some_and(|names| {
                // A selector of only `_sum` or `_count` never yields the label.
                let first = || names.labels(&Labels::default(), usual_parts(metric.kind)[0]);
                names.part_label().is_some_and(|label| output.catalog.lacks(label))
                    && is_selected(first().get(METRIC_NAME))
            }),
            CatalogWhat::Metadata(_) => MetadataEntry::of(metric)
                .is_some_and(|(family, entry)| output.lacks_metadata(&family, &entry)),
            CatalogWhat::LabelValues(_) | CatalogWhat::Series => false,
        }
    }

    fn needs_key(&self, key: &str) -> bool {
        self.naming
            .and_then(|naming| naming.label_name(key))
            .is_some_and(|name| self.output.catalog.lacks(&name))
    }

    fn needs_resources_like(&self, example: &Resource) -> bool {
        let names = self.naming.iter().flat_map(|naming| self.promotion.names(*naming));
        (names.enumerate()).any(|(slot, name)| {
            self.promotion.resource_text(example, slot).is_some() && self.output.catalog.lacks(name)
        })
    }

    fn label(&self) -> Option<&dyn SeriesLabel> {
        Some(self.label.as_ref()?)
    }

    fn needs_value(&self, value: &str) -> bool {
        self.output.catalog.lacks(value)
    }

    fn add(&mut self, series: &Series) -> ControlFlow<()> {
        self.add_parts(series, usual_parts(series.metric.kind).iter().copied())
    }

    fn add_metric(&mut self, metric: &Metric) -> Option<ControlFlow<()>> {
        let matchers = self.matchers.for_metric(metric);
        let names = matchers
            .predicates()
            .iter()
            .all(|(name, _)| name == METRIC_NAME)
            .then(|| Names::of(metric))??;
        match self.output.what {
            CatalogWhat::Metadata(_) => Some(self.output.add_family(MetadataEntry::of(metric))),
            CatalogWhat::LabelValues(label) if label == METRIC_NAME => {
                let derived =
                    usual_parts(metric.kind).iter().map(|part| names.labels(&Labels::default(), *part));
                Some(
                    derived
                        .filter(|labels| matchers.matches(labels))
                        .try_for_each(|labels| self.output.add_labels(&labels)),
                )
            }
            _ => None,
        }
    }

    fn accepts_values_of(&self, source: LabelSource<'_>, metrics: &[Arc<Metric>]) -> bool {
        let Some(written) = self.output.label().filter(|_| self.matchers.predicates().is_empty()) else {
            return false;
        };
        let translated = &*normalize_name(written);
        let provides_label = |naming: Naming| match source {
            LabelSource::Resource => {
                self.promotion.slot_of(written).is_some_and(|slot| slot < self.promotion.names(naming).len())
            }
            LabelSource::Attribute(key) => {
                naming.label_name(key).is_some_and(|name| name == written || name == translated)
            }
        };
        // `Naming::Scraped` provides every label that `Naming::RemoteWrite` does.
        let [if_typed, if_untyped] = [Naming::OpenTelemetry, Naming::RemoteWrite].map(provides_label);
        let is_accepted = |metric: &Arc<Metric>| {
            match Auxiliary::of(metric) {
                // These series repeat the labels of remote-written ones.
                Some(_) => if_untyped && ![TYPE_KEY, UNIT_KEY, HELP_KEY].contains(&written),
                None if is_untyped_prometheus(metric) => if_untyped && !metric.name.is_empty(),
                None => if_typed && !metric.name.is_empty(),
            }
        };
        translated != METRIC_NAME && !PART_LABELS.contains(&translated) && metrics.iter().all(is_accepted)
    }

    fn add_value(&mut self, value: &str) -> ControlFlow<()> {
        self.output.update(|output| output.catalog.add_string(value, output.context.budget))
    }
}

/// Adds the metadata that was sent apart from its series. Selects no series, so that the scan retains none.
struct DeclarationListing<'l, 'a>(&'l mut Output<'a>);

impl SelectSeries for DeclarationListing<'_, '_> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        Auxiliary::of(metric) == Some(Auxiliary::Metadata)
    }

    fn matches(&mut self, series: &Series) -> bool {
        _ = self.0.add_family(MetadataEntry::of_auxiliary(&series.attributes));
        false
    }
}

/// A label of the synthesized `target_info` series.
struct TargetLabel<'a> {
    id: String,
    name: &'a str,
    promotion: &'a Promotion,
}

impl<'a> TargetLabel<'a> {
    fn new(name: &'a str, promotion: &'a Promotion) -> Self {
        TargetLabel { id: format!("{TARGET_INFO} {}", promotion.label_id(name)), name, promotion }
    }
}

impl SeriesLabel for TargetLabel<'_> {
    fn id(&self) -> &str {
        &self.id
    }

    fn resource_value(&self, resource: &Resource) -> Option<Arc<str>> {
        let labels = partial_target_info_labels(resource, self.promotion, |key| {
            attribute_contributes(key, self.name)
        })?;
        Some(labels.with_either_name(self.name, |value| value.into()))
    }

    fn matches_key(&self, _: &str) -> bool {
        false
    }
}

/// Adds the synthesized `target_info` series that match one selector to a catalog. A resource has at most one.
struct TargetListing<'l, 'a> {
    output: &'l mut Output<'a>,
    promotion: &'l Promotion,
    matchers: &'l Matchers,
    label: Option<TargetLabel<'l>>,
}

impl TargetListing<'_, '_> {
    fn labels(&self, resource: &Resource) -> Option<Labels> {
        target_info_labels(resource, self.promotion).filter(|labels| self.matchers.matches(labels))
    }
}

impl SeriesListing for TargetListing<'_, '_> {
    fn needs_resources_like(&self, example: &Resource) -> bool {
        let output = &*self.output;
        has_target_info(example)
            && match output.what {
                CatalogWhat::LabelValues(label) => label == METRIC_NAME && output.catalog.lacks(TARGET_INFO),
                CatalogWhat::LabelNames => target_info_labels(example, self.promotion)
                    .is_some_and(|labels| labels.iter().any(|(name, _)| output.catalog.lacks(name))),
                CatalogWhat::Metadata(_) => {
                    output.lacks_metadata(TARGET_INFO, &MetadataEntry::of_target_info())
                }
                CatalogWhat::Series => true,
            }
    }

    fn label(&self) -> Option<&dyn SeriesLabel> {
        Some(self.label.as_ref()?)
    }

    fn needs_value(&self, value: &str) -> bool {
        self.output.catalog.lacks(value)
    }

    fn needs_resource(&self, resource: &Resource) -> bool {
        self.labels(resource).is_some_and(|labels| self.output.catalog.lacks_series(&labels))
    }

    fn add(&mut self, series: &Series) -> ControlFlow<()> {
        match (self.labels(&series.resource), self.output.what) {
            (None, _) => ControlFlow::Continue(()),
            (Some(_), CatalogWhat::Metadata(_)) => {
                self.output.add_metadata(TARGET_INFO, MetadataEntry::of_target_info())
            }
            (Some(labels), _) => self.output.add_labels(&labels),
        }
    }
}

/// Returns the kinds of Prometheus series derived from this metric kind, such as `_bucket`, `_sum` and
/// `_count`. Bucket bounds and quantiles in the result are placeholders.
fn usual_parts(kind: MetricKind) -> &'static [Part] {
    const UPPER: Part = Part::Bucket { upper_bound: f64::INFINITY.to_bits() };
    const QUANTILE: Part = Part::Quantile { quantile: 0.5_f64.to_bits() };
    match kind {
        MetricKind::Gauge | MetricKind::Sum { .. } => &[Part::Value],
        MetricKind::Histogram { .. } => &[UPPER, Part::Count, Part::Sum],
        MetricKind::ExponentialHistogram { .. } => &[Part::Native, Part::Count, Part::Sum],
        MetricKind::Summary => &[QUANTILE, Part::Count, Part::Sum],
    }
}
