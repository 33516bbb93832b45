//! Exact answers for SDKs that send no instance id, and give each series the start time of its instrument, as that of Go does.

use std::ops::RangeInclusive;

use oteld_columnar::model::{Histogram, MetricKind, Point, PointValue, Temporality};
use proptest::prelude::*;

use super::{Answer, ask};
use crate::world::{COUNTER, GAUGE, World};

/// The start of a process that has been running for hours, in seconds.
const STARTED: f64 = -10_800.25;
const HOSTS: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
const FAILURES: &str = "sum(increase(payments_total{status='failed'}[5m]))";

fn service() -> World {
    let mut world = World::default();
    world.resource = vec![("service.name", "shop"), ("telemetry.sdk.language", "go")];
    world
}

/// Returns the points that a process exports in some minutes.
fn exports(start: f64, minutes: RangeInclusive<i64>, value: impl Fn(i64) -> i64) -> Vec<Point> {
    let start_time_unix_nano = World::point(start, PointValue::None).time_unix_nano;
    let export = |minute: i64| {
        let seconds = start.rem_euclid(60.0) - 60.0 + 60.0 * minute as f64;
        Point { start_time_unix_nano, ..World::point(seconds, PointValue::Int(value(minute))) }
    };
    minutes.map(export).collect()
}

fn add_payments(world: &mut World, status: &str, points: Vec<Point>) {
    world.add("payments", "", COUNTER, &[("status", status)], points);
}

fn add_goroutines(world: &mut World, minutes: RangeInclusive<i64>) {
    world.add("goroutines", "", GAUGE, &[], exports(STARTED + 0.002, minutes, |_| 9));
}

/// Returns the greatest result of [`FAILURES`] in the first 40 minutes.
fn most_failures(world: &World) -> String {
    world.query(&format!("max_over_time(({FAILURES} or vector(0))[40m:30s])"), 2400.0)
}

#[test]
fn the_first_errors_count_if_an_earlier_export_lacked_them() {
    for (has_sibling, count) in [(true, 500), (false, 500), (false, 1), (true, 5_000_000_000)] {
        let mut world = service();
        add_payments(&mut world, "failed", exports(STARTED, 10..=20, |_| count));
        if has_sibling {
            add_payments(&mut world, "ok", exports(STARTED, 0..=20, |minute| 18_000 + 100 * minute));
        } else {
            add_goroutines(&mut world, 0..=20);
        }
        assert_eq!(
            world.query_range(FAILURES, 540, 900, 120),
            format!("{{}} {count}@660 {count}@780 0@900"),
            "{has_sibling}"
        );
        assert_eq!(world.query(FAILURES, 600.0), format!("{{}} {count}"));
        assert!(world.instant(FAILURES, 700.0).unwrap().warnings.is_empty());
    }
}

#[test]
fn the_first_observations_of_a_histogram_count() {
    let mut world = service();
    add_goroutines(&mut world, 0..=10);
    let histogram =
        Histogram { count: 7, bucket_counts: vec![3, 4], explicit_bounds: vec![1.0], ..Histogram::default() };
    let first = Point {
        value: PointValue::Histogram(histogram.into()),
        ..exports(STARTED, 10..=10, |_| 0).remove(0)
    };
    world.add(
        "latency",
        "",
        MetricKind::Histogram { temporality: Temporality::Cumulative },
        &[],
        vec![first],
    );
    assert_eq!(
        world.query("sum by (le) (increase(latency_bucket[5m]))", 610.0),
        "{le=\"+Inf\"} 7\n{le=\"1\"} 3"
    );
}

#[test]
fn the_first_errors_of_each_replica_count() {
    let mut world = service();
    let starts = [STARTED, STARTED + 0.7];
    let failed =
        starts.into_iter().zip([10, 12]).flat_map(|(start, first)| exports(start, first..=20, |_| 4));
    add_payments(&mut world, "failed", failed.collect());
    add_payments(
        &mut world,
        "ok",
        starts.iter().flat_map(|start| exports(*start, 0..=20, |minute| minute)).collect(),
    );
    assert_eq!(world.query(FAILURES, 780.0), "{} 8");
}

#[test]
fn an_old_total_is_no_increase() {
    // The store begins to receive the points of a running process.
    let mut connected = service();
    add_payments(&mut connected, "failed", exports(STARTED, 10..=30, |_| 500));
    add_goroutines(&mut connected, 10..=30);

    // One replica is cut off for a while. Its first export, which looks like first errors, precedes the queries.
    let mut outage = service();
    let with_gap = |first: i64, value: i64| {
        [first..=5, 20..=30].map(|minutes| exports(STARTED, minutes, |_| value)).concat()
    };
    add_payments(&mut outage, "failed", with_gap(-10, 500));
    add_payments(&mut outage, "ok", [with_gap(-10, 7), exports(STARTED - 620.0, -10..=30, |_| 7)].concat());

    // A callback omits the series for a while.
    let mut absent = service();
    add_payments(&mut absent, "failed", with_gap(0, 500));
    add_goroutines(&mut absent, 0..=30);

    // A Collector begins to rename an attribute value.
    let mut renamed = service();
    add_payments(&mut renamed, "error", exports(STARTED, 0..=9, |_| 500));
    add_payments(&mut renamed, "failed", exports(STARTED, 10..=30, |_| 500));
    add_goroutines(&mut renamed, 0..=30);

    // The series moves to another shard.
    let mut moved = service();
    add_payments(&mut moved, "failed", exports(STARTED, 0..=9, |_| 500));
    add_payments(&mut moved, "failed", exports(STARTED, 10..=30, |_| 500));
    add_goroutines(&mut moved, 0..=30);

    for (index, world) in [connected, outage, absent, renamed, moved].iter().enumerate() {
        assert_eq!(most_failures(world), "{} 0", "case {index}");
        for seconds in [720.0, 1380.0] {
            assert_eq!(world.query(&format!("{FAILURES} or vector(0)"), seconds), "{} 0", "case {index}");
        }
    }
}

#[test]
fn a_sender_with_a_start_time_for_each_series_is_believed() {
    for (own_start, expected) in [(STARTED + 600.0, "{} 0"), (STARTED, "{} 500")] {
        let mut world = service();
        world.resource.push(("service.instance.id", "a"));
        // Every other series is on the same leaf, as the series of one metric are.
        add_payments(&mut world, "ok", exports(STARTED, 0..=30, |minute| 18_000 + minute));
        add_goroutines(&mut world, 0..=30);
        add_payments(&mut world, "failed", exports(own_start, 10..=30, |_| 500));
        // Another library has created its instrument of that name later.
        world.scope = "library";
        add_goroutines(&mut world, 0..=30);
        add_payments(&mut world, "ok", exports(STARTED + 60.0, 0..=30, |minute| minute));
        assert_eq!(world.query(FAILURES, 700.0), expected);
    }
}

#[test]
fn a_single_huge_first_value_is_no_increase() {
    for (count, expected) in [(50_000_000, "{} 0"), (50_000, "{} 50000")] {
        let mut world = service();
        add_goroutines(&mut world, 0..=10);
        add_payments(&mut world, "failed", exports(STARTED, 10..=10, |_| count));
        assert_eq!(world.query(&format!("{FAILURES} or vector(0)"), 600.0), expected);
    }
}

#[test]
fn the_first_errors_count_if_the_process_has_no_other_metric() {
    for (first, pace, expected) in [(500, 0, 500.0), (500, 500, 1500.0), (900, 5, 12.0)] {
        let mut world = service();
        add_payments(&mut world, "failed", exports(STARTED, 10..=30, |minute| first + pace * (minute - 10)));
        let increase = ask(&world, FAILURES, 720.0);
        assert!(
            (increase.value.unwrap() - expected).abs() < 0.25 * expected,
            "{:?} for {expected}",
            increase.value
        );
        assert_eq!(increase.warns, expected < first as f64);
    }

    let mut returning = service();
    add_payments(
        &mut returning,
        "failed",
        [0..=5, 20..=30].map(|minutes| exports(STARTED, minutes, |_| 500)).concat(),
    );
    assert_eq!(returning.query(FAILURES, 1380.0), "{} 0");
}

/// Checks the 500 and 30 errors that are first exported in the tenth minute and in `second_minute`.
fn assert_both_count(mut world: World, start: f64, second_minute: i64) {
    add_payments(&mut world, "failed", exports(start, 10..=24, |_| 500));
    add_payments(&mut world, "refused", exports(start, second_minute..=24, |_| 30));
    let query = "sum(increase(payments_total[20m]))";
    assert_eq!(world.query(query, 1500.0), "{} 530");
    assert_eq!(world.query_range(query, 780, 1500, 720), "{} 530@780 530@1500");
    assert_eq!(world.query(FAILURES, 600.0), "{} 500");
    assert!(!ask(&world, query, 1500.0).warns);
}

#[test]
fn the_first_errors_of_two_series_in_one_export_count() {
    assert_both_count(service(), STARTED, 10);
}

#[test]
fn a_later_series_does_not_remove_the_first_errors() {
    assert_both_count(service(), STARTED, 12);

    let mut with_gauge = service();
    add_goroutines(&mut with_gauge, 12..=24);
    assert_both_count(with_gauge, STARTED, 12);
}

#[test]
fn first_errors_count_beside_the_first_point_of_a_gauge() {
    let up_down = MetricKind::Sum { monotonic: false, temporality: Temporality::Cumulative };
    // The process is new, or only the instrument of the gauge.
    for (start, kind) in [(539.75, GAUGE), (539.75, up_down), (STARTED, GAUGE), (STARTED, up_down)] {
        let mut world = service();
        let mut points = exports(start, 10..=24, |_| 9);
        let created = World::point(590.0, PointValue::None).time_unix_nano;
        points.iter_mut().for_each(|point| point.start_time_unix_nano = created);
        world.add("queue", "", kind, &[], points);
        add_payments(&mut world, "failed", exports(start, 10..=24, |_| 500));
        assert_eq!(most_failures(&world), "{} 500", "{start} {kind:?}");
    }
}

#[test]
fn the_first_errors_of_an_instrument_created_later_count() {
    let mut world = service();
    world.add("ok", "", COUNTER, &[], exports(STARTED, 0..=24, |minute| 18_000 + 100 * minute));
    assert_both_count(world, STARTED + 600.0, 10);
}

#[test]
fn a_total_that_appears_with_an_old_one_only_warns() {
    // The store begins to receive the points of a running process that has only counters.
    for (last_minute, delay_nanos) in [(10, 0), (30, 0), (30, 300_000_000)] {
        let mut world = service();
        let mut ok = exports(STARTED - 600.0, 10..=last_minute, |minute| 18_000 + 100 * minute);
        ok.iter_mut().for_each(|point| point.time_unix_nano += delay_nanos);
        world.add("ok", "", COUNTER, &[], ok);
        add_payments(&mut world, "failed", exports(STARTED, 10..=last_minute, |_| 500));
        let Answer { value, warns } = ask(&world, FAILURES, 720.0);
        assert_eq!((value.unwrap_or(0.0), warns), (0.0, true), "{last_minute} {delay_nanos}");
    }
}

#[test]
fn counters_that_waited_for_no_event_show_an_old_total() {
    let mut with_zero = service();
    add_payments(&mut with_zero, "ok", exports(STARTED, 10..=30, |_| 0));

    // A Collector begins to rename the only metric.
    let mut renamed = service();
    renamed.add("charges", "", COUNTER, &[], exports(STARTED, 0..=9, |_| 500));

    for mut world in [with_zero, renamed] {
        add_payments(&mut world, "failed", exports(STARTED, 10..=30, |_| 500));
        assert_eq!(most_failures(&world), "{} 0");
    }
}

#[test]
fn the_first_errors_count_if_exports_are_rare() {
    let every_tenth =
        |minutes, count| Vec::from_iter(exports(STARTED, minutes, |_| count).into_iter().step_by(10));
    let mut world = service();
    add_payments(&mut world, "ok", every_tenth(0..=60, 7));
    add_payments(&mut world, "failed", every_tenth(20..=60, 500));
    world.add("goroutines", "", GAUGE, &[], every_tenth(0..=60, 9));
    for (seconds, expected) in [(1800.0, "{} 500"), (3300.0, "{} 0")] {
        assert_eq!(world.query("sum(increase(payments_total[25m]))", seconds), expected);
    }
}

#[test]
fn a_large_amount_at_startup_counts_unless_it_keeps_rising() {
    for (pace, counts) in [(0, true), (100, false)] {
        let mut world = service();
        add_payments(&mut world, "failed", exports(540.5, 11..=20, |minute| 5_000_000 + pace * minute));
        let Answer { value, warns } = ask(&world, FAILURES, 780.0);
        assert_eq!((value.unwrap() >= 5e6, warns), (counts, !counts));
    }
}

/// The events of a counter that is first stored in the tenth minute.
#[derive(Clone, Copy, Debug)]
enum History {
    /// It has counted at a steady pace for hours, but a filter has dropped its points.
    Filtered,
    /// Its events begin in that minute, and go on.
    Outage,
    /// The same, but they end in the next minute.
    Burst,
}

impl History {
    /// Returns the events of each minute from the first to the twentieth, and their number before.
    fn events(self, pace: i64, jitter: &[i64]) -> (i64, Vec<i64>) {
        let mut events = Vec::from_iter(jitter.iter().map(|percent| pace * percent / 100));
        match self {
            History::Filtered => return (180 * pace, events),
            History::Outage => {}
            History::Burst => {
                events[11] /= 30;
                events[12..].fill(0);
            }
        }
        events[..10].fill(0);
        (0, events)
    }
}

proptest! {
    #[test]
    fn a_series_that_appears_increases_by_its_recent_events(
        history in prop::sample::select(&[History::Filtered, History::Outage, History::Burst]),
        pace in (1_u32..8, 1_i64..10).prop_map(|(power, digit)| digit * 10_i64.pow(power)),
        jitter in prop::collection::vec(50_i64..200, 21),
    ) {
        let (earlier, events) = history.events(pace, &jitter);
        let total = |minute: i64| earlier + events[..=minute as usize].iter().sum::<i64>();
        let mut world = service();
        add_goroutines(&mut world, 0..=20);
        add_payments(&mut world, "failed", exports(STARTED, 10..=20, total));

        let Answer { value, warns } = ask(&world, FAILURES, 780.0);
        let truth = (total(13) - total(8)) as f64;
        let is_old = matches!(history, History::Filtered);
        // The events before the first point of an old total are unknown.
        let least = if is_old { (total(13) - total(10)) as f64 } else { 0.99 * truth };
        prop_assert!(value.is_some_and(|value| (least..=2.0 * truth).contains(&value)), "{value:?} for {truth}");
        prop_assert_eq!(warns, is_old);
    }

    #[test]
    fn first_errors_count_whenever_their_instruments_and_series_appear(
        errors in prop::collection::vec((0..3_usize, 0..2_usize, 10..14_i64, 1..5000_i64), 1..6),
        created_minutes in prop::array::uniform2(0..100_i32),
        steady in prop::option::of(prop::sample::select(vec![COUNTER, GAUGE])),
        has_id in any::<bool>(),
    ) {
        const METRICS: [&str; 2] = ["payments", "refunds"];
        let mut world = service();
        for (replica, start) in [STARTED, STARTED + 0.7, STARTED + 17.0].into_iter().enumerate() {
            world.resource = service().resource;
            world.resource.extend(has_id.then_some(("service.instance.id", HOSTS[replica])));
            if let Some(kind) = steady {
                let points = exports(start, 0..=25, |minute| 18_000 + 100 * minute);
                world.add("steady", "", kind, &[("queue", HOSTS[replica])], points);
            }
            for (&(sender, metric, first, count), status) in errors.iter().zip(HOSTS) {
                if sender == replica {
                    let points = exports(start + 60.0 * f64::from(created_minutes[metric]), first..=25, |_| count);
                    world.add(METRICS[metric], "", COUNTER, &[("status", status)], points);
                }
            }
        }
        for (metric, name) in METRICS.into_iter().enumerate() {
            let truth: i64 = errors.iter().filter(|error| error.1 == metric).map(|error| error.3).sum();
            let Answer { value, warns } = ask(&world, &format!("sum(increase({name}_total[20m]))"), 1500.0);
            prop_assert!((value.unwrap_or(0.0) - truth as f64).abs() < 1e-6, "{value:?} for {truth}");
            prop_assert!(!warns);
        }
    }

    #[test]
    fn first_errors_count_at_once_behind_any_number_of_gateways(
        gateways in (2..=HOSTS.len()).prop_flat_map(|count| prop::collection::vec(0..count, 31)),
    ) {
        for now in [600, 720, 780, 900, 1200, 1800] {
            let mut world = service();
            world.resource.extend([("service.instance.id", "a"), ("host.name", "")]);
            for (gateway, host) in HOSTS.into_iter().enumerate() {
                *world.resource.last_mut().unwrap() = ("host.name", host);
                let received = |first: i64, value: i64| {
                    let minutes = (first..=now / 60).filter(|minute| gateways[*minute as usize] == gateway);
                    Vec::from_iter(minutes.flat_map(|minute| exports(STARTED, minute..=minute, |_| value)))
                };
                add_payments(&mut world, "failed", received(10, 500));
                world.add("goroutines", "", GAUGE, &[], received(0, 9));
            }
            let value = ask(&world, FAILURES, now as f64).value.unwrap_or(0.0);
            let expected = if now < 900 { 500.0..=1000.0 } else { 0.0..=0.0 };
            prop_assert!(expected.contains(&value), "{value} at {now}");
        }
    }
}

#[test]
fn the_gauges_of_replicas_add_up() {
    let mut world = service();
    let replicas = [(STARTED, 900), (STARTED + 0.5, 1), (STARTED + 7.0, 1)];
    let points = replicas.into_iter().flat_map(|(start, depth)| exports(start, 0..=20, move |_| depth));
    world.add("queue_depth", "", GAUGE, &[], points.collect());
    let extremes = "min_over_time(sum(queue_depth)[15m:5s]) + max_over_time(sum(queue_depth)[15m:5s])";
    assert_eq!(world.query(extremes, 1100.0), "{} 1804");
    assert!(world.instant("sum(queue_depth)", 600.0).unwrap().warnings.is_empty());
}

#[test]
fn the_gauge_of_a_replaced_replica_ends() {
    let mut world = service();
    // The new process reports before the old one stops.
    let points = [exports(STARTED, 0..=10, |_| 48), exports(490.0, 10..=20, |_| 57)];
    world.add("memory", "", GAUGE, &[], points.concat());
    assert_eq!(
        world.query_range("sum(memory)", 500, 800, 60),
        "{} 48@500 105@560 57@620 57@680 57@740 57@800"
    );
}

#[test]
fn a_gauge_whose_start_time_moves_is_one_series() {
    for lag_seconds in [0.0, 10.0, 60.0] {
        let point = |index: i32| {
            let seconds = f64::from(10 * index);
            let start_time_unix_nano = World::point(seconds - lag_seconds, PointValue::None).time_unix_nano;
            Point { start_time_unix_nano, ..World::point(seconds, PointValue::Int(5)) }
        };
        let mut world = service();
        world.add("load", "", GAUGE, &[], (0..30).map(point).collect());
        assert_eq!(world.query("sum(load)", 290.0), "{} 5", "{lag_seconds}");
    }
}
