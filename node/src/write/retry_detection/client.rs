//! Infers from the state of a client's connection whether responses were delivered.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

/// Values for how a connection ended: closed gracefully or broken. 0 means still open.
const CLOSED: u8 = 1;
const BROKEN: u8 = 2;

/// Tracks a client connection's request count and how the connection ended.
#[derive(Debug, Default)]
pub struct ClientConnection {
    requests: AtomicU64,
    end: AtomicU8,
}

/// Identifies a request by its connection and its sequence number on that connection.
#[derive(Clone, Debug)]
pub struct ConnectionRequest {
    connection: Arc<ClientConnection>,
    /// Sequence number on the connection. `None` for HTTP/2, where a later request does not prove that an
    /// earlier response was read.
    number: Option<u64>,
}

/// Whether a response reached the client, as far as the server can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    Arrived,
    /// The client closed the connection gracefully.
    Closed,
    Lost,
    /// The connection has shown no sign of delivery or loss since the response was sent.
    Unknown,
}

impl ClientConnection {
    /// Records a new request on this connection.
    pub fn request(self: &Arc<Self>, is_http2: bool) -> ConnectionRequest {
        let number = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        ConnectionRequest { connection: self.clone(), number: (!is_http2).then_some(number) }
    }

    /// Records that the connection broke, so the last response may have been lost.
    pub fn broke(&self) {
        self.end.store(BROKEN, Ordering::Relaxed);
    }

    /// Records that the connection ended. Counts as a graceful close unless it was already marked as broken.
    pub fn ended(&self) {
        let _ = self.end.compare_exchange(0, CLOSED, Ordering::Relaxed, Ordering::Relaxed);
    }
}

impl ConnectionRequest {
    /// Infers whether the response to this request reached the client.
    pub(super) fn delivery(&self) -> Delivery {
        let requests = self.connection.requests.load(Ordering::Relaxed);
        let end = self.connection.end.load(Ordering::Relaxed);
        if self.number.is_some_and(|number| requests > number) {
            Delivery::Arrived
        } else if end == CLOSED {
            Delivery::Closed
        } else if end == BROKEN {
            Delivery::Lost
        } else {
            Delivery::Unknown
        }
    }

    pub(super) fn is_same_connection(&self, other: &ConnectionRequest) -> bool {
        Arc::ptr_eq(&self.connection, &other.connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_request_or_a_graceful_close_confirms_delivery() {
        let connection = Arc::new(ClientConnection::default());
        let first = connection.request(false);
        assert_eq!(first.delivery(), Delivery::Unknown);
        let second = connection.request(false);
        assert_eq!((first.delivery(), second.delivery()), (Delivery::Arrived, Delivery::Unknown));
        connection.broke();
        connection.ended();
        assert_eq!((first.delivery(), second.delivery()), (Delivery::Arrived, Delivery::Lost));

        let connection = Arc::new(ClientConnection::default());
        let calls = [true, true].map(|is_http2| connection.request(is_http2));
        assert_eq!(calls.each_ref().map(ConnectionRequest::delivery), [Delivery::Unknown; 2]);
        connection.ended();
        assert_eq!(calls.each_ref().map(ConnectionRequest::delivery), [Delivery::Closed; 2]);
    }
}
