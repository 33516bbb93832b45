//! Storage interface of the Raft log: indexed entries, a few named values, and a sync that makes both
//! durable. All methods do blocking I/O.

use std::io;
use std::ops::Range;

use thiserror::Error;

/// An error of a [`LogBackend`]. A failed write or sync leaves the disk state unknown, so the member must
/// stop. If a write failed only because the disk was full, the log can be reopened.
#[derive(Debug, Error)]
pub enum BackendError {
    /// The log is corrupt. Its directory must be quarantined and its member id never reused.
    #[error("the Raft log is corrupt: {0}")]
    Corrupt(String),
    #[error("I/O error in the Raft log: {0}")]
    Io(#[from] io::Error),
    #[error("sled error in the Raft log: {0}")]
    Sled(#[from] sled::Error),
}

impl BackendError {
    /// Extracts the underlying I/O error, or returns `self` for corruption and internal sled errors.
    pub fn into_io(self) -> Result<io::Error, BackendError> {
        match self {
            BackendError::Io(error) | BackendError::Sled(sled::Error::Io(error)) => Ok(error),
            other => Err(other),
        }
    }
}

/// One write to Raft storage: a change to the log entries or to a key-value pair, such as the vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes the log entry at the given index. Indexes must be contiguous.
    Put(u64, Vec<u8>),
    /// Removes the entry at the index and all after it.
    TruncateFrom(u64),
    /// Removes the entry at the index and all before it.
    PurgeThrough(u64),
    /// Sets a key-value pair stored alongside the log, such as the Raft vote.
    Set(&'static str, Vec<u8>),
}

/// Storage for one member's Raft log. Supports a single writer and concurrent readers.
pub trait LogBackend: Send + Sync + 'static {
    /// Applies `changes` atomically and in order. They are visible immediately and durable after
    /// [`LogBackend::sync`].
    fn write(&self, changes: Vec<Change>) -> Result<(), BackendError>;
    /// Makes everything written so far durable, across power loss.
    fn sync(&self) -> Result<(), BackendError>;
    /// Returns the index and bytes of each existing entry in `range`, in order, with checksums verified.
    fn read(&self, range: Range<u64>) -> Result<Vec<(u64, Vec<u8>)>, BackendError>;
    /// Returns the index and bytes of the last entry, or `None` if the log is empty.
    fn last(&self) -> Result<Option<(u64, Vec<u8>)>, BackendError>;
    /// Returns the value stored under `name`, with its checksum verified.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, BackendError>;
}
