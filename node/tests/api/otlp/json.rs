//! Tests that OTLP/JSON decodes to the same rows as protobuf, and that invalid input gets precise errors.

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use oteld::write::receive::Protocol;
use oteld_columnar::model::{AnyValue, PointValue, Rows, Signal};
use oteld_ingest::admit::{Admission, AdmitOptions};
use oteld_ingest::decode::{DecodeError, DecodedRequest, decode_json, decode_protobuf};
use proptest::prelude::*;
use prost::Message;
use serde_json::json;

use crate::otlp::generate::Choices;
use crate::otlp::oracle::{self, without_fingerprints};
use crate::otlp::server::{Server, gzip};

fn decode(signal: Signal, text: &str) -> Result<DecodedRequest, DecodeError> {
    let admission = Admission::new(AdmitOptions::default());
    oracle::uncached(|context| decode_json(signal, context, text.as_bytes(), &mut admission.ticket()))
        .map(|decoded| DecodedRequest { rows: without_fingerprints(&decoded.rows), ..decoded })
}

fn decode_wire(signal: Signal, message: &[u8]) -> DecodedRequest {
    let admission = Admission::new(AdmitOptions::default());
    let decoded =
        oracle::uncached(|context| decode_protobuf(signal, context, message, &mut admission.ticket()))
            .unwrap();
    DecodedRequest { rows: without_fingerprints(&decoded.rows), ..decoded }
}

/// Decodes one JSON log record by wrapping it in a request.
fn log_record(record: &str) -> oteld_columnar::model::LogRecord {
    let text = format!(r#"{{"resourceLogs":[{{"scopeLogs":[{{"logRecords":[{record}]}}]}}]}}"#);
    let Rows::Logs(mut rows) = decode(Signal::Logs, &text).unwrap().rows.materialize().unwrap() else {
        panic!("not logs")
    };
    assert_eq!(rows.len(), 1, "{text}");
    rows.remove(0).record
}

fn body(value: &str) -> AnyValue {
    log_record(&format!(r#"{{"timeUnixNano":1,"body":{value}}}"#)).body
}

fn example(name: &str) -> (Signal, &'static str, Vec<u8>) {
    match name {
        "metrics" => {
            let text = include_str!("examples/metrics.json");
            let request: ExportMetricsServiceRequest = serde_json::from_str(text).unwrap();
            (Signal::Metrics, text, request.encode_to_vec())
        }
        "trace" => {
            let text = include_str!("examples/trace.json");
            let request: ExportTraceServiceRequest = serde_json::from_str(text).unwrap();
            (Signal::Traces, text, request.encode_to_vec())
        }
        name => {
            let logs = include_str!("examples/logs.json");
            let text = if name == "logs" { logs } else { include_str!("examples/events.json") };
            let request: ExportLogsServiceRequest = serde_json::from_str(text).unwrap();
            (Signal::Logs, text, request.encode_to_vec())
        }
    }
}

#[test]
fn upstream_json_examples_match_their_protobuf_form() {
    for (name, rows) in [("metrics", 4), ("logs", 1), ("events", 1), ("trace", 1)] {
        let (signal, text, message) = example(name);
        let decoded = decode(signal, text).unwrap();
        assert_eq!(decoded, decode_wire(signal, &message), "{name}");
        assert_eq!((decoded.rows.len(), decoded.rejection), (rows, None), "{name}");
    }
}

/// Returns whether `text` violates the grammar of JSON, other than by what the lexer tolerates in a string.
/// `1E400` does not, although serde_json cannot represent it.
fn is_malformed(text: &[u8]) -> bool {
    let parsed = serde_json::from_str::<serde::de::IgnoredAny>(&String::from_utf8_lossy(text));
    let tolerated = ["control character", "invalid escape"];
    parsed.is_err_and(|error| !tolerated.iter().any(|start| error.to_string().starts_with(start)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn json_and_protobuf_decode_to_identical_rows(seed: u64) {
        let mut choices = Choices { seed, finite: true };
        let metrics = choices.metrics();
        let logs = choices.logs();
        let traces = choices.traces();
        for (signal, text, message) in [
            (Signal::Metrics, serde_json::to_string(&metrics).unwrap(), metrics.encode_to_vec()),
            (Signal::Logs, serde_json::to_string(&logs).unwrap(), logs.encode_to_vec()),
            (Signal::Traces, serde_json::to_string(&traces).unwrap(), traces.encode_to_vec()),
        ] {
            let decoded = decode(signal, &text).map_err(|error| format!("{error}: {text}")).unwrap();
            prop_assert_eq!(decoded, decode_wire(signal, &message));
        }
    }

    #[test]
    fn malformed_json_is_rejected_without_panicking(seed: u64, cut: usize, byte: u8) {
        let mut choices = Choices { seed, finite: true };
        let mut text = serde_json::to_vec(&choices.traces()).unwrap();
        let position = cut % text.len();
        text[position] = byte;
        let admission = Admission::new(AdmitOptions::default());
        let whole = oracle::uncached(|context| decode_json(Signal::Traces, context, &text, &mut admission.ticket()));
        if is_malformed(&text) {
            prop_assert!(whole.is_err(), "{}", String::from_utf8_lossy(&text));
        }
        let cut = &text[..position];
        let cut = oracle::uncached(|context| decode_json(Signal::Traces, context, cut, &mut admission.ticket()));
        prop_assert!(cut.is_err());
    }
}

#[test]
fn integers_come_as_numbers_or_strings() {
    for number in ["1544712660300000000", "\"1544712660300000000\""] {
        let record = log_record(&format!(r#"{{"timeUnixNano":{number}}}"#));
        assert_eq!(record.time_unix_nano, 1_544_712_660_300_000_000);
    }
    assert_eq!(body(r#"{"intValue":"-9223372036854775808"}"#), AnyValue::Int(i64::MIN));
    assert_eq!(body(r#"{"intValue":9223372036854775807}"#), AnyValue::Int(i64::MAX));
    assert_eq!(body(r#"{"intValue":1.5e1}"#), AnyValue::Int(15));
    assert_eq!(log_record(r#"{"timeUnixNano":1,"flags":"7"}"#).flags, 7);
}

#[test]
fn doubles_accept_numbers_nan_and_infinities() {
    assert_eq!(body(r#"{"doubleValue":3}"#), AnyValue::Double(3.0));
    assert_eq!(body(r#"{"doubleValue":"-1.5e3"}"#), AnyValue::Double(-1500.0));
    assert_eq!(body(r#"{"doubleValue":Infinity}"#), AnyValue::Double(f64::INFINITY));
    assert_eq!(body(r#"{"doubleValue":"-Infinity"}"#), AnyValue::Double(f64::NEG_INFINITY));
    let AnyValue::Double(nan) = body(r#"{"doubleValue":"NaN"}"#) else { panic!("not a double") };
    assert!(nan.is_nan());
}

#[test]
fn base64_alphabets_and_hex_cases_are_accepted() {
    for text in ["+/8=", "-_8", "+/8"] {
        let value = body(&format!(r#"{{"bytesValue":"{text}"}}"#));
        assert_eq!(value, AnyValue::Bytes(vec![0xfb, 0xff].into()));
    }
    for id in ["5B8EFFF798038103D269B633813FC60C", "5b8efff798038103d269b633813fc60c"] {
        let record = log_record(&format!(r#"{{"timeUnixNano":1,"traceId":"{id}"}}"#));
        assert_eq!(hex::encode(record.trace_id), "5b8efff798038103d269b633813fc60c");
    }
}

#[test]
fn snake_case_unknown_fields_and_null_are_accepted() {
    let record = r#"{"time_unix_nano":"5","severity_text":"WARN","new":{"a":[1,{"b":null}]},"body":null,"flags":null}"#;
    let record = log_record(record);
    assert_eq!((record.time_unix_nano, &*record.severity_text), (5, "WARN"));
    assert_eq!((record.body, record.flags), (AnyValue::Empty, 0));
    let values = body(r#"{"arrayValue":{"values":[null,{"boolValue":false}]}}"#);
    assert_eq!(values, AnyValue::Array(vec![AnyValue::Empty, AnyValue::Bool(false)]));
}

#[test]
fn last_oneof_member_wins() {
    assert_eq!(body(r#"{"stringValue":"a","intValue":2}"#), AnyValue::Int(2));
    assert_eq!(body(r#"{"stringValue":"a","stringValue":"b"}"#), AnyValue::from("b"));
    let arrays = r#"{"arrayValue":{"values":[{"intValue":1},{"intValue":2}]},"arrayValue":{"values":[{"intValue":3}]}}"#;
    assert_eq!(body(arrays), AnyValue::Array(vec![AnyValue::Int(3)]));
    assert_eq!(body(r#"{"stringValue":"a","stringValue":null}"#), AnyValue::Empty);
    let record = r#"{"timeUnixNano":1,"attributes":[{"key":"a"}],"severityText":"x","attributes":[],"severityText":"y"}"#;
    let record = log_record(record);
    assert_eq!((record.attributes.len(), &*record.severity_text), (1, "y"));
}

#[test]
fn duplicate_arrays_and_data_of_other_signals_are_not_lost_silently() {
    let logs = r#""resourceLogs":[{"scopeLogs":[{"logRecords":[{"timeUnixNano":1}]}]}]"#;
    assert_eq!(decode(Signal::Logs, &format!("{{{logs},{logs}}}")).unwrap().rows.len(), 2);

    let mixed = decode(Signal::Logs, &format!(r#"{{"resourceSpans":[{{}}],{logs}}}"#)).unwrap();
    assert_eq!(mixed.rows.len(), 1);
    let report = format!("{mixed:?}");
    assert!(report.contains("resourceSpans: this data was not stored: send it to /v1/traces"), "{report}");
}

#[test]
fn nan_point_is_kept() {
    let text = r#"{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"m","gauge":{"dataPoints":[
        {"timeUnixNano":"1","asDouble":"NaN"}]}}]}]}]}"#;
    let Rows::Metrics(rows) = decode(Signal::Metrics, text).unwrap().rows.materialize().unwrap() else {
        panic!("not metrics")
    };
    assert!(matches!(rows[0].point.value, PointValue::Double(value) if value.is_nan()));
}

#[test]
fn integer_beyond_64_bits_becomes_a_double() {
    for (text, value) in [
        ("9223372036854775808", 9_223_372_036_854_775_808.0),
        ("\"18446744073709551615\"", 18_446_744_073_709_551_615.0),
        ("-9223372036854777856", -9_223_372_036_854_777_856.0),
        ("1e21", 1e21),
    ] {
        assert_eq!(body(&format!(r#"{{"intValue":{text}}}"#)), AnyValue::Double(value), "{text}");
        let text = format!(
            r#"{{"resourceMetrics":[{{"scopeMetrics":[{{"metrics":[{{"name":"m","gauge":{{"dataPoints":[
                {{"timeUnixNano":"1","asInt":{text},"exemplars":[{{"asInt":{text}}}]}}]}}}}]}}]}}]}}"#
        );
        let Rows::Metrics(rows) = decode(Signal::Metrics, &text).unwrap().rows.materialize().unwrap() else {
            panic!("not metrics")
        };
        let point = &rows[0].point;
        assert_eq!(
            (&point.value, &point.exemplars[0].value),
            (&PointValue::Double(value), &PointValue::Double(value))
        );
    }
}

#[test]
fn an_invalid_item_does_not_affect_valid_ones() {
    let good = r#"{"traceId":"5b8efff798038103d269b633813fc60c","spanId":"eee19b7ec3c1b174","startTimeUnixNano":"5"}"#;
    for bad in [
        r#"{"traceId":"not hex","spanId":"eee19b7ec3c1b174","startTimeUnixNano":"5"}"#,
        r#"{"traceId":"5b8efff798038103d269b633813fc60c","spanId":"eee1","startTimeUnixNano":"5"}"#,
        r#"{"startTimeUnixNano":-5,"attributes":[{"key":"a","value":{"stringValue":"b"}}]}"#,
        r#"{"attributes":[{"key":"a","value":{"stringValue":7}}],"events":[{"name":"e"}]}"#,
        "7",
    ] {
        let text =
            format!(r#"{{"resourceSpans":[{{"scopeSpans":[{{"spans":[{good},{bad},{bad},{good}]}}]}}]}}"#);
        let decoded = decode(Signal::Traces, &text).unwrap();
        assert_eq!((decoded.rows.len(), decoded.rejection.unwrap().rejected), (2, 2), "{bad}");
    }
    let record = log_record(r#"{"timeUnixNano":1,"traceId":"not hex"}"#);
    assert_eq!(record.trace_id, [0; 16], "it belongs to no trace");
}

#[test]
fn errors_include_their_location() {
    let spans =
        |span: &str| format!(r#"{{"resourceSpans":[{{}},{{"scopeSpans":[{{"spans":[{{}},{span}]}}]}}]}}"#);
    let at = "resourceSpans[1].scopeSpans[0].spans[1]";
    for (span, message) in [
        (r#"{"trace_id":7}"#, ".traceId: expected a string of hex digits"),
        (r#"{"name":7}"#, ".name: expected a string"),
        (r#"{"kind":"SPAN_KIND_SERVER"}"#, ".kind: enum names are not allowed in OTLP/JSON, send the number"),
        (r#"{"startTimeUnixNano":-1}"#, ".startTimeUnixNano: expected an unsigned 64-bit integer"),
        (r#"{"startTimeUnixNano":"1.5"}"#, ".startTimeUnixNano: expected an unsigned 64-bit integer"),
        (r#"{"startTimeUnixNano":" 1"}"#, ".startTimeUnixNano: expected an unsigned 64-bit integer"),
        (r#"{"droppedLinksCount":4294967296}"#, ".droppedLinksCount: expected an unsigned 32-bit integer"),
        (r#"{"events":{}}"#, ".events: expected an array"),
        (r#"{"events":[[]]}"#, ".events[0]: expected an object"),
        (r#"{"status":[]}"#, ".status: expected an object"),
        (
            r#"{"attributes":[{"key":"k","value":{"doubleValue":"inf"}}]}"#,
            ".attributes[0].value.doubleValue: expected a number, \"NaN\", \"Infinity\" or \"-Infinity\"",
        ),
        (
            r#"{"attributes":[{"value":{"boolValue":1}}]}"#,
            ".attributes[0].value.boolValue: expected true or false",
        ),
        (
            r#"{"attributes":[{"value":{"bytesValue":"*"}}]}"#,
            ".attributes[0].value.bytesValue: expected base64",
        ),
    ] {
        let decoded = decode(Signal::Traces, &spans(span)).unwrap();
        let rejection = decoded.rejection.unwrap();
        let expected = format!("1 span rejected: not valid OTLP/JSON: {at}{message} (at byte ");
        assert!(rejection.message.starts_with(&expected), "{}\n{expected}", rejection.message);
        assert_eq!((rejection.rejected, decoded.rows.len()), (2, 0), "the other has no ids");
    }
    for (span, message) in [
        (r#"{"name":"a",}"#, ": trailing comma in an object or array"),
        (r#"Nan"#, ": expected a JSON value"),
    ] {
        let error = decode(Signal::Traces, &spans(span)).unwrap_err().to_string();
        let expected = format!("the request is not valid OTLP/JSON: {at}{message} (at byte ");
        assert!(error.starts_with(&expected), "{error}\n{expected}");
    }
    for (text, message) in [
        ("", "unexpected end of input: expected a value (at byte 0)"),
        ("[]", "the request is not an object (at byte 1)"),
        ("{} {}", "unexpected text after the request (at byte 3)"),
    ] {
        let error = decode(Signal::Traces, text).unwrap_err().to_string();
        assert_eq!(error, format!("the request is not valid OTLP/JSON: {message}"));
    }
}

#[test]
fn nesting_has_the_limit_that_protobuf_has() {
    let nested = |levels: usize| {
        let open = r#"{"arrayValue":{"values":["#.repeat(levels);
        let text = format!("{open}{}", "]}}".repeat(levels));
        format!(
            r#"{{"resourceLogs":[{{"scopeLogs":[{{"logRecords":[{{"timeUnixNano":1,"body":{text}}}]}}]}}]}}"#
        )
    };
    let deep = |levels| decode(Signal::Logs, &nested(levels).replace("[]", "[null]"));
    assert_eq!(deep(47).unwrap().rows.len(), 1);
    let rejection = deep(6000).unwrap().rejection.unwrap();
    assert!(rejection.message.contains("nested too deep"), "{}", rejection.message);
    let hostile = format!(r#"{{"x":{}"#, "[".repeat(1_000_000));
    assert!(decode(Signal::Logs, &hostile).unwrap_err().to_string().contains("unexpected end"));
}

#[tokio::test]
async fn json_over_http_is_answered_in_json() {
    let server = Server::start().await;
    for name in ["metrics", "logs", "events", "trace"] {
        let (signal, text, _) = example(name);
        let content_type = "application/json; charset=utf-8";
        let body = gzip(text.as_bytes());
        let request = server.post_as(signal, content_type, body).header("content-encoding", "gzip");
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "application/json");
        assert_eq!(response.json::<serde_json::Value>().await.unwrap(), json!({}));
        assert_eq!(server.only().rows.signal(), signal);
    }
    let counts = server.state.metrics.snapshot();
    let logs = counts.iter().find(|c| (c.signal, c.protocol) == (Signal::Logs, Protocol::HttpJson)).unwrap();
    assert_eq!((logs.requests, logs.items_accepted, logs.items_rejected), (2, 2, 0));
}

#[tokio::test]
async fn rejections_and_errors_over_http_are_json_too() {
    let server = Server::start().await;
    let send = |signal, text: &'static str| server.post_as(signal, "application/json", text.into()).send();
    for (signal, text, rejected, message) in [
        (
            Signal::Traces,
            r#"{"resourceSpans":[{"scopeSpans":[{"spans":[{"name":"a"}]}]}]}"#,
            "rejectedSpans",
            "1 span rejected: trace_id must be 16 bytes and not all zero (first: span \"a\")",
        ),
        (
            Signal::Logs,
            r#"{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"timeUnixNano":"x"},{}]}]}]}"#,
            "rejectedLogRecords",
            "1 log record rejected: not valid OTLP/JSON: resourceLogs[0].scopeLogs[0].logRecords[0].timeUnixNano: expected \
             an unsigned 64-bit integer (at byte 65)",
        ),
        (
            Signal::Metrics,
            r#"{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"m","sum":{"dataPoints":[{}]}}]}]}]}"#,
            "rejectedDataPoints",
            "1 data point rejected: time_unix_nano is 0 (first: metric \"m\")",
        ),
    ] {
        let response = send(signal, text).await.unwrap();
        assert_eq!(response.status(), 200);
        let answer = response.json::<serde_json::Value>().await.unwrap();
        assert_eq!(answer, json!({ "partialSuccess": { rejected: "1", "errorMessage": message } }));
    }
    let response = send(Signal::Traces, r#"{"resourceSpans":7}"#).await.unwrap();
    assert_eq!(response.status(), 400);
    let answer = response.json::<serde_json::Value>().await.unwrap();
    let message = "the request is not valid OTLP/JSON: resourceSpans: expected an array (at byte 18)";
    assert_eq!(answer, json!({ "code": 3, "message": message }));

    let error = oteld::write::WriteError::Unavailable { reason: "why".to_owned() };
    *server.ingest.error.lock() = Some(error);
    let (_, text, _) = example("trace");
    let response = send(Signal::Traces, text).await.unwrap();
    assert_eq!((response.status().as_u16(), response.headers()["retry-after"].to_str().unwrap()), (503, "2"));
    let answer = response.json::<serde_json::Value>().await.unwrap();
    let retry = json!({ "@type": "type.googleapis.com/google.rpc.RetryInfo", "retryDelay": "2s" });
    assert_eq!(answer, json!({ "code": 14, "message": "unavailable: why", "details": [retry] }));
}

#[test]
fn nesting_error_message_is_short() {
    let deep = format!(
        r#"{{"resourceLogs":[{{"scopeLogs":[{{"logRecords":[{{"timeUnixNano":"1","body":{}1{}}}]}}]}}]}}"#,
        r#"{"arrayValue":{"values":["#.repeat(300),
        "]}}".repeat(300)
    );
    let message = decode(Signal::Logs, &deep).unwrap().rejection.unwrap().message;
    assert!(message.contains("nested too deep") && message.len() < 400, "{message}");
}
