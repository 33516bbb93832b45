//! Keeps the vectors of stored traces in memory between queries. They are derived data: a query first recomputes those of
//! the traces that have spans in new segments or memtable batches. See `docs/design/query-semantics.md`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::HashSet;
use indexmap::IndexMap;
use oteld_columnar::model::{Shard, Signal, Tenant};
use oteld_columnar::scan::{Deduplication, Flow, Predicate, ScanCheckpoint, ScanRequest};
use oteld_query_foundation::{LeafContext, QueryError};

use super::trace::{BARE_SPANS, Operations, TraceSelection, scan_traces, with_margin};
use super::vector::TraceVector;

/// The indexes of a store use at most this fraction of its query memory, in addition to that memory.
const MEMORY_DIVISOR: usize = 4;
const INDEXES_MAX: usize = 256;
/// Memory per indexed trace in bytes, including its hash table slot.
const ENTRY_BYTES: usize = size_of::<Entry>() + 48;

/// The vector of one trace.
#[derive(Debug)]
pub(super) struct Entry {
    pub start_unix_nano: u64,
    /// The start of the last span.
    last_unix_nano: u64,
    spans: usize,
    pub vector: TraceVector,
}

/// The traces of one tenant and set of shards. It may still have traces that have expired.
#[derive(Debug, Default)]
pub(super) struct VectorIndex {
    pub entries: IndexMap<[u8; 16], Entry, foldhash::fast::RandomState>,
    checkpoint: ScanCheckpoint,
    /// The digest of the tenant's tombstones when the index was started.
    deleted: u64,
}

#[derive(Debug)]
struct Slot {
    key: (Tenant, Arc<BTreeSet<Shard>>),
    index: Arc<Mutex<VectorIndex>>,
    /// The index's capacity after its last update, in traces.
    capacity: usize,
}

/// The vector indexes of one store, the least recently used first.
#[derive(Debug, Default)]
pub struct VectorCache(Mutex<Vec<Slot>>);

/// An index stays consistent if its update fails or panics, because the checkpoint advances last.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl VectorCache {
    /// Calls `read` with an index that has all traces that start in `time`. Returns `None` if they do not fit in the
    /// cache. Other queries of the same index wait.
    pub(super) fn with_index<T>(
        &self,
        context: &LeafContext<'_>,
        time: &Range<u64>,
        read: impl FnOnce(&VectorIndex) -> T,
    ) -> Result<Option<T>, QueryError> {
        let traces_max = context.budget.memory_bytes_max() / MEMORY_DIVISOR / ENTRY_BYTES;
        let shared = self.get(context);
        let mut index = lock(&shared);
        let deleted =
            context.scan.tombstones().digest(Signal::Traces, 0..u64::MAX, |of| *of == *context.tenant.0);
        if index.deleted != deleted {
            *index = VectorIndex { deleted, ..VectorIndex::default() };
        }
        let mut update = || {
            let had_entries = !index.entries.is_empty();
            if index.update(context, time, traces_max)? {
                return Ok(true);
            }
            *index = VectorIndex { deleted, ..VectorIndex::default() };
            Ok::<_, QueryError>(had_entries && index.update(context, time, traces_max)?)
        };
        let fits = update();
        self.evict(&shared, index.entries.capacity().min(traces_max), traces_max);
        Ok(fits?.then(|| read(&index)))
    }

    fn get(&self, context: &LeafContext<'_>) -> Arc<Mutex<VectorIndex>> {
        let mut slots = lock(&self.0);
        let key = (context.tenant.clone(), context.shards.clone());
        let known = slots.iter().position(|slot| slot.key == key).map(|position| slots.remove(position));
        let slot = known.unwrap_or_else(|| Slot { key, index: Arc::default(), capacity: 0 });
        let index = slot.index.clone();
        slots.push(slot);
        index
    }

    /// Records the capacity of an index, and evicts the least recently used ones until the cache is within its limits.
    fn evict(&self, index: &Arc<Mutex<VectorIndex>>, capacity: usize, traces_max: usize) {
        let mut slots = lock(&self.0);
        slots
            .iter_mut()
            .filter(|slot| Arc::ptr_eq(&slot.index, index))
            .for_each(|slot| slot.capacity = capacity);
        while slots.len() > INDEXES_MAX || slots.iter().map(|slot| slot.capacity).sum::<usize>() > traces_max
        {
            slots.remove(0);
        }
    }
}

impl VectorIndex {
    /// Adds the changes since the last update. Returns false, and changes nothing, if that would exceed `traces_max`.
    fn update(
        &mut self,
        context: &LeafContext<'_>,
        time: &Range<u64>,
        traces_max: usize,
    ) -> Result<bool, QueryError> {
        let budget = context.budget;
        let scope = context.scope(&with_margin(time));
        let request = ScanRequest {
            projection: BARE_SPANS,
            deduplication: Deduplication::Off,
            ..ScanRequest::new(Signal::Traces, &scope, &Predicate::True)
        };

        // First pass: find the traces with new spans, and a time range that includes their known spans.
        let mut changed = HashSet::default();
        let mut memory = budget.reservation();
        let mut first = u64::MAX;
        let mut last = 0;
        let mut added = 0;
        let checkpoint = context.scan.scan_since(&self.checkpoint, &request, budget, &mut |batch| {
            let mut ids = batch.trace_ids()?;
            ids.dedup();
            for id in ids.into_iter().filter(|id| changed.insert(*id)) {
                match self.entries.get(&id) {
                    Some(known) => {
                        (first, last) = (first.min(known.start_unix_nano), last.max(known.last_unix_nano))
                    }
                    None => added += 1,
                }
            }
            batch.times()?.iter().for_each(|time| (first, last) = (first.min(*time), last.max(*time)));
            memory.resize(changed.capacity() * 2 * size_of::<[u8; 16]>())?;
            Ok(if self.entries.len() + added > traces_max { Flow::Stop } else { Flow::Continue })
        })?;

        let len = self.entries.len() + added;
        if len > traces_max {
            return Ok(false);
        }

        // Second pass: a vector depends on the whole trace, so recompute it from all spans.
        if !changed.is_empty() {
            memory.add(added * ENTRY_BYTES)?;
            if len > self.entries.capacity() {
                self.entries.reserve_exact((len + len / 8).min(traces_max) - self.entries.len());
            }
            let time = with_margin(&(first..last));
            let operations = &mut Operations::new(budget);
            scan_traces(context, time, TraceSelection::Ids(&changed), operations, &mut |trace| {
                // An older snapshot, or a shorter time range, can have fewer spans of a trace.
                let spans = trace.spans.len();
                if changed.contains(&trace.id)
                    && self.entries.get(&trace.id).is_none_or(|known| known.spans <= spans)
                {
                    let entry = Entry {
                        start_unix_nano: trace.start(),
                        last_unix_nano: trace.spans[spans - 1].start,
                        spans,
                        vector: TraceVector::of(trace),
                    };
                    self.entries.insert(trace.id, entry);
                }
                Ok(())
            })?;
        }

        // Advance the checkpoint last, so that a failed update is repeated.
        self.checkpoint = checkpoint;
        Ok(true)
    }
}
