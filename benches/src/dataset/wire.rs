//! Appends protobuf fields to a buffer, which avoids the two allocations per attribute of generated message types.

use prost::encoding::{WireType, encode_key, encode_varint};

/// An OTLP `AnyValue`.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Text(&'a str),
    Int(u64),
    Double(f64),
}

/// An encoded message. Each method takes a field number from opentelemetry-proto.
#[derive(Clone, Default)]
pub(super) struct Message(pub(super) Vec<u8>);

impl Message {
    pub(super) fn varint(&mut self, field: u32, value: u64) {
        encode_key(field, WireType::Varint, &mut self.0);
        encode_varint(value, &mut self.0);
    }

    pub(super) fn fixed64(&mut self, field: u32, value: u64) {
        encode_key(field, WireType::SixtyFourBit, &mut self.0);
        self.0.extend(value.to_le_bytes());
    }

    pub(super) fn bytes(&mut self, field: u32, value: impl AsRef<[u8]>) {
        encode_key(field, WireType::LengthDelimited, &mut self.0);
        encode_varint(value.as_ref().len() as u64, &mut self.0);
        self.0.extend_from_slice(value.as_ref());
    }

    pub(super) fn nested(&mut self, field: u32, content: impl FnOnce(&mut Message)) {
        self.bytes(field, []);
        let start = self.0.len();
        content(self);
        let length = self.0.len() - start;
        if length < 0x80 {
            self.0[start - 1] = length as u8;
        } else {
            let mut prefix = Vec::new();
            encode_varint(length as u64, &mut prefix);
            self.0.splice(start - 1..start, prefix);
        }
    }

    pub(super) fn value(&mut self, field: u32, value: Value) {
        self.nested(field, |any| match value {
            Value::Text(text) => any.bytes(1, text),
            Value::Int(number) => any.varint(3, number),
            Value::Double(number) => any.fixed64(4, number.to_bits()),
        });
    }

    pub(super) fn attributes(&mut self, field: u32, attributes: &[(&str, Value)]) {
        for &(key, value) in attributes {
            self.nested(field, |pair| {
                pair.bytes(1, key);
                pair.value(2, value);
            });
        }
    }
}
