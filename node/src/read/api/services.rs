//! The endpoint for service statistics. It adds the stored aggregates to those of the minutes that are not stored yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_api::services::{self as api, ServiceParameters};
use oteld_columnar::model::{Resolution, Signal, Window};
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::analysis::admission::{AdmittedNames, OVERFLOW};
use oteld_query::analysis::statistics::checkpoints::{CheckpointsRequest, due_times, inner_windows};
use oteld_query::analysis::statistics::compute::ComputeRequest;
use oteld_query::analysis::statistics::counts::Counts;
use oteld_query::analysis::statistics::fingerprints::FingerprintsRequest;
use oteld_query::analysis::statistics::series::StoredRequest;
use oteld_query::analysis::statistics::summary::{Edge, ServiceSummary, SpanTotals, Summary};
use oteld_query::analysis::statistics::{Aggregates, Minute, influencing};
use oteld_query::promql::rollup::{CoverageRequest, Day, RollupPolicy};
use oteld_query::versions::VersionsRequest;
use oteld_query::{Merge, Request};

use super::render::{respond, timestamp};
use super::request::{ApiRequest, ApiResult, Context};
use crate::read::execute::run_merged;
use crate::read::execute::statistics::compute;
use crate::read::leaf_client::QueryOutcome;

/// The minutes whose stored aggregates remain only in rollups.
#[derive(Clone, Copy)]
struct Expired {
    resolution: Resolution,
    /// The first minute that has not expired. Its point is at the retention floor.
    end: Minute,
}

impl Expired {
    /// Returns `None` unless `time` begins before the retention floor of metrics, and they have rollups. Otherwise, widens
    /// the expired ends of `time` to whole buckets.
    fn of(context: &Context, time: &mut Range<u64>) -> Option<Self> {
        let RollupPolicy { tiers, floor_unix_nano } =
            context.state.leaf_client.rollup_policy(&context.tenant);
        let end = Minute(Minute::of(floor_unix_nano).0.checked_sub(1)?);
        // The coarsest resolution among those that reach back furthest into the range.
        let tier = tiers.into_iter().min_by_key(|(_, tier)| tier.floor_unix_nano.max(time.start));
        let (resolution, _) = tier.filter(|_| time.start < end.start_unix_nano())?;
        time.start = align(time.start, resolution);
        if time.end < floor_unix_nano {
            time.end = align(time.end - 1, resolution) + resolution.nanos();
        }
        Some(Expired { resolution, end })
    }
}

/// Rounds a time down to the start of a bucket.
fn align(time_unix_nano: u64, resolution: Resolution) -> u64 {
    time_unix_nano - time_unix_nano % resolution.nanos()
}

/// Runs the requests for one signal, and collects their warnings and memory reservations.
struct Reader<'a> {
    context: &'a Context,
    signal: Signal,
    expired: Option<Expired>,
    warnings: Vec<String>,
    budgets: Vec<Arc<ScanBudget>>,
}

impl Reader<'_> {
    async fn query<R: Request<Reply: Merge>>(&mut self, request: R) -> Result<R::Reply, QueryError> {
        let found = run_merged(&self.context.state, &self.context.tenant, request).await?;
        Ok(self.keep(found))
    }

    fn keep<T>(&mut self, found: QueryOutcome<T>) -> T {
        self.warnings.extend(found.incomplete);
        self.budgets.push(found.budget);
        found.value
    }

    /// Returns the minutes of `time` whose stored aggregates do not cover their rows.
    async fn outdated(&mut self, time: &Range<u64>) -> Result<BTreeSet<Minute>, QueryError> {
        let signal = self.signal;
        let versions = self.query(VersionsRequest { signal, time_unix_nano: influencing(time) }).await?;
        let mut due = due_times(&versions);
        let mut checkpoints = self.query(CheckpointsRequest { signal, time_unix_nano: time.clone() }).await?;
        let counts = match checkpoints.counts_request(signal, time) {
            Some(request) => self.query(request).await?,
            None => Counts::default(),
        };
        let lost = checkpoints.verify(&counts, time);
        due.retain(|window, due_unix_nano| {
            let checkpoint = checkpoints.windows.get(window);
            !checkpoint.is_some_and(|last| last.is_final(*due_unix_nano))
        });
        let mut windows = inner_windows(&versions, time);
        let mut outdated = BTreeSet::new();
        windows.extend(due.into_keys());
        for run in Vec::from_iter(windows).chunk_by(|earlier: &Window, later| earlier.0 + 1 == later.0) {
            let time_unix_nano =
                time.start.max(run[0].start_unix_nano())..time.end.min(run[run.len() - 1].end_unix_nano());
            if !time_unix_nano.is_empty() {
                outdated.extend(
                    checkpoints.outdated(&self.query(FingerprintsRequest { signal, time_unix_nano }).await?),
                );
            }
        }
        // The statistics outlive deleted rows, as they do expired ones.
        outdated.retain(|minute| !checkpoints.before_deletion.contains(minute));
        let mut without_rows = lost.difference(&outdated);
        if let Some(first) = without_rows.next() {
            self.warnings.push(format!(
                "counts may be too low: the stored statistics of {} minutes from {} on are incomplete, and no {} remain to \
                 compute them again",
                1 + without_rows.count(),
                timestamp(first.start_unix_nano()),
                signal.name(),
            ));
        }
        Ok(outdated)
    }

    /// Returns the totals of `time`, which must consist of whole minutes, and the number of minutes that were scanned.
    async fn totals(&mut self, time: &Range<u64>) -> Result<(Aggregates, usize), QueryError> {
        let signal = self.signal;
        let outdated = self.outdated(time).await?;
        let mut minutes = Minute::of(time.start)..Minute::of(time.end);
        let scanned = outdated.len();
        let rolled_up = self.expired.map(|Expired { resolution, end }| {
            // Minutes whose aggregates have expired before their rows are scanned instead.
            let first_scanned =
                outdated.first().map(|first| Minute::of(align(first.start_unix_nano(), resolution)));
            let end = first_scanned.into_iter().fold(end, Minute::min).clamp(minutes.start, minutes.end);
            (resolution, std::mem::replace(&mut minutes.start, end)..end)
        });
        if let Some((resolution, minutes)) = rolled_up.as_ref().filter(|(_, minutes)| !minutes.is_empty()) {
            let days = Day::of(minutes.start.window())..Day(Day::of(minutes.end.window()).0 + 1);
            let coverage = self.query(CoverageRequest { days, resolutions: vec![*resolution] }).await?;
            self.warnings.extend(coverage.loss_warning(*resolution, minutes.end.start_unix_nano()));
        }
        let mut totals =
            self.query(StoredRequest { signal, minutes, except: outdated.clone(), rolled_up }).await?.0;
        if scanned > 0 {
            let names = AdmittedNames::default();
            let request = ComputeRequest {
                signal,
                minutes: outdated,
                by_minute: false,
                names,
                with_internal_roots: true,
            };
            let computed = compute(&self.context.state, &self.context.tenant, request).await?;
            totals.merge(self.keep(computed));
        }
        Ok((totals, scanned))
    }
}

pub(super) async fn statistics(ApiRequest(context, parameters): ApiRequest<ServiceParameters>) -> ApiResult {
    let requested = context.range(&parameters.start, &parameters.end)?;
    let limit = context.limit(parameters.limit, 1000)?;
    let mut time =
        Minute::of(requested.start).start_unix_nano()..Minute::of(requested.end - 1).end_unix_nano();
    let expired = Expired::of(&context, &mut time);
    let reader =
        |signal| Reader { context: &context, signal, expired, warnings: Vec::new(), budgets: Vec::new() };
    let mut traces = reader(Signal::Traces);
    let mut logs = reader(Signal::Logs);
    let ((mut totals, span_minutes), (of_logs, log_minutes)) =
        tokio::try_join!(traces.totals(&time), logs.totals(&time))?;
    let mut warnings = Vec::from_iter(BTreeSet::from_iter([traces.warnings, logs.warnings].concat()));
    let held = [traces.budgets, logs.budgets];
    let budget = context.state.leaf_client.budget(&context.tenant);
    // The part of the last minute that is still in the future would lower the rates.
    let elapsed_end =
        if time.contains(&context.now_unix_nano) { context.now_unix_nano + 1 } else { time.end };
    let seconds = (elapsed_end - time.start) as f64 / 1e9;
    let render = move || {
        totals.merge(of_logs);
        totals.fold_rare_names();
        let Summary { mut services, mut dependencies } = Summary::of(&totals);
        warnings.extend(overflow_warnings(&services, parameters.service.as_deref()));
        if let Some(only) = &parameters.service {
            services.retain(|name, _| name == only);
            dependencies.retain(|edge, _| edge.client == *only || edge.server == *only);
        }
        let operations_max = if parameters.service.is_some() { limit } else { 0 };
        let total_services = services.len();
        let mut services: Vec<_> =
            services.into_iter().map(|(name, of)| service(name, of, seconds, operations_max)).collect();
        services.sort_by_key(|service| std::cmp::Reverse((service.requests.count, service.spans.count)));
        services.truncate(limit);
        let dependency =
            |(Edge { client, server, connection_type, virtual_node }, (calls, errors))| api::Dependency {
                client,
                server,
                connection_type: Some(connection_type).filter(|label| !label.is_empty()),
                virtual_node: Some(virtual_node).filter(|label| !label.is_empty()),
                calls,
                errors,
                rate: calls as f64 / seconds,
            };
        let body = api::ServiceStatistics {
            start: timestamp(time.start),
            end: timestamp(time.end),
            total_services,
            services,
            dependencies: dependencies.into_iter().map(dependency).collect(),
            scanned_minutes: span_minutes.max(log_minutes),
            warnings,
        };
        let response = respond(&body, &body.warnings, budget);
        drop(held);
        response
    };
    Ok(context.state.env.tasks.blocking(render).await?)
}

/// Returns a warning for each limit that makes counts of the response inexact. Only a `selected` service lists operations.
fn overflow_warnings(services: &BTreeMap<String, ServiceSummary>, selected: Option<&str>) -> Vec<String> {
    let has_overflow = |service: &ServiceSummary| service.operations.keys().any(|(name, _)| name == OVERFLOW);
    let mut warnings = Vec::new();
    if services.contains_key(OVERFLOW) {
        warnings.push(format!(
            "there are too many services: some of their spans and logs are counted as {OVERFLOW}. Keep ids out of \
             service names"
        ));
    }
    if selected.and_then(|name| services.get(name)).is_some_and(has_overflow) {
        warnings.push(format!(
            "there are too many span names: some spans are counted as {OVERFLOW} instead of their operation. Keep ids \
             out of span names"
        ));
    }
    warnings
}

fn service(name: String, summary: ServiceSummary, seconds: f64, operations_max: usize) -> api::Service {
    let mut operations = Vec::from_iter(summary.operations);
    operations.sort_by_key(|(_, totals)| std::cmp::Reverse(totals.durations.count));
    let operation = |((name, kind), totals)| api::Operation { name, kind, spans: spans(&totals, seconds) };
    api::Service {
        name,
        requests: spans(&summary.requests, seconds),
        spans: spans(&summary.spans, seconds),
        error_logs: summary.error_logs,
        operations: operations.into_iter().take(operations_max).map(operation).collect(),
    }
}

fn spans(SpanTotals { durations, errors }: &SpanTotals, seconds: f64) -> api::SpanStatistics {
    let count = durations.count;
    let [p50_ms, p95_ms, p99_ms] = [0.5, 0.95, 0.99].map(|quantile| durations.quantile_ms(quantile));
    let latency = (count > 0).then(|| api::Latency {
        mean_ms: durations.sum_ms / count as f64,
        p50_ms,
        p95_ms,
        p99_ms,
    });
    api::SpanStatistics { count, errors: *errors, rate: count as f64 / seconds, latency }
}
