//! A real store for differential tests: indexed segments with small pages, a memtable, and duplicates of both.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{
    AnyValue, Attributes, RecordClassifier, RequestId, Resource, Rows, Scope, Shard, Stream, Tenant, Window,
};
use oteld_columnar::scan::ScanBudget;
use oteld_env::{Env, Random};
use oteld_store::{Store, StoreOptions};

use crate::{LeafContext, Limits};

pub(crate) const START: u64 = 235_000 * Window::NANOS;
pub(crate) const SHARDS: u32 = 24;
pub(crate) const UNSPLIT_SHARDS: u32 = 4;

pub(crate) struct TestStore {
    pub(crate) store: Store,
    _dir: tempfile::TempDir,
}

impl TestStore {
    pub(crate) async fn empty() -> Self {
        TestStore::open(None).await
    }

    /// Opens an empty store. Tests of logs pass the classifier that a node would use.
    pub(crate) async fn open(record_classifier: Option<RecordClassifier>) -> Self {
        TestStore::with_options(StoreOptions { record_classifier, ..StoreOptions::default() }).await
    }

    /// Opens an empty store with the hooks of `options`.
    pub(crate) async fn with_options(options: StoreOptions) -> Self {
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
    pub(crate) async fn append(&self, request: RequestId, parts: impl IntoIterator<Item = (Shard, Rows)>) {
        self.append_to(&Tenant::default(), request, parts).await;
    }

    pub(crate) async fn append_to(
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

    pub(crate) async fn new(random: &Random, chunks: impl IntoIterator<Item = (Shard, Rows)>) -> Self {
        TestStore::empty().await.fill(random, chunks).await
    }

    /// Distributes `chunks` over two segments and the memtable, and stores some of them twice.
    pub(crate) async fn fill(self, random: &Random, chunks: impl IntoIterator<Item = (Shard, Rows)>) -> Self {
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

    /// Runs `leaf` on each of three log partitions.
    pub(crate) fn on_log_partitions<T, C: FromIterator<T>>(
        &self,
        budget: &ScanBudget,
        leaf: impl Fn(&LeafContext<'_>) -> T,
    ) -> C {
        let limits = &Limits::default();
        let shards = || Arc::new((0..SHARDS).map(Shard).collect());
        let share = |index| (0..SHARDS).skip(index).step_by(3).map(Shard).collect();
        let pins = (0..3).map(|index| self.store.pin().log_partition(index, 3, share(index)));
        pins.map(|pin| {
            leaf(&LeafContext { scan: &pin, tenant: Tenant::default(), shards: shards(), budget, limits })
        })
        .collect()
    }

    /// Runs `leaf` on each half of the shards.
    pub(crate) fn on_leaves<T, C: FromIterator<T>>(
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

pub(crate) fn pick<T: Clone>(random: &Random, items: &[T]) -> T {
    items[random.in_range(0..items.len() as u64) as usize].clone()
}

/// Expands a grammar: replaces each `$name` in `text` with a random one of the rule's `;`-separated alternatives.
pub(crate) fn expand(random: &Random, rules: &[(&str, &str)], text: &str) -> String {
    let Some((before, rest)) = text.split_once('$') else { return text.to_owned() };
    let (name, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_lowercase()).unwrap_or(rest.len()));
    let alternatives: Vec<&str> =
        rules.iter().find(|rule| rule.0 == name).expect(name).1.split(';').collect();
    [before, &expand(random, rules, pick(random, &alternatives).trim()), &expand(random, rules, after)]
        .concat()
}

/// Returns up to `count_max` attributes of all types. Keys are rarely repeated, so that some pages have none.
pub(crate) fn attributes(random: &Random, keys: &[&str], count_max: u64) -> Attributes {
    let mut pairs: Vec<(Arc<str>, AnyValue)> = Vec::new();
    for _ in 0..random.in_range(0..count_max + 1) {
        let key = pick(random, keys);
        let value = match random.in_range(0..if key == "n" { 6 } else { 16 }) {
            0..4 => AnyValue::Int(pick(random, &[-3, 0, 1, 2, 7, 500])),
            4..6 => AnyValue::Double(pick(random, &[0.5, 2.0, 7.25])),
            6 => AnyValue::Bool(true),
            7 => pick(random, &[AnyValue::Empty, AnyValue::Array(vec!["x".into(), 7.into(), "y".into()])]),
            8 => AnyValue::KeyValues([("b", "x")].into_iter().collect()),
            _ => pick(random, &["", "x", "x", "y", "7", "2s", "1KB", "WARN", "10.0.0.1"]).into(),
        };
        if pairs.iter().all(|(other, _)| **other != *key) || random.in_range(0..10) == 0 {
            pairs.push((key.into(), value));
        }
    }
    Attributes(pairs)
}

/// Returns an incompressible attribute, which makes a segment of few rows large enough to have skip indexes.
pub(crate) fn padding(random: &Random) -> (Arc<str>, AnyValue) {
    ("padding".into(), (0..48).map(|_| format!("{:032x}", random.next_u128())).collect::<String>().into())
}

pub(crate) fn stream(random: &Random, keys: &[&str]) -> Arc<Stream> {
    let mut resource = Resource { attributes: attributes(random, keys, 1), ..Resource::default() };
    resource.attributes.0.push(("service.name".into(), pick(random, &["x", "y", "z"]).into()));
    let scope = Scope {
        name: pick(random, &["", "x"]).into(),
        attributes: attributes(random, keys, 1),
        ..Scope::default()
    };
    let id = stream_id(&Tenant::default(), &resource, &scope);
    Arc::new(Stream { id, resource: Arc::new(resource), scope: Arc::new(scope) })
}
