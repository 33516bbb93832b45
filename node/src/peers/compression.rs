//! Compresses traffic between nodes with zstd. gRPC's own compression would compress the rows of a batch again for
//! each replica.

use std::cell::RefCell;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use oteld_columnar::batch::Batch;
use oteld_rpc::node::{Compressed, LeafReply};
use thiserror::Error;
use zstd::bulk::{Compressor, Decompressor};

use super::connections::MESSAGE_BYTES_MAX;

/// The fastest level that has entropy coding. With it, a batch is smaller than the gzipped request.
const LEVEL: i32 = 1;

/// A smaller query result is not worth compressing.
const REPLY_BYTES_MIN: usize = 16 << 10;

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
        self.compressed_body.get_or_init(|| frame(self.batch.body()))
    }

    /// Returns [`Batch::bytes_for`] as two frames: the header with the definitions that the replica lacks, and the rows.
    pub fn compressed_for(&self, knows: &dyn Fn(u128) -> bool) -> Compressed {
        let head = self.batch.head_for(knows);
        let frames = [&frame(&head), self.compressed_body()].concat().into();
        Compressed { frames, uncompressed_len: (head.len() + self.batch.body().len()) as u32 }
    }
}

/// Compresses a message of less than 4 GiB.
pub fn compress(bytes: &[u8]) -> Compressed {
    Compressed { frames: frame(bytes).into(), uncompressed_len: bytes.len() as u32 }
}

fn frame(bytes: &[u8]) -> Vec<u8> {
    COMPRESSOR
        .with_borrow_mut(|compressor| compressor.compress(bytes))
        .expect("the output has room for any input")
}

/// A compressed message that is invalid.
#[derive(Debug, Error)]
pub enum DecompressError {
    #[error("the message has {len} bytes, over the limit of {MESSAGE_BYTES_MAX}")]
    TooLarge { len: usize },
    #[error("cannot decompress the message: {0}")]
    Corrupt(std::io::Error),
}

/// Reverses [`compress`] and [`OutgoingBatch::compressed_for`].
///
/// # Errors
/// Fails if the stated length exceeds the message limit, or if the frames are corrupt or hold more than that length.
pub fn decompress(Compressed { frames, uncompressed_len }: &Compressed) -> Result<Bytes, DecompressError> {
    let len = *uncompressed_len as usize;
    if len > MESSAGE_BYTES_MAX {
        return Err(DecompressError::TooLarge { len });
    }
    let mut bytes = Vec::with_capacity(len);
    let decompressed =
        DECOMPRESSOR.with_borrow_mut(|context| context.decompress_to_buffer(frames, &mut bytes));
    decompressed.map_err(DecompressError::Corrupt)?;
    Ok(bytes.into())
}

/// Compresses the result in a leaf's message, if it is large.
pub fn compress_reply(mut message: LeafReply) -> LeafReply {
    if message.reply.len() >= REPLY_BYTES_MIN {
        message.compressed_reply = Some(compress(&std::mem::take(&mut message.reply)));
    }
    message
}

/// Reverses [`compress_reply`]. Fails like [`decompress`].
pub fn decompress_reply(mut message: LeafReply) -> Result<LeafReply, DecompressError> {
    if let Some(compressed) = message.compressed_reply.take() {
        message.reply = decompress(&compressed)?;
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use oteld_columnar::batch::PartRows;
    use oteld_columnar::model::sample::Sample;
    use oteld_columnar::model::{RequestId, Shard, Signal, Tenant};
    use oteld_env::Random;

    use super::*;

    fn batch(signal: Signal) -> Batch {
        let tenant = Tenant::default();
        let request = RequestId(1);
        let sample = Sample { tenant: tenant.clone(), time_unix_nano: 1..1000, request };
        let rows = sample.rows(&Random::from_seed(1), signal, 200);
        Batch::encode(signal, vec![PartRows { request, digest: 2, tenant, shard: Shard(3), epoch: 4, rows }])
    }

    #[test]
    fn only_large_query_results_are_compressed() {
        for len in [0, REPLY_BYTES_MIN - 1, REPLY_BYTES_MIN] {
            let message = LeafReply { reply: vec![7; len].into(), part: 3, ..LeafReply::default() };
            let sent = compress_reply(message.clone());
            assert_eq!(sent.reply.len(), len % REPLY_BYTES_MIN);
            assert_eq!(decompress_reply(sent).unwrap(), message);
        }
    }

    #[test]
    fn each_replica_gets_the_definitions_that_it_lacks() {
        for signal in [Signal::Metrics, Signal::Logs, Signal::Traces] {
            let outgoing = OutgoingBatch::new(batch(signal));
            for modulus in [1, 2, u128::MAX] {
                let knows = |hash: u128| hash.is_multiple_of(modulus);
                assert_eq!(
                    decompress(&outgoing.compressed_for(&knows)).unwrap(),
                    outgoing.batch().bytes_for(&knows)
                );
            }
        }
    }

    #[test]
    fn wrong_lengths_and_truncated_frames_are_errors() {
        let valid = OutgoingBatch::new(batch(Signal::Logs)).compressed_for(&|_| false);
        for uncompressed_len in [valid.uncompressed_len - 1, u32::MAX] {
            assert!(decompress(&Compressed { uncompressed_len, ..valid.clone() }).is_err());
        }
        let frames = valid.frames.slice(..valid.frames.len() - 1);
        assert!(decompress(&Compressed { frames, ..valid }).is_err());
    }
}
