//! The endpoint for log records, on top of a LogQL log query.

use oteld_api::data::{LogParameters, LogRecord, Logs};
use oteld_query::logql::{Direction, Entry, QueryParameters, QueryResult, QueryTime};
use oteld_query::promql::quoted;
use oteld_query::search::{id_filter, level_filter};
use oteld_query::{QueryError, regexp};
use oteld_types::conventions::display_text;

use super::render::{respond, timestamp};
use super::request::{ApiRequest, ApiResult, invalid};
use crate::read::execute::logql::{execute, plan};
use crate::read::leaf_client::{LeafOptions, QueryOutcome};
use crate::read::traces::trace_id;

const DEFAULT_LIMIT: usize = 100;

pub(super) async fn search(ApiRequest(context, parameters): ApiRequest<LogParameters>) -> ApiResult {
    let state = &context.state;
    let time = context.range(&parameters.start, &parameters.end)?;
    let kind = QueryTime::Range { start_unix_nano: time.start, end_unix_nano: time.end, step_nanos: 1 };
    let query = QueryParameters {
        kind,
        limit: context.limit(parameters.limit, DEFAULT_LIMIT)?,
        direction: Direction::Backward,
    };
    let plan = plan(state, query_text(&parameters)?, query).await?;
    let render = |QueryOutcome { value, incomplete, budget, .. }| {
        let QueryResult::Entries(entries) = value else { unreachable!("a log query returns entries") };
        let body = Logs { logs: entries.into_iter().map(convert).collect(), warnings: incomplete };
        respond(&body, &body.warnings, budget)
    };
    Ok(execute(state, &context.tenant, LeafOptions::default(), plan, render).await?)
}

fn query_text(parameters: &LogParameters) -> Result<String, QueryError> {
    // Every stream has a service name, if only `unknown_service`.
    let mut text = match &parameters.service {
        Some(service) if service.is_empty() => return Err(invalid("service", "it is empty")),
        Some(service) => format!("{{service_name={}}}", quoted(service)),
        None => r#"{service_name=~".+"}"#.to_owned(),
    };
    if let Some(level) = &parameters.level {
        text += &format!(" | {}", level_filter(level, false));
    }
    if let Some(id) = &parameters.trace_id {
        let id = trace_id(id).map_err(|error| invalid("trace_id", error))?;
        text += &format!(" | {}", id_filter("trace_id", &hex::encode(id), false));
    }
    if let Some(part) = &parameters.q {
        text += &format!(" |~ {}", quoted(&format!("(?i){}", regexp::escape(part))));
    }
    Ok(text)
}

fn convert(Entry { time_unix_nano, line, stream, metadata: mut labels, .. }: Entry) -> LogRecord {
    labels.extend(stream.iter().map(|(name, value)| (name.clone(), value.clone())));
    LogRecord {
        time: timestamp(time_unix_nano),
        service: labels.remove("service_name").unwrap_or_default(),
        level: labels.remove("detected_level").unwrap_or_default(),
        body: if line.is_empty() {
            display_text("", |name| labels.get(name).map(String::as_str)).into_owned()
        } else {
            line
        },
        trace_id: labels.remove("trace_id"),
        labels,
    }
}
