//! Retry detection: distinguishes retries from separate log requests with identical bodies (PROTOCOL, F4).
//!
//! A program that logs the same line twice in one millisecond sends identical bodies, and both must be
//! stored. A retry has an identical body too, but must be stored only once. Replicas deduplicate by request
//! id, so a retry must reuse the id of the original, and a separate request needs a new id.
//!
//! Exporters retry after an error, a broken connection or a timeout, and never after receiving a success.
//! Each front node therefore tracks whether its responses were delivered. It consults the other front nodes
//! when it sees an identical body or a replica reports a duplicate.
//!
//! An *occurrence* is one logical request. An *attempt* is one transmission of it: the original or a retry.

mod client;
mod others;
mod search;
mod table;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use oteld_env::{Random, Tasks};
use oteld_proto::node::{self as proto, ClaimReply, ClaimRequest};
use oteld_store::model::RequestId;
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::client::{ClientConnection, ConnectionRequest};
pub use self::others::{KnownFronts, OtherFronts};
use self::search::{Search, before, from_proto, id_of, to_proto};
pub use self::table::Occurrence;
use self::table::{Arrival, ArrivalTimes, ClaimQuery, Classification, Ownership, RetryChain, Table};

/// Tracks the log requests that this node received recently, in order to recognize client retries. Cheap to
/// clone.
#[derive(Clone)]
pub struct RetryDetector(Arc<Inner>);

struct Inner {
    tasks: Tasks,
    random: Random,
    table: Mutex<Table>,
    /// RPC client for the other front nodes; `None` if this is the only one.
    others: Option<Box<dyn OtherFronts>>,
    counts: Counts,
}

#[derive(Default)]
struct Counts {
    retries: AtomicU64,
    requests: AtomicU64,
    unknown: AtomicU64,
}

/// Counts of log requests whose body was identical to an earlier one, since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdenticalRequestCounts {
    /// Requests that repeated an earlier body and were deduplicated as retries.
    pub retries: u64,
    /// Requests that repeated an earlier body but were stored as separate requests.
    pub requests: u64,
    /// Requests that repeated an earlier body and could not be classified, because another front node did not
    /// respond. They are treated as retries.
    pub unknown: u64,
}

/// One in-flight attempt of a log request. If dropped without [`AttemptGuard::acknowledge`], the attempt is
/// recorded as failed and a retry is expected.
pub struct AttemptGuard {
    own: Search,
    /// The request id to use if no identical request preceded this one.
    first: RequestId,
    is_answered: bool,
}

impl RetryDetector {
    pub fn new(tasks: Tasks, random: Random, others: Option<Box<dyn OtherFronts>>) -> Self {
        let (table, counts) = (Mutex::default(), Counts::default());
        RetryDetector(Arc::new(Inner { tasks, random, table, others, counts }))
    }

    pub fn counts(&self) -> IdenticalRequestCounts {
        let Counts { retries, requests, unknown } = &self.0.counts;
        let [retries, requests, unknown] =
            [retries, requests, unknown].map(|count| count.load(Ordering::Relaxed));
        IdenticalRequestCounts { retries, requests, unknown }
    }

    /// Registers an incoming request. `body` is the hash of its body, `id` is its id if no identical request
    /// preceded it, and `has_idempotency_key` is true if the client sent an idempotency key.
    pub fn begin(
        &self,
        body: RequestId,
        id: RequestId,
        has_idempotency_key: bool,
        client: Option<&ConnectionRequest>,
        arrived_unix_nano: u64,
    ) -> AttemptGuard {
        let now = Instant::now();
        let first = RetryChain { id, arrived_unix_nano, first_at: now, failed_at: None };
        let arrival = Arrival { body, first, has_idempotency_key, client };
        let (number, occurrence, classification) = self.0.table.lock().begin(&arrival, self.random_id(), now);
        let needs_lookup = classification == Classification::Distinct;
        let is_settled = has_idempotency_key || classification == Classification::Retry;
        let detector = self.clone();
        let own = Search {
            detector,
            body,
            number,
            arrived_at: now,
            occurrence,
            classification,
            needs_lookup,
            is_settled,
            fallback: None,
            is_unsure: false,
            is_decided: has_idempotency_key,
        };
        AttemptGuard { own, first: id, is_answered: false }
    }

    /// Handles a `Claim` RPC. Another front node sends it to check whether a request is a retry of one that
    /// this node received.
    pub fn handle_claim(&self, request: &ClaimRequest) -> ClaimReply {
        let Some(body) = id_of(&request.body) else { return ClaimReply::default() };
        let requested = id_of(&request.held).map_or(ClaimQuery::Waiting(request.wait()), ClaimQuery::Owner);
        let now = Instant::now();
        let came =
            ArrivalTimes { at: before(now, request.age_ms), first_at: before(now, request.first_age_ms) };
        let is_before = self.0.others.as_ref().is_some_and(|others| *others.own_name() < *request.front);
        let claim = self.0.table.lock().handle_claim(body, requested, came, is_before, self.random_id());
        ClaimReply {
            taken: claim.taken.map(to_proto),
            open: claim.open.map(to_proto),
            has_others: claim.has_others,
        }
    }

    fn random_id(&self) -> RequestId {
        RequestId(self.0.random.next_u128())
    }
}

impl AttemptGuard {
    /// Returns the request id to store the log records under, and the arrival time to assign to records
    /// without a timestamp.
    pub fn occurrence(&self) -> Occurrence {
        let RetryChain { id, arrived_unix_nano, .. } = self.own.occurrence;
        Occurrence { id, arrived_unix_nano }
    }

    /// Determines whether the request is a retry, and chooses its request id accordingly. Call before the
    /// write. `is_dated` is true if any log record lacked a timestamp and was assigned the arrival time.
    ///
    /// Returns true if the id changed. The decoded rows depend on the id, so the body must then be decoded
    /// again.
    pub async fn resolve(&mut self, is_dated: bool) -> bool {
        let before = self.own.occurrence;
        if is_dated && self.own.occurrence.id == self.first {
            // Use a random id: otherwise two fronts would store different timestamps under the same body
            // hash.
            let taken = self.own.classification;
            self.own.assign_new_id(true);
            self.own.classification = taken;
        }
        if std::mem::take(&mut self.own.needs_lookup) {
            self.own.find_retried().await;
        }
        before.id != self.own.occurrence.id
    }

    /// Checks whether another front node used the same request id for a separate request with an identical
    /// body. Call after the write; `was_there` is true if a replica reported a duplicate.
    ///
    /// If this returns true, the rows may have been wrongly deduplicated, and the request must be decoded and
    /// written again.
    pub async fn is_owned_by_another_front(&mut self, was_there: bool) -> bool {
        if self.own.is_decided {
            return false;
        }
        let asked_at = Instant::now();
        let replies = if was_there { self.own.claim_held().await } else { Vec::new() };
        let occurrences = |of: fn(&ClaimReply) -> Option<&proto::Occurrence>| {
            replies.iter().flatten().filter_map(of).find_map(|occurrence| from_proto(occurrence, asked_at))
        };
        let (taken, open) =
            (occurrences(|reply| reply.taken.as_ref()), occurrences(|reply| reply.open.as_ref()));
        let (is_taken, is_let_go) = (taken.is_some(), open.is_some());
        let kept = self.own.detector.0.table.lock().resolve_ownership(
            self.own.body,
            self.own.number,
            is_taken,
            is_let_go,
        );
        self.own.is_settled |= kept == Ownership::Yes;
        match kept {
            Ownership::Yes if replies.iter().any(Option::is_none) => {
                self.own.detector.0.counts.unknown.fetch_add(1, Ordering::Relaxed);
            }
            Ownership::Yes | Ownership::NotYet => {}
            Ownership::No => {
                // This request was classified as a retry, but the owner's request may be the real retry.
                let failed = open.unwrap_or(self.own.occurrence);
                let is_known = self.own.classification == Classification::Retry || is_let_go;
                let is_waiting =
                    replies.iter().flatten().any(|reply| reply.taken.is_some() && reply.has_others);
                self.own.fallback = taken.filter(|_| is_waiting);
                self.own.assign_new_id(!is_known || taken.is_some_and(|taken| taken.is_retry_of(&failed)));
            }
        }
        kept != Ownership::Yes
    }

    /// Records that a success response is being sent to the client.
    pub fn acknowledge(mut self) {
        self.is_answered = true;
        let counts = &self.own.detector.0.counts;
        match self.own.classification {
            Classification::First => {}
            Classification::Retry => drop(counts.retries.fetch_add(1, Ordering::Relaxed)),
            Classification::Distinct => drop(counts.requests.fetch_add(1, Ordering::Relaxed)),
        }
    }
}

impl Drop for AttemptGuard {
    fn drop(&mut self) {
        let Search { detector: repeats, body, number, .. } = &self.own;
        repeats.0.table.lock().end(*body, *number, self.is_answered, Instant::now());
        if !self.is_answered && !self.own.is_settled && repeats.0.others.is_some() {
            // This attempt may itself be a retry. Merge it with the original, so that the next retry finds
            // one failed attempt rather than two.
            let mut own = self.own.clone();
            self.own.detector.0.tasks.spawn(async move { own.find_retried().await });
        }
    }
}
