//! Untyped MessagePack values, for comparing two encodings of a message.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

#[derive(Debug, PartialEq)]
pub(crate) enum Value {
    Nil,
    Bool(bool),
    Integer(i128),
    /// The bits of an `f64`, so that NaN equals itself.
    Float(u64),
    String(String),
    Bytes(Vec<u8>),
    Array(Vec<Value>),
    Map(Vec<(Value, Value)>),
}

impl Value {
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        rmp_serde::from_slice(bytes).unwrap()
    }

    /// Returns the name of the variant, if this is the encoding of an enum variant with data.
    pub(crate) fn variant(&self) -> Option<&str> {
        let Value::Map(entries) = self else { return None };
        let [(Value::String(name), _)] = &entries[..] else { return None };
        Some(name)
    }

    /// Describes the first part of this value that `new` lacks or changes, with its path. The maps of `new` may have
    /// more entries, and in any order.
    pub(crate) fn loss_in(&self, new: &Value) -> Option<String> {
        match (self, new) {
            (Value::Map(old), Value::Map(new)) => old.iter().find_map(|(key, value)| {
                let loss = match new.iter().find(|(new_key, _)| key.loss_in(new_key).is_none()) {
                    Some((_, new_value)) => value.loss_in(new_value)?,
                    None => " is missing".to_owned(),
                };
                Some(match key {
                    Value::String(name) => format!(".{name}{loss}"),
                    other => format!("[{other:?}]{loss}"),
                })
            }),
            (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
                let mut items = old.iter().zip(new).enumerate();
                items.find_map(|(index, (old, new))| Some(format!("[{index}]{}", old.loss_in(new)?)))
            }
            _ => (self != new).then(|| format!(" changes from {self:?} to {new:?}")),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a MessagePack value")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Nil)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Integer(value.into()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Integer(value.into()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Float(value.to_bits()))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_bytes<E: Error>(self, value: &[u8]) -> Result<Value, E> {
        Ok(Value::Bytes(value.to_vec()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).collect::<Result<_, _>>().map(Value::Array)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| entries.next_entry().transpose()).collect::<Result<_, _>>().map(Value::Map)
    }
}

#[test]
fn only_added_and_reordered_map_entries_are_no_loss() {
    let message = |fields: &[(&str, i128)]| {
        let entry = |&(name, number): &(&str, i128)| (Value::String(name.into()), Value::Integer(number));
        Value::Array(vec![Value::Map(fields.iter().map(entry).collect())])
    };
    let old = message(&[("a", 1), ("b", 2)]);
    assert_eq!(old.loss_in(&message(&[("c", 3), ("b", 2), ("a", 1)])), None);
    assert_eq!(old.loss_in(&message(&[("a", 1), ("c", 2)])).unwrap(), "[0].b is missing");
    assert_eq!(
        old.loss_in(&message(&[("a", 1), ("b", 0)])).unwrap(),
        "[0].b changes from Integer(2) to Integer(0)"
    );
    assert!(old.loss_in(&Value::Array(Vec::new())).is_some());
}
