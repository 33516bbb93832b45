//! An in-memory overlay of the creates, renames and removals that no directory sync has made durable yet.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, OFlags};

use super::overlay::{Node, allocated_bytes};
use crate::Random;

/// On average, one in this many directory changes flushes some pending changes without a sync, like kernel
/// writeback.
const EARLY_ONE_IN: u64 = 16;

/// The identity of a file: its device and inode.
type Key = (u64, u64);

/// Tracks directories with unsynced changes, and files that are open or have unsynced writes.
#[derive(Debug, Default)]
pub(super) struct Namespace {
    dirs: BTreeMap<PathBuf, Dir>,
    nodes: BTreeMap<Key, Arc<Node>>,
}

#[derive(Debug, Default)]
struct Dir {
    /// Unsynced directory changes in order. A sync applies them all; only a prefix survives a kill.
    unsynced: Vec<Change>,
    /// Directory entries that differ from the real file system; `None` marks a removed file.
    current: BTreeMap<PathBuf, Option<Arc<Node>>>,
}

#[derive(Debug)]
enum Change {
    /// Gives a newly created file this path. Until the change is applied, the file is unnamed (`O_TMPFILE`)
    /// and is lost if the process dies.
    Create(PathBuf, Arc<Node>),
    Remove(PathBuf),
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
}

impl Change {
    fn apply(&self) -> io::Result<()> {
        match self {
            Change::Create(path, node) => {
                let handle = format!("/proc/self/fd/{}", node.file.as_raw_fd());
                Ok(rustix::fs::linkat(CWD, handle, CWD, path, AtFlags::SYMLINK_FOLLOW)?)
            }
            Change::Remove(path) => fs::remove_file(path),
            Change::Rename { from, to } => fs::rename(from, to),
        }
    }
}

impl Namespace {
    /// Resolves `path` to a file, taking unsynced directory changes into account.
    pub(super) fn find(&mut self, path: &Path) -> io::Result<Arc<Node>> {
        match self.changed(path) {
            Some(Some(node)) => Ok(node.clone()),
            Some(None) => Err(io::ErrorKind::NotFound.into()),
            None => {
                let file = OpenOptions::new().read(true).write(true).open(path)?;
                self.adopt(file)
            }
        }
    }

    /// Like [`Namespace::find`], but opens the file read-only and does not add it to the table of open files.
    pub(super) fn find_to_read(&self, path: &Path) -> io::Result<Arc<Node>> {
        match self.changed(path) {
            Some(Some(node)) => Ok(node.clone()),
            Some(None) => Err(io::ErrorKind::NotFound.into()),
            None => {
                let file = File::open(path)?;
                match self.nodes.get(&key_of(&file)?) {
                    Some(node) => Ok(node.clone()),
                    None => Ok(Arc::new(Node::new(file))),
                }
            }
        }
    }

    pub(super) fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.changed(path) {
            Some(entry) => Ok(entry.is_some()),
            None => path.try_exists(),
        }
    }

    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let mut files = std::collections::BTreeSet::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                files.insert(entry.path());
            }
        }
        let changed = self.dirs.get(dir).into_iter().flat_map(|dir| &dir.current);
        for (path, entry) in changed {
            match entry {
                Some(_) => files.insert(path.clone()),
                None => files.remove(path),
            };
        }
        Ok(files.into_iter().collect())
    }

    /// Creates an empty file at `path`, which must not exist.
    pub(super) fn create(&mut self, path: &Path, random: &Random) -> io::Result<Arc<Node>> {
        let dir = parent(path);
        let unnamed =
            OpenOptions::new().read(true).write(true).custom_flags(OFlags::TMPFILE.bits() as i32).open(dir);
        let node = self.adopt(unnamed.map_err(|error| {
            let reason = format!("cannot create an O_TMPFILE file in {}: {error}", dir.display());
            io::Error::new(error.kind(), reason)
        })?)?;
        let change = Change::Create(path.to_owned(), node.clone());
        self.change(dir, [(path, Some(node.clone()))], change, random);
        Ok(node)
    }

    /// Unlinks `path` and returns the file that it referred to.
    pub(super) fn remove(&mut self, path: &Path, random: &Random) -> io::Result<Arc<Node>> {
        let node = self.find(path)?;
        self.change(parent(path), [(path, None)], Change::Remove(path.to_owned()), random);
        Ok(node)
    }

    /// Renames a file and returns the file that it replaced, if any.
    pub(super) fn rename(
        &mut self,
        from: &Path,
        to: &Path,
        random: &Random,
    ) -> io::Result<Option<Arc<Node>>> {
        if parent(from) != parent(to) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "cannot rename across directories"));
        }
        if self.changed(from).is_none() && from.is_dir() {
            // Directory renames are not buffered. Flush earlier changes first to preserve their order.
            self.apply_first(parent(from), usize::MAX)?;
            return fs::rename(from, to).map(|()| None);
        }
        let node = self.find(from)?;
        let replaced = if self.exists(to)? { Some(self.find(to)?) } else { None };
        let change = Change::Rename { from: from.to_owned(), to: to.to_owned() };
        self.change(parent(from), [(from, None), (to, Some(node))], change, random);
        Ok(replaced)
    }

    /// Applies all pending changes of `dir` to the real file system, in order.
    pub(super) fn apply_all(&mut self, dir: &Path) -> io::Result<()> {
        self.apply_first(dir, usize::MAX)?;
        // Stop tracking files that are neither open nor linked, discarding their unsynced writes.
        self.nodes.retain(|_, node| {
            Arc::strong_count(node) > 1
                || (node.has_buffered_writes()
                    && node.file.metadata().is_ok_and(|metadata| metadata.nlink() > 0))
        });
        Ok(())
    }

    /// Called when a handle closes. Stops tracking the file if it has no other handles or buffered writes.
    pub(super) fn release(&mut self, node: &Arc<Node>) {
        // One reference belongs to the closing handle and one to `nodes`.
        if Arc::strong_count(node) == 2
            && !node.has_buffered_writes()
            && let Ok(key) = key_of(&node.file)
        {
            self.nodes.remove(&key);
        }
    }

    pub(super) fn unsynced_names(&self) -> u64 {
        self.dirs.values().map(|dir| dir.unsynced.len() as u64).sum()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    fn changed(&self, path: &Path) -> Option<&Option<Arc<Node>>> {
        self.dirs.get(parent(path))?.current.get(path)
    }

    /// Returns the shared `Node` for this file's inode, creating it if needed.
    fn adopt(&mut self, file: File) -> io::Result<Arc<Node>> {
        let key = key_of(&file)?;
        if let Some(node) = self.nodes.get(&key) {
            return Ok(node.clone());
        }
        let node = Arc::new(Node::new(file));
        self.nodes.insert(key, node.clone());
        Ok(node)
    }

    fn change<const N: usize>(
        &mut self,
        dir: &Path,
        entries: [(&Path, Option<Arc<Node>>); N],
        change: Change,
        random: &Random,
    ) {
        let state = self.dirs.entry(dir.to_owned()).or_default();
        state.unsynced.push(change);
        state.current.extend(entries.into_iter().map(|(path, entry)| (path.to_owned(), entry)));
        if random.in_range(0..EARLY_ONE_IN) == 0 {
            let count = random.in_range(1..state.unsynced.len() as u64 + 1);
            // A failure is reported by the next sync, which resumes from the failed change.
            let _ = self.apply_first(dir, count as usize);
        }
    }

    fn apply_first(&mut self, dir: &Path, count: usize) -> io::Result<()> {
        let Some(state) = self.dirs.get_mut(dir) else { return Ok(()) };
        let count = count.min(state.unsynced.len());
        let mut applied = 0;
        let result = state.unsynced[..count].iter().try_for_each(|change| {
            change.apply()?;
            applied += 1;
            Ok(())
        });
        state.unsynced.drain(..applied);
        if state.unsynced.is_empty() {
            self.dirs.remove(dir);
        }
        result
    }
}

/// Returns the bytes that deleting the real file at `path` would free.
pub(super) fn freed_by_removal(path: &Path) -> u64 {
    File::open(path).map_or(0, |file| allocated_bytes(&file))
}

fn key_of(file: &File) -> io::Result<Key> {
    let metadata = file.metadata()?;
    Ok((metadata.dev(), metadata.ino()))
}

/// Returns the parent directory of `path`, or `.` for a bare file name.
fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}
