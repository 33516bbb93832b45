//! Computes the query result on the front node from the storage nodes' replies.

mod aggregate;
mod binary;
mod relabel;
mod windows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::RequestId;
use oteld_columnar::scan::{MemoryReservation, ScanBudget};
use oteld_env::cancellation_point;
use oteld_query_foundation::footprint::{btree_bytes, reserve};
use oteld_query_foundation::{Limits, QueryError};

use self::aggregate::Aggregator;
use super::ast::VectorOp;
use super::leaf::{EntriesReply, RangePartials, SamplesReply, too_many_series};
use super::request::{Direction, EntriesRequest, Node, SamplesRequest};
use super::series_labels::SeriesLabels;
use super::view::{Labels, log_labels_bytes};

/// The result of a LogQL query.
#[derive(Clone, Debug, PartialEq)]
pub enum QueryResult {
    /// Log entries in the requested order. Use [`group_streams`] to group them by stream.
    Entries(Vec<Entry>),
    /// Result of an instant query: one value per series.
    Vector { time_unix_nano: u64, samples: Vec<(Labels, f64)> },
    /// Result of a range query.
    Matrix(Vec<Samples>),
    /// Result of an instant query whose expression is a scalar.
    Scalar { time_unix_nano: u64, value: f64 },
}

/// One log entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub time_unix_nano: u64,
    pub line: String,
    pub stream: Arc<Labels>,
    /// The entry's structured metadata: Loki's per-entry labels, which do not identify the stream.
    pub metadata: Labels,
    /// Labels that the pipeline extracted.
    pub parsed: Labels,
    /// Unique key of the entry: the id of its write request and its ordinal within that request.
    pub key: (RequestId, u32),
}

/// One series of a range query: (time in nanoseconds, value), oldest first.
#[derive(Clone, Debug, PartialEq)]
pub struct Samples {
    pub labels: Labels,
    pub values: Vec<(u64, f64)>,
}

/// Log entries with the same labels, in the requested order.
#[derive(Clone, Debug, PartialEq)]
pub struct LogStream {
    pub labels: Labels,
    pub entries: Vec<Entry>,
}

/// Groups entries into streams, sorted by labels. If `categorized`, groups by stream labels only; otherwise
/// also by structured metadata and parsed labels.
pub fn group_streams(entries: Vec<Entry>, categorized: bool) -> Vec<LogStream> {
    let mut streams: BTreeMap<Labels, Vec<Entry>> = BTreeMap::new();
    for entry in entries {
        let mut labels = (*entry.stream).clone();
        if !categorized {
            let more = entry.metadata.iter().chain(&entry.parsed);
            labels.extend(more.map(|(name, value)| (name.clone(), value.clone())));
        }
        streams.entry(labels).or_default().push(entry);
    }
    streams.into_iter().map(|(labels, entries)| LogStream { labels, entries }).collect()
}

/// The (step index, value) pairs of a series, sorted by step and without duplicate steps.
type Values = Vec<(u32, f64)>;

/// Receives the labels and the values of one series after another, in the order of the labels.
type SeriesVisitor<'a> = &'a mut dyn FnMut(&SeriesLabels, &[(u32, f64)]) -> Result<(), QueryError>;

/// The value of an expression at all steps.
enum Value {
    Scalar(f64),
    Series(BTreeMap<SeriesLabels, Values>),
}

impl Value {
    fn bytes(&self) -> usize {
        match self {
            Value::Scalar(_) => 0,
            Value::Series(series) => series_bytes(series),
        }
    }
}

/// Estimates the memory size of a vector's series.
fn series_bytes(series: &BTreeMap<SeriesLabels, Values>) -> usize {
    let samples = |values: &Values| size_of::<Values>() + values.capacity() * size_of::<(u32, f64)>();
    series.iter().map(|(labels, values)| labels.bytes() + samples(values)).sum()
}

pub(super) fn entries(
    request: &EntriesRequest,
    replies: Vec<EntriesReply>,
    budget: &ScanBudget,
) -> Result<QueryResult, QueryError> {
    let mut all = Vec::new();
    for EntriesReply { streams, entries } in replies {
        for entry in entries {
            let stream = streams.get(entry.stream as usize).ok_or_else(QueryError::wrong_reply)?.clone();
            all.push((entry, stream));
        }
    }
    // Sort by the same key that orders each leaf's scan.
    all.sort_by_key(|(entry, _)| {
        (
            entry.time_unix_nano,
            entry.observed_time_unix_nano,
            entry.arrival_unix_nano,
            entry.request,
            entry.ordinal,
        )
    });
    if request.direction == Direction::Backward {
        all.reverse();
    }
    all.truncate(request.limit);
    // `group_streams` copies the labels of every entry that forms a stream of its own.
    let labelled = all.iter().filter(|(entry, _)| !entry.metadata.is_empty() || !entry.parsed.is_empty());
    let labels = labelled.flat_map(|(entry, stream)| [&entry.metadata, &entry.parsed, &**stream]);
    budget.reserve(all.len() * size_of::<Entry>() + labels.map(log_labels_bytes).sum::<usize>())?;
    let entries = all.into_iter().map(|(entry, stream)| Entry {
        time_unix_nano: entry.time_unix_nano,
        line: entry.line,
        stream,
        metadata: entry.metadata,
        parsed: entry.parsed,
        key: (entry.request, entry.ordinal),
    });
    Ok(QueryResult::Entries(entries.collect()))
}

pub(super) fn metric(
    node: &Node,
    request: &SamplesRequest,
    instant: bool,
    replies: Vec<SamplesReply>,
    limits: &Limits,
    budget: &ScanBudget,
) -> Result<QueryResult, QueryError> {
    let mut ranges: Vec<Vec<RangePartials>> = vec![Vec::new(); request.ranges.len()];
    for samples in replies {
        if samples.len() != ranges.len() {
            return Err(QueryError::wrong_reply());
        }
        for (range, samples) in ranges.iter_mut().zip(samples) {
            range.push(samples);
        }
    }
    let steps = request.steps.count() as u32;
    let mut evaluation = Evaluation { request, ranges, steps, limits, budget, memory: budget.reservation() };
    let value = evaluation.value(node)?;
    evaluation.memory.release(evaluation.memory.bytes());
    budget.reserve(value.bytes())?;
    if let Value::Series(series) = &value {
        if series.len() > limits.series_max {
            return Err(too_many_series(limits));
        }
        budget.reserve(
            series.keys().map(|labels| btree_bytes::<String, String>(labels.iter().count())).sum(),
        )?;
    }
    let steps = request.steps;
    Ok(match (value, instant) {
        (Value::Scalar(value), true) => QueryResult::Scalar { time_unix_nano: steps.start_unix_nano, value },
        (Value::Series(series), true) => {
            let samples = series
                .into_iter()
                .filter_map(|(labels, values)| Some((labels.to_labels(), values.first()?.1)));
            let samples = ordered(node, samples.collect());
            QueryResult::Vector { time_unix_nano: steps.start_unix_nano, samples }
        }
        (value, false) => {
            let series = match value {
                Value::Scalar(value) => evaluation.constant(value),
                Value::Series(series) => series,
            };
            let times = |values: Values| {
                values.into_iter().map(|(step, value)| (steps.time_unix_nano(step), value)).collect()
            };
            let series = series.into_iter().filter(|(_, values)| !values.is_empty());
            QueryResult::Matrix(
                series.map(|(labels, v)| Samples { labels: labels.to_labels(), values: times(v) }).collect(),
            )
        }
    })
}

/// Sorts the samples of an instant query: by descending value for `topk` and `sort_desc`, by ascending value
/// for `bottomk` and `sort`. Other results stay in label order.
fn ordered(node: &Node, mut samples: Vec<(Labels, f64)>) -> Vec<(Labels, f64)> {
    match node {
        Node::Aggregate { op: VectorOp::TopK | VectorOp::SortDesc, .. } => {
            samples.sort_by(|a, b| b.1.total_cmp(&a.1))
        }
        Node::Aggregate { op: VectorOp::BottomK | VectorOp::Sort, .. } => {
            samples.sort_by(|a, b| a.1.total_cmp(&b.1))
        }
        _ => {}
    }
    samples
}

struct Evaluation<'a> {
    request: &'a SamplesRequest,
    /// The replies for each range aggregation, which the caller has charged. Each element is consumed once, by its plan node.
    ranges: Vec<Vec<RangePartials>>,
    steps: u32,
    limits: &'a Limits,
    budget: &'a ScanBudget,
    /// Reservation for the live intermediate values.
    memory: MemoryReservation<'a>,
}

impl Evaluation<'_> {
    /// Evaluates a node. The size of the result replaces the charges of the operator and its inputs.
    fn value(&mut self, node: &Node) -> Result<Value, QueryError> {
        cancellation_point();
        let held_before = self.memory.bytes();
        let value = self.apply(node)?;
        self.memory.release(self.memory.bytes() - held_before);
        self.memory.add(value.bytes())?;
        Ok(value)
    }

    fn apply(&mut self, node: &Node) -> Result<Value, QueryError> {
        Ok(match node {
            Node::Scalar(value) => Value::Scalar(*value),
            Node::Vector(value) => Value::Series(self.constant(*value)),
            Node::Range(_) => {
                let mut series = Vec::new();
                let mut memory = self.budget.reservation();
                self.for_each_series(node, &mut |labels, values| {
                    reserve(&mut series, 1, &mut memory)?;
                    memory.add(labels.bytes() + size_of::<Values>() + size_of_val(values))?;
                    series.push((labels.clone(), values.to_vec()));
                    Ok(())
                })?;
                Value::Series(series.into_iter().collect())
            }
            // The order applies to the final result.
            Node::Aggregate { op: VectorOp::Sort | VectorOp::SortDesc, of, .. } => {
                Value::Series(self.vector(of)?)
            }
            Node::Aggregate { op, parameter, grouping, of } => {
                let mut aggregator = Aggregator::new(*op, *parameter, grouping, self.budget);
                self.for_each_series(of, &mut |labels, values| aggregator.add(labels, values))?;
                Value::Series(aggregator.finish()?)
            }
            Node::Absent { range, labels } => {
                let mut found = BTreeSet::new();
                self.for_each_series(&Node::Range(*range), &mut |_, values| {
                    found.extend(values.iter().map(|(step, _)| *step));
                    Ok(())
                })?;
                let absent = (0..self.steps).filter(|step| !found.contains(step));
                let values: Values = absent.map(|step| (step, 1.0)).collect();
                let series = (!values.is_empty()).then(|| (labels.iter().collect(), values));
                Value::Series(series.into_iter().collect())
            }
            Node::LabelReplace { rule, of } => match self.value(of)? {
                Value::Series(series) => {
                    Value::Series(relabel::label_replace(rule, series, &mut self.memory)?)
                }
                Value::Scalar(_) => {
                    return Err(QueryError::bad("label_replace needs a vector, not a scalar"));
                }
            },
            Node::Binary { op, returns_bool, matching, sides } => {
                let left = self.value(&sides.0)?;
                let right = self.value(&sides.1)?;
                binary::binary(*op, *returns_bool, matching, left, right, &mut self.memory)?
            }
        })
    }

    /// Evaluates the input of an aggregation.
    fn vector(&mut self, node: &Node) -> Result<BTreeMap<SeriesLabels, Values>, QueryError> {
        match self.value(node)? {
            Value::Series(series) => Ok(series),
            Value::Scalar(_) => Err(QueryError::bad("an aggregation needs a vector, not a scalar")),
        }
    }

    /// Same as [`Self::vector`], but holds only one series of a range aggregation at a time.
    fn for_each_series(&mut self, node: &Node, visit: SeriesVisitor<'_>) -> Result<(), QueryError> {
        if let Node::Range(index) = node {
            let SamplesRequest { ranges, steps, .. } = self.request;
            let replies = std::mem::take(&mut self.ranges[*index]);
            return windows::merge(&ranges[*index], *steps, &replies, (self.limits, self.budget), visit);
        }
        for (labels, values) in self.vector(node)? {
            visit(&labels, &values)?;
            self.memory.release(labels.bytes() + size_of_val(&values[..]));
        }
        Ok(())
    }

    fn constant(&self, value: f64) -> BTreeMap<SeriesLabels, Values> {
        debug_assert!(self.steps as usize <= self.limits.steps_max.max(1), "the plan checks the steps");
        BTreeMap::from([(SeriesLabels::default(), (0..self.steps).map(|step| (step, value)).collect())])
    }
}
