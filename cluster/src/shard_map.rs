//! The shard map: each shard's replica set, its quorum rule, and epoch checks for messages
//! (PROTOCOL, E and MOVE).

use std::collections::BTreeSet;

use oteld_types::{Epoch, NodeId, ReplicaId, Shard, Window};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::state::types::ShardEntry;

/// A replica of a shard. It is identified by its store id, so a node that returns with an empty disk is a
/// different replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    pub replica: ReplicaId,
    /// The epoch at which the replica joined the shard's replica set.
    pub since_epoch: Epoch,
}

/// A shard's replica set at one epoch; during a move, a joint configuration of the old and new sets. Each
/// replica persists it to fence off messages with an older epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardConfig {
    pub epoch: Epoch,
    pub old: Vec<Member>,
    /// Target replica set of an in-progress move. If set, the configuration is joint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<Vec<Member>>,
    /// First time window that this shard no longer stores, because a shard count change assigned it to newer
    /// shards (PROTOCOL, LAYOUTS). `None` if the shard has no end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Window>,
}

/// The reason why a shard move cannot finish yet: some target replicas have not caught up with the old
/// replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUpError {
    /// Fewer than a majority of the new replica set have caught up.
    Majority,
    Newcomer(ReplicaId),
}

/// Failure to decode a [`ShardConfig`].
#[derive(Debug, Error)]
#[error("cannot decode the shard configuration: {0}")]
pub struct DecodeConfigError(#[from] rmp_serde::decode::Error);

impl ShardConfig {
    /// Serializes the configuration as MessagePack with named fields, the format used on disk and in RPCs.
    pub fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("serializing a shard configuration cannot fail")
    }

    /// Deserializes the output of [`ShardConfig::encode`], ignoring unknown fields.
    ///
    /// # Errors
    /// If `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Result<ShardConfig, DecodeConfigError> {
        Ok(rmp_serde::from_slice(bytes)?)
    }

    /// Returns the union of the old and new replica sets, sorted by store id.
    pub fn members(&self) -> Vec<Member> {
        let mut members: Vec<Member> = self.old.iter().chain(self.new.iter().flatten()).copied().collect();
        members.sort_by_key(|member| (member.replica, member.since_epoch));
        members.dedup_by_key(|member| member.replica);
        members
    }

    /// Returns the sorted ids of [`ShardConfig::members`]. They are equal for all shards on the same stores, regardless
    /// of the epochs at which these joined.
    pub fn replicas(&self) -> Vec<ReplicaId> {
        self.members().iter().map(|member| member.replica).collect()
    }

    /// Returns whether `replica` is only in the new replica set, and may thus lack acknowledged rows.
    pub fn is_joining(&self, replica: ReplicaId) -> bool {
        self.has(replica) && self.old.iter().all(|member| member.replica != replica)
    }

    /// Returns whether `replica` is in the old or the new replica set.
    pub fn has(&self, replica: ReplicaId) -> bool {
        self.old.iter().chain(self.new.iter().flatten()).any(|member| member.replica == replica)
    }

    /// Returns whether this is a joint configuration, meaning that a move is in progress.
    pub fn is_joint(&self) -> bool {
        self.new.is_some()
    }

    /// Returns whether the shard accepts rows with this event time, that is, whether the time is before
    /// `until`.
    pub fn accepts_time(&self, time_unix_nano: u64) -> bool {
        self.until.is_none_or(|until| Window::of(time_unix_nano) < until)
    }

    /// Checks that a shard move may finish (PROTOCOL, M3). `holds` lists the replicas that have all writes
    /// from before the move. It must include every added replica and a majority of the new replica set.
    ///
    /// # Errors
    /// The condition that is not met.
    pub fn check_caught_up(&self, holds: &BTreeSet<ReplicaId>) -> Result<(), CatchUpError> {
        let new = self.new.as_deref().unwrap_or_default();
        // Check retained replicas too: when a set shrinks, they may lack writes that the departing ones
        // acknowledged.
        if !majority(new, |replica| holds.contains(&replica)) && !oteld_env::mutant("kept-members-not-asked")
        {
            return Err(CatchUpError::Majority);
        }
        match new.iter().find(|member| self.is_joining(member.replica) && !holds.contains(&member.replica)) {
            Some(member) => Err(CatchUpError::Newcomer(member.replica)),
            None => Ok(()),
        }
    }

    /// Returns the quorum rule of this shard configuration.
    pub fn quorum(&self) -> Quorum<'_> {
        Quorum(self)
    }
}

/// Decides whether a set of replicas is a quorum of a shard. The specification calls this `Q(e, S)`
/// (PROTOCOL, STATE).
#[derive(Clone, Copy, Debug)]
pub struct Quorum<'a>(&'a ShardConfig);

impl Quorum<'_> {
    /// Returns whether `stores` includes a majority of the old replica set and, during a move, of the new set
    /// too.
    pub fn is_reached(&self, stores: &BTreeSet<ReplicaId>) -> bool {
        majority(&self.0.old, |replica| stores.contains(&replica))
            && self.0.new.as_ref().is_none_or(|new| {
                majority(new, |replica| stores.contains(&replica))
                    || oteld_env::mutant("joint-quorum-of-the-old-set")
            })
    }

    /// Returns whether a quorum can still be reached without the stores in `failed`.
    pub fn is_possible_without(&self, failed: &BTreeSet<ReplicaId>) -> bool {
        majority(&self.0.old, |replica| !failed.contains(&replica))
            && self.0.new.as_ref().is_none_or(|new| majority(new, |replica| !failed.contains(&replica)))
    }
}

/// Returns whether `in_favour` is true for more than half of the replicas in `set`. False for an empty set.
pub fn majority(set: &[Member], in_favour: impl Fn(ReplicaId) -> bool) -> bool {
    let is_first =
        |(at, member): &(usize, &Member)| set[..*at].iter().all(|other| other.replica != member.replica);
    let distinct = set.iter().enumerate().filter(is_first);
    2 * distinct.clone().filter(|(_, member)| in_favour(member.replica)).count() > distinct.count()
}

/// Result of comparing a message's shard epoch or configuration with the receiver's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// The epochs match and the receiver is a replica of the shard: process the message.
    Ok,
    /// The message has an older epoch (PROTOCOL, E2): reject it and respond with the local configuration.
    Stale,
    /// The message has a newer epoch (PROTOCOL, E3): persist its configuration, then check again.
    Adopt,
    /// The epochs match but the receiver is not a replica of the shard (PROTOCOL, E4): reject the message.
    NotMember,
    /// The epochs match but the configurations differ, which is impossible within one cluster: reject the
    /// message and log an error.
    Conflict,
}

/// Compares a message's epoch with the receiver's shard configuration `own`, if it has one. The higher epoch
/// wins.
pub fn check_epoch(message: Epoch, own: Option<&ShardConfig>, receiver: ReplicaId) -> Check {
    let Some(own) = own else { return Check::Adopt };
    match message.cmp(&own.epoch) {
        std::cmp::Ordering::Less => Check::Stale,
        std::cmp::Ordering::Greater => Check::Adopt,
        std::cmp::Ordering::Equal if !own.has(receiver) => Check::NotMember,
        std::cmp::Ordering::Equal => Check::Ok,
    }
}

/// Like [`check_epoch`], for a message that carries the full shard configuration, so it also detects
/// conflicts.
pub fn check_config(message: &ShardConfig, own: Option<&ShardConfig>, receiver: ReplicaId) -> Check {
    match own {
        Some(own) if own.epoch == message.epoch && own != message => Check::Conflict,
        own => check_epoch(message.epoch, own, receiver),
    }
}

/// Counts replica acknowledgements of a write to one shard. All must be for the same epoch; a newer
/// configuration resets the count (PROTOCOL, F1 and F2).
#[derive(Clone, Debug)]
pub struct Tally {
    entry: ShardConfig,
    acknowledged: BTreeSet<ReplicaId>,
}

impl Tally {
    pub fn new(entry: ShardConfig) -> Self {
        Tally { entry, acknowledged: BTreeSet::new() }
    }

    pub fn entry(&self) -> &ShardConfig {
        &self.entry
    }

    /// Records an acknowledgement, ignoring other epochs and non-members. Returns whether the write has a
    /// quorum.
    pub fn acknowledge(&mut self, epoch: Epoch, replica: ReplicaId) -> bool {
        if epoch == self.entry.epoch && self.entry.has(replica) {
            let is_new = self.acknowledged.insert(replica);
            if !is_new && oteld_env::mutant("same-replica-counted-twice") {
                let others = self.entry.members().into_iter().map(|member| member.replica);
                self.acknowledged.extend(others.filter(|other| *other != replica).take(1));
            }
        }
        self.is_complete()
    }

    /// True when a quorum has acknowledged.
    pub fn is_complete(&self) -> bool {
        self.entry.quorum().is_reached(&self.acknowledged)
            || !self.acknowledged.is_empty() && oteld_env::mutant("quorum-of-one")
    }

    /// If the shard configuration `entry` is newer, switches to it, discards the acknowledgements counted so
    /// far and returns true.
    pub fn adopt(&mut self, entry: &ShardConfig) -> bool {
        if entry.epoch <= self.entry.epoch {
            return false;
        }
        self.entry = entry.clone();
        if self.acknowledged.is_empty() || !oteld_env::mutant("epochs-mixed") {
            self.acknowledged.clear();
        }
        true
    }
}

/// A node's cache of all shard configurations, updated from the cluster metadata and from stale-epoch
/// responses.
#[derive(Clone, Debug, Default)]
pub struct ShardMap(Vec<Option<ShardConfig>>);

impl ShardMap {
    /// Returns the configuration of `shard`, or `None` if the shard is unknown.
    pub fn entry(&self, shard: Shard) -> Option<&ShardConfig> {
        self.0.get(shard.0 as usize)?.as_ref()
    }

    /// The number of shards; 0 until a new cluster has assigned its shards to nodes.
    pub fn len(&self) -> u32 {
        self.0.len() as u32
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Shard, &ShardConfig)> {
        (0..).map(Shard).zip(&self.0).filter_map(|(shard, entry)| Some((shard, entry.as_ref()?)))
    }

    /// Stores the configuration `entry` if it is newer than the cached one, and returns whether it was.
    /// Unknown shards are ignored, because only the cluster metadata determines the shard count.
    pub fn adopt(&mut self, shard: Shard, entry: &ShardConfig) -> bool {
        let Some(slot) = self.0.get_mut(shard.0 as usize) else { return false };
        if slot.as_ref().is_some_and(|known| known.epoch >= entry.epoch) {
            return false;
        }
        *slot = Some(entry.clone());
        true
    }

    /// Merges shard configurations from the cluster metadata, keeping the higher epoch for each shard.
    pub fn adopt_state(&mut self, shards: &[ShardEntry]) {
        if shards.len() > self.0.len() {
            self.0.resize(shards.len(), None);
        }
        for shard in shards {
            self.adopt(shard.shard, &shard.entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn set(replicas: &[u128]) -> Vec<Member> {
        let member = |&replica: &u128| Member {
            node: NodeId(replica as u64),
            replica: ReplicaId(replica),
            since_epoch: Epoch(1),
        };
        replicas.iter().map(member).collect()
    }

    fn entry(epoch: u64, old: &[u128], new: Option<&[u128]>) -> ShardConfig {
        ShardConfig { epoch: Epoch(epoch), old: set(old), new: new.map(set), until: None }
    }

    fn stores(replicas: &[u128]) -> BTreeSet<ReplicaId> {
        replicas.iter().copied().map(ReplicaId).collect()
    }

    #[test]
    fn a_quorum_is_a_majority_of_every_set() {
        let plain = entry(1, &[1, 2, 3], None);
        let joint = entry(2, &[1, 2, 3], Some(&[1, 4, 5]));
        let shrinking = entry(2, &[1, 2, 3, 4, 5], Some(&[1, 2, 3]));
        for (entry, held, expected) in [
            (&plain, &[1, 2][..], true),
            (&plain, &[1], false),
            (&plain, &[1, 9], false),
            (&plain, &[], false),
            (&joint, &[1, 2], false),
            (&joint, &[1, 2, 4], true),
            (&joint, &[4, 5, 1], false),
            (&joint, &[2, 3, 4, 5], true),
            (&shrinking, &[1, 4, 5], false),
            (&shrinking, &[1, 2, 5], true),
            (&entry(1, &[], None), &[1], false),
            (&entry(1, &[1, 1, 2], None), &[1], false),
        ] {
            assert_eq!(entry.quorum().is_reached(&stores(held)), expected, "{entry:?} with {held:?}");
        }
    }

    #[test]
    fn the_greatest_epoch_wins() {
        let old = entry(3, &[1, 2, 3], None);
        let new = entry(4, &[2, 3, 4], None);
        let me = ReplicaId(1);
        assert_eq!(check_config(&old, None, me), Check::Adopt);
        assert_eq!(check_config(&old, Some(&old), me), Check::Ok);
        assert_eq!(check_config(&old, Some(&new), me), Check::Stale);
        assert_eq!(check_config(&new, Some(&old), me), Check::Adopt);
        assert_eq!(check_config(&new, Some(&new), me), Check::NotMember);
        assert_eq!(check_config(&entry(4, &[1], None), Some(&new), me), Check::Conflict);
    }

    #[test]
    fn acknowledgements_of_two_epochs_do_not_mix() {
        let mut tally = Tally::new(entry(1, &[1, 2, 3], None));
        assert!(!tally.acknowledge(Epoch(1), ReplicaId(1)));
        assert!(!tally.acknowledge(Epoch(1), ReplicaId(1)), "the same store counts once");
        assert!(tally.adopt(&entry(2, &[1, 2, 3], Some(&[1, 2, 4]))));
        assert!(!tally.acknowledge(Epoch(1), ReplicaId(2)), "an acknowledgement of the old epoch");
        assert!(!tally.acknowledge(Epoch(2), ReplicaId(2)));
        assert!(!tally.acknowledge(Epoch(2), ReplicaId(9)), "a stranger");
        assert!(tally.acknowledge(Epoch(2), ReplicaId(1)));
        assert!(!tally.adopt(&entry(2, &[1], None)), "an entry that is not newer");
    }

    #[test]
    fn shard_configurations_round_trip() {
        let entry = entry(7, &[1, 2, 3], Some(&[2, 3, 4]));
        assert_eq!(ShardConfig::decode(&entry.encode()).expect("decodes"), entry);
        assert!(ShardConfig::decode(b"nonsense").is_err());
    }

    proptest! {
        #[test]
        fn quorums_of_one_configuration_intersect(
            old in prop::collection::btree_set(0u128..8, 1..6),
            new in prop::option::of(prop::collection::btree_set(0u128..8, 1..6)),
            left in prop::collection::btree_set(0u128..8, 0..8),
            right in prop::collection::btree_set(0u128..8, 0..8),
        ) {
            let old: Vec<u128> = old.into_iter().collect();
            let new: Option<Vec<u128>> = new.map(|new| new.into_iter().collect());
            let entry = entry(1, &old, new.as_deref());
            let ids = |set: &BTreeSet<u128>| set.iter().copied().map(ReplicaId).collect::<BTreeSet<_>>();
            let left = ids(&left);
            let right = ids(&right);
            let quorum = entry.quorum();
            if quorum.is_reached(&left) && quorum.is_reached(&right) {
                prop_assert!(left.intersection(&right).any(|replica| entry.has(*replica)));
            }
        }

        #[test]
        fn quorum_is_possible_iff_remaining_replicas_form_one(
            old in prop::collection::btree_set(0u128..8, 1..6),
            new in prop::option::of(prop::collection::btree_set(0u128..8, 1..6)),
            failed in prop::collection::btree_set(0u128..8, 0..8),
        ) {
            let old: Vec<u128> = old.into_iter().collect();
            let new: Option<Vec<u128>> = new.map(|new| new.into_iter().collect());
            let entry = entry(1, &old, new.as_deref());
            let failed: BTreeSet<ReplicaId> = failed.into_iter().map(ReplicaId).collect();
            let others = (0..8).map(ReplicaId).filter(|replica| !failed.contains(replica)).collect();
            prop_assert_eq!(entry.quorum().is_possible_without(&failed), entry.quorum().is_reached(&others));
        }

        #[test]
        fn shard_map_never_regresses(epochs in prop::collection::vec(0u64..20, 1..20)) {
            let mut map = ShardMap(vec![None]);
            let mut greatest = None;
            for epoch in epochs {
                let newer = greatest.is_none_or(|known| epoch > known);
                prop_assert_eq!(map.adopt(Shard(0), &entry(epoch, &[1], None)), newer);
                greatest = greatest.max(Some(epoch));
                prop_assert_eq!(map.entry(Shard(0)).map(|entry| entry.epoch.0), greatest);
            }
        }
    }
}
