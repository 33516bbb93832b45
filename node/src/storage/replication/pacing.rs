//! Decides when a replica that is in sync tails its peers (`docs/design/cluster.md`).
//!
//! Fronts send every batch to all replicas, so tailing usually finds nothing to fetch. It therefore runs at an interval,
//! unless a query or a shard move waits for a position in the peer's WAL.

use std::collections::BTreeMap;
use std::time::Duration;

use oteld_env::bound;
use oteld_types::{LogPosition, ReplicaId};
use tokio::sync::watch;
use tokio::time::timeout;

/// The longest pause between two rounds with a peer. A write that missed a replica reaches it about this much later.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// An upper bound on the growth of a WAL.
const WAL_BYTES_PER_SECOND: usize = 256 << 20;

/// Times the pauses of a store's fetchers.
#[derive(Debug)]
pub struct Pacer {
    /// The pause between two rounds with a peer.
    pub(super) interval: Duration,
    /// The highest position in each peer's WAL that anyone has waited for.
    wanted: watch::Sender<BTreeMap<ReplicaId, LogPosition>>,
}

impl Pacer {
    /// Creates a pacer for peers that retain `wal_retention_bytes` of flushed WAL. A pause must not outlast that, or it
    /// would force a snapshot.
    pub(super) fn new(wal_retention_bytes: u64) -> Self {
        let seconds = wal_retention_bytes as f64 / bound("WAL bytes per second", WAL_BYTES_PER_SECOND) as f64;
        Pacer {
            interval: Duration::from_secs_f64(seconds).min(INTERVAL_MAX),
            wanted: watch::Sender::default(),
        }
    }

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

    #[test]
    fn a_short_wal_shortens_the_interval() {
        let interval_ms = |mebibytes: u64| Pacer::new(mebibytes << 20).interval.as_millis();
        assert_eq!([0, 64, 256, 1024].map(interval_ms), [0, 250, 1000, 1000]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_later_position_of_the_same_peer_ends_a_pause() {
        let pacer = Pacer::new(0);
        pacer.want(ReplicaId(1), at(5));
        pacer.want(ReplicaId(1), at(3));
        pacer.want(ReplicaId(2), at(9));
        assert!(!pacer.pause(ReplicaId(1), at(4), INTERVAL_MAX).await);
        assert!(pacer.pause(ReplicaId(1), at(5), INTERVAL_MAX).await);

        let begun = Instant::now();
        let query = async {
            sleep(INTERVAL_MAX / 4).await;
            pacer.want(ReplicaId(1), at(6));
        };
        tokio::join!(pacer.pause(ReplicaId(1), at(5), INTERVAL_MAX), query);
        assert_eq!(begun.elapsed(), INTERVAL_MAX / 4);
    }
}
