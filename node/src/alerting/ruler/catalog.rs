//! The rule groups, destinations, silences and erased texts of all tenants, decoded from the cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_api::rules::CONSOLE_FILE_PREFIX;
use oteld_cluster::state::{
    AlertingItem, AlertingItems, AlertingKey, AlertingKind, ClusterState, Feature, RuleFiles,
};
use oteld_query::promql::copies::{CopySelection, Holder};
use oteld_rules::notification::{Policy, Route, Silence};
use oteld_rules::{Erasure, Erasures, Group, HEALTH_GROUPS, Rule, RuleKind, anomaly_group, health_groups};
use oteld_types::tombstone::Tombstone;
use serde::{Deserialize, Serialize};
use tracing::error;
use xxhash_rust::xxh3::xxh3_64;

use crate::edit::version_of;

/// Stands for the file of the groups that oteld adds by itself.
const BUILT_IN_FILE: &str = "(built in)";

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct GroupId {
    pub tenant: String,
    pub file: String,
    pub group: String,
}

impl GroupId {
    /// Determines the group's owner and its evaluation times, so all versions must compute the same value.
    pub(super) fn stable_hash(&self) -> u64 {
        xxh3_64(format!("{}\0{}\0{}", self.tenant, self.file, self.group).as_bytes())
    }

    pub(super) fn is_built_in(&self) -> bool {
        self.file == BUILT_IN_FILE
    }

    pub(super) fn is_health(&self) -> bool {
        self.is_built_in() && HEALTH_GROUPS.contains(&self.group.as_str())
    }
}

#[derive(Default)]
pub(crate) struct Catalog {
    rule_files: RuleFiles,
    alerting_items: AlertingItems,
    has_health_groups: bool,
    pub(super) groups: BTreeMap<GroupId, Arc<Group>>,
    /// The tenant and the identity of every rule.
    pub(super) rules: BTreeSet<(String, u64)>,
    /// By tenant and metric, the recording rules as their groups and indexes.
    recorders: BTreeMap<(String, String), Vec<(GroupId, usize)>>,
    /// By tenant.
    pub(super) policies: BTreeMap<String, Arc<Policy>>,
    pub(super) erasures: BTreeMap<String, Erasures>,
    /// The greatest id of the tombstones from which `erasures` stem; 0 if there is none.
    pub(super) erasure_id: u64,
}

impl Catalog {
    /// `interval_ms` is the default interval of a group.
    pub(super) fn decode(metadata: &ClusterState, interval_ms: i64) -> Self {
        let mut catalog = Catalog {
            rule_files: metadata.rule_files.clone(),
            alerting_items: metadata.alerting_items.clone(),
            has_health_groups: metadata.supports(Feature::AlertGuarantee),
            policies: decode_policies(&metadata.alerting_items),
            ..Catalog::default()
        };
        for ((tenant, file), content) in &metadata.rule_files {
            let decoded = oteld_rules::decode(content).inspect_err(
                |error| error!(%error, tenant, file, "cannot decode a rule file; load it again"),
            );
            decoded.into_iter().flatten().for_each(|group| catalog.add(tenant, file, group));
        }
        for tombstone in erasures_of_alerts(metadata) {
            catalog.add_erasure(tombstone);
        }
        for tenant in BTreeSet::from_iter(metadata.rule_files.keys().map(|(tenant, _)| tenant)) {
            if let Some(group) = anomaly_group(catalog.of_tenant(tenant).map(|(_, group)| &**group)) {
                catalog.add(tenant, BUILT_IN_FILE, group);
            }
        }
        let with_destinations =
            metadata.alerting_items.keys().filter(|key| key.kind == AlertingKind::Destination);
        let with_rules = metadata.rule_files.keys().map(|(tenant, _)| tenant);
        for tenant in BTreeSet::from_iter(with_destinations.map(|key| &key.tenant).chain(with_rules)) {
            if catalog.has_health_groups {
                health_groups(interval_ms)
                    .into_iter()
                    .for_each(|group| catalog.add(tenant, BUILT_IN_FILE, group));
            }
        }
        catalog
    }

    fn add(&mut self, tenant: &str, file: &str, group: Group) {
        let id = GroupId { tenant: tenant.to_owned(), file: file.to_owned(), group: group.name.clone() };
        self.rules.extend(group.keyed_rules().map(|(key, _)| (tenant.to_owned(), key.identity())));
        for (index, rule) in
            group.rules.iter().enumerate().filter(|(_, rule)| rule.kind == RuleKind::Recording)
        {
            self.recorders
                .entry((tenant.to_owned(), rule.name.clone()))
                .or_default()
                .push((id.clone(), index));
        }
        self.groups.insert(id, Arc::new(group));
    }

    fn add_erasure(&mut self, Tombstone { id, created_unix_nano, deletion, .. }: &Tombstone) {
        let erasure = Erasure {
            until_ms: (deletion.time_unix_nano.end / 1_000_000) as i64,
            deleted_at_ms: (created_unix_nano / 1_000_000) as i64,
        };
        let copies = CopySelection::of_deletion(deletion).filter(|copies| copies.holder == Holder::Rules);
        let hashes = copies.into_iter().flat_map(|copies| copies.hashes);
        self.erasures.entry(deletion.tenant.clone()).or_default().add(hashes, erasure);
        // Their annotations can quote the rows too.
        for (reader, _) in
            self.groups.iter().filter(|(_, group)| group.source_tenants.contains(&deletion.tenant))
        {
            self.erasures.entry(reader.tenant.clone()).or_default().add([], erasure);
        }
        self.erasure_id = *id;
    }

    /// Returns whether `metadata` would give the same catalog.
    pub(super) fn is_of(&self, metadata: &ClusterState) -> bool {
        self.rule_files == metadata.rule_files
            && self.alerting_items == metadata.alerting_items
            && self.has_health_groups == metadata.supports(Feature::AlertGuarantee)
            && self.erasure_id == erasures_of_alerts(metadata).next_back().map_or(0, |tombstone| tombstone.id)
    }

    pub(crate) fn policy(&self, tenant: &str) -> Arc<Policy> {
        self.policies.get(tenant).cloned().unwrap_or_default()
    }

    /// Returns the version of a group that users can edit.
    pub(crate) fn version(&self, GroupId { tenant, file, .. }: &GroupId) -> Option<String> {
        let content = self.rule_files.get(&(tenant.clone(), file.clone()))?;
        file.starts_with(CONSOLE_FILE_PREFIX).then(|| version_of(content))
    }

    /// Returns the stored form of a destination.
    pub(super) fn destination(&self, tenant: &str, name: &str) -> Option<&AlertingItem> {
        let key =
            AlertingKey { tenant: tenant.to_owned(), kind: AlertingKind::Destination, name: name.to_owned() };
        self.alerting_items.get(&key)
    }

    pub(super) fn has_destinations(&self) -> bool {
        self.policies.values().any(|policy| !policy.routes.is_empty())
    }

    /// Yields the rules of a tenant that record `metric`, each with its group.
    pub(super) fn recorders(
        &self,
        tenant: &str,
        metric: &str,
    ) -> impl Iterator<Item = (&GroupId, &Group, &Rule)> {
        let found = self.recorders.get(&(tenant.to_owned(), metric.to_owned())).into_iter().flatten();
        found.map(|(id, index)| (id, &*self.groups[id], &self.groups[id].rules[*index]))
    }

    /// Yields the groups of a tenant, sorted by file and name.
    pub(crate) fn of_tenant(&self, tenant: &str) -> impl Iterator<Item = (&GroupId, &Arc<Group>)> {
        let first = GroupId { tenant: tenant.to_owned(), ..GroupId::default() };
        self.groups.range(first..).take_while(move |(id, _)| id.tenant == tenant)
    }
}

/// Yields the tombstones that can erase text from alerts. A lifted one still applies to the ledger of a front that was down.
fn erasures_of_alerts(metadata: &ClusterState) -> impl DoubleEndedIterator<Item = &Tombstone> {
    metadata.tombstones.list.iter().filter(|of| of.deletion.is_request())
}

fn decode_policies(items: &AlertingItems) -> BTreeMap<String, Arc<Policy>> {
    let mut policies = BTreeMap::<String, Policy>::new();
    for (AlertingKey { tenant, kind, name }, item) in items {
        let Policy { routes, silences } = policies.entry(tenant.clone()).or_default();
        let decoded = match kind {
            AlertingKind::Destination => {
                Route::decode(&item.0).map(|route| _ = routes.insert(name.clone(), route))
            }
            AlertingKind::Silence => {
                Silence::decode(&item.0).map(|silence| _ = silences.insert(name.clone(), silence))
            }
        };
        if let Err(error) = decoded {
            error!(%error, tenant, name, "cannot decode a {}; create it again", kind.name());
        }
    }
    policies.into_iter().map(|(tenant, policy)| (tenant, Arc::new(policy))).collect()
}
