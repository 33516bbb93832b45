//! Tests of concurrent callers, background tasks and real disks.

use std::collections::BTreeSet;
use std::time::Duration;

use oteld_columnar::model::{Shard, Signal, Window};
use oteld_env::{Env, Random};
use oteld_store::{AppendError, AppendOutcome, Store, StoreOptions};
use oteld_types::{LogPosition, LogPrefix};

use crate::world::{Request, SHARDS, START, World, tail_all};

fn requests(seed: u64, count: usize) -> Vec<Request> {
    let random = Random::from_seed(seed);
    let sample = |n: usize| {
        let signal = Signal::ALL[n % 3];
        Request::sample(&random, signal, 4, START..START + Window::NANOS)
    };
    (0..count).map(sample).collect()
}

async fn append(store: Store, request: Request) -> Vec<AppendOutcome> {
    let all: Vec<usize> = (0..request.parts.len()).collect();
    loop {
        match store.append(&request.batch(), &all).await {
            // Retry, as a client would.
            Err(AppendError::Busy { .. }) => tokio::time::sleep(Duration::from_millis(5)).await,
            appended => return appended.unwrap(),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_commit_deduplicates_requests_on_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        dir: dir.path().to_owned(),
        wal_file_bytes: 64 << 10,
        wal_retention_bytes: 0,
        min_free_bytes: 0,
        memtable_bytes_max: 64 << 10,
        ..StoreOptions::default()
    };
    let env = Env::real();
    let store = Store::open(env.clone(), options.clone()).await.unwrap();
    let mut world = World::new(1);
    let requests = requests(5, 120);
    let mut tasks = Vec::new();
    // Each request is sent by two callers at about the same time.
    for request in requests.iter().chain(&requests) {
        tasks.push(env.tasks.spawn(append(store.clone(), request.clone())));
    }
    let mut applied = 0;
    for task in tasks {
        applied += task.await.unwrap().iter().filter(|part| **part == AppendOutcome::Applied).count();
    }
    requests.iter().for_each(|request| world.hold(request));
    assert_eq!(applied, world.held.len());
    assert_eq!(store.position().sequence, applied as u64);
    assert!(store.status().wal_groups < 2 * 120, "callers shared groups");
    while store.status().flushes == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    world.check(&store.pin());
    store.flush().await.unwrap();
    store.close().await;
    let store = Store::open(env, options).await.unwrap();
    world.check(&store.pin());
    assert_eq!(append(store.clone(), requests[7].clone()).await[0], AppendOutcome::Duplicate);
    assert_eq!(store.status().maintenance_error, None);
}

#[tokio::test]
async fn a_long_poll_wakes_when_something_is_published() {
    let mut world = World::new(2);
    let store = world.open().await;
    let after = store.position();
    let waiter = {
        let store = store.clone();
        world.env().tasks.spawn(async move { store.wait_position_beyond(after).await })
    };
    let request = world.request();
    world.append(&store, &request).await;
    waiter.await.unwrap();
    assert!(store.position() > after);
}

#[tokio::test]
async fn a_write_stall_is_reported_and_ends_after_a_flush() {
    let mut world = World::new(3);
    world.options.memtable_bytes_max = 1 << 10;
    let store = world.open().await;
    let refused = loop {
        let request = world.request();
        let all: Vec<usize> = (0..request.parts.len()).collect();
        match store.append(&request.batch(), &all).await {
            Ok(_) => world.hold(&request),
            Err(error) => break error,
        }
    };
    assert!(matches!(refused, oteld_store::AppendError::Busy { .. }), "{refused}");
    store.flush().await.unwrap();
    let request = world.request();
    world.append(&store, &request).await;
    world.check(&store.pin());
}

#[tokio::test]
async fn wal_retention_for_peers_is_bounded() {
    let mut world = World::new(4);
    world.options.wal_file_bytes = 8 << 10;
    world.options.wal_retention_bytes = 16 << 10;
    let store = world.open().await;
    for _ in 0..40 {
        let request = world.request();
        world.append(&store, &request).await;
        store.flush().await.unwrap();
    }
    assert!(store.status().wal_bytes <= 16 << 10);
    let shards: BTreeSet<Shard> = (0..SHARDS).map(Shard).collect();
    let below = store.tail(LogPrefix::default(), &shards, 10).await.unwrap_err();
    let oteld_store::TailError::BelowStart { start } = below else { panic!("{below}") };
    let entries = tail_all(&store, store.published_up_to(start), &shards).await.unwrap();
    assert_eq!(entries.len() as u64, store.position().sequence - start.sequence);
    let positions: Vec<_> = entries.iter().map(|entry| entry.position).collect();
    store.read_parts(&positions).await.unwrap();

    let end = store.published();
    drop(store);
    world.options.wal_retention_bytes = 0;
    world.disk.crash();
    let store = world.open().await;
    let request = world.request();
    world.append(&store, &request).await;
    store.flush().await.unwrap();
    let request = world.request();
    world.append(&store, &request).await;
    store.flush().await.unwrap();
    assert!(store.tail(end, &shards, 10).await.is_err());
    drop(store);
    world.disk.crash();
    let store = world.open().await;
    let end = store.published_up_to(LogPosition { boot: 2, sequence: store.ends()[&2] });
    assert_eq!(store.tail(end, &shards, 10).await.unwrap().covered, store.published(), "nothing was missed");
    world.check(&store.pin());
}

/// Generates one log record in each of `windows`, grouped into requests of `rows` records.
fn in_windows_of_their_own(random: &Random, windows: std::ops::Range<u64>, rows: usize) -> Vec<Request> {
    let starts: Vec<u64> = windows.map(|window| START + window * Window::NANOS).collect();
    let requests = starts.chunks(rows).map(|starts| {
        let sample = |start: &u64| Request::sample(random, Signal::Logs, 1, *start..*start + 1);
        let mut parts = starts.iter().map(sample);
        let mut whole = parts.next().unwrap();
        whole.parts.extend(parts.flat_map(|request| request.parts));
        whole
    });
    requests.collect()
}

#[tokio::test]
async fn part_count_triggers_a_flush() {
    let mut world = World::new(13);
    world.options.memtable_parts_max = 20;
    world.options.background = true;
    let store = world.open().await;
    let mut parts = 0;
    while parts <= 20 {
        assert_eq!(store.status().flushes, 0, "{parts} parts");
        let request = world.request();
        // Queries do not read the parts of metrics one by one.
        parts += if request.signal == Signal::Metrics { 0 } else { request.parts.len() };
        world.append(&store, &request).await;
    }
    while store.status().flushes == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    world.check(&store.pin());
}

#[tokio::test(start_paused = true)]
async fn a_flush_error_clears_even_if_no_flush_is_due() {
    let mut world = World::new(15);
    world.options.background = true;
    world.options.memtable_age_max = Duration::ZERO;
    let store = world.open().await;
    // Let the check at startup pass, which would flush the request before the disk is full.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let request = world.request();
    world.append(&store, &request).await;
    world.disk.set_capacity_bytes(0);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(store.status().maintenance_error.is_some());

    // A snapshot or a shard drop flushes before the background task retries.
    world.disk.set_capacity_bytes(1 << 30);
    store.flush().await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(store.status().maintenance_error, None);
}

#[tokio::test]
async fn a_frequently_read_memtable_is_flushed() {
    let mut world = World::new(14);
    (world.options.background, world.options.memtable_bytes_max) = (true, 1 << 20);
    let store = world.open().await;
    while store.status().memtable_bytes < 100_000 {
        let request = Request::sample(&world.random, Signal::Logs, 4, START..START + Window::NANOS);
        world.append(&store, &request).await;
    }
    assert_eq!(store.status().flushes, 0);
    while store.status().flushes == 0 {
        world.check(&store.pin());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    world.check(&store.pin());
}

#[tokio::test(start_paused = true)]
async fn frequently_read_points_stay_in_memory_while_rules_need_them() {
    for (checks, expected) in [(1, [0, 1, 1, 1]), (200, [0, 0, 0, 1])] {
        let mut world = World::new(16);
        world.options.background = true;
        let env = world.env();
        let store = Store::open(env.clone(), world.options.clone()).await.unwrap();
        let request = Request::sample(&world.random, Signal::Metrics, 20, START..START + Window::NANOS);
        world.append(&store, &request).await;
        (0..checks).for_each(|_| world.check(&store.pin()));
        let mut flushes = Vec::new();
        for (minutes, sleep_minutes) in [(4, 1), (58, 1), (61, 14), (61, 2)] {
            env.clock.set_offset_nanos(minutes * 60_000_000_000);
            tokio::time::sleep(Duration::from_mins(sleep_minutes)).await;
            flushes.push(store.status().flushes);
        }
        assert_eq!(flushes, expected);
        world.check(&store.pin());
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "looks at the process, not at data")]
async fn segments_do_not_keep_their_files_open() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        dir: dir.path().to_owned(),
        wal_file_bytes: 64 << 10,
        min_free_bytes: 0,
        background: false,
        ..StoreOptions::default()
    };
    let store = Store::open(Env::real(), options).await.unwrap();
    let mut world = World::new(13);
    for request in in_windows_of_their_own(&Random::from_seed(14), 0..100, 10) {
        append(store.clone(), request.clone()).await;
        world.hold(&request);
    }
    store.flush().await.unwrap();
    assert_eq!(store.status().segments, 100);
    world.check(&store.pin());
    let open = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| {
        let target = std::fs::read_link(entry.unwrap().path()).ok()?;
        (target.starts_with(dir.path()) && target.extension().is_some_and(|end| end == "seg"))
            .then_some(target)
    });
    assert_eq!(open.collect::<Vec<_>>(), Vec::<std::path::PathBuf>::new());
}
