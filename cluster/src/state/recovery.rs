//! Builds the initial metadata of a new meta group after a permanent loss of quorum. It merges the newest
//! surviving copies, then restarts all counters at values derived from the recovery's generation
//! (PROTOCOL, G2).

use oteld_types::{Epoch, Incarnation, MetaId, MoveId, NodeId, Shard};

use super::{ClusterState, MetaMember, Move, MoveStep, ShardEntry};
use crate::shard_map::Member;

/// Distance between the first Raft log indexes of two consecutive generations.
pub const INDEXES_AHEAD: u64 = 1 << 20;

/// Distance between the first epochs, node ids and member ids of two consecutive generations.
const AHEAD: u64 = 1 << 10;

/// Number of generations per second. The id of the coordinating node selects one of them.
const GENERATIONS_PER_SECOND: u64 = 1 << 10;

/// Clock readings beyond the year 2242 are capped, so that log indexes cannot overflow.
const UNIX_SECONDS_MAX: u64 = 1 << 33;

impl ClusterState {
    /// Returns the generation of the recovery from which this state descends; 0 if there was none.
    pub fn generation(&self) -> u64 {
        self.changed_at / INDEXES_AHEAD
    }

    /// Rebuilds the cluster metadata from the nodes' cached `copies` after the Raft quorum is lost. Returns
    /// `None` if no copy is initialized.
    ///
    /// Replicas also exchange shard configurations directly, so the newest one is chosen per shard.
    /// Recoveries from the same copies are ordered by `unix_seconds`, then by the `coordinator` that runs them.
    ///
    /// In-progress shard moves restart from the beginning. The lost Raft group may have finished such a move,
    /// in which case an old replica may already have deleted the shard.
    pub fn recovered(
        copies: &[ClusterState],
        unix_seconds: u64,
        coordinator: NodeId,
    ) -> Option<ClusterState> {
        let newest =
            copies.iter().filter(|copy| copy.cluster.is_some()).max_by_key(|copy| copy.changed_at)?;
        let mut state = newest.clone();
        let copies: Vec<&ClusterState> =
            copies.iter().filter(|copy| copy.cluster == newest.cluster).collect();
        let generation = next_generation(&copies, unix_seconds, coordinator);
        let layouts = state.later_layouts.clone();
        for shard in &mut state.shards {
            let known = copies.iter().filter_map(|copy| copy.shard(shard.shard));
            if let Some(newest) = known.max_by_key(|known| known.entry.epoch) {
                shard.entry = newest.entry.clone();
            }
            // Undo a shard count change that stores know of but the recovered metadata does not.
            shard.entry.until =
                shard.entry.until.filter(|until| layouts.iter().any(|next| next.from == *until));
            restart_move(shard, Epoch(generation * AHEAD));
        }
        // Node ids continue their sequence of remainders, which break ties between later recoveries.
        state.next_node.0 = generation * AHEAD + state.next_node.0 % GENERATIONS_PER_SECOND;
        state.next_meta.0 = generation * AHEAD;
        state.changed_at = generation * INDEXES_AHEAD;
        // Stores may have applied tombstones that this copy lacks. Their ids must not be used again.
        state.tombstones.version.revision = state.changed_at;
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

/// Returns the generation of a new recovery. It is far above every counter in `copies`, because the lost members
/// may have issued higher values. The time orders it after earlier recoveries that `copies` do not reflect.
fn next_generation(copies: &[&ClusterState], unix_seconds: u64, coordinator: NodeId) -> u64 {
    let reached = |copy: &&ClusterState| {
        let epochs = copy.shards.iter().map(|shard| shard.entry.epoch.0);
        let counter = epochs.fold(copy.next_node.0.max(copy.next_meta.0), u64::max);
        copy.generation().max(counter / AHEAD)
    };
    let reached_second = copies.iter().map(reached).max().unwrap_or(0) / GENERATIONS_PER_SECOND;
    let second = unix_seconds.min(UNIX_SECONDS_MAX).max(reached_second + 2);
    second * GENERATIONS_PER_SECOND + coordinator.0 % GENERATIONS_PER_SECOND
}

/// Advances the shard to `epoch` and resets any in-progress move to its first step.
fn restart_move(shard: &mut ShardEntry, epoch: Epoch) {
    shard.entry.epoch = epoch;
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
    use oteld_types::{ClusterId, ReplicaId, Window};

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
    fn recovery_merges_newest_state_and_restarts_moves() {
        // One store knows that the move finished, but the newest copy does not.
        let copies = [copy(70, 4, &[1, 2, 3], Some(&[2, 3, 4])), copy(60, 5, &[2, 3, 4], None)];
        let state = ClusterState::recovered(&copies, 1_800_000_000, NodeId(1)).unwrap();
        let ShardEntry { entry, moving, last_move, .. } = &state.shards[0];
        assert_eq!((&entry.old, &entry.new, moving), (&members(&[2, 3, 4]), &None, &None));
        assert_eq!((*last_move, entry.until), (Some(MoveId(5)), None), "no layout begins there");
        assert!(entry.epoch > Epoch(5 + 1000) && state.changed_at >= 1_800_000_000 << 20);

        let state = ClusterState::recovered(&copies[..1], 1_800_000_000, NodeId(1)).unwrap();
        let ShardEntry { entry, moving, .. } = &state.shards[0];
        assert_eq!(moving, &Some(Move { id: MoveId(5), step: MoveStep::Joint }));
        let since: Vec<Epoch> = entry.new.iter().flatten().map(|member| member.since_epoch).collect();
        assert_eq!(since, [Epoch(1), Epoch(1), entry.epoch], "the newcomer has nothing that counts");
        assert_eq!(ClusterState::recovered(&[ClusterState::default()], 1_800_000_000, NodeId(1)), None);
    }

    #[test]
    fn recoveries_are_totally_ordered_in_every_counter() {
        let recover = |copy: &ClusterState, seconds, coordinator| {
            ClusterState::recovered(std::slice::from_ref(copy), seconds, NodeId(coordinator)).unwrap()
        };
        let now = 1_800_000_000;
        let lost = copy(70, 4, &[1, 2, 3], None);
        let next_second = recover(&lost, now + 1, 1);
        let slow_clock = recover(&next_second, 0, 1);
        let fast_clock = recover(&slow_clock, u64::MAX, 1);
        let ordered = [recover(&lost, now, 1), recover(&lost, now, 2), next_second, slow_clock, fast_clock];
        for (earlier, later) in ordered.iter().zip(&ordered[1..]) {
            assert!(later.changed_at >= earlier.changed_at + INDEXES_AHEAD);
            assert!(later.shards[0].entry.epoch.0 >= earlier.shards[0].entry.epoch.0 + AHEAD);
            assert!(later.next_node.0 >= earlier.next_node.0 + AHEAD);
            assert!(later.next_meta.0 >= earlier.next_meta.0 + AHEAD);
        }
    }

    #[test]
    fn confirming_a_configuration_requires_a_joint_quorum() {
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
