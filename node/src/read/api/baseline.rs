//! Reads the windows that the anomaly endpoint compares, and searches for the default baseline.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::Signal;
use oteld_query::QueryError;
use oteld_query::analysis::baseline::{History, LAST_HOUR, MissingSlice};
use oteld_query::analysis::diagnosis::Observation;
use oteld_query::analysis::errors::{ErrorSource, ErrorsRequest};
use oteld_query::analysis::operations::OperationsRequest;
use oteld_query::analysis::timeline;
use oteld_query::versions::{SourceVersions, VersionsRequest};
use tokio::time::Instant;

use super::analyses::group_errors;
use super::request::Context;
use crate::read::execute::{merge, run_merged};
use crate::read::leaf_client::QueryOutcome;

/// What a window is compared with.
#[derive(Default)]
pub(super) struct Baseline {
    pub time_unix_nano: Range<u64>,
    pub observation: Observation,
    /// What has been read from its start to the window, if an incident lies between the two.
    pub history: Option<Observation>,
}

/// Reads the baseline of `window`, which starts at `start_unix_nano`. If the time before the last hour cannot be searched,
/// the baseline is that hour, with a warning.
pub(super) async fn default_baseline(
    context: &Context,
    start_unix_nano: u64,
    window: &Arc<Observation>,
) -> Result<QueryOutcome<Baseline>, QueryError> {
    // A search that is too slow must leave time for a result.
    let deadline = Instant::now() + Duration::from_millis(context.state.limits.timeout_ms / 2);
    let budget = context.state.leaf_client.budget(&context.tenant);
    let mut history = History::default();
    let mut incomplete = Vec::new();
    let slices = loop {
        let window = window.clone();
        let selection;
        (selection, history) =
            merge(&context.state, move || (history.select_baseline(&window), history)).await;
        let slice = match selection {
            Ok(slices) => break slices,
            Err(MissingSlice(slice)) => slice,
        };
        let is_required = LAST_HOUR.contains(&slice);
        let cause = if is_required || Instant::now() < deadline {
            match observe(context, &History::time(start_unix_nano, &(slice..slice + 1))).await {
                Ok(found) => {
                    budget.reserve(found.budget.peak_memory_bytes() as usize)?;
                    incomplete.extend(found.incomplete);
                    history.insert(slice, found.value);
                    continue;
                }
                Err(error) if is_required => return Err(error),
                Err(error) => error.message,
            }
        } else {
            "the search took half of `query.timeout`".to_owned()
        };
        incomplete
            .push(format!("the baseline may include an incident, because its onset is unknown: {cause}"));
        break LAST_HOUR;
    };
    let combine = move || {
        let value = Baseline {
            time_unix_nano: History::time(start_unix_nano, &slices),
            history: history.since(&slices),
            observation: history.combine(slices).expect("the selected slices have been observed"),
        };
        QueryOutcome { value, incomplete, budget, ..QueryOutcome::default() }
    };
    Ok(merge(&context.state, combine).await)
}

/// Summarizes the traces and error logs of a time range.
pub(super) async fn observe(
    context: &Context,
    time: &Range<u64>,
) -> Result<QueryOutcome<Observation>, QueryError> {
    let request = OperationsRequest { time_unix_nano: time.clone() };
    let mut profile = run_merged(&context.state, &context.tenant, request).await?;
    let request = ErrorsRequest {
        time_unix_nano: time.clone(),
        source: Some(ErrorSource::Log),
        ..ErrorsRequest::default()
    };
    let QueryOutcome { value: error_logs, incomplete, budget, .. } = group_errors(context, request).await?;
    profile.budget.reserve(budget.peak_memory_bytes() as usize)?;
    profile.incomplete.extend(incomplete);
    let mut lacks_logs = false;
    if error_logs.groups.is_empty() {
        let request = VersionsRequest { signal: Signal::Logs, time_unix_nano: time.clone() };
        let SourceVersions(sources) = run_merged(&context.state, &context.tenant, request).await?.value;
        lacks_logs = sources.is_empty();
    }
    // The future is no silence.
    let mut steps = timeline::steps(time);
    if time.contains(&context.now_unix_nano) {
        steps.retain(|step| step.start <= context.now_unix_nano);
        steps.last_mut().expect("a step includes the present").end = context.now_unix_nano + 1;
    }
    Ok(profile.map(|profile| Observation { steps, profile, error_logs, lacks_logs }))
}
