//! The durations of a node's stages, as histograms in `/metrics` and over OTLP.

use std::fmt;
use std::sync::Arc;

use opentelemetry::KeyValue;
use opentelemetry::metrics::{Histogram, Meter};
use oteld_env::stages::{BOUNDS, Stage, Stages};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

/// Name and description of the write or the query histogram.
fn family(is_write: bool) -> (&'static str, &'static str) {
    if is_write {
        ("oteld.write.duration", "Latency of each write stage.")
    } else {
        ("oteld.query.duration", "Latency of each query stage.")
    }
}

/// Exposes the stage histograms in a Prometheus registry, labelled by `stage`.
#[derive(Debug)]
pub struct StageCollector(pub Arc<Stages>);

impl Collector for StageCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for is_write in [true, false] {
            let (name, help) = family(is_write);
            let name = name.replace('.', "_");
            let mut family =
                encoder.encode_descriptor(&name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
            for stage in Stage::ALL.into_iter().filter(|stage| stage.is_write() == is_write) {
                self.0.histogram(stage).encode(family.encode_family(&[("stage", stage.name())])?)?;
            }
        }
        Ok(())
    }
}

/// Starts exporting stage durations over OTLP.
pub(super) fn export(stages: &Stages, meter: &Meter, node: &str) {
    let histogram = |is_write| -> Histogram<f64> {
        let (name, help) = family(is_write);
        let built = meter.f64_histogram(name).with_description(help).with_unit("s");
        built.with_boundaries(BOUNDS.to_vec()).build()
    };
    let writes = histogram(true);
    let queries = histogram(false);
    let attributes = Stage::ALL
        .map(|stage| [KeyValue::new("oteld.node", node.to_owned()), KeyValue::new("stage", stage.name())]);
    stages.send_to(Box::new(move |stage, seconds| {
        let histogram = if stage.is_write() { &writes } else { &queries };
        histogram.record(seconds, &attributes[stage as usize]);
    }));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use prometheus_client::registry::Registry;

    use super::*;
    use crate::telemetry::metrics::to_text;

    #[test]
    fn buckets_of_the_text_are_cumulative() {
        let stages = Stages::default();
        for millis in [3, 4, 700] {
            stages.record(Stage::Fsync, Duration::from_millis(millis));
        }
        let mut registry = Registry::default();
        registry.register_collector(Box::new(StageCollector(stages.into())));
        let text = to_text(&registry);
        for line in [
            "# TYPE oteld_write_duration_seconds histogram",
            "oteld_write_duration_seconds_bucket{le=\"0.0025\",stage=\"fsync\"} 0",
            "oteld_write_duration_seconds_bucket{le=\"0.005\",stage=\"fsync\"} 2",
            "oteld_write_duration_seconds_bucket{le=\"+Inf\",stage=\"fsync\"} 3",
            "oteld_write_duration_seconds_sum{stage=\"fsync\"} 0.707",
            "oteld_write_duration_seconds_count{stage=\"fsync\"} 3",
            "oteld_query_duration_seconds_count{stage=\"merge\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
    }
}
