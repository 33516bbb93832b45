//! Memtables: request parts that are durable in the WAL but not yet flushed. They stay in their encoded
//! batches, indexed by signal and time window. Points are also grouped by series, in a [`Head`].

mod distributions;
mod head;
mod part_list;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use oteld_columnar::batch::{Batch, PartHeader};
use oteld_columnar::model::{AppliedBodies, RequestId, Shard, Signal, Tenant, Window};
use oteld_env::cancellation_point;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use head::{Head, HeadFilter, WindowIndex};
use part_list::PartList;

/// Identifies a request part (a request's rows for one shard), to detect duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartId {
    pub signal: Signal,
    /// The time window of the request part's first row.
    pub window: Window,
    pub request: RequestId,
    pub digest: u64,
    pub shard: Shard,
}

/// Estimated memory per request part beyond the batch bytes: its entries in the memtable, the request id map
/// and the log index.
const PART_OVERHEAD_BYTES: u64 = 256;

/// Estimated memory per resource or scope of log records and spans beyond the batch bytes: its copy, its decoded form and its
/// stream. An id in a resource makes that most of a memtable.
const DEFINITION_BYTES: u64 = 768;
/// So many resources and scopes are not counted. The definition cache has them anyway, and every memtable repeats them.
const CACHED_DEFINITIONS: usize = 1024;

/// Rows that are older than this when they arrive are a *backfill*.
const BACKFILL_AGE_MIN: Duration = Duration::from_hours(24);

/// Rows in more windows than this are *spread*: their flush takes long, because each window becomes a file.
pub(crate) const SPREAD_WINDOWS: usize = 64;

/// The key of the bucket that holds the spread backfills of a signal.
const SPREAD_BUCKET: Window = Window(0);

/// Returns whether a row with this event time belongs to a backfill. If flushes lag, a store refuses those first, so a batch
/// should not mix them with other rows.
pub fn is_backfill(time_unix_nano: u64, now_unix_nano: u64) -> bool {
    Duration::from_nanos(now_unix_nano.saturating_sub(time_unix_nano)) > BACKFILL_AGE_MIN
}

/// A memtable is flushed early once queries have read each log record or span this many times on average.
const READS_WORTH_A_FLUSH: u64 = 32;

/// A memtable is kept for longer once its points have been scanned this often, as by a few hundred rules.
const SCANS_WORTH_A_DELAY: u64 = 1000;

/// The bounds of the size at which a memtable of log records and spans is flushed. Below the first, its segments would need two
/// rounds of merges to become complete. At the second, they need none (`docs/design/storage.md`).
const RECORD_FLUSH_BYTES_MIN: u64 = 48 << 20;
const RECORD_FLUSH_BYTES_MAX: u64 = 128 << 20;

/// The memory that is worth spending to spare one log record or span a merge.
const BYTES_PER_SPARED_MERGE: u64 = 1 << 10;

/// Returns the size in bytes at which a memtable is flushed, given the configured size, the number of log records and spans,
/// and the size of the points. Each segment of points repeats its series, so a memtable gets all of the memory if about a fifth
/// of it is points.
pub(crate) fn flush_threshold(bytes_max: u64, records: u64, point_bytes: u64) -> u64 {
    let for_records = RECORD_FLUSH_BYTES_MIN.saturating_add(records.saturating_mul(BYTES_PER_SPARED_MERGE));
    let for_records = for_records.min(RECORD_FLUSH_BYTES_MAX).max(bytes_max / 8);
    for_records.saturating_add(point_bytes.saturating_mul(4)).min(bytes_max)
}

/// A reference to one request part of an in-memory batch.
#[derive(Clone, Debug)]
pub(crate) struct MemPart {
    pub batch: Batch,
    pub index: usize,
}

impl MemPart {
    pub(crate) fn header(&self) -> &PartHeader {
        &self.batch.parts()[self.index]
    }

    /// Returns the time window of the request part's earliest row, under which its id is indexed.
    pub(crate) fn window(&self) -> Window {
        Window::of(self.header().min_time_unix_nano)
    }

    pub(crate) fn id(&self) -> PartId {
        let header = self.header();
        PartId {
            signal: self.batch.signal(),
            window: self.window(),
            request: header.request,
            digest: header.digest,
            shard: header.shard,
        }
    }

    pub(crate) fn row_count(&self) -> u64 {
        u64::from(self.header().rows.end - self.header().rows.start)
    }

    /// Estimates the request part's encoded size from its share of the batch's rows.
    pub(crate) fn byte_count(&self) -> u64 {
        share_of(&self.batch, self.row_count())
    }
}

/// Several request parts of one batch, in batch order, to be decoded together.
#[derive(Clone, Debug)]
pub(crate) struct MemParts {
    pub batch: Batch,
    pub parts: Vec<usize>,
}

impl MemParts {
    pub(crate) fn headers(&self) -> impl Iterator<Item = &PartHeader> {
        self.parts.iter().map(|part| &self.batch.parts()[*part])
    }

    pub(crate) fn row_count(&self) -> u64 {
        self.headers().map(|part| u64::from(part.rows.end - part.rows.start)).sum()
    }

    /// Estimates the request parts' encoded size from their share of the batch's rows.
    pub(crate) fn byte_count(&self) -> u64 {
        share_of(&self.batch, self.row_count())
    }
}

/// Estimates the encoded size of so many rows of `batch`.
pub(crate) fn share_of(batch: &Batch, rows: u64) -> u64 {
    (batch.bytes().len() as u64).saturating_mul(rows) / u64::from(batch.row_count()).max(1)
}

/// The measured memory of a memtable's heads, in bytes. Batch headers do not reveal it in advance.
#[derive(Debug, Default)]
struct HeadSizes {
    distribution_bytes: AtomicU64,
    dictionary_bytes: AtomicU64,
}

/// A memtable's request parts of one signal that start in the same time window, or its spread backfills. The list is
/// append-only, so a reader can take a snapshot by recording its length.
#[derive(Debug, Default)]
pub(crate) struct Bucket {
    parts: RwLock<BucketParts>,
    /// Empty unless the signal is metrics.
    head: RwLock<Head>,
    /// Shared with the memtable.
    head_sizes: Arc<HeadSizes>,
    /// The number of scans that have read the head.
    scans: AtomicU64,
}

#[derive(Debug, Default)]
struct BucketParts {
    parts: PartList<(Key, MemPart)>,
    /// Maps each tenant to the index used in `Key::tenant`.
    tenants: HashMap<Tenant, u32>,
    /// The earliest and latest event time of each tenant, by that index.
    times: Vec<(u64, u64)>,
    /// When the last part of each tenant was added, by that index.
    write_times: Vec<u64>,
    /// When the last part was added.
    modified_unix_nano: u64,
    /// The sum of [`MemPart::byte_count`] in each shard.
    shard_bytes: BTreeMap<Shard, u64>,
}

/// A copy of a request part's tenant, shard and time range. Scans filter on this copy to avoid touching
/// thousands of non-matching batches.
#[derive(Clone, Copy, Debug)]
struct Key {
    tenant: u32,
    shard: Shard,
    min_time_unix_nano: u64,
    max_time_unix_nano: u64,
    /// A hash of the ids of this part and of all earlier ones.
    history: u64,
}

impl Bucket {
    fn push(&self, part: MemPart, now_unix_nano: u64) {
        let BucketParts { parts, tenants, times, write_times, modified_unix_nano, shard_bytes } =
            &mut *self.parts.write();
        *shard_bytes.entry(part.header().shard).or_default() += part.byte_count();
        *modified_unix_nano = now_unix_nano.max(*modified_unix_nano);
        let PartHeader { request, digest, tenant, shard, min_time_unix_nano, max_time_unix_nano, .. } =
            part.header();
        let tenant = match tenants.get(tenant) {
            Some(place) => *place,
            None => {
                let place = u32::try_from(tenants.len()).expect("the tenant count fits in u32");
                tenants.insert(tenant.clone(), place);
                times.push((u64::MAX, 0));
                write_times.push(0);
                place
            }
        };
        write_times[tenant as usize] = *modified_unix_nano;
        let (min, max) = &mut times[tenant as usize];
        (*min, *max) = ((*min).min(*min_time_unix_nano), (*max).max(*max_time_unix_nano));
        let id = [request.0, u128::from(*digest) << 64 | u128::from(shard.0)].map(u128::to_le_bytes);
        let key = Key {
            history: xxh3_64_with_seed(
                id.as_flattened(),
                parts.last_of(parts.len()).map_or(0, |(key, _)| key.history),
            ),
            tenant,
            shard: *shard,
            min_time_unix_nano: *min_time_unix_nano,
            max_time_unix_nano: *max_time_unix_nano,
        };
        parts.push((key, part));
    }

    fn snapshot(&self) -> PartList<(Key, MemPart)> {
        self.parts.read().parts.clone()
    }

    /// Returns bounds of the event times of a tenant's rows; `None` if it has none.
    pub(crate) fn times(&self, tenant: &Tenant) -> Option<RangeInclusive<u64>> {
        let BucketParts { tenants, times, .. } = &*self.parts.read();
        let (min, max) = times[*tenants.get(tenant)? as usize];
        Some(min..=max)
    }

    /// Returns the tenants in unspecified order, each with the time of its last write in Unix nanoseconds.
    pub(crate) fn tenants(&self) -> Vec<(Tenant, u64)> {
        let BucketParts { tenants, write_times, .. } = &*self.parts.read();
        tenants.iter().map(|(tenant, index)| (tenant.clone(), write_times[*index as usize])).collect()
    }

    /// Returns the estimated size of each shard's parts in bytes, including those that a snapshot lacks.
    pub(crate) fn shard_bytes(&self) -> BTreeMap<Shard, u64> {
        self.parts.read().shard_bytes.clone()
    }

    /// Returns a hash that identifies the first `len` request parts, and a time after which none of them was added.
    pub(crate) fn version(&self, len: usize) -> (u64, u64) {
        let BucketParts { parts, modified_unix_nano, .. } = &*self.parts.read();
        (parts.last_of(len).map_or(0, |(key, _)| key.history), *modified_unix_nano)
    }

    /// Returns the head of a metrics bucket with at least the first `len` request parts, and with posting lists if
    /// `needs_index` is set. Blocking. A thread must not call it while it holds an earlier result.
    pub(crate) fn head(&self, len: usize, needs_index: bool) -> RwLockReadGuard<'_, Head> {
        let head = self.head.read();
        if head.part_count() >= len && (head.is_indexed() || !needs_index) {
            return head;
        }
        drop(head);
        let mut head = self.head.write();
        let new = head.part_count().min(len)..len;
        let parts: Vec<MemPart> = self.snapshot().range(new).map(|(_, part)| part.clone()).collect();
        let distributions_before = head.distribution_bytes();
        let dictionary_before = head.dictionary_bytes();
        head.extend(&parts, needs_index);
        let HeadSizes { distribution_bytes, dictionary_bytes } = &*self.head_sizes;
        distribution_bytes.fetch_add(head.distribution_bytes() - distributions_before, Ordering::Relaxed);
        dictionary_bytes.fetch_add(head.dictionary_bytes() - dictionary_before, Ordering::Relaxed);
        RwLockWriteGuard::downgrade(head)
    }

    pub(crate) fn count_scan(&self) {
        self.scans.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether [`Bucket::head`] would return an indexed head without work. Never blocks.
    pub(crate) fn is_indexed(&self, len: usize) -> bool {
        self.head.try_read().is_some_and(|head| head.part_count() >= len && head.is_indexed())
    }

    /// Visits the first `len` request parts.
    pub(crate) fn each(&self, len: usize, mut visit: impl FnMut(&MemPart)) {
        self.snapshot().range(0..len).for_each(|(_, part)| visit(part));
    }

    /// Selects from the bucket's request parts at `indices`. Returns the parts of `tenant` whose shard and
    /// time range `take` accepts, grouped by batch.
    pub(crate) fn select(
        &self,
        indices: Range<usize>,
        tenant: &Tenant,
        take: impl Fn(Shard, RangeInclusive<u64>) -> bool,
    ) -> Vec<MemParts> {
        let mut selected: Vec<MemParts> = Vec::new();
        let Some(tenant) = self.parts.read().tenants.get(tenant).copied() else { return selected };
        let parts = self.snapshot();
        let taken = parts.range(indices).filter(|(key, _)| {
            cancellation_point();
            key.tenant == tenant && take(key.shard, key.min_time_unix_nano..=key.max_time_unix_nano)
        });
        for (_, part) in taken {
            match selected.last_mut() {
                // An append that had to wait for some of its parts adds them after later ones.
                Some(last) if last.batch.is(&part.batch) && last.parts.last() < Some(&part.index) => {
                    last.parts.push(part.index);
                }
                _ => selected.push(MemParts { batch: part.batch.clone(), parts: vec![part.index] }),
            }
        }
        selected
    }
}

/// A point-in-time view of a memtable bucket: its first `len` request parts.
#[derive(Clone, Debug)]
pub(crate) struct PinnedBucket {
    pub signal: Signal,
    pub bucket: Arc<Bucket>,
    pub len: usize,
}

/// The in-memory table of request parts that have not been flushed to segments.
#[derive(Debug, Default)]
pub(crate) struct Memtable {
    buckets: BTreeMap<(Signal, Window), Arc<Bucket>>,
    bytes: u64,
    /// The part of `bytes` that belongs to log records and spans.
    record_bytes: u64,
    /// The series lists that each bucket imports into its head, by definition hash, and their encoded size.
    series_lists: HashSet<(Window, u128)>,
    list_bytes: u64,
    /// The value of `list_bytes` at the last [`Memtable::take_unmeasured`].
    measured_list_bytes: u64,
    head_sizes: Arc<HeadSizes>,
    /// The hashes of the resources and scopes of log records and spans.
    definitions: foldhash::HashSet<u128>,
    /// Each tenant's share of [`Memtable::bytes`], and the largest share.
    tenant_bytes: foldhash::HashMap<Tenant, u64>,
    tenant_bytes_max: u64,
    /// The number of request parts of logs and spans.
    parts: usize,
    rows: BTreeMap<Signal, u64>,
    /// Number of rows that queries have read from this memtable, including repeated reads.
    rows_read: Arc<AtomicU64>,
    since_unix_nano: Option<u64>,
    /// The time windows that contain rows. An estimate, because request part headers give only the first and
    /// last window.
    row_windows: BTreeSet<(Signal, Window)>,
    /// The ids of the requests in this memtable, for duplicate detection.
    requests: HashMap<(Signal, Window, RequestId), AppliedBodies>,
}

impl Memtable {
    /// Inserts the `accepted` request parts of a batch that is already durable in the WAL.
    pub(crate) fn insert(&mut self, batch: &Batch, accepted: &[usize], now_unix_nano: u64) {
        self.since_unix_nano.get_or_insert(now_unix_nano);
        let bytes_before = self.bytes();
        let mut bytes = batch.bytes().len() as u64 + PART_OVERHEAD_BYTES * accepted.len() as u64;
        if batch.signal() != Signal::Metrics {
            bytes += self.add_definitions(batch);
            self.record_bytes += bytes;
            self.parts += accepted.len();
        }
        self.bytes += bytes;
        let mut last_bucket = None;
        for index in accepted {
            let part = MemPart { batch: batch.clone(), index: *index };
            *self.rows.entry(batch.signal()).or_default() += part.row_count();
            self.note_windows(&part);
            let PartId { signal, window, request, digest, shard } = part.id();
            self.requests.entry((signal, window, request)).or_default().insert(digest, shard);
            let key = self.bucket_of(&part, now_unix_nano);
            if signal == Signal::Metrics && last_bucket.replace(key) != Some(key) {
                let new_lists =
                    batch.series_lists().filter(|list| self.series_lists.insert((key, list.hash)));
                self.list_bytes += new_lists.map(|list| list.bytes.len() as u64).sum::<u64>();
            }
            let create = || Arc::new(Bucket { head_sizes: self.head_sizes.clone(), ..Bucket::default() });
            self.buckets.entry((signal, key)).or_insert_with(create).push(part, now_unix_nano);
        }
        self.add_tenant_bytes(batch, accepted, self.bytes() - bytes_before);
    }

    /// Counts the resources and scopes of a batch of log records or spans, and returns the memory of the new ones in bytes.
    fn add_definitions(&mut self, batch: &Batch) -> u64 {
        let counted = self.definitions.len().max(CACHED_DEFINITIONS);
        self.definitions.extend(batch.definition_hashes());
        DEFINITION_BYTES * self.definitions.len().saturating_sub(counted) as u64
    }

    /// Returns the key of a request part's bucket. Spread backfills share one, because every bucket has its own head, with
    /// all series of its batches, and every query pins all buckets.
    fn bucket_of(&self, part: &MemPart, now_unix_nano: u64) -> Window {
        let header = part.header();
        let first = part.window();
        let is_wide = Window::of(header.max_time_unix_nano).0.abs_diff(first.0) >= SPREAD_WINDOWS as u64;
        let is_spread = is_wide || self.buckets.len() >= SPREAD_WINDOWS;
        if is_spread && is_backfill(header.min_time_unix_nano, now_unix_nano) { SPREAD_BUCKET } else { first }
    }

    /// Divides `bytes` evenly among the `accepted` request parts, and adds them to the shares of their tenants.
    fn add_tenant_bytes(&mut self, batch: &Batch, accepted: &[usize], bytes: u64) {
        let tenant_of = |part: &usize| &batch.parts()[*part].tenant;
        for parts in accepted.chunk_by(|a, b| tenant_of(a) == tenant_of(b)) {
            let total = self.tenant_bytes.entry(tenant_of(&parts[0]).clone()).or_default();
            *total += bytes * parts.len() as u64 / accepted.len() as u64;
            self.tenant_bytes_max = self.tenant_bytes_max.max(*total);
        }
    }

    /// Records the time windows that a request part may span, assuming in the worst case one window per row.
    fn note_windows(&mut self, part: &MemPart) {
        let header = part.header();
        let first = part.window().0;
        let last = Window::of(header.max_time_unix_nano).0;
        let count = part.row_count().min(last.saturating_sub(first).saturating_add(1));
        let windows = (first..first.saturating_add(count.saturating_sub(1))).chain([last]);
        self.row_windows.extend(windows.map(|window| (part.batch.signal(), Window(window))));
    }

    /// Approximate number of event-time windows that contain rows.
    pub(crate) fn window_count(&self) -> usize {
        self.row_windows.len()
    }

    /// Returns whether the time range of any request part overlaps `window`.
    pub(crate) fn overlaps(&self, signal: Signal, window: Window) -> bool {
        let mut buckets = self.buckets.range((signal, Window(0))..=(signal, window));
        buckets.any(|(_, bucket)| bucket.parts.read().times.iter().any(|(_, max)| Window::of(*max) >= window))
    }

    /// The latest event-time window that contains rows.
    pub(crate) fn newest_window(&self) -> Option<Window> {
        self.row_windows.iter().map(|(_, window)| *window).max()
    }

    /// The earliest event-time window that contains rows of `signal`.
    pub(crate) fn oldest_window(&self, signal: Signal) -> Option<Window> {
        self.row_windows.iter().filter(|(of, _)| *of == signal).map(|(_, window)| *window).min()
    }

    /// Returns the number of request parts that queries check one by one: those of logs and spans.
    pub(crate) fn part_count(&self) -> usize {
        self.parts
    }

    /// Approximate memory usage in bytes, once the heads are built.
    pub(crate) fn bytes(&self) -> u64 {
        let points = self.rows.get(&Signal::Metrics).unwrap_or(&0);
        let distributions = self.head_sizes.distribution_bytes.load(Ordering::Relaxed);
        // Unique label values, such as ids, expand far more than ordinary series.
        let dictionaries = self.head_sizes.dictionary_bytes.load(Ordering::Relaxed);
        let series = dictionaries.max(head::LIST_EXPANSION * self.list_bytes);
        self.bytes + series + head::POINT_BYTES * points + distributions
    }

    /// Returns a tenant's approximate share of [`Memtable::bytes`].
    pub(crate) fn tenant_bytes(&self, tenant: &Tenant) -> u64 {
        self.tenant_bytes.get(tenant).copied().unwrap_or_default()
    }

    /// Returns the largest [`Memtable::tenant_bytes`].
    pub(crate) fn tenant_bytes_max(&self) -> u64 {
        self.tenant_bytes_max
    }

    /// Returns the buckets of points if at least `list_bytes_min` of series lists have been added since it last did. The
    /// caller should update their heads, so that [`Memtable::bytes`] includes the actual size of these series.
    pub(crate) fn take_unmeasured(&mut self, list_bytes_min: u64) -> Vec<PinnedBucket> {
        if self.list_bytes - self.measured_list_bytes < list_bytes_min {
            return Vec::new();
        }
        self.measured_list_bytes = self.list_bytes;
        self.pin().filter(|pinned| pinned.signal == Signal::Metrics).collect()
    }

    /// The part of [`Memtable::bytes`] that belongs to points.
    pub(crate) fn point_bytes(&self) -> u64 {
        self.bytes() - self.record_bytes
    }

    /// Returns the number of log records and spans, including duplicates.
    pub(crate) fn record_count(&self) -> u64 {
        [Signal::Logs, Signal::Traces].iter().filter_map(|signal| self.rows.get(signal)).sum()
    }

    /// Approximate size of the batches in bytes, which their segments do not exceed.
    pub(crate) fn batch_bytes(&self) -> u64 {
        self.bytes + self.list_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    /// Returns when the first request part was inserted, or `None` if the memtable is empty.
    pub(crate) fn since_unix_nano(&self) -> Option<u64> {
        self.since_unix_nano
    }

    /// Row count per signal, including duplicates.
    pub(crate) fn rows(&self) -> &BTreeMap<Signal, u64> {
        &self.rows
    }

    /// The counter that queries increment for rows read from this memtable.
    pub(crate) fn rows_read(&self) -> &Arc<AtomicU64> {
        &self.rows_read
    }

    /// Returns true if queries read the records of this memtable often enough that a flush would save CPU overall.
    pub(crate) fn is_read_often(&self) -> bool {
        self.rows_read.load(Ordering::Relaxed) > self.record_count().saturating_mul(READS_WORTH_A_FLUSH)
    }

    /// The part of [`Memtable::bytes`] that belongs to log records and spans.
    pub(crate) fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    /// Returns true if a later flush would save CPU overall. Unlike records, a few points are cheaper to read from a head than
    /// from a segment.
    pub(crate) fn has_popular_points(&self) -> bool {
        self.buckets.values().map(|bucket| bucket.scans.load(Ordering::Relaxed)).sum::<u64>()
            >= SCANS_WORTH_A_DELAY
    }

    /// Returns the request body digests and shards that this memtable stores under a request id, in one signal
    /// and time window.
    pub(crate) fn bodies(&self, request: &(Signal, Window, RequestId)) -> Option<&AppliedBodies> {
        self.requests.get(request)
    }

    /// Number of requests in this memtable, counted once per time window.
    pub(crate) fn request_count(&self) -> usize {
        self.requests.len()
    }

    /// Clears the request ids. Used only to inject a bug in mutation tests.
    pub(crate) fn forget_requests(&mut self) {
        self.requests.clear();
    }

    /// Returns a point-in-time view of each bucket.
    pub(crate) fn pin(&self) -> impl Iterator<Item = PinnedBucket> {
        self.buckets.iter().map(|((signal, _), bucket)| PinnedBucket {
            signal: *signal,
            bucket: bucket.clone(),
            len: bucket.parts.read().parts.len(),
        })
    }

    /// Iterates over all request parts in the memtable.
    pub(crate) fn parts(&self) -> impl Iterator<Item = MemPart> {
        let parts_of = |bucket: &Arc<Bucket>| {
            let parts = bucket.snapshot();
            parts.range(0..parts.len()).map(|(_, part)| part.clone()).collect::<Vec<_>>()
        };
        self.buckets.values().flat_map(parts_of)
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::batch::PartRows;
    use oteld_columnar::model::sample::Sample;
    use oteld_columnar::model::{
        Attributes, MetricRow, Point, PointValue, Resource, Rows, Series, SeriesId, SpanRow, Stream, StreamId,
    };
    use oteld_env::Random;

    use super::*;

    #[test]
    fn flush_size_depends_on_row_size_and_points() {
        const MIB: u64 = 1 << 20;
        let flushed_at_mib = |max_mib: u64, record_bytes: u64, percent_of_points: u64| {
            let is_full = |mib: &u64| {
                let bytes = mib * MIB;
                let point_bytes = bytes * percent_of_points / 100;
                bytes >= flush_threshold(max_mib * MIB, (bytes - point_bytes) / record_bytes, point_bytes)
            };
            (1..).find(is_full).unwrap()
        };
        assert_eq!(
            [100, 1 << 10, 4 << 10, 16 << 10].map(|bytes| flushed_at_mib(256, bytes, 0)),
            [128, 128, 64, 52]
        );
        assert_eq!([10, 20, 100].map(|percent| flushed_at_mib(256, 100, percent)), [214, 256, 256]);
        assert_eq!([16, 64, 1024, 2048].map(|max_mib| flushed_at_mib(max_mib, 100, 0)), [16, 64, 128, 256]);
    }

    #[test]
    fn points_are_counted_apart_from_log_records_and_spans() {
        let tenant = Tenant::default();
        let request = RequestId(1);
        let sample = Sample { tenant: tenant.clone(), time_unix_nano: 1..1000, request };
        for signal in Signal::ALL {
            let rows = sample.rows(&Random::from_seed(1), signal, 5);
            let part =
                PartRows { request, digest: 1, tenant: tenant.clone(), shard: Shard(0), epoch: 1, rows };
            let mut memtable = Memtable::default();
            memtable.insert(&Batch::encode(signal, vec![part]), &[0], 0);
            let expected = if signal == Signal::Metrics { (memtable.bytes(), 0) } else { (0, 5) };
            assert_eq!((memtable.point_bytes(), memtable.record_count()), expected);
        }
    }

    /// Returns a batch with one part.
    fn batch_of(request: u64, rows: Rows) -> Batch {
        let request = RequestId(request.into());
        let part =
            PartRows { request, digest: 1, tenant: Tenant::default(), shard: Shard(0), epoch: 1, rows };
        Batch::encode(part.rows.signal(), vec![part])
    }

    fn sample_rows(signal: Signal, time_unix_nano: Range<u64>, count: usize) -> Rows {
        let sample = Sample { tenant: Tenant::default(), time_unix_nano, request: RequestId(1) };
        sample.rows(&Random::from_seed(1), signal, count)
    }

    #[test]
    fn spread_backfills_share_a_bucket_without_live_rows() {
        let now = 5000 * Window::NANOS;
        let mut memtable = Memtable::default();
        for window in (1..500).chain([5000]) {
            let start = window * Window::NANOS;
            memtable.insert(&batch_of(window, sample_rows(Signal::Logs, start..start + 1, 1)), &[0], now);
        }
        assert_eq!(memtable.pin().count(), SPREAD_WINDOWS + 2);
        assert_eq!(memtable.pin().last().unwrap().len, 1);
        assert!(memtable.overlaps(Signal::Logs, Window(499)));
    }

    #[test]
    fn size_includes_unique_resources_and_label_values() {
        const ROWS: usize = 5000;
        for (signal, id_len) in [(Signal::Traces, 36), (Signal::Metrics, 36), (Signal::Metrics, 1000)] {
            let id = |number: usize| Attributes::from_iter([("id", format!("{number:x>id_len$}"))]);
            let rows = match sample_rows(signal, 1..1000, 1) {
                Rows::Metrics(rows) => Rows::Metrics(Vec::from_iter((0..ROWS).map(|number| {
                    let attributes = id(number);
                    let series =
                        Series { id: SeriesId(number as u128), attributes, ..Series::clone(&rows[0].series) };
                    let point =
                        Point { exemplars: Vec::new(), value: PointValue::Int(1), ..rows[0].point.clone() };
                    MetricRow { series: Arc::new(series), point }
                }))),
                Rows::Traces(rows) => Rows::Traces(Vec::from_iter((0..ROWS).map(|number| {
                    let resource = Arc::new(Resource { attributes: id(number), ..Resource::default() });
                    let stream = Stream { id: StreamId(number as u128), resource, scope: Arc::default() };
                    SpanRow { stream: Arc::new(stream), span: rows[0].span.clone() }
                }))),
                Rows::Logs(_) => unreachable!(),
            };
            let encoded = batch_of(1, rows).bytes().clone();
            let mut memtable = Memtable::default();
            let allocated = allocation_counter::measure(|| {
                let batch = Batch::parse(encoded.clone()).unwrap();
                memtable.insert(&batch, &[0], 0);
                batch.open(&[0]).unwrap();
                memtable.take_unmeasured(1).iter().for_each(|pinned| drop(pinned.bucket.head(1, true)));
            });
            let allocated = allocated.bytes_current as u64;
            assert!(
                allocated < 3 * memtable.bytes(),
                "{signal:?}: {} of {allocated} bytes",
                memtable.bytes()
            );
        }
    }

    #[test]
    fn parts_added_out_of_order_are_selected_in_ascending_runs() {
        let tenant = Tenant::default();
        let request = RequestId(1);
        let sample = Sample { tenant: tenant.clone(), time_unix_nano: 1..1000, request };
        let part = |shard| {
            let rows = sample.rows(&Random::from_seed(1), Signal::Logs, 5);
            PartRows { request, digest: 1, tenant: tenant.clone(), shard: Shard(shard), epoch: 1, rows }
        };
        let batch = Batch::encode(Signal::Logs, (0..3).map(part).collect());
        let bucket = Bucket::default();
        for index in [0, 2, 1] {
            bucket.push(MemPart { batch: batch.clone(), index }, 0);
        }
        let runs = bucket.select(0..3, &tenant, |_, _| true).into_iter().map(|run| run.parts);
        assert_eq!(Vec::from_iter(runs), [vec![0, 2], vec![1]]);
    }
}
