//! Loki's `format_query` endpoint.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use oteld_query::logql;
use serde_json::json;

use super::error::LokiError;
use super::parameters::Parameters;
use super::respond;

/// Validates and formats a query. This endpoint has an error format of its own.
pub(super) async fn query(parameters: Parameters) -> Result<Response, LokiError> {
    let text = parameters.query()?;
    let length_max = parameters.state.limits.query_length_max;
    match parameters.state.env.tasks.blocking(move || logql::format_query(&text, length_max)).await {
        Ok(formatted) => respond::data(formatted, Vec::new()),
        Err(error) => {
            let body = json!({"status": "invalid-query", "error": error.message});
            Ok((StatusCode::BAD_REQUEST, Json(body)).into_response())
        }
    }
}
