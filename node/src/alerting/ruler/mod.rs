//! Evaluates alerting and recording rules on the fronts, and sends alerts to Alertmanager (`docs/design/alerts.md`).
//!
//! The cluster metadata has the rules (`catalog`). Every front copies the alert states of the workers (`replication`) into
//! its own table (`states`), and assigns the groups to the fronts that responded. The owner of a group evaluates it
//! (`runner`), again after late data (`revisions`), and sends its alerts to Alertmanager (`announcements`, `notify`). The owner
//! of a tenant notifies its destinations (`delivery`). Any front serves the API (`http`) from its table.

mod catalog;
mod states;
mod replication;
mod scheduler;
mod runner;
mod revisions;
mod backend;
mod past;
mod findings;
mod samples;
mod links;
mod announcements;
mod resends;
mod notify;
mod delivery;
mod parameters;
pub mod http;
mod metrics;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::future::join_all;
use oteld_env::Env;
use oteld_query::promql::Labels;
use oteld_rules::notification::Ledger;
use oteld_rules::{Alert, External, GroupState, RuleState};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub(crate) use self::catalog::Catalog;
use self::catalog::GroupId;
use self::delivery::{ClueCache, LedgerTable};
pub(crate) use self::delivery::{Transport, kind_of, target_of};
use self::findings::IdleTimes;
use self::metrics::Counters;
use self::notify::Alertmanager;
pub(crate) use self::notify::TENANT_LABEL;
use self::revisions::Credit;
use self::scheduler::Scheduler;
use self::states::StateTable;
use crate::config::{Config, ConfigError, RulesConfig};
use crate::derived::DataAccess;
use crate::jobs::ownership::{LocalFront, Ownership, Work};
use crate::peers::connections::Peers;
use crate::write::receive::ReceiveState;

/// The longest wait of a request for the catalog of the latest metadata.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// The `changed_at` of the latest metadata that `catalog` reflects.
    catalog_index: watch::Sender<u64>,
    ownership: Ownership,
    states: watch::Sender<StateTable>,
    idle_times: parking_lot::Mutex<IdleTimes>,
    scheduler: Scheduler,
    revision_credit: parking_lot::Mutex<Credit>,
    alertmanagers: Vec<Alertmanager>,
    ledgers: watch::Sender<LedgerTable>,
    ledger_path: PathBuf,
    /// The sequence of `ledgers` that the file has.
    saved_ledgers: watch::Sender<u64>,
    saved_erasure_id: AtomicU64,
    clues: ClueCache,
    transport: Transport,
    counters: Counters,
}

impl Ruler {
    /// Fails if a file of credentials or certificates cannot be read.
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
            catalog_index: watch::Sender::default(),
            ownership: Ownership::new(Work { subject: "rule groups", seed: 0, is_stateful: true }, local),
            states: watch::Sender::new(StateTable::new(
                env.clock.now_unix_nanos(),
                rules.alert_bytes_max as usize,
            )),
            idle_times: Default::default(),
            scheduler: Scheduler::new(rules.concurrency_max, env.tasks.parallelism()),
            revision_credit: Credit::new().into(),
            alertmanagers: Alertmanager::from_config(&env, rules)?,
            ledgers: watch::Sender::default(),
            ledger_path: config.node.data_dir.join("notifications"),
            saved_ledgers: watch::Sender::default(),
            saved_erasure_id: AtomicU64::default(),
            clues: ClueCache::new(rules.concurrency_max),
            transport: Transport::new(&env, rules)?,
            counters: Counters::default(),
            env,
        }))
    }

    /// Runs until `stop` is cancelled. A cluster without rules causes no work and no traffic.
    pub async fn run(self: Arc<Self>, peers: Peers, stop: CancellationToken) {
        let notifiers = join_all(self.alertmanagers.iter().map(|alertmanager| self.notify(alertmanager)));
        stop.run_until_cancelled(async {
            tokio::join!(self.run_groups(&stop), self.replicate(&peers), notifiers, Box::pin(self.deliver()))
        })
        .await;
    }

    pub(crate) fn now_ms(&self) -> i64 {
        (self.env.clock.now_unix_nanos() / 1_000_000) as i64
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }

    /// Returns the catalog once it reflects the metadata with the given `changed_at`, or the latest one after a short wait.
    pub(crate) async fn catalog_at(&self, changed_at: u64) -> Arc<Catalog> {
        _ = timeout(CATALOG_TIMEOUT, self.catalog_index.subscribe().wait_for(|index| *index >= changed_at))
            .await;
        self.catalog()
    }

    /// Returns the default state if the group has not been evaluated.
    pub(crate) fn group_state(&self, id: &GroupId) -> GroupState {
        let snapshot = self.states.borrow().get(id);
        snapshot.map(|snapshot| snapshot.state.clone()).unwrap_or_default()
    }

    /// Returns the pending and firing alerts of a tenant.
    pub(crate) fn active_alerts(&self, tenant: &str) -> Vec<(Labels, Alert)> {
        let mut alerts = Vec::new();
        for (id, _) in self.catalog().of_tenant(tenant) {
            let snapshot = self.states.borrow().get(id).unwrap_or_default();
            let active = snapshot.state.rules.values().flat_map(RuleState::active);
            alerts.extend(active.map(|(labels, alert)| (labels.clone(), alert.clone())));
        }
        alerts
    }

    pub(crate) fn ledger(&self, tenant: &str) -> Ledger {
        self.ledgers.borrow().get(tenant).ledger.clone()
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.transport
    }

    pub(crate) fn random_id(&self) -> u64 {
        self.env.random.next_u128() as u64
    }
}

/// Formats Unix milliseconds as RFC 3339.
pub(crate) fn timestamp(time_ms: i64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(time_ms).unwrap_or_default();
    time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)
}
