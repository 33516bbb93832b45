//! Converts a syntax tree to the tree that the evaluator runs, and collects the selectors for the storage nodes.

use std::collections::BTreeMap;

use oteld_query_foundation::regexp::whole_syntax;
use oteld_query_foundation::timeline::Timeline;
use oteld_query_foundation::{Limits, QueryError, QueryErrorKind};

use super::ast::{
    AbsentOf, Aggregation, Boundary, Extension, Grouping, InfoLabels, Kind, Matching, Node, Range,
    RangeFunction, Shift, implied_labels,
};
use super::evaluate::constant;
use super::labels::{Labels, METRIC_NAME, MatchOp, Matcher, Matchers};
use super::model::deltas::Totals;
use super::model::stream_label::STREAM_LABEL;
use super::model::streams::VERSION_LABEL;
use super::plan::{Plan, Root, check_time};
use super::push_down::{PushedDown, selector_of};
use super::rollup::Access;
use super::syntax::{At, Expr, Position, Subquery, Syntax, TimeModifiers, VectorSelector};
use super::translate::{TARGET_INFO, label_name, normalize_name};
use super::{Selector, Windows};
use crate::plan::subquery_timeline;

/// Default subquery step: Prometheus' default evaluation interval.
const SUBQUERY_STEP_MS: i64 = 60 * 1000;

/// Maximum number of steps in a subquery. Even a scalar uses memory for each step.
const SUBQUERY_STEPS_MAX: usize = 1_000_000;

/// Maximum range, step or offset: about 292 years, as in Prometheus.
const DURATION_SECONDS_MAX: f64 = i64::MAX as f64 / 1e9;

pub(super) fn plan(
    expr: &Expr,
    timeline: Timeline,
    lookback_ms: i64,
    instant: bool,
    limits: &Limits,
) -> Result<Plan, QueryError> {
    let is_version = |key: &String| label_name(key).as_deref() == Some(VERSION_LABEL);
    let mut planner = Planner {
        limits,
        query: timeline,
        instant,
        lookback_ms,
        promotes_version: limits.promoted_attributes.iter().any(is_version),
        is_in_duration: false,
        is_in_info: false,
        is_in_counter: false,
        is_in_changes: false,
        is_in_aggregation: false,
        selectors: Vec::new(),
        aggregation_inputs: BTreeMap::new(),
        is_range_dependent: false,
        subquery_steps_ms: 0,
    };
    let root = match expr.kind {
        Kind::Range => Root::Range(planner.range(expr, Access::EverySample, timeline)?),
        _ => Root::Node(planner.node(expr, timeline)?),
    };
    let Planner { mut selectors, aggregation_inputs, is_range_dependent, subquery_steps_ms, .. } = planner;
    Totals::share_origins(&mut selectors);
    Ok(Plan {
        root,
        selectors,
        aggregation_inputs,
        timeline,
        lookback_ms,
        instant,
        is_range_dependent,
        subquery_steps_ms,
    })
}

/// Returns the names and their translations, so that `"http.method"` refers to a remote-written label with
/// that name and to `http_method`.
fn with_translations<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut names: Vec<String> =
        names.into_iter().flat_map(|name| [name.clone(), normalize_name(name).into()]).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns whether the result of an expression is still a counter if its input is one.
fn passes_counters(expr: &Expr) -> bool {
    match &*expr.syntax {
        Syntax::Call { function, .. } => {
            matches!(
                *function,
                "label_replace" | "label_join" | "info" | "last_over_time" | "histogram_count"
            )
        }
        Syntax::Aggregate { op, .. } => {
            !matches!(op, Aggregation::Count | Aggregation::Group | Aggregation::CountValues)
        }
        _ => true,
    }
}

/// Returns the position at which annotations about an argument point.
fn position(arg: &Expr) -> Position {
    arg.without_parentheses().at
}

struct Planner<'a> {
    limits: &'a Limits,
    query: Timeline,
    instant: bool,
    lookback_ms: i64,
    /// Whether `service_version` is a promoted label.
    promotes_version: bool,
    /// Whether the current expression is part of a range, step or offset.
    is_in_duration: bool,
    /// Whether the current expression is part of the input of `info()`, which needs the resources of the selected series.
    is_in_info: bool,
    /// Whether the current expression is part of a subquery whose result is treated as a counter.
    is_in_counter: bool,
    /// Whether the current expression is part of a subquery of which only the changes count.
    is_in_changes: bool,
    /// Whether the current expression is part of the input of an aggregation.
    is_in_aggregation: bool,
    selectors: Vec<Selector>,
    aggregation_inputs: BTreeMap<usize, (Node, Timeline)>,
    is_range_dependent: bool,
    subquery_steps_ms: i64,
}

impl Planner<'_> {
    /// Plans an expression that is not a range vector, for evaluation at the steps `when`.
    fn node(&mut self, expr: &Expr, when: Timeline) -> Result<Node, QueryError> {
        match &*expr.syntax {
            Syntax::Number { value, .. } => Ok(Node::Number(*value)),
            Syntax::String(text) => Ok(Node::String(text.clone())),
            Syntax::Selector(selector) => self.instant_selector(selector, expr.at, when),
            Syntax::Parentheses(operand) | Syntax::Sign { is_negative: false, operand } => {
                self.node(operand, when)
            }
            Syntax::Sign { operand, .. } => self.node(operand, when).map(Box::new).map(Node::Negate),
            Syntax::Call { .. } | Syntax::Aggregate { .. }
                if self.is_in_counter && !passes_counters(expr) =>
            {
                self.is_in_counter = false;
                let node = self.node(expr, when);
                self.is_in_counter = true;
                node
            }
            Syntax::Call { function, args } => self.call(function, args, expr.at, when),
            Syntax::Aggregate { op, grouping, args } => self.aggregate(*op, grouping, args, when),
            Syntax::Binary { op, lhs, rhs, matching } => {
                let lhs = self.node(lhs, when).map(Box::new)?;
                let rhs = self.node(rhs, when).map(Box::new)?;
                let labels = with_translations(&matching.labels);
                let include = with_translations(&matching.include);
                Ok(Node::Binary {
                    op: *op,
                    lhs,
                    rhs,
                    matching: Matching { labels, include, ..*matching },
                    at: expr.at,
                })
            }
            Syntax::Subquery(_) => unreachable!("the parser checked the type"),
        }
    }

    fn instant_selector(
        &mut self,
        selector: &VectorSelector,
        at: Position,
        when: Timeline,
    ) -> Result<Node, QueryError> {
        if selector.boundary == Some(Boundary::Smoothed) {
            // The value at the end of a smoothed range of length 0.
            let range = self.range_selector(selector, Access::Latest, when)?;
            return Ok(Node::OverRange { function: RangeFunction::Last, range, args: Vec::new(), at });
        }
        let (selector, shift) = self.latest(selector, Access::Latest, when)?;
        Ok(Node::Select { selector, shift })
    }

    /// Registers an instant selector. Returns its index and time shift.
    fn latest(
        &mut self,
        selector: &VectorSelector,
        access: Access,
        when: Timeline,
    ) -> Result<(usize, Shift), QueryError> {
        let shift = self.shift(&selector.time)?;
        Ok((self.selector(&selector.matchers, (self.lookback_ms, access), shift, when)?, shift))
    }

    fn range(&mut self, expr: &Expr, access: Access, when: Timeline) -> Result<Range, QueryError> {
        match &*expr.without_parentheses().syntax {
            Syntax::Selector(selector) => self.range_selector(selector, access, when),
            Syntax::Subquery(subquery) => {
                let was_in_counter = self.is_in_counter;
                self.is_in_counter |= access.is_counter();
                let range = self.subquery(subquery, when);
                self.is_in_counter = was_in_counter;
                range
            }
            _ => unreachable!("the parser checked the type"),
        }
    }

    fn range_selector(
        &mut self,
        selector: &VectorSelector,
        mut access: Access,
        when: Timeline,
    ) -> Result<Range, QueryError> {
        let mut range_ms = selector.range.as_ref().map_or(Ok(0), |range| self.length_ms(range))?;
        let mut shift = self.shift(&selector.time)?;
        let extension =
            selector.boundary.map(|boundary| Extension { boundary, lookback_ms: self.lookback_ms });
        if let Some(extension) = extension {
            range_ms += extension.lookback_ms + extension.lookahead_ms();
            shift.offset_ms -= extension.lookahead_ms();
            access = Access::Extended { is_counter: access.is_counter() };
        }
        let selector = self.selector(&selector.matchers, (range_ms, access), shift, when)?;
        Ok(Range::Select { selector, shift, range_ms, extension })
    }

    fn subquery(&mut self, subquery: &Subquery, when: Timeline) -> Result<Range, QueryError> {
        let shift = self.shift(&subquery.time)?;
        let range_ms = self.length_ms(&subquery.range)?;
        let step_ms = subquery.step.as_ref().map_or(Ok(SUBQUERY_STEP_MS), |step| self.length_ms(step))?;
        self.subquery_steps_ms = self.subquery_steps_ms.saturating_add(step_ms);
        let inner = subquery_timeline(&when, shift, range_ms, step_ms);
        check_time(inner.start_ms)?;
        check_time(inner.end_ms)?;
        if inner.steps() > SUBQUERY_STEPS_MAX {
            return Err(QueryError::new(
                QueryErrorKind::Limit,
                format!("a subquery has more than {SUBQUERY_STEPS_MAX} steps"),
            ));
        }
        let expr = Box::new(self.node(&subquery.expr, inner)?);
        Ok(Range::Subquery { expr, shift, range_ms, step_ms })
    }

    fn shift(&mut self, TimeModifiers { at, offset }: &TimeModifiers) -> Result<Shift, QueryError> {
        self.is_range_dependent |= at.is_some();
        let at_ms = at.map(|at| match at {
            At::Start => self.query.start_ms,
            At::End => self.query.end_ms,
            At::UnixSeconds(seconds) => (seconds * 1e3).round() as i64,
        });
        at_ms.map_or(Ok(()), check_time)?;
        Ok(Shift { at_ms, offset_ms: offset.as_ref().map_or(Ok(0), |offset| self.duration_ms(offset))? })
    }

    /// Evaluates a duration expression that must be positive.
    fn length_ms(&mut self, expr: &Expr) -> Result<i64, QueryError> {
        Some(self.duration_ms(expr)?)
            .filter(|ms| *ms > 0)
            .ok_or_else(|| expr.at.error("duration must be greater than 0"))
    }

    fn duration_ms(&mut self, expr: &Expr) -> Result<i64, QueryError> {
        self.is_in_duration = true;
        let seconds =
            constant(&self.node(expr, self.query)?).filter(|seconds| seconds.abs() <= DURATION_SECONDS_MAX);
        self.is_in_duration = false;
        // Rounding to microseconds keeps 1.001 from being truncated to 1000 ms.
        Ok((seconds.ok_or_else(|| expr.at.error("duration out of range"))? * 1e6).round() as i64 / 1000)
    }

    /// Returns the index of a selector in the plan, adding it unless an identical one exists.
    fn selector(
        &mut self,
        matchers: &[Matcher],
        (range_ms, access): (i64, Access),
        shift: Shift,
        when: Timeline,
    ) -> Result<usize, QueryError> {
        let first_ms = shift.apply(when.start_ms);
        let last_ms = shift.apply(when.end_ms);
        check_time(first_ms)?;
        check_time(last_ms)?;
        let ends_old_versions = self.promotes_version && matches!(access, Access::Latest | Access::StartTime);
        let windows = Windows { first_ms, last_ms, step_ms: when.step_ms, range_ms };
        let whole_targets = Matchers::new(matchers)?.matches_name(TARGET_INFO);
        let (deferred, matchers) = matchers.iter().cloned().partition(|matcher| {
            let name = normalize_name(&matcher.name);
            name == STREAM_LABEL || (ends_old_versions && name == VERSION_LABEL)
        });
        Ok(self.register(Selector {
            whole_targets,
            ends_old_versions,
            is_counter: self.is_in_counter || access.is_counter(),
            deferred,
            access,
            totals: (access == Access::Latest).then(|| Totals::new(&windows, !self.is_in_changes)),
            ..Selector::new(matchers, windows)
        }))
    }

    fn register(&mut self, selector: Selector) -> usize {
        self.selectors.iter().position(|known| *known == selector).unwrap_or_else(|| {
            self.selectors.push(selector);
            self.selectors.len() - 1
        })
    }

    fn call(
        &mut self,
        name: &'static str,
        args: &[Expr],
        at: Position,
        when: Timeline,
    ) -> Result<Node, QueryError> {
        if let Some(value_ms) = self.query_parameter_ms(name) {
            return Ok(Node::Number(value_ms as f64 / 1e3));
        }
        let range = args.iter().find(|arg| arg.kind == Kind::Range);
        if let Some(boundary) = range.and_then(|range| range.as_selector()?.boundary) {
            check_boundary(boundary, name)?;
        }
        if let Some((function, range)) = RangeFunction::of(name).zip(range) {
            let was_in_changes = self.is_in_changes;
            self.is_in_changes |= !function.depends_on_level();
            let range = self.range(range, Access::of(function), when)?;
            self.is_in_changes = was_in_changes;
            let at = position(&args[0]);
            let scalars = args.iter().filter(|arg| arg.kind == Kind::Scalar);
            let args = scalars.map(|arg| self.node(arg, when)).collect::<Result<_, _>>()?;
            return Ok(Node::OverRange { function, range, args, at });
        }
        match (name, args.first().and_then(Expr::as_selector)) {
            ("info", _) => self.info(args, when),
            ("absent" | "absent_over_time", selector) => {
                let of = match range {
                    Some(range) => AbsentOf::Range(self.range(range, Access::Gauge, when)?),
                    None => AbsentOf::Vector(self.node(&args[0], when)?),
                };
                let labels = selector.map(|selector| implied_labels(&selector.matchers)).unwrap_or_default();
                Ok(Node::Absent { of: Box::new(of), labels })
            }
            ("timestamp", Some(selector)) => {
                let (selector, shift) = self.latest(selector, Access::Latest, when)?;
                Ok(Node::SelectTimestamp { selector, shift })
            }
            ("start_timestamp", Some(selector)) => {
                let (selector, shift) = self.latest(selector, Access::StartTime, when)?;
                Ok(Node::SelectStartTime { selector, shift })
            }
            _ => {
                let args_at = args.iter().map(position).collect();
                let args = args.iter().map(|arg| self.node(arg, when)).collect::<Result<_, _>>()?;
                Ok(Node::Call { function: name, args, at, args_at })
            }
        }
    }

    /// Evaluates `start()`, `end()`, `range()` or `step()`. Returns `None` for other functions.
    fn query_parameter_ms(&mut self, function: &str) -> Option<i64> {
        let Timeline { start_ms, end_ms, step_ms } = self.query;
        let value_ms = match function {
            // The step is part of the result cache's key.
            "step" if self.is_in_duration => return Some(if self.instant { 0 } else { step_ms }),
            "step" if start_ms == end_ms => 0,
            "step" => step_ms,
            "start" => start_ms,
            "end" => end_ms,
            "range" => end_ms - start_ms,
            _ => return None,
        };
        self.is_range_dependent = true;
        Some(value_ms)
    }

    /// Plans `info(v)` or `info(v, {matchers})`. The matchers select the info series and name the labels to add.
    fn info(&mut self, args: &[Expr], when: Timeline) -> Result<Node, QueryError> {
        let was_in_info = std::mem::replace(&mut self.is_in_info, true);
        let expr = Box::new(self.node(&args[0], when)?);
        self.is_in_info = was_in_info;
        let written = args.get(1).and_then(Expr::as_selector).map_or(&[][..], |selector| &selector.matchers);
        let (mut metrics, data): (Vec<_>, Vec<_>) =
            written.iter().cloned().partition(|matcher| matcher.name == METRIC_NAME);
        if metrics.is_empty() {
            metrics.push(Matcher::of_name(MatchOp::Equal, TARGET_INFO));
        } else if metrics.iter().all(|matcher| matches!(matcher.op, MatchOp::NotEqual | MatchOp::NotRegex)) {
            metrics.push(Matcher::of_name(MatchOp::Regex, &whole_syntax(".+_info")?));
        }
        let shift = self.first_shift(&args[0])?.unwrap_or_default();
        let matchers = [&metrics[..], &data[..]].concat();
        let first_unshared = self.selectors.len();
        let shared = self.selector(&matchers, (self.lookback_ms, Access::Latest), shift, when)?;
        let selector = Selector { is_for_info: true, ..self.selectors[shared].clone() };
        self.selectors.truncate(first_unshared);
        let selector = self.register(selector);
        let names = with_translations(data.iter().map(|matcher| &matcher.name));
        let required = !Matchers::new(&data)?.matches(&Labels::default());
        Ok(Node::Info { expr, selector, shift, labels: InfoLabels { metrics, data, names, required } })
    }

    /// Returns the time shift of the first selector in `expr`, including that of the subqueries around it.
    fn first_shift(&mut self, expr: &Expr) -> Result<Option<Shift>, QueryError> {
        let operands = match &*expr.syntax {
            Syntax::Number { .. } | Syntax::String(_) => Vec::new(),
            Syntax::Selector(selector) => return self.shift(&selector.time).map(Some),
            Syntax::Subquery(subquery) => {
                let outer = self.shift(&subquery.time)?;
                return Ok(self.first_shift(&subquery.expr)?.map(|inner| match inner.at_ms {
                    Some(_) => inner,
                    None => Shift { offset_ms: inner.offset_ms + outer.offset_ms, ..outer },
                }));
            }
            Syntax::Parentheses(operand) | Syntax::Sign { operand, .. } => vec![operand],
            Syntax::Call { args, .. } => args.iter().collect(),
            Syntax::Aggregate { args, .. } => args.iter().rev().collect(),
            Syntax::Binary { lhs, rhs, .. } => vec![lhs, rhs],
        };
        operands.into_iter().find_map(|operand| self.first_shift(operand).transpose()).transpose()
    }

    fn aggregate(
        &mut self,
        op: Aggregation,
        grouping: &Grouping,
        args: &[Expr],
        when: Timeline,
    ) -> Result<Node, QueryError> {
        let grouping = match grouping {
            Grouping::By(names) => Grouping::By(with_translations(names)),
            Grouping::Without(names) => Grouping::Without(with_translations(names)),
        };
        let (input, params) = args.split_last().expect("the parser counted the arguments");
        let param = params.first().map(|param| self.node(param, when)).transpose()?.map(Box::new);
        let selectors_before = self.selectors.len();
        let at = position(input);
        let param_at = position(&args[0]);
        let is_intermediate = std::mem::replace(&mut self.is_in_aggregation, true);
        let mut expr = Box::new(self.node(input, when)?);
        self.is_in_aggregation = is_intermediate;
        let pushed = PushedDown::plan((op, &grouping), (&expr, at), param.as_deref(), when, self.limits);
        let pushed = pushed.map(|pushed| PushedDown { is_intermediate, ..pushed });
        let pushed_selector = pushed.and_then(|pushed| self.push_down(pushed, &mut expr, selectors_before));
        Ok(Node::Aggregate { op, expr, param, grouping, pushed_selector, at, param_at })
    }

    /// Gives the input `expr` of an aggregation its own selector, and returns that selector's index. The
    /// selectors from `first_unshared` on are used only by `expr`.
    fn push_down(&mut self, pushed: PushedDown, expr: &mut Node, first_unshared: usize) -> Option<usize> {
        let selector = self.selectors[*selector_of(expr)?].clone();
        // Without its name, `target_info` could duplicate another series, which its fixed hash would not reveal.
        if selector.whole_targets && !pushed.keeps_name() || self.is_in_info {
            return None;
        }
        let timeline = pushed.timeline;
        self.selectors.truncate(first_unshared);
        let index = self.register(Selector { aggregation: Some(pushed), ..selector });
        *selector_of(expr)? = index;
        self.aggregation_inputs.insert(index, (expr.clone(), timeline));
        Some(index)
    }
}

/// Fails unless `function` accepts a range with the given modifier.
fn check_boundary(boundary: Boundary, function: &str) -> Result<(), QueryError> {
    let allowed: &[&str] = match boundary {
        Boundary::Anchored => &["changes", "delta", "increase", "rate", "resets"],
        Boundary::Smoothed => &["delta", "increase", "rate"],
    };
    if allowed.contains(&function) {
        return Ok(());
    }
    let modifier = boundary.keyword();
    let allowed = allowed.join(", ");
    Err(QueryError::bad(format!(
        "{modifier} modifier can only be used with: {allowed} - not with {function}"
    )))
}
