//! Joins the cluster after the listeners are bound, and tracks the node's readiness.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use oteld_cluster::handle::{MetaHandle, MyNode, Registration};
use oteld_cluster::state::{ClusterState, Settings};
use oteld_env::Env;
use oteld_store::Store;
use oteld_types::{ClusterId, Signal};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::readiness::{registration_blocker, replica_blocker, voter_blocker};
use super::{my_node, retention_text};
use crate::cluster_view::ClusterView;
use crate::config::{Config, RetentionConfig, Role};
use crate::moves::client::MoveClient;
use crate::moves::driver::Driver;
use crate::peers::connections::Peers;
use crate::peers::failure_detector::{self, Unreachable};
use crate::readiness::{NotReady, Readiness};
use crate::storage::join;
use crate::storage::service::StorageParts;

/// Interval between checks of whether a starting node has caught up and is reachable.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Background task that joins the cluster once the listeners are bound, and then keeps the node's readiness
/// up to date.
pub(super) struct Startup {
    pub env: Env,
    pub config: Arc<Config>,
    pub store: Option<Store>,
    pub meta: MetaHandle,
    pub view: ClusterView,
    pub peers: Peers,
    pub parts: Arc<OnceLock<StorageParts>>,
    pub unreachable: watch::Receiver<Unreachable>,
    pub stop: CancellationToken,
    pub ready: watch::Sender<Readiness>,
}

impl Startup {
    pub(super) async fn run(self) {
        let stop = self.stop.clone();
        if !self.config.has(Role::Meta) && self.config.node.roles.contains(&Role::Meta) {
            info!("running without the meta role: this node is not listed in `meta.members`");
        }
        stop.run_until_cancelled(self.join()).await;
    }

    async fn join(self) {
        let changes = self.view.changes();
        let Some(cluster) = self.wait_for_cluster().await else { return };
        if self.wait_for_feature_level().await.is_none() {
            return;
        }
        if self.config.has(Role::Meta) {
            let client = MoveClient { view: self.view.clone(), connections: self.peers.clone() };
            let driver = Driver { env: self.env.clone(), meta: self.meta.clone(), client };
            self.env.tasks.spawn(self.stop.clone().run_until_cancelled_owned(driver.run()));
        }
        if let Some(store) = &self.store {
            let dir = &self.config.node.data_dir;
            let joined = join::join(
                &self.env,
                store,
                &self.config.node,
                cluster,
                &self.view,
                &self.peers,
                self.stop.clone(),
            );
            match joined.await {
                Ok(parts) => {
                    join::spawn_quarantine_cleanup(
                        &self.env,
                        store,
                        dir,
                        &self.view,
                        &self.peers,
                        self.stop.clone(),
                    );
                    let _ = self.parts.set(parts);
                }
                Err(reason) => {
                    error!(%reason, "this node cannot serve storage");
                    self.set_readiness(Err(NotReady::Store { reason: reason.to_string() }));
                    return;
                }
            }
        }
        if self.wait_for_placement().await.is_none() {
            return;
        }
        let my = my_node(&self.config, self.store.as_ref());
        if self.wait_for_registration(&my).await.is_none() {
            return;
        }
        if self.store.as_ref().is_none_or(|store| store.lost().is_none()) {
            let retention = retention_text(&changes.borrow());
            info!(node = my.name, %cluster, retention, "joined its cluster");
        }
        self.compare_retention(&changes.borrow());
        let lost = async {
            match &self.store {
                Some(store) => store.until_lost().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            // Not logged here: the store has done so.
            reason = lost => self.set_readiness(Err(NotReady::Store { reason })),
            () = self.follow_readiness(&my) => {}
        }
    }

    /// Waits until the cluster is bootstrapped. Meanwhile, the readiness status lists the unreachable nodes.
    async fn wait_for_cluster(&self) -> Option<ClusterId> {
        let mut changes = self.view.changes();
        let mut unreachable = self.unreachable.clone();
        loop {
            let missing = failure_detector::names(&unreachable.borrow_and_update());
            self.set_readiness(Err(if missing.is_empty() {
                NotReady::NoCluster
            } else {
                NotReady::NoClusterOrPeers { unreachable: missing }
            }));
            tokio::select! {
                biased;
                formed = changes.wait_for(|state| state.cluster.is_some()) => return formed.ok()?.cluster,
                changed = unreachable.changed() => changed.ok()?,
            }
        }
    }

    /// If a release was skipped, waits until all nodes are upgraded. Returns `None` if the node stops first.
    async fn wait_for_feature_level(&self) -> Option<()> {
        let mut changes = self.view.changes();
        loop {
            let Err(skipped) = changes.borrow_and_update().check_release() else { return Some(()) };
            let reason = NotReady::SkippedRelease(skipped);
            if self.ready.borrow().as_ref().err() != Some(&reason) {
                warn!(reason = reason.to_string(), "this node is not ready");
            }
            self.set_readiness(Err(reason));
            changes.changed().await.ok()?;
        }
    }

    /// Waits until the cluster accepts this node. Returns `None` if the node stops first.
    async fn wait_for_registration(&self, my: &MyNode) -> Option<()> {
        let mut changes = self.view.changes();
        let mut registration = self.meta.registration();
        loop {
            let now = registration.borrow_and_update().clone();
            let state = changes.borrow_and_update().clone();
            let Some(reason) = registration_blocker(&now, &state, my) else { return Some(()) };
            if now == Registration::Removed && self.ready.borrow().as_ref().err() != Some(&reason) {
                warn!(reason = reason.to_string(), "this node is not ready");
            }
            self.set_readiness(Err(reason));
            tokio::select! {
                biased;
                changed = changes.changed() => changed.ok()?,
                changed = registration.changed() => changed.ok()?,
            }
        }
    }

    /// Keeps the readiness status up to date after joining.
    async fn follow_readiness(&self, my: &MyNode) {
        let mut unreachable = self.unreachable.clone();
        let mut stopped = self.meta.stopped();
        let mut changes = self.view.changes();
        let mut registration = self.meta.registration();
        let mut has_started = my.roles.is_stateless();
        let mut logged = None;
        loop {
            let can_serve = self.can_serve(my);
            if can_serve.is_ok() && !has_started {
                match self.startup_blocker(my).await {
                    Some(reason) => {
                        self.set_readiness(Err(reason));
                        tokio::time::sleep(STARTUP_POLL_INTERVAL).await;
                    }
                    None => has_started = true,
                }
                continue;
            }
            if logged.as_ref() != Some(&can_serve) {
                match &can_serve {
                    Ok(()) => info!(node = self.config.node.name, "ready"),
                    Err(reason) => warn!(reason = reason.to_string(), "this node is not ready"),
                }
                logged = Some(can_serve.clone());
            }
            self.set_readiness(can_serve);
            let changed = tokio::select! {
                biased;
                changed = unreachable.changed() => changed,
                changed = stopped.changed() => changed,
                changed = registration.changed() => changed,
                changed = changes.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Checks the conditions that apply for as long as the node runs. A front needs a reachable quorum for at
    /// least one shard, so that load balancers avoid fronts that cannot write.
    fn can_serve(&self, my: &MyNode) -> Readiness {
        let state = self.view.state();
        let registration = self.meta.registration().borrow().clone();
        if let Some(reason) = registration_blocker(&registration, &state, my) {
            return Err(reason);
        }
        if let Some(why) = &*self.meta.stopped().borrow() {
            return Err(NotReady::MemberStopped { reason: why.to_string() });
        }
        if my.roles.front { failure_detector::can_serve(&state, &self.unreachable.borrow()) } else { Ok(()) }
    }

    /// Returns the reason why the next node must not be restarted yet, if any.
    async fn startup_blocker(&self, my: &MyNode) -> Option<NotReady> {
        // A read-only store cannot catch up, but must serve queries and the requests that free its disk.
        if let Some(parts) = self.parts.get().filter(|parts| parts.store.status().read_only.is_none()) {
            let known = parts.fence.shard_configs();
            let lagging = parts.fetchers.lagging_shards();
            let is_lagging = |shard| lagging.contains(&shard) || !known.contains_key(&shard);
            let blocker = replica_blocker(&self.view.state(), my, is_lagging, &self.unreachable.borrow());
            if blocker.is_some() {
                return blocker;
            }
        }
        let has_leader = *self.meta.registration().borrow() == Registration::Confirmed;
        if my.roles.meta
            && has_leader
            && let Some(reason) = voter_blocker(self.meta.own_status().as_ref())
        {
            return Some(reason);
        }
        let peers = self.meta.peers_without_route().await;
        (!peers.is_empty()).then(|| NotReady::NoRoute { peers, address: my.address.clone() })
    }

    /// Warns if `retention` in the configuration differs from the cluster's current retention. The configured
    /// value applies only at bootstrap and is ignored afterwards.
    fn compare_retention(&self, state: &ClusterState) {
        if self.config.has(Role::Meta) && is_retention_ignored(&self.config.retention, state) {
            warn!(
                in_effect = retention_text(state),
                "ignoring `retention` in the configuration: it applies only to a new cluster; use `otelctl retention set`"
            );
        }
    }

    /// Waits for the initial shard placement, reporting progress in the readiness. Returns `None` if the node
    /// stops first.
    async fn wait_for_placement(&self) -> Option<()> {
        let mut changes = self.view.changes();
        let is_alone = self.config.meta.members.len() <= 1;
        let mut logged = None;
        loop {
            let waits_for = placement_blocker(&changes.borrow_and_update(), is_alone);
            let Some(reason) = waits_for else { return Some(()) };
            if logged.as_ref() != Some(&reason) {
                info!(reason, "not ready yet");
                self.set_readiness(Err(NotReady::Placement { reason: reason.clone() }));
                logged = Some(reason);
            }
            changes.changed().await.ok()?;
        }
    }

    fn set_readiness(&self, readiness: Readiness) {
        // The previous value is not needed.
        let _ = self.ready.send_replace(readiness);
    }
}

/// Explains why the shards are not placed yet, with advice for single-node setups; `None` once they are
/// placed.
fn placement_blocker(state: &ClusterState, is_alone: bool) -> Option<String> {
    let Settings { expected_storage_nodes: expected, replication_factor, .. } = state.settings;
    let joined = state.placeable().len();
    let advice = if is_alone && replication_factor > 1 {
        ". For a single-node cluster, start with meta.replication_factor: 1 in an empty data directory"
    } else {
        ""
    };
    state.shards.is_empty().then(|| {
        format!(
            "waiting to place the shards: {joined} of {expected} expected storage nodes have joined{advice}"
        )
    })
}

/// Returns true if `configured` sets a retention that differs from the cluster's. The default, `forever`, counts as unset.
fn is_retention_ignored(configured: &RetentionConfig, state: &ClusterState) -> bool {
    let differs =
        |(signal, seconds): (&Signal, &u64)| *seconds != 0 && state.retention_seconds(*signal) != *seconds;
    configured.seconds().iter().any(differs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_configured_retention_that_differs_causes_a_warning() {
        let mut state = ClusterState::default();
        state.settings.retention_seconds = RetentionConfig::all("7d").seconds();
        assert!(!is_retention_ignored(&RetentionConfig::default(), &state));
        assert!(!is_retention_ignored(&RetentionConfig::all("7d"), &state));
        assert!(is_retention_ignored(&RetentionConfig::all("30d"), &state));
    }
}
