//! Object storage: immutable files in a bucket or a shared directory.
//!
//! All calls block. Run them on [`crate::Tasks::blocking`], never on an async worker thread.

mod cache;
mod extents;
mod reader;
mod bucket;
mod connect;
mod responses;
mod sim;

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use bucket::Bucket;
pub use cache::{BlockCache, BlockCacheOptions, BlockKey, CacheTier, ObjectReads, OpenBlockCache, TierStats};
pub use connect::{Timeouts, UrlError, check_url, connect};
pub use extents::coalesce;
pub use responses::{delete_object, is_archived};
pub use sim::SimObjects;

/// The kind of error with which a read of an archived object fails.
pub const ARCHIVED: io::ErrorKind = io::ErrorKind::ResourceBusy;

/// Name and size of an object. Names are never reused, so cached blocks never go stale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// Path within the object store, separated by `/`.
    pub name: String,
    pub bytes: u64,
}

/// The source of an upload: fills the buffer with the bytes at the given offset.
pub type ReadPart<'a> = dyn FnMut(u64, &mut [u8]) -> io::Result<()> + 'a;

/// An object store.
pub trait Objects: Send + Sync + Debug {
    /// Returns the URL that the store was opened with.
    fn url(&self) -> &str;

    /// Creates an object and verifies it by reading it back. Never replaces an existing object.
    ///
    /// # Errors
    /// Fails if `read` or the object store does, or if the name is taken by different content. The object may still
    /// exist, partially or completely.
    fn put(&self, object: &Object, read: &mut ReadPart<'_>) -> io::Result<()>;

    /// Fills `into` from `offset`. Downloads only the bytes of that range that are not cached.
    ///
    /// # Errors
    /// `NotFound` if the object is missing, `UnexpectedEof` if it is too short, [`ARCHIVED`], or the object store's error.
    fn read_exact_at(&self, object: &Object, offset: u64, into: &mut [u8]) -> io::Result<()>;

    /// Same as [`Objects::read_exact_at`], but neither reads from the cache nor fills it.
    fn read_uncached(&self, object: &Object, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(object, offset, into)
    }

    /// Returns the number of failed requests since the store was opened, excluding requests for missing objects.
    fn errors(&self) -> u64 {
        0
    }

    /// Starts downloading byte ranges that will be read soon, concurrently. Blocks while too much is being downloaded.
    fn prefetch(&self, _object: &Object, _ranges: &[Range<u64>]) {}

    /// Evicts a byte range from the cache, for example after a checksum mismatch.
    fn invalidate(&self, _object: &Object, _range: Range<u64>) {}

    /// Empties the cache, and destroys its data on disk.
    ///
    /// # Errors
    /// Fails on a disk error.
    fn erase_cache(&self) -> io::Result<()> {
        Ok(())
    }

    /// Cache and download statistics; all zero without a cache.
    fn reads(&self) -> ObjectReads {
        ObjectReads::default()
    }

    /// Deletes an object, and fails unless it is gone. Deleting a missing object succeeds.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Lists the objects below `folder/`, sorted by name.
    fn list(&self, folder: &str) -> io::Result<Vec<Object>>;
}

/// Opens object stores by URL.
#[derive(Clone, Debug, Default)]
pub enum ObjectStores {
    /// Real object stores, read without a cache.
    #[default]
    Uncached,
    /// Real object stores, read through a block cache.
    Cached {
        open_cache: OpenBlockCache,
        /// Delay that a test adds to each request.
        latency: Duration,
    },
    /// One in-memory store, whatever the URL.
    Simulated(SimObjects),
}

impl ObjectStores {
    /// Opens the store at a URL that [`check_url`] accepts, without checking that it is reachable.
    ///
    /// # Errors
    /// Fails if the URL or the credentials are malformed, or the cache directory cannot be created.
    pub fn open(&self, url: &str, cache: &BlockCacheOptions) -> io::Result<Arc<dyn Objects>> {
        Ok(match self {
            ObjectStores::Uncached => Arc::new(Bucket::open(url, cache, None)?),
            ObjectStores::Cached { open_cache, latency } => {
                Arc::new(Bucket::open(url, cache, Some(*open_cache))?.with_latency(*latency))
            }
            ObjectStores::Simulated(objects) => Arc::new(objects.clone()),
        })
    }
}
