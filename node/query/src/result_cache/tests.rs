//! Compares cached results with fresh ones while three replicas receive writes at different times, flush, compact, delete and
//! expire rows.

mod replicas;

use std::fmt::Debug;
use std::pin::pin;
use std::time::Duration;

use oteld_columnar::scan::DeletionMatcher;
use oteld_env::Random;
use oteld_logql::{self as logql, Direction, QueryParameters, QueryResult, QueryTime};
use oteld_promql::{Data, Execution, LOOKBACK_MS, MatrixSeries, Plan, QueryOutput};
use oteld_query_foundation::Limits;
use oteld_query_testing::{START, pick};
use oteld_traceql::metrics::Intervals;
use oteld_traceql::{self as traceql, MetricsExecution, MetricsRound};

use super::*;
use replicas::{Reader, Replicas};

const MINUTE_MS: i64 = 60_000;
const DELETION_MATCHER: DeletionMatcher = crate::deletion::match_rows;

const PROMQL: [&str; 10] = [
    "level",
    "sum by (job) (increase(failures_total[10m]))",
    "sum by (job) (increase(jobs_total[10m]))",
    "max_over_time(level[1h] offset 2h) - level",
    "level offset -30m",
    "topk(1, max_over_time(sum by (job) (level)[1h:7m]))",
    "max_over_time(max_over_time(level[40m:37m])[50m:23m])",
    "absent(level{job='b'})",
    "level smoothed offset 30s",
    "max(increase(jobs_total[step() * 2] smoothed offset -30s))",
];
const LOGQL: [&str; 3] = [
    "sum by (service_name) (count_over_time({service_name=~`.+`}[20m]))",
    "rate({service_name=`a`}[5m] offset 1h)",
    "topk(1, sum by (service_name) (count_over_time({service_name=~`.+`}[1m])))",
];
const TRACEQL: [&str; 6] = [
    "{} | rate()",
    "{} | count_over_time() by (name)",
    "{ duration > 900ms } | count_over_time() by (name) | topk(2)",
    "{} | quantile_over_time(duration, 0.5, 0.9) by (resource.service.name)",
    "{} | histogram_over_time(duration)",
    "({ name = `op1` } | count_over_time()) / ({} | count_over_time())",
];

fn nanos(minute: i64) -> u64 {
    START + (minute * MINUTE_MS * NANOS_PER_MS) as u64
}

fn steps(first_minute: i64, last_minute: i64) -> Timeline {
    let [start_ms, end_ms] = [first_minute, last_minute].map(|minute| nanos(minute) as i64 / NANOS_PER_MS);
    Timeline { start_ms, end_ms, step_ms: 5 * MINUTE_MS }
}

fn promql_query(text: &str, steps: Timeline) -> Option<RangeQuery> {
    promql_plan(text, steps).range_query(text)
}

fn promql_plan(text: &str, steps: Timeline) -> Plan {
    Plan::range(text, steps, LOOKBACK_MS, &Limits::default()).unwrap()
}

fn logql_plan(text: &str, steps: Timeline) -> logql::Plan {
    let [start_unix_nano, end_unix_nano, step_nanos] =
        [steps.start_ms, steps.end_ms, steps.step_ms].map(|ms| (ms * NANOS_PER_MS) as u64);
    let kind = QueryTime::Range { start_unix_nano, end_unix_nano, step_nanos };
    let parameters = QueryParameters { kind, limit: 1, direction: Direction::Forward };
    logql::plan(text, parameters, &Limits::default()).unwrap()
}

fn traceql_execution(text: &str, steps: Timeline) -> MetricsExecution {
    let [start, end, step] =
        [steps.start_ms, steps.end_ms, steps.step_ms].map(|ms| (ms * NANOS_PER_MS) as u64);
    let intervals = Intervals::aligned(start..end, step, usize::MAX).unwrap();
    MetricsExecution::new(traceql::parse_metrics(text, usize::MAX).unwrap(), intervals, 0)
}

/// Queries through a cache.
struct Front<'a> {
    cache: &'a Arc<ResultCache>,
    reader: Reader,
}

impl Front<'_> {
    async fn refresh(&self, query: RangeQuery) -> Refresh {
        let lookup = self.cache.lookup(&Tenant::default(), query).await;
        let request = || oteld_query_foundation::Merge::merge_all(self.reader.run(lookup.changes_request()));
        let changes = lookup.known_changes().unwrap_or_else(request);
        lookup.validate(changes)
    }

    async fn cached<S: CachedSeries>(
        &self,
        query: RangeQuery,
        evaluate: impl Fn(Timeline) -> Vec<S>,
    ) -> Vec<S> {
        complete(self.refresh(query).await, evaluate, false)
    }

    fn promql(&self, plan: Plan) -> QueryOutput {
        let limits = Limits::default();
        let mut execution = Execution::new(plan);
        loop {
            let replies = self.reader.run(execution.request().unwrap());
            if let Some(output) = execution.advance(replies, &limits, &ScanBudget::unlimited()).unwrap() {
                return output;
            }
        }
    }

    fn matrix(&self, plan: Plan) -> Vec<MatrixSeries> {
        let QueryOutput { data: Data::Matrix(series), is_range_dependent: false, .. } = self.promql(plan)
        else {
            unreachable!()
        };
        series
    }

    fn logql(&self, plan: &logql::Plan) -> Vec<logql::Samples> {
        let logql::Plan::Metric(plan) = plan else { unreachable!() };
        let replies = self.reader.run(plan.request().unwrap());
        let result = plan.finish(replies, &Limits::default(), &ScanBudget::unlimited());
        let Ok(QueryResult::Matrix(series)) = result else { unreachable!() };
        series
    }

    fn traceql(&self, mut execution: MetricsExecution) -> MetricsExecution {
        while let Some(MetricsRound::Series(request)) = execution.request() {
            let replies = self.reader.run(*request);
            execution.receive_series(&replies, &Limits::default(), &ScanBudget::unlimited()).unwrap();
        }
        execution
    }

    /// Asserts that a PromQL query has the same result with and without the cache at the time `now_ms`. Returns it.
    async fn compare_promql(&self, text: &str, steps: Timeline, now_ms: i64) -> Vec<MatrixSeries> {
        let horizon_ms = promql_plan(text, steps).horizon_ms(now_ms);
        let plan = |steps| promql_plan(text, steps).with_horizon(horizon_ms);
        let cached =
            self.cached(plan(steps).range_query(text).unwrap(), |steps| self.matrix(plan(steps))).await;
        assert_same(&cached, &self.matrix(plan(steps)), text);
        cached
    }

    /// Asserts that every query has the same result with and without the cache.
    async fn compare(&self, steps: Timeline, now_ms: i64) {
        for text in PROMQL {
            self.compare_promql(text, steps, now_ms).await;
        }
        for text in LOGQL {
            let plan = logql_plan(text, steps);
            let evaluate = |steps| self.logql(&plan.restricted_to(steps));
            assert_same(
                &self.cached(plan.range_query(text).unwrap(), evaluate).await,
                &self.logql(&plan),
                text,
            );
        }
        for text in TRACEQL {
            let mut execution = traceql_execution(text, steps);
            let evaluate = |steps| self.traceql(execution.restricted_to(steps)).into_operands();
            let operands = self.cached(execution.range_query().unwrap(), evaluate).await;
            execution.receive_operands(operands, &Limits::default()).unwrap();
            let [cached, fresh] = [execution, self.traceql(traceql_execution(text, steps))]
                .map(|execution| execution.finish(&Limits::default(), &ScanBudget::unlimited()).unwrap());
            assert_same(&cached.series, &fresh.series, text);
            assert_eq!(cached.has_spans, fresh.has_spans, "{text}");
        }
    }

    /// Counts the log records of each step. Returns the first and the last minute of each run that was evaluated.
    async fn evaluated_minutes(&self, has_warnings: bool) -> Vec<(i64, i64)> {
        let text = "sum(count_over_time({service_name=~`.+`}[5m]))";
        let plan = logql_plan(text, steps(100, 600));
        let refresh = self.refresh(plan.range_query(text).unwrap()).await;
        let minute = |time_ms| (time_ms - steps(0, 0).start_ms) / MINUTE_MS;
        let runs =
            refresh.stale_steps().iter().map(|run| (minute(run.start_ms), minute(run.end_ms))).collect();
        complete(refresh, |steps| self.logql(&plan.restricted_to(steps)), has_warnings);
        runs
    }
}

fn complete<S: CachedSeries>(
    refresh: Refresh,
    evaluate: impl Fn(Timeline) -> Vec<S>,
    has_warnings: bool,
) -> Vec<S> {
    let runs = refresh.stale_steps().into_iter().map(evaluate).collect();
    let evaluation = Evaluation { runs, infos: &mut BTreeSet::new(), has_warnings };
    refresh.complete(evaluation, &ScanBudget::unlimited()).unwrap()
}

fn assert_same<S: PartialEq + Debug>(cached: &[S], fresh: &[S], text: &str) {
    let difference = cached.iter().zip(fresh).find(|(cached, fresh)| cached != fresh);
    assert!(difference.is_none() && cached.len() == fresh.len(), "{text}: {difference:?}");
}

fn cache() -> Arc<ResultCache> {
    Arc::new(ResultCache::new(32 << 20))
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_results_equal_fresh_ones_on_any_replica() {
    for seed in 0..4 {
        let random = &Random::from_seed(seed);
        let cache = &cache();
        let mut replicas = Replicas::new(seed).await;
        let mut now = 900;
        let mut floor = 0;
        replicas.write("a", 1..now, 2).await;
        for _ in 0..30 {
            for _ in 0..pick(random, &[1, 1, 2, 9]) {
                let late = random.in_range(1..now as u64) as i64;
                match random.in_range(0..16) {
                    // A write that reaches one replica is not acknowledged, but appears when a read spreads it.
                    0..5 => {
                        replicas.write(pick(random, &["a", "b"]), late..late + 3, pick(random, &[1, 2])).await
                    }
                    5 | 6 => replicas.any().flush().await.unwrap(),
                    7 => replicas.any().compact().await.unwrap(),
                    8 | 9 => replicas.pull_any().await,
                    10 => replicas.delete("a", late..late + 20).await,
                    11 => {
                        floor += 40;
                        replicas.expire(floor).await;
                    }
                    _ => {
                        replicas.write("a", now..now + 15, 2).await;
                        now += 15;
                    }
                }
            }
            let back = pick(random, &[0, 0, 0, 0, 100]);
            let front = Front { cache, reader: replicas.reader().await };
            let clock = steps(now + pick(random, &[-9, -1, 0, 0, 3]), 0).start_ms;
            front.compare(steps(now - 720 - back, now - back + pick(random, &[-5, 0, 2])), clock).await;
        }
        let CacheUsage { reused_steps, evaluated_steps, .. } = cache.usage();
        assert!(reused_steps > evaluated_steps, "{reused_steps} reused, {evaluated_steps} evaluated");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_steps_whose_rows_changed_are_evaluated_again() {
    let cache = &cache();
    let mut replicas = Replicas::new(0).await;
    replicas.write("a", 1..600, 3).await;
    let evaluated = async |replicas: &mut Replicas, has_warnings| {
        replicas.synchronize().await;
        Front { cache, reader: replicas.reader().await }.evaluated_minutes(has_warnings).await
    };
    assert_eq!(evaluated(&mut replicas, true).await, [(100, 600)]);
    assert_eq!(evaluated(&mut replicas, false).await, [(100, 600)], "a partial result is not stored");
    for _ in 0..9 {
        replicas.any().flush().await.unwrap();
        replicas.any().compact().await.unwrap();
        assert_eq!(evaluated(&mut replicas, false).await, [], "whichever replicas serve the shards");
    }

    replicas.write("b", [203, 598].into_iter(), 2).await;
    assert_eq!(
        evaluated(&mut replicas, false).await,
        [(205, 205), (600, 600)],
        "one request with a late row"
    );
    replicas.write("b", 10..11, 2).await;
    assert_eq!(evaluated(&mut replicas, false).await, [], "the write precedes the range");
    replicas.delete("a", 301..309).await;
    assert_eq!(evaluated(&mut replicas, false).await, [(305, 310)]);
    replicas.expire(108).await;
    assert_eq!(evaluated(&mut replicas, false).await, [(100, 110)]);
    assert_eq!(evaluated(&mut replicas, false).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn points_after_the_last_step_invalidate_it_when_the_horizon_moves() {
    let cache = &cache();
    let mut replicas = Replicas::new(0).await;
    let evaluated = async |replicas: &mut Replicas, minutes: Range<i64>, now_minute: i64| {
        replicas.write("a", minutes, 3).await;
        replicas.synchronize().await;
        let before = cache.usage().evaluated_steps;
        let front = Front { cache, reader: replicas.reader().await };
        front.compare_promql("level", steps(100, 600), steps(now_minute, 0).start_ms).await;
        cache.usage().evaluated_steps - before
    };
    assert_eq!(evaluated(&mut replicas, 1..600, 600).await, 101);
    assert_eq!(evaluated(&mut replicas, 601..603, 600).await, 0);
    assert_eq!(evaluated(&mut replicas, 604..605, 603).await, 2, "the first write is now read");
    assert_eq!(evaluated(&mut replicas, 603..604, 603).await, 1, "the horizon is inclusive");
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_queries_share_an_evaluation() {
    let mut replicas = Replicas::new(0).await;
    replicas.write("a", 1..600, 3).await;
    let front = Front { cache: &cache(), reader: replicas.reader().await };
    let query = || promql_query("level", steps(100, 600)).unwrap();
    for is_cancelled in [true, false] {
        let first = front.refresh(query()).await;
        let mut second = pin!(front.refresh(query()));
        assert!(is_waiting(&mut second).await, "it waits for the first");
        if is_cancelled {
            drop(first);
        } else {
            complete(first, |steps| front.matrix(promql_plan("level", steps)), false);
        }
        assert_eq!(second.await.stale_steps().len(), usize::from(is_cancelled));
    }
    assert!(front.cache.running.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_queries_share_a_refresh_that_began_after_their_arrival() {
    let mut replicas = Replicas::new(0).await;
    let cache = cache();
    let steps = steps(100, 600);
    let query = || promql_query("level", steps).unwrap();
    let tenant = Tenant::default();
    replicas.write("a", 1..600, 3).await;
    let early = Front { cache: &cache, reader: replicas.reader().await };
    let first = early.refresh(query()).await;

    // The running query lacks this write, and two more queries arrive after it.
    replicas.write("b", 1..600, 3).await;
    let front = Front { cache: &cache, reader: replicas.reader().await };
    let mut second = pin!(front.refresh(query()));
    let mut third = pin!(cache.lookup(&tenant, query()));
    assert!(is_waiting(&mut second).await && is_waiting(&mut third).await);
    complete(first, |steps| early.matrix(promql_plan("level", steps)), false);
    let second = second.await;
    assert!(is_waiting(&mut third).await, "it waits for the second");

    // A query that arrives now may have been preceded by another write.
    let mut fourth = pin!(cache.lookup(&tenant, query()));
    assert!(is_waiting(&mut fourth).await);
    let expected = complete(second, |steps| front.matrix(promql_plan("level", steps)), false);
    assert_eq!(expected, front.matrix(promql_plan("level", steps)));
    let third = third.await;
    let changes = third.known_changes().unwrap();
    assert_eq!(complete::<MatrixSeries>(third.validate(changes), |_| unreachable!(), false), expected);
    assert_eq!(fourth.await.known_changes(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_that_store_nothing_do_not_run_in_turn() {
    let cache = cache();
    let tenant = Tenant::default();
    let lookup = || cache.lookup(&tenant, promql_query("level", steps(100, 600)).unwrap());
    let first = lookup().await;
    let mut second = pin!(lookup());
    let mut third = pin!(lookup());
    assert!(is_waiting(&mut second).await && is_waiting(&mut third).await);
    drop(first);
    let _running = second.await;
    assert!(!is_waiting(&mut third).await);
}

async fn is_waiting(future: &mut (impl Future + Unpin)) -> bool {
    tokio::time::timeout(Duration::ZERO, future).await.is_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_whose_steps_depend_on_their_range_are_recognized() {
    let mut replicas = Replicas::new(0).await;
    let steps = steps(100, 600);
    replicas.write("a", 1..600, 3).await;
    let front = Front { cache: &cache(), reader: replicas.reader().await };
    for text in [
        "level @ end()",
        "level * on (job) target_info",
        "info(level)",
        "time()",
        "level offset range()",
        "level - start()",
        "level / step()",
    ] {
        assert!(promql_query(text, steps).is_none(), "{text}");
    }
    for text in [
        "events_total",
        "sum(events_total)",
        "rate(events_total[5m])",
        "sum(last_over_time(events_total[5m]))",
    ] {
        assert!(front.promql(promql_plan(text, steps)).is_range_dependent, "{text}");
    }
    for text in [
        "{} >> {} | rate()",
        "{} | rate() by (trace:rootService)",
        "{ trace:duration > 1s } | rate()",
        "{} | rate() by (name) | bottomk(1)",
        "{} | compare({ status = error })",
    ] {
        assert!(traceql_execution(text, steps).range_query().is_none(), "{text}");
    }
}
