//! A semaphore with one queue per tenant, which gives each free permit to the tenant that holds the fewest.
//!
//! Running queries cannot be preempted. A tenant that holds no permit may therefore exceed the capacity by one, up to twice
//! the capacity in total, instead of waiting for the long queries of another tenant.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// `K` identifies a tenant.
#[derive(Clone)]
pub(crate) struct FairQueue<K>(Arc<Mutex<State<K>>>);

struct State<K> {
    capacity: u64,
    running: u64,
    /// Counts arrivals and grants.
    clock: u64,
    /// The tenants that hold or await permits.
    queues: BTreeMap<K, Queue>,
}

#[derive(Default)]
struct Queue {
    limit: u64,
    running: u64,
    last_grant: u64,
    /// By arrival. Dropping a sender wakes its request.
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
}

/// A position in the queue, and then a permit. Dropping it releases either.
pub(crate) struct Permit<K: Ord> {
    queue: FairQueue<K>,
    tenant: K,
    arrival: u64,
}

impl<K: Clone + Ord> FairQueue<K> {
    pub(crate) fn new(capacity: usize) -> Self {
        FairQueue(Arc::new(Mutex::new(State {
            capacity: capacity as u64,
            running: 0,
            clock: 0,
            queues: BTreeMap::new(),
        })))
    }

    /// Waits for a permit, of which `tenant` may hold `limit`. Cancel-safe.
    pub(crate) async fn acquire(&self, tenant: &K, limit: u64) -> Permit<K> {
        let (permit, granted) = self.enqueue(tenant, limit);
        _ = granted.await;
        permit
    }

    /// Returns the numbers of a tenant's running and waiting requests.
    pub(super) fn lengths(&self, tenant: &K) -> (u64, u64) {
        self.0.lock().queues.get(tenant).map_or((0, 0), |queue| (queue.running, queue.waiting.len() as u64))
    }

    fn enqueue(&self, tenant: &K, limit: u64) -> (Permit<K>, oneshot::Receiver<()>) {
        let mut state = self.0.lock();
        let (sender, granted) = oneshot::channel();
        state.clock += 1;
        let arrival = state.clock;
        let queue = state
            .queues
            .entry(tenant.clone())
            .or_insert_with(|| Queue { last_grant: arrival, ..Queue::default() });
        queue.limit = limit;
        queue.waiting.insert(arrival, sender);
        state.dispatch();
        (Permit { queue: self.clone(), tenant: tenant.clone(), arrival }, granted)
    }
}

impl<K> State<K> {
    fn dispatch(&mut self) {
        loop {
            let eligible = self
                .queues
                .values_mut()
                .filter(|queue| !queue.waiting.is_empty() && queue.running < queue.limit);
            let Some(queue) = eligible.min_by_key(|queue| (queue.running, queue.last_grant)) else { return };
            if self.running >= self.capacity.saturating_mul(if queue.running == 0 { 2 } else { 1 }) {
                return;
            }
            self.clock += 1;
            self.running += 1;
            queue.running += 1;
            queue.last_grant = self.clock;
            queue.waiting.pop_first();
        }
    }
}

impl<K: Ord> Drop for Permit<K> {
    fn drop(&mut self) {
        let state = &mut *self.queue.0.lock();
        let queue = state.queues.get_mut(&self.tenant).expect("a queue outlives its permits");
        if queue.waiting.remove(&self.arrival).is_none() {
            queue.running -= 1;
            state.running -= 1;
        }
        if queue.running == 0 && queue.waiting.is_empty() {
            state.queues.remove(&self.tenant);
        }
        state.dispatch();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Tenant `n` has the limit `n + 1`. An operation enqueues a request, or ends a running or waiting one.
        #[test]
        fn permits_are_bounded_fair_and_never_idle(capacity in 1..6_u64, operations in prop::collection::vec((0..8_usize, 0..100_usize), 0..80)) {
            let queue = FairQueue::new(capacity as usize);
            let tenants = ["a", "b", "c", "d", "e"];
            let mut requests = Vec::new();
            let lengths = || tenants.each_ref().map(|tenant| queue.lengths(tenant));
            for (operation, index) in operations {
                let before = lengths();
                match tenants.get(operation) {
                    Some(tenant) => requests.push(queue.enqueue(tenant, operation as u64 + 1)),
                    None if requests.is_empty() => {}
                    None => drop(requests.remove(index % requests.len())),
                }
                let after = lengths();
                let total: u64 = after.iter().map(|(running, _)| running).sum();
                let granted = before.iter().zip(after).filter(|(before, after)| after.0 > before.0).map(|(before, _)| before.0).max();
                prop_assert!(total <= 2 * capacity && (total <= capacity || granted.unwrap_or(0) == 0));
                for (limit, (running, waiting)) in (1..).zip(after) {
                    prop_assert!(running <= limit);
                    if waiting > 0 && running < limit {
                        let threshold = if running == 0 { 2 * capacity } else { capacity };
                        prop_assert!(total >= threshold && granted.unwrap_or(0) <= running);
                    }
                }
            }
            requests.clear();
            prop_assert!(queue.0.lock().queues.is_empty());
        }
    }
}
