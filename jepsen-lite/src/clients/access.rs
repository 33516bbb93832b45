//! The credentials of the clients and the driver in a cluster with TLS and tokens.

use std::io;
use std::sync::Arc;

use oteld_cluster::handle::client::MetaClient;
use oteld_env::{Conn, Net, PeerTls};

/// The default has no credentials, and connects in plaintext.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// A node's certificate, which the meta group requires.
    pub tls: Option<PeerTls>,
    pub token: Option<String>,
}

impl Access {
    /// Connects to `address` (`host:port`). `protocol` is the ALPN name of the HTTP version.
    pub(super) async fn connect(&self, net: Net, address: &str, protocol: &str) -> io::Result<Conn> {
        let connection = net.connect(address).await?;
        let Some(PeerTls { config, name }) = &self.tls else { return Ok(connection) };
        let mut config = Arc::unwrap_or_clone(config.borrow().clone());
        config.alpn_protocols = vec![protocol.into()];
        connection.connect_tls(config.into(), name.clone()).await
    }

    pub(super) fn authorize(&self, request: http::request::Builder) -> http::request::Builder {
        match &self.token {
            Some(token) => request.header(http::header::AUTHORIZATION, format!("Bearer {token}")),
            None => request,
        }
    }

    pub(super) fn meta_client(&self, net: Net) -> MetaClient {
        MetaClient::with_tls(net, self.tls.clone())
    }
}
