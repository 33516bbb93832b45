//! Decides whether a span has failed: it has the error status, or no status and the attribute `error` set to `true`.
//!
//! The forms for rows, batches, indexes and TraceQL must agree.

use oteld_columnar::model::conventions::FAILURE_FLAG;
use oteld_columnar::model::{Span, value_text};
use oteld_columnar::scan::{ColumnBatch, Field, FormatError, KeyPattern, Predicate, Scalar, ValueTest};
use oteld_query_foundation::text::scalar_text;

const STATUS_UNSET: u8 = 0;
/// The text of the flag, which is a boolean or a string.
const TRUE: &str = "true";

fn with_flag(status_code: u8, is_flagged: bool) -> u8 {
    if status_code == STATUS_UNSET && is_flagged { Span::STATUS_ERROR } else { status_code }
}

/// Returns the OTLP status code that a span counts under.
pub(super) fn status(span: &Span) -> u8 {
    with_flag(
        span.status_code,
        span.attributes.get(FAILURE_FLAG).is_some_and(|flag| value_text(flag) == TRUE),
    )
}

pub fn has_failed(span: &Span) -> bool {
    status(span) == Span::STATUS_ERROR
}

/// Returns the [`status`] of each span.
pub(super) fn statuses(batch: &ColumnBatch<'_>) -> Result<Vec<u8>, FormatError> {
    let codes = batch
        .field(Field::StatusCode)?
        .map(|code| if let Some(Scalar::Int(code)) = code { code as u8 } else { STATUS_UNSET });
    let flags = batch.attribute(FAILURE_FLAG)?.map(|flag| scalar_text(flag) == TRUE);
    Ok(codes.into_iter().zip(flags).map(|(code, is_flagged)| with_flag(code, is_flagged)).collect())
}

/// Returns a predicate that holds for every failed span.
pub(super) fn predicate<'a>() -> Predicate<'a> {
    Predicate::any([
        Predicate::Level(Span::STATUS_ERROR..=Span::STATUS_ERROR),
        Predicate::Attribute(KeyPattern::exact(FAILURE_FLAG), ValueTest::Equals(TRUE)),
    ])
}

/// Returns the TraceQL condition for failed spans, in parentheses.
pub fn traceql_condition() -> String {
    let is_flagged = format!(r#"span.{FAILURE_FLAG} = {TRUE} || span.{FAILURE_FLAG} = "{TRUE}""#);
    format!("(status = error || (status = unset && ({is_flagged})))")
}
