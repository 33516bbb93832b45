//! The segment section that lists applied write requests for deduplicating retries, sorted by request id and
//! body digest.

use oteld_columnar::column::{
    Column, Effort, FormatError, Reader, Selection, Table, bytes, integers, put_varint, table,
};
use oteld_columnar::entities::collect;
use oteld_columnar::model::{RequestId, Shard};

use super::AppliedId;

/// Request id: 16 bytes, big-endian.
const REQUEST: Column = Column::first(1);
const DIGEST: Column = Column::first(2);
/// The shard set of each request, as a string of delta-encoded varints. Equal sets share a dictionary entry.
const SHARDS: Column = Column::first(3);

pub(super) fn encode(ids: &[AppliedId]) -> Vec<u8> {
    let mut ids: Vec<&AppliedId> = ids.iter().collect();
    ids.sort();
    let requests: Vec<[u8; 16]> = ids.iter().map(|id| id.request.0.to_be_bytes()).collect();
    let sets: Vec<Vec<u8>> = ids.iter().map(|id| encode_shards(&id.shards)).collect();
    let mut out = Vec::new();
    table::write(&mut out, Effort::Smallest, |table| {
        table.column(REQUEST, |out, effort| {
            bytes::encode(out, effort, &requests.iter().map(|id| &id[..]).collect::<Vec<_>>());
        });
        table.column(DIGEST, |out, effort| integers::encode_u64(out, effort, ids.iter().map(|id| id.digest)));
        table.column(SHARDS, |out, effort| {
            bytes::encode(out, effort, &sets.iter().map(Vec::as_slice).collect::<Vec<_>>());
        });
    });
    out
}

/// Decodes only the request ids, skipping digests and shard sets.
pub(super) fn decode_requests(bytes: &[u8], count: u64) -> Result<Vec<RequestId>, FormatError> {
    let mut reader = Reader::new(bytes, "applied ids");
    let all = Selection::all(reader.check_count(count)?);
    let requests = Table::open(&mut reader)?.read_required(REQUEST, &all, bytes::decode_arrays)?;
    Ok(requests.into_iter().map(|id| RequestId(u128::from_be_bytes(id))).collect())
}

/// Decodes the entries of the requests for which `take` returns true.
pub(super) fn decode(
    bytes: &[u8],
    count: u64,
    take: impl Fn(RequestId) -> bool,
) -> Result<Vec<AppliedId>, FormatError> {
    let mut reader = Reader::new(bytes, "applied ids");
    let all = Selection::all(reader.check_count(count)?);
    let mut table = Table::open(&mut reader)?;
    let mut requests: Vec<[u8; 16]> = table.read_required(REQUEST, &all, bytes::decode_arrays)?;
    let is_taken = |id: &[u8; 16]| take(RequestId(u128::from_be_bytes(*id)));
    let taken = requests.iter().enumerate().filter(|(_, id)| is_taken(id)).map(|(index, _)| index..index + 1);
    let taken = Selection::of(all.len(), taken);
    requests.retain(is_taken);
    let mut requests = requests.into_iter();
    let mut digests = table.read_required(DIGEST, &taken, integers::decode_u64)?.into_iter();
    let mut sets = table
        .read_required(SHARDS, &taken, |reader, taken| bytes::decode_with(reader, taken, decode_shards))?
        .into_iter();
    let ids = collect(table.invalid(), taken.len(), || {
        let request = RequestId(u128::from_be_bytes(requests.next()?));
        Some(AppliedId { request, digest: digests.next()?, shards: sets.next()? })
    })?;
    reader.finish()?;
    Ok(ids)
}

fn encode_shards(shards: &[Shard]) -> Vec<u8> {
    assert!(shards.is_sorted(), "the shards of an applied id are sorted");
    let mut out = Vec::new();
    let mut last = 0;
    for shard in shards {
        put_varint(&mut out, u64::from(shard.0 - last));
        last = shard.0;
    }
    out
}

fn decode_shards(bytes: &[u8]) -> Result<Vec<Shard>, FormatError> {
    let mut reader = Reader::new(bytes, "shards of an applied id");
    let mut shards = Vec::new();
    let mut last = 0_u64;
    while reader.remaining() > 0 {
        last = last.saturating_add(reader.varint()?);
        shards.push(Shard(u32::try_from(last).map_err(|_| reader.invalid())?));
    }
    Ok(shards)
}
