//! OTLP spans as JSON, for the Tempo and Jaeger APIs and for exports. Zero values are left out, and 64-bit integers are strings.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use opentelemetry_proto::tonic::common::v1::{
    AnyValue, EntityRef, InstrumentationScope, KeyValue, any_value::Value,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status, span};
use oteld_columnar::model::span::SPAN_TYPE;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value as Json, json};

use crate::read::json_body::lazy_list;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    /// The protobuf JSON mapping, which Tempo uses: ids are base64, and enums are names.
    Protobuf,
    /// OTLP/JSON, which Jaeger uses: ids are hexadecimal, and enums are numbers.
    Otlp,
    /// The same, with the type of a span in its own field, which Jaeger and Tempo lack.
    Export,
}

/// JSON object builder that omits default values, as protobuf JSON does.
#[derive(Default)]
pub(super) struct Object(Map<String, Json>);

impl Object {
    pub(super) fn with(mut self, key: &str, value: Json) -> Self {
        self.0.insert(key.to_owned(), value);
        self
    }

    pub(super) fn optional(self, key: &str, value: Option<Json>) -> Self {
        match value {
            Some(value) => self.with(key, value),
            None => self,
        }
    }

    pub(super) fn text(self, key: &str, text: &str) -> Self {
        if text.is_empty() { self } else { self.with(key, text.into()) }
    }

    pub(super) fn id(self, key: &str, id: &[u8], dialect: Dialect) -> Self {
        match dialect {
            Dialect::Protobuf => self.text(key, &BASE64.encode(id)),
            Dialect::Otlp | Dialect::Export => self.text(key, &hex::encode(id)),
        }
    }

    pub(super) fn u32(self, key: &str, number: u32) -> Self {
        if number == 0 { self } else { self.with(key, number.into()) }
    }

    pub(super) fn u64(self, key: &str, number: u64) -> Self {
        if number == 0 { self } else { self.with(key, number.to_string().into()) }
    }

    pub(super) fn list<T>(self, key: &str, items: &[T], json: impl Fn(&T) -> Json) -> Self {
        if items.is_empty() { self } else { self.with(key, items.iter().map(json).collect()) }
    }

    pub(super) fn done(self) -> Json {
        Json::Object(self.0)
    }

    /// Completes the object with a field that is too large to be built as a [`Json`] value.
    fn done_with(self, key: &'static str, value: impl Serialize) -> impl Serialize {
        LargeObject { fields: self.0, last: (key, value) }
    }
}

struct LargeObject<T> {
    fields: Map<String, Json>,
    last: (&'static str, T),
}

impl<T: Serialize> Serialize for LargeObject<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        self.fields.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.serialize_entry(self.last.0, &self.last.1)?;
        map.end()
    }
}

/// A `tempopb.Trace` in the v1 API, which uses the legacy field name `batches`.
pub(super) fn trace_v1(spans: &[ResourceSpans]) -> impl Serialize {
    Object::default()
        .done_with("batches", lazy_list(spans.iter().map(|of| resource_spans(of, Dialect::Protobuf))))
}

/// A `tempopb.TraceByIDResponse`. A non-empty `message` marks it as partial.
pub(super) fn trace_v2(spans: &[ResourceSpans], message: &str) -> impl Serialize {
    let trace = Object::default()
        .done_with("resourceSpans", lazy_list(spans.iter().map(|of| resource_spans(of, Dialect::Protobuf))));
    Object::default()
        .with("metrics", json!({}))
        .text("status", if message.is_empty() { "" } else { "PARTIAL" })
        .text("message", message)
        .done_with("trace", trace)
}

/// An OTLP `TracesData` in the envelope of Jaeger's API v3.
pub(super) fn jaeger_v3(spans: &[ResourceSpans]) -> impl Serialize {
    Object::default().done_with("result", otlp(spans, Dialect::Otlp))
}

/// An OTLP `TracesData`, which is also an export request.
pub(super) fn otlp(spans: &[ResourceSpans], dialect: Dialect) -> impl Serialize {
    Object::default()
        .done_with("resourceSpans", lazy_list(spans.iter().map(move |of| resource_spans(of, dialect))))
}

fn resource_spans(spans: &ResourceSpans, dialect: Dialect) -> impl Serialize {
    Object::default()
        .with("resource", resource(spans.resource.as_ref().unwrap_or(&Resource::default())))
        .text("schemaUrl", &spans.schema_url)
        .done_with("scopeSpans", lazy_list(spans.scope_spans.iter().map(move |of| scope_spans(of, dialect))))
}

pub(super) fn resource(resource: &Resource) -> Json {
    Object::default()
        .list("attributes", &resource.attributes, key_value)
        .u32("droppedAttributesCount", resource.dropped_attributes_count)
        .list("entityRefs", &resource.entity_refs, entity_ref)
        .done()
}

fn entity_ref(entity: &EntityRef) -> Json {
    Object::default()
        .text("schemaUrl", &entity.schema_url)
        .text("type", &entity.r#type)
        .list("idKeys", &entity.id_keys, |key| key.as_str().into())
        .list("descriptionKeys", &entity.description_keys, |key| key.as_str().into())
        .done()
}

fn scope_spans(spans: &ScopeSpans, dialect: Dialect) -> impl Serialize {
    Object::default()
        .with("scope", scope(spans.scope.as_ref().unwrap_or(&InstrumentationScope::default())))
        .text("schemaUrl", &spans.schema_url)
        .done_with("spans", lazy_list(spans.spans.iter().map(move |of| span(of, dialect))))
}

pub(super) fn scope(scope: &InstrumentationScope) -> Json {
    Object::default()
        .text("name", &scope.name)
        .text("version", &scope.version)
        .list("attributes", &scope.attributes, key_value)
        .u32("droppedAttributesCount", scope.dropped_attributes_count)
        .done()
}

fn span(span: &Span, dialect: Dialect) -> Json {
    let object = Object::default()
        .id("traceId", &span.trace_id, dialect)
        .id("spanId", &span.span_id, dialect)
        .text("traceState", &span.trace_state)
        .id("parentSpanId", &span.parent_span_id, dialect)
        .u32("flags", span.flags)
        .text("name", &span.name);
    let object = match span::SpanKind::try_from(span.kind) {
        Ok(span::SpanKind::Unspecified) => object,
        Ok(kind) if dialect == Dialect::Protobuf => object.with("kind", kind.as_str_name().into()),
        _ => object.with("kind", span.kind.into()),
    };
    let (span_type, attributes) =
        if dialect == Dialect::Export { split_type(&span.attributes) } else { ("", &span.attributes[..]) };
    object
        .text("type", span_type)
        .u64("startTimeUnixNano", span.start_time_unix_nano)
        .u64("endTimeUnixNano", span.end_time_unix_nano)
        .list("attributes", attributes, key_value)
        .u32("droppedAttributesCount", span.dropped_attributes_count)
        .list("events", &span.events, event)
        .u32("droppedEventsCount", span.dropped_events_count)
        .list("links", &span.links, |of| link(of, dialect))
        .u32("droppedLinksCount", span.dropped_links_count)
        .with("status", status(span.status.as_ref().unwrap_or(&Status::default()), dialect))
        .done()
}

/// Separates the type of a span, which the decoder has appended to its attributes, from the others.
fn split_type(attributes: &[KeyValue]) -> (&str, &[KeyValue]) {
    if let Some((last, others)) = attributes.split_last()
        && last.key == SPAN_TYPE
        && let Some(AnyValue { value: Some(Value::StringValue(span_type)) }) = &last.value
        && !span_type.is_empty()
    {
        return (span_type, others);
    }
    ("", attributes)
}

fn status(status: &Status, dialect: Dialect) -> Json {
    let object = Object::default().text("message", &status.message);
    match status.code {
        0 => object,
        1 if dialect == Dialect::Protobuf => object.with("code", "STATUS_CODE_OK".into()),
        2 if dialect == Dialect::Protobuf => object.with("code", "STATUS_CODE_ERROR".into()),
        code => object.with("code", code.into()),
    }
    .done()
}

fn event(event: &span::Event) -> Json {
    Object::default()
        .u64("timeUnixNano", event.time_unix_nano)
        .text("name", &event.name)
        .list("attributes", &event.attributes, key_value)
        .u32("droppedAttributesCount", event.dropped_attributes_count)
        .done()
}

fn link(link: &span::Link, dialect: Dialect) -> Json {
    Object::default()
        .id("traceId", &link.trace_id, dialect)
        .id("spanId", &link.span_id, dialect)
        .text("traceState", &link.trace_state)
        .list("attributes", &link.attributes, key_value)
        .u32("droppedAttributesCount", link.dropped_attributes_count)
        .u32("flags", link.flags)
        .done()
}

/// An attribute as JSON.
pub(super) fn key_value(pair: &KeyValue) -> Json {
    let value = pair.value.as_ref().map_or_else(|| json!({}), any_value);
    Object::default().text("key", &pair.key).with("value", value).done()
}

pub(super) fn any_value(value: &AnyValue) -> Json {
    match &value.value {
        None | Some(Value::StringValueStrindex(_)) => json!({}),
        Some(Value::StringValue(text)) => json!({ "stringValue": text }),
        Some(Value::BoolValue(value)) => json!({ "boolValue": value }),
        Some(Value::IntValue(value)) => json!({ "intValue": value.to_string() }),
        Some(Value::DoubleValue(value)) => json!({ "doubleValue": double(*value) }),
        Some(Value::BytesValue(bytes)) => json!({ "bytesValue": BASE64.encode(bytes) }),
        Some(Value::ArrayValue(array)) => {
            json!({ "arrayValue": Object::default().list("values", &array.values, any_value).done() })
        }
        Some(Value::KvlistValue(list)) => {
            json!({ "kvlistValue": Object::default().list("values", &list.values, key_value).done() })
        }
    }
}

/// Converts a double to JSON. NaN and infinities become strings, since JSON numbers cannot represent them.
pub(super) fn double(value: f64) -> Json {
    if value.is_nan() {
        "NaN".into()
    } else if value.is_infinite() {
        if value > 0.0 { "Infinity".into() } else { "-Infinity".into() }
    } else {
        value.into()
    }
}
