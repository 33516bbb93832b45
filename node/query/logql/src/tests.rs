//! LogQL tests that plan, execute and merge queries over in-memory rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{
    AnyValue, Attributes, LogRecord, LogRow, RequestId, Resource, Rows, Scope, Shard, Stream, Tenant,
};
use oteld_columnar::scan::{RowSet, ScanBudget};
use oteld_query_foundation::{LeafContext, Limits, QueryError, QueryErrorKind};
use proptest::prelude::*;

use super::*;

mod bodies;
mod differential;
mod imperfect;
mod listings;
mod maps;
mod metric;

const SECOND: u64 = 1_000_000_000;

/// Builds a log row for `service` with a timestamp of `second` seconds.
fn row(service: &str, second: u64, body: &str, attributes: &[(&str, &str)]) -> LogRow {
    let resource = Resource {
        attributes: [("service.name", service), ("host.name", "h1")].into_iter().collect(),
        ..Resource::default()
    };
    let record = LogRecord {
        time_unix_nano: second * SECOND,
        body: body.into(),
        attributes: attributes.iter().copied().collect(),
        ..LogRecord::default()
    };
    row_of(resource, Scope::default(), record, u128::from(second))
}

fn row_of(resource: Resource, scope: Scope, record: LogRecord, request: u128) -> LogRow {
    let stream = Stream {
        id: stream_id(&Tenant::default(), &resource, &scope),
        resource: Arc::new(resource),
        scope: Arc::new(scope),
    };
    LogRow { stream: Arc::new(stream), request: RequestId(request), ordinal: 0, record }
}

/// Runs a query with `rows` distributed round-robin over `leaves` storage nodes.
fn run_over(
    leaves: u32,
    rows: &[LogRow],
    text: &str,
    parameters: QueryParameters,
    limits: &Limits,
) -> Result<QueryResult, QueryError> {
    let mut set = RowSet::default();
    for (index, row) in rows.iter().enumerate() {
        set.add(&Tenant::default(), Shard(index as u32 % leaves), Rows::Logs(vec![row.clone()]));
    }
    let budgets: Vec<_> = (0..leaves).map(|_| ScanBudget::unlimited()).collect();
    let contexts = budgets.iter().zip(0..).map(|(budget, shard)| LeafContext {
        scan: &set,
        tenant: Tenant::default(),
        shards: Arc::new(BTreeSet::from([Shard(shard)])),
        budget,
        limits,
    });
    match plan(text, parameters, limits)? {
        Plan::Entries(request) => {
            let replies = contexts.map(|context| leaf::entries(&context, &request));
            request.finish(replies.collect::<Result<_, _>>()?, &ScanBudget::unlimited())
        }
        Plan::Metric(plan) => {
            let replies = contexts.filter_map(|context| Some(leaf::samples(&context, &plan.request()?)));
            plan.finish(replies.collect::<Result<_, _>>()?, limits, &ScanBudget::unlimited())
        }
    }
}

fn range(start: u64, end: u64, step: u64) -> QueryParameters {
    let kind = QueryTime::Range {
        start_unix_nano: start * SECOND,
        end_unix_nano: end * SECOND,
        step_nanos: step * SECOND,
    };
    QueryParameters { kind, limit: 100, direction: Direction::Forward }
}

fn instant(second: u64) -> QueryParameters {
    let kind = QueryTime::Instant { time_unix_nano: second * SECOND };
    QueryParameters { kind, limit: 100, direction: Direction::Forward }
}

fn entries(rows: &[LogRow], text: &str) -> Vec<Entry> {
    match run_over(2, rows, text, range(0, 1000, 1), &Limits::default()) {
        Ok(QueryResult::Entries(entries)) => entries,
        other => panic!("{text}: {other:?}"),
    }
}

fn lines(rows: &[LogRow], text: &str) -> Vec<String> {
    entries(rows, text).into_iter().map(|entry| entry.line).collect()
}

/// Runs an instant query and returns (labels formatted as `a=b,c=d`, value) pairs.
fn vector(rows: &[LogRow], text: &str, second: u64) -> Vec<(String, f64)> {
    let samples = match run_over(3, rows, text, instant(second), &Limits::default()) {
        Ok(QueryResult::Vector { samples, .. }) => samples,
        other => panic!("{text}: {other:?}"),
    };
    let show = |labels: Labels| {
        labels.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(",")
    };
    samples.into_iter().map(|(labels, value)| (show(labels), value)).collect()
}

fn error(rows: &[LogRow], text: &str, parameters: QueryParameters, limits: &Limits) -> QueryError {
    run_over(1, rows, text, parameters, limits).expect_err(text)
}

fn shop() -> Vec<LogRow> {
    vec![
        row("cart", 10, "added apple", &[("user.id", "7"), ("level", "info")]),
        row("cart", 20, "error: no stock", &[("user.id", "8")]),
        row("pay", 30, r#"{"status":200,"took":"20ms","user":{"name":"eve"},"tags":["a","b"]}"#, &[]),
        row("pay", 40, r#"{"status":500,"took":"1.5s","user":{"name":"bob"},"tags":["c"]}"#, &[]),
        row("ship", 50, r#"method=GET path="/a b" took=3s size=10KB"#, &[]),
    ]
}

#[test]
fn line_filters_and_selectors_select_lines() {
    let rows = shop();
    for (text, expected) in [
        (r#"{service_name="cart"}"#, vec!["added apple", "error: no stock"]),
        (r#"{service_name=~"ca.*"} |= "apple""#, vec!["added apple"]),
        (r#"{service_name=~"ca"} |= "apple""#, vec![]),
        (r#"{service_name=~".+"} |= "apple" or "stock""#, vec!["added apple", "error: no stock"]),
        (r#"{service_name="cart"} != "apple" or "nothing""#, vec!["error: no stock"]),
        (r#"{service_name="cart"} |~ "^added""#, vec!["added apple"]),
        (r#"{service_name="cart"} !~ "st.ck""#, vec!["added apple"]),
        (r#"{service_name="cart"} |> "<_>: no <_>""#, vec!["error: no stock"]),
        (
            r#"{service_name="cart"} |> "added <_>" or "error<_>stock""#,
            vec!["added apple", "error: no stock"],
        ),
        (r#"{service_name="cart"} !> "<_>apple""#, vec!["error: no stock"]),
        (r#"{service_name="cart"} |> "<_>added apple""#, vec![]),
        (r#"{service_name="cart"} |> "<_> no""#, vec![]),
        (r#"{host_name="h1"}"#, vec![]),
    ] {
        assert_eq!(lines(&rows, text), expected, "{text}");
    }
}

#[test]
fn structured_metadata_is_filtered_after_the_selector() {
    let rows = shop();
    for (text, expected) in [
        (r#"{service_name="cart"} | user_id="7""#, vec!["added apple"]),
        (r#"{service_name="cart"} | user_id > 7"#, vec!["error: no stock"]),
        (r#"{service_name=~".+"} | host_name="h1" | detected_level="error""#, vec!["error: no stock"]),
        (r#"{service_name="cart"} | detected_level=~"inf.""#, vec!["added apple"]),
        (
            r#"{service_name="cart"} | user_id="7" or detected_level="error""#,
            vec!["added apple", "error: no stock"],
        ),
        (r#"{service_name="cart"} | missing!="x""#, vec!["added apple", "error: no stock"]),
        (r#"{service_name="cart"} | missing > 5"#, vec![]),
    ] {
        assert_eq!(lines(&rows, text), expected, "{text}");
    }
}

#[test]
fn json_fields_become_labels_with_nested_names_joined() {
    let found = entries(&shop(), r#"{service_name="pay"} | json | status >= 500 and took > 1s"#);
    assert_eq!(found.len(), 1);
    let parsed: Vec<_> =
        found[0].parsed.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    assert_eq!(parsed, [("status", "500"), ("took", "1.5s"), ("user_name", "bob")]);
    let found =
        entries(&shop(), r#"{service_name="pay"} | json first="tags[0]", who="user.name" | who="eve""#);
    assert_eq!(found[0].parsed.get("first").map(String::as_str), Some("a"));
    let found = entries(&shop(), r#"{service_name="cart"} | json"#);
    assert_eq!(found[0].parsed.get("__error__").map(String::as_str), Some("JSONParserErr"));
    assert!(lines(&shop(), r#"{service_name="cart"} | json | __error__="""#).is_empty());
}

#[test]
fn logfmt_pattern_and_regexp_extract_labels() {
    let rows = shop();
    for (text, name, value) in [
        (r#"{service_name="ship"} | logfmt | size > 9KB"#, "path", "/a b"),
        (r#"{service_name="ship"} | logfmt p="path" | took >= 3s or p="/a b""#, "p", "/a b"),
        (r#"{service_name="ship"} | pattern "method=<m> path=<_> took=<t> <_>""#, "m", "GET"),
        (r#"{service_name="ship"} | regexp "took=(?P<n>\\d+)s" | n=3"#, "n", "3"),
        (r#"{service_name="ship"} | logfmt | label_format verb=method"#, "verb", "GET"),
        (r#"{service_name="ship"} | logfmt | label_format x="{{.method}}-{{.took}}""#, "x", "GET-3s"),
    ] {
        let found = entries(&rows, text);
        assert_eq!(found.len(), 1, "{text}");
        assert_eq!(found[0].parsed.get(name).map(String::as_str), Some(value), "{text}");
    }
    assert_eq!(lines(&rows, r#"{service_name="ship"} | logfmt | line_format "{{.method}}""#), ["GET"]);
    let kept = entries(&rows, r#"{service_name="ship"} | logfmt | keep method"#);
    assert_eq!((kept[0].parsed.len(), kept[0].metadata.len(), kept[0].stream.len()), (1, 0, 0));
}

#[test]
fn parsed_label_colliding_with_a_stream_label_gets_a_suffix() {
    let rows = [row("cart", 1, r#"{"service_name":"other"}"#, &[])];
    let found = entries(&rows, r#"{service_name="cart"} | json"#);
    assert_eq!(found[0].stream.get("service_name").map(String::as_str), Some("cart"));
    assert_eq!(found[0].parsed.get("service_name_extracted").map(String::as_str), Some("other"));
}

#[test]
fn record_rendering_matches_loki() {
    let nested: Attributes = [("inner.key", "v")].into_iter().collect();
    let resource = Resource {
        attributes: [("k8s.pod.name", "p-1"), ("deployment.environment.name", "prod"), ("os", "linux")]
            .into_iter()
            .collect(),
        ..Resource::default()
    };
    let scope = Scope { name: "lib".into(), version: "1.2".into(), ..Scope::default() };
    let record = LogRecord {
        observed_time_unix_nano: 5 * SECOND,
        severity_number: 13,
        severity_text: "Warning".into(),
        body: AnyValue::KeyValues([("msg", "hi")].into_iter().collect()),
        attributes: Attributes(vec![("http".into(), AnyValue::KeyValues(nested))]),
        flags: 1,
        trace_id: [0xab; 16],
        span_id: [0xcd; 8],
        ..LogRecord::default()
    };
    let found =
        entries(&[row_of(resource, scope, record, 1)], r#"{service_name="unknown_service"}"#).remove(0);
    assert_eq!((found.time_unix_nano, found.line.as_str()), (5 * SECOND, r#"{"msg":"hi"}"#));
    let show = |labels: &Labels| {
        labels.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        show(&found.stream),
        "deployment_environment_name=prod k8s_pod_name=p-1 service_name=unknown_service"
    );
    let trace_id = "ab".repeat(16);
    assert_eq!(
        show(&found.metadata),
        format!(
            "detected_level=warn flags=1 http_inner_key=v observed_timestamp=5000000000 os=linux scope_name=lib \
             scope_version=1.2 severity_number=13 severity_text=Warning span_id=cdcdcdcdcdcdcdcd trace_id={trace_id}"
        )
    );
}

#[test]
fn limit_respects_the_direction() {
    let rows: Vec<_> = (1..=20).map(|second| row("cart", second, &second.to_string(), &[])).collect();
    for (direction, expected) in
        [(Direction::Forward, ["1", "2", "3"]), (Direction::Backward, ["20", "19", "18"])]
    {
        let parameters = QueryParameters { limit: 3, direction, ..range(0, 100, 1) };
        let result = run_over(4, &rows, r#"{service_name="cart"}"#, parameters, &Limits::default());
        let Ok(QueryResult::Entries(entries)) = result else { panic!("{result:?}") };
        let lines: Vec<_> = entries.iter().map(|entry| entry.line.as_str()).collect();
        assert_eq!(lines, expected);
    }
}

#[test]
fn lines_with_equal_timestamps_keep_their_send_order() {
    // Ordered by observed time rather than request id, then by ordinal.
    let sent = [(9, 0, 5), (9, 1, 5), (9, 2, 6), (2, 0, 7), (2, 1, 7), (5, 0, 8)];
    let rows = sent.iter().enumerate().map(|(n, (request, ordinal, observed))| {
        let mut row = row("cart", 1, &n.to_string(), &[]);
        row.record.observed_time_unix_nano = *observed;
        LogRow { request: RequestId(*request), ordinal: *ordinal, ..row }
    });
    let rows: Vec<_> = rows.collect();
    for (direction, limit, expected) in [
        (Direction::Forward, 100, "012345"),
        (Direction::Backward, 100, "543210"),
        (Direction::Forward, 4, "0123"),
        (Direction::Backward, 2, "54"),
    ] {
        for leaves in [1, 2, 3] {
            let parameters = QueryParameters { limit, direction, ..range(0, 100, 1) };
            let result = run_over(leaves, &rows, r#"{service_name="cart"}"#, parameters, &Limits::default());
            let Ok(QueryResult::Entries(entries)) = result else { panic!("{result:?}") };
            let lines: String = entries.into_iter().map(|entry| entry.line).collect();
            assert_eq!(lines, expected, "{direction:?} {limit} {leaves}");
        }
    }
}

#[test]
fn log_times_include_the_start_and_exclude_the_end() {
    let rows: Vec<_> = (1..=5).map(|second| row("cart", second, &second.to_string(), &[])).collect();
    let result = run_over(1, &rows, r#"{service_name="cart"}"#, range(2, 4, 1), &Limits::default());
    let Ok(QueryResult::Entries(entries)) = result else { panic!("{result:?}") };
    assert_eq!(entries.iter().map(|entry| entry.line.as_str()).collect::<Vec<_>>(), ["2", "3"]);
}

#[test]
fn packed_and_coloured_lines_are_restored() {
    let rows =
        [row("a", 1, r#"{"_entry":"the line","pod":"p"}"#, &[]), row("b", 2, "\u{1b}[31mred\u{1b}[0m", &[])];
    let found = entries(&rows, r#"{service_name="a"} | unpack | pod="p""#);
    assert_eq!(found[0].line, "the line");
    assert_eq!(lines(&rows, r#"{service_name="b"} | decolorize"#), ["red"]);
}

#[test]
fn limits_are_named() {
    let rows: Vec<_> = (1..=5).map(|n| row("cart", n, "x", &[("n", &n.to_string())])).collect();
    let all = Limits::default();
    let every_nanosecond = QueryTime::Range { start_unix_nano: 0, end_unix_nano: u64::MAX, step_nanos: 1 };
    for (text, parameters, limits, words) in [
        (r#"{a="b"}"#, QueryParameters { limit: 5001, ..range(0, 9, 1) }, all.clone(), "max entries limit"),
        (r#"rate({a="b"}[1m])"#, range(0, 100_000, 1), all.clone(), "maximum resolution"),
        (
            r#"rate({a="b"}[1m])"#,
            QueryParameters { kind: every_nanosecond, ..instant(0) },
            all.clone(),
            "maximum resolution",
        ),
        (
            r#"rate({service_name="cart"}[1m])"#,
            instant(9),
            Limits { series_max: 3, ..all.clone() },
            "maximum number of series (3)",
        ),
        (
            r#"rate({service_name="cart"}[1m])"#,
            range(0, 99, 1),
            Limits { samples_max: 20, ..all },
            "limit of 20 samples",
        ),
    ] {
        let found = error(&rows, text, parameters, &limits);
        assert_eq!(found.kind, QueryErrorKind::Limit, "{text}: {found}");
        assert!(found.message.contains(words), "{text}: {found}");
    }
}

#[test]
fn a_log_query_as_an_instant_query_is_refused() {
    let found = error(&[], r#"{a="b"}"#, instant(1), &Limits::default());
    assert!(found.message.contains("not supported as an instant query"), "{found}");
}

proptest! {
    /// A log query's result does not depend on how the rows are distributed over storage nodes.
    #[test]
    fn result_is_independent_of_row_distribution(
        times in proptest::collection::vec(0_u64..6, 0..30), limit in 1_usize..12, forward: bool, leaves in 2_u32..5,
    ) {
        let rows: Vec<_> = times.iter().enumerate().map(|(n, second)| {
            LogRow { request: RequestId(n as u128 * 7 % 31), ..row("cart", *second, &n.to_string(), &[]) }
        }).collect();
        let direction = if forward { Direction::Forward } else { Direction::Backward };
        let parameters = QueryParameters { limit, direction, ..range(0, 100, 1) };
        let ask = |leaves| run_over(leaves, &rows, r#"{service_name="cart"}"#, parameters, &Limits::default());
        let Ok(QueryResult::Entries(one)) = ask(1) else { panic!("no entries") };
        let Ok(QueryResult::Entries(many)) = ask(leaves) else { panic!("no entries") };
        prop_assert_eq!(&one, &many);
        let mut expected: Vec<_> = rows.iter().collect();
        expected.sort_by_key(|row| (row.record.time_unix_nano, row.request));
        if !forward {
            expected.reverse();
        }
        let found: Vec<_> = one.iter().map(|entry| entry.line.as_str()).collect();
        let expected: Vec<_> = expected.iter().take(limit).map(|row| super::view::line(&row.record.body)).collect();
        prop_assert_eq!(found, expected);
    }
}

#[test]
fn parsed_field_does_not_replace_an_attribute() {
    let rows = [row("cart", 1, r#"{"user":"line","n":5}"#, &[("user", "attribute"), ("n", "7")])];
    let found = entries(&rows, r#"{service_name="cart"} | json"#).remove(0);
    assert_eq!(found.metadata["user"], "attribute");
    assert_eq!(found.parsed["user_extracted"], "line");
    for (text, labels) in [
        (r#"sum by (user) (count_over_time({service_name="cart"} | json [1m]))"#, "user=attribute"),
        (
            r#"sum by (user_extracted) (count_over_time({service_name="cart"} | json [1m]))"#,
            "user_extracted=line",
        ),
        (
            r#"sum by (user) (count_over_time({service_name="cart"} | json | n_extracted=5 [1m]))"#,
            "user=attribute",
        ),
    ] {
        assert_eq!(vector(&rows, text, 9), [(labels.to_owned(), 1.0)], "{text}");
    }
    assert_eq!(
        vector(&rows, r#"sum(sum_over_time({service_name="cart"} | json | unwrap n [1m]))"#, 9)[0].1,
        7.0
    );
}

#[test]
fn no_attribute_hides_another() {
    let attributes =
        [("user.id", "dot"), ("user_id", "plain"), ("user-id", "dash"), ("地域", "東京"), ("都市", "大阪")];
    let rows = [row("cart", 1, "x", &attributes)];
    let found = entries(&rows, r#"{service_name="cart"} | 地域="東京" | 都市=~"大.""#).remove(0).metadata;
    assert_eq!((found["user_id"].as_str(), found["user_id_extracted"].as_str()), ("plain", "dot"));
    assert_eq!(found["user_id_extracted_extracted"], "dash");
    let text = r#"sum by (都市, user_id_extracted) (count_over_time({service_name="cart"}[1m]))"#;
    assert_eq!(vector(&rows, text, 9), [("user_id_extracted=dot,都市=大阪".to_owned(), 1.0)]);
}

#[test]
fn label_format_goes_from_left_to_right() {
    let rows = [row("cart", 1, "method=GET path=/x", &[])];
    for (format, labels) in [
        (r#"a=method, b="{{.a}}-{{.method}}""#, "a=GET b=GET- path=/x"),
        ("method=path, path=method", "path=/x"),
        ("a=missing, b=path", "b=/x method=GET"),
    ] {
        let text = format!(r#"{{service_name="cart"}} | logfmt | label_format {format}"#);
        let found = entries(&rows, &text).remove(0).parsed;
        let found: Vec<_> = found.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found.join(" "), labels, "{format}");
    }
}

#[test]
fn failed_template_keeps_the_line_and_sets_an_error() {
    let rows = [row("cart", 1, "status=200", &[])];
    let found =
        entries(&rows, r#"{service_name="cart"} | logfmt | line_format "{{ fromJson .status | len }}""#);
    assert_eq!(
        (found[0].line.as_str(), found[0].parsed["__error__"].as_str()),
        ("status=200", "TemplateFormatErr")
    );
}

#[test]
fn addresses_are_filtered_in_lines_and_labels() {
    let rows = [
        row("cart", 1, "addr=10.1.2.3", &[]),
        row("cart", 2, "addr=192.168.4.5:80", &[]),
        row("cart", 3, "none", &[]),
    ];
    for (filter, expected) in [
        (r#"|= ip("10.0.0.0/8")"#, vec!["addr=10.1.2.3"]),
        (r#"!= ip("10.0.0.0/8")"#, vec!["addr=192.168.4.5:80", "none"]),
        (
            r#"|= ip("10.0.0.0/8") or ip("192.168.4.1-192.168.4.9")"#,
            vec!["addr=10.1.2.3", "addr=192.168.4.5:80"],
        ),
        (r#"| logfmt | addr=ip("10.1.2.3")"#, vec!["addr=10.1.2.3"]),
        (r#"| logfmt | addr!=ip("10.1.2.3")"#, vec!["addr=192.168.4.5:80"]),
    ] {
        assert_eq!(lines(&rows, &format!(r#"{{service_name="cart"}} {filter}"#)), expected, "{filter}");
    }
    let found = error(&rows, r#"{a="b"} |= ip("10.0")"#, range(0, 9, 1), &Limits::default());
    assert!(found.message.contains("not a valid IP address"), "{found}");
}

#[test]
fn empty_regex_matches_all_and_space_means_and() {
    let rows = [
        row("cart", 1, "code=205 level=info", &[]),
        row("cart", 2, "code=209", &[]),
        row("cart", 3, "text", &[]),
    ];
    for (filter, count) in
        [(r#"level=~"""#, 3), ("code>=205 code<208", 1), (r#"code>=205 (code<208 or code>208)"#, 2)]
    {
        let text = format!(r#"{{service_name="cart"}} | logfmt | {filter}"#);
        assert_eq!(lines(&rows, &text).len(), count, "{filter}");
    }
    assert!(lines(&rows, r#"({service_name="cart"} |= "text")"#) == ["text"]);
}
