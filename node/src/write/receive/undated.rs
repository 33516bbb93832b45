//! Writes a log request whose records without a timestamp must get the arrival time of its first attempt (PROTOCOL, F4).
//!
//! The replicas keep that time in the request's digest, so it survives the loss of every front.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oteld_columnar::model::{Signal, Window};
use oteld_ingest::Occurrence;
use oteld_ingest::admit::Ticket;
use oteld_ingest::identity::Identity;

use super::failure::Failure;
use super::{Export, PreparedWrite, ReceiveState};
use crate::write::request::{IngestOutcome, WriteError};

/// Resolution of arrival times, in nanoseconds. The coarser it is, the fewer digests look like a valid time.
const ARRIVAL_RESOLUTION: u64 = 1_000;

/// A stored digest belongs to another body if the time in it is further than this from now. About 3 in a million
/// other bodies pass this test.
const ARRIVAL_DISTANCE_MAX: Duration = Duration::from_hours(365 * 24);

/// Rounds a clock reading down to an arrival time that a digest can hold.
pub(super) fn arrival_time(unix_nano: u64) -> u64 {
    unix_nano - unix_nano % ARRIVAL_RESOLUTION
}

/// Combines the digest of a body with an arrival time.
fn digest_with_time(digest: u64, arrived_unix_nano: u64) -> u64 {
    digest ^ (arrived_unix_nano / ARRIVAL_RESOLUTION)
}

/// Inverse of [`digest_with_time`]. Returns `None` if `stored` belongs to another body.
fn time_in_digest(stored: u64, digest: u64, now_unix_nano: u64) -> Option<u64> {
    let time = (stored ^ digest).checked_mul(ARRIVAL_RESOLUTION)?;
    (Duration::from_nanos(time.abs_diff(now_unix_nano)) < ARRIVAL_DISTANCE_MAX).then_some(time)
}

impl PreparedWrite {
    /// Returns whether the request has log records without a timestamp, and may be a recognizable retry.
    pub(super) fn needs_first_arrival(&self) -> bool {
        self.uses_arrival_time
            && self.request.rows.signal() == Signal::Logs
            && !self.request.rows.is_empty()
            && !matches!(self.identity, Identity::Attempt { .. })
    }
}

/// A log request that is being written. A write consumes the rows, so another write decodes the body again.
pub(super) struct UndatedWrite<'a> {
    pub(super) state: &'a ReceiveState,
    pub(super) export: &'a Arc<Export>,
    pub(super) body: Bytes,
    /// The bytes of the ticket that the body uses.
    pub(super) body_charge: usize,
}

impl UndatedWrite<'_> {
    pub(super) async fn run(
        self,
        mut prepared: PreparedWrite,
        mut ticket: Ticket,
    ) -> Result<IngestOutcome, Failure> {
        let own = prepared.occurrence;
        let mut conflict: Option<WriteError> = None;
        loop {
            let earlier = self.earlier_arrival(&prepared).await?;
            if let Some(conflict) = conflict.take_if(|_| earlier.is_none()) {
                return Err(conflict.into());
            }
            let arrived_unix_nano = earlier.unwrap_or(own.arrived_unix_nano);
            if arrived_unix_nano != own.arrived_unix_nano {
                drop(prepared);
                (prepared, ticket) = self.decode(Occurrence { arrived_unix_nano, ..own }, ticket).await?;
            }
            let request = &mut prepared.request;
            request.age = ticket.age();
            request.digest = digest_with_time(request.digest, arrived_unix_nano);
            if conflict.is_some() {
                // Concurrent attempts stored different times under the id, so replicas may reject either time.
                // Under an id of its own the write succeeds, and the rows are still deduplicated.
                request.id = Occurrence { id: request.id, arrived_unix_nano }.id_with_time();
            }
            match self.state.write(prepared).await {
                Err(error @ WriteError::Conflict { .. }) if conflict.is_none() => conflict = Some(error),
                outcome => return Ok(outcome?),
            }
            (prepared, ticket) = self.decode(own, ticket).await?;
        }
    }

    /// Returns the arrival time of the earliest stored attempt of the request, if any.
    async fn earlier_arrival(&self, prepared: &PreparedWrite) -> Result<Option<u64>, Failure> {
        let request = &prepared.request;
        let now = prepared.occurrence.arrived_unix_nano;
        // Replicas index a part by the window of its earliest row, which may have the earlier arrival time.
        let nearby = [now.saturating_sub(Window::NANOS), now.saturating_add(Window::NANOS)];
        let windows: BTreeSet<Window> =
            request.rows.event_times_unix_nano().chain(nearby).map(Window::of).collect();
        let stored = self.state.ingest.stored_digests(request, &windows).await?;
        Ok(stored.into_iter().filter_map(|stored| time_in_digest(stored, request.digest, now)).min())
    }

    async fn decode(
        &self,
        occurrence: Occurrence,
        mut ticket: Ticket,
    ) -> Result<(PreparedWrite, Ticket), Failure> {
        ticket.rewind_to(self.body_charge);
        self.state.prepare(self.export, &self.body, ticket, Some(occurrence)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_yields_arrival_time_only_for_same_body() {
        let body = 0x9e37_79b9_7f4a_7c15;
        let other = 0x9e37_79b9_7f4a_7c15 << 1;
        let arrived = arrival_time(1_800_000_000_123_456_789);
        let stored = digest_with_time(body, arrived);
        let now = arrived + Window::NANOS;
        assert_eq!(time_in_digest(stored, body, now), Some(arrived));
        assert_eq!(time_in_digest(stored, other, now), None);
        assert_eq!(time_in_digest(body, body, now), None, "a digest without a time");
    }
}
