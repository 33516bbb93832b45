//! Encoding of WAL records: batch parts, cursor updates and series and stream definitions.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use oteld_columnar::batch::{Definition, FormatError, Kind};
use oteld_columnar::model::Shard;
use oteld_types::{LogPrefix, ReplicaId};

const KIND_PARTS: u8 = 1;
const KIND_CURSOR: u8 = 2;
const KIND_DEFINITION: u8 = 3;
/// Size of a record header, which holds the record kind and the body length.
const RECORD_HEADER_BYTES: usize = 8;

/// A record in a WAL commit group.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Record {
    /// An encoded batch, and the indexes within it of the request parts that the store accepted. Each
    /// accepted part gets the next log position.
    Parts { batch: Bytes, accepted: Vec<u32> },
    /// An update of how far a peer's log has been replicated.
    Cursor(CursorAdvance),
    /// A series or stream definition that later batches in the same file reference by hash.
    Definition(Arc<Definition>),
}

/// A cursor update: this store has durably replicated `peer`'s log up to `to` for `shards`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CursorAdvance {
    pub peer: ReplicaId,
    pub to: LogPrefix,
    /// Each shard with the epoch at which this store joined the shard's replica set.
    pub shards: Vec<(Shard, u64)>,
}

/// The reason why the records of a commit group cannot be decoded, although its checksum matches.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("WAL record header is truncated")]
    TruncatedHeader,
    #[error("WAL record extends past the end of its commit group")]
    PastEndOfGroup,
    #[error("WAL record has an unknown kind")]
    UnknownKind,
    #[error("WAL record has a truncated count of request parts")]
    TruncatedPartCount,
    #[error("WAL record has a truncated list of request parts")]
    TruncatedPartList,
    #[error("WAL cursor record is truncated")]
    TruncatedCursor,
    #[error("WAL cursor record has a truncated shard list")]
    TruncatedShardList,
    #[error("WAL definition record has an unknown kind")]
    UnknownDefinitionKind,
    #[error("WAL commit group length overflows the file offset")]
    GroupTooLong,
    #[error("WAL commit group has trailing bytes after its last record")]
    TrailingBytes,
    #[error("cannot parse a batch: {0}")]
    Batch(FormatError),
    #[error("WAL record references request part {part} of a batch with {parts} parts")]
    MissingPart { part: usize, parts: usize },
}

/// Encoded size of a cursor record's fixed fields: peer, boot (process run), nonce and sequence.
const CURSOR_BYTES: usize = 16 + 3 * 8;
/// Encoded size of one shard and epoch pair in a cursor record.
const CURSOR_SHARD_BYTES: usize = 4 + 8;

impl Record {
    /// Number of log positions that the record occupies.
    pub(crate) fn positions(&self) -> u64 {
        match self {
            Record::Parts { accepted, .. } => accepted.len() as u64,
            Record::Cursor(_) | Record::Definition(_) => 0,
        }
    }

    /// Length of the encoded record.
    pub(crate) fn encoded_len(&self) -> usize {
        RECORD_HEADER_BYTES + self.body_len()
    }

    /// Offset of the batch's bytes in the encoded record.
    pub(crate) fn batch_offset(accepted: usize) -> usize {
        RECORD_HEADER_BYTES + 4 + 4 * accepted
    }

    /// Offset of the series or stream definition's bytes in the encoded record.
    pub(crate) fn definition_offset() -> usize {
        RECORD_HEADER_BYTES + 1
    }

    fn body_len(&self) -> usize {
        match self {
            Record::Parts { batch, accepted } => 4 + 4 * accepted.len() + batch.len(),
            Record::Cursor(cursor) => CURSOR_BYTES + 4 + CURSOR_SHARD_BYTES * cursor.shards.len(),
            Record::Definition(definition) => 1 + definition.bytes.len(),
        }
    }

    /// Encodes the record into `out`, except for the batch bytes, which the caller appends verbatim.
    pub(crate) fn encode_head(&self, out: &mut Vec<u8>) {
        let kind = match self {
            Record::Parts { .. } => KIND_PARTS,
            Record::Cursor(_) => KIND_CURSOR,
            Record::Definition(_) => KIND_DEFINITION,
        };
        out.put_slice(&[kind, 0, 0, 0]);
        out.put_u32_le(u32::try_from(self.body_len()).expect("a group is below 4 GiB"));
        match self {
            Record::Parts { accepted, .. } => {
                out.put_u32_le(accepted.len() as u32);
                accepted.iter().for_each(|part| out.put_u32_le(*part));
            }
            Record::Cursor(CursorAdvance { peer, to, shards }) => {
                out.put_u128_le(peer.0);
                out.put_u64_le(to.boot);
                out.put_u64_le(to.nonce);
                out.put_u64_le(to.sequence);
                out.put_u32_le(shards.len() as u32);
                for (shard, since) in shards {
                    out.put_u32_le(shard.0);
                    out.put_u64_le(*since);
                }
            }
            Record::Definition(definition) => {
                out.put_u8(definition.kind.code());
                out.put_slice(&definition.bytes);
            }
        }
    }

    /// Decodes and consumes the next record of a checksum-verified commit group payload.
    ///
    /// # Errors
    /// Fails if the record is truncated or of an unknown kind.
    pub(crate) fn decode(payload: &mut Bytes) -> Result<Record, RecordError> {
        if payload.len() < RECORD_HEADER_BYTES {
            return Err(RecordError::TruncatedHeader);
        }
        let kind = payload.get_u8();
        payload.advance(3);
        let len = payload.get_u32_le() as usize;
        if payload.len() < len {
            return Err(RecordError::PastEndOfGroup);
        }
        let mut body = payload.split_to(len);
        match kind {
            KIND_PARTS => {
                let accepted = decode_list(&mut body)?;
                Ok(Record::Parts { batch: body, accepted })
            }
            KIND_CURSOR => {
                if body.len() < CURSOR_BYTES + 4 {
                    return Err(RecordError::TruncatedCursor);
                }
                let peer = ReplicaId(body.get_u128_le());
                let boot = body.get_u64_le();
                let nonce = body.get_u64_le();
                let n = body.get_u64_le();
                let to = LogPrefix { boot, nonce, sequence: n };
                let count = body.get_u32_le() as usize;
                if body.len() / CURSOR_SHARD_BYTES < count {
                    return Err(RecordError::TruncatedShardList);
                }
                let shards = (0..count).map(|_| (Shard(body.get_u32_le()), body.get_u64_le())).collect();
                Ok(Record::Cursor(CursorAdvance { peer, to, shards }))
            }
            KIND_DEFINITION => {
                let kind = body.first().copied().and_then(Kind::from_code);
                let kind = kind.ok_or(RecordError::UnknownDefinitionKind)?;
                body.advance(1);
                Ok(Record::Definition(Arc::new(Definition::new(kind, body))))
            }
            _ => Err(RecordError::UnknownKind),
        }
    }
}

fn decode_list(body: &mut Bytes) -> Result<Vec<u32>, RecordError> {
    if body.len() < 4 {
        return Err(RecordError::TruncatedPartCount);
    }
    let count = body.get_u32_le() as usize;
    if body.len() / 4 < count {
        return Err(RecordError::TruncatedPartList);
    }
    Ok((0..count).map(|_| body.get_u32_le()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(record: &Record) -> Vec<u8> {
        let mut out = Vec::new();
        record.encode_head(&mut out);
        if let Record::Parts { batch, .. } = record {
            out.extend_from_slice(batch);
        }
        out
    }

    #[test]
    fn records_round_trip() {
        let records = [
            Record::Parts { batch: Bytes::from_static(b"batch"), accepted: vec![0, 7] },
            Record::Cursor(CursorAdvance {
                peer: ReplicaId(9),
                to: LogPrefix { boot: 3, nonce: 8, sequence: 4 },
                shards: vec![(Shard(1), 6), (Shard(5), 2)],
            }),
            Record::Definition(Arc::new(Definition::new(Kind::Scope, Bytes::from_static(b"scope")))),
        ];
        let mut payload = Vec::new();
        for record in &records {
            let bytes = encode(record);
            assert_eq!(bytes.len(), record.encoded_len());
            payload.extend(bytes);
        }
        let mut payload = Bytes::from(payload);
        let decoded = [(); 3].map(|()| Record::decode(&mut payload).unwrap());
        assert_eq!(decoded, records);
        assert!(payload.is_empty());
    }

    #[test]
    fn a_truncated_record_is_an_error_at_every_length() {
        let bytes = encode(&Record::Parts { batch: Bytes::new(), accepted: vec![1, 2] });
        for len in 0..bytes.len() {
            assert!(Record::decode(&mut Bytes::copy_from_slice(&bytes[..len])).is_err(), "{len}");
        }
    }
}
