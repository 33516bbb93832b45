//! Joins exception records to their failed spans, so that each exception counts once
//! (`docs/design/query-semantics.md`).
//!
//! The logs and the spans of a trace are in different shards, so this takes three rounds:
//! 1. An [`ExceptionsRequest`] summarizes the exception records that have a span id.
//! 2. A [`SpanErrorsRequest`] brings them to the failed spans, groups these, and returns the exceptions that they stand for.
//! 3. A [`LogErrorsRequest`] groups the error logs that report none of these exceptions.

use std::collections::BTreeSet;
use std::ops::Range;

use itertools::Itertools;
use oteld_columnar::model::conventions::exception_keys;
use oteld_env::cancellation_point;
use oteld_logql as logql;
use oteld_logql::ast::{LogQuery, Query};
use oteld_logql::leaf::scan_lines;
use oteld_logql::view::{SERVICE_NAME, label_name};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::subquery::{NewestTraces, span_key};
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::occurrence::{Occurrence, Report, scan_logs, scan_spans, truncated};
use super::{Collector, ErrorGroups, ErrorsRequest, error_logs};
use crate::stack_trace::Exception;
use crate::trace::with_margin;

/// Maximum size of the summaries in a reply, in bytes. They are sent to every storage node.
pub(super) const SUMMARY_BYTES_MAX: usize = 8 << 20;

/// Returns the LogQL query for all exception records. Further stages can follow it.
pub fn exception_records() -> String {
    let filter = exception_keys().map(|key| format!(r#"{}!="""#, label_name(key))).join(" or ");
    format!(r#"{{{SERVICE_NAME}=~".+"}} | {filter}"#)
}

/// Identifies an exception of a span. Its reports in events and in log records have the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExceptionId {
    /// The [`span_key`].
    span: [u8; 16],
    /// A hash of the type and of the first line of the message.
    hash: u64,
}

impl ExceptionId {
    fn of(error: &Occurrence<'_>, report: Report<'_>) -> Self {
        // Python's SDK qualifies the type with its module in events, but not in log records.
        let name = report.error_type.rsplit('.').next().unwrap_or_default();
        let hash = xxh3_64_with_seed(report.headline().as_bytes(), xxh3_64(name.as_bytes()));
        ExceptionId { span: span_key(error.trace_id, error.span_id), hash }
    }
}

/// An exception record without its body and stack trace. Summaries sort by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Summary {
    time_unix_nano: u64,
    id: ExceptionId,
    /// Whether the record contains the text of the request.
    has_text: bool,
    error_type: Box<str>,
    message: Box<str>,
    thrown_message: Box<str>,
    /// The type and the message.
    root_cause: Option<(Box<str>, Box<str>)>,
}

impl Summary {
    fn new(record: &Occurrence<'_>, has_text: bool) -> Self {
        let report = record.report();
        let owned = |text: &str| Box::<str>::from(truncated(text));
        Summary {
            time_unix_nano: record.time_unix_nano,
            id: ExceptionId::of(record, report),
            has_text,
            error_type: owned(report.error_type),
            message: owned(report.message),
            thrown_message: owned(report.thrown_message),
            root_cause: report.root_cause.map(|cause| (owned(cause.name), owned(cause.message))),
        }
    }

    fn report(&self) -> Report<'_> {
        Report {
            error_type: &self.error_type,
            message: &self.message,
            thrown_message: &self.thrown_message,
            root_cause: self.root_cause.as_ref().map(|(name, message)| Exception { name, message }),
        }
    }

    fn bytes(&self) -> usize {
        let cause_bytes = self.root_cause.as_ref().map_or(0, |(name, message)| name.len() + message.len());
        size_of::<Self>()
            + self.error_type.len()
            + self.message.len()
            + self.thrown_message.len()
            + cause_bytes
    }
}

/// A request for the exception records that can belong to the spans of an [`ErrorsRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExceptionsRequest(pub ErrorsRequest);

/// The newest exception records of some shards. They do not depend on the order in which records are added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Exceptions {
    summaries: BTreeSet<Summary>,
    summary_bytes: usize,
    /// If the records exceed the size limit, those up to this time are omitted.
    pub cutoff_unix_nano: Option<u64>,
}

impl Exceptions {
    pub fn is_empty(&self) -> bool {
        self.summaries.is_empty()
    }

    /// Includes the spare capacity of the set.
    pub fn memory_bytes(&self) -> usize {
        self.summary_bytes + self.summaries.len() * 3 * size_of::<Summary>() / 2
    }

    fn omits(&self, time_unix_nano: u64) -> bool {
        self.cutoff_unix_nano.is_some_and(|cutoff| time_unix_nano <= cutoff)
    }

    fn add(&mut self, summary: Summary) {
        let bytes = summary.bytes();
        if self.summaries.insert(summary) {
            self.summary_bytes += bytes;
            self.evict();
        }
    }

    fn evict(&mut self) {
        while let Some(oldest) = self.summaries.first()
            && (self.summary_bytes > SUMMARY_BYTES_MAX || self.omits(oldest.time_unix_nano))
        {
            self.cutoff_unix_nano = self.cutoff_unix_nano.max(Some(oldest.time_unix_nano));
            self.summary_bytes = self.summary_bytes.saturating_sub(oldest.bytes());
            self.summaries.pop_first();
        }
    }
}

impl Merge for Exceptions {
    fn merge(&mut self, other: Self) {
        self.cutoff_unix_nano = self.cutoff_unix_nano.max(other.cutoff_unix_nano);
        self.evict();
        for summary in other.summaries {
            cancellation_point();
            self.add(summary);
        }
    }
}

pub fn exceptions(
    context: &LeafContext<'_>,
    ExceptionsRequest(request): &ExceptionsRequest,
) -> Result<Exceptions, QueryError> {
    let Query::Logs(query) = logql::parse(&exception_records(), usize::MAX)? else {
        unreachable!("the text is a log query")
    };
    let needle = request.text.as_deref().map(str::to_lowercase);
    let mut found = Exceptions::default();
    let mut memory = context.budget.reservation();
    scan_logs(context, &query, with_margin(&request.time_unix_nano), &mut |record| {
        if !record.has_exception || record.span_id == [0; 8] || found.omits(record.time_unix_nano) {
            return Ok(());
        }
        found.add(Summary::new(record, needle.as_ref().is_none_or(|needle| record.contains(needle))));
        memory.resize(found.memory_bytes())
    })?;
    memory.keep();
    Ok(found)
}

/// A request for the groups of failed spans. A span without an exception of its own takes that of its newest record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SpanErrorsRequest {
    pub errors: ErrorsRequest,
    pub exceptions: Exceptions,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SpanErrors {
    pub groups: ErrorGroups,
    /// The logged exceptions that a failed span stands for, whether or not the request selects the span.
    pub joined: BTreeSet<ExceptionId>,
}

impl Merge for SpanErrors {
    fn merge(&mut self, other: Self) {
        self.groups.merge(other.groups);
        self.joined.extend(other.joined);
    }
}

pub fn span_errors(
    context: &LeafContext<'_>,
    SpanErrorsRequest { errors, exceptions }: &SpanErrorsRequest,
) -> Result<SpanErrors, QueryError> {
    let mut memory = context.budget.reservation();
    memory.add(2 * exceptions.summaries.len() * size_of::<&Summary>())?;
    // The sort is stable, so the records of a span remain in order of time.
    let mut by_span = Vec::from_iter(&exceptions.summaries);
    by_span.sort_by_key(|record| record.id.span);

    let mut collector = Collector::new(errors, context.budget);
    let mut joined = BTreeSet::new();
    // A span that starts in the margin also stands for its records. Otherwise, adjacent ranges would both count the exception.
    // An earlier one does not, or the recent failure of a long job would be in no recent range.
    let time = with_margin(&errors.time_unix_nano);
    scan_spans(context, &time, None, &mut |span| {
        if !time.contains(&span.time_unix_nano) {
            return Ok(());
        }
        let key = span_key(span.trace_id, span.span_id);
        let records = &by_span[by_span.partition_point(|record| record.id.span < key)..];
        let records = &records[..records.partition_point(|record| record.id.span == key)];
        let Some(newest) = records.last() else { return collector.add_if_selected(span) };
        let report = if span.has_exception { span.report() } else { newest.report() };
        let id = if span.has_exception { ExceptionId::of(span, report) } else { newest.id };
        if joined.insert(id) {
            context.budget.reserve(3 * size_of::<ExceptionId>())?;
        }
        let has_text =
            || collector.has_text(span) || records.iter().any(|record| record.id == id && record.has_text);
        if collector.is_in_scope(span) && has_text() {
            collector.add(span, report)?;
        }
        Ok(())
    })?;
    Ok(SpanErrors { groups: collector.finish(), joined })
}

/// A request for the groups of the error logs that report none of the `joined` exceptions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogErrorsRequest {
    pub errors: ErrorsRequest,
    pub joined: BTreeSet<ExceptionId>,
}

pub fn log_errors(
    context: &LeafContext<'_>,
    LogErrorsRequest { errors, joined }: &LogErrorsRequest,
) -> Result<ErrorGroups, QueryError> {
    let mut collector = Collector::new(errors, context.budget);
    let query = error_logs(errors.service.as_deref());
    scan_logs(context, &query, errors.time_unix_nano.clone(), &mut |record| {
        if !collector.is_in_scope(record) || !collector.has_text(record) {
            return Ok(());
        }
        let report = record.report();
        let is_joined = record.has_exception && joined.contains(&ExceptionId::of(record, report));
        if is_joined { Ok(()) } else { collector.add(record, report) }
    })?;
    Ok(collector.finish())
}

/// Adds the [`span_key`] of each record that passes `query`, for a search of the spans in a time range.
pub fn collect_spans(
    context: &LeafContext<'_>,
    query: &LogQuery,
    time_unix_nano: &Range<u64>,
    spans: &mut NewestTraces,
) -> Result<(), QueryError> {
    let mut memory = context.budget.reservation();
    scan_lines(context, query, with_margin(time_unix_nano), "collect span ids", &mut |batch, _| {
        for (trace_id, span_id, time) in
            itertools::izip!(batch.trace_ids()?, batch.span_ids()?, batch.times()?)
        {
            if span_id != [0; 8] {
                spans.add(span_key(trace_id, span_id), *time);
            }
        }
        Ok(memory.resize(spans.memory_bytes())?)
    })
}
