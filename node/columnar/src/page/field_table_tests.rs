//! Pages with field tables must return what the rows have, whichever way they are read.

use std::sync::Arc;

use proptest::prelude::*;

use crate::attributes::{GROUP_MEMBERS_MAX, GROUP_PATH_BYTES_MAX};
use crate::column::canonical::{attributes_bytes, row_bytes};
use crate::column::{Effort, FormatError, Scalar, Selection, Vector};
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

pub(super) fn rows_of(records: Vec<LogRecord>) -> Vec<LogRow> {
    let stream = Arc::new(Stream { id: StreamId(1), resource: Arc::default(), scope: Arc::default() });
    let row = |(ordinal, record)| LogRow { stream: stream.clone(), request: RequestId(1), ordinal, record };
    (0..).zip(records).map(row).collect()
}

pub(super) fn open<'a>(bytes: &'a [u8], rows: &'a [LogRow], selection: Selection) -> OpenPage<'a> {
    OpenPage {
        columns: PageColumns::Loaded(bytes.into()),
        signal: Signal::Logs,
        summary: None,
        times: None,
        stream_index: None,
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
pub(super) fn encode(rows: &[LogRow]) -> Result<[Vec<u8>; 2], FormatError> {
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

pub(super) fn check_batch(batch: &ColumnBatch<'_>, expected: &[&LogRow]) -> Result<(), FormatError> {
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
            let members = (0..GROUP_MEMBERS_MAX).map(|id| (id.to_string(), true));
            let full = Attributes::from_iter([("a", AnyValue::KeyValues(members.collect()))]);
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
                for maps in batch.body_fields()? {
                    for column in maps.columns(|_| true) {
                        let _ = (maps.rows(), maps.line_with(&column, Scalar::EMPTY), maps.values(&[column]));
                    }
                }
                Ok::<_, FormatError>(())
            });
        }
    }
}
