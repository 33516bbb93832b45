//! Tests that every accessor of a column batch agrees with the appended rows, under random selections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use memchr::memmem::Finder;
use oteld_columnar::batch::Batch;
use oteld_columnar::column::canonical::attributes_bytes;
use oteld_columnar::model::{AnyValue, Attributes, LogRecord, Shard, Signal, Span};
use oteld_columnar::scan::{
    ColumnBatch, Deduplication, Field, Flow, Predicate, Projection, Scalar, Scan, ScanBudget, ScanRequest,
    ScanScope, TextFilter, Vector,
};
use oteld_env::Random;

use crate::dataset::{self, Bodies, Row, bits, pick, substring};
use crate::reads;

#[tokio::test]
async fn accessors_return_the_appended_values_of_the_selected_rows() {
    for seed in 0..24 {
        let mut world = dataset::world(seed as u64);
        world.options.full_compaction_after = Duration::ZERO;
        // Only the largest size has split attribute columns.
        let count = [5, 150, 1500][seed % 3];
        let bodies = [Bodies::Mixed, Bodies::Templated, Bodies::Repeated, Bodies::Plain][seed % 4];
        for signal in [Signal::Logs, Signal::Traces] {
            let store = world.open().await;
            let mut request = dataset::request(&world.random, signal, count, bodies);
            let batch = Batch::encode(signal, request.part_rows(|_| true));
            store.append(&batch, &Vec::from_iter(0..request.parts.len())).await.unwrap();
            // Leave a gap in the rows of the memtable batch.
            request.parts.retain(|(shard, _)| *shard != Shard(1));
            let rows = Row::of_request(&request);
            check_scan(&store.pin(), signal, &rows, &world.random);
            store.flush().await.unwrap();
            check_scan(&store.pin(), signal, &rows, &world.random);
            store.compact().await.unwrap();
            check_scan(&store.pin(), signal, &rows, &world.random);
            store.close().await;
        }
    }
}

fn check_scan(scan: &dyn Scan, signal: Signal, rows: &[Row], random: &Random) {
    let mut unseen: BTreeMap<u64, &Row> = rows.iter().map(|row| (row.time(), row)).collect();
    let scope = ScanScope { shards: BTreeSet::from([Shard(0), Shard(2)]).into(), ..reads::scope() };
    let request =
        ScanRequest { deduplication: Deduplication::Off, ..reads::request(signal, &scope, &Predicate::True) };
    scan.scan(&request, &ScanBudget::unlimited(), &mut |mut batch| {
        let mut rows: Vec<&Row> = batch.times()?.iter().map(|time| unseen.remove(time).unwrap()).collect();
        for percent in [*pick(random, &[100, 90]), 50, 3, 0] {
            let mask = map(&rows, |_| random.in_range(0..100) < percent);
            let subset = batch.subset(&mask);
            batch.retain(&mask);
            rows = rows.into_iter().zip(mask).filter_map(|(row, is_kept)| is_kept.then_some(row)).collect();
            check_batch(if random.in_range(0..2) == 0 { &batch } else { &subset }, signal, &rows, random);
        }
        Ok(Flow::Continue)
    })
    .unwrap();
    assert!(unseen.is_empty());
}

fn map<R, T>(rows: &[R], function: impl FnMut(&R) -> T) -> Vec<T> {
    rows.iter().map(function).collect()
}

fn values(vector: &Vector) -> Vec<Option<Vec<u8>>> {
    let value = |scalar| match scalar {
        Scalar::Text(text) => bits(&text.into()),
        Scalar::Bool(value) => bits(&value.into()),
        Scalar::Int(value) => bits(&value.into()),
        Scalar::Double(value) => bits(&value.into()),
        Scalar::Other(value) => bits(value),
    };
    let values: Vec<_> = (0..vector.len()).map(|row| vector.get(row).map(value)).collect();
    assert_eq!(vector.map(|value| value.is_some()), map(&values, Option::is_some));
    values
}

fn check_field<R>(batch: &ColumnBatch<'_>, field: Field, rows: &[R], value: impl Fn(&R) -> AnyValue) {
    assert_eq!(values(&batch.field(field).unwrap()), map(rows, |row| Some(bits(&value(row)))), "{field:?}");
}

fn check_batch(batch: &ColumnBatch<'_>, signal: Signal, rows: &[&Row], random: &Random) {
    assert_eq!(batch.len(), rows.len());
    assert_eq!(batch.times().unwrap(), map(rows, |row| row.time()));
    assert!(batch.time_bounds().is_none_or(|bounds| rows.iter().all(|row| bounds.contains(&row.time()))));
    assert_eq!(batch.trace_ids().unwrap(), map(rows, |row| row.trace_id()));
    let column = batch.streams().unwrap();
    assert_eq!(
        map(&column.indices, |index| column.streams[*index as usize].id),
        map(rows, |row| row.stream().id)
    );
    assert_eq!(
        map(&Row::of_batch(batch, signal, &Projection::ALL), Row::bytes),
        map(rows, |row| row.bytes())
    );
    check_attributes(batch, signal, rows);
    let mut records = Vec::new();
    let mut spans = Vec::new();
    for row in rows {
        match row {
            Row::Log(row) => records.push(&row.record),
            Row::Span(row) => spans.push(&row.span),
        }
    }
    if signal == Signal::Logs { check_records(batch, &records, random) } else { check_spans(batch, &spans) }
}

fn check_attributes(batch: &ColumnBatch<'_>, signal: Signal, rows: &[&Row]) {
    let keys: BTreeSet<&str> =
        rows.iter().flat_map(|row| row.attributes().iter()).map(|(key, _)| key).collect();
    assert_eq!(BTreeSet::from_iter(batch.attribute_keys().unwrap()), keys);
    for key in keys.into_iter().chain(["a", "absent"]) {
        assert_eq!(
            values(&batch.attribute(key).unwrap()),
            map(rows, |row| row.attributes().get(key).map(bits)),
            "{key}"
        );
        let columns = batch.attribute_columns(|other| other == key).unwrap();
        let repeats = batch.repeats_attribute(key).unwrap();
        assert!(columns.iter().all(|column| &*column.path == key));
        for row in rows {
            for (index, (_, value)) in row.attributes().iter().filter(|pair| pair.0 == key).enumerate() {
                assert!(index == 0 || repeats);
                let is_map = matches!(value, AnyValue::KeyValues(_));
                assert!(columns.iter().any(|column| (column.is_map() || column.is_group()) == is_map));
            }
        }
    }
    assert!(!batch.repeats_attribute("session").unwrap());
    let is_projected = |key: &str| key.len() % 2 == 1;
    let found =
        Row::of_batch(batch, signal, &Projection { attributes: Some(&is_projected), ..Projection::ALL });
    let expected = map(rows, |row| {
        Attributes(row.attributes().0.iter().filter(|(key, _)| is_projected(key)).cloned().collect())
    });
    assert_eq!(map(&found, |row| attributes_bytes(row.attributes())), map(&expected, attributes_bytes));
}

fn check_records(batch: &ColumnBatch<'_>, records: &[&LogRecord], random: &Random) {
    check_field(batch, Field::SeverityNumber, records, |record| i64::from(record.severity_number).into());
    check_field(batch, Field::SeverityText, records, |record| (*record.severity_text).into());
    check_field(batch, Field::EventName, records, |record| (*record.event_name).into());
    assert_eq!(values(&batch.field(Field::SpanName).unwrap()), vec![None; records.len()]);
    assert_eq!(batch.span_ids().unwrap(), map(records, |record| record.span_id));
    assert_eq!(values(&batch.bodies().unwrap()), map(records, |record| Some(bits(&record.body))));
    let lines =
        map(
            records,
            |record| if let AnyValue::String(line) = &record.body { Some(line.clone()) } else { None },
        );
    if let Some(lengths) = batch.body_lengths().unwrap() {
        assert_eq!(lengths, map(&lines, |line| line.as_ref().unwrap().len() as i64));
    }
    for line in lines.iter().flatten().map(|line| &**line).take(6).chain(["absent"]) {
        let needle = substring(random, line);
        let finder = Finder::new(&needle);
        for (finder, needle_decides) in [(Some(&finder), true), (Some(&finder), false), (None, false)] {
            let matches = |line: &str| line.contains(&needle) && (needle_decides || line.len() % 2 == 1);
            if let Some(found) =
                batch.search_bodies(TextFilter { needle: finder, needle_decides, matches: &matches }).unwrap()
            {
                assert_eq!(found, map(&lines, |line| matches(line.as_ref().unwrap())), "{needle:?}");
            } else {
                assert!(lines.len() < 100 || lines.contains(&None), "a page of strings was not searched");
            }
        }
    }
}

fn check_spans(batch: &ColumnBatch<'_>, spans: &[&Span]) {
    check_field(batch, Field::SpanName, spans, |span| (*span.name).into());
    check_field(batch, Field::Kind, spans, |span| i64::from(span.kind).into());
    check_field(batch, Field::StatusCode, spans, |span| i64::from(span.status_code).into());
    check_field(batch, Field::StatusMessage, spans, |span| (*span.status_message).into());
    check_field(batch, Field::TraceState, spans, |span| (*span.trace_state).into());
    check_field(batch, Field::EventCount, spans, |span| (span.events.len() as i64).into());
    check_field(batch, Field::LinkCount, spans, |span| (span.links.len() as i64).into());
    assert_eq!(batch.span_ids().unwrap(), map(spans, |span| span.span_id));
    assert_eq!(batch.kinds().unwrap(), map(spans, |span| span.kind));
    assert_eq!(batch.durations().unwrap(), map(spans, |span| reads::duration(span)));
    assert_eq!(batch.parent_ids().unwrap(), map(spans, |span| span.parent_span_id));
    assert_eq!(batch.are_roots().unwrap(), map(spans, |span| span.parent_span_id == [0; 8]));
    for event in spans.iter().flat_map(|span| &span.events) {
        assert!(event.attributes.iter().all(|(key, _)| batch.may_have_event_attribute(key)));
    }
}
