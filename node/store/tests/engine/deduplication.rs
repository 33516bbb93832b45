//! Tests of scans over rows that are duplicated, superseded or split across pages, segments and memtables.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::batch::Batch;
use oteld_columnar::column::canonical::{row_bytes, value_bytes};
use oteld_columnar::model::sample::Sample;
use oteld_columnar::model::{
    AnyValue, Attributes, LogRow, MetricKind, PointValue, RequestId, Rows, Series, Shard, Signal, Span,
    SpanRow, Temporality, Tenant, Window,
};
use oteld_columnar::scan::{
    Counter, Deduplication, Flow, Listing, Order, PointProjection, Predicate, Projection, QueryMemory, Scan,
    ScanBudget, ScanMetadata, ScanRequest, ScanScope, SeriesSamples, read_logs,
};
use oteld_env::Random;
use oteld_env::disk::{Fault, On};
use oteld_store::Store;
use oteld_store::segment::PAGE_ROWS_MAX;

use crate::dataset::{self, Bodies, Row, bits, pick};
use crate::reads::{self, scope, sorted};
use crate::world::{Request, START, World, split};

const ORDERS: [Order; 3] = [Order::Any, Order::OldestFirst, Order::NewestFirst];

/// Appends log records, some of them again in a request with the id `resent_id(original id)`, and checks that
/// scans deliver each once.
async fn check_resent_logs(resent_id: impl Fn(RequestId) -> RequestId) {
    for seed in 0..30 {
        let world = dataset::world(seed);
        let store = world.open().await;
        let random = &world.random;
        let mut requests = Vec::<Request>::new();
        let mut expected = BTreeMap::new();
        for digest in 0..8 {
            let request = if digest > 0 && random.in_range(0..3) == 0 {
                let original = pick(random, &requests);
                Request { id: resent_id(original.id), ..original.clone() }
            } else {
                let request = Request::sample(random, Signal::Logs, 20, START..START + 2 * Window::NANOS);
                Request { tenant: Tenant::default(), ..request }
            };
            // A new digest prevents the store from rejecting the request as a retry.
            let mut parts = request.part_rows(|_| true);
            parts.iter_mut().for_each(|part| part.digest = digest);
            store
                .append(&Batch::encode(Signal::Logs, parts), &Vec::from_iter(0..request.parts.len()))
                .await
                .unwrap();
            expected.extend(Row::of_request(&request).iter().map(|row| (row.time(), row.bytes())));
            requests.push(request);
            match random.in_range(0..6) {
                0..3 => store.flush().await.unwrap(),
                3 => store.compact().await.unwrap(),
                _ => {}
            }
            check_logs(&store.pin(), &expected);
        }
    }
}

/// `expected` has the canonical bytes of each record by its event time.
fn check_logs(scan: &dyn Scan, expected: &BTreeMap<u64, Vec<u8>>) {
    let scope = scope();
    let budget = ScanBudget::unlimited();
    for order in ORDERS {
        let request = ScanRequest { order, ..reads::request(Signal::Logs, &scope, &Predicate::True) };
        let mut times = Vec::<u64>::new();
        scan.scan(&request, &budget, &mut |batch| {
            times.extend(batch.times()?);
            Ok(Flow::Continue)
        })
        .unwrap();
        assert_eq!(times.len(), expected.len(), "{order:?}");
        assert!(sorted(&times).into_iter().eq(expected.keys()));
    }
    for limit in [0, 7, usize::MAX] {
        let read = |order| {
            read_logs(scan, &scope, &budget, order, limit).unwrap().into_iter().map(|row| row_bytes(&row))
        };
        assert!(read(Order::OldestFirst).eq(expected.values().take(limit).cloned()));
        assert!(read(Order::NewestFirst).eq(expected.values().rev().take(limit).cloned()));
    }
}

#[tokio::test]
async fn a_log_record_in_several_sources_is_delivered_once() {
    check_resent_logs(|id| id).await;
}

#[tokio::test]
async fn a_restored_log_record_is_delivered_once() {
    let random = Random::from_seed(1);
    check_resent_logs(|_| RequestId(random.next_u128())).await;
}

#[tokio::test]
async fn content_deduplication_keeps_the_first_arrival() {
    for seed in 0..30 {
        let mut world = dataset::world(seed);
        let store = world.open().await;
        let random = world.random.clone();
        let sample = Request::sample(&random, Signal::Logs, 60, START..START + 2 * Window::NANOS);
        let mut all = Vec::new();
        let mut expected = BTreeMap::new();
        for row in Row::of_request(&sample) {
            let (time, Row::Log(mut row)) = (row.time(), row) else { unreachable!() };
            // Pages mix all kinds of ids.
            match row.ordinal % 5 {
                0 => {}
                1 | 2 => row.request = RequestId::of_content(random.next_u64(), time),
                _ => (row.request, row.ordinal) = (RequestId::of_times(time), u32::MAX),
            }
            all.push((time, row));
        }
        all.sort_by_key(|(time, _)| *time);
        for arrival in 1..12 {
            let mut rows: Vec<LogRow> = Vec::new();
            for (time, mut row) in all.iter().skip(random.in_range(0..50) as usize).take(15).cloned() {
                row.record.arrival_unix_nano = arrival;
                expected.entry(time).or_insert_with(|| row_bytes(&row));
                rows.push(row);
            }
            let id = RequestId(random.next_u128());
            let parts = split(Rows::Logs(rows));
            world
                .append(&store, &Request { signal: Signal::Logs, id, tenant: Tenant::default(), parts })
                .await;
            match random.in_range(0..6) {
                0..3 => store.flush().await.unwrap(),
                3 => store.compact().await.unwrap(),
                _ => {}
            }
            check_logs(&store.pin(), &expected);
        }
    }
}

#[tokio::test]
async fn a_limit_selects_the_same_records_with_and_without_retries() {
    // With equal times, and with copies within one batch.
    for (step, requests) in [
        (0, [&[0, 1, 2][..], &[1, 2, 3, 4, 5], &[0, 1, 2, 3]]),
        (1, [&[0, 1, 0, 1, 2, 3, 4, 5, 5], &[0], &[5]]),
    ] {
        let mut world = dataset::world(1);
        let store = world.open().await;
        let sample = Request::sample(&world.random, Signal::Logs, 1, START..START + 1);
        let Some(Row::Log(template)) = Row::of_request(&sample).into_iter().next() else { unreachable!() };
        for (arrival, lines) in (1..).zip(requests) {
            let rows = lines.iter().map(|line: &u64| {
                let mut row = LogRow { request: RequestId::of_content(*line, START), ..template.clone() };
                (row.record.time_unix_nano, row.record.arrival_unix_nano) =
                    (START + step * line, 10 * arrival + line);
                row
            });
            let id = RequestId(arrival.into());
            let parts = split(Rows::Logs(rows.collect()));
            world
                .append(&store, &Request { signal: Signal::Logs, id, tenant: Tenant::default(), parts })
                .await;
        }
        for limit in 1..=6 {
            let read = |order| {
                let rows = read_logs(&store.pin(), &scope(), &ScanBudget::unlimited(), order, limit).unwrap();
                Vec::from_iter(rows.iter().filter_map(|row| row.request.content_hash()))
            };
            assert_eq!(read(Order::OldestFirst), [0, 1, 2, 3, 4, 5][..limit]);
            assert_eq!(read(Order::NewestFirst), [5, 4, 3, 2, 1, 0][..limit]);
        }
    }
}

#[tokio::test]
async fn records_that_differ_only_in_their_observed_times_count_once_each() {
    for seed in 0..10 {
        let mut world = dataset::world(seed);
        let store = world.open().await;
        let random = world.random.clone();
        let sample = Request::sample(&random, Signal::Logs, 1, START..START + 1);
        let Some(Row::Log(mut template)) = Row::of_request(&sample).into_iter().next() else {
            unreachable!()
        };
        (template.request, template.ordinal) = (RequestId::of_times(START), u32::MAX);
        template.record.time_unix_nano = START;
        let mut expected = BTreeSet::new();
        for _ in 0..8 {
            let first = START + random.in_range(1..40);
            let rows = (first..first + 12).map(|observed| {
                let mut row = template.clone();
                row.record.observed_time_unix_nano = observed;
                row
            });
            expected.extend(first..first + 12);
            let id = RequestId(random.next_u128());
            let parts = split(Rows::Logs(rows.collect()));
            world
                .append(&store, &Request { signal: Signal::Logs, id, tenant: Tenant::default(), parts })
                .await;
            match random.in_range(0..6) {
                0..3 => store.flush().await.unwrap(),
                3 => store.compact().await.unwrap(),
                _ => {}
            }

            let pinned = store.pin();
            let budget = ScanBudget::unlimited();
            let rows = read_logs(&pinned, &scope(), &budget, Order::OldestFirst, 100).unwrap();
            let observed = Vec::from_iter(rows.iter().map(|row| row.record.observed_time_unix_nano));
            assert_eq!(observed, Vec::from_iter(expected.iter().copied()), "seed {seed}");
            let mut count = 0;
            let scope = scope();
            let request = ScanRequest::new(Signal::Logs, &scope, &Predicate::True);
            pinned
                .scan(&request, &budget, &mut |batch| {
                    count += batch.len();
                    Ok(Flow::Continue)
                })
                .unwrap();
            assert_eq!(count, expected.len(), "seed {seed}");
        }
    }
}

#[tokio::test]
async fn deltas_of_one_time_count_once_for_each_amount() {
    let kind = MetricKind::Sum { monotonic: true, temporality: Temporality::Delta };
    for seed in 0..10 {
        let mut world = dataset::world(seed);
        let store = world.open().await;
        let random = world.random.clone();
        let sample =
            Sample { tenant: Tenant::default(), time_unix_nano: START..START + 1, request: RequestId(0) };
        let template = loop {
            let Rows::Metrics(mut rows) = sample.rows(&random, Signal::Metrics, 1) else { unreachable!() };
            if let Some(row) = rows.pop_if(|row| row.series.metric.kind == kind) {
                break row;
            }
        };
        let mut expected = BTreeSet::new();
        for _ in 0..12 {
            let mut row = template.clone();
            let amount = random.in_range(1..4) as i64;
            row.point.time_unix_nano = START + random.in_range(1..3);
            row.point.value = PointValue::Int(amount);
            expected.insert((row.point.time_unix_nano, amount));
            let id = RequestId(random.next_u128());
            let parts = split(Rows::Metrics(vec![row]));
            world
                .append(&store, &Request { signal: Signal::Metrics, id, tenant: Tenant::default(), parts })
                .await;
            match random.in_range(0..6) {
                0..3 => store.flush().await.unwrap(),
                3 => store.compact().await.unwrap(),
                _ => {}
            }

            let mut found = Vec::new();
            let budget = ScanBudget::unlimited();
            let mut select = |_: &Series| true;
            let mut visit = |series: SeriesSamples<'_>| {
                found.extend(series.points().map(|point| (point.time_unix_nano, point.value)));
                ControlFlow::Continue(())
            };
            store.pin().samples(&scope(), &budget, PointProjection::Count, &mut select, &mut visit).unwrap();
            let points = expected.iter().map(|(time, amount)| (*time, PointValue::Int(*amount)));
            assert_eq!(found, Vec::from_iter(points), "seed {seed}");
        }
    }
}

/// Generates `count` spans. Some are copies, other versions or siblings of `earlier` spans.
pub(crate) fn spans(random: &Random, count: usize, earlier: &[SpanRow]) -> Vec<SpanRow> {
    let mut rows = Vec::new();
    let has_unique_ids = random.in_range(0..3) > 0;
    for row in Row::of_request(&dataset::request(random, Signal::Traces, count, Bodies::Mixed)) {
        let Row::Span(mut row) = row else { unreachable!() };
        if has_unique_ids {
            row.span.span_id = random.next_u64().to_be_bytes();
        }
        if !earlier.is_empty() {
            let other = pick(random, earlier);
            match random.in_range(0..20) {
                0 => row = other.clone(),
                1 => row.span.trace_id = other.span.trace_id,
                2 => {
                    row = other.clone();
                    row.span.attributes = [("status", random.in_range(0..500) as i64)].into_iter().collect();
                }
                3 => {
                    row = other.clone();
                    row.span.start_time_unix_nano = START + random.in_range(0..2 * Window::NANOS);
                }
                4 => {
                    // A copy from a store that keeps microseconds.
                    row = other.clone();
                    row.span.start_time_unix_nano -= row.span.start_time_unix_nano % 1000;
                }
                _ => {}
            }
        }
        rows.push(row);
    }
    rows
}

fn span_key(SpanRow { span, .. }: &SpanRow) -> ([u8; 16], [u8; 8], u8, u64) {
    (span.trace_id, span.span_id, span.kind, span.start_time_unix_nano / 1_000_000)
}

#[tokio::test]
async fn spans_are_deduplicated_and_grouped_across_sources() {
    for seed in 0..16 {
        let mut world = dataset::world(seed);
        world.options.full_compaction_after = Duration::ZERO;
        let store = world.open().await;
        let random = world.random.clone();
        let mut all = Vec::new();
        let is_large = seed == 1;
        for round in 0..4 {
            let count = if is_large && round == 0 { PAGE_ROWS_MAX + 1000 } else { 60 };
            let mut rows = spans(&random, count, &all);
            if count > PAGE_ROWS_MAX {
                // One trace exceeds a page.
                rows[..PAGE_ROWS_MAX + 10].iter_mut().for_each(|row| row.span.trace_id = [0x80; 16]);
            }
            all.extend(rows.clone());
            let id = RequestId(random.next_u128());
            let parts = split(Rows::Traces(rows));
            world
                .append(&store, &Request { signal: Signal::Traces, id, tenant: Tenant::default(), parts })
                .await;
            if round <= seed % 4 {
                store.flush().await.unwrap();
            }
            if round == 0 || round == 3 {
                check_traces(&store.pin(), &all, &random, is_large);
            }
        }
        store.flush().await.unwrap();
        store.compact().await.unwrap();
        check_traces(&store.pin(), &all, &random, is_large);
    }
}

fn check_traces(scan: &dyn Scan, all: &[SpanRow], random: &Random, is_large: bool) {
    // A small memory limit makes the scan assemble traces in several passes.
    let memory = Arc::new(QueryMemory::new("limit", if is_large { 64 << 20 } else { 512 << 10 }));
    let budget = ScanBudget::with_memory(u64::MAX, u64::MAX, memory);
    for range in [0..u64::MAX, START + Window::NANOS / 3..START + Window::NANOS / 2] {
        let in_scope = all.iter().filter(|row| {
            row.span.start_time_unix_nano < range.end && row.span.last_time_unix_nano() >= range.start
        });
        let mut versions: Vec<&SpanRow> = in_scope.collect();
        versions.sort_by_cached_key(|row| value_bytes(*row));
        let winners: BTreeMap<_, _> = versions.into_iter().map(|row| (span_key(row), row)).collect();
        let mut expected: Vec<&SpanRow> = winners.into_values().collect();
        expected.sort_by_key(|row| (row.span.trace_id, row.span.start_time_unix_nano));
        let bytes: Vec<_> = expected.iter().copied().map(row_bytes).collect();
        let ids: BTreeSet<_> = expected.iter().map(|row| row.span.trace_id).collect();

        let scope = ScanScope { time_unix_nano: range, ..scope() };
        check_spans_by_start(scan, &scope, all, &budget);
        let order = *pick(random, &ORDERS);
        let request = ScanRequest { order, ..reads::request(Signal::Traces, &scope, &Predicate::True) };
        assert!(sorted(reads::spans(scan, &request, &budget).iter().map(row_bytes)) == sorted(bytes.clone()));
        for traces in [
            reads::traces(scan, &scope, &budget, order, &Projection::ALL).unwrap(),
            reads::traces_by_id(scan, &scope, &budget, &ids, &Projection::ALL),
        ] {
            assert_eq!(traces.len(), ids.len());
            assert!(traces.iter().flatten().map(row_bytes).collect::<Vec<_>>() == bytes);
        }
        // A projection must not change which version wins.
        let ids: BTreeSet<_> = ids.into_iter().step_by(3).chain([[0x77; 16]]).collect();
        let narrow =
            Projection { attributes: Some(&|key| key == "status"), events: false, ..Projection::ALL };
        let summary =
            |row: &SpanRow| (row.span.start_time_unix_nano, row.span.attributes.get("status").cloned());
        expected.retain(|row| ids.contains(&row.span.trace_id));
        assert!(
            reads::traces_by_id(scan, &scope, &budget, &ids, &narrow)
                .iter()
                .flatten()
                .map(summary)
                .eq(expected.into_iter().map(summary))
        );
    }
}

/// A scan by start must deliver the greatest version of each span.
fn check_spans_by_start(scan: &dyn Scan, scope: &ScanScope, all: &[SpanRow], budget: &ScanBudget) {
    let mut versions = Vec::from_iter(
        all.iter().filter(|row| scope.time_unix_nano.contains(&row.span.start_time_unix_nano)),
    );
    versions.sort_by_cached_key(|row| value_bytes(*row));
    let greatest = BTreeMap::from_iter(versions.iter().map(|row| (span_key(row), row_bytes(*row))));

    let request = ScanRequest { by_start: true, ..reads::request(Signal::Traces, scope, &Predicate::True) };
    let delivered = reads::spans(scan, &request, budget);
    assert!(sorted(delivered.iter().map(row_bytes)) == sorted(greatest.into_values()));
}

#[tokio::test]
async fn a_scan_by_start_reads_no_other_window_to_deduplicate_a_memtable() {
    let mut world = dataset::world(1);
    let store = world.open().await;
    let stream = spans(&world.random, 1, &[]).remove(0).stream;
    let random = world.random.clone();
    let mut append = async |window: u64, count| {
        let row = |_| {
            let start_time_unix_nano = START + window * Window::NANOS + random.in_range(0..Window::NANOS);
            let span =
                Span { trace_id: random.next_u128().to_be_bytes(), start_time_unix_nano, ..Span::default() };
            SpanRow { stream: stream.clone(), span }
        };
        let parts = [(Shard(0), Rows::Traces((0..count).map(row).collect()))].into();
        let request = Request {
            signal: Signal::Traces,
            id: RequestId(window.into()),
            tenant: Tenant::default(),
            parts,
        };
        world.append(&store, &request).await;
    };
    for window in 0..6 {
        append(window, 500).await;
    }
    store.flush().await.unwrap();
    append(6, 1).await;

    let scope = scope();
    let scan = |by_start| {
        let request = ScanRequest { by_start, ..ScanRequest::new(Signal::Traces, &scope, &Predicate::True) };
        let mut rows = 0;
        let scanned = store.pin().scan(&request, &ScanBudget::unlimited(), &mut |batch| {
            rows += batch.len();
            Ok(Flow::Continue)
        });
        scanned.map(|()| rows)
    };
    assert_eq!(scan(true).unwrap(), 3001);
    // The metadata is now cached, and the visitor reads no column.
    world.disk.inject(On::Read, 0, Fault::Io);
    assert_eq!(scan(true).unwrap(), 3001);
    assert!(scan(false).is_err(), "the other kind of scan reads the trace ids");
}

/// Appends one span of each of the traces `0..count`. Trace `n` starts at `START + n` and is in shard 0.
async fn append_one_span_per_trace(world: &mut World, store: &Store, count: u64, span_id: u8) {
    let stream = spans(&world.random, 1, &[]).remove(0).stream;
    let row = |trace: u64| {
        let trace_id = u128::from(trace + 1).to_be_bytes();
        let span =
            Span { trace_id, span_id: [span_id; 8], start_time_unix_nano: START + trace, ..Span::default() };
        SpanRow { stream: stream.clone(), span }
    };
    let parts = [(Shard(0), Rows::Traces((0..count).map(row).collect()))].into();
    let request =
        Request { signal: Signal::Traces, id: RequestId(span_id.into()), tenant: Tenant::default(), parts };
    world.append(store, &request).await;
}

#[tokio::test]
async fn trace_assembly_requires_a_candidate_before_the_cutoff() {
    let mut world = dataset::world(1);
    let store = world.open().await;
    let scope = scope();
    append_one_span_per_trace(&mut world, &store, 3000, 1).await;
    store.flush().await.unwrap();
    append_one_span_per_trace(&mut world, &store, 3000, 2).await;
    let request = ScanRequest {
        order: Order::NewestFirst,
        deduplication: Deduplication::WholeTraces,
        // Only the span in the segment is a candidate.
        candidates: Some(&|batch| {
            let spans = batch.span_ids()?.into_iter().zip(batch.times()?);
            Ok(spans.map(|(id, time)| id == [1; 8] && (time - START).is_multiple_of(3)).collect())
        }),
        ..ScanRequest::new(Signal::Traces, &scope, &Predicate::True)
    };
    let mut traces = Vec::new();
    store
        .pin()
        .scan(&request, &ScanBudget::unlimited(), &mut |batch| {
            traces.extend(batch.times()?.iter().map(|time| time - START));
            Ok(Flow::Cutoff(START + 2100))
        })
        .unwrap();
    assert_eq!(sorted(traces), (2100..3000).step_by(3).flat_map(|trace| [trace; 2]).collect::<Vec<_>>());
}

/// The comparison divides this shard twice: by its number of trace ids, and each slice by its number of spans.
#[tokio::test]
async fn duplicate_spans_are_found_in_every_slice_of_a_large_shard() {
    const TRACES: usize = 80_000;
    const DUPLICATE_ONE_IN: usize = 50;
    let mut world = dataset::world(1);
    world.options.memtable_bytes_max = 1 << 30;
    let store = world.open().await;
    let stream = spans(&world.random, 1, &[]).remove(0).stream;
    let trace_ids = Vec::from_iter((0..TRACES).map(|_| world.random.next_u128().to_be_bytes()));
    for (window, span_id, step) in [
        (0, 1, 1),
        (0, 2, 1),
        (0, 3, 1),
        (0, 4, 1),
        (1, 5, 1),
        (2, 1, DUPLICATE_ONE_IN),
        (0, 1, DUPLICATE_ONE_IN),
    ] {
        if step > 1 {
            store.flush().await.unwrap();
        }
        let start_time_unix_nano = START + window * Window::NANOS;
        let row = |trace_id| {
            let span = Span { trace_id, span_id: [span_id; 8], start_time_unix_nano, ..Span::default() };
            SpanRow { stream: stream.clone(), span }
        };
        for ids in trace_ids.chunks(TRACES / 4) {
            let parts =
                [(Shard(0), Rows::Traces(ids.iter().copied().step_by(step).map(row).collect()))].into();
            let id = RequestId(world.random.next_u128());
            let request = Request { signal: Signal::Traces, id, tenant: Tenant::default(), parts };
            store.append(&Batch::encode(request.signal, request.part_rows(|_| true)), &[0]).await.unwrap();
        }
    }
    store.flush().await.unwrap();

    let scope = scope();
    let request = ScanRequest::new(Signal::Traces, &scope, &Predicate::True);
    let budget = ScanBudget::with_memory(u64::MAX, u64::MAX, Arc::new(QueryMemory::new("test", 64 << 20)));
    let mut by_window = [0; 3];
    let scanned = store.pin().scan(&request, &budget, &mut |batch| {
        batch.times()?.iter().for_each(|time| by_window[((time - START) / Window::NANOS) as usize] += 1);
        Ok(Flow::Continue)
    });
    scanned.unwrap();
    assert_eq!(by_window, [4 * TRACES, TRACES, TRACES / DUPLICATE_ONE_IN]);
}

/// Returns the entries that `row` contributes to `listing`.
fn entries(row: &SpanRow, listing: &Listing) -> Vec<AnyValue> {
    let keys = |attributes: &Attributes| attributes.iter().map(|(key, _)| key.into()).collect::<Vec<_>>();
    let SpanRow { stream, span } = row;
    match listing {
        Listing::Operations => {
            let service = stream.resource.attributes.get_str("service.name").unwrap_or_default();
            vec![AnyValue::Array(vec![service.into(), (*span.name).into(), i64::from(span.kind).into()])]
        }
        Listing::SpanKeys => keys(&span.attributes),
        Listing::EventKeys => span.events.iter().flat_map(|event| keys(&event.attributes)).collect(),
        Listing::LinkKeys => span.links.iter().flat_map(|link| keys(&link.attributes)).collect(),
        Listing::Values(key) => {
            span.attributes.iter().filter(|pair| pair.0 == key).map(|pair| pair.1.clone()).collect()
        }
    }
}

#[tokio::test]
async fn segment_without_filters_lists_operations_without_scanning() {
    let mut world = dataset::world(1);
    let store = world.open().await;
    let request = dataset::request(&world.random, Signal::Traces, 300, Bodies::Mixed);
    world.append(&store, &request).await;
    store.flush().await.unwrap();
    let pin = store.pin();
    let scope = scope();
    let budget = ScanBudget::unlimited();
    assert!(pin.shard_bytes().values().sum::<u64>() < 256 << 10);
    let (found, rest) = pin.span_dictionary(&scope, &budget, &Listing::Operations).unwrap();
    assert!(!found.is_empty());
    assert_eq!(reads::spans(&pin, &reads::request(Signal::Traces, &scope, &rest), &budget), []);
}

#[tokio::test]
async fn dictionaries_and_residual_scan_give_exact_listings() {
    let mut world = dataset::world(1);
    let store = world.open().await;
    let mut all = Vec::new();
    // A segment with dictionaries and two tenants, a segment without dictionaries, and a memtable.
    for (count, tenant, is_flushed) in
        [(50, "other", false), (2000, "default", true), (30, "default", true), (20, "default", false)]
    {
        let mut request = dataset::request(&world.random, Signal::Traces, count, Bodies::Mixed);
        request.tenant = Tenant::new(tenant);
        for (shard, rows) in &mut request.parts {
            let Rows::Traces(rows) = rows else { unreachable!() };
            for row in rows {
                let tenth = (row.span.start_time_unix_nano - START) * 10 / Window::NANOS;
                row.span.name = format!("{count} {}", shard.0).into();
                row.span.attributes.0.push(("origin".into(), format!("{} {tenth}", row.span.name).into()));
                all.extend((tenant == "default").then(|| (*shard, row.clone())));
            }
        }
        world.append(&store, &request).await;
        if is_flushed {
            store.flush().await.unwrap();
        }
    }
    let one_shard = ScanScope { shards: Arc::new([Shard(1)].into()), ..scope() };
    for scope in [scope(), one_shard, ScanScope { time_unix_nano: 0..START + Window::NANOS / 4, ..scope() }] {
        let values =
            ["origin", "status", "double", "absent", "session"].map(|key| Listing::Values(key.into()));
        for listing in [Listing::Operations, Listing::SpanKeys, Listing::EventKeys, Listing::LinkKeys]
            .iter()
            .chain(&values)
        {
            let pin = store.pin();
            let budget = ScanBudget::unlimited();
            let (mut found, rest) = pin.span_dictionary(&scope, &budget, listing).unwrap();
            let request = ScanRequest {
                deduplication: Deduplication::Off,
                ..reads::request(Signal::Traces, &scope, &rest)
            };
            found.extend(reads::spans(&pin, &request, &budget).iter().flat_map(|row| entries(row, listing)));
            let in_scope = all.iter().filter(|(shard, row)| {
                scope.shards.contains(shard) && scope.time_unix_nano.contains(&row.span.start_time_unix_nano)
            });
            let expected: BTreeSet<_> =
                in_scope.flat_map(|(_, row)| entries(row, listing)).map(|entry| bits(&entry)).collect();
            assert!(found.iter().map(bits).collect::<BTreeSet<_>>() == expected, "{listing:?} in {scope:?}");
            if scope.time_unix_nano.end == u64::MAX {
                let is_overflowed = *listing == Listing::Values("session".into());
                assert_eq!(
                    budget.profile().count(Counter::SegmentsPruned),
                    u64::from(!is_overflowed),
                    "{listing:?}"
                );
            }
        }
    }
}
