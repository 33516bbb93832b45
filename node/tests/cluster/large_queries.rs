//! Tests queries that are long, and many that do not fit into the memory together.

use futures_util::future::join_all;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::ctl::single_node;
use crate::send::{Way, logs, metrics, now, spans};

const SECOND: u64 = 1_000_000_000;

/// Returns the path and the parameter of a query in each language for these services, and a text in its result.
fn queries_for_services(count: usize) -> [(&'static str, (&'static str, String), &'static str); 3] {
    let others = (1..count).map(|number| format!("checkout-service-7d9f8b6c5d-{number:05}|"));
    let list = format!("({}shop)", String::from_iter(others));
    [
        ("/api/v1/query", ("query", format!(r#"load{{job=~"{list}"}}"#)), r#""2.5""#),
        ("/loki/api/v1/query_range", ("query", format!(r#"{{service_name=~"{list}"}}"#)), "a line"),
        ("/tempo/api/search", ("q", format!(r#"{{resource.service.name=~"{list}"}}"#)), "span 1"),
    ]
}

/// Sends a GET request with HTTP/1.1, and returns its status line, headers and body. HTTP libraries refuse such URLs.
async fn get(conn: &mut BufReader<TcpStream>, path: &str, (name, value): &(&str, String)) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).append_pair(name, value).finish();
    let request = format!("GET {path}?{query} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    conn.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    while !response.ends_with("\r\n\r\n") {
        assert_ne!(conn.read_line(&mut response).await.unwrap(), 0, "{response}");
    }
    let length = response.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<u64>().ok());
    match length {
        Some(length) => _ = conn.take(length).read_to_string(&mut response).await.unwrap(),
        None => {
            while !response.ends_with("\r\n0\r\n\r\n") {
                assert_ne!(conn.read_line(&mut response).await.unwrap(), 0, "{response}");
            }
        }
    }
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_variable_with_thousands_of_values_works_in_every_language() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &[]).await;
    let time = now() - 5 * SECOND;
    front.store(&metrics("shop", "load", false, [(time, 2.5)]), Way::Grpc).await;
    front.store(&logs("shop", [(time, "a line".to_owned())]), Way::Grpc).await;
    front.store(&spans("shop", 1, [(1, time)]), Way::Grpc).await;

    let mut conn =
        BufReader::new(TcpStream::connect(front.query.trim_start_matches("http://")).await.unwrap());
    for (path, parameter, expected) in queries_for_services(5000) {
        let posted =
            front.http.post(format!("{}{path}", front.query)).form(&[&parameter]).send().await.unwrap();
        let posted = posted.text().await.unwrap();
        assert!(posted.contains(expected), "{path}: {posted:.500}");
        let response = get(&mut conn, path, &parameter).await;
        assert!(response.contains(expected), "{path}: {response:.500}");
    }
    let [(path, parameter, _), ..] = queries_for_services(20_000);
    let response = get(&mut conn, path, &parameter).await;
    assert!(response.starts_with("HTTP/1.1 414") && response.contains("by POST"), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_that_fit_only_in_turn_all_succeed() {
    let dir = TempDir::new().unwrap();
    let settings = ["query.memory_bytes_max=16MiB", "storage.query_memory_bytes_max=16MiB"];
    let (_node, front) = single_node(&dir.path().join("node"), &settings).await;
    let start = now() - 60 * SECOND;
    let lines = (0..1000).map(|number| (start + number, format!("{number} {}", "x".repeat(1000))));
    front.store(&logs("shop", lines), Way::HttpProtobuf).await;

    // Each result has a megabyte, and the front holds it several times.
    let parameters = [("query", r#"{service_name="shop"}"#), ("limit", "1000")];
    let ask = || front.ask("/loki/api/v1/query_range", &parameters);
    let alone = ask().await.unwrap();
    for response in join_all((0..24).map(|_| ask())).await {
        assert!(response.unwrap()["data"]["result"] == alone["data"]["result"]);
    }
}
