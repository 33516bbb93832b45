//! Writes a field table.

use std::collections::{BTreeMap, VecDeque};

use foldhash::HashMap;
use oteld_env::bound;

use super::super::{AttributeValues, Shapes};
use super::{Blocks, OWN_BLOCKS_MAX, listed_columns, members};
use crate::column::{Effort, TableWriter, bytes, integers, put_varint};

/// A column of at least this size in bytes gets a block of its own. Each block costs about 25 bytes.
const OWN_BLOCK_BYTES_MIN: usize = 512;

/// The other columns fill blocks of this size in bytes, or of `1 / SHARED_BLOCKS_DIVISOR` of the table if that is more. Two
/// consecutive blocks exceed that size, which bounds their number.
const SHARED_BLOCK_BYTES: usize = 16 << 10;
const SHARED_BLOCKS_DIVISOR: usize = 64;

/// The rows of a field table before it is encoded.
#[derive(Debug)]
pub(crate) struct FieldTableWriter<'a> {
    /// A group precedes its members.
    pub(crate) columns: Vec<AttributeValues<'a>>,
    /// The columns of each shape, in the order in which they were sent.
    sequences: Vec<Vec<u32>>,
    /// The shape of each row.
    rows: Vec<u32>,
}

impl<'a> FieldTableWriter<'a> {
    /// Gives the members of maps their own columns.
    pub(crate) fn flattened(attributes: Shapes<'a>) -> Self {
        FieldTableWriter::new(attributes.flatten())
    }

    /// Takes the columns of `table` as they are.
    pub(crate) fn new(table: Shapes<'a>) -> Self {
        let mut sequences = Vec::new();
        let mut shape_of_node = HashMap::default();
        let mut rows = Vec::with_capacity(table.rows().len());
        for node in table.rows() {
            rows.push(*shape_of_node.entry(*node).or_insert_with(|| {
                sequences.push(table.sequence(*node));
                sequences.len() as u32 - 1
            }));
        }

        let positions = column_positions(&sequences, table.columns.len());
        sequences.iter_mut().flatten().for_each(|column| *column = positions[*column as usize]);
        let mut columns = Vec::from_iter(positions.iter().zip(table.columns));
        columns.sort_unstable_by_key(|(position, _)| **position);
        let mut columns = Vec::from_iter(columns.into_iter().map(|(_, column)| column));
        for column in &mut columns {
            column.parent = column.parent.map(|parent| positions[parent as usize]);
        }
        FieldTableWriter { columns, sequences, rows }
    }

    /// Adds the blocks to a page. A table without columns has none.
    pub(crate) fn encode(&self, page: &mut TableWriter<'_>, blocks: Blocks) {
        if self.columns.is_empty() {
            return;
        }
        let effort = page.effort();
        let parts = self.encode_parts(effort);
        let block_of_part = assign_blocks(&self.columns, &parts);
        let mut by_block = BTreeMap::<u32, Vec<&[u8]>>::new();
        for (block, part) in block_of_part.iter().zip(&parts) {
            by_block.entry(*block).or_default().push(part);
        }

        let mut layout = Vec::new();
        self.encode_columns(&mut layout, effort);
        integers::encode(&mut layout, effort, block_of_part.iter().map(|block| i64::from(*block)));
        integers::encode(&mut layout, effort, parts.iter().map(|part| part.len() as i64));
        put_varint(&mut layout, self.sequences.len() as u64);
        integers::encode(&mut layout, effort, self.rows.iter().map(|shape| i64::from(*shape)));
        by_block.entry(0).or_default().insert(0, &layout);
        for (block, parts) in by_block {
            page.column(blocks.column(block), |out, _| {
                parts.iter().for_each(|part| out.extend_from_slice(part))
            });
        }
    }

    fn encode_columns(&self, out: &mut Vec<u8>, effort: Effort) {
        put_varint(out, self.columns.len() as u64);
        bytes::encode_plain(
            out,
            effort,
            &Vec::from_iter(self.columns.iter().map(|column| column.path().as_bytes())),
        );
        integers::encode(out, effort, self.columns.iter().map(|column| i64::from(column.code)));
        let parents =
            (0_u32..).zip(&self.columns).map(|(index, column)| index - column.parent.unwrap_or(index));
        integers::encode(out, effort, parents.map(i64::from));
    }

    /// Returns the members and values of each column, followed by the orders.
    fn encode_parts(&self, effort: Effort) -> Vec<Vec<u8>> {
        let mut shapes_of_column = vec![Vec::new(); self.columns.len()];
        for (shape, sequence) in (0..).zip(&self.sequences) {
            sequence.iter().for_each(|column| shapes_of_column[*column as usize].push(shape));
        }
        let mut parts = Vec::with_capacity(self.columns.len() + 1);
        for (column, shapes) in self.columns.iter().zip(shapes_of_column) {
            let mut part = Vec::new();
            members::encode(&mut part, &shapes, self.sequences.len());
            column.encode(&mut part, effort);
            parts.push(part);
        }
        parts.push(self.encode_orders(effort));
        parts
    }

    /// Encodes the sequences that are not in the order of the columns. Returns no bytes if there are none.
    fn encode_orders(&self, effort: Effort) -> Vec<u8> {
        let unsorted =
            Vec::from_iter((0..).zip(&self.sequences).filter(|(_, sequence)| !sequence.is_sorted()));
        let mut out = Vec::new();
        if !unsorted.is_empty() {
            put_varint(&mut out, unsorted.len() as u64);
            integers::encode(&mut out, effort, unsorted.iter().map(|(shape, _)| *shape));
            integers::encode(&mut out, effort, unsorted.iter().map(|(_, sequence)| sequence.len() as i64));
            let columns = unsorted.iter().flat_map(|(_, sequence)| sequence.iter());
            integers::encode(&mut out, effort, columns.map(|column| i64::from(*column)));
        }
        out
    }
}

/// Returns the block of each part. The last part has the orders.
fn assign_blocks(columns: &[AttributeValues<'_>], parts: &[Vec<u8>]) -> Vec<u32> {
    let own_bytes_min = bound("own field block", OWN_BLOCK_BYTES_MIN);
    let mut own_blocks = vec![None; parts.len()];
    if listed_columns(columns).count() <= OWN_BLOCKS_MAX as usize {
        for (block, (index, _)) in (1..).zip(listed_columns(columns)) {
            own_blocks[index] = (parts[index].len() >= own_bytes_min).then_some(block);
        }
    }
    let total_bytes: usize = parts.iter().map(Vec::len).sum();
    let shared_bytes_max = bound("field block", SHARED_BLOCK_BYTES).max(total_bytes / SHARED_BLOCKS_DIVISOR);
    let mut blocks = Vec::with_capacity(parts.len());
    let mut shared = 0;
    let mut shared_bytes = 0;
    for (part, own_block) in parts.iter().zip(own_blocks) {
        if let Some(block) = own_block {
            blocks.push(block);
            continue;
        }
        shared_bytes += part.len();
        if shared_bytes > shared_bytes_max {
            shared = shared.max(OWN_BLOCKS_MAX) + 1;
            shared_bytes = part.len();
        }
        blocks.push(shared);
    }
    blocks
}

/// Returns a new position for each of `count` columns. If some order agrees with all `sequences`, the result does.
///
/// This is Kahn's topological sort. A cycle is broken at the column that occurred first, so a group always precedes its
/// members.
fn column_positions(sequences: &[Vec<u32>], count: usize) -> Vec<u32> {
    let mut successors = vec![Vec::new(); count];
    let mut predecessors = vec![0_usize; count];
    for pair in sequences.iter().flat_map(|sequence| sequence.windows(2)).filter(|pair| pair[0] != pair[1]) {
        successors[pair[0] as usize].push(pair[1]);
        predecessors[pair[1] as usize] += 1;
    }
    let mut ready = VecDeque::from_iter((0..count).filter(|column| predecessors[*column] == 0));
    let mut by_occurrence = 0..count;
    let mut positions = vec![None; count];
    let mut next_position = 0;
    while let Some(column) = ready.pop_front().or_else(|| by_occurrence.next()) {
        if positions[column].is_some() {
            continue;
        }
        positions[column] = Some(next_position);
        next_position += 1;
        for successor in successors[column].iter().map(|successor| *successor as usize) {
            predecessors[successor] -= 1;
            if predecessors[successor] == 0 {
                ready.push_back(successor);
            }
        }
    }
    positions.into_iter().flatten().collect()
}
