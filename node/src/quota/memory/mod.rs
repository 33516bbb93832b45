//! The memory of all queries on a front or a storage node, and the queue for it (`docs/design/query-execution.md`).
//!
//! The size of a query is unknown until it runs, and queries that waited while they hold memory would deadlock. A query
//! that is denied memory therefore releases all of it, waits for its turn, and starts again.

mod ledger;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use oteld_columnar::model::Tenant;
use oteld_columnar::scan::{MemoryPool, ScanError};
use oteld_query::{QueryError, QueryErrorKind};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::ledger::Owner;
use self::ledger::{EntryId, Ledger};

/// Memory is booked in steps of this many bytes, so that most reservations take no lock.
const STEP_BYTES_MAX: u64 = 64 << 10;
/// A small pool has smaller steps.
const STEPS_MIN: u64 = 1024;

const TENANT_SETTING: &str = "otelctl tenant set --query-memory";

/// The memory that all queries of a front or of a storage node share.
pub struct QueryPool {
    /// The configuration key of `bytes_max`, for error messages.
    setting: &'static str,
    bytes_max: u64,
    ledger: Mutex<Ledger>,
}

impl QueryPool {
    pub fn new(setting: &'static str, bytes_max: u64) -> Arc<Self> {
        Arc::new(QueryPool { setting, bytes_max, ledger: Mutex::new(Ledger::new(bytes_max)) })
    }

    /// Returns the part of a tenant whose queries together may use `bytes_max` bytes; `None` means all of the pool.
    pub fn share(self: &Arc<Self>, tenant: &Tenant, bytes_max: Option<u64>) -> PoolShare {
        let limit = bytes_max.filter(|bytes| *bytes < self.bytes_max);
        let owner = Owner { tenant: Some(tenant.clone()), bytes_max: limit.unwrap_or(self.bytes_max) };
        let setting = if limit.is_some() { TENANT_SETTING } else { self.setting };
        PoolShare { pool: self.clone(), owner, setting }
    }

    /// Returns the part of rules and background jobs. Together they may use half of the pool, so the rest remains for the
    /// queries of clients.
    pub fn internal_share(self: &Arc<Self>) -> PoolShare {
        let owner = Owner { tenant: None, bytes_max: self.bytes_max / 2 };
        PoolShare { pool: self.clone(), owner, setting: self.setting }
    }

    /// Returns the bytes that all queries have reserved or claimed.
    pub fn bytes(&self) -> u64 {
        self.ledger.lock().bytes()
    }
}

/// The part of a [`QueryPool`] that one tenant may use.
#[derive(Clone)]
pub struct PoolShare {
    pool: Arc<QueryPool>,
    owner: Owner,
    /// What sets the owner's limit.
    setting: &'static str,
}

impl PoolShare {
    pub(crate) fn owner(&self) -> &Owner {
        &self.owner
    }

    /// Opens an account for work that cannot start again. If the pool is exhausted, its reservations fail.
    pub fn account(&self) -> Arc<Account> {
        let id = self.pool.ledger.lock().open(&self.owner, false);
        Account::new(self.clone(), id, false)
    }

    /// Runs a query until an attempt gets all memory that it reserves from its account, and returns the output of that
    /// attempt. Reserving more than the share still fails with [`ScanError::TooLarge`]. Cancel-safe.
    ///
    /// # Errors
    /// [`QueryErrorKind::Unavailable`] if the query is still waiting at `deadline`.
    pub async fn run<F: Future>(
        &self,
        deadline: Instant,
        mut attempt: impl FnMut(Arc<Account>) -> F,
    ) -> Result<F::Output, QueryError> {
        let id = self.pool.ledger.lock().open(&self.owner, true);
        let mut account = Account::new(self.clone(), id, true);
        loop {
            let running = RunningAttempt(account);
            let output = attempt(running.0.clone()).await;
            if !running.0.is_denied() {
                return Ok(output);
            }
            // Even a successful output may lack a part that was denied memory.
            drop(output);
            let (next, granted) = running.enqueue_next();
            let Ok(Ok(claim_bytes)) = timeout_at(deadline, granted).await else {
                return Err(self.timed_out());
            };
            next.claim.store(claim_bytes, Relaxed);
            account = next;
        }
    }

    fn timed_out(&self) -> QueryError {
        let whose = match &self.owner.tenant {
            Some(Tenant(tenant)) => format!("tenant {tenant}"),
            None => "a rule or a background job".to_owned(),
        };
        let busy = ScanError::Busy { limit: self.owner.bytes_max, setting: self.setting };
        let message = format!("the query of {whose} timed out in the queue for memory: {busy}");
        QueryError::new(QueryErrorKind::Unavailable, message)
    }
}

/// Ends the claim of an attempt when dropped. Its output and its cancelled work may keep the account for longer.
struct RunningAttempt(Arc<Account>);

impl RunningAttempt {
    /// Returns the account of the next attempt, and the channel of its claim.
    fn enqueue_next(self) -> (Arc<Account>, oneshot::Receiver<u64>) {
        let Account { share, id, peak, .. } = &*self.0;
        let (next, granted) = share.pool.ledger.lock().enqueue(*id, self.0.in_steps(peak.load(Relaxed)));
        (Account::new(share.clone(), next, true), granted)
    }
}

impl Drop for RunningAttempt {
    fn drop(&mut self) {
        let account = &self.0;
        let peak = (!account.is_denied()).then(|| account.in_steps(account.peak.load(Relaxed)));
        let mut ledger = account.share.pool.ledger.lock();
        let held = account.in_steps(account.held.load(Relaxed));
        account.can_repeat.store(false, Relaxed);
        account.claim.store(0, Relaxed);
        account.booked.fetch_min(held, Relaxed);
        ledger.finish(account.id, held, peak);
    }
}

/// The memory of one attempt of a query, which all its budgets and threads share. Dropping it releases the memory.
pub struct Account {
    share: PoolShare,
    id: EntryId,
    step_bytes: u64,
    /// The reserved bytes, including those of failed reservations, and their maximum so far.
    held: AtomicU64,
    peak: AtomicU64,
    /// The bytes that the ledger has granted. They change only under its lock.
    booked: AtomicU64,
    claim: AtomicU64,
    can_repeat: AtomicBool,
    is_denied: AtomicBool,
}

impl Account {
    fn new(share: PoolShare, id: EntryId, can_repeat: bool) -> Arc<Self> {
        let step_bytes = (share.pool.bytes_max / STEPS_MIN).clamp(1, STEP_BYTES_MAX);
        let (held, peak, booked, claim, is_denied) = Default::default();
        let can_repeat = AtomicBool::new(can_repeat);
        Arc::new(Account { share, id, step_bytes, held, peak, booked, claim, can_repeat, is_denied })
    }

    /// Returns whether a reservation has failed because of other queries, so that the query will start again.
    pub fn is_denied(&self) -> bool {
        self.is_denied.load(Relaxed)
    }

    /// Rounds `bytes` up to a step, but not beyond the share.
    fn in_steps(&self, bytes: u64) -> u64 {
        bytes.checked_next_multiple_of(self.step_bytes).unwrap_or(bytes).min(self.share.owner.bytes_max)
    }

    /// Makes the ledger cover `held` bytes.
    #[cold]
    fn grow(&self, held: u64) -> Result<(), ScanError> {
        let PoolShare { pool, owner, setting } = &self.share;
        if held > owner.bytes_max {
            return Err(ScanError::TooLarge { limit: owner.bytes_max, setting });
        }
        let mut ledger = pool.ledger.lock();
        let bytes = self.in_steps(held).max(self.booked.load(Relaxed)).max(self.claim.load(Relaxed));
        if ledger.book(self.id, bytes) {
            self.booked.store(bytes, Relaxed);
            return Ok(());
        }
        if !self.can_repeat.load(Relaxed) {
            return Err(ScanError::of_exhausted_pool(held, owner.bytes_max, setting));
        }
        self.is_denied.store(true, Relaxed);
        Err(ScanError::Busy { limit: owner.bytes_max, setting })
    }

    #[cold]
    fn shrink(&self) {
        let mut ledger = self.share.pool.ledger.lock();
        let needed = self.in_steps(self.held.load(Relaxed)).max(self.claim.load(Relaxed));
        let bytes = self.booked.fetch_min(needed, Relaxed).min(needed);
        ledger.book(self.id, bytes);
    }
}

impl MemoryPool for Account {
    fn reserve(&self, bytes: u64, _own: u64) -> Result<(), ScanError> {
        let held = self.held.fetch_add(bytes, Relaxed).saturating_add(bytes);
        if held > self.peak.load(Relaxed) {
            self.peak.fetch_max(held, Relaxed);
        }
        if held <= self.booked.load(Relaxed) { Ok(()) } else { self.grow(held) }
    }

    fn release(&self, bytes: u64) {
        let held = self.held.fetch_sub(bytes, Relaxed).saturating_sub(bytes);
        let needed = held.saturating_add(2 * self.step_bytes).max(self.claim.load(Relaxed));
        if self.booked.load(Relaxed) > needed {
            self.shrink();
        }
    }

    fn bytes_max(&self) -> u64 {
        self.share.owner.bytes_max
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.share.pool.ledger.lock().close(self.id);
    }
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account").field("owner", &self.share.owner).field("held", &self.held).finish()
    }
}
