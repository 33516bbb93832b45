//! The disk space and the memory that running jobs have reserved, so that concurrent jobs do not count on the same bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex};

use crate::engine::Engine;
use crate::error::StoreError;

/// The bytes that running jobs are about to write.
#[derive(Debug, Default)]
pub(crate) struct ReservedSpace(Arc<AtomicU64>);

impl ReservedSpace {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Reserves `bytes` whether or not they are free, for a job that takes precedence over the others.
    pub(crate) fn take(&self, bytes: u64) -> SpaceReservation {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        SpaceReservation { all: self.0.clone(), bytes }
    }
}

/// The disk space of one job. Drop it once the job's files are written: until then, their bytes count twice.
#[derive(Debug)]
pub(crate) struct SpaceReservation {
    all: Arc<AtomicU64>,
    bytes: u64,
}

impl SpaceReservation {
    /// Returns the free bytes that this and all other reservations need, if `spare_bytes` are to remain.
    pub(crate) fn needed_bytes(&self, spare_bytes: u64) -> u64 {
        // A size that a peer announces can make the sum wrap.
        self.all.load(Ordering::Relaxed).max(self.bytes).saturating_add(spare_bytes)
    }

    /// Releases the part that has been written.
    pub(crate) fn release(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.all.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

impl Engine {
    /// Reserves `bytes` for a job, which `what` names in the error. Fails unless `spare_bytes` remain free after this and
    /// all other running jobs have written their files. Blocking.
    pub(crate) fn reserve_space(
        &self,
        what: &str,
        bytes: u64,
        spare_bytes: u64,
    ) -> Result<SpaceReservation, StoreError> {
        // Reserve first, so that at least one of two concurrent jobs sees the other.
        let reservation = self.reserved_space.take(bytes);
        self.check_space(what, reservation.needed_bytes(spare_bytes))?;
        Ok(reservation)
    }

    /// Fails if fewer than `needed` bytes are free on disk, regardless of reservations. `what` names the operation in the
    /// error. Blocking.
    pub(crate) fn check_space(&self, what: &str, needed: u64) -> Result<(), StoreError> {
        let error = |reason: String| StoreError::Io { what: what.to_owned(), reason };
        let free = self.env.disk.free_bytes(&self.options.dir).map_err(|source| error(source.to_string()))?;
        if free < needed {
            return Err(error(format!("{free} bytes are free on the disk and {needed} are needed")));
        }
        Ok(())
    }
}

/// The memory that all merges share, whether they compact, tier, purge, export or install.
///
/// A reservation begins and ends within one blocking task. The simulation runs each such task in one step, so it never
/// waits here, and no job holds memory while it waits for an upload.
#[derive(Debug)]
pub(crate) struct MergeMemory {
    bytes_max: u64,
    /// Held by the job that is next, so that small jobs cannot starve a large one.
    queue: Mutex<()>,
    reserved_bytes: Mutex<u64>,
    released: Condvar,
}

/// The memory of one merge.
#[derive(Debug)]
pub(crate) struct MemoryReservation<'a> {
    memory: &'a MergeMemory,
    bytes: u64,
}

impl MergeMemory {
    pub(crate) fn new(bytes_max: u64) -> Self {
        MergeMemory {
            bytes_max,
            queue: Mutex::new(()),
            reserved_bytes: Mutex::new(0),
            released: Condvar::new(),
        }
    }

    /// Blocks until `bytes` are available. A merge that needs more than the limit runs alone. The calling thread must
    /// hold no other reservation.
    pub(crate) fn reserve(&self, bytes: u64) -> MemoryReservation<'_> {
        let bytes = bytes.min(self.bytes_max);
        let _next = self.queue.lock();
        let mut reserved_bytes = self.reserved_bytes.lock();
        while bytes > self.bytes_max - *reserved_bytes {
            self.released.wait(&mut reserved_bytes);
        }
        *reserved_bytes += bytes;
        MemoryReservation { memory: self, bytes }
    }
}

impl Drop for MemoryReservation<'_> {
    fn drop(&mut self) {
        *self.memory.reserved_bytes.lock() -= self.bytes;
        self.memory.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_reservations_add_up_until_they_are_written_or_dropped() {
        let space = ReservedSpace::default();
        let mut first = space.take(100);
        let second = space.take(30);
        assert_eq!(second.needed_bytes(5), 135);
        assert_eq!(space.take(u64::MAX).needed_bytes(5), u64::MAX);
        first.release(60);
        assert_eq!(space.bytes(), 70);
        first.release(60);
        assert_eq!(space.bytes(), 30);
        drop((first, second));
        assert_eq!(space.bytes(), 0);
    }

    #[test]
    fn concurrent_merges_stay_within_their_memory_and_all_finish() {
        let memory = MergeMemory::new(100);
        let used = AtomicU64::new(0);
        let merge = |bytes: u64| {
            let _reservation = memory.reserve(bytes);
            let others = used.fetch_add(bytes, Ordering::SeqCst);
            assert!(others == 0 || others + bytes <= 100, "{bytes} beside {others}");
            std::thread::yield_now();
            used.fetch_sub(bytes, Ordering::SeqCst);
        };
        let merge = &merge;
        std::thread::scope(|scope| {
            for bytes in [10, 40, 70, 500] {
                scope.spawn(move || (0..50).for_each(|_| merge(bytes)));
            }
        });
    }
}
