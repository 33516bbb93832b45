//! Computes service statistics, including the calls along links, which take further rounds.

use std::collections::BTreeSet;

use oteld_query::analysis::statistics::Aggregates;
use oteld_query::analysis::statistics::compute::ComputeRequest;
use oteld_query::analysis::statistics::links::{LinkedCallsRequest, LinksRequest};
use oteld_query::{Merge, QueryError};

use super::run_merged;
use crate::read::leaf_client::{QueryOutcome, ReadState};
use crate::tenancy::TenantView;

/// Returns the complete aggregates of the requested minutes.
pub(crate) async fn compute(
    state: &ReadState,
    tenant: &TenantView,
    request: ComputeRequest,
) -> Result<QueryOutcome<Aggregates>, QueryError> {
    let mut outcome = run_merged(state, tenant, request.clone()).await?;
    let mut pending = Vec::from_iter(outcome.value.has_messages().then_some(request));
    while let Some(mut compute) = pending.pop() {
        let links = run_merged(state, tenant, LinksRequest(compute.clone())).await?;
        // Only a single minute with too many links is estimated.
        if links.value.is_sample() && compute.minutes.len() > 1 {
            let middle = *compute.minutes.iter().nth(compute.minutes.len() / 2).expect("there are several");
            let later: BTreeSet<_> = compute.minutes.split_off(&middle);
            pending.extend([ComputeRequest { minutes: later, ..compute.clone() }, compute]);
            continue;
        }
        outcome.incomplete.extend(links.incomplete);
        if !links.value.is_empty() {
            let calls = run_merged(state, tenant, LinkedCallsRequest { compute, links: links.value }).await?;
            outcome.budget.reserve(calls.value.memory_bytes())?;
            outcome.incomplete.extend(calls.incomplete);
            outcome.value.merge(calls.value);
        }
    }
    Ok(outcome)
}
