//! Decides whether the disk has room for the output of a compaction.
//!
//! Appends stop at `min_free_bytes`, the *reserve*. A merge leaves the reserve free. Once the disk is full, a rewrite that
//! only removes rows may use it, because otherwise retention could not free the disk.

use std::sync::Arc;

use super::has_rows;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::segment::open::OpenSegment;
use crate::wal::writer::margin_bytes;

impl Engine {
    /// Checks the space for a merge of `inputs`, or else for a rewrite of its only segment.
    pub(super) async fn check_compaction_space(
        self: &Arc<Self>,
        inputs: &[Arc<OpenSegment>],
        is_merge: bool,
        dropped: &Arc<DroppedShards>,
    ) -> Result<(), StoreError> {
        // The output of a tiered segment is a local file, so its rewrite takes space instead of freeing it.
        if is_merge || inputs[0].is_tiered() {
            return self.check_merge_space(inputs, dropped);
        }
        let engine = self.clone();
        let segment = inputs[0].clone();
        let dropped = dropped.clone();
        self.env.tasks.blocking(move || engine.check_reclaim_space(&segment, &dropped)).await
    }

    /// Checks that the disk can hold an output as large as `inputs`, on top of the reserve. Inputs without live rows need no
    /// space.
    pub(crate) fn check_merge_space(
        &self,
        inputs: &[Arc<OpenSegment>],
        dropped: &DroppedShards,
    ) -> Result<(), StoreError> {
        let inputs = inputs.iter().filter(|segment| has_rows(segment, dropped));
        match inputs.map(|segment| segment.meta.info.bytes).sum() {
            0 => Ok(()),
            bytes => self.check_space("compact segments", self.options.min_free_bytes.saturating_add(bytes)),
        }
    }

    /// Checks that the disk can hold a copy of `segment` without its expired tenants and dropped shards. May block on I/O.
    fn check_reclaim_space(&self, segment: &OpenSegment, dropped: &DroppedShards) -> Result<(), StoreError> {
        if !has_rows(segment, dropped) {
            return Ok(());
        }
        let floors = self.state.lock().floors.clone();
        let output_bytes = segment.meta.info.bytes.saturating_sub(obsolete_bytes(segment, &floors, dropped));
        let margin_bytes = margin_bytes(self.options.min_free_bytes);
        let check =
            |bytes: u64, more_bytes| self.check_space("rewrite a segment", bytes.saturating_add(more_bytes));
        // Appends stop a little above the reserve, when the next one does not fit. Until then, a rewrite must not stop them.
        let is_full = check(self.options.min_free_bytes, margin_bytes).is_err()
            && !oteld_env::mutant("rewrite-needs-the-reserve");
        check(if is_full { margin_bytes } else { self.options.min_free_bytes }, output_bytes)
    }
}

/// Returns the size of the pages of expired tenants and dropped shards; 0 if the segment is unreadable, which its rewrite
/// then reports.
fn obsolete_bytes(segment: &OpenSegment, floors: &Floors, dropped: &DroppedShards) -> u64 {
    let (signal, window) = segment.key();
    let dropped = dropped.of(&segment.meta);
    let groups = segment.group_bytes().unwrap_or_default().iter();
    let obsolete = groups
        .filter(|of| dropped.contains(&of.shard) || floors.of(signal, &of.tenant) >= window.end_unix_nano());
    obsolete.map(|group| group.page_bytes).sum()
}
