//! Tests of the requests that reads and prefetches cause.

#![allow(clippy::single_range_in_vec_init, reason = "these are lists of ranges")]

use std::collections::HashMap;
use std::future::ready;
use std::sync::LazyLock;

use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;
const OBJECT_BYTES: u64 = 40 * MIB + 9;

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

    fn erase(&self) -> BoxFuture<'_, io::Result<()>> {
        self.0.lock().clear();
        ready(Ok(())).boxed()
    }

    fn size_bytes(&self, _: CacheTier) -> u64 {
        0
    }
}

struct Fixture {
    reader: Arc<CachedReader>,
    object: Object,
    requests: Mutex<Vec<Range<u64>>>,
}

impl Fixture {
    fn new() -> Self {
        let object = Object { name: "a".to_owned(), bytes: OBJECT_BYTES };
        let reader = CachedReader::new(Arc::new(MapCache::default()));
        Fixture { reader, object, requests: Mutex::default() }
    }

    fn fetch(&self, ranges: Vec<Range<u64>>) -> BoxFuture<'static, io::Result<Vec<Bytes>>> {
        let responses =
            ranges.iter().map(|range| CONTENT.slice(range.start as usize..range.end as usize)).collect();
        self.requests.lock().extend(ranges);
        ready(Ok(responses)).boxed()
    }

    async fn prefetch(&self, ranges: &[Range<u64>]) {
        self.reader.prefetch(&self.object, ranges, &|ranges| self.fetch(ranges)).await;
    }

    /// Reads a range and checks its content.
    async fn read(&self, range: Range<u64>) {
        let mut into = vec![0; (range.end - range.start) as usize];
        self.reader.read(&self.object, range.start, &mut into, &|ranges| self.fetch(ranges)).await.unwrap();
        assert!(into == CONTENT[range.start as usize..range.end as usize], "{range:?}");
    }

    fn take_requests(&self) -> Vec<Range<u64>> {
        std::mem::take(&mut self.requests.lock())
    }
}

#[tokio::test]
async fn a_read_downloads_only_the_missing_bytes() {
    let fixture = Fixture::new();
    tokio::join!(fixture.read(100..200), fixture.read(150..160), fixture.read(190..300));
    fixture.read(0..400).await;
    fixture.read(50..350).await;
    assert_eq!(fixture.take_requests(), [100..200, 200..300, 0..100, 300..400]);
    let ObjectReads { memory, disk, fetches, fetched_bytes } = fixture.reader.stats();
    assert_eq!((memory.hits, memory.misses, disk.hits, disk.misses), (0, 5, 2, 3));
    assert_eq!((disk.hit_bytes, fetches, fetched_bytes), (500, 4, 400));
}

#[tokio::test]
async fn a_prefetch_coalesces_nearby_ranges_and_serves_later_reads() {
    let fixture = Fixture::new();
    fixture.prefetch(&[9000..9100, 0..10, 500..600, 7..7, OBJECT_BYTES - 5..u64::MAX]).await;
    fixture.read(5..550).await;
    fixture.read(9000..9100).await;
    assert_eq!(fixture.take_requests(), [0..600, 9000..9100, OBJECT_BYTES - 5..OBJECT_BYTES]);
}

#[tokio::test]
async fn a_prefetch_waits_at_the_limits_and_a_read_does_not() {
    let scattered = (0..1000).map(|index| index * 9000..index * 9000 + 1).collect();
    for (ranges, requests) in [(vec![0..39 * MIB], 3), (scattered, IN_FLIGHT_REQUESTS_MAX)] {
        let fixture = Fixture::new();
        let mut prefetch = std::pin::pin!(fixture.prefetch(&ranges));
        // No download runs until this task yields.
        assert!(prefetch.as_mut().now_or_never().is_none());
        assert_eq!(fixture.take_requests().len(), requests);
        assert!(fixture.read(40 * MIB..OBJECT_BYTES).now_or_never().is_none());
        assert_eq!(fixture.take_requests().len(), 1);
        prefetch.await;
        fixture.take_requests();
        fixture.read(ranges[ranges.len() - 1].clone()).await;
        assert_eq!(fixture.take_requests(), []);
    }
}

#[tokio::test]
async fn an_invalidated_block_is_fetched_again() {
    let fixture = Fixture::new();
    fixture.read(0..MIB).await;
    fixture.reader.invalidate(&fixture.object, BLOCK_BYTES - 1..BLOCK_BYTES).await;
    fixture.read(0..MIB).await;
    assert_eq!(fixture.take_requests(), [0..MIB, 0..BLOCK_BYTES]);
}

#[tokio::test]
async fn failed_and_truncated_responses_are_not_cached() {
    let fixture = Fixture::new();
    let missing: Fetch<'_> = &|_| ready(Err(io::ErrorKind::NotFound.into())).boxed();
    let short: Fetch<'_> = &|_| ready(Ok(vec![CONTENT.slice(..3)])).boxed();
    for (fetch, kind) in [(missing, io::ErrorKind::NotFound), (short, io::ErrorKind::UnexpectedEof)] {
        let read = fixture.reader.read(&fixture.object, 0, &mut [0; 4], fetch).await;
        assert_eq!(read.unwrap_err().kind(), kind);
    }
    fixture.read(0..4).await;
    assert_eq!(fixture.take_requests(), [0..4]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn reads_are_exact_and_no_byte_is_downloaded_twice(
        unit in prop::sample::select(vec![1, 5000, 250_000]),
        steps in prop::collection::vec((any::<bool>(), 0..100_u64, 0..50_u64), 1..12),
    ) {
        let fixture = Fixture::new();
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            for (is_prefetch, start, len) in steps {
                let range = start * unit..(start + len) * unit;
                if is_prefetch {
                    fixture.prefetch(&[range]).await;
                } else {
                    fixture.read(range).await;
                }
            }
        });
        let mut requests = fixture.take_requests();
        requests.sort_unstable_by_key(|range| range.start);
        prop_assert!(requests.iter().all(|range| !range.is_empty() && range.end - range.start <= 8 * MIB));
        prop_assert!(requests.windows(2).all(|pair| pair[0].end <= pair[1].start), "{requests:?}");
    }
}
