//! Template values, which model the Go types that Loki and Prometheus expose.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::execute::VALUE_BYTES_MAX;
use super::{printf, time};
use crate::duration::duration_text;

/// A template value. Copies of a collection or struct share its contents.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    /// Go's `nil`, which `fromJson` returns for JSON null.
    Nil,
    Bool(bool),
    Int(i64),
    /// An integer of another type than `int`.
    Typed(IntType, i64),
    Float(f64),
    Text(String),
    /// Nanoseconds since the Unix epoch.
    Time(i128),
    List(Elements, Arc<Vec<Value>>),
    Map(Elements, Arc<BTreeMap<String, Value>>),
    Struct(Arc<Struct>),
    Pointer(Arc<Struct>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum IntType {
    /// A literal argument of a method, which takes the type of the parameter.
    Constant,
    Byte,
    Int32,
    Int64,
    /// Nanoseconds.
    Duration,
    /// 1 for January.
    Month,
    /// 0 for Sunday.
    Weekday,
}

/// The type of the values in a collection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Elements {
    Any,
    Text,
    Float,
    Sample,
}

#[derive(Debug, PartialEq)]
pub(super) struct Struct {
    /// The Go name of a pointer to the type, such as `*time.Location`.
    pub(super) pointer_type: &'static str,
    pub(super) fields: Vec<(&'static str, Value)>,
    /// The result of the `String` method, if the type has one.
    pub(super) text: Option<String>,
}

impl Struct {
    pub(super) fn field(&self, name: &str) -> Option<&Value> {
        self.fields.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Value::Text(text.to_owned())
    }
}

impl From<serde_json::Value> for Value {
    fn from(value: serde_json::Value) -> Self {
        match value {
            serde_json::Value::Null => Value::Nil,
            serde_json::Value::Bool(value) => Value::Bool(value),
            // Go decodes every JSON number as a float64.
            serde_json::Value::Number(number) => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
            serde_json::Value::String(text) => Value::Text(text),
            serde_json::Value::Array(values) => {
                Value::list(Elements::Any, values.into_iter().map(Value::from))
            }
            serde_json::Value::Object(fields) => {
                Value::map(Elements::Any, fields.into_iter().map(|(key, value)| (key, value.into())))
            }
        }
    }
}

impl Value {
    pub(super) fn list(elements: Elements, values: impl Iterator<Item = Value>) -> Value {
        Value::List(elements, Arc::new(values.collect()))
    }

    pub(super) fn map(elements: Elements, entries: impl Iterator<Item = (String, Value)>) -> Value {
        Value::Map(elements, Arc::new(entries.collect()))
    }

    /// Returns the value's Go type name, for error messages and `printf`.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Value::Nil => "<nil>",
            Value::Bool(_) => "bool",
            Value::Int(_) | Value::Typed(IntType::Constant, _) => "int",
            Value::Typed(IntType::Byte, _) => "uint8",
            Value::Typed(IntType::Int32, _) => "int32",
            Value::Typed(IntType::Int64, _) => "int64",
            Value::Typed(IntType::Duration, _) => "time.Duration",
            Value::Typed(IntType::Month, _) => "time.Month",
            Value::Typed(IntType::Weekday, _) => "time.Weekday",
            Value::Float(_) => "float64",
            Value::Text(_) => "string",
            Value::Time(_) => "time.Time",
            Value::List(Elements::Float, _) => "[]float64",
            Value::List(Elements::Sample, _) => "template.queryResult",
            Value::List(..) => "[]interface {}",
            Value::Map(Elements::Text, _) => "map[string]string",
            Value::Map(..) => "map[string]interface {}",
            Value::Struct(inner) => &inner.pointer_type[1..],
            Value::Pointer(inner) => inner.pointer_type,
        }
    }

    /// Returns the approximate memory size of the value in bytes, including shared contents. A size above
    /// [`VALUE_BYTES_MAX`] is a lower bound.
    pub(super) fn size(&self) -> usize {
        let contents = match self {
            Value::List(_, values) => capped_sum(values.iter().map(Value::size)),
            Value::Map(_, entries) => capped_sum(entries.iter().map(|(key, value)| key.len() + value.size())),
            Value::Struct(inner) | Value::Pointer(inner) => {
                let fields: usize = inner.fields.iter().map(|(_, value)| value.size()).sum();
                fields + inner.text.as_ref().map_or(0, String::len)
            }
            _ => 0,
        };
        self.copy_bytes() + contents
    }

    /// Returns the number of bytes that `clone` copies.
    pub(super) fn copy_bytes(&self) -> usize {
        size_of::<Value>() + if let Value::Text(text) = self { text.len() } else { 0 }
    }

    /// Returns the value's truthiness: false for nil, false, 0 and empty strings or collections.
    pub(super) fn is_true(&self) -> bool {
        match self {
            Value::Nil => false,
            Value::Bool(value) => *value,
            Value::Int(value) | Value::Typed(_, value) => *value != 0,
            Value::Float(value) => *value != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::Time(_) | Value::Struct(_) | Value::Pointer(_) => true,
            Value::List(_, values) => !values.is_empty(),
            Value::Map(_, entries) => !entries.is_empty(),
        }
    }

    /// Formats the value like Go's `%v`.
    pub(super) fn show(&self) -> String {
        let mut out = String::new();
        printf::write_plain(&mut out, self);
        out
    }

    /// Returns what an action prints in place of the value.
    pub(super) fn into_printable(self) -> Value {
        match self {
            Value::Nil => "<no value>".into(),
            Value::Pointer(inner) => Value::Struct(inner),
            other => other,
        }
    }

    /// Returns the result of the `String` method, if the value's type has one.
    pub(super) fn string_method(&self) -> Option<String> {
        match self {
            Value::Time(nanos) => Some(time::format("2006-01-02 15:04:05.999999999 -0700 MST", *nanos)),
            Value::Typed(IntType::Duration, nanos) => Some(duration_text(i128::from(*nanos))),
            Value::Typed(IntType::Month, month) => Some(time::month_name(*month)),
            Value::Typed(IntType::Weekday, day) => Some(time::weekday_name(*day)),
            Value::Struct(inner) | Value::Pointer(inner) => inner.text.clone(),
            _ => None,
        }
    }

    /// Returns the value if it is an integer of any type.
    pub(super) fn as_integer(&self) -> Option<i64> {
        if let Value::Int(value) | Value::Typed(_, value) = self { Some(*value) } else { None }
    }

    /// Converts the value to an integer for the arithmetic functions, or to 0 if that fails.
    pub(super) fn int(&self) -> i64 {
        match self {
            Value::Int(value) | Value::Typed(_, value) => *value,
            Value::Float(value) => *value as i64,
            Value::Bool(value) => i64::from(*value),
            Value::Text(text) => {
                let whole =
                    text.split_once('.').filter(|(_, rest)| rest.bytes().all(|digit| digit.is_ascii_digit()));
                whole.map_or(text.as_str(), |(whole, _)| whole).parse().unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// Converts the value to a float, or to 0 if it is not numeric.
    pub(super) fn float(&self) -> f64 {
        match self {
            Value::Float(value) => *value,
            Value::Text(text) => text.parse().unwrap_or(0.0),
            _ => self.int() as f64,
        }
    }
}

/// Adds sizes until they exceed the limit. A collection can repeat a shared value too often to visit every copy.
fn capped_sum(sizes: impl Iterator<Item = usize>) -> usize {
    let mut sum = 0;
    for size in sizes {
        sum += size;
        if sum > VALUE_BYTES_MAX {
            break;
        }
    }
    sum
}
