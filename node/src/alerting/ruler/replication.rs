//! Copies group states and ledgers between fronts. The pulls are also the probes that decide the ownership of the groups, so a
//! front owns a group only after it has received the states of the fronts that may have evaluated it.

use std::sync::Arc;

use oteld_cluster::state::Node;
use oteld_rpc::jobs::Availability;
use oteld_rpc::ruler::ruler_server::{self, RulerServer};
use oteld_rpc::ruler::{Cursor, PullReply, PullRequest};
use tokio::time::sleep;
use tonic::{Request, Response, Status};
use tracing::warn;

use super::Ruler;
use super::catalog::GroupId;
use super::delivery::TenantLedger;
use super::states::Snapshot;
use crate::jobs::ownership::{Candidate, Candidates, PROBE_INTERVAL, WORKERS_MIN};
use crate::peers::connections::Peers;

/// A reply ends with the first state that exceeds this size.
const REPLY_BYTES: usize = 1 << 20;

/// More fronts evaluate rules if each would otherwise own more groups than this, on average.
const GROUPS_PER_WORKER: usize = 8;

/// The progress of replication from another front.
#[derive(Default)]
struct Progress {
    cursor: Cursor,
    /// Whether all states of the front were received, including its copies from fronts that have stopped.
    is_complete: bool,
}

impl Ruler {
    /// Returns the gRPC service for the other fronts.
    pub fn service(self: &Arc<Self>) -> RulerServer<Self> {
        RulerServer::from_arc(self.clone())
    }

    pub(super) fn owns(&self, id: &GroupId) -> bool {
        self.ownership.owns(id.stable_hash())
    }

    pub(super) async fn replicate(&self, peers: &Peers) {
        let mut sources = Candidates::new();
        let mut catalog = self.catalog.subscribe();
        while catalog
            .wait_for(|catalog| !catalog.groups.is_empty() || catalog.has_destinations())
            .await
            .is_ok()
        {
            let workers = self.catalog().groups.len().div_ceil(GROUPS_PER_WORKER).max(WORKERS_MIN);
            self.ownership
                .refresh(&mut sources, workers, |node, source| self.pull(peers, node, source))
                .await;
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Fetches the states that have changed on another front.
    async fn pull(&self, peers: &Peers, node: Node, mut source: Candidate<Progress>) -> Candidate<Progress> {
        source.progress.is_complete &= source.is_reachable();
        let mut client = peers.ruler_client(&node.address);
        loop {
            let request = PullRequest {
                cluster: self.local.cluster_bytes(),
                to: node.name.clone(),
                after: Some(source.progress.cursor),
                only_own: source.progress.is_complete,
            };
            let Some(reply) = source.call(client.pull_states(request)).await else { return source };
            let PullReply { is_ready, states, ledgers, next, has_more } = reply;
            for ledger in ledgers {
                match self.env.tasks.blocking(move || rmp_serde::from_slice::<TenantLedger>(&ledger)).await {
                    Ok(ledger) => self.merge_ledger(&ledger),
                    Err(error) => warn!(%error, peer = node.name, "cannot decode a record of notifications"),
                }
            }
            let has_states = !states.is_empty();
            let decode =
                move || Vec::from_iter(states.iter().map(|state| rmp_serde::from_slice::<Snapshot>(state)));
            let snapshots = if has_states { self.env.tasks.blocking(decode).await } else { Vec::new() };
            for decoded in snapshots {
                match decoded {
                    Ok(snapshot) => self.store_state(snapshot),
                    Err(error) => warn!(%error, peer = node.name, "cannot decode the state of a rule group"),
                }
            }
            source.progress.cursor = next.unwrap_or_default();
            source.availability = if is_ready { Availability::Ready } else { Availability::Unready };
            if !has_more {
                source.progress.is_complete = true;
                return source;
            }
        }
    }
}

#[tonic::async_trait]
impl ruler_server::Ruler for Ruler {
    async fn pull_states(&self, request: Request<PullRequest>) -> Result<Response<PullReply>, Status> {
        let PullRequest { cluster, to, after, only_own } = request.into_inner();
        self.local.check_recipient(&cluster, &to)?;
        let incarnation = self.states.borrow().incarnation;
        let is_ready = self.local.availability() == Availability::Ready;
        let mut next = after
            .filter(|after| after.incarnation == incarnation)
            .unwrap_or(Cursor { incarnation, ..Cursor::default() });
        let mut changes = self.states.borrow().changes_after(next.sequence).into_iter();
        let mut changed_ledgers = self.ledgers.borrow().changes_after(next.ledger_sequence).into_iter();
        let is_empty = changes.len() + changed_ledgers.len() == 0;
        let mut encode = move || {
            let mut states = Vec::new();
            let mut bytes = 0;
            while bytes < REPLY_BYTES
                && let Some(snapshot) = changes.next()
            {
                next.sequence = snapshot.sequence;
                if snapshot.is_own || !only_own {
                    let encoded = rmp_serde::to_vec_named(&snapshot).expect("a state is plain data");
                    bytes += encoded.len();
                    states.push(encoded.into());
                }
            }
            let mut ledgers = Vec::new();
            while bytes < REPLY_BYTES
                && let Some(ledger) = changed_ledgers.next()
            {
                next.ledger_sequence = ledger.sequence;
                let encoded = rmp_serde::to_vec_named(&ledger).expect("a ledger is plain data");
                bytes += encoded.len();
                ledgers.push(encoded.into());
            }
            let has_more = changes.len() + changed_ledgers.len() > 0;
            PullReply { is_ready, states, ledgers, next: Some(next), has_more }
        };
        Ok(Response::new(if is_empty { encode() } else { self.env.tasks.blocking(encode).await }))
    }
}
