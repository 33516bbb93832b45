//! Tests of the translation from OpenTelemetry metrics to Prometheus series.

use oteld_columnar::model::*;

use super::world::{COUNTER, DELTA, GAUGE, START, World};

fn histogram(counts: [u64; 3], sum: f64) -> PointValue {
    PointValue::Histogram(Box::new(Histogram {
        count: counts.iter().sum(),
        sum: Some(sum),
        bucket_counts: counts.to_vec(),
        explicit_bounds: vec![0.1, 0.5],
        ..Histogram::default()
    }))
}

const CUMULATIVE_HISTOGRAM: MetricKind = MetricKind::Histogram { temporality: Temporality::Cumulative };

#[test]
fn a_histogram_has_buckets_sum_and_count() {
    let mut world = World::default();
    world.resource = vec![("service.name", "cart"), ("service.instance.id", "i")];
    let points =
        (0..7).map(|i| World::point(f64::from(i) * 10.0, histogram([i as u64 * 10; 3], f64::from(i) * 6.0)));
    world.add("request.duration", "s", CUMULATIVE_HISTOGRAM, &[("http.route", "/")], points.collect());
    let labels = r#"http_route="/", instance="i", job="cart", service_instance_id="i", service_name="cart""#;
    assert_eq!(
        world.query("request_duration_seconds_count", 60.0),
        format!("request_duration_seconds_count{{{labels}}} 180")
    );
    assert_eq!(
        world.query("request_duration_seconds_sum", 60.0),
        format!("request_duration_seconds_sum{{{labels}}} 36")
    );
    assert_eq!(
        world.query("sum by (le) (request_duration_seconds_bucket{le!=\"0.5\"})", 60.0),
        "{le=\"+Inf\"} 180\n{le=\"0.1\"} 60"
    );
    assert_eq!(
        world.query(
            "histogram_quantile(0.5, sum by (le, job) (rate(request_duration_seconds_bucket[1m])))",
            60.0
        ),
        "{job=\"cart\"} 0.3"
    );
    assert_eq!(world.query("request_duration_seconds", 60.0), "");
}

#[test]
fn a_bucket_without_le_warns() {
    let mut world = World::default();
    world.samples("m", GAUGE, &[], 10.0, [1.0]);
    let answer = world.instant("histogram_quantile(0.5, m)", 0.0).expect("an answer");
    assert!(answer.warnings.iter().any(|warning| warning.contains("bucket label \"le\" is missing")));
}

#[test]
fn a_summary_has_quantiles() {
    let mut world = World::default();
    let summary = Summary { count: 3, sum: 1.5, quantiles: vec![Quantile { quantile: 0.99, value: 0.7 }] };
    world.add(
        "lag",
        "ms",
        MetricKind::Summary,
        &[],
        vec![World::point(0.0, PointValue::Summary(Box::new(summary)))],
    );
    assert_eq!(world.query("lag_milliseconds", 0.0), "lag_milliseconds{quantile=\"0.99\"} 0.7");
    assert_eq!(world.query("lag_milliseconds_sum / lag_milliseconds_count", 0.0), "{} 0.5");
}

#[test]
fn delta_and_cumulative_rates_agree() {
    let mut world = World::default();
    world.samples("d", DELTA, &[], 10.0, [5.0; 60]);
    world.samples("c", COUNTER, &[], 10.0, (0..60).map(|i| 1000.0 + f64::from(i) * 5.0));
    for query in ["rate(NAME[1m])", "increase(NAME[1m])", "irate(NAME[1m])", "sum(increase(NAME[5m]))"] {
        let of = |name: &str| world.query(&query.replace("NAME", name), 400.0);
        assert_eq!(of("d_total"), of("c_total"), "{query}");
    }
    let range = |name: &str| world.query_range(&format!("rate({name}[1m])"), 60, 560, 50);
    assert_eq!(range("d_total"), range("c_total"));
}

#[test]
fn delta_rate_is_independent_of_other_reads() {
    let mut world = World::default();
    world.samples("d", DELTA, &[], 10.0, [1.0, 100.0, 0.0, 3.0, 250.0, 1.0, 90.0, 7.0].repeat(9));
    for seconds in (100..700).step_by(35) {
        let alone = world.query("increase(d_total[1m])", f64::from(seconds));
        let among =
            world.query_range("increase(d_total[1m])", 30, i64::from(seconds), i64::from(seconds) - 30);
        let alone = alone.rsplit(' ').next();
        let among = among.rsplit(' ').next();
        assert_eq!(alone, among.and_then(|last| last.split('@').next()), "at {seconds}");
    }
}

#[test]
fn single_delta_has_a_rate() {
    let mut world = World::default();
    let start_time_unix_nano = (START as u64 + 90) * 1_000_000_000;
    let point = Point { start_time_unix_nano, ..World::point(100.0, PointValue::Int(7)) };
    world.add("jobs", "", DELTA, &[], vec![point]);
    assert_eq!(world.query("increase(jobs_total[1m])", 105.0), "{} 7");
    assert_eq!(world.query("max_over_time(jobs_total[1m])", 105.0), "{} 7");
}

#[test]
fn a_single_event_counts_once_wherever_the_window_begins() {
    let mut world = World::default();
    let event = |end: f64, value: f64| Point {
        start_time_unix_nano: ((START as f64 + end - 30.0) * 1e9) as u64,
        ..World::point(end, PointValue::Double(value))
    };
    world.add("one", "", DELTA, &[], vec![event(500.0, 1.0)]);
    let then_zeros = (0..10).map(|i| event(330.0 + f64::from(i) * 30.0, if i == 0 { 50.0 } else { 0.0 }));
    world.add("burst", "", DELTA, &[], then_zeros.collect());
    for seconds in [501.0, 510.0, 529.0, 533.0, 560.0, 600.0, 770.0] {
        assert_eq!(world.query("increase(one_total[5m])", seconds), "{} 1", "at {seconds}");
    }
    assert_eq!(world.query("increase(one_total[2m])", 600.0), "{} 1");
    assert_eq!(world.query("increase(burst_total[5m])", 600.0), "{} 50");
    assert_eq!(world.query("increase(burst_total[5m])", 610.0), "{} 50");
    // A range query reads more points but returns the same values.
    let range = world.query_range("increase(one_total[5m])", 360, 610, 50);
    assert_eq!(range, "{} 1@510 1@560 1@610");
}

#[test]
fn a_counter_that_begins_in_the_window_began_from_zero() {
    let mut world = World::default();
    let point = |start: u64, seconds: f64, value: f64| Point {
        start_time_unix_nano: (START as u64 + start) * 1_000_000_000,
        ..World::point(seconds, PointValue::Double(value))
    };
    let flat = (0..5).map(|i| point(95, 100.0 + f64::from(i) * 10.0, 7.0));
    world.add("born", "", COUNTER, &[], flat.collect());
    world.add("once", "", COUNTER, &[], vec![point(95, 100.0, 7.0)]);
    // The value is higher after the reset, so only the start time reveals it.
    let restarted = [point(1, 80.0, 5.0), point(1, 90.0, 5.0), point(95, 100.0, 8.0), point(95, 110.0, 8.0)];
    world.add("restarted", "", COUNTER, &[], restarted.to_vec());
    for seconds in [101.0, 145.0, 300.0] {
        assert_eq!(world.query("increase(born_total[5m])", seconds), "{} 7", "at {seconds}");
        assert_eq!(world.query("increase(once_total[5m])", seconds), "{} 7", "at {seconds}");
    }
    assert_eq!(world.query("increase(born_total[30s])", 140.0), "{} 0");
    assert_eq!(world.query("increase(restarted_total[1m])", 110.0), "{} 9.333333333");
    assert_eq!(world.query("count_over_time(born_total[5m])", 140.0), "{} 5");
}

#[test]
fn replicas_are_distinguished_by_pod_name() {
    let mut world = World::default();
    for (pod, first) in [("p1", 1000.0), ("p2", 5.0)] {
        world.resource = vec![("service.name", "cart"), ("k8s.pod.name", pod)];
        world.samples("c", COUNTER, &[], 15.0, (0..40).map(|i| first + 15.0 * f64::from(i)));
        world.samples("d", DELTA, &[], 15.0, [15.0; 40]);
        world.samples("g", GAUGE, &[], 15.0, [first; 40]);
    }
    assert_eq!(world.query("sum(rate(c_total[5m]))", 590.0), "{} 2");
    assert_eq!(world.query("sum(increase(d_total[5m]))", 590.0), "{} 600");
    let labels =
        |pod: &str| format!(r#"{{instance="{pod}", job="cart", k8s_pod_name="{pod}", service_name="cart"}}"#);
    assert_eq!(world.query("g", 590.0), format!("g{} 1000\ng{} 5", labels("p1"), labels("p2")));
    assert_eq!(
        world.query(
            "g * on (job, instance) group_left (k8s_pod_name) target_info{k8s_pod_name=\"p2\"}",
            590.0
        ),
        format!("{} 5", labels("p2"))
    );
}

#[test]
fn concurrent_streams_get_a_distinguishing_label() {
    let mut world = World::default();
    for (room, value) in [("a", 1.0), ("b", 2.0)] {
        world.resource = vec![("service.name", "cart"), ("room", room), ("floor", "1")];
        world.samples("m", GAUGE, &[], 10.0, [value; 10]);
        world.samples("n", GAUGE, &[], 10.0, [value * 2.0; 10]);
    }
    world.samples("only_b", GAUGE, &[], 10.0, [3.0; 10]);
    let labels = |room: &str| format!(r#"{{job="cart", otel_stream="room={room}", service_name="cart"}}"#);
    let a = labels("a");
    let b = labels("b");
    assert_eq!(world.query("m", 90.0), format!("m{a} 1\nm{b} 2"));
    assert_eq!(world.query("n / m", 90.0), format!("{a} 2\n{b} 2"));
    assert_eq!(world.query("only_b / ignoring (otel_stream) group_right m", 90.0), format!("{a} 3\n{b} 1.5"));
    // Labels that appear in a result can be used in selectors.
    assert_eq!(world.query(r#"m{otel_stream="room=a"}"#, 90.0), format!("m{a} 1"));
    assert_eq!(world.query(r#"m{otel_stream!="room=a"}"#, 90.0), format!("m{b} 2"));
    // Without a collision, no label is added.
    assert_eq!(world.query("only_b", 90.0), r#"only_b{job="cart", service_name="cart"} 3"#);
}

#[test]
fn same_metric_in_two_scopes_stays_separate() {
    let mut world = World::default();
    world.resource = vec![("service.name", "cart"), ("service.instance.id", "i")];
    for (scope, count) in [("http", 10), ("grpc", 30)] {
        world.scope = scope;
        let points = (0..7).map(|i| World::point(f64::from(i) * 10.0, histogram([i as u64 * count; 3], 0.0)));
        world.add("h", "", CUMULATIVE_HISTOGRAM, &[], points.collect());
    }
    let labels = |scope: &str| {
        let stream = format!(r#"otel_stream="otel_scope_name={scope}""#);
        format!(r#"{{instance="i", job="cart", {stream}, service_instance_id="i", service_name="cart"}}"#)
    };
    let grpc = labels("grpc");
    let http = labels("http");
    assert_eq!(world.query("h_count", 60.0), format!("h_count{grpc} 540\nh_count{http} 180"));
    assert_eq!(
        world.query("histogram_quantile(0.5, rate(h_bucket[1m]))", 60.0),
        format!("{grpc} 0.3\n{http} 0.3")
    );
}

#[test]
fn streams_with_identical_labels_stay_separate() {
    let mut world = World::default();
    world.samples("m", GAUGE, &[("user.id", "1")], 10.0, [1.0; 3]);
    world.samples("m", GAUGE, &[("user_id", "1")], 10.0, [2.0; 3]);
    assert_eq!(world.query("sum by (user_id) (m)", 20.0), "{user_id=\"1\"} 3");
    let first = world.query("m", 20.0).lines().next().expect("two series").to_owned();
    let selector = first.rsplit_once(' ').expect("a value").0;
    assert_eq!(world.query(selector, 20.0), first);
}

#[test]
fn a_deployment_ends_or_continues_a_series() {
    let mut world = World::default();
    for (version, seconds) in [("1", 0.0), ("2", 30.0)] {
        world.resource = vec![
            ("service.name", "cart"),
            ("service.instance.id", "i"),
            ("service.version", version),
            ("shard", version),
        ];
        world.add("m", "", GAUGE, &[], vec![World::point(seconds, PointValue::Double(seconds))]);
    }
    let join = "m * on (job, instance) group_left (service_version) target_info";
    let labels = r#"instance="i", job="cart", service_instance_id="i", service_name="cart""#;
    assert_eq!(world.query(join, 30.0), format!("{{{labels}, service_version=\"2\"}} 30"));
    assert_eq!(world.query_range("count(m)", 0, 60, 20), "{} 1@0 1@20 1@40 1@60");
    assert_eq!(world.query_range(r#"count(m{service_version="1"})"#, 0, 60, 20), "{} 1@0 1@20");
    // If the version is not promoted, both streams form one series.
    world.limits.promoted_attributes.clear();
    let labels = "instance=\"i\", job=\"cart\"";
    assert_eq!(world.query("m[1m]", 30.0), format!("m{{{labels}}} 0@0 30@30"));
    assert_eq!(world.query(join, 30.0), format!("{{{labels}, service_version=\"2\"}} 30"));
    assert_eq!(world.query("count(target_info{service_version=\"1\"})", 30.0), "");
    assert_eq!(
        world.query_range("sum by (service_version) (target_info)", 0, 60, 20),
        "{service_version=\"1\"} 1@0 1@20\n{service_version=\"2\"} 1@40 1@60"
    );
}

#[test]
fn resource_attributes_are_target_info() {
    let mut world = World::default();
    world.resource = vec![
        ("service.name", "cart"),
        ("service.instance.id", "i"),
        ("host.name", "h"),
        ("service.namespace", "shop"),
    ];
    world.samples("m", GAUGE, &[("a", "b")], 60.0, [1.0, 2.0]);
    let promoted = r#"service_instance_id="i", service_name="cart", service_namespace="shop""#;
    let labels = format!(r#"host_name="h", instance="i", job="shop/cart", {promoted}"#);
    assert_eq!(world.query("target_info", 90.0), format!("target_info{{{labels}}} 1"));
    assert_eq!(
        world.query("m * on (job, instance) group_left (host_name) target_info", 90.0),
        format!("{{a=\"b\", {labels}}} 2")
    );
    assert_eq!(world.query("target_info", 400.0), "");
    assert_eq!(world.query("count({job=\"shop/cart\"})", 60.0), "{} 2");
}

#[test]
fn stale_marker_applies_across_leaves() {
    // A new shard count takes effect at the start of a window, which is 6,400 s after the origin.
    let mut world = World::default();
    for (name, kind, value) in
        [("g", GAUGE, PointValue::Double(1.0)), ("h", CUMULATIVE_HISTOGRAM, histogram([1, 2, 3], 1.0))]
    {
        world.add(name, "", kind, &[], vec![World::point(6_390.0, value)]);
        world.add(name, "", kind, &[], vec![World::stale(6_405.0)]);
    }
    for (query, before) in [("g", "g{} 1"), ("count(g)", "{} 1"), ("count(h_bucket)", "{} 3")] {
        assert_eq!(world.query(query, 6_400.0), before);
        assert_eq!(world.query(query, 6_500.0), "", "{query}");
    }
}

#[test]
fn staleness_of_a_histogram_ends_its_buckets() {
    let mut world = World::default();
    let points = vec![World::point(0.0, histogram([1, 2, 3], 1.0)), World::stale(10.0)];
    world.add("h", "", CUMULATIVE_HISTOGRAM, &[], points);
    assert_eq!(world.query("count({__name__=~\"h_.*\"})", 5.0), "{} 5");
    assert_eq!(world.query("{__name__=~\"h_.*\"}", 15.0), "");
}

#[test]
fn extended_ranges_count_the_first_value_of_a_new_counter() {
    let point = |(seconds, value): (f64, i64)| Point {
        start_time_unix_nano: World::point(100.0, PointValue::None).time_unix_nano,
        ..World::point(seconds, PointValue::Int(value))
    };
    let mut world = World::default();
    world.add("c", "", COUNTER, &[], [(110.0, 4), (120.0, 6), (130.0, 8)].map(point).into());
    for (call, seconds, expected) in [
        ("increase(c_total[1m] anchored)", 130.0, "{} 8"),
        ("increase(c_total[10s] anchored)", 112.0, "{} 4"),
        ("increase(c_total[10s] anchored)", 122.0, "{} 2"),
        ("increase(c_total[1m] smoothed)", 130.0, "{} 8"),
        ("increase(c_total[10s] smoothed)", 95.0, ""),
        ("increase(c_total[10s] smoothed)", 105.0, "{} 2"),
        ("increase(c_total[10s] smoothed)", 115.0, "{} 3"),
        ("increase(c_total[10s] smoothed)", 125.0, "{} 2"),
        ("delta(c_total[1m] anchored)", 130.0, "{} 4"),
    ] {
        assert_eq!(world.query(&format!("sum({call})"), seconds), expected, "{call} at {seconds}");
    }
}

#[test]
fn extended_ranges_and_start_timestamp_use_start_times() {
    let point = |(start, seconds, value): (f64, f64, i64)| Point {
        start_time_unix_nano: World::point(start, PointValue::None).time_unix_nano,
        ..World::point(seconds, PointValue::Int(value))
    };
    // For the cumulative counter, each point is a restart that its value does not reveal.
    for kind in [COUNTER, DELTA] {
        let mut world = World::default();
        world.add("c", "", kind, &[], [(0.0, 10.0, 2), (15.0, 20.0, 4), (25.0, 30.0, 8)].map(point).into());
        assert_eq!(world.query("sum(increase(c_total[20s] anchored))", 32.0), "{} 12", "{kind:?}");
        assert_eq!(
            world.query_range("start_timestamp(c_total) % 100", 7, 37, 10),
            "{} 0@17 15@27 25@37",
            "{kind:?}"
        );
    }
}
