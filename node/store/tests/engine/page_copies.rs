//! Tests that copying pages gives the same segment as encoding their rows, including the skip indexes.

use std::path::Path;

use oteld_columnar::model::{Rows, Shard, Signal, SpanRow};
use oteld_env::{Disk, Random};
use oteld_store::Store;
use oteld_store::segment::{SegmentFile, SegmentInfo};

use crate::dataset::{self, Bodies};
use crate::world::{Request, World};

/// Creates a store with one segment for each list of shards.
async fn flushed(request: &Request, segments: &[&[u32]]) -> (World, Store) {
    let mut world = dataset::world(1);
    world.options.compact_fan_in = 2;
    // All segments are in the small size class.
    world.options.compact_bytes_max = 1 << 40;
    let store = world.open().await;
    for shards in segments {
        let mut request = request.clone();
        request.parts.retain(|(shard, _)| shards.contains(&shard.0));
        world.append(&store, &request).await;
        store.flush().await.unwrap();
    }
    (world, store)
}

/// Compacts a store into one segment, and returns its checksum and sizes.
async fn compacted((world, store): &(World, Store)) -> (SegmentInfo, Vec<(String, u64)>) {
    store.compact().await.unwrap();
    assert_eq!(store.status().segments, 1);
    let path = world.disk.list(Path::new("/data/segments")).unwrap().into_iter().max().unwrap();
    let file = SegmentFile::open(world.env().disk, &path).unwrap();
    assert!(file.size_breakdown().iter().any(|(name, _)| name == "skip indexes"));
    (file.info().clone(), file.size_breakdown())
}

#[tokio::test]
async fn joining_and_dropping_shards_equal_a_flush_of_the_same_rows() {
    for signal in [Signal::Logs, Signal::Traces] {
        let mut request = dataset::request(&Random::from_seed(1), signal, 15_000, Bodies::Templated);
        // A dictionary that overflows with three shards but not with two would differ.
        for (shard, rows) in &mut request.parts {
            let Rows::Traces(rows) = rows else { continue };
            for SpanRow { span, .. } in rows {
                span.name = format!("operation {shard}").into();
                span.attributes.0.retain(|(key, _)| ["session", "status", "cached"].contains(&&**key));
            }
        }
        let joined = flushed(&request, &[&[0, 2], &[1]]).await;
        assert_eq!(compacted(&joined).await, compacted(&flushed(&request, &[&[0, 1, 2]]).await).await);

        joined.1.prepare_drop().await.unwrap().drop_shards([Shard(0)].into()).await.unwrap();
        assert_eq!(compacted(&joined).await, compacted(&flushed(&request, &[&[1, 2]]).await).await);
    }
}
