//! Runs a fixed set of leaf requests, so that `.ci/instructions` can count the instructions of each.

use oteld_promql::leaf::leaf;
use oteld_promql::{LOOKBACK_MS, Plan};
use oteld_query_foundation::{Limits, QueryError};
use oteld_query_testing::cost::{Benchmark, END};

const QUERIES: &[(&str, &str)] = &[
    ("metrics_rate_by_job", "sum by (job) (rate(requests_total[5m]))"),
    ("metrics_one_series", r#"requests_total{job="service-1", n="9"}"#),
];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), QueryError> {
    let benchmark = Benchmark::load().await;
    for (name, query) in QUERIES {
        let plan = Plan::instant(query, (END / 1_000_000) as i64, LOOKBACK_MS, &Limits::default())?;
        benchmark.measure(name, leaf, &plan.leaf_request().expect("the query has a selector"));
    }
    Ok(())
}
