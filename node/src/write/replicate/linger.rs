//! Gathers concurrent requests that are split among several replica sets, so that their small shares form one batch per
//! set (`docs/design/cluster.md`).
//!
//! Requests *linger* until as many have arrived as were recently in progress at once, so a lone client never waits.
//! The count covers all replica sets: one set alone would wait for requests that have no rows for it.

use std::time::Duration;

use oteld_env::bound;
use tokio::time::Instant;

/// A round lasts for at most this multiple of the latest write latency, and at most for [`LINGER_MAX`].
const LINGER_FACTOR: u32 = 4;
const LINGER_MAX: Duration = Duration::from_millis(20);

/// With this many rows per replica set, the fixed cost of a batch no longer matters.
const FULL_ROWS: usize = 1024;

/// Returns whether a request with `rows` rows for `sets` replica sets gains from lingering.
pub(super) fn is_worthwhile(rows: usize, sets: usize) -> bool {
    sets > 1 && rows / sets < bound("full batch rows", FULL_ROWS)
}

/// The lingering requests of one signal. They are released together, as a *round*.
pub(super) struct Linger<T> {
    held: Vec<T>,
    /// The sum of the held requests' rows per replica set.
    rows: usize,
    round: u64,
    /// The number of requests that are held or being written, and its maximum during this round.
    in_progress: usize,
    in_progress_max: usize,
    released_at: Option<Instant>,
    /// The time from the latest release to the end of a request.
    latency: Duration,
}

/// What to do after a request has arrived.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival<T> {
    /// Write these requests.
    Release(Vec<T>),
    /// The request is the first of a round. Call [`Linger::expire`] after the timeout.
    Begin {
        round: u64,
        timeout: Duration,
    },
    Wait,
}

impl<T> Default for Linger<T> {
    fn default() -> Self {
        Linger {
            held: Vec::new(),
            rows: 0,
            round: 0,
            in_progress: 0,
            in_progress_max: 0,
            released_at: None,
            latency: LINGER_MAX,
        }
    }
}

impl<T> Linger<T> {
    /// Adds a request with an average of `rows` rows per replica set. [`Linger::finish`] must follow.
    pub(super) fn arrive(&mut self, request: T, rows: usize, now: Instant) -> Arrival<T> {
        self.held.push(request);
        self.rows += rows;
        self.in_progress += 1;
        self.in_progress_max = self.in_progress_max.max(self.in_progress);
        if self.held.len() >= self.in_progress_max || self.rows >= bound("full batch rows", FULL_ROWS) {
            Arrival::Release(self.release(now))
        } else if self.held.len() == 1 {
            Arrival::Begin { round: self.round, timeout: LINGER_MAX.min(LINGER_FACTOR * self.latency) }
        } else {
            Arrival::Wait
        }
    }

    /// Returns the requests of `round`, unless they were released already.
    pub(super) fn expire(&mut self, round: u64, now: Instant) -> Vec<T> {
        if round == self.round { self.release(now) } else { Vec::new() }
    }

    /// Records that a request has ended, with any outcome.
    pub(super) fn finish(&mut self, now: Instant) {
        self.in_progress -= 1;
        self.latency = self.released_at.map_or(LINGER_MAX, |released_at| now - released_at);
    }

    fn release(&mut self, now: Instant) -> Vec<T> {
        self.round += 1;
        self.rows = 0;
        self.in_progress_max = self.in_progress;
        self.released_at = Some(now);
        std::mem::take(&mut self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    /// Returns the state after `clients` requests were in progress at once, and have ended 2 ms after their release.
    fn after_concurrent(clients: u32, start: Instant) -> Linger<u32> {
        let mut linger = Linger::default();
        (0..clients).for_each(|client| drop(linger.arrive(client, 10, start)));
        linger.expire(1, start);
        (0..clients).for_each(|_| linger.finish(start + ms(2)));
        linger
    }

    #[test]
    fn a_lone_client_never_waits() {
        let now = Instant::now();
        let mut linger = Linger::default();
        for request in 0..3 {
            assert_eq!(linger.arrive(request, 10, now), Arrival::Release(vec![request]));
            linger.finish(now);
        }
    }

    #[test]
    fn concurrent_clients_share_every_round() {
        let now = Instant::now();
        let mut linger = after_concurrent(3, now);
        for round in 2..5 {
            assert_eq!(linger.arrive(0, 10, now), Arrival::Begin { round, timeout: ms(8) });
            assert_eq!(linger.arrive(1, 10, now), Arrival::Wait);
            assert_eq!(linger.arrive(2, 10, now), Arrival::Release(vec![0, 1, 2]));
            assert_eq!(linger.expire(round, now), [0; 0]);
            (0..3).for_each(|_| linger.finish(now + ms(2)));
        }
    }

    #[test]
    fn a_client_that_has_left_is_awaited_once() {
        let now = Instant::now();
        let mut linger = after_concurrent(2, now);
        assert_eq!(linger.arrive(0, 10, now), Arrival::Begin { round: 2, timeout: ms(8) });
        assert_eq!(linger.expire(2, now), [0]);
        linger.finish(now);
        assert_eq!(linger.arrive(0, 10, now), Arrival::Release(vec![0]));
    }

    #[test]
    fn a_stuck_request_delays_the_others_by_a_bounded_time() {
        let now = Instant::now();
        let mut linger = Linger::default();
        linger.arrive(0, 10, now);
        assert_eq!(linger.arrive(1, 10, now), Arrival::Begin { round: 1, timeout: LINGER_MAX });
    }

    #[test]
    fn full_batches_do_not_wait() {
        let now = Instant::now();
        let mut linger = after_concurrent(5, now);
        linger.arrive(0, FULL_ROWS - 1, now);
        assert_eq!(linger.arrive(1, 1, now), Arrival::Release(vec![0, 1]));
        assert_eq!(
            [(10, 1), (10, 2), (2 * FULL_ROWS, 2)].map(|(rows, sets)| is_worthwhile(rows, sets)),
            [false, true, false]
        );
    }
}
