//! Validates and commits deletions by query, and reports their progress (`docs/adr/0054-deletion-by-query.md`).

mod compatible;
pub(crate) mod http;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use oteld_api::admin::deletion::{DeleteRows, DeletionExample, DeletionPreview, DeletionStatus};
use oteld_cluster::command::Command;
use oteld_cluster::retention::parse_retention;
use oteld_cluster::state::ClusterState;
use oteld_columnar::model::Tenant;
use oteld_query::deletion::{PreviewRequest, is_unrestricted};
use oteld_query::{QueryError, QueryErrorKind};
use oteld_types::Signal;
use oteld_types::rollup::Resolution;
use oteld_types::tombstone::{DAY_NANOS, Deletion, Tombstone};
use tokio::time::{Instant, sleep};

use crate::admin::access::check_tenant;
use crate::admin::gather::Gatherer;
use crate::admin::topology::AdminError;
use crate::admin::verdict::ClusterReport;
use crate::read::execute::run_merged;
use crate::read::leaf_client::ReadState;

/// How long a request waits for the storage nodes to persist its tombstone, and how often it asks them.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const APPLY_POLL: Duration = Duration::from_millis(50);

/// Serves the deletion APIs of a front. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Deletions {
    pub gatherer: Gatherer,
    pub read: ReadState,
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
    /// Checks a request, and resolves its defaults.
    async fn validate(&self, request: DeleteRows) -> Result<Deletion, AdminError> {
        let state = self.gatherer.latest_state().await?;
        let limits = self.read.limits.clone();
        let may_select_all = request.may_select_all;
        let mut deletion = resolve(request, &state, self.read.env.clock.now_unix_nanos())?;
        if deletion.signal == Signal::Metrics {
            deletion.promoted_attributes.clone_from(&limits.promoted_attributes);
        }
        let check = move || {
            if is_unrestricted(&deletion, &limits)? && !may_select_all {
                return Err(AdminError::Invalid(format!(
                    "the query selects all {} of tenant {}, or all but a few; narrow it, or confirm with --all \
                     (`may_select_all`, or `all=true` in the APIs of Loki and Prometheus)",
                    deletion.signal.name(),
                    deletion.tenant
                )));
            }
            Ok(deletion)
        };
        self.read.env.tasks.blocking(check).await
    }

    async fn preview(&self, deletion: Deletion) -> Result<DeletionPreview, AdminError> {
        let time_unix_nano = deletion.range_at(self.read.env.clock.now_unix_nanos());
        let Range { start, end } = time_unix_nano;
        let tenant = Tenant::new(&deletion.tenant);
        let request = PreviewRequest(Deletion { time_unix_nano, ..deletion });
        let preview = run_merged(&self.read, &tenant, request).await?.require_complete()?.value;
        let example = |(time_unix_nano, text)| DeletionExample { time_unix_nano, text };
        let examples = preview.examples.into_iter().rev().map(example).collect();
        Ok(DeletionPreview { start_unix_nano: start, end_unix_nano: end, rows: preview.rows, examples })
    }

    /// Commits a tombstone, and waits until every read quorum knows it (PROTOCOL, D1). Returns its id.
    async fn commit(&self, deletion: Deletion) -> Result<u64, AdminError> {
        let created_unix_nano = self.read.env.clock.now_unix_nanos();
        self.gatherer
            .commit(Command::AddTombstone { deletion: deletion.clone().into(), created_unix_nano })
            .await?;
        let state = self.gatherer.meta.state();
        let Some(Tombstone { id, .. }) = state.tombstones.list.iter().find(|of| of.deletion == deletion)
        else {
            return Err(AdminError::Invalid(
                "nothing to delete: the time range has already expired".to_owned(),
            ));
        };
        let deadline = Instant::now() + APPLY_TIMEOUT;
        loop {
            let report = self.gatherer.gather().await;
            let stores =
                report.own.values().filter_map(|own| Some((own.replica?, own.erasure.revision >= *id)));
            let (applied, behind): (Vec<_>, Vec<_>) = stores.partition(|(_, has_applied)| *has_applied);
            let applied = BTreeSet::from_iter(applied.into_iter().map(|(replica, _)| replica));
            let has_quorum =
                report.state.shards.iter().all(|shard| shard.entry.quorum().is_reached(&applied));
            let is_late = Instant::now() >= deadline;
            // Reads with eventual consistency use one replica, so wait for all that respond.
            if has_quorum && (behind.is_empty() || is_late) {
                return Ok(*id);
            } else if is_late {
                return Err(AdminError::NoResponse(format!(
                    "deletion {id} is committed and cannot be undone, but some shards lack a majority, so queries may still \
                     return its rows; see `otelctl delete status`"
                )));
            }
            sleep(APPLY_POLL).await;
        }
    }

    async fn statuses(&self) -> Vec<DeletionStatus> {
        let report = self.gatherer.gather().await;
        report.state.tombstones.list.iter().map(|tombstone| status(&report, tombstone)).collect()
    }
}

/// Converts a request, at the time `now_unix_nano`. Does not check its query.
fn resolve(request: DeleteRows, state: &ClusterState, now_unix_nano: u64) -> Result<Deletion, AdminError> {
    let DeleteRows { tenant, signal, query, start_unix_nano, end_unix_nano, keep, .. } = request;
    let invalid = |message: &str| Err(AdminError::Invalid(message.to_owned()));
    let mut deletion = Deletion { tenant: check_tenant(&tenant)?, signal, query, ..Deletion::default() };
    if let Some(keep) = keep {
        let seconds = parse_retention(&keep).map_err(|error| AdminError::Invalid(error.to_string()))?;
        if seconds == 0 || start_unix_nano > 0 || end_unix_nano.is_some() {
            return invalid("a retention rule needs a finite period, and has no start or end");
        }
        return Ok(Deletion { time_unix_nano: 0..u64::MAX, keep_seconds: Some(seconds), ..deletion });
    }

    // A later end would silently drop the rows that arrive until then.
    deletion.time_unix_nano = start_unix_nano..end_unix_nano.unwrap_or(u64::MAX).min(now_unix_nano);
    if deletion.time_unix_nano.is_empty() {
        return invalid("the start must be before the end, and in the past");
    }
    let has_rollups = |resolution| state.rollup_retention_seconds(&tenant, resolution).is_some();
    if signal == Signal::Metrics && Resolution::ALL.into_iter().any(has_rollups) {
        let today = now_unix_nano - now_unix_nano % DAY_NANOS;
        let Range { start, end } = deletion.time_unix_nano;
        if [start, end].iter().any(|time| *time < today && time % DAY_NANOS != 0) {
            return invalid(
                "rollups are stored by day, so a deletion of metrics can start and end only today or at midnight UTC; give \
                 days such as --from 2026-01-31 --to 2026-02-01",
            );
        }
    }
    Ok(deletion)
}

fn status(
    report: &ClusterReport,
    Tombstone { id, created_unix_nano, deletion }: &Tombstone,
) -> DeletionStatus {
    let range = deletion.range_at(report.state.tombstones.version.time_unix_nano);
    let mut status = DeletionStatus {
        id: *id,
        created_unix_nano: *created_unix_nano,
        tenant: deletion.tenant.clone(),
        signal: deletion.signal,
        query: deletion.query.clone(),
        start_unix_nano: range.start,
        end_unix_nano: range.end,
        keep_seconds: deletion.keep_seconds.filter(|_| deletion.is_active_rule()),
        segments: 0,
        objects: 0,
        pending_nodes: Vec::new(),
        unreachable_nodes: Vec::new(),
    };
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
    status
}

#[cfg(test)]
mod tests {
    use oteld_cluster::state::{Limits, TenantEntry};

    use super::*;

    #[test]
    fn range_ends_now_at_the_latest_and_splits_no_day_of_rollups() {
        let now = 10 * DAY_NANOS + 500;
        let mut state = ClusterState::default();
        let resolved = |state: &ClusterState, signal, start_unix_nano, end_unix_nano| {
            let tenant = "shop".to_owned();
            let request =
                DeleteRows { tenant, signal, start_unix_nano, end_unix_nano, ..DeleteRows::default() };
            resolve(request, state, now).ok().map(|deletion| deletion.time_unix_nano)
        };
        assert_eq!(resolved(&state, Signal::Metrics, 7, Some(u64::MAX)), Some(7..now));
        assert_eq!(resolved(&state, Signal::Logs, now, None), None);

        let limits = Limits { retention_seconds: [(Signal::Metrics, 0)].into(), bytes_max: None };
        state.tenants.insert("/rollups-1h".to_owned(), TenantEntry { limits, ..TenantEntry::default() });
        assert_eq!(resolved(&state, Signal::Logs, 7, None), Some(7..now));
        assert_eq!(resolved(&state, Signal::Metrics, 7, None), None);
        assert_eq!(resolved(&state, Signal::Metrics, 0, Some(DAY_NANOS + 1)), None);
        assert_eq!(resolved(&state, Signal::Metrics, DAY_NANOS, None), Some(DAY_NANOS..now));
        assert_eq!(resolved(&state, Signal::Metrics, now - 9, Some(now - 1)), Some(now - 9..now - 1));
    }
}
