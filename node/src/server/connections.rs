//! Connection limit and idle timeout for one listening socket.
//!
//! Every connection costs a file descriptor and memory, even if its client never sends anything. At the limit of
//! either, a new connection evicts one that has no request in flight, or whose uploads have stalled. Recently active
//! connections are evicted last. Otherwise, those that never sent a request go first, then the one idle for longest.
//! So neither a connection flood nor dead clients can lock out other clients.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use oteld_env::Conn;
use oteld_env::open_files::open_files_max;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::connection_memory::{CONNECTION_BYTES, Charge, ConnectionMemory, ListenerMemory, UPLOAD_BYTES};

/// Idle timeout for connections without a request in flight. Longer than typical client timeouts, so that the
/// client closes first.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// Connections active within this period are evicted last, because a request may be about to arrive.
const EVICTION_GRACE: Duration = Duration::from_secs(1);

/// If memory is exhausted, a new connection evicts up to this many, which frees enough for its upload.
const EVICTIONS_MAX: usize = (CONNECTION_BYTES + UPLOAD_BYTES).div_ceil(CONNECTION_BYTES);

/// The largest read of a connection with small buffers. hyper doubles its buffer whenever a read fills it.
const SMALL_READ_BYTES_MAX: usize = (16 << 10) - 1;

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
    memory: Arc<ListenerMemory>,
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
    /// The requests whose handlers wait for more of their bodies.
    starved: AtomicUsize,
    /// Whether the body of the latest request was not read to its end.
    has_unread_body: AtomicBool,
    /// Whether the client does not accept the bytes of a response.
    is_write_blocked: AtomicBool,
    eviction: CancellationToken,
}

impl State {
    /// Returns the position in the order of eviction, which starts with whether the connection was active recently; `None` if
    /// it must stay.
    fn eviction_rank(&self, now_ms: u64) -> Option<(bool, bool, u64)> {
        let last_byte_ms = self.last_byte_ms.load(Ordering::Relaxed);
        let is_fresh = u128::from(now_ms.saturating_sub(last_byte_ms)) < EVICTION_GRACE.as_millis();
        let in_flight = self.in_flight.load(Ordering::Relaxed);
        let is_stalled = !is_fresh && self.starved.load(Ordering::Relaxed) == in_flight;
        (in_flight == 0 || is_stalled).then(|| (is_fresh, self.is_used.load(Ordering::Relaxed), last_byte_ms))
    }
}

/// Returns the default connection limit per socket, derived from the file descriptor limit.
pub fn connections_max() -> usize {
    let share = |files: u64| (files.saturating_sub(OTHER_FILES) / SOCKETS).clamp(16, DEFAULT_MAX);
    open_files_max().map_or(DEFAULT_MAX, share) as usize
}

impl Connections {
    pub fn new(what: &'static str, max: usize, memory: Arc<ConnectionMemory>) -> Arc<Self> {
        Arc::new(Connections {
            what,
            max,
            memory: ListenerMemory::new(memory),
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

    /// Returns a permit for a new connection, evicting idle or stalled ones at the limit; `None` if all are at work.
    pub(super) fn admit(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let state = Arc::new(State::default());
        state.last_byte_ms.store(self.now_ms(), Ordering::Relaxed);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let mut open = self.open.lock();
        let lacks_memory = self.memory.is_exhausted();
        if lacks_memory || open.len() >= self.max {
            let evicted = self.evict(&mut open, if lacks_memory { EVICTIONS_MAX } else { 1 });
            self.closed.fetch_add(evicted.max(1), Ordering::Relaxed);
            self.warn_at_limit(evicted > 0);
            if evicted == 0 {
                return None;
            }
        }
        open.insert(number, state.clone());
        let large_buffers = self.memory.try_large_buffers();
        let _charge = self.memory.charge(CONNECTION_BYTES);
        Some(ConnectionPermit { connections: self.clone(), number, state, large_buffers, _charge })
    }

    /// Evicts up to `count` connections, but a recently active one only if there is no other. Returns their number.
    fn evict(&self, open: &mut BTreeMap<u64, Arc<State>>, count: usize) -> u64 {
        let now_ms = self.now_ms();
        let mut evicted = 0;
        for _ in 0..count {
            let ranks =
                open.iter().filter_map(|(number, state)| Some((state.eviction_rank(now_ms)?, *number)));
            let next = ranks.min().filter(|((is_fresh, ..), _)| !is_fresh || evicted == 0);
            let Some(state) = next.and_then(|(_, number)| open.remove(&number)) else { break };
            state.eviction.cancel();
            evicted += 1;
        }
        evicted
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
            "connection limit reached: {done}; add memory, or set `listen.connections_max` and, if necessary, \
             raise the file descriptor limit (ulimit -n)"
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
    large_buffers: Option<OwnedSemaphorePermit>,
    _charge: Charge,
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

    /// Returns whether the connection may have buffers of the HTTP library's default sizes.
    pub(super) fn has_large_buffers(&self) -> bool {
        self.large_buffers.is_some()
    }

    /// Counts `bytes` as memory of the listener until the result is dropped.
    pub(super) fn charge(&self, bytes: usize) -> Charge {
        self.connections.memory.charge(bytes)
    }

    /// Wraps the body of a new request, to charge its buffers and to notice if it stalls.
    pub(super) fn watch_body(&self, body: Body) -> Body {
        let is_empty = body.is_end_stream();
        self.state.has_unread_body.store(!is_empty, Ordering::Relaxed);
        if is_empty {
            return body;
        }
        let buffers = (!self.has_large_buffers()).then(|| self.charge(UPLOAD_BYTES));
        Body::new(Upload { body, state: self.state.clone(), is_starved: false, buffers })
    }

    pub(super) fn has_unread_body(&self) -> bool {
        self.state.has_unread_body.load(Ordering::Relaxed)
    }

    /// Waits until this connection is evicted in favour of a new one.
    pub(super) async fn evicted(&self) {
        self.state.eviction.cancelled().await;
    }

    /// Returns true if the idle timeout has passed, and no request is in flight or the client does not read its response.
    /// That response would keep its query memory.
    pub(super) fn is_idle(&self) -> bool {
        let silent_ms =
            self.connections.now_ms().saturating_sub(self.state.last_byte_ms.load(Ordering::Relaxed));
        let awaits_client = self.state.in_flight.load(Ordering::Relaxed) == 0
            || self.state.is_write_blocked.load(Ordering::Relaxed);
        awaits_client && u128::from(silent_ms) >= IDLE_MAX.as_millis()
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

/// The body of a request.
struct Upload {
    body: Body,
    state: Arc<State>,
    /// Whether it counts in [`State::starved`].
    is_starved: bool,
    buffers: Option<Charge>,
}

impl Upload {
    fn set_starved(&mut self, is_starved: bool) {
        match (std::mem::replace(&mut self.is_starved, is_starved), is_starved) {
            (false, true) => _ = self.state.starved.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.state.starved.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.set_starved(false);
    }
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        self.set_starved(frame.is_pending());
        if matches!(frame, Poll::Ready(None)) {
            self.state.has_unread_body.store(false, Ordering::Relaxed);
            drop(self.buffers.take());
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Connection wrapper that records activity, and keeps small buffers from growing.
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

    fn record_write(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.permit.state.is_write_blocked.store(written.is_pending(), Ordering::Relaxed);
        self.record_activity(written)
    }

    fn poll_small_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut small = ReadBuf::new(buf.initialize_unfilled_to(SMALL_READ_BYTES_MAX));
        ready!(Pin::new(&mut self.conn).poll_read(cx, &mut small))?;
        let length = small.filled().len();
        buf.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for TrackedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = if self.permit.has_large_buffers() || buf.remaining() <= SMALL_READ_BYTES_MAX {
            Pin::new(&mut self.conn).poll_read(cx, buf)
        } else {
            self.poll_small_read(cx, buf)
        };
        self.record_activity(read)
    }
}

impl AsyncWrite for TrackedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.conn).poll_write(cx, bytes);
        self.record_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.conn).poll_write_vectored(cx, slices);
        self.record_write(written)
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
    use futures_util::{FutureExt, stream};
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_connection_evicts_only_the_longest_idle() {
        let connections = Connections::new("tests", 3, ConnectionMemory::unlimited());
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

    #[tokio::test(start_paused = true)]
    async fn stalled_uploads_stay_within_the_memory_and_lock_out_nobody() {
        const BYTES_MAX: usize = 2 << 20;
        let memory = ConnectionMemory::new(BYTES_MAX);
        let [writes, queries] =
            ["writes", "queries"].map(|what| Connections::new(what, 1000, memory.clone()));
        let stall = |place: ConnectionPermit| {
            let mut body = place.watch_body(Body::from_stream(stream::pending::<io::Result<Bytes>>()));
            assert!(body.frame().now_or_never().is_none());
            (place.request(), body, place)
        };
        let at_work = writes.admit().unwrap();
        let _request = at_work.request();
        let stalled = Vec::from_iter((0..1000).map_while(|_| writes.admit()).map(stall));
        assert!((10..BYTES_MAX / (CONNECTION_BYTES + UPLOAD_BYTES)).contains(&stalled.len()));
        assert!(queries.admit().is_some());

        tokio::time::advance(EVICTION_GRACE).await;
        assert!(writes.admit().is_some());
        let evicted = stalled.iter().filter(|(.., place)| place.state.eviction.is_cancelled());
        assert_eq!(evicted.count(), EVICTIONS_MAX);
        assert!(!at_work.state.eviction.is_cancelled());
    }
}
