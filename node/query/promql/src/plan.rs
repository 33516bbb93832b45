//! PromQL planning on the front node: validates an expression and determines which samples it needs.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use oteld_columnar::model::Signal;
use oteld_query_foundation::timeline::{RangeQuery, Timeline};
use oteld_query_foundation::{Limits, QueryError};

use super::ast::{Kind, Node, Range, Shift};
use super::labels::{Labels, MatchOp, Matcher, Matchers};
use super::leaf::{event_times, nanos_after};
use super::model::evidence::ABSENCE_NANOS_MAX;
use super::model::with_margin;
use super::{SamplesRequest, Selector, Totals, Windows, planner, syntax};

/// Default lookback delta of instant selectors; the same as in Prometheus.
pub const LOOKBACK_MS: i64 = 5 * 60 * 1000;

/// The horizon of range queries advances in steps of this length.
const HORIZON_STEP_MS: i64 = 15_000;

/// Maximum absolute timestamp or duration, chosen so that adding a few of them cannot overflow.
const TIME_MS_MAX: i64 = i64::MAX / 16;

/// Returns a subquery's timeline: the multiples of `step_ms` that span the windows of all `outer` steps.
pub(crate) fn subquery_timeline(outer: &Timeline, shift: Shift, range_ms: i64, step_ms: i64) -> Timeline {
    let first = shift.apply(outer.start_ms) - range_ms;
    let start_ms = (first.div_euclid(step_ms) + 1) * step_ms;
    Timeline { start_ms, end_ms: shift.apply(outer.end_ms), step_ms }
}

/// A validated query: the request for the storage nodes and the expression to evaluate on their replies.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(crate) root: Root,
    pub(crate) selectors: Vec<Selector>,
    /// For each selector with a pushed-down aggregation, the aggregation's input and its timeline.
    pub(crate) aggregation_inputs: BTreeMap<usize, (Node, Timeline)>,
    pub(crate) timeline: Timeline,
    pub(crate) lookback_ms: i64,
    pub(crate) instant: bool,
    /// Whether the value of a step can depend on the start or the end of the query.
    pub(super) is_range_dependent: bool,
    /// The sum of the steps of all subqueries. Their alignment moves the times that a step reads by less than this.
    pub(super) subquery_steps_ms: i64,
}

#[derive(Clone, Debug)]
pub(crate) enum Root {
    Node(Node),
    /// An instant query for a range vector.
    Range(Range),
    /// The samples of the only selector, including stale markers.
    Samples(Windows),
}

impl Plan {
    /// Returns the first request for every storage node; `None` if the query needs no samples.
    pub fn leaf_request(&self) -> Option<SamplesRequest> {
        (!self.selectors.is_empty()).then(|| SamplesRequest(self.selectors.clone()))
    }

    /// Returns a plan that fetches raw samples for all selectors and evaluates everything on the front node.
    #[must_use]
    pub fn without_push_down(mut self) -> Plan {
        self.selectors.iter_mut().for_each(|selector| selector.aggregation = None);
        self
    }

    /// Returns whether a step can differ from an instant query because the expression names the start or the end of the range.
    pub fn is_range_dependent(&self) -> bool {
        self.is_range_dependent
    }

    /// Returns the matchers of each selector in the query.
    pub fn selectors(&self) -> Vec<Vec<Matcher>> {
        self.selectors.iter().map(Selector::all_matchers).collect()
    }

    /// Returns the last time whose points a dashboard's query should read at `now_ms`: its end, or the last multiple of 15 s if
    /// that is later. Both are in Unix milliseconds.
    ///
    /// Points after the end matter only as the context of earlier ones. If each of them counted as soon as it
    /// arrived, no refresh could reuse the last steps of the previous one.
    pub fn horizon_ms(&self, now_ms: i64) -> i64 {
        let ends_ms = self.selectors.iter().map(|selector| selector.windows.last_ms);
        ends_ms.fold(now_ms - now_ms.rem_euclid(HORIZON_STEP_MS), i64::max)
    }

    /// Returns a plan that reads no points after the [`Plan::horizon_ms`] of this query, or of one that has all its steps.
    #[must_use]
    pub fn with_horizon(mut self, horizon_ms: i64) -> Plan {
        self.selectors.iter_mut().for_each(|selector| selector.horizon_ms = Some(horizon_ms));
        self
    }

    /// Describes a range query with the expression `text` to the result cache. Returns `None` if it reads no samples, or
    /// if its steps depend on its range, as with `@ end()`, `range()` and the thinned samples of `target_info`.
    pub fn range_query(&self, text: &str) -> Option<RangeQuery> {
        if self.instant
            || self.is_range_dependent
            || self.selectors.iter().any(|selector| selector.whole_targets)
        {
            return None;
        }
        let start_ms = self.selectors.iter().map(|selector| selector.windows.start_ms()).min()?;
        let end_ms = self.selectors.iter().map(|selector| selector.windows.last_ms).max()?;
        let text = format!("{} {text}", self.lookback_ms);
        let slack_ms = self.subquery_steps_ms;
        let mut time_unix_nano =
            with_margin(&event_times(start_ms.saturating_sub(slack_ms), end_ms.saturating_add(slack_ms)));
        if self.selectors.iter().any(|selector| selector.is_counter) {
            time_unix_nano.start = time_unix_nano.start.saturating_sub(ABSENCE_NANOS_MAX);
        }
        let horizon_unix_nano = self.selectors[0].horizon_ms.map(nanos_after);
        Some(RangeQuery {
            signal: Signal::Metrics,
            text,
            steps: self.timeline,
            time_unix_nano,
            horizon_unix_nano,
        })
    }

    /// Plans an instant query at `time_ms` with the lookback delta `lookback_ms`.
    ///
    /// # Errors
    /// [`oteld_query_foundation::QueryErrorKind::BadQuery`] for invalid PromQL, and [`oteld_query_foundation::QueryErrorKind::Limit`] if the query
    /// exceeds a limit. The message of a syntax or type error starts with `LINE:COLUMN: parse error`.
    pub fn instant(query: &str, time_ms: i64, lookback_ms: i64, limits: &Limits) -> Result<Plan, QueryError> {
        Plan::new(query, Timeline::instant(time_ms), lookback_ms, true, limits)
    }

    /// Plans a query for a matrix of the samples of a selector within `time_ms`. Unlike a range selector, it returns stale
    /// markers, as floats, and its matchers may all accept an empty value.
    ///
    /// # Errors
    /// Same as [`Plan::instant`].
    pub fn samples(
        matchers: &[Matcher],
        time_ms: RangeInclusive<i64>,
        limits: &Limits,
    ) -> Result<Plan, QueryError> {
        // Clients ask for all time with the extreme integers. Stored times are 64-bit nanoseconds.
        let clamp = |time_ms: i64| time_ms.clamp(0, i64::MAX / 1_000_000 - 1000);
        let end_ms = clamp(*time_ms.end());
        let start_ms = clamp(*time_ms.start()) - 1;
        // The parser needs a matcher that requires a label, and every series has a name.
        let mut matchers = matchers.to_vec();
        if !matchers.is_empty() && Matchers::new(&matchers).is_ok_and(|all| all.matches(&Labels::default())) {
            matchers.push(Matcher::of_name(MatchOp::NotEqual, ""));
        }
        let text = format!("{}[{}ms]", syntax::format_matchers(&matchers), (end_ms - start_ms).max(1));
        let mut plan = Plan::instant(&text, end_ms, LOOKBACK_MS, limits)?;
        for selector in &mut plan.selectors {
            selector.totals = Some(Totals::new(&selector.windows, true));
        }
        Ok(Plan { root: Root::Samples(Windows::whole(start_ms, end_ms)), ..plan })
    }

    /// Plans a range query.
    ///
    /// # Errors
    /// Same as [`Plan::instant`]. Also fails if the step is not positive, the end is before the start, there
    /// are too many steps, or the expression is not a scalar or instant vector.
    pub fn range(
        query: &str,
        timeline: Timeline,
        lookback_ms: i64,
        limits: &Limits,
    ) -> Result<Plan, QueryError> {
        if timeline.step_ms <= 0 {
            return Err(QueryError::bad(
                "zero or negative query resolution step widths are not accepted. Try a positive integer",
            ));
        }
        if timeline.end_ms < timeline.start_ms {
            return Err(QueryError::bad("end timestamp must not be before start time"));
        }
        check_time(timeline.start_ms)?;
        check_time(timeline.end_ms)?;
        if (timeline.end_ms - timeline.start_ms) / timeline.step_ms > limits.steps_max as i64 {
            return Err(QueryError::bad(format!(
                "exceeded maximum resolution of {} points per timeseries. Try decreasing the query resolution (?step=XX)",
                thousands(limits.steps_max)
            )));
        }
        Plan::new(query, timeline, lookback_ms, false, limits)
    }

    fn new(
        query: &str,
        timeline: Timeline,
        lookback_ms: i64,
        instant: bool,
        limits: &Limits,
    ) -> Result<Plan, QueryError> {
        check_time(timeline.start_ms)?;
        check_time(lookback_ms)?;
        let expr = syntax::parse(query, limits)?;
        if !instant && matches!(expr.kind, Kind::Range | Kind::String) {
            return Err(QueryError::bad(format!(
                "invalid expression type \"{}\" for range query, must be Scalar or instant Vector",
                expr.kind
            )));
        }
        planner::plan(&expr, timeline, lookback_ms, instant, limits)
    }
}

fn thousands(number: usize) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", thousands(number / 1000), number % 1000)
    }
}

pub(super) fn check_time(time_ms: i64) -> Result<(), QueryError> {
    if (-TIME_MS_MAX..=TIME_MS_MAX).contains(&time_ms) {
        return Ok(());
    }
    Err(QueryError::bad("a timestamp or duration in the query is out of range"))
}
