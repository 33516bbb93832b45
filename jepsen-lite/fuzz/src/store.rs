//! Loads batches and files into a store on a simulated disk, then scans, flushes and compacts it.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use oteld_columnar::batch::Batch;
use oteld_columnar::model::{Series, Shard, Signal, Tenant};
use oteld_columnar::scan::*;
use oteld_env::{Disk, Env, Random, SimDisk, Tasks};
use oteld_query::logql::LEVEL_CLASSIFIER;
use oteld_store::segment::Segment;
use oteld_store::{OpenError, Pin, SegmentOffer, Source, Store, StoreOptions};

use crate::dataset;
use crate::query::{budget, search};

/// Path prefixes for [`newest_file`] and [`recover`].
pub const WAL: &str = "/store/wal/";
pub const MANIFEST: &str = "/store/manifest";

const DIRECTORIES: [&str; 3] = ["/store", "/store/wal", "/store/segments"];

/// The files of a store that has rows of each signal in a segment and in the WAL.
static FILES: LazyLock<BTreeMap<PathBuf, Vec<u8>>> = LazyLock::new(|| {
    let disk = disk();
    block_on(async {
        let store = open(disk.clone()).await.expect("an empty store opens");
        for request in [1, 2] {
            store.flush().await.expect("valid rows");
            for signal in Signal::ALL {
                let batch = dataset::batch(request, dataset::rows(signal, request, 1));
                store.append(&batch, &[0]).await.expect("a valid batch");
            }
        }
        let paths = DIRECTORIES.iter().flat_map(|dir| disk.list(Path::new(dir)).expect("a store directory"));
        paths.filter_map(|path| Some((path.clone(), disk.read(&path).ok()?))).collect()
    })
});

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime without I/O").block_on(future)
}

pub fn disk() -> Arc<dyn Disk> {
    let disk = SimDisk::new(Random::from_seed(1), 1 << 30);
    DIRECTORIES.iter().for_each(|dir| disk.create_dir_all(Path::new(dir)).expect("an empty disk"));
    Arc::new(disk)
}

pub async fn open(disk: Arc<dyn Disk>) -> Result<Store, OpenError> {
    static ENV: LazyLock<Env> = LazyLock::new(Env::real);
    let options = StoreOptions {
        dir: DIRECTORIES[0].into(),
        wal_file_bytes: 8 << 10,
        min_free_bytes: 0,
        background: false,
        record_classifier: Some(LEVEL_CLASSIFIER),
        full_compaction_after: Duration::ZERO,
        ..StoreOptions::default()
    };
    Store::open(Env { disk, random: Random::from_seed(1), tasks: Tasks::inline(), ..ENV.clone() }, options)
        .await
}

fn write(disk: &dyn Disk, path: &Path, bytes: &[u8]) {
    disk.open(path, true).and_then(|file| file.write_all_at(0, bytes)).expect("a disk without faults");
}

/// Decodes a batch and appends it, as a replica does.
pub fn batch(data: &[u8]) {
    let Ok(batch) = Batch::parse(data.to_vec().into()) else { return };
    let parts: Vec<usize> = (0..batch.parts().len()).collect();
    let _ = batch.decode_parts(&parts);
    let _ = batch.select(&parts[parts.len() / 2..]);
    block_on(async {
        let store = open(disk()).await.expect("an empty store opens");
        let _ = store.append(&batch, &parts).await;
        exercise(store).await;
    });
}

/// Returns the path and the valid content of the file that [`recover`] replaces.
pub fn newest_file(prefix: &str) -> (&'static PathBuf, &'static Vec<u8>) {
    FILES.iter().rfind(|(path, _)| path.to_string_lossy().starts_with(prefix)).expect("a file of the store")
}

/// Opens a store after replacing its newest file whose path starts with `prefix`.
pub fn recover(prefix: &str, data: &[u8]) {
    let disk = disk();
    let (replaced, _) = newest_file(prefix);
    FILES.iter().for_each(|(path, bytes)| write(&*disk, path, if path == replaced { data } else { bytes }));
    block_on(async {
        if let Ok(store) = open(disk).await {
            exercise(store).await;
        }
    });
}

/// Decodes the pages of a segment and installs it, as a replica does during catch-up.
pub fn segment(data: &[u8]) {
    let disk = disk();
    let path = Path::new("/store/input");
    write(&*disk, path, data);
    let Ok(segment) = Segment::open(disk.clone(), path) else { return };
    let _ = (segment.ids(), segment.requests(), segment.size_breakdown());
    (0..segment.pages().len()).for_each(|index| drop(segment.page(index)));
    block_on(async {
        let store = open(disk).await.expect("an empty store opens");
        let _ = install(&store, &segment, data).await;
        exercise(store).await;
    });
}

async fn install(store: &Store, segment: &Segment, data: &[u8]) -> Result<(), Box<dyn Error>> {
    let info = segment.info().clone();
    let mut incoming = store.receive(info.clone()).await?.ok_or("already received")?;
    incoming.write(data)?;
    incoming.finish()?;
    let shards = info.shards.iter().copied().collect();
    let tenants = vec![Tenant::default()];
    let offer = SegmentOffer {
        id: 1,
        level: 0,
        info,
        tenants,
        dropped: Vec::new(),
        object: None,
        is_lost: false,
        may_have_duplicates: false,
        may_have_deleted_rows: false,
        deduplicated_unix_nano: 0,
    };
    let source = Source { replica: store.replica(), held: store.published(), shards: BTreeMap::new() };
    store.install_received(vec![offer], &shards, &store.dropped_before(&shards), source).await?;
    Ok(())
}

async fn exercise(store: Store) {
    scan(&store.pin());
    search(&store.pin());
    let _ = (store.status(), store.flush().await, store.compact().await);
    store.close().await;
}

fn scan(pin: &Pin) {
    let shards = Arc::new([Shard(0), Shard(1)].into());
    let scope = &ScanScope { tenant: Tenant::default(), shards, time_unix_nano: 0..u64::MAX };
    let budget = &budget();
    let _ = pin.samples(scope, budget, PointProjection::All, &mut |_: &Series| true, &mut |samples| {
        samples.points().for_each(drop);
        ControlFlow::Continue(())
    });
    let _ = read_logs(pin, scope, budget, Order::NewestFirst, 10);
    let _ = pin.span_dictionary(scope, budget, &Listing::Values("row".into()));
    let predicates = [
        Predicate::True,
        Predicate::Body(SubstringFilter::Contains("connection refused".into())),
        Predicate::Attribute(KeyPattern::exact("user"), ValueTest::Equals("a")),
    ];
    let mut trace_ids = BTreeSet::new();
    for signal in [Signal::Logs, Signal::Traces] {
        for predicate in &predicates {
            let _ = pin.scan(&ScanRequest::new(signal, scope, predicate), budget, &mut |batch| {
                let _ = (batch.times(), batch.streams());
                if signal == Signal::Logs {
                    let _ = (batch.bodies(), batch.body_lengths(), batch.record_classes(LEVEL_CLASSIFIER));
                } else {
                    let _ = (batch.durations(), batch.are_roots(), batch.kinds());
                    trace_ids.extend(batch.trace_ids()?.pop());
                }
                batch.attribute_keys()?.iter().take(4).for_each(|key| drop(batch.attribute(key)));
                Ok(Flow::Continue)
            });
        }
    }
    let _ = pin.traces_by_id(scope, budget, &trace_ids, &Projection::ALL, &mut |_| ControlFlow::Continue(()));
}
