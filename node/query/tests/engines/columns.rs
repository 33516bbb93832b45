//! Differential tests: results from the store's columnar scans must equal results from a plain list of the
//! same rows.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::sample::Sample;
use oteld_columnar::model::{RequestId, Rows, Shard, Signal, Tenant, Window};
use oteld_columnar::scan::{RowSet, Scan, ScanBudget};
use oteld_env::{Env, Random};
use oteld_query::logql::{self, QueryParameters, QueryTime};
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::{self, MetricsRequest, SearchRequest};
use oteld_query::{LeafContext, Limits, QueryError, Request, promql};
use oteld_store::{Store, StoreOptions};

const START: u64 = 235_000 * Window::NANOS;
const END: u64 = START + Window::NANOS;
const SHARDS: u32 = 2;
const REQUESTS: usize = 6;

/// A store with rows in both segments and memtables, and a deduplicated reference list of the same rows.
struct Both {
    store: Store,
    rows: RowSet,
    _dir: tempfile::TempDir,
}

impl Both {
    /// Writes random requests whose time ranges are either identical or disjoint. The disjoint case covers
    /// ranges served by a single segment or memtable.
    async fn new(random: &Random) -> Self {
        let share = Window::NANOS / REQUESTS as u64;
        let is_in_turn = random.in_range(0..2) == 1;
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            dir: dir.path().to_owned(),
            wal_file_bytes: 1 << 20,
            min_free_bytes: 0,
            background: false,
            ..StoreOptions::default()
        };
        let store = Store::open(Env::real(), options).await.unwrap();
        let mut held: BTreeMap<(Signal, Vec<u8>), (Shard, Rows)> = BTreeMap::new();
        for number in 0..REQUESTS {
            for signal in Signal::ALL {
                let request = RequestId(random.next_u128());
                let start = START + share * number as u64;
                let time_unix_nano = if is_in_turn { start..start + share } else { START..END };
                let sample = Sample { tenant: Tenant::default(), time_unix_nano, request };
                let rows = sample.rows(random, signal, 40);
                let ones = rows.clone().split(std::iter::repeat_n(1, rows.len()));
                let mut parts: BTreeMap<Shard, Rows> = BTreeMap::new();
                for one in ones {
                    let (key, shard) = key_of(&one);
                    // Reuse the first row for a repeated key. The store's own tests cover conflict
                    // resolution.
                    let (_, one) = held.entry((signal, key)).or_insert((shard, one)).clone();
                    parts.entry(shard).or_insert_with(|| Rows::new(signal)).append(one);
                }
                let part = |(shard, rows)| {
                    let tenant = Tenant::default();
                    PartRows { request, digest: 1, tenant, shard, epoch: 0, rows }
                };
                let batch = Batch::encode(signal, parts.into_iter().map(part).collect());
                let all: Vec<usize> = (0..batch.parts().len()).collect();
                store.append(&batch, &all).await.unwrap();
            }
            if number == 1 || number == 3 {
                store.flush().await.unwrap();
            }
        }
        let mut rows = RowSet::default();
        held.into_values().for_each(|(shard, one)| rows.add(&Tenant::default(), shard, one));
        Both { store, rows, _dir: dir }
    }

    /// Runs a request on the store and on the reference list, and returns the replies in that order.
    fn query<R: Request>(&self, request: &R) -> [R::Reply; 2] {
        let pin = self.store.pin();
        [&pin as &dyn Scan, &self.rows].map(|scan| {
            let budget = ScanBudget::unlimited();
            let limits = Limits::default();
            let shards = Arc::new((0..SHARDS).map(Shard).collect());
            let context =
                LeafContext { scan, tenant: Tenant::default(), shards, budget: &budget, limits: &limits };
            request.execute(&context).unwrap()
        })
    }

    /// Same as [`Self::query`], for the results of a LogQL query.
    fn logql(&self, plan: &logql::Plan) -> [Result<logql::QueryResult, QueryError>; 2] {
        let budget = ScanBudget::unlimited();
        match plan {
            logql::Plan::Entries(request) => {
                self.query(request).map(|reply| request.finish(vec![reply], &budget))
            }
            logql::Plan::Metric(plan) => {
                let replies = self.query(&plan.request().unwrap());
                replies.map(|reply| plan.finish(vec![reply], &Limits::default(), &budget))
            }
        }
    }
}

/// Returns a row's deduplication key and a shard derived from it.
fn key_of(one: &Rows) -> (Vec<u8>, Shard) {
    let (key, by) = match one {
        Rows::Metrics(rows) => {
            let id = rows[0].series.id.0.to_be_bytes();
            ([&id[..], &rows[0].point.time_unix_nano.to_be_bytes()].concat(), id[3])
        }
        Rows::Logs(rows) => {
            let ordinal = rows[0].ordinal.to_be_bytes();
            ([&rows[0].request.0.to_be_bytes()[..], &ordinal].concat(), ordinal[3])
        }
        Rows::Traces(rows) => {
            let span = &rows[0].span;
            ([&span.trace_id[..], &span.span_id, &[span.kind]].concat(), span.trace_id[3])
        }
    };
    (key, Shard(u32::from(by) % SHARDS))
}

/// A span duplicated within the only request in the store is counted once.
#[tokio::test(flavor = "multi_thread")]
async fn duplicate_span_within_request_counts_once() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        dir: dir.path().to_owned(),
        min_free_bytes: 0,
        background: false,
        ..StoreOptions::default()
    };
    let store = Store::open(Env::real(), options).await.unwrap();
    let request = RequestId(1);
    let sample = Sample { tenant: Tenant::default(), time_unix_nano: START..END, request };
    let mut rows = sample.rows(&Random::from_seed(1), Signal::Traces, 1);
    rows.append(rows.clone());
    let part = PartRows { request, digest: 1, tenant: Tenant::default(), shard: Shard(0), epoch: 0, rows };
    store.append(&Batch::encode(Signal::Traces, vec![part]), &[0]).await.unwrap();
    let both = Both { store, rows: RowSet::default(), _dir: dir };
    let request = MetricsRequest {
        query: traceql::parse("{}", 10).unwrap(),
        of: None,
        with_exemplars: false,
        is_intermediate: false,
        is_divisible: false,
        with_histogram: false,
        by: Vec::new(),
        intervals: Intervals::one(START - 1..END),
    };
    let [reply, _] = both.query(&request);
    let mut counts = Vec::new();
    let merged = traceql::metrics::merge(&[reply], request.intervals, |group| {
        counts.extend(group.by_interval.iter().map(|(_, summary)| summary.count));
        Ok(())
    });
    merged.unwrap();
    assert_eq!(counts, [1]);
}

const SEEDS: u64 = 24;

#[tokio::test(flavor = "multi_thread")]
async fn log_counts_match_the_reference() {
    let everything = r#"{service_name=~".+"}"#;
    let queries = [
        format!("sum(count_over_time({everything}[10m]))"),
        format!("sum by (service_name) (count_over_time({everything}[20m]))"),
        format!("sum by (service_name) (rate({everything}[3h]))"),
        format!("sum by (detected_level) (count_over_time({everything}[7m]))"),
        format!("sum by (service_name, detected_level, severity_number) (rate({everything}[1h] offset 5m))"),
        format!(r#"sum by (detected_level) (count_over_time({everything} |= "user" != "7" [30m]))"#),
        format!(r#"sum by (user_id, detected_level) (count_over_time({everything} |= "GET" [30m]))"#),
        format!("sum by (severity_text) (count_over_time({everything}[30m]))"),
        format!("sum by (resource_dropped_attributes_count, detected_level) (rate({everything}[3h]))"),
        format!(r#"sum(count_over_time({everything} |~ "[0-5] took" |= "took" [2h]))"#),
    ];
    for seed in 0..SEEDS {
        let both = Both::new(&Random::from_seed(seed)).await;
        for query in &queries {
            let range = QueryTime::Range {
                start_unix_nano: START + Window::NANOS / 5,
                end_unix_nano: END,
                step_nanos: Window::NANOS / 13,
            };
            for kind in [range, QueryTime::Instant { time_unix_nano: END }] {
                let parameters = QueryParameters { kind, limit: 10, direction: Default::default() };
                let plan = logql::plan(query, parameters, &Limits::default()).unwrap();
                let answers = both.logql(&plan).map(Result::unwrap);
                assert_eq!(answers[0], answers[1], "{query} of seed {seed}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn label_filters_match_the_reference() {
    let filters = [
        r#"a="a""#,
        r#"http_route=~"GET.*""#,
        "user_id > 3",
        r#"user_id!="" and a!="a""#,
        r#"detected_level="error""#,
        r#"severity_text="INFO" or severity_number=9"#,
        r#"a="true" or a=~"[0-9]+""#,
        r#"a_a=~".+""#,
        r#"a_extracted=~".+""#,
        r#"k8s_pod_name=~"GET.*" | host_name=~".+""#,
        r#"scope_name="ms""#,
        "resource_dropped_attributes_count > 99",
        r#"trace_id=~"0.*""#,
        r#"trace_id="00000000000000000000000000000001""#,
        r#"flags >= 10 | a!~"a|""#,
        r#"__error__="LabelFilterErr""#,
    ];
    let mut found = 0;
    for seed in 0..SEEDS {
        let both = Both::new(&Random::from_seed(seed)).await;
        for filter in filters {
            let lines = format!(r#"{{service_name=~".+"}} | {filter}"#);
            for query in [format!(r#"sum by (a) (count_over_time({lines} | __error__="" [3h]))"#), lines] {
                let kind =
                    QueryTime::Range { start_unix_nano: START, end_unix_nano: END, step_nanos: END - START };
                let parameters = QueryParameters { kind, limit: 1000, direction: Default::default() };
                let plan = logql::plan(&query, parameters, &Limits::default()).unwrap();
                let answers = both.logql(&plan);
                assert_eq!(answers[0], answers[1], "{query} of seed {seed}");
                found += usize::from(format!("{:?}", answers[0]).len() > 100);
            }
        }
    }
    assert!(found > 200, "only {found} results are non-empty");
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
        let both = Both::new(&Random::from_seed(seed)).await;
        let time = START + Window::NANOS / 4..END;
        for query in metrics {
            let parsed = traceql::parse_metrics(query, 1000).unwrap();
            let intervals = Intervals::aligned(time.clone(), Window::NANOS / 9, 100).unwrap();
            let round = traceql::MetricsExecution::new(parsed, intervals, 0).request();
            let Some(traceql::MetricsRound::Series(request)) = round else { unreachable!() };
            let answers = both.query(&*request);
            let [columns, rows] = answers.map(|reply| {
                let mut series = BTreeMap::new();
                let merged = traceql::metrics::merge(&[reply], intervals, |merged| {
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
                query: traceql::parse(query, 1000).unwrap(),
                time_unix_nano: time.clone(),
                trace_duration_nanos: (0, u64::MAX),
                limit: 5,
                spans_per_trace: 3,
            };
            let answers = both.query(&request);
            let [columns, rows] = answers.map(|reply| {
                // Compare as text so that NaNs are equal.
                format!("{:?}", reply.traces)
            });
            assert_eq!(columns, rows, "{query} of seed {seed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metric_samples_match_the_reference() {
    let queries = [
        r#"{__name__=~".+"}"#,
        r#"{a!="", __name__=~".*a.*"}"#,
        r#"rate({__name__=~".+_total"}[20m])"#,
        r#"sum by (a) (rate({__name__=~".+_total"}[20m])) / count(last_over_time({__name__=~".+_total"}[1h]))"#,
        r#"max without (a) ({__name__=~".*a.*"})"#,
    ];
    for seed in 0..SEEDS {
        let both = Both::new(&Random::from_seed(seed)).await;
        let millis = |nanos: u64| (nanos / 1_000_000) as i64;
        let timeline = promql::Timeline { start_ms: millis(START), end_ms: millis(END), step_ms: 600_000 };
        for query in queries {
            let limits = Limits::default();
            let plan = promql::Plan::range(query, timeline, 300_000, &limits).unwrap();
            for plan in [plan.clone().without_push_down(), plan] {
                let answers = [0, 1].map(|side| {
                    let mut execution = promql::Execution::new(plan.clone());
                    loop {
                        let reply = both.query(&execution.request().unwrap())[side].clone();
                        let answer = execution.advance(vec![reply], &limits, &ScanBudget::unlimited());
                        if let Some(answer) = answer.transpose() {
                            // Compare as text so that NaNs are equal.
                            break format!("{answer:?}");
                        }
                    }
                });
                assert_eq!(answers[0], answers[1], "{query} of seed {seed}");
            }
        }
    }
}
