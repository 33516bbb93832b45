//! Drives a TraceQL metrics query on the front: issues its storage node requests one at a time, and builds the result.

use oteld_store::scan::ScanBudget;

use super::ast::{Aggregation, MetricsFunction, MetricsQuery, SeriesExpr};
use super::compare::{CompareReply, CompareRequest};
use super::metrics::{Intervals, MetricsReply, MetricsRequest};
use super::series::{NAME_LABEL, Series, SeriesBuilder};
use super::series_operators::{combine, filter, limit_exemplars};
use crate::{Limits, QueryError};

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
    Series {
        aggregations: Vec<Aggregation>,
        expression: SeriesExpr,
        exemplars_max: usize,
        /// The replies for each aggregation.
        replies: Vec<Vec<MetricsReply>>,
    },
    Compare {
        request: Option<Box<CompareRequest>>,
        /// The tallies that need no further pass.
        counts: CompareReply,
    },
}

impl MetricsExecution {
    /// `exemplars_max` applies unless the query has the hint `exemplars`.
    pub fn new(query: MetricsQuery, intervals: Intervals, exemplars_max: usize) -> Self {
        let state = match query {
            MetricsQuery::Series { aggregations, expression, exemplars_max: hint } => {
                let exemplars_max = hint.unwrap_or(exemplars_max).min(EXEMPLARS_MAX);
                State::Series { aggregations, expression, exemplars_max, replies: Vec::new() }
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
            State::Series { aggregations, expression, exemplars_max, replies } => {
                let Aggregation { of, function, field, by } = aggregations.get(replies.len())?.clone();
                Some(MetricsRound::Series(Box::new(MetricsRequest {
                    query: of,
                    of: field,
                    with_histogram: matches!(
                        function,
                        MetricsFunction::Quantiles(_) | MetricsFunction::Histogram
                    ),
                    by,
                    intervals: self.intervals,
                    with_exemplars: *exemplars_max > 0,
                    is_intermediate: is_ranked(expression, aggregations, replies.len()),
                })))
            }
            State::Compare { request, .. } => request.clone().map(MetricsRound::Compare),
        }
    }

    /// Takes the replies to a [`MetricsRound::Series`], which must stay charged until the query ends.
    ///
    /// # Panics
    /// If the query made no such request.
    pub fn receive_series(&mut self, received: Vec<MetricsReply>) {
        let State::Series { replies, .. } = &mut self.state else { panic!("no series were requested") };
        self.inspected_traces += received.iter().map(|reply| reply.inspected_traces).sum::<u64>();
        replies.push(received);
    }

    /// Same as [`Self::receive_series`], for a [`MetricsRound::Compare`].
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
        let intervals = self.intervals;
        let has_spans = match &self.state {
            State::Series { replies, .. } => replies.iter().flatten().any(MetricsReply::has_spans),
            State::Compare { counts, .. } => counts.has_spans(),
        };
        let series = match self.state {
            State::Series { aggregations, expression, exemplars_max, replies } => {
                let mut all =
                    Evaluator { aggregations, replies, intervals, limits, budget }.evaluate(&expression)?;
                all.retain(|one| !one.samples.is_empty());
                limit_exemplars(&mut all, exemplars_max);
                all
            }
            State::Compare { request, counts } => {
                assert!(request.is_none(), "no request remains");
                counts.into_series(intervals, limits, budget)?
            }
        };
        Ok(MetricsResult { series, has_spans, inspected_traces: self.inspected_traces })
    }
}

/// If `expression` starts by ranking the series of one aggregation, returns its index and the parameters of the ranking.
fn leading_ranking(expression: &SeriesExpr, aggregations: &[Aggregation]) -> Option<(usize, (usize, f64))> {
    let SeriesExpr::Pipeline { of, stages } = expression else { return None };
    let SeriesExpr::Aggregation(index) = **of else { return None };
    Some((index, aggregations[index].ranking_by(stages.first()?)?))
}

/// Returns whether the aggregation with the given index has a [`leading_ranking`] anywhere in `expression`.
fn is_ranked(expression: &SeriesExpr, aggregations: &[Aggregation], index: usize) -> bool {
    let is_in = |operand| is_ranked(operand, aggregations, index);
    match expression {
        SeriesExpr::Aggregation(_) | SeriesExpr::Scalar(_) => false,
        SeriesExpr::Arithmetic { left, right, .. } => is_in(left) || is_in(right),
        SeriesExpr::Pipeline { of, .. } => {
            leading_ranking(expression, aggregations).is_some_and(|(ranked, _)| ranked == index) || is_in(of)
        }
    }
}

struct Evaluator<'a> {
    aggregations: Vec<Aggregation>,
    replies: Vec<Vec<MetricsReply>>,
    intervals: Intervals,
    limits: &'a Limits,
    budget: &'a ScanBudget,
}

impl Evaluator<'_> {
    fn evaluate(&self, expression: &SeriesExpr) -> Result<Vec<Series>, QueryError> {
        let Evaluator { intervals, limits, budget, .. } = *self;
        let builder = |index: usize| SeriesBuilder {
            query: &self.aggregations[index],
            replies: &self.replies[index],
            intervals,
            limits,
            budget,
        };
        match expression {
            SeriesExpr::Aggregation(index) => builder(*index).all(),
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
                let (mut all, stages) = match leading_ranking(expression, &self.aggregations) {
                    Some((index, ranking)) => (builder(index).ranked(ranking)?, &stages[1..]),
                    None => (self.evaluate(of)?, &stages[..]),
                };
                stages.iter().try_for_each(|stage| filter(&mut all, stage, budget))?;
                Ok(all)
            }
        }
    }
}
