//! PromQL evaluation on the front node. Each expression is evaluated for all steps at once, so labels are
//! processed once per series instead of once per step.

mod aggregate;
mod binary;
mod functions;
mod histogram;
mod increase;
mod info;
mod native;
mod over_range;
mod relabel;
mod select;
mod sum;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use oteld_store::scan::{MemoryReservation, ScanBudget};
use serde::{Deserialize, Serialize};

use super::ast::{AbsentOf, Node, Shift};
use super::labels::Labels;
use super::leaf::check_limit;
use super::merge::{MergedReplies, Samples, Series, merge};
use super::native::NativeHistogram;
use super::plan::{Plan, Root, Timeline};
use super::push_down::{self, MergedStepValues, PushedDown};
use super::{Histograms, LeafReply, is_stale};
use crate::{Limits, QueryError};
pub(crate) use functions::is_function;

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
}

/// Warning and info annotations collected during evaluation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Annotations {
    pub(crate) warnings: BTreeSet<String>,
    pub(crate) infos: BTreeSet<String>,
}

impl Annotations {
    pub(crate) fn warn(&mut self, warning: impl Into<String>) {
        self.warnings.insert(format!("PromQL warning: {}", warning.into()));
    }

    pub(crate) fn inform(&mut self, info: impl Into<String>) {
        self.infos.insert(format!("PromQL info: {}", info.into()));
    }
}

/// Merges the storage nodes' replies to [`Plan::leaf_request`] and evaluates the query. Returns `None` if the
/// pushed-down results are unusable; the caller must then retry with [`Plan::sample_request`]. Blocking: do
/// not call it on an async runtime thread. `budget` tracks memory and cancellation.
///
/// # Errors
/// [`crate::QueryErrorKind::BadQuery`] if the data does not allow an operation (such as many-to-many
/// matching), [`crate::QueryErrorKind::Limit`] or [`crate::QueryErrorKind::Cancelled`].
pub fn evaluate(
    plan: &Plan,
    mut replies: Vec<LeafReply>,
    limits: &Limits,
    budget: &ScanBudget,
) -> Result<Option<QueryOutput>, QueryError> {
    let (mut stepped, mut merged) = (Vec::new(), MergedReplies::default());
    let mut notes = Annotations::default();
    match push_down::merge(&mut replies, plan, limits)? {
        push_down::Merge::Stepped(selected, warnings) => (stepped, notes.warnings) = (selected, warnings),
        push_down::Merge::Samples => merged = merge(replies, &plan.selectors, limits)?,
        push_down::Merge::Insufficient => return Ok(None),
    }
    notes.warnings.append(&mut merged.warnings);
    for selected in &mut stepped {
        notes.warnings.append(&mut selected.notes.warnings);
        notes.infos.append(&mut selected.notes.infos);
    }
    let mut evaluator = Evaluator {
        selected: &merged.selected,
        stepped: &stepped,
        lookback_ms: plan.lookback_ms,
        limits,
        budget,
        reservation: budget.reservation(),
        notes,
    };
    let when = plan.timeline;
    let data = match &plan.root {
        Root::Range(range) => evaluator.raw_range(range, &when)?,
        Root::Node(node) => result_data(evaluator.node(node, &when)?, plan.instant, &when),
    };
    let Annotations { warnings, infos } = evaluator.notes;
    Ok(Some(QueryOutput { data, warnings, infos }))
}

/// Evaluates a selector or range function for one series at every query step. Runs on a storage node; the
/// front node then aggregates the values.
pub(crate) fn at_steps(
    pushed: &PushedDown,
    series: Samples<'_>,
    notes: &mut Annotations,
) -> Vec<Option<Sample>> {
    let when = &pushed.timeline;
    match pushed.function {
        None => select::latest_samples(series, pushed.range_ms, pushed.shift, when).collect(),
        Some(function) => {
            let window = (pushed.shift, pushed.range_ms);
            over_range::over_series(function, &select::without_stale(series), window, when, &[], notes)
        }
    }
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
    matrix.sort_by(|a, b| a.labels.cmp(&b.labels));
    Data::Matrix(matrix)
}

/// The value of an expression at all steps.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Scalar(Vec<f64>),
    String(String),
    Vector(Vec<Column>),
}

/// Estimated memory size of a native histogram, which typically has a few dozen buckets.
const HISTOGRAM_BYTES: usize = 512;

/// One series of an instant vector: for each step a float, a histogram or neither.
#[derive(Clone, Debug)]
pub(crate) struct Column {
    pub(crate) labels: Labels,
    pub(crate) values: Vec<Option<f64>>,
    /// The histogram at each step. Either empty or as long as `values`.
    pub(crate) histograms: Histograms,
}

impl Column {
    pub(crate) fn floats(labels: Labels, values: Vec<Option<f64>>) -> Self {
        Column { labels, values, histograms: Vec::new() }
    }

    pub(crate) fn of(labels: Labels, samples: impl Iterator<Item = Option<Sample>>) -> Self {
        let mut column = Column::floats(labels, Vec::with_capacity(samples.size_hint().0));
        for (step, sample) in samples.enumerate() {
            column.values.push(None);
            column.set(step, sample);
        }
        column
    }

    pub(crate) fn at(&self, step: usize) -> Option<Sample> {
        let histogram = || self.histogram(step).cloned().map(Sample::Histogram);
        self.values[step].map(Sample::Float).or_else(histogram)
    }

    pub(crate) fn histogram(&self, step: usize) -> Option<&Arc<NativeHistogram>> {
        self.histograms.get(step)?.as_ref()
    }

    pub(crate) fn is_at(&self, step: usize) -> bool {
        self.values[step].is_some() || self.histogram(step).is_some()
    }

    pub(crate) fn set(&mut self, step: usize, sample: Option<Sample>) {
        self.values[step] = None;
        if !self.histograms.is_empty() || matches!(sample, Some(Sample::Histogram(_))) {
            self.histograms.resize(self.values.len(), None);
            self.histograms[step] = None;
        }
        match sample {
            Some(Sample::Float(value)) => self.values[step] = Some(value),
            Some(Sample::Histogram(histogram)) => self.histograms[step] = Some(histogram),
            None => {}
        }
    }

    /// Returns the approximate memory size of the series' values in bytes.
    fn bytes(&self) -> usize {
        self.values.len() * size_of::<Option<f64>>() + self.histograms.len() * HISTOGRAM_BYTES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values.iter().all(Option::is_none) && self.histograms.iter().all(Option::is_none)
    }
}

pub(crate) struct Evaluator<'a> {
    selected: &'a [Vec<Series>],
    /// Per-selector results that the storage nodes evaluated. Empty if the query was not pushed down.
    stepped: &'a [MergedStepValues],
    lookback_ms: i64,
    limits: &'a Limits,
    budget: &'a ScanBudget,
    /// Memory reservation for the live intermediate values.
    reservation: MemoryReservation<'a>,
    notes: Annotations,
}

impl Evaluator<'_> {
    pub(crate) fn node(&mut self, node: &Node, when: &Timeline) -> Result<Value, QueryError> {
        self.budget.spend(0, 0)?;
        let held_before = self.reservation.bytes();
        let value = match node {
            Node::Number(number) => Value::Scalar(vec![*number; when.steps()]),
            Node::String(text) => Value::String(text.clone()),
            Node::Select { selector, shift } => {
                let series = &self.selected[*selector];
                Value::Vector(
                    self.collect_columns(select::instant(series, self.lookback_ms, *shift, when), when)?,
                )
            }
            Node::SelectTimestamp { selector, shift } => {
                let series = &self.selected[*selector];
                let columns =
                    self.collect_columns(select::timestamps(series, self.lookback_ms, *shift, when), when)?;
                Value::Vector(without_names(columns)?)
            }
            Node::OverRange { function, range, args } => {
                Value::Vector(self.over_range(*function, range, args, when)?)
            }
            Node::Call { function, args } => self.call(function, args, when)?,
            Node::Absent { of, labels } => Value::Vector(self.absent(of, labels, when)?),
            Node::Info { expr, selector, labels } => {
                let base = self.vector(expr, when)?;
                let now = Shift { at_ms: None, offset_ms: 0 };
                let infos = self.collect_columns(
                    select::instant(&self.selected[*selector], self.lookback_ms, now, when),
                    when,
                )?;
                Value::Vector(info::enrich(base, &infos, labels, when)?)
            }
            Node::Negate(inner) => match self.node(inner, when)? {
                Value::Scalar(values) => Value::Scalar(values.into_iter().map(|value| -value).collect()),
                other => Value::Vector(binary::negate(vector(other)?)?),
            },
            Node::Aggregate { op, expr, param, grouping } => {
                Value::Vector(self.aggregate(*op, expr, param.as_deref(), grouping, when)?)
            }
            Node::Binary { op, lhs, rhs, matching } => self.binary(*op, lhs, rhs, matching, when)?,
        };
        // The node's inputs have been dropped.
        self.reservation.release(self.reservation.bytes() - held_before);
        if let Value::Vector(columns) = &value {
            check_limit("samples", columns.len().saturating_mul(when.steps()), self.limits.samples_max)?;
            self.reservation.add(columns.iter().map(Column::bytes).sum())?;
        }
        Ok(value)
    }

    /// Collects the non-empty series, checking the sample and memory limits after each one.
    fn collect_columns(
        &mut self,
        columns: impl Iterator<Item = Column>,
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let mut kept = Vec::new();
        for column in columns {
            self.push_column(column, &mut kept, when)?;
        }
        Ok(kept)
    }

    fn push_column(
        &mut self,
        column: Column,
        kept: &mut Vec<Column>,
        when: &Timeline,
    ) -> Result<(), QueryError> {
        self.budget.spend(0, 0)?;
        if !column.is_empty() {
            self.reservation.add(column.bytes())?;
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

    pub(crate) fn warn(&mut self, warning: impl Into<String>) {
        self.notes.warn(warning);
    }

    pub(crate) fn inform(&mut self, info: impl Into<String>) {
        self.notes.inform(info);
    }

    fn absent(&mut self, of: &AbsentOf, labels: &Labels, when: &Timeline) -> Result<Vec<Column>, QueryError> {
        let columns = match of {
            AbsentOf::Vector(node) => self.vector(node, when)?,
            AbsentOf::Range(range) => {
                self.over_range(super::ast::RangeFunction::Present, range, &[], when)?
            }
        };
        let absent = |step: usize| columns.iter().all(|column| !column.is_at(step));
        let values = (0..when.steps()).map(|step| absent(step).then_some(1.0)).collect();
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
        column.histograms = Vec::new();
        for (step, value) in column.values.iter_mut().enumerate() {
            *value = value.and_then(|value| f(step, value));
        }
    }
    without_names(columns)
}

pub(crate) fn without_names(mut columns: Vec<Column>) -> Result<Vec<Column>, QueryError> {
    for column in &mut columns {
        column.labels = column.labels.without_name();
    }
    merge_duplicates(columns)
}

pub(crate) fn drop_empty(mut columns: Vec<Column>) -> Vec<Column> {
    columns.retain(|column| !column.is_empty());
    columns
}

/// Merges series with identical labels. Fails if two of them have a value at the same step.
pub(crate) fn merge_duplicates(columns: Vec<Column>) -> Result<Vec<Column>, QueryError> {
    let mut slots: HashMap<Labels, usize> = HashMap::with_capacity(columns.len());
    let mut united: Vec<Column> = Vec::with_capacity(columns.len());
    for column in columns.into_iter().filter(|column| !column.is_empty()) {
        if let Some(slot) = slots.get(&column.labels) {
            let kept = &mut united[*slot];
            for step in (0..column.values.len()).filter(|step| column.is_at(*step)) {
                if kept.is_at(step) {
                    return Err(QueryError::bad("vector cannot contain metrics with the same labelset"));
                }
                kept.set(step, column.at(step));
            }
        } else {
            slots.insert(column.labels.clone(), united.len());
            united.push(column);
        }
    }
    Ok(united)
}
