//! Tests that the attribute cache, whose size depends on the request, does not change their rows.

use oteld_columnar::batch::{SeriesCache, WriteRows};
use oteld_columnar::model::{RequestId, Rows, Signal, SpanRow, Tenant};
use oteld_env::Random;
use oteld_ingest::Occurrence;
use oteld_ingest::admit::{Admission, AdmitOptions};
use oteld_ingest::decode::{DecodeContext, decode_protobuf};
use oteld_types::policy::{HashKey, RedactionRules, Redactor};
use prost::encoding;

fn field(number: u32, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    encoding::bytes::encode(number, &bytes.as_ref().to_vec(), &mut out);
    out
}

/// Encodes a span whose attributes have the given keys and encoded values.
fn span(attributes: impl IntoIterator<Item = (String, Vec<u8>)>) -> Vec<u8> {
    let mut span = [field(1, [1; 16]), field(2, [2; 8])].concat();
    encoding::fixed64::encode(7, &1, &mut span);
    for (key, value) in attributes {
        span.extend(field(9, [field(1, key), field(2, value)].concat()));
    }
    field(2, span)
}

fn decode_request(request: &[u8], redactor: Option<&Redactor>) -> WriteRows {
    let context = DecodeContext {
        tenant: &Tenant::default(),
        occurrence: Occurrence { id: RequestId(1), arrived_unix_nano: 1 },
        series_cache: &SeriesCache::new(0),
        redactor,
        keeps_entity_refs: true,
    };
    let ticket = &mut Admission::new(AdmitOptions::default()).ticket();
    decode_protobuf(Signal::Traces, context, request, ticket).expect("a valid request").rows
}

fn request(spans: &[Vec<u8>]) -> Vec<u8> {
    field(1, field(2, spans.concat()))
}

fn decode(spans: &[Vec<u8>], redactor: Option<&Redactor>) -> Vec<SpanRow> {
    match decode_request(&request(spans), redactor).materialize() {
        Ok(Rows::Traces(rows)) if rows.len() == spans.len() => rows,
        other => panic!("expected {} spans, got {other:?}", spans.len()),
    }
}

/// Encodes one of `count` strings, byte strings, arrays or integers.
fn random_value(random: &Random, count: u64, width: usize) -> Vec<u8> {
    let number = random.in_range(0..count);
    let text = format!("{number:width$}");
    match random.in_range(0..6) {
        0..3 => field(1, text),
        3 => field(7, text),
        4 => field(5, field(1, field(1, text))),
        _ => {
            let mut value = Vec::new();
            encoding::uint64::encode(3, &number, &mut value);
            value
        }
    }
}

#[test]
fn spans_decode_alike_in_small_and_large_requests() {
    let random = Random::from_seed(1);
    let [drop, hash, mask] = ["key0", "key1", "3"].map(|pattern| [pattern.to_owned()].into());
    let redactor = Redactor::new(&RedactionRules { drop, hash, mask }, HashKey::default(), "").unwrap();
    // The values fit, evict each other, are almost too long for the cache, and are too long.
    for (count, width) in [(5, 1), (500, 1), (500, 140), (5, 200)] {
        let attribute = |_| (format!("key{}", random.in_range(0..4)), random_value(&random, count, width));
        let spans = Vec::from_iter((0..1000).map(|_| span((0..6).map(attribute))));
        for redactor in [None, Some(&redactor)] {
            let singly = Vec::from_iter(spans.chunks(1).flat_map(|span| decode(span, redactor)));
            assert!(decode(&spans, redactor) == singly, "{count} values of width {width}, {redactor:?}");
        }
    }
}

#[test]
fn spans_and_their_attributes_need_no_allocations_of_their_own() {
    let attributes = |number: u32| (0..8).map(move |key| (format!("key{key}"), field(1, number.to_string())));
    let request = request(&Vec::from_iter((0..5000).map(|number| span(attributes(number)))));
    let allocations = allocation_counter::measure(|| assert_eq!(decode_request(&request, None).len(), 5000));
    assert!(allocations.count_total < 500, "{allocations:?}");
}
