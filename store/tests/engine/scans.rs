//! Tests of scan cost and scan limits.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_store::Store;
use oteld_store::model::{Rows, Series, Shard, Signal, Stream, Tenant, Window};
use oteld_store::scan::{
    Exemplars, LogFilter, LogRun, Order, Predicate, Projection, QueryMemory, RunsBy, Scan, ScanBudget,
    ScanError, ScanScope,
};

use crate::world::{Request, SHARDS, START, World};

fn scope() -> ScanScope {
    let shards: BTreeSet<Shard> = (0..SHARDS).map(Shard).collect();
    ScanScope { tenant: Tenant::default(), shards: Arc::new(shards), time_unix_nano: 0..u64::MAX }
}

/// Creates a store with data of every signal in ten time ranges, half of it flushed to segments.
async fn filled() -> (World, Store) {
    let mut world = World::new(1);
    let store = world.open().await;
    for n in 0..10 {
        for signal in Signal::ALL {
            let start = START + n * Window::NANOS / 5;
            let mut request = Request::sample(&world.random, signal, 20, start..start + Window::NANOS / 5);
            request.tenant = Tenant::default();
            world.append(&store, &request).await;
        }
        if n == 4 {
            store.flush().await.unwrap();
        }
    }
    (world, store)
}

#[tokio::test]
async fn a_reader_of_the_first_logs_reads_little() {
    let (_world, store) = filled().await;
    for order in [Order::OldestFirst, Order::NewestFirst] {
        let budget = ScanBudget::unlimited();
        let mut seen = 0;
        store
            .pin()
            .logs(&scope(), &budget, order, &mut LogFilter::streams(&mut |_| true), &mut |_| {
                seen += 1;
                if seen == 3 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })
            .unwrap();
        assert!(seen == 3 && budget.rows() <= 100, "{order:?}: {} of 200 rows", budget.rows());
    }
}

#[tokio::test]
async fn many_traces_are_read_in_one_go() {
    let (_world, store) = filled().await;
    let pin = store.pin();
    let mut ids = BTreeSet::new();
    let all = ScanBudget::unlimited();
    pin.traces(&scope(), &all, Order::OldestFirst, None, &Projection::ALL, &mut |trace| {
        ids.insert(trace[0].span.trace_id);
        ControlFlow::Continue(())
    })
    .unwrap();
    let budget = ScanBudget::unlimited();
    let traces = pin.traces_by_id(&scope(), &budget, &ids).unwrap();
    assert_eq!(traces.len(), ids.len());
    assert!(ids.len() > 20 && budget.rows() <= all.rows(), "{} rows for {} traces", budget.rows(), ids.len());
}

#[tokio::test]
async fn a_scan_stops_at_its_budget_and_when_it_is_cancelled() {
    let (_world, store) = filled().await;
    let pin = store.pin();
    let count = |budget: &ScanBudget| {
        pin.metrics(&scope(), budget, Exemplars::Read, &mut |_: &Series| true, &mut |_| {
            ControlFlow::Continue(())
        })
    };
    let all = ScanBudget::unlimited();
    count(&all).unwrap();
    assert!(all.rows() == 200 && all.bytes() > 0);
    count(&ScanBudget::new(200, all.bytes())).unwrap();
    let limit = count(&ScanBudget::new(199, u64::MAX)).unwrap_err();
    assert!(matches!(limit, ScanError::Limit { what: "rows scanned", limit: 199 }), "{limit}");
    let limit = count(&ScanBudget::new(u64::MAX, all.bytes() - 1)).unwrap_err();
    assert!(matches!(limit, ScanError::Limit { what: "bytes scanned", .. }), "{limit}");
    all.cancel();
    assert!(matches!(count(&all).unwrap_err(), ScanError::Cancelled));
}

type Scanning<'a> = &'a dyn Fn(&ScanBudget) -> Result<(), ScanError>;

#[tokio::test]
async fn queries_share_memory_until_they_end() {
    let (_world, store) = filled().await;
    let pin = store.pin();
    let metrics = |budget: &ScanBudget| {
        pin.metrics(&scope(), budget, Exemplars::Read, &mut |_: &Series| true, &mut |_| {
            ControlFlow::Continue(())
        })
    };
    let traces = |budget: &ScanBudget| {
        let parts = &Projection::ALL;
        pin.traces(&scope(), budget, Order::OldestFirst, None, parts, &mut |_| ControlFlow::Continue(()))
    };
    let logs = |budget: &ScanBudget| {
        let mut all = |_: &Stream| true;
        let filter = &mut LogFilter::streams(&mut all);
        pin.logs(&scope(), budget, Order::NewestFirst, filter, &mut |_| ControlFlow::Continue(()))
    };
    let scans: [Scanning<'_>; 3] = [&metrics, &traces, &logs];
    for scan in scans {
        let memory = Arc::new(QueryMemory::new("its setting", u64::MAX));
        let tiering_state =
            |memory: &Arc<QueryMemory>| ScanBudget::with_memory(u64::MAX, u64::MAX, memory.clone());
        scan(&tiering_state(&memory)).unwrap();
        assert_eq!(memory.bytes(), 0);
        assert!(matches!(
            scan(&tiering_state(&Arc::new(QueryMemory::new("its setting", 1)))).unwrap_err(),
            ScanError::TooLarge { limit: 1, .. }
        ));
        let small = Arc::new(QueryMemory::new("its setting", 1 << 20));
        let other = tiering_state(&small);
        other.reserve(1 << 20).unwrap();
        assert!(matches!(scan(&tiering_state(&small)).unwrap_err(), ScanError::Busy { .. }));
        drop(other);
        assert_eq!(small.bytes(), 0);
    }
}

#[tokio::test]
async fn series_of_segments_in_scope_are_listed_without_reading_pages() {
    let (world, store) = filled().await;
    store.flush().await.unwrap();
    let budget = ScanBudget::unlimited();
    let series = store.pin().series(&scope(), &budget, &mut |_: &Series| true).unwrap();
    let streams = store.pin().streams(Signal::Logs, &scope(), &budget).unwrap();
    assert!(!series.is_empty() && !streams.is_empty());
    assert_eq!(budget.rows(), 0);
    world.check(&store.pin());
}

#[tokio::test]
async fn a_scan_of_too_many_series_stops_while_they_are_gathered() {
    let (_world, store) = filled().await;
    let pin = store.pin();
    let budget = ScanBudget::unlimited();
    let mut series = 0;
    let mut count = |_| {
        series += 1;
        ControlFlow::Continue(())
    };
    pin.metrics(&scope(), &budget, Exemplars::Read, &mut |_: &Series| true, &mut count).unwrap();
    let few = budget.with_series_max(series / 4);
    let before = budget.rows();
    let mut none = |_| panic!("shown before the limit was reached");
    let limit = pin.metrics(&scope(), &few, Exemplars::Read, &mut |_: &Series| true, &mut none).unwrap_err();
    assert!(matches!(limit, ScanError::Limit { what: "series", .. }), "{limit}");
    assert!(few.rows() - before < before, "all rows were read");
    let exactly = budget.with_series_max(series);
    pin.metrics(&scope(), &exactly, Exemplars::Read, &mut |_: &Series| true, &mut |_| {
        ControlFlow::Continue(())
    })
    .unwrap();
}

#[tokio::test]
async fn a_span_that_runs_into_the_scope_is_read_where_it_began() {
    let mut world = World::new(2);
    let store = world.open().await;
    let mut request = Request::sample(&world.random, Signal::Traces, 60, START..START + Window::NANOS / 2);
    request.tenant = Tenant::default();
    let half = Window::NANOS / 2;
    for (number, (_, rows)) in request.parts.iter_mut().enumerate() {
        let Rows::Traces(rows) = rows else { unreachable!() };
        rows.iter_mut().for_each(|row| row.span.end_time_unix_nano = row.span.start_time_unix_nano + 1000);
        if number == 0 {
            rows[0].span.end_time_unix_nano = START + 5 * half;
        }
    }
    world.append(&store, &request).await;
    store.flush().await.unwrap();
    let found = |time_unix_nano| {
        let (budget, mut spans) = (ScanBudget::unlimited(), 0);
        let scope = ScanScope { time_unix_nano, ..scope() };
        store
            .pin()
            .traces(&scope, &budget, Order::NewestFirst, None, &Projection::ALL, &mut |trace| {
                spans += trace.len();
                ControlFlow::Continue(())
            })
            .unwrap();
        (spans, budget.rows())
    };
    // Two windows later, only the page with the long span is read.
    let (spans, rows) = found(START + 4 * half..START + 5 * half);
    assert!(spans == 1 && rows < 60, "{spans} spans of {rows} rows");
    assert_eq!(found(START + 5 * half + 1..START + 6 * half), (0, 0));
}

#[tokio::test]
async fn a_column_predicate_filters_traces() {
    let mut world = World::new(3);
    let store = world.open().await;
    for in_segment in [true, false] {
        world.append(&store, &Request::sample(&world.random, Signal::Traces, 40, START..START + 1000)).await;
        if in_segment {
            store.flush().await.unwrap();
        }
    }
    let (budget, pin) = (ScanBudget::unlimited(), store.pin());
    let mut traces: Vec<([u8; 16], bool)> = Vec::new();
    pin.traces(&scope(), &budget, Order::NewestFirst, None, &Projection::ALL, &mut |spans| {
        traces.push((spans[0].span.trace_id, spans.iter().any(|row| row.span.kind == 2)));
        ControlFlow::Continue(())
    })
    .unwrap();
    let of_kind: Vec<_> = traces.iter().filter(|(_, is_found)| *is_found).map(|(id, _)| *id).collect();
    assert!(!of_kind.is_empty() && of_kind.len() < traces.len());
    let condition = Predicate::Kind(Box::new(|kind| kind == 2));
    assert_eq!(pin.trace_ids(&scope(), &budget, &condition).unwrap(), of_kind);
}

#[tokio::test]
async fn a_count_over_whole_pages_reads_none() {
    let mut world = World::new(4);
    let store = world.open().await;
    let mut request = Request::sample(&world.random, Signal::Logs, 90, START..START + 1000);
    request.tenant = Tenant::default();
    world.append(&store, &request).await;
    store.flush().await.unwrap();
    let count = |are_alike: bool, time_unix_nano| {
        let (budget, mut found) = (ScanBudget::unlimited(), 0);
        let by = RunsBy { severity: false, unless_key: None, are_alike: &|_| are_alike };
        let mut all = |_: &Stream| true;
        let filter = &mut LogFilter::streams(&mut all);
        let scope = ScanScope { time_unix_nano, ..scope() };
        store
            .pin()
            .log_runs(&scope, &budget, by, filter, &mut |run| {
                found += match run {
                    LogRun::Alike { rows, .. } => rows,
                    LogRun::Times { unix_nanos, .. } => unix_nanos.len() as u64,
                    LogRun::Row(_) => 1,
                };
                ControlFlow::Continue(())
            })
            .unwrap();
        (found, budget.rows())
    };
    assert_eq!(count(true, 0..u64::MAX), (90, 0));
    assert_eq!(count(false, 0..u64::MAX), (90, 90));
    let (part, read) = count(true, START..START + 500);
    assert!(0 < part && part < 90 && read == 90, "{part} of {read}");
}

#[tokio::test]
async fn storage_usage_is_reported_by_signal_tenant_and_age() {
    let mut world = World::new(71);
    let store = world.open().await;
    for _ in 0..6 {
        let request = world.request();
        world.append(&store, &request).await;
        store.flush().await.unwrap();
    }
    let status = store.status();
    let sums = |now| {
        let stored = store.stored(now);
        let by_age = (0..4).map(|age| stored.iter().map(|of| of.bytes_by_age[age]).sum::<u64>());
        (stored.iter().map(|of| of.rows).sum::<u64>(), by_age.collect::<Vec<_>>())
    };
    let (rows, now) = sums(START);
    assert_eq!(rows, status.rows.values().sum::<u64>());
    // Each tenant's share of a file is rounded down.
    let lost = status.segment_bytes - now.iter().sum::<u64>();
    assert!(now[0] > 0 && now[1..] == [0; 3] && lost < 16 * status.segments, "{now:?}, {lost} lost");
    let (_, later) = sums(START + 40 * 24 * 3600 * 1_000_000_000);
    assert_eq!(later, [0, 0, 0, now[0]], "a month later all of it is old");
    assert!(store.stored(START).iter().all(|of| of.tenant.is_some()));
}
