//! `contains()` of LogQL and TraceQL: a search for text in all fields of a stored log record or span, ignoring case.
//!
//! The text may be any part of a body, a name or a string attribute. Ids, numbers and resource attributes must equal it:
//! otherwise `500` would be found in random ids, and `timeout` in the command line of a process. The values in an array
//! or a map count like attributes of their own.

use oteld_columnar::model::{AnyValue, Attributes, LogRow, SpanRow, Stream};
use oteld_columnar::scan::{ColumnBatch, Field, FormatError, Predicate, Scalar, Vector};
use oteld_env::cancellation_point;

use crate::QueryError;
use crate::regexp::{self, Regex};
use crate::text::value_text;
use crate::vectorized::{SCANNED_COLUMNS_MAX, combine};

/// A compiled `contains()`.
#[derive(Debug)]
pub struct TextSearch {
    text: String,
    regex: Regex,
    /// The compiled [`json_pattern`].
    json_regex: Option<Regex>,
    /// The values of other types that are written as `text`.
    number: Option<f64>,
    trace_id: Option<[u8; 16]>,
    span_id: Option<[u8; 8]>,
}

/// Returns the regular expression that finds `text` in a string.
pub fn pattern(text: &str) -> String {
    format!("(?i){}", regexp::escape(text))
}

/// Returns the regular expression that finds `text` in the JSON form of a string; `None` if JSON does not escape `text`.
/// The line of a body that has `text` matches this or [`pattern`].
pub fn json_pattern(text: &str) -> Option<String> {
    let array = AnyValue::Array(vec![text.into()]);
    let json = value_text(&array);
    let escaped = json.strip_prefix("[\"")?.strip_suffix("\"]")?;
    (escaped != text).then(|| pattern(escaped))
}

/// Applies `test` to `value`, or if that is an array or a map, to the values in it at any depth.
fn any_leaf(value: &AnyValue, test: &dyn Fn(&AnyValue) -> bool) -> bool {
    cancellation_point();
    match value {
        AnyValue::Array(values) => values.iter().any(|value| any_leaf(value, test)),
        AnyValue::KeyValues(pairs) => pairs.iter().any(|(_, value)| any_leaf(value, test)),
        _ => test(value),
    }
}

/// Parses an id of exactly `N` bytes. Zeros stand for a missing id.
fn parse_id<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != 2 * N || text.starts_with('+') {
        return None;
    }
    // A semi-join parses the id of every line, and `hex` takes an unpredictable branch for each digit.
    let number = u128::from_str_radix(text, 16).ok().filter(|number| *number != 0)?;
    number.to_be_bytes().last_chunk().copied()
}

/// Parses a trace id of 128 bits, or of 64 bits as older tracers print it.
pub fn parse_trace_id(text: &str) -> Option<[u8; 16]> {
    parse_id(text).or_else(|| parse_id(text).map(|id| u128::from(u64::from_be_bytes(id)).to_be_bytes()))
}

impl TextSearch {
    pub fn new(text: &str) -> Result<Self, QueryError> {
        if text.is_empty() {
            return Err(QueryError::bad("contains() needs a text that is not empty"));
        }
        Ok(TextSearch {
            text: text.to_owned(),
            regex: regexp::anywhere(&pattern(text))?,
            json_regex: json_pattern(text).as_deref().map(regexp::anywhere).transpose()?,
            number: text.parse().ok(),
            trace_id: parse_trace_id(text),
            span_id: parse_id(text),
        })
    }

    /// Returns a predicate that holds for every row that has the text elsewhere than in a log body.
    pub fn predicate(&self) -> Predicate<'_> {
        // Span ids are not indexed.
        if self.span_id.is_some() {
            return Predicate::True;
        }
        let mut places = vec![Predicate::Text(self.regex.substring_filter())];
        places.extend(self.number.map(Predicate::Number));
        places.extend(self.trace_id.map(|id| Predicate::TraceIds([id].into())));
        places.push(Predicate::stream("resource has the text", |stream| self.is_in_resource(stream)));
        Predicate::any(places)
    }

    pub fn is_in_log(&self, LogRow { stream, record, .. }: &LogRow) -> bool {
        self.is_in_body(Scalar::from(&record.body))
            || self.regex.is_match(&record.event_name)
            || self.is_id(record.trace_id, record.span_id)
            || self.is_in_attributes(&record.attributes)
            || self.is_in_resource(stream)
    }

    /// Searches the line of a body. That of an array or a map is JSON, so its strings are also searched without escapes.
    pub fn is_in_body(&self, body: Scalar<'_>) -> bool {
        cancellation_point();
        let line = body.text();
        if self.regex.is_match(&line) {
            return true;
        }
        let (Some(json_regex), Scalar::Other(value)) = (&self.json_regex, body) else { return false };
        // The line must match too, as the text index assumes. It lacks all but one value of a repeated key.
        json_regex.is_match(&line)
            && any_leaf(value, &|leaf| matches!(leaf, AnyValue::String(text) if self.regex.is_match(text)))
    }

    pub fn is_in_span(&self, SpanRow { stream, span }: &SpanRow) -> bool {
        self.regex.is_match(&span.name)
            || self.regex.is_match(&span.status_message)
            || self.is_id(span.trace_id, span.span_id)
            || self.is_in_attributes(&span.attributes)
            || self.is_in_resource(stream)
            || (span.events.iter())
                .any(|event| self.regex.is_match(&event.name) || self.is_in_attributes(&event.attributes))
    }

    /// Searches `fields`, ids, attributes and resources, but neither bodies nor events. Returns `None` if a row repeats
    /// an attribute key, because a column has only the first value, or if the columns are too many.
    pub fn search_columns(
        &self,
        batch: &ColumnBatch<'_>,
        fields: &[Field],
    ) -> Result<Option<Vec<bool>>, FormatError> {
        let streams = batch.streams()?;
        let by_stream = Vec::from_iter(streams.streams.iter().map(|stream| self.is_in_resource(stream)));
        let mut found = Vec::from_iter(streams.indices.iter().map(|index| by_stream[*index as usize]));
        let mut add = |mask: Vec<bool>| combine(&mut found, &mask, |a, b| a | b);
        if let Some(wanted) = self.trace_id {
            add(batch.trace_ids()?.into_iter().map(|id| id == wanted).collect());
        }
        if let Some(wanted) = self.span_id {
            add(batch.span_ids()?.into_iter().map(|id| id == wanted).collect());
        }
        let is_match = |value: Option<Scalar<'_>>| value.is_some_and(|value| self.is_in_value(value));
        for field in fields {
            add(batch.field(*field)?.map(is_match));
        }
        let mut columns = batch.attribute_columns(|_| true)?;
        columns.retain(|column| !column.is_group() && (self.number.is_some() || !column.is_numeric()));
        if columns.len() > SCANNED_COLUMNS_MAX {
            return Ok(None);
        }
        for column in columns {
            cancellation_point();
            let test =
                |values: &Vector| if self.may_be_in(values) { values.map(is_match) } else { Vec::new() };
            if !batch.search_attribute(&column, test, &mut found)? {
                return Ok(None);
            }
        }
        Ok(Some(found))
    }

    /// Returns false if no value has the text. One search of all strings is much faster than a search of each short one.
    fn may_be_in(&self, values: &Vector) -> bool {
        let joined = values.joined_text().filter(|joined| self.regex.searches_at_once(joined));
        joined.is_none_or(|joined| self.regex.is_match(joined))
    }

    fn is_id(&self, trace_id: [u8; 16], span_id: [u8; 8]) -> bool {
        self.trace_id == Some(trace_id) || self.span_id == Some(span_id)
    }

    fn is_in_attributes(&self, attributes: &Attributes) -> bool {
        attributes.iter().any(|(_, value)| self.is_in_value(value.into()))
    }

    fn is_in_resource(&self, stream: &Stream) -> bool {
        let is_equal = |value: &AnyValue| match value {
            AnyValue::String(text) => text.eq_ignore_ascii_case(&self.text),
            AnyValue::Int(_) | AnyValue::Double(_) => self.is_in_value(value.into()),
            _ => false,
        };
        stream.resource.attributes.iter().any(|(_, value)| any_leaf(value, &is_equal))
    }

    fn is_in_value(&self, value: Scalar<'_>) -> bool {
        cancellation_point();
        match value {
            Scalar::Text(text) => self.regex.is_match(text),
            Scalar::Other(value @ (AnyValue::Array(_) | AnyValue::KeyValues(_))) => {
                any_leaf(value, &|leaf| self.is_in_value(leaf.into()))
            }
            Scalar::Other(value) => self.regex.is_match(&value_text(value)),
            // A float cannot tell long integers apart.
            Scalar::Int(int) => self.number == Some(int as f64) && self.text.parse() == Ok(int),
            Scalar::Double(double) => self.number == Some(double),
            Scalar::Bool(_) => false,
        }
    }
}
