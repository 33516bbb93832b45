//! File access to a backup location: a directory or a bucket.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use bytes::Bytes;
use chrono::{DateTime, Utc};
use futures_util::{Stream, StreamExt, TryStreamExt};
use object_store::buffered::BufWriter;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt};
use oteld_api::admin::backup::SEGMENT_FOOTER_BYTES;
use oteld_client::manifest::BackupFile;
use oteld_env::objects::{Timeouts, connect, delete_object, is_archived};
use reqwest::Url;
use xxhash_rust::xxh3::Xxh3;

use crate::options::local_directory;

const TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(5),
    response: Duration::from_secs(30),
    retry: Duration::from_secs(180),
};

/// Concurrent uploads share the link. Those of four files, with two parts of 10 MiB each, take 11 minutes at 1 Mbit/s.
const TRANSFER_TIMEOUTS: Timeouts =
    Timeouts { response: Duration::from_mins(20), retry: Duration::from_mins(20), ..TIMEOUTS };
const PARTS_IN_FLIGHT_MAX: usize = 2;
const SMALL_FILE_BYTES_MAX: usize = 64 << 10;

/// A directory or bucket that holds backups. File names use `/` as the separator.
#[derive(Clone, Debug)]
pub(super) struct Target {
    store: Arc<dyn ObjectStore>,
    /// The same store, with [`TRANSFER_TIMEOUTS`].
    transfers: Arc<dyn ObjectStore>,
    pub(super) name: String,
}

/// Length and checksum of a segment file, in the format that snapshots report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileDigest {
    pub(super) bytes: u64,
    pub(super) checksum: String,
}

impl FileDigest {
    /// Returns the digest that a manifest records for a file.
    pub(super) fn of(file: &BackupFile) -> Self {
        FileDigest { bytes: file.segment.bytes, checksum: file.segment.checksum.clone() }
    }
}

fn open_bucket(url: &Url, timeouts: Timeouts) -> anyhow::Result<Arc<dyn ObjectStore>> {
    let (scheme @ ("s3" | "gs" | "az"), Some(bucket)) = (url.scheme(), url.host_str()) else {
        bail!("expected a directory, or s3://, gs:// or az://BUCKET/PREFIX");
    };
    let store = connect(&format!("{scheme}://{bucket}"), timeouts)?;
    Ok(Arc::new(PrefixStore::new(store, Path::from_url_path(url.path())?)))
}

impl Target {
    /// Opens a local path, `file:///directory`, `s3://bucket/prefix`, `gs://bucket/prefix` or `az://container/prefix`.
    /// Credentials, region and endpoint come from the provider's standard environment variables.
    #[allow(clippy::disallowed_methods, reason = "a command line tool uses the real file system")]
    pub(super) fn open(text: &str, create: bool) -> anyhow::Result<Target> {
        let cannot = |error: &dyn std::fmt::Display| anyhow!("cannot open {text}: {error}");
        let name = text.to_owned();
        if let Some(dir) = local_directory(text) {
            if create {
                std::fs::create_dir_all(dir).map_err(|error| cannot(&error))?;
            } else if !dir.is_dir() {
                return Err(cannot(&"there is no such directory"));
            }
            let store = LocalFileSystem::new_with_prefix(dir).map_err(|error| cannot(&error))?;
            let store: Arc<dyn ObjectStore> = Arc::new(store.with_fsync(true));
            return Ok(Target { transfers: store.clone(), store, name });
        }
        let url = Url::parse(text).map_err(|error| cannot(&error))?;
        let store = open_bucket(&url, TIMEOUTS).map_err(|error| cannot(&error))?;
        let transfers = open_bucket(&url, TRANSFER_TIMEOUTS).map_err(|error| cannot(&error))?;
        Ok(Target { store, transfers, name })
    }

    fn failed(&self, doing: &str, name: &str) -> impl Fn(object_store::Error) -> anyhow::Error + use<> {
        let what = format!("cannot {doing} {name} in {}", self.name);
        move |error| anyhow!("{what}: {}", without_xml(&error))
    }

    /// Returns the name and length in bytes of every file under `folder`.
    pub(super) async fn list(&self, folder: &str) -> anyhow::Result<BTreeMap<String, u64>> {
        let files = self.store.list(Some(&Path::from(folder)));
        let files = files.map_ok(|file| (file.location.to_string(), file.size));
        files.try_collect().await.map_err(self.failed("list", folder))
    }

    /// Returns the name and modification time of every file under `folder`.
    pub(super) async fn modification_times(
        &self,
        folder: &str,
    ) -> anyhow::Result<BTreeMap<String, DateTime<Utc>>> {
        let files = self.store.list(Some(&Path::from(folder)));
        let files = files.map_ok(|file| (file.location.to_string(), file.last_modified));
        files.try_collect().await.map_err(self.failed("list", folder))
    }

    pub(super) async fn exists(&self, name: &str) -> anyhow::Result<bool> {
        match self.store.head(&Path::from(name)).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed("read", name)(error)),
        }
    }

    /// Returns whether a listed file can be read. A lifecycle rule may have archived it, which a listing does not show.
    pub(super) async fn is_readable(&self, name: &str) -> anyhow::Result<bool> {
        match self.store.get_range(&Path::from(name), 0..1).await {
            Ok(_) => Ok(true),
            Err(error) if is_archived(&error) => Ok(false),
            Err(error) => Err(self.failed("read", name)(error)),
        }
    }

    pub(super) async fn read(&self, name: &str) -> anyhow::Result<Bytes> {
        let read = async { self.store.get(&Path::from(name)).await?.bytes().await };
        read.await.map_err(self.failed("read", name))
    }

    pub(super) async fn write(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        // A lock must be renewed in time, or fail.
        let store = if bytes.len() <= SMALL_FILE_BYTES_MAX { &self.store } else { &self.transfers };
        store.put(&Path::from(name), bytes.into()).await.map(drop).map_err(self.failed("write", name))
    }

    pub(super) async fn remove(&self, name: &str) -> anyhow::Result<()> {
        delete_object(&*self.store, &Path::from(name)).await.map_err(self.failed("remove", name))
    }

    /// Returns a writer for a new file, which becomes visible when the writer is shut down.
    pub(super) fn create(&self, name: &str) -> BufWriter {
        BufWriter::new(self.transfers.clone(), Path::from(name)).with_max_concurrency(PARTS_IN_FLIGHT_MAX)
    }

    /// Opens a file as a stream of chunks.
    pub(super) async fn stream(
        &self,
        name: &str,
    ) -> anyhow::Result<impl Stream<Item = object_store::Result<Bytes>> + Send + use<>> {
        let found = self.transfers.get(&Path::from(name)).await.map_err(self.failed("read", name))?;
        Ok(found.into_stream())
    }

    /// Reads a segment file and returns its length and checksum.
    pub(super) async fn digest(&self, name: &str) -> anyhow::Result<FileDigest> {
        let mut hasher = SegmentHasher::default();
        let mut chunks = self.stream(name).await?;
        while let Some(chunk) = chunks.next().await {
            hasher.add(&chunk.map_err(self.failed("read", name))?);
        }
        Ok(hasher.finish())
    }
}

/// Computes the length and checksum of a segment file incrementally.
#[derive(Default)]
pub(super) struct SegmentHasher {
    hash: Xxh3,
    /// Trailing bytes not hashed yet, because they may be the footer, which the checksum excludes.
    tail: Vec<u8>,
    bytes: u64,
}

impl SegmentHasher {
    pub(super) fn add(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len() as u64;
        self.tail.extend_from_slice(chunk);
        let counted = self.tail.len().saturating_sub(SEGMENT_FOOTER_BYTES as usize);
        self.hash.update(&self.tail[..counted]);
        self.tail.drain(..counted);
    }

    pub(super) fn finish(self) -> FileDigest {
        FileDigest { bytes: self.bytes, checksum: format!("{:016x}", self.hash.digest()) }
    }
}

/// Formats an object store error, with an XML response body reduced to its error code.
pub(super) fn without_xml(error: &impl ToString) -> String {
    let text = error.to_string();
    let Some((summary, body)) = text.split_once('<') else { return text };
    match body.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>")) {
        Some((code, _)) => format!("{summary}{code}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_xml_error_body_is_reduced_to_its_code() {
        assert_eq!(without_xml(&"404: <Error><Code>NoSuchBucket</Code></Error>"), "404: NoSuchBucket");
        assert_eq!(without_xml(&"timed out"), "timed out");
    }
}
