//! The `json` stage: fields of a JSON line become labels.

use std::borrow::Cow;
use std::fmt;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

use super::LabelSink;
use crate::QueryError;

/// Maximum nesting depth of JSON objects; the same as `serde_json`'s recursion limit.
const DEPTH_MAX: usize = 128;

/// The fields of a JSON object with their raw values, which preserves formatting such as `1.10` or spaces in
/// arrays.
type Fields<'a> = Vec<(Cow<'a, str>, &'a RawValue)>;

/// A JSON string, which is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Collects the fields whose key satisfies a predicate, and only validates the others.
struct FieldVisitor<F>(F);

impl<'a, F: FnMut(&str) -> bool> Visitor<'a> for FieldVisitor<F> {
    type Value = Fields<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Fields<'a>, A::Error> {
        let mut fields = Vec::new();
        while let Some(Text(key)) = map.next_key()? {
            if self.0(&key) {
                fields.push((key, map.next_value()?));
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(fields)
    }
}

/// Parses an object and returns the fields that satisfy `wants`, sorted by key. The last of equal keys wins.
fn object(json: &str, wants: impl FnMut(&str) -> bool) -> serde_json::Result<Fields<'_>> {
    let mut parser = serde_json::Deserializer::from_str(json);
    let mut fields = parser.deserialize_map(FieldVisitor(wants))?;
    parser.end()?;
    fields.reverse();
    fields.sort_by(|a, b| a.0.cmp(&b.0));
    fields.dedup_by(|a, b| a.0 == b.0);
    Ok(fields)
}

fn field<'a>(fields: &Fields<'a>, key: &str) -> Option<&'a RawValue> {
    fields.iter().find(|(other, _)| other == key).map(|(_, value)| *value)
}

/// Returns the value of the first of `keys` that is a top-level string field of `line`.
pub(in super::super) fn find_string<'a>(line: &'a str, keys: &[&str]) -> Option<Cow<'a, str>> {
    let fields = object(line, |key| keys.contains(&key)).ok()?;
    keys.iter().filter_map(|key| field(&fields, key)).find(|value| value.get().starts_with('"')).map(text)
}

/// One step of a path such as `a.b[0]["c d"]`.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    Key(String),
    Index(usize),
}

/// Extracts `fields` from a JSON line into `labels`, or all fields if `fields` is empty.
pub(super) fn extract(line: &str, fields: &[(String, Vec<Step>)], labels: &mut impl LabelSink) {
    if fields.is_empty() {
        return flatten(line, &mut String::new(), 1, labels);
    }
    let starts_path =
        |key: &str| fields.iter().any(|(_, path)| matches!(&path[0], Step::Key(first) if first == key));
    let document = match object(line, starts_path) {
        Ok(document) => document,
        Err(error) => return labels.fail("JSONParserErr", || error.to_string()),
    };
    for (label, path) in fields {
        labels.extract(label, &find(&document, path).map(text).unwrap_or_default());
    }
}

/// Returns the JSON value at `path`.
fn find<'a>(document: &Fields<'a>, path: &[Step]) -> Option<&'a RawValue> {
    let (first, rest) = path.split_first()?;
    let Step::Key(key) = first else { return None };
    let start = field(document, key)?;
    rest.iter().try_fold(start, |value, step| match step {
        Step::Key(key) => field(&object(value.get(), |other| other == key).ok()?, key),
        Step::Index(index) => {
            serde_json::from_str::<Vec<&'a RawValue>>(value.get()).ok()?.get(*index).copied()
        }
    })
}

/// Extracts the labels from a line written by Promtail's `pack` stage. Returns the original line from
/// `_entry`, if present.
pub(super) fn unpack(line: &str, labels: &mut impl LabelSink) -> Option<String> {
    let fields = match serde_json::from_str(line) {
        Ok(Value::Object(fields)) => fields,
        Ok(_) => {
            labels.fail("JSONParserErr", || "the line is not a JSON object".to_owned());
            return None;
        }
        Err(error) => {
            labels.fail("JSONParserErr", || error.to_string());
            return None;
        }
    };
    let mut entry = None;
    for (key, value) in fields {
        match (key.as_str(), value) {
            ("_entry", Value::String(text)) => entry = Some(text),
            (_, Value::String(text)) => labels.extract(&key, &text),
            // `pack` only writes strings.
            _ => {}
        }
    }
    entry
}

/// Extracts all fields. Nested objects join their keys with underscores; arrays are left out, as in Loki.
fn flatten(json: &str, path: &mut String, depth: usize, labels: &mut impl LabelSink) {
    let prefix_len = path.len();
    let enter = |path: &mut String, key: &str| {
        path.truncate(prefix_len);
        path.extend([if prefix_len == 0 { "" } else { "_" }, key]);
    };
    let fields = match object(json, |key| prefix_len > 0 || labels.wants(key)) {
        Ok(fields) => fields,
        Err(error) => return labels.fail("JSONParserErr", || error.to_string()),
    };
    for (key, value) in fields {
        enter(path, &key);
        match value.get().as_bytes().first() {
            _ if !labels.wants(path) => {}
            Some(b'{') if depth == DEPTH_MAX => {
                labels.fail("JSONParserErr", || format!("JSON is nested more than {DEPTH_MAX} levels deep"));
            }
            Some(b'{') => flatten(value.get(), path, depth + 1, labels),
            Some(b'[' | b'n') | None => {}
            Some(_) => labels.extract(path, &text(value)),
        }
    }
}

/// Converts a JSON value to a label value: strings are unquoted, null becomes empty, and other values stay
/// verbatim.
fn text(value: &RawValue) -> Cow<'_, str> {
    match value.get() {
        "null" => Cow::Borrowed(""),
        text if text.starts_with('"') => {
            serde_json::from_str(text).map_or_else(|_| text.trim_matches('"').into(), |Text(text)| text)
        }
        text => Cow::Borrowed(text),
    }
}

/// Parses a JSON path made of dot-separated keys, `[0]` and `["any key"]`.
pub(super) fn path(text: &str) -> Result<Vec<Step>, QueryError> {
    let bad = || QueryError::bad(format!("cannot parse the json expression `{text}`"));
    let mut steps = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        if let Some(inside) = rest.strip_prefix("[\"") {
            let (key, after) = inside.split_once("\"]").ok_or_else(bad)?;
            steps.push(Step::Key(key.to_owned()));
            rest = after;
        } else if let Some(inside) = rest.strip_prefix('[') {
            let (index, after) = inside.split_once(']').ok_or_else(bad)?;
            steps.push(Step::Index(index.parse().map_err(|_| bad())?));
            rest = after;
        } else {
            let start = if steps.is_empty() { rest } else { rest.strip_prefix('.').ok_or_else(bad)? };
            let end = start.find(['.', '[']).unwrap_or(start.len());
            if end == 0 {
                return Err(bad());
            }
            steps.push(Step::Key(start[..end].to_owned()));
            rest = &start[end..];
        }
    }
    if steps.is_empty() { Err(bad()) } else { Ok(steps) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::super::RowLabels;
    use super::*;

    #[test]
    fn values_stay_as_they_are_written() {
        let line = r#"{"price": 1.10, "id": 123456789012345678901234567890, "on": true, "none": null,
            "list": [1, "b"], "deep": {"say": "\"hi\"\u00e9", "more": {"x": 1e3}}}"#;
        let extracted = |fields: &[(&str, &str)]| {
            let fields: Vec<_> =
                fields.iter().map(|(label, at)| ((*label).to_owned(), path(at).expect("a path"))).collect();
            let mut labels = RowLabels::new(Arc::default(), BTreeMap::new());
            extract(line, &fields, &mut labels);
            labels.parsed.into_iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>()
        };
        let all = [
            "deep_more_x=1e3",
            "deep_say=\"hi\"é",
            "id=123456789012345678901234567890",
            "on=true",
            "price=1.10",
        ];
        assert_eq!(extracted(&[]), all);
        let some = [("a", "list"), ("b", "list[1]"), ("c", "deep.more"), ("d", "none"), ("e", "list.x")];
        assert_eq!(extracted(&some), ["a=[1, \"b\"]", "b=b", "c={\"x\": 1e3}", "d=", "e="]);
    }

    #[test]
    fn excessive_nesting_sets_the_error_label() {
        let line = format!("{}1{}", "{\"a\":".repeat(10_000), "}".repeat(10_000));
        let mut labels = RowLabels::new(Arc::default(), BTreeMap::new());
        extract(&line, &[], &mut labels);
        assert!(labels.has_error());
    }

    #[test]
    fn paths_take_keys_indexes_and_quoted_keys() {
        let steps = path(r#"a.b[2]["c d"].e"#).expect("a path");
        let key = |key: &str| Step::Key(key.to_owned());
        assert_eq!(steps, [key("a"), key("b"), Step::Index(2), key("c d"), key("e")]);
        for bad in ["", ".a", "a..b", "a[", "a[x]", "a[\"b", "a[0]b"] {
            assert!(path(bad).is_err(), "{bad}");
        }
    }
}
