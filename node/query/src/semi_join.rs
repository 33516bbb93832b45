//! Semi-joins between logs and traces (`docs/design/query-semantics.md`). Before the front sends a request, it runs
//! each of its subqueries as a [`TraceIdsRequest`], and attaches the result.

use std::collections::BTreeSet;
use std::ops::Range;

use oteld_analysis::errors::join;
use oteld_columnar::model::Signal;
use oteld_logql as logql;
use oteld_logql::ast::{LogQuery, Query};
use oteld_query_foundation::subquery::NewestTraces;
use oteld_query_foundation::{LeafContext, Limits, QueryError, QueryErrorKind};
use oteld_traceql as traceql;
use oteld_traceql::ast::Spanset;
use serde::{Deserialize, Serialize};

pub use oteld_query_foundation::subquery::{Subquery, TRACES_MAX};

/// Maximum number of subqueries in a request, including nested ones. Each needs a scan.
const SUBQUERIES_MAX: usize = 4;
/// The separate limit for `exceptions()`, which reads few records. A search needs up to one for each term.
const EXCEPTION_SUBQUERIES_MAX: usize = 32;

/// A request for the traces with the newest rows that a query selects.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TraceIdsRequest {
    pub(crate) query: ParsedQuery,
    pub(crate) time_unix_nano: Range<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ParsedQuery {
    Logs(LogQuery),
    Spans(Spanset),
    /// Yields the keys of the records' spans instead of their traces.
    Exceptions(LogQuery),
}

/// Trace ids, each with the time of its newest selected row in Unix nanoseconds. It has one more than [`TRACES_MAX`]
/// if there are more.
pub type TraceIdsReply = Vec<([u8; 16], u64)>;

impl TraceIdsRequest {
    /// Parses a LogQL log query if `signal` is logs, and otherwise a TraceQL search.
    pub fn new(
        signal: Signal,
        text: &str,
        time_unix_nano: Range<u64>,
        limits: &Limits,
    ) -> Result<Self, QueryError> {
        let length_max = limits.query_length_max;
        let (function, query) = if signal == Signal::Logs {
            ("logs", parse_log_query(text, length_max).map(ParsedQuery::Logs))
        } else {
            ("traces", traceql::parse(text, length_max).map(ParsedQuery::Spans))
        };
        let within = |error: QueryError| QueryError::new(error.kind, format!("in {function}(): {error}"));
        Ok(TraceIdsRequest { query: query.map_err(within)?, time_unix_nano })
    }

    /// Parses a subquery that reads `signal`.
    pub fn of_subquery(
        signal: Signal,
        subquery: &Subquery,
        time_unix_nano: Range<u64>,
        limits: &Limits,
    ) -> Result<Self, QueryError> {
        if !subquery.selects_exceptions {
            return Self::new(signal, &subquery.text, time_unix_nano, limits);
        }
        let text = format!("{} | {}", join::exception_records(), subquery.text);
        let query = parse_log_query(&text, limits.query_length_max)
            .map_err(|error| QueryError::new(error.kind, format!("in exceptions(): {error}")))?;
        Ok(TraceIdsRequest { query: ParsedQuery::Exceptions(query), time_unix_nano })
    }
}

fn parse_log_query(text: &str, length_max: usize) -> Result<LogQuery, QueryError> {
    match logql::parse(text, length_max)? {
        Query::Logs(query) => logql::validate_log_query(&query).map(|()| query),
        Query::Metric(_) => Err(QueryError::bad("expected a log query, not a metric query")),
    }
}

impl ParsedQuery {
    /// Returns the subqueries, and the signal that they read.
    pub(crate) fn subqueries(&mut self) -> (Vec<&mut Subquery>, Signal) {
        match self {
            ParsedQuery::Logs(query) | ParsedQuery::Exceptions(query) => (query.subqueries(), Signal::Traces),
            ParsedQuery::Spans(query) => (query.subqueries(), Signal::Logs),
        }
    }
}

/// Parses the subqueries of one request, each with the signal that it reads, and the subqueries within them.
pub(crate) fn check(mut pending: Vec<(Signal, Subquery)>, limits: &Limits) -> Result<(), QueryError> {
    let mut of_traces = 0;
    let mut of_exceptions = 0;
    while let Some((signal, subquery)) = pending.pop() {
        let (count, count_max, noun) = if subquery.selects_exceptions {
            (&mut of_exceptions, EXCEPTION_SUBQUERIES_MAX, "calls of exceptions()")
        } else {
            (&mut of_traces, SUBQUERIES_MAX, "semi-joins")
        };
        *count += 1;
        if *count > count_max {
            let message = format!("the query has more than {count_max} {noun}");
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        }
        let mut query = TraceIdsRequest::of_subquery(signal, &subquery, 0..0, limits)?.query;
        let (nested, signal) = query.subqueries();
        pending.extend(nested.into_iter().map(|subquery| (signal, subquery.clone())));
    }
    Ok(())
}

pub(crate) fn leaf(
    context: &LeafContext<'_>,
    request: &TraceIdsRequest,
) -> Result<TraceIdsReply, QueryError> {
    let mut traces = NewestTraces::new(TRACES_MAX + 1);
    let time = &request.time_unix_nano;
    match &request.query {
        ParsedQuery::Logs(query) => logql::leaf::collect_traces(context, query, time, &mut traces)?,
        ParsedQuery::Spans(query) => traceql::collect_traces(context, query, time, &mut traces)?,
        ParsedQuery::Exceptions(query) => join::collect_spans(context, query, time, &mut traces)?,
    }
    let reply = traces.take();
    context.budget.reserve(reply.capacity() * size_of::<([u8; 16], u64)>())?;
    Ok(reply)
}

/// Returns the [`TRACES_MAX`] newest traces of all replies, and whether there are more.
pub fn merge(replies: Vec<TraceIdsReply>) -> (BTreeSet<[u8; 16]>, bool) {
    let mut traces = NewestTraces::new(TRACES_MAX + 1);
    replies.into_iter().flatten().for_each(|(id, time)| traces.add(id, time));
    let traces = traces.take();
    (traces.iter().take(TRACES_MAX).map(|(id, _)| *id).collect(), traces.len() > TRACES_MAX)
}
