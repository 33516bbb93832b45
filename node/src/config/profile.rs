//! Profiles: named sets of defaults. `docs/tuning.md` has their measured effects.

use serde::{Deserialize, Serialize};

use super::Config;

const MIB: u64 = 1 << 20;

/// A set of defaults for memtable, cache and concurrency limits. No profile changes durability or query results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    #[default]
    Balanced,
    LowMemory,
    LowLatency,
    HighThroughput,
}

impl Profile {
    /// Returns the configuration of a node that sets no other key.
    pub(super) fn defaults(self) -> Config {
        let mut config = Config::default();
        let Config { ingest, storage, object_store, query, .. } = &mut config;
        match self {
            Profile::Balanced => {}
            Profile::LowMemory => {
                ingest.memory_bytes_max = 128 << 20;
                ingest.series_cache_bytes_max = 32 * MIB;
                storage.memtable_bytes_max = 64 * MIB;
                storage.definition_cache_bytes_max = 32 * MIB;
                storage.segment_cache_bytes_max = 32 * MIB;
                storage.query_memory_bytes_max = 256 * MIB;
                object_store.cache_memory_bytes_max = 32 * MIB;
                query.memory_bytes_max = 256 * MIB;
                query.cache_bytes_max = 16 * MIB;
                query.concurrency_max = 8;
            }
            Profile::LowLatency => {
                // Logs and spans get their skip indexes when they are flushed.
                storage.memtable_parts_max = 1 << 13;
                storage.segment_cache_bytes_max = 1024 * MIB;
                object_store.cache_memory_bytes_max = 1024 * MIB;
                query.cache_bytes_max = 512 * MIB;
            }
            Profile::HighThroughput => {
                ingest.memory_bytes_max = 1024 << 20;
                ingest.series_cache_bytes_max = 512 * MIB;
                // Fewer flushes write each series fewer times, and need fewer compactions.
                storage.memtable_bytes_max = 1024 * MIB;
                storage.definition_cache_bytes_max = 512 * MIB;
                storage.wal_retention_bytes = 1024 * MIB;
            }
        }
        config
    }
}
