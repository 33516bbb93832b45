//! `otelctl similar`, `otelctl errors` and `otelctl patterns`.

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use oteld_api::analysis::{
    ErrorParameters, ErrorSource, Errors, SimilarParameters, SimilarTraces, TraceOverview,
};
use oteld_client::analysis::{PatternParameters, Patterns};
use oteld_client::{Client, ClientError};

use crate::options::{RangeArguments, trace_id_argument};
use crate::output::completeness::{self, Limit};
use crate::output::table::{cell, table};
use crate::output::text::{counted, milliseconds, whole_seconds};
use crate::output::{Output, print};

#[derive(Args)]
#[command(after_help = "\
By default, searches one day before and after the trace.

Example:
  otelctl similar 4bf92f3577b34da6a3ce929d0e0e4736 --threshold 0.9 --start 7d")]
pub(crate) struct SimilarArguments {
    #[arg(value_parser = trace_id_argument)]
    trace_id: String,
    /// Require this cosine similarity, from -1 to 1 (default: 0.5).
    #[arg(long, allow_negative_numbers = true)]
    threshold: Option<f64>,
    /// Show this many traces.
    #[arg(long, default_value = "10")]
    limit: usize,
    #[command(flatten)]
    range: RangeArguments,
}

#[derive(Clone, Copy, ValueEnum)]
enum Source {
    Log,
    Span,
}

#[derive(Args)]
#[command(after_help = "\
By default, searches the last hour.

Examples:
  otelctl errors
  otelctl errors 'connection refused' --service checkout --start 1d")]
pub(crate) struct ErrorsArguments {
    /// Select the errors whose messages, stack trace, type or status code contain this text, ignoring case.
    text: Option<String>,
    /// Select the errors of this service.
    #[arg(long)]
    service: Option<String>,
    /// Select only error logs, or only failed spans.
    #[arg(long, value_enum)]
    source: Option<Source>,
    /// Show this many groups.
    #[arg(long, default_value = "20")]
    limit: usize,
    #[command(flatten)]
    range: RangeArguments,
}

#[derive(Args)]
#[command(after_help = "\
By default, summarizes the last hour. To see the lines of a pattern, add |> \"PATTERN\" to the query.

Example:
  otelctl patterns '{service_name=\"checkout\"}' --start 6h")]
pub(crate) struct PatternsArguments {
    /// Summarize the lines that pass this LogQL log query.
    query: String,
    /// Show this many patterns.
    #[arg(long, default_value = "20")]
    limit: usize,
    #[command(flatten)]
    range: RangeArguments,
}

pub(crate) async fn similar(
    client: &Client,
    arguments: &SimilarArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let SimilarArguments { trace_id, threshold, limit, range: RangeArguments { start, end } } = arguments;
    let send = async |limit| {
        let parameters = SimilarParameters {
            threshold: *threshold,
            limit: Some(limit),
            start: start.clone(),
            end: end.clone(),
        };
        client.similar_traces(trace_id, &parameters).await
    };
    let (mut response, limit) = Limit::request(*limit, send).await?;
    response.warnings.extend(limit.apply(&mut response.similar, "traces"));
    print(output, &response, || render_similar(&response));
    Ok(completeness::report(&response.warnings))
}

pub(crate) async fn errors(
    client: &Client,
    arguments: &ErrorsArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let parameters = ErrorParameters {
        q: arguments.text.clone(),
        service: arguments.service.clone(),
        source: arguments.source.map(|source| match source {
            Source::Log => ErrorSource::Log,
            Source::Span => ErrorSource::Span,
        }),
        start: arguments.range.start.clone(),
        end: arguments.range.end.clone(),
        limit: Some(arguments.limit),
    };
    let mut response = client.errors(&parameters).await?;
    if response.groups.len() < response.total_groups {
        response.warnings.push(completeness::truncated(arguments.limit, "groups"));
    }
    print(output, &response, || render_errors(&response));
    Ok(completeness::report(&response.warnings))
}

pub(crate) async fn patterns(
    client: &Client,
    arguments: &PatternsArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let PatternsArguments { query, limit, range: RangeArguments { start, end } } = arguments;
    let send = async |limit| {
        let parameters = PatternParameters {
            query: query.clone(),
            start: start.clone(),
            end: end.clone(),
            limit: Some(limit),
        };
        client.log_patterns(&parameters).await
    };
    let (mut response, limit) = Limit::request(*limit, send).await?;
    response.warnings.extend(limit.apply(&mut response.data, "patterns"));
    print(output, &response, || render_patterns(&response));
    Ok(completeness::report(&response.warnings))
}

pub(super) fn describe_trace(TraceOverview { trace, spans, failed_spans }: &TraceOverview) -> String {
    let root = cell(&format!("{}: {}", trace.service, trace.operation));
    let duration = milliseconds(trace.duration_ms);
    format!(
        "{root} at {} took {duration}, with {spans} spans, of which {failed_spans} failed",
        whole_seconds(&trace.start)
    )
}

fn render_similar(response: &SimilarTraces) -> String {
    let heading = describe_trace(&response.trace);
    if response.similar.is_empty() {
        return format!(
            "{heading}\n\nNo similar traces. Lower --threshold, or widen the range with --start."
        );
    }
    let mut rows =
        table(&["SIMILARITY", "TRACE ID", "START", "DURATION", "SPANS", "FAILED", "ROOT"], &[0, 3, 4, 5]);
    for similar in &response.similar {
        let TraceOverview { trace, spans, failed_spans } = &similar.overview;
        rows.add_row([
            format!("{:.3}", similar.similarity),
            trace.trace_id.clone(),
            whole_seconds(&trace.start),
            milliseconds(trace.duration_ms),
            spans.to_string(),
            failed_spans.to_string(),
            cell(&format!("{}: {}", trace.service, trace.operation)),
        ]);
    }
    format!("{heading}\n\n{}", rows.trim_fmt())
}

fn render_errors(response: &Errors) -> String {
    let heading =
        format!("{} in {}", counted(response.total, "error"), counted(response.total_groups as u64, "group"));
    if response.groups.is_empty() {
        return heading;
    }
    let mut rows =
        table(&["COUNT", "SERVICE", "SOURCE", "FIRST SEEN", "LAST SEEN", "EXAMPLE TRACE", "ERROR"], &[0]);
    for group in &response.groups {
        let prefix = group.exception_type.as_ref().filter(|name| !group.pattern.starts_with(*name));
        let prefix = prefix.map(|name| format!("{name}: ")).unwrap_or_default();
        let mut error = vec![cell(&(prefix + &group.pattern))];
        error.extend(group.exception_message.iter().map(|message| cell(&format!("  {message}"))));
        error.extend(group.root_cause.iter().map(|cause| cell(&format!("  caused by {cause}"))));
        rows.add_row([
            group.count.to_string(),
            cell(&group.service),
            if group.source == ErrorSource::Log { "log" } else { "span" }.to_owned(),
            whole_seconds(&group.first_seen),
            whole_seconds(&group.last_seen),
            group.example_trace_ids.first().map_or("-", String::as_str).to_owned(),
            error.join("\n"),
        ]);
    }
    format!("{heading}\n\n{}", rows.trim_fmt())
}

fn render_patterns(response: &Patterns) -> String {
    if response.data.is_empty() {
        return "No lines.".to_owned();
    }
    let mut rows = table(&["LINES", "LEVEL", "PATTERN"], &[0]);
    for pattern in &response.data {
        let lines: u64 = pattern.samples.iter().map(|(_, count)| count).sum();
        rows.add_row([
            lines.to_string(),
            cell(&pattern.level),
            pattern.pattern.replace(char::is_control, " "),
        ]);
    }
    rows.trim_fmt()
}
