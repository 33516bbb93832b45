//! The work of the fronts after a deletion is committed: they finish its search for copies, settle it (PROTOCOL, D7), and lift
//! its companions.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oteld_api::admin::deletion::DeletionStatus;
use oteld_cluster::command::Command;
use oteld_cluster::state::{ClusterState, Node};
use oteld_env::{Backoff, Priority};
use oteld_types::NodeId;
use oteld_types::tombstone::Tombstone;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::Deletions;
use super::copies::unlifted_companions;
use crate::admin::verdict::ClusterReport;
use crate::derived::statistics::StatisticsWriter;
use crate::gatherer::AdminError;
use crate::peers::own_status::OwnStatus;

/// The delays between the attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(5));

impl Deletions {
    /// Completes the deletions, until the channel closes.
    pub(crate) async fn complete(
        self,
        statistics: StatisticsWriter,
        mut states: watch::Receiver<Arc<ClusterState>>,
    ) {
        let has_work = |state: &Arc<ClusterState>| {
            !state.unsettled.is_empty() || unlifted_companions(&state.tombstones).next().is_some()
        };
        let mut backoff = BACKOFF;
        let mut revision = 0;
        let mut has_failed = false;
        while let Ok(tombstones) = states.wait_for(has_work).await.map(|state| state.tombstones.version) {
            if std::mem::replace(&mut revision, tombstones.revision) != revision {
                backoff.reset();
            }
            sleep(backoff.next_delay(&self.read.env.random)).await;
            let report = self.gatherer.gather().await;
            if let Err(error) = self.lift_companions(&report).await {
                debug!(%error, "cannot lift the deletion of copies; retrying");
            }
            let searched = Priority::Background.scope(self.repeat_late_searches(&report)).await;
            let settled =
                searched.and(Priority::Background.scope(self.settle_all(&report, &statistics)).await);
            if let (Err(error), false) = (&settled, has_failed) {
                warn!(%error, "cannot update the derived data after a deletion; retrying");
            }
            has_failed = settled.is_err();
        }
    }

    /// Repeats the searches that commands have left unfinished, even if one fails. Returns the first error.
    async fn repeat_late_searches(&self, report: &ClusterReport) -> Result<(), AdminError> {
        let mut outcome = Ok(());
        for (tombstone, search) in self.late_searches.abandoned(&report.state) {
            if fronts_behind(report, tombstone.id).next().is_none() {
                outcome = outcome.and(self.run_late_search(report, tombstone, &search).await);
            }
        }
        outcome
    }

    /// Settles the deletions if this is the first front, even if one fails. Returns the first error.
    async fn settle_all(
        &self,
        report: &ClusterReport,
        statistics: &StatisticsWriter,
    ) -> Result<(), AdminError> {
        let mut outcome = Ok(());
        if fronts(report).next().is_some_and(|(_, first)| *first.name == *self.gatherer.own_name) {
            for tombstone in &report.state.tombstones.list {
                if let Some(deleted) = report.state.unsettled.get(&tombstone.id)
                    && awaited_fronts(report, tombstone).is_empty()
                {
                    outcome = outcome.and(self.settle(statistics, tombstone, deleted).await);
                }
            }
        }
        outcome
    }

    /// Lowers the statistics of a deletion at the `deleted` times, and then records that it is settled.
    async fn settle(
        &self,
        statistics: &StatisticsWriter,
        tombstone: &Tombstone,
        deleted: &[Range<u64>],
    ) -> Result<(), AdminError> {
        for times in deleted {
            statistics.follow_deletion(tombstone, times.clone()).await?;
        }
        self.gatherer.commit(Command::SettleDeletion { id: tombstone.id }).await
    }
}

fn fronts(report: &ClusterReport) -> impl Iterator<Item = (NodeId, &Node)> {
    report.state.current_nodes().filter(|(_, node)| node.roles.front)
}

/// Yields the fronts that may have a write in flight which does not apply a tombstone.
pub(super) fn fronts_behind(report: &ClusterReport, id: u64) -> impl Iterator<Item = (NodeId, &Node)> {
    fronts(report)
        .filter(move |(node, _)| report.own.get(node).is_none_or(|own| own.oldest_tombstone_revision < id))
}

/// Returns the fronts that keep a deletion from being settled: those that are behind, and then the one that searches for copies.
fn awaited_fronts<'a>(report: &'a ClusterReport, tombstone: &Tombstone) -> Vec<(NodeId, &'a Node)> {
    let mut awaited = Vec::from_iter(fronts_behind(report, tombstone.id));
    if awaited.is_empty() {
        let is_searching = |own: &OwnStatus| own.late_searches.contains(&tombstone.created_unix_nano);
        awaited.extend(fronts(report).filter(|(node, _)| report.own.get(node).is_some_and(is_searching)));
    }
    awaited
}

/// Adds the nodes for which a deletion waits to its status: the fronts until it is settled, and then the stores that still
/// accept appends from before it.
pub(super) fn add_progress(report: &ClusterReport, tombstone: &Tombstone, progress: &mut DeletionStatus) {
    if !report.state.unsettled.contains_key(&tombstone.id) {
        let stores = report.own.values().filter(|own| own.erasure.unsettled.contains(&tombstone.id));
        progress.pending_nodes.extend(stores.map(|own| own.name.clone()));
        return;
    }
    let mut awaited = awaited_fronts(report, tombstone);
    if awaited.is_empty() {
        awaited.extend(fronts(report).next());
    }
    for (id, node) in awaited {
        let is_up = report.own.contains_key(&id);
        let nodes = if is_up { &mut progress.pending_nodes } else { &mut progress.unreachable_nodes };
        nodes.push(node.name.clone());
    }
}

#[cfg(test)]
mod tests {
    use oteld_cluster::state::{NodeState, Roles};

    use super::*;

    #[test]
    fn deletion_awaits_earlier_writes_and_then_its_search() {
        let tombstone = Tombstone { id: 1, created_unix_nano: 7, ..Tombstone::default() };
        for (fronts, expected) in [
            ([(0, vec![]), (1, vec![7])], vec![NodeId(1)]),
            ([(1, vec![]), (1, vec![7])], vec![NodeId(2)]),
            ([(1, vec![]), (1, vec![8])], vec![]),
        ] {
            let mut report = ClusterReport::default();
            for (id, (oldest_tombstone_revision, searches)) in (1..).zip(fronts) {
                let node = Node {
                    name: format!("front-{id}"),
                    address: String::new(),
                    roles: Roles { front: true, ..Roles::default() },
                    zone: None,
                    state: NodeState::Active,
                    replica: None,
                    feature_level: 1,
                };
                let late_searches = searches.into_iter().collect();
                report.state.nodes.insert(NodeId(id), node);
                report.own.insert(
                    NodeId(id),
                    OwnStatus { oldest_tombstone_revision, late_searches, ..OwnStatus::default() },
                );
            }
            let awaited = awaited_fronts(&report, &tombstone).into_iter().map(|(id, _)| id);
            assert_eq!(Vec::from_iter(awaited), expected);
        }
    }
}
