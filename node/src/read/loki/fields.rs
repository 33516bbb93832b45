//! The `detected_fields` and `detected_field/{name}/values` endpoints, which sample the newest log entries.

use axum::extract::Path;
use axum::response::Response;
use oteld_query::logql::{self, DetectedField, Direction, QueryParameters, QueryResult, detect_fields};
use serde_json::{Value, json};

use super::error::LokiError;
use super::parameters::Parameters;
use super::respond;
use crate::read::execute::logql::{execute, plan};
use crate::read::leaf_client::{LeafOptions, QueryOutcome};

/// Default `line_limit`: the number of log entries sampled for field detection.
const LINES_DEFAULT: usize = 100;

/// Default maximum number of fields or values returned.
const LIMIT_DEFAULT: usize = 1000;

/// Handles `detected_fields`: returns the name, type and cardinality of each field in the sampled log
/// entries.
pub(super) async fn names(parameters: Parameters) -> Result<Response, LokiError> {
    let limit = limit(&parameters)?;
    let body = move |fields: Vec<DetectedField>| json!({"fields": Vec::from_iter(fields.iter().take(limit).map(describe)), "limit": limit});
    respond_with_fields(&parameters, body).await
}

fn describe(field: &DetectedField) -> Value {
    let parsers = (!field.parsers.is_empty()).then_some(&field.parsers);
    let mut body = json!({
        "label": field.label,
        "type": field.kind(),
        "cardinality": field.values.len(),
        "parsers": parsers,
    });
    if !field.json_path.is_empty() {
        body["jsonPath"] = json!(field.json_path);
    }
    body
}

/// Returns the values of one detected field in the sampled log entries.
pub(super) async fn values(Path(name): Path<String>, parameters: Parameters) -> Result<Response, LokiError> {
    let limit = limit(&parameters)?;
    let body = move |fields: Vec<DetectedField>| {
        let field = fields.into_iter().find(|field| field.label == name).unwrap_or_default();
        json!({"values": Vec::from_iter(field.values.into_iter().take(limit)), "limit": limit})
    };
    respond_with_fields(&parameters, body).await
}

/// Returns the parameter `limit`, whose former name is `field_limit`.
fn limit(parameters: &Parameters) -> Result<usize, LokiError> {
    parameters.limit_or(parameters.count("field_limit")?.unwrap_or(LIMIT_DEFAULT))
}

/// Detects the fields, and builds the response from them on the blocking pool.
async fn respond_with_fields(
    parameters: &Parameters,
    body: impl FnOnce(Vec<DetectedField>) -> Value + Send + 'static,
) -> Result<Response, LokiError> {
    let kind = parameters.range()?;
    let query = QueryParameters {
        kind,
        limit: parameters.count("line_limit")?.unwrap_or(LINES_DEFAULT),
        direction: Direction::Backward,
    };
    let plan = plan(&parameters.state, parameters.query()?, query).await?;
    let not_logs = || LokiError::bad("fields are detected in log queries only");
    if !matches!(plan, logql::Plan::Entries(_)) {
        return Err(not_logs());
    }
    let detect = move |found: QueryOutcome<QueryResult>| match found.value {
        QueryResult::Entries(entries) => respond::top_level(body(detect_fields(&entries)), found.incomplete),
        _ => Err(not_logs()),
    };
    execute(&parameters.state, &parameters.tenant, LeafOptions::default(), plan, detect).await
}
