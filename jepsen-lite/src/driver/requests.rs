//! HTTP requests to nodes. Each uses a new connection, because nodes restart between requests.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use hyper::Request;
use oteld_env::Env;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use crate::clients::Access;
use crate::clients::exchange::{Pool, RequestError};

/// A failed request to a node. Requests fail routinely during faults.
#[derive(Debug, thiserror::Error)]
#[error("{address}{path}: {cause}")]
pub(crate) struct NodeRequestError {
    address: String,
    path: String,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    NoResponse(RequestError),
    #[error("request timed out after {} ms", .0.as_millis())]
    Timeout(Duration),
    #[error("{status} {}", String::from_utf8_lossy(.body))]
    Status { status: u16, body: Bytes },
    #[error(transparent)]
    Json(serde_json::Error),
}

impl NodeRequestError {
    fn new(address: &str, path: &str, cause: Cause) -> Self {
        NodeRequestError { address: address.to_owned(), path: path.to_owned(), cause }
    }
}

/// Sends a GET request and returns the status and body. Requires a single-threaded runtime.
///
/// # Errors
/// Fails if no response arrives within `wait`.
pub(crate) async fn get(
    access: &Access,
    address: &str,
    path: &str,
    wait: Duration,
) -> Result<(u16, Bytes), NodeRequestError> {
    send(access, address, path, Request::get(path), Bytes::new(), wait).await
}

async fn send(
    access: &Access,
    address: &str,
    path: &str,
    request: http::request::Builder,
    body: Bytes,
    wait: Duration,
) -> Result<(u16, Bytes), NodeRequestError> {
    let pool = Pool::new(Env::real(), access.clone());
    match timeout(wait, pool.exchange(address, request, body, wait)).await {
        Ok(Ok(answer)) => Ok((answer.status, answer.body)),
        Ok(Err(error)) => Err(NodeRequestError::new(address, path, Cause::NoResponse(error))),
        Err(_) => Err(NodeRequestError::new(address, path, Cause::Timeout(wait))),
    }
}

/// Returns the body of a response if its status is 200.
fn success(address: &str, path: &str, (status, body): (u16, Bytes)) -> Result<Bytes, NodeRequestError> {
    if status == 200 {
        Ok(body)
    } else {
        Err(NodeRequestError::new(address, path, Cause::Status { status, body }))
    }
}

/// Sends `body` as JSON in a POST request, and returns the body of the response.
///
/// # Errors
/// Fails unless a 200 response arrives within `wait`.
pub(crate) async fn post_json(
    access: &Access,
    address: &str,
    path: &str,
    body: &impl Serialize,
    wait: Duration,
) -> Result<Bytes, NodeRequestError> {
    let body = serde_json::to_vec(body).expect("admin requests are serializable");
    let request = Request::post(path).header("content-type", "application/json");
    success(address, path, send(access, address, path, request, body.into(), wait).await?)
}

/// Sends a GET request and parses the JSON response.
///
/// # Errors
/// Fails unless a valid 200 response arrives within `wait`.
pub(crate) async fn get_json<T: DeserializeOwned>(
    access: &Access,
    address: &str,
    path: &str,
    wait: Duration,
) -> Result<T, NodeRequestError> {
    let body = success(address, path, get(access, address, path, wait).await?)?;
    serde_json::from_slice(&body).map_err(|error| NodeRequestError::new(address, path, Cause::Json(error)))
}

/// Polls a node's `/readyz` until it succeeds, which needs no credentials. `ended` reports whether and how the node exited.
///
/// # Errors
/// Fails if the node exits or is not ready by `deadline`.
pub(crate) async fn until_ready(
    query: &str,
    deadline: Instant,
    mut ended: impl AsyncFnMut() -> Result<Option<String>>,
) -> Result<()> {
    loop {
        let says = match get(&Access::default(), query, "/readyz", Duration::from_secs(2)).await {
            Ok((200, _)) => return Ok(()),
            Ok((_, body)) => String::from_utf8_lossy(&body).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        if let Some(how) = ended().await? {
            bail!(how);
        }
        if Instant::now() >= deadline {
            bail!("timed out waiting for the node to become ready ({says})");
        }
        sleep(Duration::from_millis(100)).await;
    }
}
