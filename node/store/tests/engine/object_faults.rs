//! Tests that missing and corrupt objects are found, reported by name and recovered from.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::{Signal, Window};
use oteld_env::{Object, Objects, Random, SimObjects};
use oteld_store::{AppendOutcome, ObjectFault, Store};
use tokio::time::{Instant, sleep};

use crate::shared_objects::Replicas;
use crate::snapshots::{all, catch_up};
use crate::tiering::{filled, tier, world};
use crate::world::{Request, START};

fn faults(store: &Store) -> Vec<(String, ObjectFault)> {
    store.faulty_objects().into_iter().map(|of| (of.object.name, of.fault.unwrap())).collect()
}

fn copy_object(from: &SimObjects, to: &SimObjects, object: &Object) {
    to.put(object, &mut |offset, into: &mut [u8]| from.read_uncached(object, offset, into)).unwrap();
}

#[tokio::test]
async fn verification_detects_a_flipped_bit_anywhere_and_its_repair() {
    let (mut world, objects) = world(300);
    let store = filled(&mut world, 5).await;
    tier(&store).await;
    let Object { name, bytes } = store.object_references().remove(0).object;
    for bit in (0..bytes * 8).step_by(61).chain([bytes * 8 - 1]) {
        objects.flip_bit(&name, bit);
        assert_eq!(store.verify_object(&name).await, Ok(Some(ObjectFault::Corrupt)), "bit {bit}");
        assert_eq!(faults(&store), [(name.clone(), ObjectFault::Corrupt)]);
        objects.flip_bit(&name, bit);
        assert_eq!(store.verify_object(&name).await, Ok(None));
        assert_eq!(faults(&store), []);
    }
    objects.set_unreachable(true);
    assert!(store.verify_object(&name).await.is_err());
    assert_eq!(faults(&store), [], "an outage is not a fault");
}

#[tokio::test(start_paused = true)]
async fn scrubber_is_rate_limited_and_persists_findings() {
    const RATE: u64 = 1024;
    let (mut world, objects) = world(301);
    let store = filled(&mut world, 30).await;
    tier(&store).await;
    let names = objects.names();
    let bytes = store.status().tiered_bytes;
    store.close().await;
    names.iter().for_each(|name| objects.flip_bit(name, 100));
    (world.options.background, world.options.scrub_bytes_per_second) = (true, RATE);
    let store = world.open().await;
    store.start_tiering();
    let started = Instant::now();
    while faults(&store).len() < names.len() {
        assert!(started.elapsed() < Duration::from_hours(24), "found only {:?}", faults(&store));
        sleep(Duration::from_secs(10)).await;
    }
    assert!(started.elapsed().as_secs() >= bytes / RATE, "{bytes} bytes in {:?}", started.elapsed());
    sleep(Duration::from_secs(10)).await;
    drop(store);
    world.disk.crash();
    world.options.background = false;
    let store = world.open().await;
    store.tier().await.unwrap();
    assert_eq!(faults(&store).len(), names.len());
}

#[tokio::test]
async fn forgetting_an_object_drops_ids_and_unblocks_tiering() {
    let (mut world, objects) = world(302);
    let store = filled(&mut world, 0).await;
    let request = Request::sample(&world.random, Signal::Logs, 20, START..START + Window::NANOS);
    world.append(&store, &request).await;
    store.flush().await.unwrap();
    tier(&store).await;
    let names = BTreeSet::from_iter(objects.names());
    store.forget_objects(&names).await.unwrap();
    world.check(&store.pin());

    let name = names.first().unwrap();
    objects.remove(name).unwrap();
    assert_eq!(store.verify_object(name).await, Ok(Some(ObjectFault::Missing)));
    store.forget_objects(&names).await.unwrap();
    drop(store);
    world.disk.crash();
    let store = world.open().await;
    assert_eq!((faults(&store), store.status().segments), (Vec::new(), 0));
    let parts: Vec<usize> = (0..request.parts.len()).collect();
    let outcomes = store.append(&request.batch(), &parts).await.unwrap();
    assert!(outcomes.iter().all(|outcome| *outcome == AppendOutcome::Applied));
    store.flush().await.unwrap();
    tier(&store).await;
    assert_eq!(objects.names().len(), 1);
    world.check(&store.pin());
}

#[tokio::test]
async fn cloned_data_directories_use_distinct_object_names() {
    let (_, objects) = world(303);
    let mut copies = Vec::new();
    for copy in 0..2 {
        // Equal seeds create equal directories.
        let (mut world, _) = world(303);
        world.options.tiering.as_mut().unwrap().objects = Arc::new(objects.clone());
        filled(&mut world, 0).await.close().await;
        world.random = Random::from_seed(copy);
        let store = world.open().await;
        let request = Request::sample(&world.random, Signal::Logs, 20, START..START + Window::NANOS);
        world.append(&store, &request).await;
        store.flush().await.unwrap();
        copies.push((world, store));
    }
    assert_eq!(copies[0].1.replica(), copies[1].1.replica());
    for (_, store) in &copies {
        tier(store).await;
    }
    let prefixes = objects.names().into_iter().map(|name| name.rsplit_once('-').unwrap().0.to_owned());
    assert_eq!(prefixes.collect::<BTreeSet<_>>().len(), 2, "the names differ in more than the file number");
    copies.iter().for_each(|(world, store)| world.check(&store.pin()));
}

#[tokio::test]
async fn new_replica_copies_objects_missing_from_its_bucket() {
    let (mut world, objects) = world(304);
    let store = filled(&mut world, 30).await;
    tier(&store).await;
    let (peer_world, partial_copy) = self::world(305);
    let listing = store.list_objects().await.unwrap();
    listing[2..].iter().for_each(|object| copy_object(&objects, &partial_copy, object));
    copy_object(&objects, &partial_copy, &Object { bytes: 10, ..listing[1].clone() });
    let peer = peer_world.open().await;
    peer.set_cluster_id(7).await.unwrap();
    assert_eq!(catch_up(&store, &peer, &all()).await.unwrap().copied(), 2);
    world.check(&peer.pin());
}

#[tokio::test]
async fn a_corrupt_copy_in_another_bucket_is_not_adopted() {
    let (mut world, objects) = world(308);
    let store = filled(&mut world, 30).await;
    tier(&store).await;
    let (peer_world, copy) = self::world(309);
    let listing = store.list_objects().await.unwrap();
    listing.iter().for_each(|object| copy_object(&objects, &copy, object));
    copy.flip_bit(&listing[1].name, 100);
    let offers = store.snapshot().await.unwrap().offers().unwrap();
    let (_, copied) = peer_world.open().await.split_adoptable(offers, Some("s3://old")).await.unwrap();
    assert_eq!(
        Vec::from_iter(copied.into_iter().filter_map(|offer| offer.object)),
        [listing[1].name.clone()]
    );
}

#[tokio::test]
async fn replica_heals_during_outage_and_verifies_objects_later() {
    let mut replicas = Replicas::new(306, &[&[0, 1, 2], &[0, 1, 2]]).await;
    let newcomer = replicas.stores.remove(1);
    newcomer.tier().await.unwrap();
    replicas.fill(20).await;
    tier(&replicas.stores[0]).await;
    replicas.fill(5).await;
    replicas.objects.set_unreachable(true);
    assert!(catch_up(&replicas.stores[0], &newcomer, &all()).await.unwrap().copied() > 0);
    replicas.objects.set_unreachable(false);
    replicas.worlds[0].check(&newcomer.pin());
    let lost = replicas.objects.names().remove(0);
    replicas.objects.remove(&lost).unwrap();
    newcomer.tier().await.unwrap();
    assert_eq!(faults(&newcomer), [(lost, ObjectFault::Missing)]);
}

#[tokio::test]
async fn lost_object_stays_reported_without_blocking_catch_up() {
    let mut replicas = Replicas::new(307, &[&[0, 1, 2], &[0, 1, 2]]).await;
    let newcomer = replicas.stores.remove(1);
    replicas.fill(20).await;
    tier(&replicas.stores[0]).await;
    let lost = replicas.objects.names().remove(0);
    replicas.objects.remove(&lost).unwrap();
    let error = catch_up(&replicas.stores[0], &newcomer, &all()).await.unwrap_err().to_string();
    assert!(error.contains(&lost) && !error.contains(".end"), "{error}");
    catch_up(&replicas.stores[0], &newcomer, &all()).await.unwrap();
    newcomer.tier().await.unwrap();
    assert_eq!(faults(&newcomer), [(lost, ObjectFault::Missing)]);
}
