//! The consistent-hash ring that ranks the storage nodes for each shard, and assigns background work to fronts.
//!
//! The ranking is a preference for planning. The shard map records where replicas are, so changing the ring
//! moves no data.

use std::hash::{Hash, Hasher};

use consistent_hash::{Node, RingHash, StaticHashRing};
use oteld_types::{NodeId, Shard};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

/// Number of hash ring positions per storage node. Few are needed, because placement balances load explicitly
/// instead of relying on an even ring.
const VIRTUAL_NODES: usize = 128;

/// A consistent-hash ring of nodes. Positions depend only on the node name, so a node that rejoins
/// with a new id keeps them.
#[derive(Debug)]
pub struct Ring(StaticHashRing<'static, NodeKey, (), Xxh3>);

impl Ring {
    pub fn new<'a>(nodes: impl Iterator<Item = (NodeId, &'a str)>) -> Self {
        let keys = nodes.map(|(node, name)| NodeKey { name_hash: xxh3_64(name.as_bytes()), node });
        Ring(StaticHashRing::new(Xxh3, keys.map(|key| Node::new(key).quantity(VIRTUAL_NODES))))
    }

    /// Returns the node that owns `hash`; `None` if the ring is empty.
    pub fn owner(&self, hash: u64) -> Option<NodeId> {
        self.0.calc_candidates(&hash.to_le()).next().map(|candidate| candidate.key.node)
    }

    /// Yields every node once, starting with the shard's most preferred one.
    pub(crate) fn ranking(&self, shard: Shard) -> impl Iterator<Item = NodeId> {
        self.0.calc_candidates(&shard.0.to_le()).map(|candidate| candidate.key.node)
    }
}

/// A node's key on the hash ring. Only the name is hashed; the id distinguishes nodes whose hashes collide.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NodeKey {
    name_hash: u64,
    node: NodeId,
}

impl Hash for NodeKey {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write(&self.name_hash.to_le_bytes());
    }
}

/// XXH3 over little-endian integers, so that rankings are the same on every platform.
#[derive(Debug)]
struct Xxh3;

impl RingHash for Xxh3 {
    fn hash_item<T: Hash>(&self, item: &T) -> u64 {
        let mut hasher = Xxh3Default::new();
        item.hash(&mut hasher);
        hasher.finish()
    }

    fn hash_vnode<K: Hash>(&self, key: &K, index: usize) -> u64 {
        self.hash_item(&(key, (index as u64).to_le()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rankings_are_stable_across_versions() {
        let ring = Ring::new((1..).map(NodeId).zip(["a", "b", "c", "d"]));
        let ranking = |shard| ring.ranking(Shard(shard)).map(|node| node.0).collect::<Vec<_>>();
        assert_eq!([0, 1, 4095].map(ranking), [[2, 3, 1, 4], [3, 2, 4, 1], [3, 1, 2, 4]]);
    }
}
