//! Conversions between WAL positions and their protobuf messages.

use std::collections::BTreeMap;

use oteld_rpc::node::{FencedShard, LogPosition as WirePosition, ReplicaPosition};
use oteld_types::{LogPosition, LogPrefix, ReplicaId, Shard};

use crate::peers::envelope::{replica_bytes, replica_of};

/// Maps each replica of a moving shard to the end of its WAL when it stopped accepting writes of the old
/// epoch.
pub type Positions = BTreeMap<ReplicaId, LogPrefix>;

/// Converts a WAL position from its protobuf message.
pub fn position_from_wire(position: WirePosition) -> LogPosition {
    LogPosition { boot: position.boot, sequence: position.sequence }
}

pub fn to_wire(prefix: LogPrefix) -> WirePosition {
    WirePosition { boot: prefix.boot, sequence: prefix.sequence, nonce: prefix.nonce }
}

pub fn from_wire(prefix: WirePosition) -> LogPrefix {
    LogPrefix { boot: prefix.boot, nonce: prefix.nonce, sequence: prefix.sequence }
}

/// Converts to protobuf the WAL positions that a moving shard's new replicas must catch up to.
pub fn fenced_to_wire(shard: Shard, positions: &Positions) -> FencedShard {
    let position = |(replica, at): (&ReplicaId, &LogPrefix)| ReplicaPosition {
        replica: replica_bytes(*replica),
        position: Some(to_wire(*at)),
    };
    FencedShard { shard: shard.0, positions: positions.iter().map(position).collect() }
}

/// Parses the WAL positions that a moving shard's new replicas must catch up to. Malformed positions are
/// skipped.
pub fn fenced_from_wire(fenced: &FencedShard) -> Positions {
    let position = |at: &ReplicaPosition| Some((replica_of(&at.replica)?, from_wire(at.position?)));
    fenced.positions.iter().filter_map(position).collect()
}
