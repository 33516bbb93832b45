//! Detects noisy tenants and paces their requests, so that they do not fill the queues that all tenants share: run queues,
//! batch queues and the WAL. This needs no configured limits.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

/// A tenant is protected from noisy tenants for this long after its last request.
pub(super) const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(60);

/// The time constant of the moving average of requests in flight, in seconds.
const LOAD_SECONDS: f64 = 1.0;
/// No tenant with a lower load is noisy.
const NOISY_LOAD_MIN: f64 = 0.5;
/// Tenants within this factor of the highest load are treated alike, so that none of them starves.
const SIMILAR_LOAD_RATIO: f64 = 3.0;
/// A request that is larger than the window holds it for proportionally longer, up to this many intervals.
const INTERVALS_MAX: usize = 8;

/// The writes or the queries of one tenant.
pub(super) struct Lane {
    load: Mutex<Load>,
    /// Limits the total weight of the requests that started within the last interval and are still running.
    window: Semaphore,
    window_size: usize,
    interval: Duration,
}

struct Load {
    /// Running and waiting requests.
    in_flight: u32,
    average: f64,
    /// The time of the last change of `in_flight`.
    updated: Option<Instant>,
    /// The load above which the tenant is noisy.
    threshold: f64,
}

impl Load {
    fn current(&self) -> f64 {
        let target = f64::from(self.in_flight);
        let elapsed = self.updated.map(|at| at.elapsed()).unwrap_or_default();
        target + (self.average - target) * (-elapsed.as_secs_f64() / LOAD_SECONDS).exp()
    }

    fn add(&mut self, requests: i32) {
        (self.average, self.updated) = (self.current(), Some(Instant::now()));
        self.in_flight = self.in_flight.saturating_add_signed(requests);
    }
}

/// A paced request's part of the window.
pub(super) struct Slot<'a> {
    _permit: SemaphorePermit<'a>,
    /// When the request returns it at the latest.
    expires: Instant,
}

/// The running requests of the tenants that are not noisy.
#[derive(Default)]
pub(super) struct QuietRequests {
    count: AtomicUsize,
    none_left: Notify,
}

/// Counts as one of the [`QuietRequests`] until it is dropped.
pub(super) struct QuietRequest<'a>(&'a QuietRequests);

impl QuietRequests {
    pub(super) fn enter(&self) -> QuietRequest<'_> {
        self.count.fetch_add(1, Ordering::Relaxed);
        QuietRequest(self)
    }

    /// Waits until there is none, but no longer than a paced request may hold `slot`. That keeps its minimum throughput.
    pub(super) async fn give_way(&self, slot: &Slot<'_>) {
        // Created before the check, so that no notification is missed.
        let none_left = self.none_left.notified();
        if self.count.load(Ordering::Relaxed) > 0 {
            _ = timeout_at(slot.expires, none_left).await;
        }
    }
}

impl Drop for QuietRequest<'_> {
    fn drop(&mut self) {
        if self.0.count.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.none_left.notify_waiters();
        }
    }
}

/// Counts a request towards its tenant's load until it is dropped.
pub(super) struct InFlight<'a>(&'a Lane);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.load.lock().add(-1);
    }
}

impl Lane {
    pub(super) fn new(window_size: usize, interval: Duration) -> Self {
        let load = Mutex::new(Load { in_flight: 0, average: 0.0, updated: None, threshold: f64::INFINITY });
        Lane { load, window: Semaphore::new(window_size), window_size, interval }
    }

    pub(super) fn enter(&self) -> InFlight<'_> {
        self.load.lock().add(1);
        InFlight(self)
    }

    pub(super) fn idle_time(&self) -> Duration {
        let load = self.load.lock();
        if load.in_flight > 0 {
            Duration::ZERO
        } else {
            load.updated.map_or(Duration::MAX, |at| at.elapsed())
        }
    }

    /// Returns the moving average of the requests in flight.
    pub(super) fn load(&self) -> f64 {
        self.load.lock().current()
    }

    pub(super) fn is_noisy(&self) -> bool {
        let load = self.load.lock();
        // The average would react too late to a burst, whose queries would all keep their normal priority.
        load.current().max(f64::from(load.in_flight) - 1.0) > load.threshold
    }

    /// If the tenant is noisy, waits until a request of `weight` may start, and returns its part of the window.
    pub(super) async fn pace(&self, weight: usize) -> Option<Slot<'_>> {
        if !self.is_noisy() {
            return None;
        }
        let permit = self.window.acquire_many(weight.min(self.window_size) as u32).await.ok()?;
        let intervals = weight.div_ceil(self.window_size).min(INTERVALS_MAX);
        Some(Slot { _permit: permit, expires: Instant::now() + self.interval * intervals as u32 })
    }

    /// Runs a request. It holds its part of the window for a limited time, which guarantees the tenant a minimum
    /// throughput however long its requests wait for disks or other nodes.
    pub(super) async fn run<T>(&self, slot: Option<Slot<'_>>, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        if let Some(slot) = slot
            && let Ok(output) = timeout_at(slot.expires, &mut request).await
        {
            return output;
        }
        request.await
    }
}

/// Updates the thresholds of `lanes`, which must include the two heaviest and the two lightest active lanes.
pub(super) fn classify<'a>(lanes: impl Iterator<Item = &'a Lane>) {
    let mut lanes = Vec::from_iter(lanes.map(|lane| (lane.load(), lane)));
    lanes.sort_by(|a, b| b.0.total_cmp(&a.0));
    let loads = Vec::from_iter(lanes.iter().map(|(load, _)| *load));
    for (index, (_, lane)) in lanes.iter().enumerate() {
        lane.load.lock().threshold = threshold(&loads, index);
    }
}

/// A tenant is noisy if its load is among the highest, and another tenant's is not. Returns the load above which that holds
/// for the tenant `own`. `loads` is in descending order.
fn threshold(loads: &[f64], own: usize) -> f64 {
    let mut others = loads[..own].iter().chain(&loads[own + 1..]);
    let Some(highest) = others.next() else { return f64::INFINITY };
    let lowest = others.next_back().unwrap_or(highest);
    let similar = highest / SIMILAR_LOAD_RATIO;
    NOISY_LOAD_MIN.max(if *lowest < similar { similar } else { lowest * SIMILAR_LOAD_RATIO })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heaviest_tenants_are_noisy_only_beside_quiet_ones() {
        let cases: [(&[f64], usize); 6] = [
            (&[64.0], 0),
            (&[64.0, 40.0], 0),
            (&[0.4, 0.0], 0),
            (&[0.9, 0.0], 1),
            (&[64.0, 4.0, 0.0], 1),
            (&[64.0, 40.0, 1.0], 2),
        ];
        for (loads, count) in cases {
            assert!(
                (0..loads.len()).all(|own| (loads[own] > threshold(loads, own)) == (own < count)),
                "{loads:?}"
            );
        }
    }
}
