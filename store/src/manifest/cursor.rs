//! Replication cursors: how much of each peer's log this replica has stored (PROTOCOL, STATE).

use oteld_ids::LogPrefix;
use serde::{Deserialize, Serialize};

/// How much of a peer's log this store has durably replicated for one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cursor {
    /// The epoch at which this store became a replica of the shard. A cursor from an earlier membership is
    /// invalid, because that data was dropped (PROTOCOL, M5).
    pub since: u64,
    pub held: LogPrefix,
}

impl Cursor {
    /// Advances to `to` if it is further ahead or from a later membership. Returns true if the cursor
    /// changed.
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
    fn a_cursor_grows_within_a_membership_and_starts_again_with_the_next() {
        let mut cursor = Cursor { since: 3, held: prefix(2, 7, 5) };
        assert!(!cursor.advance(Cursor { since: 3, held: prefix(2, 7, 4) }));
        assert!(!cursor.advance(Cursor { since: 2, held: prefix(9, 7, 9) }), "of an earlier membership");
        assert!(!cursor.advance(Cursor { since: 3, held: prefix(2, 8, 9) }), "of another log");
        assert!(cursor.advance(Cursor { since: 3, held: prefix(2, 7, 6) }));
        assert!(cursor.advance(Cursor { since: 5, held: prefix(1, 1, 1) }));
        assert_eq!(cursor, Cursor { since: 5, held: prefix(1, 1, 1) });
    }
}
