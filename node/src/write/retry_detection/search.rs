//! Searches all front nodes for the original attempt of a request that may be a retry.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use oteld_proto::node::{self as proto, ClaimReply, ClaimRequest, Wait};
use oteld_store::model::RequestId;
use tokio::time::Instant;

use super::RetryDetector;
use super::table::{Adoption, ClaimQuery, Classification, RetryChain};

/// State of the search for an earlier attempt that a request may be retrying.
#[derive(Clone)]
pub(super) struct Search {
    pub(super) detector: RetryDetector,
    pub(super) body: RequestId,
    pub(super) number: u64,
    pub(super) arrived_at: Instant,
    pub(super) occurrence: RetryChain,
    pub(super) classification: Classification,
    /// Whether the other front nodes still have to be queried for an earlier attempt of this request.
    pub(super) needs_lookup: bool,
    /// Whether the search for an earlier attempt is finished or unnecessary. If false when the request fails,
    /// the search runs in the background.
    pub(super) is_settled: bool,
    /// An identical request on another front node, whose client may have missed the response. If the search
    /// finds no match and some node did not respond, the current request is treated as its retry.
    pub(super) fallback: Option<RetryChain>,
    /// Whether any front node failed to respond during the search.
    pub(super) is_unsure: bool,
    /// Whether the classification as a retry or a new request is final. If so, other front nodes are not
    /// consulted after the write.
    pub(super) is_decided: bool,
}

impl Search {
    /// Gives the request a new random id. If `is_to_ask` is true, also schedules a search for an earlier
    /// attempt, whose id would replace the random one.
    pub(super) fn assign_new_id(&mut self, is_to_ask: bool) {
        // Reset the first arrival time, which was inherited from the presumed original attempt.
        let (id, first_at) = (self.detector.random_id(), self.arrived_at);
        self.occurrence = RetryChain { id, first_at, failed_at: None, ..self.occurrence };
        self.detector.0.table.lock().reassign(self.body, self.number, self.occurrence);
        (self.needs_lookup, self.is_settled) = (is_to_ask, !is_to_ask);
        if is_to_ask {
            self.classification = Classification::Distinct;
        }
    }

    /// Finds the earlier attempt that this request is retrying, and reuses its request id. Prefers failed
    /// attempts to those whose response merely may have been lost.
    ///
    /// A front node gives up the id that it returns. Nodes are therefore queried one at a time, so that at
    /// most one id is taken.
    pub(super) async fn find_retried(&mut self) {
        self.is_settled = true;
        let mut names = self.detector.0.others.as_ref().map(|others| others.names()).unwrap_or_default();
        // `Silent` is listed twice to retry fronts that did not respond.
        for wait in [Wait::Failed, Wait::Spare, Wait::Silent, Wait::Silent] {
            let spare = self.detector.random_id();
            let own = self.detector.0.table.lock().retry(self.body, self.number, wait, spare);
            if let Some(own) = own {
                (self.occurrence, self.classification) = (own, Classification::Retry);
                return;
            }
            let mut with_others = Vec::new();
            for name in names {
                if self.adopt_from(&name, wait, &mut with_others).await {
                    return;
                }
            }
            names = with_others;
        }
        // A front whose response was lost may already have handed the occurrence over to this request.
        if let Some(unheard) = self.fallback.take().filter(|_| self.is_unsure) {
            self.detector.0.table.lock().reassign(self.body, self.number, unheard);
            (self.occurrence, self.classification, self.is_decided) = (unheard, Classification::Retry, true);
            self.detector.0.counts.unknown.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Queries the front node `name` for an attempt that this request is retrying, and tries to reuse its
    /// request id. Returns false if there is none. Adds `name` to `with_others` if a later search pass should
    /// query it again.
    async fn adopt_from(&mut self, name: &str, wait: Wait, with_others: &mut Vec<String>) -> bool {
        let Some(others) = &self.detector.0.others else { return false };
        loop {
            let requested = self.claim(others.own_name(), ClaimQuery::Waiting(wait));
            let asked_at = Instant::now();
            let Some(reply) = others.claim(name, requested).await else {
                // Query again only if the original attempt is known to exist: each query to a dead front
                // costs a timeout.
                with_others.extend(self.fallback.map(|_| name.to_owned()));
                self.is_unsure = true;
                return false;
            };
            let Some(open) = reply.open.as_ref().and_then(|open| from_proto(open, asked_at)) else {
                with_others.extend(reply.has_others.then(|| name.to_owned()));
                return false;
            };
            let adopted =
                self.detector.0.table.lock().adopt(self.body, self.number, open, self.detector.random_id());
            if adopted == Adoption::Yes {
                self.occurrence = open;
            }
            if adopted != Adoption::Gone {
                self.classification = Classification::Retry;
                return true;
            }
        }
    }

    /// Asks all other front nodes whether one of their requests uses this request's id.
    pub(super) async fn claim_held(&self) -> Vec<Option<ClaimReply>> {
        let Some(others) = &self.detector.0.others else { return Vec::new() };
        let (names, claim) =
            (others.names(), self.claim(others.own_name(), ClaimQuery::Owner(self.occurrence.id)));
        join_all(names.iter().map(|name| others.claim(name, claim.clone()))).await
    }

    fn claim(&self, front: &str, requested: ClaimQuery) -> ClaimRequest {
        let (front, body) = (front.to_owned(), bytes_of(self.body));
        let (held, wait) = match requested {
            ClaimQuery::Owner(held) => (bytes_of(held), Wait::Failed),
            ClaimQuery::Waiting(wait) => (Bytes::new(), wait),
        };
        ClaimRequest {
            cluster: Bytes::new(),
            front,
            body,
            held,
            wait: wait.into(),
            age_ms: age_ms(self.arrived_at),
            first_age_ms: age_ms(self.occurrence.first_at),
        }
    }
}

/// Returns the instant `age_ms` milliseconds before `moment`.
pub(super) fn before(moment: Instant, age_ms: u64) -> Instant {
    moment.checked_sub(Duration::from_millis(age_ms)).unwrap_or(moment)
}

fn age_ms(moment: Instant) -> u64 {
    moment.elapsed().as_millis() as u64
}

pub(super) fn id_of(bytes: &[u8]) -> Option<RequestId> {
    Some(RequestId(u128::from_be_bytes(bytes.try_into().ok()?)))
}

pub(super) fn to_proto(occurrence: RetryChain) -> proto::Occurrence {
    let RetryChain { id, arrived_unix_nano, first_at, failed_at } = occurrence;
    proto::Occurrence {
        id: bytes_of(id),
        arrived_unix_nano,
        first_age_ms: age_ms(first_at),
        failed_age_ms: failed_at.map(age_ms),
    }
}

/// Converts from the protobuf message; `None` if the id has the wrong length.
///
/// The message holds ages, which become instants relative to `asked_at`, when the RPC was sent. Using the
/// response time would add network latency, and a failure could appear to follow its own retry.
pub(super) fn from_proto(occurrence: &proto::Occurrence, asked_at: Instant) -> Option<RetryChain> {
    Some(RetryChain {
        id: id_of(&occurrence.id)?,
        arrived_unix_nano: occurrence.arrived_unix_nano,
        first_at: before(asked_at, occurrence.first_age_ms),
        failed_at: occurrence.failed_age_ms.map(|age_ms| before(asked_at, age_ms)),
    })
}

fn bytes_of(id: RequestId) -> Bytes {
    Bytes::copy_from_slice(&id.0.to_be_bytes())
}
