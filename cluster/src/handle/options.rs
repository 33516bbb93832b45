//! The local node's registration details and its meta group options.

use std::time::Duration;

use oteld_types::ReplicaId;

use crate::membership::Founder;
use crate::raft::SimulatedLog;
use crate::state::{FEATURE_LEVEL, Feature, Roles, Settings};

/// Details of the local node, registered with the meta group at every startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MyNode {
    /// Node name, which identifies the node and must be unique in the cluster.
    pub name: String,
    /// Advertised `host:port` for RPCs from other nodes.
    pub address: String,
    pub roles: Roles,
    pub zone: Option<String>,
    /// Id of the node's store; set if and only if the node has the storage role.
    pub replica: Option<ReplicaId>,
}

/// Options for running or watching the meta group on one node.
#[derive(Clone, Debug)]
pub struct MetaOptions {
    /// Founding members of the Raft group; must be the same on every node. After bootstrap, the list provides
    /// seed addresses for finding the group.
    pub members: Vec<Founder>,
    /// Initial cluster settings. Ignored once the cluster is initialized.
    pub settings: Settings,
    pub timing: Timing,
    pub log: MetaLog,
    /// Time without a heartbeat after which a storage node's replicas are replaced. Zero disables
    /// replacement.
    pub replace_after: Duration,
    /// Time without a heartbeat after which a stateless front is removed.
    pub front_expiry: Duration,
    /// Number of Raft log entries between snapshots.
    pub snapshot_entries: u64,
    /// Number of Raft log entries retained after a snapshot, so that slightly lagging members can catch up.
    pub kept_entries: u64,
    /// Makes the node support the next feature level, for upgrade tests. Has no effect in release builds.
    pub simulates_next_release: bool,
}

impl MetaOptions {
    pub fn new(members: Vec<Founder>, settings: Settings) -> Self {
        let timing = Timing::default();
        let log = MetaLog::Sled;
        let replace_after = Duration::ZERO;
        MetaOptions {
            members,
            settings,
            timing,
            log,
            replace_after,
            front_expiry: Duration::from_secs(60),
            snapshot_entries: 1000,
            kept_entries: 200,
            simulates_next_release: false,
        }
    }

    /// Returns the highest feature level that this node supports.
    pub(super) fn feature_level(&self) -> u32 {
        if cfg!(debug_assertions) && self.simulates_next_release {
            Feature::TestMarker.level()
        } else {
            FEATURE_LEVEL
        }
    }
}

/// Storage backend of a member's Raft log.
#[derive(Clone, Debug)]
pub enum MetaLog {
    /// A sled database in the member's directory.
    Sled,
    /// An in-memory log for simulations. Pass the same instance when the member restarts.
    Simulated(SimulatedLog),
}

/// Intervals and timeouts of the metadata Raft group.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Raft heartbeat interval. A follower must persist an append within this time, plus that of its transfer.
    pub heartbeat: Duration,
    /// The shortest election timeout; the longest is twice that.
    pub election: Duration,
    /// Timeout for committing a command, after which its outcome is unknown.
    pub propose: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            heartbeat: Duration::from_millis(300),
            election: Duration::from_millis(1000),
            propose: Duration::from_secs(5),
        }
    }
}
