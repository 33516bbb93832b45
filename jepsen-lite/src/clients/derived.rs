//! Workloads for derived data: rollups, service statistics, tail sampling and a recording rule.
//!
//! Each has its own tenant and one writer, which retries a write until it is acknowledged. The writer therefore knows the
//! value of every query, and any response without a warning must have it.

use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use oteld_api::admin::sampling::SAMPLING_PATH;
use oteld_api::admin::{COMPARE_PATH, RETENTION_PATH};
use oteld_api::rollups::ROLLUPS_PATH;
use oteld_env::clock::SIMULATION_EPOCH_NANOS;
use oteld_types::Window;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Phase, Shared};
use crate::history::event::{Breach, Event};
use crate::history::evidence;

/// The start of the simulation, which is midnight.
const TODAY: u64 = SIMULATION_EPOCH_NANOS;
const MINUTE: u64 = 60_000_000_000;
const DAY: u64 = 24 * 60 * MINUTE;

/// The number of services of a write of points, which spreads it over the shards.
const SERVICES: u64 = 16;
/// The number of windows to tail sample. Each has one failed trace and three others.
const SAMPLED_WINDOWS: u64 = 24;

const PAUSE: Duration = Duration::from_millis(300);
/// Bounds a write or a wait. It is longer than the faults and the recovery together.
const PATIENCE: Duration = Duration::from_secs(100);

/// A query whose response is reduced to a number.
struct Count {
    what: &'static str,
    path: String,
    of: fn(&Value) -> Option<u64>,
}

impl Count {
    /// Evaluates PromQL, given in URL encoding, at a time in Unix nanoseconds.
    fn promql(what: &'static str, query: &str, time_unix_nano: u64) -> Self {
        let path = format!("/prometheus/api/v1/query?query={query}&time={}", time_unix_nano / 1_000_000_000);
        Count { what, path, of: |body| body["data"]["result"][0]["value"][1].as_str()?.parse().ok() }
    }

    fn of_statistics() -> Self {
        let path = "/api/v1/services/stats?start=5d".to_owned();
        Count {
            what: "spans in the service statistics",
            path,
            of: |body| body["services"][0]["spans"]["count"].as_u64(),
        }
    }

    fn of_stored_statistics() -> Self {
        let query = "round(sum(increase(traces_spanmetrics_calls_total%5B5d%5D)))";
        Count::promql("spans in the stored service statistics", query, TODAY)
    }
}

/// Runs the workloads until the faults have ended and all jobs have caught up. Returns the liveness failures.
pub(super) async fn run(shared: &Shared) -> Vec<String> {
    let client = |tenant| Client { shared, tenant };
    let outcomes = tokio::join!(
        rollups(client("rollups")),
        statistics(client("statistics")),
        tail_sampling(client("sampling")),
        recording_rule(client("rules"))
    );
    <[Result<(), String>; 4]>::from(outcomes).into_iter().filter_map(Result::err).collect()
}

/// Counts the points of two days, of which the second keeps receiving late ones.
async fn rollups(client: Client<'_>) -> Result<(), String> {
    let count = Count::promql("points according to the rollups", "sum(count_over_time(load%5B5d%5D))", TODAY);
    client.write_points(TODAY - 3 * DAY).await?;
    client.write_points(TODAY - 2 * DAY).await?;
    client
        .change(RETENTION_PATH, json!({ "signal": "rollups-1h", "keep": "1y", "tenant": client.tenant }))
        .await?;
    let mut writes = 2;
    while client.pause().await {
        if client.shared.one_in(15) {
            client.write_points(TODAY - 2 * DAY + writes * 17 * MINUTE).await?;
            writes += 1;
        }
        client.check(&count, writes * SERVICES).await;
    }

    // A comparison of the replicas flushes them, after which the days are built.
    client.read(COMPARE_PATH).await;
    let path = ROLLUPS_PATH.to_owned();
    let days = Count { what: "days with rollups", path, of: |body| body["resolutions"][0]["days"].as_u64() };
    client.until(&days, 2).await?;
    client.until(&count, writes * SERVICES).await
}

/// Keeps adding late spans to a few minutes.
async fn statistics(client: Client<'_>) -> Result<(), String> {
    let mut spans = 0;
    while client.pause().await {
        spans += 1;
        let start = TODAY - 2 * Window::NANOS + client.shared.env.random.in_range(0..4) * MINUTE - 2 * MINUTE;
        client.write_spans(vec![span(spans, start, false)]).await?;
        client.check(&Count::of_statistics(), spans).await;
    }
    client.until(&Count::of_stored_statistics(), spans).await
}

/// Has old windows sampled, which must keep the failed traces and the statistics of all.
async fn tail_sampling(client: Client<'_>) -> Result<(), String> {
    let all = 4 * SAMPLED_WINDOWS;
    let start = |id: u64| TODAY - (2 + id / 4) * Window::NANOS + (30 + id % 4) * MINUTE;
    client.write_spans((0..all).map(|id| span(id + 1, start(id), id % 4 == 0)).collect()).await?;
    let policy = json!({ "tail": { "after_seconds": 3600, "others": { "probability": 0 } } });
    client
        .change(SAMPLING_PATH, json!({ "tenant": client.tenant, "policy": policy, "may_delete": true }))
        .await?;

    let spans = |what, of| Count { what, path: "/spans?start=5d&limit=1000".to_owned(), of };
    let failed = spans("failed spans", |body| {
        Some(body["spans"].as_array()?.iter().filter(|span| span["name"] == "failed").count() as u64)
    });
    while client.pause().await {
        client.check(&failed, SAMPLED_WINDOWS).await;
        client.check(&Count::of_statistics(), all).await;
    }
    let remaining = spans("spans after tail sampling", |body| Some(body["spans"].as_array()?.len() as u64));
    client.until(&remaining, SAMPLED_WINDOWS).await?;
    client.until(&Count::of_statistics(), all).await?;
    client.until(&Count::of_stored_statistics(), all).await
}

/// Records the number of points of all shards every second. Each recorded sample must have all of them.
async fn recording_rule(client: Client<'_>) -> Result<(), String> {
    client.write_points(TODAY - Window::NANOS).await?;
    let rule = json!({ "record": "points", "expr": "sum(count_over_time(load[1d]))" });
    let file = json!({ "groups": [{ "name": "load", "interval": "1s", "rules": [rule] }] }).to_string();
    client
        .change("/api/v1/admin/rules", json!({ "tenant": client.tenant, "load": { "load.yaml": file } }))
        .await?;
    while client.pause().await {}
    let least = Count::promql(
        "points in the least sample of a rule",
        "min_over_time(points%5B2h%5D)",
        TODAY + 60 * MINUTE,
    );
    client.until(&least, SERVICES).await
}

fn span(id: u64, start_unix_nano: u64, has_failed: bool) -> Value {
    json!({
        "traceId": format!("{id:032x}"),
        "spanId": format!("{id:016x}"),
        "name": if has_failed { "failed" } else { "fine" },
        "kind": 2,
        "startTimeUnixNano": start_unix_nano.to_string(),
        "endTimeUnixNano": (start_unix_nano + 1_000_000).to_string(),
        "status": { "code": if has_failed { 2 } else { 0 } },
    })
}

fn resource(service: &str) -> Value {
    json!({ "attributes": [{ "key": "service.name", "value": { "stringValue": service } }] })
}

/// The client of one tenant.
struct Client<'a> {
    shared: &'a Shared,
    tenant: &'static str,
}

impl Client<'_> {
    /// Waits a moment. Returns whether faults are still being injected.
    async fn pause(&self) -> bool {
        self.shared.sleep_in_work(PAUSE).await;
        self.shared.phase() == Phase::Work
    }

    /// Writes one point for each of the [`SERVICES`].
    async fn write_points(&self, time_unix_nano: u64) -> Result<(), String> {
        let point = json!({ "timeUnixNano": time_unix_nano.to_string(), "asInt": "1" });
        let scopes = json!([{ "metrics": [{ "name": "load", "gauge": { "dataPoints": [point] } }] }]);
        let of_service =
            |service: u64| json!({ "resource": resource(&service.to_string()), "scopeMetrics": scopes });
        self.post(
            "/v1/metrics",
            json!({ "resourceMetrics": Vec::from_iter((0..SERVICES).map(of_service)) }),
            false,
        )
        .await
    }

    async fn write_spans(&self, spans: Vec<Value>) -> Result<(), String> {
        let body = json!({ "resourceSpans": [{ "resource": resource("shop"), "scopeSpans": [{ "spans": spans }] }] });
        self.post("/v1/traces", body, false).await
    }

    async fn change(&self, path: &str, body: Value) -> Result<(), String> {
        self.post(path, body, true).await
    }

    /// Repeats a request until a front acknowledges it.
    async fn post(&self, path: &str, body: Value, is_admin: bool) -> Result<(), String> {
        let Shared { pool, plan, targets, .. } = self.shared;
        let deadline = Instant::now() + PATIENCE;
        loop {
            let front = &targets.fronts[self.shared.some_front()];
            let address = if is_admin { &front.query } else { &front.otlp_http };
            let request = Request::post(path)
                .header("content-type", "application/json")
                .header("x-scope-orgid", self.tenant);
            match pool.exchange(address, request, body.to_string().into(), plan.write_timeout).await {
                Ok(response) if response.status == 200 => return Ok(()),
                failure if Instant::now() >= deadline => {
                    return Err(format!("cannot post to {path}: {failure:?}"));
                }
                _ => sleep(PAUSE).await,
            }
        }
    }

    /// Returns `None` if the request fails or the response has a warning.
    async fn read(&self, path: &str) -> Option<Value> {
        let Shared { pool, plan, targets, .. } = self.shared;
        let address = &targets.fronts[self.shared.some_front()].query;
        let request = Request::get(path).header("x-scope-orgid", self.tenant);
        let response = pool.exchange(address, request, Bytes::new(), plan.read_timeout).await.ok()?;
        let body: Value = serde_json::from_slice(&response.body).ok().filter(|_| response.status == 200)?;
        body["warnings"].as_array().is_none_or(Vec::is_empty).then_some(body)
    }

    async fn count(&self, count: &Count) -> Option<u64> {
        let body = self.read(&count.path).await?;
        self.shared.count(evidence::DERIVED_READS);
        Some((count.of)(&body).unwrap_or(0))
    }

    /// Records a violation if a complete response has another value than `expected`.
    async fn check(&self, count: &Count, expected: u64) {
        if let Some(found) = self.count(count).await.filter(|found| *found != expected) {
            self.record_violation(count, found, expected);
        }
    }

    /// Waits for a value that a job must reach. Fails if no response is complete, and records a violation if the value stays
    /// wrong.
    async fn until(&self, count: &Count, expected: u64) -> Result<(), String> {
        let deadline = Instant::now() + self.shared.plan.recover_max;
        let mut last = None;
        while Instant::now() < deadline {
            last = self.count(count).await.or(last);
            if last == Some(expected) {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
        let found = last.ok_or_else(|| format!("cannot read the number of {}", count.what))?;
        self.record_violation(count, found, expected);
        Ok(())
    }

    fn record_violation(&self, count: &Count, found: u64, expected: u64) {
        let what = format!("tenant {} has {found} {} instead of {expected}", self.tenant, count.what);
        let at_us = self.shared.timeline.now_us();
        self.shared.recorder.record(Event::Breach(Breach { at_us, rule: "P3".to_owned(), what }));
    }
}
