//! Tests that `otelctl` reports truncated results, and that no client takes a partial result for a complete one.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::until;
use crate::send::{Front, Way, logs, metrics, now, spans};

const LINES: &str = "query logql {service_name=~\".+\"}";

/// Stores three services, each with two error logs, a series and a trace of two operations.
async fn store_services(front: &Front) {
    let time = now() - 5_000_000_000;
    for (service, number) in ["cart", "mail", "shop"].into_iter().zip(1..) {
        let lines = [0, 10].map(|later| (time + number + later, format!("ERROR {service}")));
        front.store(&logs(service, lines), Way::Grpc).await;
        front.store(&metrics(service, "load", false, [(time, 1.0)]), Way::Grpc).await;
        front.store(&spans(service, number.into(), [(1, time), (2, time)]), Way::Grpc).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_warning_appears_exactly_when_the_limit_cuts() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &["query.entries_max=200"]).await;
    store_services(&front).await;
    for (command, count) in [
        (LINES, 6),
        ("query traceql {}", 3),
        ("query promql load", 3),
        ("errors", 3),
        ("patterns {service_name=~\".+\"}", 3),
        ("similar 1 --threshold -1", 2),
        ("services", 3),
        ("services cart", 2),
    ] {
        front.expect_ctl(&format!("{command} --limit {}", count - 1), 0, &["warning: ", "truncated"]);
        let whole = front.expect_ctl(&format!("{command} --limit {count}"), 0, &[]);
        assert!(!whole.contains("truncated"), "{command}: {whole}");
    }

    // The newest lines remain, and JSON has the warning too.
    let text = front.expect_ctl(&format!("{LINES} --limit 2 -o json"), 0, &[]);
    let json =
        serde_json::Deserializer::from_str(&text[text.find('{').unwrap()..]).into_iter::<Value>().next();
    let json = json.unwrap().unwrap();
    let streams = json["data"]["result"].as_array().unwrap().iter();
    let lines = streams.flat_map(|stream| stream["values"].as_array().unwrap()).map(|line| &line[1]);
    assert_eq!(Vec::from_iter(lines), ["ERROR mail", "ERROR shop"]);
    assert!(json["warnings"][0].as_str().unwrap().contains("truncated at the limit of 2"));

    let time = now() - 5_000_000_000;
    front.store(&logs("bulk", (0..300).map(|number| (time + number, "tick".to_owned()))), Way::Grpc).await;
    front.expect_ctl(LINES, 0, &["truncated at the limit of 100"]);
    front.expect_ctl(&format!("{LINES} --limit 200"), 0, &["may be truncated at the server's limit of 200"]);
    front.expect_ctl(&format!("{LINES} --limit 201"), 1, &["201 > 200"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partial_result_fails_and_other_warnings_do_not() {
    let mut cluster = Cluster::start().await;
    store_services(cluster.front(1)).await;
    cluster.front(1).expect_ctl("query promql quantile(2,load)", 0, &["warning: ", "quantile value"]);
    cluster.front(1).digest().await;
    cluster.storage[1].kill();
    cluster.storage[2].kill();
    for command in [LINES, "query traceql {}", "query promql load", "query --explain promql load", "errors"] {
        until(command, async || match cluster.front(1).ctl(command) {
            (3, text) if text.contains("warning: partial result: ") => Ok(()),
            (status, text) => Err(format!("exit status {status}: {text}").into()),
        })
        .await;
    }
}

/// Repeats a request until it has `status`, and its `Warning` header or its body has all of `parts`.
async fn expect_response(request: reqwest::RequestBuilder, status: u16, parts: &[&str]) {
    until(&format!("{request:?} gets {status} with {parts:?}"), async || {
        let response = request.try_clone().unwrap().send().await?;
        let found = response.status();
        let warning = response.headers().get("warning").cloned();
        let text = format!("{found} {warning:?} {}", response.text().await?);
        if found == status && parts.iter().all(|part| text.contains(part)) {
            Ok(())
        } else {
            Err(text.into())
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compatible_apis_return_partial_results_only_on_request() {
    const REFUSED: &[&str] = &["the result is partial: ", "may lack rows", "`partial_response=true`"];
    const FLAGGED: &[&str] = &["partial result: ", "cart"];
    let mut cluster = Cluster::start().await;
    store_services(cluster.front(1)).await;
    let http = cluster.front(1).http.clone();
    let base = cluster.front(1).query.clone();
    let get = |path: &str| http.get(format!("{base}{path}"));
    let annotated = get("/api/v1/query?query=quantile(2,load)&partial_response=false");
    expect_response(annotated, 200, &["quantile value"]).await;
    expect_response(get("/api/v1/query?query=load&partial_response=maybe"), 400, &["true or false"]).await;
    cluster.front(1).digest().await;
    cluster.storage[1].kill();
    cluster.storage[2].kill();

    for (path, status) in [
        ("/prometheus/api/v1/query?query=load", 200),
        ("/loki/api/v1/query_range?query={service_name=`cart`}", 200),
        ("/tempo/api/search?q={}", 206),
        ("/jaeger/api/services", 200),
    ] {
        expect_response(get(path), 503, REFUSED).await;
        expect_response(get(path).query(&[("partial_response", "true")]), status, FLAGGED).await;
    }
    let form = http.post(format!("{base}/api/v1/query"));
    let form = form.header("content-type", "application/x-www-form-urlencoded");
    expect_response(form.body("query=load&deny_partial_response=0"), 200, FLAGGED).await;
    // Federation cannot flag a partial result.
    expect_response(get("/federate?match[]=load&partial_response=true"), 503, &["the result is partial: "])
        .await;

    // oteld's own API and the MCP server always show it.
    expect_response(get("/api/v1/logs"), 200, FLAGGED).await;
    let call = json!({ "name": "query_metrics", "arguments": { "query": "sum(load)" } });
    let mcp = http.post(format!("{base}/mcp")).header("accept", "application/json, text/event-stream");
    let mcp = mcp.json(&json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": call }));
    expect_response(mcp, 200, &["warning: partial result: "]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tenant_setting_accepts_partial_results_unless_a_parameter_refuses() {
    let mut cluster = Cluster::start().await;
    let front = cluster.front(1);
    store_services(front).await;
    front.expect_ctl("tenant set --all-tenants --partial-response allow", 0, &["updated"]);
    front.expect_ctl("tenant set bank --partial-response deny", 0, &["updated"]);
    until("both settings are listed", async || match front.ctl("tenant list") {
        (0, text) if text.contains("allow") && text.contains("deny") => Ok(()),
        (status, text) => Err(format!("exit status {status}: {text}").into()),
    })
    .await;
    front.digest().await;
    cluster.storage[1].kill();
    cluster.storage[2].kill();

    let front = cluster.front(1);
    for (tenant, parameter, status, part) in [
        ("default", "", 200, "partial result: "),
        ("default", "&partial_response=false", 503, "the result is partial: "),
        ("default", "&deny_partial_response=1", 503, "the result is partial: "),
        ("bank", "", 503, "--partial-response allow"),
        ("bank", "&partial_response=true", 200, "partial result: "),
    ] {
        let request = front.http.get(format!("{}/api/v1/query?query=load{parameter}", front.query));
        expect_response(request.header("x-scope-orgid", tenant), status, &[part]).await;
    }
}
