//! Tests of the shard digests used to compare replicas.

use oteld_columnar::model::{Shard, Signal, Window};

use crate::snapshots::{all, catch_up, filled, pull, world};
use crate::world::{Request, SHARDS, START};

/// A digest depends only on the rows, not on whether they were copied, appended or compacted.
#[tokio::test]
async fn stores_with_the_same_rows_have_the_same_digests() {
    let mut peer_world = world(44);
    let peer = filled(&mut peer_world, 20, 3).await;
    let store_world = world(45);
    let store = store_world.open().await;
    catch_up(&peer, &store, &all()).await.unwrap();
    assert!(pull(&peer, &store, &all()).await);
    let digests = peer.digests(all(), u64::MAX).await.unwrap();
    assert!(
        digests.len() == SHARDS as usize && digests.values().all(|digest| digest.rows > 10),
        "{digests:?}"
    );
    assert_eq!(store.digests(all(), u64::MAX).await.unwrap(), digests);
    store.compact().await.unwrap();
    assert_eq!(store.digests(all(), u64::MAX).await.unwrap(), digests);
    let earlier = store.digests(all(), START + Window::NANOS).await.unwrap();
    assert!(earlier.iter().all(|(shard, digest)| digest.rows < digests[shard].rows));
    // Append one more row.
    let request = loop {
        let request = Request::sample(&peer_world.random, Signal::Logs, 1, START..START + 9);
        if request.parts[0].0 == Shard(2) {
            break request;
        }
    };
    peer_world.append(&peer, &request).await;
    let more = peer.digests(all(), u64::MAX).await.unwrap();
    assert_eq!(more[&Shard(2)].rows, digests[&Shard(2)].rows + 1);
    assert_ne!(more[&Shard(2)].hash, digests[&Shard(2)].hash);
    assert_eq!((more[&Shard(0)], more[&Shard(1)]), (digests[&Shard(0)], digests[&Shard(1)]));
}
