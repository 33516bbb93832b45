//! Resolves a deletion request into a [`Plan`], or refuses it (`docs/design/retention.md`).

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use oteld_api::admin::deletion::{CopiesPreview, DeleteRows, DeletionExample, DeletionPreview};
use oteld_cluster::retention::parse_retention;
use oteld_cluster::state::{ClusterState, Feature};
use oteld_query::deletion::{
    BroadSelection, FUTURE_TIMES_MAX, NewestTimesRequest, PreviewRequest, RollupDays, RollupDaysRequest,
    UnmatchedNamesRequest, check_query,
};
use oteld_query::promql::copies::Holder;
use oteld_query::promql::rollup::Day;
use oteld_query::promql::translate::TARGET_INFO;
use oteld_query::{Merge, Request};
use oteld_types::rollup::Resolution;
use oteld_types::tombstone::{DAY_NANOS, Deletion, intersection, whole_days};
use oteld_types::{Signal, Window};
use tokio::time::{Instant, sleep_until};

use super::refusal::Refusal;
use super::{Deletions, scan};
use crate::admin::access::check_tenant;
use crate::admin::notices::require_notices;
use crate::gatherer::AdminError;

/// 2000-01-01T00:00:00Z. A recent time in a coarser unit, or a date written as a number, is read as a time before this one.
const PLAUSIBLE_UNIX_NANO_MIN: u64 = 946_684_800_000_000_000;

/// How long a plan waits for the time of the newest matching row. That covers the rows which arrive during the planning, and
/// ordinary clock skew.
const FUTURE_ROWS_WAIT_MAX: Duration = Duration::from_secs(5);

/// A deletion that has passed all checks. Only a plan can be previewed or committed, and only this module creates one.
pub(super) struct Plan {
    deletion: Deletion,
    now_unix_nano: u64,
}

impl Plan {
    pub(super) fn deletion(&self) -> &Deletion {
        &self.deletion
    }

    /// Returns the time that a majority of the storage nodes had reached when the plan was made.
    pub(super) fn now_unix_nano(&self) -> u64 {
        self.now_unix_nano
    }

    /// Returns the same selection of rows in another range of event times.
    fn within(&self, time_unix_nano: Range<u64>) -> Deletion {
        Deletion { time_unix_nano, future_unix_nano: Vec::new(), ..self.deletion.clone() }
    }

    /// Returns the event times that are deleted first: now, or when the notice ends.
    fn first_range(&self) -> Range<u64> {
        self.deletion.range_at(self.now_unix_nano.max(self.deletion.due_unix_nano))
    }

    /// Same as [`Plan::first_range`], without the future times.
    fn contiguous_range(&self) -> Range<u64> {
        intersection(&self.first_range(), &self.deletion.time_unix_nano)
    }
}

impl Deletions {
    /// Resolves the defaults of a request, and checks that it can be done exactly. Changes nothing.
    pub(super) async fn plan(&self, request: &DeleteRows) -> Result<Plan, AdminError> {
        let state = self.gatherer.latest_state().await?;
        let now_unix_nano = self.gatherer.agreed_now().await?;
        let mut deletion = resolve(request, now_unix_nano)?;
        if deletion.signal == Signal::Metrics {
            deletion.promoted_attributes.clone_from(&self.read.limits.promoted_attributes);
            // The check below cannot see the histograms that arrive later.
            deletion.needs_all_names = state.supports(Feature::RetentionNotices);
        }
        if !deletion.is_request() && !request.is_immediate {
            require_notices(&state)?;
            deletion.due_unix_nano = self.gatherer.due_time().await?;
        }
        let mut plan = Plan { deletion, now_unix_nano };

        self.check_selection(&plan, request.may_select_all).await?;
        if plan.deletion.is_request() {
            self.cover_future_rows(&mut plan, request.end_unix_nano.unwrap_or(u64::MAX)).await?;
        }
        if plan.deletion.signal == Signal::Metrics {
            self.check_whole_days(&plan, &state).await?;
            self.check_whole_metrics(&plan).await?;
        }
        Ok(plan)
    }

    /// Counts what a plan would delete first, and its copies.
    pub(super) async fn preview(&self, plan: &Plan) -> Result<DeletionPreview, AdminError> {
        let mut preview = self.count(plan.within(plan.first_range()), &plan.contiguous_range()).await?;
        for companion in self.companions(plan).await? {
            let kind = match Holder::of_deletion(&companion) {
                Some(Holder::Rules) => "recorded series and alerts",
                Some(Holder::Metadata) => "metric metadata",
                _ => "service statistics",
            };
            let DeletionPreview { rows, rollup_days, examples, .. } =
                self.count(companion.clone(), &companion.time_unix_nano).await?;
            if rows > 0 || rollup_days > 0 {
                let kind = kind.to_owned();
                preview.copies.push(CopiesPreview {
                    tenant: companion.tenant,
                    kind,
                    rows,
                    rollup_days,
                    examples,
                });
            }
        }
        Ok(preview)
    }

    /// Counts the rows in the range of a deletion, and its rollups of the days that are entirely in `contiguous`.
    async fn count(
        &self,
        deletion: Deletion,
        contiguous: &Range<u64>,
    ) -> Result<DeletionPreview, AdminError> {
        let Range { start, end } = deletion.time_unix_nano;
        let tenant = &deletion.tenant;
        let rows = scan(&self.read, tenant, PreviewRequest(deletion.clone())).await?;
        let days = whole_days(contiguous);
        let mut rollups = RollupDays::default();
        if deletion.signal == Signal::Metrics && !days.is_empty() {
            let request = RollupDaysRequest(Deletion { time_unix_nano: days, ..deletion.clone() });
            rollups = scan(&self.read, tenant, request).await?;
        }
        let example = |(time_unix_nano, text)| DeletionExample { time_unix_nano, text };
        Ok(DeletionPreview {
            start_unix_nano: start,
            end_unix_nano: end,
            rows: rows.rows,
            rollup_days: rollups.days().len() as u64,
            rollup_series_max: rollups.series_max(),
            examples: rows.examples.into_iter().rev().map(example).collect(),
            copies: Vec::new(),
        })
    }

    /// Validates the query, and refuses one that may select too much by accident, unless that `is_confirmed`.
    async fn check_selection(&self, plan: &Plan, is_confirmed: bool) -> Result<(), AdminError> {
        let deletion = plan.deletion.clone();
        let limits = self.read.limits.clone();
        let broad = self.read.env.tasks.blocking(move || check_query(&deletion, &limits)).await?;
        let Deletion { signal, tenant, .. } = &plan.deletion;
        let refusal = match broad.filter(|_| !is_confirmed) {
            None => return Ok(()),
            Some(BroadSelection::Everything) => {
                Refusal::SelectsEverything { signal: *signal, tenant: tenant.clone() }
            }
            Some(BroadSelection::OptionalLabel(label)) => Refusal::OptionalLabel(label),
            Some(BroadSelection::IneffectiveLineFilter) => Refusal::IneffectiveLineFilter,
        };
        Err(refusal.into())
    }

    /// Extends a plan to the stored rows that the request selects after the current time. It waits for the time of those that
    /// are near, and lists the times of the others: a range that ends in the future would discard later writes.
    async fn cover_future_rows(
        &self,
        plan: &mut Plan,
        requested_end_unix_nano: u64,
    ) -> Result<(), AdminError> {
        let future = plan.deletion.time_unix_nano.end..requested_end_unix_nano;
        if future.is_empty() {
            return Ok(());
        }
        let started = Instant::now();
        let mut near = self.scan(plan, NewestTimesRequest(plan.within(future))).await?.0;
        let wait_max = started.elapsed() + FUTURE_ROWS_WAIT_MAX;
        let far = Vec::from_iter(near.split_off(&(plan.now_unix_nano + wait_max.as_nanos() as u64)));
        if far.len() > FUTURE_TIMES_MAX {
            return Err(Refusal::FutureRows { last_unix_nano: far[far.len() - 1] }.into());
        }
        plan.deletion.future_unix_nano = far;
        if let Some(end_unix_nano) = near.last().map(|last| last + 1) {
            sleep_until(started + Duration::from_nanos(end_unix_nano - plan.now_unix_nano)).await;
            plan.deletion.time_unix_nano.end = end_unix_nano;
            plan.now_unix_nano = end_unix_nano;
        }
        Ok(())
    }

    /// Refuses to split a day that has a rollup of a selected series, or may get one while the deletion is committed. The
    /// rollup would keep the deleted points. Rollups that are disabled remain stored.
    async fn check_whole_days(&self, plan: &Plan, state: &ClusterState) -> Result<(), AdminError> {
        let is_enabled =
            |resolution| state.rollup_retention_seconds(&plan.deletion.tenant, resolution).is_some();
        for day in split_days(&plan.contiguous_range(), plan.now_unix_nano) {
            let stored = RollupDaysRequest(plan.within(day.time_unix_nano()));
            if Resolution::ALL.into_iter().any(is_enabled) || self.scan(plan, stored).await?.series_max() > 0
            {
                return Err(Refusal::SplitDay(day).into());
            }
        }
        Ok(())
    }

    /// Refuses a selector that matches only some of the names of a stored histogram or summary, or asks for a `target_info`
    /// that would remain.
    async fn check_whole_metrics(&self, plan: &Plan) -> Result<(), AdminError> {
        let request = UnmatchedNamesRequest(plan.deletion.clone());
        let names = Vec::from_iter(self.scan(plan, request).await?.0);
        if names.iter().any(|name| name == TARGET_INFO) {
            return Err(Refusal::DerivedTargetInfo.into());
        }
        if names.is_empty() { Ok(()) } else { Err(Refusal::UnmatchedNames { names }.into()) }
    }

    /// Runs a request on the tenant of a plan. Fails unless all shards respond.
    async fn scan<R: Request<Reply: Merge>>(&self, plan: &Plan, request: R) -> Result<R::Reply, AdminError> {
        Ok(scan(&self.read, &plan.deletion.tenant, request).await?)
    }
}

/// Converts a request, at the time `now_unix_nano`. Does not check its query.
fn resolve(request: &DeleteRows, now_unix_nano: u64) -> Result<Deletion, AdminError> {
    let DeleteRows { tenant, signal, query, start_unix_nano, end_unix_nano, keep, .. } = request.clone();
    let deletion = Deletion { tenant: check_tenant(&tenant)?, signal, query, ..Deletion::default() };
    if let Some(keep) = keep {
        let seconds = parse_retention(&keep).map_err(|error| AdminError::Invalid(error.to_string()))?;
        if seconds == 0 || start_unix_nano > 0 || end_unix_nano.is_some() {
            return Err(Refusal::InvalidRule.into());
        }
        return Ok(Deletion { time_unix_nano: 0..u64::MAX, keep_seconds: Some(seconds), ..deletion });
    }

    let end_unix_nano = end_unix_nano.unwrap_or(u64::MAX);
    for (name, unix_nano) in [("start", start_unix_nano), ("end", end_unix_nano)] {
        if (1..PLAUSIBLE_UNIX_NANO_MIN).contains(&unix_nano) {
            return Err(Refusal::ImplausibleTime { name, unix_nano }.into());
        }
    }
    // A later end would silently drop the rows that arrive until then.
    let time_unix_nano = start_unix_nano..end_unix_nano.min(now_unix_nano);
    if time_unix_nano.is_empty() {
        return Err(Refusal::EmptyRange.into());
    }
    if start_unix_nano > 0 && oteld_env::mutant("deletion-start-ignored") {
        return Ok(Deletion { time_unix_nano: 0..time_unix_nano.end, ..deletion });
    }
    Ok(Deletion { time_unix_nano, ..deletion })
}

/// Returns the days before today in which `range` starts or ends, unless it does so at midnight.
fn split_days(range: &Range<u64>, now_unix_nano: u64) -> BTreeSet<Day> {
    let day_of = |unix_nano| Day::of(Window::of(unix_nano));
    let bounds = [range.start, range.end].into_iter().filter(|time| time % DAY_NANOS != 0);
    bounds.map(day_of).filter(|day| *day < day_of(now_unix_nano)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TODAY: u64 = 20_000 * DAY_NANOS;
    const NOW: u64 = TODAY + 500;

    fn resolved(start_unix_nano: u64, end_unix_nano: Option<u64>) -> Option<Range<u64>> {
        let tenant = "shop".to_owned();
        let request = DeleteRows { tenant, start_unix_nano, end_unix_nano, ..DeleteRows::default() };
        resolve(&request, NOW).ok().map(|deletion| deletion.time_unix_nano)
    }

    #[test]
    fn range_ends_now_at_the_latest() {
        assert_eq!(resolved(0, None), Some(0..NOW));
        assert_eq!(resolved(TODAY, Some(u64::MAX)), Some(TODAY..NOW));
        assert_eq!(resolved(NOW - 9, Some(NOW - 1)), Some(NOW - 9..NOW - 1));
        assert_eq!(resolved(NOW, None), None);
    }

    #[test]
    fn only_past_days_are_split() {
        let split = |range| Vec::from_iter(split_days(&range, NOW).into_iter().map(|day| day.0));
        assert_eq!(split(7..NOW), [0]);
        assert_eq!(split(0..DAY_NANOS + 1), [1]);
        assert_eq!(split(DAY_NANOS + 1..TODAY - 1), [1, 19_999]);
        assert!(split(DAY_NANOS..NOW).is_empty() && split(NOW - 9..NOW - 1).is_empty());
    }

    proptest! {
        #[test]
        fn time_in_a_coarser_unit_is_refused(time in PLAUSIBLE_UNIX_NANO_MIN + 1..NOW, exponent in 1..=3_u32) {
            prop_assert_eq!([resolved(time, None), resolved(0, Some(time))], [Some(time..NOW), Some(0..time)]);
            let mistaken = time / 1000_u64.pow(exponent);
            prop_assert_eq!([resolved(mistaken, None), resolved(0, Some(mistaken))], [None, None]);
        }
    }
}
