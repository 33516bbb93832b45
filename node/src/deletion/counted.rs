//! Finds the times whose service statistics a deletion lowers (`docs/design/derived-data.md`).
//!
//! They are computed again from the remaining rows. A minute that counts more than its rows, as after an import of statistics
//! without all their spans, would lose the others. That shows only before the deletion.

use std::collections::BTreeSet;
use std::ops::Range;

use oteld_columnar::model::{Signal, Tenant};
use oteld_query::analysis::admission::AdmittedNames;
use oteld_query::analysis::statistics::Minute;
use oteld_query::analysis::statistics::compute::ComputeRequest;
use oteld_query::analysis::statistics::revisions::{Losses, StoredPoints, StoredPointsRequest};
use oteld_query::copy_search::DeletedRows;
use oteld_query::{QueryError, QueryErrorKind};
use oteld_types::tombstone::{Deletion, intersection};

use super::plan::Plan;
use super::{Deletions, scan};
use crate::gatherer::AdminError;
use crate::read::execute::statistics::compute;
use crate::read::leaf_client::ReadState;
use crate::tenancy::TenantView;

/// Rows that are at most this old when a deletion is planned may arrive, and be counted, before it is committed.
const ARRIVAL_NANOS: u64 = 2 * Minute::NANOS;

impl Deletions {
    /// Returns the minutes in which a plan may delete rows, and whose statistics count no more than their rows.
    pub(super) async fn counted_times(
        &self,
        plan: &Plan,
        rows: &DeletedRows,
    ) -> Result<Vec<Range<u64>>, AdminError> {
        let deletion = plan.deletion();
        if deletion.signal == Signal::Metrics {
            return Ok(Vec::new());
        }
        let mut minutes = affected_minutes(plan, rows);
        let before = self.gatherer.meta.state();
        let surplus = find_surplus(&self.read, deletion, &minutes).await?;
        let after = self.gatherer.latest_state().await?;

        // Another deletion explains a surplus until it has lowered the counts.
        let mut losses = Losses::default();
        for state in [&before, &after] {
            let others = state.tombstones.of_tenant(&deletion.tenant, deletion.signal);
            losses.deleted.extend(others.filter_map(|of| state.unsettled.get(&of.id)).flatten().cloned());
        }
        minutes.retain(|minute| !surplus.contains(minute) || losses.is_deleted(*minute));
        let runs = minutes.chunk_by(|a, b| a.0 + 1 == b.0);
        Ok(runs.map(|run| run[0].start_unix_nano()..run[run.len() - 1].end_unix_nano()).collect())
    }
}

/// Returns the minutes in which a plan may delete rows, in ascending order.
fn affected_minutes(plan: &Plan, rows: &DeletedRows) -> Vec<Minute> {
    let stored = rows.time_unix_nano.clone().unwrap_or_default();
    let windows =
        rows.windows.iter().map(|of| intersection(&stored, &(of.start_unix_nano()..of.end_unix_nano())));
    let arriving = plan.now_unix_nano().saturating_sub(ARRIVAL_NANOS)..u64::MAX;
    let ranges = windows.chain([intersection(&arriving, &plan.deletion().time_unix_nano)]);
    let numbers = ranges
        .filter(|times| !times.is_empty())
        .flat_map(|times| Minute::of(times.start).0..=Minute::of(times.end - 1).0);
    BTreeSet::from_iter(numbers).into_iter().map(Minute).collect()
}

/// Returns those of the sorted `minutes` whose statistics count more than their rows.
async fn find_surplus(
    read: &ReadState,
    deletion: &Deletion,
    minutes: &[Minute],
) -> Result<BTreeSet<Minute>, QueryError> {
    let mut surplus = BTreeSet::new();
    let mut chunks = Vec::from_iter(minutes.chunk_by(|a, b| a.window() == b.window()));
    while let Some(minutes) = chunks.pop() {
        match surplus_in_window(read, deletion, minutes).await {
            Ok(found) => surplus.extend(found),
            Err(error) if error.kind != QueryErrorKind::Limit => return Err(error),
            Err(_) if minutes.len() > 1 => chunks.extend(minutes.chunks(minutes.len().div_ceil(2))),
            // A minute that cannot be computed keeps its counts, and must not prevent the deletion.
            Err(_) => surplus.extend(minutes),
        }
    }
    Ok(surplus)
}

async fn surplus_in_window(
    read: &ReadState,
    deletion: &Deletion,
    minutes: &[Minute],
) -> Result<BTreeSet<Minute>, QueryError> {
    let signal = deletion.signal;
    let mut minutes = BTreeSet::from_iter(minutes.iter().copied());
    // In the other order, the counts of rows that arrive meanwhile would look like a surplus.
    let stored =
        scan(read, &deletion.tenant, StoredPointsRequest { signal, minutes: minutes.clone() }).await?;
    if stored == StoredPoints::default() {
        return Ok(BTreeSet::new());
    }
    let request = ComputeRequest {
        signal,
        minutes: minutes.clone(),
        by_minute: true,
        names: AdmittedNames::default(),
        with_internal_roots: true,
    };
    let view = TenantView::whole(Tenant::new(&deletion.tenant));
    let aggregates = compute(read, &view, request).await?.require_complete()?.value;
    let kept = stored.revise(aggregates.clone(), &Losses::default()).counts();
    let computed = aggregates.into_first_update().counts();
    minutes.retain(|minute| kept.get(*minute) > computed.get(*minute));
    Ok(minutes)
}
