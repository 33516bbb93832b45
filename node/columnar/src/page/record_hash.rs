//! Hashes log records and spans in their columns, without materializing them.

use std::sync::Arc;

use foldhash::HashMap;
use xxhash_rust::xxh3::xxh3_128;

use super::RecordRef;
use crate::column::canonical::put_stream;
use crate::model::Stream;

/// Computes 128-bit hashes of all fields of a row and of its stream, except for the arrival time. Replicas that received
/// different attempts of a request differ in that.
///
/// The hashes do not depend on the page that a row was decoded from. They may change between builds.
#[derive(Debug, Default)]
pub struct RecordHasher {
    /// Each stream is kept with its hash, so that no other gets its address.
    streams: HashMap<*const Stream, (Arc<Stream>, u128)>,
    buffer: Vec<u8>,
}

impl RecordHasher {
    pub fn hash(&mut self, record: &RecordRef) -> u128 {
        let stream = record.stream();
        let (_, stream_hash) = self.streams.entry(Arc::as_ptr(stream)).or_insert_with(|| {
            let mut bytes = Vec::new();
            put_stream(&mut bytes, stream);
            (stream.clone(), xxh3_128(&bytes))
        });
        self.buffer.clear();
        self.buffer.extend(stream_hash.to_le_bytes());
        record.put_fields(&mut self.buffer);
        xxh3_128(&self.buffer)
    }
}
