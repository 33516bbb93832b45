//! Server side of backups: selects source stores, takes snapshots and streams segment files. The client
//! writes the files to the target. Restores are in `node/src/write/restore/`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use oteld_api::admin::backup::{
    Ancestor, BackupSources, BackupStore, ExportSegments, ExportedSegments, Redundancy, RetentionFloor,
    SegmentFile, StoreSnapshot, TakeSnapshot,
};
use oteld_api::admin::lifts::KnownLifts;
use oteld_cluster::command::Command;
use oteld_cluster::shard_map::Member;
use oteld_cluster::state::ClusterState;
use oteld_rpc::node::node_client::NodeClient;
use oteld_rpc::node::{
    Envelope, Refusal, SnapshotCutRequest, SnapshotFileRequest, SnapshotReleaseRequest, SnapshotRequest,
    SnapshotSegment,
};
use oteld_types::{FORMAT_EDITION, ReplicaId, Shard, Signal};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use super::topology::name_of;
use super::verdict::{ClusterReport, layouts};
use crate::gatherer::{AdminError, Gatherer};
use crate::peers::envelope::{envelope, epoch_with_config};

/// Timeout for a store to catch up, flush and return a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

/// The cluster setting that holds the start of the last complete backup, in Unix seconds.
pub(super) const LAST_BACKUP_SETTING: &str = "backup.last";

/// Returns the start of the cluster's last complete backup in Unix seconds; 0 if there was none.
pub fn last_backup_unix_seconds(state: &ClusterState) -> u64 {
    state.options.get(LAST_BACKUP_SETTING).and_then(|seconds| seconds.parse().ok()).unwrap_or(0)
}

/// The prefix of the cluster settings that record an [`Ancestor`]. Their values are its time.
pub(super) const ANCESTOR_PREFIX: &str = "ancestor.";

/// Returns the name of the setting that records an ancestor.
pub(super) fn ancestor_setting(Ancestor { cluster_id, tenant, .. }: &Ancestor) -> String {
    format!("{ANCESTOR_PREFIX}{cluster_id}.{}", tenant.as_deref().unwrap_or_default())
}

pub(super) fn ancestors(state: &ClusterState) -> Vec<Ancestor> {
    let parse = |(name, value): (&String, &String)| {
        let (cluster_id, tenant) = name.strip_prefix(ANCESTOR_PREFIX)?.split_once('.')?;
        let tenant = (!tenant.is_empty()).then(|| tenant.to_owned());
        Some(Ancestor { cluster_id: cluster_id.to_owned(), tenant, restored_unix_nano: value.parse().ok()? })
    };
    state.options.iter().filter_map(parse).collect()
}

impl Gatherer {
    pub(super) async fn backup_sources(&self, avoid: &BTreeSet<&str>) -> Result<BackupSources, AdminError> {
        let gathered = self.gather().await;
        let state = &gathered.state;
        let cluster = state.cluster.filter(|_| !state.shards.is_empty());
        let cluster = cluster.ok_or_else(|| {
            AdminError::Conflict("cannot back up: the cluster has no shards yet".to_owned())
        })?;
        let (stores, unreachable) = sources(&gathered, avoid);
        let store = |(member, shards): (Member, Vec<Shard>)| BackupStore {
            node: name_of(state, member.node),
            replica: member.replica.to_string(),
            shards: shards.into_iter().map(|shard| shard.0).collect(),
        };
        let ancestors = ancestors(state);
        let first_write_unix_nano = if ancestors.is_empty() { state.created_unix_nano } else { 0 };
        Ok(BackupSources {
            cluster_id: cluster.to_string(),
            edition: FORMAT_EDITION,
            unix_nano: self.env.clock.now_unix_nanos(),
            split_version: if state.layouts().iter().all(|layout| layout.widths.is_unset()) {
                state.settings.split_version
            } else {
                oteld_columnar::model::split::SPLIT_VERSION_WITH_WIDTHS
            },
            layouts: layouts(state),
            floors: floors(state),
            accepted_losses: state.losses.len() as u64,
            stores: stores.into_iter().map(store).collect(),
            unreachable_shards: unreachable.into_iter().map(|shard| shard.0).collect(),
            last_lift_unix_nano: state.tombstones.last_lift_unix_nano(),
            known_lifts: KnownLifts::new(&state.tombstones, first_write_unix_nano).to_string(),
            ancestors,
            redundancy: Some(Redundancy {
                replicas: state.replication_factor(),
                is_tiering: gathered.own.values().any(|own| own.tier_after_seconds.is_some()),
            }),
        })
    }

    /// Records the start time of a complete backup in the cluster metadata, for monitoring.
    pub(super) async fn record_backup(&self, unix_nano: u64) -> Result<(), AdminError> {
        let seconds = unix_nano / 1_000_000_000;
        self.update(|state| {
            let name = LAST_BACKUP_SETTING.to_owned();
            let expect = state.options.get(LAST_BACKUP_SETTING).cloned();
            Ok((Command::SetSetting { name, expect, to: Some(seconds.to_string()) }, ()))
        })
        .await
    }

    pub(super) async fn take_snapshot(&self, requested: TakeSnapshot) -> Result<StoreSnapshot, AdminError> {
        // If a window is tail sampled after the read barrier, the snapshot can have its floor but lack its retained traces.
        let sampled_until =
            || Vec::from_iter(self.meta.state().sampling.values().map(|of| of.tail_until_unix_nano));
        let before = sampled_until();
        let snapshot = self.request_snapshot(&requested).await?;
        if !before.is_empty() {
            // This updates the local metadata. If the meta group is down, tail sampling is paused.
            let _ = self.meta.read().await;
        }
        if sampled_until() != before {
            return Err(AdminError::Conflict(
                "cannot use the snapshot: a window was tail sampled while it was taken".to_owned(),
            ));
        }
        Ok(snapshot)
    }

    async fn request_snapshot(&self, requested: &TakeSnapshot) -> Result<StoreSnapshot, AdminError> {
        let shards: BTreeSet<Shard> = requested.shards.iter().copied().map(Shard).collect();
        let backup = Bytes::copy_from_slice(&self.env.random.next_u128().to_be_bytes());
        let (mut client, replica, envelope) = self.store(&requested.node, &shards)?;
        let request = SnapshotRequest {
            envelope: Some(envelope),
            backup: backup.clone(),
            eventual: requested.eventual,
            ..SnapshotRequest::default()
        };
        let taken = async {
            let mut replies = client.snapshot(request).await?.into_inner();
            let mut id = String::new();
            let mut segments = Vec::new();
            while let Some(reply) = replies.message().await? {
                if let Some(refusal) = reply.refusal {
                    return Ok(Err(refusal));
                }
                if !reply.snapshot.is_empty() {
                    id = format!("{}-{}", hex::encode(&backup), hex::encode(&reply.snapshot));
                }
                segments.extend(reply.segments.iter().filter_map(|segment| file_of(segment, &shards)));
            }
            Ok::<_, Status>(Ok((id, segments)))
        };
        let unavailable = |why: &str| AdminError::NoResponse(format!("{}: {why}", requested.node));
        let taken =
            timeout(SNAPSHOT_TIMEOUT, taken).await.map_err(|_| unavailable("timed out taking a snapshot"))?;
        let taken = taken.map_err(|status| unavailable(status.message()))?;
        let (id, segments) = taken.map_err(|refusal: Refusal| unavailable(&refusal.message))?;
        Ok(StoreSnapshot { id, replica: replica.to_string(), segments })
    }

    /// Asks a node to remove duplicate and expired rows from segments of its snapshot. The body is an
    /// [`ExportedSegments`], preceded by whitespace that keeps the connection alive.
    pub(super) async fn export_segments(
        &self,
        node: &str,
        id: &str,
        ExportSegments { segments, shards }: ExportSegments,
    ) -> Result<Body, AdminError> {
        let (backup, snapshot) = parse_snapshot_id(id)?;
        let (mut client, _, envelope) = self.store(node, &BTreeSet::new())?;
        let selected: BTreeSet<Shard> = shards.iter().copied().map(Shard).collect();
        let request = SnapshotCutRequest { envelope: Some(envelope), snapshot, segments, backup, shards };
        let replies = client.snapshot_cut(request).await;
        let replies =
            replies.map_err(|status| AdminError::NoResponse(format!("{node}: {}", status.message())))?;
        let mut exported = ExportedSegments::default();
        let chunks = replies.into_inner().map(Some).chain(stream::iter([None])).map(move |reply| {
            match reply {
                Some(Ok(reply)) => {
                    exported
                        .segments
                        .extend(reply.segments.iter().filter_map(|segment| file_of(segment, &selected)));
                    exported.error = exported.error.take().or(reply.refusal.map(|refusal| refusal.message));
                }
                Some(Err(status)) => exported.error = Some(status.message().to_owned()),
                None => return serde_json::to_vec(&exported),
            }
            Ok(b" ".to_vec())
        });
        Ok(Body::from_stream(chunks))
    }

    /// Streams a segment file from a node's snapshot. A failure in mid-stream aborts the body.
    pub(super) async fn segment_file(&self, node: &str, id: &str, segment: u64) -> Result<Body, AdminError> {
        let (backup, snapshot) = parse_snapshot_id(id)?;
        let (mut client, _, envelope) = self.store(node, &BTreeSet::new())?;
        let request = SnapshotFileRequest { envelope: Some(envelope), snapshot, segment, backup, end: false };
        let unavailable = |status: &Status| AdminError::NoResponse(format!("{node}: {}", status.message()));
        let replies =
            client.snapshot_file(request).await.map_err(|status| unavailable(&status))?.into_inner();
        let mut pieces = Box::pin(replies.map(|reply| match reply {
            Ok(reply) => reply.refusal.map_or(Ok(reply.data), |refusal| Err(refusal.message)),
            Err(status) => Err(status.message().to_owned()),
        }));
        // Wait for the first chunk, so that an immediate failure gets a proper error response.
        match pieces.next().await {
            Some(Err(message)) => Err(AdminError::NoResponse(format!("{node}: {message}"))),
            first => Ok(Body::from_stream(stream::iter(first).chain(pieces))),
        }
    }

    pub(super) async fn release_snapshot(&self, node: &str, id: &str) -> Result<(), AdminError> {
        let (_, snapshot) = parse_snapshot_id(id)?;
        let (mut client, ..) = self.store(node, &BTreeSet::new())?;
        let released = client.snapshot_release(SnapshotReleaseRequest { snapshot }).await;
        released.map(drop).map_err(|status| AdminError::NoResponse(format!("{node}: {}", status.message())))
    }

    /// Returns an RPC client, the replica id and a request envelope for `shards` of the store on node `name`.
    /// Requests without shards are independent of shard moves.
    fn store(
        &self,
        name: &str,
        shards: &BTreeSet<Shard>,
    ) -> Result<(NodeClient<Channel>, ReplicaId, Envelope), AdminError> {
        let state = self.meta.state();
        let store = state.node_by_name(name).and_then(|(_, node)| Some((node, node.replica?)));
        let (node, replica) =
            store.ok_or_else(|| AdminError::NotFound(format!("storage node {name} not found")))?;
        let held =
            state.shards.iter().filter(|shard| shard.entry.has(replica) && shards.contains(&shard.shard));
        let about: Vec<_> = held.map(|shard| epoch_with_config(shard.shard, &shard.entry)).collect();
        if about.len() < shards.len() {
            return Err(AdminError::Conflict(format!("{name} no longer holds all requested shards")));
        }
        let envelope = envelope(state.cluster.unwrap_or_default(), None, replica, about);
        Ok((self.peers.segment_client(&node.address), replica, envelope))
    }
}

/// Splits the id of a [`StoreSnapshot`] into the ids of its lease holder and of the store's snapshot.
fn parse_snapshot_id(id: &str) -> Result<(Bytes, Bytes), AdminError> {
    let bytes = |text: &str| hex::decode(text).map(Bytes::from).ok();
    let parsed = id.split_once('-').and_then(|(backup, snapshot)| bytes(backup).zip(bytes(snapshot)));
    parsed.ok_or_else(|| AdminError::NotFound("unknown snapshot id; take a new snapshot".to_owned()))
}

/// Returns the default retention floors, and those of the tenants that have their own.
pub(super) fn floors(state: &ClusterState) -> Vec<RetentionFloor> {
    let mut floors = Vec::new();
    for signal in Signal::ALL {
        let floor = |tenant, floor_unix_nano| RetentionFloor {
            signal: signal.name().to_owned(),
            tenant,
            floor_unix_nano,
        };
        floors.push(floor(None, state.floors.get(&signal).copied().unwrap_or(0)));
        floors.extend(state.storage_floors(signal).into_iter().map(|(tenant, own)| floor(Some(tenant), own)));
    }
    floors
}

/// Builds the backup metadata of a segment; `None` if the segment has no rows of `shards`.
fn file_of(segment: &SnapshotSegment, shards: &BTreeSet<Shard>) -> Option<SegmentFile> {
    let is_taken = |shard: &u32| shards.contains(&Shard(*shard)) && !segment.dropped.contains(shard);
    let taken: Vec<u32> = segment.shards.iter().copied().filter(is_taken).collect();
    let signal = Signal::from_code(u8::try_from(segment.signal).ok()?)?;
    (!taken.is_empty()).then(|| SegmentFile {
        segment: segment.id,
        signal: signal.name().to_owned(),
        rows: segment.rows,
        bytes: segment.bytes,
        checksum: format!("{:016x}", segment.checksum),
        min_time_unix_nano: segment.min_time_unix_nano,
        max_time_unix_nano: segment.max_time_unix_nano,
        shards: taken,
        tenants: segment.tenants.clone(),
        object: Some(segment.object.clone()).filter(|name| !name.is_empty()),
        id_digest: segment.id_digest.map(|digest| format!("{digest:016x}")),
        may_have_deleted_rows: segment.may_have_deleted_rows,
        deduplicated_unix_nano: Some(segment.deduplicated_unix_nano).filter(|time| *time > 0),
    })
}

/// Selects reachable stores that cover as many shards as possible, by greedy set cover, and returns the other shards.
/// The nodes in `avoid` serve only shards that have no other reachable replica.
fn sources(gathered: &ClusterReport, avoid: &BTreeSet<&str>) -> (Vec<(Member, Vec<Shard>)>, Vec<Shard>) {
    let state: &ClusterState = &gathered.state;
    let answers = |member: &Member| {
        let own = gathered.own.get(&member.node);
        own.is_some_and(|own| own.replica == Some(member.replica) && own.lost.is_none())
    };
    let is_preferred = |member: &Member| !avoid.contains(name_of(state, member.node).as_str());
    let mut left = BTreeMap::<Shard, Vec<Member>>::new();
    let mut unreachable = Vec::new();
    for shard in &state.shards {
        let mut members: Vec<Member> = shard.entry.old.iter().copied().filter(answers).collect();
        if members.iter().any(is_preferred) {
            members.retain(is_preferred);
        }
        if members.is_empty() {
            unreachable.push(shard.shard)
        } else {
            left.insert(shard.shard, members);
        }
    }
    let mut stores = Vec::new();
    while !left.is_empty() {
        let mut counts: BTreeMap<ReplicaId, (usize, Member)> = BTreeMap::new();
        for member in left.values().flatten() {
            counts.entry(member.replica).or_insert((0, *member)).0 += 1;
        }
        let best = counts.into_values().max_by_key(|(count, member)| (*count, Reverse(member.replica)));
        let (_, best) = best.expect("every shard that is left has a member");
        let has = |members: &Vec<Member>| members.iter().any(|member| member.replica == best.replica);
        let shards: Vec<Shard> = left.iter().filter(|(_, members)| has(members)).map(|(s, _)| *s).collect();
        shards.iter().for_each(|shard| drop(left.remove(shard)));
        stores.push((best, shards));
    }
    (stores, unreachable)
}
