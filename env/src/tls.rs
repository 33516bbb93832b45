//! TLS on top of the connections of [`Net`](crate::Net).

use std::io;
use std::sync::Arc;

use tokio::sync::watch;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::net::Conn;

/// The first byte of a TLS connection (RFC 8446, section 5.1). No HTTP request starts with it.
const HANDSHAKE_RECORD: u8 = 22;

/// The TLS settings for connections to other nodes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PeerTls {
    /// Changes when certificates are reloaded.
    pub config: watch::Receiver<Arc<ClientConfig>>,
    /// The name in the certificate of every node.
    pub name: ServerName<'static>,
}

impl Conn {
    /// Performs the client's side of a handshake with the server `name`.
    pub async fn connect_tls(self, config: Arc<ClientConfig>, name: ServerName<'static>) -> io::Result<Conn> {
        Ok(Conn::Tls(Box::new(TlsConnector::from(config).connect(name, self).await?.into())))
    }

    /// Waits for the client's first byte, and returns whether it starts a handshake. Consumes nothing.
    pub async fn starts_tls(&self) -> io::Result<bool> {
        let mut first = [0];
        if let Conn::Tcp(stream) = self {
            stream.peek(&mut first).await?;
        }
        Ok(first == [HANDSHAKE_RECORD])
    }

    /// Performs the server's side of a handshake.
    pub async fn accept_tls(self, config: Arc<ServerConfig>) -> io::Result<Conn> {
        Ok(Conn::Tls(Box::new(TlsAcceptor::from(config).accept(self).await?.into())))
    }

    /// Returns the peer's verified certificate, if it presented one.
    pub fn peer_certificate(&self) -> Option<&CertificateDer<'static>> {
        let Conn::Tls(stream) = self else { return None };
        stream.get_ref().1.peer_certificates()?.first()
    }
}
