//! Decodes write requests, and checks that their rows round-trip through a batch.

use oteld_columnar::batch::{Batch, PartRows, SeriesCache};
use oteld_columnar::column::canonical::row_bytes;
use oteld_columnar::model::{RequestId, Rows, Shard, Signal, Split, Splits, Tenant};
use oteld_ingest::Occurrence;
use oteld_ingest::admit::{Admission, AdmitOptions, Ticket};
use oteld_ingest::decode::{
    DecodeContext, DecodeError, DecodedRequest, RemoteWriteOptions, RemoteWriteVersion, decode_json,
    decode_protobuf, decode_remote_write,
};
use oteld_ingest::decompress::Encoding;
use oteld_ingest::route::route;

/// Decompresses `data` in every encoding, and checks the size limit and that all memory is released.
pub fn decompress(data: &[u8]) {
    const BYTES_MAX: usize = 1 << 20;
    let admission = Admission::new(AdmitOptions { message_bytes_max: BYTES_MAX, ..AdmitOptions::default() });
    for encoding in [Encoding::Gzip, Encoding::Deflate, Encoding::Zstd, Encoding::Snappy] {
        let mut ticket = admission.ticket();
        if let Ok(message) = oteld_ingest::decompress::decompress(encoding, data, &mut ticket) {
            assert!(message.len() <= BYTES_MAX, "{encoding:?} exceeded the size limit");
        }
    }
    assert_eq!(admission.snapshot().used_bytes, 0);
}

pub fn protobuf(signal: Signal, data: &[u8]) {
    round_trip(|context, ticket| decode_protobuf(signal, context, data, ticket));
}

pub fn loki_push(data: &[u8]) {
    use oteld_ingest::decode::{PushFormat, decode_loki_push};
    for format in [PushFormat::Protobuf, PushFormat::Json] {
        round_trip(|context, ticket| decode_loki_push(format, context, data, ticket));
    }
}

pub fn json(data: &[u8]) {
    for signal in Signal::ALL {
        round_trip(|context, ticket| decode_json(signal, context, data, ticket));
    }
}

pub fn remote_write(data: &[u8]) {
    for version in [RemoteWriteVersion::V1, RemoteWriteVersion::V2] {
        let ha_replica_labels = ["replica".to_owned()].into();
        let options = RemoteWriteOptions { version, ha_replica_labels, metadata_flag: None };
        round_trip(|context, ticket| decode_remote_write(context, &options, data, ticket));
    }
}

fn round_trip(decode: impl Fn(DecodeContext<'_>, &mut Ticket) -> Result<DecodedRequest, DecodeError>) {
    let tenant = &Tenant::default();
    let request = RequestId(1);
    let series_cache = &SeriesCache::new(1 << 20);
    let occurrence = Occurrence { id: request, arrived_unix_nano: 1 << 40 };
    let context = DecodeContext { redactor: None, tenant, occurrence, series_cache, keeps_entity_refs: true };
    let decode = || decode(context, &mut Admission::new(AdmitOptions::default()).ticket());
    let Ok(DecodedRequest { rows, .. }) = decode() else { return };
    if rows.is_empty() {
        return;
    }
    let signal = rows.signal();
    let expected = canonical(rows.materialize().expect("accepted rows are valid"));
    let check = |rows| {
        let splits = Splits { first: Split::whole(1, Shard(0), 2), later: Vec::new() };
        let part =
            |(shard, rows)| PartRows { request, digest: 1, tenant: tenant.clone(), shard, epoch: 1, rows };
        let mut parts: Vec<_> = route(tenant, request, &splits, rows).into_iter().map(part).collect();
        let all: Vec<usize> = (0..parts.len()).collect();
        series_cache.define(&mut parts, 1);
        let sent = Batch::encode_cached(signal, parts).bytes_for(&|_| false);
        let received = Batch::parse(sent).and_then(|batch| batch.decode_parts(&all));
        assert!(canonical(received.expect("a replica decodes the batch")) == expected, "the rows changed");
    };
    check(rows);
    if signal == Signal::Metrics {
        check(decode().expect("the request decodes with cached series").rows);
    }
}

/// Returns the rows in a form that ignores their order and treats NaN as equal to itself.
fn canonical(rows: Rows) -> Vec<Vec<u8>> {
    let mut rows: Vec<_> = match rows {
        Rows::Metrics(rows) => rows.iter().map(row_bytes).collect(),
        Rows::Logs(rows) => rows.iter().map(row_bytes).collect(),
        Rows::Traces(rows) => rows.iter().map(row_bytes).collect(),
    };
    rows.sort();
    rows
}
