//! Columns of attribute values, either of a single type or of mixed types preceded by a column of type codes.
//!
//! Strings and bytes use byte columns; booleans, integers and doubles use numeric columns. Arrays and
//! key-value lists are stored in their canonical encoding (see [`crate::canonical`]), without a dictionary.
//! An empty value is stored as an integer zero, so that the input size bounds the value count for every type.

use bytes::Bytes;

use super::canonical;
use super::{Effort, FormatError, Reader, Selection, bytes as byte_column, floats, integers};
use crate::model::AnyValue;

/// The number of types, which are coded 0 to 7 in the order of [`AnyValue`]'s variants.
pub const TYPES: u8 = 8;

/// Type codes that readers treat specially.
pub(crate) const TEXT: u8 = 1;
pub(crate) const BOOL: u8 = 2;
pub(crate) const INT: u8 = 3;
pub(crate) const DOUBLE: u8 = 4;
pub(crate) const MAP: u8 = 7;

/// Returns the type code of `value`. The codes are part of the storage format.
pub fn type_code(value: &AnyValue) -> u8 {
    match value {
        AnyValue::Empty => 0,
        AnyValue::String(_) => TEXT,
        AnyValue::Bool(_) => BOOL,
        AnyValue::Int(_) => INT,
        AnyValue::Double(_) => DOUBLE,
        AnyValue::Bytes(_) => 5,
        AnyValue::Array(_) => 6,
        AnyValue::KeyValues(_) => MAP,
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
        BOOL => {
            let bits = integers::decode_indices(reader, selection, 2)?;
            bits.into_iter().map(|bit| AnyValue::Bool(bit == 1)).collect()
        }
        INT => integers::decode(reader, selection)?.into_iter().map(AnyValue::Int).collect(),
        DOUBLE => floats::decode(reader, selection)?.into_iter().map(AnyValue::Double).collect(),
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

/// Appends a mixed-type column: the type codes (integers), then one column per type.
pub fn encode_mixed(out: &mut Vec<u8>, effort: Effort, values: &[&AnyValue]) {
    integers::encode(out, effort, values.iter().map(|value| i64::from(type_code(value))));
    for code in 0..TYPES {
        let of_type: Vec<&AnyValue> =
            values.iter().copied().filter(|value| type_code(value) == code).collect();
        encode(out, effort, &of_type);
    }
}

/// If all `count` values of a mixed-type column are strings, advances `reader` to them and returns true.
pub(crate) fn skip_codes_if_all_text(reader: &mut Reader<'_>, count: usize) -> Result<bool, FormatError> {
    let mut after = reader.clone();
    let codes = super::gather::all_integers(&mut after, count)?;
    let is_all_text = codes.iter().fold(0, |other, code| other | code ^ i64::from(TEXT)) == 0;
    if is_all_text {
        *reader = after;
    }
    Ok(is_all_text)
}

/// Decodes the selected values of a mixed-type column.
pub fn decode_mixed(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<AnyValue>, FormatError> {
    if skip_codes_if_all_text(reader, selection.count())? {
        return decode(reader, TEXT, selection);
    }
    let codes = integers::decode_indices(reader, &Selection::all(selection.count()), usize::from(TYPES))?;
    let mut columns = Vec::with_capacity(usize::from(TYPES));
    for code in 0..TYPES {
        let of_type = selection.nested(codes.iter().map(|found| usize::from(*found == usize::from(code))));
        columns.push(decode(reader, code, &of_type)?.into_iter());
    }
    let codes = selection.take(codes).into_iter();
    codes.map(|code| columns[code].next().ok_or_else(|| reader.invalid())).collect()
}
