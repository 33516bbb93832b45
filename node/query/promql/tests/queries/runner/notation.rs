//! Parses the series notation of scripts, such as `up{job="a"} 1+2x3 _ stale {{count:1 buckets:[1]}}`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use oteld_columnar::model::{ResetHint, SparseBuckets, SparseHistogram};
use oteld_promql::{Labels, STALE, parse_selector};
use oteld_query_foundation::Limits;
use oteld_query_foundation::duration::prometheus_duration_ms;
use regex::Regex;

use super::Result;

/// Matches a name with labels, a value with its increment and count, and a field of a histogram.
static PATTERNS: LazyLock<[Regex; 3]> = LazyLock::new(|| {
    const VALUE: &str = r"\{\{[^}]*\}\}|[-+]?(?:[0-9.]+[eE][-+])?[0-9a-wyzA-Z._]+";
    let item = format!(r"^({VALUE})(?:(?:([-+])({VALUE}))?x([0-9]+))?(?:\s+|$)");
    [r#"^[\w:]*(?:\{(?:"(?:\\.|[^"\\])*"|[^"}])*\})?"#, &item, r"([^\s:]+):?\s*(\[.*?\]|\S*)"]
        .map(|pattern| Regex::new(pattern).expect("the patterns are valid"))
});

#[derive(Clone, Debug)]
pub(super) enum Value {
    Float(f64),
    /// A histogram, and whether its reset hint is explicit.
    Histogram(SparseHistogram, bool),
}

/// Splits off the first word.
pub(super) fn word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

pub(super) fn duration_ms(text: &str) -> Result<i64> {
    let magnitude = prometheus_duration_ms(text.trim_start_matches(['-', '+']));
    Ok(magnitude.ok_or(format!("invalid duration {text:?}"))? * if text.starts_with('-') { -1 } else { 1 })
}

/// Splits a line into its labels and the remaining text.
pub(super) fn labels(line: &str) -> Result<(Labels, &str)> {
    let (selector, rest) = line.split_at(PATTERNS[0].find(line).map_or(0, |found| found.end()));
    let matchers = if selector == "{}" { Vec::new() } else { parse_selector(selector, &Limits::default())? };
    Ok((matchers.into_iter().map(|matcher| (matcher.name, matcher.value)).collect(), rest))
}

/// Expands a sequence to one optional value per step. A duration becomes its length in milliseconds.
pub(super) fn values(text: &str) -> Result<Vec<Option<Value>>> {
    let mut rest = text.trim();
    let mut values = Vec::new();
    while !rest.is_empty() {
        let item = PATTERNS[1].captures(rest).ok_or(format!("invalid values {rest:?}"))?;
        rest = &rest[item[0].len()..];
        let count: Option<usize> = item.get(4).map(|count| count.as_str().parse()).transpose()?;
        if &item[1] == "_" {
            values.resize(values.len() + count.unwrap_or(1), None);
            continue;
        }
        let mut current = value(&item[1])?;
        let increment = item.get(3).map(|text| value(text.as_str())).transpose()?;
        for _ in 0..count.unwrap_or(0) {
            values.push(Some(current.clone()));
            if let Some(increment) = &increment {
                add(&mut current, increment, if &item[2] == "-" { -1.0 } else { 1.0 })?;
            }
        }
        values.push(Some(current));
    }
    Ok(values)
}

fn value(text: &str) -> Result<Value> {
    match text.strip_prefix("{{") {
        Some(fields) => histogram(fields.trim_end_matches('}')),
        None if text == "stale" => Ok(Value::Float(f64::from_bits(STALE))),
        None => text.parse().or_else(|_| duration_ms(text).map(|ms| ms as f64)).map(Value::Float),
    }
}

fn histogram(text: &str) -> Result<Value> {
    let mut fields: BTreeMap<&str, &str> =
        PATTERNS[2].captures_iter(text).map(|field| field.extract::<2>().1.into()).collect();
    let hint = fields.remove("counter_reset_hint");
    let code = ["unknown", "reset", "not_reset", "gauge"]
        .iter()
        .position(|name| hint.is_none_or(|hint| hint == *name));
    let mut list = |name: &str| -> Result<Vec<f64>> {
        let numbers = fields.remove(name).unwrap_or_default().trim_matches(['[', ']']).split_whitespace();
        numbers.map(|number| Ok(number.parse()?)).collect()
    };
    let number = |list: Vec<f64>| list.first().copied().unwrap_or(0.0);
    let buckets = |offset, counts: Vec<f64>| populated((number(offset) as i32..).zip(counts));
    let histogram = SparseHistogram {
        schema: number(list("schema")?) as i32,
        reset_hint: code.and_then(|code| ResetHint::from_code(code as u64)).ok_or("unknown reset hint")?,
        count: number(list("count")?),
        sum: number(list("sum")?),
        zero_threshold: number(list("z_bucket_w")?),
        zero_count: number(list("z_bucket")?),
        positive: buckets(list("offset")?, list("buckets")?),
        negative: buckets(list("n_offset")?, list("n_buckets")?),
        custom_bounds: list("custom_values")?,
    };
    if !fields.is_empty() {
        return Err(format!("unknown histogram fields {fields:?}").into());
    }
    Ok(Value::Histogram(histogram, hint.is_some()))
}

pub(super) fn populated(buckets: impl IntoIterator<Item = (i32, f64)>) -> SparseBuckets {
    buckets.into_iter().filter(|(_, count)| *count != 0.0).collect()
}

/// Adds an increment, without using the arithmetic that is being tested.
fn add(value: &mut Value, increment: &Value, sign: f64) -> Result<()> {
    match (value, increment) {
        (Value::Float(value), Value::Float(increment)) => *value += sign * increment,
        (Value::Histogram(sum, _), Value::Histogram(more, _))
            if sum.schema <= more.schema
                && sum.custom_bounds == more.custom_bounds
                && sum.zero_threshold >= more.zero_threshold =>
        {
            sum.count += sign * more.count;
            sum.sum += sign * more.sum;
            sum.zero_count += sign * more.zero_count;
            if more.reset_hint == ResetHint::Gauge {
                sum.reset_hint = ResetHint::Gauge;
            }
            for (into, from) in [(&mut sum.positive, &more.positive), (&mut sum.negative, &more.negative)] {
                let mut buckets = BTreeMap::from_iter(into.drain(..));
                for (index, count) in from {
                    *buckets.entry(((index - 1) >> (more.schema - sum.schema)) + 1).or_default() +=
                        sign * count;
                }
                *into = populated(buckets);
            }
        }
        _ => return Err("an increment has another type or layout than its start value".into()),
    }
    Ok(())
}
