//! Converts attribute values to text for all query languages.

use std::borrow::Cow;

pub use oteld_store::model::value_text;
use oteld_store::scan::Scalar;

/// Same as [`value_text`], for a value of a vector. Null is the empty string.
#[inline(always)]
pub(crate) fn scalar_text(value: Option<Scalar<'_>>) -> Cow<'_, str> {
    match value {
        Some(value) => value.text(),
        None => Cow::Borrowed(""),
    }
}
