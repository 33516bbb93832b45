//! Tests retry detection: a retry through any front is deduplicated, while identical requests that are not
//! retries and identical records in different requests are all stored.

use std::collections::BTreeMap;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::harness::Cluster;
use crate::process::until;
use crate::send::{Export, Front, WAYS, Way, logs, metrics, now, post, spans};

/// Returns the `/metrics` line that reports the front's open OTLP/HTTP connections.
async fn connections(front: &Front) -> String {
    let metrics =
        front.http.get(format!("{}/metrics", front.query)).send().await.unwrap().text().await.unwrap();
    let mut lines = metrics.lines().filter(|line| line.starts_with("oteld_connections{"));
    lines.find(|line| line.contains("OTLP/HTTP")).expect("each socket has one").to_owned()
}

/// Sends a request and resets the connection without reading the 200 response, to simulate a lost
/// acknowledgement.
async fn send_in_vain(front: &Front, path: &str, content_type: &str, body: &[u8]) {
    let before = connections(front).await;
    let address = front.otlp_http.strip_prefix("http://").unwrap();
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: {address}\r\ncontent-type: {content_type}\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let stream = until("a success", async || {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
        let mut status = [0; 12];
        assert_eq!(stream.peek(&mut status).await.unwrap(), status.len());
        match &status {
            b"HTTP/1.1 200" => Ok(stream),
            status => Err(String::from_utf8_lossy(status).into_owned()),
        }
    })
    .await;
    // A zero linger time makes the close send a TCP reset.
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
    drop(stream);
    until("the front notices", async || {
        let now = connections(front).await;
        if now == before { Ok(()) } else { Err(now) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_sent_again_to_another_front_counts_once() {
    let cluster = Cluster::start().await;
    let (one, two) = (cluster.front(1), cluster.front(2));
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
    // A log record's identity includes the request that delivered it.
    let export = logs("retried", records);
    for front in [one, two, two, one] {
        send_in_vain(front, "/v1/logs", "application/x-protobuf", &export.to_bytes()).await;
    }
    two.store(&export, Way::Grpc).await;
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

    // A record without a timestamp gets its arrival time; a later retry must not duplicate it.
    let before = now();
    let timeless = br#"{"resourceLogs":[{"resource":{"attributes":[{"key":"service.name","value":{"stringValue":"timeless"}}]},
        "scopeLogs":[{"logRecords":[{"body":{"stringValue":"beat"}}]}]}]}"#;
    send_in_vain(one, "/v1/logs", "application/json", timeless).await;
    send_in_vain(two, "/v1/logs", "application/json", timeless).await;
    let lines = one.lines("timeless", before..now()).await.unwrap();
    assert_eq!(lines, BTreeMap::from([("beat".to_owned(), 1)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_requests_that_were_answered_count_each() {
    let cluster = Cluster::start().await;
    let (one, two) = (cluster.front(1), cluster.front(2));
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
    let (one, two) = (cluster.front(1), cluster.front(2));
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
async fn of_many_requests_at_once_only_the_one_with_a_used_key_is_refused() {
    let cluster = Cluster::start().await;
    let (one, two) = (cluster.front(1), cluster.front(2));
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
async fn a_record_far_from_now_costs_no_other_and_a_retry_that_a_later_clock_judges_counts_once() {
    let cluster = Cluster::start().await;
    let (one, two) = (cluster.front(1), cluster.front(2));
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
