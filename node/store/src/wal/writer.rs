//! The WAL writer. Syncs once per commit group, and rotates to a new file when the current one is full or
//! unusable.

use std::collections::HashSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use oteld_env::{Disk, DiskFile, is_resource_exhausted};
use oteld_types::{Boot, LogPosition, ReplicaId};
use xxhash_rust::xxh3::Xxh3;

use super::WalEnd;
use super::definitions::{DefinitionLocation, FileDefinitions};
use super::file;
use super::group::{FileHeader, GroupHeader, HEADER_BYTES};
use super::record::Record;

/// Batches up to this size are copied into one write buffer; larger batches are written without copying.
const GATHER_BYTES_MAX: usize = 32 << 10;

/// Zeros are written after a small commit group, so that the next ones overwrite allocated blocks. Their fsyncs then write no
/// metadata of the file system.
static ZEROS_AHEAD: [u8; 64 << 10] = [0; _];
const SMALL_GROUP_BYTES_MAX: u64 = 16 << 10;

/// Every file repeats the definitions that its batches use. It is at least this many times as large as those of the
/// previous file, or else the series of a large cluster would fill it by themselves.
const DEFINITIONS_FACTOR: u64 = 4;

/// Returns the *margin* of a reserve of free space. A disk with less than the reserve plus the margin counts as full. Every
/// rewrite leaves the margin free, for the manifest and for a meta member on the same disk.
pub(crate) fn margin_bytes(min_free_bytes: u64) -> u64 {
    min_free_bytes / 8
}

/// Settings of the WAL writer.
#[derive(Clone, Debug)]
pub(crate) struct WalOptions {
    pub dir: PathBuf,
    pub replica: ReplicaId,
    pub boot: Boot,
    /// Preallocated size of a WAL file in bytes. A larger commit group gets a file sized to fit.
    pub file_bytes: u64,
    /// A write is rejected if it would leave fewer free bytes on disk than this.
    pub min_free_bytes: u64,
}

/// An error writing or syncing a WAL commit group.
#[derive(Debug)]
pub(crate) enum WriteFailure {
    /// A resource such as disk space ran out. Later writes may succeed.
    Exhausted(String),
    /// A write or fsync failed: nothing may be acknowledged until a restart.
    Failed(String),
}

/// Describes a WAL file without holding it open. Keeping all retained WAL files open could exceed the file
/// descriptor limit.
#[derive(Clone, Debug)]
pub(crate) struct WalFile {
    pub seq: u64,
    pub path: PathBuf,
    /// The log position just before the file's first entry.
    pub start: LogPosition,
    pub definitions: Arc<FileDefinitions>,
}

/// Appends commit groups to the WAL. Its methods block, so call them on the blocking pool.
#[derive(Debug)]
pub(crate) struct WalWriter {
    disk: Arc<dyn Disk>,
    options: WalOptions,
    file: Arc<dyn DiskFile>,
    file_len: u64,
    /// The offset in the current file up to which zeros were written.
    zeroed_end: u64,
    /// How far the WAL is synced.
    end: WalEnd,
    previous_group: WalEnd,
    last_sequence: u64,
    /// Definitions already written to the current file.
    definitions: Arc<FileDefinitions>,
    definition_bytes: u64,
    /// True if the current file may have a torn tail, so the next write must rotate.
    abandoned: bool,
    /// The size of the largest commit group that has been refused since the last one that had space.
    refused_len: u64,
}

impl WalWriter {
    /// Creates and syncs WAL file `seq` as the successor of `previous`.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        seq: u64,
        previous: WalEnd,
    ) -> io::Result<WalWriter> {
        let (file, file_len) = create_file(&*disk, &options, seq, previous, 0, 0)?;
        sync_file(&*disk, &options, &*file)?;
        let end = WalEnd { seq, offset: HEADER_BYTES as u64 };
        Ok(WalWriter {
            disk,
            options,
            file,
            file_len,
            zeroed_end: 0,
            end,
            previous_group: previous,
            last_sequence: 0,
            definitions: Arc::default(),
            definition_bytes: 0,
            abandoned: false,
            refused_len: 0,
        })
    }

    /// Returns how far the WAL is synced.
    pub(crate) fn end(&self) -> WalEnd {
        self.end
    }

    /// Describes the WAL file currently being written.
    pub(crate) fn current(&self, start_sequence: u64) -> WalFile {
        let start = LogPosition { boot: self.options.boot.counter, sequence: start_sequence };
        let seq = self.end.seq;
        let path = file::path(&self.options.dir, self.end.seq);
        WalFile { seq, path, start, definitions: self.definitions.clone() }
    }

    /// Returns the last durable sequence number.
    pub(crate) fn last_sequence(&self) -> u64 {
        self.last_sequence
    }

    /// Writes and syncs a commit group, assigning its request parts the next log positions. Skips series and
    /// stream definitions already in the file. Returns the offsets of the part and cursor records in the
    /// current file (see [`WalWriter::end`]).
    pub(crate) fn write(&mut self, records: &[Record]) -> Result<Vec<u64>, WriteFailure> {
        let all_len = HEADER_BYTES as u64 + payload_len(records);
        self.check_space(all_len)?;
        self.write_unchecked(records, all_len)
    }

    /// Same as [`WalWriter::write`], but may use a quarter of `min_free_bytes`. The rest remains for flushes and retention.
    pub(crate) fn write_into_reserve(&mut self, records: &[Record]) -> Result<Vec<u64>, WriteFailure> {
        let all_len = HEADER_BYTES as u64 + payload_len(records);
        let reserve = self.options.min_free_bytes;
        self.require_free((reserve - reserve / 4).saturating_add(all_len))?;
        self.write_unchecked(records, all_len)
    }

    /// Writes a commit group, which has `all_len` bytes with all its definitions.
    fn write_unchecked(&mut self, records: &[Record], all_len: u64) -> Result<Vec<u64>, WriteFailure> {
        let mut written = self.without_known(records);
        if self.abandoned || self.end.offset + HEADER_BYTES as u64 + payload_len(&written) > self.file_len {
            self.rotate(all_len)?;
            written = self.without_known(records);
        }
        let payload_len = payload_len(&written);
        let positions = written.iter().map(Record::positions).sum::<u64>();
        let payload = Payload::of(&written);
        let header = GroupHeader {
            seq: self.end.seq,
            offset: self.end.offset,
            boot: self.options.boot,
            first_sequence: self.last_sequence + 1,
            positions: u32::try_from(positions).expect("a group is far below 2^32 parts"),
            records: written.len() as u32,
            payload_len,
            payload_checksum: payload.checksum(),
            previous: self.previous_group,
        };
        self.write_and_sync(&header, payload)?;
        let mut at = self.end.offset + HEADER_BYTES as u64;
        let mut starts = Vec::with_capacity(records.len());
        for record in &written {
            match record {
                Record::Definition(definition) => {
                    self.definition_bytes += definition.bytes.len() as u64;
                    self.definitions.insert(definition.hash, DefinitionLocation::of(definition, at));
                }
                Record::Parts { .. } | Record::Cursor(_) => starts.push(at),
            }
            at += record.encoded_len() as u64;
        }
        self.end.offset += HEADER_BYTES as u64 + payload_len;
        self.previous_group = self.end;
        self.last_sequence += positions;
        Ok(starts)
    }

    /// Returns `records` without series and stream definitions that are duplicates or already in the current
    /// file.
    fn without_known(&self, records: &[Record]) -> Vec<Record> {
        let mut new = HashSet::new();
        let is_new = |record: &&Record| match record {
            Record::Definition(definition) => {
                !self.definitions.contains(definition.hash) && new.insert(definition.hash)
            }
            Record::Parts { .. } | Record::Cursor(_) => true,
        };
        records.iter().filter(is_new).cloned().collect()
    }

    /// Seals the current WAL file and starts a new one with space for at least `group_len` bytes.
    pub(crate) fn rotate(&mut self, group_len: u64) -> Result<(), WriteFailure> {
        // Even a partly created successor records where this file ends, so nothing more may be appended to
        // it.
        self.abandoned = true;
        let seq = self.end.seq + 1;
        let path = file::path(&self.options.dir, seq);
        let group_len = group_len.max(DEFINITIONS_FACTOR * self.definition_bytes);
        let create = || {
            // A failed earlier attempt may have left an unused file.
            if self.disk.exists(&path)? {
                self.disk.remove_file(&path)?;
            }
            create_file(&*self.disk, &self.options, seq, self.end, self.last_sequence, group_len)
        };
        // Any failure here is retryable: the file is not in use yet, and the next attempt recreates it.
        let (file, file_len) = create()
            .map_err(|error| WriteFailure::Exhausted(format!("cannot create WAL file {seq}: {error}")))?;
        self.disk.crash_point("wal.file_created");
        sync_file(&*self.disk, &self.options, &*file)
            .map_err(|error| failure(&error, format!("cannot sync WAL file {seq}: {error}")))?;
        self.file = file;
        self.file_len = file_len;
        self.zeroed_end = 0;
        self.previous_group = self.end;
        self.end = WalEnd { seq, offset: HEADER_BYTES as u64 };
        (self.definitions, self.definition_bytes) = (Arc::default(), 0);
        self.abandoned = false;
        Ok(())
    }

    /// Rotates the WAL and reserves one sequence number for a snapshot install. Returns that number.
    pub(crate) fn skip_position(&mut self) -> Result<u64, WriteFailure> {
        let before = self.last_sequence;
        self.last_sequence += 1;
        self.check_space(0).and_then(|()| self.rotate(0)).inspect_err(|_| self.last_sequence = before)?;
        Ok(self.last_sequence)
    }

    /// After a refusal, smaller groups are refused too. Otherwise, each of them would make a full disk look healthy.
    fn check_space(&mut self, group_len: u64) -> Result<(), WriteFailure> {
        let reserve = self.options.min_free_bytes;
        let needed = reserve.saturating_add(group_len.max(self.refused_len.min(margin_bytes(reserve))));
        let checked = self.require_free(needed);
        self.refused_len = if checked.is_ok() { 0 } else { self.refused_len.max(group_len) };
        checked
    }

    fn require_free(&self, needed: u64) -> Result<(), WriteFailure> {
        let free = self.disk.free_bytes(&self.options.dir);
        let free = free.map_err(|error| {
            WriteFailure::Exhausted(format!("cannot determine the free disk space: {error}"))
        })?;
        if free < needed {
            return Err(WriteFailure::Exhausted(format!(
                "the disk is full: {free} bytes are free and {needed} are needed"
            )));
        }
        Ok(())
    }

    /// Writes [`ZEROS_AHEAD`] after the next commit group, if that is small and exceeds the previous zeros.
    fn zero_ahead(&mut self, group_len: u64) -> io::Result<()> {
        let group_end = self.end.offset + group_len;
        if group_len > SMALL_GROUP_BYTES_MAX || group_end <= self.zeroed_end {
            return Ok(());
        }
        self.zeroed_end = self.file_len.min(group_end + ZEROS_AHEAD.len() as u64);
        self.file.write_all_at(group_end, &ZEROS_AHEAD[..(self.zeroed_end - group_end) as usize])
    }

    fn write_group(&mut self, header: &GroupHeader, mut payload: Payload) -> io::Result<()> {
        self.zero_ahead(HEADER_BYTES as u64 + header.payload_len)?;
        payload.start[..HEADER_BYTES].copy_from_slice(&header.encode());
        let mut at = self.end.offset;
        for chunk in payload.chunks() {
            self.file.write_all_at(at, chunk)?;
            at += chunk.len() as u64;
        }
        Ok(())
    }

    fn write_and_sync(&mut self, header: &GroupHeader, payload: Payload) -> Result<(), WriteFailure> {
        if let Err(error) = self.write_group(header, payload) {
            self.abandoned = true;
            return Err(failure(&error, format!("cannot write to the WAL: {error}")));
        }

        self.disk.crash_point("wal.group_written");
        if oteld_env::mutant("ack-before-fsync") {
            return Ok(());
        }

        // A failed fsync is final: the kernel may have discarded the dirty pages, so a retry could succeed
        // without writing them (PROTOCOL, A3).
        let mut synced = self.file.sync_data();
        if synced.is_err() && oteld_env::mutant("failed-fsync-retried") {
            synced = self.file.sync_data();
        }
        synced.map_err(|error| {
            self.abandoned = true;
            WriteFailure::Failed(format!("cannot sync the WAL: {error}"))
        })?;
        self.disk.crash_point("wal.group_synced");
        Ok(())
    }
}

fn failure(error: &io::Error, reason: String) -> WriteFailure {
    if is_resource_exhausted(error) { WriteFailure::Exhausted(reason) } else { WriteFailure::Failed(reason) }
}

/// Creates a preallocated WAL file and writes its header, without syncing.
fn create_file(
    disk: &dyn Disk,
    options: &WalOptions,
    seq: u64,
    previous: WalEnd,
    start_sequence: u64,
    group_len: u64,
) -> io::Result<(Arc<dyn DiskFile>, u64)> {
    let file = disk.open(&file::path(&options.dir, seq), true)?;
    let len = options.file_bytes.max(HEADER_BYTES as u64 + group_len);
    file.set_len(len)?;
    let header = FileHeader { seq, replica: options.replica, boot: options.boot, start_sequence, previous };
    file.write_all_at(0, &header.encode())?;
    Ok((file.into(), len))
}

/// Syncs a new WAL file and its directory.
fn sync_file(disk: &dyn Disk, options: &WalOptions, file: &dyn DiskFile) -> io::Result<()> {
    file.sync_data()?;
    if oteld_env::mutant("no-dir-sync-of-wal") {
        return Ok(());
    }
    disk.sync_dir(&options.dir)
}

fn payload_len(records: &[Record]) -> u64 {
    records.iter().map(|record| record.encoded_len() as u64).sum()
}

/// The write buffers of a commit group. Small records are coalesced, and large batches are not copied.
struct Payload {
    /// Room for the group's header, and the records up to the first large batch. A small group thus needs one write.
    start: Vec<u8>,
    /// Each large batch, and the bytes between it and the next one.
    rest: Vec<(Bytes, Vec<u8>)>,
}

impl Payload {
    fn of(records: &[Record]) -> Self {
        let mut start =
            Vec::with_capacity(HEADER_BYTES + GATHER_BYTES_MAX.min(payload_len(records) as usize));
        start.resize(HEADER_BYTES, 0);
        let mut rest: Vec<(Bytes, Vec<u8>)> = Vec::new();
        for record in records {
            let gathered = rest.last_mut().map_or(&mut start, |(_, gathered)| gathered);
            record.encode_head(gathered);
            match record {
                Record::Parts { batch, .. } if batch.len() <= GATHER_BYTES_MAX => {
                    gathered.extend_from_slice(batch)
                }
                Record::Parts { batch, .. } => rest.push((batch.clone(), Vec::new())),
                Record::Definition(_) | Record::Cursor(_) => {}
            }
        }
        Payload { start, rest }
    }

    /// Yields the bytes of the whole group, including its header.
    fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        let rest = self.rest.iter().flat_map(|(batch, gathered)| [&batch[..], &gathered[..]]);
        std::iter::once(&self.start[..]).chain(rest).filter(|chunk| !chunk.is_empty())
    }

    fn checksum(&self) -> u64 {
        let mut checksum = Xxh3::new();
        checksum.update(&self.start[HEADER_BYTES..]);
        self.chunks().skip(1).for_each(|chunk| checksum.update(chunk));
        checksum.digest()
    }
}
