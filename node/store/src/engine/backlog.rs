//! The backlogs of a store: the background work that is due, and for how long.

use serde::{Deserialize, Serialize};

/// A kind of work that a store does in the background.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackgroundWork {
    /// Writes frozen memtables as segments.
    Flush,
    /// Merges and compresses segments.
    Compaction,
    /// Moves cold segments to the object store.
    Tiering,
    /// Deletes expired segments, and rewrites those with expired tenants, dropped shards or deleted rows.
    Retention,
}

impl BackgroundWork {
    pub const ALL: [Self; 4] = [Self::Flush, Self::Compaction, Self::Tiering, Self::Retention];

    pub fn name(self) -> &'static str {
        match self {
            Self::Flush => "flush",
            Self::Compaction => "compaction",
            Self::Tiering => "tiering",
            Self::Retention => "retention",
        }
    }
}

/// The work of one kind that is due or running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The number of input segments, or of frozen memtables.
    pub segments: u64,
    pub bytes: u64,
    /// How long the oldest input has been due; 0 if there is none.
    pub age_seconds: u64,
}
