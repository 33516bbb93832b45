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
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use oteld_env::{Conn, Env};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::Service;
use tracing::{debug, warn};

use super::connections::{ConnectionPermit, Connections};
use crate::auth::AuditLog;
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
    let started = place.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        let mut router = router.clone();
        let guard = started.request();
        request.extensions_mut().insert(address);
        async move {
            let response: Response<Body> = router.call(request).await?;
            // The request stays in flight until its response is sent or dropped.
            Ok::<_, Infallible>(response.map(|body| guard.until_sent(body)))
        }
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(None);
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(PING_AFTER).keep_alive_timeout(PING_TIMEOUT);
    if audience == Audience::Nodes {
        builder.http2().max_pending_accept_reset_streams(NODE_PENDING_RESETS_MAX);
    }
    let mut serving = pin!(builder.serve_connection_with_upgrades(TokioIo::new(place.watch(conn)), service));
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
