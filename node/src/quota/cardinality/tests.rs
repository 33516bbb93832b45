//! Tests which series and resources the limits refuse, and what they report.

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_cluster::state::ClusterState;
use oteld_columnar::batch::{PartRows, SeriesCache};
use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::remote_write::untyped_metric;
use oteld_columnar::model::{
    Attributes, LogRecord, LogRow, Point, PointValue, RequestId, Resource, Rows, Scope, Shard, Stream,
};
use proptest::prelude::*;
use tokio::sync::watch;

use super::*;
use crate::quota::QuotaOptions;

/// The default limit on series. That on resources is an eighth of it.
const LIMIT: u64 = 8192;
const MEMORY: NodeMemory = NodeMemory { budget_bytes: 384 * LIMIT, has_storage: true };
const NOW: u64 = 1_800_000_000_000_000_000;

/// Returns a front on which all tenants have the setting `--active-series`.
fn front(setting: Option<u64>) -> Tenants {
    let mut state = ClusterState::default();
    state.policies.defaults.limits.active_series = setting;
    Tenants::new(
        watch::channel(Arc::new(state)).1,
        QuotaOptions { memory: MEMORY, ..QuotaOptions::default() },
    )
}

fn resource(service: &str, pod: u64) -> Arc<Resource> {
    let attributes = [("service.name", service.to_owned()), ("pod", pod.to_string())].into_iter().collect();
    Arc::new(Resource { attributes, ..Resource::default() })
}

fn point(service: &str, pod: u64, metric: &str, labels: &[(&str, u64)]) -> MetricRow {
    let resource = resource(service, pod);
    let scope = Arc::new(Scope::default());
    let metric = Arc::new(untyped_metric(metric));
    let attributes: Attributes = labels.iter().map(|(key, value)| (*key, value.to_string())).collect();
    let id = series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
    let value = PointValue::Double(1.0);
    MetricRow {
        series: Arc::new(Series { id, resource, scope, metric, attributes }),
        point: Point { time_unix_nano: NOW, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() },
    }
}

fn points(numbers: Range<u64>, point: impl Fn(u64) -> MetricRow) -> WriteRows {
    Rows::Metrics(numbers.map(point).collect()).into()
}

/// Returns 100 series in ten metrics for each of the `pods`.
fn honest(pods: Range<u64>) -> WriteRows {
    let series = |n: u64| point("shop", n / 100, &format!("metric{}", n / 10 % 10), &[("route", n % 10)]);
    points(pods.start * 100..pods.end * 100, series)
}

fn ids(ids: Range<u64>) -> WriteRows {
    points(ids, |id| point("shop", 0, "requests", &[("route", id % 3), ("request_id", id)]))
}

/// Returns two log records for each of the `pods`.
fn logs(service: &str, pods: Range<u64>, time_unix_nano: u64) -> WriteRows {
    let rows = |pod| {
        let resource = resource(service, pod);
        let id = stream_id(&Tenant::default(), &resource, &Scope::default());
        let stream = Arc::new(Stream { id, resource, scope: Arc::default() });
        let record = LogRecord { time_unix_nano, ..LogRecord::default() };
        [0, 1].map(|ordinal| LogRow {
            stream: stream.clone(),
            request: RequestId(1),
            ordinal,
            record: record.clone(),
        })
    };
    Rows::Logs(pods.flat_map(rows).collect()).into()
}

/// Returns the number of refused rows, and the explanation.
fn send(front: &Tenants, tenant: &str, rows: &WriteRows) -> (u64, String) {
    let Some(Excess { is_kept, discards }) = front.limit_cardinality(&Tenant::new(tenant), rows, NOW) else {
        return (0, String::new());
    };
    let refused = is_kept.iter().filter(|is_kept| !**is_kept).count() as u64;
    assert_eq!(discards.iter().map(|discard| discard.items).sum::<u64>(), refused);
    (refused, Vec::from_iter(discards.into_iter().map(|discard| discard.message)).join("; "))
}

#[track_caller]
fn assert_admitted(front: &Tenants, tenant: &str, rows: &WriteRows) {
    assert_eq!(send(front, tenant, rows), (0, String::new()));
}

fn active_series(front: &Tenants) -> u64 {
    front.usage()["default"].active_series
}

#[test]
fn only_new_series_with_the_exploding_label_are_refused() {
    for setting in [None, Some(LIMIT)] {
        let front = front(setting);
        assert_admitted(&front, "default", &honest(0..40));
        let (refused, message) = send(&front, "default", &ids(0..10_000));
        assert_eq!(refused, 4000 + 10_000 - LIMIT);
        assert!(
            message.contains("label request_id of metric requests of service shop has too many"),
            "{message}"
        );
        assert_eq!(front.explosions()[0].label.as_deref(), Some("request_id"));

        assert_admitted(&front, "default", &ids(0..LIMIT - 4000));
        assert_admitted(&front, "default", &honest(0..50));
        assert_admitted(&front, "default", &points(0..3, |n| point("shop", 1, "requests", &[("route", n)])));
        assert_admitted(&front, "bank", &honest(100..130));
        assert_eq!(send(&front, "default", &ids(10_000..11_000)).0, 1000);
    }
}

#[test]
fn restarted_front_has_room_for_honest_series_after_an_explosion() {
    let front = front(None);
    assert_eq!(send(&front, "default", &ids(0..2 * LIMIT)).0, LIMIT);
    assert_admitted(&front, "default", &honest(0..60));
}

#[test]
fn pods_keep_churning_during_a_lasting_explosion() {
    let front = front(None);
    for round in 0..30 {
        // A cumulative sender repeats its series, so they never expire.
        assert!(send(&front, "default", &ids(0..LIMIT + 100)).0 > 0);
        assert_admitted(&front, "default", &honest(round * 4..round * 4 + 20));
        front.sweep();
    }
}

#[test]
fn ids_in_names_and_resources_are_attributed_to_their_label() {
    let in_metric: fn(u64) -> MetricRow = |id| point("shop", 0, &format!("job{id}"), &[]);
    for (series, admitted, cause) in [
        (in_metric, LIMIT, "series: label __name__ of service shop has"),
        (|id| point("shop", id, "load", &[]), LIMIT / 8, "resources: label pod of service shop has"),
        (|id| point(&format!("job{id}"), 0, "load", &[]), LIMIT / 8, "resources: label service.name has"),
    ] {
        let front = front(None);
        let (refused, message) = send(&front, "default", &points(0..10_000, series));
        assert!(refused == 10_000 - admitted && message.contains(cause), "{refused}: {message}");
        assert_admitted(&front, "bank", &honest(20_000..20_040));
    }
}

#[test]
fn product_of_small_labels_takes_half_of_the_reserve() {
    let front = front(None);
    let product = points(0..20_000, |n| point("shop", 0, "requests", &[("from", n / 150), ("to", n % 150)]));
    let (refused, message) = send(&front, "default", &product);
    assert_eq!(20_000 - refused, LIMIT + LIMIT / 2);
    assert!(message.contains("label to of metric requests"), "{message}");
    assert_admitted(&front, "default", &honest(0..20));
}

#[test]
fn only_new_resources_of_the_exploding_service_are_refused() {
    for setting in [None, Some(10)] {
        let front = front(setting);
        let (refused, message) = send(&front, "default", &logs("shop", 0..3000, NOW));
        assert_eq!(refused, 2 * (3000 - LIMIT / 8));
        assert!(message.contains("1024 active resources: label pod of service shop has"), "{message}");
        assert_admitted(&front, "default", &logs("shop", 0..LIMIT / 8, NOW));
        assert_admitted(&front, "default", &logs("cart", 0..20, NOW));
        assert_admitted(&front, "bank", &logs("shop", 5000..5020, NOW));
    }
}

#[test]
fn default_limits_spare_history_and_tenants_with_higher_limits() {
    let yesterday = NOW - 24 * HISTORY_AGE_NANOS;
    assert_admitted(&front(None), "default", &logs("shop", 0..3000, yesterday));
    let WriteRows::Points(mut migrated) = ids(0..3 * LIMIT) else { unreachable!() };
    migrated.iter_mut().for_each(|row| row.point.time_unix_nano = yesterday);
    assert_admitted(&front(None), "default", &WriteRows::Points(migrated));
    for setting in [0, 3 * LIMIT] {
        let front = front(Some(setting));
        assert_admitted(&front, "default", &ids(0..3 * LIMIT));
        assert_admitted(&front, "default", &logs("shop", 0..3000, NOW));
        assert_eq!(front.default_limits().map(|limit| limit.active), [0, 0]);
    }
}

#[test]
fn fronts_count_the_union_of_their_series() {
    for (of_other, refused) in [(0..7000, 0), (100_000..107_000, 500)] {
        let [own, other] = [front(None), front(None)];
        assert_admitted(&own, "default", &ids(0..7000));
        assert_admitted(&other, "default", &ids(of_other));
        assert!(own.cardinality.pools.lock().is_comparison_due());
        own.cardinality.pools.lock().compare(&[other.active_summary(), ActiveSummary::default()]);
        assert_eq!(send(&own, "default", &ids(7000..7500)).0, refused);
    }
}

#[test]
fn small_front_of_a_large_cluster_counts_a_sample() {
    let front = front(None);
    front.cardinality.pools.lock().capacity = Some(Capacity::new(4 * MEMORY.budget_bytes, MEMORY));
    assert_admitted(&front, "default", &honest(0..200));
    let (refused, _) = send(&front, "default", &ids(0..20_000));
    assert!((40_000 - refused).abs_diff(4 * LIMIT) < 2000, "{refused}");
    assert_eq!(active_series(&front), 4 * LIMIT);
    assert_admitted(&front, "default", &honest(0..220));
}

#[test]
fn cached_series_stay_active_while_they_have_points() {
    let tenant = Tenant::default();
    let cache = SeriesCache::new(1 << 20);
    let miss = cache.lookup(&tenant).find(b"key").unwrap_err();
    let MetricRow { series, point } = point("shop", 0, "load", &[]);
    let rows = WriteRows::Points(vec![MetricRow { series: SeriesRef::decoded(series, miss), point }]);
    let mut parts = [PartRows { request: RequestId(1), digest: 0, tenant, shard: Shard(0), epoch: 1, rows }];
    cache.define(&mut parts, NOW);
    let front = front(None);
    for _ in 0..2 {
        for _ in 0..3 * AGE_MAX {
            assert_admitted(&front, "default", &parts[0].rows);
            front.sweep();
            assert_eq!(active_series(&front), 1);
        }
        (0..AGE_MAX).for_each(|_| front.sweep());
        assert_eq!(active_series(&front), 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Each step sends a range of the series of one metric, and may be followed by a sweep.
    #[test]
    fn active_series_match_a_model_and_are_never_refused(
        limit in 1..400_u64,
        steps in prop::collection::vec((0..3_u64, 0..6_u64, 0..300_u64, 1..150_u64, any::<bool>()), 1..40),
    ) {
        let front = front(Some(limit));
        let mut ages = BTreeMap::new();
        for (service, metric, first, count, sweeps) in steps {
            let series = |id| point(&format!("service{service}"), 0, &format!("metric{metric}"), &[("id", id)]);
            let excess = front.limit_cardinality(&Tenant::default(), &points(first..first + count, series), NOW);
            let is_kept = excess.map_or(vec![true; count as usize], |excess| excess.is_kept);
            for (id, is_kept) in (first..).zip(is_kept) {
                let key = (service, metric, id);
                if is_kept {
                    ages.insert(key, 0);
                } else {
                    prop_assert!(!ages.contains_key(&key) && ages.len() as u64 >= limit);
                }
            }
            if sweeps {
                front.sweep();
                ages.values_mut().for_each(|age| *age += 1);
                ages.retain(|_, age| *age <= AGE_MAX);
            }
            prop_assert_eq!(active_series(&front), ages.len() as u64);
            prop_assert!(ages.len() as u64 <= limit + limit / 4);
        }
    }
}
