//! The `json` and `unpack` stages: fields of a JSON line become labels. The first of equal keys wins.

use std::collections::BTreeSet;

use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::super::view::sanitized;
use super::LabelSink;
use super::json_scanner::{self, Scanner, text};

/// The `__error__` value for a line that is not JSON, or only up to some point.
pub(super) const JSON_ERROR: &str = "JSONParserErr";

const NOT_AN_OBJECT: &str = "the line is not a JSON object";

/// The key of the original line in a packed line.
const PACKED_ENTRY: &str = "_entry";

/// One step of a path such as `a.b[0]["c d"]`.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    Key(String),
    Index(usize),
}

/// Extracts `fields` from a JSON line into `labels`, or all fields if `fields` is empty. Fields that precede an error
/// are kept. Among all fields, arrays are left out as in Loki, unless their label is in `arrays`.
pub(super) fn extract(
    line: &str,
    fields: &[(String, Vec<Step>)],
    arrays: &BTreeSet<String>,
    labels: &mut impl LabelSink,
) {
    let mut scanner = Scanner::new(line);
    let result = if !fields.is_empty() {
        if line.is_empty() { Ok(()) } else { select(scanner, fields, labels) }
    } else if scanner.enter(b'{') {
        flatten(&mut scanner, &mut String::new(), arrays, labels)
    } else {
        Err(NOT_AN_OBJECT)
    };
    if let Err(reason) = result {
        labels.fail(JSON_ERROR, || reason.to_owned());
    }
}

/// Extracts all fields of the current object. Nested objects join their keys with underscores.
fn flatten(
    scanner: &mut Scanner<'_>,
    path: &mut String,
    arrays: &BTreeSet<String>,
    labels: &mut impl LabelSink,
) -> json_scanner::Result<()> {
    let prefix_len = path.len();
    while let Some(key) = scanner.key()? {
        path.truncate(prefix_len);
        if prefix_len > 0 {
            path.extend(["_", &key]);
        }
        let name: &str = if prefix_len > 0 { path } else { &key };
        if !labels.wants(name) {
            scanner.value()?;
        } else if scanner.enter(b'{') {
            path.push_str(if prefix_len > 0 { "" } else { &key });
            flatten(scanner, path, arrays, labels)?;
        } else {
            let value = scanner.value()?;
            if !value.starts_with(['[', 'n']) || value.starts_with('[') && arrays.contains(&*sanitized(name))
            {
                labels.extract(name, &text(value));
            }
        }
    }
    Ok(())
}

/// Extracts `fields`, and reads no further than the last of them. A field that is invalid or follows a structural
/// error counts as missing.
fn select(
    mut scanner: Scanner<'_>,
    fields: &[(String, Vec<Step>)],
    labels: &mut impl LabelSink,
) -> json_scanner::Result<()> {
    let start = scanner;
    let mut values = vec![None; fields.len()];
    if scanner.enter(b'{') {
        while let Ok(Some(key)) = scanner.key() {
            cancellation_point();
            for ((_, path), value) in fields.iter().zip(&mut values) {
                if value.is_none() && matches!(&path[0], Step::Key(first) if *first == key) {
                    *value = find(scanner, &path[1..]);
                }
            }
            if values.iter().all(Option::is_some) || scanner.skip().is_err() {
                break;
            }
        }
    } else if scanner.enter(b'[') {
        values = fields.iter().map(|(_, path)| find(start, path)).collect();
    } else {
        return Err(NOT_AN_OBJECT);
    }
    for ((label, _), value) in fields.iter().zip(values) {
        labels.extract(label, &text(value.unwrap_or_default()));
    }
    Ok(())
}

/// Returns the source of the value at `path` within the next value.
fn find<'a>(mut scanner: Scanner<'a>, path: &[Step]) -> Option<&'a str> {
    cancellation_point();
    for step in path {
        match step {
            Step::Key(key) if scanner.enter(b'{') => {
                while scanner.key().ok()?? != *key {
                    scanner.skip().ok()?;
                }
            }
            Step::Index(index) if scanner.enter(b'[') => {
                for position in 0..=*index {
                    if !scanner.has_next(b']').ok()? || position < *index && scanner.skip().is_err() {
                        return None;
                    }
                }
            }
            _ => return None,
        }
    }
    scanner.value().ok()
}

/// Extracts the labels from a line written by Promtail's `pack` stage, and returns the original line. An object without
/// `_entry` is not a packed line, and yields nothing.
pub(super) fn unpack(line: &str, labels: &mut impl LabelSink) -> Option<String> {
    if line.is_empty() {
        return None;
    }
    // The first pass extracts nothing, because `_entry` usually comes last.
    let mut entry = None;
    if let Err(reason) =
        visit_strings(line, |key, value| entry = entry.or((key == PACKED_ENTRY).then_some(value)))
    {
        labels.fail(JSON_ERROR, || reason.to_owned());
        return None;
    }
    let entry = text(entry?).into_owned();
    let extract = |key: &str, value| {
        if key != PACKED_ENTRY {
            labels.extract(key, &text(value));
        }
    };
    visit_strings(line, extract).ok().map(|()| entry)
}

/// Visits the key and source of each string in an object. `pack` writes no other types.
fn visit_strings<'a>(line: &'a str, mut visit: impl FnMut(&str, &'a str)) -> json_scanner::Result<()> {
    let mut scanner = Scanner::new(line);
    if !scanner.enter(b'{') {
        return Err(NOT_AN_OBJECT);
    }
    while let Some(key) = scanner.key()? {
        let value = scanner.value()?;
        if value.starts_with('"') {
            visit(&key, value);
        }
    }
    Ok(())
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
    fn values_are_kept_verbatim() {
        let line = r#"{"price": 1.10, "id": 123456789012345678901234567890, "on": true, "none": null,
            "list": [1, "b"], "deep": {"say": "\"hi\"\u00e9", "more": {"x": 1e3}}}"#;
        let extracted = |fields: &[(&str, &str)]| {
            let fields: Vec<_> =
                fields.iter().map(|(label, at)| ((*label).to_owned(), path(at).expect("a path"))).collect();
            let mut labels = RowLabels::new(Arc::default(), BTreeMap::new());
            extract(line, &fields, &BTreeSet::new(), &mut labels);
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
        extract(&line, &[], &BTreeSet::new(), &mut labels);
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
