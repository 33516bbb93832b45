//! Decides whether a client of the Prometheus, Loki, Tempo or Jaeger API gets a partial result or an error.
//!
//! Most clients of these APIs hide warnings, and would take a partial result for a complete one. The handlers therefore
//! only flag it, and this middleware replaces their response unless the client has opted in.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::StatusCode;
use oteld_api::data::PARTIAL_RESPONSE_PARAMETER;
use thiserror::Error;

use crate::parameters::{ParameterList, is_form};
use crate::quota::Tenants;
use crate::read::leaf_client::partial_result_message;
use crate::read::profile::recorded_warnings;
use crate::rejection::reject;
use crate::tenancy::RequestContext;

/// The parameters of Thanos and VictoriaMetrics, each with the value that accepts a partial result.
const PARAMETERS: [(&str, bool); 2] = [(PARTIAL_RESPONSE_PARAMETER, true), ("deny_partial_response", false)];

const REMEDY: &str = "to accept partial results, send the parameter `partial_response=true`, or make that the \
    default with `otelctl tenant set TENANT --partial-response allow`";

#[derive(Debug, Error, PartialEq, Eq)]
#[error("invalid parameter `{0}`: expected true or false")]
struct InvalidParameter(&'static str);

/// Middleware that responds with 503 instead of a partial result, unless the request or else its tenant accepts one.
/// It must run within the middlewares that record the profile and that buffer the body.
pub(super) async fn require_opt_in(
    State(tenants): State<Arc<Tenants>>,
    request: Request,
    next: Next,
) -> Response {
    let (head, body) = request.into_parts();
    let body = to_bytes(body, usize::MAX).await.expect("the body is already in memory");
    let mut parameters = ParameterList::of_url(&head.uri);
    if is_form(&head.headers) {
        parameters.append_form(&body);
    }
    // The path determines the format of an error.
    let mut refused = Request::new(Body::empty());
    *refused.uri_mut() = head.uri.clone();
    let is_accepted = match accepts_partial(&parameters) {
        Ok(Some(choice)) => choice,
        // The handler rejects an invalid tenant.
        Ok(None) => {
            let tenant = RequestContext::of(&head.extensions).view();
            tenant.is_ok_and(|view| view.tenants().all(|tenant| tenants.allows_partial_response(&tenant.0)))
        }
        Err(error) => return reject(refused, StatusCode::BAD_REQUEST, &error.to_string()).await,
    };

    let response = next.run(Request::from_parts(head, body.into())).await;
    // Only the fan-out records warnings, so those about the query itself never cause an error.
    let reasons = recorded_warnings();
    if is_accepted || reasons.is_empty() || !response.status().is_success() {
        return response;
    }
    let message = format!("{}; {REMEDY}", partial_result_message(&reasons));
    reject(refused, StatusCode::SERVICE_UNAVAILABLE, &message).await
}

/// Returns whether the parameters accept a partial result; `None` if they do not say. If they conflict, they refuse it.
fn accepts_partial(parameters: &ParameterList) -> Result<Option<bool>, InvalidParameter> {
    let mut choice = None;
    for (name, accepting) in PARAMETERS {
        for text in parameters.all(name) {
            let value = parse_bool(text).ok_or(InvalidParameter(name))?;
            choice = Some(choice.unwrap_or(true) && value == accepting);
        }
    }
    Ok(choice)
}

/// Accepts the spellings of Go's `strconv.ParseBool`, in any case.
fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_parameter_decides_and_a_refusal_wins() {
        for (query, expected) in [
            ("query=up", Ok(None)),
            ("partial_response=", Ok(None)),
            ("partial_response=True", Ok(Some(true))),
            ("partial_response=false", Ok(Some(false))),
            ("deny_partial_response=1", Ok(Some(false))),
            ("deny_partial_response=0", Ok(Some(true))),
            ("partial_response=true&deny_partial_response=1", Ok(Some(false))),
            ("partial_response=false&partial_response=true", Ok(Some(false))),
            ("partial_response=maybe", Err(InvalidParameter("partial_response"))),
        ] {
            assert_eq!(accepts_partial(&ParameterList::of_query(query)), expected, "{query}");
        }
    }
}
