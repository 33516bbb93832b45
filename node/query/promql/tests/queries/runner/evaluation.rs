//! Parses an `eval` command, and compares results, errors and annotations with its expectations.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::{SparseBuckets, SparseHistogram};
use oteld_promql::{Data, LOOKBACK_MS, Labels, MatrixSeries, Plan, Sample, Timeline};
use oteld_query_foundation::Limits;
use regex::Regex;

use super::Result;
use super::notation::{self, Value, duration_ms, word};
use super::storage::Storage;

/// The tolerance of Prometheus' runner, relative to the sum of both magnitudes.
const EPSILON: f64 = 1e-6;

type Series<T> = (Labels, BTreeMap<i64, T>);

pub(super) struct Evaluation<'a> {
    query: &'a str,
    steps: Timeline,
    is_instant: bool,
    /// The patterns of the `expect` lines, by their type.
    patterns: BTreeMap<&'a str, Vec<Regex>>,
    shape: Shape,
    series: Vec<Series<Value>>,
}

#[derive(Debug, PartialEq)]
enum Shape {
    Scalar,
    String(String),
    Vector,
    Matrix,
}

/// Parses `KEYWORD DURATION` at the start of `text`.
fn time_ms(text: &mut &str, keyword: &str) -> Result<i64> {
    let (duration, rest) =
        word(text.strip_prefix(keyword).ok_or(format!("expected {keyword:?}"))?.trim_start());
    *text = rest;
    duration_ms(duration)
}

fn timeline(text: &mut &str) -> Result<Timeline> {
    Ok(Timeline {
        start_ms: time_ms(text, "from")?,
        end_ms: time_ms(text, "to")?,
        step_ms: time_ms(text, "step")?,
    })
}

impl<'a> Evaluation<'a> {
    pub(super) fn parse(head: &'a str, body: &[&'a str]) -> Result<Self> {
        let (command, rest) = word(head);
        let (kind, mut query) = word(rest);
        let (mut steps, shape) = match kind {
            "instant" => (Timeline::instant(time_ms(&mut query, "at")?), Shape::Vector),
            "range" => (timeline(&mut query)?, Shape::Matrix),
            _ => return Err("expected \"instant\" or \"range\"".into()),
        };
        let (patterns, series) = Default::default();
        let mut parsed = Evaluation { query, steps, is_instant: kind == "instant", patterns, shape, series };
        command.strip_prefix("eval_").map_or(Ok(()), |kind| parsed.add_pattern(kind, ""))?;
        for line in body {
            let (first, rest) = word(line);
            match (first, word(rest)) {
                ("expect", ("range", rest)) => {
                    (steps, parsed.shape) = (timeline(&mut word(rest).1)?, Shape::Matrix)
                }
                ("expect", ("string", raw)) if raw.starts_with('`') => {
                    parsed.shape = Shape::String(raw.replace('`', ""))
                }
                ("expect", ("string", quoted)) => parsed.shape = Shape::String(serde_json::from_str(quoted)?),
                ("expect", (kind, pattern)) => parsed.add_pattern(kind, pattern)?,
                ("expected_fail_message", _) => parsed.add_pattern("fail", &format!("msg:{rest}"))?,
                ("expected_fail_regexp", _) => parsed.add_pattern("fail", &format!("regex:{rest}"))?,
                _ => {
                    let is_scalar = line.parse::<f64>().is_ok();
                    let (labels, values) =
                        if is_scalar { (Labels::default(), *line) } else { notation::labels(line)? };
                    let values = notation::values(values)?.into_iter().enumerate();
                    parsed.series.push((
                        labels,
                        values.filter_map(|(step, value)| Some((steps.at(step), value?))).collect(),
                    ));
                    if is_scalar {
                        parsed.shape = Shape::Scalar;
                    }
                }
            }
        }
        if !parsed.expects("ordered") {
            parsed.series.sort_by(|a, b| a.0.cmp(&b.0));
        }
        Ok(parsed)
    }

    fn add_pattern(&mut self, kind: &'a str, text: &str) -> Result<()> {
        let is_known = ["fail", "warn", "info", "no_warn", "no_info", "ordered"].contains(&kind);
        let pattern = match text.split_once(':') {
            None if is_known && text.is_empty() => String::new(),
            Some(("msg", message)) if is_known => format!("^{}$", regex::escape(message.trim())),
            Some(("regex", pattern)) if is_known => pattern.trim().to_owned(),
            _ => return Err(format!("invalid expectation: {kind} {text}").into()),
        };
        self.patterns.entry(kind).or_default().push(Regex::new(&pattern)?);
        Ok(())
    }

    fn expects(&self, kind: &str) -> bool {
        self.patterns.contains_key(kind)
    }

    pub(super) fn check(&self, storage: &Storage) -> Result<()> {
        self.check_with(storage, |plan| plan)?;
        self.check_with(storage, Plan::without_push_down)
            .map_err(|error| format!("without pushdown: {error}").into())
    }

    fn check_with(&self, storage: &Storage, adapt: fn(Plan) -> Plan) -> Result<()> {
        let limits = &Limits::default();
        let time_ms = self.steps.start_ms;
        let plan = if self.is_instant {
            Plan::instant(self.query, time_ms, LOOKBACK_MS, limits)
        } else {
            Plan::range(self.query, self.steps, LOOKBACK_MS, limits)
        };
        let output = match plan.and_then(|plan| storage.execute(adapt(plan))) {
            Ok(_) if self.expects("fail") => return Err("the query did not fail".into()),
            // The queries of scripts are syntactically valid, so missing syntax must not count as a pass.
            Err(error) if self.expects("fail") && !error.message.contains("parse error") => {
                return self.check_messages("fail", &[error.message].into());
            }
            result => result?,
        };
        self.check_messages("warn", &output.warnings)?;
        self.check_messages("info", &output.infos)?;
        let (shape, mut series) = flatten(output.data);
        if shape != self.shape {
            return Err(format!("expected {:?}, got {shape:?}", self.shape).into());
        }
        if shape == Shape::Vector && !self.expects("ordered") {
            series.sort_by(|a, b| a.0.cmp(&b.0));
        }
        self.check_series(&series)?;

        let uses_range =
            ["start()", "end()", "range()", "step()"].iter().any(|call| self.query.contains(call));
        if uses_range || self.expects("ordered") || !matches!(shape, Shape::Scalar | Shape::Vector) {
            return Ok(());
        }
        let steps = Timeline { start_ms: time_ms - 60_000, end_ms: time_ms + 60_000, step_ms: 60_000 };
        let (_, mut series) =
            flatten(storage.execute(adapt(Plan::range(self.query, steps, LOOKBACK_MS, limits)?))?.data);
        series.iter_mut().for_each(|(_, samples)| samples.retain(|sample_ms, _| *sample_ms == time_ms));
        series.retain(|(_, samples)| !samples.is_empty());
        self.check_series(&series).map_err(|error| format!("as a range query: {error}").into())
    }

    /// Each pattern must match a message, and each message a pattern. Without an expectation, anything passes.
    fn check_messages(&self, kind: &str, messages: &BTreeSet<String>) -> Result<()> {
        let patterns = self.patterns.get(kind).map_or(&[][..], Vec::as_slice);
        let is_checked = !patterns.is_empty() || self.expects(&format!("no_{kind}"));
        let is_match =
            patterns.iter().all(|pattern| messages.iter().any(|message| pattern.is_match(message)))
                && messages.iter().all(|message| patterns.iter().any(|pattern| pattern.is_match(message)));
        if is_checked && !is_match {
            return Err(format!("expected {kind} {patterns:?}, got {messages:?}").into());
        }
        Ok(())
    }

    fn check_series(&self, found: &[Series<Sample>]) -> Result<()> {
        fn names<T>(series: &[Series<T>]) -> String {
            Vec::from_iter(series.iter().map(|(labels, _)| labels.to_string())).join(", ")
        }
        if names(&self.series) != names(found) {
            return Err(
                format!("expected the series [{}], got [{}]", names(&self.series), names(found)).into()
            );
        }
        for ((labels, expected), (_, found)) in self.series.iter().zip(found) {
            for time_ms in expected.keys().chain(found.keys()) {
                let expected = expected.get(time_ms);
                let found = found.get(time_ms);
                if !expected.zip(found).is_some_and(|(expected, found)| is_same(expected, found)) {
                    return Err(
                        format!("{labels} at {time_ms} ms: expected {expected:?}, got {found:?}").into()
                    );
                }
            }
        }
        Ok(())
    }
}

fn flatten(data: Data) -> (Shape, Vec<Series<Sample>>) {
    let of_matrix = |MatrixSeries { labels, samples, histograms }| {
        let floats = samples.into_iter().map(|(time_ms, value)| (time_ms, Sample::Float(value)));
        let histograms = histograms.into_iter().map(|(time_ms, value)| (time_ms, Sample::Histogram(value)));
        (labels, floats.chain(histograms).collect())
    };
    match data {
        Data::Scalar { time_ms, value } => {
            (Shape::Scalar, vec![(Labels::default(), [(time_ms, Sample::Float(value))].into())])
        }
        Data::String { value, .. } => (Shape::String(value), Vec::new()),
        Data::Vector { time_ms, samples } => (
            Shape::Vector,
            samples.into_iter().map(|(labels, sample)| (labels, [(time_ms, sample)].into())).collect(),
        ),
        Data::Matrix(matrix) => (Shape::Matrix, matrix.into_iter().map(of_matrix).collect()),
    }
}

fn is_same(expected: &Value, found: &Sample) -> bool {
    match (expected, found) {
        (Value::Float(expected), Sample::Float(found)) => is_close(*expected, *found),
        (Value::Histogram(expected, has_hint), Sample::Histogram(found)) => {
            let found = found.to_stored();
            is_same_histogram(expected, &found) && (!has_hint || expected.reset_hint == found.reset_hint)
        }
        _ => false,
    }
}

fn is_same_histogram(a: &SparseHistogram, b: &SparseHistogram) -> bool {
    let are_close = |a: &SparseBuckets, b: &SparseBuckets| {
        a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.0 == b.0 && is_close(a.1, b.1))
    };
    (a.schema, a.zero_threshold, &a.custom_bounds) == (b.schema, b.zero_threshold, &b.custom_bounds)
        && is_close(a.count, b.count)
        && is_close(a.sum, b.sum)
        && is_close(a.zero_count, b.zero_count)
        && are_close(&a.positive, &b.positive)
        && are_close(&a.negative, &b.negative)
}

fn is_close(a: f64, b: f64) -> bool {
    a == b || (a.is_nan() && b.is_nan()) || (a - b).abs() < EPSILON * (a.abs() + b.abs()).min(f64::MAX)
}
