//! Prometheus remote write over a socket.

mod decode;
mod messages;
mod queries;

use oteld::write::WriteError;
use oteld::write::receive::Protocol;
use oteld_columnar::model::{PointValue, Rows};
use oteld_ingest::admit::AdmitOptions;
use oteld_query::Limits;
use oteld_query::promql::promotion::Promotion;
use oteld_query::promql::translate::family_name;
use prost::Message;

use self::messages::*;
use crate::otlp::server::{Server, gzip, zstd};

const SECOND: u64 = 1_000_000_000;

const CONTENT_TYPES: [&str; 2] = [
    "application/x-protobuf;proto=prometheus.WriteRequest",
    "Application/X-Protobuf; proto=\"io.prometheus.write.v2.Request\"",
];

fn body(timeseries: Vec<TimeSeries>) -> Vec<u8> {
    request(timeseries).encode_to_vec()
}

fn snappy(message: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new().compress_vec(message).unwrap()
}

fn post(server: &Server, body: Vec<u8>) -> reqwest::RequestBuilder {
    let request = reqwest::Client::new().post(format!("{}/api/v1/write", server.url()));
    request.header("content-type", "application/x-protobuf").header("content-encoding", "snappy").body(body)
}

/// Returns the written samples as (PromQL series name, time in seconds, value if any).
fn written(server: &Server) -> Vec<(String, u64, Option<f64>)> {
    let Rows::Metrics(rows) = server.only().rows.materialize().unwrap() else { unreachable!() };
    let promotion = Promotion::new(&Limits::default().promoted_attributes);
    let shown = rows.iter().map(|row| {
        let name = family_name(&row.series.metric).unwrap();
        let value = match row.point.value {
            PointValue::Double(value) => Some(value),
            _ => None,
        };
        (format!("{name}{}", promotion.series_labels(&row.series)), row.point.time_unix_nano / SECOND, value)
    });
    shown.collect()
}

#[tokio::test]
async fn series_keep_their_names_and_labels() {
    let message = body(vec![
        series(
            "http_requests_total{instance=web-1:80,job=shop/web,code=200,empty=}",
            &[(10, 1.0), (20, 3.5)],
        ),
        series("up{instance=web-1:80,job=shop/web}", &[(10, 1.0)]),
        series("a__b_{instance=web-2:80,job=shop/web,le=+Inf}", &[(10, f64::INFINITY), (20, STALE)]),
        series("http_requests_total{instance=web-1:80,job=shop/web,code=500}", &[(10, 2.0)]),
        series("job:errors:rate5m{}", &[(30, -0.5)]),
        series("servers.web1.load{job=/nginx}", &[(30, 1.0)]),
        series("up{job=monitoring/}", &[(30, 1.0)]),
    ]);
    for (encoding, body) in [("snappy", snappy(&message)), ("zstd", zstd(&message))] {
        let server = Server::start().await;
        let answer = post(&server, Vec::new()).body(body);
        let mut request = answer.build().unwrap();
        request.headers_mut().insert("content-encoding", encoding.parse().unwrap());
        let answer = reqwest::Client::new().execute(request).await.unwrap();
        assert_eq!((answer.status().as_u16(), answer.text().await.unwrap()), (204, String::new()));
        let web = |rest: &str| format!("{{{rest}}}");
        let code = |code: u32| web(&format!("code=\"{code}\", instance=\"web-1:80\", job=\"shop/web\""));
        let other = web("instance=\"web-2:80\", job=\"shop/web\", le=\"+Inf\"");
        assert_eq!(
            written(&server),
            [
                (format!("http_requests_total{}", code(200)), 10, Some(1.0)),
                (format!("http_requests_total{}", code(200)), 20, Some(3.5)),
                ("up{instance=\"web-1:80\", job=\"shop/web\"}".to_owned(), 10, Some(1.0)),
                (format!("a__b_{other}"), 10, Some(f64::INFINITY)),
                (format!("a__b_{other}"), 20, None),
                (format!("http_requests_total{}", code(500)), 10, Some(2.0)),
                ("job:errors:rate5m{}".to_owned(), 30, Some(-0.5)),
                ("servers.web1.load{job=\"/nginx\"}".to_owned(), 30, Some(1.0)),
                ("up{job=\"monitoring/\"}".to_owned(), 30, Some(1.0)),
            ]
        );
    }
}

#[tokio::test]
async fn rejected_samples_are_reported_and_the_rest_is_written() {
    let server = Server::start().await;
    let message = body(vec![
        histogram("sizes{}", Histogram { schema: 99, ..Histogram::default() }),
        series("old{}", &[(-5, 1.0)]),
        series("{}", &[(5, 1.0)]),
        series("up{}", &[(5, 1.0)]),
    ]);
    let answer = post(&server, snappy(&message)).send().await.unwrap();
    let status = answer.status().as_u16();
    let text = answer.text().await.unwrap();
    assert_eq!(status, 400);
    for part in
        ["the schema of a native histogram", "\"sizes\"", "time_unix_nano is 0", "the metric has no name"]
    {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(written(&server), [("up{}".to_owned(), 5, Some(1.0))]);
    let counts = server.state.metrics.snapshot();
    let count = counts.iter().find(|count| count.protocol == Protocol::RemoteWrite).unwrap();
    assert_eq!((count.requests, count.items_accepted, count.items_rejected), (1, 1, 3));
}

#[tokio::test]
async fn an_invalid_request_is_rejected_with_the_reason() {
    let server = Server::with(AdmitOptions { memory_bytes_max: 16 << 20, ..AdmitOptions::default() }).await;
    let message = body(vec![series("up{}", &[(5, 1.0)])]);
    let of_metadata = request(Vec::new()).declare("up", 0, "", "");
    let send = async |body: Vec<u8>, header: (&'static str, &'static str)| {
        let mut request = post(&server, body).build().unwrap();
        request.headers_mut().insert(header.0, header.1.parse().unwrap());
        let answer = reqwest::Client::new().execute(request).await.unwrap();
        let waits = answer.headers().contains_key("retry-after");
        (answer.status().as_u16(), waits, answer.text().await.unwrap())
    };
    // A sample is many times larger once it is decoded.
    let large = series("up{}", &vec![(5, 1.0); 200_000]);
    let plain = ("content-encoding", "snappy");
    let second = ("content-type", "application/x-protobuf;proto=io.prometheus.write.v2.Request");
    for (body, header, status, text) in [
        (snappy(&message), second, 400, "the fields of version 1.0"),
        (
            snappy(&message),
            ("content-type", "application/x-protobuf;proto=v3"),
            415,
            "prometheus.WriteRequest",
        ),
        (gzip(&message), ("content-encoding", "gzip"), 415, "not snappy or zstd"),
        (message.clone(), plain, 400, "not valid snappy"),
        (snappy(&message[..message.len() - 1]), plain, 400, "not a valid protobuf message"),
        // The Snappy header declares 4 GiB.
        (vec![0xff, 0xff, 0xff, 0xff, 0x0f, 0], plain, 400, "larger"),
        (snappy(&message), ("content-type", "text/plain"), 415, "text/plain"),
        (snappy(&body(vec![large])), plain, 400, "memory once decoded"),
        (snappy(&of_metadata.encode_to_vec()), plain, 204, ""),
    ] {
        let answer = send(body, header).await;
        assert_eq!((answer.0, answer.1), (status, false), "{answer:?}");
        assert!(answer.2.contains(text), "{answer:?}");
    }
    assert!(server.ingest.requests.lock().is_empty());

    *server.ingest.error.lock() = Some(WriteError::Unavailable { reason: "no majority".to_owned() });
    let answer = send(snappy(&message), plain).await;
    assert_eq!((answer.0, answer.1, answer.2), (503, true, "unavailable: no majority".to_owned()));
}

#[tokio::test]
async fn an_unsupported_format_is_refused_with_the_supported_ones() {
    const V2: &str = "proto=io.prometheus.write.v2.Request";
    let server = Server::start().await;
    let types = format!(
        "415 accept: application/x-protobuf;{V2}, application/x-protobuf;proto=prometheus.WriteRequest"
    );
    for (parameters, encoding, expected) in [
        ("charset=utf-8".to_owned(), "snappy", "204"),
        (format!("MODE=\"stateless-st\"; {V2}"), "snappy", "204"),
        (format!("{V2};mode=later"), "snappy", types.as_str()),
        (format!("{V2};later=1"), "snappy", types.as_str()),
        ("mode=stateless".to_owned(), "snappy", types.as_str()),
        (V2.to_owned(), "zstd", "415 accept-encoding: snappy"),
        (String::new(), "gzip", "415 accept-encoding: snappy, zstd"),
    ] {
        let post = reqwest::Client::new().post(format!("{}/api/v1/write", server.url()));
        let post = post.header("content-type", format!("application/x-protobuf;{parameters}"));
        let response = post.header("content-encoding", encoding).body(snappy(&[])).send().await.unwrap();
        let mut shown = response.status().as_u16().to_string();
        for (name, value) in response.headers().iter().filter(|(name, _)| name.as_str().starts_with("accept"))
        {
            shown += &format!(" {name}: {}", value.to_str().unwrap());
        }
        assert_eq!(shown, expected, "{parameters} {encoding}");
    }
}

#[tokio::test]
async fn a_sender_with_another_method_can_finish_and_read_the_error() {
    let server = Server::start().await;
    let put = reqwest::Client::new().put(format!("{}/api/v1/write", server.url()));
    let response = put.body(vec![0; 16 << 20]).send().await.unwrap();
    assert_eq!((response.status().as_u16(), response.headers()["allow"].to_str().unwrap()), (405, "POST"));
    assert!(response.text().await.unwrap().contains("needs POST"));
}

#[tokio::test]
async fn every_response_confirms_the_items_that_were_written() {
    for (version, content_type) in VERSIONS.into_iter().zip(CONTENT_TYPES) {
        let server = Server::start().await;
        let send = async |sent: &WriteRequest, version_header: &str| {
            let post = reqwest::Client::new().post(format!("{}/api/v1/write", server.url()));
            let post = post.header("content-type", content_type).header(version_header, "1");
            let response = post.body(snappy(&sent.encode_as(version))).send().await.unwrap();
            let count = |kind| {
                response.headers()[format!("x-prometheus-remote-write-{kind}-written")].to_str().unwrap()
            };
            format!(
                "{} {}",
                response.status().as_u16(),
                ["samples", "histograms", "exemplars"].map(count).join(" ")
            )
        };
        let mut sent = request(vec![
            series("up{}", &[(5, 1.0), (5, 1.0), (6, STALE)]),
            histogram("a{}", Histogram::default()),
            histogram("b{}", Histogram { sum: STALE, ..Histogram::default() }),
            exemplar("up{}", "a=b", 1.0),
        ])
        .declare("up", 2, "Help.", "");
        let prometheus = "x-prometheus-remote-write-version";
        assert_eq!(send(&sent, prometheus).await, "204 3 2 1");
        sent.timeseries.push(exemplar("{}", "a=b", 1.0));
        assert_eq!(send(&sent, prometheus).await, "400 3 2 1");
        assert_eq!(send(&sent, "x-victoriametrics-remote-write-version").await, "204 3 2 1");
        *server.ingest.error.lock() = Some(WriteError::Unavailable { reason: "no majority".to_owned() });
        assert_eq!(send(&sent, prometheus).await, "503 0 0 0");
    }
}
