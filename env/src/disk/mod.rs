//! File system abstraction. All calls block: run them with [`crate::Tasks::blocking`], never on an async
//! worker.
//!
//! Durability follows POSIX and no more: data is durable after [`DiskFile::sync_data`], and a create, rename
//! or removal after [`Disk::sync_dir`] of its directory. A crash may lose any part of the unsynced changes.

mod faulty;
mod points;
mod real;
mod sim;

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};

pub use faulty::{FaultyDisk, Unsynced};
pub use points::POINTS;
pub use real::RealDisk;
pub use sim::{Amount, CrashLoss, Fault, On, SimDisk};

/// Extension of the temporary file written by [`Disk::replace`].
const TEMPORARY: &str = "tmp";

/// Returns whether `error` means that the disk is full or a quota is exceeded.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether `error` is a possibly transient shortage of disk space, file descriptors or memory.
pub fn is_resource_exhausted(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(rustix::io::Errno::from_raw_os_error);
    let lacking = [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE, rustix::io::Errno::NOMEM];
    is_full(error) || errno.is_some_and(|errno| lacking.contains(&errno))
}

/// A failure of [`Disk::replace`] that leaves it unknown whether the file was durably replaced.
#[derive(Debug, thiserror::Error)]
#[error("replacing the file failed, and either the old or the new version may survive a crash: {0}")]
struct IndeterminateReplace(io::Error);

/// Returns whether [`Disk::replace`] failed during or after its rename, so that either version of the file
/// may survive a crash.
pub fn is_indeterminate(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<IndeterminateReplace>())
}

/// A file system: real, real with injected faults, or simulated.
pub trait Disk: Send + Sync + Debug {
    /// Creates `dir` and any missing parent directories.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Opens a file for reading and writing. With `create`, creates it if it does not exist.
    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn DiskFile>>;
    /// Atomically renames `from` to `to`, replacing any existing file. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file; durable after [`Disk::sync_dir`].
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Makes creates, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Full paths of the files (not directories) directly in `dir`, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// True when a file or directory of that name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Takes an exclusive lock on the file at `path`, held until the returned guard is dropped.
    ///
    /// # Errors
    /// `WouldBlock` if the file is already locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// Bytes that can still be written on the file system that holds `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Marks a crash point, one of [`POINTS`], at which a test disk may simulate a power loss. No-op in
    /// production.
    fn crash_point(&self, _point: &'static str) {}

    /// Reads the whole file at `path`.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.open(path, false)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_exact_at(0, &mut bytes)?;
        Ok(bytes)
    }

    /// Atomically and durably replaces the content of `path`: writes a temporary file, syncs it, renames it
    /// and syncs the directory.
    ///
    /// # Errors
    /// On any I/O error. The old file is unchanged unless [`is_indeterminate`] is true for the error.
    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let dir = path.parent().unwrap_or_else(|| Path::new("."));
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".");
        temporary.push(TEMPORARY);
        let temporary = PathBuf::from(temporary);
        if self.exists(&temporary)? {
            self.remove_file(&temporary)?;
        }
        let file = self.open(&temporary, true)?;
        let undecided = |error| io::Error::other(IndeterminateReplace(error));
        let written = file
            .write_all_at(0, bytes)
            .and_then(|()| file.sync_data())
            .inspect(|_| self.crash_point("replace.written"))
            .and_then(|()| {
                self.rename(&temporary, path).map_err(|e| if is_full(&e) { e } else { undecided(e) })
            });
        if let Err(error) = written {
            // Free the space in case the disk is full. If this fails, the next attempt removes the file.
            let _ = self.remove_file(&temporary);
            return Err(error);
        }
        self.crash_point("replace.renamed");
        if crate::mutant("no-dir-sync-after-rename") {
            return Ok(());
        }
        self.sync_dir(dir).map_err(undecided)
    }

    /// Deletes temporary files left in `dir` by an interrupted [`Disk::replace`]. Requires exclusive use of
    /// `dir`.
    fn remove_interrupted(&self, dir: &Path) -> io::Result<()> {
        let files = self.list(dir)?;
        let left =
            files.iter().filter(|file| file.extension().is_some_and(|extension| extension == TEMPORARY));
        left.map(PathBuf::as_path).try_for_each(|file| self.remove_file(file))
    }
}

/// An open file with positional I/O: every read and write takes a byte offset.
pub trait DiskFile: Send + Sync + Debug {
    /// Reads exactly `into.len()` bytes starting at `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short.
    fn read_exact_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes` at `offset`, extending the file if needed.
    fn write_all_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Truncates the file to `len` bytes, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Makes the bytes and the length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Invalidates any cached copy of a byte range that was found corrupt. Returns whether rereading it may
    /// help.
    fn invalidate_cached(&self, _offset: u64, _len: u64) -> bool {
        false
    }
    /// True when the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}
