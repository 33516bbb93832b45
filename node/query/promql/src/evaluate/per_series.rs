//! Evaluates the input of a pushed-down aggregation for one series at a time, reusing its buffers.

use oteld_columnar::scan::{MemoryReservation, ScanBudget};
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use serde::{Deserialize, Serialize};

use super::super::ast::{Node, Operator};
use super::super::labels::{Labels, METRIC_NAME};
use super::super::merge::Samples;
use super::super::model::deltas::{Totals, accumulate};
use super::super::push_down::PushedDown;
use super::super::{LeafSeries, Selector};
use super::functions::{at_least, at_most, clamp, date, math, of_scalars, round};
use super::{Annotations, Findings, Sample, binary, native, over_range, select};

/// An element-wise operation with constant arguments.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// A function, with the arguments that follow the vector.
    Call { function: String, arguments: Vec<f64> },
    /// A binary operator between the vector and a scalar.
    Scalar { op: Operator, scalar: f64, scalar_first: bool, return_bool: bool },
}

/// Maps a sample to its replacement, or drops it.
type Operation = Box<dyn Fn(Sample, &mut Findings) -> Option<Sample>>;

impl Stage {
    /// Returns `None` if `function` is not element-wise.
    pub(crate) fn call(function: &str, arguments: Vec<f64>) -> Option<Stage> {
        Some(Stage::Call { function: function.to_owned(), arguments })
            .filter(|stage| stage.compile().is_some())
    }

    pub(crate) fn keeps_name(&self) -> bool {
        matches!(self, Stage::Scalar { op, return_bool, .. } if binary::keeps_name(*op, *return_bool))
    }

    fn compile(&self) -> Option<Operation> {
        fn of_floats(f: impl Fn(f64) -> Option<f64> + 'static) -> Operation {
            Box::new(move |sample, _| match sample {
                Sample::Float(value) => f(value).map(Sample::Float),
                Sample::Histogram(_) => None,
            })
        }
        let (function, arguments) = match *self {
            Stage::Scalar { op, scalar, scalar_first, return_bool } => {
                return Some(Box::new(move |sample, findings| {
                    binary::sample_with_scalar(op, sample, (scalar, scalar_first), return_bool, findings)
                }));
            }
            Stage::Call { ref function, ref arguments } => (function.as_str(), &arguments[..]),
        };
        if let Some(f) = native::of_histogram(function) {
            return Some(Box::new(move |sample, _| match sample {
                Sample::Float(_) => None,
                Sample::Histogram(histogram) => Some(Sample::Float(f(&histogram))),
            }));
        }
        Some(match (function, arguments) {
            ("clamp", &[low, high]) => of_floats(move |value| clamp(value, low, high)),
            ("clamp_min", &[low]) => of_floats(move |value| Some(at_least(value, low))),
            ("clamp_max", &[high]) => of_floats(move |value| Some(at_most(value, high))),
            ("round", []) => of_floats(|value| Some(round(value, 1.0))),
            ("round", &[nearest]) => of_floats(move |value| Some(round(value, nearest))),
            _ => {
                let f = math(function).or_else(|| date(function))?;
                of_floats(move |value| Some(f(value)))
            }
        })
    }
}

/// Returns the value of a scalar expression that consists of numbers, operators, `min_of` and `max_of`.
pub(crate) fn constant(node: &Node) -> Option<f64> {
    match node {
        Node::Number(number) => Some(*number),
        Node::Negate(inner) => Some(-constant(inner)?),
        Node::Binary { op, lhs, rhs, .. } => Some(binary::compute(*op, constant(lhs)?, constant(rhs)?)),
        Node::Call { function, args, .. } => {
            Some(of_scalars(function)?(constant(&args[0])?, constant(&args[1])?))
        }
        _ => None,
    }
}

/// Evaluates the selector, range function and stages of a pushed-down aggregation.
pub(crate) struct SeriesEvaluator<'a> {
    pushed: &'a PushedDown,
    /// The function's range, or the lookback delta of an instant selector.
    range_ms: i64,
    totals: Option<Totals>,
    /// The range function's argument at each step; empty if it takes none.
    arguments: Vec<f64>,
    operations: Vec<Operation>,
    /// The values of the current series, and the reservation for their histograms.
    values: Vec<Option<Sample>>,
    scratch: MemoryReservation<'a>,
    /// The metric name that was last checked for a counter's suffix.
    checked_name: String,
}

impl<'a> SeriesEvaluator<'a> {
    pub(crate) fn new(
        pushed: &'a PushedDown,
        selector: &Selector,
        budget: &'a ScanBudget,
    ) -> Result<Self, QueryError> {
        let operations = pushed.stages.iter().map(|stage| {
            stage.compile().ok_or_else(|| QueryError::not_supported(format!("{stage:?} on a storage node")))
        });
        Ok(SeriesEvaluator {
            pushed,
            range_ms: selector.windows.range_ms,
            totals: selector.totals,
            arguments: pushed.argument.map_or(Vec::new(), |argument| vec![argument; pushed.timeline.steps()]),
            operations: operations.collect::<Result<_, _>>()?,
            values: Vec::new(),
            scratch: budget.reservation(),
            checked_name: String::new(),
        })
    }

    /// Returns the value of a series at each step. `labels` must include the metric name. Converts a delta
    /// series to running totals in place.
    pub(crate) fn evaluate(
        &mut self,
        labels: &Labels,
        series: &mut LeafSeries,
        notes: &mut Annotations,
    ) -> Result<&[Option<Sample>], QueryError> {
        self.values.clear();
        self.scratch.resize(0)?;
        let increments = series.delta.then(|| accumulate(series, &mut self.scratch)).transpose()?;
        let increments = increments.as_ref();
        let LeafSeries { times, values, histograms, births, marks, omitted, .. } = &*series;
        let samples = Samples {
            labels,
            increments,
            totals: self.totals,
            times,
            values,
            histograms,
            births,
            is_signed: series.is_signed,
            marks,
            omitted,
        };
        let PushedDown { function, shift, timeline, extension, positions, .. } = self.pushed;
        if let Some(function) = *function {
            let series = select::without_stale(samples).for_function(function);
            let name = labels.get(METRIC_NAME);
            let call = over_range::RangeCall {
                function,
                shift: *shift,
                range_ms: self.range_ms,
                extension: *extension,
                params: [&self.arguments, &[]],
                at: positions.function,
            };
            call.evaluate(&series, timeline, &mut self.values, notes, &mut self.scratch)?;
            if name != self.checked_name && call.check_counter_name(name, &self.values, notes) {
                name.clone_into(&mut self.checked_name);
            }
        } else {
            notes.is_range_dependent |= increments.is_some();
            self.values.extend(select::latest_samples(samples, self.range_ms, *shift, timeline));
        }
        for (index, operation) in self.operations.iter().enumerate() {
            cancellation_point();
            let mut findings = Findings::default();
            for value in &mut self.values {
                *value = value.take().and_then(|sample| operation(sample, &mut findings));
            }
            notes.add_all(&findings, "", positions.stages.get(index).copied().unwrap_or_default());
        }
        Ok(&self.values)
    }
}
