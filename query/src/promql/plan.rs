//! PromQL planning on the front node: validates an expression and determines which samples it needs.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use oteld_store::model::Signal;
use promql_parser::label::Labels as ParsedLabels;
use promql_parser::parser::{
    AggregateExpr, AtModifier, BinaryExpr, Call, Expr, LabelModifier, Offset, SubqueryExpr,
    VectorMatchCardinality, VectorSelector,
};

use serde::{Deserialize, Serialize};

use super::ast::{
    AbsentOf, Aggregation, Grouping, InfoLabels, Kind, Matching, Node, Operator, Range, RangeFunction, Shift,
    Side, implied_labels,
};
use super::identity::{STREAM_LABEL, VERSION_LABEL};
use super::labels::{Labels, METRIC_NAME, MatchOp, Matcher, Matchers};
use super::leaf::event_times;
use super::push_down::{PushedDown, selector_of};
use super::rollup::Access;
use super::translate::{TARGET_INFO, label_name, normalize_name};
use super::{LeafRequest, Selector, Windows, parse};
use crate::result_cache::RangeQuery;
use crate::{Limits, QueryError, QueryErrorKind};

/// Default lookback delta of instant selectors; the same as in Prometheus.
pub const LOOKBACK_MS: i64 = 5 * 60 * 1000;

/// Default subquery step: Prometheus' default evaluation interval.
const SUBQUERY_STEP_MS: i64 = 60 * 1000;

/// Maximum number of steps in a subquery. Even a scalar uses memory for each step.
const SUBQUERY_STEPS_MAX: usize = 1_000_000;

/// Maximum absolute timestamp or duration, chosen so that adding a few of them cannot overflow.
const TIME_MS_MAX: i64 = i64::MAX / 16;

/// The times at which a query is evaluated, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    pub start_ms: i64,
    pub end_ms: i64,
    /// The step width. Must be positive; unused for instant queries.
    pub step_ms: i64,
}

impl Timeline {
    pub fn instant(time_ms: i64) -> Self {
        Timeline { start_ms: time_ms, end_ms: time_ms, step_ms: 1 }
    }

    /// Returns the number of steps, or 0 if the end is before the start.
    pub fn steps(&self) -> usize {
        if self.end_ms < self.start_ms {
            return 0;
        }
        ((self.end_ms - self.start_ms) / self.step_ms) as usize + 1
    }

    pub fn at(&self, step: usize) -> i64 {
        self.start_ms + step as i64 * self.step_ms
    }

    /// Returns a subquery's timeline: the multiples of `step_ms` that span the windows of all outer steps.
    pub(crate) fn inner(&self, shift: Shift, range_ms: i64, step_ms: i64) -> Timeline {
        let first = shift.apply(self.start_ms) - range_ms;
        let start_ms = (first.div_euclid(step_ms) + 1) * step_ms;
        Timeline { start_ms, end_ms: shift.apply(self.end_ms), step_ms }
    }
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
    has_at_modifier: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Root {
    Node(Node),
    /// An instant query for a range vector.
    Range(Range),
}

impl Plan {
    /// Returns the first request for every storage node; `None` if the query needs no samples.
    pub fn leaf_request(&self) -> Option<LeafRequest> {
        (!self.selectors.is_empty()).then(|| LeafRequest::Samples(self.selectors.clone()))
    }

    /// Returns a plan that fetches raw samples for all selectors and evaluates everything on the front node.
    #[must_use]
    pub fn without_push_down(mut self) -> Plan {
        self.selectors.iter_mut().for_each(|selector| selector.aggregation = None);
        self
    }

    /// Returns the matchers of each selector in the query.
    pub fn selectors(&self) -> Vec<Vec<Matcher>> {
        self.selectors.iter().map(Selector::all_matchers).collect()
    }

    /// Describes a range query with the expression `text` to the result cache. Returns `None` if it reads no samples, or
    /// if its steps depend on its range, as with `@ end()` and the thinned samples of `target_info`.
    pub fn range_query(&self, text: &str) -> Option<RangeQuery> {
        if self.instant
            || self.has_at_modifier
            || self.selectors.iter().any(|selector| selector.whole_targets)
        {
            return None;
        }
        let start_ms = self.selectors.iter().map(|selector| selector.windows.start_ms()).min()?;
        let end_ms = self.selectors.iter().map(|selector| selector.windows.last_ms).max()?;
        let (text, time_unix_nano) = (format!("{} {text}", self.lookback_ms), event_times(start_ms, end_ms));
        Some(RangeQuery { signal: Signal::Metrics, text, steps: self.timeline, time_unix_nano })
    }

    /// Plans an instant query at `time_ms` with the lookback delta `lookback_ms`.
    ///
    /// # Errors
    /// [`QueryErrorKind::BadQuery`] for invalid PromQL, [`QueryErrorKind::NotSupported`] for unsupported
    /// features, and [`QueryErrorKind::Limit`] if the query exceeds a limit.
    pub fn instant(query: &str, time_ms: i64, lookback_ms: i64, limits: &Limits) -> Result<Plan, QueryError> {
        Plan::new(query, Timeline::instant(time_ms), lookback_ms, true, limits)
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
        let expr = parse::parse(query, limits)?;
        let promotes_version =
            limits.promoted_attributes.iter().any(|key| label_name(key).as_deref() == Some(VERSION_LABEL));
        let (selectors, aggregation_inputs, has_at_modifier) = Default::default();
        let mut planner = Planner {
            limits,
            query: timeline,
            lookback_ms,
            promotes_version,
            selectors,
            aggregation_inputs,
            has_at_modifier,
        };
        let root = match strip(&expr) {
            range @ (Expr::MatrixSelector(_) | Expr::Subquery(_)) => {
                Root::Range(planner.range(range, Access::EverySample, timeline)?)
            }
            node => Root::Node(planner.node(node, timeline)?),
        };
        let refused = match &root {
            Root::Range(_) if !instant => Some("range vector"),
            Root::Node(node) if !instant && node.kind() == Kind::String => Some("string"),
            _ => None,
        };
        if let Some(kind) = refused {
            return Err(QueryError::bad(format!(
                "invalid expression type {kind:?} for range query, must be Scalar or instant Vector"
            )));
        }
        let Planner { selectors, aggregation_inputs, has_at_modifier, .. } = planner;
        Ok(Plan { root, selectors, aggregation_inputs, timeline, lookback_ms, instant, has_at_modifier })
    }
}

fn thousands(number: usize) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", thousands(number / 1000), number % 1000)
    }
}

fn check_time(time_ms: i64) -> Result<(), QueryError> {
    if (-TIME_MS_MAX..=TIME_MS_MAX).contains(&time_ms) {
        return Ok(());
    }
    Err(QueryError::bad("a timestamp or duration in the query is out of range"))
}

fn strip(expr: &Expr) -> &Expr {
    match expr {
        Expr::Paren(paren) => strip(&paren.expr),
        other => other,
    }
}

fn millis(duration: Duration) -> Result<i64, QueryError> {
    let millis = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    check_time(millis).map(|()| millis)
}

fn range_millis(range: Duration) -> Result<i64, QueryError> {
    match millis(range)? {
        0 => Err(QueryError::bad("parse error: duration must be greater than 0")),
        millis => Ok(millis),
    }
}

/// Returns the names of a clause such as `by` or `on`.
fn label_list(labels: &ParsedLabels) -> Vec<String> {
    with_translations(labels.labels.iter())
}

/// Returns the names and their translations, so that `"http.method"` refers to a remote-written label with
/// that name and to `http_method`.
fn with_translations<'a>(names: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut names: Vec<String> = names.flat_map(|name| [name.clone(), normalize_name(name).into()]).collect();
    names.sort_unstable();
    names.dedup();
    names
}

struct Planner<'a> {
    limits: &'a Limits,
    query: Timeline,
    lookback_ms: i64,
    /// Whether `service_version` is a promoted label.
    promotes_version: bool,
    selectors: Vec<Selector>,
    aggregation_inputs: BTreeMap<usize, (Node, Timeline)>,
    has_at_modifier: bool,
}

impl Planner<'_> {
    fn node(&mut self, expr: &Expr, when: Timeline) -> Result<Node, QueryError> {
        Ok(match expr {
            Expr::Paren(paren) => self.node(&paren.expr, when)?,
            Expr::NumberLiteral(number) => Node::Number(number.val),
            Expr::StringLiteral(string) => Node::String(string.val.clone()),
            Expr::VectorSelector(selector) => {
                let (selector, shift) = self.select(selector, None, when)?;
                Node::Select { selector, shift }
            }
            Expr::Unary(unary) => Node::Negate(Box::new(self.node(&unary.expr, when)?)),
            Expr::Call(call) => self.call(call, when)?,
            Expr::Aggregate(aggregate) => self.aggregate(aggregate, when)?,
            Expr::Binary(binary) => self.binary(binary, when)?,
            Expr::MatrixSelector(_) | Expr::Subquery(_) => {
                return Err(QueryError::bad("parse error: unexpected range vector"));
            }
            Expr::Extension(_) => return Err(QueryError::not_supported("an extension expression")),
        })
    }

    fn range(&mut self, expr: &Expr, access: Access, when: Timeline) -> Result<Range, QueryError> {
        match strip(expr) {
            Expr::MatrixSelector(matrix) => {
                let range_ms = range_millis(matrix.range)?;
                let (selector, shift) = self.select(&matrix.vs, Some((range_ms, access)), when)?;
                Ok(Range::Select { selector, shift, range_ms })
            }
            Expr::Subquery(subquery) => self.subquery(subquery, when),
            _ => Err(QueryError::bad("parse error: expected type range vector")),
        }
    }

    fn subquery(&mut self, subquery: &SubqueryExpr, when: Timeline) -> Result<Range, QueryError> {
        let shift = self.shift(subquery.at.as_ref(), subquery.offset.as_ref())?;
        let range_ms = range_millis(subquery.range)?;
        let step_ms = subquery.step.map(millis).transpose()?.unwrap_or(SUBQUERY_STEP_MS);
        if step_ms == 0 {
            return Err(QueryError::bad("parse error: the step of a subquery is less than a millisecond"));
        }
        let inner = when.inner(shift, range_ms, step_ms);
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

    fn shift(&mut self, at: Option<&AtModifier>, offset: Option<&Offset>) -> Result<Shift, QueryError> {
        self.has_at_modifier |= at.is_some();
        let at_ms = match at {
            None => None,
            Some(AtModifier::Start) => Some(self.query.start_ms),
            Some(AtModifier::End) => Some(self.query.end_ms),
            Some(AtModifier::At(time)) => Some(match time.duration_since(SystemTime::UNIX_EPOCH) {
                Ok(after) => millis(after)?,
                Err(before) => -millis(before.duration())?,
            }),
        };
        let offset_ms = match offset {
            None => 0,
            Some(Offset::Pos(back)) => millis(*back)?,
            Some(Offset::Neg(forward)) => -millis(*forward)?,
        };
        Ok(Shift { at_ms, offset_ms })
    }

    /// Registers a range selector, or an instant selector if `range` is `None`. Returns its index and time
    /// shift.
    fn select(
        &mut self,
        selector: &VectorSelector,
        range: Option<(i64, Access)>,
        when: Timeline,
    ) -> Result<(usize, Shift), QueryError> {
        let shift = self.shift(selector.at.as_ref(), selector.offset.as_ref())?;
        let matchers = parse::matchers(selector.name.as_deref(), &selector.matchers)?;
        Ok((self.selector(matchers, range, shift, when)?, shift))
    }

    /// Returns the index of a selector in the plan, adding it unless an identical one exists.
    fn selector(
        &mut self,
        matchers: Vec<Matcher>,
        range: Option<(i64, Access)>,
        shift: Shift,
        when: Timeline,
    ) -> Result<usize, QueryError> {
        let (first_ms, last_ms) = (shift.apply(when.start_ms), shift.apply(when.end_ms));
        check_time(first_ms)?;
        check_time(last_ms)?;
        let ends_old_versions = self.promotes_version && range.is_none();
        let (range_ms, access) = range.unwrap_or((self.lookback_ms, Access::Latest));
        let windows = Windows { first_ms, last_ms, step_ms: when.step_ms, range_ms };
        let whole_targets = Matchers::new(&matchers)?.matches_name(TARGET_INFO);
        let (deferred, matchers) = matchers.into_iter().partition(|matcher| {
            let name = normalize_name(&matcher.name);
            name == STREAM_LABEL || (ends_old_versions && name == VERSION_LABEL)
        });
        let selector = Selector {
            matchers,
            windows,
            whole_targets,
            ends_old_versions,
            deferred,
            packed: true,
            packed_omitted: true,
            aggregation: None,
            access,
            rollups: Vec::new(),
        };
        Ok(self.register(selector))
    }

    fn register(&mut self, selector: Selector) -> usize {
        self.selectors.iter().position(|known| *known == selector).unwrap_or_else(|| {
            self.selectors.push(selector);
            self.selectors.len() - 1
        })
    }

    fn call(&mut self, call: &Call, when: Timeline) -> Result<Node, QueryError> {
        let name = call.func.name;
        let args = &call.args.args;
        if let Some(function) = RangeFunction::of(name) {
            let range_at = usize::from(function == RangeFunction::Quantile);
            let range = self.range(&args[range_at], Access::of(function), when)?;
            let rest = args.iter().enumerate().filter(|(index, _)| *index != range_at);
            let args = rest.map(|(_, arg)| self.node(arg, when)).collect::<Result<_, _>>()?;
            return Ok(Node::OverRange { function, range, args });
        }
        match name {
            "info" => return self.info(args, when),
            "absent" | "absent_over_time" => return self.absent(name, &args[0], when),
            "timestamp" => {
                if let Expr::VectorSelector(selector) = strip(&args[0]) {
                    let (selector, shift) = self.select(selector, None, when)?;
                    return Ok(Node::SelectTimestamp { selector, shift });
                }
            }
            _ => {}
        }
        if !super::evaluate::is_function(name) {
            return Err(QueryError::not_supported(format!("the function {name}()")));
        }
        let args = args.iter().map(|arg| self.node(arg, when)).collect::<Result<_, _>>()?;
        Ok(Node::Call { function: name, args })
    }

    /// Plans `info(v)` or `info(v, {matchers})`. The matchers select the info series and name the labels to
    /// add.
    fn info(&mut self, args: &[Box<Expr>], when: Timeline) -> Result<Node, QueryError> {
        let expr = Box::new(self.node(&args[0], when)?);
        let mut matchers = match args.get(1).map(|selector| strip(selector)) {
            None => Vec::new(),
            Some(Expr::VectorSelector(selector)) if selector.name.is_none() => {
                parse::all_matchers(None, &selector.matchers)?
            }
            Some(_) => {
                return Err(QueryError::bad(
                    "parse error: expected label selectors as the second argument to \"info\" function",
                ));
            }
        };
        let labels = InfoLabels {
            names: with_translations(matchers.iter().map(|m| &m.name).filter(|name| *name != METRIC_NAME)),
            required: !Matchers::new(&matchers)?.matches_ignoring(&Labels::default(), &[METRIC_NAME]),
        };
        if !matchers.iter().any(|matcher| matcher.name == METRIC_NAME) {
            matchers.push(Matcher {
                name: METRIC_NAME.to_owned(),
                op: MatchOp::Equal,
                value: TARGET_INFO.to_owned(),
            });
        }
        let selector = self.selector(matchers, None, Shift { at_ms: None, offset_ms: 0 }, when)?;
        Ok(Node::Info { expr, selector, labels })
    }

    fn absent(&mut self, name: &str, arg: &Expr, when: Timeline) -> Result<Node, QueryError> {
        let of = if name == "absent" {
            AbsentOf::Vector(self.node(arg, when)?)
        } else {
            AbsentOf::Range(self.range(arg, Access::Gauge, when)?)
        };
        let labels = match &of {
            AbsentOf::Vector(Node::Select { selector, .. })
            | AbsentOf::Range(Range::Select { selector, .. }) => {
                implied_labels(&self.selectors[*selector].all_matchers())
            }
            _ => Labels::default(),
        };
        Ok(Node::Absent { of: Box::new(of), labels })
    }

    fn aggregate(&mut self, aggregate: &AggregateExpr, when: Timeline) -> Result<Node, QueryError> {
        let name = aggregate.op.to_string();
        let op = Aggregation::of(&name)
            .ok_or_else(|| QueryError::not_supported(format!("the aggregation {name}")))?;
        let grouping = match &aggregate.modifier {
            None => Grouping::By(Vec::new()),
            Some(LabelModifier::Include(labels)) => Grouping::By(label_list(labels)),
            Some(LabelModifier::Exclude(labels)) => Grouping::Without(label_list(labels)),
        };
        let param = aggregate.param.as_ref().map(|param| self.node(param, when)).transpose()?.map(Box::new);
        let selectors_before = self.selectors.len();
        let mut expr = Box::new(self.node(&aggregate.expr, when)?);
        let pushed = PushedDown::plan((op, &grouping), &expr, param.as_deref(), when, self.limits);
        let pushed_selector = pushed.and_then(|pushed| self.push_down(pushed, &mut expr, selectors_before));
        Ok(Node::Aggregate { op, expr, param, grouping, pushed_selector })
    }

    /// Gives the input `expr` of an aggregation its own selector, and returns that selector's index. The
    /// selectors from `first_unshared` on are used only by `expr`.
    fn push_down(&mut self, pushed: PushedDown, expr: &mut Node, first_unshared: usize) -> Option<usize> {
        let selector = self.selectors[*selector_of(expr)?].clone();
        // Without its name, `target_info` could duplicate another series, which its fixed hash would not reveal.
        if selector.whole_targets && !pushed.keeps_name() {
            return None;
        }
        let timeline = pushed.timeline;
        self.selectors.truncate(first_unshared);
        let index = self.register(Selector { aggregation: Some(pushed), ..selector });
        *selector_of(expr)? = index;
        self.aggregation_inputs.insert(index, (expr.clone(), timeline));
        Some(index)
    }

    fn binary(&mut self, binary: &BinaryExpr, when: Timeline) -> Result<Node, QueryError> {
        let text = binary.op.to_string();
        let op =
            Operator::of(&text).ok_or_else(|| QueryError::not_supported(format!("the operator {text}")))?;
        let mut matching = Matching {
            on: false,
            labels: Vec::new(),
            side: Side::Neither,
            include: Vec::new(),
            return_bool: false,
        };
        if let Some(modifier) = &binary.modifier {
            if modifier.fill_values.lhs.is_some() || modifier.fill_values.rhs.is_some() {
                return Err(QueryError::not_supported("the fill modifier"));
            }
            matching.return_bool = modifier.return_bool;
            if let Some(labels) = &modifier.matching {
                matching.on = labels.is_include();
                matching.labels = label_list(labels.labels());
            }
            matching.side = match modifier.card {
                VectorMatchCardinality::ManyToOne(_) => Side::Left,
                VectorMatchCardinality::OneToMany(_) => Side::Right,
                _ => Side::Neither,
            };
            matching.include = modifier.card.labels().map(label_list).unwrap_or_default();
        }
        let lhs = Box::new(self.node(&binary.lhs, when)?);
        let rhs = Box::new(self.node(&binary.rhs, when)?);
        Ok(Node::Binary { op, lhs, rhs, matching })
    }
}
