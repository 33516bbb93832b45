//! Replication cursors: how much of each peer's log this replica has stored (PROTOCOL, STATE).

use std::collections::BTreeMap;

use oteld_types::{LogPrefix, ReplicaId, Shard};
use serde::{Deserialize, Serialize};

/// The cursors of a store, by peer and shard.
pub(crate) type Cursors = BTreeMap<ReplicaId, BTreeMap<Shard, Cursor>>;

/// How much of a peer's log this store has durably replicated for one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The configuration epoch at which this store joined the shard's replica set. If the store leaves and
    /// rejoins, older cursors are invalid: leaving deleted the shard's data (PROTOCOL, M5).
    pub since: u64,
    pub held: LogPrefix,
}

impl Cursor {
    /// Moves the cursor to `to` if `to` is further along in the peer's log, or dates from after this store
    /// rejoined the shard. Returns true if the cursor changed.
    pub(crate) fn advance(&mut self, to: Cursor) -> bool {
        let further = to.since > self.since
            || to.since == self.since && to.held != self.held && to.held.covers(&self.held);
        if further {
            *self = to;
        }
        further
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(boot: u64, nonce: u64, sequence: u64) -> LogPrefix {
        LogPrefix { boot, nonce, sequence }
    }

    #[test]
    fn cursor_is_monotonic_and_resets_on_rejoin() {
        let mut cursor = Cursor { since: 3, held: prefix(2, 7, 5) };
        assert!(!cursor.advance(Cursor { since: 3, held: prefix(2, 7, 4) }));
        assert!(!cursor.advance(Cursor { since: 2, held: prefix(9, 7, 9) }), "of an earlier membership");
        assert!(!cursor.advance(Cursor { since: 3, held: prefix(2, 8, 9) }), "of another log");
        assert!(cursor.advance(Cursor { since: 3, held: prefix(2, 7, 6) }));
        assert!(cursor.advance(Cursor { since: 5, held: prefix(1, 1, 1) }));
        assert_eq!(cursor, Cursor { since: 5, held: prefix(1, 1, 1) });
    }
}
