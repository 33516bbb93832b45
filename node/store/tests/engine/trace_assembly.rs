//! Tests of split and resent traces in scans of many windows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::{RequestId, Rows, Shard, Signal, Span, SpanRow, Tenant, Window};
use oteld_columnar::scan::{
    Counter, Deduplication, Predicate, QueryMemory, ScanBudget, ScanRequest, ScanScope,
};
use oteld_env::Random;
use oteld_store::Store;

use crate::dataset;
use crate::deduplication::spans;
use crate::reads::{self, scope, sorted};
use crate::world::{Request, START, World};

const SHARDS: u32 = 64;
const MODES: [Deduplication; 2] = [Deduplication::Rows, Deduplication::WholeTraces];

fn span(trace: u128, span: u64, window: u64) -> Span {
    let start_time_unix_nano = START + window * Window::NANOS;
    Span {
        trace_id: trace.to_be_bytes(),
        span_id: span.to_be_bytes(),
        start_time_unix_nano,
        ..Span::default()
    }
}

async fn append(world: &mut World, store: &Store, shard: Shard, all: &[Span]) {
    let stream = spans(&Random::from_seed(1), 1, &[]).remove(0).stream;
    let mut by_time = BTreeMap::<_, Vec<_>>::new();
    for span in all.iter().cloned() {
        by_time.entry(span.start_time_unix_nano).or_default().push(SpanRow { stream: stream.clone(), span });
    }
    for rows in by_time.into_values() {
        let id = RequestId(world.random.next_u128());
        let parts = [(shard, Rows::Traces(rows))].into();
        world.append(store, &Request { signal: Signal::Traces, id, tenant: Tenant::default(), parts }).await;
    }
}

/// Asserts that a scan with little memory returns each of `sent` once. Returns its segment visits.
fn check(store: &Store, predicate: &Predicate<'_>, deduplication: Deduplication, sent: &[Span]) -> u64 {
    let key = |span: &Span| ((span.trace_id, span.span_id), span.start_time_unix_nano);
    let scope = ScanScope { shards: Arc::new((0..SHARDS).map(Shard).collect()), ..scope() };
    let request = ScanRequest { deduplication, ..ScanRequest::new(Signal::Traces, &scope, predicate) };
    let budget = ScanBudget::with_memory(u64::MAX, u64::MAX, Arc::new(QueryMemory::new("test", 1 << 20)));
    let found = sorted(reads::spans(&store.pin(), &request, &budget).iter().map(|row| key(&row.span)));
    assert!(found.into_iter().eq(BTreeSet::from_iter(sent.iter().map(key))), "{deduplication:?}");
    budget.profile().count(Counter::Segments)
}

#[tokio::test]
async fn a_trace_is_assembled_from_all_its_windows_and_shards() {
    for seed in 0..100 {
        let mut world = dataset::world(seed);
        let store = world.open().await;
        let random = world.random.clone();
        let mut sent = Vec::new();
        for _ in 0..6 {
            // Spans are deduplicated within a shard, so each shard has its own span ids.
            let shard = random.in_range(0..4) / 3;
            let new = [(); 2].map(|()| {
                span(random.in_range(1..3).into(), 10 * shard + random.in_range(1..4), random.in_range(0..4))
            });
            append(&mut world, &store, Shard(shard as u32), &new).await;
            sent.extend(new);
            if random.in_range(0..4) > 0 {
                store.flush().await.unwrap();
            }
            for mode in MODES {
                check(&store, &Predicate::True, mode, &sent);
            }
        }
    }
}

#[tokio::test]
async fn assembly_reads_the_windows_that_the_scan_pruned() {
    const ERROR: u8 = 2;
    for seed in 0..50 {
        let mut world = dataset::world(seed);
        let store = world.open().await;
        let mut sent = [1, 2, 3].map(|id| span(1, id, world.random.in_range(0..4)));
        sent[0].status_code = ERROR;
        append(&mut world, &store, Shard(0), &sent).await;
        store.flush().await.unwrap();
        append(&mut world, &store, Shard(0), &sent[..1]).await;
        if seed % 2 == 0 {
            store.flush().await.unwrap();
        }
        for mode in MODES {
            check(&store, &Predicate::Level(ERROR..=ERROR), mode, &sent);
        }
    }
}

#[tokio::test]
async fn deduplication_does_not_hold_the_pages_of_all_shards() {
    // A list of 6,400 pages would exceed the memory limit of `check`.
    const WINDOWS: u64 = 100;
    let mut world = dataset::world(1);
    let store = world.open().await;
    let mut sent = Vec::new();
    let mut resent = Vec::new();
    for shard in (0..SHARDS).map(Shard) {
        let mut new = Vec::from_iter((0..WINDOWS).map(|window| span(world.random.next_u128(), 1, window)));
        // Each shard has reused ids in a segment, and a duplicate in the memtable.
        new[1].trace_id = new[0].trace_id;
        resent.push((shard, [new[2].clone()]));
        append(&mut world, &store, shard, &new).await;
        sent.extend(new);
    }
    store.flush().await.unwrap();
    for (shard, spans) in resent {
        append(&mut world, &store, shard, &spans).await;
    }
    for mode in MODES {
        check(&store, &Predicate::True, mode, &sent);
    }
}

#[tokio::test]
async fn each_round_of_assembly_visits_only_the_windows_of_its_traces() {
    const WINDOWS: u64 = 60;
    let mut world = dataset::world(1);
    let store = world.open().await;
    let mut sent = Vec::new();
    for index in 0..WINDOWS * 20 {
        let trace = world.random.next_u128();
        sent.extend((1..=4).map(|id| span(trace, id, index % WINDOWS)));
    }
    append(&mut world, &store, Shard(0), &sent).await;
    store.flush().await.unwrap();
    append(&mut world, &store, Shard(0), &sent).await;
    let visits = check(&store, &Predicate::True, Deduplication::Rows, &sent);
    assert!(visits < 5 * WINDOWS, "{visits} visits with the copies in the memtable");

    store.flush().await.unwrap();
    let segments = 2 * WINDOWS;
    for mode in MODES {
        let visits = check(&store, &Predicate::True, mode, &sent);
        assert!((2 * segments..5 * segments).contains(&visits), "{visits} visits of {segments} segments");
    }
}
