//! Exports selected shards into temporary segments for a peer or a backup to copy.
//!
//! A segment contains all shards of its window, so sending it whole to move one shard would waste most of the
//! transfer. The sender instead copies the pages of the requested shards into a temporary file, which is not
//! in the manifest and is deleted with the snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::Arc;

use oteld_columnar::model::{Shard, Signal, Window};

use super::{SegmentOffer, Snapshot};
use crate::compaction::memory;
use crate::compaction::merge::{self, ShardSelection, Target, segment_read_error};
use crate::compaction::retention::split_tenants;
use crate::engine::Engine;
use crate::engine::directory::Turns;
use crate::error::StoreError;
use crate::manifest::floors::Floors;
use crate::segment::open::OpenSegment;

type SegmentsByWindow = BTreeMap<(Signal, Window), Vec<Arc<OpenSegment>>>;

/// Discards the previous exports, which the requester has already copied, and looks up `segments`.
fn start_export(snapshot: &Snapshot, segments: &BTreeSet<u64>) -> Result<SegmentsByWindow, StoreError> {
    snapshot.exports.lock().clear();
    let mut windows = SegmentsByWindow::new();
    for id in segments {
        let segment = snapshot.segment(*id)?;
        windows.entry(segment.key()).or_default().push(segment);
    }
    Ok(windows)
}

/// The owner of a store's exports, which run one at a time.
#[derive(Debug)]
pub(crate) struct Exporter {
    engine: Arc<Engine>,
    turns: Turns,
}

impl Exporter {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        Exporter { engine, turns: Turns::default() }
    }

    /// Runs a blocking `export` after the earlier ones.
    pub(crate) async fn in_turn(
        self: &Arc<Self>,
        export: impl FnOnce(&Exporter) -> Result<Vec<SegmentOffer>, StoreError> + Send + 'static,
    ) -> Result<Vec<SegmentOffer>, StoreError> {
        let turn = self.turns.take(&self.engine).await?;
        let exporter = self.clone();
        let run = move || {
            let _turn = turn;
            export(&exporter)
        };
        self.engine.env.tasks.blocking(run).await
    }

    /// Prepares segments with the rows of `shards` for a peer to copy; see [`crate::Store::export_shards`].
    /// Blocking.
    pub(crate) fn export_shards(
        &self,
        snapshot: &Snapshot,
        segments: &BTreeSet<u64>,
        shards: &BTreeSet<Shard>,
    ) -> Result<Vec<SegmentOffer>, StoreError> {
        let windows = start_export(snapshot, segments)?;
        let floors = self.engine.state.lock().floors.clone();
        let taken = ShardSelection { shards: Some(shards), dropped: &snapshot.dropped };
        let mut offers = Vec::new();
        // Segments are exported one by one, because merging them would decode their rows.
        for segment in windows.values().flatten() {
            // A closed store must not write to its directory.
            self.engine.check_open()?;
            if segment.meta.info.shards.iter().all(|shard| taken.has(segment, *shard)) {
                offers.push(snapshot.offer(segment)?);
                continue;
            }
            match self.export_window(snapshot, slice::from_ref(segment), taken, &floors) {
                Ok(cut) => offers.extend(cut.map(|cut| snapshot.offer(&cut)).transpose()?),
                // Fall back to whole segments, which the peer filters, so that a node with a full disk can
                // still be copied.
                Err(error @ StoreError::Io { .. }) => {
                    tracing::warn!(%error, "cannot export the requested shards; sending the whole segment to the peer");
                    offers.push(snapshot.offer(segment)?);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(offers)
    }

    /// Prepares segments without duplicate, expired or deleted rows; see [`crate::Store::export_for_backup`]. Blocking.
    pub(crate) fn export_for_backup(
        &self,
        snapshot: &Snapshot,
        segments: &BTreeSet<u64>,
        shards: &BTreeSet<Shard>,
    ) -> Result<Vec<SegmentOffer>, StoreError> {
        let windows = start_export(snapshot, segments)?;
        let floors = snapshot.floors.clone();
        let selection = |shards| ShardSelection { shards: Some(shards), dropped: &snapshot.dropped };
        let mut offers = Vec::new();
        for inputs in windows.into_values() {
            self.engine.check_open()?;

            // Only shards with duplicate, expired or deleted rows need a rewrite.
            let mut merged = self.shards_with_duplicates(&inputs, selection(shards))?;
            for segment in &inputs {
                let (expired, _) =
                    split_tenants(segment, &floors).map_err(|error| segment_read_error(segment, &error))?;
                if !expired.is_empty() || !self.engine.deleted_rows(segment)?.is_empty() {
                    merged.extend(segment.meta.info.shards.iter().filter(|shard| shards.contains(shard)));
                }
            }

            // The original files supply the other shards. Marking the rewritten shards as dropped keeps their
            // rows from being restored from both files.
            for segment in &inputs {
                let mut offer = snapshot.offer(segment)?;
                offer.dropped = BTreeSet::from_iter(offer.dropped).union(&merged).copied().collect();
                offers.push(offer);
            }

            for shards in &in_chunks(&inputs, merged, self.engine.options.compact_bytes_max) {
                let selection = ShardSelection { shards: Some(shards), dropped: &snapshot.dropped };
                // Duplicates remain between segments that do not fit into one merge. Queries count them once.
                for inputs in memory::divide(&self.engine, &inputs)? {
                    let export = self.export_window(snapshot, inputs, selection, &floors)?;
                    offers.extend(export.map(|export| snapshot.offer(&export)).transpose()?);
                }
            }
        }
        Ok(offers)
    }

    /// Returns the selected shards in which several of `inputs` have a row with the same key.
    fn shards_with_duplicates(
        &self,
        inputs: &[Arc<OpenSegment>],
        selection: ShardSelection<'_>,
    ) -> Result<BTreeSet<Shard>, StoreError> {
        // Narrow the search by metadata, to shards that occur in two segments with overlapping time ranges.
        let mut suspects = BTreeSet::new();
        for (index, one) in inputs.iter().enumerate() {
            for other in &inputs[..index] {
                let a = &one.meta.info;
                let b = &other.meta.info;
                if a.min_time_unix_nano <= b.max_time_unix_nano
                    && b.min_time_unix_nano <= a.max_time_unix_nano
                {
                    let in_both = a.shards.iter().filter(|shard| b.shards.binary_search(shard).is_ok());
                    suspects.extend(
                        in_both.filter(|shard| selection.has(one, **shard) && selection.has(other, **shard)),
                    );
                }
            }
        }
        if suspects.is_empty() {
            return Ok(suspects);
        }

        // A merge yields each key once, so stored rows in excess of the merged rows are duplicates.
        let _memory = memory::reserve(&self.engine, inputs)?;
        let inputs = merge::read_all(&self.engine, inputs)?;
        let selection = ShardSelection { shards: Some(&suspects), ..selection };
        let mut surplus: BTreeMap<Shard, u64> = BTreeMap::new();
        for input in &inputs {
            for group in input.groups().iter().filter(|group| selection.has(input.open, group.shard)) {
                *surplus.entry(group.shard).or_default() += group.rows;
            }
        }
        merge::each_row(&self.engine, selection, &inputs, &Floors::default(), |shard, _, _, _| {
            surplus.entry(shard).and_modify(|rows| *rows = rows.saturating_sub(1));
            Ok(())
        })?;
        Ok(surplus.into_iter().filter(|(_, rows)| *rows > 0).map(|(shard, _)| shard).collect())
    }

    /// Merges the selected shards of one time window into a temporary segment. Returns `None` if no rows
    /// remain.
    fn export_window(
        &self,
        snapshot: &Snapshot,
        inputs: &[Arc<OpenSegment>],
        selection: ShardSelection<'_>,
        floors: &Floors,
    ) -> Result<Option<Arc<OpenSegment>>, StoreError> {
        let bytes: u64 = inputs.iter().map(|segment| segment.meta.info.bytes).sum();
        let _space =
            self.engine.reserve_space("export shards", bytes, self.engine.options.export_reserve_bytes())?;
        let level = inputs.iter().map(|segment| segment.meta.level).max().unwrap_or_default();
        let target = Target::new(self.engine.new_segment_id(), level, selection);
        let cut = merge::write(&self.engine, &target, inputs, floors)?;
        if let Some(cut) = &cut {
            // The export is not in the manifest: its file is deleted with the last reference, and corruption
            // in it is not a data loss.
            cut.retire();
            snapshot.exports.lock().push(cut.clone());
        }
        Ok(cut)
    }
}

/// Splits `shards` into sets with at most `bytes_max` in `inputs`, or with one shard.
fn in_chunks(inputs: &[Arc<OpenSegment>], shards: BTreeSet<Shard>, bytes_max: u64) -> Vec<BTreeSet<Shard>> {
    let mut sizes: BTreeMap<Shard, u64> = shards.into_iter().map(|shard| (shard, 0)).collect();
    for (shard, bytes) in inputs.iter().flat_map(|segment| segment.shard_bytes()) {
        sizes.entry(shard).and_modify(|sum| *sum += bytes);
    }
    let mut chunks = Vec::<BTreeSet<Shard>>::new();
    let mut sum = 0;
    for (shard, bytes) in sizes {
        sum += bytes;
        match chunks.last_mut().filter(|_| sum <= bytes_max) {
            Some(chunk) => drop(chunk.insert(shard)),
            None => {
                chunks.push([shard].into());
                sum = bytes;
            }
        }
    }
    chunks
}
