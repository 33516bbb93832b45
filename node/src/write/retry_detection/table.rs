//! The table of log requests that this node received recently, indexed by body hash. It tracks which of them
//! the client is expected to retry (PROTOCOL, F4).

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

pub use oteld_ingest::Occurrence;
use oteld_proto::node::Wait;
use oteld_store::model::RequestId;
use tokio::time::Instant;

use super::client::{ConnectionRequest, Delivery};

/// Shortest request timeout that clients are assumed to use. An identical request that arrives sooner is not
/// a retry, as long as the original's connection is still open.
pub(super) const CLIENT_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// Shortest backoff after which exporters retry a failed request.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(100);

/// How long requests stay in the table, and the maximum number of requests in it.
const ATTEMPT_TTL: Duration = Duration::from_secs(600);
const ATTEMPTS_MAX: usize = 64 << 10;

/// A logical request across its retries: its id, and when its first attempt arrived and failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RetryChain {
    pub(super) id: RequestId,
    /// Arrival time of the first attempt, in Unix nanoseconds.
    pub(super) arrived_unix_nano: u64,
    pub(super) first_at: Instant,
    pub(super) failed_at: Option<Instant>,
}

/// How an incoming request relates to earlier requests with an identical body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Classification {
    /// The first request with this body, as far as this node knows.
    First,
    /// A retry of a request whose client did not receive a success response.
    Retry,
    /// A separate request that happens to have an identical body.
    Distinct,
}

/// An incoming log request to be classified.
pub(super) struct Arrival<'a> {
    /// Hash of the request body.
    pub(super) body: RequestId,
    /// The request id and arrival time to use if no identical request preceded this one.
    pub(super) first: RetryChain,
    /// Whether the client sent an idempotency key. A request with the same key is always a retry.
    pub(super) has_idempotency_key: bool,
    pub(super) client: Option<&'a ConnectionRequest>,
}

/// Arrival times of a request and of its earliest known attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ArrivalTimes {
    pub(super) at: Instant,
    pub(super) first_at: Instant,
}

/// Result of trying to give a retry the request id of its original attempt, which ran on another front node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Adoption {
    Yes,
    /// The id is already used by a separate local request that was concurrent with the failed original. The
    /// request still counts as a retry, but keeps its own id.
    No,
    /// Another local request has already taken the id as the original's retry, so the search must continue.
    Gone,
}

/// The question that another front node asks in a retry detection (`Claim`) RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClaimQuery {
    /// Asks whether a request on the receiving node is using the given request id.
    Owner(RequestId),
    /// Asks for an attempt that its client is expected to retry. `Wait` selects the reason, such as a failure
    /// or a possible client timeout.
    Waiting(Wait),
}

/// This node's response to a retry detection (`Claim`) RPC from another front node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Claim {
    /// The local request that is using the queried request id, if any.
    pub(super) taken: Option<RetryChain>,
    /// A local request that its client is expected to retry. The calling node takes over its request id for
    /// the retry.
    pub(super) open: Option<RetryChain>,
    pub(super) has_others: bool,
}

/// Whether an attempt may keep its request id, which an identical request on another front node may also be
/// using.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    Yes,
    /// Undecided: another node transferred the request id to this one during the ownership check. The check
    /// must be repeated, or both nodes could give up the id.
    NotYet,
    No,
}

#[derive(Debug)]
struct Attempt {
    number: u64,
    occurrence: RetryChain,
    state: State,
    /// Whether another front node gave up this attempt's request id to this node, after its own attempt with
    /// that id failed.
    is_handed_over: bool,
    begun: Instant,
    ended: Option<Instant>,
    client: Option<ConnectionRequest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The attempt is being processed. Another front node may be using the same request id.
    InFlight,
    /// Another front node had the same request id in flight and won the tie-break, so this attempt must give
    /// up the id.
    Yielded,
    /// The attempt is being processed, and has passed the check that no other front node uses its request id.
    Owned,
    Acknowledged,
    Failed,
    /// The attempt failed, and its request id went to an identical request that may not be its retry. The
    /// entry now holds a fresh id, in case the real retry arrives later.
    Spare,
}

/// Recent request attempts, indexed by body hash.
#[derive(Debug, Default)]
pub(super) struct Table {
    attempts: HashMap<RequestId, Vec<Attempt>>,
    /// Start time, body hash and number of each attempt, oldest first, for eviction.
    begun: VecDeque<(Instant, RequestId, u64)>,
    next: u64,
}

impl RetryChain {
    /// Whether this request arrived late enough to be a retry of `failed`.
    pub(super) fn is_retry_of(&self, failed: &RetryChain) -> bool {
        let is_late = self.first_at.duration_since(failed.first_at) >= CLIENT_TIMEOUT_MIN;
        failed
            .failed_at
            .is_some_and(|failed_at| is_late || self.first_at.duration_since(failed_at) >= RETRY_BACKOFF_MIN)
    }
}

impl Attempt {
    fn new(number: u64, occurrence: RetryChain, begun: Instant, client: Option<ConnectionRequest>) -> Self {
        Attempt {
            number,
            occurrence,
            state: State::InFlight,
            is_handed_over: false,
            begun,
            ended: None,
            client,
        }
    }

    /// Whether the attempt failed or its response was lost, so that a retry is expected.
    fn has_failed(&self) -> bool {
        match self.state {
            State::Failed => true,
            State::Yielded | State::Spare => false,
            State::InFlight | State::Owned | State::Acknowledged => self.delivery() == Delivery::Lost,
        }
    }

    /// Returns the reason to treat an identical request, with arrival times `came`, as a retry of this
    /// attempt: for example a failure or a possible client timeout. `None` if it cannot be a retry.
    fn wait_reason(&self, client: Option<&ConnectionRequest>, came: ArrivalTimes) -> Option<Wait> {
        let ended = self.ended.unwrap_or(self.begun);
        // A client that reuses a connection has read the earlier responses on it.
        let is_beside =
            client.zip(self.client.as_ref()).is_some_and(|(one, other)| one.is_same_connection(other));
        if self.has_failed() {
            // The retry can arrive before the front notices that the client timed out.
            let is_retry = self.may_have_timed_out(came) && !is_beside;
            return (came.at > ended).then_some(Wait::Failed).or(is_retry.then_some(Wait::Silent));
        }
        // A response sent after the retry arrived was not read, whatever the connection state suggests.
        let is_unheard = self.delivery() == Delivery::Unknown || came.first_at <= ended;
        match self.state {
            State::Spare if came.at > ended && self.is_retried_by(came.at) => Some(Wait::Spare),
            State::Acknowledged if self.may_have_timed_out(came) && is_unheard && !is_beside => {
                Some(Wait::Silent)
            }
            State::InFlight | State::Owned if self.may_have_timed_out(came) && !is_beside => {
                Some(Wait::Silent)
            }
            _ => None,
        }
    }

    /// Whether this attempt's client could have timed out by the time another request arrived at `came`.
    fn may_have_timed_out(&self, came: ArrivalTimes) -> bool {
        came.first_at.duration_since(self.begun) >= CLIENT_TIMEOUT_MIN
    }

    fn arrival_times(&self) -> ArrivalTimes {
        ArrivalTimes { at: self.begun, first_at: self.occurrence.first_at }
    }

    /// Returns the request id and timestamps that a retry of this attempt inherits, with the failure time
    /// filled in.
    fn hand_over(&self) -> RetryChain {
        let ended = self.ended.unwrap_or(self.begun);
        RetryChain { failed_at: self.occurrence.failed_at.or(Some(ended)), ..self.occurrence }
    }

    /// Whether an identical request arriving at `came_at` is late enough to be a retry of this attempt.
    /// Retries follow the failure by at least `RETRY_BACKOFF_MIN`, whereas separate identical requests arrive
    /// almost simultaneously.
    fn is_retried_by(&self, came_at: Instant) -> bool {
        came_at.duration_since(self.ended.unwrap_or(self.begun)) >= RETRY_BACKOFF_MIN
    }

    /// Infers whether the response reached the client. A graceful close counts as delivery only after a fast
    /// response, since a client that times out also closes its connection.
    fn delivery(&self) -> Delivery {
        let took = self.ended.map_or(Duration::ZERO, |ended| ended.duration_since(self.begun));
        match self.client.as_ref().map_or(Delivery::Unknown, ConnectionRequest::delivery) {
            Delivery::Closed if took >= CLIENT_TIMEOUT_MIN => Delivery::Unknown,
            Delivery::Closed => Delivery::Arrived,
            known => known,
        }
    }
}

impl Table {
    /// Registers an incoming request. Returns its attempt number, its request id and timestamps, and whether
    /// it is a retry. `another` is a fresh id, used if two identical requests must be kept apart.
    pub(super) fn begin(
        &mut self,
        arrival: &Arrival<'_>,
        another: RequestId,
        now: Instant,
    ) -> (u64, RetryChain, Classification) {
        self.evict_expired(now);
        self.next += 1;
        let number = self.next;
        let is_first = !self.attempts.contains_key(&arrival.body);
        let is_retry = arrival.has_idempotency_key || oteld_env::mutant("equal-requests-taken-for-retries");
        let known = match is_retry {
            true => self.remove(arrival.body, |_| true),
            false => self.take(arrival.body, Attempt::has_failed, now, another),
        };
        let (occurrence, taken) = match known {
            Some(known) => (known, Classification::Retry),
            None if is_first => (arrival.first, Classification::First),
            None => (RetryChain { id: another, ..arrival.first }, Classification::Distinct),
        };
        let attempt = Attempt::new(number, occurrence, now, arrival.client.cloned());
        self.attempts.entry(arrival.body).or_default().push(attempt);
        self.begun.push_back((now, arrival.body, number));
        (number, occurrence, taken)
    }

    /// Replaces the request id and timestamps of attempt `number` with those in `another`.
    pub(super) fn reassign(&mut self, body: RequestId, number: u64, another: RetryChain) {
        if let Some(attempt) = self.attempt(body, number) {
            attempt.occurrence = another;
            if attempt.state != State::Failed {
                attempt.state = State::InFlight;
            }
        }
    }

    /// Makes attempt `number` a retry of `open`, a request from another front node, by giving it the same
    /// request id. Does not assign the id if another local request is using it.
    ///
    /// A failed local attempt releases the id. If its own retry may still arrive, it gets the fresh id
    /// `spare`.
    pub(super) fn adopt(
        &mut self,
        body: RequestId,
        number: u64,
        open: RetryChain,
        spare: RequestId,
    ) -> Adoption {
        let Some(came_at) = self.attempt(body, number).map(|own| own.begun) else { return Adoption::Yes };
        let is_it = |known: &Attempt| known.number != number && known.occurrence.id == open.id;
        self.take(body, |known| is_it(known) && known.has_failed(), came_at, spare);
        let attempts = self.attempts.get_mut(&body).into_iter().flatten();
        if let Some(holder) = attempts.into_iter().find(|known| is_it(known)) {
            holder.is_handed_over = true;
            return if holder.occurrence.is_retry_of(&open) { Adoption::Gone } else { Adoption::No };
        }
        self.reassign(body, number, open);
        Adoption::Yes
    }

    /// Decides whether attempt `number` keeps its request id after the other front nodes were queried.
    /// `is_taken` means that one of them is using the id; `is_let_go` means that one gave it up to this node.
    pub(super) fn resolve_ownership(
        &mut self,
        body: RequestId,
        number: u64,
        is_taken: bool,
        is_let_go: bool,
    ) -> Ownership {
        // A retry arrived while this attempt was in flight and replaced it, under the same id.
        let Some(attempt) = self.attempt(body, number) else { return Ownership::Yes };
        let was_let_go = std::mem::take(&mut attempt.is_handed_over);
        if !is_taken && (attempt.state == State::InFlight || is_let_go) {
            attempt.state = State::Owned;
            return Ownership::Yes;
        }
        attempt.state = State::InFlight;
        if was_let_go { Ownership::NotYet } else { Ownership::No }
    }

    /// Marks an attempt as acknowledged or failed.
    pub(super) fn end(&mut self, body: RequestId, number: u64, is_answered: bool, now: Instant) {
        if let Some(attempt) = self.attempt(body, number) {
            attempt.ended = Some(now);
            attempt.state = if is_answered { State::Acknowledged } else { State::Failed };
        }
    }

    /// Answers another front node's retry detection query about requests with the hash `body`.
    ///
    /// If both nodes have the same request id in flight, the node whose name sorts first keeps it;
    /// `is_before` is true if that is this node. `spare` is a fresh id to replace one that is given to the
    /// caller.
    pub(super) fn handle_claim(
        &mut self,
        body: RequestId,
        requested: ClaimQuery,
        came: ArrivalTimes,
        is_before: bool,
        spare: RequestId,
    ) -> Claim {
        let is_wanted = |attempt: &Attempt| match requested {
            // Acknowledged attempts are considered only later, if no front has a failed one.
            ClaimQuery::Owner(held) => {
                let is_under_way = matches!(attempt.state, State::InFlight | State::Owned);
                attempt.occurrence.id == held
                    && (attempt.has_failed() || is_under_way && attempt.may_have_timed_out(came))
            }
            ClaimQuery::Waiting(wait) => attempt.wait_reason(None, came) == Some(wait),
        };
        // A known retry of one attempt cannot also be a retry of another.
        let came_at = if matches!(requested, ClaimQuery::Owner(_)) { came.first_at } else { came.at };
        let open = self.take(body, is_wanted, came_at, spare);
        let attempts = self.attempts.get_mut(&body).map(Vec::as_mut_slice).unwrap_or_default();
        let has_others = attempts.iter().any(|attempt| attempt.wait_reason(None, came).is_some());
        let is_it = |attempt: &&mut Attempt| requested == ClaimQuery::Owner(attempt.occurrence.id);
        let holder = attempts.iter_mut().find(is_it).filter(|_| open.is_none());
        let taken = holder.and_then(|holder| {
            if holder.state == State::InFlight && !is_before {
                holder.state = State::Yielded;
            }
            (holder.state != State::Yielded).then_some(holder.occurrence)
        });
        Claim { taken, open, has_others }
    }

    /// Treats attempt `number` as the retry of an earlier local attempt, and gives it that attempt's request
    /// id. Considers only attempts expected to be retried for the reason `wait`; returns `None` if there are
    /// none.
    pub(super) fn retry(
        &mut self,
        body: RequestId,
        number: u64,
        wait: Wait,
        spare: RequestId,
    ) -> Option<RetryChain> {
        let own = self.attempt(body, number)?;
        let (client, came) = (own.client.clone(), own.arrival_times());
        let is_wanted = |other: &Attempt| {
            other.number != number && other.wait_reason(client.as_ref(), came) == Some(wait)
        };
        let occurrence = self.take(body, is_wanted, came.at, spare)?;
        self.attempt(body, number)?.occurrence = occurrence;
        Some(occurrence)
    }

    /// Returns the request id and timestamps of an attempt matching `is_wanted`, for reuse by a presumed
    /// retry that arrived at `came_at`.
    ///
    /// If the retry is certain, the attempt is removed. Otherwise it stays under the fresh id `spare`, in
    /// case its real retry arrives later.
    fn take(
        &mut self,
        body: RequestId,
        is_wanted: impl Fn(&Attempt) -> bool,
        came_at: Instant,
        spare: RequestId,
    ) -> Option<RetryChain> {
        let is_certain = |attempt: &Attempt| {
            // With concurrent identical requests, the one that took the spare id may not have been the retry.
            // The real retry must then not be matched to an acknowledged attempt.
            let is_late = came_at.duration_since(attempt.begun) >= CLIENT_TIMEOUT_MIN;
            attempt.state != State::Spare
                && (!attempt.has_failed() || is_late || attempt.is_retried_by(came_at))
        };
        let certain = self.remove(body, |attempt| is_wanted(attempt) && is_certain(attempt));
        if certain.is_some() {
            return certain;
        }
        let attempt = self.attempts.get_mut(&body)?.iter_mut().find(|attempt| is_wanted(attempt))?;
        let occurrence = attempt.hand_over();
        (attempt.occurrence.id, attempt.state) = (spare, State::Spare);
        Some(occurrence)
    }

    /// Removes the first attempt matching `is_wanted`, and returns its request id and timestamps for a retry
    /// to reuse.
    fn remove(&mut self, body: RequestId, is_wanted: impl Fn(&Attempt) -> bool) -> Option<RetryChain> {
        let attempts = self.attempts.get_mut(&body)?;
        let place = attempts.iter().position(is_wanted)?;
        let occurrence = attempts.remove(place).hand_over();
        if attempts.is_empty() {
            self.attempts.remove(&body);
        }
        Some(occurrence)
    }

    fn attempt(&mut self, body: RequestId, number: u64) -> Option<&mut Attempt> {
        self.attempts.get_mut(&body)?.iter_mut().find(|attempt| attempt.number == number)
    }

    fn evict_expired(&mut self, now: Instant) {
        while let Some((started, body, number)) = self.begun.front().copied()
            && (now.duration_since(started) >= ATTEMPT_TTL || self.begun.len() >= ATTEMPTS_MAX)
        {
            self.begun.pop_front();
            if let Some(attempts) = self.attempts.get_mut(&body) {
                // A retry has its own number and a later position in the queue, so it stays.
                attempts.retain(|attempt| attempt.number != number);
                if attempts.is_empty() {
                    self.attempts.remove(&body);
                }
            }
        }
    }
}
