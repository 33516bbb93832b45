//! Tests which cells of a table become the time, the body and the attributes, and how broken quotes are contained.

use proptest::test_runner::RngSeed;

use super::formats::{attributes, import, pairs, refusal};
use super::*;

/// Returns the nearest key above each string of a request that contains `secret`; `None` for text without a key.
fn keys_of(secret: &str, json: &Value, key: Option<&str>) -> Vec<Option<String>> {
    match json {
        Value::String(text) if text.contains(secret) => vec![key.map(str::to_owned)],
        Value::Array(values) => values.iter().flat_map(|value| keys_of(secret, value, key)).collect(),
        Value::Object(members) => {
            let key = json["key"].as_str().or(key);
            members.values().flat_map(|value| keys_of(secret, value, key)).collect()
        }
        _ => Vec::new(),
    }
}

fn notes(content: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("shop.csv");
    std::fs::write(&path, content).unwrap();
    match Reader::open(&path, &Parsing::default(), None, BTreeSet::new(), &ProgressBar::hidden()) {
        Ok(reader) => reader.notes().concat(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_value_is_sent_only_under_its_own_key() {
    let event = r#"{"timestamp":1714557600000,"message":"a","extractedFields":{"pin":"s3cret"}}"#;
    for (content, key, copies) in [
        ("time,user,pin\n2024-05-01 10:00:00,ann,s3cret\n", "pin", 2),
        ("time,pin,pin,message\n2024-05-01 10:00:00,s3cret,s3cret,a\n", "pin", 2),
        ("time,EntryType,message\n2024-05-01 10:00:00,s3cret,a\n", "EntryType", 1),
        (&*format!(r#"{{"owners":[{{"pin":"s3cret"}}],"logEvents":[{event}]}}"#), "pin", 2),
        (
            "time,user,pin,message\n2024-05-01 10:00:00,a,b,c\n2024-05-01 10:00:00,Lee, Ann,s3cret,a\n",
            "pin",
            0,
        ),
    ] {
        let request: Value = serde_json::from_slice(&requests(&import(content)).pop().unwrap().body).unwrap();
        assert_eq!(keys_of("s3cret", &request, None), vec![Some(key.to_owned()); copies], "{content}");
    }
}

#[test]
fn a_message_after_the_level_needs_no_quotes() {
    let chunks =
        import("time,LogLevel,message\n2024-05-01 10:00:00,Warning,a\n2024-05-01 10:00:01,Warning,b, c\n");
    assert_eq!(records(&chunks)[1], (START + SECOND, "b, c".to_owned()));
    assert_eq!(attributes(&requests(&chunks)[1]), pairs([("LogLevel", "Warning"), ("level", "warn")]));
}

#[test]
fn the_best_named_column_is_the_time_and_a_rival_is_reported() {
    for content in [
        "Created,Timestamp,Message\n2020-01-01 00:00:00,2024-05-01 10:00:00,a\n",
        "Created,Timestamp,Message\n2020-01-01 00:00:00,,a\n2020-01-01 00:00:00,2024-05-01 10:00:00,a\n",
        "Created,Event time,Message\n2020-01-01 00:00:00,2024-05-01 10:00:00,a\n",
        "Created,Due,Time,Date,Message\n2020-01-01 00:00:00,2020-01-01,10:00:00,2024-05-01,a\n",
    ] {
        assert_eq!(records(&import(content)), [(START, "a".to_owned())], "{content}");
        assert!(notes(content).contains("\"Created\" has timestamps too"), "{content}");
    }
    assert_eq!(notes("Level,Date,Time\nINFO,2024-05-01,10:00:00\n"), "");
}

#[test]
fn a_time_field_as_frequent_as_the_selected_one_is_reported() {
    let both = "{\"ts\":1714557600,\"time\":\"2020-01-01T00:00:00Z\"}\n";
    assert_eq!(records(&import(both))[0].0, START);
    assert!(notes(both).contains("field \"ts\", but \"time\" has timestamps too"));
    assert_eq!(notes(&format!("{both}{{\"ts\":1714557601}}\n")), "");
}

#[test]
fn zones_in_columns_and_their_names_apply() {
    for (header, row) in [
        ("Date,Time,TimeZone", "2024-05-01,03:00:00,PDT"),
        ("tz,Time", "Asia/Tokyo,2024-05-01 7:00:00 p.m."),
        ("Time,UTC offset", "2024-05-01 15:30:00,+05:30"),
        ("Time,Time zone", "2024-05-01T10:00:00Z,Pacific Standard Time"),
        ("Time,Zone", "2024-05-01 12:00:00,CEST"),
        ("Time,Zone,Offset", "2024-05-01 10:00:00,eu-west-1a,-1"),
        ("Time (UTC+2),Id", "2024-05-01 12:00:00,1"),
        ("Time (JST),Id", "2024-05-01 19:00:00,1"),
    ] {
        let chunks = import(&format!("{header},Message\n{row},a\n"));
        assert_eq!(
            (records(&chunks), problems(&chunks)),
            (vec![(START, "a".to_owned())], "[]".to_owned()),
            "{row}"
        );
    }
    let message = refusal("Time,TimeZone\n2024-05-01 03:00:00,Pacific Time\n", &Parsing::default());
    assert!(message.contains("Pacific Time is ambiguous or unknown"), "{message}");
}

#[test]
fn the_unnamed_last_cell_of_event_viewer_is_the_message() {
    let chunks =
        import("Ebene,Datum und Uhrzeit,Quelle,ID,Kategorie\nFehler,2024-05-01 10:00:00,Disk,7,,\"a,\nb\"\n");
    assert_eq!((records(&chunks), problems(&chunks)), (vec![(START, "a,\nb".to_owned())], "[]".to_owned()));
    assert_eq!(
        attributes(&requests(&chunks)[0]),
        pairs([("Ebene", "Fehler"), ("ID", "7"), ("Quelle", "Disk")])
    );
}

#[test]
fn times_that_a_spreadsheet_has_converted_are_named() {
    for cell in ["45413.41667", "1.71456E+12", "00:01.5"] {
        let message = notes(&format!("Id,Time\n1,{cell}\n"));
        assert!(message.contains(&format!("{cell} may be a spreadsheet's")), "{message}");
    }
}

#[test]
fn a_row_between_matching_quotes_is_reported() {
    let chunks = import("time,message\n2024-05-01 10:00:00,\"cut\n2024-05-01 10:00:01,a disk of 5\"\n");
    assert!(problems(&chunks).contains("line 3 resembles a row"), "{}", problems(&chunks));
}

#[test]
fn unbalanced_quotes_are_text_between_tabs() {
    let chunks = import("time\tmessage\n2024-05-01 10:00:00\t\"GET /\" failed\n");
    assert_eq!(records(&chunks), [(START, "\"GET /\" failed".to_owned())]);
}

/// Cells with the message that each stands for; `None` if its quote is not closed.
const CELLS: [(&str, Option<&str>); 6] = [
    ("plain", Some("plain")),
    ("\"a#b\"", Some("a#b")),
    ("\"a \"\"b\"\"\"", Some("a \"b\"")),
    ("\"a\n\nb#\"\"\nc\"", Some("a\n\nb#\"\nc")),
    ("5\" disk", Some("5\" disk")),
    ("\"cut off", None),
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn an_unclosed_quote_costs_only_its_row(
        cells in prop::collection::vec(prop::sample::select(&CELLS[..]), 0..12),
        separator in prop::sample::select(&[",", ";", "\t"][..]),
    ) {
        let mut content = format!("time{separator}message\n");
        let mut expected = Vec::new();
        let mut failures = 0;
        for (second, (cell, message)) in (0_u64..).zip([CELLS[0]].into_iter().chain(cells)) {
            content += &format!("2024-05-01 10:00:{second:02}#{cell}\n").replace('#', separator);
            expected.extend(message.map(|text| (START + second * SECOND, text.replace('#', separator))));
            failures += usize::from(message.is_none());
        }
        let chunks = import(&content);
        prop_assert_eq!(records(&chunks), expected);
        prop_assert_eq!(problems(&chunks).matches("Problem").count(), failures);
        prop_assert_eq!(problems(&chunks).matches("is not closed").count(), failures);
        assert_repeatable(content.as_bytes(), []);
    }
}
