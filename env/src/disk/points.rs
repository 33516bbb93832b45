//! Crash points: named steps in the store where the order of syncs matters, and where tests can inject a
//! power loss.

use std::collections::BTreeMap;

/// Names of all crash points.
pub const POINTS: &[&str] = &[
    // Atomic replacement (of a manifest or vote file, for example): the temporary file is synced.
    "replace.written",
    // The file is renamed but its directory is not synced.
    "replace.renamed",
    // A new WAL file has its header; neither the file nor its directory is synced.
    "wal.file_created",
    "wal.group_written",
    // The WAL group is synced but not yet published.
    "wal.group_synced",
    // One flushed segment is synced but its directory is not.
    "flush.segment_written",
    "flush.before_commit",
    // The WAL files made obsolete by the flush still exist.
    "flush.after_commit",
    "compaction.before_commit",
    // The compaction's input segments still exist.
    "compaction.after_commit",
    // A segment is uploaded, but the manifest still references its local file.
    "tiering.uploaded",
    // The segment index is in its own file, which the manifest does not reference yet.
    "tiering.before_commit",
    // The same for a staged segment received from a peer, whose local file still exists.
    "shelf.named",
    // Received segments are renamed but not yet in the manifest.
    "install.before_commit",
    "install.after_commit",
    // Pulled parts are durable but the replication cursor is not.
    "cursor.before_write",
    "cursor.written",
    "boot.before_commit",
    "boot.recorded",
    "drop_shards.before_commit",
    "drop_shards.after_commit",
    "entry.before_commit",
    "entry.after_commit",
];

/// Counts hits of each crash point and tracks which ones are armed.
#[derive(Debug, Default)]
pub(super) struct CrashPoints {
    counts: BTreeMap<&'static str, u64>,
    /// For each armed crash point, the number of hits left until it triggers.
    armed: BTreeMap<&'static str, u64>,
}

impl CrashPoints {
    /// Arms a crash point to trigger on its `nth` hit from now.
    pub(super) fn arm(&mut self, point: &'static str, nth: u64) {
        self.armed.insert(point, nth);
    }

    pub(super) fn disarm(&mut self) {
        self.armed.clear();
    }

    /// Records a hit of `point` and returns whether it triggers a crash.
    pub(super) fn reach(&mut self, point: &'static str) -> bool {
        debug_assert!(POINTS.contains(&point), "{point} is not in POINTS");
        *self.counts.entry(point).or_default() += 1;
        match self.armed.get_mut(point) {
            Some(left) if *left <= 1 => self.armed.remove(point).is_some(),
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        }
    }

    pub(super) fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }
}
