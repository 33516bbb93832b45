//! Tests of scan cost and scan limits.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_columnar::model::{Rows, Series, Signal, Tenant, Window};
use oteld_columnar::scan::{
    Counter, Deduplication, Flow, Order, PointProjection, Predicate, Projection, QueryMemory, Scan,
    ScanBudget, ScanError, ScanRequest, ScanScope, SeriesSamples, read_logs,
};
use oteld_store::Store;

use crate::reads::{self, scope};
use crate::world::{Request, START, World};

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
async fn limited_log_scan_terminates_early() {
    let (_world, store) = filled().await;
    for order in [Order::OldestFirst, Order::NewestFirst] {
        let budget = ScanBudget::unlimited();
        let seen = read_logs(&store.pin(), &scope(), &budget, order, 3).unwrap().len();
        assert!(seen == 3 && budget.rows() <= 100, "{order:?}: {} of 200 rows", budget.rows());
    }
}

#[tokio::test]
async fn trace_lookups_are_batched() {
    let (_world, store) = filled().await;
    let pin = store.pin();
    let all = ScanBudget::unlimited();
    let predicate = &Predicate::True;
    let spans = reads::spans(&pin, &reads::request(Signal::Traces, &scope(), predicate), &all);
    let ids: BTreeSet<_> = spans.iter().map(|row| row.span.trace_id).collect();
    let budget = ScanBudget::unlimited();
    let traces = reads::traces_by_id(&pin, &scope(), &budget, &ids, &Projection::ALL);
    assert_eq!(traces.len(), ids.len());
    assert!(ids.len() > 20 && budget.rows() <= 200, "{} rows for {} traces", budget.rows(), ids.len());
}

#[tokio::test]
async fn scan_stops_on_exhausted_budget_or_cancellation() {
    let (_world, store) = filled().await;
    let pin = store.pin();
    let count = |budget: &ScanBudget| {
        pin.samples(&scope(), budget, PointProjection::All, &mut |_: &Series| true, &mut |_| {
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
    assert!(oteld_env::cancellation::run_until(|| true, || count(&all)).is_none());
}

type Scanning<'a> = &'a dyn Fn(&ScanBudget) -> Result<(), ScanError>;

#[tokio::test]
async fn queries_share_memory_until_they_end() {
    let (_world, store) = filled().await;
    let pin = store.pin();
    let metrics = |budget: &ScanBudget| {
        pin.samples(&scope(), budget, PointProjection::All, &mut |_: &Series| true, &mut |_| {
            ControlFlow::Continue(())
        })
    };
    let traces = |budget: &ScanBudget| {
        reads::traces(&pin, &scope(), budget, Order::OldestFirst, &Projection::ALL).map(drop)
    };
    let logs =
        |budget: &ScanBudget| read_logs(&pin, &scope(), budget, Order::NewestFirst, usize::MAX).map(drop);
    let scans: [Scanning<'_>; 3] = [&metrics, &traces, &logs];
    for scan in scans {
        let memory = Arc::new(QueryMemory::new("its setting", u64::MAX));
        let budget_in =
            |memory: &Arc<QueryMemory>| ScanBudget::with_memory(u64::MAX, u64::MAX, memory.clone());
        scan(&budget_in(&memory)).unwrap();
        assert_eq!(memory.bytes(), 0);
        assert!(matches!(
            scan(&budget_in(&Arc::new(QueryMemory::new("its setting", 1)))).unwrap_err(),
            ScanError::TooLarge { limit: 1, .. }
        ));
        let small = Arc::new(QueryMemory::new("its setting", 1 << 20));
        let other = budget_in(&small);
        other.reserve(1 << 20).unwrap();
        assert!(matches!(scan(&budget_in(&small)).unwrap_err(), ScanError::Busy { .. }));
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
async fn series_limit_stops_scan_during_selection() {
    let (_world, store) = filled().await;
    let pin = store.pin();
    let budget = ScanBudget::unlimited();
    let mut series = 0;
    let mut count = |_: SeriesSamples<'_>| {
        series += 1;
        ControlFlow::Continue(())
    };
    pin.samples(&scope(), &budget, PointProjection::All, &mut |_: &Series| true, &mut count).unwrap();
    let few = budget.with_series_max(series / 4);
    let before = budget.rows();
    let mut none = |_: SeriesSamples<'_>| panic!("shown before the limit was reached");
    let limit =
        pin.samples(&scope(), &few, PointProjection::All, &mut |_: &Series| true, &mut none).unwrap_err();
    assert!(matches!(limit, ScanError::Limit { what: "series", .. }), "{limit}");
    assert!(few.rows() - before < before, "all rows were read");
    let exactly = budget.with_series_max(series);
    pin.samples(&scope(), &exactly, PointProjection::All, &mut |_: &Series| true, &mut |_| {
        ControlFlow::Continue(())
    })
    .unwrap();
}

#[tokio::test]
async fn overlapping_span_is_read_from_its_start_window() {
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
        let budget = ScanBudget::unlimited();
        let scope = ScanScope { time_unix_nano, ..scope() };
        let traces = reads::traces(&store.pin(), &scope, &budget, Order::NewestFirst, &Projection::ALL);
        (traces.unwrap().concat().len(), budget.rows())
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
    let budget = ScanBudget::unlimited();
    let pin = store.pin();
    let traces = reads::traces(&pin, &scope(), &budget, Order::NewestFirst, &Projection::ALL).unwrap();
    let of_kind: BTreeSet<_> =
        traces.iter().flatten().filter(|row| row.span.kind == 2).map(|row| row.span.trace_id).collect();
    assert!(!of_kind.is_empty() && of_kind.len() < traces.len());
    let mut found = BTreeSet::new();
    pin.scan(&reads::request(Signal::Traces, &scope(), &Predicate::True), &budget, &mut |mut batch| {
        batch.retain(&batch.kinds()?.iter().map(|kind| *kind == 2).collect::<Vec<_>>());
        found.extend(batch.trace_ids()?);
        Ok(Flow::Continue)
    })
    .unwrap();
    assert_eq!(found, of_kind);
}

#[tokio::test]
async fn cutoff_ends_ordered_scan_without_losing_rows() {
    let (_world, store) = filled().await;
    let pin = store.pin();
    let scope = scope();
    for signal in [Signal::Logs, Signal::Traces] {
        let scan = |order, flow| {
            let budget = ScanBudget::unlimited();
            let mut times = Vec::new();
            let predicate = &Predicate::True;
            let request = ScanRequest {
                order,
                deduplication: Deduplication::Off,
                ..ScanRequest::new(signal, &scope, predicate)
            };
            pin.scan(&request, &budget, &mut |batch| {
                times.extend(batch.times()?);
                Ok(flow)
            })
            .unwrap();
            let chunks =
                [Counter::PagesRead, Counter::MemtableBatches].map(|counter| budget.profile().count(counter));
            (reads::sorted::<u64>(times), chunks.iter().sum::<u64>())
        };
        let (all, all_chunks) = scan(Order::Any, Flow::Continue);
        for count in 1..100 {
            let (times, chunks) = scan(Order::OldestFirst, Flow::Cutoff(all[count - 1]));
            assert!(times.starts_with(&all[..count]) && chunks < all_chunks);
            let (times, chunks) = scan(Order::NewestFirst, Flow::Cutoff(all[200 - count]));
            assert!(times.ends_with(&all[200 - count..]) && chunks < all_chunks);
        }
        assert_eq!(scan(Order::NewestFirst, Flow::Cutoff(all[199])).1, 1);
        assert_eq!(scan(Order::Any, Flow::Stop).1, 1);
        assert_eq!(scan(Order::Any, Flow::Cutoff(0)).0, all);
    }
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
