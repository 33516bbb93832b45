//! TCP networking: real, real with redirects for fault tests, or simulated by turmoil.

#![allow(clippy::disallowed_methods, reason = "this module wraps the network")]

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::RwLock;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Idle time after which TCP keepalive probes start on an accepted connection.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// The network implementation that a node uses: real TCP or simulated.
#[derive(Clone, Copy, Debug)]
pub enum Net {
    Tcp,
    /// Real TCP, with connections to some addresses redirected to a fault test's proxies.
    Redirected(&'static Redirects),
    #[cfg(feature = "simulation")]
    Turmoil,
}

/// Maps destination addresses (`host:port`) to the fault test proxies to connect to instead.
#[derive(Debug, Default)]
pub struct Redirects {
    by_address: RwLock<BTreeMap<String, String>>,
    taken: AtomicU64,
}

impl Redirects {
    /// Creates a redirect table and leaks it, so that [`Net`] can remain `Copy`.
    pub fn leak(by_address: BTreeMap<String, String>) -> &'static Redirects {
        Box::leak(Box::new(Redirects { by_address: RwLock::new(by_address), taken: AtomicU64::new(0) }))
    }

    /// Replaces all redirects. Established connections are not affected.
    pub fn set(&self, by_address: BTreeMap<String, String>) {
        *self.by_address.write() = by_address;
    }

    /// Returns the number of connection attempts redirected so far.
    pub fn count(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    fn of(&self, addr: &str) -> Option<String> {
        let detour = self.by_address.read().get(addr).cloned();
        self.taken.fetch_add(u64::from(detour.is_some()), Ordering::Relaxed);
        detour
    }
}

/// A listening socket.
pub enum Listener {
    Tcp(tokio::net::TcpListener),
    #[cfg(feature = "simulation")]
    Turmoil(turmoil::net::TcpListener),
}

/// A real or simulated TCP connection, with or without TLS.
#[derive(Debug)]
pub enum Conn {
    Tcp(tokio::net::TcpStream),
    Tls(Box<tokio_rustls::TlsStream<Conn>>),
    #[cfg(feature = "simulation")]
    Turmoil(turmoil::net::TcpStream),
}

impl Net {
    /// Returns whether only [`Net::connect`] reaches other machines, and a library with its own sockets does not.
    pub fn is_simulated(self) -> bool {
        !matches!(self, Net::Tcp | Net::Redirected(_))
    }

    /// Listens on `addr` (`host:port`; port 0 takes a free one).
    pub async fn bind(self, addr: &str) -> io::Result<Listener> {
        match self {
            Net::Tcp | Net::Redirected(_) => Ok(Listener::Tcp(tokio::net::TcpListener::bind(addr).await?)),
            #[cfg(feature = "simulation")]
            Net::Turmoil => Ok(Listener::Turmoil(turmoil::net::TcpListener::bind(addr).await?)),
        }
    }

    /// Connects to `addr` (`host:port`) with `TCP_NODELAY` set.
    pub async fn connect(self, addr: &str) -> io::Result<Conn> {
        match self {
            Net::Tcp => connect_tcp(addr).await,
            Net::Redirected(detours) => connect_tcp(detours.of(addr).as_deref().unwrap_or(addr)).await,
            #[cfg(feature = "simulation")]
            Net::Turmoil => Ok(Conn::Turmoil(turmoil::net::TcpStream::connect(addr).await?)),
        }
    }
}

async fn connect_tcp(addr: &str) -> io::Result<Conn> {
    let stream = tokio::net::TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    Ok(Conn::Tcp(stream))
}

impl Listener {
    /// Accepts the next connection and returns it with the client's address.
    pub async fn accept(&self) -> io::Result<(Conn, SocketAddr)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                stream.set_nodelay(true)?;
                // Keepalive probes close connections whose client machine has disappeared.
                let probes =
                    TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 4).with_retries(3);
                SockRef::from(&stream).set_tcp_keepalive(&probes)?;
                Ok((Conn::Tcp(stream), peer))
            }
            #[cfg(feature = "simulation")]
            Listener::Turmoil(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((Conn::Turmoil(stream), peer))
            }
        }
    }

    /// The address that the socket listens on.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Listener::Tcp(listener) => listener.local_addr(),
            #[cfg(feature = "simulation")]
            Listener::Turmoil(listener) => listener.local_addr(),
        }
    }
}

impl AsyncRead for Conn {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Conn::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            // Many clients close without `close_notify`. HTTP detects truncation itself, and retry detection would take
            // the error for a lost response.
            Conn::Tls(stream) => Pin::new(stream).poll_read(cx, buf).map(|read| match read {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
                read => read,
            }),
            #[cfg(feature = "simulation")]
            Conn::Turmoil(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Conn {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Conn::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Conn::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
            #[cfg(feature = "simulation")]
            Conn::Turmoil(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Conn::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Conn::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            #[cfg(feature = "simulation")]
            Conn::Turmoil(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Conn::Tcp(stream) => stream.is_write_vectored(),
            Conn::Tls(stream) => stream.is_write_vectored(),
            #[cfg(feature = "simulation")]
            Conn::Turmoil(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Conn::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Conn::Tls(stream) => Pin::new(stream).poll_flush(cx),
            #[cfg(feature = "simulation")]
            Conn::Turmoil(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Conn::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            // A peer that has closed its socket responds to `close_notify` with a reset.
            Conn::Tls(stream) => Pin::new(stream).poll_shutdown(cx).map(|_| Ok(())),
            #[cfg(feature = "simulation")]
            Conn::Turmoil(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_redirect_applies_until_it_is_replaced() {
        let right = Net::Tcp.bind("127.0.0.1:0").await.unwrap();
        let proxy = Net::Tcp.bind("127.0.0.1:0").await.unwrap();
        let address = |listener: &Listener| listener.local_addr().unwrap().to_string();
        let detours = Redirects::leak(BTreeMap::from([(address(&right), address(&proxy))]));
        let net = Net::Redirected(detours);
        let _held = net.connect(&address(&right)).await.unwrap();
        proxy.accept().await.unwrap();
        assert_eq!(detours.count(), 1);
        detours.set(BTreeMap::new());
        let _held = net.connect(&address(&right)).await.unwrap();
        right.accept().await.unwrap();
        assert_eq!(detours.count(), 1);
    }
}
