//! After each window is tail sampled, queries must equal those of a store that never had the dropped spans.

use std::collections::BTreeSet;

use oteld_analysis::errors::ErrorsRequest;
use oteld_analysis::similar::{SimilarRequest, SimilarTraces, embed};
use oteld_columnar::model::{RequestId, Rows, Shard, Signal, Span, SpanRow, Tenant, Window, service_name};
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use oteld_query_testing::{SHARDS, START, TestStore, pick, stream};
use oteld_store::Floors;
use oteld_traceql::{self as traceql, NamesOf, NamesRequest, SearchRequest, TracesRequest};
use oteld_types::sampling::{Rates, Rule, TailPolicy, TraceFacts};

use super::*;
use crate::{LeafCaches, LeafReply, LeafRequest, Request};

const SECOND: u64 = 1_000_000_000;

/// Returns traces around the ends of two windows. The first span encloses the others, and may have a missing parent.
fn traces(random: &Random) -> Vec<Vec<SpanRow>> {
    let streams = Vec::from_iter((0..9).map(|_| stream(random, &["a"])));
    let trace = |trace: u128| {
        let start =
            START + random.in_range(1..3) * Window::NANOS - 8 * SECOND + random.in_range(0..10 * SECOND);
        let span = |id: u64| Span {
            trace_id: trace.to_be_bytes(),
            span_id: id.to_be_bytes(),
            parent_span_id: (if id == 1 && trace.is_multiple_of(3) { 99 } else { id / 2 }).to_be_bytes(),
            name: format!("op{}", random.in_range(0..300)).into(),
            status_code: if random.in_range(0..30) == 0 { 2 } else { 0 },
            start_time_unix_nano: start + id * SECOND,
            end_time_unix_nano: start + if id == 1 { random.in_range(6..16) } else { id + 1 } * SECOND,
            ..Span::default()
        };
        (1..random.in_range(2..6))
            .map(|id| SpanRow { stream: pick(random, &streams), span: span(id) })
            .collect()
    };
    (1..500).map(trace).collect()
}

fn shard_of(row: &SpanRow) -> Shard {
    Shard(u32::from(row.span.trace_id[15]) % SHARDS)
}

fn by_shard(rows: &[SpanRow], keep: impl Fn(&SpanRow) -> bool) -> Vec<(Shard, Rows)> {
    let of_shard = |shard| {
        Rows::Traces(rows.iter().filter(|row| shard_of(row) == shard && keep(row)).cloned().collect())
    };
    (0..SHARDS)
        .map(Shard)
        .map(|shard| (shard, of_shard(shard)))
        .filter(|(_, rows)| !rows.is_empty())
        .collect()
}

/// The model: decides on a whole trace at once.
fn is_retained(policy: &TailPolicy, spans: &[SpanRow]) -> bool {
    let first = &spans[0];
    let end = spans.iter().map(|row| row.span.end_time_unix_nano).max().unwrap();
    let later = spans.iter().filter(|row| window_of(row) > window_of(first));
    [first].into_iter().chain(later).any(|SpanRow { stream, span }| {
        policy.retains(TraceFacts {
            id: &span.trace_id,
            has_failed: spans.iter().any(|row| row.span.status_code == 2),
            duration_nanos: end - first.span.start_time_unix_nano,
            root: Some((service_name(&stream.resource), &span.name)),
        })
    })
}

fn window_of(row: &SpanRow) -> Window {
    Window::of(row.span.start_time_unix_nano)
}

fn policy(slower_than_ms: u64) -> TailPolicy {
    let rule =
        |service: &str, probability| Rule { service: service.to_owned(), operation: None, probability };
    let others = Rates { probability: 0.3, rules: vec![rule("x", 0.1), rule("y", 0.7)] };
    TailPolicy { after_seconds: 3600, slower_than_ms: Some(slower_than_ms), others }
}

async fn store_of(random: &Random, rows: &[SpanRow]) -> TestStore {
    TestStore::new(random, rows.iter().map(|row| (shard_of(row), Rows::Traces(vec![row.clone()])))).await
}

/// Does the work of a front for one window, without raising the floor. The store has `rows`.
async fn copy_window(
    store: &TestStore,
    rows: &[SpanRow],
    policy: &TailPolicy,
    window: Window,
) -> RetainedTraces {
    let mut selected = RetainedTraces::default();
    for shard in (0..SHARDS).map(Shard) {
        let request = SelectRequest { window, shard, policy: policy.clone(), follows_sampled: true };
        let replies: Vec<_> =
            store.on_leaves(&ScanBudget::unlimited(), |context| select(context, &request).unwrap());
        replies.into_iter().for_each(|reply| selected.merge(reply));
    }
    let copies = by_shard(rows, |row| {
        let own = (window_of(row) == window).then_some(&selected.traces);
        let traces = own.or(selected.continued.get(&window_of(row)));
        traces.into_iter().flatten().any(|(id, _)| *id == row.span.trace_id)
    });
    if !copies.is_empty() {
        store.append_to(&Tenant::default().sampled(), RequestId(window.0.into()), copies).await;
    }
    selected
}

async fn raise_floor(store: &TestStore, floor_unix_nano: u64) {
    let own = [(Tenant::default(), floor_unix_nano), (Tenant::default().sampled(), 0)].into();
    let floors = Floors { own: [(Signal::Traces, own)].into(), ..Floors::default() };
    store.store.raise_floors(floors).await.unwrap();
}

fn requests(rows: &[SpanRow], time: Range<u64>) -> Vec<LeafRequest> {
    let trace_ids = rows.iter().map(|row| row.span.trace_id).collect();
    let time = || time.clone();
    let search = |text, limit| {
        let query = traceql::parse(text, 99).unwrap();
        let trace_duration_nanos = (0, u64::MAX);
        LeafRequest::Search(SearchRequest {
            query,
            time_unix_nano: time(),
            trace_duration_nanos,
            limit,
            spans_per_trace: 9,
        })
    };
    let names = |of| LeafRequest::Names(NamesRequest { of, time_unix_nano: time() });
    let requests = [
        LeafRequest::Traces(TracesRequest { trace_ids, time_unix_nano: time() }),
        search("{}", 5),
        search("{}", 999),
        search("{ status = error }", 20),
        search("{} | count() < 3", 999),
        search("{} !< {} | count() = 1", 999),
        names(NamesOf::Services),
        names(NamesOf::Operations { service: "x".to_owned() }),
    ];
    let errors = ErrorsRequest { time_unix_nano: time(), ..ErrorsRequest::default() };
    requests.into_iter().chain([errors.into()]).collect()
}

/// Describes the replies, without the statistics that depend on how the rows are stored.
fn results(store: &TestStore, request: &LeafRequest) -> Vec<String> {
    store.on_leaves(&ScanBudget::unlimited(), |context| match crate::leaf(context, request).unwrap() {
        LeafReply::Search(reply) => format!("{:?}", reply.traces),
        reply => format!("{reply:?}"),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn traces_are_retained_whole_and_queries_read_them_once() {
    let random = &Random::from_seed(1);
    let budget = ScanBudget::unlimited();
    let policy = policy(13_000);
    let traces = traces(random);
    let retained = BTreeSet::from_iter(
        traces.iter().filter(|spans| is_retained(&policy, spans)).map(|spans| spans[0].span.trace_id),
    );
    assert!((150..350).contains(&retained.len()));
    let rows = traces.concat();
    let caches = LeafCaches::default();
    let store = store_of(random, &rows).await;
    let (vector, _) = embed(&traces[0], &budget).unwrap();
    let similar = SimilarRequest {
        trace_id: [0; 16],
        vector,
        time_unix_nano: 0..u64::MAX,
        threshold: -1.0,
        limit: 999,
    };
    let similar = LeafRequest::from(similar);

    for window in (0..3).map(|index| Window::of(START + index * Window::NANOS)) {
        let selected = copy_window(&store, &rows, &policy, window).await;
        let in_window = rows.iter().filter(|row| Window::of(row.span.start_time_unix_nano) == window);
        let (kept, dropped): (Vec<_>, Vec<_>) =
            in_window.partition(|row| retained.contains(&row.span.trace_id));
        assert_eq!(
            [selected.counts.kept_spans, selected.counts.dropped_spans],
            [kept.len() as u64, dropped.len() as u64]
        );

        for floor in [window.start_unix_nano(), window.end_unix_nano()] {
            raise_floor(&store, floor).await;
            let model = TestStore::empty().await;
            let exists = |row: &SpanRow| {
                row.span.start_time_unix_nano >= floor || retained.contains(&row.span.trace_id)
            };
            model.append(RequestId(1), by_shard(&rows, exists)).await;
            for time in
                [0..u64::MAX, floor - 3 * SECOND..floor + SECOND, floor + 2 * SECOND..floor + 9 * SECOND]
            {
                for (index, request) in requests(&rows, time.clone()).iter().enumerate() {
                    assert!(
                        results(&store, request) == results(&model, request),
                        "request {index} of {time:?}, floor {floor}"
                    );
                }
            }
            let replies = store.on_leaves(&budget, |context| caches.execute(context, &similar).unwrap());
            let found = SimilarTraces::merge_all(SimilarRequest::replies(replies).unwrap()).0;
            let ids = BTreeSet::from_iter(rows.iter().filter(|row| exists(row)).map(|row| row.span.trace_id));
            assert_eq!(BTreeSet::from_iter(found.iter().map(|(_, trace)| trace.trace_id)), ids);
            store.store.flush().await.unwrap();
            store.store.compact().await.unwrap();
        }
    }
}

const WINDOWS: u64 = 6;

/// Returns traces that pause for up to hours. Some parts have a root of their own.
fn pausing_traces(random: &Random) -> Vec<Vec<SpanRow>> {
    let mut traces = traces(random);
    traces.truncate(150);
    for spans in &mut traces {
        let mut time = START + random.in_range(0..2 * Window::NANOS);
        let first_window = Window::of(time);
        for SpanRow { span, .. } in spans {
            span.start_time_unix_nano = time;
            span.end_time_unix_nano = time + SECOND;
            if Window::of(time) > first_window && random.in_range(0..4) == 0 {
                span.parent_span_id = [0; 8];
            }
            time += pick(random, &[1, 1, 1200, 7200]) * SECOND;
        }
    }
    traces
}

/// Returns the sorted trace ids and span ids of those traces of `rows` that a lookup finds.
fn stored(store: &TestStore, rows: &[SpanRow]) -> Vec<([u8; 16], [u8; 8])> {
    let trace_ids = rows.iter().map(|row| row.span.trace_id).collect();
    let request = TracesRequest { trace_ids, time_unix_nano: 0..u64::MAX };
    let replies = store.on_leaves(&ScanBudget::unlimited(), |context| request.execute(context).unwrap());
    ids(traceql::by_id::merge(replies).unwrap().values().flatten())
}

fn ids<'a>(rows: impl Iterator<Item = &'a SpanRow>) -> Vec<([u8; 16], [u8; 8])> {
    Vec::from_iter(BTreeSet::from_iter(rows.map(|row| (row.span.trace_id, row.span.span_id))))
}

#[tokio::test(flavor = "multi_thread")]
async fn traces_that_pause_are_retained_or_dropped_whole() {
    let policy = policy(3 * 3_600_000);
    for seed in 0..4 {
        let random = &Random::from_seed(seed);
        let traces = pausing_traces(random);
        let mut rows = traces.concat();
        let store = store_of(random, &rows).await;
        let retained = traces.iter().filter(|spans| is_retained(&policy, spans));
        let mut expected = Vec::from_iter(retained.flatten().cloned());
        assert!((rows.len() / 4..rows.len() * 3 / 4).contains(&expected.len()));

        // The retained traces each get one more span, after all their others were sampled.
        let last = Window::of(START + WINDOWS * Window::NANOS);
        for window in (0..=WINDOWS).map(|index| Window::of(START + index * Window::NANOS)) {
            if window == last {
                let mut late = expected.clone();
                late.dedup_by_key(|row| row.span.trace_id);
                for SpanRow { span, .. } in &mut late {
                    span.parent_span_id = std::mem::replace(&mut span.span_id, [7; 8]);
                    span.status_code = 0;
                    span.start_time_unix_nano = last.start_unix_nano() + 3600 * SECOND;
                    span.end_time_unix_nano = span.start_time_unix_nano;
                }
                store.append(RequestId(u128::MAX), by_shard(&late, |_| true)).await;
                rows.extend(late.clone());
                expected.extend(late);
            }
            copy_window(&store, &rows, &policy, window).await;
            raise_floor(&store, window.end_unix_nano()).await;
            if random.in_range(0..2) == 0 {
                store.store.flush().await.unwrap();
            }
        }
        assert_eq!(stored(&store, &rows), ids(expected.iter()), "seed {seed}");
    }
}

#[test]
fn part_of_a_trace_is_retained_only_if_the_trace_is() {
    let random = &Random::from_seed(1);
    let policy = policy(13_000);
    let mut traces = traces(random);
    traces.retain(|spans| spans[0].span.parent_span_id == [0; 8]);
    for spans in &traces {
        let part = Vec::from_iter(spans.iter().filter(|_| random.in_range(0..2) == 0).cloned());
        let expected = is_retained(&policy, spans);
        assert!(expected || retained_among(&policy, &part).is_empty());
        if spans.iter().all(|row| window_of(row) == window_of(&spans[0])) {
            assert_eq!(retained_among(&policy, spans).len(), usize::from(expected));
        }
    }
}
