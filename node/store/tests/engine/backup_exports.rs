//! Tests of what a store provides for backups: window digests, and exports without duplicate or expired rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::{RequestId, Shard, Signal, Tenant, Window};
use oteld_env::Disk;
use oteld_store::Store;
use oteld_store::segment::Segment;

use crate::shared_objects::Replicas;
use crate::snapshots::all;
use crate::tiering::tier;
use crate::world::{Request, START, World, raise_floor};

/// Sums the id digests of each window over the given stores and shards.
async fn window_digests(sources: &[(&Store, &[u32])]) -> BTreeMap<(Signal, Window), u64> {
    let mut sums = BTreeMap::new();
    for (store, shards) in sources {
        let snapshot = store.snapshot().await.unwrap();
        let digests = snapshot.id_digests(&shards.iter().copied().map(Shard).collect()).unwrap();
        for (offer, digest) in snapshot.offers().unwrap().iter().zip(digests) {
            let sum: &mut u64 = sums.entry((offer.info.signal, offer.info.window)).or_default();
            *sum = sum.wrapping_add(digest);
        }
    }
    sums
}

#[tokio::test]
async fn window_digest_depends_only_on_rows() {
    for seed in 500..504 {
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1], &[1, 2]]).await;
        replicas.fill(30).await;
        let before = window_digests(&[(&replicas.stores[0], &[0, 1, 2])]).await;
        tier(&replicas.stores[1]).await;
        assert_eq!(
            window_digests(&[(&replicas.stores[1], &[0]), (&replicas.stores[2], &[1, 2])]).await,
            before
        );

        let late = Request::sample(&replicas.worlds[0].random, Signal::Logs, 1, START..START + 1);
        replicas.append(0, &late).await;
        replicas.stores[0].flush().await.unwrap();
        let mut after = window_digests(&[(&replicas.stores[0], &[0, 1, 2])]).await;
        after.retain(|key, digest| before.get(key) != Some(digest));
        assert_eq!(Vec::from_iter(after.into_keys()), [(Signal::Logs, Window::of(START))]);
    }
}

#[tokio::test]
async fn an_export_has_each_unexpired_row_once() {
    for (seed, expires) in (510..518).zip([false, true].into_iter().cycle()) {
        let mut world = World::new(seed);
        // Forces one export per shard.
        world.options.compact_bytes_max = 1;
        let store = world.open().await;
        for _ in 0..12 {
            let request = world.request();
            for id in
                [request.id, RequestId(!request.id.0)].into_iter().take(world.random.in_range(1..3) as usize)
            {
                world.append(&store, &Request { id, ..request.clone() }).await;
                store.flush().await.unwrap();
            }
        }
        for signal in Signal::ALL.into_iter().filter(|_| expires) {
            raise_floor(&store, &Tenant::new("other"), signal, START + 9 * Window::NANOS).await;
        }
        let snapshot = Arc::new(store.snapshot().await.unwrap());
        let segments: BTreeSet<u64> = snapshot.offers().unwrap().iter().map(|offer| offer.id).collect();
        let disk = world.env().disk;
        let mut rows = BTreeMap::from_iter(all().into_iter().map(|shard| (shard, 0)));
        let distinct = store.digests(all(), u64::MAX).await.unwrap();
        // Tail sampling after the snapshot must not affect it.
        raise_floor(&store, &Tenant::default(), Signal::Traces, START + 9 * Window::NANOS).await;
        for offer in store.export_for_backup(snapshot.clone(), segments, all()).await.unwrap() {
            let path = world.options.dir.join("copy");
            Disk::replace(&*disk, &path, &snapshot.read(offer.id, 0, offer.info.bytes).unwrap()).unwrap();
            let segment = Segment::open(disk.clone(), &path).unwrap();
            for group in segment.groups().iter().filter(|group| !offer.dropped.contains(&group.shard)) {
                assert!(!expires || !offer.tenants.contains(&Tenant::new("other")));
                *rows.get_mut(&group.shard).unwrap() += group.rows;
            }
        }
        assert_eq!(
            rows,
            distinct.into_iter().map(|(shard, digest)| (shard, digest.rows)).collect(),
            "seed {seed}"
        );
    }
}
