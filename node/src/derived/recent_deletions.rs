//! The deletion requests that the service statistics have yet to follow.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_cluster::state::{ClusterState, Feature};
use oteld_columnar::model::{Signal, Tenant, Window};
use oteld_query::analysis::statistics::checkpoints::{Checkpoints, SETTLE_NANOS};
use oteld_query::analysis::statistics::influencing;
use oteld_query::promql::copies::Holder;
use oteld_query::versions::SourceVersions;
use oteld_types::tombstone::{DAY_NANOS, Tombstone, intersection};

use super::schedule::TenantListing;

/// How long a deletion counts as recent. Each new owner of a window checks it again until then.
const RECENT_NANOS: u64 = 7 * DAY_NANOS;

/// The recent deletion requests of one signal, and those that erase copies from its statistics, lifted or not.
pub(super) struct RecentDeletions {
    state: Arc<ClusterState>,
    signal: Signal,
    since_unix_nano: u64,
}

/// Returns the time at which a deletion was made or lifted, in Unix nanoseconds.
fn changed_unix_nano(tombstone: &Tombstone) -> u64 {
    tombstone.created_unix_nano.max(tombstone.lifted_unix_nano().unwrap_or(0))
}

/// Returns the time from which a check of a window reflects a deletion, in Unix nanoseconds.
fn due_unix_nano(tombstone: &Tombstone) -> u64 {
    changed_unix_nano(tombstone).saturating_add(SETTLE_NANOS)
}

impl RecentDeletions {
    pub(super) fn new(state: Arc<ClusterState>, signal: Signal, now_unix_nano: u64) -> Self {
        let mut since_unix_nano = now_unix_nano.saturating_sub(RECENT_NANOS);
        if !state.supports(Feature::StatisticsRevisions) {
            since_unix_nano = u64::MAX;
        }
        RecentDeletions { state, signal, since_unix_nano }
    }

    fn all(&self) -> impl Iterator<Item = &Tombstone> {
        self.state.tombstones.list.iter().filter(|of| {
            let holder = Holder::of_deletion(&of.deletion);
            (of.deletion.signal == self.signal
                || holder.is_some_and(|holder| holder.sources() == [self.signal]))
                && of.deletion.is_request()
                && of.created_unix_nano >= self.since_unix_nano
        })
    }

    fn of_tenant(&self, tenant: &Tenant) -> impl Iterator<Item = &Tombstone> {
        self.all().filter(move |of| *of.deletion.tenant == *tenant.0)
    }

    /// Returns the parts of a time range in which an unsettled deletion has removed rows. Only there do missing rows lower the
    /// statistics, because imported ones lack their rows too.
    pub(super) fn removed(&self, tenant: &Tenant, time_unix_nano: &Range<u64>) -> Vec<Range<u64>> {
        let deleted = self.state.unsettled_times(&tenant.0, self.signal);
        deleted.map(|times| intersection(times, time_unix_nano)).filter(|times| !times.is_empty()).collect()
    }

    pub(super) fn has_any(&self, tenant: &Tenant) -> bool {
        self.of_tenant(tenant).next().is_some()
    }

    /// Lists the tenants that have a deletion, as if they had written rows at its time.
    pub(super) fn count_as_writes(&self, listing: &mut TenantListing) {
        for tombstone in self.all() {
            let written = listing.write_times.entry(tombstone.deletion.tenant.clone()).or_default();
            *written = changed_unix_nano(tombstone).max(*written);
        }
    }

    /// Sets or advances the due time of each affected window among `windows` and those that are `due` already.
    pub(super) fn make_due(
        &self,
        tenant: &Tenant,
        windows: impl Iterator<Item = Window>,
        due: &mut BTreeMap<Window, u64>,
    ) {
        let mut remaining = BTreeSet::from_iter(windows.chain(due.keys().copied()));
        let mut tombstones = Vec::from_iter(self.of_tenant(tenant));
        tombstones.sort_by_key(|tombstone| changed_unix_nano(tombstone));
        for tombstone in tombstones.into_iter().rev() {
            let deleted = tombstone.deletion.extent();
            for window in remaining.extract_if(.., |window| {
                let rows = influencing(&(window.start_unix_nano()..window.end_unix_nano()));
                !intersection(&rows, &deleted).is_empty()
            }) {
                let time = due.entry(window).or_default();
                *time = due_unix_nano(tombstone).max(*time);
            }
        }
    }

    /// Returns the lifted deletions within a time range that the last complete check of its first window may not reflect.
    pub(super) fn pending_lifts(
        &self,
        tenant: &Tenant,
        time_unix_nano: &Range<u64>,
        checkpoints: &Checkpoints,
    ) -> Vec<PendingLift> {
        let last = checkpoints.windows.get(&Window::of(time_unix_nano.start));
        let mut pending = Vec::new();
        for tombstone in self.of_tenant(tenant) {
            let time_unix_nano = intersection(&tombstone.deletion.extent(), time_unix_nano);
            if let Some(lift_unix_nano) = tombstone.lifted_unix_nano()
                && !time_unix_nano.is_empty()
                && !last.is_some_and(|last| last.is_final(due_unix_nano(tombstone)))
            {
                let created_unix_nano = tombstone.created_unix_nano;
                pending.push(PendingLift { time_unix_nano, created_unix_nano, lift_unix_nano });
            }
        }
        pending
    }
}

pub(super) struct PendingLift {
    time_unix_nano: Range<u64>,
    created_unix_nano: u64,
    lift_unix_nano: u64,
}

impl PendingLift {
    /// Discards the checkpoints of the minutes that may have received rows since the deletion.
    pub(super) fn discard_rewritten(
        &self,
        SourceVersions(sources): &SourceVersions,
        checkpoints: &mut Checkpoints,
    ) {
        // The times are from different clocks.
        for source in sources
            .iter()
            .filter(|of| of.modified_unix_nano.saturating_add(SETTLE_NANOS) >= self.created_unix_nano)
        {
            let written = source.first_unix_nano..source.last_unix_nano.saturating_add(1);
            checkpoints
                .discard_before_lift(&intersection(&written, &self.time_unix_nano), self.lift_unix_nano);
        }
    }
}
