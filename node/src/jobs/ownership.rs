//! Assigns background work to the fronts that respond to probes, by consistent hashing.
//!
//! Each front decides alone, from its copy of the metadata, so failover does not need the meta group. Fronts can
//! disagree for a while, so the work must tolerate two owners.
//!
//! Only the first few ready fronts of a ranking, the workers, share the work. While they respond, the fronts behind
//! them are not probed, so the number of probes does not grow with the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use oteld_cluster::ring::Ring;
use oteld_cluster::state::Node;
use oteld_rpc::jobs::Availability;
use oteld_types::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::{Response, Status};
use tracing::info;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cluster_view::ClusterView;
use crate::readiness::Readiness;

/// The time that a caller waits before it repeats [`Ownership::refresh`].
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A front owns nothing if its latest round of probes began longer ago. After a pause, it must first learn what the
/// other fronts did in its place. Covers two rounds that time out.
const LEASE: Duration = Duration::from_secs(8);
/// A front that has not responded for this long loses its work.
const FAILOVER_AFTER: Duration = Duration::from_secs(10);

/// The number of fronts that share a kind of work, unless it needs more.
pub(crate) const WORKERS_MIN: usize = 3;

/// A kind of background work.
#[derive(Clone, Copy)]
pub(crate) struct Work {
    /// Names the work in logs.
    pub subject: &'static str,
    /// Determines the ranking of the fronts, so all versions must use the same value.
    pub seed: u64,
    /// Whether a new owner needs the state of the previous one. Any front may have been that owner during a pause of
    /// this process, so all are probed until the lease is renewed.
    pub is_stateful: bool,
}

/// The front that this process runs.
#[derive(Clone)]
pub(crate) struct LocalFront {
    pub name: String,
    pub view: ClusterView,
    pub readiness: watch::Receiver<Readiness>,
}

impl LocalFront {
    pub(crate) fn availability(&self) -> Availability {
        if self.readiness.borrow().is_ok() { Availability::Ready } else { Availability::Unready }
    }

    /// Returns the cluster id as a probe carries it.
    pub(crate) fn cluster_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(&self.view.cluster_id().unwrap_or_default().0.to_be_bytes())
    }

    /// Rejects a probe for another node. A front that inherits an address must not keep its predecessor in the ring.
    pub(crate) fn check_recipient(&self, cluster: &[u8], name: &str) -> Result<(), Status> {
        if *cluster != *self.cluster_bytes() || name != self.name {
            return Err(Status::failed_precondition("the request is for another node or cluster"));
        }
        Ok(())
    }
}

/// The result of the probes of one front.
#[derive(Default)]
pub(crate) struct Candidate<S = ()> {
    /// The availability in the front's latest reply.
    pub availability: Availability,
    /// State that the caller carries from one probe to the next.
    pub progress: S,
    /// The duration of the consecutive failed probes. Excludes pauses of this process, which say nothing about the front.
    silence: Duration,
}

impl<S> Candidate<S> {
    pub(crate) fn is_reachable(&self) -> bool {
        self.silence < FAILOVER_AFTER
    }

    fn is_healthy(&self) -> bool {
        self.silence.is_zero() && self.availability == Availability::Ready
    }

    /// Awaits an RPC to the front, and records whether it succeeded in time.
    pub(crate) async fn call<R>(
        &mut self,
        rpc: impl Future<Output = Result<Response<R>, Status>>,
    ) -> Option<R> {
        let started = Instant::now();
        let Ok(Ok(reply)) = timeout(PROBE_TIMEOUT, rpc).await else {
            self.silence += PROBE_INTERVAL + started.elapsed().min(PROBE_TIMEOUT);
            return None;
        };
        self.silence = Duration::ZERO;
        Some(reply.into_inner())
    }
}

/// The fronts of the latest round of probes. The local front counts as probed if its rank is high enough.
pub(crate) type Candidates<S = ()> = BTreeMap<NodeId, Candidate<S>>;

/// Returns the length of the shortest prefix of `ranking` with `workers` healthy fronts, or of all of it.
fn probe_count<S>(ranking: &[(NodeId, &Node)], candidates: &Candidates<S>, workers: usize) -> usize {
    let is_healthy = |index: &usize| candidates.get(&ranking[*index].0).is_some_and(Candidate::is_healthy);
    (0..ranking.len()).filter(is_healthy).nth(workers - 1).map_or(ranking.len(), |last| last + 1)
}

/// Returns whether each front has either responded to its latest probe or is unreachable.
fn is_conclusive<S>(candidates: &Candidates<S>) -> bool {
    candidates.values().all(|front| front.silence.is_zero() || !front.is_reachable())
}

/// Returns the fronts that can be workers. After a start or a pause, returns `None` until the probes are conclusive.
fn eligible<S>(candidates: &Candidates<S>, has_lease: bool) -> Option<Vec<NodeId>> {
    if !has_lease && !is_conclusive(candidates) {
        return None;
    }
    let with = |availability| {
        let reachable = candidates.iter().filter(|(_, front)| front.is_reachable());
        Vec::from_iter(reachable.filter(|(_, front)| front.availability == availability).map(|(id, _)| *id))
    };
    // If storage is down, no front is ready, but the firing alerts must still be resent.
    let ready = with(Availability::Ready);
    Some(if ready.is_empty() { with(Availability::Unready) } else { ready })
}

/// The ring of the workers, and the end of its lease.
#[derive(Clone, Default)]
pub(crate) struct Assignment {
    fronts: BTreeMap<NodeId, String>,
    ring: Option<Arc<Ring>>,
    expiry: Option<Instant>,
}

impl Assignment {
    fn is_current(&self) -> bool {
        self.expiry.is_some_and(|expiry| Instant::now() < expiry)
    }

    fn owner(&self, key: u64) -> Option<&String> {
        self.fronts.get(&self.ring.as_ref()?.owner(key)?)
    }

    /// Applies the result of a round of probes. Returns whether any owner may have changed.
    fn renew(&mut self, fronts: BTreeMap<NodeId, String>, started: Instant) -> bool {
        let is_changed = fronts != self.fronts || !self.is_current();
        if fronts != self.fronts {
            self.ring = Some(Arc::new(Ring::new(fronts.iter().map(|(id, name)| (*id, name.as_str())))));
        }
        self.fronts = fronts;
        self.expiry = Some(started + LEASE);
        is_changed
    }
}

/// The owners of one kind of work, in the view of the local front.
pub(crate) struct Ownership {
    work: Work,
    local: LocalFront,
    assignment: watch::Sender<Assignment>,
}

impl Ownership {
    pub(crate) fn new(work: Work, local: LocalFront) -> Self {
        Ownership { work, local, assignment: watch::Sender::default() }
    }

    /// Probes other fronts concurrently, assigns the work to at most `workers` fronts, and renews the lease. `workers`
    /// must be positive, and `probe` must use [`Candidate::call`].
    pub(crate) async fn refresh<S: Default, F: Future<Output = Candidate<S>>>(
        &self,
        candidates: &mut Candidates<S>,
        workers: usize,
        probe: impl Fn(Node, Candidate<S>) -> F,
    ) {
        let started = Instant::now();
        let metadata = self.local.view.state();
        let mut ranking = Vec::from_iter(metadata.current_nodes().filter(|(_, node)| node.roles.front));
        ranking.sort_by_cached_key(|(_, node)| xxh3_64_with_seed(node.name.as_bytes(), self.work.seed));
        if !self.work.is_stateful || self.assignment.borrow().is_current() {
            ranking.truncate(probe_count(&ranking, candidates, workers));
        }

        let mut previous = std::mem::take(candidates);
        let mut probes = Vec::new();
        for &(id, node) in &ranking {
            let candidate = previous.remove(&id).unwrap_or_default();
            if node.name == self.local.name {
                candidates.insert(id, Candidate { availability: self.local.availability(), ..candidate });
            } else {
                probes.push(probe(node.clone(), candidate).map(move |candidate| (id, candidate)));
            }
        }
        candidates.extend(join_all(probes).await);

        // The lease is checked after the probes, because the process may have been paused during them.
        let has_lease = self.assignment.borrow().is_current();
        let Some(ids) = eligible(candidates, has_lease) else { return };
        let fronts = ranking.iter().filter(|(id, _)| ids.contains(id)).take(workers);
        let fronts = BTreeMap::from_iter(fronts.map(|(id, node)| (*id, node.name.clone())));
        if fronts != self.assignment.borrow().fronts {
            info!(
                fronts = Vec::from_iter(fronts.values().cloned()).join(","),
                "assigning the {}", self.work.subject
            );
        }
        self.assignment.send_if_modified(|assignment| assignment.renew(fronts, started));
    }

    /// Returns whether the local front has a lease and owns the work with the hash `key`.
    pub(crate) fn owns(&self, key: u64) -> bool {
        let assignment = self.assignment.borrow();
        assignment.is_current() && assignment.owner(key) == Some(&self.local.name)
    }

    /// Returns a receiver that wakes when any owner may have changed.
    pub(crate) fn changes(&self) -> watch::Receiver<Assignment> {
        self.assignment.subscribe()
    }

    /// Returns the local front's share after a refresh of `candidates`; `None` until the probes are conclusive.
    pub(super) fn share(&self, candidates: &Candidates) -> Option<Share> {
        is_conclusive(candidates)
            .then(|| Share { name: self.local.name.clone(), assignment: self.assignment.borrow().clone() })
    }
}

/// A front's work in one round of a periodic job. It does not expire, because a round can outlast the lease.
pub(crate) struct Share {
    name: String,
    assignment: Assignment,
}

impl Share {
    /// Returns whether other fronts own all the work.
    pub(crate) fn is_empty(&self) -> bool {
        let fronts = &self.assignment.fronts;
        !fronts.is_empty() && !fronts.values().any(|name| *name == self.name)
    }

    /// Returns a value that changes whenever the division of the work does.
    pub(crate) fn version(&self) -> u64 {
        let fronts = self.assignment.fronts.iter();
        fronts.fold(0, |hash, (id, name)| xxh3_64_with_seed(name.as_bytes(), hash ^ id.0))
    }

    /// Returns whether the front owns a tenant, for jobs that do not divide tenants.
    pub(crate) fn has_tenant(&self, tenant: &str) -> bool {
        self.has_period(tenant, 0)
    }

    /// Returns whether the front owns a numbered period of a tenant, such as a day.
    pub(crate) fn has_period(&self, tenant: &str, period: u64) -> bool {
        // A front that started while the meta group was down is in no ring. It takes the work if no other front can.
        self.assignment
            .owner(xxh3_64_with_seed(tenant.as_bytes(), period))
            .is_none_or(|owner| *owner == self.name)
    }
}

#[cfg(test)]
mod tests {
    use Availability::{Disabled, Ready, Unready};
    use oteld_cluster::state::{ClusterState, NodeState, Roles};
    use oteld_env::Env;
    use proptest::prelude::*;
    use tokio::time::sleep;

    use super::*;

    const KEYS: usize = 300;

    /// Returns the view of the front `name`. The metadata lists the fronts 0 to 2, and is never updated.
    fn ownership(name: &str) -> Ownership {
        ownership_among(3, name, true)
    }

    fn ownership_among(fronts: u64, name: &str, is_stateful: bool) -> Ownership {
        let node = |id: u64| Node {
            name: id.to_string(),
            address: String::new(),
            roles: Roles { front: true, ..Roles::default() },
            zone: None,
            state: NodeState::Active,
            replica: None,
            feature_level: 1,
        };
        let nodes = (0..fronts).map(|id| (NodeId(id), node(id))).collect();
        let (_, metadata) = watch::channel(Arc::new(ClusterState { nodes, ..ClusterState::default() }));
        let (_, readiness) = watch::channel(Ok(()));
        let view = ClusterView::follow(&Env::real(), metadata);
        Ownership::new(
            Work { subject: "keys", seed: 0, is_stateful },
            LocalFront { name: name.to_owned(), view, readiness },
        )
    }

    fn owned(ownership: &Ownership) -> usize {
        (0..KEYS).filter(|key| ownership.owns(*key as u64)).count()
    }

    async fn ready(_: Node, mut front: Candidate) -> Candidate {
        front.availability = front.call(async { Ok(Response::new(Ready)) }).await.unwrap();
        front
    }

    async fn unresponsive(is_frozen: bool, mut front: Candidate) -> Candidate {
        let rpc = async {
            if is_frozen {
                std::future::pending::<()>().await;
            }
            Err(Status::unavailable("connection refused"))
        };
        assert_eq!(front.call::<()>(rpc).await, None);
        front
    }

    #[test]
    fn eligibility_follows_silence_and_availability() {
        for (silent_seconds, availability, has_lease, expected) in [
            (4, [Ready, Ready], true, Some(2)),
            (4, [Ready, Ready], false, None),
            (10, [Ready, Ready], false, Some(1)),
            (0, [Ready, Unready], false, Some(1)),
            (0, [Unready, Unready], false, Some(2)),
            (0, [Ready, Disabled], false, Some(1)),
            (0, [Unready, Disabled], false, Some(1)),
            (10, [Disabled, Ready], false, Some(0)),
        ] {
            let candidate = |id: u64| Candidate {
                availability: availability[id as usize],
                progress: (),
                silence: Duration::from_secs(id * silent_seconds),
            };
            let candidates = [0, 1].map(|id| (NodeId(id), candidate(id))).into();
            assert_eq!(eligible(&candidates, has_lease).map(|ids| ids.len()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn dead_and_frozen_fronts_lose_their_work() {
        for is_frozen in [false, true] {
            let ownership = ownership("0");
            let mut candidates = Candidates::new();
            ownership.refresh(&mut candidates, WORKERS_MIN, ready).await;
            let before = owned(&ownership);
            assert!((60..140).contains(&before), "{before}");

            let failed_at = Instant::now();
            while failed_at.elapsed() < FAILOVER_AFTER {
                assert_eq!(owned(&ownership), before);
                sleep(PROBE_INTERVAL).await;
                ownership
                    .refresh(&mut candidates, WORKERS_MIN, |_, front| unresponsive(is_frozen, front))
                    .await;
            }
            assert_eq!(owned(&ownership), KEYS);

            ownership.refresh(&mut candidates, WORKERS_MIN, ready).await;
            assert_eq!(owned(&ownership), before);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn paused_front_owns_nothing_until_probes_are_conclusive() {
        let ownership = ownership("0");
        let mut candidates = Candidates::new();
        ownership.refresh(&mut candidates, WORKERS_MIN, ready).await;
        sleep(LEASE).await;
        assert_eq!(owned(&ownership), 0);

        ownership.refresh(&mut candidates, WORKERS_MIN, |_, front| unresponsive(false, front)).await;
        assert_eq!(owned(&ownership), 0);
        assert!(ownership.share(&candidates).is_none());

        ownership.refresh(&mut candidates, WORKERS_MIN, ready).await;
        assert_ne!(owned(&ownership), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn unregistered_front_is_the_last_resort() {
        let ownership = ownership("unregistered");
        let mut candidates = Candidates::new();
        ownership.refresh(&mut candidates, WORKERS_MIN, ready).await;
        assert!(!ownership.share(&candidates).unwrap().has_tenant("shop"));
        for _ in 0..FAILOVER_AFTER.as_secs() {
            ownership.refresh(&mut candidates, WORKERS_MIN, |_, front| unresponsive(false, front)).await;
        }
        assert!(ownership.share(&candidates).unwrap().has_tenant("shop"));
    }

    /// Runs a round of probes that the fronts in `dead` fail. Returns the workers.
    async fn round(ownership: &Ownership, candidates: &mut Candidates, dead: &[String]) -> Vec<String> {
        let probe = async |node: Node, front| {
            if dead.contains(&node.name) {
                unresponsive(false, front).await
            } else {
                ready(node, front).await
            }
        };
        ownership.refresh(candidates, WORKERS_MIN, probe).await;
        ownership.assignment.borrow().fronts.values().cloned().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn fronts_probe_only_the_workers_and_agree_on_their_successors() {
        const FRONTS: u64 = 20;
        let mut fronts = Vec::from_iter(
            (0..FRONTS).map(|id| (ownership_among(FRONTS, &id.to_string(), true), Candidates::new())),
        );
        let mut dead = Vec::new();
        for _ in 0..3 {
            let mut workers = Vec::new();
            for (ownership, candidates) in &mut fronts {
                for _ in 0..=FAILOVER_AFTER.as_secs() {
                    workers = round(ownership, candidates, &dead).await;
                }
                assert_eq!(candidates.len(), WORKERS_MIN + dead.len());
                assert_eq!(ownership.share(candidates).unwrap().is_empty(), owned(ownership) == 0);
            }
            for key in 0..KEYS as u64 {
                assert_eq!(fronts.iter().filter(|(ownership, _)| ownership.owns(key)).count(), 1);
            }
            fronts.retain(|(ownership, _)| !workers.contains(&ownership.local.name));
            dead.extend(workers);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stateful_work_probes_all_fronts_after_a_pause() {
        for (is_stateful, expected) in [(true, 20), (false, WORKERS_MIN)] {
            let ownership = ownership_among(20, "0", is_stateful);
            let mut candidates = Candidates::new();
            round(&ownership, &mut candidates, &[]).await;
            sleep(LEASE).await;
            round(&ownership, &mut candidates, &[]).await;
            assert_eq!(candidates.len(), expected);
        }
    }

    /// Returns the fronts whose share includes each of [`KEYS`] periods.
    fn owners(names: &[String]) -> Vec<Vec<String>> {
        let mut assignment = Assignment::default();
        assert!(assignment.renew((0..).map(NodeId).zip(names.iter().cloned()).collect(), Instant::now()));
        let shares = Vec::from_iter(
            names.iter().map(|name| Share { name: name.clone(), assignment: assignment.clone() }),
        );
        let of_period = |period| {
            let owning = shares.iter().filter(|share| share.has_period("shop", period));
            Vec::from_iter(owning.map(|share| share.name.clone()))
        };
        (0..KEYS as u64).map(of_period).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn shares_are_a_partition_and_only_lost_work_moves(
            names in prop::collection::btree_set("[a-z]{1,8}", 2..8),
            lost in any::<prop::sample::Index>(),
        ) {
            let mut names = Vec::from_iter(names);
            let before = owners(&names);
            let lost = names.remove(lost.index(names.len()));
            for (before, after) in before.into_iter().zip(owners(&names)) {
                prop_assert_eq!((before.len(), after.len()), (1, 1));
                prop_assert_eq!(before == after, before[0] != lost);
            }
        }
    }
}
