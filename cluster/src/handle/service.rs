//! The gRPC service of the meta group. A node without a running member serves it too, responding "not
//! leader".

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use oteld_rpc::meta::meta_server::Meta;
use oteld_rpc::meta::{
    HeartbeatReply, HeartbeatRequest, JoinReply, JoinRequest, NotLeader, PrepareRecoveryReply,
    PrepareRecoveryRequest, ProbeReply, ProbeRequest, ProposeReply, ProposeRequest, RaftReply, RaftRequest,
    ReadReply, ReadRequest, RecoverReply, RecoverRequest, StatusReply, StatusRequest, WatchReply,
    WatchRequest, join_reply, propose_reply, read_reply,
};
use oteld_types::Incarnation;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::bootstrap::parse_incarnation;
use super::reset::MemberReset;
use super::{Inner, lead, status};
use crate::command::{Command, Rejected};
use crate::handle::patch::PatchCache;
use crate::handle::status::member_message;
use crate::raft::{CallError, Member, Metrics, MetricsReceiver, ReadError, WatchReceiver, WriteError};
use crate::state::ClusterState;

/// Number of metadata updates buffered for a slow watcher.
const WATCH_QUEUE: usize = 2;
/// Time without a leader after which a Raft member closes its metadata watch streams, so that subscribers try
/// another member.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

/// Serves the meta group's RPCs. Made by [`MetaHandle::service`](super::MetaHandle::service).
pub struct MetaService {
    pub(super) inner: Arc<Inner>,
}

impl MetaService {
    fn member(&self) -> Result<Arc<Member>, NotLeader> {
        self.inner.member().ok_or_else(NotLeader::default)
    }

    /// Rejects a request from a node of another cluster, which indicates a misconfigured address
    /// (PROTOCOL, E1).
    fn check_cluster(&self, sender: &Bytes) -> Result<(), Status> {
        let own = self.inner.cluster_bytes();
        if sender.is_empty() || own.is_empty() || *sender == own {
            return Ok(());
        }
        Err(Status::failed_precondition("metadata RPC rejected: the calling node belongs to another cluster"))
    }

    /// Returns the reason why `command` must not enter the Raft log, if any.
    async fn check_proposal(&self, command: &Command) -> Option<Rejected> {
        let supported = self.inner.state.borrow().check_features(command);
        match supported {
            Ok(()) => self.inner.check_registration(command).await,
            Err(rejected) => Some(rejected),
        }
    }

    fn not_leader(&self) -> NotLeader {
        let leader = self.inner.member().and_then(|member| member.other_leader());
        NotLeader { leader_address: leader.map(|node| node.address).unwrap_or_default() }
    }
}

pub(super) fn incarnation_bytes(incarnation: Incarnation) -> Bytes {
    Bytes::copy_from_slice(&incarnation.0.to_be_bytes())
}

#[tonic::async_trait]
impl Meta for MetaService {
    async fn raft(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let request = request.into_inner();
        let member = self.inner.member().ok_or_else(|| {
            Status::unavailable("cannot serve the RPC: this node runs no metadata Raft member")
        })?;
        let target = parse_incarnation(&request.target_incarnation);
        if request.target != member.id.0 || target != *self.inner.incarnation.lock() {
            return Err(Status::failed_precondition(format!(
                "misdirected Raft RPC: this node is not metadata Raft member {}",
                request.target
            )));
        }
        match member.call(request.call(), &request.packed).await {
            Ok(packed) => Ok(Response::new(RaftReply { packed: packed.into() })),
            Err(error @ (CallError::Malformed(_) | CallError::NoSuchCall)) => {
                Err(Status::invalid_argument(error.to_string()))
            }
            Err(error @ (CallError::Snapshot(_) | CallError::Stopped(_))) => {
                Err(Status::unavailable(error.to_string()))
            }
        }
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeReply>, Status> {
        let called_back = self.inner.call_back(&request.into_inner().call_back).await;
        // Empty if this node is not a meta member.
        let incarnation = self.inner.incarnation.lock().map(incarnation_bytes).unwrap_or_default();
        let members = self.inner.member().map(|member| member.members()).unwrap_or_default();
        let members =
            members.into_iter().map(|(id, (node, voter))| member_message(id, node, voter)).collect();
        let name = self.inner.my.name.clone();
        let process = self.inner.process;
        let used = self.inner.used.load(Ordering::Acquire) || self.inner.state.borrow().cluster.is_some();
        Ok(Response::new(ProbeReply { name, incarnation, members, used, process, called_back }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let JoinRequest { name, address, incarnation, cluster } = request.into_inner();
        self.check_cluster(&cluster)?;
        let incarnation = parse_incarnation(&incarnation).ok_or_else(|| {
            Status::invalid_argument("invalid Raft join request: `incarnation` must be 16 bytes long")
        })?;
        let timeout = self.inner.options.timing.propose;
        let outcome = match self.member() {
            Err(not_leader) => join_reply::Outcome::NotLeader(not_leader),
            Ok(member)
                if member.is_leader()
                    && let Some(why) = self.inner.name_conflict(&name, &address).await =>
            {
                join_reply::Outcome::Unknown(why)
            }
            Ok(member) => match lead::admit(&member, name, address, incarnation, timeout).await {
                Ok(id) => join_reply::Outcome::Id(id.0),
                Err(WriteError::NotLeader) => join_reply::Outcome::NotLeader(self.not_leader()),
                Err(WriteError::Unknown(why)) => join_reply::Outcome::Unknown(why),
            },
        };
        Ok(Response::new(JoinReply { outcome: Some(outcome) }))
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster)?;
        let command: Command = rmp_serde::from_slice(&request.packed).map_err(|error| {
            Status::invalid_argument(format!("cannot decode the metadata command: {error}"))
        })?;
        let pack = |packed: Result<Vec<u8>, rmp_serde::encode::Error>| {
            packed.map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
        };
        let mut log_index = 0;
        let outcome = match self.member() {
            Err(not_leader) => propose_reply::Outcome::NotLeader(not_leader),
            Ok(member)
                if member.is_leader()
                    && let Some(rejected) = self.check_proposal(&command).await =>
            {
                propose_reply::Outcome::Rejected(pack(rmp_serde::to_vec_named(&rejected))?)
            }
            Ok(member) => match member.write(command, self.inner.options.timing.propose).await {
                Ok(written) => {
                    log_index = written.index;
                    match written.answer {
                        Ok(applied) => {
                            propose_reply::Outcome::Applied(pack(rmp_serde::to_vec_named(&applied))?)
                        }
                        Err(rejected) => {
                            propose_reply::Outcome::Rejected(pack(rmp_serde::to_vec_named(&rejected))?)
                        }
                    }
                }
                Err(WriteError::NotLeader) => propose_reply::Outcome::NotLeader(self.not_leader()),
                Err(WriteError::Unknown(why)) => propose_reply::Outcome::Unknown(why),
            },
        };
        Ok(Response::new(ProposeReply { outcome: Some(outcome), log_index }))
    }

    async fn read(&self, _: Request<ReadRequest>) -> Result<Response<ReadReply>, Status> {
        let mut log_index = 0;
        let outcome = match self.member() {
            Err(not_leader) => read_reply::Outcome::NotLeader(not_leader),
            Ok(member) => match member.read(self.inner.options.timing.propose).await {
                Ok(applied) => {
                    log_index = applied.index;
                    read_reply::Outcome::State(applied.state.encode().into())
                }
                Err(ReadError::NotLeader) => read_reply::Outcome::NotLeader(self.not_leader()),
                Err(ReadError::Unavailable(why)) => read_reply::Outcome::Unavailable(why),
            },
        };
        Ok(Response::new(ReadReply { outcome: Some(outcome), log_index }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchReply, Status>> + Send>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let member = self.inner.member().ok_or_else(|| {
            Status::unavailable("cannot serve the RPC: this node runs no metadata Raft member")
        })?;
        let (sender, receiver) = mpsc::channel(WATCH_QUEUE);
        let mut is_leaving = self.inner.is_leaving.subscribe();
        let states = send_states(self.inner.patches.clone(), member, request.into_inner(), sender);
        self.inner.env.tasks.spawn(async move {
            tokio::select! {
                () = states => {}
                _ = is_leaving.wait_for(|is_leaving| *is_leaving) => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatReply>, Status> {
        let HeartbeatRequest { name, time_unix_nano, heard_index, leader_address, cluster, replica } =
            request.into_inner();
        self.check_cluster(&cluster)?;
        let leads = self.inner.member().is_some_and(|member| member.is_leader());
        let other_leads = !leader_address.is_empty();
        if (leads || other_leads) && !cluster.is_empty() && self.inner.is_superseded(heard_index) {
            tracing::warn!(node = name, "a recovered meta group has superseded this member's; joining it");
            self.inner.request_reset(MemberReset::Rejoin);
        } else if leads && !other_leads {
            self.inner.record_heartbeat(name, &replica, time_unix_nano);
            return Ok(Response::new(HeartbeatReply { not_leader: None }));
        }
        if other_leads && heard_index > self.inner.state.borrow().changed_at {
            *self.inner.leader.lock() = Some(leader_address);
        }
        Ok(Response::new(HeartbeatReply { not_leader: Some(self.not_leader()) }))
    }

    async fn prepare_recovery(
        &self,
        request: Request<PrepareRecoveryRequest>,
    ) -> Result<Response<PrepareRecoveryReply>, Status> {
        let PrepareRecoveryRequest { generation, cluster } = request.into_inner();
        self.check_cluster(&cluster)?;
        self.inner.prepare_recovery(generation).await?;
        Ok(Response::new(PrepareRecoveryReply {}))
    }

    async fn recover(&self, request: Request<RecoverRequest>) -> Result<Response<RecoverReply>, Status> {
        let RecoverRequest { state, cluster } = request.into_inner();
        self.check_cluster(&cluster)?;
        let state = ClusterState::decode(&state).map_err(|error| {
            Status::invalid_argument(format!("cannot decode the cluster metadata: {error}"))
        })?;
        self.inner.recover(state).await?;
        Ok(Response::new(RecoverReply {}))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        Ok(Response::new(status::message(&self.inner)))
    }
}

/// Streams metadata updates to a watcher until it disconnects, or the member stops or stays without a leader.
async fn send_states(
    encoded: Arc<PatchCache>,
    member: Arc<Member>,
    request: WatchRequest,
    sender: mpsc::Sender<Result<WatchReply, Status>>,
) {
    let WatchRequest { mut after } = request;
    let mut last: Option<Arc<ClusterState>> = None;
    let mut states = member.watch();
    let mut metrics = member.metrics();
    drop(member);
    loop {
        let state = states.borrow_and_update().clone();
        if state.changed_at > after {
            after = state.changed_at;
            let reply = match &last {
                Some(last) => WatchReply { state: encoded.between(last, &state), is_patch: true },
                None => WatchReply { state: state.encode().into(), is_patch: false },
            };
            if sender.send(Ok(reply)).await.is_err() {
                return;
            }
            last = Some(state);
        }
        tokio::select! {
            biased;
            () = sender.closed() => return,
            changed = states.changed() => if changed.is_err() { return },
            () = lost_group(&mut metrics) => return,
        }
    }
}

async fn lost_group(metrics: &mut MetricsReceiver) {
    loop {
        let led = |metrics: &Metrics| metrics.current_leader.is_some();
        if metrics.wait_until(|metrics| !led(metrics)).await.is_err() {
            return;
        }
        match tokio::time::timeout(LEADERLESS_MAX, metrics.wait_until(led)).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}
