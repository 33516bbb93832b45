//! A front's copy of the latest state of every rule group, and the memory that their alerts take.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_rules::{GroupState, RuleKind};
use serde::{Deserialize, Serialize};

use super::Ruler;
use super::catalog::{Catalog, GroupId};

/// A state that is further in the future stems from a wrong clock, and must not block evaluation.
const CLOCK_SKEW_MS_MAX: i64 = 60_000;
/// How long the state of an unknown group is retained. It can arrive before the metadata that defines the group.
const ORPHAN_RETENTION_MS: i64 = 60_000;

/// A rule may take this many times the memory that remains for the other rules of its tenant.
const RULE_SHARES: usize = 4;

/// The state of a group, as fronts send it to each other.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Snapshot {
    pub id: GroupId,
    /// The name of the front that evaluated the group.
    pub evaluator: String,
    pub state: GroupState,
    /// Whether this process evaluated the group.
    #[serde(skip)]
    pub is_own: bool,
    /// The table's count of changes when the snapshot was stored.
    #[serde(skip)]
    pub sequence: u64,
    #[serde(skip)]
    pub stored_at_ms: i64,
}

impl Snapshot {
    pub(super) fn is_plausible(&self, now_ms: i64) -> bool {
        self.state.time_ms <= now_ms + CLOCK_SKEW_MS_MAX
    }
}

pub(super) struct StateTable {
    /// Distinguishes this table's sequence numbers from those before a restart.
    pub incarnation: u64,
    sequence: u64,
    snapshots: BTreeMap<GroupId, Arc<Snapshot>>,
    /// The groups that have a rule whose data is unavailable.
    outages: BTreeSet<GroupId>,
    /// The size of each group's alerts, including what its running evaluation has added, by tenant.
    alert_bytes: BTreeMap<String, BTreeMap<GroupId, usize>>,
    alert_bytes_max: usize,
}

impl StateTable {
    pub(super) fn new(incarnation: u64, alert_bytes_max: usize) -> Self {
        let (snapshots, outages, alert_bytes) = Default::default();
        StateTable { incarnation, sequence: 0, snapshots, outages, alert_bytes, alert_bytes_max }
    }

    /// Charges up to `wanted_bytes` of further alerts to a group until its next state is merged, and returns how many. Their
    /// rule has `held_bytes` already.
    ///
    /// A tenant may take as much as remains free, so one gets half of the limit, and some always remains for the next
    /// (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998). The rules of a tenant
    /// divide its share likewise, so that a storm leaves room for other alerts.
    pub(super) fn reserve(&mut self, id: &GroupId, held_bytes: usize, wanted_bytes: usize) -> usize {
        let tenant_bytes: usize = self.alert_bytes_of(&id.tenant).values().sum();
        let free = self.alert_bytes_max.saturating_sub(self.alert_bytes() + tenant_bytes) / 2;
        let granted = wanted_bytes.min((RULE_SHARES * free).saturating_sub(held_bytes) / (RULE_SHARES + 1));
        *self.alert_bytes_of(&id.tenant).entry(id.clone()).or_default() += granted;
        granted
    }

    pub(super) fn alert_bytes(&self) -> usize {
        self.alert_bytes.values().flat_map(BTreeMap::values).sum()
    }

    fn alert_bytes_of(&mut self, tenant: &str) -> &mut BTreeMap<GroupId, usize> {
        self.alert_bytes.entry(tenant.to_owned()).or_default()
    }

    pub(super) fn get(&self, id: &GroupId) -> Option<Arc<Snapshot>> {
        self.snapshots.get(id).cloned()
    }

    pub(super) fn has_outage(&self, tenant: &str) -> bool {
        self.outages.iter().any(|id| id.tenant == tenant)
    }

    /// Merges a snapshot with the known one. The later evaluation wins.
    pub(super) fn merge(&mut self, snapshot: Snapshot, now_ms: i64) {
        let id = snapshot.id.clone();
        let is_own = snapshot.is_own;
        if self.store(snapshot, now_ms) || is_own {
            let bytes = self.snapshots[&id].state.alert_bytes();
            self.alert_bytes_of(&id.tenant).insert(id.clone(), bytes);
        }
    }

    /// Returns whether the table has changed.
    fn store(&mut self, mut snapshot: Snapshot, now_ms: i64) -> bool {
        if let Some(mut other) = self.get(&snapshot.id) {
            let rank = |of: &Snapshot| (of.is_plausible(now_ms), of.state.time_ms, of.is_own);
            if rank(&other) > rank(&snapshot) {
                (snapshot, other) = (Snapshot::clone(&other), Arc::new(snapshot));
            }
            if other.is_plausible(now_ms) {
                snapshot.state.merge(&other.state);
            }
            // A duplicate must not count as a change, or two fronts would echo it forever.
            let known = &self.snapshots[&snapshot.id];
            if rank(known) == rank(&snapshot) && known.state.progress().eq(snapshot.state.progress()) {
                return false;
            }
        }
        self.sequence += 1;
        (snapshot.sequence, snapshot.stored_at_ms) = (self.sequence, now_ms);
        self.outages.remove(&snapshot.id);
        self.outages.extend(snapshot.state.has_outage().then(|| snapshot.id.clone()));
        self.snapshots.insert(snapshot.id.clone(), Arc::new(snapshot));
        true
    }

    /// Returns the snapshots that were stored after `sequence`, oldest first.
    pub(super) fn changes_after(&self, sequence: u64) -> Vec<Arc<Snapshot>> {
        let mut changes =
            Vec::from_iter(self.snapshots.values().filter(|of| of.sequence > sequence).cloned());
        changes.sort_by_key(|snapshot| snapshot.sequence);
        changes
    }

    /// Drops the alerts that have erased text.
    pub(super) fn erase(&mut self, catalog: &Catalog) {
        for (id, snapshot) in &mut self.snapshots {
            if let Some(erasures) = catalog.erasures.get(&id.tenant) {
                Arc::make_mut(snapshot).state.erase(erasures);
            }
        }
    }

    /// Discards the states of deleted groups.
    pub(super) fn retain(&mut self, catalog: &Catalog, now_ms: i64) {
        self.snapshots.retain(|id, of| {
            catalog.groups.contains_key(id) || now_ms - of.stored_at_ms < ORPHAN_RETENTION_MS
        });
        self.outages.retain(|id| self.snapshots.contains_key(id));
        self.alert_bytes.retain(|_, groups| {
            groups.retain(|id, _| self.snapshots.contains_key(id) || catalog.groups.contains_key(id));
            !groups.is_empty()
        });
    }
}

impl Ruler {
    /// Returns the name of each alerting rule of a tenant's users that has no state yet, as after a restart of all fronts.
    pub(crate) fn waiting_alerts(&self, tenant: &str) -> Vec<String> {
        let mut names = Vec::new();
        for (id, group) in self.catalog().of_tenant(tenant).filter(|(id, _)| !id.is_built_in()) {
            let snapshot = self.states.borrow().get(id).unwrap_or_default();
            let waiting = group.keyed_rules().filter(|(key, rule)| {
                rule.kind == RuleKind::Alerting && !snapshot.state.rules.contains_key(key)
            });
            names.extend(waiting.map(|(_, rule)| rule.name.clone()));
        }
        names
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// An operation reserves bytes for one of three groups of a tenant, or ends its evaluation without alerts.
        #[test]
        fn alerts_stay_within_the_limit_and_leave_space_for_others(
            operations in prop::collection::vec((0..4_usize, 0..3_usize, prop::option::weighted(0.9, 1..3000_usize)), 0..100),
        ) {
            const LIMIT: usize = 10_000;
            let mut table = StateTable::new(1, LIMIT);
            let mut model = [[0; 3]; 4];
            let id = |tenant: usize, group: usize| {
                GroupId { tenant: tenant.to_string(), file: String::new(), group: group.to_string() }
            };
            for (tenant, group, bytes) in operations {
                match bytes {
                    Some(bytes) => model[tenant][group] += table.reserve(&id(tenant, group), model[tenant][group], bytes),
                    None => {
                        table.merge(Snapshot { id: id(tenant, group), is_own: true, ..Snapshot::default() }, 0);
                        model[tenant][group] = 0;
                    }
                }
                let by_tenant = model.map(|groups| groups.iter().sum::<usize>());
                let total: usize = by_tenant.iter().sum();
                let active = by_tenant.iter().filter(|bytes| **bytes > 0).count();
                prop_assert_eq!(table.alert_bytes(), total);
                prop_assert!(by_tenant.iter().all(|bytes| *bytes <= LIMIT / 2));
                prop_assert!(model.as_flattened().iter().all(|bytes| *bytes <= LIMIT * 2 / 5));
                prop_assert!(LIMIT - total >= LIMIT >> active, "{:?}", by_tenant);
            }
        }
    }

    #[test]
    fn the_latest_plausible_evaluation_wins() {
        let mut table = StateTable::new(1, 0);
        let mut merge = |time_ms, is_own| {
            table.merge(
                Snapshot {
                    state: GroupState { time_ms, ..Default::default() },
                    is_own,
                    ..Default::default()
                },
                100,
            );
            table
                .get(&GroupId::default())
                .map(|known| (known.state.time_ms, known.is_own, known.sequence))
                .unwrap()
        };
        assert_eq!(merge(1_000_000, false), (1_000_000, false, 1));
        assert_eq!(merge(50, true), (50, true, 2));
        for outranked in [40, 50, 1_000_000] {
            assert_eq!(merge(outranked, false), (50, true, 2));
        }
        assert_eq!(merge(60, false), (60, false, 3));
    }
}
