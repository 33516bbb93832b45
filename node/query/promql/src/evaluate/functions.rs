//! Functions of instant vectors and scalars.

use chrono::{DateTime, Datelike, Timelike, Utc};
use oteld_query_foundation::QueryError;

use super::super::ast::Node;
use super::{Column, Evaluator, Position, Timeline, Value, map, map_steps, native, without_names};

pub(super) fn math(name: &str) -> Option<fn(f64) -> f64> {
    Some(match name {
        "abs" => f64::abs,
        "acos" => f64::acos,
        "acosh" => f64::acosh,
        "asin" => f64::asin,
        "asinh" => f64::asinh,
        "atan" => f64::atan,
        "atanh" => f64::atanh,
        "ceil" => f64::ceil,
        "cos" => f64::cos,
        "cosh" => f64::cosh,
        "deg" => f64::to_degrees,
        "exp" => f64::exp,
        "floor" => f64::floor,
        "ln" => f64::ln,
        "log10" => f64::log10,
        "log2" => f64::log2,
        "rad" => f64::to_radians,
        "sgn" => |value| if value == 0.0 || value.is_nan() { value } else { value.signum() },
        "sin" => f64::sin,
        "sinh" => f64::sinh,
        "sqrt" => f64::sqrt,
        "tan" => f64::tan,
        "tanh" => f64::tanh,
        _ => return None,
    })
}

/// Looks up a function of two scalars.
pub(super) fn of_scalars(name: &str) -> Option<fn(f64, f64) -> f64> {
    match name {
        "min_of" => Some(at_most),
        "max_of" => Some(at_least),
        _ => None,
    }
}

/// Looks up a date function such as `hour`. Date functions take Unix seconds and use UTC.
pub(super) fn date(name: &str) -> Option<fn(f64) -> f64> {
    // The Gregorian calendar repeats every 400 years, which extends chrono's range to every `i64`.
    const CYCLE_SECONDS: i64 = 146_097 * 86_400;
    fn utc(seconds: f64) -> DateTime<Utc> {
        DateTime::from_timestamp((seconds as i64).rem_euclid(CYCLE_SECONDS), 0)
            .expect("is before the year 2370")
    }
    Some(match name {
        "year" => |seconds| {
            ((seconds as i64).div_euclid(CYCLE_SECONDS) * 400 + i64::from(utc(seconds).year())) as f64
        },
        "month" => |seconds| utc(seconds).month().into(),
        "day_of_month" => |seconds| utc(seconds).day().into(),
        "day_of_week" => |seconds| utc(seconds).weekday().num_days_from_sunday().into(),
        "day_of_year" => |seconds| utc(seconds).ordinal().into(),
        "days_in_month" => |seconds| utc(seconds).num_days_in_month().into(),
        "hour" => |seconds| utc(seconds).hour().into(),
        "minute" => |seconds| utc(seconds).minute().into(),
        _ => return None,
    })
}

fn seconds(when: &Timeline, step: usize) -> f64 {
    when.at(step) as f64 / 1000.0
}

impl Evaluator<'_> {
    pub(super) fn call(
        &mut self,
        function: &str,
        args: &[Node],
        args_at: &[Position],
        when: &Timeline,
    ) -> Result<Value, QueryError> {
        if let Some(f) = math(function) {
            return Ok(Value::Vector(map(self.vector(&args[0], when)?, f)?));
        }
        if let Some(f) = date(function) {
            let times = match args.first() {
                Some(arg) => self.vector(arg, when)?,
                None => {
                    let times = self.per_step(when, |step| seconds(when, step))?;
                    self.unlabelled(&times, when)?
                }
            };
            return Ok(Value::Vector(map(times, f)?));
        }
        if let Some(f) = native::of_histogram(function) {
            let columns = native::map_histograms(self.vector(&args[0], when)?, |_, histogram| f(histogram));
            return Ok(Value::Vector(without_names(columns)?));
        }
        if let Some(f) = of_scalars(function) {
            let pairs = self.scalar(&args[0], when)?.into_iter().zip(self.scalar(&args[1], when)?);
            return Ok(Value::Scalar(pairs.map(|(a, b)| f(a, b)).collect()));
        }
        Ok(Value::Vector(match function {
            "time" => return Ok(Value::Scalar(self.per_step(when, |step| seconds(when, step))?)),
            "pi" => return Ok(Value::Scalar(self.per_step(when, |_| std::f64::consts::PI)?)),
            "scalar" => {
                let columns = self.vector(&args[0], when)?;
                return Ok(Value::Scalar(self.per_step(when, |step| only_value(&columns, step))?));
            }
            "vector" => self.scalar(&args[0], when).and_then(|values| self.unlabelled(&values, when))?,
            "timestamp" => without_names(step_times(self.vector(&args[0], when)?, when))?,
            // Only the samples of a selector have start times.
            "start_timestamp" => self.vector(&args[0], when).map(|_| Vec::new())?,
            "clamp" => {
                let low = self.scalar(&args[1], when)?;
                let high = self.scalar(&args[2], when)?;
                map_steps(self.vector(&args[0], when)?, |step, value| clamp(value, low[step], high[step]))?
            }
            "clamp_min" => {
                let low = self.scalar(&args[1], when)?;
                map_steps(self.vector(&args[0], when)?, |step, value| Some(at_least(value, low[step])))?
            }
            "clamp_max" => {
                let high = self.scalar(&args[1], when)?;
                map_steps(self.vector(&args[0], when)?, |step, value| Some(at_most(value, high[step])))?
            }
            "round" => {
                let nearest = match args.get(1) {
                    Some(arg) => self.scalar(arg, when)?,
                    None => self.per_step(when, |_| 1.0)?,
                };
                map_steps(self.vector(&args[0], when)?, |step, value| Some(round(value, nearest[step])))?
            }
            "histogram_quantile" => self.histogram_quantile(args, args_at, when)?,
            "histogram_quantiles" => self.histogram_quantiles(args, args_at, when)?,
            "histogram_fraction" => self.histogram_fraction(args, args_at, when)?,
            "label_replace" => self.label_replace(args, when)?,
            "label_join" => self.label_join(args, when)?,
            other => return Err(QueryError::not_supported(format!("the function {other}()"))),
        }))
    }
}

/// Replaces each sample with the time of its step, in seconds.
fn step_times(mut columns: Vec<Column>, when: &Timeline) -> Vec<Column> {
    for column in &mut columns {
        for step in 0..when.steps() {
            column.values[step] = column.is_at(step).then(|| seconds(when, step));
        }
        column.histograms = Vec::new();
    }
    columns
}

pub(super) fn clamp(value: f64, low: f64, high: f64) -> Option<f64> {
    if high < low { None } else { Some(at_most(at_least(value, low), high)) }
}

/// Rounds to a multiple of `nearest`. Ties round up.
pub(super) fn round(value: f64, nearest: f64) -> f64 {
    let inverse = 1.0 / nearest;
    (value * inverse + 0.5).floor() / inverse
}

/// Go's `math.Max`: +Inf if either argument is +Inf, otherwise NaN if either is NaN.
pub(super) fn at_least(value: f64, low: f64) -> f64 {
    if value == f64::INFINITY || low == f64::INFINITY {
        return f64::INFINITY;
    }
    if value.is_nan() || low.is_nan() { f64::NAN } else { value.max(low) }
}

/// Go's `math.Min`: -Inf if either argument is -Inf, otherwise NaN if either is NaN.
pub(super) fn at_most(value: f64, high: f64) -> f64 {
    if value == f64::NEG_INFINITY || high == f64::NEG_INFINITY {
        return f64::NEG_INFINITY;
    }
    if value.is_nan() || high.is_nan() { f64::NAN } else { value.min(high) }
}

/// Implements `scalar()`: the value at `step` if exactly one series has one, otherwise NaN.
fn only_value(columns: &[Column], step: usize) -> f64 {
    let mut present = columns.iter().filter_map(|column| column.values[step]);
    match (present.next(), present.next()) {
        (Some(value), None) => value,
        _ => f64::NAN,
    }
}
