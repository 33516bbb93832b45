//! Detects content that is not understood: a message that has an unknown field in place of its content.
//!
//! Unknown fields beside known content are ignored, as the protocols require. Without known content, the unknown field
//! probably holds the data, and acknowledging the request would lose it silently.

use std::borrow::Cow;

use oteld_columnar::model::Signal;

use super::rejects::Reason;
use super::wire::{Reader, WireType};
use super::{DecodeError, Decoder};

/// The field in which transcoded JSON keeps the name of an object's first unknown member. Protobuf reserves this number.
pub(super) const JSON_NAME_FIELD: u32 = 19_000;

/// Longest name of an unknown field in an error, in characters.
const NAME_LENGTH_MAX: usize = 80;

/// A kind of message whose content is lost if it is in unknown fields.
pub(super) struct Container {
    /// Describes such a message without content, for errors.
    without_content: &'static str,
    content_fields: &'static [u32],
    other_fields: &'static [u32],
}

const fn container(
    without_content: &'static str,
    content_fields: &'static [u32],
    other_fields: &'static [u32],
) -> Container {
    Container { without_content, content_fields, other_fields }
}

pub(super) const fn otlp_request(signal: Signal) -> Container {
    let without_content = match signal {
        Signal::Metrics => "the request has no `resourceMetrics`",
        Signal::Logs => "the request has no `resourceLogs`",
        Signal::Traces => "the request has no `resourceSpans`",
    };
    container(without_content, &[1], &[])
}

pub(super) const RESOURCE_GROUP: Container =
    container("a resource has no `scopeMetrics`, `scopeLogs` or `scopeSpans`", &[2], &[1, 3]);
pub(super) const SCOPE_GROUP: Container =
    container("a scope has no `metrics`, `logRecords` or `spans`", &[2], &[1, 3]);
pub(super) const METRIC: Container =
    container("a metric has no data, such as `gauge` or `sum`", &[5, 7, 9, 10, 11], &[1, 2, 3, 12]);
pub(super) const METRIC_DATA: Container = container("a metric has no `dataPoints`", &[1], &[2, 3]);
pub(super) const LOG_RECORD: Container =
    container("a log record has no known field", &[1, 2, 3, 5, 6, 7, 8, 9, 10, 11, 12], &[]);
pub(super) const LOG_RECORD_BODY: Container =
    container("a log record has no `body`", &[5], &[1, 2, 3, 6, 7, 8, 9, 10, 11, 12]);
pub(super) const BODY: Container =
    container("a log body has no value, such as `stringValue`", &[1, 2, 3, 4, 5, 6, 7, 8], &[]);

pub(super) const PUSH_REQUEST: Container = container("the request has no `streams`", &[1], &[2]);
pub(super) const PUSH_STREAM: Container = container(
    r#"a stream has no entries, as in {"stream": {LABELS}, "values": [[TIME, LINE]]}"#,
    &[2],
    &[1, 3],
);
pub(super) const PUSH_ENTRY: Container = container("an entry has no time and no line", &[1, 2, 3], &[]);

pub(super) const WRITE_REQUEST_V1: Container =
    container("the request has no series of remote write 1.0, which its Content-Type selects", &[1, 3], &[2]);
pub(super) const TIME_SERIES_V1: Container = container("a series has no samples", &[2, 3, 4], &[1]);
pub(super) const WRITE_REQUEST_V2: Container = container("the request has no series", &[5], &[4]);
pub(super) const TIME_SERIES_V2: Container = container("a series has no samples", &[2, 3, 4], &[1, 5, 6]);

/// An unknown field of a message without content.
pub(super) enum UnknownField<'m> {
    Number(u32),
    Name(Cow<'m, str>),
}

impl Container {
    /// Returns the first unknown field of `message`, unless the message has content.
    pub(super) fn unknown_field<'m>(
        &self,
        mut message: Reader<'m>,
    ) -> Result<Option<UnknownField<'m>>, DecodeError> {
        let mut unknown = None;
        while let Some(key) = message.key()? {
            if self.content_fields.contains(&key.number) {
                return Ok(None);
            }
            if key.number == JSON_NAME_FIELD && key.wire == WireType::Length {
                unknown.get_or_insert(UnknownField::Name(String::from_utf8_lossy(message.bytes(key)?)));
                continue;
            }
            if !self.other_fields.contains(&key.number) {
                unknown.get_or_insert(UnknownField::Number(key.number));
            }
            message.skip(key)?;
        }
        Ok(unknown)
    }
}

impl Decoder<'_> {
    /// Rejects `message` as one item if it has an unknown field and no content. Returns whether it did.
    pub(super) fn reject_if_unknown(
        &mut self,
        container: &Container,
        message: Reader<'_>,
    ) -> Result<bool, DecodeError> {
        let Some(field) = container.unknown_field(message)? else { return Ok(false) };
        self.report_unknown(Reason::Unknown, container, &field)?;
        Ok(true)
    }

    /// Reports a message that has `field` and no content: as one rejected item if the reason is [`Reason::Unknown`], and
    /// otherwise as a warning.
    pub(super) fn report_unknown(
        &mut self,
        reason: Reason,
        container: &Container,
        field: &UnknownField<'_>,
    ) -> Result<(), DecodeError> {
        let mut description = String::new();
        if self.rejects.description(reason).is_none() {
            let field = match field {
                UnknownField::Number(number) => format!("number {number}"),
                // A mask might not match the truncated name.
                UnknownField::Name(name) => {
                    format!("{:?}", String::from_iter(self.masked(name)?.chars().take(NAME_LENGTH_MAX)))
                }
            };
            description = format!("{}, but has the unknown field {field}", container.without_content);
        }
        self.rejects.add_described(reason, u64::from(reason == Reason::Unknown), description);
        Ok(())
    }
}
