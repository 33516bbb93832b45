//! Tests the headers and statuses of Loki push.

use std::collections::BTreeSet;

use axum::body::Body;
use http::Request;
use oteld::tenancy::with_context;
use oteld::write::receive::loki_router;
use oteld_api::import::COMPLETE_TIMESTAMPS_HEADER;
use oteld_columnar::model::Rows;
use tower::ServiceExt;

use crate::otlp::server::{Server, gzip};

const JSON: (&str, &str) = ("content-type", "application/json; charset=utf-8");
const GZIP: (&str, &str) = ("content-encoding", "gzip");
const ONE_VALID_ENTRY: &[u8] = br#"{"streams":[{"stream":{"a":"b"},"values":[["1","x"],["2"]]}]}"#;

/// Sends a request without the default headers of an HTTP library, as winston-loki does. Returns its status.
async fn push(server: &Server, headers: &[(&str, &str)], body: &[u8]) -> u16 {
    let request = Request::post("/loki/api/v1/push");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let router = with_context(loki_router(server.state.clone()));
    router.oneshot(request.body(Body::from(body.to_vec())).unwrap()).await.unwrap().status().as_u16()
}

#[tokio::test]
async fn client_headers_are_accepted_and_web_forms_rejected() {
    let server = Server::start().await;
    let snappy = &snap::raw::Encoder::new().compress_vec(b"\x0a\x05\x12\x03\x12\x01x").unwrap()[..];
    for (headers, body, status) in [
        (&[JSON][..], ONE_VALID_ENTRY, 204),
        (&[JSON, GZIP], &gzip(ONE_VALID_ENTRY), 204),
        (&[], snappy, 204),
        (&[("content-type", "application/x-snappy"), ("content-encoding", "snappy")], snappy, 204),
        (&[("content-type", "application/x-protobuf"), GZIP], &gzip(snappy), 204),
        (&[JSON], snappy, 400),
        (&[], b"\xff\xff\xff\xff\x07", 413),
        (&[("content-type", "text/plain")], snappy, 415),
        (&[("origin", "https://example.com")], snappy, 415),
    ] {
        assert_eq!(push(&server, headers, body).await, status, "{headers:?}");
        let rows: usize = server.ingest.requests.lock().drain(..).map(|request| request.rows.len()).sum();
        assert_eq!(rows, usize::from(status == 204), "{headers:?}");
    }
    assert_eq!(server.state.metrics.snapshot().iter().map(|count| count.items_rejected).sum::<u64>(), 2);
    assert_eq!(server.state.metrics.undated_entries.get(), 3);
}

#[tokio::test]
async fn rejections_are_reported_to_senders_with_user_agent() {
    let server = Server::start().await;
    let headers = [JSON, ("user-agent", "promtail/3.5")];
    assert_eq!(push(&server, &headers, ONE_VALID_ENTRY).await, 400);
    assert_eq!(server.only().rows.len(), 1);
    assert_eq!(push(&server, &headers, br#"{"streams":[{"values":[["1","x"]]}]}"#).await, 204);
}

#[tokio::test]
async fn only_partial_rejections_are_withheld_from_winston() {
    let server = Server::start().await;
    assert_eq!(push(&server, &[JSON, ("accept", "*/*")], ONE_VALID_ENTRY).await, 400);
    assert_eq!(push(&server, &[JSON], ONE_VALID_ENTRY).await, 204);
    assert_eq!(push(&server, &[JSON], br#"{"streams":[{"values":[["1"]]}]}"#).await, 400);
}

#[tokio::test]
async fn whole_second_entry_is_a_repeat_unless_its_timestamp_is_complete() {
    let server = Server::start().await;
    let body = br#"{"streams":[{"values":[["5000000000","x"]]}]}"#;
    for (headers, distinct) in [(&[JSON][..], 2), (&[JSON, (COMPLETE_TIMESTAMPS_HEADER, "true")], 1)] {
        let mut keys = BTreeSet::new();
        for _ in 0..2 {
            assert_eq!(push(&server, headers, body).await, 204);
            let request = server.only();
            let Rows::Logs(rows) = request.rows.materialize().unwrap() else { panic!("not logs") };
            keys.insert((request.id, rows[0].request, rows[0].ordinal));
        }
        assert_eq!(keys.len(), distinct);
    }
}

#[tokio::test]
async fn deflate_needs_no_zlib_header() {
    let server = Server::start().await;
    let member = gzip(ONE_VALID_ENTRY);
    let raw = &member[10..member.len() - 8];
    assert_eq!(push(&server, &[JSON, ("content-encoding", "deflate")], raw).await, 204);
    assert_eq!(server.only().rows.len(), 1);
}
