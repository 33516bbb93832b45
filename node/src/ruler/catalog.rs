//! The rule groups of all tenants, decoded from the cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_cluster::state::RuleFiles;
use oteld_rules::Group;
use serde::{Deserialize, Serialize};
use tracing::error;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct GroupId {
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
pub(super) struct Catalog {
    pub source: RuleFiles,
    pub groups: BTreeMap<GroupId, Arc<Group>>,
    /// The tenant and the identity of every rule.
    pub rules: BTreeSet<(String, u64)>,
}

impl Catalog {
    pub(super) fn decode(source: RuleFiles) -> Self {
        let mut groups = BTreeMap::new();
        let mut rules = BTreeSet::new();
        for ((tenant, file), content) in &source {
            let decoded = oteld_rules::decode(content).inspect_err(
                |error| error!(%error, tenant, file, "cannot decode a rule file; load it again"),
            );
            for group in decoded.unwrap_or_default() {
                let id = GroupId { tenant: tenant.clone(), file: file.clone(), group: group.name.clone() };
                rules.extend(group.keyed_rules().map(|(key, _)| (tenant.clone(), key.identity())));
                groups.insert(id, Arc::new(group));
            }
        }
        Catalog { source, groups, rules }
    }

    /// Yields the groups of a tenant, sorted by file and name.
    pub(super) fn of_tenant(&self, tenant: &str) -> impl Iterator<Item = (&GroupId, &Arc<Group>)> {
        let first = GroupId { tenant: tenant.to_owned(), ..GroupId::default() };
        self.groups.range(first..).take_while(move |(id, _)| id.tenant == tenant)
    }
}
