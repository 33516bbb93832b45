//! Tests searches without a query language, and semi-joins between logs and traces.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::send::{Front, Way, logs, now};
use crate::senders::{SECOND, attributes, record, send, span};
use crate::unexpected::Unexpected;

const ALL: &str = r#"{service_name=~".+"}"#;

/// Trace 1 fails with an exception, trace 2 is slow, and trace 3 is named only in a JSON line. The nanoseconds of a line
/// are the number of its trace.
async fn send_shop(front: &Front) {
    let time = (now() / SECOND - 60) * SECOND;
    let line = |trace: u64, body: &str, pairs: &[(&str, &str)]| {
        let mut line = record(time + trace, body, pairs);
        line["traceId"] = format!("{trace:032x}").into();
        line
    };
    let payment = [("service.name", "payment"), ("process.command_line", "pay --timeout 5")];
    let lines = json!([
        line(
            1,
            "Pool exhausted",
            &[("exception.type", "KeyError"), ("user.id", "user-344"), ("code", "500")]
        ),
        line(2, "timeout after 15003 ms at localhost:5432", &[("user.id", "user-7"), ("code", "none")]),
    ]);
    send(front, "logs", &payment, lines).await;
    let json = format!(r#"{{"trace_id":"{:032x}","code":404}}"#, 3);
    send(front, "logs", &[("service.name", "cart")], json!([record(time + 3, &json, &[])])).await;

    let exception =
        json!({ "name": "exception", "attributes": attributes(&[("exception.type", "KeyError")]) });
    let code = |value: Value| json!([{ "key": "code", "value": value }]);
    let failed = json!({ "status": { "code": 2 }, "events": [{ "name": "message" }, exception], "attributes": code(json!({ "intValue": 500 })) });
    let slow =
        json!({ "endTimeUnixNano": time + 3 * SECOND, "attributes": code(json!({ "stringValue": "500" })) });
    let spans = json!([
        span((1, 1, 0), "POST /pay", time, json!({})),
        span((1, 2, 1), "acquire connection", time, failed),
        span((2, 1, 0), "POST /pay", time, slow),
        span((3, 1, 0), "GET /cart", time, json!({})),
    ]);
    send(front, "traces", &payment, spans).await;
}

/// Returns the numbers of the traces that the lines or spans of a query belong to.
async fn found(front: &Front, signal: &str, query: &str) -> Result<Vec<u64>, Unexpected> {
    let mut numbers: Vec<u64> = if signal == "logs" {
        let body = front.ask("/loki/api/v1/query_range", &[("query", query)]).await?;
        let values =
            body["data"]["result"].as_array().unwrap().iter().flat_map(|of| of["values"].as_array().unwrap());
        values.map(|value| value[0].as_str().unwrap().parse::<u64>().unwrap() % SECOND).collect()
    } else {
        let body = front.ask("/tempo/api/search", &[("q", query)]).await?;
        body["traces"]
            .as_array()
            .unwrap()
            .iter()
            .map(|trace| trace["traceID"].as_str().unwrap().parse().unwrap())
            .collect()
    };
    numbers.sort_unstable();
    Ok(numbers)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn searches_and_semi_joins_find_their_rows_on_a_cluster() {
    let cluster = Cluster::start().await;
    let front = cluster.front(1);
    send_shop(front).await;
    let searches: &[(&str, &str, &[u64])] = &[
        ("logs", "exhausted POOL keyerror 344", &[1]),
        ("logs", "timeout", &[2]),
        ("logs", "payment NOT timeout", &[1]),
        ("logs", "localhost:5432", &[2]),
        ("logs", "payment -\"pool exhausted\"", &[2]),
        ("logs", "00000000000000000000000000000002", &[2]),
        ("logs", "00000000000000000000000000000003", &[3]),
        ("logs", "parse:json trace:0000000000000003", &[3]),
        ("logs", "user.id:user-7 user.id:*44", &[1, 2]),
        ("logs", "code>=400", &[1]),
        ("logs", "code>=400 parse:json", &[1, 3]),
        ("logs", "-code>=400", &[2, 3]),
        ("logs", "-user.id:* service:cart service:payment", &[3]),
        ("spans", "keyerror connection", &[1]),
        ("spans", "exception.type:KeyError", &[1]),
        ("spans", "code:500 -exception.type:KeyError", &[2]),
        ("spans", "code:500", &[1, 2]),
        ("spans", "50", &[2]),
        ("spans", "timeout", &[]),
        ("spans", "duration>1s", &[2]),
        ("spans", "name:POST* -code:500", &[1]),
        ("spans", "00000000000000000000000000000003", &[3]),
    ];
    for (signal, text, expected) in searches {
        let translation =
            front.ask("/api/v1/search/translate", &[("signal", signal), ("q", text)]).await.unwrap();
        let query = translation["query"].as_str().unwrap();
        assert_eq!(found(front, signal, query).await.unwrap(), *expected, "{text}: {query}");
    }

    let of_errors = format!("{ALL} | trace_id in traces(`{{ name =~ \"POST.*\" }} > {{ status = error }}`)");
    let joins: &[(&str, &str, &[u64])] = &[
        ("logs", &of_errors, &[1]),
        ("logs", &format!("{ALL} | trace_id in traces(`{{}}`)"), &[1, 2]),
        ("logs", &format!("{ALL} | json | trace_id in traces(`{{ duration < 1s }}`)"), &[1, 3]),
        ("logs", &format!("{ALL} | trace_id in traces(`{{ false }}`)"), &[]),
        ("spans", &format!("{{ trace:id in logs(`{ALL} |= \"timeout\"`) }}"), &[2]),
        ("spans", &format!("{{ !(trace:id in logs(`{ALL}`)) }}"), &[3]),
        ("spans", "{ trace:id in logs(`{service_name=\"cart\"} | json`) }", &[3]),
        ("spans", &format!("{{ trace:id in logs({of_errors:?}) }}"), &[1]),
    ];
    for (signal, query, expected) in joins {
        assert_eq!(found(front, signal, query).await.unwrap(), *expected, "{query}");
    }
    assert_eq!(front.log_count(&format!("sum(count_over_time({of_errors} [1h]))")).await, Ok(1.0));
    let count = format!("{{ trace:id in logs(`{ALL} |= \"Pool\"`) }} | count_over_time()");
    assert_eq!(
        front.ask("/tempo/api/metrics/query", &[("q", &count)]).await.unwrap()["series"][0]["value"],
        2.0
    );

    let many = format!("{ALL}{}", " | trace_id in traces(`{}`)".repeat(5));
    for (query, message) in
        [(&*many, "more than 4 semi-joins"), ("{a=\"b\"} | x in traces(`{`)", "in traces(): ")]
    {
        let error = found(front, "logs", query).await.unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
    let deletion = json!({ "tenant": "default", "signal": "logs", "query": of_errors });
    let (status, error) = cluster.change("deletions", deletion).await;
    assert!(status == 400 && error.contains("semi-join"), "{status}: {error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn semi_join_with_too_many_traces_uses_the_newest_and_says_so() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("data"), &[]).await;
    let time = now() - 60 * SECOND;
    for first in (1..=110_000).step_by(10_000) {
        let lines = (first..first + 10_000).map(|trace| (time + trace, format!("trace_id={trace:032x}")));
        front.store(&logs("shop", lines), Way::HttpProtobuf).await;
    }
    let spans = [10_000, 10_001].map(|trace| span((trace, 1, 0), "GET", time, json!({})));
    send(&front, "traces", &[("service.name", "shop")], json!(spans)).await;
    let query = format!("{{ trace:id in logs(`{ALL} | logfmt`) }}");
    let request = front.http.get(format!("{}/tempo/api/search", front.query)).query(&[("q", query)]);
    let response = request.send().await.unwrap();
    assert!(
        response.headers()["warning"].to_str().unwrap().contains("logs() matches more than 100000 traces")
    );
    let body: Value = response.json().await.unwrap();
    let ids = body["traces"].as_array().unwrap().iter().map(|trace| trace["traceID"].as_str().unwrap());
    assert!(ids.map(|id| u64::from_str_radix(id, 16).unwrap()).eq([10_001]), "{body}");
}
