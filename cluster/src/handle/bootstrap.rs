//! Bootstraps a meta member: probes for an existing Raft group, then forms a group, resumes its membership or
//! joins.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use oteld_rpc::meta::{JoinRequest, MetaMember, ProbeReply, ProbeRequest, join_reply};
use oteld_types::{Incarnation, MetaId};
use thiserror::Error;

use super::directory::{Directory, DirectoryError, snapshot_path, vote_path};
use super::leader_rpc::{LeaderRpcError, Reply};
use super::registration::{REJECTED_BACKOFF, Registration};
use super::reset::MemberReset;
use super::{Inner, open_directory};
use crate::membership::{Founder, MetaNode, Probe, Step, first_step};
use crate::raft::{Member, MemberOptions, StartError, is_disk_full};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_BACKOFF: Duration = Duration::from_millis(150);
/// Backoff before restarting a member that stopped because its disk was full.
const REOPEN_BACKOFF: Duration = Duration::from_secs(1);
/// Interval between checks that the Raft membership has this member's current address.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a Raft member goes without a leader before requesting to rejoin, in multiples of the minimum
/// election timeout.
const LEADERLESS_ELECTIONS: u32 = 6;

/// An error that prevents the meta member from running.
#[derive(Debug, Error)]
enum BootstrapError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("cannot persist the metadata Raft member id: {0}")]
    Identity(#[from] std::io::Error),
}

/// Runs the meta member until the handle is closed or a fatal error occurs: obtains a member id if needed,
/// then runs Raft.
///
/// A full disk restarts the member until space is available. That is safe because failed writes were never
/// acknowledged and earlier writes are intact. Other errors are fatal since they leave the disk state
/// unknown.
pub(super) async fn run(inner: Arc<Inner>, mut opened: Result<Directory, DirectoryError>) {
    loop {
        let error = tokio::select! {
            biased;
            how = inner.wait_for_reset() => {
                opened = reset_member(&inner, how).await;
                continue;
            }
            Err(error) = run_once(&inner, opened) => error,
        };
        let why = error.to_string();
        // A stopped log stays locked until its last write finishes, however long that takes.
        let is_closing = matches!(error, BootstrapError::Directory(DirectoryError::InUse(_)));
        if !is_closing && !is_disk_full(&error) {
            tracing::error!(why, "the meta member has stopped; restart the node to resume");
            inner.stopped.send_replace(Some(why));
            // Keep the directory locked so that it cannot be used before the node restarts.
            inner.member.send_replace(None);
            return;
        }
        if inner.stopped.borrow().is_none() {
            tracing::error!(why, "the meta member has stopped; it will resume when disk space is available");
            inner.stopped.send_replace(Some(why));
        }
        inner.stop_member().await;
        tokio::time::sleep(REOPEN_BACKOFF).await;
        opened = open_directory(&inner.env, &inner.dir, &inner.options.log).await;
    }
}

/// Stops the local member, quarantines its Raft files and opens a fresh directory.
async fn reset_member(inner: &Inner, how: MemberReset) -> Result<Directory, DirectoryError> {
    inner.stop_member().await;
    inner.used.store(false, Ordering::Release);
    let env = &inner.env;
    let dir = inner.dir.clone();
    let log = inner.options.log.clone();
    let my = inner.my.clone();
    let begin = {
        let env = env.clone();
        move || Directory::reset(&env, &dir, &log, &my, &how)
    };
    let started = env.tasks.blocking(begin).await;
    inner.pending_reset.send_replace(None);
    started?;
    open_directory(env, &inner.dir, &inner.options.log).await
}

async fn run_once(
    inner: &Inner,
    opened: Result<Directory, DirectoryError>,
) -> Result<Infallible, BootstrapError> {
    let directory = opened?;
    let incarnation = directory.incarnation;
    inner.publish_identity(&directory);
    let member = start(inner, directory).await?;
    if inner.stopped.send_replace(None).is_some() {
        tracing::info!("the meta member has resumed");
    }
    tokio::select! {
        biased;
        error = member.stopped() => Err(StartError::from(error).into()),
        never = maintain_membership(inner, incarnation) => match never {},
    }
}

async fn start(inner: &Inner, directory: Directory) -> Result<Arc<Member>, BootstrapError> {
    let incarnation = directory.incarnation;
    let known = directory.id;
    let log = directory.log.clone();
    *inner.directory.lock() = Some(directory);
    let mut members = None;
    let mut is_told = false;
    let id = match known {
        Some(id) => id,
        None => loop {
            let probes = probe_all(inner, incarnation).await;
            let step = first_step(&inner.my.name, incarnation, &inner.options.members, &probes);
            // A node that has belonged to a cluster never forms another, regardless of the probe results.
            let was_in_one = inner.state.borrow().cluster.is_some();
            match step {
                Step::Form(_) | Step::Wait(_) if was_in_one => {
                    if let Ok(id) = join(inner, incarnation).await {
                        break id;
                    }
                    if !std::mem::replace(&mut is_told, true) {
                        tracing::warn!(
                            "no meta leader found; if all members are lost, run `otelctl cluster recover` to force a \
                         new group from the metadata cached on other nodes"
                        );
                    }
                }
                Step::Start(id) => break id,
                Step::Form(list) => {
                    let (id, _) = list
                        .iter()
                        .find(|(_, node)| node.incarnation == incarnation)
                        .expect("a founder forms the group with itself in it");
                    let id = *id;
                    members = Some(list);
                    break id;
                }
                Step::Join => match join(inner, incarnation).await {
                    Ok(id) => break id,
                    Err(reason) => {
                        tracing::debug!(%reason, "waiting to join the meta group");
                        // The group rejects names that belong only to removed nodes, so register as a new
                        // node first.
                        if let Registration::Rejected(_) | Registration::Removed = inner.register().await {
                            tokio::time::sleep(REJECTED_BACKOFF).await;
                        }
                    }
                },
                Step::Wait(reason) => tracing::debug!(%reason, "waiting for the meta group"),
            }
            tokio::time::sleep(PROBE_BACKOFF).await;
        },
    };
    inner.used.store(true, Ordering::Release);
    let env = inner.env.clone();
    let dir = inner.dir.clone();
    inner.env.tasks.blocking(move || Directory::persist_id(&env, &dir, incarnation, id)).await?;
    let options = MemberOptions {
        heartbeat: inner.options.timing.heartbeat,
        election: inner.options.timing.election,
        snapshot_entries: inner.options.snapshot_entries,
        kept_entries: inner.options.kept_entries,
        snapshot: snapshot_path(&inner.dir),
        vote_file: vote_path(&inner.dir),
    };
    let member = Arc::new(Member::start(&inner.env, id, log, inner.channels.clone(), options).await?);
    if let Some(members) = members {
        let names: Vec<&str> = members.values().map(|node| node.name.as_str()).collect();
        tracing::info!(members = names.join(", "), "forming the meta group");
        member.form(members).await?;
    }
    inner.member.send_replace(Some(member.clone()));
    Ok(member)
}

/// Probes every founding Raft member for its directory id (incarnation) and the membership that it knows.
///
/// The local node's entry is built without an RPC and reports no earlier membership. That is safe because the
/// node has never used a member id.
async fn probe_all(inner: &Inner, incarnation: Incarnation) -> BTreeMap<String, Probe> {
    let own = (inner.my.name.clone(), Probe { incarnation, members: BTreeMap::new(), used: false });
    let others = inner.options.members.iter().filter(|founder| founder.name != inner.my.name);
    let answers = join_all(others.map(|founder| probe(inner, founder))).await;
    answers.into_iter().flatten().chain([own]).collect()
}

impl Inner {
    /// Requests the identity of the node at `address`. Returns `None` on error or timeout.
    pub(super) async fn probe(&self, address: &str) -> Option<ProbeReply> {
        let mut client = self.channels.client(address).ok()?;
        let reply = tokio::time::timeout(PROBE_TIMEOUT, client.probe(ProbeRequest::default())).await;
        Some(reply.ok()?.ok()?.into_inner())
    }
}

async fn probe(inner: &Inner, founder: &Founder) -> Option<(String, Probe)> {
    let ProbeReply { name, incarnation, members, used, .. } = inner.probe(&founder.address).await?;
    if name != founder.name {
        tracing::warn!(
            expected = founder.name,
            found = name,
            address = founder.address,
            "the node at a configured meta member address has an unexpected name"
        );
        return None;
    }
    let members = members.into_iter().map(known_member).collect::<Option<_>>()?;
    Some((name, Probe { incarnation: parse_incarnation(&incarnation)?, members, used }))
}

fn known_member(member: MetaMember) -> Option<(MetaId, MetaNode)> {
    let incarnation = parse_incarnation(&member.incarnation)?;
    Some((MetaId(member.id), MetaNode { name: member.name, address: member.address, incarnation }))
}

/// Decodes an incarnation (the random id of a Raft member's directory) from 16 big-endian bytes.
pub(super) fn parse_incarnation(bytes: &Bytes) -> Option<Incarnation> {
    Some(Incarnation(u128::from_be_bytes(bytes.as_ref().try_into().ok()?)))
}

/// The reason why a request to join the Raft group failed.
#[derive(Debug, Error)]
enum JoinError {
    #[error("this node was removed from the cluster")]
    Removed,
    #[error(transparent)]
    Leader(#[from] LeaderRpcError),
}

async fn join(inner: &Inner, incarnation: Incarnation) -> Result<MetaId, JoinError> {
    // The leader admits by name, so a removed node could displace a new node that reuses its name.
    if inner.is_removed() {
        return Err(JoinError::Removed);
    }
    let request = JoinRequest {
        name: inner.my.name.clone(),
        address: inner.my.address.clone(),
        incarnation: Bytes::copy_from_slice(&incarnation.0.to_be_bytes()),
        cluster: inner.cluster_bytes(),
    };
    let ask = inner.call_leader(inner.options.timing.propose, true, |mut client| {
        let request = request.clone();
        async move {
            Ok(match client.join(request).await?.into_inner().outcome {
                Some(join_reply::Outcome::Id(id)) => Reply::Done(MetaId(id)),
                Some(join_reply::Outcome::NotLeader(other)) => Reply::NotLeader(other.leader_address),
                Some(join_reply::Outcome::Unknown(why)) => Reply::Unknown(why),
                None => {
                    Reply::Unknown("empty response to the request to join the metadata Raft group".to_owned())
                }
            })
        }
    });
    Ok(ask.await?)
}

/// Requests to rejoin the Raft group whenever this member's address has changed or it has long had no leader.
/// A missing leader can mean that the member was removed while it was down.
async fn maintain_membership(inner: &Inner, incarnation: Incarnation) -> Infallible {
    let leaderless_max = inner.options.timing.election * LEADERLESS_ELECTIONS;
    let mut leaderless = Duration::ZERO;
    loop {
        tokio::time::sleep(MEMBERSHIP_CHECK_INTERVAL).await;
        let Some(member) = inner.member() else { continue };
        let led = member.is_leader() || member.other_leader().is_some();
        leaderless = if led { Duration::ZERO } else { leaderless + MEMBERSHIP_CHECK_INTERVAL };
        let members = member.members();
        let moved = members.get(&member.id).is_some_and(|(node, _)| node.address != inner.my.address);
        if !moved && leaderless < leaderless_max {
            continue;
        }
        if !moved && !inner.is_removed() {
            // A removed member receives no further log entries, so only a read reveals its removal.
            let _ = inner.read().await;
        }
        match join(inner, incarnation).await {
            Ok(id) if id == member.id => {}
            Ok(id) => {
                tracing::warn!(
                    node = inner.my.name,
                    new_member_id = %id,
                    "this node is no longer in the meta group (it was removed, or the group was recovered without it); \
                     rejoining as a new member"
                );
                inner.request_reset(MemberReset::Rejoin);
            }
            Err(reason) => tracing::debug!(%reason, "cannot rejoin the meta group yet"),
        }
    }
}
