//! A real object store: a cloud bucket, or a directory that all nodes mount.

#![allow(clippy::disallowed_methods, reason = "implements the object store abstraction")]

use std::future::{Future, ready};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::{BoxFuture, try_join_all};
use object_store::buffered::BufWriter;
use object_store::chunked::ChunkedStore;
use object_store::path::Path;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::runtime::Runtime;
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::Xxh3;

use super::connect::{MountMarker, Timeouts, connect, parse};
use super::reader::{CachedReader, truncated};
use super::responses::{delete_object, is_archived, root_cause};
use super::{ARCHIVED, BlockCacheOptions, Object, ObjectReads, Objects, OpenBlockCache, ReadPart};
use crate::tasks::THREAD_KEEP_ALIVE;

/// Dedicated runtime for object store and cache I/O, so that blocking callers cannot starve it.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).thread_name("oteld-objects").thread_keep_alive(THREAD_KEEP_ALIVE).enable_all();
    runtime.build().expect("a process can have one more thread")
});

/// Retries can be short, because failed uploads are attempted again later.
const TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(3),
    response: Duration::from_secs(20),
    retry: Duration::from_secs(10),
};

/// The parts in flight take 135 s at 1 Mbit/s.
const UPLOAD_TIMEOUTS: Timeouts = Timeouts { response: Duration::from_secs(180), ..TIMEOUTS };

/// Timeout of one object store read. It is short enough that a query can still try other replicas afterwards.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How long reads fail fast after an object store failure, so that not every query waits for a timeout.
const FAIL_FAST_FOR: Duration = Duration::from_secs(20);

/// Part size of multipart uploads. Two parts are in flight at a time.
const PART_BYTES: usize = 8 << 20;

/// An object store client and its block cache.
#[derive(Debug)]
pub(super) struct Bucket {
    store: Arc<dyn ObjectStore>,
    /// The same store, with [`UPLOAD_TIMEOUTS`].
    uploads: Arc<dyn ObjectStore>,
    url: String,
    /// The marker file that detects a missing mount, if the store is a directory.
    mark: Option<MountMarker>,
    /// Serves reads through the block cache; `None` if caching is disabled.
    reader: Option<Arc<CachedReader>>,
    /// Circuit breaker state after an object store failure: how long reads fail immediately, and with which
    /// error.
    outage: Arc<Mutex<Outage>>,
    errors: Arc<AtomicU64>,
}

type Outage = Option<(Instant, String)>;

fn wait<T>(work: impl Future<Output = T>) -> T {
    RUNTIME.block_on(work)
}

impl Bucket {
    pub(super) fn open(
        url: &str,
        cache: &BlockCacheOptions,
        open_cache: Option<OpenBlockCache>,
    ) -> io::Result<Bucket> {
        let cannot = |error: &dyn std::fmt::Display| {
            io::Error::other(format!("cannot open object store {url}: {error}"))
        };
        let named = parse(url).map_err(|error| cannot(&error))?;
        std::fs::create_dir_all(&cache.dir)?;
        let mark = MountMarker::put(named, &cache.dir).map_err(|error| cannot(&error))?;
        let store = connect(url, TIMEOUTS).map_err(|error| cannot(&error))?;
        let uploads = connect(url, UPLOAD_TIMEOUTS).map_err(|error| cannot(&error))?;
        let reader = open_cache.map(|open| wait(open(cache.clone()))).transpose()?.map(CachedReader::new);
        Ok(Bucket {
            store,
            uploads,
            url: url.to_owned(),
            mark,
            reader,
            outage: Arc::default(),
            errors: Arc::default(),
        })
    }

    /// Delays every request by `latency`.
    pub(super) fn with_latency(self, latency: Duration) -> Bucket {
        if latency.is_zero() {
            return self;
        }
        let config = ThrottleConfig {
            wait_get_per_call: latency,
            wait_put_per_call: latency,
            wait_list_per_call: latency,
            wait_delete_per_call: latency,
            ..ThrottleConfig::default()
        };
        // The throttle supports only responses that are streams.
        let streaming = ChunkedStore::new(self.store, PART_BYTES);
        let store = Arc::new(ThrottledStore::new(streaming, config));
        Bucket { store, uploads: Arc::new(ThrottledStore::new(self.uploads, config)), ..self }
    }

    /// Returns a function that counts a failed request and converts its error.
    fn failed(&self, doing: &'static str, name: &str) -> impl Fn(Error) -> io::Error + use<> {
        let what = format!("cannot {doing} {name} in {}", self.url);
        let errors = self.errors.clone();
        move |error| {
            let kind = match error {
                _ if is_archived(&error) => ARCHIVED,
                Error::NotFound { .. } => io::ErrorKind::NotFound,
                Error::PermissionDenied { .. } => io::ErrorKind::PermissionDenied,
                _ => io::ErrorKind::Other,
            };
            errors.fetch_add(u64::from(kind != io::ErrorKind::NotFound), Ordering::Relaxed);
            io::Error::new(kind, format!("{what}: {}", root_cause(&error)))
        }
    }

    /// Fails if the store is a directory that is not mounted.
    fn check_mounted(&self) -> io::Result<()> {
        self.mark.as_ref().map_or(Ok(()), MountMarker::check)
    }

    /// Returns the cause of a recent object store failure if reads should still fail immediately, or else
    /// `None`.
    fn current_outage(&self) -> Option<String> {
        let (until, cause) = self.outage.lock().clone()?;
        (until > Instant::now()).then_some(cause)
    }

    /// Downloads sorted byte ranges, or fails immediately during an outage.
    fn fetch(&self, name: &str, ranges: Vec<Range<u64>>) -> BoxFuture<'static, io::Result<Vec<Bytes>>> {
        match self.current_outage() {
            Some(cause) => Box::pin(ready(Err(io::Error::other(cause)))),
            None => Box::pin(self.get(name, ranges)),
        }
    }

    /// Downloads sorted byte ranges and records whether the object store is reachable.
    fn get(
        &self,
        name: &str,
        ranges: Vec<Range<u64>>,
    ) -> impl Future<Output = io::Result<Vec<Bytes>>> + use<> {
        let store = self.store.clone();
        let path = Path::from(name);
        let outage = self.outage.clone();
        let mark = self.mark.clone();
        let errors = self.errors.clone();
        let failed = self.failed("read", name);
        let what = format!("cannot read {name} in {}", self.url);
        async move {
            let read = async {
                // For a directory, `get_ranges` opens the file and switches threads only once. For a bucket, it would
                // also download gaps of up to a megabyte.
                let responses = if mark.is_some() {
                    store.get_ranges(&path, &ranges).await
                } else {
                    try_join_all(ranges.iter().map(|range| store.get_range(&path, range.clone()))).await
                };
                let error = match responses {
                    Ok(bytes) => return Ok(bytes),
                    Err(error @ Error::Generic { .. }) => error,
                    Err(error) => return Err(failed(error)),
                };
                // Stores report a range beyond the end of a truncated object like any other failure.
                match store.head(&path).await {
                    Ok(found) if ranges.iter().any(|range| found.size < range.end) => {
                        let text = format!("{what}: it is truncated to {} bytes", found.size);
                        Err(io::Error::new(io::ErrorKind::UnexpectedEof, text))
                    }
                    _ => Err(failed(error)),
                }
            };
            let found = timeout(READ_TIMEOUT, read).await.unwrap_or_else(|_| {
                errors.fetch_add(1, Ordering::Relaxed);
                Err(io::Error::other(format!("{what}: the request timed out")))
            });
            let found = match (found, mark) {
                (Err(error), Some(mark)) if error.kind() == io::ErrorKind::NotFound => {
                    Err(mark.explain(error).await)
                }
                (found, _) => found,
            };
            // An error that concerns a single object is not an outage.
            let why = found.as_ref().err().filter(|error| error.kind() == io::ErrorKind::Other);
            *outage.lock() = why.map(|error| (Instant::now() + FAIL_FAST_FOR, error.to_string()));
            found
        }
    }

    /// Uploads an object unless its name is taken. Returns the hash of the source.
    fn create(&self, object: &Object, read: &mut ReadPart<'_>) -> io::Result<u64> {
        let path = Path::from(object.name.as_str());
        let failed = self.failed("write", &object.name);
        // Multipart uploads cannot be conditional, and some S3-compatible servers ignore the condition.
        match wait(self.store.head(&path)) {
            Ok(_) => return read_parts(object, read, |_| Ok(())),
            Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(failed(error)),
        }
        if object.bytes <= PART_BYTES as u64 {
            return read_parts(object, read, |whole| {
                match wait(self.uploads.put_opts(&path, whole.clone().into(), PutMode::Create.into())) {
                    // The first attempt of a retried request may have created the object.
                    Ok(_) | Err(Error::AlreadyExists { .. }) => Ok(()),
                    Err(error) if is_unsupported(&error) => {
                        wait(self.uploads.put(&path, whole.into())).map(drop).map_err(&failed)
                    }
                    Err(error) => Err(failed(error)),
                }
            });
        }
        let mut writer =
            BufWriter::with_capacity(self.uploads.clone(), path, PART_BYTES).with_max_concurrency(2);
        let hash = read_parts(object, read, |part| wait(writer.put(part)).map_err(&failed));
        if hash.is_ok() {
            wait(writer.shutdown())
                .map_err(|error| failed(Error::Generic { store: "", source: error.into() }))?;
        } else if let Err(error) = wait(writer.abort()) {
            // The parts of an incomplete upload take space but do not appear in listings.
            tracing::warn!(%error, name = object.name, "cannot abort a failed upload; its parts may remain in the bucket");
        }
        hash
    }

    /// Downloads an object and returns its size and hash. Uses range requests, which bound the memory.
    async fn sum(&self, object: &Object) -> object_store::Result<(u64, u64)> {
        let path = Path::from(object.name.as_str());
        let mut at = 0;
        let mut hash = Xxh3::new();
        while at < object.bytes {
            let end = object.bytes.min(at + PART_BYTES as u64);
            hash.update(&self.store.get_range(&path, at..end).await?);
            at = end;
        }
        Ok((self.store.head(&path).await?.size, hash.digest()))
    }
}

/// Passes the content of `object` to `write` in at least one part, and returns its hash.
fn read_parts(
    object: &Object,
    read: &mut ReadPart<'_>,
    mut write: impl FnMut(Bytes) -> io::Result<()>,
) -> io::Result<u64> {
    let mut hash = Xxh3::new();
    for offset in (0..object.bytes.max(1)).step_by(PART_BYTES) {
        let mut part = vec![0; (object.bytes - offset).min(PART_BYTES as u64) as usize];
        read(offset, &mut part)?;
        hash.update(&part);
        write(part.into())?;
    }
    Ok(hash.digest())
}

/// Returns whether the object store rejected a conditional write as such.
fn is_unsupported(error: &Error) -> bool {
    matches!(error, Error::NotImplemented { .. } | Error::NotSupported { .. })
        || root_cause(error).contains("NotImplemented")
}

impl Objects for Bucket {
    fn url(&self) -> &str {
        &self.url
    }

    fn put(&self, object: &Object, read: &mut ReadPart<'_>) -> io::Result<()> {
        self.check_mounted()?;
        let name = &object.name;
        let written = self.create(object, read)?;
        let found = wait(self.sum(object)).map_err(self.failed("read back", name))?;
        if found != (object.bytes, written) {
            let what = format!(
                "cannot verify {name} in {}: the {} bytes read back differ from the upload",
                self.url, found.0
            );
            return Err(io::Error::other(what));
        }
        Ok(())
    }

    fn read_exact_at(&self, object: &Object, offset: u64, into: &mut [u8]) -> io::Result<()> {
        match &self.reader {
            Some(reader) => {
                wait(reader.read(object, offset, into, &|ranges| self.fetch(&object.name, ranges)))
            }
            None => self.read_uncached(object, offset, into),
        }
    }

    fn read_uncached(&self, object: &Object, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if !into.is_empty() {
            let range = offset..offset + into.len() as u64;
            let bytes = wait(self.fetch(&object.name, vec![range]))?.pop().unwrap_or_default();
            into.copy_from_slice(bytes.get(..into.len()).ok_or_else(|| truncated(object))?);
        }
        Ok(())
    }

    fn errors(&self) -> u64 {
        self.errors.load(Ordering::Relaxed)
    }

    fn prefetch(&self, object: &Object, ranges: &[Range<u64>]) {
        if let Some(reader) = &self.reader {
            wait(reader.prefetch(object, ranges, &|ranges| self.fetch(&object.name, ranges)));
        }
    }

    fn invalidate(&self, object: &Object, range: Range<u64>) {
        if let Some(reader) = &self.reader {
            wait(reader.invalidate(object, range));
        }
    }

    fn erase_cache(&self) -> io::Result<()> {
        self.reader.as_ref().map_or(Ok(()), |reader| wait(reader.erase_cache()))
    }

    fn reads(&self) -> ObjectReads {
        self.reader.as_deref().map(CachedReader::stats).unwrap_or_default()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.check_mounted()?;
        wait(delete_object(&*self.store, &Path::from(name))).map_err(self.failed("remove", name))
    }

    fn list(&self, folder: &str) -> io::Result<Vec<Object>> {
        self.check_mounted()?;
        let found = self.store.list(Some(&Path::from(folder)));
        let found = found.map_ok(|found| Object { name: found.location.to_string(), bytes: found.size });
        // Not every store sorts them by bytes.
        let mut objects = wait(found.try_collect::<Vec<_>>()).map_err(self.failed("list", folder))?;
        objects.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(objects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_store_supports_put_read_list_and_remove() {
        let dir = tempfile::tempdir().unwrap();
        let cached = tempfile::tempdir().unwrap();
        let url = format!("file://{}/bucket", dir.path().display());
        let dir = cached.path().to_owned();
        let cache = BlockCacheOptions { dir, memory_bytes_max: 0, disk_bytes_max: 0, min_free_bytes: 0 };
        let bucket = Bucket::open(&url, &cache, None).unwrap();
        let bytes: Vec<u8> = (0..20_000_000_u32).map(|at| (at ^ at >> 9) as u8).collect();
        let object = Object { name: "a/b/1.seg".to_owned(), bytes: bytes.len() as u64 };
        let mut read = |offset: u64, into: &mut [u8]| {
            into.copy_from_slice(&bytes[offset as usize..][..into.len()]);
            Ok(())
        };
        bucket.put(&object, &mut read).unwrap();
        for (offset, len) in [(0, 5), (1_048_570, 20), (3_000_000, 9_000_000), (19_999_990, 10)] {
            for _ in 0..2 {
                let mut found = vec![0; len];
                bucket.read_exact_at(&object, offset as u64, &mut found).unwrap();
                assert!(found == bytes[offset..offset + len], "{len} bytes at {offset}");
            }
        }
        assert_eq!(bucket.list("a/b").unwrap(), std::slice::from_ref(&object));
        assert_eq!(bucket.list("a/c").unwrap(), []);
        bucket.remove(&object.name).unwrap();
        bucket.remove(&object.name).unwrap();
        let other = Object { name: "a/b/2.seg".to_owned(), bytes: 9 };
        let missing = || bucket.read_exact_at(&other, 0, &mut [0; 4]).unwrap_err();
        assert_eq!(missing().kind(), io::ErrorKind::NotFound, "{}", missing());
        // Simulate an unmounted file system.
        let root = std::path::PathBuf::from(url.strip_prefix("file://").unwrap());
        std::fs::remove_dir_all(&root).unwrap();
        std::fs::create_dir(&root).unwrap();
        assert_eq!(missing().kind(), io::ErrorKind::Other, "{}", missing());
        let refused = bucket.put(&object, &mut read).unwrap_err();
        assert!(refused.to_string().contains("mounted"), "{refused}");
        assert!(bucket.list("a").is_err());
        assert!(Bucket::open(&url, &cache, None).unwrap().list("a").is_err(), "after a restart too");
        assert_eq!(std::fs::read_dir(&root).unwrap().count(), 0);
    }

    fn directory_store(dir: &tempfile::TempDir) -> Bucket {
        let url = format!("file://{}/bucket", dir.path().display());
        let dir = dir.path().join("cache");
        let cache = BlockCacheOptions { dir, memory_bytes_max: 0, disk_bytes_max: 0, min_free_bytes: 0 };
        Bucket::open(&url, &cache, None).unwrap()
    }

    fn put_filled(bucket: &Bucket, object: &Object, byte: u8) -> io::Result<()> {
        bucket.put(object, &mut |_, into: &mut [u8]| {
            into.fill(byte);
            Ok(())
        })
    }

    #[test]
    fn a_delayed_directory_store_returns_the_same_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let latency = Duration::from_millis(30);
        let bucket = directory_store(&dir).with_latency(latency);
        let object = Object { name: "a/1.seg".to_owned(), bytes: PART_BYTES as u64 + 1 };
        put_filled(&bucket, &object, 7).unwrap();
        let started = Instant::now();
        let mut last = [0; 2];
        bucket.read_uncached(&object, object.bytes - 2, &mut last).unwrap();
        assert!(started.elapsed() >= latency);
        assert_eq!(last, [7, 7]);
        assert_eq!(bucket.list("a").unwrap(), [object]);
    }

    #[test]
    fn an_upload_never_replaces_an_object() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = directory_store(&dir);
        for bytes in [100, PART_BYTES as u64 + 1] {
            let object = Object { name: format!("a/{bytes}.seg"), bytes };
            put_filled(&bucket, &object, 1).unwrap();
            put_filled(&bucket, &object, 1).expect("a repeated upload succeeds");
            assert!(put_filled(&bucket, &object, 2).is_err());
            let mut first = [0];
            bucket.read_uncached(&object, 0, &mut first).unwrap();
            assert_eq!(first, [1]);
        }
    }

    #[test]
    fn a_truncated_object_is_not_an_outage() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = directory_store(&dir);
        let [intact, empty] = ["intact", "empty"].map(|name| Object { name: name.to_owned(), bytes: 100 });
        put_filled(&bucket, &intact, 1).unwrap();
        std::fs::write(dir.path().join("bucket/empty"), "").unwrap();
        let error = bucket.read_uncached(&empty, 50, &mut [0; 8]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{error}");
        std::fs::write(dir.path().join("bucket/short"), [0; 54]).unwrap();
        let error = wait(bucket.fetch("short", vec![0..8, 50..58])).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{error}");
        bucket.read_uncached(&intact, 50, &mut [0; 8]).unwrap();
        assert_eq!(bucket.errors(), 0);
    }
}
