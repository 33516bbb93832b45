//! Arranges aggregates by service, operation and dependency.

use std::collections::BTreeMap;

use super::{Aggregates, Distribution, Key, Measure, STATUS_ERROR};

/// The totals of some spans.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SpanTotals {
    pub durations: Distribution,
    pub errors: u64,
}

impl SpanTotals {
    fn add(&mut self, distribution: &Distribution, status: &str) {
        self.durations.add(distribution);
        self.errors += if status == STATUS_ERROR { distribution.count } else { 0 };
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServiceSummary {
    /// The requests that the service handled: its server and consumer spans, and its internal roots.
    pub requests: SpanTotals,
    pub spans: SpanTotals,
    /// By span name and kind, such as `server`.
    pub operations: BTreeMap<(String, String), SpanTotals>,
    pub error_logs: u64,
}

/// An edge of the service graph, by its labels.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Edge {
    pub client: String,
    pub server: String,
    /// `database`, `messaging_system` or `virtual_node`; empty for a request between two services.
    pub connection_type: String,
    /// The end that sends no spans: `client` or `server`; empty if both are services.
    pub virtual_node: String,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Summary {
    pub services: BTreeMap<String, ServiceSummary>,
    /// The numbers of calls and of failed calls.
    pub dependencies: BTreeMap<Edge, (u64, u64)>,
}

impl Summary {
    pub fn of(Aggregates(aggregates): &Aggregates) -> Self {
        let mut summary = Summary::default();
        for (Key { measure, labels }, minutes) in aggregates {
            minutes.values().for_each(|distribution| summary.add(*measure, labels, distribution));
        }
        summary
    }

    fn add(&mut self, measure: Measure, labels: &[String], distribution: &Distribution) {
        match (measure, labels) {
            (Measure::Spans, [service, name, kind, status]) => {
                let kind = kind.trim_start_matches("SPAN_KIND_").to_lowercase();
                let is_request = matches!(&*kind, "server" | "consumer");
                let ServiceSummary { requests, spans, operations, .. } =
                    self.services.entry(service.clone()).or_default();
                let operation = operations.entry((name.clone(), kind)).or_default();
                for totals in [spans, operation].into_iter().chain(is_request.then_some(requests)) {
                    totals.add(distribution, status);
                }
            }
            (Measure::InternalRoots, [service, _, _, status]) => {
                self.services.entry(service.clone()).or_default().requests.add(distribution, status);
            }
            (Measure::Calls | Measure::FailedCalls, [client, server, connection_type, virtual_node]) => {
                let [client, server, connection_type, virtual_node] =
                    [client, server, connection_type, virtual_node].map(String::clone);
                let edge = Edge { client, server, connection_type, virtual_node };
                let (calls, failed) = self.dependencies.entry(edge).or_default();
                *(if measure == Measure::Calls { calls } else { failed }) += distribution.count;
            }
            (Measure::ErrorLogs, [service]) => {
                self.services.entry(service.clone()).or_default().error_logs += distribution.count
            }
            _ => {}
        }
    }
}
