//! Reserves the disk space for the output of a compaction.
//!
//! Appends stop at `min_free_bytes`, the *reserve*. A merge leaves the reserve free. Once the disk is full, a rewrite that
//! only removes rows may use it, because otherwise retention could not free the disk.

use std::sync::Arc;

use super::due::has_rows;
use crate::engine::Engine;
use crate::engine::reservations::SpaceReservation;
use crate::error::StoreError;
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::segment::open::OpenSegment;
use crate::wal::writer::margin_bytes;

/// The names of the operations in errors.
const MERGE: &str = "compact segments";
const REWRITE: &str = "rewrite a segment";

/// Reserves an output as large as `inputs`, on top of the reserve. Blocking.
pub(super) fn reserve_for_merge(
    engine: &Engine,
    inputs: &[Arc<OpenSegment>],
    dropped: &DroppedShards,
) -> Result<SpaceReservation, StoreError> {
    match live_bytes(inputs, dropped) {
        0 => Ok(engine.reserved_space.take(0)),
        bytes => engine.reserve_space(MERGE, bytes, engine.options.min_free_bytes),
    }
}

/// Returns whether [`reserve_for_merge`] would succeed if no other job were running.
pub(super) fn has_room_for_merge(
    engine: &Engine,
    inputs: &[Arc<OpenSegment>],
    dropped: &DroppedShards,
) -> bool {
    let bytes = live_bytes(inputs, dropped);
    bytes == 0 || engine.check_space(MERGE, engine.options.min_free_bytes.saturating_add(bytes)).is_ok()
}

/// Reserves a copy of `segment` without its expired tenants and dropped shards. Blocking.
pub(super) fn reserve_for_rewrite(
    engine: &Engine,
    segment: &Arc<OpenSegment>,
    dropped: &DroppedShards,
) -> Result<SpaceReservation, StoreError> {
    // The output of a tiered segment is a local file, so its rewrite takes space instead of freeing it.
    if segment.is_tiered() || !has_rows(segment, dropped) {
        return reserve_for_merge(engine, std::slice::from_ref(segment), dropped);
    }
    let floors = engine.state.lock().floors.clone();
    let output_bytes = segment.meta.info.bytes.saturating_sub(obsolete_bytes(segment, &floors, dropped));
    let reserve_bytes = engine.options.min_free_bytes;
    let margin_bytes = margin_bytes(reserve_bytes);
    // Appends stop a little above the reserve, when the next one does not fit. Until then, a rewrite must not stop them.
    let is_full = engine.check_space(REWRITE, reserve_bytes.saturating_add(margin_bytes)).is_err()
        && !oteld_env::mutant("rewrite-needs-the-reserve");
    engine.reserve_space(REWRITE, output_bytes, if is_full { margin_bytes } else { reserve_bytes })
}

/// Returns the size of the inputs that have live rows. The others need no space.
fn live_bytes(inputs: &[Arc<OpenSegment>], dropped: &DroppedShards) -> u64 {
    inputs.iter().filter(|segment| has_rows(segment, dropped)).map(|segment| segment.meta.info.bytes).sum()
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
