//! A real file with an in-memory overlay of unsynced writes, which this process can read but loses when it
//! exits.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use parking_lot::Mutex;

use crate::Random;

/// Granularity of torn writes, in bytes.
const SECTOR_BYTES: u64 = 512;

/// On average, one in this many writes reaches the real file, wholly or partly, before a sync. Mimics kernel
/// writeback.
const EARLY_ONE_IN: u64 = 16;

/// A real file and its buffered unsynced writes, shared by all handles of that file.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) file: File,
    pages: Mutex<Pages>,
}

#[derive(Debug)]
struct Pages {
    /// Unsynced writes, oldest first. A read applies them on top of the real file's content. Some may already
    /// have reached the file; applying those again is harmless.
    pending: Vec<Pending>,
    /// File length including buffered writes. Only valid while `pending` is not empty.
    len: u64,
}

#[derive(Debug)]
struct Pending {
    write: Write,
    /// Whether the next sync flushes this write. Cleared by a failed sync, which loses the write.
    dirty: bool,
}

#[derive(Debug)]
enum Write {
    Bytes { offset: u64, bytes: Box<[u8]> },
    Len(u64),
}

impl Node {
    pub(super) fn new(file: File) -> Node {
        Node { file, pages: Mutex::new(Pages { pending: Vec::new(), len: 0 }) }
    }

    /// Fills `into` from `offset`, including unsynced writes.
    pub(super) fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let pages = self.pages.lock();
        if pages.pending.is_empty() {
            drop(pages);
            return self.file.read_exact_at(into, offset);
        }
        let end = offset.checked_add(into.len() as u64);
        if end.is_none_or(|end| end > pages.len) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut filled = 0;
        while filled < into.len() {
            match self.file.read_at(&mut into[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        into[filled..].fill(0);
        pages.pending.iter().for_each(|pending| pending.write.apply_to(offset, into));
        Ok(())
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        let pages = self.pages.lock();
        if pages.pending.is_empty() { Ok(self.file.metadata()?.len()) } else { Ok(pages.len) }
    }

    /// Buffers a write in memory, occasionally flushing all or part of it early.
    pub(super) fn write(&self, offset: u64, bytes: &[u8], random: &Random) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let end = offset.checked_add(bytes.len() as u64).ok_or(io::ErrorKind::InvalidInput)?;
        let mut pages = self.pages.lock();
        if pages.pending.is_empty() {
            pages.len = self.file.metadata()?.len();
        }
        pages.len = pages.len.max(end);
        pages.pending.push(Pending { write: Write::Bytes { offset, bytes: bytes.into() }, dirty: true });
        if let Some((start, end)) = early_run(random, bytes.len() as u64) {
            // A failure is reported by the next sync, which repeats this write.
            let _ = self.file.write_all_at(&bytes[start as usize..end as usize], offset + start);
        }
        Ok(())
    }

    /// Writes directly to the real file. Used when power loss simulation is disabled.
    pub(super) fn write_now(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    pub(super) fn set_len(&self, len: u64, random: &Random) -> io::Result<()> {
        if i64::try_from(len).is_err() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut pages = self.pages.lock();
        pages.len = len;
        pages.pending.push(Pending { write: Write::Len(len), dirty: true });
        if random.in_range(0..EARLY_ONE_IN) == 0 {
            let _ = self.file.set_len(len);
        }
        Ok(())
    }

    /// Flushes all dirty writes to the real file and fsyncs it.
    pub(super) fn sync(&self) -> io::Result<()> {
        {
            let mut pages = self.pages.lock();
            let written = pages.pending.iter().filter(|pending| pending.dirty).try_for_each(|pending| {
                match &pending.write {
                    Write::Bytes { offset, bytes } => self.file.write_all_at(bytes, *offset),
                    Write::Len(len) => self.file.set_len(*len),
                }
            });
            if let Err(error) = written {
                pages.mark_clean();
                return Err(error);
            }
            pages.clean();
        }
        // The lock is released so that reads can proceed during the fsync.
        self.file.sync_data()
    }

    /// Simulates a failed fsync: buffered writes stay readable, but no later sync makes them durable.
    pub(super) fn lose_pages(&self) {
        self.pages.lock().mark_clean();
    }

    /// Returns the number of dirty bytes, and whether any write or length change is dirty.
    pub(super) fn unsynced(&self) -> (u64, bool) {
        let pages = self.pages.lock();
        let dirty = || pages.pending.iter().filter(|pending| pending.dirty);
        (dirty().map(|pending| pending.write.bytes()).sum(), dirty().next().is_some())
    }

    /// Returns whether any writes are buffered in memory.
    pub(super) fn has_buffered_writes(&self) -> bool {
        !self.pages.lock().pending.is_empty()
    }

    /// Returns the file's disk usage plus its dirty buffered bytes.
    pub(super) fn allocated_bytes(&self) -> u64 {
        allocated_bytes(&self.file).saturating_add(self.unsynced().0)
    }
}

/// Returns the size of the file's allocated blocks in bytes, capped at its length.
pub(super) fn allocated_bytes(file: &File) -> u64 {
    file.metadata().map_or(0, |metadata| metadata.blocks().saturating_mul(512).min(metadata.len()))
}

impl Pages {
    fn mark_clean(&mut self) {
        self.pending.iter_mut().for_each(|pending| pending.dirty = false);
    }

    /// Clears the write buffer after a flush, unless it contains writes dropped by a failed sync. Those must
    /// stay readable, and so must later writes that overlap them, so in that case the whole buffer is kept.
    fn clean(&mut self) {
        if self.pending.iter().all(|pending| pending.dirty) {
            self.pending.clear();
        } else {
            self.mark_clean();
        }
    }
}

impl Write {
    fn bytes(&self) -> u64 {
        match self {
            Write::Bytes { bytes, .. } => bytes.len() as u64,
            Write::Len(_) => 0,
        }
    }

    /// Applies this write to `view`, a buffer with the file's content from offset `start`.
    fn apply_to(&self, start: u64, view: &mut [u8]) {
        let end = start + view.len() as u64;
        match self {
            Write::Len(len) if *len < end => {
                let kept = len.saturating_sub(start) as usize;
                view[kept..].fill(0);
            }
            Write::Len(_) => {}
            Write::Bytes { offset, bytes } => {
                let from = start.max(*offset);
                let to = end.min(offset + bytes.len() as u64);
                if from < to {
                    view[(from - start) as usize..(to - start) as usize]
                        .copy_from_slice(&bytes[(from - offset) as usize..(to - offset) as usize]);
                }
            }
        }
    }
}

/// Simulates kernel writeback: randomly picks the byte range of a `len`-byte write that reaches the disk
/// before a sync. Usually returns `None`.
fn early_run(random: &Random, len: u64) -> Option<(u64, u64)> {
    match random.in_range(0..EARLY_ONE_IN * 2) {
        0 => Some((0, len)),
        1 => {
            let sectors = len.div_ceil(SECTOR_BYTES);
            let a = random.in_range(0..sectors + 1);
            let b = random.in_range(0..sectors + 1);
            let start = a.min(b) * SECTOR_BYTES;
            let end = (a.max(b) * SECTOR_BYTES).min(len);
            (start < end).then_some((start, end))
        }
        _ => None,
    }
}
