//! Keeps this node's record in the cluster metadata up to date.
//!
//! A storage or meta node persists its node id, so that its data directory cannot rejoin after the node is
//! removed. A stateless front has no identity: it deregisters when it stops, and registers whenever it has no
//! record.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use oteld_env::Disk;
use oteld_types::NodeId;

use super::{Inner, ProposeError};
use crate::checked_file;
use crate::command::{Applied, Command};
use crate::state::{ClusterState, Node, NodeState};

const RETRY_BACKOFF: Duration = Duration::from_millis(200);
pub(super) const REJECTED_BACKOFF: Duration = Duration::from_secs(5);

/// Longest delay of a front's shutdown by its deregistration. If that fails, the record expires.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the cluster accepts this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Registration {
    /// The first request to the meta leader has not finished.
    Pending,
    /// No meta leader is reachable. The node uses its saved copy of the metadata.
    Unconfirmed,
    Confirmed,
    /// The cluster rejected the registration for the given reason.
    Rejected(String),
    /// An operator removed the node that this data directory belongs to.
    Removed,
}

/// Returns the path of the file that holds the node id.
pub(super) fn node_id_path(dir: &Path) -> PathBuf {
    dir.join("node")
}

/// Loads the id under which this directory was last registered, if any. Does blocking I/O.
pub(super) fn load_node_id(disk: &dyn Disk, dir: &Path) -> Option<NodeId> {
    let bytes = checked_file::read(disk, &node_id_path(dir))
        .inspect_err(|error| tracing::warn!(%error, "cannot read the saved node id; registering by name"));
    Some(NodeId(u64::from_le_bytes(bytes.ok()??.try_into().ok()?)))
}

/// Confirms the registration with the meta leader at startup, and renews it whenever the record is out of date.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut states = inner.state.subscribe();
    let mut registration = Registration::Pending;
    loop {
        let Ok(state) = states.wait_for(|state| state.cluster.is_some()).await.map(|state| state.clone())
        else {
            return;
        };
        // Until the leader has responded, the local copy may predate this node's removal.
        let is_stale = matches!(registration, Registration::Pending | Registration::Unconfirmed);
        registration = match inner.recorded_registration(&state) {
            Some(recorded) if !is_stale || recorded == Registration::Removed => recorded,
            _ => inner.register().await,
        };
        inner
            .registration
            .send_if_modified(|known| std::mem::replace(known, registration.clone()) != registration);
        match &registration {
            Registration::Pending | Registration::Unconfirmed => tokio::time::sleep(RETRY_BACKOFF).await,
            Registration::Rejected(rejected) => {
                tracing::error!(%rejected, "the cluster rejected this node's registration");
                tokio::time::sleep(REJECTED_BACKOFF).await;
            }
            // The handle owns the sender, so waiting cannot fail.
            Registration::Confirmed | Registration::Removed => drop(states.changed().await),
        }
    }
}

impl Inner {
    /// Reads the current metadata from the leader, and registers this node if its record is missing or outdated.
    pub(super) async fn register(&self) -> Registration {
        let Ok(state) = self.read().await else { return Registration::Unconfirmed };
        self.publish(state.clone());
        if let Some(recorded) = self.recorded_registration(&state) {
            return recorded;
        }
        if *self.is_leaving.borrow() {
            return Registration::Unconfirmed;
        }
        match self.propose(command(self)).await {
            Ok(Applied::Node(id)) => {
                self.save_node_id(id).await;
                Registration::Confirmed
            }
            Err(ProposeError::Rejected(rejected)) => Registration::Rejected(rejected.to_string()),
            outcome => {
                tracing::debug!(?outcome, "node registration failed; retrying");
                Registration::Unconfirmed
            }
        }
    }

    /// Returns what `state` records of this node, or `None` if the node must register.
    fn recorded_registration(&self, state: &ClusterState) -> Option<Registration> {
        let id = (*self.node_id.borrow())?;
        let node = state.nodes.get(&id).filter(|node| node.name == self.my.name)?;
        match node.state {
            NodeState::Removed => (!self.my.roles.is_stateless()).then_some(Registration::Removed),
            _ => self.is_up_to_date(node).then_some(Registration::Confirmed),
        }
    }

    fn is_up_to_date(&self, node: &Node) -> bool {
        let my = &self.my;
        (&node.address, &node.zone, node.roles) == (&my.address, &my.zone, my.roles)
            && (node.replica, node.feature_level) == (my.replica, self.options.feature_level())
    }

    /// Returns whether the local copy of the metadata lists this node as removed.
    pub(super) fn is_removed(&self) -> bool {
        let state = self.state.borrow().clone();
        self.recorded_registration(&state) == Some(Registration::Removed)
    }

    async fn save_node_id(&self, id: NodeId) {
        if !self.my.roles.is_stateless() && *self.node_id.borrow() != Some(id) {
            let disk = self.env.disk.clone();
            let path = node_id_path(&self.dir);
            let write = move || checked_file::write(&*disk, &path, &id.0.to_le_bytes());
            if let Err(error) = self.env.tasks.blocking(write).await {
                tracing::warn!(%error, "cannot save the node id; the next start registers by name");
            }
        }
        self.node_id.send_replace(Some(id));
    }

    /// Removes the record of a stateless front.
    pub(super) async fn deregister(&self) {
        let id = (*self.node_id.borrow()).filter(|_| self.my.roles.is_stateless());
        let state = self.state.borrow().clone();
        let Some(node) = id else { return };
        let expect = state.nodes.get(&node).map_or(NodeState::Active, |record| record.state);
        let command = Command::SetNodeState { node, expect, to: NodeState::Removed };
        if !matches!(tokio::time::timeout(DEREGISTER_TIMEOUT, self.propose(command)).await, Ok(Ok(_))) {
            tracing::info!("cannot deregister this front; the meta leader will expire its record");
        }
    }
}

/// Builds the command that registers this node or updates its record.
pub(super) fn command(inner: &Inner) -> Command {
    let my = inner.my.clone();
    Command::RegisterNode {
        name: my.name,
        address: my.address,
        roles: my.roles,
        zone: my.zone,
        replica: my.replica,
        feature_level: inner.options.feature_level(),
    }
}
