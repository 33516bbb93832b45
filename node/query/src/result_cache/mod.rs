//! Caches the results of range queries on a front (`docs/design/query-execution.md`).
//!
//! An entry holds the [`DataVersion`] that its result was computed from. A later query asks the storage nodes which event
//! times have changed since, and evaluates only the steps that read those. Invariant: the version is read before the rows, so
//! a concurrent write can only cause a needless evaluation.

mod series;
mod stale_steps;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::HashMap;
use itertools::{EitherOrBoth, Itertools};
use oteld_columnar::ByteCache;
use oteld_columnar::model::{Signal, Tenant};
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::changes::{Changes, ChangesRequest, DataVersion};
use oteld_query_foundation::timeline::{RangeQuery, Timeline};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use series::CachedSeries;

const NANOS_PER_MS: i64 = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    tenant: Tenant,
    signal: Signal,
    text: String,
    step_ms: i64,
    /// The remainder of each step's time divided by the step width.
    phase_ms: i64,
    /// The logarithm of the number of steps. Otherwise, a short range would keep replacing the entry of a long one.
    magnitude: u32,
}

impl Key {
    fn of(tenant: &Tenant, query: &RangeQuery) -> Self {
        let Timeline { start_ms, step_ms, .. } = query.steps;
        Key {
            tenant: tenant.clone(),
            signal: query.signal,
            text: query.text.clone(),
            step_ms,
            phase_ms: start_ms.rem_euclid(step_ms),
            magnitude: query.steps.steps().ilog2(),
        }
    }
}

/// Orders the arrivals of queries and their requests for changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket(u64);

struct Entry {
    steps: Timeline,
    horizon_unix_nano: Option<u64>,
    version: DataVersion,
    /// Precedes the request that read `version`.
    requested: Ticket,
    /// A `Vec` of the signal's [`CachedSeries`].
    series: Box<dyn Any + Send + Sync>,
    infos: BTreeSet<String>,
}

/// The cached results of one front.
#[derive(Debug)]
pub struct ResultCache {
    entries: ByteCache<Key, Entry>,
    /// For each key that a query is evaluating, a channel that closes when it has finished.
    running: Mutex<HashMap<Key, watch::Receiver<()>>>,
    next_ticket: AtomicU64,
    is_enabled: bool,
    reused_steps: AtomicU64,
    evaluated_steps: AtomicU64,
}

/// Counters of a [`ResultCache`]. Queries that bypass it are not counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheUsage {
    pub bytes: u64,
    pub reused_steps: u64,
    pub evaluated_steps: u64,
}

impl ResultCache {
    /// A capacity of 0 disables the cache.
    pub fn new(bytes_max: u64) -> Self {
        ResultCache {
            entries: ByteCache::new(bytes_max),
            running: Mutex::default(),
            next_ticket: AtomicU64::default(),
            is_enabled: bytes_max > 0,
            reused_steps: AtomicU64::default(),
            evaluated_steps: AtomicU64::default(),
        }
    }

    pub fn usage(&self) -> CacheUsage {
        CacheUsage {
            bytes: self.entries.bytes(),
            reused_steps: self.reused_steps.load(Ordering::Relaxed),
            evaluated_steps: self.evaluated_steps.load(Ordering::Relaxed),
        }
    }

    /// Returns whether a query with these steps can gain from the cache.
    pub fn accepts(&self, steps: &Timeline) -> bool {
        self.is_enabled && steps.steps() > 1
    }

    /// Returns whether an entry has at least nine tenths of the steps of a query. Some of them may have changed.
    pub fn has_most_steps(&self, tenant: &Tenant, query: &RangeQuery) -> bool {
        self.entries.get(&Key::of(tenant, query)).is_some_and(|entry| {
            let missing = stale_steps::find(query, &entry.steps, std::iter::empty());
            missing.iter().map(Range::len).sum::<usize>() * 10 <= query.steps.steps()
        })
    }

    /// Finds the entry of a query that the cache [accepts](Self::accepts).
    ///
    /// If an equal query is running, first waits for it. Its result may lack a write that was acknowledged before this call.
    /// One of the queries that waited then refreshes it, and the others take that result as it is (PROTOCOL, C4).
    pub async fn lookup(self: &Arc<Self>, tenant: &Tenant, query: RangeQuery) -> Lookup {
        let key = Key::of(tenant, &query);
        let arrived = self.ticket();
        let mut entry = self.entries.get(&key);
        let mut may_wait = true;
        let finished = loop {
            if entry.as_ref().is_some_and(|entry| entry.requested > arrived) {
                break None;
            }
            let mut other = match self.begin(&key) {
                Ok(finished) => break Some(finished),
                Err(other) if may_wait => other,
                Err(_) => break None,
            };
            let _ = other.changed().await;
            let earlier = entry.map(|entry| entry.requested);
            entry = self.entries.get(&key);
            // Queries that fail or cannot be stored must not run one after the other.
            may_wait = entry.as_ref().map(|entry| entry.requested) > earlier;
        };
        let shared = entry.as_ref().map(|entry| entry.requested).filter(|requested| *requested > arrived);
        let requested = shared.unwrap_or_else(|| self.ticket());
        Lookup { cache: self.clone(), key, query, entry, requested, finished }
    }

    fn ticket(&self) -> Ticket {
        Ticket(self.next_ticket.fetch_add(1, Ordering::SeqCst))
    }

    /// Registers a running query. Fails with the channel of another one if there is one.
    fn begin(&self, key: &Key) -> Result<watch::Sender<()>, watch::Receiver<()>> {
        let mut running = self.running.lock();
        if let Some(other) = running.get(key) {
            return Err(other.clone());
        }
        let (sender, receiver) = watch::channel(());
        running.insert(key.clone(), receiver);
        Ok(sender)
    }
}

/// A query and its entry, which has yet to be validated.
pub struct Lookup {
    cache: Arc<ResultCache>,
    key: Key,
    query: RangeQuery,
    entry: Option<Arc<Entry>>,
    /// That of `entry` if the query shares its version.
    requested: Ticket,
    /// Set if equal queries wait for this one.
    finished: Option<watch::Sender<()>>,
}

impl Drop for Lookup {
    fn drop(&mut self) {
        if self.finished.is_some() {
            self.cache.running.lock().remove(&self.key);
        }
    }
}

impl Lookup {
    /// Returns the changes if they need no request, because the entry's version was read after this query had arrived.
    pub fn known_changes(&self) -> Option<Changes> {
        let shared = self.entry.as_ref().filter(|entry| entry.requested == self.requested)?;
        Some(Changes::none_since(shared.version.clone()))
    }

    pub fn changes_request(&self) -> ChangesRequest {
        ChangesRequest {
            signal: self.query.signal,
            time_unix_nano: self.query.time_unix_nano.clone(),
            since: self.entry.as_ref().map_or_else(Vec::new, |entry| entry.version.watermarks.clone()),
        }
    }

    /// Determines the steps to evaluate. `changes` must be the [known](Self::known_changes) ones, or the complete reply to
    /// [`Lookup::changes_request`].
    pub fn validate(self, changes: Changes) -> Refresh {
        let count = self.query.steps.steps();
        let stale = match &self.entry {
            Some(entry) => stale_steps::find(&self.query, &entry.steps, self.changed_times(entry, &changes)),
            None => Vec::from_iter(std::iter::once(0..count)),
        };
        let evaluated: usize = stale.iter().map(Range::len).sum();
        self.cache.reused_steps.fetch_add((count - evaluated) as u64, Ordering::Relaxed);
        self.cache.evaluated_steps.fetch_add(evaluated as u64, Ordering::Relaxed);
        Refresh { lookup: self, version: changes.version, is_whole: evaluated == count, stale }
    }

    /// Yields the event times at which this query reads other rows than that of `entry` did.
    fn changed_times<'a>(
        &self,
        entry: &'a Entry,
        changes: &'a Changes,
    ) -> impl Iterator<Item = Range<u64>> + 'a {
        let [earlier, current] =
            [entry.horizon_unix_nano, self.query.horizon_unix_nano].map(|time| time.unwrap_or(u64::MAX));
        let written = changes.since(&entry.version).map(move |times| times.start..times.end.min(current));
        written.chain(std::iter::once(earlier.min(current)..earlier.max(current)))
    }
}

/// A query between the validation of its entry and its completion.
pub struct Refresh {
    lookup: Lookup,
    version: DataVersion,
    /// The indexes of the steps to evaluate, in ascending order.
    stale: Vec<Range<usize>>,
    /// Whether these are all steps.
    is_whole: bool,
}

/// The results of evaluating the [`Refresh::stale_steps`].
pub struct Evaluation<'a, S> {
    /// The series for each run of steps.
    pub runs: Vec<Vec<S>>,
    pub infos: &'a mut BTreeSet<String>,
    /// Set if a result is partial, or has another warning. Such a result is never stored (guarantee P5).
    pub has_warnings: bool,
}

impl Refresh {
    /// Returns the runs of steps that the caller must evaluate. There are a few at most, and none if nothing has changed.
    pub fn stale_steps(&self) -> Vec<Timeline> {
        let steps = self.lookup.query.steps;
        let timeline = |run: &Range<usize>| Timeline {
            start_ms: steps.at(run.start),
            end_ms: steps.at(run.end - 1),
            ..steps
        };
        self.stale.iter().map(timeline).collect()
    }

    /// Returns whether the only run has all steps of the query.
    pub fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// Returns the revision of the tombstones that the evaluation must apply. Otherwise, rows could be stored as current
    /// although their deletion is part of the version.
    pub fn tombstone_revision(&self) -> u64 {
        self.version.tombstone_revision
    }

    /// Joins the evaluated steps with the cached ones, and stores the whole. The result is sorted by labels. Unless the
    /// refresh [is whole](Self::is_whole), it is charged to `budget`. Blocking.
    ///
    /// # Errors
    /// If the result exceeds `budget`.
    pub fn complete<S: CachedSeries>(
        self,
        evaluation: Evaluation<'_, S>,
        budget: &ScanBudget,
    ) -> Result<Vec<S>, QueryError> {
        let Evaluation { runs, infos, has_warnings } = evaluation;
        assert_eq!(runs.len(), self.stale.len(), "every run was evaluated");
        let Refresh { lookup, version, stale, is_whole } = self;
        let steps = lookup.query.steps;
        let mut cached: &[S] = &[];
        if let Some(entry) = lookup.entry.as_ref().filter(|_| !is_whole) {
            cached = entry.series.downcast_ref::<Vec<S>>().expect("a signal has one type of series");
            budget.reserve(heap_bytes(cached) + runs.iter().map(|run| heap_bytes(run)).sum::<usize>())?;
            infos.extend(entry.infos.iter().cloned());
        }

        let reused = |run: Range<usize>| {
            let time_ms = steps.at(run.start)..steps.at(run.end);
            cached.iter().filter_map(move |one| one.slice(&time_ms))
        };
        let mut series = Vec::new();
        let mut next_step = 0;
        for (run, mut evaluated) in stale.into_iter().zip(runs) {
            evaluated.sort_by(S::compare_labels);
            series = join(join(series, reused(next_step..run.start)), evaluated);
            next_step = run.end;
        }
        series = join(series, reused(next_step..steps.steps()));

        // The copy is made before the cache evicts anything.
        let bytes = heap_bytes(&series);
        let mut copying = budget.reservation();
        if !has_warnings && copying.add(bytes).is_ok() {
            let bytes = bytes + lookup.key.text.len() + version.heap_bytes();
            let entry = Entry {
                steps,
                horizon_unix_nano: lookup.query.horizon_unix_nano,
                version,
                requested: lookup.requested,
                series: Box::new(series.clone()),
                infos: infos.clone(),
            };
            lookup.cache.entries.insert(lookup.key.clone(), Arc::new(entry), bytes);
        }
        Ok(series)
    }

    /// Drops the entry of a query whose values turned out to depend on its whole range.
    pub fn abandon(self) {
        self.lookup.cache.entries.remove(&self.lookup.key);
    }
}

/// Appends the samples of `later` to the series of `earlier` with the same labels. Both are sorted by labels.
fn join<S: CachedSeries>(earlier: Vec<S>, later: impl IntoIterator<Item = S>) -> Vec<S> {
    let mut later = later.into_iter().peekable();
    if later.peek().is_none() {
        return earlier;
    }
    if earlier.is_empty() {
        return later.collect();
    }
    let pairs = earlier.into_iter().merge_join_by(later, S::compare_labels);
    pairs.map(|pair: EitherOrBoth<S>| pair.reduce(S::followed_by)).collect()
}

fn heap_bytes<S: CachedSeries>(all: &[S]) -> usize {
    all.iter().map(|one| size_of::<S>() + one.heap_bytes()).sum()
}
