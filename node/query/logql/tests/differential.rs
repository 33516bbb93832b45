//! Differential tests: results from the store's columnar scans must equal results from a plain list of the
//! same rows.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

use oteld_columnar::model::Window;
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use oteld_logql::{Plan, QueryParameters, QueryResult, QueryTime, leaf, plan};
use oteld_query_foundation::{Limits, QueryError};
use oteld_query_testing::{Differential, START};

const END: u64 = START + Window::NANOS;
const SEEDS: u64 = 24;

/// Returns the results of a query on the store and on the reference list.
fn results(both: &Differential, plan: &Plan) -> [Result<QueryResult, QueryError>; 2] {
    let budget = ScanBudget::unlimited();
    match plan {
        Plan::Entries(request) => {
            both.query(leaf::entries, request).map(|reply| request.finish(vec![reply], &budget))
        }
        Plan::Metric(plan) => {
            let replies = both.query(leaf::samples, &plan.request().unwrap());
            replies.map(|reply| plan.finish(vec![reply], &Limits::default(), &budget))
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_counts_match_the_reference() {
    let everything = r#"{service_name=~".+"}"#;
    let queries = [
        format!("sum(count_over_time({everything}[10m]))"),
        format!("sum by (service_name) (count_over_time({everything}[20m]))"),
        format!("sum by (service_name) (rate({everything}[3h]))"),
        format!("sum by (detected_level) (count_over_time({everything}[7m]))"),
        format!("sum by (service_name, detected_level, severity_number) (rate({everything}[1h] offset 5m))"),
        format!(r#"sum by (detected_level) (count_over_time({everything} |= "user" != "7" [30m]))"#),
        format!(r#"sum by (user_id, detected_level) (count_over_time({everything} |= "GET" [30m]))"#),
        format!("sum by (severity_text) (count_over_time({everything}[30m]))"),
        format!("sum by (resource_dropped_attributes_count, detected_level) (rate({everything}[3h]))"),
        format!(r#"sum(count_over_time({everything} |~ "[0-5] took" |= "took" [2h]))"#),
    ];
    for seed in 0..SEEDS {
        let both = Differential::new(&Random::from_seed(seed)).await;
        for query in &queries {
            let range = QueryTime::Range {
                start_unix_nano: START + Window::NANOS / 5,
                end_unix_nano: END,
                step_nanos: Window::NANOS / 13,
            };
            for kind in [range, QueryTime::Instant { time_unix_nano: END }] {
                let parameters = QueryParameters { kind, limit: 10, direction: Default::default() };
                let plan = plan(query, parameters, &Limits::default()).unwrap();
                let answers = results(&both, &plan).map(Result::unwrap);
                assert_eq!(answers[0], answers[1], "{query} of seed {seed}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn label_filters_match_the_reference() {
    let filters = [
        r#"a="a""#,
        r#"http_route=~"GET.*""#,
        "user_id > 3",
        r#"user_id!="" and a!="a""#,
        r#"detected_level="error""#,
        r#"severity_text="INFO" or severity_number=9"#,
        r#"a="true" or a=~"[0-9]+""#,
        r#"a_a=~".+""#,
        r#"a_extracted=~".+""#,
        r#"k8s_pod_name=~"GET.*" | host_name=~".+""#,
        r#"scope_name="ms""#,
        "resource_dropped_attributes_count > 99",
        r#"trace_id=~"0.*""#,
        r#"trace_id="00000000000000000000000000000001""#,
        r#"flags >= 10 | a!~"a|""#,
        r#"__error__="LabelFilterErr""#,
    ];
    let mut found = 0;
    for seed in 0..SEEDS {
        let both = Differential::new(&Random::from_seed(seed)).await;
        for filter in filters {
            let lines = format!(r#"{{service_name=~".+"}} | {filter}"#);
            for query in [format!(r#"sum by (a) (count_over_time({lines} | __error__="" [3h]))"#), lines] {
                let kind =
                    QueryTime::Range { start_unix_nano: START, end_unix_nano: END, step_nanos: END - START };
                let parameters = QueryParameters { kind, limit: 1000, direction: Default::default() };
                let plan = plan(&query, parameters, &Limits::default()).unwrap();
                let answers = results(&both, &plan);
                assert_eq!(answers[0], answers[1], "{query} of seed {seed}");
                found += usize::from(format!("{:?}", answers[0]).len() > 100);
            }
        }
    }
    assert!(found > 200, "only {found} results are non-empty");
}
