//! Finds the semi-joins in a leaf request.

use std::ops::Range;

use oteld_columnar::model::Signal;
use oteld_logql as logql;
use oteld_query_foundation::{Limits, QueryError};
use oteld_traceql::ast::Spanset;
use oteld_traceql::{self as traceql, NamesOf};

use super::LeafRequest;
use crate::semi_join::{self, Subquery, TraceIdsRequest};

/// A subquery, with the signal and the time range that it reads.
type PendingSubquery<'a> = (&'a mut Subquery, Signal, Range<u64>);

impl LeafRequest {
    /// Returns the subqueries that must run before this request.
    pub fn subqueries(&mut self) -> Vec<PendingSubquery<'_>> {
        match self {
            Self::LogEntries(request) => in_logql(request.query.subqueries(), &request.time_unix_nano),
            Self::Patterns(request) => in_logql(request.query.subqueries(), &request.time_unix_nano),
            Self::LogSamples(logql::SamplesRequest { ranges, steps, .. }) => (ranges.iter_mut())
                .flat_map(|range| {
                    let time = steps.covered(range.range_nanos, range.offset_nanos);
                    in_logql(range.subqueries(), &time)
                })
                .collect(),
            Self::Search(request) => in_traceql([&mut request.query], &request.time_unix_nano),
            Self::SpanMetrics(request) => {
                in_traceql([&mut request.query], &request.intervals.time_unix_nano())
            }
            Self::Compare(request) => {
                let time = request.intervals.time_unix_nano();
                in_traceql([&mut request.comparison.of, &mut request.comparison.selection], &time)
            }
            Self::Names(traceql::NamesRequest {
                of: NamesOf::Attributes { query: Some(query), .. } | NamesOf::Values { query, .. },
                time_unix_nano,
            }) => in_traceql([query], time_unix_nano),
            Self::TraceIds(TraceIdsRequest { query, time_unix_nano }) => {
                let (subqueries, signal) = query.subqueries();
                subqueries.into_iter().map(|subquery| (subquery, signal, time_unix_nano.clone())).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Fails if a subquery at any depth is invalid, or if there are too many.
    pub fn check_subqueries(&mut self, limits: &Limits) -> Result<(), QueryError> {
        let pending = self.subqueries().into_iter().map(|(subquery, signal, _)| (signal, subquery.clone()));
        semi_join::check(pending.collect(), limits)
    }
}

fn in_logql<'a>(subqueries: Vec<&'a mut Subquery>, time: &Range<u64>) -> Vec<PendingSubquery<'a>> {
    subqueries.into_iter().map(|subquery| (subquery, Signal::Traces, time.clone())).collect()
}

fn in_traceql<'a, const N: usize>(
    queries: [&'a mut Spanset; N],
    time: &Range<u64>,
) -> Vec<PendingSubquery<'a>> {
    let subqueries = queries.into_iter().flat_map(Spanset::subqueries);
    subqueries.map(|subquery| (subquery, Signal::Logs, time.clone())).collect()
}
