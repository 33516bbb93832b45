//! Tests of series that several processes write, against a model that counts their events.

use oteld_columnar::model::remote_write::HaReplica;
use oteld_columnar::model::*;
use oteld_promql::{LOOKBACK_MS, Plan, Timeline};
use proptest::prelude::*;

use super::world::{COUNTER, GAUGE, START, World, show};

const CUMULATIVE: Temporality = Temporality::Cumulative;

/// Each cumulative kind, with a query for the number of its events in two days.
const KINDS: [(MetricKind, &str); 4] = [
    (COUNTER, "increase(m_total[2d])"),
    (MetricKind::Histogram { temporality: CUMULATIVE }, "increase(m_bucket{le='1'}[2d])"),
    (MetricKind::ExponentialHistogram { temporality: CUMULATIVE }, "histogram_count(increase(m[2d]))"),
    (MetricKind::Summary, "increase(m_count[2d])"),
];

fn point(kind: MetricKind, start_seconds: f64, seconds: f64, count: u64) -> Point {
    let value = match kind {
        MetricKind::Histogram { .. } => {
            let histogram = Histogram {
                count,
                bucket_counts: vec![count, 0],
                explicit_bounds: vec![1.0],
                ..Default::default()
            };
            PointValue::Histogram(histogram.into())
        }
        MetricKind::ExponentialHistogram { .. } => {
            let positive = ExponentialBuckets { offset: 0, bucket_counts: vec![count] };
            PointValue::ExponentialHistogram(
                ExponentialHistogram { count, positive, ..Default::default() }.into(),
            )
        }
        MetricKind::Summary => PointValue::Summary(Summary { count, ..Summary::default() }.into()),
        _ => PointValue::Int(count as i64),
    };
    let start_time_unix_nano = World::point(start_seconds, PointValue::None).time_unix_nano;
    Point { start_time_unix_nano, ..World::point(seconds, value) }
}

/// The processes that run one after another on a host: the seconds before each starts, and the events of each of its
/// export intervals.
fn host() -> impl Strategy<Value = Vec<(u32, Vec<u64>)>> {
    let pause = prop_oneof![Just(0), 0..100_u32];
    prop::collection::vec((pause, prop::collection::vec(1..50_u64, 1..8)), 1..5)
}

proptest! {
    #[test]
    fn every_event_of_restarting_writers_counts_once(
        hosts in prop::collection::vec(host(), 1..5),
        (kind, query) in prop::sample::select(&KINDS[..]),
        shard_change in prop::option::of(0..400_u32),
    ) {
        let mut points = Vec::new();
        for (index, processes) in hosts.iter().enumerate() {
            let mut now = index as f64 / 8.0;
            for (pause, events) in processes {
                let start = now + f64::from(*pause);
                now = start;
                for exported in 1..=events.len() {
                    now += 10.0;
                    points.push(point(kind, start, now, events[..exported].iter().sum()));
                }
            }
        }
        let cut = World::point(shard_change.map_or(1e6, f64::from), PointValue::None).time_unix_nano;
        let (before, after) = points.into_iter().partition(|point| point.time_unix_nano < cut);
        let mut world = World::default();
        world.add("m", "", kind, &[], before);
        world.add("m", "", kind, &[], after);

        let events: u64 = hosts.iter().flatten().flat_map(|(_, events)| events).sum();
        prop_assert_eq!(world.query(&format!("sum({query})"), 86_400.0), format!("{{}} {events}"));
        if shard_change.is_none() {
            prop_assert_eq!(world.query(&format!("count({query}) <= bool {}", hosts.len()), 86_400.0), "{} 1");
        }
    }
}

/// Adds a counter of two hosts that each count one event per second, and have been up for the given seconds.
fn two_hosts(uptimes: [f64; 2], start_of: impl Fn(f64) -> f64) -> World {
    let of_host = |(uptime, offset): (f64, f64)| {
        let start = start_of(uptime);
        (0..12).map(f64::from).map(move |index| {
            let seconds = index * 10.0 + offset;
            point(COUNTER, start, seconds, (uptime + seconds) as u64)
        })
    };
    let mut world = World::default();
    world.add("m", "", COUNTER, &[], uptimes.into_iter().zip([0.0, 3.0]).flat_map(of_host).collect());
    world
}

#[test]
fn hosts_with_equal_resources_become_two_series() {
    let world = two_hosts([500_000.0, 1000.0], |uptime| -uptime);
    assert_eq!(
        world.query("rate(m_total[1m])", 115.0),
        "{otel_stream=\"writer=1\"} 1\n{otel_stream=\"writer=2\"} 1"
    );
    assert_eq!(
        world.query("m_total{otel_stream='writer=2'}", 115.0),
        "m_total{otel_stream=\"writer=2\"} 1113"
    );
    assert!(world.instant("sum(rate(m_total[1m]))", 115.0).unwrap().warnings.is_empty());
}

#[test]
fn writers_with_equal_start_times_get_a_warning() {
    let world = two_hosts([500_000.0, 1000.0], |_| -600_000.0);
    for (query, warns) in [
        ("sum(rate(m_total[2m]))", true),
        ("rate(m_total[2m:5s])", true),
        ("increase(sum(m_total)[2m:5s])", true),
        ("max_over_time(m_total[2m:5s])", false),
        ("rate(timestamp(m_total)[2m:5s])", false),
        ("resets(count(m_total)[2m:5s])", false),
    ] {
        let warnings = world.instant(query, 115.0).unwrap().warnings;
        assert_eq!(warnings.iter().any(|text| text.contains("service.instance.id")), warns, "{query}");
    }
}

#[test]
fn matching_series_by_their_writers_gets_a_warning() {
    let world = two_hosts([500_000.0, 1000.0], |uptime| -uptime);
    for (query, warns) in [
        ("m_total / m_total", true),
        ("m_total and on (otel_stream) m_total", true),
        ("m_total / ignoring (otel_stream) group_left sum without (otel_stream) (m_total)", false),
        ("sum(m_total) / sum(m_total) * 2", false),
    ] {
        assert_eq!(!world.instant(query, 115.0).unwrap().warnings.is_empty(), warns, "{query}");
    }
}

#[test]
fn a_restart_at_the_previous_point_is_a_reset() {
    let intervals =
        (0..5).map(|index| point(MetricKind::Summary, f64::from(index * 10), f64::from(index * 10 + 10), 80));
    let mut world = World::default();
    world.add("known", "", MetricKind::Summary, &[], intervals.collect());
    assert_eq!(world.query("increase(known_count[5m])", 200.0), "{} 400");

    // The first point says that its start is unknown, and the later ones continue it.
    let continued = (0..3).map(|index| point(COUNTER, 10.0, f64::from(index * 10 + 10), 500 + index as u64));
    world.add("unknown", "", COUNTER, &[], continued.collect());
    assert_eq!(world.query("resets(unknown_total[5m]) + floor(increase(unknown_total[5m]))", 200.0), "{} 3");
}

#[test]
fn info_gives_each_process_its_own_attributes() {
    let mut world = World::default();
    for (pid, name, offset) in [("1", "postgres", 0.0), ("2", "nginx", 1.0), ("3", "cron", 2.0)] {
        world.resource = vec![("host.name", "h"), ("process.pid", pid), ("process.executable.name", name)];
        let points = || {
            (0..5)
                .map(|index| World::point(f64::from(index * 10) + offset, PointValue::Double(offset)))
                .collect()
        };
        world.add("memory", "", GAUGE, &[], points());
        // A metric of only one process has no label that tells the processes apart.
        world.add(name, "", GAUGE, &[], points());
    }
    let by_name = |query: &str| world.query(&format!("sum by (process_executable_name) ({query})"), 50.0);
    let all = "{process_executable_name=\"cron\"} 2\n{process_executable_name=\"nginx\"} 1\n\
               {process_executable_name=\"postgres\"} 0";
    assert_eq!(by_name("info(memory)"), all);
    assert_eq!(by_name("info(max_over_time(memory[1m]))"), all);
    assert_eq!(by_name("info(topk(3, memory))"), all);
    assert_eq!(by_name("info(label_replace(memory, 'a', 'b', '', ''))"), all);
    assert_eq!(by_name("info(sum without (state) (nginx))"), "{process_executable_name=\"nginx\"} 1");
    assert_eq!(by_name("info(nginx)"), "{process_executable_name=\"nginx\"} 1");
    assert_eq!(
        by_name("info(memory, {process_executable_name='nginx'})"),
        "{process_executable_name=\"nginx\"} 1"
    );
}

#[test]
fn failover_to_a_lagging_replica_is_no_reset() {
    // The counter grows by 60 once a minute. The second replica is a minute behind, and fills an outage of the first.
    let scrape = |replica: &[u8], seconds: u32, lag: u32| Point {
        flags: HaReplica::named(replica).flags(),
        ..World::point(seconds.into(), PointValue::Double((1_000_000 + seconds / 60 * 60 - lag).into()))
    };
    for name in ["requests_total", "requests"] {
        let preferred = (5..1200).step_by(15).filter(|seconds| !(500..700).contains(seconds));
        let other = (12..1200).step_by(15).map(|seconds| scrape(b"b", seconds, 60));
        let mut world = World::remote_write("job", "instance");
        world.add(
            name,
            "",
            GAUGE,
            &[],
            preferred.map(|seconds| scrape(b"a", seconds, 0)).chain(other).collect(),
        );
        assert_eq!(world.query(&format!("sum(round(rate({name}[15m]), 0.2))"), 1200.0), "{} 1");
        assert_eq!(world.query(&format!("sum(resets({name}[15m]))"), 1200.0), "{} 0");
        assert_eq!(world.query(&format!("sum(resets({name}[15m:5s]))"), 1200.0), "{} 0");
    }
}

#[test]
fn replicas_that_disagree_at_a_failover_get_a_warning() {
    type Counter = fn(u32) -> u32;
    let steady: Counter = |seconds| 100_000 + seconds;
    // The first replica stops after 600 s.
    let cases: [(Counter, Counter, bool); 4] = [
        (steady, |seconds| 30_000 + seconds, true),
        (|seconds| (100_000 + seconds) % 100_560, |seconds| (99_910 + seconds) % 100_560, true),
        (steady, |seconds| 99_910 + seconds, false),
        (steady, |seconds| (100_000 + seconds) % 100_600, false),
    ];
    for (index, (first, second, warns)) in cases.into_iter().enumerate() {
        let scrape = |replica: &[u8], seconds: u32, counter: Counter| Point {
            flags: HaReplica::named(replica).flags(),
            ..World::point(seconds.into(), PointValue::Double(counter(seconds).into()))
        };
        let points = (5..600).step_by(15).map(|seconds| scrape(b"a", seconds, first));
        let points = points.chain((12..1200).step_by(15).map(|seconds| scrape(b"b", seconds, second)));
        let mut world = World::remote_write("job", "instance");
        world.add("m_total", "", GAUGE, &[], points.collect());
        let warnings = world.instant("rate(m_total[15m])", 1200.0).unwrap().warnings;
        assert_eq!(!warnings.is_empty(), warns, "case {index}: {warnings:?}");
    }
}

#[test]
fn points_after_a_range_are_its_context_up_to_the_horizon() {
    // The last point shows that the first writer has not ended, but runs beside the second.
    let points =
        [(0.0, 10.0), (0.0, 20.0), (0.0, 30.0), (35.0, 40.0), (35.0, 50.0), (35.0, 60.0), (0.0, 75.0)];
    let query = |point_count: usize, now_seconds: i64| {
        let counted =
            |(start, seconds): &(f64, f64)| point(COUNTER, *start, *seconds, (seconds - start) as u64);
        let mut world = World::default();
        world.add("m", "", COUNTER, &[], points[..point_count].iter().map(counted).collect());
        let steps = Timeline { start_ms: START * 1000, end_ms: (START + 60) * 1000, step_ms: 10_000 };
        let plan = Plan::range("sum(m_total)", steps, LOOKBACK_MS, &world.limits).unwrap();
        let horizon_ms = plan.horizon_ms((START + now_seconds) * 1000);
        show(&world.execute(plan.with_horizon(horizon_ms)).unwrap().0)
    };
    let one_writer = "{} 10@10 20@20 30@30 5@40 15@50 25@60";
    assert_eq!(query(6, 1000), one_writer);
    assert_eq!(query(7, 0), one_writer, "a clock that is behind hides no point of the range");
    assert_eq!(query(7, 84), one_writer);
    assert_eq!(query(7, 85), "{} 10@10 20@20 30@30 35@40 45@50 55@60");
}
