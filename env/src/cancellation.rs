//! Stops blocking work whose result nobody awaits (`docs/design/query-execution.md`).
//!
//! ```
//! use oteld_env::{Cancellation, cancellation_point};
//!
//! let cancellation = Cancellation::default();
//! assert_eq!(cancellation.run(|| 7), Some(7));
//! cancellation.cancel();
//! let endless = || loop {
//!     cancellation_point();
//! };
//! assert_eq!(cancellation.run(endless), None::<()>);
//! ```
//!
//! As with POSIX threads, cancelled work unwinds from its next cancellation point. A point therefore fits into any loop,
//! comparator or callback, and never lets a partial result escape. Work without points runs to its end.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The number of cancellations that were requested and still exist, and of [writes in flight](crate::WriteInFlight). While it is
/// zero, a cancellation point costs one load.
pub(crate) static ARMED: AtomicUsize = AtomicUsize::new(0);

type Condition = Box<dyn Fn() -> bool>;

thread_local! {
    /// The conditions that cancel this thread's work, outermost first.
    static CONDITIONS: RefCell<Vec<Condition>> = const { RefCell::new(Vec::new()) };
}

/// The payload with which cancelled work unwinds.
struct Cancelled;

/// Unwinds if the current thread's work has been cancelled. Call it in every loop that input can make long, but not
/// while shared state is inconsistent. It does not invoke the panic hook. A thread of a low priority may also yield the CPU
/// to a write here.
#[inline(always)]
pub fn cancellation_point() {
    if ARMED.load(Ordering::Relaxed) != 0 {
        yield_or_unwind();
    }
}

#[cold]
#[inline(never)]
fn yield_or_unwind() {
    crate::preemption::yield_if_due();
    // Unwinding from a destructor that already runs during unwinding would abort the process.
    if CONDITIONS.with_borrow(|all| all.iter().any(|holds| holds())) && !std::thread::panicking() {
        resume_unwind(Box::new(Cancelled));
    }
}

/// A request to stop work, shared by its clones.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_cancelled: AtomicBool,
}

impl Drop for State {
    fn drop(&mut self) {
        if *self.is_cancelled.get_mut() {
            ARMED.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Cancellation {
    /// Makes all current and future work in [`Cancellation::run`] stop at its next cancellation point. Until the last
    /// clone is dropped, the cancellation points of all threads take a few nanoseconds longer.
    pub fn cancel(&self) {
        if !self.0.is_cancelled.swap(true, Ordering::Relaxed) {
            ARMED.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs `work` on this thread. Returns `None` if this or an enclosing cancellation stopped it.
    ///
    /// # Panics
    /// If `work` panics.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let state = self.0.clone();
        run_with(Box::new(move || state.is_cancelled.load(Ordering::Relaxed)), work)
    }
}

/// Same as [`Cancellation::run`], but asks `is_cancelled` at every cancellation point. Tests observe the points with it.
///
/// # Panics
/// If `work` panics.
pub fn run_until<T>(is_cancelled: impl Fn() -> bool + 'static, work: impl FnOnce() -> T) -> Option<T> {
    let arms_all_points = Cancellation::default();
    arms_all_points.cancel();
    run_with(Box::new(is_cancelled), work)
}

fn run_with<T>(condition: Condition, work: impl FnOnce() -> T) -> Option<T> {
    CONDITIONS.with_borrow_mut(|all| all.push(condition));
    let outcome = catch_unwind(AssertUnwindSafe(work));
    CONDITIONS.with_borrow_mut(Vec::pop);
    match outcome {
        Ok(output) => Some(output),
        Err(payload) if payload.is::<Cancelled>() => None,
        Err(payload) => resume_unwind(payload),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct PointOnDrop;

    impl Drop for PointOnDrop {
        fn drop(&mut self) {
            cancellation_point();
        }
    }

    #[test]
    fn cancellation_stops_only_its_own_work() {
        let cancelled = Cancellation::default();
        cancelled.cancel();
        assert_eq!(Cancellation::default().run(cancellation_point), Some(()));
        assert_eq!(Cancellation::default().run(|| cancelled.run(cancellation_point)), Some(None));
        assert_eq!(cancelled.run(|| Cancellation::default().run(cancellation_point)), Some(None));
        cancellation_point();
    }

    #[test]
    fn destructors_may_contain_cancellation_points() {
        let work = || {
            let _guard = PointOnDrop;
            cancellation_point();
        };
        assert_eq!(run_until(|| true, work), None);
    }

    #[test]
    #[should_panic(expected = "a defect")]
    fn a_panic_is_not_taken_for_a_cancellation() {
        run_until(|| true, || panic!("a defect"));
    }
}
