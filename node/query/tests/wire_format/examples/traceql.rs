//! Examples of the requests of TraceQL and of semi-joins.

use oteld_columnar::model::Signal;
use oteld_query::semi_join::TraceIdsRequest;
use oteld_query::traceql::ast::{AttributeScope, Field, Spanset};
use oteld_query::traceql::crossing::{CandidatesRequest, PresenceRequest};
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::{
    self, MetricsExecution, MetricsRound, NamesOf, NamesRequest, SearchRequest, ShardSample, TracesRequest,
};
use oteld_query::{LeafRequest, Limits};

use super::Example;
use crate::fixture::Fixture;
use crate::rows::{FAILED_TRACE, MINUTE, SUCCESSFUL_TRACE, TIME};

fn spanset(query: &str) -> Spanset {
    traceql::parse(query, 10_000).unwrap()
}

pub(crate) fn search(query: &str) -> LeafRequest {
    let mut request = LeafRequest::Search(SearchRequest {
        query: spanset(query),
        time_unix_nano: TIME,
        trace_duration_nanos: (1000, MINUTE),
        limit: 10,
        spans_per_trace: 3,
    });
    for (subquery, ..) in request.subqueries() {
        subquery.set_result([FAILED_TRACE].into());
    }
    request
}

pub(super) fn lookups() -> Vec<Example> {
    let names = |of| NamesRequest { of, time_unix_nano: TIME }.into();
    let errors = || spanset("{ status = error }");
    let attributes = NamesOf::Attributes { scopes: [AttributeScope::Span].into(), query: Some(errors()) };
    let traces = TracesRequest { trace_ids: [SUCCESSFUL_TRACE, FAILED_TRACE].into(), time_unix_nano: TIME };
    let trace_ids =
        |signal, query| TraceIdsRequest::new(signal, query, TIME, &Limits::default()).unwrap().into();
    let semi_join = r#"{ span:id in exceptions(`exception_type!=""`) || trace:id in logs(`{job="cart"}`) }"#;
    vec![
        ("traceql-search", search(r#"{ span.http.route = "/cart" && duration > 1s }"#)),
        ("traceql-pipeline", search("{ kind = server } >> { status = error } | by(name) | count() > 0")),
        ("traceql-semi-join", search(semi_join)),
        ("traceql-traces", traces.into()),
        (
            "traceql-candidates",
            CandidatesRequest { query: errors(), time_unix_nano: TIME, starts_unix_nano: TIME }.into(),
        ),
        (
            "traceql-presence",
            PresenceRequest { trace_ids: vec![FAILED_TRACE], times_unix_nano: vec![TIME, 0..MINUTE] }.into(),
        ),
        ("traceql-names", names(NamesOf::Services)),
        ("traceql-operations", names(NamesOf::Operations { service: "cart".into() })),
        ("traceql-attributes", names(attributes)),
        ("traceql-values", names(NamesOf::Values { field: Field::Name, query: errors() })),
        ("semi-join-logs", trace_ids(Signal::Logs, r#"{service_name="cart"} |= "cannot""#)),
        ("semi-join-spans", trace_ids(Signal::Traces, "{ status = error }")),
    ]
}

fn execution(query: &str, step_nanos: u64) -> MetricsExecution {
    let intervals = Intervals::aligned(TIME, step_nanos, 100).unwrap();
    MetricsExecution::new(traceql::parse_metrics(query, 1000).unwrap(), intervals, 10)
}

fn next_request(execution: &MetricsExecution) -> LeafRequest {
    match execution.request().unwrap() {
        MetricsRound::Series(request) => (*request).into(),
        MetricsRound::Compare(request) => request.into(),
    }
}

pub(super) fn metrics(fixture: &Fixture) -> Vec<Example> {
    let sample = ShardSample { sampled: 1, of: 4 };
    let quantiles = execution("{ kind = server } | quantile_over_time(duration, 0.9) by (name)", MINUTE);
    let rate = execution("{ kind = server } | rate()", MINUTE).on_sample(sample);

    // With more than 16 intervals, a comparison needs a second pass.
    let mut compare = execution(r#"{ name = "GET /cart" } | compare({ status = error })"#, MINUTE / 5);
    let first_pass = next_request(&compare.on_sample(sample));
    let Some(MetricsRound::Compare(request)) = compare.request() else { unreachable!() };
    compare.receive_counts(vec![fixture.reply(&request)]);
    vec![
        ("traceql-quantiles", next_request(&quantiles)),
        ("traceql-sampled-rate", next_request(&rate)),
        ("traceql-compare", first_pass),
        ("traceql-compare-recount", next_request(&compare)),
    ]
}
