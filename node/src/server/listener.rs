//! HTTP/1 and HTTP/2 server with TLS and a connection limit, on top of the `Env` network abstraction.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use oteld_env::{Conn, Env};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::Service;
use tracing::{debug, warn};

use super::connection_memory::{REQUEST_BYTES, UPLOAD_BYTES};
use super::connections::{ConnectionPermit, Connections};
use super::long_urls::{LongUrls, ShortenedConnection};
use crate::auth::AuditLog;
use crate::rejection::reject;
use crate::tls::{Audience, Tls};

/// Backoff after a failed `accept`, usually from file descriptor exhaustion. Prevents a busy loop.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Interval between checks of a connection's idle timeout.
const IDLE_CHECK: Duration = Duration::from_secs(30);

/// Idle time after which an HTTP/2 keep-alive ping is sent.
const PING_AFTER: Duration = Duration::from_secs(60);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Time allowed for an evicted connection to shut down gracefully.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Time allowed for a TLS handshake, from the connection's start.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of cancelled requests from a node that wait to be accepted. A node that resumes after a pause reads
/// all requests that its peers have meanwhile sent and cancelled. At h2's default of 20, which protects the client
/// listeners from rapid reset attacks, it would close the connection and fail the other requests on it.
const NODE_PENDING_RESETS_MAX: usize = 4096;

/// Limit on the URL and the headers of an HTTP/2 request. A larger one gets status 431. With a higher limit, a URL could exceed
/// what the `http` crate can represent, and h2 would reset the stream instead.
const HTTP2_HEAD_BYTES_MAX: u32 = 64 << 10;

/// The TLS settings of a listener.
#[derive(Clone)]
pub struct ListenerTls {
    pub tls: Arc<Tls>,
    pub audience: Audience,
    /// Serves the connections that do not start a handshake.
    pub plaintext: Router,
    pub audit: AuditLog,
}

impl ListenerTls {
    /// Performs the handshake if the client starts one. Returns the connection and its routes; `None` after a failure.
    async fn negotiate(
        self,
        conn: Conn,
        client: SocketAddr,
        listener: &str,
        router: Router,
    ) -> Option<(Conn, Router)> {
        if !conn.starts_tls().await.ok()? {
            return Some((conn, self.plaintext));
        }
        let accepted = self.tls.accept(self.audience, conn).await;
        Some((
            accepted.inspect_err(|error| self.audit.handshake_failed(listener, client, error)).ok()?,
            router,
        ))
    }
}

/// Serves `router` on `address` until `stop` is cancelled. Returns the bound address and a task that ends
/// once all connections have closed.
///
/// # Errors
/// Fails if the address cannot be bound; the caller adds context.
pub async fn serve(
    env: &Env,
    address: &str,
    router: Router,
    audience: Audience,
    tls: Option<ListenerTls>,
    connections: Arc<Connections>,
    stop: CancellationToken,
) -> io::Result<(SocketAddr, tokio::task::JoinHandle<()>)> {
    let listener = env.net.bind(address).await?;
    let local = listener.local_addr()?;
    let tasks = env.tasks.clone();
    let serving = TaskTracker::new();
    let task = env.tasks.spawn(async move {
        while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
            match accepted {
                Ok((conn, client)) => {
                    let Some(place) = connections.admit() else { continue };
                    let router = router.clone();
                    let tls = tls.clone();
                    let stop = stop.clone();
                    let what = connections.what;
                    tasks.spawn(serving.track_future(async move {
                        let negotiated = match tls {
                            None => Some((conn, router)),
                            Some(tls) => tokio::select! {
                                done = timeout(HANDSHAKE_TIMEOUT, tls.negotiate(conn, client, what, router)) => done.ok().flatten(),
                                () = place.evicted() => None,
                                () = stop.cancelled() => None,
                            },
                        };
                        if let Some((conn, router)) = negotiated {
                            serve_connection(conn, client, router, audience, place, stop).await;
                        }
                    }));
                }
                Err(error) => {
                    warn!(%error, %local, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        drop(listener);
        serving.close();
        serving.wait().await;
    });
    Ok((local, task))
}

/// Serves a connection until it closes, times out or is evicted, or the node stops.
async fn serve_connection(
    conn: Conn,
    address: SocketAddr,
    router: Router,
    audience: Audience,
    place: ConnectionPermit,
    stop: CancellationToken,
) {
    let place = Arc::new(place);
    let urls = Arc::new(LongUrls::default());
    let handler = Handler { router, address, audience, place: place.clone(), urls: urls.clone() };
    if audience == Audience::Clients {
        urls.expect_request();
    }
    let builder = http_builder(audience, place.has_large_buffers());
    let conn = TokioIo::new(ShortenedConnection::new(place.watch(conn), urls));
    let service = service_fn(move |request: Request<Incoming>| handler.clone().handle(request));
    let mut serving = pin!(builder.serve_connection_with_upgrades(conn, service));
    let mut is_stopping = false;
    let mut is_needed = false;
    loop {
        tokio::select! {
            biased;
            ended = serving.as_mut() => {
                if let Err(error) = ended {
                    debug!(%error, "client connection failed");
                }
                return;
            }
            // An evicted connection closes as soon as any buffered response is written.
            () = place.evicted(), if !is_needed => {
                is_needed = true;
                serving.as_mut().graceful_shutdown();
            }
            () = tokio::time::sleep(EVICTION_TIMEOUT), if is_needed => return,
            () = stop.cancelled(), if !is_stopping => {
                is_stopping = true;
                serving.as_mut().graceful_shutdown();
            }
            () = tokio::time::sleep(IDLE_CHECK) => {
                if place.is_idle() {
                    return;
                }
            }
        }
    }
}

fn http_builder(audience: Audience, has_large_buffers: bool) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(None);
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(PING_AFTER).keep_alive_timeout(PING_TIMEOUT);
    builder.http2().max_header_list_size(HTTP2_HEAD_BYTES_MAX);
    if audience == Audience::Nodes {
        builder.http2().max_pending_accept_reset_streams(NODE_PENDING_RESETS_MAX);
    }
    if !has_large_buffers {
        let window = UPLOAD_BYTES as u32;
        builder.http2().initial_connection_window_size(window).initial_stream_window_size(window);
    }
    builder
}

/// Passes the requests of one connection to its router.
#[derive(Clone)]
struct Handler {
    router: Router,
    address: SocketAddr,
    audience: Audience,
    place: Arc<ConnectionPermit>,
    urls: Arc<LongUrls>,
}

impl Handler {
    /// The request counts as begun when this returns, before the connection is read again.
    fn handle(
        self,
        request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<Body>, Infallible>> + Send {
        let Handler { mut router, address, audience, place, urls } = self;
        let guard = place.request();
        let is_client = audience == Audience::Clients;
        let may_precede_long_url = is_client && request.version() <= Version::HTTP_11;
        // The streams of nodes are silent for long without having stalled.
        let mut request =
            request.map(|body| if is_client { place.watch_body(Body::new(body)) } else { Body::new(body) });
        request.extensions_mut().insert(address);
        let restored = urls.restore(&mut request);
        async move {
            let response = match restored {
                Ok(parameter_bytes) => {
                    let _charge = place.charge(REQUEST_BYTES + parameter_bytes);
                    router.call(request).await?
                }
                Err(error) => reject(request, StatusCode::URI_TOO_LONG, &error.to_string()).await,
            };
            // After an informational status, the connection has another protocol.
            if may_precede_long_url && !place.has_unread_body() && !response.status().is_informational() {
                urls.expect_request();
            }
            // The request stays in flight until its response is sent or dropped.
            Ok(response.map(|body| guard.until_sent(body)))
        }
    }
}
