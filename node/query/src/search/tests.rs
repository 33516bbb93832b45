//! Tests the text of translations. The module `model` and `node/tests/cluster/search.rs` run them on data.

mod model;

use proptest::prelude::*;

use super::*;

const ALL_EXTENSIONS: Extensions = Extensions { traceql: true, logql: true };

fn query(signal: SearchSignal, text: &str, base: &str) -> String {
    translate(signal, text, base, Extensions::default(), &Limits::default())
        .map_or_else(|error| error.message, |found| found.query)
}

#[test]
fn terms_become_logql() {
    let all = r#"{service_name=~".+"}"#;
    for (text, stages) in [
        ("", ""),
        (r#"pool -"not found" """#, r#" | contains("pool") | !contains("not found")"#),
        (
            "level:WARNING user.id:7 user_id:8*",
            r#" | detected_level="warn" | user_id="7" or user_id=~"(?s)8.*""#,
        ),
        (r#"-a:"x \"y\"" b:* -c:*"#, r#" | a!="x \"y\"" | b!="" | c="""#),
        ("*pool* AND trace:none", r#" | contains("pool") | trace_id="none""#),
        (
            "trace:1000000000000002",
            r#" | trace_id="00000000000000001000000000000002" or trace_id="1000000000000002""#,
        ),
        ("-span:a000000000000001", r#" | span_id!="a000000000000001" and span_id!="A000000000000001""#),
        ("took:>=1.5s", r#" | took >= 1.5s | __error__!="LabelFilterErr""#),
        ("-code>4", r#" | code=~"(?i)([+-]?nan)?" or code <= 4 | drop __error__, __error_details__"#),
        ("-json:a b:**", r#" | (json!="a") | b!="""#),
        ("a:1 parse:json", r#" | json | drop __error__, __error_details__ | a="1""#),
    ] {
        assert_eq!(query(SearchSignal::Logs, text, ""), format!("{all}{stages}"), "{text}");
    }
    assert_eq!(query(SearchSignal::Logs, "x service:a", ""), r#"{service_name="a"} | contains("x")"#);
    assert_eq!(query(SearchSignal::Logs, "service:a service.name:b", ""), r#"{service_name=~"a|b"}"#);
    assert_eq!(
        query(SearchSignal::Logs, "service:a", "{b=\"c\"} # d"),
        "{b=\"c\"} # d\n| service_name=\"a\""
    );
    assert_eq!(
        query(SearchSignal::Logs, "a>1", r#"{b="c"} | json"#),
        r#"{b="c"} | json | drop __error__, __error_details__ | a > 1 | __error__!="LabelFilterErr""#
    );
}

#[test]
fn values_of_log_attributes_are_sought_in_arrays_too() {
    for (text, stages) in [
        ("tag:a tag:b*", r#"| any(tag="a") or any(tag=~"(?s)b.*")"#),
        ("-tag:a -code>4", r#"| !any(tag="a") | !any(code > 4)"#),
        ("level:warn tag:*", r#"| detected_level="warn" | tag!="""#),
    ] {
        let found = translate(SearchSignal::Logs, text, "{a=`b`}", ALL_EXTENSIONS, &Limits::default());
        assert_eq!(found.unwrap().query, format!("{{a=`b`}} {stages}"));
    }
}

#[test]
fn terms_become_traceql() {
    let failed = r#"(status = error || (status = unset && (span.error = true || span.error = "true")))"#;
    for (text, base, expected) in [
        ("", "", "{}"),
        ("KeyError -retry", "", r#"{ contains("KeyError") && !contains("retry") }"#),
        ("service:a service:b", "", r#"{ (resource.service.name = "a" || resource.service.name = "b") }"#),
        ("status:error duration>1s", "{}", &format!("{{ {failed} && duration > 1s }}")),
        ("status:ERROR id:007", "", &format!(r#"{{ {failed} && .id = "007" }}"#)),
        (
            "a OR b",
            "",
            "OR is not supported; repeat a key for several values, or put the word in double quotes",
        ),
        ("-status:500", "", r#"{ !(.status = 500 || .status = "500") }"#),
        ("exception.type:E", "", r#"{ (.exception.type = "E" || event.exception.type = "E") }"#),
        ("span.a:*", "{ .b || .c }", "{ (.b || .c) && span.a != nil }"),
        ("kind:client", "{ .b } > { .c }", "{ .b } > { .c } | { kind = client }"),
        ("duration>100", "", "in `duration>100`: a duration needs a unit, such as 100ms"),
    ] {
        assert_eq!(query(SearchSignal::Spans, text, base), expected);
    }
}

#[test]
fn terms_apply_to_the_events_of_a_span_independently() {
    for (text, base, expected) in [
        ("-event.a:*", "", "{ !any(event.a != nil) }"),
        ("event.a>1 b>2 event.c>3", "", "{ event.a > 1 && .b > 2 && any(event.c > 3) }"),
        ("event.a>1", "{ event.b }", "{ (event.b) && any(event.a > 1) }"),
    ] {
        let found = translate(SearchSignal::Spans, text, base, ALL_EXTENSIONS, &Limits::default()).unwrap();
        assert_eq!(found.query, expected);
    }
}

#[test]
fn not_is_the_same_as_a_minus() {
    for (text, same) in [
        ("a NOT b", "a -b"),
        ("a AND NOT  b:1 c", "a -b:1 c"),
        (r#"NOT "a b""#, r#"-"a b""#),
        ("NOT -a NOT NOT b", "a b"),
        ("a NOT ", r#"a "NOT""#),
        ("-NOT a not b NOTE", r#"-"NOT" a "not" b "NOTE""#),
    ] {
        assert_eq!(query(SearchSignal::Logs, text, ""), query(SearchSignal::Logs, same, ""), "{text}");
    }
    assert!(query(SearchSignal::Logs, "NOT (a b)", "").starts_with("NOT before a parenthesis"));
}

#[test]
fn text_that_only_resembles_a_field_is_a_word() {
    for word in [
        "http://host/a",
        "std::io",
        "Error:",
        r"C:\temp",
        "12:30",
        "List<String>",
        "a=b",
        "--flag",
        "-",
        "a->b",
        "localhost:5432",
        "localhost:3000/health",
        "api.example.com:443",
        "cart-db:5432",
        "Cart.java:42",
        "src/app.js:3:17)",
    ] {
        assert_eq!(query(SearchSignal::Spans, word, ""), format!("{{ contains({word:?}) }}"));
    }
}

#[test]
fn field_that_only_resembles_a_location_is_a_field() {
    for term in [
        "user.id:344",
        "code:500",
        "port:5432",
        "userId:5432",
        "order_number:5432",
        "order.number:5432",
        "event.ts:1700000000",
        "price.net:9.5",
        "localhost:54*",
        r#"localhost:"5432""#,
    ] {
        let text = query(SearchSignal::Logs, term, "");
        assert!(text.starts_with('{') && !text.contains("contains"), "{term}: {text}");
    }
}

#[test]
fn each_condition_has_the_query_of_all_conditions_up_to_it() {
    let found = translate(
        SearchSignal::Spans,
        "name:a x name:b",
        "{ .c }",
        Extensions::default(),
        &Limits::default(),
    )
    .unwrap();
    let names = r#"(name = "a" || name = "b")"#;
    let expected = [
        ("{ .c }", "{ .c }".to_owned()),
        ("name:a name:b", format!("{{ (.c) && {names} }}")),
        ("x", format!("{{ (.c) && {names} && contains(\"x\") }}")),
    ];
    assert_eq!(found.conditions, expected.map(|(text, query)| (text.to_owned(), query)));
}

proptest! {
    /// A translation fails if the generated query cannot be parsed.
    #[test]
    fn any_text_translates_to_a_valid_query(
        text in r#"(-?([a-cé_./-]{0,3}|json|or|by)[:<>=]{0,2}([a1.*s"\\`{}|#é-]{0,5}|1s|-2\.5) ){0,6}"#,
    ) {
        for signal in [SearchSignal::Logs, SearchSignal::Spans] {
            let translated = translate(signal, &text, "", ALL_EXTENSIONS, &Limits::default());
            prop_assert!(translated.is_ok(), "{translated:?}");
        }
    }
}
