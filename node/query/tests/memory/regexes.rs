//! Tests the limit on the regular expressions of a query, which exist before its memory budget.

use oteld_query::{Limits, QueryError, QueryErrorKind, logql, promql, traceql};

/// Parses a query with `count` copies of a pattern in each language.
fn parse_all(pattern: &str, count: usize) -> [Result<(), QueryError>; 4] {
    let limits = Limits::default();
    let length_max = limits.query_length_max;
    let matchers = vec![format!("a=~`{pattern}`"); count].join(",");
    let filters = format!("|~ `{pattern}`").repeat(count);
    let plan = |text: &str| {
        let kind = logql::QueryTime::Range { start_unix_nano: 0, end_unix_nano: 1, step_nanos: 1 };
        logql::plan(
            text,
            logql::QueryParameters { kind, limit: 1, direction: logql::Direction::Backward },
            &limits,
        )
    };
    let conditions = vec![format!("name =~ `{pattern}`"); count].join(" || ");
    [
        promql::parse_selector(&format!("{{{matchers}}}"), &limits).map(drop),
        plan(&format!("{{{matchers}}}")).map(drop),
        plan(&format!("{{a=`b`}} {filters}")).map(drop),
        traceql::parse(&format!("{{ {conditions} }}"), length_max).map(drop),
    ]
}

#[test]
fn regular_expressions_of_a_query_have_a_total_size() {
    for parsed in parse_all(r"\pL{10}", 60) {
        let error = parsed.unwrap_err();
        assert!(error.message.contains("compile to more than 16 MiB"), "{error}");
        assert!(matches!(error.kind, QueryErrorKind::Limit | QueryErrorKind::BadQuery));
    }
    // The next queries of the thread start from zero.
    for (pattern, count) in [(r"\pL{10}", 2), ("[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{12}", 50)] {
        parse_all(pattern, count).into_iter().for_each(Result::unwrap);
    }
}

#[test]
fn long_queries_are_parsed_or_refused_within_the_stack() {
    let pods = Vec::from_iter((0..1000).map(|number| format!("checkout-7d9f8b6c5d-{number:05}"))).join("|");
    for pattern in [format!("({pods})"), format!("({pods}):[0-9]+")] {
        parse_all(&pattern, 1).into_iter().for_each(Result::unwrap);
    }
    let nested = format!("{}a{}", "(".repeat(100_000), ")".repeat(100_000));
    assert!(parse_all(&nested, 1).iter().all(Result::is_err));

    let limits = Limits::default();
    let length_max = limits.query_length_max;
    for part in ["(", "-", "!", "1+", "sum("] {
        let text = part.repeat(length_max / part.len() - 1);
        assert!(promql::Plan::instant(&text, 0, 1, &limits).is_err(), "{part}");
        assert!(logql::parse(&text, length_max).is_err(), "{part}");
        assert!(traceql::parse(&format!("{{{text}"), length_max).is_err(), "{part}");
    }
}
