//! Tests the rule that tells retries from repeats, against senders whose true output is known.

#![allow(clippy::unwrap_used, reason = "a test that fails says where")]

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::batch::SeriesCache;
use oteld_columnar::model::{MetricKind, PointValue, RequestId, Rows, Signal, Tenant};
use oteld_env::Random;
use oteld_ingest::Occurrence;
use oteld_ingest::admit::{Admission, AdmitOptions};
use oteld_ingest::decode::{DecodeContext, PushFormat, decode_json, decode_loki_push};
use oteld_ingest::identity::{Attempt, Declaration};
use oteld_types::policy::{HashKey, RedactionRules, Redactor};
use oteld_types::record_uid::{ImportUid, UID_ATTRIBUTE};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

const SECOND: u64 = 1_000_000_000;
const MILLISECOND: u64 = 1_000_000;
const START: u64 = 1_800_000_000 * SECOND;

/// Keeps one row per key, as a replica does.
struct Store {
    random: Random,
    declaration: Declaration,
    identifies_content: bool,
    redactor: Option<Redactor>,
    records: BTreeSet<(RequestId, u32)>,
    sums: BTreeMap<(String, u64), i64>,
}

impl Store {
    fn new(seed: u64) -> Self {
        Store {
            random: Random::from_seed(seed),
            declaration: Declaration::Nothing,
            identifies_content: true,
            redactor: None,
            records: BTreeSet::new(),
            sums: BTreeMap::new(),
        }
    }

    fn receive(&mut self, request: &Value) {
        self.receive_text(&request.to_string());
    }

    fn receive_text(&mut self, request: &str) {
        let body = request.as_bytes();
        let id = RequestId(xxh3_128(body));
        let context = DecodeContext {
            tenant: &Tenant::default(),
            occurrence: Occurrence { id, arrived_unix_nano: START },
            series_cache: &SeriesCache::new(0),
            redactor: self.redactor.as_ref(),
            keeps_entity_refs: true,
        };
        let ticket = &mut Admission::new(AdmitOptions::default()).ticket();
        let decoded = match request.split('"').nth(1).unwrap() {
            "streams" => decode_loki_push(PushFormat::Json, context, body, ticket),
            "resourceLogs" => decode_json(Signal::Logs, context, body, ticket),
            _ => decode_json(Signal::Metrics, context, body, ticket),
        };
        let mut decoded = decoded.unwrap();
        assert_eq!(decoded.rejection, None);
        let attempt = Attempt {
            request: id,
            nonce: self.random.next_u64(),
            declaration: self.declaration,
            identifies_content: self.identifies_content,
        };
        decoded.evidence.identify(&mut decoded.rows, attempt);
        match decoded.rows.materialize().unwrap() {
            Rows::Logs(rows) => self.records.extend(rows.iter().map(|row| (row.id(), row.ordinal))),
            Rows::Metrics(rows) => {
                for row in rows.iter().filter(|row| row.series.metric.kind != MetricKind::Gauge) {
                    let PointValue::Int(count) = row.point.value else { panic!("not a count") };
                    self.sums.insert((row.series.metric.name.to_string(), row.point.time_unix_nano), count);
                }
            }
            Rows::Traces(_) => panic!("spans"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Clock {
    Seconds,
    Milliseconds,
    /// Has the digits of nanoseconds, but advances every 4 ms.
    Coarse,
    Nanoseconds,
}

#[derive(Clone, Copy, Debug)]
struct Line {
    time: u64,
    text: u64,
}

/// Returns bursts of lines, most of which are equal.
fn log(random: &Random, clock: Clock) -> Vec<Line> {
    let mut lines = Vec::new();
    for tick in 1..=random.in_range(1..8) {
        for number in 0..random.in_range(4..40) {
            let time = match clock {
                Clock::Seconds => tick * SECOND,
                Clock::Milliseconds => tick * MILLISECOND,
                Clock::Coarse => tick * 4_000_017,
                Clock::Nanoseconds => tick * MILLISECOND + number * 1_100 + 1,
            };
            lines.push(Line { time: START + time, text: random.in_range(0..8) / 7 });
        }
    }
    lines
}

/// Cuts `lines` into batches of a random size, other than two: two lines do not show that a clock is coarse.
fn batches<'a>(random: &Random, lines: &'a [Line]) -> Vec<&'a [Line]> {
    lines.chunks(if random.in_range(0..4) == 0 { 1 } else { random.in_range(3..60) as usize }).collect()
}

fn otlp(blocks: &[&[Line]], has_observed_times: bool) -> Value {
    let field = if has_observed_times { "observedTimeUnixNano" } else { "timeUnixNano" };
    let blocks = blocks.iter().map(|lines| {
        let records = lines.iter().map(|line| json!({field: line.time, "body": {"intValue": line.text}}));
        json!({"scopeLogs": [{"logRecords": Vec::from_iter(records)}]})
    });
    json!({"resourceLogs": Vec::from_iter(blocks)})
}

fn push(lines: &[Line]) -> Value {
    let values = Vec::from_iter(lines.iter().map(|line| json!([line.time.to_string(), line.text])));
    json!({"streams": [{"stream": {"app": "shop"}, "values": values}]})
}

fn has_two_times(lines: &[Line]) -> bool {
    lines.iter().any(|line| line.time != lines[0].time)
}

#[test]
fn every_line_is_kept_and_a_recognizable_retry_adds_none() {
    for seed in 0..400 {
        let random = Random::from_seed(seed);
        let clock =
            [Clock::Seconds, Clock::Milliseconds, Clock::Coarse, Clock::Nanoseconds][seed as usize % 4];
        let is_pushed = random.in_range(0..2) == 0;
        let encode = |lines: &[Line]| if is_pushed { push(lines) } else { otlp(&[lines], false) };
        let lines = log(&random, clock);
        let batches = batches(&random, &lines);
        let mut store = Store::new(seed);
        for batch in &batches {
            store.receive(&encode(batch));
        }
        let mut expected = lines.len();
        assert_eq!(store.records.len(), expected, "seed {seed}: {clock:?}");

        for batch in &batches {
            store.receive(&encode(batch));
            expected += if clock != Clock::Seconds && has_two_times(batch) { 0 } else { batch.len() };
            assert_eq!(store.records.len(), expected, "seed {seed}: {clock:?}, retry of {batch:?}");
        }
    }
}

#[test]
fn blocks_that_a_collector_merges_count_once() {
    for seed in 0..100 {
        let random = Random::from_seed(seed);
        let lines = log(&random, [Clock::Milliseconds, Clock::Coarse][seed as usize % 2]);
        let mut batches = batches(&random, &lines);
        batches.retain(|batch| has_two_times(batch));
        let mut store = Store::new(seed);
        for batch in &batches {
            store.receive(&otlp(&[batch], false));
        }
        batches.reverse();
        store.receive(&otlp(&batches, false));
        assert_eq!(store.records.len(), batches.concat().len(), "seed {seed}");
    }
}

#[test]
fn records_with_precise_observed_times_count_once_in_any_batches() {
    for seed in 0..100 {
        let random = Random::from_seed(seed);
        let lines = log(&random, Clock::Nanoseconds);
        let mut store = Store::new(seed);
        for batch in [batches(&random, &lines), batches(&random, &lines)].concat() {
            store.receive(&otlp(&[batch], true));
        }
        assert_eq!(store.records.len(), lines.len(), "seed {seed}");
    }
}

#[test]
fn lines_of_one_second_are_told_apart_by_their_observed_times() {
    let record = |number: u64| json!({"timeUnixNano": START, "observedTimeUnixNano": START + 1_100 * number + 1, "body": {"intValue": 7}});
    let mut store = Store::new(0);
    for numbers in [0..600, 600..1_000, 0..300, 300..1_000] {
        let records = Vec::from_iter(numbers.map(record));
        store.receive(&json!({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}));
    }
    let ids = BTreeSet::from_iter(store.records.iter().map(|(id, _)| id));
    assert_eq!((ids.len(), store.records.len()), (1_000, 1_000));
}

#[test]
fn different_lines_with_one_precise_time_are_all_kept() {
    let mut store = Store::new(0);
    for text in (0..100).chain(0..100) {
        store.receive(&otlp(&[&[Line { time: START + 1, text }]], true));
    }
    assert_eq!(store.records.len(), 100);
}

#[test]
fn records_that_differ_only_in_redacted_text_are_all_kept() {
    let set = |text: &str| BTreeSet::from([text.to_owned()]);
    let rules = RedactionRules { drop: set("user"), mask: set(r"pin\d"), ..RedactionRules::default() };
    type Field = (&'static str, Value);
    let fields: [fn(u64) -> Field; 4] = [
        |n| ("body", json!({ "stringValue": format!(r#"login {{"user":{n}}}"#) })),
        |n| ("body", json!({ "stringValue": format!("pin{n}") })),
        |n| ("attributes", json!([{ "key": "user", "value": { "intValue": n } }])),
        |n| ("attributes", json!([{ "key": "text", "value": { "stringValue": format!("pin{n}") } }])),
    ];
    for field in fields {
        let redactor = Redactor::new(&rules, HashKey([1; 16]), "t").ok();
        let mut store = Store { redactor, ..Store::new(0) };
        // The last two requests are retries, in another order.
        for (n, times) in [(1, [1, 2]), (2, [1, 2]), (1, [2, 1]), (2, [2, 1])] {
            let (name, value) = field(n);
            let record = |time: &u64| json!({ "timeUnixNano": (START + time).to_string(), name: value });
            let records = Vec::from_iter(times.iter().map(record));
            store.receive(&json!({ "resourceLogs": [{ "scopeLogs": [{ "logRecords": records }] }] }));
        }
        assert_eq!(store.records.len(), 4, "{:?}", field(0));
    }
}

#[test]
fn every_field_tells_records_apart_but_not_the_order_of_fields() {
    let attribute =
        |value| json!([{"key": "a", "value": {"intValue": 1}}, {"key": "b", "value": {"intValue": value}}]);
    let fields = [
        ("severityNumber", json!(9)),
        ("severityText", json!("a")),
        ("eventName", json!("a")),
        ("body", json!({"stringValue": "a"})),
        ("attributes", attribute(1)),
        ("attributes", attribute(2)),
        ("droppedAttributesCount", json!(1)),
        ("flags", json!(1)),
        ("traceId", json!(format!("{:032x}", 1))),
        ("traceId", json!(format!("1{:031x}", 0))),
        ("spanId", json!(format!("{:016x}", 1))),
    ];
    let time = format!(r#""observedTimeUnixNano":{}"#, START + 1);
    let mut store = Store::new(0);
    for (name, value) in &fields {
        for record in [format!(r#"{{{time},"{name}":{value}}}"#), format!(r#"{{"{name}":{value},{time}}}"#)] {
            store.receive_text(&format!(
                r#"{{"resourceLogs":[{{"scopeLogs":[{{"logRecords":[{record}]}}]}}]}}"#
            ));
        }
    }
    assert_eq!(store.records.len(), fields.len());
}

#[test]
fn imported_lines_count_once_for_each_source_position_and_content() {
    let mut store = Store::new(0);
    for (source, content) in [(1, 1), (2, 1), (1, 2), (1, 1)] {
        let record = |index: u64| {
            let uid = ImportUid { source, index, content }.to_string();
            json!({"timeUnixNano": START, "attributes": [{"key": UID_ATTRIBUTE, "value": {"stringValue": uid}}]})
        };
        let records = Vec::from_iter((0..2_048).map(record));
        store.receive(&json!({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}));
    }
    let ids = BTreeSet::from_iter(store.records.iter().map(|(id, _)| id));
    assert_eq!((ids.len(), store.records.len()), (4, 3 * 2_048));
}

#[test]
fn milliseconds_that_passed_through_a_double_are_not_precise() {
    for first in 1..200 {
        let line = |step: u64| Line { time: ((1.8e9 + (first + step) as f64 / 1e3) * 1e9) as u64, text: 0 };
        let mut store = Store::new(0);
        store.receive(&push(&[line(0), line(1)]));
        store.receive(&push(&[line(1), line(2)]));
        assert_eq!(store.records.len(), 4, "{first}");
    }
}

#[test]
fn pushed_lines_count_once_if_a_retry_appends_others() {
    for seed in 0..100 {
        let random = Random::from_seed(seed);
        let lines = log(&random, [Clock::Milliseconds, Clock::Nanoseconds][seed as usize % 2]);
        let failed = &lines[..random.in_range(1..lines.len() as u64) as usize];
        let mut store = Store::new(seed);
        store.receive(&push(failed));
        store.receive(&push(&lines));
        let in_doubt = if has_two_times(failed) { 0 } else { failed.len() };
        assert_eq!(store.records.len(), lines.len() + in_doubt, "seed {seed}");
    }
}

#[test]
fn complete_timestamps_count_once_with_any_clock() {
    for seed in 0..60 {
        let random = Random::from_seed(seed);
        let lines = log(&random, [Clock::Seconds, Clock::Milliseconds, Clock::Coarse][seed as usize % 3]);
        let mut store = Store { declaration: Declaration::CompleteTimestamps, ..Store::new(seed) };
        store.receive(&push(&lines));
        for timestamp in lines.chunk_by(|a, b| a.time == b.time) {
            store.receive(&push(timestamp));
        }
        assert_eq!(store.records.len(), lines.len(), "seed {seed}");
    }
}

/// A retry may cross an upgrade.
#[test]
fn ids_are_pinned() {
    let lines = [1, 2].map(|number| Line { time: START + number * MILLISECOND, text: 0 });
    let precise = [Line { time: START + 1, text: 0 }];
    let ids = [otlp(&[&lines], false), otlp(&[&precise], true), push(&lines)].map(|request| {
        let mut store = Store::new(0);
        store.receive(&request);
        store.records.first().unwrap().0.to_string()
    });
    assert_eq!(
        ids,
        [
            "d8e2ae2e06071fb2636f6e74656e7402",
            "07a222ea8f95a9f5636f6e74656e7402",
            "5119adcfa07dacb8636f6e74656e7402"
        ]
    );
}

#[test]
fn records_keep_the_id_of_their_request_during_an_upgrade() {
    let request = otlp(&[&[1, 2].map(|number| Line { time: START + number, text: 0 })], true);
    let mut store = Store { identifies_content: false, ..Store::new(0) };
    store.receive(&request);
    let id = RequestId(xxh3_128(request.to_string().as_bytes()));
    assert_eq!(store.records, BTreeSet::from([(id, 0), (id, 1)]));
}

/// Returns the block of a replica without an instance id: two deltas, and a constant gauge.
fn replica(start: u64, time: u64, refunds: u64, bytes: u64) -> Value {
    json!({"scopeMetrics": [{"metrics": [
        {"name": "refunds", "sum": {"aggregationTemporality": 1, "dataPoints": [
            {"startTimeUnixNano": start, "timeUnixNano": time, "asInt": refunds}]}},
        {"name": "sent", "sum": {"aggregationTemporality": 1, "dataPoints": [
            {"startTimeUnixNano": start, "timeUnixNano": time, "asInt": bytes}]}},
        {"name": "disk", "gauge": {"dataPoints": [{"timeUnixNano": time, "asInt": 105_089_261_568_u64}]}},
    ]}]})
}

#[test]
fn equal_deltas_of_replicas_add_up_and_recognizable_retries_do_not() {
    for seed in 0..90 {
        let random = Random::from_seed(seed);
        let mut store = Store::new(seed);
        let mut expected = 0;
        for minute in 1..=4 {
            let time = START + minute * 60 * SECOND;
            let counts = Vec::from_iter((0..5).map(|_| random.in_range(1..3)));
            let bytes = || random.in_range(1 << 24..1 << 30) | 1;
            let sizes = Vec::from_iter((0..5).map(|_| if seed % 3 == 0 { bytes() } else { 1 }));
            let blocks = Vec::from_iter(counts.iter().zip(1..).map(|(count, number)| match seed % 3 {
                // Aligned steps and a count of bytes; aligned steps alone; clocks that meet in one millisecond.
                0 => replica(time - 60 * SECOND, time, *count, sizes[number as usize - 1]),
                1 => replica(time - 60 * SECOND, time, *count, 1),
                _ => replica(time - number * MILLISECOND, time + MILLISECOND, *count, 1),
            }));
            for block in &blocks {
                store.receive(&json!({"resourceMetrics": [block]}));
            }
            expected += counts.iter().chain(&sizes).sum::<u64>() as i64;
            if seed % 3 != 1 {
                store.receive(&json!({"resourceMetrics": [blocks[0]]}));
                store.receive(&json!({"resourceMetrics": blocks[1..]}));
            }
        }
        assert_eq!(store.sums.values().sum::<i64>(), expected, "seed {seed}");
    }
}

#[test]
fn totals_of_replicas_on_one_schedule_are_all_kept_once() {
    let mut store = Store::new(0);
    for _attempt in 0..2 {
        for (replica, minute) in (1..=5).flat_map(|replica| (1..=4).map(move |minute| (replica, minute))) {
            let point = json!({
                "startTimeUnixNano": START - replica * SECOND, "timeUnixNano": START + minute * 60 * SECOND, "asInt": 1,
            });
            let metric =
                json!({"name": "requests", "sum": {"aggregationTemporality": 2, "dataPoints": [point]}});
            store.receive(&json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}));
        }
    }
    assert_eq!(store.sums.len(), 20);
    assert!(store.sums.keys().all(|(_, time)| time % (60 * SECOND) < MILLISECOND));
}
