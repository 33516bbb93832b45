//! Memory of every LogQL stage, range aggregation, vector operation and listing.

use std::sync::Arc;

use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::*;
use oteld_query::Limits;
use oteld_query::logql::{self, QueryParameters, QueryTime};

use crate::coverage::assert_covers;
use crate::harness::{Harness, Outcome, SECOND, START};

pub(crate) const ALL: &str = r#"{service_name=~".+"}"#;

pub(crate) const STAGES: &[&str] = &[
    r#"|= "f1""#,
    r#"|~ "f[0-9]""#,
    r#"| contains("F1")"#,
    "| json",
    r#"| json x="f1", y="f2""#,
    r#"| logfmt | drop __error__, __error_details__"#,
    "| unpack",
    "| decolorize",
    r#"| pattern "<x>,<y>""#,
    r#"| regexp "(?P<x>(?P<y>(?P<z>.*)))""#,
    "| n >= 0",
    r#"| line_format "{{ repeat 20 __line__ }}""#,
    r#"| line_format "{{ __line__ | replace `\":\"` `=` | replace `\",\"` ` ` }}" | logfmt"#,
    r#"| label_format x="{{ repeat 20 __line__ }}""#,
    "| drop n",
    "| keep n",
];

pub(crate) fn range_queries() -> Vec<String> {
    let of_lines = "count_over_time rate bytes_over_time bytes_rate absent_over_time";
    let of_values = "sum_over_time avg_over_time min_over_time max_over_time stddev_over_time \
                     stdvar_over_time first_over_time last_over_time rate_counter";
    let of_lines = of_lines.split_whitespace().map(|name| format!("{name}({ALL}[1d])"));
    let of_values = of_values.split_whitespace().map(|name| format!("{name}({ALL} | unwrap n [1d])"));
    of_lines.chain(of_values).chain([format!("quantile_over_time(0.5, {ALL} | unwrap n [1d])")]).collect()
}

fn vector_queries(input: &str) -> Vec<String> {
    let mut all = vec![format!(r#"label_replace({input}, "v", "$1$1", "n", "(.*)")"#)];
    for grouping in ["", "by (n)"] {
        all.extend(
            ["sum", "avg", "min", "max", "count", "stddev", "stdvar"]
                .map(|op| format!("{op} {grouping} ({input})")),
        );
        all.extend(["topk", "bottomk"].map(|op| format!("{op} {grouping} (1000, {input})")));
    }
    all.extend(["sort", "sort_desc"].map(|op| format!("{op}({input})")));
    let operators = [
        "+",
        "-",
        "*",
        "/",
        "%",
        "^",
        ">=",
        "and",
        "or",
        "unless",
        "* on (n) group_left (v)",
        "* on (n) group_right (v)",
    ];
    all.extend(operators.map(|op| format!("{input} {op} {input}")));
    all.push(format!("{input} * 2"));
    all
}

/// Builds `count` records in `streams` streams, each with a unique attribute `n`.
pub(crate) fn logs(count: u32, streams: u32, line: impl Fn(u32) -> String) -> [Rows; 1] {
    let stream = |number: u32| {
        let attributes = [("service.name", format!("service-{number}").as_str())].into_iter().collect();
        let resource = Arc::new(Resource { attributes, ..Resource::default() });
        let scope = Arc::<Scope>::default();
        Arc::new(Stream { id: stream_id(&Tenant::default(), &resource, &scope), resource, scope })
    };
    let streams: Vec<_> = (0..streams).map(stream).collect();
    let rows = (0..count).zip(streams.iter().cycle()).map(|(ordinal, stream)| {
        let record = LogRecord {
            time_unix_nano: START + u64::from(ordinal),
            body: line(ordinal).into(),
            attributes: Attributes(vec![("n".into(), AnyValue::Int(ordinal.into()))]),
            ..LogRecord::default()
        };
        LogRow { stream: stream.clone(), request: RequestId(1), ordinal, record }
    });
    [Rows::Logs(rows.collect())]
}

pub(crate) fn json(fields: u32, value: u32) -> String {
    let fields: String = (1..fields).map(|field| format!(r#","f{field}":"{value}""#)).collect();
    format!(r#"{{"_entry":"line"{fields}}}"#)
}

pub(crate) fn run(harness: &mut Harness, query: &str, steps: u64) -> Outcome {
    let kind = QueryTime::Range {
        start_unix_nano: START,
        end_unix_nano: START + steps * SECOND,
        step_nanos: SECOND,
    };
    let limits = Limits::default();
    let parameters = QueryParameters { kind, limit: limits.entries_max, direction: Default::default() };
    let plan = logql::plan(query, parameters, &limits).unwrap_or_else(|error| panic!("{query}: {error}"));
    let name = format!("{steps} steps of {query}");
    match plan {
        logql::Plan::Entries(request) => harness.run(&name, Some(request.clone()), |replies, budget| {
            if let logql::QueryResult::Entries(entries) = request.finish(replies, budget)? {
                logql::group_streams(entries, false);
            }
            Ok(())
        }),
        logql::Plan::Metric(plan) => {
            harness.run(&name, plan.request(), |replies, budget| plan.finish(replies, &limits, budget))
        }
    }
}

#[test]
fn the_queries_cover_every_stage_and_operation() {
    let stages = STAGES.iter().map(|stage| format!("{ALL} {stage}"));
    let queries = stages.chain(range_queries()).chain(vector_queries("vector(1)"));
    let parsed: Vec<_> = queries.map(|query| logql::parse(&query, 1000).unwrap()).collect();
    let source = include_str!("../../logql/src/ast.rs");
    assert_covers(&parsed, source, "Stage", "stages: [");
    assert_covers(&parsed, source, "RangeOp", "RangeAggregation { op: ");
    assert_covers(&parsed, source, "VectorOp", "Aggregate { op: ");
    assert_covers(&parsed, source, "BinaryOp", "Binary { op: ");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_stage_is_charged() {
    let mut harness = Harness::new(logs(10_000, 1, |number| json(31, number))).await;
    for stage in STAGES {
        run(&mut harness, &format!("{ALL} {stage}"), 1);
        run(&mut harness, &format!("count_over_time({ALL} {stage} [3h])"), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_range_aggregation_is_charged() {
    for (records, streams, steps) in [(40, 40, 1000), (2000, 2000, 1), (2000, 1, 1000), (500, 500, 1000)] {
        let mut harness = Harness::new(logs(records, streams, |_| "line".to_owned())).await;
        for query in range_queries() {
            run(&mut harness, &query, steps);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_vector_operation_is_charged() {
    for (series, steps) in [(20, 1000), (1000, 1)] {
        let mut harness = Harness::new(logs(series, 1, |_| "line".to_owned())).await;
        for query in vector_queries(&format!("count_over_time({ALL}[1d])")) {
            assert_eq!(run(&mut harness, &query, steps), Outcome::Success, "{query}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expressions_without_rows_are_charged() {
    let mut harness = Harness::new([]).await;
    let labelled = |number| format!(r#"label_replace(vector(1), "n", "{number}", "", "")"#);
    let union = |count| format!("({})", (0..count).map(labelled).collect::<Vec<_>>().join(" or "));
    for query in vector_queries(&union(6)) {
        run(&mut harness, &query, 5000);
    }
    assert_eq!(run(&mut harness, &union(200), 10_000), Outcome::FrontLimit);
    let tenfold = |inner, _| format!(r#"label_replace({inner}, "n", "{}", "n", "(.*)")"#, "$1".repeat(10));
    assert_eq!(run(&mut harness, &(0..9).fold(labelled(0), tenfold), 1), Outcome::FrontLimit);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_formatted_labels_are_charged() {
    // 300 lines need 20 times the budget, but cannot exhaust the machine if the accounting breaks.
    let mut harness = Harness::new(logs(300, 1, |number| format!("{number:06}"))).await;
    let query = format!(r#"count_over_time({ALL} | label_format x="{{{{ repeat 100000 __line__ }}}}" [1h])"#);
    run(&mut harness, &query, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_json_fields_under_a_long_key_are_bounded() {
    let line = |_| format!(r#"{{"{}":{}}}"#, "k".repeat(60_000), json(1000, 0));
    run(&mut Harness::new(logs(1, 1, line)).await, &format!("{ALL} | json"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_listings_are_charged() {
    let mut harness = Harness::new(logs(12_000, 12_000, |_| "line".to_owned())).await;
    let selector = logql::parse_selector(ALL, 100).unwrap();
    let time_unix_nano = START..START + SECOND;
    for listing in [
        logql::LabelListing::Sets,
        logql::LabelListing::Names,
        logql::LabelListing::Values("service_name".to_owned()),
    ] {
        let streams =
            logql::StreamsRequest { selectors: Vec::new(), time_unix_nano: time_unix_nano.clone(), listing };
        harness.run("streams", Some(streams), |replies, _| Ok(replies));
    }
    harness
        .run("volumes", Some(logql::VolumesRequest { selector, time_unix_nano }), |replies, _| Ok(replies));
}
