//! Receives request bodies within the memory budget.

use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::StatusCode;
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::failure::Failure;
use oteld_ingest::admit::Ticket;
pub(super) use oteld_ingest::decompress::{Encoding, decompress};

/// Receives a whole body of at most `bytes_max` bytes. `announced` returns the message size that the start of the
/// body declares, or 0.
pub(super) async fn receive(
    body: &mut Body,
    bytes_max: usize,
    announced: fn(&[u8]) -> usize,
    ticket: &mut Ticket,
    body_timeout: Duration,
) -> Result<Bytes, Failure> {
    let deadline = Instant::now() + body_timeout;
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
            ticket.check_message(announced(&data))?;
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
    joined: BytesMut,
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
        if self.joined.is_empty() {
            self.joined.extend_from_slice(&std::mem::take(&mut self.first));
        }
        self.joined.extend_from_slice(&data);
    }

    fn into_bytes(self) -> Bytes {
        if self.joined.is_empty() { self.first } else { self.joined.freeze() }
    }
}
