//! Loki's `delete` and Prometheus' `delete_series`. They act on the tenant in `X-Scope-OrgID`, and include the end time.

use axum::extract::{FromRequest, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use oteld_api::admin::deletion::{DeleteRows, DeletionStatus};
use oteld_types::Signal;
use serde_json::{Value, json};

use super::Deletions;
use super::http::describe;
use crate::admin::topology::AdminError;
use crate::auth::AuditDetail;
use crate::parameters::{Dialect, ParameterList};
use crate::read::{loki, prometheus};
use crate::tenancy::requested_tenant;

const MILLISECOND_NANOS: u64 = 1_000_000;

pub(super) fn router() -> Router<Deletions> {
    let series = post(delete_series).put(delete_series);
    Router::new()
        .route("/loki/api/v1/delete", post(delete_lines).put(delete_lines).get(list_requests).delete(cancel))
        .route("/api/v1/admin/tsdb/delete_series", series.clone())
        .route("/prometheus/api/v1/admin/tsdb/delete_series", series)
}

/// The parameters in the URL and in the form body of a request.
struct Parameters {
    list: ParameterList,
}

impl<S: Send + Sync> FromRequest<S> for Parameters {
    type Rejection = AdminError;

    async fn from_request(request: Request, _: &S) -> Result<Self, AdminError> {
        let list = ParameterList::of_request(request, Dialect::Deletion).await;
        Ok(Parameters { list: list.map_err(|error| AdminError::Invalid(error.body_text()))? })
    }
}

impl Parameters {
    fn time(&self, name: &str, parse: impl Fn(&str) -> Option<u64>) -> Result<Option<u64>, AdminError> {
        let invalid = |text| {
            AdminError::Invalid(format!("invalid `{name}` {text:?}: expected Unix seconds or RFC 3339"))
        };
        self.list.get(name).map(|text| parse(text).ok_or_else(|| invalid(text))).transpose()
    }
}

fn tenant(headers: &HeaderMap) -> Result<String, AdminError> {
    let tenant = requested_tenant(headers).map_err(|error| AdminError::Invalid(error.to_string()))?;
    Ok(tenant.unwrap_or_default().0.to_string())
}

/// Deletes the rows of each value of the parameter `name`. Nothing changes unless all are valid.
async fn delete(
    deletions: &Deletions,
    template: DeleteRows,
    parameters: &Parameters,
    name: &str,
) -> Result<Response, AdminError> {
    let may_select_all = parameters.list.all("all").any(|value| value == "true");
    let mut valid = Vec::new();
    for query in parameters.list.all(name) {
        let request = DeleteRows { query: query.to_owned(), may_select_all, ..template.clone() };
        valid.push(deletions.validate(request).await?);
    }
    if valid.is_empty() {
        return Err(AdminError::Invalid(format!("the parameter `{name}` is missing")));
    }
    let mut details = Vec::new();
    for deletion in valid {
        details.push(describe(deletions.commit(deletion.clone()).await?, &deletion));
    }
    Ok((Extension(AuditDetail(details.join("; "))), StatusCode::NO_CONTENT).into_response())
}

async fn delete_lines(
    State(deletions): State<Deletions>,
    headers: HeaderMap,
    parameters: Parameters,
) -> Result<Response, AdminError> {
    let start = parameters.time("start", loki::time::parse_time)?;
    let template = DeleteRows {
        tenant: tenant(&headers)?,
        signal: Signal::Logs,
        start_unix_nano: start
            .ok_or_else(|| AdminError::Invalid("the parameter `start` is missing".to_owned()))?,
        end_unix_nano: parameters.time("end", loki::time::parse_time)?.map(|end| end.saturating_add(1)),
        ..DeleteRows::default()
    };
    delete(&deletions, template, &parameters, "query").await
}

async fn list_requests(
    State(deletions): State<Deletions>,
    headers: HeaderMap,
) -> Result<Json<Vec<Value>>, AdminError> {
    let tenant = tenant(&headers)?;
    let seconds = |unix_nano: u64| (unix_nano / MILLISECOND_NANOS) as f64 / 1000.0;
    let is_listed =
        |of: &DeletionStatus| of.tenant == tenant && of.signal == Signal::Logs && of.keep_seconds.is_none();
    let request = |status: DeletionStatus| {
        json!({
            "request_id": status.id.to_string(),
            "start_time": seconds(status.start_unix_nano),
            "end_time": seconds(status.end_unix_nano),
            "query": status.query,
            "status": if status.is_erased() { "processed" } else { "received" },
            "created_at": seconds(status.created_unix_nano),
        })
    };
    Ok(Json(deletions.statuses().await.into_iter().filter(is_listed).map(request).collect()))
}

async fn cancel() -> AdminError {
    AdminError::Invalid("a deletion takes effect at once, and cannot be cancelled".to_owned())
}

async fn delete_series(
    State(deletions): State<Deletions>,
    headers: HeaderMap,
    parameters: Parameters,
) -> Response {
    let parse = |text: &str| {
        Some(u64::try_from(prometheus::parse_time_ms(text)?).unwrap_or(0).saturating_mul(MILLISECOND_NANOS))
    };
    let deleted = async {
        let template = DeleteRows {
            tenant: tenant(&headers)?,
            signal: Signal::Metrics,
            start_unix_nano: parameters.time("start", parse)?.unwrap_or(0),
            end_unix_nano: parameters.time("end", parse)?.map(|end| end.saturating_add(MILLISECOND_NANOS)),
            ..DeleteRows::default()
        };
        delete(&deletions, template, &parameters, "match[]").await
    };
    deleted.await.unwrap_or_else(|error| {
        let kind = if matches!(error, AdminError::Invalid(_)) { "bad_data" } else { "unavailable" };
        let body = Json(json!({"status": "error", "errorType": kind, "error": error.to_string()}));
        (error.into_response().status(), body).into_response()
    })
}
