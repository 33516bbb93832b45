//! Loads the newest manifest file of a data directory and writes its successors.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oteld_env::Disk;

use super::Manifest;
use super::frame::{self, FrameError};
use crate::error::OpenError;

/// Holds the current manifest and commits new versions. Its methods block, so call them on the blocking pool.
#[derive(Debug)]
pub(crate) struct ManifestLog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    seq: u64,
    /// Sequence numbers of the manifest files that may exist: the newest, and older ones not yet deleted.
    files: Vec<u64>,
    manifest: Manifest,
}

impl ManifestLog {
    /// Opens the newest manifest in `dir` and deletes older ones. Returns `None` if there is no manifest.
    ///
    /// # Errors
    /// Fails if the newest manifest is unreadable or corrupt. Falling back to an older one could lose
    /// committed state.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Option<ManifestLog>, OpenError> {
        let listed = disk.list(dir).map_err(OpenError::io(format!("cannot list {}", dir.display())))?;
        let mut files: Vec<_> = listed.into_iter().filter_map(|path| Some((seq_of(&path)?, path))).collect();
        files.sort();
        let Some((seq, newest)) = files.pop() else { return Ok(None) };
        let path = newest.display().to_string();
        let bytes = disk.read(&newest).map_err(OpenError::io(format!("cannot read {path}")))?;
        let manifest = frame::decode(seq, &bytes).map_err(|error| match error {
            FrameError::Corrupt(reason) => OpenError::ManifestCorrupt { path: path.clone(), reason },
            FrameError::Incompatible(source) => OpenError::incompatible(&newest, source),
        })?;
        // The rename that made it visible may not be durable yet.
        disk.sync_dir(dir).map_err(OpenError::io(format!("cannot sync {}", dir.display())))?;
        for (_, old) in files {
            disk.remove_file(&old).map_err(OpenError::io(format!("cannot remove {}", old.display())))?;
        }
        Ok(Some(ManifestLog { disk, dir: dir.to_path_buf(), seq, files: vec![seq], manifest }))
    }

    /// Writes the first manifest of an empty directory.
    pub(crate) fn create(disk: Arc<dyn Disk>, dir: &Path, manifest: Manifest) -> io::Result<ManifestLog> {
        let dir = dir.to_path_buf();
        let files = Vec::new();
        let mut log = ManifestLog { disk, dir, seq: 0, files, manifest: manifest.clone() };
        log.commit(manifest)?;
        Ok(log)
    }

    /// Returns the most recently committed manifest.
    pub(crate) fn current(&self) -> &Manifest {
        &self.manifest
    }

    /// Durably replaces the manifest.
    ///
    /// # Errors
    /// Fails on a disk error, after which either the old or the new manifest may be on disk. Every attempt
    /// uses a new sequence number, so the next commit supersedes both.
    pub(crate) fn commit(&mut self, manifest: Manifest) -> io::Result<()> {
        self.seq += 1;
        // The file may exist even if the write fails.
        self.files.push(self.seq);
        self.disk.replace(&path(&self.dir, self.seq), &frame::encode(self.seq, &manifest))?;
        self.manifest = manifest;
        let disk = &self.disk;
        let dir = &self.dir;
        let newest = self.seq;
        self.files.retain(|&seq| seq == newest || !is_removed(&**disk, &path(dir, seq)));
        Ok(())
    }
}

fn is_removed(disk: &dyn Disk, path: &Path) -> bool {
    match disk.remove_file(path) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "cannot remove an old manifest; the next commit will retry");
            false
        }
    }
}

fn path(dir: &Path, seq: u64) -> PathBuf {
    dir.join(format!("manifest-{seq:020}"))
}

fn seq_of(path: &Path) -> Option<u64> {
    let digits = path.file_name()?.to_str()?.strip_prefix("manifest-")?;
    if digits.len() == 20 { digits.parse().ok() } else { None }
}
