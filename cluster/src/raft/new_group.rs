//! Initializes the Raft storage of a new single-member group from recovered metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use openraft::{CommittedLeaderId, Membership, SnapshotMeta, StoredMembership, Vote};
use oteld_env::Disk;
use oteld_types::MetaId;

use super::log_store::{PURGED, VOTE};
use super::state_machine::StoredSnapshot;
use super::{BackendError, Change, LogBackend, LogId, to_msgpack};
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
    let last = LogId::new(CommittedLeaderId::new(TERM, id), state.changed_at);
    let members = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, node)]));
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), members),
        snapshot_id: last.to_string(),
    };
    checked_file::write(disk, snapshot, &to_msgpack(&StoredSnapshot { meta, state: state.encode() }))?;
    log.write(vec![
        Change::PurgeThrough(last.index),
        Change::Set(PURGED, to_msgpack(&last)),
        Change::Set(VOTE, to_msgpack(&Vote::new(TERM, id))),
    ])?;
    log.sync()
}
