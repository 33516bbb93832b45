//! Tests of power loss at each of the store's crash points, where the order of durable writes matters.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::{Shard, Window};
use oteld_env::disk::POINTS;
use oteld_env::{Env, FaultyDisk};
use oteld_store::{FenceEntry, OpenError, Store, StoreError};
use oteld_types::ReplicaId;

use crate::snapshots::{all, catch_up, filled, world};
use crate::tiering;
use crate::world::{Request, World, members};

const LEFT: Shard = Shard(1);
const PULLED_FROM: ReplicaId = ReplicaId(7);

/// The operations that the store has acknowledged as durable.
#[derive(Debug, Default)]
struct DurableState {
    requests: Vec<Request>,
    epoch: u64,
    installed: bool,
    left: bool,
}

/// Runs every kind of store operation that writes to disk, stopping at the first failure.
async fn work(
    world: &World,
    store: &Store,
    peer: &Store,
    promised: &mut DurableState,
) -> Result<(), StoreError> {
    store.set_cluster_id(7).await?;
    for epoch in 1..4 {
        for _ in 0..3 {
            let request = world.request();
            let parts: Vec<usize> = (0..request.parts.len()).collect();
            if store.append(&request.batch(), &parts).await.is_err() {
                return Err(StoreError::Closed);
            }
            promised.requests.push(request);
        }
        store.advance_cursor(PULLED_FROM, &members(&all()), store.published()).await?;
        store.raise_entries([(Shard(0), FenceEntry { epoch, encoded: Default::default() })].into()).await?;
        promised.epoch = epoch;
        store.flush().await?;
        store.compact().await?;
    }
    store.tier().await?;
    catch_up(peer, store, &all()).await?;
    promised.installed = true;
    store.prepare_drop().await?.drop_shards(BTreeSet::from([LEFT])).await?;
    promised.left = true;
    Ok(())
}

async fn has(store: &Store, request: &Request, shard: Shard) -> bool {
    let (_, rows) = request.parts.iter().find(|(of, _)| *of == shard).unwrap();
    let times = (0..rows.len()).map(|index| rows.event_time_unix_nano(index));
    let window = Window::of(times.min().unwrap());
    store.has_part(request.signal, window, request.id, request.digest(), shard).await.unwrap()
}

/// Cuts power at the `nth` hit of crash point `point` and checks recovery. Returns true if the crash point
/// triggered.
async fn power_goes_at(point: &'static str, nth: u64) -> bool {
    let mut peer_world = world(900);
    let peer = filled(&mut peer_world, 12, 0).await;
    let (store_world, _) = tiering::world(901 + nth);
    let mut promised = DurableState::default();
    store_world.disk.arm(point, nth);
    if let Ok(store) = store_world.try_open().await {
        let done = work(&store_world, &store, &peer, &mut promised).await;
        assert_eq!(done.is_err(), store_world.disk.is_powerless() && !promised.left, "{point}: {done:?}");
    }
    let went = store_world.disk.is_powerless();
    store_world.disk.crash();
    let store = store_world.try_open().await.unwrap_or_else(|error| panic!("{point} {nth}: {error}"));
    let peer_parts = peer_world.held.len();
    for request in &promised.requests {
        for (shard, _) in request.parts.iter().filter(|(shard, _)| *shard != LEFT) {
            assert!(has(&store, request, *shard).await, "{point} {nth}: an acknowledged part is gone");
        }
    }
    let epoch = store.entry(Shard(0)).map_or(0, |entry| entry.epoch);
    assert!(epoch >= promised.epoch, "{point} {nth}: a fence fell to {epoch}");
    if promised.installed {
        let again = catch_up(&peer, &store, &BTreeSet::from([Shard(0), Shard(2)])).await.unwrap();
        assert!(peer_parts > 0 && again.installed().is_none(), "{point} {nth}: installed rows are gone");
    }
    if promised.left {
        assert!(!store.held_shards().contains(&LEFT), "{point} {nth}: a shard that was left is back");
    }
    went
}

#[tokio::test]
async fn acknowledged_rows_survive_every_crash_point() {
    for point in POINTS {
        let mut nth = 1;
        while power_goes_at(point, nth).await {
            nth += 1;
        }
        assert!(nth > 1, "{point} is never reached");
    }
}

/// Simulates a crash on real files: unsynced data is buffered in the disk wrapper and lost when it is
/// dropped.
#[tokio::test]
async fn acknowledged_rows_survive_kill_on_real_disk() {
    for seed in 0..6 {
        let dir = tempfile::tempdir().unwrap();
        let mut killed = World::new(seed);
        killed.options.dir = dir.path().join("store");
        killed.options.wal_file_bytes = 8 << 10;
        for round in 0..4 {
            let disk = FaultyDisk::new(seed * 10 + round, true);
            let env = Env { disk: Arc::new(disk.clone()), ..killed.env() };
            let store = loop {
                match Store::open(env.clone(), killed.options.clone()).await {
                    // The previous store's tasks release the directory lock asynchronously.
                    Err(OpenError::Locked { .. }) => tokio::task::yield_now().await,
                    opened => break opened.unwrap(),
                }
            };
            killed.check(&store.pin());
            for _ in 0..4 {
                let request = killed.request();
                killed.append(&store, &request).await;
            }
            match round {
                1 => store.flush().await.unwrap(),
                2 => store.compact().await.unwrap(),
                _ => {}
            }
            let request = killed.request();
            killed.append(&store, &request).await;
            killed.check(&store.pin());
        }
    }
}
