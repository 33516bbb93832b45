//! Retention floors: the event times before which rows are expired. They come from the cluster metadata and
//! never decrease.

use std::collections::BTreeMap;

use oteld_columnar::model::{Signal, Tenant, Window};
use oteld_types::internal_tenant::find_floor;
use serde::{Deserialize, Serialize};

use crate::segment::SegmentError;
use crate::segment::open::OpenSegment;

/// Retention floors per signal and tenant, in Unix nanoseconds of event time. A missing floor is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floors {
    /// Default retention floors, for tenants without an entry in `own`.
    pub everyone: BTreeMap<Signal, u64>,
    /// Per-tenant retention floors. They override `everyone`, whether higher or lower. An internal tenant without
    /// an entry inherits one ([`find_floor`]).
    pub own: BTreeMap<Signal, BTreeMap<Tenant, u64>>,
    /// The cluster metadata version that these floors come from. Updates with an older version are ignored.
    pub version: u64,
}

impl Floors {
    /// Returns the event time, in Unix nanoseconds, before which a tenant's rows are expired.
    pub fn of(&self, signal: Signal, tenant: &Tenant) -> u64 {
        let own = self
            .own
            .get(&signal)
            .and_then(|tenants| find_floor(&tenant.0, |name| tenants.get(name).copied()));
        own.or(self.everyone.get(&signal).copied()).unwrap_or(0)
    }

    /// Returns the highest floor across tenants. No row at or after it has expired.
    pub(crate) fn highest(&self, signal: Signal) -> u64 {
        let own = self.own.get(&signal).into_iter().flat_map(BTreeMap::values);
        own.chain(self.everyone.get(&signal)).copied().max().unwrap_or(0)
    }

    /// Returns the lowest floor across tenants. Every row before it has expired.
    pub(crate) fn lowest(&self, signal: Signal) -> u64 {
        let own = self.own.get(&signal).into_iter().flat_map(BTreeMap::values).copied().min();
        let everyone = self.everyone.get(&signal).copied().unwrap_or(0);
        own.map_or(everyone, |own| own.min(everyone))
    }

    /// Returns whether these floors are at least `grace_nanos` past a segment, for all tenants that it is kept for. May block
    /// on I/O.
    pub(crate) fn have_passed(&self, segment: &OpenSegment, grace_nanos: u64) -> Result<bool, SegmentError> {
        let (signal, window) = segment.key();
        let end = window.end_unix_nano().saturating_add(grace_nanos);
        if segment.outlives_tenants() {
            return Ok(self.lowest(signal) >= end);
        }
        segment.has_live_tenant(|tenant| self.of(signal, tenant) < end).map(|is_live| !is_live)
    }

    /// Returns these floors, each rounded down to the start of a window.
    pub(crate) fn rounded_to_windows(&self) -> Floors {
        let mut rounded = self.clone();
        let all =
            rounded.own.values_mut().flat_map(BTreeMap::values_mut).chain(rounded.everyone.values_mut());
        all.for_each(|floor| *floor = Window::of(*floor).start_unix_nano());
        rounded
    }

    /// Applies `newer` without lowering any tenant's floor. Returns true if a floor changed.
    pub(crate) fn raise(&mut self, newer: &Floors) -> bool {
        if newer.version < self.version {
            return false;
        }
        let mut next = newer.clone();
        for (signal, floor) in &self.everyone {
            let raised = next.everyone.entry(*signal).or_default();
            *raised = (*floor).max(*raised);
        }
        for (signal, tenants) in &mut next.own {
            for (tenant, floor) in tenants {
                *floor = self.of(*signal, tenant).max(*floor);
            }
        }
        for (signal, tenants) in &self.own {
            for (tenant, floor) in tenants {
                // An internal tenant must not inherit a floor that this loop has preserved for its parent.
                let floor = newer.of(*signal, tenant).max(*floor);
                if next.of(*signal, tenant) != floor {
                    next.own.entry(*signal).or_default().insert(tenant.clone(), floor);
                }
            }
        }
        let changed = (&self.everyone, &self.own) != (&next.everyone, &next.own);
        if changed {
            *self = next;
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn floors(version: u64, everyone: u64, own: &[(&str, u64)]) -> Floors {
        let own = own.iter().map(|(tenant, floor)| (Tenant::new(tenant), *floor)).collect();
        Floors { everyone: [(Signal::Logs, everyone)].into(), own: [(Signal::Logs, own)].into(), version }
    }

    #[test]
    fn tenant_floor_is_monotonic_even_below_default() {
        let of = |floors: &Floors, tenant| floors.of(Signal::Logs, &Tenant::new(tenant));
        let mut known = Floors::default();
        assert!(known.raise(&floors(1, 10, &[("long", 5), ("short", 20)])));
        assert_eq!(["long", "short", "x"].map(|tenant| of(&known, tenant)), [5, 20, 10]);
        assert!(!known.raise(&floors(2, 10, &[("long", 4), ("short", 20)])), "a floor does not fall");
        assert!(known.raise(&floors(3, 30, &[("long", 5)])));
        assert_eq!(["long", "short", "x"].map(|tenant| of(&known, tenant)), [5, 30, 30]);
        assert!(!known.raise(&floors(2, 40, &[])), "an older version is ignored");
        assert!(known.raise(&floors(4, 30, &[])));
        assert_eq!(of(&known, "long"), 30, "the tenant's override was removed");
        assert!(known.raise(&floors(5, 31, &[("long", 30)])));
        assert_eq!(of(&known, "long"), 30);
    }

    #[test]
    fn rollups_inherit_the_floor_of_their_resolution() {
        let floors = floors(1, 30, &[("/rollups-1h", 5), ("a/rollups-1h", 7), ("b", 40)]);
        let tenants = ["a/rollups-1h", "b/rollups-1h", "b/rollups-5m", "a"];
        assert_eq!(tenants.map(|tenant| floors.of(Signal::Logs, &Tenant::new(tenant))), [7, 5, 30, 30]);
    }

    #[test]
    fn sampled_spans_survive_recovery_from_stale_metadata() {
        let mut known = floors(1, 10, &[("a", 90), ("a/sampled", 10)]);
        known.raise(&floors(2, 20, &[]));
        assert_eq!(["a", "a/sampled"].map(|tenant| known.of(Signal::Logs, &Tenant::new(tenant))), [90, 20]);
    }

    proptest! {
        #[test]
        fn floors_are_monotonic(
            states in prop::collection::vec((0u64..6, 0u64..9, prop::collection::vec((0u8..4, 0u64..9), 0..3)), 1..20)
        ) {
            let mut known = Floors::default();
            let tenants = ["a", "a/rollups-1h", "/rollups-1h", "a/sampled"];
            for (version, everyone, own) in states {
                let own: Vec<(&str, u64)> = own.iter().map(|(t, floor)| (tenants[*t as usize], *floor)).collect();
                let before = known.clone();
                known.raise(&floors(version, everyone, &own));
                for tenant in tenants.map(Tenant::new) {
                    let old = before.of(Signal::Logs, &tenant);
                    let new = known.of(Signal::Logs, &tenant);
                    prop_assert!(old <= new, "{tenant:?} fell from {old} to {new}");
                }
            }
        }
    }
}
