//! The labels of a series or resource, and a sketch that finds the label with the most values.

use std::borrow::Cow;
use std::sync::Arc;

use oteld_columnar::model::remote_write::NAME_KEY;
use oteld_columnar::model::{Resource, Scope, Series, Signal, Stream, Tenant, service_name, value_text};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::distinct::DistinctCount;
use crate::quota::discards::printable;

/// Limit on the labels of a sketch. All further ones count as one label, [`OTHER_LABELS`].
const LABELS_MAX: usize = 64;
const OTHER_LABELS: &str = "<other>";

/// Limit on a name in a report, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// A series, or a resource with one of its scopes.
#[derive(Clone, Copy)]
pub(super) struct Member<'a> {
    tenant: &'a Tenant,
    signal: Signal,
    resource: &'a Resource,
    scope: &'a Scope,
    series: Option<&'a Series>,
}

impl<'a> Member<'a> {
    pub(super) fn of_series(tenant: &'a Tenant, series: &'a Series) -> Self {
        let Series { resource, scope, .. } = series;
        Member { tenant, signal: Signal::Metrics, resource, scope, series: Some(series) }
    }

    pub(super) fn of_stream(tenant: &'a Tenant, signal: Signal, stream: &'a Stream) -> Self {
        Member { tenant, signal, resource: &stream.resource, scope: &stream.scope, series: None }
    }

    /// Returns the resource and scope of a series.
    pub(super) fn origin(self) -> Self {
        Member { series: None, ..self }
    }

    pub(super) fn service(self) -> &'a str {
        service_name(self.resource)
    }

    /// Returns the metric of a series. The exemplars and metadata of remote write count with the metric that they describe.
    pub(super) fn metric(self) -> Option<&'a str> {
        let Series { metric, attributes, .. } = self.series?;
        Some(if metric.name.is_empty() { attributes.get_str(NAME_KEY)? } else { &*metric.name })
    }

    /// Returns the hashes that identify the service, and within it the metric of a series or the signal of a resource.
    pub(super) fn groups(self) -> [u64; 2] {
        let service = xxh3_64_with_seed(self.service().as_bytes(), xxh3_64(self.tenant.0.as_bytes()));
        [service, xxh3_64_with_seed(self.metric().unwrap_or(self.signal.name()).as_bytes(), service)]
    }

    /// Yields everything in which members commonly differ.
    fn labels(self) -> impl Iterator<Item = (&'a str, Cow<'a, str>)> {
        let scope = [("otel_scope_name", &*self.scope.name), ("otel_scope_version", &*self.scope.version)];
        let texts = self.metric().map(|name| (NAME_KEY, name)).into_iter().chain(scope);
        let of_origin = self.resource.attributes.iter().chain(self.scope.attributes.iter());
        let attributes = of_origin.chain(self.series.into_iter().flat_map(|series| series.attributes.iter()));
        texts
            .map(|(key, text)| (key, Cow::Borrowed(text)))
            .chain(attributes.map(|(key, value)| (key, value_text(value))))
    }
}

/// Shortens a client's name for something, and makes it safe for logs and for the labels of `/metrics`.
pub(super) fn reported_name(name: &str) -> String {
    printable(name, NAME_BYTES_MAX).replace(['"', '\\'], "_")
}

/// The number of values of each label, among the members that were added.
#[derive(Default)]
pub(super) struct LabelSketch {
    /// The hash of each label's name.
    keys: Vec<u64>,
    labels: Vec<Label>,
}

pub(super) struct Label {
    pub name: Arc<str>,
    /// The estimate of `distinct`.
    pub values: u64,
    distinct: DistinctCount,
}

impl LabelSketch {
    /// Adds a member, and returns the one of its own labels that has the most values.
    pub(super) fn add(&mut self, member: Member<'_>) -> &Label {
        let mut most: Option<usize> = None;
        for (name, value) in member.labels() {
            let key = xxh3_64(name.as_bytes());
            let index = self.index_of(key, name);
            let label = &mut self.labels[index];
            if label.distinct.add(xxh3_64_with_seed(value.as_bytes(), key)) {
                label.values = label.distinct.estimate();
            }
            if most.is_none_or(|most| self.labels[index].values > self.labels[most].values) {
                most = Some(index);
            }
        }
        &self.labels[most.expect("every member has the labels of its scope")]
    }

    fn index_of(&mut self, key: u64, name: &str) -> usize {
        if let Some(index) = self.keys.iter().position(|known| *known == key) {
            return index;
        }
        if self.labels.len() <= LABELS_MAX {
            let name = if self.labels.len() < LABELS_MAX { name } else { OTHER_LABELS };
            self.keys.push(key);
            self.labels.push(Label {
                name: reported_name(name).into(),
                values: 0,
                distinct: Default::default(),
            });
        }
        self.labels.len() - 1
    }
}
