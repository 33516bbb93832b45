//! Tests that a token with a selector gets the answers of a node that has only the permitted rows, on every route.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use oteld::config::Config;
use oteld::server::Node;
use oteld_api::admin::access::TOKENS_PATH;
use oteld_env::Random;
use oteld_types::policy::Scope;
use prost::encoding;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::AsyncReadExt;

use crate::access::{ADMIN_TOKEN, paths, permitted, start_node};
use crate::mcp;
use crate::process::{PATIENCE, until};
use crate::remote_read::read_request;
use crate::secure::{create_token, responds};
use crate::send::{Front, now};
use crate::senders::{SECOND, attributes, record, send, span};
use crate::tail::upgrade;

const REQUESTS: &str = include_str!("selector_requests.txt");
/// The second one selects the resources without a namespace.
const SELECTORS: [&str; 2] = [r#"{k8s_namespace_name!="bank"}"#, r#"{k8s_namespace_name=""}"#];
/// Every name and text of the hidden rows has this word.
const HIDDEN: &str = "bank";
/// The namespace and the name of each service. Two have the same name.
pub(crate) const SERVICES: [(&str, &str); 5] =
    [("shop", "web"), (HIDDEN, "bank-ledger"), ("shop", "cart"), (HIDDEN, "cart"), ("", "legacy")];
const TRACES: u64 = 150;
/// The fields that depend on the work that a query took, or on the current time.
const VOLATILE_FIELDS: [&str; 7] =
    ["stats", "inspectedBytes", "inspectedTraces", "scanned_minutes", "minTime", "maxTime", "rate"];

/// The items of one signal and resource.
pub(crate) struct Batch {
    pub(crate) signal: &'static str,
    pub(crate) service: usize,
    pub(crate) items: Vec<Value>,
}

/// Returns traces that cross the namespaces in random order, with logs and metrics, for every other time of 75 minutes.
pub(crate) fn generate(end_unix_nano: u64, parity: u64) -> Vec<Batch> {
    let random = Random::from_seed(parity);
    let batch = |signal| (0..SERVICES.len()).map(move |service| Batch { signal, service, items: Vec::new() });
    let [mut traces, mut logs, mut metrics] =
        ["traces", "logs", "metrics"].map(|of| Vec::from_iter(batch(of)));
    for trace in (1..=TRACES).filter(|trace| trace % 2 == parity) {
        let time = end_unix_nano - 30 * trace * SECOND;
        for depth in 0..4 {
            // The first trace, which is read by its id, has both namespaces.
            let service = if trace == 1 { depth } else { random.in_range(0..SERVICES.len() as u64) } as usize;
            let owner = format!("{}-team", SERVICES[service].0);
            let has_failed = SERVICES[service].0 == HIDDEN && trace < 25 || random.in_range(0..8) == 0;
            let pairs = [("owner", &*owner), (&owner, "true")];
            let status =
                json!({ "code": if has_failed { 2 } else { 0 }, "message": format!("refused by {owner}") });
            let more = json!({ "kind": 2, "status": status, "attributes": attributes(&pairs) });
            let start = time + depth * 1_000_000;
            traces[service].items.push(span(
                (trace, depth + 1, depth),
                &format!("GET /{owner}"),
                start,
                more,
            ));

            let outcome = if has_failed { "declined" } else { "accepted" };
            let mut log =
                record(start, &format!("owner={owner} order={trace} outcome={outcome}"), &pairs[1..]);
            log["traceId"] = format!("{trace:032x}").into();
            log["severityNumber"] = if has_failed { 17 } else { 9 }.into();
            logs[service].items.push(log);
        }
        for (service, batch) in metrics.iter_mut().enumerate() {
            let owner = format!("{}-team", SERVICES[service].0);
            let value = (TRACES - trace) * (service as u64 + 1);
            let exemplar = json!({ "timeUnixNano": time, "asInt": 1, "traceId": format!("{trace:032x}") });
            // A sender cannot show its points to another namespace by naming it.
            let pairs = [("route", &*owner), (&owner, "true"), ("k8s_namespace_name", "shop")];
            let points = json!([{ "timeUnixNano": time, "asInt": value, "attributes": attributes(&pairs), "exemplars": [exemplar] }]);
            batch.items.extend([
                json!({ "name": "load", "gauge": { "dataPoints": points } }),
                json!({ "name": format!("{}_queue", SERVICES[service].0), "description": owner, "gauge": { "dataPoints": points } }),
                json!({ "name": "hits", "sum": { "aggregationTemporality": 2, "isMonotonic": true, "dataPoints": points } }),
            ]);
        }
    }
    [traces, logs, metrics].into_iter().flatten().collect()
}

struct Server {
    node: Node,
    front: Front,
    _dir: TempDir,
}

impl Server {
    /// Stores the generated rows, half of them in segments. Only a node with all rows stores service statistics.
    async fn start(end_unix_nano: u64, has_all_rows: bool) -> Self {
        let mut config = Config::default();
        config.auth.anonymous_scopes = vec![Scope::Write];
        config.statistics.interval = Duration::from_secs(has_all_rows.into());
        let dir = TempDir::new().unwrap();
        let node = start_node(&dir, config, false).await;
        let addresses = node.addresses();
        let [query, grpc, http] =
            [addresses.query, addresses.otlp_grpc, addresses.otlp_http].map(|of| of.unwrap().port());
        let front = Front::at(query, grpc, http);
        for parity in [0, 1] {
            node.store().unwrap().flush().await.unwrap();
            for Batch { signal, service, items } in generate(end_unix_nano, parity) {
                let (namespace, name) = SERVICES[service];
                let own_key = format!("{namespace}.zone");
                let label = if namespace == HIDDEN { "k8s.job.name" } else { "k8s.pod.name" };
                let instance = service.to_string();
                let resource = [
                    ("service.name", name),
                    ("service.instance.id", &instance),
                    ("k8s.namespace.name", namespace),
                    (&own_key, "a"),
                    (label, "a"),
                ];
                if has_all_rows || namespace != HIDDEN {
                    send(&front, signal, &resource, items.into()).await;
                }
            }
        }
        Server { node, front, _dir: dir }
    }

    fn request(&self, method: Method, path: &str, token: &str) -> RequestBuilder {
        let request = self.front.http.request(method, format!("{}{path}", self.front.query));
        request.bearer_auth(token)
    }

    async fn create_token(&self, selectors: &[&str]) -> String {
        let body = json!({ "scopes": ["read"], "tenant": "default", "selectors": selectors });
        create_token(self.request(Method::POST, TOKENS_PATH, ADMIN_TOKEN).json(&body)).await
    }

    async fn await_statistics(&self) {
        until("the statistics are stored", async || {
            let names = answer(self.request(Method::GET, "/api/v1/label/__name__/values", ADMIN_TOKEN)).await;
            if names.contains("traces_spanmetrics_calls_total") { Ok(()) } else { Err(names.into()) }
        })
        .await;
    }
}

/// Returns the status and the body, without the [`VOLATILE_FIELDS`].
pub(crate) async fn answer(request: RequestBuilder) -> String {
    fn remove_volatile_fields(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(remove_volatile_fields),
            Value::Object(fields) => {
                fields.retain(|name, _| !VOLATILE_FIELDS.contains(&name.as_str()));
                fields.values_mut().for_each(remove_volatile_fields);
            }
            _ => {}
        }
    }
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    let body = response.bytes().await.unwrap();
    let Ok(mut json) = serde_json::from_slice(&body) else {
        return format!("{status} {}", body.escape_ascii());
    };
    remove_volatile_fields(&mut json);
    format!("{status} {json}")
}

/// Replaces the placeholders of a request.
pub(crate) fn expand(path: &str, end_unix_nano: u64) -> String {
    let end = end_unix_nano / SECOND;
    let start = end - 2 * 3600;
    let [first, last] = [start, end]
        .map(|seconds| chrono::DateTime::from_timestamp(seconds as i64, 0).unwrap().format("%FT%TZ"));
    path.replace("TRACE", &format!("{:032x}", 1))
        .replace("RANGE", &format!("start={start}&end={end}"))
        .replace("NOW", &format!("time={end}"))
        .replace("END", &format!("end={end}"))
        .replace("NANOS", &format!("start={start}000000000&end={end}000000000"))
        .replace("MICROS", &format!("start={start}000000&end={end}000000"))
        .replace("V3", &format!("query.start_time_min={first}&query.start_time_max={last}"))
        .replace("TIMES", &format!("startTime={first}&endTime={last}"))
}

pub(crate) fn requests() -> impl Iterator<Item = (&'static str, &'static str)> {
    REQUESTS.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '))
}

/// Returns the routes for the scope `read` that have no request.
fn untested_routes(node: &Node) -> BTreeSet<String> {
    let is_instance = |route: &str, request: &str| {
        let parts = Vec::from_iter(request.split('?').next().unwrap().split('/'));
        let patterns = Vec::from_iter(route.strip_prefix("/prometheus").unwrap_or(route).split('/'));
        parts.len() == patterns.len()
            && patterns.iter().zip(parts).all(|(pattern, part)| *pattern == part || pattern.starts_with('{'))
    };
    let routes = node.client_routes().iter().flat_map(|(_, router)| paths(router));
    routes
        .filter(|route| permitted(&Method::GET, route) == Some("read edit admin"))
        .filter(|route| !requests().any(|(_, request)| is_instance(route, request)))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_answers_as_if_only_the_permitted_rows_existed() {
    let end = now() / SECOND * SECOND;
    let (full, reference) = tokio::join!(Server::start(end, true), Server::start(end, false));
    full.await_statistics().await;
    let token = full.create_token(&SELECTORS).await;
    let encoded = SELECTORS.map(|selector| format!("default:{}", selector.replace('"', "%22")));

    let mut faults = Vec::new();
    for (kind, path) in requests().filter(|(kind, _)| *kind != "apart") {
        let path = expand(path, end);
        // The unrestricted request comes first and last, so that a shared cache would show in either direction.
        let unrestricted = answer(full.request(Method::GET, &path, ADMIN_TOKEN)).await;
        let by_token = answer(full.request(Method::GET, &path, &token)).await;
        let with_policy =
            full.request(Method::GET, &path, ADMIN_TOKEN).header("x-prom-label-policy", encoded.join(","));
        let by_header = answer(with_policy).await;
        let again = answer(full.request(Method::GET, &path, ADMIN_TOKEN)).await;
        let expected = answer(reference.request(Method::GET, &path, ADMIN_TOKEN)).await;
        let is_right = |found: &String| match kind {
            "equal" => {
                *found == expected
                    && expected.starts_with("200")
                    && unrestricted != expected
                    && again != expected
            }
            "neutral" => found[..3] == expected[..3] && !unrestricted.contains(HIDDEN),
            "refused" => found.starts_with("400") && found.contains("describes the whole tenant"),
            _ => panic!("unknown kind {kind}"),
        };
        if let Some(found) = [by_token, by_header].into_iter().find(|found| !is_right(found)) {
            let common = found.bytes().zip(expected.bytes()).take_while(|(a, b)| a == b).count();
            let from = if found == expected { 0 } else { common.saturating_sub(100) };
            faults.push(format!(
                "{kind} {path}\n  found {:.300}\n  expected {:.300}",
                &found[from..],
                &expected[from..]
            ));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert_eq!(untested_routes(&full.node), BTreeSet::new());
    tokio::join!(full.node.stop(), reference.node.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_read_live_tail_and_mcp_obey_a_selector() {
    let end = now() / SECOND * SECOND;
    let (full, reference) = tokio::join!(Server::start(end, true), Server::start(end, false));
    let token = full.create_token(&SELECTORS).await;
    let callers = [(&full, &*token), (&reference, ADMIN_TOKEN), (&full, ADMIN_TOKEN)];
    let assert_restricted = |answers: Vec<String>| {
        let [restricted, expected, unrestricted] = answers.try_into().unwrap();
        assert_eq!(restricted, expected);
        assert!(expected != unrestricted, "{expected}");
    };

    let body = read_request("load", &[(0, (end / 1_000_000) as i64)]);
    let read = |(server, token): (&Server, &str)| {
        let request = server.request(Method::POST, "/api/v1/read", token);
        answer(request.header("content-encoding", "snappy").body(body.clone()))
    };
    assert_restricted(join_all(callers.map(read)).await);

    let [start, end] = [end - 900 * SECOND, end - 60 * SECOND].map(|time| (time / SECOND).to_string());
    for (tool, arguments) in [
        ("services", json!({ "start": start, "end": end })),
        ("errors", json!({ "start": start, "end": end })),
        ("diagnose", json!({ "start": start, "end": end })),
        ("search_logs", json!({ "start": start, "end": end })),
        ("search_traces", json!({ "start": start, "end": end })),
        ("fields", json!({ "start": start, "end": end, "signal": "traces" })),
        ("query_metrics", json!({ "start": start, "end": end, "query": "load" })),
        ("get_trace", json!({ "trace_id": format!("{:032x}", 1) })),
        ("similar_traces", json!({ "trace_id": format!("{:032x}", 1) })),
    ] {
        let call = async |(server, token): (&Server, &str)| {
            let text = mcp::text(mcp::call(&server.front, tool, &arguments).bearer_auth(token)).await;
            assert!(!text.starts_with("error"), "{text}");
            let is_stable = |line: &&str| !line.contains("now is") && !line.starts_with("alerts");
            Vec::from_iter(text.lines().filter(is_stable)).join("\n")
        };
        assert_restricted(join_all(callers.map(call)).await);
    }

    let tail = r#"/loki/api/v1/tail?query={service_name="cart"}"#;
    let mut socket = upgrade(full.request(Method::GET, tail, &token)).await;
    let mut received = Vec::new();
    for round in ["first", "second"] {
        for namespace in [HIDDEN, "shop"] {
            let line = record(now(), &format!("{round} line of {namespace}"), &[]);
            send(
                &full.front,
                "logs",
                &[("service.name", "cart"), ("k8s.namespace.name", namespace)],
                json!([line]),
            )
            .await;
        }
        while !String::from_utf8_lossy(&received).contains(&format!("{round} line of shop")) {
            let read = tokio::time::timeout(PATIENCE, socket.read_buf(&mut received)).await;
            assert_ne!(read.expect("the line comes").unwrap(), 0, "the tail ended");
        }
    }
    assert!(!String::from_utf8_lossy(&received).contains(HIDDEN));
    drop(socket);
    tokio::join!(full.node.stop(), reference.node.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selectors_and_label_policies_never_grant_more() {
    let server = Server::start(now(), true).await;
    let token = server.create_token(&SELECTORS[..1]).await;
    let services = |token: &str, policy: &str| {
        server.request(Method::GET, "/jaeger/api/services", token).header("x-prom-label-policy", policy)
    };
    responds(services(&token, "default:{}"), r#""data":["cart","web"]"#).await;
    responds(services(&token, "default:{service_name!='web'}"), r#""data":["cart"]"#).await;
    responds(services(ADMIN_TOKEN, "default:{},default:{a=}"), "invalid access selector").await;
    responds(services(ADMIN_TOKEN, "other:{}"), "has no selector for a tenant").await;

    let create = |body: Value| server.request(Method::POST, TOKENS_PATH, ADMIN_TOKEN).json(&body);
    responds(
        create(json!({ "tenant": "a", "scopes": ["read"], "selectors": ["{a=~'('}"] })),
        "invalid access selector",
    )
    .await;
    responds(
        create(json!({ "tenant": "a", "scopes": ["edit"], "selectors": ["{a='b'}"] })),
        "only the read scope",
    )
    .await;
    // The cost of a query shows whether hidden rows match it.
    let get = |path: &str| server.request(Method::GET, path, &token);
    let logs = r#"/loki/api/v1/query_range?query={service_name=~"bank.*"}"#;
    responds(get(logs).header("x-oteld-explain", "true"), "cannot explain").await;
    responds(get(logs), r#""totalLinesProcessed":0"#).await;
    let found: Value = get("/tempo/api/search?q={}").send().await.unwrap().json().await.unwrap();
    let inspected = ["inspectedTraces", "inspectedBytes"].map(|name| found["metrics"][name].to_string());
    assert!(
        found.to_string().contains("cart") && !inspected.concat().contains(|c| ('1'..='9').contains(&c)),
        "{inspected:?}"
    );

    // An alert would read all rows.
    let rule = json!({ "language": "promql", "expr": "load" });
    let save = server.request(Method::PUT, "/api/v1/alert-rules/a", ADMIN_TOKEN).json(&rule);
    responds(save.header("x-prom-label-policy", "default:{}"), "describes the whole tenant").await;

    server.await_statistics().await;
    let statistics =
        server.request(Method::GET, "/api/v1/query?query=traces_spanmetrics_calls_total", &token);
    responds(statistics, "a selector hides them").await;
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selector_hides_the_results_of_rules_unless_it_names_them() {
    let server = Server::start(now(), true).await;
    let expr = r#"sum by (owner) (count_over_time({k8s_namespace_name="bank"} | logfmt [2h]))"#;
    // The points of the bank name the namespace `shop`.
    let of_points = "max by (k8s_namespace_name, route) (last_over_time(load[2h]))";
    let rules = json!([
        { "alert": "Unlabeled", "expr": expr },
        { "alert": "Routed", "expr": expr, "labels": { "k8s_namespace_name": "monitoring" } },
        { "record": "lines", "expr": expr },
        { "record": "routed_lines", "expr": expr, "labels": { "k8s_namespace_name": "monitoring" } },
        { "record": "owner:lines:2h", "expr": expr, "labels": { "k8s_namespace_name": "monitoring" } },
        { "record": "loads", "expr": of_points, "language": "promql" },
    ]);
    let file = json!({ "groups": [{ "name": "all", "interval": "1s", "rules": rules }] }).to_string();
    let load = json!({ "tenant": "default", "load": { "rules.yaml": file } });
    responds(server.request(Method::POST, "/api/v1/admin/rules", ADMIN_TOKEN).json(&load), "200 OK").await;

    let token = server.create_token(&SELECTORS[..1]).await;
    let with_unlabeled = server.create_token(&SELECTORS).await;
    let positive = server.create_token(&[r#"{k8s_namespace_name=~"shop|monitoring"}"#]).await;
    let alerts = ["ALERTS{alertname='Unlabeled'}", "ALERTS{alertname='Routed'}"];
    for query in alerts.into_iter().chain(["lines", "routed_lines", "owner:lines:2h", "loads"]) {
        let path = format!("/api/v1/query?query={query}");
        responds(server.request(Method::GET, &path, ADMIN_TOKEN), "bank-team").await;
        for token in [&token, &with_unlabeled, &positive] {
            let restricted = answer(server.request(Method::GET, &path, token)).await;
            assert!(restricted.contains(r#""result":[]"#), "{query}: {restricted}");
        }
        server.node.store().unwrap().flush().await.unwrap();
    }
    let named = server.create_token(&[r#"{k8s_namespace_name="monitoring", __rule__="routed_lines"}"#]).await;
    responds(server.request(Method::GET, "/api/v1/query?query=routed_lines", &named), "bank-team").await;
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hidden_span_that_reuses_ids_replaces_no_permitted_one() {
    let server = Server::start(now(), false).await;
    let start = now() - 60 * SECOND;
    for (namespace, start) in [(HIDDEN, start - SECOND), ("shop", start), (HIDDEN, start + SECOND)] {
        let reused = span((0xabc, 1, 0), &format!("{namespace}-work"), start, json!({}));
        send(&server.front, "traces", &[("k8s.namespace.name", namespace)], json!([reused])).await;
    }
    let token = server.create_token(&SELECTORS).await;
    for _ in 0..2 {
        let path = format!("/jaeger/api/traces/{:032x}", 0xabc);
        let trace = answer(server.request(Method::GET, &path, &token)).await;
        assert!(trace.contains("shop-work") && !trace.contains(HIDDEN), "{trace}");
        server.node.store().unwrap().flush().await.unwrap();
    }
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restricted_view_has_no_saved_queries() {
    let server = Server::start(now(), false).await;
    let query = r#"load{route="bank-team"}"#;
    let panel = json!({ "title": "Load", "language": "promql", "query": query, "display": "lines" });
    let board = json!({ "document": { "kind": "board", "panels": [panel] } });
    responds(server.request(Method::PUT, "/api/v1/saved/Load", ADMIN_TOKEN).json(&board), "200 OK").await;
    responds(server.request(Method::GET, "/api/v1/saved", ADMIN_TOKEN), HIDDEN).await;

    let token = server.create_token(&SELECTORS).await;
    let restricted = answer(server.request(Method::GET, "/api/v1/saved", &token)).await;
    assert!(restricted.contains(r#""items":[]"#) && restricted.contains("selector"), "{restricted}");
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restricted_view_has_the_declared_metadata_of_its_metrics() {
    let server = Server::start(now(), false).await;
    let mut message = Vec::new();
    for namespace in ["shop", HIDDEN] {
        let family = format!("{namespace}_orders");
        let mut series = Vec::new();
        for (name, value) in [("__name__", &*format!("{family}_total")), ("k8s_namespace_name", namespace)] {
            series.extend(field(1, [field(1, name), field(2, value)].concat()));
        }
        let mut sample = Vec::new();
        encoding::int64::encode(2, &((now() / 1_000_000) as i64), &mut sample);
        series.extend(field(2, sample));
        let mut counter = [field(2, &family), field(4, format!("Orders of the {namespace}."))].concat();
        encoding::int32::encode(1, &1, &mut counter);
        message.extend([field(1, series), field(3, counter)].concat());
    }
    let write =
        server.request(Method::POST, "/api/v1/write", ADMIN_TOKEN).header("content-encoding", "snappy");
    let body = snap::raw::Encoder::new().compress_vec(&message).unwrap();
    responds(write.header("content-type", "application/x-protobuf").body(body), "204").await;

    let token = server.create_token(&SELECTORS).await;
    for path in ["/api/v1/metadata", "/api/v1/metrics"] {
        responds(server.request(Method::GET, path, ADMIN_TOKEN), "Orders of the bank.").await;
        let restricted = answer(server.request(Method::GET, path, &token)).await;
        assert!(restricted.contains("Orders of the shop.") && !restricted.contains(HIDDEN), "{restricted}");
    }
    server.node.stop().await;
}

/// Encodes a length-delimited protobuf field.
fn field(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    encoding::bytes::encode(number, &content.as_ref().to_vec(), &mut encoded);
    encoded
}
