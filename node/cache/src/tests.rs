//! Tests of the tiered cache on a real disk.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use oteld_env::{Disk, RealDisk};

use super::disk_space::list;
use super::*;

const MIB: u64 = 1 << 20;

fn options(dir: &Path) -> BlockCacheOptions {
    BlockCacheOptions {
        dir: dir.into(),
        memory_bytes_max: 8 * MIB,
        disk_bytes_max: 96 * MIB,
        min_free_bytes: 0,
    }
}

fn block(key: BlockKey) -> Bytes {
    key.to_le_bytes().repeat(16 << 10).into()
}

/// Opens the cache and inserts blocks `0..count`, in batches the size of the largest download.
async fn filled(options: &BlockCacheOptions, count: u128) -> TieredCache {
    let cache = TieredCache::open(options).await.unwrap();
    let blocks: Vec<_> = (0..count).map(|key| (key, block(key))).collect();
    for batch in blocks.chunks(32) {
        cache.insert(batch.to_vec()).await;
    }
    cache
}

/// Looks a block up, checks its content and returns the tier that served it.
async fn lookup(cache: &TieredCache, key: BlockKey) -> Option<CacheTier> {
    let (found, tier) = cache.get(key).await?;
    assert!(found == block(key), "block {key} has wrong content");
    Some(tier)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    list(dir).unwrap().iter().flat_map(|dir| list(dir).unwrap_or_default()).collect()
}

fn allocated_mib(dir: &Path) -> u64 {
    files(dir).iter().map(|file| file.metadata().unwrap().blocks() * 512).sum::<u64>() / MIB
}

// Time is paused so that a slow disk cannot trigger `FLUSH_TIMEOUT`.
#[tokio::test(start_paused = true)]
async fn burst_spills_to_disk_and_survives_restart() {
    let dir = tempfile::tempdir().unwrap();
    let cache = filled(&options(dir.path()), 256).await;
    assert!(cache.size_bytes(CacheTier::Memory) <= 8 * MIB);
    cache.blocks.close().await.unwrap();
    drop(cache);
    let cache = filled(&options(dir.path()), 0).await;
    for key in 0..256 {
        assert_eq!(lookup(&cache, key).await, Some(CacheTier::Disk), "block {key}");
        assert_eq!(lookup(&cache, key).await, Some(CacheTier::Memory), "block {key}");
    }
}

#[tokio::test]
async fn prefetched_blocks_stay_in_memory_until_a_long_scan_reads_them() {
    const WINDOW_BLOCKS: u128 = 128;
    let dir = tempfile::tempdir().unwrap();
    let memory_bytes_max = 4 * WINDOW_BLOCKS as u64 * block(0).len() as u64;
    let options = BlockCacheOptions { memory_bytes_max, disk_bytes_max: 0, ..options(dir.path()) };
    let cache = filled(&options, WINDOW_BLOCKS).await;
    for key in 0..10 * WINDOW_BLOCKS {
        assert_eq!(lookup(&cache, key).await, Some(CacheTier::Memory), "block {key}");
        cache.insert(vec![(key + WINDOW_BLOCKS, block(key + WINDOW_BLOCKS))]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_smallest_disk_tier_evicts_its_oldest_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let cache = filled(&BlockCacheOptions { disk_bytes_max: 32 * MIB, ..options(dir.path()) }, 512).await;
    cache.blocks.storage().wait().await;
    cache.blocks.memory().clear();
    assert_eq!((lookup(&cache, 0).await, lookup(&cache, 511).await), (None, Some(CacheTier::Disk)));
    assert_eq!(allocated_mib(dir.path()), 32);
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_or_unreadable_block_is_evicted() {
    let dir = tempfile::tempdir().unwrap();
    let cache = filled(&options(dir.path()), 3).await;
    cache.blocks.storage().wait().await;
    cache.blocks.memory().clear();
    for file in files(dir.path()) {
        // Flip a bit of the first block and cut the third one short.
        let mut bytes = fs::read(&file).unwrap();
        bytes[100_000] ^= 1;
        fs::write(&file, &bytes[..600_000]).unwrap();
    }
    for (key, tier) in [(0, None), (1, Some(CacheTier::Disk)), (2, None)] {
        assert_eq!((lookup(&cache, key).await, cache.contains(key)), (tier, tier.is_some()), "block {key}");
    }
}

#[tokio::test(start_paused = true)]
async fn invalidation_reaches_blocks_in_the_write_buffer() {
    let dir = tempfile::tempdir().unwrap();
    let cache = filled(&options(dir.path()), 2).await;
    cache.invalidate(vec![0]).await;
    assert_eq!((lookup(&cache, 0).await, lookup(&cache, 1).await), (None, Some(CacheTier::Memory)));
}

#[tokio::test]
async fn disk_space_is_reserved_and_released_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let unrelated = dir.path().join("marked-url");
    fs::write(&unrelated, "x").unwrap();
    for (mib, min_free_bytes, expected) in [(320, 0, 320), (96, 0, 96), (40, 0, 40), (40, u64::MAX, 0)] {
        let options = BlockCacheOptions { disk_bytes_max: mib * MIB, min_free_bytes, ..options(dir.path()) };
        let cache = filled(&options, 1).await;
        assert_eq!(
            (allocated_mib(dir.path()), cache.size_bytes(CacheTier::Disk) / MIB),
            (expected, expected)
        );
        assert_eq!(lookup(&cache, 0).await, Some(CacheTier::Memory));
        cache.blocks.close().await.unwrap();
    }
    assert!(unrelated.exists());
}

#[tokio::test]
async fn an_unusable_directory_leaves_the_memory_tier() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let cache = filled(&options(file.path()), 1).await;
    assert_eq!((lookup(&cache, 0).await, cache.size_bytes(CacheTier::Disk)), (Some(CacheTier::Memory), 0));
}

#[tokio::test]
async fn a_second_instance_leaves_the_files_of_the_first_alone() {
    let dir = tempfile::tempdir().unwrap();
    let _first = filled(&options(dir.path()), 1).await;
    let second = filled(&BlockCacheOptions { disk_bytes_max: 32 * MIB, ..options(dir.path()) }, 1).await;
    assert_eq!((second.size_bytes(CacheTier::Disk), allocated_mib(dir.path())), (0, 96));
}

#[test]
fn oversized_capacity_still_gives_a_disk_tier() {
    let dir = tempfile::tempdir().unwrap();
    let min_free_bytes = RealDisk::new().free_bytes(dir.path()).unwrap().saturating_sub(8192 * MIB);
    let options = BlockCacheOptions { disk_bytes_max: 1 << 50, min_free_bytes, ..options(dir.path()) };
    let layout = DiskLayout::prepare(&options).unwrap().expect("a disk tier");
    assert!(layout.bytes() < 8192 * MIB, "{layout:?}");
}

#[tokio::test(start_paused = true)]
async fn erased_blocks_leave_the_disk_and_the_cache_stays_usable() {
    let dir = tempfile::tempdir().unwrap();
    let cache = filled(&options(dir.path()), 64).await;
    cache.flush().await;
    let has_block = |key: BlockKey| {
        let finder =
            |file: &PathBuf| fs::read(file).unwrap().windows(64).any(|bytes| bytes == &block(key)[..64]);
        files(dir.path()).iter().any(finder)
    };
    assert!(has_block(7));
    cache.erase().await.unwrap();
    assert!(files(dir.path()).iter().all(|file| fs::read(file).unwrap().iter().all(|byte| *byte == 0)));
    assert_eq!(lookup(&cache, 7).await, None);

    cache.insert(vec![(100, block(100))]).await;
    cache.flush().await;
    cache.blocks.memory().clear();
    assert_eq!(lookup(&cache, 100).await, Some(CacheTier::Disk));
}

#[tokio::test(start_paused = true)]
async fn erasure_frees_the_whole_memory_tier() {
    let dir = tempfile::tempdir().unwrap();
    let cache = filled(&options(dir.path()), 64).await;
    let _being_read = cache.blocks.memory().get(&63).unwrap();
    cache.erase().await.unwrap();
    assert_eq!(cache.size_bytes(CacheTier::Memory), 0);
    cache.flush().await;
    assert!(!(0..64).any(|key| cache.contains(key)));
}

#[tokio::test(start_paused = true)]
async fn later_blocks_do_not_bring_erased_bytes_back() {
    let dir = tempfile::tempdir().unwrap();
    let cache = filled(&options(dir.path()), 0).await;
    let write = async |byte: u8, lengths: &[usize]| {
        for (key, length) in (u128::from(byte) << 8..).zip(lengths) {
            cache.insert(vec![(key, vec![byte; *length].into())]).await;
            cache.flush().await;
        }
    };
    write(0xe5, &[100_000; 4]).await;
    cache.erase().await.unwrap();
    write(1, &[0, 1, 4035, 4036, 4037, 9000]).await;
    let has_erased_bytes = |file: &PathBuf| fs::read(file).unwrap().chunks(4).any(|bytes| bytes == [0xe5; 4]);
    assert!(!files(dir.path()).iter().any(has_erased_bytes));
}

#[tokio::test(start_paused = true)]
async fn a_restart_does_not_bring_erased_blocks_back() {
    let dir = tempfile::tempdir().unwrap();
    let cache = filled(&options(dir.path()), 4).await;
    cache.erase().await.unwrap();
    // This rewrites foyer's index with the erased entries (`findings/foyer-clear-is-undone-by-restart.sh`).
    cache.insert(vec![(100, block(100))]).await;
    cache.blocks.close().await.unwrap();
    drop(cache);
    let cache = filled(&options(dir.path()), 0).await;
    for key in 0..4 {
        assert_eq!(lookup(&cache, key).await, None, "block {key}");
    }
    assert_eq!(lookup(&cache, 100).await, Some(CacheTier::Disk));
}
