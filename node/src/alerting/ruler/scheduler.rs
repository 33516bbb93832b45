//! Shares a front's capacity for rules among the tenants, so that the slow rules of one delay no others.

use crate::quota::{FairQueue, Permit};

/// The rules that wait in one queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Queue {
    pub tenant: String,
    pub work: Work,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    /// Evaluating the rules of administrators.
    Files,
    /// Evaluating the rules that users have created in the console.
    Console,
    Revision,
    /// Searching for the clues of alerts, which can take seconds each.
    Clues,
}

pub(super) struct Scheduler {
    permits: FairQueue<Queue>,
    /// The permits that the console rules of one tenant may hold.
    console_permits_max: u64,
    /// The same for its clues. A burst of alerts must not delay the evaluations that find the next ones.
    clue_permits_max: u64,
}

impl Scheduler {
    pub(super) fn new(concurrency_max: usize, cores: usize) -> Self {
        let console_permits_max = (cores.min(concurrency_max) / 2).max(1) as u64;
        let clue_permits_max = (concurrency_max / 2).max(1) as u64;
        Scheduler { permits: FairQueue::new(concurrency_max), console_permits_max, clue_permits_max }
    }

    /// Waits for a permit to run a query or templates. Cancel-safe.
    pub(super) async fn acquire(&self, queue: &Queue) -> Permit<Queue> {
        let permits_max = match queue.work {
            Work::Files => u64::MAX,
            Work::Console => self.console_permits_max,
            Work::Revision => 1,
            Work::Clues => self.clue_permits_max,
        };
        self.permits.acquire(queue, permits_max).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn rules_that_never_finish_block_only_their_own_queue() {
        let scheduler = Scheduler::new(8, 4);
        let take_all = |tenant: &str, work| {
            let queue = Queue { tenant: tenant.to_owned(), work };
            Vec::from_iter((0..100).filter_map(|_| scheduler.acquire(&queue).now_or_never()))
        };
        let held = [
            take_all("shop", Work::Console),
            take_all("shop", Work::Files),
            take_all("bank", Work::Console),
            take_all("bank", Work::Files),
        ];
        assert_eq!(held.each_ref().map(Vec::len), [2, 6, 1, 1]);
        drop(held);
        let held = [take_all("shop", Work::Clues), take_all("shop", Work::Files)];
        assert_eq!(held.each_ref().map(Vec::len), [4, 4]);
    }
}
