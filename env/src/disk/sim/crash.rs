//! Crash simulation: all synced data survives, along with a random part of the unsynced data.

use std::collections::BTreeSet;

use super::content::Content;
use super::{DirState, Inner, NameChange, SimDisk, Write};
use crate::Random;

/// Granularity of torn writes, in bytes.
const SECTOR_BYTES: u64 = 512;

/// How much data was unsynced at a simulated crash, and how much was lost. Lets tests check that a crash had
/// an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CrashLoss {
    /// Changes that were unsynced at the time of the crash.
    pub unsynced: Amount,
    /// Unsynced changes that the crash lost. The synced bytes of a file that lost its directory entry are not
    /// counted.
    pub dropped: Amount,
}

/// Counts of unsynced bytes, writes and directory changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub bytes: u64,
    /// Number of writes and length changes.
    pub writes: u64,
    /// Number of creates, renames and removals.
    pub names: u64,
}

impl SimDisk {
    /// Returns the data loss statistics of the last [`SimDisk::crash`]; all zero before the first.
    pub fn lost(&self) -> CrashLoss {
        self.0.lock().lost
    }

    /// Returns the amount of unsynced data that a crash could lose now.
    pub fn unsynced(&self) -> Amount {
        self.0.lock().unsynced()
    }
}

impl Inner {
    fn unsynced(&self) -> Amount {
        let reachable = self.reachable();
        let files = self.files.iter().filter(|(id, _)| reachable.contains(id));
        let writes = || files.clone().flat_map(|(_, file)| &file.unsynced);
        Amount {
            bytes: writes().map(Write::bytes).sum(),
            writes: writes().count() as u64,
            names: self.dirs.values().map(|dir| dir.unsynced.len() as u64).sum(),
        }
    }

    /// Returns the ids of files that have a directory entry now or could have one after a crash.
    fn reachable(&self) -> BTreeSet<u64> {
        let set = |change: &NameChange| match change {
            NameChange::Set(_, file) | NameChange::Rename { file, .. } => Some(*file),
            NameChange::Remove(_) => None,
        };
        let of_dir = |dir: &'_ DirState| {
            let named = dir.durable.values().chain(dir.current.values()).copied();
            named.chain(dir.unsynced.iter().filter_map(set)).collect::<Vec<u64>>()
        };
        self.dirs.values().flat_map(of_dir).collect()
    }

    pub(super) fn crash(&mut self) {
        let reachable = self.reachable();
        let mut lost = CrashLoss { unsynced: self.unsynced(), dropped: Amount::default() };
        self.generation += 1;
        self.locks.clear();
        self.faults.clear();
        self.points.disarm();
        self.powerless = false;

        // Each directory keeps a random prefix of its unsynced changes, independently of the others.
        for dir in self.dirs.values_mut() {
            let kept = self.random.in_range(0..dir.unsynced.len() as u64 + 1) as usize;
            lost.dropped.names += (dir.unsynced.len() - kept) as u64;
            for change in dir.unsynced.drain(..).take(kept) {
                change.apply(&mut dir.durable);
            }
            dir.current = dir.durable.clone();
        }

        // A file without a surviving directory entry is lost, even if its contents were synced.
        let named: BTreeSet<u64> = self.dirs.values().flat_map(|dir| dir.current.values().copied()).collect();
        self.files.retain(|id, file| {
            let is_named = named.contains(id);
            if !is_named && reachable.contains(id) {
                file.unsynced.iter().for_each(|write| lost.dropped.add(write.bytes()));
            }
            is_named
        });

        // Unlike directory changes, writes survive independently, so a later write can outlive an earlier
        // one.
        for file in self.files.values_mut() {
            for write in std::mem::take(&mut file.unsynced) {
                if let Some(bytes) = keep_some(&self.random, &mut file.durable, &write) {
                    lost.dropped.add(bytes);
                }
            }
            file.current = file.durable.clone();
        }
        self.lost = lost;
    }
}

impl Amount {
    /// Counts one write of `bytes` bytes.
    fn add(&mut self, bytes: u64) {
        self.writes += 1;
        self.bytes += bytes;
    }
}

impl Write {
    fn bytes(&self) -> u64 {
        match self {
            Write::Bytes { bytes, .. } => bytes.len() as u64,
            Write::Len(_) => 0,
        }
    }
}

/// Applies none, some sectors, or all of an unsynced write to `durable`, at random. Returns the number of
/// bytes lost, or `None` if the write survived intact.
fn keep_some(random: &Random, durable: &mut Content, write: &Write) -> Option<u64> {
    match write {
        Write::Len(len) => {
            if random.in_range(0..2) != 0 {
                return Some(0);
            }
            durable.set_len(*len);
            None
        }
        Write::Bytes { offset, bytes } => {
            let (start, end) = match random.in_range(0..3) {
                0 => return Some(bytes.len() as u64),
                1 => (0, bytes.len() as u64),
                _ => {
                    let sectors = (bytes.len() as u64).div_ceil(SECTOR_BYTES);
                    let from = random.in_range(0..sectors + 1) * SECTOR_BYTES;
                    let to = random.in_range(0..sectors + 1) * SECTOR_BYTES;
                    (from.min(to), from.max(to).min(bytes.len() as u64))
                }
            };
            if start < end {
                durable.write(offset + start, &bytes[start as usize..end as usize]);
            }
            let dropped = bytes.len() as u64 - end.saturating_sub(start);
            (dropped > 0).then_some(dropped)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::Disk;

    fn amount(bytes: u64, writes: u64, names: u64) -> Amount {
        Amount { bytes, writes, names }
    }

    #[test]
    fn a_crash_reports_unsynced_and_lost_data() {
        let mut took_all = 0;
        let mut took_none = 0;
        for seed in 0..100 {
            let disk = SimDisk::new(Random::from_seed(seed), 1 << 20);
            let dir = Path::new("/d");
            let path = Path::new("/d/a");
            disk.create_dir_all(dir).unwrap();
            disk.replace(path, b"durable").unwrap();
            disk.crash();
            assert_eq!(disk.lost(), CrashLoss::default(), "everything was synced");
            disk.open(path, false).unwrap().write_all_at(7, b"!").unwrap();
            disk.open(Path::new("/d/b"), true).unwrap();
            assert_eq!(disk.unsynced(), amount(1, 1, 1));
            disk.crash();
            let CrashLoss { unsynced, dropped } = disk.lost();
            assert_eq!(unsynced, amount(1, 1, 1));
            let is_there = (disk.read(path).unwrap().len() == 8, disk.list(dir).unwrap().len() == 2);
            let gone = (u64::from(!is_there.0), u64::from(!is_there.1));
            assert_eq!(dropped, amount(gone.0, gone.0, gone.1));
            took_all += u64::from(gone == (1, 1));
            took_none += u64::from(gone == (0, 0));
        }
        assert!(took_all > 0 && took_none > 0);
    }

    #[test]
    fn crash_point_triggers_on_nth_hit() {
        let disk = SimDisk::new(Random::from_seed(1), 1 << 20);
        let point = "wal.group_written";
        let other = "wal.group_synced";
        disk.arm(point, 2);
        disk.crash_point(point);
        disk.crash_point(other);
        assert!(!disk.is_powerless());
        disk.crash_point(point);
        assert!(disk.is_powerless());
        disk.crash();
        disk.crash_point(point);
        assert!(!disk.is_powerless(), "once");
        assert_eq!(disk.points(), [(point, 3), (other, 1)].into());
    }
}
