//! The periodic job of a front that stores service statistics as metrics (`docs/design/derived-data.md`).
//!
//! All of its durable state is in the checkpoints, and its writes are idempotent. Each window of a tenant has one
//! owner, so the fronts share a backfill. A new owner skips a window that its predecessor has just checked.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use oteld_cluster::loss::accepted_losses;
use oteld_cluster::state::Feature;
use oteld_columnar::model::{MetricRow, Rows, Signal, Tenant, Window};
use oteld_columnar::scan::SourceVersion;
use oteld_query::analysis::admission::OVERFLOW;
use oteld_query::analysis::statistics::checkpoints::{
    Checkpoint, Checkpoints, CheckpointsRequest, SETTLE_NANOS, due_times,
};
use oteld_query::analysis::statistics::compute::ComputeRequest;
use oteld_query::analysis::statistics::counts::Counts;
use oteld_query::analysis::statistics::fingerprints::{Fingerprints, FingerprintsRequest};
use oteld_query::analysis::statistics::overflow::{FirstNamesRequest, StoredNamesRequest};
use oteld_query::analysis::statistics::revisions::{Losses, StoredPoints, StoredPointsRequest};
use oteld_query::analysis::statistics::zeros::{ActivityRequest, IDLE_NANOS, zeros_due};
use oteld_query::analysis::statistics::{Aggregates, Minute};
use oteld_query::versions::{SourceVersions, VersionsRequest};
use oteld_query::{QueryError, QueryErrorKind};
use oteld_rpc::jobs::Job;
use oteld_types::tombstone::Tombstone;
use tokio::time::Instant;
use tracing::warn;

use super::DataAccess;
use super::recent_deletions::RecentDeletions;
use super::schedule::{Schedule, Turn};
use crate::cluster_view::ClusterView;
use crate::jobs::ownership::Share;
use crate::jobs::periodic::PeriodicJob;
use crate::read::execute::statistics::compute;
use crate::tenancy::TenantView;

/// A minute is aggregated once it ended this long ago. SDKs export spans within 5 s by default.
const EXPORT_DELAY_NANOS: u64 = 10_000_000_000;
/// Number of minutes that one request aggregates, unless that exceeds a query limit.
const CHUNK_MINUTES: usize = 30;
/// Number of times that minutes are computed in one round, while another front writes them too.
const STORE_ATTEMPTS: usize = 3;
/// Number of points per write, and an estimate of the size of each in bytes.
const WRITE_POINTS: usize = 4096;
const POINT_BYTES: usize = 1024;
/// Time per round and signal after which each tenant gets only its newest two due windows. It throttles a backfill.
const BACKFILL_BUDGET: Duration = Duration::from_secs(10);
/// Time per round and signal after which the remaining tenants wait for the next round.
const ROUND_BUDGET: Duration = Duration::from_secs(25);
/// The check of an older window is not stored if nothing changed. The window may have been compacted and tiered.
const RECENT_NANOS: u64 = 3 * Window::NANOS;
/// The interval at which the checkpoints of a window that still receives rows are verified, which reads its aggregates.
const VERIFY_NANOS: u64 = 10 * Minute::NANOS;

fn is_recent(window: Window, now_unix_nano: u64) -> bool {
    now_unix_nano <= window.end_unix_nano().saturating_add(RECENT_NANOS)
}

fn is_finished(minute: Minute, now_unix_nano: u64) -> bool {
    minute.end_unix_nano() + EXPORT_DELAY_NANOS <= now_unix_nano
}

/// Counters of the task.
#[derive(Debug, Default)]
pub struct StatisticsCounters {
    pub minutes_stored: AtomicU64,
    pub minutes_skipped: AtomicU64,
    pub failures: AtomicU64,
}

/// The latest known check of a window.
#[derive(Clone, Copy)]
struct Check {
    time_unix_nano: u64,
    /// Whether this front saw that the window had no rows in unfinished minutes.
    is_exhaustive: bool,
}

/// The checks by window. They save reading the checkpoints.
type Checks = BTreeMap<Window, Check>;

/// The state of some minutes' rows, and the minutes to compute because of it.
struct Changes {
    fingerprints: Fingerprints,
    losses: Losses,
    /// Sorted.
    outdated: Vec<Minute>,
}

/// What a front remembers between rounds.
#[derive(Default)]
pub(crate) struct Progress {
    /// The checks of traces and of logs. The condition is the version of the share.
    checks: [Schedule<Checks, u64>; 2],
    /// The number of data losses that the cluster had accepted before these checks.
    losses: usize,
}

/// Keeps the stored service statistics of all tenants up to date.
#[derive(Clone)]
pub struct StatisticsWriter {
    pub data: DataAccess,
    pub view: ClusterView,
    /// The time between rounds. Must be positive.
    pub interval: Duration,
    pub counters: Arc<StatisticsCounters>,
}

#[async_trait]
impl PeriodicJob for StatisticsWriter {
    const JOB: Job = Job::Statistics;
    const SUBJECT: &'static str = "service statistics";
    const FAILS_OVER_ON_ERRORS: bool = true;

    type Progress = Progress;

    /// Rounds start soon after a minute becomes eligible.
    fn until_next_round(&self) -> Duration {
        let interval = self.interval.as_nanos() as u64;
        let phase = (interval / 4).min(Minute::NANOS / 4);
        Duration::from_nanos(interval - self.data.now_unix_nanos() % interval + phase)
    }

    fn is_in_use(&self) -> bool {
        true
    }

    fn failures(&self) -> &AtomicU64 {
        &self.counters.failures
    }

    async fn round(&self, share: &Share, progress: &mut Self::Progress) -> Result<(), QueryError> {
        let losses = accepted_losses(&self.view.state());
        if losses != progress.losses {
            *progress = Progress { losses, ..Progress::default() };
        }
        let [traces, logs] = &mut progress.checks;
        let outcome = self.update(share, Signal::Traces, traces).await;
        outcome.and(self.update(share, Signal::Logs, logs).await)
    }
}

impl StatisticsWriter {
    /// Updates the tenants that are not idle, even if one fails. Returns the first error.
    async fn update(
        &self,
        share: &Share,
        signal: Signal,
        schedule: &mut Schedule<Checks, u64>,
    ) -> Result<(), QueryError> {
        let mut listing = self.data.tenants(signal).await?;
        self.recent_deletions(signal).count_as_writes(&mut listing);
        let deadline = Instant::now() + BACKFILL_BUDGET;
        let version = share.version();
        let turns = schedule.round(listing, ROUND_BUDGET, |_| version);
        let mut outcome = Ok(());
        for mut turn in turns {
            let updated = self.update_tenant(share, &mut turn, signal, deadline).await;
            turn.finish(updated == Ok(true));
            outcome = outcome.and(updated.map(drop));
        }
        outcome
    }

    /// Checks the due windows of this front's share. Returns whether all of them are final.
    async fn update_tenant(
        &self,
        share: &Share,
        turn: &mut Turn<'_, Checks, u64>,
        signal: Signal,
        deadline: Instant,
    ) -> Result<bool, QueryError> {
        let tenant = &turn.tenant.clone();
        // Aggregates below the retention floor of metrics would be discarded.
        let floor = self.data.ingest.floor(tenant, Signal::Metrics);
        let now = self.data.now_unix_nanos();
        let sources =
            self.data.query(tenant, VersionsRequest { signal, time_unix_nano: floor..u64::MAX }).await?.0;
        // The windows within a wide memtable bucket become due with its flush, which is not a write.
        let has_inner_windows =
            sources.iter().any(|of| Window::of(of.last_unix_nano).0 > Window::of(of.first_unix_nano).0 + 1);
        // The time of a source also reflects the writes of other tenants.
        let written_unix_nano = turn.written_unix_nano;
        let of_tenant = |source: SourceVersion| SourceVersion {
            modified_unix_nano: source.modified_unix_nano.min(written_unix_nano),
            ..source
        };
        let mut due = due_times(&SourceVersions(sources.into_iter().map(of_tenant).collect()));
        self.add_deleted_windows(tenant, signal, floor, &mut due).await?;
        due.retain(|window, _| {
            window.start_unix_nano() >= floor && share.has_period(&tenant.0, window.start_unix_nano())
        });

        // A recent window stays due until its last zeros are stored. An older one gets them together with its aggregates.
        let with_zeros = |window: Window, rows_due_unix_nano: u64| {
            if is_recent(window, now) { zeros_due(window, rows_due_unix_nano) } else { rows_due_unix_nano }
        };
        for (window, time) in &mut due {
            *time = with_zeros(*window, *time);
        }

        // The event times of a segment are shared too, so the due time of its window advances while any tenant writes.
        let settled = |window: Window| with_zeros(window, written_unix_nano.saturating_add(SETTLE_NANOS));
        let is_final = |window: Window, check: Option<&Check>, due_unix_nano: u64| {
            check.is_some_and(|check| {
                check.time_unix_nano >= due_unix_nano
                    || check.is_exhaustive && check.time_unix_nano >= settled(window)
            })
        };

        let checks = turn.progress();
        // A check is in the future if the clock was set back. Rows that arrive until then would seem to precede it.
        let latest_unix_nano = self.data.now_unix_nanos();
        checks.retain(|window, check| due.contains_key(window) && check.time_unix_nano <= latest_unix_nano);
        let mut outcome = Ok(());
        let mut count = 0;
        for (&window, &due_unix_nano) in due.iter().rev() {
            if window.start_unix_nano() < now && !is_final(window, checks.get(&window), due_unix_nano) {
                let verifies = now >= due_unix_nano.min(settled(window))
                    || checks
                        .get(&window)
                        .is_none_or(|last| last.time_unix_nano / VERIFY_NANOS != now / VERIFY_NANOS);
                let checked = self.update_window(tenant, signal, window, due_unix_nano, verifies).await;
                outcome = outcome.and(checked.map(|check| _ = checks.insert(window, check)));
                count += 1;
                if count >= 2 && Instant::now() > deadline {
                    break;
                }
            }
        }
        outcome.map(|()| {
            !has_inner_windows
                && due.iter().all(|(window, time)| is_final(*window, checks.get(window), *time))
        })
    }

    fn recent_deletions(&self, signal: Signal) -> RecentDeletions {
        RecentDeletions::new(self.view.state(), signal, self.data.now_unix_nanos())
    }

    /// Makes the windows due that a recent deletion affects, even if it has left no row in them.
    async fn add_deleted_windows(
        &self,
        tenant: &Tenant,
        signal: Signal,
        floor_unix_nano: u64,
        due: &mut BTreeMap<Window, u64>,
    ) -> Result<(), QueryError> {
        let deletions = self.recent_deletions(signal);
        if deletions.has_any(tenant) {
            let start = floor_unix_nano.max(self.view.state().storage_floor(&tenant.0, signal));
            let request = VersionsRequest { signal: Signal::Metrics, time_unix_nano: start..u64::MAX };
            let with_metrics = due_times(&self.data.query(tenant, request).await?).into_keys();
            deletions.make_due(tenant, with_metrics, due);
        }
        Ok(())
    }

    /// Compares the rows of a time range with its checkpoints.
    async fn changes(
        &self,
        tenant: &Tenant,
        signal: Signal,
        time_unix_nano: Range<u64>,
        checkpoints: &mut Checkpoints,
    ) -> Result<Changes, QueryError> {
        let request = FingerprintsRequest { signal, time_unix_nano: time_unix_nano.clone() };
        let fingerprints = self.data.query(tenant, request).await?;
        let deletions = self.recent_deletions(signal);
        let deleted = deletions.removed(tenant, &time_unix_nano);
        let lifts = deletions.pending_lifts(tenant, &time_unix_nano, checkpoints);
        if !lifts.is_empty() {
            let sources = self.data.query(tenant, VersionsRequest { signal, time_unix_nano }).await?;
            for lift in &lifts {
                lift.discard_rewritten(&sources, checkpoints);
            }
        }
        let pruned = checkpoints.before_deletion.clone();
        let losses = Losses {
            deleted,
            pruned,
            floor_unix_nano: fingerprints.floor_unix_nano,
            has_other_writer: false,
        };
        let outdated = Vec::from_iter(checkpoints.outdated_after(&losses, &fingerprints));
        Ok(Changes { fingerprints, losses, outdated })
    }

    /// Stores the outdated minutes of a window, unless it was checked just now, or completely after `due_unix_nano`.
    /// Returns its latest check. Unless `verifies` is set, it trusts the checkpoints.
    async fn update_window(
        &self,
        tenant: &Tenant,
        signal: Signal,
        window: Window,
        due_unix_nano: u64,
        verifies: bool,
    ) -> Result<Check, QueryError> {
        let _pin = self.view.pin_tombstones();
        let now = self.data.now_unix_nanos();
        let time_unix_nano = window.start_unix_nano()..window.end_unix_nano();
        let mut checkpoints = self.checkpoints(tenant, signal, &time_unix_nano, verifies).await?;
        let last = checkpoints.windows.get(&window);
        let (last_check, was_complete) =
            last.map_or((0, false), |last| (last.checked_unix_nano(), last.is_complete()));
        if last.is_some_and(|last| last.is_final(due_unix_nano))
            || now.abs_diff(last_check) < self.interval.as_nanos() as u64 / 2
        {
            return Ok(Check { time_unix_nano: last_check, is_exhaustive: false });
        }
        let mut changes = self.changes(tenant, signal, time_unix_nano, &mut checkpoints).await?;
        let outdated = &mut changes.outdated;
        let is_finished = |minute: &Minute| is_finished(*minute, now);
        let check = Check { time_unix_nano: now, is_exhaustive: outdated.iter().all(is_finished) };
        outdated.retain(is_finished);
        outdated.retain(|minute| {
            !(checkpoints.minutes.contains_key(minute) && oteld_env::mutant("late-spans-not-counted"))
        });
        let outdated = &changes.outdated;
        let is_unused = checkpoints.counts.is_empty() && changes.fingerprints.is_empty();
        if outdated.is_empty() && (was_complete || is_unused) && !is_recent(window, now) {
            return Ok(check);
        }
        self.store_outdated(tenant, signal, &changes, now).await?;
        self.store_zeros(tenant, signal, window, now).await?;
        let added = outdated.iter().filter(|minute| !checkpoints.minutes.contains_key(minute));
        let checkpoint = Checkpoint::of_window(now, Some(checkpoints.minutes.len() + added.count()));
        let checkpoints = Checkpoints { windows: [(window, checkpoint)].into(), ..Checkpoints::default() };
        self.write(tenant, checkpoints.to_rows(tenant, signal)).await.map(|()| check)
    }

    /// Stores the outdated span statistics of a time range now, because spans that they depend on are about to be deleted.
    pub(super) async fn store_spans(
        &self,
        tenant: &Tenant,
        time_unix_nano: Range<u64>,
    ) -> Result<(), QueryError> {
        let _pin = self.view.pin_tombstones();
        let signal = Signal::Traces;
        let now = self.data.now_unix_nanos();
        if self.interval.is_zero() || time_unix_nano.end <= self.data.ingest.floor(tenant, Signal::Metrics) {
            return Ok(());
        }
        let window = Window::of(time_unix_nano.start);
        let mut checkpoints = self.checkpoints(tenant, signal, &time_unix_nano, true).await?;
        let changes = self.changes(tenant, signal, time_unix_nano, &mut checkpoints).await?;
        self.store_outdated(tenant, signal, &changes, now).await?;
        self.store_zeros(tenant, signal, window, now).await
    }

    /// Computes the minutes again that an unsettled deletion has changed, given the event times of the rows that it has
    /// removed. No computation from before the deletion may still be running.
    pub(crate) async fn follow_deletion(
        &self,
        tombstone: &Tombstone,
        deleted: Range<u64>,
    ) -> Result<(), QueryError> {
        let tenant = &Tenant::new(&tombstone.deletion.tenant);
        let signal = tombstone.deletion.signal;
        if signal == Signal::Metrics {
            return Ok(());
        }
        // A span also affects the calls of its children, which can be in an adjacent window.
        let affected = deleted.start.saturating_sub(Minute::NANOS)..deleted.end.saturating_add(Window::NANOS);
        let stored = self.checkpoints(tenant, signal, &affected, false).await?.counts.into_keys();
        let mut windows = BTreeSet::from_iter(stored.map(|minute| minute.window()));
        // Imported statistics have no checkpoints until a round has found their rows.
        let is_enabled = !self.interval.is_zero();
        if is_enabled {
            let request = VersionsRequest { signal, time_unix_nano: deleted.clone() };
            windows.extend(due_times(&self.data.query(tenant, request).await?).into_keys());
        }
        let floor = self.data.ingest.floor(tenant, Signal::Metrics);
        for window in windows.split_off(&Window::of(floor)) {
            let _pin = self.view.pin_tombstones();
            let now = self.data.now_unix_nanos();
            let time_unix_nano = window.start_unix_nano()..window.end_unix_nano();
            let mut checkpoints = self.checkpoints(tenant, signal, &time_unix_nano, true).await?;
            checkpoints.discard_since_deletion(&deleted, tombstone.created_unix_nano);
            let mut changes = self.changes(tenant, signal, time_unix_nano, &mut checkpoints).await?;
            changes.outdated.retain(|minute| {
                checkpoints.counts.contains_key(minute)
                    || is_enabled && changes.losses.is_deleted(*minute) && is_finished(*minute, now)
            });
            self.store_outdated(tenant, signal, &changes, now).await?;
        }
        Ok(())
    }

    /// Stores the missing zeros of a window, and those that its events cause in the next one. The aggregates of all minutes
    /// of the window that were finished at `now_unix_nano` must be stored.
    async fn store_zeros(
        &self,
        tenant: &Tenant,
        signal: Signal,
        window: Window,
        now_unix_nano: u64,
    ) -> Result<(), QueryError> {
        let unfinished = Minute::of(now_unix_nano.saturating_sub(EXPORT_DELAY_NANOS));
        let mut zeros = match self.data.query(tenant, ActivityRequest { signal, window }).await {
            Ok(activity) => activity.missing_zeros(window, unfinished),
            // The counts are complete without zeros.
            Err(error) if matches!(error.kind, QueryErrorKind::Limit | QueryErrorKind::Timeout) => {
                warn!(tenant = %tenant.0, signal = signal.name(), %error, "cannot store the zeros of service statistics");
                return Ok(());
            }
            Err(error) => return Err(error),
        };

        // A zero in a minute that is not stored yet would look like an outage. Its owner adds the zeros afterwards.
        if zeros.extend_beyond(window) {
            let time_unix_nano = window.end_unix_nano()..window.end_unix_nano() + IDLE_NANOS;
            let checkpoints = self.checkpoints(tenant, signal, &time_unix_nano, false).await?;
            let fingerprints =
                self.data.query(tenant, FingerprintsRequest { signal, time_unix_nano }).await?;
            zeros.omit(&checkpoints.outdated(&fingerprints));
        }
        self.write_in_parts(tenant, zeros.into_rows(tenant)).await
    }

    /// Reads the checkpoints of a time range. If `verifies` is set, omits those that disagree with their aggregates.
    async fn checkpoints(
        &self,
        tenant: &Tenant,
        signal: Signal,
        time_unix_nano: &Range<u64>,
        verifies: bool,
    ) -> Result<Checkpoints, QueryError> {
        let request = CheckpointsRequest { signal, time_unix_nano: time_unix_nano.clone() };
        let mut checkpoints = self.data.query(tenant, request).await?;
        if verifies {
            let counts = match checkpoints.counts_request(signal, time_unix_nano) {
                Some(request) => self.data.query(tenant, request).await?,
                None => Counts::default(),
            };
            checkpoints.verify(&counts, time_unix_nano);
            if self.view.state().supports(Feature::StatisticsRevisions) {
                checkpoints.discard_exceeded(&counts, time_unix_nano);
            }
        }
        Ok(checkpoints)
    }

    /// Stores the aggregates and checkpoints of the outdated minutes, newest first. Fails if a single minute needs too much memory
    /// or time, so that the next round tries again.
    async fn store_outdated(
        &self,
        tenant: &Tenant,
        signal: Signal,
        Changes { fingerprints, losses, outdated }: &Changes,
        checked_unix_nano: u64,
    ) -> Result<(), QueryError> {
        let mut chunks = Vec::new();
        for of_window in outdated.chunk_by(|a, b| a.window() == b.window()) {
            chunks.extend(of_window.chunks(CHUNK_MINUTES));
        }
        while let Some(minutes) = chunks.pop() {
            match self.store_minutes(tenant, signal, minutes, losses).await {
                Ok(counts) => {
                    let checkpoints =
                        Checkpoints::of_minutes(minutes, fingerprints, &counts, checked_unix_nano);
                    self.write(tenant, checkpoints.to_rows(tenant, signal)).await?;
                }
                Err(error) if !matches!(error.kind, QueryErrorKind::Limit | QueryErrorKind::Timeout) => {
                    return Err(error);
                }
                Err(_) if minutes.len() > 1 => chunks.extend(minutes.chunks(minutes.len().div_ceil(2))),
                Err(error) => {
                    self.counters.minutes_skipped.fetch_add(1, Ordering::Relaxed);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Computes and stores the aggregates of some minutes of one window. Returns their counts.
    async fn store_minutes(
        &self,
        tenant: &Tenant,
        signal: Signal,
        minutes: &[Minute],
        losses: &Losses,
    ) -> Result<Counts, QueryError> {
        let has_revisions = self.view.state().supports(Feature::StatisticsRevisions);
        let request = StoredPointsRequest { signal, minutes: minutes.iter().copied().collect() };
        for attempt in 0..STORE_ATTEMPTS {
            // In the other order, an outdated computation could get a greater revision than a later one.
            let mut stored = StoredPoints::default();
            if has_revisions {
                stored = self.data.query(tenant, request.clone()).await?;
            }
            let aggregates = self.compute(tenant, signal, minutes).await?;
            let has_overflow = aggregates.has_overflow();
            let update =
                stored.revise(aggregates, &Losses { has_other_writer: attempt > 0, ..losses.clone() });
            let counts = update.counts();
            self.write_in_parts(tenant, update.into_rows(tenant)).await?;
            self.counters.minutes_stored.fetch_add(minutes.len() as u64, Ordering::Relaxed);

            // Another front may have admitted names from this overflow meanwhile. The later of the two sees the points of both.
            if !(has_revisions && has_overflow)
                || !self.data.query(tenant, request.clone()).await?.counts().exceed(&counts)
            {
                return Ok(counts);
            }
        }
        let message = format!("several fronts keep storing the service statistics of tenant {}", tenant.0);
        Err(QueryError::new(QueryErrorKind::Unavailable, message))
    }

    /// Computes the aggregates of some minutes of one window, within the limits on its services and span names.
    async fn compute(
        &self,
        tenant: &Tenant,
        signal: Signal,
        minutes: &[Minute],
    ) -> Result<Aggregates, QueryError> {
        let mut names =
            self.data.query(tenant, StoredNamesRequest { signal, window: minutes[0].window() }).await?;
        let minutes = minutes.iter().copied().collect();
        let request = ComputeRequest {
            signal,
            minutes,
            by_minute: true,
            names: names.clone(),
            with_internal_roots: true,
        };
        let view = TenantView::whole(tenant.clone());
        let aggregates = compute(&self.data.read, &view, request.clone()).await?.value;
        if aggregates.fit(&names) {
            return Ok(aggregates);
        }
        drop(aggregates);

        // A limit is reached in these minutes, so all scans must be told which names get the remaining room.
        self.data.query(tenant, FirstNamesRequest(request.clone())).await?.admit(&mut names);
        let request = ComputeRequest { names: names.frozen(), ..request };
        let aggregates = compute(&self.data.read, &view, request).await?.value;
        if !aggregates.fit(&names) {
            let message =
                format!("late rows of tenant {} arrived while its names were being selected", tenant.0);
            return Err(QueryError::new(QueryErrorKind::Unavailable, message));
        }
        if aggregates.has_overflow() {
            let signal = signal.name();
            warn!(tenant = %tenant.0, signal, "too many span names, services or peers: counting the others as {OVERFLOW}");
        }
        Ok(aggregates)
    }

    async fn write_in_parts(
        &self,
        tenant: &Tenant,
        rows: impl Iterator<Item = MetricRow>,
    ) -> Result<(), QueryError> {
        let mut rows = rows.peekable();
        while rows.peek().is_some() {
            let part: Vec<MetricRow> = rows.by_ref().take(WRITE_POINTS).collect();
            self.write(tenant, part).await?;
        }
        Ok(())
    }

    async fn write(&self, tenant: &Tenant, rows: Vec<MetricRow>) -> Result<(), QueryError> {
        let bytes = rows.len() * POINT_BYTES;
        self.data.write(tenant, Rows::Metrics(rows), bytes).await
    }
}
