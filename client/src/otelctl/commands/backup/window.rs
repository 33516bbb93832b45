//! Copies one signal and window from the snapshots to the target, or reuses the files of an earlier backup.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use anyhow::anyhow;
use futures_util::future::try_join_all;
use indicatif::ProgressBar;
use object_store::buffered::BufWriter;
use oteld_api::admin::backup::{BackupSources, ExportSegments, SegmentFile};
use oteld_client::manifest::{BackupFile, BackupWindow, WindowKey};
use oteld_client::{Client, ClientError};
use thiserror::Error;
use tokio::io::AsyncWriteExt;

use super::catalog::describe;
use super::sources::Source;
use super::target::{FileDigest, SegmentHasher, Target, without_xml};

/// The segments of one window, by the snapshot that has them.
pub(super) type WindowSegments<'a> = Vec<(&'a Source, Vec<&'a SegmentFile>)>;

/// The state that the copies of all windows share.
pub(super) struct Copier<'a> {
    pub(super) client: &'a Client,
    pub(super) target: &'a Target,
    pub(super) cluster: &'a BackupSources,
    /// The reusable windows of earlier backups of this cluster, by key and digest.
    pub(super) earlier: BTreeMap<(&'a WindowKey, &'a str), &'a BackupWindow>,
    /// The length of each file in the target. Files are verified when they are written.
    pub(super) stored: RefCell<BTreeMap<String, u64>>,
    pub(super) copied_bytes: Cell<u64>,
    pub(super) bar: &'a ProgressBar,
}

/// The result of one attempt to copy a window.
pub(super) struct WindowCopy {
    pub(super) window: BackupWindow,
    /// The error of each node that could not export or send a segment.
    pub(super) failures: BTreeMap<String, String>,
}

/// The reason why a node did not supply a file. The backup continues without it.
#[derive(Debug, Error)]
enum NodeError {
    #[error("{}", .0.cause())]
    Request(ClientError),
    #[error("{node} has not applied the current retention yet")]
    StaleRetention { node: String },
    #[error("the download has the wrong length or checksum")]
    CorruptDownload,
}

/// The cause of a failed download.
enum CopyError {
    /// Another attempt or another replica may succeed.
    Source(NodeError),
    Target(anyhow::Error),
}

/// Returns the digest that identifies the rows of a window; `None` if a node does not report one.
fn id_digest(segments: &WindowSegments<'_>) -> Option<String> {
    let mut digests =
        segments.iter().flat_map(|(_, segments)| segments).map(|segment| segment.id_digest.as_deref());
    let sum =
        digests.try_fold(0_u64, |sum, digest| Some(sum.wrapping_add(u64::from_str_radix(digest?, 16).ok()?)));
    sum.map(|sum| format!("{sum:016x}"))
}

impl Copier<'_> {
    pub(super) fn is_stored(&self, file: &BackupFile) -> bool {
        self.stored.borrow().get(&file.name) == Some(&file.segment.bytes)
    }

    /// Returns the window of an earlier backup if it has the same rows as `segments`, and no expired ones.
    pub(super) fn reusable(&self, key: &WindowKey, segments: &WindowSegments<'_>) -> Option<BackupWindow> {
        let digest = id_digest(segments)?;
        let window = *self.earlier.get(&(key, &digest))?;
        let is_usable = |file| self.is_stored(file) && !key.has_expired_rows(&file.segment, self.cluster);
        window.files.iter().all(is_usable).then(|| window.clone())
    }

    /// Copies as much of a window as can be read.
    ///
    /// # Errors
    /// Fails if the target cannot be written.
    pub(super) async fn copy(
        &self,
        key: WindowKey,
        segments: WindowSegments<'_>,
    ) -> anyhow::Result<WindowCopy> {
        let exports = segments.iter().map(|(source, segments)| self.export(&key, source, segments));
        let mut files = BTreeMap::<String, (&Source, BackupFile)>::new();
        let mut failures = BTreeMap::new();
        for ((source, originals), exported) in segments.iter().zip(try_join_all(exports).await?) {
            // If the export fails, the original segments still have all rows, possibly with duplicates.
            let exported = exported.unwrap_or_else(|cause| {
                failures.insert(source.node.clone(), cause.to_string());
                originals.iter().copied().cloned().collect()
            });
            for file in exported.into_iter().map(BackupFile::of) {
                // Several nodes may reference one shared object, each for its own shards.
                let (_, known) = files.entry(file.name.clone()).or_insert_with(|| (source, file.clone()));
                let shards: BTreeSet<u32> =
                    known.segment.shards.iter().chain(&file.segment.shards).copied().collect();
                known.segment.shards = shards.into_iter().collect();
            }
        }

        let mut window =
            BackupWindow { key, id_digest: id_digest(&segments), files: Vec::new(), missing: Vec::new() };
        for (source, file) in files.into_values() {
            match self.download(source, &file).await? {
                Ok(()) => window.files.push(file),
                Err(cause) => {
                    let SegmentFile { rows, object, segment, .. } = &file.segment;
                    let place =
                        object.as_ref().map_or(format!("segment {segment} of {}", source.node), |name| {
                            format!("object {name}")
                        });
                    window.missing.push(format!(
                        "{}: cannot read {rows} rows in {place}: {cause}",
                        describe(&window.key)
                    ));
                    failures.insert(source.node.clone(), cause.to_string());
                }
            }
        }

        // Without a digest, the next backup copies the window again instead of reusing this copy.
        window.id_digest.take_if(|_| !failures.is_empty());
        Ok(WindowCopy { window, failures })
    }

    /// Returns files with each live row of `segments` once, and downloads the temporary ones among them.
    async fn export(
        &self,
        key: &WindowKey,
        source: &Source,
        segments: &[&SegmentFile],
    ) -> anyhow::Result<Result<Vec<SegmentFile>, NodeError>> {
        let has_expired_rows = |segment: &SegmentFile| key.has_expired_rows(segment, self.cluster);
        let mut shards = BTreeSet::new();
        let is_disjoint =
            segments.iter().flat_map(|segment| &segment.shards).all(|shard| shards.insert(shard));
        // Nodes that report no digests cannot export for a backup.
        let can_export = segments.iter().all(|segment| segment.id_digest.is_some());
        let has_dead_rows =
            segments.iter().any(|segment| has_expired_rows(segment) || segment.may_have_deleted_rows);
        if !can_export || is_disjoint && !has_dead_rows {
            return Ok(Ok(segments.iter().copied().cloned().collect()));
        }
        let _exporting = source.export.lock().await;
        let request = ExportSegments {
            segments: segments.iter().map(|file| file.segment).collect(),
            shards: source.shards.clone(),
        };
        let exported = match self.client.export_segments(&source.node, &source.snapshot, &request).await {
            Ok(exported) if exported.iter().any(has_expired_rows) => {
                return Ok(Err(NodeError::StaleRetention { node: source.node.clone() }));
            }
            Ok(exported) => exported,
            Err(error) => return Ok(Err(NodeError::Request(error))),
        };
        for temporary in exported.iter().filter(|file| !request.segments.contains(&file.segment)) {
            if let Err(cause) = self.download(source, &BackupFile::of(temporary.clone())).await? {
                return Ok(Err(cause));
            }
        }
        Ok(Ok(exported))
    }

    /// Copies a file unless the target has it, and verifies it by reading it back.
    async fn download(&self, source: &Source, file: &BackupFile) -> anyhow::Result<Result<(), NodeError>> {
        if self.is_stored(file) {
            return Ok(Ok(()));
        }
        let name = &file.name;
        let mut writer = self.target.create(&file.name);
        if let Err(error) = self.transfer(source, file, &mut writer).await {
            // Do not leave a partial upload behind.
            let _ = writer.abort().await;
            return match error {
                CopyError::Source(cause) => Ok(Err(cause)),
                CopyError::Target(error) => Err(error),
            };
        }
        writer.shutdown().await.map_err(|error| self.write_error(name, &error))?;
        if self.target.digest(name).await? != FileDigest::of(file) {
            self.target.remove(name).await?;
            return Err(self.write_error(name, &"the file read back differs from the one written"));
        }
        self.stored.borrow_mut().insert(name.clone(), file.segment.bytes);
        self.copied_bytes.update(|bytes| bytes + file.segment.bytes);
        Ok(Ok(()))
    }

    async fn transfer(
        &self,
        source: &Source,
        file: &BackupFile,
        writer: &mut BufWriter,
    ) -> Result<(), CopyError> {
        let failed = |error: ClientError| CopyError::Source(NodeError::Request(error));
        let mut download =
            self.client.segment_file(&source.node, &source.snapshot, &file.segment).await.map_err(failed)?;
        let mut hasher = SegmentHasher::default();
        while let Some(chunk) = download.next_piece().await.map_err(failed)? {
            hasher.add(&chunk);
            self.bar.inc(chunk.len() as u64);
            writer
                .put(chunk)
                .await
                .map_err(|error| CopyError::Target(self.write_error(&file.name, &error)))?;
        }
        if hasher.finish() == FileDigest::of(file) {
            Ok(())
        } else {
            Err(CopyError::Source(NodeError::CorruptDownload))
        }
    }

    fn write_error(&self, name: &str, cause: &impl ToString) -> anyhow::Error {
        anyhow!("cannot write {name} in {}: {}", self.target.name, without_xml(cause))
    }
}
