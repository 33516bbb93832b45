//! Recognizes the log records and spans that a front has written recently, in order to count them as duplicates.
//!
//! Replicas report a request that is resent unchanged. An item that is resent in another request is removed only by merges
//! and scans, which cannot attribute it to a request. This table never decides what is stored.

use std::sync::atomic::{AtomicU64, Ordering};

use oteld_columnar::batch::WriteRows;
use oteld_columnar::model::Signal;
use oteld_columnar::page::SpanKey;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of slots, of 8 bytes each. An item replaces the one in its slot.
const RECENT_ITEMS_MAX: usize = 1 << 17;

/// The hashes of recently written items.
pub struct RecentItems(Box<[AtomicU64]>);

impl Default for RecentItems {
    fn default() -> Self {
        RecentItems((0..RECENT_ITEMS_MAX).map(|_| AtomicU64::new(0)).collect())
    }
}

impl RecentItems {
    /// Hashes the deduplication keys of the spans, and of the log records with content ids. Their streams cover the tenant.
    pub(super) fn hashes(rows: &WriteRows) -> Vec<u64> {
        let WriteRows::Records(records) = rows else { return Vec::new() };
        if records.signal() == Signal::Logs {
            let keys = records.log_keys().zip(records.event_times_unix_nano());
            return keys.filter_map(|(key, time)| key.content_hash(time)).collect();
        }
        let hash = |(index, (key, start)): (usize, (SpanKey, u64))| {
            let seed = records.stream(index).id.0 as u64 ^ u64::from(key.kind) ^ start.rotate_left(8);
            xxh3_64_with_seed(&key.span_id, xxh3_64_with_seed(&key.trace_id, seed))
        };
        records.span_keys().zip(records.event_times_unix_nano()).enumerate().map(hash).collect()
    }

    /// Inserts the hashes of durable items, and returns how many were present.
    pub(super) fn insert(&self, hashes: &[u64]) -> u64 {
        let was_present =
            |hash: u64| self.0[hash as usize % RECENT_ITEMS_MAX].swap(hash, Ordering::Relaxed) == hash;
        hashes.iter().map(|hash| u64::from(was_present(*hash))).sum()
    }
}
