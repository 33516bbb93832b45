//! The metrics that each tenant's queries have read recently (`docs/design/retention.md`).

use std::collections::{BTreeMap, BTreeSet};

use oteld_types::tombstone::DAY_NANOS;

use super::{ClusterState, Feature};
use crate::command::Applied;

/// A read is remembered for so many days after its own.
const READ_DAYS: u64 = 30;

/// Limits on the keys of one tenant and of all. Every node saves them with each change of the metadata.
const TENANT_BYTES_MAX: usize = 512 << 10;
const BYTES_MAX: usize = 2 << 20;

/// The last day, counted from 1970, on which each key was read, by tenant. The metadata does not interpret the keys, except
/// that the empty one stands for unknown reads. Those of the empty tenant may belong to any tenant.
pub type MetricReads = BTreeMap<String, BTreeMap<String, u64>>;

fn bytes_of(tenant: &str, keys: &BTreeMap<String, u64>) -> usize {
    tenant.len() + keys.keys().map(|key| key_bytes(key)).sum::<usize>()
}

fn key_bytes(key: &str) -> usize {
    key.len() + size_of::<u64>()
}

impl ClusterState {
    fn today(&self) -> u64 {
        self.time_unix_nano / DAY_NANOS
    }

    /// Returns whether recording a read would change nothing.
    pub fn was_read_today(&self, tenant: &str, key: &str) -> bool {
        self.metric_reads.get(tenant).and_then(|keys| keys.get(key)).is_some_and(|day| *day >= self.today())
    }

    /// Returns the time since which reads are known, in Unix nanoseconds, and the keys that a tenant has read since.
    pub fn recent_reads(&self, tenant: &str) -> (u64, BTreeSet<String>) {
        let since = (self.today().saturating_sub(READ_DAYS) * DAY_NANOS).max(self.created_unix_nano);
        let keys = [tenant, ""].into_iter().filter_map(|tenant| self.metric_reads.get(tenant));
        (since, keys.flat_map(BTreeMap::keys).cloned().collect())
    }

    pub(super) fn record_reads(&mut self, reads: BTreeMap<String, BTreeSet<String>>) -> Applied {
        let today = self.today();
        let mut bytes: usize = self.metric_reads.iter().map(|(tenant, keys)| bytes_of(tenant, keys)).sum();
        let mut applied = Applied::Unchanged;
        for (mut tenant, mut keys) in reads {
            if !self.metric_reads.contains_key(&tenant) {
                bytes += tenant.len() + key_bytes("");
                if bytes > BYTES_MAX {
                    (tenant, keys) = (String::new(), [String::new()].into());
                }
            }
            let mut own_bytes = self.metric_reads.get(&tenant).map_or(0, |keys| bytes_of(&tenant, keys));
            for mut key in keys {
                let own = self.metric_reads.entry(tenant.clone()).or_default();
                let more = if own.contains_key(&key) { 0 } else { key_bytes(&key) };
                if more > 0 && (own_bytes + more > TENANT_BYTES_MAX || bytes + more > BYTES_MAX) {
                    key.clear();
                } else {
                    own_bytes += more;
                    bytes += more;
                }
                if own.get(&key).is_none_or(|day| *day < today) {
                    own.insert(key, today);
                    applied = Applied::Done;
                }
            }
        }
        applied
    }

    /// Forgets the reads that are too old at `unix_nano`, which is about to become the cluster time.
    pub(super) fn age_reads(&mut self, unix_nano: u64) {
        let today = self.today();
        let next_day = unix_nano / DAY_NANOS;
        // The time stands still in a new cluster, and while retention is paused. Today's reads may then be from a moment ago.
        if self.supports(Feature::ReadsAcrossTimeJumps) {
            let days = self.metric_reads.values_mut().flat_map(BTreeMap::values_mut);
            days.filter(|day| **day == today).for_each(|day| *day = today.max(next_day.saturating_sub(1)));
        }
        let first_day = next_day.saturating_sub(READ_DAYS);
        self.metric_reads.retain(|_, keys| {
            keys.retain(|_, day| *day >= first_day);
            !keys.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(state: &mut ClusterState, tenant: &str, keys: &[&str]) -> Applied {
        state.record_reads([(tenant.to_owned(), keys.iter().map(|key| key.to_string()).collect())].into())
    }

    fn recent(state: &ClusterState, tenant: &str) -> (u64, String) {
        let (since, keys) = state.recent_reads(tenant);
        (
            since / DAY_NANOS,
            Vec::from_iter(keys.iter().map(|key| key.chars().next().unwrap_or('?'))).iter().collect(),
        )
    }

    #[test]
    fn a_read_is_recorded_once_a_day_and_kept_for_thirty() {
        let mut state = ClusterState::default();
        state.advance_time(100 * DAY_NANOS);
        assert_eq!(record(&mut state, "shop", &["a", "b"]), Applied::Done);
        assert_eq!(record(&mut state, "shop", &["a"]), Applied::Unchanged);
        state.advance_time(101 * DAY_NANOS);
        assert!(!state.was_read_today("shop", "a"));
        assert_eq!(record(&mut state, "shop", &["a"]), Applied::Done);
        assert_eq!(recent(&state, "ads"), (100, String::new()));
        for (day, since, keys) in [(130, 100, "ab"), (131, 101, "a"), (132, 102, "")] {
            state.advance_time(day * DAY_NANOS);
            assert_eq!(recent(&state, "shop"), (since, keys.to_owned()));
        }
        assert!(state.metric_reads.is_empty());
    }

    #[test]
    fn reads_survive_the_first_cluster_time_and_a_jump() {
        let mut state =
            ClusterState { feature_level: crate::state::FEATURE_LEVEL, ..ClusterState::default() };
        record(&mut state, "shop", &["a"]);
        state.advance_time(100 * DAY_NANOS);
        assert_eq!(recent(&state, "shop"), (100, "a".to_owned()));
        record(&mut state, "shop", &["b"]);
        for (day, keys) in [(200, "b"), (229, "b"), (230, "")] {
            state.advance_time(day * DAY_NANOS);
            assert_eq!(recent(&state, "shop").1, keys, "day {day}");
        }
    }

    #[test]
    fn reads_beyond_the_limits_are_recorded_as_unknown() {
        let mut state = ClusterState::default();
        let large = "l".repeat(TENANT_BYTES_MAX - 20);
        record(&mut state, "0", &[&large, &"m".repeat(20)]);
        assert_eq!([recent(&state, "0").1, recent(&state, "1").1], ["?l", ""]);
        for tenant in 1..1000 {
            record(&mut state, &tenant.to_string(), &[&large]);
        }
        assert_eq!(recent(&state, "999").1, "?");
        assert!(state.encode().len() < BYTES_MAX + 1000);
    }
}
