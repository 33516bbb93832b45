//! Tests of exponential histograms queried as native histograms. Expected values are Prometheus' results for
//! the same samples.

use oteld_columnar::model::*;

use super::world::{GAUGE, World};

const CUMULATIVE: MetricKind = MetricKind::ExponentialHistogram { temporality: Temporality::Cumulative };
const DELTA: MetricKind = MetricKind::ExponentialHistogram { temporality: Temporality::Delta };

/// Builds an exponential histogram whose positive buckets start at index `offset`.
fn histogram(scale: i32, offset: i32, counts: &[u64], zero_count: u64, sum: f64) -> PointValue {
    PointValue::ExponentialHistogram(Box::new(ExponentialHistogram {
        count: counts.iter().sum::<u64>() + zero_count,
        sum: Some(sum),
        scale,
        zero_count,
        positive: ExponentialBuckets { offset, bucket_counts: counts.to_vec() },
        ..ExponentialHistogram::default()
    }))
}

fn world(kind: MetricKind, points: &[(f64, PointValue)]) -> World {
    let mut world = World::default();
    let points = points.iter().map(|(seconds, value)| World::point(*seconds, value.clone())).collect();
    world.add("lat", "s", kind, &[("a", "b")], points);
    world
}

/// Builds a series sampled every 10 s, with one observation per second in each of the buckets `(1,2]` and
/// `(2,4]`.
fn steady(kind: MetricKind) -> World {
    let count = |i: u64| if kind == DELTA { 10 } else { i * 10 + 100 };
    let points: Vec<_> = (0..30)
        .map(|i| (i as f64 * 10.0, histogram(0, 0, &[count(i); 2], 0, count(i) as f64 * 4.5)))
        .collect();
    world(kind, &points)
}

#[test]
fn a_selector_returns_the_histogram() {
    let world = world(CUMULATIVE, &[(0.0, histogram(0, 0, &[3, 0, 2], 1, 20.0))]);
    assert_eq!(world.query("lat_seconds", 10.0), "lat_seconds{a=\"b\"} <6 20 [-0,0]:1 (1,2]:3 (4,8]:2>");
    assert_eq!(
        world.query("lat_seconds[1m]", 10.0),
        "lat_seconds{a=\"b\"} <6 20 [-0,0]:1 (1,2]:3 (4,8]:2>@0"
    );
    assert_eq!(world.query("lat_seconds_sum / lat_seconds_count", 10.0), "{a=\"b\"} 3.333333333");
    assert_eq!(world.query("timestamp(lat_seconds) - timestamp(lat_seconds_sum)", 10.0), "{a=\"b\"} 0");
}

#[test]
fn rates_are_computed_per_bucket() {
    for kind in [CUMULATIVE, DELTA] {
        let world = steady(kind);
        let rate = "{a=\"b\"} <2 4.5 (1,2]:1 (2,4]:1>";
        assert_eq!(world.query("rate(lat_seconds[1m])", 200.0), rate, "{kind:?}");
        assert_eq!(world.query("irate(lat_seconds[1m])", 200.0), rate, "{kind:?}");
        assert_eq!(world.query("increase(lat_seconds[1m]) / 60", 200.0), rate, "{kind:?}");
        assert_eq!(world.query("histogram_count(rate(lat_seconds[1m]))", 200.0), "{a=\"b\"} 2", "{kind:?}");
        assert_eq!(world.query("histogram_avg(rate(lat_seconds[1m]))", 200.0), "{a=\"b\"} 2.25", "{kind:?}");
        let fraction = "histogram_fraction(0, 2, rate(lat_seconds[1m]))";
        assert_eq!(world.query(fraction, 200.0), "{a=\"b\"} 0.5", "{kind:?}");
        let median = "histogram_quantile(0.75, sum(rate(lat_seconds[1m])))";
        assert_eq!(world.query(median, 200.0), "{} 2.828427125", "{kind:?}");
    }
}

#[test]
fn counter_reset_is_compensated() {
    let counts: [&[u64]; 4] = [&[10, 10], &[20, 20], &[5, 5], &[15, 15]];
    let points: Vec<_> =
        counts.iter().zip(0..).map(|(c, i)| (f64::from(i) * 10.0, histogram(0, 0, c, 0, 1.0))).collect();
    let world = world(CUMULATIVE, &points);
    assert_eq!(world.query("resets(lat_seconds[1m])", 30.0), "{a=\"b\"} 1");
    assert_eq!(world.query("changes(lat_seconds[1m])", 30.0), "{a=\"b\"} 3");
    // 25 in each bucket within 30 s, extrapolated by half a step as the series begins inside.
    assert_eq!(
        world.query("increase(lat_seconds[1m]) * 30 / 35", 30.0),
        "{a=\"b\"} <50 1 (1,2]:25 (2,4]:25>"
    );
}

#[test]
fn other_resolutions_are_merged_to_the_lower_one() {
    let mut world = World::default();
    for (a, scale, counts) in [("x", 1, &[1, 2, 4][..]), ("y", 0, &[8][..])] {
        let point = World::point(0.0, histogram(scale, 0, counts, 0, 1.0));
        world.add("lat", "", CUMULATIVE, &[("a", a)], vec![point]);
    }
    assert_eq!(world.query("sum(lat)", 0.0), "{} <15 2 (1,2]:11 (2,4]:4>");
    assert_eq!(world.query("avg(lat) * 2", 0.0), "{} <15 2 (1,2]:11 (2,4]:4>");
    assert_eq!(world.query("count(lat)", 0.0), "{} 2");
    assert_eq!(world.query("sum(lat) - on () lat{a=\"y\"}", 0.0), "{} <7 1 (1,2]:3 (2,4]:4>");
    assert_eq!(world.query("lat == lat", 0.0).lines().count(), 2);
    // The scale exceeds Prometheus' maximum schema.
    let point = World::point(0.0, histogram(10, 0, &[1; 8], 0, 1.0));
    world.add("fine", "", CUMULATIVE, &[], vec![point]);
    assert_eq!(world.query("count(histogram_count(fine) == 8)", 0.0), "{} 1");
    assert_eq!(world.query("fine", 0.0).matches(":4").count(), 2);
}

#[test]
fn undefined_histogram_operations_return_nothing() {
    let world = steady(CUMULATIVE);
    for query in
        ["lat_seconds + 1", "2 / lat_seconds", "abs(lat_seconds)", "max(lat_seconds)", "lat_seconds > 1"]
    {
        assert_eq!(world.query(query, 100.0), "", "{query}");
    }
    assert_eq!(world.query("absent(lat_seconds)", 100.0), "");
    assert_eq!(world.query("count(lat_seconds and lat_seconds)", 100.0), "{} 1");
}

#[test]
fn floats_and_histograms_are_not_added() {
    let mut world = steady(CUMULATIVE);
    world.samples("lat_seconds", GAUGE, &[("a", "c")], 10.0, [1.0]);
    let answer = world.instant("sum(lat_seconds)", 5.0).expect("an answer");
    assert!(answer.warnings.iter().any(|warning| warning.contains("mix of histograms and floats")));
    assert_eq!(world.query("count(lat_seconds)", 5.0), "{} 2");
}

#[test]
fn a_query_for_classic_buckets_warns() {
    let world = steady(CUMULATIVE);
    for query in ["lat_seconds_bucket", "sum by (le) (rate(lat_seconds_bucket[5m]))"] {
        let answer = world.instant(query, 0.0).expect("an answer");
        assert!(answer.warnings.iter().any(|warning| warning.contains("\"lat_seconds\"")), "{query}");
    }
    for query in ["lat_seconds", "{__name__=~\"lat.*\"}", "lat_seconds_count"] {
        assert!(world.instant(query, 0.0).expect("an answer").warnings.is_empty(), "{query}");
    }
}

#[test]
fn classic_buckets_have_fractions_too() {
    let mut world = World::default();
    for (le, count) in [("1", 4.0), ("2", 8.0), ("+Inf", 16.0)] {
        world.samples("b", GAUGE, &[("le", le)], 10.0, [count]);
    }
    assert_eq!(world.query("histogram_fraction(0, 1.5, b)", 0.0), "{} 0.375");
    assert_eq!(world.query("histogram_fraction(-Inf, +Inf, b)", 0.0), "{} 1");
}

/// Test cases from Prometheus (`promql/promqltest/testdata/native_histograms.test`).
#[test]
fn quantiles_and_deviations_match_prometheus() {
    let PointValue::ExponentialHistogram(mut value) = histogram(0, -1, &[2, 3, 0, 1, 4], 2, 100.0) else {
        panic!("it is a histogram");
    };
    value.zero_threshold = 0.001;
    let quantiles = world(CUMULATIVE, &[(0.0, PointValue::ExponentialHistogram(value))]);
    for (q, expected) in [
        ("1.001", "+Inf"),
        ("1", "16"),
        ("0.99", "15.670724761"),
        ("0.9", "12.996038342"),
        ("0.6", "4.59479342"),
        ("0.5", "1.587401052"),
        ("0.1", "0.0006"),
        ("0", "0"),
        ("-1", "-Inf"),
    ] {
        let query = format!("histogram_quantile({q}, lat_seconds)");
        assert_eq!(quantiles.query(&query, 0.0), format!("{{a=\"b\"}} {expected}"), "{query}");
    }
    let deviations = world(CUMULATIVE, &[(0.0, histogram(2, -1, &[1, 0, 0, 0, 1, 0, 0, 1, 1], 0, 10.0))]);
    assert_eq!(deviations.query("histogram_stddev(lat_seconds)", 0.0), "{a=\"b\"} 1.078799318");
    assert_eq!(deviations.query("histogram_stdvar(lat_seconds)", 0.0), "{a=\"b\"} 1.163807969");
}

#[test]
fn undefined_histogram_operations_are_annotated() {
    let world = steady(CUMULATIVE);
    let cases = [
        ("max(lat_seconds)", "ignored histogram in max aggregation"),
        ("topk(1, lat_seconds)", "ignored histogram in topk aggregation"),
        ("lat_seconds > 0", "binary operator \">\": histogram > float"),
        ("1 / lat_seconds", "binary operator \"/\": float / histogram"),
        ("lat_seconds * lat_seconds", "binary operator \"*\": histogram * histogram"),
    ];
    for (query, info) in cases {
        let answer = world.instant(query, 60.0).expect(query);
        assert!(answer.infos.iter().any(|told| told.contains(info)), "{query}: {:?}", answer.infos);
    }
    assert!(world.instant("lat_seconds * 2", 60.0).expect("an answer").infos.is_empty());
}
