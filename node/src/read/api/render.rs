//! Formats values for the responses of oteld's own API.

use std::sync::Arc;

use axum::response::Response;
use chrono::{DateTime, SecondsFormat};
use http::{HeaderValue, header};
use oteld_columnar::model::{AnyValue, Attributes};
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::text::value_text;
use serde::Serialize;
use serde_json::{Map, Number, Value};

use crate::read::json_body::json_response;

/// Serializes a response within `budget`. A partial result must not be cached (guarantee P5).
pub(crate) fn respond(
    body: &impl Serialize,
    warnings: &[String],
    budget: Arc<ScanBudget>,
) -> Result<Response, QueryError> {
    let mut response = json_response(body, budget)?;
    if !warnings.is_empty() {
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    Ok(response)
}

/// Formats a time as RFC 3339 with a fixed width, so that the texts sort chronologically.
pub(crate) fn timestamp(unix_nano: u64) -> String {
    let time = DateTime::from_timestamp_nanos(i64::try_from(unix_nano).unwrap_or(i64::MAX));
    time.to_rfc3339_opts(SecondsFormat::Nanos, true)
}

pub(super) fn milliseconds(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

pub(super) fn attributes(attributes: &Attributes) -> Map<String, Value> {
    attributes.iter().map(|(key, of)| (key.to_owned(), value(of))).collect()
}

/// Converts an attribute value. Byte strings and numbers that are not finite become text.
fn value(of: &AnyValue) -> Value {
    match of {
        AnyValue::Empty => Value::Null,
        AnyValue::Bool(boolean) => (*boolean).into(),
        AnyValue::Int(number) => (*number).into(),
        AnyValue::Double(number) => {
            Number::from_f64(*number).map_or_else(|| value_text(of).into(), Value::from)
        }
        AnyValue::String(_) | AnyValue::Bytes(_) => value_text(of).into(),
        AnyValue::Array(values) => values.iter().map(value).collect(),
        AnyValue::KeyValues(pairs) => attributes(pairs).into(),
    }
}
