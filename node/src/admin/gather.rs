//! Collects the status of every node to serve an admin API request.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use oteld_api::admin::{MetaMember, MetaRole, MetaStatus};
use oteld_cluster::handle::Status;
use oteld_cluster::state::{ClusterState, Node};
use oteld_types::NodeId;
use tokio::time::timeout;

use super::verdict::ClusterReport;
use crate::gatherer::Gatherer;
use crate::peers::own_status::OwnStatus;

/// Timeout for fetching one node's status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1500);

impl Gatherer {
    /// Fetches the status of all nodes concurrently. A node that times out counts as unreachable.
    pub async fn gather(&self) -> ClusterReport {
        let state = self.meta.state();
        let answers = join_all(state.current_nodes().map(|(id, node)| async move {
            let own = self.fetch_status(node).await?;
            let offset_nanos = own.time_unix_nano.wrapping_sub(self.env.clock.now_unix_nanos()) as i64;
            Some(((id, own), (id, offset_nanos / 1_000_000)))
        }));
        let meta = async { timeout(STATUS_TIMEOUT, self.meta.status()).await.ok().flatten() };
        let (answers, meta) = tokio::join!(answers, meta);
        let (own, clock_offsets_ms): (BTreeMap<NodeId, OwnStatus>, _) = answers.into_iter().flatten().unzip();
        let heartbeats = meta.iter().flat_map(|status| status.heartbeats.iter().cloned()).collect();
        let retention_waits = meta.as_ref().and_then(|status| status.retention_waits.clone());
        let members = meta.iter().flat_map(|status| &status.members);
        let meta_lags_ms = members.map(|member| (member.name.clone(), member.lag_ms)).collect();
        let mut meta = meta_status(&state, meta.as_ref());
        let is_gone = |name: &str| match state.node_by_name(name) {
            Some((id, _)) => !own.contains_key(&id),
            None => state.cluster.is_some(),
        };
        // Raft keeps reporting the last known role of an unreachable member, so override it.
        for member in meta.members.iter_mut().filter(|member| is_gone(&member.node)) {
            member.role = MetaRole::Unreachable;
        }
        meta.leader = meta.leader.filter(|leader| !is_gone(leader));
        let unreachable = self.unreachable.borrow().clone();
        ClusterReport {
            meta,
            meta_lags_ms,
            state: (*state).clone(),
            own,
            heartbeats,
            clock_offsets_ms,
            retention_waits,
            unreachable,
        }
    }

    async fn fetch_status(&self, node: &Node) -> Option<OwnStatus> {
        if *node.name == *self.own_name {
            let env = &self.env;
            let own = self.own.clone();
            return Some(env.tasks.blocking(move || own.read()).await);
        }
        let own = timeout(STATUS_TIMEOUT, self.peers.status(&node.address)).await.ok()??;
        // Ignore the response if a different node has taken over the address.
        (own.name == node.name).then_some(own)
    }
}

fn meta_status(state: &ClusterState, status: Option<&Status>) -> MetaStatus {
    let Some(status) = status else {
        // No member responded; list the expected members from the metadata.
        let members = state.current_nodes().filter(|(_, node)| node.roles.meta).map(|(_, node)| MetaMember {
            node: node.name.clone(),
            address: node.address.clone(),
            last_log_index: None,
            role: MetaRole::Unreachable,
        });
        return MetaStatus { members: members.collect(), ..MetaStatus::default() };
    };
    let role = |role: &str| match role {
        "leader" => MetaRole::Leader,
        "learner" => MetaRole::Learner,
        "candidate" => MetaRole::Candidate,
        _ => MetaRole::Follower,
    };
    let mut members: Vec<MetaMember> = (status.members.iter())
        .map(|member| MetaMember {
            node: member.name.clone(),
            address: member.address.clone(),
            last_log_index: member.matched_index,
            role: role(&member.role),
        })
        .collect();
    members.sort_by(|a, b| a.node.cmp(&b.node));
    let name =
        |id| status.members.iter().find(|member| Some(member.id) == id).map(|member| member.name.clone());
    MetaStatus { seen_by: name(status.member), term: status.term, leader: name(status.leader), members }
}
