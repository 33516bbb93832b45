//! Tests of large pages, whose line filters use the text index and whose structured lines are stored as fields.

use oteld_columnar::model::{AnyValue, Attributes, value_text};
use oteld_columnar::scan::Counter;
use oteld_env::Random;
use oteld_query_testing::{START, TestStore, expand, pick, stream};

use super::differential::{check_metric_query, execute};
use super::*;

const SHARD_ROWS: u32 = 1500;

const GRAMMAR: &[(&str, &str)] = &[
    ("word", "timeout; Timeout; refused; disk; full; added; a; to; GET; größe; 見つかりません; di\u{17f}k"),
    ("variable", "7; 4711; 0x1f; c0ffee42; disk7; 3timeout; u1full; 10.0.0.1; 1größe; ssh2"),
    ("token", "$word; $word; $word; $variable"),
    (
        "text",
        "$word $word $variable; disk full after $variable ms; $token $token: $token/$token; $token$token",
    ),
    ("number", "200; 404; 500; -1"),
    ("decimal", "0.5; 12; 7.25"),
    ("string", r#"x; y; $word; $word $variable; a=b c=\"d\"; \u00e9\\; 1.10; null; 2s; }; "#),
    ("any", r#""$string"; $number; 1.10; true; null; NaN; [1,"$string"]; {"b":$number}; []; "x":"y"; :"#),
    (
        "json",
        r#"{"n":$number,"d":$decimal,"a":"$string"}; {"a":"$string","n":$number,"c":$any};
        { "a" : $any , "a.b": $any }; {"c":$any,"c":"$string"; {"n":$number,"a":"$string","_entry":"a=$word"}"#,
    ),
    ("bare", r"x; $number; 2s; a=b; C:\temp; é; "),
    (
        "logfmt",
        r#"n=$number d=$decimal a="$string"; a=$bare c=$bare a="$string"; c="$string" n=$number $word"#,
    ),
    // Lines without repeated keys, whose optional members come in any order and spelling.
    ("value", r#""$string"; $number; 1.10; true; null; []; [1,"$string"]; [{"b":$number}]"#),
    ("object", r#"{}; {"b":$value}; { "x": $value, "b": $value }; {"":$value}"#),
    ("withn", r#""n":$number; "n": "$number"; "n" :$value; "N":1"#),
    ("witha", r#""a":"$string"; "a": $value; "a":$object; "":{"a":$value}"#),
    ("withc", r#""c":$value; "c":$object; "d":$decimal; "c-b":$value"#),
    ("optionaljson", "{$withn,$witha,$withc}; {$withc, $withn}; {$witha, $withc, $withn }"),
    ("pairvalue", r#"$bare; $bare; "$string""#),
    (
        "optionallogfmt",
        "n=$pairvalue a=$pairvalue; a=$pairvalue  d=$decimal c=$pairvalue; c.b=$pairvalue n=$number",
    ),
    ("label", "a; a; n; d; c; a_b; c_b; __error__"),
    (
        "parser",
        r#"| json; | json; | logfmt; | logfmt; | json | logfmt; | logfmt | json; | logfmt --strict;
        | logfmt --keep-empty; | logfmt c="a", n; | json a="c", n="c[1]", d="c.b"; | unpack | logfmt;
        | json n, c="a.b", d="c[0].b"; | json a="n", a="c"; | logfmt --keep-empty a="c.b", d"#,
    ),
    ("filter", r#"| n >= 404; | d < 1; | a="x"; | $label!=""; | c=~"1.*"; "#),
    (
        "metric",
        r#"sum by ($label, $label) (count_over_time({service_name=~".+"} $parser $filter | drop __error__ [1h]));
        sum by (__error__, $label) (bytes_over_time({service_name=~".+"} $parser $filter [1h]));
        sum by ($label) (sum_over_time({service_name=~".+"} $parser | unwrap d | __error__="" [1h]))"#,
    ),
];

/// Returns a word that occurs only once. Lines with such words exhaust the dictionary.
fn unique_word(random: &Random) -> String {
    (0..random.in_range(3..40)).map(|_| char::from(b'a' + random.in_range(0..26) as u8)).collect()
}

async fn dataset(random: &Random, formats: &[&str]) -> (Vec<LogRow>, TestStore) {
    let mut by_shard = Vec::new();
    for (shard, format) in (0..).zip(formats) {
        let stream = stream(random, &["k"]);
        let row = |ordinal| {
            let format = pick(random, &Vec::from_iter(format.split('|'))).replace('*', &unique_word(random));
            let record = LogRecord {
                time_unix_nano: START + 30 * SECOND,
                body: expand(random, GRAMMAR, &format).into(),
                // Makes the segment large enough for an index.
                trace_id: random.next_u128().to_be_bytes(),
                attributes: [("id", format!("{:032x}", random.next_u128()))].into_iter().collect(),
                ..LogRecord::default()
            };
            LogRow { stream: stream.clone(), request: RequestId(1), ordinal, record }
        };
        let rows = Vec::from_iter((shard * SHARD_ROWS..(shard + 1) * SHARD_ROWS).map(row));
        by_shard.push(rows);
    }
    flushed(by_shard).await
}

/// Writes the rows of each shard to a segment. Returns all rows, and the store.
pub(super) async fn flushed(by_shard: Vec<Vec<LogRow>>) -> (Vec<LogRow>, TestStore) {
    let store = TestStore::open(Some(LEVEL_CLASSIFIER)).await;
    let all = by_shard.concat();
    let parts = (0..).map(Shard).zip(by_shard.into_iter().map(Rows::Logs));
    store.append(RequestId(1), Vec::from_iter(parts)).await;
    store.store.flush().await.unwrap();
    (all, store)
}

pub(super) fn instant(text: &str) -> Plan {
    let start = START / SECOND;
    plan(text, range(start + 100, start + 100, 100), &Limits::default()).expect(text)
}

fn count(filters: &str) -> String {
    format!(r#"sum by (service_name) (count_over_time({{service_name=~".+"}} {filters} [1h]))"#)
}

/// Returns a random filter for a part of a stored line.
fn line_filter(random: &Random, rows: &[LogRow]) -> String {
    let needle = || {
        let line = value_text(&rows[random.in_range(0..rows.len() as u64) as usize].record.body).into_owned();
        let start = random.in_range(0..line.chars().count() as u64 + 1) as usize;
        let part = line.chars().skip(start).take(random.in_range(1..16) as usize).collect();
        pick(random, &[part, expand(random, GRAMMAR, "$word"), expand(random, GRAMMAR, "$word $word")])
    };
    let literal = || regex_syntax::escape(&needle());
    let regex = match random.in_range(0..8) {
        0..3 => return format!("{} `{}`", pick(random, &["|=", "|=", "!="]), needle()),
        3 => return format!("{} `{}` or `{}`", pick(random, &["|=", "!="]), needle(), needle()),
        4 | 5 => format!("(?i){}", literal().to_uppercase().replace("SS", "ß")),
        _ => {
            let parts = ["", "", "|", ".*", "[ :]", "s?", r"\b", "(?i)", "[Tt]", r"\d+", "(disk|full )"];
            [pick(random, &parts), &literal(), pick(random, &parts), &literal()].concat()
        }
    };
    format!("{} `{regex}`", pick(random, &["|~", "|~", "!~"]))
}

#[tokio::test(flavor = "multi_thread")]
async fn line_filters_equal_the_model() {
    let random = &Random::from_seed(1);
    let structured =
        ["$json|$logfmt|$text", "$optionaljson|$optionallogfmt", r#"{"id":"*7", "a": $value}|id=*7 a=$bare"#];
    let formats = [&["$text", "$text * $text", "*7 $token *"][..], &structured].concat();
    let (rows, store) = dataset(random, &formats).await;
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    for _ in 0..300 {
        let filters = Vec::from_iter((0..pick(random, &[1, 1, 2])).map(|_| line_filter(random, &rows)));
        let text = count(&filters.join(" "));
        non_empty += usize::from(check_metric_query(&text, &instant(&text), &rows, &store, &budget));
    }
    assert!(non_empty > 180, "only {non_empty} results are non-empty");
    assert!(budget.profile().count(Counter::IndexBytes) > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn words_and_phrases_are_counted_without_reading_a_page() {
    let formats = ["Connection refused by $number|connection from $number timed out|$number retries left"; 4];
    let (rows, store) = dataset(&Random::from_seed(2), &formats).await;
    for filters in [
        "|= `onnect`",
        "!= `refused`",
        "|= `timed out` != `refused`",
        "|~ `(?i)CONNECTION`",
        "|~ `.*(refused|retries).*`",
        "!~ `[Cc]onnection (from|refused)`",
        "| contains(`REFUSED`)",
        "| !contains(`timed out`)",
    ] {
        let budget = ScanBudget::unlimited();
        let text = count(filters);
        assert!(check_metric_query(&text, &instant(&text), &rows, &store, &budget));
        assert_eq!(budget.profile().count(Counter::PagesRead), 0, "{filters}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn parsers_equal_the_model() {
    check_parsers(&Random::from_seed(3), &["$json", "$logfmt", "$json|$logfmt|$text"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn parsers_of_lines_with_optional_keys_equal_the_model() {
    let formats = ["$optionaljson", "$optionallogfmt", "$optionaljson|$optionallogfmt\n|$text"];
    check_parsers(&Random::from_seed(5), &formats).await;
}

async fn check_parsers(random: &Random, formats: &[&str]) {
    let (rows, store) = dataset(random, formats).await;
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    for _ in 0..200 {
        let text = expand(random, GRAMMAR, "$metric");
        non_empty += usize::from(check_metric_query(&text, &instant(&text), &rows, &store, &budget));
    }
    assert!(non_empty > 120, "only {non_empty} results are non-empty");

    // The lines come back byte for byte.
    let parameters =
        QueryParameters { limit: rows.len(), ..range(START / SECOND, START / SECOND + 100, 100) };
    let everything = plan(r#"{service_name=~".+"}"#, parameters, &Limits::default()).unwrap();
    let Ok(QueryResult::Entries(entries)) = execute(&store, &everything, &budget) else {
        panic!("no entries")
    };
    assert_eq!(entries.len(), rows.len());
    for entry in entries {
        assert_eq!(entry.line, value_text(&rows[entry.key.1 as usize].record.body));
    }
}

/// A word and an id that only one row has.
struct RareTexts {
    word: String,
    id: String,
}

/// Puts `rare` into one of the places where a record can have text.
fn hide(random: &Random, record: &mut LogRecord, RareTexts { word, id }: &RareTexts) {
    let fields: Attributes = [("a", id.clone()), ("b", format!("in {word}."))].into_iter().collect();
    let escaped = String::from_iter(id.chars().map(|character| format!("\\u{:04x}", u32::from(character))));
    match random.in_range(0..8) {
        0 => record.attributes.0.extend(fields.0),
        1 => record.attributes.0.push(("m".into(), AnyValue::KeyValues(fields))),
        2 => record
            .attributes
            .0
            .push(("a".into(), AnyValue::Array(vec![id.as_str().into(), word.as_str().into()]))),
        3 => record.event_name = format!("{word} {id}").into(),
        4 => record.body = AnyValue::KeyValues(fields),
        5 => record.body = format!(r#"{{"a":"{id}","b":"{word}"}}"#).into(),
        6 => record.body = format!(r#"{{"a":"{escaped}","b":"{word}"}}"#).into(),
        _ => record.body = format!(r#"a={id} b="in {word}.""#).into(),
    }
}

/// Creates a page for each shard, with the given number of attribute keys. Few of its rows have rare texts.
async fn dataset_with_rare_texts(
    random: &Random,
    key_counts: &[u64],
) -> (Vec<LogRow>, TestStore, Vec<RareTexts>) {
    let mut rare = Vec::new();
    let mut by_shard = Vec::new();
    for (shard, key_count) in (0..).zip(key_counts) {
        let stream = stream(random, &["k"]);
        let mut rows = Vec::new();
        for ordinal in shard * SHARD_ROWS..(shard + 1) * SHARD_ROWS {
            let key = format!("key{}", random.in_range(0..*key_count));
            let mut record = LogRecord {
                time_unix_nano: START + 30 * SECOND,
                body: expand(random, GRAMMAR, "disk full after $number ms").into(),
                // Makes the pages large enough for filters.
                trace_id: random.next_u128().to_be_bytes(),
                span_id: random.next_u64().to_be_bytes(),
                attributes: [(&*key, expand(random, GRAMMAR, "$text"))].into_iter().collect(),
                ..LogRecord::default()
            };
            if ordinal % 400 == 0 {
                let word = unique_word(random) + &unique_word(random);
                rare.push(RareTexts { word, id: format!("order-{:x}", random.next_u64()) });
                hide(random, &mut record, &rare[rare.len() - 1]);
            }
            rows.push(LogRow { stream: stream.clone(), request: RequestId(1), ordinal, record });
        }
        by_shard.push(rows);
    }
    let (rows, store) = flushed(by_shard).await;
    (rows, store, rare)
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_of_fields_equal_the_model_and_skip_pages() {
    let random = &Random::from_seed(4);
    let (rows, store, rare) = dataset_with_rare_texts(random, &[3, 3, 400, 3, 3, 400, 3, 3]).await;
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    for RareTexts { word, id } in &rare {
        let common = expand(random, GRAMMAR, "$word");
        for filters in [
            format!("| contains(`{}`)", word[1..].to_uppercase()),
            format!("| contains(`{id}`) |= `{}`", pick(random, &["", "disk", "a"])),
            format!("| !contains(`{}`)", pick(random, &[word, id])),
            format!("| contains(`{common}`) | !contains(`{}`) != `404`", expand(random, GRAMMAR, "$token")),
            format!("| a=`{id}` or m_a=`{id}`"),
            format!("| b=~`.*{word}.*` or m_b=~`(?i)IN {word}.` or a=~`.*{id}.*`"),
            format!("| json | a=`{id}` | drop __error__"),
            format!("| logfmt | a=`{id}`"),
            format!("| line_format `a={id}` | logfmt | a=`{id}`"),
        ] {
            let text = count(&filters);
            non_empty += usize::from(check_metric_query(&text, &instant(&text), &rows, &store, &budget));
        }
    }
    assert!(non_empty > 5 * rare.len(), "only {non_empty} results are non-empty");

    for filters in ["| contains(`xylophonist`)", "| a=`xylophonist`"] {
        let budget = ScanBudget::unlimited();
        let text = count(filters);
        check_metric_query(&text, &instant(&text), &rows, &store, &budget);
        assert_eq!(budget.profile().count(Counter::PagesRead), 0, "{filters}");
    }
}
