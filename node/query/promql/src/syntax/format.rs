//! Formats expressions in the layout of Prometheus' `format_query` endpoint.

use std::fmt;

use itertools::Itertools;
use oteld_query_foundation::duration::PROMETHEUS_UNITS;

use super::super::ast::{Aggregation, Grouping, Matching, Operator, Side};
use super::super::labels::Matcher;
use super::super::number::format_float;
use super::{At, Expr, Subquery, Syntax, TimeModifiers, VectorSelector};

/// Longer expressions are split into lines. The indentation does not count.
const LINE_BYTES_MAX: usize = 100;

/// Formats an expression that is indented by `level` levels.
pub(super) fn pretty(expr: &Expr, level: usize) -> String {
    let indent = "  ".repeat(level);
    let block = |head: &str, args: &[Expr]| {
        format!("{indent}{head}(\n{}\n{indent})", args.iter().map(|arg| pretty(arg, level + 1)).join(",\n"))
    };
    let is_long = expr.to_string().len() > LINE_BYTES_MAX;
    match &*expr.syntax {
        _ if !is_long => format!("{indent}{expr}"),
        Syntax::Number { .. } | Syntax::String(_) | Syntax::Selector(_) => format!("{indent}{expr}"),
        Syntax::Subquery(subquery) => pretty(&subquery.expr, level) + &subquery_suffix(subquery),
        Syntax::Parentheses(inner) => block("", std::slice::from_ref(inner)),
        Syntax::Sign { is_negative, operand } => {
            format!("{indent}{}{}", sign(*is_negative), pretty(operand, level).trim_start())
        }
        Syntax::Call { function, args } => block(function, args),
        Syntax::Aggregate { op, grouping, args } => block(&aggregation(*op, grouping), args),
        Syntax::Binary { op, lhs, rhs, matching } => {
            format!(
                "{}\n{indent}{}\n{}",
                pretty(lhs, level + 1),
                operator(*op, matching),
                pretty(rhs, level + 1)
            )
        }
    }
}

impl fmt::Display for Expr {
    /// Writes the expression on one line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.syntax {
            Syntax::Number { value, is_duration: true } => f.write_str(&with_units(*value)),
            Syntax::Number { value, .. } => f.write_str(&format_float(*value)),
            Syntax::String(text) => f.write_str(&quoted(text)),
            Syntax::Selector(inner) => f.write_str(&selector(inner)),
            Syntax::Subquery(subquery) => write!(f, "{}{}", subquery.expr, subquery_suffix(subquery)),
            Syntax::Parentheses(inner) => write!(f, "({inner})"),
            Syntax::Sign { is_negative, operand } => write!(f, "{}{operand}", sign(*is_negative)),
            Syntax::Call { function, args } => write!(f, "{function}({})", args.iter().format(", ")),
            Syntax::Aggregate { op, grouping, args } => {
                write!(f, "{}({})", aggregation(*op, grouping), args.iter().format(", "))
            }
            Syntax::Binary { op, lhs, rhs, matching } => write!(f, "{lhs} {} {rhs}", operator(*op, matching)),
        }
    }
}

fn sign(is_negative: bool) -> char {
    if is_negative { '-' } else { '+' }
}

fn selector(VectorSelector { name, written, range, boundary, time, .. }: &VectorSelector) -> String {
    let mut text = name.clone();
    if name.is_empty() || !written.is_empty() {
        text += &format!("{{{}}}", written.iter().map(matcher).sorted().join(","));
    }
    text.extend(range.iter().map(|range| format!("[{}]", duration(range))));
    text.extend(boundary.map(|boundary| format!(" {}", boundary.keyword())));
    text + &time_modifiers(time)
}

fn subquery_suffix(Subquery { range, step, time, .. }: &Subquery) -> String {
    format!(
        "[{}:{}]{}",
        duration(range),
        step.as_ref().map(duration).unwrap_or_default(),
        time_modifiers(time)
    )
}

fn time_modifiers(TimeModifiers { at, offset }: &TimeModifiers) -> String {
    let mut text = match at {
        None => String::new(),
        Some(At::Start) => " @ start()".to_owned(),
        Some(At::End) => " @ end()".to_owned(),
        Some(At::UnixSeconds(seconds)) => format!(" @ {seconds:.3}"),
    };
    text.extend(
        offset.iter().map(duration).filter(|offset| offset != "0s").map(|offset| format!(" offset {offset}")),
    );
    text
}

fn aggregation(op: Aggregation, grouping: &Grouping) -> String {
    match grouping {
        Grouping::By(names) if names.is_empty() => op.name().to_owned(),
        Grouping::By(names) => format!("{}{} ", op.name(), clause("by", names)),
        Grouping::Without(names) => format!("{}{} ", op.name(), clause("without", names)),
    }
}

fn operator(op: Operator, matching: &Matching) -> String {
    let mut text = op.symbol().to_owned();
    text.extend(matching.return_bool.then_some(" bool"));
    if matching.on || !matching.labels.is_empty() || matching.side != Side::Neither {
        text += &clause(if matching.on { "on" } else { "ignoring" }, &matching.labels);
    }
    if matching.side != Side::Neither {
        text += &clause(
            if matching.side == Side::Left { "group_left" } else { "group_right" },
            &matching.include,
        );
    }
    let fill = |keyword: &str, value: Option<f64>| {
        value.map(|value| format!(" {keyword} ({})", format_float(value)))
    };
    if matching.fill_left == matching.fill_right {
        text.extend(fill("fill", matching.fill_left));
    } else {
        text.extend(fill("fill_left", matching.fill_left));
        text.extend(fill("fill_right", matching.fill_right));
    }
    text
}

/// Formats matchers as a selector.
pub fn format_matchers(matchers: &[Matcher]) -> String {
    format!("{{{}}}", matchers.iter().map(matcher).format(","))
}

pub(super) fn matcher(Matcher { name, op, value }: &Matcher) -> String {
    label_name(name) + op.symbol() + &quoted(value)
}

fn clause(keyword: &str, names: &[String]) -> String {
    format!(" {keyword} ({})", names.iter().map(|name| label_name(name)).format(", "))
}

fn label_name(name: &str) -> String {
    let is_plain = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_plain { name.to_owned() } else { quoted(name) }
}

/// Quotes text as a string literal of PromQL, LogQL or TraceQL, without control characters.
pub fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(character.escape_default()),
            _ if character.is_control() => quoted += &format!("\\u{:04x}", u32::from(character)),
            _ => quoted.push(character),
        }
    }
    quoted + "\""
}

/// Formats a range, step or offset. A plain number gets units.
fn duration(expr: &Expr) -> String {
    match *expr.syntax {
        Syntax::Number { value, .. } => with_units(value),
        _ => expr.to_string(),
    }
}

/// Formats seconds as a duration such as `1h30m`, or as a number if no duration has that value.
fn with_units(seconds: f64) -> String {
    let mut rest_ms = (seconds.abs() * 1e3).round() as i64;
    if rest_ms as f64 / 1e3 != seconds.abs() || rest_ms > i64::MAX / 1_000_000 {
        return format_float(seconds);
    }
    let mut text = String::from(if seconds < 0.0 { "-" } else { "" });
    for (unit, unit_ms) in PROMETHEUS_UNITS {
        // `90d` is more readable than `12w6d`.
        if rest_ms >= unit_ms && (rest_ms % unit_ms == 0 || !matches!(unit, "y" | "w")) {
            text += &format!("{}{unit}", rest_ms / unit_ms);
            rest_ms %= unit_ms;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}
