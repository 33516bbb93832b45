//! Keeps nodes of other development builds out of the cluster: every meta request and response states its format edition.
//!
//! Data RPCs need no such check. They carry the cluster id, which a node learns only through the meta service.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt, TryFutureExt};
use oteld_types::{FORMAT_EDITION, check_edition};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::server::NamedService;
use tonic::transport::Channel;
use tower::Service;

const EDITION_HEADER: &str = "oteld-edition";

/// Minimum interval between log lines about a peer's edition. Nodes retry several times a second.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

fn mark(headers: &mut HeaderMap) {
    headers.insert(EDITION_HEADER, u16::from(FORMAT_EDITION).into());
}

/// Checks the edition of a peer's messages, and logs mismatches.
struct PeerCheck {
    /// Describes the peer in errors.
    peer: String,
    logged_at: Mutex<Option<Instant>>,
}

impl PeerCheck {
    fn new(peer: String) -> Arc<Self> {
        Arc::new(PeerCheck { peer, logged_at: Mutex::new(None) })
    }

    /// Returns an error response if the message with `headers` is from another edition.
    fn rejection(&self, headers: &HeaderMap) -> Option<Response<Body>> {
        let edition = headers.get(EDITION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        let foreign = check_edition(edition.unwrap_or(0)).err()?;
        let reason = format!("{} runs {foreign}; run the same build on all nodes", self.peer);
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::error!(reason, "cannot exchange metadata with a node");
        }
        Some(Status::failed_precondition(reason).into_http())
    }
}

/// A gRPC service that rejects the requests of other format editions before decoding them.
#[derive(Clone)]
pub struct EditionServer<S> {
    service: S,
    check: Arc<PeerCheck>,
}

impl<S> EditionServer<S> {
    pub(crate) fn new(service: S) -> Self {
        EditionServer { service, check: PeerCheck::new("the calling node".to_owned()) }
    }
}

impl<S: NamedService> NamedService for EditionServer<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for EditionServer<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error: Send + 'static, Future: Send + 'static>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let marked = |mut response: Response<Body>| {
            mark(response.headers_mut());
            response
        };
        match self.check.rejection(request.headers()) {
            Some(rejection) => ready(Ok(marked(rejection))).boxed(),
            None => self.service.call(request).map_ok(marked).boxed(),
        }
    }
}

/// A gRPC channel that rejects the responses of other format editions before decoding them.
#[derive(Clone)]
pub(crate) struct EditionChannel {
    channel: Channel,
    check: Arc<PeerCheck>,
}

impl EditionChannel {
    pub(crate) fn new(channel: Channel, address: &str) -> Self {
        EditionChannel { channel, check: PeerCheck::new(format!("the node at {address}")) }
    }
}

impl Service<Request<Body>> for EditionChannel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        mark(request.headers_mut());
        let check = self.check.clone();
        let checked = move |response: Response<Body>| {
            // An unmarked error may come from a proxy or a wrong port, so it keeps its own message.
            let is_error = !response.status().is_success() || response.headers().contains_key("grpc-status");
            if is_error && !response.headers().contains_key(EDITION_HEADER) {
                return response;
            }
            check.rejection(response.headers()).unwrap_or(response)
        };
        self.channel.call(request).map_ok(checked).boxed()
    }
}
