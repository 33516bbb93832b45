//! Manages the tasks that tail the peers' WALs: one per peer and group of shards, started and stopped as the
//! shard map changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use oteld_cluster::shard_map::{ShardConfig, majority};
use oteld_columnar::model::Shard;
use oteld_env::{Backoff, Env};
use oteld_rpc::node::Refusal;
use oteld_store::Store;
use oteld_types::{LogPrefix, NodeId, ReplicaId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::cluster_view::ClusterView;
use crate::peers::connections::Peers;
use crate::storage::fence::{Fence, LearnError};
use crate::storage::replication::catch_up;
use crate::storage::replication::catch_up::CatchUp;
use crate::storage::replication::fetch_groups::{GroupPlan, GroupState, Memberships, arrange};
use crate::storage::replication::fetcher::{FetchError, Fetcher, Progress, cursor};
use crate::storage::replication::pacing::Pacer;

/// Backoff after a failure to tail a peer.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), RETRY_BACKOFF_MAX);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A group is failing after this many failed rounds in a row. A single round can fail merely because a move changed the
/// epoch of one of its shards.
const FAILED_ROUNDS_MIN: u32 = 2;

/// The interval at which the cleanup of abandoned catch-ups checks whether another one may resume them.
const CLEANUP_POLL: Duration = Duration::from_secs(1);

/// The interval at which a group for another zone checks whether the copy from the own zone has ended.
const LOCAL_COPY_POLL: Duration = Duration::from_millis(50);

/// The reason why this store has not caught up with a peer.
pub enum CatchUpError {
    Timeout,
    /// The store is read-only, for the given reason, and has failed to pull.
    ReadOnly(String),
}

/// Another replica of some of this store's shards.
struct Peer {
    node: NodeId,
    is_in_own_zone: bool,
    groups: Vec<FetchGroup>,
}

/// Shards of a peer that are tailed together, by one task.
#[derive(Clone)]
struct FetchGroup {
    shards: Memberships,
    /// Whether the shards are still moving to this store.
    is_joining: bool,
    stop: CancellationToken,
    state: Arc<Mutex<GroupState>>,
    /// Whether the group is lagging: true for shards that were not tailed yet, and if the group is failing
    /// or its last round left entries to fetch.
    behind: Arc<AtomicBool>,
    /// The number of rounds that have failed since the last successful one.
    failed_rounds: Arc<AtomicU32>,
}

impl FetchGroup {
    fn is_failing(&self) -> bool {
        self.failed_rounds.load(Ordering::Relaxed) >= FAILED_ROUNDS_MIN
    }

    /// Returns whether the group is making the first copy of its shards.
    fn is_copying(&self) -> bool {
        self.is_joining && self.behind.load(Ordering::Relaxed) && !self.is_failing()
    }
}

/// Manages the tasks that replicate data from a storage node's peers.
pub struct Fetchers {
    env: Env,
    store: Store,
    fence: Arc<Fence>,
    view: ClusterView,
    connections: Peers,
    peers: RwLock<BTreeMap<ReplicaId, Peer>>,
    /// Allows one snapshot catch-up at a time, so that the same data is not copied from several peers. Joining
    /// shards have the second lock: queries need the other shards, which usually only have to compare their data.
    catching_up: [tokio::sync::Mutex<()>; 2],
    /// Held while segments are received and installed.
    copying: tokio::sync::Mutex<()>,
    /// Notified when a catch-up starts, because it may fail or be cancelled before it installs its segments.
    catch_up_started: Notify,
    progress: catch_up::Progress,
    pacer: Pacer,
    /// Incremented when a cursor advances, a round fails or shard membership changes, to wake waiters.
    changes: watch::Sender<u64>,
    /// Whether the last logged state was "catching up". Used to log only transitions.
    logged_behind: AtomicBool,
}

impl Fetchers {
    /// Starts replicating from the peers, adjusting to shard map changes until `stop` is cancelled.
    pub fn start(
        env: Env,
        store: Store,
        fence: Arc<Fence>,
        view: ClusterView,
        connections: Peers,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let pacer = Pacer::new(store.options().wal_retention_bytes);
        let fetchers = Arc::new(Fetchers {
            env,
            store,
            fence,
            view,
            connections,
            peers: RwLock::default(),
            catching_up: Default::default(),
            copying: tokio::sync::Mutex::default(),
            catch_up_started: Notify::new(),
            progress: catch_up::Progress::default(),
            pacer,
            changes: watch::Sender::new(0),
            logged_behind: AtomicBool::new(true),
        });
        fetchers.env.tasks.spawn(stop.clone().run_until_cancelled_owned(fetchers.clone().clean_up()));
        let following = fetchers.clone();
        fetchers.env.tasks.spawn(async move {
            stop.run_until_cancelled(following.follow()).await;
            let peers = std::mem::take(&mut *following.peers.write());
            peers.values().flat_map(|peer| &peer.groups).for_each(|group| group.stop.cancel());
        });
        fetchers
    }

    /// Starts replicating `peer`'s WAL up to `prefix` now, instead of at the next interval.
    pub fn request_catch_up(&self, peer: ReplicaId, prefix: &LogPrefix) {
        self.pacer.want(peer, prefix.position());
    }

    /// Waits until `peer`'s WAL is durably replicated up to `prefix` for `shards`.
    ///
    /// # Errors
    /// Fails at `deadline`, or as soon as a read-only store cannot pull, so that the query can use another replica. A store
    /// with a full disk often can: it may lack no part, or have room for a few in its reserve.
    pub async fn await_caught_up(
        &self,
        peer: ReplicaId,
        shards: &BTreeSet<Shard>,
        prefix: &LogPrefix,
        deadline: Instant,
    ) -> Result<(), CatchUpError> {
        self.request_catch_up(peer, prefix);
        let stuck = async {
            let reason = self.store.until_read_only().await;
            self.until(|| self.has_failed(peer, shards)).await;
            reason
        };
        tokio::select! {
            biased;
            held = timeout_at(deadline, self.until(|| self.is_caught_up(peer, shards, prefix))) => {
                held.map_err(|_| CatchUpError::Timeout)
            }
            reason = stuck => Err(CatchUpError::ReadOnly(reason)),
        }
    }

    async fn until(&self, condition: impl Fn() -> bool) {
        let mut changes = self.changes.subscribe();
        // The sender lives as long as `self`.
        let _ = changes.wait_for(|_| condition()).await;
    }

    /// Whether the latest round with `peer` has failed for any of `shards`, or this store no longer replicates.
    fn has_failed(&self, peer: ReplicaId, shards: &BTreeSet<Shard>) -> bool {
        let has_failed = |group: &FetchGroup| {
            group.failed_rounds.load(Ordering::Relaxed) > 0
                && group.shards.keys().any(|shard| shards.contains(shard))
        };
        self.store.lost().is_some()
            || self.peers.read().get(&peer).is_some_and(|peer| peer.groups.iter().any(has_failed))
    }

    /// Whether `peer`'s WAL is durably replicated up to `prefix` for `shards`. Progress from before this
    /// store last joined a shard does not count.
    pub fn is_caught_up(&self, peer: ReplicaId, shards: &BTreeSet<Shard>, prefix: &LogPrefix) -> bool {
        // Read memberships from the fence, because fetch groups are updated later.
        let own = self.fence.memberships(self.fence.me(), shards);
        let cursor = |(shard, since): (&Shard, &u64)| self.store.cursor(peer, *shard, *since);
        own.len() == shards.len() && own.iter().all(|own| cursor(own).covers(prefix))
    }

    /// Returns the shards for which this store may lack acknowledged rows. Shards that are still moving to this
    /// store are excluded: it does not count as their replica until the move finishes.
    pub fn lagging_shards(&self) -> BTreeSet<Shard> {
        let peers = self.peers.read();
        let is_in_sync = |replica: ReplicaId, shard: Shard| {
            let groups = peers.get(&replica).map_or(&[][..], |peer| &peer.groups);
            let mut groups = groups.iter().filter(|group| group.shards.contains_key(&shard));
            groups.next().is_some_and(|group| !group.behind.load(Ordering::Relaxed))
        };
        let me = self.fence.me();
        // Even during a move, every acknowledged row is on a majority of the old set.
        let is_lagging = |&(shard, entry): &(&Shard, &ShardConfig)| {
            entry.old.iter().any(|member| member.replica == me)
                && !majority(&entry.old, |replica| replica == me || is_in_sync(replica, *shard))
        };
        self.fence.shard_configs().iter().filter(is_lagging).map(|(shard, _)| *shard).collect()
    }

    fn set_behind(&self, group: &FetchGroup, behind: bool) {
        if group.behind.swap(behind, Ordering::Relaxed) == behind {
            return;
        }
        let is_catching_up = !self.lagging_shards().is_empty();
        if self.logged_behind.swap(is_catching_up, Ordering::Relaxed) != is_catching_up {
            if is_catching_up {
                info!("this replica may be missing acknowledged writes: catching up with its peers")
            } else {
                info!("caught up: this replica is in sync with a quorum for every shard")
            }
        }
    }

    /// Deletes the segments that abandoned catch-ups have received, once no group is behind and could still use them.
    /// They may contain deleted rows, so erasure waits for this.
    async fn clean_up(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CLEANUP_POLL).await;
            let Ok(copying) = self.copying.try_lock() else { continue };
            if self.is_any_behind() {
                continue;
            }
            let cleaned = self.store.retain_received(&[], &BTreeSet::new()).await;
            drop(copying);
            match cleaned {
                Ok(()) => self.catch_up_started.notified().await,
                Err(error) => debug!(%error, "cannot delete the segments of abandoned catch-ups; retrying"),
            }
        }
    }

    fn is_any_behind(&self) -> bool {
        let peers = self.peers.read();
        peers.values().flat_map(|peer| &peer.groups).any(|group| group.behind.load(Ordering::Relaxed))
    }

    /// Throughput of the last segment transfer from a peer; `None` if none was measured.
    pub fn copy_bytes_per_second(&self) -> Option<u64> {
        self.progress.bytes_per_second()
    }

    /// Returns the received and total bytes of the current segment transfer.
    pub fn catch_up_bytes(&self) -> (u64, u64) {
        self.progress.bytes()
    }

    /// Adopts shard configurations from the metadata, and starts and stops fetchers whenever a configuration
    /// changes.
    async fn follow(self: &Arc<Self>) {
        let mut metadata = self.view.changes();
        let mut fence = self.fence.changes();
        loop {
            metadata.borrow_and_update();
            fence.borrow_and_update();
            let learned = self.adopt_configs().await;
            self.adjust();
            tokio::select! {
                biased;
                changed = metadata.changed() => if changed.is_err() { return },
                changed = fence.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_BACKOFF_MAX), if learned.is_err() => {}
            }
        }
    }

    async fn adopt_configs(&self) -> Result<(), LearnError> {
        let state = self.view.state();
        let entries = state.shards.iter().map(|shard| (Shard(shard.shard.0), shard.entry.clone())).collect();
        self.fence.learn(&entries).await.inspect_err(|error| {
            warn!(%error, "cannot persist shard configurations; retrying");
        })
    }

    fn adjust(self: &Arc<Self>) {
        let me = self.fence.me();
        // Shards are paired with this replica's join epoch, because cursors are valid for one membership.
        let mut wanted: BTreeMap<ReplicaId, (NodeId, Memberships)> = BTreeMap::new();
        let mut joining = BTreeSet::new();
        let cluster = self.view.state();
        let own_zone = cluster.node_by_replica(me).and_then(|(node, _)| cluster.zone_of(node));
        for (&shard, entry) in self.fence.shard_configs().iter() {
            let members = entry.members();
            let Some(own) = members.iter().find(|member| member.replica == me) else { continue };
            joining.extend(entry.is_joining(me).then_some(shard));
            for member in members.iter().filter(|member| member.replica != me) {
                let shared = wanted.entry(member.replica).or_insert((member.node, Memberships::new()));
                shared.1.insert(shard, own.since_epoch.0);
            }
        }

        let mut peers = self.peers.write();
        peers.retain(|replica, peer| {
            let stays = wanted.contains_key(replica);
            if !stays {
                peer.groups.iter().for_each(|group| group.stop.cancel());
            }
            stays
        });

        self.pacer.retain(|replica| wanted.contains_key(&replica));

        // Groups that the plan keeps continue undisturbed; only the others are restarted.
        for (replica, (node, shards)) in wanted {
            let new_peer = || Peer { node, is_in_own_zone: false, groups: Vec::new() };
            let peer = peers.entry(replica).or_insert_with(new_peer);
            peer.is_in_own_zone = own_zone.is_some() && cluster.zone_of(node) == own_zone;
            let running: Vec<_> = peer
                .groups
                .iter()
                .map(|group| (&group.shards, *group.state.lock(), group.is_joining))
                .collect();
            let GroupPlan { keep, start } = arrange(&shards, &joining, &running);
            // Regrouping shards that are in sync does not make them lag.
            let in_sync = peer.groups.iter().filter(|group| !group.behind.load(Ordering::Relaxed));
            let in_sync: Memberships = in_sync.flat_map(|group| group.shards.clone()).collect();
            let mut keep = keep.into_iter();
            peer.groups.retain(|group| {
                let stays = keep.next().unwrap_or(false);
                if !stays {
                    group.stop.cancel();
                }
                stays
            });
            for shards in start {
                let is_behind = shards.iter().any(|(shard, since)| in_sync.get(shard) != Some(since));
                let is_joining = shards.keys().any(|shard| joining.contains(shard));
                let group = self.start_group(replica, peer.node, shards, is_behind, is_joining);
                peer.groups.push(group);
            }
        }
        drop(peers);
        self.changes.send_modify(|count| *count += 1);
    }

    fn start_group(
        self: &Arc<Self>,
        replica: ReplicaId,
        node: NodeId,
        shards: Memberships,
        is_behind: bool,
        is_joining: bool,
    ) -> FetchGroup {
        let stop = CancellationToken::new();
        let state = Arc::new(Mutex::new(if is_behind { GroupState::New } else { GroupState::CaughtUp }));
        let behind = Arc::new(is_behind.into());
        let group = FetchGroup {
            shards,
            is_joining,
            stop: stop.clone(),
            state,
            behind,
            failed_rounds: Arc::default(),
        };
        let fetchers = self.clone();
        let task_group = group.clone();
        self.env.tasks.spawn(async move {
            stop.run_until_cancelled(fetchers.run_group(replica, node, task_group)).await;
        });
        group
    }

    async fn run_group(&self, replica: ReplicaId, node: NodeId, group: FetchGroup) {
        let mut backoff = RETRY_BACKOFF;
        let mut said_lost = false;
        // A replica that lost data no longer serves requests, so it need not replicate.
        while self.store.lost().is_none() {
            while yields_to_own_zone(&self.peers.read(), replica, &group) {
                tokio::time::sleep(LOCAL_COPY_POLL).await;
            }
            match self.step(replica, node, &group).await {
                Ok(progress) => {
                    self.record(&group, progress);
                    backoff.reset();
                    group.failed_rounds.store(0, Ordering::Relaxed);
                    if progress == Progress::CaughtUp {
                        self.pacer
                            .pause(
                                replica,
                                cursor(&self.store, replica, &group.shards).position(),
                                self.pacer.interval,
                            )
                            .await;
                    }
                }
                Err(error) => {
                    group.failed_rounds.fetch_add(1, Ordering::Relaxed);
                    self.changes.send_modify(|count| *count += 1);
                    if group.is_failing() {
                        self.set_behind(&group, true);
                    }
                    if let FetchError::Refused(refusal) = &error {
                        self.learn_from(refusal).await;
                    }
                    if error.is_lost() && !std::mem::replace(&mut said_lost, true) {
                        warn!(peer = %self.view.name_of(replica), %error, "the peer lost data and is out of service");
                    } else {
                        debug!(peer = %self.view.name_of(replica), %error, "cannot tail the peer's WAL");
                    }
                    tokio::time::sleep(backoff.next_delay(&self.env.random)).await;
                }
            }
        }
    }

    fn record(&self, group: &FetchGroup, progress: Progress) {
        let is_behind = match progress {
            Progress::CaughtUp => false,
            // Under heavy load, the entries of one interval fill several pages.
            Progress::MoreToList => group.behind.load(Ordering::Relaxed),
            Progress::More => true,
        };
        self.set_behind(group, is_behind);
        *group.state.lock() = if is_behind { GroupState::Behind } else { GroupState::CaughtUp };
    }

    /// Runs one replication round with a peer, falling back to a snapshot if its WAL is insufficient.
    async fn step(
        &self,
        replica: ReplicaId,
        node: NodeId,
        group: &FetchGroup,
    ) -> Result<Progress, FetchError> {
        let unknown = || FetchError::Append("the peer's address is unknown".into());
        let address = self.view.address(node).ok_or_else(unknown)?;
        let mut fetcher = Fetcher {
            tasks: &self.env.tasks,
            store: &self.store,
            fence: &self.fence,
            peer: replica,
            shards: group.shards.clone(),
            client: self.connections.tail_client(&address),
            changes: &self.changes,
            view: &self.view,
            carried: BTreeSet::new(),
            pacer: &self.pacer,
            is_in_sync: !group.behind.load(Ordering::Relaxed),
        };
        let catching_up = &self.catching_up[usize::from(group.is_joining)];
        let _one_at_a_time = loop {
            match fetcher.step().await {
                Err(error) if error.needs_snapshot() => {}
                stepped => return stepped,
            }
            self.set_behind(group, true);
            fetcher.is_in_sync = false;
            match catching_up.try_lock() {
                Ok(place) => break place,
                // Wait, then tail again: the running catch-up often supplies everything missing from this
                // peer too.
                Err(_) => drop(catching_up.lock().await),
            }
        };
        *group.state.lock() = GroupState::Behind;
        let name = self.view.name_of(replica);
        let mut catch_up = CatchUp {
            env: &self.env,
            fetcher: &mut fetcher,
            client: self.connections.segment_client(&address),
            name: &name,
            progress: &self.progress,
            is_joining: group.is_joining,
            copying: &self.copying,
        };
        self.catch_up_started.notify_one();
        let outcome = catch_up.run().await;
        if let Err(error) = &outcome {
            warn!(peer = name, %error, "snapshot catch-up failed; retrying");
        }
        outcome.map(|()| Progress::More)
    }

    async fn learn_from(&self, refusal: &Refusal) {
        if let Err(error) = self.fence.learn(&self.view.learn_from(refusal)).await {
            warn!(%error, "cannot persist shard configurations received from a peer");
        }
    }
}

/// Returns whether `group` would copy joining shards from `replica` in another zone, while a peer in the own zone is delivering
/// some of them. Once that peer has finished, little is left to send between the zones.
fn yields_to_own_zone(peers: &BTreeMap<ReplicaId, Peer>, replica: ReplicaId, group: &FetchGroup) -> bool {
    if !group.is_copying() || peers.get(&replica).is_none_or(|peer| peer.is_in_own_zone) {
        return false;
    }
    let mut local = peers.values().filter(|peer| peer.is_in_own_zone).flat_map(|peer| &peer.groups);
    local.any(|local| local.is_copying() && local.shards.keys().any(|shard| group.shards.contains_key(shard)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copying(shard: u32) -> FetchGroup {
        FetchGroup {
            shards: [(Shard(shard), 1)].into(),
            is_joining: true,
            stop: CancellationToken::new(),
            state: Arc::default(),
            behind: Arc::new(true.into()),
            failed_rounds: Arc::default(),
        }
    }

    #[test]
    fn other_zones_wait_only_for_a_working_copy_of_their_shards() {
        let failing = FetchGroup { failed_rounds: Arc::new(FAILED_ROUNDS_MIN.into()), ..copying(0) };
        let finished = FetchGroup { behind: Arc::default(), ..copying(0) };
        let established = FetchGroup { is_joining: false, ..copying(0) };
        for (case, local, remote, expected) in [
            ("same shard", copying(0), copying(0), true),
            ("other shard", copying(1), copying(0), false),
            ("failing", failing, copying(0), false),
            ("finished", finished, copying(0), false),
            ("not joining", copying(0), established, false),
        ] {
            let peer = |is_in_own_zone, group: &FetchGroup| Peer {
                node: NodeId(0),
                is_in_own_zone,
                groups: vec![group.clone()],
            };
            let peers = [(ReplicaId(1), peer(true, &local)), (ReplicaId(2), peer(false, &remote))].into();
            assert_eq!(yields_to_own_zone(&peers, ReplicaId(2), &remote), expected, "{case}");
            assert!(!yields_to_own_zone(&peers, ReplicaId(1), &local), "{case}");
        }
    }
}
