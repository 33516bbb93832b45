//! Tests that one bad item does not cost the others of its request, in any protocol.

use oteld_columnar::model::{AnyValue, Rows, Signal};
use oteld_ingest::admit::{Admission, AdmitOptions};
use oteld_ingest::decode::{
    DecodeError, DecodedRequest, PushFormat, RemoteWriteOptions, RemoteWriteVersion, decode_json,
    decode_loki_push, decode_protobuf, decode_remote_write,
};
use proptest::prelude::*;
use prost::encoding;

use crate::otlp::oracle;

const LATIN_1: &[u8] = b"caf\xe9";
const TIME: u64 = 1_700_000_000_000_000_000;

fn field(number: u32, parts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    encoding::bytes::encode(number, &parts.concat(), &mut out);
    out
}

fn fixed64(number: u32, value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    encoding::fixed64::encode(number, &value, &mut out);
    out
}

fn attribute(number: u32, key: &[u8], value: &[u8]) -> Vec<u8> {
    field(number, &[&field(1, &[key]), &field(2, &[&field(1, &[value])])])
}

#[derive(Clone, Copy, Debug)]
enum Format {
    Otlp(Signal),
    Json(Signal),
    Push(PushFormat),
    Write(RemoteWriteVersion),
}

const PROTOBUF_FORMATS: [Format; 6] = [
    Format::Otlp(Signal::Metrics),
    Format::Otlp(Signal::Logs),
    Format::Otlp(Signal::Traces),
    Format::Push(PushFormat::Protobuf),
    Format::Write(RemoteWriteVersion::V1),
    Format::Write(RemoteWriteVersion::V2),
];

impl Format {
    fn decode(self, body: &[u8]) -> Result<DecodedRequest, DecodeError> {
        let ticket = &mut Admission::new(AdmitOptions::default()).ticket();
        oracle::uncached(|context| match self {
            Format::Otlp(signal) => decode_protobuf(signal, context, body, ticket),
            Format::Json(signal) => decode_json(signal, context, body, ticket),
            Format::Push(format) => decode_loki_push(format, context, body, ticket),
            Format::Write(version) => {
                let options = RemoteWriteOptions { version, ..RemoteWriteOptions::default() };
                decode_remote_write(context, &options, body, ticket)
            }
        })
    }

    /// Returns the numbers of stored and of rejected items.
    fn counts(self, body: &[u8]) -> (usize, u64) {
        let decoded = self.decode(body).unwrap();
        (decoded.rows.len(), decoded.rejection.map_or(0, |rejection| rejection.rejected))
    }

    /// Returns the fields of a valid item that has `text` in an attribute or label.
    fn item(self, text: &[u8]) -> Vec<u8> {
        let sample = field(2, &[&fixed64(1, 0), &[16, 1]]);
        match self {
            Format::Otlp(Signal::Metrics) => {
                [fixed64(3, TIME), fixed64(6, 1), attribute(7, text, text)].concat()
            }
            Format::Otlp(Signal::Logs) => {
                [fixed64(1, TIME), field(3, &[text]), attribute(6, text, text)].concat()
            }
            Format::Otlp(Signal::Traces) => {
                [field(1, &[&[1; 16]]), field(2, &[&[2; 8]]), fixed64(7, TIME), attribute(9, text, text)]
                    .concat()
            }
            Format::Push(_) => [field(1, &[&[8, 1]]), field(2, &[text])].concat(),
            Format::Write(RemoteWriteVersion::V1) => {
                [field(1, &[&field(1, &[b"__name__"]), &field(2, &[text])]), sample].concat()
            }
            Format::Write(RemoteWriteVersion::V2) => {
                [field(1, &[&[1, if text == LATIN_1 { 3 } else { 2 }]]), sample].concat()
            }
            Format::Json(_) => unreachable!(),
        }
    }

    fn request(self, items: &[Vec<u8>]) -> Vec<u8> {
        let list = |number| Vec::from_iter(items.iter().flat_map(|item| field(number, &[item])));
        match self {
            Format::Otlp(Signal::Metrics) => {
                field(1, &[&field(2, &[&field(2, &[&field(1, &[b"m"]), &field(5, &[&list(1)])])])])
            }
            Format::Otlp(_) => field(1, &[&field(2, &[&list(2)])]),
            Format::Push(_) => field(1, &[&list(2)]),
            Format::Write(RemoteWriteVersion::V1) => list(1),
            Format::Write(RemoteWriteVersion::V2) => {
                let symbols = [&b""[..], b"__name__", b"m", LATIN_1].map(|symbol| field(4, &[symbol]));
                [symbols.concat(), list(5)].concat()
            }
            Format::Json(_) => unreachable!(),
        }
    }
}

proptest! {
    #[test]
    fn corrupt_item_leaves_its_neighbours_unchanged(changes: [(usize, u8); 3], place in 0..3_usize) {
        for format in PROTOBUF_FORMATS {
            let mut items = vec![format.item(b"m"); 3];
            let valid = format.decode(&format.request(&items[..2])).unwrap().rows.len();
            for (position, byte) in changes {
                let position = position % items[place].len();
                items[place][position] = byte;
            }
            // Alone, the corrupt item yields any number of rows, or an error.
            let alone = format.decode(&format.request(&items[place..=place]));
            let (stored, rejected) = format.counts(&format.request(&items));
            prop_assert_eq!((valid, stored), (2, 2 + alone.as_ref().map_or(0, |decoded| decoded.rows.len())));
            prop_assert!(alone.is_ok() || rejected > 0, "{format:?}");
        }
    }
}

#[test]
fn invalid_utf8_is_replaced_unless_it_could_merge_scraped_series() {
    for format in PROTOBUF_FORMATS {
        let request = format.request(&[format.item(b"m"), format.item(LATIN_1), format.item(b"m")]);
        if let Format::Write(_) = format {
            assert_eq!(format.counts(&request), (2, 1), "{format:?}");
            continue;
        }
        assert_eq!(format.counts(&request), (3, 0), "{format:?}");
        let decoded = format.decode(&request).unwrap();
        assert!(format!("{:?}", decoded.rows.materialize()).contains("caf\u{fffd}"), "{format:?}");
        assert!(decoded.rejection.unwrap().message.contains("replaced by U+FFFD"), "{format:?}");
    }
    let json = [
        br#"{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"body":{"stringValue":"\ud83d "#,
        LATIN_1,
        br#""}}]}]}]}"#,
    ];
    let Rows::Logs(rows) =
        Format::Json(Signal::Logs).decode(&json.concat()).unwrap().rows.materialize().unwrap()
    else {
        panic!("not logs")
    };
    assert_eq!(rows[0].record.body, AnyValue::from("\u{fffd} caf\u{fffd}"));
}

#[test]
fn malformed_resource_scope_or_metric_costs_only_its_own_items() {
    let points = r#""gauge":{"dataPoints":[{"timeUnixNano":1,"asInt":1},{"timeUnixNano":2,"asInt":1}]}"#;
    let metric = format!(r#"{{"name":"m",{points}}}"#);
    let scope = format!(r#"{{"metrics":[{metric}]}}"#);
    for bad in [
        format!(r#"{{"resource":{{"attributes":{{"a":"b"}}}},"scopeMetrics":[{scope}]}}"#),
        format!(r#"{{"schemaUrl":7,"scopeMetrics":[{scope}]}}"#),
        format!(r#"{{"scopeMetrics":[{{"scope":{{"version":1.2}},"metrics":[{metric}]}}]}}"#),
        format!(r#"{{"scopeMetrics":[{{"metrics":[{{"name":"m","unit":[1],{points}}}]}}]}}"#),
        format!(r#"{{"scopeMetrics":[{{"metrics":[{{"name":"m","metadata":[7],{points}}}]}}]}}"#),
    ] {
        let format = Format::Json(Signal::Metrics);
        let mixed = format!(r#"{{"resourceMetrics":[{bad},{{"scopeMetrics":[{scope}]}}]}}"#);
        assert_eq!(format.counts(mixed.as_bytes()), (2, 2), "{bad}");
        let error = format.decode(format!(r#"{{"resourceMetrics":[{bad}]}}"#).as_bytes()).unwrap_err();
        assert!(error.to_string().contains("resourceMetrics[0]."), "{error}");
    }
    let streams = br#"{"streams":[7,{"values":{"1":"x"}},{"values":[["1","x"]]}]}"#;
    assert_eq!(Format::Push(PushFormat::Json).counts(streams), (1, 2));
}

#[test]
fn negative_counts_are_rejected_alone() {
    let negative = -3_i64 as u64;
    let mut varint = Vec::new();
    encoding::uint64::encode(2, &negative, &mut varint);
    for (kind, impossible) in [
        (9, fixed64(4, negative)),
        (9, fixed64(6, negative)),
        (10, fixed64(4, negative)),
        (10, fixed64(7, negative)),
        (10, field(8, &[&varint])),
        (11, fixed64(4, negative)),
    ] {
        let time = fixed64(3, TIME);
        let data = field(kind, &[&field(1, &[&time]), &field(1, &[&time, &impossible])]);
        let request = field(1, &[&field(2, &[&field(2, &[&field(1, &[b"m"]), &data])])]);
        assert_eq!(Format::Otlp(Signal::Metrics).counts(&request), (1, 1), "{kind}: {impossible:?}");
    }
    let format = Format::Write(RemoteWriteVersion::V1);
    let one_bucket = field(11, &[&[16, 1]]);
    for impossible in [
        fixed64(2, (-1_f64).to_bits()),
        fixed64(7, f64::NAN.to_bits()),
        [one_bucket, fixed64(13, (-1_f64).to_bits())].concat(),
    ] {
        let series = [format.item(b"m"), field(4, &[&impossible, &[15 << 3, 1]])].concat();
        assert_eq!(format.counts(&format.request(&[series])), (1, 1), "{impossible:?}");
    }
}

#[test]
fn malformed_exemplar_does_not_cost_its_samples() {
    let format = Format::Write(RemoteWriteVersion::V1);
    let exemplar = field(3, &[&field(1, &[&field(1, &[b"user"]), &field(2, &[LATIN_1])]), &[24, 1]]);
    assert_eq!(format.counts(&format.request(&[[format.item(b"m"), exemplar].concat()])), (1, 1));
}
