//! Tests of how a snapshot install appears in the replication log and how peers advance past it.

use std::collections::BTreeSet;

use oteld_columnar::model::Shard;

use crate::snapshots::{all, catch_up, filled, pull, world};
use crate::world::World;

#[tokio::test]
async fn passing_install_requires_snapshot_or_replicated_source_log() {
    let mut peer_world = world(9);
    let peer = filled(&mut peer_world, 9, 0).await;
    let mut store_world = world(10);
    store_world.options.wal_retention_bytes = 1 << 20;
    let store = store_world.open().await;
    let third_world = world(11);
    let third = third_world.open().await;
    let request = store_world.request();
    store_world.append(&store, &request).await;
    peer_world.hold(&request);
    assert!(pull(&store, &third, &all()).await);
    assert!(pull(&store, &third, &all()).await, "caught up");
    let before = store.position();
    let installed = catch_up(&peer, &store, &all()).await.unwrap().installed().unwrap();
    assert!(before < installed && store.position() == installed);
    assert!(!pull(&store, &third, &all()).await, "the peer may lack the installed rows");
    // The install record survives a crash.
    store_world.disk.crash();
    let store = store_world.open().await;
    assert!(!pull(&store, &third, &all()).await);
    let page = store.tail(store.published_up_to(before), &all(), 9).await.unwrap();
    assert_eq!((page.installs[0].before, page.installs.len()), (store.published_up_to(before), 1));
    assert_eq!(store.tail(store.published_up_to(installed), &all(), 9).await.unwrap().installs, []);
    catch_up(&store, &third, &all()).await.unwrap();
    peer_world.check(&third.pin());
    // A peer that has replicated the source's log needs no snapshot.
    let fourth = world(14).open().await;
    assert!(
        pull(&store, &fourth, &BTreeSet::from([Shard(99)])).await,
        "nothing of another shard was installed"
    );
    catch_up(&peer, &fourth, &all()).await.unwrap();
    assert!(pull(&peer, &fourth, &all()).await);
    assert!(pull(&store, &fourth, &all()).await);
    peer_world.check(&fourth.pin());
    let request = store_world.request();
    store_world.append(&store, &request).await;
    peer_world.hold(&request);
    assert!(pull(&store, &third, &all()).await, "and from there on it tails again");
    peer_world.check(&third.pin());
    store_world.disk.crash();
    let store = store_world.open().await;
    assert!(pull(&store, &third, &all()).await);
    assert_eq!(store.ends()[&2], 1, "positions of the boot go on after a restart");
}

#[tokio::test]
async fn positions_continue_after_install_within_a_boot() {
    let mut peer_world = world(12);
    let peer = filled(&mut peer_world, 5, 0).await;
    let mut store_world = world(13);
    store_world.options.wal_retention_bytes = 1 << 20;
    let store = store_world.open().await;
    let request = store_world.request();
    store_world.append(&store, &request).await;
    peer_world.hold(&request);
    let installed = catch_up(&peer, &store, &all()).await.unwrap().installed().unwrap();
    assert_eq!(installed.sequence, request.parts.len() as u64 + 1);
    let request = store_world.request();
    store_world.append(&store, &request).await;
    peer_world.hold(&request);
    let page = store.tail(store.published_up_to(installed), &all(), 100).await.unwrap();
    assert_eq!(page.entries.len(), request.parts.len());
    assert_eq!(page.entries[0].position.sequence, installed.sequence + 1);
    store_world.disk.crash();
    let store = store_world.open().await;
    assert_eq!(store.ends()[&1], installed.sequence + request.parts.len() as u64);
    assert_eq!(
        store.tail(store.published_up_to(installed), &all(), 100).await.unwrap().entries,
        page.entries
    );
    peer_world.check(&store.pin());
}

#[tokio::test]
async fn stores_that_install_from_each_other_converge_to_the_union() {
    let mut worlds: Vec<World> = (20..23).map(world).collect();
    let mut stores = Vec::new();
    for world in &mut worlds {
        stores.push(filled(world, 7, 1).await);
    }
    let mut union = World::new(0);
    for world in &worlds {
        union.held.extend(world.held.iter().cloned());
    }
    let mut rounds = 0;
    loop {
        let mut is_level = true;
        for to in 0..3 {
            for from in (0..3).filter(|from| *from != to) {
                if !pull(&stores[from], &stores[to], &all()).await {
                    is_level = false;
                    catch_up(&stores[from], &stores[to], &all()).await.unwrap();
                }
            }
            stores[to].compact().await.unwrap();
        }
        if is_level {
            break;
        }
        rounds += 1;
        assert!(rounds < 6, "they go on installing");
    }
    for store in &stores {
        union.check(&store.pin());
    }
}
