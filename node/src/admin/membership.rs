//! Derives the problems and notes of the cluster status that concern nodes and the meta group.

use std::collections::BTreeMap;

use oteld_api::admin::MetaRole;
use oteld_cluster::state::{ClusterState, Node, NodeState};
use oteld_types::NodeId;

use super::verdict::ClusterReport;

/// Returns a message for each membership problem of the metadata Raft group.
pub(super) fn meta_problems(gathered: &ClusterReport) -> Vec<String> {
    let members = &gathered.meta.members;
    let voters = gathered.meta.voters().count();
    let away: Vec<&str> = members
        .iter()
        .filter(|member| member.role == MetaRole::Unreachable)
        .map(|member| &*member.node)
        .collect();
    let mut problems = Vec::new();
    if !away.is_empty() && 2 * away.len() >= voters {
        problems.push(format!(
            "the meta group has no majority: topology changes are blocked until enough of {} are restarted. If they are \
             permanently lost, see `otelctl cluster recover`",
            away.join(", ")
        ));
    }
    // A member with a wiped disk responds but cannot vote, and its new store cannot be registered without a majority.
    let has_new_store = |name: &&str| {
        gathered.state.node_by_name(name).is_some_and(|(id, node)| gathered.store_of(id) != node.replica)
    };
    let wiped: Vec<&str> = gathered.meta.voters().map(|member| &*member.node).filter(has_new_store).collect();
    if !wiped.is_empty() && 2 * (away.len() + wiped.len()) >= voters {
        problems.push(format!(
            "{} restarted with an empty store: if the Raft log was lost too, the meta group has no majority; see \
             `otelctl cluster recover`",
            wiped.join(", ")
        ));
    }
    problems.extend(away.iter().map(|node| format!("meta member {node} is unreachable")));
    let answers =
        gathered.state.nodes.iter().filter(|(id, node)| node.roles.meta && gathered.own.contains_key(id));
    // A wiped member is listed twice until its replacement votes.
    let is_voter = |name: &str| {
        let mut named = members.iter().filter(|member| member.node == name).peekable();
        named.peek().is_some() && named.all(|member| member.role != MetaRole::Learner)
    };
    let outside = answers.filter(|(_, node)| !is_voter(&node.name));
    problems.extend(outside.map(|(_, node)| format!("{} has not joined the meta group yet", node.name)));
    if voters == 2 && tolerates_a_failure(&gathered.state) {
        problems.push(
            "the meta group has two members and loses its majority if either fails: add a third node to `meta.members`"
                .to_owned(),
        );
    }
    problems
}

/// Returns whether shards are configured to stay writable when a node fails.
fn tolerates_a_failure(state: &ClusterState) -> bool {
    state.replication_factor() >= 3
}

/// Returns a message if storage nodes tier to different locations. Draining nodes are exempt, because draining is
/// the way to retire a location.
pub(super) fn object_store_mismatch(gathered: &ClusterReport) -> Option<String> {
    let mut names_by_url: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (id, node) in gathered.state.current_nodes().filter(|(_, node)| node.state == NodeState::Active) {
        let Some(url) = gathered.own.get(&id).and_then(|own| own.object_store_url.as_deref()) else {
            continue;
        };
        let url = if url.is_empty() { "none" } else { url.trim_end_matches('/') };
        names_by_url.entry(url).or_default().push(&node.name);
    }
    let groups: Vec<String> =
        names_by_url.iter().map(|(url, names)| format!("{url} on {}", names.join(", "))).collect();
    (groups.len() > 1).then(|| {
        format!(
            "storage nodes differ in `object_store.url` ({}): set the same URL on all of them",
            groups.join("; ")
        )
    })
}

/// Returns whether the cluster is fully redundant without the node: it is only a front, or it was drained.
pub(super) fn is_dispensable(state: &ClusterState, id: NodeId, node: &Node) -> bool {
    let is_drained = node.state == NodeState::Draining;
    (node.roles.is_stateless() || is_drained) && state.shards_of(id).next().is_none()
}

/// Returns the conditions that an operator should know of, but that do not make the cluster degraded.
pub(super) fn notes(gathered: &ClusterReport) -> Vec<String> {
    let state = &gathered.state;
    let mut notes = Vec::new();
    for (id, node) in state.current_nodes() {
        let Node { name, address, .. } = node;
        let is_empty = || state.shards_of(id).next().is_none();
        match node.state {
            _ if node.roles.is_stateless() && !gathered.own.contains_key(&id) => {
                notes.push(format!("front {name} at {address} is unreachable; it is removed after a minute without heartbeats"));
            }
            NodeState::Draining if is_empty() => notes.push(match gathered.meta.removal_warning(name) {
                Some(warning) => format!("{name} is drained, but {warning}"),
                None => format!(
                    "{name} is drained: run `otelctl node remove {name}`, or `otelctl node activate {name}` to use it again"
                ),
            }),
            NodeState::Down if is_empty() => notes.push(format!(
                "{name} was declared dead and its replicas were replaced: restart it, or run `otelctl node remove {name}`"
            )),
            _ => {}
        }
    }
    if gathered.meta.members.len() == 1 && tolerates_a_failure(state) {
        notes.push(
            "the meta group has one member: add two nodes to `meta.members` to tolerate its loss".to_owned(),
        );
    }
    let newest = state.current_nodes().map(|(_, node)| node.feature_level).max().unwrap_or(0);
    let older = state.current_nodes().filter(|(_, node)| node.feature_level < newest);
    let older = Vec::from_iter(older.map(|(_, node)| node.name.as_str())).join(", ");
    if !older.is_empty() {
        notes.push(format!("feature level {newest} is waiting for an upgrade of {older}; after that, no node can be downgraded"));
    }
    notes.extend(gathered.retention_waits.clone());
    let mut nodes_by_warning = std::collections::BTreeMap::<&str, Vec<&str>>::new();
    for own in gathered.own.values() {
        own.security_warnings
            .iter()
            .for_each(|warning| nodes_by_warning.entry(warning).or_default().push(&own.name));
    }
    notes.extend(
        nodes_by_warning
            .iter()
            .map(|(warning, nodes)| format!("security warning for {}: {warning}", nodes.join(", "))),
    );
    notes
}

#[cfg(test)]
mod tests {
    use oteld_api::admin::{MetaMember, Verdict};
    use oteld_cluster::state::Roles;
    use oteld_types::ReplicaId;

    use super::*;
    use crate::admin::verdict::cluster_status;
    use crate::admin::verdict::tests::cluster;
    use crate::peers::own_status::OwnStatus;

    fn member(id: u64) -> MetaMember {
        let node = format!("n{id}");
        let address = format!("n{id}:7070");
        MetaMember { node, address, last_log_index: None, role: MetaRole::Follower }
    }

    #[test]
    fn a_wiped_majority_of_meta_members_points_to_recovery() {
        let mut gathered = cluster(3, 3, 3);
        gathered.meta.members = (1..=3).map(member).collect();
        let wiped = |store| OwnStatus { replica: Some(ReplicaId(store)), ..OwnStatus::default() };
        gathered.own.insert(NodeId(3), wiped(33));
        assert!(meta_problems(&gathered).is_empty());
        gathered.own.insert(NodeId(2), wiped(22));
        let problems = meta_problems(&gathered).concat();
        assert!(problems.starts_with("n2, n3 ") && problems.contains("cluster recover"), "{problems}");
    }

    #[test]
    fn two_meta_members_degrade_a_fault_tolerant_cluster() {
        for (members, replicas, verdict, notes) in [
            (3, 3, Verdict::Healthy, 0),
            (2, 3, Verdict::Degraded, 0),
            (2, 2, Verdict::Healthy, 0),
            (1, 3, Verdict::Healthy, 1),
        ] {
            let mut gathered = cluster(3, replicas.into(), replicas);
            gathered.meta.members = (1..=members).map(member).collect();
            let status = cluster_status(&gathered);
            assert_eq!((status.verdict, status.notes.len()), (verdict, notes), "{status:?}");
        }
    }

    #[test]
    fn drained_meta_member_is_kept_if_the_group_needs_it() {
        for (members, expected) in [
            (3, "the meta group has 2 members and tolerates no failure"),
            (4, "run `otelctl node remove n4`"),
            (5, "the meta group has 4 members and tolerates the failure of only 1"),
        ] {
            let mut gathered = cluster(4, 3, 3);
            gathered.meta.members = [4, 1, 2, 3, 5].into_iter().take(members).map(member).collect();
            gathered.state.nodes.get_mut(&NodeId(4)).unwrap().state = NodeState::Draining;
            let notes = notes(&gathered).concat();
            assert!(notes.contains(expected), "{notes}");
            assert_eq!(gathered.meta.removal_warning("n9"), None);
        }
    }

    #[test]
    fn a_storage_node_with_another_object_store_is_named() {
        let reasons = |third: Option<&str>| {
            let mut gathered = cluster(3, 3, 3);
            for (own, url) in gathered.own.values_mut().zip([Some("s3://b/a"), Some("s3://b/a/"), third]) {
                own.object_store_url = url.map(str::to_owned);
            }
            cluster_status(&gathered).reasons.concat()
        };
        assert_eq!(reasons(Some("s3://b/a")), "");
        assert_eq!(reasons(None), "", "a node without the storage role reports no URL");
        assert!(reasons(Some("s3://b/x")).contains("s3://b/a on n1, n2; s3://b/x on n3"));
        assert!(reasons(Some("")).contains("none on n3"));
    }

    #[test]
    fn a_stopped_front_or_drained_node_is_only_a_note() {
        let front = Roles { front: true, ..Roles::default() };
        let storage = Roles { storage: true, ..Roles::default() };
        for (roles, state, verdict, notes) in [
            (front, NodeState::Active, Verdict::Healthy, 1),
            (storage, NodeState::Draining, Verdict::Healthy, 1),
            (storage, NodeState::Active, Verdict::Degraded, 0),
        ] {
            let mut gathered = cluster(4, 3, 3);
            gathered.own.remove(&NodeId(4));
            let node = gathered.state.nodes.get_mut(&NodeId(4)).unwrap();
            (node.roles, node.state) = (roles, state);
            let status = cluster_status(&gathered);
            assert_eq!((status.verdict, status.notes.len()), (verdict, notes), "{status:?}");
        }
    }
}
