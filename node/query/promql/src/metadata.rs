//! Catalog queries: label names, label values, series and metric metadata.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashSet;
use oteld_columnar::model::remote_write::{HELP_KEY, NAME_KEY, TYPE_KEY, UNIT_KEY};
use oteld_columnar::model::{Attributes, Metric, MetricKind};
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::footprint::btree_bytes;
use oteld_query_foundation::{Limits, QueryError};
use serde::{Deserialize, Deserializer, Serialize};

use super::CatalogWhat;
use super::labels::{LabelView, Labels, METRIC_NAME};
use super::leaf::check_limit;
use super::translate::{family_name, is_untyped_prometheus};

/// The suffix of a family's main series, by type. OpenMetrics omits it from the name of the family.
const MAIN_SUFFIXES: [(&str, &str); 2] = [("counter", "_total"), ("info", "_info")];

/// The suffixes of a family's other series, by type.
const PART_SUFFIXES: [(&str, &[&str]); 3] = [
    ("histogram", &["_bucket", "_count", "_sum", "_created"]),
    ("gaugehistogram", &["_bucket", "_count", "_sum", "_gcount", "_gsum"]),
    ("summary", &["_count", "_sum", "_created"]),
];

/// Size of a string's or label set's slot in a half-full B-tree node.
const SLOT_BYTES: usize = 48;

/// The result of a query for label names, label values, series or metric metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Catalog {
    /// Label names or label values.
    Strings(#[serde(deserialize_with = "sorted_set")] BTreeSet<String>),
    Series(#[serde(deserialize_with = "sorted_set")] BTreeSet<Labels>),
    /// Metadata by metric family.
    Metadata(BTreeMap<String, BTreeSet<MetadataEntry>>),
}

/// Builds a set in one pass. The default inserts its elements one by one, although they arrive sorted.
fn sorted_set<'de, D: Deserializer<'de>, T: Deserialize<'de> + Ord>(
    input: D,
) -> Result<BTreeSet<T>, D::Error> {
    Vec::deserialize(input).map(BTreeSet::from_iter)
}

/// The metadata of a metric family, in the format of the Prometheus API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MetadataEntry {
    /// `counter`, `gauge`, `histogram`, `gaugehistogram`, `summary`, `info`, `stateset` or `unknown`.
    pub kind: String,
    pub help: String,
    pub unit: String,
    /// Whether this gauge is an OTLP sum that is not monotonic. Prometheus' API omits it.
    pub is_additive: bool,
}

impl MetadataEntry {
    /// Returns whether the name of a series of any type can be that of its family, followed by `suffix`.
    pub fn is_series_suffix(suffix: &str) -> bool {
        suffix.is_empty()
            || MAIN_SUFFIXES.iter().any(|(_, main)| *main == suffix)
            || PART_SUFFIXES.iter().any(|(_, parts)| parts.contains(&suffix))
    }

    /// Returns the family of a metric and its metadata; `None` if the metric has no name.
    pub(super) fn of(metric: &Metric) -> Option<(String, Self)> {
        let name = family_name(metric)?;
        let Some(entry) = Self::declared(&metric.metadata, &metric.description) else {
            return Some((name, Self::of_kind(metric)));
        };
        // Remote write 2.0 names only the series.
        let family = entry.part_suffixes().iter().find_map(|suffix| name.strip_suffix(suffix));
        Some((family.unwrap_or(&name).to_owned(), entry))
    }

    /// Same as [`Self::of`], for the attributes of an auxiliary series.
    pub(super) fn of_auxiliary(attributes: &Attributes) -> Option<(String, Self)> {
        Some((
            attributes.get_str(NAME_KEY)?.to_owned(),
            Self::declared(attributes, attributes.get_str(HELP_KEY)?)?,
        ))
    }

    /// Returns whether the auxiliary series with these attributes declares the family of any series in `names`.
    pub fn declares_any(attributes: &Attributes, names: &BTreeSet<String>) -> bool {
        let Some((family, entry)) = Self::of_auxiliary(attributes) else { return false };
        let mut suffixes = ["", entry.main_suffix()].into_iter().chain(entry.part_suffixes().iter().copied());
        suffixes.any(|suffix| names.contains(&format!("{family}{suffix}")))
    }

    fn declared(attributes: &Attributes, help: &str) -> Option<Self> {
        let kind = attributes.get_str(TYPE_KEY)?;
        let unit = attributes.get_str(UNIT_KEY)?;
        Some(MetadataEntry {
            kind: kind.to_owned(),
            help: help.to_owned(),
            unit: unit.to_owned(),
            is_additive: false,
        })
    }

    /// Returns whether a family of this type has a series whose name adds `suffix`, which is not empty.
    fn has_series(&self, suffix: &str) -> bool {
        let is_creation_time = self.kind == "counter" && suffix == "_created";
        self.main_suffix() == suffix || self.part_suffixes().contains(&suffix) || is_creation_time
    }

    fn main_suffix(&self) -> &'static str {
        MAIN_SUFFIXES.iter().find(|(kind, _)| *kind == self.kind).map_or("", |(_, suffix)| suffix)
    }

    fn part_suffixes(&self) -> &'static [&'static str] {
        PART_SUFFIXES.iter().find(|(kind, _)| *kind == self.kind).map_or(&[], |(_, suffixes)| suffixes)
    }

    /// Returns whether the entry only says that a remote-written series exists.
    fn is_placeholder(&self) -> bool {
        self.kind == "unknown" && self.help.is_empty() && self.unit.is_empty()
    }

    fn of_kind(metric: &Metric) -> Self {
        let kind = match metric.kind {
            MetricKind::Gauge if is_untyped_prometheus(metric) => "unknown",
            MetricKind::Sum { monotonic: true, .. } => "counter",
            MetricKind::Gauge | MetricKind::Sum { .. } => "gauge",
            MetricKind::Histogram { .. } | MetricKind::ExponentialHistogram { .. } => "histogram",
            MetricKind::Summary => "summary",
        };
        MetadataEntry {
            kind: kind.to_owned(),
            help: metric.description.to_string(),
            unit: metric.unit.to_string(),
            is_additive: matches!(metric.kind, MetricKind::Sum { monotonic: false, .. }),
        }
    }

    pub(super) fn of_target_info() -> Self {
        MetadataEntry {
            kind: "info".to_owned(),
            help: "Target metadata".to_owned(),
            unit: String::new(),
            is_additive: false,
        }
    }

    /// Estimates the memory size, assuming that this is the only entry of `family`.
    fn bytes(&self, family: &str) -> usize {
        2 * SLOT_BYTES + btree_bytes::<Self, ()>(1) + family.len() + self.help.len() + self.unit.len()
    }
}

impl Catalog {
    pub(super) fn len(&self) -> usize {
        match self {
            Catalog::Strings(strings) => strings.len(),
            Catalog::Series(series) => series.len(),
            Catalog::Metadata(families) => families.len(),
        }
    }

    /// Estimates the memory size.
    pub fn bytes(&self) -> usize {
        match self {
            Catalog::Strings(strings) => strings.iter().map(|text| SLOT_BYTES + text.len()).sum(),
            Catalog::Series(series) => series.iter().map(|labels| SLOT_BYTES + labels.bytes()).sum(),
            Catalog::Metadata(families) => families
                .iter()
                .flat_map(|(family, entries)| entries.iter().map(|entry| entry.bytes(family)))
                .sum(),
        }
    }
}

/// Collects a [`Catalog`]. A listing tests each value of every segment, so the sets are sorted only at the end.
#[derive(Default)]
pub(super) struct CatalogBuilder {
    /// Only one of these is used.
    strings: HashSet<String>,
    series: HashSet<Labels>,
    families: BTreeMap<String, BTreeSet<MetadataEntry>>,
}

impl CatalogBuilder {
    pub(super) fn len(&self) -> usize {
        self.strings.len() + self.series.len() + self.families.len()
    }

    /// Returns whether `text` would be a new name or value.
    pub(super) fn lacks(&self, text: &str) -> bool {
        !text.is_empty() && !self.strings.contains(text)
    }

    pub(super) fn lacks_series(&self, labels: &Labels) -> bool {
        !self.series.contains(labels)
    }

    pub(super) fn lacks_metadata(&self, family: &str, entry: &MetadataEntry) -> bool {
        self.families.get(family).is_none_or(|entries| !entries.contains(entry))
    }

    pub(super) fn add_metadata(
        &mut self,
        family: &str,
        entry: MetadataEntry,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        budget.reserve(entry.bytes(family))?;
        self.families.entry(family.to_owned()).or_default().insert(entry);
        Ok(())
    }

    /// Adds `what` of a series. Does nothing for metadata.
    pub(super) fn add(
        &mut self,
        what: &CatalogWhat,
        labels: &impl LabelView,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        match what {
            CatalogWhat::LabelNames => {
                let mut result = Ok(());
                labels.each(|name, _| {
                    if result.is_ok() {
                        result = self.add_string(name, budget);
                    }
                });
                result
            }
            CatalogWhat::LabelValues(label) => {
                labels.with_either_name(label, |value| self.add_string(value, budget))
            }
            CatalogWhat::Series => {
                let labels = labels.materialize();
                let bytes = 2 * SLOT_BYTES + labels.bytes();
                if self.series.insert(labels) { Ok(budget.reserve(bytes)?) } else { Ok(()) }
            }
            CatalogWhat::Metadata(_) => Ok(()),
        }
    }

    /// Adds a name or value unless it is empty.
    pub(super) fn add_string(&mut self, text: &str, budget: &ScanBudget) -> Result<(), QueryError> {
        if self.lacks(text) {
            budget.reserve(2 * SLOT_BYTES + text.len())?;
            self.strings.insert(text.to_owned());
        }
        Ok(())
    }

    pub(super) fn finish(self, what: &CatalogWhat) -> Catalog {
        match what {
            CatalogWhat::LabelNames | CatalogWhat::LabelValues(_) => {
                Catalog::Strings(self.strings.into_iter().collect())
            }
            CatalogWhat::Series => Catalog::Series(self.series.into_iter().collect()),
            CatalogWhat::Metadata(_) => Catalog::Metadata(self.families),
        }
    }
}

/// Merges the catalogs of all storage nodes.
///
/// # Errors
/// If the series limit is exceeded, or a catalog is not of the kind `what`.
pub fn merge_catalogs(
    replies: Vec<Catalog>,
    what: &CatalogWhat,
    limits: &Limits,
) -> Result<Catalog, QueryError> {
    let mut all = CatalogBuilder::default().finish(what);
    for reply in replies {
        match (&mut all, reply) {
            (Catalog::Strings(all), Catalog::Strings(mut more)) => all.append(&mut more),
            (Catalog::Series(all), Catalog::Series(mut more)) => all.append(&mut more),
            (Catalog::Metadata(all), Catalog::Metadata(more)) => {
                for (family, entries) in more {
                    all.entry(family).or_default().extend(entries);
                }
            }
            _ => return Err(QueryError::wrong_reply()),
        }
    }
    check_limit("series", all.len(), limits.series_max)?;
    if let (Catalog::Strings(names), CatalogWhat::LabelNames) = (&mut all, what) {
        // Every series has a name.
        if !names.is_empty() {
            names.insert(METRIC_NAME.to_owned());
        }
    }
    if let Catalog::Metadata(families) = &mut all {
        remove_placeholders(families);
    }
    Ok(all)
}

/// Removes the placeholders of the series whose family has metadata, which may be in another shard.
fn remove_placeholders(families: &mut BTreeMap<String, BTreeSet<MetadataEntry>>) {
    let is_described = |name: &str| {
        let entries = |family: &str| families.get(family).into_iter().flatten();
        let (family, suffix) = name.split_at(name.rfind('_').unwrap_or(0));
        entries(name).any(|entry| !entry.is_placeholder())
            || entries(family).any(|entry| entry.has_series(suffix))
    };
    let described: Vec<bool> = families.keys().map(|name| is_described(name)).collect();
    for (entries, _) in families.values_mut().zip(described).filter(|(_, is_described)| *is_described) {
        entries.retain(|entry| !entry.is_placeholder());
    }
    families.retain(|_, entries| !entries.is_empty());
}
