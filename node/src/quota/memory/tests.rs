//! Tests of the queue for memory, with queries that grow in paused time.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use tokio::time::sleep;

use super::*;
use crate::config::QUERY_RESERVE_DIVISOR;

const MIB: u64 = 1 << 20;
const POOL_MIB: u64 = 64;
/// A query takes this long for each MiB.
const STEP: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(600);

/// A pool, and what its queries really do.
struct Node {
    pool: Arc<QueryPool>,
    held_mib: Cell<u64>,
    /// The MiB that all attempts have allocated.
    work: Cell<u64>,
}

impl Node {
    fn new() -> Self {
        Node {
            pool: QueryPool::new("the setting", POOL_MIB * MIB),
            held_mib: Cell::new(0),
            work: Cell::new(0),
        }
    }

    fn tenant(&self, name: &str) -> PoolShare {
        self.pool.share(&Tenant::new(name), None)
    }

    /// Runs a query that grows to `mib`, and returns its latency.
    async fn query(&self, share: &PoolShare, mib: u64) -> Result<Duration, QueryError> {
        let started = Instant::now();
        share.run(started + TIMEOUT, |account| self.attempt(account, mib)).await??;
        Ok(started.elapsed())
    }

    async fn attempt(&self, account: Arc<Account>, mib: u64) -> Result<(), ScanError> {
        let budget = ScanBudget::with_memory(0, 0, account);
        let mut own = 0;
        let mut outcome = Ok(());
        while own < mib {
            outcome = budget.reserve(MIB as usize);
            if outcome.is_err() {
                break;
            }
            own += 1;
            self.work.set(self.work.get() + 1);
            self.held_mib.set(self.held_mib.get() + 1);
            assert!(self.held_mib.get() <= POOL_MIB + POOL_MIB / QUERY_RESERVE_DIVISOR);
            sleep(STEP).await;
        }
        self.held_mib.set(self.held_mib.get() - own);
        outcome
    }

    async fn flood(&self, count: usize, mib: u64) {
        let share = self.tenant("flood");
        for outcome in join_all((0..count).map(|_| self.query(&share, mib))).await {
            outcome.unwrap();
        }
    }

    /// Same as [`Node::query`], once a flood has filled the queue.
    async fn later_query(&self, share: PoolShare, mib: u64) -> Result<Duration, QueryError> {
        sleep(Duration::from_secs(2)).await;
        self.query(&share, mib).await
    }
}

#[tokio::test(start_paused = true)]
async fn heavy_queries_all_succeed_with_little_repeated_work() {
    for mib in [20, 40, POOL_MIB] {
        let node = Node::new();
        node.flood(100, mib).await;
        assert!(node.work.get() < 100 * mib * 3 / 2, "{mib} MiB: {}", node.work.get());
        assert_eq!(node.pool.bytes(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn responses_that_are_being_sent_cause_no_repeated_work() {
    let node = Node::new();
    let share = node.tenant("flood");
    let work = &node.work;
    let attempt = |account: Arc<Account>| async move {
        let budget = ScanBudget::with_memory(0, 0, account);
        for _ in 0..40 {
            budget.reserve(MIB as usize)?;
            work.set(work.get() + 1);
            sleep(STEP).await;
        }
        Ok::<_, ScanError>(budget)
    };
    let query = async |_| {
        let _response = share.run(Instant::now() + TIMEOUT, attempt).await.unwrap().unwrap();
        sleep(STEP / 2).await;
    };
    join_all((0..100).map(query)).await;
    assert!(work.get() < 100 * 40 * 5 / 4, "{}", work.get());
}

#[tokio::test(start_paused = true)]
async fn queued_queries_run_concurrently_if_they_fit() {
    let node = Node::new();
    let started = Instant::now();
    node.flood(100, 8).await;
    assert!(started.elapsed() < STEP * 8 * 100 / 2, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_query_that_cannot_fit_alone_fails_at_once() {
    let node = Node::new();
    let error = node.query(&node.tenant("a"), POOL_MIB + 1).await.unwrap_err();
    assert!(error.kind == QueryErrorKind::Limit && error.message.contains("the setting"), "{error}");
    assert_eq!(node.work.get(), POOL_MIB);
}

#[tokio::test(start_paused = true)]
async fn small_queries_do_not_wait_for_a_flood() {
    let node = Node::new();
    let shares = [node.tenant("quiet"), node.pool.internal_share(), node.tenant("flood")];
    let ((), small) =
        tokio::join!(node.flood(100, POOL_MIB), join_all(shares.map(|share| node.later_query(share, 2))));
    assert_eq!(small, [Ok(STEP * 2), Ok(STEP * 2), Ok(STEP * 2)]);
}

#[tokio::test(start_paused = true)]
async fn rules_and_other_tenants_pass_the_queue_of_a_flood() {
    for is_rule in [false, true] {
        let node = Node::new();
        let share = if is_rule { node.pool.internal_share() } else { node.tenant("quiet") };
        let ((), latency) = tokio::join!(node.flood(100, 60), node.later_query(share, 20));
        let latency = latency.unwrap();
        assert!(latency < STEP * 60 * 4, "{latency:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unread_response_delays_only_queries_that_need_its_memory() {
    let node = Node::new();
    let response = ScanBudget::with_memory(0, 0, node.tenant("slow").account());
    response.reserve(20 * MIB as usize).unwrap();
    let (large, ()) = tokio::join!(node.later_query(node.tenant("shop"), 50), node.flood(20, 40));
    let error = large.unwrap_err();
    assert!(error.kind == QueryErrorKind::Unavailable && error.message.contains("tenant shop"), "{error}");
}

#[test]
fn tenant_share_and_pool_both_limit_memory() {
    let pool = QueryPool::new("pool", 100);
    let query = |tenant| ScanBudget::with_memory(0, 0, pool.share(&Tenant::new(tenant), Some(60)).account());
    let running = query("a");
    running.reserve(50).unwrap();
    assert!(matches!(query("a").reserve(20), Err(ScanError::Busy { limit: 60, .. })));
    query("b").reserve(50).unwrap();
    assert!(matches!(query("b").reserve(51), Err(ScanError::TooLarge { .. })));
    drop(running);
    assert_eq!(pool.bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn any_query_succeeds_exactly_if_it_fits_its_share() {
    for seed in 0..40 {
        let random = Random::from_seed(seed);
        let node = &Node::new();
        let shares = [
            (node.tenant("a"), POOL_MIB),
            (node.tenant("b"), POOL_MIB),
            (node.pool.share(&Tenant::new("c"), Some(20 * MIB)), 20),
            (node.pool.internal_share(), POOL_MIB / 2),
        ];
        let queries = (0..30).map(|_| {
            let (share, mib_max) = &shares[random.in_range(0..4) as usize];
            let mib = random.in_range(1..70);
            let delay = Duration::from_millis(random.in_range(0..2000));
            async move {
                sleep(delay).await;
                let kind = node.query(share, mib).await.err().map(|error| error.kind);
                assert_eq!(kind, (mib > *mib_max).then_some(QueryErrorKind::Limit), "seed {seed}");
            }
        });
        join_all(queries).await;
        assert_eq!(node.pool.bytes(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_queries_leave_the_queue_and_release_their_claims() {
    let node = Node::new();
    assert!(tokio::time::timeout(Duration::from_secs(2), node.flood(100, 60)).await.is_err());
    assert_eq!(node.pool.bytes(), 0);
    node.held_mib.set(0);
    assert_eq!(node.query(&node.tenant("flood"), POOL_MIB).await, Ok(STEP * POOL_MIB as u32));
}
