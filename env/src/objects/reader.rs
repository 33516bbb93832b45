//! Reads byte ranges of objects through the block cache, with range coalescing, readahead and prefetch.

#![allow(clippy::disallowed_methods, reason = "runs on the object store's runtime, never in a simulation")]

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::{BlockCache, BlockKey, CacheTier, Object, ObjectReads};

/// Size of a cache block; an object's last block may be shorter. A disk hit reads a whole block.
const BLOCK_BYTES: u64 = 256 << 10;

/// Downloads are aligned to multiples of this many blocks (1 MiB). Smaller requests would be barely faster,
/// because latency dominates their cost.
const DOWNLOAD_BLOCKS_MIN: u64 = 4;

/// Maximum number of blocks in one download (8 MiB).
const DOWNLOAD_BLOCKS_MAX: u64 = 32;

/// Prefetching pauses while this many blocks (24 MiB) are being downloaded. More could delay foreground reads
/// until they time out.
const IN_FLIGHT_BLOCKS_MAX: usize = 96;

/// Callback that downloads a byte range of an object. It must enforce its own timeout.
pub(super) type Fetch<'a> = &'a dyn Fn(Range<u64>) -> BoxFuture<'static, io::Result<Bytes>>;

/// A download of consecutive blocks, shared by all readers that need one of them.
type Download = Shared<BoxFuture<'static, Result<Vec<(BlockKey, Bytes)>, Arc<io::Error>>>>;

/// Serves reads from the cache and downloads missing blocks.
#[derive(Debug)]
pub(super) struct CachedReader {
    cache: Arc<dyn BlockCache>,
    in_flight: Mutex<HashMap<BlockKey, Download>>,
    stats: Mutex<ObjectReads>,
}

impl CachedReader {
    pub(super) fn new(cache: Arc<dyn BlockCache>) -> Arc<Self> {
        Arc::new(CachedReader { cache, in_flight: Mutex::default(), stats: Mutex::default() })
    }

    /// Fills `into` from `offset`. A miss also downloads up to `readahead` bytes after the range.
    ///
    /// # Errors
    /// The errors of `fetch`; `UnexpectedEof` if the object ends before the range does.
    pub(super) async fn read(
        self: &Arc<Self>,
        object: &Object,
        mut offset: u64,
        mut into: &mut [u8],
        readahead: u64,
        fetch: Fetch<'_>,
    ) -> io::Result<()> {
        let end = offset.saturating_add(into.len() as u64);
        if end > object.bytes {
            return Err(truncated(object));
        }
        while !into.is_empty() {
            let index = offset / BLOCK_BYTES;
            let skip = (offset % BLOCK_BYTES) as usize;
            let len = into.len().min(BLOCK_BYTES as usize - skip);
            let cached = self.cache.get(key(object, index)).await;
            let block = match cached {
                Some((block, tier)) => {
                    self.count_hit(tier, len as u64);
                    block
                }
                None => self.download(object, offset..end.saturating_add(readahead), fetch).await?,
            };
            into[..len].copy_from_slice(block.get(skip..skip + len).ok_or_else(|| truncated(object))?);
            offset += len as u64;
            into = &mut into[len..];
        }
        Ok(())
    }

    /// Returns the first block of `range`, downloading it together with its missing neighbours.
    async fn download(
        self: &Arc<Self>,
        object: &Object,
        range: Range<u64>,
        fetch: Fetch<'_>,
    ) -> io::Result<Bytes> {
        let index = range.start / BLOCK_BYTES;
        let needed = key(object, index);
        let download = {
            let mut in_flight = self.in_flight.lock();
            in_flight.get(&needed).cloned().unwrap_or_else(|| {
                let is_missing = |index| self.is_missing(&in_flight, key(object, index));
                let blocks = coalesce(index, aligned_blocks(object, range), is_missing);
                self.start(&mut in_flight, object, blocks, fetch)
            })
        };
        let blocks = download.await.map_err(|error| io::Error::new(error.kind(), error))?;
        let block = blocks.into_iter().find(|(key, _)| *key == needed);
        block.map(|(_, block)| block).ok_or_else(|| truncated(object))
    }

    /// Starts downloading the first consecutive uncached blocks in `range`, unless too many blocks are
    /// already being downloaded.
    pub(super) fn prefetch(self: &Arc<Self>, object: &Object, range: Range<u64>, fetch: Fetch<'_>) {
        let mut in_flight = self.in_flight.lock();
        let is_missing = |index| self.is_missing(&in_flight, key(object, index));
        let Some(first) = blocks_of(object, range.clone()).find(|index| is_missing(*index)) else { return };
        let blocks = coalesce(first, aligned_blocks(object, range), is_missing);
        if in_flight.len() + blocks.clone().count() <= IN_FLIGHT_BLOCKS_MAX {
            drop(self.start(&mut in_flight, object, blocks, fetch));
        }
    }

    fn is_missing(&self, in_flight: &HashMap<BlockKey, Download>, key: BlockKey) -> bool {
        !in_flight.contains_key(&key) && !self.cache.contains(key)
    }

    /// Spawns a task that downloads `blocks` with one request and caches them.
    fn start(
        self: &Arc<Self>,
        in_flight: &mut HashMap<BlockKey, Download>,
        object: &Object,
        blocks: Range<u64>,
        fetch: Fetch<'_>,
    ) -> Download {
        let range = blocks.start * BLOCK_BYTES..(blocks.end * BLOCK_BYTES).min(object.bytes);
        let keys: Vec<BlockKey> = blocks.map(|index| key(object, index)).collect();
        let reader = self.clone();
        let task_keys = keys.clone();
        let response = fetch(range.clone());
        let task = tokio::spawn(async move {
            let blocks = match response.await {
                Ok(bytes) => Ok(reader.insert(&task_keys, &bytes, range.end - range.start).await),
                Err(error) => Err(error),
            };
            reader.in_flight.lock().retain(|key, _| !task_keys.contains(key));
            blocks
        });
        let download = async move { task.await? }.map(|blocks| blocks.map_err(Arc::new)).boxed().shared();
        in_flight.extend(keys.into_iter().map(|key| (key, download.clone())));
        download
    }

    /// Splits a response into blocks, and caches them unless the response was truncated.
    async fn insert(
        &self,
        keys: &[BlockKey],
        response: &[u8],
        expected_bytes: u64,
    ) -> Vec<(BlockKey, Bytes)> {
        self.count_download(keys.len() as u64, response.len() as u64);
        // Copy: a slice would keep the whole response in memory for as long as one block is cached.
        let blocks = response.chunks(BLOCK_BYTES as usize).map(Bytes::copy_from_slice);
        let blocks: Vec<_> = keys.iter().copied().zip(blocks).collect();
        if response.len() as u64 == expected_bytes {
            self.cache.insert(blocks.clone()).await;
        }
        blocks
    }

    /// Removes the blocks that overlap `range` from the cache.
    pub(super) async fn invalidate(&self, object: &Object, range: Range<u64>) {
        self.cache.invalidate(blocks_of(object, range).map(|index| key(object, index)).collect()).await;
    }

    fn count_hit(&self, tier: CacheTier, bytes: u64) {
        let ObjectReads { memory, disk, .. } = &mut *self.stats.lock();
        memory.misses += u64::from(tier == CacheTier::Disk);
        let stats = if tier == CacheTier::Disk { disk } else { memory };
        stats.hits += 1;
        stats.hit_bytes += bytes;
    }

    /// Counts every downloaded block as a miss in both tiers; otherwise prefetch would hide a cold cache.
    fn count_download(&self, blocks: u64, bytes: u64) {
        let mut stats = self.stats.lock();
        stats.memory.misses += blocks;
        stats.disk.misses += blocks;
        stats.fetched_bytes += bytes;
    }

    pub(super) fn stats(&self) -> ObjectReads {
        let mut stats = *self.stats.lock();
        stats.memory.size_bytes = self.cache.size_bytes(CacheTier::Memory);
        stats.disk.size_bytes = self.cache.size_bytes(CacheTier::Disk);
        stats
    }
}

/// Indexes of the blocks that overlap a byte range.
fn blocks_of(object: &Object, range: Range<u64>) -> Range<u64> {
    range.start / BLOCK_BYTES..range.end.min(object.bytes).div_ceil(BLOCK_BYTES)
}

/// Same as [`blocks_of`], widened to multiples of [`DOWNLOAD_BLOCKS_MIN`].
fn aligned_blocks(object: &Object, range: Range<u64>) -> Range<u64> {
    let unit = DOWNLOAD_BLOCKS_MIN * BLOCK_BYTES;
    blocks_of(object, range.start / unit * unit..range.end.min(object.bytes).next_multiple_of(unit))
}

/// Returns the range of consecutive uncached blocks around block `index`, to be fetched in one request. The
/// range is limited by `bounds` and by the maximum download size.
fn coalesce(index: u64, bounds: Range<u64>, is_missing: impl Fn(u64) -> bool) -> Range<u64> {
    let start = (bounds.start..index).rev().take_while(|index| is_missing(*index)).last().unwrap_or(index);
    let limit = bounds.end.min(start + DOWNLOAD_BLOCKS_MAX);
    start..(index + 1..limit).find(|index| !is_missing(*index)).unwrap_or(limit)
}

/// Returns the cache key of block `index` of `object`. The key includes the block size, so blocks cached on
/// disk by a version with a different size are never matched.
fn key(object: &Object, index: u64) -> BlockKey {
    xxh3_128_with_seed(object.name.as_bytes(), BLOCK_BYTES << 32 | index)
}

/// The error for a read past the end of an object.
pub(super) fn truncated(object: &Object) -> io::Error {
    let message = format!("cannot read {}: the object is shorter than expected", object.name);
    io::Error::new(io::ErrorKind::UnexpectedEof, message)
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::sync::LazyLock;

    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;
    const OBJECT_BYTES: u64 = 30 * MIB + 9;

    static CONTENT: LazyLock<Bytes> =
        LazyLock::new(|| (0..OBJECT_BYTES).map(|at| (at ^ at >> 9 ^ at >> 17) as u8).collect());

    /// A cache that never evicts.
    #[derive(Debug, Default)]
    struct MapCache(Mutex<HashMap<BlockKey, Bytes>>);

    impl BlockCache for MapCache {
        fn get(&self, key: BlockKey) -> BoxFuture<'_, Option<(Bytes, CacheTier)>> {
            ready(self.0.lock().get(&key).map(|block| (block.clone(), CacheTier::Disk))).boxed()
        }

        fn contains(&self, key: BlockKey) -> bool {
            self.0.lock().contains_key(&key)
        }

        fn insert(&self, blocks: Vec<(BlockKey, Bytes)>) -> BoxFuture<'_, ()> {
            async move { self.0.lock().extend(blocks) }.boxed()
        }

        fn invalidate(&self, keys: Vec<BlockKey>) -> BoxFuture<'_, ()> {
            async move { self.0.lock().retain(|key, _| !keys.contains(key)) }.boxed()
        }

        fn size_bytes(&self, _: CacheTier) -> u64 {
            0
        }
    }

    struct Fixture {
        reader: Arc<CachedReader>,
        object: Object,
        requests: Mutex<Vec<(u64, u64)>>,
    }

    impl Fixture {
        fn new() -> Self {
            let object = Object { name: "a".to_owned(), bytes: OBJECT_BYTES };
            let reader = CachedReader::new(Arc::new(MapCache::default()));
            Fixture { reader, object, requests: Mutex::default() }
        }

        fn fetch(&self, range: Range<u64>) -> BoxFuture<'static, io::Result<Bytes>> {
            self.requests.lock().push((range.start, range.end));
            ready(Ok(CONTENT.slice(range.start as usize..range.end as usize))).boxed()
        }

        fn prefetch(&self, range: Range<u64>) {
            self.reader.prefetch(&self.object, range, &|range| self.fetch(range));
        }

        /// Reads a range and checks its content.
        async fn read(&self, offset: u64, len: u64, readahead: u64) {
            let mut into = vec![0; len as usize];
            let fetch = |range| self.fetch(range);
            self.reader.read(&self.object, offset, &mut into, readahead, &fetch).await.unwrap();
            assert!(into == CONTENT[offset as usize..][..into.len()], "{len} bytes at {offset}");
        }

        fn take_requests(&self) -> Vec<(u64, u64)> {
            std::mem::take(&mut self.requests.lock())
        }
    }

    #[tokio::test]
    async fn concurrent_misses_and_readahead_share_one_request() {
        let fixture = Fixture::new();
        tokio::join!(fixture.read(MIB - 5, 1, 2 * MIB), fixture.read(2 * MIB, 1, 0));
        fixture.read(0, 7, 0).await;
        assert_eq!(fixture.take_requests(), [(0, 3 * MIB)]);
        let ObjectReads { memory, disk, fetched_bytes } = fixture.reader.stats();
        assert_eq!((memory.hits, memory.misses, disk.hits, disk.misses), (0, 13, 1, 12));
        assert_eq!((disk.hit_bytes, fetched_bytes), (7, 3 * MIB));
    }

    #[tokio::test]
    async fn prefetch_is_bounded_and_serves_later_reads() {
        let fixture = Fixture::new();
        (0..9).for_each(|_| fixture.prefetch(0..u64::MAX));
        fixture.read(0, 24 * MIB, 0).await;
        assert_eq!(fixture.take_requests(), [(0, 8 * MIB), (8 * MIB, 16 * MIB), (16 * MIB, 24 * MIB)]);
    }

    #[tokio::test]
    async fn an_invalidated_block_is_fetched_again() {
        let fixture = Fixture::new();
        fixture.read(0, MIB, 0).await;
        fixture.reader.invalidate(&fixture.object, BLOCK_BYTES - 1..BLOCK_BYTES).await;
        fixture.read(0, MIB, 0).await;
        assert_eq!(fixture.take_requests(), [(0, MIB), (0, BLOCK_BYTES)]);
    }

    #[tokio::test]
    async fn failed_and_truncated_responses_are_not_cached() {
        let fixture = Fixture::new();
        let missing: Fetch<'_> = &|_| ready(Err(io::ErrorKind::NotFound.into())).boxed();
        let short: Fetch<'_> = &|_| ready(Ok(CONTENT.slice(..3))).boxed();
        for (fetch, kind) in [(missing, io::ErrorKind::NotFound), (short, io::ErrorKind::UnexpectedEof)] {
            let read = fixture.reader.read(&fixture.object, 0, &mut [0; 4], 0, fetch).await;
            assert_eq!(read.unwrap_err().kind(), kind);
        }
        fixture.read(0, 4, 0).await;
    }

    proptest! {
            #![proptest_config(ProptestConfig::with_cases(48))]

            #[test]
            fn reads_are_exact_and_no_byte_is_downloaded_twice(
                steps in prop::collection::vec((any::<bool>(), 0..OBJECT_BYTES, 0..10 * MIB, 0..8 * MIB), 1..9),
            ) {
                let fixture = Fixture::new();
                tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
                    for (is_prefetch, offset, len, readahead) in steps {
                        if is_prefetch {
    fixture.prefetch(offset..offset + len)
    } else {
    fixture.read(offset, len.min(OBJECT_BYTES - offset), readahead).await
    }
                    }
                });
                let mut requests = fixture.take_requests();
                requests.sort_unstable();
                prop_assert!(requests.iter().all(|(start, end)| start < end && end - start <= 8 * MIB));
                prop_assert!(requests.windows(2).all(|pair| pair[0].1 <= pair[1].0), "{requests:?}");
            }
        }
}
