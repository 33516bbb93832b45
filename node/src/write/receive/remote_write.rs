//! Prometheus remote write 1.0 and 2.0: `POST /api/v1/write`. See `docs/ingest-remote-write.md`.

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderName, StatusCode};
use oteld_columnar::model::Signal;
use oteld_ingest::decode::{RemoteWriteVersion, WrittenCounts};

use super::acknowledge::acknowledge;
use super::body::Encoding;
use super::failure::Failure;
use super::http::{PROTOBUF, receive_export, refuse, retry_after, unsupported};
use super::metrics::Protocol;
use super::{Export, ReceiveState};
use crate::rejection::reject;

/// Sent by vmagent and vmalert while they compress with zstd.
const VICTORIA_METRICS_VERSION: &str = "x-victoriametrics-remote-write-version";

const MESSAGE_V1: &str = "prometheus.WriteRequest";
const MESSAGE_V2: &str = "io.prometheus.write.v2.Request";
/// The values of the parameter `mode`. Each is a promise of a 2.0 sender, and oteld needs none of them.
const MODES: [&str; 3] = ["none", "stateless", "stateless-st"];

/// Serves remote write at Prometheus's standard path, and also under the `/prometheus` prefix.
pub fn remote_write_router(state: ReceiveState) -> Router {
    let route = || {
        post(
            |State(state): State<ReceiveState>, request: Request| async move { handle(&state, request).await },
        )
        .fallback(|request: Request| reject(request, StatusCode::METHOD_NOT_ALLOWED, "remote write needs POST"))
    };
    let router = Router::new().route("/api/v1/write", route()).route("/prometheus/api/v1/write", route());
    router.with_state(state)
}

async fn handle(state: &ReceiveState, request: Request) -> Response {
    let (parts, mut body) = request.into_parts();
    state.metrics.of(Signal::Metrics, Protocol::RemoteWrite).requested();
    let outcome = match export_of(state, &parts) {
        Ok(export) => receive_export(state, export, &parts, &mut body).await,
        Err(failure) => Err(failure),
    };
    state.count(Signal::Metrics, Protocol::RemoteWrite, &parts, &outcome);
    let (written, response) = match outcome {
        Ok(ingested) => {
            // After a 400, vmagent resends the request and gives up zstd.
            let tolerates_error = !parts.headers.contains_key(VICTORIA_METRICS_VERSION);
            (ingested.written, acknowledge(&ingested, tolerates_error))
        }
        Err(failure) => {
            refuse(state, &failure, &parts, &mut body).await;
            let status = status_of(&failure);
            let formats = (status == StatusCode::UNSUPPORTED_MEDIA_TYPE).then(|| [supported_formats(&parts)]);
            (None, (status, retry_after(&failure), formats, failure.message).into_response())
        }
    };
    // Whatever the status, a 2.0 sender counts the items that these headers do not confirm as failed.
    let WrittenCounts { samples, histograms, exemplars } = written.unwrap_or_default();
    let headers = [
        ("x-prometheus-remote-write-samples-written", samples),
        ("x-prometheus-remote-write-histograms-written", histograms),
        ("x-prometheus-remote-write-exemplars-written", exemplars),
    ];
    (headers, response).into_response()
}

/// Maps a failure to a status that makes remote write clients retry only when that can help. Prometheus drops
/// the data on any 4xx, whereas vmagent retries most 4xx.
fn status_of(failure: &Failure) -> StatusCode {
    match failure.http {
        StatusCode::PAYLOAD_TOO_LARGE => StatusCode::BAD_REQUEST,
        StatusCode::REQUEST_TIMEOUT => StatusCode::SERVICE_UNAVAILABLE,
        other => other,
    }
}

/// Returns the header that tells the sender of an unsupported request what to send instead (RFC 7694).
fn supported_formats(head: &Parts) -> (HeaderName, String) {
    match version_of(header_text(head, CONTENT_TYPE)) {
        Ok(version) => (ACCEPT_ENCODING, encodings_of(version).join(", ")),
        Err(_) => (ACCEPT, format!("{PROTOBUF};proto={MESSAGE_V2}, {PROTOBUF};proto={MESSAGE_V1}")),
    }
}

fn header_text(head: &Parts, name: HeaderName) -> &str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn export_of(state: &ReceiveState, head: &Parts) -> Result<Export, Failure> {
    let version = version_of(header_text(head, CONTENT_TYPE))?;
    let encoding = encoding_of(header_text(head, CONTENT_ENCODING), version)?;
    let mut export = Export::new(Signal::Metrics, Protocol::RemoteWrite, encoding, head)?;
    export.remote_write.version = version;
    export.remote_write.ha_replica_labels = state.ha_replica_labels.clone();
    Ok(export)
}

/// Reads the `proto` parameter. The version header is ignored, as in Prometheus, because some senders omit it.
fn version_of(content_type: &str) -> Result<RemoteWriteVersion, Failure> {
    let mut parts = content_type.split(';').map(str::trim);
    // CSRF protection: browsers send some other content types cross-origin without a preflight.
    if !parts.next().is_some_and(|media_type| media_type.eq_ignore_ascii_case(PROTOBUF)) {
        return Err(unsupported(format!("the Content-Type {content_type:?} is not {PROTOBUF}")));
    }
    let parameters = Vec::from_iter(
        parts
            .filter_map(|part| part.split_once('='))
            .map(|(name, value)| (name.to_ascii_lowercase(), value.trim_matches('"'))),
    );
    let version = match parameters.iter().find(|(name, _)| name == "proto").map(|(_, message)| *message) {
        None | Some(MESSAGE_V1) => RemoteWriteVersion::V1,
        Some(MESSAGE_V2) => RemoteWriteVersion::V2,
        Some(other) => {
            return Err(unsupported(format!("the message {other:?} is not {MESSAGE_V1} or {MESSAGE_V2}")));
        }
    };
    match parameters.iter().find(|(name, value)| !supports_parameter(version, name, value)) {
        Some((name, value)) => Err(unsupported(format!(
            "the Content-Type parameter {name}={value:?} is not supported for this message"
        ))),
        None => Ok(version),
    }
}

/// In 2.0, an unknown parameter could change the meaning of the request. Senders of 1.0 may add any, such as `charset`.
fn supports_parameter(version: RemoteWriteVersion, name: &str, value: &str) -> bool {
    match (version, name) {
        (RemoteWriteVersion::V1, _) => name != "mode",
        (RemoteWriteVersion::V2, "mode") => MODES.contains(&value),
        (RemoteWriteVersion::V2, _) => name == "proto",
    }
}

/// vmagent, which sends 1.0, tries zstd before falling back to Snappy.
fn encodings_of(version: RemoteWriteVersion) -> &'static [&'static str] {
    match version {
        RemoteWriteVersion::V1 => &["snappy", "zstd"],
        RemoteWriteVersion::V2 => &["snappy"],
    }
}

fn encoding_of(content_encoding: &str, version: RemoteWriteVersion) -> Result<Encoding, Failure> {
    let supported = encodings_of(version);
    match content_encoding.trim().to_ascii_lowercase().as_str() {
        "" | "snappy" => Ok(Encoding::Snappy),
        "zstd" if supported.contains(&"zstd") => Ok(Encoding::Zstd),
        other => {
            Err(unsupported(format!("the Content-Encoding {other:?} is not {}", supported.join(" or "))))
        }
    }
}
