//! Prometheus' chunks of floats and native histograms, which streamed remote read carries
//! (`tsdb/docs/format/chunks.md` in its repository).

mod bits;
mod encode;
mod decode;
#[cfg(test)]
mod tests;

pub use self::bits::ChunkError;
pub use self::decode::{Decoder, SampleSink, decoder};
pub use self::encode::{CHUNK_SAMPLES_MAX, float_chunks, histogram_chunks};

/// The values of `Chunk::encoding`.
const XOR: i32 = 1;
const HISTOGRAM: i32 = 2;
const FLOAT_HISTOGRAM: i32 = 3;

/// The bits of the NaN that marks the end of a series.
const STALE: u64 = 0x7ff0_0000_0000_0002;

/// The schema of histograms with custom bucket bounds.
const CUSTOM_SCHEMA: i32 = -53;

/// The two highest bits of the flags of a chunk of gauge histograms.
const GAUGE_FLAGS: u64 = 0b11;
