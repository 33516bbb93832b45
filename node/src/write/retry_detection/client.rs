//! Infers from the state of a client's connection whether a success response was delivered.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use oteld_rpc::node::log_attempt::State;
use tokio::time::Instant;

use super::rule::CLIENT_TIMEOUT_MIN;

/// Tracks a client connection's request count and how the connection ended.
#[derive(Debug, Default)]
pub struct ClientConnection {
    requests: AtomicU64,
    is_broken: AtomicBool,
    ended: OnceLock<Instant>,
}

/// Identifies a request by its connection and its sequence number on that connection.
#[derive(Clone, Debug)]
pub struct ConnectionRequest {
    connection: Arc<ClientConnection>,
    number: u64,
    is_http2: bool,
}

impl ClientConnection {
    /// Records a new request on this connection.
    pub fn request(self: &Arc<Self>, is_http2: bool) -> ConnectionRequest {
        let number = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        ConnectionRequest { connection: self.clone(), number, is_http2 }
    }

    /// Records that the connection broke, so the last response may have been lost.
    pub fn broke(&self) {
        self.is_broken.store(true, Ordering::Relaxed);
    }

    /// Records that the connection ended. Counts as a graceful close unless it is marked as broken.
    pub fn ended(&self) {
        self.ended.get_or_init(Instant::now);
    }
}

impl ConnectionRequest {
    /// Infers whether the success response to this request, which arrived at `began`, reached the client.
    pub(super) fn delivery(&self, began: Instant) -> State {
        let ClientConnection { requests, is_broken, ended } = &*self.connection;
        // An HTTP/2 client can abandon a request and keep using the connection. An HTTP/1 client cannot.
        let is_followed = requests.load(Ordering::Relaxed) > self.number;
        if is_followed && (!self.is_http2 || oteld_env::mutant("multiplexed-request-confirms-delivery")) {
            State::Delivered
        } else if is_broken.load(Ordering::Relaxed) {
            State::Lost
        // A client that times out also closes its connection, so only an early close is evidence.
        } else if ended.get().is_some_and(|ended| *ended < began + CLIENT_TIMEOUT_MIN) {
            State::Delivered
        } else {
            State::Unconfirmed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_next_http1_request_or_an_early_close_confirms_delivery() {
        let began = Instant::now();
        let connection = Arc::new(ClientConnection::default());
        let first = connection.request(false);
        assert_eq!(first.delivery(began), State::Unconfirmed);
        let second = connection.request(false);
        assert_eq!((first.delivery(began), second.delivery(began)), (State::Delivered, State::Unconfirmed));
        connection.broke();
        connection.ended();
        assert_eq!((first.delivery(began), second.delivery(began)), (State::Delivered, State::Lost));

        let connection = Arc::new(ClientConnection::default());
        let [early, _] = [true, true].map(|is_http2| connection.request(is_http2));
        assert_eq!(early.delivery(began), State::Unconfirmed);
        tokio::time::advance(CLIENT_TIMEOUT_MIN).await;
        let late = connection.request(true);
        connection.ended();
        assert_eq!(early.delivery(began), State::Unconfirmed, "the client may have timed out");
        assert_eq!(late.delivery(Instant::now()), State::Delivered);
    }
}
