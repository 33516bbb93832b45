//! Compares the answers from rollups and from raw points with what generated senders did.

use super::*;

/// Returns the values of a query at each multiple of `step_ms` from 23:00 to 03:00: from raw points, and from rollups that
/// end before, at and after midnight.
fn answers(set: &RowSet, resolution: Resolution, query: &str, step_ms: i64) -> [Vec<f64>; 4] {
    let raw = plan(query, START_MS + 23 * HOUR_MS, START_MS + 27 * HOUR_MS, step_ms);
    let [before, at, after] = [11, 12, 24].map(|windows| with_rollups(raw.clone(), resolution, windows));
    [raw, before, at, after].map(|plan| {
        let Data::Matrix(matrix) = execute(set, plan).data else { panic!("not a matrix") };
        matrix.iter().flat_map(|series| &series.samples).map(|(_, value)| *value).collect()
    })
}

/// Returns the points of a histogram with one observation a minute from 21:00 on. `restarts` has the minutes before which
/// its process restarts.
fn observed(observations: &[i64], restarts: &[usize]) -> Vec<Point> {
    let mut start_ms = START_MS;
    let mut count = 0;
    let mut sum = 0;
    let mut points = Vec::new();
    for (minute, observation) in observations.iter().enumerate() {
        let time_ms = START_MS + 21 * HOUR_MS + minute as i64 * MINUTE_MS;
        if restarts.contains(&minute) {
            start_ms = time_ms - MINUTE_MS / 2;
            count = 0;
            sum = 0;
        }
        count += 1;
        sum += observation;
        let histogram =
            Histogram { count, sum: Some(sum as f64), bucket_counts: vec![count], ..Histogram::default() };
        points.push(point(time_ms, start_ms, PointValue::Histogram(histogram.into())));
    }
    points
}

/// Returns the gauge of one instance of a service, which is 1 at each of `times_ms`.
fn instance(
    id: usize,
    start_ms: i64,
    times_ms: impl Iterator<Item = i64>,
) -> impl Iterator<Item = MetricRow> {
    let tenant = Tenant::default();
    let id = id.to_string();
    let attributes = [("service.name", "shop"), ("service.instance.id", &id)].into_iter().collect();
    let resource = Arc::new(Resource { attributes, ..Resource::default() });
    let template = own_series(&tenant, "", ("m", "", MetricKind::Gauge), [("kind", "a")]);
    let series = envelope::in_tenant(&tenant, &Series { resource, ..Series::clone(&template) });
    times_ms.map(move |time_ms| MetricRow {
        series: series.clone(),
        point: point(time_ms, start_ms, PointValue::Int(1)),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Each deployment replaces the only instance, shortly before a step.
    #[test]
    fn a_replaced_instance_ends_in_rollups(seed: u64) {
        let random = &Random::from_seed(seed);
        let resolution = pick(random, &Resolution::ALL);
        let interval_ms = pick(random, &[15_000, 60_000]);
        let has_start_times = pick(random, &[false, true]);
        let deployments_ms = (23..=27).map(|hour| hour * HOUR_MS - random.in_range(1..300_000) as i64);
        let bounds_ms = Vec::from_iter([21 * HOUR_MS].into_iter().chain(deployments_ms).chain([28 * HOUR_MS]));
        let all = bounds_ms.windows(2).enumerate().flat_map(|(id, bounds_ms)| {
            let start_ms = START_MS + bounds_ms[0];
            let times_ms = (start_ms + interval_ms..START_MS + bounds_ms[1]).step_by(interval_ms as usize);
            instance(id, if has_start_times { start_ms } else { 0 }, times_ms)
        });
        let set = rolled_up(Rows::Metrics(all.collect()), resolution);
        for found in answers(&set, resolution, "sum(m)", HOUR_MS) {
            prop_assert_eq!(found, [1.0; 5]);
        }
    }

    #[test]
    fn negative_observations_are_no_resets(
        observations in prop::collection::vec(-9..9_i64, 400),
        restarts in prop::collection::vec(10..400_usize, 0..4),
    ) {
        // The sum stays negative, so that no extrapolation stops at zero.
        let mut observations = observations;
        restarts.iter().chain(&[0]).for_each(|minute| observations[*minute] = -10_000);
        let kind = MetricKind::Histogram { temporality: CUMULATIVE };
        let set = rolled_up(rows(kind, observed(&observations, &restarts)), Resolution::Hour);
        // The first point of a range is its base, unless it is the first of its process.
        let increase = |hour: usize| {
            let minutes = 60 * hour - 59..=60 * hour;
            let later = observations[minutes.clone()][1..].iter().sum::<i64>() as f64;
            let first = observations[*minutes.start()] as f64;
            if restarts.contains(minutes.start()) { first + later } else { later * 60.0 / 59.0 }
        };
        let expected = Vec::from_iter((2..=6).map(increase));
        for found in answers(&set, Resolution::Hour, "sum(increase(m_sum[1h]))", HOUR_MS) {
            let are_close = found.iter().zip(&expected).all(|(found, expected)| is_close(*found, *expected, 1e-9));
            prop_assert!(found.len() == expected.len() && are_close, "{found:?} is not {expected:?}");
        }
    }
}

#[test]
fn a_falling_sum_has_a_negative_rate_in_every_function() {
    let kind = MetricKind::Histogram { temporality: CUMULATIVE };
    let set = rolled_up(rows(kind, observed(&[-60; 400], &[])), Resolution::Hour);
    for query in ["rate(m_sum[7m])", "irate(m_sum[7m])", "rate(m_sum[7m] smoothed)"] {
        for found in answers(&set, Resolution::Hour, &format!("round({query}, 0.001)"), 50 * MINUTE_MS) {
            assert_eq!(found, [-1.0; 5], "{query}");
        }
    }
}

#[test]
fn interpolation_keeps_concurrent_writers_apart() {
    let of_replica = |replica: i64| {
        let start_ms = START_MS + 7000 * replica;
        let at = move |minute| point(start_ms + minute * MINUTE_MS, start_ms, PointValue::Int(100 + replica));
        (21 * 60..28 * 60).map(at)
    };
    let set = rolled_up(rows(MetricKind::Gauge, (0..3).flat_map(of_replica)), Resolution::Hour);
    for found in answers(&set, Resolution::Hour, "sum(m)", 50 * MINUTE_MS) {
        assert_eq!(found, [303.0; 5]);
    }
}
