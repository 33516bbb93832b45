//! Makes a change of access hold on every node, also on one that is cut off from the meta group (`docs/design/security.md`).
//!
//! A command waits until a quorum of every shard's replicas has its change. A node renews its [`Lease`](crate::lease::Lease)
//! by comparing its metadata with a quorum of any one shard. These quorums intersect, so the node gets the change.

mod exchange;
mod renew;
mod spread;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use oteld_cluster::handle::MetaHandle;
use oteld_cluster::state::Node;
use oteld_env::Random;
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::spread::NotSpread;
use crate::cluster_view::ClusterView;
use crate::peers::connections::Peers;
use crate::storage::service::StorageParts;

/// Compares this node's copy of the metadata with those of other nodes. Cheap to clone.
#[derive(Clone)]
pub struct MetadataSync {
    own_name: Arc<str>,
    random: Random,
    meta: MetaHandle,
    view: ClusterView,
    peers: Peers,
    /// This node's own storage, once it has joined the cluster.
    local: Arc<OnceLock<StorageParts>>,
    /// The nodes that may hold a lease, by name. A removed node stays until its lease has expired.
    lease_holders: Arc<Mutex<BTreeMap<String, LeaseHolder>>>,
}

struct LeaseHolder {
    node: Node,
    /// When this node last saw it in the metadata.
    listed_at: Instant,
}

impl MetadataSync {
    pub fn new(
        own_name: &str,
        random: Random,
        meta: MetaHandle,
        view: ClusterView,
        peers: Peers,
        local: Arc<OnceLock<StorageParts>>,
    ) -> Self {
        MetadataSync {
            own_name: own_name.into(),
            random,
            meta,
            view,
            peers,
            local,
            lease_holders: Arc::default(),
        }
    }
}
