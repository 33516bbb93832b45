//! Tests the analyses against simple models, on real stores and on rows in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{
    LogRecord, LogRow, RequestId, Resource, Rows, Scope, Shard, Signal, Span, SpanEvent, SpanRow, Stream,
    Tenant,
};
use oteld_columnar::scan::{QueryMemory, RowSet, Scan, ScanBudget};
use oteld_env::Random;
use oteld_logql::LEVEL_CLASSIFIER;
use oteld_query_foundation::{LeafContext, Limits, Merge, QueryError};
use oteld_query_testing::{Leaf, SHARDS, START, TestStore, pick, transmit};
use proptest::prelude::*;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::breakdown::Breakdown;
use super::diagnosis::{EvidenceKind, Observation, Suspect, rank_services, repeated_calls};
use super::doctor::{DoctorRequest, Fault};
use super::errors::{ErrorGroup, ErrorSource, ErrorsRequest};
use super::operations::OperationsRequest;
use super::patterns::{LineCounts, Pattern, PatternsRequest};
use super::similar::{self, SimilarRequest, SimilarTraces, embed};
use super::timeline::steps;
use super::trace::{Operations, Trace};
use super::{VectorCache, doctor, errors, operations, patterns};

const MS: u64 = 1_000_000;
const HOUR: std::ops::Range<u64> = START..START + 3_600_000 * MS;

pub(super) fn stream(service: &str) -> Arc<Stream> {
    let resource =
        Resource { attributes: [("service.name", service)].into_iter().collect(), ..Resource::default() };
    let resource = Arc::new(resource);
    let scope = Arc::<Scope>::default();
    Arc::new(Stream { id: stream_id(&Tenant::default(), &resource, &scope), resource, scope })
}

/// Builds a trace from (parent, "service name", start, duration). Spans are numbered from 1, and times are in
/// milliseconds after `id` seconds.
fn trace(id: u64, spans: &[(u64, &str, u64, u64)]) -> Vec<SpanRow> {
    let row = |(&(parent, operation, start, duration), number): (&(u64, &str, u64, u64), u64)| {
        let (service, name) = operation.split_once(' ').unwrap();
        let start = START + (1000 * id + start) * MS;
        let span = Span {
            trace_id: u128::from(id).to_be_bytes(),
            span_id: number.to_be_bytes(),
            parent_span_id: parent.to_be_bytes(),
            name: name.into(),
            start_time_unix_nano: start,
            end_time_unix_nano: start + duration * MS,
            ..Span::default()
        };
        SpanRow { stream: stream(service), span }
    };
    let mut rows: Vec<SpanRow> = spans.iter().zip(1..).map(row).collect();
    rows.sort_by_key(|row| row.span.start_time_unix_nano);
    rows
}

fn random_trace(random: &Random, id: u64) -> Vec<SpanRow> {
    let span = |number| {
        let operation = pick(random, &["a x", "a y", "b x", "c z"]);
        (random.in_range(0..number), operation, random.in_range(0..50), random.in_range(0..200))
    };
    trace(id, &(1..random.in_range(2..9)).map(span).collect::<Vec<_>>())
}

pub(super) fn log(service: &str, ordinal: u32, severity_number: u8, line: &str) -> LogRow {
    let time_unix_nano = START + u64::from(ordinal) * 1000 * MS;
    let trace_id = u128::from(ordinal).to_be_bytes();
    let record =
        LogRecord { time_unix_nano, severity_number, body: line.into(), trace_id, ..LogRecord::default() };
    LogRow { stream: stream(service), request: RequestId(7), ordinal, record }
}

pub(super) fn in_memory(rows: impl IntoIterator<Item = Rows>) -> RowSet {
    let mut set = RowSet::default();
    rows.into_iter().for_each(|rows| set.add(&Tenant::default(), Shard(0), rows));
    set
}

/// Runs a leaf on all shards, and merges its reply after a serialization round trip.
fn execute<R: Merge + Serialize + DeserializeOwned>(
    scan: &dyn Scan,
    budget: &ScanBudget,
    leaf: impl FnOnce(&LeafContext<'_>) -> Result<R, QueryError>,
) -> R {
    let tenant = Tenant::default();
    let shards = Arc::new((0..SHARDS).map(Shard).collect());
    let context = LeafContext { scan, tenant, shards, budget, limits: &Limits::default() };
    Merge::merge_all(vec![transmit(&leaf(&context).unwrap())])
}

pub(super) fn run<Q, R: Merge + Serialize + DeserializeOwned>(
    scan: &dyn Scan,
    leaf: Leaf<Q, R>,
    request: Q,
) -> R {
    execute(scan, &ScanBudget::unlimited(), |context| leaf(context, &request))
}

fn find_similar(
    scan: &dyn Scan,
    cache: &VectorCache,
    budget: &ScanBudget,
    request: &SimilarRequest,
) -> SimilarTraces {
    execute(scan, budget, |context| similar::leaf(context, request, cache))
}

fn find_similar_uncached(scan: &dyn Scan, request: &SimilarRequest) -> SimilarTraces {
    find_similar(scan, &VectorCache::default(), &ScanBudget::unlimited(), request)
}

proptest! {
    #[test]
    fn self_time_is_the_time_that_no_child_covers(seed: u64) {
        let rows = random_trace(&Random::from_seed(seed), 1);
        let budget = ScanBudget::unlimited();
        let trace = Trace::of_rows(&rows, &mut Operations::new(&budget), &budget).unwrap();
        for (index, span) in trace.spans.iter().enumerate().filter(|(index, _)| trace.callee(*index).is_none()) {
            let children = || rows.iter().map(|row| &row.span).filter(|child| child.parent_span_id == span.span_id);
            let is_free = |time: &u64| !children().any(|of| (of.start_time_unix_nano..of.end_time_unix_nano).contains(time));
            let free_ms = (span.start..span.end).step_by(MS as usize).filter(is_free).count() as u64;
            prop_assert_eq!(trace.self_time(index), free_ms * MS);
        }
    }

    #[test]
    fn the_critical_path_partitions_the_root_even_with_cycles(seed: u64, parent in 0..9_u64) {
        let mut rows = random_trace(&Random::from_seed(seed), 1);
        rows[0].span.parent_span_id = parent.to_be_bytes();
        let path = Breakdown::of(&rows, &ScanBudget::unlimited()).unwrap().critical_path;
        prop_assert_eq!(path.iter().map(|span| span.critical_nanos).sum::<u64>(), path[0].duration_nanos);
        prop_assert!(path.iter().all(|span| span.critical_nanos <= span.duration_nanos));
    }
}

#[test]
fn the_critical_path_skips_parallel_work_and_ignores_clock_skew() {
    let mut spans = vec![
        (0, "web GET", 0, 100),
        (1, "web short", 5, 10),
        (1, "web call", 5, 50),
        // The callee's clock is 300 ms ahead.
        (3, "db query", 310, 40),
    ];
    spans.extend((0..5).map(|index| (1, "web item", 60 + 6 * index, 6)));
    let breakdown = Breakdown::of(&trace(1, &spans), &ScanBudget::unlimited()).unwrap();
    let path: Vec<_> = breakdown
        .critical_path
        .iter()
        .map(|of| (&*of.operation.name, of.depth, of.critical_nanos / MS))
        .collect();
    assert_eq!(path[..4], [("GET", 0, 20), ("call", 1, 10), ("query", 2, 40), ("item", 1, 6)]);
    let [repeated] = &breakdown.repeated_calls[..] else { panic!("{breakdown:?}") };
    assert_eq!((&*repeated.child.name, repeated.calls, repeated.total_nanos), ("item", 5, 30 * MS));
}

fn similar_to(rows: &[SpanRow], threshold: f64, limit: usize) -> SimilarRequest {
    let (vector, overview) = embed(rows, &ScanBudget::unlimited()).unwrap();
    SimilarRequest { trace_id: overview.trace_id, vector, time_unix_nano: HOUR, threshold, limit }
}

#[test]
fn traces_with_the_same_bottleneck_are_most_similar() {
    let shop = |id, db_ms: u64, pay_ms: u64| {
        trace(
            id,
            &[
                (0, "web GET", 0, db_ms + pay_ms + 5),
                (1, "db query", 1, db_ms),
                (1, "pay charge", db_ms + 2, pay_ms),
            ],
        )
    };
    let traces = [
        shop(1, 500, 5),
        shop(2, 5, 500),
        shop(3, 420, 6),
        shop(4, 5, 5),
        trace(5, &[(0, "cron run", 0, 500)]),
    ];
    let found =
        find_similar_uncached(&in_memory(traces.clone().map(Rows::Traces)), &similar_to(&traces[0], 0.25, 9))
            .0;
    let ids: Vec<u8> = found.iter().map(|(_, trace)| trace.trace_id[15]).collect();
    assert_eq!((ids[0], ids.len()), (3, 3), "{found:?}");
    assert!(found[0].0 > 0.95 && found[1].0 < 0.8, "{found:?}");
}

#[test]
fn similarity_covers_the_spans_far_outside_the_range() {
    let queued = |id| trace(id, &[(0, "web GET", 0, 5), (1, "mail send", 7_200_000, 500)]);
    let direct = |id| trace(id, &[(0, "web GET", 0, 5)]);
    let stored = in_memory([queued(2), direct(3)].map(Rows::Traces));
    let found = find_similar_uncached(&stored, &similar_to(&direct(1), 0.99, 9)).0;
    assert_eq!(Vec::from_iter(found.iter().map(|(_, trace)| trace.trace_id[15])), [3]);
    let found = find_similar_uncached(&stored, &similar_to(&queued(1), -1.0, 9)).0;
    assert!(found[0].0 > 0.95 && found[0].1.trace_id[15] == 2, "{found:?}");
}

#[tokio::test]
async fn candidates_are_chosen_by_their_whole_traces() {
    for seed in 0..4 {
        let random = Random::from_seed(seed);
        let generate = |id| {
            let mut rows = random_trace(&random, id);
            for SpanRow { span, .. } in &mut rows[1..] {
                let shift = pick(&random, &[0, 0, 2, 9]) * (HOUR.end - HOUR.start);
                span.start_time_unix_nano += shift;
                span.end_time_unix_nano += shift;
            }
            rows.sort_by_key(|row| (row.span.start_time_unix_nano, row.span.span_id));
            rows
        };
        let traces = Vec::from_iter((1..300).map(generate));
        let stored = TestStore::empty().await;
        let cache = VectorCache::default();
        // The first spans arrive in the first round, and each other span in any.
        let round_of = |row: &SpanRow| (row.span.trace_id[15] / 2 + row.span.span_id[7]) % 3;
        let mut arrived = vec![Vec::new(); traces.len()];
        for round in 0..3 {
            let mut new = Vec::new();
            for (rows, arrived) in traces.iter().zip(&mut arrived) {
                let rounds = rows
                    .iter()
                    .enumerate()
                    .map(|(index, row)| (row, if index == 0 { 0 } else { round_of(row) }));
                *arrived =
                    Vec::from_iter(rounds.clone().filter(|(_, of)| *of <= round).map(|(row, _)| row.clone()));
                new.extend(rounds.filter(|(_, of)| *of == round).map(|(row, _)| row.clone()));
            }
            // In the last round, only the spans outside the range arrive.
            if round == 2 {
                let is_near = |row: &SpanRow| HOUR.contains(&row.span.start_time_unix_nano);
                new.retain(|row| !is_near(row));
                for rows in &mut arrived {
                    let first = rows[0].span.span_id;
                    rows.retain(|row| row.span.span_id == first || !is_near(row) || round_of(row) < 2);
                }
            }
            stored.append(RequestId(round.into()), [(Shard(0), Rows::Traces(new))]).await;
            if random.in_range(0..2) == 0 {
                stored.store.flush().await.unwrap();
            }

            let request = similar_to(&pick(&random, &traces), -1.0, 7);
            let others = arrived.iter().filter(|rows| rows[0].span.trace_id != request.trace_id);
            let mut expected = Vec::from_iter(others.map(|rows| {
                let (vector, overview) = embed(rows, &ScanBudget::unlimited()).unwrap();
                (-((request.vector.similarity(&vector) * 1e6) as i64), overview.trace_id)
            }));
            expected.sort_unstable();
            let expected = Vec::from_iter(expected[..7].iter().map(|(_, id)| *id));
            let ids = |found: SimilarTraces| Vec::from_iter(found.0.iter().map(|(_, trace)| trace.trace_id));
            let found = find_similar(&stored.store.pin(), &cache, &ScanBudget::unlimited(), &request);
            assert_eq!(ids(found), expected, "seed {seed}, round {round}");

            let rows = in_memory(arrived.iter().cloned().map(Rows::Traces));
            let small =
                ScanBudget::with_memory(u64::MAX, u64::MAX, Arc::new(QueryMemory::new("test", 450_000)));
            let found = find_similar(&rows, &VectorCache::default(), &small, &request);
            assert_eq!(ids(found), expected, "seed {seed}, round {round}, without room for an index");
        }
    }
}

#[tokio::test]
async fn cached_vector_keeps_its_later_spans_when_earlier_ones_arrive() {
    let spans = [(0, "web GET", 0, 5), (1, "db query", 1, 3), (1, "mail send", 600_000, 500)];
    let rows = trace(2, &spans);
    let first = Rows::Traces(vec![rows[0].clone(), rows[2].clone()]);
    let stored = TestStore::new(&Random::from_seed(1), [(Shard(0), first)]).await;
    stored.store.flush().await.unwrap();
    let cache = VectorCache::default();
    let request = similar_to(&trace(1, &spans), 0.98, 9);
    let search = || find_similar(&stored.store.pin(), &cache, &ScanBudget::unlimited(), &request).0;
    search();
    let late = Rows::Traces(vec![rows[1].clone()]);
    let part = PartRows {
        request: RequestId(100),
        digest: 1,
        tenant: Tenant::default(),
        shard: Shard(0),
        epoch: 0,
        rows: late,
    };
    stored.store.append(&Batch::encode(Signal::Traces, vec![part]), &[0]).await.unwrap();
    assert_eq!(search().len(), 1);
}

#[tokio::test]
async fn cached_vectors_follow_late_spans_flushes_and_deletions() {
    let random = Random::from_seed(38);
    let traces: Vec<_> = (1..300).map(|id| random_trace(&random, id)).collect();
    let shard = |rows: &[SpanRow]| Shard(u32::from(rows[0].span.trace_id[15]) % SHARDS);
    let first_spans = traces.iter().map(|rows| (shard(rows), Rows::Traces(rows[..1].to_vec())));
    let stored = TestStore::new(&random, first_spans).await;
    let cache = VectorCache::default();
    let mut model = in_memory(traces.iter().map(|rows| Rows::Traces(rows[..1].to_vec())));
    let check = |model: &RowSet| {
        let request = similar_to(&pick(&random, &traces), 0.1, 7);
        let budget = ScanBudget::unlimited();
        let expected = find_similar_uncached(model, &request);
        assert_eq!(find_similar(&stored.store.pin(), &cache, &budget, &request), expected);
        let small = ScanBudget::with_memory(u64::MAX, u64::MAX, Arc::new(QueryMemory::new("test", 400_000)));
        assert_eq!(
            find_similar(model, &VectorCache::default(), &small, &request),
            expected,
            "without room for an index"
        );
    };
    for (round, late) in traces.chunks(60).enumerate() {
        check(&model);
        for rows in late.iter().filter(|rows| rows.len() > 1) {
            let request = RequestId(100 + u128::from_be_bytes(rows[0].span.trace_id));
            let tenant = Tenant::default();
            let shard = shard(rows);
            let rows = Rows::Traces(rows[1..].to_vec());
            model.add(&tenant, shard, rows.clone());
            let part = PartRows { request, digest: 1, tenant, shard, epoch: 0, rows };
            stored.store.append(&Batch::encode(Signal::Traces, vec![part]), &[0]).await.unwrap();
        }
        check(&model);
        if round % 2 == 1 {
            stored.store.flush().await.unwrap();
        }
    }
    let budget = ScanBudget::unlimited();
    find_similar(&stored.store.pin(), &cache, &budget, &similar_to(&traces[0], 2.0, 7));
    assert_eq!(budget.rows(), 0, "an unchanged store is not read again");
    let remaining = in_memory(traces[..20].iter().cloned().map(Rows::Traces));
    let request = similar_to(&traces[0], -1.0, 7);
    assert_eq!(
        find_similar(&remaining, &cache, &budget, &request),
        find_similar_uncached(&remaining, &request)
    );
}

#[tokio::test]
async fn patterns_match_their_lines_regardless_of_storage() {
    let random = Random::from_seed(6);
    let line = |ordinal: u32| {
        let user = pick(&random, &["ann", "bob", "<nil>"]);
        let space = pick(&random, &[" ", "  "]);
        let lines = [
            format!("session opened for the user {user} after{space}login {ordinal}"),
            format!("GET /items/{ordinal} took={ordinal}ms"),
            format!("panic: {user}\n  at line {ordinal}"),
        ];
        log("shop", ordinal, 9, &pick(&random, &lines))
    };
    let rows: Vec<LogRow> = (0..600).map(line).collect();
    let chunks =
        rows.chunks(5).zip(0..).map(|(rows, index)| (Shard(index % SHARDS), Rows::Logs(rows.to_vec())));
    let stored = TestStore::open(Some(LEVEL_CLASSIFIER)).await.fill(&random, chunks).await;
    let model = in_memory([Rows::Logs(rows)]);
    let limits = Limits::default();
    let budget = ScanBudget::unlimited();
    let request = |query: &str| PatternsRequest::new(query, HOUR, 60_000 * MS, &limits).unwrap();
    let all = request(r#"{service_name="shop"}"#);
    let replies = stored.on_partitions(&budget, |context| patterns::leaf(context, &all).unwrap());
    let patterns = LineCounts::merge_all(replies).into_patterns(&budget).unwrap();
    assert_eq!(patterns, run(&model, patterns::leaf, all).into_patterns(&budget).unwrap());

    let count = |patterns: &[Pattern]| patterns.iter().flat_map(|of| of.counts.values()).sum::<u64>();
    assert_eq!(count(&patterns), 600);
    assert!(
        patterns.iter().any(|of| of.pattern == "session opened for the user <_> after<_>login <_>"),
        "{patterns:?}"
    );
    for pattern in &patterns {
        let filtered = run(
            &model,
            patterns::leaf,
            request(&format!("{{service_name=\"shop\"}} |> `{}`", pattern.pattern)),
        );
        assert!(
            count(&filtered.into_patterns(&budget).unwrap()) >= pattern.counts.values().sum(),
            "{pattern:?}"
        );
    }
    assert!(PatternsRequest::new("{a=\"b\"}", HOUR, 1, &limits).is_err(), "too many steps");
}

#[test]
fn errors_of_logs_and_spans_are_grouped_and_searched() {
    let mut logs: Vec<_> =
        (1..=8).map(|ordinal| log("cart", ordinal, 17, &format!("item {ordinal} is Missing"))).collect();
    logs.extend([log("cart", 9, 9, "item 9 is Missing"), log("pay", 10, 0, "ERROR declined\n  at 5")]);
    logs.push(log("cart", 11, 17, "item 11 is Missing"));
    logs[10].record.attributes = [("exception.message", "no such row")].into_iter().collect();
    let mut spans =
        trace(20, &[(0, "pay POST /charge", 0, 5), (1, "db query", 1, 2), (1, "db commit", 3, 1)]);
    let attributes = [("exception.type", "Timeout"), ("exception.message", "after 5s")].into_iter().collect();
    spans[1].span.events.push(SpanEvent { name: "exception".into(), attributes, ..SpanEvent::default() });
    spans[..2].iter_mut().for_each(|row| row.span.status_code = 2);
    let model = in_memory([Rows::Logs(logs), Rows::Traces(spans)]);
    let search = |request: ErrorsRequest| {
        let groups =
            run(&model, errors::leaf, ErrorsRequest { time_unix_nano: HOUR, ..request }).groups.into_values();
        groups
            .map(|group| (format!("{}|{}|{}", group.service, group.exception_type, group.signature), group))
            .collect::<BTreeMap<_, _>>()
    };
    let all = search(ErrorsRequest::default());
    assert_eq!(
        Vec::from_iter(all.keys()),
        [
            "cart||item <_> is Missing",
            "cart||item <_> is Missing: no such row",
            "db|Timeout|after <_>",
            "pay||ERROR declined",
            "pay||POST /charge"
        ]
    );
    let group = &all["cart||item <_> is Missing"];
    assert_eq!((group.count, &*group.latest.message), (8, "item 8 is Missing"));
    assert_eq!((group.first_unix_nano, group.last_unix_nano), (START + 1000 * MS, START + 8000 * MS));
    assert_eq!(Vec::from_iter(group.examples.iter().map(|(_, id)| id[15])), [8, 7, 6, 5, 4]);
    let text = |text: &str| search(ErrorsRequest { text: Some(text.to_owned()), ..ErrorsRequest::default() });
    assert_eq!((text("3 IS miss")["cart||item <_> is Missing"].count, text("timeout").len()), (1, 1));
    assert_eq!(text("such row")["cart||item <_> is Missing: no such row"].count, 1);
    let source = Some(ErrorSource::Span);
    let service = Some("pay".to_owned());
    assert_eq!(
        Vec::from_iter(search(ErrorsRequest { source, service, ..ErrorsRequest::default() }).keys()),
        ["pay||POST /charge"]
    );
}

#[test]
fn errors_are_told_apart_and_found_by_exception_and_root_cause() {
    let stack = |cause: &str| {
        format!("shop.Closed: no order\n\tat shop.Orders.place(Orders.java:6)\nCaused by: {cause}\n")
    };
    let causes = ["a.Http2Exception: stream 7 reset", "a.Http2Exception: stream 8 reset", "a.Timeout"];
    let mut logs = Vec::new();
    let mut spans = Vec::new();
    for (cause, number) in causes.into_iter().zip(1..) {
        logs.push(log("plain", number, 17, &format!("request failed\n{}", stack(cause))));
        let mut row = log("go", 10 + number, 17, "request failed");
        row.record.attributes = [("exception.message", cause)].into_iter().collect();
        logs.push(row);
        let mut row = trace(number.into(), &[(0, "java POST", 0, 5)]).remove(0);
        let attributes = [("exception.message", "no order"), ("exception.stacktrace", &stack(cause))]
            .into_iter()
            .collect();
        row.span.events.push(SpanEvent { name: "exception".into(), attributes, ..SpanEvent::default() });
        row.span.status_code = 2;
        spans.push(row);
    }
    let model = in_memory([Rows::Logs(logs), Rows::Traces(spans)]);
    let search = |text: &str| {
        let request =
            ErrorsRequest { time_unix_nano: HOUR, text: Some(text.to_owned()), ..ErrorsRequest::default() };
        let groups = run(&model, errors::leaf, request).groups.into_values();
        let describe = |of: ErrorGroup| {
            (format!("{} {}|{}|{}", of.service, of.count, of.exception_type, of.signature), of.latest)
        };
        BTreeMap::from_iter(groups.map(describe))
    };
    let all = search("");
    assert_eq!(
        Vec::from_iter(all.keys()),
        [
            "go 1||request failed: a.Timeout",
            "go 2||request failed: <_> stream <_> reset",
            "java 1|shop.Closed|no order; caused by a.Timeout",
            "java 2|shop.Closed|no order; caused by a.Http2Exception: stream <_> reset",
            "plain 1|shop.Closed|request failed: no order; caused by a.Timeout",
            "plain 2|shop.Closed|request failed: no order; caused by a.Http2Exception: stream <_> reset",
        ]
    );
    let latest =
        Vec::from_iter(all.values().skip(1).step_by(2).map(|of| [&*of.exception_message, &*of.root_cause]));
    assert_eq!(latest, [[causes[1], ""], ["", causes[1]], ["no order", causes[1]]]);
    assert_eq!(search("a.timeout").len(), 3);
}

/// Observes 150 requests in which `web` calls `cart`, which calls `db`. The delays are those of `cart`'s own work and of
/// its network.
fn observe(work_ms: u64, network_ms: u64, change: impl Fn(&mut Vec<SpanRow>)) -> Observation {
    let request = |id| {
        let query = 3 + network_ms;
        let cart = 5 + network_ms + work_ms;
        let spans = [
            (0, "web GET", 0, cart + network_ms + 3),
            (1, "web call", 1, cart + network_ms + 1),
            (2, "cart get", 2, cart),
            (3, "cart call", 3, query),
            (4, "db query", 4, 2),
        ];
        let mut rows = trace(id, &spans);
        change(&mut rows);
        Rows::Traces(rows)
    };
    let profile =
        run(&in_memory((1..=150).map(request)), operations::leaf, OperationsRequest { time_unix_nano: HOUR });
    Observation { steps: steps(&HOUR), profile, ..Observation::default() }
}

#[tokio::test]
async fn children_after_the_period_are_no_self_time() {
    let spans = [
        (0, "batch job", 0, 7_200_000),
        (1, "batch step", 1, 3_699_999),
        (1, "batch step", 3_700_000, 3_500_000),
    ];
    let rows = Rows::Traces([trace(1, &spans), trace(2, &[(0, "web GET", 0, 5)])].concat());
    let stored = TestStore::empty().await;
    stored.append(RequestId(1), [(Shard(0), rows.clone())]).await;
    stored.store.flush().await.unwrap();
    let check = |scan: &dyn Scan| {
        let profile = run(scan, operations::leaf, OperationsRequest { time_unix_nano: HOUR });
        let found =
            profile.spans.iter().map(|((of, _), all)| (of.name.as_str(), all.count, all.slowest.0 / MS));
        assert_eq!(Vec::from_iter(found), [("job", 1, 1), ("step", 1, 3_699_999), ("GET", 1, 5)]);
        assert_eq!(profile.traces, 2);
    };
    check(&stored.store.pin());
    check(&in_memory([rows]));
}

#[test]
fn diagnosis_blames_faulty_service_only_in_unhealthy_window() {
    let baseline = observe(0, 0, |_| ());
    let first = |window: Observation| {
        let Suspect { service, evidence, .. } = rank_services(&window, &baseline, None).swap_remove(0);
        assert!(evidence[0].is_anomaly, "{evidence:?}");
        (service, evidence[0].kind)
    };
    assert_eq!(rank_services(&observe(1, 1, |_| ()), &baseline, None), []);
    assert_eq!(first(observe(200, 0, |_| ())), ("cart".to_owned(), EvidenceKind::LocalLatency));
    assert_eq!(first(observe(0, 200, |_| ())), ("cart".to_owned(), EvidenceKind::CallLatency));
    let fail_from_cart =
        |rows: &mut Vec<SpanRow>| rows[..3].iter_mut().for_each(|row| row.span.status_code = 2);
    assert_eq!(first(observe(0, 0, fail_from_cart)), ("cart".to_owned(), EvidenceKind::Failures));
    assert_eq!(first(observe(0, 0, |rows| rows.truncate(4))), ("db".to_owned(), EvidenceKind::MissingCalls));

    let repeat = |rows: &mut Vec<SpanRow>| {
        let copy = |number: u64| SpanRow {
            span: Span { span_id: number.to_be_bytes(), ..rows[3].span.clone() },
            ..rows[3].clone()
        };
        rows.extend((10..15).map(copy).collect::<Vec<_>>());
    };
    let [calls] = &repeated_calls(&observe(0, 0, repeat), &baseline.profile)[..] else {
        panic!("one call repeats")
    };
    assert_eq!((&*calls.child.name, calls.parents, calls.calls_max, calls.is_new), ("call", 150, 6, true));
}

#[test]
fn diagnosis_blames_a_peer_that_sends_no_spans() {
    // The call of `cart` has no child, and names a database that has the same name.
    let with_database = |extra_ms: u64, status_code: u8| {
        observe(0, 0, |rows| {
            rows.truncate(4);
            rows[3].span.kind = 3;
            rows[3].span.attributes = [("db.namespace", "cart")].into_iter().collect();
            for row in rows {
                row.span.end_time_unix_nano += extra_ms * MS;
                row.span.status_code = status_code;
            }
        })
    };
    for (window, kind) in
        [(with_database(200, 0), EvidenceKind::CallLatency), (with_database(0, 2), EvidenceKind::Failures)]
    {
        let suspects = rank_services(&window, &with_database(0, 0), None);
        let found = Vec::from_iter(suspects.iter().map(|of| (&*of.service, of.is_peer, of.evidence[0].kind)));
        assert_eq!(found, [("cart", true, kind), ("cart", false, kind)]);
    }
}

#[test]
fn doctor_examines_a_quiet_service_beside_a_busy_one() {
    let mut quiet = log("quiet", 0, 9, "x");
    quiet.record.dropped_attributes_count = 3;
    let busy = |batch: u32| {
        Rows::Logs((1..1000).map(|ordinal| log("unknown_service", ordinal + batch, 9, "x")).collect())
    };
    let model = in_memory((0..20).map(|batch| busy(1000 * batch)).chain([Rows::Logs(vec![quiet])]));
    let found =
        run(&model, doctor::leaf, DoctorRequest { time_unix_nano: 0..u64::MAX, now_unix_nano: u64::MAX });
    let faults = Vec::from_iter(
        found.faults().map(|(service, fault, symptom)| (service, fault, symptom.count < 10_000)),
    );
    assert_eq!(
        faults,
        [("quiet", Fault::DroppedLogAttributes, true), ("unknown_service", Fault::MissingServiceName, true)]
    );
}

#[test]
fn doctor_examines_the_present_behind_many_future_rows() {
    let mut present = log("cart", 0, 9, "x");
    present.record.dropped_attributes_count = 3;
    let now_unix_nano = present.record.effective_time_unix_nano();
    let future = |ordinal| {
        let mut row = log("cart", ordinal, 9, "x");
        row.record.time_unix_nano = now_unix_nano + 3_600_000 * MS;
        row
    };
    let batches =
        (0..20).map(|batch| Rows::Logs((1..1000).map(|index| future(1000 * batch + index)).collect()));
    let model = in_memory(batches.chain([Rows::Logs(vec![present])]));
    let found = run(&model, doctor::leaf, DoctorRequest { time_unix_nano: 0..u64::MAX, now_unix_nano });
    let faults = Vec::from_iter(found.faults().map(|(_, fault, _)| fault));
    assert_eq!(faults, [Fault::ClockSkew, Fault::DroppedLogAttributes]);
}

#[test]
fn error_log_anomaly_requires_baseline_logs() {
    let logs = in_memory([Rows::Logs((0..50).map(|ordinal| log("cart", ordinal, 17, "down")).collect())]);
    let request =
        ErrorsRequest { time_unix_nano: HOUR, source: Some(ErrorSource::Log), ..ErrorsRequest::default() };
    let empty = Observation { steps: steps(&HOUR), ..Observation::default() };
    let window = Observation { error_logs: run(&logs, errors::leaf, request), ..empty.clone() };
    let is_anomaly = |lacks_logs| {
        rank_services(&window, &Observation { lacks_logs, ..empty.clone() }, None)[0].is_anomalous()
    };
    assert_eq!([false, true].map(is_anomaly), [true, false]);
}
