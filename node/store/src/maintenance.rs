//! A store's background tasks: flush, compaction, erasure, tiering and scrubbing. Each runs separately, so a long compaction
//! cannot delay a flush.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use oteld_env::{Backoff, Random};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::compaction::Compactor;
use crate::compaction::flush::{FlushStep, Flusher};
use crate::engine::Engine;
use crate::erasure::Eraser;
use crate::error::{StoreError, panicked};
use crate::tiering::scrub::Scrubber;
use crate::tiering::{Tierer, TieringState};

/// Interval at which the background tasks check for time-based work.
const TICK: Duration = Duration::from_secs(5);
/// Retry delay of a failed background task; doubles with each consecutive failure, up to `BACKOFF_MAX`.
/// Without it, every append would trigger a retry, hundreds of times a second on a full disk.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), BACKOFF_MAX);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// Interval at which a persistent failure is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Waits until a loss of synced data is detected and records it in the manifest. Returns early if `stop` is
/// set.
pub(crate) async fn record_loss(engine: Arc<Engine>, mut stop: watch::Receiver<bool>) {
    let mut loss = engine.home.loss.subscribe();
    let record = async {
        // The sender lives as long as the engine.
        let _ = loss.wait_for(Option::is_some).await;
        while let Err(error) = engine.record_loss().await {
            tracing::error!(%error, "cannot record the data loss in the manifest; retrying");
            tokio::time::sleep(BACKOFF_MAX).await;
        }
    };
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => {}
        () = record => {}
    }
}

/// Runs the background flush loop until `stop` is set or the store has failed or closed. Between flushes, it updates the
/// heads.
pub(crate) async fn run_flushes(
    engine: Arc<Engine>,
    flusher: Arc<Flusher>,
    compactor: Arc<Compactor>,
    mut stop: watch::Receiver<bool>,
) {
    let mut failures = Failures::default();
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = engine.wake_flush.notified() => {}
            () = tokio::time::sleep(TICK) => {}
        }
        if engine.check_writable().is_err() {
            return;
        }
        // The need for a failed flush can pass, and only a success clears its error.
        let step = if failures.is_failing() { Some(FlushStep::FlushAll) } else { flusher.next_step() };
        if let Some(step) = step {
            let outcome = catch_panic("flush memtables", flusher.run(step)).await;
            compactor.wake();
            if back_off_on_error(&engine, "flush", outcome, &mut failures, &mut stop).await {
                return;
            }
        } else if let Err(error) = catch_panic("index memtables", flusher.update_heads().map(Ok)).await {
            tracing::warn!(%error, "background task failed; retrying");
        }
    }
}

/// Runs the background compaction and retention loop until `stop` is set or the store has failed or closed.
pub(crate) async fn run_compactions(
    engine: Arc<Engine>,
    compactor: Arc<Compactor>,
    mut stop: watch::Receiver<bool>,
) {
    let mut failures = Failures::default();
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = compactor.until_woken() => {}
            () = tokio::time::sleep(TICK) => {}
        }
        if engine.check_writable().is_err() {
            return;
        }
        let outcome = catch_panic("compact segments", compactor.compact()).await;
        if back_off_on_error(&engine, "compaction", outcome, &mut failures, &mut stop).await {
            return;
        }
    }
}

/// Runs the erasure of deleted rows until `stop` is set or the store has failed or closed.
pub(crate) async fn run_erasure(engine: Arc<Engine>, eraser: Eraser, mut stop: watch::Receiver<bool>) {
    let mut failures = Failures::default();
    let mut last_flush = None;
    while tokio::time::timeout(TICK, stop.wait_for(|stop| *stop)).await.is_err()
        && engine.check_writable().is_ok()
    {
        let outcome = catch_panic("erase deleted rows", eraser.erase_next(&mut last_flush)).await;
        if back_off_on_error(&engine, "erasure", outcome, &mut failures, &mut stop).await {
            return;
        }
    }
}

/// Runs the background tiering loop until `stop` is set or the store has failed or closed.
pub(crate) async fn run_tiering(engine: Arc<Engine>, tierer: Arc<Tierer>, mut stop: watch::Receiver<bool>) {
    let mut failures = Failures::default();
    let mut tiering_state = TieringState::default();
    loop {
        let mut is_more = false;
        let moved = async {
            let shared = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => None,
                shared = tierer.tier_next(&mut tiering_state) => shared?,
            };
            is_more = shared.is_some();
            match shared {
                Some(shared) => tierer.commit_tiered(shared).await,
                None => Ok(()),
            }
        };
        let outcome = catch_panic("tier segments to the object store", moved).await;
        if back_off_on_error(&engine, "tiering", outcome, &mut failures, &mut stop).await {
            return;
        }
        let delay = if is_more { Duration::ZERO } else { TICK };
        if tokio::time::timeout(delay, stop.wait_for(|stop| *stop)).await.is_ok()
            || engine.check_writable().is_err()
        {
            return;
        }
    }
}

/// Runs the scrubber, and persists the object faults found by any means, until `stop` is set or the store has failed
/// or closed.
pub(crate) async fn run_scrubber(engine: Arc<Engine>, tierer: Arc<Tierer>, mut stop: watch::Receiver<bool>) {
    let mut scrubber = Scrubber::default();
    while engine.check_writable().is_ok() {
        if let Err(error) = tierer.persist_object_faults().await {
            tracing::debug!(%error, "cannot persist the list of faulty objects");
        }
        let step = async {
            scrubber.step(&tierer).await;
            tokio::time::sleep_until(scrubber.next_step().min(Instant::now() + TICK)).await;
        };
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = step => {}
        }
    }
}

/// Converts a panic in `work` into an error, so that the background task survives and reports it.
async fn catch_panic(
    what: &str,
    work: impl Future<Output = Result<(), StoreError>>,
) -> Result<(), StoreError> {
    AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|_| Err(panicked(what)))
}

/// Records the outcome of an attempt and backs off if it failed. Returns true if the task should stop.
async fn back_off_on_error(
    engine: &Engine,
    task: &'static str,
    outcome: Result<(), StoreError>,
    failures: &mut Failures,
    stop: &mut watch::Receiver<bool>,
) -> bool {
    let error = outcome.err().map(|error| error.to_string());
    {
        let errors = &mut engine.state.lock().counters.maintenance_errors;
        match &error {
            Some(error) => errors.insert(task, error.clone()),
            None => errors.remove(task),
        };
    }
    let Some(error) = error else {
        if failures.reset() {
            tracing::info!(task, "background task recovered");
        }
        return false;
    };
    if *stop.borrow() {
        return true;
    }
    let (delay, should_log) = failures.add(&error, Instant::now(), &engine.env.random);
    if should_log {
        tracing::warn!(task, error, "background task failed; retrying");
    }
    tokio::time::timeout(delay, stop.wait_for(|stop| *stop)).await.is_ok()
}

/// Tracks a task's consecutive failures, for backoff and log rate limiting.
#[derive(Debug, Default)]
struct Failures {
    /// The task's retry backoff; `None` until the first failure.
    backoff: Option<Backoff>,
    /// The most recently logged error and when it was logged.
    last_logged: Option<(String, Instant)>,
}

impl Failures {
    /// Records a failure. Returns the backoff before the next attempt and whether to log the error.
    fn add(&mut self, error: &str, now: Instant, random: &Random) -> (Duration, bool) {
        let delay = self.backoff.get_or_insert(BACKOFF).next_delay(random);
        // Ignore digits: byte counts and file names differ between attempts.
        let gist: String = error.chars().filter(|c| !c.is_ascii_digit()).collect();
        let should_log =
            self.last_logged.as_ref().is_none_or(|(logged, at)| *logged != gist || now - *at >= LOG_INTERVAL);
        if should_log {
            self.last_logged = Some((gist, now));
        }
        (delay, should_log)
    }

    fn is_failing(&self) -> bool {
        self.backoff.is_some()
    }

    /// Resets the failure count. Returns true if there were failures.
    fn reset(&mut self) -> bool {
        std::mem::take(self).is_failing()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_persistent_failure_backs_off_and_is_logged_rarely() {
        let mut failures = Failures::default();
        let random = Random::from_seed(1);
        let mut now = Instant::now();
        let end = now + Duration::from_secs(3600);
        let mut attempts = 0;
        let mut lines = 0;
        while now < end {
            let (delay, should_log) = failures.add(&format!("{attempts} bytes are free"), now, &random);
            attempts += 1;
            lines += u32::from(should_log);
            now += delay;
        }
        assert!(attempts < 3600 / 15 + 10, "{attempts} attempts in an hour");
        assert_eq!(lines, 6, "one every ten minutes");
        assert!(failures.add("another reason", now, &random).1, "a different error is logged immediately");
        assert!(failures.reset() && !failures.reset());
        let (delay, should_log) = failures.add("another reason", now, &random);
        assert!(delay <= BACKOFF.peek() && should_log, "a success resets the backoff");
    }
}
