//! Tests alert templates against the results of Prometheus in `cases.txt`, and their differences and limits.

use super::*;
use crate::QueryErrorKind;

fn sample(metric: &str) -> (Labels, SampleValue) {
    let labels = [("__name__", metric), ("instance", "db1.example.org:9100"), ("job", "node")];
    let text = "{count:3, sum:6.5, (1,2]:1, (2,4]:2}".to_owned();
    let value = match metric {
        "load" => SampleValue::Float(1234.5678),
        _ => {
            SampleValue::Histogram(Box::new(Histogram { count: 3.0, sum: 6.5, text, ..Histogram::default() }))
        }
    };
    (Labels::from_iter(labels), value)
}

fn context() -> Context {
    let disk = |mount, value| (Labels::from_iter([("mount", mount)]), SampleValue::Float(value));
    let scalar = |value| Ok(vec![(Labels::default(), SampleValue::Float(value))]);
    let disks = Ok(vec![disk("/var", 0.5), disk("/", 0.75)]);
    let queries = [
        ("disk", disks.clone()),
        ("sort(disk)", disks),
        ("sum(disk)", scalar(1.25)),
        ("NaN", scalar(f64::NAN)),
        ("Inf", scalar(f64::INFINITY)),
        ("latency", Ok(vec![sample("latency")])),
        ("none", Ok(Vec::new())),
        ("(", Err(QueryError::bad("parse error"))),
    ];
    Context {
        time_ms: 120_000,
        external_labels: Labels::from_iter([("region", "north")]),
        external_url: "http://ops/oteld".into(),
        queries: queries.map(|(text, result)| (text.to_owned(), result)).into(),
        ..Context::default()
    }
}

fn render(context: &Context, text: &str) -> Result<String, RenderError> {
    let (labels, value) = sample("load");
    AlertTemplate::parse(text).unwrap().render(context, &labels, &value)
}

#[test]
fn templates_render_as_in_prometheus() {
    let context = context();
    let mut metric = "";
    let mut differences = Vec::new();
    for line in include_str!("cases.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix("@ ") {
            metric = name;
            continue;
        }
        let line = line.trim_start_matches("[3] ").replace('␤', "\n");
        let (text, expected) = line.split_once(" => ").unwrap();
        let (labels, value) = sample(metric);
        let result = AlertTemplate::parse(text).map(|template| template.render(&context, &labels, &value));
        let found = match &result {
            Err(_) => "INVALID",
            Ok(Err(_)) => "FAILS",
            Ok(Ok(output)) => output,
        };
        if found != expected {
            differences.push(format!("{line}\n    {result:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(context.missing_queries.take().is_empty());
}

/// These functions are not in `cases.txt`, because they fail in promtool.
#[test]
fn functions_return_the_external_url() {
    assert_eq!(render(&context(), "{{ externalURL }} {{ pathPrefix }}").unwrap(), "http://ops/oteld /oteld");
}

#[test]
fn documented_differences_from_prometheus_hold() {
    for (text, expected) in [
        ("{{ graphLink `a b` }} {{ tableLink `a` }}", "/ui/metrics?q=a+b /ui/metrics?q=a"),
        ("{{ toDuration 90 | humanizeDuration }} {{ eq (toTime 1) (toTime 1) }}", "1m 30s true"),
        ("{{ query `sum(disk)` }}", "[&{map[] 1.25}]"),
        ("{{ slice `aé` 0 2 }}", "a\u{FFFD}"),
        ("{{ $q := query `disk` }}{{ $_ := sortByLabel `mount` $q }}{{ first $q | value }}", "0.5"),
    ] {
        assert_eq!(render(&context(), text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn unsupported_features_are_named_before_rendering() {
    for (text, name) in [
        ("{{ 1+2i }}", "complex number 1+2i"),
        ("{{ call .Value }}", "function call"),
        ("{{ (toTime 0).UTC.MarshalJSON }}", "`.MarshalJSON` of a time"),
        ("{{ define `x` }}{{ len (.PositiveBuckets) }}{{ end }}", "`.PositiveBuckets` of a native histogram"),
    ] {
        let error = AlertTemplate::parse(text).err().expect(text);
        assert_eq!(error.kind, QueryErrorKind::NotSupported, "{text}");
        assert!(error.message.contains(name), "{text}: {error}");
    }
}

#[test]
fn recursion_and_growth_are_limited() {
    let parentheses = format!("{}.{}", "(print ".repeat(62), ")".repeat(62));
    let recursion = format!("{{{{ block `x` 1 }}}}{{{{ template `x` {parentheses} }}}}{{{{ end }}}}");
    let doubling = "{{ $x := $labels }}{{ range 12 }}{{ $x = args $x $x }}{{ end }}";
    let repeat = |function| format!("{doubling}{{{{ {function}{} }}}}", " $x".repeat(50_000));
    for (text, reason) in [
        (recursion.as_str(), "nested more than 200"),
        ("{{ block `x` 9 }}{{ range . }}{{ template `x` $ }}{{ end }}{{ end }}", "nested more than 200"),
        ("{{ block `x` 40 }}{{ range . }}{{ template `x` . }}{{ end }}{{ end }}", "takes too long"),
        ("{{ block `x` `a` }}{{ template `x` print . . }}{{ end }}", "too much output"),
        ("{{ $x := 1 }}{{ range 9999 }}{{ $x = args $x }}{{ end }}", "nested more than 64"),
        (&repeat("args"), "too large"),
        (&repeat("print"), "too much output"),
    ] {
        let error = render(&context(), text).expect_err(text).to_string();
        assert!(error.contains(reason), "{text:.100}: {error}");
    }
}

#[test]
fn a_missing_query_is_reported_to_the_caller() {
    let context = context();
    assert!(render(&context, "{{ query `up` }}").is_err());
    assert!(context.missing_queries.take().iter().eq(["up"]));
}

proptest::proptest! {
    #[test]
    fn printf_never_panics(format in r"(%[-+# 0-9.*\[\]]{0,6}[a-zA-Zé]?){1,6}", value: f64, integer: i64) {
        let text = format!("{{{{ printf `{format}` {value:e} {integer} `é` $labels (toTime 1) nil }}}}");
        render(&context(), &text).unwrap();
    }
}
