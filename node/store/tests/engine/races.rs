//! Tests of races, forced by blocking a disk operation at the critical moment.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::{Signal, Window};
use oteld_env::{Disk, Env, Tasks};
use oteld_store::{OpenError, Store};

use crate::gate::{GatedDisk, Stop};
use crate::world::{Request, START, World};

/// How long a test waits to confirm that an event does not happen.
const GRACE: Duration = Duration::from_millis(200);

fn env(world: &World, disk: &GatedDisk) -> Env {
    Env { disk: Arc::new(disk.clone()), tasks: Tasks::threads(), ..world.env() }
}

fn request(world: &World) -> Request {
    Request::sample(&world.random, Signal::Logs, 4, START..START + 1000)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flush_during_id_lookup_loses_no_ids() {
    let mut world = World::new(1);
    world.options.id_filter_bytes_max = 0;
    let store = world.open().await;
    let flushed = request(&world);
    let unflushed = request(&world);
    world.append(&store, &flushed).await;
    store.flush().await.unwrap();
    world.append(&store, &unflushed).await;
    store.close().await;

    let disk = GatedDisk::new(world.disk.clone());
    let store = Store::open(env(&world, &disk), world.options.clone()).await.unwrap();
    let segment = world.disk.list(Path::new("/data/segments")).unwrap().remove(0);
    disk.close(Stop::Reads(segment));
    let asked = store.clone();
    let has_part = async |store: &Store, request: &Request| {
        let id = request.id;
        let digest = request.digest();
        let shard = request.parts[0].0;
        store.has_part(Signal::Logs, Window::of(START), id, digest, shard).await.unwrap()
    };
    let repeated = flushed.clone();
    let has = world.env().tasks.spawn(async move { has_part(&asked, &repeated).await });
    disk.until_stopped().await;
    let flushing = store.clone();
    let mut flush = world.env().tasks.spawn(async move { flushing.flush().await });
    let early = tokio::time::timeout(GRACE, &mut flush).await;
    disk.open_gate();
    match early {
        Ok(flushed) => flushed.unwrap().unwrap(),
        Err(_) => flush.await.unwrap().unwrap(),
    }
    assert!(has.await.unwrap(), "the id of the segment was not found");
    assert!(has_part(&store, &unflushed).await, "the id of the memtable was forgotten");
    world.check(&store.pin());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_store_holds_lock_until_last_write_finishes() {
    let mut world = World::new(2);
    let disk = GatedDisk::new(world.disk.clone());
    let env = env(&world, &disk);
    let store = Store::open(env.clone(), world.options.clone()).await.unwrap();
    let first = request(&world);
    world.append(&store, &first).await;
    let wal = world.disk.list(Path::new("/data/wal")).unwrap().remove(0);
    disk.close(Stop::Writes(wal));
    let appending = store.clone();
    let second = request(&world);
    let append = env.tasks.spawn(async move { appending.append(&second.batch(), &[0]).await });
    disk.until_stopped().await;
    append.abort();
    assert!(append.await.unwrap_err().is_cancelled());
    drop(store);
    let deadline = tokio::time::Instant::now() + GRACE;
    while tokio::time::Instant::now() < deadline {
        let error = Store::open(env.clone(), world.options.clone()).await.map(drop).unwrap_err();
        assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    }
    disk.open_gate();
    let store = loop {
        match Store::open(env.clone(), world.options.clone()).await {
            Ok(store) => break store,
            Err(OpenError::Locked { .. }) => tokio::time::sleep(Duration::from_millis(1)).await,
            Err(error) => panic!("{error}"),
        }
    };
    assert_eq!(store.boot().counter, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_slow_down_before_a_slow_flush_stalls_them() {
    let mut world = World::new(9);
    world.options.memtable_bytes_max = 256 << 10;
    let disk = GatedDisk::new(world.disk.clone());
    let store = Store::open(env(&world, &disk), world.options.clone()).await.unwrap();
    let fill = async |world: &mut World, bytes: u64| {
        while store.status().memtable_bytes < bytes {
            let request = request(world);
            world.append(&store, &request).await;
        }
    };
    fill(&mut world, 490 << 10).await;

    disk.close(Stop::WritesUnder("/data/segments".into()));
    let flushing = store.clone();
    let flush = world.env().tasks.spawn(async move { flushing.flush().await });
    disk.until_stopped().await;
    let delayed = request(&world);
    let started = tokio::time::Instant::now();
    let outcome = store.append(&delayed.batch(), &[0]).await;
    let elapsed = started.elapsed();
    disk.open_gate();
    assert!(outcome.is_ok() && elapsed >= Duration::from_millis(500), "{outcome:?} after {elapsed:?}");
    flush.await.unwrap().unwrap();
}
