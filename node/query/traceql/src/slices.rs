//! Splits the intervals of a metrics query into slices whose aggregates fit in the storage nodes' memory
//! (`docs/design/query-execution.md`).
//!
//! The first slice has all intervals, so most queries need one request.

use oteld_query_foundation::LeafContext;
use serde::{Deserialize, Serialize};

use super::metrics::Intervals;

/// The aggregates of a slice may take this percentage of the query memory. Their reply takes further memory.
const MEMORY_PERCENT_MAX: u64 = 12;

/// Below this percentage, the next slice is twice as long, and no slice is stopped. A split aims at it.
const MEMORY_PERCENT_LOW: u64 = 3;

/// A slice that needs too much memory is split into at least this many, because its size is only partly known.
const SPLIT_COUNT_MIN: u32 = 8;

/// The size of one partition's aggregates during a scan.
#[derive(Clone, Copy, Debug)]
pub(super) struct AggregateSize {
    /// The part that grows with the number of intervals.
    pub cell_bytes: usize,
    /// Groups and buffers.
    pub other_bytes: usize,
    /// The fraction of the intervals that have a cell so far.
    pub filled_fraction: f64,
}

/// How much memory a storage node needed, relative to what a slice may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum MemoryUse {
    /// Twice as many intervals would probably fit.
    Low,
    /// Also stands for a node that does not report its use.
    #[default]
    Moderate,
    /// The node stopped, and its reply has no aggregates.
    Excessive {
        /// The number of slices into which the node would split this one, or 0 if it has no prediction.
        split_count: u32,
    },
}

impl MemoryUse {
    /// Classifies the size of one partition's aggregates. They must fit in the front's memory too.
    pub(super) fn of(size: AggregateSize, context: &LeafContext<'_>) -> Self {
        let available = (context.budget.memory_bytes_max() as u64).min(context.limits.memory_bytes_max);
        Self::within(size, available / context.budget.partitions() as u64)
    }

    fn within(size: AggregateSize, available_bytes: u64) -> Self {
        let percent = |bytes: usize| 100 * bytes as u64 / available_bytes.max(1);
        // A scan proceeds in time order, so its first intervals predict the others. Stopping early wastes less work.
        let predicted = match percent(size.cell_bytes) {
            ..MEMORY_PERCENT_LOW => 0,
            so_far => (so_far as f64 / size.filled_fraction) as u64,
        };
        let split_count = u32::try_from(predicted / MEMORY_PERCENT_LOW).unwrap_or(u32::MAX);
        match percent(size.cell_bytes + size.other_bytes).max(predicted) {
            MEMORY_PERCENT_MAX.. => MemoryUse::Excessive { split_count },
            MEMORY_PERCENT_LOW.. => MemoryUse::Moderate,
            _ => MemoryUse::Low,
        }
    }

    pub(super) fn is_moderate(&self) -> bool {
        *self == MemoryUse::Moderate
    }

    pub(super) fn is_excessive(&self) -> bool {
        matches!(self, MemoryUse::Excessive { .. })
    }
}

/// The progress of one aggregation through the intervals.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slices {
    all: Intervals,
    /// The number of intervals that are complete.
    done: u32,
    len_max: u32,
}

impl Slices {
    pub(super) fn new(all: Intervals) -> Self {
        Slices { all, done: 0, len_max: all.count }
    }

    pub(super) fn is_done(&self) -> bool {
        self.done == self.all.count
    }

    /// Returns the intervals to request next.
    pub(super) fn current(&self) -> Intervals {
        let Intervals { start_unix_nano, step_nanos, count } = self.all;
        Intervals {
            start_unix_nano: start_unix_nano.saturating_add(step_nanos.saturating_mul(self.done.into())),
            step_nanos,
            count: self.len_max.min(count - self.done),
        }
    }

    /// Moves to the next slice, or shortens the current one. `used` is the maximum of all storage nodes.
    pub(super) fn advance(&mut self, used: MemoryUse) {
        let len = self.current().count;
        match used {
            MemoryUse::Excessive { split_count } => {
                self.len_max = len.div_ceil(split_count.max(SPLIT_COUNT_MIN))
            }
            MemoryUse::Moderate => self.done += len,
            MemoryUse::Low => {
                self.done += len;
                self.len_max = len.saturating_mul(2);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_stops_once_its_first_intervals_predict_an_overflow() {
        use MemoryUse::*;
        let table = [
            (2, 0, 0.01, Low),
            (2, 9, 0.01, Moderate),
            (2, 10, 1.0, Excessive { split_count: 0 }),
            (3, 0, 0.125, Excessive { split_count: 8 }),
            (3, 0, 0.2, Excessive { split_count: 5 }),
            (3, 0, 0.3, Moderate),
            (11, 0, 1.0, Moderate),
        ];
        for (cell_bytes, other_bytes, filled_fraction, expected) in table {
            let size = AggregateSize { cell_bytes, other_bytes, filled_fraction };
            assert_eq!(MemoryUse::within(size, 100), expected, "{size:?}");
        }
    }

    #[test]
    fn slices_shrink_after_an_overflow_and_grow_while_there_is_room() {
        use MemoryUse::*;
        let mut slices = Slices::new(Intervals { start_unix_nano: 1000, step_nanos: 10, count: 100 });
        let rounds = [
            (1000, 100, Excessive { split_count: 8 }),
            (1000, 13, Moderate),
            (1130, 13, Excessive { split_count: 0 }),
            (1130, 2, Low),
            (1150, 4, Low),
            (1190, 8, Low),
            (1270, 16, Low),
            (1430, 32, Low),
            (1750, 25, Moderate),
        ];
        for (start_unix_nano, count, used) in rounds {
            assert!(!slices.is_done());
            assert_eq!(slices.current(), Intervals { start_unix_nano, step_nanos: 10, count });
            slices.advance(used);
        }
        assert!(slices.is_done());
    }

    #[test]
    fn uniform_intervals_overflow_once_and_then_fit_in_small_slices() {
        const AVAILABLE_BYTES: u64 = 1000;
        // Each interval takes one byte, so all of these ranges overflow.
        for count in (300..11_000).step_by(100) {
            let mut slices = Slices::new(Intervals { start_unix_nano: 0, step_nanos: 1, count });
            let mut overflows = 0;
            while !slices.is_done() {
                let len = slices.current().count;
                let use_after = |filled: u32| {
                    let filled_fraction = f64::from(filled) / f64::from(len);
                    let size = AggregateSize { cell_bytes: filled as usize, other_bytes: 0, filled_fraction };
                    MemoryUse::within(size, AVAILABLE_BYTES)
                };
                let filled = (1..len).find(|filled| use_after(*filled).is_excessive()).unwrap_or(len);
                let percent = 100 * u64::from(filled) / AVAILABLE_BYTES;
                assert!(percent <= 2 * MEMORY_PERCENT_LOW, "{percent} % for {count} intervals");
                overflows += u32::from(use_after(filled).is_excessive());
                slices.advance(use_after(filled));
            }
            assert_eq!(overflows, 1, "{count} intervals");
        }
    }
}
