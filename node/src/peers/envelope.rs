//! The envelope of messages between nodes: sender, recipient and shard epochs (PROTOCOL, E).

use std::collections::BTreeSet;

use bytes::Bytes;
use oteld_cluster::shard_map::ShardConfig;
use oteld_columnar::model::RequestId;
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{Envelope, Refusal, ShardEpoch};
use oteld_types::{ClusterId, ReplicaId, Shard};

/// Builds the header of an RPC between nodes. `from` is `None` if the caller is not a storage replica, such
/// as a front node.
pub fn envelope(
    cluster: ClusterId,
    from: Option<ReplicaId>,
    to: ReplicaId,
    shards: Vec<ShardEpoch>,
) -> Envelope {
    Envelope {
        cluster: Bytes::copy_from_slice(&cluster.0.to_be_bytes()),
        from_replica: from.map(replica_bytes).unwrap_or_default(),
        to_replica: replica_bytes(to),
        shards,
        tombstone_revision: None,
    }
}

/// Builds an envelope's shard list: every shard's epoch, plus the full configuration for the shards in
/// `carried`.
pub fn shard_epochs<'a>(
    entries: impl IntoIterator<Item = (&'a Shard, &'a ShardConfig)>,
    carried: &BTreeSet<Shard>,
) -> Vec<ShardEpoch> {
    let shard_epoch = |(shard, entry): (&Shard, &ShardConfig)| {
        if carried.contains(shard) { epoch_with_config(*shard, entry) } else { epoch_only(*shard, entry) }
    };
    entries.into_iter().map(shard_epoch).collect()
}

/// Returns the shards whose configuration a replica reported missing when it rejected a request. The retry
/// must include these configurations.
pub fn needed_configs(refusal: &Refusal) -> BTreeSet<Shard> {
    match refusal.reason() {
        Reason::NeedEntry => refusal.shards.iter().map(|shard| Shard(shard.shard)).collect(),
        _ => BTreeSet::new(),
    }
}

/// Encodes a shard's epoch and full configuration, for a recipient that may lack the configuration.
pub fn epoch_with_config(shard: Shard, entry: &ShardConfig) -> ShardEpoch {
    ShardEpoch { shard: shard.0, epoch: entry.epoch.0, entry: Bytes::from(entry.encode()) }
}

/// Encodes only a shard's epoch, for a recipient that should already have the configuration.
pub fn epoch_only(shard: Shard, entry: &ShardConfig) -> ShardEpoch {
    ShardEpoch { shard: shard.0, epoch: entry.epoch.0, entry: Bytes::new() }
}

/// Builds an RPC error response that carries no per-shard details.
pub fn refuse(reason: Reason, message: String) -> Refusal {
    Refusal { reason: reason.into(), message, shards: Vec::new() }
}

/// Parses a replica id from a message. Returns `None` unless it has 16 bytes; callers that are not replicas
/// send an empty id.
pub fn replica_of(bytes: &Bytes) -> Option<ReplicaId> {
    Some(ReplicaId(u128::from_be_bytes(bytes[..].try_into().ok()?)))
}

/// Encodes a replica id as 16 big-endian bytes.
pub fn replica_bytes(replica: ReplicaId) -> Bytes {
    Bytes::copy_from_slice(&replica.0.to_be_bytes())
}

/// Parses a request id from a message. Returns `None` unless it has 16 bytes.
pub fn request_id_of(bytes: &Bytes) -> Option<RequestId> {
    Some(RequestId(u128::from_be_bytes(bytes[..].try_into().ok()?)))
}

/// Encodes a request id as 16 big-endian bytes.
pub fn request_id_bytes(request: RequestId) -> Bytes {
    Bytes::copy_from_slice(&request.0.to_be_bytes())
}
