//! Memory of every PromQL function, aggregation, operator and metadata request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::*;
use oteld_query::promql::{self, CatalogWhat, Execution, Plan, Timeline};
use oteld_query::{Limits, Merge};

use crate::harness::{Harness, Outcome, SECOND, START};

const START_MS: i64 = (START / 1_000_000) as i64;
const DAY_MS: i64 = 86_400_000;

/// Query templates, each with the names that replace `NAME`. `INPUT` is a selector.
const TEMPLATES: &[(&str, &str)] = &[
    (
        "NAME(INPUT)",
        "abs acos acosh asin asinh atan atanh ceil cos cosh deg exp floor ln log10 log2 rad sgn sin sinh \
         sqrt tan tanh year month day_of_month day_of_week day_of_year days_in_month hour minute round \
         scalar sort sort_desc timestamp absent info histogram_count histogram_sum histogram_avg \
         histogram_stddev histogram_stdvar start_timestamp sort_by_label sort_by_label_desc",
    ),
    (
        "NAME(INPUT[1d])",
        "rate increase delta irate idelta avg_over_time min_over_time max_over_time sum_over_time \
         count_over_time stddev_over_time stdvar_over_time first_over_time last_over_time \
         present_over_time absent_over_time changes resets deriv mad_over_time default_rollup \
         ts_of_first_over_time ts_of_last_over_time ts_of_min_over_time ts_of_max_over_time",
    ),
    ("NAME(INPUT)", "sum avg min max count group stddev stdvar"),
    ("NAME without () (rate(INPUT[1d]))", "sum avg count"),
    ("NAME by (n, le) (-INPUT)", "sum max"),
    ("NAME(-INPUT)", "timestamp"),
    ("NAME((-INPUT)[10m:1m])", "rate last_over_time"),
    ("NAME(0.5, INPUT[1d])", "quantile_over_time"),
    ("NAME(INPUT[1d], 60)", "predict_linear"),
    ("NAME(1, INPUT)", "topk bottomk quantile histogram_quantile limitk limit_ratio"),
    ("NAME(0, 9, INPUT)", "histogram_fraction"),
    ("NAME(INPUT, 0, 9)", "clamp"),
    ("NAME(INPUT, 9)", "clamp_min clamp_max"),
    ("NAME(scalar(INPUT))", "vector"),
    ("INPUT * NAME()", "time pi start end step range"),
    ("INPUT * NAME(1, time())", "min_of max_of"),
    ("NAME(INPUT[1d], 0.5, 0.5)", "double_exponential_smoothing"),
    ("NAME(INPUT[1d] smoothed)", "rate"),
    ("NAME(INPUT smoothed)", "timestamp"),
    (r#"NAME(INPUT, "q", 0.5, 0.9)"#, "histogram_quantiles"),
    ("INPUT NAME 1.1", "</ >/"),
    ("INPUT NAME fill(1) missing", "*"),
    (r#"NAME("v", INPUT)"#, "count_values"),
    (r#"NAME(INPUT, "v", "-", "n", "job")"#, "label_join"),
    (r#"NAME(INPUT, "v", "$1$1", "n", "(.*)")"#, "label_replace"),
    ("INPUT NAME INPUT", "+ - * / % ^ atan2 == != < > <= >= and or unless"),
    ("INPUT NAME on (job) group_left (note) target_info", "* >"),
];

/// Builds `count` series of `points` points, one per minute. `value` takes the series and point numbers.
fn metric(
    name: &str,
    kind: MetricKind,
    (count, points): (u64, u64),
    value: impl Fn(u64, u64) -> PointValue,
) -> Rows {
    let note = "x".repeat(20_000);
    let attributes = [("service.name", "shop"), ("service.instance.id", "1"), ("note", &note)];
    let resource = Arc::new(Resource { attributes: attributes.into_iter().collect(), ..Resource::default() });
    let unit = "".into();
    let description = "help".into();
    let metadata = Attributes::default();
    let metric = Arc::new(Metric { name: name.into(), unit, description, kind, metadata });
    let scope = Arc::new(Scope::default());
    let mut rows = Vec::new();
    for number in 0..count {
        let text = number.to_string();
        let attributes: Attributes =
            ["a", "b", "c", "n"].map(|key| (key, text.as_str())).into_iter().collect();
        let id = series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
        let resource = resource.clone();
        let scope = scope.clone();
        let metric = metric.clone();
        let series = Arc::new(Series { id, resource, scope, metric, attributes });
        rows.extend((0..points).map(|at| {
            let time_unix_nano = START + at * 60 * SECOND;
            let value = value(number, at);
            let point =
                Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() };
            MetricRow { series: series.clone(), point }
        }));
    }
    Rows::Metrics(rows)
}

pub(crate) fn gauges(name: &str, size: (u64, u64)) -> Rows {
    metric(name, MetricKind::Gauge, size, |series, at| PointValue::Double((series * 10_000 + at) as f64))
}

/// Builds classic histograms whose bounds move by `drift` from point to point.
fn classic(name: &str, size: (u64, u64), drift: u64) -> Rows {
    metric(name, MetricKind::Histogram { temporality: Temporality::Cumulative }, size, |_, at| {
        let explicit_bounds = (0..49).map(|bound| (bound + at * drift) as f64).collect();
        let count = 50 * (at + 1);
        let bucket_counts = vec![at + 1; 50];
        PointValue::Histogram(Box::new(Histogram {
            count,
            bucket_counts,
            explicit_bounds,
            ..Default::default()
        }))
    })
}

/// Builds native histograms whose bucket indexes move by `drift` from point to point.
pub(crate) fn native(name: &str, temporality: Temporality, size: (u64, u64), drift: u64) -> Rows {
    metric(name, MetricKind::ExponentialHistogram { temporality }, size, |_, at| {
        let positive = ExponentialBuckets { offset: (at * drift) as i32, bucket_counts: vec![at + 1; 100] };
        let histogram =
            ExponentialHistogram { count: 100 * (at + 1), scale: 8, positive, ..Default::default() };
        PointValue::ExponentialHistogram(Box::new(histogram))
    })
}

/// Runs a query with one step per minute, or an instant query if `steps` is 1. The lookback is a day.
pub(crate) fn run(harness: &mut Harness, query: &str, steps: i64) -> Outcome {
    let limits = Limits::default();
    let start_ms = START_MS + 60_000;
    let step_ms = 60_000;
    let timeline = Timeline { start_ms, end_ms: start_ms + (steps - 1) * step_ms, step_ms };
    let plan = match steps {
        1 => Plan::instant(query, START_MS + DAY_MS - 1, DAY_MS, &limits),
        _ => Plan::range(query, timeline, DAY_MS, &limits),
    };
    let plan = plan.unwrap_or_else(|error| panic!("{query}: {error}"));
    let request = plan.leaf_request();
    harness.run(&format!("{steps} steps of {query}"), request, |replies, budget| {
        Execution::new(plan).advance(replies, &limits, budget).map(Option::unwrap)
    })
}

/// Yields a query on `input` for every function, aggregation and operator.
pub(crate) fn queries(input: &str) -> impl Iterator<Item = String> {
    TEMPLATES.iter().flat_map(move |(template, names)| {
        names.split_whitespace().map(move |name| template.replace("NAME", name).replace("INPUT", input))
    })
}

/// Runs all templates on `input` and returns the queries that reached a limit.
fn run_all(harness: &mut Harness, input: &str, steps: i64) -> Vec<String> {
    queries(input).filter(|query| run(harness, query, steps) != Outcome::Success).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn census_of_many_senders_is_charged() {
    for key in ["service.name", "host.name"] {
        let Rows::Metrics(mut rows) = gauges("g", (3000, 2)) else { unreachable!("gauges are metrics") };
        for (number, points) in rows.chunks_mut(2).enumerate() {
            let name = number.to_string();
            let attributes = BTreeMap::from([("service.name", "shop"), (key, &name)]).into_iter().collect();
            let mut series = Series::clone(&points[0].series);
            series.resource = Arc::new(Resource { attributes, ..Resource::default() });
            let series = Arc::new(series);
            for row in points {
                row.series = series.clone();
                row.point.start_time_unix_nano = START;
            }
        }
        let mut harness = Harness::new([Rows::Metrics(rows)]).await;
        assert!(run(&mut harness, "sum(g)", 1) == Outcome::Success);
    }
}

/// Finds the implemented names among the words of the operator and function tables.
#[test]
fn the_templates_cover_every_function_aggregation_and_operator() {
    let sources = [include_str!("../../promql/src/ast.rs"), include_str!("../../promql/src/syntax/types.rs")];
    let plan = |query: String| Plan::instant(&query, 0, 1, &Limits::default());
    let is_name = |text: &&str| {
        let is_word = text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
        let is_other = |error: oteld_query::QueryError| !error.message.contains("argument");
        (is_word && !plan(format!("{text}()")).is_err_and(is_other)) || plan(format!("a {text} b")).is_ok()
    };
    let implemented: BTreeSet<&str> = sources
        .iter()
        .flat_map(|source| source.split('"').skip(1).step_by(2))
        .flat_map(str::split_whitespace)
        .filter(is_name)
        .collect();
    assert_eq!(implemented, TEMPLATES.iter().flat_map(|(_, names)| names.split_whitespace()).collect());
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_charges_its_steps() {
    let mut harness = Harness::new([classic("h", (2, 2), 0), gauges("m", (2000, 2))]).await;
    // Two operands and a result fill more than 80 % of the budget.
    assert_eq!(run_all(&mut harness, "h_bucket", 1440), [""; 0]);
    let all = TEMPLATES.iter().flat_map(|(_, names)| names.split_whitespace());
    // Only the aggregations that hold a single group or candidate fit.
    let streaming = "sum avg min max count group stddev stdvar".split(' ').map(|name| format!("{name}(m)"));
    let streaming: Vec<String> = streaming.chain(["topk(1, m)", "bottomk(1, m)"].map(String::from)).collect();
    let rejected = run_all(&mut harness, "m", 1440);
    assert_eq!(rejected.len(), all.count() - streaming.len());
    assert!(!rejected.iter().any(|query| streaming.contains(query)));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_charges_its_series() {
    let mut harness = Harness::new([gauges("m", (3000, 2))]).await;
    let rejected = run_all(&mut harness, "m", 1);
    assert_eq!(rejected, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_charges_its_native_histograms() {
    let mut harness = Harness::new([native("h", Temporality::Cumulative, (8, 2), 0)]).await;
    let rejected = run_all(&mut harness, "h", 1440);
    assert!(rejected.contains(&"h + h".to_owned()) && !rejected.contains(&"h and h".to_owned()));
    for query in ["(-h)[1d:5s]", "rate(h[1d])[1d:1s]", "sum(h)[1d:5s]", "(h + h)[1d:10s]"] {
        assert_eq!(run(&mut harness, query, 1), Outcome::FrontLimit, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_written_histograms_are_charged() {
    let rows = metric("h", MetricKind::Gauge, (8, 100), |_, at| {
        let positive = (0..100).map(|index| (index, (at + 1) as f64)).collect();
        let schema = SparseHistogram::CUSTOM_SCHEMA;
        let custom_bounds = (0..200).map(f64::from).collect();
        PointValue::NativeHistogram(
            SparseHistogram { schema, positive, custom_bounds, ..Default::default() }.into(),
        )
    });
    let mut harness = Harness::new([rows]).await;
    for query in ["h[1d]", "sum(rate(h[1d]))"] {
        assert_eq!(run(&mut harness, query, 1), Outcome::Success, "{query}");
    }
    assert_eq!(run(&mut harness, "h </ 50", 1440), Outcome::FrontLimit);
}

#[tokio::test(flavor = "multi_thread")]
async fn count_values_over_a_day_of_gauges_reaches_the_limit() {
    let mut harness = Harness::new([gauges("m", (100, 1440))]).await;
    assert_ne!(run(&mut harness, r#"count_values("v", m)"#, 1440), Outcome::Success);
    assert_ne!(run(&mut harness, r#"count_values("v", m{n=~"1.*"})"#, 1440), Outcome::Success);
    // Storage nodes cannot evaluate `sort`.
    assert_eq!(run(&mut harness, r#"count_values("v", sort(m{n=~"1.*"}))"#, 1440), Outcome::FrontLimit);
    assert_eq!(run(&mut harness, r#"m{n=~"[1-4].*"}[1d]"#, 1), Outcome::Success);
}

#[tokio::test(flavor = "multi_thread")]
async fn computed_labels_are_bounded() {
    let mut harness = Harness::new([gauges("m", (2000, 1))]).await;
    let join = format!(r#"label_join(INPUT, "a", "-"{})"#, r#", "a""#.repeat(10));
    let replace = format!(r#"label_replace(INPUT, "a", "-{}", "a", "(.*)")"#, "$1".repeat(10));
    for template in [join, replace] {
        let nest = |input: &str, depth| {
            (0..depth).fold(input.to_owned(), |inner, _| template.replace("INPUT", &inner))
        };
        assert_eq!(run(&mut harness, &nest("vector(1)", 9), 1), Outcome::FrontLimit);
        assert_eq!(run(&mut harness, &nest("m", 4), 1), Outcome::FrontLimit);
        assert_eq!(run(&mut harness, &nest("m", 2), 1), Outcome::Success);
        assert_eq!(run(&mut harness, &vec![nest("m", 2); 20].join(" ^ "), 1), Outcome::FrontLimit);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scalars_are_charged_and_released() {
    let mut harness = Harness::new([]).await;
    for scalar in ["time()", "pi()", "scalar(hour())", "scalar(absent(m))"] {
        let chain = |op, range| format!("max_over_time(vector({})[{range}:1s])", [scalar; 250].join(op));
        // `^` is right-associative, so all operands are alive at once.
        assert_eq!(run(&mut harness, &chain("^", "11d"), 1), Outcome::FrontLimit);
        assert_eq!(run(&mut harness, &chain("^", "3h"), 1), Outcome::FrontLimit);
        assert_eq!(run(&mut harness, &chain("+", "3h"), 1), Outcome::Success);
    }
    // Each step has a different warning.
    assert_eq!(run(&mut harness, "quantile(time(), vector(1))[1d:1s]", 1), Outcome::Success);
}

#[tokio::test(flavor = "multi_thread")]
async fn series_that_multiply_reach_the_limit() {
    let rows =
        [classic("c", (1, 1400), 49), native("d", Temporality::Delta, (1, 400), 100), gauges("m", (100, 1))];
    let mut harness = Harness::new(rows).await;
    let changing = r#"m * on () group_left (v) count_values("v", vector(time()))"#;
    assert_eq!(run(&mut harness, changing, 300), Outcome::FrontLimit);
    assert_eq!(run(&mut harness, "d", 1), Outcome::FrontLimit);
    for query in ["c_bucket", "sum(c_bucket)", "sum(d)"] {
        assert_eq!(run(&mut harness, query, 1), Outcome::LeafLimit, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_and_exemplars_are_charged() {
    let Rows::Metrics(mut rows) = gauges("m", (2000, 2)) else { unreachable!() };
    for MetricRow { point, .. } in &mut rows {
        let time_unix_nano = point.time_unix_nano;
        let value = point.value.clone();
        let filtered_attributes = Attributes::default();
        point.exemplars.push(Exemplar {
            time_unix_nano,
            value,
            trace_id: [1; 16],
            span_id: [1; 8],
            filtered_attributes,
        });
    }
    let mut harness = Harness::new([Rows::Metrics(rows), classic("c", (1, 1400), 49)]).await;
    let limits = Limits::default();
    let start_ms = START_MS - 1;
    let end_ms = START_MS + DAY_MS;
    // Promotion copies a resource attribute into every series.
    for (selector, promoted) in [("m", "service.name"), ("m", "note"), ("c_bucket", "service.name")] {
        harness.limits.promoted_attributes = vec![promoted.to_owned()];
        run(&mut harness, selector, 1);
        let selectors = vec![promql::parse_selector(selector, &limits).unwrap()];
        let values = |label: &str| CatalogWhat::LabelValues(label.to_owned());
        for what in [
            CatalogWhat::LabelNames,
            values("n"),
            values("le"),
            CatalogWhat::Series,
            CatalogWhat::Metadata(None),
        ] {
            let request = promql::CatalogRequest {
                selectors: selectors.clone(),
                start_ms,
                end_ms,
                what: what.clone(),
                only_raw: false,
            };
            harness.run(&format!("{what:?} of {selector}"), Some(request), |replies, _| {
                promql::merge_catalogs(replies, &what, &limits)
            });
        }
        let request = promql::CardinalityRequest { selectors: selectors.clone(), start_ms, end_ms };
        harness.run(&format!("cardinality of {selector}"), Some(request), |replies, _| {
            Ok(promql::Cardinality::merge_all(replies).summary(10))
        });
        let request = promql::ExemplarsRequest { selectors, start_ms, end_ms };
        harness.run(&format!("exemplars of {selector}"), Some(request), |replies, _| {
            promql::merge_exemplars(replies, &limits)
        });
    }
}
