//! Admission control: a fixed memory budget, in bytes, for write requests in flight.
//!
//! A request that does not fit is rejected as a whole, with a retry delay. Some clients never retry, so a
//! request first waits briefly for memory: when its body starts to arrive, and again before it is decoded.
//!
//! A part of the budget is only for tenants that hold little of it, so the flood of one tenant refuses no other.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use oteld_columnar::model::Tenant;
use thiserror::Error;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout_at};

/// Retry delay that an overloaded node returns to clients. Exporters give up after 10 s in total, and this
/// value puts their last retry closest to that deadline. With a delay of 0 or 10 s they do not retry at all.
pub const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Minimum size of a memory reservation, in bytes, so that small charges do not touch the shared counter.
const STEP: usize = 16 << 10;

/// Maximum ratio of a request's decoded size to its encoded size. Telemetry from SDKs stays below 6; messages
/// made of empty elements reach 50.
const EXPANSION_MAX: usize = 8;

/// Typical ratio of decoded to encoded size, and typical compression ratio. They estimate the memory to
/// reserve before decoding; a request that needs more reserves it during decoding.
const EXPANSION_USUAL: usize = 6;
const COMPRESSION_USUAL: usize = 8;

/// A request may wait for memory only while it holds fewer bytes than this. Larger requests are rejected
/// immediately, because they could deadlock waiting for each other's memory.
const HELD_WAITING_MAX: usize = 64 << 10;

/// Keeps `1 / DECODE_RESERVE_DIVISOR` of the memory budget free for decoding. Otherwise incoming bodies could
/// fill the budget, and none could be decoded.
const DECODE_RESERVE_DIVISOR: usize = 4;

/// Decoding in turn leaves `1 / TENANT_RESERVE_DIVISOR` of the budget free for the requests of other tenants.
const TENANT_RESERVE_DIVISOR: usize = 8;

/// While another tenant waits, a tenant with more than `1 / CONTENDED_SHARE_DIVISOR` of the budget starts no request.
const CONTENDED_SHARE_DIVISOR: usize = 4;

/// Admission control limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdmitOptions {
    /// Largest request, uncompressed, in bytes.
    pub message_bytes_max: usize,
    /// Memory budget for all requests in flight, in bytes. Covers raw bodies, decompressed bodies and decoded
    /// rows.
    pub memory_bytes_max: usize,
    /// Maximum total time that a request waits for memory.
    pub memory_wait_max: Duration,
}

impl Default for AdmitOptions {
    fn default() -> Self {
        AdmitOptions {
            message_bytes_max: 64 << 20,
            memory_bytes_max: 512 << 20,
            memory_wait_max: Duration::from_secs(2),
        }
    }
}

/// Reasons why admission control rejects an entire request.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum AdmitError {
    #[error(
        "this node's memory budget of {memory_bytes_max} bytes for requests in flight is used up; try again later, or \
         raise `ingest.memory_bytes_max` and `node.memory_bytes_max`, which caps it"
    )]
    Overloaded { memory_bytes_max: usize },
    #[error(
        "the request is larger than the limit of {message_bytes_max} uncompressed bytes, which \
         `ingest.request_bytes_max` and this node's memory determine; send smaller batches"
    )]
    TooLarge { message_bytes_max: usize },
    #[error(
        "the request needs more than {request_bytes_max} bytes of memory once decoded; send smaller batches"
    )]
    TooLargeDecoded { request_bytes_max: usize },
}

/// The memory budget for write requests, shared by all ingest endpoints of a node.
#[derive(Debug)]
pub struct Admission {
    options: AdmitOptions,
    used: AtomicUsize,
    /// Notified whenever memory is released.
    freed: Notify,
    tenants: std::sync::Mutex<TenantShares>,
    /// The requests that wait for memory.
    waiting: AtomicUsize,
    admitted: AtomicU64,
    overloaded: AtomicU64,
    too_large: AtomicU64,
}

/// The tenants that have tickets, with the number of these.
type TenantShares = BTreeMap<Tenant, (usize, Arc<TenantShare>)>;

/// The requests of one tenant.
#[derive(Debug, Default)]
struct TenantShare {
    used: AtomicUsize,
    waiting: AtomicUsize,
    /// FIFO queues of requests waiting for memory to receive a body, and to decode one. Only the head of each
    /// queue holds the lock, so releasing memory does not wake the other waiters.
    first_body: Mutex<()>,
    first_decoding: Mutex<()>,
}

/// Counts a request as waiting until it is dropped.
struct Waiting<'a>(&'a Admission, &'a TenantShare);

impl<'a> Waiting<'a> {
    fn begin(admission: &'a Admission, share: &'a TenantShare) -> Self {
        share.waiting.fetch_add(1, Ordering::Relaxed);
        admission.waiting.fetch_add(1, Ordering::Relaxed);
        Waiting(admission, share)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Waiting(admission, share) = *self;
        admission.waiting.fetch_sub(1, Ordering::Relaxed);
        share.waiting.fetch_sub(1, Ordering::Relaxed);
        // Other tenants may have waited only for this request.
        admission.freed.notify_waiters();
    }
}

/// A snapshot of the admission control counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdmissionSnapshot {
    /// Bytes currently reserved by requests in flight.
    pub used_bytes: u64,
    /// Number of requests that entered admission control, including requests rejected later.
    pub admitted: u64,
    /// Requests rejected because the memory budget was exhausted.
    pub overloaded: u64,
    /// Requests rejected because they exceeded a size limit.
    pub too_large: u64,
}

impl Admission {
    pub fn new(options: AdmitOptions) -> Arc<Self> {
        Arc::new(Admission {
            options,
            used: AtomicUsize::new(0),
            freed: Notify::new(),
            tenants: std::sync::Mutex::default(),
            waiting: AtomicUsize::new(0),
            admitted: AtomicU64::new(0),
            overloaded: AtomicU64::new(0),
            too_large: AtomicU64::new(0),
        })
    }

    pub fn options(&self) -> AdmitOptions {
        self.options
    }

    /// Same as [`Admission::ticket_for`] the default tenant.
    pub fn ticket(self: &Arc<Self>) -> Ticket {
        self.ticket_for(&Tenant::default())
    }

    /// Creates an empty memory reservation for one request of `tenant`.
    pub fn ticket_for(self: &Arc<Self>, tenant: &Tenant) -> Ticket {
        self.admitted.fetch_add(1, Ordering::Relaxed);
        let mut tenants = self.tenants();
        let (tickets, share) = tenants.entry(tenant.clone()).or_default();
        *tickets += 1;
        Ticket {
            admission: self.clone(),
            tenant: tenant.clone(),
            share: share.clone(),
            held: 0,
            unspent: 0,
            arrived: Instant::now(),
            waited: Duration::ZERO,
        }
    }

    pub fn snapshot(&self) -> AdmissionSnapshot {
        AdmissionSnapshot {
            used_bytes: self.used.load(Ordering::Relaxed) as u64,
            admitted: self.admitted.load(Ordering::Relaxed),
            overloaded: self.overloaded.load(Ordering::Relaxed),
            too_large: self.too_large.load(Ordering::Relaxed),
        }
    }

    /// Maximum bytes that one request may reserve. Capped at the total budget: a larger request could never
    /// succeed, so it must fail as too large rather than with a retryable overload error.
    fn request_bytes_max(&self) -> usize {
        self.options.message_bytes_max.saturating_mul(EXPANSION_MAX).min(self.options.memory_bytes_max)
    }

    fn tenants(&self) -> MutexGuard<'_, TenantShares> {
        self.tenants.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn overloaded(&self) -> AdmitError {
        self.overloaded.fetch_add(1, Ordering::Relaxed);
        AdmitError::Overloaded { memory_bytes_max: self.options.memory_bytes_max }
    }
}

/// The memory reservation of one request in flight. Released on drop.
#[derive(Debug)]
pub struct Ticket {
    admission: Arc<Admission>,
    tenant: Tenant,
    share: Arc<TenantShare>,
    held: usize,
    unspent: usize,
    arrived: Instant,
    /// Total time spent waiting for memory.
    waited: Duration,
}

impl Ticket {
    /// Charges `bytes` of an incoming body to the budget. If the budget is exhausted and this request holds
    /// little memory, waits for other requests to release some.
    ///
    /// # Errors
    /// Same as [`Ticket::charge`].
    pub async fn charge_body(&mut self, bytes: usize) -> Result<(), AdmitError> {
        if bytes > self.unspent {
            let step = self.step(bytes - self.unspent)?;
            let most = self.limit_with_reserve(DECODE_RESERVE_DIVISOR, step);
            let share = self.share.clone();
            let taken = if self.held < HELD_WAITING_MAX {
                self.reserve_or_wait(&share.first_body, step, most).await
            } else {
                self.reserve_now(step, most)
            };
            if !taken {
                return Err(self.admission.overloaded());
            }
        }
        self.unspent -= bytes;
        Ok(())
    }

    /// Waits to reserve the estimated memory for decoding a body of `bytes`. A timeout is not an error:
    /// decoding may need less than the estimate.
    pub async fn wait_for_decoding(&mut self, bytes: usize, is_compressed: bool) {
        let options = self.admission.options;
        let message = if is_compressed { bytes.saturating_mul(COMPRESSION_USUAL) } else { bytes };
        let needed = message
            .min(options.message_bytes_max)
            .saturating_mul(EXPANSION_USUAL)
            .min(options.memory_bytes_max / DECODE_RESERVE_DIVISOR)
            .min(self.admission.request_bytes_max().saturating_sub(self.held))
            .saturating_sub(self.unspent);
        if needed > 0 {
            let share = self.share.clone();
            let most = self.limit_with_reserve(TENANT_RESERVE_DIVISOR, needed);
            self.reserve_or_wait(&share.first_decoding, needed, most).await;
        }
    }

    /// Releases memory that was reserved but not used. Call after the last charge.
    pub fn release_unused(&mut self) {
        let unspent = std::mem::take(&mut self.unspent);
        self.held -= unspent;
        self.release(unspent);
    }

    /// Bytes that this request has charged to the budget so far.
    pub fn charged(&self) -> usize {
        self.held - self.unspent
    }

    /// Resets the charged total to `charged` bytes but keeps the reservation, so that the body can be decoded
    /// again.
    pub fn rewind_to(&mut self, charged: usize) {
        self.unspent = self.held - charged;
    }

    /// Deducts the time that the request waited elsewhere from its wait for memory.
    pub fn add_wait(&mut self, waited: Duration) {
        self.waited += waited;
    }

    /// Time since the request arrived.
    pub fn age(&self) -> Duration {
        self.arrived.elapsed()
    }

    /// Returns the total usage that leaves `1 / divisor` of the budget free. A request that grows by `bytes` may exceed
    /// that if it is the only one in flight.
    fn limit_with_reserve(&self, divisor: usize, bytes: usize) -> usize {
        let all = self.admission.options.memory_bytes_max;
        (all - all / divisor).max(self.held + bytes)
    }

    /// Adds `bytes` to this reservation if total usage then stays within `most`, or if the tenant then holds no more than
    /// remains free. Returns whether it succeeded.
    fn reserve_now(&mut self, bytes: usize, most: usize) -> bool {
        let Ticket { admission, share, .. } = &*self;
        let all = admission.options.memory_bytes_max;
        let own = share.used.load(Ordering::Relaxed);
        if self.held == 0
            && own > all / CONTENDED_SHARE_DIVISOR
            && admission.waiting.load(Ordering::Relaxed) > share.waiting.load(Ordering::Relaxed)
        {
            return false;
        }
        let most = most.max(all.saturating_sub(own + bytes));
        let taken = admission.used.try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            let fits = |used: &usize| *used <= most || oteld_env::mutant("admission-skipped");
            used.checked_add(bytes).filter(fits)
        });
        if taken.is_ok() {
            share.used.fetch_add(bytes, Ordering::Relaxed);
            self.held += bytes;
            self.unspent += bytes;
        }
        taken.is_ok()
    }

    /// Like [`Ticket::reserve_now`], but waits for memory, up to [`AdmitOptions::memory_wait_max`] per
    /// request.
    async fn reserve_or_wait(&mut self, queue: &Mutex<()>, bytes: usize, most: usize) -> bool {
        if self.reserve_now(bytes, most) {
            return true;
        }
        let began = Instant::now();
        let deadline = began + self.admission.options.memory_wait_max.saturating_sub(self.waited);
        let taken = timeout_at(deadline, self.reserve_queued(queue, bytes, most)).await.is_ok();
        self.waited += began.elapsed();
        taken
    }

    /// Waits behind earlier requests in `queue`, then until [`Ticket::reserve_now`] succeeds.
    async fn reserve_queued(&mut self, queue: &Mutex<()>, bytes: usize, most: usize) {
        let admission = self.admission.clone();
        let share = self.share.clone();
        let _waiting = Waiting::begin(&admission, &share);
        let _first = queue.lock().await;
        loop {
            let mut freed = std::pin::pin!(admission.freed.notified());
            // Register before checking, so that no release is missed.
            freed.as_mut().enable();
            if self.reserve_now(bytes, most) {
                return;
            }
            freed.await;
        }
    }

    fn release(&self, bytes: usize) {
        if bytes > 0 {
            self.share.used.fetch_sub(bytes, Ordering::Relaxed);
            self.admission.used.fetch_sub(bytes, Ordering::Relaxed);
            self.admission.freed.notify_waiters();
        }
    }

    /// Charges `bytes` to the memory budget.
    ///
    /// # Errors
    /// [`AdmitError::Overloaded`] if the budget is exhausted, [`AdmitError::TooLargeDecoded`] if this request
    /// exceeds the per-request limit.
    #[inline]
    pub fn charge(&mut self, bytes: usize) -> Result<(), AdmitError> {
        if bytes <= self.unspent {
            self.unspent -= bytes;
            return Ok(());
        }
        self.charge_step(bytes)
    }

    #[cold]
    fn charge_step(&mut self, bytes: usize) -> Result<(), AdmitError> {
        let step = self.step(bytes - self.unspent)?;
        if !self.reserve_now(step, self.limit_with_reserve(TENANT_RESERVE_DIVISOR, step)) {
            return Err(self.admission.overloaded());
        }
        self.unspent -= bytes;
        Ok(())
    }

    /// Returns how many bytes to reserve to cover a shortfall of `missing` bytes.
    fn step(&self, missing: usize) -> Result<usize, AdmitError> {
        let request_bytes_max = self.admission.request_bytes_max();
        let room = request_bytes_max.saturating_sub(self.held);
        if missing > room {
            self.admission.too_large.fetch_add(1, Ordering::Relaxed);
            return Err(AdmitError::TooLargeDecoded { request_bytes_max });
        }
        Ok(missing.max(STEP).min(room))
    }

    /// Fails when a message of `bytes` uncompressed bytes is over the limit.
    pub fn check_message(&self, bytes: usize) -> Result<(), AdmitError> {
        if bytes <= self.message_bytes_max() || oteld_env::mutant("bomb-not-limited") {
            return Ok(());
        }
        Err(self.too_large())
    }

    /// Counts the request as over the size limit, and returns the error.
    pub fn too_large(&self) -> AdmitError {
        self.admission.too_large.fetch_add(1, Ordering::Relaxed);
        AdmitError::TooLarge { message_bytes_max: self.message_bytes_max() }
    }

    /// Largest message, uncompressed, in bytes. It is at most a quarter of the budget, because a message is also held
    /// as rows and as a batch for each replica.
    pub fn message_bytes_max(&self) -> usize {
        let options = &self.admission.options;
        options.message_bytes_max.min(options.memory_bytes_max / 4)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.release(self.held);
        let mut tenants = self.admission.tenants();
        let (tickets, _) = tenants.get_mut(&self.tenant).expect("a tenant outlives its tickets");
        *tickets -= 1;
        if *tickets == 0 {
            tenants.remove(&self.tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admission() -> Arc<Admission> {
        let memory_wait_max = Duration::from_secs(2);
        Admission::new(AdmitOptions {
            message_bytes_max: 100_000,
            memory_bytes_max: 1_000_000,
            memory_wait_max,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_for_memory_until_release_or_timeout() {
        let admission = admission();
        let mut large = admission.ticket();
        large.charge(740_000).unwrap();
        let mut waiting = admission.ticket();
        let began = Instant::now();
        assert_eq!(
            waiting.charge_body(50_000).await,
            Err(AdmitError::Overloaded { memory_bytes_max: 1_000_000 }),
            "a quarter is for decoding"
        );
        assert_eq!((began.elapsed(), waiting.age()), (Duration::from_secs(2), Duration::from_secs(2)));
        let mut next = admission.ticket();
        let (charged, ()) = tokio::join!(next.charge_body(50_000), async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(large);
        });
        charged.unwrap();
        assert_eq!(next.age(), Duration::from_secs(1));
        let mut others = admission.ticket();
        others.charge(690_000).unwrap();
        next.charge_body(10_000).await.unwrap_err();
        assert_eq!(next.age(), Duration::from_secs(2), "what is left of the time");
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_body_does_not_wait_for_memory() {
        let admission = admission();
        let mut one = admission.ticket();
        let mut other = admission.ticket();
        one.charge_body(HELD_WAITING_MAX).await.unwrap();
        other.charge(680_000).unwrap();
        one.charge_body(20_000).await.unwrap_err();
        assert_eq!(one.age(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn unused_decoding_memory_is_released() {
        let admission = admission();
        let mut ticket = admission.ticket();
        ticket.charge_body(20_000).await.unwrap();
        ticket.wait_for_decoding(20_000, false).await;
        assert_eq!(admission.snapshot().used_bytes, 20_000 + 120_000);
        ticket.charge(30_000).unwrap();
        ticket.release_unused();
        assert_eq!(admission.snapshot().used_bytes, 50_000);
        ticket.wait_for_decoding(10_000, true).await;
        assert_eq!(admission.snapshot().used_bytes, 50_000 + 250_000, "a quarter at most");
        drop(ticket);
        assert_eq!(admission.snapshot().used_bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_body_may_use_the_decoding_reserve() {
        let options = AdmitOptions {
            message_bytes_max: 1_000_000,
            memory_bytes_max: 1_000_000,
            memory_wait_max: Duration::ZERO,
        };
        let admission = Admission::new(options);
        let mut ticket = admission.ticket();
        ticket.charge_body(900_000).await.unwrap();
        assert!(admission.ticket().charge_body(1).await.is_err());
    }

    /// Returns tickets of one tenant that hold all memory that it can get.
    fn flood(admission: &Arc<Admission>) -> Vec<Ticket> {
        let admit = || {
            let mut ticket = admission.ticket_for(&Tenant::new("flood"));
            ticket.charge(25_000).is_ok().then_some(ticket)
        };
        Vec::from_iter(std::iter::from_fn(admit))
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_leaves_memory_for_small_requests_of_other_tenants() {
        let admission = admission();
        let flood = flood(&admission);
        assert_eq!(admission.snapshot().used_bytes, 875_000);
        let mut quiet = admission.ticket_for(&Tenant::new("quiet"));
        quiet.charge_body(5_000).await.unwrap();
        quiet.wait_for_decoding(5_000, false).await;
        quiet.charge(30_000).unwrap();
        assert_eq!(quiet.age(), Duration::ZERO);
        drop((flood, quiet));
        assert!(admission.tenants().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_does_not_take_memory_that_another_tenant_awaits() {
        let admission = admission();
        let mut running = flood(&admission);
        let mut quiet = admission.ticket_for(&Tenant::new("quiet"));
        let replace_requests = async {
            for _ in 0..20 {
                tokio::time::sleep(Duration::from_millis(10)).await;
                running.pop();
                running.extend(flood(&admission));
            }
        };
        let (charged, ()) = tokio::join!(quiet.charge_body(200_000), replace_requests);
        charged.unwrap();
    }

    #[test]
    fn dropped_ticket_releases_its_memory() {
        let admission = admission();
        let mut ticket = admission.ticket();
        ticket.charge(500_000).unwrap();
        assert!(admission.snapshot().used_bytes >= 500_000);
        drop(ticket);
        assert_eq!(admission.snapshot().used_bytes, 0);
    }

    #[test]
    fn overload_is_distinguished_from_an_oversized_request() {
        let admission = admission();
        let mut one = admission.ticket();
        let mut other = admission.ticket();
        one.charge(700_000).unwrap();
        assert_eq!(other.charge(400_000), Err(AdmitError::Overloaded { memory_bytes_max: 1_000_000 }));
        assert_eq!(one.charge(200_000), Err(AdmitError::TooLargeDecoded { request_bytes_max: 800_000 }));
        drop(one);
        other.charge(400_000).unwrap();
        assert_eq!((admission.snapshot().overloaded, admission.snapshot().too_large), (1, 1));
    }

    #[test]
    fn a_reservation_is_used_up_before_it_grows() {
        let admission = admission();
        let mut ticket = admission.ticket();
        ticket.charge(1).unwrap();
        ticket.charge(STEP).unwrap();
        ticket.charge(STEP - 1).unwrap();
        assert_eq!(admission.snapshot().used_bytes, 2 * STEP as u64);
        ticket.charge(5 * STEP).unwrap();
        assert_eq!(admission.snapshot().used_bytes, 7 * STEP as u64);
    }

    #[test]
    fn small_charges_never_exceed_the_reservation() {
        let admission = admission();
        let mut ticket = admission.ticket();
        for charged in 1..200_u64 {
            ticket.charge(1000).unwrap();
            assert!(admission.snapshot().used_bytes >= charged * 1000);
        }
    }
}
