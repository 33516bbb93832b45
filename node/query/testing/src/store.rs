//! A real store for differential tests: indexed segments with small pages, a memtable, and duplicates of both.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::{RecordClassifier, RequestId, Rows, Shard, Tenant, Window};
use oteld_columnar::scan::ScanBudget;
use oteld_env::{Env, Random};
use oteld_query_foundation::{LeafContext, Limits};
use oteld_store::{Store, StoreOptions};

use crate::pick;

/// The time at which test data begins, in Unix nanoseconds. It is the start of a window.
pub const START: u64 = 235_000 * Window::NANOS;
pub const SHARDS: u32 = 24;
/// The first so many shards have all their rows in one segment.
pub const UNSPLIT_SHARDS: u32 = 4;

/// A store in a temporary directory, which flushes and compacts only on request.
pub struct TestStore {
    pub store: Store,
    _dir: tempfile::TempDir,
}

impl TestStore {
    pub async fn empty() -> Self {
        TestStore::open(None).await
    }

    /// Opens an empty store. Tests of logs pass the classifier that a node would use.
    pub async fn open(record_classifier: Option<RecordClassifier>) -> Self {
        TestStore::with_options(StoreOptions { record_classifier, ..StoreOptions::default() }).await
    }

    /// Opens an empty store with the hooks of `options`.
    pub async fn with_options(options: StoreOptions) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            dir: dir.path().to_owned(),
            min_free_bytes: 0,
            background: false,
            compact_fan_in: 2,
            ..options
        };
        TestStore { store: Store::open(Env::real(), options).await.unwrap(), _dir: dir }
    }

    /// Appends one request to the memtable.
    pub async fn append(&self, request: RequestId, parts: impl IntoIterator<Item = (Shard, Rows)>) {
        self.append_to(&Tenant::default(), request, parts).await;
    }

    pub async fn append_to(
        &self,
        tenant: &Tenant,
        request: RequestId,
        parts: impl IntoIterator<Item = (Shard, Rows)>,
    ) {
        let part =
            |(shard, rows)| PartRows { request, digest: 1, tenant: tenant.clone(), shard, epoch: 0, rows };
        let parts: Vec<PartRows> = parts.into_iter().map(part).collect();
        let batch = Batch::encode(parts[0].rows.signal(), parts);
        self.store.append(&batch, &(0..batch.parts().len()).collect::<Vec<_>>()).await.unwrap();
    }

    pub async fn new(random: &Random, chunks: impl IntoIterator<Item = (Shard, Rows)>) -> Self {
        TestStore::empty().await.fill(random, chunks).await
    }

    /// Distributes `chunks` over two segments and the memtable, and stores some of them twice.
    pub async fn fill(self, random: &Random, chunks: impl IntoIterator<Item = (Shard, Rows)>) -> Self {
        let mut writes: [BTreeMap<Shard, Rows>; 3] = Default::default();
        for (shard, rows) in chunks {
            for _ in 0..pick(random, &[1, 1, 1, 1, 1, 2]) {
                // Some shards are only in the first segment.
                let write =
                    &mut writes[if shard.0 < UNSPLIT_SHARDS { 0 } else { pick(random, &[0, 0, 0, 1, 1, 2]) }];
                write.entry(shard).or_insert_with(|| Rows::new(rows.signal())).append(rows.clone());
            }
        }
        for (write, id) in writes.into_iter().zip(1..).filter(|(write, _)| !write.is_empty()) {
            self.store.flush().await.unwrap();
            self.append(RequestId(id), write).await;
        }
        self
    }

    /// Runs `leaf` on each of three partitions of the store.
    pub fn on_partitions<T, C: FromIterator<T>>(
        &self,
        budget: &ScanBudget,
        leaf: impl Fn(&LeafContext<'_>) -> T,
    ) -> C {
        let limits = &Limits::default();
        let shards = || Arc::new((0..SHARDS).map(Shard).collect());
        let share = |index| (0..SHARDS).skip(index).step_by(3).map(Shard).collect();
        let pins = (0..3).map(|index| self.store.pin().partition(index, 3, share(index)));
        pins.map(|pin| {
            leaf(&LeafContext { scan: &pin, tenant: Tenant::default(), shards: shards(), budget, limits })
        })
        .collect()
    }

    /// Runs `leaf` on each half of the shards.
    pub fn on_leaves<T, C: FromIterator<T>>(
        &self,
        budget: &ScanBudget,
        leaf: impl Fn(&LeafContext<'_>) -> T,
    ) -> C {
        let scan = &self.store.pin();
        let limits = &Limits::default();
        let halves = (0..2).map(|first| Arc::new((first..SHARDS).step_by(2).map(Shard).collect()));
        halves
            .map(|shards| leaf(&LeafContext { scan, tenant: Tenant::default(), shards, budget, limits }))
            .collect()
    }
}
