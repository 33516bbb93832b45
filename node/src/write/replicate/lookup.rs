//! Asks a quorum of replicas whether they already store a log request (PROTOCOL, F4).

use std::collections::BTreeSet;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_columnar::model::{Shard, Signal, Window};
use oteld_rpc::node::FindLogsRequest;
use tokio::time::{Instant, timeout_at};

use crate::cluster_view::ClusterView;
use crate::peers::call::CallError;
use crate::peers::connections::Peers;
use crate::peers::envelope::{envelope, request_id_bytes};
use crate::write::request::{WriteError, WriteRequest};

/// Returns the digests that the replicas of the request's shards store under its id. Waits for a quorum of each
/// shard, which intersects the quorum that acknowledged an earlier attempt.
pub(super) async fn stored_digests(
    view: &ClusterView,
    peers: &Peers,
    request: &WriteRequest,
    windows: &BTreeSet<Window>,
    deadline: Instant,
) -> Result<BTreeSet<u64>, WriteError> {
    let mut digests = BTreeSet::new();
    // Without a shard map, the write that follows reports the error.
    let (Some(records), Some(splits)) = (request.rows.records(Signal::Logs), view.splits(&request.tenant))
    else {
        return Ok(digests);
    };
    let shard_of = |(index, time)| splits.at(time).shard_of_log(records.stream(index).id, request.id);
    let shards: BTreeSet<Shard> = records.event_times_unix_nano().enumerate().map(shard_of).collect();
    let configs: Vec<ShardConfig> = shards.into_iter().filter_map(|shard| view.shard_config(shard)).collect();
    let members: BTreeSet<Member> = configs.iter().flat_map(ShardConfig::members).collect();
    let find = |member: Member| {
        let message = FindLogsRequest {
            envelope: Some(envelope(view.cluster_id().unwrap_or_default(), None, member.replica, Vec::new())),
            request: request_id_bytes(request.id),
            windows: windows.iter().map(|window| window.0).collect(),
        };
        async move { (member.replica, find(view, peers, member, message).await) }
    };
    let mut replies: FuturesUnordered<_> = members.into_iter().map(find).collect();
    let mut responded = BTreeSet::new();
    let mut failures = Vec::new();
    while !configs.iter().all(|config| config.quorum().is_reached(&responded)) {
        match timeout_at(deadline, replies.next()).await {
            Ok(Some((replica, Ok(found)))) => {
                responded.insert(replica);
                digests.extend(found);
            }
            Ok(Some((replica, Err(error)))) => failures.push(format!("; {}: {error}", view.name_of(replica))),
            Ok(None) | Err(_) => {
                let reason = format!(
                    "cannot check for an earlier attempt of the request: no majority of replicas responded{}",
                    failures.concat()
                );
                return Err(WriteError::Unavailable { reason });
            }
        }
    }
    Ok(digests)
}

async fn find(
    view: &ClusterView,
    peers: &Peers,
    member: Member,
    message: FindLogsRequest,
) -> Result<Vec<u64>, CallError> {
    let address = view.address(member.node).ok_or(CallError::UnknownAddress)?;
    let reply = peers.client(&address).find_logs(message).await?.into_inner();
    reply.refusal.map_or(Ok(reply.digests), |refusal| Err(refusal.into()))
}
