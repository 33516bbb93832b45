//! Connection limit and idle timeout for one listening socket.
//!
//! Every connection costs a file descriptor and memory, even if its client never sends anything. At the
//! limit, a new connection evicts one that has no request in flight. Recently active connections are evicted
//! last. Otherwise, those that never sent a request go first, then the one idle for longest. So neither a
//! connection flood nor dead clients can lock out other clients.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use oteld_env::Conn;
use oteld_env::open_files::open_files_max;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Idle timeout for connections without a request in flight. Longer than typical client timeouts, so that the
/// client closes first.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// Connections active within this period are evicted last, because a request may be about to arrive.
const EVICTION_GRACE: Duration = Duration::from_secs(1);

/// Minimum interval between warnings about the connection limit.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Default connection limit per socket, unless the file descriptor limit requires a lower one.
const DEFAULT_MAX: u64 = 8192;

/// File descriptors reserved for files and outgoing connections.
const OTHER_FILES: u64 = 96;

/// Approximate number of listening sockets that share the process's file descriptor limit. Sized for
/// `oteld dev`, which has three client ports plus one port per node.
const SOCKETS: u64 = 8;

/// Tracks and limits the open connections of one listening socket.
pub struct Connections {
    /// The socket's purpose, for messages and metrics.
    pub what: &'static str,
    pub max: usize,
    begun: Instant,
    next: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<State>>>,
    /// Number of connections evicted or rejected because of the connection limit.
    closed: AtomicU64,
    last_warning: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct State {
    /// Time of the last read or write, in milliseconds since the listener started.
    last_byte_ms: AtomicU64,
    /// True once the connection has received a request.
    is_used: AtomicBool,
    in_flight: AtomicUsize,
    eviction: CancellationToken,
}

/// Returns the default connection limit per socket, derived from the file descriptor limit.
pub fn connections_max() -> usize {
    let share = |files: u64| (files.saturating_sub(OTHER_FILES) / SOCKETS).clamp(16, DEFAULT_MAX);
    open_files_max().map_or(DEFAULT_MAX, share) as usize
}

impl Connections {
    pub fn new(what: &'static str, max: usize) -> Arc<Self> {
        Arc::new(Connections {
            what,
            max,
            begun: Instant::now(),
            next: AtomicU64::new(0),
            open: Mutex::default(),
            closed: AtomicU64::new(0),
            last_warning: Mutex::default(),
        })
    }

    /// Returns the number of open connections.
    pub fn open(&self) -> u64 {
        self.open.lock().len() as u64
    }

    /// Returns the number of connections evicted or rejected because of the connection limit.
    pub fn closed(&self) -> u64 {
        self.closed.load(Ordering::Relaxed)
    }

    /// Returns true if the connection limit was reached recently.
    pub(super) fn is_full(&self) -> bool {
        self.last_warning.lock().is_some_and(|logged| logged.elapsed() < WARN_INTERVAL * 2)
    }

    /// Returns a permit for a new connection, evicting an idle one at the limit; `None` if all have requests
    /// in flight.
    pub(super) fn admit(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let state = Arc::new(State::default());
        state.last_byte_ms.store(self.now_ms(), Ordering::Relaxed);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let mut open = self.open.lock();
        if open.len() >= self.max {
            self.closed.fetch_add(1, Ordering::Relaxed);
            let idle = open.iter().filter(|(_, state)| state.in_flight.load(Ordering::Relaxed) == 0);
            let now_ms = self.now_ms();
            let least_used = idle.min_by_key(|(_, state)| {
                let last_byte_ms = state.last_byte_ms.load(Ordering::Relaxed);
                let is_fresh = u128::from(now_ms.saturating_sub(last_byte_ms)) < EVICTION_GRACE.as_millis();
                (is_fresh, state.is_used.load(Ordering::Relaxed), last_byte_ms)
            });
            let freed = least_used.map(|(number, _)| *number).and_then(|number| open.remove(&number));
            self.warn_at_limit(freed.is_some());
            freed?.eviction.cancel();
        }
        open.insert(number, state.clone());
        Some(ConnectionPermit { connections: self.clone(), number, state })
    }

    fn warn_at_limit(&self, has_room: bool) {
        let mut logged = self.last_warning.lock();
        if logged.is_some_and(|logged| logged.elapsed() < WARN_INTERVAL) {
            return;
        }
        *logged = Some(Instant::now());
        let done = if has_room { "closing idle connections" } else { "rejecting new connections" };
        warn!(
            socket = self.what,
            max = self.max,
            "connection limit reached: {done}; raise `listen.connections_max` and, if necessary, the file \
             descriptor limit (ulimit -n)"
        );
    }

    fn now_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }
}

/// Counts one connection against the socket's limit until dropped.
pub(super) struct ConnectionPermit {
    connections: Arc<Connections>,
    number: u64,
    state: Arc<State>,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.connections.open.lock().remove(&self.number);
    }
}

impl ConnectionPermit {
    /// Marks a request as in flight until the returned guard is dropped.
    pub(super) fn request(&self) -> RequestGuard {
        self.state.is_used.store(true, Ordering::Relaxed);
        self.state.in_flight.fetch_add(1, Ordering::Relaxed);
        RequestGuard(self.state.clone())
    }

    /// Waits until this connection is evicted in favour of a new one.
    pub(super) async fn evicted(&self) {
        self.state.eviction.cancelled().await;
    }

    /// Returns true if no request is in flight and the idle timeout has passed.
    pub(super) fn is_idle(&self) -> bool {
        let silent_ms =
            self.connections.now_ms().saturating_sub(self.state.last_byte_ms.load(Ordering::Relaxed));
        self.state.in_flight.load(Ordering::Relaxed) == 0 && u128::from(silent_ms) >= IDLE_MAX.as_millis()
    }

    /// Wraps `conn` to record its activity.
    pub(super) fn watch(self: &Arc<Self>, conn: Conn) -> TrackedConnection {
        TrackedConnection { conn, permit: self.clone() }
    }
}

/// Guard that counts a request as in flight on its connection.
pub(super) struct RequestGuard(Arc<State>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RequestGuard {
    /// Attaches this guard to the response body, so that the request stays in flight until the body is
    /// dropped.
    pub(super) fn until_sent(self, body: Body) -> Body {
        Body::new(GuardedBody { body, _in_flight: self })
    }
}

struct GuardedBody {
    body: Body,
    _in_flight: RequestGuard,
}

impl HttpBody for GuardedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Connection wrapper that records activity.
pub(super) struct TrackedConnection {
    conn: Conn,
    permit: Arc<ConnectionPermit>,
}

impl TrackedConnection {
    fn record_activity<T>(&self, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Ok(_)) = &done {
            self.permit.state.last_byte_ms.store(self.permit.connections.now_ms(), Ordering::Relaxed);
        }
        done
    }
}

impl AsyncRead for TrackedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.conn).poll_read(cx, buf);
        self.record_activity(read)
    }
}

impl AsyncWrite for TrackedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.conn).poll_write(cx, bytes);
        self.record_activity(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.conn).poll_write_vectored(cx, slices);
        self.record_activity(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.conn.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_connection_evicts_only_the_longest_idle() {
        let connections = Connections::new("tests", 3);
        let [at_work, used, silent] = [(); 3].map(|()| connections.admit().unwrap());
        let request = at_work.request();
        drop(used.request());
        tokio::time::advance(Duration::from_secs(1)).await;
        let next = connections.admit().unwrap();
        let is_needed = |place: &ConnectionPermit| place.state.eviction.is_cancelled();
        assert!(is_needed(&silent) && !is_needed(&used), "it never sent anything");
        drop((silent, next.request()));
        let last = connections.admit().unwrap();
        assert!(is_needed(&used) && !is_needed(&next), "it was silent for longer");
        let requests = [next.request(), last.request()];
        assert!(connections.admit().is_none(), "all are at work");
        drop((used, requests, request));
        assert_eq!((connections.open(), connections.closed()), (3, 3));
        tokio::time::advance(IDLE_MAX).await;
        assert!(last.is_idle());
        let _request = last.request();
        assert!(!last.is_idle());
    }
}
