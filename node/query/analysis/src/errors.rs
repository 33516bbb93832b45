//! Groups error logs and failed spans by service, exception type, masked messages and root cause. Groups are not
//! clustered further, so their ids are stable.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use oteld_columnar::model::{Signal, Span, service_name};
use oteld_columnar::scan::{
    ColumnBatch, Field, Flow, FormatError, MemoryReservation, Predicate, Projection, Scalar, ScanBudget,
    ScanError, ScanRequest,
};
use oteld_logql::ast::{LabelFilter, LogQuery, MatchOp, Matcher, Stage};
use oteld_logql::leaf::scan_lines;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::text::{scalar_text, value_text};
use oteld_query_foundation::{LeafContext, QueryError, vectorized};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::mask::mask;
use super::stack_trace::{Exception, StackTrace};

/// Maximum number of groups in one reply. Errors of further groups are only counted in total.
const GROUPS_MAX: usize = 10_000;
/// Maximum number of example traces per group.
const EXAMPLES_MAX: usize = 5;
/// Messages, types and service names are truncated to this length in bytes.
const TEXT_BYTES_MAX: usize = 2048;

/// OpenTelemetry's semantic conventions for exceptions.
const EXCEPTION_EVENT: &str = "exception";

/// The attributes that describe an error, in the order in which [`Description::read`] takes them.
const ATTRIBUTES: [&str; 10] = [
    "exception.message",
    "error.message",
    "logfire.msg",
    "exception.stacktrace",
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
    /// Text that any message, the stack trace, the type or the status code of an error contains, ignoring case.
    pub text: Option<String>,
}

/// Errors with the same source, service, exception type and signature.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ErrorGroup {
    pub source: ErrorSource,
    pub service: String,
    /// For an error without a type and a message, its RPC or HTTP status code. Empty if it is unknown.
    pub exception_type: String,
    /// The masked first line of the message.
    pub pattern: String,
    /// The pattern, followed by the masked message of the exception and the masked root cause.
    pub signature: String,
    /// The texts of the latest error.
    pub latest: ErrorText,
    pub count: u64,
    pub first_unix_nano: u64,
    pub last_unix_nano: u64,
    /// The latest distinct traces, each with the time of its error, newest first.
    pub examples: Vec<(u64, [u8; 16])>,
}

/// The texts of one error, each truncated to 2 KiB. Absent ones are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ErrorText {
    pub message: String,
    /// The first line of the exception's message, unless that of `message` includes it.
    pub exception_message: String,
    /// The type and message of the innermost exception of a chain.
    pub root_cause: String,
}

impl ErrorText {
    fn len(&self) -> usize {
        self.message.len() + self.exception_message.len() + self.root_cause.len()
    }
}

impl ErrorGroup {
    /// Adds `count` errors within `first..=last`. `text` returns the texts of the latest.
    fn add(&mut self, count: u64, (first, last): (u64, u64), text: impl FnOnce() -> ErrorText) {
        self.count += count;
        self.first_unix_nano = self.first_unix_nano.min(first);
        if last >= self.last_unix_nano {
            let text = text();
            if last > self.last_unix_nano || text > self.latest {
                (self.last_unix_nano, self.latest) = (last, text);
            }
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
    /// The groups by id, which is a hash of their source, service, exception type and signature.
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
            known.add(group.count, (group.first_unix_nano, group.last_unix_nano), || group.latest);
            group.examples.into_iter().for_each(|example| known.add_example(example));
        }
    }
}

/// What the attributes say about an error. Absent values are empty.
struct Description<'a> {
    /// `exception.message`, `error.message`, and the text of a log record that logfire sent as a span.
    messages: [&'a str; 3],
    stack_trace: &'a str,
    error_type: &'a str,
    /// The RPC status code, or else the HTTP status code, unless it means success.
    status_code: &'a str,
}

impl<'a> Description<'a> {
    /// Takes the values of [`ATTRIBUTES`].
    fn read(values: &'a [Cow<'_, str>; ATTRIBUTES.len()]) -> Self {
        let [
            exception_message,
            error_message,
            logfire,
            stack_trace,
            exception_type,
            error_type,
            rpc,
            grpc,
            http,
            old_http,
        ] = values.each_ref().map(|value| &**value);
        // The older convention has gRPC's numbers, and the newer one its names.
        let grpc = grpc.parse().ok().and_then(|code: usize| GRPC_CODES.get(code).copied()).unwrap_or(grpc);
        let rpc = Some(first_present([rpc, grpc])).filter(|code| !code.eq_ignore_ascii_case("OK"));
        let http = Some(first_present([http, old_http])).filter(|code| code.starts_with(['4', '5']));
        Description {
            messages: [exception_message, error_message, logfire],
            stack_trace,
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
    /// The name of a span, or the event name of a log record.
    name: &'a str,
    time_unix_nano: u64,
    trace_id: [u8; 16],
}

struct Collector<'a> {
    request: &'a ErrorsRequest,
    budget: &'a ScanBudget,
    /// The request's text in lower case.
    needle: Option<String>,
    /// Reusable buffers.
    signature: String,
    masked: String,
    /// The size of the latest texts of all groups, and its reservation.
    text_bytes: usize,
    texts: MemoryReservation<'a>,
    reply: ErrorGroups,
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

fn first_line(text: &str) -> &str {
    text.trim().lines().next().unwrap_or_default()
}

/// The parts of an error that determine its group.
struct Identity<'a> {
    exception_type: &'a str,
    message: &'a str,
    /// Whether `message` is only the name of the span or event.
    is_name: bool,
    exception_message: &'a str,
    root_cause: Option<Exception<'a>>,
}

impl<'a> Occurrence<'a> {
    /// Returns whether any text contains `needle`, which is in lower case.
    fn contains(&self, needle: &str) -> bool {
        let Description { messages, stack_trace, error_type, status_code } = self.description;
        let has_message = !self.text.is_empty() || messages != [""; 3];
        let others =
            [self.text, error_type, status_code, stack_trace, if has_message { "" } else { self.name }];
        messages.into_iter().chain(others).any(|text| text.to_lowercase().contains(needle))
    }

    fn identity(&self) -> Identity<'a> {
        let Description {
            messages: [of_exception, of_error, of_logfire],
            stack_trace,
            error_type,
            status_code,
        } = self.description;
        let reported = first_present([of_exception, of_error]);
        let own_message = first_present(match self.source {
            ErrorSource::Log => [self.text, reported, of_logfire],
            ErrorSource::Span => [reported, self.text, of_logfire],
        });
        // Plain log lines have their stack trace in the body.
        let StackTrace { thrown, root_cause } = StackTrace::parse(first_present([stack_trace, own_message]));
        let thrown = thrown.unwrap_or_default();
        let is_name = own_message.is_empty();
        let message = if is_name { self.name } else { own_message };
        let exception_message = first_present([first_line(reported), thrown.message]);
        Identity {
            // Proxies report nothing but the status code, so only it tells their errors apart.
            exception_type: first_present([error_type, thrown.name, if is_name { status_code } else { "" }]),
            message,
            is_name,
            exception_message: if first_line(message).contains(exception_message) {
                ""
            } else {
                exception_message
            },
            root_cause,
        }
    }
}

impl Identity<'_> {
    /// Sets `signature`, and returns the length of the pattern at its start. `masked` is a reusable buffer.
    fn sign(&self, signature: &mut String, masked: &mut String) -> usize {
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

    fn text(&self) -> ErrorText {
        let root_cause = self.root_cause.unwrap_or_default().to_string();
        let [message, exception_message, root_cause] =
            [self.message, self.exception_message, &root_cause].map(|text| truncated(text).to_owned());
        ErrorText { message, exception_message, root_cause }
    }
}

impl Collector<'_> {
    fn add(&mut self, error: Occurrence<'_>) -> Result<(), ScanError> {
        if self.request.service.as_ref().is_some_and(|only| only != error.service)
            || self.needle.as_ref().is_some_and(|needle| !error.contains(needle))
        {
            return Ok(());
        }
        let Occurrence { source, time_unix_nano: time, trace_id, .. } = error;
        let identity = error.identity();
        let pattern_length = identity.sign(&mut self.signature, &mut self.masked);
        let key = [truncated(error.service), truncated(identity.exception_type), &self.signature];
        let id = key.iter().fold(source as u64, |hash, field| xxh3_64_with_seed(field.as_bytes(), hash));
        let is_full = self.reply.groups.len() >= GROUPS_MAX;
        let group = match self.reply.groups.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if is_full => {
                self.reply.ungrouped += 1;
                return Ok(());
            }
            Entry::Vacant(vacant) => {
                let text_bytes = pattern_length + key.map(str::len).iter().sum::<usize>();
                self.budget.reserve(4 * size_of::<ErrorGroup>() + text_bytes)?;
                let [service, exception_type, signature] = key.map(str::to_owned);
                vacant.insert(ErrorGroup {
                    source,
                    service,
                    exception_type,
                    pattern: signature[..pattern_length].to_owned(),
                    signature,
                    latest: ErrorText::default(),
                    count: 0,
                    first_unix_nano: time,
                    last_unix_nano: time,
                    examples: Vec::new(),
                })
            }
        };
        let text_bytes = group.latest.len();
        group.add(1, (time, time), || identity.text());
        if trace_id != [0; 16] {
            group.add_example((time, trace_id));
        }
        self.text_bytes = self.text_bytes + group.latest.len() - text_bytes;
        if self.text_bytes > self.texts.bytes() {
            self.texts.resize(self.text_bytes)?;
        }
        Ok(())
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
                let event_names = batch.field(Field::EventName)?;
                let streams = batch.streams()?;
                for (row, (time, trace_id)) in batch.times()?.iter().zip(batch.trace_ids()?).enumerate() {
                    let values = std::array::from_fn(|index| scalar_text(attributes[index].get(row)));
                    self.add(Occurrence {
                        source: ErrorSource::Log,
                        service: service_name(&streams.streams[streams.indices[row] as usize].resource),
                        description: Description::read(&values),
                        text: &scalar_text(bodies.get(row)),
                        name: &scalar_text(event_names.get(row)),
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
                    name: &row.span.name,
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

pub fn leaf(context: &LeafContext<'_>, request: &ErrorsRequest) -> Result<ErrorGroups, QueryError> {
    let needle = request.text.as_deref().map(str::to_lowercase);
    let budget = context.budget;
    let (signature, masked, text_bytes, reply) = Default::default();
    let texts = budget.reservation();
    let mut collector = Collector { request, budget, needle, signature, masked, text_bytes, texts, reply };
    if request.source != Some(ErrorSource::Span) {
        collector.add_logs(context)?;
    }
    if request.source != Some(ErrorSource::Log) {
        collector.add_spans(context)?;
    }
    collector.texts.keep();
    Ok(collector.reply)
}
