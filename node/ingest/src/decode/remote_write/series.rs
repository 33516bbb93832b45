//! Finds the series of decoded labels in the cache, or builds and redacts it.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use oteld_columnar::batch::{CacheMiss, SeriesRef};
use oteld_columnar::model::identity::ResourceIds;
use oteld_columnar::model::remote_write::{
    Auxiliary, HELP_KEY, NAME_KEY, TYPE_KEY, UNIT_KEY, untyped_metric,
};
use oteld_columnar::model::{AnyValue, Attributes, Metric, Resource, Scope, Series};

use super::{DecodeError, Decoder, Label, Metadata};
use crate::decode::ARC_BYTES;
use crate::decode::attributes::Origin;

/// The result of a lookup in the series cache.
pub(super) type Lookup = Result<SeriesRef, CacheMiss>;

/// The inputs that determine a series.
#[derive(Clone, Copy)]
pub(super) struct SeriesParts<'l, 'm> {
    pub(super) auxiliary: Option<Auxiliary>,
    pub(super) name: &'m str,
    /// In any order, and without the name.
    pub(super) labels: &'l [Label<'m>],
    pub(super) metadata: Metadata<'m>,
}

/// Shares resources and metrics among the uncached series of a request.
pub(super) struct SeriesFactory<'m> {
    metadata_flag: Option<&'static str>,
    /// By job and instance.
    targets: HashMap<(&'m str, &'m str), Origin>,
    metrics: HashMap<MetricKey<'m>, Arc<Metric>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum MetricKey<'m> {
    Ordinary(&'m str, Metadata<'m>),
    Auxiliary(Auxiliary),
}

impl<'m> SeriesFactory<'m> {
    pub(super) fn new(metadata_flag: Option<&'static str>) -> Self {
        SeriesFactory { metadata_flag, targets: HashMap::new(), metrics: HashMap::new() }
    }

    /// Looks up `parts`, unless the caller has `found` a result under another key.
    pub(super) fn resolve(
        &mut self,
        decoder: &mut Decoder<'_>,
        parts: SeriesParts<'_, 'm>,
        found: Option<Lookup>,
    ) -> Result<SeriesRef, DecodeError> {
        let found = found.unwrap_or_else(|| {
            let SeriesParts { auxiliary, name, labels, metadata } = parts;
            let key = &mut decoder.series_key;
            key.clear();
            key.push(auxiliary.map(|kind| kind as u8).as_slice());
            for (first, second) in
                [(name, metadata.type_name()), (metadata.help, metadata.unit)].iter().chain(labels)
            {
                key.push(first.as_bytes());
                key.push(second.as_bytes());
            }
            decoder.series.find(key.bytes())
        });
        found.or_else(|miss| Ok(SeriesRef::decoded(Arc::new(self.build(decoder, parts)?), miss)))
    }

    fn build(
        &mut self,
        decoder: &mut Decoder<'_>,
        parts: SeriesParts<'_, 'm>,
    ) -> Result<Series, DecodeError> {
        let SeriesParts { auxiliary, name, labels, metadata } = parts;
        let mut job = "";
        let mut instance = "";
        let mut attributes = Attributes(Vec::with_capacity(8));
        for label in without_repetitions(labels).iter().copied() {
            match label {
                ("job", value) => job = value,
                ("instance", value) => instance = value,
                _ => decoder.push_label(&mut attributes, label)?,
            }
        }
        if auxiliary.is_some() {
            let name = decoder.string(name)?;
            decoder.push_text(&mut attributes, NAME_KEY, name)?;
        }
        if auxiliary == Some(Auxiliary::Metadata) {
            let help = declare(decoder, &mut attributes, metadata)?;
            decoder.push_text(&mut attributes, HELP_KEY, help)?;
        }
        let Origin { resource, scope, ids, .. } = match self.targets.entry((job, instance)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(origin(decoder, job, instance)?),
        };
        let key = auxiliary.map_or(MetricKey::Ordinary(name, metadata), MetricKey::Auxiliary);
        let metric = match self.metrics.entry(key) {
            Entry::Occupied(entry) => entry.get().clone(),
            Entry::Vacant(entry) => entry.insert(Arc::new(metric(decoder, key, self.metadata_flag)?)).clone(),
        };
        decoder.ticket.charge(size_of::<Series>() + 2 * ARC_BYTES)?;
        let id = ids.metric(&metric).id(&attributes);
        Ok(Series { id, resource: resource.clone(), scope: scope.clone(), metric, attributes })
    }
}

/// Removes labels that repeat both name and value. Some exporters send an attribute of both resource and point twice.
fn without_repetitions<'l, 'm>(labels: &'l [Label<'m>]) -> Cow<'l, [Label<'m>]> {
    let mut labels = Cow::Borrowed(labels);
    if !labels.is_sorted_by(|a, b| a.0 < b.0) {
        labels.to_mut().sort_by_key(|label| label.0);
        labels.to_mut().dedup();
    }
    labels
}

fn metric(decoder: &mut Decoder<'_>, key: MetricKey<'_>, flag: Option<&str>) -> Result<Metric, DecodeError> {
    let (name, metadata) = match key {
        MetricKey::Ordinary(name, metadata) => (name, metadata),
        MetricKey::Auxiliary(kind) => return Ok(kind.metric()),
    };
    decoder.ticket.charge(4 * size_of::<Metric>() + name.len())?;
    let mut metric = untyped_metric(name);
    if (metadata.type_name(), metadata.help, metadata.unit) != ("unknown", "", "") {
        metric.description = declare(decoder, &mut metric.metadata, metadata)?;
    }
    if let Some(key) = flag {
        let attribute = (decoder.string(key)?, AnyValue::Bool(true));
        decoder.push(&mut metric.metadata.0, attribute)?;
    }
    Ok(metric)
}

/// Appends the type and unit to `attributes`, and returns the masked help text.
fn declare(
    decoder: &mut Decoder<'_>,
    attributes: &mut Attributes,
    metadata: Metadata<'_>,
) -> Result<Arc<str>, DecodeError> {
    let type_name = decoder.string(metadata.type_name())?;
    let unit = decoder.string(metadata.unit)?;
    decoder.push_text(attributes, TYPE_KEY, type_name)?;
    decoder.push_text(attributes, UNIT_KEY, unit)?;
    decoder.masked(metadata.help)
}

/// Returns the service name that series with the label `job` get, after redaction.
pub(super) fn service_of_job(decoder: &mut Decoder<'_>, job: &str) -> Result<Option<String>, DecodeError> {
    let resource = origin(decoder, job, "")?.resource;
    Ok(resource.attributes.get_str(crate::decode::SERVICE_ATTRIBUTE).map(str::to_owned))
}

/// Returns the resource of a scrape target, with an empty scope.
fn origin(decoder: &mut Decoder<'_>, job: &str, instance: &str) -> Result<Origin, DecodeError> {
    decoder.ticket.charge(2 * size_of::<Origin>() + size_of::<Resource>() + size_of::<Scope>())?;
    // Do not split the job name if either side of the slash is empty.
    let parts =
        job.split_once('/').filter(|(namespace, service)| !namespace.is_empty() && !service.is_empty());
    let (namespace, service) = parts.unwrap_or(("", job));
    let mut resource = Resource::default();
    let scope = Scope::default();
    for (name, label, text) in [
        ("service.namespace", "job", namespace),
        ("service.name", "job", service),
        ("service.instance.id", "instance", instance),
    ] {
        let mut value = decoder.text(text)?;
        // A rule may name the attribute or the label.
        if !text.is_empty() && decoder.redact_attribute(&[name, label], &mut value)? {
            let attribute = (decoder.string(name)?, value);
            decoder.push(&mut resource.attributes.0, attribute)?;
        }
    }
    let ids = ResourceIds::new(decoder.tenant, &resource).scope(&scope);
    Ok(Origin { resource: Arc::new(resource), scope: Arc::new(scope), ids, secret: 0 })
}

impl Decoder<'_> {
    /// Appends the redacted form of a label, unless a rule drops it.
    pub(super) fn push_label(
        &mut self,
        attributes: &mut Attributes,
        (name, value): Label<'_>,
    ) -> Result<(), DecodeError> {
        let attribute = (self.string(name)?, self.text(value)?);
        self.push_attribute(attributes, attribute)
    }

    /// Appends an attribute without redacting it.
    fn push_text(
        &mut self,
        attributes: &mut Attributes,
        key: &str,
        text: Arc<str>,
    ) -> Result<(), DecodeError> {
        let attribute = (self.string(key)?, AnyValue::String(text));
        self.push(&mut attributes.0, attribute)
    }

    fn text(&mut self, text: &str) -> Result<AnyValue, DecodeError> {
        self.string(text).map(AnyValue::String)
    }
}
