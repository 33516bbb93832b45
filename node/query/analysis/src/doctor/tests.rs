//! Tests of the faults in the definitions of metrics, and of the recognition of senders.

use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::{
    Attributes, Histogram, Metric, MetricKind, MetricRow, Point, PointValue, Rows, Temporality, Tenant,
};
use oteld_env::Random;
use oteld_query_testing::{START, transmit};

use super::*;
use crate::tests::{in_memory, run, stream};

const COUNTER: MetricKind = MetricKind::Sum { monotonic: true, temporality: Temporality::Cumulative };
const HISTOGRAM: MetricKind = MetricKind::Histogram { temporality: Temporality::Cumulative };

fn row(service: &str, name: &str, unit: &str, pairs: &[(&str, &str)], value: PointValue) -> MetricRow {
    let kind = if matches!(value, PointValue::Histogram(_)) { HISTOGRAM } else { COUNTER };
    let metric = Metric {
        name: name.into(),
        unit: unit.into(),
        description: "".into(),
        kind,
        metadata: Attributes::default(),
    };
    let resource = stream(service).resource.clone();
    let scope = Arc::<Scope>::default();
    let attributes = pairs.iter().copied().collect();
    let id = series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
    MetricRow {
        series: Arc::new(Series { id, resource, scope, metric: Arc::new(metric), attributes }),
        point: Point {
            time_unix_nano: START,
            start_time_unix_nano: 0,
            flags: 0,
            value,
            exemplars: Vec::new(),
        },
    }
}

fn counter(name: &str, pairs: &[(&str, &str)]) -> MetricRow {
    row("shop", name, "", pairs, PointValue::Int(1))
}

/// Returns the faults and their examples. Consecutive rows are on different nodes, behind many healthy series.
fn faults(rows: &[MetricRow]) -> Vec<(Fault, String)> {
    let examine = |node: usize| {
        let healthy = (0..2 * SERIES_MAX).map(|index| counter("busy", &[("queue", &index.to_string())]));
        let rows = healthy.chain(rows.iter().skip(node).step_by(3).cloned());
        let request = DoctorRequest { time_unix_nano: START..u64::MAX, now_unix_nano: START };
        run(&in_memory([Rows::Metrics(rows.collect())]), leaf, request)
    };
    let examination = Examination::merge_all((0..3).map(examine).collect());
    examination.faults().map(|(_, fault, symptom)| (fault, symptom.latest.1)).collect()
}

#[test]
fn metrics_with_one_translated_name_are_both_named() {
    let example = r#"the metrics "upstream.rq" and "upstream.rq_total" both become upstream_rq_total"#;
    let total = counter("upstream.rq_total", &[]);
    let by_code = counter("upstream.rq", &[("code", "200")]);
    assert_eq!(
        faults(&[total.clone(), by_code.clone()]),
        [(Fault::CollidingMetricNames, example.to_owned())]
    );

    let mut ended = by_code;
    ended.point.time_unix_nano = START - 1;
    let other_service = row("bank", "upstream.rq", "", &[], PointValue::Int(1));
    let other_unit = row("shop", "upstream.rq", "By", &[], PointValue::Int(1));
    let same_metric = counter("upstream.rq_total", &[("code", "200")]);
    for healthy in [ended, other_service, other_unit, same_metric] {
        assert_eq!(faults(&[total.clone(), healthy]), []);
    }
}

#[test]
fn only_the_ids_of_events_are_reported() {
    // `#` is a sequence number, and `*` has 12 random hexadecimal digits.
    let table = [
        ("cycles", "event_loop_cycle_id", "3f2b8c1e-77aa-4c1d-9e0f-*", 20, true),
        ("cycles", "event_loop_cycle_id", "3f2b8c1e-77aa-4c1d-9e0f-*", 19, false),
        ("tool.calls", "tool_use_id", "tooluse_kZ6eAyJE5GIl#Q", 30, true),
        ("requests", "url.path", "/users/47#/cart", 30, true),
        ("requests", "user.id", "#", 30, true),
        ("requests", "orderId", "o-#", 30, true),
        ("requests", "http.route", "/api/2/page#/{id}", 90, false),
        ("requests", "http.response.status_code", "4#", 90, false),
        ("requests", "server.address", "10.0.0.#", 90, false),
        ("requests", "rpc.method", "ListS3BucketsV#", 90, false),
        ("requests", "k8s.pod.uid", "*", 90, false),
        ("lag", "partition.id", "#", 90, false),
        ("latency_bucket", "le", "#.30000000000000004", 90, false),
        ("container_cpu_usage", "id", "/docker/*", 90, false),
    ];
    let random = Random::from_seed(1);
    for (name, key, pattern, count, is_reported) in table {
        let series = |index: u32| {
            let digits = format!("{:012x}", random.in_range(0..1 << 48));
            counter(name, &[(key, &pattern.replace('#', &index.to_string()).replace('*', &digits))])
        };
        let example = format!("the attribute {key:?} of the metric {name:?} has an id");
        let expected = Vec::from_iter(is_reported.then_some((Fault::IdsInMetricAttributes, example)));
        assert_eq!(faults(&Vec::from_iter((0..count).map(series))), expected, "{count} of {pattern}");
    }
}

#[test]
fn one_id_in_many_series_is_healthy() {
    let series = |index| counter(&format!("m{index}"), &[("build", "3f2b8c1e77aa4c1d")]);
    assert_eq!(faults(&Vec::from_iter((0..90).map(series))), []);
}

#[test]
fn default_buckets_are_reported_only_for_few_seconds() {
    let default = [0.0, 5.0, 10.0, 25.0];
    let table = [
        ("s", default, [0, 200, 0, 0, 0], true),
        ("seconds", default, [0, 95, 4, 0, 1], true),
        ("s", [5.0, 10.0, 25.0, 50.0], [200, 0, 0, 0, 0], true),
        ("s", default, [0, 50, 50, 50, 50], false),
        ("s", default, [0, 2, 0, 0, 0], false),
        ("s", default, [200, 0, 0, 0, 0], false),
        ("s", [0.005, 0.01, 0.025, 0.05], [200, 0, 0, 0, 0], false),
        ("ms", default, [0, 200, 0, 0, 0], false),
        ("{retry}", default, [0, 200, 0, 0, 0], false),
    ];
    for (unit, bounds, counts, is_reported) in table {
        let histogram = Histogram {
            count: counts.iter().sum(),
            bucket_counts: counts.into(),
            explicit_bounds: bounds.into(),
            ..Histogram::default()
        };
        let found =
            faults(&[row("shop", "task.runtime", unit, &[], PointValue::Histogram(histogram.into()))]);
        assert_eq!(found.len(), usize::from(is_reported), "{counts:?} in {bounds:?} {unit}");
        assert!(
            found.iter().all(|(fault, text)| *fault == Fault::CoarseBuckets && text.contains("task.runtime"))
        );
    }
}

#[test]
fn programs_with_their_own_settings_are_recognized() {
    let table = [
        (vec![("telemetry.sdk.name", "envoy"), ("telemetry.sdk.language", "cpp")], "", "envoy"),
        (
            vec![("log_name", "access"), ("zone_name", ""), ("cluster_name", ""), ("node_name", "")],
            "",
            "envoy",
        ),
        (vec![("cluster_name", "eu"), ("node_name", "a")], "", ""),
        (vec![("telemetry.sdk.language", "java")], "io.confluent.flink.common.metrics", "flink"),
        (vec![("telemetry.sdk.language", "java")], "org.apache.flink.runtime.checkpoint", "flink"),
        (
            vec![("telemetry.sdk.language", "java"), ("telemetry.distro.name", "agent")],
            "org.apache.flink.runtime",
            "java",
        ),
        (vec![("telemetry.sdk.language", "java")], "shop", "java"),
    ];
    for (attributes, name, sdk) in table {
        let resource = &Resource { attributes: attributes.into_iter().collect(), ..Resource::default() };
        let scope = &Scope { name: name.into(), ..Scope::default() };
        assert_eq!(Item { resource, scope, time_unix_nano: 0 }.sdk(), sdk, "{resource:?}");
    }
}

#[test]
fn reply_has_no_fault_that_the_first_release_lacks() {
    let rows = in_memory([Rows::Metrics(vec![counter("a.b", &[]), counter("a_b", &[])])]);
    let reply = run(&rows, leaf, DoctorRequest { time_unix_nano: 0..u64::MAX, now_unix_nano: START });
    assert_eq!(reply.faults().count(), 1);
    assert!(reply.symptoms.is_empty());
    // Without evidence, the field is omitted, as in a reply of that release.
    assert_eq!(transmit(&Examination::default()), Examination::default());
}
