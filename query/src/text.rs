//! Converts attribute values to text for all query languages.

use std::borrow::Cow;

use oteld_store::model::AnyValue;
pub use oteld_store::model::value_text;
use oteld_store::scan::Scalar;

/// Same as [`value_text`], for a value of a vector. Null is the empty string.
#[inline(always)]
pub(crate) fn scalar_text(value: Option<Scalar<'_>>) -> Cow<'_, str> {
    if let Some(Scalar::Text(text)) = value { Cow::Borrowed(text) } else { format_scalar(value) }
}

fn format_scalar(value: Option<Scalar<'_>>) -> Cow<'_, str> {
    match value {
        None => Cow::Borrowed(""),
        Some(Scalar::Text(text)) => Cow::Borrowed(text),
        Some(Scalar::Bool(value)) => Cow::Borrowed(if value { "true" } else { "false" }),
        Some(Scalar::Int(value)) => Cow::Owned(itoa::Buffer::new().format(value).to_owned()),
        Some(Scalar::Double(value)) => Cow::Owned(value_text(&AnyValue::Double(value)).into_owned()),
        Some(Scalar::Other(value)) => value_text(value),
    }
}
