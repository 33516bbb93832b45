//! Encodes TraceQL values as the keys of [groups](oteld_query_foundation::vectorized::Groups): two fields each, for the type and the text.

use oteld_query_foundation::vectorized::{GroupKey, key_fields};

use super::columns::Column;
use super::names::{ValueKind, kind_and_text};

/// The codes of the types. They ascend like the types, so keys are ordered like their values.
const KIND_CODES: [(ValueKind, &str); 6] = [
    (ValueKind::String, "1"),
    (ValueKind::Int, "2"),
    (ValueKind::Float, "3"),
    (ValueKind::Bool, "4"),
    (ValueKind::Duration, "5"),
    (ValueKind::Keyword, "6"),
];

pub(super) type TypedValue = (ValueKind, String);

/// Appends a value, or `None` for a span that lacks the field.
#[inline]
pub(super) fn push(value: Option<(ValueKind, &str)>, key: &mut GroupKey) {
    let (code, text) = value.map_or(("", ""), |(kind, text)| (KIND_CODES[kind as usize].1, text));
    key.push(code);
    key.push(text);
}

/// Appends the first value of a row.
#[inline]
pub(super) fn push_first(column: &Column, row: usize, key: &mut GroupKey) {
    let mut has_value = false;
    column.items(column.vector.get(row), |item| {
        if !std::mem::replace(&mut has_value, true) {
            let (kind, text) = kind_and_text(item);
            push(Some((kind, &text)), key);
        }
    });
    if !has_value {
        push(None, key);
    }
}

/// Returns the values of a key; `None` if it is malformed.
pub(super) fn decode(key: &[u8]) -> Option<Vec<Option<TypedValue>>> {
    let fields = key_fields(key).collect::<Option<Vec<_>>>()?;
    let typed = |[code, text]: &[&str; 2]| {
        Some((KIND_CODES.iter().find(|kind| kind.1 == *code)?.0, (*text).to_owned()))
    };
    Some(fields.as_chunks().0.iter().map(typed).collect())
}
