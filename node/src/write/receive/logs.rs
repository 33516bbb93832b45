//! Writes a log request so that a retry stores no record twice (PROTOCOL, F4).
//!
//! A retry needs the request id of its first attempt, from the idempotency key or from retry detection. If a record
//! has no timestamp, it also needs the arrival time of that attempt. The replicas keep that time in the request's
//! digest, so it survives the loss of every front.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oteld_columnar::model::{Signal, Window};
use oteld_ingest::Occurrence;
use oteld_ingest::admit::Ticket;
use oteld_ingest::decode::PushTimes;
use tokio::time::Instant;

use super::failure::Failure;
use super::{Export, PreparedWrite, ReceiveState};
use crate::write::request::{IngestOutcome, WriteError, WriteOutcome};
use crate::write::retry_detection::{Arrival, IdSource};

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

/// A log request that is being written. A write consumes the rows, so another write decodes the body again.
pub(super) struct LogWrite<'a> {
    pub(super) state: &'a ReceiveState,
    pub(super) export: Arc<Export>,
    pub(super) body: Bytes,
    /// The bytes of the ticket that the body uses.
    pub(super) body_charge: usize,
    /// `None` while the body is being decoded.
    pub(super) ticket: Option<Ticket>,
    /// Decoded rows that have not been written.
    pub(super) prepared: Option<PreparedWrite>,
}

impl LogWrite<'_> {
    pub(super) async fn run(mut self) -> Result<IngestOutcome, Failure> {
        let PreparedWrite { request, occurrence, .. } = self.prepared.as_ref().expect("the body is decoded");
        let first = *occurrence;
        let pushed = request.rows.records(Signal::Logs).filter(|_| self.export.protocol.is_loki());
        let push_times = pushed.map(PushTimes::of);
        if self.export.idempotency_key.is_some() || push_times == Some(PushTimes::Precise) {
            return Ok(self.write(first, true).await?.0);
        }
        let is_dated = request.rows.event_times_unix_nano().any(|time| time != first.arrived_unix_nano);
        let now = Instant::now();
        let mut attempt = self.state.retry_detector.begin(Arrival {
            body: first.id,
            has_timestamps: push_times != Some(PushTimes::OneSecond) && is_dated,
            began: now.checked_sub(request.age).unwrap_or(now),
            client: self.export.client.clone(),
        });
        loop {
            let (id, source) = attempt.choose_id().await;
            let (ingested, written) =
                self.write(Occurrence { id, ..first }, source != IdSource::Random).await?;
            if attempt.acknowledge(written.was_duplicate).await {
                return Ok(ingested);
            }
        }
    }

    /// Writes the records under the id of `own`. If an earlier attempt `may_be_stored` under that id, its arrival
    /// time replaces the one in `own`.
    async fn write(
        &mut self,
        own: Occurrence,
        may_be_stored: bool,
    ) -> Result<(IngestOutcome, WriteOutcome), Failure> {
        let mut conflict: Option<WriteError> = None;
        loop {
            let mut prepared = self.decode(own).await?;
            if !prepared.uses_arrival_time {
                return Ok(self.state.write(prepared).await?);
            }
            let earlier = if may_be_stored { self.earlier_arrival(&prepared).await? } else { None };
            if let Some(conflict) = conflict.take_if(|_| earlier.is_none()) {
                return Err(conflict.into());
            }
            let arrived_unix_nano = earlier.unwrap_or(own.arrived_unix_nano);
            self.prepared = Some(prepared);
            prepared = self.decode(Occurrence { arrived_unix_nano, ..own }).await?;
            let request = &mut prepared.request;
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

    /// Returns the rows for `occurrence`. Decodes the body again unless the unwritten rows match.
    async fn decode(&mut self, occurrence: Occurrence) -> Result<PreparedWrite, Failure> {
        let mut ticket = self.ticket.take().expect("an error ends the request");
        let unwritten = self.prepared.take().filter(|prepared| prepared.occurrence == occurrence);
        let (mut prepared, ticket) = match unwritten {
            Some(prepared) => (prepared, ticket),
            None => {
                ticket.rewind_to(self.body_charge);
                self.state.prepare(&self.export, &self.body, ticket, Some(occurrence)).await?
            }
        };
        prepared.request.age = ticket.age();
        self.ticket = Some(ticket);
        Ok(prepared)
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
