//! Removes the rows that a tombstone covers from a write, so that its sender learns of them (PROTOCOL, D3).

use std::ops::Range;
use std::sync::Arc;

use oteld_api::admin::lifts::KnownLifts;
use oteld_cluster::state::ClusterState;
use oteld_columnar::model::{Rows, Signal, Tenant, service_name};
use oteld_env::Tasks;
use oteld_query::QueryError;
use oteld_query::deletion::select_rows;
use oteld_types::tombstone::Tombstone;
use xxhash_rust::xxh3::xxh3_64;

use super::request::{Ingest, WriteError, WriteRequest};

/// When rows were first written.
#[derive(Clone, Debug)]
pub(crate) enum Written {
    Now,
    /// Before a backup. The deletions whose lifts it does not know still apply to the rows.
    BeforeBackup(Arc<KnownLifts>),
}

/// The rows that were removed from a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeletedRows {
    /// The rows that a deletion request selects, and the others, which a retention rule does.
    pub by_requests: u64,
    pub by_rules: u64,
    /// The id of a tombstone that selects the first of them, and the service of that row.
    pub tombstone: u64,
    pub service: String,
}

/// The tombstones that cover some event times of a tenant, each with the covered part.
pub(crate) struct Coverage<'a> {
    in_force: Vec<(&'a Tombstone, Range<u64>)>,
    /// The time of the latest lift among the others; 0 if there is none.
    last_lift_unix_nano: u64,
}

impl<'a> Coverage<'a> {
    /// Omits the times that have expired, whose rows are reported as such.
    pub(crate) fn new(
        state: &'a ClusterState,
        tenant: &'a Tenant,
        signal: Signal,
        times: Range<u64>,
        written: &Written,
    ) -> Self {
        let times = times.start.max(state.storage_floor(&tenant.0, signal))..times.end;
        let mut coverage = Coverage { in_force: Vec::new(), last_lift_unix_nano: 0 };
        for (tombstone, range) in state.tombstones.covering(&tenant.0, signal, times) {
            match (tombstone.lifted_unix_nano(), written) {
                (None, _) => coverage.in_force.push((tombstone, range)),
                (Some(_), Written::BeforeBackup(known))
                    if !known.contains(tombstone)
                        && !tombstone.is_summary()
                        && !oteld_env::mutant("lift-applies-to-old-backups") =>
                {
                    coverage.in_force.push((tombstone, range));
                }
                (Some(lifted), _) => coverage.last_lift_unix_nano = lifted.max(coverage.last_lift_unix_nano),
            }
        }
        coverage
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.in_force.is_empty()
    }

    /// Returns whether a tombstone that `is_included` selects each of `rows`. Blocking.
    pub(crate) fn select(
        &self,
        rows: &Rows,
        is_included: impl Fn(&Tombstone) -> bool,
    ) -> Result<Vec<bool>, QueryError> {
        let included = self.in_force.iter().filter(|(tombstone, _)| is_included(tombstone));
        select_rows(&Vec::from_iter(included.map(|(of, range)| (&of.deletion, range.clone()))), rows)
    }

    /// Describes the selected rows, and returns whether each row is kept; `None` if all are. Blocking.
    fn find_deleted(&self, rows: &Rows) -> Result<Option<(DeletedRows, Vec<bool>)>, QueryError> {
        let by_requests = self.select(rows, |of| of.deletion.is_request())?;
        let by_rules = self.select(rows, |of| !of.deletion.is_request())?;
        let is_kept =
            Vec::from_iter(by_requests.iter().zip(by_rules).map(|(request, rule)| !request && !rule));
        let Some(first) = is_kept.iter().position(|is_kept| !is_kept) else { return Ok(None) };

        let (first, service) = row_at(rows, first);
        let mut tombstone = 0;
        for (of, range) in &self.in_force {
            if select_rows(&[(&of.deletion, range.clone())], &first)?[0] {
                tombstone = of.id;
                break;
            }
        }
        let by_requests = by_requests.iter().filter(|is_selected| **is_selected).count() as u64;
        let by_rules = is_kept.iter().filter(|is_kept| !**is_kept).count() as u64 - by_requests;
        Ok(Some((DeletedRows { by_requests, by_rules, tombstone, service }, is_kept)))
    }
}

/// Returns a copy of one row, and its service.
fn row_at(rows: &Rows, index: usize) -> (Rows, String) {
    let (row, resource) = match rows {
        Rows::Metrics(rows) => (Rows::Metrics(vec![rows[index].clone()]), &rows[index].series.resource),
        Rows::Logs(rows) => (Rows::Logs(vec![rows[index].clone()]), &rows[index].stream.resource),
        Rows::Traces(rows) => (Rows::Traces(vec![rows[index].clone()]), &rows[index].stream.resource),
    };
    (row, service_name(resource).to_owned())
}

fn unavailable(error: impl std::fmt::Display) -> WriteError {
    WriteError::Unavailable { reason: format!("cannot apply the deletions to the request: {error}") }
}

/// Removes the rows that a tombstone selects from a request. Only a request with times in the range of one costs CPU.
///
/// The id changes with the removed rows (PROTOCOL, failure 8), and with each lift of the request's times. Otherwise, the
/// replicas would take rows that are sent again after a lift for a retry of the deleted ones.
pub(crate) async fn remove_deleted(
    tasks: &Tasks,
    ingest: &dyn Ingest,
    mut request: WriteRequest,
    written: Written,
) -> Result<(WriteRequest, Option<DeletedRows>), WriteError> {
    let signal = request.rows.signal();
    let has_tombstones =
        |state: &ClusterState| state.tombstones.of_tenant(&request.tenant.0, signal).next().is_some();
    let Some(state) = ingest.metadata().filter(|state| has_tombstones(state)) else {
        return Ok((request, None));
    };
    let times = || request.rows.event_times_unix_nano();
    let Some((first, last)) = times().min().zip(times().max()) else { return Ok((request, None)) };
    let times = first..last.saturating_add(1);

    let coverage = Coverage::new(&state, &request.tenant, signal, times.clone(), &written);
    let is_covered = !coverage.is_empty() && !oteld_env::mutant("deleted-rows-acknowledged");
    if coverage.last_lift_unix_nano > 0 && !oteld_env::mutant("lift-keeps-request-ids") {
        request.id.0 ^= u128::from(xxh3_64(&coverage.last_lift_unix_nano.to_le_bytes())) << 64;
    }
    if !is_covered {
        return Ok((request, None));
    }
    let remove = move || {
        let rows = request.rows.materialize().map_err(unavailable)?;
        let coverage = Coverage::new(&state, &request.tenant, signal, times, &written);
        let Some((deleted, is_kept)) = coverage.find_deleted(&rows).map_err(unavailable)? else {
            return Ok((request, None));
        };
        request.retain(&is_kept);
        Ok((request, Some(deleted)))
    };
    tasks.blocking(remove).await
}
