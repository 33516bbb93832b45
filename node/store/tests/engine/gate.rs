//! A test disk that blocks selected operations until the test releases them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use oteld_env::{Disk, DiskFile, SimDisk};
use parking_lot::{Condvar, Mutex};

const EIO: i32 = 5;
const EMFILE: i32 = 24;

/// The disk operations to block: reads or writes of one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Reads(PathBuf),
    Writes(PathBuf),
    /// Writes of any file in this directory.
    WritesUnder(PathBuf),
}

#[derive(Debug, Default)]
struct Inner {
    stop: Option<Stop>,
    waiting: usize,
    /// Number of files currently open; `open_max` is the peak.
    open: usize,
    open_max: usize,
    /// If true, opening a file fails as if the process had run out of file descriptors.
    is_out_of_files: bool,
    unreadable: Option<PathBuf>,
}

/// A simulated disk that can block or fail selected operations. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct GatedDisk {
    disk: SimDisk,
    gate: Arc<(Mutex<Inner>, Condvar)>,
}

impl GatedDisk {
    pub(crate) fn new(disk: SimDisk) -> Self {
        GatedDisk { disk, gate: Arc::default() }
    }

    pub(crate) fn close(&self, stop: Stop) {
        self.gate.0.lock().stop = Some(stop);
    }

    pub(crate) fn open_gate(&self) {
        self.gate.0.lock().stop = None;
        self.gate.1.notify_all();
    }

    /// Waits until a disk operation is blocked at the gate.
    pub(crate) async fn until_stopped(&self) {
        while self.gate.0.lock().waiting == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the number of files currently open.
    pub(crate) fn open_files(&self) -> usize {
        self.gate.0.lock().open
    }

    /// Returns the peak number of open files since the previous call.
    pub(crate) fn open_files_max(&self) -> usize {
        let mut inner = self.gate.0.lock();
        let open = inner.open;
        std::mem::replace(&mut inner.open_max, open)
    }

    pub(crate) fn set_out_of_files(&self, is_out: bool) {
        self.gate.0.lock().is_out_of_files = is_out;
    }

    /// Makes all reads of a file fail, simulating a bad sector.
    pub(crate) fn break_file(&self, path: PathBuf) {
        self.gate.0.lock().unreadable = Some(path);
    }

    fn pass(&self, operation: &Stop) {
        let mut inner = self.gate.0.lock();
        while inner.stop.as_ref() == Some(operation) {
            inner.waiting += 1;
            self.gate.1.wait(&mut inner);
            inner.waiting -= 1;
        }
    }
}

impl Disk for GatedDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn DiskFile>> {
        if self.gate.0.lock().is_out_of_files {
            return Err(io::Error::from_raw_os_error(EMFILE));
        }
        let file = self.disk.open(path, create)?;
        let mut inner = self.gate.0.lock();
        inner.open += 1;
        inner.open_max = inner.open_max.max(inner.open);
        Ok(Box::new(GatedFile { file, path: path.to_owned(), disk: self.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.disk.lock(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_bytes(path)
    }
}

#[derive(Debug)]
struct GatedFile {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    disk: GatedDisk,
}

impl Drop for GatedFile {
    fn drop(&mut self) {
        self.disk.gate.0.lock().open -= 1;
    }
}

impl DiskFile for GatedFile {
    fn read_exact_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if self.disk.gate.0.lock().unreadable.as_ref() == Some(&self.path) {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        self.disk.pass(&Stop::Reads(self.path.clone()));
        self.file.read_exact_at(offset, into)
    }

    fn write_all_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.pass(&Stop::Writes(self.path.clone()));
        self.path.parent().into_iter().for_each(|dir| self.disk.pass(&Stop::WritesUnder(dir.to_owned())));
        self.file.write_all_at(offset, bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}
