//! Client for the two RPCs of a shard move, each batched over all moving shards (PROTOCOL, M2 and M3).
//!
//! `fence` makes an old replica reject the previous epoch and returns the end position of its WAL.
//! `caught_up` checks whether a new replica has replicated up to those positions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_rpc::node::{CaughtUpRequest, Envelope, FenceRequest, FencedShard, Refusal};
use oteld_types::{LogPrefix, Shard};
use tokio::time::timeout;
use tracing::debug;

use crate::cluster_view::ClusterView;
use crate::peers::connections::Peers;
use crate::peers::envelope::{envelope, needed_configs, shard_epochs};
use crate::peers::positions::{Positions, fenced_to_wire, from_wire};

/// Timeout for an RPC to a storage node.
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

/// Configurations of the shards being moved.
pub type ShardConfigs = BTreeMap<Shard, ShardConfig>;

/// Returns `member` with its per-shard `since_epoch` cleared. The result identifies only the store, and
/// serves as a key for batching RPCs across shards.
pub fn store(member: &Member) -> Member {
    Member { since_epoch: Default::default(), ..*member }
}

/// Sends the RPCs of shard moves to storage nodes.
#[derive(Clone)]
pub struct MoveClient {
    pub view: ClusterView,
    pub connections: Peers,
}

impl MoveClient {
    /// Installs new shard configurations on `member`, which then rejects older epochs (PROTOCOL, M2). Returns
    /// the shards that it already replicated before the move, and the end position of its WAL; `None` on
    /// failure.
    pub async fn fence(&self, member: Member, entries: ShardConfigs) -> Option<(BTreeSet<Shard>, LogPrefix)> {
        let mut carried = BTreeSet::new();
        loop {
            let request = FenceRequest { envelope: Some(self.envelope(member, &entries, &carried)) };
            let mut client = self.connections.client(&self.view.address(member.node)?);
            let reply = timeout(RPC_TIMEOUT, client.fence(request)).await.ok()?.ok()?.into_inner();
            if let Some(refusal) = reply.refusal {
                carried = self.configs_for_retry(member, &refusal, &carried)?;
                continue;
            }
            return Some((reply.complete.into_iter().map(Shard).collect(), from_wire(reply.position?)));
        }
    }

    /// Returns the moving shards for which `member` has caught up to the old replicas' WAL positions in
    /// `fenced`; empty on failure (PROTOCOL, M3).
    pub async fn caught_up(
        &self,
        member: Member,
        entries: ShardConfigs,
        fenced: BTreeMap<Shard, Positions>,
    ) -> BTreeSet<Shard> {
        self.try_caught_up(member, entries, fenced).await.unwrap_or_default()
    }

    async fn try_caught_up(
        &self,
        member: Member,
        entries: ShardConfigs,
        fenced: BTreeMap<Shard, Positions>,
    ) -> Option<BTreeSet<Shard>> {
        let shards: Vec<FencedShard> = fenced.iter().map(|(shard, at)| fenced_to_wire(*shard, at)).collect();
        let mut carried = BTreeSet::new();
        loop {
            let envelope = Some(self.envelope(member, &entries, &carried));
            let request = CaughtUpRequest { envelope, shards: shards.clone() };
            let mut client = self.connections.client(&self.view.address(member.node)?);
            let requested = client.check_caught_up(request);
            let reply = timeout(RPC_TIMEOUT, requested).await.ok()?.ok()?.into_inner();
            match reply.refusal {
                Some(refusal) => carried = self.configs_for_retry(member, &refusal, &carried)?,
                None => return Some(reply.caught_up.into_iter().map(Shard).collect()),
            }
        }
    }

    fn envelope(&self, member: Member, entries: &ShardConfigs, carried: &BTreeSet<Shard>) -> Envelope {
        let cluster = self.view.cluster_id().unwrap_or_default();
        envelope(cluster, None, member.replica, shard_epochs(entries, carried))
    }

    /// Returns the shards whose configuration to include in the retry; `None` if a retry would not help.
    fn configs_for_retry(
        &self,
        member: Member,
        refusal: &Refusal,
        carried: &BTreeSet<Shard>,
    ) -> Option<BTreeSet<Shard>> {
        let needed = needed_configs(refusal);
        if needed.is_subset(carried) {
            debug!(replica = %member.replica, reason = refusal.message, "replica rejected a move request");
            return None;
        }
        Some(carried | &needed)
    }
}
