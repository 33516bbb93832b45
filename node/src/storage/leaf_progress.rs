//! Tracks a running leaf request and reports its profile to the front.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use oteld_api::profile::{Counters, LeafProfile, StageTime};
use oteld_columnar::scan::{Counter, Phase, ScanBudget};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(20);
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(1);

const PHASES: [(&str, Phase); 5] = [
    ("prune", Phase::Prune),
    ("deduplicate", Phase::Deduplicate),
    ("filter", Phase::Filter),
    ("aggregate", Phase::Aggregate),
    ("materialize", Phase::Materialize),
];

/// Returns the time until the next report on a request that has run for `elapsed`. Without the reports, the front
/// could not distinguish a long scan from a frozen node, and would have no counters for a query that times out.
pub(crate) fn report_interval(elapsed: Duration) -> Duration {
    (elapsed / 2).clamp(REPORT_INTERVAL_MIN, REPORT_INTERVAL_MAX)
}

/// The stages and scan counters of one leaf request.
#[derive(Default)]
pub struct LeafProgress {
    /// The name and start time of each stage so far.
    stages: Mutex<Vec<(&'static str, Instant)>>,
    budget: Mutex<Option<Arc<ScanBudget>>>,
}

impl LeafProgress {
    /// Ends the current stage and starts `stage`.
    pub(crate) fn enter(&self, stage: &'static str) {
        self.stages.lock().push((stage, Instant::now()));
    }

    /// Includes the plan and counters of `budget` in later reports.
    pub(super) fn watch(&self, budget: &Arc<ScanBudget>) {
        *self.budget.lock() = Some(budget.clone());
    }

    /// Starts the wait of a request that was denied memory. Drops its budget, which would keep the memory.
    pub(super) fn wait_for_memory(&self) {
        *self.budget.lock() = None;
        self.enter("memory");
    }

    /// Runs `work` and yields a serialized [`LeafProfile`] periodically. The last item has the final profile
    /// and the output of `work`. Dropping the stream cancels `work`.
    pub(crate) fn report<F: Future>(
        self: Arc<Self>,
        work: F,
    ) -> impl Stream<Item = (Bytes, Option<F::Output>)> {
        let started = Instant::now();
        stream::unfold(Some((self, Box::pin(work))), move |running| async move {
            let (progress, mut work) = running?;
            let output = timeout(report_interval(started.elapsed()), &mut work).await.ok();
            let profile = rmp_serde::to_vec_named(&progress.snapshot()).expect("a profile is serializable");
            let running = output.is_none().then_some((progress, work));
            Some(((profile.into(), output), running))
        })
    }

    fn snapshot(&self) -> LeafProfile {
        let starts = self.stages.lock();
        let ends = starts.iter().skip(1).map(|(_, start)| *start).chain([Instant::now()]);
        let stages = starts.iter().zip(ends).map(|((name, start), end)| StageTime::new(name, end - *start));
        let stages = stages.collect();
        let Some(budget) = self.budget.lock().clone() else {
            return LeafProfile { stages, ..LeafProfile::default() };
        };
        let profile = budget.profile();
        let counters = Counters {
            segments: profile.count(Counter::Segments),
            segments_pruned: profile.count(Counter::SegmentsPruned),
            pages: profile.count(Counter::Pages),
            pages_pruned: profile.count(Counter::PagesPruned),
            pages_read: profile.count(Counter::PagesRead),
            memtable_batches: profile.count(Counter::MemtableBatches),
            index_bytes: profile.count(Counter::IndexBytes),
            bytes_scanned: budget.bytes(),
            rows_scanned: budget.rows(),
            rows_materialized: profile.count(Counter::RowsMaterialized),
            peak_memory_bytes: budget.peak_memory_bytes(),
        };
        let phases = PHASES.map(|(name, phase)| StageTime::new(name, profile.elapsed(phase))).into();
        LeafProfile { plan: profile.plan(), stages, phases, counters }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_request_reports_its_counters_before_it_ends() {
        let progress = Arc::new(LeafProgress::default());
        let budget = Arc::new(ScanBudget::unlimited());
        progress.watch(&budget);
        let reports = progress.clone().report(async {
            for stage in ["queue", "scan"] {
                progress.enter(stage);
                sleep(Duration::from_millis(15)).await;
                budget.profile().add(Counter::PagesRead, 3);
            }
        });
        let reports = reports.map(|(profile, output)| {
            let LeafProfile { stages, counters, .. } = rmp_serde::from_slice(&profile).unwrap();
            (stages[0].elapsed_us, stages[1].elapsed_us, counters.pages_read, output)
        });
        let expected = [(15_000, 5_000, 3, None), (15_000, 15_000, 6, Some(()))];
        assert_eq!(reports.collect::<Vec<_>>().await, expected);
    }
}
