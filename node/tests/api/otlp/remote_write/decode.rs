//! The rows that remote write requests decode to.

use std::collections::BTreeMap;

use oteld_columnar::batch::{PartRows, SeriesCache};
use oteld_columnar::model::{
    MetricRow, PointValue, RequestId, ResetHint, Rows, Shard, SparseHistogram, Tenant,
};
use oteld_ingest::Occurrence;
use oteld_ingest::admit::{Admission, AdmitOptions};
use oteld_ingest::decode::{DecodeContext, RemoteWriteOptions, RemoteWriteVersion, decode_remote_write};
use oteld_types::policy::{HashKey, RedactionRules, Redactor};
use proptest::prelude::*;
use prost::Message;

use super::SECOND;
use super::messages::*;

/// A decoder with a series cache.
pub(super) struct Front {
    options: RemoteWriteOptions,
    redactor: Option<Redactor>,
    cache: SeriesCache,
}

/// The message with which a front refuses a whole request, or some of its rows.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("{0}")]
    Request(String),
    #[error("{0}")]
    Rows(String),
}

impl Front {
    pub(super) fn new(version: RemoteWriteVersion) -> Self {
        let ha_replica_labels = ["__replica__".to_owned()].into();
        let options = RemoteWriteOptions { version, ha_replica_labels, metadata_flag: None };
        Front { options, redactor: None, cache: SeriesCache::new(1 << 20) }
    }

    /// Returns the rows, or the error or rejection. Checks that cached series give the same result.
    pub(super) fn rows(&self, request: &WriteRequest) -> Result<Vec<MetricRow>, Refusal> {
        let message = request.encode_as(self.options.version);
        let rows = self.decode(&message);
        assert_eq!(self.decode(&message), rows);
        rows
    }

    fn decode(&self, message: &[u8]) -> Result<Vec<MetricRow>, Refusal> {
        let tenant = Tenant::default();
        let request = RequestId(1);
        let occurrence = Occurrence { id: request, arrived_unix_nano: 70 * SECOND };
        let context = DecodeContext {
            tenant: &tenant,
            occurrence,
            series_cache: &self.cache,
            redactor: self.redactor.as_ref(),
            keeps_entity_refs: true,
        };
        let ticket =
            &mut Admission::new(AdmitOptions { memory_bytes_max: 16 << 20, ..AdmitOptions::default() })
                .ticket();
        let decoded = decode_remote_write(context, &self.options, message, ticket)
            .map_err(|error| Refusal::Request(error.to_string()))?;
        let Rows::Metrics(rows) = decoded.rows.materialize().unwrap() else { unreachable!() };
        self.cache.define(
            &mut [PartRows { request, digest: 1, tenant, shard: Shard(0), epoch: 1, rows: decoded.rows }],
            1,
        );
        decoded.rejection.map_or(Ok(rows), |rejection| Err(Refusal::Rows(rejection.message)))
    }
}

fn decode_histogram(sent: Histogram) -> Result<SparseHistogram, Refusal> {
    let sent = request(vec![histogram("h{}", sent)]);
    let [first, second] = VERSIONS.map(|version| Front::new(version).rows(&sent));
    assert_eq!(first, second);
    let PointValue::NativeHistogram(decoded) = first?.remove(0).point.value else { unreachable!() };
    Ok(*decoded)
}

fn spans(buckets: &BTreeMap<i32, u32>) -> Vec<Span> {
    let indexes = Vec::from_iter(buckets.keys().copied());
    let mut end = 0;
    let span = |run: &[i32]| {
        let offset = run[0] - std::mem::replace(&mut end, run[0] + run.len() as i32);
        Span { offset, length: run.len() as u32 }
    };
    indexes.chunk_by(|a, b| a + 1 == *b).map(span).collect()
}

fn any_buckets() -> impl Strategy<Value = BTreeMap<i32, u32>> {
    prop::collection::btree_map(prop_oneof![-6..6, -1_000_000_000..1_000_000_000], 0..5_u32, 0..12)
}

proptest! {
    #[test]
    fn integer_and_float_histograms_keep_their_buckets(
        positive in any_buckets(), negative in any_buckets(), schema in -4..14, reset_hint in 0..4_u64,
    ) {
        let deltas = |buckets: &BTreeMap<i32, u32>| {
            let previous = [&0].into_iter().chain(buckets.values());
            Vec::from_iter(buckets.values().zip(previous).map(|(now, before)| i64::from(*now) - i64::from(*before)))
        };
        let counts = |buckets: &BTreeMap<i32, u32>| Vec::from_iter(buckets.values().map(|count| f64::from(*count)));
        let reduced = |buckets: &BTreeMap<i32, u32>| {
            let mut merged = BTreeMap::new();
            let factor = 2_f64.powi(i32::max(schema - 8, 0));
            for (index, count) in buckets.iter().filter(|(_, count)| **count > 0) {
                *merged.entry((f64::from(*index) / factor).ceil() as i32).or_insert(0.0) += f64::from(*count);
            }
            Vec::from_iter(merged)
        };
        let sum = -1.5;
        let zero_threshold = 0.25;
        let count = 2 + positive.values().chain(negative.values()).sum::<u32>();
        let expected = SparseHistogram {
            schema: i32::min(schema, 8),
            reset_hint: [ResetHint::Unknown, ResetHint::Reset, ResetHint::NoReset, ResetHint::Gauge][reset_hint as usize],
            count: f64::from(count),
            sum,
            zero_threshold,
            zero_count: 2.0,
            positive: reduced(&positive),
            negative: reduced(&negative),
            custom_bounds: Vec::new(),
        };
        let mut float = Histogram { schema, reset_hint, sum, zero_threshold, ..Histogram::default() };
        (float.positive_spans, float.negative_spans) = (spans(&positive), spans(&negative));
        let mut integer = Histogram { count_int: count.into(), zero_count_int: 2, ..float.clone() };
        (integer.positive_deltas, integer.negative_deltas) = (deltas(&positive), deltas(&negative));
        (float.count_float, float.zero_count_float) = (f64::from(count), 2.0);
        (float.positive_counts, float.negative_counts) = (counts(&positive), counts(&negative));
        prop_assert_eq!([integer, float].map(decode_histogram), [Ok(expected.clone()), Ok(expected)]);
    }

    #[test]
    fn a_corrupt_request_decodes_alike_with_and_without_the_cache(changes: [(usize, u8); 2]) {
        for version in VERSIONS {
            let front = Front::new(version);
            let mut message = everything().encode_as(version);
            front.decode(&message).unwrap();
            let len = message.len();
            changes.iter().for_each(|(position, byte)| message[position % len] = *byte);
            let [cached, uncached] = [front, Front::new(version)].map(|front| format!("{:?}", front.decode(&message)));
            prop_assert_eq!(cached, uncached);
        }
    }
}

fn buckets(schema: i32, spans: &[(i32, u32)], deltas: &[i64], bounds: &[f64]) -> Histogram {
    let positive_spans = spans.iter().map(|&(offset, length)| Span { offset, length }).collect();
    // Overflowing deltas are left out, so that they cause their own error.
    let counts = deltas.iter().scan(0_u32, |count, delta| {
        *count = count.checked_add_signed(i32::try_from(*delta).ok()?)?;
        Some(u64::from(*count))
    });
    Histogram {
        count_int: counts.sum(),
        schema,
        positive_spans,
        positive_deltas: deltas.into(),
        custom_values: bounds.into(),
        ..Histogram::default()
    }
}

fn everything() -> WriteRequest {
    let labels = "m{__replica__=a,instance=x4711,user=alice}";
    let exemplar = exemplar(labels, "span_id=0000000000004711,user=alice,card=x4711", 1.0);
    let histogram = histogram(labels, buckets(-53, &[(0, 2)], &[1, 1], &[0.5]));
    request(vec![series(labels, &[(5, 1.0)]), exemplar, histogram]).declare("m", 1, "Of x4711.", "")
}

#[test]
fn custom_buckets_are_accepted_and_inconsistent_histograms_rejected() {
    let custom = decode_histogram(buckets(-53, &[(0, 1), (1, 1)], &[3, -1], &[-1.0, 2.5])).unwrap();
    assert_eq!((custom.positive, custom.custom_bounds), (vec![(0, 3.0), (2, 2.0)], vec![-1.0, 2.5]));
    for (sent, reason) in [
        (buckets(-5, &[], &[], &[]), "schema"),
        (buckets(i32::MIN, &[], &[], &[]), "schema"),
        (buckets(0, &[(0, u32::MAX)], &[1], &[]), "spans"),
        (buckets(0, &[(0, 1), (-1, 1)], &[1, 1], &[]), "spans"),
        (buckets(0, &[(i32::MAX, 0), (i32::MAX, 1)], &[1], &[]), "spans"),
        (buckets(0, &[(0, 2)], &[1, -2], &[]), "negative"),
        (buckets(0, &[(0, 3)], &[i64::MAX; 3], &[]), "64 bits"),
        (buckets(0, &[], &[], &[1.0]), "custom values"),
        (buckets(-53, &[(2, 1)], &[1], &[1.0]), "custom values"),
        (buckets(-53, &[(-1, 1)], &[1], &[1.0]), "custom values"),
        (buckets(-53, &[], &[], &[1.0, 1.0]), "custom values"),
        (buckets(-53, &[], &[], &[f64::NAN]), "custom values"),
        (Histogram { zero_threshold: f64::NAN, ..Histogram::default() }, "zero threshold"),
    ] {
        let message = decode_histogram(sent.clone()).unwrap_err().to_string();
        assert!(message.contains(reason), "{sent:?}: {message}");
    }
}

#[test]
fn the_count_of_an_integer_histogram_must_match_its_buckets() {
    let five = Histogram { zero_count_int: 1, ..buckets(0, &[(0, 2)], &[1, 2], &[]) };
    for (count_int, sum, is_valid) in
        [(5, 1.0, true), (4, 1.0, false), (6, 1.0, false), (6, f64::NAN, true), (4, f64::NAN, false)]
    {
        for version in VERSIONS {
            let sent = request(vec![histogram("h{}", Histogram { count_int, sum, ..five.clone() })]);
            let outcome = Front::new(version).decode(&sent.encode_as(version));
            assert_eq!(outcome.is_ok(), is_valid, "{count_int} {sum}: {outcome:?}");
        }
    }
    // The buckets of a float histogram are estimates.
    let float = Histogram { count_float: 2.5, positive_counts: vec![1.0], ..buckets(0, &[(0, 1)], &[], &[]) };
    assert_eq!(decode_histogram(float).unwrap().count, 2.5);
}

#[test]
fn the_id_of_a_series_depends_only_on_its_labels() {
    let plain = request(vec![series("m{a=1,b=2}", &[(5, 1.0)])]);
    let expected = Front::new(RemoteWriteVersion::V1).rows(&plain).unwrap()[0].series.id;
    for version in VERSIONS {
        for sent in [
            plain.clone().declare("m", 1, "Help.", "bytes"),
            request(vec![histogram("m{a=1,b=2}", Histogram::default())]),
            request(vec![series("m{b=2,a=1,b=2,c=,__replica__=x}", &[(5, 1.0)])]),
        ] {
            assert_eq!(Front::new(version).rows(&sent).unwrap()[0].series.id, expected, "{sent:?}");
        }
    }
}

#[test]
fn start_timestamps_are_read_from_samples_and_from_series() {
    let histogram = histogram("h{}", Histogram { start_timestamp: 3000, ..Histogram::default() });
    let mut sent = request(vec![series("m{}", &[(5, 1.0), (6, 1.0)]), histogram]).to_v2();
    (sent.timeseries[0].created_timestamp, sent.timeseries[0].samples[1].start_timestamp) = (1000, 2000);
    let rows = Front::new(RemoteWriteVersion::V2).decode(&sent.encode_to_vec()).unwrap();
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.point.start_time_unix_nano / SECOND)), [1, 2, 3]);
}

#[test]
fn symbol_references_are_validated_and_charged() {
    let error = |change: fn(&mut RequestV2)| {
        let mut sent = everything().to_v2();
        change(&mut sent);
        Front::new(RemoteWriteVersion::V2).decode(&sent.encode_to_vec()).unwrap_err().to_string()
    };
    assert!(error(|sent| sent.symbols[0].push('x')).contains("first symbol"));
    assert!(error(|sent| sent.symbols.truncate(3)).contains("outside the symbol table"));
    assert!(error(|sent| sent.timeseries[0].labels_refs.push(1)).contains("odd length"));
    assert!(error(|sent| sent.timeseries[0].labels_refs.extend([0, 1])).contains("a label has no name"));
    assert!(
        error(|sent| sent.timeseries[1].exemplars[0].labels_refs.push(1)).contains("exemplar is malformed")
    );
    let repeat_long_symbol = |sent: &mut RequestV2| {
        sent.symbols[1] = "x".repeat(1 << 20);
        sent.timeseries = vec![sent.timeseries[0].clone(); 100];
    };
    assert!(error(repeat_long_symbol).contains("memory once decoded"));
}

#[test]
fn redaction_applies_to_exemplars_and_metadata() {
    for version in VERSIONS {
        let mut front = Front::new(version);
        let shown = |front: &Front| {
            ["alice", "x4711"].map(|text| format!("{:?}", front.rows(&everything()).unwrap()).contains(text))
        };
        assert_eq!(shown(&front), [true; 2]);
        let mut rules = RedactionRules {
            hash: ["user".into()].into(),
            mask: ["4711".into()].into(),
            ..RedactionRules::default()
        };
        for span_id in [0x4711_u64, 0] {
            front.redactor = Redactor::new(&rules, HashKey::default(), "").ok();
            assert_eq!(shown(&front), [false; 2]);
            assert_eq!(
                front.rows(&everything()).unwrap()[1].point.exemplars[0].span_id,
                span_id.to_be_bytes()
            );
            rules.drop.insert("span_id".into());
        }
    }
}
