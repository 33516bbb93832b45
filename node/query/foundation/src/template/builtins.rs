//! The [functions](https://pkg.go.dev/text/template#hdr-Functions) that Go predefines for every template.

use std::cmp::Ordering;
use std::sync::Arc;

use oteld_env::cancellation_point;

use super::error::RenderError;
use super::functions::{ANY, Function, bounded, function, text};
use super::printf::{print, printf, println};
use super::unicode::is_printable;
use super::value::{Elements, IntType, Value};

pub(super) const BUILTINS: &[Function] = &[
    // The executor calls `and` and `or` only if no operand decides the result.
    function("and", 1, ANY, |_, a| Ok(a[a.len() - 1].clone())),
    function("or", 1, ANY, |_, a| Ok(a[a.len() - 1].clone())),
    function("not", 1, 1, |_, a| Ok(Value::Bool(!a[0].is_true()))),
    // Comparisons. As in Go, `gt` and `ge` negate `le` and `lt`, so they hold for NaN.
    function("eq", 2, ANY, |_, a| {
        let is_any = a[1..].iter().try_fold(false, |found, other| Ok(found || equals(&a[0], other)?));
        is_any.map(Value::Bool)
    }),
    function("ne", 2, 2, |_, a| Ok(Value::Bool(!equals(&a[0], &a[1])?))),
    function("lt", 2, 2, |_, a| Ok(Value::Bool(order(&a[0], &a[1])?.is_some_and(Ordering::is_lt)))),
    function("le", 2, 2, |_, a| Ok(Value::Bool(order(&a[0], &a[1])?.is_some_and(Ordering::is_le)))),
    function("gt", 2, 2, |_, a| Ok(Value::Bool(order(&a[0], &a[1])?.is_none_or(Ordering::is_gt)))),
    function("ge", 2, 2, |_, a| Ok(Value::Bool(order(&a[0], &a[1])?.is_none_or(Ordering::is_ge)))),
    // Strings and collections.
    function("len", 1, 1, |_, a| length(&a[0]).map(|length| Value::Int(length as i64))),
    function("index", 1, ANY, |_, a| match a {
        [Value::Nil, ..] => Err(RenderError::NilIndexed),
        _ => a[1..].iter().try_fold(a[0].clone(), |of, key| index(&of, key)),
    }),
    function("slice", 1, 4, |_, a| slice(&a[0], &a[1..])),
    // Formatting and escaping.
    function("print", 0, ANY, |_, a| Ok(Value::Text(print(a)))),
    function("println", 0, ANY, |_, a| Ok(Value::Text(println(a)))),
    function("printf", 1, ANY, |_, a| bounded(printf(text(a, 0)?, &a[1..]))),
    function("html", 0, ANY, |_, a| bounded(escaped(a, html_escaped))),
    function("js", 0, ANY, |_, a| bounded(escaped(a, js_escaped))),
    function("urlquery", 0, ANY, |_, a| Ok(Value::Text(escaped(a, url_encoded)))),
];

fn equals(left: &Value, right: &Value) -> Result<bool, RenderError> {
    match (left, right) {
        (Value::Nil, _) | (_, Value::Nil) | (Value::Bool(_), Value::Bool(_)) => Ok(left == right),
        (Value::Time(left), Value::Time(right)) => Ok(left == right),
        (Value::Pointer(left), Value::Pointer(right)) => Ok(Arc::ptr_eq(left, right)),
        _ => Ok(order(left, right)? == Some(Ordering::Equal)),
    }
}

/// Orders two integers, floats or strings. Returns `None` for NaN.
fn order(left: &Value, right: &Value) -> Result<Option<Ordering>, RenderError> {
    match (left, right) {
        (Value::Float(left), Value::Float(right)) => Ok(left.partial_cmp(right)),
        (Value::Text(left), Value::Text(right)) => Ok(Some(left.cmp(right))),
        _ => match left.as_integer().zip(right.as_integer()) {
            Some((left, right)) => Ok(Some(left.cmp(&right))),
            None => Err(RenderError::Incomparable { left: left.kind(), right: right.kind() }),
        },
    }
}

fn length(of: &Value) -> Result<usize, RenderError> {
    match of {
        Value::Text(text) => Ok(text.len()),
        Value::List(_, values) => Ok(values.len()),
        Value::Map(_, entries) => Ok(entries.len()),
        other => Err(RenderError::NoLength(other.kind())),
    }
}

/// Returns an element of a collection or a byte of a string. A missing label is empty, unlike a missing JSON field.
pub(super) fn index(of: &Value, key: &Value) -> Result<Value, RenderError> {
    match (of, key) {
        (Value::Map(elements, entries), Value::Text(key)) => {
            Ok(entries.get(key).cloned().unwrap_or_else(|| missing(*elements)))
        }
        (Value::List(_, values), _) => Ok(values[position(key, values.len())?].clone()),
        (Value::Text(text), _) => {
            Ok(Value::Typed(IntType::Byte, text.as_bytes()[position(key, text.len())?].into()))
        }
        _ => Err(RenderError::NotIndexable { collection: of.kind(), key: key.kind() }),
    }
}

/// Returns the value of a key that a map lacks.
pub(super) fn missing(elements: Elements) -> Value {
    if elements == Elements::Text { "".into() } else { Value::Nil }
}

/// Converts an index, which must be less than `end`.
fn position(index: &Value, end: usize) -> Result<usize, RenderError> {
    let index = index.as_integer().ok_or_else(|| RenderError::IndexType(index.kind()))?;
    usize::try_from(index).ok().filter(|at| *at < end).ok_or(RenderError::IndexOutOfRange(index))
}

fn slice(of: &Value, bounds: &[Value]) -> Result<Value, RenderError> {
    let length = length(of)?;
    let mut positions = [0, length, length];
    for (slot, bound) in positions.iter_mut().zip(bounds) {
        *slot = position(bound, length + 1)?;
    }
    let [start, end, _] = positions;
    match of {
        _ if !positions.is_sorted() => Err(RenderError::UnorderedIndexes),
        Value::Text(text) if bounds.len() < 3 => {
            Ok(Value::Text(String::from_utf8_lossy(&text.as_bytes()[start..end]).into_owned()))
        }
        Value::List(elements, values) => Ok(Value::list(*elements, values[start..end].iter().cloned())),
        _ => Err(RenderError::NotSliceable { collection: of.kind(), indexes: bounds.len() }),
    }
}

/// Prints the arguments of an escaping function, and escapes the result.
fn escaped(arguments: &[Value], escape: fn(&str) -> String) -> String {
    match arguments {
        [Value::Text(text)] => escape(text),
        _ => escape(&print(&Vec::from_iter(arguments.iter().cloned().map(Value::into_printable)))),
    }
}

fn html_escaped(text: &str) -> String {
    let entities =
        [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&#34;"), ('\'', "&#39;"), ('\0', "\u{FFFD}")];
    entities.into_iter().fold(text.to_owned(), |text, (c, entity)| text.replace(c, entity))
}

/// Escapes `text` for a JavaScript string literal.
fn js_escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        cancellation_point();
        if matches!(c, '\\' | '\'' | '"') {
            escaped.extend(['\\', c]);
        } else if matches!(c, '<' | '>' | '&' | '=') || !is_printable(c) && c != '\x7f' {
            escaped.push_str(&format!("\\u{:04X}", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Encodes `text` as `application/x-www-form-urlencoded` (WHATWG URL).
pub(super) fn url_encoded(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => encoded.push(byte.into()),
            b' ' => encoded.push('+'),
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}
