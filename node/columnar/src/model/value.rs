//! Attribute values.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// OTLP's `AnyValue`. `Empty` is a value that was sent with nothing set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum AnyValue {
    #[default]
    Empty,
    String(Arc<str>),
    Bool(bool),
    Int(i64),
    Double(f64),
    Bytes(Bytes),
    Array(Vec<AnyValue>),
    KeyValues(Attributes),
}

/// Key and value pairs in the order in which they were sent. Keys should be unique but need not be.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Attributes(pub Vec<(Arc<str>, AnyValue)>);

impl Attributes {
    /// The first value of `key`.
    pub fn get(&self, key: &str) -> Option<&AnyValue> {
        self.0.iter().find(|(k, _)| &**k == key).map(|(_, value)| value)
    }

    /// Returns the value at `path`, in which dots separate the keys of nested maps. Keys may contain dots too, and an
    /// attribute whose key is the whole path takes precedence. The values in an array of maps are returned as one array.
    pub fn field(&self, path: &str) -> Option<Cow<'_, AnyValue>> {
        if let Some(value) = self.get(path) {
            return Some(Cow::Borrowed(value));
        }
        self.iter().find_map(|(key, value)| value.member(path.strip_prefix(key)?.strip_prefix('.')?))
    }

    /// Returns the first value of `key` if it is a string.
    pub fn get_str(&self, key: &str) -> Option<&str> {
        match self.get(key) {
            Some(AnyValue::String(value)) => Some(value),
            _ => None,
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &AnyValue)> {
        self.0.iter().map(|(key, value)| (&**key, value))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl AnyValue {
    /// Returns the [field](Attributes::field) of a map, or those of the maps in an array.
    fn member(&self, path: &str) -> Option<Cow<'_, AnyValue>> {
        let items = match self {
            AnyValue::KeyValues(map) => return map.field(path),
            AnyValue::Array(items) => items,
            _ => return None,
        };
        let mut found = Vec::new();
        for value in items.iter().filter_map(|item| item.member(path)) {
            match value.into_owned() {
                AnyValue::Array(values) => found.extend(values),
                value => found.push(value),
            }
        }
        (!found.is_empty()).then_some(Cow::Owned(AnyValue::Array(found)))
    }
}

/// Returns whether the attribute `key` can be or contain the [field](Attributes::field) at `path`.
#[inline]
pub fn leads_to(key: &str, path: &str) -> bool {
    path.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Yields the keys that [lead to](leads_to) `path`, shortest first. The last is `path` itself.
pub fn path_prefixes(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('.').map(|(end, _)| &path[..end]).chain([path])
}

impl<K: Into<Arc<str>>, V: Into<AnyValue>> FromIterator<(K, V)> for Attributes {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        Attributes(pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}

impl From<&str> for AnyValue {
    fn from(value: &str) -> Self {
        AnyValue::String(value.into())
    }
}

impl From<String> for AnyValue {
    fn from(value: String) -> Self {
        AnyValue::String(value.into())
    }
}

impl From<bool> for AnyValue {
    fn from(value: bool) -> Self {
        AnyValue::Bool(value)
    }
}

impl From<i64> for AnyValue {
    fn from(value: i64) -> Self {
        AnyValue::Int(value)
    }
}

impl From<f64> for AnyValue {
    fn from(value: f64) -> Self {
        AnyValue::Double(value)
    }
}

#[cfg(test)]
mod tests {
    use super::super::value_text;
    use super::*;

    fn map<const N: usize>(pairs: [(&str, AnyValue); N]) -> AnyValue {
        AnyValue::KeyValues(pairs.into_iter().collect())
    }

    #[test]
    fn paths_lead_through_maps_and_arrays_of_maps() {
        let items =
            vec![map([("sku", "a".into())]), 7.into(), map([("sku", AnyValue::Array(vec!["b".into()]))])];
        let order = map([
            ("id", 1.into()),
            ("ship.to", map([("city", "Oslo".into())])),
            ("items", AnyValue::Array(items)),
            ("total", 2.into()),
        ]);
        let attributes = Attributes::from_iter([
            ("order", order),
            ("order.total", 3.into()),
            ("order", map([("late", true.into())])),
        ]);
        for (path, expected) in [
            ("order.id", Some("1")),
            ("order.ship.to.city", Some("Oslo")),
            ("order.items.sku", Some(r#"["a","b"]"#)),
            ("order.total", Some("3")),
            ("order.late", Some("true")),
            ("order.ship", None),
            ("order.id.x", None),
            ("orderid", None),
        ] {
            let found = attributes.field(path).map(|value| value_text(&value).into_owned());
            assert_eq!(found.as_deref(), expected, "{path}");
        }
    }
}
