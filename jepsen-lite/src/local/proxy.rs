//! TCP proxy that applies each link's route and fault rule to the bytes flowing in that direction.
//!
//! On a connection from A to B, A's bytes use link A to B and B's bytes use link B to A. The kernel accepts
//! connections before the proxy sees them, so a partitioned connection stays open but silent, and a refused
//! one is reset immediately.

#![allow(clippy::disallowed_methods, reason = "test harness code that runs outside the nodes")]

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::link::{LinkState, Rule};
use super::network::{Route, Transit, sleep_exactly_until};

/// Lifetime of a connection on a link with the `reset` rule.
pub(super) const RESET_AFTER: Duration = Duration::from_millis(300);

/// Size of the proxy's read buffer.
const CHUNK_BYTES: usize = 16 << 10;
/// Maximum chunks buffered per direction before the sender sees backpressure.
const CHUNKS_MAX: usize = 64;
/// Maximum bytes a partition discards per connection. The sender then blocks, as if its packets were not
/// acknowledged.
const SWALLOWED_BYTES_MAX: usize = 256 << 10;
/// Timeout for the proxy's TCP connection attempt to the target node. A paused node does not trigger it, as
/// the kernel still accepts its connections.
const DIAL_WAIT: Duration = Duration::from_secs(5);

/// The route that one proxy serves: the target node's address and the fault state of each direction.
pub(super) struct Path {
    pub(super) target: SocketAddr,
    /// Link from the dialing node to the target.
    pub(super) forth: Arc<LinkState>,
    /// Link from the target to the dialing node.
    pub(super) back: Arc<LinkState>,
}

/// Accepts and proxies connections until canceled.
pub(super) async fn serve(listener: TcpListener, path: Path) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(carry(stream, path.target, path.forth.clone(), path.back.clone()));
                }
                // Accept errors, such as too many open files, are transient.
                Err(_) => sleep(Duration::from_millis(10)).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Error for a connection that ended without a clean shutdown.
struct Broken;

impl From<io::Error> for Broken {
    fn from(_: io::Error) -> Self {
        Broken
    }
}

async fn carry(mut near: TcpStream, target: SocketAddr, forth: Arc<LinkState>, back: Arc<LinkState>) {
    let Some(mut far) = dial(target, &forth, &back).await else {
        reset(&near);
        return;
    };
    // Nagle's algorithm would add unscheduled delays.
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let started = Instant::now();
    let (near_read, near_write) = near.split();
    let (far_read, far_write) = far.split();
    let there = pump(near_read, far_write, &forth, started);
    let and_back = pump(far_read, near_write, &back, started);
    if tokio::try_join!(there, and_back).is_err() {
        reset(&near);
        reset(&far);
    }
}

/// Connects to `target` once the link rules allow it. Returns `None` if the client connection must be reset.
async fn dial(target: SocketAddr, forth: &LinkState, back: &LinkState) -> Option<TcpStream> {
    let mut there = forth.rules();
    let mut and_back = back.rules();
    loop {
        let forth_rule = *there.borrow_and_update();
        let back_rule = *and_back.borrow_and_update();
        if forth_rule.refuse {
            forth.count_reset();
            return None;
        }
        if forth_rule.cut || back_rule.cut {
            if forth_rule.cut {
                forth.count_held_back(1)
            } else {
                back.count_held_back(1)
            }
            there.wait_for(|rule| !rule.cut).await.ok()?;
            and_back.wait_for(|rule| !rule.cut).await.ok()?;
            return None;
        }
        if !forth_rule.hold && !back_rule.hold {
            sleep(Duration::from_millis(forth_rule.delay_ms + back_rule.delay_ms)).await;
            return tokio::time::timeout(DIAL_WAIT, TcpStream::connect(target)).await.ok()?.ok();
        }
        tokio::select! {
            changed = there.changed() => changed.ok()?,
            changed = and_back.changed() => changed.ok()?,
        }
    }
}

/// Makes closing the socket send RST instead of FIN.
fn reset(stream: &TcpStream) {
    let _ = stream.set_zero_linger();
}

struct Chunk {
    bytes: Bytes,
    /// When the chunk reaches the other end if no fault delays it.
    arrival: Instant,
    /// Whether this chunk has been added to the link's delayed-bytes counter. A buffered chunk is added
    /// before delivery, because the counter is read as soon as the fault ends.
    is_counted: bool,
}

/// Forwards bytes from one socket to another until EOF.
async fn pump(from: ReadHalf<'_>, to: WriteHalf<'_>, link: &LinkState, begun: Instant) -> Result<(), Broken> {
    let (send, receive) = mpsc::channel(CHUNKS_MAX);
    let writer = Writer { to, link, rules: link.rules(), begun, swallowed: 0, held_until: None };
    tokio::try_join!(read(from, &link.route, send), writer.run(receive))?;
    Ok(())
}

/// Reads chunks from the socket into `send` until EOF. A read error goes through the same queue as data, so
/// that the other endpoint does not learn of it during a partition.
async fn read(
    mut from: ReadHalf<'_>,
    route: &Route,
    send: mpsc::Sender<Result<Chunk, Broken>>,
) -> Result<(), Broken> {
    let mut buffer = BytesMut::new();
    let mut last_departure = Instant::now();
    loop {
        sleep_exactly_until(last_departure).await?;
        buffer.reserve(CHUNK_BYTES);
        let chunk = match from.read_buf(&mut buffer).await {
            Ok(0) => return Ok(()),
            Ok(bytes) => {
                let Transit { departure, arrival } = route.send(bytes, Instant::now());
                last_departure = departure;
                Ok(Chunk { bytes: buffer.split().freeze(), arrival, is_counted: false })
            }
            Err(_) => Err(Broken),
        };
        let failed = chunk.is_err();
        send.send(chunk).await.map_err(|_| Broken)?;
        if failed {
            return Ok(());
        }
    }
}

struct Writer<'a> {
    to: WriteHalf<'a>,
    link: &'a LinkState,
    rules: watch::Receiver<Rule>,
    begun: Instant,
    /// Bytes discarded by a partition.
    swallowed: usize,
    /// When the link last stopped buffering traffic.
    held_until: Option<Instant>,
}

impl Writer<'_> {
    async fn run(mut self, mut chunks: mpsc::Receiver<Result<Chunk, Broken>>) -> Result<(), Broken> {
        // Holds at most one chunk, received from the channel but not yet deliverable.
        let mut next: VecDeque<Chunk> = VecDeque::new();
        let mut ended = false;
        let mut failed = false;
        let mut was_cut = false;
        loop {
            let rule = *self.rules.borrow_and_update();
            if rule.refuse || (rule.reset && self.begun.elapsed() >= RESET_AFTER) {
                self.link.count_reset();
                return Err(Broken);
            }
            if rule.hold
                && let Some(chunk) = next.front_mut().filter(|chunk| !chunk.is_counted)
            {
                self.link.count_delayed(chunk.bytes.len());
                chunk.is_counted = true;
            }
            if was_cut && !rule.cut {
                return Err(Broken);
            }
            if rule.cut {
                was_cut = true;
                for chunk in next.drain(..) {
                    self.swallowed += chunk.bytes.len();
                    self.link.count_held_back(chunk.bytes.len());
                }
            } else if !rule.hold
                && let Some(chunk) = next.pop_front()
            {
                self.deliver(chunk, rule, &mut next).await?;
                continue;
            } else if !rule.hold && ended {
                if failed {
                    return Err(Broken);
                }
                self.to.shutdown().await?;
                return Ok(());
            }
            let may_take = !ended && next.is_empty() && self.swallowed < SWALLOWED_BYTES_MAX;
            let dies = self.begun + RESET_AFTER;
            tokio::select! {
                changed = self.rules.changed() => {
                    changed.map_err(|_| Broken)?;
                    if rule.hold && !self.rules.borrow().hold {
                        self.held_until = Some(Instant::now());
                    }
                }
                chunk = chunks.recv(), if may_take => match chunk {
                    Some(Ok(chunk)) => next.push_back(chunk),
                    Some(Err(Broken)) => (ended, failed) = (true, true),
                    None => ended = true,
                },
                () = sleep_until(dies), if rule.reset => {}
            }
        }
    }

    /// Writes a chunk to the socket with the delay and rate limit of `rule`. If the link's rule changes
    /// meanwhile, pushes the unsent bytes onto the queue `back`.
    async fn deliver(&mut self, chunk: Chunk, rule: Rule, back: &mut VecDeque<Chunk>) -> Result<(), Broken> {
        let due = chunk.arrival + Duration::from_millis(rule.delay_ms);
        if Instant::now() < due {
            tokio::select! {
                slept = sleep_exactly_until(due) => slept?,
                changed = self.rules.changed() => {
                    changed.map_err(|_| Broken)?;
                    back.push_front(chunk);
                    return Ok(());
                }
            }
        }
        let is_late = rule.delay_ms > 0
            || rule.bytes_per_second.is_some()
            || self.held_until.is_some_and(|until| chunk.arrival < until);
        let late = is_late && !chunk.is_counted;
        let mut bytes = chunk.bytes.clone();
        while !bytes.is_empty() {
            let Some(rate) = rule.bytes_per_second else {
                self.to.write_all(&bytes).await?;
                self.link.count_passed(bytes.len(), late);
                return Ok(());
            };
            // A tenth of a second's worth at a time.
            let part = bytes.split_to(bytes.len().min((rate / 10).max(1) as usize));
            self.to.write_all(&part).await?;
            self.link.count_passed(part.len(), late);
            let takes = Duration::from_secs_f64(part.len() as f64 / rate.max(1) as f64);
            tokio::select! {
                () = sleep(takes) => {}
                changed = self.rules.changed() => {
                    changed.map_err(|_| Broken)?;
                    if !bytes.is_empty() {
                        back.push_front(Chunk { bytes, ..chunk });
                    }
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
