//! [`MetaHandle`], through which a node watches and changes the cluster metadata. Every node has one, with or
//! without the meta role.

mod reset;
mod leader_rpc;
mod bootstrap;
mod call_back;
pub mod client;
mod compatibility;
mod directory;
mod expire;
mod follow;
mod lag;
mod lead;
mod options;
mod patch;
mod registration;
mod retain;
mod service;
mod status;
mod duplicate_name;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use oteld_env::Env;
use oteld_rpc::meta::meta_server::MetaServer;
use oteld_rpc::meta::{ProposeRequest, ReadRequest};
use oteld_types::{Incarnation, NodeId};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::command::{Applied, Command, Rejected};
use crate::raft::{AppliedState, Channels, MESSAGE_BYTES_MAX, Member, ReadError, WriteError, is_disk_full};
use crate::state::ClusterState;
use directory::Directory;
use leader_rpc::LeaderRpcError;
use patch::PatchCache;
use reset::{MemberReset, PreparedRecovery};

pub use crate::edition::EditionServer;
pub use crate::membership::Founder;
pub use compatibility::{Incompatibility, check_compatibility};
pub use directory::DirectoryError;
pub use options::{MetaLog, MetaOptions, MyNode, Timing};
pub use patch::{Patch, patch};
pub use registration::Registration;
pub use reset::RecoveryError;
pub use service::MetaService;
pub use status::{MemberStatus, Status};

/// Timeout for Raft's tasks to release the log after the member is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Failure to apply a proposed metadata command.
#[derive(Debug, Error)]
pub enum ProposeError {
    /// The state machine rejected the command; the metadata is unchanged.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// No leader was found before the timeout; the command had no effect.
    #[error("no leader of the metadata Raft group was found: {0}")]
    NoLeader(String),
    /// The outcome is unknown: the command may have been applied, or may be later. Retrying is safe for
    /// compare-and-set commands and for commands that carry a shard move id.
    #[error("the metadata update's outcome is unknown: {0}")]
    Unknown(String),
}

/// A linearizable metadata read failed, usually because no leader was confirmed before the timeout.
#[derive(Debug, Error)]
#[error("cannot read the cluster metadata: {0}")]
pub struct ReadStateError(String);

/// A node's interface for reading and changing the cluster metadata. Cheap to clone; dropping the last clone
/// aborts the background tasks.
#[derive(Clone)]
pub struct MetaHandle {
    inner: Arc<Inner>,
    tasks: Arc<BackgroundTasks>,
}

struct Inner {
    env: Env,
    my: MyNode,
    options: MetaOptions,
    dir: PathBuf,
    channels: Channels,
    /// Local copy of the cluster metadata, published to watchers.
    state: watch::Sender<Arc<ClusterState>>,
    /// See [`MetaHandle::saved_index`].
    saved_index: AtomicU64,
    /// The id under which this node last registered; `None` before its first registration.
    node_id: watch::Sender<Option<NodeId>>,
    registration: watch::Sender<Registration>,
    /// Random id of the local Raft data directory; `None` without the meta role or before the directory is
    /// opened.
    incarnation: Mutex<Option<Incarnation>>,
    /// Whether this member was ever assigned a Raft id, which proves that a group already exists.
    used: AtomicBool,
    /// The local Raft member, if it is running.
    member: watch::Sender<Option<Arc<Member>>>,
    /// The local member's data directory, if it is open.
    directory: Mutex<Option<Directory>>,
    /// The error that stopped the local member; `None` while it is running or bootstrapping.
    stopped: watch::Sender<Option<String>>,
    /// A requested reset of the local member's Raft state; cleared once it is carried out.
    pending_reset: watch::Sender<Option<MemberReset>>,
    /// Locked while this node forces a new Raft group.
    prepared_recovery: tokio::sync::Mutex<Option<PreparedRecovery>>,
    /// Address at which the leader was last found.
    leader: Mutex<Option<String>>,
    /// Latest heartbeat from each node, by node name. Only meaningful on the leader.
    heartbeats: Mutex<BTreeMap<String, Heartbeat>>,
    /// Only meaningful on the leader.
    log_growth: Mutex<lag::LogGrowth>,
    /// The reason why deletion of expired data is paused, if it is. Only meaningful on the Raft leader.
    retention_waits: Mutex<Option<String>>,
    /// Cache of the last incremental metadata update sent to subscribed nodes.
    patches: Arc<PatchCache>,
    /// Random nonzero id of this process, used to detect duplicate node names.
    process: u64,
    /// Set to true when the node starts shutting down.
    is_leaving: watch::Sender<bool>,
}

/// The last heartbeat that the leader got from a node.
struct Heartbeat {
    at: Instant,
    /// The node's wall-clock time when it sent the heartbeat, in Unix nanoseconds.
    time_unix_nano: u64,
}

struct BackgroundTasks(Mutex<Vec<JoinHandle<()>>>);

impl Drop for BackgroundTasks {
    fn drop(&mut self) {
        for task in self.0.lock().drain(..) {
            task.abort();
        }
    }
}

impl MetaHandle {
    /// Opens the metadata in `dir`, which must not be shared, and starts the background tasks. A node with
    /// the meta role forms, resumes or joins the Raft group; other nodes only watch it. Call
    /// [`check_compatibility`] first.
    ///
    /// Does not wait for the group: the initial state is the saved copy, if any. The caller must serve
    /// [`MetaHandle::service`] at `my.address` so that other nodes can reach this one.
    ///
    /// # Errors
    /// If the Raft directory is locked or inaccessible. A corrupt one is quarantined, and the member joins again
    /// under a new id.
    pub fn open(
        env: Env,
        dir: &Path,
        my: MyNode,
        options: MetaOptions,
    ) -> BoxFuture<'_, Result<Self, DirectoryError>> {
        // An `async fn` is compiled in the crate that awaits it, which would instantiate all of openraft there again.
        Box::pin(Self::open_unboxed(env, dir, my, options))
    }

    async fn open_unboxed(
        env: Env,
        dir: &Path,
        my: MyNode,
        options: MetaOptions,
    ) -> Result<Self, DirectoryError> {
        let opened = if my.roles.meta { Some(open_directory(&env, dir, &options.log).await) } else { None };
        // A full disk delays only the meta member. The node still starts, so that it can serve reads.
        let opened = match opened {
            Some(Err(error)) if !is_disk_full(&error) => return Err(error),
            opened => opened,
        };
        let disk = env.disk.clone();
        let path = dir.to_owned();
        let load = move || {
            disk.create_dir_all(&path)?;
            disk.remove_interrupted(&path)?;
            std::io::Result::Ok((follow::load(&*disk, &path), registration::load_node_id(&*disk, &path)))
        };
        let (saved, node_id) = env.tasks.blocking(load).await?;
        let inner = Arc::new(Inner {
            channels: Channels::new(env.net, env.peer_tls.clone(), &options.members),
            my,
            options,
            dir: dir.to_owned(),
            saved_index: AtomicU64::new(saved.as_ref().map_or(0, |state| state.changed_at)),
            state: watch::Sender::new(Arc::new(saved.unwrap_or_default())),
            node_id: watch::Sender::new(node_id),
            registration: watch::Sender::new(Registration::Pending),
            incarnation: Mutex::new(None),
            used: AtomicBool::new(false),
            member: watch::Sender::new(None),
            directory: Mutex::new(None),
            stopped: watch::Sender::new(None),
            pending_reset: watch::Sender::new(None),
            prepared_recovery: tokio::sync::Mutex::default(),
            leader: Mutex::new(None),
            heartbeats: Mutex::new(BTreeMap::new()),
            log_growth: Mutex::default(),
            retention_waits: Mutex::new(None),
            patches: Arc::default(),
            process: env.random.next_u64().max(1),
            is_leaving: watch::Sender::new(false),
            env,
        });
        let spawner = inner.env.tasks.clone();
        let mut tasks = vec![
            spawner.spawn(follow::save(inner.clone())),
            spawner.spawn(follow::follow(inner.clone())),
            spawner.spawn(registration::run(inner.clone())),
            spawner.spawn(follow::heartbeat(inner.clone())),
        ];
        if let Some(opened) = opened {
            if let Ok(directory) = &opened {
                inner.publish_identity(directory);
            }
            tasks.push(spawner.spawn(bootstrap::run(inner.clone(), opened)));
            tasks.push(spawner.spawn(lead::run(inner.clone())));
            tasks.push(spawner.spawn(status::log_leader_changes(inner.clone())));
        }
        Ok(MetaHandle { inner, tasks: Arc::new(BackgroundTasks(Mutex::new(tasks))) })
    }

    /// Returns this node's gRPC service for Raft and metadata RPCs.
    pub fn service(&self) -> EditionServer<MetaServer<MetaService>> {
        let server = MetaServer::new(MetaService { inner: self.inner.clone() })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        EditionServer::new(server)
    }

    /// Commits a command through the current leader and returns its effect.
    pub async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.inner.propose(command).await
    }

    /// Performs a linearizable read of the cluster metadata.
    pub async fn read(&self) -> Result<Arc<ClusterState>, ReadStateError> {
        self.inner.read().await
    }

    /// Subscribes to the local copy of the cluster metadata. The copy never reverts to an older version, and
    /// stays available while the metadata Raft group is down.
    pub fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.inner.state.subscribe()
    }

    /// Returns the local copy of the metadata, which may be stale.
    pub fn state(&self) -> Arc<ClusterState> {
        self.inner.state.borrow().clone()
    }

    /// Replaces the local copy of the metadata by another node's, if that is newer.
    pub fn adopt(&self, state: ClusterState) {
        // A member of a replaced group must rejoin first, or it could announce itself as the leader of the new one.
        if !self.inner.is_superseded(state.changed_at) {
            self.inner.publish(Arc::new(state));
        }
    }

    /// Returns the log index of the last copy of the metadata that this node saved, or that its disk refused.
    pub fn saved_index(&self) -> u64 {
        self.inner.saved_index.load(Ordering::Acquire)
    }

    /// Subscribes to the state of this node's registration.
    pub fn registration(&self) -> watch::Receiver<Registration> {
        self.inner.registration.subscribe()
    }

    /// Waits until this node has registered for the first time, then returns its id.
    pub async fn node_id(&self) -> NodeId {
        let mut ids = self.inner.node_id.subscribe();
        let id = ids.wait_for(Option::is_some).await.ok().and_then(|id| *id);
        id.expect("the handle owns the sender")
    }

    /// Returns the names of the nodes that respond to this node but cannot reach it, for example because they
    /// have cached its previous IP address.
    pub async fn peers_without_route(&self) -> Vec<String> {
        self.inner.peers_without_route().await
    }

    /// Returns whether this node believes that it is the meta leader.
    pub fn is_leader(&self) -> bool {
        self.inner.member().is_some_and(|member| member.is_leader())
    }

    /// Subscribes to the error that stopped the local meta member (`None` if it has not stopped). After a
    /// full disk the member resumes automatically; other errors require a node restart.
    pub fn stopped(&self) -> watch::Receiver<Option<String>> {
        self.inner.stopped.subscribe()
    }

    /// Recovers from a permanent loss of the meta quorum: the node at `address` forces a new single-member
    /// Raft group from `state` (see [`ClusterState::recovered`]). Surviving members join it once they
    /// discover it.
    ///
    /// The recovery is first announced to `survivors`, the addresses of all reachable nodes. Of two concurrent
    /// recoveries that can reach each other's node, only one succeeds.
    ///
    /// # Errors
    /// Fails if recovery is refused or times out.
    pub async fn recover_at(
        &self,
        address: &str,
        state: &ClusterState,
        survivors: &[String],
    ) -> Result<(), RecoveryError> {
        reset::recover_at(&self.inner, address, state, survivors).await
    }

    /// Fetches the meta group's status from the leader, or else from any member. `None` if no member
    /// responds.
    pub async fn status(&self) -> Option<Status> {
        status::fetch(&self.inner).await
    }

    /// Returns the local member's view of the meta group, or `None` if no member runs on this node.
    pub fn own_status(&self) -> Option<Status> {
        let own = status::message(&self.inner);
        (own.member != 0).then(|| own.into())
    }

    /// Prepares for shutdown by closing the metadata watch streams that this node serves, which would
    /// otherwise delay it. Subscribers reconnect to another Raft member.
    pub fn leave(&self) {
        self.inner.is_leaving.send_replace(true);
    }

    /// Removes this node from the cluster if it is a stateless front. Call it after [`MetaHandle::leave`], when
    /// the node has finished its requests.
    pub async fn deregister(&self) {
        self.inner.deregister().await;
    }

    /// Stops the background tasks and the local member, and unlocks the directory.
    pub async fn close(self) {
        let tasks: Vec<JoinHandle<()>> = self.tasks.0.lock().drain(..).collect();
        for task in tasks {
            task.abort();
            let _ended = task.await;
        }
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.inner.stop_member()).await;
    }
}

/// Opens the member's directory, retrying for up to `CLOSE_TIMEOUT` while it is still locked.
async fn open_directory(env: &Env, dir: &Path, log: &MetaLog) -> Result<Directory, DirectoryError> {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    loop {
        let opened = env.clone();
        let dir = dir.to_owned();
        let log = log.clone();
        match env.tasks.blocking(move || Directory::open(&opened, &dir, &log)).await {
            Err(DirectoryError::InUse(_)) if Instant::now() < deadline => {
                tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            }
            opened => return opened,
        }
    }
}

impl Inner {
    fn member(&self) -> Option<Arc<Member>> {
        self.member.borrow().clone()
    }

    /// Caches the Raft directory's random id, and whether a member id was assigned, for responses to other
    /// nodes' bootstrap probes.
    fn publish_identity(&self, directory: &Directory) {
        *self.incarnation.lock() = Some(directory.incarnation);
        self.used.fetch_or(directory.was_given_id, Ordering::AcqRel);
    }

    /// Stops the local member and unlocks its directory once all Raft tasks have released the log.
    async fn stop_member(&self) {
        if let Some(member) = self.member.send_replace(None) {
            member.stop().await;
        }
        let Some(Directory { log, lock, .. }) = self.directory.lock().take() else { return };
        let users = Arc::downgrade(&log);
        drop(log);
        while users.strong_count() > 0 {
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
        drop(lock);
    }

    /// Returns the cluster id in wire format, or empty bytes if it is not known yet.
    fn cluster_bytes(&self) -> Bytes {
        let cluster = self.state.borrow().cluster;
        cluster.map(|id| Bytes::copy_from_slice(&id.0.to_be_bytes())).unwrap_or_default()
    }

    /// Returns the id of this node's store in wire format, or empty bytes if it has none.
    fn replica_bytes(&self) -> Bytes {
        self.my.replica.map(|id| Bytes::copy_from_slice(&id.0.to_be_bytes())).unwrap_or_default()
    }

    /// Ignores a node until it has registered its store. Otherwise the heartbeat of a wiped node would reactivate the
    /// store that it lost, and shards without a quorum would appear to have one.
    fn record_heartbeat(&self, name: String, replica: &[u8], time_unix_nano: u64) {
        let is_registered = self.state.borrow().node_by_name(&name).is_some_and(|(_, node)| {
            replica.is_empty() || node.replica.is_some_and(|id| id.0.to_be_bytes() == replica)
        });
        if is_registered {
            self.heartbeats.lock().insert(name, Heartbeat { at: Instant::now(), time_unix_nano });
        }
    }

    async fn read(&self) -> Result<Arc<ClusterState>, ReadStateError> {
        let timeout = self.options.timing.propose;
        if let Some(member) = self.member() {
            match member.read(timeout).await {
                Ok(applied) => return Ok(applied.state),
                Err(ReadError::NotLeader) => {}
                Err(ReadError::Unavailable(why)) => {
                    tracing::debug!(why, "the local metadata read failed; trying other members")
                }
            }
        }
        let ask = self.call_leader(timeout, true, |mut client| async move {
            leader_rpc::read(client.read(ReadRequest {}).await?.into_inner())
        });
        let AppliedState { state, .. } = ask.await.map_err(|error| ReadStateError(error.to_string()))?;
        let known = self.state.borrow().cluster;
        if known.is_some() && known != state.cluster {
            return Err(ReadStateError("the metadata Raft members belong to another cluster".to_owned()));
        }
        self.publish(state.clone());
        Ok(state)
    }

    async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.state.borrow().check_features(&command)?;
        let timeout = self.options.timing.propose;
        if let Some(member) = self.member() {
            match member.write(command.clone(), timeout).await {
                Ok(written) => {
                    self.publish(member.watch().borrow().clone());
                    return Ok(written.answer?);
                }
                Err(WriteError::NotLeader) => {}
                Err(WriteError::Unknown(why)) => return Err(ProposeError::Unknown(why)),
            }
        }
        let packed = rmp_serde::to_vec_named(&command).expect("serializing a command cannot fail");
        let packed = Bytes::from(packed);
        let ask = self.call_leader(timeout, false, |mut client| {
            let request = ProposeRequest { packed: packed.clone(), cluster: self.cluster_bytes() };
            async move { leader_rpc::decode_propose_reply(client.propose(request).await?.into_inner()) }
        });
        match ask.await {
            Ok(written) => Ok(written.answer?),
            Err(LeaderRpcError::NoLeader(why)) => Err(ProposeError::NoLeader(why)),
            Err(LeaderRpcError::Unknown(why)) => Err(ProposeError::Unknown(why)),
        }
    }
}

#[cfg(test)]
mod simulation_tests;
#[cfg(test)]
mod tests;
