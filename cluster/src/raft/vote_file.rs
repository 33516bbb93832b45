//! A copy of the member's last Raft vote, stored outside the log to detect a log that has rolled back and
//! must not be used. sled cannot detect this: it silently opens whatever remains of its files. All methods do
//! blocking I/O.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use oteld_env::Disk;
use serde::{Deserialize, Serialize};

use super::format::{LogId, Vote, to_msgpack};
use super::log_store::{last_log_id, vote};
use super::{BackendError, LogBackend};
use crate::checked_file;

/// The member's last Raft vote, and the id of its last log entry at the time of that vote.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct PersistedVote {
    vote: Vote,
    last: Option<LogId>,
}

/// File with a copy of the last Raft vote and log position, used to detect that the log has lost data. The
/// copy is never ahead of an intact log: it is updated after a log sync, and before a log truncation.
#[derive(Clone)]
pub(crate) struct VoteFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl VoteFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        VoteFile { disk, path }
    }

    /// Persists `vote` and the log position `last`. Both must already be durable in the log.
    pub(super) fn save(&self, vote: Vote, last: Option<LogId>) -> io::Result<()> {
        self.write(PersistedVote { vote, last })
    }

    /// Lowers the recorded log position to `kept`. Call this before removing the log entries after `kept`.
    pub(super) fn lower(&self, kept: Option<LogId>) -> Result<(), BackendError> {
        match self.read()? {
            Some(promise) if promise.last > kept => Ok(self.write(PersistedVote { last: kept, ..promise })?),
            _ => Ok(()),
        }
    }

    /// Checks the log against the persisted vote. Returns a description if the log lost a vote or entries,
    /// and `None` if no loss is detectable. The file does not exist before the first vote.
    ///
    /// # Errors
    /// If the file or the log is unreadable or corrupt.
    pub(crate) fn detect_rollback(&self, log: &dyn LogBackend) -> Result<Option<String>, BackendError> {
        let vote = vote(log)?;
        // A founder writes entry 0 before its first vote.
        if vote.is_none() && log.last()?.is_some_and(|(index, _)| index > 0) {
            return Ok(Some("the Raft log has entries but no vote".to_owned()));
        }
        let Some(promise) = self.read()? else { return Ok(None) };
        let last = last_log_id(log)?;
        if !vote.is_some_and(|vote| vote >= promise.vote) {
            return Ok(Some(format!("the Raft log has vote {vote:?}, expected at least {:?}", promise.vote)));
        }
        if last < promise.last {
            return Ok(Some(format!("the Raft log ends at {last:?}, expected at least {:?}", promise.last)));
        }
        Ok(None)
    }

    fn read(&self) -> Result<Option<PersistedVote>, BackendError> {
        let bytes = checked_file::read(&*self.disk, &self.path)?;
        let parsed = bytes.map(|bytes| rmp_serde::from_slice(&bytes)).transpose();
        parsed.map_err(|error| BackendError::Corrupt(format!("cannot decode the persisted vote: {error}")))
    }

    fn write(&self, promise: PersistedVote) -> io::Result<()> {
        checked_file::write(&*self.disk, &self.path, &to_msgpack(&promise))
    }
}
