//! Reads the service statistics of a time range: the stored aggregates, and those of the minutes that are not stored yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use oteld_cluster::state::Feature;
use oteld_columnar::model::{Resolution, Signal, Tenant, Window};
use oteld_columnar::scan::ScanBudget;
use oteld_query::analysis::admission::AdmittedNames;
use oteld_query::analysis::statistics::checkpoints::{CheckpointsRequest, due_times, inner_windows};
use oteld_query::analysis::statistics::compute::ComputeRequest;
use oteld_query::analysis::statistics::counts::{Counts, CountsRequest};
use oteld_query::analysis::statistics::fingerprints::FingerprintsRequest;
use oteld_query::analysis::statistics::revisions::{Losses, StoredPointsRequest};
use oteld_query::analysis::statistics::series::StoredRequest;
use oteld_query::analysis::statistics::summary::Summary;
use oteld_query::analysis::statistics::{Aggregates, Minute, influencing};
use oteld_query::promql::rollup::{CoverageRequest, Day, RollupPolicy};
use oteld_query::versions::VersionsRequest;
use oteld_query::{Merge, QueryError, QueryErrorKind, Request};

use super::statistics::compute;
use super::{merge, run_merged};
use crate::read::leaf_client::{QueryOutcome, ReadState};
use crate::tenancy::TenantView;

const CALLS_BETWEEN_TENANTS: &str = "each tenant counts its own spans, so a call to a service of another tenant appears as a call to an external peer";

/// The number of minutes that one request compares with their stored points, unless that exceeds a query limit.
const COMPARED_MINUTES: usize = 30;

/// A time range for which the tenants of a view have statistics.
pub(crate) struct StatisticsRange<'a> {
    state: &'a ReadState,
    tenant: &'a TenantView,
    /// Whole minutes, or whole rollup buckets where the minutes have expired.
    pub time_unix_nano: Range<u64>,
}

/// The statistics of one signal, summed over a range.
#[derive(Default)]
pub(crate) struct Totals {
    pub aggregates: Aggregates,
    /// The minutes that were computed from their rows.
    pub scanned_minutes: usize,
    pub warnings: Vec<String>,
    /// The memory reservations of `aggregates`.
    pub budgets: Vec<Arc<ScanBudget>>,
}

impl<'a> StatisticsRange<'a> {
    /// Returns the smallest range that includes `requested`, which must not be empty.
    pub(crate) fn around(state: &'a ReadState, tenant: &'a TenantView, requested: &Range<u64>) -> Self {
        let mut time =
            Minute::of(requested.start).start_unix_nano()..Minute::of(requested.end - 1).end_unix_nano();
        for tenant in tenant.tenants() {
            Expired::of(state.leaf_client.rollup_policy(tenant), &mut time);
        }
        StatisticsRange { state, tenant, time_unix_nano: time }
    }

    pub(crate) async fn totals(&self, signal: Signal) -> Result<Totals, QueryError> {
        self.read(signal, false).await
    }

    async fn read(&self, signal: Signal, only_calls: bool) -> Result<Totals, QueryError> {
        let state = self.state;
        let mut totals = Totals::default();
        for (tenant, view) in self.tenant.each() {
            let expired =
                Expired::of(state.leaf_client.rollup_policy(tenant), &mut self.time_unix_nano.clone());
            let mut reader = Reader { state, tenant, view, expired, signal, only_calls, totals: &mut totals };
            let (aggregates, scanned_minutes) = reader.totals(&self.time_unix_nano).await?;
            totals.aggregates.merge(aggregates);
            totals.scanned_minutes = totals.scanned_minutes.max(scanned_minutes);
        }
        let lacks_calls = signal == Signal::Traces && self.tenant.has_several();
        totals.warnings.extend(lacks_calls.then(|| CALLS_BETWEEN_TENANTS.to_owned()));
        Ok(totals)
    }
}

/// Counts the calls between services, by caller and callee. Omits the peers of the service graph, such as databases.
pub(crate) async fn calls_between_services(
    state: &ReadState,
    tenant: &TenantView,
    time_unix_nano: Range<u64>,
) -> Result<QueryOutcome<BTreeMap<(String, String), u64>>, QueryError> {
    let mut outcome = QueryOutcome::<BTreeMap<_, u64>> {
        budget: state.leaf_client.budget(tenant),
        ..QueryOutcome::default()
    };
    if time_unix_nano.is_empty() {
        return Ok(outcome);
    }
    let totals = StatisticsRange::around(state, tenant, &time_unix_nano).read(Signal::Traces, true).await?;
    let summarize = move || {
        let Totals { aggregates, warnings, budgets: _held, .. } = totals;
        for (edge, (calls, _)) in Summary::of(&aggregates).dependencies {
            if edge.virtual_node.is_empty() && calls > 0 {
                outcome.budget.reserve(edge.client.len() + edge.server.len() + 4 * size_of::<String>())?;
                *outcome.value.entry((edge.client, edge.server)).or_default() += calls;
            }
        }
        Ok(QueryOutcome { incomplete: warnings, ..outcome })
    };
    merge(state, summarize).await
}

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
    fn of(RollupPolicy { tiers, floor_unix_nano }: RollupPolicy, time: &mut Range<u64>) -> Option<Self> {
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

/// Runs the requests for one tenant and signal, and collects their warnings and memory reservations.
struct Reader<'a> {
    state: &'a ReadState,
    tenant: &'a Tenant,
    view: TenantView,
    expired: Option<Expired>,
    signal: Signal,
    /// If set, only the calls between services are read. As in PromQL, lost points then remain unnoticed until the background
    /// job restores them, because verifying a minute reads all of its series.
    only_calls: bool,
    totals: &'a mut Totals,
}

impl Reader<'_> {
    async fn query<R: Request<Reply: Merge>>(&mut self, request: R) -> Result<R::Reply, QueryError> {
        let found = run_merged(self.state, &self.view, request).await?;
        Ok(self.keep(found))
    }

    fn keep<T>(&mut self, found: QueryOutcome<T>) -> T {
        self.totals.warnings.extend(found.incomplete);
        self.totals.budgets.push(found.budget);
        found.value
    }

    /// Returns the minutes of `time` whose stored aggregates do not cover their rows, and those that have lost aggregates.
    async fn outdated(
        &mut self,
        time: &Range<u64>,
    ) -> Result<(BTreeSet<Minute>, BTreeSet<Minute>), QueryError> {
        let signal = self.signal;
        let versions = self.query(VersionsRequest { signal, time_unix_nano: influencing(time) }).await?;
        let mut due = due_times(&versions);
        let mut checkpoints = self.query(CheckpointsRequest { signal, time_unix_nano: time.clone() }).await?;
        let verified = if self.only_calls { &(0..0) } else { time };
        let counts = match checkpoints.counts_request(signal, verified) {
            Some(request) => self.query(request).await?,
            None => Counts::default(),
        };
        let lost = checkpoints.verify(&counts, verified);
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
        // The statistics outlive the rows that a retention rule deletes, as they do expired ones.
        outdated.retain(|minute| !checkpoints.before_deletion.contains(minute));
        Ok((outdated, lost))
    }

    fn compute_request(&self, minutes: BTreeSet<Minute>, by_minute: bool) -> ComputeRequest {
        let names = AdmittedNames::default();
        ComputeRequest { signal: self.signal, minutes, by_minute, names, with_internal_roots: true }
    }

    /// Returns those of the outdated minutes that have stored points.
    async fn stored_among(&mut self, outdated: &BTreeSet<Minute>) -> Result<Vec<Minute>, QueryError> {
        let is_comparable =
            !self.view.is_restricted() && self.state.leaf_client.supports(Feature::StatisticsRevisions);
        if outdated.is_empty() || !is_comparable {
            return Ok(Vec::new());
        }
        let request = CountsRequest::covering(self.signal, outdated.iter().copied());
        let counts = self.query(request).await?;
        Ok(outdated.iter().copied().filter(|minute| counts.get(*minute) > 0).collect())
    }

    /// Computes outdated minutes that have stored points. As in the job, a minute that has fewer rows than it has counted keeps
    /// its points, as after a restore of sampled traces. Returns these minutes, and the totals of the others.
    async fn recompute(&mut self, stored: &[Minute]) -> Result<(BTreeSet<Minute>, Aggregates), QueryError> {
        let signal = self.signal;
        let losses = Losses {
            deleted: self.state.leaf_client.deleted_times(self.tenant, signal),
            ..Losses::default()
        };
        let budget = self.state.leaf_client.budget(&self.view);
        let mut kept = BTreeSet::new();
        let mut totals = Aggregates::default();
        let mut chunks = Vec::new();
        for of_window in stored.chunk_by(|a, b| a.window() == b.window()) {
            chunks.extend(of_window.chunks(COMPARED_MINUTES));
        }
        while let Some(chunk) = chunks.pop() {
            let minutes = BTreeSet::from_iter(chunk.iter().copied());
            let request = StoredPointsRequest { signal, minutes: minutes.clone() };
            let both = async {
                let points = run_merged(self.state, &self.view, request).await?;
                let computed = compute(self.state, &self.view, self.compute_request(minutes, true)).await?;
                Ok::<_, QueryError>((points, computed))
            };
            let (points, computed) = match both.await {
                Err(error) if error.kind == QueryErrorKind::Limit && chunk.len() > 1 => {
                    chunks.extend(chunk.chunks(chunk.len().div_ceil(2)));
                    continue;
                }
                both => both?,
            };
            self.totals.warnings.extend(points.incomplete.into_iter().chain(computed.incomplete));
            kept.extend(points.value.kept_minutes(&computed.value, &losses));
            let charged_bytes = totals.memory_bytes();
            totals.add_to_totals(computed.value, &kept);
            budget.reserve(totals.memory_bytes().saturating_sub(charged_bytes))?;
        }
        self.totals.budgets.push(budget);
        Ok((kept, totals))
    }

    /// Warns of the minutes that have lost aggregates, and are not computed from their rows.
    fn report_losses(&mut self, lost: &BTreeSet<Minute>, scanned: &BTreeSet<Minute>) {
        let mut without_rows = lost.difference(scanned);
        if let Some(first) = without_rows.next() {
            self.totals.warnings.push(format!(
                "counts may be too low: the stored statistics of {} minutes from {} on are incomplete, and no {} remain to \
                 compute them again",
                1 + without_rows.count(),
                humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_nanos(first.start_unix_nano())),
                self.signal.name(),
            ));
        }
    }

    /// Returns the totals of `time`, which must consist of whole minutes, and the number of minutes that were scanned.
    async fn totals(&mut self, time: &Range<u64>) -> Result<(Aggregates, usize), QueryError> {
        let signal = self.signal;
        if self.view.is_restricted()
            && time.start < self.state.leaf_client.floor_unix_nano(self.tenant, signal)
        {
            self.totals.warnings.push(format!(
                "counts may be too low: with a selector, they lack the {} that have expired or were tail sampled",
                signal.name()
            ));
        }
        let (mut outdated, lost) = self.outdated(time).await?;
        let scanned = outdated.len();
        let stored = self.stored_among(&outdated).await?;
        let (kept, recomputed) = self.recompute(&stored).await?;
        outdated.retain(|minute| !kept.contains(minute));
        self.report_losses(&lost, &outdated);

        let mut minutes = Minute::of(time.start)..Minute::of(time.end);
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
            self.totals.warnings.extend(coverage.loss_warning(*resolution, minutes.end.start_unix_nano()));
        }
        let mut totals = self
            .query(StoredRequest {
                signal,
                minutes,
                except: outdated.clone(),
                rolled_up,
                only_calls: self.only_calls,
            })
            .await?
            .0;
        totals.merge(recomputed);
        outdated.retain(|minute| stored.binary_search(minute).is_err());
        if !outdated.is_empty() {
            let computed = compute(self.state, &self.view, self.compute_request(outdated, false)).await?;
            totals.merge(self.keep(computed));
        }
        Ok((totals, scanned))
    }
}
