//! Names of the counters that show a fault took effect or an event occurred, as stored in
//! [`FaultEnded::evidence`](super::event::FaultEnded) and [`End::coverage`](super::event::End).

use crate::nemesis::fault::FaultKind;

/// Counts running processes that were terminated by a kill or power loss fault.
pub const KILLED: &str = "killed";
/// Counts faults that hit the current metadata Raft leader.
pub const LEADER_HIT: &str = "leader_hit";
/// Counts bytes written but not yet synced at a power loss.
pub const UNSYNCED_BYTES: &str = "unsynced_bytes";
/// Counts the milliseconds for which processes were paused.
pub const PAUSED_MS: &str = "paused_ms";
/// Counts bytes, messages or connection attempts blocked by a partition.
pub const HELD_BACK: &str = "held_back";
/// Counts bytes that a network fault delayed, throttled or buffered.
pub const DELAYED: &str = "delayed";
/// Counts connections that a network fault reset.
pub const RESET: &str = "reset";
/// Counts responses to writes that were discarded while their connection stayed open.
pub const RESPONSES_LOST: &str = "responses_lost";
/// Counts disk operations that an injected fault failed or slowed down.
pub const DISK_STRUCK: &str = "disk_struck";
/// Counts bits flipped in WAL and segment files.
pub const BITS_FLIPPED: &str = "bits_flipped";
/// Counts clocks confirmed to be skewed.
pub const CLOCK_WRONG: &str = "clock_wrong";
/// Counts non-empty storage directories deleted by a wipe fault.
pub const WIPED: &str = "wiped";
/// Counts crashes triggered at a crash point.
pub const POINT_HIT: &str = "point_hit";
/// Counts observations of the metadata Raft group without a leader.
pub const LEADERLESS: &str = "leaderless";
/// Counts rows replayed from the WAL on restart.
pub const REPLAYED_ROWS: &str = "replayed_rows";
/// Counts object store calls that failed because of an injected fault.
pub const STORE_STRUCK: &str = "store_struck";
/// Counts segments moved from local disk to the object store.
pub const TIERINGS: &str = "tierings";
/// Counts segments that replicas copied from their peers to catch up.
pub const SEGMENTS_INSTALLED: &str = "segments_installed";
/// Counts memtable flushes.
pub const FLUSHES: &str = "flushes";
pub const COMPACTIONS: &str = "compactions";
/// Counts completed changes of a shard's replica set.
pub const MOVES_FINISHED: &str = "moves_finished";
/// Is 1 if all nodes ended the run at the next feature level.
pub const UPGRADED: &str = "upgraded";
/// Counts shards that moved, or started moving, off a drained node.
pub const SHARDS_LEFT: &str = "shards_left";
/// Counts the times a storage node left a shard's replica set and rejoined it without restarting in between.
pub const CAME_BACK: &str = "came_back";
/// Counts write attempts with an unknown outcome, in requests that were eventually acknowledged.
pub const AMBIGUOUS: &str = "ambiguous_retries";
/// Counts responses marked partial.
pub const PARTIAL_READS: &str = "partial_reads";
/// Counts shards verified to have identical rows on all replicas at the end of the run.
pub const SHARDS_COMPARED: &str = "shards_compared";
/// Counts the rows of a final backup whose restored copy equals the cluster.
pub const ROWS_RESTORED: &str = "rows_restored";
/// Shards whose replicas could not be compared in time.
pub const SHARDS_NOT_COMPARED: &str = "shards_not_compared";
/// Name under which a simulation result reports the number of shards verified to have identical replicas.
pub const REPLICAS_COMPARED: &str = "replicas_compared";
pub const WITHOUT_LEADER: &str = "data_path_without_leader";
/// Requests that were sent again after their acknowledgement.
pub const RESENT: &str = "resent";
/// Counts requests that rewrote acknowledged gauge points with smaller values.
pub const LESSER_SENT: &str = "lesser_sent";

/// Counts non-partial reads of the log records near the retention floor.
pub const AGED_LOOKS: &str = "aged_looks";
/// Counts the complete responses about rollups, service statistics and sampled traces that were compared with the writes.
pub const DERIVED_READS: &str = "derived_reads";
/// Counts the later evaluations of a firing alert that had failed, and must have left it firing.
pub const ALERTS_HELD: &str = "alerts_held";
/// Counts the backups that were completed while faults were being injected.
pub const BACKUPS_DURING_FAULTS: &str = "backups_during_faults";
/// Counts the restored clusters whose derived data was checked.
pub const RESTORES_CHECKED: &str = "restores_checked";
/// Counts the backup files from which a restore omitted derived data.
pub const DERIVED_DATA_OMITTED: &str = "derived_data_omitted";
/// Counts the complete responses that were compared with the model of the policies.
pub const POLICY_READS: &str = "policy_reads";
/// Counts the deletions that were lifted.
pub const LIFTS: &str = "lifts";
/// Counts the shared objects that were searched for erased rows at the end.
pub const OBJECTS_SEARCHED: &str = "objects_searched";
/// Counts the times that a disk was filled until it refused writes.
pub const DISKS_FILLED: &str = "disks_filled";
/// Counts the notifications that a receiver has rejected.
pub const MESSAGES_REJECTED: &str = "messages_rejected";
/// Counts the alerts in accepted notifications that were announced as late.
pub const LATE_ALERTS: &str = "late_alerts";

/// Returns the counters that show a fault of this kind took effect. One nonzero counter suffices.
pub fn evidence_of(kind: FaultKind) -> &'static [&'static str] {
    match kind {
        FaultKind::Kill => &[KILLED],
        FaultKind::Power => &[UNSYNCED_BYTES],
        FaultKind::Pause => &[PAUSED_MS],
        FaultKind::Slow => &[PAUSED_MS, DELAYED],
        FaultKind::Partition => &[HELD_BACK],
        FaultKind::Link => &[DELAYED, RESET],
        FaultKind::Disk => &[DISK_STRUCK, BITS_FLIPPED],
        FaultKind::Clock => &[CLOCK_WRONG],
        FaultKind::Wipe => &[WIPED],
        FaultKind::Store => &[STORE_STRUCK],
        FaultKind::Meta => &[LEADERLESS],
        FaultKind::Drain => &[SHARDS_LEFT],
        FaultKind::Responses => &[RESPONSES_LOST],
    }
}
