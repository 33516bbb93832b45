//! Tests that a request which loses rows to a limit can be retried through another front (PROTOCOL, F4).

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use http::Request;
use oteld::quota::{NodeMemory, QuotaOptions, Tenants};
use oteld::tenancy::with_context;
use oteld::write::receive::{ReceiveState, http_router};
use oteld_cluster::state::ClusterState;
use oteld_columnar::model::{RequestId, Signal};
use oteld_columnar::page::LogKey;
use serde_json::json;
use tokio::sync::watch;
use tower::ServiceExt;

use crate::otlp::server::Server;

/// Returns a front that has room for two resources.
fn tiny_front(server: &Server) -> ReceiveState {
    let state = ClusterState { cluster: Some(Default::default()), ..ClusterState::default() };
    let memory = NodeMemory { budget_bytes: 1, has_storage: true };
    let tenants =
        Tenants::new(watch::channel(Arc::new(state)).1, QuotaOptions { memory, ..Default::default() });
    ReceiveState { tenants: Arc::new(tenants), ..server.state.clone() }
}

/// Sends one record of each of three services. Returns the response, and the id and the keys that were written.
async fn send(
    server: &Server,
    front: &ReceiveState,
    time_unix_nano: u64,
) -> (String, RequestId, Vec<LogKey>) {
    let group = |service: &str| {
        let record = json!({ "timeUnixNano": time_unix_nano.to_string(), "body": { "stringValue": "line" } });
        let name = json!({ "key": "service.name", "value": { "stringValue": service } });
        json!({ "resource": { "attributes": [name] }, "scopeLogs": [{ "logRecords": [record] }] })
    };
    let groups = ["a", "b", "c"].map(group);
    let body = Body::from(json!({ "resourceLogs": groups }).to_string());
    let request = Request::post("/v1/logs").header("content-type", "application/json");
    let request = request.header("idempotency-key", "key").body(body).unwrap();
    let response = with_context(http_router(front.clone())).oneshot(request).await.unwrap();
    assert_eq!(response.status(), 200);
    let response = to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let written = server.only();
    let keys = written.rows.records(Signal::Logs).unwrap().log_keys().collect();
    (String::from_utf8_lossy(&response).into_owned(), written.id, keys)
}

#[tokio::test]
async fn refused_resource_changes_the_request_id_but_no_record_key() {
    let server = Server::start().await;
    let tiny = tiny_front(&server);
    let now = server.state.clock.now_unix_nanos();
    let (_, whole_id, whole_keys) = send(&server, &server.state, now).await;
    let (response, id, keys) = send(&server, &tiny, now).await;
    assert!(response.contains("1 rejected: new resources"), "{response}");
    assert_eq!(keys, whole_keys[..2]);
    assert_ne!(id, whole_id);
    assert_eq!(id.0 as u64, whole_id.0 as u64, "these bits select the shard");
    assert_eq!(send(&server, &tiny, now).await, (response, id, keys));
}

#[tokio::test]
async fn request_with_undated_records_is_not_split() {
    let server = Server::start().await;
    // The keys include the arrival time, which this server does not keep.
    let (response, id, keys) = send(&server, &tiny_front(&server), 0).await;
    let (_, whole_id, _) = send(&server, &server.state, 0).await;
    assert_eq!((&*response, id, keys.len()), ("{}", whole_id, 3));
}
