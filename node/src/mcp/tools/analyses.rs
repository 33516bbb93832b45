//! The `diagnose` and `errors` tools.

use oteld_api::analysis::{
    self as api, ANOMALIES_PATH, Anomalies, ERRORS_PATH, ErrorGroup, ErrorSource, Evidence, EvidenceKind,
    RepeatedCalls,
};
use schemars::JsonSchema;
use serde::Deserialize;

use super::super::call::{ApiFailure, Call};
use super::super::empty::closest;
use super::super::report::{duration, number, short, time};
use super::{RowLimit, Tool, bound};
use crate::read::api::{HOUR_NANOS, MINUTE_NANOS};

/// The number of suspects, and of repeated calls, in a diagnosis.
const SUSPECTS_MAX: usize = 5;
const SUSPECT_BYTES_MAX: usize = 10_000;
/// The number of example traces per error group.
const EXAMPLES_MAX: usize = 2;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Diagnose {
    /// The start of the healthy time to compare with. Default: the hour before the range, or before its incident began.
    baseline_start: Option<String>,
    baseline_end: Option<String>,
}

impl Tool for Diagnose {
    const NAME: &str = "diagnose";
    const DESCRIPTION: &str = "Find the cause of an incident. Compares the latency, failures and error logs of a time \
        range with a baseline, and ranks the services, databases, brokers and outside hosts that changed, with start \
        times, example traces, and the attribute values and version that set the failed or slow spans apart.";
    const DEFAULT_START: Option<&str> = Some("15m before `end`");
    const EXAMPLE: &str = r#"{"start": "10m", "baseline_start": "3h", "baseline_end": "2h"}"#;

    async fn run(self, call: &mut Call) -> Result<(), ApiFailure> {
        call.resolve_range(15 * MINUTE_NANOS)?;
        let [start, end] =
            [self.baseline_start, self.baseline_end].map(|text| text.map(|text| bound(&text.into()).0));
        let parameters = [("baseline_start", start.as_deref()), ("baseline_end", end.as_deref())];
        let anomalies: Anomalies = call.get(ANOMALIES_PATH, &parameters).await?;
        let report = &mut call.report;
        if let Some(note) = anomalies.sample_note() {
            report.line(note);
        }
        let Anomalies { is_anomalous, window, baseline, services, repeated_calls, .. } = anomalies;
        report.line(format!(
            "{} traces, compared with {} from {} to {}",
            window.traces,
            baseline.traces,
            time(&baseline.start),
            time(&baseline.end)
        ));
        report.line(match (is_anomalous, services.is_empty()) {
            (true, _) => "Anomalies found, marked with `!`. The most likely cause is first:",
            _ if window.traces == 0 || baseline.traces == 0 => {
                "Cannot tell whether the system is healthy. Choose a range and a baseline that both have traces, or call \
                 `errors`."
            }
            (false, false) => "No anomalies. These changes are small or daily, and are normal in a healthy system:",
            (false, true) => "No anomalies, and no changes.",
        });
        let rows = services.iter().take(SUSPECTS_MAX).zip(1..).flat_map(|(suspect, rank)| {
            let kind = if suspect.is_peer { "a database, broker or outside host; " } else { "" };
            let heading = format!("{rank}. {} ({kind}score {:.1})", short(&suspect.service), suspect.score);
            [heading].into_iter().chain(suspect.evidence.iter().flat_map(evidence))
        });
        report.rows_within(SUSPECT_BYTES_MAX, rows, "they are less likely");
        if services.len() > SUSPECTS_MAX {
            report.line(format!("[only the first {SUSPECTS_MAX} are shown]"));
        }
        if !repeated_calls.is_empty() {
            report.line("Repeated calls, as in an N+1 query; the most expensive first:");
            report.rows(repeated_calls.iter().take(SUSPECTS_MAX).map(repeated), "they take less time");
        }
        if repeated_calls.len() > SUSPECTS_MAX {
            report.line(format!("[only the first {SUSPECTS_MAX} are shown]"));
        }
        Ok(())
    }
}

fn evidence(of: &Evidence) -> Vec<String> {
    let Evidence { kind, subject, expected, observed, is_anomaly, is_daily, start, example_trace_id, spans } =
        of;
    let times = || format!("{} instead of {}", duration(*observed), duration(*expected));
    let counts = |noun| format!("{} {noun} instead of {expected:.0}", number(*observed));
    let change = match kind {
        EvidenceKind::LocalLatency => format!("self time {}", times()),
        EvidenceKind::CallLatency => format!("time outside the callee's spans {}", times()),
        EvidenceKind::RequestLatency => format!("duration {}", times()),
        EvidenceKind::Failures => counts("failed spans"),
        EvidenceKind::ErrorLogs => counts("error logs"),
        EvidenceKind::MissingCalls => counts("calls"),
        EvidenceKind::MissingRequests => counts("requests"),
        EvidenceKind::MissingSpans => counts("spans"),
    };
    let example = example_trace_id.as_ref().map(|id| format!(" (trace {id})")).unwrap_or_default();
    let daily = if *is_daily { ", as on the previous day" } else { "" };
    let since = start.as_ref().map(|start| format!(" since {}{daily}", time(start))).unwrap_or_default();
    let line =
        format!("  {} {change}{since}: {}{example}", if *is_anomaly { '!' } else { '-' }, short(subject));
    [line].into_iter().chain(spans.as_ref().map(|spans| format!("    {spans}"))).collect()
}

fn repeated(RepeatedCalls { call, calls_max, is_new, example_trace_id, .. }: &RepeatedCalls) -> String {
    let api::Call { parent_service, parent_operation, service, operation } = call;
    let names = format!("{parent_service}: {parent_operation} -> {service}: {operation}");
    let age = if *is_new { ", new since the baseline" } else { "" };
    format!("{}, up to {calls_max} times{age} (trace {example_trace_id})", short(&names))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Errors {
    /// Text in the message, type, status code or stack trace. Case is ignored.
    text: Option<String>,
    service: Option<String>,
    /// The number of groups. Default: 20.
    limit: Option<usize>,
}

impl Tool for Errors {
    const NAME: &str = "errors";
    const DESCRIPTION: &str = "List failed spans and error logs, grouped by service, exception, message and root cause, \
        with counts, first and last times, and example traces.";
    const EXAMPLE: &str = r#"{"service": "checkout", "text": "timeout", "start": "6h"}"#;

    async fn run(self, call: &mut Call) -> Result<(), ApiFailure> {
        call.resolve_range(HOUR_NANOS)?;
        let limit = RowLimit::new(call, self.limit, 20)?;
        let requested = limit.requested.to_string();
        let filters = [("service", self.service.as_deref()), ("q", self.text.as_deref())];
        let found: api::Errors =
            call.get(ERRORS_PATH, &[filters[0], filters[1], ("limit", Some(&requested))]).await?;
        if found.total == 0 {
            let explanation = self.explain_empty(call).await?;
            call.report.line(format!("No results. {explanation}"));
            return Ok(());
        }
        call.report.line(format!(
            "{} errors in {} groups, the most frequent first:",
            found.total, found.total_groups
        ));
        limit.write(call, found.groups.iter().map(group).collect(), "set `service` or `text`");
        Ok(())
    }
}

impl Errors {
    async fn explain_empty(&self, call: &mut Call) -> Result<String, ApiFailure> {
        if self.text.is_some() {
            let others: api::Errors = call.get(ERRORS_PATH, &[("service", self.service.as_deref())]).await?;
            if others.total > 0 {
                return Ok(format!(
                    "The condition `text` matches none of {} errors: omit it to see them.",
                    others.total
                ));
            }
        }
        if self.service.is_some() {
            let others: api::Errors = call.get(ERRORS_PATH, &[]).await?;
            let services =
                std::collections::BTreeSet::from_iter(others.groups.into_iter().map(|of| of.service));
            if !services.is_empty() {
                let services = closest(services.into_iter());
                return Ok(format!(
                    "The condition `service` matches no errors. Services with errors include {services}."
                ));
            }
        }
        Ok("The range has no failed spans or error logs at all.".to_owned())
    }
}

fn group(group: &ErrorGroup) -> String {
    let source = if group.source == ErrorSource::Log { "logs" } else { "spans" };
    let mut row = format!("{} {source} of {}: ", group.count, short(&group.service));
    let message = group.message.trim().lines().next().unwrap_or_default();
    row += &short(message);
    let name = group.exception_type.iter().filter(|name| !message.contains(*name));
    let exception = Vec::from_iter(name.chain(&group.exception_message).map(|text| short(text)));
    if !exception.is_empty() {
        row += &format!("; {}", exception.join(": "));
    }
    row.extend(group.root_cause.iter().map(|cause| format!("; caused by {}", short(cause))));
    row += &format!(" ({} to {}", time(&group.first_seen), time(&group.last_seen));
    row.extend(group.example_trace_ids.iter().take(EXAMPLES_MAX).map(|id| format!(", trace {id}")));
    row + ")"
}
