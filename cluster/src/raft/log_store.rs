//! Implements openraft's log storage on a [`LogBackend`]. Votes and appends are durable before they are
//! acknowledged, and votes are also copied to a [`VoteFile`].

use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{
    ErrorSubject, ErrorVerb, OptionalSend, RaftLogId, RaftLogReader, StorageError, StorageIOError, Vote,
};
use oteld_env::Tasks;
use oteld_types::MetaId;
use serde::de::DeserializeOwned;

use super::full_disk::disk_error;
use super::{BackendError, Change, LogBackend, LogId, Types, VoteFile, to_msgpack};

pub(super) const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
pub(super) const PURGED: &str = "purged";

/// Maximum number of log entries per read during replication.
const READ_ENTRIES_MAX: u64 = 256;

type Entry = openraft::Entry<Types>;

/// One member's Raft log. Clones share the same backend.
#[derive(Clone)]
pub(crate) struct LogStore {
    backend: Arc<dyn LogBackend>,
    vote_file: VoteFile,
    tasks: Tasks,
}

impl LogStore {
    pub(crate) fn new(backend: Arc<dyn LogBackend>, vote_file: VoteFile, tasks: Tasks) -> Self {
        LogStore { backend, vote_file, tasks }
    }

    /// Runs `work` on the blocking thread pool and converts its error to an openraft storage error.
    async fn blocking<T, W>(
        &self,
        verb: ErrorVerb,
        subject: ErrorSubject<MetaId>,
        work: W,
    ) -> Result<T, StorageError<MetaId>>
    where
        T: Send + 'static,
        W: FnOnce(&dyn LogBackend) -> Result<T, BackendError> + Send + 'static,
    {
        let backend = self.backend.clone();
        let result = self.tasks.blocking(move || work(&*backend)).await;
        result.map_err(|error| StorageIOError::new(subject, verb, disk_error(&error)).into())
    }
}

fn named<T: DeserializeOwned>(log: &dyn LogBackend, name: &str) -> Result<Option<T>, BackendError> {
    log.get(name)?.map(|bytes| from_msgpack(name, &bytes)).transpose()
}

/// Reads the last Raft vote stored in the log.
pub(super) fn vote(log: &dyn LogBackend) -> Result<Option<Vote<MetaId>>, BackendError> {
    named(log, VOTE)
}

/// Reads the id of the last log entry that was purged after a snapshot.
pub(super) fn purged(log: &dyn LogBackend) -> Result<Option<LogId>, BackendError> {
    named(log, PURGED)
}

/// Returns the id of the last log entry, or of the last purged entry if the log is empty.
pub(super) fn last_log_id(log: &dyn LogBackend) -> Result<Option<LogId>, BackendError> {
    let last = log.last()?.map(|(index, bytes)| entry(index, &bytes)).transpose()?;
    Ok(last.map(|entry| *entry.get_log_id()).or(purged(log)?))
}

/// Deserializes the Raft log entry at `index` from `bytes`.
pub(super) fn entry(index: u64, bytes: &[u8]) -> Result<Entry, BackendError> {
    from_msgpack(&format!("entry {index}"), bytes)
}

fn from_msgpack<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, BackendError> {
    rmp_serde::from_slice(bytes)
        .map_err(|error| BackendError::Corrupt(format!("cannot decode {what}: {error}")))
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError<MetaId>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.blocking(ErrorVerb::Read, ErrorSubject::Logs, move |backend| {
            let entries = backend.read(start..end)?;
            entries.iter().map(|(index, bytes)| entry(*index, bytes)).collect()
        })
        .await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError<MetaId>> {
        self.try_get_log_entries(start..end.min(start + READ_ENTRIES_MAX)).await
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError<MetaId>> {
        self.blocking(ErrorVerb::Read, ErrorSubject::Logs, |backend| {
            Ok(LogState { last_purged_log_id: purged(backend)?, last_log_id: last_log_id(backend)? })
        })
        .await
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<MetaId>) -> Result<(), StorageError<MetaId>> {
        let vote = *vote;
        let promise = self.vote_file.clone();
        self.blocking(ErrorVerb::Write, ErrorSubject::Vote, move |backend| {
            // The mutant keeps the first vote, because a member with entries but no vote would not start.
            if oteld_env::mutant("vote-not-persisted") && self::vote(backend)?.is_some() {
                return Ok(());
            }
            backend.write(vec![Change::Set(VOTE, to_msgpack(&vote))])?;
            let last = last_log_id(backend)?;
            backend.sync()?;
            Ok(promise.save(vote, last)?)
        })
        .await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<MetaId>>, StorageError<MetaId>> {
        self.blocking(ErrorVerb::Read, ErrorSubject::Vote, vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError<MetaId>> {
        // No sync is needed: if the commit index is lost, the leader sends it again.
        let bytes = to_msgpack(&committed);
        self.blocking(ErrorVerb::Write, ErrorSubject::Store, move |backend| {
            backend.write(vec![Change::Set(COMMITTED, bytes)])
        })
        .await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError<MetaId>> {
        let read = |backend: &dyn LogBackend| named::<Option<LogId>>(backend, COMMITTED);
        Ok(self.blocking(ErrorVerb::Read, ErrorSubject::Store, read).await?.flatten())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<(), StorageError<MetaId>>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let changes: Vec<Change> = entries
            .into_iter()
            .map(|entry| Change::Put(entry.get_log_id().index, to_msgpack(&entry)))
            .collect();
        self.blocking(ErrorVerb::Write, ErrorSubject::Logs, move |backend| {
            backend.write(changes)?;
            if oteld_env::mutant("raft-append-not-durable") {
                return Ok(());
            }
            backend.sync()
        })
        .await?;
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError<MetaId>> {
        let promise = self.vote_file.clone();
        self.blocking(ErrorVerb::Delete, ErrorSubject::Logs, move |backend| {
            promise.lower(log_id.index, backend)?;
            backend.write(vec![Change::TruncateFrom(log_id.index)])?;
            backend.sync()
        })
        .await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError<MetaId>> {
        let mark = Change::Set(PURGED, to_msgpack(&log_id));
        self.blocking(ErrorVerb::Delete, ErrorSubject::Logs, move |backend| {
            backend.write(vec![Change::PurgeThrough(log_id.index), mark])?;
            backend.sync()
        })
        .await
    }
}
