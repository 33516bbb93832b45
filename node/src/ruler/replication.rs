//! Copies group states between fronts, and assigns the groups to the fronts that respond.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use oteld_cluster::ring::Ring;
use oteld_cluster::state::Node;
use oteld_rpc::ruler::ruler_server::{self, RulerServer};
use oteld_rpc::ruler::{Cursor, PullReply, PullRequest};
use oteld_types::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};
use tracing::{info, warn};

use super::Ruler;
use super::catalog::GroupId;
use super::states::Snapshot;
use crate::peers::connections::Peers;

const PULL_INTERVAL: Duration = Duration::from_secs(1);
const PULL_TIMEOUT: Duration = Duration::from_secs(3);
/// A front owns nothing if its latest round of pulls began longer ago. After a pause, it must first learn what the other
/// fronts did in its place. Covers two rounds that time out.
const LEASE: Duration = Duration::from_secs(8);
/// A front that has not responded for this long loses its groups.
const FAILOVER_AFTER: Duration = Duration::from_secs(10);
/// A reply ends with the first state that exceeds this size.
const REPLY_BYTES: usize = 1 << 20;

/// The owners of all groups, in one front's view.
#[derive(Default)]
pub(super) struct Assignment {
    fronts: BTreeMap<NodeId, String>,
    ring: Option<Ring>,
    expiry: Option<Instant>,
}

impl Assignment {
    fn is_current(&self) -> bool {
        self.expiry.is_some_and(|expiry| Instant::now() < expiry)
    }

    fn owner(&self, id: &GroupId) -> Option<&String> {
        self.fronts.get(&self.ring.as_ref().filter(|_| self.is_current())?.owner(id.stable_hash())?)
    }

    /// Applies the result of a round of pulls. Returns whether any owner may have changed.
    fn renew(&mut self, fronts: BTreeMap<NodeId, String>, started: Instant) -> bool {
        let is_changed = fronts != self.fronts || !self.is_current();
        if fronts != self.fronts {
            info!(fronts = Vec::from_iter(fronts.values().cloned()).join(","), "assigning the rule groups");
            self.ring = Some(Ring::new(fronts.iter().map(|(id, name)| (*id, name.as_str()))));
        }
        (self.fronts, self.expiry) = (fronts, Some(started + LEASE));
        is_changed
    }
}

/// The progress of replication from another front.
#[derive(Default)]
struct Source {
    cursor: Cursor,
    /// Whether all states of the front were received, including its copies from fronts that have stopped.
    is_complete: bool,
    is_ready: bool,
    /// The duration of the consecutive failed pulls. Excludes pauses of this process, which say nothing about the source.
    silence: Duration,
}

impl Source {
    fn is_reachable(&self) -> bool {
        self.silence < FAILOVER_AFTER
    }
}

/// Returns the fronts that share the groups. After a start or a pause, returns `None` until each front has either sent
/// its states or is unreachable.
fn eligible(sources: &BTreeMap<NodeId, Source>, has_lease: bool) -> Option<Vec<NodeId>> {
    let reachable = || sources.iter().filter(|(_, source)| source.is_reachable());
    // If storage is down, no front is ready, but the firing alerts must still be resent.
    let any_ready = reachable().any(|(_, source)| source.is_ready);
    (has_lease || reachable().all(|(_, source)| source.silence.is_zero()))
        .then(|| reachable().filter(|(_, source)| source.is_ready == any_ready).map(|(id, _)| *id).collect())
}

impl Ruler {
    /// Returns the gRPC service for the other fronts.
    pub fn service(self: &Arc<Self>) -> RulerServer<Self> {
        RulerServer::from_arc(self.clone())
    }

    pub(super) fn owns(&self, id: &GroupId) -> bool {
        self.assignment.borrow().owner(id) == Some(&self.node_name)
    }

    pub(super) async fn replicate(&self, peers: &Peers) {
        let (mut sources, mut catalog) = (BTreeMap::<NodeId, Source>::new(), self.catalog.subscribe());
        while catalog.wait_for(|catalog| !catalog.groups.is_empty()).await.is_ok() {
            let (started, metadata, mut pulls) = (Instant::now(), self.view.state(), Vec::new());
            for (id, node) in metadata.current_nodes() {
                if node.roles.front {
                    pulls.push(self.pull(peers, id, node, sources.remove(&id).unwrap_or_default()));
                }
            }
            sources = join_all(pulls).await.into_iter().collect();
            let has_lease = self.assignment.borrow().is_current();
            if let Some(ids) = eligible(&sources, has_lease) {
                let fronts = ids.into_iter().map(|id| (id, metadata.nodes[&id].name.clone())).collect();
                self.assignment.send_if_modified(|assignment| assignment.renew(fronts, started));
            }
            sleep(PULL_INTERVAL).await;
        }
    }

    /// Fetches the states that have changed on a front.
    async fn pull(&self, peers: &Peers, id: NodeId, node: &Node, mut source: Source) -> (NodeId, Source) {
        if node.name == self.node_name {
            source.is_ready = self.readiness.borrow().is_ok();
            return (id, source);
        }
        source.is_complete &= source.is_reachable();
        let mut client = peers.ruler_client(&node.address);
        loop {
            let (cluster, to) = (self.cluster_bytes(), node.name.clone());
            let request =
                PullRequest { cluster, to, after: Some(source.cursor), only_own: source.is_complete };
            let started = Instant::now();
            let Ok(Ok(reply)) = timeout(PULL_TIMEOUT, client.pull_states(request)).await else {
                source.silence += PULL_INTERVAL + started.elapsed().min(PULL_TIMEOUT);
                break;
            };
            let PullReply { is_ready, states, next, has_more } = reply.into_inner();
            let decode =
                move || Vec::from_iter(states.iter().map(|state| rmp_serde::from_slice::<Snapshot>(state)));
            for decoded in self.env.tasks.blocking(decode).await {
                match decoded {
                    Ok(snapshot) => self.states.send_modify(|table| table.merge(snapshot, self.now_ms())),
                    Err(error) => warn!(%error, peer = node.name, "cannot decode the state of a rule group"),
                }
            }
            (source.cursor, source.is_ready, source.silence) =
                (next.unwrap_or_default(), is_ready, Duration::ZERO);
            if !has_more {
                source.is_complete = true;
                break;
            }
        }
        (id, source)
    }

    fn cluster_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(&self.view.cluster_id().unwrap_or_default().0.to_be_bytes())
    }
}

#[tonic::async_trait]
impl ruler_server::Ruler for Ruler {
    async fn pull_states(&self, request: Request<PullRequest>) -> Result<Response<PullReply>, Status> {
        let PullRequest { cluster, to, after, only_own } = request.into_inner();
        if cluster != self.cluster_bytes() || to != self.node_name {
            return Err(Status::failed_precondition("the request is for another node or cluster"));
        }
        let (incarnation, is_ready) = (self.states.borrow().incarnation, self.readiness.borrow().is_ok());
        let mut next = after
            .filter(|after| after.incarnation == incarnation)
            .unwrap_or(Cursor { incarnation, sequence: 0 });
        let mut changes = self.states.borrow().changes_after(next.sequence).into_iter();
        let encode = move || {
            let (mut states, mut bytes) = (Vec::new(), 0);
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
            PullReply { is_ready, states, next: Some(next), has_more: changes.len() > 0 }
        };
        Ok(Response::new(self.env.tasks.blocking(encode).await))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failed_pull_moves_no_groups() {
        for (silent_seconds, readiness, has_lease, expected) in [
            (4, [true, true], true, Some(2)),
            (4, [true, true], false, None),
            (10, [true, true], false, Some(1)),
            (0, [true, false], false, Some(1)),
            (0, [false, false], false, Some(2)),
        ] {
            let source = |id: u64| Source {
                is_ready: readiness[id as usize],
                silence: Duration::from_secs(id * silent_seconds),
                ..Source::default()
            };
            let sources = [0, 1].map(|id| (NodeId(id), source(id))).into();
            assert_eq!(eligible(&sources, has_lease).map(|ids| ids.len()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_groups_of_a_lost_front_move_and_ownership_expires() {
        let groups = Vec::from_iter(
            (0..300).map(|number| GroupId { group: number.to_string(), ..GroupId::default() }),
        );
        let mut assignment = Assignment::default();
        let [before, after] = [3, 2].map(|count| {
            assert!(
                assignment.renew((0..count).map(|id| (NodeId(id), id.to_string())).collect(), Instant::now())
            );
            Vec::from_iter(groups.iter().map(|id| assignment.owner(id).unwrap().clone()))
        });
        assert!((60..140).contains(&before.iter().filter(|owner| *owner == "2").count()));
        assert!(before.iter().zip(&after).all(|(before, after)| (before == after) == (before != "2")));
        sleep(LEASE).await;
        assert_eq!(assignment.owner(&groups[0]), None);
    }
}
