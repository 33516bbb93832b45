//! Pure decision logic of a shard move: which replicas to contact, and which command their responses allow.

use std::collections::BTreeSet;

use oteld_cluster::command::Command;
use oteld_cluster::shard_map::{Member, majority};
use oteld_cluster::state::{Move, MoveStep, ShardEntry};
use oteld_types::ReplicaId;

use crate::peers::positions::Positions;

/// The replicas to contact next for a moving shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingSteps {
    /// Old replicas that must still adopt the joint configuration and report their WAL position
    /// (PROTOCOL, M2).
    pub fence: BTreeSet<Member>,
    /// Replicas in the move's target set, to be polled until they have all writes from before the move
    /// (PROTOCOL, M3).
    pub holds: BTreeSet<Member>,
    /// The WAL positions at which the old replicas stopped accepting the previous epoch. The new replicas
    /// must catch up to them.
    pub positions: Positions,
}

/// Responses for one moving shard: the old replicas' WAL positions at the epoch change, and which new
/// replicas have caught up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveResponses {
    pub fenced: Positions,
    pub holds: BTreeSet<ReplicaId>,
}

/// Returns the replicas to contact next; empty if the shard is not moving.
///
/// A move needs WAL positions from only a majority of the old replicas. The rest are still contacted, so that
/// the move can finish if one of that majority is lost.
pub fn pending_steps(shard: &ShardEntry) -> PendingSteps {
    let (Some(moving), Some(new)) = (&shard.moving, &shard.entry.new) else { return PendingSteps::default() };
    let positions = positions(moving);
    let unfenced = shard.entry.old.iter().filter(|member| !positions.contains_key(&member.replica));
    let is_fenced = matches!(moving.step, MoveStep::Fenced { .. });
    let holds = if is_fenced { new.iter().copied().collect() } else { BTreeSet::new() };
    PendingSteps { fence: unfenced.copied().collect(), holds, positions }
}

/// Returns the command that advances the move, if the replicas' responses allow one.
pub fn next_command(shard: &ShardEntry, answers: &MoveResponses) -> Option<Command> {
    let moving = shard.moving.as_ref()?;
    let shard_id = shard.shard;
    let expect = shard.entry.epoch;
    let id = moving.id;
    let known = positions(moving);
    if matches!(moving.step, MoveStep::Fenced { .. }) && shard.entry.check_caught_up(&answers.holds).is_ok() {
        return Some(Command::FinishMove { shard: shard_id, expect, id, holds: answers.holds.clone() });
    }
    let mut positions = answers.fenced.clone();
    positions.extend(known.clone());
    let fenced = majority(&shard.entry.old, |replica| positions.contains_key(&replica));
    (fenced && positions != known).then_some(Command::RecordFence { shard: shard_id, expect, id, positions })
}

fn positions(moving: &Move) -> Positions {
    match &moving.step {
        MoveStep::Joint => Positions::new(),
        MoveStep::Fenced { positions } => positions.clone(),
    }
}

#[cfg(test)]
mod tests {
    use oteld_cluster::shard_map::ShardConfig;
    use oteld_types::{Epoch, LogPrefix, MoveId, NodeId, Shard};

    use super::*;

    fn set(replicas: &[u128]) -> Vec<Member> {
        let member = |&replica: &u128| Member {
            node: NodeId(replica as u64),
            replica: ReplicaId(replica),
            since_epoch: Epoch(1),
        };
        replicas.iter().map(member).collect()
    }

    fn ids(replicas: &[u128]) -> BTreeSet<ReplicaId> {
        replicas.iter().copied().map(ReplicaId).collect()
    }

    fn at(replicas: &[u128]) -> Positions {
        replicas
            .iter()
            .map(|r| (ReplicaId(*r), LogPrefix { boot: 1, nonce: 2, sequence: *r as u64 }))
            .collect()
    }

    fn shard(old: &[u128], new: &[u128], fenced: Option<&[u128]>) -> ShardEntry {
        let step = fenced.map_or(MoveStep::Joint, |fenced| MoveStep::Fenced { positions: at(fenced) });
        ShardEntry {
            shard: Shard(3),
            entry: ShardConfig { epoch: Epoch(7), old: set(old), new: Some(set(new)), until: None },
            moving: Some(Move { id: MoveId(9), step }),
            last_move: None,
        }
    }

    const OLD: &[u128] = &[1, 2, 3];
    const NEW: &[u128] = &[1, 2, 4];

    #[test]
    fn fencing_continues_while_new_members_catch_up() {
        for (fenced, fence, holds) in [
            (None, &[1, 2, 3][..], &[][..]),
            (Some(&[1, 2][..]), &[3], &[1, 2, 4]),
            (Some(&[1, 2, 3]), &[], &[1, 2, 4]),
        ] {
            let asks = pending_steps(&shard(OLD, NEW, fenced));
            let replicas = |set: &BTreeSet<Member>| set.iter().map(|m| m.replica).collect::<BTreeSet<_>>();
            assert_eq!(
                (replicas(&asks.fence), replicas(&asks.holds)),
                (ids(fence), ids(holds)),
                "{fenced:?}"
            );
        }
        let idle = ShardEntry { moving: None, ..shard(OLD, NEW, None) };
        assert_eq!(pending_steps(&idle), PendingSteps::default());
    }

    #[test]
    fn move_advances_once_enough_members_respond() {
        #[derive(Debug, PartialEq)]
        enum Step {
            None,
            Fence(&'static [u128]),
            Finish,
        }
        for (old, new, known, fenced, holds, expected) in [
            (OLD, NEW, None, &[][..], &[][..], Step::None),
            (OLD, NEW, None, &[1], &[], Step::None),
            (OLD, NEW, None, &[1, 4], &[], Step::None),
            (OLD, NEW, None, &[1, 3], &[], Step::Fence(&[1, 3])),
            (OLD, NEW, None, &[1, 3], &[1, 2, 4], Step::Fence(&[1, 3])),
            (OLD, NEW, Some(&[1, 2][..]), &[], &[1, 2], Step::None),
            (OLD, NEW, Some(&[1, 2]), &[3], &[1, 2], Step::Fence(&[1, 2, 3])),
            (OLD, NEW, Some(&[1, 2]), &[], &[4], Step::None),
            (OLD, NEW, Some(&[1, 2]), &[], &[2, 4], Step::Finish),
            (OLD, NEW, Some(&[1, 2]), &[3], &[1, 2, 4], Step::Finish),
            // From 5 to 3 without new replicas: a majority of the remaining ones must still catch up.
            (&[1, 2, 3, 4, 5], &[1, 2, 3], Some(&[1, 2, 3]), &[], &[1], Step::None),
            (&[1, 2, 3, 4, 5], &[1, 2, 3], Some(&[1, 2, 3]), &[], &[1, 2], Step::Finish),
            // Both new replicas must catch up, even if one would complete a majority.
            (&[1], &[1, 5, 6], Some(&[1]), &[], &[1, 5], Step::None),
            (&[1], &[1, 5, 6], Some(&[1]), &[], &[5, 6], Step::Finish),
        ] {
            let answers = MoveResponses { fenced: at(fenced), holds: ids(holds) };
            let command = next_command(&shard(old, new, known), &answers);
            let common = (Shard(3), Epoch(7), MoveId(9));
            match (command, &expected) {
                (None, Step::None) => {}
                (Some(Command::RecordFence { shard, expect, id, positions }), Step::Fence(fenced)) => {
                    assert_eq!(((shard, expect, id), positions), (common, at(fenced)));
                }
                (Some(Command::FinishMove { shard, expect, id, holds: held }), Step::Finish) => {
                    assert_eq!(((shard, expect, id), held), (common, ids(holds)));
                }
                (command, expected) => panic!("{command:?} is not {expected:?}: {known:?} {answers:?}"),
            }
        }
    }
}
