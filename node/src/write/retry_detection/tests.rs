//! Sends identical requests through several front nodes, losing some responses. Each request must be stored
//! once.

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use oteld_rpc::node::{ClaimReply, ClaimRequest};
use parking_lot::Mutex;
use proptest::prelude::*;
use tokio::task::{LocalSet, yield_now};

use super::rule::CLIENT_TIMEOUT_MIN;
use super::*;

const BODY: RequestId = RequestId(7);

/// A simulated front node: its retry detector, and a flag that is set when the node crashes.
type Front = (RetryDetector, Arc<AtomicBool>);

/// Simulated in-process front nodes, with message latency determined by the seed.
#[derive(Clone)]
struct Fronts {
    own: usize,
    names: Vec<String>,
    all: Arc<Mutex<Vec<Front>>>,
    random: Random,
    /// If set to N, one in N calls between front nodes times out.
    silent_one_in: Option<u64>,
    is_dead: Arc<AtomicBool>,
}

#[async_trait]
impl OtherFronts for Fronts {
    fn own_name(&self) -> &str {
        &self.names[self.own]
    }

    fn names(&self) -> Vec<String> {
        self.names.iter().filter(|name| *name != self.own_name()).cloned().collect()
    }

    async fn claim(&self, name: &str, request: ClaimRequest) -> Option<ClaimReply> {
        pause(&self.random).await;
        if self.is_dead.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        let place = self.names.iter().position(|known| known == name)?;
        let front = self.get(place);
        let reply = front.handle_claim(&request);
        pause(&self.random).await;
        let is_silent = self.silent_one_in.is_some_and(|one_in| self.random.in_range(0..one_in) == 0);
        (!is_silent).then_some(reply)
    }
}

/// Simulates random network latency, which can reorder messages.
async fn pause(random: &Random) {
    for _ in 0..random.in_range(0..4) {
        yield_now().await;
    }
    if random.in_range(0..4) == 0 {
        some_time(random).await;
    }
}

async fn some_time(random: &Random) {
    tokio::time::sleep(Duration::from_millis(random.in_range(0..30))).await;
}

impl Fronts {
    /// Starts `count` simulated front nodes.
    fn start_all(count: usize, random: &Random, silent_one_in: Option<u64>) -> Self {
        let names = (0..count).map(|place| format!("front-{place}")).collect();
        let all = Arc::default();
        let random = random.clone();
        let is_dead = Arc::default();
        let fronts = Fronts { own: 0, names, all, random, silent_one_in, is_dead };
        *fronts.all.lock() = (0..count).map(|own| fronts.start(own)).collect();
        fronts
    }

    /// Starts simulated front node number `own`. Returns its retry detector and the flag that marks it as
    /// crashed.
    fn start(&self, own: usize) -> (RetryDetector, Arc<AtomicBool>) {
        let is_dead = Arc::<AtomicBool>::default();
        let others = Fronts { own, is_dead: is_dead.clone(), ..self.clone() };
        (RetryDetector::new(self.random.clone(), Some(Box::new(others))), is_dead)
    }

    fn restart(&self, place: usize) {
        let started = self.start(place);
        let (_, is_dead) = std::mem::replace(&mut self.all.lock()[place], started);
        is_dead.store(true, Ordering::Relaxed);
    }

    fn get(&self, place: usize) -> RetryDetector {
        self.all.lock()[place].0.clone()
    }
}

fn fronts(count: usize, random: &Random) -> Vec<RetryDetector> {
    let fronts = Fronts::start_all(count, random, None);
    (0..count).map(|place| fronts.get(place)).collect()
}

fn begin(front: &RetryDetector, has_timestamps: bool, client: Option<ConnectionRequest>) -> AttemptGuard {
    front.begin(Arrival { body: BODY, has_timestamps, began: Instant::now(), client })
}

/// Handles a request without delays, and returns the id that it is acknowledged under.
async fn acknowledged(mut attempt: AttemptGuard) -> RequestId {
    loop {
        let (id, _) = attempt.choose_id().await;
        if attempt.acknowledge(true).await {
            return id;
        }
    }
}

/// Outcome of one attempt to send a request.
#[derive(PartialEq)]
enum Sent {
    Acknowledged,
    Failed,
    ResponseLost,
}

/// The failures in a simulation of identical requests.
#[derive(Clone, Copy)]
struct Failures {
    /// Each step of an attempt fails with probability `1 / one_in`.
    one_in: u64,
    loses_responses: bool,
}

/// Simulates one attempt. The connection may stay open, leaving delivery unconfirmed.
async fn send(
    front: &RetryDetector,
    stored: &Mutex<HashSet<RequestId>>,
    random: &Random,
    failures: Failures,
) -> Sent {
    let fails = |_: &str| random.in_range(0..failures.one_in) == 0;
    let connection = Arc::new(ClientConnection::default());
    let mut attempt = begin(front, true, Some(connection.request(false)));
    loop {
        let (id, _) = attempt.choose_id().await;
        some_time(random).await;
        if fails("before it was written") {
            return Sent::Failed;
        }
        some_time(random).await;
        let was_duplicate = !stored.lock().insert(id);
        some_time(random).await;
        if fails("before it was acknowledged") {
            return Sent::Failed;
        }
        if attempt.acknowledge(was_duplicate).await {
            break;
        }
    }
    if failures.loses_responses && fails("on the way to the client") {
        connection.broke();
        return Sent::ResponseLost;
    }
    if random.in_range(0..2) == 0 {
        connection.ended()
    }
    Sent::Acknowledged
}

/// Sends `requests` identical requests, retrying each until acknowledged. Returns how many were stored, and how
/// many success responses were lost.
fn stored_of(seed: u64, count: usize, requests: usize, failures: Failures) -> (usize, usize) {
    let random = Random::from_seed(seed);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let stored = Rc::new(Mutex::new(HashSet::new()));
    let lost = LocalSet::new().block_on(&runtime, async {
        let fronts = Rc::new(fronts(count, &random));
        let program = |_| {
            let fronts = fronts.clone();
            let stored = stored.clone();
            let random = random.clone();
            async move {
                some_time(&random).await;
                let mut lost = 0;
                loop {
                    let front = &fronts[random.in_range(0..fronts.len() as u64) as usize];
                    match send(front, &stored, &random, failures).await {
                        Sent::Acknowledged => return lost,
                        sent => lost += usize::from(sent == Sent::ResponseLost),
                    }
                    // Retry after the minimum backoff, or after a delay that may exceed the assumed client timeout.
                    let longest = if random.in_range(0..2) == 0 { 120 } else { 6_000 };
                    tokio::time::sleep(Duration::from_millis(random.in_range(100..longest))).await
                }
            }
        };
        futures_util::future::join_all((0..requests).map(program)).await
    });
    (stored.lock().len(), lost.into_iter().sum())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Only a lost success response can cause a duplicate, and only if the body repeats.
    #[test]
    fn one_front_stores_identical_requests_and_deduplicates_retries(
        seed in any::<u64>(), requests in 1_usize..6, one_in in 2_u64..12, loses_responses in any::<bool>()
    ) {
        let (stored, lost) = stored_of(seed, 1, requests, Failures { one_in, loses_responses });
        let duplicates_max = if requests == 1 { 0 } else { lost };
        prop_assert!((requests..=requests + duplicates_max).contains(&stored), "{stored} stored, {lost} lost");
    }
}

/// The second request arrives just after the first has failed, and shares its id. Only these two attempts show that
/// there are two requests, however many more fail during an outage.
#[tokio::test(start_paused = true)]
async fn identical_requests_stay_distinct_through_many_failures() {
    for (before, after) in [(0, 0), (0, 40), (15, 40), (40, 40)] {
        let front = RetryDetector::new(Random::from_seed(1), None);
        for pause_ms in [vec![1_000; before], vec![10, 1_000], vec![1_000; after]].concat() {
            begin(&front, true, None).choose_id().await;
            tokio::time::advance(Duration::from_millis(pause_ms)).await;
        }
        let first = acknowledged(begin(&front, true, None)).await;
        tokio::time::advance(CLIENT_TIMEOUT_MIN).await;
        let second = acknowledged(begin(&front, true, None)).await;
        assert_ne!(first, second, "{before} failures before the second request, {after} after it");
    }
}

/// Bounds the error rate of retry detection across several front nodes, using fixed seeds. Detection is not
/// exact (PROTOCOL, F4 in detail).
#[test]
fn multiple_fronts_rarely_misclassify_requests() {
    for (one_in, wrong_max) in [(20, 2), (4, 30)] {
        for (fronts, requests) in [(2, 2), (2, 5), (3, 2), (3, 5)] {
            let is_wrong = |seed: &u64| {
                let (stored, lost) = stored_of(
                    *seed,
                    fronts,
                    requests,
                    Failures { one_in, loses_responses: seed.is_multiple_of(2) },
                );
                !(requests..=requests + lost).contains(&stored)
            };
            let wrong = (0..1_000).filter(is_wrong).count();
            assert!(wrong <= wrong_max, "{wrong} of 1000: {fronts} fronts, one in {one_in} fails");
        }
    }
}

/// Three identical requests fail together and are retried on another front node after the minimum backoff.
/// Each must be stored exactly once, despite latency between the nodes.
#[test]
fn concurrent_failed_requests_stay_distinct_across_fronts() {
    for seed in 0..200 {
        let random = Random::from_seed(seed);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let stored = runtime.block_on(async {
            let fronts = fronts(2, &random);
            let three = |front: usize| [(); 3].map(|()| begin(&fronts[front], true, None));
            let mut failing = three(0);
            let mut stored = HashSet::new();
            for attempt in &mut failing {
                stored.insert(attempt.choose_id().await.0);
            }
            drop(failing);
            tokio::time::sleep(Duration::from_millis(101)).await;
            let retried = futures_util::future::join_all(three(1).map(acknowledged)).await;
            assert_eq!(retried.iter().collect::<HashSet<_>>().len(), 3, "seed {seed}");
            stored.extend(retried);
            stored
        });
        assert_eq!(stored.len(), 3, "seed {seed}");
    }
}

/// Handles a request like the real receiver, with occasional long delays.
async fn handle(
    front: RetryDetector,
    client: ConnectionRequest,
    stored: Arc<Mutex<HashSet<RequestId>>>,
    random: Random,
) {
    let some_time = async || {
        let longest = if random.in_range(0..4) == 0 { 8_000 } else { 50 };
        tokio::time::sleep(Duration::from_millis(random.in_range(0..longest))).await;
    };
    let mut attempt = begin(&front, true, Some(client));
    loop {
        some_time().await;
        let (id, _) = attempt.choose_id().await;
        some_time().await;
        let was_duplicate = !stored.lock().insert(id);
        some_time().await;
        if attempt.acknowledge(was_duplicate).await {
            return;
        }
    }
}

/// Sends one unique request, retrying on each front node in turn, and returns the ids it was stored under.
/// Responses are delayed or lost; nodes restart, lose messages and are slow to notice client disconnects.
fn stored_of_one(seed: u64, count: usize) -> HashSet<RequestId> {
    let random = Random::from_seed(seed);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let stored = Arc::new(Mutex::new(HashSet::new()));
    LocalSet::new().block_on(&runtime, async {
        let fronts = Fronts::start_all(count, &random, Some(16));
        let ms = |range| Duration::from_millis(random.in_range(range));
        let mut left = Vec::new();
        for place in (0..count).cycle() {
            let client = Arc::new(ClientConnection::default());
            let handled = handle(fronts.get(place), client.request(false), stored.clone(), random.clone());
            let mut handled = tokio::task::spawn_local(handled);
            let patience = ms(CLIENT_TIMEOUT_MIN.as_millis() as u64..6_000);
            let is_answered = tokio::time::timeout(patience, &mut handled).await.is_ok();
            match random.in_range(0..8) {
                _ if is_answered => break,
                0 => {
                    fronts.restart(place);
                    handled.abort();
                    left.push(handled);
                }
                // The response races with the client's timeout; the connection is closed or broken.
                end @ 1..3 if tokio::time::timeout(ms(0..100), &mut handled).await.is_ok() => {
                    if end == 1 {
                        client.ended()
                    } else {
                        client.broke()
                    }
                }
                _ => {
                    let notice = ms(0..300);
                    left.push(tokio::task::spawn_local(async move {
                        tokio::time::sleep(notice).await;
                        handled.abort();
                        let _ = handled.await;
                    }));
                }
            }
            tokio::time::sleep(ms(100..2_000)).await;
        }
        futures_util::future::join_all(left).await;
    });
    stored.lock().clone()
}

/// With one front node, a retried request is never stored twice. With several, and one in 16 responses
/// between them lost, at most one of 2000 fixed seeds may store a duplicate (PROTOCOL, F4 in detail).
#[test]
fn a_unique_request_is_stored_once_despite_front_failures() {
    for (count, wrong_max) in [(1, 0), (2, 1), (3, 1)] {
        let wrong: Vec<u64> = (0..2_000).filter(|seed| stored_of_one(*seed, count).len() != 1).collect();
        assert!(wrong.len() <= wrong_max, "{count} fronts count it twice with the seeds {wrong:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn presumed_retry_after_unconfirmed_response_requires_timestamps() {
    for (has_timestamps, ids, classification) in
        [(true, 1, Classification::PresumedRetry), (false, 3, Classification::PresumedRequest)]
    {
        let front = RetryDetector::new(Random::from_seed(1), None);
        let connection = Arc::new(ClientConnection::default());
        let mut stored = HashSet::new();
        for _ in 0..3 {
            stored.insert(acknowledged(begin(&front, has_timestamps, Some(connection.request(true)))).await);
            tokio::time::advance(Duration::from_secs(4)).await;
        }
        assert_eq!((stored.len(), front.count(classification)), (ids, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn one_retry_inherits_failed_id_without_timestamps() {
    let fronts = fronts(2, &Random::from_seed(1));
    let (first, _) = begin(&fronts[0], false, None).choose_id().await;
    assert_eq!(acknowledged(begin(&fronts[1], false, None)).await, first);
    for front in &fronts {
        assert_ne!(acknowledged(begin(front, false, None)).await, first);
    }
}

#[tokio::test(start_paused = true)]
async fn retry_of_in_flight_attempt_is_deduplicated() {
    let fronts = fronts(2, &Random::from_seed(1));
    // The client times out without the front noticing.
    let mut first = begin(&fronts[0], true, None);
    assert_eq!(first.choose_id().await.0, BODY);
    tokio::time::advance(Duration::from_secs(5)).await;
    assert_eq!(acknowledged(begin(&fronts[1], true, None)).await, BODY);
    assert!(first.acknowledge(true).await);
}
