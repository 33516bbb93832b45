//! The part of P6 checked from node samples: a shard's epoch never decreases on a node, each epoch has one
//! replica set, Raft terms never decrease, and the leaders of a term follow each other in one order.
//!
//! Changes between samples are not observed. A node's metadata copy may lag and may be older after a restart,
//! so epochs are compared only within one process lifetime. A member persists its term before voting, so
//! terms are compared across boots. Partitioned members can be in different terms and a node queries any
//! member it can reach, so terms are tracked per pair of querying node and responding member. Modeled on
//! etcd's revision checks.
//!
//! Unlike standard Raft, openraft orders leaders by term and then by node id. A candidate with a greater id can
//! therefore replace a leader within its term, after which the earlier leader cannot commit.

use std::collections::BTreeMap;

use super::words::seconds;
use super::{Guarantee, Violations};
use crate::history::event::Sample;

#[derive(Default)]
struct Node {
    boot: u32,
    /// Last observed epoch and observation time, by shard.
    epochs: BTreeMap<u32, (u64, u64)>,
    /// Last observed Raft term and observation time, by metadata Raft member.
    terms: BTreeMap<String, (u64, u64)>,
    /// The leaders in the order of their observation, by metadata Raft member and term.
    leaders: BTreeMap<(String, u64), Vec<String>>,
}

/// A value, with the node and time at which it was first observed.
struct Observation<T> {
    what: T,
    node: String,
    at_us: u64,
}

#[derive(Default)]
pub(crate) struct Epochs {
    nodes: BTreeMap<String, Node>,
    /// First observed replica set, by shard and epoch.
    sets: BTreeMap<(u32, u64), Observation<Vec<String>>>,
    /// The first member that changed from one leader to another, by term, earlier leader and later leader.
    successions: BTreeMap<(u64, String, String), Observation<String>>,
}

impl Epochs {
    pub(crate) fn sample(&mut self, sample: &Sample, found: &mut Violations) {
        let node = self.nodes.entry(sample.node.clone()).or_default();
        if node.boot != sample.boot {
            (node.boot, node.epochs) = (sample.boot, BTreeMap::new());
        }
        let at = seconds(sample.at_us);
        for (shard, now) in &sample.shards {
            let (epoch, at_us) = node.epochs.entry(*shard).or_insert((now.epoch, sample.at_us));
            if now.epoch < *epoch {
                let what = format!(
                    "{} was in epoch {epoch} of shard {shard} at {}, and is in epoch {} at {at}",
                    sample.node,
                    seconds(*at_us),
                    now.epoch
                );
                found.add(Guarantee::P6, sample.at_us, what, None);
            }
            (*epoch, *at_us) = (now.epoch, sample.at_us);
            one_set(&mut self.sets, (*shard, now.epoch), &now.set, sample, found);
        }
        self.term(sample, found);
        self.leader(sample, found);
    }

    fn term(&mut self, sample: &Sample, found: &mut Violations) {
        let term = sample.term;
        let at_us = sample.at_us;
        let Some(member) = &sample.seen_by else { return };

        // Members may be in different terms, so monotonicity is checked per member and observing node.
        let node = self.nodes.entry(sample.node.clone()).or_default();
        let (before, before_us) = node.terms.insert(member.clone(), (term, at_us)).unwrap_or((term, at_us));
        if term < before {
            let what = format!(
                "{member} was in term {before} of the meta group at {}, and is in term {term} at {}, as reported by {}",
                seconds(before_us),
                seconds(at_us),
                sample.node,
            );
            found.add(Guarantee::P6, at_us, what, None);
        }
    }

    /// Checks that all members see the leaders of a term in the same order.
    fn leader(&mut self, sample: &Sample, found: &mut Violations) {
        let (Some(member), Some(leader)) = (&sample.seen_by, &sample.leader) else { return };
        let Sample { term, at_us, .. } = *sample;
        let node = self.nodes.entry(sample.node.clone()).or_default();
        let seen = node.leaders.entry((member.clone(), term)).or_default();
        if seen.last() == Some(leader) {
            return;
        }
        for earlier in seen.iter().filter(|earlier| *earlier != leader) {
            if let Some(reverse) = self.successions.get(&(term, leader.clone(), earlier.clone())) {
                let what = format!(
                    "in term {term} of the meta group, {earlier} followed {leader} as the leader of {} at {}, as reported \
                     by {}, and {leader} followed {earlier} as the leader of {member} at {}, as reported by {}",
                    reverse.what,
                    seconds(reverse.at_us),
                    reverse.node,
                    seconds(at_us),
                    sample.node,
                );
                found.add(Guarantee::P6, at_us, what, None);
            }
            let observation = Observation { what: member.clone(), node: sample.node.clone(), at_us };
            self.successions.entry((term, earlier.clone(), leader.clone())).or_insert(observation);
        }
        seen.push(leader.clone());
    }
}

/// Checks that all samples report the same replica set, in any order, for an epoch of a shard.
fn one_set(
    sets: &mut BTreeMap<(u32, u64), Observation<Vec<String>>>,
    (shard, epoch): (u32, u64),
    set: &[String],
    sample: &Sample,
    found: &mut Violations,
) {
    let mut set = set.to_vec();
    set.sort_unstable();
    let node = sample.node.clone();
    let at_us = sample.at_us;
    let first = sets.entry((shard, epoch)).or_insert_with(|| Observation { what: set.clone(), node, at_us });
    if first.what != set {
        let what = format!(
            "epoch {epoch} of shard {shard} is {} for {} at {}, and {} for {} at {}",
            first.what.join("+"),
            first.node,
            seconds(first.at_us),
            set.join("+"),
            sample.node,
            seconds(at_us)
        );
        found.add(Guarantee::P6, at_us, what, None);
    }
}
