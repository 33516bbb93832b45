//! Groups error logs and failed spans by service, exception type, masked messages and root cause. Groups are not
//! clustered further, so their ids are stable.

mod occurrence;
pub mod join;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use oteld_columnar::scan::{MemoryReservation, ScanBudget, ScanError};
use oteld_logql::ast::{LabelFilter, LogQuery, MatchOp, Matcher, Stage};
use oteld_logql::level_matcher;
use oteld_logql::view::SERVICE_NAME;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::occurrence::{Occurrence, Report, scan_logs, scan_spans, truncated};
use super::mask::with_sorted_fields;
use super::timeline::{STEP_BYTES, Sample, Timeline, step_start};

/// Maximum number of groups in one reply. Errors of further groups are only counted in total.
const GROUPS_MAX: usize = 10_000;
/// Maximum number of example traces per group.
const EXAMPLES_MAX: usize = 5;

/// The signal that reported an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorSource {
    /// A log record whose detected level means an error.
    Log,
    /// A [failed](crate::failure) span.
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
    /// The masked first line of the message. If its logfmt fields occur in several orders, it has the least of them.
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
    /// The errors by step, if the request selects only logs.
    #[serde(default, skip_serializing_if = "Timeline::is_empty")]
    pub(crate) timeline: Timeline,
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
    /// Returns the number of errors, or a lower one if they all belong to a few traces, such as those of a retry loop.
    pub(crate) fn independent_errors(&self) -> u64 {
        let has_all_traces = (1..EXAMPLES_MAX).contains(&self.examples.len());
        if has_all_traces { self.examples.len().max(self.timeline.steps().len()) as u64 } else { self.count }
    }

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

    fn add_field_order(&mut self, pattern: &str, signature: &str) {
        if *signature < *self.signature {
            pattern.clone_into(&mut self.pattern);
            signature.clone_into(&mut self.signature);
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
            known.add_field_order(&group.pattern, &group.signature);
            known.add(group.count, (group.first_unix_nano, group.last_unix_nano), || group.latest);
            group.examples.into_iter().for_each(|example| known.add_example(example));
            known.timeline.add_all(&group.timeline);
        }
    }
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

impl<'a> Collector<'a> {
    fn new(request: &'a ErrorsRequest, budget: &'a ScanBudget) -> Self {
        Collector {
            request,
            budget,
            needle: request.text.as_deref().map(str::to_lowercase),
            signature: String::new(),
            masked: String::new(),
            text_bytes: 0,
            texts: budget.reservation(),
            reply: ErrorGroups::default(),
        }
    }

    /// Returns whether an error has the requested time and service.
    fn is_in_scope(&self, error: &Occurrence<'_>) -> bool {
        self.request.time_unix_nano.contains(&error.time_unix_nano)
            && self.request.service.as_ref().is_none_or(|only| only == error.service)
    }

    fn has_text(&self, error: &Occurrence<'_>) -> bool {
        self.needle.as_ref().is_none_or(|needle| error.contains(needle))
    }

    fn add_if_selected(&mut self, error: &Occurrence<'_>) -> Result<(), ScanError> {
        if self.is_in_scope(error) && self.has_text(error) {
            self.add(error, error.report())?;
        }
        Ok(())
    }

    fn add(&mut self, error: &Occurrence<'_>, report: Report<'_>) -> Result<(), ScanError> {
        let Occurrence { source, time_unix_nano: time, trace_id, .. } = *error;
        let identity = error.identity(report);
        let pattern_length = identity.sign(&mut self.signature, &mut self.masked);
        let (pattern, details) = self.signature.split_at(pattern_length);
        let key = [truncated(error.service), truncated(identity.exception_type), &self.signature];
        let sorted = with_sorted_fields(pattern).map(|fields| fields + details);
        let hashed = [key[0], key[1], sorted.as_deref().unwrap_or(&self.signature)];
        let id = hashed.iter().fold(source as u64, |hash, field| xxh3_64_with_seed(field.as_bytes(), hash));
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
                    pattern: pattern.to_owned(),
                    signature,
                    latest: ErrorText::default(),
                    count: 0,
                    first_unix_nano: time,
                    last_unix_nano: time,
                    examples: Vec::new(),
                    timeline: Timeline::default(),
                })
            }
        };
        group.add_field_order(pattern, &self.signature);
        let text_bytes = group.latest.len();
        group.add(1, (time, time), || identity.text());
        if trace_id != [0; 16] {
            group.add_example((time, trace_id));
        }
        if self.request.source == Some(ErrorSource::Log)
            && group.timeline.add(step_start(&self.request.time_unix_nano, time), Sample::event(true))
        {
            self.budget.reserve(STEP_BYTES)?;
        }
        self.text_bytes = self.text_bytes + group.latest.len() - text_bytes;
        if self.text_bytes > self.texts.bytes() {
            self.texts.resize(self.text_bytes)?;
        }
        Ok(())
    }

    fn finish(self) -> ErrorGroups {
        self.texts.keep();
        self.reply
    }
}

/// Returns the query for the log records that count as errors, of one service or of all.
pub(super) fn error_logs(service: Option<&str>) -> LogQuery {
    let matcher = |service: &str| Matcher {
        name: SERVICE_NAME.to_owned(),
        op: MatchOp::Equal,
        value: service.to_owned(),
    };
    // The label of a stream without a service is not empty.
    let selector = Vec::from_iter(service.filter(|service| !service.is_empty()).map(matcher));
    let stages = vec![Stage::Filter(LabelFilter::Matches(level_matcher("error")))];
    LogQuery { selector, stages }
}

/// Groups the errors without the [`join`] of exception records to their spans.
pub fn leaf(context: &LeafContext<'_>, request: &ErrorsRequest) -> Result<ErrorGroups, QueryError> {
    let mut collector = Collector::new(request, context.budget);
    let time = &request.time_unix_nano;
    let service = request.service.as_deref();
    if request.source != Some(ErrorSource::Span) {
        scan_logs(context, &error_logs(service), time.clone(), &mut |error| {
            collector.add_if_selected(error)
        })?;
    }
    if request.source != Some(ErrorSource::Log) {
        scan_spans(context, time, service, &mut |error| collector.add_if_selected(error))?;
    }
    Ok(collector.finish())
}
