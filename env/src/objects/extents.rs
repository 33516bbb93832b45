//! Byte ranges of an object, and the encoding of a sparse cache block: the extents of it that have been downloaded.
//!
//! A block is a sequence of extents, sorted and disjoint. Each is its offset in the object (8 bytes), its length
//! (4 bytes) and its content.

use std::ops::Range;

use bytes::Bytes;

/// An offset in an object, and the bytes there.
pub(super) type Extent<'a> = (u64, &'a [u8]);

/// Yields the extents of an encoded block. A truncated extent ends the block.
pub(super) fn decode(mut block: &[u8]) -> impl Iterator<Item = Extent<'_>> {
    std::iter::from_fn(move || {
        let (offset, rest) = block.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (bytes, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        block = rest;
        Some((u64::from_le_bytes(*offset), bytes))
    })
}

/// Encodes the union of `extents`, each of which must be shorter than 4 GiB.
pub(super) fn encode(mut extents: Vec<Extent<'_>>) -> Bytes {
    extents.sort_by_key(|(offset, _)| *offset);
    let mut block = Vec::with_capacity(extents.iter().map(|(_, bytes)| 12 + bytes.len()).sum());
    let mut end = 0;
    for extent in extents {
        let Some((offset, bytes)) = clip(extent, &(end..u64::MAX)) else { continue };
        block.extend(offset.to_le_bytes());
        block.extend((bytes.len() as u32).to_le_bytes());
        block.extend_from_slice(bytes);
        end = offset + bytes.len() as u64;
    }
    block.into()
}

pub(super) fn range_of((offset, bytes): Extent<'_>) -> Range<u64> {
    offset..offset.saturating_add(bytes.len() as u64)
}

/// Returns the part of `extent` within `range`; `None` if it is empty.
pub(super) fn clip<'a>(extent: Extent<'a>, range: &Range<u64>) -> Option<Extent<'a>> {
    let (offset, bytes) = extent;
    let start = range.start.max(offset);
    let end = range.end.min(range_of(extent).end);
    (start < end).then(|| (start, &bytes[(start - offset) as usize..(end - offset) as usize]))
}

/// Sorts ranges, and merges those that are at most `gap_max` bytes apart.
pub fn coalesce(mut ranges: Vec<Range<u64>>, gap_max: u64) -> Vec<Range<u64>> {
    ranges.retain(|range| !range.is_empty());
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, merged| {
        let is_near = next.start <= merged.end.saturating_add(gap_max);
        if is_near {
            merged.end = merged.end.max(next.end);
        }
        is_near
    });
    ranges
}

/// Removes `hole` from sorted, disjoint `ranges`. Returns whether they overlapped it.
pub(super) fn subtract(ranges: &mut Vec<Range<u64>>, hole: &Range<u64>) -> bool {
    let first = ranges.partition_point(|range| range.end <= hole.start);
    let end = ranges.partition_point(|range| range.start < hole.end);
    if first >= end || hole.is_empty() {
        return false;
    }
    let rest = [ranges[first].start..hole.start, hole.end..ranges[end - 1].end];
    ranges.splice(first..end, rest.into_iter().filter(|range| !range.is_empty()));
    true
}
