//! Partial values of a range aggregation, so that the front only adds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range, RangeInclusive};
use std::sync::Arc;

use foldhash::{HashMap, HashMapExt};
use oteld_store::model::{LogRecord, LogRow, RequestId, Stream, StreamId};
use oteld_store::scan::{LogChoice, LogRun, Order, RowParts, RunsBy};
use serde::{Deserialize, Serialize};

use super::super::ast::{Grouping, RangeAggregation, RangeOp, Stage};
use super::super::matcher::CompiledSelector;
use super::super::pipeline::{
    CompiledUnwrap, ERROR, PARSER_ERROR, Pipeline, RowLabels, add_originals, reads,
};
use super::super::request::Steps;
use super::super::view::{self, Labels, StreamKey, key_of};
use super::{Views, scope, selects, too_many_series};
use crate::{LeafContext, QueryError, QueryErrorKind};

/// The partial values of one series.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeriesPartials {
    pub labels: Labels,
    /// Partial values by step; steps without rows are left out.
    pub steps: Vec<(u32, Partial)>,
}

/// The rows of one window, reduced: their number; sum, least and greatest of their samples. A row's sample is its
/// unwrapped label, the bytes of its line for `bytes_*`, else 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Partial {
    pub rows: u64,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
    /// Every sample with its time in nanoseconds, for the operations that need them; else empty.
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
    let wanted = collector.wanted.clone();
    let takes_key = |key: &str| wanted.as_ref().is_none_or(|wanted| view::may_name(key, wanted));
    let takes_line = |line: &str| pipeline.takes_line(line);
    let mut takes_stream = |stream: &Stream| selects(&selector, stream);
    let condition = pipeline.condition();
    let mut choice = LogChoice {
        line: pipeline.lines(&takes_line),
        condition: &condition,
        parts: collector.parts(&takes_key),
        ..LogChoice::streams(&mut takes_stream)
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
        let is_by_stream = view::are_of_stream(wanted);
        let by = RunsBy {
            severity: !is_by_stream,
            unless_key: (!is_by_stream).then_some(&unless_key as &dyn Fn(&str) -> bool),
            are_alike: &|times| {
                let around = steps.holding_around(*times.start(), range.range_nanos, range.offset_nanos).1;
                around.contains(times.end())
            },
        };
        context.scan.log_runs(&scope, context.budget, by, &mut choice, &mut |run| {
            fail_with(match run {
                LogRun::Times { stream, severity_number, unix_nanos } => {
                    collector.times(stream, severity_number, unix_nanos)
                }
                LogRun::Alike { stream, unix_nano, rows } => collector.alike(stream, unix_nano, rows),
                LogRun::Row(row) => collector.row(&row),
            })
        })?;
    } else {
        // Whole numbers add up to the same in any order.
        let order = if range.unwrap.is_none() { Order::Any } else { Order::OldestFirst };
        let visit = &mut |row: LogRow| fail_with(collector.row(&row));
        context.scan.logs(&scope, context.budget, order, &mut choice, visit)?;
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
    /// Labels that stages read or series can have, when that is known before any row is seen.
    wanted: Option<BTreeSet<String>>,
    /// The errors of stages that make the result wrong.
    refused: Refused,
    /// True when the series of a row follows from its stream.
    is_of_stream: bool,
    /// True when records are only counted, and their series follow from their streams and severities.
    counts_runs: bool,
    views: Views,
    /// Places of the windows by the labels of their series, and by stream where that decides.
    series: BTreeMap<Labels, usize>,
    of_streams: HashMap<StreamId, usize>,
    of_runs: HashMap<(StreamKey, u8), usize>,
    /// The windows that hold the last time, and the times that the same ones hold.
    around: (Range<u32>, RangeInclusive<u64>),
    windows: Vec<Windows>,
    partials: usize,
    /// Partial values that the budget knows of.
    held: usize,
}

/// Partial values whose memory is accounted for together.
const HELD_AT_ONCE: usize = 1024;

/// The windows of one series.
enum Windows {
    /// Rows and sums that change at a step, for whole numbers: a row costs the same however many windows hold
    /// it, and the sums stay exact.
    Changes(BTreeMap<u32, (i64, i64)>),
    /// Partial values by step, for unwrapped samples.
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
        let wanted = match &range.grouping {
            Some(Grouping { without: false, labels }) => reads(&range.query.stages, range.unwrap.as_ref())
                .map(|mut wanted| {
                    wanted.extend(labels.iter().cloned());
                    add_originals(&mut wanted);
                    wanted
                }),
            _ => None,
        };
        let is_of_stream =
            unwrap.is_none() && pipeline.has_only_lines() && wanted.as_ref().is_some_and(view::are_of_stream);
        let counts = unwrap.is_none()
            && pipeline.has_only_lines()
            && !matches!(range.op, RangeOp::Bytes | RangeOp::BytesRate);
        Ok(Collector {
            counts_runs: counts && wanted.as_ref().is_some_and(view::follow_from_severity),
            is_of_stream,
            context,
            range,
            steps,
            pipeline,
            unwrap,
            views: Views::of_names(wanted.clone()),
            wanted,
            refused: Refused::of(range),
            series: BTreeMap::new(),
            of_streams: HashMap::new(),
            of_runs: HashMap::new(),
            around: (0..0, RangeInclusive::new(1, 0)),
            windows: Vec::new(),
            partials: 0,
            held: 0,
        })
    }

    /// The parts of rows that have to be read.
    fn parts<'k>(&self, takes_key: &'k dyn Fn(&str) -> bool) -> RowParts<'k> {
        let counts_bytes = matches!(self.range.op, RangeOp::Bytes | RangeOp::BytesRate);
        // Where a record does not say its level, its line may.
        let reads_labels_only = self.wanted.as_ref().is_some_and(|wanted| !wanted.contains("detected_level"));
        let needs_body = counts_bytes || !reads_labels_only || !self.pipeline.is_empty();
        RowParts { body: needs_body, fields: !self.is_of_stream, attributes: Some(takes_key), events: true }
    }

    fn row(&mut self, row: &LogRow) -> Result<(), QueryError> {
        let time = row.record.effective_time_unix_nano();
        let windows = self.steps.holding(time, self.range.range_nanos, self.range.offset_nanos);
        if windows.is_empty() {
            return Ok(());
        }
        if let Some(place) = self.of_streams.get(&row.stream.id).copied() {
            let line = view::line(&row.record.body);
            if self.pipeline.takes_line(&line) {
                self.add(place, windows, time, self.whole(line.len()))?;
            }
            return Ok(());
        }
        let view = self.views.of(row);
        let Some(mut passed) = self.pipeline.run(row, &view, self.wanted.as_ref()) else { return Ok(()) };
        let sample = match &self.unwrap {
            Some(unwrap) => match unwrap.sample(&mut passed.labels) {
                Some(sample) => Sample::Value(sample),
                None => return Ok(()),
            },
            None => self.whole(passed.line.len()),
        };
        self.refused.check(&passed.labels)?;
        let place = self.place(reduced(&passed.labels, self.range.grouping.as_ref()), sample)?;
        if self.is_of_stream {
            self.of_streams.insert(row.stream.id, place);
        }
        self.add(place, windows, time, sample)
    }

    /// Counts records of one stream and severity, by their times.
    fn times(
        &mut self,
        stream: &Arc<Stream>,
        severity_number: u8,
        unix_nanos: &[u64],
    ) -> Result<(), QueryError> {
        let mut left = unix_nanos;
        while let Some(first) = left.first() {
            if !self.around.1.contains(first) {
                let (range, offset) = (self.range.range_nanos, self.range.offset_nanos);
                self.around = self.steps.holding_around(*first, range, offset);
            }
            let (windows, times) = self.around.clone();
            let alike = left.iter().take_while(|time| times.contains(time)).count();
            left = &left[alike..];
            if !windows.is_empty() {
                let place = self.place_of_run(stream, severity_number)?;
                self.add_whole(place, windows, alike as i64, alike as i64)?;
            }
        }
        Ok(())
    }

    /// Counts records of one stream, all of which are in the same windows.
    fn alike(&mut self, stream: &Arc<Stream>, unix_nano: u64, rows: u64) -> Result<(), QueryError> {
        let windows = self.steps.holding(unix_nano, self.range.range_nanos, self.range.offset_nanos);
        if windows.is_empty() {
            return Ok(());
        }
        let place = self.place_of_run(stream, 0)?;
        self.add_whole(place, windows, rows as i64, rows as i64)
    }

    /// The place of the windows of records of one stream and severity.
    fn place_of_run(&mut self, stream: &Arc<Stream>, severity_number: u8) -> Result<usize, QueryError> {
        if let Some(place) = self.of_runs.get(&(key_of(stream), severity_number)) {
            return Ok(*place);
        }
        // A record of the run without all that does not matter.
        let record = LogRecord { severity_number, ..LogRecord::default() };
        let row = LogRow { stream: stream.clone(), request: RequestId(0), ordinal: 0, record };
        let labels = Pipeline::labels(&row, &self.views.of(&row), "", self.wanted.as_ref());
        let place = self.place(reduced(&labels, self.range.grouping.as_ref()), Sample::Whole(1))?;
        self.of_runs.insert((key_of(stream), severity_number), place);
        Ok(place)
    }

    /// The sample of a row that is only counted, or whose bytes are.
    fn whole(&self, bytes: usize) -> Sample {
        Sample::Whole(match self.range.op {
            RangeOp::Bytes | RangeOp::BytesRate => bytes as i64,
            _ => 1,
        })
    }

    /// The place of the windows of a series.
    fn place(&mut self, labels: Labels, sample: Sample) -> Result<usize, QueryError> {
        if let Some(place) = self.series.get(&labels) {
            return Ok(*place);
        }
        if self.series.len() >= self.context.limits.series_max {
            return Err(too_many_series(self.context.limits));
        }
        self.windows.push(match sample {
            Sample::Whole(_) => Windows::Changes(BTreeMap::new()),
            Sample::Value(_) => Windows::Values(BTreeMap::new()),
        });
        self.series.insert(labels, self.windows.len() - 1);
        Ok(self.windows.len() - 1)
    }

    fn add(
        &mut self,
        place: usize,
        windows: Range<u32>,
        time: u64,
        sample: Sample,
    ) -> Result<(), QueryError> {
        match (&mut self.windows[place], sample) {
            (Windows::Changes(_), Sample::Whole(value)) => return self.add_whole(place, windows, 1, value),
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
            _ => unreachable!("a range aggregation unwraps always or never"),
        }
        self.check_partials()
    }

    /// Adds `rows` rows whose samples add up to `sum`.
    fn add_whole(
        &mut self,
        place: usize,
        windows: Range<u32>,
        rows: i64,
        sum: i64,
    ) -> Result<(), QueryError> {
        let Windows::Changes(changes) = &mut self.windows[place] else {
            unreachable!("a range aggregation unwraps always or never")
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
        if self.partials > self.held + HELD_AT_ONCE {
            self.context.budget.hold((self.partials - self.held) * size_of::<Partial>())?;
            self.held = self.partials;
        }
        if self.partials > samples_max { Err(too_many_samples(samples_max)) } else { Ok(()) }
    }

    fn finish(self) -> Result<Vec<SeriesPartials>, QueryError> {
        let count = self.steps.count() as u32;
        let mut left = self.context.limits.samples_max;
        let mut all = Vec::with_capacity(self.series.len());
        let mut windows: Vec<Option<Windows>> = self.windows.into_iter().map(Some).collect();
        for (labels, place) in self.series {
            let Some(windows) = windows[place].take() else { continue };
            let steps = match windows {
                Windows::Values(values) => values.into_iter().collect(),
                Windows::Changes(changes) => running(&changes, count),
            };
            left = left
                .checked_sub(steps.len())
                .ok_or_else(|| too_many_samples(self.context.limits.samples_max))?;
            self.context.budget.hold(steps.len() * size_of::<(u32, Partial)>())?;
            all.push(SeriesPartials { labels, steps });
        }
        Ok(all)
    }
}

#[derive(Clone, Copy)]
enum Sample {
    Whole(i64),
    Value(f64),
}

impl Default for Partial {
    /// The value of no rows.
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

/// Sums of the changes up to every step that has rows.
fn running(changes: &BTreeMap<u32, (i64, i64)>, count: u32) -> Vec<(u32, Partial)> {
    let mut steps = Vec::new();
    let (mut rows, mut sum) = (0_i64, 0_i64);
    let mut ends = changes.keys().skip(1).copied().chain([count]);
    for (&start, change) in changes {
        rows += change.0;
        sum += change.1;
        debug_assert!(rows >= 0 && sum >= 0, "every change down follows its change up");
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

/// The errors of stages that would make a number wrong: they stop the query, as in Loki.
#[derive(Clone, Copy, PartialEq)]
enum Refused {
    /// They are shown, as a label of the series.
    None,
    /// Nobody reads what parsers find, so those may fail.
    ButOfParsers,
    All,
}

impl Refused {
    fn of(range: &RangeAggregation) -> Self {
        let Some(Grouping { without: false, labels }) = &range.grouping else { return Refused::All };
        if labels.iter().any(|label| label == ERROR) {
            return Refused::None;
        }
        let stages = &range.query.stages;
        let parser = stages.iter().position(Stage::is_parser).unwrap_or(stages.len());
        let is_read = reads(&stages[parser..], range.unwrap.as_ref()).is_none_or(|names| !names.is_empty());
        if is_read || !labels.is_empty() { Refused::All } else { Refused::ButOfParsers }
    }

    /// Refuses a row whose stages failed.
    fn check(self, labels: &RowLabels) -> Result<(), QueryError> {
        let Some(error) = labels.get(ERROR) else { return Ok(()) };
        if self == Refused::None || self == Refused::ButOfParsers && error.ends_with(PARSER_ERROR) {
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
