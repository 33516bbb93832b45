//! Initializes the Raft storage of a new single-member group from recovered metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use oteld_env::Disk;
use oteld_types::MetaId;

use super::format::{
    LeaderId, LogId, Membership, Snapshot, SnapshotMeta, StoredMembership, Vote, to_msgpack,
};
use super::log_store::{PURGED, VOTE};
use super::{BackendError, Change, LogBackend};
use crate::checked_file;
use crate::membership::MetaNode;
use crate::state::ClusterState;

/// Initial Raft term of the new group.
const TERM: u64 = 1;

/// Writes a snapshot of `state` with `id` as the only voter, and an empty log that follows it. Does blocking
/// I/O.
pub(crate) fn force_new_group(
    disk: &dyn Disk,
    log: &dyn LogBackend,
    snapshot: &Path,
    (id, node): (MetaId, MetaNode),
    state: &ClusterState,
) -> Result<(), BackendError> {
    let leader_id = LeaderId { term: TERM, node_id: id };
    let last = LogId { leader_id, index: state.changed_at };
    let membership = Membership { configs: vec![BTreeSet::from([id])], nodes: BTreeMap::from([(id, node)]) };
    let meta = SnapshotMeta::new(Some(last), StoredMembership { log_id: Some(last), membership });
    checked_file::write(disk, snapshot, &to_msgpack(&Snapshot { meta, state: state.encode().into() }))?;
    log.write(vec![
        Change::PurgeThrough(last.index),
        Change::Set(PURGED, to_msgpack(&last)),
        Change::Set(VOTE, to_msgpack(&Vote { leader_id, committed: false })),
    ])?;
    log.sync()
}
