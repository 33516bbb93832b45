//! The execution profile of one query on one node: physical plan, counters and time per scan phase.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of lines in a plan. Further lines are dropped.
const PLAN_LINES_MAX: usize = 32;

/// Maximum length of a plan line. A longer line is truncated and gets an ellipsis.
const PLAN_LINE_CHARS_MAX: usize = 400;

/// A quantity that scans count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counter {
    /// Segments considered, including pruned segments.
    Segments,
    /// Segments that an index ruled out.
    SegmentsPruned,
    /// Pages in the query's time range, in the segments considered. Pages that are neither pruned nor read
    /// were skipped by early termination, or answered from their summaries.
    Pages,
    /// Pages that an index ruled out.
    PagesPruned,
    /// Pages of which at least one column was read.
    PagesRead,
    /// Memtable batches scanned.
    MemtableBatches,
    /// Bytes of indexes read.
    IndexBytes,
    /// Rows built from columns.
    RowsMaterialized,
}

/// A phase of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Ruling out segments and pages with indexes.
    Prune,
    /// Finding rows that are stored more than once.
    Deduplicate,
    /// Evaluating predicates.
    Filter,
    /// Grouping and aggregating the selected rows.
    Aggregate,
    /// Building rows from columns.
    Materialize,
}

/// The profile of one query on one node, shared by the query's threads.
#[derive(Debug, Default)]
pub struct Profile {
    counts: [AtomicU64; Counter::RowsMaterialized as usize + 1],
    elapsed_ns: [AtomicU64; Phase::Materialize as usize + 1],
    plan: Mutex<Vec<String>>,
}

impl Profile {
    /// Increases `counter` by `n`.
    pub fn add(&self, counter: Counter, n: u64) {
        self.counts[counter as usize].fetch_add(n, Ordering::Relaxed);
    }

    /// Starts a timer that adds its lifetime to `phase`. Nested timers count the same time twice.
    pub fn time(&self, phase: Phase) -> PhaseTimer<'_> {
        PhaseTimer { elapsed_ns: &self.elapsed_ns[phase as usize], started: Instant::now() }
    }

    /// Appends a line to the physical plan, unless the plan is full or already has the line.
    pub fn describe(&self, line: impl FnOnce() -> String) {
        if self.plan.lock().len() >= PLAN_LINES_MAX {
            return;
        }
        let mut line = line();
        if let Some((end, _)) = line.char_indices().nth(PLAN_LINE_CHARS_MAX) {
            line = format!("{}…", &line[..end]);
        }
        let mut plan = self.plan.lock();
        if plan.len() < PLAN_LINES_MAX && !plan.contains(&line) {
            plan.push(line);
        }
    }

    /// Returns the current value of `counter`.
    pub fn count(&self, counter: Counter) -> u64 {
        self.counts[counter as usize].load(Ordering::Relaxed)
    }

    /// Returns the time spent in `phase`, summed over all threads.
    pub fn elapsed(&self, phase: Phase) -> Duration {
        Duration::from_nanos(self.elapsed_ns[phase as usize].load(Ordering::Relaxed))
    }

    /// Returns the lines of the physical plan in insertion order.
    pub fn plan(&self) -> Vec<String> {
        self.plan.lock().clone()
    }
}

/// Measures a scan phase and records its duration when dropped.
#[derive(Debug)]
#[must_use = "it records when it is dropped"]
pub struct PhaseTimer<'a> {
    elapsed_ns: &'a AtomicU64,
    started: Instant,
}

impl Drop for PhaseTimer<'_> {
    fn drop(&mut self) {
        self.elapsed_ns.fetch_add(self.started.elapsed().as_nanos() as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn phase_times_accumulate_on_the_simulated_clock() {
        let profile = Profile::default();
        for _ in 0..2 {
            let _timer = profile.time(Phase::Materialize);
            tokio::time::advance(Duration::from_secs(3)).await;
        }
        assert_eq!(profile.elapsed(Phase::Materialize), Duration::from_secs(6));
        assert_eq!(profile.elapsed(Phase::Prune), Duration::ZERO);
    }

    #[test]
    fn the_plan_is_deduplicated_and_bounded() {
        let profile = Profile::default();
        profile.describe(|| "é".repeat(1000));
        (0..1000).for_each(|number| profile.describe(|| (number / 2).to_string()));
        let plan = profile.plan();
        assert_eq!((plan.len(), plan[0].chars().count()), (PLAN_LINES_MAX, PLAN_LINE_CHARS_MAX + 1));
        assert_eq!(plan[1..3], ["0", "1"]);
    }
}
