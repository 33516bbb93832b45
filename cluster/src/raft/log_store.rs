//! Implements openraft's log storage on a [`LogBackend`]. Votes and appends are durable before they are
//! acknowledged, and votes are also copied to a [`VoteFile`].

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{OptionalSend, RaftLogReader};
use oteld_env::Tasks;
use serde::de::DeserializeOwned;

use super::format::{Entry, LogId, Vote, to_msgpack};
use super::network::PAYLOAD_BYTES_MAX;
use super::{BackendError, Change, LogBackend, Types, VoteFile};

pub(super) const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
pub(super) const PURGED: &str = "purged";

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

    /// Runs `work` on the blocking thread pool.
    async fn blocking<T, W>(&self, work: W) -> io::Result<T>
    where
        T: Send + 'static,
        W: FnOnce(&dyn LogBackend) -> Result<T, BackendError> + Send + 'static,
    {
        let backend = self.backend.clone();
        let result = self.tasks.blocking(move || work(&*backend)).await;
        result.map_err(|error| error.into_io().unwrap_or_else(io::Error::other))
    }
}

fn named<T: DeserializeOwned>(log: &dyn LogBackend, name: &str) -> Result<Option<T>, BackendError> {
    log.get(name)?.map(|bytes| from_msgpack(name, &bytes)).transpose()
}

/// Reads the last Raft vote stored in the log.
pub(super) fn vote(log: &dyn LogBackend) -> Result<Option<Vote>, BackendError> {
    named(log, VOTE)
}

/// Reads the id of the last log entry that was purged after a snapshot.
fn purged(log: &dyn LogBackend) -> Result<Option<LogId>, BackendError> {
    named(log, PURGED)
}

/// Returns the id of the last log entry, or of the last purged entry if the log is empty.
pub(super) fn last_log_id(log: &dyn LogBackend) -> Result<Option<LogId>, BackendError> {
    let last = log.last()?.map(|(index, bytes)| entry(index, &bytes)).transpose()?;
    Ok(last.map(|entry| entry.log_id).or(purged(log)?))
}

/// Deserializes the Raft log entry at `index` from `bytes`.
fn entry(index: u64, bytes: &[u8]) -> Result<Entry, BackendError> {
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
    ) -> io::Result<Vec<EntryOf<Types>>> {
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
        self.blocking(move |backend| {
            let entries = backend.read(start..end)?;
            entries.iter().map(|(index, bytes)| entry(*index, bytes).map(Into::into)).collect()
        })
        .await
    }

    /// Reads the entries of one replication request: at least one, and otherwise up to [`PAYLOAD_BYTES_MAX`].
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<EntryOf<Types>>> {
        self.blocking(move |backend| {
            let mut entries: Vec<EntryOf<Types>> = Vec::new();
            let mut total_bytes = 0;
            for index in start..end {
                let Some((_, bytes)) = backend.read(index..index + 1)?.pop() else { break };
                total_bytes += bytes.len();
                if total_bytes > PAYLOAD_BYTES_MAX && !entries.is_empty() {
                    break;
                }
                entries.push(entry(index, &bytes)?.into());
            }
            Ok(entries)
        })
        .await
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.blocking(vote).await?.map(Into::into))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.blocking(|backend| {
            let last_purged_log_id = purged(backend)?.map(Into::into);
            Ok(LogState { last_purged_log_id, last_log_id: last_log_id(backend)?.map(Into::into) })
        })
        .await
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let vote = Vote::from(*vote);
        let promise = self.vote_file.clone();
        self.blocking(move |backend| {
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

    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> io::Result<()> {
        // No sync is needed: if the commit index is lost, the leader sends it again.
        let bytes = to_msgpack(&committed.map(LogId::from));
        self.blocking(move |backend| backend.write(vec![Change::Set(COMMITTED, bytes)])).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<Types>>> {
        let committed = self.blocking(|backend| named::<Option<LogId>>(backend, COMMITTED)).await?;
        Ok(committed.flatten().map(Into::into))
    }

    // Must not return before the sync, although openraft allows it. A leader would replicate entries that it can lose,
    // and after a rollback to 0.2.0, which resumes the term, reuse their ids.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let changes: Vec<Change> = entries
            .into_iter()
            .map(|entry| Change::Put(entry.log_id.index, to_msgpack(&Entry::from(entry))))
            .collect();
        self.blocking(move |backend| {
            backend.write(changes)?;
            if oteld_env::mutant("raft-append-not-durable") {
                return Ok(());
            }
            backend.sync()
        })
        .await?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, kept: Option<LogIdOf<Types>>) -> io::Result<()> {
        let kept = kept.map(LogId::from);
        let promise = self.vote_file.clone();
        self.blocking(move |backend| {
            promise.lower(kept)?;
            backend.write(vec![Change::TruncateFrom(kept.map_or(0, |kept| kept.index + 1))])?;
            backend.sync()
        })
        .await
    }

    async fn purge(&mut self, log_id: LogIdOf<Types>) -> io::Result<()> {
        let mark = Change::Set(PURGED, to_msgpack(&LogId::from(log_id)));
        self.blocking(move |backend| {
            backend.write(vec![Change::PurgeThrough(log_id.index), mark])?;
            backend.sync()
        })
        .await
    }
}
