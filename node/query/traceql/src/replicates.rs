//! Counts and sums the spans of each cell of an aggregation by random group of traces, for the [bounds](super::confidence) of an
//! estimate.

use oteld_columnar::scan::{MemoryReservation, ScanBudget, ScanError};
use oteld_query_foundation::footprint::reserve;

use super::confidence::{REPLICATES, TraceMoments, replicate_of};

pub(super) struct Replicates<'a> {
    /// By cell. `sums` is empty unless values are added.
    counts: Vec<[u32; REPLICATES]>,
    sums: Vec<[f64; REPLICATES]>,
    memory: MemoryReservation<'a>,
}

impl<'a> Replicates<'a> {
    pub(super) fn new(budget: &'a ScanBudget) -> Self {
        Replicates { counts: Vec::new(), sums: Vec::new(), memory: budget.reservation() }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory.bytes()
    }

    /// Adds spans, each with its cell, its trace id and possibly a value. All cells must be below `cell_count`.
    pub(super) fn add(
        &mut self,
        cells: &[u32],
        trace_ids: &[[u8; 16]],
        values: Option<&[f64]>,
        cell_count: usize,
    ) -> Result<(), ScanError> {
        let new = cell_count - self.counts.len();
        reserve(&mut self.counts, new, &mut self.memory)?;
        self.counts.resize(cell_count, [0; REPLICATES]);
        if values.is_some() {
            reserve(&mut self.sums, new, &mut self.memory)?;
            self.sums.resize(cell_count, [0.0; REPLICATES]);
        }
        for (row, (cell, trace_id)) in cells.iter().zip(trace_ids).enumerate() {
            let replicate = replicate_of(trace_id);
            let count = &mut self.counts[*cell as usize][replicate];
            *count = count.saturating_add(1);
            if let Some(values) = values {
                self.sums[*cell as usize][replicate] += values[row];
            }
        }
        Ok(())
    }

    /// Returns `None` if no spans were added to `cell` or a later one.
    pub(super) fn moments(&self, cell: u32) -> Option<TraceMoments> {
        let sums = self.sums.get(cell as usize).unwrap_or(&[0.0; REPLICATES]);
        Some(TraceMoments::of(self.counts.get(cell as usize)?, sums))
    }
}
