//! Tests of the estimates from samples of shards: their confidence intervals must have the exact values
//! (`docs/design/query-execution.md`).

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::{Rows, Shard, Span, SpanRow, Tenant};
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use oteld_query_foundation::{LeafContext, Limits};
use oteld_query_testing::{SHARDS, START, TestStore, pick, stream, transmit};
use oteld_traceql::ast::SampleHint;
use oteld_traceql::metrics::Intervals;
use oteld_traceql::series::Series;
use oteld_traceql::{
    Bounds, MetricsExecution, MetricsRound, NextSample, ShardSample, compare, metrics, parse_metrics,
};

const MINUTE: u64 = 60_000_000_000;
const INTERVALS: Intervals = Intervals { start_unix_nano: START, step_nanos: MINUTE, count: 30 };
const TRACES: usize = 40_000;
const SAMPLE: ShardSample = ShardSample { sampled: 3, of: SHARDS };
const ERROR: u8 = 2;

/// Queries, each with the greatest median width of its intervals, relative to the exact value.
const QUERIES: &[(&str, f64)] = &[
    ("{} | rate()", 0.6),
    ("{ nestedSetParent < 0 } | count_over_time()", 0.4),
    ("{} | rate() by (name)", 0.6),
    ("{ status = error } | count_over_time()", 4.5),
    ("{ status = error } >> {} | rate()", 5.5),
    ("{} | histogram_over_time(duration)", 4.0),
    ("{} | sum_over_time(duration)", 0.8),
    ("{} | sum_over_time(span.change)", 1.3),
    ("{} | avg_over_time(duration)", 0.8),
    ("{} | avg_over_time(duration) by (name)", 0.9),
    ("{} | quantile_over_time(duration, 0.1, 0.5, 0.9)", 1.3),
    ("{} | quantile_over_time(duration, 0.99) by (name)", f64::INFINITY),
    ("100 * ({ name = \"query\" } | rate()) / ({} | rate())", 1.8),
    ("1 - ({ status = error } | rate()) / ({} | rate())", 0.15),
    ("{} | compare({ status = error })", 2.5),
];

fn uniform(random: &Random) -> f64 {
    (random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
}

/// Returns a log-normal factor around 1.
fn skewed(random: &Random, sigma: f64) -> f64 {
    let normal = (0..12).map(|_| uniform(random)).sum::<f64>() - 6.0;
    (sigma * normal).exp()
}

/// Generates traces whose spans are not independent: they share their speed and their status, and a few traces repeat a query
/// many times. Each arrives in two parts, which can end up in different segments.
fn traces(random: &Random) -> Vec<(Shard, Rows)> {
    let stream = stream(random, &["a"]);
    let mut chunks = Vec::new();
    for _ in 0..TRACES {
        let trace_id = random.next_u128().to_be_bytes();
        let start_time_unix_nano = START + random.in_range(1..u64::from(INTERVALS.count) * MINUTE);
        let len = if random.in_range(0..50) == 0 { 30 } else { random.in_range(1..7) };
        let status_code = if random.in_range(0..40) == 0 { ERROR } else { 0 };
        let slowness = skewed(random, 0.8);
        let span = |index: u64| Span {
            trace_id,
            span_id: (index + 1).to_be_bytes(),
            parent_span_id: u64::from(index > 0).to_be_bytes(),
            name: if index >= 6 { "query" } else { pick(random, &["get", "get", "query", "put"]) }.into(),
            start_time_unix_nano,
            end_time_unix_nano: start_time_unix_nano + (1e7 * slowness * skewed(random, 0.8)) as u64,
            status_code,
            attributes: [("change", random.in_range(0..200) as i64 - 90)].into_iter().collect(),
            ..Span::default()
        };
        let mut rows =
            Vec::from_iter((0..len).map(|index| SpanRow { stream: stream.clone(), span: span(index) }));
        let shard = Shard(random.in_range(0..SHARDS.into()) as u32);
        let later = rows.split_off(rows.len() / 2);
        chunks.extend(
            [rows, later].into_iter().filter(|rows| !rows.is_empty()).map(|rows| (shard, Rows::Traces(rows))),
        );
    }
    chunks
}

fn execution(text: &str) -> MetricsExecution {
    MetricsExecution::new(parse_metrics(text, 1000).unwrap(), INTERVALS, 0)
}

/// Runs all requests on two leaves, which share `shards`.
fn fetch(store: &TestStore, mut execution: MetricsExecution, shards: Range<u32>) -> MetricsExecution {
    let scan = &store.store.pin();
    let budget = &ScanBudget::unlimited();
    let limits = &Limits::default();
    let leaves = [0, 1].map(|first| {
        let shards = Arc::new(shards.clone().skip(first).step_by(2).map(Shard).collect());
        LeafContext { scan, tenant: Tenant::default(), shards, budget, limits }
    });
    while let Some(request) = execution.request() {
        match request {
            MetricsRound::Series(request) => {
                let reply = |leaf| transmit(&metrics::leaf(leaf, &transmit(&*request)).unwrap());
                execution.receive_series(&leaves.each_ref().map(reply), limits, budget).unwrap();
            }
            MetricsRound::Compare(request) => {
                let reply = |leaf| transmit(&compare::leaf(leaf, &transmit(&*request)).unwrap());
                execution.receive_counts(leaves.each_ref().map(reply).into());
            }
        }
    }
    execution
}

/// Returns the series by their labels.
fn run(store: &TestStore, execution: MetricsExecution, shards: Range<u32>) -> BTreeMap<String, Series> {
    let result =
        fetch(store, execution, shards).finish(&Limits::default(), &ScanBudget::unlimited()).unwrap();
    result.series.into_iter().map(|series| (format!("{:?}", series.labels), series)).collect()
}

/// Returns the estimates of a query from disjoint samples that together have all shards.
fn estimates(store: &TestStore, text: &str) -> Vec<BTreeMap<String, Series>> {
    let execution = execution(&format!("{text} with (sample=0.125)"));
    assert_eq!(execution.first_sample(SHARDS), Some(SAMPLE), "{text}");
    let starts = (0..SHARDS).step_by(SAMPLE.sampled as usize);
    starts.map(|start| run(store, execution.on_sample(SAMPLE), start..start + SAMPLE.sampled)).collect()
}

/// Returns for each interval of all estimates whether it has the exact value, and its width relative to that.
fn intervals(store: &TestStore, text: &str) -> Vec<(bool, f64)> {
    let exact = run(store, execution(text), 0..SHARDS);
    assert!(exact.values().all(|series| series.bounds.is_empty()));
    let mut all = Vec::new();
    for (labels, series) in estimates(store, text).iter().flatten() {
        // A comparison lists other values if they are about equally frequent.
        let Some(exact) = exact.get(labels).filter(|_| !labels.contains("__meta_error")) else { continue };
        assert!(series.samples.keys().eq(series.bounds.keys()), "{text}: every sample has bounds");
        for (time, Bounds { lower, upper }) in &series.bounds {
            assert!((*lower..=*upper).contains(&series.samples[time]), "{text}: {lower} to {upper}");
            let truth = exact.samples[time];
            all.push(((*lower..=*upper).contains(&truth), (upper - lower) / truth.abs()));
        }
    }
    all
}

fn check_intervals(stores: &[TestStore], text: &str, width_max: f64) {
    let (is_covered, mut widths): (Vec<bool>, Vec<f64>) =
        stores.iter().flat_map(|store| intervals(store, text)).unzip();
    let covered = is_covered.iter().filter(|is_covered| **is_covered).count();
    widths.sort_by(f64::total_cmp);
    let coverage = covered as f64 / widths.len() as f64;
    let width = widths[widths.len() / 2];
    println!("{text}: {coverage:.3} of {} intervals, median width {width:.2}", widths.len());
    assert!(widths.len() >= 900 && coverage >= 0.95, "{text}: {coverage} of {} intervals", widths.len());
    assert!(width <= width_max, "{text}: the median width is {width}");
}

/// Over all samples, the mean of the estimates of a count or a sum is the exact value.
fn check_scale(store: &TestStore, text: &str) {
    let estimates = estimates(store, text);
    for (labels, exact) in run(store, execution(text), 0..SHARDS) {
        for (time, truth) in exact.samples {
            let values = estimates.iter().filter_map(|estimate| estimate.get(&labels)?.samples.get(&time));
            let mean = values.sum::<f64>() / estimates.len() as f64;
            assert!(
                (mean - truth).abs() <= 1e-9 * truth.abs(),
                "{text}: {labels}: {mean} instead of {truth}"
            );
        }
    }
}

#[tokio::test]
async fn intervals_have_the_exact_value_in_95_percent_of_the_samples() {
    let mut stores = Vec::new();
    for random in (1..=4).map(Random::from_seed) {
        stores.push(TestStore::new(&random, traces(&random)).await);
    }
    for (text, width_max) in QUERIES {
        check_intervals(&stores, text, *width_max);
    }
    let store = &stores[0];
    for text in
        ["{} | rate() by (name)", "{} | sum_over_time(duration)", "{} | histogram_over_time(duration)"]
    {
        check_scale(store, text);
    }

    // These shards have over 100,000 spans, but few failed spans, and few with each value of `change`.
    let half = ShardSample { sampled: 16, of: SHARDS };
    for (text, expected) in [
        ("{} | rate() with (sample=true)", NextSample::Sufficient),
        ("{} | compare({ name = \"put\" })", NextSample::Sufficient),
        ("{ status = error } | rate() with (sample=true)", NextSample::AllShards),
        ("{} | rate() by (span.change) with (sample=true)", NextSample::AllShards),
        ("{} | compare({ status = error && span.change = 7 })", NextSample::AllShards),
    ] {
        assert_eq!(fetch(store, execution(text).on_sample(half), 0..16).next_sample(), expected, "{text}");
    }
}

#[test]
fn only_hints_and_comparisons_allow_an_estimate() {
    for (text, expected) in [
        ("{} | rate()", SampleHint::Exact),
        ("{} | rate() with (sample=true)", SampleHint::Adaptive),
        ("{} | rate() with (trace_sample=0.5)", SampleHint::Share(0.5)),
        ("{} | rate() with (sample=10)", SampleHint::Exact),
        ("{} | compare({})", SampleHint::Adaptive),
        ("{} | compare({}) with (sample=false)", SampleHint::Exact),
        ("{} | max_over_time(duration) with (sample=true)", SampleHint::Exact),
        ("({} | rate()) + ({} | min_over_time(duration)) with (sample=0.1)", SampleHint::Exact),
        ("{} | rate() by (name) | topk(3) with (sample=true)", SampleHint::Exact),
        ("2 * ({} | rate() > 1) with (sample=true)", SampleHint::Exact),
    ] {
        assert_eq!(execution(text).sample_hint(), expected, "{text}");
    }
}
