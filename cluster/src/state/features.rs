//! Feature levels, which let nodes of two consecutive releases run in one cluster during a rolling upgrade.
//!
//! Each node registers the highest level that its binary supports. Once all nodes support a higher level, the meta
//! leader raises the cluster's. Before that, no node uses a new [`Feature`], so any node can be rolled back. After it,
//! the previous release is rejected.

use super::ClusterState;
use crate::command::{Applied, Command, Rejected};

/// Highest feature level that this binary supports, and the level of a new cluster. Rises at most once per release.
pub const FEATURE_LEVEL: u32 = 3;

/// A format, command or RPC that the previous release would reject or misread. Check [`ClusterState::supports`] before
/// using one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Enables the leaf requests that plan a deletion, tombstones with future times, lifts, and the announcements of size
    /// limits.
    DeletionPlans,
    /// Enables the notices of periods, retention rules and tail sampling, and the deletions that need all names of a histogram. The
    /// previous release would delete at once, and by any name.
    RetentionNotices,
    /// Enables the field `partial_response` of a tenant's policy.
    PartialResponseSetting,
    /// Enables the zeros of idle counters in the service statistics, and the leaf request that finds them.
    StatisticsZeros,
    /// Enables the revisions of the service statistics, which the previous release would take for HA replicas.
    StatisticsRevisions,
    /// Enables the tombstones of copied text, and the leaf requests that find it.
    ErasedCopies,
    /// Enables the stored statistics of internal root spans, which the previous release would miss when it verifies them.
    InternalRootStatistics,
    /// Enables the leaf requests that join exception records to their spans, and TraceQL's `any()`.
    ExceptionRecords,
    /// Enables LogQL's `any()` in the translations of searches.
    LogArrayElements,
    /// Enables segments of version 2.
    SegmentVersion2,
    /// Enables the leaf request for the changes since an earlier read, and thus the result cache.
    ChangeLogs,
    /// Enables the estimates of TraceQL metrics, whose bounds need further fields in the leaves' replies.
    Estimates,
    /// Enables the destinations of alerts, and silences.
    Notifications,
    /// Enables the service of a board, and the widths, legends, colours and numbers of its panels.
    BoardOptions,
    /// Enables the limits on the rule files of the console, which the previous release would not apply to a command.
    ConsoleRuleLimits,
    /// Enables the selectors of tokens, and the restriction of leaf requests, which the previous release would ignore.
    Restrictions,
    /// Enables the queries, tokens and rule groups with several tenants. The previous release would omit the tenant label.
    MultiTenantQueries,
    /// Enables the widths of a layout. The previous release would route rows to all of its shards.
    TenantWidths,
    /// Enables the removal of expired tokens, which the previous release would keep in its copy of the metadata.
    TokenCleanup,
    /// Enables the identities of log records and deltas that hold in any batch. A front of the previous release would give
    /// a retry other identities.
    ContentIdentity,
    /// Enables the entity references of resources, which the previous release would drop in a flush.
    EntityRefs,
    /// Enables [`Command::SetTestMarker`]. Stands for a feature of the next release in upgrade tests; release builds
    /// never reach its level.
    TestMarker,
}

impl Feature {
    /// Returns the feature level that enables this feature.
    pub fn level(self) -> u32 {
        match self {
            Feature::DeletionPlans
            | Feature::PartialResponseSetting
            | Feature::StatisticsZeros
            | Feature::InternalRootStatistics
            | Feature::ExceptionRecords
            | Feature::SegmentVersion2
            | Feature::ChangeLogs
            | Feature::Estimates
            | Feature::Notifications
            | Feature::BoardOptions
            | Feature::ConsoleRuleLimits
            | Feature::Restrictions
            | Feature::MultiTenantQueries
            | Feature::TenantWidths
            | Feature::TokenCleanup => 2,
            Feature::RetentionNotices
            | Feature::StatisticsRevisions
            | Feature::ErasedCopies
            | Feature::LogArrayElements
            | Feature::ContentIdentity
            | Feature::EntityRefs => 3,
            Feature::TestMarker => FEATURE_LEVEL + 1,
        }
    }
}

impl ClusterState {
    /// Returns whether nodes may use `feature`. The level only rises, so a stale copy of the metadata is safe to ask.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }

    /// Rejects a command that needs an unsupported feature. Must run before the command enters the Raft log, because
    /// a member of the previous release could not decode the entry.
    pub(crate) fn check_features(&self, command: &Command) -> Result<(), Rejected> {
        let feature = match command {
            Command::Each { commands } => {
                return commands.iter().try_for_each(|each| self.check_features(each));
            }
            Command::ChangePeriod { .. } | Command::SetSampling { tail_due_unix_nano: Some(_), .. } => {
                Feature::RetentionNotices
            }
            Command::AddTombstone { deletion, .. }
                if deletion.due_unix_nano > 0 || deletion.needs_all_names =>
            {
                Feature::RetentionNotices
            }
            Command::AddTombstone { deletion, .. } if !deletion.future_unix_nano.is_empty() => {
                Feature::DeletionPlans
            }
            Command::BeginLift { .. }
            | Command::CompleteLift { .. }
            | Command::RestoreLiftedTombstone { .. }
            | Command::AnnounceSizeExpiry { .. } => Feature::DeletionPlans,
            Command::SetTenantPolicy { expect, policy, .. }
                if expect.partial_response.is_some() || policy.partial_response.is_some() =>
            {
                Feature::PartialResponseSetting
            }
            Command::AddToken { token, .. } | Command::RestoreToken { token, .. }
                if !token.grant.selectors.is_empty() =>
            {
                Feature::Restrictions
            }
            Command::AddToken { token, .. } | Command::RestoreToken { token, .. }
                if token.grant.tenants().is_some_and(|tenants| tenants.count() > 1) =>
            {
                Feature::MultiTenantQueries
            }
            Command::ChangeShardCount { widths, .. } if !widths.is_unset() => Feature::TenantWidths,
            Command::SetAlertingItem { .. } => Feature::Notifications,
            Command::SetTestMarker => Feature::TestMarker,
            _ => return Ok(()),
        };
        if self.supports(feature) {
            return Ok(());
        }
        Err(Rejected::FeatureDisabled { required: feature.level(), level: self.feature_level })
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
        self.feature_level = to;
        Ok(Applied::Done)
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::policy::{HashKey, TenantPolicy};
    use oteld_types::{ClusterId, MetaId, NodeId};

    use super::*;
    use crate::state::{Roles, Settings};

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
    fn only_policies_with_partial_response_need_level_2() {
        let set = |partial_response| Command::SetTenantPolicy {
            tenant: None,
            expect: Box::default(),
            policy: Box::new(TenantPolicy { partial_response, ..TenantPolicy::default() }),
            hash_key: HashKey([1; 16]),
        };
        cluster(1).check_features(&set(None)).unwrap();
        cluster(1).check_features(&set(Some(false))).unwrap_err();
        cluster(2).check_features(&set(Some(true))).unwrap();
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
