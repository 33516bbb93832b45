//! Responds to a durable write in the protocols that have no partial success: remote write and Loki push.

use std::sync::atomic::Ordering;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::request::Parts;

use super::ReceiveState;
use crate::tenancy::RequestContext;
use crate::write::request::IngestOutcome;

const MINUTE_NANOS: u64 = 60_000_000_000;

impl ReceiveState {
    /// Returns 204, or 400 with the reason if items were rejected, as Prometheus and Loki do. A sender that does not
    /// tolerate the error gets 204 if any item was stored, and the reason is logged, at most once a minute.
    pub(super) fn acknowledge(
        &self,
        ingested: IngestOutcome,
        head: &Parts,
        tolerates_error: bool,
    ) -> Response {
        if let Some(rejection) = ingested.rejection.filter(|rejection| rejection.rejected > 0) {
            if tolerates_error || ingested.accepted == 0 {
                return (StatusCode::BAD_REQUEST, rejection.message).into_response();
            }
            let minute = self.clock.now_unix_nanos() / MINUTE_NANOS;
            if self.metrics.rejection_logged_minute.swap(minute, Ordering::Relaxed) != minute
                && let Ok(tenant) = RequestContext::of(&head.extensions).tenant()
            {
                let path = head.uri.path();
                let reason = rejection.message;
                tracing::warn!(tenant = %tenant.0, path, %reason, "rejected items without notifying the sender");
            }
        }
        StatusCode::NO_CONTENT.into_response()
    }
}
