//! The time for which a node may enforce access rules from its own copy of the metadata (`docs/design/security.md`).
//!
//! A copy that was confirmed at some instant has every change of access whose command had succeeded by then. A later command
//! succeeds only once this node has its change, or [`LEASE_TIME`] has passed.

use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

pub const LEASE_TIME: Duration = Duration::from_secs(3);

/// The node's copy of the metadata may lack a change of access.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error(
    "no majority of the storage nodes or of the meta group confirmed this node's tokens, redaction rules and deletions in \
     time; retry"
)]
pub struct Unconfirmed;

/// A successful check that the node's copy of the metadata is current.
#[derive(Clone, Copy, Debug)]
pub struct Confirmation {
    /// When the node began to ask the others.
    pub started: Instant,
    /// Whether the metadata lists this node. Commands do not wait for other nodes, so these confirm for each request.
    pub is_registered: bool,
}

impl Confirmation {
    fn covers(self, time: Instant) -> bool {
        time <= if self.is_registered { self.started + LEASE_TIME } else { self.started }
    }
}

/// A node's latest [`Confirmation`]. Cheap to clone.
#[derive(Clone, Default)]
pub struct Lease {
    latest: watch::Sender<Option<Confirmation>>,
    demand: Arc<Notify>,
}

impl Lease {
    /// Returns once the node's metadata has every change of access that succeeded before this call: at once, unless the lease
    /// has expired.
    ///
    /// # Errors
    /// If the lease is not renewed within `wait_max`.
    pub async fn confirm(&self, wait_max: Duration) -> Result<(), Unconfirmed> {
        let now = Instant::now();
        if self.latest.borrow().is_some_and(|latest| latest.covers(now)) {
            return Ok(());
        }
        self.demand.notify_one();
        let mut confirmations = self.latest.subscribe();
        let renewed = confirmations.wait_for(|latest| latest.is_some_and(|latest| latest.covers(now)));
        if timeout(wait_max, renewed).await.is_ok() { Ok(()) } else { Err(Unconfirmed) }
    }

    /// Returns whether the node keeps confirming its metadata. For the repeated checks of a long-lived request.
    pub fn is_recent(&self) -> bool {
        self.latest.borrow().is_some_and(|latest| latest.started.elapsed() <= LEASE_TIME)
    }

    pub fn renew(&self, confirmation: Confirmation) {
        self.latest.send_replace(Some(confirmation));
    }

    /// Returns once a request waits for a renewal.
    pub(crate) async fn demanded(&self) {
        self.demand.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::{join, join_all};
    use proptest::prelude::*;
    use tokio::time::sleep;

    use super::*;

    const WAIT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn lease_counts_from_the_start_of_its_confirmation() {
        let lease = Lease::default();
        let started = Instant::now();
        assert_eq!(lease.confirm(WAIT).await, Err(Unconfirmed));
        lease.renew(Confirmation { started, is_registered: true });
        assert_eq!(lease.confirm(WAIT).await, Ok(()));
        sleep(LEASE_TIME - WAIT / 2).await;
        assert!(!lease.is_recent());
        assert_eq!(lease.confirm(WAIT).await, Err(Unconfirmed));
    }

    proptest! {
        /// The model is a counter of changes. A confirmation copies it when it starts, and delivers the copy after a delay. The
        /// command of a change succeeds [`LEASE_TIME`] later, or at once if the metadata does not list the node.
        #[test]
        fn confirmed_node_has_every_change_that_succeeded(
            is_registered: bool,
            changes_ms in prop::collection::vec(0..20_000_u64, 0..20),
            confirmations_ms in prop::collection::vec((0..20_000_u64, 0..5000_u64), 0..20),
            requests_ms in prop::collection::vec(0..25_000_u64, 1..40),
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            let changes_until = |time_ms: u64| changes_ms.iter().filter(|change_ms| **change_ms <= time_ms).count();
            let lease = Lease::default();
            let copy = Cell::new(0);
            let confirm = async |(start_ms, delay_ms): &(u64, u64)| {
                sleep(Duration::from_millis(*start_ms)).await;
                let started = Instant::now();
                sleep(Duration::from_millis(*delay_ms)).await;
                copy.set(copy.get().max(changes_until(*start_ms)));
                lease.renew(Confirmation { started, is_registered });
            };
            let request = async |time_ms: &u64| {
                sleep(Duration::from_millis(*time_ms)).await;
                let wait_ms = if is_registered { LEASE_TIME.as_millis() as u64 } else { 0 };
                let succeeded = time_ms.checked_sub(wait_ms).map_or(0, changes_until);
                lease.confirm(WAIT).await.is_err() || copy.get() >= succeeded
            };
            let all = join(join_all(confirmations_ms.iter().map(confirm)), join_all(requests_ms.iter().map(request)));
            prop_assert!(!runtime.unwrap().block_on(all).1.contains(&false));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unregistered_node_confirms_for_each_request() {
        let lease = Lease::default();
        let renew = async {
            lease.demanded().await;
            lease.renew(Confirmation { started: Instant::now(), is_registered: false });
        };
        assert_eq!(tokio::join!(lease.confirm(WAIT), renew).0, Ok(()));
        sleep(Duration::from_millis(1)).await;
        assert_eq!(lease.confirm(WAIT).await, Err(Unconfirmed));
    }
}
