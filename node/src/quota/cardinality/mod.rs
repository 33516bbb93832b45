//! Limits the active series and resources of tenants, and refuses first the metric or service that explodes
//! (`docs/design/security.md`).

mod distinct;
mod labels;
mod active;
mod pools;
mod explosions;
mod survey;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use oteld_columnar::batch::{SeriesRef, WriteRows};
use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{MetricRow, Series, Signal, Tenant};
use oteld_columnar::page::Records;
use parking_lot::Mutex;

use self::active::{AGE_MAX, ActiveSet, Key, Refusal, Room};
use self::distinct::DistinctCount;
use self::explosions::{ExplosionTable, Refusals};
use self::labels::Member;
pub(super) use self::pools::ActiveSets;
pub use self::pools::NodeMemory;
use self::pools::{Capacity, Kind, Pools};
use super::{Discard, TenantState, Tenants};
use crate::peers::own_status::{ActiveSummary, Explosion};

/// A series or resource is active for at least this time after its last item arrived, as in Mimir.
const ACTIVE_MINUTES: u64 = 20;

/// The interval at which [`Tenants::sweep`] must be called.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_mins(ACTIVE_MINUTES / AGE_MAX as u64);

/// The default limits ignore older items. A migration or import sends the series of months within minutes, although few of
/// them were active at the same time.
const HISTORY_AGE_NANOS: u64 = 3600 * 1_000_000_000;

/// The state that all tenants of a front share. A tenant's sets are locked before `pools`.
pub(super) struct Cardinality {
    /// Counts the sweeps. A cached series is looked up only once between two of them.
    epoch: AtomicU8,
    pools: Mutex<Pools>,
    explosions: Mutex<ExplosionTable>,
}

impl Cardinality {
    pub(super) fn new(own: NodeMemory) -> Self {
        let mut pools = Pools::default();
        // A node with storage is protected before it has asked any other.
        if own.has_storage && own.budget_bytes > 0 {
            pools.capacity = Some(Capacity::new(own.budget_bytes, own));
        }
        // Newly cached series have the mark 0.
        Cardinality { epoch: AtomicU8::new(1), pools: Mutex::new(pools), explosions: Mutex::default() }
    }
}

/// The rows of a request that exceed a limit.
pub struct Excess {
    /// Has one element per row.
    pub is_kept: Vec<bool>,
    pub discards: Vec<Discard>,
}

/// The use of a default limit by all tenants and fronts.
pub struct DefaultLimit {
    /// `series` or `resources`.
    pub kind: &'static str,
    pub active: u64,
    /// 0 if there is no limit.
    pub limit: u64,
}

impl Tenants {
    /// Counts the series and resources of `rows` as active. Returns the rows of the new ones that are not admitted, if any.
    pub fn limit_cardinality(&self, tenant: &Tenant, rows: &WriteRows, now_unix_nano: u64) -> Option<Excess> {
        let Cardinality { epoch, pools, explosions } = &self.cardinality;
        let setting = self.series_setting(tenant);
        if !setting.map_or_else(|| pools.lock().capacity.is_some(), |limit| limit > 0) {
            return None;
        }

        // Most points have a cached series that is already marked, and need neither a lock nor a lookup.
        let counts_history = setting.is_some() && rows.signal() == Signal::Metrics;
        let time_min = if counts_history { 0 } else { now_unix_nano.saturating_sub(HISTORY_AGE_NANOS) };
        let epoch = epoch.load(Ordering::Relaxed);
        let mut pending = Vec::new();
        if let WriteRows::Points(points) = rows {
            let is_pending =
                |row: &MetricRow<SeriesRef>| row.point.time_unix_nano >= time_min && !row.series.mark(epoch);
            pending.extend((0..points.len()).filter(|index| is_pending(&points[*index])));
            if pending.is_empty() {
                return None;
            }
        }

        let mut refusals = Refusals::default();
        let rooms = self.change_sets(&self.state(tenant), setting, |sets, rooms| {
            let [series, resources] = sets;
            let resources = rooms[Kind::Resources as usize].map(|room| Limited { set: resources, room });
            match (rows, rooms[Kind::Series as usize], resources) {
                (WriteRows::Points(points), Some(room), resources) => {
                    let series = Limited { set: series, room };
                    PointCheck { tenant, series, resources, admitted: None }.run(
                        points,
                        &pending,
                        &mut refusals,
                    );
                }
                (WriteRows::Records(records), _, Some(resources)) => {
                    check_records(tenant, records, time_min, resources, &mut refusals);
                }
                _ => {}
            }
        });
        if refusals.rows.is_empty() {
            return None;
        }

        let mut is_kept = vec![true; rows.len()];
        refusals.rows.iter().for_each(|row| is_kept[*row] = false);
        let record = |cause| explosions.lock().record(tenant, rows.signal(), cause, &rooms);
        Some(Excess { is_kept, discards: refusals.causes.iter().map(record).collect() })
    }

    /// Returns the setting `--active-series` of a tenant. Unlike its [`Tenants::quota`], it is 0 if it is `unlimited`.
    fn series_setting(&self, tenant: &Tenant) -> Option<u64> {
        let metadata = self.metadata.borrow();
        let own = metadata.policies.by_tenant.get(&*tenant.0).and_then(|own| own.limits.active_series);
        own.or(metadata.policies.defaults.limits.active_series)
    }

    /// Calls `change` with the sets of a tenant and their limits, records the new sizes, and returns the limits.
    fn change_sets(
        &self,
        state: &TenantState,
        setting: Option<u64>,
        change: impl FnOnce(&mut [ActiveSet; 2], &[Option<Room>; 2]),
    ) -> [Option<Room>; 2] {
        let mut active = state.series.lock();
        let rooms = self.cardinality.pools.lock().rooms(setting, &active);
        change(&mut active.sets, &rooms);
        self.cardinality.pools.lock().settle(&mut active, &rooms);
        let weight = rooms[Kind::Series as usize].map_or(0, |room| room.weight);
        state.usage.lock().active_series = active.sets[Kind::Series as usize].len() * weight;
        rooms
    }

    /// Discards the series and resources that are no longer active. Blocks.
    pub(super) fn sweep(&self) {
        let mut unions: [DistinctCount; 2] = Default::default();
        for (tenant, state) in self.all() {
            self.change_sets(&state, self.series_setting(&tenant), |sets, rooms| {
                for ((set, room), union) in sets.iter_mut().zip(rooms).zip(&mut unions) {
                    match room {
                        Some(room) => set.sweep(room),
                        None => *set = ActiveSet::default(),
                    }
                    if room.is_some_and(|room| room.is_shared) {
                        union.merge(set.distinct.registers());
                    }
                }
            });
        }
        self.cardinality.pools.lock().replace_summary(unions);
        self.cardinality.epoch.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the metrics, services and tenants whose new series or resources this front has refused recently.
    pub fn explosions(&self) -> Vec<Explosion> {
        self.cardinality.explosions.lock().recent()
    }

    /// Returns what other fronts need to count this front's series and resources towards the default limits.
    pub fn active_summary(&self) -> ActiveSummary {
        self.cardinality.pools.lock().summary()
    }

    pub fn default_limits(&self) -> [DefaultLimit; 2] {
        Kind::ALL.map(|kind| {
            let (active, limit) = self.cardinality.pools.lock().usage(kind);
            DefaultLimit { kind: kind.name(), active, limit }
        })
    }
}

/// A set with its limit.
struct Limited<'s> {
    set: &'s mut ActiveSet,
    room: Room,
}

/// Checks the points of one request.
struct PointCheck<'a, 's> {
    tenant: &'a Tenant,
    series: Limited<'s>,
    resources: Option<Limited<'s>>,
    /// The last series whose resource was admitted. The next new series usually shares it, which saves hashing it.
    admitted: Option<&'a Series>,
}

impl<'a> PointCheck<'a, '_> {
    /// Checks the `points` at the indices `pending`.
    fn run(mut self, points: &'a [MetricRow<SeriesRef>], pending: &[usize], refusals: &mut Refusals<'a>) {
        for &index in pending {
            let reference = &points[index].series;
            let key = Key::of(reference.short_id());
            let is_tracked = self.series.room.tracks(key);
            if is_tracked && self.series.set.renew(key) {
                continue;
            }
            // Only series that have been written are cached.
            let Some(series) = reference.as_decoded() else {
                if is_tracked {
                    self.series.set.readmit(key, &self.series.room);
                }
                continue;
            };
            let member = Member::of_series(self.tenant, series);
            if let Err(refusal) = self.check_resource(series, is_tracked) {
                let cause = refusals.cause_of(Kind::Resources, member.origin(), refusal);
                refusals.refuse(index, cause);
            } else if let Err(refusal) = self.series.set.admit(key, member, &self.series.room) {
                let cause = refusals.cause_of(Kind::Series, member, refusal);
                refusals.refuse(index, cause);
            }
        }
    }

    /// Checks the resource of a series without an entry. Known series do not renew their resources, so that they cost nothing.
    fn check_resource(&mut self, series: &'a Series, is_new: bool) -> Result<(), Refusal> {
        let Some(Limited { set, room }) = &mut self.resources else { return Ok(()) };
        let member = Member::of_series(self.tenant, series).origin();
        if !is_new {
            return set.screen(member, room);
        }
        let Series { resource, scope, .. } = series;
        let is_same =
            |last: &Series| Arc::ptr_eq(&last.resource, resource) && Arc::ptr_eq(&last.scope, scope);
        if !self.admitted.is_some_and(is_same) {
            set.admit(Key::of(stream_id(self.tenant, resource, scope).0 as u64), member, room)?;
            self.admitted = Some(series);
        }
        Ok(())
    }
}

/// Checks the resources of the log records or spans from `time_min_unix_nano` on, once for each run of rows that share one.
fn check_records<'a>(
    tenant: &'a Tenant,
    records: &'a Records,
    time_min_unix_nano: u64,
    Limited { set, room }: Limited<'_>,
    refusals: &mut Refusals<'a>,
) {
    let mut last = None;
    let mut cause = None;
    for (index, _) in
        records.event_times_unix_nano().enumerate().filter(|(_, time)| *time >= time_min_unix_nano)
    {
        let stream = records.stream(index);
        if last.replace(stream.id) != Some(stream.id) {
            let member = Member::of_stream(tenant, records.signal(), stream);
            let refusal = set.admit(Key::of(stream.id.0 as u64), member, &room).err();
            cause = refusal.map(|refusal| refusals.cause_of(Kind::Resources, member, refusal));
        }
        if let Some(cause) = cause {
            refusals.refuse(index, cause);
        }
    }
}
