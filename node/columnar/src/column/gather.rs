//! Decodes chosen rows of a column into flat arrays and [`Vector`]s, without allocating per value.

use std::borrow::Cow;

use super::bytes::{by_templates, expanded_max, read_entries};
use super::integers::{self, BLOCK};
use super::templates::Templates;
use super::values::{self, DOUBLE, INT, TEXT, TYPES};
use super::vector::{Entries, TextBuffer};
use super::{FormatError, Reader, Selection, Vector, floats};

/// The rows to decode from a column: a selection vector.
#[derive(Clone, Copy, Debug)]
pub struct Positions<'a> {
    /// Number of values in the column.
    pub count: usize,
    /// Strictly ascending positions below `count`.
    pub rows: &'a [u32],
}

impl Positions<'_> {
    pub(crate) fn is_all(self) -> bool {
        self.rows.len() == self.count
    }

    pub(crate) fn selection(self) -> Selection {
        if self.is_all() {
            return Selection::all(self.count);
        }
        Selection::of(self.count, self.rows.iter().map(|row| *row as usize..*row as usize + 1))
    }

    /// Returns the chosen elements of `values`, which must contain the whole column.
    pub(crate) fn take<T: Copy>(self, values: Vec<T>) -> Vec<T> {
        if self.is_all() { values } else { self.rows.iter().map(|row| values[*row as usize]).collect() }
    }
}

/// Maps rows onto a sparse column, in which each row has any number of values.
pub(crate) struct SparsePositions {
    count: usize,
    /// The position of the first value of each chosen row that has one.
    firsts: Vec<u32>,
    /// For each chosen row, whether it has a value.
    pub is_present: Vec<bool>,
}

impl SparsePositions {
    /// `lengths` yields the number of values of every row, chosen or not.
    pub(crate) fn new(at: Positions<'_>, lengths: impl Iterator<Item = u32>) -> Self {
        let mut count = 0_u32;
        let starts = lengths.map(|len| {
            let start = count;
            count = count.saturating_add(len);
            if count > start { start } else { u32::MAX }
        });
        let mut firsts = at.take(starts.collect());
        let is_present: Vec<bool> = firsts.iter().map(|first| *first != u32::MAX).collect();
        super::retain_by_mask(&mut firsts, &is_present);
        SparsePositions { count: count as usize, firsts, is_present }
    }

    /// Same as [`SparsePositions::new`] for rows with at most one value. `rows` has an element for every row.
    #[inline]
    pub(crate) fn of_optional<T>(at: Positions<'_>, rows: &[T], has_value: impl Fn(&T) -> bool) -> Self {
        if at.is_all() {
            let is_present = Vec::from_iter(rows.iter().map(has_value));
            // Sums of bytes vectorize with the most lanes.
            let sums = is_present.chunks(128).map(|chunk| chunk.iter().map(|has| u8::from(*has)).sum::<u8>());
            let count: u32 = sums.map(u32::from).sum();
            return SparsePositions { count: count as usize, firsts: (0..count).collect(), is_present };
        }
        // A bitmap of the rows with a value, and the number of values before each of its words.
        let mut count = 0;
        let words = Vec::from_iter(rows.chunks(64).map(|rows| {
            let bits = rows.iter().rfold(0, |bits, row| bits << 1 | u64::from(has_value(row)));
            count += bits.count_ones();
            (bits, count - bits.count_ones())
        }));
        let word_of = |row: &u32| words[*row as usize / 64];
        let is_present = Vec::from_iter(at.rows.iter().map(|row| word_of(row).0 >> (row % 64) & 1 == 1));
        let mut firsts = at.rows.to_vec();
        super::retain_by_mask(&mut firsts, &is_present);
        for row in &mut firsts {
            let (bits, before) = word_of(row);
            *row = before + (bits & ((1 << (*row % 64)) - 1)).count_ones();
        }
        SparsePositions { count: count as usize, firsts, is_present }
    }

    pub(crate) fn positions(&self) -> Positions<'_> {
        Positions { count: self.count, rows: &self.firsts }
    }
}

/// Decodes integers. Blocks without a chosen row are skipped.
pub fn integers(reader: &mut Reader<'_>, at: Positions<'_>) -> Result<Vec<i64>, FormatError> {
    if at.is_all() {
        return all_integers(reader, at.count);
    }
    reader.check_count(at.count as u64)?;
    let mut values = Vec::with_capacity(at.rows.len());
    let mut block = Vec::with_capacity(BLOCK);
    let mut rows = at.rows;
    for start in (0..at.count).step_by(BLOCK) {
        let len = BLOCK.min(at.count - start);
        let (within, later) = rows.split_at(rows.partition_point(|row| (*row as usize) < start + len));
        rows = later;
        if within.is_empty() {
            integers::skip_block(reader, len)?;
            continue;
        }
        block.clear();
        integers::decode_block(reader, len, &mut block)?;
        values.extend(within.iter().map(|row| block[*row as usize - start]));
    }
    Ok(values)
}

/// Decodes a whole column of `count` integers.
pub(crate) fn all_integers(reader: &mut Reader<'_>, count: usize) -> Result<Vec<i64>, FormatError> {
    let mut values = Vec::with_capacity(reader.check_count(count as u64)?);
    while values.len() < count {
        integers::decode_block(reader, BLOCK.min(count - values.len()), &mut values)?;
    }
    Ok(values)
}

/// Decodes dictionary indices. Fails if one is not in `0..limit`.
pub fn indices(reader: &mut Reader<'_>, at: Positions<'_>, limit: usize) -> Result<Vec<u32>, FormatError> {
    if at.is_all() {
        return all_indices(reader, at.count, limit);
    }
    let mut indices = Vec::with_capacity(at.rows.len());
    narrow(&integers(reader, at)?, limit, &mut indices)?;
    Ok(indices)
}

/// Same as [`indices`], for a whole column of `count` values.
pub(crate) fn all_indices(
    reader: &mut Reader<'_>,
    count: usize,
    limit: usize,
) -> Result<Vec<u32>, FormatError> {
    let mut indices = Vec::with_capacity(reader.check_count(count as u64)?);
    let mut block = Vec::new();
    while indices.len() < count {
        let len = BLOCK.min(count - indices.len());
        // Most blocks of indices need not be widened to 64 bits.
        if let Some((base, offsets)) = integers::read_byte_block(reader, len) {
            let largest = u32::from(offsets.iter().copied().fold(0, u8::max));
            let base = u32::try_from(base)
                .ok()
                .filter(|base| base.checked_add(largest).is_some_and(|index| (index as usize) < limit));
            let base = base.ok_or(INVALID_INDEX)?;
            indices.extend(offsets.iter().map(|offset| base + u32::from(*offset)));
        } else {
            block.clear();
            integers::decode_block(reader, len, &mut block)?;
            narrow(&block, limit, &mut indices)?;
        }
    }
    Ok(indices)
}

const INVALID_INDEX: FormatError = FormatError::Invalid { what: "index" };

fn narrow(values: &[i64], limit: usize, indices: &mut Vec<u32>) -> Result<(), FormatError> {
    let last = limit.min(u32::MAX as usize) as i64 - 1;
    let signs = values.iter().fold(0, |signs, value| signs | value | last.wrapping_sub(*value));
    indices.extend(values.iter().map(|value| *value as u32));
    if signs < 0 { Err(INVALID_INDEX) } else { Ok(()) }
}

/// The concatenated strings of a byte column, and the index of each chosen row's string.
struct Strings<'a> {
    bytes: Cow<'a, [u8]>,
    lengths: Vec<usize>,
    indices: Vec<u32>,
}

fn strings<'a>(reader: &mut Reader<'a>, at: Positions<'_>) -> Result<Strings<'a>, FormatError> {
    if let Some(stored) = by_templates(reader)? {
        let bytes_max = expanded_max(&stored);
        let (bytes, lengths) =
            Templates::read(stored)?.with_texts(at.count)?.write(&at.selection(), bytes_max)?;
        return Ok(Strings { bytes: bytes.into(), indices: (0..lengths.len() as u32).collect(), lengths });
    }
    let entries = read_entries(reader, at.count)?;
    let indices =
        if entries.is_dictionary { indices(reader, at, entries.lengths.len())? } else { at.rows.to_vec() };
    Ok(Strings { bytes: entries.bytes, lengths: entries.lengths, indices })
}

fn as_ids<'b, const N: usize>(bytes: &'b [u8], lengths: &[usize]) -> Result<&'b [[u8; N]], FormatError> {
    match lengths.iter().fold(0, |wrong, len| wrong | len ^ N) {
        0 => Ok(bytes.as_chunks().0),
        _ => Err(FormatError::Invalid { what: "id length" }),
    }
}

/// Decodes ids of `N` bytes.
pub fn ids<const N: usize>(reader: &mut Reader<'_>, at: Positions<'_>) -> Result<Vec<[u8; N]>, FormatError> {
    let Strings { bytes, lengths, indices } = strings(reader, at)?;
    let ids = as_ids(&bytes, &lengths)?;
    Ok(indices.iter().map(|index| ids[*index as usize]).collect())
}

/// Returns every id in a column of `count` ids at least once. Reads only the dictionary if there is one.
pub fn id_entries<const N: usize>(
    reader: &mut Reader<'_>,
    count: usize,
) -> Result<Vec<[u8; N]>, FormatError> {
    if by_templates(&mut reader.clone())?.is_some() {
        return super::bytes::decode_arrays(reader, &Selection::all(count));
    }
    let entries = read_entries(reader, count)?;
    Ok(as_ids(&entries.bytes, &entries.lengths)?.to_vec())
}

/// Returns whether each chosen row's id satisfies `matches`, which is called once per dictionary entry.
pub fn test_ids<const N: usize>(
    reader: &mut Reader<'_>,
    at: Positions<'_>,
    matches: impl Fn([u8; N]) -> bool,
) -> Result<Vec<bool>, FormatError> {
    let Strings { bytes, lengths, indices } = strings(reader, at)?;
    let results: Vec<bool> = as_ids(&bytes, &lengths)?.iter().copied().map(matches).collect();
    Ok(indices.iter().map(|index| results[*index as usize]).collect())
}

/// Decodes a column of values with the type code `code`.
pub fn vector(reader: &mut Reader<'_>, code: u8, at: Positions<'_>) -> Result<Vector, FormatError> {
    Ok(match code {
        _ if at.rows.is_empty() => {
            values::skip(reader, code, at.count)?;
            Vector::default()
        }
        TEXT => {
            let Strings { bytes, lengths: mut ends, indices } = strings(reader, at)?;
            let mut end = 0;
            for len in &mut ends {
                end += *len;
                *len = end;
            }
            Vector::indexed(Entries::Texts(TextBuffer::new(bytes.into_owned(), ends)?), indices)
        }
        values::BOOL => {
            let entries = Entries::Values(vec![false.into(), true.into()]);
            Vector::indexed(entries, indices(reader, at, 2)?)
        }
        INT => Vector::from_ints(integers(reader, at)?),
        DOUBLE => {
            Vector::plain(Entries::Doubles(at.take(floats::decode(reader, &Selection::all(at.count))?)))
        }
        _ => Vector::plain(Entries::Values(values::decode(reader, code, &at.selection())?)),
    })
}

/// Decodes a mixed-type column.
pub(crate) fn mixed(reader: &mut Reader<'_>, at: Positions<'_>) -> Result<Vector, FormatError> {
    let codes = all_indices(reader, at.count, usize::from(TYPES))?;
    let mut mixed = Vector::nulls(at.rows.len());
    for code in (0..TYPES).filter(|code| codes.contains(&u32::from(*code))) {
        let sparse = SparsePositions::new(at, codes.iter().map(|other| u32::from(*other == u32::from(code))));
        mixed = mixed.coalesce(vector(reader, code, sparse.positions())?.scatter(&sparse.is_present));
    }
    Ok(mixed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Effort;
    use super::*;

    proptest! {
        #[test]
        fn optional_values_are_located_like_lists(rows in prop::collection::vec(any::<(bool, bool)>(), 0..200)) {
            let chosen = Vec::from_iter((0..).zip(&rows).filter(|(_, row)| row.0).map(|(index, _)| index));
            for chosen in [chosen, (0..rows.len() as u32).collect()] {
                let at = Positions { count: rows.len(), rows: &chosen };
                let [found, expected] = [
                    SparsePositions::of_optional(at, &rows, |row| row.1),
                    SparsePositions::new(at, rows.iter().map(|row| u32::from(row.1))),
                ]
                .map(|sparse| (sparse.count, sparse.firsts, sparse.is_present));
                prop_assert_eq!(found, expected);
            }
        }

        #[test]
        fn indices_round_trip_unless_one_is_out_of_range(
            base in prop_oneof![-2_i64..300, Just(i64::from(u32::MAX) - 3)],
            offsets in prop_oneof![
                prop::collection::vec(0_i64..1, 0..300),
                prop::collection::vec(0_i64..200, 0..300),
                prop::collection::vec(0_i64..999, 0..300),
            ],
            slack in -1_i64..3,
        ) {
            let values: Vec<i64> = offsets.iter().map(|offset| base + offset).collect();
            let limit = (values.iter().copied().max().unwrap_or(0) + slack).clamp(0, i64::from(u32::MAX));
            let expected: Option<Vec<u32>> =
                values.iter().map(|value| (0..limit).contains(value).then_some(*value as u32)).collect();
            for effort in [Effort::Fast, Effort::Small, Effort::Compressed] {
                let mut bytes = Vec::new();
                integers::encode(&mut bytes, effort, values.iter().copied());
                let decoded = all_indices(&mut Reader::new(&bytes, "test"), values.len(), limit as usize);
                prop_assert_eq!(&decoded.ok(), &expected);
            }
        }
    }
}
