//! The real file system with fault injection, for testing real processes. Never use it in production.
//!
//! **Injected faults** ([`FaultyDisk::inject`]) are `EIO`, `ENOSPC` and delays on selected operations, a
//! fixed number of times or until [`FaultyDisk::heal`]. [`FaultyDisk::triggered`] counts them.
//! [`FaultyDisk::set_capacity_bytes`] simulates a disk that fills up.
//!
//! **Power loss simulation**, if enabled, buffers unsynced changes in memory so that SIGKILL acts like a
//! power cut:
//! - Data and lengths reach the real file at `sync_data`.
//! - Creates, renames and removals reach the real directory at `sync_dir`. Until then a new file is unnamed
//!   (`O_TMPFILE`), so it is lost even if its data was synced, as POSIX allows.
//! - The process itself sees all changes immediately.
//! - Like kernel writeback, a seeded choice occasionally flushes a write (whole, or a run of 512-byte
//!   sectors) or a prefix of a directory's changes early, so kills also leave torn writes.
//! - A failed sync drops its dirty pages: they stay readable, but no later sync makes them durable.
//!
//! On a fast disk, a random kill rarely finds unsynced data. Inject slow syncs (the delay precedes the flush)
//! or use [`FaultyDisk::crash_at`], and check [`FaultyDisk::unsynced`].
//!
//! Not simulated: sled's files (the Raft log), which bypass [`Disk`]; lock files and directory creation and
//! renaming, which take effect immediately; and, without power loss simulation, data loss after a failed
//! sync.
//!
//! Requires Linux, a file system with `O_TMPFILE` (ext4, xfs, btrfs, tmpfs) and a mounted `/proc`.

#![allow(clippy::disallowed_methods, reason = "this module wraps the file system")]

mod inject;
mod names;
mod overlay;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use self::inject::Injections;
use self::names::Namespace;
use self::overlay::Node;
use super::points::CrashPoints;
use super::{Disk, DiskFile, On, RealDisk};
use crate::Random;
use crate::faults::{DiskFault, FaultCounts};

/// A [`Disk`] that wraps [`RealDisk`] and injects faults. Clones share all state.
#[derive(Clone, Debug)]
pub struct FaultyDisk(Arc<Shared>);

/// Amount of unsynced data that a crash could lose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unsynced {
    pub bytes: u64,
    /// Number of files with unsynced data or an unsynced length.
    pub files: u64,
    /// Number of unsynced creates, renames and removals.
    pub names: u64,
}

#[derive(Debug)]
struct Shared {
    real: RealDisk,
    /// Buffered directory and file changes; `None` if power loss simulation is disabled.
    names: Option<Mutex<Namespace>>,
    injections: Injections,
    points: Mutex<CrashPoints>,
    random: Random,
}

impl FaultyDisk {
    /// Creates a disk with no faults armed. With `power_loss`, unsynced writes are lost when the process
    /// dies, except for a random subset chosen by `seed`.
    pub fn new(seed: u64, power_loss: bool) -> Self {
        FaultyDisk(Arc::new(Shared {
            real: RealDisk::new(),
            names: power_loss.then(Mutex::default),
            injections: Injections::default(),
            points: Mutex::default(),
            random: Random::from_seed(seed),
        }))
    }

    /// Arms a fault in addition to any already armed.
    pub fn inject(&self, fault: DiskFault) {
        self.0.injections.arm(fault);
    }

    /// Clears all armed faults, crash points and the capacity limit.
    pub fn heal(&self) {
        self.0.points.lock().disarm();
        self.0.injections.heal();
    }

    /// Sets the simulated free space, or removes the limit with `None`. Writes consume it and deletions
    /// restore it.
    pub fn set_capacity_bytes(&self, bytes: Option<u64>) {
        self.0.injections.set_capacity_bytes(bytes);
    }

    /// Returns how many faults of each kind have triggered so far.
    pub fn triggered(&self) -> FaultCounts {
        self.0.injections.triggered()
    }

    /// Makes the process kill itself the `nth` time (1 is the next) that it reaches the crash point `point`.
    pub fn crash_at(&self, point: &'static str, nth: u64) {
        self.0.points.lock().arm(point, nth);
    }

    /// Returns how often each crash point in [`POINTS`](super::POINTS) was reached, omitting zero counts.
    pub fn points(&self) -> BTreeMap<&'static str, u64> {
        self.0.points.lock().counts().clone()
    }

    /// Returns the amount of unsynced data that killing the process would lose now.
    pub fn unsynced(&self) -> Unsynced {
        let Some(names) = &self.0.names else { return Unsynced::default() };
        let names = names.lock();
        let mut unsynced = Unsynced { names: names.unsynced_names(), ..Unsynced::default() };
        for (bytes, any) in names.nodes().map(|node| node.unsynced()) {
            unsynced.bytes += bytes;
            unsynced.files += u64::from(any);
        }
        unsynced
    }
}

impl Shared {
    fn handle(self: &Arc<Self>, node: Arc<Node>) -> Box<dyn DiskFile> {
        Box::new(FaultyFile { disk: self.clone(), node })
    }
}

impl Disk for FaultyDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.real.create_dir_all(dir)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn DiskFile>> {
        let shared = &self.0;
        let Some(names) = &shared.names else {
            if create && !path.try_exists()? {
                shared.injections.trigger(On::AnyChange)?;
            }
            let file = OpenOptions::new().read(true).write(true).create(create).truncate(false).open(path)?;
            return Ok(shared.handle(Arc::new(Node::new(file))));
        };
        match names.lock().find(path) {
            Err(error) if create && error.kind() == io::ErrorKind::NotFound => {}
            found => return Ok(shared.handle(found?)),
        }
        shared.injections.trigger(On::AnyChange)?;
        let mut names = names.lock();
        // Another thread may have created the file meanwhile.
        let node =
            if names.exists(path)? { names.find(path)? } else { names.create(path, &shared.random)? };
        Ok(shared.handle(node))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0.injections.trigger(On::Read)?;
        let Some(names) = &self.0.names else { return self.0.real.read(path) };
        let node = names.lock().find_to_read(path)?;
        let mut bytes = vec![0; node.len()? as usize];
        node.read(0, &mut bytes)?;
        Ok(bytes)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let shared = &self.0;
        shared.injections.trigger(On::AnyChange)?;
        let freed = match &shared.names {
            Some(names) => {
                let replaced = names.lock().rename(from, to, &shared.random)?;
                replaced.map_or(0, |node| node.allocated_bytes())
            }
            None => {
                let freed = names::freed_by_removal(to);
                shared.real.rename(from, to)?;
                freed
            }
        };
        shared.injections.release(freed);
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let shared = &self.0;
        shared.injections.trigger(On::AnyChange)?;
        let freed = match &shared.names {
            Some(names) => names.lock().remove(path, &shared.random)?.allocated_bytes(),
            None => {
                let freed = names::freed_by_removal(path);
                shared.real.remove_file(path)?;
                freed
            }
        };
        shared.injections.release(freed);
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.injections.trigger(On::AnyChange)?;
        if let Some(names) = &self.0.names {
            names.lock().apply_all(dir)?;
        }
        self.0.real.sync_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        match &self.0.names {
            Some(names) => names.lock().list(dir),
            None => self.0.real.list(dir),
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match &self.0.names {
            Some(names) => names.lock().exists(path),
            None => self.0.real.exists(path),
        }
    }

    /// Locks the file on the real file system, bypassing the in-memory write buffer so that other processes
    /// see the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.0.real.lock(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let free = self.0.real.free_bytes(path)?;
        Ok(self.0.injections.capacity_bytes().map_or(free, |left| left.min(free)))
    }

    fn crash_point(&self, point: &'static str) {
        let mut points = self.0.points.lock();
        if points.reach(point) {
            kill_myself();
        }
    }
}

/// Kills this process like a power cut, without flushing, logging or running destructors.
fn kill_myself() -> ! {
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    // Fallback in case the signal could not be sent.
    std::process::abort()
}

/// An open file of a `FaultyDisk`.
#[derive(Debug)]
struct FaultyFile {
    disk: Arc<Shared>,
    node: Arc<Node>,
}

impl FaultyFile {
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match &self.disk.names {
            Some(_) => self.node.write(offset, bytes, &self.disk.random),
            None => self.node.write_now(offset, bytes),
        }
    }
}

impl DiskFile for FaultyFile {
    fn read_exact_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.disk.injections.trigger(On::Read)?;
        self.node.read(offset, into)
    }

    /// On an injected `ENOSPC`, writes the first half of `bytes` before failing.
    fn write_all_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let injections = &self.disk.injections;
        let struck = injections.trigger(On::Write).and_then(|()| injections.allocate(bytes.len() as u64));
        match struck {
            Ok(()) => self.write(offset, bytes),
            Err(error) => {
                if error.kind() == io::ErrorKind::StorageFull {
                    self.write(offset, &bytes[..bytes.len() / 2])?;
                }
                Err(error)
            }
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.injections.trigger(On::AnyChange)?;
        match &self.disk.names {
            Some(_) => self.node.set_len(len, &self.disk.random),
            None => self.node.file.set_len(len),
        }
    }

    fn len(&self) -> io::Result<u64> {
        self.node.len()
    }

    fn sync_data(&self) -> io::Result<()> {
        if let Err(error) = self.disk.injections.trigger(On::Sync) {
            self.node.lose_pages();
            return Err(error);
        }
        self.node.sync()
    }
}

impl Drop for FaultyFile {
    fn drop(&mut self) {
        if let Some(names) = &self.disk.names {
            names.lock().release(&self.node);
        }
    }
}
