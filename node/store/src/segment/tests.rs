//! Tests that segments round-trip and that corrupt input is rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use memchr::memmem::Finder;
use oteld_columnar::column::canonical::row_bytes;
use oteld_columnar::column::search::TextFilter;
use oteld_columnar::column::{Effort, Selection};
use oteld_columnar::entities::{Entities, StreamSet};
use oteld_columnar::model::sample::Sample;
use oteld_columnar::model::{
    Attributes, Exemplar, Histogram, LogRecord, Metric, MetricKind, Point, PointValue, RequestId, Resource,
    Rows, Scope, Series, SeriesId, Span, SpanEvent, SpanLink, Temporality, weight,
};
use oteld_columnar::page::{
    self, ColumnBatch, Field, OpenPage, PageColumns, PointFilter, PointProjection, Projection, RecordRef,
};
use oteld_columnar::series::{Remapping, SeriesTable};
use oteld_env::Random;
use proptest::prelude::*;

use super::series_index::StoredSeries;
use super::*;
use crate::segment::open::{OpenSegment, SegmentContext};
use disk::OneFile;

mod chunks;
mod disk;
pub(super) mod memory;

const WINDOW: Window = Window(250_000);

/// Rows by shard, tenant and key.
type Sorted = BTreeMap<(Shard, Tenant, RowKey), SegmentRow>;

fn rows_of(seed: u64, signal: Signal, groups: &[usize]) -> Sorted {
    let random = Random::from_seed(seed);
    let mut sorted = Sorted::new();
    for (number, size) in groups.iter().enumerate() {
        let tenant = Tenant::new(["default", "other"][number % 2]);
        let time_unix_nano = WINDOW.start_unix_nano()..WINDOW.end_unix_nano();
        let request = RequestId(random.next_u128());
        let sample = Sample { tenant: tenant.clone(), time_unix_nano, request };
        for row in SegmentRow::all(sample.rows(&random, signal, *size)) {
            sorted.insert((Shard(number as u32 / 2), tenant.clone(), RowKey::of(&row)), row);
        }
    }
    sorted
}

fn weight(row: &SegmentRow) -> usize {
    match row {
        SegmentRow::Metric(row) => weight::of_point(&row.point.value, &row.point.exemplars),
        SegmentRow::Log(row) => weight::of_record(&row.record),
        SegmentRow::Span(row) => weight::of_span(&row.span),
    }
}

fn bits(row: &SegmentRow) -> Vec<u8> {
    row_bytes(row)
}

/// Writes a segment from materialized rows.
struct RowWriter {
    segment: SegmentWriter,
    series: SeriesTable,
    remapping: Remapping,
}

impl RowWriter {
    fn push(
        &mut self,
        shard: Shard,
        tenant: &Tenant,
        row: impl Into<SegmentRow>,
    ) -> Result<(), SegmentError> {
        let row = row.into();
        let key = RowKey::of(&row);
        let rows = match row {
            SegmentRow::Metric(row) => {
                let entry = self.series.insert(&row.series);
                let mut chunk = SeriesChunk { ends: vec![1], ..SeriesChunk::default() };
                chunk.series.push(self.series.get(entry));
                chunk.points.push(row.point);
                let dictionary = self.series.dictionary();
                return self.segment.push_series(shard, tenant, dictionary, &mut self.remapping, &mut chunk);
            }
            SegmentRow::Log(row) => Rows::Logs(vec![row]),
            SegmentRow::Span(row) => Rows::Traces(vec![row]),
        };
        self.segment.push_record(shard, tenant, key, RecordRef::of_row(&rows))
    }
}

/// A segment file in memory.
struct Fixture {
    disk: Arc<OneFile>,
    is_compressed: bool,
}

impl Fixture {
    fn new() -> Self {
        Fixture { disk: Arc::new(OneFile::default()), is_compressed: false }
    }

    fn create(&self, signal: Signal, window: Window) -> RowWriter {
        let segment = SegmentWriter::create(&*self.disk, Path::new("segment"), signal, window).unwrap();
        RowWriter { segment, series: SeriesTable::default(), remapping: Remapping::default() }
    }

    fn write(&self, signal: Signal, rows: &Sorted, ids: &[AppliedId]) -> SegmentInfo {
        let mut writer = self.create(signal, WINDOW);
        if self.is_compressed {
            writer.segment.enable_compression();
        }
        for ((shard, tenant, _), row) in rows {
            writer.push(*shard, tenant, row.clone()).unwrap();
        }
        writer.segment.finish(ids).unwrap()
    }

    fn open(&self) -> Result<Segment, SegmentError> {
        Segment::open(self.disk.clone(), Path::new("segment"))
    }

    fn bytes(&self) -> Vec<u8> {
        self.disk.0.lock().clone()
    }

    fn replace(&self, bytes: &[u8]) {
        *self.disk.0.lock() = bytes.to_vec();
    }
}

fn ids(seed: u64, count: usize) -> Vec<AppliedId> {
    let random = Random::from_seed(seed);
    let id = |_| {
        let shards: BTreeSet<Shard> =
            (0..random.in_range(1..5)).map(|_| Shard(random.in_range(0..64) as u32)).collect();
        AppliedId {
            request: RequestId(random.next_u128()),
            digest: random.next_u64(),
            shards: shards.into_iter().collect(),
        }
    };
    let mut ids: Vec<AppliedId> = (0..count).map(id).collect();
    ids.sort();
    ids
}

/// Materializes the visible rows of a page of any signal.
fn read_rows(segment: &Segment, page: OpenPage<'_>) -> Result<Vec<SegmentRow>, FormatError> {
    if page.signal != Signal::Metrics {
        return page.read(&page.rows, &Projection::ALL).map(SegmentRow::all);
    }
    let mut reader = segment.series_reader();
    let (references, points) = page.points(reader.len())?;
    let dictionary = reader.dictionary();
    let rows = references.into_iter().zip(points.into_points()).map(|(entry, point)| {
        let series = Arc::new(dictionary.series(reader.series(entry as u32).unwrap()));
        SegmentRow::Metric(MetricRow { series, point })
    });
    Ok(rows.collect())
}

fn assert_holds(segment: &Segment, rows: &Sorted) {
    assert_eq!(segment.size_breakdown().iter().map(|(_, bytes)| bytes).sum::<u64>(), segment.info().bytes);
    assert_eq!(segment.info().rows as usize, rows.len());
    let mut found = Vec::new();
    for (index, page) in segment.pages().iter().enumerate() {
        let group = &segment.groups()[page.group];
        assert!(group.pages.contains(&index));
        let rows = SegmentRow::all(segment.page(index).unwrap());
        assert_eq!(rows.len() as u64, page.rows);
        let some = Selection::patchy(rows.len());
        let read = segment.read_page(&*segment.file().unwrap(), index).unwrap();
        let found_alone = read_rows(segment, OpenPage { rows: some.clone(), ..read }).unwrap();
        let expected: Vec<_> = some.take(rows.iter().map(bits).collect());
        assert_eq!(found_alone.iter().map(bits).collect::<Vec<_>>(), expected);
        assert!(rows.is_sorted_by_key(RowKey::of));
        for row in rows {
            let key = RowKey::of(&row);
            assert!(page.ids.contains(&key.id) && page.time_unix_nano.contains(&key.time_unix_nano));
            found.push(((group.shard, group.tenant.clone(), key), bits(&row)));
        }
    }
    if segment.info().signal == Signal::Traces && segment.is_compressed() {
        let groups =
            found.chunk_by_mut(|((a, a_tenant, _), _), ((b, b_tenant, _), _)| (a, a_tenant) == (b, b_tenant));
        groups.for_each(<[_]>::sort);
    }
    let expected: Vec<_> = rows.iter().map(|(key, row)| (key.clone(), bits(row))).collect();
    assert_eq!(found, expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn every_field_of_every_row_round_trips(seed: u64, groups in proptest::collection::vec(0_usize..60, 0..6)) {
        for (signal, is_compressed) in Signal::ALL.into_iter().flat_map(|signal| [(signal, false), (signal, true)]) {
            let fixture = Fixture { is_compressed, ..Fixture::new() };
            let rows = rows_of(seed, signal, &groups);
            let ids = ids(seed, groups.len() * 5);
            let info = fixture.write(signal, &rows, &ids);
            let segment = fixture.open().unwrap();
            assert_holds(&segment, &rows);
            prop_assert_eq!(segment.info(), &info);
            prop_assert_eq!(info.bytes as usize, fixture.bytes().len());
            prop_assert_eq!(segment.ids().unwrap(), ids);
            segment.verify().unwrap();
        }
    }

    /// Decoding must not panic on malformed pages: an attacker or a bug can produce valid checksums.
    #[test]
    fn page_decoding_never_panics(seed: u64, flips in 1_usize..4) {
        let random = Random::from_seed(seed);
        let efforts = [Effort::Fast, Effort::Smallest, Effort::Compressed];
        for (signal, effort) in Signal::ALL.into_iter().flat_map(|signal| efforts.map(|effort| (signal, effort))) {
            let rows: Vec<_> = rows_of(seed, signal, &[40]).into_values().collect();
            let mut entities = Entities::default();
            let mut series = SeriesTable::default();
            let mut streams = StreamSet::default();
            let mut page_rows = Rows::new(signal);
            let names: Vec<u32> = rows.into_iter().map(|row| match (&mut page_rows, row) {
                (Rows::Metrics(rows), SegmentRow::Metric(row)) => {
                    rows.push(row.clone());
                    series.insert(&row.series)
                }
                (Rows::Logs(rows), SegmentRow::Log(row)) => {
                    rows.push(row.clone());
                    streams.index(&row.stream, &mut entities)
                }
                (Rows::Traces(rows), SegmentRow::Span(row)) => {
                    rows.push(row.clone());
                    streams.index(&row.stream, &mut entities)
                }
                _ => unreachable!(),
            }).collect();
            let streams: Vec<_> = streams.items.into_iter().map(|(stream, _)| stream).collect();
            let mut bytes = Vec::new();
            page::encode(&mut bytes, effort, &page_rows, &names);
            for _ in 0..50 {
                let mut hostile = bytes.clone();
                for _ in 0..flips {
                    let at = random.in_range(0..hostile.len() as u64) as usize;
                    hostile[at] = random.next_u64() as u8;
                }
                let rows = Selection::all(names.len());
                let page = OpenPage { columns: PageColumns::Loaded((&hostile).into()), signal, summary: None, runs: None, times: None, streams: &streams, stream_index: None, rows };
                let _ = page.read(&page.rows, &Projection::ALL);
                let _ = page.points(series.len());
                let _ = page.series_within(series.len(), &(0..u64::MAX));
                read_columns(page);
                let _ = StoredSeries::decode(&hostile, names.len(), 0..1000);
                let _ = definitions::decode(&hostile, names.len());
                let _ = ids::decode(&hostile, names.len() as u64, |_| true);
            }
        }
    }
}

/// Exercises every page read path that works on columns without materializing rows.
fn read_columns(page: OpenPage<'_>) {
    let signal = page.signal;
    if signal == Signal::Metrics {
        for projection in [PointProjection::Count, PointProjection::All] {
            let filter = PointFilter { time_unix_nano: 0..u64::MAX, projection };
            for ranges in &[vec![(0..page.rows.count(), 0)], vec![(3..7, 0), (9..30, 1)]] {
                if let Ok((_, samples)) = page.samples(ranges, &filter) {
                    samples.into_columns();
                }
            }
        }
    }
    let needle = Finder::new("e");
    let line = TextFilter { needle: Some(&needle), needle_decides: false, matches: &|text| text.len() > 3 };
    let _ = ColumnBatch::of_page(page, |batch| {
        let mask: Vec<bool> = (0..batch.len()).map(|row| row % 3 > 0).collect();
        for batch in [batch.subset(&mask), batch] {
            let _ = (batch.times(), batch.references(), batch.streams());
            let mut vectors = match signal {
                Signal::Metrics => continue,
                Signal::Logs => {
                    let _ = (batch.search_bodies(line), batch.body_lengths(), batch.record_keys());
                    vec![batch.bodies(), batch.field(Field::SeverityNumber), batch.field(Field::SeverityText)]
                }
                Signal::Traces => {
                    let _ =
                        (batch.durations(), batch.parent_ids(), batch.are_roots(), batch.page_trace_ids());
                    vec![batch.field(Field::SpanName), batch.field(Field::Kind)]
                }
            };
            let _ = (batch.trace_ids(), batch.span_ids(), batch.attribute_keys());
            vectors.push(batch.attribute("a"));
            for vector in vectors.into_iter().flatten() {
                assert_eq!(vector.map(|value| value.is_some()).len(), batch.len());
            }
        }
        Ok::<_, FormatError>(())
    });
}

#[test]
fn any_flipped_byte_is_detected() {
    let fixture = Fixture::new();
    for signal in Signal::ALL {
        let rows = rows_of(7, signal, &[2, 1]);
        fixture.write(signal, &rows, &ids(7, 2));
        let good = fixture.bytes();
        for at in 0..good.len() {
            let mut corrupt = good.clone();
            corrupt[at] ^= 1 << (at % 8);
            fixture.replace(&corrupt);
            let found = match fixture.open() {
                Err(_) => true,
                Ok(segment) => {
                    let pages = (0..segment.pages().len()).any(|page| segment.page(page).is_err());
                    let indexes = has_corrupt_postings(&segment) || has_corrupt_trace_filter(&segment);
                    segment.verify().is_err() && (pages || indexes || segment.ids().is_err())
                }
            };
            assert!(found, "byte {at} of {} of {signal:?}", good.len());
        }
    }
}

/// The filter must have one block.
fn has_corrupt_trace_filter(segment: &Segment) -> bool {
    segment.trace_filter().is_some_and(|(offset, filter)| {
        filter.possible(&segment.read_file(offset, filter.bytes()).unwrap(), &[]).is_err()
    })
}

fn has_corrupt_postings(segment: &Segment) -> bool {
    if segment.info().signal != Signal::Metrics {
        return false;
    }
    let mut reader = segment.series_reader();
    reader.dictionary().posting_keys().any(|key| reader.postings(key).is_err())
}

/// Returns a small in-memory log segment.
pub(super) fn any_file() -> Arc<SegmentFile> {
    let fixture = Fixture::new();
    fixture.write(Signal::Logs, &rows_of(1, Signal::Logs, &[3]), &[]);
    Arc::new(SegmentFile::open(fixture.disk, Path::new("segment")).unwrap())
}

/// Reads the first page with lazily loaded columns. Returns its rows and any recorded data loss.
fn read_lazily(fixture: &Fixture) -> (Result<Vec<SegmentRow>, FormatError>, Option<String>) {
    let meta = SegmentMeta::new(1, 0, fixture.open().unwrap().info().clone(), 0);
    let home = SegmentContext::new(fixture.disk.clone(), 0, None);
    let loss = home.loss.clone();
    let segment = OpenSegment::new(meta, "segment".into(), home);
    let segment = segment.read().unwrap();
    let file = segment.open.file().unwrap();
    let page = segment.open_page(&file, 0).unwrap();
    assert!(matches!(page.columns, PageColumns::Lazy(_)));
    let rows = read_rows(&fixture.open().unwrap(), page);
    let lost = loss.borrow().clone();
    (rows, lost)
}

#[test]
fn lazy_columns_match_page_and_report_corruption() {
    let fixture = Fixture::new();
    for signal in Signal::ALL {
        let rows = rows_of(8, signal, &[9]);
        fixture.write(signal, &rows, &[]);
        let expected: Vec<Vec<u8>> = rows.values().map(bits).collect();
        let (found, lost) = read_lazily(&fixture);
        assert_eq!(found.unwrap().iter().map(bits).collect::<Vec<_>>(), expected);
        assert_eq!(lost, None);
        let page = &fixture.open().unwrap().pages()[0].clone();
        let in_columns: u64 = page.columns.iter().map(|column| column.bytes).sum();
        let good = fixture.bytes();
        for at in page.range().end - in_columns..page.range().end {
            let mut corrupt = good.clone();
            corrupt[at as usize] ^= 1 << (at % 8);
            fixture.replace(&corrupt);
            let (found, lost) = read_lazily(&fixture);
            assert!(matches!(found, Err(FormatError::ReadFailed(_))), "byte {at} of {signal:?}: {found:?}");
            assert!(lost.is_some_and(|lost| lost.contains("checksum")));
        }
    }
}

#[test]
fn a_truncated_or_extended_file_does_not_open() {
    let fixture = Fixture::new();
    fixture.write(Signal::Logs, &rows_of(3, Signal::Logs, &[3]), &[]);
    let good = fixture.bytes();
    for len in 0..good.len() {
        fixture.replace(&good[..len]);
        assert!(fixture.open().is_err(), "cut to {len}");
    }
    fixture.replace(&[&good[..], &[0]].concat());
    assert!(fixture.open().is_err());
    fixture.replace(&[&[0], &good[..]].concat());
    assert!(fixture.open().is_err());
}

#[test]
fn series_streams_and_pages_are_found_by_tenant_and_shard() {
    let fixture = Fixture::new();
    for signal in Signal::ALL {
        let rows = rows_of(11, signal, &[20, 20, 20, 20]);
        fixture.write(signal, &rows, &[]);
        let segment = fixture.open().unwrap();
        let tenant = Tenant::new("other");
        let shards = BTreeSet::from([Shard(1)]);
        let of_group = rows.iter().filter(|((shard, name, _), _)| *shard == Shard(1) && *name == tenant);
        let mut ids = BTreeSet::new();
        let mut count = 0;
        for (_, row) in of_group {
            ids.insert(match row {
                SegmentRow::Metric(row) => row.series.id.0,
                SegmentRow::Log(row) => row.stream.id.0,
                SegmentRow::Span(row) => row.stream.id.0,
            });
            count += 1;
        }
        let entries = segment.groups_of(&tenant, &shards).flat_map(|group| group.entries.clone());
        let id_of = |entry| segment.series_reader().series(entry as u32).unwrap().id.0;
        let series = entries.filter(|_| signal == Signal::Metrics).map(id_of);
        let streams = segment.streams(&tenant, &shards).map(|stream| stream.id.0);
        assert_eq!(series.chain(streams).collect::<BTreeSet<_>>(), ids);
        assert_eq!(segment.pages_of(&tenant, &shards).map(|(_, page)| page.rows).sum::<u64>(), count);
        assert_eq!(segment.info().shards, [Shard(0), Shard(1)]);
    }
}

/// Generates 40 counter series, each with a sample every 15 s for 119 minutes.
fn counters() -> Vec<(Arc<Series>, Vec<Point>)> {
    let resource = Arc::new(Resource {
        attributes: [("service.name", "cart"), ("host.name", "a")].into_iter().collect(),
        ..Resource::default()
    });
    let scope = Arc::new(Scope { name: "meter".into(), ..Scope::default() });
    let metric = Arc::new(Metric {
        name: "http.requests".into(),
        unit: "1".into(),
        description: "Requests.".into(),
        kind: MetricKind::Sum { monotonic: true, temporality: Temporality::Cumulative },
        metadata: Attributes::default(),
    });
    let random = Random::from_seed(1);
    let point = |scrape: u64, value: f64| Point {
        time_unix_nano: WINDOW.start_unix_nano() + scrape * 15_000_000_000,
        start_time_unix_nano: WINDOW.start_unix_nano() - 1,
        flags: 0,
        value: PointValue::Double(value),
        exemplars: Vec::new(),
    };
    (0..40_u128)
        .map(|id| {
            let attributes = [("path", format!("/items/{id}"))].into_iter().collect();
            let resource = resource.clone();
            let scope = scope.clone();
            let metric = metric.clone();
            let series = Series { id: SeriesId(id << 64), resource, scope, metric, attributes };
            let mut value = 0.0;
            let points = (0..476).map(|scrape| {
                value += random.in_range(0..50) as f64;
                point(scrape, value)
            });
            (Arc::new(series), points.collect())
        })
        .collect()
}

#[test]
fn regular_counter_costs_few_bytes_per_point() {
    let fixture = Fixture::new();
    let mut rows = Sorted::new();
    for (series, points) in counters() {
        for point in points {
            let row = SegmentRow::Metric(MetricRow { series: series.clone(), point });
            rows.insert((Shard(0), Tenant::default(), RowKey::of(&row)), row);
        }
    }
    let info = fixture.write(Signal::Metrics, &rows, &[]);
    let segment = fixture.open().unwrap();
    assert_eq!(segment.pages().len(), rows.len().div_ceil(PAGE_ROWS_MAX));
    assert_holds(&segment, &rows);
    assert!(info.bytes < 2 * info.rows, "{} bytes for {} points", info.bytes, info.rows);
}

#[test]
fn page_size_is_bounded_for_any_large_field() {
    let long: Arc<str> = "x".repeat(300_000).into();
    let attributes: Attributes = [("text", &*long)].into_iter().collect();
    let point =
        |value, exemplars| Point { time_unix_nano: 0, start_time_unix_nano: 0, flags: 0, value, exemplars };
    let histogram =
        Histogram { bucket_counts: vec![1; 40_000], explicit_bounds: vec![], ..Histogram::default() };
    let exemplar = Exemplar {
        time_unix_nano: 0,
        value: PointValue::None,
        trace_id: [0; 16],
        span_id: [0; 8],
        filtered_attributes: attributes.clone(),
    };
    let event = SpanEvent { name: long.clone(), ..SpanEvent::default() };
    let link = SpanLink { trace_state: long.clone(), ..SpanLink::default() };
    let series = counters().remove(0).0;
    let SegmentRow::Log(log) = rows_of(1, Signal::Logs, &[1]).into_values().next().unwrap() else { panic!() };
    let SegmentRow::Span(span) = rows_of(1, Signal::Traces, &[1]).into_values().next().unwrap() else {
        panic!()
    };
    let metric = |point: Point| SegmentRow::Metric(MetricRow { series: series.clone(), point });
    let with_span = |with: Span| SegmentRow::Span(SpanRow { span: with, ..span.clone() });
    let with_record = |record: LogRecord| SegmentRow::Log(LogRow { record, ..log.clone() });
    for row in [
        metric(point(PointValue::Histogram(Box::new(histogram)), vec![])),
        metric(point(PointValue::Int(1), vec![exemplar])),
        with_record(LogRecord { event_name: long.clone(), ..LogRecord::default() }),
        with_record(LogRecord { attributes: attributes.clone(), ..LogRecord::default() }),
        with_span(Span { name: long.clone(), ..Span::default() }),
        with_span(Span { events: vec![event], ..Span::default() }),
        with_span(Span { links: vec![link], ..Span::default() }),
    ] {
        assert!(weight(&row) >= 300_000, "{:.200?}", row);
    }
}

#[test]
fn rows_out_of_order_or_outside_the_window_are_refused() {
    for (window, groups, reason) in [
        (WINDOW, &[5][..], "key order"),
        (WINDOW, &[1, 1][..], "tenant order"),
        (Window(1), &[1][..], "window"),
    ] {
        let fixture = Fixture::new();
        let mut writer = fixture.create(Signal::Logs, window);
        let mut rows = rows_of(5, Signal::Logs, groups).into_iter().rev();
        let error =
            rows.find_map(|((shard, tenant, _), row)| writer.push(shard, &tenant, row).err()).unwrap();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

/// The writer's output matches the example in `docs/format/segment.md`.
#[test]
fn encoding_matches_the_documented_example() {
    let series = Arc::new(Series {
        id: SeriesId(0x11),
        resource: Arc::new(Resource::default()),
        scope: Arc::new(Scope::default()),
        metric: Arc::new(Metric {
            name: "heat".into(),
            unit: "Cel".into(),
            description: "".into(),
            kind: MetricKind::Gauge,
            metadata: Attributes::default(),
        }),
        attributes: [("room", 7_i64)].into_iter().collect(),
    });
    let fixture = Fixture::new();
    let mut writer = fixture.create(Signal::Metrics, Window(0));
    for (time_unix_nano, value) in [(1_000, 20.5), (2_000, 21.0)] {
        let value = PointValue::Double(value);
        let point = Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() };
        writer.push(Shard(4), &Tenant::default(), MetricRow { series: series.clone(), point }).unwrap();
    }
    let id = AppliedId { request: RequestId(0x22), digest: 0x33, shards: vec![Shard(4)] };
    writer.segment.finish(&[id]).unwrap();
    let hex: String = fixture.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = documented(include_str!("../../../../docs/format/segment.md"));
    assert!(hex == expected, "the writer wrote:\n{hex}");
}

/// The bytes in a document's `hex` block, without its comments.
fn documented(text: &str) -> String {
    text.lines()
        .skip_while(|line| *line != "```hex")
        .skip(1)
        .take_while(|line| *line != "```")
        .map(|line| line.split('#').next().unwrap_or_default().replace(' ', ""))
        .collect()
}
