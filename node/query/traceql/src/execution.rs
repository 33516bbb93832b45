//! Drives a TraceQL metrics query on the front: issues its storage node requests one at a time, and builds the result.

use std::vec;

use oteld_columnar::model::Signal;
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::timeline::{RangeQuery, Timeline};
use oteld_query_foundation::{Limits, QueryError};

use super::ast::{Aggregation, Field, MetricsQuery, SeriesExpr, SeriesStage};
use super::compare::{CompareReply, CompareRequest};
use super::filter::Filter;
use super::metrics::{Intervals, MetricsReply, MetricsRequest};
use super::series::{NAME_LABEL, Series, check_totals};
use super::series_builder::{OperandSeries, SeriesBuilder};
use super::series_operators::{combine, filter, limit_exemplars};
use super::slices::Slices;

/// Upper bound on the exemplars of a result, regardless of the request.
const EXEMPLARS_MAX: usize = 1000;

const NANOS_PER_MS: u64 = 1_000_000;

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

    /// Describes the query to the result cache. Returns `None` if its intervals are not whole milliseconds, or depend on
    /// other spans than their own: in `compare()`, with whole traces or a semi-join, and in `bottomk` of counts. Blocking,
    /// because it compiles regular expressions.
    pub fn range_query(&self) -> Option<RangeQuery> {
        let State::Series(state) = &self.state else { return None };
        let is_local = |aggregation: &Aggregation| {
            aggregation.of.clone().subqueries().is_empty()
                && !aggregation.by.iter().chain(&aggregation.field).any(Field::is_trace_level)
                && Filter::new(&aggregation.of).is_ok_and(|filter| !filter.needs_whole())
        };
        if !state.builders.iter().all(|(_, builder)| builder.accepts_slices())
            || !state.aggregations.iter().all(is_local)
        {
            return None;
        }
        let whole_ms =
            |nanos: u64| nanos.is_multiple_of(NANOS_PER_MS).then_some((nanos / NANOS_PER_MS) as i64);
        let Intervals { step_nanos, count, .. } = self.intervals;
        let steps = Timeline {
            start_ms: whole_ms(self.intervals.end_unix_nano(0))?,
            end_ms: whole_ms(self.intervals.end_unix_nano(count - 1))?,
            step_ms: whole_ms(step_nanos)?,
        };
        let text = format!("{:?} {:?} {}", state.aggregations, state.expression, state.exemplars_max > 0);
        let time = self.intervals.time_unix_nano();
        Some(RangeQuery { signal: Signal::Traces, text, steps, time_unix_nano: time.start + 1..time.end })
    }

    /// Returns a new execution for the intervals that end at `steps`.
    ///
    /// # Panics
    /// If the query has no [`Self::range_query`].
    #[must_use]
    pub fn restricted_to(&self, steps: Timeline) -> Self {
        let State::Series(SeriesState { aggregations, expression, exemplars_max, .. }) = &self.state else {
            panic!("a comparison has no steps")
        };
        let step_nanos = self.intervals.step_nanos;
        let start_unix_nano = steps.start_ms as u64 * NANOS_PER_MS - step_nanos;
        let intervals = Intervals { start_unix_nano, step_nanos, count: steps.steps() as u32 };
        let query = MetricsQuery::Series {
            aggregations: aggregations.clone(),
            expression: expression.clone(),
            exemplars_max: None,
        };
        MetricsExecution::new(query, intervals, *exemplars_max)
    }

    /// Returns the series that the replies have yielded, for [`Self::receive_operands`] of another execution.
    pub fn into_operands(self) -> Vec<OperandSeries> {
        let State::Series(state) = self.state else { return Vec::new() };
        let builders = state.builders.into_iter().enumerate();
        builders.flat_map(|(operand, (_, builder))| builder.into_operand_series(operand)).collect()
    }

    /// Takes the series for all intervals, instead of any replies. The caller has charged them.
    ///
    /// # Errors
    /// Fails if the series or sample limit is exceeded.
    ///
    /// # Panics
    /// If the series are of another query.
    pub fn receive_operands(&mut self, all: Vec<OperandSeries>, limits: &Limits) -> Result<(), QueryError> {
        let State::Series(state) = &mut self.state else { panic!("a comparison has no operands") };
        state.has_spans = !all.is_empty();
        state.current = state.aggregations.len();
        all.into_iter()
            .try_for_each(|series| state.builders[series.operand].1.add_operand_series(series, limits))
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
