//! Caches the results of range queries on a front (`docs/adr/0028-result-cache.md`).
//!
//! An entry holds the versions of the segments and memtables that its result was computed from. A later query fetches the
//! current versions, reuses the steps that precede the first difference, and evaluates the rest. Invariant: the versions
//! are read before the rows, so a concurrent write can only cause a needless evaluation.

mod series;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use itertools::{EitherOrBoth, Itertools};
use oteld_columnar::ByteCache;
use oteld_columnar::model::{Signal, Tenant, Window};
use oteld_columnar::scan::{ScanBudget, SourceVersion};
use oteld_query_foundation::QueryError;
use oteld_query_foundation::timeline::{RangeQuery, Timeline};
use oteld_query_foundation::versions::SourceVersions;

pub use series::CachedSeries;

const NANOS_PER_MS: i64 = 1_000_000;

/// Shorter queries are not cached. Most of their steps are in memtables, so fetching versions would not pay.
const RANGE_MS_MIN: i64 = Window::NANOS as i64 / NANOS_PER_MS + 1;

/// Returns the time of the last step that reads only rows before `time_unix_nano`, or a later time before the next step.
fn last_step_before(query: &RangeQuery, time_unix_nano: u64) -> i64 {
    let distance_ms = query.time_unix_nano.end.saturating_sub(time_unix_nano).div_ceil(NANOS_PER_MS as u64);
    query.steps.end_ms - distance_ms as i64
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    tenant: Tenant,
    signal: Signal,
    text: String,
    step_ms: i64,
    /// The remainder of each step's time divided by the step width.
    phase_ms: i64,
}

struct Entry {
    steps: Timeline,
    versions: BTreeSet<SourceVersion>,
    /// A `Vec` of the signal's [`CachedSeries`].
    series: Box<dyn Any + Send + Sync>,
    infos: BTreeSet<String>,
}

impl Entry {
    /// Returns how many leading steps of `query` this entry has, given the current versions.
    fn valid_steps(&self, query: &RangeQuery, versions: &BTreeSet<SourceVersion>) -> usize {
        if query.steps.start_ms < self.steps.start_ms {
            return 0;
        }
        let changed = self.versions.symmetric_difference(versions);
        let mut changed = changed.filter(|source| source.last_unix_nano >= query.time_unix_nano.start);
        // Versions are sorted by their first time.
        let unchanged_ms =
            changed.next().map_or(i64::MAX, |source| last_step_before(query, source.first_unix_nano));
        Timeline { end_ms: self.steps.end_ms.min(unchanged_ms), ..query.steps }.steps()
    }
}

/// The cached results of one front.
#[derive(Debug)]
pub struct ResultCache {
    entries: ByteCache<Key, Entry>,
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
        let (reused_steps, evaluated_steps) = Default::default();
        ResultCache {
            entries: ByteCache::new(bytes_max),
            is_enabled: bytes_max > 0,
            reused_steps,
            evaluated_steps,
        }
    }

    pub fn usage(&self) -> CacheUsage {
        CacheUsage {
            bytes: self.entries.bytes(),
            reused_steps: self.reused_steps.load(Ordering::Relaxed),
            evaluated_steps: self.evaluated_steps.load(Ordering::Relaxed),
        }
    }

    /// Returns whether a query with these steps is worth caching.
    pub fn accepts(&self, steps: &Timeline) -> bool {
        self.is_enabled && steps.steps() > 1 && steps.end_ms - steps.start_ms >= RANGE_MS_MIN
    }

    /// Finds the valid steps of a query. `versions` must be the complete reply to [`RangeQuery::versions_request`].
    pub fn lookup(self: &Arc<Self>, tenant: &Tenant, query: RangeQuery, versions: SourceVersions) -> Lookup {
        let SourceVersions(versions) = versions;
        let Timeline { start_ms, step_ms, .. } = query.steps;
        let tenant = tenant.clone();
        let signal = query.signal;
        let text = query.text.clone();
        let key = Key { tenant, signal, text, step_ms, phase_ms: start_ms.rem_euclid(step_ms) };
        let entry = self.entries.get(&key);
        // Evaluating the last step in any case gives every response the same path.
        let reused = entry
            .as_ref()
            .map_or(0, |entry| entry.valid_steps(&query, &versions))
            .min(query.steps.steps() - 1);
        self.reused_steps.fetch_add(reused as u64, Ordering::Relaxed);
        self.evaluated_steps.fetch_add((query.steps.steps() - reused) as u64, Ordering::Relaxed);
        Lookup {
            cache: self.clone(),
            key,
            steps: query.steps,
            versions,
            entry: entry.filter(|_| reused > 0),
            reused,
        }
    }
}

/// A query between its lookup and its completion.
pub struct Lookup {
    cache: Arc<ResultCache>,
    key: Key,
    steps: Timeline,
    versions: BTreeSet<SourceVersion>,
    /// The entry that has the first `reused` steps.
    entry: Option<Arc<Entry>>,
    reused: usize,
}

/// The result of evaluating [`Lookup::remaining`].
pub struct Evaluation<'a, S> {
    pub series: &'a mut Vec<S>,
    pub infos: &'a mut BTreeSet<String>,
    /// Set if the result is partial, or has another warning. Such a result is never stored (guarantee P5).
    pub has_warnings: bool,
}

impl Lookup {
    /// Returns the steps that the caller must evaluate. There is at least one.
    pub fn remaining(&self) -> Timeline {
        Timeline { start_ms: self.steps.at(self.reused), ..self.steps }
    }

    /// Prepends the cached steps to the evaluated ones, and stores the whole. Blocking.
    ///
    /// # Errors
    /// If the cached steps exceed `budget`.
    pub fn complete<S: CachedSeries>(
        self,
        evaluation: Evaluation<'_, S>,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        let Evaluation { series, infos, has_warnings } = evaluation;
        let heap_bytes = |all: &[S]| all.iter().map(|one| size_of::<S>() + one.heap_bytes()).sum::<usize>();
        series.sort_by(S::compare_labels);
        if let Some(entry) = &self.entry {
            let cached: &Vec<S> = entry.series.downcast_ref().expect("a signal has one type of series");
            budget.reserve(heap_bytes(cached) + heap_bytes(series))?;
            let time_ms = self.steps.start_ms..self.remaining().start_ms;
            let earlier = cached.iter().filter_map(|one| one.slice(&time_ms));
            let pairs = earlier.merge_join_by(std::mem::take(series), S::compare_labels);
            *series = pairs.map(|pair: EitherOrBoth<S>| pair.reduce(S::followed_by)).collect();
            infos.extend(entry.infos.iter().cloned());
        }
        // The copy is made before the cache evicts anything.
        let bytes = heap_bytes(series);
        let mut copying = budget.reservation();
        if !has_warnings && copying.add(bytes).is_ok() {
            let Lookup { cache, key, steps, versions, .. } = self;
            let bytes = bytes + key.text.len() + 2 * size_of::<SourceVersion>() * versions.len();
            let entry = Entry { steps, versions, series: Box::new(series.clone()), infos: infos.clone() };
            cache.entries.insert(key, Arc::new(entry), bytes);
        }
        Ok(())
    }

    /// Drops the entry of a query whose values turned out to depend on its whole range. Returns whether steps were omitted
    /// from [`Lookup::remaining`], in which case the caller must evaluate the query again.
    pub fn abandon(self) -> bool {
        self.cache.entries.remove(&self.key);
        self.reused > 0
    }
}
