//! Probes: invalid requests and overload bursts. They must get the correct error without affecting other
//! clients.

use std::io::Write as _;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::Request;
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, any_value};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs};
use prost::Message;
use tokio::time::Instant;

use super::{Phase, Shared};
use crate::history::event::{Event, Probe};
use crate::workload::answer::of_count;
use crate::workload::item::Signal;
use crate::workload::request::Block;

pub(super) const PROTOBUF: &str = "application/x-protobuf";

/// Delay between deliberately invalid requests, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 200..2_500;

/// Delay before retrying a failed or partial query.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Number of kinds of invalid request that [`bad`] generates.
const KINDS: u64 = 11;

/// Number of concurrent requests in an overload burst. Their total size exceeds the front node's ingest
/// memory budget in every test setup.
const BURST: usize = 16;

/// A probe request and its acceptable HTTP statuses.
struct ProbeRequest {
    kind: &'static str,
    expect: &'static [u16],
    /// Whether to send the request to the query port instead of the OTLP port.
    is_query: bool,
    request: http::request::Builder,
    body: Bytes,
}

/// Sends invalid requests and occasional overload bursts until fault injection ends.
pub(super) async fn prober(shared: Rc<Shared>) {
    let mut turn = 0_usize;
    let mut kind = shared.env.random.in_range(0..KINDS) as usize;
    let mut keys = Vec::new();
    let mut taken = Vec::new();
    while shared.phase() == Phase::Work {
        let delay = Duration::from_millis(shared.env.random.in_range(PAUSE_MS));
        shared.sleep_in_work(delay).await;
        match turn % 4 {
            3 if (turn + 1).checked_rem(shared.plan.burst_every) == Some(0) => burst(&shared).await,
            1 => keys.extend(use_key(&shared, turn).await),
            2 if !keys.is_empty() => {
                let key = &keys[shared.env.random.in_range(0..keys.len() as u64) as usize];
                let probe = send_probe(&shared, used_key(&shared, key, turn)).await;
                match probe.status {
                    Some(200) => taken.push((text_under(key, turn), probe)),
                    _ => shared.recorder.record(Event::Probe(probe)),
                }
            }
            _ => {
                one(&shared, bad(&shared, kind)).await;
                kind += 1;
            }
        }
        turn += 1;
    }
    for (text, probe) in taken {
        let stored = is_stored(&shared, &text).await;
        shared.recorder.record(Event::Probe(Probe { stored, ..probe }));
    }
}

/// Sends a request with a new idempotency key. Returns the key if the request was acknowledged.
async fn use_key(shared: &Rc<Shared>, turn: usize) -> Option<String> {
    let key = format!("probe-{turn}");
    let ProbeRequest { request, body, .. } = used_key(shared, &key, 0);
    let address = &shared.targets.fronts[shared.some_front()].otlp_http;
    let answer = shared.pool.exchange(address, request, body, shared.plan.write_timeout).await;
    answer.is_ok_and(|answer| answer.status == 200).then_some(key)
}

fn text_under(key: &str, version: usize) -> String {
    format!("version {version} under {key}.")
}

/// Whether the log record with `text` is stored exactly once. `None` if no non-partial response arrives in
/// time.
async fn is_stored(shared: &Rc<Shared>, text: &str) -> Option<bool> {
    let path = shared.run.count_noise(text, shared.begun_unix_nano());
    let deadline = Instant::now() + shared.plan.recover_max;
    while Instant::now() < deadline {
        let address = &shared.targets.fronts[shared.some_front()].query;
        let answer =
            shared.pool.exchange(address, Request::get(&path), Bytes::new(), shared.plan.read_timeout);
        if let Ok(answer) = answer.await
            && let Ok((count, false)) = of_count(&answer.body)
        {
            return Some(count == 1);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    None
}

/// Builds a log request with idempotency key `key` and a body that depends on `version`. Used to check that
/// reusing a key with a different body is rejected instead of being dropped as a retry.
fn used_key(shared: &Shared, key: &str, version: usize) -> ProbeRequest {
    let body = noise(&text_under(key, version), shared.begun_unix_nano());
    let request = post("/v1/logs", PROTOBUF).header("idempotency-key", key);
    ProbeRequest {
        kind: "another body under a used idempotency key",
        expect: &[409],
        is_query: false,
        request,
        body: body.into(),
    }
}

async fn one(shared: &Rc<Shared>, bad: ProbeRequest) {
    let probe = send_probe(shared, bad).await;
    shared.recorder.record(Event::Probe(probe));
}

async fn send_probe(shared: &Rc<Shared>, bad: ProbeRequest) -> Probe {
    let number = shared.some_front();
    let front = &shared.targets.fronts[number];
    let address = if bad.is_query { &front.query } else { &front.otlp_http };
    let invoked_us = shared.timeline.now_us();
    let answer = shared.pool.exchange(address, bad.request, bad.body, shared.plan.write_timeout).await;
    let (status, explained, retry_after, busy) = match &answer {
        Ok(answer) => {
            let busy = String::from_utf8_lossy(&answer.body).contains("memory budget");
            (Some(answer.status), explains(&answer.body), answer.retry_after.is_some(), busy)
        }
        Err(_) => (None, false, false, false),
    };
    Probe {
        kind: bad.kind.into(),
        expect: bad.expect.to_vec(),
        status,
        explained,
        retry_after,
        busy,
        stored: None,
        front: number as u32,
        invoked_us,
        completed_us: shared.timeline.now_us(),
    }
}

/// Whether a response body contains an explanation of at least two words.
fn explains(body: &[u8]) -> bool {
    let text = String::from_utf8_lossy(body);
    text.split_whitespace().filter(|word| word.chars().any(char::is_alphabetic)).count() >= 2
}

fn post(path: &str, content_type: &str) -> http::request::Builder {
    Request::post(path).header("content-type", content_type)
}

fn bad(shared: &Shared, kind: usize) -> ProbeRequest {
    let whole = || {
        let block = Block { signal: Signal::Logs, writer: u32::MAX, sequences: 1..5, echo: None };
        shared.run.request(&block).bytes
    };
    let otlp = |kind, expect, request, body: Vec<u8>| ProbeRequest {
        kind,
        expect,
        is_query: false,
        request,
        body: body.into(),
    };
    let query = |kind, expect, path: &str| ProbeRequest {
        kind,
        expect,
        is_query: true,
        request: Request::get(path),
        body: Bytes::new(),
    };
    match kind % KINDS as usize {
        0 => {
            let mut body = whole();
            body.truncate(body.len() - 3);
            otlp("truncated protobuf", &[400], post("/v1/logs", PROTOBUF), body)
        }
        1 => otlp("invalid protobuf", &[400], post("/v1/traces", PROTOBUF), vec![0xff; 64]),
        2 => {
            let body = br#"{"resourceLogs":7}"#.to_vec();
            otlp("JSON with the wrong schema", &[400], post("/v1/logs", "application/json"), body)
        }
        3 => otlp("unknown content type", &[415], post("/v1/metrics", "text/plain"), whole()),
        4 => {
            let request = post("/v1/logs", PROTOBUF).header("content-encoding", "gzip");
            otlp("invalid gzip", &[400], request, whole())
        }
        5 => {
            let request = post("/v1/logs", PROTOBUF).header("content-encoding", "gzip");
            otlp("gzip bomb", &[413], request, bomb(shared.plan.request_bytes_max * 4))
        }
        6 => {
            let body = vec![0; shared.plan.request_bytes_max as usize + 1];
            otlp("oversized request", &[413], post("/v1/logs", PROTOBUF), body)
        }
        7 => query("invalid PromQL", &[400], "/api/v1/query?query=sum%28"),
        8 => query("invalid LogQL", &[400], "/loki/api/v1/query_range?query=%7Ba%3D&start=1&end=2"),
        9 => query("invalid trace id", &[400], "/tempo/api/traces/xyz"),
        _ => query("too many steps", &[400, 422], "/api/v1/query_range?query=up&start=0&end=1e9&step=1ms"),
    }
}

fn bomb(bytes: u64) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let zeros = vec![0; 64 << 10];
    for _ in 0..bytes / zeros.len() as u64 {
        encoder.write_all(&zeros).expect("writing to a Vec cannot fail");
    }
    encoder.finish().expect("writing to a Vec cannot fail")
}

/// Encodes a request with one log record that the checkers do not track.
pub(super) fn noise(body: &str, time_unix_nano: u64) -> Vec<u8> {
    let body = Some(AnyValue { value: Some(any_value::Value::StringValue(body.into())) });
    let record = LogRecord { time_unix_nano, body, ..LogRecord::default() };
    let scope = ScopeLogs { log_records: vec![record], ..ScopeLogs::default() };
    let group = ResourceLogs { scope_logs: vec![scope], ..ResourceLogs::default() };
    ExportLogsServiceRequest { resource_logs: vec![group] }.encode_to_vec()
}

/// Sends many large valid requests at once. Each must be accepted, or rejected with a retry delay.
async fn burst(shared: &Rc<Shared>) {
    let size = shared.plan.request_bytes_max as usize / 2;
    let requests = (0..BURST).map(|number| {
        let body = noise(&format!("{number:016} ").repeat(size / 17), shared.begun_unix_nano());
        let kind = "burst";
        let expect = &[200, 503][..];
        let request = post("/v1/logs", PROTOBUF);
        let bad = ProbeRequest { kind, expect, is_query: false, request, body: body.into() };
        let shared = shared.clone();
        tokio::task::spawn_local(async move { one(&shared, bad).await })
    });
    for request in requests.collect::<Vec<_>>() {
        // A join error can only be a panic in the harness itself.
        let _ = request.await;
    }
}
