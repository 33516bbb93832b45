//! A blocked Bloom filter of all trace ids in a segment (`docs/design/storage.md`).
//!
//! A lookup by trace id has no time range, so it tests every segment. The filter stays on local disk when its segment is
//! tiered, the manifest locates it, and each block has its own checksum. A test therefore takes one small read, and
//! needs neither the page directory nor the object store.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::bloom::{FilterShape, PROBES_MAX};
use crate::column::FormatError;

/// Gives about one false positive in 6,000 tests, so that a lookup in a month of segments rarely has any.
const BITS_PER_TRACE: usize = 20;

const CHECKSUM_BYTES: usize = 8;
const WIDTH_MAX: usize = 512 - CHECKSUM_BYTES;

/// The dimensions of a filter. The default describes an absent one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceFilter {
    pub blocks: u32,
    /// Bytes per block, without its checksum.
    pub width: u16,
}

impl TraceFilter {
    /// Returns the dimensions and the stored form of a filter of [trace id hashes](super::trace_id_hash).
    pub fn build(mut hashes: Vec<u64>) -> (Self, Vec<u8>) {
        hashes.sort_unstable();
        hashes.dedup();
        let bytes = (hashes.len() * BITS_PER_TRACE).div_ceil(8);
        let blocks = bytes.div_ceil(WIDTH_MAX);
        let filter = TraceFilter { blocks: blocks as u32, width: bytes.div_ceil(blocks.max(1)) as u16 };

        let mut stored = vec![0; filter.bytes() as usize];
        for hash in hashes {
            let block = &mut stored[filter.block_of(hash).start as usize..];
            filter.shape().bits(hash).for_each(|bit| block[bit / 8] |= 1 << (bit % 8));
        }
        for block in stored.chunks_mut(filter.block_bytes() as usize) {
            let (bits, checksum) = block.split_at_mut(filter.width.into());
            checksum.copy_from_slice(&xxh3_64(bits).to_le_bytes());
        }
        (filter, stored)
    }

    pub fn is_absent(&self) -> bool {
        self.blocks == 0 || self.width == 0
    }

    /// Returns the stored size in bytes.
    pub fn bytes(self) -> u64 {
        u64::from(self.blocks) * self.block_bytes()
    }

    /// Returns the byte range, within the filter, of the block that holds a hash. Blocks ascend with their hashes.
    pub fn block_of(self, hash: u64) -> Range<u64> {
        let start = (((hash >> 32) * u64::from(self.blocks)) >> 32) * self.block_bytes();
        start..start + self.block_bytes()
    }

    /// Verifies a block, and yields those of `hashes` that it may contain. They must all belong to it.
    pub fn possible(self, block: &[u8], hashes: &[u64]) -> Result<impl Iterator<Item = u64>, FormatError> {
        let is_intact = |(bits, checksum): &(&[u8], &[u8; CHECKSUM_BYTES])| {
            crate::format::checksum_matches(xxh3_64(bits), u64::from_le_bytes(**checksum))
        };
        let (bits, _) = block
            .split_last_chunk()
            .filter(is_intact)
            .ok_or(FormatError::Checksum { what: "trace filter" })?;
        Ok(hashes.iter().copied().filter(move |hash| self.shape().may_contain(bits, *hash)))
    }

    fn block_bytes(self) -> u64 {
        u64::from(self.width) + CHECKSUM_BYTES as u64
    }

    fn shape(self) -> FilterShape {
        FilterShape { width: self.width, probes: PROBES_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(key: u32) -> u64 {
        xxh3_64(&key.to_le_bytes())
    }

    fn test(filter: TraceFilter, stored: &[u8], key: u32) -> Result<bool, FormatError> {
        let Range { start, end } = filter.block_of(hash(key));
        Ok(filter.possible(&stored[start as usize..end as usize], &[hash(key)])?.count() == 1)
    }

    #[test]
    fn all_keys_and_few_others_are_found() {
        for keys in [1, 2, 201, 202, 20_000] {
            let (filter, stored) = TraceFilter::build((0..keys).map(hash).collect());
            let found = |keys: Range<u32>| keys.filter(|key| test(filter, &stored, *key).unwrap()).count();
            assert_eq!(found(0..keys), keys as usize);
            assert!(keys < 200 || found(100_000..200_000) < 40, "{keys}");
        }
        assert_eq!(TraceFilter::build(Vec::new()), (TraceFilter::default(), Vec::new()));
    }

    #[test]
    fn a_corrupt_block_is_an_error() {
        let (filter, stored) = TraceFilter::build((0..10).map(hash).collect());
        for at in 0..stored.len() {
            let mut corrupt = stored.clone();
            corrupt[at] ^= 1;
            test(filter, &corrupt, 3).unwrap_err();
        }
    }
}
