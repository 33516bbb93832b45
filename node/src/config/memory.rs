//! Divides a node's memory budget among its components.

use super::{Config, Role};

/// Smallest supported memory budget of a node, in bytes: half of a 256 MiB container.
pub const BUDGET_BYTES_MIN: u64 = 128 << 20;

/// Small queries have this fraction of a limit on query memory in addition to it.
pub const QUERY_RESERVE_DIVISOR: u64 = 4;

/// A scanning thread has buffers of up to about 6 MiB that are not charged to its query, so there is one scan for this many
/// bytes of query memory.
const QUERY_BYTES_PER_SCAN: u64 = 8 << 20;
const SCANS_MIN: usize = 4;

/// Returns the limit on the concurrent scans of one priority, for a `storage.query_memory_bytes_max` of `query_bytes`.
pub fn scans_max(query_bytes: u64) -> usize {
    usize::try_from(query_bytes / QUERY_BYTES_PER_SCAN).unwrap_or(usize::MAX).max(SCANS_MIN)
}

impl Config {
    /// Caps each memory limit at its share of the budget: `node.memory_bytes_max`, or half of `machine_bytes`.
    ///
    /// The shares of the keys add up to at most the budget. Merges, connections, small queries and scanning threads use the
    /// other half of the machine. Returns the budget in bytes and the keys that were lowered.
    pub fn share_memory(&mut self, machine_bytes: u64) -> (u64, Vec<&'static str>) {
        let all = match self.node.memory_bytes_max {
            0 => machine_bytes / 2,
            bytes => bytes,
        };
        let mut lowered = Vec::new();
        let mut lower = |key, limit: &mut u64, share: u64| {
            if *limit > share {
                *limit = share;
                lowered.push(key);
            }
        };
        // No more than a quarter: replication makes copies of a request that are not charged to it.
        let ingest_share = if self.has(Role::Storage) { all / 8 } else { all / 4 };
        let mut ingest = self.ingest.memory_bytes_max as u64;
        lower("ingest.memory_bytes_max", &mut ingest, ingest_share);
        self.ingest.memory_bytes_max = ingest as usize;
        self.listen.connection_bytes_max = self.listen.connection_bytes_max.min(ingest_share);
        // Counts twice: a second memtable fills while the first is flushed.
        lower("storage.memtable_bytes_max", &mut self.storage.memtable_bytes_max, all / 16);
        // All active series must fit into one merge.
        self.storage.merge_memory_bytes_max = self.storage.merge_memory_bytes_max.min(all / 3);
        lower("storage.segment_cache_bytes_max", &mut self.storage.segment_cache_bytes_max, all / 16);
        lower("storage.definition_cache_bytes_max", &mut self.storage.definition_cache_bytes_max, all / 32);
        lower("ingest.series_cache_bytes_max", &mut self.ingest.series_cache_bytes_max, all / 32);
        lower("storage.query_memory_bytes_max", &mut self.storage.query_memory_bytes_max, all / 4);
        lower("query.memory_bytes_max", &mut self.query.memory_bytes_max, all / 4);
        lower("query.cache_bytes_max", &mut self.query.cache_bytes_max, all / 32);
        lower("rules.alert_bytes_max", &mut self.rules.alert_bytes_max, all / 32);
        if !self.object_store.url.is_empty() {
            let cache = &mut self.object_store.cache_memory_bytes_max;
            lower("object_store.cache_memory_bytes_max", cache, all / 16);
        }
        (all, lowered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn total_bytes(config: &Config) -> u64 {
        config.ingest.memory_bytes_max as u64
            + 2 * config.storage.memtable_bytes_max
            + config.storage.segment_cache_bytes_max
            + config.storage.definition_cache_bytes_max
            + config.ingest.series_cache_bytes_max
            + config.storage.query_memory_bytes_max
            + config.object_store.cache_memory_bytes_max
            + config.query.memory_bytes_max
            + config.query.cache_bytes_max
            + config.rules.alert_bytes_max
    }

    #[test]
    fn memory_defaults_shrink_only_on_small_machines() {
        let mut config = Config::default();
        assert_eq!(config.share_memory(64 << 30), (32 << 30, Vec::new()));
        assert_eq!(config, Config::default());
        config.object_store.url = "s3://bucket".into();
        let (all, lowered) = config.share_memory(3 << 29);
        assert!(all == 3 << 28 && lowered.len() == 10, "{lowered:?}");
        assert!(total_bytes(&config) <= all);
    }

    #[test]
    fn the_shares_of_a_small_container_stay_within_its_budget() {
        for machine_mib in [64, 256, 512, 1024] {
            let mut config = Config::default();
            config.object_store.url = "s3://bucket".into();
            let mut front = config.clone();
            let (all, _) = config.share_memory(machine_mib * MIB);
            assert!(total_bytes(&config) <= all, "{machine_mib} MiB");
            front.node.roles = vec![Role::Front];
            front.share_memory(machine_mib * MIB);
            assert_eq!(
                (front.ingest.memory_bytes_max as u64, front.query.memory_bytes_max),
                (all / 4, all / 4)
            );
        }
    }

    #[test]
    fn limits_other_than_merges_leave_a_margin_in_a_small_container() {
        // At most, the caches of regular expressions, series blocks and trace ids.
        const FIXED_BYTES: u64 = (4 + 16 + 16) * MIB;
        const SCAN_BYTES: u64 = 6 * MIB;
        for machine_mib in [512, 1024] {
            let mut config = Config::default();
            config.object_store.url = "s3://bucket".into();
            config.share_memory(machine_mib * MIB);
            let query_bytes = config.storage.query_memory_bytes_max;
            let bytes = total_bytes(&config)
                + config.listen.connection_bytes_max
                + (query_bytes + config.query.memory_bytes_max) / QUERY_RESERVE_DIVISOR
                + scans_max(query_bytes) as u64 * SCAN_BYTES
                + FIXED_BYTES;
            assert!(bytes <= machine_mib * MIB * 85 / 100, "{} of {machine_mib} MiB", bytes / MIB);
        }
    }

    #[test]
    fn a_configured_budget_overrides_the_machine_and_raises_no_limit() {
        let mut config = Config::default();
        config.node.memory_bytes_max = 8 << 30;
        config.query.memory_bytes_max = MIB;
        assert_eq!(config.share_memory(1 << 30), (8 << 30, Vec::new()));
        assert_eq!(config.query.memory_bytes_max, MIB);
    }
}
