//! Templates in the labels and annotations of alerting rules, with the data and functions of Prometheus'
//! [template reference](https://prometheus.io/docs/prometheus/latest/configuration/template_reference/).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::functions::{ANY, Function, Regexes, Scope, function, indexed, regex_replaced, text};
use super::parse::{self, Node};
use super::printf::significant;
use super::value::Value;
use super::{Dot, Run};
use crate::QueryError;
use crate::duration::duration_seconds;
use crate::labels::Labels;

/// The predefined variables, and the fields of `.` that have the same values.
const VARIABLES: [&str; 4] = ["labels", "value", "externalLabels", "externalURL"];
const FIELDS: [&str; 4] = ["Labels", "Value", "ExternalLabels", "ExternalURL"];

/// The input that all templates of one rule evaluation share.
///
/// Rendering does no I/O. If a template calls `query` with an expression that is not in `queries`, it fails and adds the
/// expression to `missing_queries`; the caller runs it and renders again.
#[derive(Debug, Default)]
pub struct Context {
    /// The evaluation time, in Unix milliseconds.
    pub time_ms: i64,
    pub external_labels: Labels,
    pub external_url: String,
    /// The samples or the error message of each PromQL expression.
    pub queries: BTreeMap<String, Result<Vec<(Labels, f64)>, String>>,
    pub missing_queries: RefCell<BTreeSet<String>>,
}

/// A compiled template.
pub struct AlertTemplate {
    nodes: Vec<Node>,
    regexes: Regexes,
}

impl AlertTemplate {
    /// Fails if the syntax is invalid, or if a function or variable is undefined.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        parse::check_variables(text, &VARIABLES)?;
        Ok(AlertTemplate { nodes: parse::parse_with(text, lookup)?, regexes: Regexes::default() })
    }

    /// Renders the template for one sample. Returns a message if a function fails or a resource limit is exceeded.
    pub fn render(&self, context: &Context, labels: &Labels, value: f64) -> Result<String, String> {
        if let [Node::Text(constant)] = &self.nodes[..] {
            return Ok(constant.clone());
        }
        let external_labels = map_of(&context.external_labels);
        let url = context.external_url.as_str();
        let values = [map_of(labels), Value::Float(value), external_labels, url.into()];
        let named = |names: [&str; 4]| names.map(str::to_owned).into_iter().zip(values.clone());
        let time_unix_nano = (context.time_ms.max(0) as u64).saturating_mul(1_000_000);
        let scope = Scope { line: "", time_unix_nano, regexes: &self.regexes, alert: Some(context) };
        Run::render(
            &self.nodes,
            scope,
            &Dot::Value(Value::Map(named(FIELDS).collect())),
            named(VARIABLES).collect(),
        )
    }
}

/// The functions that are the same as in LogQL.
const SHARED: &str = "and or not eq ne lt le gt ge len slice print println printf urlquery html js title";

fn lookup(name: &str) -> Result<Function, QueryError> {
    let found = match name {
        "toUpper" => Function::named("upper"),
        "toLower" => Function::named("lower"),
        "urlQueryEscape" => Function::named("urlquery"),
        "toDuration" | "tmpl" | "call" => {
            return Err(QueryError::not_supported(format!("the template function {name}")));
        }
        _ if SHARED.split(' ').any(|shared| shared == name) => Function::named(name),
        _ => FUNCTIONS.iter().find(|function| function.name == name).copied(),
    };
    found.ok_or_else(|| parse::bad(format!("function {name:?} not defined")))
}

const FUNCTIONS: &[Function] = &[
    // Queries. A sample is a map with `Labels` and `Value`.
    function("query", 1, 1, |scope, a| query(context(scope), text(a, 0)?)),
    function("first", 1, 1, |_, a| {
        indexed(&a[0], &Value::Int(0)).map_err(|_| "the vector has no elements".to_owned())
    }),
    function("label", 2, 2, |_, a| label(&a[1], &a[0])),
    function("strvalue", 1, 1, |_, a| label(&a[0], &"__value__".into())),
    function("value", 1, 1, |_, a| indexed(&a[0], &"Value".into())),
    function("sortByLabel", 2, 2, |_, a| {
        let Value::List(mut samples) = a[1].clone() else { return Err("expected a query result".to_owned()) };
        samples.sort_by_cached_key(|sample| label(sample, &a[0]).map(|value| value.show()));
        Ok(Value::List(samples))
    }),
    // Numbers.
    function("humanize", 1, 1, |_, a| number(&a[0]).map(humanize).map(Value::Text)),
    function("humanize1024", 1, 1, |_, a| number(&a[0]).map(humanize_binary).map(Value::Text)),
    function("humanizeDuration", 1, 1, |_, a| number(&a[0]).map(humanize_duration).map(Value::Text)),
    function("humanizePercentage", 1, 1, |_, a| {
        Ok(Value::Text(significant(number(&a[0])? * 100.0, 4) + "%"))
    }),
    function("humanizeTimestamp", 1, 1, |_, a| match number(&a[0])? {
        seconds if seconds.is_finite() => Ok(Value::Text(to_time(seconds)?.show())),
        other => Ok(Value::Text(significant(other, 4))),
    }),
    function("toTime", 1, 1, |_, a| to_time(number(&a[0])?)),
    function("now", 0, 0, |scope, _| Ok(Value::Float(context(scope).time_ms as f64 / 1e3))),
    function("parseDuration", 1, 1, |_, a| {
        duration_seconds(text(a, 0)?).map(Value::Float).ok_or_else(|| "invalid duration".to_owned())
    }),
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
    // Links.
    function("externalURL", 0, 0, |scope, _| Ok(context(scope).external_url.as_str().into())),
    function("pathPrefix", 0, 0, |scope, _| {
        let path = context(scope).external_url.splitn(4, '/').nth(3);
        Ok(Value::Text(path.map(|path| format!("/{path}")).unwrap_or_default()))
    }),
    function("graphLink", 1, 1, console_link),
    function("tableLink", 1, 1, console_link),
    // Maps.
    function("index", 1, ANY, |_, a| a[1..].iter().try_fold(a[0].clone(), |of, key| element(&of, key))),
    function("args", 0, ANY, |_, a| {
        Ok(Value::Map(
            a.iter().enumerate().map(|(index, value)| (format!("arg{index}"), value.clone())).collect(),
        ))
    }),
];

fn context<'a>(scope: &Scope<'a>) -> &'a Context {
    scope.alert.expect("only alert templates have these functions")
}

fn map_of(labels: &Labels) -> Value {
    Value::Map(labels.iter().map(|(name, value)| (name.to_owned(), value.into())).collect())
}

fn query(context: &Context, expression: &str) -> Result<Value, String> {
    let Some(result) = context.queries.get(expression) else {
        context.missing_queries.borrow_mut().insert(expression.to_owned());
        return Err("the templates of this rule run too many queries".to_owned());
    };
    let sample = |(labels, value): &(Labels, f64)| {
        Value::Map([("Labels".to_owned(), map_of(labels)), ("Value".to_owned(), Value::Float(*value))].into())
    };
    Ok(Value::List(result.as_ref()?.iter().map(sample).collect()))
}

/// Same as [`indexed`], but a missing label is empty.
fn element(of: &Value, key: &Value) -> Result<Value, String> {
    indexed(of, key).map(|value| if value == Value::Nil { "".into() } else { value })
}

fn label(sample: &Value, name: &Value) -> Result<Value, String> {
    element(&indexed(sample, &"Labels".into())?, name)
}

fn number(value: &Value) -> Result<f64, String> {
    match value {
        Value::Int(_) | Value::Float(_) => Ok(value.float()),
        Value::Text(text) => text.parse().map_err(|_| format!("{text:?} is not a number")),
        other => Err(format!("expected a number, got {}", other.kind())),
    }
}

/// Truncates to milliseconds, the resolution of Prometheus.
fn to_time(unix_seconds: f64) -> Result<Value, String> {
    match unix_seconds * 1e9 {
        nanos if nanos.abs() < i64::MAX as f64 => Ok(Value::Time(nanos as i128 / 1_000_000 * 1_000_000)),
        _ => Err(format!("{unix_seconds} is not a Unix time in seconds")),
    }
}

/// Formats four significant digits, with one prefix for each step in which `rescale` returns a value.
fn with_prefix(mut value: f64, prefixes: &str, rescale: fn(f64) -> Option<f64>) -> String {
    let mut prefix = "";
    for next in prefixes.split(' ') {
        let Some(rescaled) = rescale(value).filter(|_| value != 0.0 && value.is_finite()) else { break };
        (value, prefix) = (rescaled, next);
    }
    significant(value, 4) + prefix
}

fn humanize(value: f64) -> String {
    if value.abs() < 1.0 {
        return with_prefix(value, "m u n p f a z y", |value| (value.abs() < 1.0).then_some(value * 1e3));
    }
    with_prefix(value, "k M G T P E Z Y", |value| (value.abs() >= 1e3).then_some(value / 1e3))
}

fn humanize_binary(value: f64) -> String {
    with_prefix(value, "ki Mi Gi Ti Pi Ei Zi Yi", |value| (value.abs() >= 1024.0).then_some(value / 1024.0))
}

fn humanize_duration(seconds: f64) -> String {
    if !seconds.is_finite() {
        return humanize(seconds);
    }
    if seconds.abs() < 60.0 {
        return humanize(seconds) + "s";
    }
    let whole = seconds.abs() as u64;
    let parts = [(whole / 86_400, 'd'), (whole / 3600 % 24, 'h'), (whole / 60 % 60, 'm'), (whole % 60, 's')];
    let parts =
        parts.iter().skip_while(|(count, _)| *count == 0).map(|(count, unit)| format!("{count}{unit}"));
    format!("{}{}", if seconds < 0.0 { "-" } else { "" }, Vec::from_iter(parts).join(" "))
}

/// Returns the host of `host:port` or `[host]:port`. Any other text is returned unchanged.
fn host(address: &str) -> &str {
    let Some((host, _)) = address.rsplit_once(':') else { return address };
    let in_brackets = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    in_brackets.unwrap_or(if host.contains(':') { address } else { host })
}

fn strip_domain(address: &str) -> String {
    let host = host(address);
    match host.split_once('.') {
        Some((name, _)) if host.parse::<IpAddr>().is_err() => address.replacen(host, name, 1),
        _ => address.to_owned(),
    }
}

fn console_link(scope: &Scope<'_>, arguments: &[Value]) -> Result<Value, String> {
    let encoded = lookup("urlquery").map_err(|error| error.message)?.call(scope, arguments)?;
    Ok(Value::Text(format!("/ui/metrics?q={}", encoded.show())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(context: &Context, text: &str, value: f64) -> Result<String, String> {
        let labels = Labels::from_iter([("instance", "db1.example.org:9100"), ("job", "node")]);
        AlertTemplate::parse(text).map_err(|error| error.message)?.render(context, &labels, value)
    }

    #[test]
    fn templates_render_as_in_prometheus() {
        let external_labels = Labels::from_iter([("region", "north")]);
        let context =
            Context { external_labels, external_url: "http://ops/oteld".into(), ..Context::default() };
        for (text, value, expected) in [
            ("{{ $labels.job }}{{ $labels.none }}{{ index .Labels \"none\" }} {{ .Value }}", 0.5, "node 0.5"),
            ("{{ print 1 2 `a` 3 }}", 0.0, "1 2a3"),
            ("{{ $labels }}", 0.0, "map[instance:db1.example.org:9100 job:node]"),
            (
                "{{ with $labels.job }}{{ . | toUpper }} {{ $.ExternalLabels.region }}{{ end }}",
                0.0,
                "NODE north",
            ),
            (
                "{{ stripPort $labels.instance }} {{ stripDomain $labels.instance }}",
                0.0,
                "db1.example.org db1:9100",
            ),
            ("{{ stripPort \"[::1]:80\" }} {{ stripDomain \"10.0.0.1:80\" }}", 0.0, "::1 10.0.0.1:80"),
            ("{{ reReplaceAll `(.*):.*` `<$1>` $labels.instance }}", 0.0, "<db1.example.org>"),
            ("{{ slice $labels.job 0 2 }} {{ pathPrefix }}", 0.0, "no /oteld"),
            ("{{ humanize $value }} {{ humanize1024 $value }}", 7_654_321.0, "7.654M 7.3Mi"),
            ("{{ humanize $value }} {{ humanizeDuration $value }}", -0.000_25, "-250u -250us"),
            ("{{ humanize $value }} {{ humanizeDuration $value }}", 0.0, "0 0s"),
            ("{{ humanize $value }} {{ humanizeDuration $value }}", f64::INFINITY, "+Inf +Inf"),
            ("{{ humanizeDuration $value }}", 86_465.9, "1d 0h 1m 5s"),
            ("{{ humanizePercentage $value }} {{ humanizePercentage 500 }}", 0.987_654, "98.77% 5e+04%"),
            ("{{ (toTime $value).UTC.Format `Jan 2` }} {{ (toTime 2).UnixMilli }}", 86_400.0, "Jan 2 2000"),
            ("{{ humanizeTimestamp $value }}", 86_400.25, "1970-01-02 00:00:00.25 +0000 UTC"),
        ] {
            assert_eq!(render(&context, text, value).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn misspelled_names_fail_before_rendering() {
        for text in ["{{ if false }}{{ $lables.job }}{{ end }}", "{{ humanise 1 }}", "{{ __line__ }}"] {
            assert!(AlertTemplate::parse(text).is_err(), "{text}");
        }
        assert!(
            AlertTemplate::parse("{{ range $name, $text := $labels }}{{ $name }}{{ $text }}{{ end }}")
                .is_ok()
        );
    }

    #[test]
    fn a_missing_query_is_reported_to_the_caller() {
        let mut context = Context::default();
        let text = r#"{{ query "up" | sortByLabel "a" | first | value }}"#;
        assert!(render(&context, text, 0.0).is_err());
        assert!(context.missing_queries.take().iter().eq(["up"]));
        let samples = [("y", 1.0), ("x", 2.0)].map(|(a, value)| (Labels::from_iter([("a", a)]), value));
        context.queries.insert("up".to_owned(), Ok(samples.into()));
        assert_eq!(render(&context, text, 0.0).unwrap(), "2");
    }
}
