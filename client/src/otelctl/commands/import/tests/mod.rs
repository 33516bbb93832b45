//! Tests the records of files. They must not depend on the compression, on later lines, or on where reading resumed.

mod formats;
mod repeats;
mod tables;

use std::collections::BTreeSet;
use std::io::{self, Read, Write};

use oteld_client::import::ImportRequest;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::lines::{LINE_BYTES_MAX, Lines};
use super::reader::Payload;
use super::records::RECORD_LINES_MAX;
use super::*;
use crate::time::{format, parse_moment};

const SECOND: u64 = 1_000_000_000;
/// 2024-05-01T10:00:00Z.
const START: u64 = 1_714_557_600 * SECOND;

fn read(content: &[u8], cursor: Option<Cursor>) -> Vec<anyhow::Result<Chunk>> {
    read_with(content, &Parsing::default(), cursor).unwrap()
}

fn read_with(
    content: &[u8],
    options: &Parsing,
    cursor: Option<Cursor>,
) -> anyhow::Result<Vec<anyhow::Result<Chunk>>> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("shop.log");
    std::fs::write(&path, content).unwrap();
    // Each call has a directory of its own.
    let options = Parsing { source: options.source.clone().or(Some("shop".to_owned())), ..options.clone() };
    Ok(Reader::open(&path, &options, cursor, BTreeSet::new(), &ProgressBar::hidden())?.collect())
}

/// Returns one request per OTLP line or record.
fn requests(chunks: &[anyhow::Result<Chunk>]) -> Vec<ImportRequest> {
    let of_chunk = |chunk: &Chunk| match &chunk.payload {
        Payload::Otlp { request, .. } => vec![request.clone()],
        Payload::Text(batch) => (0..batch.records.len()).map(|at| batch.request(at..at + 1)).collect(),
    };
    chunks.iter().flatten().flat_map(of_chunk).collect()
}

/// Returns the time and the body of a text record. The body is empty if it is a map.
fn record(request: &ImportRequest) -> (u64, String) {
    let body: Value = serde_json::from_slice(&request.body).unwrap();
    let record = &body["resourceLogs"][0]["scopeLogs"][0]["logRecords"][0];
    let time = record["timeUnixNano"].as_str().unwrap().parse().unwrap();
    (time, record["body"]["stringValue"].as_str().unwrap_or_default().to_owned())
}

fn records(chunks: &[anyhow::Result<Chunk>]) -> Vec<(u64, String)> {
    requests(chunks).iter().map(record).collect()
}

fn problems(chunks: &[anyhow::Result<Chunk>]) -> String {
    format!("{:?}", Vec::from_iter(chunks.iter().flatten().flat_map(|chunk| &chunk.problems)))
}

/// Checks that a file of `expected` bodies has them as its records, at these nanoseconds after [`START`].
fn assert_records(options: &Parsing, expected: &[(u64, &str)]) -> String {
    let content: String = expected.iter().map(|(_, body)| format!("{body}\n")).collect();
    let chunks = read_with(content.as_bytes(), options, None).unwrap();
    let expected = expected.iter().map(|(nanos, body)| (START + nanos, (*body).to_owned()));
    assert_eq!(records(&chunks), Vec::from_iter(expected));
    problems(&chunks)
}

/// Checks that reading resumes exactly at every cursor, and that the file's first `ends` bytes yield only the starts of
/// records of the whole file.
fn assert_repeatable(content: &[u8], ends: impl IntoIterator<Item = usize>) {
    let chunks = read(content, None);
    for (index, chunk) in chunks.iter().flatten().enumerate().filter(|(_, chunk)| chunk.end.is_some()) {
        assert!(requests(&read(content, chunk.end)) == requests(&chunks[index + 1..]), "chunk {index}");
    }
    let identity = |request: &ImportRequest| {
        let (time, body) = record(request);
        let json: Value = serde_json::from_slice(&request.body).unwrap();
        ((json["resourceLogs"][0]["scopeLogs"][0]["logRecords"][0]["attributes"].to_string(), time), body)
    };
    for end in ends {
        let whole = std::collections::BTreeMap::from_iter(requests(&chunks).iter().map(identity));
        let early = read_with(&content[..end], &Parsing::default(), None).unwrap_or_default();
        for (key, body) in requests(&early).iter().map(identity) {
            assert!(whole.get(&key).is_some_and(|grown| grown.starts_with(&body)), "{end}: {key:?}");
        }
        if let Some(cursor) = early.iter().flatten().filter_map(|chunk| chunk.end).next_back() {
            let resumed = requests(&read(content, Some(cursor)));
            assert!(
                requests(&chunks).ends_with(&resumed)
                    && requests(&early).len() + resumed.len() >= whole.len()
            );
        }
    }
}

#[test]
fn partial_and_resumed_imports_produce_the_same_requests() {
    let line = |n: usize| match n % 4 {
        _ if n == 5000 => "long".repeat(1 << 18) + "\n",
        0 => "  continued\r\n".to_owned(),
        1 => "\n".to_owned(),
        _ => format!("2024-05-01 10:00:{:02} same\n", n / 100),
    };
    let content: String = (0..6000).map(line).collect();
    let chunks = read(content.as_bytes(), None);
    let content = content.as_bytes();
    assert_eq!((requests(&chunks).len(), chunks.len()), (3001, 4));
    assert_eq!(chunks.iter().flatten().map(|chunk| chunk.lines).sum::<u64>(), 4500);
    assert_eq!(
        chunks.iter().flatten().filter_map(|chunk| chunk.end).count(),
        3,
        "the last record may continue"
    );
    assert_repeatable(content, (99..48_000).step_by(7999).chain([content.len() - 1]));
    let edited = read(&[b"x", content].concat(), chunks[0].as_ref().unwrap().end);
    assert_eq!(requests(&edited).len(), 3001, "the cursor no longer applies");
}

const MESSAGES: [&str; 7] = [
    "INFO größer",
    r#"{"status":502,"time":"2020-01-01T00:00:00Z"}"#,
    "ERROR refused\nshop.Expired$TokenException: 2020-01-01 00:00:00\n\tat shop.Tokens.check\nCaused by: x\n\t... 1 more",
    "ERROR failed\nTraceback (most recent call last):\n  File \"a.py\"\n\n    run()\nKeyError: 'a'",
    "Traceback (most recent call last):\n  File \"a.py\"\nKeyError: 1\n\n\
     The above exception was the direct cause of the following exception:\n\n\
     Traceback (most recent call last):\n  File \"b.py\"\nValueError: 2",
    "Error: lost\n    at main (a.js:1:1) {\n  code: 7\n}",
    "WARN slow\n  since 2020-01-01 00:00:00",
];

/// Returns the lines in which a runtime stores a message. It divides lines into parts of `part_bytes`.
fn container_lines(
    message: &str,
    time: u64,
    stream: &str,
    part_bytes: usize,
    is_docker: bool,
) -> Vec<Vec<u8>> {
    let time = format(time);
    let mut lines = Vec::new();
    for mut rest in message.split('\n').map(str::as_bytes) {
        loop {
            let length = if is_docker {
                str::from_utf8(rest).unwrap().floor_char_boundary(part_bytes)
            } else {
                part_bytes
            };
            let part = rest.split_off(..length.min(rest.len())).unwrap();
            let (tag, ending) = if rest.is_empty() { ("F", "\n") } else { ("P", "") };
            lines.push(if is_docker {
                let log = [str::from_utf8(part).unwrap(), ending].concat();
                format!("{}\n", json!({ "log": log, "stream": stream, "time": time })).into_bytes()
            } else {
                [format!("{time} {stream} {tag} ").as_bytes(), part, b"\n"].concat()
            });
            if rest.is_empty() {
                break;
            }
        }
    }
    lines
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn interleaved_container_streams_yield_their_messages(
        rounds in prop::collection::vec((0..MESSAGES.len(), 0..MESSAGES.len(), any::<u64>()), 1..8),
        part_bytes in 36..60_usize,
        is_docker: bool,
        end: prop::sample::Index,
    ) {
        // The records start shortly before the end of a block.
        let filler = (0..1020).map(|number| (START, "stdout", format!("filler {number}")));
        let mut expected = Vec::new();
        let mut content = Vec::new();
        for (time, stream, message) in filler {
            content.extend(container_lines(&message, time, stream, part_bytes, is_docker).concat());
            expected.push((time, message));
        }
        let filler_bytes = content.len();
        for ((out, err, mut order), round) in rounds.into_iter().zip(1..) {
            let time = START + 2 * round * SECOND;
            let mut streams = [("stdout", out), ("stderr", err)].map(|(stream, message)| {
                expected.push((time, MESSAGES[message].to_owned()));
                container_lines(MESSAGES[message], time, stream, part_bytes, is_docker).into_iter()
            });
            while let Some(line) = streams[order as usize % 2].next().or_else(|| streams.iter_mut().find_map(Iterator::next)) {
                content.extend(line);
                order = order.rotate_right(1);
            }
        }
        let chunks = read(&content, None);
        let mut found = Vec::from_iter(records(&chunks).into_iter().map(|(time, body)| (time / SECOND * SECOND, body)));
        found.sort();
        expected.sort();
        prop_assert!(found == expected, "{:?}", &found[1020..]);
        prop_assert_eq!(problems(&chunks), "[]");
        assert_repeatable(&content, [filler_bytes + end.index(content.len() - filler_bytes)]);
    }
}

#[test]
fn partial_container_lines_join_within_a_character() {
    let start = b"2024-05-01T12:00:00+02:00 stderr P gr\xc3\n";
    let chunks = read(
        &[&start[..], b"2024-05-01T10:00:09Z stderr P \xb6\n2024-05-01T10:00:09Z stderr F\n"].concat(),
        None,
    );
    assert_eq!(records(&chunks), [(START, "grö".to_owned())]);
    assert!(str::from_utf8(&requests(&chunks)[0].body).unwrap().contains("log.iostream"));
    assert!(records(&read(start, None)).is_empty() && problems(&read(start, None)).contains("--finished"));
    let options = Parsing { finished: true, encoding: Some(encoding_rs::UTF_8), ..Parsing::default() };
    let finished = read_with(start, &options, None).unwrap();
    assert!(records(&finished).len() == 1 && problems(&finished).contains("ends in a partial line"));
}

#[test]
fn dates_in_messages_do_not_start_records() {
    let headers = [
        "2024-05-01 10:00:0#.000 ERROR",
        "[INFO] 2024-05-01T10:00:0#Z",
        "web-1  | 2024-05-01 10:00:0#",
        "1:M 01 May 2024 10:00:0#.000 *",
        "::1 - ann [01/May/2024:10:00:0# +0000]",
        "level=info ts=2024-05-01T10:00:0#Z",
        "171455760#",
    ];
    let continuations = [
        "shop.TokenException: token expired at 2024-05-01T07:00:00Z",
        "ValueError: 2031-01-01 00:00:00 is in the future",
        "\n\nDate: Wed, 01 May 2024 09:00:00 GMT",
        "Caused by: Order{id=1, time=2024-04-30T10:00:00Z}",
        r#"{"expires":"2024-05-02T10:00:00Z"}"#,
        "\t2024-05-01 09:00:00 due",
    ];
    for header in headers {
        for continuation in continuations {
            let first = format!("{} failed\n{continuation}\n\tat shop.Login", header.replace('#', "0"));
            let second = format!("{} next", header.replace('#', "1"));
            let problems =
                assert_records(&Parsing::default(), &[(0, &first), (SECOND, &second), (1, &first)]);
            let is_doubtful = continuation.starts_with(['\n', '{']);
            assert_eq!(problems.matches("Problem").count(), if is_doubtful { 2 } else { 0 }, "{problems}");
        }
    }
}

#[test]
fn other_layouts_count_only_if_they_follow_the_previous_time() {
    let problems = assert_records(
        &Parsing::default(),
        &[
            (0, "Log file created at: 2020/01/01 00:00:00"),
            (1, "2024-05-01 10:00:00 response:\n1234567890 rows"),
            (2, r#"{"timestamp":"2024-05-01T07:00:00Z"}"#),
            (SECOND, "2024-05-01 10:00:01 next"),
            (3600 * SECOND, r#"{"time":"2024-05-01T11:00:00Z"}"#),
            (3600 * SECOND + 1, "panic: boom\n\ngoroutine 1 [running]:\nmain.main()"),
            (3, "2024-05-01 10:00:00 late"),
        ],
    );
    assert!(problems.contains("4..=4, failed: 0, cause: \"the timestamp has another format"), "{problems}");
    // The banner, the rows and the panic.
    assert_eq!((problems.matches("Problem").count(), problems.matches("no recognized").count()), (4, 3));
}

#[test]
fn concatenated_logs_of_different_formats_keep_their_times() {
    let formats = [
        "2024-05-01 1#:00:00,000 INFO app",
        r#"10.0.0.1 - - [01/May/2024:1#:00:00 +0000] "GET / HTTP/1.1" 200 1"#,
        "May  1 1#:00:00 web cron[7]: started",
        r#"{"level":"info","time":"2024-05-01T1#:00:00Z"}"#,
        "ts=2024-05-01T1#:00:00Z level=info",
    ];
    let options = Parsing { year: Some(2024), ..Parsing::default() };
    for first in formats {
        for second in formats {
            let lines = [(0, first), (3, first), (4, first), (1, second), (2, second)]
                .map(|(hour, line): (u64, _)| (hour * 3600 * SECOND, line.replace('#', &hour.to_string())));
            let expected = Vec::from_iter(lines.iter().map(|(time, line)| (*time, line.as_str())));
            assert_eq!(assert_records(&options, &expected), "[]");
        }
    }
}

#[test]
fn data_fields_do_not_outrank_the_time_field_of_a_file() {
    for (plain, with_data) in [
        (r#"{"ts":171455760#}"#, r#"{"ts":171455760#,"time":"DATA"}"#),
        (r#"{"time":171455760#000}"#, r#"{"time":171455760#000,"timestamp":"DATA"}"#),
        (r#"{"timestamp":171455760#}"#, r#"{"time":"DATA","timestamp":171455760#}"#),
        (r#"{"date":171455760#}"#, r#"{"date":171455760#,"@timestamp":"DATA"}"#),
        ("ts=171455760# msg=a", "ts=171455760# msg=a time=DATA"),
        ("main 2024-05-01 10:00:0# a", "main 2024-05-01 10:00:0# a time=DATA"),
    ] {
        for data in ["2024-05-01T12:00:00Z", "2024-05-01T08:00:00Z"] {
            for lines in [[plain, with_data, plain], [with_data, with_data, plain]] {
                let line = |at: usize| lines[at].replace('#', &at.to_string()).replace("DATA", data);
                let expected = [(0, &*line(0)), (SECOND, &*line(1)), (2 * SECOND, &*line(2))];
                assert_eq!(assert_records(&Parsing::default(), &expected), "[]");
            }
        }
    }
}

#[test]
fn a_prefix_of_varying_length_starts_records() {
    let expected = [
        (0, "main 2024-05-01 10:00:00 a"),
        (SECOND, "Signal Dispatcher #2: 2024-05-01 10:00:01 b"),
        (2 * SECOND, "main 2024-05-01 10:00:02 c"),
    ];
    assert_eq!(assert_records(&Parsing::default(), &expected), "[]");
}

#[test]
fn missing_timestamps_show_a_line_and_a_working_example() {
    let content = b"260131 235959 INFO \x1b[2Jstarted\n";
    let with_format = |format: &str| Parsing { time_format: Some(format.to_owned()), ..Parsing::default() };
    let message = read_with(content, &with_format("%d.%m."), None).unwrap_err().to_string();
    assert!(message.contains("of the format '%d.%m.'"), "{message}");
    assert!(message.contains("\n    260131 235959 INFO  [2Jstarted\n"), "{message}");
    let example = message.split('\'').nth(3).unwrap();
    assert_eq!(
        records(&read_with(content, &with_format(example), None).unwrap())[0].0,
        1_769_903_999 * SECOND
    );
}

#[test]
fn occasional_dates_are_not_the_times_of_a_file() {
    let line = |n: u64| {
        let message =
            if n % 50 == 20 { "lease: 2020-01-01 00:00:00 t=4 Fri Jul 01 08:16:53 PDT 2005" } else { "ok" };
        format!("- {} node {message}\n", START / SECOND + n)
    };
    let content: String = (0..200).map(line).collect();
    assert!(
        read_with(content.as_bytes(), &Parsing::default(), None)
            .unwrap_err()
            .to_string()
            .contains("no timestamp")
    );
    let times = |options| {
        Vec::from_iter(
            records(&read_with(content.as_bytes(), &options, None).unwrap()).into_iter().map(|of| of.0),
        )
    };
    let fixed = Parsing { time_unix_nano: Some(START), ..Parsing::default() };
    assert_eq!(times(fixed), Vec::from_iter(START..START + 200));
    let custom = Parsing { time_format: Some("- %s".to_owned()), ..Parsing::default() };
    assert_eq!(times(custom), Vec::from_iter((0..200).map(|n| START + n * SECOND)));
}

#[test]
fn a_skipped_local_time_fails_only_its_record() {
    let content = b"2025-03-30 01:59:00 a\n2025-03-30 02:30:00 b\n\tat b\n2025-03-30 03:00:00 c\n";
    let options = Parsing { time_zone: "Europe/Berlin".parse().ok(), ..Parsing::default() };
    let chunks = read_with(content, &options, None).unwrap();
    let found = Vec::from_iter(records(&chunks).into_iter().map(|(time, _)| Some(time)));
    assert_eq!(found, ["2025-03-30T00:59:00Z", "2025-03-30T01:00:00Z"].map(parse_moment));
    assert!(problems(&chunks).contains("2..=3, failed: 2"), "{}", problems(&chunks));
}

#[test]
fn an_overlong_record_is_divided_with_a_warning() {
    let content =
        format!("2024-05-01 10:00:00 overflow\n{}", "\tat a\n".repeat(RECORD_LINES_MAX as usize + 4));
    let chunks = read(content.as_bytes(), None);
    let sizes =
        Vec::from_iter(records(&chunks).iter().map(|(time, body)| (*time, body.lines().count() as u64)));
    assert_eq!(sizes, [(START, RECORD_LINES_MAX), (START + 1, 5)]);
    assert!(problems(&chunks).contains("too long"));
}

#[test]
fn compression_is_transparent_and_truncation_is_an_error() {
    let json = br#"{"resourceSpans":[{"scopeSpans":[{"spans":[{}]}]}]}"#;
    let line = &[json, &b"\n"[..]].concat();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(line).unwrap();
    let frame = zstd::encode_all(&json[..], 0).unwrap();
    let framed = [&(frame.len() as u32).to_be_bytes()[..], &frame].concat();
    for member in [gzip.finish().unwrap(), zstd::encode_all(&line[..], 0).unwrap(), framed] {
        let file = member.repeat(3);
        assert_eq!(requests(&read(&file, None)), requests(&read(&line.repeat(3), None)));
        for kept in [2, 14] {
            let truncated = read(&file[..2 * member.len() + kept], None);
            assert!(
                matches!(&truncated[..], [Ok(_), Ok(_), Err(error)] if error.to_string().contains("line 3")),
                "{truncated:?}"
            );
        }
    }
}

#[test]
fn an_overlong_line_is_skipped() {
    let input = io::repeat(b'x').take(LINE_BYTES_MAX + 9).chain(&b"\nnext"[..]);
    let lines = Lines::new(Box::new(input), None).unwrap().flatten().map(|line| (line.number, line.bytes));
    assert!(lines.eq([(1, None), (2, Some(b"next".to_vec()))]));
}

#[test]
fn an_assumed_year_is_reported_once() {
    let content = b"May  1 10:00:00 host sshd: one\nMay  1 10:00:01 host sshd: two\n";
    for (year, warnings) in [(None, 1), (Some(2024), 0)] {
        let problems = problems(&read_with(content, &Parsing { year, ..Parsing::default() }, None).unwrap());
        assert_eq!(problems.matches("has no year").count(), warnings, "{problems}");
    }
}

#[test]
fn a_zone_that_comes_or_goes_does_not_turn_back_time() {
    for (lines, cause) in [
        (["2024-05-01 12:00:00 +02:00 failed", "2019-01-01 00:00:00 is not a valid date"], "another format"),
        (["2024-05-01 10:00:00 ready", "2024-05-01 10:00:00 +01:00 is the offset"], "another format"),
        (["2024-05-01 10:00:00 ready", "2024-05-01 10:00:00 WEST gate opened"], "part of the message"),
    ] {
        let problems = assert_records(&Parsing::default(), &[(0, lines[0]), (1, lines[1])]);
        assert!(problems.contains(cause), "{problems}");
    }
}

#[test]
fn words_after_the_time_are_no_zones_in_a_file_without_them() {
    let messages = ["EAT lunch", "+11 points", "ready", "PM: suspend", "-1000 rows", "AST parsed"];
    let lines = Vec::from_iter(
        (0_u64..).zip(messages).map(|(at, text)| (at, format!("2024-05-01 10:{at}0:00 {text}"))),
    );
    let expected = Vec::from_iter(lines.iter().map(|(at, line)| (at * 600 * SECOND, line.as_str())));
    for time_format in [None, Some("%F %T".to_owned())] {
        let warnings = if time_format.is_none() { 5 } else { 2 };
        let problems = assert_records(&Parsing { time_format, ..Parsing::default() }, &expected);
        assert_eq!(problems.matches("part of the message").count(), warnings, "{problems}");
    }
}

#[test]
fn a_zone_counts_if_the_file_or_the_previous_line_confirms_it() {
    let zoned = [(0, "2024-05-01 12:00:00 CAT a"), (3600 * SECOND, "2024-05-01 21:00:00 +10 b")];
    assert_eq!(assert_records(&Parsing::default(), &zoned), "[]");
    let mixed = [(0, "2024-05-01 10:00:00 a"), (SECOND, "2024-05-01 12:00:01 CEST b")];
    assert!(assert_records(&Parsing::default(), &mixed).contains("is taken for a zone"));
    let local = [(0, "2024-05-01 12:00:00 a"), mixed[1]];
    let options = Parsing { time_zone: "Europe/Berlin".parse().ok(), ..Parsing::default() };
    assert_eq!(assert_records(&options, &local), "[]");
}

#[test]
fn each_container_of_a_merged_log_has_its_own_format_and_order() {
    let hour = 3600 * SECOND;
    let lines = [
        (5 * hour, "2024-05-01 15:00:00 INFO a"),
        (4 * hour, "2024-05-01 16:00:00.000 CEST [7] LOG:  b"),
        (3 * hour, "7:M 01 May 2024 13:00:00.000 * c"),
        (2 * hour, r#"{"time":"2024-05-01T12:00:00Z"}"#),
        (hour, r#"::1 - - [01/May/2024:11:00:00 +0000] "GET /""#),
        (0, "I0501 10:00:00.000000 7 main.go:9] d"),
    ];
    for label in ["shop-#  | ", "\x1b[33mshop_# |\x1b[0m ", "[pod/shop-#/app] "] {
        let labelled =
            lines.map(|(time, line)| (time, label.replace('#', &(time / hour).to_string()) + line));
        let expected = Vec::from_iter(labelled.iter().map(|(time, line)| (*time, line.as_str())));
        assert_eq!(assert_records(&Parsing::default(), &expected), "[]");
    }
}

#[test]
fn padding_and_the_indentation_of_a_file_continue_no_record() {
    let day = 86_400 * SECOND;
    let padded = [
        (0, " 1/05/2024 10:00:00 a"),
        (12 * day, "13/05/2024 10:00:00 b"),
        (31 * day, " 1/ 6/2024 10:00:00 c"),
    ];
    assert_eq!(assert_records(&Parsing::default(), &padded), "[]");
    let indented =
        [(0, "    2024-05-01 10:00:00 a\n    \tat b"), (day, "    2024-05-02 10:00:00 c\n    untimed")];
    let problems = assert_records(&Parsing::default(), &indented);
    assert!(problems.contains("4..=4") && problems.matches("Problem").count() == 1, "{problems}");
}
