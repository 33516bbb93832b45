//! Golden tests: the store must read a checked-in data directory and its batches, and recognize their requests as
//! duplicates.
//!
//! After a format change, `cargo test -p oteld-store --test engine write_golden_files -- --ignored` adds the next directory.
//! If the last one has not been released, delete it first.

#![allow(clippy::disallowed_methods, reason = "copies files of the repository")]

mod indexed;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::column::canonical::row_bytes;
use oteld_columnar::model::sample::Sample;
use oteld_columnar::model::{
    AnyValue, MetricRow, PointValue, RequestId, ResetHint, Rows, Series, Shard, Signal, SpanRow,
    SparseHistogram, Tenant, Window,
};
use oteld_columnar::scan::{
    Deduplication, Flow, Order, PointProjection, Predicate, Projection, Scan, ScanBudget, ScanRequest,
    ScanScope, read_logs,
};
use oteld_env::{Env, Random};
use oteld_store::{AppendOutcome, FenceEntry, Store, StoreOptions};

const SHARDS: u32 = 2;
/// The earliest event time in the golden data. It can be fixed because these tests apply no retention.
const START: u64 = 235_000 * Window::NANOS;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn options(dir: PathBuf) -> StoreOptions {
    StoreOptions {
        dir,
        wal_file_bytes: 16 << 10,
        min_free_bytes: 0,
        background: false,
        record_classifier: Some(indexed::CLASSIFIER),
        // Treat every window as idle, so that compaction compresses its output.
        full_compaction_after: Duration::ZERO,
        ..StoreOptions::default()
    }
}

/// Summarizes a scan as one line per signal: the row count and the xxh3 hash of the rows' canonical bytes.
fn rows_of(scan: &dyn Scan) -> String {
    let scope = ScanScope {
        tenant: Tenant::default(),
        shards: Arc::new((0..SHARDS).map(Shard).collect()),
        time_unix_nano: 0..u64::MAX,
    };
    let budget = ScanBudget::unlimited();
    let mut rows: BTreeMap<&str, Vec<Vec<u8>>> = BTreeMap::new();
    // The scan visits series in an unspecified order.
    let mut by_series = BTreeMap::<_, Vec<_>>::new();
    scan.samples(&scope, &budget, PointProjection::All, &mut |_: &Series| true, &mut |found| {
        let row = |point| row_bytes(&MetricRow { series: found.series.clone(), point });
        by_series.entry(found.series.id).or_default().extend(found.points().map(row));
        ControlFlow::Continue(())
    })
    .unwrap();
    rows.insert("metrics", by_series.into_values().flatten().collect());
    let logs = read_logs(scan, &scope, &budget, Order::OldestFirst, usize::MAX).unwrap();
    rows.insert("logs", logs.iter().map(row_bytes).collect());
    let request = ScanRequest {
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Traces, &scope, &Predicate::True)
    };
    let mut ids = BTreeSet::new();
    let mut traces = Vec::new();
    scan.scan(&request, &budget, &mut |batch| {
        ids.extend(batch.trace_ids()?);
        Ok(Flow::Continue)
    })
    .unwrap();
    scan.traces_by_id(&scope, &budget, &ids, &Projection::ALL, &mut |trace| {
        traces.push(trace);
        ControlFlow::Continue(())
    })
    .unwrap();
    // One span was sent again with a later start. The summaries of the releases have only that version.
    assert_eq!(traces.iter_mut().map(remove_earlier_versions).sum::<usize>(), 1);
    traces.sort_by_key(|trace| trace.last().map(|row| row.span.start_time_unix_nano));
    rows.insert("traces", traces.iter().flatten().map(row_bytes).collect());
    rows.into_iter().fold(String::new(), |mut text, (signal, rows)| {
        let hash = xxhash_rust::xxh3::xxh3_128(&rows.concat());
        writeln!(text, "{signal} {} {hash:032x}", rows.len()).unwrap();
        text
    })
}

/// Removes the spans of a trace whose id and kind a later one has, and returns their number.
fn remove_earlier_versions(trace: &mut Vec<SpanRow>) -> usize {
    let key = |row: &SpanRow| (row.span.span_id, row.span.kind);
    let latest = BTreeMap::from_iter(trace.iter().map(|row| (key(row), row.span.start_time_unix_nano)));
    trace.extract_if(.., |row| row.span.start_time_unix_nano < latest[&key(row)]).count()
}

fn batch_file(signal: Signal, number: usize) -> String {
    format!("{}-{number}.batch", signal.name())
}

#[tokio::test(flavor = "multi_thread")]
async fn golden_files_are_read() {
    for version in 1..=fs::read_dir(folder()).unwrap().count() {
        check_files(&folder().join(version.to_string())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn newly_written_files_are_read() {
    let dir = tempfile::tempdir().unwrap();
    write_files(dir.path()).await;
    check_files(dir.path()).await;
}

async fn check_files(dir: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    copy(&dir.join("store"), scratch.path());
    let store = Store::open(Env::real(), options(scratch.path().to_owned())).await.unwrap();
    let expected = fs::read_to_string(dir.join("rows.txt")).unwrap();
    assert_eq!(rows_of(&store.pin()), expected, "{}", dir.display());
    indexed::check(&store.pin());
    assert_eq!(store.cluster_id(), Some(7));
    assert_eq!(store.entry(Shard(1)).map(|entry| entry.epoch), Some(3));
    for signal in Signal::ALL {
        for number in 0..2 {
            let bytes = fs::read(dir.join(batch_file(signal, number))).unwrap();
            let batch = Batch::parse(bytes.into()).unwrap();
            let parts: Vec<usize> = (0..batch.parts().len()).collect();
            let again = store.append(&batch, &parts).await.unwrap();
            assert_eq!(again, vec![AppendOutcome::Duplicate; parts.len()], "{signal:?} of {}", dir.display());
        }
    }
    // Rewrite the data with this build: flush the WAL, then compact old and new segments together.
    store.flush().await.unwrap();
    store.compact().await.unwrap();
    assert_eq!(rows_of(&store.pin()), expected, "{}, rewritten", dir.display());
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the files of a new version"]
async fn write_golden_files() {
    let version = fs::read_dir(folder()).unwrap().count() + 1;
    write_files(&folder().join(version.to_string())).await;
}

/// Writes a golden directory with two batches per signal, one flushed to a segment and one only in the WAL, and
/// with the segments of [`indexed`].
async fn write_files(dir: &Path) {
    // Retain only the small WAL files.
    let options = StoreOptions { wal_retention_bytes: 128 << 10, ..options(dir.join("store")) };
    let store = Store::open(Env::real(), options).await.unwrap();
    store.set_cluster_id(7).await.unwrap();
    store.raise_entries([(Shard(1), FenceEntry { epoch: 3, encoded: "entry".into() })].into()).await.unwrap();
    indexed::append(&store).await;
    store.flush().await.unwrap();
    let random = Random::from_seed(14);
    for number in 0..2 {
        for signal in Signal::ALL {
            let request = RequestId(random.next_u128());
            let sample =
                Sample { tenant: Tenant::default(), time_unix_nano: START..START + Window::NANOS, request };
            let part = |shard, rows: Rows| PartRows {
                request,
                digest: 1,
                tenant: Tenant::default(),
                shard: Shard(shard),
                epoch: 3,
                rows,
            };
            // All rows of a key are in one shard.
            let mut rows = sample.rows(&random, signal, if signal == Signal::Traces { 12 } else { 80 });
            if let Rows::Logs(rows) = &mut rows {
                // Enough lines of one format for a column with templates.
                for (number, row) in rows.iter_mut().enumerate() {
                    let line = format!("GET /items/{number} took {} ms", random.in_range(0..1 << 40));
                    row.record.body = AnyValue::String(line.into());
                }
                // Maps with their keys in different orders, for a field table.
                let order = AnyValue::KeyValues([("id", AnyValue::Int(7))].into_iter().collect());
                let mut members = [("order", order), ("verb", "get".into())];
                for row in &mut rows[..3] {
                    row.record.body = AnyValue::KeyValues(members.iter().cloned().collect());
                    members.reverse();
                }
            }
            if let Rows::Metrics(rows) = &mut rows {
                (1..4).for_each(|row| rows[row].point.value = native_histogram(row as f64));
            }
            let batch = Batch::encode(signal, vec![part(number as u32, rows)]);
            fs::write(dir.join(batch_file(signal, number)), batch.bytes()).unwrap();
            assert_eq!(store.append(&batch, &[0]).await.unwrap(), [AppendOutcome::Applied]);
        }
        if number == 0 {
            store.flush().await.unwrap();
            store.compact().await.unwrap();
        }
    }
    let shards: BTreeSet<Shard> = store.held_shards();
    assert_eq!(shards.len(), SHARDS as usize);
    fs::write(dir.join("rows.txt"), rows_of(&store.pin())).unwrap();
    store.close().await;
}

/// Returns a value that uses every column of native histograms.
fn native_histogram(count: f64) -> PointValue {
    PointValue::NativeHistogram(Box::new(SparseHistogram {
        schema: 3,
        reset_hint: ResetHint::Gauge,
        count: 4.0 * count,
        sum: -1.5,
        zero_threshold: 0.001,
        zero_count: count,
        positive: vec![(-2, count / 2.0), (70, count)],
        negative: vec![(1, 1.5 * count)],
        custom_bounds: vec![0.1, 2.5],
    }))
}
