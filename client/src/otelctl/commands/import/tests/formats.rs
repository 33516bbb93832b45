//! Tests files as people save them: their encodings, line endings, date formats, tables and JSON documents.

use std::collections::BTreeMap;

use super::super::date_order::DateOrder;
use super::*;

pub(super) fn import(content: &str) -> Vec<anyhow::Result<Chunk>> {
    read(content.as_bytes(), None)
}

fn times(chunks: &[anyhow::Result<Chunk>]) -> Vec<String> {
    records(chunks).into_iter().map(|(time, _)| format(time)).collect()
}

pub(super) fn refusal(content: &str, options: &Parsing) -> String {
    read_with(content.as_bytes(), options, None).unwrap_err().to_string()
}

/// Returns the attributes of a text record, without its uid.
pub(super) fn attributes(request: &ImportRequest) -> BTreeMap<String, String> {
    let body: Value = serde_json::from_slice(&request.body).unwrap();
    let pairs =
        body["resourceLogs"][0]["scopeLogs"][0]["logRecords"][0]["attributes"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let pairs = pairs.map(|pair| (text(&pair["key"]), text(&pair["value"]["stringValue"])));
    pairs.filter(|(key, _)| key != "log.record.uid").collect()
}

pub(super) fn pairs<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

#[test]
fn encodings_and_line_endings_yield_the_same_requests() {
    let text = "2024-05-01 10:00:00 café\n\tat a\n2024-05-01 10:00:01 next\n";
    let clean = requests(&import(text));
    assert_eq!(clean.len(), 2);
    for saved in [
        text.replace('\n', "\r"),
        text.replace('\n', "\r\n"),
        format!("\u{feff}{text}"),
        format!("\0\0\0\0{text}"),
    ] {
        assert_eq!(requests(&import(&saved)), clean, "{saved:?}");
    }
    for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let marked = Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(bytes));
        assert_eq!(requests(&read(&marked, None)), clean);
    }
    let (western, encoding, _) = encoding_rs::WINDOWS_1252.encode(text);
    let options = Parsing { encoding: Some(encoding), ..Parsing::default() };
    assert_eq!(requests(&read_with(&western, &options, None).unwrap()), clean);
    let undeclared = read(&western, None);
    assert!(problems(&undeclared).contains("1..=2, failed: 2, cause: \"the text is not UTF-8"));
    assert_eq!(requests(&undeclared), clean[1..], "a second import with the option recognizes this record");
}

#[test]
fn invalid_bytes_are_replaced_only_on_request() {
    let lossy = Parsing { encoding: Some(encoding_rs::UTF_8), ..Parsing::default() };
    for text in [
        "2024-05-01 10:00:00 café\n",
        "time,place\n2024-05-01 10:00:00,café\n",
        "time,café\n2024-05-01 10:00:00,open\n",
        r#"{"Records":[{"eventTime":"2024-05-01T10:00:00Z","place":"café"}]}"#,
        r#"{"__CURSOR":"s=1","__REALTIME_TIMESTAMP":"1714557600000000","MESSAGE":"café"}"#,
    ] {
        let (western, ..) = encoding_rs::WINDOWS_1252.encode(text);
        let refused = read(&western, None);
        assert!(records(&refused).is_empty() && problems(&refused).contains("not UTF-8"), "{text}");
        let replaced = read_with(&western, &lossy, None).unwrap();
        assert!(records(&replaced).len() == 1 && problems(&replaced).contains("U+FFFD"), "{text}");
        let valid = import(&text.replace('é', "\u{fffd}"));
        assert_eq!((records(&valid).len(), problems(&valid)), (1, "[]".to_owned()), "{text}");
    }
}

#[test]
fn archives_are_refused_by_name() {
    let tar = [&b"a.log"[..], &[0; 252], b"ustar\0"].concat();
    for (content, name) in [
        (&b"\xfd7zXZ\0\0\x04"[..], "xz"),
        (&b"BZh91AY&SY\x01"[..], "bzip2"),
        (&b"PK\x03\x04\n\0"[..], "zip archive"),
        (&zstd::encode_all(&tar[..], 0).unwrap()[..], "tar archive"),
    ] {
        let message = read_with(content, &Parsing::default(), None).unwrap_err().to_string();
        assert!(message.contains(name) && !message.contains("--encoding"), "{message}");
    }
}

#[test]
fn a_stray_nul_is_text_and_unmarked_utf_16_is_not() {
    let line = "2024-05-01 10:00:00 a\0 b";
    assert_records(&Parsing::default(), &[(0, line)]);
    let wide = String::from_iter(line.chars().flat_map(|character| [character, '\0']));
    assert!(refusal(&wide, &Parsing::default()).contains("--encoding utf-16le"));
}

#[test]
fn a_carriage_return_is_content_in_a_container_line() {
    assert_eq!(records(&import("2024-05-01T10:00:00Z stdout F 1%\r2%\r\n")), [(START, "1%\r2%".to_owned())]);
}

#[test]
fn flawed_lines_keep_their_own_time() {
    for second in [
        r#"{"ms":NaN,"time":"2024-05-01T10:00:01Z"}"#,
        r#"{"time":"2024-05-01T10:00:01Z","a":[1,],}"#,
        r#"{"time":"2024-05-01T10:00:01Z","msg":"cut o"#,
        "2024-05-01\u{a0}10:00:01 b",
        "  2024-05-01 10:00:01 b",
    ] {
        let first = if second.starts_with('{') {
            r#"{"time":"2024-05-01T10:00:00Z"}"#
        } else {
            "2024-05-01 10:00:00 a"
        };
        assert_eq!(assert_records(&Parsing::default(), &[(0, first), (SECOND, second)]), "[]");
    }
}

#[test]
fn a_line_with_the_time_of_another_is_named() {
    for (content, line) in [
        ("2024-05-01 10:00:00 a\n2024-O5-01 10:00:01 b\n", 2),
        ("1 Mai 2024, 9.59 a\n2024-05-01 10:00:00 b\n", 1),
        ("{\"time\":\"2024-05-01T10:00:00Z\"}\n{\"time\":\"soon\"}\n", 2),
        ("2024-05-01 10:00:00 a\n  2024-05-01 16:00:00 b\n", 2),
    ] {
        let problems = problems(&import(content));
        assert!(problems.contains(&format!("lines: {line}..={line}, failed: 0")), "{content}: {problems}");
    }
}

#[test]
fn local_times_need_a_zone_unless_the_machine_uses_utc() {
    let options = Parsing { needs_zone: true, ..Parsing::default() };
    assert!(refusal("2024-05-01 12:00:00 a\n", &options).contains("--time-zone"));
    assert_records(&options, &[(0, "2024-05-01 12:00:00 +02:00 a")]);
    assert_records(
        &Parsing { time_zone: "Europe/Berlin".parse().ok(), ..options },
        &[(0, "2024-05-01 12:00:00 a")],
    );
}

#[test]
fn the_whole_file_decides_the_order_of_day_and_month() {
    let ambiguous = "01.05.2024 10:00:00 a\n".repeat(1500);
    assert!(refusal(&ambiguous, &Parsing::default()).contains("2024-05-01 or 2024-01-05; pass --date-order"));
    assert_eq!(records(&import(&(ambiguous + "13.05.2024 10:00:00 b\n")))[0].0, START);
    assert_eq!(
        times(&import("5/1/2024 1:00:00 PM a\n5/13/2024 12:00 AM b\n")),
        ["2024-05-01T13:00:00.000Z", "2024-05-13T00:00:00.000Z"]
    );
    assert_records(
        &Parsing { date_order: Some(DateOrder::Mdy), ..Parsing::default() },
        &[(0, "5/1/24 10:00:00 a")],
    );
    let mixed = "13/05/2024 10:00:00 a\n05/14/2024 10:00:00 b\n05/06/2024 10:00:00 c\n";
    assert!(refusal(mixed, &Parsing::default()).contains("--date-order"));
}

#[test]
fn default_formats_of_common_programs_need_no_option() {
    assert_records(&Parsing::default(), &[(0, "24/05/01 10:00:00 INFO shop.Job: started")]);
    assert_records(&Parsing::default(), &[(0, "240501 100000 17 INFO shop.Node: started")]);
    assert!(
        refusal("01/05/24 10:00:00 INFO shop.Job: started\n", &Parsing::default()).contains("--date-order")
    );
}

#[test]
fn columns_become_the_time_the_body_and_attributes() {
    let table = "Id,Time,Level,Message\n7,2024-05-01 10:00:00,Error,\"a \"\"b\"\"\n\nc\"\n,,,\n8,2024-05-01 10:00:01,,d\n";
    let expected = [(START, "a \"b\"\n\nc".to_owned()), (START + SECOND, "d".to_owned())];
    for saved in [
        table.to_owned(),
        table.replace(',', ";"),
        table.replace(',', "\t"),
        table.replace(',', "|"),
        format!("Events of the shop,,,\n\n{table}Id,Time,Level,Message\n"),
        table.replace("Time,", "Date,Time,").replace("-01 ", "-01,"),
    ] {
        let chunks = import(&saved);
        assert_eq!((records(&chunks), problems(&chunks)), (expected.to_vec(), "[]".to_owned()), "{saved}");
        assert_eq!(attributes(&requests(&chunks)[0]), pairs([("Id", "7"), ("Level", "Error")]));
    }
}

#[test]
fn a_broken_row_fails_alone() {
    let chunks = import(
        "time,message,user\n2024-05-01 10:00:00,a,ann\nTotal,1,\n2024-05-01 10:00:00,a,b,bo\n\
         2024-05-01 10:00:01,c,cy\n2024-05-01 10:00:02,\"d\ne\n",
    );
    assert_eq!(records(&chunks), [(START, "a".to_owned()), (START + SECOND, "c".to_owned())]);
    let problems = problems(&chunks);
    for cause in ["Total", "has 4 cells", "6..=6, failed: 1, cause: \"a quote", "7..=7, failed: 1"] {
        assert!(problems.contains(cause), "{problems}");
    }
}

#[test]
fn a_banner_with_a_comma_is_no_header() {
    assert_records(
        &Parsing::default(),
        &[(0, "Starting, please wait"), (1, "2024-05-01 10:00:00,000 INFO a")],
    );
    assert_records(&Parsing::default(), &[(0, "db | setting the time"), (1, "db | 2024-05-01 10:00:00 a")]);
}

#[test]
fn json_documents_read_like_json_lines() {
    let request = json!({"resourceLogs": [{"scopeLogs": [{"logRecords": [{"timeUnixNano": "1"}]}]}]});
    let entry = json!({"text": "a } \" [ b\\", "timestamp": "2024-05-01T10:00:00Z"});
    for value in [request, entry] {
        let lines = requests(&import(&format!("{value}\n{value}\n")));
        assert_eq!(lines.len(), 2);
        let array = json!([value, value]);
        for saved in [
            array.to_string(),
            format!("{array:#}"),
            format!("{value:#}\n{value:#}"),
            format!("{value}{value}"),
            format!("// exported\n```json\n{array:#}\n```\n"),
        ] {
            let chunks = import(&saved);
            assert_eq!((requests(&chunks), problems(&chunks)), (lines.clone(), "[]".to_owned()), "{saved}");
            assert_repeatable(saved.as_bytes(), []);
        }
        let truncated = format!("{array:#}");
        let chunks = import(&truncated[..truncated.len() - 4]);
        assert!(requests(&chunks).len() == 1 && problems(&chunks).contains("ends within"));
    }
}

#[test]
fn records_in_the_export_of_a_cloud_have_their_own_times() {
    let event = |seconds: u64| json!({"id": format!("{seconds:056}"), "timestamp": START / 1_000_000 + seconds * 1000, "message": "resized\n"});
    let message = |events: &[Value]| json!({"logGroup": "images", "logEvents": events});
    let chunks = import(&format!("{}{}", message(&[event(0), event(1)]), message(&[event(2)])));
    assert_eq!(records(&chunks), [0, 1, 2].map(|seconds| (START + seconds * SECOND, "resized".to_owned())));
    assert_eq!(attributes(&requests(&chunks)[2]), pairs([("logGroup", "images")]));

    let call = json!({"eventName": "Login", "eventTime": "2024-05-01T10:00:00Z"});
    assert_eq!(records(&import(&json!({"Records": [call]}).to_string())), [(START, call.to_string())]);
    let own =
        json!({"items": [{"date": "2020-01-01T00:00:00Z"}], "time": "2024-05-01T10:00:00Z"}).to_string();
    assert_records(&Parsing::default(), &[(0, &own)]);
}

#[test]
fn the_path_of_a_pod_names_the_resource() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("shop_cart-7d9f-x2_0a1b-2c3d/cart/0.log.20240501-100000");
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, "").unwrap();
    let expected = pairs([
        ("service.name", "cart"),
        ("k8s.container.name", "cart"),
        ("k8s.namespace.name", "shop"),
        ("k8s.pod.name", "cart-7d9f-x2"),
        ("k8s.pod.uid", "0a1b-2c3d"),
    ]);
    assert_eq!(source::resource(&path, &Parsing::default()), expected);
}
