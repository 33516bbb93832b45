//! Tests of concurrent snapshots, installs, flushes and shard drops, with controlled delays in blocking work.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::{Shard, Signal};
use oteld_env::{Env, Tasks, WorkQueue};
use oteld_store::{Store, StoreError};
use tokio::time::{sleep, timeout};

use crate::snapshots::{all, catch_up_by, copy, filled, pull, world};
use crate::world::{Request, START, World, members};

#[tokio::test]
async fn shard_drop_invalidates_pending_install() {
    let mut peer_world = world(28);
    let peer = filled(&mut peer_world, 6, 0).await;
    let store = world(29).open().await;
    let compared = store.dropped_before(&all());
    let snapshot = Arc::new(peer.snapshot().await.unwrap());
    copy(&snapshot, &snapshot.offers().unwrap(), &store).await.unwrap();
    store.prepare_drop().await.unwrap().drop_shards(BTreeSet::from([Shard(1)])).await.unwrap();
    let installed = store
        .install_received(snapshot.offers().unwrap(), &all(), &compared, snapshot.source(members(&all())))
        .await;
    assert_eq!(installed, Err(StoreError::ShardDropped));
    // A fresh catch-up succeeds.
    catch_up_by(&snapshot, &peer, &store, &all()).await.unwrap();
    peer_world.check(&store.pin());
}

/// Opens a store whose blocking work is delayed by `queue`.
pub(crate) async fn slow(world: &World, queue: &WorkQueue) -> Store {
    let tasks = Tasks::queued(world.random.clone(), queue.clone());
    Store::open(Env { tasks, ..world.env() }, world.options.clone()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn snapshot_overlapping_an_install_includes_earlier_rows() {
    let mut peer_world = world(30);
    let mut store_world = world(31);
    let peer = peer_world.open().await;
    let installed = peer_world.request();
    peer_world.append(&peer, &installed).await;
    let from_peer = Arc::new(peer.snapshot().await.unwrap());
    let queue = WorkQueue::default();
    let store = slow(&store_world, &queue).await;
    copy(&from_peer, &from_peer.offers().unwrap(), &store).await.unwrap();
    // Use a single window, so that its request ids stay in memory.
    let request = |world: &World| Request::sample(&world.random, Signal::Logs, 4, START..START + 1000);
    let first = request(&store_world);
    store_world.append(&store, &first).await;
    // Slow down only the install step that blocks request id lookups.
    queue.slow_by(Duration::from_millis(10));
    let shards = all();
    let compared = store.dropped_before(&all());
    let source = from_peer.source(members(&shards));
    let mut installing =
        pin!(store.install_received(from_peer.offers().unwrap(), &shards, &compared, source));
    assert!(timeout(Duration::from_millis(1), &mut installing).await.is_err());
    queue.slow_by(Duration::from_secs(1));
    assert!(timeout(Duration::from_millis(20), &mut installing).await.is_err());
    assert_eq!(files(&store_world, "received"), 0);
    queue.slow_by(Duration::from_millis(10));
    let second = request(&store_world);
    let meanwhile = async {
        sleep(Duration::from_millis(200)).await;
        store_world.append(&store, &second).await;
    };
    let (done, snapshot, ()) = tokio::join!(installing, store.snapshot(), meanwhile);
    assert!(done.unwrap().is_some());
    let third = world(32).open().await;
    catch_up_by(&Arc::new(snapshot.unwrap()), &store, &third, &all()).await.unwrap();
    assert!(pull(&store, &third, &all()).await);
    store_world.hold(&installed);
    store_world.check(&third.pin());
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_flush_is_not_committed_twice() {
    let mut world = world(33);
    let queue = WorkQueue::default();
    let store = slow(&world, &queue).await;
    let request = |world: &World| Request::sample(&world.random, Signal::Logs, 4, START..START + 1000);
    for _ in 0..2 {
        let flushed = request(&world);
        world.append(&store, &flushed).await;
        store.flush().await.unwrap();
    }
    let last = request(&world);
    world.append(&store, &last).await;
    // Cancel the flush in the middle of its slow commit.
    queue.slow_by(Duration::from_millis(10));
    {
        let mut flush = pin!(store.flush());
        assert!(timeout(Duration::from_millis(39), &mut flush).await.is_err());
        queue.slow_by(Duration::from_secs(60));
        assert!(timeout(Duration::from_millis(20), &mut flush).await.is_err());
    }
    assert_eq!(store.status().flushes, 2, "not committed yet");
    let mut again = pin!(store.flush());
    assert!(timeout(Duration::from_millis(1), &mut again).await.is_err());
    while store.status().flushes < 3 {
        sleep(Duration::from_millis(5)).await;
    }
    queue.slow_by(Duration::ZERO);
    let (flushed, merged) = tokio::join!(again, store.compact());
    assert_eq!((flushed, merged), (Ok(()), Ok(())));
    assert_eq!((store.status().flushes, store.status().compactions), (3, 1));
    world.check(&store.pin());
    // Delete the files of the compaction inputs.
    store.compact().await.unwrap();
    store.clone().close().await;
    let store = world.open().await;
    world.check(&store.pin());
}

/// Counts the files with `extension` in the segment directory.
fn files(world: &World, extension: &str) -> usize {
    let files = world.env().disk.list(&world.options.dir.join("segments")).unwrap();
    files.iter().filter(|file| file.extension().is_some_and(|of| of == extension)).count()
}

#[tokio::test(start_paused = true)]
async fn appends_do_not_wait_until_received_segments_are_rewritten() {
    let mut peer_world = world(34);
    let mut store_world = world(35);
    let peer = filled(&mut peer_world, 6, 0).await;
    let from_peer = Arc::new(peer.snapshot().await.unwrap());
    let queue = WorkQueue::default();
    let store = slow(&store_world, &queue).await;
    copy(&from_peer, &from_peer.offers().unwrap(), &store).await.unwrap();
    let shards = all();
    let compared = store.dropped_before(&all());
    let source = from_peer.source(members(&shards));
    queue.slow_by(Duration::from_secs(60));
    let mut installing =
        pin!(store.install_received(from_peer.offers().unwrap(), &shards, &compared, source));
    assert!(timeout(Duration::from_millis(1), &mut installing).await.is_err());
    queue.slow_by(Duration::ZERO);
    // Append to a window whose request ids are not loaded yet.
    let request = store_world.request();
    timeout(Duration::from_secs(1), store_world.append(&store, &request)).await.expect("not held up");
    assert!(timeout(Duration::from_millis(1), &mut installing).await.is_err(), "still in progress");
    assert!(installing.await.unwrap().is_some());
    store_world.held.extend(peer_world.held);
    store_world.check(&store.pin());
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_install_leaves_no_files() {
    let mut peer_world = world(36);
    let peer = filled(&mut peer_world, 6, 0).await;
    let from_peer = Arc::new(peer.snapshot().await.unwrap());
    let queue = WorkQueue::default();
    let store_world = world(37);
    let store = slow(&store_world, &queue).await;
    copy(&from_peer, &from_peer.offers().unwrap(), &store).await.unwrap();
    assert!(files(&store_world, "received") > 0);
    let shards = all();
    let compared = store.dropped_before(&all());
    let source = from_peer.source(members(&shards));
    queue.slow_by(Duration::from_secs(1));
    let installing = store.install_received(from_peer.offers().unwrap(), &shards, &compared, source);
    assert!(timeout(Duration::from_millis(1), installing).await.is_err());
    queue.slow_by(Duration::ZERO);
    while files(&store_world, "received") > 0 {
        sleep(Duration::from_millis(5)).await;
    }
    // The next compaction deletes unreferenced files.
    while files(&store_world, "seg") > 0 {
        sleep(Duration::from_millis(5)).await;
        store.compact().await.unwrap();
    }
    // The segments are fetched again.
    catch_up_by(&from_peer, &peer, &store, &all()).await.unwrap();
    peer_world.check(&store.pin());
}
