//! The `services` tool.

use oteld_api::rules::AlertStatus;
use oteld_api::services::{Dependency, STATISTICS_PATH, Service, ServiceStatistics, SpanStatistics};
use schemars::JsonSchema;
use serde::Deserialize;

use super::super::call::{ApiFailure, Call, Data};
use super::super::empty::closest;
use super::super::fields::sort_by_similarity;
use super::super::report::{duration, number, short, time};
use super::Tool;
use crate::read::api::HOUR_NANOS;

const ALERT_BYTES_MAX: usize = 3000;
const SERVICE_BYTES_MAX: usize = 7000;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Services {
    /// Lists the operations of this service.
    service: Option<String>,
}

#[derive(Default, Deserialize)]
struct Alerts {
    alerts: Vec<AlertStatus>,
}

impl Tool for Services {
    const NAME: &str = "services";
    const DESCRIPTION: &str = "Get an overview: the current time, the firing alerts, the request rate, errors and \
        latency of each service, and the calls between services, databases, brokers and outside hosts.";
    const EXAMPLE: &str = r#"{"start": "30m", "service": "checkout"}"#;

    async fn run(self, call: &mut Call) -> Result<(), ApiFailure> {
        call.resolve_range(HOUR_NANOS)?;
        let statistics: ServiceStatistics =
            call.get(STATISTICS_PATH, &[("service", self.service.as_deref())]).await?;
        let [start, end] = [&statistics.start, &statistics.end].map(|bound| time(bound));
        call.report.line(format!("statistics are kept by minute, and cover {start} to {end}"));
        if call.is_restricted() {
            call.report.line("alerts are not available to this caller");
        } else {
            let alerts: Data<Alerts> = call.get_without_range("/api/v1/alerts", &[]).await?;
            let mut firing = alerts.data.unwrap_or_default().alerts;
            firing.retain(|alert| alert.state == "firing");
            call.report.line(format!("alerts firing now: {}", firing.len()));
            call.report.rows_within(ALERT_BYTES_MAX, firing.iter().map(alert), "query the metric ALERTS");
        }

        match (&statistics.services[..], &self.service) {
            ([], _) if statistics.dependencies.is_empty() => {
                let explanation = explain_missing(call, self.service.as_deref()).await?;
                call.report.line(format!("No results. {explanation}"));
                return Ok(());
            }
            ([only], Some(_)) => {
                call.report.line(format!("{}; its operations:", service(only)));
                let rows = only
                    .operations
                    .iter()
                    .map(|of| format!("{} ({}): {}", short(&of.name), of.kind, spans(&of.spans)));
                call.report.rows_within(SERVICE_BYTES_MAX, rows, "they are less frequent");
            }
            (services, _) => {
                call.report.line(format!(
                    "{} services with their requests, the busiest first:",
                    statistics.total_services
                ));
                call.report.rows_within(SERVICE_BYTES_MAX, services.iter().map(service), "set `service`");
            }
        }
        let mut dependencies = statistics.dependencies;
        dependencies.sort_by_key(|edge| std::cmp::Reverse((edge.errors, edge.calls)));
        call.report.line("calls, those with the most failures first:");
        call.report.rows(dependencies.iter().map(dependency), "set `service`");
        Ok(())
    }
}

/// Explains why the time range has no statistics of `wanted`, or of any service.
async fn explain_missing(call: &mut Call, wanted: Option<&str>) -> Result<String, ApiFailure> {
    let mut services = Vec::new();
    if wanted.is_some() {
        services = call.get::<ServiceStatistics>(STATISTICS_PATH, &[]).await?.services;
    }
    let Some(wanted) = wanted.filter(|_| !services.is_empty()) else {
        return Ok("The range has no spans or error logs at all: set an earlier `start`.".to_owned());
    };
    sort_by_similarity(&mut services, wanted, |service| &service.name);
    let names = closest(services.into_iter().map(|service| service.name));
    Ok(format!("The condition `service` matches nothing. Services with spans or error logs: {names}."))
}

fn alert(alert: &AlertStatus) -> String {
    let labels = Vec::from_iter(alert.labels.iter().map(|(name, value)| format!("{name}={value}"))).join(" ");
    let summary = ["summary", "description"].iter().find_map(|name| alert.annotations.get(*name));
    format!(
        "{} since {}: {}",
        short(&labels),
        time(&alert.active_at),
        short(summary.map_or("", String::as_str))
    )
}

fn failures(errors: u64, count: u64) -> String {
    if errors == 0 {
        "0 failed".to_owned()
    } else {
        format!("{errors} failed ({:.1}%)", 100.0 * errors as f64 / count as f64)
    }
}

fn spans(SpanStatistics { count, errors, rate, latency }: &SpanStatistics) -> String {
    let latency = latency.as_ref().map(|of| {
        format!(", p50 {}, p95 {}, p99 {}", duration(of.p50_ms), duration(of.p95_ms), duration(of.p99_ms))
    });
    format!("{count} ({}/s), {}{}", number(*rate), failures(*errors, *count), latency.unwrap_or_default())
}

fn service(Service { name, requests, error_logs, .. }: &Service) -> String {
    format!("{}: {}, {error_logs} error logs", short(name), spans(requests))
}

fn dependency(
    Dependency { client, server, connection_type, virtual_node, calls, errors, .. }: &Dependency,
) -> String {
    let kind = match (connection_type.as_deref(), virtual_node.as_deref()) {
        (Some("virtual_node"), Some("server")) => " (outside host)".to_owned(),
        (None | Some("virtual_node"), _) => String::new(),
        (Some(kind), _) => format!(" ({kind})"),
    };
    format!("{} -> {}{kind}: {calls}, {}", short(client), short(server), failures(*errors, *calls))
}
