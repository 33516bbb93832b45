//! Remembers the replicas that fail appends, so that a front can withhold a write that has no chance of a quorum
//! (PROTOCOL, F5).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use oteld_cluster::shard_map::ShardConfig;
use oteld_types::ReplicaId;
use tokio::time::Instant;

/// The replicas that have stored no new part since an append to them failed. Each has the time at which it was first found to
/// be read-only since then, if it was.
#[derive(Default)]
pub(super) struct FailingReplicas(BTreeMap<ReplicaId, Option<Instant>>);

impl FailingReplicas {
    /// Records that a replica has stored a new part. A duplicate proves nothing, because a full disk acknowledges it too.
    pub(super) fn record_success(&mut self, replica: ReplicaId) {
        self.0.remove(&replica);
    }

    /// Records a timeout, a transport error, or a refusal of a replica that is not read-only.
    pub(super) fn record_failure(&mut self, replica: ReplicaId) {
        self.0.entry(replica).or_default();
    }

    /// Records the refusal of a read-only replica. Returns for how long the replica has been read-only.
    pub(super) fn record_read_only(&mut self, replica: ReplicaId, now: Instant) -> Duration {
        now - *self.0.entry(replica).or_default().get_or_insert(now)
    }

    /// Returns the failing replicas of a shard if they prevent a quorum and one of them is read-only. Replicas with space can
    /// later pull whatever a minority has stored, so their failures alone are no reason to withhold a write.
    pub(super) fn blockers(&self, shard: &ShardConfig) -> Option<BTreeSet<ReplicaId>> {
        let failing = self.0.iter().filter(|(replica, _)| shard.has(**replica));
        if failing.clone().all(|(_, read_only_since)| read_only_since.is_none()) {
            return None;
        }
        let failing = failing.map(|(replica, _)| *replica).collect();
        (!shard.quorum().is_possible_without(&failing)).then_some(failing)
    }
}

#[cfg(test)]
mod tests {
    use oteld_cluster::shard_map::Member;
    use oteld_types::{Epoch, NodeId};

    use super::*;

    fn shard(replicas: u64) -> ShardConfig {
        let member =
            |id: u64| Member { node: NodeId(id), replica: ReplicaId(id.into()), since_epoch: Epoch(1) };
        ShardConfig { epoch: Epoch(1), old: (1..=replicas).map(member).collect(), new: None, until: None }
    }

    #[test]
    fn a_failing_majority_blocks_only_with_a_read_only_replica() {
        for (replicas, read_only, unreachable, expected) in [
            (3, &[][..], &[][..], None),
            (3, &[1], &[], None),
            (3, &[], &[1, 2], None),
            (3, &[9], &[1, 2], None),
            (3, &[1, 2, 9], &[], Some(vec![1, 2])),
            (3, &[1], &[3], Some(vec![1, 3])),
            (3, &[1], &[1, 3], Some(vec![1, 3])),
            (5, &[1, 2], &[], None),
            (5, &[1, 2], &[4], Some(vec![1, 2, 4])),
        ] {
            let mut failing = FailingReplicas::default();
            for id in read_only {
                failing.record_read_only(ReplicaId(*id), Instant::now());
            }
            unreachable.iter().for_each(|id| failing.record_failure(ReplicaId(*id)));
            let blockers = failing.blockers(&shard(replicas));
            let ids = blockers.map(|blockers| Vec::from_iter(blockers.iter().map(|replica| replica.0)));
            assert_eq!(ids, expected, "{read_only:?} and {unreachable:?} of {replicas}");
        }
    }

    #[test]
    fn a_replica_is_read_only_until_it_stores_a_part() {
        let mut failing = FailingReplicas::default();
        let begun = Instant::now();
        let minute = Duration::from_mins(1);
        assert_eq!(failing.record_read_only(ReplicaId(1), begun), Duration::ZERO);
        assert_eq!(failing.record_read_only(ReplicaId(1), begun + minute), minute);
        failing.record_success(ReplicaId(1));
        assert_eq!(failing.blockers(&shard(1)), None);
        assert_eq!(failing.record_read_only(ReplicaId(1), begun + minute), Duration::ZERO);
    }
}
