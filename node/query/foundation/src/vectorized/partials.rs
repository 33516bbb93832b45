//! The partial aggregates of a storage node, in one buffer. A query can have millions of groups, of which `topk` keeps ten.
//!
//! Layout, for each group in the order of the keys: the key's length (varint), the key, the cell count (varint), and for each
//! cell its index times two plus whether it has values (varint), its row count (varint) and, if it has values, their sum,
//! minimum and maximum (8 bytes each).

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use bytes::Bytes;
use oteld_columnar::column::{Reader, put_varint};
use oteld_columnar::scan::{FormatError, ScanBudget, ScanError};
use oteld_env::cancellation_point;
use serde::{Deserialize, Serialize};

use super::Statistics;
use super::groups::compare_keys;
use crate::QueryError;
use crate::footprint::grow;

const VARINT_BYTES_MAX: usize = 10;
const VALUES_BYTES: usize = 3 * size_of::<f64>();

/// Groups, each with the statistics of some steps or intervals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Partials(Bytes);

impl Partials {
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Encodes [`Partials`], which stay charged until the query ends.
#[derive(Default)]
pub struct PartialsWriter(Vec<u8>);

impl PartialsWriter {
    /// Appends a group, whose key must follow the previous one. `cells` has an index for each.
    pub fn push(
        &mut self,
        key: &[u8],
        cells: &[(u32, Statistics)],
        budget: &ScanBudget,
    ) -> Result<(), ScanError> {
        let out = &mut self.0;
        grow(out, key.len() + 2 * VARINT_BYTES_MAX, budget)?;
        put_varint(out, key.len() as u64);
        out.extend_from_slice(key);
        put_varint(out, cells.len() as u64);
        for (index, statistics) in cells {
            grow(out, 2 * VARINT_BYTES_MAX + VALUES_BYTES, budget)?;
            put_varint(out, u64::from(*index) << 1 | u64::from(statistics.has_values()));
            put_varint(out, statistics.count);
            if statistics.has_values() {
                out.extend(
                    [statistics.sum(), statistics.min, statistics.max].map(f64::to_le_bytes).as_flattened(),
                );
            }
        }
        Ok(())
    }

    pub fn finish(self) -> Partials {
        Partials(self.0.into())
    }
}

/// The statistics of one step or interval from one storage node.
#[derive(Clone, Copy, Debug)]
pub struct Cell {
    pub index: u32,
    pub(crate) statistics: Statistics,
    /// The index of the reply, and the position of this cell among all of the reply's. They locate data outside [`Partials`].
    pub reply: usize,
    pub position: usize,
}

/// A group with the cells of all replies.
pub struct MergedGroup<'a> {
    /// It has not been validated.
    pub key: &'a [u8],
    /// Sorted by index, and then by sum, so that rounding does not depend on the order of the replies.
    pub cells: &'a [Cell],
    /// The index of each reply that has the group, and the position of the group among the reply's.
    pub origins: &'a [(usize, usize)],
}

/// A position in a reply, after the key of a group.
struct Cursor<'a> {
    key: &'a [u8],
    reader: Reader<'a>,
    reply: usize,
    groups_read: usize,
    cells_read: usize,
}

impl Cursor<'_> {
    /// Reads the next key, and returns false at the end.
    fn advance(&mut self) -> Result<bool, FormatError> {
        if self.reader.remaining() == 0 {
            return Ok(false);
        }
        let len = self.reader.length()?;
        self.key = self.reader.take(len)?;
        Ok(true)
    }

    fn read_cells(&mut self, index_end: u32, cells: &mut Vec<Cell>) -> Result<(), FormatError> {
        let reader = &mut self.reader;
        for _ in 0..reader.length()? {
            let tagged = reader.varint()?;
            let index = u32::try_from(tagged >> 1).ok().filter(|index| *index < index_end);
            let mut statistics = Statistics::of_count(reader.varint()?);
            if tagged & 1 == 1 {
                let mut float = || reader.u64().map(f64::from_bits);
                statistics = statistics.with_values(float()?, float()?, float()?);
            }
            let index = index.ok_or_else(|| reader.invalid())?;
            cells.push(Cell { index, statistics, reply: self.reply, position: self.cells_read });
            self.cells_read += 1;
        }
        self.groups_read += 1;
        Ok(())
    }
}

impl Ord for Cursor<'_> {
    /// The least key is the greatest cursor, which is at the top of a heap.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        compare_keys(other.key, self.key)
    }
}

impl PartialOrd for Cursor<'_> {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Cursor<'_> {}

/// Visits the groups of all replies in the order of their keys, holding one at a time.
///
/// # Errors
/// Fails if a reply is malformed, or has an index that is not below `index_end`.
pub fn merge<'a>(
    replies: impl Iterator<Item = &'a Partials>,
    index_end: u32,
    mut visit: impl FnMut(MergedGroup<'_>) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    let malformed = |_| QueryError::wrong_reply();
    let mut cursors = BinaryHeap::new();
    for (reply, partials) in replies.enumerate() {
        let reader = Reader::new(&partials.0, "partial aggregates");
        let mut cursor = Cursor { key: &[], reader, reply, groups_read: 0, cells_read: 0 };
        if cursor.advance().map_err(malformed)? {
            cursors.push(cursor);
        }
    }
    let mut cells = Vec::new();
    let mut origins = Vec::new();
    while let Some(key) = cursors.peek().map(|cursor| cursor.key) {
        cancellation_point();
        cells.clear();
        origins.clear();
        while let Some(mut cursor) = cursors.peek_mut().filter(|cursor| cursor.key == key) {
            origins.push((cursor.reply, cursor.groups_read));
            cursor.read_cells(index_end, &mut cells).map_err(malformed)?;
            if !cursor.advance().map_err(malformed)? {
                PeekMut::pop(cursor);
            }
        }
        if origins.len() > 1 {
            cells.sort_by(|a, b| {
                a.index.cmp(&b.index).then(a.statistics.sum().total_cmp(&b.statistics.sum()))
            });
        }
        visit(MergedGroup { key, cells: &cells, origins: &origins })?;
    }
    Ok(())
}

/// Adds up cells with the same index.
pub fn total(cells: &[Cell]) -> Statistics {
    cells[1..].iter().fold(cells[0].statistics, |total, cell| total.merge(&cell.statistics))
}
