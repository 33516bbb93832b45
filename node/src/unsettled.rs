//! Marks the deletions whose writes in flight and service statistics are outstanding (`docs/design/retention.md`).
//!
//! A mark is a named setting in the metadata. It is committed together with its tombstone.

use std::ops::Range;

use oteld_cluster::command::Command;
use oteld_cluster::state::ClusterState;
use oteld_types::tombstone::{Deletion, Tombstone};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The prefix of the names of the marks.
pub(crate) const PREFIX: &str = "unsettled.";

/// The id of a tombstone is not known before its commit.
fn name(deletion: &Deletion, created_unix_nano: u64) -> String {
    let Deletion { tenant, signal, query, time_unix_nano, .. } = deletion;
    let selection = format!("{tenant} {} {time_unix_nano:?} {query}", signal.name());
    format!("{PREFIX}{:016x}", xxh3_64_with_seed(selection.as_bytes(), created_unix_nano))
}

/// Returns the command that marks a deletion. `deleted` covers the event times of the stored rows that it removes.
pub(crate) fn mark(deletion: &Deletion, created_unix_nano: u64, deleted: &[Range<u64>]) -> Command {
    let to = Some(serde_json::to_string(deleted).expect("ranges are serializable"));
    Command::SetSetting { name: name(deletion, created_unix_nano), expect: None, to }
}

/// The mark of a deletion.
pub(crate) struct Mark<'a> {
    name: &'a str,
    value: &'a str,
}

impl<'a> Mark<'a> {
    pub(crate) fn all(state: &'a ClusterState) -> impl Iterator<Item = Mark<'a>> {
        let marks = state.options.iter().filter(|(name, _)| name.starts_with(PREFIX));
        marks.map(|(name, value)| Mark { name, value })
    }

    /// Returns `None` if the deletion is settled.
    pub(crate) fn of(state: &'a ClusterState, tombstone: &Tombstone) -> Option<Self> {
        let (name, value) =
            state.options.get_key_value(&name(&tombstone.deletion, tombstone.created_unix_nano))?;
        Some(Mark { name, value })
    }

    /// Returns `None` if the deletion repeated an earlier one, or has expired.
    pub(crate) fn tombstone(&self, state: &'a ClusterState) -> Option<&'a Tombstone> {
        state.tombstones.requests().rfind(|of| name(&of.deletion, of.created_unix_nano) == self.name)
    }

    /// Returns the ranges of event times in which the deletion has removed rows, in Unix nanoseconds.
    pub(crate) fn deleted(&self) -> Vec<Range<u64>> {
        serde_json::from_str(self.value).unwrap_or_default()
    }

    /// Returns the command that removes the mark.
    pub(crate) fn removal(&self) -> Command {
        Command::SetSetting { name: self.name.to_owned(), expect: Some(self.value.to_owned()), to: None }
    }
}
