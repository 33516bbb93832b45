//! Resource limits and usage accounting for scans.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use oteld_env::cancellation_point;

use super::{Profile, ScanError};

/// The source of a query's memory, for its intermediate and final results.
pub trait MemoryPool: Debug + Send + Sync {
    /// Adds `bytes`, even if it fails, for a budget that then holds `own` bytes.
    fn reserve(&self, bytes: u64, own: u64) -> Result<(), ScanError>;

    fn release(&self, bytes: u64);

    /// The most memory that one query can get, in bytes.
    fn bytes_max(&self) -> u64;
}

/// A pool with only a limit: it has neither tenants nor a queue.
#[derive(Debug)]
pub struct QueryMemory {
    /// Name of the configuration key that sets `bytes_max`, for error messages.
    setting: &'static str,
    bytes_max: u64,
    bytes: AtomicU64,
}

impl QueryMemory {
    pub fn new(setting: &'static str, bytes_max: u64) -> Self {
        QueryMemory { setting, bytes_max, bytes: AtomicU64::new(0) }
    }

    /// Returns the number of bytes currently reserved by all queries.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl MemoryPool for QueryMemory {
    fn reserve(&self, bytes: u64, own: u64) -> Result<(), ScanError> {
        let held = self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        if held > self.bytes_max {
            return Err(ScanError::of_exhausted_pool(own, self.bytes_max, self.setting));
        }
        Ok(())
    }

    fn release(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    fn bytes_max(&self) -> u64 {
        self.bytes_max
    }
}

impl ScanError {
    /// Returns the error of a query that cannot wait for memory, and holds `own` bytes of a pool of `limit` bytes. With
    /// more than half of the pool, a retry would probably fail too.
    pub fn of_exhausted_pool(own: u64, limit: u64, setting: &'static str) -> Self {
        if own > limit / 2 {
            ScanError::TooLarge { limit, setting }
        } else {
            ScanError::Busy { limit, setting }
        }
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
    memory: Arc<dyn MemoryPool>,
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
    pub fn with_memory(rows_max: u64, bytes_max: u64, memory: Arc<dyn MemoryPool>) -> Self {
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
    /// [`ScanError::TooLarge`] if the query needs too much of the pool, or [`ScanError::Busy`] if other queries have it.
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
        usize::try_from(self.used.memory.bytes_max()).unwrap_or(usize::MAX)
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
