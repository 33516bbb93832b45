//! The functions that Prometheus adds to Go's builtins.

use std::net::IpAddr;
use std::sync::Arc;

use super::humanize::{humanize, humanize_binary, humanize_duration};
use super::{Context, SampleValue, map_of, value_of};
use crate::duration::prometheus_duration_ms;
use crate::labels::Labels;
use crate::template::builtins::{index, url_encoded};
use crate::template::error::RenderError;
use crate::template::execute::VALUE_BYTES_MAX;
use crate::template::functions::{ANY, Function, Scope, function, regex_replaced, text, url_decoded};
use crate::template::methods::{in_units, member};
use crate::template::number;
use crate::template::printf::significant;
use crate::template::unicode::{lower_case, title_case, upper_case};
use crate::template::value::{Elements, IntType, Struct, Value};

const SAMPLE_TYPE: &str = "*template.sample";

/// Maximum nesting of the maps that `args` builds. Printing and dropping them is recursive.
const ARGS_DEPTH_MAX: usize = 64;

pub(super) const FUNCTIONS: &[Function] = &[
    // Queries.
    function("query", 1, 1, |scope, a| query(context(scope), text(a, 0)?)),
    function("first", 1, 1, |_, a| Ok(samples(&a[0])?.first().ok_or(RenderError::EmptyVector)?.clone())),
    function("label", 2, 2, |_, a| index(&sample_field(&a[1], "Labels")?, &a[0])),
    function("strvalue", 1, 1, |_, a| index(&sample_field(&a[0], "Labels")?, &"__value__".into())),
    function("value", 1, 1, |_, a| sample_field(&a[0], "Value")),
    function("sortByLabel", 2, 2, |_, a| {
        let name = text(a, 0)?;
        let mut sorted = samples(&a[1])?.to_vec();
        sorted.sort_by_cached_key(|sample| {
            sample_field(sample, "Labels")
                .and_then(|labels| member(&labels, name, &[]))
                .map(|value| value.show())
                .ok()
        });
        Ok(Value::list(Elements::Sample, sorted.into_iter()))
    }),
    // Numbers.
    function("humanize", 1, 1, |_, a| to_float(&a[0]).map(humanize).map(Value::Text)),
    function("humanize1024", 1, 1, |_, a| to_float(&a[0]).map(humanize_binary).map(Value::Text)),
    function("humanizeDuration", 1, 1, |_, a| to_float(&a[0]).map(humanize_duration).map(Value::Text)),
    function("humanizePercentage", 1, 1, |_, a| {
        Ok(Value::Text(significant(to_float(&a[0])? * 100.0, 4) + "%"))
    }),
    function("humanizeTimestamp", 1, 1, |_, a| match to_float(&a[0])? {
        seconds if seconds.is_finite() => Ok(Value::Text(to_time(seconds)?.show())),
        other => Ok(Value::Text(significant(other, 4))),
    }),
    // Times and durations.
    function("toTime", 1, 1, |_, a| to_time(to_float(&a[0])?)),
    function("now", 0, 0, |scope, _| Ok(Value::Float(context(scope).time_ms as f64 / 1e3))),
    function("toDuration", 1, 1, |_, a| Ok(Value::Typed(IntType::Duration, to_nanos(to_float(&a[0])?)?))),
    function("parseDuration", 1, 1, |_, a| parse_duration(text(a, 0)?).map(Value::Float)),
    // Strings.
    function("match", 2, 2, |scope, a| {
        Ok(Value::Bool(scope.regexes.get(text(a, 0)?)?.is_match(text(a, 1)?)))
    }),
    function("reReplaceAll", 3, 3, |scope, a| {
        let regex = scope.regexes.get(text(a, 0)?)?;
        let new = text(a, 1)?;
        regex_replaced(&regex, text(a, 2)?, new.matches('$').count(), &mut |found, out| {
            found.expand(new, out)
        })
    }),
    function("stripPort", 1, 1, |_, a| text(a, 0).map(|address| host(address).into())),
    function("stripDomain", 1, 1, |_, a| text(a, 0).map(strip_domain).map(Value::Text)),
    function("safeHtml", 1, 1, |_, a| text(a, 0).map(Value::from)),
    function("title", 1, 1, |_, a| text(a, 0).map(title_case).map(Value::Text)),
    function("toUpper", 1, 1, |_, a| text(a, 0).map(upper_case).map(Value::Text)),
    function("toLower", 1, 1, |_, a| text(a, 0).map(lower_case).map(Value::Text)),
    // Links.
    function("externalURL", 0, 0, |scope, _| Ok(context(scope).external_url.as_str().into())),
    function("pathPrefix", 0, 0, |scope, _| Ok(Value::Text(url_path(&context(scope).external_url)))),
    function("urlQueryEscape", 1, 1, |_, a| text(a, 0).map(url_encoded).map(Value::Text)),
    function("graphLink", 1, 1, |_, a| text(a, 0).map(console_link)),
    function("tableLink", 1, 1, |_, a| text(a, 0).map(console_link)),
    // Several arguments for a defined template.
    function("args", 0, ANY, |_, a| args(a)),
];

fn context<'a>(scope: &Scope<'a>) -> &'a Context {
    scope.alert.expect("only alert templates have these functions")
}

fn query(context: &Context, expression: &str) -> Result<Value, RenderError> {
    let Some(result) = context.queries.get(expression) else {
        context.missing_queries.borrow_mut().insert(expression.to_owned());
        return Err(RenderError::TooManyQueries);
    };
    let sample = |(labels, value): &(Labels, SampleValue)| {
        let fields = vec![("Labels", map_of(labels)), ("Value", value_of(value))];
        Value::Pointer(Arc::new(Struct { pointer_type: SAMPLE_TYPE, fields, text: None }))
    };
    Ok(Value::list(Elements::Sample, result.as_ref().map_err(Clone::clone)?.iter().map(sample)))
}

fn samples(result: &Value) -> Result<&[Value], RenderError> {
    match result {
        Value::List(Elements::Sample, samples) => Ok(samples),
        Value::Nil => Ok(&[]),
        other => Err(RenderError::wrong_type("a query result", other)),
    }
}

fn sample_field(sample: &Value, name: &str) -> Result<Value, RenderError> {
    if sample.kind() == SAMPLE_TYPE {
        member(sample, name, &[])
    } else {
        Err(RenderError::wrong_type("a sample", sample))
    }
}

fn to_float(value: &Value) -> Result<f64, RenderError> {
    match value {
        Value::Int(_) | Value::Typed(IntType::Int64, _) | Value::Float(_) => Ok(value.float()),
        Value::Typed(IntType::Duration, nanos) => Ok(in_units(*nanos, 1)),
        Value::Text(text) => number::float(text).ok_or_else(|| RenderError::unparsable(text, "a number")),
        other => Err(RenderError::wrong_type("a number", other)),
    }
}

fn to_nanos(seconds: f64) -> Result<i64, RenderError> {
    match seconds * 1e9 {
        nanos if nanos.abs() <= i64::MAX as f64 => Ok(nanos as i64),
        _ => Err(RenderError::SecondsOutOfRange(seconds)),
    }
}

/// Truncates to milliseconds, the resolution of Prometheus.
fn to_time(unix_seconds: f64) -> Result<Value, RenderError> {
    Ok(Value::Time((to_nanos(unix_seconds)? / 1_000_000 * 1_000_000).into()))
}

/// Parses a Prometheus duration with an optional minus sign into seconds.
fn parse_duration(text: &str) -> Result<f64, RenderError> {
    let (sign, unsigned) = text.strip_prefix('-').map_or((1, text), |unsigned| (-1, unsigned));
    let ms = prometheus_duration_ms(unsigned).ok_or_else(|| RenderError::unparsable(text, "a duration"))?;
    Ok((sign * ms * 1_000_000) as f64 / 1e9)
}

/// Splits `host:port` or `[host]:port`.
fn split_port(address: &str) -> Option<(&str, &str)> {
    let (host, port) = address.rsplit_once(':')?;
    let in_brackets = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let host = in_brackets.or((!host.contains(':')).then_some(host))?;
    (!host.contains(['[', ']']) && !port.contains(['[', ']'])).then_some((host, port))
}

fn host(address: &str) -> &str {
    split_port(address).map_or(address, |(host, _)| host)
}

fn strip_domain(address: &str) -> String {
    let (host, port) = split_port(address).unwrap_or((address, ""));
    let without_zone = host.split_once('%').filter(|(ip, zone)| ip.contains(':') && !zone.is_empty());
    if without_zone.map_or(host, |(ip, _)| ip).parse::<IpAddr>().is_ok() {
        return address.to_owned();
    }
    match host.split_once('.').map_or(host, |(name, _)| name) {
        name if port.is_empty() => name.to_owned(),
        name if name.contains(':') => format!("[{name}]:{port}"),
        name => format!("{name}:{port}"),
    }
}

/// Returns the decoded path of an absolute URL.
fn url_path(url: &str) -> String {
    let path = url.split(['?', '#']).next().and_then(|url| url.splitn(4, '/').nth(3));
    let path = path.map(|path| format!("/{path}")).unwrap_or_default();
    url_decoded(&path.replace('+', "%2B")).unwrap_or(path)
}

fn console_link(expression: &str) -> Value {
    Value::Text(format!("/ui/metrics?q={}", url_encoded(expression)))
}

fn args(values: &[Value]) -> Result<Value, RenderError> {
    let entries = values.iter().enumerate().map(|(index, value)| (format!("arg{index}"), value.clone()));
    let map = Value::map(Elements::Any, entries);
    // The size bounds the time that finding the depth takes.
    if map.size() > VALUE_BYTES_MAX || args_depth(&map) > ARGS_DEPTH_MAX {
        return Err(RenderError::ArgumentsTooLarge { depth_max: ARGS_DEPTH_MAX });
    }
    Ok(map)
}

fn args_depth(value: &Value) -> usize {
    match value {
        Value::Map(Elements::Any, entries) => 1 + entries.values().map(args_depth).max().unwrap_or(0),
        _ => 0,
    }
}
