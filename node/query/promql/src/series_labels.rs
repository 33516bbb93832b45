//! Reads series labels directly from their attributes. A storage node tests many series but materializes the
//! labels of only a few. The result equals [`Promotion::series_labels`].

use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::Arc;

use foldhash::fast::FixedState;
use foldhash::{HashMap, HashMapExt};
use oteld_columnar::model::{AnyValue, Resource, Series};
use oteld_columnar::scan::SeriesPredicate;
use oteld_query_foundation::text::value_text;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Selector;
use super::index_selector::each_predicate;
use super::labels::{LabelView, Labels, METRIC_NAME, Matchers};
use super::model::census::Sender;
use super::model::is_cumulative_counter;
use super::model::streams::Identity;
use super::promotion::{JOB_SLOT, Naming, Promotion, ResourceLabels, TARGET_SLOTS, shared_text};
use super::samples::PART_LABELS;

/// Capacity of a [`LabelReader`]'s caches, in resources plus labels of shapes. Full caches are cleared.
const CACHE_ENTRIES_MAX: usize = 1 << 15;

const LINEAR_SEARCH_LABELS_MAX: usize = 64;

/// The sources of a label's value.
#[derive(Debug)]
struct LabelSource {
    name: Arc<str>,
    /// The indexes of the point attributes that map to the label, in key order.
    attributes: Vec<usize>,
    /// The label's slot in [`ResourceLabels`].
    resource: Option<usize>,
}

/// The attribute-to-label mapping shared by all series with the same attribute keys and naming rule.
#[derive(Debug)]
struct Shape {
    keys: Vec<Arc<str>>,
    naming: Naming,
    /// The labels that a series can have, sorted by name. Excludes the metric name.
    labels: Vec<LabelSource>,
    /// For each matcher of the selector, the index in `labels` of the label that it tests.
    matched: Vec<Option<usize>>,
}

impl Shape {
    fn new(series: &Series, naming: Naming, promotion: &Promotion, matchers: &Matchers) -> Self {
        let keys: Vec<Arc<str>> = series.attributes.0.iter().map(|(key, _)| key.clone()).collect();
        let of_points = keys.iter().enumerate().filter_map(|(index, key)| {
            Some(LabelSource {
                name: naming.label_name(key)?.into(),
                attributes: vec![index],
                resource: None,
            })
        });
        let of_resource = promotion.names(naming).iter().enumerate().map(|(slot, name)| LabelSource {
            name: name.clone(),
            attributes: Vec::new(),
            resource: Some(slot),
        });
        let mut labels: Vec<LabelSource> =
            of_points.chain(of_resource).filter(|label| &*label.name != METRIC_NAME).collect();
        let key = |label: &LabelSource| label.attributes.first().map(|index| &keys[*index]);
        labels.sort_by(|a, b| a.name.cmp(&b.name).then_with(|| key(a).cmp(&key(b))));
        labels.dedup_by(|later, earlier| {
            let is_same = later.name == earlier.name;
            if is_same {
                earlier.attributes.append(&mut later.attributes);
                earlier.resource = earlier.resource.or(later.resource);
            }
            is_same
        });
        let mut shape = Shape { keys, naming, labels, matched: Vec::new() };
        let predicates = matchers.for_metric(&series.metric).predicates();
        shape.matched = predicates.iter().map(|(name, _)| shape.position(name)).collect();
        shape
    }

    fn position(&self, name: &str) -> Option<usize> {
        // A test for equality rules out most names by their length, which an ordering cannot.
        if self.labels.len() <= LINEAR_SEARCH_LABELS_MAX {
            return self.labels.iter().position(|label| *label.name == *name);
        }
        self.labels.binary_search_by(|label| (*label.name).cmp(name)).ok()
    }

    fn is_of(&self, series: &Series, naming: Naming) -> bool {
        let keys = series.attributes.0.iter().map(|(key, _)| key);
        self.naming == naming
            && self.keys.len() == series.attributes.len()
            && self.keys.iter().zip(keys).all(|(a, b)| Arc::ptr_eq(a, b) || a == b)
    }
}

/// The labels of a stored series, without the metric name.
#[derive(Clone, Copy)]
pub(crate) struct StoredLabels<'a> {
    shape: &'a Shape,
    resource: &'a ResourceLabels,
    series: &'a Series,
}

/// The location of a label's value.
enum Value<'a> {
    Text(&'a Arc<str>),
    /// An attribute that is not a string.
    Other(&'a AnyValue),
    Joined(&'a [usize]),
}

impl<'a> StoredLabels<'a> {
    /// Hashes the labels that identify the sender, except `le` and `quantile`.
    pub(crate) fn identity_hash(&self, selector: &Selector) -> u64 {
        if let (Some(conclusions), Some(sender)) = (&selector.conclusions, self.sender())
            && conclusions.is_behind_gateways(sender)
            && !self.has_own_instance()
            && is_cumulative_counter(self.series.metric.kind)
        {
            return self.anonymous_hash();
        }
        let identity = Identity::of(self.series, self.has_own_instance(), selector.ends_old_versions);
        self.hash(|slot, name| slot < TARGET_SLOTS || identity.includes(name))
    }

    /// Hashes the job and the point attributes.
    pub(crate) fn anonymous_hash(&self) -> u64 {
        self.hash(|slot, _| slot == JOB_SLOT)
    }

    pub(crate) fn has_own_instance(&self) -> bool {
        self.resource.has_own_instance
    }

    /// Returns `None` unless the series is an OpenTelemetry metric of a service.
    #[inline]
    pub(crate) fn sender(&self) -> Option<Sender> {
        self.resource.sender.filter(|_| self.shape.naming == Naming::OpenTelemetry)
    }

    /// Hashes the labels from point attributes, and those from the resource whose slot and name `includes` accepts.
    #[inline]
    fn hash(&self, includes: impl Fn(usize, &str) -> bool) -> u64 {
        let mut hash = 0;
        for label in &self.shape.labels {
            let slot = label.resource.filter(|_| label.attributes.is_empty());
            if slot.is_some_and(|slot| !includes(slot, &label.name)) || PART_LABELS.contains(&&*label.name) {
                continue;
            }
            if let Some(value) = self.value(label) {
                let seed = xxh3_64_with_seed(label.name.as_bytes(), hash);
                hash = self.with_text(Some(value), |text| xxh3_64_with_seed(text.as_bytes(), seed));
            }
        }
        hash
    }

    /// Locates the value of a label; `None` if it is empty.
    #[inline]
    fn value(&self, label: &'a LabelSource) -> Option<Value<'a>> {
        let of_resource = || Some(Value::Text(self.resource.value(label.resource?)?));
        match label.attributes[..] {
            [] => of_resource(),
            _ if label.resource.is_some_and(|slot| self.resource.overrides(slot)) => of_resource(),
            [index] => match &self.series.attributes.0[index].1 {
                AnyValue::String(text) if !text.is_empty() => Some(Value::Text(text)),
                AnyValue::String(_) | AnyValue::Empty => of_resource(),
                AnyValue::Bytes(bytes) if bytes.is_empty() => of_resource(),
                other => Some(Value::Other(other)),
            },
            _ => Some(Value::Joined(&label.attributes)),
        }
    }

    /// Passes the text of a value to `read`. Does not allocate for strings, integers and booleans.
    #[inline]
    fn with_text<T>(&self, value: Option<Value<'_>>, read: impl FnOnce(&str) -> T) -> T {
        match value {
            None => read(""),
            Some(Value::Text(text)) => read(text),
            Some(Value::Other(AnyValue::Int(number))) => read(itoa::Buffer::new().format(*number)),
            Some(Value::Other(other)) => read(&value_text(other)),
            Some(Value::Joined(indexes)) => {
                let texts = indexes.iter().map(|index| value_text(&self.series.attributes.0[*index].1));
                read(&texts.collect::<Vec<_>>().join(";"))
            }
        }
    }
}

impl LabelView for StoredLabels<'_> {
    fn with<T>(&self, name: &str, read: impl FnOnce(&str) -> T) -> T {
        let label = self.shape.position(name).map(|position| &self.shape.labels[position]);
        self.with_text(label.and_then(|label| self.value(label)), read)
    }

    fn each(&self, mut visit: impl FnMut(&str, &str)) {
        for label in &self.shape.labels {
            if let Some(value) = self.value(label) {
                self.with_text(Some(value), |text| visit(&label.name, text));
            }
        }
    }

    fn materialize(&self) -> Labels {
        let pairs = self.shape.labels.iter().filter_map(|label| {
            let text = match self.value(label)? {
                Value::Text(text) => text.clone(),
                Value::Other(other) => shared_text(other)?,
                joined => self.with_text(Some(joined), |text| text.into()),
            };
            Some((label.name.clone(), text))
        });
        Labels::from_sorted(pairs)
    }
}

/// The labels of a Prometheus series that is derived from a stored series.
pub(crate) struct SeriesLabels<'a> {
    pub(crate) stored: StoredLabels<'a>,
    /// The metric name, and any `le` or `quantile`. They take precedence over the stored labels.
    pub(crate) derived: &'a Labels,
}

impl SeriesLabels<'_> {
    /// Extends the [hash](StoredLabels::identity_hash) of the stored labels by `name`, `le` and `quantile`.
    pub(crate) fn identity_hash(&self, stored_hash: u64, name: &str) -> u64 {
        let extend = |hash, label| self.with(label, |value| xxh3_64_with_seed(value.as_bytes(), hash));
        PART_LABELS.into_iter().fold(xxh3_64_with_seed(name.as_bytes(), stored_hash), extend)
    }
}

impl LabelView for SeriesLabels<'_> {
    fn with<T>(&self, name: &str, read: impl FnOnce(&str) -> T) -> T {
        match self.derived.iter().find(|(derived, _)| *derived == name) {
            Some((_, value)) => read(value),
            None => self.stored.with(name, read),
        }
    }

    fn each(&self, mut visit: impl FnMut(&str, &str)) {
        let mut derived = self.derived.iter().peekable();
        self.stored.each(|name, value| {
            while let Some((earlier, value)) = derived.next_if(|(derived, _)| *derived < name) {
                visit(earlier, value);
            }
            if derived.peek().is_none_or(|(derived, _)| *derived != name) {
                visit(name, value);
            }
        });
        derived.for_each(|(name, value)| visit(name, value));
    }

    fn materialize(&self) -> Labels {
        let mut labels = self.stored.materialize();
        self.derived.iter().for_each(|(name, _)| labels.copy_from(self.derived, name));
        labels
    }
}

/// The labels of each resource, by address. Holding the `Arc` prevents address reuse.
pub(crate) type ResourceCache = HashMap<usize, (Arc<Resource>, ResourceLabels)>;

/// Reads and matches series labels. Caches per resource and per set of attribute keys, since many series
/// share both.
pub(crate) struct LabelReader<'m> {
    matchers: &'m Matchers,
    promotion: &'m Promotion,
    /// A later reader with the same promotion can take it over.
    pub(crate) resources: ResourceCache,
    shapes: Vec<Shape>,
    /// Maps the hash of a series' attribute keys to indexes into `shapes`.
    by_keys: HashMap<u64, Vec<usize>>,
    /// The index of the most recently used shape.
    last: usize,
    /// Total number of labels in `shapes`.
    labels: usize,
}

impl<'m> LabelReader<'m> {
    pub(crate) fn new(matchers: &'m Matchers, promotion: &'m Promotion) -> Self {
        let resources = HashMap::new();
        let by_keys = HashMap::new();
        LabelReader { matchers, promotion, resources, shapes: Vec::new(), by_keys, last: 0, labels: 0 }
    }

    /// Visits the predicates by which the scan's indexes narrow the series that [`LabelReader::matches`] must test.
    pub(crate) fn each_predicate(&self, parts_are_open: bool, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        each_predicate(self.matchers, self.promotion, parts_are_open, visit);
    }

    /// Returns a series' labels.
    pub(crate) fn of<'a>(&'a mut self, series: &'a Series) -> StoredLabels<'a> {
        if self.resources.len() + self.labels > CACHE_ENTRIES_MAX {
            *self = LabelReader::new(self.matchers, self.promotion);
        }
        let (_, resource) = self
            .resources
            .entry(Arc::as_ptr(&series.resource).addr())
            .or_insert_with(|| (series.resource.clone(), self.promotion.resource_labels(&series.resource)));
        let naming = Naming::of(series);
        if !self.shapes.get(self.last).is_some_and(|shape| shape.is_of(series, naming)) {
            let mut hasher = FixedState::default().build_hasher();
            series.attributes.0.iter().for_each(|(key, _)| key.hash(&mut hasher));
            let alike = self.by_keys.entry(hasher.finish()).or_default();
            let known = alike.iter().copied().find(|slot| self.shapes[*slot].is_of(series, naming));
            self.last = known.unwrap_or_else(|| {
                let shape = Shape::new(series, naming, self.promotion, self.matchers);
                self.labels += shape.labels.len();
                self.shapes.push(shape);
                alike.push(self.shapes.len() - 1);
                self.shapes.len() - 1
            });
        }
        StoredLabels { shape: &self.shapes[self.last], resource, series }
    }

    /// Returns whether a series' labels match. Ignores matchers on the metric name, and on `le` and
    /// `quantile` if `parts_are_open`.
    pub(crate) fn matches(&mut self, series: &Series, parts_are_open: bool) -> bool {
        let predicates = self.matchers.for_metric(&series.metric).predicates();
        let is_open = |name: &str| name == METRIC_NAME || (parts_are_open && PART_LABELS.contains(&name));
        if predicates.iter().all(|(name, _)| is_open(name)) {
            return true;
        }
        let labels = self.of(series);
        labels.shape.matched.iter().zip(predicates).all(|(position, (name, predicate))| {
            let value = position.and_then(|position| labels.value(&labels.shape.labels[position]));
            is_open(name) || labels.with_text(value, |text| predicate.matches(text))
        })
    }
}

/// Returns the low 64 bits of the series id, which distinguish streams with equal labels.
pub(crate) fn stream_of(series: &Series) -> u64 {
    // Half of the id is enough: only streams with equal labels are compared.
    series.id.0 as u64
}

#[cfg(test)]
pub(crate) mod tests {
    use oteld_columnar::model::{Attributes, Metric, MetricKind, Scope, SeriesId};
    use proptest::prelude::*;
    use proptest::sample::{select, subsequence};

    use super::super::labels::{MatchOp, Matcher};
    use super::super::promotion::attribute_contributes;
    use super::*;

    const OF_POINTS: &[&str] = &["a", "a.b", "a_b", "_a", "job", "instance", "le", "__name__", "1", ""];
    const OF_RESOURCES: &[&str] =
        &["service.name", "service.namespace", "service.instance.id", "host.name", "a", "a.b", "a_b", "job"];
    const NAMES: &[&str] = &["a", "a_b", "a.b", "_a", "key_a", "job", "instance", "le", "host_name"];

    fn any_attributes(keys: &'static [&'static str]) -> impl Strategy<Value = Attributes> {
        let value = prop_oneof![
            Just(AnyValue::Empty),
            Just(AnyValue::Int(7)),
            "[a-c]{0,1}".prop_map(|text| AnyValue::String(text.into())),
        ];
        let pair = (select(keys), value).prop_map(|(key, value)| (key.into(), value));
        proptest::collection::vec(pair, 0..5).prop_map(Attributes)
    }

    pub(crate) fn any_series() -> impl Strategy<Value = Series> {
        let origin = (select(&["unknown", "gauge"][..]), select(&["", "s"][..]));
        let parts = (any_attributes(OF_POINTS), any_attributes(OF_RESOURCES), origin);
        parts.prop_map(|(attributes, of_resource, (kind, scope))| Series {
            id: SeriesId(7),
            resource: Arc::new(Resource { attributes: of_resource, ..Resource::default() }),
            scope: Arc::new(Scope { name: scope.into(), ..Scope::default() }),
            metric: Arc::new(Metric {
                name: "m".into(),
                unit: "".into(),
                description: "".into(),
                kind: MetricKind::Gauge,
                metadata: [("prometheus.type", kind)].into_iter().collect(),
            }),
            attributes,
        })
    }

    pub(crate) fn any_promotion() -> impl Strategy<Value = Promotion> {
        subsequence(OF_RESOURCES, 0..OF_RESOURCES.len())
            .prop_map(|keys| Promotion::new(&keys.into_iter().map(String::from).collect::<Vec<_>>()))
    }

    proptest! {
        #[test]
        fn borrowed_labels_equal_materialized_labels(
            all in proptest::collection::vec(any_series(), 1..8),
            promotion in any_promotion(),
            matchers in proptest::collection::vec((select(NAMES), 0..4_usize, "[a-c]{0,1}"), 0..3),
        ) {
            const OPS: [MatchOp; 4] = [MatchOp::Equal, MatchOp::NotEqual, MatchOp::Regex, MatchOp::NotRegex];
            let matchers: Vec<Matcher> = matchers
                .into_iter()
                .map(|(name, op, value)| Matcher { name: name.to_owned(), op: OPS[op], value })
                .collect();
            let matchers = Matchers::new(&matchers).expect("they are valid");
            let mut reader = LabelReader::new(&matchers, &promotion);
            for series in &all {
                let expected = promotion.series_labels(series);
                for parts_are_open in [false, true] {
                    let open = if parts_are_open { &PART_LABELS[..] } else { &[] };
                    let is_match = matchers.for_metric(&series.metric).matches_ignoring(&expected, open);
                    prop_assert_eq!(reader.matches(series, parts_are_open), is_match, "{}", &expected);
                }
                let labels = reader.of(series);
                let mut read = Vec::new();
                labels.each(|name, value| read.push((name.to_owned(), value.to_owned())));
                let pairs = expected.iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
                prop_assert_eq!(read, pairs.collect::<Vec<_>>());
                prop_assert_eq!(labels.materialize(), expected);
            }
        }

        #[test]
        fn every_value_comes_from_the_resource_or_from_contributing_attributes(
            series in any_series(),
            promotion in any_promotion(),
        ) {
            for (name, value) in promotion.series_labels(&series).iter() {
                let contributing = series.attributes.iter().filter(|(key, _)| attribute_contributes(key, name));
                let texts: Vec<_> = contributing.map(|(_, value)| value_text(value)).collect();
                let is_of_points = value.split(';').all(|part| texts.iter().any(|text| text == part));
                let of_resource = promotion.slot_of(name).and_then(|slot| promotion.resource_text(&series.resource, slot));
                prop_assert!(is_of_points || of_resource.as_deref() == Some(value), "{}={}", name, value);
            }
        }
    }
}
