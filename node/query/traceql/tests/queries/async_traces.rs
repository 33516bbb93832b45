//! Tests of traces whose spans start after their parents have ended, against a model that uses no code of the engine.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::{RequestId, Rows, Shard, Span, SpanRow, Stream};
use oteld_columnar::scan::{Counter, ScanBudget};
use oteld_env::Random;
use oteld_query_foundation::subquery::NewestTraces;
use oteld_query_testing::{Leaf, START, TestStore, padding, pick, stream};
use oteld_traceql::ast::Field;
use oteld_traceql::metrics::Intervals;
use oteld_traceql::{
    MetricsExecution, MetricsRound, Name, NamesOf, NamesRequest, SearchRequest, TracesRequest, ValueKind,
    by_id, collect_traces, metrics, names, parse, parse_metrics, search,
};

const MINUTE: u64 = 60_000_000_000;
const HOUR: u64 = 60 * MINUTE;

/// A query, and what it means.
struct Case {
    query: &'static str,
    /// The names of the spans through which a search finds a trace.
    found_by: &'static [&'static str],
    selects: fn(trace: &[SpanRow], row: &SpanRow) -> bool,
}

const ANY: &[&str] = &["a", "b", "c"];

const CASES: &[Case] = &[
    Case { query: r#"{ name = "a" }"#, found_by: &["a"], selects: |_, row| is(row, "a") },
    Case {
        query: r#"{ name = "a" } && { name = "b" }"#,
        found_by: &["a", "b"],
        selects: |trace, row| has(trace, "a") && has(trace, "b") && !is(row, "c"),
    },
    Case {
        query: r#"{ name = "b" } < { name = "a" }"#,
        found_by: &["a", "b"],
        selects: |trace, row| is(row, "a") && has_child(trace, row, "b"),
    },
    Case {
        query: r#"{ name = "b" } !< { name = "a" }"#,
        found_by: &["a", "b"],
        selects: |trace, row| is(row, "a") && !has_child(trace, row, "b"),
    },
    Case {
        query: r#"{ name = "a" } > { name = "b" }"#,
        found_by: &["a", "b"],
        selects: |trace, row| is(row, "b") && parent(trace, row).is_some_and(|parent| is(parent, "a")),
    },
    Case {
        query: "{ traceDuration > 100m }",
        found_by: ANY,
        selects: |trace, _| duration(trace) > 100 * MINUTE,
    },
    Case { query: "{} | count() < 4", found_by: ANY, selects: |trace, _| trace.len() < 4 },
];

fn is(row: &SpanRow, name: &str) -> bool {
    &*row.span.name == name
}

fn has(trace: &[SpanRow], name: &str) -> bool {
    trace.iter().any(|row| is(row, name))
}

fn has_child(trace: &[SpanRow], parent: &SpanRow, name: &str) -> bool {
    trace.iter().any(|row| row.span.parent_span_id == parent.span.span_id && is(row, name))
}

fn parent<'a>(trace: &'a [SpanRow], child: &SpanRow) -> Option<&'a SpanRow> {
    trace.iter().find(|row| row.span.span_id == child.span.parent_span_id)
}

fn start(row: &SpanRow) -> u64 {
    row.span.start_time_unix_nano
}

fn duration(trace: &[SpanRow]) -> u64 {
    let end = trace.iter().map(|row| row.span.end_time_unix_nano).max().unwrap();
    end - trace.iter().map(start).min().unwrap()
}

fn overlaps(row: &SpanRow, time: &Range<u64>) -> bool {
    start(row) < time.end && row.span.end_time_unix_nano >= time.start
}

/// Returns a root span named `a`, without a duration.
fn root(random: &Random, stream: &Arc<Stream>, time: u64) -> SpanRow {
    let span = Span {
        trace_id: random.next_u128().to_be_bytes(),
        span_id: random.in_range(1..u64::MAX).to_be_bytes(),
        name: "a".into(),
        start_time_unix_nano: time,
        end_time_unix_nano: time,
        ..Span::default()
    };
    SpanRow { stream: stream.clone(), span }
}

/// Returns a child named `b`, without a duration.
fn child(random: &Random, parent: &SpanRow, time: u64) -> SpanRow {
    let mut row = root(random, &parent.stream, time);
    row.span.trace_id = parent.span.trace_id;
    row.span.parent_span_id = parent.span.span_id;
    row.span.name = "b".into();
    row
}

/// Times are multiples of ten minutes, so that many spans lie exactly on a bound.
fn random_time(random: &Random) -> u64 {
    START + random.in_range(0..60) * 10 * MINUTE
}

/// Returns a trace that pauses for up to days. Some grow backwards in time, as with wrong clocks, or lack their root.
fn random_trace(random: &Random, streams: &[Arc<Stream>]) -> Vec<SpanRow> {
    let mut trace = vec![root(random, &streams[0], random_time(random))];
    let is_backwards = random.in_range(0..5) == 0;
    for _ in 0..random.in_range(0..8) {
        let parent = &trace[trace.len().saturating_sub(pick(random, &[1, 1, 2]))];
        let longest = if is_backwards { 60 } else { pick(random, &[130, 180, 3000]) };
        let pause = pick(random, &[0, 10, 50, 60, longest]) * MINUTE;
        let time = if is_backwards { start(parent) - pause } else { parent.span.end_time_unix_nano + pause };
        let mut row = child(random, parent, time);
        row.stream = pick(random, streams);
        row.span.name = pick(random, ANY).into();
        row.span.end_time_unix_nano += pick(random, &[0, 0, 0, 0, 10, 200]) * MINUTE;
        trace.push(row);
    }
    if trace.len() > 1 && random.in_range(0..10) == 0 {
        trace.remove(0);
    }
    trace
}

async fn append(store: &TestStore, random: &Random, spans: impl IntoIterator<Item = SpanRow>) {
    let mut shards = BTreeMap::<_, Vec<_>>::new();
    for row in spans {
        shards.entry(Shard(u32::from(row.span.trace_id[15] % 4))).or_default().push(row);
    }
    let parts = shards.into_iter().map(|(shard, rows)| (shard, Rows::Traces(rows)));
    store.append(RequestId(random.next_u128()), parts).await;
}

fn replies<Q, R>(store: &TestStore, leaf: Leaf<Q, R>, request: &Q) -> Vec<R> {
    store.on_leaves(&ScanBudget::unlimited(), |context| leaf(context, request).unwrap())
}

fn search_request(query: &str, time: &Range<u64>, limit: usize) -> SearchRequest {
    SearchRequest {
        query: parse(query, 999).unwrap(),
        time_unix_nano: time.clone(),
        trace_duration_nanos: (0, u64::MAX),
        limit,
        spans_per_trace: 1,
    }
}

/// Counts the selected spans that start in `time`.
fn count(store: &TestStore, budget: &ScanBudget, query: &str, time: &Range<u64>) -> usize {
    let query = parse_metrics(&format!("{query} | count_over_time()"), 999).unwrap();
    // An interval includes its end instead of its start.
    let intervals = Intervals::one(time.start - 1..time.end - 1);
    let Some(MetricsRound::Series(request)) = MetricsExecution::new(query, intervals, 0).request() else {
        unreachable!()
    };
    let replies: Vec<_> = store.on_leaves(budget, |context| metrics::leaf(context, &request).unwrap());
    let mut total = 0;
    let merged = metrics::merge(&replies, intervals, |group| {
        total += group.by_interval.iter().map(|(_, summary)| summary.count as usize).sum::<usize>();
        Ok(())
    });
    merged.unwrap();
    total
}

/// A store, and the traces that it has.
struct Model<'a> {
    store: &'a TestStore,
    traces: &'a [Vec<SpanRow>],
}

impl Model<'_> {
    fn selected(&self, case: &Case) -> impl Iterator<Item = &SpanRow> {
        let selects = case.selects;
        self.traces.iter().flat_map(move |trace| trace.iter().filter(move |row| selects(trace, row)))
    }

    fn check_search(&self, case: &Case, time: &Range<u64>, limit: usize) {
        let summarize = |trace: &Vec<SpanRow>| {
            let is_candidate =
                |row: &&SpanRow| overlaps(row, time) && case.found_by.contains(&&*row.span.name);
            let latest = trace.iter().filter(is_candidate).map(start).max()?;
            let matched = trace.iter().filter(|row| (case.selects)(trace, row)).count() as u64;
            let totals = [matched, trace.len() as u64, duration(trace)];
            (matched > 0).then_some((Reverse(latest), trace[0].span.trace_id, totals))
        };
        let expected = BTreeSet::from_iter(self.traces.iter().filter_map(summarize)).into_iter().take(limit);
        let request = search_request(case.query, time, limit);
        let reply = search::merge(replies(self.store, search::leaf, &request), limit);
        let found = reply.traces.iter().map(|trace| {
            let spans: u64 = trace.services.iter().map(|service| service.spans).sum();
            (Reverse(trace.latest_unix_nano), trace.trace_id, [trace.matched, spans, trace.duration_nanos])
        });
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{} in {time:?}", case.query);
    }

    fn check_count(&self, case: &Case, time: &Range<u64>) {
        let expected = self.selected(case).filter(|row| time.contains(&start(row))).count();
        let found = count(self.store, &ScanBudget::unlimited(), case.query, time);
        assert_eq!(found, expected, "{} in {time:?}", case.query);
    }

    fn check_tag_values(&self, case: &Case, time: &Range<u64>) {
        let expected = self.selected(case).filter(|row| overlaps(row, time)).map(|row| Name::Value {
            kind: ValueKind::String,
            text: format!("{:016x}", u64::from_be_bytes(row.span.span_id)),
        });
        let of = NamesOf::Values { field: Field::SpanId, query: parse(case.query, 999).unwrap() };
        let request = NamesRequest { of, time_unix_nano: time.clone() };
        let found = names::merge(replies(self.store, names::leaf, &request), usize::MAX).names;
        assert_eq!(found, BTreeSet::from_iter(expected), "{} in {time:?}", case.query);
    }

    fn check_semi_join(&self, case: &Case, time: &Range<u64>) {
        let query = parse(case.query, 999).unwrap();
        let replies: Vec<_> = self.store.on_leaves(&ScanBudget::unlimited(), |context| {
            let mut traces = NewestTraces::new(self.traces.len());
            collect_traces(context, &query, time, &mut traces).unwrap();
            traces.take()
        });
        let found = BTreeSet::from_iter(replies.into_iter().flatten().map(|(id, _)| id));
        let expected = self.selected(case).filter(|row| overlaps(row, time)).map(|row| row.span.trace_id);
        assert_eq!(found, BTreeSet::from_iter(expected), "{} in {time:?}", case.query);
    }

    /// Checks each query on a random range, and on the two parts of that range.
    fn check(&self, random: &Random) {
        for case in CASES {
            let first = random_time(random);
            let split = first + random.in_range(1..12) * 10 * MINUTE;
            let end = split + random.in_range(1..12) * 10 * MINUTE;
            for time in &[first..end, first..split, split..end] {
                self.check_search(case, time, pick(random, &[1, 5, 200]));
                self.check_count(case, time);
                self.check_tag_values(case, time);
                self.check_semi_join(case, time);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_on_any_range_see_whole_traces() {
    for seed in 0..6 {
        let random = &Random::from_seed(seed);
        let streams = Vec::from_iter((0..6).map(|_| stream(random, &["k"])));
        let traces = Vec::from_iter((0..60).map(|_| random_trace(random, &streams)));
        let mut writes: [Vec<SpanRow>; 3] = Default::default();
        for row in traces.iter().flatten() {
            for _ in 0..pick(random, &[1, 1, 1, 2]) {
                writes[random.in_range(0..3) as usize].push(row.clone());
            }
        }

        // With an even seed, all spans begin in the memtable. Otherwise only the last write does.
        let store = &TestStore::empty().await;
        for spans in writes {
            if seed % 2 == 1 {
                store.store.flush().await.unwrap();
            }
            append(store, random, spans).await;
        }
        let model = Model { store, traces: &traces };
        model.check(random);
        store.store.flush().await.unwrap();
        model.check(random);
        store.store.compact().await.unwrap();
        model.check(random);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_parent_is_found_at_any_distance() {
    let random = &Random::from_seed(1);
    let producer = root(random, &stream(random, &["k"]), START - 100 * HOUR);
    let trace = vec![child(random, &producer, START), producer];
    let store = &TestStore::empty().await;
    append(store, random, trace.clone()).await;
    store.store.flush().await.unwrap();
    let model = Model { store, traces: &[trace] };
    for case in CASES {
        model.check_search(case, &(START..START + MINUTE), 20);
        model.check_count(case, &(START..START + MINUTE));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_see_earlier_parts_with_their_own_root() {
    for seed in 0..3 {
        let random = &Random::from_seed(seed);
        let streams = Vec::from_iter((0..6).map(|_| stream(random, &["k"])));
        let mut traces = Vec::from_iter((0..200).map(|_| random_trace(random, &streams)));
        for row in traces.iter_mut().flatten().filter(|_| random.in_range(0..3) == 0) {
            row.span.parent_span_id = [0; 8];
        }
        let store = &TestStore::empty().await;
        append(store, random, traces.concat()).await;
        if seed > 0 {
            store.store.flush().await.unwrap();
        }
        let model = Model { store, traces: &traces };
        for case in CASES {
            let first = random_time(random);
            let time = &(first..first + 3 * HOUR);
            model.check_search(case, time, pick(random, &[5, 200]));
            model.check_count(case, time);
            model.check_tag_values(case, time);
            model.check_semi_join(case, time);
        }
    }
}

const WINDOW_TRACES: u64 = 3000;

/// Appends short traces throughout the window that begins at `first`.
async fn fill_window(store: &TestStore, random: &Random, first: u64) {
    let stream = stream(random, &["k"]);
    let roots =
        (0..WINDOW_TRACES).map(|index| root(random, &stream, first + index * (2 * HOUR / WINDOW_TRACES)));
    let mut spans = Vec::from_iter(roots.flat_map(|root| [child(random, &root, start(&root)), root]));
    spans.iter_mut().step_by(4).for_each(|row| row.span.attributes.0.push(padding(random)));
    append(store, random, spans).await;
}

/// Returns the sums of `counters` for a search and a structural count in the window at [`START`].
fn work<const N: usize>(store: &TestStore, counters: [Counter; N]) -> [u64; N] {
    let time = START + 1..START + 2 * HOUR;
    let budget = ScanBudget::unlimited();
    let request = search_request(r#"{ name = "a" }"#, &time, 20);
    let found = store.on_leaves(&budget, |context| search::leaf(context, &request).unwrap());
    assert_eq!(search::merge(found, 20).traces.len(), 20);
    assert_eq!(count(store, &budget, r#"{ name = "a" } > {}"#, &time) as u64, WINDOW_TRACES - 1);
    counters.map(|counter| budget.profile().count(counter))
}

#[tokio::test(flavor = "multi_thread")]
async fn other_traces_outside_the_range_are_not_read() {
    let random = &Random::from_seed(1);
    let store = &TestStore::empty().await;
    fill_window(store, random, START).await;
    store.store.flush().await.unwrap();
    let reads = [Counter::PagesRead, Counter::RowsMaterialized];
    let alone = work(store, reads);

    fill_window(store, random, START - 2 * HOUR).await;
    fill_window(store, random, START + 2 * HOUR).await;
    store.store.flush().await.unwrap();
    assert_eq!(work(store, reads), alone);

    // The filters of the other segments rule out the traces of the range.
    fill_window(store, random, START - 4 * HOUR).await;
    for window in 2..8 {
        fill_window(store, random, START + window * 2 * HOUR).await;
    }
    store.store.flush().await.unwrap();
    assert_eq!(work(store, reads), alone);
}

/// There are too many candidates to look them up one batch at a time.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_child_is_found_among_many_traces() {
    let random = &Random::from_seed(1);
    let stream = stream(random, &["k"]);
    let roots =
        Vec::from_iter((0..40_000).map(|index| root(random, &stream, START + index * (HOUR / 40_000))));
    let children =
        Vec::from_iter(roots.iter().step_by(100).map(|root| child(random, root, START + 100 * HOUR)));
    let store = &TestStore::empty().await;
    for spans in roots.chunks(4000).chain([&children[..]]) {
        append(store, random, spans.to_vec()).await;
        store.store.flush().await.unwrap();
    }
    let query = r#"{ name = "b" } < { name = "a" }"#;
    assert_eq!(count(store, &ScanBudget::unlimited(), query, &(START..START + HOUR)), children.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn small_segments_are_not_read_again_for_each_lookup() {
    const CANDIDATES: u64 = 80_000;
    const SMALL_TRACES: u64 = 1000;
    const WINDOWS: u64 = 20;
    let random = &Random::from_seed(1);
    let stream = stream(random, &["k"]);
    let store = &TestStore::empty().await;
    let fill = async |start: u64, traces: u64| {
        append(store, random, (0..traces).map(|index| root(random, &stream, start + index))).await;
        store.store.flush().await.unwrap();
    };
    let rows_read = || {
        let budget = ScanBudget::unlimited();
        assert_eq!(count(store, &budget, "{} | count() = 1", &(START..START + HOUR)), CANDIDATES as usize);
        budget.rows()
    };
    for _ in 0..CANDIDATES / 4000 {
        fill(START + 1, 4000).await;
    }
    fill(START - 4 * HOUR, 1).await;
    let before = rows_read();
    for window in 0..WINDOWS {
        fill(START - (6 + 2 * window) * HOUR, SMALL_TRACES).await;
    }
    let added = rows_read() - before;
    // The first batches and the first lookup read them too, but not each of the further lookups.
    assert!(added < 5 * WINDOWS * SMALL_TRACES, "{added}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_without_a_root_is_named_after_its_first_orphan() {
    let random = &Random::from_seed(1);
    let mut handler = child(random, &root(random, &stream(random, &["k"]), START), START + 2);
    handler.span.name = "resize".into();
    // The clock of the callee is behind.
    let callee = child(random, &handler, START + 1);
    let store = &TestStore::empty().await;
    append(store, random, [handler, callee]).await;
    let request = search_request("{}", &(START..START + MINUTE), 20);
    let found = search::merge(replies(store, search::leaf, &request), 20).traces.remove(0);
    assert_eq!((&found.root, &*found.title().unwrap().name), (&None, "resize"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_of_many_traces_reads_only_the_page_that_has_one() {
    let random = &Random::from_seed(1);
    let store = &TestStore::empty().await;
    let stored = root(random, &stream(random, &["k"]), START);
    let absent = (0..1000).map(|_| random.next_u128().to_be_bytes());
    let trace_ids = absent.chain([stored.span.trace_id]).collect();
    append(store, random, [stored]).await;
    fill_window(store, random, START).await;
    store.store.flush().await.unwrap();

    let request = TracesRequest { trace_ids, time_unix_nano: 0..u64::MAX };
    let budget = ScanBudget::unlimited();
    let found = store.on_leaves(&budget, |context| by_id::leaf(context, &request).unwrap());
    assert_eq!(by_id::merge(found).unwrap().len(), 1);
    assert_eq!(budget.profile().count(Counter::PagesRead), 1);
}
