//! Logs once when exporting the node's own telemetry starts failing, and once when it recovers. The
//! exporters' built-in messages are disabled because they repeat on every attempt.

use std::time::Duration;

use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::metrics::Temporality;
use opentelemetry_sdk::metrics::data::ResourceMetrics;
use opentelemetry_sdk::metrics::exporter::PushMetricExporter;
use parking_lot::Mutex;

/// Consecutive export failures before a warning is logged. One failure is normal at startup, before any front
/// is up.
const FAILURES_MIN: u32 = 2;

/// Metric exporter wrapper that logs the start and end of export outages.
pub(super) struct MonitoredExporter<E> {
    exporter: E,
    endpoint: String,
    failures: Mutex<Failures>,
}

impl<E> MonitoredExporter<E> {
    pub(super) fn new(exporter: E, endpoint: &str) -> Self {
        MonitoredExporter { exporter, endpoint: endpoint.to_owned(), failures: Mutex::default() }
    }
}

impl<E: PushMetricExporter> PushMetricExporter for MonitoredExporter<E> {
    async fn export(&self, metrics: &ResourceMetrics) -> OTelSdkResult {
        let outcome = self.exporter.export(metrics).await;
        let news = self.failures.lock().add(outcome.is_ok());
        let endpoint = &self.endpoint;
        match (news, &outcome) {
            (true, Err(error)) => {
                tracing::warn!(endpoint, %error, "cannot export this node's telemetry; retrying");
            }
            (true, Ok(())) => tracing::warn!(endpoint, "export of this node's telemetry has recovered"),
            (false, _) => {}
        }
        outcome
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn temporality(&self) -> Temporality {
        self.exporter.temporality()
    }
}

/// Number of consecutive failed exports.
#[derive(Debug, Default)]
struct Failures(u32);

impl Failures {
    /// Records an export's outcome. Returns true if an outage just started or ended and should be logged.
    fn add(&mut self, is_delivered: bool) -> bool {
        let was_said = self.0 >= FAILURES_MIN;
        self.0 = if is_delivered { 0 } else { self.0.saturating_add(1) };
        was_said == is_delivered && (is_delivered || self.0 >= FAILURES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_start_and_end_are_logged() {
        let mut failures = Failures::default();
        let outcomes = [true, false, true, false, false, false, false, true, true, false];
        let logged: Vec<bool> = outcomes.into_iter().map(|delivered| failures.add(delivered)).collect();
        assert_eq!(logged, [false, false, false, false, true, false, false, true, false, false]);
    }
}
