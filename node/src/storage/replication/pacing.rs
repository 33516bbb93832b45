//! Decides when a replica that is in sync tails its peers (ADR 41).
//!
//! Fronts send every batch to all replicas, so tailing usually finds nothing to fetch. It therefore runs at an interval,
//! unless a query or a shard move waits for a position in the peer's WAL.

use std::collections::BTreeMap;
use std::time::Duration;

use oteld_types::{LogPosition, ReplicaId};
use tokio::sync::watch;
use tokio::time::timeout;

/// The pause between two rounds with a peer. A write that missed a replica reaches it about this much later.
pub(super) const TAIL_INTERVAL: Duration = Duration::from_secs(1);

/// The highest position in each peer's WAL that anyone has waited for.
#[derive(Debug, Default)]
pub struct Pacer {
    wanted: watch::Sender<BTreeMap<ReplicaId, LogPosition>>,
}

impl Pacer {
    /// Makes the fetchers of `peer` skip their pauses until they reach `position`.
    pub(super) fn want(&self, peer: ReplicaId, position: LogPosition) {
        self.wanted.send_if_modified(|wanted| {
            let highest = wanted.entry(peer).or_default();
            let is_higher = position > *highest;
            *highest = position.max(*highest);
            is_higher
        });
    }

    /// Waits for `duration`, but only while no position after `cursor` is wanted from `peer`. Returns whether the pause
    /// lasted to its end.
    pub(super) async fn pause(&self, peer: ReplicaId, cursor: LogPosition, duration: Duration) -> bool {
        let mut wanted = self.wanted.subscribe();
        let is_wanted =
            wanted.wait_for(|wanted| wanted.get(&peer).is_some_and(|position| *position > cursor));
        timeout(duration, is_wanted).await.is_err()
    }

    /// Forgets the replicas that are no longer peers.
    pub(super) fn retain(&self, is_peer: impl Fn(ReplicaId) -> bool) {
        self.wanted.send_modify(|wanted| wanted.retain(|replica, _| is_peer(*replica)));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    fn at(sequence: u64) -> LogPosition {
        LogPosition { boot: 1, sequence }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_later_position_of_the_same_peer_ends_a_pause() {
        let pacer = Pacer::default();
        pacer.want(ReplicaId(1), at(5));
        pacer.want(ReplicaId(1), at(3));
        pacer.want(ReplicaId(2), at(9));
        assert!(!pacer.pause(ReplicaId(1), at(4), TAIL_INTERVAL).await);
        assert!(pacer.pause(ReplicaId(1), at(5), TAIL_INTERVAL).await);

        let begun = Instant::now();
        let query = async {
            sleep(TAIL_INTERVAL / 4).await;
            pacer.want(ReplicaId(1), at(6));
        };
        tokio::join!(pacer.pause(ReplicaId(1), at(5), TAIL_INTERVAL), query);
        assert_eq!(begun.elapsed(), TAIL_INTERVAL / 4);
    }
}
