//! The calling convention of template functions, and the functions in Loki's "Template functions" documentation.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use oteld_env::cancellation_point;

use super::alert::Context;
use super::builtins::url_encoded;
use super::decimal;
use super::error::RenderError;
use super::time;
use super::value::{IntType, Value};
use crate::byte_size;
use crate::duration::duration_seconds;
use crate::regexp::{self, Captures, Regex};

/// Maximum output size of a template function. Bounded because templates run for every line.
pub(super) const TEXT_BYTES_MAX: usize = 1 << 20;

/// Maximum number of cached regular expressions per template. A template can build a different pattern for
/// every log line, so the cache needs a limit.
const REGEXES_MAX: usize = 64;

/// Maximum length of a regular expression that a template builds. Compiling one cannot be cancelled.
const PATTERN_BYTES_MAX: usize = 16 << 10;

/// Context that template functions receive in addition to their arguments.
pub(super) struct Scope<'a> {
    pub(super) line: &'a str,
    pub(super) time_unix_nano: u64,
    pub(super) regexes: &'a Regexes,
    /// Set only for the templates of alerting rules.
    pub(super) alert: Option<&'a Context>,
}

/// A template's cache of compiled regular expressions.
#[derive(Default)]
pub(super) struct Regexes(RefCell<BTreeMap<String, Arc<Regex>>>);

impl Regexes {
    pub(super) fn get(&self, pattern: &str) -> Result<Arc<Regex>, RenderError> {
        if let Some(regex) = self.0.borrow().get(pattern) {
            return Ok(regex.clone());
        }
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(RenderError::PatternTooLong { bytes_max: PATTERN_BYTES_MAX });
        }
        let regex = Arc::new(regexp::anywhere(pattern)?);
        let mut known = self.0.borrow_mut();
        if known.len() == REGEXES_MAX {
            known.clear();
        }
        known.insert(pattern.to_owned(), regex.clone());
        Ok(regex)
    }
}

type Call = fn(&Scope<'_>, &[Value]) -> Result<Value, RenderError>;

/// A template function with its minimum and maximum argument counts.
#[derive(Clone, Copy)]
pub(super) struct Function {
    pub(super) name: &'static str,
    arguments: (usize, usize),
    call: Call,
}

pub(super) const ANY: usize = usize::MAX;

pub(super) const fn function(name: &'static str, least: usize, most: usize, call: Call) -> Function {
    Function { name, arguments: (least, most), call }
}

pub(super) const FUNCTIONS: &[Function] = &[
    function("__line__", 0, 0, |scope, _| Ok(scope.line.into())),
    function("__timestamp__", 0, 0, |scope, _| Ok(Value::Time(scope.time_unix_nano.into()))),
    // String functions that take the piped value as their last argument.
    function("ToLower", 1, 1, |_, a| text(a, 0).map(|text| Value::Text(text.to_lowercase()))),
    function("ToUpper", 1, 1, |_, a| text(a, 0).map(|text| Value::Text(text.to_uppercase()))),
    function("lower", 1, 1, |_, a| text(a, 0).map(|text| Value::Text(text.to_lowercase()))),
    function("upper", 1, 1, |_, a| text(a, 0).map(|text| Value::Text(text.to_uppercase()))),
    function("title", 1, 1, |_, a| text(a, 0).map(title)),
    function("trunc", 2, 2, |_, a| Ok(truncated(a[0].int(), text(a, 1)?))),
    function("substr", 3, 3, |_, a| Ok(substring(a[0].int(), a[1].int(), text(a, 2)?))),
    function("replace", 3, 3, |_, a| replaced(text(a, 2)?, text(a, 0)?, text(a, 1)?, -1)),
    function("trim", 1, 1, |_, a| text(a, 0).map(|text| text.trim().into())),
    function("trimAll", 2, 2, |_, a| Ok(text(a, 1)?.trim_matches(one_of(text(a, 0)?)).into())),
    function("trimPrefix", 2, 2, |_, a| Ok(without_prefix(text(a, 1)?, text(a, 0)?).into())),
    function("trimSuffix", 2, 2, |_, a| Ok(without_suffix(text(a, 1)?, text(a, 0)?).into())),
    function("indent", 2, 2, |_, a| indented(a[0].int(), text(a, 1)?)),
    function("nindent", 2, 2, |_, a| {
        Ok(Value::Text(format!("\n{}", indented(a[0].int(), text(a, 1)?)?.show())))
    }),
    function("repeat", 2, 2, |_, a| repeated(text(a, 1)?, a[0].int()).map(Value::Text)),
    function("contains", 2, 2, |_, a| Ok(Value::Bool(text(a, 1)?.contains(text(a, 0)?)))),
    function("hasPrefix", 2, 2, |_, a| Ok(Value::Bool(text(a, 1)?.starts_with(text(a, 0)?)))),
    function("hasSuffix", 2, 2, |_, a| Ok(Value::Bool(text(a, 1)?.ends_with(text(a, 0)?)))),
    function("alignLeft", 2, 2, |_, a| aligned(a[0].int(), text(a, 1)?, true)),
    function("alignRight", 2, 2, |_, a| aligned(a[0].int(), text(a, 1)?, false)),
    // String functions with the argument order of Go's `strings` package.
    function("Replace", 4, 4, |_, a| replaced(text(a, 0)?, text(a, 1)?, text(a, 2)?, a[3].int())),
    function("Trim", 2, 2, |_, a| Ok(text(a, 0)?.trim_matches(one_of(text(a, 1)?)).into())),
    function("TrimLeft", 2, 2, |_, a| Ok(text(a, 0)?.trim_start_matches(one_of(text(a, 1)?)).into())),
    function("TrimRight", 2, 2, |_, a| Ok(text(a, 0)?.trim_end_matches(one_of(text(a, 1)?)).into())),
    function("TrimPrefix", 2, 2, |_, a| Ok(without_prefix(text(a, 0)?, text(a, 1)?).into())),
    function("TrimSuffix", 2, 2, |_, a| Ok(without_suffix(text(a, 0)?, text(a, 1)?).into())),
    function("TrimSpace", 1, 1, |_, a| text(a, 0).map(|text| text.trim().into())),
    // Regular expressions and encodings.
    function("regexReplaceAll", 3, 3, |scope, a| {
        let regex = scope.regexes.get(text(a, 0)?)?;
        let new = text(a, 2)?;
        // Each group reference can expand to the whole match.
        let groups = new.matches('$').count();
        regex_replaced(&regex, text(a, 1)?, groups, &mut |found, out| found.expand(new, out))
    }),
    function("regexReplaceAllLiteral", 3, 3, |scope, a| {
        let regex = scope.regexes.get(text(a, 0)?)?;
        let new = text(a, 2)?;
        regex_replaced(&regex, text(a, 1)?, 0, &mut |_, out| out.push_str(new))
    }),
    function("count", 2, 2, |scope, a| {
        Ok(Value::Int(scope.regexes.get(text(a, 0)?)?.captures_iter(text(a, 1)?).count() as i64))
    }),
    function("b64enc", 1, 1, |_, a| text(a, 0).map(|text| Value::Text(BASE64.encode(text)))),
    function("b64dec", 1, 1, |_, a| {
        let bytes = BASE64.decode(text(a, 0)?)?;
        Ok(Value::Text(String::from_utf8_lossy(&bytes).into_owned()))
    }),
    function("urlencode", 1, 1, |_, a| text(a, 0).map(|text| Value::Text(url_encoded(text)))),
    function("urldecode", 1, 1, |_, a| url_decoded(text(a, 0)?).map(Value::Text)),
    function("fromJson", 1, 1, |_, a| {
        Ok(serde_json::from_str::<serde_json::Value>(text(a, 0)?).map_or(Value::Nil, Value::from))
    }),
    // Arithmetic. String arguments are parsed as numbers.
    function("add", 1, ANY, |_, a| Ok(Value::Int(a.iter().fold(0, |sum, a| sum.wrapping_add(a.int()))))),
    function("sub", 2, 2, |_, a| Ok(Value::Int(a[0].int().wrapping_sub(a[1].int())))),
    function("mul", 1, ANY, |_, a| Ok(Value::Int(a.iter().fold(1, |all, a| all.wrapping_mul(a.int()))))),
    function("div", 2, 2, |_, a| {
        a[0].int().checked_div(a[1].int()).map(Value::Int).ok_or(RenderError::DivisionByZero)
    }),
    function("mod", 2, 2, |_, a| {
        a[0].int().checked_rem(a[1].int()).map(Value::Int).ok_or(RenderError::DivisionByZero)
    }),
    function("max", 1, ANY, |_, a| Ok(Value::Int(a.iter().map(Value::int).max().unwrap_or(0)))),
    function("min", 1, ANY, |_, a| Ok(Value::Int(a.iter().map(Value::int).min().unwrap_or(0)))),
    function("addf", 1, ANY, |_, a| Ok(fold_floats(a, decimal::add))),
    function("subf", 1, ANY, |_, a| Ok(fold_floats(a, |left, right| decimal::add(left, -right)))),
    function("mulf", 1, ANY, |_, a| Ok(fold_floats(a, decimal::multiply))),
    function("divf", 1, ANY, |_, a| {
        if a[1..].iter().any(|divisor| divisor.float() == 0.0) {
            Err(RenderError::DivisionByZero)
        } else {
            Ok(fold_floats(a, decimal::divide))
        }
    }),
    function("maxf", 1, ANY, |_, a| Ok(fold_floats(a, f64::max))),
    function("minf", 1, ANY, |_, a| Ok(fold_floats(a, f64::min))),
    function("ceil", 1, 1, |_, a| Ok(Value::Float(a[0].float().ceil()))),
    function("floor", 1, 1, |_, a| Ok(Value::Float(a[0].float().floor()))),
    function("round", 2, 3, |_, a| {
        let scale = 10_f64.powi(a[1].int().clamp(-300, 300) as i32);
        let from = a.get(2).map_or(0.5, Value::float);
        let scaled = a[0].float() * scale;
        let up = scaled - scaled.floor() >= from;
        Ok(Value::Float((scaled.floor() + f64::from(u8::from(up))) / scale))
    }),
    function("int", 1, 1, |_, a| Ok(Value::Int(a[0].int()))),
    function("float64", 1, 1, |_, a| Ok(Value::Float(a[0].float()))),
    function("bytes", 1, 1, |_, a| measured(byte_size::bytes, text(a, 0)?, "a size in bytes")),
    function("duration", 1, 1, |_, a| measured(duration_seconds, text(a, 0)?, "a duration")),
    function("duration_seconds", 1, 1, |_, a| measured(duration_seconds, text(a, 0)?, "a duration")),
    // Times. `logql::Plan::bind_now` replaces the calls of `now`.
    function("now", 0, 0, |_, _| Err(RenderError::NoCurrentTime)),
    function("toDate", 2, 2, |_, a| time::parse(text(a, 0)?, "UTC", text(a, 1)?).map(Value::Time)),
    function("toDateInZone", 3, 3, |_, a| {
        time::parse(text(a, 0)?, text(a, 1)?, text(a, 2)?).map(Value::Time)
    }),
    function("date", 2, 2, |_, a| Ok(Value::Text(time::format(text(a, 0)?, nanos(&a[1])?)))),
    function("unixEpoch", 1, 1, |_, a| Ok(Value::Text((nanos(&a[0])? / 1_000_000_000).to_string()))),
    function("unixEpochMillis", 1, 1, |_, a| Ok(Value::Text((nanos(&a[0])? / 1_000_000).to_string()))),
    function("unixEpochNanos", 1, 1, |_, a| Ok(Value::Text(nanos(&a[0])?.to_string()))),
    function("unixToTime", 1, 1, |_, a| from_epoch(text(a, 0)?)),
    // Logic.
    function("default", 2, 2, |_, a| Ok(a[usize::from(a[1].is_true())].clone())),
];

impl Function {
    /// Calls the template function.
    ///
    /// # Errors
    /// If the number, types or values of the arguments are invalid.
    pub(super) fn call(self, scope: &Scope<'_>, arguments: &[Value]) -> Result<Value, RenderError> {
        let (least, most) = self.arguments;
        if arguments.len() < least || arguments.len() > most {
            return Err(RenderError::ArgumentCount { function: self.name, count: arguments.len() });
        }
        (self.call)(scope, arguments).map_err(|error| error.in_call(self.name))
    }
}

pub(super) fn text(arguments: &[Value], slot: usize) -> Result<&str, RenderError> {
    match &arguments[slot] {
        Value::Text(text) => Ok(text),
        other => Err(RenderError::NotText { position: slot + 1, found: other.kind() }),
    }
}

fn too_long() -> RenderError {
    RenderError::TextTooLong { bytes_max: TEXT_BYTES_MAX }
}

pub(super) fn bounded(text: String) -> Result<Value, RenderError> {
    if text.len() > TEXT_BYTES_MAX { Err(too_long()) } else { Ok(Value::Text(text)) }
}

/// Replaces each match in `text` with the output of `replace`. `groups` is the maximum number of group
/// references per replacement, used to bound the output size.
pub(super) fn regex_replaced(
    regex: &Regex,
    text: &str,
    groups: usize,
    replace: &mut dyn FnMut(&Captures<'_>, &mut String),
) -> Result<Value, RenderError> {
    let mut out = String::new();
    let mut end = 0;
    for found in regex.captures_iter(text) {
        let whole = found.range();
        if out.len() + whole.len().saturating_mul(groups) > TEXT_BYTES_MAX {
            return Err(too_long());
        }
        out.push_str(&text[end..whole.start]);
        replace(&found, &mut out);
        end = whole.end;
    }
    out.push_str(&text[end..]);
    bounded(out)
}

fn repeated(text: &str, count: i64) -> Result<String, RenderError> {
    let count = usize::try_from(count).map_err(|_| RenderError::NegativeCount)?;
    if text.len().saturating_mul(count) > TEXT_BYTES_MAX { Err(too_long()) } else { Ok(text.repeat(count)) }
}

fn replaced(text: &str, old: &str, new: &str, count: i64) -> Result<Value, RenderError> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let more = new.len().saturating_mul(text.len() + 1);
    if new.len() > old.len().max(1)
        && more > TEXT_BYTES_MAX
        && text.matches(old).count() * new.len() > TEXT_BYTES_MAX
    {
        return Err(too_long());
    }
    Ok(Value::Text(text.replacen(old, new, count)))
}

fn one_of(characters: &str) -> impl Fn(char) -> bool + Copy + '_ {
    move |c| {
        cancellation_point();
        characters.contains(c)
    }
}

fn without_prefix<'a>(text: &'a str, prefix: &str) -> &'a str {
    text.strip_prefix(prefix).unwrap_or(text)
}

fn without_suffix<'a>(text: &'a str, suffix: &str) -> &'a str {
    text.strip_suffix(suffix).unwrap_or(text)
}

/// Capitalizes the first letter of each word.
fn title(text: &str) -> Value {
    let mut starts = true;
    let each = text.chars().flat_map(|c| {
        cancellation_point();
        let shown: String = if starts { c.to_uppercase().collect() } else { c.to_string() };
        starts = !(c.is_alphanumeric() || c == '_');
        shown.chars().collect::<Vec<_>>()
    });
    Value::Text(each.collect())
}

/// Returns the first `count` characters, or the last ones if `count` is negative.
fn truncated(count: i64, text: &str) -> Value {
    let length = text.chars().count();
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    Value::Text(if count < 0 {
        text.chars().skip(length.saturating_sub(wanted)).collect()
    } else {
        text.chars().take(wanted).collect()
    })
}

/// Returns the characters in `start..end`. A negative bound means the start or end of the text.
fn substring(start: i64, end: i64, text: &str) -> Value {
    let start = usize::try_from(start).unwrap_or(0);
    let end = usize::try_from(end).unwrap_or(usize::MAX);
    Value::Text(text.chars().skip(start).take(end.saturating_sub(start)).collect())
}

fn indented(count: i64, text: &str) -> Result<Value, RenderError> {
    let indent = repeated(" ", count)?;
    replaced(text, "\n", &format!("\n{indent}"), -1).and_then(|text| bounded(indent.clone() + &text.show()))
}

/// Truncates `text` or pads it with spaces to exactly `count` characters, unless `count` is negative.
fn aligned(count: i64, text: &str, left: bool) -> Result<Value, RenderError> {
    let Ok(wanted) = usize::try_from(count) else { return Ok(text.into()) };
    let length = text.chars().count();
    if length >= wanted {
        return Ok(truncated(if left { count } else { -count }, text));
    }
    let spaces = repeated(" ", (wanted - length) as i64)?;
    Ok(Value::Text(if left { format!("{text}{spaces}") } else { format!("{spaces}{text}") }))
}

pub(super) fn url_decoded(text: &str) -> Result<String, RenderError> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        match first {
            b'+' => decoded.push(b' '),
            b'%' => {
                let digits = after.get(..2).and_then(|digits| std::str::from_utf8(digits).ok());
                let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
                decoded.push(byte.ok_or(RenderError::UrlEscape)?);
                rest = &after[2..];
            }
            _ => decoded.push(*first),
        }
    }
    Ok(String::from_utf8_lossy(&decoded).into_owned())
}

fn fold_floats(arguments: &[Value], operation: fn(f64, f64) -> f64) -> Value {
    Value::Float(arguments[1..].iter().map(Value::float).fold(arguments[0].float(), operation))
}

fn measured(read: fn(&str) -> Option<f64>, text: &str, expected: &'static str) -> Result<Value, RenderError> {
    read(text).map(Value::Float).ok_or_else(|| RenderError::unparsable(text, expected))
}

fn nanos(value: &Value) -> Result<i128, RenderError> {
    match value {
        Value::Time(nanos) => Ok(*nanos),
        Value::Int(seconds) | Value::Typed(IntType::Int32 | IntType::Int64, seconds) => {
            Ok(i128::from(*seconds) * 1_000_000_000)
        }
        other => Err(RenderError::wrong_type("a time", other)),
    }
}

/// Parses a Unix timestamp, inferring its unit (days, seconds, milli-, micro- or nanoseconds) from the digit
/// count.
fn from_epoch(text: &str) -> Result<Value, RenderError> {
    let number: i128 = text.parse().map_err(|_| RenderError::unparsable(text, "a number"))?;
    Ok(Value::Time(match text.len() {
        5 => number * 86_400 * 1_000_000_000,
        10 => number * 1_000_000_000,
        13 => number * 1_000_000,
        16 => number * 1000,
        19 => number,
        _ => return Err(RenderError::unparsable(text, "a Unix timestamp of 5, 10, 13, 16 or 19 digits")),
    }))
}
