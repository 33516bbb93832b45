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
use oteld_cluster::loss::accepted_losses;
use oteld_columnar::model::{Resolution, Rows, Shard, Signal, Tenant, Window};
use oteld_query::Merge;
use oteld_query::promql::rollup::{
    BuildRequest, Coverage, CoverageRequest, Day, DayState, NewBlocks, rollup_tenant,
};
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
#[derive(Clone)]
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

type States = BTreeMap<Resolution, DayState>;

/// What a front remembers of a day between rounds.
#[derive(Default)]
pub(crate) struct DayProgress {
    /// The time since which the day has needed a build.
    due_since: Option<Instant>,
    /// The state that prompted the last build. Duplicate rows keep a day outdated until they are compacted.
    built: States,
    /// Whether the day had unflushed points since the last build. If they replace values, the row count does not show it.
    has_changed: bool,
}

impl DayProgress {
    /// Returns the resolutions to build now, given the states of their flushed points.
    fn due(&mut self, states: &States, is_unflushed: bool, interval: Duration) -> Vec<Resolution> {
        self.has_changed |= is_unflushed;
        // A repaired day can lose the same number of blocks again.
        self.built.retain(|resolution, built| {
            !(matches!(built, DayState::Inconsistent { .. })
                && states.get(resolution) == Some(&DayState::Current))
        });
        let due = Vec::from_iter(states.keys().copied().filter(|of| self.needs_build(*of, states[of])));
        self.due_since = (!due.is_empty()).then(|| self.due_since.unwrap_or_else(Instant::now));
        let flush_timeout = interval.saturating_mul(UNFLUSHED_ROUNDS);
        let awaits_flush =
            is_unflushed && self.due_since.is_some_and(|since| since.elapsed() < flush_timeout);
        if awaits_flush { Vec::new() } else { due }
    }

    fn needs_build(&self, resolution: Resolution, state: DayState) -> bool {
        self.has_changed || state != DayState::Current && self.built.get(&resolution) != Some(&state)
    }
}

/// A retention floor that is due, and the tenants whose raw points it deletes.
struct DueFloor {
    /// Its key in [`ClusterState::awaiting_rollups`](oteld_cluster::state::ClusterState::awaiting_rollups).
    owner: String,
    tenants: Vec<Tenant>,
    end: Window,
}

/// The work that one day of a tenant needs.
struct Build {
    tenant: Tenant,
    day: Day,
    resolutions: Vec<Resolution>,
    /// See [`Coverage::deduplicated_unix_nano`].
    deduplicated_unix_nano: u64,
}

impl Build {
    fn new(tenant: &Tenant, day: Day, resolutions: Vec<Resolution>, coverage: &Coverage) -> Self {
        let deduplicated_unix_nano = coverage.deduplicated_unix_nano(day);
        Build { tenant: tenant.clone(), day, resolutions, deduplicated_unix_nano }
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
        let losses = accepted_losses(&self.view.state());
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
    /// Raises the floors that await rollups up to the first day that needs a build. A restore calls this before it writes rows,
    /// which would otherwise expire halfway through.
    pub(crate) async fn expire_built_days(&self) -> Result<(), QueryError> {
        if self.view.state().awaiting_rollups().is_empty() {
            return Ok(());
        }
        for floor in self.due_floors(&self.data.tenants(Signal::Metrics).await?) {
            self.raise_floor(&floor, &self.pending_days(&floor).await?).await?;
        }
        Ok(())
    }

    /// Raises the floors of this front's share that await rollups, even if one fails.
    async fn expire_raw_points(&self, share: &Share, listing: &TenantListing) -> Result<(), QueryError> {
        let mut outcome = Ok(());
        for floor in self.due_floors(listing) {
            if share.has_tenant(&floor.owner) {
                outcome = outcome.and(self.build_and_expire(&floor).await);
            }
        }
        outcome
    }

    /// Returns the floors that await the rollups of finished days.
    fn due_floors(&self, listing: &TenantListing) -> Vec<DueFloor> {
        let state = self.view.state();
        let finished = Day::first_unfinished(listing.listed_unix_nano).windows().start;
        let due_floor = |(owner, due): (String, Range<u64>)| {
            let end = Window::of(due.end).min(finished);
            let names = listing.write_times.keys().filter(|name| state.floor_owner(name) == owner);
            let tenants = names.map(|name| Tenant::new(name)).collect();
            (Window::of(due.start) < end).then_some(DueFloor { owner, tenants, end })
        };
        state.awaiting_rollups().into_iter().filter_map(due_floor).collect()
    }

    /// Builds the first pending day of a floor, and raises the floor up to the next. Waiting for the day's owner would not
    /// suffice, because duplicate rows can keep a day outdated although it was built.
    async fn build_and_expire(&self, floor: &DueFloor) -> Result<(), QueryError> {
        let mut pending = self.pending_days(floor).await?;
        for build in pending.pop_first().map(|(_, builds)| builds).unwrap_or_default() {
            if !self.build_day(&build).await? {
                return Ok(());
            }
        }
        self.raise_floor(floor, &pending).await
    }

    /// Returns the builds without which a floor would delete points that no rollup has.
    async fn pending_days(&self, floor: &DueFloor) -> Result<BTreeMap<Day, Vec<Build>>, QueryError> {
        let mut pending = BTreeMap::<Day, Vec<Build>>::new();
        for tenant in &floor.tenants {
            let policy = self.data.read.leaf_client.rollup_policy(tenant);
            let start = Window::of(policy.floor_unix_nano);
            if policy.tiers.is_empty() || start >= floor.end {
                continue;
            }
            let days = Day::of(start)..Day(Day::of(Window(floor.end.0 - 1)).0 + 1);
            let request = CoverageRequest { days: days.clone(), resolutions: policy.resolutions().collect() };
            let coverage = self.data.query(tenant, request).await?;
            for day in coverage.days().into_iter().filter(|day| days.contains(day)) {
                let mut states = policy.buildable_states(&coverage, day);
                states.retain(|(_, state)| *state != DayState::Current);
                if !states.is_empty() && coverage.has_raw_points(day) {
                    let resolutions = states.into_iter().map(|(resolution, _)| resolution).collect();
                    pending.entry(day).or_default().push(Build::new(tenant, day, resolutions, &coverage));
                }
            }
        }
        Ok(pending)
    }

    /// Raises a floor up to its first pending day.
    async fn raise_floor(
        &self,
        floor: &DueFloor,
        pending: &BTreeMap<Day, Vec<Build>>,
    ) -> Result<(), QueryError> {
        let before = pending.keys().next().map_or(floor.end, |day| day.windows().start);
        let proposed =
            self.meta.propose(Command::ExpireRolledUp { tenant: floor.owner.clone(), before }).await;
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
            let range = Day::of(Window::of(policy.floor_unix_nano))
                ..Day::first_unfinished(self.data.now_unix_nanos());
            let request =
                CoverageRequest { days: range.clone(), resolutions: policy.resolutions().collect() };
            let coverage = self.data.query(tenant, request).await?;
            let mut days = coverage.days();
            days.retain(|day| range.contains(day));
            progress.retain(|day, _| days.contains(day));

            // The oldest day expires first, and a query reads raw points from the first outdated day on.
            let mut oldest_due = None;
            let mut is_done = true;
            for day in days {
                let is_owner = share.has_period(&tenant.0, day.0);
                // A former owner still builds a change that it saw, because the new owner may be unable to detect it.
                if !is_owner && !progress.get(&day).is_some_and(|of| of.has_changed) {
                    continue;
                }
                let buildable = policy.buildable_states(&coverage, day);
                let states = States::from_iter(
                    buildable.iter().map(|(of, _)| (*of, coverage.flushed_state(*of, day))),
                );
                let is_unflushed = !states.is_empty() && coverage.has_unflushed_points(day);
                let of_day = progress.entry(day).or_default();
                let resolutions = of_day.due(&states, is_unflushed, self.interval);
                // A flush is not a write, so it would not end the tenant's idleness.
                is_done &= of_day.due_since.is_none()
                    && buildable.iter().all(|(_, state)| *state != DayState::Unflushed);
                if oldest_due.is_none() && !resolutions.is_empty() && !attempted.contains(&day) {
                    let next =
                        DayProgress { due_since: None, built: states, has_changed: is_unflushed && is_owner };
                    oldest_due = Some((Build::new(tenant, day, resolutions, &coverage), next));
                }
            }
            let Some((build, next)) = oldest_due else { return outcome.map(|()| is_done) };
            attempted.insert(build.day);
            let built = self.build_day(&build).await;
            outcome = outcome.and(built.map(|_| _ = progress.insert(build.day, next)));
        }
        outcome.map(|()| false)
    }

    /// Writes the missing and outdated blocks of a day, and then its checkpoints. Returns false if it has points, but still
    /// lacks a checkpoint.
    async fn build_day(&self, build: &Build) -> Result<bool, QueryError> {
        let Build { ref tenant, day, ref resolutions, deduplicated_unix_nano } = *build;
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

    const MINUTE: Duration = Duration::from_mins(1);

    fn hourly(state: DayState) -> States {
        [(Resolution::Hour, state)].into()
    }

    fn is_due(day: &mut DayProgress, state: DayState, is_unflushed: bool) -> bool {
        !day.due(&hourly(state), is_unflushed, MINUTE).is_empty()
    }

    #[tokio::test(start_paused = true)]
    async fn owner_builds_a_day_after_its_flush() {
        let mut first = DayProgress::default();
        assert!(!is_due(&mut first, DayState::Current, false));
        assert!(!is_due(&mut first, DayState::Current, true));
        assert!(is_due(&mut first, DayState::Current, false), "values may have been replaced");

        let mut second = DayProgress::default();
        assert!(is_due(&mut second, DayState::Outdated(7), false));
        second.built = hourly(DayState::Outdated(7));
        assert!(!is_due(&mut second, DayState::Outdated(7), false), "the extra rows are duplicates");

        assert!(!is_due(&mut second, DayState::Outdated(7), true));
        sleep(MINUTE * UNFLUSHED_ROUNDS).await;
        assert!(is_due(&mut second, DayState::Outdated(7), true), "points keep arriving");
    }

    #[tokio::test(start_paused = true)]
    async fn inconsistent_day_is_rebuilt_when_its_raw_points_arrive() {
        let state = |raw_rows| DayState::Inconsistent { blocks: 3, raw_rows };
        let mut day = DayProgress { built: hourly(state(0)), ..DayProgress::default() };
        assert!(!is_due(&mut day, state(0), false));
        assert!(is_due(&mut day, state(64), false));
    }
}
