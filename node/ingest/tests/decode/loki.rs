//! Tests the decoding of Loki push: the variations of real clients, entry identity and redaction.

#![allow(clippy::unwrap_used, reason = "a test that fails says where")]

use std::collections::BTreeSet;

use oteld_columnar::batch::SeriesCache;
use oteld_columnar::model::{Attributes, LogRow, RequestId, Rows, Tenant, value_text};
use oteld_env::Random;
use oteld_ingest::Occurrence;
use oteld_ingest::admit::{Admission, AdmitOptions};
use oteld_ingest::decode::{DecodeContext, DecodeError, PushFormat, decode_loki_push};
use oteld_ingest::identity::{Attempt, Declaration};
use oteld_types::policy::{HashKey, RedactionRules, Redactor};
use serde_json::{Value, json};

const ARRIVAL: u64 = 1000;

/// Returns the rows, and the number of rejected entries.
fn decode(
    format: PushFormat,
    body: &[u8],
    redactor: Option<&Redactor>,
) -> Result<(Vec<LogRow>, u64), DecodeError> {
    let occurrence = Occurrence { id: RequestId(body.len() as u128), arrived_unix_nano: ARRIVAL };
    let context = DecodeContext {
        tenant: &Tenant::default(),
        occurrence,
        series_cache: &SeriesCache::new(0),
        redactor,
        keeps_entity_refs: true,
    };
    let mut decoded =
        decode_loki_push(format, context, body, &mut Admission::new(AdmitOptions::default()).ticket())?;
    let declaration = Declaration::CompleteTimestamps;
    let attempt = Attempt { request: occurrence.id, nonce: 0, declaration, identifies_content: true };
    if let Some(redactor) = redactor {
        decoded.evidence.conceal(redactor);
    }
    decoded.evidence.identify(&mut decoded.rows, attempt);
    let Rows::Logs(rows) = decoded.rows.materialize().unwrap() else { panic!("not logs") };
    Ok((rows, decoded.rejection.map_or(0, |rejection| rejection.rejected)))
}

fn streams(streams: &str, redactor: Option<&Redactor>) -> (Vec<LogRow>, u64) {
    decode(PushFormat::Json, format!(r#"{{"streams":[{streams}]}}"#).as_bytes(), redactor).unwrap()
}

fn pairs(attributes: &Attributes) -> String {
    attributes.iter().map(|(key, value)| format!("{key}={}", value_text(value))).collect::<Vec<_>>().join(" ")
}

fn show(LogRow { stream, record, .. }: &LogRow) -> String {
    let time = record.effective_time_unix_nano();
    let line = value_text(&record.body);
    format!("{}|{time}|{line}|{}", pairs(&stream.resource.attributes), pairs(&record.attributes))
}

fn keys(rows: &[LogRow]) -> BTreeSet<(RequestId, u32)> {
    rows.iter().map(|row| (row.request, row.ordinal)).collect()
}

#[test]
fn the_json_of_real_clients_is_accepted() {
    for (stream, expected) in [
        (
            r#"{"stream":{"job":"j","app":"a"},"values":[["5","x",{"n":1}]]}"#,
            "app=a job=j service.name=a|5|x|n=1",
        ),
        (
            r#"{"values":[[5,{"m": 1},null]],"more":[],"stream":{"service_name":7}}"#,
            r#"service.name=7|5|{"m": 1}|"#,
        ),
        (
            r#"{"stream":{"a":true,"b":null,"c":""},"values":[["NaN",""]]}"#,
            "a=true service.name=unknown_service|1000||",
        ),
        (r#"{"values":[["5","x",[]]]}"#, "service.name=unknown_service|5|x|"),
        (r#"{"values":[["5","x",[7]]]}"#, "service.name=unknown_service|5|x|metadata=[7]"),
        (r#"{"values":[["5e3","\ud83d."]]}"#, "service.name=unknown_service|5000|\u{fffd}.|"),
        (
            r#"{"labels":"{job=\"j\"}","entries":[{"ts":"1970-01-01T01:00:01.5+01:00","line":"x"}]}"#,
            "job=j service.name=j|1500000000|x|",
        ),
    ] {
        assert_eq!(streams(stream, None).0.iter().map(show).collect::<Vec<_>>(), [expected]);
    }
}

#[test]
fn malformed_entries_are_rejected_individually_and_malformed_requests_entirely() {
    let (rows, rejected) =
        streams(r#"{"values":[["1"],7,["1","x"]]},{"labels":"{a}","values":[["1","y"]]}"#, None);
    assert_eq!((rows.len(), rejected), (1, 3));
    for body in
        ["", "[]", r#"{"resourceLogs":[]}"#, r#"{"streams":[{"values":[["1","x"]"#, r#"{"streams":[]} x"#]
    {
        assert!(decode(PushFormat::Json, body.as_bytes(), None).is_err(), "{body}");
    }
}

#[test]
fn label_strings_may_have_any_escapes_or_none() {
    for (labels, expected) in [
        (r#" { b = "2" , "a b"="1", } "#, "a b=1 b=2"),
        (r#"{a="\"\\\n\u00e9\xc3\xa9\U0001F600"}"#, "a=\"\\\néé😀"),
        (r#"{a="\u{a0}\'"}"#, "a=\u{a0}'"),
        (r#"{a.b-c="say "hi", ok",d="C:\temp\"}"#, r#"a.b-c=say "hi", ok d=C:\temp\"#),
        (r#"{a="{"x":"y","z":1}"}"#, r#"a={"x":"y","z":1}"#),
    ] {
        let (rows, _) = streams(&json!({"labels": labels, "values": [["1", ""]]}).to_string(), None);
        assert_eq!(
            pairs(&rows[0].stream.resource.attributes),
            format!("{expected} service.name=unknown_service")
        );
    }
}

#[test]
fn protobuf_gives_the_same_rows_as_json() {
    let field = |number: u8, parts: &[&[u8]]| {
        [vec![(number << 3) | 2, parts.concat().len() as u8], parts.concat()].concat()
    };
    let metadata = field(3, &[&field(1, &[b"span_id"]), &field(2, &[b"0101010101010101"])]);
    let entry = field(2, &[&field(1, &[&[8, 2, 16, 3]]), &field(2, &[b"caf\xe9"]), &metadata]);
    let body = field(1, &[&entry, &field(1, &[br#"{a="b"}"#]), &[24, 1]]);
    let (rows, _) = decode(PushFormat::Protobuf, &body, None).unwrap();
    let json = r#"{"stream":{"a":"b"},"values":[["2000000003","caf\ufffd",{"span_id":"0101010101010101"}]]}"#;
    assert_eq!(rows, streams(json, None).0);
    assert_eq!((rows[0].record.span_id, rows[0].record.attributes.len()), ([1; 8], 0));
}

#[test]
fn entry_keeps_its_key_in_any_request_with_complete_timestamps() {
    let first = r#"{"stream":{"a":1,"b":2},"values":[["1","x"],["1","x"],["1","x",{"m":1,"n":2}]]}"#;
    let retry = r#"{"stream":{"b":2,"a":1},"values":[["1","y"],["1","x",{"n":2,"m":1}],["2","x"],["1","x"]]},
        {"stream":{"a":1},"values":[["1","x"]]}, {"stream":{"a":"1","b":"2"},"values":[["1","x"]]}"#;
    let [first, retry] = [first, retry].map(|body| keys(&streams(body, None).0));
    assert_eq!((first.len(), retry.len(), first.is_subset(&retry)), (3, 6, true));
    // A retry may cross an upgrade.
    assert_eq!(first.first().unwrap().0.to_string(), "8bfd5446a4e45246636f6e74656e7400");
}

#[test]
fn redaction_covers_all_fields_and_keeps_different_entries_apart() {
    let set = |text: &str| BTreeSet::from([text.to_owned()]);
    let rules = RedactionRules { drop: set("app"), mask: set(r"pin\d"), ..RedactionRules::default() };
    let redactor = Redactor::new(&rules, HashKey([1; 16]), "t").unwrap();
    let rows = ["pin1", "pin2"].map(|line| {
        let stream = json!({"stream": {"app": "a", "job": "pin3"}, "values": [["1", line, {"app": "a", "m": "pin4"}]]});
        streams(&stream.to_string(), Some(&redactor)).0.remove(0)
    });
    assert_eq!(rows.each_ref().map(show), ["job=*** service.name=***|1|***|m=***"; 2]);
    assert_eq!(keys(&rows).len(), 2);
}

#[test]
fn only_the_ids_of_redacted_entries_depend_on_the_secret_key() {
    let set = |text: &str| BTreeSet::from([text.to_owned()]);
    let rules = RedactionRules { drop: set("user"), mask: set(r"pin\d"), ..RedactionRules::default() };
    let [own, guessed] = [1, 2].map(|key| Redactor::new(&rules, HashKey([key; 16]), "t").unwrap());
    for (labels, line, metadata, has_secret) in [
        (json!({"job": "j"}), "plain", json!({"m": "n"}), false),
        (json!({"job": "j"}), "", json!({}), false),
        (json!({"job": "j"}), "pin1", json!({}), true),
        (json!({"job": "j"}), r#"{"user":"ann"}"#, json!({}), true),
        (json!({"job": "j"}), "plain", json!({"m": "pin1"}), true),
        (json!({"job": "j"}), "plain", json!({"user": "ann"}), true),
        (json!({"job": "pin1"}), "plain", json!({}), true),
        (json!({"job": "j", "user": "ann"}), "plain", json!({}), true),
    ] {
        let stream = json!({"stream": labels, "values": [["1", line, metadata]]}).to_string();
        let keys_by = |redactor| keys(&streams(&stream, redactor).0);
        assert_eq!(keys_by(Some(&own)), keys_by(Some(&own)), "{stream}");
        for other in [Some(&guessed), None] {
            assert_eq!(keys_by(Some(&own)) != keys_by(other), has_secret, "{stream}");
        }
    }
}

#[test]
fn rules_reach_the_entries_of_json_in_metadata() {
    let drop = ["password", "user.card.number"].map(str::to_owned).into();
    let redactor =
        Redactor::new(&RedactionRules { drop, ..RedactionRules::default() }, HashKey([1; 16]), "t");
    let redactor = redactor.unwrap();
    for (value, expected) in [
        (json!({"name": "a", "password": "x"}), r#"{"name":"a"}"#),
        (json!([{"card": {"number": 4}, "id": 7}]), r#"[{"card":{},"id":7}]"#),
        (json!(r#"{"password": "x"}"#), "{}"),
        (json!({"number": 4}), r#"{"number":4}"#),
        (json!("[not json"), "[not json"),
    ] {
        let stream = json!({"stream": {"job": "j"}, "values": [["1", "line", {"user": value}]]});
        let (rows, _) = streams(&stream.to_string(), Some(&redactor));
        assert_eq!(pairs(&rows[0].record.attributes), format!("user={expected}"));
    }
}

fn json_redactor() -> Redactor {
    let drop = ["password", "card.number"].map(str::to_owned).into();
    let rules = RedactionRules { drop, hash: ["email".to_owned()].into(), ..RedactionRules::default() };
    Redactor::new(&rules, HashKey([1; 16]), "t").unwrap()
}

fn redacted_line(line: &str) -> String {
    let stream = json!({"stream": {"job": "j"}, "values": [["1", line]]});
    value_text(&streams(&stream.to_string(), Some(&json_redactor())).0[0].record.body).into_owned()
}

#[test]
fn json_line_keeps_its_text_beside_the_redacted_fields() {
    for (line, expected) in [
        (r#"{ "a": 1.50, "password": "x", "b": NaN }"#, r#"{ "a": 1.50, "b": NaN }"#),
        (r#"{"pass\u0077ord":{"a":[1]},"a":"é"} trailer"#, r#"{"a":"é"} trailer"#),
        (r#"{"log":"{\"password\":\"x\",\"a\":1}\n"}"#, r#"{"log":"{\"a\":1}\n"}"#),
        (r#"{"password":"x","a":"cut of"#, r#"{"a":"cut of"#),
        (r#"{"a":1,"password":"cut of"#, r#"{"a":1***"#),
        (r#"{"email":"cut of"#, r#"{"email":***"#),
        ("[2026-12-18] password", "[2026-12-18] password"),
    ] {
        assert_eq!(redacted_line(line), expected);
    }
    assert!(
        !redacted_line(&format!("{}{{\"password\":\"secret\"}}", "[".repeat(100_000))).contains("secret")
    );
}

#[test]
fn dotted_rule_matches_at_any_depth() {
    for wrapper in [
        r#"{"a":@}"#.to_owned(),
        r#"{"a":[{"b":@}]}"#.to_owned(),
        format!(r#"{{"{0}":{{"{0}":{{"{0}":@}}}}}}"#, "é".repeat(600)),
    ] {
        let wrap = |json: &str| wrapper.replace('@', json);
        assert_eq!(redacted_line(&wrap(r#"{"card":{"number":4}}"#)), wrap(r#"{"card":{}}"#));
        assert_eq!(redacted_line(&wrap(r#""{\"card\":{\"number\":4}}""#)), wrap(r#""{\"card\":{}}""#));
        let other = wrap(r#"{"discard":{"number":4},"card":{"a":{"number":4}}}"#);
        assert_eq!(redacted_line(&other), other);
    }
    let stream =
        json!({"stream": {"job": "j"}, "values": [["1", "line", {"order": {"card": {"number": 4}}}]]});
    let (rows, _) = streams(&stream.to_string(), Some(&json_redactor()));
    assert_eq!(pairs(&rows[0].record.attributes), r#"order={"card":{}}"#);
}

#[test]
fn json_is_redacted_anywhere_in_a_line() {
    for prefix in [
        "2026-12-18T10:00:00Z stdout F ",
        "[INFO] ",
        "[1] é {main} ",
        "a \"quote ",
        r#"{"a":1} "#,
        r#"{"a":? "#,
    ] {
        for (json, expected) in [
            (r#"{"password":"x","a":1} done"#, r#"{"a":1} done"#),
            (r#"body=[{ "card": {"number": 4} }]"#, r#"body=[{ "card": {} }]"#),
            (r#"{"password":1} and {"password":2}"#, "{} and {}"),
            (r#"{"card":{"a":? {"number":4}"#, r#"{"card":{"a":? {"number":4}"#),
            (r#"msg="got {a} \"b\" {\"password\":\"x\"}" c=1"#, r#"msg="got {a} \"b\" {}" c=1"#),
            (r#"{"log":"I {\"password\":\"x\"}"}"#, r#"{"log":"I {}"}"#),
            (r#"{"a":1,"password":"cut of"#, r#"{"a":1***"#),
            (r#"{password} {"password"="x"}"#, r#"{password} {"password"="x"}"#),
        ] {
            assert_eq!(redacted_line(&format!("{prefix}{json}")), format!("{prefix}{expected}"));
        }
    }
}

#[test]
fn json_lines_are_redacted_like_their_parsed_form() {
    fn generate(random: &Random, depth: usize) -> Value {
        let count = random.in_range(0..4);
        let key = || ["password", "email", "card", "number", "a"][random.in_range(0..5) as usize].to_owned();
        match random.in_range(if depth == 0 {
            0..2
        } else if depth < 4 {
            0..5
        } else {
            2..5
        }) {
            0 => Value::Object((0..count).map(|_| (key(), generate(random, depth + 1))).collect()),
            1 => (0..count).map(|_| generate(random, depth + 1)).collect(),
            2 => json!(format!("a \"{count}\"")),
            3 => json!(count),
            _ => Value::Null,
        }
    }
    fn model(value: Value, path: &str, is_hashed: bool) -> Value {
        match value {
            Value::Array(values) => values.into_iter().map(|value| model(value, path, is_hashed)).collect(),
            Value::Object(_) if is_hashed => json!("***"),
            Value::Object(members) => {
                let kept = members
                    .into_iter()
                    .filter(|(key, _)| key != "password" && !(path.ends_with("/card") && key == "number"));
                kept.map(|(key, value)| (key.clone(), model(value, &format!("{path}/{key}"), key == "email")))
                    .collect()
            }
            Value::String(text) if is_hashed => json!(json_redactor().hash(text.as_bytes())),
            Value::Number(number) if is_hashed => json!(json_redactor().hash(number.to_string().as_bytes())),
            other => other,
        }
    }
    for seed in 0..300 {
        let value = generate(&Random::from_seed(seed), 0);
        let line = if seed % 2 == 0 { format!("{value}") } else { format!("{value:#}") };
        let redacted: Value = serde_json::from_str(&redacted_line(&line)).unwrap();
        assert_eq!(redacted, model(value, "", false), "{line}");
    }
}
