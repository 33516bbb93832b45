//! `oteld dev --demo`: simulates a small shop with a recurring incident, and sends its telemetry over OTLP/gRPC.

mod topology;
mod shop;
mod process;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use opentelemetry_proto::tonic::collector::logs::v1::logs_service_client::LogsServiceClient;
use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_client::MetricsServiceClient;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use oteld_api::rules::ChangeRules;
use oteld_env::Env;
use tokio::time::sleep;
use tonic::{Request, Status};
use tracing::warn;

use self::process::{Exports, SECOND};
use self::shop::Shop;
use crate::config::Config;
use crate::edit::save_if_absent;
use crate::gatherer::Gatherer;
use crate::telemetry::Transport;

/// The history covers the default window and baseline of the anomaly API.
const HISTORY_SECONDS: u64 = 75 * 60;
/// The first incident begins this long before the demo starts.
const INCIDENT_AGE_SECONDS: u64 = 10 * 60;
/// The simulation runs behind the clock, so that no span ends in the future.
const LAG_SECONDS: u64 = 4;
const BATCH_SECONDS_MAX: u64 = 120;
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
const EXPORT_ATTEMPTS: u32 = 10;
const BOARD_NAME: &str = "Shop";

pub(crate) struct Demo {
    env: Env,
    transport: Transport,
    shop: Shop,
    /// The first second that has not been simulated, since the Unix epoch.
    next_second: u64,
    /// Stores `next_second`, so that a restart does not send the history twice.
    checkpoint: PathBuf,
}

impl Demo {
    /// Prepares to send to the endpoint and tenant in `config.telemetry`.
    pub(crate) fn new(env: &Env, config: &Config) -> anyhow::Result<Self> {
        let checkpoint = config.node.data_dir.join("demo-checkpoint");
        let next_second = match env.disk.read(&checkpoint) {
            Ok(text) => String::from_utf8_lossy(&text).parse().unwrap_or(0),
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            Err(error) => bail!("cannot read {}: {error}", checkpoint.display()),
        };
        let transport = Transport::new(env, config)?;
        let shop = Shop::new(env.random.clone(), env.clock.now_unix_nanos() / SECOND - INCIDENT_AGE_SECONDS);
        Ok(Demo { env: env.clone(), transport, shop, next_second, checkpoint })
    }

    /// Returns the rules that detect the incident, for the tenant in `config.telemetry`.
    pub(crate) fn rules(config: &Config) -> ChangeRules {
        let load = [("demo.yaml".to_owned(), include_str!("rules.yaml").to_owned())].into();
        ChangeRules { tenant: tenant(config).to_owned(), load, ..ChangeRules::default() }
    }

    /// Creates the shop's board for the tenant in `config.telemetry`, unless it exists: a user may have edited it.
    /// Only logs a failure, because the demo works without the board.
    pub(crate) async fn create_board(config: &Config, gatherer: &Gatherer) {
        let board = serde_json::from_str(include_str!("board.json")).expect("board.json is a valid board");
        if let Err(error) = save_if_absent(gatherer, tenant(config), BOARD_NAME, board).await {
            warn!(error = error.to_string(), "cannot create the demo's board; continuing without it");
        }
    }

    /// Sends the telemetry up to the present.
    pub(crate) async fn catch_up(&mut self) -> anyhow::Result<()> {
        let end = self.env.clock.now_unix_nanos() / SECOND - LAG_SECONDS;
        self.next_second = self.next_second.max(end - HISTORY_SECONDS);
        while self.next_second < end {
            let seconds = self.next_second..end.min(self.next_second + BATCH_SECONDS_MAX);
            self.next_second = seconds.end;
            let exports = self.shop.simulate(seconds);
            self.send(&exports).await.map_err(|status| anyhow!("{}", status.message()))?;
            let disk = self.env.disk.clone();
            let path = self.checkpoint.clone();
            let text = self.next_second.to_string();
            let saved = self.env.tasks.blocking(move || disk.replace(&path, text.as_bytes())).await;
            saved.map_err(|error| anyhow!("cannot write {}: {error}", self.checkpoint.display()))?;
        }
        Ok(())
    }

    /// Keeps sending until the future is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            sleep(EXPORT_INTERVAL).await;
            if let Err(error) = self.catch_up().await {
                warn!(error = error.to_string(), "cannot send the demo's telemetry");
            }
        }
    }

    async fn send(&self, exports: &Exports) -> Result<(), Status> {
        for _ in 1..EXPORT_ATTEMPTS {
            if self.try_send(exports).await.is_ok() {
                return Ok(());
            }
            sleep(EXPORT_INTERVAL).await;
        }
        self.try_send(exports).await
    }

    async fn try_send(&self, Exports { traces, logs, metrics }: &Exports) -> Result<(), Status> {
        let mut logs = Request::new(logs.clone());
        logs.metadata_mut().insert("idempotency-key", self.next_second.into());
        TraceServiceClient::new(self.transport.service()).export(traces.clone()).await?;
        LogsServiceClient::new(self.transport.service()).export(logs).await?;
        MetricsServiceClient::new(self.transport.service()).export(metrics.clone()).await?;
        Ok(())
    }
}

fn tenant(config: &Config) -> &str {
    Some(config.telemetry.tenant.as_str()).filter(|name| !name.is_empty()).unwrap_or("default")
}
