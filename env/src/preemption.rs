//! Makes threads of a low priority hand over their core while a write is in flight.
//!
//! A nice value is not enough for that. Linux often lets a running thread continue until the next timer tick, up to 4 ms later,
//! and a write wakes five threads or more, one after the other.

#![allow(
    clippy::disallowed_methods,
    reason = "only the threads of real pools yield, and a simulation has none"
)]

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::cancellation::ARMED;

/// A thread yields this often at most.
const YIELD_INTERVAL: Duration = Duration::from_micros(150);

/// After a yield, a thread runs for at least this fraction of the time that it waited. Writes thus cannot starve it.
const WAIT_PER_RUN_MAX: u32 = 16;

/// Only one of this many cancellation points reads the clock.
const POINTS_PER_CHECK: u8 = 4;

static WRITES_IN_FLIGHT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// `None` unless the thread has a low priority.
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
    static POINTS: Cell<u8> = const { Cell::new(0) };
}

/// While one of these exists, queries and background jobs yield the CPU at their [cancellation points](crate::cancellation_point).
#[derive(Debug)]
#[must_use]
pub struct WriteInFlight(());

impl WriteInFlight {
    pub fn begin() -> Self {
        WRITES_IN_FLIGHT.fetch_add(1, Ordering::Relaxed);
        ARMED.fetch_add(1, Ordering::Relaxed);
        WriteInFlight(())
    }
}

impl Drop for WriteInFlight {
    fn drop(&mut self) {
        WRITES_IN_FLIGHT.fetch_sub(1, Ordering::Relaxed);
        ARMED.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Marks the current thread as one that yields to writes.
pub(crate) fn enable_on_this_thread() {
    NEXT_YIELD.set(Some(Instant::now()));
}

pub(crate) fn yield_if_due() {
    let points = POINTS.replace(POINTS.get().wrapping_add(1));
    if points.is_multiple_of(POINTS_PER_CHECK)
        && WRITES_IN_FLIGHT.load(Ordering::Relaxed) != 0
        && let Some(due) = NEXT_YIELD.get()
        && let yielded = Instant::now()
        && yielded >= due
    {
        std::thread::yield_now();
        let resumed = Instant::now();
        NEXT_YIELD.set(Some(resumed + YIELD_INTERVAL.max((resumed - yielded) / WAIT_PER_RUN_MAX)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cancellation_point;

    #[test]
    fn only_a_thread_of_low_priority_yields_and_only_to_a_write() {
        let yields = || {
            let before = NEXT_YIELD.get();
            std::thread::sleep(YIELD_INTERVAL);
            (0..POINTS_PER_CHECK).for_each(|_| cancellation_point());
            NEXT_YIELD.get() != before
        };
        let write = WriteInFlight::begin();
        assert!(!yields());
        enable_on_this_thread();
        assert!(yields());
        drop(write);
        assert!(!yields());
    }
}
