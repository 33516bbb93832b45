//! Reads byte ranges of objects through the block cache, and downloads only the bytes that it lacks.
//!
//! Cache blocks are sparse (`super::extents`), so their size does not determine the size of a download.

#![allow(clippy::disallowed_methods, reason = "runs on the object store's runtime, never in a simulation")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::extents::{self, Extent};
use super::{BlockCache, BlockKey, CacheTier, Object, ObjectReads};

/// The number of bytes of an object that a cache block covers. A disk hit reads a whole block.
const BLOCK_BYTES: u64 = 256 << 10;

/// Prefetched ranges this close share a request, whose headers would take about as many bytes.
const GAP_BYTES_MAX: u64 = 1 << 10;

/// Limits of one download.
const DOWNLOAD_BYTES_MAX: u64 = 8 << 20;
const DOWNLOAD_REQUESTS_MAX: usize = 32;

/// A prefetch waits while this much is being downloaded. More could delay foreground reads until they time out.
const IN_FLIGHT_BYTES_MAX: u64 = 24 << 20;
const IN_FLIGHT_REQUESTS_MAX: usize = 128;

/// Callback that downloads sorted byte ranges of an object. It must enforce its own timeout.
pub(super) type Fetch<'a> = &'a dyn Fn(Vec<Range<u64>>) -> BoxFuture<'static, io::Result<Vec<Bytes>>>;

/// Concurrent requests for ranges of one object, shared by all readers that need one of them. The responses are
/// cached together, so that a block is not rewritten for each.
#[derive(Debug)]
struct Download {
    object: String,
    ranges: Vec<Range<u64>>,
    responses: Shared<BoxFuture<'static, Result<Vec<Bytes>, Arc<io::Error>>>>,
}

/// The result of looking up some ranges.
struct Lookup {
    /// The parts that are neither cached nor being downloaded.
    missing: Vec<Range<u64>>,
    /// The downloads of the other uncached parts.
    downloads: Vec<Arc<Download>>,
}

impl Lookup {
    fn join<'a>(&mut self, object: &Object, downloads: impl IntoIterator<Item = &'a Arc<Download>>) {
        for download in downloads.into_iter().filter(|download| download.object == object.name) {
            let overlaps = download.ranges.iter().filter(|range| extents::subtract(&mut self.missing, range));
            if overlaps.count() > 0 {
                self.downloads.push(download.clone());
            }
        }
    }
}

/// Serves reads from the cache and downloads missing bytes.
#[derive(Debug)]
pub(super) struct CachedReader {
    cache: Arc<dyn BlockCache>,
    /// By a sequence number, so the oldest comes first.
    in_flight: Mutex<BTreeMap<u64, Arc<Download>>>,
    /// Serializes the updates of cached blocks, which read them first.
    update_lock: tokio::sync::Mutex<()>,
    stats: Mutex<ObjectReads>,
}

impl CachedReader {
    pub(super) fn new(cache: Arc<dyn BlockCache>) -> Arc<Self> {
        let (in_flight, update_lock, stats) = Default::default();
        Arc::new(CachedReader { cache, in_flight, update_lock, stats })
    }

    /// Fills `into` from `offset`.
    ///
    /// # Errors
    /// The errors of `fetch`; `UnexpectedEof` if the object ends before the range does.
    pub(super) async fn read(
        self: &Arc<Self>,
        object: &Object,
        offset: u64,
        into: &mut [u8],
        fetch: Fetch<'_>,
    ) -> io::Result<()> {
        let range = offset..offset.saturating_add(into.len() as u64);
        if range.end > object.bytes {
            return Err(truncated(object));
        }
        let mut copy = |extent: Extent<'_>| {
            let Some((start, bytes)) = extents::clip(extent, &range) else { return 0 };
            into[(start - offset) as usize..][..bytes.len()].copy_from_slice(bytes);
            bytes.len() as u64
        };
        for batch in batches(vec![range.clone()]) {
            let mut lookup = self
                .look_up(object, batch, |block, tier| {
                    self.count_hit(tier, extents::decode(block).map(&mut copy).sum());
                })
                .await;
            self.start(object, &mut lookup, fetch);
            for download in lookup.downloads {
                let responses = download.responses.clone().await;
                let responses = responses.map_err(|error| io::Error::new(error.kind(), error))?;
                for (range, bytes) in download.ranges.iter().zip(responses) {
                    copy((range.start, &bytes));
                }
            }
        }
        Ok(())
    }

    /// Starts downloading the uncached parts of `ranges`. Waits while too much is being downloaded.
    pub(super) async fn prefetch(self: &Arc<Self>, object: &Object, ranges: &[Range<u64>], fetch: Fetch<'_>) {
        let ranges = ranges.iter().map(|range| range.start..range.end.min(object.bytes)).collect();
        for batch in batches(extents::coalesce(ranges, GAP_BYTES_MAX)) {
            // The lookup moves a block to the memory tier, where its reader finds it.
            let count = |_: &[u8], tier| self.count_promotion(tier);
            let mut lookup = self.look_up(object, batch, count).await;
            while !lookup.missing.is_empty()
                && let Some(oldest) = self.oldest_if_saturated()
            {
                // Its readers report a failure.
                drop(oldest.responses.clone().await);
                lookup = self.look_up(object, lookup.missing, count).await;
            }
            self.start(object, &mut lookup, fetch);
        }
    }

    fn oldest_if_saturated(&self) -> Option<Arc<Download>> {
        let in_flight = self.in_flight.lock();
        let requests = || in_flight.values().flat_map(|download| &download.ranges);
        let is_saturated = requests().count() >= IN_FLIGHT_REQUESTS_MAX
            || requests().map(|range| range.end - range.start).sum::<u64>() >= IN_FLIGHT_BYTES_MAX;
        in_flight.values().next().filter(|_| is_saturated).cloned()
    }

    /// Looks up sorted, disjoint ranges, and calls `visit` with their cached blocks.
    async fn look_up(
        &self,
        object: &Object,
        ranges: Vec<Range<u64>>,
        mut visit: impl FnMut(&[u8], CacheTier),
    ) -> Lookup {
        // A download that ends during the lookup would be found neither in the cache nor in flight afterwards.
        let in_flight: Vec<_> = self
            .in_flight
            .lock()
            .values()
            .filter(|download| download.object == object.name)
            .cloned()
            .collect();
        let blocks: BTreeSet<u64> = ranges.iter().flat_map(blocks_of).collect();
        let mut lookup = Lookup { missing: ranges, downloads: Vec::new() };
        for index in blocks {
            let Some((block, tier)) = self.cache.get(key(object, index)).await else { continue };
            for extent in extents::decode(&block) {
                extents::subtract(&mut lookup.missing, &extents::range_of(extent));
            }
            visit(&block, tier);
        }
        lookup.join(object, &in_flight);
        lookup
    }

    /// Spawns a task that downloads and caches the missing parts of `lookup`, and adds it to the downloads.
    fn start(self: &Arc<Self>, object: &Object, lookup: &mut Lookup, fetch: Fetch<'_>) {
        let mut in_flight = self.in_flight.lock();
        lookup.join(object, in_flight.values());
        if lookup.missing.is_empty() {
            return;
        }
        let ranges = std::mem::take(&mut lookup.missing);
        let number = in_flight.last_key_value().map_or(0, |(last, _)| last + 1);
        let requests = fetch(ranges.clone());
        let task = {
            let registration = Registration { reader: self.clone(), number };
            let object = object.clone();
            let ranges = ranges.clone();
            tokio::spawn(async move {
                // Capture the whole guard, not only its field.
                let registration = registration;
                let responses = requests.await?;
                registration.reader.insert(&object, &ranges, &responses).await.map(|()| responses)
            })
        };
        let responses = async move { task.await? }.map(|responses| responses.map_err(Arc::new));
        let download =
            Arc::new(Download { object: object.name.clone(), ranges, responses: responses.boxed().shared() });
        in_flight.insert(number, download.clone());
        lookup.downloads.push(download);
    }

    /// Adds the responses for `ranges` to their blocks. Fails if a response is truncated.
    async fn insert(&self, object: &Object, ranges: &[Range<u64>], responses: &[Bytes]) -> io::Result<()> {
        let mut blocks = BTreeMap::<u64, Vec<Extent<'_>>>::new();
        for (range, response) in ranges.iter().zip(responses) {
            if response.len() as u64 != range.end - range.start {
                return Err(truncated(object));
            }
            for index in blocks_of(range) {
                let block = index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES;
                blocks.entry(index).or_default().extend(extents::clip((range.start, response), &block));
            }
        }
        self.count_download(blocks.len() as u64, responses);
        for (index, added) in blocks {
            let key = key(object, index);
            let _update = self.update_lock.lock().await;
            let cached = self.cache.get(key).await.map(|(block, _)| block).unwrap_or_default();
            let block = extents::encode(added.into_iter().chain(extents::decode(&cached)).collect());
            self.cache.insert(vec![(key, block)]).await;
        }
        Ok(())
    }

    /// Removes the blocks that overlap `range` from the cache.
    pub(super) async fn invalidate(&self, object: &Object, range: Range<u64>) {
        let blocks = blocks_of(&(range.start..range.end.min(object.bytes)));
        let _update = self.update_lock.lock().await;
        self.cache.invalidate(blocks.map(|index| key(object, index)).collect()).await;
    }

    pub(super) async fn erase_cache(&self) -> io::Result<()> {
        let _update = self.update_lock.lock().await;
        self.cache.erase().await
    }

    fn count_hit(&self, tier: CacheTier, bytes: u64) {
        if bytes == 0 {
            return;
        }
        let ObjectReads { memory, disk, .. } = &mut *self.stats.lock();
        memory.misses += u64::from(tier == CacheTier::Disk);
        let stats = if tier == CacheTier::Disk { disk } else { memory };
        stats.hits += 1;
        stats.hit_bytes += bytes;
    }

    fn count_promotion(&self, tier: CacheTier) {
        if tier == CacheTier::Disk {
            let ObjectReads { memory, disk, .. } = &mut *self.stats.lock();
            memory.misses += 1;
            disk.hits += 1;
        }
    }

    /// Counts every block of a download as a miss in both tiers; otherwise prefetch would hide a cold cache.
    fn count_download(&self, blocks: u64, responses: &[Bytes]) {
        let mut stats = self.stats.lock();
        stats.memory.misses += blocks;
        stats.disk.misses += blocks;
        stats.fetches += responses.len() as u64;
        stats.fetched_bytes += responses.iter().map(|response| response.len() as u64).sum::<u64>();
    }

    pub(super) fn stats(&self) -> ObjectReads {
        let mut stats = *self.stats.lock();
        stats.memory.size_bytes = self.cache.size_bytes(CacheTier::Memory);
        stats.disk.size_bytes = self.cache.size_bytes(CacheTier::Disk);
        stats
    }
}

/// Removes a download from those in flight when its task ends, even by a panic.
struct Registration {
    reader: Arc<CachedReader>,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.reader.in_flight.lock().remove(&self.number);
    }
}

/// Groups sorted ranges within the limits of a download, and splits those that are too long.
fn batches(ranges: Vec<Range<u64>>) -> Vec<Vec<Range<u64>>> {
    let mut batches = Vec::<Vec<_>>::new();
    let mut room = 0;
    for mut range in ranges {
        while !range.is_empty() {
            if room == 0 || batches.last().is_some_and(|batch| batch.len() == DOWNLOAD_REQUESTS_MAX) {
                batches.push(Vec::new());
                room = DOWNLOAD_BYTES_MAX;
            }
            let len = room.min(range.end - range.start);
            batches.last_mut().expect("pushed above").push(range.start..range.start + len);
            range.start += len;
            room -= len;
        }
    }
    batches
}

/// Indexes of the blocks that overlap a byte range.
fn blocks_of(range: &Range<u64>) -> Range<u64> {
    range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES)
}

/// Returns the cache key of block `index` of `object`. The key includes the size and the encoding of blocks, so that
/// those of another version on disk are never matched.
fn key(object: &Object, index: u64) -> BlockKey {
    const ENCODING: u64 = 1;
    xxh3_128_with_seed(object.name.as_bytes(), ENCODING << 56 | BLOCK_BYTES << 32 | index)
}

/// The error for a read past the end of an object.
pub(super) fn truncated(object: &Object) -> io::Error {
    let message = format!("cannot read {}: the object is shorter than expected", object.name);
    io::Error::new(io::ErrorKind::UnexpectedEof, message)
}

#[cfg(test)]
mod tests;
