//! Drives a TraceQL metrics query on the front: issues its storage node requests one at a time, and builds the result.

use std::ops::Range;
use std::vec;

use oteld_columnar::model::Signal;
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::timeline::{RangeQuery, Timeline, whole_ms};
use oteld_query_foundation::{Limits, QueryError};

use super::ast::{Aggregation, Field, MetricsFunction, MetricsQuery, SampleHint, SeriesExpr, SeriesStage};
use super::compare::{CompareReply, CompareRequest};
use super::confidence::{Bounds, Estimator};
use super::metrics::{Intervals, MetricsReply, MetricsRequest};
use super::series::{NAME_LABEL, Series, check_totals};
use super::series_builder::{OperandSeries, SeriesBuilder};
use super::series_operators::{combine, filter, limit_exemplars};
use super::shard_sample::{NextSample, ShardSample};
use super::slices::Slices;

/// Upper bound on the exemplars of a result, regardless of the request.
const EXEMPLARS_MAX: usize = 1000;

const NANOS_PER_MS: u64 = 1_000_000;

/// A running metrics query. The caller sends each [`request`](Self::request) to all shards and passes the replies
/// back, until no request remains.
#[derive(Debug)]
pub struct MetricsExecution {
    query: MetricsQuery,
    intervals: Intervals,
    exemplars_max: usize,
    /// Set if the caller sends the requests only to these shards.
    sample: Option<ShardSample>,
    state: State,
    inspected_traces: u64,
    /// The most spans that one metrics function or pass has read.
    inspected_spans: u64,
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
    /// Set if the series are an estimate from these shards. They then have bounds.
    pub sample: Option<ShardSample>,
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
    /// One for each operand of the expression that is an aggregation, from left to right, with that aggregation's index.
    builders: Vec<(usize, SeriesBuilder)>,
    /// The index of the aggregation that is being requested, and its progress.
    current: usize,
    slices: Slices,
    inspected_spans: u64,
    has_spans: bool,
}

impl MetricsExecution {
    /// `exemplars_max` applies unless the query has the hint `exemplars`.
    pub fn new(query: MetricsQuery, intervals: Intervals, exemplars_max: usize) -> Self {
        let hint = if let MetricsQuery::Series { exemplars_max, .. } = query { exemplars_max } else { None };
        Self::start(query, intervals, hint.unwrap_or(exemplars_max).min(EXEMPLARS_MAX), None)
    }

    fn start(
        query: MetricsQuery,
        intervals: Intervals,
        exemplars_max: usize,
        sample: Option<ShardSample>,
    ) -> Self {
        let state = match query.clone() {
            MetricsQuery::Series { aggregations, expression, .. } => {
                let builder = |(index, stage): (usize, _)| {
                    (
                        index,
                        SeriesBuilder::new(aggregations[index].clone(), stage, intervals, estimator(sample)),
                    )
                };
                State::Series(SeriesState {
                    builders: operands(&expression, None).into_iter().map(builder).collect(),
                    aggregations,
                    expression,
                    current: 0,
                    slices: Slices::new(intervals),
                    inspected_spans: 0,
                    has_spans: false,
                })
            }
            MetricsQuery::Compare(comparison, _) => State::Compare {
                request: Some(Box::new(CompareRequest::first(comparison, intervals, sample.is_some()))),
                counts: CompareReply::default(),
            },
        };
        MetricsExecution {
            query,
            intervals,
            exemplars_max,
            sample,
            state,
            inspected_traces: 0,
            inspected_spans: 0,
        }
    }

    /// Returns the times at which the spans of all intervals start.
    pub fn time_unix_nano(&self) -> Range<u64> {
        self.intervals.time_unix_nano()
    }

    /// Returns the query's hint, or `Exact` if a sample cannot answer it. A sample lacks most extremes, would rank and compare
    /// series by their errors, and would run a semi-join on too few traces.
    pub fn sample_hint(&self) -> SampleHint {
        match &self.query {
            MetricsQuery::Series { aggregations, expression, sample, .. } => {
                let needs_all = |aggregation: &Aggregation| {
                    matches!(aggregation.function, MetricsFunction::Min | MetricsFunction::Max)
                        || !aggregation.of.clone().subqueries().is_empty()
                };
                if has_stages(expression) || aggregations.iter().any(needs_all) {
                    SampleHint::Exact
                } else {
                    *sample
                }
            }
            MetricsQuery::Compare(comparison, sample) => {
                let spansets = [comparison.of.clone(), comparison.selection.clone()];
                let has_semi_join = spansets.into_iter().any(|mut spanset| !spanset.subqueries().is_empty());
                if has_semi_join { SampleHint::Exact } else { *sample }
            }
        }
    }

    /// Returns the shards from which to estimate the query first; `None` if it must be exact. `common_divisor` must divide the
    /// shard count of every layout in its time range.
    pub fn first_sample(&self, common_divisor: u32) -> Option<ShardSample> {
        ShardSample::first(self.sample_hint(), common_divisor)
    }

    /// Returns a new execution, whose requests the caller must send only to the shards of `sample`.
    ///
    /// # Panics
    /// Later, if the query has no [`Self::first_sample`].
    #[must_use]
    pub fn on_sample(&self, sample: ShardSample) -> Self {
        Self::start(self.query.clone(), self.intervals, self.exemplars_max, Some(sample))
    }

    /// Returns whether the replies to an execution [on a sample](Self::on_sample) suffice, or else what to run instead.
    pub fn next_sample(&self) -> NextSample {
        let Some(sample) = self.sample.filter(|_| self.sample_hint() == SampleHint::Adaptive) else {
            return NextSample::Sufficient;
        };
        let adequacy = match &self.state {
            State::Series(state) => {
                state.builders.iter().map(|(_, builder)| builder.adequacy()).fold(f64::INFINITY, f64::min)
            }
            State::Compare { counts, .. } => counts.adequacy(),
        };
        sample.next(self.inspected_spans, adequacy)
    }

    /// Describes the query to the result cache. Returns `None` if its intervals are not whole milliseconds, or depend on
    /// other spans than their own: in `compare()`, with whole traces or a semi-join, and in `bottomk` of counts.
    pub fn range_query(&self) -> Option<RangeQuery> {
        let State::Series(state) = &self.state else { return None };
        let is_local = |aggregation: &Aggregation| {
            aggregation.of.clone().subqueries().is_empty()
                && !aggregation.by.iter().chain(&aggregation.field).any(Field::is_trace_level)
                && !aggregation.of.needs_whole_traces()
        };
        if !state.builders.iter().all(|(_, builder)| builder.accepts_slices())
            || !state.aggregations.iter().all(is_local)
        {
            return None;
        }
        let Intervals { step_nanos, count, .. } = self.intervals;
        let steps = Timeline {
            start_ms: whole_ms(self.intervals.end_unix_nano(0))?,
            end_ms: whole_ms(self.intervals.end_unix_nano(count - 1))?,
            step_ms: whole_ms(step_nanos)?,
        };
        let text = format!("{:?} {:?} {}", state.aggregations, state.expression, self.exemplars_max > 0);
        let time = self.intervals.time_unix_nano();
        let time_unix_nano = time.start + 1..time.end;
        Some(RangeQuery { signal: Signal::Traces, text, steps, time_unix_nano, horizon_unix_nano: None })
    }

    /// Returns a new execution for the intervals that end at `steps`.
    ///
    /// # Panics
    /// If the query has no [`Self::range_query`].
    #[must_use]
    pub fn restricted_to(&self, steps: Timeline) -> Self {
        assert!(matches!(self.state, State::Series(_)), "a comparison has no steps");
        let step_nanos = self.intervals.step_nanos;
        let start_unix_nano = steps.start_ms as u64 * NANOS_PER_MS - step_nanos;
        let intervals = Intervals { start_unix_nano, step_nanos, count: steps.steps() as u32 };
        Self::start(self.query.clone(), intervals, self.exemplars_max, None)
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
            State::Series(state) => {
                let with_exemplars = self.exemplars_max > 0;
                let request =
                    MetricsRequest { with_exemplars, is_sample: self.sample.is_some(), ..state.request()? };
                Some(MetricsRound::Series(Box::new(request)))
            }
            // The first pass shows that the sample is too small, so a second would be wasted.
            State::Compare { .. }
                if self.inspected_spans > 0 && self.next_sample() != NextSample::Sufficient =>
            {
                None
            }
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
            state.inspected_spans += replies.iter().map(|reply| reply.inspected_spans).sum::<u64>();
            state.has_spans |= replies.iter().any(MetricsReply::has_spans);
            for (_, builder) in state.builders.iter_mut().filter(|(index, _)| *index == state.current) {
                builder.add(replies, state.slices.current(), limits, budget)?;
            }
        } else if !state.request().is_some_and(|request| request.is_divisible) {
            return Err(QueryError::wrong_reply());
        }
        state.slices.advance(memory_use);
        if state.slices.is_done() {
            self.inspected_spans = self.inspected_spans.max(std::mem::take(&mut state.inspected_spans));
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
        self.inspected_spans =
            self.inspected_spans.max(received.iter().map(|reply| reply.inspected_spans).sum());
        *request = request.take().and_then(|pass| pass.next(received, self.intervals, counts)).map(Box::new);
    }

    /// Returns the result, which stays charged until `budget` is dropped. Fails if the series,
    /// sample or memory limit is exceeded.
    ///
    /// # Panics
    /// If a request remains.
    pub fn finish(self, limits: &Limits, budget: &ScanBudget) -> Result<MetricsResult, QueryError> {
        assert!(self.request().is_none(), "no request remains");
        let MetricsExecution { intervals, exemplars_max, sample, state, inspected_traces, .. } = self;
        let (has_spans, series) = match state {
            State::Series(SeriesState { expression, builders, has_spans, .. }) => {
                let mut evaluator = Evaluator {
                    builders: builders.into_iter(),
                    intervals,
                    is_estimate: sample.is_some(),
                    limits,
                    budget,
                };
                let mut all = evaluator.evaluate(&expression)?;
                all.retain(|one| !one.samples.is_empty());
                check_totals(all.len(), all.iter().map(|one| one.samples.len()).sum(), limits)?;
                limit_exemplars(&mut all, exemplars_max);
                (has_spans, all)
            }
            State::Compare { counts, .. } => {
                (counts.has_spans(), counts.into_series(intervals, estimator(sample), limits, budget)?)
            }
        };
        Ok(MetricsResult { series, has_spans, inspected_traces, sample })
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
            ..MetricsRequest::new(aggregation, intervals)
        })
    }
}

fn estimator(sample: Option<ShardSample>) -> Option<Estimator> {
    sample.map(|sample| Estimator { share: sample.share() })
}

fn has_stages(expression: &SeriesExpr) -> bool {
    match expression {
        SeriesExpr::Aggregation(_) | SeriesExpr::Scalar(_) => false,
        SeriesExpr::Arithmetic { left, right, .. } => has_stages(left) || has_stages(right),
        SeriesExpr::Pipeline { .. } => true,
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
    is_estimate: bool,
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
                let mut constant =
                    Series::new(vec![(NAME_LABEL.to_owned(), value.to_string().into())], samples.collect());
                if self.is_estimate {
                    constant.bounds =
                        constant.samples.keys().map(|time| (*time, Bounds::exact(*value))).collect();
                }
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
