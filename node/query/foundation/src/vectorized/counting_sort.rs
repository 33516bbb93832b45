//! A stable counting sort of items by their group or cell id.

/// The values of each id, contiguous and in their original order.
pub struct SortedById<T> {
    pub values: Vec<T>,
    /// For each id, the end of its run in `values`.
    pub ends: Vec<u32>,
}

/// Sorts `items` by id, and converts each with its index to a value. `order` lists all ids from 0 to its length, in the
/// order of the result.
#[inline]
pub fn counting_sort<I, T: Clone + Default>(
    items: &[(u32, I)],
    order: impl ExactSizeIterator<Item = u32>,
    value: impl Fn(u32, &I) -> T,
) -> SortedById<T> {
    let mut ends = vec![0_u32; order.len()];
    items.iter().for_each(|(id, _)| ends[*id as usize] += 1);

    // Each count becomes the start of its run, and then advances to the end.
    let mut start = 0;
    for id in order {
        let count = std::mem::replace(&mut ends[id as usize], start);
        start += count;
    }
    let mut values = vec![T::default(); items.len()];
    for (index, (id, item)) in (0..).zip(items) {
        values[ends[*id as usize] as usize] = value(index, item);
        ends[*id as usize] += 1;
    }
    SortedById { values, ends }
}
