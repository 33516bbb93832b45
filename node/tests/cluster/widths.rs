//! Tests that tenants use only their shards, and that their rows are found across changes of the width and restores.

use std::collections::BTreeSet;

use serde_json::Value;
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::process::until;
use crate::send::{Export, Front, Way, logs, metrics, now, spans};
use crate::senders::SECOND;

const SERVICES: u64 = 40;

async fn store(front: &Front, time: u64) {
    for number in 0..SERVICES {
        let service = &format!("service-{number}");
        let time = time + number;
        let Export::Logs(mut line) = logs(service, [(time, "line".to_owned())]) else { unreachable!() };
        // With a precise observed time, the record has the same key in every cluster.
        line.resource_logs[0].scope_logs[0].log_records[0].observed_time_unix_nano = (time + SECOND) | 1;
        front.store(&Export::Logs(line), Way::HttpProtobuf).await;
        front.store(&metrics(service, "load", false, [(time, 1.0)]), Way::HttpProtobuf).await;
        front.store(&spans(service, time.into(), [(1, time)]), Way::HttpProtobuf).await;
    }
}

/// Asserts that each row of [`store`] is found once, also by the lookups that ask only one shard.
async fn assert_stored(front: &Front, time: u64) {
    let at = (time / SECOND + 60).to_string();
    for (path, query) in [
        ("/api/v1/query", "count(load)"),
        ("/loki/api/v1/query", r#"sum(count_over_time({service_name=~".+"}[5m]))"#),
    ] {
        let body = front.ask(path, &[("query", query), ("time", &at)]).await.unwrap();
        assert_eq!(body["data"]["result"][0]["value"][1], SERVICES.to_string(), "{query}: {body}");
    }
    for number in 0..SERVICES {
        front.ask(&format!("/jaeger/api/traces/{:032x}", time + number), &[]).await.unwrap();
    }
}

fn shards_with_rows(front: &Front) -> BTreeSet<u64> {
    let compared: Vec<Value> =
        serde_json::from_str(&front.expect_ctl("-o json shards compare", 0, &[])).unwrap();
    let has_rows = |shard: &&Value| shard["replicas"][0]["rows"] != 0;
    compared.iter().filter(has_rows).map(|shard| shard["shard"].as_u64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_are_found_after_a_restore_into_any_width() {
    let dir = TempDir::new().unwrap();
    let settings = ["meta.shards=16", "meta.tenant_width=2", "statistics.interval=0s"];
    let (_node, source) = single_node(&dir.path().join("source"), &settings).await;
    let time = now() - 600 * SECOND;
    store(&source, time).await;
    assert_stored(&source, time).await;
    assert_eq!(shards_with_rows(&source).len(), 2);
    let backup = dir.path().join("backup").display().to_string();
    source.expect_ctl(&format!("backup {backup}"), 0, &[]);

    for (shards, width, used) in [(16, 0, 16), (32, 2, 2), (2, 0, 2), (16, 3, 3)] {
        let own = [format!("meta.shards={shards}"), format!("meta.tenant_width={width}")];
        let (_node, target) =
            single_node(&dir.path().join(format!("{shards}-{width}")), &[&own[0], &own[1], settings[2]])
                .await;
        // The restored rows must meet these copies.
        store(&target, time).await;
        target.expect_ctl(&format!("restore {backup}"), 0, &[]);
        assert_stored(&target, time).await;
        assert_eq!(target.digest().await.0, 3 * SERVICES);
        assert_eq!(shards_with_rows(&target).len(), used);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_width_applies_to_future_rows_and_keeps_the_earlier_ones() {
    let dir = TempDir::new().unwrap();
    let (node, front) = single_node(dir.path(), &["meta.shards=8"]).await;
    front.expect_ctl("shards width --default 2 shop=all", 0, &["8 to 15", "2, shop=all"]);
    front.expect_ctl("shards width shop=all", 1, &["already"]);
    front.expect_ctl("shards width shop/sampled=1", 1, &["invalid `tenant`"]);
    front.expect_ctl("shards count 4", 0, &["16 to 19  2, shop=all"]);
    let layouts: Value = serde_json::from_str(&front.expect_ctl("-o json shards width", 0, &[])).unwrap();
    node.kill();

    let (_node, front) = single_node(dir.path(), &["ingest.clock_skew_max=7d"]).await;
    let [second, third] = [1, 2].map(|index| layouts[index]["from_unix_nano"].as_u64().unwrap());
    until("the new shards are open", async || {
        let probe = logs("probe", [(third + 3600 * SECOND, String::new())]);
        let request = front.http.post(format!("{}/v1/logs", front.otlp_http)).body(probe.to_bytes());
        let status = request.header("content-type", "application/x-protobuf").send().await?.status();
        if status == 200 { Ok(()) } else { Err(status.to_string().into()) }
    })
    .await;
    // The rows of the last two times straddle the start of a layout.
    let times = [now(), second - SERVICES / 2, third - SERVICES / 2];
    for time in times {
        store(&front, time).await;
    }
    for time in times {
        assert_stored(&front, time).await;
    }
}
