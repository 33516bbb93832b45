//! Tests error groups, anomalies and clues on generated spans and logs.

use std::ops::Range;

use axum::body::Body;
use http::Request;
use oteld_api::analysis::{Anomalies, Clues, Errors, EvidenceKind, Suspect};
use oteld_columnar::model::{AnyValue, LogRecord, LogRow, RequestId, Rows, Shard, Span, SpanRow, Tenant};
use serde::de::DeserializeOwned;

use crate::stub::StubCluster;
use crate::traces::shop::{T0, stream};

const SECOND: u64 = 1_000_000_000;

async fn get<T: DeserializeOwned>(rows: &[Rows], path: &str) -> T {
    let mut cluster = StubCluster::default();
    rows.iter().for_each(|rows| cluster.rows.add(&Tenant::default(), Shard(0), rows.clone()));
    get_from(&cluster, path).await
}

async fn get_from<T: DeserializeOwned>(cluster: &StubCluster, path: &str) -> T {
    let request = Request::get(format!("{path}&end={T0}")).body(Body::empty()).unwrap();
    let reply = cluster.serve(oteld::read::api::router(), request).await;
    assert_eq!(reply.status, 200, "{path}: {}", reply.text());
    serde_json::from_slice(&reply.body).unwrap()
}

/// Returns a trace of one span that starts `age_seconds` before [`T0`].
fn request(service: &str, age_seconds: u64, has_failed: bool) -> SpanRow {
    let start_time_unix_nano = (T0 - age_seconds) * SECOND;
    let span = Span {
        trace_id: (u128::from(age_seconds) << 8 | u128::from(service.as_bytes()[0])).to_be_bytes(),
        span_id: [1; 8],
        name: "GET".into(),
        start_time_unix_nano,
        end_time_unix_nano: start_time_unix_nano + 1000,
        status_code: if has_failed { 2 } else { 0 },
        ..Span::default()
    };
    SpanRow { stream: stream(service), span }
}

#[tokio::test]
async fn errors_are_described_by_attributes_and_status_codes() {
    let failures: [(&str, Vec<(&str, AnyValue)>); 9] = [
        ("", vec![("http.response.status_code", 502_i64.into())]),
        ("", vec![("http.status_code", "502".into())]),
        ("", vec![("http.response.status_code", 404_i64.into())]),
        ("", vec![("rpc.grpc.status_code", 14_i64.into()), ("http.response.status_code", 200_i64.into())]),
        ("", vec![("rpc.response.status_code", "UNAVAILABLE".into())]),
        ("", vec![("http.response.status_code", 200_i64.into())]),
        ("", vec![("http.response.status_code", 500_i64.into()), ("error.type", "Timeout".into())]),
        ("declined", vec![("error.message", "card expired".into()), ("http.status_code", 402_i64.into())]),
        ("", vec![("exception.message", "wrapped".into()), ("error.message", "disk full".into())]),
    ];
    let spans = failures.into_iter().zip(1..).map(|((status_message, attributes), age)| {
        let mut row = request("proxy", age, true);
        (row.span.status_message, row.span.attributes) =
            (status_message.into(), attributes.into_iter().collect());
        row
    });
    let record = LogRecord {
        time_unix_nano: (T0 - 1) * SECOND,
        severity_number: 17,
        body: "request failed".into(),
        attributes: [("error.message", "Disk full")].into_iter().collect(),
        ..LogRecord::default()
    };
    let log = LogRow { stream: stream("proxy"), request: RequestId(1), ordinal: 0, record };
    let rows = [Rows::Traces(spans.collect()), Rows::Logs(vec![log])];
    for (text, expected) in [
        ("GET", &["1 404: GET", "1 : GET", "1 Timeout: GET", "2 502: GET", "2 UNAVAILABLE: GET"][..]),
        ("disk", &["1 : request failed", "1 : wrapped"]),
        ("expired", &["1 : card expired"]),
        ("declined", &["1 : card expired"]),
        ("402", &["1 : card expired"]),
    ] {
        let Errors { groups, .. } = get(&rows, &format!("/api/v1/errors?q={text}")).await;
        let mut found = Vec::from_iter(
            groups
                .into_iter()
                .map(|of| format!("{} {}: {}", of.count, of.exception_type.unwrap_or_default(), of.pattern)),
        );
        found.sort();
        assert_eq!(found, expected, "{text}");
    }
}

/// Returns 4 requests per minute for `minutes`. Half of them fail in the `incidents`, which are ranges of ages in minutes.
fn traffic(service: &str, minutes: u64, incidents: &[Range<u64>]) -> Rows {
    let has_failed =
        |number: u64| number.is_multiple_of(2) && incidents.iter().any(|ages| ages.contains(&(number / 4)));
    Rows::Traces(
        (0..4 * minutes).map(|number| request(service, 15 * number + 1, has_failed(number))).collect(),
    )
}

/// Returns the age of the baseline's end in minutes, and the services with 30 failures instead of none.
async fn diagnose(rows: &[Rows], parameters: &str) -> (i64, Vec<String>) {
    let found: Anomalies = get(rows, &format!("/api/v1/anomalies?{parameters}")).await;
    assert_eq!(found.warnings, [""; 0]);
    let end = chrono::DateTime::parse_from_rfc3339(&found.baseline.end).unwrap().timestamp();
    let causes = found.services.into_iter().filter(|suspect| {
        let first = &suspect.evidence[0];
        (first.kind, first.expected, first.observed, first.is_anomaly)
            == (EvidenceKind::Failures, 0.0, 30.0, true)
    });
    let causes = Vec::from_iter(causes.map(|suspect| suspect.service));
    assert_eq!(found.is_anomalous, !causes.is_empty());
    ((T0 as i64 - end) / 60, causes)
}

#[tokio::test]
async fn the_baseline_ends_before_a_lasting_incident() {
    for minutes in [15_u64, 18, 30, 44, 62, 75, 100, 140, 200, 355] {
        for healthy_minutes in [35, 400] {
            let rows = [traffic("pay", minutes + healthy_minutes, std::slice::from_ref(&(0..minutes)))];
            let expected = (minutes.next_multiple_of(15) as i64, vec!["pay".to_owned()]);
            assert_eq!(diagnose(&rows, "").await, expected, "{minutes} after {healthy_minutes}");
        }
    }
    let rows = [traffic("cart", 200, &[0..15, 190..200]), traffic("pay", 200, &[0..90, 190..200])];
    assert_eq!(diagnose(&rows, "").await, (90, vec!["cart".to_owned(), "pay".to_owned()]));
    assert_eq!(diagnose(&rows[1..], &format!("baseline_end={}", T0 - 900)).await, (15, vec![]));
}

#[tokio::test]
async fn usual_and_past_failures_keep_the_last_hour() {
    let periodic = Vec::from_iter((0..20).map(|period| 30 * period..30 * period + 15));
    for incidents in [&[][..], &[0..300, 300..600], &[20..50, 100..130], &periodic] {
        assert_eq!(diagnose(&[traffic("pay", 600, incidents)], "").await, (15, vec![]), "{incidents:?}");
    }
}

#[tokio::test]
async fn silence_can_be_daily_but_failures_cannot() {
    for (previous, is_daily) in [(1400..1450, true), (1500..1550, false)] {
        let is_running = |age_seconds: &u64| *age_seconds >= 600 && !previous.contains(&(age_seconds / 60));
        let job = (1..1600 * 60).step_by(10).filter(is_running).map(|age| request("job", age, false));
        let rows = [Rows::Traces(job.collect()), traffic("pay", 1600, &[0..15, 1440..1455])];
        let found: Anomalies = get(&rows, "/api/v1/anomalies?").await;
        let verdict = |of: &Suspect| (of.service.clone(), of.evidence[0].is_anomaly, of.evidence[0].is_daily);
        let expected = [("pay".to_owned(), true, false), ("job".to_owned(), !is_daily, is_daily)];
        assert_eq!(Vec::from_iter(found.services.iter().map(verdict)), expected);
    }
}

#[tokio::test]
async fn start_up_without_failures_is_no_baseline() {
    for minutes in [16, 31] {
        let has_failed = |age: u64| age.is_multiple_of(50) && age < 60 * minutes - 70;
        let spans = (1..=60 * minutes).map(|age| request("pay", age, has_failed(age)));
        assert_eq!(diagnose(&[Rows::Traces(spans.collect())], "").await, (15, vec![]), "{minutes}");
    }
}

/// Returns a request every 5 seconds for `minutes`, in which `web` calls `pay`, and some to the healthy `cart`. In the
/// last 10 minutes, those of one branch fail, and `pay` logs an error for each.
fn failing_branch(minutes: u64) -> [Rows; 3] {
    let mut spans = Vec::new();
    let mut logs = Vec::new();
    for number in 0..12 * minutes {
        let is_harbour = number.is_multiple_of(3);
        let has_failed = is_harbour && number < 120;
        let caller = request("web", 5 * number + 1, has_failed);
        let span = Span {
            span_id: [2; 8],
            parent_span_id: caller.span.span_id,
            status_message: if has_failed { "no such branch" } else { "" }.into(),
            attributes: [("branch", if is_harbour { "harbour" } else { "centre" })].into_iter().collect(),
            ..caller.span.clone()
        };
        let record = LogRecord {
            time_unix_nano: span.start_time_unix_nano,
            severity_number: 17,
            body: format!("cannot charge order {number}\n  at pay.py").as_str().into(),
            trace_id: span.trace_id,
            ..LogRecord::default()
        };
        let row = LogRow { stream: stream("pay"), request: RequestId(1), ordinal: number as u32, record };
        logs.extend(has_failed.then_some(row));
        spans.extend([caller, SpanRow { stream: stream("pay"), span }]);
    }
    [Rows::Traces(spans), Rows::Logs(logs), traffic("cart", minutes, &[])]
}

#[tokio::test]
async fn anomaly_has_its_start_and_the_traits_of_its_spans() {
    let rows = failing_branch(75);
    let found: Anomalies = get(&rows, "/api/v1/anomalies?").await;
    let evidence = &found.services[0].evidence[0];
    let start = chrono::DateTime::parse_from_rfc3339(evidence.start.as_ref().unwrap()).unwrap().timestamp();
    assert!(start.abs_diff(T0 as i64 - 600) <= 60, "{evidence:?}");
    assert_eq!(evidence.spans.as_ref().unwrap().to_string(), "40 failed spans: all with branch = harbour");
    let found: Anomalies = get(&rows, "/api/v1/anomalies?traits=false").await;
    assert_eq!(found.services[0].evidence[0].spans, None);
}

#[tokio::test]
async fn clues_explain_an_anomaly_or_else_the_most_frequent_error() {
    let anomaly = "pay: 40 failed spans of GET instead of 0";
    for (minutes, parameters, cause) in [
        (75, "", anomaly),
        (75, "service=web", anomaly),
        (10, "service=pay", "pay: 40 failed spans: no such branch"),
    ] {
        let clues: Clues = get(&failing_branch(minutes), &format!("/api/v1/clues?{parameters}")).await;
        assert_eq!((clues.service.as_deref(), clues.cause.as_deref()), (Some("pay"), Some(cause)));
        assert_eq!(clues.traits, ["all with branch = harbour"]);
        assert!(clues.spans_query.unwrap().contains(r#"resource.service.name = "pay" && name = "GET""#));
        let trace = clues.trace.unwrap();
        let log = clues.log.unwrap();
        assert!(trace.is_failed && log.query.contains(&trace.trace_id), "{trace:?} {log:?}");
        assert_eq!(log.line, "cannot charge order 0");
    }
    for (minutes, parameters) in [(75, "service=cart"), (10, "")] {
        let clues: Clues = get(&failing_branch(minutes), &format!("/api/v1/clues?{parameters}")).await;
        assert_eq!(clues, Clues::default(), "{parameters}");
    }
}

#[tokio::test]
async fn many_spans_are_compared_by_a_sample_of_shards() {
    let mut cluster = StubCluster { shard_max: 3, ..StubCluster::default() };
    for shard in 0..4 {
        let spans = (1..4500).step_by(5).map(|age| request("pay", age + shard, age < 600 && age % 2 == 0));
        cluster.rows.add(&Tenant::default(), Shard(shard as u32), Rows::Traces(spans.collect()));
    }
    for (spans_max, share) in [(900, Some(0.25)), (1800, Some(0.5)), (1801, None)] {
        let found: Anomalies = get_from(&cluster, &format!("/api/v1/anomalies?spans_max={spans_max}")).await;
        let evidence = &found.services[0].evidence[0];
        assert_eq!((found.sampled_share, found.window.traces, found.baseline.traces), (share, 720, 2880));
        assert_eq!((evidence.is_anomaly, evidence.observed), (true, 240.0));
        assert_eq!(evidence.spans.as_ref().unwrap().count, 240);
    }
}

/// A span of a generated trace, whose parent is the span before it.
#[derive(Clone, Copy)]
struct Hop {
    service: &'static str,
    name: &'static str,
    kind: u8,
    duration_ms: u64,
    has_failed: bool,
}

impl Hop {
    fn new(service: &'static str, name: &'static str, duration_ms: u64) -> Self {
        Hop { service, name, kind: 2, duration_ms, has_failed: false }
    }

    fn failing(self, has_failed: bool) -> Self {
        Hop { has_failed, ..self }
    }
}

/// Returns the spans of 75 minutes. Every 10 seconds, `traces` gets whether the last 10 minutes have begun, and a number.
fn system(traces: impl Fn(bool, u64) -> Vec<Vec<Hop>>) -> Rows {
    let mut rows = Vec::new();
    for number in 0..450 {
        for (hops, trace) in traces(number < 60, number).into_iter().zip(0_u128..) {
            for (hop, depth) in hops.into_iter().zip(0..) {
                let SpanRow { stream, mut span } = request(hop.service, 10 * number + 5, hop.has_failed);
                span.trace_id = (u128::from(number + 1) << 8 | trace).to_be_bytes();
                span.span_id = [depth + 1; 8];
                span.parent_span_id = [depth; 8];
                span.name = hop.name.into();
                span.kind = hop.kind;
                span.end_time_unix_nano = span.start_time_unix_nano + hop.duration_ms * 1_000_000;
                rows.push(SpanRow { stream, span });
            }
        }
    }
    Rows::Traces(rows)
}

async fn cause(rows: &Rows, parameters: &str) -> String {
    let clues: Clues =
        get(std::slice::from_ref(rows), &format!("/api/v1/clues?service=shop&{parameters}")).await;
    clues.cause.unwrap_or_default()
}

#[tokio::test]
async fn cause_is_only_what_reaches_the_service() {
    let order =
        |is_bad: bool, number: u64| Hop::new("shop", "order", 50).failing(is_bad && number.is_multiple_of(2));
    let unrelated_faults: [fn(bool) -> Vec<Hop>; 3] = [
        // An operation of a dependency that only another service calls.
        |is_bad| {
            vec![
                Hop::new("office", "refunds", 50).failing(is_bad),
                Hop::new("pay", "refund", 9).failing(is_bad),
            ]
        },
        // A failure that the service tolerates.
        |is_bad| vec![Hop::new("shop", "browse", 50), Hop::new("ads", "suggest", 9).failing(is_bad)],
        // A consumer for which it does not wait.
        |is_bad| {
            let mail = Hop { kind: 5, ..Hop::new("mail", "send", if is_bad { 9000 } else { 20 }) };
            vec![Hop::new("shop", "publish", 50), mail]
        },
    ];
    for (index, unrelated) in unrelated_faults.into_iter().enumerate() {
        let rows = system(|is_bad, number| {
            vec![vec![order(is_bad, number), Hop::new("pay", "charge", 9)], unrelated(is_bad)]
        });
        for parameters in ["", "symptom=errors"] {
            assert_eq!(
                cause(&rows, parameters).await,
                "shop: 30 failed spans of order instead of 0",
                "{index}"
            );
        }
    }
}

#[tokio::test]
async fn failure_that_a_request_tolerates_is_not_its_cause() {
    let rows = system(|is_bad, number| {
        let is_fatal = is_bad && number.is_multiple_of(4);
        let order = Hop::new("shop", "order", 50).failing(is_fatal);
        let call = Hop { kind: 3, ..Hop::new("shop", "call ads", 10).failing(is_bad) };
        vec![
            vec![order, call, Hop::new("ads", "suggest", 9).failing(is_bad)],
            vec![order, Hop::new("pay", "charge", 9).failing(is_fatal)],
        ]
    });
    assert_eq!(cause(&rows, "symptom=errors").await, "pay: 15 failed spans of charge instead of 0");
}

#[tokio::test]
async fn cause_explains_the_symptom_and_the_operation() {
    let rows = system(|is_bad, number| {
        let charge_ms = if is_bad && number.is_multiple_of(5) { 2000 } else { 20 };
        vec![
            vec![Hop::new("shop", "order", charge_ms + 1), Hop::new("pay", "charge", charge_ms)],
            vec![Hop::new("shop", "coupon", 5).failing(is_bad)],
            vec![Hop::new("shop", "report", 700)],
        ]
    });
    for (parameters, expected) in [
        ("symptom=errors", "shop: 60 failed spans of coupon instead of 0"),
        ("symptom=latency", "pay: the self time of charge is "),
        ("operation=order", "pay: the self time of charge is "),
        ("symptom=latency&operation=report", "shop: a request of report took 700 ms, for an unknown reason"),
    ] {
        let cause = cause(&rows, parameters).await;
        assert!(cause.starts_with(expected), "{parameters}: {cause}");
    }
}

#[tokio::test]
async fn log_clue_is_a_new_error_and_never_the_usual_noise() {
    let log = |age_seconds: u64, body: &str| {
        let time_unix_nano = (T0 - age_seconds) * SECOND;
        // The noise also occurs in the example trace.
        let trace_id = if age_seconds == 5 { (1_u128 << 8).to_be_bytes() } else { [0; 16] };
        let record = LogRecord {
            time_unix_nano,
            trace_id,
            severity_number: 17,
            body: body.into(),
            ..LogRecord::default()
        };
        LogRow { stream: stream("shop"), request: RequestId(1), ordinal: age_seconds as u32, record }
    };
    let spans = system(|is_bad, _| vec![vec![Hop::new("shop", "order", 50).failing(is_bad)]]);
    let noise = Rows::Logs((1..4500).step_by(4).map(|age| log(age, "deprecated flag")).collect());
    let news = Rows::Logs((10..600).step_by(20).map(|age| log(age, "password rejected")).collect());
    let rows = [spans, noise, news];
    for (rows, expected) in [(&rows[..], Some("password rejected")), (&rows[..2], None)] {
        let clues: Clues = get(rows, "/api/v1/clues?service=shop&symptom=errors").await;
        assert_eq!(clues.log.map(|log| log.line).as_deref(), expected);
    }
}
