//! LogQL on malformed and ambiguous lines, and on streams from Loki push.

use super::*;

fn show(labels: &Labels) -> String {
    let pairs = labels.iter().filter(|(name, _)| *name != "__error_details__");
    pairs.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

fn parsed(line: &str, stages: &str) -> Labels {
    entries(&[row("s", 1, line, &[])], &format!(r#"{{service_name="s"}} | {stages}"#)).remove(0).parsed
}

#[test]
fn parsers_keep_the_fields_before_an_error() {
    for (line, stages, expected) in [
        (r#"{"a":1,"b":{"c":"x","d":"cu"#, "json", "__error__=JSONParserErr a=1 b_c=x"),
        (r#"{"a":1,"b":12"#, "json", "__error__=JSONParserErr a=1"),
        (r#"{"a":1,"b":NaN,"c":2}"#, "json", "__error__=JSONParserErr a=1"),
        (r#"{"a":"x" "b":2}"#, "json", "__error__=JSONParserErr a=x"),
        (r#"{"a":"x\"#, "json", "__error__=JSONParserErr"),
        (r#"{"a":1,} trailing"#, "json", "a=1"),
        (r#"{"a":[NaN,"]"],"b":2}"#, "json", "b=2"),
        ("{\"a\":\"x\ty\"}", "json", "a=x\ty"),
        (r#"{"a":"C:\users\é","b":"\ud83d"}"#, "json", "a=C:\\users\\é b=\u{fffd}"),
        (r#"{"a":1,"a":2,"b_c":3,"b":{"c":4},"b":{"d":5}}"#, "json", "a=1 b_c=3 b_d=5"),
        (r#"{"a":1,"a":2,"b":{"c":3,"c":4,"d":"cu"#, r#"json a, c="b.c", z"#, "a=1 c=3 z="),
        (r#"[1,{"a":2}]"#, r#"json a="[1].a", b="[2]""#, "a=2 b="),
        ("text", "json a", "__error__=JSONParserErr"),
        (r#"{"a":"x"}"#, "unpack", ""),
        (r#"{"a":"x","_entry":"e","a":"y","n":1}"#, "unpack", "a=x"),
        (r#"{"url":"/p?a=b","msg":"user id=5"}"#, "logfmt", ""),
        (r#""a"=1 =x=y b=x"y c=/p?q=1!"#, "logfmt", "c=/p?q=1!"),
        (r#""a"=1 b=2"#, "logfmt --strict", "__error__=LogfmtParserErr"),
        (r#"a="C:\dir\é" b="\"#, "logfmt", r"a=C:\dir\é"),
        (r#"{"a":NaN,"x":{"y":None,"z":"}"},"b":{"n":True,"c":2}}"#, r#"json a, c="b.c""#, "a= c=2"),
        ("", "json a | unpack", ""),
        ("\x1b[2K\x1b[?25la=\x1b[1;31m1\x1b[m\x1b[K", "decolorize | logfmt", "a=1"),
        (r#"a=1 b="open"#, "logfmt --strict", "__error__=LogfmtParserErr a=1"),
    ] {
        assert_eq!(show(&parsed(line, stages)), expected, "{line} | {stages}");
    }
}

proptest! {
    #[test]
    fn a_truncated_line_has_exactly_the_fields_that_are_complete(
        values in proptest::collection::vec("[a\"\\\\{}:,\n\u{1}é😀]{0,6}", 1..5),
        cut: proptest::sample::Index,
    ) {
        let mut line = "{".to_owned();
        let mut ends = Vec::new();
        for (index, value) in values.iter().enumerate() {
            line += &format!(r#""list":{},"k{index}":{{"v":{}"#, serde_json::json!([[value]]), serde_json::json!(value));
            ends.push(line.len());
            line += if index + 1 < values.len() { "}, " } else { "}}" };
        }
        for len in [line.floor_char_boundary(cut.index(line.len())), line.len()] {
            let complete = values.iter().enumerate().filter(|(index, _)| ends[*index] <= len);
            let mut expected: Labels = complete.map(|(index, value)| (format!("k{index}_v"), value.clone())).collect();
            expected.extend((len < line.len()).then(|| ("__error__".into(), "JSONParserErr".into())));
            prop_assert_eq!(show(&parsed(&line[..len], "json")), show(&expected));
        }
    }
}

#[test]
fn truncated_line_fails_metrics_only_without_required_label() {
    let rows = [row("s", 1, r#"{"a":"x","n":2,"z":1}"#, &[]), row("s", 2, r#"{"a":"x","n":5,"z":"cu"#, &[])];
    let query = |text: &str| text.replace('S', r#"{service_name="s"} | json"#);
    for (text, value) in [
        ("sum by (a) (count_over_time(S [1m]))", 2.0),
        ("sum by (a) (sum_over_time(S | unwrap n [1m]))", 7.0),
        ("sum by (a) (sum_over_time(S | __error__!=`` | unwrap n [1m]))", 5.0),
        ("sum by (a) (count_over_time(S | __error__=`` [1m]))", 1.0),
    ] {
        assert_eq!(vector(&rows, &query(text), 9), [("a=x".to_owned(), value)], "{text}");
    }
    for (text, name) in [
        ("sum by (a, z) (count_over_time(S [1m]))", "JSONParserErr"),
        ("sum(sum_over_time(S | n > 2 | unwrap a [1m]))", "SampleExtractionErr"),
    ] {
        assert!(error(&rows, &query(text), instant(9), &Limits::default()).message.contains(name), "{text}");
    }
    let fields = detect_fields(&entries(&rows[1..], r#"{service_name="s"}"#));
    assert!(
        fields.iter().filter(|field| field.parsers.contains("json")).map(|field| &field.label).eq(["a", "n"])
    );
}

#[test]
fn filters_after_unwrap_see_the_unwrapped_label() {
    let rows = [row("s", 1, "n=2", &[]), row("s", 2, "n=5", &[]), row("s", 3, "n=7", &[])];
    let range = r#"sum_over_time({service_name="s"} | logfmt | keep n | unwrap n | n > 3 [1m])"#;
    for text in [range, &format!("SUM({range})")] {
        assert_eq!(vector(&rows, text, 9), [(String::new(), 12.0)], "{text}");
    }
}

#[test]
fn a_negative_line_filter_may_follow_a_parser() {
    let rows = [row("s", 1, "GET /health", &[]), row("s", 2, "GET /cart", &[])];
    for stages in
        ["json != `health`", "logfmt !~ `hea.th`", "unpack != `x` or `health`", "decolorize != `health`"]
    {
        assert_eq!(lines(&rows, &format!(r#"{{service_name="s"}} | {stages}"#)), ["GET /cart"], "{stages}");
    }
}

#[test]
fn templates_convert_dates_and_tolerate_invalid_json() {
    for (template, expected) in [
        (r#"{{ .day | toDate "2006-01-02" | unixEpoch }}"#, "86400"),
        (r#"{{ .day | toDateInZone "2006-01-02" "Asia/Tokyo" | date "Jan 2 15:04" }}"#, "Jan 1 15:00"),
        (r#"{{ date "15:04" 90 }}"#, "00:01"),
        ("{{ range fromJson .day }}x{{ else }}none{{ end }}", "none"),
    ] {
        assert_eq!(parsed("day=1970-01-02", &format!("logfmt | label_format x=`{template}`"))["x"], expected);
    }
}

#[test]
fn only_a_call_of_now_prevents_caching() {
    for (template, is_cached) in [("{{ unixEpoch now }}", false), (r#"now {{ print .now "now" }}"#, true)] {
        let text = format!(r#"rate({{a="b"}} | label_format x=`{template}` [1m])"#);
        let plan = plan(&text, range(0, 60, 60), &Limits::default()).unwrap();
        assert_eq!(plan.range_query(&text).is_some(), is_cached, "{template}");
    }
}

#[test]
fn all_pushed_labels_are_stream_labels_and_supply_the_level() {
    let labels = [("a.b", "1"), ("level", "WARNING"), ("service.name", "s"), ("1st", "x")];
    let resource = Resource { attributes: labels.into_iter().collect(), ..Resource::default() };
    let scope = Scope { name: Scope::LOKI_PUSH.into(), ..Scope::default() };
    let rows = [row_of(resource, scope, row("", 1, "an error", &[("level", "info")]).record, 1)];
    let entry = entries(&rows, r#"{a_b="1", key_1st="x", job=""} | detected_level="warn""#).remove(0);
    assert_eq!(show(&entry.stream), "a_b=1 key_1st=x level=WARNING service_name=s");
    assert_eq!(show(&entry.metadata), "detected_level=warn level_extracted=info");
}

#[test]
fn log_queries_return_empty_parsed_labels() {
    let text = r#"{service_name="s"} | logfmt --keep-empty | regexp `(?P<b>x)?` | keep a, b"#;
    assert_eq!(show(&group_streams(entries(&[row("s", 1, "a", &[])], text), false)[0].labels), "a= b=");
}

#[test]
fn a_grouping_may_keep_the_unwrapped_label() {
    for (text, labels) in [
        ("max_over_time(R) by (n)", "n=2"),
        ("sum by (n) (sum_over_time(R))", "n=2"),
        ("max by (n) (max_over_time(R))", ""),
    ] {
        let text = text.replace('R', r#"{service_name="s"} | logfmt | unwrap n [1m]"#);
        assert_eq!(vector(&[row("s", 1, "n=2", &[])], &text, 9), [(labels.to_owned(), 2.0)], "{text}");
    }
}

#[test]
fn parsers_in_the_query_do_not_change_the_detected_fields() {
    let rows = [row("s", 1, r#"{"a":{"b":"/p?x=1"},"5xx":2}"#, &[]), row("s", 2, "c=3", &[])];
    let fields = |stages| detect_fields(&entries(&rows, &format!(r#"{{service_name="s"}} {stages}"#)));
    assert_eq!(fields("| json | logfmt"), fields(""));
}
