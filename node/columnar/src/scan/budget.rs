//! Resource limits and usage accounting for scans.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use oteld_env::cancellation_point;
use parking_lot::Mutex;

use super::{Profile, ScanError};
use crate::model::Tenant;

/// Memory pool shared by all queries on a storage node or front node. Accounts for their intermediate and
/// final results.
#[derive(Debug)]
pub struct QueryMemory {
    /// Name of the configuration key that sets `bytes_max`, for error messages.
    setting: &'static str,
    bytes_max: u64,
    bytes: AtomicU64,
    /// The node's pool, if this is a tenant's share of it.
    parent: Option<Arc<QueryMemory>>,
    /// The shares that running queries use, by tenant and limit.
    shares: Mutex<BTreeMap<(Tenant, u64), Weak<QueryMemory>>>,
}

impl QueryMemory {
    pub fn new(setting: &'static str, bytes_max: u64) -> Self {
        QueryMemory { setting, bytes_max, bytes: AtomicU64::new(0), parent: None, shares: Mutex::default() }
    }

    /// Returns the pool for a tenant whose queries together may use `bytes_max` bytes of this pool; `None` means all of it.
    pub fn share(self: &Arc<Self>, tenant: &Tenant, bytes_max: Option<u64>) -> Arc<Self> {
        let Some(bytes_max) = bytes_max.filter(|bytes| *bytes < self.bytes_max) else { return self.clone() };
        self.share_of(tenant.clone(), "otelctl tenant set --query-memory", bytes_max)
    }

    /// Returns the pool for rules and background jobs. Together they may use half of this pool, so the rest remains for the
    /// queries of clients.
    pub fn internal_share(self: &Arc<Self>) -> Arc<Self> {
        // No tenant of a client has a slash in its name.
        self.share_of(Tenant::new("/"), self.setting, self.bytes_max / 2)
    }

    fn share_of(self: &Arc<Self>, tenant: Tenant, setting: &'static str, bytes_max: u64) -> Arc<Self> {
        let mut shares = self.shares.lock();
        shares.retain(|_, share| share.strong_count() > 0);
        let slot = shares.entry((tenant, bytes_max)).or_default();
        let share = slot.upgrade().unwrap_or_else(|| {
            let share = QueryMemory::new(setting, bytes_max);
            Arc::new(QueryMemory { parent: Some(self.clone()), ..share })
        });
        *slot = Arc::downgrade(&share);
        share
    }

    /// Adds `bytes`, even if it fails, for a query that then holds `own` bytes.
    fn reserve(&self, bytes: u64, own: u64) -> Result<(), ScanError> {
        let in_parent = self.parent.as_ref().map_or(Ok(()), |parent| parent.reserve(bytes, own));
        let held = self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        let QueryMemory { setting, bytes_max: limit, .. } = *self;
        if held > limit {
            if own > limit / 2 {
                // Elsewhere it would not fit either.
                Err(ScanError::TooLarge { limit, setting })
            } else {
                Err(ScanError::Busy { limit, setting })
            }
        } else {
            in_parent
        }
    }

    fn release(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(parent) = &self.parent {
            parent.release(bytes);
        }
    }

    /// Returns the number of bytes currently reserved by all queries.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Resource limits and usage counters of one query on one node, shared by the query's threads.
#[derive(Debug)]
pub struct ScanBudget {
    rows_max: u64,
    bytes_max: u64,
    series_max: u64,
    /// The number of partitions of the query that run in parallel.
    partitions: usize,
    used: Arc<Usage>,
}

#[derive(Debug)]
struct Usage {
    rows: AtomicU64,
    bytes: AtomicU64,
    memory: Arc<QueryMemory>,
    /// Bytes that this query has reserved from `memory`.
    held: AtomicU64,
    /// The highest value of `held` so far.
    peak: AtomicU64,
    profile: Arc<Profile>,
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.memory.release(self.held.load(Ordering::Relaxed));
    }
}

/// A reservation of query memory for one scan or evaluation, released on drop.
pub struct MemoryReservation<'a> {
    budget: &'a ScanBudget,
    bytes: usize,
}

impl MemoryReservation<'_> {
    /// Returns the size of the reservation in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Grows the reservation by `bytes`.
    ///
    /// # Errors
    /// Same as [`ScanBudget::reserve`].
    pub fn add(&mut self, bytes: usize) -> Result<(), ScanError> {
        self.bytes += bytes;
        self.budget.reserve(bytes)
    }

    /// Sets the size of the reservation. Fails like [`ScanBudget::reserve`] if it grows.
    #[inline]
    pub fn resize(&mut self, bytes: usize) -> Result<(), ScanError> {
        if bytes > self.bytes {
            return self.add(bytes - self.bytes);
        }
        self.release(self.bytes - bytes);
        Ok(())
    }

    /// Keeps the memory reserved until the query ends.
    pub fn keep(mut self) {
        self.bytes = 0;
    }

    /// Shrinks the reservation by `bytes`.
    pub fn release(&mut self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.bytes -= bytes;
        self.budget.release(bytes);
    }
}

impl Drop for MemoryReservation<'_> {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

impl Default for ScanBudget {
    fn default() -> Self {
        ScanBudget::unlimited()
    }
}

impl ScanBudget {
    /// Creates a budget that allows scanning `rows_max` rows and `bytes_max` stored bytes, with unlimited
    /// memory.
    pub fn new(rows_max: u64, bytes_max: u64) -> Self {
        ScanBudget::with_memory(rows_max, bytes_max, Arc::new(QueryMemory::new("", u64::MAX)))
    }

    /// Same as [`ScanBudget::new`], but reserves memory from the shared pool `memory`.
    pub fn with_memory(rows_max: u64, bytes_max: u64, memory: Arc<QueryMemory>) -> Self {
        let (rows, bytes, held, peak, profile) = Default::default();
        let used = Arc::new(Usage { rows, bytes, memory, held, peak, profile });
        ScanBudget { rows_max, bytes_max, series_max: u64::MAX, partitions: 1, used }
    }

    /// A budget without limits.
    pub fn unlimited() -> Self {
        ScanBudget::new(u64::MAX, u64::MAX)
    }

    /// Returns a budget for a retry, with the same limits and profile but zero usage.
    #[must_use]
    pub fn unspent(&self) -> Self {
        let Usage { memory, profile, .. } = &*self.used;
        let memory = memory.clone();
        let profile = profile.clone();
        let (rows, bytes, held, peak) = Default::default();
        ScanBudget { used: Arc::new(Usage { rows, bytes, memory, held, peak, profile }), ..*self }
    }

    /// Returns a budget that shares this one's usage counters and also limits the scan to `series_max`
    /// series. The limit bounds memory, since a metrics scan buffers all matching series.
    #[must_use]
    pub fn with_series_max(&self, series_max: usize) -> Self {
        ScanBudget { series_max: series_max as u64, used: self.used.clone(), ..*self }
    }

    /// Returns a budget that shares this one's usage counters, for each of `count` partitions that run in parallel.
    #[must_use]
    pub fn with_partitions(&self, count: usize) -> Self {
        ScanBudget { partitions: count.max(1), used: self.used.clone(), ..*self }
    }

    /// Returns the number of partitions of the query that run in parallel, and share its memory.
    pub fn partitions(&self) -> usize {
        self.partitions
    }

    /// Charges `rows` and `bytes` before a block is decoded. Fails if a limit is exceeded. A cancellation point.
    pub fn spend(&self, rows: u64, bytes: u64) -> Result<(), ScanError> {
        cancellation_point();
        let used = &self.used;
        if used.rows.fetch_add(rows, Ordering::Relaxed).saturating_add(rows) > self.rows_max {
            return Err(ScanError::Limit { what: "rows scanned", limit: self.rows_max });
        }
        if used.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) > self.bytes_max {
            return Err(ScanError::Limit { what: "bytes scanned", limit: self.bytes_max });
        }
        Ok(())
    }

    /// Fails with [`ScanError::Limit`] if `count` exceeds the series limit.
    pub fn check_series_limit(&self, count: usize) -> Result<(), ScanError> {
        if count as u64 > self.series_max {
            return Err(ScanError::Limit { what: "series", limit: self.series_max });
        }
        Ok(())
    }

    /// Reserves `bytes` of memory until the query ends. A cancellation point.
    ///
    /// # Errors
    /// If the pool is exhausted: [`ScanError::TooLarge`] if this query uses more than half of it, otherwise
    /// [`ScanError::Busy`].
    pub fn reserve(&self, bytes: usize) -> Result<(), ScanError> {
        let memory = &self.used.memory;
        let bytes = bytes as u64;
        let own = self.used.held.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        self.used.peak.fetch_max(own, Ordering::Relaxed);
        let reserved = memory.reserve(bytes, own);
        // Unwinding releases the bytes, so they must be counted first.
        cancellation_point();
        reserved
    }

    /// Releases bytes of [`ScanBudget::reserve`] before the query ends. Prefer a [`MemoryReservation`].
    pub fn release(&self, bytes: usize) {
        self.used.held.fetch_sub(bytes as u64, Ordering::Relaxed);
        self.used.memory.release(bytes as u64);
    }

    /// The size of the memory pool that this query shares with others, in bytes.
    pub fn memory_bytes_max(&self) -> usize {
        usize::try_from(self.used.memory.bytes_max).unwrap_or(usize::MAX)
    }

    /// Returns an empty memory reservation, which can grow and is released on drop.
    pub fn reservation(&self) -> MemoryReservation<'_> {
        MemoryReservation { budget: self, bytes: 0 }
    }

    /// Returns the query's execution profile on this node.
    pub fn profile(&self) -> &Profile {
        &self.used.profile
    }

    /// The most memory that the query has reserved at once, including a reservation that failed.
    pub fn peak_memory_bytes(&self) -> u64 {
        self.used.peak.load(Ordering::Relaxed)
    }

    /// Rows decoded so far.
    pub fn rows(&self) -> u64 {
        self.used.rows.load(Ordering::Relaxed)
    }

    /// Stored bytes read so far.
    pub fn bytes(&self) -> u64 {
        self.used.bytes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_share_and_pool_both_limit_memory() {
        let pool = Arc::new(QueryMemory::new("pool", 100));
        let query = |tenant| ScanBudget::with_memory(0, 0, pool.share(&Tenant::new(tenant), Some(60)));
        let running = query("a");
        running.reserve(50).unwrap();
        assert!(matches!(query("a").reserve(20), Err(ScanError::Busy { limit: 60, .. })));
        query("b").reserve(50).unwrap();
        assert!(matches!(query("b").reserve(51), Err(ScanError::TooLarge { limit: 100, .. })));
        drop(running);
        assert_eq!(pool.bytes(), 0);
    }
}
