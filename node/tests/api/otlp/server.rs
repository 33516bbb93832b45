//! Test server: the receivers on a loopback socket, backed by an in-memory list of requests.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use oteld::write::receive::{
    ReceiveOptions, ReceiveState, cors, grpc_routes, http_router, loki_router, remote_write_router,
};
use oteld::write::{Ingest, WriteError, WriteOutcome, WriteRequest};
use oteld_columnar::model::{Rows, Signal, Tenant};
use oteld_env::Tasks;
use oteld_ingest::admit::{Admission, AdmitOptions};
use parking_lot::Mutex;

/// Fake write path that records requests, or fails with a preset error.
#[derive(Default)]
pub(crate) struct MemoryIngest {
    pub(crate) requests: Mutex<Vec<WriteRequest>>,
    pub(crate) error: Mutex<Option<WriteError>>,
}

#[async_trait]
impl Ingest for MemoryIngest {
    fn floor(&self, _: &Tenant, _: Signal) -> u64 {
        0
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteOutcome, WriteError> {
        if let Some(error) = self.error.lock().clone() {
            return Err(error);
        }
        // Reset the arrival times and the age, which differ between runs.
        let mut rows = request.rows.materialize().unwrap();
        if let Rows::Logs(rows) = &mut rows {
            rows.iter_mut().for_each(|row| row.record.arrival_unix_nano = 0);
        }
        self.requests.lock().push(WriteRequest { age: Duration::ZERO, rows: rows.into(), ..request });
        Ok(WriteOutcome::default())
    }
}

pub(crate) struct Server {
    pub(crate) ingest: Arc<MemoryIngest>,
    pub(crate) state: ReceiveState,
    addr: SocketAddr,
}

impl Server {
    pub(crate) async fn start() -> Server {
        Server::with(AdmitOptions::default()).await
    }

    /// Serves HTTP and gRPC on one port, until the test's runtime ends.
    pub(crate) async fn with(options: AdmitOptions) -> Server {
        Server::with_cors(options, &[]).await
    }

    /// Like [`Server::with`], with CORS enabled for `origins`.
    #[allow(clippy::disallowed_methods, reason = "tests use real sockets")]
    pub(crate) async fn with_cors(options: AdmitOptions, origins: &[&str]) -> Server {
        let ingest = Arc::new(MemoryIngest::default());
        let mut state = ReceiveState::new(Tasks::threads(), ingest.clone(), Admission::new(options));
        state.options = ReceiveOptions { body_timeout: Duration::from_secs(2) };
        state.origins = origins.iter().map(ToString::to_string).collect();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let router = cors(&state.origins)
            .into_iter()
            .fold(http_router(state.clone()), axum::Router::route_layer)
            .merge(loki_router(state.clone()))
            .merge(grpc_routes(state.clone()));
        let router = oteld::tenancy::with_context(router.merge(remote_write_router(state.clone())));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Server { ingest, state, addr }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// A request to `/v1/{signal}` with a protobuf body.
    pub(crate) fn post(&self, signal: Signal, body: Vec<u8>) -> reqwest::RequestBuilder {
        self.post_as(signal, "application/x-protobuf", body)
    }

    pub(crate) fn post_as(
        &self,
        signal: Signal,
        content_type: &str,
        body: Vec<u8>,
    ) -> reqwest::RequestBuilder {
        reqwest::Client::new()
            .post(format!("{}/v1/{}", self.url(), signal.name()))
            .header("content-type", content_type)
            .body(body)
    }

    /// Asserts that exactly one request was written, then removes and returns it.
    pub(crate) fn only(&self) -> WriteRequest {
        let mut requests = self.ingest.requests.lock();
        assert_eq!(requests.len(), 1);
        requests.remove(0)
    }
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

pub(crate) fn deflate(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

pub(crate) fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 3).unwrap()
}
