//! Encoding of the bucket counts of histograms. Both layouts start with the length of each list.
//!
//! The *point-major* layout concatenates the lists. The *bucket-major* layout transposes each run of lists of equal
//! length: the first count of every list, then the second, and so on. Points are sorted by series and time, so
//! neighbouring counts are then consecutive values of one counter, and their deltas are small.

use std::ops::Range;

use super::put_numbers;
use crate::column::{Effort, FormatError, Reader, Selection, integers};

/// An element of the lists, and its column encoding.
pub(super) trait ListItem: Copy + Default {
    fn encode(out: &mut Vec<u8>, effort: Effort, items: impl Iterator<Item = Self> + Clone);
    fn decode(reader: &mut Reader<'_>, items: &Selection) -> Result<Vec<Self>, FormatError>;
}

impl ListItem for u64 {
    fn encode(out: &mut Vec<u8>, effort: Effort, counts: impl Iterator<Item = Self> + Clone) {
        integers::encode_u64(out, effort, counts);
    }

    fn decode(reader: &mut Reader<'_>, items: &Selection) -> Result<Vec<Self>, FormatError> {
        integers::decode_u64(reader, items)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BucketOrder {
    PointMajor,
    BucketMajor,
}

impl BucketOrder {
    /// Appends one list of counts per item.
    pub(super) fn encode<T, I: ListItem>(
        self,
        out: &mut Vec<u8>,
        effort: Effort,
        items: &[T],
        list: impl Fn(&T) -> &[I],
    ) {
        put_numbers(out, effort, items, |item| list(item).len() as i64);
        if self == BucketOrder::PointMajor {
            return I::encode(out, effort, items.iter().flat_map(&list).copied());
        }
        let mut counts = Vec::with_capacity(items.iter().map(|item| list(item).len()).sum());
        for run in items.chunk_by(|a, b| list(a).len() == list(b).len()) {
            for bucket in 0..list(&run[0]).len() {
                counts.extend(run.iter().map(|item| list(item)[bucket]));
            }
        }
        I::encode(out, effort, counts.iter().copied());
    }

    /// Returns the length of each selected list, and the concatenated lists.
    pub(super) fn decode<I: ListItem>(
        self,
        reader: &mut Reader<'_>,
        selection: &Selection,
    ) -> Result<(Vec<usize>, Vec<I>), FormatError> {
        if self == BucketOrder::PointMajor {
            let (lengths, items) = integers::decode_counts(reader, selection)?;
            return Ok((lengths, I::decode(reader, &items)?));
        }
        let (lengths, all_items) = integers::decode_counts(reader, &Selection::all(selection.count()))?;
        let (items, shapes) = select_transposed(&lengths, selection);
        let transposed = I::decode(reader, &Selection::of(all_items.count(), items))?;
        let mut counts = vec![I::default(); transposed.len()];
        let mut start = 0;
        for (rows, width) in shapes {
            let run = start..start + rows * width;
            for (bucket, column) in transposed[run.clone()].chunks_exact(rows).enumerate() {
                let lists = counts[run.clone()].chunks_exact_mut(width);
                lists.zip(column).for_each(|(list, count)| list[bucket] = *count);
            }
            start = run.end;
        }
        Ok((selection.take(lengths), counts))
    }
}

/// Returns the positions of the counts of the selected lists in the bucket-major layout. Also returns the number of
/// selected lists and their length for each run that has such counts.
fn select_transposed(lengths: &[usize], selection: &Selection) -> (Vec<Range<usize>>, Vec<(usize, usize)>) {
    let mut items = Vec::new();
    let mut shapes = Vec::new();
    let mut first_row = 0;
    let mut first_item = 0;
    let mut ranges = selection.ranges();
    for run in lengths.chunk_by(|a, b| a == b) {
        let end_row = first_row + run.len();
        let width = run[0];
        ranges = &ranges[ranges.partition_point(|rows| rows.end <= first_row)..];
        let in_run = ranges.iter().take_while(|rows| rows.start < end_row);
        let in_run =
            in_run.map(|rows| rows.start.max(first_row) - first_row..rows.end.min(end_row) - first_row);
        let selected: usize = in_run.clone().map(|rows| rows.len()).sum();
        if selected > 0 && width > 0 {
            for column in (0..width).map(|bucket| first_item + bucket * run.len()) {
                items.extend(in_run.clone().map(|rows| column + rows.start..column + rows.end));
            }
            shapes.push((selected, width));
        }
        (first_row, first_item) = (end_row, first_item + width * run.len());
    }
    (items, shapes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ORDERS: [BucketOrder; 2] = [BucketOrder::PointMajor, BucketOrder::BucketMajor];

    fn encoded(order: BucketOrder, lists: &[Vec<u64>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        order.encode(&mut bytes, Effort::Small, lists, Vec::as_slice);
        bytes
    }

    #[test]
    fn cumulative_counts_are_smaller_in_bucket_major_order() {
        let list = |time: u64| {
            (0..12).map(|bucket| (100_000 + 3 * time + time * bucket % 3) * (1 + bucket)).collect()
        };
        let lists: Vec<Vec<u64>> = (0..240).map(list).collect();
        let [point_major, bucket_major] = ORDERS.map(|order| encoded(order, &lists).len());
        assert!(2 * bucket_major < point_major, "{bucket_major} and {point_major} bytes");
    }

    proptest! {
        #[test]
        fn selected_lists_round_trip(
            runs in prop::collection::vec((0..5_u64, 1..90_u64, any::<u64>()), 0..8),
            mask in prop::collection::vec(prop::bool::weighted(0.7), 1..40),
        ) {
            let run = |(width, rows, seed): (u64, u64, u64)| {
                (0..rows).map(move |row| (0..width).map(|bucket| seed ^ (row << 3 | bucket)).collect())
            };
            let lists: Vec<Vec<u64>> = runs.into_iter().flat_map(run).collect();
            let all = Selection::all(lists.len());
            for selection in [all.narrow(|row| mask[row % mask.len()]), Selection::patchy(lists.len()), all] {
                let expected = selection.take(lists.clone());
                for order in ORDERS {
                    let bytes = encoded(order, &lists);
                    let mut reader = Reader::new(&bytes, "buckets");
                    let found = order.decode::<u64>(&mut reader, &selection)?;
                    prop_assert_eq!(found, (expected.iter().map(Vec::len).collect(), expected.concat()));
                    reader.finish()?;
                }
            }
        }

        #[test]
        fn bucket_decoding_never_panics(bytes: Vec<u8>, count in 0_usize..300) {
            let _ = BucketOrder::BucketMajor.decode::<u64>(&mut Reader::new(&bytes, "buckets"), &Selection::patchy(count));
        }
    }
}
