//! Tests of skip indexes: they never hide a matching row, they avoid reads, and their corruption is detected.

use std::ops::Range;
use std::path::{Path, PathBuf};

use oteld_columnar::model::{AnyValue, Attributes, Rows, Signal, value_text};
use oteld_columnar::scan::{
    Counter, Deduplication, Flow, KeyPattern, Listing, Predicate, Scan, ScanBudget, ScanError, ScanMetadata,
    ScanRequest, SubstringFilter, ValueTest,
};
use oteld_env::{Disk, Random};
use oteld_store::Store;
use oteld_store::segment::SegmentFile;

use crate::dataset::{self, Bodies, Row, pick, substring};
use crate::reads::{self, scope};
use crate::recorder::Recorder;
use crate::world::World;

const ROWS: usize = 3000;

/// Creates a store with one segment that is large enough for skip indexes.
async fn filled(world: &mut World, signal: Signal, bodies: Bodies) -> (Store, Vec<Row>) {
    let store = world.open().await;
    let request = dataset::request(&world.random, signal, ROWS, bodies);
    world.append(&store, &request).await;
    store.flush().await.unwrap();
    (store, Row::of_request(&request))
}

/// Returns the path of the only segment and the byte range of its skip indexes.
fn index_range(world: &World) -> (PathBuf, Range<u64>) {
    const HEADER_BYTES: u64 = 8;
    let path = world.disk.list(Path::new("/data/segments")).unwrap().pop().unwrap();
    let file = SegmentFile::open(world.env().disk, &path).unwrap();
    let start = HEADER_BYTES + file.pages().iter().map(|page| page.bytes).sum::<u64>();
    let (_, len) =
        file.size_breakdown().into_iter().find(|(name, _)| name == "skip indexes").unwrap_or_default();
    (path, start..start + len)
}

/// Returns the event times of the rows in the pages that `predicate` does not prune.
fn times(
    store: &Store,
    signal: Signal,
    predicate: &Predicate<'_>,
    budget: &ScanBudget,
) -> Result<Vec<u64>, ScanError> {
    let scope = scope();
    let mut times = Vec::new();
    let request =
        ScanRequest { deduplication: Deduplication::Off, ..reads::request(signal, &scope, predicate) };
    store.pin().scan(&request, budget, &mut |batch| {
        times.extend(batch.times()?);
        Ok(Flow::Continue)
    })?;
    Ok(times)
}

fn equals<'a>(key: &'a str, value: &'a str) -> Predicate<'a> {
    Predicate::Attribute(KeyPattern::exact(key), ValueTest::Equals(value))
}

pub(crate) fn body_contains(text: String) -> Predicate<'static> {
    Predicate::Body(SubstringFilter::ContainsAnyCase(text))
}

/// Returns `value`, and the values in it at any depth.
fn nested_values(value: &AnyValue) -> Vec<&AnyValue> {
    let inner: Vec<_> = match value {
        AnyValue::Array(values) => values.iter().flat_map(nested_values).collect(),
        AnyValue::KeyValues(pairs) => pairs.iter().flat_map(|(_, value)| nested_values(value)).collect(),
        _ => Vec::new(),
    };
    [vec![value], inner].concat()
}

/// Returns a filter that `text` passes.
fn part_of(random: &Random, text: &str) -> SubstringFilter {
    let case = pick(random, &[str::to_owned, str::to_ascii_lowercase, str::to_ascii_uppercase]);
    SubstringFilter::ContainsAnyCase(case(&substring(random, text)))
}

/// Calls `visit` with tests that `value` passes.
fn each_test(value: &AnyValue, random: &Random, mut visit: impl FnMut(ValueTest<'_>)) {
    let number = match value {
        AnyValue::Int(value) => *value as f64,
        AnyValue::Double(value) if !value.is_nan() => *value,
        _ => -7.0,
    };
    visit(ValueTest::Exists);
    visit(ValueTest::Equals(&value_text(value)));
    visit(ValueTest::Matches(part_of(random, &value_text(value))));
    visit(ValueTest::Range(number..=number));
    if let AnyValue::Array(elements) = value {
        elements.iter().for_each(|element| visit(ValueTest::Equals(&value_text(element))));
    }
}

/// Calls `visit` with a search for each string and number in `attributes`.
fn each_search(attributes: &Attributes, random: &Random, visit: &dyn Fn(Predicate<'_>)) {
    for value in attributes.iter().flat_map(|(_, value)| nested_values(value)) {
        match value {
            AnyValue::String(_) | AnyValue::Bytes(_) => {
                visit(Predicate::Text(part_of(random, &value_text(value))))
            }
            AnyValue::Int(number) => visit(Predicate::Number(*number as f64)),
            AnyValue::Double(number) => visit(Predicate::Number(*number)),
            _ => {}
        }
    }
}

/// Calls `visit` with the narrowest predicates of each kind that `row` satisfies.
fn each_predicate(row: &Row, random: &Random, visit: &dyn Fn(Predicate<'_>)) {
    visit(Predicate::stream("of the row", |stream| stream.id == row.stream().id));
    let others = (0..*pick(random, &[0, 0, 3, 600])).map(|_| random.next_u128().to_be_bytes());
    visit(Predicate::TraceIds(others.chain([row.trace_id()]).collect()));
    for (key, value) in row.attributes().iter() {
        let by_prefix =
            KeyPattern { name: &key[..key.len().min(1)], matches: |key, name| key.starts_with(name) };
        let key = *pick(random, &[KeyPattern::exact(key), by_prefix]);
        each_test(value, random, |test| visit(Predicate::Attribute(key, test)));
    }
    each_search(row.attributes(), random, visit);
    match row {
        Row::Log(row) => {
            visit(Predicate::Text(part_of(random, &row.record.event_name)));
            visit(Predicate::Level(row.record.severity_number..=row.record.severity_number));
            let line = &value_text(&row.record.body);
            for case in [str::to_owned, str::to_ascii_lowercase, str::to_ascii_uppercase].repeat(3) {
                visit(body_contains(case(&substring(random, line))));
            }
            visit(Predicate::ParsedValue(&substring(random, line)));
        }
        Row::Span(row) => {
            let nanos = reads::duration(&row.span) as f64;
            visit(Predicate::Duration(nanos..=nanos));
            visit(Predicate::Text(part_of(random, &row.span.name)));
            visit(Predicate::Text(part_of(random, &row.span.status_message)));
            for event in &row.span.events {
                visit(Predicate::Text(part_of(random, &event.name)));
                each_search(&event.attributes, random, visit);
            }
            visit(Predicate::Level(row.span.status_code..=row.span.status_code));
            for (key, value) in row.span.events.iter().flat_map(|event| event.attributes.iter()) {
                each_test(value, random, |test| {
                    visit(Predicate::EventAttribute(KeyPattern::exact(key), test))
                });
            }
        }
    }
}

#[tokio::test]
async fn a_page_with_a_matching_row_is_never_pruned() {
    let cases = [
        (Signal::Logs, Bodies::Templated),
        (Signal::Logs, Bodies::Plain),
        (Signal::Logs, Bodies::Mixed),
        (Signal::Traces, Bodies::Mixed),
    ];
    // Odd seeds enable the segment metadata cache.
    for ((signal, bodies), seed) in cases.into_iter().zip((1..).step_by(2)) {
        let mut world = dataset::world(seed);
        let (store, rows) = filled(&mut world, signal, bodies).await;
        let random = &world.random;
        let budget = ScanBudget::unlimited();
        for row in rows.iter().step_by(17) {
            each_predicate(row, random, &|predicate| {
                let predicate = match random.in_range(0..4) {
                    0 => Predicate::any([equals("session", "absent"), predicate, Predicate::Level(99..=99)]),
                    1 => Predicate::all([Predicate::TraceIds([row.trace_id()].into()), predicate]),
                    _ => predicate,
                };
                assert!(
                    times(&store, signal, &predicate, &budget).unwrap().contains(&row.time()),
                    "{predicate}"
                );
            });
        }
        assert!(budget.profile().count(Counter::IndexBytes) > 0);
    }
}

#[tokio::test]
async fn pages_without_a_value_are_pruned() {
    for signal in [Signal::Logs, Signal::Traces] {
        let mut world = dataset::world(1);
        let (store, rows) = filled(&mut world, signal, Bodies::Templated).await;
        let mut cases = vec![
            (Predicate::True, 3),
            (Predicate::any([]), 0),
            (Predicate::stream("none", |_| false), 0),
            (Predicate::Level(30..=40), 0),
            (Predicate::TraceIds([[0x77; 16]].into()), 0),
            (Predicate::Attribute(KeyPattern::exact("absent"), ValueTest::Exists), 0),
            (Predicate::Attribute(KeyPattern::exact("ratio"), ValueTest::Range(1.5..=9.0)), 1),
            (equals("session", rows[0].attributes().get_str("session").unwrap()), 1),
            (equals("cached", "maybe"), 0),
            (Predicate::Text(SubstringFilter::Contains("xylophonist".into())), 0),
            (Predicate::any([equals("status", "101"), equals("status", "201")]), 2),
            (Predicate::all([equals("status", "101"), equals("status", "201")]), 0),
        ];
        match signal {
            Signal::Logs => cases.extend(
                ["deadlock", "見つかりません", "5f3a9c0e71b2d4486a"]
                    .map(|text| (body_contains(text.into()), 0)),
            ),
            _ => cases.push((Predicate::Duration(2000.0..=3000.0), 1)),
        }
        // Filters have false positives, so only their rate is checked.
        let budget = ScanBudget::unlimited();
        for value in (0..1000).map(|number| number.to_string()) {
            let of_events =
                Predicate::EventAttribute(KeyPattern::exact("session"), ValueTest::Equals(&value));
            times(&store, signal, &Predicate::any([equals("session", &value), of_events]), &budget).unwrap();
        }
        let read = budget.profile().count(Counter::PagesRead);
        assert!(read < 30, "{read} of 3000 pages");
        for (predicate, read) in cases {
            let budget = ScanBudget::unlimited();
            times(&store, signal, &predicate, &budget).unwrap();
            let counts = [Counter::PagesRead, Counter::PagesPruned, Counter::SegmentsPruned]
                .map(|counter| budget.profile().count(counter));
            // The trace filter prunes a segment before its pages are known.
            let pages =
                if signal == Signal::Traces && matches!(predicate, Predicate::TraceIds(_)) { 0 } else { 3 };
            assert_eq!(counts, [read, pages - read, u64::from(read == 0)], "{signal:?}: {predicate}");
        }
    }
}

#[tokio::test]
async fn a_corrupt_index_fails_the_scan_and_the_verification() {
    for (signal, percent) in
        [Signal::Logs, Signal::Traces].into_iter().flat_map(|signal| [0, 50, 100].map(|at| (signal, at)))
    {
        let mut world = dataset::world(1);
        let (store, rows) = filled(&mut world, signal, Bodies::Templated).await;
        let (path, index) = index_range(&world);
        world.disk.flip_bit(&path, index.start + (index.end - 1 - index.start) * percent / 100, 2).unwrap();
        assert!(SegmentFile::open(world.env().disk, &path).unwrap().verify().is_err());
        let budget = ScanBudget::unlimited();
        let listed = store.pin().span_dictionary(&scope(), &budget, &Listing::SpanKeys);
        let error = listed.err().or_else(|| {
            rows.iter().find_map(|row| {
                let mut parts = vec![equals("session", row.attributes().get_str("session").unwrap())];
                if let Row::Log(row) = row
                    && let AnyValue::String(line) = &row.record.body
                {
                    parts.push(body_contains(line.to_string()));
                }
                times(&store, signal, &Predicate::all(parts), &budget)
                    .map(|times| assert!(times.contains(&row.time())))
                    .err()
            })
        });
        assert!(matches!(error, Some(ScanError::Corrupt { .. })), "{signal:?} at {percent}%: {error:?}");
        assert!(store.lost().is_some());
    }
}

#[tokio::test]
async fn a_count_over_whole_pages_reads_none() {
    let mut world = dataset::world(4);
    let store = world.open().await;
    world.append(&store, &dataset::request(&world.random, Signal::Logs, 90, Bodies::Mixed)).await;
    store.flush().await.unwrap();
    // Any read of a column now fails.
    let (path, index) = index_range(&world);
    world.disk.open(&path, false).unwrap().write_all_at(8, &vec![0; index.start as usize - 8]).unwrap();
    let budget = ScanBudget::unlimited();
    let mut count = 0;
    store
        .pin()
        .scan(&reads::request(Signal::Logs, &scope(), &Predicate::True), &budget, &mut |batch| {
            assert!(batch.time_bounds().is_some());
            count += batch.streams()?.indices.len();
            Ok(Flow::Continue)
        })
        .unwrap();
    assert_eq!(count, 90);
    assert!(times(&store, Signal::Logs, &Predicate::True, &budget).is_err());
}

#[tokio::test]
async fn the_pages_of_a_pruned_tiered_segment_are_not_fetched() {
    for signal in [Signal::Logs, Signal::Traces] {
        let mut world = dataset::world(2);
        let objects = Recorder::attach(&mut world);
        let (store, _) = filled(&mut world, signal, Bodies::Templated).await;
        let request = dataset::request(&world.random, signal, ROWS, Bodies::Templated);
        world.append(&store, &request).await;
        store.flush().await.unwrap();
        store.set_cluster_id(7).await.unwrap();
        crate::tiering::tier(&store).await;
        let fetch = |predicate: &Predicate<'_>| {
            objects.take();
            let scope = scope();
            let mut rows = 0;
            store
                .pin()
                .scan(&reads::request(signal, &scope, predicate), &ScanBudget::unlimited(), &mut |batch| {
                    rows += batch.times()?.len();
                    Ok(Flow::Continue)
                })
                .unwrap();
            (rows, objects.take().bytes)
        };
        let total = store.status().tiered_bytes;
        let mut cases = vec![
            (equals("status", "999"), 0),
            (equals("session", "absent"), total / 1000),
            (Predicate::TraceIds([[0x77; 16]].into()), if signal == Signal::Logs { total / 1000 } else { 0 }),
            (Predicate::all([Predicate::stream("all", |_| true), equals("session", "absent")]), total / 10),
            (Predicate::stream("none", |_| false), total / 10),
        ];
        cases.extend((signal == Signal::Logs).then(|| (body_contains("deadlock".into()), total / 1000)));
        for (predicate, bytes_max) in cases {
            let (rows, bytes) = fetch(&predicate);
            assert!(rows == 0 && bytes <= bytes_max, "{predicate}: {rows} rows, {bytes} of {total} bytes");
        }
        let (rows, bytes) =
            fetch(&equals("session", Row::of_request(&request)[0].attributes().get_str("session").unwrap()));
        assert!(rows > 0 && bytes > total / 1000);
    }
}

#[tokio::test]
async fn a_lookup_of_an_absent_trace_loads_no_directory() {
    let mut world = dataset::world(2);
    let (store, _) = filled(&mut world, Signal::Traces, Bodies::Templated).await;
    store.close().await;
    let store = world.open().await;
    // Only the trace filter can answer from now on.
    let (path, _) = index_range(&world);
    let mut bytes = world.disk.read(&path).unwrap();
    let in_directory = bytes.len() - 50;
    bytes[in_directory] ^= 1;
    world.disk.replace(&path, &bytes).unwrap();

    let scan = |predicate| times(&store, Signal::Traces, &predicate, &ScanBudget::unlimited());
    assert!(scan(Predicate::TraceIds([[0x77; 16], [0x78; 16]].into())).unwrap().is_empty());
    scan(Predicate::True).unwrap_err();
}

#[tokio::test]
async fn pages_with_structured_bodies_are_pruned_by_their_text() {
    let mut world = dataset::world(1);
    let store = world.open().await;
    let mut request = dataset::request(&world.random, Signal::Logs, ROWS, Bodies::Templated);
    for (shard, rows) in &mut request.parts {
        let Rows::Logs(rows) = rows else { unreachable!() };
        let city = if shard.0 == 0 { "zugzwang\nquaint" } else { "elsewhere" };
        rows[0].record.body = AnyValue::KeyValues([("city", city)].into_iter().collect());
    }
    world.append(&store, &request).await;
    store.flush().await.unwrap();
    let pin = store.pin();
    let scope = scope();
    for (needle, expected) in [("xylophones", 0), (r#"{"city":"zugzwang\nquaint"}"#, 1)] {
        let predicate = body_contains(needle.into());
        let mut pages = 0;
        pin.scan(&ScanRequest::new(Signal::Logs, &scope, &predicate), &ScanBudget::unlimited(), &mut |_| {
            pages += 1;
            Ok(Flow::Continue)
        })
        .unwrap();
        assert_eq!(pages, expected, "{needle}");
    }
}
