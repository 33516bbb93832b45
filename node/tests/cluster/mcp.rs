//! Tests the MCP server on a cluster, by plain JSON-RPC. `.ci/clients` tests it with the official clients.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::send::{Front, now};
use crate::senders::{SECOND, attributes, record, send, span};

const RESULT_BYTES_MAX: usize = 16 << 10;

fn request(front: &Front, method: &str, params: Value) -> reqwest::RequestBuilder {
    let request = front
        .http
        .post(format!("{}/mcp", front.query))
        .header("accept", "application/json, text/event-stream");
    request.json(&json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }))
}

/// Returns the text of a tool's result. That of an error starts with `error: `.
pub(crate) async fn text(request: reqwest::RequestBuilder) -> String {
    let response: Value = request.send().await.unwrap().json().await.unwrap();
    let text = response["result"]["content"][0]["text"].as_str().unwrap_or_else(|| panic!("{response}"));
    assert!(text.len() <= RESULT_BYTES_MAX, "{} bytes", text.len());
    format!("{}{text}", if response["result"]["isError"] == true { "error: " } else { "" })
}

pub(crate) fn call(front: &Front, tool: &str, arguments: &Value) -> reqwest::RequestBuilder {
    request(front, "tools/call", json!({ "name": tool, "arguments": arguments }))
}

/// Sends 40 healthy requests, and 40 recent ones whose query fails. Trace 900 has 1,000 spans.
async fn send_incident(front: &Front) {
    let time = now();
    let mut spans = Vec::new();
    let mut logs = Vec::new();
    for trace in 1..=80 {
        let has_failed = trace > 40;
        let start = time - if has_failed { 100 - trace } else { 1800 + trace } * SECOND;
        let status = json!({ "code": if has_failed { 2 } else { 0 }, "message": "too many clients" });
        let query = json!({ "kind": 3, "status": status, "attributes": attributes(&[("db.system.name", "postgresql")]) });
        spans.push(span((trace, 1, 0), "POST /pay", start, json!({ "kind": 2, "status": status })));
        spans.push(span((trace, 2, 1), "INSERT charges", start, query));
        let mut log = record(start, &format!("charge {trace} ended\n{}", "frame ".repeat(200)), &[]);
        log["traceId"] = format!("{trace:032x}").into();
        logs.push(log);
    }
    let child = |id| {
        span(
            (900, id, u64::from(id > 1)),
            "step",
            time - 3000 * SECOND,
            json!({ "status": { "code": 2 * u8::from(id == 777) } }),
        )
    };
    let resource = [("service.name", "payment")];
    send(front, "traces", &resource, spans.into()).await;
    send(front, "traces", &[("service.name", "batch")], (1..=1000).map(child).collect()).await;
    send(front, "logs", &resource, logs.into()).await;
    let point = json!({ "timeUnixNano": time - 120 * SECOND, "asInt": 5, "attributes": attributes(&[("pool", "main")]) });
    send(front, "metrics", &resource, json!([{ "name": "pool_size", "gauge": { "dataPoints": [point] } }]))
        .await;
}

/// Tools, their arguments, and parts of their results.
fn cases() -> Vec<(&'static str, Value, &'static [&'static str])> {
    let logql = r#"sum(count_over_time({service_name="payment"}[1h]))"#;
    vec![
        (
            "services",
            json!({}),
            &["(now)", "payment: 80", "payment -> postgresql (database): 80, 40 failed (50.0%)"],
        ),
        ("services", json!({ "service": "payment", "start": "now-2h" }), &["INSERT charges (client): 80"]),
        (
            "diagnose",
            json!({}),
            &[
                "1. postgresql (a database",
                "! 40 failed spans instead of 0 since ",
                "    40 failed spans: ",
                "2. payment",
            ],
        ),
        ("errors", json!({ "text": "CLIENTS", "service": null }), &["80 spans of payment: too many clients"]),
        ("fields", json!({ "signal": "metrics", "contains": "POOL" }), &["pool_size (gauge)"]),
        ("fields", json!({ "signal": "logs" }), &["service_name (stream label)", "| trace_id="]),
        ("fields", json!({ "signal": "traces", "name": "span.db.system.name" }), &["postgresql"]),
        (
            "query_metrics",
            json!({ "query": "sum by (pool) (pool_size)" }),
            &[r#"{pool="main"} first 5, min 5"#, ": 5 5"],
        ),
        ("query_metrics", json!({ "query": logql }), &["logql: 1 series with a step of 60s"]),
        (
            "query_metrics",
            json!({ "query": "{} | by(name) | rate()", "language": "traceql" }),
            &["warning: `| by(...)`"],
        ),
        ("search_logs", json!({ "trace_id": "50" }), &["payment", "charge 80 ended\\nframe"]),
        (
            "search_logs",
            json!({ "query": "ENDED service:payment \"charge 80\"" }),
            &["query: {service_name=\"payment\"} | contains(\"ENDED\")", "charge 80 ended"],
        ),
        (
            "search_traces",
            json!({ "query": "service:payment kind:client" }),
            &["kind = client", "INSERT charges"],
        ),
        ("search_logs", json!({ "patterns": true }), &["80 unknown charge <_> ended"]),
        (
            "search_traces",
            json!({ "query": "{status = error}", "limit": 2 }),
            &["payment: POST /pay, 2 spans, 2 failed", "more than 2"],
        ),
        (
            "get_trace",
            json!({ "trace_id": "50" }),
            &[" payment: INSERT charges +0ms 100ms critical 100ms FAILED too many clients"],
        ),
        (
            "get_trace",
            json!({ "trace_id": "50", "span_ids": ["0000000000000002"] }),
            &["span.db.system.name=postgresql"],
        ),
        ("similar_traces", json!({ "trace_id": "50" }), &["1.00 0000"]),
        // Cuts are stated.
        (
            "search_logs",
            json!({ "limit": 70 }),
            &["bytes cut]", "more rows do not fit", "there are more than 70"],
        ),
        (
            "get_trace",
            json!({ "trace_id": "384" }),
            &["0000000000000309  batch: step +0ms 100ms FAILED", "spans do not fit"],
        ),
        // Empty results name the condition.
        (
            "search_logs",
            json!({ "query": r#"{service="payment"}"# }),
            &["`service=\"payment\"` matches none", "Names: service_name"],
        ),
        (
            "search_logs",
            json!({ "query": r#"{service_name="payment"} |= "charge" |= "x1""# }),
            &["`|= \"x1\"` matches none"],
        ),
        (
            "search_traces",
            json!({ "query": r#"{kind = client && name = "INSERT"}"# }),
            &["Values of name: \"INSERT charges\"."],
        ),
        (
            "search_traces",
            json!({ "query": "{kind = client} > {kind = server}" }),
            &["an operator between them"],
        ),
        ("query_metrics", json!({ "query": "pool_siz" }), &["Values of __name__: \"pool_size\""]),
        ("query_metrics", json!({ "query": r#"pool_size{pool="spare"}"# }), &["Values of pool: \"main\"."]),
        ("errors", json!({ "service": "pay" }), &["`service` matches no errors", "payment"]),
        ("services", json!({ "service": "pay" }), &["Services with spans or error logs: payment"]),
        ("search_logs", json!({ "start": "9h", "end": "8h" }), &["The range has no log lines at all"]),
        (
            "query_metrics",
            json!({ "query": r#"{name = "x"} | rate()"#, "language": "traceql" }),
            &["matches none"],
        ),
        // Results that prove nothing say so.
        ("diagnose", json!({ "start": "3h" }), &["Cannot tell"]),
        (
            "query_metrics",
            json!({ "query": "pool_size", "start": "1d" }),
            &["only a part of its step of 1440s"],
        ),
        // Errors have an example.
        (
            "query_metrics",
            json!({ "query": "rate({status=error}[5m])", "language": "traceql" }),
            &["error: ", "| rate() by"],
        ),
        (
            "query_metrics",
            json!({ "query": "{} | rate()", "language": "promql" }),
            &["error: ", "set `language` to `traceql`"],
        ),
        ("search_logs", json!({ "query": logql }), &["error: ", "use query_metrics"]),
        (
            "search_traces",
            json!({ "q": "{}" }),
            &["error: ", "unknown field `q`", "A valid call of search_traces"],
        ),
        ("errors", json!({ "start": "yesterday" }), &["error: invalid parameter `start`"]),
        ("get_trace", json!({ "trace_id": "../logs" }), &["error: ", "hexadecimal"]),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_answer_through_any_front_as_their_caller() {
    let cluster = Cluster::start().await;
    send_incident(cluster.front(1)).await;
    for ((tool, arguments, expected), front) in cases().into_iter().zip([1, 2].into_iter().cycle()) {
        let found = text(call(cluster.front(front), tool, &arguments)).await;
        let is_expected = found.starts_with("error: ") == expected[0].starts_with("error: ");
        assert!(
            is_expected && expected.iter().all(|part| found.contains(part)),
            "{tool} {arguments}:\n{found}"
        );
    }

    let front = cluster.front(1);
    let list: Value = request(front, "tools/list", json!({})).send().await.unwrap().json().await.unwrap();
    let tools = list["result"]["tools"].as_array().unwrap();
    assert!(
        tools.len() == 9 && tools.iter().all(|tool| tool["annotations"]["readOnlyHint"] == true),
        "{list}"
    );
    assert!(list.to_string().len() < 10_000 && !list.to_string().contains("$ref"), "{list}");

    let logs = || call(front, "search_logs", &json!({}));
    assert!(text(logs().header("x-scope-orgid", "bank")).await.contains("no log lines at all"));
    assert!(text(logs().header("x-loki-query-limits", "{}")).await.starts_with("error: the header"));
    let refusal = text(logs().header("x-prom-label-policy", "bank:a")).await;
    assert!(refusal.starts_with("error: X-Prom-Label-Policy has no selector"), "{refusal}");
    assert_eq!(logs().query(&[("extra_label", "a=b")]).send().await.unwrap().status(), 400);
    assert_eq!(logs().header("origin", "http://site.example").send().await.unwrap().status(), 403);
    assert_eq!(front.http.get(format!("{}/mcp", front.query)).send().await.unwrap().status(), 405);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_without_a_root_is_named_after_its_first_orphan() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("data"), &[]).await;
    let start = now() - 60 * SECOND;
    let handler = span((1, 2, 1), "resize", start, json!({}));
    let download = span((1, 3, 2), "download", start + 1000, json!({}));
    send(&front, "traces", &[("service.name", "lambda")], json!([handler, download])).await;

    let query = r#"{ name = "download" }"#;
    let by_tool = text(call(&front, "search_traces", &json!({ "query": query }))).await;
    assert!(by_tool.contains("lambda: resize"), "{by_tool}");
    front.expect_ctl("query traceql {}", 0, &["lambda", "resize"]);
    let as_in_tempo = front.ask("/tempo/api/search", &[("q", query)]).await.unwrap();
    assert_eq!(as_in_tempo["traces"][0]["rootServiceName"], "<root span not yet received>");
}
