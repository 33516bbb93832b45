//! Tests of replicas that share an object store: each row is uploaded once, and no replica deletes a row that
//! the object store lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use oteld_columnar::model::{Rows, Shard, Signal, Window};
use oteld_env::{Object, Objects, SimObjects};
use oteld_store::{AppendOutcome, Store, Tiering};
use tokio::time::{Instant, sleep};

use crate::snapshots::{all, catch_up, pull};
use crate::tiering::{expire, tier};
use crate::world::{Part, Request, START, World};

/// A set of test replicas, each with its own shards, that share one object store.
pub(crate) struct Replicas {
    pub(crate) worlds: Vec<World>,
    pub(crate) stores: Vec<Store>,
    pub(crate) shards: Vec<BTreeSet<Shard>>,
    pub(crate) objects: SimObjects,
}

impl Replicas {
    pub(crate) async fn new(seed: u64, shards: &[&[u32]]) -> Replicas {
        let (first, objects) = crate::tiering::world(seed);
        let tiering = first.options.tiering.clone();
        let mut worlds = vec![first];
        for number in 1..shards.len() as u64 {
            let mut world = World::new(seed + 1000 * number);
            world.options = worlds[0].options.clone();
            world.options.tiering = tiering.clone();
            worlds.push(world);
        }
        let mut stores = Vec::new();
        for world in &worlds {
            let store = world.open().await;
            store.set_cluster_id(7).await.unwrap();
            stores.push(store);
        }
        let shards = shards.iter().map(|shards| shards.iter().copied().map(Shard).collect()).collect();
        Replicas { worlds, stores, shards, objects }
    }

    /// Appends a new request to `replica`, keeping only the rows in that replica's shards.
    pub(crate) async fn append(&mut self, replica: usize, request: &Request) {
        let parts = request.parts.iter().filter(|(shard, _)| self.shards[replica].contains(shard));
        let own = Request { parts: parts.cloned().collect(), ..request.clone() };
        if !own.parts.is_empty() {
            self.worlds[replica].append(&self.stores[replica], &own).await;
        }
    }

    /// Appends `requests` requests to all replicas, each of which flushes and compacts at random.
    pub(crate) async fn fill(&mut self, requests: usize) {
        for _ in 0..requests {
            let request = self.worlds[0].request();
            for replica in 0..self.stores.len() {
                self.append(replica, &request).await;
                if self.worlds[0].random.in_range(0..4) == 0 {
                    self.stores[replica].flush().await.unwrap();
                    self.stores[replica].compact().await.unwrap();
                }
            }
        }
        for store in &self.stores {
            store.flush().await.unwrap();
        }
    }

    pub(crate) fn check(&self) {
        self.worlds.iter().zip(&self.stores).for_each(|(world, store)| world.check(&store.pin()));
    }

    /// Crashes and reopens one replica, losing its unsynced data.
    pub(crate) async fn restart(&mut self, replica: usize) {
        drop(self.stores.remove(replica));
        self.worlds[replica].disk.crash();
        let store = self.worlds[replica].open().await;
        self.stores.insert(replica, store);
    }

    /// Counts the objects in each time window's folder.
    fn objects_by_window(&self) -> BTreeMap<String, usize> {
        let mut windows = BTreeMap::new();
        for name in self.objects.names() {
            let (window, _) = name.rsplit_once('/').unwrap();
            *windows.entry(window.to_owned()).or_default() += 1;
        }
        windows
    }
}

#[tokio::test]
async fn identical_replicas_share_one_copy() {
    for seed in 200..206 {
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1, 2], &[0, 1, 2]]).await;
        replicas.fill(30).await;
        for store in &replicas.stores {
            tier(store).await;
        }
        replicas.check();
        assert!(replicas.objects_by_window().values().all(|objects| *objects == 1), "seed {seed}");
        let windows = replicas.objects.names().len() as u64;
        for replica in 0..3 {
            assert_eq!(replicas.stores[replica].status().segments, windows);
            replicas.restart(replica).await;
        }
        replicas.check();
        // The first replica deletes the expired objects, and the others do not report them missing.
        for store in &replicas.stores {
            expire(store).await;
            tier(store).await;
            store.tier().await.unwrap();
            assert_eq!((store.status().segments, store.status().maintenance_error), (0, None));
        }
        assert_eq!(replicas.objects.names(), [""; 0]);
    }
}

#[tokio::test]
async fn replicas_that_flush_at_different_times_share_one_copy() {
    let mut replicas = Replicas::new(207, &[&[0, 1, 2], &[0, 1, 2], &[0, 1, 2]]).await;
    // The later requests begin in the previous window, under which a memtable indexes them.
    for (number, start) in [START + Window::NANOS, START, START].into_iter().enumerate() {
        let time = start..START + 2 * Window::NANOS;
        let request = Request::sample(&replicas.worlds[0].random, Signal::Logs, 60, time);
        for replica in 0..3 {
            replicas.append(replica, &request).await;
        }
        replicas.stores[number].flush().await.unwrap();
    }
    for store in &replicas.stores {
        tier(store).await;
        // The flush that precedes tiering can make a compaction due.
        tier(store).await;
    }
    replicas.check();
    assert_eq!(Vec::from_iter(replicas.objects_by_window().into_values()), [1, 1]);
    assert!(replicas.stores.iter().all(|store| store.status().segments == 2));
}

/// Otherwise every adoption would have to decode and hash the rows.
#[tokio::test]
async fn compacted_windows_have_the_same_bytes_on_all_replicas() {
    for seed in 260..266 {
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1, 2]]).await;
        replicas.fill(30).await;
        let mut uploads = Vec::new();
        for store in &replicas.stores {
            tier(store).await;
            let names = replicas.objects.names();
            let (root, _) = names[0].split_once('/').unwrap();
            let mut by_window = BTreeMap::new();
            for object in replicas.objects.list(root).unwrap() {
                let mut bytes = vec![0; object.bytes as usize];
                replicas.objects.read_exact_at(&object, 0, &mut bytes).unwrap();
                by_window.insert(object.name.rsplit_once('/').unwrap().0.to_owned(), bytes);
                // The next replica must upload its own segment.
                replicas.objects.remove(&object.name).unwrap();
            }
            uploads.push(by_window);
        }
        assert!(uploads[0].len() >= Signal::ALL.len() && uploads[0] == uploads[1], "seed {seed}");
    }
}

#[tokio::test]
async fn replicas_with_some_shards_in_common_upload_each_once() {
    for seed in 210..216 {
        let mut replicas = Replicas::new(seed, &[&[0, 1], &[1, 2], &[2, 0], &[0, 1, 2]]).await;
        replicas.fill(30).await;
        for store in &replicas.stores {
            tier(store).await;
        }
        replicas.check();
        assert!(replicas.objects_by_window().values().all(|objects| *objects <= 2), "seed {seed}");
        // A replica that drops a shard no longer sees that shard's rows in shared objects.
        let left = BTreeSet::from([Shard(1)]);
        replicas.stores[3].prepare_drop().await.unwrap().drop_shards(left).await.unwrap();
        replicas.worlds[3].held.retain(|(_, _, shard, _)| *shard != Shard(1));
        replicas.check();
        tier(&replicas.stores[3]).await;
        replicas.restart(3).await;
        replicas.check();
    }
}

#[tokio::test]
async fn replicas_keep_rows_and_ids_missing_from_object() {
    for seed in 220..230 {
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1, 2]]).await;
        replicas.fill(10).await;
        let only_second = replicas.worlds[0].request();
        replicas.append(1, &only_second).await;
        replicas.stores[1].flush().await.unwrap();
        tier(&replicas.stores[0]).await;
        tier(&replicas.stores[1]).await;
        replicas.check();
        // A retry is still detected as a duplicate after tiering.
        let parts: Vec<usize> = (0..only_second.parts.len()).collect();
        let again = replicas.stores[1].append(&only_second.batch(), &parts).await.unwrap();
        assert!(again.iter().all(|part| *part == AppendOutcome::Duplicate));
    }
}

/// Changes a field of the first row, as a fault in the memory of one replica could.
fn alter(request: &mut Request) {
    match &mut request.parts[0].1 {
        Rows::Metrics(rows) => rows[0].point.start_time_unix_nano ^= 1,
        Rows::Logs(rows) => rows[0].record.dropped_attributes_count ^= 1,
        Rows::Traces(rows) => rows[0].span.dropped_links_count ^= 1,
    }
}

#[tokio::test]
async fn replicas_with_equal_request_ids_share_only_equal_rows() {
    for seed in 0..24 {
        let is_merged = seed & 2 == 0;
        let is_altered = seed & 4 == 0;
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1, 2]]).await;
        // Segments that are too large to merge differ between the replicas, which must then compare their rows.
        for replica in (0..2).filter(|_| !is_merged) {
            replicas.worlds[replica].options.compact_bytes_max = 1;
            replicas.restart(replica).await;
        }
        let signal = Signal::ALL[seed as usize / 8];
        let mut request = Request::sample(&replicas.worlds[0].random, signal, 9, START..START + 1_000_000);
        replicas.append(0, &request).await;
        if is_altered {
            alter(&mut request);
        }
        replicas.append(1, &request).await;
        replicas.fill(20).await;

        tier(&replicas.stores[0]).await;
        let uploaded = replicas.objects.names().len();
        tier(&replicas.stores[1]).await;
        replicas.check();
        assert_eq!(replicas.objects.names().len(), uploaded + usize::from(is_altered), "seed {seed}");
    }
}

#[tokio::test]
async fn corrupt_and_foreign_objects_are_skipped() {
    let mut replicas = Replicas::new(240, &[&[0, 1, 2], &[0, 1, 2], &[0, 1, 2]]).await;
    replicas.fill(20).await;
    tier(&replicas.stores[0]).await;
    let folder = replicas.objects.names()[0].rsplit_once('/').unwrap().0.to_owned();
    let corrupt = |name: &str, bytes: u64| {
        let object = Object { name: format!("{folder}/{name}"), bytes };
        let random = |at: u64, into: &mut [u8]| {
            into.iter_mut().zip(at..).for_each(|(byte, at)| *byte = (at * 31) as u8);
            Ok(())
        };
        replicas.objects.put(&object, &mut { random }).unwrap();
    };
    corrupt("0-empty.seg", 0);
    corrupt("0-noise.seg", 5000);
    // Corrupt one bit in each of the first replica's objects.
    let names = replicas.objects.names();
    for name in names.iter().filter(|name| !name.contains("/0-")) {
        replicas.objects.flip_bit(name, replicas.worlds[0].random.next_u64());
    }
    tier(&replicas.stores[1]).await;
    tier(&replicas.stores[2]).await;
    for replica in [1, 2] {
        replicas.worlds[replica].check(&replicas.stores[replica].pin());
    }
}

#[tokio::test]
async fn concurrent_uploads_preserve_rows_under_faults() {
    let points = ["tiering.uploaded", "tiering.before_commit", "compaction.before_commit"];
    for seed in 250..270 {
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1, 2], &[1, 2]]).await;
        for _ in 0..10 {
            replicas.fill(4).await;
            replicas.objects.fail_one_in(4);
            for replica in 0..3 {
                let random = &replicas.worlds[0].random;
                let loses_power = random.in_range(0..3) == 0;
                let point = points[random.in_range(0..3) as usize];
                if loses_power {
                    replicas.worlds[replica].disk.arm(point, 1);
                }
                let store = &replicas.stores[replica];
                let _ = (store.tier().await, store.compact().await, store.tier().await);
                assert_eq!(store.lost(), None);
                if loses_power {
                    replicas.restart(replica).await;
                }
            }
            replicas.objects.fail_one_in(0);
            replicas.check();
        }
        assert!(replicas.objects.triggered() > 0);
        for store in &replicas.stores {
            expire(store).await;
        }
        for replica in 0..3 {
            replicas.restart(replica).await;
            replicas.stores[replica].tier().await.unwrap();
            tier(&replicas.stores[replica]).await;
            replicas.stores[replica].tier().await.unwrap();
            assert_eq!(replicas.stores[replica].status().segments, 0);
        }
        assert_eq!(replicas.objects.names(), [""; 0], "seed {seed}");
    }
}

/// Waits until the store has tiered a segment. Returns the elapsed time.
async fn shared_after(store: &Store) -> Duration {
    let started = Instant::now();
    while store.status().tierings == 0 {
        sleep(Duration::from_secs(1)).await;
    }
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn replicas_take_over_an_upload_in_rank_order() {
    const TURN: Duration = Duration::from_secs(600);
    for is_alone in [true, false] {
        let mut replicas = Replicas::new(280, &[&[0, 1, 2], &[0, 1, 2], &[0, 1, 2]]).await;
        let time = START..START + Window::NANOS;
        let request = Request::sample(&replicas.worlds[0].random, Signal::Logs, 20, time);
        for replica in 0..3 {
            replicas.append(replica, &request).await;
        }
        // Replicas discover each other by tailing each other's logs.
        for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            assert!(pull(&replicas.stores[from], &replicas.stores[to], &all()).await);
        }
        for store in std::mem::take(&mut replicas.stores) {
            store.flush().await.unwrap();
            store.close().await;
        }
        for world in &mut replicas.worlds {
            (world.options.background, world.options.full_compaction_after) = (true, TURN);
            world.options.tiering.as_mut().unwrap().takeover_after = TURN;
            if is_alone {
                let objects = Arc::new(SimObjects::new(world.random.clone()));
                world.options.tiering =
                    Some(Tiering { objects, after: Duration::ZERO, takeover_after: TURN });
            }
            let env = world.env();
            // A day later.
            env.clock.set_offset_nanos(86_400_000_000_000);
            replicas.stores.push(Store::open(env, world.options.clone()).await.unwrap());
        }
        replicas.stores.iter().for_each(Store::start_tiering);
        let mut took = join_all(replicas.stores.iter().map(shared_after)).await;
        took.sort();
        if is_alone {
            let is_in_turn = |(took, turn): (&Duration, u32)| (TURN * turn..TURN * (turn + 1)).contains(took);
            assert!(took.iter().zip(0..).all(is_in_turn), "{took:?}");
        } else {
            assert!(took[2] < TURN / 10, "the others adopt the upload soon: {took:?}");
            assert_eq!(replicas.objects.names().len(), 1);
        }
        replicas.check();
    }
}

#[tokio::test(start_paused = true)]
async fn replicas_with_late_rows_do_not_wait_for_one_that_has_uploaded() {
    const TURN: Duration = Duration::from_secs(3600);
    // The seeds vary the ranks.
    for seed in 281..289 {
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1, 2], &[0, 1, 2]]).await;
        let time = START..START + Window::NANOS;
        let [early, late] =
            [(); 2].map(|()| Request::sample(&replicas.worlds[0].random, Signal::Logs, 40, time.clone()));
        for replica in 0..3 {
            replicas.append(replica, &early).await;
        }
        for (from, to) in [(0, 1), (0, 2), (1, 2), (2, 1)] {
            assert!(pull(&replicas.stores[from], &replicas.stores[to], &all()).await);
        }
        replicas.stores[0].flush().await.unwrap();
        tier(&replicas.stores[0]).await;

        for replica in [1, 2] {
            replicas.append(replica, &late).await;
        }
        for store in replicas.stores.split_off(1) {
            store.flush().await.unwrap();
            store.close().await;
        }
        for world in &mut replicas.worlds[1..] {
            (world.options.background, world.options.full_compaction_after) = (true, TURN);
            world.options.tiering.as_mut().unwrap().takeover_after = TURN;
            let env = world.env();
            // A day later.
            env.clock.set_offset_nanos(86_400_000_000_000);
            replicas.stores.push(Store::open(env, world.options.clone()).await.unwrap());
        }
        replicas.stores[1..].iter().for_each(Store::start_tiering);
        let took = join_all(replicas.stores[1..].iter().map(shared_after)).await;
        assert!(took.iter().all(|took| *took < TURN / 20), "seed {seed}: {took:?}");
        assert_eq!(replicas.objects.names().len(), 2, "seed {seed}: the two share one object");
        replicas.check();
    }
}

#[tokio::test]
async fn a_new_replica_adopts_shared_objects_without_copying_them() {
    for seed in 290..300 {
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1, 2], &[0, 1, 2]]).await;
        let newcomer = replicas.stores.remove(2);
        replicas.fill(20).await;
        for store in &replicas.stores {
            tier(store).await;
        }
        let objects = replicas.objects.names();
        let held = replicas.worlds[0].held.clone();
        // Catch up one shard at a time, as shard moves do.
        for shard in 0..3 {
            let caught_up = catch_up(&replicas.stores[0], &newcomer, &BTreeSet::from([Shard(shard)])).await;
            assert_eq!(caught_up.unwrap().copied(), 0);
            let is_here = |part: &&Part| part.2 <= Shard(shard);
            replicas.worlds[2].held = held.iter().filter(is_here).cloned().collect();
            replicas.worlds[2].check(&newcomer.pin());
        }
        newcomer.tier().await.unwrap();
        assert_eq!(newcomer.status().segments, objects.len() as u64, "one segment for each object");
        replicas.stores.push(newcomer);
        replicas.restart(2).await;
        replicas.check();
        assert_eq!(replicas.objects.names(), objects);
    }
}
