//! The endpoint that translates a search to LogQL or TraceQL.

use axum::Json;
use axum::response::IntoResponse;
use oteld_api::search::{Condition, SearchParameters, SearchSignal, Translation};
use oteld_query::search::{self, Target};

use super::request::{ApiRequest, ApiResult};

pub(super) async fn translate(ApiRequest(context, parameters): ApiRequest<SearchParameters>) -> ApiResult {
    let SearchParameters { signal, q, base } = parameters;
    let target = match signal {
        SearchSignal::Logs => Target::Logs,
        SearchSignal::Spans => Target::Spans,
    };
    let limits = context.state.limits.clone();
    let found =
        context.state.env.tasks.blocking(move || search::translate(target, &q, &base, &limits)).await?;
    let conditions = found.conditions.into_iter().map(|(text, query)| Condition { text, query }).collect();
    Ok(Json(Translation { query: found.query, conditions }).into_response())
}
