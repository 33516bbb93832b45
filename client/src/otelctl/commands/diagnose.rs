//! `otelctl diagnose`: ranks the services that changed from a baseline, or shows the critical path of a trace.

use std::process::ExitCode;

use clap::Args;
use oteld_api::analysis::{Anomalies, AnomalyParameters, Breakdown, Call, Evidence, EvidenceKind, Period};
use oteld_api::data::Time;
use oteld_client::{Client, ClientError};

use super::analysis::describe_trace;
use crate::options::{time_argument, trace_id_argument};
use crate::output::completeness::{self, Limit};
use crate::output::table::{cell, table};
use crate::output::text::{milliseconds, printable, whole_seconds};
use crate::output::{Output, print};

/// Spans with a smaller share of the critical path are omitted from its table.
const SHOWN_PERCENT_MIN: f64 = 0.5;
const INDENT_MAX: usize = 20;

#[derive(Args)]
#[command(after_help = "\
Times are ages like 15m, times like 2026-01-31T12:00:00Z, or unix seconds.

Examples:
  otelctl diagnose
  otelctl diagnose --start 30m --baseline-start 25h --baseline-end 24h
  otelctl diagnose 4bf92f3577b34da6a3ce929d0e0e4736")]
pub(crate) struct DiagnoseArguments {
    /// Show the critical path and the repeated calls of this trace instead.
    #[arg(value_parser = trace_id_argument, conflicts_with_all = ["start", "end", "baseline_start", "baseline_end", "limit", "spans_max"])]
    trace_id: Option<String>,
    /// Start the window to examine at this time (default: 15 minutes before its end).
    #[arg(long, visible_alias = "since", value_name = "TIME", value_parser = time_argument)]
    start: Option<Time>,
    /// End the window at this time (default: now).
    #[arg(long, value_name = "TIME", value_parser = time_argument)]
    end: Option<Time>,
    /// Start the baseline at this time (default: one hour before its end).
    #[arg(long, value_name = "TIME", value_parser = time_argument)]
    baseline_start: Option<Time>,
    /// End the baseline at this time (default: the start of the window, or of an incident that lasts into it).
    #[arg(long, value_name = "TIME", value_parser = time_argument)]
    baseline_end: Option<Time>,
    /// Show this many services, and this many repeated calls.
    #[arg(long, default_value = "5")]
    limit: usize,
    /// Compare a sample of about this many spans if there are over twice as many (default: 1000000).
    #[arg(long, value_name = "N")]
    spans_max: Option<u64>,
}

pub(crate) async fn run(
    client: &Client,
    arguments: &DiagnoseArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    if let Some(trace_id) = &arguments.trace_id {
        let breakdown = client.trace_breakdown(trace_id).await?;
        print(output, &breakdown, || render_breakdown(&breakdown));
        return Ok(completeness::report(&breakdown.warnings));
    }
    let parameters = |limit| AnomalyParameters {
        start: arguments.start.clone(),
        end: arguments.end.clone(),
        baseline_start: arguments.baseline_start.clone(),
        baseline_end: arguments.baseline_end.clone(),
        limit: Some(limit),
        traits: None,
        spans_max: arguments.spans_max,
    };
    let (mut anomalies, limit) =
        Limit::request(arguments.limit, async |limit| client.anomalies(&parameters(limit)).await).await?;
    anomalies.warnings.extend(limit.apply(&mut anomalies.services, "services"));
    anomalies.warnings.extend(limit.apply(&mut anomalies.repeated_calls, "repeated calls"));
    print(output, &anomalies, || render_anomalies(&anomalies));
    Ok(completeness::report(&anomalies.warnings))
}

fn describe_call(call: &Call) -> String {
    let parent = cell(&call.parent_operation);
    let child = cell(&call.operation);
    format!("{}: {parent} -> {}: {child}", cell(&call.parent_service), cell(&call.service))
}

fn describe_evidence(Evidence { kind, subject, expected, observed, .. }: &Evidence) -> String {
    let subject = cell(subject);
    let times = || format!("{} instead of {}", milliseconds(*observed), milliseconds(*expected));
    match kind {
        EvidenceKind::LocalLatency => format!("self time {}: {subject}", times()),
        EvidenceKind::CallLatency => format!("call overhead {}: {subject}", times()),
        EvidenceKind::RequestLatency => format!("duration {}: {subject}", times()),
        EvidenceKind::Failures => format!("{observed} failed spans instead of {expected:.0}: {subject}"),
        EvidenceKind::ErrorLogs => format!("{observed} error logs instead of {expected:.0}: {subject}"),
        EvidenceKind::MissingCalls => format!("{observed} calls instead of {expected:.0}: {subject}"),
        EvidenceKind::MissingRequests => format!("no requests instead of {expected:.0}: {subject}"),
        EvidenceKind::MissingSpans => format!("no spans instead of {expected:.0}"),
    }
}

fn render_anomalies(anomalies: &Anomalies) -> String {
    let period = |of: &Period| {
        format!("{} to {}, {} traces", whole_seconds(&of.start), whole_seconds(&of.end), of.traces)
    };
    let mut text =
        format!("window:   {}\nbaseline: {}\n\n", period(&anomalies.window), period(&anomalies.baseline));
    if let Some(note) = anomalies.sample_note() {
        text += &format!("{note} --spans-max sets the size of the sample.\n");
    }
    text += match (anomalies.is_anomalous, anomalies.services.is_empty()) {
        (true, _) => "Anomalies found (marked with !). Services by likelihood of being the cause:\n",
        (false, false) => "No anomalies found. Smaller changes:\n",
        (false, true) => "No anomalies found.\n",
    };
    for (suspect, rank) in anomalies.services.iter().zip(1..) {
        let kind = if suspect.is_peer { "sends no spans, " } else { "" };
        text += &format!("\n{rank}. {} ({kind}score {:.1})\n", cell(&suspect.service), suspect.score);
        for evidence in &suspect.evidence {
            text += &format!(
                "  {} {}\n",
                if evidence.is_anomaly { '!' } else { '-' },
                describe_evidence(evidence)
            );
            if let Some(start) = &evidence.start {
                let daily = if evidence.is_daily { ", as on the previous day" } else { "" };
                text += &format!("    since {}{daily}\n", whole_seconds(start));
            }
            if let Some(spans) = &evidence.spans {
                text += &format!("    {}\n", printable(&spans.to_string()));
            }
        }
        if let Some(id) = suspect.evidence.iter().find_map(|evidence| evidence.example_trace_id.as_ref()) {
            text += &format!("  example: otelctl diagnose {id}\n");
        }
    }
    if anomalies.repeated_calls.is_empty() {
        return text;
    }
    let mut rows =
        table(&["SPANS", "MAX CALLS", "TOTAL", "NEW", "EXAMPLE TRACE", "REPEATED CALL"], &[0, 1, 2]);
    for repeated in &anomalies.repeated_calls {
        rows.add_row([
            repeated.parents.to_string(),
            repeated.calls_max.to_string(),
            milliseconds(repeated.total_ms),
            if repeated.is_new { "yes" } else { "no" }.to_owned(),
            repeated.example_trace_id.clone(),
            describe_call(&repeated.call),
        ]);
    }
    format!("{text}\n{}", rows.trim_fmt())
}

fn render_breakdown(breakdown: &Breakdown) -> String {
    let total_ms =
        breakdown.critical_path.iter().map(|span| span.critical_ms).sum::<f64>().max(f64::MIN_POSITIVE);
    let mut path = table(&["SELF", "SHARE", "DURATION", "CRITICAL PATH"], &[0, 1, 2]);
    let mut omitted = 0;
    for span in &breakdown.critical_path {
        if span.depth > 0 && 100.0 * span.duration_ms < SHOWN_PERCENT_MIN * total_ms {
            omitted += 1;
            continue;
        }
        path.add_row([
            milliseconds(span.critical_ms),
            format!("{:.0} %", 100.0 * span.critical_ms / total_ms),
            milliseconds(span.duration_ms),
            " ".repeat(span.depth.min(INDENT_MAX)) + &cell(&format!("{}: {}", span.service, span.operation)),
        ]);
    }
    let mut parts = vec![describe_trace(&breakdown.trace), path.trim_fmt()];
    parts.extend((omitted > 0).then(|| format!("{omitted} short spans are omitted; -o json lists them.")));
    let mut calls = table(&["CALLS", "TOTAL", "REPEATED CALL"], &[0, 1]);
    for repeated in &breakdown.repeated_calls {
        calls.add_row([
            repeated.calls.to_string(),
            milliseconds(repeated.total_ms),
            describe_call(&repeated.call),
        ]);
    }
    parts.extend((!breakdown.repeated_calls.is_empty()).then(|| calls.trim_fmt()));
    parts.join("\n\n")
}
