//! Compares cached results with fresh ones while a real store receives writes, flushes, compacts and expires rows.

use std::ops::Range;

use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::{
    LogRecord, LogRow, Metric, MetricKind, MetricRow, Point, PointValue, RequestId, Resource, Rows, Scope,
    Series, Shard, Stream, Temporality,
};
use oteld_env::Random;
use oteld_logql::{self as logql, Direction, QueryParameters, QueryResult, QueryTime};
use oteld_promql::{Data, Execution, LOOKBACK_MS, MatrixSeries, Plan, QueryOutput};
use oteld_query_foundation::{LeafContext, Limits};
use oteld_query_testing::{START, TestStore, pick};
use oteld_store::Floors;

use super::*;
use crate::Request;

const MINUTE_MS: i64 = 60_000;
const COUNTER: MetricKind = MetricKind::Sum { monotonic: true, temporality: Temporality::Cumulative };
const DELTA: MetricKind = MetricKind::Sum { monotonic: true, temporality: Temporality::Delta };

const PROMQL: [&str; 8] = [
    "level",
    "sum by (job) (increase(jobs_total[10m]))",
    "max_over_time(level[1h] offset 2h) - level",
    "level offset -30m",
    "topk(1, max_over_time(sum by (job) (level)[1h:7m]))",
    "absent(level{job='b'})",
    "level smoothed offset 30s",
    "max(increase(jobs_total[step() * 2] smoothed offset -30s))",
];
const LOGQL: [&str; 2] = [
    "sum by (service_name) (count_over_time({service_name=~`.+`}[20m]))",
    "rate({service_name=`a`}[5m] offset 1h)",
];

struct World {
    data: TestStore,
    random: Random,
    cache: Arc<ResultCache>,
}

fn nanos(minute: i64) -> u64 {
    START + (minute * MINUTE_MS * NANOS_PER_MS) as u64
}

fn steps(first_minute: i64, last_minute: i64) -> Timeline {
    let [start_ms, end_ms] = [first_minute, last_minute].map(|minute| nanos(minute) as i64 / NANOS_PER_MS);
    Timeline { start_ms, end_ms, step_ms: 5 * MINUTE_MS }
}

impl World {
    async fn new(seed: u64) -> Self {
        World {
            data: TestStore::open(Some(logql::LEVEL_CLASSIFIER)).await,
            random: Random::from_seed(seed),
            cache: Arc::new(ResultCache::new(8 << 20)),
        }
    }

    /// Writes a gauge, a counter, a delta sum and a log record for each minute. Existing points may be superseded.
    async fn write(&self, job: &str, minutes: Range<i64>) {
        let tenant = Tenant::default();
        let request = RequestId(self.random.next_u128());
        let resource = Arc::new(Resource {
            attributes: [("service.name", job)].into_iter().collect(),
            ..Resource::default()
        });
        let scope = Arc::new(Scope::default());
        let mut points = Vec::new();
        for (name, kind) in [("level", MetricKind::Gauge), ("jobs", COUNTER), ("events", DELTA)] {
            let (unit, description, metadata, attributes) = Default::default();
            let metric = Arc::new(Metric { name: name.into(), unit, description, kind, metadata });
            let id = series_id(&tenant, &resource, &scope, &metric, &attributes);
            let series =
                Arc::new(Series { id, resource: resource.clone(), scope: scope.clone(), metric, attributes });
            points.extend(minutes.clone().map(|minute| {
                let value = PointValue::Int(self.random.in_range(0..1000) as i64);
                let point = Point {
                    time_unix_nano: nanos(minute),
                    start_time_unix_nano: nanos(minute - minute % 100) - 1_000_000_000,
                    flags: 0,
                    value,
                    exemplars: Vec::new(),
                };
                MetricRow { series: series.clone(), point }
            }));
        }
        let stream = Arc::new(Stream { id: stream_id(&tenant, &resource, &scope), resource, scope });
        let log = |(minute, ordinal)| {
            let record =
                LogRecord { time_unix_nano: nanos(minute), body: "line".into(), ..LogRecord::default() };
            LogRow { stream: stream.clone(), request, ordinal, record }
        };
        for rows in [Rows::Metrics(points), Rows::Logs(minutes.zip(0..).map(log).collect())] {
            self.data.append(request, [(Shard(0), rows)]).await;
        }
    }

    fn leaf<R: Request>(&self, request: R) -> R::Reply {
        let scan = &self.data.store.pin();
        let shards = Arc::new([Shard(0)].into());
        let budget = &ScanBudget::unlimited();
        request
            .execute(&LeafContext {
                scan,
                tenant: Tenant::default(),
                shards,
                budget,
                limits: &Limits::default(),
            })
            .unwrap()
    }

    fn lookup(&self, query: RangeQuery) -> Lookup {
        let reply = self.leaf(query.versions_request());
        self.cache.lookup(&Tenant::default(), query, reply)
    }

    fn promql(&self, text: &str, steps: Timeline) -> QueryOutput {
        let limits = Limits::default();
        let mut execution = Execution::new(Plan::range(text, steps, LOOKBACK_MS, &limits).unwrap());
        let reply = self.leaf(execution.request().unwrap());
        execution.advance(vec![reply], &limits, &ScanBudget::unlimited()).unwrap().unwrap()
    }

    fn matrix(&self, text: &str, steps: Timeline) -> Vec<MatrixSeries> {
        let QueryOutput { data: Data::Matrix(series), is_range_dependent: false, .. } =
            self.promql(text, steps)
        else {
            unreachable!()
        };
        series
    }

    fn logql(&self, plan: &logql::Plan) -> Vec<logql::Samples> {
        let logql::Plan::Metric(plan) = plan else { unreachable!() };
        let reply = self.leaf(plan.request().unwrap());
        let result = plan.finish(vec![reply], &Limits::default(), &ScanBudget::unlimited());
        let Ok(QueryResult::Matrix(series)) = result else { unreachable!() };
        series
    }

    /// Asserts that every query has the same result with and without the cache.
    fn compare(&self, steps: Timeline) {
        for text in PROMQL {
            let lookup = self.lookup(range_query(text, steps).unwrap());
            let remaining = self.matrix(text, lookup.remaining());
            assert_eq!(complete(lookup, remaining, false), self.matrix(text, steps), "{text}");
        }
        for text in LOGQL {
            let [start_unix_nano, end_unix_nano, step_nanos] =
                [steps.start_ms, steps.end_ms, steps.step_ms].map(|ms| (ms * NANOS_PER_MS) as u64);
            let kind = QueryTime::Range { start_unix_nano, end_unix_nano, step_nanos };
            let mut plan = logql::plan(
                text,
                QueryParameters { kind, limit: 1, direction: Direction::Forward },
                &Limits::default(),
            )
            .unwrap();
            let expected = self.logql(&plan);
            let lookup = self.lookup(plan.range_query(text).unwrap());
            plan.start_at(lookup.remaining().start_ms);
            assert_eq!(complete(lookup, self.logql(&plan), false), expected, "{text}");
        }
    }
}

fn range_query(text: &str, steps: Timeline) -> Option<RangeQuery> {
    Plan::range(text, steps, LOOKBACK_MS, &Limits::default()).unwrap().range_query(text)
}

fn complete<S: CachedSeries>(lookup: Lookup, mut series: Vec<S>, has_warnings: bool) -> Vec<S> {
    let evaluation = Evaluation { series: &mut series, infos: &mut BTreeSet::new(), has_warnings };
    lookup.complete(evaluation, &ScanBudget::unlimited()).unwrap();
    series
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_is_consistent_under_writes_compaction_and_retention() {
    for seed in 0..4 {
        let world = World::new(seed).await;
        let mut now = 900;
        let mut floor = 0;
        world.write("a", 1..now).await;
        world.data.store.flush().await.unwrap();
        for version in 1..40 {
            let late = world.random.in_range(1..now as u64) as i64;
            match world.random.in_range(0..8) {
                0 => world.write(pick(&world.random, &["a", "b"]), late..late + 3).await,
                1 | 2 => world.data.store.flush().await.unwrap(),
                3 => world.data.store.compact().await.unwrap(),
                4 => {
                    floor += 70;
                    let everyone = Signal::ALL.map(|signal| (signal, nanos(floor))).into();
                    world
                        .data
                        .store
                        .raise_floors(Floors { everyone, version, ..Floors::default() })
                        .await
                        .unwrap();
                }
                _ => {
                    world.write("a", now..now + 15).await;
                    now += 15;
                }
            }
            let back = pick(&world.random, &[0, 0, 0, 0, 100]);
            world.compare(steps(now - 720 - back, now - back + pick(&world.random, &[0, 2])));
        }
        let CacheUsage { reused_steps, evaluated_steps, .. } = world.cache.usage();
        assert!(4 * reused_steps > evaluated_steps, "{reused_steps} reused, {evaluated_steps} evaluated");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_steps_from_the_first_change_are_evaluated_again() {
    let world = World::new(0).await;
    world.write("a", 1..600).await;
    world.data.store.flush().await.unwrap();
    let first_evaluated = |has_warnings| {
        let lookup = world.lookup(range_query("level", steps(100, 600)).unwrap());
        let remaining = lookup.remaining();
        complete(lookup, world.matrix("level", remaining), has_warnings);
        (remaining.start_ms - steps(0, 0).start_ms) / MINUTE_MS
    };
    assert_eq!([true, false].map(first_evaluated), [100, 100], "a partial result is not stored");
    assert_eq!(first_evaluated(false), 600);
    world.write("b", 400..401).await;
    assert_eq!(
        [false, false].map(first_evaluated),
        [395, 600],
        "a point can hide those of the 7.5 minutes before it"
    );
    world.write("b", 10..11).await;
    assert_eq!(first_evaluated(false), 600, "the write precedes the range");
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_whose_steps_depend_on_their_range_are_recognized() {
    let world = World::new(0).await;
    let steps = steps(100, 600);
    world.write("a", 1..600).await;
    for text in [
        "level @ end()",
        "level * on (job) target_info",
        "info(level)",
        "time()",
        "level offset range()",
        "level - start()",
        "level / step()",
    ] {
        assert!(range_query(text, steps).is_none(), "{text}");
    }
    for text in [
        "events_total",
        "sum(events_total)",
        "rate(events_total[5m])",
        "sum(last_over_time(events_total[5m]))",
    ] {
        assert!(world.promql(text, steps).is_range_dependent, "{text}");
    }
}
