//! Tests the service statistics against a model, and the invariants on which their stored form relies.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::{MetricRow, RequestId, Rows, Shard, Signal, Span, SpanRow, Tenant};
use oteld_columnar::scan::{RowSet, Scan, ScanBudget, SourceVersion};
use oteld_env::Random;
use oteld_query_foundation::versions::SourceVersions;
use oteld_query_foundation::{LeafContext, Limits, QueryError, QueryErrorKind};
use oteld_query_testing::{Floors, Leaf, SHARDS, START, TestStore, pick};
use proptest::prelude::*;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::super::admission::{AdmittedNames, OVERFLOW, SERVICE_NAMES_MAX, SERVICES_MAX};
use super::super::tests::{in_memory, log, run, stream};
use super::checkpoints::{Checkpoint, Checkpoints, CheckpointsRequest, due_times};
use super::compute::ComputeRequest;
use super::fingerprints::{Fingerprints, FingerprintsRequest};
use super::overflow::{FirstNamesRequest, StoredNamesRequest};
use super::series::{INTERNAL_ROOT_CALLS, SPAN_CALLS, SPAN_DURATION, StoredRequest};
use super::summary::Summary;
use super::test_models::{
    CallCounts, TIME, counter_model, counter_points, exemplar_model, exemplars_of, is_internal_root, model,
    request_counts, request_model,
};
use super::zeros::{ActivityRequest, zeros_due};
use super::*;
use super::{checkpoints, compute, counts, fingerprints, overflow, series, zeros};

const CACHE_BYTES: u64 = 8 << 20;

pub(super) fn fingerprint_uncached(
    context: &LeafContext<'_>,
    request: &FingerprintsRequest,
) -> Result<Fingerprints, QueryError> {
    fingerprints::leaf(context, request, &fingerprints::FingerprintCache::new(CACHE_BYTES))
}

pub(super) fn count_uncached(
    context: &LeafContext<'_>,
    request: &counts::CountsRequest,
) -> Result<counts::Counts, QueryError> {
    counts::leaf(context, request, &counts::CountCache::new(CACHE_BYTES))
}

/// Returns traces whose children start before, during and long after their parents.
fn random_spans(random: &Random, traces: u64) -> Vec<SpanRow> {
    let mut rows: Vec<SpanRow> = Vec::new();
    for trace in 1..=traces {
        let first = rows.len();
        for number in 1..random.in_range(2..7) {
            let parent = random.in_range(0..number);
            let start_time_unix_nano = match parent {
                0 => random.in_range(TIME),
                _ => {
                    rows[first + parent as usize - 1].span.start_time_unix_nano - 8 * SECOND_NANOS
                        + random.in_range(0..pick(random, &[100, 100, 400]) * SECOND_NANOS)
                }
            };
            let span = Span {
                trace_id: u128::from(trace).to_be_bytes(),
                span_id: number.to_be_bytes(),
                parent_span_id: parent.to_be_bytes(),
                name: pick(random, &["x", "y"]).into(),
                kind: pick(random, &[0, 1, 2, 2, 3, 4, 4, 5, 5]),
                status_code: pick(random, &[0, 0, 1, 2]),
                start_time_unix_nano,
                end_time_unix_nano: start_time_unix_nano + pick(random, &[0, 3, 250, 90_000]) * 1_000_000,
                ..Span::default()
            };
            rows.push(SpanRow { stream: stream(pick(random, &["a", "b", "c"])), span });
        }
    }
    rows
}

fn minutes() -> Range<Minute> {
    Minute::of(TIME.start)..Minute::of(TIME.end)
}

fn compute(scan: &dyn Scan, signal: Signal, minutes: BTreeSet<Minute>, by_minute: bool) -> Aggregates {
    run(
        scan,
        compute::leaf,
        ComputeRequest {
            signal,
            minutes,
            by_minute,
            names: AdmittedNames::default(),
            with_internal_roots: true,
        },
    )
}

fn all_minutes() -> BTreeSet<Minute> {
    (minutes().start.0..minutes().end.0).map(Minute).collect()
}

fn fingerprints(scan: &dyn Scan) -> Fingerprints {
    run(scan, fingerprint_uncached, FingerprintsRequest { signal: Signal::Traces, time_unix_nano: TIME })
}

/// Returns zeros and aggregates in the order in which a [`RowSet`] prefers the aggregates, as a store does.
fn all_points(zero_rows: &[MetricRow], aggregates: &Aggregates) -> Vec<MetricRow> {
    zero_rows
        .iter()
        .cloned()
        .chain(aggregates.clone().into_first_update().into_rows(&Tenant::default()))
        .collect()
}

/// Returns the zeros that the owner of a window adds to `points`, if the minutes before `end` are finished.
fn missing_zeros(points: Vec<MetricRow>, signal: Signal, window: Window, end: Minute) -> Vec<MetricRow> {
    let activity =
        run(&in_memory([Rows::Metrics(points)]), zeros::activity, ActivityRequest { signal, window });
    activity.missing_zeros(window, end).into_rows(&Tenant::default()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicated_and_split_traces_count_once() {
    let random = Random::from_seed(3);
    let rows = random_spans(&random, 300);
    let shard = |row: &SpanRow| Shard(u32::from(row.span.trace_id[15]) % SHARDS);
    let store =
        TestStore::new(&random, rows.iter().map(|row| (shard(row), Rows::Traces(vec![row.clone()])))).await;
    let summary = Summary::of(&compute(&store.store.pin(), Signal::Traces, all_minutes(), false));
    assert_eq!(request_counts(&summary), request_model(&rows));
    let spans =
        summary.services.into_iter().map(|(name, service)| (name, service.spans.durations.count)).collect();
    let mut calls = CallCounts::new();
    for (edge, (all, failed)) in summary.dependencies {
        let known = calls.entry((edge.client, edge.server)).or_default();
        *known = (known.0 + all, known.1 + failed);
    }
    assert_eq!((spans, calls), model(&rows));

    // A single minute omits most traces, but must find the parents in its neighbours.
    let pin = store.store.pin();
    let mut singly = Aggregates::default();
    for minute in all_minutes() {
        singly.merge(compute(&pin, Signal::Traces, [minute].into(), true));
    }
    assert_eq!(singly, compute(&pin, Signal::Traces, all_minutes(), true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_changes_no_fingerprint_unless_it_removes_duplicates() {
    let random = Random::from_seed(4);
    let rows = random_spans(&random, 100);
    let store =
        TestStore::new(&random, rows.iter().map(|row| (Shard(SHARDS - 1), Rows::Traces(vec![row.clone()]))))
            .await;
    let with_duplicates = fingerprints(&store.store.pin());
    assert_ne!(with_duplicates, fingerprints(&in_memory([Rows::Traces(rows.clone())])));
    let once = TestStore::empty().await;
    once.append(RequestId(1), [(Shard(0), Rows::Traces(rows))]).await;
    let unflushed = fingerprints(&once.store.pin());
    once.store.flush().await.unwrap();
    assert_eq!((fingerprints(&once.store.pin()), unflushed.minutes.len()), (unflushed, 12));
}

proptest! {
    /// Stores the outdated minutes after each of several deliveries, and at times their zeros, as fronts do.
    #[test]
    fn stored_aggregates_follow_late_spans(seed: u64) {
        let random = Random::from_seed(seed);
        let tenant = Tenant::default();
        let signal = Signal::Traces;
        let mut rows = random_spans(&random, 12);
        let mut spans = RowSet::default();
        rows.sort_by_cached_key(|_| random.next_u64());
        let mut stored = Aggregates::default();
        let mut checkpoints = Checkpoints::default();
        let mut zero_rows = Vec::<MetricRow>::new();
        let windows = [Window::of(TIME.start), Window::of(TIME.end)];
        for (delivery, seconds) in rows.chunks(3).zip(1..) {
            spans.add(&tenant, Shard(0), Rows::Traces(delivery.to_vec()));
            let current = fingerprints(&spans);
            let outdated = checkpoints.outdated(&current);
            let computed = compute(&spans, signal, outdated.clone(), true);
            let counts = computed.clone().into_first_update().counts();
            for (key, minutes) in computed.0 {
                for (minute, new) in minutes {
                    let old = stored.0.entry(key.clone()).or_default().insert(minute, new.clone());
                    prop_assert!(old.is_none_or(|old| old.count <= new.count), "the store keeps the highest count");
                }
            }
            let new = Checkpoints::of_minutes(&Vec::from_iter(outdated), &current, &counts, seconds * SECOND_NANOS);
            let points = in_memory([Rows::Metrics(new.to_rows(&tenant, signal))]);
            checkpoints.merge(run(&points, checkpoints::leaf, CheckpointsRequest { signal, time_unix_nano: TIME }));
            prop_assert!(checkpoints.outdated(&current).is_empty());
            prop_assert_eq!(&stored, &compute(&spans, signal, all_minutes(), true));
            if random.in_range(0..4) == 0 {
                let end = Minute(minutes().start.0 + random.in_range(0..30));
                let added = missing_zeros(all_points(&zero_rows, &stored), signal, pick(&random, &windows), end);
                prop_assert!(added.iter().all(|row| row.point.time_unix_nano <= end.start_unix_nano()));
                zero_rows.extend(added);
            }
        }

        // The owners of the two windows finish in either order, and neither repeats a point.
        let first = random.in_range(0..2) as usize;
        for window in [windows[first], windows[1 - first]] {
            let before = all_points(&zero_rows, &stored);
            let times = BTreeSet::from_iter(before.iter().map(|row| (row.series.id, row.point.time_unix_nano)));
            let added = missing_zeros(before, signal, window, Minute(u64::MAX));
            prop_assert!(added.iter().all(|row| !times.contains(&(row.series.id, row.point.time_unix_nano))));
            zero_rows.extend(added);
        }
        let written = all_points(&zero_rows, &stored);
        prop_assert_eq!(counter_points(&written, SPAN_CALLS), counter_model(&rows));
        let roots = Vec::from_iter(rows.iter().filter(|row| is_internal_root(row)).cloned());
        prop_assert_eq!(counter_points(&written, INTERNAL_ROOT_CALLS), counter_model(&roots));
        prop_assert_eq!(request_counts(&Summary::of(&stored)), request_model(&rows));
        let calls = counter_points(&written, "traces_service_graph_request_total");
        let failed_calls = counter_points(&written, "traces_service_graph_request_failed_total");
        prop_assert!(calls.keys().eq(failed_calls.keys()));
        for (metric, unit_nanos) in [(SPAN_DURATION, 1e6), ("traces_spanmetrics_latency", 1e9)] {
            prop_assert_eq!(exemplars_of(&written, metric), exemplar_model(&rows, unit_nanos));
        }

        let except = BTreeSet::from([Minute::of(START), Minute::of(TIME.start)]);
        let expected = compute(&spans, signal, &all_minutes() - &except, false);
        let points = in_memory([Rows::Metrics(written)]);
        let read = run(&points, series::leaf, StoredRequest { signal, minutes: minutes(), except, rolled_up: None, only_calls: false }).0;
        prop_assert_eq!(Summary::of(&read), Summary::of(&expected));
    }

    /// Loses some points of the aggregates and checkpoints, or reverts them to those from before a late delivery.
    #[test]
    fn checkpoints_never_outlive_their_aggregates(seed: u64, rarity in 2..200_u64) {
        let random = Random::from_seed(seed);
        let tenant = Tenant::default();
        let signal = Signal::Traces;
        let rows = random_spans(&random, 12);
        let points = |aggregates: Aggregates| {
            BTreeMap::from_iter(aggregates.into_first_update().into_rows(&tenant).map(|row| ((row.series.id, row.point.time_unix_nano), row)))
        };
        let early = in_memory([Rows::Traces(rows.iter().step_by(2).cloned().collect())]);
        let early = points(compute(&early, signal, all_minutes(), true));
        let spans = in_memory([Rows::Traces(rows)]);
        let current = fingerprints(&spans);
        let minutes = Vec::from_iter(Checkpoints::default().outdated(&current));
        let aggregates = compute(&spans, signal, all_minutes(), true);
        let mut written = Checkpoints::of_minutes(&minutes, &current, &aggregates.clone().into_first_update().counts(), SECOND_NANOS);
        for same in minutes.chunk_by(|a, b| a.window() == b.window()) {
            written.windows.insert(same[0].window(), Checkpoint::of_window(SECOND_NANOS, Some(same.len())));
        }

        let mut kept = written.to_rows(&tenant, signal);
        kept.retain(|_| random.in_range(0..rarity) > 0);
        let has_all_checkpoints = kept.len() == written.to_rows(&tenant, signal).len();
        let mut damaged = BTreeSet::new();
        for (key, row) in points(aggregates) {
            let left = if random.in_range(0..rarity) > 0 { Some(&row) } else { early.get(&key) };
            if left.is_none_or(|left| left.point != row.point) {
                damaged.insert(Minute::of(key.1 - 1));
            }
            kept.extend(left.cloned());
        }
        let stored = in_memory([Rows::Metrics(kept)]);
        let mut checkpoints = run(&stored, checkpoints::leaf, CheckpointsRequest { signal, time_unix_nano: TIME });
        let counts = checkpoints.counts_request(signal, &TIME).map(|request| run(&stored, count_uncached, request));
        let lost = checkpoints.verify(&counts.unwrap_or_default(), &TIME);
        let outdated = checkpoints.outdated(&current);
        prop_assert!(outdated.is_superset(&damaged) && damaged.is_superset(&lost));
        prop_assert!(outdated.iter().all(|minute| !checkpoints.windows.contains_key(&minute.window())));
        if has_all_checkpoints {
            prop_assert_eq!((&lost, &outdated), (&damaged, &damaged));
            prop_assert_eq!(checkpoints.windows == written.windows, damaged.is_empty());
        }
    }
}

#[test]
fn exemplars_do_not_depend_on_the_division_into_shards() {
    let rows = random_spans(&Random::from_seed(9), 300);
    let half = |parity: u8| {
        let spans = rows.iter().filter(|row| row.span.trace_id[15] % 2 == parity).cloned().collect();
        compute(&in_memory([Rows::Traces(spans)]), Signal::Traces, all_minutes(), true)
    };
    for parities in [[0, 1], [1, 0]] {
        let aggregates = Aggregates::merge_all(parities.into_iter().map(half).collect());
        assert_eq!(exemplars_of(&all_points(&[], &aggregates), SPAN_DURATION), exemplar_model(&rows, 1e6));
    }
}

#[test]
fn rare_names_of_internal_roots_are_folded() {
    let random = &Random::from_seed(11);
    let mut totals = Aggregates::default();
    for batch in 0..3 {
        let mut rows =
            Vec::from_iter((0..900).map(|id| root_span(random, "jobs", &format!("{batch}/{id}"), 1)));
        for row in &mut rows {
            row.span.kind = 1;
            row.span.status_code = 0;
        }
        totals.merge(compute(&in_memory([Rows::Traces(rows)]), Signal::Traces, all_minutes(), false));
    }
    totals.fold_rare_names();
    assert_eq!(totals.0.len(), 2 * (SERVICE_NAMES_MAX + 1));
    assert_eq!(request_counts(&Summary::of(&totals))["jobs"], (2700, 0));
}

#[test]
fn error_logs_are_counted_by_service_and_minute() {
    let lines = [("a", 1, 17), ("a", 2, 21), ("a", 3, 9), ("a", 61, 17), ("b", 4, 17)];
    let logs = in_memory([Rows::Logs(
        lines.map(|(service, second, severity)| log(service, second, severity, "x")).into(),
    )]);
    let Aggregates(found) = compute(&logs, Signal::Logs, all_minutes(), true);
    let counts = |(key, minutes): (Key, BTreeMap<Minute, Distribution>)| {
        (key.labels.concat(), Vec::from_iter(minutes.values().map(|of| of.count)))
    };
    assert_eq!(
        Vec::from_iter(found.into_iter().map(counts)),
        [("a".to_owned(), vec![2, 1]), ("b".to_owned(), vec![1])]
    );
}

#[test]
fn window_is_due_after_closing_and_late_writes() {
    let at = |minute: u64| START + minute * Minute::NANOS;
    let due = |sources: &[[u64; 3]]| {
        let version = |times: &[u64; 3]| {
            let [first_unix_nano, last_unix_nano, modified_unix_nano] = times.map(at);
            SourceVersion { first_unix_nano, last_unix_nano, hash: 0, modified_unix_nano }
        };
        let due = due_times(&SourceVersions(sources.iter().map(version).collect()));
        Vec::from_iter(due.into_values().map(|time| (time - START) / Minute::NANOS))
    };
    assert_eq!(due(&[[10, 20, 5]]), [23]);
    assert_eq!(due(&[[10, 20, 500], [130, 140, 141]]), [502, 143]);
    assert_eq!(due(&[[10, 110, 500], [130, 140, 141]]), [502, 502], "late parents");
    assert_eq!(due(&[[10, 730, 731], [370, 380, 381]]), [733, 383, 733], "a wide memtable bucket");
    assert!(
        Checkpoint::of_window(at(2), None) > Checkpoint::of_window(at(1), Some(120)),
        "the latest check wins"
    );
}

#[test]
fn window_is_due_until_its_last_zero() {
    let at = |minute: u64| START + minute * Minute::NANOS;
    for (rows_due, expected) in [(23, 38), (122, 137), (130, 137), (502, 502)] {
        assert_eq!(zeros_due(Window::of(START), at(rows_due)), at(expected));
    }
}

#[test]
fn zeros_take_no_room_for_names_in_the_next_window() {
    let window = Window::of(TIME.start);
    let last = Minute::of(START - 1);
    for (signal, measure, labels) in [
        (Signal::Traces, Measure::Spans, vec!["a", OVERFLOW, "SPAN_KIND_SERVER", STATUS_ERROR]),
        (Signal::Logs, Measure::ErrorLogs, vec!["a"]),
    ] {
        let key = Key { measure, labels: labels.into_iter().map(str::to_owned).collect() };
        let stored = Aggregates(BTreeMap::from([(key, BTreeMap::from([(last, Distribution::of_count(1))]))]));
        let zero_rows = missing_zeros(all_points(&[], &stored), signal, window, Minute(u64::MAX));
        assert_eq!(zero_rows.len(), 15);
        let points = in_memory([Rows::Metrics(all_points(&zero_rows, &stored))]);
        let names = |window| run(&points, overflow::stored_names, StoredNamesRequest { signal, window });
        assert_ne!(names(window), AdmittedNames::default());
        assert_eq!(names(Window::of(START)), AdmittedNames::default());
    }
}

/// Returns a root server span in the minutes after [`START`]. Each call has another trace.
fn root_span(random: &Random, service: &str, name: &str, minutes: u64) -> SpanRow {
    let start_time_unix_nano = random.in_range(START..START + minutes * Minute::NANOS);
    let span = Span {
        trace_id: random.next_u128().to_be_bytes(),
        span_id: [1; 8],
        name: name.into(),
        kind: 2,
        status_code: pick(random, &[0, 0, 2]),
        start_time_unix_nano,
        end_time_unix_nano: start_time_unix_nano + 1000,
        ..Span::default()
    };
    SpanRow { stream: stream(service), span }
}

fn merged<Q: Clone, R: Merge + Serialize + DeserializeOwned>(
    nodes: &[RowSet],
    leaf: Leaf<Q, R>,
    request: Q,
) -> R {
    Merge::merge_all(nodes.iter().map(|rows| run(rows, leaf, request.clone())).collect())
}

/// Computes a minute as a front does, given the stored aggregates.
pub(super) fn compute_within_limits(leaves: &[RowSet], stored: &Aggregates, minute: Minute) -> Aggregates {
    let signal = Signal::Traces;
    let points = in_memory([Rows::Metrics(
        stored.clone().into_first_update().into_rows(&Tenant::default()).collect(),
    )]);
    let mut names =
        run(&points, overflow::stored_names, StoredNamesRequest { signal, window: minute.window() });
    let request = ComputeRequest {
        signal,
        minutes: [minute].into(),
        by_minute: true,
        names: names.clone(),
        with_internal_roots: true,
    };
    let aggregates = merged(leaves, compute::leaf, request.clone());
    if aggregates.fit(&names) {
        return aggregates;
    }
    merged(leaves, overflow::first_names, FirstNamesRequest(request.clone())).admit(&mut names);
    let aggregates = merged(leaves, compute::leaf, ComputeRequest { names: names.frozen(), ..request });
    assert!(aggregates.fit(&names));
    aggregates
}

#[test]
fn totals_stay_exact_with_too_many_names_and_late_spans() {
    for (seed, ids_in_services) in [(1, false), (2, false), (3, true)] {
        let random = &Random::from_seed(seed);
        let mut rows = Vec::new();
        let mut leaves = [RowSet::default(), RowSet::default()];
        let mut stored = Aggregates::default();
        for _ in 0..3 {
            for index in 0..1500 {
                let id = random.in_range(0..6000).to_string();
                let (service, name) = match index % 10 {
                    0 => ("shop", pick(random, &["cart", "pay", OVERFLOW])),
                    _ if ids_in_services => (&*id, "get"),
                    _ => ("careless", &*id),
                };
                rows.push(root_span(random, service, name, 2));
                let row = Rows::Traces(rows[rows.len() - 1..].to_vec());
                leaves[random.in_range(0..2) as usize].add(&Tenant::default(), Shard(0), row);
            }
            for minute in [Minute::of(START), Minute::of(START + Minute::NANOS)] {
                let computed = compute_within_limits(&leaves, &stored, minute);
                let replica = [in_memory([Rows::Traces(rows.clone())])];
                assert!(computed.0.keys().eq(compute_within_limits(&replica, &stored, minute).0.keys()));
                for (key, mut minutes) in computed.0 {
                    let known = stored.0.entry(key).or_default().entry(minute).or_default();
                    *known =
                        std::cmp::max_by_key(known.clone(), minutes.remove(&minute).unwrap(), |of| of.count);
                }
            }
            let Summary { services, dependencies } = Summary::of(&stored);
            let counts =
                BTreeMap::from_iter(services.iter().map(|(name, of)| (name, of.spans.durations.count)));
            let expected = model(&rows).0;
            assert!(counts.iter().all(|(name, count)| *name == OVERFLOW || expected[*name] == *count));
            assert_eq!(counts.values().sum::<u64>(), rows.len() as u64);
            assert_eq!(dependencies.values().map(|(calls, _)| calls).sum::<u64>(), rows.len() as u64);
            assert_eq!(services["shop"].operations.len(), 3);
        }
        let services = Summary::of(&stored).services;
        if ids_in_services {
            assert_eq!(services.len(), SERVICES_MAX + 1);
        } else {
            assert_eq!((services.len(), services["careless"].operations.len()), (2, SERVICE_NAMES_MAX + 1));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_does_not_grow_with_the_number_of_span_names() {
    let random = &Random::from_seed(5);
    let store = TestStore::empty().await;
    for shard in 0..SHARDS {
        let rows = (0..2500).map(|id| root_span(random, "careless", &format!("GET /users/{shard}/{id}"), 1));
        store.append(RequestId(shard.into()), [(Shard(shard), Rows::Traces(rows.collect()))]).await;
    }
    store.store.flush().await.unwrap();
    let budget = &ScanBudget::unlimited();
    let shards = Arc::new((0..SHARDS).map(Shard).collect());
    let scan = &store.store.pin();
    let context = LeafContext { scan, tenant: Tenant::default(), shards, budget, limits: &Limits::default() };
    let names = AdmittedNames::default();
    let request = ComputeRequest {
        signal: Signal::Traces,
        minutes: all_minutes(),
        by_minute: true,
        names,
        with_internal_roots: true,
    };
    let summary = Summary::of(&compute::leaf(&context, &request).unwrap());
    overflow::first_names(&context, &FirstNamesRequest(request)).unwrap();
    assert_eq!(summary.services["careless"].spans.durations.count, 60_000);
    assert!(budget.peak_memory_bytes() < 8 << 20, "{} bytes", budget.peak_memory_bytes());
}

#[test]
fn long_ranges_keep_the_totals_and_the_frequent_names() {
    let random = &Random::from_seed(6);
    let tenant = Tenant::default();
    let signal = Signal::Traces;
    let mut points = RowSet::default();
    // Each batch stands for a window that admitted other names.
    for batch in 0..5 {
        let mut rows =
            Vec::from_iter((0..900).map(|id| root_span(random, "careless", &format!("{batch}/{id}"), 1)));
        rows.extend((0..2).map(|_| root_span(random, "careless", &format!("cart {batch}"), 1)));
        rows.iter_mut().for_each(|row| row.span.status_code = 0);
        let aggregates = compute(&in_memory([Rows::Traces(rows)]), signal, all_minutes(), true);
        points.add(
            &tenant,
            Shard(0),
            Rows::Metrics(aggregates.into_first_update().into_rows(&tenant).collect()),
        );
    }
    let request = StoredRequest {
        signal,
        minutes: minutes(),
        except: BTreeSet::new(),
        rolled_up: None,
        only_calls: false,
    };
    let mut totals = run(&points, series::leaf, request).0;
    assert!(totals.0.len() < 4500);
    totals.fold_rare_names();
    let service = &Summary::of(&totals).services["careless"];
    assert_eq!((service.spans.durations.count, service.operations.len()), (4510, SERVICE_NAMES_MAX + 1));
    for batch in 0..5 {
        assert_eq!(service.operations[&(format!("cart {batch}"), "server".to_owned())].durations.count, 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn minutes_that_one_node_has_deleted_are_not_computed() {
    let rows = random_spans(&Random::from_seed(7), 100);
    let signal = Signal::Traces;
    let store = TestStore::empty().await;
    let everyone = [(signal, START)].into();
    store.store.raise_floors(Floors { everyone, own: BTreeMap::new(), version: 1 }).await.unwrap();

    // Another node has not received the floor yet.
    let mut current = fingerprints(&in_memory([Rows::Traces(rows)]));
    current.merge(fingerprints(&store.store.pin()));
    assert_eq!(Checkpoints::default().outdated(&current).first(), Some(&Minute::of(START)));
    let request = ComputeRequest {
        signal,
        minutes: all_minutes(),
        by_minute: false,
        names: AdmittedNames::default(),
        with_internal_roots: true,
    };
    let replies: Vec<_> =
        store.on_leaves(&ScanBudget::unlimited(), |context| compute::leaf(context, &request));
    assert_eq!(replies[0].as_ref().unwrap_err().kind, QueryErrorKind::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_and_simultaneous_rows_have_different_fingerprints() {
    let span = root_span(&Random::from_seed(8), "a", "x", 1);
    let mut other_span = span.clone();
    other_span.span.span_id = [2; 8];
    let record = log("a", 1, 17, "x");
    let mut other_record = record.clone();
    other_record.ordinal = 2;
    let spans = [span, other_span].map(|row| Rows::Traces(vec![row]));
    let records = [record, other_record].map(|row| Rows::Logs(vec![row]));
    for [first, other] in [spans, records] {
        let mut found = Vec::new();
        for second in [first.clone(), other] {
            let store = TestStore::empty().await;
            store.append(RequestId(1), [(Shard(0), first.clone())]).await;
            store.append(RequestId(2), [(Shard(0), second)]).await;
            let request = FingerprintsRequest { signal: first.signal(), time_unix_nano: TIME };
            found.push(run(&store.store.pin(), fingerprint_uncached, request));
        }
        assert_ne!(found[0], found[1]);
    }
}
