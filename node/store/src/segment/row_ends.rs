//! Row boundaries of each series or stream, run-length encoded because neighbours usually have equal row
//! counts.

use std::ops::Range;

use super::Group;

/// For each series or stream, its exclusive end row within its (shard, tenant) group.
#[derive(Debug, Default)]
pub(crate) struct RowEnds(Box<[Run]>);

/// Consecutive series or streams of one shard and tenant that all have the same row count.
#[derive(Clone, Copy, Debug)]
struct Run {
    /// Index in the segment's dictionary of the first series or stream that this run-length entry covers.
    first_entry: u32,
    rows_each: u32,
    /// Number of rows of the same shard and tenant that precede this run.
    start: u64,
}

impl Run {
    fn end_of(&self, name: usize) -> u64 {
        self.start + u64::from(self.rows_each) * (name - self.first_entry as usize + 1) as u64
    }
}

impl RowEnds {
    /// Builds the boundaries from `rows`, the row count of each series or stream.
    pub(super) fn new(groups: &[Group], rows: &[u32]) -> Self {
        let mut runs: Vec<Run> = Vec::new();
        for group in groups {
            let mut start = 0;
            let of_group = rows.get(group.entries.clone()).unwrap_or_default();
            for (first_entry, rows_each) in group.entries.clone().zip(of_group) {
                let extends_run = first_entry > group.entries.start
                    && runs.last().is_some_and(|last| last.rows_each == *rows_each);
                if !extends_run {
                    runs.push(Run { first_entry: first_entry as u32, rows_each: *rows_each, start });
                }
                start += u64::from(*rows_each);
            }
        }
        RowEnds(runs.into())
    }

    /// Returns the exclusive end row of each series or stream in the dictionary index range `names`. All must
    /// belong to the same shard and tenant.
    pub(crate) fn of(&self, names: Range<usize>) -> impl Iterator<Item = u64> {
        let mut run = self.run_of(names.start);
        names.map(move |name| {
            if self.0.get(run + 1).is_some_and(|next| next.first_entry as usize <= name) {
                run += 1;
            }
            self.0[run].end_of(name)
        })
    }

    /// Returns the rows of one series or stream within its group.
    #[inline]
    pub(super) fn rows(&self, entry: usize) -> Range<u64> {
        let run = &self.0[self.run_of(entry)];
        run.end_of(entry) - u64::from(run.rows_each)..run.end_of(entry)
    }

    /// Returns the dictionary index of the series or stream that contains `row`, or `names.end` if none does.
    /// `names` is the dictionary index range of one shard and tenant.
    pub(super) fn after(&self, names: Range<usize>, row: u64) -> usize {
        let runs = &self.0[self.run_of(names.start)..];
        let runs = &runs[..runs.partition_point(|run| (run.first_entry as usize) < names.end)];
        // Runs without rows start where the next one does, so the last run that starts in time has the row.
        let Some(run) = runs[..runs.partition_point(|run| run.start <= row)].last() else { return names.end };
        let offset = (row - run.start).checked_div(run.rows_each.into()).unwrap_or(u64::MAX);
        (run.first_entry as usize).saturating_add(offset as usize).min(names.end)
    }

    fn run_of(&self, name: usize) -> usize {
        self.0.partition_point(|run| run.first_entry as usize <= name).saturating_sub(1)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::{Shard, Tenant};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn row_ends_are_prefix_sums(groups in prop::collection::vec(prop::collection::vec(0_u32..4, 1..9), 1..5)) {
            let mut of_groups = Vec::new();
            let mut at = 0;
            for rows in &groups {
                let entries = at..at + rows.len();
                at = entries.end;
                of_groups.push(Group { shard: Shard(0), tenant: Tenant::default(), rows: 0, pages: 0..0, entries });
            }
            let ends = RowEnds::new(&of_groups, &groups.concat());
            for (group, rows) in of_groups.iter().zip(&groups) {
                let sums: Vec<u64> = rows
                    .iter()
                    .scan(0, |end, rows| { *end += u64::from(*rows); Some(*end) })
                    .collect();
                prop_assert_eq!(&ends.of(group.entries.clone()).collect::<Vec<_>>(), &sums);
                for row in 0..sums.last().copied().unwrap_or_default() + 2 {
                    let expected = group.entries.start + sums.partition_point(|end| *end <= row);
                    prop_assert_eq!(ends.after(group.entries.clone(), row), expected, "{} of {:?}", row, rows);
                }
            }
        }
    }
}
