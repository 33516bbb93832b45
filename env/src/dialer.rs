//! A TCP connector that fails queued callers immediately after a connect timeout.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::net::{Conn, Net};
use crate::tls::PeerTls;

/// Period after a connect timeout during which further attempts fail immediately.
const REDIAL_BACKOFF: Duration = Duration::from_millis(200);

/// Opens connections to one address, failing fast shortly after a timeout.
#[derive(Debug)]
pub struct Dialer {
    net: Net,
    tls: Option<PeerTls>,
    address: String,
    wait_max: Duration,
    /// When the last connection attempt timed out.
    timed_out_at: Mutex<Option<Instant>>,
}

impl Dialer {
    /// Creates a dialer for `address` (`host:port`) with the connect timeout `wait_max`.
    pub fn new(net: Net, tls: Option<PeerTls>, address: &str, wait_max: Duration) -> Self {
        Dialer { net, tls, address: address.to_owned(), wait_max, timed_out_at: Mutex::default() }
    }

    /// Connects to the address, or fails immediately if an attempt has just timed out.
    ///
    /// A gRPC channel dials once for each queued call, one after another. Without failing fast, a call to an
    /// unresponsive host would wait through the timeouts of all calls before it.
    ///
    /// # Errors
    /// Any connection error, or `TimedOut`.
    pub async fn dial(&self) -> io::Result<Conn> {
        let timed_out_at = *self.timed_out_at.lock();
        if timed_out_at.is_none_or(|at| at.elapsed() >= REDIAL_BACKOFF) {
            let deadline = Instant::now() + self.wait_max;
            if let Ok(connected) = timeout_at(deadline, self.connect()).await {
                return connected;
            }
            // Record the deadline, not the current time: this future may not have been polled for a while.
            *self.timed_out_at.lock() = Some(deadline);
        }
        let reason = format!("connecting to {} timed out after {} s", self.address, self.wait_max.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, reason))
    }

    async fn connect(&self) -> io::Result<Conn> {
        let conn = self.net.connect(&self.address).await?;
        let Some(PeerTls { config, name }) = &self.tls else { return Ok(conn) };
        let config = config.borrow().clone();
        let failed =
            |error: io::Error| io::Error::new(error.kind(), format!("TLS handshake failed: {error}"));
        conn.connect_tls(config, name.clone()).await.map_err(failed)
    }
}
