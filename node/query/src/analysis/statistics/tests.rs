//! Tests the service statistics against a model, and the invariants on which their stored form relies.

use std::collections::BTreeSet;

use oteld_env::Random;
use oteld_store::model::{RequestId, Rows, Shard, Signal, Span, SpanRow, Tenant};
use oteld_store::scan::{RowSet, Scan, SourceVersion};
use proptest::prelude::*;

use super::super::tests::{in_memory, log, run, stream};
use super::checkpoints::{Checkpoint, Checkpoints, CheckpointsRequest, due_times};
use super::compute::ComputeRequest;
use super::counts::Counts;
use super::fingerprints::{Fingerprints, FingerprintsRequest};
use super::series::StoredRequest;
use super::summary::Summary;
use super::*;
use crate::test_store::{SHARDS, START, TestStore, pick};
use crate::versions::SourceVersions;

/// Straddles two windows.
const TIME: Range<u64> = START - 6 * Minute::NANOS..START + 6 * Minute::NANOS;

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
                        + random.in_range(0..100 * SECOND_NANOS)
                }
            };
            let span = Span {
                trace_id: u128::from(trace).to_be_bytes(),
                span_id: number.to_be_bytes(),
                parent_span_id: parent.to_be_bytes(),
                name: pick(random, &["x", "y"]).into(),
                kind: pick(random, &[2, 2, 3, 5]),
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
    run(scan, ComputeRequest { signal, minutes, by_minute })
}

fn all_minutes() -> BTreeSet<Minute> {
    (minutes().start.0..minutes().end.0).map(Minute).collect()
}

fn fingerprints(scan: &dyn Scan) -> Fingerprints {
    run(scan, FingerprintsRequest { signal: Signal::Traces, time_unix_nano: TIME })
}

type CallCounts = BTreeMap<(String, String), (u64, u64)>;

/// Returns the counts of spans by service, and of calls and failed calls by pair of services.
fn model(rows: &[SpanRow]) -> (BTreeMap<String, u64>, CallCounts) {
    let service = |row: &SpanRow| row.stream.resource.attributes.get_str("service.name").unwrap().to_owned();
    let mut spans = BTreeMap::new();
    let mut calls = CallCounts::new();
    for row @ SpanRow { span, .. } in rows.iter().filter(|row| TIME.contains(&row.span.start_time_unix_nano))
    {
        *spans.entry(service(row)).or_default() += 1;
        let parent = rows
            .iter()
            .find(|of| (of.span.trace_id, of.span.span_id) == (span.trace_id, span.parent_span_id));
        let client = match parent {
            None => (span.kind == 2).then(|| "user".to_owned()),
            Some(parent) => {
                let reach = parent.span.start_time_unix_nano - 5 * SECOND_NANOS
                    ..parent.span.end_time_unix_nano + 60 * SECOND_NANOS;
                Some(service(parent))
                    .filter(|client| *client != service(row) && reach.contains(&span.start_time_unix_nano))
            }
        };
        if let Some(client) = client {
            let (all, failed) = calls.entry((client, service(row))).or_default();
            *all += 1;
            *failed +=
                u64::from(span.status_code == 2 || parent.is_some_and(|parent| parent.span.status_code == 2));
        }
    }
    (spans, calls)
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicated_and_split_traces_count_once() {
    let random = Random::from_seed(3);
    let rows = random_spans(&random, 300);
    let shard = |row: &SpanRow| Shard(u32::from(row.span.trace_id[15]) % SHARDS);
    let store =
        TestStore::new(&random, rows.iter().map(|row| (shard(row), Rows::Traces(vec![row.clone()])))).await;
    let summary = Summary::of(&compute(&store.store.pin(), Signal::Traces, all_minutes(), false));
    let spans =
        summary.services.into_iter().map(|(name, service)| (name, service.spans.durations.count)).collect();
    assert_eq!((spans, summary.dependencies), model(&rows));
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
    assert_eq!((fingerprints(&once.store.pin()), unflushed.0.len()), (unflushed, 12));
}

proptest! {
    /// Stores the outdated minutes after each of several deliveries, as a front does.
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
        for (delivery, seconds) in rows.chunks(3).zip(1..) {
            spans.add(&tenant, Shard(0), Rows::Traces(delivery.to_vec()));
            let current = fingerprints(&spans);
            let outdated = checkpoints.outdated(&current);
            let computed = compute(&spans, signal, outdated.clone(), true);
            let counts = Counts::of(&computed);
            for (key, minutes) in computed.0 {
                for (minute, new) in minutes {
                    let old = stored.0.entry(key.clone()).or_default().insert(minute, new.clone());
                    prop_assert!(old.is_none_or(|old| old.count <= new.count), "the store keeps the highest count");
                }
            }
            let new = Checkpoints::of_minutes(&Vec::from_iter(outdated), &current, &counts, seconds * SECOND_NANOS);
            let points = in_memory([Rows::Metrics(new.to_rows(&tenant, signal))]);
            checkpoints.merge(run(&points, CheckpointsRequest { signal, time_unix_nano: TIME }));
            prop_assert!(checkpoints.outdated(&current).is_empty());
            prop_assert_eq!(&stored, &compute(&spans, signal, all_minutes(), true));
        }
        let except = BTreeSet::from([Minute::of(START), Minute::of(TIME.start)]);
        let expected = compute(&spans, signal, &all_minutes() - &except, false);
        let points = in_memory([Rows::Metrics(stored.into_rows(&tenant).collect())]);
        let read = run(&points, StoredRequest { signal, minutes: minutes(), except, rolled_up: None }).0;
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
            BTreeMap::from_iter(aggregates.into_rows(&tenant).map(|row| ((row.series.id, row.point.time_unix_nano), row)))
        };
        let early = in_memory([Rows::Traces(rows.iter().step_by(2).cloned().collect())]);
        let early = points(compute(&early, signal, all_minutes(), true));
        let spans = in_memory([Rows::Traces(rows)]);
        let current = fingerprints(&spans);
        let minutes = Vec::from_iter(Checkpoints::default().outdated(&current));
        let aggregates = compute(&spans, signal, all_minutes(), true);
        let mut written = Checkpoints::of_minutes(&minutes, &current, &Counts::of(&aggregates), SECOND_NANOS);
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
        let mut checkpoints = run(&stored, CheckpointsRequest { signal, time_unix_nano: TIME });
        let counts = checkpoints.counts_request(signal, &TIME).map(|request| run(&stored, request));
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
