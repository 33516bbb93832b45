//! A pool of gRPC channels to other nodes, by address. Channels reconnect automatically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use oteld_env::{Dialer, Env};
use oteld_rpc::jobs::jobs_client::JobsClient;
use oteld_rpc::node::StatusRequest;
use oteld_rpc::node::copies_client::CopiesClient;
use oteld_rpc::node::node_client::NodeClient;
use oteld_rpc::ruler::ruler_client::RulerClient;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::peers::corked::Corked;
use crate::peers::distances::ZoneDistances;
use crate::peers::own_status::OwnStatus;

/// Maximum size of a message between nodes, in bytes. With default limits, a decoded request is at most half
/// this size, and its encoded batch is smaller still.
pub const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// Maximum size of a batch sent between nodes, in bytes. Leaves room for the rest of the message.
pub const BATCH_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (16 << 20);

/// The host that requests to other nodes name. HTTP/2 requires one, although the connector dials the address.
pub const PEER_HOST: &str = "oteld-node";

/// Longest wait for a node to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Silence before an HTTP/2 keepalive ping. Only connections with a call in progress ping, so unused ones cost nothing.
/// Query connections ping sooner, to detect a dead node while a user waits.
const PING_AFTER: Duration = Duration::from_secs(6);
const QUERIES_PING_AFTER: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(4);

/// Traffic class of an RPC. Each class has its own connection: a connection limits concurrent calls (about
/// 200) and unread bytes, so slow or bursty traffic would block latency-sensitive calls.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    /// The stream of replicated writes. It needs its own connection because an overloaded node stops reading
    /// it.
    Appends,
    /// WAL tailing between replicas, which read barriers wait for.
    Tailing,
    /// Snapshots and segments of shard moves, backups and restores. They fill the connection's buffers.
    Segments,
    /// Query requests from front nodes to storage nodes.
    Queries,
    /// Short RPCs: WAL position checks, status requests and shard move steps.
    Calls,
}

/// Channels to nodes. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    env: Env,
    channels: Arc<Mutex<BTreeMap<(String, Purpose), Channel>>>,
    distances: Arc<ZoneDistances>,
}

impl Peers {
    pub fn new(env: Env) -> Self {
        Peers { env, channels: Arc::default(), distances: Arc::default() }
    }

    pub fn distances(&self) -> &Arc<ZoneDistances> {
        &self.distances
    }

    /// A client for the node at `address` (`host:port`). Connects at the first call.
    pub fn client(&self, address: &str) -> NodeClient<Channel> {
        self.client_on(address, Purpose::Calls)
    }

    /// Returns a client for tailing the WAL of the node at `address`.
    pub fn tail_client(&self, address: &str) -> NodeClient<Channel> {
        self.client_on(address, Purpose::Tailing)
    }

    /// Returns a client for transferring segments to or from the node at `address`.
    pub fn segment_client(&self, address: &str) -> NodeClient<Channel> {
        self.client_on(address, Purpose::Segments)
    }

    /// Returns a client for query requests to the node at `address`.
    pub fn query_client(&self, address: &str) -> NodeClient<Channel> {
        self.client_on(address, Purpose::Queries)
    }

    /// A client for the stream of appends to the node at `address`.
    pub fn append_client(&self, address: &str) -> NodeClient<Channel> {
        self.client_on(address, Purpose::Appends)
    }

    /// Fetches the status of the node at `address`. Returns `None` if the call fails or the reply cannot be
    /// decoded.
    pub async fn status(&self, address: &str) -> Option<OwnStatus> {
        let reply = self.client(address).status(StatusRequest::default()).await.ok()?.into_inner();
        rmp_serde::from_slice(&reply.packed).ok()
    }

    /// Returns a client for the states of rule groups on the front at `address`.
    pub fn ruler_client(&self, address: &str) -> RulerClient<Channel> {
        RulerClient::new(self.channel(address, Purpose::Calls)).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Returns a client for the copy of the metadata on the node at `address`.
    pub fn copies_client(&self, address: &str) -> CopiesClient<Channel> {
        CopiesClient::new(self.channel(address, Purpose::Calls)).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Returns a client that probes the periodic jobs of the front at `address`.
    pub fn jobs_client(&self, address: &str) -> JobsClient<Channel> {
        JobsClient::new(self.channel(address, Purpose::Calls))
    }

    fn channel(&self, address: &str, purpose: Purpose) -> Channel {
        let mut channels = self.channels.lock();
        let channel = channels.entry((address.to_owned(), purpose));
        channel.or_insert_with(|| connect_lazily(&self.env, address, purpose)).clone()
    }

    fn client_on(&self, address: &str, purpose: Purpose) -> NodeClient<Channel> {
        NodeClient::new(self.channel(address, purpose))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

fn connect_lazily(env: &Env, address: &str, purpose: Purpose) -> Channel {
    let ping_after = if purpose == Purpose::Queries { QUERIES_PING_AFTER } else { PING_AFTER };
    let dialer = Arc::new(Dialer::new(env.net, env.peer_tls.clone(), address, CONNECT_TIMEOUT));
    let connector = tower::service_fn(move |_: Uri| {
        let dialer = dialer.clone();
        async move { dialer.dial().await.map(Corked::new).map(TokioIo::new) }
    });
    Endpoint::from_shared(format!("http://{PEER_HOST}"))
        .expect("the URI is valid")
        .http2_keep_alive_interval(ping_after)
        .keep_alive_timeout(PING_TIMEOUT)
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20)
        .connect_with_connector_lazy(connector)
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use oteld_env::Net;
    use oteld_rpc::node::StatusRequest;
    use tokio::net::TcpSocket;
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test]
    async fn calls_to_unresponsive_host_do_not_serialize() {
        // Fill the accept backlog, so that the kernel drops further connection attempts.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = socket.listen(1).unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let mut queued = Vec::new();
        while let Ok(connected) = timeout(Duration::from_millis(200), Net::Tcp.connect(&address)).await {
            queued.push(connected.unwrap());
        }
        let peers = Peers::new(Env::real());
        let started = Instant::now();
        let call = |_| {
            let mut client = peers.client(&address);
            async move { client.status(StatusRequest::default()).await.unwrap_err() }
        };
        let errors = join_all((0..5).map(call)).await;
        assert!(started.elapsed() < CONNECT_TIMEOUT * 2, "{:?}", started.elapsed());
        let texts = errors.iter().map(|error| format!("{error:?}"));
        texts.for_each(|text| assert!(text.contains("timed out after 2 s"), "{text}"));
    }
}
