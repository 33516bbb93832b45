//! OpenTelemetry logs as Loki shows them: stream labels, structured metadata and a line.
//!
//! The mapping is that of Loki's OTLP endpoint by default (grafana.com/docs/loki, "Ingesting logs to Loki using
//! OpenTelemetry Collector"): a fixed list of resource attributes becomes stream labels, everything else of the
//! record, its scope and its resource becomes structured metadata. All resource attributes of a stream from Loki push
//! are stream labels.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::conventions::exception_keys;
use oteld_columnar::model::{
    AnyValue, Attributes, LogRecord, LogRow, Scope, Stream, StreamId, TENANT_LABEL, leads_to,
};
use oteld_columnar::scan::StreamField;
use oteld_query_foundation::footprint::btree_bytes;
use oteld_query_foundation::text::value_text;

use super::level;

/// A map from label names to values, sorted by name.
pub type Labels = BTreeMap<String, String>;

/// Estimates the size of a LogQL label set.
pub fn log_labels_bytes(labels: &Labels) -> usize {
    let text: usize = labels.iter().map(|(name, value)| name.len() + value.len()).sum();
    size_of::<Labels>() + btree_bytes::<String, String>(labels.len()) + text
}

/// Suffix appended to a label name that is already in use.
pub(super) const EXTRACTED: &str = "_extracted";

/// Maximum number of `_extracted` suffixes appended to resolve a label name collision. Without a limit, a
/// record with thousands of colliding attributes would produce very long names.
const EXTRACTED_MAX: usize = 4;

/// The service name label, which every stream has.
pub const SERVICE_NAME: &str = "service_name";

/// The label that holds a record's detected log level.
pub const LEVEL: &str = "detected_level";

/// The value of [`SERVICE_NAME`] if the resource has no service name.
const UNKNOWN_SERVICE: &str = "unknown_service";

/// Resource attributes that become stream labels: Loki's default
/// (`distributor.otlp.default_resource_attributes_as_index_labels`), plus `cloud.platform` from newer Loki
/// versions, and the tenant label.
const STREAM_ATTRIBUTES: [&str; 20] = [
    TENANT_LABEL,
    "service.name",
    "service.namespace",
    "service.instance.id",
    "deployment.environment",
    "deployment.environment.name",
    "cloud.region",
    "cloud.availability_zone",
    "cloud.platform",
    "k8s.cluster.name",
    "k8s.namespace.name",
    "k8s.pod.name",
    "k8s.container.name",
    "container.name",
    "k8s.replicaset.name",
    "k8s.deployment.name",
    "k8s.statefulset.name",
    "k8s.daemonset.name",
    "k8s.cronjob.name",
    "k8s.job.name",
];

/// Cache key for a stream's labels and metadata: (stream id, dropped attribute counts of the resource and
/// scope). Streams with the same id can differ in these counts.
pub(super) type StreamKey = (StreamId, u32, u32);

pub(super) fn key_of(stream: &Stream) -> StreamKey {
    (stream.id, stream.resource.dropped_attributes_count, stream.scope.dropped_attributes_count)
}

/// Returns [`StreamView::label`] as a field.
pub(super) fn label_field(name: &str) -> StreamField<'_> {
    StreamField {
        kind: "logql label",
        name,
        read: |stream, name| StreamView::new(stream).label(name).map(Into::into),
    }
}

/// Returns the stream label `name`, or else the structured metadata of the scope or resource, as a field.
pub(super) fn label_or_metadata_field(name: &str) -> StreamField<'_> {
    let read = |stream: &Arc<Stream>, name: &str| {
        let view = StreamView::new(stream);
        view.label(name).map(AnyValue::from).or_else(|| view.inherited(name).as_deref().map(AnyValue::from))
    };
    StreamField { kind: "logql label or metadata", name, read }
}

/// The Loki labels and structured metadata of a resource and scope. A query can touch thousands of streams, so the
/// full sets are built only if a lookup cannot be answered from the attributes directly.
#[derive(Debug)]
pub(super) struct StreamView {
    stream: Arc<Stream>,
    labels: OnceCell<Arc<Labels>>,
    /// Structured metadata from the scope and the resource, with unique names.
    metadata: OnceCell<Labels>,
}

impl StreamView {
    pub(super) fn new(stream: &Arc<Stream>) -> Self {
        StreamView { stream: stream.clone(), labels: OnceCell::new(), metadata: OnceCell::new() }
    }

    pub(super) fn labels(&self) -> &Arc<Labels> {
        self.labels.get_or_init(|| Arc::new(stream_labels(&self.stream)))
    }

    /// Returns one of [`StreamView::labels`].
    pub(super) fn label(&self, name: &str) -> Option<&str> {
        let attributes = self.stream.resource.attributes.iter();
        let mut sources = attributes.filter(|(key, _)| {
            may_become(key, name) && (STREAM_ATTRIBUTES.contains(key) || is_pushed(&self.stream))
        });
        match (sources.next(), sources.next()) {
            (None, _) if name != SERVICE_NAME => None,
            (Some((key, AnyValue::String(text))), None) if is_named(key, name) && !text.is_empty() => {
                Some(text)
            }
            _ => self.labels().get(name).map(String::as_str),
        }
    }

    /// Returns the structured metadata `name` of the scope or resource.
    fn inherited(&self, name: &str) -> Option<Cow<'_, str>> {
        let Stream { resource, scope, .. } = &*self.stream;
        match name {
            _ if is_pushed(&self.stream) => return None,
            "scope_name" if !scope.name.is_empty() => return Some(Cow::Borrowed(&scope.name)),
            "scope_version" if !scope.version.is_empty() => return Some(Cow::Borrowed(&scope.version)),
            _ => {}
        }
        let has_other_sources = name.starts_with("scope_") || name.starts_with("resource_");
        let attributes = resource.attributes.iter().chain(scope.attributes.iter());
        let mut sources = attributes.filter(|(key, _)| may_become(key, name));
        match (sources.next(), sources.next()) {
            (None, _) if !has_other_sources => None,
            (Some((key, value)), None)
                if !has_other_sources
                    && !matches!(value, AnyValue::KeyValues(_))
                    && is_named(key, name)
                    && self.label(name).is_none() =>
            {
                Some(value_text(value)).filter(|text| !text.is_empty())
            }
            _ => self.all_inherited().get(name).map(Cow::from),
        }
    }

    fn all_inherited(&self) -> &Labels {
        self.metadata.get_or_init(|| {
            if is_pushed(&self.stream) {
                return Labels::new();
            }
            let resource = &self.stream.resource;
            let scope = &self.stream.scope;
            let mut metadata = Metadata::new(self.labels(), None);
            metadata.push("scope_name", || scope.name.to_string());
            metadata.push("scope_version", || scope.version.to_string());
            metadata.push_count("scope_dropped_attributes_count", scope.dropped_attributes_count);
            metadata.push_attributes(&scope.attributes, &[]);
            metadata.push_count("resource_dropped_attributes_count", resource.dropped_attributes_count);
            metadata.push_attributes(&resource.attributes, &STREAM_ATTRIBUTES);
            metadata.found
        })
    }

    /// Estimates the memory size in bytes once both sets are built.
    pub(super) fn bytes(&self) -> usize {
        let attributes = self.stream.resource.attributes.iter().chain(self.stream.scope.attributes.iter());
        2 * btree_bytes::<String, String>(1)
            + attributes.map(|(key, value)| key.len() + value.memory_bytes()).sum::<usize>()
    }

    /// Builds a row's structured metadata from its record, scope and resource, in that order of precedence.
    /// If `wanted` is set, other labels may be omitted. To get a label that a name collision renamed to
    /// `x_extracted`, `wanted` must also list `x`.
    pub(super) fn metadata(&self, row: &LogRow, line: &str, wanted: Option<&BTreeSet<String>>) -> Labels {
        let record = &row.record;
        let mut metadata = Metadata::new(self.labels(), wanted);
        metadata.push_attributes(&record.attributes, &[]);
        push_record_fields(&mut metadata, record);
        for (name, value) in self.all_inherited() {
            metadata.push(name, || value.clone());
        }
        if metadata.wants(LEVEL) && !self.labels().contains_key(LEVEL) && !metadata.found.contains_key(LEVEL)
        {
            let detected = level::detect(record, &[self.labels(), &metadata.found], line).into_owned();
            metadata.push(LEVEL, || detected);
        }
        metadata.found
    }
}

/// Returns whether attribute `key` can affect a label in `wanted`, directly or through `detected_level`.
pub(super) fn may_affect(key: &str, wanted: &BTreeSet<String>) -> bool {
    let affects_level = || {
        level::FIELDS.into_iter().any(|name| may_become(key, name))
            || exception_keys().any(|path| leads_to(key, path))
    };
    wanted.iter().any(|name| may_become(key, name)) || wanted.contains(LEVEL) && affects_level()
}

/// Returns false if the attribute or parsed field `key` cannot supply `label`. Compares by prefix, because nested
/// maps and name collisions add suffixes. Does not allocate.
#[inline]
pub(super) fn may_become(key: &str, label: &str) -> bool {
    let mut label = label.bytes();
    for byte in key.bytes() {
        if label.next() != Some(if byte.is_ascii_alphanumeric() { byte } else { b'_' }) {
            // These keys change their length when they become label names.
            return !byte.is_ascii() || key.as_bytes()[0].is_ascii_digit();
        } else if !byte.is_ascii() {
            return true;
        }
    }
    key.is_empty() || label.next().is_none_or(|next| next == b'_')
}

/// Returns true if `label` is certainly the label name of `key`, given that [`may_become`] holds.
fn is_named(key: &str, label: &str) -> bool {
    key.len() == label.len() && key.is_ascii() && !key.starts_with(|c: char| c.is_ascii_digit())
}

fn is_pushed(stream: &Stream) -> bool {
    &*stream.scope.name == Scope::LOKI_PUSH
}

/// The properties of a stream that determine the names of its labels.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct LabelKeys<'s> {
    is_pushed: bool,
    pub(super) keys: Vec<&'s str>,
}

impl<'s> LabelKeys<'s> {
    /// Returns `None` if the names also depend on a value, because it is empty or a map.
    pub(super) fn of(stream: &'s Stream) -> Option<Self> {
        let key = |(key, value): (&'s str, &AnyValue)| match value {
            AnyValue::String(text) if text.is_empty() => None,
            AnyValue::Empty | AnyValue::Bytes(_) | AnyValue::KeyValues(_) => None,
            _ => Some(key),
        };
        let keys = stream.resource.attributes.iter().map(key).collect::<Option<_>>()?;
        Some(LabelKeys { is_pushed: is_pushed(stream), keys })
    }
}

/// Returns the labels that identify a stream in Loki.
fn stream_labels(stream: &Stream) -> Labels {
    let mut labels = Labels::new();
    if is_pushed(stream) {
        let mut all = Metadata::new(&labels, None);
        all.push_attributes(&stream.resource.attributes, &[]);
        labels = all.found;
    }
    for name in STREAM_ATTRIBUTES {
        let Some(value) = stream.resource.attributes.get(name) else { continue };
        flatten(&label_name(name), value, &mut |name, value| {
            if !value.is_empty() {
                labels.entry(name.to_owned()).or_insert(value);
            }
        });
    }
    labels.entry(SERVICE_NAME.to_owned()).or_insert_with(|| UNKNOWN_SERVICE.to_owned());
    labels
}

fn push_record_fields(metadata: &mut Metadata<'_>, record: &LogRecord) {
    metadata.push_count("dropped_attributes_count", record.dropped_attributes_count);
    metadata.push("event_name", || record.event_name.to_string());
    metadata.push_count("flags", record.flags);
    if record.observed_time_unix_nano != 0 {
        metadata.push("observed_timestamp", || record.observed_time_unix_nano.to_string());
    }
    metadata.push_count("severity_number", u32::from(record.severity_number));
    metadata.push("severity_text", || record.severity_text.to_string());
    if record.span_id != [0; 8] {
        metadata.push("span_id", || format!("{:016x}", u64::from_be_bytes(record.span_id)));
    }
    if record.trace_id != [0; 16] {
        metadata.push("trace_id", || format!("{:032x}", u128::from_be_bytes(record.trace_id)));
    }
}

/// Builder for structured metadata that never overwrites a value. On a name collision, the later label gets
/// an `_extracted` suffix, up to [`EXTRACTED_MAX`] times. Further values are appended to the last label,
/// separated by semicolons.
struct Metadata<'a> {
    stream: &'a Labels,
    wanted: Option<&'a BTreeSet<String>>,
    found: Labels,
}

impl<'a> Metadata<'a> {
    fn new(stream: &'a Labels, wanted: Option<&'a BTreeSet<String>>) -> Self {
        Metadata { stream, wanted, found: Labels::new() }
    }

    fn wants(&self, name: &str) -> bool {
        self.wanted.is_none_or(|wanted| wanted.contains(name))
    }

    fn push(&mut self, name: &str, value: impl FnOnce() -> String) {
        // Level fields are needed to compute `detected_level`.
        let wanted = self.wants(name) || (self.wants(LEVEL) && level::FIELDS.contains(&name));
        if !wanted {
            return;
        }
        let value = value();
        if value.is_empty() {
            return;
        }
        let mut name = name.to_owned();
        let mut added = 0;
        while self.stream.contains_key(&name) || self.found.contains_key(&name) {
            if self.found.get(&name) == Some(&value) {
                return;
            }
            if added == EXTRACTED_MAX
                && let Some(last) = self.found.get_mut(&name)
            {
                last.push(';');
                last.push_str(&value);
                return;
            }
            name.push_str(EXTRACTED);
            added += 1;
        }
        self.found.insert(name, value);
    }

    fn push_count(&mut self, name: &str, count: u32) {
        if count != 0 {
            self.push(name, || count.to_string());
        }
    }

    /// Adds all attributes not listed in `except` as labels. Keys that are already valid label names are
    /// added first and win name collisions: the label `user_id` goes to the key `user_id`, not to `user.id`.
    fn push_attributes(&mut self, attributes: &Attributes, except: &[&str]) {
        let mut renamed = Vec::new();
        for (key, value) in attributes.iter().filter(|(key, _)| !except.contains(key)) {
            match label_name(key) {
                Cow::Borrowed(name) => self.push_value(name, value),
                Cow::Owned(name) => renamed.push((name, value)),
            }
        }
        for (name, value) in renamed {
            self.push_value(&name, value);
        }
    }

    fn push_value(&mut self, name: &str, value: &AnyValue) {
        match value {
            AnyValue::KeyValues(_) => flatten(name, value, &mut |name, value| self.push(name, || value)),
            _ => self.push(name, || value_text(value).into_owned()),
        }
    }
}

/// Calls `push` for each value of an attribute, flattening nested maps by joining their keys with
/// underscores.
fn flatten(name: &str, value: &AnyValue, push: &mut dyn FnMut(&str, String)) {
    match value {
        AnyValue::KeyValues(attributes) => {
            for (key, value) in attributes.iter() {
                flatten(&format!("{name}_{}", sanitized(key)), value, push);
            }
        }
        _ => push(name, value_text(value).into_owned()),
    }
}

/// Converts an attribute name to a label name: applies `sanitized` and prepends `key_` if it starts with a
/// digit.
pub fn label_name(name: &str) -> Cow<'_, str> {
    let sanitized = sanitized(name);
    if sanitized.starts_with(char::is_numeric) { Cow::Owned(format!("key_{sanitized}")) } else { sanitized }
}

/// Replaces every character other than ASCII letters, digits and underscores with an underscore. A name with
/// no ASCII letters keeps its Unicode letters, because nothing would remain of it otherwise.
pub(super) fn sanitized(name: &str) -> Cow<'_, str> {
    if name.bytes().all(|byte| byte == b'_' || byte.is_ascii_alphanumeric()) {
        return Cow::Borrowed(name);
    }
    let is_foreign = !name.is_ascii() && !name.contains(|c: char| c.is_ascii_alphabetic());
    let valid = |c: char| c == '_' || c.is_ascii_alphanumeric() || is_foreign && c.is_alphanumeric();
    if is_foreign && name.chars().all(valid) {
        return Cow::Borrowed(name);
    }
    Cow::Owned(name.chars().map(|c| if valid(c) { c } else { '_' }).collect())
}

/// Converts a record body to a log line. Arrays and maps are rendered as JSON.
pub(super) fn line(body: &AnyValue) -> Cow<'_, str> {
    value_text(body)
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::{RequestId, Resource, StreamId};
    use proptest::prelude::*;

    use super::*;

    /// Keys whose label names collide with each other, with stream labels and with fields of the scope.
    const COLLIDING_KEYS: [&str; 11] = [
        "",
        "k8s",
        "k8s.pod.name",
        "k8s_pod_name",
        "k8s.pod.name.extracted",
        "host",
        "host.name",
        "name",
        "scope.name",
        "service.name",
        "service_name",
    ];

    fn colliding_attributes() -> impl Strategy<Value = Attributes> {
        let map = AnyValue::KeyValues([("name", "member")].into_iter().collect());
        let values = vec![AnyValue::from(""), "one".into(), "other".into(), AnyValue::Int(7), map];
        let attribute = (prop::sample::select(&COLLIDING_KEYS[..]), prop::sample::select(values));
        prop::collection::vec(attribute, 0..3).prop_map(Attributes::from_iter)
    }

    proptest! {
        #[test]
        fn lookups_agree_with_the_full_sets(
            of_resource in colliding_attributes(),
            of_scope in colliding_attributes(),
            scope_name in prop::sample::select(vec!["", "library", Scope::LOKI_PUSH]),
        ) {
            let resource = Arc::new(Resource { attributes: of_resource, ..Resource::default() });
            let scope = Arc::new(Scope { name: scope_name.into(), attributes: of_scope, ..Scope::default() });
            let view = StreamView::new(&Arc::new(Stream { id: StreamId(1), resource, scope }));
            for name in COLLIDING_KEYS.map(label_name) {
                prop_assert_eq!(view.label(&name), view.labels().get(&*name).map(String::as_str));
                prop_assert_eq!(view.inherited(&name), view.all_inherited().get(&*name).map(Cow::from));
            }
        }
    }

    #[test]
    fn names_become_valid_label_names() {
        for (name, label) in [
            ("http.status-code", "http_status_code"),
            ("plain_name", "plain_name"),
            ("0day", "key_0day"),
            ("_private", "_private"),
            ("__double", "__double"),
            ("größe", "gr__e"),
            ("地域", "地域"),
            ("имя.1", "имя_1"),
            ("1.5", "key_1_5"),
            ("💥", "_"),
        ] {
            assert_eq!(label_name(name), label);
            assert!(may_become(name, label) && may_become(name, &format!("{label}_nested")), "{name}");
        }
    }

    #[test]
    fn a_level_from_the_sender_is_not_detected_again() {
        let stream = Arc::new(Stream { id: StreamId(1), resource: Arc::default(), scope: Arc::default() });
        let record =
            LogRecord { attributes: [(LEVEL, "warn")].into_iter().collect(), ..LogRecord::default() };
        let row = LogRow { stream, request: RequestId(1), ordinal: 0, record };
        let metadata = StreamView::new(&row.stream).metadata(&row, "error", None);
        assert_eq!(metadata, [(LEVEL.to_owned(), "warn".to_owned())].into());
    }

    #[test]
    fn a_body_that_is_not_text_is_shown_as_json() {
        let body = AnyValue::KeyValues(Attributes(vec![
            ("b".into(), AnyValue::Array(vec![AnyValue::Int(1), AnyValue::Double(f64::INFINITY)])),
            ("a".into(), AnyValue::from("x")),
        ]));
        assert_eq!(line(&body), r#"{"a":"x","b":[1,"+Inf"]}"#);
        assert_eq!(line(&AnyValue::Bytes(vec![255, 0].into())), "/wA=");
        assert_eq!(line(&AnyValue::Double(0.5)), "0.5");
    }
}
