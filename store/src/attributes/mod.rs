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

mod shapes;

use std::sync::Arc;

use memchr::memmem::Finder;

use crate::column::values::Scalar;
use crate::column::{Effort, FormatError, Reader, Selection, bytes, integers, put_varint, values};
use crate::model::{AnyValue, Attributes};
use shapes::Shapes;

/// Encodes the attributes of `rows` as an attribute table and appends it to `out`.
pub fn encode<'a>(out: &mut Vec<u8>, effort: Effort, rows: impl IntoIterator<Item = &'a Attributes>) {
    let mut shapes = Shapes::default();
    for row in rows {
        shapes.push(row);
    }
    if shapes.rows.is_empty() {
        return;
    }
    put_varint(out, shapes.columns.len() as u64);
    if shapes.columns.is_empty() {
        return;
    }
    let keys: Vec<&[u8]> = shapes.columns.iter().map(|column| column.key.as_bytes()).collect();
    bytes::encode(out, effort, &keys);
    integers::encode(out, effort, shapes.columns.iter().map(|column| i64::from(column.code)));
    let nodes = &shapes.nodes[1..];
    put_varint(out, nodes.len() as u64);
    integers::encode(out, effort, nodes.iter().map(|node| i64::from(node.parent)));
    integers::encode(out, effort, nodes.iter().map(|node| i64::from(node.column)));
    integers::encode(out, effort, shapes.rows.iter().map(|node| i64::from(*node)));
    for column in &shapes.columns {
        values::encode(out, effort, &column.values);
    }
}

/// Decodes the keys of an attribute table. A key is returned once per value type that it occurs with.
pub fn keys(reader: &mut Reader<'_>) -> Result<Vec<Arc<str>>, FormatError> {
    match reader.count()? {
        0 => Ok(Vec::new()),
        columns => bytes::decode_strings(reader, &Selection::all(columns)),
    }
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
    if selection.count() == 0 {
        return Ok(Vec::new());
    }
    let columns = reader.count()?;
    if columns == 0 {
        return Ok(vec![Attributes::default(); selection.len()]);
    }
    let keys = bytes::decode_strings(reader, &Selection::all(columns))?;
    let codes = integers::decode_indices(reader, &Selection::all(columns), usize::from(values::TYPES))?;
    let tree = Tree::read(reader, columns)?;
    let rows = integers::decode_indices(reader, &Selection::all(selection.count()), tree.parents.len() + 1)?;
    let wanted = tree.selected_values(reader, &rows, selection, columns)?;
    let is_taken: Vec<bool> = keys.iter().map(|key| take(key)).collect();
    let mut decoded = Vec::with_capacity(columns);
    for ((code, wanted), is_taken) in codes.into_iter().zip(wanted).zip(&is_taken) {
        let wanted = if *is_taken { wanted } else { Selection::of(wanted.count(), []) };
        decoded.push(values::decode(reader, code as u8, &wanted)?.into_iter());
    }
    let mut path = Vec::new();
    selection
        .take(rows)
        .into_iter()
        .map(|mut node| {
            path.clear();
            while node > 0 {
                path.extend(Some(tree.columns[node - 1]).filter(|column| is_taken[*column]));
                node = tree.parents[node - 1];
            }
            let pair = |column: &usize| {
                let value: AnyValue = decoded[*column].next().ok_or_else(|| reader.invalid())?;
                Ok((keys[*column].clone(), value))
            };
            Ok(Attributes(path.iter().rev().map(pair).collect::<Result<_, FormatError>>()?))
        })
        .collect()
}

/// Returns, for each selected row, whether it has an attribute whose key matches `keys` and whose value
/// matches `test`. String values that do not contain `needle` are rejected without calling `test`.
pub fn any_matches(
    reader: &mut Reader<'_>,
    selection: &Selection,
    keys: &dyn Fn(&str) -> bool,
    needle: Option<&Finder<'_>>,
    test: &dyn Fn(&str, Scalar<'_>) -> bool,
) -> Result<Vec<bool>, FormatError> {
    let mut found = vec![false; selection.len()];
    if selection.count() == 0 {
        return Ok(found);
    }
    let columns = reader.count()?;
    if columns == 0 {
        return Ok(found);
    }
    let all = Selection::all(columns);
    let names = bytes::decode_strings(reader, &all)?;
    let codes = integers::decode_indices(reader, &all, usize::from(values::TYPES))?;
    let tree = Tree::read(reader, columns)?;
    let rows = integers::decode_indices(reader, &Selection::all(selection.count()), tree.parents.len() + 1)?;
    let wanted = tree.selected_values(reader, &rows, selection, columns)?;
    for column in 0..columns {
        let name = &*names[column];
        if !keys(name) {
            values::skip(reader, codes[column] as u8, wanted[column].count())?;
            continue;
        }
        let mut answers =
            values::test(reader, codes[column] as u8, &wanted[column], needle, &|value| test(name, value))?
                .into_iter();
        let counts = tree.counts_of(column);
        let selected = selection.ranges().iter().cloned().flatten();
        for (row, found) in selected.zip(&mut found) {
            *found |= answers.by_ref().take(counts[rows[row]]).fold(false, |any, holds| any | holds);
        }
    }
    Ok(found)
}

/// A decoded prefix tree of attribute key sequences. Both vectors have one entry per non-root node.
struct Tree {
    parents: Vec<usize>,
    columns: Vec<usize>,
}

impl Tree {
    fn read(reader: &mut Reader<'_>, columns: usize) -> Result<Self, FormatError> {
        let nodes = reader.count()?;
        let parents = integers::decode_indices(reader, &Selection::all(nodes), nodes + 1)?;
        let columns = integers::decode_indices(reader, &Selection::all(nodes), columns)?;
        let parent_is_earlier = parents.iter().enumerate().all(|(node, parent)| *parent <= node);
        if !parent_is_earlier {
            return Err(reader.invalid());
        }
        Ok(Tree { parents, columns })
    }

    /// Returns, for each node of the key prefix tree, how often the key of `column` occurs on the path from
    /// the root to that node.
    fn counts_of(&self, column: usize) -> Vec<usize> {
        let mut counts = vec![0; self.parents.len() + 1];
        for (node, (parent, of)) in self.parents.iter().zip(&self.columns).enumerate() {
            counts[node + 1] = counts[*parent] + usize::from(*of == column);
        }
        counts
    }

    /// Translates a selection of rows into one selection of values per column. The total value count is
    /// checked against the remaining input, so a corrupt tree cannot cause a huge allocation.
    fn selected_values(
        &self,
        reader: &Reader<'_>,
        rows: &[usize],
        selection: &Selection,
        columns: usize,
    ) -> Result<Vec<Selection>, FormatError> {
        let mut counts = vec![0_u64; columns];
        let mut wanted = vec![Vec::with_capacity(selection.ranges().len()); columns];
        let mut row = 0;
        for range in selection.ranges() {
            self.count_values(&rows[row..range.start], &mut counts);
            let starts = counts.clone();
            self.count_values(&rows[range.clone()], &mut counts);
            for ((wanted, start), end) in wanted.iter_mut().zip(starts).zip(&counts) {
                wanted.push((start, *end));
            }
            row = range.end;
        }
        self.count_values(&rows[row..], &mut counts);
        reader.check_count(counts.iter().fold(0, |total, count| total.saturating_add(*count)))?;
        let selected = counts.into_iter().zip(wanted).map(|(count, wanted)| {
            Selection::of(count as usize, wanted.into_iter().map(|(start, end)| start as usize..end as usize))
        });
        Ok(selected.collect())
    }

    /// Adds to `counts` the number of values that `rows` have in each attribute column. Each row is given as
    /// its node in the key prefix tree.
    fn count_values(&self, rows: &[usize], counts: &mut [u64]) {
        let mut through = vec![0_u64; self.parents.len() + 1];
        for node in rows {
            through[*node] += 1;
        }
        for node in (1..through.len()).rev() {
            let count = through[node];
            through[self.parents[node - 1]] += count;
            let counts = &mut counts[self.columns[node - 1]];
            *counts = counts.saturating_add(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test predicate: matches the string "x" and integers greater than 2.
    fn is_match(value: Scalar<'_>) -> bool {
        match value {
            Scalar::Text(text) => text == "x",
            Scalar::Int(number) => number > 2,
            _ => false,
        }
    }

    fn round_trip(rows: &[Attributes]) -> Vec<u8> {
        let mut last = Vec::new();
        for effort in [Effort::Small, Effort::Fast] {
            last.clear();
            encode(&mut last, effort, rows);
            let mut reader = Reader::new(&last, "attributes");
            assert_eq!(decode(&mut reader, &Selection::all(rows.len())).unwrap(), rows);
            reader.finish().unwrap();
            for (selection, key) in [(Selection::all(rows.len()), "a"), (Selection::patchy(rows.len()), "b")]
            {
                let mut reader = Reader::new(&last, "attributes");
                let found = any_matches(&mut reader, &selection, &|name| name == key, None, &|_, value| {
                    is_match(value)
                })
                .unwrap();
                reader.finish().unwrap();
                let holds = |value: &AnyValue| match value {
                    AnyValue::String(text) => is_match(Scalar::Text(text)),
                    AnyValue::Int(number) => is_match(Scalar::Int(*number)),
                    _ => false,
                };
                let any = |row: &Attributes| row.iter().any(|(name, value)| name == key && holds(value));
                assert_eq!(found, selection.take(rows.iter().map(any).collect()));
            }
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
    fn a_tree_that_declares_more_values_than_its_bytes_can_hold_is_refused() {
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
