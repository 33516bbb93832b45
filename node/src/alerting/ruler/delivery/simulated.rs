//! Carries the requests of reqwest and the sessions of lettre over a simulated network, on which they cannot connect by
//! themselves. It has no TLS, proxies or real addresses.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::extension::ClientId;
use oteld_env::{Conn, Env};
use reqwest::{Body, Request, Response};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::transport::DeliveryError;

pub(super) async fn execute(env: &Env, request: Request) -> Result<Response, DeliveryError> {
    let connection = env.net.connect(request.url().authority()).await.map_err(DeliveryError::of)?;
    let (mut sender, driver) =
        hyper::client::conn::http1::handshake(TokioIo::new(connection)).await.map_err(DeliveryError::of)?;
    // It ends when the sender and the response are dropped.
    env.tasks.spawn(driver);
    let request = http::Request::<Body>::try_from(request).map_err(DeliveryError::of)?;
    let response = sender.send_request(request).await.map_err(DeliveryError::of)?;
    Ok(response.map(Body::wrap).into())
}

/// Connects to the mail server at `address` (`host:port`).
pub(super) async fn session(
    env: &Env,
    address: &str,
    name: &ClientId,
) -> Result<AsyncSmtpConnection, DeliveryError> {
    let connection = env.net.connect(address).await.map_err(DeliveryError::of)?;
    AsyncSmtpConnection::connect_with_transport(Box::new(MailStream(connection)), name)
        .await
        .map_err(DeliveryError::of)
}

#[derive(Debug)]
struct MailStream(Conn);

impl AsyncTokioStream for MailStream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl AsyncRead for MailStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for MailStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
