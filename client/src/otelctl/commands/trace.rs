//! `otelctl trace`: prints the spans of a trace as a tree.

use std::process::ExitCode;

use clap::Args;
use oteld_api::data::Span;
use oteld_api::span_tree::depth_first;
use oteld_client::{Client, ClientError};

use crate::options::trace_id_argument;
use crate::output::table::{cell, table};
use crate::output::text::{counted, escaped, milliseconds};
use crate::output::{Output, completeness, print};
use crate::time;

/// Deeper spans are not indented further.
const INDENT_MAX: usize = 30;

#[derive(Args)]
#[command(after_help = "\
`otelctl diagnose ID` shows the critical path, and `otelctl logs --trace ID` the logs.

Example:
  otelctl trace 4bf92f3577b34da6a3ce929d0e0e4736 --attributes")]
pub(crate) struct TraceArguments {
    #[arg(value_parser = trace_id_argument)]
    trace_id: String,
    /// Also print the attributes, events and links of each span.
    #[arg(short, long)]
    attributes: bool,
}

pub(crate) async fn show(
    client: &Client,
    arguments: &TraceArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let trace = client.trace(&arguments.trace_id).await?;
    print(output, &trace, || render(&trace.spans, arguments.attributes));
    Ok(completeness::report(&trace.warnings))
}

fn render(spans: &[Span], shows_attributes: bool) -> String {
    let start_of = |span: &Span| time::parse_moment(&span.start).unwrap_or_default();
    let start = spans.iter().map(start_of).min().unwrap_or_default();
    let mut rows = table(&["START", "DURATION", "SPAN"], &[0, 1]);
    for (span, depth, parent) in depth_first(spans) {
        let mut heading = format!("{}: {}", cell(&span.service), cell(&span.name));
        if parent.is_none() && span.parent_span_id.is_some() {
            heading += " (its parent is missing)";
        }
        heading.extend(span.error().map(|error| format!("  FAILED {}", cell(&error))));
        let details = if shows_attributes { details(span) } else { Vec::new() };
        let lines = [heading].into_iter().chain(details.iter().map(|line| format!("  | {}", escaped(line))));
        let lines = Vec::from_iter(lines.map(|line| "  ".repeat(depth.min(INDENT_MAX)) + &line));
        let offset_ms = (start_of(span) - start) as f64 / 1e6;
        rows.add_row([milliseconds(offset_ms), milliseconds(span.duration_ms), lines.join("\n")]);
    }
    let failed = spans.iter().filter(|span| span.has_failed()).count();
    format!(
        "{} from {}, {failed} failed\n\n{}",
        counted(spans.len() as u64, "span"),
        time::format(start),
        rows.trim_fmt()
    )
}

fn details(span: &Span) -> Vec<String> {
    let mut lines = Vec::from_iter(span.attributes.iter().map(|(key, value)| format!("{key} = {value}")));
    let events = span.events.iter().map(|event| ("event", event));
    for (noun, event) in events.chain(span.logged_exceptions.iter().map(|record| ("log record", record))) {
        lines.push(format!("{noun} {}", event.name));
        lines.extend(event.attributes.iter().map(|(key, value)| format!("  {key} = {value}")));
    }
    lines.extend(span.links.iter().map(|link| format!("link to the trace {}", link.trace_id)));
    lines
}
