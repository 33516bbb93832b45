//! Health checks of a node: `/healthz`, `/readyz`, `/health`, the gRPC health service, and the client behind `oteld health`.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use oteld_api::data::{HEALTH_PATH, Health, Traffic};
use oteld_env::Env;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tonic::service::Routes;
use tonic_health::ServingStatus;

use crate::readiness::Readiness;

/// Returns the probe routes. `/healthz` always succeeds; `/readyz` and its JSON form `/health` return 503
/// and a reason while the node is not ready. `/health` includes the result of `traffic`.
pub fn router(
    readiness: watch::Receiver<Readiness>,
    traffic: impl Fn() -> Option<Traffic> + Clone + Send + Sync + 'static,
) -> Router {
    Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        // Loki's name, which its clients use for health checks.
        .route("/ready", get(ready))
        // Prometheus' names.
        .route("/-/healthy", get(|| async { "ok\n" }))
        .route("/prometheus/-/healthy", get(|| async { "ok\n" }))
        .route("/-/ready", get(ready))
        .route("/prometheus/-/ready", get(ready))
        .route(HEALTH_PATH, get(async move |State(readiness)| health(&readiness, traffic())))
        .with_state(readiness)
}

fn health(readiness: &watch::Receiver<Readiness>, traffic: Option<Traffic>) -> (StatusCode, Json<Health>) {
    let reason = readiness.borrow().as_ref().err().map(ToString::to_string);
    let (code, status) = if reason.is_none() {
        (StatusCode::OK, "ok")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
    };
    let version = env!("CARGO_PKG_VERSION").to_owned();
    (code, Json(Health { status: status.to_owned(), reason, version, traffic }))
}

async fn ready(State(readiness): State<watch::Receiver<Readiness>>) -> (StatusCode, String) {
    match &*readiness.borrow() {
        Ok(()) => (StatusCode::OK, "ready\n".into()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
    }
}

/// Returns the gRPC health service (`grpc.health.v1`), which reports the node's readiness.
pub fn grpc(env: &Env, mut readiness: watch::Receiver<Readiness>) -> Routes {
    let (reporter, service) = tonic_health::server::health_reporter();
    env.tasks.spawn(async move {
        loop {
            let status = match *readiness.borrow_and_update() {
                Ok(()) => ServingStatus::Serving,
                Err(_) => ServingStatus::NotServing,
            };
            reporter.set_service_status("", status).await;
            if readiness.changed().await.is_err() {
                return;
            }
        }
    });
    Routes::new(service)
}

/// The reason why [`check_ready`] did not find a ready node.
#[derive(Debug, Error)]
pub enum HealthError {
    #[error("{endpoint} did not respond within 3 s")]
    Timeout { endpoint: String },
    #[error("cannot reach {endpoint}: {error}")]
    Unreachable { endpoint: String, error: std::io::Error },
    #[error("{endpoint}: {body}")]
    NotReady { endpoint: String, body: String },
}

/// Requests `/readyz` from the node at `endpoint` (`host:port`).
///
/// # Errors
/// Returns the reason if the node is not ready or cannot be reached.
pub async fn check_ready(env: &Env, endpoint: &str) -> Result<(), HealthError> {
    let exchange = async {
        let mut connection = env.net.connect(endpoint).await?;
        let request = format!("GET /readyz HTTP/1.1\r\nHost: {endpoint}\r\nConnection: close\r\n\r\n");
        connection.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await?;
        Ok::<_, std::io::Error>(answer)
    };
    let answer = tokio::time::timeout(Duration::from_secs(3), exchange).await;
    let answer = answer.map_err(|_| HealthError::Timeout { endpoint: endpoint.to_owned() })?;
    let answer = answer.map_err(|error| HealthError::Unreachable { endpoint: endpoint.to_owned(), error })?;
    if answer.starts_with("HTTP/1.1 200") {
        return Ok(());
    }
    let body = answer.split("\r\n\r\n").nth(1).unwrap_or("empty response").trim();
    Err(HealthError::NotReady { endpoint: endpoint.to_owned(), body: body.to_owned() })
}
