//! Exact answers for senders that have been seen in practice.

use std::ops::RangeInclusive;

use oteld_columnar::model::{MetricKind, Point, PointValue, Temporality};
use oteld_promql::{Data, MatchOp, Matcher, Plan, is_stale};

use crate::world::{COUNTER, DELTA, GAUGE, START, World, show};

const UP_DOWN_COUNTER: MetricKind =
    MetricKind::Sum { monotonic: false, temporality: Temporality::Cumulative };

/// A two-hour window begins this many seconds after the origin of the tests.
const BOUNDARY: i64 = 6400;

fn point(start: i64, seconds: i64, value: i64) -> Point {
    let start_time_unix_nano = (START + start) as u64 * 1_000_000_000;
    Point { start_time_unix_nano, ..World::point(seconds as f64, PointValue::Int(value)) }
}

fn warns(world: &World, query: &str, seconds: f64, text: &str) -> bool {
    world.instant(query, seconds).expect(query).warnings.iter().any(|warning| warning.contains(text))
}

#[test]
fn a_restart_of_a_scraper_is_no_burst() {
    for (total, rate) in [(50_000_000, 10), (5000, 1), (42, 0)] {
        for restart in [470, 475] {
            let scrape = |at| point(if at > restart { restart } else { -86_400 }, at, total + rate * at);
            let mut world = World::default();
            world.add("m", "", COUNTER, &[], (0..=900).step_by(10).map(scrape).collect());
            for seconds in [480, 490, 600, 770, 775, 900] {
                assert_eq!(
                    world.query("round(rate(m_total[5m]), 0.1)", seconds.into()),
                    format!("{{}} {rate}"),
                    "{total}"
                );
            }
            assert!(warns(&world, "rate(m_total[5m])", 600.0, "its value continues"));
            assert!(!warns(&world, "rate(m_total[5m])", 900.0, "") && !warns(&world, "m_total", 600.0, ""));
        }
    }
}

#[test]
fn the_first_value_of_a_scraper_is_no_increase() {
    for (scope, total) in [("", 50_000_000), ("otelcol/nginxreceiver", 700)] {
        let mut world = World::default();
        world.scope = scope;
        world.add("m", "", COUNTER, &[], (1..=301).step_by(10).map(|at| point(0, at, total + at)).collect());
        world.add("once", "", COUNTER, &[], vec![point(0, 1, total)]);
        assert_eq!(world.query("increase(m_total[5m]) < bool 120", 101.0), "{} 1");
        assert_eq!(world.query("increase(once_total[5m])", 5.0), "");
        assert!(warns(&world, "increase(once_total[5m])", 5.0, "first value"));
    }
}

#[test]
fn two_scrapers_of_one_server_count_once() {
    for (id, second_total, expected) in
        [("", 5_000_000, "{} 10"), ("db", 5_000_000, "{} 10"), ("", 900_000, "{} 20")]
    {
        let mut world = World::default();
        world.scope = "otelcol/nginxreceiver";
        world.resource.extend((!id.is_empty()).then_some(("service.instance.id", id)));
        let scrapes =
            || (0..=900).step_by(30).flat_map(|at| [(-9000, at, 5_000_000), (-7000, at + 11, second_total)]);
        world.add(
            "m",
            "",
            COUNTER,
            &[],
            scrapes().map(|(start, at, total)| point(start, at, total + 10 * at)).collect(),
        );
        world.add(
            "u",
            "",
            UP_DOWN_COUNTER,
            &[],
            scrapes().map(|(start, at, _)| point(start, at, 7)).collect(),
        );
        assert_eq!(world.query("round(sum(rate(m_total[5m])))", 900.0), expected, "{id}");
        assert_eq!(warns(&world, "sum(rate(m_total[5m]))", 900.0, "start time"), expected == "{} 10");
        if !id.is_empty() {
            assert_eq!(world.query("sum(u)", 900.0), "{} 7");
        }
    }
}

#[test]
fn a_busy_start_of_an_sdk_counts() {
    let mut world = World::default();
    world.resource = vec![("telemetry.sdk.language", "java")];
    world.add("classes", "", COUNTER, &[], (1..5).map(|minute| point(0, 60 * minute, 12_000)).collect());
    assert_eq!(world.query("increase(classes_total[5m])", 250.0), "{} 12000");
    assert!(!warns(&world, "increase(classes_total[5m])", 250.0, ""));
}

fn through_gateways(id: &'static str) -> World {
    let mut world = World::default();
    for (gateway, host) in (0..).zip(["a", "b", "c"]) {
        world.resource = vec![("service.name", "shop"), ("host.name", host)];
        world.resource.extend((!id.is_empty()).then_some(("service.instance.id", id)));
        let times = (15 * gateway..=600).step_by(45);
        world.add(
            "m",
            "",
            COUNTER,
            &[],
            times.clone().map(|at| point(-9000, at, 10 * (9000 + at))).collect(),
        );
        world.add("g", "", GAUGE, &[], times.map(|at| point(-9000, at, 7)).collect());
    }
    world
}

#[test]
fn one_process_through_three_gateways_counts_once() {
    let world = through_gateways("i");
    assert_eq!(world.query("sum(rate(m_total[5m]))", 600.0), "{} 10");
    assert!(!warns(&world, "sum(rate(m_total[5m]))", 600.0, ""));
    assert_eq!(world.query("sum(g)", 600.0), "{} 7");

    let anonymous = through_gateways("");
    assert_eq!(anonymous.query("sum(rate(m_total[5m]))", 600.0), "{} 10");
    assert!(warns(&anonymous, "sum(rate(m_total[5m]))", 600.0, "same start time"));
    assert!(warns(&anonymous, "sum(g)", 600.0, "same start time"));
}

#[test]
fn one_process_through_gateways_in_two_regions_counts_once() {
    let takes_turns = |at: i64| at % 30 == 0;
    let fails_over = |at: i64| at < 450;
    for is_in_first in [takes_turns, fails_over] {
        let mut world = World::default();
        for region in ["a", "b"] {
            world.resource = vec![("service.instance.id", "i"), ("cloud.region", region)];
            let times = (0..=600).step_by(15).filter(|at| is_in_first(*at) == (region == "a"));
            world.add(
                "m",
                "",
                COUNTER,
                &[],
                times.clone().map(|at| point(-9000, at, 10 * (9000 + at))).collect(),
            );
            world.add("u", "", UP_DOWN_COUNTER, &[], times.map(|at| point(-9000, at, 7)).collect());
        }
        assert_eq!(world.query("round(sum(rate(m_total[5m])), 2)", 600.0), "{} 10");
        assert_eq!(world.query("sum(u)", 600.0), "{} 7");
    }
}

#[test]
fn anonymous_replicas_through_shared_gateways_count_once_each() {
    let mut world = World::default();
    for (gateway, host) in (0..).zip(["a", "b", "c"]) {
        world.resource = vec![("service.name", "shop"), ("host.name", host)];
        let times = (15 * gateway..=600).step_by(45);
        let points = times.flat_map(|at| [point(-9000, at, 10 * (9000 + at)), point(-700, at + 4, 704 + at)]);
        world.add("m", "", COUNTER, &[], points.collect());
    }
    assert_eq!(world.query("sum(rate(m_total[5m]))", 600.0), "{} 11");
}

#[test]
fn the_only_point_of_a_gateway_is_no_job() {
    for id in ["i", ""] {
        let mut world = World::default();
        for (host, at) in [("a", 60), ("b", 120), ("c", 180)] {
            world.resource = vec![("service.name", "shop"), ("host.name", host)];
            world.resource.extend((!id.is_empty()).then_some(("service.instance.id", id)));
            world.add("m", "", COUNTER, &[], vec![point(0, at, 7)]);
        }
        assert_eq!(world.query("sum(increase(m_total[5m]))", 330.0), "{} 7", "{id}");
        let later = "sum(increase(m_total[5m])) or vector(0)";
        assert!(
            world.query(later, 450.0) == "{} 0"
                || id.is_empty() && warns(&world, later, 450.0, "same start time")
        );
    }
}

#[test]
fn hosts_that_started_together_get_no_warning() {
    let mut world = World::default();
    for host in ["a", "b"] {
        world.resource = vec![("service.name", "shop"), ("host.name", host)];
        world.add("m", "", COUNTER, &[], (15..3000).step_by(15).map(|at| point(0, at, at)).collect());
    }
    let query = "sum(m_total - m_total offset 10m)";
    assert_eq!(world.query(query, 2100.0), "{} 1200");
    assert!(!warns(&world, query, 2100.0, ""));
}

/// Stores the gauge `g` of some instances, each with its value and the seconds of its first and last point.
fn instances(kind: MetricKind, all: &[(&'static str, i64, RangeInclusive<i64>)]) -> World {
    let mut world = World::default();
    for (id, value, seconds) in all {
        world.resource = vec![("service.name", "shop"), ("service.instance.id", id)];
        let points = seconds.clone().step_by(15).map(|at| point(seconds.start() - 15, at, *value));
        world.add("g", "", kind, &[], points.collect());
    }
    world
}

#[test]
fn a_replaced_instance_does_not_double_a_gauge() {
    for kind in [GAUGE, UP_DOWN_COUNTER] {
        let recreated = instances(kind, &[("old", 48, 0..=900), ("new", 57, 920..=1500)]);
        assert_eq!(recreated.query_range("sum(g)", 900, 930, 10), "{} 48@900 48@910 57@920 57@930");
        assert_eq!(recreated.query("sum(g)", 1100.0), "{} 57");
        assert!(!warns(&recreated, "sum(g)", 1100.0, ""));

        let rolled = instances(kind, &[("old", 48, 0..=900), ("new", 57, 850..=1500)]);
        assert_eq!(rolled.query_range("sum(g)", 840, 920, 40), "{} 48@840 105@880 57@920");
    }
}

#[test]
fn a_rolling_deployment_does_not_lower_a_sum() {
    const OLD: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    const NEW: [&str; 6] = ["g", "h", "i", "j", "k", "l"];
    // The seconds between two replacements, and from the last point of an instance to the first of its successor.
    for (pace, gap) in itertools::iproduct!([0, 2, 5, 20, 60], [-20, 1, 14, 29]) {
        let mut all = Vec::new();
        for ((index, old), new) in (0..).zip(OLD).zip(NEW) {
            let last = 900 + pace * index;
            all.extend([(old, 1, last % 15..=last), (new, 1, last + gap..=2000)]);
        }
        let world = instances(GAUGE, &all);
        let finished = 900 + 5 * pace + gap.max(1);
        for seconds in (850..finished).step_by(3) {
            assert_eq!(world.query("sum(g) >= bool 6", seconds as f64), "{} 1", "{pace} {gap} at {seconds}");
        }
        assert_eq!(world.query("sum(g)", finished as f64), "{} 6", "{pace} {gap}");
    }
}

#[test]
fn a_silent_instance_ends_only_if_it_is_replaced() {
    let lagging = instances(GAUGE, &[("a", 1, 0..=900), ("b", 2, 5..=1100)]);
    assert_eq!(lagging.query("sum(g)", 1100.0), "{} 3");
    let delayed = instances(GAUGE, &[("a", 1, 0..=900), ("b", 2, 905..=935)]);
    assert_eq!(delayed.query("sum(g)", 940.0), "{} 3");
    let returning = instances(GAUGE, &[("a", 1, 0..=900), ("a", 1, 1100..=1500), ("b", 2, 905..=1500)]);
    assert_eq!(returning.query("sum(g)", 1000.0), "{} 3");
    let scaled_up = instances(GAUGE, &[("a", 1, 0..=900), ("b", 2, 5..=900), ("c", 4, 880..=1100)]);
    assert_eq!(scaled_up.query("sum(g)", 1100.0), "{} 7");

    for (environment, start, expected) in [("", 890, "{} 2"), ("staging", 890, "{} 3"), ("", -9000, "{} 3")] {
        let mut world = instances(GAUGE, &[("a", 1, 0..=900)]);
        world.resource = vec![
            ("service.name", "shop"),
            ("service.instance.id", "b"),
            ("deployment.environment.name", environment),
        ];
        world.add("g", "", GAUGE, &[], (905..1100).step_by(15).map(|at| point(start, at, 2)).collect());
        assert_eq!(world.query("sum(g)", 1100.0), expected, "{environment} {start}");
    }
}

#[test]
fn other_readers_see_the_end_of_a_replaced_instance() {
    let world = instances(GAUGE, &[("a", 48, 0..=900), ("b", 57, 920..=1500)]);
    let matchers = [Matcher { name: "__name__".into(), op: MatchOp::Equal, value: "g".into() }];
    let plan = Plan::samples(&matchers, (START + 800) * 1000..=(START + 1100) * 1000, &world.limits);
    let Data::Matrix(series) = world.execute(plan.unwrap()).unwrap().0.data else { panic!("no matrix") };
    let has_ended = series.iter().map(|one| is_stale(one.samples.last().unwrap().1));
    assert_eq!(Vec::from_iter(has_ended), [true, false]);
}

#[test]
fn one_instance_id_in_two_clusters_is_two_senders() {
    for kind in [GAUGE, UP_DOWN_COUNTER] {
        let mut world = World::default();
        for (cluster, first, value) in [("a", 0, 900), ("b", 6, 1)] {
            world.resource = vec![("service.instance.id", "web-0"), ("k8s.cluster.name", cluster)];
            world.add(
                "g",
                "",
                kind,
                &[],
                (first..600).step_by(15).map(|at| point(first - 99, at, value)).collect(),
            );
        }
        assert_eq!(world.query_range("sum(g)", 590, 600, 10), "{} 901@590 901@600");
        assert!(!warns(&world, "sum(g)", 600.0, ""));
    }
}

#[test]
fn two_metrics_of_a_process_with_one_translated_name_get_a_warning() {
    for (second_id, second_begins, expected) in [("i", 0, true), ("other", 0, false), ("i", 120, false)] {
        let mut world = World::default();
        for (name, id, begin) in [("rq_total", "i", 0), ("rq", second_id, second_begins)] {
            world.resource = vec![("service.name", "proxy"), ("service.instance.id", id)];
            let points = (1..10).map(|index| point(begin, begin + 10 * index, index));
            world.add(name, "", COUNTER, &[(name, "x")], points.collect());
        }
        assert_eq!(warns(&world, "sum(rate(rq_total[5m]))", 240.0, r#""rq" and "rq_total""#), expected);
    }
}

#[test]
fn operands_with_different_streams_of_a_series_get_a_warning() {
    let mut world = World::default();
    for (pid, start, end) in [("1", 0, 1230), ("2", 1150, 2400)] {
        world.resource = vec![("service.instance.id", "i"), ("process.pid", pid)];
        let points = (start + 30..=end).step_by(30).map(|at| point(start, at, at - start));
        world.add("m", "", COUNTER, &[], points.collect());
    }
    assert!(warns(&world, "sum(m_total - m_total offset 3m)", 1260.0, "different streams"));
    let summed = "sum without (otel_stream) (m_total) - sum without (otel_stream) (m_total offset 3m)";
    for query in ["m_total / m_total", "m_total and m_total > 1000", summed] {
        assert!(!warns(&world, query, 1260.0, ""), "{query}");
    }
}

#[test]
fn a_new_replica_does_not_end_a_running_one() {
    // The second replica has reported, and the next point of the first is not due yet.
    let mut world = World::default();
    let points = (0..=600).step_by(60).map(|at| point(-5000, at, 100)).chain([point(610, 640, 1)]);
    world.add("connections", "", UP_DOWN_COUNTER, &[], points.collect());
    assert_eq!(world.query("sum(connections)", 650.0), "{} 101");
    assert!(warns(&world, "sum(connections)", 650.0, "misses a point"));
}

#[test]
fn distant_points_do_not_decide_whether_a_writer_has_ended() {
    let mut world = World::default();
    let first = [60, 180, 3000].map(|at| point(0, at, 50));
    world.add("m", "", COUNTER, &[], first.into_iter().chain([point(3050, 3060, 1)]).collect());
    assert_eq!(world.query("count(m_total)", 3060.0), "{} 1");
    assert_eq!(world.query_range("count(m_total)", 60, 3060, 3000), "{} 1@60 1@3060");
}

#[test]
fn a_rollback_ends_the_series_of_each_version() {
    let mut world = World::default();
    for version in ["1", "2"] {
        world.resource = vec![("service.instance.id", "i"), ("service.version", version)];
        let times = (0..900).step_by(15).filter(|at| (300..420).contains(at) == (version == "2"));
        world.add("g", "", GAUGE, &[], times.map(|at| point(0, at, 1)).collect());
    }
    let by_version = world.query_range("sum by (service_version) (g)", 250, 550, 100);
    assert_eq!(by_version, "{service_version=\"1\"} 1@250 1@450 1@550\n{service_version=\"2\"} 1@350");
    assert!(!warns(&world, "sum(g)", 450.0, ""));
}

#[test]
fn start_times_in_microseconds_are_unknown() {
    let in_micros = |point: Point| Point { start_time_unix_nano: point.start_time_unix_nano / 1000, ..point };
    let points = [(0, 10, 10), (0, 20, 20), (0, 30, 30), (100, 110, 1), (100, 120, 2), (100, 130, 3)];
    let mut world = World::default();
    world.add(
        "m",
        "",
        COUNTER,
        &[],
        points.map(|(start, at, value)| in_micros(point(start, at, value))).into(),
    );
    assert_eq!(world.query("m_total", 200.0), "m_total{} 3");
}

#[test]
fn a_longer_delta_replaces_the_one_that_it_repeats() {
    let mut world = World::default();
    world.add(
        "m",
        "",
        DELTA,
        &[],
        vec![point(0, 10, 2), point(10, 20, 2), point(10, 30, 4), point(30, 40, 2)],
    );
    world.add("constant", "", DELTA, &[], (1..5).map(|index| point(0, 10 * index, 2)).collect());
    assert_eq!(world.query("increase(m_total[5m])", 100.0), "{} 8");
    assert_eq!(world.query("increase(constant_total[5m])", 100.0), "{} 8");
}

#[test]
fn the_level_of_an_up_down_counter_of_deltas_gets_a_warning() {
    let kind = MetricKind::Sum { monotonic: false, temporality: Temporality::Delta };
    let mut world = World::default();
    world.add("u", "", kind, &[], vec![point(0, 60, 100), point(60, 120, -2)]);
    assert!(warns(&world, "sum(u)", 130.0, "up-down counter"));
    assert!(!warns(&world, "delta(u[5m])", 130.0, "up-down counter"));
}

fn steady_deltas() -> World {
    let mut world = World::default();
    world.add("m", "", DELTA, &[], (40..9000).step_by(60).map(|at| point(at - 60, at, 60)).collect());
    world
}

#[test]
fn a_delta_counter_minus_its_offset_is_its_increase() {
    let world = steady_deltas();
    for seconds in (BOUNDARY - 300..BOUNDARY + 1200).step_by(70) {
        assert_eq!(
            world.query("sum(m_total) - sum(m_total offset 10m)", seconds as f64),
            "{} 600",
            "{seconds}"
        );
        assert_eq!(
            world.query("round(increase(sum(m_total)[10m:1m]))", seconds as f64),
            "{} 600",
            "{seconds}"
        );
    }
    assert_eq!(
        world.query_range("m_total - m_total offset 1h", 4000, 8000, 2000),
        "{} 3600@4000 3600@6000 3600@8000"
    );
    assert_eq!(
        world.query_range("last_over_time(m_total[5m])", 1000, 1200, 200),
        "m_total{} 300@1000 300@1200"
    );
    assert!(warns(&world, "sum_over_time(m_total[5m])", 1000.0, "sent as deltas"));
    assert!(warns(&world, "m_total - last_over_time(m_total[5m] offset 10m)", 1000.0, "sent as deltas"));
    assert_eq!(world.query("max_over_time(m_total[5m:20s])", 4000.0), "{} 4020");
    assert_eq!(
        world.query_range("max_over_time(m_total[5m:20s])", 1000, 4000, 3000),
        "{} 1020@1000 4020@4000"
    );
}

#[test]
fn raw_samples_of_a_delta_counter_do_not_depend_on_the_request() {
    let world = steady_deltas();
    let read = |from: i64, to: i64| {
        let matchers = [Matcher { name: "__name__".into(), op: MatchOp::Equal, value: "m_total".into() }];
        let plan = Plan::samples(&matchers, (START + from) * 1000..=(START + to) * 1000 - 1, &world.limits);
        let output = world.execute(plan.unwrap()).unwrap().0;
        let Data::Matrix(series) = &output.data else { panic!("{}", show(&output)) };
        series[0].samples.clone()
    };
    let whole = read(BOUNDARY - 150, BOUNDARY + 150);
    let in_steps = (BOUNDARY - 150..BOUNDARY + 150).step_by(60).flat_map(|from| read(from, from + 60));
    assert_eq!(Vec::from_iter(in_steps), whole);
    assert_eq!(
        Vec::from_iter(whole.iter().map(|(_, value)| *value)),
        [6300.0, 6360.0, 6420.0, 0.0, 60.0, 120.0]
    );
}

#[test]
fn remote_written_counters_count_from_their_start_times() {
    let increase = |points: Vec<Point>| {
        let mut world = World::remote_write("shop", "a");
        world.add("errors_total", "", GAUGE, &[], points);
        assert_eq!(world.query("count(errors_total)", 600.0), "{} 1");
        world.query("round(sum(increase(errors_total[5m])))", 600.0)
    };
    let scrapes = |seconds: RangeInclusive<i64>, start: i64, value: i64| {
        Vec::from_iter(seconds.step_by(15).map(|at| point(start, at, value)))
    };
    assert_eq!(increase(scrapes(450..=600, 440, 500)), "{} 500", "a new series");
    assert_eq!(increase(scrapes(600..=600, 590, 500)), "{} 500", "its first sample");
    assert_eq!(increase(scrapes(450..=600, -86_400, 500)), "{} 0", "a new target");
    assert_eq!(increase(scrapes(450..=600, -START, 500)), "{} 0", "no start time");
    let restarted = [scrapes(0..=435, -86_400, 3), scrapes(450..=600, 440, 7)].concat();
    assert_eq!(increase(restarted), "{} 7", "a restart without a decrease");
    let moving = (0..=600).step_by(15).map(|at| point(at - 15, at, 50_000 + at));
    assert_eq!(increase(moving.collect()), "{} 300", "each sample starts at the previous one");
}

#[test]
fn a_repeated_delta_counts_once_between_exports_through_other_gateways() {
    // The second process has a constant start time, so both of its deltas count.
    for (start, expected) in [(120, "{} 30"), (127, "{} 40")] {
        let mut world = World::default();
        let points = vec![point(0, 60, 10), point(start, start + 60, 10), point(start, start + 120, 20)];
        world.add("m", "", DELTA, &[], points);
        assert_eq!(world.query("increase(m_total[10m])", 500.0), expected);
    }
}
