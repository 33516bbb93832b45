//! Divides a node's memory budget among its components.

use super::Config;

const MIB: u64 = 1 << 20;

impl Config {
    /// Caps each memory limit at its share of the budget: `node.memory_bytes_max`, or half of `machine_bytes`.
    ///
    /// The shares add up to 15/16 of the budget, and no limit drops below a workable minimum. Returns the budget in
    /// bytes and the keys that were lowered.
    pub fn share_memory(&mut self, machine_bytes: u64) -> (u64, Vec<&'static str>) {
        let all = match self.node.memory_bytes_max {
            0 => machine_bytes / 2,
            bytes => bytes,
        };
        let mut lowered = Vec::new();
        let mut lower = |key, limit: &mut u64, share: u64, least: u64| {
            let most = share.max(least * MIB);
            if *limit > most {
                *limit = most;
                lowered.push(key);
            }
        };
        let mut ingest = self.ingest.memory_bytes_max as u64;
        lower("ingest.memory_bytes_max", &mut ingest, all / 8, 128);
        self.ingest.memory_bytes_max = ingest as usize;
        // Counts twice: a second memtable fills while the first is flushed.
        lower("storage.memtable_bytes_max", &mut self.storage.memtable_bytes_max, all / 16, 16);
        lower("storage.segment_cache_bytes_max", &mut self.storage.segment_cache_bytes_max, all / 8, 16);
        lower("storage.query_memory_bytes_max", &mut self.storage.query_memory_bytes_max, all / 4, 64);
        lower("query.memory_bytes_max", &mut self.query.memory_bytes_max, all / 4, 64);
        if !self.object_store.url.is_empty() {
            let cache = &mut self.object_store.cache_memory_bytes_max;
            lower("object_store.cache_memory_bytes_max", cache, all / 16, 8);
        }
        (all, lowered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn total_bytes(config: &Config) -> u64 {
        config.ingest.memory_bytes_max as u64
            + 2 * config.storage.memtable_bytes_max
            + config.storage.segment_cache_bytes_max
            + config.storage.query_memory_bytes_max
            + config.object_store.cache_memory_bytes_max
            + config.query.memory_bytes_max
    }

    #[test]
    fn a_large_machine_changes_nothing_and_a_small_one_is_not_overcommitted() {
        let mut config = Config::default();
        assert_eq!(config.share_memory(64 << 30), (32 << 30, Vec::new()));
        assert_eq!(config, Config::default());
        config.object_store.url = "s3://bucket".into();
        let (all, lowered) = config.share_memory(3 << 30);
        assert!(all == 3 << 29 && lowered.len() == 6, "{lowered:?}");
        assert!(total_bytes(&config) <= all / 16 * 15);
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
