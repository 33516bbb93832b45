//! `otelctl services`.

use std::process::ExitCode;

use clap::Args;
use oteld_api::services::{Dependency, Service, ServiceParameters, ServiceStatistics, SpanStatistics};
use oteld_client::{Client, ClientError};

use crate::options::RangeArguments;
use crate::output::completeness::{self, Limit};
use crate::output::table::{cell, table};
use crate::output::text::{milliseconds, whole_seconds};
use crate::output::{Output, print};

#[derive(Args)]
#[command(after_help = "\
By default, summarizes the last hour. The requests of a service are its server and consumer spans,
and its root spans of internal or unspecified kind.

Examples:
  otelctl services
  otelctl services checkout --start 7d")]
pub(crate) struct ServicesArguments {
    /// Show the operations and dependencies of this service.
    service: Option<String>,
    /// Show this many services or operations.
    #[arg(long, default_value = "50")]
    limit: usize,
    #[command(flatten)]
    range: RangeArguments,
}

pub(crate) async fn show(
    client: &Client,
    arguments: &ServicesArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let ServicesArguments { service, limit, range: RangeArguments { start, end } } = arguments;
    let parameters = |limit| ServiceParameters {
        service: service.clone(),
        start: start.clone(),
        end: end.clone(),
        limit: Some(limit),
    };
    let (mut response, limit) =
        Limit::request(*limit, async |limit| client.service_statistics(&parameters(limit)).await).await?;
    response.warnings.extend(limit.apply(&mut response.services, "services"));
    for service in &mut response.services {
        response.warnings.extend(limit.apply(&mut service.operations, "operations"));
    }
    print(output, &response, || render(&response, service.as_deref()));
    Ok(completeness::report(&response.warnings))
}

fn render(response: &ServiceStatistics, selected: Option<&str>) -> String {
    let range = format!("from {} to {}", whole_seconds(&response.start), whole_seconds(&response.end));
    match (&response.services[..], selected) {
        ([], None) => format!("No spans or error logs {range}. Widen the range with --start."),
        ([], Some(name)) => {
            format!("No spans or error logs of the service {name:?} {range}. `otelctl services` lists all.")
        }
        ([service], Some(_)) => {
            let heading = format!("{} {range}; error logs: {}", cell(&service.name), service.error_logs);
            let mut sections = vec![heading, render_operations(service)];
            sections.extend(
                (!response.dependencies.is_empty()).then(|| render_dependencies(&response.dependencies)),
            );
            sections.join("\n\n")
        }
        (services, _) if services.len() < response.total_services => {
            format!(
                "The busiest {} of {} services {range}\n\n{}",
                services.len(),
                response.total_services,
                render_services(services)
            )
        }
        (services, _) => format!("Services {range}\n\n{}", render_services(services)),
    }
}

fn rate_text(per_second: f64) -> String {
    if per_second > 0.0 && per_second < 0.01 { "<0.01/s".to_owned() } else { format!("{per_second:.2}/s") }
}

fn error_share(errors: u64, count: u64) -> String {
    if errors == 0 {
        "0".to_owned()
    } else {
        format!("{errors} ({:.1} %)", 100.0 * errors as f64 / count as f64)
    }
}

/// Returns the count, rate, errors and three percentiles.
fn span_cells(
    SpanStatistics { count, errors, rate, latency }: &SpanStatistics,
) -> impl Iterator<Item = String> {
    let percentiles =
        latency.as_ref().map(|latency| [latency.p50_ms, latency.p95_ms, latency.p99_ms].map(milliseconds));
    let totals = [count.to_string(), rate_text(*rate), error_share(*errors, *count)];
    totals.into_iter().chain(percentiles.unwrap_or_else(|| ["-"; 3].map(str::to_owned)))
}

fn render_services(services: &[Service]) -> String {
    let headings = ["SERVICE", "REQUESTS", "RATE", "ERRORS", "P50", "P95", "P99", "SPANS", "ERROR LOGS"];
    let mut rows = table(&headings, &[1, 2, 3, 4, 5, 6, 7, 8]);
    for Service { name, requests, spans, error_logs, .. } in services {
        let others = [spans.count, *error_logs].map(|count| count.to_string());
        rows.add_row([cell(name)].into_iter().chain(span_cells(requests)).chain(others));
    }
    rows.trim_fmt()
}

fn render_operations(service: &Service) -> String {
    let mut rows =
        table(&["OPERATION", "KIND", "SPANS", "RATE", "ERRORS", "P50", "P95", "P99"], &[2, 3, 4, 5, 6, 7]);
    for operation in &service.operations {
        rows.add_row(
            [cell(&operation.name), cell(&operation.kind)].into_iter().chain(span_cells(&operation.spans)),
        );
    }
    rows.trim_fmt()
}

fn render_dependencies(dependencies: &[Dependency]) -> String {
    let mut rows = table(&["CLIENT", "SERVER", "TYPE", "CALLS", "RATE", "ERRORS"], &[3, 4, 5]);
    for Dependency { client, server, connection_type, virtual_node, calls, errors, rate } in dependencies {
        let kind = match (connection_type.as_deref(), virtual_node.as_deref()) {
            (Some("database"), _) => "database",
            (Some("messaging_system"), Some(_)) => "broker",
            (Some("messaging_system"), None) => "message",
            (_, Some("server")) => "outside host",
            _ => "request",
        };
        rows.add_row([
            cell(client),
            cell(server),
            kind.to_owned(),
            calls.to_string(),
            rate_text(*rate),
            error_share(*errors, *calls),
        ]);
    }
    rows.trim_fmt()
}
