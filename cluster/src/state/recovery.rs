//! Builds the initial metadata of a new meta group after a permanent loss of quorum. It merges the newest
//! surviving copies, then advances all counters past any value that the lost members could have issued.

use oteld_ids::{Incarnation, MetaId, MoveId, Shard};

use super::{ClusterState, MetaMember, Move, MoveStep, ShardEntry};
use crate::shard_map::Member;

/// Number of Raft log indexes skipped in disaster recovery. The gap ensures that the recovered metadata is
/// newer than that of any lost member that later returns.
pub const INDEXES_AHEAD: u64 = 1 << 20;

/// Amount added to shard epochs and to the node and member id counters in disaster recovery. The gap avoids
/// reusing values that the lost Raft members may have issued.
const AHEAD: u64 = 1 << 10;

impl ClusterState {
    /// Rebuilds the cluster metadata from the nodes' cached `copies` after the Raft quorum is lost. Returns
    /// `None` if no copy is initialized.
    ///
    /// Replicas also exchange shard configurations directly, so the newest one is chosen per shard. If
    /// recovery runs twice on the same copies, the result with the later `unix_seconds` is newer.
    ///
    /// In-progress shard moves restart from the beginning. The lost Raft group may have finished such a move,
    /// in which case an old replica may already have deleted the shard.
    pub fn recovered(copies: &[ClusterState], unix_seconds: u64) -> Option<ClusterState> {
        let newest =
            copies.iter().filter(|copy| copy.cluster.is_some()).max_by_key(|copy| copy.changed_at)?;
        let mut state = newest.clone();
        let copies: Vec<&ClusterState> =
            copies.iter().filter(|copy| copy.cluster == newest.cluster).collect();
        let layouts = state.later_layouts.clone();
        for shard in &mut state.shards {
            let known = copies.iter().filter_map(|copy| copy.shard(shard.shard));
            if let Some(newest) = known.max_by_key(|known| known.entry.epoch) {
                shard.entry = newest.entry.clone();
            }
            // Undo a shard count change that stores know of but the recovered metadata does not.
            shard.entry.until =
                shard.entry.until.filter(|until| layouts.iter().any(|next| next.from == *until));
            restart_move(shard);
        }
        state.next_node.0 = unix_seconds.max(state.next_node.0 + AHEAD);
        state.next_meta.0 = unix_seconds.max(state.next_meta.0 + AHEAD);
        state.changed_at = (unix_seconds * INDEXES_AHEAD).max(state.changed_at + INDEXES_AHEAD);
        Some(state)
    }

    /// Replaces all meta members with a single new one, and returns its id.
    pub(crate) fn reset_meta_members(&mut self, name: String, incarnation: Incarnation) -> MetaId {
        let id = self.next_meta;
        self.next_meta = id.next();
        self.meta_members = [(id, MetaMember { name, incarnation })].into();
        id
    }

    /// Returns the first shard for which fewer than a quorum of replicas responded (`has_answered`) during
    /// disaster recovery. The recovered replica set of such a shard may be out of date.
    pub fn first_unconfirmed_shard(&self, has_answered: impl Fn(&Member) -> bool) -> Option<Shard> {
        let is_sure = |shard: &&ShardEntry| {
            let answered = shard.entry.members().into_iter().filter(&has_answered);
            shard.entry.quorum().is_reached(&answered.map(|member| member.replica).collect())
        };
        self.shards.iter().find(|shard| !is_sure(shard)).map(|shard| shard.shard)
    }
}

/// Advances the shard's epoch for recovery and resets any in-progress move to its first step.
fn restart_move(shard: &mut ShardEntry) {
    shard.entry.epoch.0 += AHEAD;
    let id = shard.moving.take().map(|moving| moving.id);
    let Some(new) = &mut shard.entry.new else {
        shard.last_move = id.or(shard.last_move);
        return;
    };
    let old = &shard.entry.old;
    for member in new.iter_mut().filter(|member| !old.iter().any(|old| old.replica == member.replica)) {
        // The move may have been cancelled, in which case the new replica deleted its data.
        member.since_epoch = shard.entry.epoch;
    }
    let id = id.unwrap_or(MoveId(shard.entry.epoch.0.into()));
    shard.moving = Some(Move { id, step: MoveStep::Joint });
}

#[cfg(test)]
mod tests {
    use oteld_ids::{ClusterId, Epoch, NodeId, ReplicaId, Window};

    use super::*;
    use crate::shard_map::ShardConfig;

    fn members(ids: &[u64]) -> Vec<Member> {
        let member =
            |id: &u64| Member { node: NodeId(*id), replica: ReplicaId((*id).into()), since_epoch: Epoch(1) };
        ids.iter().map(member).collect()
    }

    /// Builds a node's copy of the metadata with a single shard.
    fn copy(changed_at: u64, epoch: u64, old: &[u64], new: Option<&[u64]>) -> ClusterState {
        let entry = ShardConfig {
            epoch: Epoch(epoch),
            old: members(old),
            new: new.map(members),
            until: Some(Window(9)),
        };
        let moving = new.map(|_| Move { id: MoveId(5), step: MoveStep::Fenced { positions: [].into() } });
        let shard = ShardEntry { shard: Shard(0), entry, moving, last_move: None };
        ClusterState {
            cluster: Some(ClusterId(1)),
            changed_at,
            shards: vec![shard],
            ..ClusterState::default()
        }
    }

    #[test]
    fn the_newest_of_each_part_counts_and_moves_begin_again() {
        // One store knows that the move finished, but the newest copy does not.
        let copies = [copy(70, 4, &[1, 2, 3], Some(&[2, 3, 4])), copy(60, 5, &[2, 3, 4], None)];
        let state = ClusterState::recovered(&copies, 1_800_000_000).unwrap();
        let ShardEntry { entry, moving, last_move, .. } = &state.shards[0];
        assert_eq!((&entry.old, &entry.new, moving), (&members(&[2, 3, 4]), &None, &None));
        assert_eq!((*last_move, entry.until), (Some(MoveId(5)), None), "no layout begins there");
        assert!(entry.epoch > Epoch(5 + 1000) && state.changed_at >= 1_800_000_000 << 20);

        let state = ClusterState::recovered(&copies[..1], 1_800_000_000).unwrap();
        let ShardEntry { entry, moving, .. } = &state.shards[0];
        assert_eq!(moving, &Some(Move { id: MoveId(5), step: MoveStep::Joint }));
        let since: Vec<Epoch> = entry.new.iter().flatten().map(|member| member.since_epoch).collect();
        assert_eq!(since, [Epoch(1), Epoch(1), entry.epoch], "the newcomer has nothing that counts");
        assert_eq!(ClusterState::recovered(&[ClusterState::default()], 1_800_000_000), None);
    }

    #[test]
    fn a_later_recovery_is_ahead_of_an_earlier_one_from_the_same_copies() {
        let copies = [copy(70, 4, &[1, 2, 3], None)];
        let [first, second] =
            [1_800_000_000, 1_800_000_001].map(|seconds| ClusterState::recovered(&copies, seconds).unwrap());
        assert!(second.changed_at >= first.changed_at + INDEXES_AHEAD && second.next_meta != first.next_meta);
    }

    #[test]
    fn a_set_is_surely_the_newest_when_a_majority_of_each_side_says_so() {
        for (new, answered, is_sure) in [
            (None, &[1, 2][..], true),
            (None, &[3], false),
            (Some(&[3, 4, 5][..]), &[1, 2], false),
            (Some(&[3, 4, 5]), &[1, 3, 4], true),
        ] {
            let state = copy(70, 4, &[1, 2, 3], new);
            let unsure = state.first_unconfirmed_shard(|member| answered.contains(&member.node.0));
            assert_eq!(unsure.is_none(), is_sure, "{new:?} {answered:?}");
        }
    }
}
