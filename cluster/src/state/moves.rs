//! The steps of a shard move, one command each (PROTOCOL, M1 to M6). Every command carries its move id and
//! expected epoch, so retries are idempotent and stale commands are rejected.

use std::collections::{BTreeMap, BTreeSet};

use oteld_types::{Epoch, LogPrefix, MoveId, NodeId, ReplicaId, Shard};

use super::shards::members;
use super::{ClusterState, Loss, Move, MoveStep, ShardEntry};
use crate::command::{Applied, Rejected};
use crate::shard_map::{CatchUpError, Member, majority};

impl ClusterState {
    /// Starts a move by entering a joint configuration of the old and `new` replica sets (PROTOCOL, M1).
    pub(super) fn start_move(
        &mut self,
        shard: Shard,
        expect: Epoch,
        id: MoveId,
        new: &[(NodeId, ReplicaId)],
    ) -> Result<Applied, Rejected> {
        // The move id makes a retried command a no-op, both during and after its move (PROTOCOL, failure 15).
        if self.move_ended(shard, id) {
            return Ok(Applied::Unchanged);
        }
        let current = self.shard(shard).ok_or(Rejected::NoSuchShard(shard))?;
        if let Some(moving) = &current.moving {
            let again = moving.id == id;
            return if again {
                Ok(Applied::Unchanged)
            } else {
                Err(Rejected::ShardBusy { shard, id: moving.id })
            };
        }

        // Validate before any mutation, so that a rejected command leaves the state unchanged.
        let old = current.entry.old.clone();
        self.check_set(new, &old)?;
        let entry = self.shard_at(shard, expect)?;
        let joint = expect.next();
        let new = members(new, joint, &old);
        if same_stores(&new, &old) {
            let reason = "it is the same as the current replica set".to_owned();
            return Err(Rejected::Invalid("the replica set".to_owned(), reason));
        }

        entry.entry.new = Some(new);
        entry.entry.epoch = joint;
        entry.moving = Some(Move { id, step: MoveStep::Joint });
        Ok(Applied::Epoch(joint))
    }

    /// Records the WAL positions at which a moving shard's old replicas stopped accepting writes from earlier
    /// epochs (PROTOCOL, M2).
    ///
    /// Later calls may add replicas, so the move can finish even if one of the first fails. A recorded
    /// position never changes.
    pub(super) fn record_fence(
        &mut self,
        shard: Shard,
        expect: Epoch,
        id: MoveId,
        positions: BTreeMap<ReplicaId, LogPrefix>,
    ) -> Result<Applied, Rejected> {
        if self.move_ended(shard, id) {
            return Ok(Applied::Unchanged);
        }
        let entry = self.moving_at(shard, expect, id)?;
        let old = entry.entry.old.clone();
        let moving = entry.moving.as_mut().ok_or(Rejected::NoSuchMove(id))?;
        let known = match &moving.step {
            MoveStep::Joint => BTreeMap::new(),
            MoveStep::Fenced { positions } => positions.clone(),
        };
        let mut fenced = positions;
        fenced.retain(|replica, _| old.iter().any(|member| member.replica == *replica));
        fenced.extend(known.clone());
        if !majority(&old, |replica| fenced.contains_key(&replica)) {
            return Err(Rejected::NoMajority(
                "too few old replicas have acknowledged the shard move".to_owned(),
            ));
        }
        if fenced == known {
            return Ok(Applied::Unchanged);
        }
        moving.step = MoveStep::Fenced { positions: fenced };
        Ok(Applied::Done)
    }

    /// Finishes a shard move by switching to the new replica set (PROTOCOL, M3 and M4). Every added replica,
    /// and a majority of the new set, must have caught up to the old replicas' recorded WAL positions.
    pub(super) fn finish_move(
        &mut self,
        shard: Shard,
        expect: Epoch,
        id: MoveId,
        holds: &BTreeSet<ReplicaId>,
    ) -> Result<Applied, Rejected> {
        if self.move_ended(shard, id) {
            return Ok(Applied::Unchanged);
        }
        let entry = self.moving_at(shard, expect, id)?;
        if !matches!(&entry.moving, Some(Move { step: MoveStep::Fenced { .. }, .. })) {
            return Err(Rejected::StepMissing(
                "the old replicas have not acknowledged the shard move".to_owned(),
            ));
        }
        entry.entry.check_caught_up(holds).map_err(|behind| match behind {
            CatchUpError::Majority => {
                Rejected::NoMajority("too few target replicas of the shard move have caught up".to_owned())
            }
            CatchUpError::Newcomer(replica) => {
                Rejected::StepMissing(format!("new replica {replica} has not caught up"))
            }
        })?;
        let new = entry.entry.new.clone().unwrap_or_default();
        Ok(end(entry, id, new))
    }

    /// Cancels a move by reverting to the old replica set at a new epoch (PROTOCOL, M6).
    pub(super) fn cancel_move(
        &mut self,
        shard: Shard,
        expect: Epoch,
        id: MoveId,
    ) -> Result<Applied, Rejected> {
        if self.move_ended(shard, id) {
            return Ok(Applied::Unchanged);
        }
        let entry = self.moving_at(shard, expect, id)?;
        let old = entry.entry.old.clone();
        Ok(end(entry, id, old))
    }

    /// Forces a new replica set without fencing or quorum, and records the data loss (PROTOCOL, MOVE).
    ///
    /// `set` must contain only surviving replicas or only new ones. In a mixed set, empty stores would count
    /// as complete and could form a quorum that misses the surviving data.
    pub(super) fn accept_data_loss(
        &mut self,
        shard: Shard,
        expect: Epoch,
        id: MoveId,
        set: &[(NodeId, ReplicaId)],
        lost: String,
    ) -> Result<Applied, Rejected> {
        if self.move_ended(shard, id) {
            return Ok(Applied::Unchanged);
        }
        let current = &self.shard(shard).ok_or(Rejected::NoSuchShard(shard))?.entry;
        let known = current.members();
        let old = current.old.clone();
        self.check_set(set, &known)?;
        let survives = |store: &&(NodeId, ReplicaId)| old.iter().any(|member| member.replica == store.1);
        let survivors = set.iter().filter(survives).count();
        if survivors != 0 && survivors != set.len() {
            let reason =
                "it mixes surviving and new replicas; list only the survivors (more are added later)";
            return Err(Rejected::Invalid("the replica set".to_owned(), reason.to_owned()));
        }
        let entry = self.shard_at(shard, expect)?;
        let set = members(set, expect.next(), &known);
        let gone = |member: &&Member| !set.iter().any(|kept| kept.replica == member.replica);
        let without = known.iter().filter(gone).copied().collect();
        let applied = end(entry, id, set);
        self.losses.push(Loss { shard, epoch: expect.next(), id, without, lost });
        Ok(applied)
    }

    fn moving_at(&mut self, shard: Shard, expect: Epoch, id: MoveId) -> Result<&mut ShardEntry, Rejected> {
        let entry = self.shard_at(shard, expect)?;
        if entry.moving.as_ref().is_some_and(|moving| moving.id == id) {
            Ok(entry)
        } else {
            Err(Rejected::NoSuchMove(id))
        }
    }
}

/// Ends the move `id`, making `set` the shard's only replica set at the next epoch.
fn end(entry: &mut ShardEntry, id: MoveId, set: Vec<Member>) -> Applied {
    entry.entry.epoch = entry.entry.epoch.next();
    entry.entry.old = set;
    entry.entry.new = None;
    entry.moving = None;
    entry.last_move = Some(id);
    Applied::Epoch(entry.entry.epoch)
}

fn same_stores(left: &[Member], right: &[Member]) -> bool {
    let stores = |set: &[Member]| set.iter().map(|member| member.replica).collect::<BTreeSet<_>>();
    stores(left) == stores(right)
}
