//! The node's own metrics: one list, served at `/metrics` and exported over OTLP.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};
use tokio::time::Instant;

/// Whether a metric is a monotonic counter or a gauge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
}

/// A metric and its current value.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    /// Name in OpenTelemetry's style, with dots.
    pub name: &'static str,
    pub help: &'static str,
    /// UCUM unit, as in OpenTelemetry: `By`, `s`, `{request}`.
    pub unit: &'static str,
    pub kind: Kind,
    pub labels: Vec<(&'static str, String)>,
    pub value: f64,
}

impl Metric {
    pub fn counter(name: &'static str, unit: &'static str, help: &'static str, value: u64) -> Self {
        Metric { name, help, unit, kind: Kind::Counter, labels: Vec::new(), value: value as f64 }
    }

    pub fn gauge(name: &'static str, unit: &'static str, help: &'static str, value: u64) -> Self {
        Metric { kind: Kind::Gauge, ..Metric::counter(name, unit, help, value) }
    }

    #[must_use]
    pub fn with(mut self, label: &'static str, value: impl Into<String>) -> Self {
        self.labels.push((label, value.into()));
        self
    }
}

/// Reads the current metrics of a node. Cheap to clone.
#[derive(Clone)]
pub struct MetricSource(Arc<dyn Fn() -> Vec<Metric> + Send + Sync>);

impl MetricSource {
    pub fn new(read: impl Fn() -> Vec<Metric> + Send + Sync + 'static) -> Self {
        MetricSource(Arc::new(read))
    }

    pub fn read(&self) -> Vec<Metric> {
        (self.0)()
    }

    /// Returns a source that reads this one at most once per `lifetime`.
    pub(super) fn cached(self, lifetime: Duration) -> Self {
        let cache = Mutex::new(None::<(Instant, Vec<Metric>)>);
        MetricSource::new(move || {
            let mut cache = cache.lock();
            cache.take_if(|(time, _)| time.elapsed() >= lifetime);
            cache.get_or_insert_with(|| (Instant::now(), self.read())).1.clone()
        })
    }
}

impl fmt::Debug for MetricSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MetricSource")
    }
}

impl Collector for MetricSource {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut metrics = self.read();
        metrics.sort_by_key(|metric| metric.name);
        for family in metrics.chunk_by(|a, b| a.name == b.name) {
            let Metric { name, help, unit, kind, .. } = family[0];
            let unit = match unit {
                "By" => Some(Unit::Bytes),
                "s" => Some(Unit::Seconds),
                _ => None,
            };
            let kind = if kind == Kind::Counter { MetricType::Counter } else { MetricType::Gauge };
            let name = name.replace('.', "_");
            let mut encoder = encoder.encode_descriptor(&name, help, unit.as_ref(), kind)?;
            for metric in family {
                if metric.labels.is_empty() {
                    encode_value(metric, &mut encoder)?
                } else {
                    encode_value(metric, &mut encoder.encode_family(&metric.labels)?)?
                }
            }
        }
        Ok(())
    }
}

fn encode_value(metric: &Metric, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
    match metric.kind {
        Kind::Counter if metric.unit == "s" => {
            encoder.encode_counter::<NoLabelSet, _, u64>(&metric.value, None)
        }
        Kind::Counter => encoder.encode_counter::<NoLabelSet, _, u64>(&(metric.value as u64), None),
        Kind::Gauge => encoder.encode_gauge(&(metric.value as i64)),
    }
}

/// Encodes a registry in the OpenMetrics text format.
pub fn to_text(registry: &Registry) -> String {
    let mut output = String::new();
    text::encode(&mut output, registry).expect("writing to a string cannot fail");
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_of_one_name_share_their_header() {
        let metrics = vec![
            Metric::counter("oteld.write.items", "{item}", "Items.", 3).with("signal", "logs"),
            Metric::gauge("oteld.store.disk", "By", "Bytes.", 7),
            Metric::counter("oteld.write.items", "{item}", "Items.", 4).with("signal", "a\"b"),
        ];
        let mut registry = Registry::default();
        registry.register_collector(Box::new(MetricSource::new(move || metrics.clone())));
        assert_eq!(
            to_text(&registry),
            "# HELP oteld_store_disk_bytes Bytes.\n# TYPE oteld_store_disk_bytes gauge\n\
             # UNIT oteld_store_disk_bytes bytes\noteld_store_disk_bytes 7\n\
             # HELP oteld_write_items Items.\n# TYPE oteld_write_items counter\n\
             oteld_write_items_total{signal=\"logs\"} 3\noteld_write_items_total{signal=\"a\\\"b\"} 4\n# EOF\n"
        );
    }
}
