//! A cache of resource, scope and series definitions. Batches can reference a cached definition by hash
//! instead of including it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::batch::{Batch, Definition, FormatError};

/// Estimated memory overhead per cached definition, in addition to its encoded bytes.
const OVERHEAD_BYTES: usize = 128;

/// A generation ends at this age even if it is not full, so that the definitions of ended series do not fill the cache.
const GENERATION_AGE_MAX: Duration = Duration::from_secs(1200);

/// Two-generation LRU cache of resource, scope and series definitions, keyed by content hash. An evicted
/// definition must be resent with the next batch that uses it. Memtable batches hold their own references and
/// are unaffected by eviction.
#[derive(Debug)]
pub struct DefinitionCache {
    bytes_max: usize,
    /// The current LRU generation. When it reaches half the cache capacity, it replaces `older`.
    recent: HashMap<u128, Arc<Definition>>,
    recent_bytes: usize,
    /// When the current generation was first checked for its age, in Unix nanoseconds.
    recent_since_unix_nano: Option<u64>,
    older: HashMap<u128, Arc<Definition>>,
}

impl DefinitionCache {
    /// Creates an empty cache with a capacity of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        let (recent, older) = Default::default();
        DefinitionCache { bytes_max, recent, recent_bytes: 0, recent_since_unix_nano: None, older }
    }

    /// Evicts the definitions that have not been used for a generation. Call it periodically.
    pub fn expire(&mut self, now_unix_nano: u64) {
        let since = *self.recent_since_unix_nano.get_or_insert(now_unix_nano);
        if Duration::from_nanos(now_unix_nano.abs_diff(since)) >= GENERATION_AGE_MAX {
            self.start_generation();
        }
    }

    fn start_generation(&mut self) {
        self.older = std::mem::take(&mut self.recent);
        (self.recent_bytes, self.recent_since_unix_nano) = (0, None);
    }

    /// Returns `batch` with its omitted definitions resolved from the cache, and caches the definitions that
    /// it includes.
    ///
    /// # Errors
    /// `MissingDefinitions` with the hashes that are in neither the batch nor the cache.
    pub fn resolve(&mut self, batch: &Batch) -> Result<Batch, FormatError> {
        batch.resolve(|hash, carried| {
            self.find(hash).or_else(|| carried.map(|carried| self.insert_copy(carried)))
        })
    }

    /// Looks up a definition by hash and marks it as recently used.
    pub fn find(&mut self, hash: u128) -> Option<Arc<Definition>> {
        if let Some(known) = self.recent.get(&hash) {
            return Some(known.clone());
        }
        let known = self.older.remove(&hash)?;
        self.insert(known.clone());
        Some(known)
    }

    /// Inserts a deep copy of `definition` into the cache and returns the copy.
    pub fn insert_copy(&mut self, definition: &Definition) -> Arc<Definition> {
        let own = Arc::new(definition.detached());
        self.insert(own.clone());
        own
    }

    fn insert(&mut self, definition: Arc<Definition>) {
        let bytes = definition.bytes.len() + OVERHEAD_BYTES;
        if self.recent_bytes + bytes > self.bytes_max / 2 {
            self.start_generation();
        }
        if self.recent.insert(definition.hash, definition).is_none() {
            self.recent_bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::Kind;

    fn definition(number: u8) -> Definition {
        Definition::new(Kind::Scope, vec![number; 100].into())
    }

    #[test]
    fn recently_used_definitions_survive_eviction() {
        let mut definitions = DefinitionCache::new(4 * (100 + OVERHEAD_BYTES));
        let first = definition(0);
        definitions.insert_copy(&first);
        for number in 1..50 {
            definitions.insert_copy(&definition(number));
            assert!(definitions.find(first.hash).is_some(), "after {number} others");
            assert!(definitions.recent.len() + definitions.older.len() <= 4);
        }
        assert!(definitions.find(definition(1).hash).is_none());
    }
}
