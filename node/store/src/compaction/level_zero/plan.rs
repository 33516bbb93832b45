//! Assigns the rows of a memtable to segments. The plan is one sorted list, because a backfill in random order has about as many
//! combinations of window, shard and request as rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_columnar::model::{RequestId, Shard, Window};
use oteld_columnar::page::ColumnBatch;
use oteld_env::bound;

use crate::engine::quarantine::{Quarantine, UndecodableBatch, decode_with};
use crate::memtable::{MemPart, PinnedBucket, share_of};
use crate::segment::AppliedId;

/// A flush decodes and sorts its log records or spans in about this many runs. More runs use less memory, but decode each batch
/// more often.
const RUN_COUNT: u64 = 16;
/// The bounds of a run, in encoded bytes.
const RUN_BYTES_MIN: u64 = 2 << 20;
const RUN_BYTES_MAX: u64 = 16 << 20;

/// Maximum encoded bytes of log records or spans that one shard and tenant add to a segment. They are sorted together, and
/// decoded maps take several times that size.
const GROUP_BYTES_MAX: usize = 32 << 20;

/// A request part, and the index of its bucket.
pub(super) struct SourcePart {
    pub part: MemPart,
    pub bucket: usize,
    /// The rank of its shard and tenant.
    group: u32,
}

/// Consecutive rows of one request part that are in the same window.
pub(super) struct RowRange {
    pub window: Window,
    /// Distinguishes the segments of a window.
    slice: u32,
    /// An index into [`FlushPlan::parts`].
    part: u32,
    /// Positions in the part's batch.
    rows: Range<u32>,
}

impl RowRange {
    pub(super) fn rows(&self) -> Range<usize> {
        self.rows.start as usize..self.rows.end as usize
    }

    fn segment(&self) -> (Window, u32) {
        (self.window, self.slice)
    }
}

/// The rows of one signal in the order in which they are written: by segment, and then by *group*, a shard and tenant.
pub(super) struct FlushPlan {
    /// Sorted by group.
    parts: Vec<SourcePart>,
    ranges: Vec<RowRange>,
}

impl FlushPlan {
    /// Plans one segment per window for the parts of `buckets` that are not quarantined.
    pub(super) fn new(buckets: &[PinnedBucket], aside: &Quarantine) -> Result<Self, UndecodableBatch> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (bucket, pinned) in buckets.iter().enumerate() {
            pinned.bucket.each(pinned.len, |part| {
                if !aside.has(part) {
                    let header = part.header();
                    groups
                        .entry((header.shard, header.tenant.clone()))
                        .or_default()
                        .push((part.clone(), bucket));
                }
            });
        }
        let mut plan = FlushPlan { parts: Vec::new(), ranges: Vec::new() };
        for (group, parts) in (0..).zip(groups.into_values()) {
            plan.parts.extend(parts.into_iter().map(|(part, bucket)| SourcePart { part, bucket, group }));
        }

        let mut wide = Vec::new();
        for (index, SourcePart { part, .. }) in (0..).zip(&plan.parts) {
            let header = part.header();
            let whole = RowRange { window: part.window(), slice: 0, part: index, rows: header.rows.clone() };
            let is_wide = Window::of(header.max_time_unix_nano) != whole.window;
            if is_wide { wide.push(whole) } else { plan.ranges.push(whole) }
        }
        wide.sort_by_cached_key(|range| plan.decoding_order(range));
        let mut ranges = std::mem::take(&mut plan.ranges);
        for of_batch in wide.chunk_by(|a, b| plan.is_same_batch(a, b)) {
            plan.divide_by_window(of_batch, &mut ranges)?;
        }
        ranges.sort_unstable_by_key(|range| (range.window, range.part, range.rows.start));
        Ok(FlushPlan { ranges, ..plan })
    }

    /// Divides ascending ranges of one batch where the window of their rows changes. Decodes only the times.
    fn divide_by_window(
        &self,
        whole: &[RowRange],
        ranges: &mut Vec<RowRange>,
    ) -> Result<(), UndecodableBatch> {
        let times = decode_with(&self.source(&whole[0]).part.batch, |batch| {
            let page = batch.open_rows(whole.iter().map(RowRange::rows))?;
            ColumnBatch::of_page(page, |rows| rows.times().map(<[u64]>::to_vec))
        })?;
        let mut rest = &times[..];
        for range in whole {
            let own = rest.split_off(..range.rows.len()).expect("there is one time per row");
            let mut end = range.rows.start;
            for run in own.chunk_by(|a, b| Window::of(*a) == Window::of(*b)) {
                let start = end;
                end += run.len() as u32;
                ranges.push(RowRange { window: Window::of(run[0]), rows: start..end, ..*range });
            }
        }
        Ok(())
    }

    /// Distributes each window over as few segments as [`GROUP_BYTES_MAX`] allows. The rows that a part has in a window are never
    /// divided, so the ids of each segment describe its rows.
    pub(super) fn limit_groups(&mut self) {
        let bytes_max = bound("flush group", GROUP_BYTES_MAX) as u64;
        let mut ranges = std::mem::take(&mut self.ranges);
        for group in ranges.chunk_by_mut(|a, b| self.is_same_group(a, b)) {
            let mut slice = 0;
            let mut bytes = 0;
            for of_part in group.chunk_by_mut(|a, b| a.part == b.part) {
                let part_bytes = self.byte_count(of_part);
                if bytes > 0 && bytes + part_bytes > bytes_max {
                    slice += 1;
                    bytes = 0;
                }
                bytes += part_bytes;
                of_part.iter_mut().for_each(|range| range.slice = slice);
            }
        }
        ranges.sort_by_key(RowRange::segment);
        self.ranges = ranges;
    }

    /// Yields the ranges of each segment.
    pub(super) fn segments(&self) -> impl Iterator<Item = &[RowRange]> {
        self.ranges.chunk_by(|a, b| a.segment() == b.segment())
    }

    /// Divides a segment or a run into its groups.
    pub(super) fn groups<'a>(&'a self, ranges: &'a [RowRange]) -> impl Iterator<Item = &'a [RowRange]> {
        ranges.chunk_by(|a, b| self.is_same_group(a, b))
    }

    /// Divides all groups into consecutive runs that each fit in memory. A run can span many segments, so a flush decodes
    /// each batch once per run, whatever the number of its windows and shards.
    pub(super) fn runs(&self) -> Vec<&[RowRange]> {
        let share = (self.byte_count(&self.ranges) / RUN_COUNT).clamp(RUN_BYTES_MIN, RUN_BYTES_MAX);
        let bytes_max = bound("flush run", share as usize) as u64;
        let mut runs = Vec::new();
        let mut rest = &self.ranges[..];
        let mut len = 0;
        let mut bytes = 0;
        for group in self.groups(&self.ranges) {
            len += group.len();
            bytes += self.byte_count(group);
            if bytes > bytes_max || len == rest.len() {
                runs.extend(rest.split_off(..len));
                len = 0;
                bytes = 0;
            }
        }
        runs
    }

    pub(super) fn source(&self, range: &RowRange) -> &SourcePart {
        &self.parts[range.part as usize]
    }

    /// Estimates the encoded size of the rows in `ranges`.
    pub(super) fn byte_count(&self, ranges: &[RowRange]) -> u64 {
        ranges.iter().map(|range| share_of(&self.source(range).part.batch, range.rows.len() as u64)).sum()
    }

    /// Collects the ids of the requests with rows in a segment, for its index. A request that spans several windows is listed
    /// in each. This lets a replica tell from a segment's ids alone whether it needs that segment (PROTOCOL, T2).
    pub(super) fn ids_of(&self, segment: &[RowRange]) -> Vec<AppliedId> {
        let mut requests: BTreeMap<(RequestId, u64), BTreeSet<Shard>> = BTreeMap::new();
        for range in segment {
            let id = self.source(range).part.id();
            requests.entry((id.request, id.digest)).or_default().insert(id.shard);
        }
        let ids = requests.into_iter().map(|((request, digest), shards)| AppliedId {
            request,
            digest,
            shards: shards.into_iter().collect(),
        });
        ids.collect()
    }

    /// Returns a sort key by which each batch can be decoded once, and roughly in the order of the rows of a stream.
    pub(super) fn decoding_order(&self, range: &RowRange) -> (u64, *const u8, u32) {
        let batch = &self.source(range).part.batch;
        (batch.parts()[0].min_time_unix_nano, batch.bytes().as_ptr(), range.rows.start)
    }

    pub(super) fn is_same_batch(&self, a: &RowRange, b: &RowRange) -> bool {
        self.source(a).part.batch.is(&self.source(b).part.batch)
    }

    fn is_same_group(&self, a: &RowRange, b: &RowRange) -> bool {
        a.segment() == b.segment() && self.source(a).group == self.source(b).group
    }
}
