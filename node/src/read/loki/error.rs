//! Error responses in Loki's format.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use oteld_query::{QueryError, QueryErrorKind};
use serde_json::json;

/// A Loki API error: HTTP status and message.
#[derive(Debug)]
pub(super) struct LokiError {
    status: StatusCode,
    message: String,
}

impl LokiError {
    pub(super) fn bad(message: impl Into<String>) -> Self {
        LokiError::status(StatusCode::BAD_REQUEST, message)
    }

    pub(super) fn internal(message: impl Into<String>) -> Self {
        LokiError::status(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    pub(super) fn status(status: StatusCode, message: impl Into<String>) -> Self {
        LokiError { status, message: message.into() }
    }
}

impl std::fmt::Display for LokiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<QueryError> for LokiError {
    fn from(error: QueryError) -> Self {
        let status = match error.kind {
            // Loki also reports exceeded limits as client errors.
            QueryErrorKind::BadQuery | QueryErrorKind::Limit => StatusCode::BAD_REQUEST,
            QueryErrorKind::NotSupported => StatusCode::NOT_IMPLEMENTED,
            QueryErrorKind::Timeout => StatusCode::GATEWAY_TIMEOUT,
            QueryErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            QueryErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        LokiError { status, message: error.message }
    }
}

impl IntoResponse for LokiError {
    fn into_response(self) -> Response {
        let LokiError { status, message } = self;
        let body = json!({"code": status.as_u16(), "status": "error", "message": message});
        (status, Json(body)).into_response()
    }
}
