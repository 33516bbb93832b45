//! The clock that timestamps all events of a test run, in microseconds since the run began.

use std::time::Duration;

use tokio::time::Instant;

/// A clock that measures time since the start of a run. Copies share the same origin.
#[derive(Clone, Copy, Debug)]
pub struct Timeline(Source);

#[derive(Clone, Copy, Debug)]
enum Source {
    /// The simulation's own time, the same on all of its hosts.
    Simulated,
    Since(Instant),
}

impl Timeline {
    /// Returns a clock that reads the current simulation's time.
    pub fn simulated() -> Self {
        Timeline(Source::Simulated)
    }

    /// Starts a monotonic clock, unaffected by clock faults or system time changes.
    pub fn begin() -> Self {
        Timeline(Source::Since(Instant::now()))
    }

    pub fn now_us(self) -> u64 {
        let elapsed = match self.0 {
            Source::Simulated => turmoil::sim_elapsed().unwrap_or(Duration::ZERO),
            Source::Since(begin) => begin.elapsed(),
        };
        elapsed.as_micros() as u64
    }
}
