//! The directory of an export: its files, and the checkpoint of each signal.
//!
//! A part's files get their names before the checkpoint is saved. After a crash in between, the next run replaces them.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use oteld_types::Signal;
use serde::{Deserialize, Serialize};

use super::Format;

/// The arguments that decide the content of an export. Times are as they were written, and a search is translated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Selection {
    pub tenant: Option<String>,
    pub query: Option<String>,
    pub from: Option<String>,
    pub to: Option<String>,
    pub format: Format,
}

/// The content of a checkpoint.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Progress {
    #[serde(flatten)]
    pub selection: Selection,
    /// The event times, as the first run resolved them.
    pub time_unix_nano: Range<u64>,
    pub cursor: Option<String>,
    pub is_complete: bool,
    pub parts: u32,
    pub rows: u64,
    pub omitted_rows: u64,
}

pub(super) struct Directory {
    path: PathBuf,
    /// The name of the checkpoint.
    checkpoint: String,
    /// Keeps another export of the signal out.
    _lock: File,
}

/// A file that is being written under a hidden name.
pub(super) struct PendingFile {
    pub file: File,
    name: String,
}

impl Directory {
    pub(super) fn open(path: &Path, signal: Signal) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        let lock = File::create(path.join(format!(".{}.lock", signal.name())))?;
        lock.try_lock().map_err(|_| io::Error::other("another export is writing to it"))?;
        Ok(Directory { path: path.to_owned(), checkpoint: format!(".{}.json", signal.name()), _lock: lock })
    }

    /// Returns the checkpoint, if there is one. Fails if it is for another selection.
    pub(super) fn load(&self, selection: &Selection) -> io::Result<Option<Progress>> {
        let bytes = match fs::read(self.path.join(&self.checkpoint)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let saved: Progress = serde_json::from_slice(&bytes)
            .map_err(|error| io::Error::other(format!("{} is corrupt: {error}", self.checkpoint)))?;
        if saved.selection != *selection {
            let other = serde_json::to_string(&saved.selection)?;
            return Err(io::Error::other(format!(
                "it has another export of this signal, {other}; use a new directory"
            )));
        }
        Ok(Some(saved))
    }

    pub(super) fn create(&self, name: String) -> io::Result<PendingFile> {
        Ok(PendingFile { file: File::create(self.hidden(&name))?, name })
    }

    fn hidden(&self, name: &str) -> PathBuf {
        self.path.join(format!(".{name}.tmp"))
    }

    /// Publishes the files of a part, and then the checkpoint after it.
    pub(super) fn commit(&self, files: Vec<PendingFile>, progress: &Progress) -> io::Result<()> {
        let mut checkpoint = self.create(self.checkpoint.clone())?;
        checkpoint.file.write_all(&serde_json::to_vec_pretty(progress)?)?;
        for PendingFile { file, name } in files.into_iter().chain([checkpoint]) {
            file.sync_all()?;
            fs::rename(self.hidden(&name), self.path.join(name))?;
            File::open(&self.path)?.sync_all()?;
        }
        Ok(())
    }
}
