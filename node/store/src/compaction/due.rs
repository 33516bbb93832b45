//! Decides which merges are due in a time window, and which of their results are worth compressing.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::{Signal, Window};

use super::memory;
use super::pick::{self, Candidate, SizeClasses};
use crate::engine::Engine;
use crate::manifest::dropped_shards::DroppedShards;
use crate::options::StoreOptions;
use crate::segment::SegmentMeta;
use crate::segment::open::OpenSegment;

/// The backlog counts the inputs of at most this many merges per window, because each pick visits all segments.
const COUNTED_MERGES_MAX: usize = 64;

/// Picks the inputs of the next compaction in one signal and time window, or `None` if none is due.
pub(super) fn next_merge_in(engine: &Engine, window: &[Arc<OpenSegment>]) -> Option<Vec<Arc<OpenSegment>>> {
    pick_merge(&engine.options, window, engine.is_idle(window))
}

/// Returns the inputs of all compactions that are due in one signal and time window.
pub(super) fn backlog_in(engine: &Engine, window: &[Arc<OpenSegment>]) -> Vec<Arc<OpenSegment>> {
    let is_idle = engine.is_idle(window);
    let mut left = window.to_vec();
    let mut due = Vec::new();
    for _ in 0..COUNTED_MERGES_MAX {
        let Some(inputs) = pick_merge(&engine.options, &left, is_idle) else { break };
        left.retain(|segment| !inputs.iter().any(|input| Arc::ptr_eq(input, segment)));
        due.extend(inputs);
    }
    due
}

fn pick_merge(
    options: &StoreOptions,
    window: &[Arc<OpenSegment>],
    is_idle: bool,
) -> Option<Vec<Arc<OpenSegment>>> {
    let fan_in = options.compact_fan_in;
    let bytes_max = options.compact_bytes_max;
    let classes = size_classes(options, window.first()?);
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
    let is_affordable =
        |segment: &&Arc<OpenSegment>| memory::is_affordable(options, slice::from_ref(*segment));
    let alone = || Some(vec![window.iter().filter(is_uncompressed).find(is_affordable)?.meta.id]);

    let memory_bytes = |ids: &[u64]| {
        memory::merge_memory_bytes(window.iter().filter(|segment| ids.contains(&segment.meta.id)))
    };
    let fitting = |segments: &[Candidate], pick: &pick::Picker<'_>| {
        pick::within_memory(segments, pick, memory_bytes, options.merge_memory_bytes_max)
    };
    let by_level = |segments: &[Candidate]| pick::pick(segments, fan_in, bytes_max);
    let full = |segments: &[Candidate]| pick::pick_full_compaction(segments, bytes_max);
    let idle = || is_idle.then(|| fitting(when_idle, &full).or_else(alone))?;
    let picked = match classes {
        Some(classes) => fitting(&incomplete, &|segments: &[Candidate]| classes.pick(segments, fan_in)),
        None => fitting(&local, &by_level),
    };
    let picked = picked.or_else(idle).or_else(|| fitting(&tiered, &by_level))?;
    Some(window.iter().filter(|segment| picked.contains(&segment.meta.id)).cloned().collect())
}

fn size_classes(options: &StoreOptions, segment: &OpenSegment) -> Option<SizeClasses> {
    (segment.meta.info.signal != Signal::Metrics).then(|| SizeClasses::new(options.compact_bytes_max))
}

impl Engine {
    /// Returns whether the result of merging `inputs` is expected to last, and therefore worth compressing.
    pub(super) fn is_final_merge(&self, inputs: &[Arc<OpenSegment>]) -> bool {
        let bytes: u64 = inputs.iter().map(|segment| candidate(segment).bytes).sum();
        self.is_idle(inputs)
            || size_classes(&self.options, &inputs[0]).is_some_and(|classes| bytes >= classes.complete_bytes)
    }

    /// Same as [`Engine::is_final_merge`], for a flush of `batch_bytes` into one window (`docs/design/storage.md`).
    pub(super) fn is_final_flush(&self, signal: Signal, batch_bytes: u64) -> bool {
        let SizeClasses { complete_bytes, .. } = SizeClasses::new(self.options.compact_bytes_max);
        signal != Signal::Metrics && batch_bytes >= complete_bytes / 2
    }

    /// Returns true if a time window's segments have received no new rows for `full_compaction_after`.
    fn is_idle(&self, window: &[Arc<OpenSegment>]) -> bool {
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
    pub(super) fn dates_retries(&self, SegmentMeta { info, .. }: &SegmentMeta) -> bool {
        info.signal == Signal::Logs
            && info.window.0.abs_diff(Window::of(self.env.clock.now_unix_nanos()).0) <= 1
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
pub(super) fn has_rows(segment: &OpenSegment, dropped: &DroppedShards) -> bool {
    dropped.of(&segment.meta).len() < segment.meta.info.shards.len()
}
