//! Semi-joins between logs and traces (ADR 63). Before the front sends a request, it runs each of its
//! subqueries as a [`TraceIdsRequest`], and attaches the result.

use std::collections::BTreeSet;
use std::ops::Range;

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
            let query = logql::parse(text, length_max).and_then(|query| match query {
                Query::Logs(query) => logql::validate_log_query(&query).map(|()| ParsedQuery::Logs(query)),
                Query::Metric(_) => Err(QueryError::bad("expected a log query, not a metric query")),
            });
            ("logs", query)
        } else {
            ("traces", traceql::parse(text, length_max).map(ParsedQuery::Spans))
        };
        let within = |error: QueryError| QueryError::new(error.kind, format!("in {function}(): {error}"));
        Ok(TraceIdsRequest { query: query.map_err(within)?, time_unix_nano })
    }
}

impl ParsedQuery {
    /// Returns the subqueries, and the signal that they read.
    pub(crate) fn subqueries(&mut self) -> (Vec<&mut Subquery>, Signal) {
        match self {
            ParsedQuery::Logs(query) => (query.subqueries(), Signal::Traces),
            ParsedQuery::Spans(query) => (query.subqueries(), Signal::Logs),
        }
    }
}

/// Parses the subqueries of one request, each with the signal that it reads, and the subqueries within them.
pub(crate) fn check(mut pending: Vec<(Signal, String)>, limits: &Limits) -> Result<(), QueryError> {
    for _ in 0..SUBQUERIES_MAX {
        let Some((signal, text)) = pending.pop() else { break };
        let mut query = TraceIdsRequest::new(signal, &text, 0..0, limits)?.query;
        let (nested, signal) = query.subqueries();
        pending.extend(nested.into_iter().map(|subquery| (signal, subquery.text.clone())));
    }
    if pending.is_empty() {
        return Ok(());
    }
    let message = format!("the query has more than {SUBQUERIES_MAX} semi-joins");
    Err(QueryError::new(QueryErrorKind::Limit, message))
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
