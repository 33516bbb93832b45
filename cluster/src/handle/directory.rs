//! A meta member's data directory: identity, Raft log, persisted vote and snapshot. If any of them is missing
//! or corrupt, a vote may have been lost, so all are quarantined and the node rejoins under a new member id.

use std::io;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oteld_env::Env;
use oteld_types::{Incarnation, MetaId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::options::{MetaLog, MyNode};
use super::reset::MemberReset;
use crate::checked_file;
use crate::membership::MetaNode;
use crate::raft::{BackendError, Change, LogBackend, SledLog, VoteFile, force_new_group};

const INCARNATION: &str = "incarnation";
/// Free disk space required to open the Raft log. sled writes while opening, so a full disk could look like
/// corruption and cause the member's state to be discarded.
const FREE_BYTES_MIN: u64 = 4 << 20;

/// Failure to open a meta member's data directory.
#[derive(Debug, Error)]
pub enum DirectoryError {
    #[error("the meta directory {} is locked by another process", .0.display())]
    InUse(PathBuf),
    #[error("cannot access the meta directory: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Log(#[from] BackendError),
}

/// A meta member's open and locked data directory.
pub(super) struct Directory {
    pub(super) incarnation: Incarnation,
    /// Raft member id, or `None` if one must be requested. An assigned id is ignored while the Raft log is
    /// empty: it was never used, so repeating the request is safe.
    pub(super) id: Option<MetaId>,
    /// Whether a Raft member id was ever assigned, even if it was never used.
    pub(super) was_given_id: bool,
    pub(super) log: Arc<dyn LogBackend>,
    /// Exclusive lock on the directory, released on drop.
    pub(super) lock: Box<dyn Send + Sync>,
}

/// Content of the member's identity file.
#[derive(Serialize, Deserialize)]
struct Identity {
    incarnation: Incarnation,
    id: Option<MetaId>,
}

/// Result of validating a member's directory at startup.
enum DirectoryState {
    Usable(Incarnation, Option<MetaId>),
    Fresh,
    /// The directory is corrupt or incomplete, for the given reason.
    Lost(String),
}

impl Directory {
    /// Opens or creates the directory, quarantining its files if they are corrupt. Does blocking I/O.
    pub(super) fn open(env: &Env, dir: &Path, kind: &MetaLog) -> Result<Self, DirectoryError> {
        env.disk.create_dir_all(dir)?;
        let lock = env.disk.lock(&dir.join("lock")).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => DirectoryError::InUse(dir.to_owned()),
            _ => error.into(),
        })?;
        let free = env.disk.free_bytes(dir)?;
        if free < FREE_BYTES_MIN {
            let why = format!("not enough disk space: {free} bytes free, {FREE_BYTES_MIN} needed");
            return Err(io::Error::new(io::ErrorKind::StorageFull, why).into());
        }
        let (log, found) = match open_log(env, dir, kind) {
            Ok(log) => {
                let found = match examine(env, dir, &*log) {
                    Err(DirectoryError::Log(BackendError::Corrupt(reason))) => DirectoryState::Lost(reason),
                    found => found?,
                };
                (Some(log), found)
            }
            Err(DirectoryError::Log(BackendError::Corrupt(reason))) => (None, DirectoryState::Lost(reason)),
            Err(error) => return Err(error),
        };
        let (log, found) = match found {
            DirectoryState::Lost(reason) => {
                drop(log);
                tracing::error!(%reason, "the meta directory is corrupt or incomplete; rejoining with a new member id");
                quarantine(env, dir, kind)?;
                (open_log(env, dir, kind)?, DirectoryState::Fresh)
            }
            found => (log.expect("a log that was examined is open"), found),
        };
        let (incarnation, id) = match found {
            DirectoryState::Usable(incarnation, id) => (incarnation, id),
            _ => (init_directory(env, dir, &*log)?, None),
        };
        let was_given_id = id.is_some();
        let id = if log.last()?.is_some() || log.get("vote")?.is_some() { id } else { None };
        Ok(Directory { incarnation, id, was_given_id, log, lock })
    }

    /// Quarantines the member's files and, when forcing a new Raft group, writes that group's initial state.
    /// Does blocking I/O.
    pub(super) fn reset(
        env: &Env,
        dir: &Path,
        kind: &MetaLog,
        my: &MyNode,
        how: &MemberReset,
    ) -> Result<(), DirectoryError> {
        quarantine(env, dir, kind)?;
        let MemberReset::ForceNewGroup(state) = how else { return Ok(()) };
        let log = open_log(env, dir, kind)?;
        let incarnation = init_directory(env, dir, &*log)?;
        let mut state = (**state).clone();
        let id = state.reset_meta_members(my.name.clone(), incarnation);
        let node = MetaNode { name: my.name.clone(), address: my.address.clone(), incarnation };
        force_new_group(&*env.disk, &*log, &snapshot_path(dir), (id, node), &state)?;
        // Write the id last: after a crash, a used log without an id is treated as lost.
        Ok(Directory::persist_id(env, dir, incarnation, id)?)
    }

    /// Persists the assigned member id. Must be called before Raft runs with that id. Does blocking I/O.
    pub(super) fn persist_id(env: &Env, dir: &Path, incarnation: Incarnation, id: MetaId) -> io::Result<()> {
        write_identity(env, dir, &Identity { incarnation, id: Some(id) })
    }
}

/// Returns the path of the Raft snapshot file.
pub(super) fn snapshot_path(dir: &Path) -> PathBuf {
    dir.join("snapshot")
}

/// Returns the path of the member's identity file.
pub(super) fn identity_path(dir: &Path) -> PathBuf {
    dir.join("member")
}

/// Returns the path of the file that holds the member's persisted vote.
pub(super) fn vote_path(dir: &Path) -> PathBuf {
    dir.join("promise")
}

fn log_path(dir: &Path) -> PathBuf {
    dir.join("log")
}

fn write_identity(env: &Env, dir: &Path, identity: &Identity) -> io::Result<()> {
    let bytes = serde_json::to_vec(identity).map_err(io::Error::other)?;
    checked_file::write(&*env.disk, &identity_path(dir), &bytes)
}

/// Opens the Raft log. Reports corruption as [`BackendError::Corrupt`].
fn open_log(env: &Env, dir: &Path, kind: &MetaLog) -> Result<Arc<dyn LogBackend>, DirectoryError> {
    let path = match kind {
        MetaLog::Simulated(log) => return Ok(Arc::new(log.clone())),
        MetaLog::Sled => log_path(dir),
    };
    env.disk.create_dir_all(&path)?;
    env.disk.sync_dir(dir)?;
    // sled panics on some corrupt files.
    let opened = std::panic::catch_unwind(AssertUnwindSafe(|| SledLog::open(&*env.disk, &path)));
    match opened {
        Ok(Ok(log)) => Ok(Arc::new(log)),
        Ok(Err(error)) => match error.into_io() {
            Ok(error) if is_lock_error(&error) => Err(DirectoryError::InUse(path)),
            Ok(error) if !is_corruption(&error) => Err(error.into()),
            Ok(error) => Err(BackendError::Corrupt(error.to_string()).into()),
            Err(error) => Err(BackendError::Corrupt(error.to_string()).into()),
        },
        Err(_) => Err(BackendError::Corrupt("sled panicked while opening the Raft log".to_owned()).into()),
    }
}

/// Returns whether `error` means that sled's database is locked, as it briefly remains after a close. sled
/// has no error kind for this, so the message is matched.
fn is_lock_error(error: &io::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}

fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

fn examine(env: &Env, dir: &Path, log: &dyn LogBackend) -> Result<DirectoryState, DirectoryError> {
    let lost = |reason: &str| Ok(DirectoryState::Lost(reason.to_owned()));
    let voted = log.get("vote")?.is_some();
    let used = voted || log.last()?.is_some();

    // A member whose log was rolled back could vote twice in one term (PROTOCOL, failure 15).
    match VoteFile::new(env.disk.clone(), vote_path(dir)).detect_rollback(log) {
        Ok(None) => {}
        Ok(Some(reason)) => return Ok(DirectoryState::Lost(reason)),
        Err(BackendError::Io(error)) if is_corruption(&error) => return lost(&error.to_string()),
        Err(error) => return Err(error.into()),
    }

    // The identity file and the log must have the same incarnation, or one of them has been replaced.
    let identity = match checked_file::read(&*env.disk, &identity_path(dir)) {
        Ok(identity) => identity,
        Err(error) if is_corruption(&error) => return lost(&error.to_string()),
        Err(error) => return Err(error.into()),
    };
    let Some(identity) = identity else {
        return if used { lost("the member identity file is missing") } else { Ok(DirectoryState::Fresh) };
    };
    let Ok(identity) = serde_json::from_slice::<Identity>(&identity) else {
        return lost("cannot parse the member identity file");
    };
    if log.get(INCARNATION)? != Some(identity.incarnation.0.to_be_bytes().to_vec()) {
        return lost("the Raft log does not match the member identity file");
    }
    if used && identity.id.is_none() {
        return lost("the Raft log is not empty but no member id is recorded");
    }

    // Purged entries exist only in the snapshot, and a member with a snapshot must have recorded a vote.
    match checked_file::read(&*env.disk, &snapshot_path(dir)) {
        Ok(None) if log.get("purged")?.is_some() => {
            lost("the Raft log was purged but the snapshot is missing")
        }
        Ok(Some(_)) if !voted => lost("a Raft snapshot exists but the log is missing"),
        Ok(_) => Ok(DirectoryState::Usable(identity.incarnation, identity.id)),
        Err(error) if is_corruption(&error) => lost(&error.to_string()),
        Err(error) => Err(error.into()),
    }
}

fn init_directory(env: &Env, dir: &Path, log: &dyn LogBackend) -> Result<Incarnation, DirectoryError> {
    let incarnation = Incarnation(env.random.next_u128());
    log.write(vec![Change::Set(INCARNATION, incarnation.0.to_be_bytes().to_vec())])?;
    log.sync()?;
    write_identity(env, dir, &Identity { incarnation, id: None })?;
    Ok(incarnation)
}

/// Renames the member's files with a `lost-*` extension, keeping them for inspection by an operator.
fn quarantine(env: &Env, dir: &Path, kind: &MetaLog) -> io::Result<()> {
    let suffix = format!("lost-{:016x}", env.random.next_u64());
    if let MetaLog::Simulated(log) = kind {
        log.clear();
    }
    // Rename the log last, so that after a crash here the next start quarantines the remaining files too.
    for path in [identity_path(dir), snapshot_path(dir), vote_path(dir), log_path(dir)] {
        if env.disk.exists(&path)? {
            env.disk.rename(&path, &path.with_extension(&suffix))?;
        }
    }
    env.disk.sync_dir(dir)
}
