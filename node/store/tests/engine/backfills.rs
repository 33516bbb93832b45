//! Tests of rows that are spread over many windows, and of which senders a lagging flush refuses.

use std::collections::BTreeSet;

use oteld_columnar::model::{Signal, Tenant, Window};
use oteld_store::{AppendError, AppendOutcome, Store};

use crate::world::{Request, START, World};

async fn try_append(store: &Store, request: &Request) -> Result<Vec<AppendOutcome>, AppendError> {
    store.append(&request.batch(), &Vec::from_iter(0..request.parts.len())).await
}

/// Appends requests until one is refused, and returns the reason.
async fn fill(store: &Store, request: impl Fn() -> Request) -> String {
    loop {
        match try_append(store, &request()).await {
            Ok(_) => {}
            Err(AppendError::Busy { reason }) => return reason,
            Err(error) => panic!("{error}"),
        }
    }
}

#[tokio::test]
async fn rows_in_random_order_become_one_segment_per_window() {
    for (seed, signal) in [701, 703, 705].into_iter().zip(Signal::ALL) {
        let mut world = World::new(seed);
        let store = world.open().await;
        let mut requests = Vec::new();
        for windows in [100, 1, 100, 3, 100, 10] {
            let request = Request::sample(&world.random, signal, 50, START..START + windows * Window::NANOS);
            world.append(&store, &request).await;
            requests.push(request);
        }
        world.check(&store.pin());
        store.flush().await.unwrap();
        world.check(&store.pin());

        let mut windows = BTreeSet::new();
        for (.., rows) in &world.held {
            windows.extend((0..rows.len()).map(|row| Window::of(rows.event_time_unix_nano(row))));
        }
        assert_eq!(store.status().segments, windows.len() as u64, "{signal:?}");
        for request in &requests {
            let outcomes = try_append(&store, request).await.unwrap();
            assert!(
                outcomes.iter().all(|part| *part == AppendOutcome::Duplicate),
                "{signal:?}: {outcomes:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_spread_backfill_is_refused_long_before_live_rows() {
    let mut world = World::new(711);
    world.options.memtable_bytes_max = 1 << 20;
    let store = world.open().await;
    let backfill = || Request::sample(&world.random, Signal::Logs, 300, START..START + 200 * Window::NANOS);
    let reason = fill(&store, backfill).await;
    assert!(reason.contains("time order"), "{reason}");
    let status = store.status();
    assert!((1 << 20..3 << 19).contains(&status.memtable_bytes), "{status:?}");

    let now = world.env().clock.now_unix_nanos();
    try_append(&store, &Request::sample(&world.random, Signal::Logs, 300, now..now + 1)).await.unwrap();
    store.flush().await.unwrap();
    try_append(&store, &backfill()).await.unwrap();
}

#[tokio::test]
async fn a_flood_is_refused_before_a_light_tenant() {
    let mut world = World::new(713);
    world.options.memtable_bytes_max = 256 << 10;
    let store = world.open().await;
    let request = |tenant: &str, rows| Request {
        tenant: Tenant::new(tenant),
        ..Request::sample(&world.random, Signal::Logs, rows, START..START + 1000)
    };
    let reason = fill(&store, || request("flood", 20)).await;
    assert!(reason.contains("memtable_bytes_max"), "{reason}");
    try_append(&store, &request("light", 1)).await.unwrap();
}
