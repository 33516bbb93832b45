//! Tests that tiering to an object store preserves all rows, whatever fails.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::{Series, Shard, Signal, Tenant, Window};
use oteld_columnar::scan::{PointProjection, Scan, ScanBudget, ScanScope};
use oteld_env::{Disk, Object, Objects, Random, SimObjects};
use oteld_store::{AppendOutcome, Floors, ObjectFault, OpenError, Pin, Store, Tiering};

use crate::snapshots::{all, catch_up, catch_up_by, copy};
use crate::world::{START, World};

/// Creates a test world that tiers segments to a simulated object store without delay.
pub(crate) fn world(seed: u64) -> (World, SimObjects) {
    let objects = SimObjects::new(Random::from_seed(seed));
    let mut world = World::new(seed);
    // Retain no WAL, so that peers need a snapshot.
    world.options.wal_retention_bytes = 0;
    world.options.full_compaction_after = Duration::ZERO;
    world.options.tiering = Some(Tiering {
        objects: Arc::new(objects.clone()),
        after: Duration::ZERO,
        takeover_after: Duration::ZERO,
    });
    (world, objects)
}

pub(crate) async fn filled(world: &mut World, requests: usize) -> Store {
    let store = world.open().await;
    store.set_cluster_id(7).await.unwrap();
    for number in 0..requests {
        let request = world.request();
        world.append(&store, &request).await;
        if number % 5 == 4 {
            store.flush().await.unwrap();
        }
    }
    store.flush().await.unwrap();
    store
}

/// Raises the retention floors so that all rows expire.
pub(crate) async fn expire(store: &Store) {
    let everyone = Signal::ALL.into_iter().map(|signal| (signal, START + 9 * Window::NANOS)).collect();
    store.raise_floors(Floors { everyone, ..Floors::default() }).await.unwrap();
}

/// Alternates compaction and tiering until neither has work, since each can create work for the other.
pub(crate) async fn tier(store: &Store) {
    loop {
        let before = (store.status().tierings, store.status().compactions);
        store.compact().await.unwrap();
        store.tier().await.unwrap();
        if (store.status().tierings, store.status().compactions) == before {
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn opening_a_store_leaves_the_object_store_untouched() {
    let (mut world, objects) = world(5);
    filled(&mut world, 10).await.close().await;
    world.options.background = true;
    let store = world.open().await;
    tokio::time::sleep(Duration::from_mins(10)).await;
    assert_eq!(objects.names(), [""; 0]);

    store.start_tiering();
    tokio::time::sleep(Duration::from_mins(10)).await;
    assert_ne!(objects.names(), [""; 0]);
    world.check(&store.pin());
}

#[tokio::test]
async fn tiering_preserves_rows_and_ids_until_expiry() {
    for seed in 0..4 {
        let (mut world, objects) = world(seed);
        let store = filled(&mut world, 30).await;
        let before = store.status();
        let pinned = store.pin();
        tier(&store).await;
        world.check(&pinned);
        drop(pinned);
        world.check(&store.pin());
        let status = store.status();
        assert_eq!(status.segments as usize, objects.names().len(), "nothing else is there");
        assert!(status.tiered_bytes > 0 && status.segment_bytes < before.segment_bytes, "{status:?}");
        // Only the segment indexes remain on disk.
        store.compact().await.unwrap();
        let files = world.env().disk.list(&world.options.dir.join("segments")).unwrap();
        assert_eq!(files.len(), objects.names().len(), "{files:?}");
        drop(store);
        world.disk.crash();
        let store = world.open().await;
        world.check(&store.pin());
        let request = world.request();
        world.append(&store, &request).await;
        store.flush().await.unwrap();
        tier(&store).await;
        let parts: Vec<usize> = (0..request.parts.len()).collect();
        let again = store.append(&request.batch(), &parts).await.unwrap();
        assert!(again.iter().all(|part| *part == AppendOutcome::Duplicate), "{again:?}");
        expire(&store).await;
        tier(&store).await;
        store.tier().await.unwrap();
        assert_eq!((store.status().segments, objects.names().len()), (0, 0));
    }
}

#[tokio::test]
async fn tiering_neither_loses_nor_leaks_under_faults() {
    for seed in 10..30 {
        let (mut world, objects) = world(seed);
        let mut store = filled(&mut world, 5).await;
        for _ in 0..12 {
            let request = world.request();
            world.append(&store, &request).await;
            store.flush().await.unwrap();
            objects.fail_one_in(3);
            let _ = store.tier().await;
            let _ = store.compact().await;
            objects.fail_one_in(0);
            assert_eq!(store.lost(), None);
            world.check(&store.pin());
            if world.random.in_range(0..3) == 0 {
                let point = ["tiering.uploaded", "tiering.before_commit", "compaction.before_commit"];
                world.disk.arm(point[world.random.in_range(0..3) as usize], 1);
                let _ = store.tier().await;
                let _ = store.compact().await;
                drop(store);
                world.disk.crash();
                store = world.open().await;
                world.check(&store.pin());
            }
        }
        assert!(objects.triggered() > 0);
        drop(store);
        world.disk.crash();
        let store = world.open().await;
        tier(&store).await;
        world.check(&store.pin());
        assert!(store.status().segment_bytes < store.status().tiered_bytes);
        // Objects orphaned by lost upload responses are deleted when their window expires.
        expire(&store).await;
        drop(store);
        world.disk.crash();
        let store = world.open().await;
        store.tier().await.unwrap();
        tier(&store).await;
        store.tier().await.unwrap();
        assert_eq!((store.status().segments, objects.names().len()), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn object_store_outage_affects_only_cold_reads() {
    let (mut world, objects) = world(40);
    let store = filled(&mut world, 10).await;
    tier(&store).await;
    objects.set_unreachable(true);
    let pin = store.pin();
    let scope = ScanScope { tenant: Tenant::default(), shards: Arc::new(all()), time_unix_nano: 0..u64::MAX };
    let found = pin.series(&scope, &ScanBudget::unlimited(), &mut |_: &Series| true);
    let error = found.unwrap_err().to_string();
    assert!(error.contains("tiered metrics from ") && error.contains(":00:00Z to "), "{error}");
    assert!(!error.contains("/segments/"), "{error}");
    assert!(error.contains("object store is unreachable"));
    let request = world.request();
    world.append(&store, &request).await;
    store.flush().await.unwrap();
    // A segment is tiered only after it has been compressed.
    store.compact().await.unwrap();
    assert!(store.tier().await.is_err());
    assert_eq!((store.lost(), store.status().read_only), (None, None));
    // A restart does not need the object store either.
    drop((store, pin));
    world.disk.crash();
    let store = world.open().await;
    objects.set_unreachable(false);
    world.check(&store.pin());
    // A missing object loses one segment, not the whole store.
    let lost = objects.names().remove(0);
    objects.remove(&lost).unwrap();
    assert!(store.pin().without_lost_objects().is_none(), "not detected yet");
    store.tier().await.unwrap();
    assert!(store.pin().without_lost_objects().is_some());
    assert_eq!((store.lost(), store.status().maintenance_error), (None, None));
    let faults: Vec<_> = store.faulty_objects().into_iter().map(|of| (of.object.name, of.fault)).collect();
    assert_eq!(faults, [(lost, Some(ObjectFault::Missing))]);
}

#[tokio::test]
async fn a_lost_object_hides_its_own_rows_and_no_others() {
    let (mut world, objects) = world(45);
    let store = filled(&mut world, 30).await;
    tier(&store).await;
    let scope = ScanScope { tenant: Tenant::default(), shards: Arc::new(all()), time_unix_nano: 0..u64::MAX };
    let count = |pin: &Pin| {
        let mut count = 0;
        let budget = ScanBudget::unlimited();
        let read = pin.samples(&scope, &budget, PointProjection::All, &mut |_: &Series| true, &mut |found| {
            count += found.rows().len();
            ControlFlow::Continue(())
        });
        read.map(|()| count)
    };
    let mut counts = vec![count(&store.pin()).unwrap()];
    for name in objects.names() {
        objects.remove(&name).unwrap();
        let mut pin = store.pin();
        let found = loop {
            match count(&pin) {
                Ok(found) => break found,
                Err(_) => pin = pin.without_lost_objects().expect("what cannot be read is known"),
            }
        };
        counts.push(found);
    }
    assert!(counts.is_sorted_by(|before, after| before >= after) && counts.last() == Some(&0), "{counts:?}");
    counts.dedup();
    assert!(counts.len() > 2, "one after the other: {counts:?}");
    assert_eq!(store.lost(), None);
}

#[tokio::test]
async fn tiered_store_requires_object_store_to_open() {
    let (mut world, _) = world(50);
    let store = filled(&mut world, 10).await;
    tier(&store).await;
    drop(store);
    world.disk.crash();
    let tiering = world.options.tiering.take();
    let error = world.try_open().await.unwrap_err();
    assert!(
        matches!(error, OpenError::NoObjects { .. }) && error.to_string().contains("object_store.url"),
        "{error}"
    );
    world.options.tiering = tiering;
    world.check(&world.open().await.pin());
}

#[tokio::test]
async fn peers_copy_tiered_segments_without_dropped_shards() {
    let (mut world, objects) = world(60);
    let store = filled(&mut world, 30).await;
    tier(&store).await;
    let (peer_world, _) = self::world(61);
    let peer = peer_world.open().await;
    catch_up(&store, &peer, &all()).await.unwrap();
    world.check(&peer.pin());
    let left = BTreeSet::from([Shard(1)]);
    store.prepare_drop().await.unwrap().drop_shards(left.clone()).await.unwrap();
    tier(&store).await;
    world.held.retain(|(_, _, shard, _)| !left.contains(shard));
    world.check(&store.pin());
    store.prepare_drop().await.unwrap().drop_shards(all()).await.unwrap();
    tier(&store).await;
    // The objects remain, since other replicas may use them.
    assert_eq!((store.status().segments, objects.names().is_empty()), (0, false));
}

#[tokio::test]
async fn a_replacement_replica_receives_more_than_its_disk_holds() {
    let (mut world, _) = world(70);
    let store = filled(&mut world, 600).await;
    tier(&store).await;
    let offers = store.snapshot().await.unwrap().offers().unwrap();
    let bytes: u64 = offers.iter().map(|offer| offer.info.bytes).sum();
    for is_tiering in [false, true] {
        let (mut peer_world, objects) = self::world(71);
        peer_world.options.tiering.take_if(|_| !is_tiering);
        let peer = peer_world.open().await;
        peer.set_cluster_id(7).await.unwrap();
        peer_world.disk.set_capacity_bytes(bytes / 2);
        let caught_up = catch_up(&store, &peer, &all()).await;
        if !is_tiering {
            assert!(caught_up.unwrap_err().to_string().contains("the disk is full"));
            continue;
        }
        caught_up.unwrap();
        world.check(&peer.pin());
        assert_eq!(peer.status().segments as usize, objects.names().len());
        drop(peer);
        peer_world.disk.crash();
        world.check(&peer_world.open().await.pin());
    }
}

#[tokio::test]
async fn staged_segments_are_installed_once_whatever_fails() {
    let points = ["tiering.uploaded", "shelf.named", "install.before_commit", "install.after_commit"];
    for seed in 80..110 {
        let (mut world, _) = world(seed);
        let store = filled(&mut world, 30).await;
        let (peer_world, objects) = self::world(seed + 1000);
        let mut peer = peer_world.open().await;
        peer.set_cluster_id(7).await.unwrap();
        let mut copied = 0;
        for round in 0.. {
            // Sometimes request a single shard, so that some files contain unrequested shards.
            let one = BTreeSet::from([Shard(round % 3)]);
            objects.fail_one_in(if round < 6 { 4 } else { 0 });
            peer_world.disk.disarm();
            let loses_power = round < 6 && round % 2 == 0;
            if loses_power {
                peer_world.disk.arm(points[world.random.in_range(0..4) as usize], 1 + u64::from(round % 4));
            }
            let shards = if world.random.in_range(0..2) == 0 { one } else { all() };
            let caught_up = catch_up(&store, &peer, &shards).await;
            copied += usize::from(caught_up.is_ok());
            let _ = peer.tier().await;
            if round >= 6 && shards == all() && caught_up.is_ok() {
                break;
            }
            // In the other rounds the process keeps running.
            if loses_power || world.random.in_range(0..3) == 0 {
                drop(peer);
                peer_world.disk.crash();
                peer = peer_world.open().await;
            }
        }
        assert!(copied > 0 && objects.triggered() > 0);
        world.check(&peer.pin());
        drop(peer);
        peer_world.disk.crash();
        let peer = peer_world.open().await;
        peer.retain_received(&[], &BTreeSet::new()).await.unwrap();
        tier(&peer).await;
        peer.tier().await.unwrap();
        world.check(&peer.pin());
        assert_eq!(peer.status().segments as usize, objects.names().len(), "seed {seed}");
    }
}

#[tokio::test]
async fn a_lost_staged_object_is_fetched_again() {
    let (mut world, _) = world(110);
    let store = filled(&mut world, 30).await;
    let (peer_world, objects) = self::world(111);
    let peer = peer_world.open().await;
    peer.set_cluster_id(7).await.unwrap();
    let snapshot = Arc::new(store.snapshot().await.unwrap());
    let received = copy(&snapshot, &snapshot.offers().unwrap(), &peer).await.unwrap();
    assert_eq!(objects.names().len(), received);
    drop(peer);
    peer_world.disk.crash();
    let peer = peer_world.open().await;
    objects.remove(&objects.names()[0]).unwrap();
    let error = catch_up_by(&snapshot, &store, &peer, &all()).await.unwrap_err();
    assert!(error.to_string().contains("fetched again"), "{error}");
    catch_up_by(&snapshot, &store, &peer, &all()).await.unwrap();
    world.check(&peer.pin());
    assert_eq!(objects.names().len(), received);
}

#[tokio::test]
async fn objects_of_a_lost_replica_can_be_listed_and_deleted() {
    let (mut world, objects) = world(120);
    let store = filled(&mut world, 30).await;
    let (mut gone_world, _) = self::world(121);
    gone_world.options.tiering = world.options.tiering.clone();
    let gone = gone_world.open().await;
    gone.set_cluster_id(7).await.unwrap();
    catch_up(&store, &gone, &all()).await.unwrap();
    // Shared objects are not attributed to any replica.
    let segments = objects.names().len() as u64;
    tier(&store).await;
    // Neither are foreign objects, whatever their name.
    let name = objects.names()[0].split_once('/').unwrap().0.to_owned() + "/20261224/notes";
    objects.put(&Object { name, bytes: 0 }, &mut |_, _: &mut [u8]| Ok(())).unwrap();
    let found = store.objects_by_replica().await.unwrap();
    assert_eq!(found.iter().map(|of| of.objects).sum::<u64>(), segments);
    let left = found.iter().find(|of| of.replica == gone.replica()).unwrap();
    assert!(left.objects > 2 && left.bytes > 0);
    for (objects_max, objects) in [(2, 2), (1000, left.objects - 2), (1000, 0)] {
        assert_eq!(store.remove_objects_of(gone.replica(), objects_max).await.unwrap().objects, objects);
    }
    assert!(store.remove_objects_of(store.replica(), 1000).await.is_err());
    assert_eq!(store.objects_by_replica().await.unwrap(), []);
    store.tier().await.unwrap();
    world.check(&store.pin());
    // If the replica returns after all, it must report the loss instead of claiming the deleted rows.
    drop(gone);
    gone_world.disk.crash();
    let gone = gone_world.open().await;
    assert!(gone.tier().await.is_err());
    assert!(gone.lost().unwrap().contains("this replica's objects were deleted"));
}

#[tokio::test]
async fn low_disk_space_tiers_recent_windows() {
    let (mut world, objects) = world(130);
    world.options.tiering = Some(Tiering {
        objects: Arc::new(objects.clone()),
        after: Duration::MAX,
        takeover_after: Duration::ZERO,
    });
    world.options.min_free_bytes = 64 << 10;
    let store = filled(&mut world, 30).await;
    tier(&store).await;
    assert_eq!(objects.names(), [""; 0]);
    let used = (1 << 30) - world.disk.free_bytes(&world.options.dir).unwrap();
    world.disk.set_capacity_bytes(used + 3 * world.options.min_free_bytes);
    tier(&store).await;
    assert!(!objects.names().is_empty());
    world.check(&store.pin());
}
