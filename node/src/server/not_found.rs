//! Fallback handlers. Unsupported Prometheus and Loki endpoints get an error in that API's format; other
//! paths get a list of the available endpoints.

use axum::Json;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode, Uri};
use serde_json::json;

use crate::rejection::{DRAIN_BYTES_MAX, drain};

const QUERY_PATHS: &str = "This is oteld's query port. It serves:\n\
    \n  /ui/                     the web console\
    \n  /prometheus/api/v1/...   PromQL, for Grafana's Prometheus data source (URL http://HOST:PORT/prometheus)\
    \n  /loki/api/v1/...         LogQL, for its Loki data source (URL http://HOST:PORT)\
    \n  /tempo/api/...           TraceQL and traces, for its Tempo data source (URL http://HOST:PORT/tempo)\
    \n  /jaeger/api/...          traces, for its Jaeger data source (URL http://HOST:PORT/jaeger)\
    \n  /api/v1/{traces,logs,metrics,errors,anomalies}  /spans   plain JSON, described in /api/v1/openapi.json\
    \n  /mcp                     the Model Context Protocol, for AI assistants\
    \n  /api/v1/write            Prometheus remote write\
    \n  /loki/api/v1/push        Loki push\
    \n  /sampling?service=NAME   Jaeger remote sampling\
    \n  /api/v1/admin/...        admin API, used by otelctl\
    \n  /debug/pprof             CPU and heap profiles\
    \n  /health  /healthz  /readyz  /metrics\
    \n\nThe query APIs and remote write are on nodes with the front role. OTLP goes to ports 4317 (gRPC) and 4318 (HTTP).\n";

const OTLP_PATHS: &str = "This is oteld's OTLP/HTTP port. It accepts POST /v1/metrics, /v1/logs and /v1/traces, without \
    a slash at the end; a client's endpoint setting is http://HOST:PORT, to which it adds these paths itself. Prometheus \
    remote write goes to /api/v1/write, Loki push to /loki/api/v1/push, and queries go to port 8081.\n";

const GRPC_PORT: &str = "Request rejected: this oteld port accepts only gRPC. OTLP over HTTP goes to port 4318, \
    queries and Prometheus remote write (/api/v1/write) to port 8081.\n";

const SEND_OTLP: &str = "send OTLP to port 4317 (gRPC) or 4318 (HTTP)";

/// Prometheus API endpoints that oteld does not support.
const PROMETHEUS: [&str; 3] = ["status/walreplay", "features", "notifications"];

/// Loki API endpoints that oteld does not support.
const LOKI: [&str; 2] = ["delete", "cache/generation_numbers"];

/// Handles unknown paths on the query port.
pub(super) async fn query_fallback(method: Method, uri: Uri) -> Response {
    let path = uri.path();
    match unsupported_endpoint(path) {
        Some(Api::Prometheus(message)) => {
            let body = json!({ "status": "error", "errorType": "not_implemented", "error": message });
            (StatusCode::NOT_IMPLEMENTED, Json(body)).into_response()
        }
        Some(Api::Loki(message)) => {
            let body = json!({ "code": 501, "status": "error", "message": message });
            (StatusCode::NOT_IMPLEMENTED, Json(body)).into_response()
        }
        // Prometheus logs the first line.
        None if method == Method::POST => {
            let advice =
                if path.starts_with("/v1/") { SEND_OTLP } else { "remote write goes to /api/v1/write" };
            let text = format!("no endpoint at {path}: {advice}\n\n{QUERY_PATHS}");
            (StatusCode::NOT_FOUND, text).into_response()
        }
        None => (StatusCode::NOT_FOUND, format!("no endpoint at {path}\n\n{QUERY_PATHS}")).into_response(),
    }
}

/// Handles the admin API's paths on the query port, if the admin API has its own listener.
pub(super) async fn admin_elsewhere() -> Response {
    (StatusCode::NOT_FOUND, "the admin API is not served on this port: connect to `listen.admin`\n")
        .into_response()
}

/// Handles a deletion on a node without the front role.
pub(super) async fn needs_front() -> (StatusCode, &'static str) {
    (StatusCode::NOT_FOUND, "only fronts serve this endpoint; connect to a node with the front role\n")
}

/// Handles a restore on a node without the front role.
pub(super) async fn restore_elsewhere(request: Request) -> Response {
    drain(&mut request.into_body(), DRAIN_BYTES_MAX).await;
    (
        StatusCode::NOT_FOUND,
        "cannot restore: this node is not a front; connect to a node with the front role\n",
    )
        .into_response()
}

/// Handles unknown paths on the admin port.
pub(super) async fn admin_fallback(uri: Uri) -> Response {
    let text = format!(
        "no endpoint at {}: this is oteld's admin port; writes go to other ports, and queries to a front\n",
        uri.path()
    );
    (StatusCode::NOT_FOUND, text).into_response()
}

/// Handles unknown paths on the OTLP/HTTP port.
pub(super) async fn otlp_fallback(uri: Uri) -> Response {
    (StatusCode::NOT_FOUND, format!("no endpoint at {}\n\n{OTLP_PATHS}", uri.path())).into_response()
}

/// Handles unknown methods on the OTLP/gRPC port.
pub(super) async fn grpc_fallback() -> Response {
    tonic::Status::unimplemented("").into_http()
}

/// Rejects non-gRPC POST requests. gRPC responds to unknown methods with HTTP 200, which other clients would
/// mistake for success.
pub(super) async fn require_grpc(request: Request, next: Next) -> Response {
    let content = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    if request.method() != Method::POST
        || content.is_some_and(|content| content.starts_with("application/grpc"))
    {
        return next.run(request).await;
    }
    drain(&mut request.into_body(), DRAIN_BYTES_MAX).await;
    (StatusCode::UNSUPPORTED_MEDIA_TYPE, GRPC_PORT).into_response()
}

#[derive(Debug, PartialEq, Eq)]
enum Api {
    Prometheus(String),
    Loki(String),
}

/// Returns the error for a known but unsupported Prometheus or Loki endpoint; `None` for any other path.
fn unsupported_endpoint(path: &str) -> Option<Api> {
    if let Some(call) = path.strip_prefix("/loki/api/v1/") {
        return match call {
            "push" => Some(Api::Loki("Loki push is only accepted by nodes with the front role".to_owned())),
            call if LOKI.contains(&call) => Some(Api::Loki(format!("{path} is not supported"))),
            _ => None,
        };
    }
    let call = path.strip_prefix("/prometheus/api/v1/").or_else(|| path.strip_prefix("/api/v1/"))?;
    match call {
        "write" => {
            Some(Api::Prometheus("remote write is only accepted by nodes with the front role".to_owned()))
        }
        "otlp/v1/metrics" => Some(Api::Prometheus(format!("OTLP is not accepted on this port: {SEND_OTLP}"))),
        call if PROMETHEUS.contains(&call) || call.starts_with("admin/tsdb/") => {
            Some(Api::Prometheus(format!("{path} is not supported")))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::Body;
    use axum::middleware::from_fn;
    use http::Request;
    use http_body_util::BodyExt;
    use tower::ServiceExt;

    use super::*;

    async fn ask(router: Router, path: &str) -> (u16, String) {
        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        let response = router.oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn unknown_and_unsupported_paths_get_helpful_errors() {
        let queries = || Router::new().fallback(query_fallback);
        for (path, status, part) in [
            ("/", 404, "/prometheus/api/v1/"),
            ("/loki/api/v1/push", 501, "nodes with the front role"),
            ("/loki/api/v1/delete", 501, "\"code\":501"),
            ("/prometheus/api/v1/write", 501, "\"status\":\"error\""),
            ("/api/v1/write", 501, "nodes with the front role"),
            ("/api/v1/features", 501, "/api/v1/features"),
            ("/prometheus/api/v1/status/walreplay", 501, "\"errorType\""),
            ("/prometheus/api/v1/nonsense", 404, "no endpoint at"),
        ] {
            let (found, body) = ask(queries(), path).await;
            assert_eq!(found, status, "{path}: {body}");
            assert!(body.contains(part), "{path}: {body}");
        }
        let (status, body) = ask(Router::new().fallback(otlp_fallback), "/v1/logs/").await;
        assert_eq!(status, 404);
        assert!(body.contains("without a slash"), "{body}");
        let grpc = Router::new().fallback(|| async { "taken" }).layer(from_fn(require_grpc));
        assert_eq!(ask(grpc.clone(), "/").await.0, 200, "as load balancers ask");
        let request = Request::post("/v1/logs").body(Body::from("{}")).unwrap();
        assert_eq!(grpc.oneshot(request).await.unwrap().status(), 415);
    }
}
