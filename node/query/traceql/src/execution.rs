//! Drives a TraceQL metrics query on the front: issues its storage node requests one at a time, and builds the result.

use std::vec;

use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::{Limits, QueryError};

use super::ast::{Aggregation, MetricsQuery, SeriesExpr, SeriesStage};
use super::compare::{CompareReply, CompareRequest};
use super::metrics::{Intervals, MetricsReply, MetricsRequest};
use super::series::{NAME_LABEL, Series, check_totals};
use super::series_builder::SeriesBuilder;
use super::series_operators::{combine, filter, limit_exemplars};
use super::slices::Slices;

/// Upper bound on the exemplars of a result, regardless of the request.
const EXEMPLARS_MAX: usize = 1000;

/// A running metrics query. The caller sends each [`request`](Self::request) to all shards and passes the replies
/// back, until no request remains.
#[derive(Debug)]
pub struct MetricsExecution {
    intervals: Intervals,
    state: State,
    inspected_traces: u64,
}

/// The next request of a metrics query.
#[derive(Debug)]
pub enum MetricsRound {
    /// Pass the replies to [`MetricsExecution::receive_series`].
    Series(Box<MetricsRequest>),
    /// Pass the replies to [`MetricsExecution::receive_counts`].
    Compare(Box<CompareRequest>),
}

/// The result of a metrics query.
#[derive(Debug)]
pub struct MetricsResult {
    /// Durations are in seconds.
    pub series: Vec<Series>,
    /// Whether any span was aggregated. If not, counts still have a series of zeros.
    pub has_spans: bool,
    /// The number of traces that were evaluated as a whole, summed over the requests.
    pub inspected_traces: u64,
}

#[derive(Debug)]
enum State {
    Series(SeriesState),
    Compare {
        request: Option<Box<CompareRequest>>,
        /// The tallies that need no further pass.
        counts: CompareReply,
    },
}

#[derive(Debug)]
struct SeriesState {
    aggregations: Vec<Aggregation>,
    expression: SeriesExpr,
    exemplars_max: usize,
    /// One for each operand of the expression that is an aggregation, from left to right, with that aggregation's index.
    builders: Vec<(usize, SeriesBuilder)>,
    /// The index of the aggregation that is being requested, and its progress.
    current: usize,
    slices: Slices,
    has_spans: bool,
}

impl MetricsExecution {
    /// `exemplars_max` applies unless the query has the hint `exemplars`.
    pub fn new(query: MetricsQuery, intervals: Intervals, exemplars_max: usize) -> Self {
        let state = match query {
            MetricsQuery::Series { aggregations, expression, exemplars_max: hint } => {
                let builder = |(index, stage): (usize, _)| {
                    (index, SeriesBuilder::new(aggregations[index].clone(), stage, intervals))
                };
                State::Series(SeriesState {
                    builders: operands(&expression, None).into_iter().map(builder).collect(),
                    aggregations,
                    expression,
                    exemplars_max: hint.unwrap_or(exemplars_max).min(EXEMPLARS_MAX),
                    current: 0,
                    slices: Slices::new(intervals),
                    has_spans: false,
                })
            }
            MetricsQuery::Compare(comparison) => State::Compare {
                request: Some(Box::new(CompareRequest::first(comparison, intervals))),
                counts: CompareReply::default(),
            },
        };
        MetricsExecution { intervals, state, inspected_traces: 0 }
    }

    /// Returns the next request; `None` if all replies have been received.
    pub fn request(&self) -> Option<MetricsRound> {
        match &self.state {
            State::Series(state) => state.request().map(Box::new).map(MetricsRound::Series),
            State::Compare { request, .. } => request.clone().map(MetricsRound::Compare),
        }
    }

    /// Adds the replies to a [`MetricsRound::Series`] to the result, which stays charged until `budget` is dropped.
    ///
    /// # Errors
    /// Fails if a reply is malformed, or if the series, sample or memory limit is exceeded.
    ///
    /// # Panics
    /// If the query made no such request.
    pub fn receive_series(
        &mut self,
        replies: &[MetricsReply],
        limits: &Limits,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        let State::Series(state) = &mut self.state else { panic!("no series were requested") };
        self.inspected_traces += replies.iter().map(|reply| reply.inspected_traces).sum::<u64>();
        let memory_use = replies.iter().map(|reply| reply.memory_use).max().unwrap_or_default();
        if !memory_use.is_excessive() {
            state.has_spans |= replies.iter().any(MetricsReply::has_spans);
            for (_, builder) in state.builders.iter_mut().filter(|(index, _)| *index == state.current) {
                builder.add(replies, state.slices.current(), limits, budget)?;
            }
        } else if !state.request().is_some_and(|request| request.is_divisible) {
            return Err(QueryError::wrong_reply());
        }
        state.slices.advance(memory_use);
        if state.slices.is_done() {
            state.current += 1;
            state.slices = Slices::new(self.intervals);
        }
        Ok(())
    }

    /// Takes the replies to a [`MetricsRound::Compare`], which must stay charged until the query ends.
    ///
    /// # Panics
    /// If the query made no such request.
    pub fn receive_counts(&mut self, received: Vec<CompareReply>) {
        let State::Compare { request, counts } = &mut self.state else { panic!("no counts were requested") };
        self.inspected_traces += received.iter().map(|reply| reply.inspected_traces).sum::<u64>();
        *request = request.take().and_then(|pass| pass.next(received, self.intervals, counts)).map(Box::new);
    }

    /// Returns the result, which stays charged until `budget` is dropped. Fails if the series,
    /// sample or memory limit is exceeded.
    ///
    /// # Panics
    /// If a request remains.
    pub fn finish(self, limits: &Limits, budget: &ScanBudget) -> Result<MetricsResult, QueryError> {
        assert!(self.request().is_none(), "no request remains");
        let MetricsExecution { intervals, state, inspected_traces } = self;
        let (has_spans, series) = match state {
            State::Series(SeriesState { expression, exemplars_max, builders, has_spans, .. }) => {
                let mut evaluator = Evaluator { builders: builders.into_iter(), intervals, limits, budget };
                let mut all = evaluator.evaluate(&expression)?;
                all.retain(|one| !one.samples.is_empty());
                check_totals(all.len(), all.iter().map(|one| one.samples.len()).sum(), limits)?;
                limit_exemplars(&mut all, exemplars_max);
                (has_spans, all)
            }
            State::Compare { counts, .. } => {
                (counts.has_spans(), counts.into_series(intervals, limits, budget)?)
            }
        };
        Ok(MetricsResult { series, has_spans, inspected_traces })
    }
}

impl SeriesState {
    fn request(&self) -> Option<MetricsRequest> {
        let mut aggregation = self.aggregations.get(self.current)?.clone();
        let builders = self.builders.iter().filter(|(index, _)| *index == self.current);
        let mut builders = builders.map(|(_, builder)| builder);
        let intervals = self.slices.current();
        Some(MetricsRequest {
            is_intermediate: builders.clone().any(SeriesBuilder::is_ranked),
            // A subquery has the time range of its request.
            is_divisible: intervals.count > 1
                && aggregation.of.subqueries().is_empty()
                && builders.all(SeriesBuilder::accepts_slices),
            with_exemplars: self.exemplars_max > 0,
            ..MetricsRequest::new(aggregation, intervals)
        })
    }
}

/// Lists the aggregations in `expression` from left to right, each with the stage that directly follows it, if any.
/// `stage` follows `expression` itself.
fn operands<'a>(
    expression: &'a SeriesExpr,
    stage: Option<&'a SeriesStage>,
) -> Vec<(usize, Option<&'a SeriesStage>)> {
    match expression {
        SeriesExpr::Aggregation(index) => vec![(*index, stage)],
        SeriesExpr::Scalar(_) => Vec::new(),
        SeriesExpr::Arithmetic { left, right, .. } => [operands(left, None), operands(right, None)].concat(),
        SeriesExpr::Pipeline { of, stages } => operands(of, stages.first()),
    }
}

struct Evaluator<'a> {
    /// The builders of the operands that have not been evaluated yet.
    builders: vec::IntoIter<(usize, SeriesBuilder)>,
    intervals: Intervals,
    limits: &'a Limits,
    budget: &'a ScanBudget,
}

impl Evaluator<'_> {
    fn evaluate(&mut self, expression: &SeriesExpr) -> Result<Vec<Series>, QueryError> {
        let Evaluator { intervals, limits, budget, .. } = *self;
        match expression {
            SeriesExpr::Aggregation(_) => {
                let (_, builder) = self.builders.next().expect("each operand has a builder");
                builder.finish(limits, budget)
            }
            SeriesExpr::Scalar(value) => {
                let samples = (0..intervals.count).map(|index| (intervals.end_unix_nano(index), *value));
                let constant =
                    Series::new(vec![(NAME_LABEL.to_owned(), value.to_string().into())], samples.collect());
                budget.reserve(constant.bytes())?;
                Ok(vec![constant])
            }
            SeriesExpr::Arithmetic { op, left, right } => {
                combine(*op, self.evaluate(left)?, self.evaluate(right)?, budget)
            }
            SeriesExpr::Pipeline { of, stages } => {
                let mut all = self.evaluate(of)?;
                stages.iter().try_for_each(|stage| filter(&mut all, stage, budget))?;
                Ok(all)
            }
        }
    }
}
