//! Binary operators on samples, scalars, and a vector with a scalar.

use std::sync::Arc;

use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::super::ast::{Matching, Operator};
use super::super::model::stream_label::{STREAM_LABEL, is_lane};
use super::super::native::Layouts;
use super::matching::{differ_only_in, matched, set};
use super::trim::trim;
use super::{
    Column, Evaluator, Finding, Findings, Position, Sample, Timeline, Value, drop_empty, without_names,
};

/// The warning for an operator that matches series by the numbers of their writers, which differ between metrics.
const MATCHED_WRITERS: &str = "the operands may pair different processes, because several write these series at the same \
    time: aggregate both sides with `sum without (otel_stream)`, or give each process its own `service.instance.id`";

/// The warning for operands whose selectors have labelled a series differently, because they see different streams of it.
const UNMATCHED_STREAMS: &str = "some series have no match, because the operands have different streams of them: aggregate \
    both sides with `sum without (otel_stream)`";

impl Evaluator<'_> {
    pub(super) fn binary(
        &mut self,
        op: Operator,
        lhs: Value,
        rhs: Value,
        matching: &Matching,
        at: Position,
        when: &Timeline,
    ) -> Result<Value, QueryError> {
        if let (Value::Vector(lhs), Value::Vector(rhs)) = (&lhs, &rhs) {
            self.check_stream_labels([lhs, rhs], matching, at)?;
        }
        let mut findings = Findings::default();
        let memory = &mut self.reservation;
        let return_bool = matching.return_bool;
        let value = match (lhs, rhs) {
            (Value::Scalar(lhs), Value::Scalar(rhs)) => {
                let pairs = lhs.into_iter().zip(rhs);
                Value::Scalar(pairs.map(|(a, b)| compute(op, a, b)).collect())
            }
            (Value::Vector(vector), Value::Scalar(scalar)) => {
                Value::Vector(with_scalar(op, vector, &scalar, false, return_bool, &mut findings, memory)?)
            }
            (Value::Scalar(scalar), Value::Vector(vector)) => {
                Value::Vector(with_scalar(op, vector, &scalar, true, return_bool, &mut findings, memory)?)
            }
            (Value::Vector(lhs), Value::Vector(rhs)) if op.is_set() => {
                Value::Vector(set(op, lhs, rhs, matching, when, memory)?)
            }
            (Value::Vector(lhs), Value::Vector(rhs)) => {
                Value::Vector(matched(op, &lhs, &rhs, matching, when, &mut findings, memory)?)
            }
            _ => {
                return Err(QueryError::bad(
                    "binary expression must contain only scalar and instant vector types",
                ));
            }
        };
        self.notes.add_all(&findings, "", at);
        Ok(value)
    }

    /// Warns if matching by [`STREAM_LABEL`] can pair the wrong series, or none. Each selector assigns that label by itself.
    fn check_stream_labels(
        &mut self,
        operands: [&[Column]; 2],
        matching: &Matching,
        at: Position,
    ) -> Result<(), QueryError> {
        let labels = || operands.into_iter().flatten().map(|column| &column.labels);
        let is_matched = matching.on == matching.labels.iter().any(|name| name == STREAM_LABEL);
        if !is_matched || labels().all(|labels| labels.get(STREAM_LABEL).is_empty()) {
            return Ok(());
        }
        if labels().any(is_lane) {
            self.notes.warn(MATCHED_WRITERS, at);
        } else if differ_only_in(STREAM_LABEL, operands, matching, &mut self.reservation)? {
            self.notes.warn(UNMATCHED_STREAMS, at);
        }
        Ok(())
    }
}

fn type_of(sample: &Sample) -> &'static str {
    match sample {
        Sample::Float(_) => "float",
        Sample::Histogram(_) => "histogram",
    }
}

/// Applies an operator to two floats. Comparisons yield 1 or 0.
pub(super) fn compute(op: Operator, a: f64, b: f64) -> f64 {
    match op {
        Operator::Add => a + b,
        Operator::Sub => a - b,
        Operator::Mul => a * b,
        Operator::Div => a / b,
        Operator::Mod => a % b,
        Operator::Pow => a.powf(b),
        Operator::Atan2 => a.atan2(b),
        _ => f64::from(u8::from(compare(op, a, b))),
    }
}

fn compare(op: Operator, a: f64, b: f64) -> bool {
    match op {
        Operator::Equal => a == b,
        Operator::NotEqual => a != b,
        Operator::Less => a < b,
        Operator::Greater => a > b,
        Operator::LessOrEqual => a <= b,
        Operator::GreaterOrEqual => a >= b,
        _ => true,
    }
}

/// Applies an operator to a vector element. A comparison without the `bool` modifier is a filter: it returns
/// the sample value `kept` if the comparison holds, otherwise `None`.
fn element(op: Operator, a: f64, b: f64, kept: f64, return_bool: bool) -> Option<f64> {
    if op.is_comparison() && !return_bool {
        return compare(op, a, b).then_some(kept);
    }
    Some(compute(op, a, b))
}

/// Returns whether the result keeps the metric name, which only filtering comparisons and trims do.
pub(super) fn keeps_name(op: Operator, return_bool: bool) -> bool {
    (op.is_comparison() && !return_bool) || op.is_trim()
}

/// Applies an operator to two samples. Histograms can be added, subtracted, tested for equality, and
/// multiplied, divided or trimmed by floats. Undefined operations return `None`.
#[inline]
pub(super) fn combine(
    op: Operator,
    a: &Sample,
    b: &Sample,
    return_bool: bool,
    findings: &mut Findings,
) -> Option<Sample> {
    match (a, b) {
        (Sample::Float(a), Sample::Float(b)) if !op.is_trim() => {
            element(op, *a, *b, *a, return_bool).map(Sample::Float)
        }
        _ => combine_histograms(op, a, b, return_bool, findings),
    }
}

fn combine_histograms(
    op: Operator,
    a: &Sample,
    b: &Sample,
    return_bool: bool,
    findings: &mut Findings,
) -> Option<Sample> {
    use Sample::{Float, Histogram};
    let result = match (a, op, b) {
        (Histogram(histogram), Operator::Mul | Operator::Div, Float(number))
        | (Float(number), Operator::Mul, Histogram(histogram)) => {
            let mut result = (**histogram).clone();
            if op == Operator::Mul {
                result.scale(*number)
            } else {
                result.divide(*number)
            }
            result
        }
        (Histogram(histogram), _, Float(limit)) if op.is_trim() => {
            trim(histogram, *limit, op == Operator::TrimUpper)
        }
        (Histogram(left), Operator::Add | Operator::Sub, Histogram(right)) => {
            if left.compare_layout(right) == Layouts::Incompatible {
                return findings.reject(Finding::MixedLayoutsInOperator(op));
            }
            let mut result = (**left).clone();
            findings.add_to(&mut result, right, if op == Operator::Add { 1.0 } else { -1.0 })?;
            result.is_gauge |= op == Operator::Sub;
            result
        }
        (Histogram(left), Operator::Equal | Operator::NotEqual, Histogram(right)) => {
            let holds = left.has_same_data(right) == (op == Operator::Equal);
            return if return_bool { Some(Float(u8::from(holds).into())) } else { holds.then(|| a.clone()) };
        }
        _ => return findings.reject(Finding::UndefinedOperator(type_of(a), op, type_of(b))),
    };
    Some(Histogram(Arc::new(result)))
}

/// Negates every sample and drops the metric name.
pub(super) fn negate(
    mut columns: Vec<Column>,
    memory: &mut MemoryReservation<'_>,
) -> Result<Vec<Column>, QueryError> {
    for column in &mut columns {
        cancellation_point();
        for value in column.values.iter_mut().flatten() {
            *value = -*value;
        }
        super::native::change(&mut column.histograms, memory, |_, histogram| histogram.scale(-1.0))?;
    }
    without_names(columns)
}

/// Same as [`with_scalar`], for one sample.
pub(super) fn sample_with_scalar(
    op: Operator,
    sample: Sample,
    (scalar, scalar_first): (f64, bool),
    return_bool: bool,
    findings: &mut Findings,
) -> Option<Sample> {
    if let Sample::Float(value) = sample
        && !op.is_trim()
    {
        let (a, b) = if scalar_first { (scalar, value) } else { (value, scalar) };
        return element(op, a, b, value, return_bool).map(Sample::Float);
    }
    let scalar = Sample::Float(scalar);
    let (a, b) = if scalar_first { (&scalar, &sample) } else { (&sample, &scalar) };
    combine_histograms(op, a, b, return_bool, findings)
}

fn with_scalar(
    op: Operator,
    mut vector: Vec<Column>,
    scalar: &[f64],
    scalar_first: bool,
    return_bool: bool,
    findings: &mut Findings,
    memory: &mut MemoryReservation<'_>,
) -> Result<Vec<Column>, QueryError> {
    let of = |step: usize, value: f64| {
        let (a, b) = if scalar_first { (scalar[step], value) } else { (value, scalar[step]) };
        element(op, a, b, value, return_bool)
    };
    for column in &mut vector {
        cancellation_point();
        if column.histograms.is_empty() && !op.is_trim() {
            for (step, value) in column.values.iter_mut().enumerate() {
                *value = value.and_then(|value| of(step, value));
            }
            continue;
        }
        for (step, scalar) in scalar.iter().enumerate() {
            let Some(sample) = column.at(step) else { continue };
            column.set(step, None);
            if let Sample::Histogram(replaced) = &sample
                && Arc::strong_count(replaced) == 1
            {
                memory.release(replaced.bytes());
            }
            if let Some(result) =
                sample_with_scalar(op, sample, (*scalar, scalar_first), return_bool, findings)
            {
                column.insert(step, result, memory)?;
            }
        }
    }
    if keeps_name(op, return_bool) { Ok(drop_empty(vector)) } else { without_names(vector) }
}
