//! Runs a fixed set of leaf requests, so that `.ci/instructions` can count the instructions of each.

use oteld_query_foundation::QueryError;
use oteld_query_testing::START;
use oteld_query_testing::cost::{Benchmark, END};
use oteld_traceql::{SearchRequest, parse, search};

const QUERIES: &[(&str, &str)] = &[
    ("spans_by_an_attribute", "{ span.http.response.status_code = 500 }"),
    ("spans_by_duration", "{ duration > 95us }"),
];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), QueryError> {
    let benchmark = Benchmark::load().await;
    for (name, query) in QUERIES {
        let request = SearchRequest {
            query: parse(query, 1000)?,
            time_unix_nano: START..END,
            trace_duration_nanos: (0, u64::MAX),
            limit: 20,
            spans_per_trace: 3,
        };
        benchmark.measure(name, search::leaf, &request);
    }
    Ok(())
}
