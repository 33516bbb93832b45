//! A front's cache of recently received series, which spares it decoding and sending their labels
//! (`docs/design/storage.md`).
//!
//! New series of a write become a *series list*: a definition that replicas cache. The cache maps the undecoded bytes
//! that describe a series to its position in such a list, and a batch references it by that position.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use oteld_env::bound;
use parking_lot::RwLock;
use xxhash_rust::xxh3::xxh3_128;

use super::definition::{Definition, Kind};
use super::{FormatError, PartRows, WriteRows};
use crate::model::identity::SeriesRouter;
use crate::model::{MetricRow, Series, Tenant};
use crate::series::{SeriesList, SeriesTable};

/// The cache is cleared at this age. That discards series that have ended, and coalesces the small lists of series that
/// started later.
const AGE_MAX: Duration = Duration::from_secs(3600);
/// A full cache is cleared at this age. Until then it keeps what it has, because evicting would make every lookup miss
/// when there are more active series than fit.
const FULL_AGE_MAX: Duration = Duration::from_secs(300);

/// A handle packs the number of a list and a position in it into 32 bits.
const POSITION_BITS: u32 = 11;
const LIST_SERIES_MAX: usize = 1 << POSITION_BITS;
const LISTS_MAX: usize = 1 << (u32::BITS - POSITION_BITS);

/// Estimated memory per list, and per series in the hash table, in bytes.
const LIST_OVERHEAD_BYTES: usize = 256;
const HANDLE_BYTES: usize = 10;

/// A 128-bit hash of the bytes that describe a series. It is only compared within a tenant.
type Fingerprint = [u64; 2];

/// The series of a point on its way from the decoder into a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct SeriesRef(pub(super) Reference);

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Reference {
    Decoded(Arc<Series>, Option<Box<CacheMiss>>),
    Cached(Arc<CachedList>, u32),
}

/// Identifies a series that a lookup did not find, so that it can be cached after it was decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheMiss {
    fingerprint: Fingerprint,
    /// The position among the request's lookups. Lists keep this order, which the next request probably repeats.
    ordinal: u32,
}

impl CacheMiss {
    pub fn is_same_series(self, other: CacheMiss) -> bool {
        self.fingerprint == other.fingerprint
    }
}

#[derive(Debug)]
pub(super) struct CachedList {
    pub(super) definition: Arc<Definition>,
    tenant: Tenant,
    series: Box<[CachedSeries]>,
    /// One per series; see [`SeriesRef::mark`].
    marks: Box<[AtomicU8]>,
}

impl PartialEq for CachedList {
    fn eq(&self, other: &Self) -> bool {
        self.definition == other.definition && self.tenant == other.tenant && self.series == other.series
    }
}

#[derive(Debug, PartialEq)]
struct CachedSeries {
    fingerprint: Fingerprint,
    route: u64,
    short_id: u64,
}

impl CachedList {
    pub(super) fn len(&self) -> usize {
        self.series.len()
    }
}

impl From<Arc<Series>> for SeriesRef {
    fn from(series: Arc<Series>) -> Self {
        SeriesRef(Reference::Decoded(series, None))
    }
}

impl SeriesRef {
    /// Wraps a series that was decoded after `miss`.
    pub fn decoded(series: Arc<Series>, miss: CacheMiss) -> Self {
        SeriesRef(Reference::Decoded(series, Some(Box::new(miss))))
    }

    /// Returns the hash from which [`Split::shard_of_route`](crate::model::Split::shard_of_route) selects the shard.
    #[inline]
    pub fn route(&self, router: &mut SeriesRouter<'_>) -> u64 {
        match &self.0 {
            Reference::Decoded(series, _) => router.route(series),
            Reference::Cached(list, position) => list.series[*position as usize].route,
        }
    }

    /// Returns the low 64 bits of the series id.
    #[inline]
    pub fn short_id(&self) -> u64 {
        match &self.0 {
            Reference::Decoded(series, _) => series.id.0 as u64,
            Reference::Cached(list, position) => list.series[*position as usize].short_id,
        }
    }

    /// Returns the series, unless it is cached.
    #[inline]
    pub fn as_decoded(&self) -> Option<&Series> {
        match &self.0 {
            Reference::Decoded(series, _) => Some(series),
            Reference::Cached(..) => None,
        }
    }

    /// Gives a cached series a `mark`, and returns whether it had that mark already. Its first mark is 0. This lets a caller
    /// skip the series that it has handled recently, without a lookup.
    #[inline]
    pub fn mark(&self, mark: u8) -> bool {
        let Reference::Cached(list, position) = &self.0 else { return false };
        let current = &list.marks[*position as usize];
        let is_marked = current.load(Ordering::Relaxed) == mark;
        if !is_marked {
            current.store(mark, Ordering::Relaxed);
        }
        is_marked
    }
}

/// Returns the points with materialized series. Fails if a cached list cannot be decoded.
pub(super) fn materialize(rows: &[MetricRow<SeriesRef>]) -> Result<Vec<MetricRow>, FormatError> {
    let mut lists: HashMap<u128, SeriesList> = HashMap::default();
    let materialize = |row: &MetricRow<SeriesRef>| {
        let series = match &row.series.0 {
            Reference::Decoded(series, _) => series.clone(),
            Reference::Cached(list, position) => {
                let Definition { hash, bytes, .. } = &*list.definition;
                if !lists.contains_key(hash) {
                    lists.insert(*hash, SeriesList::decode(bytes)?);
                }
                let SeriesList { dictionary, columns } = &lists[hash];
                Arc::new(dictionary.series(columns.get(*position as usize)))
            }
        };
        Ok(MetricRow { series, point: row.point.clone() })
    };
    rows.iter().map(materialize).collect()
}

/// The series cache of one front.
#[derive(Debug)]
pub struct SeriesCache {
    bytes_max: usize,
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    lists: Vec<Arc<CachedList>>,
    handles: HashTable<u32>,
    hasher: RandomState,
    bytes: usize,
    /// When the first list was added, in Unix nanoseconds.
    since_unix_nano: u64,
}

fn resolve(lists: &[Arc<CachedList>], handle: u32) -> (&Arc<CachedList>, u32) {
    (&lists[(handle >> POSITION_BITS) as usize], handle % LIST_SERIES_MAX as u32)
}

impl State {
    fn find(&self, tenant: &Tenant, fingerprint: Fingerprint) -> Option<(&Arc<CachedList>, u32)> {
        let is_match = |handle: &u32| {
            let (list, position) = resolve(&self.lists, *handle);
            list.series[position as usize].fingerprint == fingerprint && list.tenant == *tenant
        };
        let handle = self.handles.find(self.hasher.hash_one(fingerprint), is_match)?;
        Some(resolve(&self.lists, *handle))
    }

    fn insert(&mut self, list: &Arc<CachedList>) {
        let first = (self.lists.len() as u32) << POSITION_BITS;
        self.lists.push(list.clone());
        self.bytes += LIST_OVERHEAD_BYTES + list.definition.bytes.len();
        self.bytes += size_of_val(&*list.series) + size_of_val(&*list.marks) + HANDLE_BYTES * list.len();
        for (position, CachedSeries { fingerprint, .. }) in (0..).zip(&list.series) {
            // A concurrent request may have defined the same series.
            if self.find(&list.tenant, *fingerprint).is_none() {
                let rehash = |handle: &u32| {
                    let (list, position) = resolve(&self.lists, *handle);
                    self.hasher.hash_one(list.series[position as usize].fingerprint)
                };
                self.handles.insert_unique(self.hasher.hash_one(fingerprint), first + position, rehash);
            }
        }
    }
}

impl SeriesCache {
    /// Creates a cache that stops growing at `bytes_max` bytes. With 0, every lookup misses.
    pub fn new(bytes_max: usize) -> Self {
        SeriesCache { bytes_max, state: RwLock::default() }
    }

    /// Starts the lookups of one request.
    pub fn lookup<'a>(&'a self, tenant: &'a Tenant) -> SeriesLookup<'a> {
        SeriesLookup { cache: self, tenant, last: None, count: 0, salt: 0 }
    }

    /// Returns the number of cached series, and their estimated memory usage in bytes.
    pub fn usage(&self) -> (usize, usize) {
        let state = self.state.read();
        (state.handles.len(), state.bytes)
    }

    pub fn clear(&self) {
        let old = std::mem::take(&mut *self.state.write());
        drop(old);
    }

    fn is_full(&self, state: &State) -> bool {
        state.bytes >= self.bytes_max || state.lists.len() >= LISTS_MAX
    }

    /// Caches the series that were decoded after a miss, and makes the rows reference the new lists. `parts` must
    /// belong to one request, and should go to one replica set, which then receives no other set's series.
    pub fn define(&self, parts: &mut [PartRows<WriteRows>], now_unix_nano: u64) {
        let Some(tenant) = parts.first().map(|part| part.tenant.clone()) else { return };
        if !self.has_room(now_unix_nano) {
            return;
        }
        let rows = parts.iter_mut().filter_map(|part| match &mut part.rows {
            WriteRows::Points(rows) => Some(rows),
            WriteRows::Records(_) => None,
        });
        let with_miss = |row: &MetricRow<SeriesRef>| match &row.series.0 {
            Reference::Decoded(_, Some(miss)) => Some(**miss),
            _ => None,
        };
        let mut missed: Vec<_> = rows.flatten().filter_map(|row| Some((with_miss(row)?, row))).collect();
        missed.sort_by_key(|(miss, _)| miss.ordinal);
        let mut rest = &mut missed[..];
        while !rest.is_empty() {
            let (list, positions) = build_list(&tenant, rest);
            let defined = rest.split_off_mut(..positions.len()).expect("there is one position per row");
            for ((_, row), position) in defined.iter_mut().zip(positions) {
                row.series = SeriesRef(Reference::Cached(list.clone(), position));
            }
            let mut state = self.state.write();
            if state.lists.is_empty() {
                state.since_unix_nano = now_unix_nano;
            }
            if !self.is_full(&state) {
                state.insert(&list);
            }
        }
    }

    /// Clears the cache if it is due, and returns whether it accepts more series.
    fn has_room(&self, now_unix_nano: u64) -> bool {
        let state = self.state.read();
        let age = Duration::from_nanos(now_unix_nano.abs_diff(state.since_unix_nano));
        let is_full = self.is_full(&state);
        if state.lists.is_empty() || age < if is_full { FULL_AGE_MAX } else { AGE_MAX } {
            return !is_full;
        }
        drop(state);
        self.clear();
        true
    }
}

/// Builds a list from as many of the first rows as fit. Returns it with the position of each of these rows' series.
fn build_list(
    tenant: &Tenant,
    rows: &[(CacheMiss, &mut MetricRow<SeriesRef>)],
) -> (Arc<CachedList>, Vec<u32>) {
    let mut table = SeriesTable::default();
    let mut router = SeriesRouter::new(tenant);
    let mut series = Vec::new();
    let mut positions = Vec::new();
    let mut numbers = HashMap::default();
    let series_max = bound("listed series", LIST_SERIES_MAX).min(LIST_SERIES_MAX);
    for (miss, row) in rows {
        let Reference::Decoded(decoded, _) = &row.series.0 else { unreachable!("the row follows a miss") };
        if series.len() == series_max && !numbers.contains_key(&miss.fingerprint) {
            break;
        }
        positions.push(*numbers.entry(miss.fingerprint).or_insert_with(|| {
            table.push(decoded);
            let route = router.route(decoded);
            let short_id = row.series.short_id();
            series.push(CachedSeries { fingerprint: miss.fingerprint, route, short_id });
            series.len() as u32 - 1
        }));
    }
    let definition = Arc::new(Definition::new(Kind::SeriesList, Bytes::from(table.into_list().encode())));
    let marks = series.iter().map(|_| AtomicU8::new(0)).collect();
    (Arc::new(CachedList { definition, tenant: tenant.clone(), series: series.into(), marks }), positions)
}

/// Looks up the series of one request.
#[derive(Debug)]
pub struct SeriesLookup<'a> {
    cache: &'a SeriesCache,
    tenant: &'a Tenant,
    /// The list and position of the latest hit.
    last: Option<(Arc<CachedList>, u32)>,
    count: u32,
    salt: u64,
}

impl SeriesLookup<'_> {
    /// Finds only the series that were cached with the same `salt`, which identifies the rules for decoding a key.
    #[must_use]
    pub fn with_salt(self, salt: u64) -> Self {
        SeriesLookup { salt, ..self }
    }

    /// Finds the series that `key` describes. Equal keys must decode to equal series. Does not allocate.
    #[inline]
    pub fn find(&mut self, key: &[u8]) -> Result<SeriesRef, CacheMiss> {
        let hash = xxh3_128(key);
        let fingerprint = [hash as u64 ^ self.salt, (hash >> 64) as u64];
        self.count += 1;
        // Senders repeat their order, so the next series of the list is usually right. That avoids the lock and
        // two cache misses.
        if let Some((list, position)) = &mut self.last
            && list.series.get(*position as usize + 1).is_some_and(|next| next.fingerprint == fingerprint)
        {
            *position += 1;
            return Ok(SeriesRef(Reference::Cached(list.clone(), *position)));
        }
        let state = self.cache.state.read();
        let (list, position) =
            state.find(self.tenant, fingerprint).ok_or(CacheMiss { fingerprint, ordinal: self.count })?;
        self.last = Some((list.clone(), position));
        Ok(SeriesRef(Reference::Cached(list.clone(), position)))
    }
}
