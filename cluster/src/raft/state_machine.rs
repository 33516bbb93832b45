//! The Raft state machine: the metadata in memory and its latest snapshot on disk. On startup, Raft replays
//! the log entries after the snapshot.

use std::io::Cursor;
use std::path::PathBuf;
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, EntryPayload, OptionalSend, RaftSnapshotBuilder, SnapshotMeta, StorageError, StorageIOError,
    StoredMembership,
};
use oteld_env::Env;
use oteld_types::MetaId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::full_disk::disk_error;
use super::{AppliedState, ApplyResult, LogBackend, LogId, Types, to_msgpack};
use crate::checked_file;
use crate::membership::MetaNode;
use crate::state::ClusterState;

type Snapshot = openraft::Snapshot<Types>;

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
    snapshot: Arc<Mutex<Option<StoredSnapshot>>>,
    publish: Arc<watch::Sender<Arc<ClusterState>>>,
}

#[derive(Clone, Default)]
struct MachineState {
    last: Option<LogId>,
    membership: StoredMembership<MetaId, MetaNode>,
    state: Arc<ClusterState>,
}

/// On-disk format of a Raft snapshot.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredSnapshot {
    pub(super) meta: SnapshotMeta<MetaId, MetaNode>,
    #[serde(with = "serde_bytes_vec")]
    pub(super) state: Vec<u8>,
}

/// Serializes a `Vec<u8>` as MessagePack binary instead of an array of integers.
mod serde_bytes_vec {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        Ok(Bytes::deserialize(deserializer)?.into())
    }
}

impl StateMachine {
    /// Opens the state machine, restoring the snapshot at `path` if it exists.
    ///
    /// # Errors
    /// If the snapshot file is unreadable or corrupt.
    pub(crate) async fn open(env: Env, path: PathBuf, log: Arc<dyn LogBackend>) -> std::io::Result<Self> {
        let disk = env.disk.clone();
        let file = path.clone();
        let bytes = env.tasks.blocking(move || checked_file::read(&*disk, &file)).await?;
        let mut applied = MachineState::default();
        let mut snapshot = None;
        if let Some(bytes) = bytes {
            let saved: StoredSnapshot = rmp_serde::from_slice(&bytes).map_err(std::io::Error::other)?;
            applied = restored(&saved).map_err(std::io::Error::other)?;
            snapshot = Some(saved);
        }
        let publish = Arc::new(watch::Sender::new(applied.state.clone()));
        let applied = Arc::new(Mutex::new(applied));
        let snapshot = Arc::new(Mutex::new(snapshot));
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

    async fn save(&self, saved: StoredSnapshot) -> Result<(), StorageError<MetaId>> {
        let signature = saved.meta.signature();
        let disk = self.env.disk.clone();
        let path = self.path.clone();
        let bytes = to_msgpack(&saved);
        let written = self.env.tasks.blocking(move || checked_file::write(&*disk, &path, &bytes)).await;
        written.map_err(|error| StorageIOError::write_snapshot(Some(signature), disk_error(&error)))?;
        *self.snapshot.lock() = Some(saved);
        Ok(())
    }
}

fn restored(saved: &StoredSnapshot) -> Result<MachineState, rmp_serde::decode::Error> {
    Ok(MachineState {
        last: saved.meta.last_log_id,
        membership: saved.meta.last_membership.clone(),
        state: Arc::new(ClusterState::decode(&saved.state)?),
    })
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError<MetaId>> {
        let applied = self.applied.lock().clone();
        let snapshot_id = applied.last.map_or_else(|| "empty".to_owned(), |last| last.to_string());
        let meta =
            SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership, snapshot_id };
        let saved = StoredSnapshot { meta, state: applied.state.encode() };
        let snapshot = readable(&saved);
        self.save(saved).await?;
        Ok(snapshot)
    }
}

fn readable(saved: &StoredSnapshot) -> Snapshot {
    Snapshot { meta: saved.meta.clone(), snapshot: Box::new(Cursor::new(saved.state.clone())) }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = StateMachine;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId>, StoredMembership<MetaId, MetaNode>), StorageError<MetaId>> {
        let applied = self.applied.lock();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ApplyResult>, StorageError<MetaId>>
    where
        I: IntoIterator<Item = openraft::Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut applied = self.applied.lock();
        let mut answers = Vec::new();
        let mut next = applied.state.clone();
        for entry in entries {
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
            answers.push(ApplyResult(answer));
        }
        if next.changed_at != applied.state.changed_at {
            applied.state = next;
            self.publish.send_replace(applied.state.clone());
        }
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError<MetaId>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<MetaId, MetaNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<MetaId>> {
        let saved = StoredSnapshot { meta: meta.clone(), state: snapshot.into_inner() };
        let applied = restored(&saved)
            .map_err(|error| StorageIOError::read_snapshot(Some(meta.signature()), AnyError::new(&error)))?;
        self.save(saved).await?;
        let state = applied.state.clone();
        *self.applied.lock() = applied;
        self.publish.send_replace(state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError<MetaId>> {
        Ok(self.snapshot.lock().as_ref().map(readable))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// openraft defines most fields of a snapshot file, and an update of it must not rename them.
    #[test]
    fn the_fields_of_a_snapshot_are_pinned() {
        let log_id = |index| json!({ "leader_id": { "term": 2, "node_id": 1 }, "index": index });
        let member =
            json!({ "name": "node-1", "address": "10.0.0.1:7070", "incarnation": format!("{:032x}", 7) });
        let membership = json!({ "configs": [[1]], "nodes": { "1": member } });
        let fields = json!({
            "meta": {
                "last_log_id": log_id(1000),
                "last_membership": { "log_id": log_id(3), "membership": membership },
                "snapshot_id": "T2-N1-1000",
            },
            "state": [128],
        });
        let snapshot: StoredSnapshot = serde_json::from_value(fields.clone()).expect("the fields are known");
        assert_eq!(json!(snapshot), fields);
    }
}
