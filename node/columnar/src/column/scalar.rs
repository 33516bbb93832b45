//! Borrowed attribute values and log bodies.

use std::borrow::Cow;

use super::values;
use crate::model::{AnyValue, value_text};

/// A borrowed value of a column.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Scalar<'a> {
    Text(&'a str),
    Bool(bool),
    Int(i64),
    Double(f64),
    /// An empty value, byte string, array or key-value list.
    Other(&'a AnyValue),
}

impl<'a> From<&'a AnyValue> for Scalar<'a> {
    #[inline]
    fn from(value: &'a AnyValue) -> Self {
        match value {
            AnyValue::String(text) => Scalar::Text(text),
            AnyValue::Bool(value) => Scalar::Bool(*value),
            AnyValue::Int(value) => Scalar::Int(*value),
            AnyValue::Double(value) => Scalar::Double(*value),
            other => Scalar::Other(other),
        }
    }
}

static EMPTY_VALUE: AnyValue = AnyValue::Empty;

impl<'a> Scalar<'a> {
    pub const EMPTY: Scalar<'a> = Scalar::Other(&EMPTY_VALUE);

    /// Same as [`values::type_code`].
    #[inline]
    pub(crate) fn type_code(self) -> u8 {
        match self {
            Scalar::Text(_) => values::TEXT,
            Scalar::Bool(_) => values::BOOL,
            Scalar::Int(_) => values::INT,
            Scalar::Double(_) => values::DOUBLE,
            Scalar::Other(value) => values::type_code(value),
        }
    }

    /// Same as [`AnyValue::memory_bytes`].
    #[inline]
    pub(crate) fn memory_bytes(self) -> usize {
        match self {
            Scalar::Text(text) => text.len(),
            Scalar::Bool(_) | Scalar::Int(_) | Scalar::Double(_) => size_of::<i64>(),
            Scalar::Other(value) => value.memory_bytes(),
        }
    }

    pub fn to_value(self) -> Cow<'a, AnyValue> {
        Cow::Owned(match self {
            Scalar::Text(text) => text.into(),
            Scalar::Bool(value) => value.into(),
            Scalar::Int(value) => value.into(),
            Scalar::Double(value) => value.into(),
            Scalar::Other(value) => return Cow::Borrowed(value),
        })
    }

    /// Same as [`value_text`].
    #[inline(always)]
    pub fn text(self) -> Cow<'a, str> {
        if let Scalar::Text(text) = self { Cow::Borrowed(text) } else { self.format() }
    }

    fn format(self) -> Cow<'a, str> {
        match self {
            Scalar::Text(text) => Cow::Borrowed(text),
            Scalar::Bool(value) => Cow::Borrowed(if value { "true" } else { "false" }),
            Scalar::Int(value) => Cow::Owned(itoa::Buffer::new().format(value).to_owned()),
            Scalar::Double(value) => Cow::Owned(value_text(&AnyValue::Double(value)).into_owned()),
            Scalar::Other(value) => value_text(value),
        }
    }
}

/// Finds repeated values of a column without reading their bytes. Strings from one dictionary entry have the same
/// address, so a small direct-mapped cache recognizes most repetitions. It may miss any of them.
pub(crate) struct RecentRows([u32; 1 << RecentRows::SLOT_BITS]);

impl RecentRows {
    const SLOT_BITS: u32 = 8;

    pub(crate) fn new() -> Self {
        RecentRows([0; _])
    }

    /// Records that `row` has `key`, which is an address or a number. Returns an earlier row that probably has it too.
    #[inline]
    pub(crate) fn replace(&mut self, key: u64, row: usize) -> Option<usize> {
        let slot = key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - Self::SLOT_BITS);
        (std::mem::replace(&mut self.0[slot as usize], row as u32 + 1) as usize).checked_sub(1)
    }
}
