//! Tests of the bytes and the dependent round trips that scans of small tiered windows take with empty caches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_columnar::model::{
    ExponentialBuckets, ExponentialHistogram, MetricRow, Point, PointValue, Rows, Series, SeriesId, Shard,
    Signal, Tenant, Window,
};
use oteld_columnar::scan::{
    ColumnBatch, Flow, KeyPattern, Order, PointProjection, Predicate, Projection, QueryMemory, Scan,
    ScanBudget, ScanError, ScanRequest, ScanScope, SeriesSamples, TopLogs, ValueTest,
};
use oteld_env::{Objects, Random};
use oteld_store::Store;

use crate::dataset::{self, Bodies};
use crate::reads;
use crate::recorder::Recorder;
use crate::world::{Request, START, World};

const WINDOWS: u64 = 4;
const WINDOW_ROWS: usize = 3000;
const SHARDS: u32 = 32;
const SERIES_POINTS: u64 = 100;

/// A trace with one row in the second window and one in the third.
const TRACE_ID: [u8; 16] = [0x80; 16];

/// A store whose segments are all tiered.
struct ColdStore {
    store: Store,
    recorder: Arc<Recorder>,
    signal: Signal,
}

/// Moves the rows of `request` to a later window, and divides them in order among `shards` shards.
fn spread(request: &mut Request, window: u64, shards: u32, random: &Random) {
    let shift = window * Window::NANOS;
    let mut parts = BTreeMap::new();
    let mut index = 0;
    let mut next = || {
        index += 1;
        let trace_id =
            if index == 1 && (1..3).contains(&window) { TRACE_ID } else { random.next_u128().to_be_bytes() };
        (Shard((index - 1) * shards / WINDOW_ROWS as u32), trace_id)
    };
    for (_, rows) in request.parts.drain(..) {
        match rows {
            Rows::Logs(rows) => rows.into_iter().for_each(|mut row| {
                let (shard, trace_id) = next();
                row.record.time_unix_nano = row.record.effective_time_unix_nano() + shift;
                row.record.trace_id = trace_id;
                let Rows::Logs(part) = parts.entry(shard).or_insert(Rows::Logs(Vec::new())) else {
                    unreachable!()
                };
                part.push(row);
            }),
            Rows::Traces(rows) => rows.into_iter().for_each(|mut row| {
                let (shard, trace_id) = next();
                row.span.start_time_unix_nano += shift;
                row.span.end_time_unix_nano = row.span.start_time_unix_nano + 1000;
                row.span.trace_id = trace_id;
                let Rows::Traces(part) = parts.entry(shard).or_insert(Rows::Traces(Vec::new())) else {
                    unreachable!()
                };
                part.push(row);
            }),
            Rows::Metrics(_) => unreachable!(),
        }
    }
    request.parts = parts.into_iter().collect();
}

fn scope(shards: impl Iterator<Item = u32>) -> ScanScope {
    ScanScope { shards: Arc::new(shards.map(Shard).collect()), ..reads::scope() }
}

impl ColdStore {
    /// Fills a store, and restarts it to empty its caches. Metrics always have three shards.
    async fn new(signal: Signal, shards: u32) -> Self {
        Self::in_world(dataset::world(1), signal, shards).await
    }

    async fn in_world(mut world: World, signal: Signal, shards: u32) -> Self {
        let recorder = Recorder::attach(&mut world);
        let store = world.open().await;
        for window in 0..WINDOWS {
            let start = START + window * Window::NANOS;
            let request = if signal == Signal::Metrics {
                let request =
                    Request::sample(&world.random, signal, WINDOW_ROWS, start..start + Window::NANOS);
                Request { tenant: Tenant::default(), ..request }
            } else {
                let mut request = dataset::request(&world.random, signal, WINDOW_ROWS, Bodies::Plain);
                spread(&mut request, window, shards, &world.random);
                request
            };
            world.append(&store, &request).await;
        }
        store.flush().await.unwrap();
        store.set_cluster_id(7).await.unwrap();
        crate::tiering::tier(&store).await;
        store.close().await;
        let store = world.open().await;
        recorder.take();
        ColdStore { store, recorder, signal }
    }

    /// Scans `scope`, and returns the number of rows.
    fn scan(
        &self,
        scope: &ScanScope,
        predicate: &Predicate<'_>,
        mut read: impl FnMut(&mut ColumnBatch<'_>) -> Result<(), ScanError>,
    ) -> usize {
        let mut rows = 0;
        let request = ScanRequest::new(self.signal, scope, predicate);
        let mut visit = |mut batch: ColumnBatch<'_>| {
            read(&mut batch)?;
            rows += batch.len();
            Ok(Flow::Continue)
        };
        self.store.pin().scan(&request, &ScanBudget::unlimited(), &mut visit).unwrap();
        rows
    }

    /// Checks the downloads since the restart: their share of the tiered bytes, and the dependent round trips.
    #[track_caller]
    fn assert_at_most(&self, share_max: f64, round_trips_max: u8) {
        let downloads = self.recorder.take();
        let share = downloads.bytes as f64 / self.store.status().tiered_bytes as f64;
        let round_trips = downloads.round_trips;
        assert!(
            share > 0.0 && share <= share_max && round_trips <= round_trips_max,
            "{share:.3} in {round_trips}"
        );
    }
}

#[tokio::test]
async fn a_trace_by_id_takes_its_pages_in_two_round_trips() {
    let cold = ColdStore::new(Signal::Traces, SHARDS).await;
    let mut spans = 0;
    // The time range cuts through the first and the last window.
    let scope = ScanScope {
        time_unix_nano: START + Window::NANOS / 2..START + 7 * Window::NANOS / 2,
        ..scope(0..SHARDS)
    };
    let ids = BTreeSet::from([TRACE_ID]);
    let mut visit = |trace: Vec<_>| {
        spans += trace.len();
        ControlFlow::Continue(())
    };
    cold.store
        .pin()
        .traces_by_id(&scope, &ScanBudget::unlimited(), &ids, &Projection::ALL, &mut visit)
        .unwrap();
    assert_eq!(spans, 2);
    cold.assert_at_most(0.05, 2);
}

#[tokio::test]
async fn the_logs_of_a_trace_take_only_their_pages() {
    let cold = ColdStore::new(Signal::Logs, SHARDS).await;
    let rows = cold.scan(&scope(0..SHARDS), &Predicate::TraceIds([TRACE_ID].into()), |batch| {
        batch.retain(&batch.trace_ids()?.iter().map(|id| *id == TRACE_ID).collect::<Vec<_>>());
        Ok(batch.logs(&Projection::ALL).map(drop)?)
    });
    assert_eq!(rows, 2);
    cold.assert_at_most(0.06, 6);
}

#[tokio::test]
async fn a_selective_scan_takes_only_its_columns() {
    let cold = ColdStore::new(Signal::Logs, SHARDS).await;
    let predicate = Predicate::Attribute(KeyPattern::exact("status"), ValueTest::Equals("101"));
    assert!(cold.scan(&scope(0..SHARDS), &predicate, |batch| Ok(batch.times().map(drop)?)) > WINDOW_ROWS / 2);
    cold.assert_at_most(0.05, 6);
}

#[tokio::test]
async fn a_full_scan_takes_only_its_columns_of_large_pages() {
    for signal in [Signal::Logs, Signal::Traces] {
        for (shards, share_max) in [(2, 0.25), (SHARDS, 0.95)] {
            let cold = ColdStore::new(signal, shards).await;
            let rows = cold.scan(&scope(0..shards), &Predicate::True, |batch| {
                Ok(batch.attribute("status").map(drop)?)
            });
            assert_eq!(rows, WINDOWS as usize * WINDOW_ROWS);
            cold.assert_at_most(share_max, 12);
        }
    }
}

#[tokio::test]
async fn span_deduplication_does_not_reload_metadata_for_each_shard() {
    let mut world = dataset::world(1);
    world.options.segment_cache_bytes_max = 0;
    let cold = ColdStore::in_world(world, Signal::Traces, SHARDS).await;
    let rows = cold.scan(&scope(0..SHARDS), &Predicate::True, |_| Ok(()));
    assert_eq!(rows, WINDOWS as usize * WINDOW_ROWS);
    // One read per page is for its trace ids. Each load of a stream dictionary is another.
    let pages = WINDOWS * u64::from(SHARDS);
    let reads = cold.recorder.take().reads;
    assert!((pages..pages + pages / 4).contains(&reads), "{reads} reads of {pages} pages");
}

#[tokio::test]
async fn a_node_fetches_only_the_pages_of_its_shards() {
    let cold = ColdStore::new(Signal::Logs, SHARDS).await;
    cold.scan(&scope((0..SHARDS).step_by(4)), &Predicate::True, |batch| {
        Ok(batch.logs(&Projection::ALL).map(drop)?)
    });
    cold.assert_at_most(0.3, 5);

    let cold = ColdStore::new(Signal::Metrics, SHARDS).await;
    let budget = ScanBudget::unlimited();
    let mut visit = |_: SeriesSamples<'_>| ControlFlow::Continue(());
    let mut select = |_: &Series| true;
    cold.store
        .pin()
        .samples(&scope(0..1), &budget, PointProjection::Values, &mut select, &mut visit)
        .unwrap();
    cold.assert_at_most(0.7, 1);
}

/// The distance between the ids of the series of [`histograms`].
const ID_STEP: u128 = u128::MAX / SHARDS as u128;

/// Returns a request with [`SHARDS`] series in `shards` shards. The histograms from series `first_large` on take 2 kB each.
fn histograms(random: &Random, shards: u32, first_large: u32) -> Request {
    let sample = Request::sample(random, Signal::Metrics, 1, START..START + 1);
    let (_, Rows::Metrics(rows)) = &sample.parts[0] else { unreachable!() };
    let points = |number: u32| {
        let series =
            Arc::new(Series { id: SeriesId(u128::from(number) * ID_STEP), ..Series::clone(&rows[0].series) });
        let bucket_counts = vec![1; if number < first_large { 1 } else { 250 }];
        let positive = ExponentialBuckets { offset: 0, bucket_counts };
        let value = PointValue::ExponentialHistogram(Box::new(ExponentialHistogram {
            positive,
            ..Default::default()
        }));
        let row = |index| MetricRow {
            series: series.clone(),
            point: Point { time_unix_nano: START + index, value: value.clone(), ..rows[0].point.clone() },
        };
        Vec::from_iter((0..SERIES_POINTS).map(row))
    };
    let part = |shard| {
        (Shard(shard), Rows::Metrics((shard..SHARDS).step_by(shards as usize).flat_map(&points).collect()))
    };
    Request { tenant: Tenant::default(), parts: (0..shards).map(part).collect(), ..sample }
}

#[tokio::test]
async fn large_histograms_are_scanned_within_the_memory_limit() {
    // With the smaller limit, some passes are complete before the scan meets a large point.
    let cases = [
        (SHARDS, 0, 2 << 20),
        (SHARDS, 0, 600 << 10),
        (SHARDS, 24, 600 << 10),
        (1, 0, 2 << 20),
        (2, 24, 2 << 20),
    ];
    for (shards, first_large, memory_bytes) in cases {
        let check = |store: &Store| {
            let memory = Arc::new(QueryMemory::new("test", memory_bytes));
            let budget = ScanBudget::with_memory(u64::MAX, u64::MAX, memory);
            let mut found = Vec::new();
            let mut visit = |samples: SeriesSamples<'_>| {
                found.push(((samples.series.id.0 / ID_STEP) as u32, samples.rows().len() as u64));
                ControlFlow::Continue(())
            };
            let scope = scope(0..SHARDS);
            store
                .pin()
                .samples(&scope, &budget, PointProjection::Values, &mut |_: &Series| true, &mut visit)
                .unwrap();
            found.sort_unstable();
            assert_eq!(found, Vec::from_iter((0..SHARDS).map(|shard| (shard, SERIES_POINTS))));
        };
        let mut world = dataset::world(1);
        Recorder::attach(&mut world);
        let store = world.open().await;
        world.append(&store, &histograms(&world.random, shards, first_large)).await;
        check(&store);
        store.flush().await.unwrap();
        check(&store);
        store.set_cluster_id(7).await.unwrap();
        crate::tiering::tier(&store).await;
        check(&store);
    }
}

#[tokio::test]
async fn a_lost_object_beyond_the_cutoff_does_not_fail_a_scan() {
    let cold = ColdStore::new(Signal::Logs, SHARDS).await;
    let objects = &cold.recorder;
    objects.remove(&objects.list(&format!("{:032x}", 7)).unwrap()[0].name).unwrap();
    let budget = ScanBudget::unlimited();
    let scope = scope(0..SHARDS);
    let predicate = Predicate::stream("all", |_| true);
    let request =
        ScanRequest { order: Order::NewestFirst, ..ScanRequest::new(Signal::Logs, &scope, &predicate) };
    for (limit, is_ok) in [(10, true), (WINDOWS as usize * WINDOW_ROWS, false)] {
        let mut top = TopLogs::new(request.order, limit, &budget);
        assert_eq!(cold.store.pin().scan(&request, &budget, &mut |batch| top.add(batch)).is_ok(), is_ok);
    }
}
