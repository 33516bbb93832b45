//! Finds the exception records of a trace, which its spans are shown with.

use std::collections::BTreeMap;

use oteld_api::data::SpanEvent;
use oteld_columnar::model::SpanRow;
use oteld_query::QueryError;
use oteld_query::analysis::errors::join::exception_records;
use oteld_query::analysis::trace::with_margin;
use oteld_query::logql::view::label_name;
use oteld_query::logql::{Direction, Entry, QueryParameters, QueryResult, QueryTime};
use oteld_types::conventions::{EXCEPTION_EVENT, exception_keys};

use super::render::timestamp;
use super::request::Context;
use crate::read::execute::logql::{execute, plan};
use crate::read::leaf_client::{LeafOptions, QueryOutcome};

/// Maximum number of exception records per trace.
const RECORDS_MAX: usize = 1000;

/// Exception records by span id in hexadecimal, the oldest first.
pub(super) type LoggedExceptions = BTreeMap<String, Vec<SpanEvent>>;

/// Reads the records of the trace that `rows` belong to. A failure is only a warning, because the spans are still useful.
pub(super) async fn of_trace(context: &Context, rows: &[SpanRow]) -> QueryOutcome<LoggedExceptions> {
    read(context, rows).await.unwrap_or_else(|error| QueryOutcome {
        incomplete: vec![format!("cannot read the exception records of the trace: {error}")],
        ..QueryOutcome::default()
    })
}

async fn read(context: &Context, rows: &[SpanRow]) -> Result<QueryOutcome<LoggedExceptions>, QueryError> {
    let Some(first) = rows.first() else { return Ok(QueryOutcome::default()) };
    let start = first.span.start_time_unix_nano;
    let end = rows.iter().map(|row| row.span.end_time_unix_nano).fold(start, u64::max);
    let time = with_margin(&(start..end));
    let limit = RECORDS_MAX.min(context.state.limits.entries_max);
    let parameters = QueryParameters {
        kind: QueryTime::Range { start_unix_nano: time.start, end_unix_nano: time.end, step_nanos: 1 },
        limit,
        direction: Direction::Backward,
    };
    let text = format!(r#"{} | trace_id="{}""#, exception_records(), hex::encode(first.span.trace_id));
    let plan = plan(&context.state, text, parameters).await?;
    let convert = move |outcome: QueryOutcome<QueryResult>| {
        let mut outcome = outcome.map(|result| match result {
            QueryResult::Entries(entries) => entries,
            _ => unreachable!("a log query returns entries"),
        });
        if outcome.value.len() == limit {
            outcome
                .incomplete
                .push(format!("only the newest {limit} exception records of the trace are shown"));
        }
        Ok(outcome.map(by_span))
    };
    execute(&context.state, &context.tenant, LeafOptions::default(), plan, convert).await
}

fn by_span(newest_first: Vec<Entry>) -> LoggedExceptions {
    let mut exceptions = LoggedExceptions::new();
    for Entry { time_unix_nano, mut metadata, .. } in newest_first.into_iter().rev() {
        let Some(span_id) = metadata.remove("span_id") else { continue };
        let name = metadata.remove("event_name").unwrap_or_else(|| EXCEPTION_EVENT.to_owned());
        let attribute = |key: &str| Some((key.to_owned(), metadata.remove(&*label_name(key))?.into()));
        let attributes = exception_keys().filter_map(attribute).collect();
        exceptions.entry(span_id).or_default().push(SpanEvent {
            time: timestamp(time_unix_nano),
            name,
            attributes,
        });
    }
    exceptions
}
