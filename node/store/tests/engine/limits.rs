//! Tests of failures in long-running stores: leaked file handles, descriptor exhaustion and bad sectors.

use std::path::Path;
use std::sync::Arc;

use oteld_columnar::model::Signal;
use oteld_env::{Disk, Env};
use oteld_store::{AppendError, Store, StoreError};

use crate::gate::GatedDisk;
use crate::world::{Request, START, World, raise_floor};

async fn open(world: &World, disk: &GatedDisk) -> Store {
    let env = Env { disk: Arc::new(disk.clone()), ..world.env() };
    Store::open(env, world.options.clone()).await.unwrap()
}

fn logs(world: &World) -> Request {
    Request::sample(&world.random, Signal::Logs, 4, START..START + 1000)
}

#[tokio::test]
async fn open_files_are_bounded_and_closed_when_idle() {
    let mut world = World::new(1);
    world.options.wal_retention_files = 8;
    let disk = GatedDisk::new(world.disk.clone());
    let store = open(&world, &disk).await;
    let open_at_first = disk.open_files();
    for _ in 0..40 {
        let request = logs(&world);
        world.append(&store, &request).await;
        store.flush().await.unwrap();
    }
    store.compact().await.unwrap();
    assert_eq!(disk.open_files(), open_at_first, "after 40 flushes");
    assert_eq!(world.disk.list(Path::new("/data/wal")).unwrap().len(), 8 + 1);
    store.close().await;
    disk.open_files_max();
    let store = open(&world, &disk).await;
    assert!(disk.open_files_max() < 6, "files are read one after the other at a start");
    world.check(&store.pin());
}

#[tokio::test]
async fn the_store_recovers_from_file_descriptor_exhaustion() {
    let mut world = World::new(2);
    let disk = GatedDisk::new(world.disk.clone());
    let store = open(&world, &disk).await;
    let first = logs(&world);
    let second = logs(&world);
    world.append(&store, &first).await;
    disk.set_out_of_files(true);
    assert!(matches!(store.flush().await.unwrap_err(), StoreError::ReadOnly { .. }));
    let refused = store.append(&second.batch(), &[0]).await.unwrap_err();
    assert!(
        matches!(&refused, AppendError::ReadOnly { reason } if reason.contains("open files")),
        "{refused}"
    );
    assert!(store.status().read_only.is_some());
    let tenant = first.tenant.clone();
    let floors = oteld_store::Floors::default();
    store.raise_floors(floors).await.unwrap();
    disk.set_out_of_files(false);
    world.append(&store, &second).await;
    assert_eq!(store.status().read_only, None);
    store.flush().await.unwrap();
    raise_floor(&store, &tenant, Signal::Traces, START).await;
    world.check(&store.pin());
}

#[tokio::test]
async fn an_unreadable_segment_does_not_block_compaction() {
    let mut world = World::new(3);
    let disk = GatedDisk::new(world.disk.clone());
    let store = open(&world, &disk).await;
    for _ in 0..4 {
        let request = logs(&world);
        world.append(&store, &request).await;
        store.flush().await.unwrap();
    }
    let first = world.disk.list(Path::new("/data/segments")).unwrap().remove(0);
    disk.break_file(first);
    let said = store.compact().await.unwrap_err();
    assert!(matches!(said, StoreError::Io { .. }), "{said}");
    assert_eq!((store.status().segments, store.status().compactions), (2, 1));
    assert_eq!(store.lost(), None, "it may be readable later");
    store.compact().await.unwrap();
}
