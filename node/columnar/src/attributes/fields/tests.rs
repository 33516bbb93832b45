//! Pages with field tables must return what the rows have, whichever way they are read.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::attributes::Shapes;
use crate::column::canonical::{attributes_bytes, row_bytes};
use crate::column::{Effort, FormatError, Reader, Selection, Table, Vector, table};
use crate::model::{AnyValue, Attributes, LogRecord, LogRow, RequestId, Rows, Signal, Stream, StreamId};
use crate::page::{self, ColumnBatch, OpenPage, PageColumns, PageRecords, Projection};

const PATHS: [&str; 8] = ["a", "b", "", "a.b", "a.a", "a.b.a", "b.a.b", ".a"];

/// Few keys, so that they repeat and collide with paths. Maps under the long one are stored whole from the second level.
fn key() -> impl Strategy<Value = Arc<str>> {
    let long = "k".repeat(GROUP_PATH_BYTES_MAX);
    let keys = ["a", "a", "b", "b", "c", "a.b", "", "é", &long].map(Arc::<str>::from);
    prop::sample::select(keys.to_vec())
}

fn value() -> impl Strategy<Value = AnyValue> {
    let scalar = prop_oneof![
        Just(AnyValue::Empty),
        Just(AnyValue::Bytes(b"\xff"[..].into())),
        any::<bool>().prop_map(AnyValue::Bool),
        any::<i64>().prop_map(AnyValue::Int),
        any::<u64>().prop_map(|bits| AnyValue::Double(f64::from_bits(bits))),
        "[xy]{0,2}|[a-z]{600}".prop_map(AnyValue::from),
    ];
    scalar.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            1 => prop::collection::vec(inner.clone(), 0..3).prop_map(AnyValue::Array),
            4 => prop::collection::vec((key(), inner), 0..4).prop_map(|pairs| AnyValue::KeyValues(Attributes(pairs))),
        ]
    })
}

fn record() -> impl Strategy<Value = LogRecord> {
    (value(), prop::collection::vec((key(), value()), 0..4)).prop_map(|(body, pairs)| LogRecord {
        body,
        attributes: Attributes(pairs),
        ..LogRecord::default()
    })
}

fn map_of_ids(ids: std::ops::Range<usize>) -> AnyValue {
    AnyValue::KeyValues(ids.map(|id| (id.to_string(), true)).collect())
}

fn rows_of(records: Vec<LogRecord>) -> Vec<LogRow> {
    let stream = Arc::new(Stream { id: StreamId(1), resource: Arc::default(), scope: Arc::default() });
    let row = |(ordinal, record)| LogRow { stream: stream.clone(), request: RequestId(1), ordinal, record };
    (0..).zip(records).map(row).collect()
}

fn open<'a>(bytes: &'a [u8], rows: &'a [LogRow], selection: Selection) -> OpenPage<'a> {
    OpenPage {
        columns: PageColumns::Loaded(bytes.into()),
        signal: Signal::Logs,
        summary: None,
        times: None,
        streams: std::slice::from_ref(&rows[0].stream),
        runs: None,
        rows: selection,
    }
}

/// Writes the visible rows of a page to a new one, as a flush or a compaction does.
fn rewrite(page: &OpenPage<'_>, has_field_tables: bool) -> Result<Vec<u8>, FormatError> {
    let mut records = PageRecords::default();
    page.record_chunk()?.into_records(|_| ()).into_iter().for_each(|((), record)| records.push(record));
    let mut columns = records.gather(Signal::Logs);
    if has_field_tables {
        columns.use_field_tables();
    }
    let mut bytes = Vec::new();
    columns.encode(&mut bytes, Effort::Smallest, &vec![0; page.rows.len()]);
    Ok(bytes)
}

/// Returns `rows` as a batch, and as a page with field tables.
fn encode(rows: &[LogRow]) -> Result<[Vec<u8>; 2], FormatError> {
    let mut batch = Vec::new();
    page::encode(&mut batch, Effort::Fast, &Rows::Logs(rows.to_vec()), &vec![0; rows.len()]);
    let page = rewrite(&open(&batch, rows, Selection::all(rows.len())), true)?;
    Ok([batch, page])
}

/// Returns bytes that are equal only for bitwise equal values.
fn bits(value: &AnyValue) -> Vec<u8> {
    attributes_bytes(&Attributes::from_iter([("", value.clone())]))
}

fn bits_of_rows(vector: &Vector) -> Vec<Option<Vec<u8>>> {
    (0..vector.len()).map(|row| vector.get(row).map(|value| bits(&value.to_value()))).collect()
}

fn check_batch(batch: &ColumnBatch<'_>, expected: &[&LogRow]) -> Result<(), FormatError> {
    let rows = batch.logs(&Projection::ALL)?;
    assert!(rows.iter().map(row_bytes).eq(expected.iter().map(|row| row_bytes(*row))), "{rows:?}");
    let records = || expected.iter().map(|row| &row.record);
    assert_eq!(
        bits_of_rows(&batch.bodies()?),
        Vec::from_iter(records().map(|record| Some(bits(&record.body))))
    );
    for path in PATHS {
        let top_level = records().map(|record| record.attributes.get(path).map(bits));
        assert_eq!(bits_of_rows(&batch.attribute(path)?), Vec::from_iter(top_level), "{path}");
        let nested = records().map(|record| record.attributes.field(path).map(|value| bits(&value)));
        assert_eq!(bits_of_rows(&batch.attribute_at(path)?), Vec::from_iter(nested), "{path}");
        let has_key = records().any(|record| record.attributes.get(path).is_some());
        assert_eq!(batch.attribute_keys()?.contains(&path), has_key, "{path}");
    }
    Ok(())
}

proptest! {
    #[test]
    fn rows_are_read_and_rewritten_exactly(
        records in prop::collection::vec((record(), prop::bool::weighted(0.7)), 1..40),
        filling in prop::option::weighted(0.1, any::<prop::sample::Index>()),
    ) {
        let (mut records, mask): (Vec<_>, Vec<_>) = records.into_iter().unzip();
        if let Some(position) = filling {
            // The later maps under this key are stored whole, and the earlier ones as groups.
            let full = Attributes::from_iter([("a", map_of_ids(0..GROUP_MEMBERS_MAX))]);
            let record = position.get_mut(&mut records);
            record.body = AnyValue::KeyValues(full.clone());
            record.attributes = full;
        }
        let rows = rows_of(records);
        let selection = Selection::all(rows.len()).narrow(|row| mask[row]);
        let expected = selection.take(Vec::from_iter(&rows));
        for bytes in encode(&rows)? {
            let page = open(&bytes, &rows, selection.clone());
            for has_field_tables in [false, true].into_iter().filter(|_| !expected.is_empty()) {
                let copy = rewrite(&page, has_field_tables)?;
                let copy = open(&copy, &rows, Selection::all(expected.len()));
                ColumnBatch::of_page(copy, |batch| check_batch(&batch, &expected))?;
            }
            ColumnBatch::of_page(page, |batch| check_batch(&batch, &expected))?;
        }
    }

    #[test]
    fn corrupt_pages_do_not_panic(
        records in prop::collection::vec(record(), 1..8),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 16),
    ) {
        let rows = rows_of(records);
        let [_, good] = encode(&rows)?;
        for (position, byte) in changes {
            let mut bytes = good.clone();
            bytes[position.index(good.len())] = byte % 16;
            let page = open(&bytes, &rows, Selection::all(rows.len()));
            let _ = page.record_chunk();
            let _ = ColumnBatch::of_page(page, |batch| {
                let _ = (batch.logs(&Projection::ALL), batch.bodies(), batch.attribute_keys());
                let _ = PATHS.map(|path| batch.attribute_at(path));
                let Some(maps) = batch.map_bodies()? else { return Ok(()) };
                for column in maps.columns(|_| true) {
                    let _ = (maps.are_present(), maps.keys(&column), maps.values(&[column]));
                }
                Ok::<_, FormatError>(())
            });
        }
    }
}

/// Encodes a page that has only the field table of `rows`.
fn encode_table(rows: &[Attributes]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let writer = FieldTableWriter::new(Shapes::from_iter(rows));
    table::write(&mut bytes, Effort::Smallest, |page| writer.encode(page, Blocks::ATTRIBUTES));
    bytes
}

#[test]
fn maps_with_ids_as_keys_get_a_bounded_number_of_columns() {
    let column_count = |rows: &[Attributes]| FieldTableWriter::new(Shapes::from_iter(rows)).columns.len();
    let row = |key: String, first: usize| Attributes::from_iter([(key, map_of_ids(first..first + 50))]);
    let of_one_key = Vec::from_iter((0..1000).map(|index| row("scores".into(), 50 * index)));
    assert!((GROUP_MEMBERS_MAX..2 * GROUP_MEMBERS_MAX).contains(&column_count(&of_one_key)));
    let of_many_keys = Vec::from_iter((0..1000).map(|index| row(format!("scores{index}"), 0)));
    assert!((TABLE_MEMBERS_MAX..2 * TABLE_MEMBERS_MAX).contains(&column_count(&of_many_keys)));
    assert_eq!(column_count(&[Attributes::from_iter([("scores", map_of_ids(0..100_000))])]), 1);
}

/// Returns rows that have a random third of 400 keys, in a common order.
fn wide_rows() -> Vec<Attributes> {
    let random = oteld_env::Random::from_seed(1);
    let keys = || (0..400).filter(|_| random.in_range(0..3) == 0);
    (0..2000).map(|_| keys().map(|key| (format!("key{key}"), true)).collect()).collect()
}

#[test]
fn a_common_order_of_keys_is_not_stored() {
    let mut rows = wide_rows();
    // One bit for each key and row, and some overhead.
    let bytes = encode_table(&rows).len();
    assert!(bytes < 2000 * 400 / 8 * 5 / 4, "{bytes} bytes");
    rows.iter_mut().step_by(2).for_each(|row| row.0.reverse());
    assert!(encode_table(&rows).len() > 2 * bytes);
}

#[test]
fn a_column_of_wide_rows_needs_at_most_two_blocks() {
    let rows = wide_rows();
    let bytes = encode_table(&rows);
    let blocks = table::column_ranges(&bytes).unwrap();
    assert!(blocks.len() > 5, "{blocks:?}");
    let expected = Vec::from_iter(rows.iter().map(|row| usize::from(row.get("key399").is_some())));
    let is_readable_from = |kept: u32| {
        let mut page = Table::open(&mut Reader::new(&bytes, "page")).unwrap();
        let others = blocks[1..].iter().filter(|(id, _)| *id != kept);
        page.exclude(&Vec::from_iter(others.map(|(id, _)| Column::added(*id))));
        let table = FieldTable::read(&mut page, Blocks::ATTRIBUTES, rows.len()).unwrap().unwrap();
        let found = table.materialize(&mut page, &Selection::all(rows.len()), &|key| key == "key399");
        found.is_ok_and(|found| found.iter().map(Attributes::len).eq(expected.iter().copied()))
    };
    assert!(blocks.iter().any(|(id, _)| is_readable_from(*id)));
}
