//! Tasks and blocking work.

#![allow(clippy::disallowed_methods, reason = "this module wraps the tokio runtime")]

use std::any::Any;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::FutureExt;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::{Cancellation, Random, preemption};

/// How long an idle thread of a blocking pool waits for work. tokio wakes its idle threads in turn, so with its default
/// of 10 s, a trickle of work keeps all threads of the largest burst alive, each with its stack and allocator cache.
pub const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(100);

/// Dedicated thread pool for WAL and manifest writes. Query scans can fill tokio's blocking pool, so sharing
/// it would delay write acknowledgements. The thread limit only matters if one process runs many storage
/// engines.
static WRITERS: LazyLock<tokio::runtime::Runtime> = LazyLock::new(|| {
    let mut writers = tokio::runtime::Builder::new_current_thread();
    writers.max_blocking_threads(64).thread_name("oteld-write").thread_keep_alive(THREAD_KEEP_ALIVE);
    writers.build().expect("building a runtime without I/O drivers cannot fail")
});

/// The nice values of the priorities (`docs/design/query-execution.md`). Under contention, each step gives a thread a
/// fifth less CPU time.
const QUERY_NICE: i32 = 8;
const LONG_QUERY_NICE: i32 = 12;
const BACKGROUND_NICE: i32 = 13;
const LOW_NICE: i32 = 19;

/// Work at [`Priority::Decaying`] counts as long after this time.
const SHORT_QUERY_MAX: Duration = Duration::from_millis(200);

/// Thread pools for blocking work below [`Priority::Normal`]. An unprivileged thread cannot raise its priority again, so these
/// threads run nothing else.
static QUERIES: LazyLock<tokio::runtime::Runtime> = LazyLock::new(|| nice_pool("oteld-query", QUERY_NICE));
static BACKGROUND: LazyLock<tokio::runtime::Runtime> =
    LazyLock::new(|| nice_pool("oteld-copy", BACKGROUND_NICE));
static LOW_PRIORITY: LazyLock<tokio::runtime::Runtime> = LazyLock::new(|| nice_pool("oteld-low", LOW_NICE));

fn nice_pool(name: &str, nice: i32) -> tokio::runtime::Runtime {
    let mut pool = tokio::runtime::Builder::new_current_thread();
    // On other systems, the nice value applies to the whole process. After a failure, the priority stays normal.
    if cfg!(target_os = "linux") {
        pool.on_thread_start(move || {
            _ = rustix::process::setpriority_process(None, nice);
            preemption::enable_on_this_thread();
        });
    }
    pool.thread_name(name).thread_keep_alive(THREAD_KEEP_ALIVE);
    pool.build().expect("building a runtime without I/O drivers cannot fail")
}

/// Runs `work` on a new thread, and lowers its priority if it takes long. A thread of a pool would keep that priority.
#[cfg(target_os = "linux")]
fn run_decaying(work: Work) -> WorkOutput {
    use std::sync::mpsc::{RecvTimeoutError, channel};

    let (send_id, worker_id) = channel();
    let (finished, has_finished) = channel::<()>();
    std::thread::scope(|scope| {
        let worker = scope.spawn(move || {
            let _finished = finished;
            preemption::enable_on_this_thread();
            _ = send_id.send(rustix::thread::gettid());
            work()
        });
        if has_finished.recv_timeout(SHORT_QUERY_MAX) == Err(RecvTimeoutError::Timeout)
            && let Ok(id) = worker_id.recv()
        {
            _ = rustix::process::setpriority_process(Some(id), LONG_QUERY_NICE);
        }
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[cfg(not(target_os = "linux"))]
fn run_decaying(work: Work) -> WorkOutput {
    work()
}

tokio::task_local! {
    static PRIORITY: Priority;
    static PERMIT: Arc<dyn Send + Sync>;
}

/// Runs `future`, and keeps `permit` until both it and the work that it passed to [`Tasks::blocking`] have ended.
/// Otherwise a client could exceed a concurrency limit by abandoning its requests.
pub fn hold_until_work_ends<F: Future>(
    permit: impl Send + Sync + 'static,
    future: F,
) -> impl Future<Output = F::Output> {
    PERMIT.scope(Arc::new(permit), future)
}

/// The CPU priority of the work that a task passes to [`Tasks::blocking`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Priority {
    /// For writes, and for the work that they depend on.
    #[default]
    Normal,
    /// Yields the CPU to writes.
    Query,
    /// For a scan that may be long. It starts as [`Priority::Query`], and after 200 ms also yields to short queries.
    #[serde(skip)]
    Decaying,
    /// Yields the CPU to other work, but runs at full speed on idle cores.
    Low,
    /// Same as [`Priority::Low`], but keeps a twentieth of a core that writes would fill. For work that must finish under any load.
    Background,
}

impl Priority {
    /// Returns the priority of the innermost [`Priority::scope`].
    pub fn current() -> Self {
        PRIORITY.try_with(|priority| *priority).unwrap_or_default()
    }

    /// Runs `future` at this priority. Tasks that it spawns do not inherit it.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        PRIORITY.scope(self, future)
    }
}

/// Spawns async tasks and blocking work on the caller's runtime. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Tasks {
    blocking: Blocking,
}

/// Strategy for running blocking work.
#[derive(Clone, Debug)]
enum Blocking {
    Threads,
    Inline,
    Queued(Random, WorkQueue),
}

type Work = Box<dyn FnOnce() -> WorkOutput + Send>;
type WorkOutput = Box<dyn Any + Send>;
type SpawnWork = fn(Work) -> JoinHandle<WorkOutput>;

fn spawn_at_current_priority(work: Work) -> JoinHandle<WorkOutput> {
    match Priority::current() {
        Priority::Normal => tokio::task::spawn_blocking(work),
        Priority::Query => QUERIES.spawn_blocking(work),
        Priority::Decaying => QUERIES.spawn_blocking(|| run_decaying(work)),
        Priority::Low => LOW_PRIORITY.spawn_blocking(work),
        Priority::Background => BACKGROUND.spawn_blocking(work),
    }
}

fn spawn_write(work: Work) -> JoinHandle<WorkOutput> {
    WRITERS.spawn_blocking(work)
}

/// Returns the CPU time that the current thread has used.
pub fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

impl Tasks {
    /// Creates a spawner that runs blocking work on a thread pool, as in production.
    pub fn threads() -> Self {
        Tasks { blocking: Blocking::Threads }
    }

    /// Creates a spawner that runs blocking work inline, which keeps simulations deterministic.
    pub fn inline() -> Self {
        Tasks { blocking: Blocking::Inline }
    }

    /// Creates a spawner that runs blocking work on the caller's thread with random delays from `queue`.
    /// Execution stays deterministic, but other tasks can interleave with the work.
    pub fn queued(random: Random, queue: WorkQueue) -> Self {
        Tasks { blocking: Blocking::Queued(random, queue) }
    }

    /// Runs `future` in the background; it ends when it is done, when its handle is aborted, or with the runtime.
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        // Boxed, so that tokio's task code is instantiated once per output type.
        tokio::spawn(future.boxed())
    }

    /// Runs blocking or CPU-heavy `work` off the async workers. If the caller is cancelled, the work still starts,
    /// and continues up to its next [`crate::cancellation_point`].
    ///
    /// If the runtime shuts down first, the future never completes, like any other task of that runtime.
    ///
    /// # Panics
    /// If `work` panics.
    pub async fn blocking<T, W>(&self, work: W) -> T
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        self.run(work, spawn_at_current_priority).await
    }

    /// Returns the number of usable CPU cores. Fixed at two in simulations, so that a seed replays on any
    /// machine.
    pub fn parallelism(&self) -> usize {
        match self.blocking {
            Blocking::Threads => std::thread::available_parallelism().map_or(1, usize::from),
            Blocking::Inline | Blocking::Queued(..) => 2,
        }
    }

    /// Same as [`Tasks::blocking`], and also returns the CPU time that `work` took. It is zero in simulations.
    ///
    /// # Panics
    /// If `work` panics.
    pub async fn blocking_timed<T, W>(&self, work: W) -> (T, Duration)
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        let clock = match self.blocking {
            Blocking::Threads => thread_cpu_time,
            Blocking::Inline | Blocking::Queued(..) => Duration::default,
        };
        self.blocking(move || {
            let before = clock();
            (work(), clock().saturating_sub(before))
        })
        .await
    }

    /// Like [`Tasks::blocking`], but uses a thread pool reserved for latency-critical writes.
    ///
    /// # Panics
    /// If `work` panics.
    pub async fn blocking_write<T, W>(&self, work: W) -> T
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        self.run(work, spawn_write).await
    }

    /// Runs the blocking closure `work`. The closure and its result are boxed, so that tokio's generic task
    /// code is compiled once instead of per call site.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        on_threads: SpawnWork,
    ) -> T {
        let output = self.run_boxed(Box::new(move || Box::new(work())), on_threads).await;
        *output.downcast().expect("the output has the type that the closure returned")
    }

    async fn run_boxed(&self, work: Work, on_threads: SpawnWork) -> WorkOutput {
        let waits = match &self.blocking {
            Blocking::Threads => None,
            Blocking::Inline => return work(),
            Blocking::Queued(random, queue) => match queue.waits(random) {
                None => return work(),
                waits => waits,
            },
        };
        let cancellation = Cancellation::default();
        let mut caller = CancelOnDrop(Some(cancellation.clone()));
        let permit = PERMIT.try_with(Arc::clone).ok();
        let work = move || {
            let _permit = permit;
            // Nobody receives the output of cancelled work.
            cancellation.run(work).unwrap_or_else(|| Box::new(()))
        };
        let done = match waits {
            None => on_threads(Box::new(work)).await,
            Some((before, after)) => {
                let delayed = async move {
                    sleep(before).await;
                    let value = work();
                    sleep(after).await;
                    value
                };
                tokio::spawn(delayed).await
            }
        };
        caller.0 = None;
        match done {
            Ok(value) => value,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => std::future::pending().await,
        }
    }
}

/// Cancels work whose caller is dropped before the work has ended.
struct CancelOnDrop(Option<Cancellation>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.iter().for_each(Cancellation::cancel);
    }
}

/// Simulates scheduling and disk latency for a node's blocking work. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct WorkQueue(Arc<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    /// Maximum random delay per task, in microseconds.
    wait_max_us: AtomicU64,
    /// Injected extra delay for every task, in microseconds.
    slowed_us: AtomicU64,
    /// Number of tasks that received the injected delay.
    slowed: AtomicU64,
}

impl WorkQueue {
    /// One in this many tasks gets a random delay.
    const ONE_WAITS_IN: u64 = 4;

    /// Creates a queue that delays a random fraction of tasks by up to `wait_max`.
    pub fn new(wait_max: Duration) -> Self {
        let queue = WorkQueue::default();
        queue.0.wait_max_us.store(wait_max.as_micros() as u64, Ordering::Relaxed);
        queue
    }

    /// Adds the delay `by` to every subsequent task.
    pub fn slow_by(&self, by: Duration) {
        self.0.slowed_us.store(by.as_micros() as u64, Ordering::Relaxed);
    }

    /// Returns the number of tasks delayed by [`WorkQueue::slow_by`] so far.
    pub fn slowed(&self) -> u64 {
        self.0.slowed.load(Ordering::Relaxed)
    }

    /// Draws the delays before and after the next task, or returns `None` if it runs immediately.
    fn waits(&self, random: &Random) -> Option<(Duration, Duration)> {
        let slowed_us = self.0.slowed_us.load(Ordering::Relaxed);
        let wait_max_us = self.0.wait_max_us.load(Ordering::Relaxed);
        let own_us = if wait_max_us > 0 && random.in_range(0..Self::ONE_WAITS_IN) == 0 {
            random.in_range(0..wait_max_us) + 1
        } else {
            0
        };
        self.0.slowed.fetch_add(u64::from(slowed_us > 0), Ordering::Relaxed);
        let total_us = own_us + slowed_us;
        (total_us > 0).then(|| {
            let before_us = random.in_range(0..total_us + 1);
            (Duration::from_micros(before_us), Duration::from_micros(total_us - before_us))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn unstarted_work_never_completes_after_runtime_shutdown() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let handle = runtime.handle().clone();
        runtime.shutdown_background();
        let _entered = handle.enter();
        let tasks = Tasks::threads();
        let work = pin!(tasks.blocking(|| ()));
        assert_eq!(work.poll(&mut Context::from_waker(Waker::noop())), Poll::Pending);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_priority_applies_only_to_the_work_in_its_scope() {
        let tasks = Tasks::threads();
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let normal = nice();
        assert!(Priority::Background.scope(tasks.blocking(nice)).await >= BACKGROUND_NICE);
        assert_eq!(Priority::Low.scope(tasks.blocking(nice)).await, 19);
        assert_eq!((tasks.blocking(nice).await, nice()), (normal, normal));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_long_query_loses_priority_and_the_next_one_has_it_again() {
        let tasks = Tasks::threads();
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let of_queries = Priority::Query.scope(tasks.blocking(nice)).await;
        assert!(of_queries >= QUERY_NICE);
        let await_decay = move || {
            let deadline = std::time::Instant::now() + Duration::from_secs(60);
            while nice() < LONG_QUERY_NICE && std::time::Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(5));
            }
            nice()
        };
        assert!(Priority::Decaying.scope(tasks.blocking(await_decay)).await >= LONG_QUERY_NICE);
        assert_eq!(Priority::Query.scope(tasks.blocking(nice)).await, of_queries);
    }

    #[tokio::test]
    async fn abandoned_work_holds_the_permit_until_its_cancellation_point() {
        let tasks = Tasks::threads();
        let permits = Arc::new(tokio::sync::Semaphore::new(1));
        let (proceed, may_proceed) = std::sync::mpsc::channel();
        let endless = move || {
            may_proceed.recv().unwrap();
            loop {
                crate::cancellation_point();
            }
        };
        let permit = permits.clone().try_acquire_owned().unwrap();
        assert_eq!(hold_until_work_ends(permit, tasks.blocking::<(), _>(endless)).now_or_never(), None);
        assert_eq!(permits.available_permits(), 0);
        proceed.send(()).unwrap();
        assert!(tokio::time::timeout(Duration::from_secs(60), permits.acquire()).await.is_ok());
    }

    #[tokio::test]
    async fn cpu_time_counts_work_but_not_waiting() {
        let spin = || {
            let end = thread_cpu_time() + Duration::from_millis(5);
            while thread_cpu_time() < end {}
            std::thread::sleep(Duration::from_millis(500));
        };
        let ((), cpu) = Tasks::threads().blocking_timed(spin).await;
        assert!((5..500).contains(&cpu.as_millis()), "{cpu:?}");
        assert_eq!(Tasks::inline().blocking_timed(spin).await.1, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn queued_work_is_delayed_and_survives_cancellation_of_its_caller() {
        let queue = WorkQueue::new(Duration::ZERO);
        let tasks = Tasks::queued(Random::from_seed(1), queue.clone());
        let started = tokio::time::Instant::now();
        assert_eq!(tasks.blocking(|| 7).await, 7);
        assert_eq!((started.elapsed(), queue.slowed()), (Duration::ZERO, 0));
        queue.slow_by(Duration::from_millis(30));
        assert_eq!(tasks.blocking(|| 8).await, 8);
        assert!((30..33).contains(&started.elapsed().as_millis()), "{:?}", started.elapsed());
        let (done, told) = tokio::sync::oneshot::channel();
        let asked = tasks.blocking(move || done.send(9));
        assert!(tokio::time::timeout(Duration::from_millis(1), asked).await.is_err());
        assert_eq!((told.await, queue.slowed()), (Ok(9), 2));
    }
}
