//! Samples the due windows, oldest first: closes a window to new spans, copies its retained traces to an internal tenant, and
//! then raises the floor of the original. A failure before that last step deletes nothing.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use oteld_cluster::command::Command;
use oteld_cluster::state::Feature;
use oteld_columnar::model::{Rows, Signal, SpanRow, Tenant, Window};
use oteld_query::analysis::statistics::fingerprints::FingerprintsRequest;
use oteld_query::sampling::{RetainedTraces, SelectRequest};
use oteld_query::traceql::LOOKUP_TRACES_MAX;
use oteld_query::traceql::ast::Spanset;
use oteld_query::versions::VersionsRequest;
use oteld_query::{QueryError, QueryErrorKind, TraceReach};
use oteld_rpc::jobs::Job;
use oteld_types::sampling::{TailCounts, TailPolicy};
use tokio::time::Instant;
use tracing::info;

use super::{SamplingTasks, unavailable};
use crate::derived::schedule::Schedule;
use crate::derived::splits;
use crate::jobs::ownership::Share;
use crate::jobs::periodic::PeriodicJob;
use crate::read::execute;
use crate::read::execute::crossing::CrossingTraces;
use crate::read::leaf_client::LeafOptions;
use crate::tenancy::TenantView;

/// The longest wait for late spans to stop arriving, and the longest backoff after a failure, in rounds.
const WAIT_ROUNDS_MAX: u32 = 60;
/// A tenant gets this much time per round, or the time for one window if that is longer.
const TENANT_BUDGET: Duration = Duration::from_secs(30);
/// Time per round after which the remaining tenants wait for the next round.
const ROUND_BUDGET: Duration = Duration::from_mins(1);
/// The statistics of this time after a window are stored with it, because calls there have their parents in the window.
const CALLS_NANOS: u64 = 15 * 60 * 1_000_000_000;
/// The number of spans per read.
const READ_SPANS: u64 = 10_000;

/// What a front remembers of a tenant between rounds.
#[derive(Default)]
pub(crate) struct Progress {
    /// The rounds in which late spans were arriving. Once their window is closed, fronts reject them.
    waited_rounds: u32,
    /// The last failure, and the remaining rounds of its backoff. Each attempt writes its copies again.
    failure: Option<(QueryError, u32)>,
    /// The backoff after the next failure.
    backoff_rounds: u32,
}

impl Progress {
    /// Counts a round of the backoff. Returns false if none is left.
    fn skips_round(&mut self) -> bool {
        let Some((_, remaining @ 1..)) = &mut self.failure else { return false };
        *remaining -= 1;
        true
    }

    fn record_failure(&mut self, error: QueryError) {
        self.failure = Some((error, self.backoff_rounds));
        self.backoff_rounds = WAIT_ROUNDS_MAX.min(2 * self.backoff_rounds + 1);
    }

    /// Also called for each sampled window. A turn with a long backlog can end in a failure although it made progress, and
    /// a growing backoff would then add to the backlog.
    fn record_success(&mut self) {
        self.failure = None;
        self.backoff_rounds = 0;
    }
}

/// The job that applies the tail policies.
pub(crate) struct TailSampling(pub SamplingTasks);

#[async_trait]
impl PeriodicJob for TailSampling {
    const JOB: Job = Job::TailSampling;
    const SUBJECT: &'static str = "tail-sampled traces";
    /// Each attempt writes its copies again, so further fronts would defeat the backoff.
    const FAILS_OVER_ON_ERRORS: bool = false;

    /// The condition is the time range that is due, in Unix nanoseconds.
    type Progress = Schedule<Progress, Range<u64>>;

    fn until_next_round(&self) -> Duration {
        self.0.interval
    }

    fn is_in_use(&self) -> bool {
        let state = self.0.view.state();
        state.supports(Feature::TailClosures)
            && state.sampling.values().any(|sampling| sampling.policy.tail.is_some())
    }

    fn failures(&self) -> &AtomicU64 {
        &self.0.counters.failures
    }

    async fn round(&self, share: &Share, schedule: &mut Self::Progress) -> Result<(), QueryError> {
        let mut listing = self.0.data.tenants(Signal::Traces).await?;
        let state = self.0.view.state();
        listing.write_times.retain(|name, _| {
            state.sampling.get(name).is_some_and(|sampling| sampling.policy.tail.is_some())
                && share.has_tenant(name)
        });
        let turns = schedule.round(listing, ROUND_BUDGET, |name| state.tail_sampling_due(name));
        for mut turn in turns {
            let tenant = turn.tenant.clone();
            let progress = turn.progress();
            if progress.skips_round() {
                turn.finish(false);
                continue;
            }
            let sampled = self.0.sample_tenant(&tenant, progress).await;
            let is_done = sampled == Ok(true);
            match sampled {
                Ok(_) => progress.record_success(),
                Err(error) => progress.record_failure(error),
            }
            turn.finish(is_done);
        }
        let failure = schedule.progress().find_map(|progress| progress.failure.clone());
        failure.map_or(Ok(()), |(error, _)| Err(error))
    }
}

impl SamplingTasks {
    /// Samples the due windows. Returns whether none is left.
    async fn sample_tenant(&self, tenant: &Tenant, progress: &mut Progress) -> Result<bool, QueryError> {
        let state = self.view.state();
        let deadline = Instant::now() + TENANT_BUDGET;
        let signal = Signal::Traces;
        let mut due = state.tail_sampling_due(&tenant.0);
        let Some(policy) = state.sampling_policy(&tenant.0).tail.filter(|_| !due.is_empty()) else {
            progress.waited_rounds = 0;
            return Ok(true);
        };
        let sources =
            self.data.query(tenant, VersionsRequest { signal, time_unix_nano: due.clone() }).await?.0;
        let idle_since = self.data.now_unix_nanos().saturating_sub(self.interval.as_nanos() as u64);
        if progress.waited_rounds < WAIT_ROUNDS_MAX
            && sources.iter().any(|source| source.modified_unix_nano > idle_since)
        {
            progress.waited_rounds += 1;
            return Ok(false);
        }
        let mut next_unix_nano = state.storage_floor(&tenant.0, signal);
        while Instant::now() < deadline {
            // The sources are sorted by their first time.
            let source = sources.iter().find(|source| source.last_unix_nano >= next_unix_nano);
            let window = source.map(|source| Window::of(source.first_unix_nano.max(next_unix_nano)));
            let Some(window) = window.filter(|window| window.end_unix_nano() <= due.end) else {
                progress.waited_rounds = 0;
                return Ok(true);
            };
            next_unix_nano = window.end_unix_nano();
            if self.first_window(tenant, window.start_unix_nano()..next_unix_nano).await?.is_none() {
                continue;
            }
            let Some(closure) = self.close(tenant, window).await? else { break };
            // Until then, spans may have arrived in an earlier window that was empty.
            let window = self.first_window(tenant, due.start..next_unix_nano).await?.unwrap_or(window);
            next_unix_nano = window.end_unix_nano();
            let counts = self.copy_window(tenant, due.start, window, &policy).await?;
            let advance = Command::AdvanceTailSampling {
                tenant: tenant.0.to_string(),
                policy: policy.clone(),
                time_unix_nano: due.start..next_unix_nano,
                counts,
                closure: Some(closure),
            };
            if !self.commit(advance).await? {
                break;
            }
            progress.record_success();
            due.start = next_unix_nano;
            let TailCounts { kept_spans, dropped_spans, .. } = counts;
            self.counters.tail_dropped_spans.fetch_add(dropped_spans, Ordering::Relaxed);
            info!(tenant = %tenant.0, window = window.0, kept_spans, dropped_spans, "tail sampled a window");
        }
        Ok(false)
    }

    /// Returns the first window of a time range that has spans.
    async fn first_window(
        &self,
        tenant: &Tenant,
        time_unix_nano: Range<u64>,
    ) -> Result<Option<Window>, QueryError> {
        let request = FingerprintsRequest { signal: Signal::Traces, time_unix_nano };
        Ok(self.data.query(tenant, request).await?.of_rows().first().map(|(minute, _)| minute.window()))
    }

    /// Closes the windows up to `last`, so that later reads have every span of theirs that is ever acknowledged. Returns the id
    /// of the closure; `None` if an operator or another front has interfered.
    async fn close(&self, tenant: &Tenant, last: Window) -> Result<Option<u64>, QueryError> {
        self.commit(Command::CloseTailWindows { tenant: tenant.0.to_string(), until: Window(last.0 + 1) })
            .await?;
        let state = self.gatherer.latest_state().await.map_err(unavailable)?;
        let closure = state.sampling.get(&*tenant.0).and_then(|sampling| sampling.tail_closure);
        let Some(closure) = closure.filter(|of| of.until_unix_nano >= last.end_unix_nano()) else {
            return Ok(None);
        };
        self.gatherer.sync.spread().await.map_err(unavailable)?;
        Ok(Some(closure.id))
    }

    /// Stores everything that must outlive the spans of a closed window: its statistics, and the retained traces.
    async fn copy_window(
        &self,
        tenant: &Tenant,
        sampled_until_unix_nano: u64,
        window: Window,
        policy: &TailPolicy,
    ) -> Result<TailCounts, QueryError> {
        let Range { start, end } = window.start_unix_nano()..window.end_unix_nano();
        self.statistics.store_spans(tenant, start..end + CALLS_NANOS).await?;
        self.copy_crossing_traces(tenant, start..end).await?;
        let mut counts = TailCounts::default();
        let follows_sampled = sampled_until_unix_nano > 0;
        for shard in splits(&self.view, tenant)?.at(start).shards() {
            let request = SelectRequest { window, shard, policy: policy.clone(), follows_sampled };
            let RetainedTraces { traces, continued, counts: of_shard } =
                self.data.query(tenant, request).await?;
            for (window, mut traces) in [(window, traces)].into_iter().chain(continued) {
                // Neighbouring ids share a block of pages.
                traces.sort_unstable();
                traces.pop_if(|_| oteld_env::mutant("retained-trace-not-copied"));
                self.copy_traces(tenant, &traces, window.start_unix_nano()..window.end_unix_nano()).await?;
            }
            counts += of_shard;
        }
        Ok(counts)
    }

    /// Retains the traces of a window that cross a change of the shard layout, because no shard can judge one. The copies tell
    /// the shards of this window so, and the later windows find these traces again.
    async fn copy_crossing_traces(&self, tenant: &Tenant, time: Range<u64>) -> Result<(), QueryError> {
        let view = TenantView::whole(tenant.clone());
        let reach = TraceReach::whole(Spanset::all(), time.clone());
        let mut crossing = CrossingTraces::new(&self.data.read, &view, reach, LeafOptions::default());
        crossing.seek(time.clone());
        while let Some(trace_ids) = crossing.next_batch().await? {
            for batch in trace_ids.chunks(LOOKUP_TRACES_MAX) {
                // Their span counts are unknown.
                let traces = Vec::from_iter(batch.iter().map(|id| (*id, 1)));
                self.copy_traces(tenant, &traces, time.clone()).await?;
            }
        }
        Ok(())
    }

    /// Copies the spans that start in `time`, given the id and span count of each trace. A read that is too large is divided
    /// by trace, and then by time.
    async fn copy_traces(
        &self,
        tenant: &Tenant,
        traces: &[([u8; 16], u32)],
        time: Range<u64>,
    ) -> Result<(), QueryError> {
        let mut reads = vec![(traces, time)];
        while let Some((traces, time)) = reads.pop() {
            let is_divisible = traces.len() > 1;
            let middle = time.start.midpoint(time.end);
            if !is_divisible || traces.iter().map(|(_, spans)| u64::from(*spans)).sum::<u64>() <= READ_SPANS {
                let ids = traces.iter().map(|(id, _)| *id).collect();
                match execute::traceql::by_id(
                    &self.data.read,
                    &TenantView::whole(tenant.clone()),
                    ids,
                    time.clone(),
                )
                .await
                {
                    Err(error) if error.kind == QueryErrorKind::Limit && middle > time.start => {}
                    found => {
                        let mut spans = Vec::from_iter(found?.value.into_values().flatten());
                        spans.retain(|row| time.contains(&row.span.start_time_unix_nano));
                        self.write_spans(&tenant.sampled(), spans).await?;
                        continue;
                    }
                }
            }
            if is_divisible {
                reads.extend(traces.chunks(traces.len().div_ceil(2)).map(|half| (half, time.clone())));
            } else {
                reads.extend([(traces, time.start..middle), (traces, middle..time.end)]);
            }
        }
        Ok(())
    }

    async fn write_spans(&self, tenant: &Tenant, spans: Vec<SpanRow>) -> Result<(), QueryError> {
        let sizes = Vec::from_iter(spans.iter().map(SpanRow::memory_bytes));
        self.data.write_all(tenant, spans.into_iter().zip(sizes), Rows::Traces).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of rounds that the failure skips.
    fn fail(progress: &mut Progress) -> usize {
        progress.record_failure(QueryError::new(QueryErrorKind::Unavailable, "no quorum"));
        std::iter::repeat_with(|| progress.skips_round()).take_while(|skips| *skips).count()
    }

    #[test]
    fn backoff_grows_only_without_progress() {
        let mut progress = Progress::default();
        assert_eq!([(); 8].map(|()| fail(&mut progress)), [0, 1, 3, 7, 15, 31, 60, 60]);
        progress.record_success();
        assert_eq!([(); 2].map(|()| fail(&mut progress)), [0, 1]);
    }
}
