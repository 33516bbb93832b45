//! Compresses batches for the append stream, as two zstd frames: the header with the definitions that one replica
//! lacks, and the rows. gRPC's own compression would compress the rows again for each replica.

use std::cell::RefCell;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use oteld_store::batch::Batch;
use zstd::bulk::{Compressor, Decompressor};

use super::connections::MESSAGE_BYTES_MAX;

/// The fastest level that has entropy coding. With it, a batch is smaller than the gzipped request.
const LEVEL: i32 = 1;

thread_local! {
    static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::new(Compressor::new(LEVEL).expect("the level is valid"));
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// A batch whose rows are compressed at most once, on first use. Cheap to clone.
#[derive(Clone)]
pub struct OutgoingBatch {
    batch: Batch,
    compressed_body: Arc<OnceLock<Vec<u8>>>,
}

impl OutgoingBatch {
    pub fn new(batch: Batch) -> Self {
        OutgoingBatch { batch, compressed_body: Arc::default() }
    }

    pub fn batch(&self) -> &Batch {
        &self.batch
    }

    /// Returns the frame of the rows. For a large batch, make the first call on the blocking pool.
    pub fn compressed_body(&self) -> &[u8] {
        self.compressed_body.get_or_init(|| compress(self.batch.body()))
    }

    /// Returns the compressed form of [`Batch::bytes_for`], and its length before compression.
    pub fn compressed_for(&self, knows: &dyn Fn(u128) -> bool) -> (Bytes, usize) {
        let head = self.batch.head_for(knows);
        let frames = [&compress(&head), self.compressed_body()].concat();
        (frames.into(), head.len() + self.batch.body().len())
    }
}

fn compress(bytes: &[u8]) -> Vec<u8> {
    COMPRESSOR
        .with_borrow_mut(|compressor| compressor.compress(bytes))
        .expect("the output has room for any input")
}

/// Reverses [`OutgoingBatch::compressed_for`].
///
/// # Errors
/// Fails if `len` exceeds the message limit, or if the frames are corrupt or hold more than `len` bytes.
pub fn decompress(frames: &[u8], len: usize) -> Result<Bytes, String> {
    if len > MESSAGE_BYTES_MAX {
        return Err(format!("the batch has {len} bytes, over the limit of {MESSAGE_BYTES_MAX}"));
    }
    let mut bytes = Vec::with_capacity(len);
    let decompressed =
        DECOMPRESSOR.with_borrow_mut(|context| context.decompress_to_buffer(frames, &mut bytes));
    decompressed.map_err(|error| format!("cannot decompress the batch: {error}"))?;
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use oteld_env::Random;
    use oteld_store::batch::PartRows;
    use oteld_store::model::sample::Sample;
    use oteld_store::model::{RequestId, Shard, Signal, Tenant};

    use super::*;

    fn batch(signal: Signal) -> Batch {
        let tenant = Tenant::default();
        let request = RequestId(1);
        let sample = Sample { tenant: tenant.clone(), time_unix_nano: 1..1000, request };
        let rows = sample.rows(&Random::from_seed(1), signal, 200);
        Batch::encode(signal, vec![PartRows { request, digest: 2, tenant, shard: Shard(3), epoch: 4, rows }])
    }

    #[test]
    fn each_replica_gets_the_definitions_that_it_lacks() {
        for signal in [Signal::Metrics, Signal::Logs, Signal::Traces] {
            let outgoing = OutgoingBatch::new(batch(signal));
            for modulus in [1, 2, u128::MAX] {
                let knows = |hash: u128| hash.is_multiple_of(modulus);
                let (frames, len) = outgoing.compressed_for(&knows);
                assert_eq!(decompress(&frames, len), Ok(outgoing.batch().bytes_for(&knows)));
            }
        }
    }

    #[test]
    fn wrong_lengths_and_truncated_frames_are_errors() {
        let (frames, len) = OutgoingBatch::new(batch(Signal::Logs)).compressed_for(&|_| false);
        assert!(decompress(&frames, len - 1).is_err());
        assert!(decompress(&frames, usize::MAX).is_err());
        assert!(decompress(&frames[..frames.len() - 1], len).is_err());
    }
}
