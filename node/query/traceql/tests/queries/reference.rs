//! Tests of trace queries on the reference scan: matching, result order and limits.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{
    AnyValue, Attributes, Resource, Rows, Scope, Shard, Span, SpanEvent, SpanRow, Stream, Tenant,
};
use oteld_columnar::scan::{RowSet, ScanBudget};
use oteld_query_foundation::text::value_text;
use oteld_query_foundation::{LeafContext, Limits, QueryError, QueryErrorKind};
use oteld_query_testing::Leaf;
use oteld_traceql::ast::{AttributeScope, Spanset};
use oteld_traceql::metrics::Intervals;
use oteld_traceql::parser::parse_field;
use oteld_traceql::{
    MetricsExecution, MetricsRound, Name, NamesOf, NamesRequest, SearchReply, SearchRequest, TracesRequest,
    ValueKind, by_id, metrics, names, parse, parse_metrics, search, series,
};
use proptest::prelude::*;

const SECOND: u64 = 1_000_000_000;
const EVER: Range<u64> = 0..u64::MAX;

fn stream(service: &str) -> Arc<Stream> {
    let resource = Resource {
        attributes: [("service.name", service), ("zone", "z1")].into_iter().collect(),
        ..Resource::default()
    };
    let scope = Scope { name: "lib".into(), version: "1.2".into(), ..Scope::default() };
    let id = stream_id(&Tenant::default(), &resource, &scope);
    Arc::new(Stream { id, resource: Arc::new(resource), scope: Arc::new(scope) })
}

/// Builds a span of trace `trace` that runs during `seconds`.
fn span(trace: u8, id: u8, parent: u8, service: &str, name: &str, seconds: Range<u64>) -> SpanRow {
    let span = Span {
        trace_id: [trace; 16],
        span_id: [id; 8],
        parent_span_id: [parent; 8],
        name: name.into(),
        kind: 2,
        start_time_unix_nano: seconds.start * SECOND,
        end_time_unix_nano: seconds.end * SECOND,
        ..Span::default()
    };
    SpanRow { stream: stream(service), span }
}

fn with(mut row: SpanRow, attributes: Vec<(&str, AnyValue)>) -> SpanRow {
    row.span.attributes = attributes.into_iter().collect();
    row
}

/// Builds three traces: 1 is `GET /` (10 s to 14 s) with a failed database query, 2 is `POST /buy` (20 s to
/// 21 s), and 3 is an orphan span whose parent is not stored (30 s to 31 s).
fn shop() -> RowSet {
    let mut query = with(
        span(1, 2, 1, "db", "SELECT", 11..13),
        vec![("db.rows", AnyValue::Int(7)), ("tags", AnyValue::Array(vec!["a".into(), "b".into()]))],
    );
    query.span.status_code = 2;
    query.span.status_message = "timeout".into();
    query.span.kind = 3;
    query.span.events = vec![SpanEvent {
        name: "exception".into(),
        attributes: [("exception.type", "Timeout")].into_iter().collect(),
        ..SpanEvent::default()
    }];
    let rows = vec![
        with(span(1, 1, 0, "shop", "GET /", 10..14), vec![("http.status_code", AnyValue::Int(200))]),
        query,
        with(
            span(2, 1, 0, "shop", "POST /buy", 20..21),
            vec![("http.status_code", AnyValue::Int(503)), ("ratio", AnyValue::Double(0.5))],
        ),
        with(span(3, 1, 9, "mail", "send", 30..31), vec![("urgent", AnyValue::Bool(true))]),
    ];
    row_set(rows)
}

fn row_set(rows: Vec<SpanRow>) -> RowSet {
    let mut set = RowSet::default();
    for row in rows {
        let shard = Shard(u32::from(row.span.trace_id[0] % 2));
        set.add(&Tenant::default(), shard, Rows::Traces(vec![row]));
    }
    set
}

fn run_leaf_with<Q, R>(
    leaf: Leaf<Q, R>,
    rows: &RowSet,
    request: &Q,
    budget: &ScanBudget,
    shards: &[u32],
) -> Result<R, QueryError> {
    let context = LeafContext {
        scan: rows,
        tenant: Tenant::default(),
        shards: Arc::new(shards.iter().copied().map(Shard).collect()),
        budget,
        limits: &Limits::default(),
    };
    leaf(&context, request)
}

fn run_leaf<Q, R>(leaf: Leaf<Q, R>, rows: &RowSet, request: &Q) -> Result<R, QueryError> {
    run_leaf_with(leaf, rows, request, &ScanBudget::unlimited(), &[0, 1])
}

fn request(query: &str) -> SearchRequest {
    SearchRequest {
        query: parse(query, 16_384).unwrap(),
        time_unix_nano: EVER,
        trace_duration_nanos: (0, u64::MAX),
        limit: 20,
        spans_per_trace: 3,
    }
}

fn search(rows: &RowSet, request: SearchRequest) -> SearchReply {
    let limit = request.limit;
    let reply = run_leaf(search::leaf, rows, &request).unwrap();
    search::merge(vec![reply], limit)
}

fn found(rows: &RowSet, request: SearchRequest) -> Vec<u8> {
    search(rows, request).traces.iter().map(|trace| trace.trace_id[0]).collect()
}

#[test]
fn queries_find_the_traces_that_match() {
    let table: [(&str, &[u8]); 42] = [
        ("{}", &[3, 2, 1]),
        (r#"{ name = "GET /" }"#, &[1]),
        (r#"{ name =~ "GET|POST.*" }"#, &[2]),
        (r#"{ name !~ "GET.*|SELECT" }"#, &[3, 2]),
        ("{ status = error }", &[1]),
        ("{ kind = client }", &[1]),
        (r#"{ statusMessage = "timeout" }"#, &[1]),
        ("{ duration >= 2s }", &[1]),
        ("{ duration < 2s }", &[3, 2]),
        ("{ traceDuration > 3s }", &[1]),
        (r#"{ rootName = "POST /buy" }"#, &[2]),
        (r#"{ rootServiceName = "shop" }"#, &[2, 1]),
        (r#"{ rootServiceName != "shop" }"#, &[3]),
        ("{ nestedSetParent < 0 }", &[2, 1]),
        (r#"{ resource.service.name = "db" }"#, &[1]),
        (r#"{ .service.name = "db" }"#, &[1]),
        (r#"{ span.service.name = "db" }"#, &[]),
        ("{ .http.status_code >= 500 }", &[2]),
        ("{ .http.status_code = 200 }", &[1]),
        ("{ .http.status_code != 200 }", &[2]),
        (r#"{ .http.status_code = "200" }"#, &[]),
        ("{ .http.status_code = 200.0 }", &[1]),
        ("{ .ratio < 1 }", &[2]),
        ("{ .urgent }", &[3]),
        ("{ !.urgent }", &[]),
        ("{ !(.urgent = true) }", &[2, 1]),
        ("{ .db.rows != nil }", &[1]),
        ("{ .db.rows = nil }", &[3, 2, 1]),
        (r#"{ .tags = "b" }"#, &[1]),
        (r#"{ .tags != "b" }"#, &[]),
        (r#"{ .tags != "c" }"#, &[1]),
        (r#"{ event:name = "exception" }"#, &[1]),
        (r#"{ event.exception.type =~ "Time.*" }"#, &[1]),
        (r#"{ instrumentation:name = "lib" }"#, &[3, 2, 1]),
        (r#"{ span:id = "0202020202020202" }"#, &[1]),
        (r#"{ trace:id = "02020202020202020202020202020202" }"#, &[2]),
        (r#"{ status = error && resource.service.name = "shop" }"#, &[]),
        (r#"{ status = error } && { resource.service.name = "shop" }"#, &[1]),
        ("{ status = error } || { .urgent }", &[3, 1]),
        (r#"{ (status = error || .urgent) && kind = server }"#, &[3]),
        ("{ true }", &[3, 2, 1]),
        ("{ false }", &[]),
    ];
    let rows = shop();
    for (query, traces) in table {
        assert_eq!(found(&rows, request(query)), traces, "{query}");
    }
}

#[test]
fn summary_covers_the_whole_trace_and_the_queried_fields() {
    let reply = search(&shop(), request("{ status = error && span.db.rows > 1 && .zone != nil }"));
    assert_eq!(reply.traces.len(), 1);
    let trace = &reply.traces[0];
    let root = trace.root.as_ref().unwrap();
    assert_eq!((root.service_name.as_str(), root.name.as_str()), ("shop", "GET /"));
    assert_eq!((trace.start_unix_nano, trace.duration_nanos), (10 * SECOND, 4 * SECOND));
    assert_eq!((trace.matched, trace.spans.len()), (1, 1));
    let span = &trace.spans[0];
    assert_eq!((span.span_id, span.name.as_str()), ([2; 8], "SELECT"));
    assert_eq!((span.start_unix_nano, span.duration_nanos), (11 * SECOND, 2 * SECOND));
    let mut shown = span.attributes.clone();
    shown.sort_by(|a, b| a.0.cmp(&b.0));
    assert_eq!(
        shown,
        [
            ("db.rows".to_owned(), AnyValue::Int(7)),
            ("status".to_owned(), AnyValue::from("error")),
            ("zone".to_owned(), AnyValue::from("z1")),
        ]
    );
}

#[test]
fn missing_root_span_is_reported() {
    let reply = search(&shop(), request("{ .urgent }"));
    assert_eq!(reply.traces[0].root, None);
}

#[test]
fn trace_crossing_range_boundary_is_evaluated_whole() {
    let rows = shop();
    let within = |query: &str, seconds: Range<u64>| SearchRequest {
        time_unix_nano: seconds.start * SECOND..seconds.end * SECOND,
        ..request(query)
    };
    // Only the child span of trace 1 starts in range, but the condition refers to its root.
    assert_eq!(found(&rows, within(r#"{ rootName = "GET /" }"#, 11..12)), [1]);
    assert_eq!(found(&rows, within("{ traceDuration = 4s }", 11..12)), [1]);
    assert_eq!(found(&rows, within(r#"{ status = error } && { name = "GET /" }"#, 11..12)), [1]);
    // Only the root is in range, and it does not match by itself.
    assert_eq!(found(&rows, within(r#"{ name = "SELECT" }"#, 10..11)), [0_u8; 0]);
    assert_eq!(found(&rows, within("{}", 10..20)), [1]);
    // No span starts in range, but the root is still running.
    assert_eq!(found(&rows, within("{}", 14..15)), [1]);
    assert_eq!(found(&rows, within("{}", 15..20)), [0_u8; 0]);
    assert_eq!(found(&rows, within("{}", 20..31)), [3, 2]);
    let reply = search(&rows, within("{}", 11..12));
    assert_eq!((reply.traces[0].start_unix_nano, reply.traces[0].matched), (10 * SECOND, 2));
}

#[test]
fn durations_bound_the_whole_trace() {
    let rows = shop();
    let bounded = |bounds| SearchRequest { trace_duration_nanos: bounds, ..request("{}") };
    assert_eq!(found(&rows, bounded((2 * SECOND, u64::MAX))), [1]);
    assert_eq!(found(&rows, bounded((0, SECOND))), [3, 2]);
    assert_eq!(found(&rows, bounded((4 * SECOND, 4 * SECOND))), [1]);
}

#[test]
fn the_newest_traces_within_the_limit_are_found() {
    let rows = shop();
    let limited = |limit| SearchRequest { limit, ..request("{}") };
    assert_eq!(found(&rows, limited(2)), [3, 2]);
    assert_eq!(search(&rows, limited(1)).inspected_traces, 1);
    assert_eq!(found(&rows, limited(0)), [0_u8; 0]);
    let error = run_leaf(search::leaf, &rows, &limited(1_000_000)).unwrap_err();
    assert_eq!(error.kind, QueryErrorKind::Limit);
    assert!(error.message.contains("entries_max"), "{error}");
}

#[test]
fn join_finds_newest_matches_at_any_selectivity() {
    // One trace in `period` has a `b` span; every other one of these, and all remaining traces, have an `a` span.
    // The periods make the join fetch by id, restrict the scan, and abandon its lookups.
    for period in [100, 10, 2] {
        let mut rows = Vec::new();
        for trace in 1..10_000_u64 {
            let has_b = trace % period == 0;
            let names = [Some("root"), (trace % (2 * period) != 0).then_some("a"), has_b.then_some("b")];
            for (id, name) in (1..).zip(names).filter_map(|(id, name)| Some((id, name?))) {
                let mut row = span(0, id, u8::from(id > 1), "shop", name, trace..trace + 1);
                row.span.trace_id = u128::from(trace).to_be_bytes();
                rows.push(row);
            }
        }
        let reply = search(&row_set(rows), request(r#"{ name = "a" } && { name = "b" }"#));
        let found: Vec<u64> =
            reply.traces.iter().map(|trace| u128::from_be_bytes(trace.trace_id) as u64).collect();
        let expected = (1..10_000).rev().filter(|trace| trace % (2 * period) == period).take(20);
        assert_eq!(found, expected.collect::<Vec<_>>(), "period {period}");
    }
}

#[test]
fn timestamp_ties_are_broken_by_trace_id() {
    let row = |trace| span(trace, 1, 0, "s", "n", 5..6);
    let expected = vec![1, 2];
    for order in [[1, 2, 3], [3, 2, 1], [2, 3, 1]] {
        let rows = row_set(order.map(row).to_vec());
        assert_eq!(found(&rows, SearchRequest { limit: 2, ..request("{}") }), expected);
    }
}

#[test]
fn merged_leaves_equal_a_single_leaf() {
    let rows = shop();
    let whole = search(&rows, request("{}"));
    let part = |shard| {
        let request = request("{}");
        run_leaf_with(search::leaf, &rows, &request, &ScanBudget::unlimited(), &[shard]).unwrap()
    };
    assert_eq!(search::merge(vec![part(0), part(1)], 20), whole);
    assert_eq!(search::merge(vec![part(1), part(0)], 1).traces, whole.traces[..1]);
}

#[test]
fn trace_split_across_leaves_is_found_once() {
    let whole = vec![span(1, 1, 0, "shop", "root", 10..50), span(1, 2, 1, "shop", "child", 60..90)];
    let leaf = |spans: &[SpanRow]| {
        let request = request("{}");
        run_leaf(search::leaf, &row_set(spans.to_vec()), &request).unwrap()
    };
    let expected = search(&row_set(whole.clone()), request("{}")).traces;
    for (one, other) in [(0, 1), (1, 0)] {
        let parts = vec![leaf(&whole[one..=one]), leaf(&whole[other..=other])];
        let traces = search::merge(parts, 20).traces;
        assert_eq!(traces.len(), 1);
        let found = &traces[0];
        let whole = &expected[0];
        assert_eq!(
            (found.start_unix_nano, found.duration_nanos),
            (whole.start_unix_nano, whole.duration_nanos)
        );
        assert_eq!((&found.root, found.matched), (&whole.root, 2));
    }
}

#[test]
fn span_limit_keeps_the_earliest_spans() {
    let spans = (1..=9).map(|id| span(1, id, u8::from(id > 1), "s", "n", u64::from(id)..10)).collect();
    let reply = search(&row_set(spans), SearchRequest { spans_per_trace: 2, ..request("{}") });
    let ids: Vec<u8> = reply.traces[0].spans.iter().map(|span| span.span_id[0]).collect();
    assert_eq!((reply.traces[0].matched, ids), (9, vec![1, 2]));
}

#[test]
fn a_cancelled_query_stops() {
    let budget = ScanBudget::unlimited();
    let spans = shop();
    let traces = TracesRequest { trace_ids: [[1; 16]].into(), time_unix_nano: EVER };
    let names = NamesRequest { of: NamesOf::Operations { service: "shop".into() }, time_unix_nano: EVER };
    let cancellation = oteld_env::Cancellation::default();
    cancellation.cancel();
    assert!(
        cancellation.run(|| run_leaf_with(search::leaf, &spans, &request("{}"), &budget, &[0, 1])).is_none()
    );
    assert!(cancellation.run(|| run_leaf_with(by_id::leaf, &spans, &traces, &budget, &[0, 1])).is_none());
    assert!(cancellation.run(|| run_leaf_with(names::leaf, &spans, &names, &budget, &[0, 1])).is_none());
}

#[test]
fn traces_round_trip() {
    let rows = shop();
    let get = |time: Range<u64>, shard| {
        let request =
            TracesRequest { trace_ids: BTreeSet::from([[1; 16], [3; 16], [77; 16]]), time_unix_nano: time };
        run_leaf_with(by_id::leaf, &rows, &request, &ScanBudget::unlimited(), shard).unwrap()
    };
    // Round-trip the reply through serde, as the transport does.
    let reply = serde_json::to_string(&get(EVER, &[0, 1])).unwrap();
    let reply = serde_json::from_str(&reply).unwrap();
    let traces = by_id::merge(vec![reply, get(EVER, &[1])]).unwrap();
    let names = |id: u8| traces[&[id; 16]].iter().map(|row| &*row.span.name).collect::<Vec<_>>();
    assert_eq!(traces.keys().map(|id| id[0]).collect::<Vec<_>>(), [1, 3]);
    assert_eq!(names(1), ["GET /", "SELECT"]);
    let query = &traces[&[1; 16]][1];
    assert_eq!(query.span.events[0].attributes.get_str("exception.type"), Some("Timeout"));
    assert_eq!(*query.stream, *stream("db"));

    let traces = by_id::merge(vec![get(9 * SECOND..11 * SECOND, &[0, 1])]).unwrap();
    assert_eq!(traces[&[1; 16]].len(), 1);
}

fn names_of(of: NamesOf) -> Vec<Name> {
    let request = NamesRequest { of, time_unix_nano: EVER };
    let reply = run_leaf(names::leaf, &shop(), &request).unwrap();
    assert_eq!(reply.incomplete, None);
    names::merge(vec![reply], usize::MAX).names.into_iter().collect()
}

#[test]
fn services_and_operations_are_listed() {
    let services = ["db", "mail", "shop"].map(|name| Name::Service(name.into()));
    assert_eq!(names_of(NamesOf::Services), services);
    let operations = ["GET /", "POST /buy"].map(|name| Name::Operation { name: name.into(), kind: 2 });
    assert_eq!(names_of(NamesOf::Operations { service: "shop".into() }), operations);
    assert_eq!(names_of(NamesOf::Operations { service: "missing".into() }), []);
}

#[test]
fn structural_operators_and_stages_evaluate_whole_traces() {
    let rows = shop();
    let within = |query: &str| SearchRequest { time_unix_nano: 11 * SECOND..12 * SECOND, ..request(query) };
    let table: [(&str, &[u8]); 6] = [
        (r#"{ name = "GET /" } > { status = error }"#, &[1]),
        (r#"{ status = error } > { name = "GET /" }"#, &[]),
        (r#"{ status = error } !> { name = "GET /" }"#, &[1]),
        ("{} | count() = 2", &[1]),
        ("{} | by(resource.service.name) | count() = 2", &[]),
        ("{ span:childCount = 1 }", &[1]),
    ];
    for (query, traces) in table {
        assert_eq!(found(&rows, within(query)), traces, "{query}");
    }
}

#[test]
fn span_metrics_are_merged_across_leaves() {
    let rows = shop();
    let intervals = Intervals::aligned(5 * SECOND..35 * SECOND, 10 * SECOND, 100).unwrap();
    let series_of = |text: &str| {
        let query = parse_metrics(text, 1000).unwrap();
        let mut execution = MetricsExecution::new(query, intervals, 0);
        let Some(MetricsRound::Series(request)) = execution.request() else { unreachable!() };
        let budget = ScanBudget::unlimited();
        let part = |shard| run_leaf_with(metrics::leaf, &rows, &*request, &budget, &[shard]).unwrap();
        execution.receive_series(&[part(0), part(1)], &Limits::default(), &budget).unwrap();
        let found = execution.finish(&Limits::default(), &budget);
        let numbers = |one: series::Series| {
            let label = one.labels.first().map(|(_, value)| value_text(value).into_owned());
            (label.unwrap(), one.samples.into_values().collect::<Vec<f64>>())
        };
        found.unwrap().series.into_iter().map(numbers).collect::<Vec<_>>()
    };
    let of = |label: &str, numbers: &[f64]| (label.to_owned(), numbers.to_vec());
    assert_eq!(
        series_of("{} | count_over_time() by (resource.service.name)"),
        [of("db", &[0., 1., 0., 0.]), of("mail", &[0., 0., 1., 0.]), of("shop", &[1., 1., 0., 0.])]
    );
    assert_eq!(series_of("{} | rate()"), [of("rate", &[0.1, 0.2, 0.1, 0.])]);
    assert_eq!(series_of("{ status = error } | max_over_time(duration)"), [of("max_over_time", &[2.])]);
    let top = series_of("{} | count_over_time() by (resource.service.name) > 0 | topk(1)");
    assert_eq!(top, [of("db", &[1.]), of("mail", &[1.]), of("shop", &[1.])]);
}

#[test]
fn attribute_names_are_listed_by_scope() {
    let of = |scopes: &[AttributeScope]| {
        let names = names_of(NamesOf::Attributes { scopes: scopes.iter().copied().collect(), query: None });
        let key = |name| match name {
            Name::Attribute { scope, key } => (scope, key),
            other => panic!("{other:?}"),
        };
        names.into_iter().map(key).collect::<Vec<_>>()
    };
    let resource = ["service.name", "zone"].map(|key| (AttributeScope::Resource, key.to_owned()));
    assert_eq!(of(&[AttributeScope::Resource]), resource);
    let span = ["db.rows", "http.status_code", "ratio", "tags", "urgent"];
    assert_eq!(of(&[AttributeScope::Span]), span.map(|key| (AttributeScope::Span, key.to_owned())));
    assert_eq!(of(&[AttributeScope::Event]), [(AttributeScope::Event, "exception.type".to_owned())]);
}

#[test]
fn values_are_listed_with_their_kinds() {
    let of = |field: &str, query: &str| {
        let query = parse(query, 16_384).unwrap();
        let names = names_of(NamesOf::Values { field: parse_field(field), query });
        let text = |name| match name {
            Name::Value { kind, text } => (kind, text),
            other => panic!("{other:?}"),
        };
        names.into_iter().map(text).collect::<Vec<_>>()
    };
    let table = [
        ("resource.service.name", "{}", ValueKind::String, vec!["db", "mail", "shop"]),
        ("service.name", "{}", ValueKind::String, vec!["db", "mail", "shop"]),
        ("resource.service.name", "{ status = error }", ValueKind::String, vec!["db"]),
        ("span.http.status_code", "{}", ValueKind::Int, vec!["200", "503"]),
        ("ratio", "{}", ValueKind::Float, vec!["0.5"]),
        ("urgent", "{}", ValueKind::Bool, vec!["true"]),
        ("status", "{}", ValueKind::Keyword, vec!["error", "unset"]),
        ("rootName", "{}", ValueKind::String, vec!["", "GET /", "POST /buy"]),
        ("nothing", "{}", ValueKind::String, vec![]),
    ];
    for (field, query, kind, texts) in table {
        let expected: Vec<_> = texts.into_iter().map(|text| (kind, text.to_owned())).collect();
        assert_eq!(of(field, query), expected, "{field} in {query}");
    }
}

#[test]
fn excess_names_are_truncated_and_reported() {
    let attributes: Attributes = (0..names::NAMES_MAX + 5).map(|n| (format!("key-{n}"), 1_i64)).collect();
    let mut row = span(1, 1, 0, "s", "n", 1..2);
    row.span.attributes = attributes;
    let of = NamesOf::Attributes { scopes: [AttributeScope::Span].into(), query: None };
    let request = NamesRequest { of, time_unix_nano: EVER };
    let reply = run_leaf(names::leaf, &row_set(vec![row]), &request).unwrap();
    assert_eq!(reply.names.len(), names::NAMES_MAX);
    assert!(reply.incomplete.is_some());
    assert_eq!(names::merge(vec![reply], 3).names.len(), 3);
}

#[test]
fn text_conditions_cover_span_resource_and_events() {
    use oteld_traceql::ast::Expr;
    let rows = shop();
    let table: [(&str, &str, &[u8]); 5] = [
        ("http.status_code", "200", &[1]),
        ("zone", "z1", &[3, 2, 1]),
        ("exception.type", "Timeout", &[1]),
        ("tags", r#"["a","b"]"#, &[1]),
        ("urgent", "false", &[]),
    ];
    for (key, value, traces) in table {
        let query = Spanset::Filter(Expr::Text { key: key.into(), value: value.into() });
        assert_eq!(found(&rows, SearchRequest { query, ..request("{}") }), traces, "{key}");
    }
}

/// Generates a trace in which each span lies within its parent, so truncation by a time range is always
/// detectable.
fn nested_trace(trace: u8) -> impl Strategy<Value = Vec<SpanRow>> {
    let step = (0_u64..3, 0_u64..3, any::<bool>(), any::<bool>());
    (0_u64..40, prop::collection::vec(step, 1..5)).prop_map(move |(first, steps)| {
        let mut start = first;
        let mut end = first + 20;
        let mut rows = Vec::new();
        for (index, (later, earlier, a, b)) in steps.into_iter().enumerate() {
            (start, end) = (start + later, (end - earlier).max(start + later));
            let id = index as u8 + 1;
            let row = span(trace, id, id - 1, "s", "n", start..end);
            rows.push(with(row, vec![("a", a.into()), ("b", b.into())]));
        }
        rows
    })
}

proptest! {
    /// Compares search with a reference model: a trace is found if it matches as a whole and a matching span
    /// overlaps the range. Traces are ranked by their latest matching span in range.
    #[test]
    fn search_matches_the_reference_model(
        traces in (1_u8..7).prop_flat_map(|count| (1..=count).map(nested_trace).collect::<Vec<_>>()),
        start in 0_u64..60,
        length in 1_u64..60,
        limit in 1_usize..5,
        both in any::<bool>(),
    ) {
        let range = start * SECOND..(start + length) * SECOND;
        let is = |row: &SpanRow, key| row.span.attributes.get(key) == Some(&AnyValue::Bool(true));
        let in_range = |row: &&SpanRow| {
            row.span.start_time_unix_nano < range.end && row.span.end_time_unix_nano >= range.start
        };
        let mut expected: Vec<(std::cmp::Reverse<u64>, u8)> = traces
            .iter()
            .filter(|rows| {
                let has = |key| rows.iter().any(|row| is(row, key));
                let whole = if both { has("a") && has("b") } else { has("a") || has("b") };
                whole && rows.iter().filter(in_range).any(|row| is(row, "a") || is(row, "b"))
            })
            .map(|rows| {
                let matching = rows.iter().filter(in_range).filter(|row| is(row, "a") || is(row, "b"));
                let latest = matching.map(|row| row.span.start_time_unix_nano).max();
                (std::cmp::Reverse(latest.unwrap()), rows[0].span.trace_id[0])
            })
            .collect();
        expected.sort();
        expected.truncate(limit);

        let rows = row_set(traces.into_iter().flatten().collect());
        let query = if both { "{ .a } && { .b }" } else { "{ .a } || { .b }" };
        let request = SearchRequest { time_unix_nano: range, limit, ..request(query) };
        let leaf = |shard| {
            run_leaf_with(search::leaf, &rows, &request, &ScanBudget::unlimited(), &[shard]).unwrap()
        };
        let merged = search::merge(vec![leaf(0), leaf(1)], limit);
        let found: Vec<u8> = merged.traces.iter().map(|trace| trace.trace_id[0]).collect();
        prop_assert_eq!(found, expected.into_iter().map(|(_, id)| id).collect::<Vec<_>>());
    }
}
