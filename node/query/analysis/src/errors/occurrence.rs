//! Reads log records and failed spans as errors, and derives the parts that determine their groups.

use std::borrow::Cow;
use std::ops::Range;

use oteld_columnar::model::conventions::{
    ERROR_MESSAGE, EVENT_NAME, EXCEPTION_EVENT, ErrorAttributes, FAILURE_FLAG, SPAN_TEXT, exception_keys,
    first_value, is_blank,
};
use oteld_columnar::model::{AnyValue, Signal, Span, SpanRow, leads_to, service_name};
use oteld_columnar::scan::{Field, Flow, Predicate, Projection, ScanError, ScanRequest, Vector};
use oteld_env::cancellation_point;
use oteld_logql::ast::LogQuery;
use oteld_logql::leaf::scan_lines;
use oteld_query_foundation::text::{scalar_text, value_text};
use oteld_query_foundation::{LeafContext, QueryError, vectorized};
use oteld_traceql::stream_fields;

use super::{ErrorSource, ErrorText};
use crate::failure;
use crate::mask::mask;
use crate::stack_trace::{Exception, StackTrace};

/// Messages, types and service names are truncated to this length in bytes.
const TEXT_BYTES_MAX: usize = 2048;

/// One log record or failed span. Absent texts are empty.
pub(super) struct Occurrence<'a> {
    pub source: ErrorSource,
    pub service: &'a str,
    pub attributes: ErrorAttributes<'a>,
    /// Looks up any of the attributes that the scan has read.
    attribute: &'a dyn Fn(&str) -> Option<Cow<'a, str>>,
    /// Whether this is an exception record, or a span with an exception event or a stack trace.
    pub has_exception: bool,
    /// The body of a log record, or the status message of a span.
    pub text: &'a str,
    /// The text of a log record that was sent as a span.
    span_text: Cow<'a, str>,
    /// The name of a span, or the event name of a log record.
    name: &'a str,
    pub time_unix_nano: u64,
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
}

type Visitor<'a> = &'a mut dyn FnMut(&Occurrence<'_>) -> Result<(), ScanError>;

/// Yields the paths of the attributes that an [`Occurrence`] reads.
fn read_paths() -> impl Iterator<Item = &'static str> {
    ErrorAttributes::keys().chain(SPAN_TEXT.iter().copied())
}

/// Returns the text of a value that [`Attributes::field`](oteld_columnar::model::Attributes::field) has found.
fn field_text(value: Cow<'_, AnyValue>) -> Cow<'_, str> {
    match value {
        Cow::Borrowed(value) => value_text(value),
        Cow::Owned(value) => Cow::Owned(value_text(&value).into_owned()),
    }
}

/// Visits the log records that pass `query`.
pub(super) fn scan_logs(
    context: &LeafContext<'_>,
    query: &LogQuery,
    time_unix_nano: Range<u64>,
    visit: Visitor<'_>,
) -> Result<(), QueryError> {
    let paths = Vec::from_iter(read_paths().chain(EVENT_NAME.iter().copied()));
    scan_lines(context, query, time_unix_nano, "group errors", &mut |batch, _| {
        let columns = batch.attributes_at(&paths)?;
        let bodies = batch.bodies()?;
        let event_names = batch.field(Field::EventName)?;
        let streams = batch.streams()?;
        let span_ids = batch.span_ids()?;
        for (row, (time, trace_id)) in batch.times()?.iter().zip(batch.trace_ids()?).enumerate() {
            cancellation_point();
            let attribute = |key: &str| {
                let (_, values) = columns.iter().find(|(path, _)| *path == key)?;
                Some(scalar_text(values.get(row)))
            };
            let body = scalar_text(bodies.get(row));
            visit(&Occurrence {
                source: ErrorSource::Log,
                service: service_name(&streams.streams[streams.indices[row] as usize].resource),
                attributes: ErrorAttributes::read(attribute),
                attribute: &attribute,
                has_exception: exception_keys().filter_map(attribute).any(|value| !is_blank(&value)),
                text: if is_blank(&body) { "" } else { &body },
                span_text: first_value(SPAN_TEXT, attribute),
                name: first_present([
                    &scalar_text(event_names.get(row)),
                    &first_value(EVENT_NAME, attribute),
                ]),
                time_unix_nano: *time,
                trace_id,
                span_id: span_ids[row],
            })?;
        }
        Ok(())
    })
}

/// Visits the failed spans that overlap a time range, of one service or of all.
pub(super) fn scan_spans(
    context: &LeafContext<'_>,
    time_unix_nano: &Range<u64>,
    service: Option<&str>,
    visit: Visitor<'_>,
) -> Result<(), QueryError> {
    let scope = context.scope(time_unix_nano);
    let are_own = service.map(|service| move |names: Vector| names.map(|name| scalar_text(name) == service));
    let of_service = are_own.map(|are_own| {
        Predicate::streams("service", move |streams| are_own(streams.field(stream_fields::SERVICE)))
    });
    let predicate = Predicate::all(of_service.into_iter().chain([failure::predicate()]));
    let is_read = |key: &str| key == FAILURE_FLAG || read_paths().any(|path| leads_to(key, path));
    let projection = Projection { attributes: Some(&is_read), ..Projection::ALL };
    let request = ScanRequest { projection, ..ScanRequest::new(Signal::Traces, &scope, &predicate) };
    vectorized::scan(context, &request, &mut |mut batch| {
        if let Some(are_own) = are_own {
            let is_own = are_own(batch.stream_field(stream_fields::SERVICE)?);
            if !is_own.contains(&true) {
                return Ok(Flow::Continue);
            }
            batch.retain(&is_own);
        }
        let statuses = failure::statuses(&batch)?;
        batch.retain(&Vec::from_iter(statuses.into_iter().map(|status| status == Span::STATUS_ERROR)));
        for SpanRow { stream, span } in &batch.spans(&projection)? {
            cancellation_point();
            let event = span.events.iter().rfind(|event| &*event.name == EXCEPTION_EVENT);
            let attribute = |key: &str| {
                let of_event = event.and_then(|event| event.attributes.field(key));
                of_event.or_else(|| span.attributes.field(key)).map(field_text)
            };
            let attributes = ErrorAttributes::read(attribute);
            visit(&Occurrence {
                source: ErrorSource::Span,
                service: service_name(&stream.resource),
                has_exception: event.is_some() || !attributes.stack_trace.is_empty(),
                attributes,
                attribute: &attribute,
                text: &span.status_message,
                span_text: first_value(SPAN_TEXT, attribute),
                name: &span.name,
                time_unix_nano: span.start_time_unix_nano,
                trace_id: span.trace_id,
                span_id: span.span_id,
            })?;
        }
        Ok(Flow::Continue)
    })
}

pub(super) fn first_present<const N: usize>(texts: [&str; N]) -> &str {
    texts.into_iter().find(|text| !text.is_empty()).unwrap_or_default()
}

pub(super) fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

pub(super) fn first_line(text: &str) -> &str {
    text.trim().lines().next().unwrap_or_default()
}

/// The exception that a log record or a span reports. Absent texts are empty.
#[derive(Clone, Copy, Default)]
pub(super) struct Report<'a> {
    /// The type in the attributes, or else in the stack trace.
    pub error_type: &'a str,
    /// The message in the attributes.
    pub message: &'a str,
    /// The message in the stack trace, if the attributes have none.
    pub thrown_message: &'a str,
    pub root_cause: Option<Exception<'a>>,
}

impl<'a> Report<'a> {
    /// Returns the first line of the exception's message.
    pub(super) fn headline(&self) -> &'a str {
        first_present([first_line(self.message), self.thrown_message])
    }
}

/// The parts of an error that determine its group.
pub(super) struct Identity<'a> {
    pub exception_type: &'a str,
    message: &'a str,
    /// Whether `message` is only the name of the span or event.
    is_name: bool,
    exception_message: &'a str,
    root_cause: Option<Exception<'a>>,
}

impl Occurrence<'_> {
    /// Returns whether any text contains `needle`, which is in lower case.
    pub(super) fn contains(&self, needle: &str) -> bool {
        let ErrorAttributes { error_type, message, stack_trace, status_code } = &self.attributes;
        let has_needle = |text: &str| text.to_lowercase().contains(needle);
        let name = if self.message(message).is_empty() { self.name } else { "" };
        [self.text, &self.span_text, error_type, status_code, stack_trace, name].into_iter().any(has_needle)
            || ERROR_MESSAGE.iter().filter_map(|key| (self.attribute)(key)).any(|text| has_needle(&text))
    }

    /// Returns the message of the error, given that of its exception.
    fn message<'a>(&'a self, of_exception: &'a str) -> &'a str {
        first_present(match self.source {
            ErrorSource::Log => [self.text, of_exception, &self.span_text],
            ErrorSource::Span => [of_exception, self.text, &self.span_text],
        })
    }

    pub(super) fn report(&self) -> Report<'_> {
        let ErrorAttributes { error_type, message, stack_trace, .. } = &self.attributes;
        // Plain log lines have their stack trace in the body.
        let StackTrace { thrown, root_cause } =
            StackTrace::parse(first_present([stack_trace, self.message(message)]));
        let thrown = thrown.unwrap_or_default();
        Report {
            error_type: first_present([error_type, thrown.name]),
            message,
            thrown_message: if message.is_empty() { thrown.message } else { "" },
            root_cause,
        }
    }

    /// Combines the error with its exception. For a span, `report` can be that of a log record.
    pub(super) fn identity<'a>(&'a self, report: Report<'a>) -> Identity<'a> {
        let own_message = self.message(first_present([report.message, &self.attributes.message]));
        let is_name = own_message.is_empty();
        let message = if is_name { self.name } else { own_message };
        // Proxies report nothing but the status code, so only it tells their errors apart.
        let status_code = if is_name { &*self.attributes.status_code } else { "" };
        let headline = report.headline();
        Identity {
            exception_type: first_present([report.error_type, &self.attributes.error_type, status_code]),
            message,
            is_name,
            exception_message: if first_line(message).contains(headline) { "" } else { headline },
            root_cause: report.root_cause,
        }
    }
}

impl Identity<'_> {
    /// Sets `signature`, and returns the length of the pattern at its start. `masked` is a reusable buffer.
    pub(super) fn sign(&self, signature: &mut String, masked: &mut String) -> usize {
        let line = first_line(self.message);
        // A name has no variables unless it has digits.
        if self.is_name && !line.contains(|character: char| character.is_ascii_digit()) {
            truncated(line).clone_into(signature);
        } else {
            mask(line, signature);
        }
        let pattern_length = signature.len();
        if !self.exception_message.is_empty() {
            mask(self.exception_message, masked);
            signature.extend([": ", masked]);
        }
        if let Some(Exception { name, message }) = self.root_cause {
            mask(message, masked);
            *signature += &format!("; caused by {}", Exception { name: truncated(name), message: masked });
        }
        pattern_length
    }

    pub(super) fn text(&self) -> ErrorText {
        let root_cause = self.root_cause.unwrap_or_default().to_string();
        let [message, exception_message, root_cause] =
            [self.message, self.exception_message, &root_cause].map(|text| truncated(text).to_owned());
        ErrorText { message, exception_message, root_cause }
    }
}
