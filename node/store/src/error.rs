//! The store's error types.

use std::io;
use std::path::Path;

use oteld_columnar::format::IncompatibleFormat;
use oteld_env::{Cancellation, cancellation_point};
use oteld_types::{LogPosition, LogPrefix};
use thiserror::Error;

use crate::segment::SegmentError;

/// An error opening a data directory.
#[derive(Debug, Error)]
pub enum OpenError {
    #[error("{what}: {source}")]
    Io { what: String, source: io::Error },
    #[error("the data directory {dir} is in use by another process")]
    Locked { dir: String },
    #[error("cannot open {dir}: it contains WAL or segment files but no manifest")]
    NoManifest { dir: String },
    #[error(
        "the newest manifest, {path}, is corrupt: {reason}. Falling back to an older manifest could \
         lose committed state"
    )]
    ManifestCorrupt { path: String, reason: String },
    /// Synced data was lost, so the replica must no longer serve under its id (PROTOCOL, LOSS).
    #[error("{}", lost_text(.what))]
    Loss { what: String },
    /// A file has a valid checksum but cannot be decoded by this version. No data was lost.
    #[error("{path} cannot be read by this version of oteld: {reason}. Start the version that wrote it")]
    Unreadable { path: String, reason: String },
    #[error(
        "{segments} segments of this store are in an object store, but none is configured: restore object_store.url"
    )]
    NoObjects { segments: usize },
    /// Another build wrote a file in a different format. The file is intact, and was not modified.
    #[error("cannot open {path}: {source}, or start with an empty data directory")]
    Incompatible { path: String, source: IncompatibleFormat },
}

impl OpenError {
    pub(crate) fn incompatible(path: &Path, source: IncompatibleFormat) -> OpenError {
        OpenError::Incompatible { path: path.display().to_string(), source }
    }

    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> OpenError {
        let what = what.into();
        move |source| OpenError::Io { what, source }
    }

    pub(crate) fn loss(what: impl Into<String>) -> OpenError {
        OpenError::Loss { what: what.into() }
    }
}

/// An error appending request parts. None of the parts was acknowledged.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum AppendError {
    /// The disk is full, or a write or fsync failed. A failed write or fsync requires a restart.
    #[error("the store is read-only: {reason}")]
    ReadOnly { reason: String },
    /// The memtables are full. The append can be retried after a flush.
    #[error("writes are stalled until a flush completes: {reason}")]
    Busy { reason: String },
    /// The batch references series and stream definitions with these hashes that the store does not have.
    /// Resend it with the definitions included.
    #[error("cannot append the batch: this replica lacks {} series or stream definitions", .0.len())]
    MissingDefinitions(Vec<u128>),
    /// The batch was prepared before this deletion, which no longer waits for it.
    #[error("cannot append the batch: it was prepared before deletion {0}")]
    PrecedesDeletion(u64),
    #[error("cannot decode the batch: {0}")]
    Format(String),
    #[error("the store is closed")]
    Closed,
}

/// An error from any store operation other than opening, appending or tailing.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum StoreError {
    #[error("the store is read-only: {reason}")]
    ReadOnly { reason: String },
    #[error("cannot {what}: {reason}")]
    Io { what: String, reason: String },
    #[error("{what} is corrupt: {reason}")]
    Corrupt { what: String, reason: String },
    #[error("cannot read a log entry for a peer: position {0} is not in the replication log")]
    NoSuchPosition(LogPosition),
    #[error("cannot transfer a segment between replicas: segment {0} is not in the snapshot")]
    NoSuchSegment(u64),
    #[error("cannot install the snapshot: one of its shards was dropped during catch-up")]
    ShardDropped,
    #[error("cannot join a different cluster: the store already belongs to cluster {0:032x}")]
    OtherCluster(u128),
    #[error("the store is closed")]
    Closed,
}

/// The reason a peer cannot tail this store's log from its cursor.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum TailError {
    /// The requested entries were truncated, so the peer must install a snapshot (PROTOCOL, T2).
    #[error("the replication log is truncated up to {start}; a snapshot is required")]
    BelowStart { start: LogPosition },
    /// The peer's cursor is past the end of this log, which means that this replica lost data
    /// (PROTOCOL, LOSS).
    #[error("cannot replicate: the peer's cursor is not within this replica's log, which ends at {end}")]
    BeyondEnd { end: LogPrefix },
    /// This replica has lost synced data and no longer serves requests (PROTOCOL, LOSS).
    #[error("{reason}")]
    Lost { reason: String },
    /// The WAL is temporarily unreadable. The peer can retry.
    #[error("cannot read the replication log: {reason}")]
    Unreadable { reason: String },
}

/// Formats the error message for a loss of synced data, including the remedy.
pub(crate) fn lost_text(what: &str) -> String {
    format!(
        "data that was synced is missing: {what}. This replica can no longer serve. A restart quarantines its \
         data directory and creates a new, empty replica that recovers its shards from its peers"
    )
}

/// Converts a segment write error into a `StoreError`.
pub(crate) fn write_error(error: &SegmentError) -> StoreError {
    StoreError::Io { what: "write a segment".to_owned(), reason: error.to_string() }
}

/// Returns the error reported when the background operation `what` panics.
pub(crate) fn panicked(what: &str) -> StoreError {
    StoreError::Io {
        what: what.to_owned(),
        reason: "the task panicked, which is a bug: please report it".to_owned(),
    }
}

/// Fails if nobody awaits this thread's blocking work. Unlike a [`cancellation_point`], it does not unwind, so that an
/// upload can clean up.
pub(crate) fn check_cancelled() -> Result<(), StoreError> {
    Cancellation::default().run(cancellation_point).ok_or(StoreError::Closed)
}
