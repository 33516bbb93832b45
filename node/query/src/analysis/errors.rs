//! Groups error logs and failed spans by service, exception type and masked message. Groups are not clustered further,
//! so their ids are stable.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use oteld_store::model::{Signal, Span};
use oteld_store::scan::{
    ColumnBatch, Field, Flow, FormatError, Predicate, Projection, Scalar, ScanBudget, ScanError, ScanRequest,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::mask::mask;
use crate::leaf::Merge;
use crate::logql::ast::{LabelFilter, LogQuery, MatchOp, Matcher, Stage};
use crate::logql::leaf::scan_lines;
use crate::text::{scalar_text, value_text};
use crate::traceql::trace::service_name;
use crate::vectorized;
use crate::{LeafContext, QueryError};

/// Maximum number of groups in one reply. Errors of further groups are only counted in total.
const GROUPS_MAX: usize = 10_000;
/// Maximum number of example traces per group.
const EXAMPLES_MAX: usize = 5;
/// Messages, types and service names are truncated to this length in bytes.
const TEXT_BYTES_MAX: usize = 2048;

/// OpenTelemetry's semantic conventions for exceptions.
const EXCEPTION_EVENT: &str = "exception";

/// The attributes that describe an error, in the order in which [`Description::read`] takes them.
const ATTRIBUTES: [&str; 8] = [
    "exception.message",
    "error.message",
    "exception.type",
    "error.type",
    "rpc.response.status_code",
    "rpc.grpc.status_code",
    "http.response.status_code",
    "http.status_code",
];

/// The names of gRPC's status codes, by number.
const GRPC_CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The signal that reported an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorSource {
    /// A log record whose detected level is `error`, `critical` or `fatal`.
    Log,
    /// A span with the error status.
    Span,
}

/// A request for error groups. An absent filter selects everything.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ErrorsRequest {
    /// Selects by a record's time or a span's start.
    pub time_unix_nano: Range<u64>,
    pub source: Option<ErrorSource>,
    pub service: Option<String>,
    /// Text that any message, the type or the status code of an error contains, ignoring case.
    pub text: Option<String>,
}

/// Errors with the same source, service, exception type and masked message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ErrorGroup {
    pub source: ErrorSource,
    pub service: String,
    /// For an error without a type and a message, its RPC or HTTP status code. Empty if it is unknown.
    pub exception_type: String,
    pub pattern: String,
    /// The message of the latest error.
    pub message: String,
    pub count: u64,
    pub first_unix_nano: u64,
    pub last_unix_nano: u64,
    /// The latest distinct traces, each with the time of its error, newest first.
    pub examples: Vec<(u64, [u8; 16])>,
}

impl ErrorGroup {
    /// Adds `count` errors within `first..=last`, of which the latest has `message`.
    fn add(&mut self, count: u64, (first, last): (u64, u64), message: &str) {
        self.count += count;
        self.first_unix_nano = self.first_unix_nano.min(first);
        if (last, message) > (self.last_unix_nano, &self.message) {
            self.last_unix_nano = last;
            message.clone_into(&mut self.message);
        }
    }

    fn add_example(&mut self, example: (u64, [u8; 16])) {
        match self.examples.iter_mut().find(|(_, id)| *id == example.1) {
            Some(known) => *known = example.max(*known),
            None => self.examples.push(example),
        }
        self.examples.sort_unstable_by(|a, b| b.cmp(a));
        self.examples.truncate(EXAMPLES_MAX);
    }
}

/// The errors of some shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ErrorGroups {
    /// The groups by id, which is a hash of their source, service, exception type and pattern.
    pub groups: BTreeMap<u64, ErrorGroup>,
    /// The number of errors that exceeded the limit on groups.
    pub ungrouped: u64,
}

impl Merge for ErrorGroups {
    fn merge(&mut self, other: Self) {
        self.ungrouped += other.ungrouped;
        for (id, group) in other.groups {
            let Some(known) = self.groups.get_mut(&id) else {
                self.groups.insert(id, group);
                continue;
            };
            known.add(group.count, (group.first_unix_nano, group.last_unix_nano), &group.message);
            group.examples.into_iter().for_each(|example| known.add_example(example));
        }
    }
}

/// What the attributes say about an error. Absent values are empty.
struct Description<'a> {
    /// `exception.message` and `error.message`.
    messages: [&'a str; 2],
    error_type: &'a str,
    /// The RPC status code, or else the HTTP status code, unless it means success.
    status_code: &'a str,
}

impl<'a> Description<'a> {
    /// Takes the values of [`ATTRIBUTES`].
    fn read(values: &'a [Cow<'_, str>; ATTRIBUTES.len()]) -> Self {
        let [exception_message, error_message, exception_type, error_type, rpc, grpc, http, old_http] =
            values.each_ref().map(|value| &**value);
        // The older convention has gRPC's numbers, and the newer one its names.
        let grpc = grpc.parse().ok().and_then(|code: usize| GRPC_CODES.get(code).copied()).unwrap_or(grpc);
        let rpc = Some(first_present([rpc, grpc])).filter(|code| !code.eq_ignore_ascii_case("OK"));
        let http = Some(first_present([http, old_http])).filter(|code| code.starts_with(['4', '5']));
        Description {
            messages: [exception_message, error_message],
            error_type: first_present([exception_type, error_type]),
            status_code: first_present([rpc, http].map(Option::unwrap_or_default)),
        }
    }
}

fn first_present<const N: usize>(texts: [&str; N]) -> &str {
    texts.into_iter().find(|text| !text.is_empty()).unwrap_or_default()
}

/// One error log or failed span.
struct Occurrence<'a> {
    source: ErrorSource,
    service: &'a str,
    description: Description<'a>,
    /// The body of a log record, or the status message of a span.
    text: &'a str,
    /// Empty for a log record.
    span_name: &'a str,
    time_unix_nano: u64,
    trace_id: [u8; 16],
}

struct Collector<'a> {
    request: &'a ErrorsRequest,
    budget: &'a ScanBudget,
    /// The request's text in lower case.
    needle: Option<String>,
    pattern: String,
    reply: ErrorGroups,
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

impl Collector<'_> {
    fn add(&mut self, error: Occurrence<'_>) -> Result<(), ScanError> {
        let Occurrence { source, service, description, text, span_name, time_unix_nano: time, trace_id } =
            error;
        let Description { messages: [exception_message, error_message], error_type, status_code } =
            description;
        let own_message = first_present(match source {
            ErrorSource::Log => [text, exception_message, error_message],
            ErrorSource::Span => [exception_message, error_message, text],
        });
        // Proxies report nothing but the status code, so only it tells their errors apart.
        let (message, exception_type) = if own_message.is_empty() {
            (span_name, first_present([error_type, status_code]))
        } else {
            (own_message, error_type)
        };
        let is_found = |needle: &String| {
            let others =
                [text, exception_message, error_message].into_iter().filter(|other| *other != message);
            let mut texts = [message, error_type, status_code].into_iter().chain(others);
            texts.any(|text| text.to_lowercase().contains(needle))
        };
        if self.request.service.as_ref().is_some_and(|only| only != service)
            || !self.needle.as_ref().is_none_or(is_found)
        {
            return Ok(());
        }
        // A stack trace does not change the group.
        let first_line = message.trim().lines().next().unwrap_or_default();
        // A span name has no variables unless it has digits.
        if own_message.is_empty() && !first_line.contains(|character: char| character.is_ascii_digit()) {
            truncated(first_line).clone_into(&mut self.pattern);
        } else {
            mask(first_line, &mut self.pattern);
        }
        let [service, exception_type, message] = [service, exception_type, message].map(truncated);
        let key = [service, exception_type, &self.pattern];
        let id = key.iter().fold(source as u64, |hash, field| xxh3_64_with_seed(field.as_bytes(), hash));
        let is_full = self.reply.groups.len() >= GROUPS_MAX;
        let group = match self.reply.groups.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if is_full => {
                self.reply.ungrouped += 1;
                return Ok(());
            }
            Entry::Vacant(vacant) => {
                self.budget.reserve(4 * size_of::<ErrorGroup>() + key.map(str::len).iter().sum::<usize>())?;
                let [service, exception_type, pattern] = key.map(str::to_owned);
                let (message, examples) = Default::default();
                let first_unix_nano = time;
                let last_unix_nano = time;
                vacant.insert(ErrorGroup {
                    source,
                    service,
                    exception_type,
                    pattern,
                    message,
                    count: 0,
                    first_unix_nano,
                    last_unix_nano,
                    examples,
                })
            }
        };
        let capacity = group.message.capacity();
        group.add(1, (time, time), message);
        if trace_id != [0; 16] {
            group.add_example((time, trace_id));
        }
        match group.message.capacity().saturating_sub(capacity) {
            0 => Ok(()),
            growth => self.budget.reserve(growth),
        }
    }

    fn add_logs(&mut self, context: &LeafContext<'_>) -> Result<(), QueryError> {
        scan_lines(
            context,
            &error_logs(),
            self.request.time_unix_nano.clone(),
            "group errors",
            &mut |batch, _| {
                let bodies = batch.bodies()?;
                let attributes =
                    ATTRIBUTES.iter().map(|key| batch.attribute(key)).collect::<Result<Vec<_>, _>>()?;
                let streams = batch.streams()?;
                for (row, (time, trace_id)) in batch.times()?.iter().zip(batch.trace_ids()?).enumerate() {
                    let values = std::array::from_fn(|index| scalar_text(attributes[index].get(row)));
                    self.add(Occurrence {
                        source: ErrorSource::Log,
                        service: service_name(&streams.streams[streams.indices[row] as usize].resource),
                        description: Description::read(&values),
                        text: &scalar_text(bodies.get(row)),
                        span_name: "",
                        time_unix_nano: *time,
                        trace_id,
                    })?;
                }
                Ok(())
            },
        )
    }

    fn add_spans(&mut self, context: &LeafContext<'_>) -> Result<(), QueryError> {
        let time = &self.request.time_unix_nano;
        let scope = context.scope(time);
        let predicate = Predicate::Level(Span::STATUS_ERROR..=Span::STATUS_ERROR);
        let is_read = |key: &str| ATTRIBUTES.contains(&key);
        let projection = Projection { attributes: Some(&is_read), ..Projection::ALL };
        let request = ScanRequest { projection, ..ScanRequest::new(Signal::Traces, &scope, &predicate) };
        vectorized::scan(context, &request, &mut |mut batch| {
            batch.retain(&failed_spans(&batch)?);
            for row in
                batch.spans(&projection)?.iter().filter(|row| time.contains(&row.span.start_time_unix_nano))
            {
                let event = row.span.events.iter().rfind(|event| &*event.name == EXCEPTION_EVENT);
                let values = ATTRIBUTES.map(|key| {
                    let value = event
                        .and_then(|event| event.attributes.get(key))
                        .or_else(|| row.span.attributes.get(key));
                    value.map(value_text).unwrap_or_default()
                });
                self.add(Occurrence {
                    source: ErrorSource::Span,
                    service: service_name(&row.stream.resource),
                    description: Description::read(&values),
                    text: &row.span.status_message,
                    span_name: &row.span.name,
                    time_unix_nano: row.span.start_time_unix_nano,
                    trace_id: row.span.trace_id,
                })?;
            }
            Ok(Flow::Continue)
        })
    }
}

/// Returns the query for the log records that count as errors.
pub(super) fn error_logs() -> LogQuery {
    let name = "detected_level".to_owned();
    let value = "error|critical|fatal".to_owned();
    let stages = vec![Stage::Filter(LabelFilter::Matches(Matcher { name, op: MatchOp::Regex, value }))];
    LogQuery { selector: Vec::new(), stages }
}

/// Returns whether each span of a batch has the error status.
fn failed_spans(batch: &ColumnBatch<'_>) -> Result<Vec<bool>, FormatError> {
    Ok(batch.field(Field::StatusCode)?.map(|code| code == Some(Scalar::Int(Span::STATUS_ERROR.into()))))
}

pub(crate) fn leaf(context: &LeafContext<'_>, request: &ErrorsRequest) -> Result<ErrorGroups, QueryError> {
    let needle = request.text.as_deref().map(str::to_lowercase);
    let (pattern, reply) = Default::default();
    let mut collector = Collector { request, budget: context.budget, needle, pattern, reply };
    if request.source != Some(ErrorSource::Span) {
        collector.add_logs(context)?;
    }
    if request.source != Some(ErrorSource::Log) {
        collector.add_spans(context)?;
    }
    Ok(collector.reply)
}
