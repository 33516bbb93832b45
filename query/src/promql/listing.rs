//! Computes catalogs on a storage node. The scan's inverted indexes supply only the series that can add a name or value.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use foldhash::HashSet;
use oteld_store::model::{AnyValue, Metric, MetricKind, Resource, Series};
use oteld_store::scan::{Exemplars, ScanScope, SeriesListing};

use super::CatalogWhat;
use super::index_selector::IndexSelector;
use super::labels::{LabelView, Labels, METRIC_NAME, Matcher, Matchers};
use super::leaf::{check_limit, scope};
use super::metadata::{Catalog, MetadataEntry};
use super::promotion::{Naming, Promotion, attribute_contributes};
use super::samples::{Names, PART_LABELS, Part, parts_of};
use super::series_labels::LabelReader;
use super::translate::{TARGET_INFO, has_target_info, normalize_name, target_info_labels};
use crate::text::value_text;
use crate::{LeafContext, QueryError};

/// Lists `what` of the series that match any of `selectors`, or of all series if there are none.
pub(crate) fn leaf(
    context: &LeafContext<'_>,
    selectors: &[Vec<Matcher>],
    (start_ms, end_ms): (i64, i64),
    what: &CatalogWhat,
) -> Result<Catalog, QueryError> {
    let (promotion, scope) =
        (&Promotion::new(&context.limits.promoted_attributes), &scope(context, start_ms, end_ms));
    let mut catalog = Catalog::empty(what);
    for selector in selectors.iter().map(Vec::as_slice).chain(selectors.is_empty().then_some(&[][..])) {
        let matchers = &Matchers::new(selector)?;
        let labels = LabelReader::new(matchers, promotion);
        let mut listing =
            Listing { context, scope, promotion, matchers, labels, what, catalog: &mut catalog, error: None };
        listing.add_stored_series()?;
        if matchers.matches_name(TARGET_INFO) {
            let mut targets = TargetListing { listing: &mut listing, known_keys: HashSet::default() };
            context.scan.list_series(scope, context.budget, &mut |_: &Series| true, &mut targets)?;
        }
        listing.error.map_or(Ok(()), Err)?;
    }
    Ok(catalog)
}

/// Adds the series of one selector to a catalog.
struct Listing<'a> {
    context: &'a LeafContext<'a>,
    scope: &'a ScanScope,
    promotion: &'a Promotion,
    matchers: &'a Matchers,
    labels: LabelReader<'a>,
    what: &'a CatalogWhat,
    catalog: &'a mut Catalog,
    /// The error that ended a scan.
    error: Option<QueryError>,
}

impl Listing<'_> {
    fn add_stored_series(&mut self) -> Result<(), QueryError> {
        let Listing { context, scope, promotion, matchers, what, .. } = *self;
        // The values of `le` and `quantile` come from the points, which are read only if these labels matter.
        let needs_points = PART_LABELS.iter().any(|label| matchers.references(label))
            || matches!(what, CatalogWhat::Series)
            || matches!(what, CatalogWhat::LabelValues(label) if PART_LABELS.contains(&label.as_str()));
        let select = || IndexSelector::new(matchers, promotion).with_parts(needs_points.then_some(false));
        if *what == CatalogWhat::Series {
            // The filter receives each series, and the scan retains none.
            let mut add_each = select().visiting(|series| _ = self.add_usual_parts(series));
            context.scan.series(scope, context.budget, &mut add_each)?;
        } else {
            // Which names and values a key or resource can contribute depends on the naming rule.
            for naming in [Naming::RemoteWrite, Naming::OpenTelemetry, Naming::Scraped] {
                let mut listing = StoredListing { listing: self, naming };
                context.scan.list_series(
                    scope,
                    context.budget,
                    &mut select().with_naming(naming),
                    &mut listing,
                )?;
            }
        }
        if needs_points {
            let mut select = IndexSelector::new(matchers, promotion).with_parts(Some(true));
            context.scan.metrics(scope, context.budget, Exemplars::Skip, &mut select, &mut |found| {
                let mut parts = BTreeSet::new();
                for point in &found.points {
                    parts_of(point, &mut |part, _| _ = parts.insert(part));
                }
                self.add_parts(&found.series, &Vec::from_iter(parts))
            })?;
        }
        Ok(())
    }

    fn add_usual_parts(&mut self, series: &Series) -> ControlFlow<()> {
        self.add_parts(series, usual_parts(series.metric.kind))
    }

    /// Adds the matching ones of the series that are derived from `series`: `_sum`, `_count`, a bucket and so on.
    fn add_parts(&mut self, series: &Series, parts: &[Part]) -> ControlFlow<()> {
        let base = self.labels.of(series).materialize();
        self.add_derived(&series.metric, &base, parts)
    }

    /// Same as [`Listing::add_parts`], given the labels of the stored series.
    fn add_derived(&mut self, metric: &Metric, base: &Labels, parts: &[Part]) -> ControlFlow<()> {
        let Some(names) = Names::of(metric) else { return ControlFlow::Continue(()) };
        if let CatalogWhat::Metadata(_) = self.what {
            return self.add_metadata(&names.family, MetadataEntry::of(metric));
        }
        let matchers = self.matchers.for_metric(metric);
        let mut matching =
            parts.iter().map(|part| names.labels(base, *part)).filter(|labels| matchers.matches(labels));
        matching.try_for_each(|labels| self.add_labels(labels))
    }

    fn add_labels(&mut self, labels: Labels) -> ControlFlow<()> {
        self.update(|listing| listing.catalog.add(listing.what, labels, listing.context.budget))
    }

    fn add_metadata(&mut self, family: &str, entry: MetadataEntry) -> ControlFlow<()> {
        if !self.lacks_metadata(family, &entry) {
            return ControlFlow::Continue(());
        }
        self.update(|listing| listing.catalog.add_metadata(family, entry, listing.context.budget))
    }

    /// Changes the catalog, unless an earlier change failed.
    fn update(&mut self, change: impl FnOnce(&mut Self) -> Result<(), QueryError>) -> ControlFlow<()> {
        if self.error.is_none() {
            let limit = self.context.limits.series_max;
            self.error = change(self).and_then(|()| check_limit("series", self.catalog.len(), limit)).err();
        }
        if self.error.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Returns whether `text` would be a new name or value.
    fn lacks(&self, text: &str) -> bool {
        matches!(&*self.catalog, Catalog::Strings(strings) if !text.is_empty() && !strings.contains(text))
    }

    fn lacks_metadata(&self, family: &str, entry: &MetadataEntry) -> bool {
        let (CatalogWhat::Metadata(only), Catalog::Metadata(families)) = (self.what, &*self.catalog) else {
            return false;
        };
        only.as_ref().is_none_or(|only| only == family)
            && families.get(family).is_none_or(|all| !all.contains(entry))
    }
}

/// The needs of a listing among the stored series with one naming rule.
struct StoredListing<'l, 'a> {
    listing: &'l mut Listing<'a>,
    naming: Naming,
}

impl SeriesListing for StoredListing<'_, '_> {
    fn needs_metric(&mut self, metric: &Arc<Metric>) -> bool {
        let listing = &*self.listing;
        let is_selected = |name: &str| listing.matchers.for_metric(metric).matches_name(name);
        match listing.what {
            CatalogWhat::LabelValues(label) if label == METRIC_NAME => Names::of(metric)
                .iter()
                .flat_map(Names::all)
                .any(|name| is_selected(&name) && listing.lacks(&name)),
            CatalogWhat::LabelNames if listing.lacks(METRIC_NAME) => true,
            CatalogWhat::LabelNames => {
                let Some(names) = Names::of(metric).filter(|_| !metric.kind.is_scalar()) else {
                    return false;
                };
                // A selector of only `_sum` or `_count` never yields the label.
                let first = names.labels(&Labels::default(), usual_parts(metric.kind)[0]);
                names.part_label().is_some_and(|label| listing.lacks(label))
                    && is_selected(first.get(METRIC_NAME))
            }
            CatalogWhat::Metadata(_) => Names::of(metric)
                .is_some_and(|names| listing.lacks_metadata(&names.family, &MetadataEntry::of(metric))),
            CatalogWhat::LabelValues(_) | CatalogWhat::Series => false,
        }
    }

    fn needs_resource(&mut self, resource: &Resource) -> bool {
        let Listing { promotion, what, .. } = *self.listing;
        let names = promotion.names(self.naming);
        match what {
            CatalogWhat::LabelNames => (names.iter().enumerate()).any(|(slot, name)| {
                self.listing.lacks(name) && promotion.resource_text(resource, slot).is_some()
            }),
            CatalogWhat::LabelValues(label) => (promotion.slot_of(label).filter(|slot| *slot < names.len()))
                .and_then(|slot| promotion.resource_text(resource, slot))
                .is_some_and(|value| self.listing.lacks(&value)),
            CatalogWhat::Metadata(_) | CatalogWhat::Series => false,
        }
    }

    fn needs_key(&mut self, key: &str) -> bool {
        let Some(name) = self.naming.label_name(key).filter(|name| name != METRIC_NAME) else { return false };
        match self.listing.what {
            CatalogWhat::LabelNames => self.listing.lacks(&name),
            CatalogWhat::LabelValues(label) => name == *label || name == normalize_name(label),
            CatalogWhat::Metadata(_) | CatalogWhat::Series => false,
        }
    }

    fn needs_value(&mut self, key: &str, value: &AnyValue) -> bool {
        match self.listing.what {
            CatalogWhat::LabelNames => self.needs_key(key) && !value_text(value).is_empty(),
            _ => self.listing.lacks(&value_text(value)),
        }
    }

    fn joins_values(&self) -> bool {
        matches!(self.listing.what, CatalogWhat::LabelValues(_))
    }

    fn add(&mut self, series: &Series) -> ControlFlow<()> {
        self.listing.add_usual_parts(series)
    }

    fn add_metric(&mut self, metric: &Metric) -> Option<ControlFlow<()>> {
        let Listing { what, matchers, .. } = *self.listing;
        let lists_metrics = matches!(what, CatalogWhat::Metadata(_))
            || matches!(what, CatalogWhat::LabelValues(label) if label == METRIC_NAME);
        (lists_metrics && matchers.as_written().iter().all(|(name, _)| name == METRIC_NAME))
            .then(|| self.listing.add_derived(metric, &Labels::default(), usual_parts(metric.kind)))
    }
}

/// The needs of a listing among the synthesized `target_info` series, of which a resource has at most one.
struct TargetListing<'l, 'a> {
    listing: &'l mut Listing<'a>,
    /// The resource attribute keys whose label names have been listed.
    known_keys: HashSet<Arc<str>>,
}

impl TargetListing<'_, '_> {
    /// Rules out most resources without building their labels.
    fn may_need(&self, resource: &Resource) -> bool {
        let (listing, mut attributes) = (&*self.listing, resource.attributes.iter());
        match listing.what {
            CatalogWhat::LabelValues(label) if label == METRIC_NAME => listing.lacks(TARGET_INFO),
            // The other labels also belong to the resource's stored series, but these may not match the selector.
            CatalogWhat::LabelValues(label) => {
                let own = listing
                    .promotion
                    .slot_of(label)
                    .and_then(|slot| listing.promotion.resource_text(resource, slot));
                let mut values = attributes.filter(|(key, _)| attribute_contributes(key, label));
                own.is_some_and(|value| listing.lacks(&value))
                    || values.next().is_some_and(|(_, value)| listing.lacks(&value_text(value)))
                    || values.next().is_some()
            }
            CatalogWhat::LabelNames => attributes.any(|(key, _)| !self.known_keys.contains(key)),
            CatalogWhat::Metadata(_) => listing.lacks_metadata(TARGET_INFO, &MetadataEntry::of_target_info()),
            CatalogWhat::Series => true,
        }
    }

    fn labels(&self, resource: &Resource) -> Option<Labels> {
        target_info_labels(resource, self.listing.promotion)
            .filter(|labels| self.listing.matchers.matches(labels))
    }
}

impl SeriesListing for TargetListing<'_, '_> {
    fn needs_metric(&mut self, _: &Arc<Metric>) -> bool {
        false
    }

    fn needs_resource(&mut self, resource: &Resource) -> bool {
        if !has_target_info(resource) || !self.may_need(resource) {
            return false;
        }
        let Some(labels) = self.labels(resource) else { return false };
        let is_needed = match (self.listing.what, &*self.listing.catalog) {
            (CatalogWhat::LabelNames, _) => labels.iter().any(|(name, _)| self.listing.lacks(name)),
            (CatalogWhat::LabelValues(label), _) => self.listing.lacks(labels.get_or_translated(label)),
            (_, Catalog::Series(series)) => !series.contains(&labels),
            _ => true,
        };
        if !is_needed && *self.listing.what == CatalogWhat::LabelNames {
            let keys = resource.attributes.0.iter().filter(|(_, value)| !value_text(value).is_empty());
            self.known_keys.extend(keys.map(|(key, _)| key.clone()));
        }
        is_needed
    }

    fn needs_key(&mut self, _: &str) -> bool {
        false
    }

    fn needs_value(&mut self, _: &str, _: &AnyValue) -> bool {
        false
    }

    fn joins_values(&self) -> bool {
        false
    }

    fn add(&mut self, series: &Series) -> ControlFlow<()> {
        match (self.labels(&series.resource), self.listing.what) {
            (None, _) => ControlFlow::Continue(()),
            (Some(_), CatalogWhat::Metadata(_)) => {
                self.listing.add_metadata(TARGET_INFO, MetadataEntry::of_target_info())
            }
            (Some(labels), _) => self.listing.add_labels(labels),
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
