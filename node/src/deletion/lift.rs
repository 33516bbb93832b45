//! Lifts erased deletions, so that their rows can be written again (PROTOCOL, D4).

use std::collections::BTreeSet;

use oteld_cluster::command::Command;
use tokio::time::{Instant, sleep};

use super::copies::companions_of;
use super::refusal::Refusal;
use super::{Deletions, STATUS_POLL, STATUS_TIMEOUT, have_fronts_applied, status};
use crate::admin::verdict::ClusterReport;
use crate::gatherer::AdminError;

impl Deletions {
    /// Lifts all of `ids`, or none. Repeating the call completes an interrupted lift.
    pub(super) async fn lift(&self, mut ids: BTreeSet<u64>) -> Result<(), AdminError> {
        self.gatherer.latest_state().await?;
        let unix_nano = self.gatherer.agreed_now().await?;
        let report = self.gatherer.gather().await;
        ids.iter().try_for_each(|id| check(&report, *id))?;
        let tombstones = &report.state.tombstones;
        let lifted = tombstones.list.iter().filter(|of| ids.contains(&of.id));
        let companions = Vec::from_iter(lifted.flat_map(|of| companions_of(tombstones, of)).map(|of| of.id));
        ids.extend(companions);

        // A store that still applied a tombstone would delete the new rows, so the fronts accept them last.
        let revision = self.commit_revision(Command::BeginLift { ids: ids.clone(), unix_nano }).await?;
        let report = self.await_report(|report| stores_behind(report, revision).is_empty()).await;
        let behind = stores_behind(&report, revision);
        if !behind.is_empty() {
            return Err(AdminError::NoResponse(format!(
                "the lift has begun, but the rows are still rejected, because {} did not confirm it; repeat it once all \
                 storage nodes are up",
                behind.join(", ")
            )));
        }
        let revision = self.commit_revision(Command::CompleteLift { ids }).await?;
        self.await_report(|report| have_fronts_applied(report, revision)).await;
        Ok(self.gatherer.sync.spread().await?)
    }

    /// Commits a command, and returns a revision of the tombstones that includes it.
    pub(super) async fn commit_revision(&self, command: Command) -> Result<u64, AdminError> {
        self.gatherer.commit(command).await?;
        Ok(self.gatherer.meta.state().tombstones.version.revision)
    }

    /// Returns the first report that `is_awaited`, or the last one before the timeout.
    pub(super) async fn await_report(&self, is_awaited: impl Fn(&ClusterReport) -> bool) -> ClusterReport {
        let deadline = Instant::now() + STATUS_TIMEOUT;
        loop {
            let report = self.gatherer.gather().await;
            if is_awaited(&report) || Instant::now() >= deadline {
                return report;
            }
            sleep(STATUS_POLL).await;
        }
    }
}

/// Refuses to lift a tombstone while a store may have its rows, or a front may write them.
pub(super) fn check(report: &ClusterReport, id: u64) -> Result<(), Refusal> {
    let tombstone = report.state.tombstones.list.iter().find(|of| of.id == id && of.deletion.is_request());
    let tombstone = tombstone.ok_or(Refusal::NoSuchRequest(id))?;
    if tombstone.lift.is_some() {
        return Ok(());
    }
    if !status(report, tombstone).is_erased() {
        return Err(Refusal::NotErased(id));
    }
    let mut fronts = report.state.current_nodes().filter(|(_, node)| node.roles.front);
    let revision_of = |node| report.own.get(&node)?.front_tombstone_revision;
    match fronts.find(|(node, _)| revision_of(*node).is_none_or(|revision| revision < id)) {
        Some((_, node)) => Err(Refusal::FrontBehind { id, node: node.name.clone() }),
        None => Ok(()),
    }
}

/// Returns the names of the storage nodes that are not known to have persisted a revision of the tombstones.
fn stores_behind(report: &ClusterReport, revision: u64) -> Vec<&str> {
    let stores = report.state.current_nodes().filter(|(_, node)| node.roles.storage);
    let behind =
        stores.filter(|(id, _)| report.own.get(id).is_none_or(|own| own.erasure.revision < revision));
    behind.map(|(_, node)| node.name.as_str()).collect()
}
