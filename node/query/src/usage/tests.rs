//! Tests the attribution of bytes on a real store.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::tombstone::{Deletion, Tombstone, TombstoneVersion, Tombstones};
use oteld_columnar::model::{
    LogRecord, LogRow, Metric, MetricKind, MetricRow, Point, PointValue, RequestId, Resource, Rows, Series,
    Shard, Signal, Span, SpanRow, Stream, Tenant,
};
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use oteld_promql::{LOOKBACK_MS, Plan};
use oteld_query_foundation::{Limits, Merge};
use oteld_query_testing::{SHARDS, START, TestStore};

use super::*;
use crate::Request;

const NOW: u64 = START + 40 * Window::NANOS;
const ODD_SERVICE: &str = "it's \"odd\"\\\u{1b}";

fn resource(service: &str) -> Arc<Resource> {
    Arc::new(Resource {
        attributes: [("service.name", service)].into_iter().collect(),
        ..Resource::default()
    })
}

fn stream(service: &str) -> Arc<Stream> {
    let resource = resource(service);
    let scope = Arc::default();
    Arc::new(Stream { id: stream_id(&Tenant::default(), &resource, &scope), resource, scope })
}

/// Returns incompressible text of 32 bytes times `count`.
fn noise(random: &Random, count: usize) -> String {
    (0..count).map(|_| format!("{:032x}", random.next_u128())).collect()
}

fn logs(random: &Random, service: &str, time_unix_nano: u64, text: &str, noise_count: usize) -> Rows {
    let request = RequestId(random.next_u128());
    let row = |ordinal| {
        let body = format!("{text} 0{}", noise(random, noise_count)).into();
        let record = LogRecord { time_unix_nano, body, ..LogRecord::default() };
        LogRow { stream: stream(service), request, ordinal, record }
    };
    Rows::Logs((0..20).map(row).collect())
}

fn spans(random: &Random, service: &str, time: u64, noise_count: usize) -> Rows {
    let row = |_| {
        let span = Span {
            trace_id: random.next_u128().to_be_bytes(),
            start_time_unix_nano: time,
            end_time_unix_nano: time + 1,
            attributes: [("text", &*noise(random, noise_count))].into_iter().collect(),
            ..Span::default()
        };
        SpanRow { stream: stream(service), span }
    };
    Rows::Traces((0..20).map(row).collect())
}

fn points(random: &Random, service: &str, name: &str, time: u64, series_count: i64) -> Rows {
    let (unit, description, metadata) = Default::default();
    let metric = Arc::new(Metric { name: name.into(), unit, description, kind: MetricKind::Gauge, metadata });
    let mut rows = Vec::new();
    for _ in 0..series_count {
        let resource = resource(service);
        let scope = Arc::default();
        let attributes = [("id", &*noise(random, 1))].into_iter().collect();
        let id = series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
        let series = Arc::new(Series { id, resource, scope, metric: metric.clone(), attributes });
        rows.extend((0..10).map(|step| {
            let value = PointValue::Int(random.in_range(0..1 << 40) as i64);
            let point = Point {
                time_unix_nano: time + step,
                start_time_unix_nano: 0,
                flags: 0,
                value,
                exemplars: Vec::new(),
            };
            MetricRow { series: series.clone(), point }
        }));
    }
    Rows::Metrics(rows)
}

/// Returns a store with more segments and pages than a sample has. Of each signal, `shop` has about three quarters.
async fn store() -> TestStore {
    let deletion_matcher = Some(crate::deletion::match_rows as _);
    let store =
        TestStore::with_options(oteld_store::StoreOptions { deletion_matcher, ..Default::default() }).await;
    let random = &Random::from_seed(7);
    for time in (0..40).map(|window| START + window * Window::NANOS) {
        let writes: [&dyn Fn() -> Rows; 6] = [
            &|| logs(random, "shop", time, "query took", 7),
            &|| logs(random, ODD_SERVICE, time, "user's login \"ok\"", 2),
            &|| spans(random, "shop", time, 20),
            &|| spans(random, ODD_SERVICE, time, 4),
            &|| points(random, "shop", "queue.length", time, 3),
            &|| points(random, ODD_SERVICE, "load", time, 1),
        ];
        for rows in writes {
            store
                .append(RequestId(random.next_u128()), (0..SHARDS).map(|shard| (Shard(shard), rows())))
                .await;
        }
    }
    let other = Tenant::new("other/sampled");
    store.append_to(&other, RequestId(1), [(Shard(0), spans(random, "x", START, 20))]).await;
    store.store.flush().await.unwrap();
    store
}

fn run<R: Request<Reply: Merge>>(store: &TestStore, request: R) -> R::Reply {
    Merge::merge_all(store.on_leaves(&ScanBudget::unlimited(), |context| request.execute(context).unwrap()))
}

fn consumers(store: &TestStore, queries: &[&str]) -> Consumers {
    let keys = |query: &&str| {
        read_keys(&Plan::instant(query, 0, LOOKBACK_MS, &Limits::default()).unwrap()).collect()
    };
    let keys = BTreeSet::from_iter(queries.iter().flat_map::<Vec<_>, _>(keys));
    let breakdown = run(store, BreakdownRequest { replicas: 3, now_unix_nano: NOW });
    breakdown.into_consumers(&keys, &ScanBudget::unlimited()).unwrap()
}

fn total<'a>(consumers: impl IntoIterator<Item = &'a Consumer>) -> Size {
    let mut total = Size::default();
    consumers.into_iter().for_each(|consumer| total += consumer.size);
    total
}

#[track_caller]
fn assert_near(actual: f64, expected: f64, tolerance: f64) {
    assert!((actual / expected - 1.0).abs() < tolerance, "{actual} is not near {expected}");
}

fn names(consumers: &[Consumer]) -> Vec<&str> {
    consumers.iter().map(|consumer| &*consumer.name).collect()
}

#[tokio::test]
async fn sizes_add_up_to_the_disk_and_follow_the_data() {
    let store = store().await;
    let TenantSizes(tenants) = run(&store, TenantSizesRequest { replicas: 3, now_unix_nano: NOW });
    let own = tenants["default"].size;
    assert_near(
        own.bytes + tenants["other"].size.bytes,
        3.0 * store.store.status().segment_bytes as f64,
        1e-9,
    );
    assert_near(own.last_day_bytes, own.bytes * 12.0 / 40.0, 0.02);

    let Consumers { services, metrics, patterns, .. } = &consumers(&store, &[]);
    assert_near(total(services).bytes, own.bytes, 1e-9);
    assert_near(total(services).last_day_bytes, own.last_day_bytes, 1e-9);
    let of_signal = |signal| services.iter().filter(move |service| service.signal == signal);
    // The shares of the incompressible bytes. A span also has a random trace id.
    for (signal, share) in [(Signal::Logs, 7.0 / 9.0), (Signal::Traces, 21.0 / 26.0), (Signal::Metrics, 0.75)]
    {
        let largest = of_signal(signal).next().unwrap();
        assert_eq!(largest.name, "shop");
        assert_near(largest.size.bytes / total(of_signal(signal)).bytes, share, 0.1);
    }
    assert_near(total(metrics).bytes, total(of_signal(Signal::Metrics)).bytes, 1e-9);
    assert_near(total(patterns).bytes, total(of_signal(Signal::Logs)).bytes, 1e-9);
    assert_eq!(names(metrics), ["queue_length", "load"]);
    assert_eq!(names(patterns), ["query took <_>", "user's login \"ok\" <_>"]);
}

#[tokio::test]
async fn metric_is_unread_unless_a_query_names_it() {
    let store = store().await;
    for (query, unread, has_unnamed_reads) in [
        ("vector(1)", &["queue_length", "load"][..], false),
        ("sum(rate(load[5m])) / missing", &["queue_length"], false),
        (r#"{"queue.length", job="x"}"#, &["load"], false),
        (r#"max_over_time({__name__=~"q.*|load"}[1h:1m])"#, &[], false),
        (r#"{__name__=~".+"}"#, &["queue_length", "load"], true),
        (r#"load or {job="shop"}"#, &["queue_length"], true),
    ] {
        let found = consumers(&store, &[query]);
        assert_eq!(
            (&names(&found.unread_metrics)[..], found.has_unnamed_reads),
            (unread, has_unnamed_reads),
            "{query}"
        );
    }
}

#[tokio::test]
async fn deleting_the_selector_of_a_consumer_removes_it_at_once() {
    let store = store().await;
    let Consumers { services, metrics, patterns, .. } = consumers(&store, &[]);
    let odd = services.iter().filter(|service| service.name == ODD_SERVICE && service.signal != Signal::Logs);
    let selected = odd.chain([&metrics[0], &patterns[1]]);
    let list = Vec::from_iter(selected.zip(1..).map(|(consumer, id)| {
        let deletion = Deletion {
            tenant: "default".to_owned(),
            signal: consumer.signal,
            query: consumer.selector.clone().unwrap(),
            time_unix_nano: 0..NOW,
            ..Deletion::default()
        };
        Tombstone { id, deletion, ..Tombstone::default() }
    }));
    let version = TombstoneVersion { revision: 4, time_unix_nano: 0 };
    store.store.apply_tombstones(&Tombstones { version, list }).await.unwrap();
    let Consumers { services, metrics, patterns, .. } = &consumers(&store, &[]);
    assert_eq!(
        [names(services), names(metrics), names(patterns)],
        [&["shop"; 2][..], &[], &["query took <_>"]]
    );
}

/// Returns a store that compresses its segments at the next compaction.
async fn compressing_store() -> TestStore {
    let full_compaction_after = std::time::Duration::ZERO;
    TestStore::with_options(oteld_store::StoreOptions { full_compaction_after, ..Default::default() }).await
}

/// Returns the bytes of the default tenant that count towards its size limit.
fn limited_bytes(store: &TestStore) -> f64 {
    window_bytes(store, false)
}

fn window_bytes(store: &TestStore, is_upper_bound: bool) -> f64 {
    let tenants = ["default".to_owned()].into();
    let request = WindowSizesRequest { tenants, replicas: 1, now_unix_nano: NOW, is_upper_bound };
    run(store, request).0.values().flat_map(|windows| windows.values()).sum()
}

#[tokio::test]
async fn size_limit_counts_neither_other_tenants_nor_what_compaction_removes() {
    let noisy: [fn(&Random) -> Rows; 4] = [
        |random| points(random, "shop", "requests", START, 300),
        |random| points(random, &noise(random, 200), "requests", START, 1),
        |random| logs(random, &noise(random, 200), START, "one line of a huge resource", 0),
        |random| spans(random, &noise(random, 200), START, 0),
    ];
    let mut alone = None;
    for neighbour in [None].into_iter().chain(noisy.map(Some)) {
        let store = compressing_store().await;
        let random = &Random::from_seed(1);
        let own = [
            points(random, "shop", "load", START, 40),
            logs(random, "shop", START, "paid", 30),
            spans(random, "shop", START, 30),
        ];
        for rows in own {
            store.append(RequestId(random.next_u128()), [(Shard(0), rows)]).await;
        }
        for rows in neighbour.into_iter().flat_map(|rows| (0..30).map(move |_| rows(random))) {
            store.append_to(&Tenant::new("noisy"), RequestId(random.next_u128()), [(Shard(0), rows)]).await;
        }
        store.store.flush().await.unwrap();
        assert_eq!(limited_bytes(&store), 0.0, "nothing is compressed yet");
        store.store.compact().await.unwrap();

        let alone = *alone.get_or_insert(store.store.status().segment_bytes as f64);
        let counted = limited_bytes(&store);
        assert!((0.8 * alone..=1.001 * alone).contains(&counted), "{counted} of {alone}");
    }
}

#[tokio::test]
async fn preview_of_a_size_limit_is_an_upper_bound_at_every_stage() {
    let store = compressing_store().await;
    let random = &Random::from_seed(1);
    for tenant in ["default", "other"] {
        let rows = logs(random, "shop", START, "paid", 300);
        store.append_to(&Tenant::new(tenant), RequestId(random.next_u128()), [(Shard(0), rows)]).await;
    }
    let mut previews = vec![window_bytes(&store, true)];
    store.store.flush().await.unwrap();
    previews.push(window_bytes(&store, true));
    store.store.compact().await.unwrap();
    let counted = limited_bytes(&store);

    // The shared segment now awaits a rewrite for the other tenant.
    let query = r#"{service_name="shop"}"#.to_owned();
    let tenant = "other".to_owned();
    let deletion =
        Deletion { tenant, signal: Signal::Logs, query, time_unix_nano: 0..NOW, ..Deletion::default() };
    let list = vec![Tombstone { id: 1, deletion, ..Tombstone::default() }];
    let version = TombstoneVersion { revision: 1, time_unix_nano: 0 };
    store.store.apply_tombstones(&Tombstones { version, list }).await.unwrap();
    assert_eq!(limited_bytes(&store), 0.0);
    previews.push(window_bytes(&store, true));
    assert!(counted > 0.0 && previews.iter().all(|bytes| *bytes >= counted), "{previews:?} for {counted}");
}

#[tokio::test]
async fn consumers_that_share_pages_are_weighed_by_their_compressed_size() {
    let random = &Random::from_seed(2);
    let constant_points = |_| {
        let Rows::Metrics(mut rows) = points(random, "idle", "constant", START, 1) else { unreachable!() };
        let first = rows.remove(0);
        let row = |step| MetricRow {
            point: Point { time_unix_nano: START + step, ..first.point.clone() },
            ..first.clone()
        };
        Rows::Metrics((0..1000).map(row).collect())
    };
    let random_points = |_| {
        let Rows::Metrics(mut rows) = constant_points(0) else { unreachable!() };
        let Rows::Metrics(other) = points(random, "busy", "random", START, 1) else { unreachable!() };
        for row in &mut rows {
            row.series = other[0].series.clone();
            row.point.value = PointValue::Int(random.in_range(0..1 << 60) as i64);
        }
        Rows::Metrics(rows)
    };
    let banner = "the same long banner in every line ".repeat(30);
    let writes: [(&dyn Fn(u32) -> Rows, u32); 4] = [
        (&constant_points, 1),
        (&random_points, 1),
        (&|_| logs(random, "shop", START, &banner, 0), 10),
        (&|_| logs(random, "shop", START, "token", 4), 10),
    ];
    let store = compressing_store().await;
    for (rows, count) in writes {
        for number in 0..count {
            store.append(RequestId(random.next_u128()), [(Shard(0), rows(number))]).await;
        }
    }
    store.store.flush().await.unwrap();
    store.store.compact().await.unwrap();

    // The constant consumers have as many rows as the random ones, and the lines are far longer.
    let Consumers { metrics, patterns, .. } = consumers(&store, &[]);
    for (list, largest) in [(metrics, "random"), (patterns, "token <_>")] {
        assert!(list[0].name == largest && list[0].size.bytes > 5.0 * list[1].size.bytes, "{list:?}");
    }
}
