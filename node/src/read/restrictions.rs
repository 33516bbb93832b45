//! Rejects the requests that ask for a restriction of their result which oteld does not apply.
//!
//! Proxies enforce access rules by adding headers and parameters. If oteld ignored one, the caller would see too much, and
//! a caller that merges shards would count everything several times. Other unknown parameters stay ignored, because
//! clients send hints for many servers.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use thiserror::Error;
use tokio::time::timeout;

use crate::parameters::{ParameterList, is_form};
use crate::rejection::reject;
use crate::tenancy::{RequestContext, TenantView};

/// A client that stalls while it sends a form must not keep its query permit.
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
/// Same as the limit of the handlers' form extractor.
const FORM_BYTES_MAX: usize = 2 << 20;

/// Loki's limits per request, and Mimir's selection of stores.
const HEADERS: [&str; 2] = ["X-Loki-Query-Limits", "X-Filter-Queryables"];

/// The tenant headers of Thanos and Jaeger. They are accepted if they name the request's tenant.
const TENANT_HEADERS: [&str; 2] = ["Thanos-Tenant", "X-Tenant"];

/// The tenant headers of VictoriaLogs and VictoriaTraces. They are accepted if they name the default, 0.
const NUMERIC_TENANT_HEADERS: [&str; 2] = ["AccountID", "ProjectID"];

/// The unsupported parameters of the paths that start with a prefix, each with or without the suffix `[]`.
const PARAMETERS: [(&str, &[&str]); 24] = [
    // VictoriaMetrics and VictoriaLogs.
    ("/", &["extra_label", "extra_filters", "extra_stream_filters"]),
    // Thanos and VictoriaMetrics.
    ("/api/v1/", &["storeMatch", "shard_info", "shard", "shards", "max_lookback", "date", "topN"]),
    ("/api/v1/query", &["match"]),
    ("/api/v1/read", &["match"]),
    ("/federate", &["start", "end", "max_lookback"]),
    ("/api/v1/alerts", &["match"]),
    ("/loki/", &["shard", "shards", "storeChunks", "regexp"]),
    ("/loki/api/v1/query", &["match"]),
    ("/loki/api/v1/tail", &["match"]),
    ("/loki/api/v1/label", &["match"]),
    ("/loki/api/v1/detected_", &["match"]),
    ("/loki/api/v1/index/", &["match"]),
    ("/loki/api/v1/patterns", &["match"]),
    ("/loki/api/v1/series", &["query"]),
    // The parts into which Tempo's query frontend splits a request.
    ("/tempo/", &["blockID", "blockStart", "blockEnd", "startPage", "pagesToSearch"]),
    ("/tempo/api/metrics/", &["shard", "of", "shardID", "shardCount", "mode", "maxSeries"]),
    ("/tempo/api/traces/", &["q", "mode"]),
    ("/tempo/api/v2/traces/", &["q", "mode"]),
    ("/jaeger/api/traces", &["spanKind", "offset"]),
    ("/jaeger/api/services", &["spanKind", "start", "end"]),
    ("/jaeger/api/operations", &["start", "end"]),
    ("/jaeger/api/metrics/", &["operation", "tag", "tags"]),
    ("/jaeger/api/v3/services", &["startTime", "endTime"]),
    ("/jaeger/api/v3/dependencies", &["service"]),
];

/// The labels by which selectors of Mimir and Loki select a shard. No stored series has them.
const SHARD_LABELS: [&str; 2] = ["__query_shard__", "__cortex_shard__"];

const WRONG_RESULT: &str = "is not supported, and the result would be wrong without it";

/// The reason why a request is rejected.
#[derive(Debug, Error)]
pub(crate) enum RestrictionError {
    #[error("the request body is too large, or did not arrive in time")]
    IncompleteBody,
    #[error(
        "cannot read parameters from the request body: send them in the URL, or by POST as \
         application/x-www-form-urlencoded"
    )]
    UnreadableBody,
    #[error("the header {0} {WRONG_RESULT}")]
    Header(&'static str),
    #[error("the header {0} is not supported: select the tenant with X-Scope-OrgID")]
    TenantHeader(&'static str),
    #[error("the parameter `{0}` of this endpoint {WRONG_RESULT}")]
    Parameter(String),
    #[error("the matcher `{0}` {WRONG_RESULT}")]
    Matcher(&'static str),
}

/// Middleware that buffers the body, and responds with 400 if the request has an unsupported restriction.
pub(crate) async fn reject_unsupported(request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let checked = match timeout(FORM_TIMEOUT, to_bytes(body, FORM_BYTES_MAX)).await {
        Ok(Ok(form)) => check(&head, &form).map(|()| form),
        _ => Err(RestrictionError::IncompleteBody),
    };
    match checked {
        Ok(form) => next.run(Request::from_parts(head, form.into())).await,
        Err(error) => {
            reject(Request::from_parts(head, Body::empty()), StatusCode::BAD_REQUEST, &error.to_string())
                .await
        }
    }
}

fn check(head: &Parts, form: &[u8]) -> Result<(), RestrictionError> {
    // The handler reports an invalid tenant.
    let tenant = RequestContext::of(&head.extensions).view().ok();
    check_headers(&head.headers, tenant.as_ref().map(TenantView::to_string).as_deref())?;
    let mut parameters = ParameterList::of_url(&head.uri);
    let path = head.uri.path();
    let path = path.strip_prefix("/prometheus").unwrap_or(path);
    // The body of a remote read is protobuf.
    if !form.is_empty() && path != "/api/v1/read" {
        // The handlers would not read such a body.
        if head.method != Method::POST || !is_form(&head.headers) {
            return Err(RestrictionError::UnreadableBody);
        }
        parameters.append_form(form);
    }
    parameters.pairs().try_for_each(|(name, value)| check_parameter(path, name, value))
}

/// Rejects the headers that restrict a request, and those that select another tenant than `tenant`, if that is known.
pub(crate) fn check_headers(headers: &HeaderMap, tenant: Option<&str>) -> Result<(), RestrictionError> {
    let values = |name: &str| headers.get_all(name).into_iter().filter(|value| !value.is_empty());
    if let Some(name) = HEADERS.into_iter().find(|name| values(name).next().is_some()) {
        return Err(RestrictionError::Header(name));
    }
    let Some(tenant) = tenant else { return Ok(()) };
    let expected = TENANT_HEADERS.map(|name| (name, tenant));
    let mut expected = expected.into_iter().chain(NUMERIC_TENANT_HEADERS.map(|name| (name, "0")));
    match expected.find(|(name, neutral)| values(name).any(|value| value != *neutral)) {
        Some((name, _)) => Err(RestrictionError::TenantHeader(name)),
        None => Ok(()),
    }
}

fn check_parameter(path: &str, name: &str, value: &str) -> Result<(), RestrictionError> {
    let bare = name.strip_suffix("[]").unwrap_or(name);
    let is_listed =
        PARAMETERS.iter().any(|(prefix, names)| path.starts_with(prefix) && names.contains(&bare));
    let is_neutral = matches!((bare, value), (_, "") | ("mode", "all") | ("offset" | "maxSeries", "0"));
    if is_listed && !is_neutral {
        return Err(RestrictionError::Parameter(name.to_owned()));
    }
    match SHARD_LABELS
        .into_iter()
        .find(|label| matches!(bare, "query" | "match") && has_matcher(value, label))
    {
        Some(label) => Err(RestrictionError::Matcher(label)),
        None => Ok(()),
    }
}

/// Returns whether `label` begins a matcher in the text of a query.
fn has_matcher(query: &str, label: &str) -> bool {
    let is_padding = |c: char| c.is_whitespace() || c == '"';
    query.match_indices(label).any(|(start, _)| {
        query[..start].trim_end_matches(is_padding).ends_with(['{', ','])
            && query[start + label.len()..].trim_start_matches(is_padding).starts_with('=')
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parameters::tests::{FORM, JSON, request};

    #[test]
    fn url_is_checked_before_the_form() {
        let shard = "the parameter `shard` of this endpoint is not supported, and the result would be wrong without it";
        let matcher =
            "the matcher `__query_shard__` is not supported, and the result would be wrong without it";
        let unreadable = "cannot read parameters from the request body: send them in the URL, or by POST as \
                          application/x-www-form-urlencoded";
        for (method, uri, content_type, body, expected) in [
            ("GET", "/api/v1/query?shard=&hint=1", None, "", None),
            ("GET", "/api/v1/query?shard=&shard=1", None, "", Some(shard)),
            ("POST", "/api/v1/query", FORM, "shard=1", Some(shard)),
            ("POST", "/api/v1/query?shard=1", FORM, "date=1", Some(shard)),
            ("POST", "/api/v1/query", FORM, "query={__query_shard__=''}", Some(matcher)),
            ("POST", "/api/v1/query", JSON, "", None),
            ("POST", "/api/v1/query?shard=1", JSON, "{}", Some(unreadable)),
            ("POST", "/api/v1/query", None, "query=up", Some(unreadable)),
            ("GET", "/api/v1/query", FORM, "query=up", Some(unreadable)),
            ("POST", "/prometheus/api/v1/read", None, "shard=1", None),
        ] {
            let (head, _) = request(method, uri, content_type, "").into_parts();
            let error = check(&head, body.as_bytes()).err().map(|error| error.to_string());
            assert_eq!(error.as_deref(), expected, "{method} {uri} {body}");
        }
    }
}
