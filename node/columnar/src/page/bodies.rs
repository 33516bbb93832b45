//! The log bodies of a page. In a segment, maps are in [`map_bodies`], JSON and logfmt lines in
//! [`structured_lines`], and the others in [`body_blocks`].

use std::rc::Rc;

use super::logs::{BODY, BODY_LENGTH};
use super::structured_lines::{self, StructuredLines};
use super::{ColumnBatch, body_blocks, map_bodies};
use crate::attributes::Blocks;
use crate::column::gather::{self, Positions};
use crate::column::search::{self, TextFilter};
use crate::column::{FormatError, Reader, Scalar, Selection, Table, TableWriter, Vector, integers, values};

/// Minimum encoded size of the average body, in bytes, for which [`BODY_LENGTH`] is worth its space.
const BODY_BYTES_MIN: usize = 8;

pub(super) fn is_body_column(id: u32) -> bool {
    id == BODY.id()
        || body_blocks::is_block_column(id)
        || structured_lines::is_line_column(id)
        || Blocks::BODIES.contains(id)
}

/// Adds `bodies` to `table`, in a segment with their lengths. `streams` has the stream reference of each row.
pub(super) fn encode(table: &mut TableWriter<'_>, bodies: &[Scalar<'_>], streams: &[u32]) {
    if table.is_batch() {
        return table.column(BODY, |out, effort| values::encode_mixed(out, effort, bodies));
    }
    let start = table.bytes_written();
    body_blocks::encode(table, bodies, streams);
    encode_lengths(table, bodies, start);
}

/// Same as [`encode`] for a segment, but adds the structured lines as a field table.
pub(super) fn encode_with_lines(table: &mut TableWriter<'_>, bodies: &[Scalar<'_>], streams: &[u32]) {
    let start = table.bytes_written();
    let Some(is_structured) = structured_lines::encode(table, bodies) else {
        return encode(table, bodies, streams);
    };
    let rows = (0..bodies.len()).filter(|row| !is_structured[*row]);
    let (others, streams): (Vec<_>, Vec<_>) = rows.map(|row| (bodies[row], streams[row])).unzip();
    body_blocks::encode(table, &others, &streams);
    encode_lengths(table, bodies, start);
}

/// Adds [`BODY_LENGTH`] if it pays. `start` is the size of `table` before the bodies.
fn encode_lengths(table: &mut TableWriter<'_>, bodies: &[Scalar<'_>], start: usize) {
    if bodies.len() >= integers::BLOCK && table.bytes_written() - start >= bodies.len() * BODY_BYTES_MIN {
        let len =
            |body: &Scalar<'_>| if let Scalar::Text(text) = body { Some(text.len() as i64) } else { None };
        let lengths = bodies.iter().map(len).collect::<Option<Vec<_>>>().unwrap_or_default();
        table.column(BODY_LENGTH, |out, effort| integers::encode(out, effort, lengths));
    }
}

/// Hides the bodies, so that [`decode`] yields empty values.
pub(super) fn exclude(table: &mut Table<'_>) {
    table.exclude(&[BODY, body_blocks::BLOCK_ROWS, Blocks::BODIES.column(0)]);
    table.exclude(&structured_lines::LAYOUTS);
}

fn has_bodies(table: &Table<'_>) -> bool {
    [BODY, body_blocks::BLOCK_ROWS]
        .into_iter()
        .chain(structured_lines::LAYOUTS)
        .any(|column| table.has(column))
}

/// Passes the selected bodies to `visit` in parts, each a column of mixed values with a selection. Returns the index of each
/// selected row among all visited values; `None` if they were visited in order.
fn for_each_part(
    table: &mut Table<'_>,
    selection: &Selection,
    mut visit: impl FnMut(&mut Reader<'_>, &Selection) -> Result<(), FormatError>,
) -> Result<Option<Vec<u32>>, FormatError> {
    let lines = StructuredLines::read(table, selection.count())?;
    let in_blocks = match &lines {
        Some(lines) => selection.nested_equal(&lines.is_structured, false),
        None => selection.clone(),
    };
    for (column, selection) in body_blocks::selected_blocks(table, &in_blocks)? {
        visit(&mut table.reader(column)?.ok_or_else(|| table.invalid())?, &selection)?;
    }
    let Some(lines) = lines.filter(|_| in_blocks.len() < selection.len()) else { return Ok(None) };

    let is_structured =
        Vec::from_iter(selection.rows().into_iter().map(|row| lines.is_structured[row as usize]));
    let structured = selection.narrow(|index| is_structured[index]);
    let column = lines.assemble(table, &structured)?;
    visit(&mut Reader::new(&column, "structured lines"), &Selection::all(structured.len()))?;
    if in_blocks.is_empty() {
        return Ok(None);
    }
    // The next index among the bodies in blocks, and among the structured lines.
    let mut next = [0, in_blocks.len() as u32];
    let order = is_structured.into_iter().map(|is_structured| {
        let next = &mut next[usize::from(is_structured)];
        std::mem::replace(next, *next + 1)
    });
    Ok(Some(order.collect()))
}

fn reorder<T: Clone>(values: Vec<T>, order: Option<Vec<u32>>) -> Vec<T> {
    match order {
        Some(order) => order.into_iter().map(|index| values[index as usize].clone()).collect(),
        None => values,
    }
}

/// Decodes the selected bodies, except for the [`map_bodies`]. `decode` reads the values of one type code from a column.
pub(super) fn decode<T: Clone + Default>(
    table: &mut Table<'_>,
    selection: &Selection,
    mut decode: impl FnMut(&mut Reader<'_>, u8, &Selection) -> Result<Vec<T>, FormatError>,
) -> Result<Vec<T>, FormatError> {
    if !has_bodies(table) {
        return Ok(vec![T::default(); selection.len()]);
    }
    let mut bodies = Vec::with_capacity(selection.len());
    let order = for_each_part(table, selection, |reader, selection| {
        bodies.extend(values::decode_mixed(reader, selection, &mut decode)?);
        reader.clone().finish()
    })?;
    Ok(reorder(bodies, order))
}

/// What the text index knows of the rows of a page, as bitmaps.
#[derive(Debug)]
pub struct BodyMatches {
    /// The rows that may match. It has no bits beyond the rows of the page.
    pub possible: Rc<[u64]>,
    /// Those of them that may also not match; empty if there are none.
    pub unverified: Rc<[u64]>,
}

impl BodyMatches {
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.possible) + size_of_val(&*self.unverified)
    }
}

/// The positions of the set bits of each byte.
static SET_BITS: [[u8; 8]; 256] = {
    let mut table = [[0; 8]; 256];
    let mut byte = 1;
    while byte < table.len() {
        // The lowest bit, followed by those of a smaller byte.
        let [a, b, c, d, e, f, g, _] = table[byte & (byte - 1)];
        table[byte] = [byte.trailing_zeros() as u8, a, b, c, d, e, f, g];
        byte += 1;
    }
    table
};

/// Returns the positions of the `count` set bits of `bitmap`.
fn set_bits(bitmap: &[u64], count: usize) -> Vec<u32> {
    let mut rows = vec![0; count + 8];
    let mut len = 0;
    for (word, bits) in (0..).zip(bitmap).filter(|(_, bits)| **bits != 0) {
        // The bit count of each byte.
        let pairs = bits - (bits >> 1 & 0x5555_5555_5555_5555);
        let nibbles = (pairs & 0x3333_3333_3333_3333) + (pairs >> 2 & 0x3333_3333_3333_3333);
        let counts = (nibbles + (nibbles >> 4)) & 0x0f0f_0f0f_0f0f_0f0f;
        for (index, (byte, count)) in
            (8 * word..).zip(bits.to_le_bytes().into_iter().zip(counts.to_le_bytes()))
        {
            rows[len..len + 8]
                .copy_from_slice(&SET_BITS[usize::from(byte)].map(|bit| 8 * index + u32::from(bit)));
            len += usize::from(count);
        }
    }
    rows.truncate(count);
    rows
}

fn has_bit(bitmap: &[u64], row: u32) -> bool {
    bitmap[row as usize / 64] >> (row % 64) & 1 != 0
}

impl ColumnBatch<'_> {
    /// Deselects the rows that cannot match. It must precede the first access to a column.
    pub fn retain_matches(&mut self, BodyMatches { possible, unverified }: BodyMatches) {
        self.unverified = Some(unverified);
        let count = possible.iter().map(|bits| bits.count_ones() as usize).sum();
        if !self.positions().is_all() {
            self.retain(&Vec::from_iter(self.rows.iter().map(|row| has_bit(&possible, *row))));
        } else if count < self.len() {
            self.rows = set_bits(&possible, count).into();
        }
    }

    /// Returns whether each row must still be tested against the [body filters](crate::scan::Predicate::Body) and
    /// [searches](crate::scan::Predicate::Search) of the scan; `None` if all rows are known to pass them.
    pub fn unverified_bodies(&self) -> Option<Vec<bool>> {
        let mask = match &self.unverified {
            Some(bitmap) if bitmap.is_empty() => return None,
            Some(bitmap) => self.rows.iter().map(|row| has_bit(bitmap, *row)).collect(),
            None => vec![true; self.len()],
        };
        mask.contains(&true).then_some(mask)
    }

    /// Returns the bodies of log records.
    pub fn bodies(&self) -> Result<Vector, FormatError> {
        if self.is_empty() {
            return Ok(Vector::default());
        }
        self.page().table(|table| {
            if !has_bodies(table) {
                return Ok(Vector::nulls(self.len()));
            }
            let mut bodies = Vector::default();
            let selected = self.positions().selection();
            let order = for_each_part(table, &selected, |reader, selection| {
                let rows = selection.rows();
                bodies.append(gather::mixed(reader, Positions { count: selection.count(), rows: &rows })?);
                Ok(())
            })?;
            let others = if let Some(order) = order { bodies.gather(&order) } else { bodies };
            Ok(Vector::from_values(map_bodies::decode(table, &selected)?).coalesce(others))
        })
    }

    /// Evaluates `filter` on the encoded log bodies; `None` if it meets a body that is not a string.
    pub fn search_bodies(&self, filter: TextFilter<'_>) -> Result<Option<Vec<bool>>, FormatError> {
        if self.is_empty() {
            return Ok(Some(Vec::new()));
        }
        self.page().table(|table| {
            if !has_bodies(table) {
                return Ok(None);
            }
            let mut mask = Vec::with_capacity(self.len());
            let mut is_all_text = true;
            let order = for_each_part(table, &self.positions().selection(), |reader, selection| {
                is_all_text = is_all_text && values::skip_codes_if_all_text(reader, selection.count())?;
                if is_all_text {
                    mask.extend(search::find(reader, selection, filter)?);
                }
                Ok(())
            })?;
            Ok(is_all_text.then(|| reorder(mask, order)))
        })
    }
}
