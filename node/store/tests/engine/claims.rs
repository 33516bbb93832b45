//! Randomized test of the cursor invariant: for each shard, a replica holds everything that its peer held at
//! the cursor's position. Replicas append, receive uploads, tail, copy snapshots, flush, compact, crash, and drop
//! and rejoin shards. The correctness argument is in `node/store/src/manifest/log_gaps.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::batch::PartHeader;
use oteld_columnar::model::{Shard, Window};
use oteld_env::Random;
use oteld_store::{DroppedBefore, InstallOrigin, Snapshot, Store, TailError, TailInstall};
use oteld_types::LogPrefix;

use crate::snapshots::{compare, copy};
use crate::uploads::{extract, segment_of, upload};
use crate::world::{Request, SHARDS, START, World};

const REPLICAS: u64 = 4;
const SEEDS: std::ops::Range<u64> = 0..60;

/// Maps each shard to the epoch at which the store joined the shard's replica set.
type Memberships = BTreeMap<Shard, u64>;

struct Replica {
    world: World,
    store: Store,
    since: Memberships,
    /// Same as `since`, including the shards that the replica has left.
    latest: Memberships,
    past: Vec<Past>,
}

/// The data that a replica held at a given log position.
#[derive(PartialEq)]
struct Past {
    end: LogPrefix,
    since: Memberships,
    /// The stored request parts, as pairs of shard and request index.
    held: BTreeSet<(Shard, usize)>,
}

/// A catch-up that has taken its snapshot but not yet installed it.
struct Copying {
    to: usize,
    from: usize,
    shards: Memberships,
    of_peer: Memberships,
    compared: DroppedBefore,
    snapshot: Arc<Snapshot>,
}

struct Cluster {
    random: Random,
    replicas: Vec<Replica>,
    requests: Vec<Request>,
    /// The parts of each request that `check` has seen. Encoding them at every check would dominate the test.
    parts: Vec<Vec<PartHeader>>,
    epoch: u64,
    copying: Vec<Copying>,
}

fn set(shards: &Memberships) -> BTreeSet<Shard> {
    shards.keys().copied().collect()
}

fn some_of(all: &Memberships, shards: &BTreeSet<Shard>) -> Memberships {
    all.iter().filter(|(shard, _)| shards.contains(shard)).map(|(shard, since)| (*shard, *since)).collect()
}

impl Cluster {
    async fn new(seed: u64) -> Cluster {
        let random = Random::from_seed(seed);
        let mut replicas = Vec::new();
        for number in 0..REPLICAS {
            let mut world = World::new(seed * REPLICAS + number);
            world.options.wal_retention_bytes = random.in_range(0..3) * 4096;
            let store = world.open().await;
            let since: Memberships = (0..SHARDS).map(|shard| (Shard(shard), 1)).collect();
            replicas.push(Replica { world, store, latest: since.clone(), since, past: Vec::new() });
        }
        Cluster { random, replicas, requests: Vec::new(), parts: Vec::new(), epoch: 1, copying: Vec::new() }
    }

    fn some_replica(&self) -> usize {
        self.random.in_range(0..REPLICAS) as usize
    }

    /// Appends a new request to a random subset of the replicas.
    async fn append(&mut self) {
        let request = self.replicas[0].world.request();
        let batch = request.batch();
        for replica in &self.replicas {
            let own = |part: &usize| replica.since.contains_key(&batch.parts()[*part].shard);
            let parts: Vec<usize> = (0..batch.parts().len()).filter(own).collect();
            if !parts.is_empty() && self.random.in_range(0..2) == 0 {
                replica.store.append(&batch, &parts).await.unwrap();
            }
        }
        self.requests.push(request);
    }

    /// Uploads a new request as a segment to a random subset of the replicas.
    async fn upload(&mut self) {
        let signal = self.replicas[0].world.request().signal;
        let request = Request::sample(&self.random, signal, 5, START..START + Window::NANOS);
        let segment = segment_of(&[&request], false).await;
        for replica in &self.replicas {
            let shards = set(&replica.since);
            if request.parts.iter().any(|(shard, _)| shards.contains(shard))
                && self.random.in_range(0..2) == 0
            {
                upload(&replica.store, &extract(&segment, &shards, &request)).await.unwrap();
            }
        }
        self.requests.push(request);
    }

    fn cursor(&self, to: usize, from: usize, shards: &Memberships) -> LogPrefix {
        let to = &self.replicas[to].store;
        let from = self.replicas[from].store.replica();
        let cursors = shards.iter().map(|(shard, since)| to.cursor(from, *shard, *since));
        cursors.min_by_key(LogPrefix::position).unwrap()
    }

    async fn advance(&self, to: usize, from: usize, shards: &Memberships, end: LogPrefix) {
        let from = self.replicas[from].store.replica();
        self.replicas[to].store.advance_cursor(from, shards, end).await.unwrap();
    }

    async fn holds(&self, to: usize, install: &TailInstall, shards: &Memberships) -> bool {
        let source = match &install.origin {
            InstallOrigin::Snapshot(source) => source,
            InstallOrigin::Upload(id) => return self.replicas[to].store.has_upload(id).await.unwrap(),
        };
        let origin = self.replicas.iter().find(|replica| replica.store.replica() == source.replica).unwrap();
        let asked = set(&source.shards);
        some_of(&origin.latest, &asked) == source.shards
            && self.replicas[to].store.holds_log(source.replica, &source.held, &some_of(shards, &asked))
    }

    /// Pulls one page of the peer's log. Returns false if a snapshot is needed.
    async fn pull(&self, to: usize, from: usize, shards: &Memberships) -> bool {
        let store = &self.replicas[to].store;
        let peer = &self.replicas[from].store;
        let entries_max = self.random.in_range(1..30) as usize;
        let page = match peer.tail(self.cursor(to, from, shards), &set(shards), entries_max).await {
            Ok(page) => page,
            Err(TailError::BelowStart { .. }) => return false,
            Err(error) => panic!("{error}"),
        };
        let lacking = store.missing_parts(&page.entries).await.unwrap();
        let positions: Vec<_> = lacking.iter().map(|entry| entry.position).collect();
        for batch in peer.read_parts(&positions).await.unwrap() {
            let wanted = |part: &usize| shards.contains_key(&batch.parts()[*part].shard);
            let wanted: Vec<usize> = (0..batch.parts().len()).filter(wanted).collect();
            store.append_pulled(0, &batch, &wanted).await.unwrap();
        }
        for install in &page.installs {
            if !self.holds(to, install, shards).await {
                self.advance(to, from, shards, install.before).await;
                return false;
            }
        }
        self.advance(to, from, shards, page.covered).await;
        true
    }

    async fn begin_copy(&mut self, to: usize, from: usize, shards: Memberships) {
        let of_peer = some_of(&self.replicas[from].since, &set(&shards));
        let compared = self.replicas[to].store.dropped_before(&set(&shards));
        let peer = &self.replicas[from].store;
        let is_initial = self.cursor(to, from, &shards) == LogPrefix::default();
        let snapshot = if is_initial { peer.initial_snapshot().await } else { peer.snapshot().await };
        let snapshot = Arc::new(snapshot.unwrap());
        self.copying.push(Copying { to, from, shards, of_peer, compared, snapshot });
    }

    async fn end_copy(&mut self, copying: Copying) {
        let Copying { to, from, shards, of_peer, compared, snapshot } = copying;
        let all = set(&shards);
        // Abort if the receiver's membership has ended or the peer has dropped one of the shards.
        if some_of(&self.replicas[to].since, &all) != shards
            || set(&some_of(&self.replicas[from].since, &all)) != all
        {
            return;
        }
        let store = &self.replicas[to].store;
        let (lacking, incomplete) = compare(&snapshot, store, &all).await.unwrap();
        let wanted = lacking.iter().map(|offer| offer.id).collect();
        let wanted =
            self.replicas[from].store.export_shards(snapshot.clone(), wanted, incomplete).await.unwrap();
        copy(&snapshot, &wanted, store).await.unwrap();
        store.install_received(wanted, &all, &compared, snapshot.source(of_peer.clone())).await.unwrap();
        self.advance(to, from, &shards, snapshot.covered()).await;
        while !self.cursor(to, from, &shards).covers(&snapshot.published()) {
            if !self.pull(to, from, &shards).await {
                return;
            }
        }
        if some_of(&self.replicas[from].since, &all) != of_peer {
            return;
        }
        for held in snapshot.held_logs(&of_peer).iter().filter(|held| held.replica != store.replica()) {
            let own = [(held.shard, shards[&held.shard])].into();
            store.advance_cursor(held.replica, &own, held.held).await.unwrap();
        }
    }

    async fn leave_or_return(&mut self, who: usize) {
        let shard = Shard(self.random.in_range(0..SHARDS.into()) as u32);
        let replica = &mut self.replicas[who];
        if replica.since.remove(&shard).is_some() {
            replica.store.prepare_drop().await.unwrap().drop_shards([shard].into()).await.unwrap();
            if self.random.in_range(0..2) == 0 {
                return;
            }
        }
        self.epoch += 1;
        replica.since.insert(shard, self.epoch);
        replica.latest.insert(shard, self.epoch);
    }

    async fn crash(&mut self, who: usize) {
        let replica = &mut self.replicas[who];
        self.copying.retain(|copying| copying.to != who && copying.from != who);
        replica.store.clone().close().await;
        replica.world.disk.crash();
        replica.store = replica.world.open().await;
    }

    /// Replicates from a peer as a node does: tails the log, or starts a snapshot if tailing is not possible.
    async fn exchange(&mut self, to: usize, from: usize) {
        let shared = some_of(&self.replicas[to].since, &set(&self.replicas[from].since));
        let is_pulled = to == from || shared.is_empty() || self.pull(to, from, &shared).await;
        if !is_pulled && self.copying.len() < 3 {
            self.begin_copy(to, from, shared).await;
        }
    }

    async fn act(&mut self) {
        let who = self.some_replica();
        let other = self.some_replica();
        match self.random.in_range(0..22) {
            0..4 => self.append().await,
            4..12 => self.exchange(who, other).await,
            12..15 => {
                let which = self.random.in_range(0..3) as usize;
                if which < self.copying.len() {
                    let copying = self.copying.swap_remove(which);
                    self.end_copy(copying).await;
                }
            }
            15 | 16 => self.replicas[who].store.flush().await.unwrap(),
            17 => self.replicas[who].store.compact().await.unwrap(),
            18 | 19 => self.leave_or_return(who).await,
            20 => self.upload().await,
            _ => self.crash(who).await,
        }
    }

    /// Records each replica's current data and checks all cursors against the recorded history.
    async fn check(&mut self) {
        let new_requests = &self.requests[self.parts.len()..];
        self.parts.extend(new_requests.iter().map(|request| request.batch().parts().to_vec()));
        for replica in &mut self.replicas {
            let mut held = BTreeSet::new();
            for (number, request) in self.requests.iter().enumerate() {
                for part in self.parts[number].iter().filter(|part| replica.since.contains_key(&part.shard)) {
                    let window = Window::of(part.min_time_unix_nano);
                    let has =
                        replica.store.has_part(request.signal, window, part.request, part.digest, part.shard);
                    if has.await.unwrap() {
                        held.insert((part.shard, number));
                    }
                }
            }
            let past = Past { end: replica.store.published(), since: replica.since.clone(), held };
            if replica.past.last() != Some(&past) {
                replica.past.push(past);
            }
        }
        for to in 0..self.replicas.len() {
            for from in (0..self.replicas.len()).filter(|from| *from != to) {
                self.check_claims(to, from);
            }
        }
    }

    fn check_claims(&self, to: usize, from: usize) {
        let holder = &self.replicas[to];
        let peer = &self.replicas[from];
        let now = &holder.past.last().unwrap().held;
        for (shard, since) in &holder.since {
            let cursor = holder.store.cursor(peer.store.replica(), *shard, *since);
            let is_current =
                |past: &&Past| past.since.get(shard) == peer.since.get(shard) && cursor.covers(&past.end);
            for past in peer.past.iter().filter(is_current) {
                let lacking =
                    past.held.iter().find(|(of, request)| of == shard && !now.contains(&(*of, *request)));
                assert_eq!(
                    lacking, None,
                    "{to} holds the log of {from} up to {cursor}, and {from} held it at {}",
                    past.end
                );
            }
        }
    }

    /// Replicates without new writes until all replicas converge, then checks that their data is identical.
    async fn settle(&mut self) {
        for who in 0..self.replicas.len() {
            for shard in (0..SHARDS).map(Shard) {
                self.epoch += 1;
                self.replicas[who].since.entry(shard).or_insert(self.epoch);
            }
            self.replicas[who].latest = self.replicas[who].since.clone();
        }
        let all: BTreeSet<Shard> = (0..SHARDS).map(Shard).collect();
        let pairs = (0..4).flat_map(|to| (0..4).map(move |from| (to, from))).filter(|(to, from)| to != from);
        let pairs: Vec<(usize, usize)> = pairs.collect();
        for round in 0.. {
            assert!(round < 300, "the replicas do not converge");
            for (to, from) in pairs.iter().copied() {
                let shards = self.replicas[to].since.clone();
                if !self.pull(to, from, &shards).await {
                    self.begin_copy(to, from, shards.clone()).await;
                    let copying = self.copying.pop().unwrap();
                    self.end_copy(copying).await;
                }
            }
            let is_level = |(to, from): &(usize, usize)| {
                let cursor = self.cursor(*to, *from, &self.replicas[*to].since);
                cursor.covers(&self.replicas[*from].store.published())
            };
            if pairs.iter().all(is_level) {
                break;
            }
        }
        self.check().await;
        let mut expected = World::new(0);
        for (shard, number) in &self.replicas[0].past.last().unwrap().held {
            let Request { signal, tenant, parts, .. } = &self.requests[*number];
            let rows = parts.iter().filter(|(of, _)| of == shard);
            expected.held.extend(rows.map(|(_, rows)| (*signal, tenant.clone(), *shard, rows.clone())));
        }
        expected.check(&self.replicas[0].store.pin());
        let first = self.replicas[0].store.digests(all.clone(), u64::MAX).await.unwrap();
        for replica in &self.replicas[1..] {
            assert_eq!(replica.store.digests(all.clone(), u64::MAX).await.unwrap(), first);
        }
    }
}

#[tokio::test]
async fn replicas_hold_what_their_cursors_claim() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed).await;
        for _ in 0..150 {
            cluster.act().await;
            cluster.check().await;
        }
        cluster.settle().await;
    }
}
