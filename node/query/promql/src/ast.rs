//! The planned PromQL expression tree, with durations evaluated and selectors numbered.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::labels::{Labels, Matcher};
use super::syntax::Position;

/// The type of an expression's value at each step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Scalar,
    Vector,
    Range,
    String,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Scalar => "scalar",
            Kind::Vector => "instant vector",
            Kind::Range => "range vector",
            Kind::String => "string",
        })
    }
}

/// The `@` and `offset` modifiers of a selector, which shift its evaluation time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shift {
    /// The `@` modifier, in milliseconds; it replaces the step's time.
    pub(crate) at_ms: Option<i64>,
    /// The `offset` modifier in milliseconds. Positive values shift into the past.
    pub(crate) offset_ms: i64,
}

impl Shift {
    /// Returns the shifted evaluation time for the step at `step_ms`.
    pub(crate) fn apply(self, step_ms: i64) -> i64 {
        self.at_ms.unwrap_or(step_ms).saturating_sub(self.offset_ms)
    }
}

/// An expression. Its positions are those at which its annotations point.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    Number(f64),
    String(String),
    /// An instant vector selector, identified by its index in the plan.
    Select {
        selector: usize,
        shift: Shift,
    },
    /// `timestamp()` of an instant selector, which returns sample timestamps rather than step times.
    SelectTimestamp {
        selector: usize,
        shift: Shift,
    },
    /// `start_timestamp()` of an instant selector, for which storage nodes return start times as values.
    SelectStartTime {
        selector: usize,
        shift: Shift,
    },
    /// A function of a range vector. `args` are the scalar arguments in order.
    OverRange {
        function: RangeFunction,
        range: Range,
        args: Vec<Node>,
        at: Position,
    },
    /// A call to a supported function on instant vectors or scalars.
    Call {
        function: &'static str,
        args: Vec<Node>,
        at: Position,
        args_at: Vec<Position>,
    },
    /// `absent` and `absent_over_time`, with the labels that the selector implies.
    Absent {
        of: Box<AbsentOf>,
        labels: Labels,
    },
    /// `info()`: the series of `expr`, enriched with labels from the info series that match `selector`.
    Info {
        expr: Box<Node>,
        selector: usize,
        shift: Shift,
        labels: InfoLabels,
    },
    Negate(Box<Node>),
    Aggregate {
        op: Aggregation,
        expr: Box<Node>,
        param: Option<Box<Node>>,
        grouping: Grouping,
        /// The selector of `expr`, if storage nodes can compute this aggregation.
        pushed_selector: Option<usize>,
        at: Position,
        param_at: Position,
    },
    Binary {
        op: Operator,
        lhs: Box<Node>,
        rhs: Box<Node>,
        matching: Matching,
        at: Position,
    },
}

/// The labels that `info()` adds.
#[derive(Clone, Debug)]
pub(crate) struct InfoLabels {
    /// The matchers on the names of the info metrics.
    pub(crate) metrics: Vec<Matcher>,
    /// The matchers on their other labels.
    pub(crate) data: Vec<Matcher>,
    /// Names of the labels to add; empty means all.
    pub(crate) names: Vec<String>,
    /// Whether series without a matching info series are dropped.
    pub(crate) required: bool,
}

impl InfoLabels {
    pub(crate) fn includes(&self, name: &str) -> bool {
        name != super::labels::METRIC_NAME && (self.names.is_empty() || self.names.iter().any(|n| n == name))
    }
}

#[derive(Clone, Debug)]
pub(crate) enum AbsentOf {
    Vector(Node),
    Range(Range),
}

/// A modifier that gives a range values at its boundaries, so that functions need not extrapolate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Boundary {
    /// Uses the latest sample at or before each boundary.
    Anchored,
    /// Interpolates between the samples on both sides of each boundary.
    Smoothed,
}

impl Boundary {
    pub(crate) fn keyword(self) -> &'static str {
        match self {
            Boundary::Anchored => "anchored",
            Boundary::Smoothed => "smoothed",
        }
    }
}

/// The time by which the window of an anchored or smoothed selector exceeds its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extension {
    pub(crate) boundary: Boundary,
    pub(crate) lookback_ms: i64,
}

impl Extension {
    pub(crate) fn lookahead_ms(self) -> i64 {
        if self.boundary == Boundary::Smoothed { self.lookback_ms } else { 0 }
    }
}

/// A range vector.
#[derive(Clone, Debug)]
pub(crate) enum Range {
    /// `shift` and `range_ms` include the extension.
    Select {
        selector: usize,
        shift: Shift,
        range_ms: i64,
        extension: Option<Extension>,
    },
    Subquery {
        expr: Box<Node>,
        shift: Shift,
        range_ms: i64,
        step_ms: i64,
    },
}

impl Range {
    pub(crate) fn extension(&self) -> Option<Extension> {
        match self {
            Range::Select { extension, .. } => *extension,
            Range::Subquery { .. } => None,
        }
    }

    pub(crate) fn shift(&self) -> Shift {
        match self {
            Range::Select { shift, .. } | Range::Subquery { shift, .. } => *shift,
        }
    }

    pub(crate) fn range_ms(&self) -> i64 {
        match self {
            Range::Select { range_ms, .. } | Range::Subquery { range_ms, .. } => *range_ms,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RangeFunction {
    Rate,
    Increase,
    Delta,
    Irate,
    Idelta,
    Avg,
    Min,
    Max,
    Sum,
    Count,
    Quantile,
    Stddev,
    Stdvar,
    First,
    Last,
    Present,
    Changes,
    Resets,
    Deriv,
    PredictLinear,
    Mad,
    TimeOfFirst,
    TimeOfLast,
    TimeOfMin,
    TimeOfMax,
    DoubleExponentialSmoothing,
}

impl RangeFunction {
    /// Returns whether adding a constant to all samples changes the result.
    pub(crate) fn depends_on_level(self) -> bool {
        use RangeFunction::*;
        matches!(
            self,
            Avg | Min | Max | Sum | Quantile | First | Last | PredictLinear | DoubleExponentialSmoothing
        )
    }

    /// Returns whether the function preserves the metric name.
    pub(crate) fn keeps_name(self) -> bool {
        matches!(self, RangeFunction::First | RangeFunction::Last)
    }

    pub(crate) fn of(name: &str) -> Option<Self> {
        Some(match name {
            "rate" => RangeFunction::Rate,
            "increase" => RangeFunction::Increase,
            "delta" => RangeFunction::Delta,
            "irate" => RangeFunction::Irate,
            "idelta" => RangeFunction::Idelta,
            "avg_over_time" => RangeFunction::Avg,
            "min_over_time" => RangeFunction::Min,
            "max_over_time" => RangeFunction::Max,
            "sum_over_time" => RangeFunction::Sum,
            "count_over_time" => RangeFunction::Count,
            "quantile_over_time" => RangeFunction::Quantile,
            "stddev_over_time" => RangeFunction::Stddev,
            "stdvar_over_time" => RangeFunction::Stdvar,
            "first_over_time" => RangeFunction::First,
            // vmalert restores the state of its alerts with this function of MetricsQL.
            "last_over_time" | "default_rollup" => RangeFunction::Last,
            "present_over_time" => RangeFunction::Present,
            "changes" => RangeFunction::Changes,
            "resets" => RangeFunction::Resets,
            "deriv" => RangeFunction::Deriv,
            "predict_linear" => RangeFunction::PredictLinear,
            "mad_over_time" => RangeFunction::Mad,
            "ts_of_first_over_time" => RangeFunction::TimeOfFirst,
            "ts_of_last_over_time" => RangeFunction::TimeOfLast,
            "ts_of_min_over_time" => RangeFunction::TimeOfMin,
            "ts_of_max_over_time" => RangeFunction::TimeOfMax,
            "double_exponential_smoothing" => RangeFunction::DoubleExponentialSmoothing,
            _ => return None,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Aggregation {
    Sum,
    Avg,
    Min,
    Max,
    Count,
    Group,
    Stddev,
    Stdvar,
    Topk,
    Bottomk,
    Quantile,
    CountValues,
    Limitk,
    LimitRatio,
}

impl Aggregation {
    const NAMES: [(Aggregation, &'static str); 14] = [
        (Aggregation::Sum, "sum"),
        (Aggregation::Avg, "avg"),
        (Aggregation::Min, "min"),
        (Aggregation::Max, "max"),
        (Aggregation::Count, "count"),
        (Aggregation::Group, "group"),
        (Aggregation::Stddev, "stddev"),
        (Aggregation::Stdvar, "stdvar"),
        (Aggregation::Topk, "topk"),
        (Aggregation::Bottomk, "bottomk"),
        (Aggregation::Quantile, "quantile"),
        (Aggregation::CountValues, "count_values"),
        (Aggregation::Limitk, "limitk"),
        (Aggregation::LimitRatio, "limit_ratio"),
    ];

    pub(crate) fn of(name: &str) -> Option<Self> {
        Self::NAMES
            .iter()
            .find(|(_, known)| known.eq_ignore_ascii_case(name))
            .map(|(aggregation, _)| *aggregation)
    }

    pub(crate) fn name(self) -> &'static str {
        let known = Self::NAMES.iter().find(|(aggregation, _)| *aggregation == self);
        known.map(|(_, name)| *name).expect("the table has all aggregations")
    }
}

/// The `by` or `without` clause of an aggregation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Grouping {
    By(Vec<String>),
    /// Groups by all labels except the listed ones and the metric name.
    Without(Vec<String>),
}

impl Grouping {
    pub(crate) fn key(&self, labels: &Labels) -> Labels {
        match self {
            Grouping::By(names) => labels.only(names),
            Grouping::Without(names) => labels.without_name().without(names),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operator {
    Add,
    Sub,
    Mul,
    Div,
    Mod,
    Pow,
    Atan2,
    Equal,
    NotEqual,
    Less,
    Greater,
    LessOrEqual,
    GreaterOrEqual,
    And,
    Or,
    Unless,
    /// Removes the observations above a value from a histogram.
    TrimUpper,
    /// Removes the observations below a value from a histogram.
    TrimLower,
}

impl Operator {
    const SYMBOLS: [(Operator, &'static str); 18] = [
        (Operator::Add, "+"),
        (Operator::Sub, "-"),
        (Operator::Mul, "*"),
        (Operator::Div, "/"),
        (Operator::Mod, "%"),
        (Operator::Pow, "^"),
        (Operator::Atan2, "atan2"),
        (Operator::Equal, "=="),
        (Operator::NotEqual, "!="),
        (Operator::Less, "<"),
        (Operator::Greater, ">"),
        (Operator::LessOrEqual, "<="),
        (Operator::GreaterOrEqual, ">="),
        (Operator::And, "and"),
        (Operator::Or, "or"),
        (Operator::Unless, "unless"),
        (Operator::TrimUpper, "</"),
        (Operator::TrimLower, ">/"),
    ];

    pub(crate) fn of(text: &str) -> Option<Self> {
        Self::SYMBOLS
            .iter()
            .find(|(_, symbol)| symbol.eq_ignore_ascii_case(text))
            .map(|(operator, _)| *operator)
    }

    pub(crate) fn symbol(self) -> &'static str {
        let known = Self::SYMBOLS.iter().find(|(operator, _)| *operator == self);
        known.map(|(_, symbol)| *symbol).expect("the table has all operators")
    }

    pub(crate) fn is_set(self) -> bool {
        matches!(self, Operator::And | Operator::Or | Operator::Unless)
    }

    pub(crate) fn is_trim(self) -> bool {
        matches!(self, Operator::TrimUpper | Operator::TrimLower)
    }

    pub(crate) fn is_comparison(self) -> bool {
        use Operator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        matches!(self, Equal | NotEqual | Less | Greater | LessOrEqual | GreaterOrEqual)
    }
}

/// Vector matching of a binary operator: the labels that pair up series, and the match cardinality.
#[derive(Clone, Debug, Default)]
pub(crate) struct Matching {
    /// True for `on (labels)`, false for `ignoring (labels)`.
    pub(crate) on: bool,
    pub(crate) labels: Vec<String>,
    pub(crate) side: Side,
    /// Labels that `group_left` or `group_right` copies from the "one" side of the match.
    pub(crate) include: Vec<String>,
    pub(crate) return_bool: bool,
    /// The values that replace a missing match. As in Prometheus, `group_right` swaps their sides: the first always
    /// fills the "many" side.
    pub(crate) fill_left: Option<f64>,
    pub(crate) fill_right: Option<f64>,
}

impl Matching {
    pub(crate) fn fills(&self) -> bool {
        self.fill_left.is_some() || self.fill_right.is_some()
    }

    /// The labels that must be equal for two series to match.
    pub(crate) fn key(&self, labels: &Labels) -> Labels {
        if self.on { labels.only(&self.labels) } else { labels.without_name().without(&self.labels) }
    }
}

/// Which operand is the "many" side of a vector match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Side {
    #[default]
    Neither,
    /// Many-to-one matching (`group_left`).
    Left,
    /// One-to-many matching (`group_right`).
    Right,
}

/// Returns the output labels of `absent()`: the labels that occur once in the selector, with an equality
/// matcher.
pub(crate) fn implied_labels(matchers: &[Matcher]) -> Labels {
    use super::labels::{METRIC_NAME, MatchOp};
    let once = |name: &str| matchers.iter().filter(|matcher| matcher.name == name).count() == 1;
    matchers
        .iter()
        .filter(|matcher| matcher.op == MatchOp::Equal && matcher.name != METRIC_NAME && once(&matcher.name))
        .map(|matcher| (matcher.name.as_str(), matcher.value.as_str()))
        .collect()
}
