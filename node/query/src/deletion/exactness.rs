//! Tests that a deletion removes what its text returns as a query. The model is the query engine of the signal.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::{
    Histogram, Metric, MetricKind, MetricRow, Point, PointValue, Resource, Rows, Scope, Series, Shard,
    Temporality, Tenant,
};
use oteld_env::Random;
use oteld_logql::{Direction, QueryParameters, QueryResult, QueryTime};
use oteld_promql::translate::TARGET_INFO;
use oteld_promql::{Data, Execution, LOOKBACK_MS, Labels, Plan};
use oteld_query_testing::{SHARDS, START, TestStore, pick};
use oteld_traceql::SearchRequest;

use super::tests::{delete, deletion, open, random_query, random_rows};
use super::*;
use crate::Request;

const MINUTE: u64 = 60_000_000_000;
const ALL_METRICS: &str = r#"{__name__=~".+"}"#;

fn run<R: Request>(store: &TestStore, request: &R) -> Vec<R::Reply> {
    store.on_leaves(&ScanBudget::unlimited(), |context| request.execute(context).unwrap())
}

fn whole(signal: Signal, query: &str) -> Deletion {
    Deletion {
        time_unix_nano: 0..START + 10 * MINUTE,
        promoted_attributes: Limits::default().promoted_attributes,
        needs_all_names: true,
        ..deletion(signal, query)
    }
}

/// Returns a series whose points all have the value or the count `number`. Many series have equal labels.
fn random_series(random: &Random, number: u32) -> (Shard, Rows) {
    let histogram = MetricKind::Histogram { temporality: Temporality::Cumulative };
    let (name, kind) =
        pick(random, &[("heat", MetricKind::Gauge), ("air.flow", MetricKind::Gauge), ("wait", histogram)]);
    let (unit, description, metadata) = Default::default();
    let metric = Arc::new(Metric { name: name.into(), unit, description, kind, metadata });
    let mut of_resource = vec![("service.name", pick(random, &["x", "y"]))];
    for key in ["room", "service.instance.id", "service.version", "k8s.pod.name"] {
        if random.in_range(0..3) == 0 {
            of_resource.push((key, pick(random, &["1", "2"])));
        }
    }
    let resource =
        Arc::new(Resource { attributes: of_resource.into_iter().collect(), ..Resource::default() });
    let scope = Arc::new(Scope { name: format!("library-{number}").into(), ..Scope::default() });
    let key = pick(random, &["user.id", "user.id", "user_id", "room", "k8s.pod.name"]);
    let attributes = [(key, pick(random, &["1", "2"]))].into_iter().collect();
    let id = series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
    let series = Arc::new(Series { id, resource, scope, metric, attributes });
    let value = if kind == histogram {
        PointValue::Histogram(Histogram { count: number.into(), ..Histogram::default() }.into())
    } else {
        PointValue::Double(number.into())
    };
    let rows = (1..4).map(|minute| {
        let time_unix_nano = START + minute * MINUTE;
        let point = Point {
            time_unix_nano,
            start_time_unix_nano: 0,
            flags: 0,
            value: value.clone(),
            exemplars: Vec::new(),
        };
        MetricRow { series: series.clone(), point }
    });
    (Shard(number % SHARDS), Rows::Metrics(rows.collect()))
}

/// Returns the labels and the last value of each series that PromQL finds.
fn series_of(store: &TestStore, selector: &str) -> Vec<(Labels, u64)> {
    let limits = &Limits::default();
    let time_ms = ((START + 4 * MINUTE) / 1_000_000) as i64;
    let mut execution =
        Execution::new(Plan::instant(&format!("{selector}[5m]"), time_ms, LOOKBACK_MS, limits).unwrap());
    loop {
        let replies = run(store, &execution.request().unwrap());
        if let Some(output) = execution.advance(replies, limits, &ScanBudget::unlimited()).unwrap() {
            let Data::Matrix(series) = output.data else { unreachable!() };
            return series.into_iter().map(|of| (of.labels, of.samples.last().unwrap().1 as u64)).collect();
        }
    }
}

/// Identifies stored series by name and number, because their `otel_stream` depends on the other series of a result.
fn identities(series: &[(Labels, u64)]) -> BTreeSet<(&str, u64)> {
    let named = series.iter().map(|(labels, number)| (labels.get("__name__"), *number));
    named.filter(|(name, number)| *name != TARGET_INFO && *number > 0).collect()
}

fn is_accepted(store: &TestStore, deletion: &Deletion) -> bool {
    check_query(deletion, &Limits::default()).is_ok()
        && run(store, &UnmatchedNamesRequest(deletion.clone())).iter().all(|names| names.0.is_empty())
}

#[tokio::test]
async fn deleted_series_equal_queried_series_for_every_label_of_a_result() {
    let mut outcomes = BTreeMap::<(String, bool), u32>::new();
    for seed in 0..60 {
        let random = &Random::from_seed(seed);
        let store = open().await.fill(random, (1..=24).map(|number| random_series(random, number))).await;
        let before = series_of(&store, ALL_METRICS);
        let shown = BTreeSet::from_iter(before.iter().flat_map(|(labels, _)| labels.iter()));
        let shown = Vec::from_iter(shown);
        // A refusal changes nothing, so the store serves until a selector is accepted.
        loop {
            let (name, value) = pick(random, &shown);
            let operator = pick(random, &["=", "!=", "=~", "!~"]);
            let base =
                pick(random, &[r#"job=~".+""#, r#"__name__="heat""#, r#"__name__=~"wait.*""#, r#"job="x""#]);
            let selector = format!("{{{base}, {name}{operator}{value:?}}}");
            let selected = whole(Signal::Metrics, &selector);
            let is_accepted = is_accepted(&store, &selected);
            *outcomes.entry((name.to_owned(), is_accepted)).or_default() += 1;
            if !is_accepted {
                continue;
            }
            let queried = series_of(&store, &selector);
            delete(&store, &selected).await;
            let expected = &identities(&before) - &identities(&queried);
            assert_eq!(identities(&series_of(&store, ALL_METRICS)), expected, "seed {seed}: {selector}");
            if operator.starts_with('=') {
                assert_eq!(series_of(&store, &selector), [], "seed {seed}: {selector}");
            }
            break;
        }
    }
    for label in ["otel_stream", "le", "room"] {
        assert!(outcomes.contains_key(&(label.to_owned(), false)), "{outcomes:?}");
    }
    for label in ["__name__", "instance", "user_id", "service_version", "k8s_pod_name"] {
        assert!(outcomes.contains_key(&(label.to_owned(), true)), "{outcomes:?}");
    }
}

#[tokio::test]
async fn partly_selected_histogram_that_arrives_later_is_kept() {
    let random = &Random::from_seed(1);
    let store = open().await;
    let selected = whole(Signal::Metrics, r#"{__name__=~"heat|wait_bucket"}"#);
    assert!(is_accepted(&store, &selected));
    delete(&store, &selected).await;
    let store = store.fill(random, (1..=24).map(|number| random_series(random, number))).await;
    assert!(series_of(&store, "heat").is_empty() && !series_of(&store, "wait_count").is_empty());
}

/// Returns rows of which no two have the same time.
async fn store_of_records(random: &Random, signal: Signal) -> TestStore {
    let mut times = START..;
    let mut chunks = Vec::from_iter((0..4).map(|shard| (Shard(shard), random_rows(random, signal, shard))));
    for (_, rows) in &mut chunks {
        match rows {
            Rows::Logs(rows) => {
                rows.iter_mut().zip(&mut times).for_each(|(row, time)| row.record.time_unix_nano = time)
            }
            Rows::Traces(rows) => {
                for (row, time) in rows.iter_mut().zip(&mut times) {
                    row.span.start_time_unix_nano = time;
                    row.span.end_time_unix_nano = time + 500;
                }
            }
            Rows::Metrics(_) => unreachable!(),
        }
    }
    open().await.fill(random, chunks).await
}

fn entries_of(store: &TestStore, query: &str) -> Vec<oteld_logql::Entry> {
    let kind = QueryTime::Range { start_unix_nano: START, end_unix_nano: START + MINUTE, step_nanos: MINUTE };
    let parameters = QueryParameters { kind, limit: 1000, direction: Direction::Forward };
    let Ok(oteld_logql::Plan::Entries(request)) = oteld_logql::plan(query, parameters, &Limits::default())
    else {
        panic!("{query}")
    };
    let Ok(QueryResult::Entries(entries)) = request.finish(run(store, &request), &ScanBudget::unlimited())
    else {
        unreachable!()
    };
    entries
}

#[tokio::test]
async fn deleted_lines_equal_queried_lines_for_every_label_of_a_result() {
    const ALL: &str = r#"{service_name=~".+"}"#;
    let mut names = BTreeSet::new();
    let mut refusals = 0;
    for seed in 0..60 {
        let random = &Random::from_seed(seed);
        let store = store_of_records(random, Signal::Logs).await;
        let parser = pick(random, &["", "| json", "| logfmt"]);
        let all = entries_of(&store, &format!("{ALL} {parser}"));
        let entry = pick(random, &Vec::from_iter(&all));
        let shown = entry.stream.iter().chain(entry.metadata.iter()).chain(entry.parsed.iter());
        let (name, value) = pick(random, &Vec::from_iter(shown));
        let matcher = format!("{name}{}{value:?}", pick(random, &["=", "!="]));
        let mut query = if random.in_range(0..3) == 0 {
            format!(r#"{{service_name=~".+", {matcher}}}"#)
        } else {
            format!("{ALL} {parser} | {matcher}")
        };
        let in_parentheses = whole(Signal::Logs, &format!("({query} # a comment)\n) # )"));
        if of_lines_with_errors(&in_parentheses).unwrap().is_some_and(|omitted| {
            run(&store, &PreviewRequest(omitted)).iter().any(|preview| preview.rows > 0)
        }) {
            refusals += 1;
            query += pick(random, &[r#" | __error__="""#, " | drop __error__"]);
        }
        let times =
            |query: &str| BTreeSet::from_iter(entries_of(&store, query).iter().map(|of| of.time_unix_nano));
        let expected = &times(ALL) - &times(&query);
        delete(&store, &whole(Signal::Logs, &query)).await;
        assert_eq!(times(ALL), expected, "seed {seed}: {query}");
        names.insert(name.to_string());
    }
    assert!(refusals > 0);
    assert!(["service_name", "detected_level", "a"].iter().all(|name| names.contains(*name)), "{names:?}");
}

/// Returns the start times of the spans that TraceQL finds.
fn spans_of(store: &TestStore, query: &str) -> BTreeSet<u64> {
    let request = SearchRequest {
        query: oteld_traceql::parse(query, usize::MAX).unwrap(),
        time_unix_nano: START..START + MINUTE,
        trace_duration_nanos: (0, u64::MAX),
        limit: 1000,
        spans_per_trace: 10,
    };
    let traces = run(store, &request).into_iter().flat_map(|reply| reply.traces);
    traces.flat_map(|trace| trace.spans).map(|span| span.start_unix_nano).collect()
}

#[tokio::test]
async fn deleted_spans_equal_queried_spans() {
    let derived = [
        "{ traceDuration > 501ns }",
        r#"{ rootServiceName != "x" }"#,
        r#"{ rootName != "x" }"#,
        "{ nestedSetParent < 0 }",
        "{ span:childCount = 0 }",
        "{ duration = 500ns && .a != nil }",
        r#"{ instrumentation:name != "x" }"#,
        r#"{ !(resource.a = "x") }"#,
    ];
    for seed in 0..40 {
        let random = &Random::from_seed(seed);
        let query = derived
            .get(seed as usize)
            .map_or_else(|| random_query(random, Signal::Traces), |of| (*of).to_owned());
        let selected = whole(Signal::Traces, &query);
        if check_query(&selected, &Limits::default()).is_err() {
            assert!(seed < 5, "{query}");
            continue;
        }
        let store = store_of_records(random, Signal::Traces).await;
        let expected = &spans_of(&store, "{}") - &spans_of(&store, &query);
        delete(&store, &selected).await;
        assert_eq!(spans_of(&store, "{}"), expected, "seed {seed}: {query}");
    }
}
