//! Template values, with Go's comparison and formatting rules.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::time;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    /// Go's `nil`, which `fromJson` returns for JSON null.
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    /// Nanoseconds since the Unix epoch.
    Time(i128),
    List(Vec<Value>),
    Map(BTreeMap<String, Value>),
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
            serde_json::Value::Array(values) => Value::List(values.into_iter().map(Value::from).collect()),
            serde_json::Value::Object(fields) => {
                Value::Map(fields.into_iter().map(|(key, value)| (key, value.into())).collect())
            }
        }
    }
}

impl Value {
    /// Returns the value's Go type name, for error messages and `printf` diagnostics.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Bool(_) => "bool",
            Value::Int(_) => "int",
            Value::Float(_) => "float64",
            Value::Text(_) => "string",
            Value::Time(_) => "time.Time",
            Value::List(_) => "[]interface {}",
            Value::Map(_) => "map[string]interface {}",
        }
    }

    /// Returns the approximate memory size of the value in bytes.
    pub(super) fn size(&self) -> usize {
        let inside = match self {
            Value::Text(text) => text.len(),
            Value::List(values) => values.iter().map(Value::size).sum(),
            Value::Map(fields) => fields.iter().map(|(key, value)| key.len() + value.size()).sum(),
            _ => 0,
        };
        size_of::<Value>() + inside
    }

    /// Returns the value's truthiness: false for nil, false, 0 and empty strings or collections.
    pub(super) fn is_true(&self) -> bool {
        match self {
            Value::Nil => false,
            Value::Bool(value) => *value,
            Value::Int(value) => *value != 0,
            Value::Float(value) => *value != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::Time(_) => true,
            Value::List(values) => !values.is_empty(),
            Value::Map(fields) => !fields.is_empty(),
        }
    }

    /// Formats the value like Go's `%v`.
    pub(super) fn show(&self) -> String {
        let all = |values: &mut dyn Iterator<Item = String>| values.collect::<Vec<_>>().join(" ");
        match self {
            Value::Nil => "<nil>".to_owned(),
            Value::Bool(value) => value.to_string(),
            Value::Int(value) => value.to_string(),
            Value::Float(value) => float(*value),
            Value::Text(text) => text.clone(),
            Value::Time(nanos) => time::format("2006-01-02 15:04:05.999999999 -0700 MST", *nanos),
            Value::List(values) => format!("[{}]", all(&mut values.iter().map(Value::show))),
            Value::Map(fields) => {
                let fields = fields.iter().map(|(key, value)| format!("{key}:{}", value.show()));
                format!("map[{}]", all(&mut { fields }))
            }
        }
    }

    /// Orders two values of the same type. Returns `None` if Go cannot compare them, such as an integer and a
    /// float.
    pub(super) fn compare(&self, other: &Value) -> Option<Ordering> {
        match (self, other) {
            (Value::Int(a), Value::Int(b)) => Some(a.cmp(b)),
            (Value::Float(a), Value::Float(b)) => Some(a.partial_cmp(b).unwrap_or(Ordering::Less)),
            (Value::Text(a), Value::Text(b)) => Some(a.cmp(b)),
            _ => None,
        }
    }

    /// Tests two values for equality. Returns `None` if Go cannot compare them.
    pub(super) fn equals(&self, other: &Value) -> Option<bool> {
        match (self, other) {
            (Value::Float(a), Value::Float(b)) => Some(a == b),
            (Value::Bool(a), Value::Bool(b)) => Some(a == b),
            (Value::Time(a), Value::Time(b)) => Some(a == b),
            (Value::Nil, _) | (_, Value::Nil) => Some(self == other),
            _ => self.compare(other).map(Ordering::is_eq),
        }
    }

    /// Converts the value to an integer for the arithmetic functions, or to 0 if that fails.
    pub(super) fn int(&self) -> i64 {
        match self {
            Value::Int(value) => *value,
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

/// Formats a float like Go's `%v`: the shortest round-trip form, in scientific notation if the magnitude is
/// below 1e-4 or at least 1e6.
pub(super) fn float(value: f64) -> String {
    if !value.is_finite() {
        return if value.is_nan() {
            "NaN".to_owned()
        } else {
            format!("{}Inf", if value > 0.0 { '+' } else { '-' })
        };
    }
    let scientific = format!("{value:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if value == 0.0 || (-4..6).contains(&exponent) {
        return value.to_string();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}
