//! Finds the distinct strings of a column, for its dictionary encoding and its skip indexes.

use std::hash::BuildHasher;
use std::ptr;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::{Effort, RecentRows};

/// The distinct values of a column, in order of first occurrence.
pub(super) struct Dictionary {
    /// For each dictionary entry, the row in which it first occurs.
    pub(super) entries: Vec<u32>,
    /// For each row, the index of its dictionary entry.
    pub(super) indices: Vec<u32>,
}

impl Dictionary {
    /// Builds the dictionary; `None` if more than half of the values are distinct, or too many of the first ones.
    pub(super) fn of(values: &[&[u8]], effort: Effort) -> Option<Self> {
        if values.len() < 2 {
            return None;
        }
        if values.iter().all(|value| value.is_empty()) {
            return Some(Dictionary { entries: vec![0], indices: vec![0; values.len()] });
        }
        let hasher = RandomState::default();
        let mut first_rows = HashTable::<u32>::with_capacity(values.len() / 2);
        let mut entries = Vec::new();
        let mut indices = Vec::with_capacity(values.len());
        let mut recent = RecentRows::new();
        let value_of = |row: &u32| values[*row as usize];
        for (row, &value) in values.iter().enumerate() {
            // Rows often borrow the same slice, and comparing addresses avoids hashing it again.
            let same =
                recent.replace(value.as_ptr() as u64, row).filter(|other| ptr::eq(values[*other], value));
            if let Some(other) = same {
                indices.push(indices[other]);
                continue;
            }
            let hash = hasher.hash_one(value);
            if let Some(first) = first_rows.find(hash, |first| value_of(first) == value) {
                indices.push(indices[*first as usize]);
                continue;
            }

            // Segments try for longer: a few hundred distinct values look unique at first, and queries are much
            // faster on dictionary codes.
            let entries_max = if effort == Effort::Fast { row / 2 + 16 } else { row - row / 8 + 32 };
            if entries.len() >= entries_max.min(values.len() / 2) {
                return None;
            }
            first_rows.insert_unique(hash, row as u32, |first| hasher.hash_one(value_of(first)));
            indices.push(entries.len() as u32);
            entries.push(row as u32);
        }
        Some(Dictionary { entries, indices })
    }
}
