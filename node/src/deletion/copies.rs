//! Erases oteld's own copies of the text that a deletion removes (`docs/design/derived-data.md`).
//!
//! A deletion is committed together with a *companion* for each holder of such copies: a tombstone of metrics with the same
//! time of creation. Its status is part of the deletion's. Once it is erased, it is lifted, so that later rows with the same text
//! get their statistics and the results of rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_api::admin::deletion::DeletionStatus;
use oteld_cluster::command::{Applied, Command, Rejected};
use oteld_cluster::state::{ClusterState, Feature};
use oteld_columnar::batch::SeriesCache;
use oteld_query::promql::copies::Holder;
use oteld_query::{QueryError, QueryErrorKind};
use oteld_types::Signal;
use oteld_types::tombstone::{Deletion, Tombstone, Tombstones};
use tokio::sync::watch;
use tokio::time::Instant;

use super::completion::fronts_behind;
use super::copy_search::{CopySearch, Searched};
use super::late_searches::LateSearch;
use super::plan::Plan;
use super::{Deletions, lift, status};
use crate::admin::verdict::ClusterReport;
use crate::gatherer::AdminError;

/// A companion also covers this time after its commit, in which fronts may still write copies.
const IN_FLIGHT_NANOS: u64 = 5_000_000_000;

impl Deletions {
    /// Returns the command that adds the tombstone of a plan. That of a request also adds its companions, and may need a
    /// search after its commit.
    pub(super) async fn command(
        &self,
        plan: &Plan,
    ) -> Result<(Command, Option<Arc<LateSearch>>), AdminError> {
        let deletion = plan.deletion();
        let state = self.gatherer.meta.state();
        let add = |created_unix_nano, unsettled| Command::AddTombstone {
            deletion: deletion.clone().into(),
            created_unix_nano,
            unsettled,
        };
        if !deletion.is_request() || !state.supports(Feature::Tombstones) {
            return Ok((add(plan.now_unix_nano(), None), None));
        }
        let started = Instant::now();
        let search = CopySearch { read: &self.read, state: &state, deletion };
        let rows = search.deleted_rows().await.map_err(explain)?;
        let deleted = self.counted_times(plan, &rows).await?;
        let (companions, searched) = search.companions(&rows).await.map_err(explain)?;
        let created_unix_nano = plan.now_unix_nano() + started.elapsed().as_nanos() as u64;

        let mut commands = vec![add(created_unix_nano, Some(deleted))];
        commands.extend(add_companions(companions, created_unix_nano, created_unix_nano));
        let command = Command::Each { commands };
        check_room(&state, &command)?;
        if searched.is_empty() {
            return Ok((command, None));
        }
        let latest = self.gatherer.latest_state().await?;
        let late = LateSearch { created_unix_nano, earlier: searched };
        let late = self.late_searches.add(late, &latest).await.map_err(|error| {
            AdminError::NoResponse(format!(
                "nothing was deleted, because this front cannot write to its data directory: {error}"
            ))
        })?;
        Ok((command, Some(late)))
    }

    /// Runs the search after a commit. It is finished unless a front of the earlier `report` can still write copies.
    pub(super) async fn run_late_search(
        &self,
        report: &ClusterReport,
        tombstone: &Tombstone,
        search: &Arc<LateSearch>,
    ) -> Result<(), AdminError> {
        self.erase_late_copies(tombstone, &search.earlier).await?;
        if fronts_behind(report, tombstone.id).next().is_none() {
            self.late_searches.finish(search).await;
        }
        Ok(())
    }

    /// Adds the companions for the texts that fronts have first copied after the search, and before they knew the tombstone.
    async fn erase_late_copies(&self, tombstone: &Tombstone, searched: &Searched) -> Result<(), AdminError> {
        let state = self.gatherer.meta.state();
        let search = CopySearch { read: &self.read, state: &state, deletion: &tombstone.deletion };
        let companions = search.late_companions(searched, tombstone.created_unix_nano).await?;
        if companions.is_empty() {
            return Ok(());
        }
        let now_unix_nano = self.gatherer.agreed_now().await?;
        let commands = add_companions(companions, tombstone.created_unix_nano, now_unix_nano);
        let command = Command::Each { commands };
        check_room(&state, &command)?;
        let revision = self.commit_revision(command).await?;
        self.await_applied(tombstone.id, revision).await
    }

    /// Returns the companions that a plan would get, with time ranges that can end in the future.
    pub(super) async fn companions(&self, plan: &Plan) -> Result<Vec<Deletion>, AdminError> {
        let state = &self.gatherer.meta.state();
        if !plan.deletion().is_request() || !state.supports(Feature::Tombstones) {
            return Ok(Vec::new());
        }
        let search = CopySearch { read: &self.read, state, deletion: plan.deletion() };
        let rows = search.deleted_rows().await.map_err(explain)?;
        Ok(search.companions(&rows).await.map_err(explain)?.0)
    }

    /// Lifts the companions that are erased, and whose text no front can still write.
    pub(super) async fn lift_companions(&self, report: &ClusterReport) -> Result<(), AdminError> {
        let now_unix_nano = self.read.env.clock.now_unix_nanos();
        let finished = unlifted_companions(&report.state.tombstones).filter(|companion| {
            companion.deletion.time_unix_nano.end + IN_FLIGHT_NANOS <= now_unix_nano
                && companion.created_unix_nano + IN_FLIGHT_NANOS <= now_unix_nano
                && lift::check(report, companion.id).is_ok()
        });
        let ids = BTreeSet::from_iter(finished.map(|companion| companion.id));
        if ids.is_empty() { Ok(()) } else { self.lift(ids).await }
    }
}

/// Returns the commands that add the companions of the deletion that was created at `created_unix_nano`.
fn add_companions(companions: Vec<Deletion>, created_unix_nano: u64, now_unix_nano: u64) -> Vec<Command> {
    let add = |mut companion: Deletion| {
        companion.time_unix_nano.end = companion.time_unix_nano.end.min(now_unix_nano + IN_FLIGHT_NANOS);
        (!companion.time_unix_nano.is_empty()).then(|| Command::AddTombstone {
            deletion: companion.into(),
            created_unix_nano,
            unsettled: Some(Vec::new()),
        })
    };
    companions.into_iter().filter_map(add).collect()
}

/// Clears a front's cache of series after each request that deletes metrics, until the channel closes. A write takes the whole
/// list of a cached series into the WAL, with the labels of the deleted series in it.
pub(crate) async fn evict_deleted_series(
    cache: Arc<SeriesCache>,
    mut states: watch::Receiver<Arc<ClusterState>>,
) {
    let mut known = 0;
    while let Ok(id) =
        states.wait_for(|state| last_of_metrics(state) > known).await.map(|state| last_of_metrics(&state))
    {
        cache.clear();
        known = id;
    }
}

/// Returns the id of the latest request that deletes metrics; 0 if there is none.
fn last_of_metrics(state: &ClusterState) -> u64 {
    state.tombstones.requests().rfind(|of| of.deletion.signal == Signal::Metrics).map_or(0, |of| of.id)
}

fn explain(error: QueryError) -> AdminError {
    let remedy = match error.kind {
        QueryErrorKind::Limit | QueryErrorKind::Timeout => "; delete the rows in shorter time ranges",
        _ => "",
    };
    let message =
        format!("nothing was deleted, because the search for copies of the text failed: {error}{remedy}");
    QueryError::new(error.kind, message).into()
}

/// Refuses a batch of tombstones unless there is room for all. The metadata would accept a part of it.
fn check_room(state: &ClusterState, command: &Command) -> Result<(), AdminError> {
    if let Ok(Applied::Each(outcomes)) = state.clone().apply(state.changed_at + 1, command.clone())
        && let Some(Rejected::Invalid(_, reason)) = outcomes.into_iter().find_map(Result::err)
    {
        return Err(AdminError::Invalid(reason));
    }
    Ok(())
}

pub(super) fn is_companion(tombstone: &Tombstone) -> bool {
    Holder::of_deletion(&tombstone.deletion).is_some()
}

pub(super) fn unlifted_companions(tombstones: &Tombstones) -> impl Iterator<Item = &Tombstone> {
    tombstones.list.iter().filter(|of| is_companion(of) && of.lifted_unix_nano().is_none())
}

/// Yields the companions of an operator's deletion that are not lifted.
pub(super) fn companions_of<'a>(
    tombstones: &'a Tombstones,
    deletion: &'a Tombstone,
) -> impl Iterator<Item = &'a Tombstone> {
    let later = &tombstones.list[tombstones.list.partition_point(|of| of.id <= deletion.id)..];
    later
        .iter()
        .filter(|of| of.created_unix_nano == deletion.created_unix_nano)
        .filter(|of| of.lifted_unix_nano().is_none() && is_companion(of) && !is_companion(deletion))
}

/// Adds the places that may still have copies to the status of a tombstone that is not lifted.
pub(super) fn add_progress(report: &ClusterReport, tombstone: &Tombstone, progress: &mut DeletionStatus) {
    for companion in companions_of(&report.state.tombstones, tombstone) {
        let of_companion = status(report, companion);
        progress.segments += of_companion.segments;
        progress.objects += of_companion.objects;
        progress.pending_nodes.extend(of_companion.pending_nodes);
        progress.unreachable_nodes.extend(of_companion.unreachable_nodes);
    }
    // Each front has the alerts in its memory, and the ledger on its disk. The rules of any tenant may read these rows.
    let has_alerts = Holder::of_deletion(&tombstone.deletion) == Some(Holder::Rules)
        || !report.state.rule_files.is_empty()
        || report.state.alerting_items.keys().any(|key| key.tenant == tombstone.deletion.tenant);
    if has_alerts && tombstone.deletion.is_request() {
        for (id, node) in report.state.current_nodes().filter(|(_, node)| node.roles.front) {
            match report.own.get(&id) {
                None => progress.unreachable_nodes.push(node.name.clone()),
                Some(own) if own.erased_alerts_id < tombstone.id => {
                    progress.pending_nodes.push(node.name.clone())
                }
                Some(_) => {}
            }
        }
    }
    for nodes in [&mut progress.pending_nodes, &mut progress.unreachable_nodes] {
        nodes.sort();
        nodes.dedup();
    }
}
