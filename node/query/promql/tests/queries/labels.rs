//! Tests of promoted resource attributes, of remote-written series, and of the consistency of matchers.

use oteld_columnar::model::PointValue;
use oteld_promql::Data;
use proptest::prelude::*;
use proptest::sample::select;

use super::world::{GAUGE, World};

fn gauge(world: &mut World, name: &str, attributes: &[(&str, &str)], seconds: f64, value: f64) {
    world.add(name, "", GAUGE, attributes, vec![World::point(seconds, PointValue::Double(value))]);
}

fn two_namespaces() -> World {
    let mut world = World::default();
    for (namespace, instance, value) in [("prod", "prod-1", 1.0), ("test", "test-1", 2.0)] {
        world.resource = vec![
            ("service.name", "cart"),
            ("service.instance.id", instance),
            ("k8s.namespace.name", namespace),
            ("room", namespace),
        ];
        gauge(&mut world, "queue", &[], 0.0, value);
    }
    world
}

#[test]
fn a_promoted_attribute_can_be_selected_excluded_and_grouped_by() {
    let world = two_namespaces();
    assert_eq!(world.query(r#"sum(queue{k8s_namespace_name="test"})"#, 10.0), "{} 2");
    assert_eq!(world.query(r#"sum(queue{k8s_namespace_name!="test"})"#, 10.0), "{} 1");
    for matcher in [r#"k8s_namespace_name=~".+""#, r#"k8s_namespace_name=~".*""#, ""] {
        assert_eq!(
            world.query(&format!("sum by (k8s_namespace_name) (queue{{{matcher}}})"), 10.0),
            "{k8s_namespace_name=\"prod\"} 1\n{k8s_namespace_name=\"test\"} 2"
        );
    }
    assert_eq!(world.query(r#"count(target_info{service_name="cart"})"#, 10.0), "{} 2");
}

#[test]
fn only_listed_attributes_are_promoted() {
    let mut world = two_namespaces();
    assert_eq!(world.query(r#"queue{room="test"}"#, 10.0), "");
    world.limits.promoted_attributes = vec!["room".to_owned()];
    assert_eq!(
        world.query(r#"queue{room="test"}"#, 10.0),
        r#"queue{instance="test-1", job="cart", room="test"} 2"#
    );
    assert_eq!(world.query(r#"queue{k8s_namespace_name="test"}"#, 10.0), "");
}

#[test]
fn point_attributes_override_promoted_attributes_except_job() {
    let mut world = World::default();
    world.resource = vec![("service.name", "gateway")];
    gauge(&mut world, "calls", &[("service.name", "cart"), ("job", "other")], 0.0, 1.0);
    assert_eq!(world.query("calls", 0.0), r#"calls{job="gateway", service_name="cart"} 1"#);
}

#[test]
fn remote_written_names_are_not_translated() {
    let mut world = World::remote_write("shop", "web:80");
    gauge(&mut world, "nodes", &[("_id", "a")], 0.0, 3.0);
    gauge(&mut world, "nodes", &[("_id", "b")], 0.0, 4.0);
    gauge(&mut world, "a.b", &[("größe", "1"), ("http.method", "GET")], 0.0, 5.0);
    gauge(&mut world, "a_b", &[("http_method", "GET")], 0.0, 6.0);
    let dotted = r#"a.b{größe="1", http.method="GET", instance="web:80", job="shop"} 5"#;
    let cases = [
        (r#"sum(nodes{_id="a"})"#, "{} 3"),
        ("sum by (_id) (nodes)", "{_id=\"a\"} 3\n{_id=\"b\"} 4"),
        (r#"{"a.b"}"#, dotted),
        (r#"{"http.method"="GET"}"#, dotted),
        (r#"sum by ("größe") ({"a.b"})"#, r#"{größe="1"} 5"#),
        ("a_b", r#"a_b{http_method="GET", instance="web:80", job="shop"} 6"#),
    ];
    for (query, expected) in cases {
        assert_eq!(world.query(query, 10.0), expected, "{query}");
    }
}

#[test]
fn remote_written_target_info_is_an_ordinary_metric() {
    let mut world = World::remote_write("shop", "shop:8080");
    for (cluster, version, shift) in [("east", "1", 5.0), ("west", "2", 0.0)] {
        let scrapes =
            || [0.0, 1.0, 30.0, 60.0].map(|at| World::point(at + shift, PointValue::Double(1.0))).to_vec();
        world.add("queue", "", GAUGE, &[("cluster", cluster)], scrapes());
        let mut points = scrapes();
        points.extend((cluster == "west").then(|| World::stale(80.0)));
        world.add("target_info", "", GAUGE, &[("cluster", cluster), ("service_version", version)], points);
    }
    let both = "{cluster=\"east\", service_version=\"1\"} 1\n{cluster=\"west\", service_version=\"2\"} 1";
    for join in
        ["queue * on (cluster, job, instance) group_left (service_version) target_info", "info(queue)"]
    {
        assert_eq!(world.query(&format!("sum by (cluster, service_version) ({join})"), 70.0), both, "{join}");
    }
    assert_eq!(world.query("sum(count_over_time(target_info[5m]))", 70.0), "{} 8");
    assert_eq!(world.query("count by (cluster) (target_info)", 85.0), "{cluster=\"east\"} 1");
}

/// Resource attributes, point attributes, scope, whether the series is remote-written, and sample times.
type Stream = (Pairs, Pairs, &'static str, bool, Vec<u8>);
type Pairs = Vec<(&'static str, &'static str)>;

fn any_stream() -> impl Strategy<Value = Stream> {
    let pairs = |keys: &'static [&'static str], probability: f64| {
        let values =
            prop::collection::vec(prop::option::weighted(probability, select(&["1", "2"][..])), keys.len());
        values.prop_map(move |values| {
            keys.iter().zip(values).filter_map(|(key, value)| Some((*key, value?))).collect()
        })
    };
    (
        pairs(&["service.name", "service.version", "k8s.pod.name", "room"], 0.4),
        pairs(&["a.b", "a_b", "k8s_pod_name"], 0.15),
        select(&["", "", "", "http"][..]),
        prop::bool::weighted(0.15),
        prop::collection::vec(0..40_u8, 1..3),
    )
}

/// Returns the series of an instant query as sorted text.
fn series(world: &World, query: &str) -> Vec<String> {
    let mut lines: Vec<String> = match world.instant(query, 40.0).expect(query).data {
        Data::Vector { samples, .. } => samples.iter().map(|sample| format!("{sample:?}")).collect(),
        Data::Matrix(matrix) => matrix.iter().map(|series| format!("{series:?}")).collect(),
        other => panic!("{query} returned {other:?}"),
    };
    lines.sort();
    lines
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_matcher_and_its_negation_partition_any_selection(
        streams in prop::collection::vec(any_stream(), 1..12),
        selection in select(&[r#""m""#, r#"__name__=~".+""#, r#""m", job!="1""#][..]),
        range in select(&["", "[1m]"][..]),
        value in select(&["1", "2", "", "room=1", "m"][..]),
    ) {
        let mut world = World::default();
        for (index, (resource, mut attributes, scope, is_remote_written, times)) in streams.into_iter().enumerate() {
            // The metric type is not part of a series' identity, so each protocol needs its own series.
            attributes.extend(is_remote_written.then_some(("protocol", "remote write")));
            (world.resource, world.scope, world.is_untyped) = (resource, scope, is_remote_written);
            times.iter().for_each(|at| gauge(&mut world, "m", &attributes, f64::from(*at), index as f64));
        }
        let all = series(&world, &format!("{{{selection}}}{range}"));
        let names = [
            "job", "instance", "service_version", "service.version", "k8s_pod_name", "room", "a_b", "a.b",
            "otel_scope_name", "otel_stream",
        ];
        for name in names {
            for operators in [["=", "!="], ["=~", "!~"]] {
                let parts = operators.map(|op| series(&world, &format!("{{{selection}, {name:?}{op}{value:?}}}{range}")));
                // A name with a dot also refers to the translated label.
                if !name.contains('.') && !value.is_empty() {
                    let pair = format!("({name:?}, {value:?})");
                    prop_assert!(parts[0].iter().all(|series| series.contains(&pair)), "{}", pair);
                    prop_assert!(!parts[1].iter().any(|series| series.contains(&pair)), "{}", pair);
                }
                let mut both = parts.concat();
                both.sort();
                prop_assert_eq!(&both, &all, "{} {:?}", name, operators);
            }
        }
    }
}
