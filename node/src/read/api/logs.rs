//! The endpoint for log records, on top of a LogQL log query.

use std::ops::Range;

use oteld_api::data::{LogParameters, LogRecord, Logs};
use oteld_query::logql::{Direction, Entry, QueryParameters, QueryResult, QueryTime};
use oteld_query::promql::quoted;
use oteld_query::search::{id_filter, level_filter};
use oteld_query::{QueryError, regexp};
use oteld_types::conventions::display_text;

use super::render::{respond, timestamp};
use super::request::{ApiRequest, ApiResult, Context, invalid};
use crate::read::execute::logql::{execute, plan};
use crate::read::leaf_client::{LeafOptions, QueryOutcome};
use crate::read::traces::trace_id;

const DEFAULT_LIMIT: usize = 100;

pub(super) async fn search(ApiRequest(context, parameters): ApiRequest<LogParameters>) -> ApiResult {
    let time = context.range(&parameters.start, &parameters.end)?;
    let limit = context.limit(parameters.limit, DEFAULT_LIMIT)?;
    if parameters.service.as_deref() == Some("") {
        return Err(invalid("service", "it is empty").into());
    }
    let id = parameters
        .trace_id
        .as_deref()
        .map(trace_id)
        .transpose()
        .map_err(|error| invalid("trace_id", error))?;
    let id = id.map(hex::encode);
    let filter = LogFilter {
        service: parameters.service.as_deref(),
        level: parameters.level.as_deref(),
        trace_id: id.as_deref(),
        text: parameters.q.as_deref(),
    };
    let render = |QueryOutcome { value: logs, incomplete, budget, .. }| {
        let body = Logs { logs, warnings: incomplete };
        respond(&body, &body.warnings, budget)
    };
    Ok(newest(&context, filter.query(), time, limit, render).await?)
}

/// Selects log records. An absent field selects all.
#[derive(Clone, Copy, Default)]
pub(super) struct LogFilter<'a> {
    pub service: Option<&'a str>,
    pub level: Option<&'a str>,
    /// 32 hexadecimal digits.
    pub trace_id: Option<&'a str>,
    /// A part of the line, in any case.
    pub text: Option<&'a str>,
}

impl LogFilter<'_> {
    /// Returns the LogQL query.
    pub(super) fn query(&self) -> String {
        // Every stream has a service name, if only `unknown_service`.
        let mut query = match self.service {
            Some(service) => format!("{{service_name={}}}", quoted(service)),
            None => r#"{service_name=~".+"}"#.to_owned(),
        };
        if let Some(level) = self.level {
            query += &format!(" | {}", level_filter(level, false));
        }
        if let Some(id) = self.trace_id {
            query += &format!(" | {}", id_filter("trace_id", id, false));
        }
        if let Some(part) = self.text {
            query += &format!(" |~ {}", quoted(&format!("(?i){}", regexp::escape(part))));
        }
        query
    }
}

/// Reads the newest records of a log query, and passes them to `finish` on the blocking pool.
pub(super) async fn newest<T: Send + 'static>(
    context: &Context,
    query: String,
    time_unix_nano: Range<u64>,
    limit: usize,
    finish: fn(QueryOutcome<Vec<LogRecord>>) -> Result<T, QueryError>,
) -> Result<T, QueryError> {
    let Range { start: start_unix_nano, end: end_unix_nano } = time_unix_nano;
    let kind = QueryTime::Range { start_unix_nano, end_unix_nano, step_nanos: 1 };
    let plan =
        plan(&context.state, query, QueryParameters { kind, limit, direction: Direction::Backward }).await?;
    let records = |result| {
        let QueryResult::Entries(entries) = result else { unreachable!("a log query returns entries") };
        Vec::from_iter(entries.into_iter().map(convert))
    };
    let finish = move |outcome: QueryOutcome<QueryResult>| finish(outcome.map(records));
    execute(&context.state, &context.tenant, LeafOptions::default(), plan, finish).await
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
