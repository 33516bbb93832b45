//! Tests that a recognizable retry through any front is deduplicated, and that requests which a sender can repeat are all
//! stored.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::logs::v1::logs_service_client::LogsServiceClient;
use oteld_api::admin::LAYOUTS_PATH;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::harness::{Cluster, Node, client};
use crate::process::until;
use crate::send::{Export, Front, WAYS, Way, logs, metrics, now, post, spans};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_at_another_front_counts_once() {
    let cluster = Cluster::start().await;
    let one = cluster.front(1);
    let two = cluster.front(2);
    let time = now() - 5_000_000_000;
    let times = |n: u64| time + n * 1_000_000;
    let records: Vec<_> = (0..40).map(|n| (times(n), format!("record {n}"))).collect();
    let points: Vec<_> = (0..40).map(|n| (times(n), n as f64)).collect();
    // Points and spans are deduplicated by identity, regardless of the request.
    let exports = [
        metrics("retried", "retried.requests", true, points),
        spans("retried", 7, (1..=40).map(|n| (n, times(n)))),
    ];
    for export in &exports {
        // Send to both fronts concurrently, then to each again. gRPC and HTTP carry the same request bytes.
        let (first, second) =
            tokio::join!(one.send(export, Way::HttpProtobuf), two.send(export, Way::HttpProtobuf));
        first.and(second).unwrap();
        two.store(export, Way::Grpc).await;
        one.store(export, Way::HttpProtobuf).await;
    }
    // Their clock has advanced, so these records cannot be logged again. A Collector may merge their blocks.
    let halves = [&records[..20], &records[20..]].map(|half| logs("retried", half.to_vec()));
    let blocks = halves.iter().flat_map(|half| match half {
        Export::Logs(request) => request.resource_logs.clone(),
        _ => unreachable!(),
    });
    let merged = Export::Logs(ExportLogsServiceRequest { resource_logs: blocks.collect() });
    for (front, export) in [(one, &halves[0]), (two, &halves[0]), (two, &halves[1]), (one, &merged)] {
        front.store(export, Way::HttpProtobuf).await;
    }
    two.store(&merged, Way::Grpc).await;
    for front in [one, two] {
        let lines = front.lines("retried", time..time + 1_000_000_000).await.unwrap();
        assert_eq!(lines, (0..40).map(|n| (format!("record {n}"), 1)).collect());
        let counted = front.log_count("sum(count_over_time({service_name=\"retried\"}[5m]))").await.unwrap();
        assert_eq!(counted, 40.0);
        let samples = front.samples("retried_requests_total[5m]").await.unwrap();
        assert_eq!(samples, (0..40).map(|n| (times(n) / 1_000_000, n as f64)).collect::<Vec<_>>());
        let total = front.prometheus_value("sum(sum_over_time(retried_requests_total[5m]))").await.unwrap();
        assert_eq!(total, (0..40).sum::<u64>() as f64);
        let expected: BTreeMap<String, usize> = (1..=40).map(|n| (format!("span {n}"), 1)).collect();
        assert_eq!(front.jaeger_spans(7).await.unwrap(), expected);
    }

    // A record without a timestamp keeps the arrival time of the first attempt.
    let before = now();
    let mixed = logs(
        "mixed",
        [(before, "dated"), (before + 1, "dated"), (0, "undated")]
            .map(|(time, text)| (time, text.to_owned())),
    );
    one.store(&mixed, Way::HttpProtobuf).await;
    two.store(&mixed, Way::HttpProtobuf).await;
    let lines = one.lines("mixed", before..now()).await.unwrap();
    assert_eq!(lines, BTreeMap::from([("dated".to_owned(), 2), ("undated".to_owned(), 1)]));
}

const PUSH: &str = "/loki/api/v1/push";
const SECOND: u64 = 1_000_000_000;

/// Returns a Loki push request with the line "failed" at each of `times`.
fn push_body(service: &str, times: &[u64]) -> String {
    let values = Vec::from_iter(times.iter().map(|time| [time.to_string(), "failed".to_owned()]));
    serde_json::json!({ "streams": [{ "stream": { "service_name": service }, "values": values }] })
        .to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushed_lines_with_coarse_timestamps_are_repeats() {
    let cluster = Cluster::start().await;
    let second = now() / SECOND * SECOND - 10 * SECOND;
    let milli = second + 1_000_000;
    let nano = second + 1;
    for (service, requests, expected) in
        [
            ("single", Vec::from_iter((0..30).map(|number| vec![second + number / 10 * SECOND])), 30),
            ("batched", vec![vec![second; 10]; 3], 30),
            ("uneven", Vec::from([4, 15, 11].map(|lines| vec![second; lines])), 30),
            ("milliseconds", vec![vec![milli]; 30], 30),
            ("microseconds", vec![vec![second + 1000; 10]; 3], 30),
            ("retried", vec![vec![nano, second]; 3], 2),
            (
                "burst",
                Vec::from_iter((0..1000).step_by(100).map(|first| {
                    Vec::from_iter((first..first + 100).map(|line| milli + line / 40 * 1_000_000))
                })),
                1000,
            ),
            (
                "appended",
                vec![vec![milli, milli + 1_000_000], vec![milli, milli + 1_000_000, milli + 1_000_000]],
                3,
            ),
        ]
    {
        for (number, times) in requests.iter().enumerate() {
            let front = cluster.front(1 + number % 2);
            let request = front
                .http
                .post(format!("{}{PUSH}", front.otlp_http))
                .header("content-type", "application/json");
            assert_eq!(post(request.body(push_body(service, times))).await.status(), 204);
        }
        let lines = cluster.front(1).lines(service, second..now()).await.unwrap();
        assert_eq!(lines, BTreeMap::from([("failed".to_owned(), expected)]), "{service}");
    }
}

/// Forwards a single connection to `address`. Holds back the server's bytes while `is_open` is false.
async fn gated_proxy(address: &str, mut is_open: watch::Receiver<bool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (mut from_server, mut to_server) = TcpStream::connect(address).await.unwrap().into_split();
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
        let mut buffer = [0; 4096];
        while let Ok(read @ 1..) = from_server.read(&mut buffer).await
            && is_open.wait_for(|is_open| *is_open).await.is_ok()
            && to_client.write_all(&buffer[..read]).await.is_ok()
        {}
    });
    url
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_retry_on_same_connection_counts_once() {
    let cluster = Cluster::start().await;
    let front = cluster.front(1);
    let time = now();
    front.store(&logs("warm-up", [(time, "ready".to_owned())]), Way::Grpc).await;
    let Export::Logs(export) = logs("timeout", (0..10).map(|n| (time + n, format!("record {n}")))) else {
        unreachable!()
    };
    let expected: BTreeMap<String, usize> = (0..10).map(|n| (format!("record {n}"), 1)).collect();
    let (gate, is_open) = watch::channel(true);
    let proxy = gated_proxy(front.otlp_grpc.strip_prefix("http://").unwrap(), is_open).await;
    let mut client = LogsServiceClient::connect(proxy).await.unwrap();
    gate.send_replace(false);
    let stored = until("the first attempt is stored", async || {
        let lines = front.lines("timeout", time..time + 10).await?;
        if lines == expected { Ok(()) } else { Err(format!("{lines:?}").into()) }
    });
    tokio::select! {
        response = client.export(export.clone()) => panic!("the proxy let a response pass: {response:?}"),
        () = stored => {}
    }
    gate.send_replace(true);
    client.export(export).await.unwrap();
    assert_eq!(front.lines("timeout", time..time + 10).await.unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identical_requests_without_timestamps_on_alternating_connections_are_all_kept() {
    let cluster = Cluster::start().await;
    let front = cluster.front(1);
    let before = now();
    // Each client has its own keep-alive connection.
    let connections = [(); 2].map(|()| Front { http: client(), ..front.clone() });
    let export = logs("heartbeat", [(0, "beat".to_owned())]);
    for number in 0..3 {
        connections[number % 2].store(&export, Way::HttpProtobuf).await;
    }
    let lines = front.lines("heartbeat", before..now()).await.unwrap();
    assert_eq!(lines, BTreeMap::from([("beat".to_owned(), 3)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotency_key_deduplicates_untimed_records_across_front_restarts() {
    let mut cluster = Cluster::start().await;
    let before = now();
    let exports = [
        (
            "mixed",
            logs("keyed", (0..10).map(|n| (if n == 4 { 0 } else { before + n }, format!("record {n}")))),
        ),
        ("undated", logs("keyed", [(0, "record 10".to_owned())])),
    ];
    let send = async |front: &Front, key: &str, export: &Export| {
        let request = front.http.post(format!("{}/v1/logs", front.otlp_http)).header("idempotency-key", key);
        post(request.header("content-type", "application/x-protobuf").body(export.to_bytes())).await.status()
    };
    let expected: BTreeMap<String, usize> = (0..=10).map(|n| (format!("record {n}"), 1)).collect();
    let send_all = async |cluster: &Cluster| {
        for front in [cluster.front(1), cluster.front(2), cluster.front(1)] {
            for (key, export) in &exports {
                assert_eq!(send(front, key, export).await, 200);
            }
            let lines =
                until("a complete response", async || front.lines("keyed", before..now()).await).await;
            assert_eq!(lines, expected);
        }
    };
    // The stopped replica misses the first attempts, and must not store the retries with other times.
    cluster.storage[2].kill();
    send_all(&cluster).await;
    cluster.kill_fronts();
    cluster.storage[2].start();
    cluster.start_fronts();
    cluster.all_ready().await;
    send_all(&cluster).await;
    // The comparison flushes, so the last retries are looked up in segments.
    cluster.equal_replicas().await;
    send_all(&cluster).await;
    let other = logs("keyed", [(0, "another body".to_owned())]);
    assert_eq!(send(cluster.front(2), "undated", &other).await, 409);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identical_acknowledged_requests_are_all_stored() {
    let cluster = Cluster::start().await;
    let one = cluster.front(1);
    let two = cluster.front(2);
    let time = now();
    // Simulates a program that logs the same line repeatedly within one millisecond, one record per request.
    let export = logs("loop", [(time, "again".to_owned())]);
    let fronts = [one, two];
    let at_once = (0..20).map(|n| fronts[n % 2].store(&export, Way::HttpProtobuf));
    futures_util::future::join_all(at_once).await;
    for n in 0..20 {
        fronts[n % 3 / 2].store(&export, [Way::HttpProtobuf, Way::Grpc][n % 2]).await;
    }
    for front in [one, two] {
        let lines = front.lines("loop", time..time + 1).await.unwrap();
        assert_eq!(lines, BTreeMap::from([("again".to_owned(), 40)]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_records_of_different_requests_are_all_kept() {
    let cluster = Cluster::start().await;
    let one = cluster.front(1);
    let two = cluster.front(2);
    // Send the same record in requests that differ in their other records or idempotency key.
    let time = now();
    let twin = || (time, "twin".to_owned());
    for way in WAYS {
        one.store(&logs("twins", [twin()]), way).await;
    }
    two.store(&logs("twins", [twin(), (time, "another".to_owned())]), Way::HttpProtobuf).await;
    for front in [one, two, one] {
        let body = format!(
            r#"{{"resourceLogs":[{{"resource":{{"attributes":[{{"key":"service.name","value":{{"stringValue":"twins"}}}}]}},
               "scopeLogs":[{{"logRecords":[{{"timeUnixNano":"{time}","body":{{"stringValue":"twin"}}}}]}}]}}]}}"#
        );
        let request =
            front.http.post(format!("{}/v1/logs", front.otlp_http)).header("idempotency-key", "mine");
        let answer = post(request.header("content-type", "application/json").body(body)).await;
        assert_eq!(answer.status(), 200, "{}", answer.text().await.unwrap());
    }
    let lines = two.lines("twins", time..time + 1).await.unwrap();
    // One per transport (three), one sent with another record, and one for all requests with the idempotency
    // key.
    assert_eq!(lines, BTreeMap::from([("twin".to_owned(), 5), ("another".to_owned(), 1)]));
}

/// Requests that are batched together still succeed or fail independently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_conflict_does_not_fail_concurrent_requests() {
    let cluster = Cluster::start().await;
    let one = cluster.front(1);
    let two = cluster.front(2);
    let time = now() - 1_000_000_000;
    let keyed = async |text: &str| {
        let body = logs("keyed", [(time, text.to_owned())]).to_bytes();
        let request = one.http.post(format!("{}/v1/logs", one.otlp_http)).header("idempotency-key", "used");
        let answer = post(request.header("content-type", "application/x-protobuf").body(body)).await;
        (answer.status().as_u16(), String::from_utf8_lossy(&answer.bytes().await.unwrap()).into_owned())
    };
    let (status, answer) = keyed("the first").await;
    assert_eq!(status, 200, "{answer}");
    let crowd = (0..200_u64).map(|n| {
        let export = logs("crowd", [(time + n, format!("record {n}"))]);
        async move { one.store(&export, Way::HttpProtobuf).await }
    });
    let (_, refused) = tokio::join!(futures_util::future::join_all(crowd), keyed("the second"));
    assert_eq!(refused.0, 409, "{}", refused.1);
    let expected: BTreeMap<String, usize> = (0..200).map(|n| (format!("record {n}"), 1)).collect();
    assert_eq!(two.lines("crowd", time..time + 1000).await.unwrap(), expected);
    let lines = two.lines("keyed", time..time + 1).await.unwrap();
    assert_eq!(lines, BTreeMap::from([("the first".to_owned(), 1)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamp_rejection_is_per_record_and_retry_safe() {
    let cluster = Cluster::start().await;
    let one = cluster.front(1);
    let two = cluster.front(2);
    let time = now();
    // `ingest.clock_skew_max`, and some seconds in which it is too far ahead.
    let ahead = time + 24 * 3600 * 1_000_000_000 + 10_000_000_000;
    let export = logs(
        "clocks",
        [
            (time, "good".to_owned()),
            (time / 1_000_000, "in milliseconds".to_owned()),
            (ahead, "ahead".to_owned()),
            (time, "good".to_owned()),
        ],
    );
    let Export::Logs(export) = export else { unreachable!() };
    let rejected = async |front: &Front, items: u32| {
        // The idempotency key marks every attempt as the same request.
        let request =
            front.http.post(format!("{}/v1/logs", front.otlp_http)).header("idempotency-key", "one");
        let answer = post(request.json(&export)).await;
        assert_eq!(answer.status(), 200);
        answer.text().await.unwrap().contains(&format!(r#""rejectedLogRecords":"{items}""#))
    };
    assert!(rejected(one, 2).await);
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(120);
    while !rejected(two, 1).await {
        assert!(tokio::time::Instant::now() < deadline, "it is less than a day ahead by now");
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
    assert!(rejected(one, 1).await);
    for front in [one, two] {
        let lines = front.lines("clocks", time..time + 1).await.unwrap();
        assert_eq!(lines, BTreeMap::from([("good".to_owned(), 2)]));
        let lines = front.lines("clocks", ahead..ahead + 1).await.unwrap();
        assert_eq!(lines, BTreeMap::from([("ahead".to_owned(), 1)]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_layout_starts_after_rows_of_stopped_front() {
    let mut cluster = Cluster::prepare();
    cluster.fronts[1].configure_ingest("clock_skew_max: 10d");
    cluster.nodes_mut().for_each(Node::start);
    cluster.all_ready().await;
    let ahead = now() + 5 * 24 * 3600 * 1_000_000_000;
    cluster.front(2).store(&logs("ahead", [(ahead, "record".to_owned())]), Way::HttpProtobuf).await;
    cluster.fronts[1].kill();
    until("the shard count changes", async || {
        let (status, text) = cluster.change("shards/layouts", serde_json::json!({ "shards": 8 })).await;
        if status == 200 { Ok(()) } else { Err(text.into()) }
    })
    .await;
    let from = until("the front has the new layout", async || {
        let layouts = cluster.front(1).ask(LAYOUTS_PATH, &[]).await?;
        layouts[1]["from_unix_nano"].as_u64().ok_or(layouts.to_string().into())
    })
    .await;
    assert!(from > ahead, "a retry of the record would go to another shard");
}
