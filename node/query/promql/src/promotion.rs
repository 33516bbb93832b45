//! Defines which attributes of a series become which labels (`docs/design/query-semantics.md`).
//!
//! The labels of a series depend only on the series and on the list of promoted resource attributes. A
//! non-empty value of a label is one of the following, which an index can rely on:
//! - the value that the resource contributes (`Promotion::resource_text`);
//! - the text of one point attribute that contributes to the label ([`attribute_contributes`]);
//! - the texts of several such attributes, joined with `;`.
//!
//! The exceptions are `__name__`, and `le` and `quantile` of histograms and summaries. The synthesized
//! `target_info` is not a stored series, and has all attributes of its resource.

use std::borrow::Cow;
use std::sync::Arc;

use oteld_columnar::model::{AnyValue, Metric, Resource, Scope, Series, TENANT_LABEL};
use oteld_query_foundation::text::value_text;

use super::labels::{Labels, METRIC_NAME};
use super::model::census::Sender;
use super::translate::{
    INSTANCE, JOB, attribute_labels, has_own_instance, instance, is_untyped_prometheus, job, label_name,
    normalize_name,
};

pub(crate) const JOB_SLOT: usize = 0;
const INSTANCE_SLOT: usize = 1;

/// The number of labels that a resource contributes without promotion: `job` and `instance`.
pub(crate) const TARGET_SLOTS: usize = 2;

/// Returns whether a point attribute can contribute to `label`, either verbatim or translated. `label` can be
/// the name as written in a query.
pub fn attribute_contributes(key: &str, label: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().rev().filter(u8::is_ascii_alphanumeric)
    }
    // Translation keeps letters and digits, but can add a prefix. Testing them first avoids allocations.
    letters(key).zip(letters(label)).all(|(a, b)| a == b)
        && (key == label || label_name(key).is_some_and(|name| name == normalize_name(label)))
}

/// The naming rule for the labels of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Naming {
    /// Attribute keys are translated, and resource attributes are promoted.
    OpenTelemetry,
    /// An untyped metric scraped by the Collector: keys are label names, and resource attributes are promoted.
    Scraped,
    /// Keys are label names, and the resource contributes only `job` and `instance`.
    RemoteWrite,
}

impl Naming {
    pub(crate) fn of(series: &Series) -> Self {
        Naming::of_metric(&series.metric, &series.scope)
    }

    pub(crate) fn of_metric(metric: &Metric, scope: &Scope) -> Self {
        if is_untyped_prometheus(metric) { Naming::of_untyped(scope) } else { Naming::OpenTelemetry }
    }

    /// Returns the rule for the untyped Prometheus metrics of a scope. The Collector's receiver names its scope.
    pub(crate) fn of_untyped(scope: &Scope) -> Self {
        if scope.name.is_empty() { Naming::RemoteWrite } else { Naming::Scraped }
    }

    /// Returns the label name for a point attribute; `None` for an empty key.
    pub(crate) fn label_name(self, key: &str) -> Option<String> {
        match self {
            Naming::OpenTelemetry => label_name(key),
            Naming::Scraped | Naming::RemoteWrite => (!key.is_empty()).then(|| key.to_owned()),
        }
    }
}

/// The labels that resources contribute to their series: `job`, `instance` and the promoted attributes. The
/// *slot* of a label is its index in that sequence.
#[derive(Clone, Debug)]
pub struct Promotion {
    names: Vec<Arc<str>>,
    /// The promoted attribute keys in sort order, each with the slot of its label.
    keys: Vec<(String, usize)>,
}

/// The values that one resource contributes, by slot. Values are never empty.
#[derive(Debug)]
pub(crate) struct ResourceLabels {
    values: Box<[Option<Arc<str>>]>,
    pub(crate) has_own_instance: bool,
    /// `None` if the resource has no job.
    pub(crate) sender: Option<Sender>,
}

impl ResourceLabels {
    pub(crate) fn value(&self, slot: usize) -> Option<&Arc<str>> {
        self.values[slot].as_ref()
    }

    /// Returns whether the value in `slot` takes precedence over a point attribute. As in Prometheus, `job`
    /// and an explicit `service.instance.id` do, and promoted attributes do not.
    pub(crate) fn overrides(&self, slot: usize) -> bool {
        self.values[slot].is_some() && (slot == JOB_SLOT || (slot == INSTANCE_SLOT && self.has_own_instance))
    }
}

impl Promotion {
    /// Promotes the resource attributes with the given keys, except keys that translate to `job`, `instance`
    /// or `__name__`.
    pub fn new(attributes: &[String]) -> Self {
        let mut sorted: Vec<&String> = attributes.iter().collect();
        sorted.sort_unstable();
        let mut promotion = Promotion { names: vec![JOB.into(), INSTANCE.into()], keys: Vec::new() };
        for key in sorted {
            let is_reserved = |name: &str| [JOB, INSTANCE, METRIC_NAME].contains(&name);
            let Some(name) = label_name(key).filter(|name| !is_reserved(name)) else { continue };
            let slot = promotion.slot(&name).unwrap_or_else(|| {
                promotion.names.push(name.into());
                promotion.names.len() - 1
            });
            promotion.keys.push((key.clone(), slot));
        }
        promotion
    }

    fn slot(&self, label: &str) -> Option<usize> {
        self.names.iter().position(|name| &**name == label)
    }

    /// Returns the names, by slot, of the labels that a resource can contribute under `naming`.
    pub(crate) fn names(&self, naming: Naming) -> &[Arc<str>] {
        if naming == Naming::RemoteWrite { &self.names[..TARGET_SLOTS] } else { &self.names }
    }

    /// Returns the slot of a label, which can be the name as written in a query.
    pub(crate) fn slot_of(&self, label: &str) -> Option<usize> {
        self.slot(&normalize_name(label))
    }

    /// Returns a text that determines the sources of a label: its name and the attributes that are promoted to it.
    pub(crate) fn label_id(&self, label: &str) -> String {
        let slot = self.slot_of(label);
        let keys = self.keys.iter().filter(|(_, of_key)| Some(*of_key) == slot).map(|(key, _)| key);
        format!("{label:?} {:?}", keys.collect::<Vec<_>>())
    }

    /// Returns the non-empty value that `resource` contributes to a slot. A series can still have another value: point
    /// attributes take precedence over promoted attributes, and nothing is promoted for remote-written series.
    pub(crate) fn resource_text<'r>(&self, resource: &'r Resource, slot: usize) -> Option<Cow<'r, str>> {
        let is_set = |text: &Cow<'_, str>| !text.is_empty();
        match slot {
            JOB_SLOT => job(resource).map(Cow::Owned).filter(is_set),
            INSTANCE_SLOT => instance(resource),
            slot => {
                let mut keys = self.keys.iter().filter(|(_, of_key)| *of_key == slot);
                keys.find_map(|(key, _)| resource.attributes.get(key).map(value_text).filter(is_set))
            }
        }
    }

    /// Returns [`Self::resource_text`] for all slots.
    pub(crate) fn resource_labels(&self, resource: &Resource) -> ResourceLabels {
        let mut values = vec![None; self.names.len()];
        values[JOB_SLOT] = self.resource_text(resource, JOB_SLOT).map(Into::into);
        values[INSTANCE_SLOT] = self.resource_text(resource, INSTANCE_SLOT).map(Into::into);
        for (key, slot) in &self.keys {
            if values[*slot].is_none() {
                values[*slot] = resource.attributes.get(key).and_then(shared_text);
            }
        }
        let value = |name: &str| self.slot(name).and_then(|slot| values[slot].as_deref()).unwrap_or_default();
        let tenant = resource.attributes.get_str(TENANT_LABEL).unwrap_or_default();
        let sender = values[JOB_SLOT]
            .is_some()
            .then(|| Sender::new(tenant, |seed, name| Sender::hash(seed, value(name))));
        ResourceLabels { values: values.into(), has_own_instance: has_own_instance(resource), sender }
    }

    /// Returns the labels of a series without the metric name.
    pub fn series_labels(&self, series: &Series) -> Labels {
        let naming = Naming::of(series);
        self.complete(attribute_labels(series.attributes.iter(), naming), &series.resource, naming)
    }

    /// Returns the labels that every OTLP series of a resource has, such as `job`.
    pub fn labels_of(&self, resource: &Resource) -> Labels {
        self.complete(Labels::default(), resource, Naming::OpenTelemetry)
    }

    /// Adds the labels that `resource` contributes to the labels of attributes, and removes `__name__`.
    pub(super) fn complete(&self, mut labels: Labels, resource: &Resource, naming: Naming) -> Labels {
        let resource = self.resource_labels(resource);
        for (slot, name) in self.names(naming).iter().enumerate() {
            if let Some(value) = resource.value(slot)
                && (resource.overrides(slot) || labels.get(name).is_empty())
            {
                labels.insert(name.clone(), value.clone());
            }
        }
        labels.set(METRIC_NAME, "");
        labels
    }
}

/// Returns the text of a value without copying a string; `None` if the text is empty.
pub(crate) fn shared_text(value: &AnyValue) -> Option<Arc<str>> {
    let text = match value {
        AnyValue::String(text) => text.clone(),
        other => value_text(other).into(),
    };
    (!text.is_empty()).then_some(text)
}
