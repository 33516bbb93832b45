//! Reads the windows that the anomaly endpoint compares, or a sample of them, and searches for the default baseline.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::Signal;
use oteld_query::analysis::baseline::{History, LAST_HOUR, MissingSlice};
use oteld_query::analysis::diagnosis::Observation;
use oteld_query::analysis::errors::{ErrorSource, ErrorsRequest};
use oteld_query::analysis::operations::OperationsRequest;
use oteld_query::analysis::timeline;
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::{self, MetricsExecution, ShardSample};
use oteld_query::versions::{SourceVersions, VersionsRequest};
use oteld_query::{Merge, QueryError};
use tokio::time::Instant;

use super::analyses::group_errors;
use super::request::Context;
use crate::read::execute::{self, merge, run, run_merged};
use crate::read::leaf_client::{LeafOptions, QueryOutcome};

/// What a window is compared with.
#[derive(Default)]
pub(super) struct Baseline {
    pub time_unix_nano: Range<u64>,
    pub observation: Observation,
    /// What has been read from its start to the window, if an incident lies between the two.
    pub history: Option<Observation>,
}

/// Returns the shards that have about `spans_max` of the spans in `periods`; `None` if all shards should be read. One shard
/// tells how many there are.
pub(super) async fn choose_sample(
    context: &Context,
    periods: [&Range<u64>; 2],
    spans_max: u64,
) -> Result<Option<ShardSample>, QueryError> {
    let Context { state, tenant, .. } = context;
    // The search for a baseline can reach into earlier layouts.
    let of = state.leaf_client.width_divisor(tenant, &(0..periods[0].end.max(periods[1].end)));
    if of == 1 {
        return Ok(None);
    }
    let mut spans = 0.0;
    for time in periods {
        let query = traceql::parse_metrics("{} | count_over_time()", state.limits.query_length_max)?;
        let execution = MetricsExecution::new(query, Intervals::one(time.clone()), 0);
        let probe = Some(ShardSample { sampled: 1, of });
        let found = execute::traceql::metrics_of_sample(state, tenant, probe, execution).await?;
        spans += found.value.series.iter().flat_map(|series| series.samples.values()).sum::<f64>();
    }
    Ok(ShardSample::limited_to(spans_max, spans as u64 * u64::from(of), of))
}

/// Reads the baseline of `window`, which starts at `start_unix_nano`. If the time before the last hour cannot be searched,
/// the baseline is that hour, with a warning.
pub(super) async fn default_baseline(
    context: &Context,
    start_unix_nano: u64,
    window: &Arc<Observation>,
    sample: Option<ShardSample>,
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
            match observe(context, &History::time(start_unix_nano, &(slice..slice + 1)), sample).await {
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
    sample: Option<ShardSample>,
) -> Result<QueryOutcome<Observation>, QueryError> {
    let request = OperationsRequest { time_unix_nano: time.clone() };
    let options = LeafOptions { sample, ..LeafOptions::default() };
    let replies = run(&context.state, &context.tenant, request, options).await?;
    let mut profile = merge(&context.state, move || replies.map(Merge::merge_all)).await;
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
    let sampled_share = sample.map(ShardSample::share);
    Ok(profile.map(|profile| Observation { steps, profile, sampled_share, error_logs, lacks_logs }))
}
