//! Connections to members, and Raft's RPCs over them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper_util::rt::TokioIo;
use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use oteld_env::{Dialer, Net, PeerTls};
use oteld_rpc::meta::meta_client::MetaClient;
use oteld_rpc::meta::{RaftCall, RaftRequest};
use oteld_types::MetaId;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::transport::{Channel, Endpoint, Uri};

use super::addresses::Addresses;
use super::{Types, to_msgpack};
use crate::edition::EditionChannel;
use crate::membership::{Founder, MetaNode};

/// Maximum size of a meta RPC message. It must fit the entire cluster metadata.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// HTTP/2 keep-alive interval and timeout. An unresponsive connection with a call in progress is closed after twice this time.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// Backoff before retrying an unreachable member.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Pool of lazily connected gRPC channels to meta members, one per address. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Channels {
    net: Net,
    tls: Option<PeerTls>,
    addresses: Arc<Addresses>,
    open: Arc<Mutex<BTreeMap<String, EditionChannel>>>,
}

impl Channels {
    /// Creates an empty pool. The configured `members` provide fallback addresses.
    pub(crate) fn new(net: Net, tls: Option<PeerTls>, members: &[Founder]) -> Self {
        Channels { net, tls, addresses: Arc::new(Addresses::new(members)), open: Arc::default() }
    }

    /// Returns a client for the member at `address` (`host:port`), which connects on first use.
    ///
    /// # Errors
    /// If the address is malformed.
    pub(crate) fn client(
        &self,
        address: &str,
    ) -> Result<MetaClient<EditionChannel>, tonic::transport::Error> {
        let mut open = self.open.lock();
        let channel = match open.get(address) {
            Some(channel) => channel.clone(),
            None => {
                let channel = EditionChannel::new(self.connect(address)?, address);
                open.insert(address.to_owned(), channel.clone());
                channel
            }
        };
        Ok(MetaClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    fn connect(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let dialer = Arc::new(Dialer::new(self.net, self.tls.clone(), address, CONNECT_TIMEOUT));
        let connector = tower::service_fn(move |_: Uri| {
            let dialer = dialer.clone();
            async move { dialer.dial().await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}

/// Raft RPC client for one remote member.
pub(crate) struct Link {
    channels: Channels,
    target: MetaId,
    node: MetaNode,
}

type CallResult<T, E = RaftError<MetaId>> = Result<T, RPCError<MetaId, MetaNode, E>>;

impl Link {
    async fn call<Q, T, E>(&self, call: RaftCall, request: &Q) -> CallResult<T, E>
    where
        Q: Serialize,
        T: DeserializeOwned,
        E: std::error::Error + DeserializeOwned,
    {
        let unreachable = |error: &tonic::Status| RPCError::Unreachable(Unreachable::new(error));
        let attempt = self.channels.addresses.attempt(self.target, &self.node);
        let mut client = self
            .channels
            .client(&attempt.address)
            .map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        let request = RaftRequest {
            call: call.into(),
            target: self.target.0,
            target_incarnation: Bytes::copy_from_slice(&self.node.incarnation.0.to_be_bytes()),
            packed: to_msgpack(request).into(),
        };
        let reply = client.raft(request).await.map_err(|status| unreachable(&status))?;
        attempt.succeeded();
        let result: Result<T, E> = rmp_serde::from_slice(&reply.into_inner().packed)
            .map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        result.map_err(|error| RPCError::RemoteError(RemoteError::new(self.target, error)))
    }
}

impl RaftNetworkFactory<Types> for Channels {
    type Network = Link;

    async fn new_client(&mut self, target: MetaId, node: &MetaNode) -> Link {
        Link { channels: self.clone(), target, node: node.clone() }
    }
}

// openraft puts a timeout around every call.
impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> CallResult<AppendEntriesResponse<MetaId>> {
        self.call(RaftCall::AppendEntries, &request).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> CallResult<InstallSnapshotResponse<MetaId>, RaftError<MetaId, InstallSnapshotError>> {
        self.call(RaftCall::InstallSnapshot, &request).await
    }

    async fn vote(&mut self, request: VoteRequest<MetaId>, _: RPCOption) -> CallResult<VoteResponse<MetaId>> {
        self.call(RaftCall::Vote, &request).await
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY_BACKOFF))
    }
}
