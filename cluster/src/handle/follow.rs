//! Maintains the node's local copy of the cluster metadata and persists it, so that the node can start while
//! the meta group is unavailable. Also sends the node's heartbeats.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use oteld_env::Disk;
use oteld_rpc::meta::{HeartbeatRequest, WatchRequest};
use tokio::sync::watch;
use tonic::Status;

use super::Inner;
use super::leader_rpc::Reply;
use super::patch::Patch;
use super::reset;
use crate::checked_file;
use crate::state::ClusterState;

const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const HEARTBEAT: Duration = Duration::from_secs(1);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the path of the saved copy of the metadata.
pub(super) fn saved_path(dir: &Path) -> PathBuf {
    dir.join("state")
}

/// Loads the saved copy of the metadata, or `None` if it is missing or unreadable. Does blocking I/O.
pub(super) fn load(disk: &dyn Disk, dir: &Path) -> Option<ClusterState> {
    let bytes = match checked_file::read(disk, &saved_path(dir)) {
        Ok(bytes) => bytes?,
        Err(error) => {
            tracing::warn!(%error, "cannot read the saved copy of the metadata; ignoring it");
            return None;
        }
    };
    match ClusterState::decode(&bytes) {
        Ok(state) => Some(state),
        Err(error) => {
            tracing::warn!(%error, "cannot decode the saved copy of the metadata; ignoring it");
            None
        }
    }
}

/// Persists the metadata whenever it changes, skipping to the newest version if changes outpace the disk.
pub(super) async fn save(inner: Arc<Inner>) {
    let mut states = inner.state.subscribe();
    if states.borrow().changed_at > inner.saved_index.load(Ordering::Acquire) {
        states.mark_changed();
    }
    while states.changed().await.is_ok() {
        let state = states.borrow_and_update().clone();
        let index = state.changed_at;
        let env = inner.env.clone();
        let path = saved_path(&inner.dir);
        let written =
            inner.env.tasks.blocking(move || checked_file::write(&*env.disk, &path, &state.encode()));
        if let Err(error) = written.await {
            tracing::warn!(%error, "cannot save the local copy of the metadata");
        }
        // A full disk must not block a revocation, so a failure counts too.
        inner.saved_index.store(index, Ordering::Release);
    }
}

impl Inner {
    /// Replaces the local copy of the metadata if `state` is newer and belongs to the same cluster.
    pub(super) fn publish(&self, state: Arc<ClusterState>) {
        self.state.send_if_modified(|known| {
            if known.cluster.is_some() && state.cluster.is_some() && known.cluster != state.cluster {
                tracing::error!(known = ?known.cluster, found = ?state.cluster, "ignoring another cluster's state");
                return false;
            }
            let newer = state.changed_at > known.changed_at;
            if newer {
                *known = state;
            }
            newer
        });
    }
}

/// Keeps the node's copy of the cluster metadata up to date, from the local Raft member if one is running and
/// otherwise from a remote one. A new node with the meta role does not know its cluster yet, so it waits for
/// its local member.
pub(super) async fn follow(inner: Arc<Inner>) {
    let mut members = inner.member.subscribe();
    loop {
        let own = members.borrow_and_update().as_ref().map(|member| member.watch());
        let is_new_member = inner.my.roles.meta && inner.state.borrow().cluster.is_none();
        let follow = async {
            match own {
                Some(states) => follow_own(&inner, states).await,
                None if is_new_member => std::future::pending().await,
                None => follow_others(&inner).await,
            }
        };
        tokio::select! {
            biased;
            changed = members.changed() => if changed.is_err() { return },
            never = follow => match never {},
        }
    }
}

async fn follow_own(inner: &Inner, mut states: watch::Receiver<Arc<ClusterState>>) -> Infallible {
    loop {
        let state = states.borrow_and_update().clone();
        inner.publish(state);
        if states.changed().await.is_err() {
            // The member has stopped. The caller cancels this future once the member is removed.
            std::future::pending::<()>().await;
        }
    }
}

async fn follow_others(inner: &Inner) -> Infallible {
    loop {
        for address in inner.candidates() {
            if let Err(status) = follow_at(inner, &address).await {
                tracing::debug!(address, %status, "the metadata watch stream failed");
            }
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

async fn follow_at(inner: &Inner, address: &str) -> Result<(), Status> {
    let mut client =
        inner.channels.client(address).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let after = inner.state.borrow().changed_at;
    let mut replies = client.watch(WatchRequest { after }).await?.into_inner();
    let mut last: Option<Arc<ClusterState>> = None;
    while let Some(reply) = replies.message().await? {
        let state = match (reply.is_patch, last) {
            (false, _) => ClusterState::decode(&reply.state),
            (true, Some(last)) => Patch::decode(&reply.state).map(|patch| patch.apply(&last)),
            (true, None) => {
                return Err(Status::data_loss(
                    "the metadata watch stream sent an incremental update before the full state",
                ));
            }
        };
        let state =
            state.map_err(|error| Status::data_loss(format!("cannot decode a metadata update: {error}")))?;
        let state = Arc::new(state);
        inner.publish(state.clone());
        last = Some(state);
    }
    Ok(())
}

/// Sends periodic heartbeats to the meta leader.
pub(super) async fn heartbeat(inner: Arc<Inner>) {
    loop {
        // The heartbeats of a removed node would be attributed to a new node that reuses its name.
        if inner.is_removed() {
            tokio::time::sleep(HEARTBEAT).await;
            continue;
        }
        let name = inner.my.name.clone();
        let time_unix_nano = inner.env.clock.now_unix_nanos();
        if inner.member().is_some_and(|member| member.is_leader()) {
            inner.record_heartbeat(name, &inner.replica_bytes(), time_unix_nano);
            reset::announce_leader(&inner, time_unix_nano).await;
        } else {
            let ask = inner.call_leader(HEARTBEAT_TIMEOUT, true, |mut client| {
                let heard_index = inner.state.borrow().changed_at;
                let name = name.clone();
                let cluster = inner.cluster_bytes();
                let request = HeartbeatRequest {
                    name,
                    time_unix_nano,
                    heard_index,
                    cluster,
                    replica: inner.replica_bytes(),
                    ..HeartbeatRequest::default()
                };
                async move {
                    let reply = client.heartbeat(request).await?.into_inner();
                    Ok(reply
                        .not_leader
                        .map_or(Reply::Done(()), |other| Reply::NotLeader(other.leader_address)))
                }
            });
            if let Err(error) = ask.await {
                tracing::debug!(%error, "cannot send a heartbeat to the meta leader");
                if oteld_env::mutant("map-dropped-without-a-leader") {
                    inner.state.send_replace(Arc::default());
                }
            }
        }
        tokio::time::sleep(HEARTBEAT).await;
    }
}
