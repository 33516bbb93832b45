//! Tests that queries which time out release the node for other queries.

use futures_util::future::join_all;
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::process::until;
use crate::send::{Way, logs, now};

#[tokio::test(flavor = "multi_thread")]
async fn queries_that_time_out_release_their_permits() {
    let dir = TempDir::new().unwrap();
    let settings = ["query.timeout=2s", "query.concurrency_max=4096"];
    let (_node, front) = single_node(&dir.path().join("node"), &settings).await;
    front.store(&logs("shop", [(now() - 1_000_000_000, "ab ".repeat(300_000))]), Way::HttpProtobuf).await;

    // Each would take minutes, on a storage node and on the front. Together they exceed all scan permits.
    let scan = r#"{service_name="shop"} | line_format `{{ count "[ab ]*x|a" __line__ }}`"#;
    let subquery = "max_over_time(quantile_over_time(0.5, vector(time())[1d:1s])[1d:1s])";
    let count = 9 * std::thread::available_parallelism().unwrap().get();
    let slow = [("/loki/api/v1/query_range", scan, count), ("/api/v1/query", subquery, 2)];
    for (path, query, count) in slow {
        let parameters = [("query", query)];
        for response in join_all((0..count).map(|_| front.ask(path, &parameters))).await {
            assert!(response.is_err(), "{query} must not finish");
        }
    }

    let count_lines = [("query", r#"sum(count_over_time({service_name="shop"}[1h]))"#)];
    until("another query succeeds", async || front.ask("/loki/api/v1/query", &count_lines).await).await;
    until("the queries have released their memory", async || {
        let metrics = front.metrics().await;
        let held =
            Vec::from_iter(metrics.lines().filter(|line| line.starts_with("oteld_query_memory_bytes")));
        let is_released = !held.is_empty() && held.iter().all(|line| line.ends_with(" 0"));
        if is_released { Ok(()) } else { Err(format!("{held:?}").into()) }
    })
    .await;
}
