//! Translates OpenTelemetry metric names and attributes like Prometheus' OTLP endpoint with its default
//! strategy, `UnderscoreEscapingWithSuffixes` (github.com/prometheus/otlptranslator 1.0; OpenTelemetry
//! specification, "Prometheus and OpenMetrics Compatibility").
//!
//! Resource attributes go to `target_info`, and some are also promoted to labels ([`super::promotion`]).
//! Instrumentation scopes are hidden (`promote_scope_metadata` is off). Two rules differ, to avoid losing data:
//! without `service.instance.id`, `instance` is inferred from other attributes,
//! and names in non-Latin scripts are not escaped (`docs/design/query-semantics.md`). Names received by remote write
//! are not translated.

use std::borrow::Cow;

use itertools::Itertools;
use oteld_columnar::model::{AnyValue, Metric, MetricKind, Resource, SERVICE_NAME, Scope, TENANT_LABEL};
use oteld_query_foundation::text::value_text;

use super::labels::{Labels, METRIC_NAME};
use super::promotion::{Naming, Promotion, shared_text};

/// The metric that carries a resource's attributes.
pub const TARGET_INFO: &str = "target_info";

/// The `job` label, which together with `instance` identifies a resource.
pub(crate) const JOB: &str = "job";
pub(crate) const INSTANCE: &str = "instance";
/// The labels that identify a target. Tenants can have targets of the same name.
pub(crate) const TARGET_LABELS: [&str; 3] = [JOB, INSTANCE, TENANT_LABEL];

/// The label that holds the name of an instrumentation scope.
pub(crate) const SCOPE_NAME: &str = "otel_scope_name";

const SERVICE_NAMESPACE: &str = "service.namespace";
const SERVICE_INSTANCE: &str = "service.instance.id";
const IDENTIFYING: [&str; 3] = [SERVICE_NAME, SERVICE_NAMESPACE, SERVICE_INSTANCE];

/// Fallback attributes for `instance` if `service.instance.id` is missing, most specific first. The pod name
/// precedes the pod UID because users recognize it and a StatefulSet preserves it.
const INSTANCE_NAMES: [&str; 10] = [
    "k8s.pod.name",
    "k8s.pod.uid",
    "container.id",
    "container.name",
    "faas.instance.id",
    "faas.instance",
    "host.name",
    "host.id",
    "device.id",
    "k8s.node.name",
];

/// Returns whether a name is left unescaped: true if it has non-Latin letters, or no letters or digits at
/// all. Escaping such a name to underscores would make it unreadable or ambiguous.
fn is_exempt_from_escaping(name: &str) -> bool {
    const LATIN_END: char = '\u{250}';
    name.chars().any(|c| c >= LATIN_END && c.is_alphanumeric()) || !name.chars().any(is_name_char)
}

/// Translates a name used in a query, so that `http.method` finds `http_method`.
pub fn normalize_name(name: &str) -> Cow<'_, str> {
    let legacy = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    if name.chars().all(legacy) { name.into() } else { label_name(name).unwrap_or_default().into() }
}

/// Returns the Prometheus family name, without `_bucket`, `_sum` or `_count`, or `None` if the metric has no
/// name.
pub fn family_name(metric: &Metric) -> Option<String> {
    if is_untyped_prometheus(metric) {
        return Some(metric.name.to_string()).filter(|name| !name.is_empty());
    }
    let mut tokens: Vec<&str> = if is_exempt_from_escaping(&metric.name) {
        vec![&*metric.name]
    } else {
        metric.name.split(|c| !is_name_char(c)).collect()
    };
    tokens.retain(|token| !token.is_empty());
    if tokens.is_empty() {
        return None;
    }

    // Unit suffixes precede the type suffix. A unit that the name already has stays in place, whereas `total`
    // and `ratio` move to the end.
    let (main, per) = unit_suffixes(&metric.unit);
    if !main.is_empty() && !tokens.contains(&main.as_str()) {
        tokens.push(if per.is_empty() { &main } else { main.trim_end_matches('_') });
    }
    if !per.is_empty() && !tokens.contains(&per.as_str()) {
        tokens.push(&per);
    }
    if matches!(metric.kind, MetricKind::Sum { monotonic: true, .. }) {
        tokens.retain(|token| *token != "total");
        tokens.push("total");
    }
    if metric.kind == MetricKind::Gauge && &*metric.unit == "1" {
        tokens.retain(|token| *token != "ratio");
        tokens.push("ratio");
    }

    let name = tokens.join("_");
    match name.chars().next() {
        None => None,
        Some(first) if first.is_ascii_digit() => Some(format!("_{name}")),
        Some(_) => Some(name),
    }
}

/// Returns false if a metric cannot have a series name, without translating its name. [`family_name`] keeps the order of the
/// words, except for two that it moves, and only appends others.
pub(super) fn may_translate_to(metric_name: &str, series_name: &str) -> bool {
    fn words(name: &str) -> impl Iterator<Item = &[u8]> {
        let words = name.as_bytes().split(|byte| !byte.is_ascii_alphanumeric());
        words.filter(|word| !matches!(*word, b"" | b"total" | b"ratio"))
    }
    let mut of_series = words(series_name);
    words(metric_name).all(|word| of_series.next() == Some(word))
}

/// Returns whether this is an untyped metric that already has a Prometheus name: one received by remote
/// write, or an untyped metric scraped by the Collector.
pub(crate) fn is_untyped_prometheus(metric: &Metric) -> bool {
    let of_type = || metric.metadata.get("prometheus.type").map(value_text);
    metric.kind == MetricKind::Gauge && metric.unit.is_empty() && of_type().as_deref() == Some("unknown")
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == ':'
}

/// Returns the name suffixes for a unit's numerator and denominator, such as `bytes` and `per_second`.
/// Missing parts and `{annotations}` yield empty strings.
fn unit_suffixes(unit: &str) -> (String, String) {
    let (main, per) = unit.split_once('/').unwrap_or((unit, ""));
    let word = |text: &str, table: fn(&str) -> Option<&'static str>| {
        let text = text.trim();
        if text.is_empty() || text.contains(['{', '}']) {
            return String::new();
        }
        clean_unit(table(text).unwrap_or(text))
    };
    let per = word(per, per_unit_word).trim_end_matches('_').to_owned();
    let per = if per.is_empty() { per } else { format!("per_{per}") };
    (word(main, unit_word), per)
}

/// Escapes a unit name, collapsing runs of invalid characters to one underscore and trimming leading
/// underscores.
fn clean_unit(unit: &str) -> String {
    let mut clean = String::with_capacity(unit.len());
    for c in unit.chars() {
        if is_name_char(c) {
            clean.push(c);
        } else if !clean.ends_with('_') {
            clean.push('_');
        }
    }
    clean.trim_start_matches('_').to_owned()
}

fn unit_word(unit: &str) -> Option<&'static str> {
    Some(match unit {
        "d" => "days",
        "h" => "hours",
        "min" => "minutes",
        "s" => "seconds",
        "ms" => "milliseconds",
        "us" => "microseconds",
        "ns" => "nanoseconds",
        "By" => "bytes",
        "KiBy" => "kibibytes",
        "MiBy" => "mebibytes",
        "GiBy" => "gibibytes",
        // Not "tebibytes": dashboards rely on Prometheus' spelling.
        "TiBy" => "tibibytes",
        "KBy" => "kilobytes",
        "MBy" => "megabytes",
        "GBy" => "gigabytes",
        "TBy" => "terabytes",
        "m" => "meters",
        "V" => "volts",
        "A" => "amperes",
        "J" => "joules",
        "W" => "watts",
        "g" => "grams",
        "Cel" => "celsius",
        "Hz" => "hertz",
        "1" => "",
        "%" => "percent",
        _ => return None,
    })
}

fn per_unit_word(unit: &str) -> Option<&'static str> {
    Some(match unit {
        "s" => "second",
        "m" => "minute",
        "h" => "hour",
        "d" => "day",
        "w" => "week",
        "mo" => "month",
        "y" => "year",
        _ => return None,
    })
}

/// The label name for an attribute key; `None` for an empty key.
pub fn label_name(key: &str) -> Option<String> {
    let mut name = String::with_capacity(key.len());
    name.extend(key.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }));
    if name != key && is_exempt_from_escaping(key) {
        return Some(key.to_owned());
    }
    let first = name.chars().next()?;
    if first.is_ascii_digit() {
        Some(format!("key_{name}"))
    } else if first == '_' && !name.starts_with("__") {
        Some(format!("key{name}"))
    } else {
        Some(name)
    }
}

/// Returns whether a resource has a `target_info` series: it needs a job or an instance, and other attributes.
pub fn has_target_info(resource: &Resource) -> bool {
    resource.attributes.iter().any(|(key, _)| !IDENTIFYING.contains(&key) && key != TENANT_LABEL)
        && (resource.attributes.get(SERVICE_NAME).is_some() || instance(resource).is_some())
}

/// Returns the labels of a resource's `target_info`, if it has one. The attributes behind `job` and `instance`
/// are included only if they are promoted, so that a matcher on a promoted label also selects `target_info`.
pub fn target_info_labels(resource: &Resource, promotion: &Promotion) -> Option<Labels> {
    partial_target_info_labels(resource, promotion, |_| true)
}

/// Same as [`target_info_labels`], but may omit or misstate the labels of attributes whose key fails `is_needed`.
pub(super) fn partial_target_info_labels(
    resource: &Resource,
    promotion: &Promotion,
    is_needed: impl Fn(&str) -> bool,
) -> Option<Labels> {
    if !has_target_info(resource) {
        return None;
    }
    let others = resource.attributes.iter().filter(|(key, _)| !IDENTIFYING.contains(key) && is_needed(key));
    let naming = Naming::OpenTelemetry;
    let mut labels = promotion.complete(attribute_labels(others, naming), resource, naming);
    labels.set(METRIC_NAME, TARGET_INFO);
    Some(labels)
}

/// Converts all resource and scope attributes to labels such as `k8s_pod_name` and `otel_scope_name`. The
/// names follow Prometheus' rules for promoted attributes.
pub fn source_labels(resource: &Resource, scope: &Scope) -> Labels {
    let mut labels = attribute_labels(resource.attributes.iter(), Naming::OpenTelemetry);
    for (key, value) in scope.attributes.iter() {
        if let Some(name) = label_name(&format!("otel_scope_{key}")) {
            labels.set(&name, &value_text(value));
        }
    }
    labels.set(SCOPE_NAME, &scope.name);
    labels.set("otel_scope_version", &scope.version);
    labels.set("otel_scope_schema_url", &scope.schema_url);
    labels
}

/// Returns a resource's `instance` label: `service.instance.id`, or the first attribute of `INSTANCE_NAMES`
/// that is set.
pub fn instance(resource: &Resource) -> Option<Cow<'_, str>> {
    let names = std::iter::once(SERVICE_INSTANCE).chain(INSTANCE_NAMES);
    names.filter_map(|key| resource.attributes.get(key).map(value_text)).find(|name| !name.is_empty())
}

pub fn job(resource: &Resource) -> Option<String> {
    let name = resource.attributes.get(SERVICE_NAME).map(value_text)?;
    Some(match resource.attributes.get(SERVICE_NAMESPACE).map(value_text) {
        Some(namespace) => format!("{namespace}/{name}"),
        None => name.into_owned(),
    })
}

pub(crate) fn has_own_instance(resource: &Resource) -> bool {
    resource.attributes.get(SERVICE_INSTANCE).is_some()
}

/// Converts attributes to labels. Values of attributes that map to the same label are joined with `;` in key
/// order.
pub(super) fn attribute_labels<'a>(
    attributes: impl Iterator<Item = (&'a str, &'a AnyValue)>,
    naming: Naming,
) -> Labels {
    let named = attributes.filter_map(|(key, value)| Some((naming.label_name(key)?, key, value)));
    let mut sorted = Vec::from_iter(named);
    sorted.sort_by(|(name, key, _), (other_name, other_key, _)| (name, key).cmp(&(other_name, other_key)));
    Labels::from_sorted(sorted.chunk_by(|a, b| a.0 == b.0).filter_map(|same| {
        let text = match same {
            [(.., value)] => shared_text(value)?,
            _ => same.iter().map(|(.., value)| value_text(value)).join(";").into(),
        };
        Some((same[0].0.as_str().into(), text))
    }))
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::{Attributes, Temporality};

    use super::*;

    fn name(name: &str, unit: &str, kind: MetricKind) -> Option<String> {
        family_name(&Metric {
            name: name.into(),
            unit: unit.into(),
            description: "".into(),
            kind,
            metadata: Attributes::default(),
        })
    }

    #[test]
    fn names_get_the_suffixes_of_unit_and_type() {
        let counter = MetricKind::Sum { monotonic: true, temporality: Temporality::Cumulative };
        let updown = MetricKind::Sum { monotonic: false, temporality: Temporality::Cumulative };
        let histogram = MetricKind::Histogram { temporality: Temporality::Cumulative };
        let cases = [
            ("http.server.request.duration", "s", histogram, "http_server_request_duration_seconds"),
            ("system.network.io", "By", counter, "system_network_io_bytes_total"),
            ("requests_total", "1", counter, "requests_total"),
            ("total.requests", "{request}", counter, "requests_total"),
            ("cpu.utilization", "1", MetricKind::Gauge, "cpu_utilization_ratio"),
            ("queue.size", "1", updown, "queue_size"),
            ("disk.io", "By/s", MetricKind::Gauge, "disk_io_bytes_per_second"),
            ("hits", "{hit}/s", MetricKind::Gauge, "hits_per_second"),
            ("load", "foo.bar", MetricKind::Gauge, "load_foo_bar"),
            ("2xx", "", MetricKind::Gauge, "_2xx"),
            ("a__b..c", "", MetricKind::Gauge, "a_b_c"),
            ("go.memory.used.bytes", "By", MetricKind::Gauge, "go_memory_used_bytes"),
            ("job:rate5m", "", MetricKind::Gauge, "job:rate5m"),
            ("größe", "", MetricKind::Gauge, "gr_e"),
            ("注文.数", "", MetricKind::Gauge, "注文.数"),
            ("注文.count", "s", counter, "注文.count_seconds_total"),
            ("...", "", MetricKind::Gauge, "..."),
        ];
        for (otel, unit, kind, prometheus) in cases {
            assert_eq!(name(otel, unit, kind).as_deref(), Some(prometheus), "{otel} in {unit}");
        }
        assert_eq!(name("", "s", MetricKind::Gauge), None);
    }

    #[test]
    fn label_names_are_escaped() {
        let cases = [
            ("http.method", Some("http_method")),
            ("1st", Some("key_1st")),
            ("_private", Some("key_private")),
            ("__meta", Some("__meta")),
            ("a..b", Some("a__b")),
            ("größe", Some("gr__e")),
            ("地域", Some("地域")),
            ("顧客.id", Some("顧客.id")),
            ("ä", Some("ä")),
            ("..", Some("..")),
            ("_", Some("key_")),
            ("", None),
        ];
        for (key, label) in cases {
            assert_eq!(label_name(key).as_deref(), label, "{key}");
        }
    }

    #[test]
    fn original_names_are_normalized_in_queries() {
        for (requested, known) in
            [("http.method", "http_method"), ("_p", "_p"), ("地域", "地域"), ("a:b", "a:b")]
        {
            assert_eq!(normalize_name(requested), known);
        }
    }

    #[test]
    fn attributes_whose_names_collide_are_joined() {
        let attributes: Attributes = [("a.b", "2"), ("a_b", "3"), ("a-b", "1")].into_iter().collect();
        let labels = attribute_labels(attributes.iter(), Naming::OpenTelemetry);
        assert_eq!(labels.get("a_b"), "1;2;3");
    }

    #[test]
    fn a_function_instance_is_the_instance_under_either_name() {
        for key in ["faas.instance.id", "faas.instance"] {
            let attributes = [("host.name", "h"), (key, "lambda-1")].into_iter().collect();
            assert_eq!(instance(&Resource { attributes, ..Resource::default() }).unwrap(), "lambda-1");
        }
    }

    #[test]
    fn a_resource_becomes_job_instance_and_target_info() {
        let mut resource = Resource {
            attributes: [
                ("service.name", "cart"),
                ("service.namespace", "shop"),
                ("service.instance.id", "i1"),
            ]
            .into_iter()
            .collect(),
            ..Resource::default()
        };
        let promotion = Promotion::new(&[]);
        assert_eq!(target_info_labels(&resource, &promotion), None);
        resource.attributes.0.push(("host.name".into(), "h".into()));
        let labels =
            target_info_labels(&resource, &promotion).expect("the resource has a non-identifying attribute");
        assert_eq!(labels.to_string(), r#"target_info{host_name="h", instance="i1", job="shop/cart"}"#);
    }
}
