//! Log gaps: stored rows that have no entry in the replication log, and how peers still get them
//! (PROTOCOL, T1 and T2).
//!
//! A peer's cursor asserts that, for one shard, the peer durably holds **everything this store held at that
//! log position**. The peer pulls most of that data from the log, but three kinds of rows have no entries.
//!
//! # Truncated entries
//! These rows are in segments. A peer needs a snapshot if its cursor precedes the truncation point of a shard
//! that it requests. Truncation is tracked per shard, so a recently acquired shard can be tailed from its
//! beginning, however old the log is.
//!
//! # Installed rows
//! These rows came from a snapshot of a third replica `o`, taken when `o`'s log ended at `held`. An install
//! gets a dedicated position `m` and records its source. A peer may advance past `m` once its cursor for `o`
//! has reached `held`, because it then has everything that was installed. So may `o` itself.
//!
//! That does not hold if `o` dropped the shard after `held` and rejoined, since its log then describes only
//! its new data. The record therefore includes the epoch at which `o` became a replica, which the peer
//! checks. A peer that cannot prove that it has the rows takes a snapshot of this store.
//!
//! The rows, position `m` and the record are committed in one manifest and published atomically, so:
//! - a scan that sees the rows is pinned at `m` or later, and making it durable on a quorum (PROTOCOL, R3)
//!   makes peers reach `m`;
//! - a crash preserves all of them or none, and an uncommitted position is never visible.
//!
//! Peers cannot deadlock, because a record refers only to data older than itself.
//!
//! # Uploaded rows
//! A restore uploads a segment to every replica, under one request id. The install records that id, and a peer may
//! advance past it once it has the id too. Otherwise it takes a snapshot.
//!
//! # Why not a snapshot for every peer
//! Moving one shard would make every peer compare all the shards it has in common with this store, while
//! queries wait. At a few moves per minute, the peers would never catch up.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::{Shard, Signal, Window};
use oteld_types::{LogPosition, LogPrefix, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::segment::AppliedId;

/// The origin of an installed snapshot: the replica that sent it, that replica's log position, and the
/// shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub replica: ReplicaId,
    /// End of the source replica's log when the snapshot was taken.
    pub held: LogPrefix,
    /// The installed shards, each with the epoch at which the snapshot's sender joined the shard's replica
    /// set.
    pub shards: BTreeMap<Shard, u64>,
}

/// Identifies the rows of an uploaded segment: one request, with a part for each of the segment's shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadId {
    pub signal: Signal,
    pub window: Window,
    /// All requests of one restore have the same digest.
    pub applied: AppliedId,
}

/// Where installed segments came from. A peer uses it to prove that it has the same rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallOrigin {
    Snapshot(Source),
    Upload(UploadId),
}

impl InstallOrigin {
    fn shards(&self) -> Vec<Shard> {
        match self {
            InstallOrigin::Snapshot(source) => source.shards.keys().copied().collect(),
            InstallOrigin::Upload(upload) => upload.applied.shards.clone(),
        }
    }

    /// Removes the shards that `keep` rejects, and returns whether any remain.
    fn retain_shards(&mut self, keep: impl Fn(&Shard) -> bool) -> bool {
        match self {
            InstallOrigin::Snapshot(source) => source.shards.retain(|shard, _| keep(shard)),
            InstallOrigin::Upload(upload) => upload.applied.shards.retain(keep),
        }
        !self.shards().is_empty()
    }
}

/// The record of an install, which adds rows at one log position without log entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InstallRecord {
    pub position: LogPosition,
    pub origin: InstallOrigin,
}

/// An install as reported to a tailing peer, restricted to the shards that the peer requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailInstall {
    /// The end of the installing store's log just before the install.
    pub before: LogPrefix,
    pub origin: InstallOrigin,
}

/// Tracks the stored rows that have no replication log entries, because of truncation or snapshot installs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogGaps {
    /// The position up to which the log is truncated for all shards.
    pub gone: LogPosition,
    /// The position up to which the log is truncated for each individual shard.
    pub gone_of: BTreeMap<Shard, LogPosition>,
    /// Installs, in position order.
    pub installs: Vec<InstallRecord>,
}

impl LogGaps {
    /// Returns true if any entries of `shards` after position `after` have been truncated.
    pub(crate) fn is_truncated(&self, after: LogPosition, shards: &BTreeSet<Shard>) -> bool {
        after < self.gone
            || shards.iter().any(|shard| self.gone_of.get(shard).is_some_and(|gone| after < *gone))
    }

    /// Returns the snapshot installs of `shards` with positions in `(after, to]`.
    pub(crate) fn installs_between(
        &self,
        after: LogPosition,
        to: LogPosition,
        shards: &BTreeSet<Shard>,
    ) -> Vec<InstallRecord> {
        let passed =
            self.installs.iter().filter(|install| after < install.position && install.position <= to);
        let mut passed: Vec<_> = passed.cloned().collect();
        passed.retain_mut(|install| install.origin.retain_shards(|shard| shards.contains(shard)));
        passed
    }

    /// Records a truncation up to `end` that removed entries of `shards`.
    pub(crate) fn truncate_to(&mut self, end: LogPosition, shards: &BTreeSet<Shard>) {
        let mut raise = |shard: &Shard| {
            let gone = self.gone_of.entry(*shard).or_default();
            *gone = end.max(*gone);
        };
        shards.iter().for_each(&mut raise);
        let installed = self.installs.iter().filter(|install| install.position <= end);
        installed.flat_map(|install| install.origin.shards()).for_each(|shard| raise(&shard));
        self.installs.retain(|install| install.position > end);
    }

    /// Records a truncation up to `start` for all shards. Used when the affected shards are unknown.
    pub(crate) fn truncate_all(&mut self, start: LogPosition) {
        self.gone = start.max(self.gone);
        self.installs.retain(|install| install.position > start);
    }

    /// Forgets the log truncations and snapshot installs of `shards`. Call when the shards are dropped and no
    /// longer served to peers.
    pub(crate) fn drop_shards(&mut self, shards: &BTreeSet<Shard>) {
        self.gone_of.retain(|shard, _| !shards.contains(shard));
        self.installs.retain_mut(|install| install.origin.retain_shards(|shard| !shards.contains(shard)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(n: u64) -> LogPosition {
        LogPosition { boot: 1, sequence: n }
    }

    fn shards(shards: &[u32]) -> BTreeSet<Shard> {
        shards.iter().copied().map(Shard).collect()
    }

    fn install(n: u64, of: &[u32]) -> InstallRecord {
        let shards = of.iter().map(|shard| (Shard(*shard), 1)).collect();
        let source = Source { replica: ReplicaId(n.into()), held: at(9).in_boot(1), shards };
        InstallRecord { position: at(n), origin: InstallOrigin::Snapshot(source) }
    }

    #[test]
    fn truncation_affects_only_shards_with_truncated_entries() {
        let mut gaps =
            LogGaps { installs: vec![install(3, &[1, 2]), install(6, &[2])], ..LogGaps::default() };
        assert!(!gaps.is_truncated(at(0), &shards(&[1, 2, 3])));
        gaps.truncate_to(at(5), &shards(&[3]));
        for (after, of, gone) in
            [(0, 1, true), (4, 2, true), (5, 2, false), (4, 3, true), (5, 3, false), (0, 4, false)]
        {
            assert_eq!(gaps.is_truncated(at(after), &shards(&[of])), gone, "shard {of} after {after}");
        }
        assert!(gaps.is_truncated(at(0), &shards(&[4, 3])), "one is enough");
        assert_eq!(gaps.installs, [install(6, &[2])]);
        gaps.truncate_all(at(5));
        assert!(gaps.is_truncated(at(4), &shards(&[4])) && !gaps.is_truncated(at(5), &shards(&[4])));
        gaps.drop_shards(&shards(&[2, 3]));
        assert_eq!(gaps, LogGaps { gone: at(5), gone_of: [(Shard(1), at(5))].into(), installs: vec![] });
    }

    #[test]
    fn installs_are_filtered_by_range_and_shard() {
        let installs = vec![install(3, &[1, 2]), install(6, &[2]), install(8, &[1])];
        let gaps = LogGaps { installs, ..LogGaps::default() };
        assert_eq!(
            gaps.installs_between(at(2), at(6), &shards(&[2, 3])),
            [install(3, &[2]), install(6, &[2])]
        );
        assert_eq!(gaps.installs_between(at(3), at(7), &shards(&[1])), []);
        assert_eq!(gaps.installs_between(at(7), at(8), &shards(&[1])), [install(8, &[1])]);
    }
}
