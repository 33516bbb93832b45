//! Retry detection: distinguishes retries from separate log requests with identical bodies (PROTOCOL, F4).
//! Requests with an idempotency key do not need it.
//!
//! A program that logs the same line twice in one millisecond sends identical bodies, and both must be
//! stored. A retry has an identical body too, but must be stored only once. Replicas deduplicate by request
//! id, so a retry must reuse the id of the original, and a separate request needs a new id.
//!
//! The first request with a body uses the body's hash as its id, and needs no other front unless a replica
//! reports a duplicate. A request that may not share an id (`rule.rs`) takes the id of a failed attempt, or a
//! random one. Identical requests are interchangeable, so it does not matter which of them retries which.

mod client;
mod others;
mod rule;
mod table;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use oteld_columnar::model::RequestId;
use oteld_env::Random;
use oteld_rpc::node::{ClaimReply, ClaimRequest};
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::client::{ClientConnection, ConnectionRequest};
use self::others::Survey;
pub use self::others::{KnownFronts, OtherFronts};
pub use self::rule::Classification;
use self::rule::classify;
use self::table::{Key, Table};

/// Tracks the log requests that this node received recently, in order to recognize client retries. Cheap to
/// clone.
#[derive(Clone)]
pub struct RetryDetector(Arc<Inner>);

struct Inner {
    random: Random,
    table: Mutex<Table>,
    /// RPC client for the other front nodes; `None` if this is the only one.
    others: Option<Box<dyn OtherFronts>>,
    counts: [AtomicU64; Classification::ALL.len()],
}

/// An incoming log request.
pub struct Arrival {
    /// Hash of the request body.
    pub body: RequestId,
    /// Whether the records have timestamps that tell requests apart. Otherwise identical bodies are to be expected.
    pub has_timestamps: bool,
    pub began: Instant,
    pub client: Option<ConnectionRequest>,
}

/// One attempt of a log request. Call [`AttemptGuard::choose_id`], write the rows, and call
/// [`AttemptGuard::acknowledge`]; repeat until that succeeds. If dropped earlier, the attempt counts as failed.
pub struct AttemptGuard {
    detector: RetryDetector,
    arrival: Arrival,
    /// The table entry, while the attempt has a request id and is in flight.
    current: Option<(Key, IdSource)>,
    /// Request ids that turned out to belong to other requests.
    rejected: Vec<RequestId>,
    /// The responses that led to the last rejection, which the choice of the next id reuses.
    survey: Option<Survey>,
    classification: Option<Classification>,
}

/// The origin of an attempt's request id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdSource {
    Body,
    FailedAttempt,
    Random,
}

impl RetryDetector {
    pub fn new(random: Random, others: Option<Box<dyn OtherFronts>>) -> Self {
        RetryDetector(Arc::new(Inner { random, table: Mutex::default(), others, counts: Default::default() }))
    }

    /// Returns the number of acknowledged requests with this classification since the process started.
    pub fn count(&self, classification: Classification) -> u64 {
        self.0.counts[classification as usize].load(Ordering::Relaxed)
    }

    pub fn begin(&self, arrival: Arrival) -> AttemptGuard {
        let detector = self.clone();
        let rejected = Vec::new();
        AttemptGuard { detector, arrival, current: None, rejected, survey: None, classification: None }
    }

    /// Handles a `Claim` RPC, in which another front asks about this front's requests with one body.
    pub fn handle_claim(&self, request: &ClaimRequest) -> ClaimReply {
        let wins_ties = self.0.others.as_ref().is_some_and(|others| *request.front < *others.own_name());
        others::reply(&mut self.0.table.lock(), request, wins_ties)
    }
}

impl AttemptGuard {
    /// Returns the request id to write the records under.
    pub async fn choose_id(&mut self) -> (RequestId, IdSource) {
        let inner = self.detector.0.clone();
        let Arrival { body, began, .. } = &self.arrival;
        let body = *body;
        let began = *began;

        // Fast path: use the body's hash without consulting other fronts, unless local history shows that
        // separate requests have this body (PROTOCOL, F4).
        if self.arrival.has_timestamps && self.rejected.is_empty() {
            let mut table = inner.table.lock();
            table.evict(Instant::now());
            let is_separate =
                classify(began, &table.attempts(body, None), false).is_some_and(Classification::is_separate);
            if !is_separate && table.latest_repeat(body).is_none() {
                return self.take(&mut table, body, IdSource::Body);
            }
        }

        // An earlier attempt may have failed at any front, and may be stored nevertheless. Reusing its id
        // lets the stores deduplicate the records.
        let mut survey = match self.survey.take() {
            Some(survey) => survey,
            None => Survey::of(inner.others.as_deref(), &self.arrival, None).await,
        };
        let mut table = inner.table.lock();
        table.evict(Instant::now());
        let is_free = |id: &RequestId| {
            let classified = classify(began, &table.attempts(*id, None), *id != body);
            !self.rejected.contains(id) && !classified.is_some_and(Classification::is_separate)
        };
        let failed = table.failed(body).chain(survey.failed).find(is_free);
        if let Some(id) = failed {
            self.classification = Some(Classification::Retry);
            return self.take(&mut table, id, IdSource::FailedAttempt);
        }

        // With no failed attempt to continue, this is a separate request. A random id keeps its records
        // distinct from those of identical bodies.
        survey.attempts.extend(table.attempts(table.latest_repeat(body).unwrap_or(body), None));
        let classified =
            classify(began, &survey.attempts, true).map(|found| found.max(Classification::Request));
        self.classification = self.classification.max(classified);
        self.take(&mut table, RequestId(inner.random.next_u128()), IdSource::Random)
    }

    fn take(&mut self, table: &mut Table, id: RequestId, source: IdSource) -> (RequestId, IdSource) {
        let Arrival { body, began, client, .. } = &self.arrival;
        self.current = Some((table.insert(*body, id, *began, client.clone()), source));
        (id, source)
    }

    /// Completes the attempt after its write; `was_duplicate` is true if a replica reported a duplicate. Returns
    /// false if the id belongs to a separate request: the records must then be written under another id.
    ///
    /// Write quorums intersect, so at least one of two requests with the same id sees a duplicate and checks.
    pub async fn acknowledge(&mut self, was_duplicate: bool) -> bool {
        let (key, source) = self.current.expect("an id is chosen before the write");
        let inner = self.detector.0.clone();
        let Arrival { body, began, .. } = &self.arrival;
        // The front of a failed attempt must learn that its id is in use again.
        let mut must_claim = source == IdSource::FailedAttempt || source == IdSource::Body && was_duplicate;
        loop {
            let survey = if must_claim {
                Some(Survey::of(inner.others.as_deref(), &self.arrival, Some(key.id)).await)
            } else {
                None
            };
            let mut table = inner.table.lock();
            if table.take_contested(key) {
                must_claim = true;
                continue;
            }
            let mut others = table.attempts(key.id, Some(key));
            others.extend(survey.iter().flat_map(|survey| &survey.attempts));
            let repeats =
                table.latest_repeat(*body).is_some() || survey.as_ref().is_some_and(|survey| survey.repeats);
            let classified = classify(*began, &others, repeats);
            self.current = None;
            if classified.is_some_and(Classification::is_separate) {
                table.remove(key);
                self.rejected.push(key.id);
                (self.survey, self.classification) = (survey, classified);
                return false;
            }
            table.end(key, true, Instant::now());
            // The duplicate may stem from a front that died before it responded.
            let is_unexplained = was_duplicate && survey.is_some_and(|survey| survey.is_incomplete);
            let presumed = is_unexplained.then_some(Classification::PresumedRetry);
            if let Some(classification) = classified.or(self.classification).or(presumed) {
                inner.counts[classification as usize].fetch_add(1, Ordering::Relaxed);
            }
            return true;
        }
    }
}

impl Drop for AttemptGuard {
    fn drop(&mut self) {
        if let Some((key, _)) = self.current {
            self.detector.0.table.lock().end(key, false, Instant::now());
        }
    }
}
