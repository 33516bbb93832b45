//! Plans and commits deletions by query, and reports their progress (`docs/design/retention.md`).

mod compatible;
mod completion;
mod copies;
mod copy_search;
mod counted;
pub(crate) mod http;
mod late_searches;
mod lift;
mod plan;
mod refusal;
mod request;

use std::collections::BTreeSet;
use std::time::Duration;

use oteld_api::admin::deletion::DeletionStatus;
use oteld_cluster::command::Rejected;
use oteld_cluster::handle::ProposeError;
use oteld_columnar::model::Tenant;
use oteld_query::deletion::{PreviewRequest, of_lines_with_errors};
use oteld_query::{Merge, QueryError, QueryErrorKind, Request};
use oteld_types::tombstone::{Deletion, Tombstone, intersection};
use tokio::time::{Instant, sleep};

use crate::admin::verdict::ClusterReport;
use crate::gatherer::{AdminError, Gatherer};
use crate::read::execute::run_merged;
use crate::read::leaf_client::ReadState;
use crate::tenancy::TenantView;
pub(crate) use copies::evict_deleted_series;
pub(crate) use late_searches::LateSearches;
use plan::Plan;

/// How long a request waits for the nodes to apply a change of the tombstones, and how often it asks them.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_POLL: Duration = Duration::from_millis(50);

/// How long each scan of a deletion may take. It can cover a tenant's whole history.
const SCAN_TIMEOUT: Duration = Duration::from_hours(6);

/// Serves the deletion APIs of a front. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Deletions {
    gatherer: Gatherer,
    read: ReadState,
    late_searches: LateSearches,
}

impl From<QueryError> for AdminError {
    fn from(error: QueryError) -> Self {
        match error.kind {
            QueryErrorKind::Unavailable | QueryErrorKind::Timeout | QueryErrorKind::Internal => {
                AdminError::NoResponse(error.message)
            }
            _ => AdminError::Invalid(error.message),
        }
    }
}

impl Deletions {
    pub(crate) fn new(gatherer: Gatherer, read: &ReadState, late_searches: LateSearches) -> Self {
        Deletions { gatherer, read: read.exhaustive(SCAN_TIMEOUT), late_searches }
    }

    /// Commits a tombstone, and waits until every read quorum knows it (PROTOCOL, D1). Returns its id.
    async fn commit(&self, plan: &Plan) -> Result<u64, AdminError> {
        let deletion = plan.deletion();
        self.check_lines_with_errors(plan).await?;
        let (command, late_search) = self.command(plan).await?;
        match self.gatherer.meta.propose(command).await {
            Err(ProposeError::Rejected(Rejected::Invalid(_, reason))) => {
                return Err(AdminError::Invalid(reason));
            }
            proposed => proposed?,
        };
        let state = self.gatherer.latest_state().await?;
        let is_own = |of: &&Tombstone| of.deletion.selects_same(deletion) && of.lift.is_none();
        let Some(tombstone) = state.tombstones.list.iter().find(is_own) else {
            return Err(AdminError::Invalid(
                "nothing to delete: the time range has already expired".to_owned(),
            ));
        };
        let id = tombstone.id;
        self.await_applied(id, id).await?;
        let Some(late_search) = late_search else { return Ok(id) };
        let have_fronts_finished = |report: &ClusterReport| {
            let mut fronts = report.own.values().filter(|own| own.front_tombstone_revision.is_some());
            fronts.all(|own| own.oldest_tombstone_revision >= id)
        };
        let report = self.await_report(have_fronts_finished).await;
        self.run_late_search(&report, tombstone, &late_search).await.map_err(|error| {
            AdminError::NoResponse(format!(
                "deletion {id} is committed and cannot be undone, but the search for text that was first copied during this \
                 command failed; this front repeats it until `otelctl delete status` shows the deletion as erased: {error}"
            ))
        })?;
        Ok(id)
    }

    /// Waits until every read quorum knows the `revision` that has added deletion `id` or its companions.
    async fn await_applied(&self, id: u64, revision: u64) -> Result<(), AdminError> {
        let deadline = Instant::now() + STATUS_TIMEOUT;
        loop {
            let report = self.gatherer.gather().await;
            let stores =
                report.own.values().filter_map(|own| Some((own.replica?, own.erasure.revision >= revision)));
            let (applied, behind): (Vec<_>, Vec<_>) = stores.partition(|(_, has_applied)| *has_applied);
            let applied = BTreeSet::from_iter(applied.into_iter().map(|(replica, _)| replica));
            let has_quorum =
                report.state.shards.iter().all(|shard| shard.entry.quorum().is_reached(&applied));
            let is_late = Instant::now() >= deadline;
            // Reads with eventual consistency use one replica, and a write uses any front, so wait for all that respond.
            if has_quorum && (behind.is_empty() && have_fronts_applied(&report, revision) || is_late) {
                self.gatherer.sync.spread().await?;
                return Ok(());
            } else if is_late {
                return Err(AdminError::NoResponse(format!(
                    "deletion {id} is committed and cannot be undone, but some shards lack a majority, so queries may still \
                     return its rows; see `otelctl delete status`"
                )));
            }
            sleep(STATUS_POLL).await;
        }
    }

    /// Refuses a query that returns lines with an error, unless it says whether they are to be deleted.
    async fn check_lines_with_errors(&self, plan: &Plan) -> Result<(), AdminError> {
        let deletion = plan.deletion();
        let Some(omitted) = of_lines_with_errors(deletion)? else { return Ok(()) };
        let time_unix_nano = deletion.range_at(plan.now_unix_nano().max(deletion.due_unix_nano));
        let request = PreviewRequest(Deletion { time_unix_nano, ..omitted });
        match scan(&self.read, &deletion.tenant, request).await?.rows {
            0 => Ok(()),
            lines => Err(AdminError::Invalid(format!(
                "nothing was deleted: the query also returns {lines} lines on which a parser, filter or template fails, and \
                 which may match by accident; append `| drop __error__` to delete them too, or `| __error__=\"\"` to keep them"
            ))),
        }
    }

    async fn statuses(&self) -> Vec<DeletionStatus> {
        let report = self.gatherer.gather().await;
        let of_operators = report.state.tombstones.list.iter().filter(|of| !copies::is_companion(of));
        of_operators.map(|tombstone| status(&report, tombstone)).collect()
    }
}

/// Runs a request on a tenant. Fails unless all shards respond.
async fn scan<R: Request<Reply: Merge>>(
    read: &ReadState,
    tenant: &str,
    request: R,
) -> Result<R::Reply, QueryError> {
    let view = TenantView::whole(Tenant::new(tenant));
    Ok(run_merged(read, &view, request).await?.require_complete()?.value)
}

/// Returns whether all fronts that responded have reached a revision of the tombstones.
fn have_fronts_applied(report: &ClusterReport, revision: u64) -> bool {
    report.own.values().filter_map(|own| own.front_tombstone_revision).all(|applied| applied >= revision)
}

fn status(report: &ClusterReport, tombstone: &Tombstone) -> DeletionStatus {
    let Tombstone { id, created_unix_nano, deletion, lift } = tombstone;
    let in_force = deletion.range_at(report.state.tombstones.version.time_unix_nano);
    let range = intersection(&in_force, &deletion.time_unix_nano);
    let mut status = DeletionStatus {
        id: *id,
        created_unix_nano: *created_unix_nano,
        tenant: deletion.tenant.clone(),
        signal: deletion.signal,
        query: deletion.query.clone(),
        start_unix_nano: range.start,
        end_unix_nano: range.end,
        is_request: deletion.is_request(),
        keep_seconds: deletion.keep_seconds.filter(|_| deletion.is_active_rule()),
        future_times: deletion.future_unix_nano.len() as u64,
        lift: *lift,
        segments: 0,
        objects: 0,
        pending_nodes: Vec::new(),
        unreachable_nodes: Vec::new(),
    };
    if lift.is_some() {
        return status;
    }
    for (node_id, node) in report.state.current_nodes().filter(|(_, node)| node.roles.storage) {
        let Some(own) = report.own.get(&node_id) else {
            status.unreachable_nodes.push(node.name.clone());
            continue;
        };
        let remnants = own.erasure.remnants.get(id);
        status.segments += remnants.map_or(0, |of| of.segments);
        status.objects += remnants.map_or(0, |of| of.objects);
        // A lost store no longer compacts.
        if remnants.is_some() || own.erasure.revision < *id || own.lost.is_some() {
            status.pending_nodes.push(node.name.clone());
        }
    }
    completion::add_progress(report, tombstone, &mut status);
    copies::add_progress(report, tombstone, &mut status);
    status
}
