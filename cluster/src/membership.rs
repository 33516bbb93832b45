//! Pure decision logic for meta group membership: bootstrapping, joining and promotion to voter.

use std::collections::{BTreeMap, BTreeSet};

use oteld_types::{Incarnation, MetaId};
use serde::{Deserialize, Serialize};

/// A member's record in the Raft membership. It includes the random id (incarnation) of the member's data
/// directory, so a node with a wiped disk counts as a different member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaNode {
    pub name: String,
    /// The member's RPC address, as `host:port`.
    pub address: String,
    pub incarnation: Incarnation,
}

/// A configured founding member of the meta group. The founders form the group at first startup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Founder {
    pub name: String,
    pub address: String,
}

/// A founding member's response to a bootstrap probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub incarnation: Incarnation,
    /// Raft membership known to the probed node; empty if it is uninitialized or still starting.
    pub members: BTreeMap<MetaId, MetaNode>,
    /// Whether the probed node has a Raft member id or has written to its Raft log. Either proves that a Raft
    /// group already exists, even if `members` is empty.
    pub used: bool,
}

/// The next bootstrap action of a meta node that has no member id yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Probe again later, for the given reason.
    Wait(String),
    /// Initialise the group with exactly these members.
    Form(BTreeMap<MetaId, MetaNode>),
    /// This node is already a member of the group: start Raft with the given member id.
    Start(MetaId),
    /// A Raft group exists and this node is not a member: request a member id from it.
    Join,
}

/// Decides the next bootstrap action of a meta node without a member id. `founders` must be the same on every
/// node. `probes` holds the probe responses by node name, including the local node's.
///
/// The group is formed exactly once: by the founder whose name sorts first, and only if every founder
/// responds and none has ever been in a group. A founder that lost its disk has a new incarnation and joins
/// under a new id. If all founders lose their disks, they form a different cluster.
pub fn first_step(
    name: &str,
    incarnation: Incarnation,
    founders: &[Founder],
    probes: &BTreeMap<String, Probe>,
) -> Step {
    let mut formed = probes.values().filter(|probe| !probe.members.is_empty()).peekable();
    if formed.peek().is_some() {
        let mut known = formed.flat_map(|probe| &probe.members);
        let me = known.find(|(_, node)| node.incarnation == incarnation);
        return me.map_or(Step::Join, |(id, _)| Step::Start(*id));
    }
    if let Some((used, _)) = probes.iter().find(|(_, probe)| probe.used) {
        return Step::Wait(format!("{used} belongs to an existing meta group but is still starting"));
    }
    let founders: BTreeSet<&Founder> = founders.iter().collect();
    let Some(first) = founders.first() else {
        return Step::Wait("no meta members are configured".to_owned());
    };
    if first.name != name {
        return Step::Wait(format!("{} has not formed the metadata Raft group yet", first.name));
    }
    let mut members = BTreeMap::new();
    for (id, founder) in (1..).map(MetaId).zip(founders) {
        let Some(probe) = probes.get(&founder.name) else {
            return Step::Wait(format!("{} is unreachable at {}", founder.name, founder.address));
        };
        let name = founder.name.clone();
        let address = founder.address.clone();
        members.insert(id, MetaNode { name, address, incarnation: probe.incarnation });
    }
    Step::Form(members)
}

/// Returns the Raft members to remove: those whose node left the cluster, and those replaced by a newer
/// member with the same node name. A replaced voter stays until its replacement is a voter.
pub fn leaving(
    voters: &BTreeSet<MetaId>,
    nodes: &BTreeMap<MetaId, MetaNode>,
    removed_names: &BTreeSet<&str>,
) -> BTreeSet<MetaId> {
    let replaced = |(id, node): &(&MetaId, &MetaNode)| {
        removed_names.contains(node.name.as_str())
            || nodes.iter().any(|(other, known)| {
                let replaces = voters.contains(other) || !voters.contains(*id);
                other > *id && known.name == node.name && replaces
            })
    };
    nodes.iter().filter(replaced).map(|(id, _)| *id).collect()
}

/// Returns the desired voter set: the current voters plus caught-up learners, minus the [`leaving`] members.
/// `None` if that set is unchanged or empty.
pub fn next_voters(
    voters: &BTreeSet<MetaId>,
    nodes: &BTreeMap<MetaId, MetaNode>,
    caught_up: &BTreeSet<MetaId>,
    removed_names: &BTreeSet<&str>,
) -> Option<BTreeSet<MetaId>> {
    let mut next: BTreeSet<MetaId> = voters.clone();
    next.extend(nodes.keys().filter(|id| caught_up.contains(id)));
    let leaving = leaving(&next, nodes, removed_names);
    next.retain(|id| !leaving.contains(id));
    (next != *voters && !next.is_empty()).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn founders() -> Vec<Founder> {
        let founder = |name: &str| Founder { name: name.to_owned(), address: format!("{name}:7070") };
        vec![founder("b"), founder("a"), founder("c")]
    }

    fn probe(incarnation: u128) -> Probe {
        Probe { incarnation: Incarnation(incarnation), members: BTreeMap::new(), used: false }
    }

    fn node(name: &str, incarnation: u128) -> MetaNode {
        let address = format!("{name}:7070");
        MetaNode { name: name.to_owned(), address, incarnation: Incarnation(incarnation) }
    }

    fn probes(list: Vec<(&str, Probe)>) -> BTreeMap<String, Probe> {
        list.into_iter().map(|(name, probe)| (name.to_owned(), probe)).collect()
    }

    #[test]
    fn only_first_founder_bootstraps_and_needs_all_founders() {
        let all = probes(vec![("a", probe(1)), ("b", probe(2)), ("c", probe(3))]);
        let two = probes(vec![("a", probe(1)), ("c", probe(3))]);
        let members = [(MetaId(1), node("a", 1)), (MetaId(2), node("b", 2)), (MetaId(3), node("c", 3))];
        let step = first_step("a", Incarnation(1), &founders(), &all);
        assert_eq!(step, Step::Form(members.into_iter().collect()));
        assert!(matches!(first_step("b", Incarnation(2), &founders(), &all), Step::Wait(_)));
        assert!(matches!(first_step("a", Incarnation(1), &founders(), &two), Step::Wait(_)));
        assert!(matches!(first_step("d", Incarnation(4), &founders(), &all), Step::Wait(_)));
    }

    #[test]
    fn existing_group_is_joined_not_bootstrapped() {
        let formed: BTreeMap<MetaId, MetaNode> =
            [(MetaId(1), node("a", 1)), (MetaId(2), node("b", 2)), (MetaId(3), node("c", 3))].into();
        let b = Probe { incarnation: Incarnation(2), members: formed, used: true };
        let answers = probes(vec![("a", probe(9)), ("b", b), ("c", probe(3))]);
        assert_eq!(first_step("c", Incarnation(3), &founders(), &answers), Step::Start(MetaId(3)));
        assert_eq!(first_step("a", Incarnation(9), &founders(), &answers), Step::Join, "a lost its disk");
        assert_eq!(first_step("d", Incarnation(7), &founders(), &answers), Step::Join);
    }

    #[test]
    fn a_restarting_founder_prevents_a_second_bootstrap() {
        let starting = Probe { used: true, ..probe(2) };
        let answers = probes(vec![("a", probe(9)), ("b", starting), ("c", probe(3))]);
        let step = first_step("a", Incarnation(9), &founders(), &answers);
        assert!(matches!(step, Step::Wait(_)), "{step:?} under ids that b voted under");
    }

    #[test]
    fn a_new_directory_replaces_the_old_one_of_its_name() {
        let nodes: BTreeMap<MetaId, MetaNode> = [
            (MetaId(1), node("a", 1)),
            (MetaId(2), node("b", 2)),
            (MetaId(3), node("c", 3)),
            (MetaId(4), node("a", 9)),
        ]
        .into();
        let ids = |ids: &[u64]| ids.iter().copied().map(MetaId).collect::<BTreeSet<_>>();
        let voters = ids(&[1, 2, 3]);
        let none = BTreeSet::new();
        assert_eq!(next_voters(&voters, &nodes, &ids(&[]), &none), None, "not before it has caught up");
        assert_eq!(leaving(&voters, &nodes, &none), ids(&[]));
        assert_eq!(next_voters(&voters, &nodes, &ids(&[4]), &none), Some(ids(&[2, 3, 4])));
        assert_eq!(leaving(&ids(&[2, 3, 4]), &nodes, &none), ids(&[1]));
        let caught_up = ids(&[1, 4]);
        assert_eq!(next_voters(&ids(&[2, 3, 4]), &nodes, &caught_up, &none), None, "the old one stays out");
    }

    #[test]
    fn removed_node_stops_voting_unless_last_voter() {
        let nodes: BTreeMap<MetaId, MetaNode> = [(MetaId(1), node("a", 1)), (MetaId(2), node("b", 2))].into();
        let all: BTreeSet<MetaId> = nodes.keys().copied().collect();
        let next = next_voters(&all, &nodes, &all, &["b"].into());
        assert_eq!(next, Some([MetaId(1)].into()));
        assert_eq!(next_voters(&all, &nodes, &all, &["a", "b"].into()), None);
    }
}
