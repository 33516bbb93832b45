//! Whether a node is ready to serve, and the reasons why it may not be.

use oteld_cluster::state::SkippedRelease;
use thiserror::Error;

/// Readiness of a node: `Ok` if it is ready to serve.
pub type Readiness = Result<(), NotReady>;

/// The reason why a node is not ready, in the order of a node's startup.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum NotReady {
    #[error("starting")]
    Starting,
    #[error("waiting for the meta group to form or become reachable")]
    NoCluster,
    #[error("waiting for the meta group to form or become reachable; no response from {unreachable}")]
    NoClusterOrPeers { unreachable: String },
    #[error(transparent)]
    SkippedRelease(SkippedRelease),
    /// The store cannot join the cluster, or has lost data.
    #[error("{reason}")]
    Store { reason: String },
    /// The shards are not placed yet.
    #[error("{reason}")]
    Placement { reason: String },
    #[error(
        "this node was removed from the cluster: stop it, or empty its data directory to join as a new node"
    )]
    Removed,
    #[error("the cluster rejected this node's registration: {reason}")]
    Rejected { reason: String },
    #[error("waiting for the meta leader to confirm this node's registration")]
    RegistrationPending,
    #[error("waiting for the cluster to register this node at {address}")]
    NotRegistered { address: String },
    #[error("this node's metadata Raft member stopped: {reason}")]
    MemberStopped { reason: String },
    #[error("no shard has a majority of reachable replicas; unreachable: {unreachable}")]
    NoQuorum { unreachable: String },
    #[error("{shards} shards of this node's previous store have not been re-replicated yet")]
    ReplicasMissing { shards: usize },
    #[error("{shards} shards are catching up with their other replicas")]
    ReplicasLagging { shards: usize },
    #[error("waiting to become a voting member of the meta group")]
    NotVoter,
    #[error("{} cannot reach this node at {address}: check `advertise`, DNS and firewalls", .peers.join(", "))]
    NoRoute { peers: Vec<String>, address: String },
}
