//! Differential tests: results from the store's columnar scans must equal results from a plain list of the
//! same rows.

use std::collections::BTreeMap;

use oteld_columnar::model::sample::Sample;
use oteld_columnar::model::{RequestId, Shard, Signal, Tenant, Window};
use oteld_columnar::scan::RowSet;
use oteld_env::Random;
use oteld_query_testing::{Differential, START, TestStore};
use oteld_traceql::metrics::{self, Intervals};
use oteld_traceql::{
    MetricsExecution, MetricsRequest, MetricsRound, SearchRequest, parse, parse_metrics, search,
};

const END: u64 = START + Window::NANOS;
const SEEDS: u64 = 24;

/// A span duplicated within the only request in the store is counted once.
#[tokio::test(flavor = "multi_thread")]
async fn duplicate_span_within_request_counts_once() {
    let store = TestStore::empty().await;
    let request = RequestId(1);
    let sample = Sample { tenant: Tenant::default(), time_unix_nano: START..END, request };
    let mut rows = sample.rows(&Random::from_seed(1), Signal::Traces, 1);
    rows.append(rows.clone());
    store.append(request, [(Shard(0), rows)]).await;
    let both = Differential { store, rows: RowSet::default() };
    let request = MetricsRequest {
        query: parse("{}", 10).unwrap(),
        of: None,
        with_exemplars: false,
        is_intermediate: false,
        is_divisible: false,
        is_sample: false,
        with_histogram: false,
        by: Vec::new(),
        intervals: Intervals::one(START - 1..END),
    };
    let [reply, _] = both.query(metrics::leaf, &request);
    let mut counts = Vec::new();
    let merged = metrics::merge(&[reply], request.intervals, |group| {
        counts.extend(group.by_interval.iter().map(|(_, summary)| summary.count));
        Ok(())
    });
    merged.unwrap();
    assert_eq!(counts, [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn span_metrics_and_searches_match_the_reference() {
    let metrics = [
        "{} | rate() by (name)",
        "{ kind = server || status = error } | count_over_time() by (status, kind)",
        r#"{ resource.service.name =~ ".+" } | quantile_over_time(duration, .5) by (resource.service.name)"#,
        r#"{ name != "a" && instrumentation:name = "a" } | rate()"#,
        r#"{ span.a = "a" } | rate() by (resource.host.name)"#,
    ];
    let searches = [
        "{}",
        r#"{ span.a = "a" || span.a > 3 }"#,
        r#"{ .http.route != "x" && kind = client }"#,
        r#"{ resource.user.id = 1 } || { name =~ "GET.*" && status = ok }"#,
        "{ duration > 5s } && { kind = server }",
        "{ duration <= 3s && span.user.id != nil }",
        r#"{ name = "a" } | count() > 1"#,
        "{ !(kind = client) && event:name = \"a\" }",
    ];
    for seed in 0..SEEDS {
        let both = Differential::new(&Random::from_seed(seed)).await;
        let time = START + Window::NANOS / 4..END;
        for query in metrics {
            let parsed = parse_metrics(query, 1000).unwrap();
            let intervals = Intervals::aligned(time.clone(), Window::NANOS / 9, 100).unwrap();
            let round = MetricsExecution::new(parsed, intervals, 0).request();
            let Some(MetricsRound::Series(request)) = round else { unreachable!() };
            let answers = both.query(metrics::leaf, &*request);
            let [columns, rows] = answers.map(|reply| {
                let mut series = BTreeMap::new();
                let merged = metrics::merge(&[reply], intervals, |merged| {
                    series.insert(merged.group()?, BTreeMap::from_iter(merged.by_interval.to_vec()));
                    Ok(())
                });
                merged.unwrap();
                // Floating-point sums depend on the order of addition.
                for summary in series.values_mut().flat_map(BTreeMap::values_mut) {
                    summary.sum = 0.0;
                    summary.buckets.0.iter_mut().for_each(|(_, (_, sum))| *sum = 0.0);
                }
                series
            });
            assert_eq!(columns, rows, "{query} of seed {seed}");
        }
        for query in searches {
            let request = SearchRequest {
                query: parse(query, 1000).unwrap(),
                time_unix_nano: time.clone(),
                trace_duration_nanos: (0, u64::MAX),
                limit: 5,
                spans_per_trace: 3,
            };
            let answers = both.query(search::leaf, &request);
            let [columns, rows] = answers.map(|reply| {
                // Compare as text so that NaNs are equal.
                format!("{:?}", reply.traces)
            });
            assert_eq!(columns, rows, "{query} of seed {seed}");
        }
    }
}
