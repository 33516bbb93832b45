//! The test fixture: a store on a simulated disk, and a simple reference model of its expected contents.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;
use std::sync::Arc;

use memchr::memmem::Finder;
use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::column::canonical::{delta_amount, row_bytes, value_bytes};
use oteld_columnar::model::sample::Sample;
use oteld_columnar::model::{
    AnyValue, LogRow, MetricRow, RequestId, Rows, Series, Shard, Signal, SpanRow, Stream, Tenant, Window,
};
use oteld_columnar::scan::{
    Deduplication, Flow, KeyPattern, Order, PointProjection, Predicate, Projection, RowSet, Scan, ScanBudget,
    ScanRequest, ScanScope, TextFilter, TopLogs, ValueTest,
};
use oteld_env::{Clock, Env, Net, ObjectStores, Random, SimDisk, Tasks};
use oteld_store::{AppendError, AppendOutcome, Floors, OpenError, Store, StoreOptions, TailEntry, TailError};
use oteld_types::LogPrefix;

use crate::reads;

pub(crate) const SHARDS: u32 = 3;
/// The earliest event time used in tests, in Unix nanoseconds.
pub(crate) const START: u64 = 1000 * Window::NANOS;

/// A test write request, split into one part per shard.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) signal: Signal,
    pub(crate) id: RequestId,
    pub(crate) tenant: Tenant,
    pub(crate) parts: Vec<(Shard, Rows)>,
}

impl Request {
    /// Generates a request of random rows with event times in `time`.
    pub(crate) fn sample(random: &Random, signal: Signal, rows: usize, time: Range<u64>) -> Request {
        let id = RequestId(random.next_u128());
        let tenant = Tenant::new(if random.in_range(0..4) == 0 { "other" } else { "default" });
        let sample = Sample { tenant: tenant.clone(), time_unix_nano: time, request: id };
        Request { signal, id, tenant, parts: split(sample.rows(random, signal, rows)) }
    }

    pub(crate) fn digest(&self) -> u64 {
        self.id.0 as u64
    }

    /// Returns the request parts whose shard satisfies `take`, ready to encode into a batch.
    pub(crate) fn part_rows(&self, take: impl Fn(Shard) -> bool) -> Vec<PartRows> {
        let parts = self.parts.iter().filter(|(shard, _)| take(*shard));
        parts
            .map(|(shard, rows)| PartRows {
                request: self.id,
                digest: self.digest(),
                tenant: self.tenant.clone(),
                shard: *shard,
                epoch: 1,
                rows: rows.clone(),
            })
            .collect()
    }

    pub(crate) fn batch(&self) -> Batch {
        Batch::encode(self.signal, self.part_rows(|_| true))
    }
}

/// Partitions rows into shards by series, stream or trace id.
pub(crate) fn split(rows: Rows) -> Vec<(Shard, Rows)> {
    let mut parts: BTreeMap<Shard, Rows> = BTreeMap::new();
    let signal = rows.signal();
    let mut part = |n: u128, push: &mut dyn FnMut(&mut Rows)| {
        let shard = Shard((n % u128::from(SHARDS)) as u32);
        push(parts.entry(shard).or_insert_with(|| Rows::new(signal)));
    };
    match rows {
        Rows::Metrics(rows) => rows.into_iter().for_each(|row| {
            part(row.series.id.0, &mut |part| {
                let Rows::Metrics(rows) = part else { unreachable!() };
                rows.push(row.clone());
            });
        }),
        Rows::Logs(rows) => rows.into_iter().for_each(|row| {
            part(row.stream.id.0, &mut |part| {
                let Rows::Logs(rows) = part else { unreachable!() };
                rows.push(row.clone());
            });
        }),
        Rows::Traces(rows) => rows.into_iter().for_each(|row| {
            part(u128::from_le_bytes(row.span.trace_id), &mut |part| {
                let Rows::Traces(rows) = part else { unreachable!() };
                rows.push(row.clone());
            });
        }),
    }
    parts.into_iter().collect()
}

/// The rows of one request that belong to one shard.
pub(crate) type Part = (Signal, Tenant, Shard, Rows);

/// A simulated disk, and a reference model of the data that a store on it has acknowledged.
pub(crate) struct World {
    pub(crate) disk: SimDisk,
    pub(crate) random: Random,
    pub(crate) options: StoreOptions,
    /// The reference model: the request parts that scans must return.
    pub(crate) held: Vec<Part>,
    /// Hashes of the series and stream definitions already sent. Later batches omit them, as a front node
    /// would.
    sent: BTreeSet<u128>,
}

/// Maps each shard to epoch 1, the epoch at which test stores join the shard's replica set.
pub(crate) fn members(shards: &BTreeSet<Shard>) -> BTreeMap<Shard, u64> {
    shards.iter().map(|shard| (*shard, 1)).collect()
}

impl World {
    pub(crate) fn new(seed: u64) -> World {
        let random = Random::from_seed(seed);
        let options = StoreOptions {
            dir: PathBuf::from("/data"),
            wal_file_bytes: 64 << 10,
            wal_retention_bytes: 64 << 10,
            memtable_bytes_max: 1 << 20,
            min_free_bytes: 1 << 10,
            definitions_bytes_max: 8 << 10,
            // Even seeds disable the segment metadata cache.
            segment_cache_bytes_max: seed as usize % 2 * (64 << 20),
            compact_fan_in: 3,
            deletion_matcher: Some(crate::deletion::match_rows),
            background: false,
            ..StoreOptions::default()
        };
        let disk = SimDisk::new(Random::from_seed(seed ^ 1), 1 << 30);
        World { disk, random, options, held: Vec::new(), sent: BTreeSet::new() }
    }

    pub(crate) fn env(&self) -> Env {
        Env {
            clock: Clock::real(),
            random: self.random.clone(),
            disk: Arc::new(self.disk.clone()),
            net: Net::Tcp,
            peer_tls: None,
            tasks: Tasks::inline(),
            stages: Arc::default(),
            objects: ObjectStores::default(),
        }
    }

    pub(crate) async fn try_open(&self) -> Result<Store, OpenError> {
        Store::open(self.env(), self.options.clone()).await
    }

    pub(crate) async fn open(&self) -> Store {
        self.try_open().await.unwrap()
    }

    /// A request of random size and signal, within a few time windows.
    pub(crate) fn request(&self) -> Request {
        let signal = Signal::ALL[self.random.in_range(0..3) as usize];
        let start = START + self.random.in_range(0..3) * Window::NANOS / 2;
        let rows = self.random.in_range(1..8) as usize;
        Request::sample(&self.random, signal, rows, start..start + Window::NANOS / 2)
    }

    /// Adds all parts of a request to the reference model.
    pub(crate) fn hold(&mut self, request: &Request) {
        for (shard, rows) in &request.parts {
            self.held.push((request.signal, request.tenant.clone(), *shard, rows.clone()));
        }
    }

    /// Appends a new request to the store and to the reference model.
    pub(crate) async fn append(&mut self, store: &Store, request: &Request) {
        let parts: Vec<usize> = (0..request.parts.len()).collect();
        let batch = Batch::encode(request.signal, request.part_rows(|_| true));
        let lean = Batch::parse(batch.bytes_for(&|hash| self.sent.contains(&hash))).unwrap();
        let outcome = match store.append(&lean, &parts).await {
            Err(AppendError::MissingDefinitions(missing)) => {
                assert!(missing.iter().all(|hash| self.sent.contains(hash)));
                store.append(&batch, &parts).await
            }
            outcome => outcome,
        };
        let outcome = outcome.unwrap();
        assert!(outcome.iter().all(|part| *part == AppendOutcome::Applied), "{outcome:?}");
        self.sent.extend(batch.definition_hashes());
        self.hold(request);
    }

    /// Asserts that the [`Scan`] methods agree with the reference model, over a full and a narrow scope.
    pub(crate) fn check(&self, scan: &dyn Scan) {
        let shards = |range: Range<u32>| Arc::new(range.map(Shard).collect::<BTreeSet<_>>());
        for tenant in [Tenant::default(), Tenant::new("other")] {
            let narrow = START + Window::NANOS / 3..START + Window::NANOS;
            for (shards, time_unix_nano) in [(shards(0..SHARDS), 0..u64::MAX), (shards(1..2), narrow)] {
                let scope = ScanScope { tenant: tenant.clone(), shards, time_unix_nano };
                let expected = answers(&self.model(&scope), &scope);
                let found = answers(scan, &scope);
                for ((name, expected), (_, found)) in expected.iter().zip(&found) {
                    // A span superseded by another with the same id may still have its stream listed.
                    let is_enough = *name == "span streams" && expected.iter().all(|id| found.contains(id));
                    assert!(
                        is_enough || expected == found,
                        "{name}: expected {} rows, found {}",
                        expected.len(),
                        found.len()
                    );
                }
            }
        }
    }

    /// Returns the expected rows in `scope`, deduplicated by key with the greatest value winning.
    fn model(&self, scope: &ScanScope) -> RowSet {
        let mut points: BTreeMap<_, (Shard, MetricRow)> = BTreeMap::new();
        let mut logs: BTreeMap<_, (Shard, LogRow)> = BTreeMap::new();
        let mut spans: BTreeMap<_, (Shard, SpanRow)> = BTreeMap::new();
        for (_, tenant, shard, rows) in &self.held {
            if *tenant != scope.tenant {
                continue;
            }
            for index in 0..rows.len() {
                let start = rows.event_time_unix_nano(index);
                let last = rows.last_time_unix_nano(index);
                if start >= scope.time_unix_nano.end || last < scope.time_unix_nano.start {
                    continue;
                }
                match rows {
                    Rows::Metrics(rows) => {
                        let row = &rows[index];
                        let amount = delta_amount(row.series.metric.kind, &row.point);
                        greatest(
                            &mut points,
                            (row.series.id, row.point.time_unix_nano, amount),
                            *shard,
                            row,
                            |r| value_bytes(r),
                        );
                    }
                    Rows::Logs(rows) => {
                        let row = &rows[index];
                        greatest(&mut logs, (row.request, row.ordinal), *shard, row, |r| value_bytes(r));
                    }
                    Rows::Traces(rows) => {
                        let row = &rows[index];
                        let key = (row.span.trace_id, row.span.identity());
                        greatest(&mut spans, key, *shard, row, |r| value_bytes(r));
                    }
                }
            }
        }
        let mut set = RowSet::default();
        points.into_values().for_each(|(shard, row)| set.add(&scope.tenant, shard, Rows::Metrics(vec![row])));
        logs.into_values().for_each(|(shard, row)| set.add(&scope.tenant, shard, Rows::Logs(vec![row])));
        spans.into_values().for_each(|(shard, row)| set.add(&scope.tenant, shard, Rows::Traces(vec![row])));
        set
    }
}

fn greatest<K: Ord, R: Clone>(
    rows: &mut BTreeMap<K, (Shard, R)>,
    key: K,
    shard: Shard,
    row: &R,
    value: impl Fn(&R) -> Vec<u8>,
) {
    if rows.get(&key).is_none_or(|(_, held)| value(held) < value(row)) {
        rows.insert(key, (shard, row.clone()));
    }
}

/// Span predicates, each paired with an equivalent check on a materialized row.
type Conditions = [(Predicate<'static>, fn(&SpanRow) -> bool); 4];

fn conditions() -> Conditions {
    let is_even = || Predicate::stream("with an even id", |stream| stream.id.0.is_multiple_of(2));
    [
        (Predicate::Attribute(KeyPattern::exact("a"), ValueTest::Range(1.0..=f64::INFINITY)), |row| {
            row.span
                .attributes
                .iter()
                .any(|pair| matches!(pair, ("a", AnyValue::String(_) | AnyValue::Int(1..))))
        }),
        (Predicate::all([is_even(), Predicate::Level(2..=2)]), |row| {
            row.stream.id.0.is_multiple_of(2) && row.span.status_code == 2
        }),
        (Predicate::any([is_even(), Predicate::Level(1..=1)]), |row| {
            row.stream.id.0.is_multiple_of(2) || row.span.status_code == 1
        }),
        (Predicate::Duration(0.0..=4e9), |row| reads::duration(&row.span) <= 4_000_000_000),
    ]
}

/// Named scan results.
type Answers = Vec<(&'static str, Vec<Vec<u8>>)>;

/// Returns the result of each [`Scan`] method as canonical bytes, so that NaNs compare equal.
fn answers(scan: &dyn Scan, scope: &ScanScope) -> Answers {
    let budget = ScanBudget::unlimited();
    let mut answers = Vec::new();
    let some = |id: u128| !id.is_multiple_of(4);
    let series = scan.series(scope, &budget, &mut |series: &Series| some(series.id.0)).unwrap();
    answers.push(("series", series.iter().map(|series| series.id.0.to_be_bytes().to_vec()).collect()));
    for (name, projection) in [
        ("counts", PointProjection::Count),
        ("sums", PointProjection::Sum),
        ("buckets", PointProjection::Buckets),
        ("values", PointProjection::Values),
        ("metrics", PointProjection::All),
    ] {
        let mut points = BTreeMap::<_, Vec<_>>::new();
        scan.samples(scope, &budget, projection, &mut |series: &Series| some(series.id.0), &mut |found| {
            let row = |point| {
                row_bytes(&MetricRow { series: found.series.clone(), point: projection.apply(point) })
            };
            points.entry(found.series.id).or_default().extend(found.points().map(row));
            ControlFlow::Continue(())
        })
        .unwrap();
        answers.push((name, points.into_values().flatten().collect()));
    }
    for signal in [Signal::Logs, Signal::Traces] {
        let streams = scan.streams(signal, scope, &budget).unwrap();
        let name = if signal == Signal::Logs { "log streams" } else { "span streams" };
        answers.push((name, streams.iter().map(|stream| stream.id.0.to_be_bytes().to_vec()).collect()));
    }
    answers.extend(log_answers(scan, scope));
    answers.extend(trace_answers(scan, scope));
    answers
}

fn log_answers(scan: &dyn Scan, scope: &ScanScope) -> Answers {
    let budget = ScanBudget::unlimited();
    let mut answers = Answers::new();
    let is_selected = |stream: &Stream| !stream.id.0.is_multiple_of(4);
    let streams = || Predicate::stream("with some ids", |stream| is_selected(stream));
    for order in [Order::OldestFirst, Order::NewestFirst] {
        for limit in [5, usize::MAX] {
            let mut top = TopLogs::new(order, limit, &budget);
            let predicate = streams();
            let request = ScanRequest {
                order,
                deduplication: Deduplication::Off,
                ..reads::request(Signal::Logs, scope, &predicate)
            };
            scan.scan(&request, &budget, &mut |mut batch| {
                let column = batch.streams()?;
                let mask = column.indices.iter().map(|index| is_selected(column.streams[*index as usize]));
                batch.retain(&mask.collect::<Vec<_>>());
                top.add(batch)
            })
            .unwrap();
            answers.push(("ordered logs", top.into_rows().iter().map(row_bytes).collect()));
        }
    }
    let needle = Finder::new("e");
    let is_even = |line: &str| line.len().is_multiple_of(2);
    let line = TextFilter { needle: Some(&needle), needle_decides: false, matches: &is_even };
    let traces = BTreeSet::from([[0; 16], [1; 16]]);
    let matches = |row: &LogRow| {
        traces.contains(&row.record.trace_id)
            && !matches!(&row.record.body, AnyValue::String(line) if !is_even(line) || !line.contains('e'))
    };
    for (body, is_filtered) in [(false, false), (true, false), (true, true)] {
        let projection = Projection { body, fields: is_filtered, ..Projection::KEYS };
        let of_traces = is_filtered.then(|| Predicate::TraceIds(traces.clone()));
        let predicate = Predicate::all(of_traces.into_iter().chain([streams()]));
        let mut rows = Vec::new();
        scan.scan(&reads::request(Signal::Logs, scope, &predicate), &budget, &mut |mut batch| {
            if is_filtered && let Some(mask) = batch.search_bodies(line)? {
                batch.retain(&mask);
            }
            rows.extend(batch.logs(&projection)?);
            Ok(Flow::Continue)
        })
        .unwrap();
        rows.retain(|row| is_selected(&row.stream) && (!is_filtered || matches(row)));
        answers.push(("logs in any order", reads::sorted(rows.iter().map(row_bytes))));
    }
    answers
}

fn trace_answers(scan: &dyn Scan, scope: &ScanScope) -> Answers {
    let budget = ScanBudget::unlimited();
    let mut answers = Answers::new();
    let bytes = |traces: &[Vec<SpanRow>]| -> Vec<Vec<u8>> {
        traces.iter().map(|spans| spans.iter().flat_map(row_bytes).collect()).collect()
    };
    let narrow = Projection { attributes: Some(&|_| false), events: false, ..Projection::ALL };
    let mut ids = BTreeSet::from([[9; 16]]);
    for order in [Order::OldestFirst, Order::NewestFirst] {
        for projection in [&Projection::ALL, &narrow] {
            let traces = reads::traces(scan, scope, &budget, order, projection).unwrap();
            ids.extend(traces.iter().map(|spans| spans[0].span.trace_id));
            answers.push(("traces", bytes(&traces)));
        }
    }
    for (predicate, matches) in conditions() {
        let spans = reads::spans(scan, &reads::request(Signal::Traces, scope, &predicate), &budget);
        assert!(spans.iter().all(|row| ids.contains(&row.span.trace_id)), "a trace that is not in scope");
        // The result may include false positives.
        answers.push((
            "spans by predicate",
            reads::sorted(spans.iter().filter(|row| matches(row)).map(row_bytes)),
        ));
    }
    answers.push(("traces by id", bytes(&reads::traces_by_id(scan, scope, &budget, &ids, &Projection::ALL))));
    answers
}

/// Raises the retention floor of one tenant and signal.
pub(crate) async fn raise_floor(store: &Store, tenant: &Tenant, signal: Signal, unix_nano: u64) {
    let own = [(signal, [(tenant.clone(), unix_nano)].into())].into();
    store.raise_floors(Floors { own, ..Floors::default() }).await.unwrap();
}

/// Reads all log entries after `after`, in small pages.
pub(crate) async fn tail_all(
    store: &Store,
    mut after: LogPrefix,
    shards: &BTreeSet<Shard>,
) -> Result<Vec<TailEntry>, TailError> {
    let mut entries = Vec::new();
    loop {
        let page = store.tail(after, shards, 3).await?;
        entries.extend(page.entries);
        after = page.covered;
        if !page.has_more {
            assert_eq!(after, store.published());
            return Ok(entries);
        }
    }
}
