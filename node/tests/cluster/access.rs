//! Tests authorization: every route against every scope, and the life cycle of tokens on a cluster with TLS.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use oteld::config::Config;
use oteld::server::Node;
use oteld_api::admin::access::TOKENS_PATH;
use oteld_env::Env;
use oteld_types::policy::Scope;
use reqwest::{Method, RequestBuilder};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::AsyncReadExt;

use crate::ctl::single_node;
use crate::harness::{Cluster, client};
use crate::ports::free_ports;
use crate::process::{PATIENCE, until};
use crate::secure::{Secrets, create_token, responds};
use crate::send::{Front, Way, logs, now};
use crate::tail::open_tail;

pub(crate) const ADMIN_TOKEN: &str = "the-admin-token-of-this-test-cluster";

/// The specification: the scopes that may call a route; `None` if it is public. A new route must be added here.
pub(crate) fn permitted(method: &Method, path: &str) -> Option<&'static str> {
    let is_in = |list: &str, text: &str| list.split_whitespace().any(|word| word == text);
    let api = ["/api/v1/", "/prometheus/api/v1/", "/loki/api/v1/", "/jaeger/api/", "/tempo/api/"];
    let call = api.iter().find_map(|prefix| path.strip_prefix(prefix)).unwrap_or(path);
    let queries = "query query_range query_exemplars format_query parse_query label labels series metadata status rules alerts \
        targets scrape_pools alertmanagers tail detected_labels detected_field detected_fields index patterns \
        drilldown-limits services operations traces dependencies metrics logs errors anomalies clues rollups export saved \
        destinations silences slos alert-history usage doctor read search echo v2 v3";
    Some(match call {
        _ if is_in(
            "/ui /ui/ /ui/{*path} /health /healthz /ready /readyz openapi.json sign-in admin/{*path} /debug/{*path} /grpc.health.v1.Health/{*rest}",
            call,
        ) =>
        {
            return None;
        }
        "/prometheus" | "/prometheus/" | "/jaeger" | "/jaeger/" => return None,
        _ if call.ends_with("/-/healthy") || call.ends_with("/-/ready") => return None,
        "saved/{name}" | "alert-rules/{name}" | "slos/{name}" | "silences/{id}" => "edit admin",
        "silences" if *method != Method::GET => "edit admin",
        _ if call.ends_with("/federate") => "read edit admin",
        _ if is_in(
            "/metrics admin/cluster/status admin/nodes admin/shards admin/storage admin/usage",
            call,
        ) =>
        {
            "monitor admin"
        }
        _ if call.starts_with("admin/") || call.starts_with("/debug/pprof") || call == "delete" => "admin",
        _ if is_in("write /v1/metrics /v1/logs /v1/traces", call) || call.ends_with("/Export") => {
            "write admin"
        }
        _ if is_in("push /api/prom/push /otlp/v1/logs", call) => "write admin",
        _ if call.starts_with("import/") => "write admin",
        _ if call.ends_with("/sampling") || call.ends_with("/GetSamplingStrategy") => "sampling write admin",
        _ if is_in("/spans /mcp", call) || is_in(queries, call.split('/').next().unwrap()) => {
            "read edit admin"
        }
        "/" | "/{*__private__axum_fallback}" => "write read edit sampling monitor admin",
        _ => panic!("the access rule of {path} is not specified"),
    })
}

/// Returns the paths of a router, including those of its fallback. axum lists them only in its debug output.
pub(crate) fn paths(router: &axum::Router) -> BTreeSet<String> {
    format!("{router:?}").split('"').filter(|text| text.starts_with('/')).map(str::to_owned).collect()
}

/// Returns 401 or 403 if the request is denied. Requests have no body, so a permitted one changes nothing.
async fn denial(request: RequestBuilder) -> Option<u16> {
    let response = request.send().await.unwrap();
    match response.headers().get("grpc-status").map(|code| code.as_bytes()) {
        Some(b"16") => Some(401),
        Some(b"7") => Some(403),
        _ => Some(response.status().as_u16()).filter(|status| [401, 403].contains(status)),
    }
}

pub(crate) async fn start_node(dir: &TempDir, mut config: Config, has_admin_listener: bool) -> Node {
    let token_file = dir.path().join("token");
    std::fs::write(&token_file, ADMIN_TOKEN).unwrap();
    config.auth.admin_token_file = token_file.display().to_string();
    start_node_as_configured(dir, config, has_admin_listener).await
}

async fn start_node_as_configured(dir: &TempDir, mut config: Config, has_admin_listener: bool) -> Node {
    (config.node.data_dir, config.meta.replication_factor, config.meta.shards) =
        (dir.path().join("data"), 1, 1);
    let listen = &mut config.listen;
    [listen.node, listen.query, listen.otlp_grpc, listen.otlp_http, listen.admin] =
        free_ports().map(|port| format!("127.0.0.1:{port}"));
    listen.admin.retain(|_| has_admin_listener);
    let node = Node::start(Env::real(), config).await.unwrap();
    node.ready().await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_admits_exactly_its_scopes_and_no_other_tenant() {
    for has_admin_listener in [false, true] {
        let dir = TempDir::new().unwrap();
        let http = client();
        let node = start_node(&dir, Config::default(), has_admin_listener).await;
        let admin = node.addresses().admin.or(node.addresses().query).unwrap();
        let mut tokens = Vec::new();
        for scope in Scope::ALL {
            let body = json!({ "scopes": [scope], "tenant": scope.is_per_tenant().then_some("shop") });
            let request =
                http.post(format!("http://{admin}{TOKENS_PATH}")).bearer_auth(ADMIN_TOKEN).json(&body);
            tokens.push((scope, create_token(request).await));
        }
        let mut count = 0;
        for (address, router) in node.client_routes() {
            let paths = paths(router);
            assert!(*address != admin || paths.contains("/api/v1/rules"), "the admin port serves queries");
            for path in &paths {
                // With the console, `/` redirects to it. Otherwise, `/` belongs to the fallback.
                let specified = if path == "/" && paths.contains("/ui") { "/ui" } else { path };
                assert!(*address == admin || permitted(&Method::GET, specified) != Some("admin"), "{path}");
                let is_grpc = Some(*address) == node.addresses().otlp_grpc;
                check_route(&http, *address, is_grpc, path, specified, &tokens).await;
                count += 1;
            }
        }
        assert!(count > 120, "only {count} routes were found");
        node.stop().await;
    }
}

async fn check_route(
    http: &reqwest::Client,
    address: SocketAddr,
    is_grpc: bool,
    path: &str,
    specified_path: &str,
    tokens: &[(Scope, String)],
) {
    for method in [Method::GET, Method::POST, Method::OPTIONS] {
        let scopes = permitted(&method, specified_path);
        let request = |tenant: &str| {
            let parts =
                Vec::from_iter(path.split('/').map(|part| if part.starts_with('{') { tenant } else { part }));
            // Otherwise a CPU profile would take 30 s.
            let query = if path.starts_with("/debug") { "?seconds=0" } else { "" };
            let request = http.request(method.clone(), format!("http://{address}{}{query}", parts.join("/")));
            let request =
                if path.contains("{tenant}") { request } else { request.header("x-scope-orgid", tenant) };
            if is_grpc { request.header("content-type", "application/grpc") } else { request }
        };
        for unknown in [request("shop"), request("shop").bearer_auth("wrong")] {
            assert_eq!(denial(unknown).await, scopes.map(|_| 401), "{method} {path}");
        }
        let Some(scopes) = scopes else { continue };
        for (scope, token) in tokens {
            let expected = (!scopes.contains(&scope.to_string())).then_some(403);
            assert_eq!(
                denial(request("shop").basic_auth("any", Some(token))).await,
                expected,
                "{scope}: {method} {path}"
            );
            if scope.is_per_tenant() && !scopes.contains("monitor") {
                assert_eq!(
                    denial(request("bank").bearer_auth(token)).await,
                    Some(403),
                    "{scope}: {method} {path}"
                );
            }
        }
    }
}

fn build_info(front: &Front) -> RequestBuilder {
    front.http.get(format!("{}/api/v1/status/buildinfo", front.query))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_lifecycle_survives_restarts_without_leaks() {
    let secrets = Secrets::new();
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        let token = secrets.path("admin.token");
        let audit = node.log().with_extension("audit");
        node.configure(&format!(
            "{}\nauth: {{ admin_token_file: {token} }}\naudit: {{ file: {audit:?} }}",
            secrets.tls_section("")
        ));
        node.start();
    }
    cluster.all_ready().await;
    let admin = secrets.connect(cluster.front(1), &secrets.read("admin.token"));
    let other = cluster.front(2).clone();
    let create = |lifetime: Option<u32>| {
        let body = json!({ "tenant": "shop", "scopes": ["read", "write"], "lifetime_seconds": lifetime });
        create_token(admin.http.post(admin.query.clone() + TOKENS_PATH).json(&body))
    };
    let tokens: [String; 3] = tokio::join!(create(None), create(None), create(Some(1))).into();
    let [kept, revoked, expiring] = tokens.each_ref().map(|token| secrets.connect(&other, token));

    // The token selects the tenant.
    let time = now();
    kept.store(&logs("cart", [(time, "paid".to_owned())]), Way::HttpProtobuf).await;
    assert_eq!(revoked.lines("cart", time..time + 1).await.unwrap().len(), 1);
    assert_eq!(admin.lines("cart", time..time + 1).await.unwrap().len(), 0);
    responds(build_info(&other), "requires TLS").await;

    let mut tail = open_tail(&revoked).await;
    let id = tokens[1].split('_').nth(2).unwrap();
    let ctl = |line: &str, expected| {
        admin.expect_ctl(&format!("--secrets {} {line}", secrets.path("")), 0, &[expected])
    };
    ctl(&format!("token revoke {id}"), "is revoked");
    responds(build_info(&revoked), "was revoked").await;
    responds(build_info(&expiring), "has expired").await;
    _ = tokio::time::timeout(PATIENCE, tail.read_to_end(&mut Vec::new())).await.expect("the tail ends");
    ctl("token list", "(expired)");
    ctl("redact mask --all-tenants leaked-password", "updated");
    std::fs::write(secrets.path("backup.key"), "0123456789abcdef".repeat(2)).unwrap();
    ctl(&format!("backup {} --backup-key-file {}", secrets.path("backup"), secrets.path("backup.key")), "");

    let audit = std::fs::read_to_string(cluster.fronts[0].log().with_extension("audit")).unwrap();
    for part in
        [r#""principal":"admin token""#, "created token 3", "/revoke", "GET /api/v1/admin/backup/snapshots/"]
    {
        assert!(audit.contains(part) && !audit.contains("leaked-password"), "{part}: {audit}");
    }
    for (text, file) in [("was revoked", "front-2.audit"), ("leaked-password", "front-2/meta")] {
        until("the front has saved it", async || cluster.files_with(text).find(file).ok_or(file.into()))
            .await;
    }

    // Alone, a front cannot know whether a token was revoked since.
    cluster.nodes_mut().for_each(|node| node.kill());
    cluster.fronts[1].start();
    responds(build_info(&kept), "no majority").await;
    responds(build_info(&revoked), "401").await;
    cluster.fronts[0].wipe();
    cluster.fronts[0].start();
    responds(build_info(&secrets.connect(cluster.front(1), &tokens[0])), "503 Service").await;
    for token in tokens.into_iter().chain([secrets.read("admin.token")]) {
        assert_eq!(cluster.files_with(token.trim().rsplit('_').next().unwrap()), "");
    }
}

#[tokio::test]
async fn pages_of_other_origins_cannot_call_the_admin_api() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("node"), &["ingest.cors_origins=*"]).await;
    let request = || front.http.post(format!("{}/api/v1/admin/storage/orphans", front.query));
    for foreign in [
        request().header("origin", "http://127.0.0.1:1"),
        request().header("origin", "null"),
        request().header("sec-fetch-site", "same-site"),
        request().header("origin", "http://site.example").header("host", "site.example"),
    ] {
        assert_eq!(denial(foreign).await, Some(403));
    }
    assert_eq!(denial(request().header("origin", &front.query)).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_answers_a_foreign_host_without_authentication() {
    let dir = TempDir::new().unwrap();
    let mut config = Config::default();
    config.listen.hosts = vec!["oteld.example".into()];
    let node = start_node_as_configured(&dir, config, true).await;
    let http = client();
    let mut routes = vec![(node.addresses().node.unwrap(), "/oteld.meta.v1.Meta/Status".to_owned())];
    for (address, router) in node.client_routes() {
        routes.extend(paths(router).into_iter().map(|path| (*address, path)));
    }
    assert!(routes.len() > 120, "only {} routes were found", routes.len());
    for (address, path) in routes {
        for method in [Method::GET, Method::POST, Method::OPTIONS] {
            let request = http.request(method.clone(), format!("http://{address}{path}"));
            assert_eq!(denial(request.header("host", "site.example")).await, Some(403), "{method} {path}");
        }
    }
    let logs = format!("http://{}/api/v1/logs", node.addresses().query.unwrap());
    for own in ["localhost:8081", "oteld.example"] {
        responds(http.get(&logs).header("host", own), "200 OK").await;
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_host_gets_no_anonymous_scopes() {
    let dir = TempDir::new().unwrap();
    let mut config = Config::default();
    config.auth.anonymous_scopes = vec![Scope::Read];
    let node = start_node(&dir, config, false).await;
    let request = || client().get(format!("http://{}/api/v1/logs", node.addresses().query.unwrap()));
    assert_eq!(denial(request()).await, None);
    assert_eq!(denial(request().header("host", "site.example")).await, Some(403));
    assert_eq!(denial(request().header("host", "site.example").bearer_auth(ADMIN_TOKEN)).await, None);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_are_audited_with_their_tenant_and_query() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("audit.log");
    let settings = [&format!("audit.file={}", file.display()), "audit.reads=true"];
    let (_process, front) = single_node(&dir.path().join("node"), &settings).await;
    let url = |path: &str| format!("{}{path}", front.query);
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "ping" });
    for (request, expected, detail) in [
        (
            front.http.get(url("/api/v1/logs?q=card%20declined")),
            "GET /api/v1/logs",
            "q=card declined".to_owned(),
        ),
        (
            front.http.post(url("/api/v1/query?time=1")).form(&[("query", "1+1")]),
            "POST /api/v1/query",
            "time=1 query=1+1".to_owned(),
        ),
        (
            front.http.post(url("/mcp")).header("accept", "application/json, text/event-stream").json(&call),
            "POST /mcp",
            call.to_string(),
        ),
    ] {
        responds(request.header("x-scope-orgid", "shop"), "200 OK").await;
        let records = std::fs::read_to_string(&file).unwrap();
        let last: serde_json::Value = serde_json::from_str(records.lines().last().unwrap()).unwrap();
        let fields = ["event", "tenant", "request", "detail"].map(|name| last[name].as_str().unwrap());
        assert_eq!(fields, ["read", "shop", expected, &detail]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_rule_load_is_audited_by_the_sizes_of_its_files() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("audit.log");
    let setting = format!("audit.file={}", file.display());
    let (_process, front) = single_node(&dir.path().join("node"), &[&setting]).await;
    let small = "groups: [{name: g, rules: [{record: one, expr: vector(1)}]}]\n";
    let large = format!("{small}{}", "#".repeat(100_000 - small.len()));
    for (text, expected) in [(small, small), (large.as_str(), "(100000 bytes)")] {
        let body = |text: &str| json!({ "tenant": "shop", "load": { "a.yaml": text } });
        responds(front.http.post(format!("{}/api/v1/admin/rules", front.query)).json(&body(text)), "200 OK")
            .await;
        let records = std::fs::read_to_string(&file).unwrap();
        let last: serde_json::Value = serde_json::from_str(records.lines().last().unwrap()).unwrap();
        assert_eq!(last["body"], body(expected));
    }
}
