//! Tests segments whose pages were copied from others, and their installation by upload.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt;
use oteld_columnar::model::{Shard, Signal, Window};
use oteld_env::{Disk, Random};
use oteld_store::segment::{AppliedId, Segment};
use oteld_store::{Store, StoreError, UploadId};

use crate::snapshots::{all, catch_up_by};
use crate::world::{Request, SHARDS, START, World, tail_all};

const SEGMENTS: &str = "/data/segments";

fn request(seed: u64, signal: Signal, rows: usize) -> Request {
    Request::sample(&Random::from_seed(seed), signal, rows, START..START + Window::NANOS)
}

/// Returns a segment with the rows of `requests`, which must have the same signal and window.
pub(crate) async fn segment_of(requests: &[&Request], is_compressed: bool) -> Segment {
    let mut world = World::new(1);
    world.options.memtable_bytes_max = 1 << 28;
    world.options.full_compaction_after = Duration::ZERO;
    let store = world.open().await;
    for request in requests {
        world.append(&store, request).await;
    }
    store.flush().await.unwrap();
    if is_compressed {
        store.compact().await.unwrap();
    }
    let newest = world.disk.list(Path::new(SEGMENTS)).unwrap().into_iter().max().unwrap();
    Segment::open(world.env().disk, &newest).unwrap()
}

/// Returns the upload of some shards of a segment, under the id of `request`.
pub(crate) fn extract(segment: &Segment, shards: &BTreeSet<Shard>, request: &Request) -> (UploadId, Vec<u8>) {
    let groups = segment.groups().iter().enumerate().map(|(index, group)| (group.shard, index));
    let groups: Vec<_> = groups.filter(|(shard, _)| shards.contains(shard)).collect();
    let shards = segment.info().shards.iter().copied().filter(|shard| shards.contains(shard)).collect();
    let applied = AppliedId { request: request.id, digest: request.digest(), shards };
    let disk = World::new(0).env().disk;
    disk.create_dir_all(Path::new("/restore")).unwrap();
    let path = Path::new("/restore/extracted");
    let info = segment.extract(&groups, applied.clone(), &*disk, path).unwrap();
    let bytes = Segment::open(disk, path).unwrap().read_file(0, info.bytes).unwrap();
    (UploadId { signal: info.signal, window: info.window, applied }, bytes)
}

/// Returns false if the upload was a duplicate.
pub(crate) async fn upload(store: &Store, (id, bytes): &(UploadId, Vec<u8>)) -> Result<bool, StoreError> {
    let Some(mut upload) = store.begin_upload(id.clone(), bytes.len() as u64).await? else {
        return Ok(false);
    };
    bytes.chunks(1 << 16).try_for_each(|chunk| upload.write(chunk))?;
    upload.verify()?;
    upload.install().await.map(|()| true)
}

#[tokio::test]
async fn shards_uploaded_separately_survive_a_crash_and_a_merge() {
    for (signal, is_compressed) in
        Signal::ALL.into_iter().flat_map(|signal| [(signal, false), (signal, true)])
    {
        let requests = Vec::from_iter((0..8).map(|seed| request(seed, signal, 200)));
        let segment = segment_of(&Vec::from_iter(&requests), is_compressed).await;
        let mut world = World::new(3);
        requests.iter().for_each(|request| world.hold(request));
        let store = world.open().await;
        for shard in (0..SHARDS).rev() {
            assert_eq!(
                upload(&store, &extract(&segment, &[Shard(shard)].into(), &requests[0])).await,
                Ok(true)
            );
        }
        world.disk.crash();
        drop(store);

        let store = world.open().await;
        world.check(&store.pin());
        assert_eq!(upload(&store, &extract(&segment, &all(), &requests[0])).await, Ok(false));
        store.compact().await.unwrap();
        assert_eq!(store.status().segments, 1);
        world.check(&store.pin());
    }
}

#[tokio::test]
async fn invalid_uploads_leave_nothing_behind() {
    let request = request(1, Signal::Logs, 50);
    let (id, bytes) = extract(&segment_of(&[&request], false).await, &all(), &request);
    let world = World::new(2);
    let store = world.open().await;
    let mut flipped = bytes.clone();
    flipped[20] ^= 1;
    let truncated = bytes[..bytes.len() - 1].to_vec();
    let other_id = UploadId { applied: AppliedId { digest: 0, ..id.applied.clone() }, ..id.clone() };
    for invalid in [(id.clone(), flipped), (id.clone(), truncated), (other_id, bytes.clone())] {
        assert!(matches!(upload(&store, &invalid).await, Err(StoreError::Corrupt { .. })));
    }

    let mut pending = store.begin_upload(id.clone(), bytes.len() as u64).await.unwrap().unwrap();
    assert!(store.has_upload(&id).now_or_never().is_none(), "a check waits for the upload");
    pending.write(&bytes).unwrap();
    pending.verify().unwrap();
    store.prepare_drop().await.unwrap().drop_shards(all()).await.unwrap();
    assert_eq!(pending.install().await, Err(StoreError::ShardDropped));

    store.compact().await.unwrap();
    assert!(world.disk.list(Path::new(SEGMENTS)).unwrap().is_empty() && store.lost().is_none());
    assert_eq!(upload(&store, &(id, bytes)).await, Ok(true));
}

#[tokio::test]
async fn uploads_alone_do_not_accumulate_wal_files() {
    let mut world = World::new(2);
    world.options.wal_retention_files = 2;
    let store = world.open().await;
    for seed in 0..40 {
        let request = request(seed, Signal::Logs, 2);
        upload(&store, &extract(&segment_of(&[&request], false).await, &all(), &request)).await.unwrap();
        world.hold(&request);
    }
    store.flush().await.unwrap();
    assert_eq!(world.disk.list(Path::new("/data/wal")).unwrap().len(), 3);
    store.close().await;
    world.check(&world.open().await.pin());
}

#[tokio::test]
async fn a_new_replica_gets_flushed_rows_as_segments_although_they_are_logged() {
    let mut world = World::new(4);
    world.options.wal_retention_bytes = 128 << 10;
    let peer = world.open().await;
    assert!(!peer.is_snapshot_cheaper(&all()));
    world.append(&peer, &request(1, Signal::Logs, 200)).await;
    peer.flush().await.unwrap();
    assert!(!tail_all(&peer, Default::default(), &all()).await.unwrap().is_empty());
    assert!(peer.is_snapshot_cheaper(&all()) && !peer.is_snapshot_cheaper(&[Shard(SHARDS)].into()));

    let store = World::new(6).open().await;
    let snapshot = peer.initial_snapshot().await.unwrap().into();
    assert_eq!(catch_up_by(&snapshot, &peer, &store, &all()).await.unwrap().copied(), 1);
    assert_eq!(snapshot.covered(), peer.published());
    world.check(&store.pin());
}
