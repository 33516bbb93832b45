//! The interface of the block cache in front of an object store.
//!
//! The `oteld-cache` crate implements it. It is a trait so that the simulator does not link that crate
//! (`docs/design/object-storage.md`).

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// Hash of an object's name and a block's byte range. Objects are immutable, so a key never goes stale.
pub type BlockKey = u128;

/// The cache tier that served a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheTier {
    Memory,
    Disk,
}

/// A cache of immutable blocks. It never fails: an unreadable or corrupt block is a miss.
pub trait BlockCache: Send + Sync + Debug {
    /// Returns a block and the tier that served it.
    fn get(&self, key: BlockKey) -> BoxFuture<'_, Option<(Bytes, CacheTier)>>;

    /// Returns whether a block is probably cached, without I/O.
    fn contains(&self, key: BlockKey) -> bool;

    /// Inserts blocks into the memory and disk tiers. Waits briefly if the disk tier's write buffer is full.
    fn insert(&self, blocks: Vec<(BlockKey, Bytes)>) -> BoxFuture<'_, ()>;

    /// Removes blocks from the memory and disk tiers.
    fn invalidate(&self, keys: Vec<BlockKey>) -> BoxFuture<'_, ()>;

    /// Removes all blocks, and destroys their data on disk.
    fn erase(&self) -> BoxFuture<'_, std::io::Result<()>>;

    /// Bytes that a tier occupies. The disk tier always occupies its whole capacity.
    fn size_bytes(&self, tier: CacheTier) -> u64;
}

/// Opens a block cache. Its background tasks run on the runtime that polls the future.
pub type OpenBlockCache = fn(BlockCacheOptions) -> BoxFuture<'static, std::io::Result<Arc<dyn BlockCache>>>;

/// Location and capacity of a block cache.
#[derive(Clone, Debug)]
pub struct BlockCacheOptions {
    /// Directory of the disk tier.
    pub dir: PathBuf,
    /// Capacity of the memory tier.
    pub memory_bytes_max: u64,
    /// Capacity of the disk tier; 0 disables it.
    pub disk_bytes_max: u64,
    /// Disk space, in bytes, that the cache must leave free for the node's WAL and segments.
    pub min_free_bytes: u64,
}

/// Statistics of one cache tier. The hit rate is `hits / (hits + misses)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierStats {
    /// Block lookups that this tier served.
    pub hits: u64,
    /// Blocks loaded from the next tier or from the object store, including prefetched blocks.
    pub misses: u64,
    /// Bytes returned to readers from this tier.
    pub hit_bytes: u64,
    /// Bytes that the tier currently occupies.
    pub size_bytes: u64,
}

/// Read statistics of an object store and its cache, since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObjectReads {
    pub memory: TierStats,
    pub disk: TierStats,
    /// Requests that reads and prefetches sent to the object store, and the bytes that they downloaded.
    pub fetches: u64,
    pub fetched_bytes: u64,
}
