//! Keeps the files of a restore on the front's disk while they are in use.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::body::Body;
use futures_util::StreamExt;
use oteld_env::Disk;
use oteld_store::segment::Segment;

use super::Restore;
use super::error::Refusal;

/// The free disk space is checked each time an upload has grown by this many bytes.
const SPACE_CHECK_BYTES: u64 = 8 << 20;

/// The path of a file that is deleted on drop.
pub(super) struct TemporaryFile {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // If this fails, the directory is cleaned at the next startup.
        let _ = self.disk.remove_file(&self.path);
    }
}

/// A segment that a client has sent.
pub(super) struct SpooledSegment {
    pub segment: Segment,
    _file: TemporaryFile,
}

impl Restore {
    /// Deletes temporary files left by an earlier run of the node.
    pub async fn clean_up(&self) {
        let disk = self.env.disk.clone();
        let dir = self.dir.clone();
        let remove = move || {
            if disk.exists(&dir)? {
                disk.list(&dir)?.iter().try_for_each(|left| disk.remove_file(left))
            } else {
                Ok(())
            }
        };
        if let Err(error) = self.env.tasks.blocking(remove).await {
            tracing::warn!(%error, dir = %self.dir.display(), "cannot delete temporary restore files");
        }
    }

    pub(super) fn temporary_file(&self) -> TemporaryFile {
        let path = self.dir.join(format!("{:032x}", self.env.random.next_u128()));
        TemporaryFile { disk: self.env.disk.clone(), path }
    }

    /// Writes the body to a temporary file and opens it as a segment. Pages are verified when they are read, so that
    /// a corrupt page does not cost the whole file.
    pub(super) async fn spool(&self, body: Body) -> Result<Arc<SpooledSegment>, Refusal> {
        let file = self.temporary_file();
        self.write_file(&file.path, body).await?;
        let open = move || {
            let segment = Segment::open(file.disk.clone(), &file.path)?;
            Ok(Arc::new(SpooledSegment { segment, _file: file }))
        };
        self.env.tasks.blocking(open).await
    }

    async fn write_file(&self, path: &Path, body: Body) -> Result<(), Refusal> {
        let disk = self.env.disk.clone();
        let dir = self.dir.clone();
        let path = path.to_owned();
        let create = move || {
            disk.create_dir_all(&dir)?;
            disk.open(&path, true)
        };
        let file: Arc<dyn oteld_env::DiskFile> =
            self.env.tasks.blocking(create).await.map_err(Refusal::TemporaryFile)?.into();
        let mut offset = 0;
        let mut room = 0;
        let mut written = Ok(());
        let mut chunks = body.into_data_stream();
        // Read the body to its end even after a failure. Otherwise the client may not receive the response.
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(Refusal::Body)?;
            let start = offset;
            let len = chunk.len() as u64;
            offset += len;
            if written.is_ok() && room < len {
                written = self.check_space(SPACE_CHECK_BYTES.max(len)).await;
                room = SPACE_CHECK_BYTES.max(len);
            }
            if written.is_ok() {
                let file = file.clone();
                written = self.env.tasks.blocking(move || file.write_all_at(start, &chunk)).await;
                room -= len;
            }
        }
        written.map_err(Refusal::TemporaryFile)
    }

    /// Fails unless the disk has room for `bytes` beyond its reserve.
    pub(super) async fn check_space(&self, bytes: u64) -> io::Result<()> {
        let disk = self.env.disk.clone();
        let dir = self.dir.clone();
        let free = self.env.tasks.blocking(move || disk.free_bytes(&dir)).await?;
        if free >= self.min_free_bytes.saturating_add(bytes) {
            Ok(())
        } else {
            Err(io::Error::other("the front's disk has reached `storage.min_free_bytes`; free some space"))
        }
    }
}
