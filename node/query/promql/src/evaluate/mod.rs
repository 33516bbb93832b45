//! PromQL evaluation on the front node. Each expression is evaluated for all steps at once, so labels are
//! processed once per series instead of once per step.
//!
//! An operator charges memory before allocating it. A single histogram or label set is charged once its size
//! is known. When the operator returns, the size of its result replaces its charges and its inputs' charges.

mod aggregate;
mod annotations;
mod binary;
mod cell;
mod column;
mod extended;
mod functions;
mod histogram;
mod histogram_sum;
mod increase;
mod info;
mod matching;
mod native;
mod over_histograms;
mod over_range;
mod partial;
mod per_series;
mod relabel;
mod samples;
mod select;
mod sort;
pub(super) mod sum;
mod trim;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use oteld_columnar::scan::{MemoryReservation, ScanBudget};
use oteld_env::cancellation_point;
use oteld_query_foundation::labels::cancellable_cmp;
use oteld_query_foundation::timeline::Timeline;
use oteld_query_foundation::{Limits, QueryError};

use super::ast::{AbsentOf, Node};
use super::labels::{Labels, label_bytes};
use super::leaf::check_limit;
use super::merge::Series;
use super::native::NativeHistogram;
use super::plan::{Plan, Root};
use super::syntax::Position;
use super::{Histograms, is_stale};
pub(crate) use annotations::Annotations;
use annotations::{Finding, Findings};
pub(crate) use column::Column;
pub(crate) use partial::Aggregator;
pub(crate) use partial::Group;
pub(crate) use per_series::Stage;
pub(crate) use per_series::{SeriesEvaluator, constant};

/// The result data of a PromQL query. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq)]
pub enum Data {
    Scalar {
        time_ms: i64,
        value: f64,
    },
    String {
        time_ms: i64,
        value: String,
    },
    /// An instant vector. Ordered by value for `sort` and `topk`, otherwise by labels if the expression
    /// preserves that order.
    Vector {
        time_ms: i64,
        samples: Vec<(Labels, Sample)>,
    },
    /// A range result, with series sorted by labels.
    Matrix(Vec<MatrixSeries>),
}

/// A series of a range result, with (Unix milliseconds, value) samples in time order.
#[derive(Clone, Debug, PartialEq)]
pub struct MatrixSeries {
    pub labels: Labels,
    pub samples: Vec<(i64, f64)>,
    pub histograms: Vec<(i64, Arc<NativeHistogram>)>,
}

/// A sample value: a float or a native histogram.
#[derive(Clone, Debug, PartialEq)]
pub enum Sample {
    Float(f64),
    Histogram(Arc<NativeHistogram>),
}

/// A query result with its annotations for the client.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryOutput {
    pub data: Data,
    /// Warnings that the result may be incorrect.
    pub warnings: BTreeSet<String>,
    /// Informational annotations about likely mistakes in the query.
    pub infos: BTreeSet<String>,
    /// Whether a step's labels or value could differ in a query with another range: streams collided, or a series has
    /// delta temporality. Its total starts with the range, and each point affects the steps back to its start time.
    pub is_range_dependent: bool,
    /// The number of samples that the selectors have read. Each counts once, even if several steps use it.
    pub samples_read: usize,
}

fn result_data(value: Value, instant: bool, when: &Timeline) -> Data {
    let time_ms = when.start_ms;
    if instant {
        return match value {
            Value::Scalar(values) => Data::Scalar { time_ms, value: values[0] },
            Value::String(value) => Data::String { time_ms, value },
            Value::Vector(columns) => Data::Vector {
                time_ms,
                samples: columns.into_iter().filter_map(|c| c.at(0).map(|v| (c.labels, v))).collect(),
            },
        };
    }
    let columns = match value {
        Value::Vector(columns) => columns,
        Value::Scalar(values) => {
            vec![Column::floats(Labels::default(), values.into_iter().map(Some).collect())]
        }
        Value::String(_) => Vec::new(),
    };
    let mut matrix: Vec<MatrixSeries> = columns
        .into_iter()
        .map(|column| {
            let float = |(step, value): (usize, Option<f64>)| Some((when.at(step), value?));
            let histogram = |(step, value): (usize, Option<_>)| Some((when.at(step), value?));
            MatrixSeries {
                labels: column.labels,
                samples: column.values.into_iter().enumerate().filter_map(float).collect(),
                histograms: column.histograms.into_iter().enumerate().filter_map(histogram).collect(),
            }
        })
        .filter(|series| !series.samples.is_empty() || !series.histograms.is_empty())
        .collect();
    matrix.sort_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
    Data::Matrix(matrix)
}

/// The value of an expression at all steps.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Scalar(Vec<f64>),
    String(String),
    Vector(Vec<Column>),
}

pub(crate) struct Evaluator<'a> {
    selected: &'a [Vec<Series>],
    /// For each selector, the aggregation that the storage nodes computed, if any.
    aggregated: &'a [Option<&'a Aggregator>],
    lookback_ms: i64,
    limits: &'a Limits,
    budget: &'a ScanBudget,
    /// Memory reservation for the live intermediate values.
    reservation: MemoryReservation<'a>,
    /// Whether an operator has created label text. Until then, all text is charged as part of the replies.
    has_computed_labels: bool,
    pub(crate) notes: Annotations,
}

impl<'a> Evaluator<'a> {
    pub(crate) fn new(
        plan: &Plan,
        selected: &'a [Vec<Series>],
        aggregated: &'a [Option<&'a Aggregator>],
        limits: &'a Limits,
        budget: &'a ScanBudget,
    ) -> Self {
        Evaluator {
            selected,
            aggregated,
            lookback_ms: plan.lookback_ms,
            limits,
            budget,
            reservation: budget.reservation(),
            has_computed_labels: false,
            notes: Annotations::default(),
        }
    }

    /// Evaluates the whole query. The result stays charged until the budget is dropped.
    pub(crate) fn finish(mut self, plan: &Plan) -> Result<QueryOutput, QueryError> {
        let when = plan.timeline;
        let data = match &plan.root {
            Root::Range(range) => self.raw_range(range, &when)?,
            Root::Samples(window) => self.raw_samples(window)?,
            Root::Node(node) => {
                let value = self.node(node, &when)?;
                if let Value::Vector(columns) = &value {
                    check_limit("series", columns.len(), self.limits.series_max)?;
                }
                result_data(value, plan.instant, &when)
            }
        };
        self.reservation.keep();
        Ok(self.notes.into_output(data))
    }

    /// Evaluates an expression. Recurses once per operator, so it leaves the work to functions with their own frames.
    pub(crate) fn node(&mut self, node: &Node, when: &Timeline) -> Result<Value, QueryError> {
        cancellation_point();
        let held_before = self.reservation.bytes();
        let value = match node {
            Node::Number(number) => self.per_step(when, |_| *number).map(Value::Scalar),
            Node::String(text) => Ok(Value::String(text.clone())),
            Node::Select { selector, shift } => self.instant(*selector, *shift, when).map(Value::Vector),
            Node::SelectTimestamp { selector, shift } => {
                self.timestamps(*selector, *shift, when).and_then(without_names).map(Value::Vector)
            }
            Node::SelectStartTime { selector, shift } => {
                self.instant(*selector, *shift, when).and_then(without_names).map(Value::Vector)
            }
            Node::OverRange { function, range, args, at } => self
                .over_range(*function, range, args, *at, when)
                .and_then(merge_duplicates)
                .map(Value::Vector),
            Node::Call { function, args, at, .. } if sort::is_sort(function) => {
                self.sort(function, args, *at, when).map(Value::Vector)
            }
            Node::Call { function, args, args_at, .. } => self.call(function, args, args_at, when),
            Node::Absent { of, labels } => self.absent(of, labels, when).map(Value::Vector),
            Node::Info { expr, selector, shift, labels } => {
                self.info(expr, (*selector, *shift), labels, when).map(Value::Vector)
            }
            Node::Negate(inner) => self.node(inner, when).and_then(|value| match value {
                Value::Scalar(values) => Ok(Value::Scalar(values.into_iter().map(|value| -value).collect())),
                other => binary::negate(vector(other)?, &mut self.reservation).map(Value::Vector),
            }),
            Node::Aggregate { op, expr, param, grouping, pushed_selector, at, param_at } => {
                let pushed = pushed_selector.and_then(|selector| *self.aggregated.get(selector)?);
                let param = (param.as_deref(), *param_at);
                self.aggregate((*op, grouping), (expr, *at), param, pushed, when).map(Value::Vector)
            }
            Node::Binary { op, lhs, rhs, matching, at } => {
                let lhs = self.node(lhs, when)?;
                let rhs = self.node(rhs, when)?;
                self.binary(*op, lhs, rhs, matching, *at, when)
            }
        };
        self.charge_result(value?, held_before, when)
    }

    /// Replaces the charges above `held_before` with the size of an operator's result. Its inputs have been dropped.
    fn charge_result(
        &mut self,
        value: Value,
        held_before: usize,
        when: &Timeline,
    ) -> Result<Value, QueryError> {
        self.reservation.release(self.reservation.bytes() - held_before);
        match &value {
            Value::Vector(columns) => {
                check_limit("samples", columns.len().saturating_mul(when.steps()), self.limits.samples_max)?;
                self.reservation.add(columns.iter().map(Column::bytes).sum())?;
                if self.has_computed_labels {
                    self.reservation
                        .add(columns.iter().map(|column| column.labels.text_share_bytes()).sum())?;
                }
            }
            Value::Scalar(values) => self.reservation.add(size_of_val(&values[..]))?,
            Value::String(_) => {}
        }
        Ok(value)
    }

    /// Builds a vector of `value(step)` for all steps.
    fn per_step<T>(&mut self, when: &Timeline, value: impl FnMut(usize) -> T) -> Result<Vec<T>, QueryError> {
        self.reservation.add(when.steps() * size_of::<T>())?;
        Ok((0..when.steps()).map(value).collect())
    }

    /// Converts a scalar to a vector with one series without labels.
    fn unlabelled(&mut self, values: &[f64], when: &Timeline) -> Result<Vec<Column>, QueryError> {
        Ok(vec![Column::floats(Labels::default(), self.per_step(when, |step| Some(values[step]))?)])
    }

    /// Sets a label to a computed value.
    fn set_label(&mut self, labels: &mut Labels, name: &str, value: &str) -> Result<(), QueryError> {
        self.has_computed_labels = true;
        // An insertion can double the capacity of the label set.
        self.reservation.add(label_bytes(name, value) + labels.shallow_bytes())?;
        labels.set(name, value);
        Ok(())
    }

    /// Appends a series that is already charged and checks the sample limit. Releases an empty series.
    fn push_column(
        &mut self,
        column: Column,
        kept: &mut Vec<Column>,
        when: &Timeline,
    ) -> Result<(), QueryError> {
        cancellation_point();
        if column.is_empty() {
            self.reservation.release(column.bytes());
        } else {
            kept.push(column);
            check_limit("samples", kept.len().saturating_mul(when.steps()), self.limits.samples_max)?;
        }
        Ok(())
    }

    pub(crate) fn vector(&mut self, node: &Node, when: &Timeline) -> Result<Vec<Column>, QueryError> {
        vector(self.node(node, when)?)
    }

    pub(crate) fn scalar(&mut self, node: &Node, when: &Timeline) -> Result<Vec<f64>, QueryError> {
        match self.node(node, when)? {
            Value::Scalar(values) => Ok(values),
            _ => Err(wrong_type("scalar")),
        }
    }

    fn absent(&mut self, of: &AbsentOf, labels: &Labels, when: &Timeline) -> Result<Vec<Column>, QueryError> {
        let columns = match of {
            AbsentOf::Vector(node) => self.vector(node, when)?,
            AbsentOf::Range(range) => {
                self.over_range(super::ast::RangeFunction::Present, range, &[], Position::default(), when)?
            }
        };
        let absent = |step: usize| columns.iter().all(|column| !column.is_at(step));
        let values = self.per_step(when, |step| absent(step).then_some(1.0))?;
        Ok(drop_empty(vec![Column::floats(labels.clone(), values)]))
    }
}

/// The text of a string argument.
pub(crate) fn text(node: &Node) -> Result<&str, QueryError> {
    match node {
        Node::String(text) => Ok(text),
        _ => Err(wrong_type("string")),
    }
}

fn vector(value: Value) -> Result<Vec<Column>, QueryError> {
    match value {
        Value::Vector(columns) => Ok(columns),
        _ => Err(wrong_type("instant vector")),
    }
}

fn wrong_type(expected: &str) -> QueryError {
    QueryError::bad(format!("expected type {expected}"))
}

/// Applies `f` to every float sample and drops the metric name.
pub(crate) fn map(columns: Vec<Column>, f: impl Fn(f64) -> f64) -> Result<Vec<Column>, QueryError> {
    map_steps(columns, |_, value| Some(f(value)))
}

/// Applies `f(step, value)` to every float sample. Drops the metric name and all histogram samples.
pub(crate) fn map_steps(
    mut columns: Vec<Column>,
    f: impl Fn(usize, f64) -> Option<f64>,
) -> Result<Vec<Column>, QueryError> {
    for column in &mut columns {
        cancellation_point();
        column.histograms = Vec::new();
        for (step, value) in column.values.iter_mut().enumerate() {
            *value = value.and_then(|value| f(step, value));
        }
    }
    without_names(columns)
}

pub(crate) fn without_names(mut columns: Vec<Column>) -> Result<Vec<Column>, QueryError> {
    for column in &mut columns {
        cancellation_point();
        column.labels = column.labels.without_metadata();
    }
    merge_duplicates(columns)
}

pub(crate) fn drop_empty(mut columns: Vec<Column>) -> Vec<Column> {
    columns.retain(|column| !column.is_empty());
    // Only the remaining series are charged.
    columns.shrink_to(2 * columns.len());
    columns
}

/// Merges series with identical labels. Fails if two of them have a value at the same step.
pub(crate) fn merge_duplicates(columns: Vec<Column>) -> Result<Vec<Column>, QueryError> {
    let columns = drop_empty(columns);
    let mut by_labels: HashMap<&Labels, usize> = HashMap::with_capacity(columns.len());
    let slots = columns.iter().map(|column| {
        let next = by_labels.len();
        *by_labels.entry(&column.labels).or_insert(next)
    });
    let slots: Vec<usize> = slots.collect();
    if by_labels.len() == columns.len() {
        return Ok(columns);
    }
    let mut united: Vec<Column> = Vec::with_capacity(by_labels.len());
    for (column, slot) in columns.into_iter().zip(slots) {
        if let Some(kept) = united.get_mut(slot) {
            for step in (0..column.values.len()).filter(|step| column.is_at(*step)) {
                if kept.is_at(step) {
                    return Err(QueryError::bad("vector cannot contain metrics with the same labelset"));
                }
                kept.set(step, column.at(step));
            }
        } else {
            united.push(column);
        }
    }
    Ok(united)
}
