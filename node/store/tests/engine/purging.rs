//! Tests that a tenant's retention removes its bytes from segments and shared objects, and no other tenant's.

use std::collections::BTreeSet;
use std::time::Duration;

use oteld_columnar::model::{Signal, Tenant, Window};
use oteld_env::Objects;
use oteld_store::Store;
use tokio::time::sleep;

use crate::shared_objects::Replicas;
use crate::tiering::{filled, tier};
use crate::world::{Request, START, World, raise_floor};

pub(crate) async fn expire_tenant(world: &mut World, store: &Store, tenant: &str) {
    for signal in Signal::ALL {
        raise_floor(store, &Tenant::new(tenant), signal, START + 9 * Window::NANOS).await;
    }
    world.held.retain(|(_, of, ..)| *of != Tenant::new(tenant));
}

async fn stored_tenants(store: &Store) -> BTreeSet<String> {
    let offers = store.snapshot().await.unwrap().offers().unwrap();
    offers.iter().flat_map(|offer| &offer.tenants).map(|tenant| tenant.0.to_string()).collect()
}

/// Returns whether any object contains the name of `tenant`, which each segment's directory has in plain text.
pub(crate) fn bucket_has(replicas: &Replicas, tenant: &str) -> bool {
    replicas.objects.list(&format!("{:032x}", 7)).unwrap().iter().any(|object| {
        let mut bytes = vec![0; object.bytes as usize];
        replicas.objects.read_uncached(object, 0, &mut bytes).unwrap();
        memchr::memmem::find(&bytes, tenant.as_bytes()).is_some()
    })
}

/// Tiers one window of each signal with rows of three tenants.
async fn tiered(seed: u64, shards: &[&[u32]]) -> Replicas {
    let mut replicas = Replicas::new(seed, shards).await;
    for (signal, tenant) in Signal::ALL
        .into_iter()
        .flat_map(|signal| ["default", "first-gone", "second-gone"].map(|tenant| (signal, tenant)))
    {
        let request = Request::sample(&replicas.worlds[0].random, signal, 20, START..START + Window::NANOS);
        for replica in 0..shards.len() {
            replicas.append(replica, &Request { tenant: Tenant::new(tenant), ..request.clone() }).await;
        }
    }
    for store in &replicas.stores {
        store.flush().await.unwrap();
        tier(store).await;
    }
    assert!(bucket_has(&replicas, "first-gone"));
    replicas
}

#[tokio::test]
async fn local_segments_are_rewritten_without_an_expired_tenant() {
    let mut world = World::new(400);
    let store = filled(&mut world, 40).await;
    store.compact().await.unwrap();
    assert!(stored_tenants(&store).await.contains("other"));
    expire_tenant(&mut world, &store, "other").await;
    store.compact().await.unwrap();
    assert_eq!(stored_tenants(&store).await, BTreeSet::from(["default".to_owned()]));
    world.check(&store.pin());
}

/// Writes three windows in which `default` has far more rows than `other`. Each has `flushes` segments of both tenants.
async fn mostly_of_one_tenant(world: &mut World, flushes: usize) -> Store {
    let store = world.open().await;
    for start in [0, 1, 2].map(|window| START + window * Window::NANOS) {
        for _ in 0..flushes {
            for (tenant, rows) in [("default", 2000), ("other", 3)] {
                let request = Request::sample(&world.random, Signal::Logs, rows, start..start + 1000);
                world.append(&store, &Request { tenant: Tenant::new(tenant), ..request }).await;
            }
            store.flush().await.unwrap();
        }
    }
    store
}

#[tokio::test]
async fn retention_frees_a_full_disk_whose_segments_tenants_share() {
    // With three segments in a window, a merge is due, and does not fit.
    for flushes in [1, 3] {
        let mut world = World::new(401);
        world.options.min_free_bytes = 256 << 10;
        let store = mostly_of_one_tenant(&mut world, flushes).await;
        let free_bytes = |world: &World| world.env().disk.free_bytes(&world.options.dir).unwrap();
        let used_bytes = (1 << 30) - free_bytes(&world);
        world.disk.set_capacity_bytes(used_bytes + world.options.min_free_bytes - 1000);

        expire_tenant(&mut world, &store, "default").await;
        let outcome = store.compact().await;
        assert_eq!(outcome.is_ok(), flushes == 1, "{outcome:?}");
        store.compact().await.unwrap();
        assert!(free_bytes(&world) > world.options.min_free_bytes);
        assert_eq!(stored_tenants(&store).await, BTreeSet::from(["other".to_owned()]));
        world.check(&store.pin());
    }
}

#[tokio::test]
async fn rewrite_leaves_a_part_of_the_reserve_free() {
    let mut world = World::new(402);
    world.options.min_free_bytes = 8 << 20;
    let store = mostly_of_one_tenant(&mut world, 1).await;
    let used_bytes = (1 << 30) - world.env().disk.free_bytes(&world.options.dir).unwrap();
    world.disk.set_capacity_bytes(used_bytes + world.options.min_free_bytes / 16);
    expire_tenant(&mut world, &store, "default").await;
    let error = store.compact().await.unwrap_err().to_string();
    assert!(error.contains("cannot rewrite a segment"), "{error}");
    world.check(&store.pin());
}

#[tokio::test]
async fn replica_that_missed_purges_adopts_latest_copy() {
    for seed in 410..416 {
        // The first replica rewrites shards that only the others hold.
        let mut replicas = tiered(seed, &[&[0, 1, 2], &[0, 1], &[1, 2]]).await;
        replicas.stores.swap(0, 1);
        replicas.worlds.swap(0, 1);
        for tenant in ["first-gone", "second-gone"] {
            for replica in 0..2 {
                expire_tenant(&mut replicas.worlds[replica], &replicas.stores[replica], tenant).await;
                tier(&replicas.stores[replica]).await;
            }
            assert!(!bucket_has(&replicas, tenant), "seed {seed}");
            assert_eq!(replicas.objects.names().len(), 3);
        }
        let names = replicas.objects.names();
        replicas.restart(2).await;
        for tenant in ["first-gone", "second-gone"] {
            expire_tenant(&mut replicas.worlds[2], &replicas.stores[2], tenant).await;
            tier(&replicas.stores[2]).await;
        }
        assert_eq!((replicas.objects.names(), replicas.stores[2].faulty_objects()), (names, Vec::new()));
        replicas.check();
    }
}

#[tokio::test]
async fn fully_expired_object_is_deleted_despite_restart() {
    let mut replicas = Replicas::new(405, &[&[0, 1, 2]]).await;
    for (signal, tenant) in [(Signal::Logs, "first-gone"), (Signal::Traces, "default")] {
        let request = Request::sample(&replicas.worlds[0].random, signal, 20, START..START + Window::NANOS);
        replicas.append(0, &Request { tenant: Tenant::new(tenant), ..request }).await;
    }
    replicas.stores[0].flush().await.unwrap();
    tier(&replicas.stores[0]).await;
    // A replica that does not reference the live tenant's object must leave it alone.
    let mut other = Replicas::new(406, &[&[0, 1, 2]]).await;
    other.worlds[0].options.tiering = replicas.worlds[0].options.tiering.clone();
    expire_tenant(&mut other.worlds[0], &other.stores[0], "absent").await;
    other.restart(0).await;
    tier(&other.stores[0]).await;

    expire_tenant(&mut replicas.worlds[0], &replicas.stores[0], "first-gone").await;
    replicas.stores[0].compact().await.unwrap();
    replicas.restart(0).await;
    assert!(bucket_has(&replicas, "first-gone"));
    tier(&replicas.stores[0]).await;
    assert!(!bucket_has(&replicas, "first-gone"));
    replicas.check();
}

#[tokio::test]
async fn a_corrupt_copy_is_not_adopted() {
    let mut replicas = tiered(420, &[&[0, 1, 2], &[0, 1, 2]]).await;
    // Keep the originals, as during the takeover interval.
    replicas.worlds[0].options.tiering.as_mut().unwrap().takeover_after = Duration::from_hours(1);
    replicas.restart(0).await;
    let originals = replicas.objects.names();
    for replica in 0..2 {
        expire_tenant(&mut replicas.worlds[replica], &replicas.stores[replica], "first-gone").await;
    }
    tier(&replicas.stores[0]).await;
    let copies: Vec<String> =
        replicas.objects.names().into_iter().filter(|name| !originals.contains(name)).collect();
    assert_eq!(copies.len(), originals.len());
    copies.iter().for_each(|name| replicas.objects.flip_bit(name, 100));
    tier(&replicas.stores[1]).await;
    assert!(!bucket_has(&replicas, "first-gone"));
    replicas.worlds[1].check(&replicas.stores[1].pin());
}

#[tokio::test(start_paused = true)]
async fn an_original_outlives_its_replacement_by_the_takeover_interval() {
    const TAKEOVER: Duration = Duration::from_secs(600);
    let mut replicas = tiered(430, &[&[0, 1, 2], &[0, 1, 2]]).await;
    replicas.worlds[0].options.tiering.as_mut().unwrap().takeover_after = TAKEOVER;
    replicas.restart(0).await;
    expire_tenant(&mut replicas.worlds[0], &replicas.stores[0], "first-gone").await;
    tier(&replicas.stores[0]).await;
    sleep(TAKEOVER / 2).await;
    tier(&replicas.stores[0]).await;
    replicas.check();
    sleep(TAKEOVER).await;
    tier(&replicas.stores[0]).await;
    assert!(!bucket_has(&replicas, "first-gone"));
}

#[tokio::test]
async fn purge_removes_only_expired_rows_under_faults() {
    let points = ["tiering.uploaded", "tiering.before_commit"];
    for seed in 440..460 {
        let mut replicas = tiered(seed, &[&[0, 1, 2], &[0, 1], &[1, 2]]).await;
        let random = replicas.worlds[0].random.clone();
        // Replicas learn of each expiry at different times, but in the same order.
        let mut pending = vec![vec!["second-gone", "first-gone"]; 3];
        replicas.objects.fail_one_in(5);
        for _ in 0..20 {
            let replica = random.in_range(0..3) as usize;
            if let Some(tenant) = pending[replica].pop_if(|_| random.in_range(0..2) == 0) {
                expire_tenant(&mut replicas.worlds[replica], &replicas.stores[replica], tenant).await;
            }
            let loses_power = random.in_range(0..3) == 0;
            if loses_power {
                replicas.worlds[replica].disk.arm(points[random.in_range(0..2) as usize], 1);
            }
            let _ = replicas.stores[replica].tier().await;
            if loses_power {
                replicas.restart(replica).await;
            }
            replicas.worlds[replica].disk.disarm();
        }
        replicas.objects.fail_one_in(0);
        for (replica, tenants) in pending.into_iter().enumerate() {
            replicas.restart(replica).await;
            for tenant in tenants {
                expire_tenant(&mut replicas.worlds[replica], &replicas.stores[replica], tenant).await;
            }
            tier(&replicas.stores[replica]).await;
        }
        replicas.check();
        assert!(!bucket_has(&replicas, "-gone"), "seed {seed}: {:?}", replicas.objects.names());
    }
}
