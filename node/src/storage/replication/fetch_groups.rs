//! Fetch groups: sets of shards tailed together from one peer. Newly assigned shards start at the beginning
//! of the peer's WAL, so they get a separate group and do not delay shards that are caught up.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::Shard;

/// Maps each shard to the epoch at which this store became its replica.
pub type Memberships = BTreeMap<Shard, u64>;

/// How far a fetch group (shards that are replicated together) has read the peer's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupState {
    /// Nothing was fetched yet, so restarting the group loses no work.
    #[default]
    New,
    Behind,
    /// The group has replicated the peer's entire WAL.
    CaughtUp,
}

/// Which WAL replication tasks to keep, stop and start for one peer. Each task serves one group of shards.
#[derive(Debug, PartialEq, Eq)]
pub struct GroupPlan {
    /// For each running group, whether it keeps running.
    pub keep: Vec<bool>,
    /// The shard groups that need a new replication task.
    pub start: Vec<Memberships>,
}

/// Groups the `wanted` shards into tasks that tail one peer's WAL. `running` has the shards and the state of each group,
/// and whether it is for joining shards.
///
/// The shards that this store is `joining` never share a group with the others. Their copy can take hours, and the
/// others would fail their read barriers with this peer meanwhile.
pub fn arrange(
    wanted: &Memberships,
    joining: &BTreeSet<Shard>,
    running: &[(&Memberships, GroupState, bool)],
) -> GroupPlan {
    let mut plan = GroupPlan { keep: vec![false; running.len()], start: Vec::new() };
    for is_joining in [false, true] {
        let mut wanted = wanted.clone();
        wanted.retain(|shard, _| joining.contains(shard) == is_joining);
        let groups = running.iter().enumerate().filter(|(_, (.., kind))| *kind == is_joining);
        let (indices, groups): (Vec<_>, Vec<_>) =
            groups.map(|(index, &(shards, state, _))| (index, (shards, state))).unzip();
        let GroupPlan { keep, start } = arrange_kind(&wanted, &groups);
        indices.into_iter().zip(keep).for_each(|(index, keep)| plan.keep[index] = keep);
        plan.start.extend(start);
    }
    plan
}

/// Caught-up groups are merged, and lagging groups continue separately. All new shards share one group, so that they
/// need only one snapshot.
fn arrange_kind(wanted: &Memberships, running: &[(&Memberships, GroupState)]) -> GroupPlan {
    let is_wanted = |(shard, since): &(&Shard, &u64)| wanted.get(shard) == Some(since);
    let stays_whole = |group: &Memberships| group.iter().all(|held| is_wanted(&held));
    let rest_of = |group: &Memberships| -> Memberships {
        group.iter().filter(is_wanted).map(|(shard, since)| (*shard, *since)).collect()
    };
    let is_untailed =
        |held: &(&Shard, &u64)| !running.iter().any(|(group, _)| group.get(held.0) == Some(held.1));
    let untailed: Memberships =
        wanted.iter().filter(is_untailed).map(|(shard, since)| (*shard, *since)).collect();
    let all = |standing| running.iter().filter(move |(_, of)| *of == standing).map(|(group, _)| *group);
    let goes_on = |standing| all(standing).count() == 1 && all(standing).all(stays_whole);
    let level_goes_on = goes_on(GroupState::CaughtUp);
    let new_goes_on = goes_on(GroupState::New) && untailed.is_empty();
    let keeps = |(group, standing): &(&Memberships, GroupState)| match standing {
        GroupState::CaughtUp => level_goes_on,
        GroupState::New => new_goes_on,
        GroupState::Behind => stays_whole(group),
    };
    let keep: Vec<bool> = running.iter().map(keeps).collect();
    let mut start = Vec::new();
    if !level_goes_on {
        start.push(all(GroupState::CaughtUp).flat_map(rest_of).collect());
    }
    start.extend(all(GroupState::Behind).filter(|group| !stays_whole(group)).map(rest_of));
    if !new_goes_on {
        start.push(all(GroupState::New).flat_map(rest_of).chain(untailed).collect());
    }
    start.retain(|group: &Memberships| !group.is_empty());
    GroupPlan { keep, start }
}

#[cfg(test)]
mod tests {
    use super::GroupState::{Behind, CaughtUp, New};
    use super::*;

    fn held(shards: &[(u32, u64)]) -> Memberships {
        shards.iter().map(|(shard, since)| (Shard(*shard), *since)).collect()
    }

    #[test]
    fn complete_shards_do_not_wait_for_joining_ones() {
        let both = held(&[(1, 2), (2, 4)]);
        let apart = vec![held(&[(1, 2)]), held(&[(2, 4)])];
        let plan = |running: &[_]| arrange(&both, &[Shard(2)].into(), running);
        assert_eq!(plan(&[]).start, apart);
        // The move of shard 1 has finished with the help of other peers.
        assert_eq!(plan(&[(&both, Behind, true)]), GroupPlan { keep: vec![false], start: apart.clone() });
        let running = [(&apart[1], Behind, true), (&apart[0], New, false)];
        assert_eq!(plan(&running), GroupPlan { keep: vec![true, true], start: vec![] });
    }

    #[test]
    fn new_shards_are_fetched_separately_until_caught_up() {
        let old = held(&[(1, 1), (2, 1)]);
        let new = held(&[(3, 5)]);
        let both = held(&[(1, 1), (2, 1), (3, 5)]);
        let rejoined = held(&[(1, 1), (2, 7)]);
        let without = held(&[(1, 1)]);
        let newer = held(&[(4, 6)]);
        let all = held(&[(1, 1), (2, 1), (3, 5), (4, 6)]);
        let none = Memberships::new();
        for (wanted, running, keep, start) in [
            (&old, vec![], vec![], vec![&old]),
            (&old, vec![(&old, CaughtUp)], vec![true], vec![]),
            (&old, vec![(&old, Behind)], vec![true], vec![]),
            (&old, vec![(&old, New)], vec![true], vec![]),
            (&both, vec![(&old, CaughtUp)], vec![true], vec![&new]),
            (&both, vec![(&old, CaughtUp), (&new, Behind)], vec![true, true], vec![]),
            (&both, vec![(&old, CaughtUp), (&new, CaughtUp)], vec![false, false], vec![&both]),
            (&all, vec![(&old, CaughtUp), (&new, New)], vec![true, false], vec![&held(&[(3, 5), (4, 6)])]),
            (&all, vec![(&old, CaughtUp), (&new, Behind)], vec![true, true], vec![&newer]),
            (&both, vec![(&old, New), (&new, New)], vec![false, false], vec![&both]),
            (&old, vec![(&both, CaughtUp)], vec![false], vec![&old]),
            (&old, vec![(&both, Behind)], vec![false], vec![&old]),
            (&old, vec![(&both, New)], vec![false], vec![&old]),
            (&rejoined, vec![(&old, CaughtUp)], vec![false], vec![&without, &held(&[(2, 7)])]),
            (&none, vec![(&old, CaughtUp), (&new, Behind), (&newer, New)], vec![false; 3], vec![]),
        ] {
            let expected = GroupPlan { keep, start: start.into_iter().cloned().collect() };
            assert_eq!(arrange_kind(wanted, &running), expected, "{wanted:?} of {running:?}");
        }
    }
}
