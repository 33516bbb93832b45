//! Tests that `otelctl` reports truncated results, and fails on partial ones.

use serde_json::Value;
use tempfile::TempDir;

use crate::ctl::{has_otelctl, single_node};
use crate::harness::Cluster;
use crate::process::until;
use crate::send::{Front, Way, logs, metrics, now, spans};

const LINES: &str = "query logql {service_name=~\".+\"}";

/// Stores three services, each with two error logs, a series and a trace of two operations.
async fn store_services(front: &Front) {
    let time = now() - 5_000_000_000;
    for (service, number) in ["cart", "mail", "shop"].into_iter().zip(1..) {
        let lines = [0, 10].map(|later| (time + number + later, format!("ERROR {service}")));
        front.store(&logs(service, lines), Way::Grpc).await;
        front.store(&metrics(service, "load", false, [(time, 1.0)]), Way::Grpc).await;
        front.store(&spans(service, number.into(), [(1, time), (2, time)]), Way::Grpc).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_warning_appears_exactly_when_the_limit_cuts() {
    if !has_otelctl() {
        return;
    }
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &["query.entries_max=200"]).await;
    store_services(&front).await;
    for (command, count) in [
        (LINES, 6),
        ("query traceql {}", 3),
        ("query promql load", 3),
        ("errors", 3),
        ("patterns {service_name=~\".+\"}", 3),
        ("similar 1 --threshold -1", 2),
        ("services", 3),
        ("services cart", 2),
    ] {
        front.expect_ctl(&format!("{command} --limit {}", count - 1), 0, &["warning: ", "truncated"]);
        let whole = front.expect_ctl(&format!("{command} --limit {count}"), 0, &[]);
        assert!(!whole.contains("truncated"), "{command}: {whole}");
    }

    // The newest lines remain, and JSON has the warning too.
    let text = front.expect_ctl(&format!("{LINES} --limit 2 -o json"), 0, &[]);
    let json =
        serde_json::Deserializer::from_str(&text[text.find('{').unwrap()..]).into_iter::<Value>().next();
    let json = json.unwrap().unwrap();
    let streams = json["data"]["result"].as_array().unwrap().iter();
    let lines = streams.flat_map(|stream| stream["values"].as_array().unwrap()).map(|line| &line[1]);
    assert_eq!(Vec::from_iter(lines), ["ERROR mail", "ERROR shop"]);
    assert!(json["warnings"][0].as_str().unwrap().contains("truncated at the limit of 2"));

    let time = now() - 5_000_000_000;
    front.store(&logs("bulk", (0..300).map(|number| (time + number, "tick".to_owned()))), Way::Grpc).await;
    front.expect_ctl(LINES, 0, &["truncated at the limit of 100"]);
    front.expect_ctl(&format!("{LINES} --limit 200"), 0, &["may be truncated at the server's limit of 200"]);
    front.expect_ctl(&format!("{LINES} --limit 201"), 1, &["201 > 200"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partial_result_fails_and_other_warnings_do_not() {
    if !has_otelctl() {
        return;
    }
    let mut cluster = Cluster::start().await;
    store_services(cluster.front(1)).await;
    cluster.front(1).expect_ctl("query promql quantile(2,load)", 0, &["warning: ", "quantile value"]);
    cluster.front(1).digest().await;
    cluster.storage[1].kill();
    cluster.storage[2].kill();
    for command in [LINES, "query traceql {}", "query promql load", "query --explain promql load", "errors"] {
        until(command, async || match cluster.front(1).ctl(command) {
            (3, text) if text.contains("warning: partial result: ") => Ok(()),
            (status, text) => Err(format!("exit status {status}: {text}").into()),
        })
        .await;
    }
}
