//! Receives request bodies within the memory budget.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http::StatusCode;
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::failure::Failure;
use oteld_ingest::admit::Ticket;
pub(super) use oteld_ingest::decompress::{Encoding, decompress};

/// The buffer of a body has room for at most this multiple of the received bytes, whatever size the client declares.
const RESERVE_FACTOR: usize = 16;

/// The size of a body according to its first bytes.
#[derive(Default)]
pub(super) struct AnnouncedSize {
    pub message_bytes: usize,
    pub framing_bytes: usize,
}

/// Receives a whole body of at most `bytes_max` bytes. `announced` returns the size that the start of the body declares,
/// if the protocol has one.
pub(super) async fn receive(
    body: &mut Body,
    bytes_max: usize,
    announced: fn(&[u8]) -> Option<AnnouncedSize>,
    ticket: &mut Ticket,
    body_timeout: Duration,
) -> Result<Bytes, Failure> {
    let deadline = Instant::now() + body_timeout;
    let content_length = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut whole = BodyBuffer::default();
    loop {
        let frame = timeout_at(deadline, body.frame()).await.map_err(|_| {
            let message = format!("the body did not arrive within {} s", body_timeout.as_secs_f64());
            Failure::receive(Code::DeadlineExceeded, StatusCode::REQUEST_TIMEOUT, message)
        })?;
        let Some(frame) = frame else { return Ok(whole.into_bytes()) };
        let frame = frame.map_err(|error| {
            Failure::receive(
                Code::Cancelled,
                StatusCode::BAD_REQUEST,
                format!("cannot read the body: {error}"),
            )
        })?;
        let Ok(data) = frame.into_data() else { continue };
        if whole.len() == 0 {
            let AnnouncedSize { message_bytes, framing_bytes } = announced(&data).unwrap_or_default();
            ticket.check_message(message_bytes)?;
            whole.expected_bytes = content_length.max(message_bytes + framing_bytes).min(bytes_max);
        }
        if whole.len() + data.len() > bytes_max {
            ticket.check_message(whole.len() + data.len())?;
        }
        ticket.charge_body(data.len()).await?;
        whole.push(data);
    }
}

/// Assembles a body from its frames. A single-frame body is not copied.
#[derive(Default)]
struct BodyBuffer {
    first: Bytes,
    joined: Vec<u8>,
    /// The probable size of the whole body. Doubling the buffer up to it would copy the body once more.
    expected_bytes: usize,
}

impl BodyBuffer {
    fn len(&self) -> usize {
        self.first.len() + self.joined.len()
    }

    fn push(&mut self, data: Bytes) {
        if self.len() == 0 {
            self.first = data;
            return;
        }
        let needed = self.len() + data.len();
        if needed > self.joined.capacity() && needed <= self.expected_bytes {
            let capacity = self.expected_bytes.min(needed.saturating_mul(RESERVE_FACTOR));
            self.joined.reserve_exact(capacity - self.joined.len());
        }
        self.joined.extend_from_slice(&std::mem::take(&mut self.first));
        self.joined.extend_from_slice(&data);
    }

    fn into_bytes(self) -> Bytes {
        if self.joined.is_empty() { self.first } else { self.joined.into() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_declared_size_changes_no_byte_and_reserves_bounded_memory(
            frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..40),
            expected_bytes in prop_oneof![0..2000_usize, Just(usize::MAX)],
        ) {
            let mut buffer = BodyBuffer { expected_bytes, ..BodyBuffer::default() };
            for frame in &frames {
                buffer.push(frame.clone().into());
                prop_assert!(buffer.joined.capacity() <= RESERVE_FACTOR * buffer.len());
            }
            prop_assert_eq!(buffer.into_bytes(), frames.concat());
        }
    }
}
