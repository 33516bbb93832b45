//! Finds the zones whose outage would cost a shard or the meta group its majority, although the cluster has other zones.

use std::collections::{BTreeMap, BTreeSet};

use super::verdict::ClusterReport;

/// Describes these zones for the cluster status. They are only notes, because a cluster with two zones cannot avoid them.
pub(super) fn notes(report: &ClusterReport) -> Vec<String> {
    let state = &report.state;
    let stateful = state.current_nodes().filter(|(_, node)| !node.roles.is_stateless());
    if BTreeSet::from_iter(stateful.filter_map(|(id, _)| state.zone_of(id))).len() < 2 {
        return Vec::new();
    }

    let mut shards_by_zone = BTreeMap::<&str, usize>::new();
    for shard in &state.shards {
        if let Some(zone) = majority_zone(shard.entry.old.iter().map(|member| state.zone_of(member.node))) {
            *shards_by_zone.entry(zone).or_default() += 1;
        }
    }
    let total = state.shards.len();
    let of_shards = shards_by_zone.iter().map(|(zone, shards)| {
        format!(
            "zone {zone} has a majority of the replicas of {shards} of {total} shards, which fail with it: spread the \
             storage nodes over three zones, and run `otelctl shards rebalance`"
        )
    });

    // A wiped member is listed twice until its replacement votes.
    let voters = BTreeSet::from_iter(report.meta.voters().map(|member| &member.node));
    let zones = voters.into_iter().map(|name| state.zone_of(state.node_by_name(name)?.0));
    let of_meta = majority_zone(zones).map(|zone| {
        format!("zone {zone} has a majority of the meta members, whose group fails with it: spread them over three zones")
    });
    of_shards.chain(of_meta).collect()
}

/// Returns the zone of more than half of the members of a group. A single member cannot be spread, so it has none.
fn majority_zone<'a>(zones: impl Iterator<Item = Option<&'a str>>) -> Option<&'a str> {
    let zones = Vec::from_iter(zones);
    let count = |zone: &str| zones.iter().filter(|other| **other == Some(zone)).count();
    zones.iter().flatten().copied().find(|zone| zones.len() > 1 && 2 * count(zone) > zones.len())
}

#[cfg(test)]
mod tests {
    use oteld_api::admin::{MetaMember, MetaRole, Verdict};

    use crate::admin::verdict::cluster_status;
    use crate::admin::verdict::tests::cluster;

    #[test]
    fn a_zone_with_a_majority_is_named_if_others_exist() {
        // The first three nodes hold the shards, and the last three are the meta members. `-` stands for no zone.
        for (zones, of_shards, of_meta) in [
            ("abca", false, false),
            ("aaaa", false, false),
            ("--ab", false, false),
            ("aabc", true, false),
            ("cbaa", false, true),
            ("aaab", true, true),
        ] {
            let mut report = cluster(4, 3, 3);
            for (node, zone) in report.state.nodes.values_mut().zip(zones.chars()) {
                node.zone = (zone != '-').then(|| zone.to_string());
            }
            let member = |id| MetaMember {
                node: format!("n{id}"),
                address: String::new(),
                last_log_index: None,
                role: MetaRole::Follower,
            };
            report.meta.members = (2..=4).map(member).collect();
            let status = cluster_status(&report);
            let has =
                |what: &str| status.notes.concat().contains(&format!("zone a has a majority of the {what}"));
            assert_eq!(
                [has("replicas of 2 of 2 shards"), has("meta members")],
                [of_shards, of_meta],
                "{zones}"
            );
            assert_eq!(status.notes.len(), usize::from(of_shards) + usize::from(of_meta), "{zones}");
            assert_eq!(status.verdict, Verdict::Healthy);
        }
    }
}
