//! Decides on the front which time ranges a selector reads from rollups.
//!
//! If raw points exist, rollups replace them only if the result is the same: the selector is aligned, and no point has
//! arrived since they were built. For expired points, a selector uses the resolution that has the most of them. If
//! several do, it uses an aligned one, or else the finest.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_columnar::model::{Resolution, Window};

use super::super::leaf::event_times;
use super::super::plan::Plan;
use super::super::translate::TARGET_INFO;
use super::super::{MatchOp, Selector, Windows};
use super::coverage::loss_warning;
use super::{Access, Coverage, CoverageRequest, Day, DayState, RollupSpan};

/// Rollups are read by day, so the raw points of fewer windows than this are faster to read.
const SPAN_WINDOWS_MIN: u64 = Day::WINDOWS;

/// The rollup settings of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RollupPolicy {
    /// The enabled resolutions.
    pub tiers: BTreeMap<Resolution, RollupTier>,
    /// The retention floor of the raw points, in Unix nanoseconds.
    pub floor_unix_nano: u64,
}

/// The retention of one resolution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RollupTier {
    /// 0 means forever.
    pub retention_seconds: u64,
    pub floor_unix_nano: u64,
}

impl RollupPolicy {
    /// Yields the enabled resolutions, coarsest first.
    pub fn resolutions(&self) -> impl DoubleEndedIterator<Item = Resolution> {
        self.tiers.keys().copied()
    }

    /// Returns the state of each resolution that can be built for a day. Once raw points of the day have expired, its
    /// rollups are final.
    pub fn buildable_states(&self, coverage: &Coverage, day: Day) -> Vec<(Resolution, DayState)> {
        let Range { start, end } = day.time_unix_nano();
        let is_buildable = |resolution: &Resolution| {
            end > self.floor_unix_nano.max(self.tiers[resolution].floor_unix_nano)
                && (start >= self.floor_unix_nano || !coverage.has_checkpoint(*resolution, day))
        };
        self.resolutions()
            .filter(is_buildable)
            .map(|resolution| (resolution, coverage.state(resolution, day)))
            .collect()
    }

    /// Returns whether a query from this time on may read rollups of expired points.
    pub fn may_read_expired(&self, start_unix_nano: u64) -> bool {
        !self.tiers.is_empty() && start_unix_nano < self.floor_unix_nano
    }

    fn floor(&self) -> Window {
        Window::of(self.floor_unix_nano)
    }
}

impl Selector {
    /// Returns whether rollups of a resolution give the same result as the raw points.
    pub(super) fn is_exact_with(&self, resolution: Resolution) -> bool {
        let Windows { first_ms, last_ms, step_ms, range_ms } = self.windows;
        let is_aligned = |time_ms: i64| time_ms % resolution.millis() == 0;
        !self.access.needs_every_sample()
            && is_aligned(first_ms)
            && (last_ms - first_ms < step_ms || is_aligned(step_ms))
            && (self.access == Access::Latest || is_aligned(range_ms))
    }

    fn storage_windows(&self) -> Range<Window> {
        let Range { start, end } = event_times(self.windows.start_ms(), self.windows.last_ms);
        Window::of(start)..Window(end.div_ceil(Window::NANOS))
    }

    fn may_use_rollups(&self, policy: &RollupPolicy) -> bool {
        let Range { start, end } = self.storage_windows();
        let is_long = end.0 > start.0 + SPAN_WINDOWS_MIN;
        self.access != Access::StartTime
            && policy
                .resolutions()
                .any(|resolution| start < policy.floor() || is_long && self.is_exact_with(resolution))
    }

    /// Returns the resolution to read for a day, given the needed windows that have `expired`. A resolution that was enabled
    /// while the day expired has only its last windows.
    fn resolution_of(
        &self,
        policy: &RollupPolicy,
        coverage: &Coverage,
        day: Day,
        expired: &Range<Window>,
    ) -> Option<Resolution> {
        let is_usable = |of: &Resolution| {
            coverage.has_rollups(*of, day) && (self.is_exact_with(*of) || !expired.is_empty())
        };
        policy.resolutions().filter(is_usable).max_by_key(|&of| {
            let preference = if self.is_exact_with(of) { of.millis() } else { -of.millis() };
            (!coverage.lacks_blocks(of, day), coverage.points(of, expired.clone()), preference)
        })
    }

    /// Returns the spans to read from rollups. They end at the first window that needs its raw points. Adds the days of
    /// which the selector will miss samples to `incomplete`.
    fn rollup_spans(
        &self,
        policy: &RollupPolicy,
        coverage: &Coverage,
        days: &BTreeSet<Day>,
        incomplete: &mut BTreeSet<Day>,
    ) -> Vec<RollupSpan> {
        let needed = self.storage_windows();
        let mut spans = Vec::<RollupSpan>::new();
        for &day in days.range(Day::of(needed.start)..).take_while(|day| day.windows().start < needed.end) {
            let Range { start, end } = day.windows();
            let expired_end = policy.floor().clamp(start, end);
            let windows = start.max(needed.start)..end.min(needed.end);
            let expired = windows.start..windows.end.min(expired_end);
            let resolution = self.resolution_of(policy, coverage, day, &expired);
            if let Some(chosen) = resolution {
                let points = |of| coverage.points(of, expired.clone());
                if coverage.has_loss(chosen, windows.clone(), policy.floor())
                    || policy.resolutions().any(|other| points(other) > points(chosen))
                {
                    incomplete.insert(day);
                }
            }
            let exact = resolution.filter(|resolution| self.is_exact_with(*resolution));
            let is_covered = |window: &Window| {
                *window < expired_end.max(needed.start)
                    || exact.is_some_and(|exact| coverage.covers(exact, *window))
            };
            let covered_end = day.each_window().find(|window| !is_covered(window)).unwrap_or(end);
            if let Some(resolution) = resolution.filter(|_| covered_end > windows.start) {
                match spans.last_mut() {
                    Some(last) if last.resolution == resolution => last.windows.end = covered_end,
                    _ => spans.push(RollupSpan { resolution, windows: start..covered_end }),
                }
            }
            if covered_end < end {
                break;
            }
        }
        spans
    }
}

impl Plan {
    /// Returns the request whose reply [`Plan::use_rollups`] needs; `None` if rollups cannot help this query.
    pub fn coverage_request(&self, policy: &RollupPolicy) -> Option<CoverageRequest> {
        let selectors = self.selectors.iter().filter(|selector| selector.may_use_rollups(policy));
        let windows =
            selectors.map(Selector::storage_windows).reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))?;
        let days = Day::of(windows.start)..Day(windows.end.0.div_ceil(Day::WINDOWS));
        Some(CoverageRequest { days, resolutions: policy.resolutions().collect() })
    }

    /// Reserves the rollups that [`Plan::use_rollups`] has just chosen for one tenant of a query over several.
    pub fn assign_rollups(&mut self, tenant: &str) {
        for selector in &mut self.selectors {
            selector.tenant_rollups.insert(tenant.to_owned(), std::mem::take(&mut selector.rollups));
        }
    }

    /// Makes the selectors read rollups where `coverage` allows it. Returns warnings for the response.
    pub fn use_rollups(&mut self, policy: &RollupPolicy, coverage: &Coverage) -> Vec<String> {
        let days = coverage.days();
        let mut incomplete = BTreeSet::new();
        let mut lacks_target_info = false;
        for selector in self.selectors.iter_mut().filter(|selector| selector.may_use_rollups(policy)) {
            selector.rollups = selector.rollup_spans(policy, coverage, &days, &mut incomplete);
            let start = selector.storage_windows().start;
            let is_expired =
                selector.rollups.first().is_some_and(|span| span.windows.start.max(start) < policy.floor());
            lacks_target_info |= is_expired
                && selector
                    .matchers
                    .iter()
                    .any(|matcher| matcher.op == MatchOp::Equal && matcher.value == TARGET_INFO);
        }
        let of_target_info = lacks_target_info.then(|| {
            format!("{TARGET_INFO} is not derived from rollups: it is missing where raw samples have expired")
        });
        of_target_info.into_iter().chain(loss_warning(&incomplete)).collect()
    }
}
