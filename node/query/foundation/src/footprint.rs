//! Estimates the heap size of collections, for charging them to a query's memory budget.
//! `tests/memory` compares the charges with the real allocations.

use oteld_columnar::scan::{MemoryReservation, ScanBudget, ScanError};

/// Estimates the size of the nodes of a `BTreeMap<K, V>` with `len` entries. A node has room for 11 entries,
/// and insertion in key order leaves it about half full.
pub fn btree_bytes<K, V>(len: usize) -> usize {
    let slots = match len {
        0 => 0,
        1..=11 => 12,
        _ => 12 + 2 * len,
    };
    slots * (size_of::<K>() + size_of::<V>())
}

/// Makes room for `additional` items, and charges the new capacity until the query ends. The capacity grows
/// by a quarter, because doubling would reject queries that need little more than half of the budget.
#[inline]
pub fn grow<T>(items: &mut Vec<T>, additional: usize, budget: &ScanBudget) -> Result<(), ScanError> {
    let spare = items.capacity() - items.len();
    if spare < additional {
        let additional = additional.max(items.len() / 4).max(1024 / size_of::<T>().max(1));
        budget.reserve((additional - spare) * size_of::<T>())?;
        items.reserve_exact(additional);
    }
    Ok(())
}

/// Same as [`grow`], and charges `memory`.
#[inline]
pub fn reserve<T>(
    items: &mut Vec<T>,
    additional: usize,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), ScanError> {
    let spare = items.capacity() - items.len();
    if spare < additional {
        let additional = additional.max(items.len() / 4 + items.len().clamp(1, 64));
        memory.add((additional - spare) * size_of::<T>())?;
        items.reserve_exact(additional);
    }
    Ok(())
}
