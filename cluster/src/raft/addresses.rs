//! Chooses between a member's address in the Raft membership and its configured address. If all members
//! change address at once, they must reconnect before they can record the change. Trying a wrong address is
//! harmless because every request carries the target's member id and incarnation.

use std::collections::BTreeMap;

use oteld_types::MetaId;
use parking_lot::Mutex;

use crate::membership::{Founder, MetaNode};

/// Chooses the address to dial for each Raft member. After a failure, it switches between the address in the
/// Raft membership and the one in the configuration.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    /// Configured member addresses, by node name.
    configured: BTreeMap<String, String>,
    /// Address to try next for each member; absent if it is the one recorded in the Raft membership.
    next: Mutex<BTreeMap<MetaId, String>>,
}

impl Addresses {
    pub(crate) fn new(members: &[Founder]) -> Self {
        let configured = members.iter().map(|member| (member.name.clone(), member.address.clone())).collect();
        Addresses { configured, next: Mutex::default() }
    }

    /// Starts an attempt to reach a member. It counts as failed unless [`Attempt::succeeded`] is called.
    pub(crate) fn attempt<'a>(&'a self, target: MetaId, node: &'a MetaNode) -> Attempt<'a> {
        let known = self.next.lock().get(&target).cloned();
        let configured = self.configured.get(&node.name);
        let address = known.filter(|known| Some(known) == configured).unwrap_or_else(|| node.address.clone());
        Attempt { addresses: self, target, node, address, answered: false }
    }

    /// Records a failure to reach a Raft member at `address`. The next attempt uses its alternative address,
    /// if any.
    fn failed(&self, target: MetaId, node: &MetaNode, address: &str) {
        let mut next = self.next.lock();
        match self.configured.get(&node.name) {
            Some(configured) if address == node.address => next.insert(target, configured.clone()),
            _ => next.remove(&target),
        };
    }
}

/// An in-flight attempt to reach a member. Dropping it, for example on timeout, records a failure.
pub(crate) struct Attempt<'a> {
    addresses: &'a Addresses,
    target: MetaId,
    node: &'a MetaNode,
    pub(crate) address: String,
    answered: bool,
}

impl Attempt<'_> {
    /// Records that the member responded at this address.
    pub(crate) fn succeeded(mut self) {
        self.answered = true;
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.answered {
            self.addresses.failed(self.target, self.node, &self.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::Incarnation;

    use super::*;

    #[test]
    fn the_two_addresses_alternate_until_one_responds() {
        let founder = Founder { name: "a".into(), address: "new:1".into() };
        let addresses = Addresses::new(&[founder]);
        let node = |name: &str| MetaNode {
            name: name.into(),
            address: "old:1".into(),
            incarnation: Incarnation::default(),
        };
        let a = node("a");
        let other = node("other");
        let fail = |id, node| addresses.attempt(MetaId(id), node).address.clone();
        assert_eq!([fail(1, &a), fail(1, &a), fail(1, &a)], ["old:1", "new:1", "old:1"]);
        for _ in 0..2 {
            let attempt = addresses.attempt(MetaId(1), &a);
            assert_eq!(attempt.address, "new:1");
            attempt.succeeded();
        }
        assert_eq!([fail(2, &other), fail(2, &other)], ["old:1", "old:1"], "it is not configured");
    }
}
