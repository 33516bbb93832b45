//! Tests that pushed-down aggregations equal evaluation on the front, and hold only their results.

use oteld_columnar::model::*;
use oteld_columnar::scan::ScanBudget;
use oteld_promql::leaf::leaf;
use oteld_promql::{
    Data, Execution, LOOKBACK_MS, NativeHistogram, Plan, QueryOutput, SamplesRequest, Timeline,
};
use oteld_query_foundation::QueryErrorKind;
use proptest::prelude::*;
use proptest::sample::select;

use super::world::{COUNTER, DELTA, GAUGE, START, World, show};

const CLASSIC: MetricKind = MetricKind::Histogram { temporality: Temporality::Cumulative };
const NATIVE: MetricKind = MetricKind::ExponentialHistogram { temporality: Temporality::Cumulative };

/// Seconds from [`START`] to the start of a storage window, at which a new shard count can take effect.
const BOUNDARY: i64 = 6_400;

fn plan(world: &World, query: &str, (start, end, step): (i64, i64, i64)) -> Plan {
    let timeline =
        Timeline { start_ms: (START + start) * 1000, end_ms: (START + end) * 1000, step_ms: step * 1000 };
    Plan::range(query, timeline, LOOKBACK_MS, &world.limits).expect(query)
}

/// Runs a query at 50 and 60 seconds. Returns the result as text, and the number of rounds.
fn run(world: &World, query: &str) -> (String, usize) {
    let (output, rounds) = world.execute(plan(world, query, (50, 60, 10))).expect(query);
    (show(&output), rounds)
}

fn classic(count: u64) -> PointValue {
    let bucket_counts = vec![count; 2];
    let explicit_bounds = vec![1.0];
    PointValue::Histogram(Box::new(Histogram {
        count: 2 * count,
        bucket_counts,
        explicit_bounds,
        ..Default::default()
    }))
}

/// Adds the samples at the given seconds of a counter that grows by 1 per second.
fn add_counter(world: &mut World, pod: usize, seconds: impl Iterator<Item = u32>) {
    let points =
        seconds.map(|at| World::point(at.into(), PointValue::Double(f64::from(1000 + at)))).collect();
    let attributes = [("pod", &*pod.to_string()), ("service", ["a", "b"][pod % 2])];
    world.add("c", "", COUNTER, &attributes, points);
}

/// Creates 100 counters and 100 histograms of two services, with a limit of 20 series.
fn fleet() -> World {
    let mut world = World::default();
    world.limits.series_max = 20;
    world.resource = vec![("service.instance.id", "i"), ("process.pid", "1")];
    for pod in 0..100 {
        add_counter(&mut world, pod, (0..=60).step_by(10));
        let points = (0..7_u32).map(|at| World::point(f64::from(at * 10), classic(at.into()))).collect();
        world.add("h", "", CLASSIC, &[("pod", &pod.to_string()), ("service", ["a", "b"][pod % 2])], points);
    }
    world
}

const RATE: &str = "sum by (service) (rate(c_total[30s]))";

#[test]
fn the_series_limit_applies_to_the_result_of_an_aggregation() {
    let world = fleet();
    let cases = [
        (RATE, "{service=\"a\"} 50@50 50@60\n{service=\"b\"} 50@50 50@60"),
        ("histogram_quantile(0.25, sum by (le) (rate(h_bucket[30s])))", "{} 0.5@50 0.5@60"),
        ("avg without (pod, service, instance, service_instance_id) (c_total)", "{} 1050@50 1060@60"),
        ("count(abs(-c_total) > 1055)", "{} 100@60"),
        ("count by (pod) (topk(1, c_total))", "{pod=\"0\"} 1@50 1@60"),
        ("sum(c_total) / scalar(c_total{pod=\"7\"})", "{} 100@50 100@60"),
        ("max_over_time(count(c_total)[30s:10s])", "{} 100@50 100@60"),
        ("quantile(0.5, c_total)", "{} 1050@50 1060@60"),
        ("count_values(\"v\", c_total)", "{v=\"1050\"} 100@50\n{v=\"1060\"} 100@60"),
        ("count({service=\"a\"})", "{} 200@50 200@60"),
        ("count(sum by (pod) (c_total) > 1055)", "{} 100@60"),
        ("topk(1, sum by (pod) (c_total))", "{pod=\"0\"} 1050@50 1060@60"),
    ];
    for (query, expected) in cases {
        assert_eq!(run(&world, query), (expected.to_owned(), 1), "{query}");
    }
    for query in [
        "c_total",
        "sum by (pod) (c_total)",
        "limitk(1, c_total)",
        "topk by (pod) (1, c_total)",
        "max by (pod) (sum by (pod, service) (c_total))",
    ] {
        let error = world.execute(plan(&world, query, (50, 60, 10))).expect_err(query);
        assert_eq!(error.kind, QueryErrorKind::Limit, "{query}");
    }
}

#[test]
fn a_restarted_pod_costs_one_more_round() {
    let mut world = fleet();
    add_counter(&mut world, 100, (0..=40).step_by(10));
    world.resource = vec![("service.instance.id", "i"), ("process.pid", "2")];
    add_counter(&mut world, 100, (50..=60).step_by(10));
    let expected = "{service=\"a\"} 51@50 51@60\n{service=\"b\"} 50@50 50@60";
    assert_eq!(run(&world, RATE), (expected.to_owned(), 2));
}

#[test]
fn series_that_all_changed_their_shard_are_merged_in_batches() {
    let mut world = World::default();
    world.limits.series_max = 20;
    for pod in 0..100 {
        add_counter(&mut world, pod, (0..=40).step_by(10));
        add_counter(&mut world, pod, (50..=60).step_by(10));
    }
    let expected = "{service=\"a\"} 50@50 50@60\n{service=\"b\"} 50@50 50@60";
    // After the first round, each batch has both halves of 5 series.
    assert_eq!(run(&world, RATE), (expected.to_owned(), 21));
    assert_eq!(run(&world, "sum(c_total) / scalar(c_total{pod=\"7\"})").0, "{} 100@50 100@60");
}

#[test]
fn reply_without_requested_aggregate_is_rejected() {
    let mut world = World::default();
    (0..2).for_each(|pod| add_counter(&mut world, pod, (0..=60).step_by(10)));
    let plan = plan(&world, "sum(c_total)", (60, 60, 1));
    let replies =
        |request: Option<SamplesRequest>| world.replies(leaf, &request.expect("a request")).expect("replies");
    let mut mixed = replies(plan.leaf_request());
    mixed[1] = replies(plan.clone().without_push_down().leaf_request()).remove(1);
    let result = Execution::new(plan).advance(mixed, &world.limits, &ScanBudget::unlimited());
    assert_eq!(result.map_err(|error| error.kind), Err(QueryErrorKind::Internal));
}

#[test]
fn aggregating_a_series_allocates_nothing() {
    let allocations = |pods: usize, query: &str| {
        let mut world = World::default();
        for pod in 0..pods {
            add_counter(&mut world, pod, (0..=60).step_by(10));
        }
        let count = |query: &str| {
            let request = plan(&world, query, (50, 60, 10)).leaf_request().expect("a request");
            allocation_counter::measure(|| drop(world.replies(leaf, &request))).count_total
        };
        // A deferred matcher rejects all series after the scan, so the difference excludes the fixture.
        count(query).saturating_sub(count(&query.replace("c_total", "c_total{otel_stream=\"x\"}")))
    };
    for query in [RATE, "max without (pod) (c_total * 2)"] {
        // Only the buffers of the replies grow.
        assert!(allocations(1000, query) < allocations(10, query) + 20, "{query}");
    }
}

const AGGREGATIONS: &[&str] = &[
    "sum G (X)",
    "avg G (X)",
    "min G (X)",
    "max G (X)",
    "count G (X)",
    "group G (X)",
    "stddev G (X)",
    "stdvar G (X)",
    "topk G (1, X)",
    "bottomk G (2, X)",
    "quantile G (0.3, X)",
    "count_values G (\"a\", X)",
    "sum G (X) / count G (X) or X",
    "max_over_time(count G (X)[1m:20s])",
];

const GROUPINGS: &[&str] = &[
    "",
    "by (a)",
    "by (le, service_version)",
    "by (__name__, otel_stream)",
    "without (a)",
    "without (instance, le)",
];

const INPUTS: &[&str] = &[
    "m",
    "m{service_version=\"1\"} offset 10s",
    "m{otel_stream!=\"room=1\"}",
    "m_bucket{le!=\"1\"}",
    "{a=~\".+\"}",
    "{__name__=~\".+\"}",
    "rate(m[1m])",
    "rate(m_total[1m])",
    "increase(m_bucket[2m])",
    "last_over_time({__name__=~\"m.*\"}[30s])",
    "count_over_time({__name__=~\"m|m_total\"}[30s])",
    "quantile_over_time(0.5, m[1m])",
    "m > 2",
    "3 <= bool m_total",
    "-m / (1 + 1)",
    "1 / m",
    "clamp(round(sqrt(m), 0.5), 1, 2)",
    "histogram_count(m)",
];

/// Metric kind, resource attributes, value of the attribute `a`, first second, and the values at intervals of 10
/// seconds. `None` is a stale marker.
type Stream = (MetricKind, [&'static str; 3], &'static str, i64, Vec<Option<u8>>);

fn any_stream() -> impl Strategy<Value = Stream> {
    let resource =
        [select(&["", "1", "2", "3"][..]), select(&["", "1", "2"][..]), select(&["", "", "", "1"][..])];
    let values = prop::collection::vec(prop::option::weighted(0.9, 0..6_u8), 1..8);
    (
        select(&[GAUGE, GAUGE, COUNTER, DELTA, CLASSIC, NATIVE][..]),
        resource,
        select(&["x", "y"][..]),
        -80..60_i64,
        values,
    )
}

fn world_of(streams: &[Stream], changes_shards: bool) -> World {
    let mut world = World::default();
    for (index, (kind, [instance, version, room], a, first, values)) in streams.iter().enumerate() {
        let resource = [("service.instance.id", *instance), ("service.version", *version), ("room", *room)];
        world.resource = resource.into_iter().filter(|(_, value)| !value.is_empty()).collect();
        let value = |value: u8| match *kind {
            CLASSIC => classic(value.into()),
            NATIVE => PointValue::ExponentialHistogram(Box::new(ExponentialHistogram {
                count: value.into(),
                positive: ExponentialBuckets { offset: index as i32 % 3, bucket_counts: vec![value.into()] },
                ..Default::default()
            })),
            _ => PointValue::Double(f64::from(value) * 1.1),
        };
        let point = |(at, one): (i64, &Option<u8>)| {
            let seconds = (BOUNDARY + first + at * 10) as f64;
            one.map_or(World::stale(seconds), |one| World::point(seconds, value(one)))
        };
        let boundary = World::stale(BOUNDARY as f64).time_unix_nano;
        let (before, after) =
            (0..).zip(values).map(point).partition(|point| changes_shards && point.time_unix_nano < boundary);
        if changes_shards {
            world.add("m", "", *kind, &[("a", a)], before);
        }
        world.add("m", "", *kind, &[("a", a)], after);
    }
    world
}

/// Flattens a range result into its numbers, each with a description of its position.
fn numbers(output: &QueryOutput) -> Vec<(String, f64)> {
    let Data::Matrix(matrix) = &output.data else { panic!("not a matrix") };
    let mut numbers = Vec::new();
    for series in matrix {
        numbers.extend(
            series.samples.iter().map(|(time_ms, value)| (format!("{} {time_ms}", series.labels), *value)),
        );
        for (time_ms, histogram) in &series.histograms {
            let NativeHistogram { count, positive, .. } = &**histogram;
            let bucket =
                |index: i32| positive.iter().find(|(at, _)| *at == index).map_or(0.0, |(_, count)| count);
            let values = [*count, bucket(1), bucket(2), bucket(3)];
            numbers.extend(values.map(|value| (format!("{} {time_ms} histogram", series.labels), value)));
        }
    }
    numbers
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn pushdown_equals_evaluation_on_the_front(
        streams in prop::collection::vec(any_stream(), 1..24),
        changes_shards in any::<bool>(),
        queries in prop::collection::vec((select(AGGREGATIONS), select(GROUPINGS), select(INPUTS)), 1..8),
        samples_max in select(&[400, 1 << 20][..]),
    ) {
        let mut world = world_of(&streams, changes_shards);
        for (aggregation, grouping, input) in queries {
            let query = aggregation.replace('G', grouping).replace('X', input);
            let plan = plan(&world, &query, (BOUNDARY - 40, BOUNDARY + 80, 30));
            world.limits.samples_max = usize::MAX;
            let expected = world.execute(plan.clone().without_push_down()).map(|(output, _)| output);
            // A low limit makes the batches small.
            world.limits.samples_max = samples_max;
            match (world.execute(plan).map(|(output, _)| output), expected) {
                (Err(error), _) if error.kind == QueryErrorKind::Limit && samples_max < 1 << 20 => {}
                (Ok(pushed), Ok(expected)) => {
                    prop_assert_eq!((&pushed.warnings, &pushed.infos), (&expected.warnings, &expected.infos), "{}", query);
                    let pushed = numbers(&pushed);
                    let expected = numbers(&expected);
                    let is_close = |((place, a), (other, b)): (&(String, f64), &(String, f64))| {
                        place == other && (a == b || (a - b).abs() <= 1e-9 * b.abs() + 1e-14 || (a.is_nan() && b.is_nan()))
                    };
                    let are_close = pushed.len() == expected.len() && pushed.iter().zip(&expected).all(is_close);
                    prop_assert!(are_close, "{}: {:?} {:?}", query, pushed, expected);
                }
                (pushed, expected) => prop_assert_eq!(pushed, expected, "{}", query),
            }
        }
    }
}
