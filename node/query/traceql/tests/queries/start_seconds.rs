//! Tests counts over time against their spans: with the rounded start times of compressed segments, and in partitions.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

use std::time::Duration;

use oteld_columnar::model::{RequestId, Rows, Shard, Span, SpanRow, Window};
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use oteld_query_foundation::Limits;
use oteld_query_testing::{SHARDS, START, StoreOptions, TestStore, pick, stream};
use oteld_traceql::metrics::Intervals;
use oteld_traceql::{MetricsExecution, MetricsRound, metrics, parse_metrics};

const SECOND: u64 = 1_000_000_000;

fn count(store: &TestStore, text: &str, intervals: Intervals) -> Vec<f64> {
    let budget = &ScanBudget::unlimited();
    let mut execution = MetricsExecution::new(parse_metrics(text, 1000).unwrap(), intervals, 0);
    while let Some(MetricsRound::Series(request)) = execution.request() {
        let replies: Vec<_> =
            store.on_partitions(budget, |context| metrics::leaf(context, &request).unwrap());
        execution.receive_series(&replies, &Limits::default(), budget).unwrap();
    }
    let mut series = execution.finish(&Limits::default(), budget).unwrap().series;
    series.remove(0).samples.into_values().collect()
}

#[tokio::test]
async fn spans_next_to_a_boundary_count_in_their_own_interval() {
    let random = &Random::from_seed(1);
    let stream = stream(random, &["a"]);
    // The times straddle the end of a window.
    let first = START + Window::NANOS - 30 * SECOND;
    let row = |index: u64| {
        let nanos = pick(random, &[0, 1, SECOND / 2, SECOND - 1]);
        let start_time_unix_nano = first + (index / 5 + random.in_range(0..2)) % 60 * SECOND + nanos;
        let trace_id = u128::from(index / 5 + 1).to_be_bytes();
        let kind = pick(random, &[1, 2]);
        let span = Span {
            trace_id,
            span_id: (index + 1).to_be_bytes(),
            kind,
            start_time_unix_nano,
            ..Span::default()
        };
        SpanRow { stream: stream.clone(), span }
    };
    let rows = Vec::from_iter((0..20_000).map(row));
    let options = StoreOptions { full_compaction_after: Duration::ZERO, ..StoreOptions::default() };
    let store = TestStore::with_options(options).await;
    store.append(RequestId(1), [(Shard(0), Rows::Traces(rows.clone()))]).await;
    store.store.flush().await.unwrap();
    store.store.compact().await.unwrap();

    for _ in 0..60 {
        let intervals = Intervals {
            start_unix_nano: first
                + random.in_range(0..40) * SECOND
                + pick(random, &[0, 0, 0, 1, SECOND / 2]),
            step_nanos: pick(random, &[SECOND, 3 * SECOND, 7 * SECOND, SECOND / 2, 3 * SECOND / 2]),
            count: random.in_range(1..30) as u32,
        };
        for (text, kinds) in
            [("{} | count_over_time()", 1..=2), ("{ kind = server } | count_over_time()", 2..=2)]
        {
            let expected = (0..intervals.count).map(|index| {
                let end = intervals.end_unix_nano(index);
                let times = end - intervals.step_nanos + 1..=end;
                let spans = rows.iter().map(|row| &row.span).filter(|span| kinds.contains(&span.kind));
                spans.filter(|span| times.contains(&span.start_time_unix_nano)).count() as f64
            });
            assert_eq!(count(&store, text, intervals), Vec::from_iter(expected), "{text}: {intervals:?}");
        }
    }
}

#[tokio::test]
async fn partitions_by_window_count_every_span_once() {
    const WINDOWS: u64 = 40;
    let random = &Random::from_seed(1);
    let stream = stream(random, &["a"]);
    let chunk = |index: u64| {
        let start_time_unix_nano =
            START + index % WINDOWS * Window::NANOS + pick(random, &[0, 1, Window::NANOS - 1]);
        let trace_id = u128::from(index + 1).to_be_bytes();
        let span = Span { trace_id, span_id: [1; 8], start_time_unix_nano, ..Span::default() };
        (
            start_time_unix_nano,
            (Shard(index as u32 % SHARDS), Rows::Traces(vec![SpanRow { stream: stream.clone(), span }])),
        )
    };
    let (times, chunks): (Vec<u64>, Vec<_>) = (0..2000).map(chunk).unzip();
    // Some spans are stored twice, and some only in the memtable.
    let store = TestStore::new(random, chunks).await;
    for first in [0, 3, 30] {
        let start_unix_nano = START + first * Window::NANOS - SECOND;
        let intervals = Intervals { start_unix_nano, step_nanos: Window::NANOS, count: WINDOWS as u32 + 1 };
        let expected = (0..intervals.count).map(|index| {
            let end = intervals.end_unix_nano(index);
            times.iter().filter(|time| (end - Window::NANOS + 1..=end).contains(time)).count() as f64
        });
        assert_eq!(count(&store, "{} | count_over_time()", intervals), Vec::from_iter(expected));
    }
}
