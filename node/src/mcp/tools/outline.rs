//! The `get_trace` tool: the outline of a trace, or the details of some of its spans.

use std::collections::BTreeMap;

use oteld_api::analysis::{BREAKDOWN_PATH, Breakdown};
use oteld_api::data::{DroppedCounts, Span, Spans, TRACE_PATH};
use oteld_api::span_tree::depth_first;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::super::call::{ApiFailure, Call};
use super::super::report::{LONG_TEXT_BYTES_MAX, duration, short, shorten, time};
use super::traces::overview;
use super::{Tool, invalid, trace_id};
use crate::read::loki::time::parse_time;

/// The number of spans whose details one call shows.
const DETAILED_SPANS_MAX: usize = 10;
/// Deeper spans are not indented further.
const INDENT_MAX: usize = 24;
/// Room for the notes after the outline, in bytes.
const NOTE_BYTES: usize = 1500;
/// A span is marked as critical if it has this share of the root's duration.
const CRITICAL_SHARE_MIN: f64 = 0.05;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GetTrace {
    trace_id: String,
    /// Shows the events, attributes, links and resource of up to 10 spans, instead of the outline.
    span_ids: Option<Vec<String>>,
}

impl Tool for GetTrace {
    const NAME: &str = "get_trace";
    const DESCRIPTION: &str = "Show a trace as a tree of spans, with their errors and the critical path. With `span_ids`, \
        show all attributes and events of these spans.";
    const DEFAULT_START: Option<&str> = None;
    const EXAMPLE: &str =
        r#"{"trace_id": "4bf92f3577b34da6a3ce929d0e0e4736", "span_ids": ["00f067aa0ba902b7"]}"#;

    async fn run(self, call: &mut Call) -> Result<(), ApiFailure> {
        let id = trace_id(&self.trace_id)?;
        let Spans { spans, .. } = call.get_without_range(&TRACE_PATH.replace("{trace_id}", &id), &[]).await?;
        if let Some(span_ids) = self.span_ids.filter(|ids| !ids.is_empty()) {
            return details(call, &spans, &span_ids);
        }
        let breakdown: Breakdown =
            call.get_without_range(&BREAKDOWN_PATH.replace("{trace_id}", &id), &[]).await?;
        call.report.line(overview(&breakdown.trace));
        call.report.line("span id, service: name, start offset, duration; `critical` is its own time on the critical path:");
        let bytes_max = call.report.room().saturating_sub(NOTE_BYTES);
        let repeated = Vec::from_iter(breakdown.repeated_calls.iter().map(|of| {
            let callee = format!("{}: {}", of.call.service, of.call.operation);
            format!(
                "span {} calls {} {} times, in {}",
                of.parent_span_id,
                short(&callee),
                of.calls,
                duration(of.total_ms)
            )
        }));
        let (rows, omitted) = call.blocking(move || outline(&spans, &breakdown, bytes_max)).await;
        call.report.rows(rows, "search for them with search_traces");
        if omitted > 0 {
            call.report.line(format!(
                "[{omitted} spans do not fit; failed, critical and long ones are shown first, below their ancestors]"
            ));
        }
        call.report.rows(repeated, "they are further repeated calls");
        Ok(())
    }
}

/// Returns the rows of the most important spans and their ancestors that fit in `bytes_max`, and the number of others.
fn outline(spans: &[Span], breakdown: &Breakdown, bytes_max: usize) -> (Vec<String>, usize) {
    let critical_min_ms = CRITICAL_SHARE_MIN * breakdown.trace.trace.duration_ms;
    let critical = breakdown.critical_path.iter().filter(|span| span.critical_ms > critical_min_ms);
    let critical = BTreeMap::from_iter(critical.map(|span| (&span.span_id, span.critical_ms)));
    let start_of = |timestamp: &str| parse_time(timestamp).unwrap_or_default();
    let trace_start = start_of(&breakdown.trace.trace.start);
    let order = depth_first(spans);
    let row = |&(span, depth, _): &(&Span, usize, Option<usize>)| {
        let offset_ms = start_of(&span.start).saturating_sub(trace_start) as f64 / 1e6;
        let name = format!("{}: {}", span.service, span.name);
        let indent = " ".repeat(depth.min(INDENT_MAX));
        let mut row = format!(
            "{} {indent}{} +{} {}",
            span.span_id,
            short(&name),
            duration(offset_ms),
            duration(span.duration_ms)
        );
        row.extend(critical.get(&span.span_id).map(|ms| format!(" critical {}", duration(*ms))));
        row.extend(span.error().map(|error| format!(" FAILED {}", short(&error))));
        row.trim_end().to_owned()
    };

    // A span is as important as its most important descendant, and precedes it on a tie.
    let own_rank = |span: &Span| {
        (critical.contains_key(&span.span_id), span.has_failed(), (span.duration_ms * 1e3) as u64)
    };
    let mut ranks = Vec::from_iter(order.iter().map(|(span, ..)| own_rank(span)));
    for (position, (.., parent)) in order.iter().enumerate().rev() {
        parent.iter().for_each(|parent| ranks[*parent] = ranks[*parent].max(ranks[position]));
    }
    let mut positions = Vec::from_iter(0..order.len());
    positions.sort_by_key(|position| std::cmp::Reverse(ranks[*position]));
    let mut bytes = 0;
    let rows = positions.into_iter().map(|position| (position, row(&order[position])));
    let rows = BTreeMap::from_iter(rows.take_while(|(_, row)| {
        bytes += row.len() + 1;
        bytes < bytes_max
    }));
    let omitted = order.len() - rows.len();
    (rows.into_values().collect(), omitted)
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn details(call: &mut Call, spans: &[Span], span_ids: &[String]) -> Result<(), ApiFailure> {
    if span_ids.len() > DETAILED_SPANS_MAX {
        return Err(invalid(format!("`span_ids` may have up to {DETAILED_SPANS_MAX} ids")));
    }
    let pairs = |prefix: &str, attributes: &Map<String, Value>| {
        let pair = |(key, value): (&String, &Value)| {
            format!("  {prefix}{}={}", short(key), shorten(&text(value), LONG_TEXT_BYTES_MAX))
        };
        Vec::from_iter(attributes.iter().map(pair))
    };
    let bytes_max = call.report.room() / span_ids.len();
    for id in span_ids {
        let Some(span) = spans.iter().find(|span| span.span_id.eq_ignore_ascii_case(id)) else {
            call.report.line(format!("The trace has no span {}.", shorten(id, 32)));
            continue;
        };
        let Span { span_id, service, name, kind, start, duration_ms, status, status_message, .. } = span;
        let name = format!("{service}: {name}");
        let heading =
            format!("{span_id} {} ({kind}) {} {}", short(&name), time(start), duration(*duration_ms));
        let mut rows =
            vec![format!("{heading} status={status} {}", short(status_message)).trim_end().to_owned()];
        rows.extend(span.dropped.map(|DroppedCounts { attributes, events, links }| {
            format!("  the sender dropped {attributes} attributes, {events} events and {links} links")
        }));
        for event in &span.events {
            rows.push(format!("  event {} at {}", short(&event.name), time(&event.time)));
            rows.extend(pairs("event.", &event.attributes));
        }
        for record in &span.logged_exceptions {
            rows.push(format!("  log record {} at {}", short(&record.name), time(&record.time)));
            rows.extend(pairs("", &record.attributes));
        }
        rows.extend(pairs("span.", &span.attributes));
        rows.extend(
            span.links
                .iter()
                .map(|link| format!("  link to span {} of trace {}", link.span_id, link.trace_id)),
        );
        rows.extend(pairs("resource.", &span.resource));
        let advice = if span_ids.len() > 1 {
            "ask for fewer spans"
        } else {
            "`fields` lists the values of an attribute"
        };
        call.report.rows_within(bytes_max, rows, advice);
    }
    Ok(())
}
