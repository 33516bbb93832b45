//! Columns of attribute values, either of a single type or of mixed types preceded by a column of type codes.
//!
//! Strings and bytes use byte columns; booleans, integers and doubles use numeric columns. Arrays and
//! key-value lists are stored in their canonical encoding (see [`crate::canonical`]), without a dictionary.
//! An empty value is stored as an integer zero, so that the input size bounds the value count for every type.

use bytes::Bytes;
use memchr::memmem::Finder;

use super::canonical;
use super::{Effort, FormatError, Reader, Selection, bytes as byte_column, floats, integers};
use crate::model::AnyValue;

/// The number of types, which are coded 0 to 7 in the order of [`AnyValue`]'s variants.
pub const TYPES: u8 = 8;

/// Type code of string values.
const TEXT: u8 = 1;

/// Returns the type code of `value`. The codes are part of the storage format.
pub fn type_code(value: &AnyValue) -> u8 {
    match value {
        AnyValue::Empty => 0,
        AnyValue::String(_) => TEXT,
        AnyValue::Bool(_) => 2,
        AnyValue::Int(_) => 3,
        AnyValue::Double(_) => 4,
        AnyValue::Bytes(_) => 5,
        AnyValue::Array(_) => 6,
        AnyValue::KeyValues(_) => 7,
    }
}

/// Appends a column of values that all have one type.
pub fn encode(out: &mut Vec<u8>, effort: Effort, values: &[&AnyValue]) {
    let Some(first) = values.first() else { return };
    let number = |value: &&AnyValue| match value {
        AnyValue::Bool(value) => i64::from(*value),
        AnyValue::Int(value) => *value,
        _ => 0,
    };
    match first {
        AnyValue::Empty | AnyValue::Bool(_) | AnyValue::Int(_) => {
            integers::encode(out, effort, values.iter().map(number));
        }
        AnyValue::Double(_) => {
            let double = |value: &&AnyValue| if let AnyValue::Double(value) = value { *value } else { 0.0 };
            floats::encode(out, effort, values.iter().map(double));
        }
        AnyValue::String(_) | AnyValue::Bytes(_) => {
            let slices: Vec<&[u8]> = values
                .iter()
                .map(|value| match value {
                    AnyValue::String(text) => text.as_bytes(),
                    AnyValue::Bytes(bytes) => bytes,
                    _ => unreachable!("all values of a typed column have its type"),
                })
                .collect();
            byte_column::encode(out, effort, &slices);
        }
        AnyValue::Array(_) | AnyValue::KeyValues(_) => {
            let mut nested = Vec::new();
            let ends: Vec<usize> = values
                .iter()
                .map(|value| {
                    canonical::put_value(&mut nested, value);
                    nested.len()
                })
                .collect();
            let starts = std::iter::once(0).chain(ends.iter().copied());
            let slices: Vec<&[u8]> = starts.zip(&ends).map(|(start, end)| &nested[start..*end]).collect();
            byte_column::encode_plain(out, effort, &slices);
        }
    }
}

/// Reads the selected values of a column of the type `code`.
pub fn decode(
    reader: &mut Reader<'_>,
    code: u8,
    selection: &Selection,
) -> Result<Vec<AnyValue>, FormatError> {
    let nested = |bytes: &[u8]| {
        let mut nested = Reader::new(bytes, "nested value");
        let value = canonical::read_value(&mut nested)?;
        nested.finish()?;
        if type_code(&value) == code { Ok(value) } else { Err(FormatError::Invalid { what: "nested value" }) }
    };
    Ok(match code {
        0 => {
            let zeros = integers::decode(reader, selection)?;
            if zeros.iter().any(|zero| *zero != 0) {
                return Err(reader.invalid());
            }
            vec![AnyValue::Empty; zeros.len()]
        }
        TEXT => byte_column::decode_strings(reader, selection)?.into_iter().map(AnyValue::String).collect(),
        2 => {
            let bits = integers::decode_indices(reader, selection, 2)?;
            bits.into_iter().map(|bit| AnyValue::Bool(bit == 1)).collect()
        }
        3 => integers::decode(reader, selection)?.into_iter().map(AnyValue::Int).collect(),
        4 => floats::decode(reader, selection)?.into_iter().map(AnyValue::Double).collect(),
        5 => byte_column::decode_with(reader, selection, |bytes| {
            Ok(AnyValue::Bytes(Bytes::copy_from_slice(bytes)))
        })?,
        6 | 7 => byte_column::decode_plain(reader, selection, nested)?,
        _ => return Err(reader.invalid()),
    })
}

/// Skips a column of `count` values with type code `code`.
pub fn skip(reader: &mut Reader<'_>, code: u8, count: usize) -> Result<(), FormatError> {
    decode(reader, code, &Selection::of(count, [])).map(drop)
}

/// A borrowed attribute value, passed to predicates to avoid allocating an [`AnyValue`].
#[derive(Clone, Copy, Debug)]
pub enum Scalar<'a> {
    Text(&'a str),
    Bool(bool),
    Int(i64),
    Double(f64),
    /// An empty value, byte string, array or key-value list.
    Other(&'a AnyValue),
}

/// Evaluates `test` on each selected value of a column with type code `code`. Dictionary entries are tested
/// only once, and strings that do not contain `needle` are rejected without calling `test`.
pub fn test(
    reader: &mut Reader<'_>,
    code: u8,
    selection: &Selection,
    needle: Option<&Finder<'_>>,
    test: &dyn Fn(Scalar<'_>) -> bool,
) -> Result<Vec<bool>, FormatError> {
    Ok(match code {
        TEXT => {
            let takes = |text: &str| test(Scalar::Text(text));
            byte_column::find(
                reader,
                selection,
                TextFilter { needle, needle_decides: false, matches: &takes },
            )?
        }
        3 => {
            let values = integers::decode(reader, selection)?;
            values.into_iter().map(|value| test(Scalar::Int(value))).collect()
        }
        _ => {
            let scalar = |value: &AnyValue| match value {
                AnyValue::Bool(value) => test(Scalar::Bool(*value)),
                AnyValue::Double(value) => test(Scalar::Double(*value)),
                value => test(Scalar::Other(value)),
            };
            decode(reader, code, selection)?.iter().map(scalar).collect()
        }
    })
}

/// A filter on string values, such as log lines.
#[derive(Clone, Copy)]
pub struct TextFilter<'a> {
    /// A substring that every match must contain. The `matches` callback runs only on strings that contain
    /// it.
    pub needle: Option<&'a Finder<'a>>,
    /// True if containing `needle` is sufficient for a match, so the `matches` callback can be skipped.
    pub needle_decides: bool,
    pub matches: &'a dyn Fn(&str) -> bool,
}

/// Evaluates a text filter on the selected values of a mixed-type column without materializing them.
/// Non-string values always pass.
pub fn decode_texts(
    reader: &mut Reader<'_>,
    selection: &Selection,
    filter: TextFilter<'_>,
) -> Result<Vec<bool>, FormatError> {
    let codes: Vec<u8> = integers::decode_as(reader, &Selection::all(selection.count()))?;
    if codes.iter().all(|code| *code == TEXT) {
        return byte_column::find(reader, selection, filter);
    }
    // Skip the column of empty values, which precedes the strings.
    decode(reader, 0, &selection.nested_equal(&codes, 0))?;
    let texts = byte_column::find(reader, &selection.nested_equal(&codes, TEXT), filter)?;
    reader.take(reader.remaining())?;
    let mut texts = texts.into_iter();
    let answers = selection.take(codes).into_iter();
    answers
        .map(|code| if code == TEXT { texts.next().ok_or_else(|| reader.invalid()) } else { Ok(true) })
        .collect()
}

/// Returns, for each selected value of a mixed-type column, whether it is a string.
pub fn decode_are_texts(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<bool>, FormatError> {
    let codes: Vec<u8> = integers::decode_as(reader, selection)?;
    reader.take(reader.remaining())?;
    Ok(codes.into_iter().map(|code| code == TEXT).collect())
}

/// Appends a mixed-type column: the type codes (integers), then one column per type.
pub fn encode_mixed(out: &mut Vec<u8>, effort: Effort, values: &[&AnyValue]) {
    integers::encode(out, effort, values.iter().map(|value| i64::from(type_code(value))));
    for code in 0..TYPES {
        let of_type: Vec<&AnyValue> =
            values.iter().copied().filter(|value| type_code(value) == code).collect();
        encode(out, effort, &of_type);
    }
}

/// Decodes the selected values of a mixed-type column.
pub fn decode_mixed(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<AnyValue>, FormatError> {
    let codes = integers::decode_indices(reader, &Selection::all(selection.count()), usize::from(TYPES))?;
    let mut columns = Vec::with_capacity(usize::from(TYPES));
    for code in 0..TYPES {
        let of_type = selection.nested(codes.iter().map(|found| usize::from(*found == usize::from(code))));
        columns.push(decode(reader, code, &of_type)?.into_iter());
    }
    let codes = selection.take(codes).into_iter();
    codes.map(|code| columns[code].next().ok_or_else(|| reader.invalid())).collect()
}
