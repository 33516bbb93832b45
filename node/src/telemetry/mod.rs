//! The node's own telemetry: logs to standard error and, where an endpoint is configured, metrics, logs and traces over
//! OTLP. `oteld dev` sends them into its own cluster.

pub mod metrics;
pub mod requests;
pub mod stages;
mod delivery;

use std::io::IsTerminal;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::metrics::{Meter, MeterProvider};
use opentelemetry::trace::TracerProvider;
use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
use opentelemetry_otlp::{LogExporter, MetricExporter, SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::logs::SdkLoggerProvider;
use opentelemetry_sdk::metrics::{PeriodicReader, SdkMeterProvider};
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use oteld_env::Stages;
use tracing_subscriber::filter::{EnvFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

use self::delivery::Watched;
use self::metrics::{Kind, Metric};
use crate::config::TelemetryConfig;
use crate::telemetry::metrics::MetricSource;

/// Log filter that is used unless `OTELD_LOG` is set: openraft logs an error whenever a member that starts or is down
/// does not answer a vote or a heartbeat, several times a second. oteld itself says that a member stopped, or that a
/// node does not answer.
const QUIET: &str = "openraft=off";

/// Keeps the exporters alive; stop it last.
pub struct Telemetry {
    exporters: Option<Exporters>,
}

struct Exporters {
    meters: SdkMeterProvider,
    loggers: SdkLoggerProvider,
    tracers: SdkTracerProvider,
}

/// Starts logging to standard error at `OTELD_LOG` (else `default_level`), and the exporters where an endpoint is
/// configured. Must run inside the runtime.
///
/// # Errors
/// The text says what is wrong with `OTELD_LOG` or the endpoint.
pub fn start(config: &TelemetryConfig, service: &str, default_level: &str) -> Result<Telemetry, String> {
    let wanted = std::env::var("OTELD_LOG").unwrap_or_else(|_| format!("{default_level},{QUIET}"));
    let filter = EnvFilter::try_new(&wanted).map_err(|error| format!("OTELD_LOG={wanted}: {error}"))?;
    let to_stderr = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .with_filter(filter);
    if config.endpoint.is_empty() {
        Registry::default().with(to_stderr).try_init().map_err(|error| error.to_string())?;
        return Ok(Telemetry { exporters: None });
    }
    let exporters = Exporters::start(config, service)
        .map_err(|error| format!("telemetry.endpoint {}: {error}", config.endpoint))?;
    // Only oteld's own events: what the transport under the exporters logs would feed itself.
    let own = || Targets::new().with_target("oteld", tracing::Level::INFO);
    let logs = OpenTelemetryTracingBridge::new(&exporters.loggers).with_filter(own());
    let spans = tracing_opentelemetry::layer()
        // Where the code is and which thread ran it tells an operator nothing.
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracer(exporters.tracers.tracer("oteld"))
        .with_filter(own());
    let registry = Registry::default().with(to_stderr).with(logs).with(spans);
    registry.try_init().map_err(|error| error.to_string())?;
    Ok(Telemetry { exporters: Some(exporters) })
}

impl Telemetry {
    /// Exports a node's metrics, and the durations of its stages, from now on.
    pub fn observe(&self, node: &str, source: &MetricSource, timers: &Stages) {
        let Some(exporters) = &self.exporters else { return };
        let meter = exporters.meters.meter("oteld");
        stages::export(timers, &meter, node);
        let node_name: Arc<str> = node.into();
        let mut names: Vec<Metric> = source.read();
        names.sort_by(|a, b| a.name.cmp(b.name));
        names.dedup_by(|a, b| a.name == b.name);
        for metric in names {
            register(&meter, &metric, node_name.clone(), source.clone());
        }
    }

    /// Sends what is left and ends the exporters.
    pub fn stop(self) {
        if let Some(Exporters { meters, loggers, tracers }) = self.exporters {
            // The cluster may be gone already: what cannot be sent is lost, as for any telemetry of a last moment.
            let wait = Duration::from_secs(1);
            let _ = tracers.shutdown_with_timeout(wait);
            let _ = loggers.shutdown_with_timeout(wait);
            let _ = meters.shutdown_with_timeout(wait);
        }
    }
}

/// Registers an instrument whose callback picks its values out of the node's metrics.
fn register(meter: &Meter, metric: &Metric, node: Arc<str>, source: MetricSource) {
    let name = metric.name;
    // Each callback reads all metrics anew: within one collection the values are close enough.
    let source = Arc::new(Mutex::new(source));
    let observe = move |observe: &dyn Fn(f64, &[KeyValue])| {
        let metrics = source.lock().unwrap_or_else(PoisonError::into_inner).read();
        for metric in metrics.iter().filter(|metric| metric.name == name) {
            let mut attributes = vec![KeyValue::new("oteld.node", node.to_string())];
            attributes.extend(metric.labels.iter().map(|(k, v)| KeyValue::new(*k, v.clone())));
            observe(metric.value, &attributes);
        }
    };
    match metric.kind {
        Kind::Counter => {
            meter
                .f64_observable_counter(name)
                .with_description(metric.help)
                .with_unit(metric.unit)
                .with_callback(move |observer| observe(&|value, labels| observer.observe(value, labels)))
                .build();
        }
        Kind::Gauge => {
            meter
                .f64_observable_gauge(name)
                .with_description(metric.help)
                .with_unit(metric.unit)
                .with_callback(move |observer| observe(&|value, labels| observer.observe(value, labels)))
                .build();
        }
    }
}

impl Exporters {
    fn start(
        config: &TelemetryConfig,
        service: &str,
    ) -> Result<Exporters, opentelemetry_otlp::ExporterBuildError> {
        let endpoint = match config.endpoint.contains("://") {
            true => config.endpoint.clone(),
            false => format!("http://{}", config.endpoint),
        };
        let resource = Resource::builder()
            .with_service_name("oteld")
            .with_attribute(KeyValue::new("service.instance.id", service.to_owned()))
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .build();
        let metrics = MetricExporter::builder().with_tonic().with_endpoint(&endpoint).build()?;
        let logs = LogExporter::builder().with_tonic().with_endpoint(&endpoint).build()?;
        let spans = SpanExporter::builder().with_tonic().with_endpoint(&endpoint).build()?;
        let interval = config.interval.max(Duration::from_millis(100));
        let reader =
            PeriodicReader::builder(Watched::new(metrics, &endpoint)).with_interval(interval).build();
        Ok(Exporters {
            meters: SdkMeterProvider::builder().with_reader(reader).with_resource(resource.clone()).build(),
            loggers: SdkLoggerProvider::builder()
                .with_batch_exporter(logs)
                .with_resource(resource.clone())
                .build(),
            tracers: SdkTracerProvider::builder()
                .with_batch_exporter(spans)
                // Queries only, one span each: what the exporters send in makes no spans of its own.
                .with_sampler(Sampler::AlwaysOn)
                .with_resource(resource)
                .build(),
        })
    }
}
