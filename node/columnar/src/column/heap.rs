//! Stores decoded values without one allocation per value.

use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::{FormatError, Reader, Scalar, Selection, bytes, canonical, floats, integers, values};
use crate::model::AnyValue;

/// A value in a `ValueHeap`, without its type: a number, the position of a string, or the index of another value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cell(u64);

impl Cell {
    /// Returns the cell of a boolean, an integer or a double.
    #[inline]
    pub(crate) fn of_bits(bits: u64) -> Self {
        Cell(bits)
    }

    /// Returns the position of a string in its heap.
    #[inline]
    fn text_range(self) -> Range<usize> {
        let start = (self.0 >> 32) as usize;
        start..start + self.0 as u32 as usize
    }
}

/// The position of a row or value in one of several chunks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkPosition {
    pub(crate) chunk: u32,
    pub index: u32,
}

/// Converts the values at `positions`, given a column and the heap of each chunk.
///
/// Sorted rows alternate between chunks that do not fit in the CPU's caches. This loop has no unpredictable branch, so
/// the cache misses of many rows overlap.
#[inline]
pub(crate) fn interleave<'a, T: Copy, U>(
    columns: &[(&[T], &'a ValueHeap)],
    positions: &[ChunkPosition],
    convert: impl Fn(&'a ValueHeap, T) -> U,
) -> Vec<U> {
    let value = |position: &ChunkPosition| {
        let (values, heap) = columns[position.chunk as usize];
        convert(heap, values[position.index as usize])
    };
    positions.iter().map(value).collect()
}

/// Makes room for `factor` times the present values, including these. `factor` must be positive.
pub(crate) fn reserve_multiple<T>(values: &mut Vec<T>, factor: usize) {
    values.reserve_exact(values.len() * (factor - 1));
}

/// The strings and nested values that [`Cell`]s reference. Rows with the same dictionary entry share its bytes.
#[derive(Clone, Debug)]
pub(crate) struct ValueHeap {
    text: String,
    /// The first is the empty value, so that the default cell is valid for it.
    others: Vec<AnyValue>,
    /// `None` unless the heap is [shared](ValueHeap::shared).
    entries: Option<SharedEntries>,
}

/// The distinct entries of all dictionaries that were decoded into a heap.
#[derive(Clone, Debug, Default)]
struct SharedEntries {
    cells: HashTable<Cell>,
    hasher: RandomState,
}

impl ValueHeap {
    /// Creates a heap with room for `text_bytes` of strings.
    pub(crate) fn with_capacity(text_bytes: usize) -> Self {
        ValueHeap { text: String::with_capacity(text_bytes), others: vec![AnyValue::Empty], entries: None }
    }

    /// Creates a heap for the columns of many batches. Equal entries of their dictionaries get the same cell, which thus
    /// serves as a dictionary code.
    pub(crate) fn shared() -> Self {
        ValueHeap { entries: Some(SharedEntries::default()), ..ValueHeap::with_capacity(0) }
    }

    /// Makes room for `factor` times the present strings. `factor` must be positive.
    pub(crate) fn reserve_multiple(&mut self, factor: usize) {
        self.text.reserve_exact(self.text.len() * (factor - 1));
    }

    /// Decodes the selected values of a column with the type `code`. Rejects the same input as [`values::decode`].
    pub(crate) fn decode(
        &mut self,
        reader: &mut Reader<'_>,
        code: u8,
        selection: &Selection,
    ) -> Result<Vec<Cell>, FormatError> {
        Ok(match code {
            values::TEXT if bytes::has_dictionary(reader) => {
                bytes::decode_with(reader, selection, |bytes| self.push_entry(bytes))?
            }
            values::TEXT => bytes::decode_with(reader, selection, |bytes| self.push_text(bytes))?,
            values::BOOL => integers::decode_indices(reader, selection, 2)?
                .into_iter()
                .map(|bit| Cell(bit as u64))
                .collect(),
            values::INT => integers::decode_u64(reader, selection)?.into_iter().map(Cell).collect(),
            values::DOUBLE => {
                floats::decode(reader, selection)?.into_iter().map(|value| Cell(value.to_bits())).collect()
            }
            code => {
                let start = self.others.len();
                self.others.extend(values::decode(reader, code, selection)?);
                (start as u64..self.others.len() as u64).map(Cell).collect()
            }
        })
    }

    /// Adds a map, an array, a byte string or an empty value.
    pub(crate) fn push(&mut self, value: AnyValue) -> Cell {
        self.others.push(value);
        Cell(self.others.len() as u64 - 1)
    }

    /// Adds an entry of a dictionary, unless the heap is shared and has it already.
    fn push_entry(&mut self, bytes: &[u8]) -> Result<Cell, FormatError> {
        let Some(entries) = &self.entries else { return self.push_text(bytes) };
        let hash = entries.hasher.hash_one(bytes);
        if let Some(known) =
            entries.cells.find(hash, |cell| self.text.as_bytes()[cell.text_range()] == *bytes)
        {
            return Ok(*known);
        }
        let new = self.push_text(bytes)?;
        if let Some(SharedEntries { cells, hasher }) = &mut self.entries {
            cells.insert_unique(hash, new, |cell| hasher.hash_one(&self.text.as_bytes()[cell.text_range()]));
        }
        Ok(new)
    }

    #[inline]
    fn push_text(&mut self, bytes: &[u8]) -> Result<Cell, FormatError> {
        let text = std::str::from_utf8(bytes).map_err(|_| FormatError::Invalid { what: "UTF-8" })?;
        self.push_str(text).ok_or(FormatError::Invalid { what: "page size" })
    }

    /// Adds a string; `None` if the strings would reach 4 GiB.
    #[inline]
    pub(crate) fn push_str(&mut self, text: &str) -> Option<Cell> {
        let start = self.text.len();
        u32::try_from(start + text.len()).ok()?;
        self.text.push_str(text);
        Some(Cell((start as u64) << 32 | text.len() as u64))
    }

    /// Returns the value of a cell that was decoded with the type `code`.
    #[inline]
    pub(crate) fn get(&self, code: u8, cell: Cell) -> Scalar<'_> {
        match code {
            values::TEXT => Scalar::Text(self.text(cell)),
            values::BOOL => Scalar::Bool(cell.0 != 0),
            values::INT => Scalar::Int(cell.0 as i64),
            values::DOUBLE => Scalar::Double(f64::from_bits(cell.0)),
            _ => Scalar::Other(&self.others[cell.0 as usize]),
        }
    }

    #[inline]
    pub(crate) fn text(&self, cell: Cell) -> &str {
        &self.text[cell.text_range()]
    }

    /// Returns whether `cell` has the same bits as a cell of another heap with the same type `code`.
    pub(crate) fn is_identical(&self, code: u8, cell: Cell, (heap, other): (&ValueHeap, Cell)) -> bool {
        match (self.get(code, cell), heap.get(code, other)) {
            (Scalar::Text(text), Scalar::Text(other)) => text == other,
            (Scalar::Other(value), Scalar::Other(other)) => {
                let mut bytes = Vec::new();
                let mut others = Vec::new();
                canonical::put_value(&mut bytes, value);
                canonical::put_value(&mut others, other);
                bytes == others
            }
            _ => cell.0 == other.0,
        }
    }

    /// Same as [`Scalar::memory_bytes`], but does not access strings.
    #[inline]
    pub(crate) fn memory_bytes(&self, code: u8, cell: Cell) -> usize {
        if code == values::TEXT { cell.0 as u32 as usize } else { self.get(code, cell).memory_bytes() }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Effort;
    use super::*;

    fn decode(heap: &mut ValueHeap, texts: &[&str]) -> Vec<Cell> {
        let mut column = Vec::new();
        bytes::encode(&mut column, Effort::Fast, &Vec::from_iter(texts.iter().map(|text| text.as_bytes())));
        let all = Selection::all(texts.len());
        let cells = heap.decode(&mut Reader::new(&column, "texts"), values::TEXT, &all).unwrap();
        assert_eq!(Vec::from_iter(cells.iter().map(|cell| heap.text(*cell))), texts);
        cells
    }

    #[test]
    fn a_shared_heap_stores_each_dictionary_entry_once() {
        let mut heap = ValueHeap::shared();
        let first = decode(&mut heap, &["GET", "PUT", "GET", "PUT"]);
        let second = decode(&mut heap, &["PUT", "POST", "PUT", "POST"]);
        assert_eq!(first[1].0, second[0].0);
        assert_eq!(heap.text, "GETPUTPOST");
    }
}
