//! Parameters, errors and partial responses shared by the Jaeger and Tempo APIs.

use std::convert::Infallible;
use std::ops::{Deref, Range};

use axum::body::Body;
use axum::extract::{FromRequestParts, Request};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};
use oteld_query::duration::parse_duration;
use oteld_query::{QueryError, QueryErrorKind};
use thiserror::Error;

use crate::parameters::{Dialect, ParameterList};
use crate::read::leaf_client::ReadState;
use crate::read::profile::record_form;
use crate::tenancy::{RequestContext, TenantError};

/// The unbounded time range, in Unix nanoseconds.
pub(super) const ALL_TIME: Range<u64> = 0..u64::MAX;

/// HTTP status and message of a failed trace request. Jaeger and Tempo render it differently.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        Failure { status: status_of(&error), message: error.message }
    }
}

impl From<TenantError> for Failure {
    fn from(error: TenantError) -> Self {
        Failure { status: StatusCode::BAD_REQUEST, message: error.to_string() }
    }
}

impl Failure {
    /// Returns the error for a missing trace: 404, or 503 if the result was partial, because the trace may
    /// exist and a 404 could be cached.
    pub(super) fn of_missing_trace(incomplete: &[String]) -> Self {
        match incomplete {
            [] => Failure { status: StatusCode::NOT_FOUND, message: NOT_FOUND.to_owned() },
            _ => Failure { status: StatusCode::SERVICE_UNAVAILABLE, message: incomplete.join("; ") },
        }
    }
}

pub(super) const NOT_FOUND: &str = "trace not found";

/// Adds `Warning` and `Cache-Control: no-store` headers if the result is partial.
pub(super) fn mark_partial(mut response: Response, incomplete: &[String]) -> Response {
    if incomplete.is_empty() {
        return response;
    }
    let text: String = incomplete.join("; ").chars().filter(|c| c.is_ascii_graphic() || *c == ' ').collect();
    let warning = format!("199 oteld \"{}\"", text.replace(['"', '\\'], "'"));
    let headers = response.headers_mut();
    if let Ok(warning) = HeaderValue::from_str(&warning) {
        headers.insert(header::WARNING, warning);
    }
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Sets the status of a search or metrics response: 206 if partial, 503 if partial and empty. The formats
/// cannot flag these as partial and Grafana hides headers, so an empty result would wrongly read as "no
/// matches".
pub(super) fn list_response(
    mut response: Response,
    is_empty: bool,
    incomplete: &[String],
) -> Result<Response, Failure> {
    if !incomplete.is_empty() {
        if is_empty {
            let message = incomplete.join("; ");
            return Err(Failure { status: StatusCode::SERVICE_UNAVAILABLE, message });
        }
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    Ok(mark_partial(response, incomplete))
}

/// The HTTP status of a query's failure. 499 is nginx's "client closed request", which Tempo uses too.
fn status_of(error: &QueryError) -> StatusCode {
    match error.kind {
        QueryErrorKind::BadQuery => StatusCode::BAD_REQUEST,
        QueryErrorKind::NotSupported => StatusCode::NOT_IMPLEMENTED,
        QueryErrorKind::Limit => StatusCode::UNPROCESSABLE_ENTITY,
        QueryErrorKind::Timeout => StatusCode::GATEWAY_TIMEOUT,
        QueryErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        QueryErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Parses a trace id of up to 32 hexadecimal digits, padding shorter ids with leading zeros.
pub(super) fn trace_id(text: &str) -> Result<[u8; 16], QueryError> {
    let bad = |why: &str| QueryError::bad(format!("invalid trace id {text:?}: {why}"));
    if text.is_empty() || text.len() > 32 {
        return Err(bad("expected 1 to 32 hexadecimal digits"));
    }
    // Check explicitly, because `from_str_radix` accepts a sign.
    if !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(bad("it can only contain hexadecimal digits"));
    }
    u128::from_str_radix(text, 16).map(u128::to_be_bytes).map_err(|error| bad(&error.to_string()))
}

/// Parses a non-negative duration into nanoseconds.
pub(super) fn duration(text: &str) -> Result<u64, QueryError> {
    u64::try_from(parse_duration(text)?).map_err(|_| QueryError::bad("a duration cannot be negative"))
}

/// A text that is not an RFC 3339 timestamp.
#[derive(Debug, Error)]
#[error("expected a time like 2026-01-31T12:00:00Z")]
pub(super) struct InvalidTime;

/// Parses an RFC 3339 timestamp into Unix nanoseconds, saturating outside their range.
pub(super) fn rfc3339(text: &str) -> Result<u64, InvalidTime> {
    let time = chrono::DateTime::parse_from_rfc3339(text).map_err(|_| InvalidTime)?;
    let nanos = |seconds: u64| {
        seconds.saturating_mul(1_000_000_000).saturating_add(time.timestamp_subsec_nanos().into())
    };
    Ok(u64::try_from(time.timestamp()).map_or(0, nanos))
}

/// Query string parameters. Empty values count as absent, as in Jaeger and Tempo.
#[derive(Clone, Debug)]
pub(super) struct Params(pub(super) ParameterList);

/// What the handlers of the Jaeger and Tempo APIs need.
pub(super) struct TraceRequest {
    pub state: ReadState,
    pub context: RequestContext,
    pub params: Params,
}

impl FromRequestParts<ReadState> for TraceRequest {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut Parts, state: &ReadState) -> Result<Self, Infallible> {
        let context = RequestContext::of(&head.extensions).clone();
        let params = head.extensions.remove::<Params>();
        let params = params.unwrap_or_else(|| Params(ParameterList::of_url(&head.uri)));
        Ok(TraceRequest { state: state.clone(), context, params })
    }
}

/// Middleware that makes a [`TraceRequest`] include the form of a POST, which can hold a longer query than a URL.
pub(super) async fn read_form(request: Request, next: Next) -> Response {
    if request.method() != Method::POST {
        return next.run(request).await;
    }
    let (mut head, body) = request.into_parts();
    let request = Request::from_parts(head.clone(), body);
    let list = match ParameterList::of_request(request, Dialect::Loki).await {
        Ok(list) => list,
        Err(rejection) => return rejection.into_response(),
    };
    record_form(&list);
    head.extensions.insert(Params(list));
    next.run(Request::from_parts(head, Body::empty())).await
}

impl Deref for Params {
    type Target = ParameterList;

    fn deref(&self) -> &ParameterList {
        &self.0
    }
}

impl Params {
    /// Parses the first value of parameter `name` with `read`, adding the parameter's name to any error.
    pub(super) fn read<T, E: std::fmt::Display>(
        &self,
        name: &str,
        read: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, QueryError> {
        self.get(name)
            .map(|text| {
                read(text)
                    .map_err(|error| QueryError::bad(format!("invalid parameter {name}={text:?}: {error}")))
            })
            .transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_non_empty_value_is_parsed() {
        let invalid = r#"invalid parameter t="now": expected a time like 2026-01-31T12:00:00Z"#;
        for (query, expected) in [
            ("", Ok(None)),
            ("t=", Ok(None)),
            ("t=&t=1970-01-01T00:00:01Z&t=now", Ok(Some(1_000_000_000))),
            ("t=now", Err(QueryError::bad(invalid))),
        ] {
            assert_eq!(Params(ParameterList::of_query(query)).read("t", rfc3339), expected, "{query}");
        }
    }

    #[test]
    fn trace_ids_are_hexadecimal_and_may_be_short() {
        let mut short = [0; 16];
        short[15] = 0xab;
        assert_eq!(trace_id("ab"), Ok(short));
        assert_eq!(trace_id("000102030405060708090A0b0c0d0e0f"), Ok(std::array::from_fn(|i| i as u8)));
        for wrong in ["", "+1", "0x1", "g", "0000000000000000000000000000000000"] {
            assert_eq!(trace_id(wrong).map_err(|error| error.kind), Err(QueryErrorKind::BadQuery), "{wrong}");
        }
    }
}
