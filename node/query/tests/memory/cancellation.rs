//! Cancels every function and stage on input that multiplies its work: long windows, long lines, large traces and long
//! queries. The harness fails if any of them runs for long without a cancellation point.

use std::time::Duration;

use oteld_columnar::model::{Rows, Temporality};

use crate::harness::{Harness, Outcome};
use crate::logql::{ALL, STAGES, json, logs};
use crate::{logql, promql, traceql};

async fn harness(rows: impl IntoIterator<Item = Rows>) -> Harness {
    let mut harness = Harness::new(rows).await;
    harness.timeout = Some(Duration::from_millis(30));
    harness
}

#[tokio::test(flavor = "multi_thread")]
async fn every_promql_range_function_can_be_cancelled() {
    let mut harness = harness([]).await;
    // Each of 172,800 windows has as many samples. Only the functions that ignore most of them can finish.
    for query in promql::queries("(time() * vector(1))").filter(|query| query.contains("[1d]")) {
        if !query.contains("smoothed") {
            promql::run(&mut harness, &format!("({})[2d:1s]", query.replace("[1d]", "[2d:1s]")), 1);
        }
    }
    let query = "quantile_over_time(0.5, vector(time())[1d:1s])[1d:1s]";
    assert_eq!(promql::run(&mut harness, query, 1), Outcome::Cancelled);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_promql_operation_can_be_cancelled() {
    let rows = [promql::gauges("m", (20, 1440)), promql::native("h", Temporality::Cumulative, (2, 1440), 1)];
    let mut harness = harness(rows).await;
    for query in promql::queries("m").chain(promql::queries("h")) {
        promql::run(&mut harness, &query, 10_000);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_logql_stage_can_be_cancelled_within_a_line() {
    let mut harness = harness(logs(2, 1, |number| json(60_000, number))).await;
    let fields = Vec::from_iter((0..1000).map(|field| format!("x{field}=\"y{field}\""))).join(",");
    let long_stages = [format!("| json {fields}"), format!("| logfmt {fields}")];
    let repeated = STAGES.iter().map(|stage| [*stage; 30].join(" "));
    for stages in repeated.chain(long_stages) {
        logql::run(&mut harness, &format!("{ALL} {stages}"), 1);
        logql::run(
            &mut harness,
            &format!("count_over_time({ALL} {stages} | drop __error__, __error_details__ [3h])"),
            1,
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_use_of_a_regular_expression_can_be_cancelled() {
    // The bits of consecutive numbers keep many states of a long repetition active, and never repeat.
    let line = |_| (0..50_000).map(|number| format!("{number:b}")).collect();
    let mut harness = harness(logs(1, 1, line)).await;
    let many_states = "[01]*1[01]{999}[xy]";
    let many_passes = "[01]*x|1";
    for stage in [
        format!("|~ `{many_states}`"),
        format!("| regexp `(?P<x>{many_states})`"),
        format!("| regexp `(?P<x>{})`", "([01]*)".repeat(200)),
        format!("| label_format x=`{{{{ __line__ }}}}` | x =~ `{many_states}`"),
        format!("| line_format `{{{{ count \"{many_passes}\" __line__ }}}}`"),
        format!("| line_format `{{{{ regexReplaceAll \"{many_passes}\" __line__ \"\" }}}}`"),
        format!("| line_format `{{{{ regexReplaceAllLiteral \"{many_states}\" __line__ \"\" }}}}`"),
    ] {
        assert_eq!(logql::run(&mut harness, &format!("{ALL} {stage}"), 1), Outcome::Cancelled, "{stage}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_template_function_can_be_cancelled() {
    let mut harness = harness(logs(1, 1, |_| "1".repeat(500_000))).await;
    let sources = [
        include_str!("../../foundation/src/template/builtins.rs"),
        include_str!("../../foundation/src/template/functions.rs"),
    ];
    let table = sources.into_iter().flat_map(|source| source.lines().take_while(|line| *line != "];"));
    let calls = table.filter_map(|line| line.strip_prefix("    function(\"")?.split_once("\", "));
    let calls = Vec::from_iter(calls);
    assert!(calls.len() > 70, "the table of functions was not found");
    // A text that nearly matches the line is the worst second argument.
    let long = ["__line__", r#"(print (repeat 500000 "2") "1")"#];
    for (name, signature) in calls {
        let count =
            if signature.starts_with("0, ANY") { 1 } else { signature[..1].parse::<usize>().unwrap() };
        for first in 0..long.len() {
            let arguments = Vec::from_iter(long.into_iter().cycle().skip(first).take(count)).join(" ");
            let template = format!("{{{{ range 1000 }}}}{{{{ $x := {name} {arguments} }}}}{{{{ end }}}}");
            logql::run(&mut harness, &format!("{ALL} | line_format `{template}`"), 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_logql_range_aggregation_can_be_cancelled() {
    let mut harness = harness(logs(50_000, 1, |_| "line".to_owned())).await;
    harness.timeout = Some(Duration::from_millis(200));
    for query in logql::range_queries() {
        // Without its unique attribute, a record is one of many in its series.
        logql::run(&mut harness, &query.replace("}[1d]", "} | drop n [1d]"), 10_000);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_traceql_stage_can_be_cancelled_within_a_trace() {
    let mut harness = harness(traceql::spans(20_000, 20_000, 8)).await;
    harness.timeout = Some(Duration::from_millis(150));
    for query in traceql::SEARCHES {
        traceql::run_search(&mut harness, &vec![format!("({query})"); 60].join(" || "));
    }
    let condition = ["span.n < span.n"; 500].join(" || ");
    assert_eq!(traceql::run_search(&mut harness, &format!("{{ {condition} }} > {{}}")), Outcome::Cancelled);
    traceql::run_metrics(&mut harness, &format!("{{}} | compare({{ {condition} }})"));
}
