//! Runs a fixed set of leaf requests, so that `.ci/instructions` can count the instructions of each.

use oteld_logql::{Plan, QueryParameters, QueryTime, leaf, plan};
use oteld_query_foundation::{Limits, QueryError};
use oteld_query_testing::START;
use oteld_query_testing::cost::{Benchmark, END, SECOND};

const QUERIES: &[(&str, &str)] = &[
    ("logs_count_by_service", r#"sum by (service_name) (count_over_time({service_name=~".+"}[1m]))"#),
    ("logs_count_of_a_phrase", r#"sum(count_over_time({service_name=~".+"} |= "answered 200 in 7" [1m]))"#),
    ("logs_by_an_attribute", r#"{service_name=~".+"} | http_route="/api/7""#),
    ("logs_newest", r#"{service_name=~".+"}"#),
];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), QueryError> {
    let benchmark = Benchmark::load().await;
    for (name, query) in QUERIES {
        let kind = QueryTime::Range { start_unix_nano: START, end_unix_nano: END, step_nanos: 60 * SECOND };
        let parameters = QueryParameters { kind, limit: 100, direction: Default::default() };
        match plan(query, parameters, &Limits::default())? {
            Plan::Entries(request) => benchmark.measure(name, leaf::entries, &request),
            Plan::Metric(plan) => {
                benchmark.measure(name, leaf::samples, &plan.request().expect("the query has a selector"));
            }
        }
    }
    Ok(())
}
