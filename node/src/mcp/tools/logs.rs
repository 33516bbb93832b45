//! The `search_logs` tool.

use std::collections::{BTreeMap, BTreeSet};

use oteld_api::analysis::{BREAKDOWN_PATH, Breakdown};
use oteld_api::data::Time;
use oteld_query::logql::view::label_name;
use oteld_query::logql::{self, ast::Query};
use oteld_types::SearchSignal;
use oteld_types::conventions::{ERROR_MESSAGE, EXCEPTION_TYPE, STACK_TRACE, display_text};
use schemars::JsonSchema;
use serde::Deserialize;

use super::super::call::{ApiFailure, Call, Data, SECOND_NANOS};
use super::super::empty;
use super::super::fields::{ALL_LOGS, Signal};
use super::super::report::{TEXT_BYTES_MAX, short, shorten};
use super::{RowLimit, Tool, invalid, trace_id};
use crate::read::api::{HOUR_NANOS, MINUTE_NANOS, timestamp};
use crate::read::loki::time::parse_time;

/// The logs of a trace are searched from this long before it until this long after it.
const TRACE_MARGIN_NANOS: u64 = 5 * MINUTE_NANOS;
/// The longest text of a line, if there are so few lines that they fit, in bytes.
const LINE_BYTES_MAX: usize = 4000;
/// The attributes that each row shows after its line, if the record has them.
const DETAILS: [&[&str]; 3] = [&["event_name", "trace_id"], EXCEPTION_TYPE, ERROR_MESSAGE];

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SearchLogs {
    /// A search, such as `timeout service:checkout level:error -healthcheck`, or a LogQL log query, such as
    /// `{service_name="checkout"} |= "timeout"`. Text without `{` is a search. Default: all logs.
    query: Option<String>,
    /// Selects the logs of this trace. The range is then the time of the trace by default.
    trace_id: Option<String>,
    /// Counts all matching lines by pattern, instead of listing the newest.
    patterns: Option<bool>,
    /// Further labels and fields to show with each line.
    show: Option<Vec<String>>,
    /// The number of lines or patterns. Default: 20. With fewer lines, more of each is shown.
    limit: Option<usize>,
}

impl Tool for SearchLogs {
    const NAME: &str = "search_logs";
    const DESCRIPTION: &str = "List the newest log lines that match a query or belong to a trace, or summarize all of \
        them as patterns with counts.";
    const EXAMPLE: &str =
        r#"{"query": "{service_name=\"checkout\"} |= \"timeout\" | detected_level=\"error\""}"#;

    async fn run(self, call: &mut Call) -> Result<(), ApiFailure> {
        let limit = RowLimit::new(call, self.limit, 20)?;
        let text = self.query.clone().unwrap_or_else(|| ALL_LOGS.to_owned());
        let mut query = call.translate_search(SearchSignal::Logs, text).await?;
        let text = query.clone();
        let length_max = call.limits().query_length_max;
        let parsed = call.blocking(move || logql::parse(&text, length_max)).await;
        if let Query::Metric(_) = parsed.map_err(|error| invalid(error.message))? {
            return Err(invalid(
                "this query returns time series: use query_metrics with the language `logql`",
            ));
        }
        if let Some(id) = self.trace_id.as_deref().map(trace_id).transpose()? {
            // The line break ends a comment.
            query += &format!("\n| trace_id=\"{id}\"");
            default_to_time_of_trace(call, &id).await;
        }
        call.resolve_range(HOUR_NANOS)?;
        let (heading, rows, advice) = if self.patterns == Some(true) {
            (
                "count, level and pattern, the most frequent first:",
                patterns(call, &query, limit).await?,
                "narrow the query",
            )
        } else {
            let rows = self.lines(call, &query, limit).await?;
            (
                "time, service, level and line, the newest first:",
                rows,
                "set `end` just after the last time, or set `patterns`",
            )
        };
        if rows.is_empty() {
            empty::explain(call, Signal::Logs, &query).await;
        } else {
            call.report.line(heading);
            limit.write(call, rows, advice);
        }
        Ok(())
    }
}

/// Sets the bounds around a trace, unless the caller has set one. Logs can have the id of a trace that is not stored.
async fn default_to_time_of_trace(call: &mut Call, id: &str) {
    if call.bounds != [None, None] {
        return;
    }
    let found = call.get_without_range::<Breakdown>(&BREAKDOWN_PATH.replace("{trace_id}", id), &[]).await;
    let Ok(Breakdown { trace: overview, .. }) = found else { return };
    let Some(start) = parse_time(&overview.trace.start) else { return };
    let end = start.saturating_add((overview.trace.duration_ms * 1e6) as u64);
    call.bounds = [start.saturating_sub(TRACE_MARGIN_NANOS), end.saturating_add(TRACE_MARGIN_NANOS)]
        .map(|unix_nano| Some(Time::from_unix_nano(unix_nano)));
}

impl SearchLogs {
    async fn lines(&self, call: &mut Call, query: &str, limit: RowLimit) -> Result<Vec<String>, ApiFailure> {
        #[derive(Default, Deserialize)]
        struct Streams {
            result: Vec<Stream>,
        }
        #[derive(Deserialize)]
        struct Stream {
            stream: BTreeMap<String, String>,
            values: Vec<(String, String)>,
        }
        let requested = limit.requested.to_string();
        let parameters = [("query", Some(query)), ("limit", Some(&*requested))];
        let streams = call
            .get::<Data<Streams>>("/loki/api/v1/query_range", &parameters)
            .await?
            .data
            .unwrap_or_default();
        let mut entries = Vec::from_iter(streams.result.iter().flat_map(|Stream { stream, values }| {
            values
                .iter()
                .map(move |(unix_nano, line)| (unix_nano.parse::<u64>().unwrap_or_default(), line, stream))
        }));
        entries.sort_by_key(|(unix_nano, ..)| std::cmp::Reverse(*unix_nano));

        let mut shown = BTreeSet::from_iter(self.show.iter().flatten().map(|name| name.replace('.', "_")));
        shown.extend(
            DETAILS
                .into_iter()
                .flatten()
                .filter(|name| **name != "trace_id" || self.trace_id.is_none())
                .map(|name| label_name(name).into_owned()),
        );
        let line_bytes =
            (call.report.room() / 2 / entries.len().max(1)).clamp(TEXT_BYTES_MAX, LINE_BYTES_MAX);
        let row = |(unix_nano, line, labels): (u64, &String, &BTreeMap<String, String>)| {
            let [service, level] =
                ["service_name", "detected_level"].map(|name| labels.get(name).map_or("-", String::as_str));
            let text = display_text(line, |name| labels.get(name).map(String::as_str));
            let mut row = format!(
                "{} {} {} {}",
                // The time is exact, because it leads to the next page.
                timestamp(unix_nano).replace("000000Z", "Z").replace("000Z", "Z").replace(".Z", "Z"),
                short(service),
                short(level),
                shorten(&text, line_bytes)
            );
            let details = labels.iter().filter(|(name, _)| shown.contains(*name));
            row.extend(details.map(|(name, value)| format!(" | {name}={}", shorten(value, line_bytes))));
            for name in STACK_TRACE.iter().map(|key| label_name(key)) {
                if labels.contains_key(&*name) && !shown.contains(&*name) {
                    row += &format!(" | [`show` {name}]");
                }
            }
            row
        };
        Ok(entries.into_iter().map(row).collect())
    }
}

async fn patterns(call: &mut Call, query: &str, limit: RowLimit) -> Result<Vec<String>, ApiFailure> {
    #[derive(Deserialize)]
    struct Pattern {
        pattern: String,
        level: String,
        samples: Vec<(u64, u64)>,
    }
    let requested = limit.requested.to_string();
    let step = format!("{}s", (call.range.end - call.range.start) / SECOND_NANOS + 1);
    let parameters = [("query", Some(query)), ("limit", Some(&*requested)), ("step", Some(&*step))];
    let found = call.get::<Data<Vec<Pattern>>>("/loki/api/v1/patterns", &parameters).await?;
    let row = |Pattern { pattern, level, samples }| {
        format!(
            "{} {} {}",
            samples.iter().map(|(_, count)| count).sum::<u64>(),
            short(&level),
            short(&pattern)
        )
    };
    Ok(found.data.unwrap_or_default().into_iter().map(row).collect())
}
