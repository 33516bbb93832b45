//! The tiered block cache for object storage, built on foyer: memory first, then local disk.
//!
//! Only the `main.rs` of `oteld` may name this crate. A dependency of foyer calibrates a clock in a static
//! initializer, which hangs the simulator at startup (`docs/design/object-storage.md`).

#![allow(clippy::disallowed_methods, reason = "foyer uses the real disk and never runs in a simulation")]

mod disk_space;
mod padding;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use foyer::{
    BlockEngineConfig, DeviceBuilder, FsDeviceBuilder, HybridCache, HybridCachePolicy, LruConfig,
    PsyncIoEngineConfig, Source,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use oteld_env::objects::{BlockCache, BlockCacheOptions, BlockKey, CacheTier};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::warn;

use disk_space::DiskLayout;
use padding::PaddedBlock;

/// Size of each of foyer's two write buffers. It holds the largest download (8 MiB) and its padding.
const WRITE_BUFFER_BYTES: usize = 9 << 20;

/// Upper bound of the header and alignment padding that foyer adds to a block on disk.
const BLOCK_OVERHEAD_BYTES: usize = 8 << 10;

/// Maximum wait for the write buffer to drain. After that, blocks that overflow it skip the disk.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens the cache in `options.dir` and recovers the blocks that an earlier process wrote there.
///
/// If the disk tier cannot be set up, this logs a warning and caches in memory only. A directory is opened once per
/// process and reused when a node restarts in-process, because foyer never closes its files.
///
/// # Errors
/// Fails only if foyer cannot build a memory-only cache.
pub fn open(options: BlockCacheOptions) -> BoxFuture<'static, io::Result<Arc<dyn BlockCache>>> {
    static CACHES: Mutex<BTreeMap<PathBuf, Arc<dyn BlockCache>>> = Mutex::const_new(BTreeMap::new());
    Box::pin(async move {
        let mut caches = CACHES.lock().await;
        if !caches.contains_key(&options.dir) {
            caches.insert(options.dir.clone(), Arc::new(TieredCache::open(&options).await?));
        }
        Ok(caches[&options.dir].clone())
    })
}

#[derive(Debug)]
struct TieredCache {
    blocks: HybridCache<BlockKey, PaddedBlock>,
    disk: Option<DiskLayout>,
    /// Bytes inserted since the write buffer was last known to be empty.
    buffered_bytes: Mutex<usize>,
    /// Set from a flush timeout until that flush completes. Meanwhile, inserts do not wait for the disk.
    is_stalled: Arc<AtomicBool>,
    /// Keeps other processes out of the cache directory.
    _lock: Option<File>,
}

impl TieredCache {
    async fn open(options: &BlockCacheOptions) -> io::Result<Self> {
        let tiered = async {
            let lock = File::open(&options.dir)?;
            lock.try_lock()?;
            let disk = DiskLayout::prepare(options)?;
            let cache = Self::build(options, disk.as_ref()).await;
            let cache = cache.inspect_err(|_| disk.iter().for_each(DiskLayout::release))?;
            io::Result::Ok(TieredCache { _lock: Some(lock), ..cache })
        };
        match tiered.await {
            Ok(cache) => Ok(cache),
            Err(error) => {
                let dir = options.dir.display();
                warn!(%error, %dir, "cannot open the disk tier of the object cache; caching in memory only");
                Self::build(options, None).await
            }
        }
    }

    async fn build(options: &BlockCacheOptions, disk: Option<&DiskLayout>) -> io::Result<Self> {
        let mut builder = HybridCache::builder()
            // Writing on eviction would lose exactly the hottest blocks in a crash.
            .with_policy(HybridCachePolicy::WriteOnInsertion)
            .with_flush_on_close(false)
            .memory(options.memory_bytes_max as usize)
            // A policy that favours blocks with hits would evict prefetched ones before they are read
            // (`docs/design/object-storage.md`).
            .with_eviction_config(LruConfig::default())
            .with_weighter(|_: &BlockKey, block: &PaddedBlock| block.0.len())
            .storage()
            .with_io_engine_config(PsyncIoEngineConfig::new());
        if let Some(disk) = disk {
            let device = FsDeviceBuilder::new(&disk.dir).with_capacity(disk.bytes() as usize);
            let engine = BlockEngineConfig::new(device.build().map_err(io::Error::other)?)
                .with_block_size(disk.file_bytes as usize)
                .with_buffer_pool_size(WRITE_BUFFER_BYTES)
                .with_submit_queue_size_threshold(WRITE_BUFFER_BYTES);
            builder = builder.with_engine_config(engine);
        }
        let blocks = builder.build().await.map_err(io::Error::other)?;
        disk.map_or(Ok(()), DiskLayout::reserve)?;
        Ok(TieredCache {
            blocks,
            disk: disk.cloned(),
            buffered_bytes: Mutex::new(0),
            is_stalled: Arc::default(),
            _lock: None,
        })
    }

    /// Waits until the write buffer is on disk, unless the disk is stalled.
    async fn flush(&self) {
        if self.is_stalled.load(Ordering::Relaxed)
            || timeout(FLUSH_TIMEOUT, self.blocks.storage().wait()).await.is_ok()
        {
            return;
        }
        let storage = self.blocks.storage().clone();
        let is_stalled = self.is_stalled.clone();
        is_stalled.store(true, Ordering::Relaxed);
        tokio::spawn(async move {
            storage.wait().await;
            is_stalled.store(false, Ordering::Relaxed);
        });
    }
}

impl BlockCache for TieredCache {
    fn get(&self, key: BlockKey) -> BoxFuture<'_, Option<(Bytes, CacheTier)>> {
        // foyer answers a miss from another thread, which takes longer than reading a small block.
        if !self.contains(key) {
            return Box::pin(std::future::ready(None));
        }
        // Not `get_or_fetch`: it rewrites a block to disk on every hit (`findings/foyer-rewrites-on-hit.sh`).
        let lookup = self.blocks.get(&key).map(move |entry| {
            // foyer evicts a block that fails its checksum, but keeps one that it cannot read.
            let entry = entry.inspect_err(|_| self.blocks.remove(&key)).ok()??;
            let tier = if entry.source() == Source::Memory { CacheTier::Memory } else { CacheTier::Disk };
            Some((entry.value().0.clone(), tier))
        });
        Box::pin(lookup)
    }

    fn contains(&self, key: BlockKey) -> bool {
        self.blocks.contains(&key)
    }

    fn insert(&self, blocks: Vec<(BlockKey, Bytes)>) -> BoxFuture<'_, ()> {
        let bytes: usize = blocks.iter().map(|(_, block)| block.len() + BLOCK_OVERHEAD_BYTES).sum();
        // Backpressure: foyer silently drops writes that overflow its buffer.
        Box::pin(async move {
            let mut buffered = self.buffered_bytes.lock().await;
            if *buffered + bytes > WRITE_BUFFER_BYTES {
                self.flush().await;
                *buffered = 0;
            }
            *buffered += bytes;
            for (key, block) in blocks {
                self.blocks.insert(key, PaddedBlock(block));
            }
        })
    }

    fn invalidate(&self, mut keys: Vec<BlockKey>) -> BoxFuture<'_, ()> {
        keys.retain(|key| self.contains(*key));
        Box::pin(async move {
            if !keys.is_empty() {
                // foyer keeps serving a removed block while it is in the write buffer.
                self.flush().await;
                keys.iter().for_each(|key| self.blocks.remove(key));
            }
        })
    }

    fn erase(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let _no_inserts = self.buffered_bytes.lock().await;
            // This waits for pending writes, but leaves their data in the files (`findings/foyer-clear-keeps-data.sh`).
            let destroyed = self.blocks.storage().destroy().await;
            // Not `clear`, which never frees the capacity (`findings/foyer-clear-keeps-usage.sh`). With this cache's write
            // policy, a flush only evicts.
            self.blocks.memory().flush_if(|_, _| true).await;
            destroyed.map_err(io::Error::other)?;
            self.disk.as_ref().map_or(Ok(()), DiskLayout::erase)
        })
    }

    fn size_bytes(&self, tier: CacheTier) -> u64 {
        match tier {
            CacheTier::Memory => self.blocks.memory().usage() as u64,
            CacheTier::Disk => self.disk.as_ref().map_or(0, DiskLayout::bytes),
        }
    }
}
