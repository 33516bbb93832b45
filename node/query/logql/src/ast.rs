//! The LogQL abstract syntax tree, independent of the query's time range and of the data.

use oteld_query_foundation::subquery::Subquery;
use serde::{Deserialize, Serialize};

pub use oteld_query_foundation::labels::MatchOp;

/// A parsed query.
#[derive(Clone, Debug, PartialEq)]
pub enum Query {
    Logs(LogQuery),
    Metric(MetricExpr),
}

/// A stream selector followed by pipeline stages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LogQuery {
    pub selector: Vec<Matcher>,
    pub stages: Vec<Stage>,
}

impl LogQuery {
    /// Returns the operands of the query's semi-joins.
    pub fn subqueries(&mut self) -> Vec<&mut Subquery> {
        let stages = self.stages.iter_mut();
        stages
            .flat_map(
                |stage| if let Stage::Filter(filter) = stage { filter.subqueries() } else { Vec::new() },
            )
            .collect()
    }
}

/// A label matcher in a stream selector or label filter, such as `app="api"`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Matcher {
    pub name: String,
    pub op: MatchOp,
    pub value: String,
}

/// A stage of a log pipeline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Stage {
    Line(LineFilter),
    /// `contains("text")` or `!contains("text")`: tests all fields of the stored record. Not part of Loki's LogQL.
    Contains {
        text: String,
        negative: bool,
    },
    /// The `json` parser. `fields` holds (label, JSON path) pairs; if it is empty, all fields are extracted.
    Json {
        fields: Vec<(String, String)>,
    },
    /// The `logfmt` parser. `fields` holds (label, key) pairs; if it is empty, all keys are extracted.
    Logfmt {
        strict: bool,
        keep_empty: bool,
        fields: Vec<(String, String)>,
    },
    /// Reverses Promtail's `pack` stage: JSON fields become labels and `_entry` becomes the line.
    Unpack,
    /// Strips ANSI colour codes from the line.
    Decolorize,
    Pattern(String),
    Regexp(String),
    Filter(LabelFilter),
    LineFormat(String),
    LabelFormat(Vec<(String, LabelSource)>),
    Drop(Vec<LabelPick>),
    Keep(Vec<LabelPick>),
}

impl Stage {
    /// Returns whether the stage extracts labels from the line.
    pub fn is_parser(&self) -> bool {
        use Stage::{Json, Logfmt, Pattern, Regexp, Unpack};
        matches!(self, Json { .. } | Logfmt { .. } | Unpack | Pattern(_) | Regexp(_))
    }
}

/// A line filter such as `|= "a" or "b"`. A positive filter keeps lines that match any of the values; a
/// negative filter keeps lines that match none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LineFilter {
    pub op: LineOp,
    pub values: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LineOp {
    Contains,
    NotContains,
    /// `|~`: the line matches an unanchored regular expression.
    Match,
    NotMatch,
    /// `|>`: the line matches a pattern in which `<_>` is a wildcard.
    Pattern,
    NotPattern,
    /// `|= ip(...)`: the line contains an IP address that matches the given address, range or network.
    Ip,
    NotIp,
}

/// A predicate on labels. `And` and `Or` are flat lists, so only parentheses add depth to the tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LabelFilter {
    Matches(Matcher),
    Compare {
        name: String,
        op: CompareOp,
        value: Quantity,
    },
    And(Vec<LabelFilter>),
    Or(Vec<LabelFilter>),
    /// Tests whether a label holds an IP address inside `range` (or outside it, if `negative`).
    Ip {
        name: String,
        negative: bool,
        range: String,
    },
    /// `name in traces("…")`: the label is the id of a trace that matches a TraceQL query. Not part of Loki's LogQL.
    InTraces {
        name: String,
        traces: Subquery,
    },
    /// `any(name="…")`: a label or an element of its array passes `test`, which is a positive matcher or a comparison. Not part
    /// of Loki's LogQL.
    AnyElement {
        test: Box<LabelFilter>,
        negative: bool,
    },
}

impl LabelFilter {
    fn subqueries(&mut self) -> Vec<&mut Subquery> {
        match self {
            LabelFilter::InTraces { traces, .. } => vec![traces],
            LabelFilter::And(parts) | LabelFilter::Or(parts) => {
                parts.iter_mut().flat_map(Self::subqueries).collect()
            }
            LabelFilter::Matches(_)
            | LabelFilter::Compare { .. }
            | LabelFilter::Ip { .. }
            | LabelFilter::AnyElement { .. } => Vec::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareOp {
    Equal,
    NotEqual,
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
}

/// The literal that a label is compared with. The variant determines how the label value is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Quantity {
    Number(f64),
    /// A duration in seconds.
    Duration(f64),
    Bytes(f64),
}

/// The source of a value that `label_format` sets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LabelSource {
    Rename(String),
    Template(String),
}

/// An argument of `drop` or `keep`: a label name with an optional matcher on its value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LabelPick {
    pub name: String,
    pub matcher: Option<Matcher>,
}

/// A metric query expression, which evaluates to a scalar or a vector.
#[derive(Clone, Debug, PartialEq)]
pub enum MetricExpr {
    Range(RangeAggregation),
    Aggregate {
        op: VectorOp,
        parameter: Option<f64>,
        grouping: Option<Grouping>,
        of: Box<MetricExpr>,
    },
    Binary {
        op: BinaryOp,
        returns_bool: bool,
        matching: Matching,
        sides: Box<(MetricExpr, MetricExpr)>,
    },
    LabelReplace {
        rule: LabelReplace,
        of: Box<MetricExpr>,
    },
    Scalar(f64),
    /// `vector(s)`: one sample without labels at every step.
    Vector(f64),
}

/// A range aggregation: `op({selector} stages [range] offset o)`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RangeAggregation {
    pub op: RangeOp,
    /// The quantile, for `quantile_over_time`.
    pub parameter: Option<f64>,
    pub query: LogQuery,
    pub unwrap: Option<Unwrap>,
    pub range_nanos: u64,
    pub offset_nanos: i64,
    /// The `by` or `without` clause that determines the labels of the output series.
    pub grouping: Option<Grouping>,
}

impl RangeAggregation {
    /// Same as [`LogQuery::subqueries`], including the filters after `unwrap`.
    pub fn subqueries(&mut self) -> Vec<&mut Subquery> {
        let filters = self.unwrap.iter_mut().flat_map(|unwrap| &mut unwrap.filters);
        self.query.subqueries().into_iter().chain(filters.flat_map(LabelFilter::subqueries)).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeOp {
    Count,
    Rate,
    Bytes,
    BytesRate,
    /// `sum_over_time`: the sum of the label values that the `unwrap` stage extracts.
    Sum,
    Avg,
    Min,
    Max,
    StdDev,
    StdVar,
    /// `quantile_over_time`, with the quantile in [`RangeAggregation::parameter`].
    Quantile,
    First,
    Last,
    /// `absent_over_time`: 1 if the window contains no rows.
    Absent,
    /// `rate_counter`: the per-second rate of a counter, adjusted for resets.
    RateCounter,
}

impl RangeOp {
    /// Returns whether the operation requires an `unwrap` stage to supply its sample values.
    pub fn needs_unwrap(self) -> bool {
        matches!(self, RangeOp::Sum | RangeOp::Avg | RangeOp::Min | RangeOp::Max) || self.needs_values()
    }

    /// Returns whether the operation needs every individual sample of a range window. If so, storage nodes
    /// cannot pre-aggregate the samples.
    pub fn needs_values(self) -> bool {
        use RangeOp::{First, Last, Quantile, RateCounter, StdDev, StdVar};
        matches!(self, StdDev | StdVar | Quantile | First | Last | RateCounter)
    }

    /// Returns whether the operation is additive: its value over two sets of rows is the sum of its values
    /// over each.
    pub fn is_additive(self) -> bool {
        matches!(self, RangeOp::Count | RangeOp::Rate | RangeOp::Bytes | RangeOp::BytesRate | RangeOp::Sum)
    }
}

/// An `| unwrap label` stage and the label filters that follow it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Unwrap {
    pub label: String,
    pub conversion: Conversion,
    pub filters: Vec<LabelFilter>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Conversion {
    None,
    /// Parses the label as a duration, in seconds.
    Duration,
    Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VectorOp {
    Sum,
    Avg,
    Min,
    Max,
    Count,
    TopK,
    BottomK,
    /// Sorts an instant result in ascending order. Like `SortDesc`, it has no effect on range queries.
    Sort,
    SortDesc,
    StdDev,
    StdVar,
}

/// The string arguments of `label_replace(of, target, replacement, source, regex)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelReplace {
    pub target: String,
    pub replacement: String,
    pub source: String,
    /// Regular expression that must match the whole value of the source label.
    pub regex: String,
}

/// The grouping clause of an aggregation: `by (labels)` or `without (labels)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grouping {
    pub without: bool,
    pub labels: Vec<String>,
}

/// Vector matching of a binary operation: on all labels, `on (labels)` or `ignoring (labels)`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Matching {
    pub on: bool,
    pub labels: Vec<String>,
    pub group: Option<Group>,
}

/// A many-to-one matching modifier: `group_left (labels)` or `group_right (labels)`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// True for `group_right`, meaning that the right operand is the "many" side.
    pub right: bool,
    /// Labels copied into the result from the "one" side of the match.
    pub labels: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryOp {
    Add,
    Sub,
    Mul,
    Div,
    Mod,
    Pow,
    Compare(CompareOp),
    And,
    Or,
    Unless,
}
