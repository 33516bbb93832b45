//! Plans a LogQL query: turns its text and time range into a storage node request.

use oteld_columnar::model::Signal;
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::regexp::Budget;
use oteld_query_foundation::timeline::{RangeQuery, Timeline, whole_ms};
use oteld_query_foundation::{Limits, QueryError, QueryErrorKind};

use super::ast::{
    Grouping, LogQuery, MatchOp, Matcher, MetricExpr, Query, RangeAggregation, RangeOp, VectorOp,
};
use super::leaf::{EntriesReply, SamplesReply};
use super::parse;
use super::pipeline::{CompiledUnwrap, Pipeline};
use super::request::{Direction, EntriesRequest, Node, SamplesRequest, Steps};
use super::view::Labels;
use super::{QueryResult, evaluate};

const NANOS_PER_MS: u64 = 1_000_000;

/// Query parameters other than the query text. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub struct QueryParameters {
    pub kind: QueryTime,
    /// Maximum number of entries that a log query returns.
    pub limit: usize,
    pub direction: Direction,
}

#[derive(Clone, Copy, Debug)]
pub enum QueryTime {
    Instant { time_unix_nano: u64 },
    Range { start_unix_nano: u64, end_unix_nano: u64, step_nanos: u64 },
}

/// An executable query. Send the variant's request to all storage nodes, and pass their replies to its `finish`.
#[derive(Clone, Debug)]
pub enum Plan {
    Entries(EntriesRequest),
    Metric(MetricPlan),
}

/// A metric query: the request for its range aggregations, and the expression to evaluate on the replies.
#[derive(Clone, Debug)]
pub struct MetricPlan {
    pub(super) node: Node,
    pub(super) request: SamplesRequest,
    instant: bool,
}

impl Plan {
    /// Describes a metric query with the expression `text` to the result cache. Returns `None` for other queries, and if
    /// the steps are not whole milliseconds or the result depends on the current time.
    pub fn range_query(&self, text: &str) -> Option<RangeQuery> {
        let Plan::Metric(MetricPlan { request, instant: false, .. }) = self else { return None };
        let SamplesRequest { ranges, steps, .. } = request;
        // The result of a semi-join also depends on spans, and on the range of the query.
        if self.clone().bind_now(0) || ranges.iter().any(|range| !range.clone().subqueries().is_empty()) {
            return None;
        }
        let covered = ranges.iter().map(|range| steps.covered(range.range_nanos, range.offset_nanos));
        let time_unix_nano = covered.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))?;
        let steps = Timeline {
            start_ms: whole_ms(steps.start_unix_nano)?,
            end_ms: (steps.end_unix_nano / NANOS_PER_MS) as i64,
            step_ms: whole_ms(steps.step_nanos)?,
        };
        Some(RangeQuery {
            signal: Signal::Logs,
            text: text.to_owned(),
            steps,
            time_unix_nano,
            horizon_unix_nano: None,
        })
    }

    /// Returns the plan of a metric query for only some of its `steps`.
    #[must_use]
    pub fn restricted_to(&self, steps: Timeline) -> Plan {
        let mut plan = self.clone();
        if let Plan::Metric(MetricPlan { request, .. }) = &mut plan {
            request.steps.start_unix_nano = steps.start_ms as u64 * NANOS_PER_MS;
            request.steps.end_unix_nano = steps.end_ms as u64 * NANOS_PER_MS;
        }
        plan
    }
}

impl EntriesRequest {
    /// Merges the storage nodes' replies, in any order. The caller charges the replies; the result stays charged until
    /// `budget` is dropped.
    pub fn finish(&self, replies: Vec<EntriesReply>, budget: &ScanBudget) -> Result<QueryResult, QueryError> {
        evaluate::entries(self, replies, budget)
    }
}

impl MetricPlan {
    /// Returns the request for every storage node; `None` if the query reads no rows, such as `vector(1)`.
    pub fn request(&self) -> Option<SamplesRequest> {
        (!self.request.ranges.is_empty()).then(|| self.request.clone())
    }

    /// Same as [`EntriesRequest::finish`], and evaluates the expression.
    pub fn finish(
        &self,
        replies: Vec<SamplesReply>,
        limits: &Limits,
        budget: &ScanBudget,
    ) -> Result<QueryResult, QueryError> {
        evaluate::metric(&self.node, &self.request, self.instant, replies, limits, budget)
    }
}

/// Parses, validates and plans a query. Fails if it is invalid, unsupported or exceeds `limits`.
pub fn plan(text: &str, parameters: QueryParameters, limits: &Limits) -> Result<Plan, QueryError> {
    let _regexes = Budget::enter();
    match (parse::parse(text, limits.query_length_max)?, parameters.kind) {
        (Query::Logs(query), QueryTime::Range { start_unix_nano, end_unix_nano, .. }) => {
            validate_log_query(&query)?;
            check_range(start_unix_nano, end_unix_nano)?;
            Ok(Plan::Entries(EntriesRequest {
                query,
                time_unix_nano: start_unix_nano..end_unix_nano,
                limit: checked_limit(parameters.limit, limits)?,
                direction: parameters.direction,
            }))
        }
        (Query::Logs(query), QueryTime::Instant { .. }) => {
            // Report errors in the query itself first.
            validate_log_query(&query)?;
            Err(QueryError::bad(
                "log queries are not supported as an instant query type, please change your query to a range query \
                 type",
            ))
        }
        (Query::Metric(expression), time) => {
            let (steps, instant) = match time {
                QueryTime::Instant { time_unix_nano: time } => {
                    (Steps { start_unix_nano: time, end_unix_nano: time, step_nanos: 1 }, true)
                }
                QueryTime::Range { start_unix_nano, end_unix_nano, step_nanos } => {
                    (checked_steps(start_unix_nano, end_unix_nano, step_nanos, limits)?, false)
                }
            };
            let mut ranges = Vec::new();
            let node = lower(expression, &mut ranges);
            let is_intermediate = !matches!(node, Node::Range(_));
            ranges.iter().try_for_each(validate_range)?;
            let request = SamplesRequest { ranges, steps, is_intermediate };
            Ok(Plan::Metric(MetricPlan { node, request, instant }))
        }
    }
}

/// Finds the errors that the parser leaves to compilation, such as invalid patterns.
pub(super) fn validate(query: Query) -> Result<(), QueryError> {
    let _regexes = Budget::enter();
    match query {
        Query::Logs(query) => validate_log_query(&query),
        Query::Metric(expression) => {
            let mut ranges = Vec::new();
            lower(expression, &mut ranges);
            ranges.iter().try_for_each(validate_range)
        }
    }
}

pub fn validate_log_query(query: &LogQuery) -> Result<(), QueryError> {
    let _regexes = Budget::enter();
    let mut query = query.clone();
    query.subqueries().into_iter().for_each(|subquery| subquery.set_result([].into()));
    Pipeline::new(&query.stages).map(drop)
}

fn validate_range(range: &RangeAggregation) -> Result<(), QueryError> {
    let mut range = range.clone();
    range.subqueries().into_iter().for_each(|subquery| subquery.set_result([].into()));
    Pipeline::new(&range.query.stages)?;
    CompiledUnwrap::of_range(&range).map(drop)
}

fn check_range(start: u64, end: u64) -> Result<(), QueryError> {
    if end < start {
        return Err(QueryError::bad("end timestamp must not be before start time"));
    }
    Ok(())
}

fn checked_limit(limit: usize, limits: &Limits) -> Result<usize, QueryError> {
    if limit == 0 {
        return Err(QueryError::bad("limit must be a positive value"));
    }
    let max = limits.entries_max;
    if limit > max {
        let message =
            format!("max entries limit per query exceeded, limit > max_entries_limit ({limit} > {max})");
        return Err(QueryError::new(QueryErrorKind::Limit, message));
    }
    Ok(limit)
}

/// Validates the steps of a range query, which are its start plus multiples of the step.
fn checked_steps(start: u64, end: u64, step_nanos: u64, limits: &Limits) -> Result<Steps, QueryError> {
    if step_nanos == 0 {
        return Err(QueryError::bad(
            "zero or negative query resolution step widths are not accepted. Try a positive integer",
        ));
    }
    if end < start {
        return Err(QueryError::bad("end timestamp must not be before or equal to start time"));
    }
    let steps = Steps { start_unix_nano: start, end_unix_nano: end, step_nanos };
    if steps.count() > limits.steps_max.min(u32::MAX as usize - 1) as u64 {
        let message = format!(
            "exceeded maximum resolution of {} points per time series. Try increasing the value of the step \
             parameter",
            limits.steps_max
        );
        return Err(QueryError::new(QueryErrorKind::Limit, message));
    }
    Ok(steps)
}

/// Returns whether `op` combines the results of `range` in the same way as `range` combines rows: a sum of sums,
/// a minimum of minimums or a maximum of maximums. The storage nodes can then group the rows directly.
fn absorbs(range: &RangeAggregation, op: VectorOp) -> bool {
    range.grouping.is_none()
        && match range.op {
            RangeOp::Min => op == VectorOp::Min,
            RangeOp::Max => op == VectorOp::Max,
            inner => op == VectorOp::Sum && inner.is_additive(),
        }
}

/// Lowers an expression to a plan node, moving its range aggregations into `ranges`.
fn lower(expression: MetricExpr, ranges: &mut Vec<RangeAggregation>) -> Node {
    match expression {
        MetricExpr::Scalar(value) => Node::Scalar(value),
        MetricExpr::Vector(value) => Node::Vector(value),
        MetricExpr::Range(mut range) if range.op == RangeOp::Absent => {
            range.grouping = Some(Grouping::default());
            let labels = absent_labels(&range.query.selector);
            ranges.push(range);
            Node::Absent { range: ranges.len() - 1, labels }
        }
        MetricExpr::LabelReplace { rule, of } => {
            Node::LabelReplace { rule, of: Box::new(lower(*of, ranges)) }
        }
        MetricExpr::Range(range) => {
            ranges.push(range);
            Node::Range(ranges.len() - 1)
        }
        MetricExpr::Aggregate { op, parameter, grouping, of } => match (*of, grouping.unwrap_or_default()) {
            (MetricExpr::Range(range), mut grouping) if absorbs(&range, op) => {
                // In Loki, `sum` is the only outer aggregation that can group by the unwrapped label.
                if let Some(unwrap) = range.unwrap.as_ref().filter(|_| op != VectorOp::Sum) {
                    grouping.labels.retain(|label| *label != unwrap.label);
                }
                lower(MetricExpr::Range(RangeAggregation { grouping: Some(grouping), ..range }), ranges)
            }
            (of, grouping) => Node::Aggregate { op, parameter, grouping, of: Box::new(lower(of, ranges)) },
        },
        MetricExpr::Binary { op, returns_bool, matching, sides } => {
            let (left, right) = *sides;
            let sides = Box::new((lower(left, ranges), lower(right, ranges)));
            Node::Binary { op, returns_bool, matching, sides }
        }
    }
}

/// Returns the output labels of `absent_over_time`: the labels that occur once in the selector, with `=`.
fn absent_labels(selector: &[Matcher]) -> Labels {
    let times = |name: &str| selector.iter().filter(|matcher| matcher.name == name).count();
    let known = selector.iter().filter(|matcher| matcher.op == MatchOp::Equal && times(&matcher.name) == 1);
    known.map(|matcher| (matcher.name.clone(), matcher.value.clone())).collect()
}
