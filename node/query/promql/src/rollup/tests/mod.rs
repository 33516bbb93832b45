//! Compares results from rollups with those from raw points.

mod aligned;
mod lifecycle;
mod senders;

use std::collections::BTreeMap;

use oteld_columnar::model::metric::FLAG_NO_RECORDED_VALUE;
use oteld_columnar::model::remote_write::HaReplica;
use oteld_columnar::model::*;
use oteld_columnar::scan::{RowSet, Scan, ScanBudget};
use oteld_env::Random;
use oteld_query_foundation::own_series::own_series;
use oteld_query_foundation::{LeafContext, Limits};
use oteld_query_testing::{pick, transmit};
use proptest::prelude::*;

use super::super::leaf::leaf;
use super::super::{BirthSearch, Births, Data, Execution, LOOKBACK_MS, Plan, QueryOutput, Timeline};
use super::*;

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const FIRST_DAY: Day = Day(20_000);
const START_MS: i64 = FIRST_DAY.0 as i64 * 24 * HOUR_MS;

const CUMULATIVE: Temporality = Temporality::Cumulative;
const DELTA: Temporality = Temporality::Delta;
const COUNTER: MetricKind = MetricKind::Sum { monotonic: true, temporality: CUMULATIVE };
const KINDS: [MetricKind; 9] = [
    // Twice, because a gauge may or may not have native histograms.
    MetricKind::Gauge,
    MetricKind::Gauge,
    COUNTER,
    MetricKind::Sum { monotonic: true, temporality: DELTA },
    MetricKind::Histogram { temporality: CUMULATIVE },
    MetricKind::Histogram { temporality: DELTA },
    MetricKind::ExponentialHistogram { temporality: CUMULATIVE },
    MetricKind::ExponentialHistogram { temporality: DELTA },
    MetricKind::Summary,
];

fn nanos(time_ms: i64) -> u64 {
    time_ms as u64 * 1_000_000
}

fn point(time_ms: i64, start_ms: i64, value: PointValue) -> Point {
    let time_unix_nano = nanos(time_ms);
    let start_time_unix_nano = nanos(start_ms);
    Point { time_unix_nano, start_time_unix_nano, flags: 0, value, exemplars: Vec::new() }
}

fn rows(kind: MetricKind, points: impl IntoIterator<Item = Point>) -> Rows {
    let series = own_series(&Tenant::default(), "", ("m", "", kind), [("job", "a")]);
    Rows::Metrics(points.into_iter().map(|point| MetricRow { series: series.clone(), point }).collect())
}

/// Generates points with restarts, gaps, stale markers, special values and samples on the edges of buckets.
fn random_points(random: &Random, kind: MetricKind, time_ms: Range<i64>) -> Vec<Point> {
    let number = |range: Range<u64>| random.in_range(range) as i64;
    let interval_ms = pick(random, &[15_000, 20_000, 60_000]);
    let jitter_ms = pick(random, &[1, 1, 900]);
    let rarity = pick(random, &[12, 150, 5000]);
    let unit = pick(random, &[1.0, 0.01, 1.0 / 3.0]);
    let is_rare = || number(0..rarity) == 0;
    let is_delta = kind.is_delta();
    let mut points = Vec::new();
    let mut now_ms = time_ms.start;
    let mut start_ms = time_ms.start - 5;
    let mut counts = [0_u64; 3];
    // As by remote write, a gauge can alternate between floats and layouts of native histograms.
    let layouts = pick(random, &[1, 5]);
    let mut layout = 0;
    while now_ms < time_ms.end {
        let previous_ms = now_ms;
        now_ms = (now_ms / interval_ms + if is_rare() { number(2..40) } else { 1 }) * interval_ms
            + number(0..jitter_ms);
        if is_rare() {
            // A restart, which the start time may or may not reveal.
            (counts, start_ms) = ([0; 3], pick(random, &[start_ms, now_ms - 7000]));
        } else if is_delta {
            (counts, start_ms) = ([0; 3], previous_ms);
        }
        start_ms = if is_delta { start_ms.max(previous_ms) } else { start_ms };
        counts.iter_mut().for_each(|count| *count += pick(random, &[0, 0, 1, 9]));
        let count: u64 = counts.iter().sum();
        let sum = count as f64 * unit;
        if points.is_empty() || is_rare() {
            layout = number(0..layouts);
        }
        let value = match kind {
            MetricKind::Gauge if layout > 0 => remote_histogram(layout, counts, sum),
            MetricKind::Gauge if is_rare() => {
                PointValue::Double(pick(random, &[f64::NAN, f64::INFINITY, -0.0]))
            }
            MetricKind::Gauge => PointValue::Double(number(0..40) as f64 * unit - 5.0),
            MetricKind::Sum { .. } if is_delta && is_rare() => PointValue::Double(-1.0),
            MetricKind::Sum { .. } => PointValue::Double(sum),
            MetricKind::Histogram { .. } => {
                let sum = Some(sum);
                let bucket_counts = counts.to_vec();
                let explicit_bounds = vec![1.0, 2.5];
                PointValue::Histogram(Box::new(Histogram {
                    count,
                    sum,
                    bucket_counts,
                    explicit_bounds,
                    min: None,
                    max: None,
                }))
            }
            MetricKind::ExponentialHistogram { .. } => {
                PointValue::ExponentialHistogram(Box::new(ExponentialHistogram {
                    count,
                    sum: Some(sum),
                    scale: i32::from(!is_rare()),
                    positive: ExponentialBuckets { offset: -1, bucket_counts: counts.to_vec() },
                    ..ExponentialHistogram::default()
                }))
            }
            MetricKind::Summary => {
                let quantiles =
                    vec![Quantile { quantile: 0.5, value: if unit == 1.0 { f64::NAN } else { sum % 7.0 } }];
                PointValue::Summary(Box::new(Summary { count, sum, quantiles }))
            }
        };
        let flags = if !is_delta && is_rare() { FLAG_NO_RECORDED_VALUE } else { 0 };
        points.push(Point { flags, ..point(now_ms, start_ms, value) });
    }
    points
}

/// Builds a counter histogram for layout 1, a gauge histogram for 2, and otherwise one with custom buckets.
fn remote_histogram(layout: i64, counts: [u64; 3], sum: f64) -> PointValue {
    let counts = counts.map(|count| count as f64 / 2.0);
    let count = counts.iter().sum();
    let positive = (0..).zip(counts).collect();
    let mut histogram = SparseHistogram { count, sum, positive, ..SparseHistogram::default() };
    match layout {
        1 => {}
        2 => histogram.reset_hint = ResetHint::Gauge,
        _ => {
            (histogram.schema, histogram.custom_bounds) =
                (SparseHistogram::CUSTOM_SCHEMA, vec![1.0, layout as f64])
        }
    }
    PointValue::NativeHistogram(histogram.into())
}

fn with_context<T>(scan: &dyn Scan, run: impl FnOnce(&LeafContext<'_>) -> T) -> T {
    let shards = Arc::new([Shard(0)].into());
    let budget = &ScanBudget::unlimited();
    let limits = &Limits::default();
    run(&LeafContext { scan, tenant: Tenant::default(), shards, budget, limits })
}

fn build_day(scan: &dyn Scan, day: Day, resolution: Resolution) -> (Vec<MetricRow>, NewBlocks) {
    let request = BuildRequest {
        windows: day.windows(),
        shard: Shard(0),
        slice: 0,
        slices: 1,
        resolutions: vec![resolution],
        births: Births::default(),
    };
    let new = with_context(scan, |context| {
        let mut search = BirthSearch::new(build(context, &request).unwrap().newcomers, None);
        while let Some(inquiry) = search.request() {
            search.advance(vec![leaf(context, &inquiry).unwrap()]);
        }
        build(context, &transmit(&BuildRequest { births: search.finish(), ..request })).unwrap()
    });
    (new.rows(&Tenant::default(), resolution).map(|(row, _)| row).collect(), new.clone())
}

/// Returns a set with `raw` and the rollups of its first two days.
fn rolled_up(raw: Rows, resolution: Resolution) -> RowSet {
    let mut set = RowSet::default();
    set.add(&Tenant::default(), Shard(0), raw);
    for day in [FIRST_DAY, Day(FIRST_DAY.0 + 1)] {
        let (blocks, _) = build_day(&set, day, resolution);
        set.add(&rollup_tenant(&Tenant::default(), resolution), Shard(0), Rows::Metrics(blocks));
    }
    set
}

fn plan(query: &str, start_ms: i64, end_ms: i64, step_ms: i64) -> Plan {
    Plan::range(query, Timeline { start_ms, end_ms, step_ms }, LOOKBACK_MS, &Limits::default()).unwrap()
}

/// Makes a plan read rollups for the given number of windows.
fn with_rollups(mut plan: Plan, resolution: Resolution, windows: u64) -> Plan {
    let start = FIRST_DAY.windows().start;
    let span = RollupSpan { resolution, windows: start..Window(start.0 + windows) };
    plan.selectors.iter_mut().for_each(|selector| selector.rollups = vec![span.clone()]);
    plan
}

fn execute(scan: &dyn Scan, plan: Plan) -> QueryOutput {
    let mut execution = Execution::new(plan);
    with_context(scan, |context| {
        loop {
            let replies = vec![transmit(&leaf(context, &execution.request().unwrap()).unwrap())];
            if let Some(output) = execution.advance(replies, context.limits, context.budget).unwrap() {
                return output;
            }
        }
    })
}

/// Returns every number of a result, by series, time and field.
fn numbers(output: &QueryOutput) -> BTreeMap<String, f64> {
    let Data::Matrix(matrix) = &output.data else { panic!("not a matrix") };
    let mut all = BTreeMap::new();
    for series in matrix {
        let key = |time_ms: i64, field: &str| {
            format!("{} {} {field}", series.labels, (time_ms - START_MS) / MINUTE_MS)
        };
        all.extend(series.samples.iter().map(|(time_ms, value)| (key(*time_ms, ""), *value)));
        for (time_ms, histogram) in &series.histograms {
            all.extend([(key(*time_ms, "count"), histogram.count), (key(*time_ms, "sum"), histogram.sum)]);
            let buckets = histogram.positive.iter();
            all.extend(
                buckets
                    .map(|(index, count)| (key(*time_ms, &format!("{}/{index}", histogram.schema)), count)),
            );
        }
    }
    all
}

#[track_caller]
fn assert_close(found: &QueryOutput, expected: &QueryOutput, tolerance: f64, query: &str) {
    let found = numbers(found);
    let expected = numbers(expected);
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(expected.keys()), "{query}");
    for ((key, found), expected) in found.iter().zip(expected.values()) {
        assert!(is_close(*found, *expected, tolerance), "{query}: {key}: {found} is not {expected}");
    }
}

fn is_close(found: f64, expected: f64, tolerance: f64) -> bool {
    (found - expected).abs() <= tolerance * expected.abs().max(1e-3) || !is_change(found, expected)
}

/// Three replicas without an id report a gauge across midnight. Each begins to export a counter at a time of its own.
#[test]
fn rollups_have_the_gauges_and_first_errors_of_replicas() {
    let tenant = Tenant::default();
    let gauge = own_series(&tenant, "", ("depth", "", MetricKind::Gauge), [("job", "a")]);
    let counter = own_series(&tenant, "", ("errors", "", COUNTER), [("job", "a")]);
    let mut all = Vec::new();
    for (replica, first_error_minute) in (0..).zip([22 * 60 + 30, 24 * 60, 25 * 60 + 30]) {
        let start_ms = START_MS + 7000 * replica;
        for minute in 21 * 60..28 * 60 {
            let point = |value| point(start_ms + minute * MINUTE_MS + 500, start_ms, PointValue::Int(value));
            all.push(MetricRow { series: gauge.clone(), point: point(100 + replica) });
            all.extend(
                (minute >= first_error_minute)
                    .then(|| MetricRow { series: counter.clone(), point: point(500) }),
            );
        }
    }
    let set = rolled_up(Rows::Metrics(all), Resolution::Hour);
    for (query, expected) in
        [("sum(depth)", [303.0; 5]), ("sum(increase(errors_total[2h])) or vector(0)", [500.0; 5])]
    {
        let raw = plan(query, START_MS + 23 * HOUR_MS, START_MS + 27 * HOUR_MS, HOUR_MS);
        let of_rollups = [12, 13, 24].map(|windows| with_rollups(raw.clone(), Resolution::Hour, windows));
        for plan in of_rollups.into_iter().chain([raw]) {
            assert_eq!(Vec::from_iter(numbers(&execute(&set, plan)).into_values()), expected, "{query}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Either replica can be down for some minutes around midnight, or around the end of the rollups.
    #[test]
    fn ha_pairs_have_the_same_result_as_on_raw_points(seed: u64) {
        let random = &Random::from_seed(seed);
        let resolution = pick(random, &Resolution::ALL);
        let number = |range: Range<u64>| random.in_range(range) as i64;
        let interval_ms = pick(random, &[15_000, 30_000, 60_000, 240_000]);
        let mut points = Vec::new();
        for (replica, parity) in [(b"a", 1), (b"b", 0)] {
            let shift_ms = 2 * pick(random, &[0, number(0..interval_ms as u64 / 2)]) + parity;
            let down_ms = pick(random, &[22, 24, 24, 26]) * HOUR_MS - number(0..4) * MINUTE_MS;
            let outage_ms = down_ms..down_ms + pick(random, &[0, 1, 2, 3, 40]) * MINUTE_MS;
            let times_ms = (20 * HOUR_MS + shift_ms..28 * HOUR_MS).step_by(interval_ms as usize);
            let flags = HaReplica::named(replica).flags();
            let sample = |ms: i64| Point { flags, ..point(START_MS + ms, 0, PointValue::Double(ms as f64 / 1e3)) };
            points.extend(times_ms.filter(|ms| !outage_ms.contains(ms)).map(sample));
        }
        let set = rolled_up(rows(MetricKind::Gauge, points), resolution);
        for function in ["count_over_time", "rate", "delta", "sum_over_time"] {
            let query = format!("{function}(m[{}ms])", resolution.millis());
            let raw = plan(&query, START_MS + 20 * HOUR_MS, START_MS + 29 * HOUR_MS, resolution.millis());
            let found = execute(&set, with_rollups(raw.clone(), resolution, pick(random, &[11, 12, 13, 24])));
            assert_close(&found, &execute(&set, raw), 1e-9, &query);
        }
    }

    #[test]
    fn concurrent_writers_stay_apart_in_rollups(seed: u64, kind in proptest::sample::select(vec![2, 4, 6, 8])) {
        let kind = KINDS[kind];
        let random = &Random::from_seed(seed);
        let resolution = pick(random, &Resolution::ALL);
        let of_host = |host: u64| {
            let begin_ms = START_MS + 21 * HOUR_MS + random.in_range(0..4 * HOUR_MS as u64) as i64;
            let points = random_points(random, kind, begin_ms..begin_ms + 2 * HOUR_MS).into_iter();
            // Hosts differ in their times, and send no stale markers.
            let shift = move |time: u64| time + nanos(host as i64 * 1000);
            points.map(move |point| Point {
                time_unix_nano: shift(point.time_unix_nano),
                start_time_unix_nano: shift(point.start_time_unix_nano),
                flags: 0,
                ..point
            })
        };
        let set = rolled_up(rows(kind, (0..3).flat_map(of_host)), resolution);
        let name = if kind.is_scalar() { "m_total" } else { "m_count" };
        // One window has all points, so the result does not depend on which lane a restarted writer continues.
        let query = format!("sum(increase({name}[3d]))");
        let raw = plan(&query, START_MS + 72 * HOUR_MS, START_MS + 72 * HOUR_MS, HOUR_MS);
        let found = execute(&set, with_rollups(raw.clone(), resolution, pick(random, &[11, 12, 13, 24])));
        assert_close(&found, &execute(&set, raw), 1e-9, &query);
    }

    #[test]
    fn unaligned_queries_and_corrupt_blocks_do_not_panic(seed: u64, kind in proptest::sample::select(&KINDS[..])) {
        let random = &Random::from_seed(seed);
        let set = rolled_up(rows(kind, random_points(random, kind, START_MS..START_MS + 3 * HOUR_MS)), Resolution::Hour);
        let time_ms = || random.in_range(1..2 * HOUR_MS as u64) as i64;
        for function in ["rate", "avg_over_time", "deriv"] {
            let query = format!("{function}({{__name__=~'m(_total|_bucket)?'}}[{}ms])", time_ms());
            let plan = plan(&query, START_MS + time_ms(), START_MS + 4 * HOUR_MS, time_ms().max(MINUTE_MS));
            execute(&set, with_rollups(plan, Resolution::Hour, 12));
        }
        let (blocks, _) = build_day(&set, FIRST_DAY, Resolution::FiveMinutes);
        let AnyValue::Bytes(block) = &blocks[0].point.exemplars[0].filtered_attributes.0[0].1 else { panic!() };
        for _ in 0..200 {
            let mut bytes = block.to_vec();
            bytes[random.in_range(0..block.len() as u64) as usize] = random.in_range(0..256) as u8;
            _ = check_block(&bytes);
        }
    }
}

#[test]
fn a_lagging_replica_does_not_reset_a_counter_without_a_suffix() {
    let scrape = |replica: &[u8], minute: i64, lag: i64| Point {
        flags: HaReplica::named(replica).flags(),
        ..point(
            START_MS + minute * MINUTE_MS + lag,
            0,
            PointValue::Double((1_000_000 + 60 * minute - lag) as f64),
        )
    };
    let preferred =
        (1..300).filter(|minute| !(90..150).contains(minute)).map(|minute| scrape(b"a", minute, 0));
    let points = preferred.chain((1..300).map(|minute| scrape(b"b", minute, 900)));
    let set = rolled_up(rows(MetricKind::Gauge, points), Resolution::Hour);
    let raw = plan("increase(m[1h])", START_MS + 2 * HOUR_MS, START_MS + 4 * HOUR_MS, HOUR_MS);
    let found = execute(&set, with_rollups(raw.clone(), Resolution::Hour, 12));
    assert_close(&found, &execute(&set, raw), 1e-9, "increase");
}

/// Returns whether a query of the rollups of one point a minute warns that a counter keeps decreasing.
fn warns_of_decreases(kind: MetricKind, name: &str, value: impl Fn(i64) -> PointValue) -> bool {
    let points = (1..300).map(|minute| point(START_MS + minute * MINUTE_MS, 0, value(minute)));
    let set = rolled_up(rows(kind, points), Resolution::Hour);
    let raw = plan(&format!("increase({name}[1h])"), START_MS + 2 * HOUR_MS, START_MS + 4 * HOUR_MS, HOUR_MS);
    let output = execute(&set, with_rollups(raw, Resolution::Hour, 12));
    assert!(!numbers(&output).is_empty());
    output.warnings.iter().any(|warning| warning.contains("keeps decreasing"))
}

#[test]
fn rollups_warn_of_mixed_writers_but_not_of_a_reset() {
    assert!(warns_of_decreases(COUNTER, "m_total", |minute| PointValue::Int(minute + minute % 2 * 1000)));
    assert!(!warns_of_decreases(COUNTER, "m_total", |minute| PointValue::Int(minute % 150)));
}

#[test]
fn rollups_do_not_warn_of_a_sum_of_negative_observations() {
    let histogram = |minute: i64| {
        let count = minute as u64;
        let sum = Some(-minute as f64);
        PointValue::Histogram(
            Histogram { count, sum, bucket_counts: vec![count], ..Histogram::default() }.into(),
        )
    };
    assert!(!warns_of_decreases(MetricKind::Histogram { temporality: CUMULATIVE }, "m_sum", histogram));
}

#[test]
fn a_writer_that_pauses_over_midnight_keeps_its_lane() {
    let midnight_ms = START_MS + 24 * HOUR_MS;
    // The second writer starts during the pause, so that the first day has only one lane.
    let points =
        [(-60, -50), (-60, -40), (-30, -20), (-60, 10), (-30, 20)].map(|(start, time): (i64, i64)| {
            point(
                midnight_ms + time * MINUTE_MS,
                midnight_ms + start * MINUTE_MS,
                PointValue::Int(time - start),
            )
        });
    let set = rolled_up(rows(COUNTER, points), Resolution::Hour);
    let raw = plan("increase(m_total[3d])", START_MS + 72 * HOUR_MS, START_MS + 72 * HOUR_MS, HOUR_MS);
    // The second day is read from its raw points, and then from its rollups.
    for windows in [12, 24] {
        let found = execute(&set, with_rollups(raw.clone(), Resolution::Hour, windows));
        assert_close(&found, &execute(&set, raw.clone()), 1e-9, "increase");
    }
}

#[test]
fn unaligned_queries_are_interpolated_with_a_warning() {
    // A counter that rises by 2 per second and restarts every 100 minutes.
    let sample = |index: i64| point(START_MS + index * 15_000, 0, PointValue::Int(index % 400 * 30 + 30));
    let set = rolled_up(rows(COUNTER, (0..2000).map(sample)), Resolution::Hour);
    for (query, tolerance) in [
        ("rate(m_total[5m])", 0.06),
        ("increase(m_total[90m])", 0.01),
        ("increase(m_total[90m] smoothed)", 0.01),
        ("count_over_time(m_total[7m])", 0.0),
    ] {
        let raw = plan(query, START_MS + 2 * HOUR_MS + 1234, START_MS + 8 * HOUR_MS, 13 * MINUTE_MS);
        let found = execute(&set, with_rollups(raw.clone(), Resolution::Hour, 12));
        assert!(found.warnings.contains(APPROXIMATE), "{query}");
        assert_close(&found, &execute(&set, raw), tolerance, query);
    }
}

#[test]
fn unaligned_query_without_a_warning_is_exact() {
    let sample = |index: i64| point(START_MS + index * MINUTE_MS, 0, PointValue::Int(index * index));
    let set = rolled_up(rows(COUNTER, (0..300).map(sample)), Resolution::Hour);
    let mut exact = 0;
    for function in ["irate", "idelta", "rate", "sum_over_time"] {
        // Each range starts on the hour.
        for minutes in 110..125 {
            let query = format!("{function}(m_total[{minutes}m1s])");
            let time_ms = START_MS + HOUR_MS + minutes * MINUTE_MS + 1000;
            let raw = plan(&query, time_ms, time_ms, 1);
            let found = execute(&set, with_rollups(raw.clone(), Resolution::Hour, 12));
            if !found.warnings.contains(APPROXIMATE) {
                assert_close(&found, &execute(&set, raw), 1e-9, &query);
                exact += 1;
            }
        }
    }
    assert!(exact > 0);
}

#[test]
fn operations_that_need_single_samples_prefer_raw_points() {
    let policy =
        RollupPolicy { tiers: [(Resolution::FiveMinutes, RollupTier::default())].into(), floor_unix_nano: 0 };
    let uses_rollups =
        |query| plan(query, START_MS, START_MS + 99 * HOUR_MS, HOUR_MS).coverage_request(&policy).is_some();
    assert!(uses_rollups("rate(m[step()])"));
    for query in ["rate(m[1h] anchored)", "m smoothed", "ts_of_max_over_time(m[1h])", "start_timestamp(m)"] {
        assert!(!uses_rollups(query), "{query}");
    }
}

#[test]
fn the_encoding_of_blocks_is_stable() {
    let sample = |index: i64| {
        point(
            START_MS + index * MINUTE_MS,
            START_MS - 5,
            PointValue::Double((index * index % 11) as f64 / 4.0),
        )
    };
    let mut set = RowSet::default();
    set.add(&Tenant::default(), Shard(0), rows(COUNTER, (1..12).map(sample)));
    let (blocks, _) = build_day(&set, FIRST_DAY, Resolution::Hour);
    let AnyValue::Bytes(block) = &blocks[0].point.exemplars[0].filtered_attributes.0[0].1 else { panic!() };
    assert_eq!(
        format!("{block:x}"),
        "0180809ccdca64010101fface204c0a907809f49003902000401010002c0a9070080cc3a00c0a9073200960101950106800c0009000e00060200fe0800020100be0100daedb6db878002000000fa01"
    );
}

#[test]
fn the_encoding_of_remote_written_histograms_is_stable() {
    let sample = |layout| point(START_MS + layout, 0, remote_histogram(layout, [1, 0, 4], 2.0));
    let mut set = RowSet::default();
    set.add(&Tenant::default(), Shard(0), rows(MetricKind::Gauge, [2, 3].map(sample)));
    let (blocks, _) = build_day(&set, FIRST_DAY, Resolution::Hour);
    let AnyValue::Bytes(block) = &blocks[0].point.exemplars[0].filtered_attributes.0[0].1 else { panic!() };
    assert_eq!(
        format!("{block:x}"),
        "0180809ccdca6401010000570101020000040002320000020000000000000000000000000000000040010100052003020100020801010a04f000016900000000000000000000000000000040010100052003020100020801010a04f000020001020208"
    );
}
