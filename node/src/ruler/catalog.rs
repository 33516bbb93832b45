//! The rule groups, destinations and silences of all tenants, decoded from the cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_cluster::state::{AlertingItems, AlertingKey, AlertingKind, ClusterState, RuleFiles};
use oteld_rules::notification::{Policy, Route, Silence};
use oteld_rules::{Group, anomaly_group};
use serde::{Deserialize, Serialize};
use tracing::error;
use xxhash_rust::xxh3::xxh3_64;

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
}

#[derive(Default)]
pub(crate) struct Catalog {
    rule_files: RuleFiles,
    alerting_items: AlertingItems,
    pub(super) groups: BTreeMap<GroupId, Arc<Group>>,
    /// The tenant and the identity of every rule.
    pub(super) rules: BTreeSet<(String, u64)>,
    /// By tenant.
    pub(super) policies: BTreeMap<String, Arc<Policy>>,
}

impl Catalog {
    pub(super) fn decode(metadata: &ClusterState) -> Self {
        let mut catalog = Catalog {
            rule_files: metadata.rule_files.clone(),
            alerting_items: metadata.alerting_items.clone(),
            policies: decode_policies(&metadata.alerting_items),
            ..Catalog::default()
        };
        for ((tenant, file), content) in &metadata.rule_files {
            let decoded = oteld_rules::decode(content).inspect_err(
                |error| error!(%error, tenant, file, "cannot decode a rule file; load it again"),
            );
            decoded.into_iter().flatten().for_each(|group| catalog.add(tenant, file, group));
        }
        for tenant in BTreeSet::from_iter(metadata.rule_files.keys().map(|(tenant, _)| tenant)) {
            if let Some(group) = anomaly_group(catalog.of_tenant(tenant).map(|(_, group)| &**group)) {
                catalog.add(tenant, BUILT_IN_FILE, group);
            }
        }
        catalog
    }

    fn add(&mut self, tenant: &str, file: &str, group: Group) {
        let id = GroupId { tenant: tenant.to_owned(), file: file.to_owned(), group: group.name.clone() };
        self.rules.extend(group.keyed_rules().map(|(key, _)| (tenant.to_owned(), key.identity())));
        self.groups.insert(id, Arc::new(group));
    }

    /// Returns whether `metadata` would give the same catalog.
    pub(super) fn is_of(&self, metadata: &ClusterState) -> bool {
        self.rule_files == metadata.rule_files && self.alerting_items == metadata.alerting_items
    }

    pub(crate) fn policy(&self, tenant: &str) -> Arc<Policy> {
        self.policies.get(tenant).cloned().unwrap_or_default()
    }

    pub(super) fn has_destinations(&self) -> bool {
        self.policies.values().any(|policy| !policy.routes.is_empty())
    }

    /// Yields the groups of a tenant, sorted by file and name.
    pub(crate) fn of_tenant(&self, tenant: &str) -> impl Iterator<Item = (&GroupId, &Arc<Group>)> {
        let first = GroupId { tenant: tenant.to_owned(), ..GroupId::default() };
        self.groups.range(first..).take_while(move |(id, _)| id.tenant == tenant)
    }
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
