//! Evaluates `.Name`: a key of a map, a field of a struct, or a method of a type in Go's package `time`.

use std::sync::{Arc, LazyLock};

use chrono::{Datelike, NaiveDate, Timelike};

use super::builtins::missing;
use super::error::RenderError;
use super::functions::text;
use super::time::{self, ZERO_TIME};
use super::value::{IntType, Struct, Value};

const SECOND_NANOS: i64 = 1_000_000_000;
const DAY_NANOS: i128 = 86_400 * SECOND_NANOS as i128;

/// The time zone of all times.
static UTC: LazyLock<Value> = LazyLock::new(|| {
    let text = Some("UTC".to_owned());
    Value::Pointer(Arc::new(Struct { pointer_type: "*time.Location", fields: Vec::new(), text }))
});

/// Returns the entry or field `name` of `receiver`, or calls its method with `arguments`.
pub(super) fn member(receiver: &Value, name: &str, arguments: &[Value]) -> Result<Value, RenderError> {
    let found = match (receiver, arguments) {
        (Value::Map(elements, entries), []) => {
            Some(entries.get(name).cloned().unwrap_or_else(|| missing(*elements)))
        }
        (Value::Map(..), _) => return Err(RenderError::NotCallable),
        (_, []) if name == "String" => receiver.string_method().map(Value::Text),
        (Value::Struct(inner) | Value::Pointer(inner), []) => inner.field(name).cloned(),
        (Value::Time(unix_nano), []) => time_property(*unix_nano, name),
        (Value::Time(unix_nano), _) => {
            time_method(*unix_nano, name, arguments).map_err(|error| error.in_call(name))?
        }
        (Value::Typed(IntType::Duration, nanos), _) => {
            duration_method(*nanos, name, arguments).map_err(|error| error.in_call(name))?
        }
        _ => None,
    };
    found.ok_or_else(|| match arguments.len() {
        0 => RenderError::UndefinedField { receiver: receiver.kind(), name: name.to_owned() },
        arguments => {
            RenderError::UndefinedMethod { receiver: receiver.kind(), name: name.to_owned(), arguments }
        }
    })
}

/// Calls a method of a time that takes no arguments.
fn time_property(unix_nano: i128, name: &str) -> Option<Value> {
    let count = |unit_nanos| Value::Typed(IntType::Int64, unix_nano.div_euclid(unit_nanos) as i64);
    let civil = || time::civil(unix_nano);
    Some(match name {
        "UTC" | "Local" => Value::Time(unix_nano),
        "Location" => UTC.clone(),
        "IsDST" => Value::Bool(false),
        "IsZero" => Value::Bool(unix_nano == ZERO_TIME),
        "Unix" => count(1_000_000_000),
        "UnixMilli" => count(1_000_000),
        "UnixMicro" => count(1000),
        "UnixNano" => count(1),
        "Year" => Value::Int(civil().year().into()),
        "YearDay" => Value::Int(civil().ordinal().into()),
        "Month" => Value::Typed(IntType::Month, civil().month().into()),
        "Weekday" => Value::Typed(IntType::Weekday, civil().weekday().num_days_from_sunday().into()),
        "Day" => Value::Int(civil().day().into()),
        "Hour" => Value::Int(civil().hour().into()),
        "Minute" => Value::Int(civil().minute().into()),
        "Second" => Value::Int(civil().second().into()),
        "Nanosecond" => Value::Int(unix_nano.rem_euclid(SECOND_NANOS.into()) as i64),
        "GoString" => Value::Text(go_string(unix_nano)),
        _ => return None,
    })
}

/// Returns the Go expression that constructs a time.
pub(super) fn go_string(unix_nano: i128) -> String {
    let fields = time::civil(unix_nano).format("%-Y, time.%B, %-d, %-H, %-M, %-S");
    format!("time.Date({fields}, {}, time.UTC)", unix_nano.rem_euclid(SECOND_NANOS.into()))
}

fn time_method(unix_nano: i128, name: &str, arguments: &[Value]) -> Result<Option<Value>, RenderError> {
    Ok(Some(match (name, arguments) {
        ("Format", [_]) => Value::Text(time::format(text(arguments, 0)?, unix_nano)),
        ("In", [zone]) if *zone == *UTC => Value::Time(unix_nano),
        ("In", [other]) => return Err(RenderError::wrong_type("*time.Location", other)),
        ("Add", [offset]) => Value::Time(unix_nano + duration(offset)?),
        ("AddDate", [years, months, days]) => {
            let sum = add_date(unix_nano, int(years)? * 12 + int(months)?, int(days)?);
            Value::Time(sum.ok_or(RenderError::DateOutOfRange)?)
        }
        ("Sub", [other]) => saturated_duration(unix_nano - instant(other)?),
        ("Before", [other]) => Value::Bool(unix_nano < instant(other)?),
        ("After", [other]) => Value::Bool(unix_nano > instant(other)?),
        ("Equal", [other]) => Value::Bool(unix_nano == instant(other)?),
        ("Compare", [other]) => Value::Int(unix_nano.cmp(&instant(other)?) as i64),
        // Multiples count from the zero time, so that weeks start on Monday.
        ("Truncate" | "Round", [step]) => {
            Value::Time(ZERO_TIME + to_multiple(unix_nano - ZERO_TIME, duration(step)?, name == "Round"))
        }
        _ => return Ok(None),
    }))
}

/// Adds months and days. A day that the resulting month lacks carries over into the next one.
fn add_date(unix_nano: i128, months: i128, days: i128) -> Option<i128> {
    let civil = time::civil(unix_nano);
    let months = i128::from(civil.year()) * 12 + i128::from(civil.month0()) + months;
    let year = i32::try_from(months.div_euclid(12)).ok()?;
    let first = NaiveDate::from_ymd_opt(year, months.rem_euclid(12) as u32 + 1, 1)?;
    let days = i128::from((first - civil.date_naive()).num_days()) + i128::from(civil.day0()) + days;
    Some(unix_nano + i128::from(i32::try_from(days).ok()?) * DAY_NANOS)
}

fn duration_method(nanos: i64, name: &str, arguments: &[Value]) -> Result<Option<Value>, RenderError> {
    Ok(Some(match (name, arguments) {
        ("Nanoseconds", []) => Value::Typed(IntType::Int64, nanos),
        ("Microseconds", []) => Value::Typed(IntType::Int64, nanos / 1000),
        ("Milliseconds", []) => Value::Typed(IntType::Int64, nanos / 1_000_000),
        ("Seconds", []) => Value::Float(in_units(nanos, 1)),
        ("Minutes", []) => Value::Float(in_units(nanos, 60)),
        ("Hours", []) => Value::Float(in_units(nanos, 3600)),
        ("Abs", []) => Value::Typed(IntType::Duration, nanos.saturating_abs()),
        ("Truncate" | "Round", [step]) => {
            let size = to_multiple(nanos.unsigned_abs().into(), duration(step)?, name == "Round");
            saturated_duration(size * i128::from(nanos.signum()))
        }
        _ => return Ok(None),
    }))
}

/// Converts nanoseconds to a unit. Dividing in two parts keeps the precision of long durations.
pub(super) fn in_units(nanos: i64, unit_seconds: i64) -> f64 {
    let unit = unit_seconds * SECOND_NANOS;
    (nanos / unit) as f64 + (nanos % unit) as f64 / unit as f64
}

/// Rounds down or to the nearest multiple of `step`. A step that is not positive has no effect.
fn to_multiple(value: i128, step: i128, is_nearest: bool) -> i128 {
    if step <= 0 {
        return value;
    }
    (value + if is_nearest { step / 2 } else { 0 }).div_euclid(step) * step
}

fn saturated_duration(nanos: i128) -> Value {
    Value::Typed(IntType::Duration, nanos.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
}

/// Converts an argument to nanoseconds. Computed numbers are rejected, because they are usually seconds.
fn duration(argument: &Value) -> Result<i128, RenderError> {
    match argument {
        Value::Typed(IntType::Duration | IntType::Constant, nanos) => Ok((*nanos).into()),
        other => Err(RenderError::wrong_type("time.Duration", other)),
    }
}

fn int(argument: &Value) -> Result<i128, RenderError> {
    match argument {
        Value::Int(value) | Value::Typed(IntType::Constant, value) => Ok((*value).into()),
        other => Err(RenderError::wrong_type("int", other)),
    }
}

fn instant(argument: &Value) -> Result<i128, RenderError> {
    if let Value::Time(unix_nano) = argument {
        Ok(*unix_nano)
    } else {
        Err(RenderError::wrong_type("time.Time", argument))
    }
}
