//! WAL replay at startup. Distinguishes a harmless torn tail from a loss of synced data.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use oteld_env::{Disk, DiskFile};
use oteld_types::{LogPosition, ReplicaId};

use super::WalEnd;
use super::file::{self, Group};
use super::group::{FileHeader, GroupHeader, HEADER_BYTES};
use super::record::RecordError;
use super::writer::WalFile;
use crate::error::OpenError;

/// The WAL state recorded in the manifest, against which replay validates the files.
#[derive(Clone, Debug)]
pub(crate) struct WalFacts {
    pub replica: ReplicaId,
    /// Number of the first WAL file that may contain unflushed data.
    pub floor: u64,
    /// How far the WAL was synced when the manifest was written.
    pub end: WalEnd,
    /// The nonce of each committed boot (process run), keyed by boot counter.
    pub boots: BTreeMap<u64, u64>,
}

/// A visitor that receives the WAL's files and commit groups in order during replay.
pub(crate) trait ReplayVisitor {
    /// Called for a fully flushed file whose commit groups end at offset `end`. Its groups are not replayed.
    fn flushed(&mut self, file: WalFile, end: u64) -> io::Result<()>;
    /// Called at the start of each file whose commit groups are replayed.
    fn file(&mut self, file: WalFile);
    /// Called for each checksum-verified commit group of the current file. Fails if the group cannot be
    /// decoded.
    fn group(&mut self, group: Group) -> Result<(), RecordError>;
}

/// The result of replaying the WAL.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WalReplay {
    /// End of the newest WAL file, to be recorded in the next file's header.
    pub end: WalEnd,
    /// The last sequence number of each replayed boot (process run), keyed by boot counter. Always includes
    /// the newest boot.
    pub ends: BTreeMap<u64, u64>,
    /// Bytes truncated from a torn final commit group.
    pub torn_bytes: u64,
}

/// A WAL file found at startup. It is opened only while being read, because the number of files may exceed
/// the descriptor limit.
struct ReplayFile {
    seq: u64,
    path: PathBuf,
    header: FileHeader,
}

/// Replays the WAL files in `dir`, truncates a torn tail and syncs the rest.
///
/// # Errors
/// [`OpenError::Loss`] if synced data is missing, [`OpenError::Io`] on a disk error.
pub(crate) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    facts: &WalFacts,
    visit: &mut dyn ReplayVisitor,
) -> Result<WalReplay, OpenError> {
    let files = find_files(disk, dir, facts)?;
    let mut result = WalReplay { end: facts.end, ..WalReplay::default() };
    for (index, found) in files.iter().enumerate() {
        // Each file's header records the synced end of its predecessor, so only the newest file has an
        // unknown length.
        let next = files.get(index + 1).map(|next| next.header.previous);
        if next.is_some_and(|previous| previous.seq != found.seq) {
            return Err(loss_at(found, "the next WAL file names a different predecessor"));
        }
        let start = LogPosition { boot: found.header.boot.counter, sequence: found.header.start_sequence };
        let seq = found.seq;
        let path = found.path.clone();
        let wal = WalFile { seq, path, start, definitions: Arc::default() };
        let limit = next.map(|previous| previous.offset);

        // The rows of a flushed file are in segments. The file is kept only for peers and needs no replay.
        let is_flushed = seq < facts.floor;
        if let (true, Some(end)) = (is_flushed, limit) {
            let taken = visit.flushed(wal, end);
            taken.map_err(OpenError::io(format!("cannot read {}", found.path.display())))?;
            continue;
        }

        let file = disk.open(&found.path, false);
        let file = file.map_err(OpenError::io(format!("cannot open {}", found.path.display())))?;
        visit.file(wal);
        let read = read_groups(found, &*file, found.header.previous, limit, visit)?;
        result.ends.insert(start.boot, read.last_sequence);
        result.end = WalEnd { seq: found.seq, offset: read.end };

        // A file with a successor must end exactly as recorded. Only the newest file can have a torn tail.
        match limit {
            Some(limit) if read.end < limit => {
                return Err(loss_at(
                    found,
                    &format!("corrupt at offset {}, but synced up to offset {limit}", read.end),
                ));
            }
            Some(_) => refuse_group_at(found, &*file, &read)?,
            None => result.torn_bytes = finish_last(disk, found, &*file, read.end, facts.end)?,
        }
    }
    Ok(result)
}

struct ReadProgress {
    end: u64,
    last_sequence: u64,
    /// End of the last commit group read, which the next group's header must match.
    previous: WalEnd,
}

/// Visits a file's commit groups up to the first invalid group or offset `limit`.
fn read_groups(
    found: &ReplayFile,
    file: &dyn DiskFile,
    previous: WalEnd,
    limit: Option<u64>,
    visit: &mut dyn ReplayVisitor,
) -> Result<ReadProgress, OpenError> {
    let mut read =
        ReadProgress { end: HEADER_BYTES as u64, last_sequence: found.header.start_sequence, previous };
    while limit.is_none_or(|limit| read.end < limit) {
        let group = file::read_group(file, &found.header, read.end, read.previous, &mut BytesMut::new())
            .map_err(OpenError::io(format!("cannot read {}", found.path.display())))?;
        let Some(group) = group else { break };
        let header = group.header;
        if header.first_sequence != read.last_sequence + 1 {
            return Err(loss_at(
                found,
                &format!("log positions jump from {} to {}", read.last_sequence, header.first_sequence),
            ));
        }
        // The checksum matches, so a decoding failure is not data loss.
        visit.group(group).map_err(|error| OpenError::Unreadable {
            path: found.path.display().to_string(),
            reason: error.to_string(),
        })?;
        read.last_sequence += u64::from(header.positions);
        read.end = header.end().expect("read_group checked the end");
        read.previous = WalEnd { seq: found.seq, offset: read.end };
    }
    Ok(read)
}

/// Fails if a WAL file has a valid commit group past its end as recorded in the next file's header. Such a
/// group may have been acknowledged, yet the next file reuses its log positions. A partial group left by a
/// full disk is ignored.
fn refuse_group_at(found: &ReplayFile, file: &dyn DiskFile, read: &ReadProgress) -> Result<(), OpenError> {
    let group = file::read_group(file, &found.header, read.end, read.previous, &mut BytesMut::new())
        .map_err(OpenError::io(format!("cannot read {}", found.path.display())))?;
    match group {
        Some(_) => Err(loss_at(
            found,
            &format!("commit group at offset {} was written after the next file was started", read.end),
        )),
        None => Ok(()),
    }
}

/// Truncates the newest WAL file after its last valid commit group and returns the length of the torn tail.
/// Fails if the invalid data had been synced.
fn finish_last(
    disk: &dyn Disk,
    found: &ReplayFile,
    file: &dyn DiskFile,
    end: u64,
    known: WalEnd,
) -> Result<u64, OpenError> {
    let io = || OpenError::io(format!("cannot recover WAL file {}", found.path.display()));
    if known.seq == found.seq && known.offset > end {
        return Err(loss_at(
            found,
            &format!(
                "corrupt at offset {end}, but the manifest records a sync up to offset {}",
                known.offset
            ),
        ));
    }

    // A group is written only after its predecessor is synced, so a later group proves a loss.
    // User data in a torn group may mimic a header, but cannot know the boot nonce or the previous group's
    // end.
    let follows = |header: &GroupHeader| {
        header.boot == found.header.boot && header.previous >= (WalEnd { seq: found.seq, offset: end })
    };
    let behind = file::find_group_after(file, found.seq, end, follows).map_err(io())?;
    if let Some(behind) = behind {
        return Err(loss_at(
            found,
            &format!(
                "corrupt at offset {end}, which was synced before the commit group at offset {} was written",
                behind.offset
            ),
        ));
    }

    // Without evidence of a sync, the invalid bytes are treated as a torn, unacknowledged write.
    let torn = torn_bytes(file, end).map_err(io())?;
    file.set_len(end).map_err(io())?;
    // The replayed data is about to be published, but may never have been synced.
    let synced = if known.seq == found.seq { known.offset } else { 0 };
    rewrite(file, synced, end).map_err(io())?;
    file.sync_data().map_err(io())?;
    let dir = found.path.parent().unwrap_or(Path::new("."));
    disk.sync_dir(dir).map_err(io())?;
    Ok(torn)
}

/// Rewrites a byte range in place to mark it dirty. After a failed fsync the kernel marks pages clean, so
/// another fsync alone would skip them.
fn rewrite(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    const CHUNK_BYTES: u64 = 1 << 20;
    let mut chunk = Vec::new();
    for at in (from..to).step_by(CHUNK_BYTES as usize) {
        chunk.resize(CHUNK_BYTES.min(to - at) as usize, 0);
        file.read_exact_at(at, &mut chunk)?;
        file.write_all_at(at, &chunk)?;
    }
    Ok(())
}

/// Returns the distance from offset `end` to the end of the file's nonzero data.
fn torn_bytes(file: &dyn DiskFile, end: u64) -> io::Result<u64> {
    const CHUNK_BYTES: u64 = 1 << 20;
    let len = file.len()?;
    let mut at = end;
    let mut torn = 0;
    let mut chunk = Vec::new();
    while at < len {
        chunk.resize(CHUNK_BYTES.min(len - at) as usize, 0);
        file.read_exact_at(at, &mut chunk)?;
        // Fast path: most chunks are all zeros.
        if chunk.iter().fold(0, |all, byte| all | byte) != 0
            && let Some(last) = chunk.iter().rposition(|byte| *byte != 0)
        {
            torn = at + last as u64 + 1 - end;
        }
        at += chunk.len() as u64;
    }
    Ok(torn)
}

/// Lists the WAL files to replay, oldest first. Deletes an unused newest file, and flushed files that precede
/// a gap in the numbering.
fn find_files(disk: &dyn Disk, dir: &Path, facts: &WalFacts) -> Result<Vec<ReplayFile>, OpenError> {
    let listed = disk.list(dir).map_err(OpenError::io(format!("cannot list {}", dir.display())))?;
    let mut paths: Vec<_> =
        listed.into_iter().filter_map(|path| Some((file::seq_of(&path)?, path))).collect();
    paths.sort();
    let newest = paths.last().map(|(seq, _)| *seq);
    let mut files: Vec<ReplayFile> = Vec::new();
    for (seq, path) in paths {
        let is_newest = newest == Some(seq);
        if let Some(found) = open_file(disk, seq, path, is_newest, facts)? {
            files.push(found);
        }
    }

    // Every file from the flush floor to the last recorded sync may hold the only local copy of its rows.
    let first_needed = facts.floor.max(1);
    let last_needed = facts.end.seq;
    let held: Vec<u64> = files.iter().map(|found| found.seq).collect();
    if let Some(missing) = (first_needed..=last_needed).find(|seq| !held.contains(seq)) {
        return Err(OpenError::loss(format!("WAL file {missing} is missing from {}", dir.display())));
    }

    // Peers can tail only a contiguous log, so files before the last gap are useless. The gap is harmless
    // only if those files are flushed.
    let connected = files.windows(2).rposition(|pair| pair[0].seq + 1 != pair[1].seq).map_or(0, |at| at + 1);
    for found in files.drain(..connected) {
        if found.seq >= first_needed {
            return Err(OpenError::loss(format!("a WAL file after {} is missing", found.path.display())));
        }
        disk.remove_file(&found.path)
            .map_err(OpenError::io(format!("cannot remove {}", found.path.display())))?;
    }
    Ok(files)
}

fn open_file(
    disk: &dyn Disk,
    seq: u64,
    path: PathBuf,
    is_newest: bool,
    facts: &WalFacts,
) -> Result<Option<ReplayFile>, OpenError> {
    let io = || OpenError::io(format!("cannot read {}", path.display()));
    let file = disk.open(&path, false).map_err(io())?;
    let header = file::read_header(&*file, seq).map_err(io())?;
    let known_boot = header.is_some_and(|header| {
        facts.boots.get(&header.boot.counter) == Some(&header.boot.nonce) && header.replica == facts.replica
    });
    if let (Some(header), true) = (header, known_boot) {
        return Ok(Some(ReplayFile { seq, path, header }));
    }
    // Even user data that mimics a header proves that the file was used.
    let used = file::find_group_after(&*file, seq, 0, |_| true).map_err(io())?.is_some();
    if used || seq <= facts.end.seq && seq >= facts.floor || !is_newest && seq >= facts.floor {
        let what = if header.is_some() {
            "was written by a process run that is not recorded in the manifest"
        } else {
            "has no valid header"
        };
        return Err(OpenError::loss(format!("WAL file {} {what}", path.display())));
    }
    disk.remove_file(&path).map_err(OpenError::io(format!("cannot remove {}", path.display())))?;
    Ok(None)
}

fn loss_at(found: &ReplayFile, what: &str) -> OpenError {
    OpenError::loss(format!("{}: {what}", found.path.display()))
}

#[cfg(test)]
mod tests;
