//! Loki's `delete` and Prometheus' `delete_series`. They act on the tenant in `X-Scope-OrgID`, and include the end time.

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use oteld_api::admin::deletion::{DeleteRows, DeletionStatus};
use oteld_types::Signal;
use serde_json::{Value, json};

use super::Deletions;
use super::http::describe;
use super::refusal::Refusal;
use super::request::{Parameters, tenant};
use crate::auth::AuditDetail;
use crate::gatherer::AdminError;
use crate::read::{loki, prometheus};

const MILLISECOND_NANOS: u64 = 1_000_000;

pub(super) fn router() -> Router<Deletions> {
    let series = post(delete_series).put(delete_series);
    Router::new()
        .route("/loki/api/v1/delete", post(delete_lines).put(delete_lines).get(list_requests).delete(cancel))
        .route("/api/v1/admin/tsdb/delete_series", series.clone())
        .route("/prometheus/api/v1/admin/tsdb/delete_series", series)
}

/// Deletes the rows of each value of the parameter `name`. Nothing changes unless all are valid.
async fn delete(
    deletions: &Deletions,
    template: DeleteRows,
    parameters: &Parameters,
    name: &'static str,
) -> Result<Response, AdminError> {
    let may_select_all = parameters.list.all("all").any(|value| value == "true");
    let mut plans = Vec::new();
    for query in parameters.list.all(name) {
        let request = DeleteRows { query: query.to_owned(), may_select_all, ..template.clone() };
        plans.push(deletions.plan(&request).await?);
    }
    if plans.is_empty() {
        return Err(Refusal::MissingParameter(name).into());
    }
    let mut details = Vec::new();
    for plan in &plans {
        details.push(describe(deletions.commit(plan).await?, plan.deletion()));
    }
    Ok((Extension(AuditDetail(details.join("; "))), StatusCode::NO_CONTENT).into_response())
}

async fn delete_lines(
    State(deletions): State<Deletions>,
    headers: HeaderMap,
    parameters: Parameters,
) -> Result<Response, AdminError> {
    // Loki divides its work by `max_interval`, which selects no rows.
    parameters.check(&["query", "start", "end", "all", "max_interval"])?;
    let start = parameters.time("start", loki::time::parse_time)?;
    let template = DeleteRows {
        tenant: tenant(&headers, None)?,
        signal: Signal::Logs,
        start_unix_nano: start.ok_or(Refusal::MissingParameter("start"))?,
        end_unix_nano: parameters.time("end", loki::time::parse_time)?.map(|end| end.saturating_add(1)),
        ..DeleteRows::default()
    };
    delete(&deletions, template, &parameters, "query").await
}

async fn list_requests(
    State(deletions): State<Deletions>,
    headers: HeaderMap,
) -> Result<Json<Vec<Value>>, AdminError> {
    let tenant = tenant(&headers, None)?;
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
    parameters: Result<Parameters, AdminError>,
) -> Response {
    let parse = |text: &str| {
        Some(u64::try_from(prometheus::parse_time_ms(text)?).ok()?.saturating_mul(MILLISECOND_NANOS))
    };
    let deleted = async {
        let parameters = parameters?;
        parameters.check(&["match[]", "start", "end", "all"])?;
        let template = DeleteRows {
            tenant: tenant(&headers, None)?,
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
