//! Tests the conventions of errors, and compares the join of exception records with a model.

use oteld_columnar::model::{AnyValue, Attributes, LogRow, Rows, Shard, Span, SpanEvent, SpanRow};
use oteld_columnar::scan::{RowSet, Scan};
use oteld_env::Random;
use oteld_logql::LEVEL_CLASSIFIER;
use oteld_query_testing::{START, TestStore, pick};
use proptest::prelude::*;

use super::join::{self, Exceptions, ExceptionsRequest, LogErrorsRequest, SpanErrors, SpanErrorsRequest};
use super::*;
use crate::patterns::{self, PatternsRequest};
use crate::tests::{in_memory, log, run, stream};

const SECOND: u64 = 1_000_000_000;
const MESSAGES: [&str; 3] = ["apple", "berry", "cherry"];

fn everything() -> ErrorsRequest {
    ErrorsRequest { time_unix_nano: START..START + 10_000 * SECOND, ..ErrorsRequest::default() }
}

fn exceptions(leaves: &[&dyn Scan], errors: &ErrorsRequest) -> Exceptions {
    let replies = leaves.iter().map(|leaf| run(*leaf, join::exceptions, ExceptionsRequest(errors.clone())));
    Merge::merge_all(replies.collect())
}

/// Runs the rounds of a front.
fn group(leaves: &[&dyn Scan], errors: &ErrorsRequest) -> ErrorGroups {
    let request = SpanErrorsRequest { errors: errors.clone(), exceptions: exceptions(leaves, errors) };
    let replies = leaves.iter().map(|leaf| run(*leaf, join::span_errors, request.clone()));
    let SpanErrors { mut groups, joined } = Merge::merge_all(replies.collect());
    let request = LogErrorsRequest { errors: errors.clone(), joined };
    leaves.iter().for_each(|leaf| groups.merge(run(*leaf, join::log_errors, request.clone())));
    groups
}

fn counts(found: ErrorGroups) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for group in found.groups.into_values() {
        *counts.entry(format!("{:?} {}", group.source, group.signature)).or_default() += group.count;
    }
    counts
}

/// Returns a failed span. Its span id repeats in other traces.
fn span(number: u64, start_unix_nano: u64) -> SpanRow {
    let span = Span {
        trace_id: u128::from(1 + number / 3).to_be_bytes(),
        span_id: (1 + number % 3).to_be_bytes(),
        name: "call".into(),
        start_time_unix_nano: start_unix_nano,
        end_time_unix_nano: start_unix_nano + 20 * SECOND,
        status_code: Span::STATUS_ERROR,
        ..Span::default()
    };
    SpanRow { stream: stream("shop"), span }
}

fn record(span: &Span, ordinal: u32, severity_number: u8, attributes: Attributes) -> LogRow {
    let mut row = log("shop", ordinal, severity_number, "");
    row.record.trace_id = span.trace_id;
    row.record.span_id = span.span_id;
    row.record.attributes = attributes;
    row
}

fn exception(name: &str, message: &str) -> Attributes {
    [("exception.type", name), ("exception.message", message)].into_iter().collect()
}

/// Same as [`exception`], or its fields as the members of a map.
fn flat_or_nested_exception(random: &Random, name: &str, message: &str) -> Attributes {
    let members = AnyValue::KeyValues([("type", name), ("message", message)].into_iter().collect());
    pick(random, &[exception(name, message), Attributes(vec![("exception".into(), members)])])
}

/// Generates errors, and then the rows in which senders report them. The model never reads the rows.
#[derive(Default)]
struct Model {
    /// The time, the source and the message of each error.
    errors: Vec<(u64, ErrorSource, &'static str)>,
    rows: Vec<Rows>,
}

impl Model {
    fn new(random: &Random, calls: u64) -> Self {
        let mut model = Model::default();
        (0..calls).for_each(|number| model.add_call(random, number));
        model
    }

    fn add_call(&mut self, random: &Random, number: u64) {
        let start = START + random.in_range(0..200) * SECOND;
        let mut row = span(number, start);
        let outcomes = [
            (2, AnyValue::Bool(false), true),
            (0, AnyValue::Bool(true), true),
            (0, "true".into(), true),
            (0, "false".into(), false),
            (1, AnyValue::Bool(true), false),
        ];
        let (status_code, flag, has_failed) = pick(random, &outcomes);
        row.span.status_code = status_code;
        row.span.attributes = Attributes(vec![("error".into(), flag)]);
        let is_sampled = random.in_range(0..5) > 0;
        let is_counted = has_failed && is_sampled;

        // The last exception is the one that ends the call.
        let thrown = &MESSAGES[..random.in_range(0..4) as usize];
        let has_events = pick(random, &[false, true]);
        for (&message, step) in thrown.iter().zip(1..) {
            if has_events {
                let attributes = flat_or_nested_exception(random, "shop.Fault", message);
                row.span.events.push(SpanEvent {
                    name: "exception".into(),
                    attributes,
                    ..SpanEvent::default()
                });
            }
            let time = start + step * 5 * SECOND;
            let is_failure = is_counted && thrown.last() == Some(&message);
            for _ in 0..random.in_range(u64::from(!has_events)..3) {
                let (severity, is_error) = pick(random, &[(0, true), (13, false), (17, true)]);
                let attributes = flat_or_nested_exception(random, "Fault", message);
                let mut logged = record(&row.span, self.rows.len() as u32, severity, attributes);
                logged.record.time_unix_nano = time;
                self.rows.push(Rows::Logs(vec![logged]));
                if is_error && !is_failure {
                    self.errors.push((time, ErrorSource::Log, message));
                }
            }
        }
        if is_counted {
            self.errors.push((start, ErrorSource::Span, thrown.last().copied().unwrap_or("call")));
        }
        if is_sampled {
            self.rows.push(Rows::Traces(vec![row]));
        }
    }

    /// Compares the result of a random request with the errors that were generated.
    fn check(&self, random: &Random, leaves: &[&dyn Scan]) {
        let start = START + random.in_range(0..150) * SECOND;
        let time = start..start + random.in_range(1..200) * SECOND;
        let text = pick(random, &[None, None, Some("erry"), Some("apple")]);
        let mut expected = BTreeMap::<String, u64>::new();
        for (at, source, message) in &self.errors {
            if time.contains(at) && text.is_none_or(|text| message.contains(text)) {
                *expected.entry(format!("{source:?} {message}")).or_default() += 1;
            }
        }
        let request = ErrorsRequest { time_unix_nano: time, text: text.map(str::to_owned), ..everything() };
        assert_eq!(counts(group(leaves, &request)), expected, "{request:?}");
    }
}

proptest! {
    #[test]
    fn exception_of_a_failed_span_counts_once_across_nodes(seed: u64) {
        let random = Random::from_seed(seed);
        let model = Model::new(&random, 12);
        let mut nodes: [Vec<Rows>; 3] = Default::default();
        for rows in &model.rows {
            nodes[random.in_range(0..3) as usize].push(rows.clone());
        }
        let [a, b, c] = nodes.map(in_memory);
        model.check(&random, &[&a, &b, &c]);
    }
}

#[tokio::test]
async fn exception_of_a_failed_span_counts_once_in_a_store() {
    for seed in 0..8 {
        let random = Random::from_seed(seed);
        // With few calls, pages lack the error status or a severity, and are subject to pruning.
        let model = Model::new(&random, 2 << seed);
        let chunks = model.rows.iter().map(|rows| (Shard(0), rows.clone()));
        let (logs, spans): (Vec<_>, Vec<_>) = chunks.partition(|(_, rows)| matches!(rows, Rows::Logs(_)));
        let logs = TestStore::open(Some(LEVEL_CLASSIFIER)).await.fill(&random, logs).await;
        let spans = TestStore::open(None).await.fill(&random, spans).await;
        for _ in 0..8 {
            model.check(&random, &[&logs.store.pin(), &spans.store.pin()]);
        }
    }
}

#[test]
fn exception_has_one_group_in_every_convention() {
    let stack = "shop.Closed: no order\n\tat shop.Orders.place(Orders.java:6)\nCaused by: a.Timeout: late\n";
    let attributes =
        |keys: [&str; 3]| Attributes::from_iter(keys.into_iter().zip(["shop.Closed", "no order", stack]));
    let standard = attributes(["exception.type", "exception.message", "exception.stacktrace"]);
    let mut spans = Vec::from_iter((0..3).map(|number| span(number, START)));
    let logged = record(&spans[0].span, 1, 13, standard.clone());
    spans[0].span.attributes = [("error.type", "23505")].into_iter().collect();
    spans[1].span.events.push(SpanEvent {
        name: "exception".into(),
        attributes: standard,
        ..SpanEvent::default()
    });
    spans[2].span.attributes = attributes(["error.type", "error.message", "error.stack"]);
    let rows = in_memory([Rows::Logs(vec![logged]), Rows::Traces(spans)]);
    let found = group(&[&rows], &ErrorsRequest { text: Some("orders.java".to_owned()), ..everything() });
    assert_eq!(found.groups.len(), 1);
    assert_eq!(counts(found), [("Span no order; caused by a.Timeout: late".to_owned(), 3)].into());
}

#[test]
fn truncation_of_exceptions_is_reported_and_independent_of_sharding() {
    let message = "x".repeat(2000);
    let call = span(0, START).span;
    let records = |ordinals: Range<u32>| -> RowSet {
        in_memory([Rows::Logs(
            ordinals.map(|ordinal| record(&call, ordinal, 17, exception("E", &message))).collect(),
        )])
    };
    let count = (join::SUMMARY_BYTES_MAX / message.len()) as u32;
    let whole = exceptions(&[&records(0..count)], &everything());
    assert!(whole.cutoff_unix_nano.is_some() && !whole.is_empty());
    assert!(whole == exceptions(&[&records(9..count), &records(0..9)], &everything()));
}

#[test]
fn order_of_logfmt_fields_splits_neither_groups_nor_patterns() {
    let lines = [r#"msg="a \"b\" c" pid="1" app=md"#, r#"pid="2" app=md msg="a \"b\" c""#];
    let rows = [0, 1].map(|index| Rows::Logs(vec![log("shop", index, 17, lines[index as usize])]));
    let both = in_memory(rows.clone());
    let [first, second] = rows.map(|rows| in_memory([rows]));
    let expected = BTreeMap::from([(r#"Log msg="a \"b\" c" pid="<_>" app=md"#.to_owned(), 2)]);
    assert_eq!(counts(group(&[&both], &everything())), expected);
    assert_eq!(counts(group(&[&second, &first], &everything())), expected);

    let time = START..START + 10 * SECOND;
    let request =
        PatternsRequest::new(r#"{service_name="shop"}"#, time, SECOND, &Default::default()).unwrap();
    assert_eq!(run(&both, patterns::leaf, request).into_patterns(&ScanBudget::unlimited()).unwrap().len(), 1);
}

#[test]
fn exception_of_a_long_span_is_found_at_its_own_time() {
    let mut job = span(0, START);
    job.span.end_time_unix_nano = START + 1500 * SECOND;
    let mut logged = record(&job.span, 1, 17, exception("KeyError", "apple"));
    logged.record.time_unix_nano = job.span.end_time_unix_nano;
    let rows = in_memory([Rows::Logs(vec![logged]), Rows::Traces(vec![job])]);
    let recent =
        ErrorsRequest { time_unix_nano: START + 900 * SECOND..START + 1800 * SECOND, ..everything() };
    assert_eq!(counts(group(&[&rows], &recent)), [("Log apple".to_owned(), 1)].into());
    assert_eq!(counts(group(&[&rows], &everything())), [("Span apple".to_owned(), 1)].into());
}
