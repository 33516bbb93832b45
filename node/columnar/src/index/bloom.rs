//! Partitioned Bloom filters, stored so that one read tests a key against every page of a segment.
//!
//! A filter has [`STRIPES`] partitions of equal width, and all bits of a key are in one of them. A *stripe*
//! concatenates the same partition of every page, so a lookup reads 1/256 of the segment's filters.

/// Number of partitions in every filter.
pub const STRIPES: usize = 256;

/// Maximum number of bits set per key.
pub(super) const PROBES_MAX: u8 = 8;

/// The dimensions of one page's filter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilterShape {
    /// Bytes per partition; 0 if the page has no filter.
    pub width: u16,
    /// Bits set per key.
    pub probes: u8,
}

impl FilterShape {
    /// Returns the best shape for `keys` keys in at most `bytes` bytes. Below half a bit per key a filter would
    /// be almost all ones, so it is omitted.
    pub(super) fn new(keys: usize, bytes: usize) -> Self {
        let width = (bytes / STRIPES).min(usize::from(u16::MAX));
        let bits_per_key = (width * STRIPES * 8) as f64 / keys.max(1) as f64;
        if bits_per_key < 0.5 {
            return FilterShape::default();
        }
        let probes = (bits_per_key * std::f64::consts::LN_2).round() as u8;
        FilterShape { width: width as u16, probes: probes.clamp(1, PROBES_MAX) }
    }

    /// Returns the number that a directory stores.
    pub(super) fn encode(self) -> i64 {
        i64::from(self.width) << 4 | i64::from(self.probes)
    }

    pub(super) fn decode(stored: i64) -> Option<Self> {
        let shape = FilterShape { width: u16::try_from(stored >> 4).ok()?, probes: stored as u8 & 15 };
        (shape.probes <= PROBES_MAX).then_some(shape)
    }

    pub(super) fn bytes(self) -> usize {
        usize::from(self.width) * STRIPES
    }

    /// Yields the positions of a key's bits within its partition.
    pub(super) fn bits(self, mut hash: u64) -> impl Iterator<Item = usize> {
        (0..self.probes).map(move |_| {
            hash = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            (((hash >> 32) * u64::from(self.width) * 8) >> 32) as usize
        })
    }

    /// Builds a filter of this shape, with its partitions in order.
    pub(super) fn build(self, hashes: impl Iterator<Item = u64>) -> Vec<u8> {
        let mut filter = vec![0; self.bytes()];
        for hash in hashes {
            let start = stripe_of(hash) * usize::from(self.width);
            self.bits(hash).for_each(|bit| filter[start + bit / 8] |= 1 << (bit % 8));
        }
        filter
    }

    /// Tests a key against `partition`, which must be the filter's partition [`stripe_of`] the key.
    pub fn may_contain(self, partition: &[u8], hash: u64) -> bool {
        self.bits(hash).all(|bit| partition[bit / 8] & 1 << (bit % 8) != 0)
    }
}

/// Returns the index of the partition that holds a key.
pub fn stripe_of(hash: u64) -> usize {
    (hash >> 56) as usize
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn false_positive_rate_is_under_one_percent() {
        let hash = |key: u32| xxh3_64(&key.to_le_bytes());
        let shape = FilterShape::new(8192, 8192 * 12 / 8);
        let filter = shape.build((0..8192).map(hash));
        let partition = |hash| &filter[stripe_of(hash) * usize::from(shape.width)..];
        let found = |keys: std::ops::Range<u32>| {
            keys.map(hash).filter(|hash| shape.may_contain(partition(*hash), *hash)).count()
        };
        assert_eq!(found(0..8192), 8192);
        assert!(found(10_000..110_000) < 1000);
    }
}
