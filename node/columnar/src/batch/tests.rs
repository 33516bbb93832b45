//! Tests that batches round-trip and that corrupt input is rejected.

use oteld_env::Random;
use proptest::prelude::*;

use super::*;
use crate::column::canonical::row_bytes;
use crate::model::sample::Sample;
use crate::model::{AnyValue, LogRecord, LogRow, Resource, Scope, Stream, StreamId};
use crate::page::{ChunkConcatenation, Records};

fn parts(seed: u64, signal: Signal, sizes: &[usize]) -> Vec<PartRows> {
    let random = Random::from_seed(seed);
    sizes
        .iter()
        .enumerate()
        .map(|(number, size)| {
            let tenant = Tenant::new(["default", "other"][number % 2]);
            let request = RequestId(random.next_u128());
            let sample = Sample { tenant: tenant.clone(), time_unix_nano: 1..1 << 62, request };
            let rows = sample.rows(&random, signal, *size);
            PartRows { request, digest: 7, tenant, shard: Shard(number as u32 / 2), epoch: 3, rows }
        })
        .collect()
}

/// Returns the canonical encoding of each row, for bit-exact comparison.
fn bits(rows: &Rows) -> Vec<Vec<u8>> {
    match rows {
        Rows::Metrics(rows) => rows.iter().map(row_bytes).collect(),
        Rows::Logs(rows) => rows.iter().map(row_bytes).collect(),
        Rows::Traces(rows) => rows.iter().map(row_bytes).collect(),
    }
}

fn assert_holds(batch: &Batch, parts: &[PartRows]) {
    assert_eq!(batch.parts().len(), parts.len());
    for (index, part) in parts.iter().enumerate() {
        let header = &batch.parts()[index];
        assert_eq!((header.request, header.digest, header.shard), (part.request, part.digest, part.shard));
        assert_eq!((&header.tenant, header.epoch), (&part.tenant, part.epoch));
        assert_eq!(header.rows.len(), part.rows.len());
        assert_eq!(bits(&batch.decode(index).unwrap()), bits(&part.rows));
    }
    let every_other: Vec<usize> = (0..parts.len()).step_by(2).collect();
    let expected: Vec<Vec<u8>> = every_other.iter().flat_map(|part| bits(&parts[*part].rows)).collect();
    assert_eq!(bits(&batch.decode_parts(&every_other).unwrap()), expected);
}

/// Returns the byte ranges of the resource, scope and series definitions embedded in the batch.
fn carried(batch: &Batch) -> Vec<Range<usize>> {
    let lengths: Vec<usize> =
        batch.0.layout.definitions.iter().filter_map(|reference| reference.len).collect();
    let mut at = batch.0.body.start - lengths.iter().sum::<usize>();
    let slot = |len| {
        at += len;
        at - len..at
    };
    lengths.into_iter().map(slot).collect()
}

fn decode_all(batch: &Batch) -> Result<Rows, FormatError> {
    batch.decode_parts(&(0..batch.parts().len()).collect::<Vec<_>>())
}

fn sorted(mut parts: Vec<PartRows>) -> Vec<PartRows> {
    parts.sort_by_key(|part| (part.shard, part.request));
    parts
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn every_field_of_every_row_round_trips(seed: u64, sizes in proptest::collection::vec(0_usize..40, 0..6)) {
        for signal in Signal::ALL {
            let parts = sorted(parts(seed, signal, &sizes));
            let batch = Batch::encode(signal, parts.clone());
            assert_holds(&batch, &parts);
            let parsed = Batch::parse(batch.bytes().clone()).unwrap();
            assert_holds(&parsed, &parts);
            prop_assert_eq!(parsed.row_count() as usize, sizes.iter().sum::<usize>());
            prop_assert_eq!(parsed.signal(), signal);
        }
    }

    #[test]
    fn selected_parts_and_new_epochs_keep_the_rows(seed: u64, chosen in proptest::collection::vec(0_usize..5, 0..5)) {
        for signal in Signal::ALL {
            let all = sorted(parts(seed, signal, &[5, 0, 20, 9, 1]));
            let batch = Batch::encode(signal, all.clone());
            let mut chosen = chosen.clone();
            let selected = batch.select(&chosen).unwrap().with_epoch(&|shard| u64::from(shard.0) + 100);
            chosen.sort_unstable();
            chosen.dedup();
            let expected: Vec<PartRows> = chosen
                .iter()
                .map(|part| PartRows { epoch: u64::from(all[*part].shard.0) + 100, ..all[*part].clone() })
                .collect();
            assert_holds(&Batch::parse(selected.bytes().clone()).unwrap(), &expected);
            prop_assert!(batch.select(&[5]).is_err());
        }
    }

    #[test]
    fn concatenated_batches_keep_their_chosen_rows(
        seed: u64,
        batches in proptest::collection::vec(proptest::collection::vec((0_usize..40, any::<bool>()), 1..4), 0..5),
    ) {
        for signal in [Signal::Logs, Signal::Traces] {
            let mut chunk = ChunkConcatenation::new(signal, seed as usize % 200);
            let mut expected = Vec::new();
            for (number, sizes) in (0..).zip(&batches) {
                // Every other batch repeats strings and keys of an earlier one.
                let parts = sorted(parts(seed ^ (number / 2), signal, &Vec::from_iter(sizes.iter().map(|of| of.0))));
                let chosen = Vec::from_iter((0..parts.len()).filter(|part| sizes[*part].1));
                expected.extend(chosen.iter().flat_map(|part| bits(&parts[*part].rows)));
                chunk.append(&Batch::encode(signal, parts).open(&chosen)?)?;
            }
            prop_assert_eq!(bits(&Records::from(chunk.finish()).materialize()), expected);
        }
    }

    #[test]
    fn any_corruption_is_detected(seed: u64) {
        let random = Random::from_seed(seed);
        for signal in Signal::ALL {
            let bytes = Batch::encode(signal, parts(seed, signal, &[3, 4])).bytes().clone();
            for _ in 0..200 {
                let mut corrupt = bytes.to_vec();
                let at = random.in_range(0..corrupt.len() as u64) as usize;
                corrupt[at] ^= random.in_range(1..256) as u8;
                prop_assert!(Batch::parse(corrupt.into()).is_err(), "byte {}", at);
            }
            let cut = random.in_range(0..bytes.len() as u64) as usize;
            prop_assert!(Batch::parse(bytes.slice(..cut)).is_err());
            prop_assert!(Batch::parse([&bytes[..], &[0]].concat().into()).is_err());
        }
    }

    #[test]
    fn malformed_headers_with_valid_checksums_never_panic(seed: u64, flips in 1_usize..4) {
        let random = Random::from_seed(seed);
        for signal in Signal::ALL {
            let bytes = Batch::encode(signal, parts(seed, signal, &[1, 3, 2])).bytes().to_vec();
            let header_len = u32::from_le_bytes(bytes[8..12].try_into().unwrap()) as usize;
            for _ in 0..50 {
                let mut hostile = bytes.clone();
                for _ in 0..flips {
                    let at = random.in_range(24..24 + header_len as u64) as usize;
                    hostile[at] = *[0, 1, 0x7f, 0xff, random.next_u64() as u8]
                        .get(random.in_range(0..5) as usize)
                        .unwrap();
                }
                let checksum = layout::header_checksum(&hostile[..16], &hostile[24..24 + header_len]);
                hostile[16..24].copy_from_slice(&checksum.to_le_bytes());
                if let Ok(batch) = Batch::parse(hostile.into()) {
                    let _ = decode_all(&batch);
                    let _ = batch.select(&[0]);
                }
            }
        }
    }

    /// Decoding must not panic on malformed input with valid checksums, which an attacker can produce.
    #[test]
    fn malformed_rows_with_valid_checksums_never_panic(seed: u64, flips in 1_usize..4) {
        let random = Random::from_seed(seed);
        for signal in Signal::ALL {
            let batch = Batch::encode(signal, parts(seed, signal, &[3, 9]));
            for _ in 0..20 {
                let mut layout = batch.0.layout.clone();
                let ranges = carried(&batch).into_iter().chain([batch.0.body.clone()]);
                let mut payload: Vec<Vec<u8>> = ranges.map(|range| batch.bytes()[range].to_vec()).collect();
                for _ in 0..flips {
                    let piece = random.in_range(0..payload.len() as u64) as usize;
                    if !payload[piece].is_empty() {
                        let at = random.in_range(0..payload[piece].len() as u64) as usize;
                        payload[piece][at] = random.next_u64() as u8;
                    }
                }
                let body = payload.pop().unwrap();
                layout.body_checksum = xxh3_64(&body);
                let definitions = layout.definitions.iter_mut().zip(payload).map(|(reference, bytes)| {
                    let definition = Definition::new(reference.kind, bytes.into());
                    reference.hash = definition.hash;
                    Some(Arc::new(definition))
                });
                let definitions = definitions.collect();
                let hostile = Batch::build(layout, definitions, &body);
                let parsed = Batch::parse(hostile.bytes().clone()).unwrap();
                let _ = decode_all(&parsed);
            }
        }
    }
}

#[test]
fn rows_of_a_batch_share_their_definitions() {
    let parts = parts(1, Signal::Logs, &[64, 64]);
    let batch = Batch::encode(Signal::Logs, parts);
    let resources = |part| match batch.decode(part).unwrap() {
        Rows::Logs(rows) => rows.into_iter().map(|row| row.stream.resource.clone()).collect::<Vec<_>>(),
        _ => unreachable!(),
    };
    let once = resources(0);
    let again = resources(0);
    assert!(once.iter().zip(&again).all(|(one, other)| Arc::ptr_eq(one, other)));
}

#[test]
fn omitted_definitions_must_be_resolved_before_decoding() {
    for signal in Signal::ALL {
        let parts = sorted(parts(1, signal, &[20, 30]));
        let batch = Batch::encode(signal, parts.clone());
        let hashes: Vec<u128> = batch.definition_hashes().collect();
        let known = hashes[0];
        let lean = Batch::parse(batch.bytes_for(&|hash| hash == known)).unwrap();
        assert!(lean.bytes().len() < batch.bytes().len());
        assert_eq!(lean.decode(0).unwrap_err(), FormatError::MissingDefinitions(vec![known]));
        assert_eq!(lean.resolve(|_, _| None).unwrap_err(), FormatError::MissingDefinitions(vec![known]));

        let leanest = Batch::parse(batch.bytes_for(&|_| true)).unwrap();
        assert_eq!(carried(&leanest).len(), 0);
        let mut definitions = crate::batch::definition_cache::DefinitionCache::new(1 << 20);
        let all = definitions.resolve(&batch).unwrap();
        assert_eq!(all.omitted_definitions().count(), 0);
        let resolved = definitions.resolve(&leanest).unwrap();
        assert_eq!(resolved.omitted_definitions().map(|named| named.hash).collect::<Vec<_>>(), hashes);
        assert_holds(&resolved, &parts);
        assert_holds(&Batch::parse(resolved.select(&[0, 1]).unwrap().bytes().clone()).unwrap(), &parts);
        assert_eq!(batch.bytes_for(&|_| false), batch.bytes());
    }
}

/// Reporting the same series in a different order yields the same series list hash.
#[test]
fn series_list_is_independent_of_point_order() {
    let parts = parts(3, Signal::Metrics, &[50]);
    let mut turned = parts.clone();
    let Rows::Metrics(rows) = &mut turned[0].rows else { unreachable!() };
    rows.reverse();
    let hashes = |parts| {
        let mut hashes: Vec<u128> = Batch::encode(Signal::Metrics, parts).definition_hashes().collect();
        hashes.sort_unstable();
        hashes
    };
    assert_eq!(hashes(parts), hashes(turned));
}

/// The encoder's output matches the example in `docs/format/batch.md`.
#[test]
fn encoding_matches_the_documented_example() {
    let resource = Arc::new(Resource {
        attributes: [("service.name", "cart")].into_iter().collect(),
        ..Resource::default()
    });
    let scope = Arc::new(Scope { name: "cart".into(), ..Scope::default() });
    let stream = Arc::new(Stream { id: StreamId(0x11), resource, scope });
    let record = LogRecord {
        time_unix_nano: 1_000,
        severity_number: 9,
        body: AnyValue::String("hello".into()),
        attributes: [("n", 5_i64)].into_iter().collect(),
        ..LogRecord::default()
    };
    let row = LogRow { stream, request: RequestId(0x22), ordinal: 0, record };
    let part = PartRows {
        request: RequestId(0x22),
        digest: 0x33,
        tenant: Tenant::default(),
        shard: Shard(4),
        epoch: 5,
        rows: Rows::Logs(vec![row]),
    };
    let batch = Batch::encode(Signal::Logs, vec![part]);
    let hex: String = batch.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    let documented: String = include_str!("../../../../docs/format/batch.md")
        .lines()
        .skip_while(|line| *line != "```hex")
        .skip(1)
        .take_while(|line| *line != "```")
        .map(|line| line.split('#').next().unwrap_or_default().replace(' ', ""))
        .collect();
    assert!(hex == documented, "the encoder wrote:\n{hex}");
}
