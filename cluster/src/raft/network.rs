//! Connections to members, and Raft's RPCs over them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper_util::rt::TokioIo;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::VoteOf;
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use oteld_env::{Dialer, Net, PeerTls};
use oteld_rpc::meta::meta_client::MetaClient;
use oteld_rpc::meta::{RaftCall, RaftRequest};
use oteld_types::MetaId;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tonic::transport::{Channel, Endpoint, Uri};

use super::addresses::Addresses;
use super::format::{self, AppendRequest, AppendResponse, to_msgpack};
use super::snapshot_transfer::chunks;
use super::{Snapshot, Types};
use crate::edition::EditionChannel;
use crate::membership::{Founder, MetaNode};

/// Maximum size of a meta RPC message. It must fit the entire cluster metadata.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Maximum size of the log entries or the snapshot chunk in one Raft request. A single entry may be larger.
pub(super) const PAYLOAD_BYTES_MAX: usize = 256 << 10;
/// The slowest link on which a member catches up: 1 Mbit/s. The timeout of a request grows with its size at this rate.
const BYTES_PER_SECOND_MIN: f64 = 125e3;
/// Raft requests of this size use [`Lane::Bulk`].
const BULK_BYTES_MIN: usize = 64 << 10;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// HTTP/2 keep-alive interval and timeout. An unresponsive connection with a call in progress is closed after twice this time.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// The keep-alive timeout of [`Lane::Bulk`], whose pings can wait behind a flow control window of 1 MiB.
const BULK_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff before retrying an unreachable member.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// One of the two connections to a member. Heartbeats that waited behind a large request would make the member start an
/// election, which aborts that request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Control,
    Bulk,
}

/// Pool of lazily connected gRPC channels to meta members, one per address and lane. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Channels {
    net: Net,
    tls: Option<PeerTls>,
    addresses: Arc<Addresses>,
    open: Arc<Mutex<BTreeMap<(String, Lane), EditionChannel>>>,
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
        self.client_on(address, Lane::Control)
    }

    fn client_on(
        &self,
        address: &str,
        lane: Lane,
    ) -> Result<MetaClient<EditionChannel>, tonic::transport::Error> {
        let channel = match self.open.lock().entry((address.to_owned(), lane)) {
            Entry::Occupied(open) => open.get().clone(),
            Entry::Vacant(place) => {
                place.insert(EditionChannel::new(self.connect(address, lane)?, address)).clone()
            }
        };
        Ok(MetaClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    fn connect(&self, address: &str, lane: Lane) -> Result<Channel, tonic::transport::Error> {
        let dialer = Arc::new(Dialer::new(self.net, self.tls.clone(), address, CONNECT_TIMEOUT));
        let connector = tower::service_fn(move |_: Uri| {
            let dialer = dialer.clone();
            async move { dialer.dial().await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(if lane == Lane::Bulk { BULK_KEEP_ALIVE_TIMEOUT } else { KEEP_ALIVE });
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}

/// Raft RPC client for one remote member.
pub(crate) struct Link {
    channels: Channels,
    target: MetaId,
    node: MetaNode,
}

impl Link {
    /// Sends one request. openraft leaves its timeout to the transport, and ignores the size of the request.
    async fn call<T: DeserializeOwned>(
        &self,
        call: RaftCall,
        request: impl Serialize + Send,
        option: &RPCOption,
    ) -> Result<T, RPCError<Types>> {
        let packed = to_msgpack(&request);
        let lane = if packed.len() >= BULK_BYTES_MIN { Lane::Bulk } else { Lane::Control };
        let timeout = option.hard_ttl() + Duration::from_secs_f64(packed.len() as f64 / BYTES_PER_SECOND_MIN);
        let attempt = self.channels.addresses.attempt(self.target, &self.node);
        let mut client =
            self.channels.client_on(&attempt.address, lane).map_err(|error| Unreachable::new(&error))?;
        let request = RaftRequest {
            call: call.into(),
            target: self.target.0,
            target_incarnation: Bytes::copy_from_slice(&self.node.incarnation.0.to_be_bytes()),
            packed: packed.into(),
        };
        let reply = tokio::time::timeout(timeout, client.raft(request))
            .await
            .map_err(|elapsed| NetworkError::new(&elapsed))?
            .map_err(|status| Unreachable::new(&status))?;
        attempt.succeeded();
        // Members of 0.2.0 put their errors into the reply, in openraft's encoding.
        let result: Result<T, IgnoredAny> =
            rmp_serde::from_slice(&reply.into_inner().packed).map_err(|error| NetworkError::new(&error))?;
        Ok(result.map_err(|_| Unreachable::from_string("the member cannot serve the Raft request"))?)
    }

    /// Sends `snapshot` as the leader with `vote`. Returns the member's vote, which is greater if it rejected the leader.
    async fn send_snapshot(
        &self,
        vote: format::Vote,
        snapshot: format::Snapshot,
        option: &RPCOption,
    ) -> Result<format::Vote, RPCError<Types>> {
        for chunk in chunks(vote, snapshot) {
            let response: format::SnapshotResponse =
                self.call(RaftCall::InstallSnapshot, chunk, option).await?;
            if response.vote > vote {
                return Ok(response.vote);
            }
        }
        Ok(vote)
    }
}

impl RaftNetworkFactory<Types> for Channels {
    type Network = Link;

    async fn new_client(&mut self, target: MetaId, node: &MetaNode) -> Link {
        Link { channels: self.clone(), target, node: node.clone() }
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        match self.call(RaftCall::AppendEntries, AppendRequest::from(request), &option).await? {
            AppendResponse::Success => Ok(Ok(last)),
            AppendResponse::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote.into()))),
            AppendResponse::Conflict => match previous {
                Some(log_id) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
                None => {
                    Err(Unreachable::from_string("the member reports a conflict before the first entry")
                        .into())
                }
            },
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = format::VoteRequest::from(request);
        let response: format::VoteResponse = self.call(RaftCall::Vote, request, &option).await?;
        Ok(response.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote.into(), snapshot.into(), &option) => Ok(SnapshotResponse::new(sent?.into())),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_BACKOFF)))
    }
}
