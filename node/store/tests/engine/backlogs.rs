//! Tests that a backlog of merges delays no other background work, that concurrent jobs keep every row, and that the
//! status reports each backlog.

use std::time::Duration;

use oteld_columnar::model::tombstone::Tombstones;
use oteld_columnar::model::{Shard, Signal, Tenant, Window};
use oteld_env::{Disk, WorkQueue};
use oteld_store::{BackgroundWork, Backlog, Floors, Store};
use tokio::time::{sleep, timeout};

use crate::deletion::{add, forget};
use crate::overlaps::slow;
use crate::world::{Request, SHARDS, START, World};

/// The virtual time of each blocking step under a backlog.
const STEP: Duration = Duration::from_secs(10);
/// A merge takes at most 16 of them.
const BACKLOG_SEGMENTS: u64 = 400;

fn window_start(window: u64) -> u64 {
    START + window * Window::NANOS
}

fn backlog(store: &Store, work: BackgroundWork) -> Backlog {
    store.status().backlogs[&work]
}

/// Flushes a segment of logs into a window.
async fn add_segment(world: &mut World, store: &Store, window: u64, tenant: &str, rows: usize) {
    let start = window_start(window);
    let request = Request::sample(&world.random, Signal::Logs, rows, start..start + 1000);
    world.append(store, &Request { tenant: Tenant::new(tenant), ..request }).await;
    store.flush().await.unwrap();
}

/// Expires the windows before `window`, in the store and in the model.
async fn expire_before(world: &mut World, store: &Store, window: u64) {
    let floor = window_start(window);
    let everyone = Signal::ALL.map(|signal| (signal, floor)).into();
    store.raise_floors(Floors { everyone, ..Floors::default() }).await.unwrap();
    world.held.retain(|(.., rows)| rows.event_time_unix_nano(0) >= floor);
}

/// Runs `work` on a store whose first window has one segment of the tenant `other`, while its second window is being
/// merged. Fails unless `work` ends before the merges do.
async fn under_backlog(mut world: World, work: impl AsyncFnOnce(&mut World, &Store)) {
    let queue = WorkQueue::default();
    let store = slow(&world, &queue).await;
    store.set_cluster_id(7).await.unwrap();
    add_segment(&mut world, &store, 0, "other", 20).await;
    store.compact().await.unwrap();
    for _ in 0..BACKLOG_SEGMENTS {
        add_segment(&mut world, &store, 1, "default", 1).await;
    }

    queue.slow_by(STEP);
    let compactions = store.status().compactions;
    let between_merges = async {
        while store.status().compactions == compactions {
            sleep(STEP).await;
        }
        work(&mut world, &store).await;
    };
    tokio::select! {
        biased;
        outcome = store.compact() => panic!("the work waited for all merges, which ended with {outcome:?}"),
        () = between_merges => {}
    }
    let merges = backlog(&store, BackgroundWork::Compaction);
    assert!(merges.segments > 0 && merges.bytes > 0 && merges.age_seconds >= STEP.as_secs(), "{merges:?}");

    // Let the steps of the cancelled run end.
    queue.slow_by(Duration::ZERO);
    sleep(2 * STEP).await;
    store.compact().await.unwrap();
    for work in [BackgroundWork::Flush, BackgroundWork::Compaction, BackgroundWork::Retention] {
        assert_eq!(backlog(&store, work), Backlog::default(), "{work:?}");
    }
    world.check(&store.pin());
}

/// Waits until only the rows of the second window are stored.
async fn until_first_window_is_deleted(store: &Store) {
    while store.status().rows[&Signal::Logs] > BACKLOG_SEGMENTS {
        sleep(STEP).await;
    }
}

#[tokio::test(start_paused = true)]
async fn expired_segments_are_deleted_between_merges() {
    under_backlog(World::new(8001), async |world, store| {
        expire_before(world, store, 1).await;
        until_first_window_is_deleted(store).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn deleted_rows_are_erased_between_merges() {
    under_backlog(World::new(8003), async |world, store| {
        let mut tombstones = Tombstones::default();
        add(&mut tombstones, "other", Signal::Logs, 1, 0..window_start(1));
        store.apply_tombstones(&tombstones).await.unwrap();
        forget(world, &tombstones);
        until_first_window_is_deleted(store).await;
        while !store.erasure_status().remnants.is_empty() {
            store.erase().await.unwrap();
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn shards_are_dropped_between_merges() {
    under_backlog(World::new(8005), async |world, store| {
        store.prepare_drop().await.unwrap().drop_shards([Shard(1)].into()).await.unwrap();
        world.held.retain(|(_, _, shard, _)| *shard != Shard(1));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn cold_windows_are_tiered_between_merges() {
    let (world, _) = crate::tiering::world(8007);
    under_backlog(world, async |_, store| {
        store.tier().await.unwrap();
        assert_eq!(store.status().tierings, 1);
    })
    .await;
}

/// Repeats `job` at random intervals, and sometimes cancels it.
async fn repeat(world: &World, job: impl AsyncFn()) {
    loop {
        sleep(Duration::from_millis(world.random.in_range(1..30))).await;
        let _ = timeout(Duration::from_millis(world.random.in_range(1..200)), job()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_and_cancelled_jobs_keep_exactly_the_live_rows() {
    let mut compactions = 0;
    let mut tierings = 0;
    for seed in 8100..8108 {
        let (mut world, _) = crate::tiering::world(seed);
        let queue = WorkQueue::new(Duration::from_millis(30));
        queue.slow_by(Duration::from_millis(1));
        let store = slow(&world, &queue).await;
        store.set_cluster_id(7).await.unwrap();

        let timing = World::new(seed + 100);
        let jobs = async {
            tokio::join!(
                biased;
                repeat(&timing, async || store.flush().await.unwrap()),
                repeat(&timing, async || store.compact().await.unwrap()),
                repeat(&timing, async || store.tier().await.unwrap()),
            )
        };
        tokio::select! {
            biased;
            () = write_drop_and_expire(&mut world, &store) => {}
            _ = jobs => unreachable!("the jobs repeat forever"),
        }
        world.check(&store.pin());
        compactions += store.status().compactions;
        tierings += store.status().tierings;
        store.close().await;
        world.check(&world.open().await.pin());
    }
    assert!(compactions > 0 && tierings > 0, "{compactions} compactions, {tierings} tierings");
}

async fn write_drop_and_expire(world: &mut World, store: &Store) {
    let random = world.random.clone();
    let mut first_window = 0;
    for _ in 0..50 {
        match random.in_range(0..16) {
            0 | 1 => {
                let dropped = Shard(random.in_range(0..u64::from(SHARDS)) as u32);
                store.prepare_drop().await.unwrap().drop_shards([dropped].into()).await.unwrap();
                world.held.retain(|(_, _, shard, _)| *shard != dropped);
            }
            2 => {
                first_window += 1;
                expire_before(world, store, first_window).await;
            }
            3 => world.check(&store.pin()),
            _ => {
                let signal = [Signal::Metrics, Signal::Logs][random.in_range(0..2) as usize];
                let start = window_start(first_window + random.in_range(0..2));
                world
                    .append(store, &Request::sample(&random, signal, 6, start..start + Window::NANOS / 2))
                    .await;
            }
        }
        sleep(Duration::from_millis(random.in_range(0..30))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn closing_awaits_the_steps_of_cancelled_jobs() {
    for steps in 0..10_u32 {
        let mut world = World::new(8200 + u64::from(steps));
        let queue = WorkQueue::default();
        let store = slow(&world, &queue).await;
        for _ in 0..3 {
            add_segment(&mut world, &store, 0, "default", 4).await;
        }
        world.append(&store, &world.request()).await;

        queue.slow_by(STEP);
        let jobs = async {
            store.compact().await.unwrap();
            store.flush().await.unwrap();
        };
        assert!(timeout(STEP * steps + STEP / 100, jobs).await.is_err());
        queue.slow_by(Duration::ZERO);
        store.close().await;
        let changes = world.disk.changes();
        sleep(2 * STEP).await;
        assert_eq!(world.disk.changes(), changes, "after {steps} steps");
        world.check(&world.open().await.pin());
    }
}

#[tokio::test]
async fn concurrent_transfers_do_not_count_on_the_same_disk_space() {
    let mut peer_world = World::new(8300);
    let peer = peer_world.open().await;
    add_segment(&mut peer_world, &peer, 0, "default", 200).await;
    let info = peer.snapshot().await.unwrap().offers().unwrap().remove(0).info;

    let world = World::new(8301);
    let store = world.open().await;
    let used = (1 << 30) - world.disk.free_bytes(&world.options.dir).unwrap();
    world.disk.set_capacity_bytes(used + world.options.min_free_bytes + info.bytes * 3 / 2);
    let first = store.receive(info.clone()).await.unwrap();
    let refused = store.receive(info.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("the disk is full"), "{refused}");
    drop(first);
    assert!(store.receive(info).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn work_that_fails_is_reported_as_an_aging_backlog() {
    let (mut world, objects) = crate::tiering::world(8400);
    let store = world.open().await;
    store.set_cluster_id(7).await.unwrap();
    add_segment(&mut world, &store, 0, "default", 20).await;
    add_segment(&mut world, &store, 1, "default", 20).await;
    store.compact().await.unwrap();
    add_segment(&mut world, &store, 2, "default", 20).await;
    let start = window_start(2);
    world.append(&store, &Request::sample(&world.random, Signal::Traces, 20, start..start + 1000)).await;
    // The first two windows are due for tiering, and the third for a merge and a rewrite.
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "default", Signal::Logs, 1, start..start + 1000);
    store.apply_tombstones(&tombstones).await.unwrap();
    forget(&mut world, &tombstones);

    objects.set_unreachable(true);
    world.disk.set_capacity_bytes(0);
    for _ in 0..2 {
        assert!(
            store.flush().await.is_err() && store.compact().await.is_err() && store.tier().await.is_err()
        );
        sleep(Duration::from_secs(30)).await;
    }
    for work in BackgroundWork::ALL {
        let due = backlog(&store, work);
        assert!(due.segments > 0 && due.bytes > 0 && due.age_seconds >= 60, "{work:?}: {due:?}");
    }

    objects.set_unreachable(false);
    world.disk.set_capacity_bytes(1 << 30);
    store.flush().await.unwrap();
    crate::tiering::tier(&store).await;
    assert!(store.status().backlogs.values().all(|due| *due == Backlog::default()), "{:?}", store.status());
    world.check(&store.pin());
}
