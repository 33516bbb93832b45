//! `otelctl doctor`.

use std::process::ExitCode;

use clap::Args;
use oteld_api::doctor::{DoctorParameters, DoctorReport, Finding, Problem};
use oteld_client::{Client, ClientError};

use crate::options::RangeArguments;
use crate::output::table::cell;
use crate::output::text::{counted, whole_seconds};
use crate::output::{Output, completeness, print};

/// The exit status of `--check` if there are problems, or no telemetry.
const EXIT_PROBLEMS: u8 = 4;

#[derive(Args)]
#[command(after_help = "\
Looks for rejected data, colliding writers, a missing service name, clock skew, ids in span names and dropped
attributes. By default, examines the newest telemetry of each service within the last 15 minutes.

Examples:
  otelctl doctor
  otelctl doctor checkout --start 1d")]
pub(crate) struct DoctorArguments {
    /// Show only the problems of this service.
    service: Option<String>,
    /// Exit with status 4 if there are problems, or no telemetry.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    range: RangeArguments,
}

pub(crate) async fn show(
    client: &Client,
    arguments: &DoctorArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let DoctorArguments { service, check, range: RangeArguments { start, end } } = arguments;
    let parameters = DoctorParameters { service: service.clone(), start: start.clone(), end: end.clone() };
    let report = client.doctor(&parameters).await?;
    print(output, &report, || render(&report));
    let status = completeness::report(&report.warnings);
    let is_healthy = report.services > 0 && report.findings.is_empty();
    Ok(if *check && !is_healthy { EXIT_PROBLEMS.into() } else { status })
}

fn render(report: &DoctorReport) -> String {
    let range = format!("from {} to {}", whole_seconds(&report.start), whole_seconds(&report.end));
    if report.services == 0 {
        return format!(
            "No telemetry {range}. Widen the range with --start, or check the sender's service name, endpoint, token and tenant."
        );
    }
    let mut text = format!(
        "{} in {} {range}",
        counted(report.findings.len() as u64, "problem"),
        counted(report.services as u64, "service"),
    );
    for of_service in report.findings.chunk_by(|a, b| a.service == b.service) {
        let service = &of_service[0].service;
        text +=
            &format!("\n\n{}", if service.is_empty() { "(no service)".to_owned() } else { cell(service) });
        for Finding { problem, sdk, last_seen, example, remedy, .. } in of_service {
            let sdk = sdk.as_ref().map(|sdk| format!("{}, ", cell(sdk))).unwrap_or_default();
            let example = example.replace(char::is_control, " ");
            text += &format!("\n  {} ({sdk}last seen {})", title(*problem), whole_seconds(last_seen));
            text += &format!("\n    example: {example}\n    remedy:  {remedy}");
        }
    }
    text
}

fn title(problem: Problem) -> &'static str {
    match problem {
        Problem::RejectedData => "rejected data",
        Problem::CollidingWriters => "colliding writers",
        Problem::MissingServiceName => "missing service name",
        Problem::ClockSkew => "clock skew",
        Problem::IdsInSpanNames => "ids in span names",
        Problem::DroppedAttributes => "dropped attributes",
        Problem::CollidingMetricNames => "colliding metric names",
        Problem::IdsInMetricAttributes => "ids in metric attributes",
        Problem::CoarseBuckets => "coarse buckets",
    }
}
