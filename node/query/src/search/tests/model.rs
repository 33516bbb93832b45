//! Runs random searches on a real store, and compares their results with a model that uses no query engine.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{
    AnyValue, Attributes, LogRecord, LogRow, RequestId, Resource, Rows, Scope, Shard, Span, SpanEvent,
    SpanRow, Stream, Tenant, value_text,
};
use oteld_columnar::scan::{Counter, ScanBudget};
use oteld_env::Random;
use oteld_logql::ast::Query;
use oteld_logql::{Direction, EntriesRequest, LEVEL_CLASSIFIER};
use oteld_query_foundation::Limits;
use oteld_query_foundation::subquery::NewestTraces;
use oteld_query_testing::{SHARDS, START, TestStore, pick};

use super::super::{SearchSignal, translate};
use super::ALL_EXTENSIONS;

/// The number of rows. The time of a row is `START` plus its index, and identifies it in a result.
const ROWS: u32 = 1000;
const TIME: Range<u64> = START..START + 2 * ROWS as u64;

const TEXTS: &[&str] = &[
    "",
    "x",
    "xy",
    "7",
    "500",
    "NaN",
    "Timeout after 7 s",
    "the disk is full",
    r"open C:\temp\run.exe",
    r#"they say "hi""#,
    "two\nlines",
    "connect to localhost:5432",
    "at add(Cart.java:42)",
];

const WORDS: &[&str] = &[
    "x",
    "7",
    "500",
    "true",
    "shop",
    "inner",
    "TIMEOUT",
    "disk IS",
    r"C:\temp",
    r"C:\\temp",
    r#"say "hi""#,
    "two\nlines",
    "localhost:5432",
    "Cart.java:42",
];

/// `json` is also the name of a LogQL stage.
const KEYS: &[&str] = &["a", "a", "user.id", "json"];

const TRACES: [u128; 3] =
    [0x0bf9_2f35_77b3_4da6, 0x4bf9_2f35_77b3_4da6, 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736];

#[derive(Clone)]
enum Check {
    Word(&'static str),
    Equals(&'static str),
    Prefix(&'static str),
    Exists,
    AtLeast(f64),
    Below(f64),
    Trace(u128),
}

#[derive(Clone)]
struct Term {
    key: &'static str,
    check: Check,
    is_negated: bool,
}

/// Returns an id in one of the spellings that senders use.
fn spell(random: &Random, id: u128) -> String {
    let width = pick(random, &[32_usize, 16, 1]);
    pick(random, &[format!("{id:0width$x}"), format!("{id:0width$X}")])
}

fn random_scalar(random: &Random) -> AnyValue {
    match random.in_range(0..10) {
        0 | 1 => AnyValue::Int(pick(random, &[-3, 7, 500])),
        2 => AnyValue::Double(pick(random, &[0.5, 7.0, f64::NAN])),
        3 => pick(random, &[AnyValue::Bool(true), AnyValue::Empty]),
        _ => pick(random, TEXTS).into(),
    }
}

/// Returns a scalar, or arrays and maps of at most `depth` levels.
fn random_value(random: &Random, depth: u32) -> AnyValue {
    match random.in_range(0..if depth == 0 { 1 } else { 3 }) {
        0 => random_scalar(random),
        1 => AnyValue::Array(vec![random_value(random, depth - 1), random_value(random, depth - 1)]),
        _ => AnyValue::KeyValues([("inner", random_value(random, depth - 1))].into_iter().collect()),
    }
}

/// Returns scalars and arrays under `keys`, which may repeat. Maps are under a key that no term names.
fn random_attributes(random: &Random, keys: &[&str]) -> Attributes {
    let mut attributes = Attributes::default();
    for _ in 0..random.in_range(0..4) {
        let (key, value) = match random.in_range(0..6) {
            0 => ("detail", random_value(random, 2)),
            1 => (pick(random, keys), AnyValue::Array(vec![random_scalar(random), random_scalar(random)])),
            _ => (pick(random, keys), random_scalar(random)),
        };
        // A page with a repeated key is evaluated row by row, so most pages must have none.
        if attributes.get(key).is_none() || random.in_range(0..30) == 0 {
            attributes.0.push((key.into(), value));
        }
    }
    attributes
}

/// Adds random letters, which make a segment large enough for indexes and have none of the [`WORDS`].
fn with_padding(random: &Random, mut attributes: Attributes) -> Attributes {
    let letters: String = (0..1500).map(|_| char::from(b'a' + random.in_range(0..16) as u8)).collect();
    attributes.0.push(("padding".into(), letters.into()));
    attributes
}

fn streams() -> Vec<Arc<Stream>> {
    let stream = |(service, key, value): (&str, &str, AnyValue)| {
        let attributes = [("service.name", AnyValue::from(service)), (key, value)].into_iter().collect();
        let resource = Arc::new(Resource { attributes, ..Resource::default() });
        let scope = Arc::<Scope>::default();
        Arc::new(Stream { id: stream_id(&Tenant::default(), &resource, &scope), resource, scope })
    };
    let resources = [
        ("shop", "a", AnyValue::Int(7)),
        ("shop", "command", AnyValue::from("run --timeout 500")),
        ("cart", "user.id", AnyValue::from("xy")),
        ("cart", "a", AnyValue::Array(vec!["xy".into(), AnyValue::Int(500)])),
        ("cart", "command", AnyValue::Array(vec!["run".into(), r"C:\temp".into()])),
    ];
    resources.into_iter().map(stream).collect()
}

/// Returns a term on one of `keys`, or one of the `special` keys with its value.
fn random_term(random: &Random, keys: &[&'static str], special: &[(&'static str, &'static str)]) -> Term {
    let key = pick(random, keys);
    let (key, check) = match random.in_range(0..12) {
        0..3 => ("", Check::Word(pick(random, WORDS))),
        3..5 => (key, Check::Equals(pick(random, &["x", "7", "500", "0.5", "true", "NaN"]))),
        5 => (key, Check::Prefix(pick(random, &["x", "5", "two"]))),
        6 => (key, Check::Exists),
        7 => (key, Check::AtLeast(pick(random, &[0.5, 7.0]))),
        8 => (key, Check::Below(pick(random, &[0.5, 7.0]))),
        9 => ("trace", Check::Trace(pick(random, &TRACES))),
        _ => {
            let (key, value) = pick(random, special);
            (key, Check::Equals(value))
        }
    };
    Term { key, check, is_negated: random.in_range(0..3) == 0 }
}

impl Term {
    fn text(&self, random: &Random) -> String {
        let key = self.key;
        let text = match self.check {
            Check::Word(word) if word.contains(char::is_whitespace) => {
                format!("\"{}\"", word.replace('"', "\\\""))
            }
            Check::Word(word) => word.to_owned(),
            Check::Equals(value) => format!("{key}:{value}"),
            Check::Prefix(prefix) => format!("{key}:{prefix}*"),
            Check::Exists => format!("{key}:*"),
            Check::AtLeast(bound) => format!("{key}>={bound}"),
            Check::Below(bound) => format!("{key}<{bound}"),
            Check::Trace(id) => format!("{key}:{}", spell(random, id)),
        };
        let operators = if self.is_negated { ["-", "NOT ", "AND NOT "] } else { ["", "AND ", "NOT -"] };
        format!("{}{text}", pick(random, &operators))
    }

    /// Returns whether both terms name values of one key, so that either suffices.
    fn is_alternative_of(&self, other: &Term) -> bool {
        let is_value = |term: &Term| {
            !term.is_negated && matches!(term.check, Check::Equals(_) | Check::Prefix(_) | Check::Trace(_))
        };
        self.key == other.key && is_value(self) && is_value(other)
    }

    fn accepts_number(&self, number: f64) -> bool {
        match self.check {
            Check::AtLeast(bound) => number >= bound,
            Check::Below(bound) => number < bound,
            _ => false,
        }
    }
}

fn leaves(value: &AnyValue) -> Vec<&AnyValue> {
    match value {
        AnyValue::Array(values) => values.iter().flat_map(leaves).collect(),
        AnyValue::KeyValues(pairs) => pairs.iter().flat_map(|(_, value)| leaves(value)).collect(),
        _ => vec![value],
    }
}

fn number_of(value: &AnyValue) -> Option<f64> {
    match value {
        AnyValue::Int(number) => Some(*number as f64),
        AnyValue::Double(number) => Some(*number),
        _ => None,
    }
}

fn is_number(value: &AnyValue, text: &str) -> bool {
    number_of(value).is_some_and(|number| text.parse::<f64>().ok() == Some(number))
}

fn has_word(text: &str, word: &str) -> bool {
    text.to_ascii_lowercase().contains(&word.to_ascii_lowercase())
}

fn attributes_have(attributes: &Attributes, word: &str) -> bool {
    attributes.iter().flat_map(|(_, value)| leaves(value)).any(|value| match value {
        AnyValue::String(text) => has_word(text, word),
        _ => is_number(value, word),
    })
}

fn resource_has(stream: &Stream, word: &str) -> bool {
    stream.resource.attributes.iter().flat_map(|(_, value)| leaves(value)).any(|value| match value {
        AnyValue::String(text) => text.eq_ignore_ascii_case(word),
        _ => is_number(value, word),
    })
}

/// A log record, and the fields of its body if that is a string of JSON.
struct Line {
    row: LogRow,
    fields: Attributes,
}

impl Line {
    fn random(random: &Random, streams: &[Arc<Stream>], index: u32) -> Self {
        let trace = || (random.in_range(0..4) == 0).then(|| pick(random, &TRACES));
        let trace_field =
            || trace().map(|id| (Arc::<str>::from("trace_id"), AnyValue::from(spell(random, id))));
        let mut fields = Attributes::default();
        let body = if random.in_range(0..3) == 0 {
            let nested = AnyValue::Array(vec![random_scalar(random)]);
            let array = AnyValue::Array(vec![random_scalar(random), nested]);
            let value = pick(random, &[random_scalar(random), array]);
            fields.0.push((pick(random, KEYS).into(), value));
            fields.0.extend(trace_field());
            AnyValue::from(value_text(&AnyValue::KeyValues(fields.clone())).into_owned())
        } else {
            random_value(random, pick(random, &[0, 0, 2]))
        };
        let mut attributes = random_attributes(random, KEYS);
        attributes.0.extend(trace_field());
        let record = LogRecord {
            time_unix_nano: START + u64::from(index),
            severity_text: pick(random, &["info", "WARNING", "SEVERE", "Notice"]).into(),
            body,
            attributes: with_padding(random, attributes),
            trace_id: trace().unwrap_or(0).to_be_bytes(),
            ..LogRecord::default()
        };
        let row = LogRow { stream: pick(random, streams), request: RequestId(1), ordinal: index, record };
        Line { row, fields }
    }

    /// Returns the first value of `key` that is not empty, or else the empty string, and then its elements.
    fn texts(&self, key: &str, is_parsed: bool) -> Vec<String> {
        let LogRow { stream, record, .. } = &self.row;
        let trace_id = u128::from_be_bytes(record.trace_id);
        let own: Attributes =
            [("trace_id", format!("{trace_id:x}"))].into_iter().filter(|_| trace_id != 0).collect();
        let mut sources = vec![&record.attributes, &own, &stream.resource.attributes];
        sources.extend(is_parsed.then_some(&self.fields));
        let values = sources.into_iter().flat_map(|source| source.iter()).filter(|(name, _)| *name == key);
        let value = values.map(|(_, value)| value).find(|value| !value_text(value).is_empty());
        let value = value.unwrap_or(&AnyValue::Empty);
        [value].into_iter().chain(leaves(value)).map(|value| value_text(value).into_owned()).collect()
    }

    /// Ignores whether the term is negated.
    fn satisfies(&self, term: &Term, is_parsed: bool) -> bool {
        let LogRow { stream, record, .. } = &self.row;
        let texts = |key: &str| self.texts(key, is_parsed).into_iter();
        let label = |key: &str| texts(key).next().unwrap();
        match (term.key, &term.check) {
            (_, Check::Word(word)) => {
                let is_in_string =
                    |leaf: &AnyValue| matches!(leaf, AnyValue::String(text) if has_word(text, word));
                has_word(&value_text(&record.body), word)
                    || leaves(&record.body).into_iter().any(is_in_string)
                    || attributes_have(&record.attributes, word)
                    || resource_has(stream, word)
            }
            ("level", Check::Equals("error")) => &*record.severity_text == "SEVERE",
            ("level", Check::Equals(level)) => record.severity_text.eq_ignore_ascii_case(level),
            ("service", Check::Equals(name)) => label("service.name") == *name,
            (_, Check::Trace(id)) => u128::from_str_radix(&label("trace_id"), 16).ok() == Some(*id),
            (key, Check::Equals(value)) => texts(key).any(|text| text == *value),
            (key, Check::Prefix(prefix)) => texts(key).any(|text| text.starts_with(*prefix)),
            (key, Check::Exists) => !label(key).is_empty(),
            (key, _) => texts(key).any(|text| text.parse().is_ok_and(|number| term.accepts_number(number))),
        }
    }
}

/// Returns the only span of a trace.
fn random_span(random: &Random, streams: &[Arc<Stream>], index: u32) -> SpanRow {
    let time_unix_nano = START + u64::from(index);
    let event = || SpanEvent {
        time_unix_nano,
        name: pick(random, &["message", "exception", "timeout"]).into(),
        attributes: random_attributes(random, &["a", "user.id", "exception.type"]),
        ..SpanEvent::default()
    };
    let span = Span {
        trace_id: TRACES.get(index as usize).copied().unwrap_or(u128::from(index)).to_be_bytes(),
        span_id: [1; 8],
        name: pick(random, &["GET", "GET", "connect to localhost:5432"]).into(),
        start_time_unix_nano: time_unix_nano,
        end_time_unix_nano: time_unix_nano + 1,
        attributes: with_padding(random, random_attributes(random, &["a", "a", "user.id", "exception.type"])),
        events: std::iter::repeat_with(event).take(pick(random, &[0, 0, 1, 2, 3])).collect(),
        ..Span::default()
    };
    SpanRow { stream: pick(random, streams), span }
}

/// Returns the attribute values that a key stands for. Of a repeated key, only the first value counts.
fn span_values<'a>(SpanRow { stream, span }: &'a SpanRow, key: &str) -> Vec<&'a AnyValue> {
    let key = if key == "service" { "service.name" } else { key };
    let mut values = Vec::from_iter(span.attributes.get(key).or(stream.resource.attributes.get(key)));
    if let Some(key) = key.strip_prefix("event.").or(key.starts_with("exception.").then_some(key)) {
        values.extend(span.events.iter().filter_map(|event| event.attributes.get(key)));
    }
    values
}

/// Ignores whether the term is negated.
fn span_satisfies(row: &SpanRow, term: &Term) -> bool {
    let SpanRow { stream, span } = row;
    let accepts = |value: &AnyValue| match (&term.check, value) {
        (Check::Equals(wanted), AnyValue::String(_) | AnyValue::Bool(_)) => value_text(value) == *wanted,
        (Check::Equals(wanted), _) => is_number(value, wanted),
        (Check::Prefix(prefix), AnyValue::String(text)) => text.starts_with(*prefix),
        _ => number_of(value).is_some_and(|number| term.accepts_number(number)),
    };
    match term.check {
        Check::Word(word) => {
            let is_in_event =
                |event: &SpanEvent| has_word(&event.name, word) || attributes_have(&event.attributes, word);
            has_word(&span.name, word)
                || attributes_have(&span.attributes, word)
                || span.events.iter().any(is_in_event)
                || resource_has(stream, word)
        }
        Check::Trace(id) => span.trace_id == id.to_be_bytes(),
        Check::Equals(name) if term.key == "name" => &*span.name == name,
        Check::Exists => !span_values(row, term.key).is_empty(),
        _ => span_values(row, term.key).into_iter().flat_map(leaves).any(accepts),
    }
}

/// Returns the times of the rows that `terms` select. `satisfies` tests the row with an index.
fn expected(terms: &[Term], satisfies: &dyn Fn(usize, &Term) -> bool) -> BTreeSet<u64> {
    let holds = |row: usize, term: &Term| {
        satisfies(row, term) != term.is_negated
            || terms.iter().any(|other| other.is_alternative_of(term) && satisfies(row, other))
    };
    let rows = (0..ROWS as usize).filter(|row| terms.iter().all(|term| holds(*row, term)));
    rows.map(|row| START + row as u64).collect()
}

/// Checks a random term and its negation, each after the same other terms. `search` returns the query for a text and the
/// times of its rows. Returns whether both have a result.
fn check_term(
    random: &Random,
    new_term: &dyn Fn() -> Term,
    satisfies: &dyn Fn(usize, &Term) -> bool,
    search: &dyn Fn(&str) -> (String, BTreeSet<u64>),
) -> bool {
    let term = Term { is_negated: false, ..new_term() };
    let others = Vec::from_iter((0..pick(random, &[0, 0, 1, 2])).map(|_| new_term()));
    let [positive, negative] = [false, true].map(|is_negated| {
        let mut terms = others.clone();
        terms.push(Term { is_negated, ..term.clone() });
        let text = Vec::from_iter(terms.iter().map(|term| term.text(random))).join(" ");
        let (query, found) = search(&text);
        let wanted = expected(&terms, satisfies);
        let wrong = Vec::from_iter(found.symmetric_difference(&wanted).map(|time| time - START));
        assert!(wrong.is_empty(), "{text}: {query} is wrong for the rows {wrong:?}");
        found
    });
    if !others.iter().any(|other| other.is_alternative_of(&term)) {
        assert!(positive.is_disjoint(&negative));
        assert_eq!(&positive | &negative, expected(&others, satisfies));
    }
    !positive.is_empty() && !negative.is_empty()
}

fn find_lines(store: &TestStore, budget: &ScanBudget, text: &str, base: &str) -> (String, BTreeSet<u64>) {
    let text =
        translate(SearchSignal::Logs, text, base, ALL_EXTENSIONS, &Limits::default()).expect(text).query;
    let Ok(Query::Logs(query)) = oteld_logql::parse(&text, usize::MAX) else { panic!("{text}") };
    let request = EntriesRequest {
        query,
        time_unix_nano: TIME,
        limit: 2 * ROWS as usize,
        direction: Direction::Forward,
    };
    let replies: Vec<_> =
        store.on_leaves(budget, |context| oteld_logql::leaf::entries(context, &request).expect(&text));
    (text, replies.into_iter().flat_map(|reply| reply.entries).map(|entry| entry.time_unix_nano).collect())
}

fn find_spans(store: &TestStore, budget: &ScanBudget, text: &str) -> (String, BTreeSet<u64>) {
    let text =
        translate(SearchSignal::Spans, text, "", ALL_EXTENSIONS, &Limits::default()).expect(text).query;
    let mut query = oteld_traceql::parse(&text, usize::MAX).expect(&text);
    // The store has no exception records.
    query.subqueries().into_iter().for_each(|subquery| subquery.set_result(BTreeSet::new()));
    let replies: Vec<_> = store.on_leaves(budget, |context| {
        let mut traces = NewestTraces::new(ROWS as usize);
        oteld_traceql::collect_traces(context, &query, &TIME, &mut traces).expect(&text);
        traces.take()
    });
    (text, replies.into_iter().flatten().map(|(_, time)| time).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_of_logs_equal_the_model() {
    let random = &Random::from_seed(1);
    let streams = streams();
    let lines = Vec::from_iter((0..ROWS).map(|index| Line::random(random, &streams, index)));
    let chunks =
        lines.iter().map(|Line { row, .. }| (Shard(row.ordinal % SHARDS), Rows::Logs(vec![row.clone()])));
    let store = TestStore::open(Some(LEVEL_CLASSIFIER)).await.fill(random, chunks).await;
    let budget = ScanBudget::unlimited();
    let special = [
        ("service", "shop"),
        ("service", "cart"),
        ("level", "error"),
        ("level", "warning"),
        ("level", "severe"),
        ("level", "NOTICE"),
    ];
    // Both bases keep all rows, and leave errors in some.
    let modes = [
        ("", "", false),
        ("", "parse:json", true),
        (r#"{service_name=~".+"} | json"#, "", true),
        (r#"{service_name=~".+"} | a="" or a != 0.25"#, "", false),
    ];
    let mut divisions = 0;
    for _ in 0..120 {
        let (base, parser, is_parsed) = pick(random, &modes);
        divisions += usize::from(check_term(
            random,
            &|| random_term(random, KEYS, &special),
            &|row, term| lines[row].satisfies(term, is_parsed),
            &|text| find_lines(&store, &budget, &format!("{text} {parser}"), base),
        ));
    }
    assert!(divisions > 60, "only {divisions} terms divide the rows");
    assert!(budget.profile().count(Counter::IndexBytes) > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_of_spans_equal_the_model() {
    let random = &Random::from_seed(2);
    let streams = streams();
    let spans = Vec::from_iter((0..ROWS).map(|index| random_span(random, &streams, index)));
    let chunks =
        (0..ROWS).zip(&spans).map(|(index, row)| (Shard(index % SHARDS), Rows::Traces(vec![row.clone()])));
    let store = TestStore::new(random, chunks).await;
    let budget = ScanBudget::unlimited();
    let keys = ["a", "user.id", "event.a", "event.user.id", "exception.type"];
    let special = [("service", "shop"), ("service", "cart"), ("name", "GET")];
    let mut divisions = 0;
    for _ in 0..200 {
        divisions += usize::from(check_term(
            random,
            &|| random_term(random, &keys, &special),
            &|row, term| span_satisfies(&spans[row], term),
            &|text| find_spans(&store, &budget, text),
        ));
    }
    assert!(divisions > 100, "only {divisions} terms divide the rows");
    assert!(budget.profile().count(Counter::IndexBytes) > 0);
}
