//! The node's own telemetry: logs to standard error and, if an endpoint is configured, metrics, logs and traces over
//! OTLP. `oteld dev` sends them into its own cluster.

pub mod metrics;
pub mod requests;
pub mod stages;
mod delivery;
mod transport;

use std::io::IsTerminal;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::metrics::{Meter, MeterProvider};
use opentelemetry::trace::TracerProvider;
use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
use opentelemetry_otlp::{LogExporter, MetricExporter, SpanExporter};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::logs::SdkLoggerProvider;
use opentelemetry_sdk::metrics::{PeriodicReader, SdkMeterProvider};
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use oteld_env::{Env, Stages};
use thiserror::Error;
use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{Layer, Registry};

use self::delivery::MonitoredExporter;
use self::metrics::{Kind, Metric};
pub(crate) use self::transport::Transport;
use crate::config::{Config, LogFormat};
use crate::telemetry::metrics::MetricSource;

/// Log filter that `RUST_LOG` can override by target. Silences openraft, which logs several errors per second for
/// an unreachable member; oteld reports such failures itself. rmcp logs every request.
/// After a restart, foyer's block engine warns about each erased block that is read, which is only a cache miss
/// (`findings/foyer-clear-is-undone-by-restart.sh`).
/// A quieter log level must not silence the audit log by accident.
const TARGET_LEVELS: &str =
    "openraft=off,foyer=warn,foyer_storage::engine::block::engine=error,rmcp=error,audit=info";

/// A failure to start logging or the exporters.
#[derive(Debug, Error)]
pub enum TelemetryError {
    #[error(
        "invalid RUST_LOG={directives}: {error}; expected a value such as `debug` or `warn,oteld::moves=debug`"
    )]
    LogFilter { directives: String, error: ParseError },
    #[error("telemetry.endpoint {endpoint}: {error}")]
    Exporters { endpoint: String, error: anyhow::Error },
    #[error(transparent)]
    Subscriber(#[from] TryInitError),
}

/// Handle that keeps the OTLP exporters running. Stop it last at shutdown.
pub struct Telemetry {
    exporters: Option<Exporters>,
}

struct Exporters {
    meters: SdkMeterProvider,
    loggers: SdkLoggerProvider,
    tracers: SdkTracerProvider,
}

/// Starts logging to standard error, at `default_level` unless `RUST_LOG` overrides it. Also starts the OTLP
/// exporters if an endpoint is configured. Must be called inside the Tokio runtime.
///
/// # Errors
/// Fails if `RUST_LOG` or the endpoint is invalid.
pub fn start(
    env: &Env,
    config: &Config,
    service: &str,
    default_level: &str,
) -> Result<Telemetry, TelemetryError> {
    let filter = log_filter(default_level, &std::env::var("RUST_LOG").unwrap_or_default())?;
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let to_stderr = match config.telemetry.log_format {
        LogFormat::Text => lines.with_ansi(std::io::stderr().is_terminal()).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_span_list(false).boxed(),
    };
    let to_stderr = to_stderr.with_filter(filter);
    if config.telemetry.endpoint.is_empty() {
        Registry::default().with(to_stderr).try_init()?;
        return Ok(Telemetry { exporters: None });
    }
    let exporters = Exporters::start(env, config, service)
        .map_err(|error| TelemetryError::Exporters { endpoint: config.telemetry.endpoint.clone(), error })?;
    // Export only oteld's events: exporting the transport's logs would create a feedback loop.
    let own = || Targets::new().with_target("oteld", tracing::Level::INFO);
    let logs = OpenTelemetryTracingBridge::new(&exporters.loggers).with_filter(own());
    let spans = tracing_opentelemetry::layer()
        // Source locations and thread ids are of no use to operators.
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracer(exporters.tracers.tracer("oteld"))
        .with_filter(own());
    let registry = Registry::default().with(to_stderr).with(logs).with(spans);
    registry.try_init()?;
    Ok(Telemetry { exporters: Some(exporters) })
}

/// Applies the directives of `RUST_LOG` on top of the defaults, so that a value meant for another program hides nothing.
fn log_filter(default_level: &str, directives: &str) -> Result<Targets, TelemetryError> {
    let all = format!("{default_level},{TARGET_LEVELS},{directives}");
    all.trim_end_matches(',')
        .parse()
        .map_err(|error| TelemetryError::LogFilter { directives: directives.to_owned(), error })
}

impl Telemetry {
    /// Registers a node's metrics and stage latency histograms for OTLP export.
    pub fn observe(&self, node: &str, source: &MetricSource, timers: &Stages) {
        let Some(exporters) = &self.exporters else { return };
        let meter = exporters.meters.meter("oteld");
        stages::export(timers, &meter, node);
        let node_name: Arc<str> = node.into();
        let mut names: Vec<Metric> = source.read();
        names.sort_by(|a, b| a.name.cmp(b.name));
        names.dedup_by(|a, b| a.name == b.name);
        // Every instrument's callback reads all metrics.
        let source = source.clone().cached(Duration::from_millis(100));
        for metric in names {
            register(&meter, &metric, node_name.clone(), source.clone());
        }
    }

    /// Flushes and shuts down the exporters.
    pub fn stop(self) {
        if let Some(Exporters { meters, loggers, tracers }) = self.exporters {
            // Best effort: the receiving cluster may already be down.
            let wait = Duration::from_secs(1);
            let _ = tracers.shutdown_with_timeout(wait);
            let _ = loggers.shutdown_with_timeout(wait);
            let _ = meters.shutdown_with_timeout(wait);
        }
    }
}

/// Registers an observable instrument that reads the values of `metric` from `source`.
fn register(meter: &Meter, metric: &Metric, node: Arc<str>, source: MetricSource) {
    let name = metric.name;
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
    fn start(env: &Env, config: &Config, service: &str) -> anyhow::Result<Exporters> {
        let transport = Transport::new(env, config)?;
        let resource = Resource::builder()
            .with_service_name("oteld")
            .with_attribute(KeyValue::new("service.instance.id", service.to_owned()))
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .build();
        let metrics = transport.apply(MetricExporter::builder().with_tonic()).build()?;
        let logs = transport.apply(LogExporter::builder().with_tonic()).build()?;
        let spans = transport.apply(SpanExporter::builder().with_tonic()).build()?;
        let interval = config.telemetry.interval.max(Duration::from_millis(100));
        let reader = PeriodicReader::builder(MonitoredExporter::new(metrics, &config.telemetry.endpoint))
            .with_interval(interval)
            .build();
        Ok(Exporters {
            meters: SdkMeterProvider::builder().with_reader(reader).with_resource(resource.clone()).build(),
            loggers: SdkLoggerProvider::builder()
                .with_batch_exporter(logs)
                .with_resource(resource.clone())
                .build(),
            tracers: SdkTracerProvider::builder()
                .with_batch_exporter(spans)
                // Sample everything: only queries create spans, so ingesting the exports cannot cause a loop.
                .with_sampler(Sampler::AlwaysOn)
                .with_resource(resource)
                .build(),
        })
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn log_directives_override_only_their_targets() {
        for (directives, target, level, is_enabled) in [
            ("", "oteld::moves", Level::INFO, true),
            ("", "oteld::moves", Level::DEBUG, false),
            ("shop=debug", "oteld::moves", Level::INFO, true),
            ("warn", "oteld::moves", Level::INFO, false),
            ("warn", "audit", Level::INFO, true),
            ("audit=off", "audit", Level::WARN, false),
            ("debug", "openraft", Level::ERROR, false),
            ("openraft=warn", "openraft", Level::ERROR, true),
        ] {
            let filter = log_filter("info", directives).unwrap();
            assert_eq!(filter.would_enable(target, &level), is_enabled, "{directives}: {target} at {level}");
        }
        assert!(log_filter("info", "oteld=loud").unwrap_err().to_string().contains("RUST_LOG=oteld=loud"));
    }
}
