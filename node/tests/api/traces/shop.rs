//! Test fixture: traces of an example shop, and a client that queries them.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use http::Request;
use oteld::read::leaf_client::ReadState;
use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{
    AnyValue, Resource, Rows, Scope, Shard, Span, SpanEvent, SpanLink, SpanRow, Stream, Tenant,
};
use oteld_columnar::scan::RowSet;

use crate::stub::{Health, Reply, StubCluster};

/// Base time of the fixture's traces in Unix seconds: 2026-01-01T00:00:00Z.
pub(crate) const T0: u64 = 1_767_225_600;
const SECOND: u64 = 1_000_000_000;

pub(crate) const GET_TRACE: &str = "000102030405060708090a0b0c0d0e0f";
pub(crate) const BUY_TRACE: &str = "00000000000000000000000000000abc";

pub(crate) struct Api {
    pub(crate) router: Router<ReadState>,
    /// Partial-result warnings that the stub cluster adds to every response.
    pub(crate) incomplete: Vec<String>,
}

impl Api {
    pub(crate) async fn get(&self, uri: &str) -> Reply {
        self.get_with(uri, &[]).await
    }

    pub(crate) async fn get_with(&self, uri: &str, headers: &[(&str, &str)]) -> Reply {
        let cluster = StubCluster {
            rows: shop(),
            shard_max: 1,
            health: Health::Incomplete(self.incomplete.clone()),
            rows_scanned: 4,
            bytes_scanned: 1234,
            ..StubCluster::default()
        };
        let mut request = Request::get(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        cluster.serve(self.router.clone(), request.body(Body::empty()).unwrap()).await
    }
}

pub(crate) fn stream(service: &str) -> Arc<Stream> {
    let attributes = [("host.cpus", AnyValue::Int(8)), ("service.name", service.into())];
    let resource = Resource { attributes: attributes.into_iter().collect(), ..Resource::default() };
    let scope = Scope { name: "lib".into(), version: "1.2".into(), ..Scope::default() };
    let id = stream_id(&Tenant::default(), &resource, &scope);
    Arc::new(Stream { id, resource: Arc::new(resource), scope: Arc::new(scope) })
}

pub(crate) fn bytes_of(trace_id: &str) -> [u8; 16] {
    u128::from_str_radix(trace_id, 16).unwrap().to_be_bytes()
}

/// Builds two traces: a page view with a failed database query (10.000 s to 10.250 s after [`T0`]), and a
/// purchase without a service name (20 s to 21 s).
fn shop() -> RowSet {
    let mut rows = RowSet::default();
    let tenant = Tenant::default();
    let base = (T0 + 10) * SECOND;
    let page = Span {
        trace_id: bytes_of(GET_TRACE),
        span_id: [1; 8],
        flags: 0x101,
        name: "GET /".into(),
        kind: 2,
        start_time_unix_nano: base,
        end_time_unix_nano: base + 250_000_999,
        attributes: page_attributes().into_iter().collect(),
        ..Span::default()
    };
    let query = Span {
        trace_id: bytes_of(GET_TRACE),
        span_id: [2; 8],
        parent_span_id: [1; 8],
        trace_state: "vendor=1".into(),
        name: "SELECT".into(),
        kind: 3,
        start_time_unix_nano: base + 100_000_000,
        end_time_unix_nano: base + 200_000_000,
        events: vec![SpanEvent {
            time_unix_nano: base + 150_000_000,
            name: "exception".into(),
            attributes: [("exception.type", "Timeout")].into_iter().collect(),
            ..SpanEvent::default()
        }],
        links: vec![SpanLink { trace_id: bytes_of(BUY_TRACE), span_id: [7; 8], ..SpanLink::default() }],
        status_code: 2,
        status_message: "timed out".into(),
        ..Span::default()
    };
    let buy = Span {
        trace_id: bytes_of(BUY_TRACE),
        span_id: [7; 8],
        name: "POST /buy".into(),
        start_time_unix_nano: (T0 + 20) * SECOND,
        end_time_unix_nano: (T0 + 21) * SECOND,
        ..Span::default()
    };
    let of = |service, span| SpanRow { stream: stream(service), span };
    rows.add(&tenant, Shard(0), Rows::Traces(vec![of("shop", page), of("db", query)]));
    rows.add(&tenant, Shard(1), Rows::Traces(vec![of("unknown_service", buy)]));
    rows
}

fn page_attributes() -> Vec<(&'static str, AnyValue)> {
    vec![
        ("http.method", "GET".into()),
        ("cached", true.into()),
        ("http.status_code", 200_i64.into()),
        ("big", i64::MAX.into()),
        ("ratio", 0.5.into()),
        ("body", AnyValue::Bytes(Bytes::from_static(b"\x00\xff"))),
        ("list", AnyValue::Array(vec![1_i64.into(), "x".into()])),
    ]
}
