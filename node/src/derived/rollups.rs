//! The periodic job of a front that builds rollups, and then lets their raw points expire (`docs/design/derived-data.md`).
//!
//! Its durable state is in the checkpoints. Each day of a tenant has one owner, so the fronts share a backfill.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use oteld_cluster::command::Command;
use oteld_cluster::handle::MetaHandle;
use oteld_columnar::model::{Resolution, Rows, Shard, Signal, Tenant, Window};
use oteld_query::Merge;
use oteld_query::promql::rollup::{BuildRequest, CoverageRequest, Day, DayState, NewBlocks, rollup_tenant};
use oteld_query::promql::{BirthSearch, Births};
use oteld_query::{QueryError, QueryErrorKind};
use oteld_rpc::jobs::Job;
use tokio::time::Instant;
use tracing::info;

use super::schedule::{Schedule, TenantListing};
use super::{DataAccess, splits};
use crate::cluster_view::ClusterView;
use crate::jobs::ownership::Share;
use crate::jobs::periodic::PeriodicJob;
use crate::read::execute::run;
use crate::read::leaf_client::LeafOptions;
use crate::tenancy::TenantView;

/// The time, in rounds, after which a day is built although it still receives points.
const UNFLUSHED_ROUNDS: u32 = 60;
/// A tenant gets this much time per round, or the time for one day if that is longer.
const TENANT_BUDGET: Duration = Duration::from_secs(30);
/// Time per round after which the remaining tenants wait for the next round.
const ROUND_BUDGET: Duration = Duration::from_mins(1);
/// A request that exceeds a query limit is divided, up to this many parts per shard.
const SLICES_MAX: u32 = 1 << 12;

/// Counters of the task.
#[derive(Debug, Default)]
pub struct RollupCounters {
    pub days_built: AtomicU64,
    pub failures: AtomicU64,
}

/// Keeps the rollups of all tenants up to date.
pub struct RollupWriter {
    pub data: DataAccess,
    pub view: ClusterView,
    pub meta: MetaHandle,
    /// The time between rounds. Must be positive.
    pub interval: Duration,
    pub counters: Arc<RollupCounters>,
}

/// What can make a day due, other than a write.
#[derive(PartialEq)]
pub(crate) struct Conditions {
    share_version: u64,
    /// The number of data losses that the cluster has accepted.
    losses: usize,
    first_unfinished: Day,
    resolutions: Vec<Resolution>,
}

/// What a front remembers of a day between rounds.
#[derive(Default)]
pub(crate) struct DayProgress {
    /// The time since which the day has needed a build.
    due_since: Option<Instant>,
    /// The state that prompted the last build. Duplicate rows keep a day outdated until they are compacted.
    built: BTreeMap<Resolution, DayState>,
    /// Whether the day had unflushed points since the last build. If they replace values, the row count does not show it.
    has_changed: bool,
}

impl DayProgress {
    /// Returns the resolutions to build now, given their states and whether this front owns the day.
    fn due(
        &mut self,
        states: &[(Resolution, DayState)],
        is_owner: bool,
        interval: Duration,
    ) -> Vec<Resolution> {
        let is_unflushed = states.iter().any(|(_, state)| *state == DayState::Unflushed);
        self.has_changed |= is_unflushed && is_owner;
        // A repaired day can lose the same number of blocks again.
        self.built.retain(|resolution, built| {
            !(matches!(built, DayState::Inconsistent { .. })
                && states.contains(&(*resolution, DayState::Current)))
        });
        let is_due = |(resolution, state): &&(Resolution, DayState)| match state {
            DayState::Current => self.has_changed,
            DayState::Unflushed => true,
            DayState::Outdated(_)
            | DayState::Inconsistent { .. }
            | DayState::Resent(_)
            | DayState::Deleted(_) => self.has_changed || self.built.get(resolution) != Some(state),
        };
        let due: Vec<Resolution> = states.iter().filter(is_due).map(|(resolution, _)| *resolution).collect();
        if due.is_empty() {
            self.due_since = None;
            return due;
        }
        let rounds = if is_unflushed { UNFLUSHED_ROUNDS } else { 0 };
        let has_waited =
            self.due_since.get_or_insert_with(Instant::now).elapsed() >= interval.saturating_mul(rounds);
        // A former owner still builds a change that it saw, because the new owner may be unable to detect it.
        if has_waited && (is_owner || self.has_changed) { due } else { Vec::new() }
    }
}

#[async_trait]
impl PeriodicJob for RollupWriter {
    const JOB: Job = Job::Rollups;
    const SUBJECT: &'static str = "rollups";
    const FAILS_OVER_ON_ERRORS: bool = true;

    type Progress = Schedule<BTreeMap<Day, DayProgress>, Conditions>;

    fn until_next_round(&self) -> Duration {
        self.interval
    }

    fn is_in_use(&self) -> bool {
        self.view.state().tenants.keys().any(|tenant| Resolution::split_tenant(tenant).is_some())
    }

    fn has_unfinished_work(progress: &Self::Progress) -> bool {
        progress.progress().flat_map(BTreeMap::values).any(|day| day.has_changed)
    }

    fn failures(&self) -> &AtomicU64 {
        &self.counters.failures
    }

    async fn round(&self, share: &Share, progress: &mut Self::Progress) -> Result<(), QueryError> {
        let listing = self.data.tenants(Signal::Metrics).await?;
        let mut outcome = self.expire_raw_points(share, &listing).await;
        let share_version = share.version();
        let losses = self.view.state().losses.len();
        let first_unfinished = Day::first_unfinished(listing.listed_unix_nano);
        let turns = progress.round(listing, ROUND_BUDGET, |name| {
            let policy = self.data.read.leaf_client.rollup_policy(&Tenant::new(name));
            Conditions {
                share_version,
                losses,
                first_unfinished,
                resolutions: policy.resolutions().collect(),
            }
        });
        for mut turn in turns {
            let updated = self.update_tenant(share, &turn.tenant.clone(), turn.progress()).await;
            turn.finish(updated == Ok(true));
            outcome = outcome.and(updated.map(drop));
        }
        outcome
    }
}

impl RollupWriter {
    /// Raises the retention floors of this front's share that await rollups.
    async fn expire_raw_points(&self, share: &Share, listing: &TenantListing) -> Result<(), QueryError> {
        let state = self.view.state();
        let finished_unix_nano = Day::first_unfinished(listing.listed_unix_nano).time_unix_nano().start;
        let mut outcome = Ok(());
        for (owner, due) in state.awaiting_rollups() {
            let end_unix_nano = due.end.min(finished_unix_nano);
            if end_unix_nano <= due.start || !share.has_tenant(&owner) {
                continue;
            }
            let has_floor = |name: &&String| {
                **name == owner
                    || owner.is_empty() && state.own_retention_seconds(name, Signal::Metrics).is_none()
            };
            let tenants =
                Vec::from_iter(listing.write_times.keys().filter(has_floor).map(|name| Tenant::new(name)));
            outcome = outcome.and(self.raise_floor(owner, &tenants, Window::of(end_unix_nano)).await);
        }
        outcome
    }

    /// Raises the floor of `tenants` towards `end`. Builds the first day that is not current itself, because duplicate rows can keep
    /// a day outdated although its owner has built it. Stops before the next such day.
    async fn raise_floor(&self, owner: String, tenants: &[Tenant], end: Window) -> Result<(), QueryError> {
        let mut pending = BTreeMap::<Day, Vec<_>>::new();
        for tenant in tenants {
            let policy = self.data.read.leaf_client.rollup_policy(tenant);
            let floor = Window::of(policy.floor_unix_nano);
            if policy.tiers.is_empty() || floor >= end {
                continue;
            }
            let days = Day::of(floor)..Day(Day::of(Window(end.0 - 1)).0 + 1);
            let request = CoverageRequest { days: days.clone(), resolutions: policy.resolutions().collect() };
            let coverage = self.data.query(tenant, request).await?;
            // A memtable reveals only the first and the last day of its points, so any day from there on may have some.
            let listed = coverage.days();
            let is_unflushed =
                |day: &&Day| policy.resolutions().any(|of| coverage.state(of, **day) == DayState::Unflushed);
            let first_unflushed = listed.iter().find(is_unflushed).copied().unwrap_or(days.end);
            let first = listed.first().map_or(days.end, |first| days.start.max(*first));
            for day in (first.0..days.end.0).map(Day) {
                let mut states = policy.buildable_states(&coverage, day);
                states.retain(|(_, state)| *state != DayState::Current || day >= first_unflushed);
                if !states.is_empty() && coverage.has_raw_points(day) {
                    let resolutions = Vec::from_iter(states.into_iter().map(|(resolution, _)| resolution));
                    pending.entry(day).or_default().push((
                        tenant,
                        resolutions,
                        coverage.deduplicated_unix_nano(day),
                    ));
                }
            }
        }
        if let Some((day, builds)) = pending.pop_first() {
            for (tenant, resolutions, deduplicated_unix_nano) in builds {
                if !self.build_day(tenant, day, &resolutions, deduplicated_unix_nano).await? {
                    return Ok(());
                }
            }
        }
        let before = pending.keys().next().map_or(end, |day| day.windows().start);
        let proposed = self.meta.propose(Command::ExpireRolledUp { tenant: owner, before }).await;
        proposed.map(drop).map_err(|error| {
            QueryError::new(QueryErrorKind::Unavailable, format!("cannot expire the raw samples: {error}"))
        })
    }

    /// Builds the due days of this front's share. Returns whether none is left.
    async fn update_tenant(
        &self,
        share: &Share,
        tenant: &Tenant,
        progress: &mut BTreeMap<Day, DayProgress>,
    ) -> Result<bool, QueryError> {
        let deadline = Instant::now() + TENANT_BUDGET;
        let mut outcome = Ok(());
        let mut attempted = BTreeSet::new();
        while Instant::now() < deadline {
            let policy = self.data.read.leaf_client.rollup_policy(tenant);
            if policy.tiers.is_empty() {
                return Ok(true);
            }
            let days = Day::of(Window::of(policy.floor_unix_nano))
                ..Day::first_unfinished(self.data.now_unix_nanos());
            let request = CoverageRequest { days: days.clone(), resolutions: policy.resolutions().collect() };
            let coverage = self.data.query(tenant, request).await?;
            let days: BTreeSet<Day> = coverage.days().into_iter().filter(|day| days.contains(day)).collect();
            progress.retain(|day, _| days.contains(day));
            let due = days.into_iter().filter_map(|day| {
                let states = policy.buildable_states(&coverage, day);
                let is_owner = share.has_period(&tenant.0, day.0);
                let due = progress.entry(day).or_default().due(&states, is_owner, self.interval);
                (!due.is_empty() && !attempted.contains(&day)).then_some((day, due, states))
            });
            // The oldest day expires first, and a query reads raw points from the first outdated day on.
            let Some((day, resolutions, states)) = due.min_by_key(|(day, ..)| *day) else {
                let is_pending = |(day, of): (&Day, &DayProgress)| {
                    of.has_changed || of.due_since.is_some() && share.has_period(&tenant.0, day.0)
                };
                return outcome.map(|()| !progress.iter().any(is_pending));
            };
            attempted.insert(day);
            match self.build_day(tenant, day, &resolutions, coverage.deduplicated_unix_nano(day)).await {
                Ok(_) => {
                    let has_changed = states.iter().any(|(_, state)| *state == DayState::Unflushed);
                    progress.insert(
                        day,
                        DayProgress { due_since: None, built: states.into_iter().collect(), has_changed },
                    );
                }
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome.map(|()| false)
    }

    /// Writes the missing and outdated blocks of a day, and then its checkpoints. Returns false if it has points, but still
    /// lacks a checkpoint.
    async fn build_day(
        &self,
        tenant: &Tenant,
        day: Day,
        resolutions: &[Resolution],
        deduplicated_unix_nano: u64,
    ) -> Result<bool, QueryError> {
        // The clock of a storage node may be ahead.
        let started_unix_nano = self.data.now_unix_nanos().max(deduplicated_unix_nano);
        let started = Instant::now();
        let mut total = NewBlocks::default();
        let mut slices = 1;
        for (windows, shard) in self.shards(tenant, day)? {
            let mut request = BuildRequest {
                windows,
                shard,
                slice: 0,
                slices,
                resolutions: resolutions.to_vec(),
                births: Births::default(),
            };
            total.merge(loop {
                match self.build_shard(tenant, &request).await {
                    Err(QueryError { kind: QueryErrorKind::Limit | QueryErrorKind::Timeout, .. })
                        if request.slices < SLICES_MAX =>
                    {
                        request.slices *= 2;
                    }
                    built => break built?,
                }
            });
            // The other shards are probably as large.
            slices = request.slices;
        }
        let request = CoverageRequest { days: day..Day(day.0 + 1), resolutions: resolutions.to_vec() };
        let coverage = self.data.query(tenant, request).await?;
        let mut has_checkpoints = true;
        for &resolution in resolutions {
            let rows = coverage.checkpoint_rows(tenant, resolution, day, &total, started_unix_nano);
            has_checkpoints &= !rows.is_empty() || coverage.has_checkpoint(resolution, day);
            if !rows.is_empty() {
                self.data.write(&rollup_tenant(tenant, resolution), Rows::Metrics(rows), 0).await?;
            }
        }
        self.counters.days_built.fetch_add(1, Ordering::Relaxed);
        let points = total.points.values().sum::<u64>();
        let seconds = started.elapsed().as_secs();
        info!(tenant = %tenant.0, %day, points, seconds, "built the rollups of a day");
        Ok(has_checkpoints || points == 0)
    }

    /// Returns each shard that can have points of a day, with the windows in which it was in use.
    fn shards(&self, tenant: &Tenant, day: Day) -> Result<Vec<(Range<Window>, Shard)>, QueryError> {
        let splits = splits(&self.view, tenant)?;
        let windows = Vec::from_iter(day.each_window());
        let split = |window: &Window| splits.at(window.start_unix_nano());
        let of_layout = |same: &[Window]| {
            let windows = same[0]..Window(same[same.len() - 1].0 + 1);
            split(&same[0]).shards().map(move |shard| (windows.clone(), shard))
        };
        Ok(windows.chunk_by(|a, b| split(a) == split(b)).flat_map(of_layout).collect())
    }

    /// Builds and writes all slices of a request. Returns their counts.
    async fn build_shard(&self, tenant: &Tenant, request: &BuildRequest) -> Result<NewBlocks, QueryError> {
        let mut total = NewBlocks::default();
        for slice in 0..request.slices {
            let new = self.build_slice(tenant, BuildRequest { slice, ..request.clone() }).await?;
            for &resolution in &request.resolutions {
                let rows =
                    new.rows(tenant, resolution).skip(oteld_env::mutant("first-rollup-block-skipped").into());
                self.data.write_all(&rollup_tenant(tenant, resolution), rows, Rows::Metrics).await?;
            }
            total.merge(new.without_blocks());
        }
        Ok(total)
    }

    /// Returns the blocks of one slice, with the same first values of counters as a query finds.
    async fn build_slice(&self, tenant: &Tenant, request: BuildRequest) -> Result<NewBlocks, QueryError> {
        let mut new = self.data.query(tenant, request.clone()).await?;
        let mut search = BirthSearch::new(std::mem::take(&mut new.newcomers), None);
        let view = TenantView::whole(tenant.clone());
        while let Some(inquiry) = search.request() {
            search.advance(run(&self.data.read, &view, inquiry, LeafOptions::default()).await?.value);
        }
        let births = search.finish();
        if births.is_empty() {
            return Ok(new);
        }
        drop(new);
        self.data.query(tenant, BuildRequest { births, ..request }).await
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn owner_builds_a_day_after_its_flush() {
        let minute = Duration::from_mins(1);
        let hourly = |state| [(Resolution::Hour, state)];
        let mut first = DayProgress::default();
        let mut second = DayProgress::default();
        assert!(first.due(&hourly(DayState::Current), true, minute).is_empty());
        assert!(first.due(&hourly(DayState::Unflushed), true, minute).is_empty());
        assert_eq!(
            first.due(&hourly(DayState::Current), true, minute),
            [Resolution::Hour],
            "values may have been replaced"
        );
        assert_eq!(
            first.due(&hourly(DayState::Current), false, minute),
            [Resolution::Hour],
            "as a former owner"
        );

        assert!(second.due(&hourly(DayState::Outdated(7)), false, minute).is_empty());
        assert_eq!(second.due(&hourly(DayState::Outdated(7)), true, minute), [Resolution::Hour]);
        second.built = hourly(DayState::Outdated(7)).into();
        assert!(
            second.due(&hourly(DayState::Outdated(7)), true, minute).is_empty(),
            "the extra rows are duplicates"
        );

        assert!(second.due(&hourly(DayState::Unflushed), true, minute).is_empty());
        sleep(minute * UNFLUSHED_ROUNDS).await;
        assert_eq!(
            second.due(&hourly(DayState::Unflushed), true, minute),
            [Resolution::Hour],
            "points keep arriving"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn inconsistent_day_is_rebuilt_when_its_raw_points_arrive() {
        let hourly = |raw_rows| [(Resolution::Hour, DayState::Inconsistent { blocks: 3, raw_rows })];
        let mut day = DayProgress { built: hourly(0).into(), ..DayProgress::default() };
        assert!(day.due(&hourly(0), true, Duration::from_mins(1)).is_empty());
        assert_eq!(day.due(&hourly(64), true, Duration::from_mins(1)), [Resolution::Hour]);
    }
}
