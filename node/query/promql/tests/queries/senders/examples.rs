//! Exact answers for senders that have been seen in practice.

use oteld_columnar::model::{MetricKind, Point, PointValue, Temporality};
use oteld_promql::{Data, MatchOp, Matcher, Plan};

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
    assert!(warns(&through_gateways(""), "sum(rate(m_total[5m]))", 600.0, "same start time"));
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
