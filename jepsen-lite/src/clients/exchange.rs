//! HTTP/1.1 client with connection pooling, for the real or the simulated network.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use oteld_env::Env;
use tokio::time::timeout;

use super::Access;
use crate::workload::answer::MalformedResponse;

/// Maximum number of idle connections per address.
const IDLE_MAX: usize = 16;

/// Timeout for establishing a connection.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The sending side of a connection.
type Sender = SendRequest<Full<Bytes>>;

/// A single-threaded HTTP connection pool. Clones share the connections.
#[derive(Clone)]
pub struct Pool {
    env: Env,
    access: Access,
    idle: Rc<RefCell<BTreeMap<String, Vec<Sender>>>>,
}

/// An HTTP response with its full body.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: u16,
    /// Value of the `Retry-After` header, if present.
    pub retry_after: Option<Duration>,
    pub body: Bytes,
}

/// The reason a request received no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RequestError {
    /// No connection was made: the request had no effect.
    #[error("{0}")]
    NotSent(String),
    /// The connection failed or timed out after sending began, so the server may or may not have processed
    /// the request.
    #[error("{0}")]
    Lost(String),
}

impl RequestError {
    pub(super) fn not_sent(reason: impl ToString) -> Self {
        RequestError::NotSent(reason.to_string())
    }

    pub(super) fn lost(reason: impl ToString) -> Self {
        RequestError::Lost(reason.to_string())
    }
}

/// The reason a read has no usable result.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("{status}: {body}")]
    Status { status: u16, body: String },
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Malformed(#[from] MalformedResponse),
    #[error("the response is partial")]
    Partial,
}

/// Fails after `wait`, like a request whose response never arrives. The caller keeps the connection open meanwhile.
pub(super) async fn time_out(wait: Duration) -> RequestError {
    tokio::time::sleep(wait).await;
    RequestError::lost("the response was lost")
}

impl Pool {
    pub fn new(env: Env, access: Access) -> Self {
        Pool { env, access, idle: Rc::default() }
    }

    /// Sends a request to `address` (`host:port`) and reads the full response.
    ///
    /// # Errors
    /// Fails if the connection fails or no response arrives within `wait`.
    pub async fn exchange(
        &self,
        address: &str,
        request: http::request::Builder,
        body: Bytes,
        wait: Duration,
    ) -> Result<HttpResponse, RequestError> {
        self.lossy_exchange(address, request, body, wait, &|| false).await
    }

    /// Like [`Pool::exchange`], but times out instead of returning a response for which `is_lost` returns true.
    pub(super) async fn lossy_exchange(
        &self,
        address: &str,
        request: http::request::Builder,
        body: Bytes,
        wait: Duration,
        is_lost: &dyn Fn() -> bool,
    ) -> Result<HttpResponse, RequestError> {
        let mut sender = self.connection(address).await?;
        let request = self.access.authorize(request).header("host", address).body(Full::new(body));
        let request = request.map_err(RequestError::not_sent)?;
        let exchange = async {
            let response = sender.send_request(request).await?;
            let (head, body) = response.into_parts();
            let body = body.collect().await?.to_bytes();
            Ok::<_, hyper::Error>((head, body))
        };
        let answered = timeout(wait, exchange).await.map_err(|_| RequestError::lost("request timed out"))?;
        let (head, body) = answered.map_err(RequestError::lost)?;
        if is_lost() {
            return Err(time_out(wait).await);
        }
        let after = head.headers.get(http::header::RETRY_AFTER).and_then(|value| value.to_str().ok());
        let retry_after = after.and_then(|value| value.parse().ok()).map(Duration::from_secs);
        let mut idle = self.idle.borrow_mut();
        let idle = idle.entry(address.to_owned()).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(sender);
        }
        Ok(HttpResponse { status: head.status.as_u16(), retry_after, body })
    }

    async fn connection(&self, address: &str) -> Result<Sender, RequestError> {
        loop {
            let kept = self.idle.borrow_mut().get_mut(address).and_then(Vec::pop);
            match kept {
                // Skip connections that the server has closed.
                Some(sender) if sender.is_ready() => return Ok(sender),
                Some(_) => {}
                None => break,
            }
        }
        let connect = async {
            let connection = self
                .access
                .connect(self.env.net, address, "http/1.1")
                .await
                .map_err(RequestError::not_sent)?;
            let shaken = hyper::client::conn::http1::handshake(TokioIo::new(connection)).await;
            let (sender, driver) = shaken.map_err(RequestError::not_sent)?;
            // Ends when the sender is dropped or the server closes.
            self.env.tasks.spawn(async move {
                let _ = driver.await;
            });
            Ok(sender)
        };
        let connected = timeout(CONNECT_TIMEOUT, connect).await;
        connected.unwrap_or_else(|_| Err(RequestError::not_sent("connection attempt timed out")))
    }
}
