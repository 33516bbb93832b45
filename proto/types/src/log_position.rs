//! Positions in a replica's replication log (PROTOCOL, STATE).

use std::fmt;

use serde::{Deserialize, Serialize};

/// One run of a replica's process. The random nonce distinguishes two runs with the same counter, as when the
/// first crashed before serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boot {
    /// The boot number, starting at 1 and incremented on every start.
    pub counter: u64,
    pub nonce: u64,
}

/// A position in a replica's log: entry number `sequence`, counting from 1, of process run `boot`. Sequence 0
/// is the start of a run, and the default value precedes all positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The [`Boot::counter`] of the boot (process run) that committed this position.
    pub boot: u64,
    #[serde(rename = "n")]
    pub sequence: u64,
}

impl LogPosition {
    /// Returns the log prefix that ends at this position, given the `nonce` of its boot (process run).
    pub fn in_boot(self, nonce: u64) -> LogPrefix {
        LogPrefix { boot: self.boot, nonce, sequence: self.sequence }
    }
}

/// A prefix of a replica's log: all entries up to and including entry `sequence` of process run `boot`. The
/// default is the empty prefix.
///
/// The run's random `nonce` detects a log that was rolled back to an older copy and then continued under the
/// same boot number (PROTOCOL, LOSS).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct LogPrefix {
    /// The [`Boot::counter`] of the boot (process run) in which the prefix ends.
    pub boot: u64,
    /// The [`Boot::nonce`] of the boot (process run) in which the prefix ends.
    pub nonce: u64,
    #[serde(rename = "n")]
    pub sequence: u64,
}

impl LogPrefix {
    /// Returns the position at which the prefix ends.
    pub fn position(&self) -> LogPosition {
        LogPosition { boot: self.boot, sequence: self.sequence }
    }

    /// Returns true if this prefix includes `other`. Prefixes with the same boot number but different nonces
    /// belong to different logs, so neither covers the other.
    pub fn covers(&self, other: &LogPrefix) -> bool {
        self.boot > other.boot
            || (self.boot, self.nonce) == (other.boot, other.nonce) && self.sequence >= other.sequence
    }
}

impl fmt::Display for LogPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{} ({:016x})", self.boot, self.sequence, self.nonce)
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.boot, self.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(boot: u64, nonce: u64, sequence: u64) -> LogPrefix {
        LogPrefix { boot, nonce, sequence }
    }

    #[test]
    fn prefix_covers_earlier_positions_of_same_log() {
        for (one, other, covers) in [
            (prefix(2, 7, 3), prefix(2, 7, 3), true),
            (prefix(2, 7, 3), prefix(2, 7, 4), false),
            (prefix(2, 7, 3), prefix(1, 9, 100), true),
            (prefix(2, 7, 3), prefix(3, 9, 0), false),
            (prefix(2, 7, 3), prefix(2, 8, 1), false),
            (prefix(2, 7, 0), LogPrefix::default(), true),
            (LogPrefix::default(), LogPrefix::default(), true),
        ] {
            assert_eq!(one.covers(&other), covers, "{one} and {other}");
        }
    }
}
