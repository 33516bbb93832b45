//! Converts attribute values to text for all query languages.

use std::borrow::Cow;

use oteld_columnar::scan::Scalar;

pub use oteld_columnar::model::value_text;

/// Same as [`value_text`], for a value of a vector. Null is the empty string.
#[inline(always)]
pub fn scalar_text(value: Option<Scalar<'_>>) -> Cow<'_, str> {
    match value {
        Some(value) => value.text(),
        None => Cow::Borrowed(""),
    }
}
