//! Middleware that profiles every query, and returns the profile instead of the result on request.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use http::StatusCode;
use http::header::CACHE_CONTROL;
use oteld_api::profile::{EXPLAIN_HEADER, QueryProfile, StageTime};
use serde_json::Value;
use tokio::time::Instant;

use crate::read::profile::Recorder;
use crate::read::slow_log::SlowLog;
use crate::rejection::reject;
use crate::tenancy::{RequestContext, TenantError};

/// Maximum number of bytes of an error response that are searched for its message.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// Records the request's profile for the slow query log and for [`EXPLAIN_HEADER`].
pub(super) async fn profiled(State(log): State<Arc<SlowLog>>, request: Request, next: Next) -> Response {
    let explain = request.headers().get(EXPLAIN_HEADER).is_some_and(|value| value == "true");
    // The pages that a scan skips would reveal what hidden rows contain.
    if explain && let Err(error @ TenantError::Restricted) = RequestContext::of(request.extensions()).tenant()
    {
        return reject(request, StatusCode::BAD_REQUEST, &format!("cannot explain the query: {error}")).await;
    }
    let recorder = Recorder::default();
    let started = Instant::now();
    // On cancellation the handler is dropped before the entry, so the entry sees the handler's timers.
    let mut entry = log.start(&request, &recorder);
    let response = recorder.scope(next.run(request)).await;
    let status = response.status();
    entry.status = status.as_u16();
    // A live tail switches protocols and has no result to replace.
    if !explain || status.is_informational() {
        return response;
    }
    let mut profile = recorder.lock().profile.clone();
    consume(response, &mut profile).await;
    profile.elapsed_us = started.elapsed().as_micros() as u64;
    (status, [(EXPLAIN_HEADER, "true")], [(CACHE_CONTROL, "no-store")], Json(profile)).into_response()
}

/// Reads a response, which may be serialized lazily, and records its status, size and error message.
async fn consume(response: Response, profile: &mut QueryProfile) {
    let status = response.status();
    let started = Instant::now();
    let mut chunks = response.into_body().into_data_stream();
    let mut error = (!status.is_success()).then(Vec::<u8>::new);
    while let Some(Ok(chunk)) = chunks.next().await {
        profile.response_bytes += chunk.len() as u64;
        if let Some(error) = &mut error {
            error.extend(chunk.iter().take(ERROR_BYTES_MAX - error.len()));
        }
        // The chunks are always ready, so a large result would otherwise block the runtime thread.
        tokio::task::yield_now().await;
    }
    profile.status = status.as_u16();
    profile.error = error.as_deref().map(error_message);
    profile.stages.push(StageTime::new("respond", started.elapsed()));
}

/// Extracts the message from the error response of any query API.
pub(crate) fn error_message(body: &[u8]) -> String {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let message =
        ["/error", "/message", "/errors/0/msg"].iter().find_map(|path| json.pointer(path)?.as_str());
    message.unwrap_or(String::from_utf8_lossy(body).trim()).to_owned()
}
