//! A cache whose capacity is in bytes.

use std::fmt;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quick_cache::{Weighter, unsync};

#[derive(Clone)]
struct StoredWeight;

impl<K, V> Weighter<K, (V, u64)> for StoredWeight {
    fn weight(&self, _: &K, (_, bytes): &(V, u64)) -> u64 {
        *bytes
    }
}

type Entries<K, V> = unsync::Cache<K, (Arc<V>, u64), StoredWeight>;

/// A thread-safe map that evicts entries to stay within its capacity.
pub(crate) struct ByteCache<K, V>(Mutex<Entries<K, V>>);

impl<K: Eq + Hash, V> ByteCache<K, V> {
    pub(crate) fn new(bytes_max: u64) -> Self {
        ByteCache(Mutex::new(Entries::with_weighter(bytes_max, StoredWeight)))
    }

    fn entries(&self) -> MutexGuard<'_, Entries<K, V>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, key: &K) -> Option<Arc<V>> {
        self.entries().get(key).map(|(value, _)| value.clone())
    }

    /// Inserts or replaces an entry, unless it alone nearly fills the cache. `heap_bytes` is for both key and value.
    pub(crate) fn insert(&self, key: K, value: Arc<V>, heap_bytes: usize) {
        let bytes = heap_bytes + 2 * (size_of::<K>() + size_of::<V>()) + 64;
        self.entries().insert(key, (value, bytes as u64));
    }

    pub(crate) fn remove(&self, key: &K) {
        self.entries().remove(key);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.entries().weight()
    }
}

impl<K, V> fmt::Debug for ByteCache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ByteCache")
    }
}
