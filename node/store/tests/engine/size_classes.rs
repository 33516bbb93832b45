//! Tests which large segments of logs and spans are rewritten when their window is idle.

use std::time::Duration;

use oteld_columnar::model::Signal;
use oteld_store::Store;

use crate::snapshots::{all, catch_up, world};
use crate::world::{Request, START, World};

/// Opens a store with one segment per group of requests.
async fn flushed(world: &mut World, groups: &[&[&Request]]) -> Store {
    let store = world.open().await;
    for requests in groups {
        for request in *requests {
            world.append(&store, request).await;
        }
        store.flush().await.unwrap();
    }
    store
}

#[tokio::test]
async fn complete_segments_are_merged_only_after_a_catch_up() {
    let [mut peer_world, mut alone, mut lagging] = [40, 48, 56].map(world);
    let [a, b, c, d] =
        [(); 4].map(|()| Request::sample(&peer_world.random, Signal::Logs, 200, START..START + 1000));
    let peer = flushed(&mut peer_world, &[&[&a, &b]]).await;
    for world in [&mut alone, &mut lagging] {
        // Each segment has about a third of the limit.
        world.options.compact_bytes_max = 3 * peer.status().segment_bytes;
        world.options.full_compaction_after = Duration::ZERO;
    }

    let store = flushed(&mut alone, &[&[&a, &b], &[&c, &d]]).await;
    store.compact().await.unwrap();
    assert_eq!(store.status().segments, 2);

    let store = flushed(&mut lagging, &[&[&a, &c]]).await;
    catch_up(&peer, &store, &all()).await.unwrap();
    lagging.hold(&b);
    assert_eq!(store.status().segments, 2);
    store.close().await;
    let store = lagging.open().await;
    store.compact().await.unwrap();
    assert_eq!(store.status().segments, 1);
    lagging.check(&store.pin());
}

#[tokio::test]
async fn large_flushes_are_not_rewritten() {
    for signal in [Signal::Traces, Signal::Logs] {
        let [mut probe, mut world] = [40, 48].map(world);
        let [a, b, c, small] =
            [400, 400, 400, 1].map(|rows| Request::sample(&probe.random, signal, rows, START..START + 1000));
        // A segment is complete at a quarter of the size of a large flush.
        world.options.compact_bytes_max = flushed(&mut probe, &[&[&a]]).await.status().segment_bytes;
        world.options.full_compaction_after = Duration::ZERO;

        // Only the last segment remains to be compressed.
        let store = flushed(&mut world, &[&[&a], &[&b], &[&c], &[&small]]).await;
        world.check(&store.pin());
        store.compact().await.unwrap();
        assert_eq!((store.status().segments, store.status().compactions), (4, 1), "{signal:?}");
        store.close().await;
        let store = world.open().await;
        world.check(&store.pin());
    }
}
