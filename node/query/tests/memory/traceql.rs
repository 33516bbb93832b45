//! Memory of every TraceQL stage and metrics function, and of lookups and listings.

use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::*;
use oteld_columnar::scan::ScanBudget;
use oteld_query::semi_join::{self, TraceIdsRequest};
use oteld_query::traceql::ast::{AttributeScope, Field, Spanset};
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::{
    self, MetricsExecution, MetricsRound, NamesOf, NamesRequest, SearchRequest, TracesRequest, by_id, names,
    search,
};
use oteld_query::{LeafRequest, Limits};

use crate::coverage::assert_covers;
use crate::harness::{Harness, Outcome, SECOND, START};

const TIME: Range<u64> = START..START + 1000 * SECOND;

pub(crate) const SEARCHES: &[&str] = &[
    "{}",
    "{ span.n < 0 }",
    r#"{ !contains("absent") }"#,
    "{ traceDuration > 0s }",
    "{ span.n > 0 } && { span.n > 1 }",
    "{ span.n > 0 } || { span.n > 1 }",
    "{} > {}",
    "{} >> {}",
    "{} < {}",
    "{} << {}",
    "{} ~ {}",
    "{} !> {}",
    "{} &>> {}",
    "{} | ({ span.n > 0 } || { span.n < 0 })",
    "{} | by(span.text)",
    "{} | by(span.n > 99)",
    "{} | coalesce()",
    "{} | select(span.text)",
    "{} | count() > 0",
    "{} | min(duration) > 0s",
    "{} | max(duration) > 0s",
    "{} | sum(duration) > 0s",
    "{} | avg(duration) > 0s",
];

/// Metrics functions. `BY` is the grouping clause.
const METRICS: &[&str] = &[
    "rate() BY",
    "count_over_time() BY",
    "min_over_time(duration) BY",
    "max_over_time(duration) BY",
    "sum_over_time(duration) BY",
    "avg_over_time(duration) BY",
    "quantile_over_time(duration, 0.5, 0.9, 0.99) BY",
    "histogram_over_time(duration) BY",
    "rate() BY | topk(5)",
    "rate() BY | bottomk(5)",
    "rate() BY > 0",
    "rate() BY with (exemplars=true)",
];

const RATIO: &str = "2 * ({} | sum_over_time(span.n) by (span.text)) / ({} | rate() by (span.text))";

/// Builds `count` spans in binary trees of `per_trace` spans. Each span has a unique name and unique
/// attributes `n` and `text`.
pub(crate) fn spans(count: u64, per_trace: u64, text_bytes: usize) -> impl Iterator<Item = Rows> {
    let streams = ["front", "back"].map(|name| {
        let attributes = [("service.name", name)].into_iter().collect();
        let resource = Arc::new(Resource { attributes, ..Resource::default() });
        let scope = Arc::<Scope>::default();
        Arc::new(Stream { id: stream_id(&Tenant::default(), &resource, &scope), resource, scope })
    });
    let row = move |number: u64| {
        let id = number % per_trace + 1;
        let text = format!("{number:0text_bytes$}");
        let start_time_unix_nano = START + 1 + number * ((TIME.end - START) / count);
        let span = Span {
            trace_id: u128::from(number / per_trace + 1).to_be_bytes(),
            span_id: id.to_be_bytes(),
            parent_span_id: (id / 2).to_be_bytes(),
            name: number.to_string().into(),
            start_time_unix_nano,
            end_time_unix_nano: start_time_unix_nano + (1 << (number % 30)),
            attributes: Attributes(vec![
                ("n".into(), AnyValue::Int(number as i64)),
                ("text".into(), text.into()),
            ]),
            ..Span::default()
        };
        SpanRow { stream: streams[number as usize % 2].clone(), span }
    };
    (0..count)
        .step_by(5000)
        .map(move |first| Rows::Traces((first..count.min(first + 5000)).map(&row).collect()))
}

fn search_request(query: &str, limit: usize) -> LeafRequest {
    LeafRequest::Search(SearchRequest {
        query: traceql::parse(query, 16_384).unwrap_or_else(|error| panic!("{query}: {error}")),
        time_unix_nano: TIME,
        trace_duration_nanos: (0, u64::MAX),
        limit,
        spans_per_trace: 100,
    })
}

fn lookups() -> Vec<LeafRequest> {
    let field = Field::Attribute { scope: AttributeScope::Span, key: "text".to_owned() };
    let listings = [
        NamesOf::Services,
        NamesOf::Operations { service: "front".to_owned() },
        NamesOf::Attributes { scopes: [AttributeScope::Span].into(), query: None },
        NamesOf::Values { field, query: Spanset::all() },
    ];
    let mut all = listings.map(|of| LeafRequest::Names(NamesRequest { of, time_unix_nano: TIME })).to_vec();
    all.push(TraceIdsRequest::new(Signal::Traces, "{}", TIME, &Limits::default()).unwrap().into());
    let trace_ids = (1..=100).map(u128::to_be_bytes).collect();
    all.push(LeafRequest::Traces(TracesRequest { trace_ids, time_unix_nano: TIME }));
    all
}

fn run(harness: &mut Harness, name: &str, request: LeafRequest) -> Outcome {
    match request {
        LeafRequest::Search(request) => {
            harness.run(name, Some(request), |replies, _| Ok(search::merge(replies, 5000)))
        }
        LeafRequest::Traces(request) => harness.run(name, Some(request), |replies, _| by_id::merge(replies)),
        LeafRequest::Names(request) => {
            harness.run(name, Some(request), |replies, _| Ok(names::merge(replies, names::NAMES_MAX)))
        }
        LeafRequest::TraceIds(request) => {
            harness.run(name, Some(request), |replies, _| Ok(semi_join::merge(replies)))
        }
        _ => unreachable!("see run_metrics"),
    }
}

pub(crate) fn run_search(harness: &mut Harness, query: &str) -> Outcome {
    run(harness, query, search_request(query, 5000))
}

fn metrics_text(function: &str, by: &str) -> String {
    format!("{{}} | {}", function.replace("BY", by))
}

pub(crate) fn run_metrics(harness: &mut Harness, text: &str) -> Outcome {
    let query = traceql::parse_metrics(text, 16_384).unwrap();
    let limits = Limits::default();
    let intervals = Intervals::aligned(TIME, SECOND, limits.steps_max).unwrap();
    let mut running = Some(MetricsExecution::new(query, intervals, 0));
    let mut outcome = Outcome::Success;
    while let Some(mut execution) = running.take() {
        let mut proceed = |execution: MetricsExecution, budget: &ScanBudget| {
            match execution.request() {
                Some(_) => running = Some(execution),
                None => drop(execution.finish(&limits, budget)?),
            }
            Ok(())
        };
        outcome = match execution.request().unwrap() {
            MetricsRound::Series(request) => harness.run(text, Some(*request), |replies, budget| {
                execution.receive_series(&replies, &limits, budget)?;
                proceed(execution, budget)
            }),
            MetricsRound::Compare(request) => harness.run(text, Some(request), |replies, budget| {
                execution.receive_counts(replies);
                proceed(execution, budget)
            }),
        };
    }
    outcome
}

fn run_all(mut harness: Harness) {
    for query in SEARCHES {
        run_search(&mut harness, query);
    }
    for function in METRICS {
        run_metrics(&mut harness, &metrics_text(function, ""));
        run_metrics(&mut harness, &metrics_text(function, "by (span.text)"));
    }
    run_metrics(&mut harness, "{} | compare({ span.n > 99 })");
    run_metrics(&mut harness, RATIO);
    for request in lookups() {
        run(&mut harness, &format!("{request:?}"), request);
    }
}

#[test]
fn the_queries_cover_every_stage_function_and_listing() {
    let source = include_str!("../../traceql/src/ast.rs");
    let searches: Vec<_> = SEARCHES.iter().map(|query| search_request(query, 1)).collect();
    assert_covers(&searches, source, "Spanset", "query: ");
    assert_covers(&searches, source, "Relation", "relation: ");
    assert_covers(&searches, source, "Stage", "stages: [");
    assert_covers(&searches, source, "AggregateFunction", "function: ");
    let parse = |function: &&str| traceql::parse_metrics(&metrics_text(function, ""), 1000).unwrap();
    let metrics: Vec<_> = METRICS.iter().map(parse).collect();
    assert_covers(&metrics, source, "MetricsFunction", "function: ");
    assert_covers(&metrics, source, "SeriesStage", "stages: [");
    assert_covers(&lookups(), include_str!("../../traceql/src/names.rs"), "NamesOf", "of: ");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_is_charged_for_many_traces() {
    run_all(Harness::new(spans(30_000, 8, 8)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_is_charged_for_long_values() {
    run_all(Harness::new(spans(8000, 8, 3000)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_is_charged_for_one_large_trace() {
    run_all(Harness::new(spans(50_000, 50_000, 8)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn deduplication_of_single_span_traces_is_charged() {
    let mut harness = Harness::new(spans(400_000, 1, 1)).await;
    run(&mut harness, "{} with limit 20", search_request("{}", 20));
    run_metrics(&mut harness, "{} | rate()");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_comparison_of_unique_values_fits_the_budget() {
    let mut harness = Harness::new(spans(50_000, 8, 8)).await;
    assert_eq!(run_metrics(&mut harness, "{} | compare({ span.n > 25000 })"), Outcome::Success);

    // Few enough values are all counted in every interval.
    let mut harness = Harness::new(spans(1500, 8, 8)).await;
    assert_eq!(run_metrics(&mut harness, "{} | compare({}, 1000)"), Outcome::LeafLimit);
}

#[tokio::test(flavor = "multi_thread")]
async fn zero_filled_series_are_charged() {
    let mut harness = Harness::new(spans(150, 1, 1)).await;
    for function in METRICS {
        assert_eq!(run_metrics(&mut harness, &metrics_text(function, "by (span.n)")), Outcome::Success);
    }
    assert_eq!(run_metrics(&mut harness, RATIO), Outcome::Success);
    let mut harness = Harness::new(spans(1900, 1, 1)).await;
    assert_eq!(run_metrics(&mut harness, "{} | rate() by (span.n)"), Outcome::FrontLimit);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aggregation_that_exceeds_the_budget_fits_in_slices() {
    let mut harness = Harness::new(spans(100_000, 8, 8)).await;
    let function = "quantile_over_time(duration, 0.9) by (span.text) | topk(1)";
    assert_eq!(run_metrics(&mut harness, &format!("{{}} | {function}")), Outcome::Success);
    // A query of whole traces is not sliced.
    assert_eq!(
        run_metrics(&mut harness, &format!("{{ traceDuration > 0s }} | {function}")),
        Outcome::LeafLimit
    );
}
