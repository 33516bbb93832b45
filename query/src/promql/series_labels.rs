//! Reads series labels directly from their attributes. A storage node tests many series but materializes the
//! labels of only a few.

use std::borrow::Cow;
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::Arc;

use foldhash::fast::FixedState;
use foldhash::{HashMap, HashMapExt};
use oteld_store::model::{AnyValue, Resource, Series};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::identity::{STREAM_ID, stream_id};
use super::labels::{Labels, METRIC_NAME, Matchers};
use super::samples::PART_LABELS;
use super::translate::{INSTANCE, JOB, Target, label_name, series_labels, source_labels};
use crate::text::value_text;

/// Capacity of a [`LabelReader`]'s caches, in resources plus attribute keys. Full caches are cleared.
const CACHE_ENTRIES_MAX: usize = 1 << 16;

/// The source of a label's value.
#[derive(Clone, Copy, Debug)]
enum LabelSource {
    /// The value comes from `series.attributes` at this index.
    Attribute(usize),
    Job,
    Instance,
}

/// The attribute-to-label mapping shared by all series with the same attribute keys.
#[derive(Debug)]
pub(crate) struct Shape {
    keys: Vec<Arc<str>>,
    target: TargetShape,
    /// Each label's name and source, sorted by name. Excludes the metric name.
    labels: Vec<(Arc<str>, LabelSource)>,
    /// For each matcher of the selector, where to read the label that it tests; `None` if the series lacks
    /// the label.
    matched: Vec<Option<LabelSource>>,
    /// Where to read each label that must be non-empty for the selector to match. If a value is empty, the
    /// label is looked up in the resource and scope attributes instead.
    required: Vec<LabelSource>,
    /// Whether the labels must be materialized, because several attributes map to one label or a required
    /// label must be looked up in the resource and scope.
    must_materialize: bool,
}

/// Which target labels a resource provides, as (has `job`, origin of `instance`). The origin is `Some(true)`
/// for `service.instance.id`, `Some(false)` for a fallback attribute, and `None` if there is no instance.
type TargetShape = (bool, Option<bool>);

fn shape_of(target: &Target) -> TargetShape {
    (target.job.is_some(), target.instance.as_ref().map(|_| target.has_own_instance))
}

impl Shape {
    fn new(series: &Series, target: &Target, matchers: &Matchers) -> Self {
        let mut labels: Vec<(Arc<str>, LabelSource)> = Vec::with_capacity(series.attributes.len() + 2);
        for (index, (key, _)) in series.attributes.iter().enumerate() {
            labels.extend(label_name(key).map(|name| (name.into(), LabelSource::Attribute(index))));
        }
        labels.sort_by(|a, b| a.0.cmp(&b.0));
        let is_joined = labels.windows(2).any(|pair| pair[0].0 == pair[1].0);
        let has_instance = labels.iter().any(|(name, _)| &**name == INSTANCE);
        let mut set = |name: &str, slot: LabelSource| {
            labels.retain(|(known, _)| &**known != name);
            labels.push((name.into(), slot));
        };
        if target.job.is_some() {
            set(JOB, LabelSource::Job);
        }
        // Must match the rule in `translate`.
        if target.instance.is_some() && (target.has_own_instance || !has_instance) {
            set(INSTANCE, LabelSource::Instance);
        }
        labels.retain(|(name, _)| &**name != METRIC_NAME);
        labels.sort_by(|a, b| a.0.cmp(&b.0));
        let slot = |name: &str| labels.iter().find(|(known, _)| &**known == name).map(|(_, slot)| *slot);
        let demanded: Option<Vec<LabelSource>> = matchers.required_labels().map(slot).collect();
        Shape {
            keys: series.attributes.0.iter().map(|(key, _)| key.clone()).collect(),
            target: shape_of(target),
            matched: matchers.predicates().iter().map(|(name, _)| slot(name)).collect(),
            must_materialize: is_joined || demanded.is_none(),
            required: demanded.unwrap_or_default(),
            labels,
        }
    }

    fn is_of(&self, series: &Series, target: TargetShape) -> bool {
        let keys = series.attributes.0.iter().map(|(key, _)| key);
        self.target == target
            && self.keys.len() == series.attributes.len()
            && self.keys.iter().zip(keys).all(|(a, b)| Arc::ptr_eq(a, b) || a == b)
    }
}

/// The labels of one series, without the metric's name.
pub(crate) enum SeriesLabels<'a> {
    Borrowed { shape: &'a Shape, target: &'a Target, series: &'a Series },
    Materialized(Labels),
}

fn text<'a>(slot: LabelSource, target: &'a Target, series: &'a Series) -> Cow<'a, str> {
    match slot {
        LabelSource::Attribute(index) => value_text(&series.attributes.0[index].1),
        LabelSource::Job => Cow::Borrowed(target.job.as_deref().unwrap_or_default()),
        LabelSource::Instance => Cow::Borrowed(target.instance.as_deref().unwrap_or_default()),
    }
}

impl SeriesLabels<'_> {
    /// Visits the non-empty labels in name order.
    pub(crate) fn each(&self, mut visit: impl FnMut(&str, &str)) {
        match self {
            SeriesLabels::Borrowed { shape, target, series } => {
                for (name, slot) in &shape.labels {
                    let value = text(*slot, target, series);
                    if !value.is_empty() {
                        visit(name, &value);
                    }
                }
            }
            SeriesLabels::Materialized(labels) => {
                labels
                    .iter()
                    .filter(|(name, _)| *name != METRIC_NAME)
                    .for_each(|(name, value)| visit(name, value));
            }
        }
    }

    /// Hashes the metric name and the labels selected by `is_included`. Must be stable across nodes and
    /// versions.
    pub(crate) fn hash(&self, metric_name: &str, is_included: impl Fn(&str) -> bool) -> u64 {
        let mut hash = xxh3_64_with_seed(metric_name.as_bytes(), 0);
        self.each(|name, value| {
            if is_included(name) {
                hash = xxh3_64_with_seed(value.as_bytes(), xxh3_64_with_seed(name.as_bytes(), hash));
            }
        });
        hash
    }

    /// Returns whether `labels` consists of exactly `metric_name` and this series' labels selected by
    /// `is_included`.
    pub(crate) fn equals(
        &self,
        labels: &Labels,
        metric_name: &str,
        is_included: impl Fn(&str) -> bool,
    ) -> bool {
        let mut others = labels.iter().filter(|(name, _)| *name != METRIC_NAME);
        let mut are = labels.get(METRIC_NAME) == metric_name;
        self.each(|name, value| are &= !is_included(name) || others.next() == Some((name, value)));
        are && others.next().is_none()
    }

    pub(crate) fn materialize(&self) -> Labels {
        match self {
            SeriesLabels::Borrowed { shape, target, series } => {
                let value = |slot: &LabelSource| match slot {
                    LabelSource::Attribute(index) => match &series.attributes.0[*index].1 {
                        AnyValue::String(text) => text.clone(),
                        other => value_text(other).into(),
                    },
                    LabelSource::Job => target.job.clone().unwrap_or_default(),
                    LabelSource::Instance => target.instance.clone().unwrap_or_default(),
                };
                Labels::from_sorted(shape.labels.iter().map(|(name, slot)| (name.clone(), value(slot))))
            }
            SeriesLabels::Materialized(labels) => labels.clone(),
        }
    }
}

/// Reads and matches series labels. Caches per resource and per set of attribute keys, since many series
/// share both.
pub(crate) struct LabelReader<'m> {
    matchers: &'m Matchers,
    /// Cached `job` and `instance` per resource address. Holding the `Arc` prevents address reuse.
    targets: HashMap<usize, (Arc<Resource>, Target)>,
    shapes: Vec<Shape>,
    /// Maps the hash of a series' attribute keys to the cached attribute-to-label mappings, as indexes into
    /// `self.shapes`.
    by_keys: HashMap<u64, Vec<usize>>,
    last: usize,
    /// Total number of attribute keys in `shapes`.
    keys: usize,
}

impl<'m> LabelReader<'m> {
    pub(crate) fn new(matchers: &'m Matchers) -> Self {
        let (targets, by_keys) = (HashMap::new(), HashMap::new());
        LabelReader { matchers, targets, shapes: Vec::new(), by_keys, last: 0, keys: 0 }
    }

    /// Returns a series' labels. Resource and scope attributes, which are normally omitted, are included if a
    /// matcher requires them, so that queries can filter on them.
    pub(crate) fn of<'a>(&'a mut self, series: &'a Series) -> SeriesLabels<'a> {
        if self.targets.len() + self.keys > CACHE_ENTRIES_MAX {
            *self = LabelReader::new(self.matchers);
        }
        let address = Arc::as_ptr(&series.resource) as usize;
        let (_, target) = self
            .targets
            .entry(address)
            .or_insert_with(|| (series.resource.clone(), Target::of(&series.resource)));
        let shape_of_target = shape_of(target);
        if !self.shapes.get(self.last).is_some_and(|shape| shape.is_of(series, shape_of_target)) {
            let mut hasher = FixedState::default().build_hasher();
            series.attributes.0.iter().for_each(|(key, _)| key.hash(&mut hasher));
            let alike = self.by_keys.entry(hasher.finish()).or_default();
            let known = alike.iter().copied().find(|slot| self.shapes[*slot].is_of(series, shape_of_target));
            self.last = known.unwrap_or_else(|| {
                self.keys += series.attributes.len();
                self.shapes.push(Shape::new(series, target, self.matchers));
                alike.push(self.shapes.len() - 1);
                self.shapes.len() - 1
            });
        }
        let shape = &self.shapes[self.last];
        if shape.must_materialize || shape.required.iter().any(|slot| is_blank(*slot, target, series)) {
            return SeriesLabels::Materialized(labels_for(series, self.matchers));
        }
        SeriesLabels::Borrowed { shape, target, series }
    }

    /// Returns whether a series' labels match. Ignores matchers on the metric name, and on `le` and
    /// `quantile` if `parts_are_open`.
    pub(crate) fn matches(&mut self, series: &Series, parts_are_open: bool) -> bool {
        let matchers = self.matchers;
        let open =
            if parts_are_open { &[METRIC_NAME, PART_LABELS[0], PART_LABELS[1]][..] } else { &[METRIC_NAME] };
        match self.of(series) {
            SeriesLabels::Borrowed { shape, target, series } => {
                let value = |slot: Option<LabelSource>| {
                    slot.map_or(Cow::Borrowed(""), |slot| text(slot, target, series))
                };
                let mut matched = shape.matched.iter().zip(matchers.predicates());
                matched.all(|(slot, (name, condition))| {
                    open.contains(&name.as_str()) || condition.matches(&value(*slot))
                })
            }
            SeriesLabels::Materialized(labels) => matchers.matches_ignoring(&labels, open),
        }
    }
}

/// Returns whether a label's value is empty, without formatting numbers or booleans.
fn is_blank(slot: LabelSource, target: &Target, series: &Series) -> bool {
    match slot {
        LabelSource::Attribute(index) => match &series.attributes.0[index].1 {
            AnyValue::Bool(_) | AnyValue::Int(_) | AnyValue::Double(_) => false,
            value => value_text(value).is_empty(),
        },
        LabelSource::Job | LabelSource::Instance => text(slot, target, series).is_empty(),
    }
}

/// Materializes one series' labels. The uncached equivalent of [`LabelReader::of`].
pub(crate) fn labels_for(series: &Series, matchers: &Matchers) -> Labels {
    let mut labels = series_labels(series);
    let missing: Vec<&str> = matchers.required_labels().filter(|name| labels.get(name).is_empty()).collect();
    if !missing.is_empty() {
        let source = source_labels(&series.resource, &series.scope);
        for name in missing {
            if name == STREAM_ID {
                labels.set(name, &stream_id(stream_of(series)));
            } else {
                labels.set(name, source.get(name));
            }
        }
    }
    labels
}

/// Returns the low 64 bits of the series id, which distinguish streams with equal labels.
pub(crate) fn stream_of(series: &Series) -> u64 {
    // Half of the id is enough: only streams with equal labels are compared.
    series.id.0 as u64
}

#[cfg(test)]
mod tests {
    use oteld_store::model::{Attributes, Metric, MetricKind, Scope, SeriesId};
    use proptest::prelude::*;

    use super::super::labels::{MatchOp, Matcher};
    use super::*;

    fn any_attributes(keys: &'static [&'static str]) -> impl Strategy<Value = Attributes> {
        let value = prop_oneof![
            Just(AnyValue::Empty),
            Just(AnyValue::Int(7)),
            "[a-c]{0,1}".prop_map(|text| AnyValue::String(text.into())),
        ];
        let pair = (proptest::sample::select(keys), value).prop_map(|(key, value)| (key.into(), value));
        proptest::collection::vec(pair, 0..5).prop_map(Attributes)
    }

    fn any_series() -> impl Strategy<Value = Series> {
        const OF_POINTS: &[&str] = &["a", "a.b", "a_b", "job", "instance", "le", "__name__", "1"];
        const OF_RESOURCES: &[&str] =
            &["service.name", "service.namespace", "service.instance.id", "host.name", "a"];
        (any_attributes(OF_POINTS), any_attributes(OF_RESOURCES)).prop_map(|(attributes, of_resource)| {
            Series {
                id: SeriesId(7),
                resource: Arc::new(Resource { attributes: of_resource, ..Resource::default() }),
                scope: Arc::new(Scope { name: "s".into(), ..Scope::default() }),
                metric: Arc::new(Metric {
                    name: "m".into(),
                    unit: "".into(),
                    description: "".into(),
                    kind: MetricKind::Gauge,
                    metadata: Attributes::default(),
                }),
                attributes,
            }
        })
    }

    proptest! {
        #[test]
        fn borrowed_labels_equal_materialized_labels(
            all in proptest::collection::vec(any_series(), 1..8),
            asked in proptest::collection::vec((0..8_usize, 0..4_usize, "[a-c]{0,1}"), 0..3),
        ) {
            const NAMES: [&str; 8] =
                ["a", "a_b", "job", "instance", "le", "host_name", "otel_scope_name", STREAM_ID];
            const OPS: [MatchOp; 4] = [MatchOp::Equal, MatchOp::NotEqual, MatchOp::Regex, MatchOp::NotRegex];
            let matchers: Vec<Matcher> = asked
                .into_iter()
                .map(|(name, op, value)| Matcher { name: NAMES[name].to_owned(), op: OPS[op], value })
                .collect();
            let matchers = Matchers::new(&matchers).expect("they are valid");
            let mut reader = LabelReader::new(&matchers);
            for series in &all {
                let expected = labels_for(series, &matchers).without_name();
                for parts_are_open in [false, true] {
                    let open = if parts_are_open { &PART_LABELS[..] } else { &[] };
                    let takes = reader.matches(series, parts_are_open);
                    prop_assert_eq!(takes, matchers.matches_ignoring(&expected, open), "{}", &expected);
                }
                let labels = reader.of(series);
                let mut read = Vec::new();
                labels.each(|name, value| read.push((name.to_owned(), value.to_owned())));
                prop_assert_eq!(read.into_iter().collect::<Labels>(), expected.clone());
                prop_assert_eq!(labels.materialize().without_name(), expected.clone());
                let made = SeriesLabels::Materialized(expected.clone());
                prop_assert_eq!(labels.hash("m", |_| true), made.hash("m", |_| true));
                let named = expected.only(&["a", "job"]);
                prop_assert!(labels.equals(&named, "", |name| ["a", "job"].contains(&name)));
                prop_assert_eq!(labels.equals(&named, "", |_| true), named == expected);
            }
        }
    }
}
