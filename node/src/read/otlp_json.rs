//! Writes OTLP messages as JSON, for the Tempo and Jaeger APIs and for exports. Zero values are left out, and 64-bit
//! integers are strings. The serializer of `opentelemetry-proto` loses NaN (`findings/otlp-rust-json-nan.sh`).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Buf;
use opentelemetry_proto::tonic::trace::v1::ResourceSpans;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use oteld_columnar::model::span::SPAN_TYPE;
use oteld_ingest::decode::schema::{Field, Message, RESOURCE_SPANS, SPAN, SPAN_TYPE_FIELD, Type};
use prost::encoding::{WireType, decode_key, decode_varint};
use serde::ser::{Error, SerializeMap};
use serde::{Serialize, Serializer};

use crate::read::json_body::lazy_list;

const ENCODED_BY_PROST: &str = "prost encodes valid messages, whose fields the schema has";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// The protobuf JSON mapping, which Tempo uses: ids are base64, and enums are names.
    Protobuf,
    /// OTLP/JSON, which Jaeger uses: ids are hexadecimal, and enums are numbers.
    Otlp,
    /// The same, with the type of a span in its own field, which Jaeger and Tempo lack.
    Export,
}

/// An OTLP message that serializes as JSON. It holds the protobuf encoding, and takes the names from the schema by which
/// ingest reads JSON.
#[derive(Clone)]
pub(super) struct OtlpJson {
    schema: &'static Message,
    encoded: Vec<u8>,
    dialect: Dialect,
}

impl OtlpJson {
    pub(super) fn new(schema: &'static Message, message: &impl prost::Message, dialect: Dialect) -> Self {
        OtlpJson { schema, encoded: message.encode_to_vec(), dialect }
    }
}

impl Serialize for OtlpJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        write_object(decode(self.schema, &self.encoded, self.dialect), serializer)
    }
}

/// Returns an object whose only member `key` is the list of `spans`.
pub(super) fn spans_under(key: &'static str, spans: &[ResourceSpans], dialect: Dialect) -> impl Serialize {
    BTreeMap::from([(
        key,
        lazy_list(spans.iter().map(move |of| OtlpJson::new(&RESOURCE_SPANS, of, dialect))),
    )])
}

/// One value of a field. A repeated field has one for each element.
#[derive(Clone, Copy)]
struct Value<'a> {
    field: &'static Field,
    /// The bits of a numeric value.
    bits: u64,
    /// The content of a string or a message.
    bytes: &'a [u8],
    dialect: Dialect,
}

/// Returns the values of a message, sorted by the names of their fields.
fn decode<'a>(schema: &'static Message, mut encoded: &'a [u8], dialect: Dialect) -> Vec<Value<'a>> {
    let mut values = Vec::new();
    while !encoded.is_empty() {
        let (number, wire_type) = decode_key(&mut encoded).expect(ENCODED_BY_PROST);
        let field = schema.fields.iter().find(|field| field.number == number).expect(ENCODED_BY_PROST);
        let mut value = Value::read(field, wire_type, &mut encoded, dialect);
        match packed_type(field) {
            None => values.push(value),
            Some(element_type) => {
                while !value.bytes.is_empty() {
                    values.push(Value::read(field, element_type, &mut value.bytes, dialect));
                }
            }
        }
    }
    for field in schema.fields.iter().filter(|field| field.prints_zero) {
        if values.iter().all(|value| value.field.number != field.number) {
            values.push(Value { field, bits: 0, bytes: &[], dialect });
        }
    }
    if dialect == Dialect::Export && std::ptr::eq(schema, &SPAN) {
        separate_span_type(&mut values);
    }
    values.sort_by_key(|value| value.field.name);
    values
}

/// Returns the wire type of the elements of a packed field; `None` for other fields.
fn packed_type(field: &Field) -> Option<WireType> {
    match field.kind {
        Type::Fixed64 | Type::Double if field.repeated => Some(WireType::SixtyFourBit),
        Type::Uint64 if field.repeated => Some(WireType::Varint),
        _ => None,
    }
}

/// Moves the type of a span, which the decoder has appended to its attributes, to its own field.
fn separate_span_type(span: &mut [Value<'_>]) {
    if let Some(last) = span.iter_mut().rfind(|value| value.field.name == "attributes")
        && let [key, value] = last.members()[..]
        && key.bytes == SPAN_TYPE.as_bytes()
        && let [text] = value.members()[..]
        && text.field.kind == Type::String
        && !text.bytes.is_empty()
    {
        *last = Value { field: &SPAN_TYPE_FIELD, ..text };
    }
}

fn write_object<S: Serializer>(members: Vec<Value<'_>>, serializer: S) -> Result<S::Ok, S::Error> {
    let mut object = serializer.serialize_map(None)?;
    for values in members.chunk_by(|a, b| a.field.number == b.field.number) {
        let field = values[0].field;
        if field.repeated {
            object.serialize_entry(field.name, values)?;
        } else {
            object.serialize_entry(field.name, &values[0])?;
        }
    }
    object.end()
}

impl<'a> Value<'a> {
    fn read(field: &'static Field, wire_type: WireType, encoded: &mut &'a [u8], dialect: Dialect) -> Self {
        let bits = match wire_type {
            WireType::SixtyFourBit => encoded.get_u64_le(),
            WireType::ThirtyTwoBit => encoded.get_u32_le().into(),
            _ => decode_varint(encoded).expect(ENCODED_BY_PROST),
        };
        let length = if wire_type == WireType::LengthDelimited { bits as usize } else { 0 };
        Value { field, bits, bytes: encoded.split_off(..length).expect(ENCODED_BY_PROST), dialect }
    }

    /// Returns the values of a message; none for other types.
    fn members(&self) -> Vec<Value<'a>> {
        let Type::Message(schema) = self.field.kind else { return Vec::new() };
        decode(schema, self.bytes, self.dialect)
    }

    /// Returns the name of an enum's value, if it has one and the dialect uses it.
    fn enum_name(&self) -> Option<&'static str> {
        match (self.dialect, self.field.name) {
            (Dialect::Protobuf, "kind") => Some(SpanKind::try_from(self.bits as i32).ok()?.as_str_name()),
            (Dialect::Protobuf, "code") => Some(StatusCode::try_from(self.bits as i32).ok()?.as_str_name()),
            _ => None,
        }
    }
}

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Value { field, bits, bytes, dialect } = *self;
        match field.kind {
            Type::Message(_) => write_object(self.members(), serializer),
            Type::String => serializer.serialize_str(str::from_utf8(bytes).map_err(S::Error::custom)?),
            Type::HexBytes if dialect != Dialect::Protobuf => serializer.serialize_str(&hex::encode(bytes)),
            Type::HexBytes | Type::Bytes => serializer.serialize_str(&BASE64.encode(bytes)),
            Type::Bool => serializer.serialize_bool(bits != 0),
            Type::Enum if let Some(name) = self.enum_name() => serializer.serialize_str(name),
            Type::Enum | Type::Int32 => serializer.serialize_i32(bits as i32),
            Type::Sint32 => serializer.serialize_i32((bits >> 1) as i32 ^ -((bits & 1) as i32)),
            Type::Uint32 | Type::Fixed32 => serializer.serialize_u64(bits),
            Type::Int64 { .. } | Type::Sfixed64 { .. } => serializer.collect_str(&bits.cast_signed()),
            Type::Uint64 | Type::Fixed64 => serializer.collect_str(&bits),
            // JSON numbers cannot represent NaN and the infinities.
            Type::Double => match f64::from_bits(bits) {
                f64::INFINITY => serializer.serialize_str("Infinity"),
                f64::NEG_INFINITY => serializer.serialize_str("-Infinity"),
                double if double.is_nan() => serializer.serialize_str("NaN"),
                double => serializer.serialize_f64(double),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::metrics::v1::exponential_histogram_data_point::Buckets;
    use opentelemetry_proto::tonic::metrics::v1::metric::Data;
    use opentelemetry_proto::tonic::metrics::v1::{
        ExponentialHistogram, ExponentialHistogramDataPoint, Metric, MetricsData, ResourceMetrics,
        ScopeMetrics,
    };
    use opentelemetry_proto::tonic::trace::v1::{ScopeSpans, Span, Status};
    use oteld_columnar::model::AnyValue;
    use oteld_ingest::decode::schema::METRICS;
    use serde_json::json;

    use super::*;
    use crate::read::trace_proto::key_value;

    #[test]
    fn dialects_differ_in_ids_enums_and_the_span_type() {
        let span = Span {
            span_id: vec![0xff; 8],
            kind: 2,
            attributes: vec![key_value("n", &AnyValue::Int(-1)), key_value(SPAN_TYPE, &"db".into())],
            status: Some(Status { code: 7, ..Status::default() }),
            ..Span::default()
        };
        let scope_spans = vec![ScopeSpans { spans: vec![span], ..ScopeSpans::default() }];
        let spans = [ResourceSpans { scope_spans, ..ResourceSpans::default() }];
        let number = json!({ "key": "n", "value": { "intValue": "-1" } });
        let both = json!([number, { "key": SPAN_TYPE, "value": { "stringValue": "db" } }]);
        let hex = "ffffffffffffffff";
        for (dialect, mut expected) in [
            (
                Dialect::Protobuf,
                json!({ "spanId": "//////////8=", "kind": "SPAN_KIND_SERVER", "attributes": both }),
            ),
            (Dialect::Otlp, json!({ "spanId": hex, "kind": 2, "attributes": both })),
            (Dialect::Export, json!({ "spanId": hex, "kind": 2, "attributes": [number], "type": "db" })),
        ] {
            expected["status"] = json!({ "code": 7 });
            let written = serde_json::to_value(spans_under("all", &spans, dialect)).unwrap();
            assert_eq!(
                written,
                json!({ "all": [{ "scopeSpans": [{ "spans": [expected] }] }] }),
                "{dialect:?}"
            );
        }
    }

    #[test]
    fn points_keep_special_doubles_packed_counts_and_meaningful_zeros() {
        let point = ExponentialHistogramDataPoint {
            sum: Some(f64::NAN),
            min: Some(f64::NEG_INFINITY),
            max: Some(0.0),
            positive: Some(Buckets { offset: -3, bucket_counts: vec![0, u64::MAX] }),
            negative: Some(Buckets::default()),
            ..Default::default()
        };
        let histogram = ExponentialHistogram { data_points: vec![point], aggregation_temporality: 1 };
        let metrics = vec![Metric { data: Some(Data::ExponentialHistogram(histogram)), ..Metric::default() }];
        let scope_metrics = vec![ScopeMetrics { metrics, ..ScopeMetrics::default() }];
        let data =
            MetricsData { resource_metrics: vec![ResourceMetrics { scope_metrics, ..Default::default() }] };
        let written = serde_json::to_value(OtlpJson::new(&METRICS, &data, Dialect::Export)).unwrap();
        let expected = json!({
            "sum": "NaN", "min": "-Infinity", "max": 0.0, "scale": 0, "zeroThreshold": 0.0,
            "positive": { "offset": -3, "bucketCounts": ["0", "18446744073709551615"] },
            "negative": { "offset": 0 },
        });
        assert_eq!(
            written["resourceMetrics"][0]["scopeMetrics"][0]["metrics"][0]["exponentialHistogram"],
            json!({ "aggregationTemporality": 1, "dataPoints": [expected] })
        );
    }
}
