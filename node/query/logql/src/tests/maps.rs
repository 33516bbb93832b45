//! Tests of nested maps, in bodies and attributes, whose members a segment stores as columns.

use oteld_columnar::model::{AnyValue, Attributes, value_text};
use oteld_columnar::scan::Counter;
use oteld_env::Random;
use oteld_query_foundation::regexp;
use oteld_query_testing::{START, TestStore, expand, pick, stream};

use super::bodies::{flushed, instant};
use super::differential::check_metric_query;
use super::*;

const SHARDS: u32 = 24;
const KEYS: [&str; 9] = ["a", "a", "a", "b", "b", "a.b", "", "1", "地域"];

const GRAMMAR: &[(&str, &str)] = &[
    ("label", "a; b; a_a; a_b; a_b; a_b_a; b_a; _1; key_1; key_1_a; a_1; a_; _a; a__b; __error__"),
    (
        "parser",
        r#"; ; | json; | json; | json; | json a="b", b="a.b"; | json a_a=`["a.b"]`, a="a[0]"; | json a="a.a", a="b";
        | json a="a[1]", b="b.a[0]", a_b="a.b[2].a"; | json a="b[0]", a="a[1]"; | json b="b.a.a" | json; | logfmt; | unpack"#,
    ),
    ("filter", r#"; ; | $label="x"; | $label!=""; | $label > 1; | $label=~"t.*|N.*"; |= `"b":"x"`"#),
    (
        "metric",
        r#"sum by ($label, $label) (count_over_time({service_name=~".+"} $parser $filter | drop __error__ [1h]));
        sum by ($label) (bytes_over_time({service_name=~".+"} $filter $parser | __error__="" [1h]))"#,
    ),
];

/// Returns a map whose keys are distinct unless `may_repeat` is set.
fn map(random: &Random, keys: &[&str], depth: u32, may_repeat: bool) -> Attributes {
    let mut map = Attributes::default();
    for _ in 0..random.in_range(0..4) {
        let key = pick(random, keys);
        let value = match random.in_range(0..if depth > 0 { 40 } else { 20 }) {
            0 | 8 | 9 => {
                let last = AnyValue::KeyValues(Attributes::from_iter([("a", true)]));
                AnyValue::Array(["x".into(), 2.into(), last][..random.in_range(0..4) as usize].to_vec())
            }
            1 => AnyValue::Empty,
            2 => AnyValue::Bytes(b"x"[..].into()),
            3 => true.into(),
            4 => pick(random, &[0.5, 2.5e22, f64::NAN]).into(),
            5..8 => pick(random, &[0_i64, 7]).into(),
            20.. => AnyValue::KeyValues(self::map(random, keys, depth - 1, may_repeat)),
            _ => pick(random, &["x", "x", "7", "", "a\"\\\n"]).into(),
        };
        if may_repeat || map.get(key).is_none() {
            map.0.push((key.into(), value));
        }
    }
    map
}

/// Writes one page per shard, whose records are `record(shard)`.
async fn dataset(random: &Random, record: impl Fn(u32) -> LogRecord) -> (Vec<LogRow>, TestStore) {
    let mut by_shard = Vec::new();
    for shard in 0..SHARDS {
        let stream = stream(random, &["k"]);
        let row = |index| {
            let record = LogRecord { time_unix_nano: START + 30 * SECOND, ..record(shard) };
            LogRow { stream: stream.clone(), request: RequestId(1), ordinal: shard * 100 + index, record }
        };
        let rows = Vec::from_iter((0..1 + shard).map(row));
        by_shard.push(rows);
    }
    flushed(by_shard).await
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_of_nested_maps_equal_the_model() {
    let random = &Random::from_seed(1);
    let record = |shard: u32| {
        // Some pages have nothing that makes a query fall back to rows.
        let keys = if shard.is_multiple_of(2) { &KEYS[..] } else { &KEYS[..5] };
        let may_repeat = shard.is_multiple_of(3);
        let body = AnyValue::KeyValues(map(random, keys, 2, may_repeat));
        let body =
            if random.in_range(0..8) == 0 { pick(random, &["text", r#"{"a":"x"}"#]).into() } else { body };
        let attributes =
            if random.in_range(0..3) == 0 { map(random, keys, 2, may_repeat) } else { Attributes::default() };
        LogRecord { body, attributes, ..LogRecord::default() }
    };
    let (rows, store) = dataset(random, record).await;
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    for _ in 0..600 {
        let text = expand(random, GRAMMAR, "$metric");
        non_empty += usize::from(check_metric_query(&text, &instant(&text), &rows, &store, &budget));
    }
    assert!(non_empty > 300, "only {non_empty} results are non-empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn line_filters_on_any_part_of_a_map_equal_the_model() {
    let random = &Random::from_seed(4);
    // Ids keep the text index from deciding.
    let record = |shard: u32| {
        let mut body = map(random, &["a1", "b", "a.b", "", "k\ty", "地域"], 2, shard.is_multiple_of(3));
        body.0.push(("id".into(), format!("U{}\n{}", random.in_range(0..9), random.in_range(0..9)).into()));
        let body = if random.in_range(0..8) == 0 { "text 7".into() } else { AnyValue::KeyValues(body) };
        LogRecord { body, ..LogRecord::default() }
    };
    let (rows, store) = dataset(random, record).await;
    for _ in 0..600 {
        let line = Vec::from_iter(value_text(&pick(random, &Vec::from_iter(&rows)).record.body).chars());
        let start = random.in_range(0..line.len() as u64) as usize;
        let part = String::from_iter(line[start..].iter().take(random.in_range(1..9) as usize));
        let pattern = regexp::escape(&part);
        let filters = [
            format!("|= `{part}`"),
            format!("!= `{part}`"),
            format!("|= `{part}` or `u3`"),
            format!("|~ `(?i){}`", regexp::escape(&part.to_uppercase())),
            format!("!~ `{pattern}.*7|^text`"),
            format!("| contains(`{part}`)"),
        ];
        let filter = pick(random, &filters.each_ref());
        let text = format!(r#"sum(bytes_over_time({{service_name=~".+"}} {filter} [1h]))"#);
        check_metric_query(&text, &instant(&text), &rows, &store, &ScanBudget::unlimited());
    }
}

/// Gives some of the maps in `map`, and possibly `map` itself, so many keys that a segment stores them whole.
fn enlarge(random: &Random, map: &mut Attributes) {
    for (_, value) in &mut map.0 {
        if let AnyValue::KeyValues(member) = value {
            enlarge(random, member);
        }
    }
    if random.in_range(0..16) == 0 {
        map.0.extend((0..1025).map(|id| (format!("z{id}").into(), AnyValue::Empty)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_of_maps_that_are_stored_whole_equal_the_model() {
    let random = &Random::from_seed(3);
    let record = |_| {
        let mut body = map(random, &["a", "a", "b", "a_b"], 2, false);
        enlarge(random, &mut body);
        LogRecord { body: AnyValue::KeyValues(body), ..LogRecord::default() }
    };
    let (rows, store) = dataset(random, record).await;
    for label in ["a", "b", "a_a", "a_b", "b_a", "a_b_a", "a_z1"] {
        for parser in ["json", r#"json a="a.a", a_b="b""#] {
            let text =
                format!(r#"sum by ({label}) (count_over_time({{service_name=~".+"}} | {parser} [1h]))"#);
            assert!(check_metric_query(&text, &instant(&text), &rows, &store, &ScanBudget::unlimited()));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_map_attributes_prune_pages_and_need_no_rows() {
    let record = |shard: u32| {
        let order = AnyValue::KeyValues(Attributes::from_iter([("total", i64::from(shard))]));
        LogRecord { attributes: Attributes::from_iter([("order", order)]), ..LogRecord::default() }
    };
    let (rows, store) = dataset(&Random::from_seed(2), record).await;
    let budget = ScanBudget::unlimited();
    let text = r#"sum by (order_total) (count_over_time({service_name=~".+"} | order_total > 20 [1h]))"#;
    assert!(check_metric_query(text, &instant(text), &rows, &store, &budget));
    let counts =
        [Counter::PagesRead, Counter::RowsMaterialized].map(|counter| budget.profile().count(counter));
    assert_eq!(counts, [4, 0]);
}
