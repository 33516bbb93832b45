//! The requests of the workloads for derived data, and the comparison of their responses with the expected values.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use oteld_api::admin::RETENTION_PATH;
use oteld_api::notifications::ADMIN_DESTINATIONS_PREFIX;
use oteld_api::rollups::ROLLUPS_PATH;
use oteld_types::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{HOUR, LivenessFailure, SERVICES, TODAY};
use crate::clients::exchange::{HttpResponse, RequestError};
use crate::clients::{Front, Phase, Shared};
use crate::history::event::{Breach, Event};
use crate::history::evidence;

/// The query parameters that select all event times of a workload.
pub(super) const ALL_TIMES: &str = "start=5d";

/// The number of series of one pod.
pub(super) const POD_SERIES: u64 = 20;

pub(super) const PAUSE: Duration = Duration::from_millis(300);
/// Bounds a write or a wait. It is longer than the faults and the recovery together.
pub(super) const PATIENCE: Duration = Duration::from_secs(100);

/// The writes of all tenants so far. A row is its tenant and a number: the id of a span, or the time of a point in Unix
/// nanoseconds plus the number of its service.
#[derive(Clone, Default)]
pub(super) struct Writes {
    pub(super) sent: BTreeSet<(&'static str, u64)>,
    pub(super) acknowledged: BTreeSet<(&'static str, u64)>,
    /// The tenants whose change of settings was acknowledged.
    pub(super) configured: BTreeSet<&'static str>,
}

/// A query whose response is reduced to a number.
pub(super) struct Count {
    pub(super) what: &'static str,
    pub(super) path: String,
    pub(super) of: fn(&Value) -> Option<u64>,
}

impl Count {
    /// Evaluates PromQL, given in URL encoding, at a time in Unix nanoseconds.
    pub(super) fn promql(what: &'static str, query: &str, time_unix_nano: u64) -> Self {
        let path = format!("/prometheus/api/v1/query?query={query}&time={}", time_unix_nano / 1_000_000_000);
        Count { what, path, of: first_sample }
    }

    pub(super) fn of_statistics(times: &str) -> Self {
        let path = format!("/api/v1/services/stats?{times}");
        Count {
            what: "spans in the service statistics",
            path,
            of: |body| body["services"][0]["spans"]["count"].as_u64(),
        }
    }

    pub(super) fn of_stored_statistics() -> Self {
        Count::of_stored_statistics_at(TODAY)
    }

    /// Counts the spans up to a time in Unix nanoseconds.
    pub(super) fn of_stored_statistics_at(time_unix_nano: u64) -> Self {
        let query = "round(sum(increase(traces_spanmetrics_calls_total%5B5d%5D)))";
        Count::promql("spans in the stored service statistics", query, time_unix_nano)
    }

    pub(super) fn of_rollups() -> Self {
        Count::promql("points according to the rollups", "sum(count_over_time(load%5B5d%5D))", TODAY)
    }

    pub(super) fn of_rollup_days() -> Self {
        let path = ROLLUPS_PATH.to_owned();
        Count { what: "days with rollups", path, of: |body| body["resolutions"][0]["days"].as_u64() }
    }

    pub(super) fn of_spans(times: &str) -> Self {
        let path = spans_path(times);
        Count { what: "spans", path, of: |body| Some(body["spans"].as_array()?.len() as u64) }
    }

    pub(super) fn of_failed_spans(times: &str) -> Self {
        let of = |body: &Value| {
            Some(body["spans"].as_array()?.iter().filter(|span| span["name"] == "failed").count() as u64)
        };
        Count { what: "failed spans", path: spans_path(times), of }
    }
}

/// Returns the path that lists the spans of a tenant. `times` has query parameters, like [`ALL_TIMES`].
pub(super) fn spans_path(times: &str) -> String {
    format!("/spans?{times}&limit=10000")
}

/// Returns the first value of an instant vector.
pub(super) fn first_sample(body: &Value) -> Option<u64> {
    body["data"]["result"][0]["value"][1].as_str()?.parse().ok()
}

/// The only span of a trace.
pub(super) struct Span {
    pub(super) id: u64,
    pub(super) start_unix_nano: u64,
    pub(super) has_failed: bool,
}

fn span(&Span { id, start_unix_nano, has_failed }: &Span) -> Value {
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

pub(super) fn attribute(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

pub(super) fn resource(service: &str) -> Value {
    json!({ "attributes": [attribute("service.name", service)] })
}

/// A successful response to a request that may have been repeated.
pub(super) struct Acknowledgement {
    pub(super) front: Front,
    pub(super) body: Value,
    /// If so, an earlier attempt may still take effect.
    pub(super) was_repeated: bool,
}

/// The client of one tenant in one cluster.
#[derive(Clone, Copy)]
pub(super) struct Client<'a> {
    pub(super) shared: &'a Shared,
    pub(super) fronts: &'a [Front],
    pub(super) writes: &'a RefCell<Writes>,
    pub(super) tenant: &'static str,
    /// Another tenant that its queries also read.
    pub(super) second_tenant: Option<&'static str>,
    /// Restricts its queries.
    pub(super) selector: Option<&'static str>,
    /// The time that a job has to reach a value.
    pub(super) catch_up_max: Duration,
    /// The start of a warning that is known to be true. A response that has it is checked like a complete one.
    pub(super) expected_warning: Option<&'static str>,
}

impl<'a> Client<'a> {
    /// Creates a client of the cluster under test.
    pub(super) fn new(
        shared: &'a Shared,
        writes: &'a RefCell<Writes>,
        tenant: &'static str,
        catch_up_max: Duration,
    ) -> Self {
        Client {
            shared,
            fronts: &shared.targets.fronts,
            writes,
            tenant,
            second_tenant: None,
            selector: None,
            catch_up_max,
            expected_warning: None,
        }
    }

    /// Waits a moment. Returns whether faults are still being injected.
    pub(super) async fn pause(&self) -> bool {
        self.shared.sleep_in_work(PAUSE).await;
        self.shared.phase() == Phase::Work
    }

    /// Returns the age of the start of a window, rounded down. A policy with that age ends there for the next hour.
    pub(super) fn hours_since(&self, time_unix_nano: u64) -> u64 {
        (self.shared.env.clock.now_unix_nanos() - time_unix_nano) / HOUR
    }

    /// Writes one point for each of the [`SERVICES`].
    pub(super) async fn write_points(&self, time_unix_nano: u64) -> Result<(), LivenessFailure> {
        let point = json!({ "timeUnixNano": time_unix_nano.to_string(), "asInt": "1" });
        let scopes = json!([{ "metrics": [{ "name": "load", "gauge": { "dataPoints": [point] } }] }]);
        let of_service =
            |service: u64| json!({ "resource": resource(&service.to_string()), "scopeMetrics": scopes });
        let body = json!({ "resourceMetrics": Vec::from_iter((0..SERVICES).map(of_service)) });
        self.write("/v1/metrics", body, (0..SERVICES).map(|service| time_unix_nano + service)).await
    }

    /// Writes one point for each of the [`POD_SERIES`] of `pods`. They are not recorded in [`Writes`].
    pub(super) async fn write_pods(
        &self,
        pods: Range<u64>,
        time_unix_nano: u64,
    ) -> Result<(), LivenessFailure> {
        let point = |route: u64| {
            let attributes = [attribute("route", &format!("/{route}"))];
            json!({ "timeUnixNano": time_unix_nano.to_string(), "asInt": "1", "attributes": attributes })
        };
        let points = Vec::from_iter((0..POD_SERIES).map(point));
        let scopes = json!([{ "metrics": [{ "name": "requests", "gauge": { "dataPoints": points } }] }]);
        let of_pod = |pod: u64| {
            let attributes =
                [attribute("service.name", "shop"), attribute("k8s.pod.name", &format!("shop-{pod}"))];
            json!({ "resource": { "attributes": attributes }, "scopeMetrics": scopes })
        };
        self.post("/v1/metrics", json!({ "resourceMetrics": Vec::from_iter(pods.map(of_pod)) }), false).await
    }

    pub(super) async fn write_spans(&self, spans: &[Span]) -> Result<(), LivenessFailure> {
        let scopes = json!([{ "spans": Vec::from_iter(spans.iter().map(span)) }]);
        let body = json!({ "resourceSpans": [{ "resource": resource("shop"), "scopeSpans": scopes }] });
        self.write("/v1/traces", body, spans.iter().map(|span| span.id)).await
    }

    async fn write(
        &self,
        path: &str,
        body: Value,
        rows: impl Iterator<Item = u64>,
    ) -> Result<(), LivenessFailure> {
        let rows = Vec::from_iter(rows.map(|row| (self.tenant, row)));
        self.writes.borrow_mut().sent.extend(&rows);
        self.post(path, body, false).await?;
        self.writes.borrow_mut().acknowledged.extend(rows);
        Ok(())
    }

    pub(super) async fn change(&self, path: &str, body: Value) -> Result<(), LivenessFailure> {
        self.post(path, body, true).await?;
        self.writes.borrow_mut().configured.insert(self.tenant);
        Ok(())
    }

    /// Lets the rows of `tenant` expire once they are `hours` old.
    pub(super) async fn set_retention(
        &self,
        tenant: &str,
        signal: Signal,
        hours: u64,
    ) -> Result<(), LivenessFailure> {
        let keep = format!("{hours}h");
        let change = json!({ "signal": signal.name(), "keep": keep, "tenant": tenant, "may_delete": true, "is_immediate": true });
        self.change(RETENTION_PATH, change).await
    }

    pub(super) fn some_front(&self) -> &Front {
        &self.fronts[self.shared.env.random.in_range(0..self.fronts.len() as u64) as usize]
    }

    /// Repeats a request until a front acknowledges it.
    async fn post(&self, path: &str, body: Value, is_admin: bool) -> Result<(), LivenessFailure> {
        self.acknowledgement(path, &body, is_admin).await.map(drop)
    }

    /// Same as [`Self::post`], and returns the response.
    pub(super) async fn acknowledgement(
        &self,
        path: &str,
        body: &Value,
        is_admin: bool,
    ) -> Result<Acknowledgement, LivenessFailure> {
        let deadline = Instant::now() + PATIENCE;
        let mut was_repeated = false;
        loop {
            let front = self.some_front();
            match self.post_once(front, path, body, is_admin).await {
                Ok(response) if matches!(response.status, 200 | 204) => {
                    let body = serde_json::from_slice(&response.body).unwrap_or_default();
                    return Ok(Acknowledgement { front: front.clone(), body, was_repeated });
                }
                last if Instant::now() >= deadline => {
                    return Err(LivenessFailure::NotAcknowledged { path: path.to_owned(), last });
                }
                _ => sleep(PAUSE).await,
            }
            was_repeated = true;
        }
    }

    pub(super) async fn post_once(
        &self,
        front: &Front,
        path: &str,
        body: &Value,
        is_admin: bool,
    ) -> Result<HttpResponse, RequestError> {
        let Shared { pool, plan, .. } = self.shared;
        let address = if is_admin { &front.query } else { &front.otlp_http };
        let request = if path.starts_with(ADMIN_DESTINATIONS_PREFIX) {
            Request::put(path)
        } else {
            Request::post(path)
        };
        let request = request.header("content-type", "application/json").header("x-scope-orgid", self.tenant);
        pool.exchange(address, request, body.to_string().into(), plan.write_timeout).await
    }

    /// Returns `None` if the request fails or the response has an unexpected warning.
    pub(super) async fn read(&self, path: &str) -> Option<Value> {
        let Shared { pool, plan, .. } = self.shared;
        let address = &self.some_front().query;
        let tenants = Vec::from_iter([self.tenant].into_iter().chain(self.second_tenant));
        let mut request = Request::get(path).header("x-scope-orgid", tenants.join("|"));
        if let Some(selector) = self.selector {
            request = request.header("x-prom-label-policy", format!("{}:{selector}", self.tenant));
        }
        let response = pool.exchange(address, request, Bytes::new(), plan.read_timeout).await.ok()?;
        let body: Value = serde_json::from_slice(&response.body).ok().filter(|_| response.status == 200)?;
        let warnings = body["warnings"].as_array().filter(|all| !all.iter().all(|one| self.expects(one)));
        if let Some(warnings) = warnings {
            tracing::info!(target: "jepsen", address, tenant = self.tenant, path, ?warnings, "ignoring a response");
        }
        warnings.is_none().then_some(body)
    }

    fn expects(&self, warning: &Value) -> bool {
        warning.as_str().zip(self.expected_warning).is_some_and(|(text, start)| text.starts_with(start))
    }

    async fn count(&self, count: &Count) -> Option<u64> {
        let body = self.read(&count.path).await?;
        self.shared.count(evidence::DERIVED_READS);
        Some((count.of)(&body).unwrap_or(0))
    }

    /// Records a violation if a complete response has another value than `expected`.
    pub(super) async fn check(&self, count: &Count, expected: u64) {
        self.check_within(count, &(expected..=expected)).await;
    }

    /// Same as [`Self::check`], for a value that is known only within bounds.
    pub(super) async fn check_within(&self, count: &Count, expected: &RangeInclusive<u64>) {
        if let Some(found) = self.count(count).await.filter(|found| !expected.contains(found)) {
            self.record_difference(count, found, expected);
        }
    }

    /// Waits for a value that a job must reach. Fails if no response is complete, and records a violation if the value stays
    /// wrong.
    pub(super) async fn until(&self, count: &Count, expected: u64) -> Result<(), LivenessFailure> {
        self.until_within(count, &(expected..=expected)).await
    }

    /// Same as [`Self::until`], for a value that is known only within bounds.
    pub(super) async fn until_within(
        &self,
        count: &Count,
        expected: &RangeInclusive<u64>,
    ) -> Result<(), LivenessFailure> {
        let deadline = Instant::now() + self.catch_up_max;
        let mut last = None;
        while Instant::now() < deadline {
            last = self.count(count).await.or(last);
            if last.is_some_and(|last| expected.contains(&last)) {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
        let found = last.ok_or(LivenessFailure::CountUnreadable { what: count.what })?;
        self.record_difference(count, found, expected);
        Ok(())
    }

    fn record_difference(&self, count: &Count, found: u64, expected: &RangeInclusive<u64>) {
        let expected = found.clamp(*expected.start(), *expected.end());
        self.record_violation("P3", &format!("has {found} {} instead of {expected}", count.what));
    }

    /// Records that the tenant violates a guarantee or a protocol rule. `what` continues a sentence about the tenant.
    pub(super) fn record_violation(&self, rule: &str, what: &str) {
        let fronts = Vec::from_iter(self.fronts.iter().map(|front| front.name.as_str())).join(" or ");
        let what = format!("at {fronts}, tenant {} {what}", self.tenant);
        let at_us = self.shared.timeline.now_us();
        self.shared.recorder.record(Event::Breach(Breach { at_us, rule: rule.to_owned(), what }));
    }
}
