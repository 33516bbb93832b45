//! Feature levels, which let nodes of two consecutive releases run in one cluster during a rolling upgrade.
//!
//! Each node registers the highest level that its binary supports. Once all nodes support a higher level, the meta
//! leader raises the cluster's. Before that, no node uses a new [`Feature`], so any node can be rolled back. After it,
//! the previous release is rejected. A cluster of an even earlier release is not served until all its nodes are upgraded.

use thiserror::Error;

use super::ClusterState;
use crate::command::{Applied, Command, Rejected};

/// Highest feature level that this binary supports, and the level of a new cluster. Rises at most once per release.
pub const FEATURE_LEVEL: u32 = 3;

/// The feature level of the previous release. Nodes use everything up to this level without asking.
pub const FEATURE_LEVEL_MIN: u32 = 2;

/// The cluster's feature level is below [`FEATURE_LEVEL_MIN`], so other nodes may not understand this one.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error(
    "a release was skipped: the cluster is at feature level {level}, and this version serves no data below level \
     {FEATURE_LEVEL_MIN}; stop all nodes and start them with this version, which loses no data (waiting for {waits_for})"
)]
pub struct SkippedRelease {
    level: u32,
    /// The nodes that hold the level back, or the leader that has yet to raise it.
    waits_for: String,
}

/// A format, command or RPC that the previous release would reject or misread. Check [`ClusterState::supports`] before
/// using one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Enables the notices of periods, retention rules and tail sampling, and the deletions that need all names of a histogram. The
    /// previous release would delete at once, and by any name.
    RetentionNotices,
    /// Enables the revisions of the service statistics, which the previous release would take for HA replicas.
    StatisticsRevisions,
    /// Enables new tombstones. The previous release cannot evaluate every query, selects other rows with some, and cannot find
    /// or erase copied text.
    Tombstones,
    /// Enables the point of a rollup checkpoint that a restore writes. The previous release would take it for that of a window.
    ResentRollups,
    /// Enables the commands and the floors that keep raw metrics until they are rolled up.
    RollupsBeforeExpiry,
    /// Enables the closing of windows before their tail sampling, which pauses until then.
    TailClosures,
    /// Enables the evaluation of the traces that cross a change of the shard layout. The previous release cannot skip them.
    CrossingTraces,
    /// Enables LogQL's `any()` in the translations of searches.
    LogArrayElements,
    /// Enables the identities of log records and deltas that hold in any batch. A front of the previous release would give
    /// a retry other identities.
    ContentIdentity,
    /// Enables the entity references of resources, which the previous release would drop in a flush.
    EntityRefs,
    /// Enables the comparison in [`Command::SetRuleFiles`], which the previous release would skip.
    RuleFileVersions,
    /// Enables the corrections of the series of rules, which the previous release would take for HA replicas, and the built-in
    /// alerts, whose group it would not evaluate.
    AlertGuarantee,
    /// Enables the destinations of PagerDuty and Teams, and body templates. The previous release would not notify them.
    RecentChannels,
    /// Keeps the metric reads that were recorded while the cluster time was behind. The previous release would forget them.
    ReadsAcrossTimeJumps,
    /// Enables [`Command::SetTestMarker`]. Stands for a feature of the next release in upgrade tests; release builds
    /// never reach its level.
    TestMarker,
}

impl Feature {
    /// Returns the feature level that enables this feature.
    pub fn level(self) -> u32 {
        match self {
            Feature::RetentionNotices
            | Feature::StatisticsRevisions
            | Feature::Tombstones
            | Feature::ResentRollups
            | Feature::RollupsBeforeExpiry
            | Feature::TailClosures
            | Feature::CrossingTraces
            | Feature::LogArrayElements
            | Feature::ContentIdentity
            | Feature::EntityRefs
            | Feature::RuleFileVersions
            | Feature::AlertGuarantee
            | Feature::RecentChannels
            | Feature::ReadsAcrossTimeJumps => 3,
            Feature::TestMarker => FEATURE_LEVEL + 1,
        }
    }
}

impl ClusterState {
    /// Returns whether nodes may use `feature`. The level only rises, so a stale copy of the metadata is safe to ask.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }

    /// Like [`Self::supports`], for a change that needs `feature`.
    ///
    /// # Errors
    /// If the feature is not enabled.
    pub fn require(&self, feature: Feature) -> Result<(), Rejected> {
        if self.supports(feature) {
            return Ok(());
        }
        Err(Rejected::FeatureDisabled { required: feature.level(), level: self.feature_level })
    }

    /// Checks that this binary may read and write rows in the cluster. Until then, it runs only Raft and the admin API.
    ///
    /// # Errors
    /// If the cluster was last upgraded to a release before the previous one.
    pub fn check_release(&self) -> Result<(), SkippedRelease> {
        // A cluster that has not formed yet has level 0.
        if !(1..FEATURE_LEVEL_MIN).contains(&self.feature_level) {
            return Ok(());
        }
        let outdated = self.current_nodes().filter(|(_, node)| node.feature_level < FEATURE_LEVEL_MIN);
        let names = Vec::from_iter(outdated.map(|(_, node)| node.name.as_str()));
        let waits_for = if names.is_empty() { "the meta leader".to_owned() } else { names.join(", ") };
        Err(SkippedRelease { level: self.feature_level, waits_for })
    }

    /// Returns whether commands apply by the rules of version 0.1.0, so that a Raft log from that version replays alike.
    pub(super) fn has_first_rules(&self) -> bool {
        self.feature_level < 2
    }

    /// Rejects a command that needs an unsupported feature. Must run before the command enters the Raft log, because
    /// a member of the previous release could not decode the entry.
    pub(crate) fn check_features(&self, command: &Command) -> Result<(), Rejected> {
        let feature = match command {
            Command::Each { commands } => {
                return commands.iter().try_for_each(|each| self.check_features(each));
            }
            // Nodes must be able to register their new level, and the operator to remove those that never will.
            Command::RegisterNode { .. } | Command::SetNodeState { .. } => return Ok(()),
            _ if self.check_release().is_err() => {
                return Err(Rejected::FeatureDisabled {
                    required: FEATURE_LEVEL_MIN,
                    level: self.feature_level,
                });
            }
            Command::ChangePeriod { .. } | Command::SetSampling { tail_due_unix_nano: Some(_), .. } => {
                Feature::RetentionNotices
            }
            Command::AddTombstone { .. } | Command::SettleDeletion { .. } => Feature::Tombstones,
            Command::AdvanceTimeForRollups { .. } | Command::ExpireRolledUp { .. } => {
                Feature::RollupsBeforeExpiry
            }
            Command::CloseTailWindows { .. } => Feature::TailClosures,
            Command::SetRuleFiles { expect, .. } if !expect.is_empty() => Feature::RuleFileVersions,
            Command::SetTestMarker => Feature::TestMarker,
            _ => return Ok(()),
        };
        self.require(feature)
    }

    /// Returns the highest feature level that every registered node supports.
    pub(crate) fn common_feature_level(&self) -> u32 {
        let levels = self.current_nodes().map(|(_, node)| node.feature_level);
        levels.min().unwrap_or(self.feature_level)
    }

    pub(super) fn raise_feature_level(&mut self, to: u32) -> Result<Applied, Rejected> {
        if to <= self.feature_level {
            return Ok(Applied::Unchanged);
        }
        let lagging = self.current_nodes().find(|(_, node)| node.feature_level < to);
        if let Some((node, known)) = lagging {
            return Err(Rejected::FeatureUnknown { node, known: known.feature_level });
        }
        let had_rollups_before_expiry = self.supports(Feature::RollupsBeforeExpiry);
        self.feature_level = to;
        if !had_rollups_before_expiry {
            self.keep_floors_of_rollups();
        }
        Ok(Applied::Done)
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::{ClusterId, MetaId, NodeId};

    use super::*;
    use crate::state::{NodeState, Roles, Settings};

    const NEXT: u32 = FEATURE_LEVEL + 1;

    fn cluster(feature_level: u32) -> ClusterState {
        let settings = Settings { replication_factor: 1, shards: 1, ..Settings::default() };
        let init =
            Command::InitCluster { cluster: ClusterId(1), settings, next_meta: MetaId(2), feature_level };
        let mut state = ClusterState::default();
        state.dispatch(init).unwrap();
        state
    }

    fn register(state: &mut ClusterState, name: &str, feature_level: u32) -> Result<Applied, Rejected> {
        state.dispatch(Command::RegisterNode {
            name: name.to_owned(),
            address: format!("{name}:7070"),
            roles: Roles { front: true, ..Roles::default() },
            zone: None,
            replica: None,
            feature_level,
        })
    }

    #[test]
    fn new_cluster_starts_at_its_founders_level() {
        assert!(!cluster(FEATURE_LEVEL).supports(Feature::TestMarker));
        assert!(cluster(NEXT).supports(Feature::TestMarker));
    }

    #[test]
    fn batch_cannot_bypass_feature_check() {
        let batch = Command::Each { commands: vec![Command::SetTestMarker] };
        cluster(FEATURE_LEVEL).check_features(&batch).unwrap_err();
        cluster(NEXT).check_features(&batch).unwrap();
    }

    #[test]
    fn skipped_release_allows_only_changes_of_nodes_until_all_are_upgraded() {
        let old = FEATURE_LEVEL_MIN - 1;
        let mut state = cluster(old);
        for name in ["a", "b", "c"] {
            register(&mut state, name, old).unwrap();
        }
        register(&mut state, "b", FEATURE_LEVEL).unwrap();
        assert_eq!(state.check_release(), Err(SkippedRelease { level: old, waits_for: "a, c".to_owned() }));
        let change = Command::EndRetentionRule { id: 1 };
        let disabled = Rejected::FeatureDisabled { required: FEATURE_LEVEL_MIN, level: old };
        assert_eq!(state.check_features(&change), Err(disabled));

        let removal = Command::SetNodeState {
            node: NodeId(1),
            expect: state.nodes[&NodeId(1)].state,
            to: NodeState::Removed,
        };
        state.check_features(&removal).unwrap();
        state.dispatch(removal).unwrap();
        register(&mut state, "c", FEATURE_LEVEL_MIN).unwrap();
        state.raise_feature_level(state.common_feature_level()).unwrap();
        state.check_release().unwrap();
        state.check_features(&change).unwrap();
    }

    #[test]
    fn rollback_and_raise_exclude_each_other() {
        let mut state = cluster(FEATURE_LEVEL);
        register(&mut state, "a", NEXT).unwrap();
        register(&mut state, "b", NEXT).unwrap();
        assert_eq!(state.common_feature_level(), NEXT);

        let mut rolled_back = state.clone();
        register(&mut rolled_back, "b", FEATURE_LEVEL).unwrap();
        let lagging = Rejected::FeatureUnknown { node: NodeId(2), known: FEATURE_LEVEL };
        assert_eq!(rolled_back.raise_feature_level(NEXT), Err(lagging));

        assert_eq!(state.raise_feature_level(NEXT), Ok(Applied::Done));
        let outdated = Rejected::OutdatedBinary { supported: FEATURE_LEVEL, level: NEXT };
        assert_eq!(register(&mut state, "b", FEATURE_LEVEL), Err(outdated));
    }
}
