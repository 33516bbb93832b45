//! The handle by which the other parts of a node watch and change the metadata. Every node has one, with or without
//! the meta role.

mod anew;
mod ask;
mod bootstrap;
pub mod client;
mod directory;
mod follow;
mod lead;
mod options;
mod patch;
mod retain;
mod service;
mod status;
mod twin;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use oteld_env::Env;
use oteld_ids::{Incarnation, NodeId};
use oteld_proto::meta::meta_server::MetaServer;
use oteld_proto::meta::{ProposeRequest, ReadRequest};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::command::{Applied, Command, Rejected};
use crate::raft::{AppliedState, Channels, MESSAGE_BYTES_MAX, Member, ReadError, WriteError, found_no_space};
use crate::state::ClusterState;
use anew::Anew;
use ask::AskError;
use directory::Directory;
use patch::Patches;

pub use crate::membership::Founder;
pub use directory::DirectoryError;
pub use options::{MetaLog, MetaOptions, MyNode, Timing};
pub use patch::patch;
pub use service::MetaService;
pub use status::{MemberStatus, Status};

/// Longest wait until Raft's tasks let go of a closed member's log.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_PAUSE: Duration = Duration::from_millis(5);

/// The error of a command that was refused or has no answer.
#[derive(Debug, Error)]
pub enum ProposeError {
    /// The state refuses it; nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The command had no effect.
    #[error("no leader of the meta group was found: {0}")]
    NoLeader(String),
    /// The command may be applied, now or later. Those with move ids or expectations can be repeated.
    #[error("the command's outcome is unknown: {0}")]
    Unknown(String),
}

/// A linearizable read that found no confirmed leader in time.
#[derive(Debug, Error)]
#[error("the metadata cannot be read: {0}")]
pub struct ReadStateError(String);

/// A node's door to the metadata. Cheap to clone; the last one that is dropped ends its tasks.
#[derive(Clone)]
pub struct MetaHandle {
    inner: Arc<Inner>,
    tasks: Arc<Running>,
}

struct Inner {
    env: Env,
    my: MyNode,
    options: MetaOptions,
    dir: PathBuf,
    channels: Channels,
    /// The watched copy.
    state: watch::Sender<Arc<ClusterState>>,
    /// This node's id, once it is registered as it is.
    node_id: watch::Sender<Option<NodeId>>,
    /// The incarnation of the member's directory; `None` without the meta role, and before the directory could be
    /// opened.
    incarnation: Mutex<Option<Incarnation>>,
    /// True when the member was given an id, so that there is a group, whatever this process has found out about it.
    used: AtomicBool,
    /// The running member.
    member: watch::Sender<Option<Arc<Member>>>,
    /// The member's open directory.
    directory: Mutex<Option<Directory>>,
    /// The reason why the member does not run; `None` where it does, or is still finding its group.
    stopped: watch::Sender<Option<String>>,
    /// The order to begin anew, until the member does.
    anew: watch::Sender<Option<Anew>>,
    /// Address at which the leader was last found.
    leader: Mutex<Option<String>>,
    /// The last heartbeat from each node, by name; meaningless where this member does not lead.
    heartbeats: Mutex<BTreeMap<String, Heartbeat>>,
    /// The reason why the leader lets retention wait; meaningless where this member does not lead.
    retention_waits: Mutex<Option<String>>,
    /// What watchers of this member were sent last.
    patches: Arc<Patches>,
    /// A random number of this process.
    process: u64,
    /// True once the node stops.
    is_leaving: watch::Sender<bool>,
}

/// The last heartbeat that the leader got from a node.
struct Heartbeat {
    at: Instant,
    /// The time on the node's clock.
    time_unix_nano: u64,
}

struct Running(Mutex<Vec<JoinHandle<()>>>);

impl Drop for Running {
    fn drop(&mut self) {
        for task in self.0.lock().drain(..) {
            task.abort();
        }
    }
}

impl MetaHandle {
    /// Opens the metadata in `dir`, which belongs to it alone, and takes part in the group in the background:
    /// with the meta role as a member (forming, starting in or joining the group), else as a watcher. Returns at
    /// once; the saved copy, if there is one, is the first state. Mount [`MetaHandle::service`] at
    /// `my.address`, or nobody finds this node.
    ///
    /// # Errors
    /// When the directory of a member cannot be used. A damaged one is set aside, and the member joins again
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
        let opened = match my.roles.meta {
            true => Some(open_directory(&env, dir, &options.log).await),
            false => None,
        };
        // Without space the member has to wait, and not the node, which can still be read from.
        let opened = match opened {
            Some(Err(error)) if !found_no_space(&error) => return Err(error),
            opened => opened,
        };
        let (disk, path) = (env.disk.clone(), dir.to_owned());
        let load = move || {
            disk.create_dir_all(&path)?;
            disk.remove_interrupted(&path)?;
            std::io::Result::Ok(follow::load(&*disk, &path))
        };
        let saved = env.tasks.blocking(load).await?;
        let inner = Arc::new(Inner {
            channels: Channels::new(env.net, &options.members),
            my,
            options,
            dir: dir.to_owned(),
            state: watch::Sender::new(Arc::new(saved.unwrap_or_default())),
            node_id: watch::Sender::new(None),
            incarnation: Mutex::new(None),
            used: AtomicBool::new(false),
            member: watch::Sender::new(None),
            directory: Mutex::new(None),
            stopped: watch::Sender::new(None),
            anew: watch::Sender::new(None),
            leader: Mutex::new(None),
            heartbeats: Mutex::new(BTreeMap::new()),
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
            spawner.spawn(follow::register(inner.clone())),
            spawner.spawn(follow::heartbeat(inner.clone())),
        ];
        if let Some(opened) = opened {
            if let Ok(directory) = &opened {
                inner.show(directory);
            }
            tasks.push(spawner.spawn(bootstrap::run(inner.clone(), opened)));
            tasks.push(spawner.spawn(lead::run(inner.clone())));
            tasks.push(spawner.spawn(status::say_leader(inner.clone())));
        }
        Ok(MetaHandle { inner, tasks: Arc::new(Running(Mutex::new(tasks))) })
    }

    /// The gRPC service that others reach this node's part of the group by.
    pub fn service(&self) -> MetaServer<MetaService> {
        MetaServer::new(MetaService { inner: self.inner.clone() })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Commits a command, through whoever leads.
    pub async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.inner.propose(command).await
    }

    /// The state, not older than this call.
    pub async fn read(&self) -> Result<Arc<ClusterState>, ReadStateError> {
        let inner = &self.inner;
        let timeout = inner.options.timing.propose;
        if let Some(member) = inner.member() {
            match member.read(timeout).await {
                Ok(applied) => return Ok(applied.state),
                Err(ReadError::NotLeader) => {}
                Err(ReadError::Unavailable(why)) => tracing::debug!(why, "reads elsewhere"),
            }
        }
        let ask = inner.ask_leader(timeout, true, |mut client| async move {
            ask::read(client.read(ReadRequest {}).await?.into_inner())
        });
        let AppliedState { state, .. } = ask.await.map_err(|error| ReadStateError(error.to_string()))?;
        let known = inner.state.borrow().cluster;
        if known.is_some() && known != state.cluster {
            return Err(ReadStateError("the members belong to another cluster".to_owned()));
        }
        inner.publish(state.clone());
        Ok(state)
    }

    /// The last known state and every later one. It never goes back, and is there without the group.
    pub fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.inner.state.subscribe()
    }

    /// The last known state.
    pub fn state(&self) -> Arc<ClusterState> {
        self.inner.state.borrow().clone()
    }

    /// This node's id; waits until the group has registered it as it is.
    pub async fn node_id(&self) -> NodeId {
        let mut ids = self.inner.node_id.subscribe();
        let id = ids.wait_for(Option::is_some).await.ok().and_then(|id| *id);
        id.expect("the sender lives in this handle")
    }

    /// True when this node leads the group, as far as it knows.
    pub fn leads(&self) -> bool {
        self.inner.member().is_some_and(|member| member.leads())
    }

    /// The reason why the member of this process stopped; `None` while it does its part. One whose disk was full goes
    /// on by itself, others when the node is started again.
    pub fn stopped(&self) -> watch::Receiver<Option<String>> {
        self.inner.stopped.subscribe()
    }

    /// Has the node at `address` begin a group with `state` and itself alone, see [`ClusterState::recovered`]. For a group that
    /// has lost its majority for good. Members that were only away join the new group when they hear of it.
    ///
    /// # Errors
    /// Why it does not, in words for an operator.
    pub async fn recover_at(&self, address: &str, state: &ClusterState) -> Result<(), String> {
        anew::recover_at(&self.inner, address, state).await
    }

    /// The group as the leader sees it, or as any member does; `None` where none answers.
    pub async fn status(&self) -> Option<Status> {
        status::ask(&self.inner).await
    }

    /// The group as the member of this process knows it; `None` where there is none.
    pub fn own_status(&self) -> Option<Status> {
        let own = status::message(&self.inner);
        (own.member != 0).then(|| own.into())
    }

    /// Sends watchers to another member. Their streams would hold the connections of a node that stops.
    pub fn leave(&self) {
        self.inner.is_leaving.send_replace(true);
    }

    /// Ends this node's part in the group and lets go of its directory.
    pub async fn close(self) {
        let tasks: Vec<JoinHandle<()>> = self.tasks.0.lock().drain(..).collect();
        for task in tasks {
            task.abort();
            let _ended = task.await;
        }
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.inner.stop_member()).await;
    }
}

/// The member's directory. Waits a little for whoever is just closing it.
async fn open_directory(env: &Env, dir: &Path, log: &MetaLog) -> Result<Directory, DirectoryError> {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    loop {
        let (opened, dir, log) = (env.clone(), dir.to_owned(), log.clone());
        match env.tasks.blocking(move || Directory::open(&opened, &dir, &log)).await {
            Err(DirectoryError::InUse(_)) if Instant::now() < deadline => {
                tokio::time::sleep(CLOSE_PAUSE).await;
            }
            opened => return opened,
        }
    }
}

impl Inner {
    fn member(&self) -> Option<Arc<Member>> {
        self.member.borrow().clone()
    }

    /// Makes the directory's incarnation, and whether it was given an id, known to those who probe this node.
    fn show(&self, directory: &Directory) {
        *self.incarnation.lock() = Some(directory.incarnation);
        self.used.fetch_or(directory.was_given_id, Ordering::AcqRel);
    }

    /// Ends the member and closes its directory, once none of Raft's tasks reads or writes there any more.
    async fn stop_member(&self) {
        if let Some(member) = self.member.send_replace(None) {
            member.stop().await;
        }
        let Some(Directory { log, lock, .. }) = self.directory.lock().take() else { return };
        let users = Arc::downgrade(&log);
        drop(log);
        while users.strong_count() > 0 {
            tokio::time::sleep(CLOSE_PAUSE).await;
        }
        drop(lock);
    }

    /// The cluster's id as messages carry it; empty while this node does not know one.
    fn cluster_bytes(&self) -> Bytes {
        let cluster = self.state.borrow().cluster;
        cluster.map(|id| Bytes::copy_from_slice(&id.0.to_be_bytes())).unwrap_or_default()
    }

    fn heard_from(&self, name: String, time_unix_nano: u64) {
        if self.state.borrow().node_by_name(&name).is_some() {
            self.heartbeats.lock().insert(name, Heartbeat { at: Instant::now(), time_unix_nano });
        }
    }

    async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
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
        let packed = rmp_serde::to_vec_named(&command).expect("a command always packs into memory");
        let packed = Bytes::from(packed);
        let ask = self.ask_leader(timeout, false, |mut client| {
            let request = ProposeRequest { packed: packed.clone(), cluster: self.cluster_bytes() };
            async move { ask::proposed(client.propose(request).await?.into_inner()) }
        });
        match ask.await {
            Ok(written) => Ok(written.answer?),
            Err(AskError::NoLeader(why)) => Err(ProposeError::NoLeader(why)),
            Err(AskError::Unknown(why)) => Err(ProposeError::Unknown(why)),
        }
    }
}

#[cfg(test)]
mod simulation_tests;
#[cfg(test)]
mod tests;
