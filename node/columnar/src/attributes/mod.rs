//! Columnar encoding of attributes: one column per (key, type), and a prefix tree of key sequences.
//!
//! The keys of a row form a path from the root of the tree. The row stores only the last node of that path,
//! its *shape*. Rows from the same instrumentation have few distinct shapes, regardless of their values. If a
//! key occurs more than once in a row, its column has several values for that row.
//!
//! Layout of an attribute table: column count (varint; if 0, no row has attributes and nothing follows), keys
//! (byte column), type codes (integers), node count excluding the root (varint), parent and column of each
//! node (integers), node of each row (integers), value columns. Node 0 is the root, and parents precede their
//! children. A table with no rows is encoded as zero bytes.
//!
//! Segments have the attributes of log records and spans in a *field table* instead, in which maps are columns too.

mod cells;
mod fields;
mod layout;
mod shapes;
mod stored;

use crate::column::{Effort, FormatError, Reader, Selection, values};
use crate::model::Attributes;
pub use cells::AttributeCell;
pub(crate) use cells::{AttributeCells, AttributeInterner};
#[cfg(test)]
pub(crate) use fields::GROUP_MEMBERS_MAX;
pub(crate) use fields::{
    Blocks, FieldRows, FieldTable, FieldTableWriter, GROUP, GROUP_PATH_BYTES_MAX, listed_columns,
    lists_members,
};
pub(crate) use layout::Layout;
pub(crate) use shapes::{AttributeValues, Shapes};
pub use stored::AttributeColumn;
pub(crate) use stored::StoredColumn;

/// Encodes the attributes of `rows` as an attribute table and appends it to `out`.
pub fn encode<'a>(out: &mut Vec<u8>, effort: Effort, rows: impl IntoIterator<Item = &'a Attributes>) {
    Shapes::from_iter(rows).encode(out, effort);
}

/// Decodes all attributes of the selected rows.
pub fn decode(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<Attributes>, FormatError> {
    decode_projected(reader, selection, &|_| true)
}

/// Decodes the attributes of the selected rows, restricted to keys for which `take` returns true.
pub fn decode_projected(
    reader: &mut Reader<'_>,
    selection: &Selection,
    take: &dyn Fn(&str) -> bool,
) -> Result<Vec<Attributes>, FormatError> {
    let layout = Layout::read_before_values(reader, selection.count())?;
    layout.materialize(selection, take, |column, values| {
        values::decode(reader, layout.columns[column].code, values)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::column::{bytes, integers, put_varint};
    use crate::model::AnyValue;

    fn round_trip(rows: &[Attributes]) -> Vec<u8> {
        let mut last = Vec::new();
        for effort in [Effort::Small, Effort::Fast] {
            last.clear();
            encode(&mut last, effort, rows);
            let mut reader = Reader::new(&last, "attributes");
            assert_eq!(decode(&mut reader, &Selection::all(rows.len())).unwrap(), rows);
            reader.finish().unwrap();
            let selection = Selection::patchy(rows.len());
            let decoded = decode(&mut Reader::new(&last, "attributes"), &selection).unwrap();
            assert_eq!(decoded, selection.take(rows.to_vec()));
            let mut reader = Reader::new(&last, "attributes");
            let layout = Layout::read(&mut reader, rows.len()).unwrap();
            assert_eq!(layout.value_ends(reader.clone()).unwrap().pop().unwrap_or(0), reader.remaining());
        }
        last
    }

    #[test]
    fn order_duplicates_and_types_of_a_key_are_kept() {
        let value = |n: i64| AnyValue::Int(n);
        round_trip(&[
            Attributes(vec![("a".into(), value(1)), ("b".into(), "x".into()), ("a".into(), value(2))]),
            Attributes(vec![("b".into(), "y".into()), ("a".into(), value(3))]),
            Attributes::default(),
            Attributes(vec![("a".into(), "now a string".into()), ("".into(), AnyValue::Empty)]),
            Attributes(vec![("a".into(), value(4)), ("b".into(), "z".into()), ("a".into(), value(5))]),
        ]);
        round_trip(&[]);
        round_trip(&[Attributes::default()]);
    }

    #[test]
    fn thousands_of_empty_values_round_trip() {
        let row = Attributes((0..100).map(|n| (n.to_string().into(), AnyValue::Empty)).collect());
        round_trip(&vec![row; 1000]);
    }

    #[test]
    fn impossible_value_count_is_rejected() {
        // One column, a chain of 127 nodes, 127 rows at its end: 16,129 values, and no bytes for them.
        let mut out = vec![1];
        bytes::encode(&mut out, Effort::Fast, &[b"k"]);
        integers::encode(&mut out, Effort::Fast, [3]);
        put_varint(&mut out, 127);
        integers::encode(&mut out, Effort::Fast, 0..127);
        integers::encode(&mut out, Effort::Fast, [0; 127]);
        integers::encode(&mut out, Effort::Fast, [127; 127]);
        integers::encode(&mut out, Effort::Fast, [7]);
        assert!(decode(&mut Reader::new(&out, "attributes"), &Selection::all(127)).is_err());
    }
}
