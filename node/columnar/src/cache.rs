//! A cache whose capacity is in bytes.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use parking_lot::Mutex;
use quick_cache::{Weighter, unsync};

#[derive(Clone)]
struct StoredWeight;

impl<K, V> Weighter<K, (V, u64)> for StoredWeight {
    fn weight(&self, _: &K, (_, bytes): &(V, u64)) -> u64 {
        *bytes
    }
}

/// The hasher has a fixed seed, because the cache remembers evicted keys by parts of their hashes.
type Entries<K, V> = unsync::Cache<K, (Arc<V>, u64), StoredWeight, BuildHasherDefault<DefaultHasher>>;

/// A thread-safe map that evicts entries to stay within its capacity. Evictions depend only on the sequence of calls,
/// not on a clock or hash seed, so simulations stay deterministic.
pub struct ByteCache<K, V>(Mutex<Entries<K, V>>);

impl<K: Eq + Hash, V> ByteCache<K, V> {
    /// Creates an empty cache with a capacity of `bytes_max` bytes.
    pub fn new(bytes_max: u64) -> Self {
        let lifecycle = unsync::DefaultLifecycle::default();
        ByteCache(Mutex::new(Entries::with(bytes_max, StoredWeight, BuildHasherDefault::new(), lifecycle)))
    }

    /// Changes the capacity, and evicts entries if it shrinks.
    pub fn resize(&self, bytes_max: u64) {
        let mut entries = self.0.lock();
        if entries.capacity() != bytes_max {
            entries.set_capacity(bytes_max);
        }
    }

    /// Returns the value of `key`, and marks it as recently used.
    pub fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<Arc<V>>
    where
        K: Borrow<Q>,
    {
        self.0.lock().get(key).map(|(value, _)| value.clone())
    }

    /// Inserts or replaces an entry, unless it alone nearly fills the cache. `heap_bytes` is for both key and value.
    pub fn insert(&self, key: K, value: Arc<V>, heap_bytes: usize) {
        let bytes = heap_bytes + 2 * (size_of::<K>() + size_of::<V>()) + 64;
        self.0.lock().insert(key, (value, bytes as u64));
    }

    /// Removes the entry of `key`, if any.
    pub fn remove(&self, key: &K) {
        self.0.lock().remove(key);
    }

    /// Returns the estimated size of all entries in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.lock().weight()
    }
}

impl<K, V> fmt::Debug for ByteCache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ByteCache")
    }
}

#[cfg(test)]
mod tests {
    use oteld_env::Random;

    use super::*;

    #[test]
    fn eviction_is_bounded_and_deterministic() {
        const BYTES_MAX: u64 = 20_000;
        let hits = || {
            let cache = ByteCache::<u64, ()>::new(BYTES_MAX);
            let random = Random::from_seed(1);
            let access = |_| {
                let key = random.in_range(0..200);
                let is_hit = cache.get(&key).is_some();
                if !is_hit {
                    cache.insert(key, Arc::new(()), 3 * key as usize);
                }
                assert!(cache.bytes() <= BYTES_MAX);
                is_hit
            };
            (0..5000).map(access).collect::<Vec<_>>()
        };
        assert!(hits().contains(&true));
        assert!(hits() == hits(), "equal calls had different hits");
    }
}
