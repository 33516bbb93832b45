//! The TraceQL abstract syntax tree. It is serializable, so the front node can send it to storage nodes
//! unchanged.

use oteld_query_foundation::subquery::Subquery;
use serde::{Deserialize, Serialize};

/// An expression that selects spans of a trace. A trace matches if the resulting spanset is not empty.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Spanset {
    /// The spans that match a predicate: `{ … }`.
    Filter(Expr),
    /// The union of all operands, provided that none is empty: `{ … } && { … }`.
    And(Vec<Spanset>),
    /// The union of all operands: `{ … } || { … }`.
    Or(Vec<Spanset>),
    /// A structural operator, which selects spans of `right` by their tree relation to spans of `left`:
    /// `{ … } >> { … }`.
    Related { left: Box<Spanset>, relation: Relation, choice: StructuralMode, right: Box<Spanset> },
    /// A spanset followed by pipeline stages: `{ … } | count() > 2`.
    Pipeline { of: Box<Spanset>, stages: Vec<Stage> },
}

impl Spanset {
    /// Every span: `{ }`.
    pub fn all() -> Self {
        Spanset::Filter(Expr::Const(true))
    }

    /// Returns whether a span's match can depend on the other spans of its trace.
    pub fn needs_whole_traces(&self) -> bool {
        let mut has_trace_field = false;
        self.fields(&mut |field| has_trace_field |= field.is_trace_level());
        let root = match self {
            Spanset::Pipeline { of, stages }
                if stages.iter().all(|stage| matches!(stage, Stage::Select(_))) =>
            {
                of
            }
            root => root,
        };
        has_trace_field || !matches!(root, Spanset::Filter(_))
    }

    /// Calls `visit` for each field that the query references.
    pub fn fields<'a>(&'a self, visit: &mut dyn FnMut(&'a Field)) {
        match self {
            Spanset::Filter(expr) => expr.fields(visit),
            Spanset::And(parts) | Spanset::Or(parts) => parts.iter().for_each(|part| part.fields(visit)),
            Spanset::Related { left, right, .. } => {
                left.fields(visit);
                right.fields(visit);
            }
            Spanset::Pipeline { of, stages } => {
                of.fields(visit);
                stages.iter().for_each(|stage| stage.fields(visit));
            }
        }
    }

    /// Returns the query's conditions on single spans, split at `&&`, `||` and `!`.
    pub(crate) fn conditions(&self) -> Vec<&Expr> {
        match self {
            Spanset::Filter(expr) => expr.conditions(),
            Spanset::And(parts) | Spanset::Or(parts) => parts.iter().flat_map(Spanset::conditions).collect(),
            Spanset::Related { left, right, .. } => [left.conditions(), right.conditions()].concat(),
            Spanset::Pipeline { of, stages } => {
                let of_stages = stages.iter().flat_map(|stage| match stage {
                    Stage::Filter(filter) => filter.conditions(),
                    Stage::ByCondition(condition) => condition.conditions(),
                    _ => Vec::new(),
                });
                of_stages.chain(of.conditions()).collect()
            }
        }
    }

    /// Returns the operands of the query's semi-joins.
    pub fn subqueries(&mut self) -> Vec<&mut Subquery> {
        match self {
            Spanset::Filter(expr) => expr.subqueries(),
            Spanset::And(parts) | Spanset::Or(parts) => {
                parts.iter_mut().flat_map(Spanset::subqueries).collect()
            }
            Spanset::Related { left, right, .. } => {
                [left, right].into_iter().flat_map(|side| side.subqueries()).collect()
            }
            Spanset::Pipeline { of, stages } => {
                let of_stages = stages.iter_mut().flat_map(|stage| match stage {
                    Stage::Filter(filter) => filter.subqueries(),
                    Stage::ByCondition(condition) => condition.subqueries(),
                    _ => Vec::new(),
                });
                of_stages.chain(of.subqueries()).collect()
            }
        }
    }
}

/// The relation of one span to another in the trace tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// `>`: the right span is a direct child of the left span.
    Child,
    /// `>>`: the right span is a descendant of the left span.
    Descendant,
    /// `<`: the right span is the parent of the left span.
    Parent,
    /// `<<`: the right span is an ancestor of the left span.
    Ancestor,
    /// `~`: the two spans have the same parent.
    Sibling,
}

impl Relation {
    /// Returns the relation with the two spans swapped, such as `Parent` for `Child`.
    pub fn inverse(self) -> Self {
        match self {
            Relation::Child => Relation::Parent,
            Relation::Parent => Relation::Child,
            Relation::Descendant => Relation::Ancestor,
            Relation::Ancestor => Relation::Descendant,
            Relation::Sibling => Relation::Sibling,
        }
    }
}

/// Which spans a structural operator returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StructuralMode {
    /// The right-hand spans that have the relation: `>>`.
    Related,
    /// The right-hand spans that do not have the relation: `!>>`.
    Unrelated,
    /// The related spans from both sides: `&>>`.
    Both,
}

/// A pipeline stage, which transforms the spansets of one trace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Stage {
    /// Filters each spanset with another spanset expression: `| { … }`.
    Filter(Spanset),
    /// Splits each spanset into one group per value: `| by(resource.service.name)`.
    By(SpanValue),
    /// Merges all spansets into one: `| coalesce()`.
    Coalesce,
    /// Adds fields to the output without filtering: `| select(span.http.url)`.
    Select(Vec<Field>),
    /// Keeps the spansets that satisfy an aggregate comparison: `| count() > 2`.
    Having { left: SetValue, op: Op, right: SetValue },
    /// Splits each spanset by a condition: `| by(duration > 1s)`.
    ByCondition(Expr),
}

impl Stage {
    fn fields<'a>(&'a self, visit: &mut dyn FnMut(&'a Field)) {
        match self {
            Stage::Filter(spanset) => spanset.fields(visit),
            Stage::By(value) => value.each(visit),
            Stage::ByCondition(condition) => condition.fields(visit),
            Stage::Coalesce => {}
            Stage::Select(fields) => fields.iter().for_each(visit),
            Stage::Having { left, right, .. } => {
                let mut of = |aggregate: &'a Aggregate| {
                    aggregate.of.iter().for_each(|value| value.each(visit));
                };
                left.each(&mut of);
                right.each(&mut of);
            }
        }
    }
}

/// A TraceQL metrics query, which returns time series.
#[derive(Clone, Debug, PartialEq)]
pub enum MetricsQuery {
    Series {
        /// The distinct metrics functions of `expression`. Each takes one scan.
        aggregations: Vec<Aggregation>,
        expression: SeriesExpr,
        /// The maximum number of exemplars, if the query has the hint `exemplars`.
        exemplars_max: Option<usize>,
        sample: SampleHint,
    },
    /// `compare()`, which cannot be part of an expression.
    Compare(Comparison, SampleHint),
}

/// The hint `sample`, with which a query accepts an estimate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SampleHint {
    Exact,
    /// `sample=true`: as many traces as a useful estimate needs.
    Adaptive,
    /// `sample=0.1`: at least this share of the traces, which is above 0 and at most 1.
    Share(f64),
}

/// An expression over the series of metrics functions: `100 * ({ … } | rate()) / ({ … } | rate())`.
#[derive(Clone, Debug, PartialEq)]
pub enum SeriesExpr {
    /// The series of the query's aggregation with this index.
    Aggregation(usize),
    Scalar(f64),
    Arithmetic {
        op: ArithmeticOp,
        left: Box<SeriesExpr>,
        right: Box<SeriesExpr>,
    },
    Pipeline {
        of: Box<SeriesExpr>,
        stages: Vec<SeriesStage>,
    },
}

/// `{ … } | compare({ … }, values_max, start, end)`: counts attribute values in a selection and in the other spans.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    pub of: Spanset,
    pub selection: Spanset,
    /// The maximum number of values per attribute, for the selection and for the baseline.
    pub values_max: usize,
    /// Selected spans start after the first time, and no later than the second.
    pub window_unix_nano: Option<(u64, u64)>,
}

/// A metrics function of a spanset: `{ … } | rate() by (resource.service.name)`.
#[derive(Clone, Debug, PartialEq)]
pub struct Aggregation {
    pub of: Spanset,
    pub function: MetricsFunction,
    /// The field to aggregate; `None` to count spans.
    pub field: Option<Field>,
    pub by: Vec<Field>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum MetricsFunction {
    /// `rate()`: spans per second.
    Rate,
    Count,
    Min,
    Max,
    Sum,
    Avg,
    /// `quantile_over_time`: one series per listed quantile.
    Quantiles(Vec<f64>),
    /// `histogram_over_time`: one series per power-of-two bucket.
    Histogram,
}

/// A stage applied to the output series of a metrics query.
#[derive(Clone, Debug, PartialEq)]
pub enum SeriesStage {
    /// `topk`: keeps the k largest values at each timestamp.
    Top(usize),
    /// `bottomk`: keeps the k smallest values at each timestamp.
    Bottom(usize),
    /// Keeps the samples that satisfy a comparison with a constant.
    Having { op: Op, value: f64 },
}

/// An arithmetic expression over constants and operands of type `T` (fields or aggregates).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Computed<T> {
    Of(T),
    Value(Value),
    Arithmetic { op: ArithmeticOp, left: Box<Computed<T>>, right: Box<Computed<T>> },
}

/// An expression evaluated per span: `span.bytes / 1024`.
pub type SpanValue = Computed<Field>;

/// An expression evaluated per spanset: `max(duration) - min(duration)`.
pub type SetValue = Computed<Aggregate>;

impl<T> Computed<T> {
    /// Calls `visit` for each non-constant operand.
    pub fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a T)) {
        match self {
            Computed::Of(value) => visit(value),
            Computed::Value(_) => {}
            Computed::Arithmetic { left, right, .. } => {
                left.each(visit);
                right.each(visit);
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArithmeticOp {
    Add,
    Sub,
    Mul,
    Div,
    /// The modulo operator, `%`.
    Mod,
    Pow,
}

/// An aggregate over a spanset, such as `avg(duration)`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Aggregate {
    pub function: AggregateFunction,
    /// The value to aggregate; `None` for `count()`.
    pub of: Option<SpanValue>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AggregateFunction {
    Count,
    Min,
    Max,
    Sum,
    Avg,
}

/// A predicate on a single span.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Expr {
    Const(bool),
    /// Compares a field with a constant. False for every operator if the field is missing or has a different
    /// type.
    Compare {
        field: Field,
        op: Op,
        value: Value,
    },
    /// Compares two arbitrary span expressions: `span.sent > 2 * span.received`.
    CompareComputed {
        left: SpanValue,
        op: Op,
        right: SpanValue,
    },
    /// Tests whether the field is present: `field != nil`.
    Exists(Field),
    /// Matches if attribute `key` of the span, its resource or any of its events equals `value` as text. Used
    /// for Jaeger and Tempo tag searches; it has no TraceQL syntax.
    Text {
        key: String,
        value: String,
    },
    /// `contains("text")`: any field of the span has the text. Not part of Tempo's TraceQL.
    Contains(String),
    /// `trace:id in logs("…")`: a line that passes a LogQL query has the span's trace id. Not part of Tempo's TraceQL.
    InLogs(Subquery),
    /// `span:id in exceptions("…")`: an exception record of the span passes a LogQL filter. Not part of Tempo's TraceQL.
    InExceptions(Subquery),
    Not(Box<Expr>),
    And(Vec<Expr>),
    Or(Vec<Expr>),
    /// `any(condition)`: the condition holds for some event or link of the span, whichever one the enclosing conditions
    /// refer to. Not part of Tempo's TraceQL.
    Any(Box<Expr>),
}

impl Expr {
    /// Builds a predicate that `field` contains the substring `part`.
    pub fn contains(field: Field, part: &str) -> Self {
        let pattern = format!("(?s:.*{}.*)", regex::escape(part));
        Expr::Compare { field, op: Op::Regex, value: Value::Text(pattern) }
    }

    fn conditions(&self) -> Vec<&Expr> {
        match self {
            Expr::Not(expr) | Expr::Any(expr) => expr.conditions(),
            Expr::And(parts) | Expr::Or(parts) => parts.iter().flat_map(Expr::conditions).collect(),
            condition => vec![condition],
        }
    }

    fn subqueries(&mut self) -> Vec<&mut Subquery> {
        match self {
            Expr::InLogs(logs) | Expr::InExceptions(logs) => vec![logs],
            Expr::Not(expr) | Expr::Any(expr) => expr.subqueries(),
            Expr::And(parts) | Expr::Or(parts) => parts.iter_mut().flat_map(Expr::subqueries).collect(),
            _ => Vec::new(),
        }
    }

    /// Calls `visit` for each field that the expression references.
    pub fn fields<'a>(&'a self, visit: &mut dyn FnMut(&'a Field)) {
        match self {
            Expr::Const(_)
            | Expr::Text { .. }
            | Expr::Contains(_)
            | Expr::InLogs(_)
            | Expr::InExceptions(_) => {}
            Expr::Compare { field, .. } | Expr::Exists(field) => visit(field),
            Expr::CompareComputed { left, right, .. } => {
                left.each(visit);
                right.each(visit);
            }
            Expr::Not(expr) | Expr::Any(expr) => expr.fields(visit),
            Expr::And(parts) | Expr::Or(parts) => parts.iter().for_each(|part| part.fields(visit)),
        }
    }
}

/// A span intrinsic or attribute that an expression can reference.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Field {
    Name,
    Status,
    StatusMessage,
    Kind,
    Duration,
    SpanId,
    ParentId,
    TraceId,
    TraceState,
    /// Whether the span has no parent. Written `nestedSetParent < 0` in TraceQL.
    IsRoot,
    TraceDuration,
    RootName,
    RootServiceName,
    ScopeName,
    ScopeVersion,
    EventName,
    /// Nanoseconds from the start of the span to the event.
    EventTimeSinceStart,
    LinkSpanId,
    LinkTraceId,
    ChildCount,
    /// The span's left bound in the nested set model of the trace tree. For a root, `NestedSetParent` is -1.
    NestedSetLeft,
    NestedSetRight,
    NestedSetParent,
    Attribute {
        scope: AttributeScope,
        key: String,
    },
}

impl Field {
    /// Returns whether computing the field requires all spans of the trace.
    pub fn is_trace_level(&self) -> bool {
        matches!(
            self,
            Field::TraceDuration
                | Field::RootName
                | Field::RootServiceName
                | Field::ChildCount
                | Field::NestedSetLeft
                | Field::NestedSetRight
                | Field::NestedSetParent
        )
    }

    /// Returns whether the field's type is a duration.
    pub fn is_duration(&self) -> bool {
        matches!(self, Field::Duration | Field::TraceDuration | Field::EventTimeSinceStart)
    }

    /// Returns whether the field belongs to span events, with one value per event.
    pub fn is_event_level(&self) -> bool {
        let attribute = matches!(self, Field::Attribute { scope: AttributeScope::Event, .. });
        attribute || matches!(self, Field::EventName | Field::EventTimeSinceStart)
    }

    /// Returns whether the field belongs to span links, with one value per link.
    pub fn is_link_level(&self) -> bool {
        let attribute = matches!(self, Field::Attribute { scope: AttributeScope::Link, .. });
        attribute || matches!(self, Field::LinkSpanId | Field::LinkTraceId)
    }
}

/// The scope in which an attribute is looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AttributeScope {
    /// Unscoped `.key`: the span attribute, falling back to the resource attribute.
    Any,
    Resource,
    Span,
    /// Any event of the span.
    Event,
    /// Any link of the span.
    Link,
    Instrumentation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    Eq,
    Ne,
    /// `=~`: the regular expression must match the whole value.
    Regex,
    NotRegex,
    Lt,
    Le,
    Gt,
    Ge,
}

impl Op {
    /// Returns the equivalent operator for swapped operands, or `None` for regular expression operators.
    pub fn flipped(self) -> Option<Op> {
        match self {
            Op::Eq | Op::Ne => Some(self),
            Op::Lt => Some(Op::Gt),
            Op::Le => Some(Op::Ge),
            Op::Gt => Some(Op::Lt),
            Op::Ge => Some(Op::Le),
            Op::Regex | Op::NotRegex => None,
        }
    }
}

/// The value that a field is compared with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    Text(String),
    Int(i64),
    Float(f64),
    /// A duration in nanoseconds.
    Duration(i64),
    Bool(bool),
    /// OTLP's `StatusCode`.
    Status(u8),
    /// OTLP's `SpanKind`.
    Kind(u8),
}

/// Status names, indexed by OTLP `StatusCode`.
pub const STATUS_NAMES: [&str; 3] = ["unset", "ok", "error"];

/// Span kind names, indexed by OTLP `SpanKind`.
pub const KIND_NAMES: [&str; 6] = ["unspecified", "internal", "server", "client", "producer", "consumer"];

/// Returns the name of a span kind, or `unspecified` if OTLP does not define it.
pub fn kind_name(kind: u8) -> &'static str {
    KIND_NAMES.get(usize::from(kind)).copied().unwrap_or(KIND_NAMES[0])
}

/// Returns the name of a status code, or `unset` if OTLP does not define it.
pub fn status_name(code: u8) -> &'static str {
    STATUS_NAMES.get(usize::from(code)).copied().unwrap_or(STATUS_NAMES[0])
}
