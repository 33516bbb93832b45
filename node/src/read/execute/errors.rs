//! Groups errors, with the rounds that join exception records to their spans.

use oteld_query::analysis::errors::join::{ExceptionsRequest, LogErrorsRequest, SpanErrorsRequest};
use oteld_query::analysis::errors::{ErrorGroups, ErrorSource, ErrorsRequest};
use oteld_query::{Merge, QueryError, QueryErrorKind};

use super::run_merged;
use crate::read::leaf_client::{QueryOutcome, ReadState};
use crate::tenancy::TenantView;

const TRUNCATION_WARNING: &str = "the range has too many exception records, and only the newest were joined to their \
    spans, so the others can count twice; narrow the time range";

/// Returns the error groups. A request for logs alone has all error logs, including those of failed spans.
pub(crate) async fn group(
    state: &ReadState,
    tenant: &TenantView,
    errors: ErrorsRequest,
) -> Result<QueryOutcome<ErrorGroups>, QueryError> {
    if errors.source == Some(ErrorSource::Log) {
        return run_merged(state, tenant, errors).await;
    }
    match group_with_records(state, tenant, errors.clone()).await {
        // Exceptions are most frequent during an incident, when the groups are needed most.
        Err(error) if error.kind == QueryErrorKind::Limit => {
            let mut outcome = run_merged(state, tenant, errors).await?;
            let warning =
                format!("cannot join exception records to their spans, so they can count twice: {error}");
            outcome.incomplete.push(warning);
            Ok(outcome)
        }
        result => result,
    }
}

async fn group_with_records(
    state: &ReadState,
    tenant: &TenantView,
    errors: ErrorsRequest,
) -> Result<QueryOutcome<ErrorGroups>, QueryError> {
    let records = run_merged(state, tenant, ExceptionsRequest(errors.clone())).await?;
    let is_truncated = records.value.cutoff_unix_nano.is_some();
    let mut outcome = if records.value.is_empty() {
        run_merged(state, tenant, errors).await?
    } else {
        join(state, tenant, SpanErrorsRequest { errors, exceptions: records.value }).await?
    };
    outcome.incomplete.extend(records.incomplete);
    outcome.incomplete.extend(is_truncated.then(|| TRUNCATION_WARNING.to_owned()));
    outcome.incomplete.sort();
    outcome.incomplete.dedup();
    Ok(outcome)
}

async fn join(
    state: &ReadState,
    tenant: &TenantView,
    request: SpanErrorsRequest,
) -> Result<QueryOutcome<ErrorGroups>, QueryError> {
    let errors = request.errors.clone();
    let mut spans = run_merged(state, tenant, request).await?;
    if errors.source.is_none() {
        let joined = std::mem::take(&mut spans.value.joined);
        let logs = run_merged(state, tenant, LogErrorsRequest { errors, joined }).await?;
        spans.budget.reserve(logs.budget.peak_memory_bytes() as usize)?;
        spans.incomplete.extend(logs.incomplete);
        spans.value.groups.merge(logs.value);
    }
    Ok(spans.map(|spans| spans.groups))
}
