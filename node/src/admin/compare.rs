//! Compares shard replicas: each replica scans its rows and returns their count and hash.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use oteld_api::admin::{ReplicaDigest, ShardComparison};
use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_columnar::model::Shard;
use oteld_rpc::node::DigestsRequest;
use oteld_rpc::node::refusal::Reason;
use oteld_types::{ClusterId, ReplicaId};
use thiserror::Error;
use tokio::time::timeout;

use crate::gatherer::Gatherer;
use crate::peers::call::CallError;
use crate::peers::envelope::{envelope, epoch_with_config};

/// Timeout for a replica to scan and hash its shards.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(600);

/// Row count and hash, by shard number.
type Digests = BTreeMap<u32, (u64, String)>;

/// The reason why a replica has no digests.
#[derive(Debug, Error)]
enum DigestError {
    #[error("skipped because the comparison failed on {failed_node}")]
    Skipped { failed_node: String },
    #[error("timed out computing shard digests")]
    Timeout,
    /// A refusal without a message.
    #[error("digest request rejected: {0:?}")]
    Rejected(Reason),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// A store to request digests from: its node and the shards to hash.
#[derive(Default)]
struct DigestTarget<'a> {
    name: &'a str,
    address: &'a str,
    entries: Vec<(Shard, &'a ShardConfig)>,
}

impl Gatherer {
    /// Compares the rows with event times before `before_unix_nano` on all replicas of `shards` (`None`: all
    /// shards). For a moving shard, the old replica set is compared.
    pub async fn compare(
        &self,
        shards: Option<&BTreeSet<u32>>,
        before_unix_nano: u64,
    ) -> Vec<ShardComparison> {
        let state = self.meta.state();
        let Some(cluster) = state.cluster else { return Vec::new() };
        let chosen =
            state.shards.iter().filter(|shard| shards.is_none_or(|all| all.contains(&shard.shard.0)));
        let chosen: Vec<(Shard, &ShardConfig)> =
            chosen.map(|shard| (Shard(shard.shard.0), &shard.entry)).collect();
        let node = |member: &Member| state.nodes.get(&member.node);
        let mut stores: BTreeMap<ReplicaId, DigestTarget<'_>> = BTreeMap::new();
        for (shard, entry) in &chosen {
            for member in &entry.old {
                let requested = stores.entry(member.replica).or_default();
                requested.name = node(member).map(|node| node.name.as_str()).unwrap_or_default();
                requested.address = node(member).map(|node| node.address.as_str()).unwrap_or_default();
                requested.entries.push((*shard, *entry));
            }
        }
        let mut answers: BTreeMap<ReplicaId, Result<Digests, DigestError>> = BTreeMap::new();
        let mut failed: Option<String> = None;
        // Go one store at a time and stop at the first failure: a store that finds a corrupt page is
        // quarantined, and a second store must not be lost before the first is replaced.
        for (replica, requested) in &stores {
            let answer = match &failed {
                None => self.digests(cluster, *replica, requested, before_unix_nano).await,
                Some(name) => Err(DigestError::Skipped { failed_node: name.clone() }),
            };
            if answer.is_err() && failed.is_none() {
                failed = Some(requested.name.to_owned());
            }
            answers.insert(*replica, answer);
        }
        let digest = |member: &Member, shard: Shard| {
            let name = node(member).map_or_else(|| member.node.to_string(), |node| node.name.clone());
            match &answers[&member.replica] {
                Ok(digests) => {
                    let (rows, hash) = digests.get(&shard.0).cloned().unzip();
                    ReplicaDigest { node: name, rows, hash, error: None }
                }
                Err(error) => {
                    ReplicaDigest { node: name, rows: None, hash: None, error: Some(error.to_string()) }
                }
            }
        };
        let compared = chosen.iter().map(|(shard, entry)| {
            let replicas: Vec<ReplicaDigest> =
                entry.old.iter().map(|member| digest(member, *shard)).collect();
            let first = replicas.first().and_then(|first| first.hash.as_ref());
            let equal = first.is_some() && replicas.iter().all(|replica| replica.hash.as_ref() == first);
            ShardComparison { shard: shard.0, epoch: entry.epoch.0, equal, replicas }
        });
        compared.collect()
    }

    async fn digests(
        &self,
        cluster: ClusterId,
        replica: ReplicaId,
        requested: &DigestTarget<'_>,
        before_unix_nano: u64,
    ) -> Result<Digests, DigestError> {
        let shards =
            requested.entries.iter().map(|(shard, entry)| epoch_with_config(*shard, entry)).collect();
        let envelope = Some(envelope(cluster, None, replica, shards));
        let mut client = self.peers.client(requested.address);
        let answer = timeout(DIGEST_TIMEOUT, client.digests(DigestsRequest { envelope, before_unix_nano }));
        let reply = answer.await.map_err(|_| DigestError::Timeout)?;
        let reply = reply.map_err(CallError::Failed)?.into_inner();
        if let Some(refusal) = reply.refusal {
            return Err(if refusal.message.is_empty() {
                DigestError::Rejected(refusal.reason())
            } else {
                DigestError::Call(refusal.into())
            });
        }
        Ok(reply
            .shards
            .into_iter()
            .map(|shard| (shard.shard, (shard.rows, hex::encode(shard.hash))))
            .collect())
    }
}
