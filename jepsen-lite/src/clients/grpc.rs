//! Minimal gRPC client for the real or the simulated network. A generated client would re-encode the message,
//! but a retry must send identical bytes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo};
use oteld_env::Env;
use tokio::time::timeout;

use super::Access;
use super::exchange::{CONNECT_TIMEOUT, HttpResponse, RequestError, time_out};
use crate::workload::item::Signal;

/// Size of the gRPC message prefix: compression flag and length.
const HEADER_BYTES: usize = 5;

type Sender = SendRequest<Full<Bytes>>;

/// A single-threaded gRPC client with one connection per address. Clones share the connections.
#[derive(Clone)]
pub(super) struct GrpcClient {
    env: Env,
    access: Access,
    connections: Rc<RefCell<BTreeMap<String, Sender>>>,
}

/// Path of OTLP's method for a signal.
fn method(signal: Signal) -> &'static str {
    match signal {
        Signal::Metrics => "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
        Signal::Logs => "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
        Signal::Traces => "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
    }
}

impl GrpcClient {
    pub(super) fn new(env: Env, access: Access) -> Self {
        GrpcClient { env, access, connections: Rc::default() }
    }

    /// Sends an OTLP export to `address` (`host:port`). The gRPC status is mapped to its OTLP/HTTP
    /// equivalent.
    ///
    /// # Errors
    /// Fails if the connection fails, no response arrives within `wait`, or `is_lost` returns true for it.
    pub(super) async fn export(
        &self,
        address: &str,
        signal: Signal,
        metadata: &[(&str, String)],
        message: Bytes,
        wait: Duration,
        is_lost: &dyn Fn() -> bool,
    ) -> Result<HttpResponse, RequestError> {
        let mut sender = self.connection(address).await?;
        let mut framed = BytesMut::with_capacity(HEADER_BYTES + message.len());
        framed.put_u8(0);
        framed.put_u32(message.len() as u32);
        framed.put_slice(&message);
        let mut request = Request::post(format!("http://{address}{}", method(signal)))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        for (name, value) in metadata {
            request = request.header(*name, value);
        }
        let request = self.access.authorize(request).body(Full::new(framed.freeze()));
        let request = request.map_err(RequestError::not_sent)?;
        let call = async {
            let response = sender.send_request(request).await?;
            let (head, body) = response.into_parts();
            let body = body.collect().await?;
            // A trailers-only error response has its status in the headers.
            let trailers = body.trailers().cloned().unwrap_or(head.headers);
            Ok::<_, hyper::Error>(answer(&trailers, body.to_bytes()))
        };
        let called = timeout(wait, call).await.map_err(|_| RequestError::lost("request timed out"));
        let response = called.and_then(|called| called.map_err(RequestError::lost)).inspect_err(|_| {
            // In-flight calls keep this connection; later calls open a new one.
            self.connections.borrow_mut().remove(address);
        })?;
        if is_lost() { Err(time_out(wait).await) } else { Ok(response) }
    }

    async fn connection(&self, address: &str) -> Result<Sender, RequestError> {
        if let Some(sender) = self.connections.borrow().get(address).filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        let connect = async {
            let connection =
                self.access.connect(self.env.net, address, "h2").await.map_err(RequestError::not_sent)?;
            let io = TokioIo::new(connection);
            let shaken = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await;
            let (sender, driver) = shaken.map_err(RequestError::not_sent)?;
            // Ends when all senders are dropped or the server closes.
            self.env.tasks.spawn(async move {
                let _ = driver.await;
            });
            Ok(sender)
        };
        let connected = timeout(CONNECT_TIMEOUT, connect).await;
        let sender =
            connected.unwrap_or_else(|_| Err(RequestError::not_sent("connection attempt timed out")))?;
        self.connections.borrow_mut().insert(address.to_owned(), sender.clone());
        Ok(sender)
    }
}

fn answer(trailers: &HeaderMap, body: Bytes) -> HttpResponse {
    let text = |name: &str| trailers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    // Map to the equivalent OTLP/HTTP status.
    let status = match text("grpc-status") {
        "0" => 200,
        "3" => 400,
        "6" => 409,
        "8" => 413,
        "14" => 503,
        _ => 500,
    };
    let body = match status {
        200 => body.slice(HEADER_BYTES.min(body.len())..),
        _ => Bytes::from(format!("grpc-status {}: {}", text("grpc-status"), text("grpc-message"))),
    };
    HttpResponse { status, retry_after: None, body }
}
