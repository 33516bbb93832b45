//! Computes partial aggregates of a range aggregation on a storage node, so the front node only has to merge
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range, RangeInclusive};
use std::sync::Arc;

use foldhash::{HashMap, HashMapExt};
use oteld_store::model::{LogRecord, LogRow, RequestId, Stream, StreamId};
use oteld_store::scan::{LogFilter, LogRun, Order, Projection, RunsBy};
use serde::{Deserialize, Serialize};

use super::super::ast::{Grouping, RangeAggregation, RangeOp, Stage};
use super::super::matcher::CompiledSelector;
use super::super::pipeline::{
    CompiledUnwrap, ERROR, PARSER_ERROR, Pipeline, RowLabels, add_originals, referenced_labels,
};
use super::super::request::Steps;
use super::super::view::{self, Labels, StreamKey, key_of};
use super::{Views, scope, selects, too_many_series};
use crate::{LeafContext, QueryError, QueryErrorKind};

/// The partial aggregates of one series.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeriesPartials {
    pub labels: Labels,
    /// (step index, partial aggregate) pairs. Steps without rows are omitted.
    pub steps: Vec<(u32, Partial)>,
}

/// Partial aggregate of one range window: the row count and the sum, minimum and maximum of the samples. A
/// row's sample is its unwrapped label, its line length in bytes for `bytes_*`, or otherwise 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Partial {
    pub rows: u64,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
    /// All samples as (Unix nanoseconds, value). Empty unless the operation needs individual samples.
    pub values: Vec<(u64, f64)>,
}

pub(super) fn samples(
    context: &LeafContext<'_>,
    range: &RangeAggregation,
    steps: Steps,
) -> Result<Vec<SeriesPartials>, QueryError> {
    let selector = CompiledSelector::new(&range.query.selector)?;
    let pipeline = Pipeline::new(&range.query.stages)?;
    let mut collector = Collector::new(context, range, steps, &pipeline)?;
    let mut failed = None;
    let wanted = collector.needed_labels.clone();
    let takes_key = |key: &str| wanted.as_ref().is_none_or(|wanted| view::may_affect(key, wanted));
    let takes_line = |line: &str| pipeline.matches_line(line);
    let mut takes_stream = |stream: &Stream| selects(&selector, stream);
    let condition = pipeline.predicate();
    let mut filter = LogFilter {
        line: pipeline.lines(&takes_line),
        predicate: &condition,
        projection: collector.projection(&takes_key),
        ..LogFilter::streams(&mut takes_stream)
    };
    let mut fail_with = |result: Result<(), QueryError>| match result {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => {
            failed = Some(error);
            ControlFlow::Break(())
        }
    };
    let scope = scope(context, steps.covered(range.range_nanos, range.offset_nanos));
    if let Some(wanted) = wanted.as_ref().filter(|_| collector.counts_runs) {
        let unless_key = |key: &str| view::may_become(key, wanted);
        let is_by_stream = view::are_stream_labels(wanted);
        let by = RunsBy {
            severity: !is_by_stream,
            unless_key: (!is_by_stream).then_some(&unless_key as &dyn Fn(&str) -> bool),
            are_alike: &|times| {
                let around =
                    steps.containing_with_bounds(*times.start(), range.range_nanos, range.offset_nanos).1;
                around.contains(times.end())
            },
        };
        context.scan.log_runs(&scope, context.budget, by, &mut filter, &mut |run| {
            fail_with(match run {
                LogRun::Times { stream, severity_number, unix_nanos } => {
                    collector.count_timestamps(stream, severity_number, unix_nanos)
                }
                LogRun::Alike { stream, unix_nano, rows } => collector.count_run(stream, unix_nano, rows),
                LogRun::Row(row) => collector.row(&row),
            })
        })?;
    } else {
        // Integer sums do not depend on the scan order.
        let order = if range.unwrap.is_none() { Order::Any } else { Order::OldestFirst };
        let visit = &mut |row: LogRow| fail_with(collector.row(&row));
        context.scan.logs(&scope, context.budget, order, &mut filter, visit)?;
    }
    match failed {
        Some(error) => Err(error),
        None => collector.finish(),
    }
}

struct Collector<'a> {
    context: &'a LeafContext<'a>,
    range: &'a RangeAggregation,
    steps: Steps,
    pipeline: &'a Pipeline,
    unwrap: Option<CompiledUnwrap>,
    /// The labels needed by stages or by the grouping; `None` if they cannot be determined before the scan.
    needed_labels: Option<BTreeSet<String>>,
    /// Which pipeline errors fail the query.
    fatal_errors: FatalErrors,
    /// Whether a row's output series depends only on its stream.
    is_of_stream: bool,
    /// Whether the counting fast path applies: rows are only counted, and grouped only by stream and
    /// severity.
    counts_runs: bool,
    views: Views,
    /// Maps the labels of each output series to the index of its aggregation state in `self.windows`.
    series: BTreeMap<Labels, usize>,
    of_streams: HashMap<StreamId, usize>,
    of_runs: HashMap<(StreamKey, u8), usize>,
    /// Cache of the last timestamp-to-steps lookup, as (query step indexes, time range). Every timestamp in
    /// the time range contributes to exactly those steps.
    around: (Range<u32>, RangeInclusive<u64>),
    windows: Vec<Windows>,
    partials: usize,
    /// Number of partial aggregates already charged to the memory budget.
    charged: usize,
}

/// Partial aggregates are charged to the memory budget in batches of this size.
const CHARGE_BATCH: usize = 1024;

/// Accumulated state for the range windows of one series.
enum Windows {
    /// For integer samples: the change in (row count, sum) from the previous query step, keyed by step index.
    /// A row then needs at most two updates, however many range windows contain it.
    Changes(BTreeMap<u32, (i64, i64)>),
    /// For unwrapped samples: the partial aggregate at each step.
    Values(BTreeMap<u32, Partial>),
}

impl<'a> Collector<'a> {
    fn new(
        context: &'a LeafContext<'a>,
        range: &'a RangeAggregation,
        steps: Steps,
        pipeline: &'a Pipeline,
    ) -> Result<Self, QueryError> {
        let unwrap = range.unwrap.as_ref().map(CompiledUnwrap::new).transpose()?;
        let needed_labels = match &range.grouping {
            Some(Grouping { without: false, labels }) => {
                referenced_labels(&range.query.stages, range.unwrap.as_ref()).map(|mut needed_labels| {
                    needed_labels.extend(labels.iter().cloned());
                    add_originals(&mut needed_labels);
                    needed_labels
                })
            }
            _ => None,
        };
        let is_of_stream = unwrap.is_none()
            && pipeline.has_only_lines()
            && needed_labels.as_ref().is_some_and(view::are_stream_labels);
        let counts = unwrap.is_none()
            && pipeline.has_only_lines()
            && !matches!(range.op, RangeOp::Bytes | RangeOp::BytesRate);
        Ok(Collector {
            counts_runs: counts && needed_labels.as_ref().is_some_and(view::follow_from_severity),
            is_of_stream,
            context,
            range,
            steps,
            pipeline,
            unwrap,
            views: Views::of_names(needed_labels.clone()),
            needed_labels,
            fatal_errors: FatalErrors::of(range),
            series: BTreeMap::new(),
            of_streams: HashMap::new(),
            of_runs: HashMap::new(),
            around: (0..0, RangeInclusive::new(1, 0)),
            windows: Vec::new(),
            partials: 0,
            charged: 0,
        })
    }

    /// Returns the projection: the row fields that the scan must read.
    fn projection<'k>(&self, takes_key: &'k dyn Fn(&str) -> bool) -> Projection<'k> {
        let counts_bytes = matches!(self.range.op, RangeOp::Bytes | RangeOp::BytesRate);
        // `detected_level` falls back to the line if the record has no severity.
        let reads_labels_only =
            self.needed_labels.as_ref().is_some_and(|wanted| !wanted.contains("detected_level"));
        let needs_body = counts_bytes || !reads_labels_only || !self.pipeline.is_empty();
        Projection { body: needs_body, fields: !self.is_of_stream, attributes: Some(takes_key), events: true }
    }

    fn row(&mut self, row: &LogRow) -> Result<(), QueryError> {
        let time = row.record.effective_time_unix_nano();
        let windows = self.steps.containing(time, self.range.range_nanos, self.range.offset_nanos);
        if windows.is_empty() {
            return Ok(());
        }
        if let Some(slot) = self.of_streams.get(&row.stream.id).copied() {
            let line = view::line(&row.record.body);
            if self.pipeline.matches_line(&line) {
                self.add(slot, windows, time, self.integer_sample(line.len()))?;
            }
            return Ok(());
        }
        let view = self.views.of(row);
        let Some(mut passed) = self.pipeline.run(row, &view, self.needed_labels.as_ref()) else {
            return Ok(());
        };
        let sample = match &self.unwrap {
            Some(unwrap) => match unwrap.sample(&mut passed.labels) {
                Some(sample) => Sample::Value(sample),
                None => return Ok(()),
            },
            None => self.integer_sample(passed.line.len()),
        };
        self.fatal_errors.check(&passed.labels)?;
        let slot = self.series_index(reduced(&passed.labels, self.range.grouping.as_ref()), sample)?;
        if self.is_of_stream {
            self.of_streams.insert(row.stream.id, slot);
        }
        self.add(slot, windows, time, sample)
    }

    /// Counts records that share a stream and severity, given their timestamps.
    fn count_timestamps(
        &mut self,
        stream: &Arc<Stream>,
        severity_number: u8,
        unix_nanos: &[u64],
    ) -> Result<(), QueryError> {
        let mut left = unix_nanos;
        while let Some(first) = left.first() {
            if !self.around.1.contains(first) {
                let (range, offset) = (self.range.range_nanos, self.range.offset_nanos);
                self.around = self.steps.containing_with_bounds(*first, range, offset);
            }
            let (windows, times) = self.around.clone();
            let alike = left.iter().take_while(|time| times.contains(time)).count();
            left = &left[alike..];
            if !windows.is_empty() {
                let slot = self.run_series_index(stream, severity_number)?;
                self.add_integers(slot, windows, alike as i64, alike as i64)?;
            }
        }
        Ok(())
    }

    /// Adds `rows` log records of one stream to the counts of all range windows that contain `unix_nano`.
    fn count_run(&mut self, stream: &Arc<Stream>, unix_nano: u64, rows: u64) -> Result<(), QueryError> {
        let windows = self.steps.containing(unix_nano, self.range.range_nanos, self.range.offset_nanos);
        if windows.is_empty() {
            return Ok(());
        }
        let slot = self.run_series_index(stream, 0)?;
        self.add_integers(slot, windows, rows as i64, rows as i64)
    }

    /// Looks up the output series for records of this stream and severity, and returns its index in
    /// `self.windows`.
    fn run_series_index(&mut self, stream: &Arc<Stream>, severity_number: u8) -> Result<usize, QueryError> {
        if let Some(slot) = self.of_runs.get(&(key_of(stream), severity_number)) {
            return Ok(*slot);
        }
        // Build a representative record with only the field that affects the labels.
        let record = LogRecord { severity_number, ..LogRecord::default() };
        let row = LogRow { stream: stream.clone(), request: RequestId(0), ordinal: 0, record };
        let labels = Pipeline::labels(&row, &self.views.of(&row), "", self.needed_labels.as_ref());
        let slot = self.series_index(reduced(&labels, self.range.grouping.as_ref()), Sample::Integer(1))?;
        self.of_runs.insert((key_of(stream), severity_number), slot);
        Ok(slot)
    }

    /// Returns a row's sample when there is no `unwrap`: `bytes` for `bytes_*` operations, otherwise 1.
    fn integer_sample(&self, bytes: usize) -> Sample {
        Sample::Integer(match self.range.op {
            RangeOp::Bytes | RangeOp::BytesRate => bytes as i64,
            _ => 1,
        })
    }

    /// Returns a series' index in `windows`, adding the series if it is new. Fails at the series limit.
    fn series_index(&mut self, labels: Labels, sample: Sample) -> Result<usize, QueryError> {
        if let Some(slot) = self.series.get(&labels) {
            return Ok(*slot);
        }
        if self.series.len() >= self.context.limits.series_max {
            return Err(too_many_series(self.context.limits));
        }
        self.windows.push(match sample {
            Sample::Integer(_) => Windows::Changes(BTreeMap::new()),
            Sample::Value(_) => Windows::Values(BTreeMap::new()),
        });
        self.series.insert(labels, self.windows.len() - 1);
        Ok(self.windows.len() - 1)
    }

    fn add(&mut self, slot: usize, windows: Range<u32>, time: u64, sample: Sample) -> Result<(), QueryError> {
        match (&mut self.windows[slot], sample) {
            (Windows::Changes(_), Sample::Integer(value)) => {
                return self.add_integers(slot, windows, 1, value);
            }
            (Windows::Values(values), Sample::Value(value)) => {
                let before = values.len();
                for step in windows {
                    let partial = values.entry(step).or_insert_with(Partial::default);
                    partial.add(value);
                    if self.range.op.needs_values() {
                        partial.values.push((time, value));
                        self.partials += 1;
                    }
                }
                self.partials += values.len() - before;
            }
            _ => unreachable!("all samples of a range aggregation have the same type"),
        }
        self.check_partials()
    }

    /// Adds a row count `rows` and a sample total `sum` to one output series, at each of the given query
    /// steps.
    fn add_integers(
        &mut self,
        slot: usize,
        windows: Range<u32>,
        rows: i64,
        sum: i64,
    ) -> Result<(), QueryError> {
        let Windows::Changes(changes) = &mut self.windows[slot] else {
            unreachable!("all samples of a range aggregation have the same type")
        };
        let before = changes.len();
        for (step, sign) in [(windows.start, 1), (windows.end, -1)] {
            let change = changes.entry(step).or_default();
            *change = (change.0 + sign * rows, change.1 + sign * sum);
        }
        self.partials += changes.len() - before;
        self.check_partials()
    }

    fn check_partials(&mut self) -> Result<(), QueryError> {
        let samples_max = self.context.limits.samples_max;
        if self.partials > self.charged + CHARGE_BATCH {
            self.context.budget.reserve((self.partials - self.charged) * size_of::<Partial>())?;
            self.charged = self.partials;
        }
        if self.partials > samples_max { Err(too_many_samples(samples_max)) } else { Ok(()) }
    }

    fn finish(self) -> Result<Vec<SeriesPartials>, QueryError> {
        let count = self.steps.count() as u32;
        let mut left = self.context.limits.samples_max;
        let mut all = Vec::with_capacity(self.series.len());
        let mut windows: Vec<Option<Windows>> = self.windows.into_iter().map(Some).collect();
        for (labels, slot) in self.series {
            let Some(windows) = windows[slot].take() else { continue };
            let steps = match windows {
                Windows::Values(values) => values.into_iter().collect(),
                Windows::Changes(changes) => running(&changes, count),
            };
            left = left
                .checked_sub(steps.len())
                .ok_or_else(|| too_many_samples(self.context.limits.samples_max))?;
            self.context.budget.reserve(steps.len() * size_of::<(u32, Partial)>())?;
            all.push(SeriesPartials { labels, steps });
        }
        Ok(all)
    }
}

#[derive(Clone, Copy)]
enum Sample {
    Integer(i64),
    Value(f64),
}

impl Default for Partial {
    /// Returns the aggregate of an empty window.
    fn default() -> Self {
        Partial { rows: 0, sum: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY, values: Vec::new() }
    }
}

impl Partial {
    fn add(&mut self, value: f64) {
        self.rows += 1;
        self.sum += value;
        self.min = self.min.min(value);
        self.max = self.max.max(value);
    }
}

/// Converts per-step deltas into partial aggregates by prefix sum, omitting steps without rows.
fn running(changes: &BTreeMap<u32, (i64, i64)>, count: u32) -> Vec<(u32, Partial)> {
    let mut steps = Vec::new();
    let (mut rows, mut sum) = (0_i64, 0_i64);
    let mut ends = changes.keys().skip(1).copied().chain([count]);
    for (&start, change) in changes {
        rows += change.0;
        sum += change.1;
        debug_assert!(rows >= 0 && sum >= 0, "every decrement follows its increment");
        let end = ends.next().unwrap_or(count).min(count);
        if rows > 0 {
            let partial = Partial { rows: rows as u64, sum: sum as f64, ..Partial::default() };
            steps.extend((start..end).map(|step| (step, partial.clone())));
        }
    }
    steps
}

/// The labels of the series that a row belongs to.
fn reduced(labels: &RowLabels, grouping: Option<&Grouping>) -> Labels {
    match grouping {
        None => labels.all(),
        Some(Grouping { without: true, labels: names }) => {
            let mut all = labels.all();
            all.retain(|name, _| names.binary_search(name).is_err());
            all
        }
        Some(Grouping { without: false, labels: names }) => {
            let found = names.iter().filter_map(|name| Some((name.clone(), labels.get(name)?.to_owned())));
            found.filter(|(_, value)| !value.is_empty()).collect()
        }
    }
}

/// Specifies which pipeline errors (`__error__` labels) fail a metric query. As in Loki, an error is fatal if
/// it could make the result wrong.
#[derive(Clone, Copy, PartialEq)]
enum FatalErrors {
    /// No error is fatal: the query groups by `__error__`, so errors appear in the result.
    None,
    /// Parser errors are ignored because the query uses no parsed labels. Other errors are fatal.
    AllExceptParsers,
    All,
}

impl FatalErrors {
    fn of(range: &RangeAggregation) -> Self {
        let Some(Grouping { without: false, labels }) = &range.grouping else { return FatalErrors::All };
        if labels.iter().any(|label| label == ERROR) {
            return FatalErrors::None;
        }
        let stages = &range.query.stages;
        let parser = stages.iter().position(Stage::is_parser).unwrap_or(stages.len());
        let is_read =
            referenced_labels(&stages[parser..], range.unwrap.as_ref()).is_none_or(|names| !names.is_empty());
        if is_read || !labels.is_empty() { FatalErrors::All } else { FatalErrors::AllExceptParsers }
    }

    /// Fails if the row carries a fatal pipeline error.
    fn check(self, labels: &RowLabels) -> Result<(), QueryError> {
        let Some(error) = labels.get(ERROR) else { return Ok(()) };
        if self == FatalErrors::None || self == FatalErrors::AllExceptParsers && error.ends_with(PARSER_ERROR)
        {
            return Ok(());
        }
        Err(QueryError::bad(format!(
            "pipeline error: '{error}' for series: '{:?}'. Use a label filter to intentionally skip this error. (e.g | \
             __error__!=\"{error}\"). To skip all potential errors you can match empty errors. (e.g __error__=\"\")",
            labels.stream
        )))
    }
}

pub(in super::super) fn too_many_samples(samples_max: usize) -> QueryError {
    QueryError::new(
        QueryErrorKind::Limit,
        format!("the query reached its limit of {samples_max} samples in memory"),
    )
}
