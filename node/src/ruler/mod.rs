//! Evaluates alerting and recording rules on the fronts, and sends alerts to Alertmanager (`docs/adr/0035-rules.md`).
//!
//! The cluster metadata has the rules (`catalog`). Every front copies the alert states of the workers (`replication`) into
//! its own table (`states`), and assigns the groups to the fronts that responded. The owner of a group evaluates it
//! (`runner`) and sends its alerts (`notify`). Any front serves the API (`http`) from its table.

mod catalog;
mod states;
mod replication;
mod runner;
mod backend;
mod samples;
mod notify;
mod parameters;
pub mod http;
mod metrics;

use std::sync::Arc;

use futures_util::future::join_all;
use oteld_env::Env;
use oteld_rules::External;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use self::catalog::Catalog;
use self::metrics::Counters;
use self::notify::Alertmanager;
pub(crate) use self::notify::TENANT_LABEL;
use self::states::StateTable;
use crate::config::{Config, ConfigError, RulesConfig};
use crate::derived::DataAccess;
use crate::jobs::ownership::{LocalFront, Ownership, Work};
use crate::peers::connections::Peers;
use crate::write::receive::ReceiveState;

/// The rule evaluator of a front.
pub struct Ruler {
    env: Env,
    local: LocalFront,
    started_at_ms: i64,
    config: RulesConfig,
    external: External,
    data: DataAccess,
    receive: ReceiveState,
    catalog: watch::Sender<Arc<Catalog>>,
    ownership: Ownership,
    states: watch::Sender<StateTable>,
    query_permits: Arc<Semaphore>,
    alertmanagers: Vec<Alertmanager>,
    counters: Counters,
}

impl Ruler {
    /// Fails if the credentials for Alertmanager cannot be read.
    pub(crate) fn new(
        config: &Config,
        local: LocalFront,
        data: DataAccess,
        receive: ReceiveState,
    ) -> Result<Arc<Self>, ConfigError> {
        let env = data.read.env.clone();
        let rules = &config.rules;
        Ok(Arc::new(Ruler {
            local: local.clone(),
            started_at_ms: (env.clock.now_unix_nanos() / 1_000_000) as i64,
            config: rules.clone(),
            external: External {
                labels: rules.external_labels.iter().filter_map(|label| label.split_once('=')).collect(),
                url: rules.external_url.trim_end_matches('/').to_owned(),
            },
            data,
            receive,
            catalog: watch::Sender::default(),
            ownership: Ownership::new(Work { subject: "rule groups", seed: 0, is_stateful: true }, local),
            states: watch::Sender::new(StateTable::new(env.clock.now_unix_nanos())),
            query_permits: Arc::new(Semaphore::new(rules.concurrency_max.min(Semaphore::MAX_PERMITS))),
            alertmanagers: Alertmanager::from_config(&env, rules)?,
            counters: Counters::default(),
            env,
        }))
    }

    /// Runs until `stop` is cancelled. A cluster without rules causes no work and no traffic.
    pub async fn run(self: Arc<Self>, peers: Peers, stop: CancellationToken) {
        let notifiers = join_all(self.alertmanagers.iter().map(|alertmanager| self.notify(alertmanager)));
        stop.run_until_cancelled(async {
            tokio::join!(self.run_groups(&stop), self.replicate(&peers), notifiers)
        })
        .await;
    }

    fn now_ms(&self) -> i64 {
        (self.env.clock.now_unix_nanos() / 1_000_000) as i64
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }
}

/// Formats Unix milliseconds as RFC 3339.
fn timestamp(time_ms: i64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(time_ms).unwrap_or_default();
    time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)
}
