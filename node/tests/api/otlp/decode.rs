//! Differential tests of the protobuf decoder against prost, on valid and invalid input.

use opentelemetry_proto::tonic::trace::v1::Span;
use oteld_columnar::batch::{PartRows, SeriesCache};
use oteld_columnar::model::{AnyValue, Rows, Shard, Signal, Tenant};
use oteld_ingest::admit::{Admission, AdmitError, AdmitOptions};
use oteld_ingest::decode::{DecodeContext, DecodeError, DecodedRequest, decode_protobuf};
use proptest::prelude::*;
use prost::Message;
use prost::encoding::{self, WireType, encode_key, encode_varint};

use crate::otlp::generate::Choices;
use crate::otlp::oracle::{self, REQUEST};

fn decode(signal: Signal, message: &[u8]) -> Result<DecodedRequest, DecodeError> {
    let admission = Admission::new(AdmitOptions::default());
    oracle::uncached(|context| decode_protobuf(signal, context, message, &mut admission.ticket()))
}

/// Decodes a metrics request whose series are cached if they occur in `earlier`, or in the request itself.
fn decode_cached(earlier: &[u8], message: &[u8]) -> Result<DecodedRequest, DecodeError> {
    let admission = Admission::new(AdmitOptions::default());
    let cache = SeriesCache::new(1 << 20);
    let tenant = Tenant::default();
    let context = DecodeContext {
        redactor: None,
        tenant: &tenant,
        occurrence: REQUEST,
        series_cache: &cache,
        keeps_entity_refs: true,
    };
    let decode = |message| decode_protobuf(Signal::Metrics, context, message, &mut admission.ticket());
    for DecodedRequest { rows, .. } in
        [earlier, message].into_iter().filter_map(|message| decode(message).ok())
    {
        let part = PartRows {
            request: REQUEST.id,
            digest: 0,
            tenant: tenant.clone(),
            shard: Shard(0),
            epoch: 0,
            rows,
        };
        cache.define(&mut [part], 0);
    }
    decode(message)
}

fn assert_same(signal: Signal, message: &[u8]) {
    assert_same_after(signal, &[], message);
}

/// Asserts that our decoder and prost agree on `message`, also if the series of `earlier` are cached. Compares `Debug`
/// output, because NaN is not equal to itself.
fn assert_same_after(signal: Signal, earlier: &[u8], message: &[u8]) {
    let oracle = oracle::decode(signal, message);
    let cached = (signal == Signal::Metrics).then(|| decode_cached(earlier, message));
    for ours in [decode(signal, message)].into_iter().chain(cached) {
        match (ours, &oracle) {
            // Prost discards the unknown fields that cause these rejections. `unknown.rs` tests them.
            (Err(DecodeError::Unknown(_)), Ok((rows, _))) => {
                assert!(without_empty_bodies(rows.clone()).is_empty())
            }
            (Ok(DecodedRequest { rows: ours, rejection: Some(rejection), .. }), Ok((rows, rejected)))
                if rejection.message.contains("not understood") =>
            {
                let both = [ours.materialize().unwrap(), rows.clone()];
                assert!(rejection.rejected >= *rejected + (both[1].len() - both[0].len()) as u64);
                let [ours, theirs] = both.map(|rows| format!("{:?}", without_empty_bodies(rows)));
                assert_eq!(ours, theirs);
            }
            (Ok(ours), Ok((rows, rejected))) => {
                assert_eq!(format!("{:?}", ours.rows.materialize().unwrap()), format!("{rows:?}"));
                assert_eq!(ours.rejection.map_or(0, |rejection| rejection.rejected), *rejected);
            }
            // Prost fails the whole message, and we only the malformed items. `malformed.rs` tests which ones.
            (Ok(DecodedRequest { rejection: Some(_), .. }) | Err(_), Err(_)) => {}
            // A string that a later field replaces is not read.
            (Ok(_), Err(error)) if error.to_string().contains("not UTF-8") => {}
            (ours, _) => panic!("we say {ours:?}, prost says {oracle:?}"),
        }
    }
}

#[test]
fn span_type_becomes_the_last_attribute() {
    let ids = Span { trace_id: vec![1; 16], span_id: vec![2; 8], start_time_unix_nano: 1, ..Span::default() };
    let mut message = ids.encode_to_vec();
    encoding::string::encode(17, &"http.server".to_owned(), &mut message);
    // The span is within a scope, a resource and the request.
    for number in [2, 2, 1] {
        let inner = std::mem::take(&mut message);
        encoding::bytes::encode(number, &inner, &mut message);
    }
    let (rows, _) = oracle::decode(Signal::Traces, &message).unwrap();
    assert!(format!("{rows:?}").contains("http.server"));
    assert_same(Signal::Traces, &message);
}

fn without_empty_bodies(mut rows: Rows) -> Rows {
    if let Rows::Logs(rows) = &mut rows {
        rows.retain(|row| row.record.body != AnyValue::Empty);
    }
    rows
}

fn request(signal: Signal, choices: &mut Choices) -> Vec<u8> {
    match signal {
        Signal::Metrics => choices.metrics().encode_to_vec(),
        Signal::Logs => choices.logs().encode_to_vec(),
        Signal::Traces => choices.traces().encode_to_vec(),
    }
}

fn nested(number: u32, message: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(message.len() as u64, &mut bytes);
    bytes.extend_from_slice(message);
    bytes
}

/// Builds a request from concatenated resource or metric messages, whose fields protobuf must merge.
fn merged(signal: Signal, choices: &mut Choices) -> Vec<u8> {
    let group = |choices: &mut Choices| match signal {
        Signal::Metrics => choices.resource_metrics().encode_to_vec(),
        Signal::Logs => choices.resource_logs().encode_to_vec(),
        Signal::Traces => choices.resource_spans().encode_to_vec(),
    };
    if signal == Signal::Metrics && choices.below(2) == 0 {
        let metrics: Vec<u8> = (0..3).flat_map(|_| choices.metric().encode_to_vec()).collect();
        return nested(1, &nested(2, &nested(2, &metrics)));
    }
    nested(1, &[group(choices), group(choices)].concat())
}

fn mutated(mut message: Vec<u8>, choices: &mut Choices) -> Vec<u8> {
    for _ in 0..=choices.below(3) {
        let position = choices.below(message.len().max(1));
        match choices.below(4) {
            0 => message.truncate(position),
            1 if !message.is_empty() => message[position] ^= 1 << choices.below(8),
            2 if !message.is_empty() => message[position] = choices.next() as u8,
            _ => {
                let end = (position + choices.below(12)).min(message.len());
                let piece = message[position.min(end)..end].to_vec();
                let at = choices.below(message.len() + 1);
                message.splice(at..at, piece);
            }
        }
    }
    message
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn valid_requests_decode_as_prost_decodes_them(seed: u64) {
        for signal in Signal::ALL {
            assert_same(signal, &request(signal, &mut Choices::new(seed)));
        }
    }

    #[test]
    fn messages_that_appear_twice_are_merged(seed: u64) {
        for signal in Signal::ALL {
            assert_same(signal, &merged(signal, &mut Choices::new(seed)));
        }
    }

    #[test]
    fn mutated_requests_are_accepted_or_rejected_as_prost_does(seed: u64) {
        let mut choices = Choices::new(seed);
        for signal in Signal::ALL {
            let message = request(signal, &mut choices);
            for _ in 0..8 {
                assert_same_after(signal, &message, &mutated(message.clone(), &mut choices));
            }
        }
    }

    #[test]
    fn random_bytes_are_accepted_or_rejected_as_prost_does(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
        for signal in Signal::ALL {
            assert_same(signal, &bytes);
        }
    }
}

/// Builds a log request whose body is an array nested `levels` deep.
fn nested_body(levels: usize) -> Vec<u8> {
    let value = (0..levels).fold(Vec::new(), |value, _| nested(5, &nested(1, &value)));
    let time = [9_u8, 1, 0, 0, 0, 0, 0, 0, 0];
    nested(1, &nested(2, &nested(2, &[&time[..], &nested(5, &value)].concat())))
}

#[test]
fn nesting_ends_at_the_depth_of_every_protobuf_implementation() {
    for levels in [40, 47, 48, 49, 50, 51, 200] {
        assert_same(Signal::Logs, &nested_body(levels));
    }
    assert!(decode(Signal::Logs, &nested_body(48)).is_ok());
    let error = decode(Signal::Logs, &nested_body(49)).unwrap_err().to_string();
    assert!(error.contains("nested more than 100 deep"), "{error}");
}

#[test]
fn untimed_log_records_get_their_arrival_time() {
    let timeless = nested(2, &[]);
    let timed = nested(2, &[9, 1, 0, 0, 0, 0, 0, 0, 0]);
    let request = |records: &[&[u8]]| nested(1, &nested(2, &records.concat()));
    let decoded = decode(Signal::Logs, &request(&[&timeless, &timed])).unwrap();
    let Rows::Logs(rows) = &decoded.rows.materialize().unwrap() else { panic!("not logs") };
    let times = rows.iter().map(|row| (row.ordinal, row.record.effective_time_unix_nano()));
    assert_eq!(times.collect::<Vec<_>>(), [(0, REQUEST.arrived_unix_nano), (1, 1)]);
    assert!(decoded.uses_arrival_time && decoded.rejection.is_none());
    assert!(!decode(Signal::Logs, &request(&[&timed])).unwrap().uses_arrival_time);
}

#[test]
fn a_metric_without_data_is_a_warning() {
    let metric = nested(1, b"up");
    let message = nested(1, &nested(2, &nested(2, &metric)));
    let rejection = decode(Signal::Metrics, &message).unwrap().rejection.unwrap();
    assert_eq!(rejection.rejected, 0);
    assert_eq!(rejection.message, "warning: the metric has no data of a known kind (first: metric \"up\")");
}

#[test]
fn modified_or_inconsistent_items_produce_a_warning() {
    let time = [9_u8, 1, 0, 0, 0, 0, 0, 0, 0];
    let wrong = [&time[..], &[2 << 3, 99], &nested(9, &[7; 15]), &nested(10, &[7; 3])].concat();
    let right = [&time[..], &[2 << 3, 24], &nested(9, &[7; 16]), &nested(10, &[])].concat();
    let request = |record: &[u8]| nested(1, &nested(2, &nested(2, record)));
    assert_eq!(decode(Signal::Logs, &request(&right)).unwrap().rejection, None);
    let decoded = decode(Signal::Logs, &request(&wrong)).unwrap();
    assert_eq!(decoded.rows.len(), 1);
    let rejection = decoded.rejection.unwrap();
    assert_eq!(rejection.rejected, 0);
    for part in
        ["warning: a trace_id that is not 16 bytes", "a span_id that is not 8", "severity_number above 24"]
    {
        assert!(rejection.message.contains(part), "{}", rejection.message);
    }

    let histogram = |count: u64| {
        let time = [&[3 << 3 | 1][..], &1_u64.to_le_bytes()].concat();
        let count = [&[4 << 3 | 1][..], &count.to_le_bytes()].concat();
        let buckets = nested(6, &[1_u64, 1].map(u64::to_le_bytes).concat());
        let bounds = nested(7, &1_f64.to_le_bytes());
        let point = nested(1, &[time, count, buckets, bounds].concat());
        let metric = [nested(1, b"h"), nested(9, &point)].concat();
        let decoded = decode(Signal::Metrics, &nested(1, &nested(2, &nested(2, &metric)))).unwrap();
        (decoded.rows.len(), decoded.rejection)
    };
    assert_eq!(histogram(2), (1, None));
    let (rows, rejection) = histogram(300);
    let rejection = rejection.unwrap();
    assert_eq!((rows, rejection.rejected), (1, 0));
    assert!(rejection.message.contains("not the sum of its bucket_counts"), "{}", rejection.message);
}

#[test]
fn a_message_of_empty_elements_cannot_outgrow_the_memory_limit() {
    let values = [0x0a, 0x00].repeat(1 << 20);
    let time = [9_u8, 1, 0, 0, 0, 0, 0, 0, 0];
    let record = [&time[..], &nested(5, &nested(5, &values))].concat();
    let message = nested(1, &nested(2, &nested(2, &record)));
    let admission =
        Admission::new(AdmitOptions { message_bytes_max: message.len(), ..AdmitOptions::default() });
    let mut ticket = admission.ticket();
    let refused = oracle::uncached(|context| decode_protobuf(Signal::Logs, context, &message, &mut ticket));
    let request_bytes_max = 8 * message.len();
    assert_eq!(refused, Err(DecodeError::Admit(AdmitError::TooLargeDecoded { request_bytes_max })));
    assert!(admission.snapshot().used_bytes <= request_bytes_max as u64);
}

#[test]
fn repeated_nested_attributes_cannot_outgrow_the_memory_limit() {
    let array = nested(5, &[0x0a, 0x00].repeat(64));
    let attribute = nested(6, &[nested(1, b"k"), nested(2, &array)].concat());
    let time = [9_u8, 1, 0, 0, 0, 0, 0, 0, 0];
    let record = nested(2, &[&time[..], &attribute].concat());
    let message = nested(1, &nested(2, &record.repeat(10_000)));
    let admission =
        Admission::new(AdmitOptions { message_bytes_max: message.len(), ..AdmitOptions::default() });
    let mut ticket = admission.ticket();
    let refused = oracle::uncached(|context| decode_protobuf(Signal::Logs, context, &message, &mut ticket));
    let request_bytes_max = 8 * message.len();
    assert_eq!(refused.err(), Some(DecodeError::Admit(AdmitError::TooLargeDecoded { request_bytes_max })));
}

/// Guards against quadratic cost: rehashing the resource for every scope would read 160 GB in this test.
#[test]
fn large_resource_is_shared_across_scopes() {
    let attribute = nested(1, &[nested(1, b"k"), nested(2, &nested(1, &vec![b'x'; 4 << 20]))].concat());
    let resource = nested(1, &attribute);
    let scope = nested(2, &nested(2, &[9, 1, 0, 0, 0, 0, 0, 0, 0]));
    let time = |group: &[&[u8]]| {
        let message = nested(1, &group.concat());
        let start = tokio::time::Instant::now();
        let rows = decode(Signal::Logs, &message).unwrap().rows.len();
        (rows, start.elapsed())
    };
    let scopes = scope.repeat(40_000);
    let resource_alone = time(&[&resource, &scope]);
    let scopes_alone = time(&[&scopes]);
    let both = time(&[&resource, &scopes]);
    assert_eq!(both.0, 40_000);
    assert!(
        both.1 < (resource_alone.1 + scopes_alone.1) * 20,
        "{both:?} {resource_alone:?} {scopes_alone:?}"
    );
}

#[test]
fn point_without_value_is_rejected_unless_flagged() {
    use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
    use opentelemetry_proto::tonic::metrics::v1::{
        Gauge, Metric, NumberDataPoint, ResourceMetrics, ScopeMetrics, metric,
    };
    let point = |flags| NumberDataPoint { time_unix_nano: 5, flags, ..NumberDataPoint::default() };
    let data = Some(metric::Data::Gauge(Gauge { data_points: vec![point(0), point(1)] }));
    let metrics = vec![Metric { name: "m".to_owned(), data, ..Metric::default() }];
    let scope_metrics = vec![ScopeMetrics { metrics, ..ScopeMetrics::default() }];
    let resource_metrics = vec![ResourceMetrics { scope_metrics, ..ResourceMetrics::default() }];
    let request = ExportMetricsServiceRequest { resource_metrics }.encode_to_vec();
    let decoded = decode(Signal::Metrics, &request).unwrap();
    let rejection = decoded.rejection.unwrap();
    assert_eq!((decoded.rows.len(), rejection.rejected), (1, 1));
    assert!(rejection.message.contains("no value"), "{}", rejection.message);
}
