//! Decides whether a log request may share a request id with other attempts that have the same body
//! (PROTOCOL, F4). Performs no I/O and reads no clock.

use std::time::Duration;

use oteld_rpc::node::log_attempt::State;
use tokio::time::Instant;

/// Shortest request timeout that clients are assumed to use.
pub(super) const CLIENT_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// Shortest backoff after which exporters usually retry a failed request.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(100);

/// One transmission of a log request, on this front or another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) state: State,
    pub(super) began: Instant,
    pub(super) ended: Option<Instant>,
    /// How much later than `began` the attempt may have begun: the round trip time to its front.
    pub(super) uncertainty: Duration,
    /// Whether the attempt gives up its id in a conflict. Breaks ties between attempts in flight.
    pub(super) yields: bool,
}

/// How a log request relates to earlier requests with the same body. In a conflict, the greatest value wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Classification {
    /// Deduplicated: an earlier attempt failed.
    Retry,
    /// Deduplicated: the client may have missed the response to an earlier attempt.
    PresumedRetry,
    /// Stored: the client cannot be retrying an earlier attempt.
    Request,
    /// Stored, although the client may have missed the response to an earlier attempt.
    PresumedRequest,
}

impl Classification {
    pub const ALL: [Self; 4] = [Self::Retry, Self::PresumedRetry, Self::Request, Self::PresumedRequest];

    /// The value of the `classified_as` label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::PresumedRetry => "presumed_retry",
            Self::Request => "request",
            Self::PresumedRequest => "presumed_request",
        }
    }

    pub(super) fn is_separate(self) -> bool {
        self >= Self::Request
    }
}

impl Attempt {
    pub(super) fn in_flight(began: Instant) -> Self {
        Attempt { state: State::InFlight, began, ended: None, uncertainty: Duration::ZERO, yields: false }
    }

    /// Whether this attempt began before the client of `other` could have sent a retry, if that client waits for
    /// `backoff` after a failure.
    fn precedes_retry_of(&self, other: &Attempt, backoff: Duration) -> bool {
        let timeout = other.began + CLIENT_TIMEOUT_MIN;
        self.began + self.uncertainty < other.ended.map_or(timeout, |ended| timeout.min(ended + backoff))
    }

    /// Whether neither attempt can be a retry of the other.
    fn overlaps(&self, other: &Attempt, backoff: Duration) -> bool {
        self.precedes_retry_of(other, backoff) && other.precedes_retry_of(self, backoff)
    }
}

/// Returns the indexes of the latest two attempts that are too close for one to retry the other. They show that
/// separate requests have the same body.
pub(super) fn overlapping_pair(attempts: &[Attempt]) -> Option<[usize; 2]> {
    attempts.iter().enumerate().rev().find_map(|(later, one)| {
        let earlier = attempts[..later].iter().rposition(|other| one.overlaps(other, RETRY_BACKOFF_MIN))?;
        Some([earlier, later])
    })
}

/// Classifies the request that arrived at `began` against the `others` that use one request id. Returns `None` if
/// none of them matters. `repeats` is true if separate requests with this body are known or expected.
pub(super) fn classify(began: Instant, others: &[Attempt], repeats: bool) -> Option<Classification> {
    let own = Attempt::in_flight(began);
    // Some clients retry once without a backoff, so such a request may share the id. It may also be a separate request,
    // though, so the real retry must not be matched to it later.
    let repeats = repeats
        || others.iter().any(|other| other.overlaps(&own, Duration::ZERO))
        || overlapping_pair(others).is_some();
    let classify = |other: &Attempt| {
        let is_in_doubt = other.state == State::Lost
            || other.state != State::Delivered && began >= other.began + CLIENT_TIMEOUT_MIN
            // The client may have given up on this request, and `other` is its retry.
            || other.began + other.uncertainty >= began + CLIENT_TIMEOUT_MIN;
        match (other.state, is_in_doubt) {
            (State::Failed, _) => Some(Classification::Retry),
            (_, true) if !repeats => Some(Classification::PresumedRetry),
            _ if other.yields => None,
            (_, true) => Some(Classification::PresumedRequest),
            (_, false) if oteld_env::mutant("equal-requests-taken-for-retries") => {
                Some(Classification::Retry)
            }
            (_, false) => Some(Classification::Request),
        }
    };
    others.iter().filter_map(classify).max()
}

#[cfg(test)]
mod tests {
    use super::Classification::{PresumedRequest, PresumedRetry, Request, Retry};
    use super::State::{Delivered, Failed, InFlight, Lost, Unconfirmed};
    use super::*;

    #[test]
    fn repeating_body_is_never_a_presumed_retry() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        // The request arrives at 10 s. Each other attempt takes 50 ms.
        for (others, unique, repeating) in [
            (&[][..], None, None),
            (&[(Failed, 9_900)], Some(Retry), Some(Retry)),
            (&[(Delivered, 0)], Some(Request), Some(Request)),
            (&[(Unconfirmed, 7_001)], Some(Request), Some(Request)),
            (&[(Unconfirmed, 7_000)], Some(PresumedRetry), Some(PresumedRequest)),
            (&[(Lost, 9_900)], Some(PresumedRetry), Some(PresumedRequest)),
            (&[(InFlight, 9_000)], Some(Request), Some(Request)),
            (&[(InFlight, 5_000)], Some(PresumedRetry), Some(PresumedRequest)),
            (&[(Delivered, 15_000)], Some(PresumedRetry), Some(PresumedRequest)),
            (&[(Failed, 0), (Unconfirmed, 1_000)], Some(PresumedRetry), Some(PresumedRequest)),
            (&[(Failed, 0), (Unconfirmed, 140)], Some(PresumedRequest), Some(PresumedRequest)),
        ] {
            let attempt = |&(state, ms): &(State, u64)| Attempt {
                state,
                ended: (state != InFlight).then(|| at(ms + 50)),
                ..Attempt::in_flight(at(ms))
            };
            let attempts: Vec<Attempt> = others.iter().map(attempt).collect();
            let classified = [false, true].map(|repeats| classify(at(10_000), &attempts, repeats));
            assert_eq!(classified, [unique, repeating], "{others:?}");
        }
    }
}
