//! Computes the query result on the front node from the storage nodes' replies.

mod aggregate;
mod binary;
mod relabel;
mod windows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_env::cancellation_point;
use oteld_store::model::RequestId;
use oteld_store::scan::{MemoryReservation, ScanBudget};

use super::ast::VectorOp;
use super::leaf::{EntriesReply, SamplesReply, SeriesPartials, too_many_series};
use super::request::{Direction, EntriesRequest, Node, SamplesRequest};
use super::series_labels::SeriesLabels;
use super::view::{Labels, log_labels_bytes};
use crate::footprint::btree_bytes;
use crate::{Limits, QueryError};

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
    let mut ranges: Vec<Vec<Vec<SeriesPartials>>> = vec![Vec::new(); request.ranges.len()];
    for samples in replies {
        if samples.len() != ranges.len() {
            return Err(QueryError::wrong_reply());
        }
        for (range, samples) in ranges.iter_mut().zip(samples) {
            range.push(samples);
        }
    }
    let merged = ranges.into_iter().zip(&request.ranges);
    let merged =
        merged.map(|(partials, range)| windows::merge(range, request.steps, partials, limits, budget));
    let steps = request.steps.count() as u32;
    let memory = budget.reservation();
    let mut evaluation = Evaluation { ranges: merged.collect::<Result<_, _>>()?, steps, limits, memory };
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
    /// The merged series of each range aggregation. Each element is consumed once, by its plan node. Until
    /// then, the charge for the replies covers it.
    ranges: Vec<BTreeMap<SeriesLabels, Values>>,
    steps: u32,
    limits: &'a Limits,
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
            Node::Range(place) => Value::Series(std::mem::take(&mut self.ranges[*place])),
            Node::Aggregate { op, parameter, grouping, of } => match self.value(of)? {
                Value::Series(series) => {
                    Value::Series(aggregate::aggregate(*op, *parameter, grouping, series, &mut self.memory)?)
                }
                Value::Scalar(_) => {
                    return Err(QueryError::bad("an aggregation needs a vector, not a scalar"));
                }
            },
            Node::Absent { range, labels } => {
                let found = std::mem::take(&mut self.ranges[*range]);
                let found: BTreeSet<u32> = found.into_values().flatten().map(|(step, _)| step).collect();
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

    fn constant(&self, value: f64) -> BTreeMap<SeriesLabels, Values> {
        // Alignment can add one step at each end of the requested range.
        debug_assert!(self.steps as usize <= self.limits.steps_max.max(1) + 2, "the plan checks the steps");
        BTreeMap::from([(SeriesLabels::default(), (0..self.steps).map(|step| (step, value)).collect())])
    }
}
