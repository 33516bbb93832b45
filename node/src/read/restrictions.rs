//! Rejects the requests that ask for a restriction of their result which oteld does not apply.
//!
//! Proxies enforce access rules by adding headers and parameters. If oteld ignored one, the caller would see too much, and
//! a caller that merges shards would count everything several times. Other unknown parameters stay ignored, because
//! clients send hints for many servers.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Form, FromRequest, Query, Request};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http::request::Parts;
use http::{Method, StatusCode, header};
use tokio::time::timeout;

use crate::rejection::reject;
use crate::tenancy::RequestContext;

type Pairs = Vec<(String, String)>;

/// A client that stalls while it sends a form must not keep its query permit.
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
/// Same as the limit of the handlers' form extractor.
const FORM_BYTES_MAX: usize = 2 << 20;

/// The label policies of Grafana's enterprise servers, Loki's limits per request, and Mimir's selection of stores.
const HEADERS: [&str; 3] = ["X-Prom-Label-Policy", "X-Loki-Query-Limits", "X-Filter-Queryables"];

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

/// Middleware that buffers the body, and responds with 400 if the request has an unsupported restriction.
pub(crate) async fn reject_unsupported(request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let checked = match timeout(FORM_TIMEOUT, to_bytes(body, FORM_BYTES_MAX)).await {
        Ok(Ok(form)) => check(&head, &form).await.map(|()| form),
        _ => Err("the request body is too large, or did not arrive in time".to_owned()),
    };
    match checked {
        Ok(form) => next.run(Request::from_parts(head, form.into())).await,
        Err(message) => {
            reject(Request::from_parts(head, Body::empty()), StatusCode::BAD_REQUEST, &message).await
        }
    }
}

async fn check(head: &Parts, form: &Bytes) -> Result<(), String> {
    check_headers(head)?;
    let Query(mut pairs) = Query::<Pairs>::try_from_uri(&head.uri).map_err(|error| error.body_text())?;
    let path = head.uri.path();
    let path = path.strip_prefix("/prometheus").unwrap_or(path);
    // The body of a remote read is protobuf.
    if !form.is_empty() && path != "/api/v1/read" {
        pairs.extend(parse_form(head, form).await.ok_or(
            "cannot read parameters from the request body: send them in the URL, or by POST as \
             application/x-www-form-urlencoded",
        )?);
    }
    pairs.iter().try_for_each(|(name, value)| check_parameter(path, name, value))
}

fn check_headers(head: &Parts) -> Result<(), String> {
    let values = |name: &str| head.headers.get_all(name).into_iter().filter(|value| !value.is_empty());
    if let Some(name) = HEADERS.into_iter().find(|name| values(name).next().is_some()) {
        return Err(unsupported(&format!("the header {name}")));
    }
    // The handler reports an invalid tenant.
    let Ok(tenant) = RequestContext::of(&head.extensions).tenant() else { return Ok(()) };
    let expected = TENANT_HEADERS.map(|name| (name, &*tenant.0));
    let mut expected = expected.into_iter().chain(NUMERIC_TENANT_HEADERS.map(|name| (name, "0")));
    match expected.find(|(name, neutral)| values(name).any(|value| value != *neutral)) {
        Some((name, _)) => {
            Err(format!("the header {name} is not supported: select the tenant with X-Scope-OrgID"))
        }
        None => Ok(()),
    }
}

/// Returns `None` if the handlers would not read the body.
async fn parse_form(head: &Parts, form: &Bytes) -> Option<Pairs> {
    let content_type = head.headers.get(header::CONTENT_TYPE).filter(|_| head.method == Method::POST)?;
    let request =
        Request::post("/").header(header::CONTENT_TYPE, content_type).body(Body::from(form.clone()));
    Form::from_request(request.ok()?, &()).await.ok().map(|Form(pairs)| pairs)
}

fn check_parameter(path: &str, name: &str, value: &str) -> Result<(), String> {
    let bare = name.strip_suffix("[]").unwrap_or(name);
    let is_listed =
        PARAMETERS.iter().any(|(prefix, names)| path.starts_with(prefix) && names.contains(&bare));
    let is_neutral = matches!((bare, value), (_, "") | ("mode", "all") | ("offset" | "maxSeries", "0"));
    if is_listed && !is_neutral {
        return Err(unsupported(&format!("the parameter `{name}` of this endpoint")));
    }
    match SHARD_LABELS
        .into_iter()
        .find(|label| matches!(bare, "query" | "match") && has_matcher(value, label))
    {
        Some(label) => Err(unsupported(&format!("the matcher `{label}`"))),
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

fn unsupported(restriction: &str) -> String {
    format!("{restriction} is not supported, and the result would be wrong without it")
}
