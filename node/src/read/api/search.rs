//! The endpoint that translates a search to LogQL or TraceQL.

use axum::Json;
use axum::response::IntoResponse;
use oteld_api::search::{Condition, SearchParameters, Translation};
use oteld_query::search;

use super::request::{ApiRequest, ApiResult};

pub(super) async fn translate(ApiRequest(context, parameters): ApiRequest<SearchParameters>) -> ApiResult {
    let SearchParameters { signal, q, base } = parameters;
    let limits = context.state.limits.clone();
    let extensions = context.state.leaf_client.search_extensions();
    let translate = move || search::translate(signal, &q, &base, extensions, &limits);
    let found = context.state.env.tasks.blocking(translate).await?;
    let conditions = found.conditions.into_iter().map(|(text, query)| Condition { text, query }).collect();
    Ok(Json(Translation { query: found.query, conditions }).into_response())
}
