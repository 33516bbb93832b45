//! Tests that a query over several tenants gets the answers of one tenant that has all rows, each with the tenant label.

use std::time::Duration;

use oteld::config::Config;
use oteld::server::Node;
use oteld_api::admin::access::TOKENS_PATH;
use oteld_api::rules::CHANGE_RULES_PATH;
use oteld_columnar::model::TENANT_LABEL;
use oteld_types::policy::Scope;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::access::{ADMIN_TOKEN, start_node};
use crate::harness::Cluster;
use crate::mcp;
use crate::process::until;
use crate::secure::{create_token, responds};
use crate::selectors::{Batch, SERVICES, answer, expand, generate, requests};
use crate::send::{Front, Way, metrics, now};
use crate::senders::{SECOND, attributes, send, span};

const BOTH: &str = "bank|shop";

/// Requests that match the tenant label, or whose conditions on a trace hold only across tenants.
const LABEL_REQUESTS: &str = r#"/api/v1/query?query=load{__tenant_id__="bank"}&NOW
/api/v1/query?query=sum by (__tenant_id__) (rate(hits_total{__tenant_id__=~"s.*|b.*"}[10m]))&NOW
/api/v1/query?query=target_info{__tenant_id__="shop"}&NOW
/api/v1/label/__tenant_id__/values?RANGE
/api/v1/series?match[]={__tenant_id__="bank"}&RANGE
/loki/api/v1/query_range?query={__tenant_id__="bank"} |= "declined"&limit=20&NANOS
/loki/api/v1/query?query=sum by (__tenant_id__) (count_over_time({service_name="cart"}[2h]))&NOW
/loki/api/v1/label/__tenant_id__/values?NANOS
/tempo/api/search?q={ resource.__tenant_id__ = "bank" %26%26 status = error }&limit=7&RANGE
/tempo/api/search?q={ resource.service.name = "web" } >> { resource.service.name = "bank-ledger" }&limit=3&RANGE
/tempo/api/search?q={ .__tenant_id__ = "shop" } > { .__tenant_id__ = "bank" } > { status = error }&limit=2&RANGE
/tempo/api/search?q={ resource.service.name = "legacy" } !>> { status = error }&limit=4&RANGE
/tempo/api/search?q={ trace:rootService = "bank-ledger" %26%26 resource.service.name = "web" }&limit=5&RANGE
/tempo/api/search?q={} | by(resource.service.name) | count() > 2&limit=5&RANGE
/tempo/api/search?q={ resource.service.name = "web" }&minDuration=103ms&limit=5&RANGE
/tempo/api/v2/search/tag/resource.__tenant_id__/values?RANGE
/tempo/api/metrics/query?q={} | count_over_time() by (resource.__tenant_id__)&RANGE
/loki/api/v1/query_range?query={service_name="cart"} | __tenant_id__="bank"&limit=10&NANOS"#;

/// The routes that count calls between services, which each tenant does for its own spans.
const SERVICE_GRAPH_ROUTES: [&str; 4] = ["/dependencies", "/services/stats", "/anomalies", "/clues"];

struct Server {
    node: Node,
    front: Front,
    _dir: TempDir,
}

impl Server {
    /// Stores the generated rows, half of them in segments. They go to two tenants, or else to one with explicit labels.
    async fn start(end_unix_nano: u64, has_two_tenants: bool, mut config: Config) -> Self {
        config.auth.anonymous_scopes = vec![Scope::Write];
        config.statistics.interval = Duration::ZERO;
        let dir = TempDir::new().unwrap();
        let node = start_node(&dir, config, false).await;
        let addresses = node.addresses();
        let [query, grpc, http] =
            [addresses.query, addresses.otlp_grpc, addresses.otlp_http].map(|of| of.unwrap().port());
        let front = Front::at(query, grpc, http);
        for parity in [0, 1] {
            node.store().unwrap().flush().await.unwrap();
            for Batch { signal, service, mut items } in generate(end_unix_nano, parity) {
                let (namespace, name) = SERVICES[service];
                let tenant = if namespace == "bank" { "bank" } else { "shop" };
                let instance = service.to_string();
                let mut resource = vec![
                    ("service.name", name),
                    ("service.instance.id", &instance),
                    ("host.name", namespace),
                ];
                if has_two_tenants {
                    send(&front.of_tenant(tenant), signal, &resource, items.into()).await;
                    continue;
                }
                resource.push((TENANT_LABEL, tenant));
                for item in &mut items {
                    for kind in ["gauge", "sum"] {
                        if let Some(Value::Array(pairs)) =
                            item.pointer_mut(&format!("/{kind}/dataPoints/0/attributes"))
                        {
                            pairs.push(attributes(&[(TENANT_LABEL, tenant)])[0].clone());
                        }
                    }
                }
                send(&front, signal, &resource, items.into()).await;
            }
        }
        Server { node, front, _dir: dir }
    }

    fn request(&self, method: Method, path: &str, token: &str) -> RequestBuilder {
        self.front.http.request(method, format!("{}{path}", self.front.query)).bearer_auth(token)
    }

    fn get(&self, path: &str, tenants: &str) -> RequestBuilder {
        self.request(Method::GET, path, ADMIN_TOKEN).header("x-scope-orgid", tenants)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_answers_as_if_one_tenant_had_all_rows() {
    let end = now() / SECOND * SECOND;
    let (split, reference) = tokio::join!(
        Server::start(end, true, Config::default()),
        Server::start(end, false, Config::default())
    );
    let mut faults = Vec::new();
    for (kind, path) in requests().chain(LABEL_REQUESTS.lines().map(|path| ("equal", path))) {
        let path = expand(path, end);
        // A cache that the first request fills must not serve the second.
        let alone = answer(split.get(&path, "shop")).await;
        let found = answer(split.get(&path, BOTH)).await;
        let expected = answer(reference.get(&path, "default")).await;
        let is_right = match kind {
            "apart" => true,
            _ if path.starts_with("/jaeger/api/metrics/") => found.starts_with("200"),
            _ if kind == "refused" || path.contains("/export/") => found.contains("one tenant at a time"),
            _ if path.contains("/similar") => found.contains("within each tenant"),
            _ if SERVICE_GRAPH_ROUTES.iter().any(|route| path.contains(route)) => found.starts_with("20"),
            _ if kind == "neutral" => found[..3] == expected[..3],
            _ => found == expected && expected.starts_with("200") && alone != expected,
        };
        if !is_right {
            let common = found.bytes().zip(expected.bytes()).take_while(|(a, b)| a == b).count();
            let from = if found == expected { 0 } else { common.saturating_sub(100) };
            faults.push(format!(
                "{path}\n  found {:.300}\n  expected {:.300}",
                &found[from..],
                &expected[from..]
            ));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));

    // A window without error logs takes another request.
    let quiet = answer(split.get(&expand("/api/v1/anomalies?END", end - 86_400 * SECOND), BOTH)).await;
    assert!(quiet.starts_with("200"), "{quiet}");
    let statistics = expand("/api/v1/services/stats?RANGE", end);
    let [found, expected] =
        [answer(split.get(&statistics, BOTH)).await, answer(reference.get(&statistics, "")).await]
            .map(|text| serde_json::from_str::<Value>(&text[4..]).unwrap()["services"].take());
    assert_eq!(found, expected);
    let arguments = json!({ "trace_id": format!("{:032x}", 1) });
    let trace = mcp::call(&split.front, "get_trace", &arguments)
        .bearer_auth(ADMIN_TOKEN)
        .header("x-scope-orgid", BOTH);
    let text = mcp::text(trace).await;
    assert!(text.contains("web") && text.contains("bank-ledger"), "{text}");
    tokio::join!(split.node.stop(), reference.node.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_with_the_same_names_and_ids_stay_apart() {
    let end = now() / SECOND * SECOND;
    let server = Server::start(end, true, Config::default()).await;
    let point = |seconds_ago: u64| json!({ "timeUnixNano": end - seconds_ago * SECOND, "asInt": 1 });
    // In one tenant, the second instance would replace the first.
    for (tenant, instance, seconds_ago) in
        [("a", "1", 200..400), ("b", "2", 0..200), ("b", "3", 0..400), ("a", "3", 0..400)]
    {
        let resource = [("service.name", "api"), ("service.instance.id", instance), ("owner", tenant)];
        let points = Vec::from_iter(seconds_ago.step_by(10).map(point));
        let front = server.front.of_tenant(tenant);
        send(&front, "metrics", &resource, json!([{ "name": "queue", "gauge": { "dataPoints": points } }]))
            .await;
        let status = json!({ "status": { "code": if tenant == "a" { 2 } else { 0 } } });
        send(&front, "traces", &resource[..1], json!([span((7, 1, 0), "GET", end - SECOND, status)])).await;
    }

    let series = async |query: &str, tenants: &str| {
        let path = expand(&format!("/api/v1/query?query={query}&NOW"), end);
        let body: Value = server.get(&path, tenants).send().await.unwrap().json().await.unwrap();
        let mut series = body["data"]["result"].as_array().unwrap().clone();
        for one in series.iter_mut().filter(|_| !tenants.contains('|')) {
            one["metric"][TENANT_LABEL] = tenants.into();
        }
        series
    };
    for query in ["queue", "target_info", "info(queue)"] {
        let expected = [series(query, "a").await, series(query, "b").await].concat();
        let found = series(query, "a|b").await;
        assert!(found.len() == 4 && found.iter().all(|one| expected.contains(one)), "{found:?} {expected:?}");
    }
    for query in ["{ status = error }", "{ status != error }", r#"{ resource.__tenant_id__ = "a" }"#] {
        let found =
            answer(server.get(&expand(&format!("/tempo/api/search?q={query}&RANGE"), end), "a|b")).await;
        assert_eq!(found.matches("traceID").count(), 1, "{query}: {found}");
    }
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_that_ends_before_the_oldest_candidate_says_so() {
    let end = now() / SECOND * SECOND;
    let mut config = Config::default();
    config.query.entries_max = 20;
    let server = Server::start(end, true, config).await;
    let search =
        |query: &str| server.get(&expand(&format!("/tempo/api/search?q={query}&limit=5&RANGE"), end), BOTH);
    responds(search("{} | count() > 4"), "examines only the newest 20 traces").await;
    let rare = answer(search(&format!("{{}} > {{ trace:id = \"{:032x}\" }}", 140))).await;
    assert!(rare.starts_with("200") && rare.contains(&format!("{:x}\"", 140)), "{rare}");
    // The rare span is in another tenant, and a day before the range.
    let front = |tenant| server.front.of_tenant(tenant);
    let order = span((9999, 1, 0), "order", end - 86_400 * SECOND, json!({}));
    send(&front("bank"), "traces", &[("service.name", "orders")], json!([order])).await;
    let mails = (9999..10_100).map(|trace| span((trace, 2, 1), "mail", end - 60 * SECOND + trace, json!({})));
    send(&front("shop"), "traces", &[("service.name", "mails")], mails.collect()).await;
    let distant = answer(search(r#"{ name = "order" } > { name = "mail" }"#)).await;
    assert!(distant.starts_with("200") && distant.contains(&format!("{:x}\"", 9999)), "{distant}");
    let metrics = expand("/tempo/api/metrics/query?q={} > {} | count_over_time()&RANGE", end);
    let response = server.get(&metrics, BOTH).send().await.unwrap();
    assert!(response.headers()["warning"].to_str().unwrap().contains("within each tenant"));
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caller_needs_access_to_each_tenant_and_cannot_forge_the_label() {
    let server = Server::start(now(), true, Config::default()).await;
    let token_of = async |tenant: &str| {
        let body = json!({ "scopes": ["read", "write"], "tenant": tenant });
        create_token(server.request(Method::POST, TOKENS_PATH, ADMIN_TOKEN).json(&body)).await
    };
    let both = token_of("shop|bank").await;
    let shop = token_of("shop").await;
    let labels = |token: &str, tenants: &str| {
        server
            .request(Method::GET, "/api/v1/label/__tenant_id__/values", token)
            .header("x-scope-orgid", tenants)
    };
    responds(labels(&both, ""), r#"["bank","shop"]"#).await;
    responds(labels(&both, "shop|shop"), r#""data":[]"#).await;
    for (token, tenants) in [(&shop, BOTH), (&both, "shop|ads"), (&both, "default")] {
        responds(labels(token, tenants), "not valid for the requested tenant").await;
    }
    responds(labels(ADMIN_TOKEN, "shop|"), "none of which is empty").await;
    let write = |tenants: &str| {
        let request = server.front.http.post(format!("{}/v1/logs", server.front.otlp_http));
        request.bearer_auth(&both).header("x-scope-orgid", tenants).json(&json!({}))
    };
    responds(write(""), "select one with X-Scope-OrgID").await;
    responds(write(BOTH), "one tenant at a time").await;

    let services =
        |policy: &str| server.get("/jaeger/api/services", BOTH).header("x-prom-label-policy", policy);
    responds(services("bank:{service_name='cart'},shop:{service_name='web'}"), r#""data":["cart","web"]"#)
        .await;
    responds(services("shop:{}"), "has no selector for a tenant").await;

    let forged = [(TENANT_LABEL, "bank")];
    let points = json!([{ "timeUnixNano": now(), "asInt": 1, "attributes": attributes(&forged) }]);
    let metric = json!([{ "name": "forged", "gauge": { "dataPoints": points } }]);
    send(&server.front.of_tenant("shop"), "metrics", &forged, metric).await;
    let query = r#"/api/v1/query?query=forged{original___tenant_id__="bank"}"#;
    responds(server.get(query, BOTH), r#""__tenant_id__":"shop""#).await;
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_group_reads_its_source_tenants_and_writes_to_its_own() {
    let server = Server::start(now(), true, Config::default()).await;
    let load = |sources: &str| {
        let rule = "{ record: series, expr: 'count by (__tenant_id__) (last_over_time(load[1h]))' }";
        let file =
            format!("groups: [{{ name: all, interval: 1s, source_tenants: {sources}, rules: [{rule}] }}]");
        let body = json!({ "tenant": "platform", "load": { "all.yaml": file } });
        server.request(Method::POST, CHANGE_RULES_PATH, ADMIN_TOKEN).json(&body)
    };
    responds(load("[shop, 'bank/sampled']"), "invalid `source_tenants`").await;
    responds(load("[shop, bank]"), "all.yaml: created").await;
    until("the rule has recorded both tenants", async || {
        let found = answer(server.get("/api/v1/query?query=sum(series)", "platform")).await;
        if found.contains(r#""5"]"#) { Ok(()) } else { Err(found.into()) }
    })
    .await;
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_tenant_of_a_query_uses_its_own_rollups_and_width() {
    const HOUR: u64 = 3600 * SECOND;
    const DAY: u64 = 24 * HOUR;
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("rollups: { interval: 200ms }");
        node.reconfigure("replication_factor: 3", "replication_factor: 3, tenant_width: 2");
        node.start();
    }
    cluster.all_ready().await;
    let start = (now() / DAY - 7) * DAY;
    for (tenant, value) in [("default", 1.0), ("shop", 10.0)] {
        for service in ["a", "b", "c"] {
            let points = (0..48).map(|hour| (start + hour * HOUR + HOUR / 2, value));
            let front = cluster.front(1).of_tenant(tenant);
            front.store(&metrics(service, "load", false, points), Way::HttpProtobuf).await;
        }
    }
    let points = [start + HOUR / 2, now() - HOUR].map(|time| json!({ "timeUnixNano": time, "asDouble": 2 }));
    let untyped = attributes(&[("prometheus.type", "unknown")]);
    let plain = json!([{ "name": "plain", "metadata": untyped, "gauge": { "dataPoints": points } }]);
    send(cluster.front(1), "metrics", &[], plain).await;
    let keep = async |signal: &str, keep: &str| {
        let body = json!({ "signal": signal, "keep": keep, "tenant": "default", "may_delete": true, "is_immediate": true });
        let (status, body) = cluster.change("retention", body).await;
        assert_eq!(status, 200, "{body}");
    };
    keep("rollups-1h", "1y").await;
    cluster.until_rollups_are_built(2).await;

    // The rollups of a series from remote write must continue with its recent raw points, and not count as another series.
    let front = cluster.front(2).of_tenant("default|shop");
    let hour = ((now() / HOUR * HOUR + HOUR) / SECOND).to_string();
    let series = [("query", "sum(avg_over_time(plain[10d]))"), ("time", &hour)];
    assert_eq!(front.ask("/api/v1/query", &series).await.unwrap()["data"]["result"][0]["value"][1], "2");

    keep("metrics", "2d").await;
    let time = ((start + 2 * DAY) / SECOND).to_string();
    let sum = async |resolution: &str| {
        let query = "sum(sum_over_time(load[2d]))";
        let body = front
            .ask("/api/v1/query", &[("query", query), ("time", &time), ("resolution", resolution)])
            .await;
        body.map(|mut body| body["data"]["result"][0]["value"][1].take())
    };
    until("the raw points of one tenant expire", async || {
        let raw = sum("raw").await?;
        if raw == "1440" { Ok(()) } else { Err(raw.to_string().into()) }
    })
    .await;
    cluster.storage[0].kill();
    assert_eq!(sum("auto").await, Ok(json!("1584")));
}
