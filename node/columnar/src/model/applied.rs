//! Tracks the shards that a write request has been applied to, for deduplicating retries.

use std::collections::BTreeSet;

use oteld_types::Shard;

/// The body digests applied under one request id, each with its shards. There is usually one. There can be
/// several if a client reuses an idempotency key and different replicas accept different bodies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedBodies(Vec<(u64, ShardSet)>);

/// A set of shards: a bitmask for shards 0 to 63, and a `BTreeSet` for the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ShardSet {
    mask: u64,
    more: BTreeSet<Shard>,
}

impl AppliedBodies {
    /// Records that the request body with `digest` has been applied to `shard`.
    pub fn insert(&mut self, digest: u64, shard: Shard) {
        let place = self.0.iter().position(|(known, _)| *known == digest).unwrap_or_else(|| {
            self.0.push((digest, ShardSet::default()));
            self.0.len() - 1
        });
        self.0[place].1.insert(shard);
    }

    /// Returns whether the request body with `digest` has been applied to `shard`.
    pub fn has(&self, digest: u64, shard: Shard) -> bool {
        self.0.iter().any(|(known, shards)| *known == digest && shards.contains(shard))
    }

    /// Iterates over the digests of the applied bodies.
    pub fn digests(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|(digest, _)| *digest)
    }

    /// Returns whether a body with a different digest has been applied under this request id.
    pub fn has_other(&self, digest: u64) -> bool {
        self.0.iter().any(|(known, _)| *known != digest)
    }
}

impl ShardSet {
    fn insert(&mut self, shard: Shard) {
        if shard.0 < 64 {
            self.mask |= 1 << shard.0;
        } else {
            self.more.insert(shard);
        }
    }

    fn contains(&self, shard: Shard) -> bool {
        if shard.0 < 64 { self.mask & (1 << shard.0) != 0 } else { self.more.contains(&shard) }
    }
}
