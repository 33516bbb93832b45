//! Columns of attribute values, either of a single type or of mixed types preceded by a column of type codes.
//!
//! Strings and bytes use byte columns; booleans, integers and doubles use numeric columns. Arrays and
//! key-value lists are stored in their canonical encoding (see [`crate::column::canonical`]), without a dictionary.
//! An empty value is stored as an integer zero, so that the input size bounds the value count for every type.

use bytes::Bytes;

use super::{
    Effort, FormatError, Reader, Scalar, Selection, bytes as byte_column, canonical, floats, integers,
};
use crate::model::{AnyValue, RecentStrings};

/// The number of types, which are coded 0 to 7 in the order of [`AnyValue`]'s variants.
pub const TYPES: u8 = 8;

/// Type codes that readers treat specially.
pub(crate) const EMPTY: u8 = 0;
pub const TEXT: u8 = 1;
pub const BOOL: u8 = 2;
pub const INT: u8 = 3;
pub const DOUBLE: u8 = 4;
pub(crate) const ARRAY: u8 = 6;
pub(crate) const MAP: u8 = 7;

/// Returns the type code of `value`. The codes are part of the storage format.
pub fn type_code(value: &AnyValue) -> u8 {
    match value {
        AnyValue::Empty => EMPTY,
        AnyValue::String(_) => TEXT,
        AnyValue::Bool(_) => BOOL,
        AnyValue::Int(_) => INT,
        AnyValue::Double(_) => DOUBLE,
        AnyValue::Bytes(_) => 5,
        AnyValue::Array(_) => ARRAY,
        AnyValue::KeyValues(_) => MAP,
    }
}

/// Appends a column of values that all have one type. If it gets a dictionary, returns the first row of each distinct value.
pub fn encode(out: &mut Vec<u8>, effort: Effort, values: &[Scalar<'_>]) -> Option<Vec<u32>> {
    let first = values.first()?;
    let number = |value: &Scalar<'_>| match value {
        Scalar::Bool(value) => i64::from(*value),
        Scalar::Int(value) => *value,
        _ => 0,
    };
    match first {
        Scalar::Other(AnyValue::Empty) | Scalar::Bool(_) | Scalar::Int(_) => {
            integers::encode(out, effort, values.iter().map(number));
        }
        Scalar::Double(_) => {
            let double = |value: &Scalar<'_>| if let Scalar::Double(value) = value { *value } else { 0.0 };
            floats::encode(out, effort, values.iter().map(double));
        }
        Scalar::Text(_) | Scalar::Other(AnyValue::Bytes(_)) => {
            let slices: Vec<&[u8]> = values
                .iter()
                .map(|value| match value {
                    Scalar::Text(text) => text.as_bytes(),
                    Scalar::Other(AnyValue::Bytes(bytes)) => bytes,
                    _ => unreachable!("all values of a typed column have its type"),
                })
                .collect();
            return byte_column::encode_distinct(out, effort, &slices);
        }
        Scalar::Other(_) => {
            let mut nested = Vec::new();
            let ends: Vec<usize> = values
                .iter()
                .map(|value| {
                    canonical::put_scalar(&mut nested, *value);
                    nested.len()
                })
                .collect();
            let starts = std::iter::once(0).chain(ends.iter().copied());
            let slices: Vec<&[u8]> = starts.zip(&ends).map(|(start, end)| &nested[start..*end]).collect();
            byte_column::encode_plain(out, effort, &slices);
        }
    }
    None
}

/// Reads the selected values of a column of the type `code`.
pub fn decode(
    reader: &mut Reader<'_>,
    code: u8,
    selection: &Selection,
) -> Result<Vec<AnyValue>, FormatError> {
    let mut recent = RecentStrings::default();
    let nested = |bytes: &[u8]| {
        let mut nested = Reader::new(bytes, "nested value");
        let value = canonical::read_value(&mut nested, &mut recent)?;
        nested.finish()?;
        if type_code(&value) == code { Ok(value) } else { Err(FormatError::Invalid { what: "nested value" }) }
    };
    Ok(match code {
        EMPTY => {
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
        ARRAY | MAP => byte_column::decode_plain(reader, selection, nested)?,
        _ => return Err(reader.invalid()),
    })
}

/// Skips a column of `count` values with type code `code`.
pub fn skip(reader: &mut Reader<'_>, code: u8, count: usize) -> Result<(), FormatError> {
    decode(reader, code, &Selection::of(count, [])).map(drop)
}

/// Appends a mixed-type column: the type codes (integers), then one column per type.
pub fn encode_mixed(out: &mut Vec<u8>, effort: Effort, values: &[Scalar<'_>]) {
    integers::encode(out, effort, values.iter().map(|value| i64::from(value.type_code())));
    let mut by_type: [Vec<Scalar<'_>>; TYPES as usize] = Default::default();
    values.iter().for_each(|value| by_type[usize::from(value.type_code())].push(*value));
    for values in &by_type {
        encode(out, effort, values);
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

/// Decodes the selected values of a mixed-type column. `decode` reads the column of each type code.
pub(crate) fn decode_mixed<T>(
    reader: &mut Reader<'_>,
    selection: &Selection,
    mut decode: impl FnMut(&mut Reader<'_>, u8, &Selection) -> Result<Vec<T>, FormatError>,
) -> Result<Vec<T>, FormatError> {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::model::Attributes;

    #[test]
    fn decoded_maps_share_their_strings_and_have_no_spare_capacity() {
        let map = AnyValue::KeyValues(Attributes::from_iter([("verb", "get")]));
        let mut out = Vec::new();
        encode(&mut out, Effort::Fast, &[Scalar::from(&map); 2]);
        let decoded = decode(&mut Reader::new(&out, "maps"), MAP, &Selection::all(2)).unwrap();
        let [AnyValue::KeyValues(first), AnyValue::KeyValues(second)] = &decoded[..] else {
            panic!("{decoded:?}")
        };
        assert!(Arc::ptr_eq(&first.0[0].0, &second.0[0].0));
        assert!(std::ptr::eq(first.get_str("verb").unwrap(), second.get_str("verb").unwrap()));
        assert_eq!(first.0.capacity(), 1);
    }
}
