//! Tests head, adaptive and tail sampling on a replicated cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::{PATIENCE, until, until_within};
use crate::send::{Export, Front, Way, now, spans};
use crate::unexpected::Unexpected;

const SECOND: u64 = 1_000_000_000;
const WINDOW: u64 = 7200 * SECOND;

async fn start_cluster() -> Cluster {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("sampling: { interval: 1s }");
        // Tail sampling must store the statistics itself.
        node.configure("statistics: { interval: 30d }");
        node.start();
    }
    cluster.all_ready().await;
    cluster
}

/// Builds one span of each trace: the root in `shop`, or its child in `db`. Every tenth trace has a failed child, and the
/// one after it a root of 5 s.
fn batch(service: &str, traces: Range<u128>, start: impl Fn(u128) -> u64) -> Export {
    let id = if service == "shop" { 1 } else { 2 };
    let mut export = spans(service, 0, traces.clone().map(|trace| (id, start(trace))));
    let Export::Traces(request) = &mut export else { unreachable!() };
    for (span, trace) in request.resource_spans[0].scope_spans[0].spans.iter_mut().zip(traces) {
        span.trace_id = trace.to_be_bytes().to_vec();
        if id == 2 {
            span.parent_span_id = 1_u64.to_be_bytes().to_vec();
            span.status.get_or_insert_default().code = if trace % 10 == 0 { 2 } else { 0 };
        } else if trace % 10 == 1 {
            span.end_time_unix_nano += 5 * SECOND;
        }
    }
    export
}

impl Front {
    async fn ask_around_now(&self, path: &str) -> Result<Value, Unexpected> {
        let end = (now() / SECOND + 7200).to_string();
        self.ask(path, &[("start", "2d"), ("end", &end), ("limit", "1000")]).await
    }

    /// Returns the number of stored spans of each trace.
    async fn trace_sizes(&self) -> Result<BTreeMap<u128, usize>, Unexpected> {
        let mut sizes = BTreeMap::new();
        for span in self.ask_around_now("/spans").await?["spans"].as_array().unwrap() {
            *sizes
                .entry(u128::from_str_radix(span["trace_id"].as_str().unwrap(), 16).unwrap())
                .or_default() += 1;
        }
        Ok(sizes)
    }

    /// Returns the spans of both services and the calls between them, according to the service statistics.
    async fn totals(&self) -> Value {
        let body = self.ask_around_now("/api/v1/services/stats").await.unwrap();
        json!([
            body["services"][0]["spans"]["count"],
            body["services"][1]["spans"]["count"],
            body["dependencies"][0]["calls"]
        ])
    }

    async fn sampling_until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        // Tail sampling takes several requests per shard and window, one after another.
        until_within(5 * PATIENCE, what, async || {
            let status = self.ask("/api/v1/admin/sampling", &[]).await?[0].take();
            if condition(&status) { Ok(status) } else { Err(status.to_string().into()) }
        })
        .await
    }
}

impl Cluster {
    /// Sets a policy, and waits until both fronts know it.
    async fn set_sampling(&self, policy: Value) {
        let (status, body) = self
            .change(
                "sampling",
                json!({ "tenant": "default", "policy": policy, "may_delete": true, "is_immediate": true }),
            )
            .await;
        assert_eq!(status, 200, "{body}");
        let known = self.front(1).sampling_until("there is a policy", Value::is_object).await;
        self.front(2)
            .sampling_until("the policy is known", |status| status["policy"] == known["policy"])
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn head_sampling_keeps_whole_traces_and_weights_statistics() {
    let cluster = start_cluster().await;
    let rules = json!([{ "service": "db", "probability": 0.5 }]);
    for (policy, status, field) in [
        (json!({ "head": { "probability": 2 } }), 400, "head.probability"),
        (json!({ "head": { "probability": "half" } }), 400, "head.probability"),
        (json!({ "hed": {} }), 400, "hed"),
        (json!({ "head": { "probability": 1, "rules": rules } }), 409, "may_split_traces"),
        (json!({ "tail": { "after_seconds": 3600, "others": { "probability": 0 } } }), 409, "may_delete"),
    ] {
        let found = cluster.change("sampling", json!({ "tenant": "default", "policy": policy })).await;
        assert!(found.0 == status && found.1.contains(field), "{found:?}");
    }
    let found = cluster.change("sampling", json!({ "policy": { "head": { "probability": 0 } } })).await;
    assert!(found.0 == 400 && found.1.contains("tenant"), "{found:?}");
    assert_eq!(cluster.front(1).ask("/api/v1/admin/sampling", &[]).await, Ok(json!([])));

    cluster.set_sampling(json!({ "head": { "probability": 0.25 } })).await;
    let start = now() + 2 * SECOND;
    let [roots, children] = ["shop", "db"].map(|service| batch(service, 1..401, |_| start));
    cluster.front(1).store(&roots, Way::Grpc).await;
    cluster.front(2).store(&children, Way::Grpc).await;
    let kept = cluster.front(1).trace_sizes().await.unwrap();
    assert!((70..130).contains(&kept.len()) && kept.values().all(|spans| *spans == 2), "{kept:?}");
    assert_eq!(cluster.front(2).totals().await, json!(vec![4 * kept.len(); 3]));
    cluster
        .front(1)
        .sampling_until("the drops are counted", |status| {
            status["head_dropped_spans"] == 800 - 2 * kept.len()
        })
        .await;

    cluster.set_sampling(json!({})).await;
    cluster.front(2).store(&roots, Way::HttpJson).await;
    assert_eq!(
        cluster.front(1).trace_sizes().await.unwrap(),
        kept,
        "a retry gets the decision of its first attempt"
    );
    cluster.front(2).store(&batch("shop", 500..510, |_| now() + 2 * SECOND), Way::Grpc).await;
    assert_eq!(cluster.front(1).trace_sizes().await.unwrap().len(), kept.len() + 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adaptive_sampling_lowers_the_served_probability_and_recovers() {
    let cluster = start_cluster().await;
    let adaptive = json!({ "stage": "remote", "traces_per_second": 2 });
    cluster.set_sampling(json!({ "remote": { "probability": 0.5 }, "adaptive": adaptive })).await;
    let is_served = async |is_expected: fn(f64) -> bool| {
        let body = cluster.front(2).ask("/sampling", &[("service", "shop")]).await?;
        body["probabilisticSampling"]["samplingRate"]
            .as_f64()
            .filter(|rate| is_expected(*rate))
            .ok_or(body.to_string().into())
    };
    // Ten traces per second. They are sent ahead of time, so that a slow machine does not lower the rate.
    until("the probability falls", async || {
        let tenth = u128::from(now() / (SECOND / 10));
        cluster
            .front(1)
            .store(&batch("shop", tenth..tenth + 20, |trace| trace as u64 * (SECOND / 10)), Way::Grpc)
            .await;
        is_served(|rate| rate < 0.25).await
    })
    .await;
    until("the probability recovers", async || is_served(|rate| rate == 0.5).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_budget_lowers_only_the_probability_of_its_service() {
    let cluster = start_cluster().await;
    let adaptive = json!({ "stage": "remote", "each_service": 2, "services": { "cart": 1000 } });
    cluster.set_sampling(json!({ "remote": { "probability": 0.5 }, "adaptive": adaptive })).await;
    let served = async |service| {
        let body = cluster.front(2).ask("/sampling", &[("service", service)]).await?;
        body["probabilisticSampling"]["samplingRate"].as_f64().ok_or(Unexpected::Observed(body.to_string()))
    };
    until("the probability of the shop falls", async || {
        // Both start ten traces per second, ahead of time. The database has spans in those of the shop, but starts none.
        let tenth = u128::from(now() / (SECOND / 10));
        let start = |trace| trace as u64 % (1 << 40) * (SECOND / 10);
        for (service, first) in [("shop", tenth), ("db", tenth), ("cart", tenth + (1 << 40))] {
            cluster.front(1).store(&batch(service, first..first + 20, start), Way::Grpc).await;
        }
        let probability = served("shop").await?;
        (probability < 0.25).then_some(()).ok_or(probability.to_string().into())
    })
    .await;
    assert_eq!([served("cart").await, served("db").await], [Ok(0.5), Ok(0.5)]);
    until("it recovers", async || (served("shop").await? == 0.5).then_some(()).ok_or("".into())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tail_sampling_preserves_traces_and_statistics_despite_failures() {
    let mut cluster = start_cluster().await;
    let boundary = (now() / WINDOW - 6) * WINDOW;
    // Half of the old traces have their root in one window, and its child in the next.
    let start = |trace| {
        if trace > 200 {
            now()
        } else if trace > 100 {
            boundary - SECOND / 2
        } else {
            boundary - 3 * WINDOW
        }
    };
    cluster.front(1).store(&batch("shop", 1..211, start), Way::Grpc).await;
    cluster.front(2).store(&batch("db", 1..211, |trace| start(trace) + SECOND), Way::Grpc).await;
    let tail = json!({ "after_seconds": 3600, "slower_than_ms": 3000, "others": { "probability": 0.25 } });
    cluster.set_sampling(json!({ "tail": tail })).await;
    cluster.storage[0].kill();
    cluster.fronts[1].kill();
    let front = cluster.front(1);
    let status = front
        .sampling_until("the windows are sampled", |status| {
            status["tail_until_unix_nano"] == boundary + WINDOW
        })
        .await;
    let [kept_spans, dropped_spans] =
        ["kept_spans", "dropped_spans"].map(|name| status["tail"][name].as_u64().unwrap());
    assert!(kept_spans + dropped_spans == 400 && (120..200).contains(&kept_spans), "{status}");
    let kept = until("the dropped spans are gone", async || {
        let sizes = front.trace_sizes().await?;
        if sizes.values().sum::<usize>() as u64 == kept_spans + 20 {
            Ok(sizes)
        } else {
            Err(format!("{sizes:?}").into())
        }
    })
    .await;
    assert!(kept.values().all(|spans| *spans == 2), "{kept:?}");
    assert!((1..211).filter(|trace| trace % 10 < 2 || *trace > 200).all(|trace| kept.contains_key(&trace)));
    assert_eq!(front.tempo_spans(110).await.unwrap().len(), 2);
    until("the statistics are exact", async || {
        let totals = front.totals().await;
        if totals == json!([210, 210, 210]) { Ok(()) } else { Err(totals.to_string().into()) }
    })
    .await;
    let late = front.send(&batch("db", 300..301, |_| boundary), Way::HttpJson).await;
    assert!(late.as_ref().is_err_and(|error| error.to_string().contains("tail sampling")), "{late:?}");
    cluster.storage[0].start();
    cluster.equal_replicas().await;

    let front = cluster.front(1);
    let dir = TempDir::new().unwrap();
    front.expect_ctl("sampling tail 0.5 --service shop", 1, &["--yes"]);
    front.expect_ctl("sampling tail 0.5 --service shop --yes", 0, &["updated", "tail sampling will delete"]);
    front.expect_ctl("sampling", 0, &["shop", "slower than 3000 ms", &format!("({dropped_spans} spans)")]);
    front.expect_ctl("sampling off tail --service cart", 1, &["no such rule"]);
    front.expect_ctl("sampling off tail", 0, &["updated"]);
    let backup = dir.path().join("backup").display().to_string();
    front.expect_ctl(&format!("backup {backup}"), 0, &[]);
    let (_node, restored) = single_node(&dir.path().join("node"), &[]).await;
    for target in [&restored, front] {
        target.expect_ctl(&format!("--tenant default restore {backup}"), 0, &[]);
        assert_eq!(target.trace_sizes().await.unwrap(), kept);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_into_sampled_windows_returns_lost_traces_but_not_dropped_ones() {
    let dir = TempDir::new().unwrap();
    let boundary = (now() / WINDOW - 6) * WINDOW;
    let start = async |name: &str, traces: Range<u128>| {
        let (node, front) = single_node(&dir.path().join(name), &["sampling.interval=1s"]).await;
        // The child is in the next window, and so in another file.
        front.store(&batch("shop", traces.clone(), |_| boundary - SECOND), Way::Grpc).await;
        front.store(&batch("db", traces, |_| boundary), Way::Grpc).await;
        (node, front)
    };
    let backup = dir.path().join("backup").display().to_string();
    let (_source, source) = start("source", 1..101).await;
    source.expect_ctl(&format!("backup {backup}"), 0, &[]);

    // The target has lost half of the traces.
    let (_target, target) = start("target", 1..51).await;
    target.expect_ctl("sampling tail 0 --after 1h --slower-than 3s --yes --now", 0, &[]);
    target
        .sampling_until("the windows are sampled", |of| of["tail_until_unix_nano"] == boundary + WINDOW)
        .await;
    let retained = BTreeMap::from_iter((1..101).filter(|trace| trace % 10 < 2).map(|trace| (trace, 2)));
    for _ in 0..2 {
        target.expect_ctl(&format!("restore {backup}"), 0, &["skipped 160 spans that tail sampling drops"]);
        assert_eq!(target.trace_sizes().await.unwrap(), retained);
    }

    target.expect_ctl("sampling off tail", 0, &[]);
    target.expect_ctl(&format!("restore {backup} --no-settings"), 0, &[]);
    assert_eq!(target.trace_sizes().await.unwrap().values().sum::<usize>(), 200);
}

/// Sends one span after another to the window of `start` until one is rejected. Returns the number of acknowledged ones.
async fn send_until_rejected(front: &Front, trace: u128, start: u64) -> usize {
    let deadline = Instant::now() + 5 * PATIENCE;
    let mut acknowledged = 0;
    loop {
        match front.send(&spans("shop", trace, [(acknowledged as u64 + 1, start)]), Way::HttpJson).await {
            Ok(()) => acknowledged += 1,
            Err(error) if error.to_string().contains("tail sampling period") => return acknowledged,
            Err(_) => {}
        }
        assert!(Instant::now() < deadline, "the window is still open");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_that_race_with_tail_sampling_are_kept_or_rejected() {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("sampling: { interval: 20ms }");
        node.start();
    }
    cluster.all_ready().await;
    cluster.set_sampling(json!({ "tail": { "after_seconds": 3600, "others": { "probability": 1 } } })).await;
    let first = now() / WINDOW - 9;
    for window in first..first + 3 {
        let traces = [2 * u128::from(window), 2 * u128::from(window) + 1];
        let acknowledged = tokio::join!(
            send_until_rejected(cluster.front(1), traces[0], window * WINDOW),
            send_until_rejected(cluster.front(2), traces[1], window * WINDOW),
        );
        let end = (window + 1) * WINDOW;
        cluster
            .front(1)
            .sampling_until("the window is sampled", |of| of["tail_until_unix_nano"] == end)
            .await;
        for (trace, acknowledged) in traces.into_iter().zip(<[usize; 2]>::from(acknowledged)) {
            // The first attempt of the rejected span may have been stored.
            let stored = cluster.front(1).tempo_spans(trace).await.map_or(0, |spans| spans.len());
            assert!((acknowledged..=acknowledged + 1).contains(&stored), "{stored} of {acknowledged}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strategy_is_served_over_grpc_on_both_otlp_ports() {
    let cluster = start_cluster().await;
    let rules = json!([{ "service": "shop", "operation": "a", "probability": 0.25 }]);
    cluster.set_sampling(json!({ "remote": { "probability": 0.5, "rules": rules } })).await;
    // `SamplingStrategyResponse`, by the field numbers of Jaeger's `sampling.proto`.
    let double = |value: f64| [&[0x09][..], &value.to_le_bytes()].concat();
    let field = |number: u8, bytes: &[u8]| [&[number << 3 | 2, bytes.len() as u8][..], bytes].concat();
    let framed = |message: Vec<u8>| [vec![0, 0, 0, 0, message.len() as u8], message].concat();
    let operation = field(3, &[field(1, b"a"), field(2, &double(0.25))].concat());
    let expected = framed([field(2, &double(0.5)), field(4, &[double(0.5), operation].concat())].concat());

    let front = cluster.front(2);
    let http = reqwest::Client::builder().http2_prior_knowledge().no_proxy().build().unwrap();
    for port in [&front.otlp_grpc, &front.otlp_http] {
        until("the strategy is served", async || {
            let request = http.post(format!("{port}/jaeger.api_v2.SamplingManager/GetSamplingStrategy"));
            let request = request.header("content-type", "application/grpc").body(framed(field(1, b"shop")));
            let body = request.send().await.unwrap().bytes().await.unwrap();
            if body == expected { Ok(()) } else { Err(format!("{body:?}").into()) }
        })
        .await;
    }
}
