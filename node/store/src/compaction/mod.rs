//! Compaction: merges the segments of a time window as a set union, so order and duplicates do not affect the
//! result. Submodules implement flushing, retention and the background tasks.

mod deletion;
pub(crate) mod digest;
pub(crate) mod flush;
pub(crate) mod merge;
pub(crate) mod level_zero;
mod page_copy;
mod pick;
mod record_merge;
pub(crate) mod series_merge;
pub(crate) mod retention;
mod space;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use oteld_columnar::model::{Signal, Window};
use tokio::time::Instant;

use crate::engine::Engine;
use crate::error::{StoreError, panicked};
use crate::manifest::dropped_shards::DroppedShards;
use crate::segment::SegmentMeta;
use crate::segment::open::{LoadedSegment, OpenSegment};
use crate::segment::set::SegmentSet;
use crate::segment::trash::{PendingSegments, empty_trash};
use merge::{ShardSelection, Target};
use pick::{Candidate, SizeClasses};

/// How long an unreadable segment is excluded from compaction.
const POSTPONED_FOR: Duration = Duration::from_secs(3600);

impl Engine {
    /// Deletes expired segments, runs all due compactions, purges dropped shards, expired tenants and deleted rows, and deletes
    /// unreferenced files.
    ///
    /// A compaction without enough disk space is retried on the next call, and an unreadable segment is
    /// skipped for a while. Neither blocks other compactions.
    pub(crate) async fn compact(self: &Arc<Self>) -> Result<(), StoreError> {
        let _compacting = self.compacting.lock().await;
        self.check_open()?;
        // Empty the trash first: that needs no free space, whereas expiring segments writes a manifest.
        self.empty_trash().await;
        self.delete_expired().await?;
        // Tiering purges shared objects.
        let partly_expired = self.partly_expired().await.into_iter();
        let to_purge: BTreeSet<u64> = partly_expired
            .filter(|segment| !segment.meta.is_shared())
            .map(|segment| segment.meta.id)
            .collect();
        let mut postponed = self.postponed();
        // The inputs of merges that do not fit on the disk. A rewrite of one of them may still fit, and free space.
        let mut unmergeable = BTreeSet::new();
        let mut outcome = Ok(());
        let mut may_read_objects = true;
        loop {
            // Reclaim the space freed by the previous compaction or deletion.
            self.empty_trash().await;
            let (mut segments, dropped, tombstones) = {
                let state = self.state.lock();
                (SegmentSet::clone(&state.segments), state.dropped.clone(), state.tombstones.clone())
            };
            segments.0.retain(|segment| {
                !postponed.contains(&segment.meta.id) && (may_read_objects || !segment.is_tiered())
            });
            let is_rewrite_due = |meta: &SegmentMeta| {
                dropped.is_rewrite_due(meta)
                    || to_purge.contains(&meta.id)
                    || meta.info.rows == 0 && meta.tiered.is_none() && !self.dates_retries(meta)
            };
            let gone = || segments.0.iter().find(|segment| is_rewrite_due(&segment.meta));
            let merge = self.next_merge(&segments, &unmergeable);
            let is_merge = merge.is_some();
            let inputs = merge.or_else(|| gone().map(|segment| vec![segment.clone()]));
            // Release the other segments, so that their files can be deleted.
            let mut unchecked = segments.0;
            unchecked.retain(|of| inputs.is_none() && !of.meta.is_shared() && !of.is_purged(&tombstones));
            let inputs = match inputs {
                Some(inputs) => inputs,
                None if unchecked.is_empty() => return outcome,
                None => match self.find_deleted_rows(unchecked).await? {
                    Some(segment) => vec![segment],
                    None => continue,
                },
            };
            if let Err(error) = self.check_compaction_space(&inputs, is_merge, &dropped).await {
                let waiting = if is_merge { &mut unmergeable } else { &mut postponed };
                waiting.extend(inputs.iter().map(|segment| segment.meta.id));
                outcome = outcome.and(Err(error));
                continue;
            }
            let merged = AssertUnwindSafe(self.merge(inputs.clone(), &dropped)).catch_unwind().await;
            let merged = merged.unwrap_or_else(|_| Err(panicked("compact segments")));
            if let Err(error) = merged {
                self.check_open()?;
                self.check_writable().map_err(|_| error.clone())?;
                if inputs[0].is_tiered() {
                    // The object store is probably unreachable, and each attempt is slow.
                    may_read_objects = false;
                    self.postpone(inputs.iter().map(|segment| segment.meta.id));
                    outcome = outcome.and(Err(error));
                    continue;
                }
                let unreadable = self.postpone_unreadable(inputs.clone()).await;
                // If every input is readable, the failure has another cause: skip them all for this run.
                let all = || inputs.iter().map(|segment| segment.meta.id).collect();
                postponed.extend(if unreadable.is_empty() { all() } else { unreadable });
                outcome = outcome.and(Err(error));
            }
        }
    }

    /// Returns the ids of the segments currently excluded from compaction.
    pub(crate) fn postponed(&self) -> BTreeSet<u64> {
        let mut postponed = self.postponed.lock();
        postponed.retain(|_, until| *until > Instant::now());
        postponed.keys().copied().collect()
    }

    /// Reads each segment in full and temporarily excludes unreadable ones from compaction. Returns their
    /// ids.
    async fn postpone_unreadable(self: &Arc<Self>, segments: Vec<Arc<OpenSegment>>) -> BTreeSet<u64> {
        let read = move || {
            let is_unreadable = |segment: &&Arc<OpenSegment>| {
                let read = || {
                    let has_all_pages =
                        |read: LoadedSegment<'_>| (0..read.pages().len()).all(|page| read.page(page).is_ok());
                    segment.read().is_ok_and(has_all_pages) && segment.ids().is_ok()
                };
                !catch_unwind(AssertUnwindSafe(read)).unwrap_or(false)
            };
            let unreadable = segments.iter().filter(is_unreadable);
            unreadable.map(|segment| (segment.meta.id, segment.path().display().to_string())).collect()
        };
        let unreadable: Vec<(u64, String)> = self.env.tasks.blocking(read).await;
        for (_, path) in &unreadable {
            tracing::error!(path, "cannot read segment; excluding it from compaction for an hour");
        }
        self.postpone(unreadable.iter().map(|(id, _)| *id));
        unreadable.into_iter().map(|(id, _)| id).collect()
    }

    /// Excludes segments from compaction for `POSTPONED_FOR`.
    fn postpone(&self, segments: impl Iterator<Item = u64>) {
        let until = Instant::now() + POSTPONED_FOR;
        self.postponed.lock().extend(segments.map(|id| (id, until)));
    }

    async fn empty_trash(self: &Arc<Self>) {
        let engine = self.clone();
        self.env.tasks.blocking(move || empty_trash(&*engine.env.disk, &engine.home.trash)).await;
    }

    /// Picks the inputs of the next merge among the segments that are not `excluded`: the oldest window first, and merges that
    /// read from the object store last.
    fn next_merge(&self, segments: &SegmentSet, excluded: &BTreeSet<u64>) -> Option<Vec<Arc<OpenSegment>>> {
        let mut segments = segments.clone();
        segments.0.retain(|segment| !excluded.contains(&segment.meta.id));
        let due = segments.windows().filter_map(|window| self.next_merge_in(window));
        due.min_by_key(|inputs| (inputs[0].is_tiered(), inputs[0].meta.info.window))
    }

    /// Picks the inputs of the next compaction in one signal and time window, or `None` if none is due.
    pub(crate) fn next_merge_in(&self, window: &[Arc<OpenSegment>]) -> Option<Vec<Arc<OpenSegment>>> {
        let fan_in = self.options.compact_fan_in;
        let bytes_max = self.options.compact_bytes_max;
        let classes = self.size_classes(window.first()?);
        // Tiered segments must be downloaded, so they are merged only with each other. Shared objects are
        // never compacted.
        let own = window.iter().filter(|segment| !segment.meta.is_shared());
        let (tiered, local): (Vec<_>, Vec<_>) = own.partition(|segment| segment.is_tiered());
        let is_incomplete =
            |segment: &&Arc<OpenSegment>| classes.is_none_or(|classes| !is_complete(segment, classes));
        let incomplete = local.iter().copied().filter(is_incomplete).collect();
        let [tiered, local, incomplete] =
            [tiered, local, incomplete].map(|some| some.into_iter().map(candidate).collect::<Vec<_>>());
        // Complete segments are merged only to remove the duplicates that an install can leave.
        let when_idle =
            if window.iter().any(|segment| segment.meta.may_have_duplicates) { &local } else { &incomplete };
        // A segment with no merge partner is rewritten alone to compress it.
        let is_uncompressed = |segment: &&Arc<OpenSegment>| {
            !segment.is_tiered() && segment.meta.summary.uncompressed_bytes == 0 && segment.meta.info.rows > 0
        };
        let alone = || Some(vec![window.iter().find(is_uncompressed)?.meta.id]);
        let idle = || {
            self.is_idle(window).then(|| pick::pick_full_compaction(when_idle, bytes_max).or_else(alone))?
        };
        let picked = match classes {
            Some(classes) => classes.pick(&incomplete, fan_in),
            None => pick::pick(&local, fan_in, bytes_max),
        };
        let picked = picked.or_else(idle).or_else(|| pick::pick(&tiered, fan_in, bytes_max))?;
        Some(window.iter().filter(|segment| picked.contains(&segment.meta.id)).cloned().collect())
    }

    fn size_classes(&self, segment: &OpenSegment) -> Option<SizeClasses> {
        (segment.meta.info.signal != Signal::Metrics)
            .then(|| SizeClasses::new(self.options.compact_bytes_max))
    }

    /// Returns whether the result of merging `inputs` is expected to last, and therefore worth compressing.
    fn is_final_merge(&self, inputs: &[Arc<OpenSegment>]) -> bool {
        let bytes: u64 = inputs.iter().map(|segment| candidate(segment).bytes).sum();
        self.is_idle(inputs)
            || self.size_classes(&inputs[0]).is_some_and(|classes| bytes >= classes.complete_bytes)
    }

    /// Same as [`Engine::is_final_merge`], for a flush of `batch_bytes` into one window (`docs/design/storage.md`).
    fn is_final_flush(&self, signal: Signal, batch_bytes: u64) -> bool {
        let SizeClasses { complete_bytes, .. } = SizeClasses::new(self.options.compact_bytes_max);
        signal != Signal::Metrics && batch_bytes >= complete_bytes / 2
    }

    /// Returns true if a time window's segments have received no new rows for `full_compaction_after`.
    pub(crate) fn is_idle(&self, window: &[Arc<OpenSegment>]) -> bool {
        self.is_idle_for(window, self.options.full_compaction_after)
    }

    pub(crate) fn is_idle_for(&self, window: &[Arc<OpenSegment>], time: Duration) -> bool {
        let full_compaction_after = time.as_nanos() as u64;
        let now = self.env.clock.now_unix_nanos();
        // `abs_diff`, because a timestamp far in the future came from a wrong clock.
        window.iter().all(|segment| now.abs_diff(segment.meta.added_unix_nano) >= full_compaction_after)
    }

    /// Returns whether fronts look up the request ids of a segment, to give resent records without a timestamp the time of
    /// their first attempt (PROTOCOL, F4). Without the ids, deleted records would return with a new time.
    fn dates_retries(&self, SegmentMeta { info, .. }: &SegmentMeta) -> bool {
        info.signal == Signal::Logs
            && info.window.0.abs_diff(Window::of(self.env.clock.now_unix_nanos()).0) <= 1
    }

    async fn merge(
        self: &Arc<Self>,
        inputs: Vec<Arc<OpenSegment>>,
        dropped: &Arc<DroppedShards>,
    ) -> Result<(), StoreError> {
        let engine = self.clone();
        let sources = inputs.clone();
        let floors = self.state.lock().floors.clone();
        let tombstones = self.state.lock().tombstones.clone();
        let dropped = dropped.clone();
        let may_be_empty = inputs.iter().any(|of| {
            !of.is_tiered()
                && self.dates_retries(&of.meta)
                && (of.meta.info.rows == 0 || of.first_request(&tombstones).is_some())
        });
        let write = move || {
            // Skip reading the inputs if they have no live rows.
            if !may_be_empty && !sources.iter().any(|segment| has_rows(segment, &dropped)) {
                return Ok(Vec::new());
            }
            let level = sources.iter().map(|segment| segment.meta.level).max().unwrap_or(0);
            let level = level + u32::from(sources.len() > 1);
            let selection = ShardSelection { shards: None, dropped: &dropped };
            let target = Target { may_be_empty, ..Target::new(engine.new_segment_id(), level, selection) };
            let mut written = PendingSegments::default();
            if let Some(segment) = merge::write(&engine, &target, &sources, &floors)? {
                written.push(segment);
                engine.sync_segments_dir()?;
            }
            Ok(written.into_segments())
        };
        let output = self.env.tasks.blocking(write).await?;
        let removed: BTreeSet<u64> = inputs.iter().map(|segment| segment.meta.id).collect();
        let added: Vec<SegmentMeta> = output.iter().map(|segment| segment.meta.clone()).collect();
        if oteld_env::mutant("merge-inputs-deleted-early") {
            inputs.iter().for_each(|segment| drop(self.env.disk.remove_file(segment.path())));
        }
        self.env.disk.crash_point("compaction.before_commit");
        let committed = self.commit_segments(removed, added, output.clone(), |state| {
            state.counters.compactions += 1;
        });
        if let Err(error) = committed.await {
            // If the disk was full, the manifest is unchanged: delete the output to free space. After any
            // other failure the manifest may reference the output, so leave it to recovery.
            if self.check_writable().is_ok() {
                output.iter().for_each(|segment| segment.retire());
            }
            return Err(error);
        }
        self.env.disk.crash_point("compaction.after_commit");
        Ok(())
    }

    /// Removes and adds segments in one manifest commit, then makes the change visible to readers.
    pub(crate) async fn commit_segments(
        self: &Arc<Self>,
        removed: BTreeSet<u64>,
        added: Vec<SegmentMeta>,
        opened: Vec<Arc<OpenSegment>>,
        publish: impl FnOnce(&mut crate::engine::state::State) + Send + 'static,
    ) -> Result<(), StoreError> {
        // Rows that arrived after their erasure have left copies again. An unchecked segment may have had such rows.
        let erased_max = {
            let state = self.state.lock();
            let segments = state.segments.0.iter().filter(|segment| removed.contains(&segment.meta.id));
            segments.filter_map(|segment| segment.first_request(&state.tombstones)).min().map(|id| id - 1)
        };
        let erased_max = erased_max.unwrap_or(u64::MAX);
        let gone = removed.clone();
        self.commit(
            move |manifest| {
                manifest.erased = manifest.erased.min(erased_max);
                manifest.segments.retain(|meta| !gone.contains(&meta.id));
                for meta in added {
                    manifest.next_segment = manifest.next_segment.max(meta.id + 1);
                    manifest.segments.push(meta);
                }
                true
            },
            move |state| {
                state.segments = Arc::new(state.segments.replace(&removed, opened));
                state.erased = state.erased.min(erased_max);
                state.erasure_checkpoint.iter_mut().for_each(|of| of.through = of.through.min(erased_max));
                publish(state);
            },
        )
        .await
        .map(drop)
    }
}

fn candidate(segment: &Arc<OpenSegment>) -> Candidate {
    let SegmentMeta { id, level, info, summary, .. } = &segment.meta;
    // Use the uncompressed size. Otherwise segments too large to merge would become eligible once compressed.
    let bytes = info.bytes.saturating_add(summary.linked_bytes).max(summary.uncompressed_bytes);
    Candidate { id: *id, level: *level, bytes }
}

fn is_complete(segment: &Arc<OpenSegment>, classes: SizeClasses) -> bool {
    let SegmentMeta { info, summary, .. } = &segment.meta;
    classes.is_complete(candidate(segment).bytes, info.shards.len(), summary.uncompressed_bytes > 0)
        || summary.linked_bytes >= classes.complete_linked_bytes
}

/// Returns true if a segment has rows in any shard that has not been dropped.
fn has_rows(segment: &OpenSegment, dropped: &DroppedShards) -> bool {
    dropped.of(&segment.meta).len() < segment.meta.info.shards.len()
}
