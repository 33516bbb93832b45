//! Attributes the bytes of segments to tenants, series and rows (`docs/design/retention.md`). Memtables are
//! counted separately.
//!
//! All sizes are those of the whole cluster: a replica stands for all replicas of its shards.

mod records;
mod series;

use std::collections::BTreeSet;

use oteld_columnar::model::{Shard, Signal, Window};
use oteld_columnar::scan::{
    GroupSize, ScanBudget, ScanError, ScanScope, StorageUsage, UnflushedSize, UsageClassifier, UsageVisitor,
};
use oteld_env::cancellation_point;

use super::snapshot::{Pin, in_segment};
use crate::segment::group_bytes::GroupBytes;
use crate::segment::open::OpenSegment;

/// A sample reads so many segments.
const SAMPLE_SEGMENTS: usize = 24;

/// The rows of one consumer in a page are compressed alone to weigh them, if there are at least so many.
const WEIGHED_ROWS_MIN: usize = 8;

/// The stored sizes of a snapshot.
#[derive(Clone, Copy)]
pub(super) struct PinUsage<'a> {
    pub(super) pin: &'a Pin,
    pub(super) replicas: u32,
}

impl StorageUsage for PinUsage<'_> {
    fn each_group(
        &self,
        shards: &BTreeSet<Shard>,
        visit: &mut dyn FnMut(GroupSize<'_>) -> Result<(), ScanError>,
    ) -> Result<(), ScanError> {
        for segment in &self.pin.segments.0 {
            cancellation_point();
            let (signal, window) = segment.key();
            let dropped = self.pin.dropped.of(&segment.meta);
            let stored_bytes = self.stored_bytes(segment);
            let is_compressed = segment.is_tiered() || segment.meta.summary.uncompressed_bytes > 0;
            let is_final = is_compressed && segment.is_purged(&self.pin.tombstones);
            let duplicated_unix_nano =
                segment.meta.may_have_duplicates.then_some(segment.meta.added_unix_nano);
            for GroupBytes { shard, tenant, share, own_share, .. } in
                segment.group_bytes().map_err(in_segment(segment))?
            {
                let is_live = self.pin.floor(signal, tenant) < window.end_unix_nano();
                if is_live && shards.contains(shard) && !dropped.contains(shard) {
                    // The local indexes of a tiered segment mostly list requests, which other tenants may have sent.
                    let own_bytes = if own_share < share { self.file_bytes(segment) } else { stored_bytes };
                    let own_share = if own_share < share && oteld_env::mutant("size-limit-counts-others") {
                        1.0
                    } else {
                        *own_share
                    };
                    visit(GroupSize {
                        tenant,
                        window,
                        bytes: share * stored_bytes,
                        final_bytes: if is_final { own_share * own_bytes } else { 0.0 },
                        duplicated_unix_nano,
                    })?;
                }
            }
        }
        Ok(())
    }

    fn each_unflushed(
        &self,
        shards: &BTreeSet<Shard>,
        visit: &mut dyn FnMut(UnflushedSize<'_>) -> Result<(), ScanError>,
    ) -> Result<(), ScanError> {
        let mut outcome = Ok(());
        for pinned in &self.pin.buckets {
            pinned.bucket.each(pinned.len, |part| {
                cancellation_point();
                let header = part.header();
                let is_live = self.pin.floor(pinned.signal, &header.tenant) <= header.max_time_unix_nano;
                if outcome.is_ok() && is_live && shards.contains(&header.shard) {
                    outcome = visit(UnflushedSize {
                        tenant: &header.tenant,
                        first_window: part.window(),
                        last_window: Window::of(header.max_time_unix_nano),
                        bytes: (u64::from(self.replicas) * part.byte_count()) as f64,
                    });
                }
            });
        }
        outcome
    }

    fn sample(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
        class_of: UsageClassifier,
        visit: UsageVisitor<'_>,
    ) -> Result<(), ScanError> {
        let sources = &self.pin.sources_without_parts(signal, scope, budget);
        let floor = self.pin.floor(signal, &scope.tenant);
        let mut segments = Vec::new();
        for segment in sources.segments.iter().copied() {
            cancellation_point();
            let (_, window) = segment.key();
            let groups = segment.group_bytes().map_err(in_segment(segment))?.iter();
            let shards = sources.shards(segment);
            let own = groups.filter(|of| of.tenant == scope.tenant && shards.contains(&of.shard));
            let bytes = own.map(|group| group.share).sum::<f64>() * self.stored_bytes(segment);
            let is_in_scope = scope.time_unix_nano.contains(&window.start_unix_nano());
            if is_in_scope && floor < window.end_unix_nano() && bytes > 0.0 {
                segments.push((segment, bytes));
            }
        }
        let segments = sample_by_size(segments, SAMPLE_SEGMENTS);
        if signal == Signal::Metrics {
            segments
                .into_iter()
                .try_for_each(|(segment, bytes)| series::visit(sources, segment, bytes, visit))
        } else {
            records::visit(sources, segments, class_of, visit)
        }
    }
}

impl PinUsage<'_> {
    /// Returns the size of all copies of a segment's file, on disks or in the object store.
    fn file_bytes(self, segment: &OpenSegment) -> f64 {
        let copies = if segment.meta.is_shared() { 1 } else { self.replicas };
        (u64::from(copies) * segment.meta.info.bytes) as f64
    }

    /// Same as [`Self::file_bytes`], with the local indexes of a tiered segment.
    fn stored_bytes(self, segment: &OpenSegment) -> f64 {
        let index_bytes = if segment.is_tiered() { segment.meta.local_bytes() } else { 0 };
        self.file_bytes(segment) + (u64::from(self.replicas) * index_bytes) as f64
    }
}

/// Returns the `index`th number of a sequence that covers `0..1` evenly, and has no period that data could share.
fn golden_fraction(index: usize) -> f64 {
    (index as f64 * 0.618_033_988_749_895).fract()
}

/// Selects up to `count` items with a probability in proportion to their sizes, one from each equal part of the total.
/// Returns each with the size that it stands for, so that the total is unchanged.
fn sample_by_size<T>(items: Vec<(T, f64)>, count: usize) -> Vec<(T, f64)> {
    if items.len() <= count {
        return items;
    }
    let step = items.iter().map(|(_, size)| size).sum::<f64>() / count as f64;
    let mut points = (0..count).map(|part| (part as f64 + golden_fraction(part + 1)) * step).peekable();
    let mut end = 0.0;
    let select = |(item, size): (T, f64)| {
        end += size;
        let hits = std::iter::from_fn(|| points.next_if(|point| *point < end)).count();
        (hits > 0).then_some((item, hits as f64 * step))
    };
    items.into_iter().filter_map(select).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sample_keeps_the_total_and_estimates_any_range(
            sizes in prop::collection::vec(1..1000_u32, 1..300),
            count in 1..40_usize,
            cut in 0..300_usize,
        ) {
            let items = Vec::from_iter(sizes.iter().map(|size| f64::from(*size)).enumerate());
            let sample = sample_by_size(items.clone(), count);
            let before = |items: &[(usize, f64)], cut| items.iter().filter(|of| of.0 < cut).map(|of| of.1).sum::<f64>();
            let total = before(&items, usize::MAX);
            prop_assert!(sample.len() <= count);
            prop_assert!((before(&sample, usize::MAX) - total).abs() < 1e-6);
            prop_assert!((before(&sample, cut) - before(&items, cut)).abs() <= total / count as f64);
        }
    }

    #[test]
    fn periodic_data_does_not_bias_a_sample() {
        let items = Vec::from_iter((0..1024).map(|index| (index % 4, 1.0)));
        let sample = sample_by_size(items, 256);
        for kind in 0..4 {
            let size: f64 = sample.iter().filter(|of| of.0 == kind).map(|of| of.1).sum();
            assert!((240.0..272.0).contains(&size), "{size}");
        }
    }
}
