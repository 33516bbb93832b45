//! The Raft state machine: the metadata in memory and its latest snapshot on disk. On startup, Raft replays
//! the log entries after the snapshot.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, SnapshotMeta, StoredMembership};
use oteld_env::Env;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::format::{self, to_msgpack};
use super::{AppliedState, LogBackend, Snapshot, Types};
use crate::checked_file;
use crate::state::ClusterState;

/// One member's Raft state machine. Clones share the same state.
#[derive(Clone)]
pub(crate) struct StateMachine {
    env: Env,
    /// Path of the snapshot file.
    path: PathBuf,
    /// Reference to the Raft log, held only to keep the data directory locked while a snapshot may still be
    /// written.
    _log: Arc<dyn LogBackend>,
    applied: Arc<Mutex<MachineState>>,
    /// The content of the snapshot file. Locked while the file is written.
    snapshot: Arc<tokio::sync::Mutex<Option<Snapshot>>>,
    publish: Arc<watch::Sender<Arc<ClusterState>>>,
}

#[derive(Clone, Default)]
struct MachineState {
    last: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
    state: Arc<ClusterState>,
}

impl StateMachine {
    /// Opens the state machine, restoring the snapshot at `path` if it exists.
    ///
    /// # Errors
    /// If the snapshot file is unreadable or corrupt.
    pub(crate) async fn open(env: Env, path: PathBuf, log: Arc<dyn LogBackend>) -> io::Result<Self> {
        let disk = env.disk.clone();
        let file = path.clone();
        let bytes = env.tasks.blocking(move || checked_file::read(&*disk, &file)).await?;
        let mut applied = MachineState::default();
        let mut snapshot = None;
        if let Some(bytes) = bytes {
            let saved: format::Snapshot = rmp_serde::from_slice(&bytes).map_err(io::Error::other)?;
            let saved = Snapshot::from(saved);
            applied = restored(&saved)?;
            snapshot = Some(saved);
        }
        let publish = Arc::new(watch::Sender::new(applied.state.clone()));
        let applied = Arc::new(Mutex::new(applied));
        let snapshot = Arc::new(tokio::sync::Mutex::new(snapshot));
        Ok(StateMachine { env, path, _log: log, applied, snapshot, publish })
    }

    /// Subscribes to the metadata, which is updated as log entries are applied.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.publish.subscribe()
    }

    /// Returns the current metadata and the index of the last applied entry.
    pub(crate) fn applied(&self) -> AppliedState {
        let applied = self.applied.lock();
        AppliedState { index: applied.last.map_or(0, |last| last.index), state: applied.state.clone() }
    }

    /// Replaces the snapshot file, unless it is newer: openraft can install the leader's snapshot and purge the log
    /// while an older one is being built.
    pub(super) async fn save(&self, snapshot: Snapshot) -> io::Result<()> {
        let mut saved = self.snapshot.lock().await;
        if saved.as_ref().is_some_and(|saved| saved.meta.last_log_id > snapshot.meta.last_log_id) {
            return Ok(());
        }
        let disk = self.env.disk.clone();
        let path = self.path.clone();
        let bytes = to_msgpack(&format::Snapshot::from(snapshot.clone()));
        self.env.tasks.blocking(move || checked_file::write(&*disk, &path, &bytes)).await?;
        *saved = Some(snapshot);
        Ok(())
    }
}

fn restored(saved: &Snapshot) -> io::Result<MachineState> {
    Ok(MachineState {
        last: saved.meta.last_log_id,
        membership: saved.meta.last_membership.clone(),
        state: Arc::new(ClusterState::decode(&saved.snapshot).map_err(io::Error::other)?),
    })
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let applied = self.applied.lock().clone();
        let meta = SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership };
        let snapshot = Snapshot { meta, snapshot: applied.state.encode().into() };
        self.save(snapshot.clone()).await?;
        Ok(snapshot)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let applied = self.applied.lock();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let entries: Vec<EntryResponder<Types>> = entries.try_collect().await?;
        let mut applied = self.applied.lock();
        let mut answers = Vec::new();
        let mut next = applied.state.clone();
        for (entry, responder) in entries {
            applied.last = Some(entry.log_id);
            let answer = match entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Normal(command) => {
                    Some(Arc::make_mut(&mut next).apply(entry.log_id.index, command))
                }
                EntryPayload::Membership(membership) => {
                    applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                    None
                }
            };
            answers.extend(responder.map(|responder| (responder, answer)));
        }
        if next.changed_at != applied.state.changed_at {
            applied.state = next;
            self.publish.send_replace(applied.state.clone());
        }
        // Respond last, so that a proposer finds its change in the published state.
        for (responder, answer) in answers {
            responder.send(answer);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, snapshot: Bytes) -> io::Result<()> {
        let snapshot = Snapshot { meta: meta.clone(), snapshot };
        let applied = restored(&snapshot)?;
        self.save(snapshot).await?;
        let state = applied.state.clone();
        *self.applied.lock() = applied;
        self.publish.send_replace(state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot.lock().await.clone())
    }
}
