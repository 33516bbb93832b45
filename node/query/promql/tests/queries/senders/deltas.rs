//! The change of a delta series, or of the counters of jobs, in a range depends only on the points in and near that range.

use oteld_columnar::model::{
    ExponentialBuckets, ExponentialHistogram, MetricKind, Point, PointValue, Temporality,
};
use oteld_promql::{Data, Sample};
use proptest::prelude::*;

use crate::world::{COUNTER, DELTA, START, World};

const EXPONENTIAL: MetricKind = MetricKind::ExponentialHistogram { temporality: Temporality::Delta };
const STEP: i64 = 130;

/// The start time of a point.
#[derive(Clone, Copy, Debug)]
enum Start {
    Unset,
    OwnTime,
    PreviousPoint,
    SecondsBefore(i64),
}

#[derive(Clone, Debug)]
struct Delta {
    /// The time since the previous point.
    seconds: i64,
    start: Start,
    amount: f64,
    scale: i32,
}

fn deltas() -> impl Strategy<Value = Vec<Delta>> {
    let seconds = prop_oneof![4 => Just(60), 2 => 10..200_i64, 1 => 440..460_i64, 1 => Just(1400)];
    let start = prop_oneof![
        Just(Start::Unset),
        Just(Start::OwnTime),
        Just(Start::PreviousPoint),
        (1..10_i64).prop_map(Start::SecondsBefore),
    ];
    let unusual = prop::sample::select(vec![f64::NAN, f64::INFINITY, 2_f64.powi(64), -10.0]);
    let amount = prop_oneof![6 => (0..100).prop_map(f64::from), 1 => unusual];
    let delta = (seconds, start, amount, 0..6).prop_map(|(seconds, start, amount, scale)| Delta {
        seconds,
        start,
        amount,
        scale,
    });
    prop::collection::vec(delta, 1..16)
}

/// Stores the amounts as the counter `c_total`, and as the sums of the histogram `h`. Also returns the time of the last point.
fn store(deltas: &[Delta]) -> (World, i64) {
    let mut counter = Vec::new();
    let mut histogram = Vec::new();
    let mut time = 0;
    for delta in deltas {
        time += delta.seconds;
        let start_seconds = match delta.start {
            Start::Unset => 0,
            Start::OwnTime => START + time,
            Start::PreviousPoint => START + time - delta.seconds,
            Start::SecondsBefore(seconds) => START + time - seconds,
        };
        let start_time_unix_nano = start_seconds as u64 * 1_000_000_000;
        let point = |value| Point { start_time_unix_nano, ..World::point(time as f64, value) };
        counter.push(point(PointValue::Double(delta.amount)));
        histogram.push(point(PointValue::ExponentialHistogram(Box::new(ExponentialHistogram {
            count: 3,
            sum: Some(delta.amount),
            scale: delta.scale,
            positive: ExponentialBuckets { offset: 1 << delta.scale, bucket_counts: vec![1, 2] },
            ..ExponentialHistogram::default()
        }))));
    }
    let mut world = World::default();
    world.add("c", "", DELTA, &[], counter);
    world.add("h", "", EXPONENTIAL, &[], histogram);
    (world, time)
}

fn instant(world: &World, query: &str, seconds: i64) -> Option<f64> {
    match world.instant(query, seconds as f64).expect(query).data {
        Data::Vector { samples, .. } => match samples[..] {
            [] => None,
            [(_, Sample::Float(value))] => Some(value),
            _ => panic!("{query} is not one float"),
        },
        _ => panic!("{query} is not a vector"),
    }
}

fn is_close(one: Option<f64>, other: Option<f64>) -> bool {
    one.zip(other).map_or(one == other, |(one, other)| {
        one == other || one.is_nan() && other.is_nan() || (one - other).abs() <= 1e-12 * one.abs()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn changes_do_not_depend_on_the_range_of_the_query(deltas in deltas()) {
        let (world, end) = store(&deltas);
        for query in [
            "increase(c_total[5m])",
            "delta(c_total[30m])",
            "irate(c_total[5m])",
            "last_over_time(c_total[5m])",
            "histogram_sum(increase(h[5m]))",
            "histogram_quantile(0.5, rate(h[5m]))",
            "histogram_quantile(0.5, irate(h[5m]))",
            "histogram_quantile(0.5, last_over_time(h[5m]))",
        ] {
            let Data::Matrix(matrix) = world.range(query, 0, end + 400, STEP).expect(query).data else {
                panic!("{query} is not a matrix")
            };
            for seconds in (0..=end + 400).step_by(STEP as usize) {
                let mut samples = matrix.iter().flat_map(|series| &series.samples);
                let step = samples.find(|(time_ms, _)| *time_ms == (START + seconds) * 1000).map(|(_, value)| *value);
                let alone = instant(&world, query, seconds);
                prop_assert!(is_close(alone, step), "{query} at {seconds}: {alone:?} alone, {step:?} as a step");
            }
        }
    }

    #[test]
    fn the_increase_of_all_points_is_their_sum(deltas in deltas()) {
        let (world, end) = store(&deltas);
        let sum = deltas.iter().map(|delta| delta.amount).sum();
        for query in ["increase(c_total[1d])", "histogram_sum(increase(h[1d]))"] {
            let increase = instant(&world, query, end);
            prop_assert!(is_close(increase, Some(sum)), "{query}: {increase:?} instead of {sum}");
        }
    }

    #[test]
    fn adjacent_ranges_count_each_burst_once(
        steady in prop_oneof![Just(0), 1..100_i32],
        bursts in prop::collection::vec(prop_oneof![Just(0), 1..10_000_i32], 12),
        offset in 0..300_i64,
    ) {
        // Every third minute from the eleventh on can have a burst.
        let burst = |minute: usize| bursts.get(minute.wrapping_sub(10) / 3).filter(|_| minute % 3 == 1).copied();
        let delta = |minute| {
            let amount = f64::from(steady + burst(minute).unwrap_or(0));
            Delta { seconds: 60, start: Start::PreviousPoint, amount, scale: 0 }
        };
        let (world, _) = store(&Vec::from_iter((0..60).map(delta)));
        let ranges = (2..=10).map(|index| instant(&world, "increase(c_total[5m])", 300 * index + offset).unwrap());
        let sum: f64 = ranges.sum();
        let expected = f64::from(45 * steady + bursts.iter().sum::<i32>());
        prop_assert!((sum - expected).abs() < 1e-6, "{sum} instead of {expected}");
    }

    #[test]
    fn adjacent_ranges_count_the_only_point_of_each_job_once(
        jobs in prop::collection::vec((1..400_i64, 1..440_i64), 1..5),
        amounts in prop::collection::btree_set(1..1000_i64, 4),
        (is_sdk, has_id, has_sibling) in any::<(bool, bool, bool)>(),
        range in prop::sample::select(&[60, 300, 900]),
        offset in 0..60_i64,
    ) {
        let mut world = World::default();
        world.resource.extend(is_sdk.then_some(("telemetry.sdk.language", "python")));
        world.resource.extend(has_id.then_some(("service.instance.id", "a")));
        let mut end = 60;
        let mut points = Vec::new();
        // A total that does not decrease may be that of a relay, whose start time is doubted.
        let amounts = Vec::from_iter(amounts.into_iter().rev().take(jobs.len()));
        for ((pause, duration), amount) in jobs.iter().zip(&amounts) {
            let start_time_unix_nano = (START + end + pause) as u64 * 1_000_000_000;
            end += pause + duration;
            points.push(Point { start_time_unix_nano, ..World::point(end as f64, PointValue::Int(*amount)) });
        }
        world.add("c", "", COUNTER, &[("status", "ok")], points.clone());
        if has_sibling {
            // Every other series is on the same leaf, as the series of one metric are.
            world.add("other", "", COUNTER, &[], points.clone());
            points.iter_mut().for_each(|point| point.start_time_unix_nano += 1000);
            world.add("c", "", COUNTER, &[("status", "failed")], points);
        }

        let query = format!("sum(increase(c_total{{status='ok'}}[{range}s]))");
        let ends = (offset..end + range).step_by(range as usize);
        let alone = Vec::from_iter(ends.filter_map(|seconds| instant(&world, &query, seconds)));
        prop_assert_eq!(alone.iter().sum::<f64>(), amounts.iter().sum::<i64>() as f64);
        let Data::Matrix(matrix) = world.range(&query, offset, end + range - 1, range).unwrap().data else {
            panic!("{query} is not a matrix")
        };
        prop_assert_eq!(Vec::from_iter(matrix[0].samples.iter().map(|(_, value)| *value)), alone);
    }
}

#[test]
fn a_sparse_delta_without_a_start_time_counts_in_full() {
    let delta = Delta { seconds: 1400, start: Start::Unset, amount: 5.0, scale: 0 };
    let (world, _) = store(&vec![delta; 3]);
    assert_eq!(world.query_range("increase(c_total[5m])", 1500, 4300, 1400), "{} 5@1500 5@2900 5@4300");
    assert_eq!(world.query("increase(c_total[30m])", 4300.0), "{} 10");
}

#[test]
fn a_total_continues_after_a_delta_that_is_not_a_number() {
    let mut world = World::default();
    world.samples("c", DELTA, &[], 60.0, [1.0, f64::NAN, f64::INFINITY, 2.0]);
    assert_eq!(world.query("sum(c_total)", 180.0), "{} 3");
    assert_eq!(world.query("increase(c_total[5m])", 180.0), "{} NaN");
}
