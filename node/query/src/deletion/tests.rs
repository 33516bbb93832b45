//! Tests which rows the queries of deletions select, on a real store.

use std::sync::Arc;

use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::tombstone::{DAY_NANOS, Tombstone, TombstoneVersion, Tombstones};
use oteld_columnar::model::{
    LogRecord, LogRow, Metric, MetricKind, MetricRow, Point, PointValue, RequestId, Resolution, Rows, Series,
    Shard, Span, SpanRow, Temporality, Tenant, Window,
};
use oteld_env::Random;
use oteld_promql::rollup::Day;
use oteld_query_testing::{SHARDS, START, TestStore, attributes, padding, pick, stream};

use super::*;

pub(super) fn deletion(signal: Signal, query: &str) -> Deletion {
    let tenant = "default".to_owned();
    Deletion {
        tenant,
        signal,
        query: query.to_owned(),
        time_unix_nano: 0..START + 1000,
        ..Deletion::default()
    }
}

pub(super) async fn open() -> TestStore {
    let deletion_matcher = Some(super::match_rows as _);
    TestStore::with_options(oteld_store::StoreOptions { deletion_matcher, ..Default::default() }).await
}

fn count(store: &TestStore, deletion: &Deletion) -> u64 {
    let request = PreviewRequest(deletion.clone());
    Preview::merge_all(
        store.on_leaves(&ScanBudget::unlimited(), |context| preview(context, &request).unwrap()),
    )
    .rows
}

pub(super) async fn delete(store: &TestStore, deletion: &Deletion) {
    delete_all(store, std::slice::from_ref(deletion)).await;
}

async fn delete_all(store: &TestStore, deletions: &[Deletion]) {
    let tombstone = |(deletion, id): (&Deletion, u64)| Tombstone {
        id,
        deletion: deletion.clone(),
        ..Tombstone::default()
    };
    let list = Vec::from_iter(deletions.iter().zip(1..).map(tombstone));
    let version = TombstoneVersion { revision: list.len() as u64, time_unix_nano: 0 };
    store.store.apply_tombstones(&Tombstones { version, list }).await.unwrap();
}

#[test]
fn queries_are_validated_and_those_that_restrict_nothing_are_recognized() {
    use Signal::{Logs, Metrics, Traces};
    let table = [
        (Logs, r#"{service_name="shop"}"#, Some(false)),
        (Logs, r#"{service_name=~".+"} |= "secret""#, Some(false)),
        (Logs, r#"{service_name=~".+"} | json | status >= 500"#, Some(false)),
        (Logs, r#"{service_name=~".+"} | detected_level="debug""#, Some(false)),
        (Logs, r#"{service_name=~".+"}"#, Some(true)),
        (Logs, r#"{service_name!=""} |= "" |~ ".*" != "x" | json | logfmt"#, Some(true)),
        (Logs, r#"rate({service_name="shop"}[1m])"#, None),
        (Logs, r#"{service_name="shop"} |~ "(""#, None),
        (Logs, "", None),
        (Traces, r#"{ span.user = "42" || trace:id = "0af7651916cd43dd8448eb211c80319c" }"#, Some(false)),
        (Traces, "{ duration < 1ms }", Some(false)),
        (Traces, "{}", Some(true)),
        (Traces, r#"{ resource.service.name =~ ".*" && duration > 0 }"#, Some(true)),
        (Traces, "{ status = error } >> {}", None),
        (Traces, "{ traceDuration > 1s }", None),
        (Traces, "", None),
        (Metrics, "up", Some(false)),
        (Metrics, r#"{__name__=~".+", job="a"}"#, Some(false)),
        (Metrics, r#"{__name__=~".+"}"#, Some(true)),
        (Metrics, r#"latency_bucket{le="1"}"#, None),
        (Metrics, r#"heat{otel_stream!="room=a"}"#, None),
        (Metrics, r#"heat{"otel.stream"="room=a"}"#, None),
        (Metrics, r#"heat{__tenant_id__!="a"}"#, None),
        (Metrics, "rate(up[1m])", None),
    ];
    for (signal, query, expected) in table {
        let checked = check_query(&deletion(signal, query), &Limits::default()).ok();
        assert_eq!(
            checked,
            expected.map(|is_broad| is_broad.then_some(BroadSelection::Everything)),
            "{query}"
        );
    }
}

#[test]
fn query_with_an_unset_variable_needs_a_confirmation() {
    use Signal::{Logs, Metrics};
    let templates = [
        (Logs, r#"{service_name=~".+", user_id="$X"}"#),
        (Logs, r#"{service_name="shop", user_id="$X"}"#),
        (Logs, r#"{service_name="shop", user_id=~"7|$X"}"#),
        (Logs, r#"{service_name="shop", user_id=~"$X.*"}"#),
        (Logs, r#"{service_name="shop"} | user_id="$X""#),
        (Logs, r#"{service_name="shop"} | json | status > 1 and (a="b" or user_id="$X")"#),
        (Logs, r#"{service_name="shop"} | json | __error__="" | user_id="$X""#),
        (Logs, r#"{service_name="shop"} |= "$X""#),
        (Logs, r#"{service_name="shop"} |= "login" |= "a" or "$X""#),
        (Logs, r#"{service_name="shop"} |~ "(?i)$X""#),
        (Metrics, r#"{__name__=~".+", user_id="$X"}"#),
        (Metrics, r#"load{user_id="$X"}"#),
        (Metrics, r#"load{user_id=~"7|$X"}"#),
        (Metrics, r#"{job="shop", __name__=~"$X.*"}"#),
    ];
    for (signal, template) in templates {
        let needs_confirmation = |value| {
            check_query(&deletion(signal, &template.replace("$X", value)), &Limits::default())
                .unwrap()
                .is_some()
        };
        assert_eq!(["", "42"].map(needs_confirmation), [true, false], "{template}");
    }
    for query in [r#"{service_name="shop", env!="prod"}"#, r#"{service_name="shop"} |~ "^$" != "x""#] {
        assert_eq!(check_query(&deletion(Logs, query), &Limits::default()).unwrap(), None, "{query}");
    }
}

/// Returns one point with an empty value.
fn point(tenant: &Tenant, name: &str, kind: MetricKind, team: &str, time_unix_nano: u64) -> Rows {
    let (unit, description, metadata) = Default::default();
    let metric = Arc::new(Metric { name: name.into(), unit, description, kind, metadata });
    let resource = Arc::default();
    let scope = Arc::default();
    let attributes = [("team", team)].into_iter().collect();
    let id = series_id(tenant, &resource, &scope, &metric, &attributes);
    let series = Arc::new(Series { id, resource, scope, metric, attributes });
    let value = match kind {
        MetricKind::Gauge | MetricKind::Sum { .. } => PointValue::None,
        MetricKind::Histogram { .. } => PointValue::Histogram(Box::default()),
        MetricKind::ExponentialHistogram { .. } => PointValue::ExponentialHistogram(Box::default()),
        MetricKind::Summary => PointValue::Summary(Box::default()),
    };
    let point = Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() };
    Rows::Metrics(vec![MetricRow { series, point }])
}

#[tokio::test]
async fn accepted_selector_deletes_exactly_the_series_it_matches() {
    let temporality = Temporality::Cumulative;
    let metrics = [
        ("old_bucket", MetricKind::Gauge, "a", &["old_bucket"][..]),
        ("wait", MetricKind::Histogram { temporality }, "a", &["wait_bucket", "wait_count", "wait_sum"]),
        ("size", MetricKind::ExponentialHistogram { temporality }, "b", &["size", "size_count", "size_sum"]),
        ("gap", MetricKind::Summary, "b", &["gap", "gap_count", "gap_sum"]),
    ];
    let all_names = Vec::from_iter(metrics.iter().flat_map(|(.., names)| *names).chain(&["size_bucket"]));
    let tenant = &Tenant::default();
    let mut accepted = 0;
    for seed in 0..60 {
        let random = &Random::from_seed(seed);
        let store = open().await;
        for ((name, kind, team, _), id) in metrics.iter().zip(1..) {
            store.append(RequestId(id), [(Shard(id as u32), point(tenant, name, *kind, team, START))]).await;
        }
        if seed % 2 == 0 {
            store.store.flush().await.unwrap();
        }
        let mut names = Vec::from_iter(all_names.iter().map(|name| **name));
        names.retain(|_| random.in_range(0..5) > 0);
        let teams = pick(random, &["a", "b", "a|b"]);
        let query = format!(r#"{{__name__=~"{}|x", team=~"{teams}"}}"#, names.join("|"));
        let selected = deletion(Signal::Metrics, &query);
        let request = UnmatchedNamesRequest(selected.clone());
        let unmatched = UnmatchedNames::merge_all(
            store.on_leaves(&ScanBudget::unlimited(), |context| unmatched_names(context, &request).unwrap()),
        );

        // Compare the report with what the deletion then removes.
        delete(&store, &selected).await;
        let mut expected = BTreeSet::new();
        for (name, _, team, of_metric) in metrics {
            let remains =
                count(&store, &deletion(Signal::Metrics, &format!(r#"{{__name__=~"{name}.*"}}"#))) > 0;
            let is_matched = |name: &str| teams.contains(team) && names.contains(&name);
            assert!(!remains || !of_metric.iter().any(|name| is_matched(name)), "{query}: {name}");
            expected.extend(
                of_metric.iter().filter(|name| !remains && !is_matched(name)).map(|name| name.to_string()),
            );
        }
        assert_eq!(unmatched.0, expected, "{query}");
        accepted += u32::from(expected.is_empty());
    }
    assert!((5..55).contains(&accepted), "{accepted}");
}

#[tokio::test]
async fn rollups_are_counted_by_day_and_series() {
    let first = Day::of(Window::of(START));
    let start = first.time_unix_nano().start;
    let store = open().await;
    let blocks = [
        (Resolution::Hour, "a", 0),
        (Resolution::Hour, "a", 1),
        (Resolution::Hour, "b", 2),
        (Resolution::Hour, "c", 3),
        (Resolution::FiveMinutes, "a", 4),
        (Resolution::FiveMinutes, "a", 2 * DAY_NANOS),
        (Resolution::Hour, "a", 3 * DAY_NANOS),
    ];
    for ((resolution, team, offset), id) in blocks.into_iter().zip(1..) {
        let tenant = &Tenant::new(&resolution.tenant("default"));
        let shard = Shard(u32::from(team == "b"));
        store
            .append_to(
                tenant,
                RequestId(id),
                [(shard, point(tenant, "load", MetricKind::Gauge, team, start + offset))],
            )
            .await;
    }
    let time_unix_nano = start..start + 3 * DAY_NANOS;
    let request =
        RollupDaysRequest(Deletion { time_unix_nano, ..deletion(Signal::Metrics, r#"load{team=~"a|b"}"#) });
    let counts = RollupDays::merge_all(
        store.on_leaves(&ScanBudget::unlimited(), |context| rollup_days(context, &request).unwrap()),
    );
    assert_eq!(counts.days(), BTreeSet::from([first, Day(first.0 + 2)]));
    assert_eq!(counts.series_max(), 2);
}

pub(super) fn random_rows(random: &Random, signal: Signal, shard: u32) -> Rows {
    let keys = ["a", "n"];
    let stream = stream(random, &keys);
    let time = || START + random.in_range(0..2000);
    let record = |ordinal| {
        let body =
            pick(random, &[r#"{"status":500}"#, r#"{"status":200}"#, "token=abc failed", "Token 7"]).into();
        let mut attributes = attributes(random, &keys, 2);
        attributes.0.push(padding(random));
        let record = LogRecord { time_unix_nano: time(), body, attributes, ..LogRecord::default() };
        LogRow { stream: Arc::clone(&stream), request: RequestId(shard.into()), ordinal, record }
    };
    let span = |index: u32| {
        let start_time_unix_nano = time();
        let span = Span {
            trace_id: u128::from(shard << 8 | (index / 3)).to_be_bytes(),
            span_id: u64::from(index + 1).to_be_bytes(),
            start_time_unix_nano,
            end_time_unix_nano: start_time_unix_nano + 500,
            status_code: pick(random, &[0, 2]),
            attributes: attributes(random, &keys, 2),
            ..Span::default()
        };
        SpanRow { stream: Arc::clone(&stream), span }
    };
    match signal {
        Signal::Logs => Rows::Logs((0..30).map(record).collect()),
        _ => Rows::Traces((0..30).map(span).collect()),
    }
}

#[tokio::test]
async fn exactly_the_previewed_rows_are_deleted() {
    let queries = [
        (Signal::Logs, r#"{service_name=~"x|y"} |= "token=""#),
        (Signal::Logs, r#"{service_name=~".+"} |~ "(?i)token" != "abc""#),
        (Signal::Logs, r#"{service_name=~".+"} | json | status >= 500"#),
        (Signal::Logs, r#"{service_name=~".+"} | line_format "{{.a}}" |= "x""#),
        (Signal::Traces, "{ status = error && span.n > 0 }"),
        (Signal::Traces, r#"{ resource.service.name = "x" || span.a = span.n }"#),
    ];
    for ((signal, query), seed) in queries.into_iter().zip(0..) {
        let random = Random::from_seed(seed);
        let chunks =
            Vec::from_iter((0..SHARDS).map(|shard| (Shard(shard), random_rows(&random, signal, shard))));
        let store = open().await.fill(&random, chunks).await;
        let all = if signal == Signal::Logs { r#"{service_name=~".+"}"# } else { "{}" };
        let all = Deletion { time_unix_nano: 0..u64::MAX, ..deletion(signal, all) };
        let selected = Deletion { time_unix_nano: START + 400..START + 1500, ..deletion(signal, query) };
        let expected = count(&store, &all) - count(&store, &selected);
        assert!((1..30 * u64::from(SHARDS)).contains(&expected), "{query}");
        delete(&store, &selected).await;
        for _ in 0..2 {
            assert_eq!([&all, &selected].map(|of| count(&store, of)), [expected, 0], "{query}");
            store.store.flush().await.unwrap();
            store.store.compact().await.unwrap();
        }
    }
}

#[tokio::test]
async fn line_that_a_parser_rejects_is_not_deleted() {
    let random = Random::from_seed(1);
    let Rows::Logs(mut rows) = random_rows(&random, Signal::Logs, 0) else { unreachable!() };
    rows.truncate(2);
    for (row, body) in rows.iter_mut().zip([r#"{"status":500}"#, "not JSON"]) {
        (row.record.time_unix_nano, row.record.body) = (START, body.into());
    }
    let store = open().await;
    store.append(RequestId(1), [(Shard(0), Rows::Logs(rows))]).await;
    let of =
        |stages: &str| count(&store, &deletion(Signal::Logs, &format!(r#"{{service_name=~".+"}} {stages}"#)));
    assert_eq!([of("| json | status >= 500"), of(r#"| json | __error__ != """#), of("")], [1, 1, 2]);
}

/// Returns a query of a few shapes, so that some of them can be merged.
pub(super) fn random_query(random: &Random, signal: Signal) -> String {
    let logs = [
        r#"{service_name=~".+"} |= "$T""#,
        r#"{service_name=~".+"} |~ `$R`"#,
        r#"{service_name="x"} |= "$T" != "failed""#,
        r#"{service_name=~".+"} |= "t" |= "$T" or "7""#,
        r#"{service_name=~".+"} | a="$V""#,
        r#"{service_name=~".+"} | a=~`$R`"#,
        r#"{service_name=~".+"} | json | status="$T""#,
        r#"{service_name=~".+"} | json | status=~`$R` | n > 0"#,
    ];
    let spans = [
        r#"{ span.a = "$V" }"#,
        r#"{ span.a =~ `$R` }"#,
        r#"{ status = error && .a =~ `$R` }"#,
        r#"{ span.n = $N }"#,
        r#"{ resource.service.name = "x" && span.n = $N }"#,
        r#"{ span.n > $N }"#,
    ];
    let template = if signal == Signal::Logs { pick(random, &logs) } else { pick(random, &spans) };
    let patterns =
        ["(?i)X", "y|z", "^Token", "5.0", "(?P<g>2)00", "(?P<g>abc)", r"\Qs\E.:2", r"\Q7", "(?i)^token 7$"];
    template
        .replace("$T", pick(random, &["500", "200", "token=", "Token", ".", "}"]))
        .replace("$R", pick(random, &patterns))
        .replace("$V", pick(random, &["x", "y", "1", "true"]))
        .replace("$N", pick(random, &["0", "1", "2"]))
}

#[tokio::test]
async fn many_deletions_select_the_union_of_their_stored_and_arriving_rows() {
    let mut merged = 0;
    for seed in 0..120 {
        let random = &Random::from_seed(seed);
        let signal = if seed % 3 == 0 { Signal::Traces } else { Signal::Logs };
        let chunks =
            Vec::from_iter((0..SHARDS).map(|shard| (Shard(shard), random_rows(random, signal, shard))));
        let random_deletion = |_| {
            let time_unix_nano = START..START + pick(random, &[700, 2000, 2000, 2000]);
            Deletion { time_unix_nano, ..deletion(signal, &random_query(random, signal)) }
        };
        let deletions = Vec::from_iter((0..random.in_range(2..7)).map(random_deletion));
        let with_ranges = Vec::from_iter(deletions.iter().map(|of| (of, of.time_unix_nano.clone())));
        merged += deletions.len() - union(&Vec::from_iter(&deletions)).unwrap().len();

        // The model is the row interpreter with one query at a time.
        let mut live = 0;
        for (_, rows) in &chunks {
            let masks = Vec::from_iter(with_ranges.chunks(1).map(|one| select_rows(one, rows).unwrap()));
            let expected = Vec::from_iter((0..rows.len()).map(|row| masks.iter().any(|mask| mask[row])));
            assert_eq!(select_rows(&with_ranges, rows).unwrap(), expected, "{deletions:?}");
            live += expected.iter().filter(|is_selected| !**is_selected).count() as u64;
        }
        let store = open().await.fill(random, chunks).await;
        delete_all(&store, &deletions).await;
        let all = if signal == Signal::Logs { r#"{service_name=~".+"}"# } else { "{}" };
        let all = Deletion { time_unix_nano: 0..u64::MAX, ..deletion(signal, all) };
        assert_eq!(count(&store, &all), live, "{deletions:?}");
        assert!(deletions.iter().all(|of| count(&store, of) == 0), "{deletions:?}");
    }
    assert!(merged > 60, "{merged}");
}

#[tokio::test]
async fn future_times_delete_the_stored_points_and_spare_those_between_them() {
    let tenant = &Tenant::default();
    let store = open().await;
    let append = async |offset: u64| {
        let rows = point(tenant, "load", MetricKind::Gauge, "a", START + offset);
        store.append(RequestId(offset.into()), [(Shard(0), rows)]).await;
    };
    for offset in [5, 2000, 3000] {
        append(offset).await;
    }
    let all = Deletion { time_unix_nano: 0..u64::MAX, ..deletion(Signal::Metrics, "load") };
    let request = NewestTimesRequest(Deletion { time_unix_nano: START + 1000..u64::MAX, ..all.clone() });
    let NewestTimes(times) = NewestTimes::merge_all(
        store.on_leaves(&ScanBudget::unlimited(), |context| newest_times(context, &request).unwrap()),
    );
    let future_unix_nano = Vec::from_iter(times);
    assert_eq!(future_unix_nano, [START + 2000, START + 3000]);

    delete(&store, &Deletion { future_unix_nano, ..deletion(Signal::Metrics, "load") }).await;
    for offset in [1999, 2001, 3001] {
        append(offset).await;
    }
    for _ in 0..2 {
        assert_eq!(count(&store, &all), 3);
        store.store.flush().await.unwrap();
        store.store.compact().await.unwrap();
    }
}
