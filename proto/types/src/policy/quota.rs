//! Limits on the resources of a tenant.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A tenant's limits. An absent limit is inherited from the defaults, and 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Quota {
    /// Points, log records and spans per second, on all fronts together.
    pub ingest_items_per_second: Option<u64>,
    /// Uncompressed request bytes per second, on all fronts together.
    pub ingest_bytes_per_second: Option<u64>,
    /// Series with a point in the last 20 minutes, on each front.
    pub active_series: Option<u64>,
    /// Running queries, on each front.
    pub concurrent_queries: Option<u64>,
    /// Tracked memory of all running queries, on each front and on each storage node.
    pub query_memory_bytes: Option<u64>,
}

impl Quota {
    /// Returns each limit with the name of its field.
    pub fn named(self) -> [(&'static str, Option<u64>); 5] {
        [
            ("ingest_items_per_second", self.ingest_items_per_second),
            ("ingest_bytes_per_second", self.ingest_bytes_per_second),
            ("active_series", self.active_series),
            ("concurrent_queries", self.concurrent_queries),
            ("query_memory_bytes", self.query_memory_bytes),
        ]
    }

    /// Returns the limits in effect. In the result, an absent limit means unlimited, and no limit is 0.
    #[must_use]
    pub fn or(self, defaults: Quota) -> Quota {
        let limit = |of: fn(Quota) -> Option<u64>| of(self).or(of(defaults)).filter(|limit| *limit > 0);
        Quota {
            ingest_items_per_second: limit(|quota| quota.ingest_items_per_second),
            ingest_bytes_per_second: limit(|quota| quota.ingest_bytes_per_second),
            active_series: limit(|quota| quota.active_series),
            concurrent_queries: limit(|quota| quota.concurrent_queries),
            query_memory_bytes: limit(|quota| quota.query_memory_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_inherits_overrides_or_lifts_a_default() {
        let series = |active_series| Quota { active_series, ..Quota::default() };
        for (own, effective) in [(None, Some(5)), (Some(9), Some(9)), (Some(0), None)] {
            assert_eq!(series(own).or(series(Some(5))), series(effective));
        }
    }
}
