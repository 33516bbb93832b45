//! Random queries on a real store must equal a model that runs the row interpreter on every whole trace.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use oteld_columnar::model::{
    AnyValue, RequestId, Rows, Shard, Span, SpanEvent, SpanLink, SpanRow, service_name,
};
use oteld_columnar::scan::{Counter, ScanBudget};
use oteld_env::Random;
use oteld_query_foundation::{LeafContext, Limits, QueryError};
use oteld_query_testing::{SHARDS, START, TestStore, attributes, expand, padding, pick, stream};

use super::ast::{Expr, Field, Spanset};
use super::fields::{Parts, Subject};
use super::filter::Filter;
use super::metrics::Intervals;
use super::trace::TraceFacts;
use super::*;

const SECOND: u64 = 1_000_000_000;
const KEYS: &[&str] = &["a", "a", "n", "c"];

const GRAMMAR: &[(&str, &str)] = &[
    (
        "attribute",
        "span.a; span.a; span.a; span.n; .a; .n; resource.a; resource.service.name; event.a; link.a; instrumentation.a;
        span.a.b; .a.b; event.a.b",
    ),
    ("text", "$attribute; name; event:name; instrumentation:name; rootName; rootServiceName"),
    ("number", "$attribute; span.n; duration; traceDuration; event:timeSinceStart"),
    ("field", "$text; $number; kind; status; span:parentID; nestedSetLeft"),
    ("op", "=; =; !=; >; <="),
    (
        "condition",
        r#"$text $op "x"; $text = "y"; $text =~ "x|7"; $text !~ "x"; $attribute $op 7; $attribute $op 0.5;
        $attribute = true; $attribute != nil; duration $op 4s; traceDuration $op 8s; status = error; kind != server;
        nestedSetParent < 0; span:childCount > 1; span.n > .a + 1; trace:id = "00000000000000000000000000000007";
        contains("X"); contains("7"); contains("00000000000000000000000000000007");
        !any($condition); !($condition); ($condition && $condition); ($condition && $condition); ($condition || $condition)"#,
    ),
    ("set", "{ $condition }; { $condition }; { $condition }; {}"),
    ("join", "&&; ||; >; >>; <<; ~; !>; &>>"),
    (
        "query",
        "$set; $set; $set; $set $join $set; $set | count() $op 2; $set | by(name) | count() > 1; $set | select(.a);
        $set | by($condition) | count() > 1",
    ),
];

/// Returns traces whose root encloses the other spans, although some roots are missing.
async fn dataset(random: &Random) -> (Vec<Vec<SpanRow>>, TestStore) {
    let streams: Vec<_> = (0..30).map(|_| stream(random, KEYS)).collect();
    let mut traces = Vec::new();
    let mut chunks = Vec::new();
    for trace in 1..130_u32 {
        let start = START + random.in_range(0..90) * SECOND;
        let name = || pick(random, &["x", "y", "z"]).into();
        let span = |id: u64| {
            let start_time_unix_nano = start + (id - 1) * SECOND;
            let seconds = if id == 1 { random.in_range(8..11) } else { random.in_range(0..5) };
            let event = |_| SpanEvent {
                time_unix_nano: start + SECOND,
                name: name(),
                attributes: attributes(random, KEYS, 2),
                ..Default::default()
            };
            let link = |_| SpanLink { attributes: attributes(random, KEYS, 2), ..Default::default() };
            let mut span = Span {
                trace_id: u128::from(trace).to_be_bytes(),
                span_id: id.to_be_bytes(),
                parent_span_id: (id / 2).to_be_bytes(),
                name: name(),
                kind: pick(random, &[1, 2, 3]),
                status_code: pick(random, &[0, 0, 0, 0, 1, 2]),
                start_time_unix_nano,
                end_time_unix_nano: start_time_unix_nano + seconds * SECOND,
                attributes: attributes(random, KEYS, 3),
                events: (0..pick(random, &[0, 0, 0, 0, 1, 2])).map(event).collect(),
                links: (0..pick(random, &[0, 0, 0, 2])).map(link).collect(),
                ..Span::default()
            };
            span.attributes.0.push(padding(random));
            SpanRow { stream: pick(random, &streams), span }
        };
        let spans: Vec<SpanRow> = (pick(random, &[1, 1, 1, 2])..random.in_range(3..7)).map(span).collect();
        let parts = spans.chunks(pick(random, &[2, 9, 9]));
        chunks.extend(parts.map(|part| (Shard(trace % SHARDS), Rows::Traces(part.to_vec()))));
        traces.push(spans);
    }
    (traces, TestStore::new(random, chunks).await)
}

fn random_time(random: &Random) -> Range<u64> {
    pick(random, &[START - SECOND..START + 200 * SECOND, START + 30 * SECOND..START + 70 * SECOND])
}

/// Returns the start of the latest candidate span that overlaps `time`.
fn latest(spans: &[SpanRow], filter: &Filter, time: &Range<u64>) -> Option<u64> {
    let in_range = spans
        .iter()
        .filter(|row| row.span.start_time_unix_nano < time.end && row.span.end_time_unix_nano >= time.start);
    in_range.filter(|row| filter.is_candidate(row)).map(|row| row.span.start_time_unix_nano).max()
}

/// Returns each value of a field as typed text and, if possible, as a number.
fn values(filter: &Filter, subject: Subject<'_>, field: &Field) -> Vec<((ValueKind, String), Option<f64>)> {
    let mut values = Vec::new();
    filter.root.each_matching(Parts::of_field(field), subject, &mut |subject| {
        subject.items(field, &mut |item| {
            let (kind, text) = names::kind_and_text(item);
            values.push(((kind, text.into()), item.number()));
        });
        ControlFlow::Continue(())
    });
    values
}

fn metrics_request(text: &str, intervals: Intervals) -> MetricsRequest {
    match MetricsExecution::new(parse_metrics(text, 9999).expect(text), intervals, 0).request() {
        Some(MetricsRound::Series(request)) => *request,
        other => panic!("{other:?}"),
    }
}

/// Returns the count and the sum of each group and interval.
fn totals(store: &TestStore, request: &MetricsRequest) -> BTreeMap<(metrics::Group, u32), (u64, f64)> {
    let replies: Vec<_> =
        store.on_leaves(&ScanBudget::unlimited(), |context| metrics::leaf(context, request).unwrap());
    let mut totals = BTreeMap::new();
    let merged = metrics::merge(&replies, request.intervals, |merged| {
        for (interval, summary) in merged.by_interval {
            assert_eq!(totals.insert((merged.group()?, *interval), (summary.count, summary.sum)), None);
        }
        Ok(())
    });
    merged.map(|()| totals).unwrap()
}

fn for_each_selected(traces: &[Vec<SpanRow>], query: &Spanset, mut visit: impl FnMut(&Filter, Subject<'_>)) {
    let filter = Filter::new(query).unwrap();
    for facts in traces.iter().map(|spans| TraceFacts::of(spans)) {
        filter.select(&facts).into_iter().for_each(|index| visit(&filter, Subject::of_trace(&facts, index)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_equal_the_model() {
    let random = &Random::from_seed(1);
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    let (traces, store) = dataset(random).await;
    for _ in 0..600 {
        let text = expand(random, GRAMMAR, "$query");
        let tag = Expr::Text {
            key: pick(random, KEYS).to_owned(),
            value: pick(random, &["x", "7", "0.5", "true", ""]).to_owned(),
        };
        let request = SearchRequest {
            query: if random.in_range(0..10) == 0 {
                Spanset::Filter(tag)
            } else {
                parse(&text, 9999).expect(&text)
            },
            time_unix_nano: random_time(random),
            trace_duration_nanos: (pick(random, &[0, 0, 0, 10 * SECOND]), u64::MAX),
            limit: pick(random, &[1, 5, 200]),
            spans_per_trace: 1,
        };
        let filter = Filter::new(&request.query).unwrap();
        let expected = traces.iter().filter_map(|spans| {
            let facts = Some(TraceFacts::of(spans))
                .filter(|facts| facts.duration_nanos() >= request.trace_duration_nanos.0)?;
            let matched = filter.sets(&facts).first()?.spans.len() as u64;
            Some((Reverse(latest(spans, &filter, &request.time_unix_nano)?), spans[0].span.trace_id, matched))
        });
        let expected: Vec<_> = expected.collect::<BTreeSet<_>>().into_iter().take(request.limit).collect();
        let reply = search::merge(
            store.on_leaves(&budget, |context| search::leaf(context, &request).unwrap()),
            request.limit,
        );
        let found =
            reply.traces.iter().map(|trace| (Reverse(trace.latest_unix_nano), trace.trace_id, trace.matched));
        assert_eq!(found.collect::<Vec<_>>(), expected, "{request:?}");
        non_empty += usize::from(!expected.is_empty());
    }
    assert!(non_empty > 300, "only {non_empty} results are non-empty");
    assert!(budget.profile().count(Counter::IndexBytes) > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_and_value_listings_equal_the_model() {
    let random = &Random::from_seed(2);
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    let (traces, store) = dataset(random).await;
    for _ in 0..400 {
        let text = expand(random, GRAMMAR, "$query | sum_over_time($number) by ($field, $field)");
        let intervals = Intervals::aligned(random_time(random), 10 * SECOND, 100).unwrap();
        let request = metrics_request(&text, intervals);
        let mut sums = BTreeMap::<_, (u64, f64)>::new();
        let mut names = BTreeSet::new();
        for_each_selected(&traces, &request.query, |filter, subject| {
            names.extend(
                values(filter, subject, &request.by[0])
                    .into_iter()
                    .map(|((kind, text), _)| Name::Value { kind, text }),
            );
            let start = subject.row.span.start_time_unix_nano;
            let interval = (0..intervals.count)
                .find(|index| intervals.start_unix_nano < start && start <= intervals.end_unix_nano(*index));
            let value =
                values(filter, subject, request.of.as_ref().unwrap()).iter().find_map(|(_, number)| *number);
            let Some((interval, value)) = interval.zip(value) else { return };
            let group: Vec<_> = request
                .by
                .iter()
                .map(|field| Some(values(filter, subject, field).first()?.0.clone()))
                .collect();
            let (count, sum) = sums.entry((group, interval)).or_default();
            (*count, *sum) = (*count + 1, *sum + value);
        });
        assert_eq!(totals(&store, &request), sums, "{text}");
        non_empty += usize::from(!sums.is_empty());

        // Unfiltered listings also include shadowed values.
        if request.query != Spanset::all() {
            let of = NamesOf::Values { field: request.by[0].clone(), query: request.query };
            let request = NamesRequest { of, time_unix_nano: 0..u64::MAX };
            let replies = store.on_leaves(&budget, |context| names::leaf(context, &request).unwrap());
            assert_eq!(names::merge(replies, usize::MAX).names, names, "{text}");
        }
    }
    assert!(non_empty > 200, "only {non_empty} results are non-empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_equal_the_model() {
    let (traces, store) = dataset(&Random::from_seed(3)).await;
    let budget = ScanBudget::unlimited();
    let of_service = traces.iter().flatten().filter(|row| service_name(&row.stream.resource) == "x");
    let operations = BTreeSet::from_iter(
        of_service.map(|row| Name::Operation { name: row.span.name.to_string(), kind: row.span.kind }),
    );
    let request =
        NamesRequest { of: NamesOf::Operations { service: "x".to_owned() }, time_unix_nano: 0..u64::MAX };
    let replies = store.on_leaves(&budget, |context| names::leaf(context, &request).unwrap());
    assert_eq!(names::merge(replies, usize::MAX).names, operations);
}

#[tokio::test(flavor = "multi_thread")]
async fn filtered_operations_come_from_dictionaries() {
    let (traces, store) = dataset(&Random::from_seed(5)).await;
    for (field, text) in [
        (Field::Name, r#"{ resource.service.name = "x" && kind = server && name != "y" }"#),
        (Field::Kind, r#"{ resource.service.name =~ "y|z" && name = "z" && kind != client }"#),
        (Field::Name, r#"{ resource.service.name = "absent" }"#),
    ] {
        let query = parse(text, 99).unwrap();
        let budget = ScanBudget::unlimited();
        let mut names = BTreeSet::new();
        for_each_selected(&traces, &query, |filter, subject| {
            names.extend(
                values(filter, subject, &field)
                    .into_iter()
                    .map(|((kind, text), _)| Name::Value { kind, text }),
            );
        });
        let request = NamesRequest { of: NamesOf::Values { field, query }, time_unix_nano: 0..u64::MAX };
        let replies = store.on_leaves(&budget, |context| names::leaf(context, &request).unwrap());
        assert_eq!(names::merge(replies, usize::MAX).names, names, "{text}");
        let plan = budget.profile().plan();
        assert!(plan.iter().all(|step| step.contains("dictionaries")), "{text}: {plan:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_in_two_shards_counts_once() {
    let random = &Random::from_seed(4);
    let budget = ScanBudget::unlimited();
    let (traces, _) = dataset(random).await;
    let halves = traces.iter().flat_map(|spans| spans.chunks(3).zip([Shard(6), Shard(8)]));
    let store =
        TestStore::new(random, halves.map(|(spans, shard)| (shard, Rows::Traces(spans.to_vec())))).await;
    let time_unix_nano = START - SECOND..START + 200 * SECOND;
    let request =
        metrics_request("{} | count_over_time() by (rootName)", Intervals::one(time_unix_nano.clone()));
    let count: u64 = totals(&store, &request).values().map(|(count, _)| count).sum();
    assert_eq!(count as usize, traces.iter().flatten().count());

    let query = parse("{} | count() > 0", 99).unwrap();
    let limit = 100;
    let request = SearchRequest {
        query,
        time_unix_nano,
        trace_duration_nanos: (0, u64::MAX),
        limit,
        spans_per_trace: 1,
    };
    let replies = store.on_leaves(&budget, |context| search::leaf(context, &request).unwrap());
    assert_eq!(search::merge(replies, limit).traces.len(), limit);
}

/// Returns the series, and the number of requests that they took.
fn run_metrics(
    store: &TestStore,
    text: &str,
    intervals: Intervals,
    limits: &Limits,
) -> Result<(Vec<series::Series>, usize), QueryError> {
    let budget = ScanBudget::unlimited();
    let mut execution = MetricsExecution::new(parse_metrics(text, 9999).expect(text), intervals, 1000);
    let mut requests = 0;
    while let Some(request) = execution.request() {
        requests += 1;
        match request {
            MetricsRound::Series(request) => {
                let leaf = |context: &LeafContext<'_>| {
                    // Stands for the memory of a scan, which must not count towards that of a slice.
                    let budget = &ScanBudget::unlimited();
                    budget.reserve(limits.memory_bytes_max as usize)?;
                    metrics::leaf(&LeafContext { limits, budget, ..context.clone() }, &request)
                };
                let replies = store.on_leaves::<_, Result<Vec<_>, _>>(&budget, leaf)?;
                execution.receive_series(&replies, limits, &budget)?;
            }
            MetricsRound::Compare(request) => execution.receive_counts(
                store.on_leaves(&budget, |context| compare::leaf(context, &request).unwrap()),
            ),
        }
    }
    Ok((execution.finish(limits, &budget)?.series, requests))
}

#[tokio::test(flavor = "multi_thread")]
async fn comparisons_equal_the_model() {
    let random = &Random::from_seed(6);
    let mut both_sides = 0;
    let (traces, store) = dataset(random).await;
    let fields = ["name", "kind", "span.a", "span.n", "resource.a", "instrumentation.a"];
    for _ in 0..60 {
        let query = expand(random, GRAMMAR, "$query");
        let selection = expand(random, GRAMMAR, "$set");
        let Range { start, end } = random_time(random);
        let selection_filter = Filter::new(&parse(&selection, 9999).unwrap()).unwrap();
        let intervals = Intervals::aligned(random_time(random), 10 * SECOND, 100).unwrap();
        let mut expected = BTreeMap::<_, f64>::new();
        for_each_selected(&traces, &parse(&query, 9999).unwrap(), |filter, subject| {
            let time = subject.row.span.start_time_unix_nano;
            let matches = selection_filter.select(subject.facts.unwrap()).contains(&subject.index);
            let side = if matches && start < time && time <= end { "selection" } else { "baseline" };
            let sample = time.next_multiple_of(10 * SECOND);
            for field in fields {
                let Some((value, _)) =
                    values(filter, subject, &parser::parse_field(field)).into_iter().next()
                else {
                    continue;
                };
                for (side, value) in
                    [(side.to_owned(), series::any_value(&value)), (format!("{side}_total"), "nil".into())]
                {
                    *expected
                        .entry((format!("{:?}", [("__meta_type", side.into()), (field, value)]), sample))
                        .or_default() += 1.0;
                }
            }
        });
        expected
            .retain(|(_, time), _| (0..intervals.count).any(|index| intervals.end_unix_nano(index) == *time));
        let text = format!("{query} | compare({selection}, 30, {start}, {end})");
        let (all, _) = run_metrics(&store, &text, intervals, &Limits::default()).unwrap();
        let found = all.iter().filter(|one| fields.contains(&&*one.labels[1].0)).flat_map(|one| {
            one.samples.iter().map(|(time, count)| ((format!("{:?}", one.labels), *time), *count))
        });
        assert_eq!(BTreeMap::from_iter(found.filter(|(_, count)| *count > 0.0)), expected, "{text}");
        both_sides += usize::from(
            ["selection", "baseline"].iter().all(|side| expected.keys().any(|key| key.0.contains(side))),
        );
    }
    assert!(both_sides > 15, "only {both_sides} results have both sides");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frequent_value_among_unique_ones_is_counted_exactly() {
    let random = &Random::from_seed(7);
    let stream = stream(random, KEYS);
    let row = |n: u64| {
        let name =
            if n == 1 || (n > 6000 && n.is_multiple_of(50)) { "z".into() } else { n.to_string().into() };
        let span = Span {
            trace_id: u128::from(n).to_be_bytes(),
            name,
            start_time_unix_nano: START + n,
            ..Span::default()
        };
        SpanRow { stream: stream.clone(), span }
    };
    let store = TestStore::empty().await;
    store.append(RequestId(1), [(Shard(0), Rows::Traces((1..=9000).map(row).collect()))]).await;
    let intervals = Intervals::one(START..START + SECOND);
    let (all, _) = run_metrics(&store, "{} | compare({ false }, 1)", intervals, &Limits::default()).unwrap();
    let found = all.iter().filter(|one| one.labels[1].0 == "name").map(|one| {
        let [side, value] =
            [0, 1].map(|label| oteld_query_foundation::text::value_text(&one.labels[label].1));
        format!("{side} {value} {}", one.samples[&(START + SECOND)])
    });
    assert_eq!(
        Vec::from_iter(found),
        ["baseline z 61", "baseline_total nil 9000", "__too_many_values__ nil 0"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn ranking_while_merging_equals_ranking_the_series() {
    let (_, store) = dataset(&Random::from_seed(5)).await;
    let intervals = Intervals::aligned(START..START + 100 * SECOND, 7 * SECOND, 100).unwrap();
    let run_with = |text: &str, intervals, limits: &Limits| {
        run_metrics(&store, text, intervals, limits).map(|(series, _)| series)
    };
    let limits = Limits::default();
    let run = |text: &str, limits| run_with(text, intervals, limits);
    for function in
        ["rate()", "count_over_time()", "avg_over_time(duration)", "quantile_over_time(duration, 0.9)"]
    {
        for stage in ["topk(1)", "topk(3)", "bottomk(2)", "topk(99) | bottomk(1)"] {
            let series = format!("{{}} | {function} by (name, span.a)");
            let expected = run(&format!("{series} >= 0 | {stage}"), &limits).unwrap();
            assert!(!expected.is_empty());
            assert_eq!(run(&format!("{series} | {stage}"), &limits).unwrap(), expected, "{series} | {stage}");
        }
    }

    let limits = Limits { series_max: 1, ..Limits::default() };
    let count =
        |text| run_with(text, Intervals::one(START..START + 100 * SECOND), &limits).map(|all| all.len());
    assert!(count("{} | rate() by (name, span.a)").is_err());
    assert_eq!(count("{} | rate() by (name, span.a) | topk(1)").unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_returned_samples_count_towards_the_limit() {
    let (_, store) = dataset(&Random::from_seed(5)).await;
    let intervals = Intervals::aligned(START..START + 1000 * SECOND, SECOND, 2000).unwrap();
    for function in [
        "rate()",
        "histogram_over_time(duration)",
        "max_over_time(duration)",
        "quantile_over_time(duration, 0.9, 0.5)",
    ] {
        let text = format!("{{}} | {function} by (name)");
        let run =
            |samples_max| run_metrics(&store, &text, intervals, &Limits { samples_max, ..Limits::default() });
        let samples: usize = run(usize::MAX).unwrap().0.iter().map(|series| series.samples.len()).sum();
        assert!(run(samples).is_ok(), "{text}");
        assert!(run(samples - 1).is_err(), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slices_do_not_change_the_series() {
    const METRICS: &[(&str, &str)] = &[
        (
            "function",
            "rate(); count_over_time(); count_over_time(); max_over_time(duration); histogram_over_time(duration);
            quantile_over_time(duration, 0.9); quantile_over_time(duration, 0.9, 0.5)",
        ),
        ("by", "; by (name); by ($attribute); by (name, $attribute)"),
        ("stage", "; | topk(1); | topk(3); | topk(20); | bottomk(2); < 2; | topk(9) | bottomk(1)"),
        ("series", "$set | $function $by $stage; {} | $function $by $stage"),
        ("metrics", "$series; $series; $series; ($series) + ($series); ({} | rate() by (name) $stage) / ({} | rate() by (name))"),
    ];
    let random = &Random::from_seed(8);
    let (_, store) = dataset(random).await;
    let mut sliced = 0;
    for _ in 0..200 {
        let text = expand(random, &[GRAMMAR, METRICS].concat(), "$metrics");
        let intervals =
            Intervals::aligned(random_time(random), pick(random, &[3, 10]) * SECOND, 100).unwrap();
        let (expected, whole) = run_metrics(&store, &text, intervals, &Limits::default()).unwrap();
        assert!(whole <= 2, "{text} has at most two aggregations, but took {whole} requests");
        let limits = Limits { memory_bytes_max: 1 << random.in_range(12..18), ..Limits::default() };
        let (found, requests) = run_metrics(&store, &text, intervals, &limits).unwrap();
        assert_eq!(found, expected, "{text}");
        sliced += usize::from(requests > whole);
    }
    assert!(sliced > 50, "only {sliced} queries were sliced");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_for_rare_text_reads_only_its_page() {
    const PAGE_SPANS: u64 = 2000;
    let random = &Random::from_seed(3);
    let stream = stream(random, KEYS);
    let event = |name: &str, key, value: &str| {
        let attributes = [(key, value)].into_iter().collect();
        vec![SpanEvent { name: name.into(), attributes, ..SpanEvent::default() }]
    };
    let with_attribute =
        |value: AnyValue| Span { attributes: [("a", value)].into_iter().collect(), ..Span::default() };
    let text = "The Quetzalcoatl flew";
    let places = [
        ("name", Span { name: text.into(), ..Span::default() }),
        ("statusMessage", Span { status_message: text.into(), ..Span::default() }),
        ("event:name", Span { events: event(text, "a", "x"), ..Span::default() }),
        ("event.a", Span { events: event("x", "a", text), ..Span::default() }),
        ("span.a", with_attribute(text.into())),
        (".a", with_attribute(AnyValue::Array(vec![AnyValue::Int(1), text.into()]))),
        ("span.a.b", with_attribute(AnyValue::KeyValues([("b", text)].into_iter().collect()))),
    ];
    for (field, rare) in places {
        let row = |number: u64| {
            let span = Span {
                trace_id: random.next_u128().to_be_bytes(),
                span_id: random.next_u64().to_be_bytes(),
                start_time_unix_nano: START + number,
                end_time_unix_nano: START + SECOND,
                ..if number == 0 { rare.clone() } else { with_attribute("common".into()) }
            };
            SpanRow { stream: stream.clone(), span }
        };
        let rows = Vec::from_iter((0..8 * PAGE_SPANS).map(row));
        let pages = rows.chunks(PAGE_SPANS as usize).map(|rows| Rows::Traces(rows.to_vec()));
        let store = TestStore::open(None).await;
        store.append(RequestId(1), Vec::from_iter((0..).map(Shard).zip(pages))).await;
        store.store.flush().await.unwrap();
        for condition in [r#"contains("quetzalc")"#.to_owned(), format!(r#"{field} =~ ".*Quetzalcoatl.*""#)] {
            let budget = ScanBudget::unlimited();
            let request = SearchRequest {
                query: parse(&format!("{{ {condition} }}"), 9999).unwrap(),
                time_unix_nano: START..START + SECOND,
                trace_duration_nanos: (0, u64::MAX),
                limit: 5,
                spans_per_trace: 1,
            };
            let reply = search::merge(
                store.on_leaves(&budget, |context| search::leaf(context, &request).unwrap()),
                5,
            );
            let found = Vec::from_iter(reply.traces.iter().map(|trace| trace.trace_id));
            assert_eq!(found, [rows[0].span.trace_id], "{field}: {condition}");
            let pages = budget.profile().count(Counter::PagesRead);
            assert!(pages < 4, "{field}: {condition}: {pages} pages");
        }
    }
}
