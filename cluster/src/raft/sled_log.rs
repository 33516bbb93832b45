//! A Raft log backend on sled, with workarounds for sled's limitations:
//!
//! - sled's flush does not fsync the device, so every sync also fsyncs a separate handle of the file.
//! - sled does not verify checksums on read, so values carry their own.
//! - sled writes items of about 128 KiB or more, which can be whole leaves, to blob files without fsync. Long
//!   entries are therefore split into chunks that keep a full leaf well below that size.
//! - A log with missing entries fails to open.

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use oteld_env::{Disk, DiskFile};
use xxhash_rust::xxh3::Xxh3;

use super::log_backend::{BackendError, Change, LogBackend};

/// Maximum size of the chunks into which a log entry is split. sled writes large B-tree leaves to blob files
/// without fsync. A leaf holds at most 20 values (split above 16, merged below 4), so this size keeps it
/// within 80 KiB, below the blob threshold.
const CHUNK_BYTES: usize = 4 << 10;
/// Size of sled's page cache. It is small because the log is short and read once.
const CACHE_BYTES: u64 = 8 << 20;

/// Extension of the temporary snapshot that sled writes while opening. Leftovers are deleted, because sled
/// would load a truncated one and report corruption.
const INTERRUPTED: &str = "generating";

const ENTRY: u8 = b'e';
const NAMED: u8 = b'n';
/// Key under which the index of the last purged entry is stored, as 8 little-endian bytes.
const PURGED: &str = "backend.purged";

/// A Raft log stored in a dedicated sled database.
#[derive(Debug)]
pub struct SledLog {
    db: sled::Db,
    file: Box<dyn DiskFile>,
}

impl SledLog {
    /// Opens the log in `dir`, which must exist, and checks that no entry is missing.
    ///
    /// # Errors
    /// On I/O failure. After [`BackendError::Corrupt`] or an internal sled error, the member id must not be
    /// reused.
    pub fn open(disk: &dyn Disk, dir: &Path) -> Result<Self, BackendError> {
        let left = disk.list(dir)?;
        let left = left.iter().filter(|file| file.extension().is_some_and(|end| end == INTERRUPTED));
        left.map(PathBuf::as_path).try_for_each(|file| disk.remove_file(file))?;
        let config = sled::Config::new()
            .path(dir)
            .flush_every_ms(None)
            .cache_capacity(CACHE_BYTES)
            .mode(sled::Mode::LowSpace);
        let db = config.open()?;
        let file = disk.open(&dir.join("db"), false)?;
        let log = SledLog { db, file };
        log.check_holes()?;
        match log.sync().and_then(|()| Ok(disk.sync_dir(dir)?)) {
            Ok(()) => Ok(log),
            Err(error) => {
                // sled syncs on drop and panics if that fails, which would be mistaken for corruption.
                let _ = catch_unwind(AssertUnwindSafe(|| drop(log)));
                Err(error)
            }
        }
    }

    /// Chooses the error to report after a sled failure. sled does not distinguish a full disk (recoverable)
    /// from a failed writeback (fatal). To tell them apart, this fsyncs the database file, which fails only
    /// in the second case.
    fn failed(&self, error: sled::Error) -> BackendError {
        self.sync_file().err().unwrap_or(error.into())
    }

    /// Fsyncs the database file. A failed fsync leaves the file in an unknown state and must not be retried.
    /// It is therefore never reported as a disk-full error, which callers retry.
    fn sync_file(&self) -> Result<(), BackendError> {
        let synced = self.file.sync_data();
        Ok(synced.map_err(|error| io::Error::other(format!("cannot sync the Raft log: {error}")))?)
    }

    fn check_holes(&self) -> Result<(), BackendError> {
        let mut expected = self.purged()?.map(|purged| (purged + 1, 0u16));
        let mut chunks = 0;
        for item in self.db.scan_prefix([ENTRY]) {
            let (key, value) = item?;
            let (index, chunk) = parse_entry_key(&key)?;
            let body = verified(&key, &value)?;
            let found = expected.is_none_or(|expected| expected == (index, chunk));
            if !found || (expected.is_none() && (index, chunk) != (0, 0)) {
                return Err(BackendError::Corrupt(format!(
                    "found entry {index} chunk {chunk}, expected {expected:?}"
                )));
            }
            if chunk == 0 {
                chunks = chunk_count(body)?;
            }
            expected = Some(if chunk + 1 < chunks { (index, chunk + 1) } else { (index + 1, 0) });
        }
        match expected {
            Some((index, chunk)) if chunk != 0 => {
                Err(BackendError::Corrupt(format!("Raft log entry {index} is missing chunk {chunk}")))
            }
            _ => Ok(()),
        }
    }

    fn purged(&self) -> Result<Option<u64>, BackendError> {
        match self.get(PURGED)? {
            None => Ok(None),
            Some(bytes) => match bytes.as_slice().try_into() {
                Ok(bytes) => Ok(Some(u64::from_le_bytes(bytes))),
                Err(_) => {
                    Err(BackendError::Corrupt("the last purged log index is not 8 bytes long".to_owned()))
                }
            },
        }
    }

    fn remove_keys(
        &self,
        batch: &mut sled::Batch,
        keys: impl std::ops::RangeBounds<Vec<u8>>,
    ) -> Result<(), BackendError> {
        for key in self.db.range(keys).keys() {
            batch.remove(key?);
        }
        Ok(())
    }

    fn entries(&self, items: sled::Iter) -> Result<Vec<(u64, Vec<u8>)>, BackendError> {
        let mut entries: Vec<(u64, Vec<u8>)> = Vec::new();
        let mut missing = 0;
        for item in items {
            let (key, value) = item?;
            let (index, chunk) = parse_entry_key(&key)?;
            let body = verified(&key, &value)?;
            if chunk == 0 {
                missing = chunk_count(body)? - 1;
                entries.push((index, body[2..].to_vec()));
                continue;
            }
            match entries.last_mut() {
                Some((last, bytes)) if *last == index && missing > 0 => bytes.extend_from_slice(body),
                _ => {
                    return Err(BackendError::Corrupt(format!("unexpected chunk of Raft log entry {index}")));
                }
            }
            missing -= 1;
        }
        if missing > 0 {
            return Err(BackendError::Corrupt(format!("a Raft log entry is missing {missing} chunks")));
        }
        Ok(entries)
    }
}

impl LogBackend for SledLog {
    fn write(&self, changes: Vec<Change>) -> Result<(), BackendError> {
        let mut batch = sled::Batch::default();
        for change in changes {
            match change {
                Change::Put(index, bytes) => put(&mut batch, index, &bytes),
                Change::TruncateFrom(index) => {
                    self.remove_keys(&mut batch, entry_key(index, 0)..vec![ENTRY + 1])?;
                }
                Change::PurgeThrough(index) => {
                    self.remove_keys(&mut batch, vec![ENTRY]..entry_key(index + 1, 0))?;
                    insert(&mut batch, named_key(PURGED), &index.to_le_bytes());
                }
                Change::Set(name, bytes) => {
                    assert!(bytes.len() <= CHUNK_BYTES, "named values are small");
                    insert(&mut batch, named_key(name), &bytes);
                }
            }
        }
        self.db.apply_batch(batch).map_err(|error| self.failed(error))
    }

    fn sync(&self) -> Result<(), BackendError> {
        self.db.flush().map_err(|error| self.failed(error))?;
        self.sync_file()
    }

    fn read(&self, range: Range<u64>) -> Result<Vec<(u64, Vec<u8>)>, BackendError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        self.entries(self.db.range(entry_key(range.start, 0)..entry_key(range.end, 0)))
    }

    fn last(&self) -> Result<Option<(u64, Vec<u8>)>, BackendError> {
        let Some(item) = self.db.scan_prefix([ENTRY]).next_back() else { return Ok(None) };
        let (index, _) = parse_entry_key(&item?.0)?;
        Ok(self.read(index..index + 1)?.pop())
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, BackendError> {
        let key = named_key(name);
        match self.db.get(&key)? {
            None => Ok(None),
            Some(value) => Ok(Some(verified(&key, &value)?.to_vec())),
        }
    }
}

fn put(batch: &mut sled::Batch, index: u64, bytes: &[u8]) {
    let chunks = bytes.len().div_ceil(CHUNK_BYTES).max(1);
    let count = u16::try_from(chunks).expect("an entry is shorter than 256 MiB, as messages are");
    let (first, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES));
    insert(batch, entry_key(index, 0), &[&count.to_be_bytes()[..], first].concat());
    for (chunk, body) in (1..).zip(rest.chunks(CHUNK_BYTES)) {
        insert(batch, entry_key(index, chunk), body);
    }
}

fn insert(batch: &mut sled::Batch, key: Vec<u8>, body: &[u8]) {
    let value = [&checksum(&key, body).to_le_bytes()[..], body].concat();
    batch.insert(key, value);
}

/// Builds the sled key of an entry chunk: `e`, log index, chunk number. Big-endian, so keys sort in log order.
fn entry_key(index: u64, chunk: u16) -> Vec<u8> {
    [&[ENTRY][..], &index.to_be_bytes(), &chunk.to_be_bytes()].concat()
}

fn named_key(name: &str) -> Vec<u8> {
    [&[NAMED][..], name.as_bytes()].concat()
}

fn parse_entry_key(key: &[u8]) -> Result<(u64, u16), BackendError> {
    let corrupt = || BackendError::Corrupt("malformed log entry key".to_owned());
    let (index, chunk) = key.get(1..).and_then(<[u8]>::split_first_chunk::<8>).ok_or_else(corrupt)?;
    let chunk: [u8; 2] = chunk.try_into().map_err(|_| corrupt())?;
    Ok((u64::from_be_bytes(*index), u16::from_be_bytes(chunk)))
}

fn chunk_count(body: &[u8]) -> Result<u16, BackendError> {
    match body.first_chunk::<2>() {
        Some(count) if *count != [0, 0] => Ok(u16::from_be_bytes(*count)),
        _ => Err(BackendError::Corrupt("a Raft log entry has no chunk count".to_owned())),
    }
}

fn verified<'a>(key: &[u8], value: &'a [u8]) -> Result<&'a [u8], BackendError> {
    match value.split_first_chunk::<8>() {
        Some((sum, body)) if *sum == checksum(key, body).to_le_bytes() => Ok(body),
        _ => Err(BackendError::Corrupt(format!("the checksum of {key:02x?} does not match"))),
    }
}

fn checksum(key: &[u8], body: &[u8]) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(key);
    hash.update(body);
    hash.digest()
}
