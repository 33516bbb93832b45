//! Column encodings, shared by batches and segments.
//!
//! An empty column is encoded as zero bytes. A column does not store its value count; the caller supplies it.
//! Every block of [`integers::BLOCK`] values occupies at least two bytes, so the input length bounds a
//! decoder's allocations (see [`Reader::check_count`]).

mod bit_packing;
mod dictionary;
mod error;
pub mod compression;
pub mod gather;
mod heap;
pub mod linked;
pub mod postings;
mod reader;
mod scalar;
pub mod search;
mod selection;
mod templates;
pub(crate) mod tokens;
mod vector;

pub mod bytes;
pub mod canonical;
pub mod floats;
pub mod integers;
pub mod table;
pub mod values;

pub use error::FormatError;
pub use heap::Cell;
pub(crate) use heap::{ChunkPosition, ValueHeap, interleave, reserve_multiple};
pub use reader::Reader;
pub(crate) use scalar::RecentRows;
pub use scalar::Scalar;
pub use selection::Selection;
pub use selection::retain_by_mask;
pub use table::ColumnSource;
pub use table::{Column, Table, TableWriter};
pub(crate) use vector::{DictionaryBuilder, is_constant};
pub use vector::{TextVectorBuilder, Vector};

/// Trade-off between encoding speed and encoded size. The same decoders read every level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// Fastest encoding, used for write batches: byte-aligned integers and no compression.
    Fast,
    /// Bit packing, delta and decimal encoding, lz4.
    Small,
    /// For segment pages: same as `Small`, but also splits strings into templates and variables.
    Smallest,
    /// For columns that will be compressed with zstd: like `Smallest`, but byte-aligned and without lz4.
    Compressed,
}

/// Returns `len` zero bytes for the caller to overwrite. For `vec![0; len]`, jemalloc zeroes a large allocation by
/// returning its pages to the kernel, and the resulting page faults took a third of the time of a scan.
pub fn zeroed_buffer(len: usize) -> Vec<u8> {
    // Without the barrier, the compiler merges both steps into the same zeroing allocation.
    let mut bytes = std::hint::black_box(Vec::with_capacity(len));
    bytes.resize(len, 0);
    bytes
}

/// Appends a number as LEB128.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a signed integer as zigzag-encoded LEB128.
#[inline]
pub fn put_signed(out: &mut Vec<u8>, value: i64) {
    put_varint(out, zigzag(value));
}

pub(crate) fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

pub(crate) fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}
