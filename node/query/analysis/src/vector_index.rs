//! Keeps the vectors of stored traces in memory between queries. They are derived data: a query first recomputes those of
//! the traces that have spans in new segments or memtable batches. See `docs/design/query-semantics.md`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::HashSet;
use indexmap::IndexMap;
use oteld_columnar::model::{Shard, Signal, Tenant};
use oteld_columnar::scan::{Deduplication, Flow, Predicate, Projection, ScanCheckpoint, ScanRequest};
use oteld_query_foundation::{LeafContext, QueryError};
use oteld_traceql::TRACE_BYTES;

use super::trace::{BARE_SPANS, Trace, with_margin};
use super::vector::TraceVector;
use super::whole_traces::{fetch_traces, scan_whole_traces};

/// The indexes of a store use at most this fraction of its query memory, in addition to that memory.
const MEMORY_DIVISOR: usize = 4;
const INDEXES_MAX: usize = 256;
/// Memory per indexed trace in bytes, including its hash table slot.
const ENTRY_BYTES: usize = size_of::<Entry>() + 48;
/// An index is built again if more spans than this have arrived for each of its traces, and more than the minimum. That is
/// cheaper than to look for its traces among them.
const NEW_SPANS_PER_ENTRY_MAX: usize = 64;
const NEW_SPANS_MIN: usize = 1 << 20;

/// The vector of one trace.
#[derive(Debug)]
pub(super) struct Entry {
    pub start_unix_nano: u64,
    spans: usize,
    pub vector: TraceVector,
}

/// The traces of one tenant and set of shards. It may still have traces that have expired.
#[derive(Debug, Default)]
pub(super) struct VectorIndex {
    pub entries: IndexMap<[u8; 16], Entry, foldhash::fast::RandomState>,
    /// The sources whose traces all have entries.
    checkpoint: ScanCheckpoint,
    /// The sources of any time whose spans the entries include.
    included: ScanCheckpoint,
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
    /// Adds the changes since the last update. Returns false, and changes nothing, if that would exceed `traces_max`, or
    /// cost more than a new index.
    fn update(
        &mut self,
        context: &LeafContext<'_>,
        time: &Range<u64>,
        traces_max: usize,
    ) -> Result<bool, QueryError> {
        let budget = context.budget;
        let Some(GrownTraces { trace_ids: mut grown, included }) = self.grown_traces(context)? else {
            return Ok(false);
        };
        let scope = context.scope(&with_margin(time));
        let request = ScanRequest {
            projection: BARE_SPANS,
            deduplication: Deduplication::Off,
            ..ScanRequest::new(Signal::Traces, &scope, &Predicate::True)
        };

        // First pass: find the traces with new spans near the range, and the times of those spans.
        let mut changed = HashSet::default();
        let mut memory = budget.reservation();
        let mut first = u64::MAX;
        let mut last = 0;
        let mut added = 0;
        let checkpoint = context.scan.scan_since(&self.checkpoint, &request, budget, &mut |batch| {
            let mut ids = batch.trace_ids()?;
            ids.dedup();
            added += ids.iter().filter(|id| changed.insert(**id) && !self.entries.contains_key(*id)).count();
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
            scan_whole_traces(context, &(first..last), Some(&changed), &mut |trace| self.insert(trace))?;
        }
        grown.retain(|id| !changed.contains(id));
        fetch_traces(context, grown.into_iter().collect(), &mut |trace, _| {
            self.insert(trace);
            Ok(())
        })?;

        // Advance the checkpoints last, so that a failed update is repeated.
        self.checkpoint = checkpoint;
        self.included = included;
        Ok(true)
    }

    /// Finds the entries that have new spans at any time. Returns `None` if there are too many new spans.
    fn grown_traces(&self, context: &LeafContext<'_>) -> Result<Option<GrownTraces>, QueryError> {
        // No span arrives below the floor, and every scan would deliver the sampled ones again.
        let scope = context.scope(&(context.scan.retention_floor(Signal::Traces, &context.tenant)..u64::MAX));
        // An empty index needs only the checkpoint, because a new entry includes all spans that exist.
        let predicate =
            if self.entries.is_empty() { Predicate::TraceIds(BTreeSet::new()) } else { Predicate::True };
        let request = ScanRequest {
            projection: Projection::KEYS,
            deduplication: Deduplication::Off,
            ..ScanRequest::new(Signal::Traces, &scope, &predicate)
        };
        let spans_max = NEW_SPANS_MIN.max(self.entries.len() * NEW_SPANS_PER_ENTRY_MAX);
        let mut spans = 0;
        let mut trace_ids = HashSet::default();
        let mut memory = context.budget.reservation();
        let included = context.scan.scan_since(&self.included, &request, context.budget, &mut |batch| {
            if !self.entries.is_empty() {
                spans += batch.len();
                trace_ids.extend(batch.trace_ids()?.into_iter().filter(|id| self.entries.contains_key(id)));
                memory.resize(trace_ids.len() * TRACE_BYTES)?;
            }
            Ok(if spans > spans_max { Flow::Stop } else { Flow::Continue })
        })?;
        memory.keep();
        Ok((spans <= spans_max).then_some(GrownTraces { trace_ids, included }))
    }

    fn insert(&mut self, trace: &Trace) {
        // An older snapshot can have fewer spans of a trace.
        let spans = trace.spans.len();
        if self.entries.get(&trace.id).is_none_or(|known| known.spans <= spans) {
            let entry = Entry { start_unix_nano: trace.start(), spans, vector: TraceVector::of(trace) };
            self.entries.insert(trace.id, entry);
        }
    }
}

/// The entries that must be computed again, and the next value of [`VectorIndex::included`].
struct GrownTraces {
    trace_ids: HashSet<[u8; 16]>,
    included: ScanCheckpoint,
}
