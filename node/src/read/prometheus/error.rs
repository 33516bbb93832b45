//! Error responses in Prometheus format: `{"status":"error","errorType":…,"error":…}`.

use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use oteld_query::{QueryError, QueryErrorKind};

/// An error with Prometheus' type and HTTP status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ApiError {
    kind: &'static str,
    status: u16,
    message: String,
}

impl ApiError {
    /// Creates a 400 `bad_data` error for an invalid request.
    pub(super) fn bad_data(message: impl Into<String>) -> Self {
        ApiError { kind: "bad_data", status: 400, message: message.into() }
    }

    pub(super) fn bad_parameter(name: &str, message: impl std::fmt::Display) -> Self {
        ApiError::bad_data(format!("invalid parameter {name:?}: {message}"))
    }

    pub(super) fn timeout() -> Self {
        let message = "query timed out in expression evaluation".to_owned();
        ApiError { kind: "timeout", status: 503, message }
    }

    /// Converts an error from parsing or planning a query.
    pub(super) fn planning(error: QueryError) -> Self {
        match error.kind {
            QueryErrorKind::BadQuery => ApiError::bad_data(error.message),
            _ => ApiError::execution(error),
        }
    }

    /// Converts an error from evaluating a syntactically valid query.
    pub(super) fn execution(error: QueryError) -> Self {
        let (kind, status) = match error.kind {
            QueryErrorKind::BadQuery | QueryErrorKind::NotSupported | QueryErrorKind::Limit => {
                ("execution", 422)
            }
            QueryErrorKind::Timeout => ("timeout", 503),
            QueryErrorKind::Unavailable => ("unavailable", 503),
            QueryErrorKind::Internal => ("internal", 500),
        };
        ApiError { kind, status, message: error.message }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = serde_json::json!({ "status": "error", "errorType": self.kind, "error": self.message });
        let status = StatusCode::from_u16(self.status).expect("the statuses above are valid");
        (status, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
    }
}
