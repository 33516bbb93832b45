//! zstd compression of encoded columns, for long-lived segments. Column encodings see one block or string at
//! a time; zstd also removes repetition between them.

use std::cell::RefCell;
use std::fmt;

use zstd::bulk::{Compressor, Decompressor, compress};
use zstd::zstd_safe::CParameter;

use super::FormatError;

/// zstd compression level. Higher levels would take longer than the rest of the compaction.
const LEVEL: i32 = 3;
/// zstd level for estimating compressed sizes when comparing two encodings.
const QUICK_LEVEL: i32 = 1;
/// Columns smaller than this many bytes are not compressed, nor are those that would shrink by less than
/// `1 / SAVED_MIN`.
const BYTES_MIN: usize = 48;
const SAVED_MIN: usize = 16;
/// Guards against decompression bombs: the output is limited to this many bytes or `EXPANSION_MAX` times the
/// compressed size, whichever is larger.
const SMALL_BYTES: usize = 16 << 20;
const EXPANSION_MAX: usize = 256;

/// Minimum match length for logs and traces. Shorter matches are mostly coincidences in ids and numbers: they
/// save no space, and decompression time grows with the number of matches.
const LONG_MATCH_MIN: u32 = 6;

thread_local! {
    /// Creating a context takes longer than decompressing a small column.
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

fn may_decompress_to(packed: usize, len: usize) -> bool {
    len <= SMALL_BYTES.max(packed.saturating_mul(EXPANSION_MAX))
}

/// Compresses columns with zstd. Owns a compression context that is reused for a whole segment.
pub struct ColumnCompressor(Compressor<'static>);

impl fmt::Debug for ColumnCompressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ColumnCompressor")
    }
}

impl Default for ColumnCompressor {
    fn default() -> Self {
        ColumnCompressor(Compressor::new(LEVEL).expect("LEVEL is a valid zstd level"))
    }
}

impl ColumnCompressor {
    /// Creates a compressor that ignores matches shorter than `LONG_MATCH_MIN`.
    pub fn with_long_matches() -> Self {
        let mut compressor = ColumnCompressor::default();
        compressor.0.set_parameter(CParameter::MinMatch(LONG_MATCH_MIN)).expect("a valid match length");
        compressor
    }

    /// Compresses `bytes`; `None` if the savings are too small or the ratio exceeds the decompression limit.
    pub fn compress(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        if bytes.len() < BYTES_MIN {
            return None;
        }
        let packed = self.0.compress(bytes).ok()?;
        let is_smaller = packed.len() + bytes.len() / SAVED_MIN < bytes.len();
        (is_smaller && may_decompress_to(packed.len(), bytes.len())).then_some(packed)
    }
}

/// Estimates the size of `bytes` after zstd compression.
pub(crate) fn compressed_len(bytes: &[u8]) -> usize {
    compress(bytes, QUICK_LEVEL).map_or(bytes.len(), |packed| packed.len())
}

/// Decompresses a column. Fails unless the result has exactly `len` bytes.
pub fn decompress_column(packed: &[u8], len: u64) -> Result<Vec<u8>, FormatError> {
    let len = usize::try_from(len).ok().filter(|len| may_decompress_to(packed.len(), *len));
    let bytes = len.and_then(|len| {
        DECOMPRESSOR
            .with_borrow_mut(|context| context.decompress(packed, len))
            .ok()
            .filter(|bytes| bytes.len() == len)
    });
    bytes.ok_or(FormatError::Invalid { what: "compressed column" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitive_data_is_compressed_and_round_trips() {
        let mut packer = ColumnCompressor::default();
        let bytes = b"GET /api/orders 200 ".repeat(50);
        let packed = packer.compress(&bytes).unwrap();
        assert!(packed.len() < 100, "{} bytes", packed.len());
        assert_eq!(decompress_column(&packed, bytes.len() as u64).unwrap(), bytes);
        assert_eq!(packer.compress(&bytes[..20]), None, "too short");
        assert_eq!(packer.compress(&packed), None, "nothing repeats");
        for wrong in [0, 999, 1001, u64::MAX] {
            assert!(decompress_column(&packed, wrong).is_err(), "{wrong} bytes");
        }
        assert!(decompress_column(&packed[..packed.len() - 1], 1000).is_err());
        let zeros = vec![0; SMALL_BYTES + 1];
        assert_eq!(packer.compress(&zeros), None, "exceeds the decompression limit");
    }
}
