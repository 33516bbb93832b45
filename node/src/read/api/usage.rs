//! The endpoint for the storage usage of a tenant.

use bytesize::ByteSize;
use oteld_api::usage::{Usage, UsageList, UsageParameters, UsageRow};
use oteld_columnar::model::Tenant;
use oteld_query::QueryError;
use oteld_query::usage::{BreakdownRequest, Consumer};
use oteld_types::tombstone::DAY_NANOS;

use super::render::respond;
use super::request::{ApiRequest, ApiResult, Context};
use crate::read::execute::{merge, run_merged};
use crate::read::leaf_client::QueryOutcome;

const ROWS_DEFAULT: usize = 10;

/// Reads must have been recorded for this long before a metric is offered for expiry. A report may run only once a week.
const READS_PERIOD_NANOS_MIN: u64 = 7 * DAY_NANOS;

const UNNAMED_WARNING: &str = "some queries selected series without naming their metric, as `{job=\"shop\"}` does, or were too \
                               many to record; they may have read metrics that are listed as unread";

pub(super) async fn usage(ApiRequest(context, parameters): ApiRequest<UsageParameters>) -> ApiResult {
    let limit = context.limit(parameters.limit, ROWS_DEFAULT)?;
    let Context { state, tenant, now_unix_nano } = context;
    let whole = tenant.unrestricted()?.clone();
    let request = BreakdownRequest { replicas: state.leaf_client.replication_factor(), now_unix_nano };
    let QueryOutcome { value, incomplete: mut warnings, budget, .. } =
        run_merged(&state, &tenant, request).await?;
    let (since_unix_nano, keys) =
        state.leaf_client.metric_reads().map(|reads| reads.recent(&whole)).unwrap_or_default();
    // A new cluster records its creation time a moment after it starts to serve.
    let reads_since_unix_nano = if since_unix_nano == 0 { now_unix_nano } else { since_unix_nano };
    let finish = move || -> Result<_, QueryError> {
        let mut consumers = value.into_consumers(&keys, &budget)?;
        consumers.separate_patterns(limit);
        if consumers.has_unnamed_reads && !consumers.unread_metrics.is_empty() {
            warnings.push(UNNAMED_WARNING.to_owned());
        }
        if consumers.unclassified_bytes > 0.0 {
            let size = ByteSize(consumers.unclassified_bytes as u64);
            warnings.push(format!("the log lines are too diverse: {size} of them are in no pattern"));
        }
        let list = |consumers, keep| list(consumers, limit, &whole, keep);
        let mut unread_metrics = list(consumers.unread_metrics, "1d");
        let reads_period_nanos = now_unix_nano.saturating_sub(reads_since_unix_nano);
        withhold_early_commands(&mut unread_metrics.rows, reads_period_nanos);
        let body = Usage {
            services: list(consumers.services, "3d"),
            metrics: list(consumers.metrics, "3d"),
            unread_metrics,
            reads_since_unix_nano,
            patterns: list(consumers.patterns, "1d"),
            warnings,
        };
        respond(&body, &body.warnings, budget)
    };
    Ok(merge(&state, finish).await?)
}

/// Converts the `limit` largest consumers, and suggests a retention rule with the period `keep` for each.
fn list(consumers: Vec<Consumer>, limit: usize, tenant: &Tenant, keep: &str) -> UsageList {
    let count = consumers.len();
    let bytes = consumers.iter().map(|consumer| consumer.size.bytes).sum::<f64>().round() as u64;
    let row = |Consumer { signal, name, service, size, selector }| {
        let command = selector.as_deref().map(|selector| {
            oteld_api::usage::command(&tenant.0, &["retention", "rule", "add", signal.name(), selector, keep])
        });
        let [bytes, last_day_bytes] = [size.bytes, size.last_day_bytes].map(|bytes| bytes.round() as u64);
        UsageRow { signal, name, service, bytes, last_day_bytes, selector, command }
    };
    UsageList { rows: consumers.into_iter().take(limit).map(row).collect(), count, bytes }
}

/// Removes the command of each unread metric that nobody has had the time to read.
fn withhold_early_commands(unread: &mut [UsageRow], reads_period_nanos: u64) {
    for row in unread {
        let is_new = row.bytes == row.last_day_bytes;
        if is_new || reads_period_nanos < READS_PERIOD_NANOS_MIN {
            row.command = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::Signal;

    use super::*;

    #[test]
    fn only_old_metrics_of_old_clusters_are_offered_for_expiry() {
        for (days, last_day_bytes, is_offered) in [(7, 10, true), (6, 10, false), (30, 100, false)] {
            let mut unread = [UsageRow {
                signal: Signal::Metrics,
                name: "queue_length".to_owned(),
                service: None,
                bytes: 100,
                last_day_bytes,
                selector: None,
                command: Some("otelctl".to_owned()),
            }];
            withhold_early_commands(&mut unread, days * DAY_NANOS);
            assert_eq!(unread[0].command.is_some(), is_offered, "{days} days, {last_day_bytes} bytes");
        }
    }
}
