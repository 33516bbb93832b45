//! The size of field tables, and the blocks that a column needs.

use super::*;
use crate::attributes::Shapes;
use crate::column::{Effort, Reader, Selection, Table, table};
use crate::model::{AnyValue, Attributes};

fn map_of_ids(ids: std::ops::Range<usize>) -> AnyValue {
    AnyValue::KeyValues(ids.map(|id| (id.to_string(), true)).collect())
}

/// Encodes a page that has only the field table of `rows`.
fn encode_table(rows: &[Attributes]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let writer = FieldTableWriter::flattened(Shapes::from_iter(rows));
    table::write(&mut bytes, Effort::Smallest, |page| writer.encode(page, Blocks::ATTRIBUTES));
    bytes
}

#[test]
fn maps_with_ids_as_keys_get_a_bounded_number_of_columns() {
    let column_count =
        |rows: &[Attributes]| FieldTableWriter::flattened(Shapes::from_iter(rows)).columns.len();
    let row = |key: String, first: usize| Attributes::from_iter([(key, map_of_ids(first..first + 50))]);
    let of_one_key = Vec::from_iter((0..1000).map(|index| row("scores".into(), 50 * index)));
    assert!((GROUP_MEMBERS_MAX..2 * GROUP_MEMBERS_MAX).contains(&column_count(&of_one_key)));
    let of_many_keys = Vec::from_iter((0..1000).map(|index| row(format!("scores{index}"), 0)));
    assert!((TABLE_MEMBERS_MAX..2 * TABLE_MEMBERS_MAX).contains(&column_count(&of_many_keys)));
    assert_eq!(column_count(&[Attributes::from_iter([("scores", map_of_ids(0..100_000))])]), 1);
}

#[test]
fn maps_with_a_few_of_many_optional_keys_all_get_columns() {
    let row = |first: usize| Attributes::from_iter([("event", map_of_ids(first..first + 3))]);
    let rows = Vec::from_iter((0..4000).map(|index| row(3 * index)));
    let columns = FieldTableWriter::flattened(Shapes::from_iter(&rows)).columns;
    assert!(columns.iter().all(|column| column.code != values::MAP));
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
