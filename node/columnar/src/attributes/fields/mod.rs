//! Field tables: the attributes or the structured bodies of a segment page, with one column per path and type
//! (`docs/design/storage.md`).
//!
//! ```text
//! order: {id: 7, paid: true}, retry: 1      columns: order (group), order.id, order.paid, retry
//! order: {id: 8}                            shapes:  0 has all four, and 1 the first two
//! ```
//!
//! A map is a *group* column without values, followed by the columns of its members. Each row has a shape, and each column
//! lists the shapes that have it. Reading one column therefore takes neither the keys of each row nor other columns, however
//! many shapes there are. The order of a shape's keys is stored only if it differs from that of the columns.

mod members;
mod read;
#[cfg(test)]
mod tests;
mod write;

use super::AttributeValues;
use crate::column::{Column, values};
pub(crate) use read::{FieldRows, FieldTable};
pub(crate) use write::FieldTableWriter;

/// The type code of a column that stands for a map whose members are columns too.
pub(crate) const GROUP: u8 = values::TYPES;

/// A map with a longer path is stored as one value. This bounds the size of the paths, and the depth of the groups.
pub(crate) const GROUP_PATH_BYTES_MAX: usize = 120;

/// Once a group has this many member columns, and [`NEW_MEMBERS_MAX`] for each of its maps, further maps with its path are
/// stored as one value, as is a map with more keys than this. Their keys are probably data, such as ids, and a column for each
/// would cost more than it saves.
pub(crate) const GROUP_MEMBERS_MAX: usize = 1024;

/// Once the groups of a table have this many member columns in total, and [`NEW_MEMBERS_MAX`] for each row, further maps are
/// stored as one value.
pub(super) const TABLE_MEMBERS_MAX: usize = 8192;

/// The number of columns that each map or row may add on average. Optional keys from a large schema stay below it.
pub(super) const NEW_MEMBERS_MAX: usize = 4;

/// A table takes up to this many page columns, its *blocks*. Block 0 begins with the layout.
const BLOCKS_MAX: u32 = 512;

/// Block `1 + n` can have only the `n`th of the [`listed_columns`], if there are at most this many. The later blocks are shared.
const OWN_BLOCKS_MAX: u32 = 256;

/// Yields the columns that a page summary lists, with their indices. If a table has too many, these are its top-level
/// columns, so that one map with many keys does not cost the other attributes their pruning.
pub(crate) fn listed_columns<'c, 'a>(
    columns: &'c [AttributeValues<'a>],
) -> impl Iterator<Item = (usize, &'c AttributeValues<'a>)> {
    let has_members = lists_members(columns);
    columns.iter().enumerate().filter(move |(_, column)| has_members || column.parent.is_none())
}

/// Returns whether [`listed_columns`] includes the members of groups.
pub(crate) fn lists_members(columns: &[AttributeValues<'_>]) -> bool {
    columns.len() <= OWN_BLOCKS_MAX as usize
}

/// The page columns of a field table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blocks {
    first_id: u32,
}

impl Blocks {
    pub(crate) const ATTRIBUTES: Blocks = Blocks { first_id: 1024 };
    pub(crate) const BODIES: Blocks = Blocks { first_id: 1024 + BLOCKS_MAX };
    pub(crate) const LINES: Blocks = Blocks { first_id: 1024 + 2 * BLOCKS_MAX };
    /// Its rows are the events of a page of spans.
    pub(crate) const EVENT_ATTRIBUTES: Blocks = Blocks { first_id: 1024 + 3 * BLOCKS_MAX };
    pub(crate) const ALL: [Blocks; 4] =
        [Blocks::ATTRIBUTES, Blocks::BODIES, Blocks::LINES, Blocks::EVENT_ATTRIBUTES];

    pub(crate) const fn column(self, block: u32) -> Column {
        Column::added(self.first_id + block)
    }

    pub(crate) fn contains(self, id: u32) -> bool {
        (self.first_id..self.first_id + BLOCKS_MAX).contains(&id)
    }

    /// Returns whether the page column `id` is a shared block without the layout.
    pub(crate) fn is_shared(self, id: u32) -> bool {
        self.contains(id) && id - self.first_id > OWN_BLOCKS_MAX
    }

    /// Returns the position among the [`listed_columns`] of the one that has the page column `id` to itself.
    pub(crate) fn owner(self, id: u32) -> Option<usize> {
        let index = id.checked_sub(self.first_id + 1).filter(|index| *index < OWN_BLOCKS_MAX)?;
        Some(index as usize)
    }
}
